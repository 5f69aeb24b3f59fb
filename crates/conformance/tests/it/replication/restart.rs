//! A primary that restarts with less data does not wipe its replicas: R5.1, R6.1, R7.2.

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Folder, NO_PASSWORD, Program, Server, free_port};

use super::replica::{await_link, follow, ochre, same, stat};
use crate::cluster::nodes::Cluster;
use crate::sentinel::settled;
use crate::sentinel::watch::{Kind, Watcher, eventually};

const FAST: [&str; 4] = ["--repl-diskless-sync-delay", "0", "--save", ""];

/// A primary that keeps its port and its directory across restarts.
struct Primary {
    folder: Folder,
    program: Program,
    options: Vec<String>,
    server: Server,
}

impl Primary {
    fn start(program: Program, more: &[&str]) -> Self {
        let (folder, port) = (Folder::new("restart"), free_port().to_string());
        let options = [&FAST[..], &NO_PASSWORD, &["--port", &port], more].concat();
        let server = folder.run(&program, &options);
        Self { folder, program, options: options.into_iter().map(String::from).collect(), server }
    }

    fn restart(&mut self) {
        self.server.kill();
        let options = Vec::from_iter(self.options.iter().map(String::as_str));
        self.server = self.folder.run(&self.program, &options);
    }

    fn replica(&self, more: &[&str]) -> Server {
        let replica = Server::ochre(&[&FAST[..], &NO_PASSWORD, more].concat());
        follow(&mut replica.client(), &self.server);
        await_link(&mut replica.client());
        replica
    }

    fn write(&self, key: &str, replicas: i64) {
        confirm(&mut self.server.client(), key, replicas);
    }
}

/// Writes a key, and waits until the replicas have it.
fn confirm(client: &mut Client, key: &str, replicas: i64) {
    assert_eq!(client.shown(&format!("SET {key} v")), "OK");
    wait_until("the replicas have it", || (client.integer("WAIT 1 100") >= replicas).then_some(()));
}

/// Advances the replication offset without a write, as sentinels and the primary's PINGs do.
fn publish(primary: &mut Client, subscriber_of_replica: &mut Client) {
    primary.line("PUBLISH __sentinel__:hello hello");
    subscriber_of_replica.reply();
}

fn await_keys(server: &Server, count: i64) {
    let mut client = server.client();
    wait_until("the replica has synchronized", || {
        let is_up = client.info("replication", "master_link_status") == "up";
        (is_up && client.line("DBSIZE").integer() == Some(count)).then_some(())
    });
}

#[test]
fn sentinels_fail_over_a_primary_that_comes_back_empty() {
    for program in [Program::Ochre, Program::Redis7] {
        let mut primary = Primary::start(program, &[]);
        let replicas = [primary.replica(&[]), primary.replica(&[])];
        let patient = ["sentinel down-after-milliseconds m 30000"];
        let port = primary.server.port();
        let watchers = [(); 3].map(|()| Watcher::new(Kind::Ochre, port, 2, &patient));
        settled(&watchers);
        primary.write("precious", 2);
        primary.restart();
        eventually("they have failed over", || watchers.iter().all(|it| it.primary_port() != port));
        for replica in &replicas {
            assert_eq!(replica.client().shown("GET precious"), "\"v\"");
        }
    }
}

#[test]
fn without_sentinels_the_replica_keeps_its_data_in_a_file() {
    let mut primary = Primary::start(Program::Ochre, &[]);
    let replica = primary.replica(&[]);
    primary.write("precious", 1);
    primary.restart();
    await_keys(&replica, 0);
    assert!(
        replica.log().contains("The old data is in dump.rdb.before-resync"),
        "{}",
        replica.log()
    );
    let folder = Folder::new("kept");
    std::fs::copy(replica.dir().join("dump.rdb.before-resync"), folder.join("dump.rdb")).unwrap();
    assert_eq!(folder.server(&[]).client().shown("GET precious"), "\"v\"");
}

#[test]
fn a_replica_that_has_restarted_too_keeps_its_data_in_a_file() {
    let mut primary = Primary::start(Program::Ochre, &[]);
    let (folder, port) = (Folder::new("both"), primary.server.port().to_string());
    let options = [&NO_PASSWORD[..], &["--replicaof", "127.0.0.1", &port]].concat();
    let mut replica = folder.server(&options);
    await_link(&mut replica.client());
    primary.write("precious", 1);
    assert_eq!(replica.client().shown("SAVE"), "OK");
    replica.kill();
    primary.restart();
    await_keys(&folder.server(&options), 0);
    assert!(folder.join("dump.rdb.before-resync").exists());
}

#[test]
fn a_primary_that_has_lost_nothing_is_followed_at_once() {
    for (options, before_restart) in [
        (&["--appendonly", "yes"][..], "PING"),
        (&[], "SAVE"),
        (&["--restart-protection", "no"], "PING"),
    ] {
        let mut primary = Primary::start(Program::Ochre, options);
        let replica = primary.replica(&[]);
        let mut sentinel = replica.client();
        sentinel.line("SUBSCRIBE __sentinel__:hello");
        let mut client = primary.server.client();
        primary.write("k", 1);
        client.line(before_restart);
        publish(&mut client, &mut sentinel);
        primary.restart();
        primary.server.client().line("MSET k v a v b v");
        await_keys(&replica, 3);
        assert!(!replica.log().contains("restarted without"), "{options:?}: {}", replica.log());
    }
}

/// After two restarts, the primary's snapshot no longer names the replica's history.
#[test]
fn a_primary_with_a_snapshot_never_answers_nohistory() {
    let mut primary = Primary::start(Program::Ochre, &[]);
    let replica = primary.replica(&[]);
    primary.write("old", 1);
    // The replica is refused until it gets its right password back.
    assert_eq!(replica.client().shown("CONFIG SET masteruser unknown masterauth wrong"), "OK");
    for key in ["first", "second"] {
        primary.write(key, 0);
        assert_eq!(primary.server.client().shown("SAVE"), "OK");
        primary.restart();
    }
    assert_eq!(replica.client().shown("CONFIG SET masteruser '' masterauth ''"), "OK");
    await_keys(&replica, 3);
    assert!(!replica.log().contains("restarted without"), "{}", replica.log());
}

#[test]
fn in_a_cluster_a_replica_takes_over_from_a_primary_that_comes_back_empty() {
    let (ochre, redis) = (&Program::Ochre, &Program::Redis7);
    for programs in [&[ochre, ochre][..], &[ochre, ochre, ochre, redis]] {
        let (primaries, last) = (programs.len() - 1, programs.len() - 1);
        let mut cluster = Cluster::start_with(programs, primaries, "cluster-node-timeout 15000");
        let ids = cluster.ids();
        // The slot of this key is 3300.
        confirm(&mut cluster.0[0].client(), "b", 1);
        cluster.0[0].restart();
        assert!(cluster.0[0].client().line("GET b").error().is_some());
        cluster.taken_over(&ids[0], &ids[last]);
        cluster.settle();
        assert_eq!(cluster.0[last].client().shown("GET b"), "\"v\"");
        assert_eq!(cluster.0[0].client().integer("DBSIZE"), 1);
    }
}

#[test]
fn in_a_cluster_a_primary_that_has_saved_all_writes_stays_the_primary() {
    let mut cluster = Cluster::start_with(&[&Program::Ochre; 2], 1, "repl-ping-replica-period 1");
    confirm(&mut cluster.0[0].client(), "b", 1);
    cluster.0[0].ok("SAVE");
    let offset = |node: usize| cluster.0[node].client().info("replication", "master_repl_offset");
    let saved = offset(0).parse::<u64>().unwrap();
    eventually("a PING has followed", || offset(1).parse::<u64>().unwrap() > saved);
    cluster.0[0].restart();
    cluster.settle();
    assert_eq!(cluster.0[0].client().shown("GET b"), "\"v\"");
}

#[test]
fn keys_that_expire_during_a_restart_cost_no_full_synchronization() {
    let (folder, port) = (Folder::new("expiring"), free_port().to_string());
    let options = ["--port", &port, "--save", "3600 1", "--repl-diskless-sync-delay", "0"];
    let (mut primary, replica) = (folder.server(&options), ochre(&[]));
    let (mut a, mut b) = (primary.client(), replica.client());
    follow(&mut b, &primary);
    same(&mut a, &mut [&mut b]);
    for command in ["DEBUG SET-ACTIVE-EXPIRE 0", "SET lasting v", "SELECT 3", "SET brief v PX 1"] {
        assert_eq!(a.shown(command), "OK");
    }
    a.send(&["SHUTDOWN"]);
    assert_eq!(primary.await_exit(), Some(0));
    let primary = folder.server(&options);
    let mut a = primary.client();
    assert_eq!(a.info("persistence", "rdb_last_load_keys_expired"), "1");
    eventually("the replica has deleted the key", || !b.shown("INFO keyspace").contains("db3"));
    same(&mut a, &mut [&mut b]);
    assert_eq!((stat(&mut a, "sync_full"), stat(&mut a, "sync_partial_ok")), (0, 1));
}

/// A reload in the middle of a full synchronization would delete the keys that have arrived.
#[test]
fn a_replica_that_is_loading_refuses_to_reload() {
    let primary = Primary::start(Program::Ochre, &[]);
    let mut writer = primary.server.client();
    (0..2000).for_each(|key| drop(writer.line(&format!("SET {key} v"))));
    let options = ["--enable-debug-command", "yes", "--key-load-delay", "2000"];
    let replica = Server::ochre(&[&FAST[..], &NO_PASSWORD, &options].concat());
    let mut client = replica.client();
    follow(&mut client, &primary.server);
    wait_until("it is loading", || (client.info("persistence", "loading") == "1").then_some(()));
    for command in ["DEBUG RELOAD NOSAVE", "DEBUG LOADAOF"] {
        let reply = client.shown(command);
        assert!(reply.contains("LOADING"), "{command}: {reply}");
    }
    await_link(&mut client);
    assert_eq!(client.integer("DBSIZE"), 2000);
}
