//! A disk that fails or stalls: nothing is confirmed that a power cut would then take: R4.9.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use ochre_disk::testing::{Call, Operation, TestDisk};
use ochre_testkit::raw::wait_until;

use super::machine::{Stall, await_idle, await_info, fail, noise};
use super::trial::Trial;
use crate::replication::replica::ochre;

const EVERYSEC: &str = "--appendonly yes --appendfsync everysec";

fn is_sync(call: &Call) -> bool {
    call.operation == Operation::Sync
}

fn fail_one_sync(disk: &TestDisk) {
    let is_armed = AtomicBool::new(true);
    fail(disk, move |call| is_sync(call) && is_armed.swap(false, Ordering::Relaxed));
}

/// A server that has accepted a large value, and has then failed to sync it.
fn with_lost_write(fails: fn(&Call) -> bool) -> Trial {
    let mut trial = Trial::new(EVERYSEC);
    fail(&trial.disk, fails);
    trial.run(&format!("SET large {}", noise(20_000)));
    await_info(trial.client(), "aof_last_write_status", "err");
    trial
}

#[test]
fn writes_are_refused_while_fsync_fails_and_accepted_when_the_disk_is_back() {
    let mut trial = with_lost_write(is_sync);
    let client = trial.client();
    await_info(client, "aof_last_bgrewrite_status", "err");
    for _ in 0..100 {
        let reply = client.shown("SET k v");
        assert!(reply.contains("MISCONF Errors writing to the AOF file: Input/output"), "{reply}");
    }
    assert_eq!(client.shown("WAITAOF 1 0 1"), "[(int) 0, (int) 0]");
    assert!(client.info("persistence", "aof_last_write_error").contains("fsync failed"));
    assert!(client.shown("RECORDER FINDINGS").contains("fsync failed"));
    assert_eq!(client.shown("SHUTDOWN"), "(err) ERR Errors trying to SHUTDOWN. Check logs.");
    assert!(trial.life().server.log().contains("The AOF could not be synced to the disk"));
    fail(&trial.disk, |_| false);
    trial.wait_aof().run("SET k v").cut_now("after the repair");
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn after_a_failed_fsync_waitaof_acknowledges_only_rewritten_data() {
    let mut trial = Trial::new(EVERYSEC);
    let first = trial.disk.moment_count();
    fail_one_sync(&trial.disk);
    trial.run(&format!("SET large {}", noise(20_000))).wait_aof();
    trial.run("SET after 1").cut_from(first);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn with_appendfsync_always_a_restart_does_not_append_after_lost_bytes() {
    let mut trial = Trial::new("--appendonly yes --appendfsync always");
    let first = trial.disk.moment_count();
    fail_one_sync(&trial.disk);
    assert!(trial.client().try_cmd(&["SET", "large", &noise(20_000)]).is_err());
    assert_eq!(trial.life().server.await_exit(), Some(1));
    // The disk still fails at the first restart, which serves reads.
    fail(&trial.disk, is_sync);
    assert!(trial.restart("").client().shown("SET k v").contains("MISCONF"));
    fail(&trial.disk, |_| false);
    trial.restart("").run("SET after 1").confirmed().cut_from(first);
}

#[test]
fn a_save_or_a_shutdown_after_a_failed_fsync_keeps_the_data() {
    let only_the_aof = |call: &Call| is_sync(call) && call.path.extension().unwrap() == "aof";
    let mut trial = with_lost_write(only_the_aof);
    wait_until("no rewrite is in the way", || trial.client().shown("SAVE") == "OK");
    trial.confirmed().cut_now("after SAVE");
    let mut trial = Trial::new("--appendonly yes --appendfsync no");
    fail_one_sync(&trial.disk);
    trial.run("SET a 1").shut_down().cut_now("after SHUTDOWN");
}

#[test]
fn a_replica_keeps_replicating_after_a_failed_fsync_and_acknowledges_once_repaired() {
    let primary = ochre(&[]);
    let mut writer = primary.client();
    let mut trial = Trial::new(EVERYSEC);
    trial.client().follow(primary.port());
    trial.client().await_link();
    await_info(trial.client(), "aof_rewrites", "1");
    fail(&trial.disk, is_sync);
    writer.line("INCR n");
    await_info(trial.client(), "aof_last_write_status", "err");
    writer.line("INCR n");
    assert_eq!(writer.integer("WAIT 1 0"), 1);
    assert_eq!(writer.shown("WAITAOF 0 1 1"), "[(int) 0, (int) 0]");
    fail(&trial.disk, |_| false);
    assert_eq!(writer.shown("WAITAOF 0 1 0"), "[(int) 0, (int) 1]");
    trial.observe().confirmed().cut_now("after the repair");
}

#[test]
fn a_stalled_fsync_delays_no_write_and_reports_none_as_durable() {
    let mut trial = Trial::new(EVERYSEC);
    let stall = Stall::new(&trial.disk, is_sync);
    await_info(trial.run("SET a 1").client(), "aof_pending_bio_fsync", "1");
    assert_eq!(trial.run("SET b 2").client().shown("WAITAOF 1 0 1"), "[(int) 0, (int) 0]");
    drop(stall);
    trial.wait_aof().cut_now("after the stall");
}

#[test]
fn failed_attempts_leave_no_files() {
    let mut trial = Trial::new("");
    fail(&trial.disk, |call| is_sync(call) && call.path.to_string_lossy().contains("manifest"));
    trial.run("SET a 1").finish("CONFIG SET appendonly yes").finish("CONFIG SET appendonly no");
    assert_eq!(trial.client().info("persistence", "aof_last_bgrewrite_status"), "err");
    let image = trial.disk.image();
    let extensions = Vec::from_iter(image.files().filter_map(|(path, _)| path.extension()));
    assert_eq!(extensions, ["inactive", "lock"]);
}

/// Each call of the workload fails in turn, whatever its kind. The power then fails too.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn acknowledged_writes_survive_any_single_failed_disk_call() {
    for failing in 0.. {
        let mut trial = Trial::new("--appendonly yes --appendfsync no");
        let calls = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&calls);
        fail(&trial.disk, move |_| counter.fetch_add(1, Ordering::Relaxed) == failing);
        let off = "CONFIG SET appendonly no";
        for command in ["BGREWRITEAOF", "SAVE", off, "SAVE", "CONFIG SET appendonly yes", "SAVE"] {
            trial.client().line("INCR n");
            let reply = trial.observe().client().shown(command);
            if command == "SAVE" && reply == "OK" {
                trial.confirmed();
            }
            await_idle(trial.client());
            if calls.load(Ordering::Relaxed) > failing {
                break;
            }
        }
        let has_failed = calls.load(Ordering::Relaxed) > failing;
        // The server goes on with the files that the failure has left.
        trial.client().line("INCR n");
        if trial.observe().client().shown("SAVE") == "OK" {
            trial.confirmed();
        }
        trial.cut_now(&format!("call {failing} has failed"));
        if !has_failed {
            assert!(failing > 50, "the workload has more calls than {failing}");
            return;
        }
    }
}
