//! The files that people type, as their editors save them. A mistake in one opens no door, and shows no
//! password.

use std::fs;

use ochre_testkit::{Client, free_port};

use super::launch::{Process, await_client, dir, ochre};

const MARK: &[u8] = "\u{feff}".as_bytes();
/// A comment in GBK.
const COMMENT: &[u8] = b"# \xc3\xdc\xc2\xeb\n";

/// Each kind of file: the arguments that read it as `file`, and a text that sets the password `secret`.
/// The file `outer` includes `file`, and standard input has it too.
const KINDS: [(&[&str], &str); 6] = [
    (&["file"], "requirepass secret\n"),
    (&["outer"], "requirepass secret\n"),
    (&["-"], "requirepass secret\n"),
    (&["file", "--sentinel"], "requirepass secret\n"),
    (&["--aclfile", "file"], "user default on >secret ~* +@all\n"),
    (&["--requirepass-file", "file"], "secret\n"),
];

fn launch(args: &[&str], file: &[u8]) -> (Process, u16) {
    let dir = dir();
    let port = free_port();
    fs::write(dir.join("file"), file).unwrap();
    fs::write(dir.join("outer"), "include file\n").unwrap();

    let mut command = ochre(&dir, args);
    command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--set-proc-title", "no"]);
    command.stdin(fs::File::open(dir.join("file")).unwrap());
    (Process::spawn(dir, &mut command), port)
}

/// The output of a start that must fail, without showing the password.
fn refusal(args: &[&str], file: &[u8]) -> String {
    let (mut process, _) = launch(args, file);
    assert_eq!(process.exit_code(), Some(1), "{args:?}");
    let output = process.out();
    assert!(!output.contains("secret"), "{args:?}: {output}");
    output
}

#[track_caller]
fn logged_in(port: u16) -> Client {
    let mut client = await_client(port);
    assert!(client.shown("PING").contains("NOAUTH"));
    client.ok("AUTH secret");
    client
}

fn with_line_ends(text: &[u8], end: &[u8]) -> Vec<u8> {
    Vec::from_iter(text.split(|byte| *byte == b'\n')).join(end)
}

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn a_byte_order_mark_and_crlf_change_nothing() {
    for (args, text) in KINDS {
        let comment = if args[0] == "--requirepass-file" { b"" } else { COMMENT };
        let file = with_line_ends(&[MARK, text.as_bytes(), comment].concat(), b"\r\n");
        let (_process, port) = launch(args, &file);
        logged_in(port);
    }
}

#[test]
fn utf16_and_cr_line_ends_stop_the_start_with_their_cause() {
    for (args, text) in KINDS {
        let output = refusal(args, &utf16(&text.replace('\n', "\r\n")));
        assert!(output.contains("line 1 has a NUL byte") && output.contains("UTF-16"), "{output}");

        let output = refusal(args, &with_line_ends(&[COMMENT, text.as_bytes()].concat(), b"\r"));
        assert!(output.contains("line 1 has a CR without an LF"), "{output}");
    }
}

#[test]
fn a_no_break_space_is_named_as_the_cause() {
    for (args, text) in &KINDS[..5] {
        let output = refusal(args, text.replacen(' ', "\u{a0}", 1).as_bytes());
        assert!(output.contains("no-break or full-width space"), "{output}");
    }
}

#[test]
fn a_comment_or_a_stray_byte_never_becomes_a_password() {
    let args = ["--requirepass-file", "file"];
    for (file, cause) in [
        ("secret\n# old\n", "line 2 looks like a comment"),
        ("secret \n", "line 1 begins or ends with a blank"),
        ("secret\n\x1a", "line 2 has a tab or another control character"),
    ] {
        let output = refusal(&args, file.as_bytes());
        assert!(output.contains(cause), "{output}");
    }
    let (_process, port) = launch(&args, b"secret\n#x7\n");
    logged_in(port).ok("AUTH #x7");
}

#[test]
fn an_acl_file_may_have_tabs_columns_and_capitals() {
    let file = b"USER\tdefault   on\t>secret\t~*  +@all \nuser  off\n";
    let (_process, port) = launch(&["--aclfile", "file"], file);
    assert_eq!(logged_in(port).shown("ACL USERS"), r#"["", "default"]"#);
}

#[test]
fn a_rewrite_reads_the_file_as_a_start_does() {
    let (process, port) = launch(&["file"], &[MARK, b"requirepass secret\r\n"].concat());
    let path = process.dir.join("file");
    let mut client = logged_in(port);
    client.ok("CONFIG SET requirepass newer");
    client.ok("CONFIG REWRITE");
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.starts_with("requirepass \"newer\"\n") && !text.contains("secret"), "{text}");

    fs::write(&path, utf16(&text)).unwrap();
    assert!(client.shown("CONFIG REWRITE").contains("UTF-16"));
    assert_eq!(fs::read(&path).unwrap(), utf16(&text));
}

#[test]
fn requirepass_holds_beside_an_acl_file_without_the_default_user() {
    let args = ["--aclfile", "file", "--requirepass", "secret"];
    let (process, port) = launch(&args, b"user shop on >cart ~* +@all\n");
    let mut client = logged_in(port);
    client.ok("ACL LOAD");
    logged_in(port);

    for (file, cause) in [
        (b"user default on nopass ~* +@all\n".to_vec(), "requirepass is set"),
        (utf16("user shop off\n"), "UTF-16"),
    ] {
        fs::write(process.dir.join("file"), file).unwrap();
        assert!(client.shown("ACL LOAD").contains(cause));
        logged_in(port);
    }
    // This repairs the file.
    client.ok("ACL SAVE");
    client.ok("ACL LOAD");
}

#[test]
fn requirepass_beside_a_default_user_with_nopass_stops_the_start() {
    let line = b"user default on nopass ~* &* +@all\n";
    for args in [&["--aclfile", "file"][..], &["file"], &["file", "--sentinel"]] {
        let output = refusal(&[args, &["--requirepass", "secret"]].concat(), line);
        assert!(output.contains("requirepass is set, but"), "{output}");
    }
}

#[test]
fn a_password_that_a_command_has_removed_stays_removed_after_a_rewrite() {
    for (mode, rewrite) in [(&[][..], "CONFIG REWRITE"), (&["--sentinel"], "SENTINEL FLUSHCONFIG")]
    {
        let args = [&["file"], mode].concat();
        let (process, port) = launch(&args, b"requirepass secret\n");
        let mut client = logged_in(port);
        client.ok("ACL SETUSER default nopass");
        client.ok(rewrite);

        let (_again, port) = launch(&args, &fs::read(process.dir.join("file")).unwrap());
        assert_eq!(await_client(port).shown("PING"), "PONG");
    }
}

#[test]
fn the_error_about_a_line_shows_no_password() {
    for (line, shown) in [
        (
            "user shop on >secret +nosuch",
            "'user shop (redacted)'\nError in user declaration '+nosuch'",
        ),
        ("user shop on secret", "rule 2: Syntax error"),
        ("user shop on \">secret", "Unbalanced quotes"),
        ("user shop (>secret +get)", "Syntax error"),
        ("requirepass my secret", "'requirepass (redacted)'"),
        ("requirepas secret", "'requirepas (redacted)'"),
        ("masterauth=secret", "'masterauth (redacted)'"),
        ("rename-command nosuch secret", "'rename-command nosuch (redacted)'"),
        ("sentinel auth-pass nosuch secret", "'sentinel auth-pass (redacted)'"),
        ("maxmemory lots", "'maxmemory lots'"),
    ] {
        let args: &[&str] =
            if line.starts_with("sentinel") { &["file", "--sentinel"] } else { &["file"] };
        let output = refusal(args, line.as_bytes());
        assert!(output.contains(shown), "{output}");
    }
}
