//! Each rule must fire for its fault, and stay silent just short of it.

use super::*;
use crate::deletions::{Job, RecoveryFiles, Verb};
use crate::recorder::Counter;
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
            ROLE: "master", USED_MEMORY: 1 << 30, PROCESS_MEMORY_MAX: 8u64 << 30,
            MAXCLIENTS: 10_000, CONNECTED_CLIENTS: 400, MAXMEMORY_POLICY: "noeviction",
        );
        self.report.add_row(Table::DB, 0, parts!(KEYS: 90_000));
        for at in 0..2 {
            self.report.add_row(Table::IO_THREAD, at, parts!(CLIENTS: 200));
        }
        let mut recorder = Recorder::default();
        for end_s in 1..=NOW {
            let mut sample =
                Sample { end_s, length_ms: 1000, memory: 1 << 30, ..Sample::default() };
            sample.counts[..4].copy_from_slice(&[1000.0, 200.0, 760.0, 40.0]);
            sample.buckets[2] = 980.0;
            sample.buckets[5] = 20.0;
            sample.slowest_us = 3000;
            sample.busy_ms[..2].fill(400);
            (self.history)(&mut sample);
            recorder.add(&sample);
        }
        let report = &self.report;
        let deletions = &self.deletions[..];
        find(&Evidence { report, recorder: &recorder, deletions, unix_s: NOW, steady_s: NOW })
    }
}

fn titles(change: impl FnOnce(&mut Server)) -> String {
    let mut server = Server { report: Report::default(), history: |_| (), deletions: Vec::new() };
    change(&mut server);
    Vec::from_iter(server.findings().iter().map(|found| found.title.to_string())).join("; ")
}

macro_rules! with_fields {
    ($($name:ident: $value:expr),+) => { titles(|it| fields!(it.report, $($name: $value),+)) };
}

/// The detail of the most urgent finding.
macro_rules! detail_with {
    ($($name:ident: $value:expr),+) => {{
        let mut report = Report::default();
        fields!(report, $($name: $value),+);
        Server { report, history: |_| (), deletions: Vec::new() }.findings()[0].detail.to_string()
    }};
}

fn with_history(history: fn(&mut Sample)) -> String {
    titles(|it| it.history = history)
}

#[test]
fn a_healthy_server_has_no_finding() {
    assert_eq!(titles(|_| ()), "");
    let report = &Report::default();
    let recorder = &Recorder::default();
    assert!(
        find(&Evidence { report, recorder, deletions: &[], unix_s: 1, steady_s: 1 }).is_empty()
    );
}

#[test]
fn a_flush_or_a_large_deletion_is_reported_until_it_is_restored() {
    let of = |verb, keys, job| {
        let files = Some(RecoveryFiles { dir: "x".into(), snapshot_s: None, is_exact: true });
        let deletion =
            Deletion { verb, keys, job, files, example: "k".into(), ..Deletion::default() };
        titles(|it| it.deletions.push(deletion))
    };
    assert_eq!(of(Verb::FlushDb, 5, None), "FLUSHDB removed 5 keys from db 0");
    assert_eq!(of(Verb::Del, 10_000, None), "DEL removed 10,000 keys from db 0, such as k");
    assert_eq!(of(Verb::Del, 9_999, None), "");
    assert_eq!(of(Verb::FlushAll, 5, Some(Job { outcome: Some(Ok(())), ..Job::default() })), "");
}

#[test]
fn failed_writes_late_backups_and_expiring_certificates_are_reported() {
    assert_eq!(with_fields!(AOF_LAST_WRITE_STATUS: "err"), "The AOF cannot be written");
    assert_eq!(
        with_fields!(BACKUP_ENABLED: 1, BACKUP_LAST_STATUS: "err"),
        "The last backup failed"
    );
    assert_eq!(
        with_fields!(BACKUP_ENABLED: 1, BACKUP_NEXT_TIME: NOW - 5400),
        "The backup is 1.5 h late"
    );
    assert_eq!(with_fields!(BACKUP_ENABLED: 1, BACKUP_NEXT_TIME: NOW - 60), "");
    assert_eq!(
        with_fields!(CERTIFICATE_EXPIRY_TIME: NOW + 86_400),
        "The TLS certificate expires in 1 d"
    );
    assert_eq!(with_fields!(CERTIFICATE_EXPIRY_TIME: NOW + 31 * 86_400), "");
}

#[test]
fn faults_of_the_cluster_and_of_replication_are_reported() {
    assert_eq!(with_fields!(CLUSTER_STATE: "fail"), "The cluster is down");
    let voters = |voters: i64| with_fields!(CLUSTER_STATE: "ok", CLUSTER_SIZE: 3, CONNECTED_SLAVES: 1, CLUSTER_OTHER_VOTERS: voters);
    assert_eq!([voters(1), voters(2)], ["No majority can vote for a replica of this node", ""]);
    let down = |seconds: i64| with_fields!(MASTER_LINK_DOWN_SINCE_SECONDS: seconds);
    assert_eq!([down(10), down(2)], ["The link to the primary is down", ""]);
    let replica = |state: &str, lag: i64| {
        let row = parts!(IP: "h", PORT: 1, STATE: state, LAG: lag);
        titles(|server| server.report.add_row(Table::SLAVE, 0, row))
    };
    assert_eq!(replica("online", 10), "Replica h:1 is behind");
    assert_eq!([replica("online", 1), replica("wait_bgsave", 50)], ["", ""]);
    assert_eq!(with_fields!(HAS_SYNCED_A_REPLICA: 1), "No replica is connected");
    assert_eq!(with_fields!(HAS_SYNCED_A_REPLICA: 1, CONNECTED_SLAVES: 1), "");
}

#[test]
fn too_many_clients_and_slow_readers_are_reported() {
    assert_eq!(with_fields!(CONNECTED_CLIENTS: 9000), "maxclients is almost reached");
    let buffer = |bytes: i64| with_fields!(FULLEST_OUTPUT_ADDR: "h:1", FULLEST_OUTPUT_BYTES: bytes, FULLEST_OUTPUT_LIMIT: 100);
    assert_eq!([buffer(50), buffer(49)], ["Client h:1 reads too slowly", ""]);
}

#[test]
fn full_or_growing_memory_and_new_evictions_are_reported() {
    assert_eq!(with_fields!(MAXMEMORY: 1 << 30), "Memory is almost full");
    assert_eq!(with_fields!(MAXMEMORY: 1 << 30, MAXMEMORY_POLICY: "allkeys-lru"), "");
    let steady = with_history(|it| it.memory -= (NOW - it.end_s) as u64 * 100_000);
    assert_eq!(steady, "Memory reaches its limit in about 21 h");
    assert_eq!(with_history(|it| it.memory >>= 5 * u32::from(it.end_s < NOW - 600)), "");
    let begun =
        with_history(|it| it.counts[Counter::Evicted as usize] = f32::from(it.end_s > 6000));
    assert_eq!(begun, "Evictions have begun");
    assert_eq!(with_history(|it| it.counts[Counter::Evicted as usize] = 50.0), "");
}

#[test]
fn with_maxdisk_only_what_cannot_spill_fills_the_memory_and_the_file_is_watched() {
    let hot =
        |bytes: i64| with_fields!(MAXMEMORY: 1 << 30, MAXDISK: 1_i64 << 34, COLD_HOT_BYTES: bytes);
    assert_eq!([hot(1 << 28), hot(1 << 27)], ["", "Memory is almost full"]);

    let live = |bytes: i64, policy: &str| with_fields!(COLD_LIVE_BYTES: bytes, COLD_LIVE_MAX: 100, MAXMEMORY_POLICY: policy);
    assert_eq!(live(96, "noeviction"), "The file of maxdisk is almost full");
    assert_eq!([live(94, "noeviction"), live(100, "allkeys-lru")], ["", ""]);
    assert_eq!(with_fields!(COLD_STATUS: "failing"), "The file of maxdisk cannot be written");
    assert_eq!(with_fields!(COLD_READ_ERRORS: 3), "3 reads of cold values have failed");
}

#[test]
fn memory_that_is_newer_than_the_count_of_hot_values_is_not_taken_for_other_data() {
    let filled = |history: fn(&mut Sample)| {
        titles(|it| {
            fields!(it.report, MAXMEMORY: 1 << 30, MAXDISK: 1_i64 << 34);
            it.history = history;
        })
    };
    assert_eq!(filled(|it| it.memory >>= 5 * u32::from(it.end_s < NOW - 1)), "");
    let earlier = filled(|it| it.memory >>= 5 * u32::from(it.end_s < NOW - 5));
    assert_eq!(earlier, "Memory is almost full");
}

#[test]
fn a_refusal_names_the_full_file() {
    let detail = |status: &str| detail_with!(LAST_REFUSAL_CODE: "OOM", LAST_REFUSAL_SECONDS_AGO: 1, MAXMEMORY: 1_i64 << 32, COLD_STATUS: status);
    assert_eq!(detail("full"), "The file of maxdisk is full. Raise maxdisk, or delete keys.");
    assert!(detail("ok").starts_with("Memory is at maxmemory"));
}

#[test]
fn a_replica_far_above_its_maxmemory_has_less_room_than_its_primary() {
    let of = |role: &str, megabytes: i64, status: &str| with_fields!(ROLE: role, USED_MEMORY: megabytes << 20, MAXMEMORY: 100 << 20, MAXMEMORY_POLICY: "allkeys-lru", COLD_STATUS: status);
    for status in ["off", "full"] {
        let found = of("slave", 125, status);
        assert_eq!(found, "This replica seems to have less room than its primary");
        assert_eq!([of("slave", 124, status), of("master", 125, status)], ["", ""]);
    }
    assert_eq!(of("slave", 125, "failing"), "The file of maxdisk cannot be written");
}

#[test]
fn a_save_needs_room_for_the_hot_and_the_cold_values() {
    let of = |free: i64, cold: i64, is_saving: bool| with_fields!(DATA_DIRECTORY_FREE_BYTES: free, USED_MEMORY_DATASET: 100, COLD_LIVE_BYTES: cold, AOF_REWRITE_IN_PROGRESS: is_saving);
    assert_eq!(of(999, 900, false), "The next snapshot or AOF rewrite may not fit on the disk");
    assert_eq!([of(1000, 900, false), of(999, 900, true), of(1, 0, false)], ["", "", ""]);
}

#[test]
fn save_points_on_a_large_store_are_worth_a_look() {
    let of = |points: i64, gigabytes: i64| with_fields!(SAVE_POINTS: points, COLD_LIVE_BYTES: gigabytes << 30);
    assert_eq!(of(3, 10), "Each save point copies 10 GB of cold values");
    assert_eq!([of(3, 9), of(0, 500)], ["", ""]);
}

#[test]
fn reads_under_locks_a_slow_disk_and_its_wear_are_worth_a_look() {
    let in_place =
        |count: i64| with_fields!(ROLE: "master", COLD_READS: 40_000, COLD_READS_IN_PLACE: count);
    assert_eq!(in_place(1999), "");
    assert!(in_place(2000).ends_with("cold values were read while other clients waited"));
    let detail = detail_with!(COLD_READS_IN_PLACE: 2000, COLD_LAST_IN_PLACE: "function f");
    assert!(detail.starts_with("The latest read was by function f."));

    let waits = |us: i64| with_fields!(COLD_READS: 100_000, COLD_READ_USEC: 100_000 * us);
    assert_eq!([waits(2000), waits(5000)], ["", "A cold value takes 5 ms to read"]);

    let wear =
        |seconds: i64| with_fields!(UPTIME_IN_SECONDS: seconds, COLD_SPILLED_BYTES: 1_i64 << 41);
    assert_eq!([wear(600), wear(864_000)], ["", ""]);
    assert!(wear(86_400).starts_with("The file of maxdisk gets 2"));
}

#[test]
fn latency_spikes_cache_misses_and_uneven_loops_are_reported() {
    fn spike(it: &mut Sample, bucket: usize) {
        if (6000..6120).contains(&it.end_s) {
            it.buckets[bucket] = 100.0;
            it.slowest_us = 1 << bucket;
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
}

#[test]
fn a_group_is_reported_unless_it_is_whole() {
    assert_eq!(with_fields!(SYNC_MISSING: "", SYNC_OTHER_REPLICAS: 0), "");
    assert_eq!(with_fields!(SYNC_MISSING: "b:1 (silent)"), "The group misses a member");
    assert!(with_fields!(SYNC_REFUSAL: "why", SYNC_MISSING: "b:1").contains("no majority"));
    assert_eq!(with_fields!(SYNC_MEMBERS: 3, SYNC_VOLATILE_MEMBERS: 1), "");
    assert!(with_fields!(SYNC_MEMBERS: 3, SYNC_VOLATILE_MEMBERS: 2).contains("2 crashes"));
    assert!(with_fields!(SYNC_OTHER_REPLICAS: 1).contains("lacks min-sync-replicas"));

    let both = with_fields!(SYNC_MEMBERS: 3, SYNC_VOLATILE_MEMBERS: 2, SYNC_OTHER_REPLICAS: 1);
    assert!(both.contains("2 crashes") && both.contains("lacks min-sync-replicas"));
}

#[test]
fn a_primary_port_without_a_primary_is_reported_after_five_seconds() {
    assert_eq!(with_fields!(PRIMARY_PORT_WAIT_SECONDS: 4), "");
    assert!(with_fields!(PRIMARY_PORT_WAIT_SECONDS: 5).contains("no primary for 5 s"));
    assert_eq!(with_fields!(PRIMARY_PORT_SENTINELS: 0), "");
    assert_eq!(with_fields!(PRIMARY_PORT_SENTINELS: 1), "A sentinel monitors primary-port");
}

#[test]
fn a_refusal_is_reported_for_half_a_minute() {
    let found = with_fields!(LAST_REFUSAL_CODE: "OOM", LAST_REFUSAL_SECONDS_AGO: 29);
    assert_eq!(found, "Commands were refused with OOM, last 29 s ago");
    assert_eq!(with_fields!(LAST_REFUSAL_CODE: "OOM", LAST_REFUSAL_SECONDS_AGO: 30), "");
}

#[test]
fn a_pause_is_reported_unless_a_slot_moves() {
    assert_eq!(with_fields!(PAUSED_REASON: "failover_in_progress"), "Writes wait in a pause");
    assert_eq!(with_fields!(LONGEST_WAIT_REASON: "lease", LONGEST_WAIT_SECONDS: 1), "");
    assert_eq!(
        with_fields!(LONGEST_WAIT_REASON: "lease", LONGEST_WAIT_SECONDS: 2),
        "Commands have waited for 2 s, with the reason lease"
    );
    assert_eq!(with_fields!(PAUSED_REASON: "slot_migration_in_progress"), "");
}

#[test]
fn replicas_may_each_start_once_and_one_may_start_again() {
    assert_eq!(with_fields!(FULL_SYNCS_LAST_HOUR: 4, CONNECTED_SLAVES: 3), "");
    assert!(with_fields!(FULL_SYNCS_LAST_HOUR: 5, CONNECTED_SLAVES: 3).contains("5 full"));
}

#[test]
fn a_primary_that_lacked_writes_says_so_for_an_hour() {
    assert!(with_fields!(LACKED_WRITES_SECONDS_AGO: 3599).contains("restarted without"));
    assert_eq!(with_fields!(LACKED_WRITES_SECONDS_AGO: 3600), "");
}

#[test]
fn fragmentation_needs_twice_the_memory_and_a_large_server() {
    assert!(with_fields!(USED_MEMORY_RSS: 2u64 << 30).contains("far more memory"));
    assert_eq!(with_fields!(USED_MEMORY_RSS: (2u64 << 30) - 1), "");
    assert_eq!(with_fields!(USED_MEMORY: 1 << 20, USED_MEMORY_RSS: 100 << 20), "");
}

#[test]
fn overload_needs_all_loops() {
    assert_eq!(with_history(|it| it.busy_ms[..2].fill(950)), "All event loops are busy");
    assert_eq!(with_history(|it| it.busy_ms[..2].copy_from_slice(&[1000, 940])), "");
}

#[test]
fn a_replica_is_reported_until_it_has_synchronized() {
    let syncing = |seconds: i64, failed: i64| with_fields!(MASTER_SYNC_IN_PROGRESS: 1, MASTER_LINK_DOWN_SINCE_SECONDS: seconds, MASTER_FAILED_SYNCS: failed);
    assert_eq!(syncing(10, 0), "This replica has not finished its synchronization");
    assert_eq!(syncing(10, 1), "This replica fails to synchronize");
    assert_eq!([syncing(9, 0), syncing(9, 1)], ["", ""]);
}

#[test]
fn overhead_needs_a_fifth_of_maxmemory_and_some_megabytes() {
    let of = |maxmemory: i64, bytes: i64| with_fields!(MAXMEMORY_POLICY: "allkeys-lru", MAXMEMORY: maxmemory, MEM_NOT_COUNTED_FOR_EVICT: bytes);
    assert_eq!(of(500 << 20, 100 << 20), "100 MB are in use that eviction cannot free");
    assert_eq!([of(500 << 20, 99 << 20), of(1 << 20, 7 << 20), of(0, 1 << 30)], ["", "", ""]);
}

#[test]
fn a_container_needs_maxmemory() {
    assert!(with_fields!(CONTAINER_MEMORY_LIMIT: 8u64 << 30).contains("maxmemory is not set"));
    assert_eq!(with_fields!(CONTAINER_MEMORY_LIMIT: 8u64 << 30, MAXMEMORY: 6u64 << 30), "");
}

#[test]
fn a_cut_off_client_is_reported_for_an_hour_and_an_ignored_snapshot_for_a_day() {
    assert_eq!(with_fields!(LAST_CUT_OFF_SECONDS_AGO: 3540), "A client was cut off 59 min ago");
    assert_eq!(with_fields!(LAST_CUT_OFF_SECONDS_AGO: 3600), "");

    let after = |seconds: i64| with_fields!(IGNORED_SNAPSHOT_FILE: "f", UPTIME_IN_SECONDS: seconds);
    assert_eq!([after(86_399), after(86_400)], ["The start has loaded the AOF, and ignored f", ""]);
}

#[test]
fn the_age_of_the_first_eviction_is_exact_to_the_second() {
    let history =
        |it: &mut Sample| it.counts[Counter::Evicted as usize] = f32::from(it.end_s >= NOW - 45);
    let findings = Server { report: Report::default(), history, deletions: Vec::new() }.findings();
    let detail = findings[0].detail.to_string();
    assert_eq!(detail, "Memory reached maxmemory 45 s ago. 46 keys were evicted since.");
}

#[test]
fn a_node_without_a_leader_gets_only_the_advice_of_its_group() {
    let found = with_fields!(
        GROUP_NODES: 3, GROUP_PROBLEM: "No leader", SYNC_REFUSAL: "No leader", SYNC_MISSING: "a:1 (lost)",
        MASTER_HOST: "?", MASTER_LINK_DOWN_SINCE_SECONDS: 60, LACKED_WRITES_SECONDS_AGO: 1
    );
    assert_eq!(found, "This node is in no working group");
    assert_eq!(with_fields!(GROUP_NODES: 3, GROUP_OTHER_USERS: "", GROUP_RESTART_AUTOMATIC: 0), "");
}

#[test]
fn a_silent_node_of_a_group_is_reported_once() {
    let with_state = |state: &str| {
        titles(|it| {
            fields!(it.report, GROUP_NODES: 3, SYNC_MISSING: "a:1");
            it.report.add_row(Table::GROUP_NODE, 0, parts!(ADDRESS: "a:1", STATE: state));
        })
    };
    assert_eq!(with_state("silent"), "No answer from a:1");
    assert_eq!(with_state("member"), "The group misses a member");
}

#[test]
fn a_group_needs_no_sentinel() {
    let found = with_fields!(GROUP_NODES: 3, PRIMARY_PORT_SENTINELS: 1);
    assert_eq!(found, "A sentinel still watches this node");
    assert_eq!(with_fields!(SENTINELS_WATCHING: 3, CONNECTED_SLAVES: 2), "");
}

#[test]
fn other_users_and_directives_are_reported_with_their_nodes() {
    assert_eq!(with_fields!(GROUP_OTHER_USERS: "a:1"), "Other users are on a:1");
    assert_eq!(with_fields!(GROUP_OTHER_DIRECTIVES: "b:1"), "Other directives are on b:1");
}

#[test]
fn a_new_founding_is_reported_for_a_day() {
    assert_eq!(
        with_fields!(GROUP_RESTART_TIME: NOW - 86_399),
        "The group was founded again 24 h ago"
    );
    assert_eq!(with_fields!(GROUP_RESTART_TIME: NOW - 86_400), "");
}

#[test]
fn the_settings_that_can_cost_a_group_writes_are_reported() {
    let found = with_fields!(
        GROUP_NODES: 3, GROUP_OVERRIDE: "appendfsync", GROUP_RESTART_AUTOMATIC: 1,
        SYNC_MEMBERS: 3, SYNC_VOLATILE_MEMBERS: 3
    );
    assert_eq!(found, "appendfsync is overridden under group-peers; group-restart is automatic");
}
