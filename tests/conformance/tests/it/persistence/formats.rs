//! The promises of `docs/upgrades.md`: older files load, and newer ones are refused and left alone.
//!
//! `tests/conformance/fixtures` has the files of each version. Never write them again.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use ochre_base::hash::key_of;
use ochre_testkit::generator::dataset::Dataset;
use ochre_testkit::generator::{Command, Connection};
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, TempDir, Value, sample};

use super::loading::try_start;
use crate::replication::replay::copy;
use crate::support::reply_text;

/// The snapshot of a server that was killed before it could rename the file.
const LEFTOVER: &str = "temp-ochre-0123456789abcdef-0.rdb";

/// A copy of the files of version 0.1.
fn fixture() -> TempDir {
    let dir = TempDir::new("formats");
    copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/0.1"), dir.path());
    dir
}

/// Runs the commands from which the fixture was made.
fn fill(server: &Server) {
    let mut client = server.client();
    for line in include_str!("../../../fixtures/0.1/commands.txt").lines() {
        assert_eq!(client.line(line).error(), None, "{line}");
    }
}

/// A connection without what older builds lack: some fields of FT.INFO, blessings, and the TTLs of set members.
struct Common(Client);

impl Connection for Common {
    fn pipeline(&mut self, commands: &[Command]) -> Vec<Value> {
        let mut replies = self.0.pipeline(commands);
        replies.iter_mut().for_each(remove_newer_fields);
        for (command, reply) in commands.iter().zip(&mut replies) {
            if command[0] == b"BLESS" || command[0] == b"SPEXPIRETIME" {
                *reply = Value::Array(Vec::new());
            }
        }
        replies
    }
}

fn remove_newer_fields(reply: &mut Value) {
    let Value::Array(items) = reply else { return };
    if let Some(at) = items.iter().position(|it| it.bytes() == Some(b"indexes_all")) {
        items.drain(at..at + 2);
    }
    items.iter_mut().for_each(remove_newer_fields);
}

fn assert_same(original: &Server, copy: &Server) {
    let [original, copy] = [original, copy].map(|it| Dataset::read(&mut Common(it.client())));
    assert_eq!(original.differences(&copy).join("\n"), "");
}

#[test]
fn the_data_of_version_0_1_loads() {
    let dir = TempDir::new("formats");
    let original = dir.server(&[]);
    fill(&original);

    for is_aof in ["no", "yes"] {
        assert_same(&original, &fixture().server(&["--appendonly", is_aof]));
    }
}

#[test]
fn a_member_of_version_0_1_keeps_its_settings_users_and_id() {
    let dir = fixture();
    let server = dir.start(&[dir.join("ochre.conf").to_str().unwrap()]);
    let client = &mut server.client();

    wait_until("the data is loaded", || server.log().contains("Ready to accept"));
    assert_eq!(client.info("replication", "sync_id"), "66799bde70774b9d");
    assert_eq!(client.info("replication", "sync_group"), "66799bde70774b9d");
    assert_eq!(client.info("memory", "maxmemory"), "1073741824");
    assert_eq!(client.shown("AUTH reader secret"), "OK");
}

#[test]
fn a_sentinel_and_a_cluster_node_of_version_0_1_keep_their_peers() {
    let dir = fixture();
    let sentinel = Server::ochre(&[dir.join("sentinel.conf").to_str().unwrap(), "--sentinel"]);
    assert!(sentinel.client().info("sentinel", "master0").contains("127.0.0.1:7701,slaves=2"));

    fs::remove_file(dir.join("dump.rdb")).unwrap();
    let node = dir.server(&["--cluster-enabled", "yes"]);
    let nodes = reply_text(&mut node.client(), &["CLUSTER", "NODES"]);
    for (id, slots) in [("45f7a199", " 0-99"), ("8f42c783", " 100-16383")] {
        assert!(nodes.lines().any(|it| it.starts_with(id) && it.ends_with(slots)), "{nodes}");
    }
}

/// All files under `dir`, except the log and lock files.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if !path.ends_with("log") && path.extension().is_none_or(|it| it != "lock") {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

#[test]
fn a_newer_format_stops_the_start_and_changes_no_file() {
    const INCREMENT: &str = "appendonlydir/appendonly.aof.1.incr.aof";
    const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";
    let snapshot = |body: &[u8]| [b"REDIS0099", body, b"\xff", &[0; 8]].concat();
    let identity = format!("future 1 {:x}\n", key_of(b"future 1"));
    let membership = "*2\r\n$4\r\nPING\r\n$20\r\nochre-membership new\r\n";

    for (file, content, complaint) in [
        ("dump.rdb", snapshot(b"\xfe\0\x63\x01k\x01v"), "unknown type"),
        ("dump.rdb", snapshot(b"\xfa\x13ochre-module-search\x03new"), "cannot be loaded"),
        ("dump.rdb", snapshot(b"\xfa\x10ochre-membership\x03new"), "a newer version"),
        (INCREMENT, "*1\r\n$6\r\nFUTURE\r\n".into(), "Unknown command 'FUTURE'"),
        (INCREMENT, "*2\r\n$7\r\nFLUSHDB\r\n$6\r\nFUTURE\r\n".into(), "syntax error"),
        (INCREMENT, "*4\r\n$7\r\nRESTORE\r\n$1\r\n?\r\n$1\r\n0\r\n$1\r\n?\r\n".into(), "payload"),
        (INCREMENT, membership.into(), "a newer version"),
        (MANIFEST, "file new seq 1 type x\n".into(), "Unknown AOF file type"),
        ("sync.id", identity.into(), "a newer version"),
        ("users.acl", "user a future\n".into(), "users.acl:1"),
        ("nodes.conf", "future 1\n".into(), "line 1 of the cluster config file"),
    ] {
        let dir = fixture();
        fs::write(dir.join(file), content).unwrap();
        fs::write(dir.join(LEFTOVER), snapshot(b"")).unwrap();
        let before = files(dir.path());

        let mut options = vec!["--min-sync-replicas", "1", "--aclfile", "users.acl"];
        match file {
            INCREMENT | MANIFEST => options.extend(["--appendonly", "yes"]),
            "nodes.conf" => options.extend(["--cluster-enabled", "yes"]),
            _ => {}
        }

        let (code, log) = try_start(dir.path(), &options);
        assert!(code == Some(1) && log.contains(complaint), "{file}: {log}");
        assert!(files(dir.path()) == before, "{file}: the start has changed a file");
    }
}

#[test]
fn a_complete_leftover_goes_once_the_aof_has_loaded() {
    let dir = fixture();
    fs::rename(dir.join("dump.rdb"), dir.join(LEFTOVER)).unwrap();

    let _server = dir.server(&["--appendonly", "yes"]);
    wait_until("it is removed", || !dir.join(LEFTOVER).exists());
}

#[test]
fn an_operators_copy_stays_although_the_aof_has_loaded() {
    let dir = fixture();
    fs::copy(dir.join("dump.rdb"), dir.join("temp-270103.rdb")).unwrap();

    let server = dir.server(&["--appendonly", "yes"]);
    wait_until("it has loaded", || server.log().contains("Ready to accept"));
    assert!(dir.join("temp-270103.rdb").exists());
}

#[test]
fn a_complete_leftover_stays_beside_an_outdated_aof() {
    let dir = fixture();
    let mut server = dir.server(&["--appendonly", "yes"]);
    for line in ["CONFIG SET appendonly no", "SET k v", "SAVE"] {
        assert_eq!(server.client().shown(line), "OK");
    }
    server.kill();
    fs::copy(dir.join("dump.rdb"), dir.join(LEFTOVER)).unwrap();

    let server = dir.server(&["--appendonly", "yes"]);
    wait_until("it has loaded", || server.log().contains("Ready to accept"));
    assert!(dir.join(LEFTOVER).exists());
}

/// `OCHRE_OTHER_SERVER` is a build for another processor, or of an older commit.
#[test]
#[ignore = "needs another build: cargo xtask ci upgrade"]
fn data_moves_to_another_build_and_back() {
    let other = Program::At(std::env::var_os("OCHRE_OTHER_SERVER").unwrap().into());
    let this = Program::At(Program::Ochre.find().unwrap());

    for (from, to) in [(&this, &other), (&other, &this)] {
        let [source, target] = [(); 2].map(|()| TempDir::new("formats"));
        let primary = source.run(from, &["--appendonly", "yes", "--repl-diskless-sync-delay", "0"]);
        let client = &mut primary.client();
        fill(&primary);

        let replica = target.run(to, &["--replicaof", "127.0.0.1", &primary.port().to_string()]);
        wait_until("the snapshot", || {
            replica.client().info("replication", "master_link_status") == "up"
        });
        assert_same(&primary, &replica);

        client.line("FLUSHALL");
        sample::fill(client, 300);
        assert_eq!(client.integer("WAIT 1 0"), 1);
        assert_same(&primary, &replica);

        assert_eq!(client.shown("SAVE"), "OK");
        for (file, is_aof) in [("dump.rdb", "no"), ("appendonlydir", "yes")] {
            let dir = TempDir::new("formats");
            copy(&source.join(file), &dir.join(file));
            assert_same(&primary, &dir.run(to, &["--appendonly", is_aof]));
        }
    }
}
