//! Damaged, edited and foreign AOF files, on the real disk: R4.4, R4.9.
//!
//! The tests of `ochre_aof::verify` try every bit and every sector.

use std::fs;
use std::process::Command;

use ochre_testkit::{Client, Program, TempDir};

use super::machine::{await_idle, await_info};
use crate::replication::replica::ochre;

const AOF: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];
const INCREMENT: &str = "appendonlydir/appendonly.aof.1.incr.aof";
const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";
const NO_POSITION: &str = "The AOF has no replication position";

/// The directory of a killed server that has set 100 keys and then run `commands`.
fn written(commands: &[&str]) -> TempDir {
    let dir = TempDir::new("damage");
    let server = dir.server(AOF);
    let mut client = server.client();
    for key in 0..100 {
        client.line(&format!("SET key:{key} value:{key}:{}", "x".repeat(1000)));
    }
    for command in commands {
        client.line(command);
    }
    dir
}

fn edit(dir: &TempDir, name: &str, from: &str, to: &str) {
    let text = fs::read_to_string(dir.join(name)).unwrap();
    assert!(text.contains(from), "{from}");
    fs::write(dir.join(name), text.replacen(from, to, 1)).unwrap();
}

/// Runs the program in `dir`, and returns its output. It must fail without changing the AOF.
fn refusal(dir: &TempDir, options: &[&str]) -> String {
    let before = fs::read(dir.join(INCREMENT)).unwrap();
    let mut command = Command::new("timeout");
    command.arg("30").arg(Program::Ochre.find().unwrap()).args(options);
    let ended = command.current_dir(dir.path()).output().unwrap();
    let log = String::from_utf8_lossy(&ended.stdout).into_owned();
    assert_eq!(ended.status.code(), Some(1), "{log}");
    assert!(fs::read(dir.join(INCREMENT)).unwrap() == before);
    log
}

fn refused_start(dir: &TempDir) -> String {
    refusal(dir, &["--port", "0", "--unixsocket", "socket", "--appendonly", "yes"])
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn damage_prevents_startup_and_the_suggested_repair_works() {
    let value = format!("value:95:{}", "x".repeat(1000));
    for (from, to) in [
        ("value:95:x", "value:95:y"),
        ("$1009\r\nvalue:95", "$9009\r\nvalue:95"),
        ("$6\r\nkey:95", "%6\r\nkey:95"),
        (&value, &"\0".repeat(value.len())),
    ] {
        let dir = written(&[]);
        edit(&dir, INCREMENT, from, to);
        assert!(refusal(&dir, &["--check-aof", MANIFEST]).contains("is not valid"));
        let log = refused_start(&dir);
        let (_, advice) = log.split_once("--recover-until ").expect(&log);
        let (place, _) = advice.split_once(',').unwrap();
        let server = dir.server(&[AOF, &["--recover-until", place]].concat());
        assert_eq!(server.client().integer("DBSIZE"), 95);
        assert!(server.log().contains("The original AOF files are kept in"));
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_damaged_manifest_or_an_emptied_base_file_prevents_startup() {
    for (from, to) in
        [("type i", "type h"), ("type b", "type h"), ("file ", "# "), ("type b\n", "type b\x0b")]
    {
        let dir = written(&[]);
        edit(&dir, MANIFEST, from, to);
        assert!(refused_start(&dir).contains("manifest"));
    }
    let dir = written(&[]);
    fs::write(dir.join("appendonlydir/appendonly.aof.1.base.rdb"), "").unwrap();
    assert!(refused_start(&dir).contains("is no snapshot"));
}

#[test]
fn a_file_missing_from_the_manifest_is_reported() {
    let dir = written(&[]);
    fs::copy(dir.join(INCREMENT), dir.join("appendonlydir/appendonly.aof.7.incr.aof")).unwrap();
    assert!(dir.server(AOF).log().contains("7.incr.aof, because the manifest does not list it"));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn bytes_synced_at_startup_are_not_mistaken_for_a_torn_write() {
    let dir = written(&["CONFIG SET appendfsync no", &format!("SET last {}", "y".repeat(2000))]);
    drop(dir.server(AOF));
    edit(&dir, INCREMENT, &"y".repeat(2000), &"\0".repeat(2000));
    assert!(refused_start(&dir).contains("do not match the checksum"));
}

#[test]
fn bytes_truncated_from_the_aof_are_kept_and_reported_each_time() {
    let dir = written(&[]);
    let whole = fs::read(dir.join(INCREMENT)).unwrap();
    let first = format!("{INCREMENT}.cut-at-{}", whole.len());
    let copies = [(first.clone(), "*2\r\n$3\r\nDE"), (first + ".2", "*1\r\n$5\r\nMULTI\r\n")];
    for (name, tail) in &copies {
        fs::write(dir.join(INCREMENT), [&whole, tail.as_bytes()].concat()).unwrap();
        assert!(dir.server(AOF).log().contains(&format!("are kept in {name}\n")));
    }
    for (name, tail) in copies {
        assert_eq!(fs::read_to_string(dir.join(name)).unwrap(), tail);
    }
}

#[test]
fn the_files_of_an_unfinished_first_rewrite_are_kept() {
    let dir = written(&[]);
    let path = |name| dir.join(format!("appendonlydir/appendonly.aof.1.{name}"));
    let before = ["base.rdb", "incr.aof"].map(|name| fs::read(path(name)).unwrap());
    for _ in 0..2 {
        fs::remove_file(dir.join(MANIFEST)).unwrap();
        fs::write(dir.join("appendonlydir/appendonly.aof.inactive"), "").unwrap();
        dir.server(AOF).client().line("SET other 1");
    }
    assert!(["base.unlisted", "incr.unlisted"].map(|name| fs::read(path(name)).unwrap()) == before);
}

#[test]
fn a_person_deletes_a_flushall_with_an_editor() {
    let dir = written(&["FLUSHALL", "SET later 1"]);
    edit(&dir, INCREMENT, "*1\r\n$8\r\nFLUSHALL\r\n", "");
    for round in 1..=2 {
        let server = dir.server(AOF);
        assert_eq!(server.client().integer("INCR round"), round);
        assert_eq!(server.client().integer("DBSIZE"), 102);
        assert!(server.log().contains("was edited") && server.log().contains(NO_POSITION));
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn redis_can_append_to_an_aof_of_ochre() {
    for peer in [Program::Redis7, Program::Valkey9, Program::Redis("redis88")] {
        let dir = written(&["INCR n"]);
        assert_eq!(dir.run(&peer, AOF).client().integer("INCR n"), 2);
        let server = dir.server(AOF);
        assert!(server.log().contains("has no checksum") && server.log().contains(NO_POSITION));
        assert_eq!(server.client().integer("INCR n"), 3);
        let position = position(&mut server.client());
        drop(server);
        let log = dir.server(AOF).log();
        assert!(log.contains(&position) && !log.contains("unchecked"), "{log}");
    }
}

/// The log line of a start that finds the server's present position.
fn position(client: &mut Client) -> String {
    let id = client.info("replication", "master_replid");
    let offset = client.info("replication", "master_repl_offset");
    format!("The AOF ends at replication ID {id}, offset {offset}\n")
}

#[test]
fn the_aof_has_the_position_of_a_replica_also_after_a_rewrite_or_a_promotion() {
    let primary = ochre(&["--repl-ping-replica-period", "3600"]);
    let mut writer = primary.client();
    for commands in [&[][..], &["BGREWRITEAOF"], &["REPLICAOF NO ONE", "SET own 1"]] {
        let dir = TempDir::new("position");
        let replica = dir.server(&[AOF, &["--aof-timestamp-enabled", "yes"]].concat());
        let mut client = replica.client();
        client.follow(primary.port());
        client.await_link();
        await_info(&mut client, "aof_rewrites", "1");
        for _ in 0..3 {
            writer.line("INCR n");
            let offset = writer.info("replication", "master_repl_offset");
            await_info(&mut client, "master_repl_offset", &offset);
        }
        for command in commands {
            client.line(command);
        }
        await_idle(&mut client);
        let position = position(&mut client);
        drop(replica);
        let log = dir.server(AOF).log();
        assert!(log.contains(&position), "{commands:?}: {position}{log}");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_base_of_commands_is_loaded_whole_or_not_at_all() {
    const BASE: &str = "appendonlydir/appendonly.aof.2.base.aof";
    let dir = written(&[]);
    // `refusal` reads the first incremental file.
    let options = ["--aof-use-rdb-preamble", "no", "--aof-disable-auto-gc", "yes"];
    let mut server = dir.server(&[AOF, &options].concat());
    let mut client = server.client();
    client.line("BGREWRITEAOF");
    await_idle(&mut client);
    server.kill();
    let earlier = "--port 0 --unixsocket socket --appendonly yes --recover-until time:1000000000";
    let log = refusal(&dir, &Vec::from_iter(earlier.split(' ')));
    assert!(log.contains("the base was written at"), "{log}");

    let whole = fs::read_to_string(dir.join(BASE)).unwrap();
    let last_command = whole.rfind('*').unwrap();
    for damaged in ["", &whole[..last_command], &whole.replace("value:7:", "value:8:")] {
        fs::write(dir.join(BASE), damaged).unwrap();
        refusal(&dir, &["--check-aof", MANIFEST]);
        let log = refused_start(&dir);
        assert!(log.contains("a replica or a backup") && !log.contains("--fix"), "{log}");
    }
}
