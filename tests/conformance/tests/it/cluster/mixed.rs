//! Ochre and redis-server 7.0.15 in one cluster: R7.2, R7.3, R7.6.

use ochre_base::slot::slot_of;
use ochre_testkit::Program::{self, Ochre, Redis7};
use ochre_testkit::Value;
use ochre_testkit::line::show;

use super::nodes::Cluster;
use super::router::Router;
use crate::clients::tls::setup::Setup;
use crate::sentinel::watch::eventually;

/// Primaries: Ochre, Redis, Ochre. Replicas of the first two: Redis and Ochre.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn ochre_and_redis_form_one_cluster() {
    mix_with(&Redis7);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn newer_redis_and_valkey_versions_form_one_cluster_with_ochre() {
    for peer in [Program::Valkey9, Program::Redis8] {
        mix_with(&peer);
    }
}

fn mix_with(peer: &Program) {
    let mut cluster = Cluster::start(&[&Ochre, peer, &Ochre, peer, &Ochre], 3);
    messages_reach_all(&cluster);
    slots_move_both_ways(&cluster);
    // Each kind takes over from the other, and follows the other when it comes back.
    for (from, to) in [(0, 3), (1, 4)] {
        fail_over(&mut cluster, from, to);
    }
    // Fail back manually to the original owners.
    for (from, to) in [(3, 0), (4, 1)] {
        let old = cluster.0[from].id();
        let new = cluster.0[to].id();
        assert_eq!(cluster.0[to].client().shown("CLUSTER FAILOVER"), "OK");
        cluster.taken_over(&old, &new);
        cluster.settle();
    }
    read_all(&mut Router::new(cluster.ports()));
}

/// PUBLISH on any node reaches subscribers on all nodes.
fn messages_reach_all(cluster: &Cluster) {
    for from in [0, 1] {
        let mut subscribers: Vec<_> = cluster.0.iter().map(|node| node.client()).collect();
        for client in &mut subscribers {
            client.cmd(&["SUBSCRIBE", "news"]);
        }
        cluster.0[from].client().cmd(&["PUBLISH", "news", "hi"]);
        for client in &mut subscribers {
            let message = client.reply();
            assert_eq!(message.items().unwrap()[2], Value::Bulk(b"hi".to_vec()));
        }
    }
}

/// Tags of slots of the first primary.
const TAGS: [&str; 4] = ["hello", "bar", "b", "two"];

/// For each type: a write command, a read command and the expected reply.
const VALUES: [(&str, &str, &str); 6] = [
    ("SET K v", "GET K", "\"v\""),
    ("RPUSH K a b", "LRANGE K 0 -1", "[\"a\", \"b\"]"),
    ("HSET K f v", "HGETALL K", "[\"f\", \"v\"]"),
    ("ZADD K 1 m", "ZRANGE K 0 -1 WITHSCORES", "[\"m\", \"1\"]"),
    ("SADD K 1 m", "SISMEMBER K m", "(int) 1"),
    ("XADD K 1-1 f v", "XRANGE K - +", "[[\"1-1\", [\"f\", \"v\"]]]"),
];

/// Runs a command on the key of a tag and a type, and shows the reply.
fn run(router: &mut Router, tag: &str, index: usize, command: &str) -> String {
    let key = format!("{{{tag}}}{index}");
    let command = command.replace('K', &key);
    show(&router.run(&key, &command.split(' ').collect::<Vec<_>>(), &[]).0)
}

/// Slots with keys of all types go from Ochre to Redis and back.
fn slots_move_both_ways(cluster: &Cluster) {
    let mut router = Router::new(cluster.ports());
    for tag in TAGS {
        for (index, (write, ..)) in VALUES.iter().enumerate() {
            let reply = run(&mut router, tag, index, write);
            assert!(!reply.starts_with("(err)"), "{write}: {reply}");
        }
    }
    for (from, to) in [(0, 1), (1, 2), (2, 1), (1, 0)] {
        for tag in TAGS {
            cluster.move_slot(slot_of(tag.as_bytes()), from, to);
        }
        read_all(&mut router);
        assert_eq!(router.failures, 0, "{}", router.failure);
        cluster.settle();
    }
}

fn read_all(router: &mut Router) {
    for tag in TAGS {
        for (index, (_, read, wanted)) in VALUES.iter().enumerate() {
            assert_eq!(run(router, tag, index, read), *wanted, "{tag} {read}");
        }
    }
}

/// Kills a primary; its replica takes over, and has it as a replica when it comes back.
fn fail_over(cluster: &mut Cluster, from: usize, to: usize) {
    let old = cluster.0[from].id();
    let new = cluster.0[to].id();
    cluster.0[from].kill();
    cluster.taken_over(&old, &new);
    cluster.settle();
    read_all(&mut Router::new(cluster.ports()));
    cluster.0[from].restart();
    eventually("the old primary follows", || cluster.0[to].nodes()[&old].primary == new);
    cluster.settle();
}

/// The bus, replication and slot migration use TLS between Ochre and Redis nodes.
#[test]
fn a_cluster_speaks_tls() {
    let setup = Setup::new("cluster");
    let other = Program::redis7_or_ochre();
    let programs = [&Ochre, &other, &Ochre, &other, &Ochre];
    let cluster = Cluster::start_with(&programs, 3, &setup.directives());
    let mut client = cluster.0[0].client();
    assert_eq!(client.shown("SET {hello}a 1"), "OK");
    assert_eq!(client.shown("WAIT 1 10000"), "(int) 1", "the replica has it");
    super::atomic::migrate(&cluster, "866 866", 0, 2);
    cluster.settle();
    cluster.move_slot(866, 2, 1);
    assert_eq!(cluster.0[1].client().shown("GET {hello}a"), "\"1\"");
}
