//! Synchronous replication, as clients and operators see it: R5.11.
//!
//! The simulation tries random faults, and the step `partitions` real networks.

mod healing;
mod load;
mod peers;

use std::time::Duration;

use ochre_testkit::time::sleep;
use ochre_testkit::{Client, NO_PASSWORD, Program, Server, TempDir, free_port};

use crate::cluster::atomic::{begin, field, migrate, newest};
use crate::cluster::nodes::{Cluster, text};
use crate::sentinel::watch::eventually;

/// A time in which a reply would come, if nothing held it back.
const MOMENT: Duration = Duration::from_millis(200);
const ALWAYS: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

/// A server that keeps its port and its directory across restarts.
struct Node {
    dir: TempDir,
    options: Vec<String>,
    server: Server,
}

impl Node {
    fn start(more: &[&str]) -> Self {
        let dir = TempDir::new("group");
        let port = free_port().to_string();
        let common =
            ["--port", &port, "--repl-diskless-sync-delay", "0", "--min-sync-replicas", "1"];
        let options = [&common[..], &NO_PASSWORD, more].concat();
        let server = dir.run(&Program::Ochre, &options);
        Self { dir, options: options.into_iter().map(String::from).collect(), server }
    }

    fn restart(&mut self) {
        self.server.kill();
        let options = Vec::from_iter(self.options.iter().map(String::as_str));
        self.server = self.dir.run(&Program::Ochre, &options);
    }

    fn shown(&self, command: &str) -> String {
        self.server.client().shown(command)
    }

    fn ok(&self, command: &str) {
        assert_eq!(self.shown(command), "OK", "{command}");
    }

    /// Sends a command on a new connection, and leaves its reply unread.
    fn send(&self, command: &str) -> Client {
        let mut client = self.server.client();
        client.send_raw(format!("{command}\r\n").as_bytes());
        client
    }

    fn await_whole(&self) {
        await_whole(&mut self.server.client());
    }
}

pub(crate) fn await_whole(primary: &mut Client) {
    eventually("the group is whole", || {
        let info = text(&primary.line("INFO replication"));
        info.contains("sync_state:leader") && info.matches("state=up").count() == 3
    });
}

fn servers(more: &[&str]) -> [Node; 3] {
    let primary = Node::start(more);
    let port = primary.server.port().to_string();
    let options = [more, &["--replicaof", "127.0.0.1", &port]].concat();
    [primary, Node::start(&options), Node::start(&options)]
}

/// A primary and two replicas that have bootstrapped their group.
fn group(more: &[&str]) -> [Node; 3] {
    let nodes = servers(more);
    nodes[0].await_whole();
    nodes
}

/// Makes replicas stop applying the stream. They still answer heartbeats.
fn withhold_acknowledgements(replicas: &[Node]) {
    for replica in replicas {
        replica.ok("CLIENT PAUSE 600000 WRITE");
    }
}

fn is_silent(client: &mut Client) -> bool {
    client.reply_within(MOMENT).unwrap().is_none()
}

#[test]
fn no_byte_tells_of_a_write_before_a_majority_has_it() {
    simulate!();
    let nodes = group(&["--notify-keyspace-events", "KA", "--sync-timeout", "600000"]);
    let primary = &nodes[0];
    let mut clients = Vec::new();
    for commands in [
        &["SUBSCRIBE __keyspace@0__:list"][..],
        &["SUBSCRIBE news"],
        &["HELLO 3", "CLIENT TRACKING ON", "LLEN list"],
        &["HELLO 3", "CLIENT TRACKING ON BCAST"],
    ] {
        let mut client = primary.server.client();
        for command in commands {
            assert_eq!(client.line(command).error(), None);
        }
        clients.push(client);
    }
    clients.push(primary.send("BLPOP list 0"));
    eventually("it waits", || primary.server.client().info("clients", "blocked_clients") == "1");
    withhold_acknowledgements(&nodes[1..]);
    for command in [
        "RPUSH list a b\r\nPUBLISH news done",
        "LLEN list",
        "GET list",
        "KEYS *",
        "DBSIZE",
        "SCAN 0",
        "MEMORY USAGE list",
        "MULTI\r\nEXISTS list\r\nEXEC",
        "EVAL_RO \"return redis.call('LLEN','list')\" 0",
        "FUNCTION LIST",
        "BLPOP other 0.01",
    ] {
        let mut client = primary.send(command);
        assert!(is_silent(&mut client), "{command}");
        clients.push(client);
    }
    assert_eq!(clients.iter_mut().position(|client| !is_silent(client)), None);
    assert_eq!(primary.shown("PING"), "PONG");
    assert_eq!(primary.shown("PUBLISH other message"), "(int) 0");
    nodes[2].ok("CLIENT UNPAUSE");
    for client in &mut clients {
        client.reply();
    }
}

#[test]
fn a_command_that_has_run_closes_its_connection_and_one_that_has_not_is_refused() {
    simulate!();
    let mut nodes = group(&[]);
    withhold_acknowledgements(&nodes[1..]);
    assert_eq!(nodes[0].send("SET k v").until_closed(), b"");
    nodes[1].server.kill();
    nodes[2].server.kill();
    eventually("the lease ends", || {
        nodes[0].server.client().info("replication", "sync_state") == "no-quorum"
    });
    let reply = nodes[0].server.client().line("GET k");
    let error = String::from_utf8_lossy(reply.error().unwrap());
    let missing = format!("127.0.0.1:{} (silent)", nodes[2].server.port());
    assert!(error.contains("NOSYNCREPLICAS") && error.contains(&missing), "{error}");
}

#[test]
fn a_client_with_much_held_output_runs_no_further_command() {
    simulate!();
    let nodes = group(&[]);
    nodes[0].server.client().cmd(&["SET", "large", &"x".repeat(300_000)]);
    withhold_acknowledgements(&nodes[1..]);
    let mut client = nodes[0].send("SET first 1\r\nGET large\r\nSET second 1");
    client.finish_sending();
    assert!(is_silent(&mut client));
    assert!(nodes[0].server.client().info("keyspace", "db0").contains("keys=2"));
    nodes[1].ok("CLIENT UNPAUSE");
    assert!(client.until_closed().ends_with(b"x\r\n+OK\r\n"));
}

#[test]
fn a_lagging_replica_catches_up_before_it_serves() {
    simulate!();
    let mut nodes = group(&["--replica-serve-stale-data", "no"]);
    withhold_acknowledgements(&nodes[2..]);
    nodes[0].ok("SET precious v");
    nodes[0].server.kill();
    nodes[2].ok("REPLICAOF NO ONE");
    nodes[2].ok("CLIENT UNPAUSE");
    assert_eq!(nodes[2].shown("GET precious"), "\"v\"");
}

#[test]
fn a_primary_that_restarts_empty_gets_its_data_back() {
    simulate!();
    let mut nodes = group(&[]);
    nodes[0].ok("SET precious v");
    nodes[0].restart();
    nodes[0].await_whole();
    assert_eq!(nodes[0].shown("GET precious"), "\"v\"");
}

#[test]
fn a_leader_that_is_deposed_and_leads_again_confirms_no_dropped_write() {
    simulate!();
    let nodes = group(&["--sync-timeout", "600000"]);
    withhold_acknowledgements(&nodes[1..]);
    let mut client = nodes[0].send("SET dropped v\r\nDEBUG SLEEP 0.5");
    assert!(is_silent(&mut client));
    nodes[1].ok("REPLICAOF NO ONE");
    for node in [&nodes[0], &nodes[2]] {
        node.server.client().follow(nodes[1].server.port());
    }
    nodes.iter().for_each(|node| node.ok("CLIENT UNPAUSE"));
    nodes[1].await_whole();
    nodes[1].ok(&format!("FAILOVER TO 127.0.0.1 {}", nodes[0].server.port()));
    nodes[0].await_whole();
    assert_eq!(client.until_closed(), b"");
}

#[test]
fn a_group_with_always_survives_the_death_of_all_nodes() {
    simulate!();
    let mut nodes = group(&ALWAYS);
    nodes[0].ok("SET precious v");
    nodes.iter_mut().for_each(|node| node.server.kill());
    nodes.iter_mut().for_each(Node::restart);
    nodes[0].await_whole();
    assert_eq!(nodes[0].shown("GET precious"), "\"v\"");
}

#[test]
fn a_node_keeps_its_id_over_a_shutdown_but_not_over_a_crash() {
    simulate!();
    let [primary, mut replica, _other] = group(&["--appendonly", "yes"]);
    let id = |node: &Node| node.server.client().info("replication", "sync_id");
    let first = id(&replica);
    eventually("it has its AOF", || replica.server.log().contains("rewrite finished"));
    replica.send("SHUTDOWN").until_closed();
    replica.server.await_exit();
    replica.restart();
    replica.server.client().await_link();
    assert_eq!(id(&replica), first);
    replica.restart();
    replica.server.client().await_link();
    assert_ne!(id(&replica), first);
    primary.await_whole();
}

#[test]
fn switching_on_and_off_and_a_hand_over_close_no_connection() {
    simulate!();
    let nodes = servers(&["--min-sync-replicas", "0"]);
    nodes[1..].iter().for_each(|node| node.server.client().await_link());
    let mut client = nodes[0].server.client();
    let steps = [[2, 1], [1, 1], [0, 1], [0, 0], [1, 0], [2, 0], [1, 1], [2, 1], [0, 1]];
    for (count, [node, replicas]) in (1..).zip(steps) {
        nodes[node].ok(&format!("CONFIG SET min-sync-replicas {replicas}"));
        assert_eq!(client.integer("INCR count"), count);
    }
    client.send(&["INCR", "count"]);
    nodes[0].ok(&format!("FAILOVER TO 127.0.0.1 {}", nodes[1].server.port()));
    assert_eq!(client.reply().integer(), Some(10));
    nodes[1].await_whole();
    assert_eq!(client.shown("GET count"), "\"10\"");
}

#[test]
fn a_member_takes_no_data_from_a_primary_outside_its_group() {
    simulate!();
    let nodes = group(&[]);
    let stranger = Node::start(&["--min-sync-replicas", "0"]);
    nodes[0].ok("SET precious v");
    eventually("it has the key", || nodes[1].shown("GET precious") == "\"v\"");
    nodes[1].server.client().follow(stranger.server.port());
    eventually("it refuses", || nodes[1].server.log().contains("does not lead"));
    assert_eq!(nodes[1].shown("GET precious"), "\"v\"");
    stranger.server.client().follow(nodes[0].server.port());
    stranger.server.client().await_link();
    assert_eq!(stranger.server.client().info("replication", "slave_priority"), "0");
    let hand_over = format!("FAILOVER TO 127.0.0.1 {}", stranger.server.port());
    assert!(nodes[0].shown(&hand_over).contains("lacks min-sync-replicas"));
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_replica_of_redis_follows_a_group_through_its_membership_changes() {
    let mut nodes = group(&[]);
    let redis = Server::start(&Program::Redis7, &NO_PASSWORD);
    redis.client().follow(nodes[0].server.port());
    redis.client().await_link();
    nodes[2].restart();
    nodes[2].server.client().await_link();
    nodes[0].await_whole();
    nodes[0].ok("SET k v");
    eventually("it has the key", || redis.client().shown("GET k") == "\"v\"");
    assert!(!redis.log().contains("CRITICAL"));
}

fn await_settled(cluster: &Cluster) {
    for node in &cluster.0[..2] {
        await_whole(&mut node.client());
        eventually("no move is open", || {
            node.client().info("replication", "sync_open_moves") == "0"
        });
    }
}

/// Two groups, of the even and of the odd nodes. The first has the key `b`, in slot 3300.
fn two_groups() -> Cluster {
    let cluster = Cluster::start_with(&[&Program::Ochre; 6], 2, "min-sync-replicas 1\n");
    await_settled(&cluster);
    cluster.0[0].ok("SET b v");
    cluster
}

/// Like [`two_groups`]. The source has granted slot 3300, and the target has not taken it yet.
fn granted_move() -> Cluster {
    let cluster = two_groups();
    cluster.0[1].ok("DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
    begin(&cluster, "3300 3300", 0, 1);
    for node in [0, 1] {
        eventually("it is granted", || newest(&cluster, node).0 == "failover-granted");
    }
    cluster
}

#[test]
fn a_target_that_has_said_no_never_takes_the_slot() {
    simulate!();
    let cluster = granted_move();
    let mut target = cluster.0[1].client();
    let [group, term] = ["sync_group", "sync_term"].map(|name| target.info("replication", name));
    let name = text(&field(&cluster, 1, "name"));
    assert_eq!(target.integer(&format!("REPLCONF MOVE '{group},{term} {name}'")), 0);
    cluster.0[1].ok("DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
    await_settled(&cluster);
    assert_eq!(cluster.0[0].client().shown("GET b"), "\"v\"");
}

#[test]
fn a_source_keeps_the_keys_until_a_majority_of_the_target_has_taken_the_slot() {
    simulate!();
    let cluster = granted_move();
    for replica in [3, 5] {
        cluster.0[replica].ok("CLIENT PAUSE 600000 WRITE");
    }
    cluster.0[1].ok("DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
    eventually("the target stops", || {
        cluster.0[1].client().info("replication", "sync_state") == "no-quorum"
    });
    assert!(cluster.0[0].client().shown("GET b").contains("TRYAGAIN"));
    assert_eq!(cluster.0[0].client().info("replication", "sync_open_moves"), "1");
    for replica in [3, 5] {
        cluster.0[replica].ok("CLIENT UNPAUSE");
    }
    eventually("the target serves", || cluster.0[1].client().shown("GET b") == "\"v\"");
    await_settled(&cluster);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn switching_the_source_off_and_on_ends_a_move_whose_target_group_is_gone() {
    simulate!();
    let mut cluster = granted_move();
    for node in [1, 3, 5] {
        cluster.0[node].kill();
    }
    for node in [1, 3, 5] {
        cluster.0[node].restart();
    }
    for (shard, open_moves) in [([1, 3, 5], "1"), ([0, 2, 4], "0")] {
        for replicas in [0, 1] {
            for node in shard {
                cluster.0[node].ok(&format!("CONFIG SET min-sync-replicas {replicas}"));
            }
            sleep(Duration::from_secs(20));
        }
        assert!(cluster.0[0].log().contains("still waits for the group"));
        assert_eq!(cluster.0[0].client().info("replication", "sync_open_moves"), open_moves);
    }
    await_settled(&cluster);
    assert_eq!(cluster.0[0].client().shown("GET b"), "\"v\"");
}

#[test]
fn a_message_about_a_write_crosses_the_bus_only_when_the_write_is_committed() {
    simulate!();
    let cluster = two_groups();
    let mut subscriber = cluster.0[1].client();
    subscriber.line("SUBSCRIBE news");
    for replica in [2, 4] {
        cluster.0[replica].ok("CLIENT PAUSE 600000 WRITE");
    }
    let mut writer = cluster.0[0].client();
    writer.send_raw(b"SET b w\r\nPUBLISH news done\r\n");
    assert!(is_silent(&mut subscriber));
    cluster.0[2].ok("CLIENT UNPAUSE");
    subscriber.reply();
}

#[test]
fn slots_move_between_groups_only_atomically() {
    simulate!();
    let cluster = two_groups();
    for [from, to] in [[0, 1], [1, 0]] {
        migrate(&cluster, "3300 3300", from, to);
        assert_eq!(cluster.0[to].client().shown("GET b"), "\"v\"");
        await_settled(&cluster);
        let hidden = || cluster.0[from].client().info("cluster", "cluster_hidden_keys");
        eventually("the source has deleted the key", || hidden() == "0");
    }
    let join_other = format!("CLUSTER REPLICATE {}", cluster.0[1].id());
    for command in [
        &join_other,
        "CLUSTER RESET",
        "DEBUG RELOAD NOSAVE",
        "CONFIG SET min-sync-replicas 2",
        "CLUSTER SETSLOT 3300 STABLE",
        "CLUSTER DELSLOTS 3300",
        "MIGRATE h 1 b 0 1",
    ] {
        assert!(cluster.0[0].client().shown(command).contains("min-sync-replicas"), "{command}");
    }
}

#[test]
fn a_learner_replaces_a_stalled_member_and_a_stalled_majority_refuses_commands() {
    simulate!();
    let nodes = group(&[]);
    let learner = Node::start(&["--replicaof", "127.0.0.1", &nodes[0].server.port().to_string()]);
    withhold_acknowledgements(&nodes[2..]);
    nodes[0].ok("SET k v");
    eventually("it joins", || {
        learner.server.client().info("replication", "sync_state") == "follower"
    });
    withhold_acknowledgements(&nodes[1..2]);
    learner.ok("CLIENT PAUSE 600000 WRITE");
    assert_eq!(nodes[0].send("SET k w").until_closed(), b"");
    eventually("it stops", || {
        nodes[0].server.client().info("replication", "sync_state") == "no-quorum"
    });
    assert!(nodes[0].shown("GET k").contains("NOSYNCREPLICAS"));
}

#[test]
fn a_server_that_is_started_on_a_backup_starts_no_election() {
    simulate!();
    let mut nodes = group(&[]);
    nodes[0].ok("SAVE");
    let mut clone = Node::start(&[]);
    std::fs::copy(nodes[0].dir.join("dump.rdb"), clone.dir.join("dump.rdb")).unwrap();
    clone.restart();
    nodes[0].server.kill();
    eventually("it refuses", || clone.shown("FLUSHALL").contains("NOSYNCREPLICAS"));
    assert_eq!(nodes[1].server.client().info("replication", "sync_term"), "1");
}

#[test]
fn a_learner_that_was_silent_on_an_open_connection_can_still_join() {
    simulate!();
    let nodes = group(&[]);
    let learner = Node::start(&["--replicaof", "127.0.0.1", &nodes[0].server.port().to_string()]);
    learner.server.client().await_link();
    learner.server.signal("-STOP");
    sleep(Duration::from_secs(20));
    learner.server.signal("-CONT");
    withhold_acknowledgements(&nodes[2..]);
    nodes[0].ok("SET k v");
    eventually("it joins", || {
        learner.server.client().info("replication", "sync_state") == "follower"
    });
}
