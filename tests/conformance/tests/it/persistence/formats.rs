//! The promises of `docs/upgrades.md`: older files load, and newer ones are refused and left alone.
//!
//! `tests/conformance/fixtures` has the files of each version: those of a member at its top, and further
//! ones in `forms`. Each directory has the commands that made its data. Never write them again.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use ochre_base::hash::key_of;
use ochre_testkit::generator::dataset::Dataset;
use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Program, Server, TempDir, free_port, sample};

use super::loading::try_start;
use crate::replication::replay::copy;
use crate::support::reply_text;

/// The snapshot of a server that was killed before it could rename the file.
const LEFTOVER: &str = "temp-ochre-0123456789abcdef-0.rdb";

/// The first version, and those that also have `forms`.
const VERSIONS: [&str; 3] = ["0.1", "1df0a680", "40ac5893"];

/// A copy of a directory of the fixtures.
fn fixture_at(path: &str) -> TempDir {
    let dir = TempDir::new("formats");
    copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(path), dir.path());
    dir
}

/// A copy of the files of the first version.
fn fixture() -> TempDir {
    fixture_at(VERSIONS[0])
}

/// Starts a server on the files of a member, outside its group.
fn alone(dir: &TempDir, options: &[&str]) -> Server {
    dir.server(&[options, &["--min-sync-replicas", "0"]].concat())
}

/// Runs the commands from which a fixture was made.
fn fill(server: &Server, fixture: &TempDir) {
    let mut client = server.client();
    for line in fs::read_to_string(fixture.join("commands.txt")).unwrap().lines() {
        assert_eq!(client.line(line).error(), None, "{line}");
    }
}

fn assert_same(original: &Server, copy: &Server) {
    let [original, copy] = [original, copy].map(|it| Dataset::read(&mut it.client()));
    assert_eq!(original.differences(&copy).join("\n"), "");
}

/// Checks that `server` has all the data of the fixture's commands.
fn assert_whole(server: &Server, fixture: &TempDir) {
    let dir = TempDir::new("formats");
    let original = dir.server(&[]);
    fill(&original, fixture);
    assert_same(&original, server);
}

/// A copy of each form whose name begins with `prefix`, of all versions.
fn forms(prefix: &str) -> Vec<(String, TempDir)> {
    let mut found = Vec::new();
    for version in &VERSIONS[1..] {
        let forms = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/{version}/forms"));
        for entry in fs::read_dir(forms).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            if name.starts_with(prefix) {
                let path = format!("{version}/forms/{name}");
                let dir = fixture_at(&path);
                found.push((path, dir));
            }
        }
    }
    assert!(!found.is_empty(), "no form begins with {prefix}");
    found
}

#[test]
fn the_data_of_each_versions_member_loads() {
    for (version, is_aof) in VERSIONS.iter().flat_map(|it| [(it, "no"), (it, "yes")]) {
        println!("{version}, appendonly {is_aof}");
        let dir = fixture_at(version);
        assert_whole(&alone(&dir, &["--appendonly", is_aof]), &dir);
    }
}

#[test]
fn each_form_of_a_snapshot_loads() {
    for (path, dir) in forms("snapshot-") {
        println!("{path}");
        assert_whole(&dir.server(&[]), &dir);
    }
}

#[test]
fn each_form_of_an_aof_loads() {
    for (path, dir) in forms("aof-") {
        println!("{path}");
        assert_whole(&dir.server(&["--appendonly", "yes"]), &dir);
    }
}

#[test]
fn the_held_files_of_each_version_undo_their_flush() {
    for (path, dir) in forms("undo-") {
        println!("{path}");
        let is_aof = if path.ends_with("aof") { "yes" } else { "no" };
        // The deletions are as old as the fixtures.
        let server = dir.server(&["--appendonly", is_aof, "--recovery-hold", "2147483647"]);
        let mut client = server.client();
        assert_eq!(client.integer("DBSIZE"), 0);

        let ([_, kept, refused], error) = super::undo::job(&mut client, "START");
        assert_eq!((kept, refused, &*error), (0, 0, ""));
        assert_whole(&server, &dir);
    }
}

#[test]
fn the_backups_of_each_version_restore_unless_a_marker_says_that_they_have() {
    let restored = |dir: &TempDir, backups: &TempDir, id| {
        let url = format!("file://{}", backups.join("backups").display());
        dir.server(&["--restore-url", &url, "--restore-id", id])
    };
    for (path, backups) in forms("backup") {
        println!("{path}");
        let dir = TempDir::new("formats");
        assert_whole(&restored(&dir, &backups, "new"), &backups);
    }

    let (dir, backups) = (TempDir::new("formats"), fixture_at("40ac5893/forms/backup"));
    assert_eq!(restored(&dir, &backups, "used").client().integer("DBSIZE"), 0);
}

#[test]
fn a_group_with_peers_elects_again_from_its_files() {
    let dirs = [0, 1, 2].map(|at| fixture_at(&format!("40ac5893/forms/group-peers-{at}")));
    let id = fs::read_to_string(dirs[0].join("group.id")).unwrap();
    let ports = [(); 3].map(|()| free_port().to_string());
    let peers = ports.each_ref().map(|port| format!("127.0.0.1:{port}")).join(" ");
    let nodes =
        [0, 1, 2].map(|at| dirs[at].start(&["--port", &ports[at], "--group-peers", &peers]));

    let leads = |node: &&Server| node.client().info("replication", "sync_state") == "leader";
    let leader = wait_for("a node leads", || nodes.iter().find(leads));
    assert_eq!(id.split(' ').next(), Some(&*leader.client().info("replication", "sync_group")));
    assert_whole(leader, &dirs[0]);
}

#[test]
fn the_roles_of_an_acl_file_keep_their_rights() {
    let dir = fixture_at("40ac5893");
    let server = alone(&dir, &["--aclfile", "roles.acl"]);
    let mut client = server.client();

    client.ok("AUTH ann secret");
    assert_eq!(client.shown("HGET doc:1 n"), "\"1\"");
    assert!(client.shown("GET number").contains("NOPERM"));
}

#[test]
fn a_member_of_each_version_keeps_its_settings_users_and_id() {
    for version in VERSIONS {
        let dir = fixture_at(version);
        let identity = fs::read_to_string(dir.join("sync.id")).unwrap();
        let id = identity.split([' ', ',']).nth(1).unwrap();
        let server = dir.start(&[dir.join("ochre.conf").to_str().unwrap()]);
        let client = &mut server.client();

        wait_until("the data is loaded", || server.log().contains("Ready to accept"));
        assert_eq!(client.info("replication", "sync_id"), id);
        assert_eq!(client.info("replication", "sync_group"), id);
        assert_eq!(client.info("memory", "maxmemory"), "1073741824");
        assert_eq!(client.shown("AUTH reader secret"), "OK");
    }
}

#[test]
fn a_sentinel_and_a_cluster_node_of_each_version_keep_their_peers() {
    for version in VERSIONS {
        let dir = fixture_at(version);
        let saved = fs::read_to_string(dir.join("nodes.conf")).unwrap();
        let sentinel = Server::ochre(&[dir.join("sentinel.conf").to_str().unwrap(), "--sentinel"]);
        assert!(sentinel.client().info("sentinel", "master0").contains("127.0.0.1:7701,slaves=2"));

        // The data belongs to the member, not to this node.
        fs::remove_file(dir.join("dump.rdb")).unwrap();
        fs::remove_file(dir.join("sync.id")).unwrap();
        fs::remove_dir_all(dir.join("appendonlydir")).unwrap();
        let node = dir.server(&["--cluster-enabled", "yes"]);
        let nodes = reply_text(&mut node.client(), &["CLUSTER", "NODES"]);
        for slots in [" 0-99", " 100-16383"] {
            let id = &saved.lines().find(|it| it.ends_with(slots)).unwrap()[..40];
            assert!(nodes.lines().any(|it| it.starts_with(id) && it.ends_with(slots)), "{nodes}");
        }
    }
}

/// All files under `dir`, except the log, lock files and the mark `sync.on`, which hold no data.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if !path.ends_with("log")
            && !path.ends_with("sync.on")
            && path.extension().is_none_or(|it| it != "lock")
        {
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

    let _server = alone(&dir, &["--appendonly", "yes"]);
    wait_until("it is removed", || !dir.join(LEFTOVER).exists());
}

#[test]
fn an_operators_copy_stays_although_the_aof_has_loaded() {
    let dir = fixture();
    fs::copy(dir.join("dump.rdb"), dir.join("temp-270103.rdb")).unwrap();

    let server = alone(&dir, &["--appendonly", "yes"]);
    wait_until("it has loaded", || server.log().contains("Ready to accept"));
    assert!(dir.join("temp-270103.rdb").exists());
}

#[test]
fn a_complete_leftover_stays_beside_an_outdated_aof() {
    let dir = fixture();
    let mut server = alone(&dir, &["--appendonly", "yes"]);
    for line in ["CONFIG SET appendonly no", "SET k v", "SAVE"] {
        assert_eq!(server.client().shown(line), "OK");
    }
    server.kill();
    fs::copy(dir.join("dump.rdb"), dir.join(LEFTOVER)).unwrap();

    let server = alone(&dir, &["--appendonly", "yes"]);
    wait_until("it has loaded", || server.log().contains("Ready to accept"));
    assert!(dir.join(LEFTOVER).exists());
}

/// `OCHRE_OTHER_SERVER` is a build for another processor, or of the last release.
#[test]
#[ignore = "needs another build: cargo xtask ci upgrade"]
fn data_moves_to_another_build_and_back() {
    let other = Program::At(std::env::var_os("OCHRE_OTHER_SERVER").unwrap().into());
    let this = Program::At(Program::Ochre.find().unwrap());

    for (from, to) in [(&this, &other), (&other, &this)] {
        let [source, target] = [(); 2].map(|()| TempDir::new("formats"));
        let primary = source.run(from, &["--appendonly", "yes", "--repl-diskless-sync-delay", "0"]);
        let client = &mut primary.client();
        fill(&primary, &fixture_at("40ac5893/forms/snapshot-REDIS0017"));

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
