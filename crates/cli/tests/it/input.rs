//! Files that the client reads: lines of commands, passwords and scripts.

use ochre_testkit::{Server, TempDir};

use crate::{CLI, Ran, cli, command, run};

fn lines(server: &Server, input: impl AsRef<[u8]>) -> Ran {
    run(&mut command(CLI, &format!("-p {}", server.port())), input.as_ref())
}

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn no_line_runs_after_a_failed_choice_of_database_user_or_transaction() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    client.ok("SET precious 1");
    client.ok("ACL SETUSER narrow on >x ~* +@all -multi");

    for (start, cause) in [
        ("SELECT 99", "SELECT in line 1"),
        ("select \"3", "Line 1 cannot be read"),
        ("PING\nAUTH shop wrong", "AUTH in line 2"),
        ("HELLO 2 AUTH shop wrong", "HELLO in line 1"),
        ("SELECT\u{a0}3", "SELECT in line 1"),
        ("multi;", "MULTI in line 1"),
        ("WATCH", "WATCH in line 1"),
        ("AUTH narrow x\nMULTI", "MULTI in line 2"),
        ("connect elsewhere", "CONNECT in line 1"),
        ("MULTI\nSELECT 99\nEXEC", "EXEC in line 3"),
        ("MULTI\nSELECT 3\nnonsense\nEXEC", "EXEC in line 4"),
        ("MULTI\nSELECT 3\nSET a O'Brien\nEXEC", "Line 3 cannot be read"),
    ] {
        lines(&server, format!("{start}\nFLUSHDB\n")).ends(1, &[cause, "were not run"]);
        assert_eq!(client.integer("DBSIZE"), 1, "{start}");
    }
}

#[test]
fn under_the_name_redis_cli_no_command_runs_in_another_database() {
    use std::os::unix::process::CommandExt;

    let server = Server::ochre(&[]);
    server.client().ok("SET precious 1");
    for (options, input, code) in [
        ("", "AUTH sesame\nSELECT 99\nFLUSHDB", 1),
        ("-n 3", "AUTH sesame\nFLUSHDB", 0),
        ("-n 99", "AUTH sesame\nFLUSHDB", 1),
        ("-n 99 -a sesame FLUSHDB", "", 1),
    ] {
        let mut client = command(CLI, &format!("-p {} {options}", server.port()));
        run(client.arg0("redis-cli").env_remove("REDISCLI_AUTH"), input.as_bytes()).ends(code, &[]);
        assert_eq!(server.client().integer("DBSIZE"), 1, "{options}");
    }
}

#[test]
fn a_transaction_with_an_unreadable_line_is_discarded() {
    let server = Server::ochre(&[]);
    let input = "MULTI\nSET a 1\nSET name O'Brien\nSET b 1\nEXEC\nMULTI\nSET next 1\nEXEC\n";
    lines(&server, input).ends(1, &["Line 3 cannot be read, so its transaction was discarded"]);
    assert_eq!(server.client().shown("KEYS *"), r#"["next"]"#);

    lines(&server, "MULTI\nSET a 1\n").ends(1, &["ends before EXEC"]);
}

#[test]
fn other_errors_stop_no_line() {
    let server = Server::ochre(&ochre_testkit::NO_PASSWORD);
    let input =
        "AUTH needless\n# watch out, it's a seed\nnonsense\nHELLO 9\nSET a 1\nLPUSH a 1\nSET b 1";
    lines(&server, input).ends(0, &["Line 2 cannot be read, and was skipped"]);
    assert_eq!(server.client().integer("DBSIZE"), 2);
}

#[test]
fn lines_are_read_as_editors_save_them() {
    let server = Server::ochre(&[]);
    lines(&server, utf16("SET a 1\r\n")).ends(1, &["line 1 has a NUL byte", "UTF-16"]);
    lines(&server, "PING\nDEL a\rSET b 1\r").ends(1, &["line 2 has a CR without an LF"]);

    lines(&server, b"\xef\xbb\xbfSELECT 3\r\nSET a \xc3\xdc\r\n").ends(0, &[]);
    let mut client = server.client();
    assert_eq!(client.integer("DBSIZE"), 0);
    client.ok("SELECT 3");
    assert_eq!(client.line("GET a").bytes(), Some(&b"\xc3\xdc"[..]));
}

#[test]
fn a_value_stays_bytes_and_a_script_loses_only_its_mark() {
    let server = Server::ochre(&[]);
    let value = b"\xef\xbb\xbfa\r\0\r\n";
    run(&mut command(CLI, &format!("-p {} -x SET a", server.port())), value).ends(0, &[]);
    assert_eq!(server.client().line("GET a").bytes(), Some(&value[..]));

    let dir = TempDir::new("cli-script");
    let (path, script) = (dir.join("a.lua"), "local a = 7\r\nreturn a\r\n");
    std::fs::write(&path, format!("\u{feff}{script}")).unwrap();
    assert_eq!(cli(&server, &format!("--eval {}", path.display())).output, "7\n");
    let hash = server.client().cmd(&["EVAL", "return redis.sha1hex(ARGV[1])", "0", script]);
    let known = server.client().cmd(&[b"SCRIPT", &b"EXISTS"[..], hash.bytes().unwrap()]);
    assert_eq!(known.items().unwrap()[0].integer(), Some(1));
}

#[test]
fn a_password_file_is_read_as_the_server_reads_it() {
    let server = Server::ochre(&[]);
    let dir = TempDir::new("cli-password");
    let path = dir.join("password");
    for (file, code, shown) in [
        ("\u{feff}sesame\r\n".into(), 0, "PONG"),
        (utf16("sesame\r\n"), 1, "UTF-16"),
        ("# production\nsesame\n".into(), 1, "line 1 looks like a comment"),
    ] {
        std::fs::write(&path, file).unwrap();
        cli(&server, &format!("--pass-file {} PING", path.display())).ends(code, &[shown]);
    }
}
