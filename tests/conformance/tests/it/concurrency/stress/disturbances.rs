//! Administrative commands and events that must not change what the clients see.

use super::actor::{Actor, Kind, Round};
use super::connection::{Connection, Outcome, ensure, no_effect, number, wait_for};
use ochre_testkit::time::sleep;
use ochre_testkit::{Client, TempDir};
use std::process::Command;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// Each row has a name, the mean pause in milliseconds, and the step.
pub(super) const DISTURBANCES: &[Kind] = &[
    Kind::new("bgsave", 600, &[save_in_background]).ending_early(),
    Kind::new("rewrite", 800, &[rewrite_aof]).ending_early(),
    Kind::new("reload", 1800, &[reload]).ending_early(),
    Kind::new("aof_switch", 1800, &[switch_aof]).ending_early(),
    Kind::new("resync", 1500, &[disconnect_replica]).ending_early(),
    Kind::new("slow_disk", 900, &[slow_snapshots_down]).ending_early(),
    Kind::new("slow_replica", 1500, &[connect_slow_replica]).ending_early(),
    Kind::new("config", 200, &[change_setting]),
    Kind::new("kill", 300, &[kill_client]),
    Kind::new("flush", 400, &[flush]),
    Kind::new("pause", 300, &[pause_clients]),
    Kind::new("evict", 400, &[limit_memory]),
    Kind::new("defrag", 400, &[switch_defragmentation]),
    Kind::new("all_slow", 400, &[treat_all_commands_as_slow]),
    Kind::new("stall", 400, &[stall_process]),
    Kind::new("monitor", 300, &[inspect]),
];

/// Maximum number of snapshots that a round keeps for checking.
const SNAPSHOTS_MAX: usize = 2;

/// Takes a snapshot and keeps a copy of the file.
fn save_in_background(me: &mut Actor, c: &mut Connection) -> Outcome {
    let _no_reload = me.round.rdb_lock.lock().unwrap();
    c.insist("BGSAVE")?;
    wait_for("BGSAVE to end", || Ok(c.info("rdb_bgsave_in_progress")? == "0"))?;
    let dir = TempDir::new("stress");
    if let Err(error) = std::fs::copy(&me.round.rdb_path, dir.join("dump.rdb")) {
        return no_effect(&format!("cannot copy the snapshot: {error}"));
    }
    let mut snapshots = me.round.snapshots.lock().unwrap();
    if snapshots.len() == SNAPSHOTS_MAX {
        snapshots.remove(me.below(SNAPSHOTS_MAX as u64) as usize);
    }
    snapshots.push(dir);
    Ok(())
}

/// Rewrites the AOF and waits for the end. Back-to-back rewrites would starve other snapshots.
fn rewrite_aof(_: &mut Actor, c: &mut Connection) -> Outcome {
    c.insist("BGREWRITEAOF")?;
    await_snapshots(c)
}

/// Saves the data and loads it again.
fn reload(me: &mut Actor, c: &mut Connection) -> Outcome {
    // In Redis, a background save can replace the file with older data just before it is loaded.
    let _no_save = me.round.rdb_lock.lock().unwrap();
    await_replica_link(me.round, c)?;
    me.round.reload_epoch.fetch_add(1, SeqCst);
    let outcome = c.insist("DEBUG RELOAD");
    me.round.reload_epoch.fetch_add(1, SeqCst);
    outcome
}

/// Rebuilds the AOF and the replica if there was a reload. A reload drops expired keys without
/// propagating that, in Redis too.
pub(super) fn rebuild_copies_after_reload(round: &Round) -> Outcome {
    if round.reload_epoch.load(SeqCst) == 0 {
        return Ok(());
    }
    let mut c = Connection::open(round.primary_port)?;
    c.insist("BGREWRITEAOF")?;
    c.insist("DEBUG CHANGE-REPL-ID")?;
    c.insist("CLIENT KILL TYPE replica")?;
    await_replica_link(round, &mut c)?;
    await_snapshots(&mut c)
}

fn await_replica_link(round: &Round, primary: &mut Connection) -> Outcome {
    let mut replica = Connection::open(round.replica_port)?;
    wait_for("the replica to synchronize", || {
        Ok(replica.info("master_replid")? == primary.info("master_replid")?
            && replica.info("master_link_status")? == "up"
            && primary.info("connected_slaves")? == "1"
            && primary.info("rdb_bgsave_in_progress")? == "0")
    })
}

/// Waits until no snapshot or rewrite is scheduled or running.
pub(super) fn await_snapshots(c: &mut Connection) -> Outcome {
    for field in ["aof_rewrite_scheduled", "aof_rewrite_in_progress", "rdb_bgsave_in_progress"] {
        wait_for(&format!("{field} to be 0"), || Ok(c.info(field)? == "0"))?;
    }
    Ok(())
}

fn switch_aof(_: &mut Actor, c: &mut Connection) -> Outcome {
    c.insist("CONFIG SET appendonly no")?;
    c.insist("CONFIG SET appendonly yes")?;
    await_snapshots(c)
}

/// Forces a partial or a full resynchronization.
fn disconnect_replica(me: &mut Actor, c: &mut Connection) -> Outcome {
    let _no_reload = me.round.rdb_lock.lock().unwrap();
    if me.below(3) == 0 {
        c.insist("DEBUG CHANGE-REPL-ID")?;
    }
    c.insist("CLIENT KILL TYPE replica")
}

/// Makes snapshots last for a while, so that evictions, flushes and expiry happen during them.
fn slow_snapshots_down(me: &mut Actor, c: &mut Connection) -> Outcome {
    c.insist("CONFIG SET rdb-key-save-delay 1000")?;
    sleep(Duration::from_millis(me.below(400)));
    c.insist("CONFIG SET rdb-key-save-delay 0")
}

/// Asks for a full synchronization, reads nothing, and leaves.
fn connect_slow_replica(me: &mut Actor, _: &mut Connection) -> Outcome {
    let _no_reload = me.round.rdb_lock.lock().unwrap();
    let link = Client::try_connect(me.round.primary_port).and_then(|mut link| {
        link.try_send_raw(b"REPLCONF capa eof capa psync2\r\nPSYNC ? -1\r\n").map(|()| link)
    });
    sleep(Duration::from_millis(me.below(300)));
    ensure(link.is_ok(), || "cannot ask for a synchronization".into())
}

fn change_setting(me: &mut Actor, c: &mut Connection) -> Outcome {
    const SETTINGS: &[(&str, &[&str])] = &[
        ("hz", &["10", "200"]),
        ("appendfsync", &["no", "everysec", "everysec", "always"]),
        ("notify-keyspace-events", &["''", "KEA"]),
        ("hash-max-listpack-entries", &["0", "128"]),
        ("lazyfree-lazy-user-del", &["yes", "no"]),
        ("tracking-table-max-keys", &["2", "1000000"]),
        ("repl-diskless-sync", &["yes", "no"]),
        ("repl-backlog-size", &["1mb", "20mb"]),
    ];
    let (name, values) = me.pick(SETTINGS);
    c.call(&format!("CONFIG SET {name} {}", me.pick(values))).map(drop)
}

/// Kills one of the connections that allow it, if the round has any.
fn kill_client(me: &mut Actor, c: &mut Connection) -> Outcome {
    let mut killable = me.round.killable.lock().unwrap();
    if killable.is_empty() {
        return Ok(());
    }
    let index = me.below(killable.len() as u64) as usize;
    let id = killable.swap_remove(index);
    drop(killable);
    c.insist(&format!("CLIENT KILL ID {id}"))
}

/// Empties or swaps the databases without invariants, or empties the script cache.
fn flush(me: &mut Actor, c: &mut Connection) -> Outcome {
    c.call(me.pick(&["SELECT 4", "SELECT 5"]))?;
    c.call(me.pick(&["FLUSHDB SYNC", "FLUSHDB ASYNC"]))?;
    c.call(me.pick(&["SWAPDB 4 5", "SCRIPT FLUSH"])).map(drop)
}

fn pause_clients(me: &mut Actor, c: &mut Connection) -> Outcome {
    let _pause = me.round.pause_lock.lock().unwrap();
    c.call(&format!("CLIENT PAUSE {} {}", 1 + me.below(30), me.pick(&["WRITE", "ALL"])))?;
    // A write returns only after the pause.
    c.insist("DEL missing")
}

/// Sets a memory limit near the current use for a while, so that keys are evicted and writes are
/// refused. Only keys with a time to live can be evicted.
fn limit_memory(me: &mut Actor, c: &mut Connection) -> Outcome {
    const KIB: i64 = 1024;
    let limit = number(&c.info("used_memory")?)? + me.pick(&[-512, 0, 512, 2048]) * KIB;
    let policy = me.pick(&["volatile-lru", "volatile-random", "volatile-ttl"]);
    c.call(&format!("CONFIG SET maxmemory-policy {policy} maxmemory {limit}"))?;
    sleep(Duration::from_millis(me.below(300)));
    c.insist("CONFIG SET maxmemory 0")
}

/// Turns active defragmentation on or off. Valkey 9.1 crashes if it defragments during a reload.
fn switch_defragmentation(me: &mut Actor, c: &mut Connection) -> Outcome {
    let command = format!(
        "CONFIG SET active-defrag-ignore-bytes 1 active-defrag-threshold-lower 0 \
         active-defrag-cycle-min 20 activedefrag {}",
        me.pick(&["yes", "yes", "no"])
    );
    call_if_ochre(me.round, c, &command)
}

/// Makes every command take the path of slow commands, or ends that.
fn treat_all_commands_as_slow(me: &mut Actor, c: &mut Connection) -> Outcome {
    let command = format!("DEBUG SLOW-COMMANDS {}", me.pick(&[0, 1, 1]));
    call_if_ochre(me.round, c, &command)
}

/// Runs a command unless the server is a peer.
fn call_if_ochre(round: &Round, c: &mut Connection, command: &str) -> Outcome {
    if round.is_ochre { c.call(command).map(drop) } else { Ok(()) }
}

/// Stops the primary for some milliseconds, so that timers fire late and requests pile up.
fn stall_process(me: &mut Actor, _: &mut Connection) -> Outcome {
    let pid = me.round.primary_pid;
    let seconds = me.pick(&["0.002", "0.02", "0.05"]);
    let script = format!("kill -STOP {pid}; sleep {seconds}; kill -CONT {pid}");
    let status = Command::new("sh").args(["-c", &script]).status();
    ensure(status.as_ref().is_ok_and(|s| s.success()), || format!("{script} ended: {status:?}"))
}

/// Runs the commands of monitoring tools, which look at all shards or all connections.
fn inspect(_: &mut Actor, c: &mut Connection) -> Outcome {
    ["INFO everything", "CLIENT LIST", "MEMORY STATS", "MEMORY USAGE ring", "RANDOMKEY"]
        .into_iter()
        .try_for_each(|command| c.call(command).map(drop))
}
