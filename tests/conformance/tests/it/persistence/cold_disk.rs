//! The file of `maxdisk` fails or hangs. No client gets wrong bytes, and hot keys go on: R3.8.

use std::io::{Error, ErrorKind};

use ochre_disk::testing::{Call, Operation, TestDisk};
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Value};

use super::machine::{Life, Machine, Stall, fail};
use crate::keys::cold::{assert_filled, figure, fill, fill_until_refused, pipeline, value};
use crate::replication::replica::ochre;
use crate::support::reply_text;

pub(super) const BYTES: usize = 2000;

/// A server on the test disk.
pub(super) struct Bench {
    pub(super) life: Life,
    pub(super) disk: TestDisk,
    _machine: Machine,
}

pub(super) fn start(options: &str) -> Bench {
    let machine = Machine::new("--enable-debug-command yes --repl-diskless-sync-delay 0");
    let disk = TestDisk::new(machine.empty_image());
    Bench { life: machine.start(&disk, options), disk, _machine: machine }
}

/// Makes the first 20 keys cold, with their values on the disk, and stores the hot key `hot`.
pub(super) fn spill(server: &mut Client, writer: &mut Client) {
    server.ok("DEBUG COLD ALWAYS");
    wait_until("the write buffers have been written", || {
        fill(writer, 0..20, BYTES);
        fill(writer, 20..70, BYTES);
        wait_until("all writes have arrived", || server.repl_offset() == writer.repl_offset());
        figure(server, "keys") >= 70
    });
    // A buffer that is not written yet would hold up these.
    let spilled = figure(server, "spilled_bytes");
    wait_until("ten further buffers are full", || {
        fill(writer, 70..120, BYTES);
        figure(server, "spilled_bytes") > spilled + (100 << 10)
    });
    server.ok("DEBUG COLD NORMAL");
    writer.ok("SET hot 1");
}

pub(super) fn with_cold_keys(options: &str) -> Bench {
    let mut bench = start(&format!("--maxmemory 1gb --maxdisk 1mb {options}"));
    spill(&mut bench.life.client, &mut bench.life.server.client());
    bench
}

pub(super) fn is_read(call: &Call) -> bool {
    call.operation == Operation::ReadAt
}

fn damage_reads(disk: &TestDisk) {
    disk.intercept(
        |call| if is_read(call) { Err(Error::from(ErrorKind::InvalidData)) } else { Ok(()) },
    );
}

fn await_waiting(client: &mut Client) {
    wait_until("a client waits", || reply_text(client, &["CLIENT", "LIST"]).contains("wait=disk"));
}

#[test]
fn hot_keys_go_on_while_reads_hang_and_a_late_read_does_not_undo_a_write() {
    let Bench { life: Life { server, client, .. }, disk, .. } = &mut with_cold_keys("");
    let stall = Stall::new(disk, is_read);
    let mut readers = [(); 8].map(|()| server.client());
    for (n, reader) in readers.iter_mut().enumerate() {
        reader.send(&["APPEND", &format!("key{n}"), "!"]);
    }
    stall.await_call();
    await_waiting(client);

    assert_eq!(client.integer("INCR hot"), 2);
    assert_eq!((client.integer("DEL key0"), client.integer("EXPIRE key2 100")), (1, 1));
    client.ok("DEBUG COLD ALWAYS");
    client.ok("SET key1 new");
    drop(stall);

    let lengths = readers.map(|mut reader| reader.reply().integer().unwrap());
    assert_eq!(lengths[..3], [1, 4, BYTES as i64 + 1]);
    assert_eq!(client.shown("GET key1"), r#""new!""#);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_read_that_hangs_fails_after_five_seconds_and_the_value_stays() {
    let Bench { life: Life { server, client, .. }, disk, .. } =
        &mut with_cold_keys("--busy-reply-threshold 60000");
    let stall = Stall::new(disk, is_read);
    let mut script = server.client();
    script.send(&["EVAL", "return redis.call('GET', 'key1')", "0"]);
    client.send(&["GET", "key0"]);
    for reply in [client.reply(), script.reply()] {
        assert!(reply.error().unwrap().starts_with(b"IOERR "));
    }

    drop(stall);
    assert_filled(client, 0..20, BYTES);
}

#[test]
fn a_store_reports_an_unreadable_value_changes_nothing_and_saves_no_snapshot_without_it() {
    let Bench { life: Life { server, client, .. }, disk, .. } = &mut with_cold_keys("");
    client.ok("SAVE");
    let saved = disk.image().files().find(|it| it.0.ends_with("dump.rdb")).unwrap().1.to_vec();

    for break_reads in [damage_reads, |disk: &TestDisk| fail(disk, is_read)] {
        break_reads(disk);
        for line in ["GET key0", "APPEND key0 x", "RENAME key0 other", "MGET hot key0"] {
            assert!(client.shown(line).starts_with("(err) IOERR "), "{line}");
        }
        let last = ["MULTI", "INCR hot", "GET key0", "EXEC"].map(|line| client.shown(line));
        assert!(last[3].starts_with("(err) EXECABORT ") && last[3].contains("IOERR"), "{last:?}");
        assert_eq!(client.shown("GET hot"), r#""1""#);
        assert!(client.shown("SAVE").starts_with("(err)"));
    }
    assert!(server.log().contains("cannot save key"));
    assert!(disk.image().files().any(|it| it.1 == saved));
    wait_until("the log names the disk", || {
        server.log().contains("Cannot read the file of maxdisk")
    });

    assert_eq!(client.integer("DEL key19"), 1);
    fail(disk, |_| false);
    assert_filled(client, 0..19, BYTES);
}

#[test]
fn a_search_waits_for_the_disk_beside_hot_keys_and_hides_no_unreadable_document() {
    let Bench { life: Life { server, client, .. }, disk, .. } =
        &mut start("--maxmemory 1gb --maxdisk 1mb");
    client.ok("DEBUG COLD ALWAYS");
    client.ok("FT.CREATE early SCHEMA n NUMERIC");
    client.line("HSET {hot}document n 1");
    client.line("FT.SEARCH early *");
    spill(client, &mut server.client());

    let stall = Stall::new(disk, is_read);
    let mut searcher = server.client();
    searcher.send(&["FT.SEARCH", "early", "*"]);
    stall.await_call();
    assert_eq!((client.integer("INCR hot"), client.integer("EXISTS {hot}document")), (2, 1));
    drop(stall);
    assert_eq!(searcher.reply().items().unwrap().len(), 3);

    damage_reads(disk);
    assert!(client.shown("FT.SEARCH early *").starts_with("(err) IOERR "));
    client.ok("FT.CREATE late SCHEMA n NUMERIC");
    wait_until("the failure is listed", || client.shown("FT.INFO late").contains("is damaged"));
}

#[test]
fn a_snapshot_leaves_a_thread_behind_whose_read_hangs() {
    let Bench { life: Life { client, .. }, disk, .. } = &mut with_cold_keys("");
    let stall = Stall::new(disk, is_read);
    client.line("BGSAVE");
    stall.await_call();
    client.line("BGSAVE CANCEL");
    wait_until("it has ended", || client.info("persistence", "rdb_bgsave_in_progress") == "0");

    drop(stall);
    let digest = client.digest();
    client.ok("DEBUG RELOAD");
    assert_eq!(client.digest(), digest);
}

#[test]
fn a_cache_evicts_unreadable_keys_also_on_its_replica_and_can_then_save() {
    let Bench { life: Life { server, client, .. }, disk, .. } =
        &mut with_cold_keys("--maxmemory-policy allkeys-lru");
    let replica = ochre(&[]);
    let replica = &mut replica.client();
    replica.follow(server.port());
    replica.await_link();

    damage_reads(disk);
    assert_eq!((client.line("GET key0"), client.integer("APPEND key1 x")), (Value::NullBulk, 1));
    assert_eq!(client.stat("evicted_keys"), 2);
    assert!(client.shown("SAVE").starts_with("(err)"));
    wait_until("a snapshot succeeds", || client.shown("SAVE") == "OK");
    wait_until("the replica has followed", || replica.digest() == client.digest());
    assert_eq!(client.integer("EXISTS hot key1 key2"), 2);
}

#[test]
fn a_replica_that_cannot_read_a_value_for_a_write_fetches_a_snapshot() {
    let primary = ochre(&["--repl-diskless-sync-delay", "0"]);
    let writer = &mut primary.client();
    let Bench { life: Life { client, .. }, disk, .. } = &mut start("--maxmemory 1gb --maxdisk 1mb");
    client.follow(primary.port());
    client.await_link();
    spill(client, writer);

    damage_reads(disk);
    writer.line("APPEND key0 x");
    wait_until("it has a new snapshot", || writer.stat("sync_full") == 2 && client.is_linked());
    assert_eq!(client.digest(), writer.digest());
}

#[test]
fn writes_are_refused_while_the_file_cannot_be_written_and_no_value_is_lost() {
    let Bench { life: Life { server, client, .. }, disk, .. } =
        &mut start("--maxmemory 6mb --maxdisk 16mb");
    let is_full = |call: &Call| call.operation == Operation::WriteAt;
    disk.intercept(
        move |call| if is_full(call) { Err(ErrorKind::StorageFull.into()) } else { Ok(()) },
    );
    let (count, error) = fill_until_refused(client, 10_000);
    assert!(error.starts_with("OOM ") && error.contains("cannot be written"), "{error}");
    assert_filled(client, 0..count, 10_000);
    wait_until("the log says why", || server.log().contains("No space left"));

    fail(disk, |_| false);
    wait_until("the disk works", || client.info("cold", "cold_status") == "ok");
    fill(client, count..count + 400, 10_000);
    assert_filled(client, 0..count + 400, 10_000);
}

#[test]
fn writers_wait_for_a_slow_disk_and_readers_go_on() {
    let Bench { life: Life { server, client, .. }, disk, .. } =
        &mut start("--maxmemory 6mb --maxdisk 16mb --maxmemory-policy allkeys-lru");
    let stall = Stall::new(disk, |call| call.operation == Operation::WriteAt);
    std::thread::scope(|scope| {
        let mut writer = server.client();
        scope.spawn(move || fill(&mut writer, 0..1000, 10_000));
        wait_until("it waits", || reply_text(client, &["CLIENT", "LIST"]).contains("wait=spill"));
        assert_filled(client, 0..100, 10_000);
        drop(stall);
    });
    assert_eq!(client.stat("evicted_keys"), 0);
    assert_filled(client, 0..1000, 10_000);
}

#[test]
fn writers_of_sets_wait_for_a_slow_disk_within_maxmemory() {
    let Bench { life: Life { server, client, .. }, disk, .. } =
        &mut start("--maxmemory 6mb --maxdisk 16mb --maxmemory-policy allkeys-lru");
    let add = |n| {
        let members = (0..50).map(|member| value(member, 190));
        Vec::from_iter(["SADD".into(), format!("set{n}")].into_iter().chain(members))
    };
    let has_all = |n, reply| assert_eq!(reply, Value::Integer(50), "set{n}");

    let stall = Stall::new(disk, |call| call.operation == Operation::WriteAt);
    std::thread::scope(|scope| {
        let mut writer = server.client();
        scope.spawn(move || pipeline(&mut writer, 0..1000, add, has_all));
        wait_until("it waits", || reply_text(client, &["CLIENT", "LIST"]).contains("wait=spill"));
        let used: u64 = client.info("memory", "used_memory").parse().unwrap();
        assert!(used < 10 << 20 && client.integer("DBSIZE") < 1000, "{used}");
        drop(stall);
    });
    assert_eq!(client.stat("evicted_keys"), 0);
    pipeline(client, 0..1000, |n| vec!["SCARD".into(), format!("set{n}")], has_all);
}
