//! A primary that restarts with less data does not wipe its replicas: R5.1, R6.1, R7.2.

use std::time::Duration;

use ochre_testkit::raw::wait_until;
use ochre_testkit::time::sleep;
use ochre_testkit::{Client, NO_PASSWORD, Program, Server, TempDir, free_port};

use super::replica::{ochre, same};
use crate::cluster::nodes::Cluster;
use crate::sentinel::settled;
use crate::sentinel::watch::{Kind, Watcher, eventually};

const FAST: [&str; 4] = ["--repl-diskless-sync-delay", "0", "--save", ""];

/// A primary that keeps its port and its directory across restarts.
struct Primary {
    dir: TempDir,
    program: Program,
    options: Vec<String>,
    server: Server,
}

impl Primary {
    fn start(program: Program, more: &[&str]) -> Self {
        let dir = TempDir::new("restart");
        let port = free_port().to_string();
        let options = [&FAST[..], &NO_PASSWORD, &["--port", &port], more].concat();
        let server = dir.run(&program, &options);
        Self { dir, program, options: options.into_iter().map(String::from).collect(), server }
    }

    fn restart(&mut self) {
        self.server.kill();
        let options = Vec::from_iter(self.options.iter().map(String::as_str));
        self.server = self.dir.run(&self.program, &options);
    }

    fn replica(&self, more: &[&str]) -> Server {
        let replica = Server::ochre(&[&FAST[..], &NO_PASSWORD, more].concat());
        replica.client().follow(self.server.port());
        replica.client().await_link();
        replica
    }

    fn write(&self, key: &str, replicas: i64) {
        confirm(&mut self.server.client(), key, replicas);
    }
}

/// Writes a key, and waits until the replicas have it.
fn confirm(client: &mut Client, key: &str, replicas: i64) {
    assert_eq!(client.shown(&format!("SET {key} v")), "OK");
    wait_until("the replicas have it", || client.integer("WAIT 1 100") >= replicas);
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
        is_up && client.line("DBSIZE").integer() == Some(count)
    });
}

#[test]
fn sentinels_fail_over_a_primary_that_comes_back_empty() {
    simulate!();
    let mut primary = Primary::start(Program::Ochre, &[]);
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

#[test]
fn sentinels_pass_over_a_preferred_replica_that_has_lost_its_data_too() {
    simulate!();
    let mut primary = Primary::start(Program::Ochre, &[]);
    let port = primary.server.port();
    let options = ["--replica-priority", "10", "--replicaof", "127.0.0.1", &port.to_string()];
    let mut preferred = Primary::start(Program::Ochre, &options);
    let ahead = primary.replica(&[]);
    let watchers = [(); 3].map(|()| Watcher::new(Kind::Ochre, port, 2, &[]));
    settled(&watchers);
    primary.write("precious", 2);
    preferred.server.kill();
    primary.restart();
    eventually("the primary gives way", || primary.server.log().contains("refuses writes"));
    preferred.restart();
    eventually("they have failed over", || watchers[0].primary_port() != port);
    assert_eq!(watchers[0].primary_port(), ahead.port());
}

#[test]
fn a_cluster_elects_no_stale_replica_when_the_one_that_is_ahead_dies() {
    simulate!();
    let mut cluster = Cluster::start_with(&[&Program::Ochre; 3], 1, "");
    confirm(&mut cluster.0[0].client(), "old", 2);
    cluster.0[2].ok("CONFIG SET masteruser unknown masterauth wrong");
    assert_eq!(cluster.0[2].client().integer("CLIENT KILL TYPE master"), 1);
    confirm(&mut cluster.0[0].client(), "saved", 1);
    cluster.0[0].ok("SAVE");
    confirm(&mut cluster.0[0].client(), "unsaved", 1);
    cluster.0[0].restart();
    eventually("the primary gives way", || cluster.0[0].log().contains("refuses writes"));
    cluster.0[1].kill();
    cluster.0[2].ok("CONFIG SET masteruser '' masterauth ''");
    eventually("it serves again", || cluster.0[0].client().shown("GET saved") == "\"v\"");
}

#[test]
fn a_primary_whose_slots_another_shard_has_taken_sets_its_data_aside() {
    simulate!();
    let mut cluster = Cluster::start(&[&Program::Ochre; 2], 2);
    cluster.0[0].ok("SET b v");
    cluster.0[0].ok("SAVE");
    cluster.0[0].kill();
    cluster.0[1].ok("CLUSTER DELSLOTSRANGE 0 8191");
    cluster.0[1].ok("CLUSTER ADDSLOTSRANGE 0 8191");
    cluster.0[1].client().line("CLUSTER BUMPEPOCH");
    cluster.0[0].restart();
    eventually("it has synchronized", || cluster.0[0].log().contains("Finished with success"));
    assert!(cluster.0[0].log().contains("The old data is in"));
}

#[test]
fn no_replica_resyncs_partially_from_a_promoted_replica_that_has_diverged() {
    simulate!();
    let primary = Primary::start(Program::Ochre, &[]);
    let sound = primary.replica(&[]);
    let diverged = primary.replica(&["--databases", "1"]);
    let mut writer = primary.server.client();
    writer.line("SELECT 2");
    confirm(&mut writer, "elsewhere", 1);
    eventually("it has diverged", || diverged.log().contains("'set' of the replication stream"));
    assert_eq!(diverged.client().shown("REPLICAOF NO ONE"), "OK");
    assert_eq!(diverged.client().integer("DBSIZE"), 0);
    sound.client().follow(diverged.port());
    sound.client().await_link();
    assert_eq!(diverged.client().stat("sync_full"), 1);
    assert!(sound.dir().join("dump.rdb.before-resync").exists());
}

/// Nothing proves that the replica is ahead of a peer, so it follows at once, and keeps a copy.
#[test]
fn a_diverged_replica_gives_no_replica_a_snapshot() {
    simulate!();
    let primary = Primary::start(Program::Ochre, &[]);
    let diverged = primary.replica(&["--databases", "1"]);
    let mut writer = primary.server.client();
    writer.line("SELECT 2");
    writer.line("SET elsewhere 1");
    eventually("it has diverged", || diverged.log().contains("'set' of the replication stream"));
    assert!(diverged.client().shown("PSYNC ? -1").starts_with("(err) NOMASTERLINK"));
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn replication_from_a_restarted_redis_resumes_at_once() {
    for (append_only, keys) in [("yes", 2), ("no", 1)] {
        let mut primary = Primary::start(Program::Redis7, &["--appendonly", append_only]);
        let replica = primary.replica(&[]);
        let _sentinel = watch(&replica);
        primary.write("precious", 1);
        primary.restart();
        primary.write("new", 1);
        await_keys(&replica, keys);
        assert!(!replica.log().contains("Keeping the data"), "{}", replica.log());
        assert!(replica.dir().join("dump.rdb.before-resync").exists());
    }
}

/// Makes a server believe that a sentinel watches it. That sentinel never fails over.
fn watch(server: &Server) -> Client {
    let mut sentinel = server.client();
    sentinel.line("SUBSCRIBE __sentinel__:hello");
    sentinel
}

#[test]
fn a_primary_with_an_old_snapshot_refuses_writes_for_a_bounded_time() {
    simulate!();
    let mut primary = Primary::start(Program::Ochre, &[]);
    // This snapshot is from before the server had a replication offset.
    primary.write("old", 0);
    assert_eq!(primary.server.client().shown("SAVE"), "OK");
    let replica = primary.replica(&[]);
    let _sentinel = watch(&replica);
    primary.write("precious", 1);
    primary.restart();
    let mut client = primary.server.client();
    for _ in 0..14 {
        sleep(Duration::from_secs(2));
        assert!(client.shown("SET k v").contains("READONLY This primary has restarted"));
        assert_eq!(replica.client().info("replication", "master_lost_history"), "yes");
    }
    assert_eq!(client.info("replication", "waiting_for_failover"), "1");
    sleep(Duration::from_secs(4));
    assert_eq!(client.shown("SET old w"), "OK");
    await_keys(&replica, 1);
    assert!(replica.dir().join("dump.rdb.before-resync").exists());
}

#[test]
fn a_restarted_primary_discards_new_writes_only_to_recover_more_lost_writes() {
    simulate!();
    for (new_writes, yields) in [(5, true), (500, false)] {
        let mut primary = Primary::start(Program::Ochre, &[]);
        let replica = primary.replica(&[]);
        let _sentinel = watch(&replica);
        // Messages move the offset, and weigh nothing.
        primary.server.client().cmd(&["PUBLISH", "channel", &"x".repeat(200_000)]);
        for key in 0..100 {
            primary.write(&format!("old:{key}"), 1);
        }
        replica.signal("-STOP");
        primary.restart();
        let mut client = primary.server.client();
        for key in 0..new_writes {
            client.line(&format!("SET new:{key} v"));
        }
        replica.signal("-CONT");
        sleep(Duration::from_secs(3));
        assert_eq!(client.line("SET k v").error().is_some(), yields, "{new_writes} writes");
        assert_eq!(client.shown("CONFIG SET restart-protection no"), "OK");
        assert_eq!(client.shown("SET k v"), "OK");
    }
}

#[test]
fn a_former_primary_sets_its_data_aside_only_if_it_has_writes_of_its_own() {
    simulate!();
    for (command, has_copy) in [("PUBLISH channel message", false), ("SET late v", true)] {
        let primary = Primary::start(Program::Ochre, &[]);
        let successor = primary.replica(&[]);
        primary.write("shared", 1);
        assert_eq!(successor.client().shown("REPLICAOF NO ONE"), "OK");
        let mut client = primary.server.client();
        client.line(command);
        client.follow(successor.port());
        await_keys(&primary.server, 1);
        assert_eq!(primary.dir.join("dump.rdb.before-resync").exists(), has_copy);
        for question in ["INFO replication", "RECORDER EVENTS 100", "RECORDER FINDINGS"] {
            let answer = client.shown(question);
            assert_eq!(answer.contains("before-resync"), has_copy, "{question}: {answer}");
        }
    }
}

#[test]
fn primary_and_replica_resync_partially_after_a_restart_from_the_aof() {
    simulate!();
    let mut primary = Primary::start(Program::Ochre, &["--appendonly", "yes"]);
    let port = primary.server.port().to_string();
    let options = ["--appendonly", "yes", "--replicaof", "127.0.0.1", &port];
    let mut replica = Primary::start(Program::Ochre, &options);
    let mut writer = primary.server.client();
    writer.line("SELECT 3");
    writer.line("INCR n");
    assert_eq!(writer.shown("WAITAOF 1 1 0"), "[(int) 1, (int) 1]");
    confirm(&mut writer, "k", 1);

    // The stream goes on in database 3 without a SELECT, and only the primary's AOF has it.
    replica.server.kill();
    writer.line("INCR n");
    primary.restart();
    replica.restart();
    replica.server.client().await_link();
    let mut client = primary.server.client();
    same(&mut client, &mut [&mut replica.server.client()]);
    assert_eq!((client.stat("sync_full"), client.stat("sync_partial_ok")), (0, 1));
}

#[test]
fn the_only_primary_hands_over_with_the_documented_replication_user() {
    simulate!();
    let settings = "shutdown-on-sigterm failover\nuser copy on >secret +psync +replconf +ping\n\
                    masteruser copy\nmasterauth secret";
    let cluster = Cluster::start_with(&[&Program::Ochre; 2], 1, settings);
    confirm(&mut cluster.0[0].client(), "b", 1);
    cluster.0[0].signal("-TERM");
    sleep(Duration::from_millis(500));
    assert!(cluster.0[0].log().contains("bye bye"));
    assert_eq!(cluster.0[1].client().shown("GETSET b w"), "\"v\"");
}

#[test]
fn without_sentinels_the_replica_keeps_its_data_in_a_file() {
    simulate!();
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
    let dir = TempDir::new("kept");
    std::fs::copy(replica.dir().join("dump.rdb.before-resync"), dir.join("dump.rdb")).unwrap();
    assert_eq!(dir.server(&[]).client().shown("GET precious"), "\"v\"");
}

#[test]
fn a_replica_that_is_ahead_keeps_its_data_until_a_copy_succeeds() {
    for load in ["disabled", "swapdb"] {
        let mut primary = Primary::start(Program::Ochre, &[]);
        let replica = primary.replica(&["--repl-diskless-load", load]);
        primary.write("precious", 1);
        assert_eq!(replica.client().shown("SAVE"), "OK");
        let obstacles = ["", ".2"].map(|end| format!("dump.rdb.before-resync{end}"));
        for name in &obstacles {
            std::fs::create_dir(replica.dir().join(name)).unwrap();
        }

        primary.restart();
        wait_until("the copy has failed", || replica.log().contains("their copy has failed"));
        assert_eq!(replica.client().shown("GET precious"), "\"v\"");
        let has_key = |name| {
            let bytes = std::fs::read(replica.dir().join(name)).unwrap();
            String::from_utf8_lossy(&bytes).contains("precious")
        };
        assert!(has_key("dump.rdb"));

        for name in &obstacles {
            std::fs::remove_dir(replica.dir().join(name)).unwrap();
        }
        await_keys(&replica, 0);
        assert!(has_key("dump.rdb.before-resync"));
    }
}

#[test]
fn a_larger_copy_of_replaced_data_does_not_destroy_the_previous_copy() {
    simulate!();
    let mut primary = Primary::start(Program::Ochre, &[]);
    let replica = primary.replica(&[]);
    for key in ["first", "second-and-longer", "third-and-longest-of-all"] {
        primary.write(key, 1);
        primary.restart();
        await_keys(&replica, 0);
    }
    for (name, key) in [("dump.rdb.before-resync", "third"), ("dump.rdb.before-resync.2", "second")]
    {
        let bytes = std::fs::read(replica.dir().join(name)).unwrap();
        assert!(String::from_utf8_lossy(&bytes).contains(key), "{name}");
    }
}

#[test]
fn a_replay_with_a_failed_command_allows_no_partial_synchronization() {
    simulate!();
    let mut primary = Primary::start(Program::Ochre, &["--appendonly", "yes"]);
    let replica = primary.replica(&[]);
    primary.write("moved", 1);
    assert_eq!(primary.server.client().integer("MOVE moved 5"), 1);
    primary.write("other", 1);
    primary.options.extend(["--databases", "2", "--skip-unloadable"].map(String::from));
    primary.restart();
    await_keys(&replica, 2);
}

#[test]
fn a_replica_that_has_restarted_too_keeps_its_data_in_a_file() {
    simulate!();
    let mut primary = Primary::start(Program::Ochre, &[]);
    let dir = TempDir::new("both");
    let port = primary.server.port().to_string();
    let options = [&NO_PASSWORD[..], &["--replicaof", "127.0.0.1", &port]].concat();
    let mut replica = dir.server(&options);
    replica.client().await_link();
    primary.write("precious", 1);
    assert_eq!(replica.client().shown("SAVE"), "OK");
    replica.kill();
    primary.restart();
    await_keys(&dir.server(&options), 0);
    assert!(dir.join("dump.rdb.before-resync").exists());
}

#[test]
fn replication_resumes_at_once_from_a_primary_that_has_lost_nothing() {
    simulate!();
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

#[test]
fn a_replica_that_has_missed_two_restarts_is_known_to_be_behind() {
    simulate!();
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
    assert!(!replica.log().contains("lack"), "{}", replica.log());
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn in_a_cluster_a_replica_takes_over_from_a_primary_that_comes_back_empty() {
    let ochre = &Program::Ochre;
    let redis = &Program::redis7_or_ochre();
    for programs in [&[ochre, ochre][..], &[ochre, ochre, ochre, redis]] {
        let primaries = programs.len() - 1;
        let last = programs.len() - 1;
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
    simulate!();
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
    simulate!();
    let dir = TempDir::new("expiring");
    let port = free_port().to_string();
    let options = ["--port", &port, "--save", "3600 1", "--repl-diskless-sync-delay", "0"];
    let mut primary = dir.server(&options);
    let replica = ochre(&[]);
    let mut a = primary.client();
    let mut b = replica.client();
    b.follow(primary.port());
    same(&mut a, &mut [&mut b]);
    for command in ["DEBUG SET-ACTIVE-EXPIRE 0", "SET lasting v", "SELECT 3", "SET brief v PX 1"] {
        assert_eq!(a.shown(command), "OK");
    }
    a.send(&["SHUTDOWN"]);
    assert_eq!(primary.await_exit(), Some(0));
    let primary = dir.server(&options);
    let mut a = primary.client();
    assert_eq!(a.info("persistence", "rdb_last_load_keys_expired"), "1");
    eventually("the replica has deleted the key", || !b.shown("INFO keyspace").contains("db3"));
    same(&mut a, &mut [&mut b]);
    assert_eq!((a.stat("sync_full"), a.stat("sync_partial_ok")), (0, 1));
}

/// The clients return at the end of the load, so a later replica may find the backlog overrun.
#[test]
fn a_replica_returns_as_soon_as_its_restarted_primary_has_loaded() {
    simulate!();
    let dir = TempDir::new("restarted");
    let port = ochre_testkit::free_port().to_string();
    let start = |delay_us: u32| {
        let options =
            ["--port", &port, "--save", "3600 1", "--key-load-delay", &delay_us.to_string()];
        dir.run(&Program::Ochre, &[&FAST[..], &options].concat())
    };

    let mut primary = start(0);
    let replica = Server::ochre(&FAST);
    replica.client().follow(primary.port());
    (0..1000).for_each(|key| primary.client().ok(&format!("SET {key} v")));

    // The loads end at different points of the replica's usual pause.
    for delay_us in [1000, 1080, 1160] {
        replica.client().await_link();
        sleep(Duration::from_secs(1));
        primary.client().send(&["SHUTDOWN"]);
        assert_eq!(primary.await_exit(), Some(0));

        primary = start(delay_us);
        let mut client = primary.client();
        while client.shown("PING") != "PONG" {
            sleep(Duration::from_millis(5));
        }
        sleep(Duration::from_millis(60));
        assert_eq!(client.info("replication", "connected_slaves"), "1", "{delay_us}");
    }
}

/// R9.6. A sentinel subscribes during the load, and would learn of sentinels that are long gone.
#[test]
fn the_load_of_an_aof_delivers_no_old_message() {
    simulate!();
    let dir = TempDir::new("old-messages");
    let mut primary = dir.server(&[&FAST[..], &["--appendonly", "yes"]].concat());
    let replica = Server::ochre(&FAST);
    replica.client().follow(primary.port());
    replica.client().await_link();
    for key in 0..100 {
        primary.client().integer("PUBLISH news old");
        primary.client().ok(&format!("SET {key} v"));
    }
    primary.client().send(&["SHUTDOWN"]);
    assert_eq!(primary.await_exit(), Some(0));

    let server = dir.start(&["--appendonly", "yes", "--key-load-delay", "10000"]);
    let mut subscriber = server.client();
    subscriber.line("SUBSCRIBE news");
    assert_eq!(server.client().info("persistence", "loading"), "1");

    wait_until("it has loaded", || server.client().info("persistence", "loading") == "0");
    server.client().integer("PUBLISH news new");
    assert_eq!(subscriber.reply().items().unwrap()[2].bytes(), Some(&b"new"[..]));
}

/// A reload in the middle of a full synchronization would delete the keys that have arrived.
#[test]
fn a_replica_that_is_loading_refuses_to_reload() {
    simulate!();
    let primary = Primary::start(Program::Ochre, &[]);
    let mut writer = primary.server.client();
    for key in 0..2000 {
        writer.line(&format!("SET {key} v"));
    }
    let options = ["--enable-debug-command", "yes", "--key-load-delay", "2000"];
    let replica = Server::ochre(&[&FAST[..], &NO_PASSWORD, &options].concat());
    let mut client = replica.client();
    client.follow(primary.server.port());
    wait_until("it is loading", || client.info("persistence", "loading") == "1");
    for command in ["DEBUG RELOAD NOSAVE", "DEBUG LOADAOF"] {
        let reply = client.shown(command);
        assert!(reply.contains("LOADING"), "{command}: {reply}");
    }
    client.await_link();
    assert_eq!(client.integer("DBSIZE"), 2000);
}

#[test]
fn a_replica_finishes_its_load_and_protects_that_data_when_the_primary_dies() {
    simulate!();
    let mut primary = Primary::start(Program::Ochre, &[]);
    let mut writer = primary.server.client();
    assert_eq!(writer.shown("CONFIG SET rdbcompression no"), "OK");
    for key in 0..500 {
        writer.cmd(&["SET", &key.to_string(), &"v".repeat(4000)]);
    }
    let options = ["--repl-diskless-load", "disabled", "--key-load-delay", "20000"];
    let replica = Server::ochre(&[&FAST[..], &NO_PASSWORD, &options].concat());
    replica.client().follow(primary.server.port());
    wait_until("it is loading", || replica.log().contains("Loading DB in memory"));
    primary.restart();
    sleep(Duration::from_secs(15));
    await_keys(&replica, 0);
    let dir = TempDir::new("kept");
    std::fs::copy(replica.dir().join("dump.rdb.before-resync"), dir.join("dump.rdb")).unwrap();
    assert_eq!(dir.server(&[]).client().integer("DBSIZE"), 500);
}

#[test]
fn a_replica_whose_slots_another_shard_has_taken_sets_its_data_aside() {
    simulate!();
    let mut cluster = Cluster::start(&[&Program::Ochre; 3], 2);
    confirm(&mut cluster.0[0].client(), "b", 1);
    cluster.0[0].kill();
    sleep(Duration::from_millis(100));
    cluster.0[1].ok("CLUSTER DELSLOTSRANGE 0 8191");
    cluster.0[1].ok("CLUSTER ADDSLOTSRANGE 0 8191");
    cluster.0[1].client().line("CLUSTER BUMPEPOCH");
    eventually("it has kept a copy", || cluster.0[2].log().contains("The old data is in"));
}

#[test]
fn keys_that_expire_on_a_yielding_primary_do_not_call_off_the_failover() {
    simulate!();
    let mut primary = Primary::start(Program::Ochre, &[]);
    let replica = primary.replica(&[]);
    let _sentinel = watch(&replica);
    let mut client = primary.server.client();
    for key in 0..100 {
        client.line(&format!("SET brief:{key} v EX 5"));
    }
    assert_eq!(client.shown("SAVE"), "OK");
    primary.write("precious", 1);
    primary.restart();
    sleep(Duration::from_secs(10));
    assert_eq!(replica.client().info("replication", "master_lost_history"), "yes");
}

#[test]
fn a_yielding_primary_keeps_its_backlog() {
    simulate!();
    let mut primary = Primary::start(Program::Ochre, &["--repl-backlog-ttl", "3"]);
    let replica = primary.replica(&[]);
    let _sentinel = watch(&replica);
    assert_eq!(primary.server.client().shown("SAVE"), "OK");
    primary.write("precious", 1);
    primary.restart();
    sleep(Duration::from_secs(10));
    assert_eq!(replica.client().info("replication", "master_lost_history"), "yes");
}

#[test]
fn expired_keys_of_a_restarted_primary_do_not_outweigh_a_lost_write() {
    simulate!();
    // The keys expire before the load, or between the load and the replica's return.
    for downtime in [6, 0] {
        let mut primary = Primary::start(Program::Ochre, &[]);
        let replica = primary.replica(&[]);
        let _sentinel = watch(&replica);
        let mut client = primary.server.client();
        for key in 0..100 {
            client.line(&format!("SET brief:{key} v EX 5"));
        }
        assert_eq!(client.shown("SAVE"), "OK");
        primary.write("precious", 1);

        assert_eq!(replica.client().shown("CONFIG SET masterauth wrong"), "OK");
        primary.server.kill();
        sleep(Duration::from_secs(downtime));
        primary.restart();
        wait_until("all keys expire", || primary.server.client().integer("DBSIZE") == 0);
        replica.client().line("CONFIG SET masterauth \"\"");
        sleep(Duration::from_secs(5));
        assert_eq!(replica.client().info("replication", "master_lost_history"), "yes");
    }
}
