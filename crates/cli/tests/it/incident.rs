//! `--doctor` and `--recover`: R9.2 and R4.6.

use ochre_testkit::{Program, Server};

use crate::cli;

#[test]
fn the_doctor_names_a_flush_and_recover_undoes_it() {
    let server = Server::ochre(&["--appendonly", "yes"]);
    cli(&server, "--doctor").ends(0, &[]);
    cli(&server, "--recover last").ends(1, &["No deletion matches"]);
    for command in ["MSET a 1 b 2 c 3", "FLUSHDB", "SET c 4"] {
        cli(&server, command).ends(0, &["OK"]);
    }
    let next = ["NEEDS ACTION: FLUSHDB removed 3 keys", "by user", "Next: ochre-cli -h 127.0.0.1"];
    cli(&server, "--doctor").ends(1, &next);
    cli(&server, "--recover").ends(0, &["FLUSHDB removed 3 keys", "The AOF has each key"]);
    cli(&server, "--recover last --dry-run").ends(0, &["Would restore 2 keys"]);
    assert_eq!(server.client().integer("DBSIZE"), 1);
    cli(&server, "--recover before:flushdb").ends(0, &["Restored 2 keys", "written since: 1"]);
    assert_eq!(server.client().shown("MGET a b c"), r#"["1", "2", "4"]"#);
    cli(&server, "--doctor").ends(0, &["Recovery restored 2 keys"]);
}

#[test]
fn old_values_return_only_on_request() {
    let server = Server::ochre(&[]);
    for command in ["SET a 1", "SAVE", "FLUSHALL"] {
        cli(&server, command).ends(0, &["OK"]);
    }
    cli(&server, "--recover last").ends(1, &["Only the snapshot", "Add --inexact"]);
    cli(&server, "--recover last --inexact").ends(0, &["Restored 1 keys"]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn the_doctor_refuses_redis() {
    cli(&Server::start(&Program::Redis7, &[]), "--doctor").ends(1, &["needs an Ochre server"]);
}

#[test]
fn recover_prints_no_control_sequence_from_a_key_name() {
    let server = Server::ochre(&["--appendonly", "yes"]);
    server.client().cmd(&["SET", "\x1b[2Jname:1", "v"]);
    cli(&server, "FLUSHDB").ends(0, &["OK"]);
    let ran = cli(&server, "--recover last --dry-run");
    assert!(!ran.ends(0, &["Would restore 1 keys", "name"]).output.contains('\x1b'));
}
