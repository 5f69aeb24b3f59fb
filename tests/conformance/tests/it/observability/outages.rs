//! Each outage raises its finding, for the doctor and the console, and in the metrics.

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, TempDir};

use super::{findings, get, open_port};
use crate::cluster::nodes::Cluster;
use crate::replication::replica::ochre;

/// A client that can see the findings of a server.
struct Doctor {
    client: Client,
    metrics_port: u16,
}

impl Doctor {
    /// The server must have no finding yet.
    fn of(mut client: Client) -> Self {
        assert_eq!(findings(&mut client), "");
        Self { metrics_port: open_port(&mut client, "metrics-port"), client }
    }

    /// Waits until a rule calls for action, with these words.
    fn finds(&mut self, rule: &str, words: &str) {
        wait_until(words, || self.client.shown("RECORDER FINDINGS").contains(words));
        let level = format!("ochre_finding_level{{rule=\"{rule}\"}} 2");
        assert!(get(self.metrics_port, "/metrics").body.contains(&level), "{level}");
    }
}

#[test]
fn every_refusal_of_a_write_is_a_finding() {
    for (code, cause) in [
        ("OOM", "CONFIG SET maxmemory 1 maxmemory-policy volatile-lru"),
        ("NOREPLICAS", "CONFIG SET min-replicas-to-write 1"),
        ("READONLY", "REPLICAOF 127.0.0.1 1"),
    ] {
        let server = Server::ochre(&[]);
        let mut client = server.client();
        // A client's own mistakes are no outage.
        for mistake in ["SET k v", "LPUSH k v", "NOSUCH", "EVAL 'return {err=\"OOM no\"}' 0"] {
            client.line(mistake);
        }
        let mut doctor = Doctor::of(server.client());
        assert_eq!(client.shown(cause), "OK");
        assert!(client.shown("SET k v").contains(code));
        doctor.finds("refused", &format!("Commands were refused with {code}"));
    }
}

#[test]
fn a_pause_and_a_busy_script_are_findings() {
    let server = Server::ochre(&["--busy-reply-threshold", "10"]);
    let mut doctor = Doctor::of(server.client());
    let mut client = server.client();
    client.line("CLIENT PAUSE 600000 WRITE");
    doctor.finds("delayed", "CLIENT UNPAUSE ends it");
    client.line("CLIENT UNPAUSE");
    assert_eq!(findings(&mut client), "");
    client.send(&["EVAL", "redis.call('DBSIZE') while true do end", "0"]);
    doctor.finds("delayed", "A script does not end");
    assert_eq!(doctor.client.shown("SCRIPT KILL"), "OK");
}

#[test]
fn a_data_directory_that_cannot_be_written_is_found_before_the_first_save() {
    let dir = TempDir::new("unwritable");
    let server = dir.server(&["--save", "3600 1"]);
    let mut doctor = Doctor::of(server.client());
    // Permissions would not stop root.
    std::fs::remove_dir_all(dir.path()).unwrap();
    doctor.finds("persistence", "The data directory is not writable");
    std::fs::create_dir(dir.path()).unwrap();
}

#[test]
fn downloads_of_the_snapshot_are_no_replicas() {
    let server = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
    for _ in 0..3 {
        let mut download = server.client();
        assert_eq!(download.shown("REPLCONF rdb-only 1"), "OK");
        download.send(&["SYNC"]);
        download.until_closed();
    }
    assert_eq!(findings(&mut server.client()), "");
}

#[test]
fn a_replica_that_returns_with_writes_of_its_own_does_not_accuse_its_primary() {
    let [primary, replica] = [(); 2].map(|()| ochre(&["--repl-diskless-sync-delay", "0"]));
    let mut client = replica.client();
    primary.client().line("SET first v");
    client.follow(primary.port());
    client.await_link();
    client.line("REPLICAOF NO ONE");
    client.line("SET own v");
    client.follow(primary.port());
    client.await_link();
    assert!(client.shown("RECORDER FINDINGS").contains("set-aside"));
    assert_eq!(findings(&mut primary.client()), "");
}

#[test]
fn a_dead_node_is_a_finding_after_its_replica_has_taken_over() {
    let mut cluster = Cluster::start(&[&Program::Ochre; 6], 3);
    let ids = cluster.ids();
    let mut doctor = Doctor::of(cluster.0[1].client());
    cluster.0[0].kill();
    cluster.taken_over(&ids[0], &ids[3]);
    doctor.finds("failed-node", "Primaries without a working replica: 1.");
}
