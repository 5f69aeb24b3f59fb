//! A group beside large writes, slow replicas and many clients: R5.11.

use super::*;

const TIGHT: [&str; 4] =
    ["--repl-backlog-size", "16kb", "--client-output-buffer-limit", "replica 64kb 0 0"];

fn stat(node: &Node, name: &str) -> String {
    node.server.client().info("stats", name)
}

#[test]
fn a_read_waits_only_for_changes_to_its_own_shard() {
    simulate!();
    let nodes = group(&["--sync-timeout", "600000"]);
    let keys = ["a", "b", "c", "d"];
    let count_waiting =
        || keys.iter().filter(|key| is_silent(&mut nodes[0].send(&format!("GET {key}")))).count();
    nodes[0].ok("MSET a 1 b 1 c 1 d 1");
    nodes[0].ok("SET brief v PX 100");
    withhold_acknowledgements(&nodes[1..]);

    assert_eq!(nodes[0].shown("PUBLISH channel message"), "(int) 0");
    assert!(is_silent(&mut nodes[0].send("SET written v")));
    assert!(count_waiting() < keys.len() - 1);
    for read in ["GET written", "GET brief", "MGET a written", "RANDOMKEY"] {
        assert!(is_silent(&mut nodes[0].send(read)), "{read}");
    }

    assert!(is_silent(&mut nodes[0].send("SWAPDB 0 1")));
    assert_eq!(count_waiting(), keys.len());
}

#[test]
fn a_write_above_the_output_limit_drops_no_member() {
    simulate!();
    let nodes = group(&TIGHT);
    let client = &mut nodes[0].server.client();

    assert_eq!(client.cmd(&["SET", "large", &"x".repeat(3_000_000)]).error(), None);
    assert_eq!(client.integer("WAIT 2 10000"), 2);
    assert_eq!(stat(&nodes[0], "client_output_buffer_limit_disconnections"), "0");
}

#[test]
fn an_asynchronous_replica_is_dropped_at_most_once_for_one_write() {
    simulate!();
    let nodes = servers(&[&TIGHT[..], &["--min-sync-replicas", "0"]].concat());
    nodes[1..].iter().for_each(|node| node.server.client().await_link());
    let client = &mut nodes[0].server.client();

    client.cmd(&["SET", "large", &"x".repeat(3_000_000)]);
    assert_eq!(client.integer("WAIT 2 10000"), 2);
    assert_eq!(stat(&nodes[0], "client_output_buffer_limit_disconnections"), "2");
}

#[test]
fn writers_wait_while_much_is_uncommitted_but_sentinels_do_not() {
    simulate!();
    let nodes = group(&TIGHT);
    withhold_acknowledgements(&nodes[1..]);
    assert!(is_silent(&mut nodes[0].send(&format!("SET large {}", "x".repeat(30_000)))));

    let mut writer = nodes[0].send("SET small v");
    assert!(is_silent(&mut writer));
    assert!(nodes[0].server.client().info("keyspace", "db0").contains("keys=1"));
    assert_eq!(nodes[0].shown("PUBLISH __sentinel__:hello text"), "(int) 0");

    nodes[1].ok("CLIENT UNPAUSE");
    assert_eq!(writer.reply().error(), None);
}

#[test]
fn a_new_leader_has_the_log_that_a_live_member_lacks() {
    simulate!();
    let mut nodes = group(&["--repl-backlog-size", "16kb"]);
    withhold_acknowledgements(&nodes[2..]);
    for _ in 0..10 {
        nodes[0].ok(&format!("SET k {}", "x".repeat(30_000)));
        sleep(MOMENT);
    }

    nodes[0].server.kill();
    nodes[1].ok("REPLICAOF NO ONE");
    nodes[2].server.client().follow(nodes[1].server.port());
    nodes[2].ok("CLIENT UNPAUSE");
    nodes[1].ok("SET k v");
    assert_eq!(stat(&nodes[1], "sync_full"), "0");
}

#[test]
fn members_connect_beyond_maxclients_and_others_do_not() {
    simulate!();
    let nodes = group(&[]);
    let client = &mut nodes[0].server.client();
    assert_eq!(client.shown("CONFIG SET maxclients 1"), "OK");

    let _idle = Vec::from_iter((0..40).map(|_| nodes[0].server.client()));
    assert_eq!(client.integer("CLIENT KILL TYPE replica"), 2);
    assert_eq!(client.shown("SET k v"), "OK");

    let refusal = b"-ERR max number of clients reached\r\n";
    assert_eq!(nodes[0].send("GET k").until_closed(), refusal);
    assert_eq!(nodes[0].server.client().until_closed(), refusal);
}
