//! Tests of the RDB and AOF checkers, invoked by name and by option, on files from Ochre, Redis and
//! Valkey: R4.4.

use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ochre_testkit::{Program, Server, TempDir};

/// Runs a program. Returns its exit code and output.
fn run(program: &Path, args: &[&str], input: &str) -> (i32, String) {
    let mut child = Command::new(program)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // The program may exit without reading its input.
    drop(child.stdin.take().unwrap().write_all(input.as_bytes()));
    let output = child.wait_with_output().unwrap();
    (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&output.stdout).into_owned())
}

fn ochre() -> PathBuf {
    Program::Ochre.find().unwrap()
}

/// Starts a server with data in both an RDB file and an AOF.
fn with_data(program: &Program) -> Server {
    let server = Server::start(program, &["--appendonly", "yes"]);
    let mut client = server.client();
    for line in ["SET a 1", "SETEX b 1000 2", "RPUSH l 1 2 3", "SAVE"] {
        assert!(!client.shown(line).starts_with("(err)"), "{line}");
    }
    server
}

#[test]
fn the_checkers_accept_files_of_ochre_redis_and_valkey() {
    for program in Program::ochre_and(&[Program::Redis7, Program::Valkey9, Program::Redis8]) {
        let server = with_data(&program);
        let dump = server.dir().join("dump.rdb");
        let (code, text) = run(&ochre(), &["--check-rdb", dump.to_str().unwrap()], "");
        assert_eq!(code, 0, "{}: {text}", program.name());
        for line in ["RDB looks OK!", "Checksum OK", "[info] 3 keys read", "[info] 1 expires"] {
            assert!(text.contains(line), "{}: {line}\n{text}", program.name());
        }
        let manifest = server.dir().join("appendonlydir/appendonly.aof.manifest");
        let (code, text) = run(&ochre(), &["--check-aof", manifest.to_str().unwrap()], "");
        assert_eq!(code, 0, "{}: {text}", program.name());
        assert!(text.contains("All AOF files and manifest are valid"), "{text}");
    }
}

#[test]
fn the_checker_cuts_nothing_off_the_aof_of_a_running_server() {
    let server = Server::ochre(&["--appendonly", "yes", "--aof-timestamp-enabled", "yes"]);
    server.client().ok("SET a 1");
    let increment = server.dir().join("appendonlydir/appendonly.aof.1.incr.aof");
    let mut file = std::fs::File::options().append(true).open(&increment).unwrap();
    file.write_all(b"*3\r\n$3\r\nSET").unwrap();

    let (code, text) = run(&ochre(), &["--check-aof", "--fix", increment.to_str().unwrap()], "y\n");
    assert!(code == 1 && text.contains("Stop that server first"), "{text}");
}

#[test]
fn the_program_name_selects_the_checker() {
    let mut server = with_data(&Program::Ochre);
    server.kill();
    let rdb = server.dir().join("ochre-check-rdb");
    let aof = server.dir().join("ochre-check-aof");
    symlink(ochre(), &rdb).unwrap();
    symlink(ochre(), &aof).unwrap();
    let dump = server.dir().join("dump.rdb");
    let dump = dump.to_str().unwrap();
    assert_eq!(run(&rdb, &[dump], "").0, 0);
    assert!(run(&rdb, &[], "").1.starts_with("Usage: ochre-check-rdb"));
    let whole = std::fs::read(dump).unwrap();
    std::fs::write(dump, &whole[..whole.len() - 12]).unwrap();
    let (code, text) = run(&rdb, &[dump], "");
    assert_eq!(code, 1);
    assert!(text.contains("--- RDB ERROR DETECTED ---"), "{text}");

    let increment = server.dir().join("appendonlydir/appendonly.aof.1.incr.aof");
    let manifest = server.dir().join("appendonlydir/appendonly.aof.manifest");
    let manifest = manifest.to_str().unwrap();
    let whole = std::fs::read(&increment).unwrap();
    let last_argument = whole.iter().rposition(|byte| *byte == b'$').unwrap();
    std::fs::write(&increment, &whole[..last_argument]).unwrap();
    assert_eq!(run(&aof, &[manifest], "").0, 1);
    let (code, text) = run(&aof, &["--fix", manifest], "n\n");
    assert!(code == 1 && text.contains("Continue? [y/N]: "), "{text}");
    let (code, text) = run(&aof, &["--fix", manifest], "y\n");
    assert!(code == 0 && text.contains("Successfully truncated AOF"), "{text}");
    assert_eq!(run(&aof, &[manifest], "").0, 0);
    // Only the truncated tail is lost. A snapshot that has it would stop the start.
    std::fs::remove_file(dump).unwrap();
    let dir = server.dir().to_str().unwrap();
    let again = Server::ochre(&["--dir", dir, "--appendonly", "yes"]);
    let mut client = again.client();
    while client.shown("PING") != "PONG" {}
    assert_eq!(client.shown("GET a"), "\"1\"");
    assert_eq!(client.shown("EXISTS l"), "(int) 0");
}

const ALWAYS: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

/// Runs commands on a server with an AOF, and kills it. Returns the last reply.
fn session(dir: &TempDir, program: &Program, lines: &[&str]) -> String {
    let server = dir.run(program, &ALWAYS);
    let mut client = server.client();
    let mut replies = Vec::from_iter(lines.iter().map(|line| client.shown(line)));
    replies.pop().unwrap()
}

/// Runs the checker on the manifest, and confirms its question.
fn check_aof(dir: &TempDir, options: &[&str]) -> (i32, String) {
    let manifest = dir.join("appendonlydir/appendonly.aof.manifest");
    run(&ochre(), &[&["--check-aof"], options, &[manifest.to_str().unwrap()]].concat(), "y\n")
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_torn_checksum_line_that_redis_has_appended_to_is_repaired_without_loss() {
    // A write of a sector or more announces its size, and its zeros must not count as a hole.
    let large = format!(r#"SET a "{}""#, r"\x00".repeat(2000));

    for (write, missing) in [("SET a 1", 1), ("SET a 1", usize::MAX), (&large, 2), (&large, 7)] {
        let dir = TempDir::new("torn-note");
        session(&dir, &Program::Ochre, &[write]);

        let path = dir.join("appendonlydir/appendonly.aof.1.incr.aof");
        let whole = std::fs::read_to_string(&path).unwrap();
        let value = whole.rfind('$').unwrap();
        let note = value + whole[value..].find('#').unwrap();
        let length = whole[note..].find('\n').unwrap() + 1;
        std::fs::write(&path, &whole[..note + length.saturating_sub(missing).max(1)]).unwrap();

        session(&dir, &Program::Redis7, &["SET b 2"]);
        assert_eq!(check_aof(&dir, &[]).0, 1);

        let (code, text) = check_aof(&dir, &["--fix"]);
        assert_eq!(code, 0, "{text}");
        for program in [Program::Redis7, Program::Ochre] {
            assert_eq!(session(&dir, &program, &["EXISTS a b"]), "(int) 2", "{text}");
        }
    }
}

#[test]
fn the_copy_for_other_tools_has_all_data_and_no_checksum_line() {
    let dir = TempDir::new("original");
    let lines = [r#"SET a "\r\n#value""#, "SELECT 3", "SET b 2", "DEBUG DIGEST"];
    let digest = session(&dir, &Program::Ochre, &lines);

    let other = TempDir::new("copy");
    let copy = other.join("appendonly.aof");
    let options = ["--copy-to", copy.to_str().unwrap()];
    assert_eq!(check_aof(&dir, &options).0, 0);
    assert_eq!(check_aof(&dir, &options).0, 1, "an existing file is not replaced");

    let bytes = std::fs::read(&copy).unwrap();
    assert_eq!(String::from_utf8_lossy(&bytes).matches("\r\n#").count(), 1);
    assert_eq!(session(&other, &Program::redis7_or_ochre(), &["DEBUG DIGEST"]), digest);
}
