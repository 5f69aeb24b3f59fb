//! Each rule must fire for its fault, and stay silent just short of it.

use super::*;
use crate::deletions::{Hold, Job};
use crate::{fields, parts};

const NOW: i64 = 7200;

/// A healthy primary that has run for two hours under a steady load.
struct Server {
    report: Report,
    history: fn(&mut Sample),
    deletions: Vec<Deletion>,
}

impl Server {
    fn findings(mut self) -> Vec<Finding> {
        // The first field of a name counts, so these are defaults.
        fields!(self.report,
            "role": "master", "used_memory": 1 << 30, "process_memory_max": 8u64 << 30,
            "maxclients": 10_000, "connected_clients": 400, "maxmemory_policy": "noeviction",
        );
        self.report.add("db0", parts!("keys": 90_000));
        (0..2).for_each(|at| self.report.add(format!("io_thread_{at}"), parts!("clients": 200)));
        let mut recorder = Recorder::default();
        for end_s in 1..=NOW {
            let mut sample =
                Sample { end_s, length_ms: 1000, memory: 1 << 30, ..Sample::default() };
            sample.counts[..4].copy_from_slice(&[1000.0, 200.0, 760.0, 40.0]);
            (sample.buckets[2], sample.buckets[5], sample.slowest_us) = (980.0, 20.0, 3000);
            sample.busy_ms[..2].fill(400);
            (self.history)(&mut sample);
            recorder.add(&sample);
        }
        let (report, deletions) = (&self.report, &self.deletions[..]);
        find(&Evidence { report, recorder: &recorder, deletions, unix_s: NOW, steady_s: NOW })
    }
}

fn titles(change: impl FnOnce(&mut Server)) -> String {
    let mut server = Server { report: Report::default(), history: |_| (), deletions: Vec::new() };
    change(&mut server);
    Vec::from_iter(server.findings().iter().map(|found| found.title.to_string())).join("; ")
}

macro_rules! with_fields {
    ($($name:literal: $value:expr),+) => { titles(|it| fields!(it.report, $($name: $value),+)) };
}

fn with_history(history: fn(&mut Sample)) -> String {
    titles(|it| it.history = history)
}

#[test]
fn a_healthy_server_has_no_finding() {
    assert_eq!(titles(|_| ()), "");
    let (report, recorder) = (&Report::default(), &Recorder::default());
    assert!(
        find(&Evidence { report, recorder, deletions: &[], unix_s: 1, steady_s: 1 }).is_empty()
    );
}

#[test]
fn deletions() {
    let of = |verb, keys, job| {
        let hold = Some(Hold { folder: "x".into(), snapshot_s: None, is_exact: true });
        let deletion =
            Deletion { verb, keys, job, hold, example: "k".into(), ..Deletion::default() };
        titles(|it| it.deletions.push(deletion))
    };
    assert_eq!(of(Verb::FlushDb, 5, None), "FLUSHDB removed 5 keys from db 0");
    assert_eq!(of(Verb::Del, 10_000, None), "DEL removed 10,000 keys from db 0, such as k");
    assert_eq!(of(Verb::Del, 9_999, None), "");
    assert_eq!(of(Verb::FlushAll, 5, Some(Job { outcome: Some(Ok(())), ..Job::default() })), "");
}

#[test]
fn files() {
    assert_eq!(with_fields!("aof_last_write_status": "err"), "The AOF cannot be written");
    assert_eq!(
        with_fields!("backup_enabled": 1, "backup_last_status": "err"),
        "The last backup failed"
    );
    assert_eq!(
        with_fields!("backup_enabled": 1, "backup_next_time": NOW - 5400),
        "The backup is 1.5 h late"
    );
    assert_eq!(with_fields!("backup_enabled": 1, "backup_next_time": NOW - 60), "");
    assert_eq!(
        with_fields!("certificate_expiry_time": NOW + 86_400),
        "The TLS certificate expires in 1 d"
    );
    assert_eq!(with_fields!("certificate_expiry_time": NOW + 31 * 86_400), "");
}

#[test]
fn peers() {
    assert_eq!(with_fields!("cluster_state": "fail"), "The cluster is down");
    let voters = |voters: i64| with_fields!("cluster_state": "ok", "cluster_size": 3, "connected_slaves": 1, "cluster_other_voters": voters);
    assert_eq!([voters(1), voters(2)], ["No majority can vote for a replica of this node", ""]);
    let down = |seconds: i64| with_fields!("master_link_down_since_seconds": seconds);
    assert_eq!([down(10), down(2)], ["The link to the primary is down", ""]);
    let replica = |state: &str, lag: i64| with_fields!("slave0": parts!("ip": "h", "port": 1, "state": state, "lag": lag));
    assert_eq!(replica("online", 10), "Replica h:1 is behind");
    assert_eq!([replica("online", 1), replica("wait_bgsave", 50)], ["", ""]);
    assert_eq!(with_fields!("sync_full": 1), "No replica is connected");
    assert_eq!(with_fields!("sync_full": 1, "connected_slaves": 1), "");
}

#[test]
fn clients() {
    assert_eq!(with_fields!("connected_clients": 9000), "maxclients is almost reached");
    let buffer = |bytes: i64| with_fields!("fullest_output_addr": "h:1", "fullest_output_bytes": bytes, "fullest_output_limit": 100);
    assert_eq!([buffer(50), buffer(49)], ["Client h:1 reads too slowly", ""]);
}

#[test]
fn memory() {
    assert_eq!(with_fields!("maxmemory": 1 << 30), "Memory is almost full");
    assert_eq!(with_fields!("maxmemory": 1 << 30, "maxmemory_policy": "allkeys-lru"), "");
    let steady = with_history(|it| it.memory -= (NOW - it.end_s) as u64 * 100_000);
    assert_eq!(steady, "Memory reaches its limit in about 21 h");
    assert_eq!(with_history(|it| it.memory >>= 5 * u32::from(it.end_s < NOW - 600)), "");
    let begun =
        with_history(|it| it.counts[Counter::Evicted as usize] = f32::from(it.end_s > 6000));
    assert_eq!(begun, "Evictions have begun");
    assert_eq!(with_history(|it| it.counts[Counter::Evicted as usize] = 50.0), "");
}

#[test]
fn speed() {
    fn spike(it: &mut Sample, bucket: usize) {
        if (6000..6120).contains(&it.end_s) {
            (it.buckets[bucket], it.slowest_us) = (100.0, 1 << bucket);
        }
    }
    assert_eq!(with_history(|it| spike(it, 15)), "p99 latency rose to 31 ms");
    assert_eq!(with_history(|it| spike(it, 9)), "");
    assert_eq!(
        with_history(|it| it.slowest_us <<= 8 * u32::from(it.end_s == 6000)),
        "A command took 768 ms"
    );
    assert_eq!(with_history(|it| it.slowest_us <<= 8 * u32::from(it.end_s == 3000)), "");
    let missing = with_history(|it| it.counts[3] += 720.0 * f32::from(it.end_s > NOW - 300));
    assert_eq!(missing, "The hit ratio fell to 50 %");
    assert_eq!(with_history(|it| it.counts[3] = 9000.0), "");
    let uneven = with_history(|it| it.busy_ms[..2].copy_from_slice(&[950, 100]));
    assert_eq!(uneven, "The event loops are unevenly busy");
    assert_eq!(with_history(|it| it.busy_ms[..2].fill(950)), "");
}
