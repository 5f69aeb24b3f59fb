//! A group whose members diverge, lose the end of their files, or are copied: R5.11.

use super::*;

fn state(node: &Node, name: &str) -> String {
    node.server.client().info("replication", name)
}

/// Shuts a node down, and starts it with further options.
fn reconfigure(node: &mut Node, more: &[&str]) {
    node.send("SHUTDOWN").until_closed();
    node.server.await_exit();
    node.options.extend(more.iter().map(|option| (*option).to_owned()));
    node.restart();
}

#[test]
fn a_leader_refuses_a_write_to_a_database_that_a_member_lacks() {
    simulate!();
    let mut nodes = group(&ALWAYS);
    reconfigure(&mut nodes[1], &["--databases", "2"]);
    sleep(5 * MOMENT);
    nodes[0].await_whole();

    let client = &mut nodes[0].server.client();
    client.line("SET k v");
    let script = "EVAL \"redis.call('SELECT', 5) return redis.call('SET', 'k', 'v')\" 0";
    for write in ["MOVE k 5", "COPY k k DB 5", "SWAPDB 0 5", script] {
        assert!(client.line(write).error().is_some(), "{write}");
    }

    assert_eq!(client.shown("SELECT 5"), "OK");
    assert!(client.line("SET k v").error().is_some());
    assert_eq!(state(&nodes[1], "sync_state"), "follower");
}

#[test]
fn members_on_which_a_write_fails_keep_their_ids_and_fetch_a_snapshot() {
    simulate!();
    for files in [&ALWAYS[..], &["--save", "1000 1"]] {
        let nodes = group(&[files, &["--enable-debug-command", "yes"]].concat());
        let ids = nodes.each_ref().map(|node| state(node, "sync_id"));
        nodes[0].ok("SET text v");
        nodes[0].ok("DEBUG REPLICATE LPUSH text item");

        assert_eq!(nodes[0].shown("INCR count"), "(int) 1");
        eventually("both have it", || nodes.iter().all(|it| it.shown("GET count") == "\"1\""));
        assert_eq!(nodes[0].server.client().info("stats", "sync_full"), "4");
        assert_eq!(nodes.each_ref().map(|node| state(node, "sync_id")), ids);
    }
}

#[test]
fn a_diverged_member_keeps_its_id_over_a_crash() {
    simulate!();
    let mut nodes = group(&ALWAYS);
    let id = state(&nodes[2], "sync_id");
    nodes[2].server.kill();
    nodes[0].ok("SET k v");
    assert_eq!(nodes[0].shown("MOVE k 5"), "(int) 1");

    nodes[2].options.extend(["--databases", "2"].map(String::from));
    nodes[2].restart();
    eventually("it diverges", || state(&nodes[2], "sync_state") == "diverged");
    sleep(10 * MOMENT);

    nodes[2].options.extend(["--databases", "16"].map(String::from));
    nodes[2].restart();
    eventually("it follows", || state(&nodes[2], "sync_state") == "follower");
    assert_eq!(state(&nodes[2], "sync_id"), id);
}

#[test]
fn an_empty_primary_that_cannot_load_the_data_looks_down() {
    simulate!();
    let mut nodes = group(&["--save", ""]);
    nodes[0].ok("SET k v");
    assert_eq!(nodes[0].shown("MOVE k 5"), "(int) 1");

    nodes[0].server.kill();
    nodes[0].options.extend(["--databases", "2"].map(String::from));
    nodes[0].restart();

    let sentinel = &mut nodes[0].server.client();
    sentinel.line("CLIENT SETNAME sentinel-1");
    eventually("it looks down", || sentinel.shown("PING").contains("NOSYNCREPLICAS"));
    assert!(nodes[0].shown("GET k").contains("could not load"));
}

#[test]
fn a_candidate_that_cannot_read_the_snapshot_of_its_catch_up_looks_down() {
    simulate!();
    let mut nodes = group(&[]);
    nodes[2].ok("CONFIG SET compat valkey-9");
    let library = "#!lua name=new
        if redis.REDIS_VERSION_NUM < 0x080000 then unknown() end
        redis.register_function('f', function() end)";
    assert_eq!(nodes[0].server.client().cmd(&["FUNCTION", "LOAD", library]).error(), None);
    eventually("it is refused", || nodes[2].server.log().contains("snapshot cannot be loaded"));

    nodes[0].server.kill();
    nodes[2].ok("REPLICAOF NO ONE");
    nodes[1].server.client().follow(nodes[2].server.port());

    let mut sentinel = nodes[2].server.client();
    assert_eq!(sentinel.shown("CLIENT SETNAME sentinel-1-cmd"), "OK");
    sleep(Duration::from_secs(30));
    assert!(sentinel.shown("PING").contains("NOSYNCREPLICAS"));
}

#[test]
fn members_that_cannot_replay_their_own_files_keep_their_ids() {
    simulate!();
    let mut nodes = group(&ALWAYS);
    nodes[0].ok("SET k v");
    assert_eq!(nodes[0].shown("MOVE k 5"), "(int) 1");
    sleep(MOMENT);

    for databases in ["2", "16"] {
        reconfigure(&mut nodes[1], &["--databases", databases]);
        nodes[2].options.extend(["--databases", databases].map(String::from));
        nodes[2].restart();
        sleep(10 * MOMENT);
    }
    nodes[0].await_whole();
    nodes[0].ok("SET k v");
}

#[test]
fn a_primary_with_a_shortened_aof_waits_for_the_sound_member() {
    simulate!();
    let mut nodes = group(&ALWAYS);
    let aof = nodes[0].dir.join("appendonlydir/appendonly.aof.1.incr.aof");
    nodes[0].ok("SET first v");
    sleep(MOMENT);
    let shortened = std::fs::read(&aof).unwrap();

    withhold_acknowledgements(&nodes[2..]);
    nodes[0].ok("SET precious v");
    nodes.iter_mut().for_each(|node| node.server.kill());
    std::fs::write(&aof, shortened).unwrap();

    nodes[0].restart();
    nodes[2].restart();
    sleep(10 * MOMENT);
    assert_eq!(state(&nodes[0], "sync_state"), "candidate");

    nodes[1].restart();
    nodes[0].await_whole();
    assert_eq!(nodes[0].shown("GET precious"), "\"v\"");
}

#[test]
fn a_copy_of_a_member_is_reported_and_does_not_count() {
    simulate!();
    start_a_copy(false, "of another running node");
}

#[test]
fn a_copy_that_announces_the_members_address_does_not_count() {
    simulate!();
    start_a_copy(true, "A second node announces");
}

fn start_a_copy(has_same_address: bool, report: &str) {
    let nodes = group(&ALWAYS);
    sleep(5 * MOMENT);
    let port = nodes[0].server.port().to_string();
    let mut copy = Node::start(&[]);
    copy.server.kill();
    copy.options.extend(
        [&ALWAYS[..], &["--replicaof", "127.0.0.1", &port]].concat().into_iter().map(String::from),
    );
    if has_same_address {
        copy.options.extend(["--replica-announce-port".into(), nodes[1].server.port().to_string()]);
    }
    for name in ["sync.id", "appendonlydir"] {
        crate::replication::replay::copy(&nodes[1].dir.join(name), &copy.dir.join(name));
    }

    copy.restart();
    assert_eq!(state(&copy, "sync_id"), state(&nodes[1], "sync_id"));
    eventually("it is reported", || nodes[0].server.log().contains(report));

    withhold_acknowledgements(&nodes[1..]);
    assert!(is_silent(&mut nodes[0].send("SET k v")));
}

#[test]
fn a_deposed_primary_closes_a_connection_at_its_next_command_on_data() {
    simulate!();
    let nodes = group(&[]);
    let client = &mut nodes[0].server.client();
    nodes[1].ok("REPLICAOF NO ONE");
    nodes[2].server.client().follow(nodes[1].server.port());
    nodes[1].ok("SET k v");

    client.send_raw(b"PING\r\nGET k\r\n");
    assert_eq!(client.until_closed(), b"+PONG\r\n");
}

#[test]
fn a_malformed_announced_address_is_reported_and_ignored() {
    simulate!();
    let nodes = group(&["--replica-announce-ip", "10.0.0.1,10.0.0.2"]);

    nodes[0].ok("SET k v");
    assert!(nodes[0].server.log().contains("ignores replica-announce-ip"));
}
