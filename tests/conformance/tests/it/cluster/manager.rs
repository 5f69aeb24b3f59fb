//! `redis-cli --cluster` of Redis 7.0.15 on nodes of Ochre: R7.4, R7.6.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};

use ochre_testkit::server::peer_binary;
use ochre_testkit::{NO_PASSWORD, Program, Server, TempDir};

use super::nodes::{Cluster, Node, text};
use crate::sentinel::watch::eventually;

/// Runs `redis-cli --cluster`, confirming any prompt. Returns its output, as `Err` on failure.
fn try_manage(arguments: &[&str]) -> Result<String, String> {
    let program = peer_binary("redis-cli").expect("apt-get install redis-tools");
    let mut command = Command::new(program);
    command
        .arg("--cluster")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // redis-cli may exit without prompting.
    drop(child.stdin.take().unwrap().write_all(b"yes\n"));
    let output = child.wait_with_output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let is_well = output.status.success() && !printed.contains("[ERR]");
    if is_well { Ok(printed) } else { Err(printed) }
}

pub(super) fn manage(arguments: &[&str]) -> String {
    match try_manage(arguments) {
        Ok(printed) => printed,
        Err(printed) => panic!("redis-cli --cluster {}:\n{printed}", arguments.join(" ")),
    }
}

/// Waits until the nodes agree, which redis-cli requires after each change.
pub(super) fn agreed(address: &str) {
    eventually("the nodes agree", || try_manage(&["check", address]).is_ok());
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn redis_cli_manages_a_cluster_of_ochre_nodes() {
    let mut cluster = create();
    let first = cluster.0[0].address();
    import(&first);
    slots(&cluster);
    nodes_come_and_go(&mut cluster);
    fix(&cluster);
    settings_and_backup(&cluster);
}

/// `create`, `check`, `info`, `call`.
fn create() -> Cluster {
    let cluster = Cluster((0..6).map(|_| Node::start(&Program::Ochre)).collect());
    let addresses: Vec<String> = cluster.0.iter().map(Node::address).collect();
    let mut arguments = vec!["create"];
    arguments.extend(addresses.iter().map(String::as_str));
    arguments.extend(["--cluster-replicas", "1", "--cluster-yes"]);
    // The manager may ask a replica that loads its first data, and report that as an error.
    let (Ok(created) | Err(created)) = try_manage(&arguments);
    assert!(created.contains("[OK] All 16384 slots covered."), "{created}");
    cluster.settle();
    let first = &addresses[0];
    let checked = manage(&["check", first]);
    assert_eq!(checked.matches("1 additional replica(s)").count(), 3, "{checked}");
    assert!(manage(&["info", first]).contains("[OK] 0 keys in 3 masters."));
    assert_eq!(manage(&["call", first, "PING"]).matches(": PONG").count(), 6);
    assert_eq!(
        manage(&["call", first, "PING", "--cluster-only-masters"]).matches(": PONG").count(),
        3
    );
    // Existing cluster members cannot form another cluster.
    assert!(try_manage(&arguments).is_err());
    cluster
}

/// Tests `import` from a standalone server.
fn import(first: &str) {
    let outside = Server::start(&Program::Redis7, &NO_PASSWORD);
    let mut client = outside.client();
    for key in 0..200 {
        client.cmd(&["SET", &format!("key:{key}"), &key.to_string()]);
    }
    let from = format!("127.0.0.1:{}", outside.port());
    manage(&["import", first, "--cluster-from", &from, "--cluster-copy"]);
    assert!(manage(&["info", first]).contains("[OK] 200 keys in 3 masters."));
    assert_eq!(client.integer("DBSIZE"), 200);
}

/// `reshard` and `rebalance`.
fn slots(cluster: &Cluster) {
    let first = cluster.0[0].address();
    let from = cluster.0[0].id();
    let to = cluster.0[1].id();
    reshard(&first, &from, &to, 20);
    assert_eq!(cluster.0[0].nodes()[&from].slots, "20-5460");
    manage(&["rebalance", &first, "--cluster-threshold", "0.1"]);
    agreed(&first);
    let counts: Vec<usize> = cluster.0[..3].iter().map(slot_count).collect();
    assert!(counts.iter().all(|count| (5461..=5462).contains(count)), "{counts:?}");
    assert!(manage(&["info", &first]).contains("[OK] 200 keys in 3 masters."));
}

fn reshard(first: &str, from: &str, to: &str, count: usize) {
    let count = count.to_string();
    let options = ["--cluster-from", from, "--cluster-to", to, "--cluster-slots", &count];
    manage(&[&["reshard", first, "--cluster-yes"], &options[..]].concat());
    agreed(first);
}

fn slot_count(node: &Node) -> usize {
    let slots = node.nodes()[&node.id()].slots.clone();
    let count = |range: &str| {
        let (from, to) = range.split_once('-').unwrap_or((range, range));
        to.parse::<usize>().unwrap() + 1 - from.parse::<usize>().unwrap()
    };
    slots.split(' ').filter(|range| !range.is_empty()).map(count).sum()
}

/// `add-node` and `del-node`, for a primary and for a replica. A new node gets the functions.
fn nodes_come_and_go(cluster: &mut Cluster) {
    let first = cluster.0[0].address();
    let library = "#!lua name=l\nredis.register_function('f', function() return 7 end)";
    for node in &cluster.0[..3] {
        node.client().cmd(&["FUNCTION", "LOAD", library]);
    }
    let primary = Node::start(&Program::Ochre);
    manage(&["add-node", &primary.address(), &first]);
    assert_eq!(primary.client().integer("FCALL f 0"), 7);
    let old = cluster.0[0].id();
    let new = primary.id();
    cluster.0.push(primary);
    cluster.settle();
    let replica = Node::start(&Program::Ochre);
    let options = ["--cluster-slave", "--cluster-master-id", &new];
    manage(&[&["add-node", &replica.address(), &first], &options[..]].concat());
    cluster.0.push(replica);
    cluster.settle();
    assert_eq!(cluster.0[0].nodes()[&cluster.0[7].id()].primary, new);

    reshard(&first, &old, &new, 10);
    assert!(try_manage(&["del-node", &first, &new]).is_err(), "it has slots");
    reshard(&first, &new, &old, 10);
    for node in [cluster.0.pop().unwrap(), cluster.0.pop().unwrap()] {
        manage(&["del-node", &first, &node.id()]);
        assert_eq!(node.nodes().len(), 1);
    }
    cluster.settle();
    assert_eq!(cluster.0[0].nodes().len(), 6);
}

/// Tests `fix` on an interrupted migration and an unassigned slot.
fn fix(cluster: &Cluster) {
    let first = cluster.0[0].address();
    let from = cluster.0[0].id();
    let to = cluster.0[1].id();
    let mut clients = [cluster.0[0].client(), cluster.0[1].client()];
    assert_eq!(clients[0].shown("SET {hello}a 1"), "OK");
    assert_eq!(clients[1].shown(&format!("CLUSTER SETSLOT 866 IMPORTING {from}")), "OK");
    assert_eq!(clients[0].shown(&format!("CLUSTER SETSLOT 866 MIGRATING {to}")), "OK");
    let checked = try_manage(&["check", &first]).unwrap_err();
    assert!(checked.contains("The following slots are open: 866."), "{checked}");
    manage(&["fix", &first]);
    agreed(&first);
    assert_eq!(clients[1].shown("GET {hello}a"), "\"1\"");

    for node in &cluster.0 {
        // Nodes that do not have the slot any more refuse.
        node.client().line("CLUSTER DELSLOTS 5000");
    }
    eventually("the slot is not covered", || try_manage(&["check", &first]).is_err());
    // redis-cli reports the slot as an error before fixing it.
    assert!(try_manage(&["fix", &first]).unwrap_err().contains("Covering slot 5000 with"));
    agreed(&first);
    cluster.settle();
}

/// `set-timeout` and `backup`.
fn settings_and_backup(cluster: &Cluster) {
    let first = cluster.0[0].address();
    assert!(manage(&["set-timeout", &first, "2000"]).contains("6 OK, 0 ERR"));
    let reply = cluster.0[4].client().line("CONFIG GET cluster-node-timeout");
    assert_eq!(text(&reply.items().unwrap()[1]), "2000");
    let dir = TempDir::new("cluster-backup");
    manage(&["backup", &first, dir.path().to_str().unwrap()]);
    let names = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
    names.sort();
    assert_eq!(names.iter().filter(|name| name.ends_with(".rdb")).count(), 3, "{names:?}");
    assert!(names.contains(&"nodes.json".to_owned()), "{names:?}");
}
