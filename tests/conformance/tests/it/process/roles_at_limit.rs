//! A leader, a follower, a replica and a loader each keep the limit of their container: R9.3.
//!
//! `ulimit -m` stands in for the container, as in [`super::pressure`].

use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::process::{Command, Stdio};

use ochre_base::rng::Rng;
use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Client, Program, Server, TempDir, Value, free_port, tier};

use super::pressure::{CONTAINER, MB, assert_peak_below, container, set_limit};
use super::whole_transactions::{assert_whole, transfer};
use crate::observability::findings;
use crate::replication::group::await_whole;

/// Three full caches of 48 MB that form a group, with the leader first.
pub(super) fn group(options: &[&str]) -> Option<[Server; 3]> {
    if !tier::has_from_linux("the size of anonymous memory") {
        return None;
    }
    let ports = [(); 3].map(|()| free_port().to_string());
    let list = ports.each_ref().map(|port| format!("127.0.0.1:{port}")).join(" ");
    let cache = ["--maxmemory", "48mb", "--maxmemory-policy", "allkeys-lru", "--appendonly", "no"];
    let mut nodes = ports.map(|port| {
        container(
            CONTAINER,
            &[&["--port", &port, "--group-peers", &list], &cache[..], options].concat(),
        )
    });

    let leads = |node: &Server| node.client().info("replication", "sync_state") == "leader";
    let leader = wait_for("a node leads", || nodes.iter().position(leads));
    nodes.swap(0, leader);
    await_whole(&mut nodes[0].client());
    Some(nodes)
}

/// Stores so many megabytes in values of 100 kB, which shrink to a third when they are compressed.
pub(super) fn store(client: &mut Client, prefix: &str, megabytes: usize) {
    let mut rng = Rng::new(1);
    let words = Vec::from_iter((0..500).map(|_| format!("{:09} ", rng.below(1_000_000_000))));
    let text = String::from_iter((0..20_000).map(|_| words[rng.below(500) as usize].as_str()));
    for n in 0..10 * megabytes {
        let value = &text[rng.below(100_000) as usize..][..100_000];
        assert_eq!(client.cmd(&["SET", &format!("{prefix}{n}"), value]).error(), None);
    }
}

pub(super) fn await_copy(leader: &Server, follower: &Server) {
    let keys = leader.client().integer("DBSIZE");
    wait_until("the follower has all keys", || {
        follower.client().line("DBSIZE") == Value::Integer(keys)
    });
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_stopped_follower_costs_the_others_no_memory_and_gets_a_snapshot() {
    let Some(nodes) = group(&[]) else { return };
    let client = &mut nodes[0].client();
    store(client, "old", 55);
    let keys = client.integer("DBSIZE");

    nodes[2].signal("-STOP");
    store(client, "new", 100);
    assert!(client.integer("DBSIZE") > keys * 3 / 4);

    nodes[2].signal("-CONT");
    await_copy(&nodes[0], &nodes[2]);
    nodes.iter().for_each(|node| assert_peak_below(node, CONTAINER));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn followers_compress_what_their_leader_has_compressed() {
    let Some(nodes) = group(&["--value-compression", "yes"]) else { return };
    store(&mut nodes[0].client(), "key", 150);

    for node in &nodes {
        await_copy(&nodes[0], node);
        assert_peak_below(node, CONTAINER);
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_transaction_is_whole_on_all_nodes_of_a_full_group() {
    let Some(nodes) = group(&[]) else { return };
    let client = &mut nodes[0].client();
    store(client, "old", 55);

    assert_whole(&transfer(client, 2000, 10_000));
    for node in &nodes {
        await_copy(&nodes[0], node);
        assert_eq!(node.client().integer("EXISTS debit credit"), 2);
        assert_peak_below(node, CONTAINER);
    }
}

/// A primary without a limit, and its replica in a container of 64 MB.
pub(super) fn small_replica(options: &[&str]) -> [Server; 2] {
    let primary = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
    let role = ["--replicaof", "127.0.0.1", &primary.port().to_string()];
    let replica = container(64 * MB, &[&role, options].concat());
    replica.client().await_link();
    [primary, replica]
}

pub(super) fn await_stop(replica: &Server) {
    let reader = &mut replica.client();
    wait_until("the finding", || {
        findings(reader).contains("no memory for the writes of its primary")
    });
}

/// Checks that a replica has stopped with its old data, and catches up once it has more memory.
fn assert_stops_and_goes_on(pair: &[Server; 2], old_key: &str) {
    await_stop(&pair[1]);
    assert_eq!(pair[1].client().integer(&format!("EXISTS {old_key}")), 1);
    assert_goes_on(pair);
}

pub(super) fn assert_goes_on([primary, replica]: &[Server; 2]) {
    let reader = &mut replica.client();
    assert_peak_below(replica, 64 * MB);

    set_limit(replica.pid(), 4096 * MB);
    await_copy(primary, replica);
    reader.await_link();
    wait_until("the finding has gone", || !findings(reader).contains("no memory"));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_replica_stops_at_its_limit_with_a_finding_and_goes_on_with_more_memory() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let pair = small_replica(&[]);
    let writer = &mut pair[0].client();
    for n in 0..80 {
        store(writer, &format!("key{n}-"), 1);
        writer.integer("WAIT 1 200");
    }
    assert_stops_and_goes_on(&pair, "key0-0");
    assert_eq!(writer.stat("sync_full"), 1);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_replica_that_has_read_ahead_keeps_its_data_at_its_limit() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let pair = small_replica(&[]);
    pair[1].signal("-STOP");
    store(&mut pair[0].client(), "key", 100);
    pair[1].signal("-CONT");
    assert_stops_and_goes_on(&pair, "key0");
}

/// Whether the machine has swap space, with which no load is refused.
pub(super) fn has_swap() -> bool {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap();
    let has_swap =
        !meminfo.lines().any(|line| line.starts_with("SwapFree:") && line.ends_with(" 0 kB"));
    if has_swap {
        tier::skip("a machine with swap space refuses no load");
    }
    has_swap
}

/// Starts a server that must exit for lack of memory, and checks the megabytes that it asks for.
pub(super) fn assert_needs(dir: &TempDir, limit: u64, options: &[&str], expected_mb: Range<u64>) {
    if !has_swap() {
        let needed_mb = needed_mb(dir, limit, options).expect("the data does not fit");
        assert!(expected_mb.contains(&needed_mb), "{needed_mb} MB");
    }
}

/// The megabytes that a start asks for; `None` if it loads its data.
fn needed_mb(dir: &TempDir, limit: u64, options: &[&str]) -> Option<u64> {
    let port = free_port().to_string();
    let mut start = Command::new("prlimit");
    start.arg(format!("--rss={limit}")).arg(Program::Ochre.find().unwrap());
    start.args(["--port", &port, "--bind", "127.0.0.1"]).args(options).current_dir(dir.path());
    let mut server = start.stdout(Stdio::piped()).spawn().unwrap();

    let mut log = BufReader::new(server.stdout.take().unwrap()).lines().map(Result::unwrap);
    let last = log.find(|line| line.contains("needs about") || line.contains("Ready to accept"));
    let last = last.expect("the start says how it ends");
    let Some((_, needed)) = last.split_once("the server needs about ") else {
        server.kill().unwrap();
        server.wait().unwrap();
        return None;
    };
    assert!(!server.wait().unwrap().success(), "{last}");
    Some(needed.split(' ').next().unwrap().parse().unwrap())
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn the_size_that_a_start_names_for_one_large_value_soon_is_enough() {
    if !tier::has_from_linux("the size of anonymous memory") || has_swap() {
        return;
    }
    let string = format!("SET key {}", "v".repeat(50_000_000));
    let zeros = format!("JSON.SET key $ [{}0]", "0,".repeat(999));
    let fill = format!("JSON.SET key $[*] \"{}\"", "v".repeat(50_000));

    for appendonly in ["no", "yes"] {
        for lines in [&[&*string][..], &["BF.RESERVE key 0.001 30000000"], &[&zeros, &fill]] {
            let dir = TempDir::new("one-value");
            let options = ["--appendonly", appendonly, "--auto-aof-rewrite-percentage", "0"];
            let mut first = dir.server(&options);
            let client = &mut first.client();
            for line in lines {
                assert_eq!(client.cmd(&Vec::from_iter(line.split(' '))).error(), None);
            }
            client.ok("SAVE");
            first.kill();

            // A second estimate is needed if the value turns out larger than its bytes in the file.
            let first_mb = needed_mb(&dir, 48 * MB, &options).expect("the value does not fit");
            let limit = needed_mb(&dir, first_mb * MB, &options).unwrap_or(first_mb) * MB;
            assert!(limit < 320 * MB, "{} MB for {:.8}", limit / MB, lines[0]);

            let rss = format!("--rss={limit}");
            let second = dir.run_behind(&["prlimit", &rss], &Program::Ochre, &options);
            assert_eq!(second.client().integer("EXISTS key"), 1);
            assert_peak_below(&second, limit);
        }
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_start_that_does_not_fit_names_the_size_that_it_needs() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }

    for appendonly in ["no", "yes"] {
        let dir = TempDir::new("too-large");
        let options = [
            "--appendonly",
            appendonly,
            "--rdbcompression",
            "no",
            "--auto-aof-rewrite-percentage",
            "0",
        ];
        let mut first = dir.server(&options);
        store(&mut first.client(), "key", 80);
        first.client().ok("SAVE");
        first.kill();

        assert_needs(&dir, 64 * MB, &options, 100..150);
        assert_eq!(dir.server(&options).client().integer("DBSIZE"), 800);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn without_maxmemory_a_full_container_refuses_writes_and_takes_deletions() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let server = container(64 * MB, &["--io-threads", "1"]);
    let client = &mut server.client();
    let value = "v".repeat(10_000);
    let refusal = (0..7000)
        .find_map(|n| client.cmd(&["SET", &n.to_string(), &value]).error().map(<[u8]>::to_vec));

    assert!(refusal.unwrap().starts_with(b"OOM "));
    for _ in 0..100 {
        // Each of these takes several reads, and none may cost the client its connection.
        let reply = client.cmd(&["SET", "1", &value]);
        assert!(reply.error().is_none_or(|text| text.starts_with(b"OOM ")), "{reply:?}");
    }
    assert!(client.integer("DBSIZE") > 4000);
    // The thread has no interpreter yet.
    assert_eq!(client.integer(r#"EVAL "return redis.call('DEL', KEYS[1])" 1 0"#), 1);

    // Some of these commands end in another read than they begin in.
    client.send_raw(
        format!("*11\r\n$6\r\nEXISTS\r\n{}", "$1\r\n9\r\n".repeat(10)).repeat(500).as_bytes(),
    );
    assert!((0..500).all(|_| client.reply() == Value::Integer(10)));
    assert_peak_below(&server, 64 * MB);

    client.ok("FLUSHALL SYNC");
    client.ok("SET key value");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_server_without_room_for_the_trainer_still_compresses() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let server = container(24 * MB, &["--value-compression", "yes"]);
    let client = &mut server.client();
    store(client, "key", 3);

    wait_until("values are compressed", || client.info("cache", "compressed_values") != "0");
    assert_peak_below(&server, 24 * MB);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_replica_whose_snapshot_does_not_fit_has_a_finding_and_its_primary_has_none() {
    if !tier::has_from_linux("the size of anonymous memory") || has_swap() {
        return;
    }
    let primary = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
    let client = &mut primary.client();
    store(client, "key", 70);
    let replica = container(64 * MB, &["--replicaof", "127.0.0.1", &primary.port().to_string()]);

    wait_until("a second attempt", || client.stat("sync_full") >= 2);
    assert!(findings(&mut replica.client()).contains("no memory for the writes of its primary"));
    assert!(!findings(client).contains("restarted without"));
    assert_peak_below(&replica, 64 * MB);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn an_aof_whose_deletions_leave_holes_loads_in_the_container_of_its_data() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let dir = TempDir::new("holes");
    let options = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"];
    let mut first = dir.server(&options);
    let client = &mut first.client();
    for bytes in [2500, 5000] {
        let value = "v".repeat(bytes);
        let count = 40_000_000 / bytes;
        (0..count).for_each(|n| client.ok(&format!("SET {bytes}:{n} {value}")));
        for n in (0..count).filter(|n| n % 8 > 0) {
            assert_eq!(client.integer(&format!("DEL {bytes}:{n}")), 1);
        }
    }
    first.kill();

    let path = ["--dir", dir.path().to_str().unwrap()];
    let second = container(CONTAINER, &[&options[..], &path].concat());
    wait_until("all is loaded", || second.client().line("DBSIZE") == Value::Integer(3000));
    assert_peak_below(&second, CONTAINER);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn replies_that_wait_for_the_group_do_not_fill_its_leader() {
    let Some(nodes) = group(&[]) else { return };
    let client = &mut nodes[0].client();
    store(client, "old", 55);
    let value = "v".repeat(12_000);
    client.ok(&format!("SET value {value}"));

    let mut readers = Vec::from_iter((0..150).map(|_| nodes[0].client()));
    readers.iter_mut().for_each(|reader| reader.send_raw(&b"GET value\r\n".repeat(40)));
    for reader in &mut readers {
        (0..40).for_each(|_| assert_eq!(reader.reply().bytes(), Some(value.as_bytes())));
    }
    assert_peak_below(&nodes[0], CONTAINER);
}
