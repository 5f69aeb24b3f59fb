//! Flushes, compaction and the commands that need no value pass a call that hangs on the file of `maxdisk`: R3.8.

use ochre_disk::testing::Operation;
use ochre_testkit::Value;
use ochre_testkit::raw::wait_until;

use super::cold_disk::{BYTES, Bench, is_read, spill, start, with_cold_keys};
use super::machine::{Life, Stall, fail};
use crate::keys::cold::{
    WITHOUT_THE_DISK, assert_filled, assert_nothing_is_left, compact, figure, fill, is_cold,
};
use crate::support::reply_text;

/// The commands that take `key0` out of database 0, and whether other cold values outlive them.
const FLUSHES: [(&str, bool); 3] =
    [("FLUSHALL", false), ("SWAPDB 0 1", true), ("CLUSTER FLUSHSLOT 13252", true)];

/// An empty server that can run `line`.
fn start_for(line: &str) -> Bench {
    if !line.starts_with("CLUSTER") {
        return start("--maxmemory 1gb --maxdisk 1mb");
    }
    let mut bench = start("--maxmemory 1gb --maxdisk 1mb --cluster-enabled yes");
    let client = &mut bench.life.client;
    client.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    wait_until("it serves", || {
        reply_text(client, &["CLUSTER", "INFO"]).contains("cluster_state:ok")
    });
    bench
}

#[test]
fn a_flush_a_swap_and_the_deletion_of_a_slot_pass_a_read_that_hangs() {
    for (line, is_left) in FLUSHES {
        let Bench { life: Life { server, client, .. }, disk, .. } = &mut start_for(line);
        spill(client, &mut server.client());
        let stall = Stall::new(disk, is_read);
        let mut reader = server.client();
        reader.send(&["GET", "key0"]);
        stall.await_call();
        client.ok(line);
        drop(stall);

        assert_eq!(reader.reply(), Value::NullBulk, "{line}");
        assert_eq!(
            (figure(client, "live_bytes") > 0, client.integer("DEBUG COLD CHECK")),
            (is_left, 0),
            "{line}"
        );
    }
}

#[test]
fn a_flush_a_swap_and_the_deletion_of_a_slot_pass_a_write_that_hangs() {
    for (line, is_left) in FLUSHES {
        let Bench { life: Life { client, .. }, disk, .. } = &mut start_for(line);
        client.ok("DEBUG COLD ALWAYS");
        let stall = Stall::new(disk, |call| call.operation == Operation::WriteAt);
        fill(client, 0..20, BYTES);
        stall.await_call();
        assert!(is_cold(client, "key0"));
        client.ok(line);
        assert_eq!(figure(client, "live_bytes") > 0, is_left, "{line}");

        // The late write must neither bring the key back, nor land on newer values.
        fill(client, 200..208, BYTES);
        drop(stall);
        let spilled = figure(client, "spilled_bytes");
        wait_until("the write buffers have been written", || {
            fill(client, 300..350, BYTES);
            figure(client, "spilled_bytes") > spilled + (100 << 10)
        });
        assert_eq!(client.line("GET key0"), Value::NullBulk, "{line}");
        assert_filled(client, 200..208, BYTES);
        assert_eq!((client.integer("DEBUG COLD CHECK"), figure(client, "read_errors")), (0, 0));
        client.ok("FLUSHALL");
        assert_nothing_is_left(client);
    }
}

#[test]
fn a_read_that_hangs_while_its_region_is_compacted_gets_the_value_and_evicts_no_key() {
    let Bench { life: Life { server, client, .. }, disk, .. } =
        &mut with_cold_keys("--maxmemory-policy allkeys-lru");
    // The region of `key0` becomes the emptiest.
    (1..120).for_each(|n| assert_eq!(client.integer(&format!("DEL key{n}")), 1));
    client.ok("DEBUG COLD ALWAYS");

    let stall = Stall::new(disk, is_read);
    let mut reader = server.client();
    std::thread::scope(|scope| {
        scope.spawn(|| assert_filled(&mut reader, 0..1, BYTES));
        stall.await_call();
        // Only this read stays held, so compaction can read the region.
        fail(disk, |_| false);
        compact(client, BYTES, 64 << 10);
        drop(stall);
    });

    assert!(figure(client, "reads") >= 2, "the value is read again at its new address");
    assert_eq!((client.stat("evicted_keys"), figure(client, "read_errors")), (0, 0));
    assert_eq!((client.integer("EXISTS key0"), client.integer("DEBUG COLD CHECK")), (1, 0));
}

#[test]
fn commands_on_keys_expiry_and_eviction_work_while_all_reads_hang() {
    let Bench { life: Life { server, client, .. }, disk, .. } = &mut with_cold_keys("");
    let stall = Stall::new(disk, is_read);
    let mut reader = server.client();
    reader.send(&["GET", "key0"]);
    stall.await_call();

    client.line("PEXPIRE key1 1");
    wait_until("a cold key has expired", || client.stat("expired_keys") == 1);
    client.ok("CONFIG SET maxmemory-policy allkeys-lfu");
    assert!(client.integer("OBJECT FREQ key2") >= 0);
    client.ok("CONFIG SET maxmemory-policy allkeys-lru");

    for (n, line) in (2..).zip(WITHOUT_THE_DISK.split(';')) {
        let key = format!("key{n}");
        let words = Vec::from_iter(line.split(' ').map(|it| if it == "k" { &*key } else { it }));
        client.line("SADD s 1");
        assert_eq!(client.cmd(&words).error(), None, "{line}");
        assert_eq!(figure(client, "reads"), 1, "{line}");
    }

    // The swap has saved the remaining keys from the flush.
    assert!(figure(client, "keys") > 30);
    client.ok("CONFIG SET maxmemory 1");
    wait_until("the cold keys have been evicted", || figure(client, "keys") == 0);
    assert_eq!(figure(client, "reads"), 1);
}
