//! Ten times `maxmemory` stays within the container in every role: R3.8.
//!
//! `ulimit -m` stands in for the container, as in [`super::pressure`].

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Server, TempDir, Value, tier};

use super::pressure::{MB, assert_peak_below, container};
use crate::keys::cold::{assert_filled, cold_dir, figure, fill, options, pipeline, value};
use crate::support::reply_text;

/// The container that the documentation gives for a `maxmemory` of 16 MB.
const CONTAINER: u64 = 38 * MB;

fn start(dir: &TempDir, more: &str) -> Server {
    let more = format!("--maxmemory 16mb --maxdisk 320mb --repl-diskless-sync-delay 0 {more}");
    container(CONTAINER, &options(dir, &more))
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_fill_a_snapshot_a_replica_and_a_load_of_ten_times_the_memory_keep_the_limit() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    for (count, bytes) in [(160_000, 1000), (640, 250_000)] {
        let dir = cold_dir();
        let primary = start(&dir, "");
        std::thread::scope(|scope| {
            for part in 0..4 {
                let mut writer = primary.client();
                scope.spawn(move || {
                    fill(&mut writer, part * count / 4..(part + 1) * count / 4, bytes);
                });
            }
        });
        let client = &mut primary.client();
        assert!(figure(client, "keys") as usize > count * 9 / 10);

        let replica = start(&dir, "");
        let copy = &mut replica.client();
        copy.follow(primary.port());
        copy.await_link();
        fill(client, 0..count / 4, bytes);
        wait_until("the replica has caught up", || copy.repl_offset() == client.repl_offset());
        assert_filled(copy, 0..count, bytes);

        client.ok("DEBUG RELOAD");
        assert_eq!(client.line("DBSIZE"), Value::Integer(count as i64));
        assert_filled(client, 0..count / 8, bytes);
        [primary, replica].iter().for_each(|server| assert_peak_below(server, CONTAINER));
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_script_changes_more_than_fits_and_so_do_its_replica_and_its_aof() {
    const SCRIPT: &str =
        "for n = 0, 599 do redis.call('SETRANGE', 'key' .. n, 0, 'new') end return 1";
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let dir = cold_dir();
    let aof =
        format!("--appendonly yes --auto-aof-rewrite-percentage 0 --dir {}", dir.path().display());
    let mut primary = start(&dir, &aof);
    let client = &mut primary.client();
    fill(client, 0..600, 100_000);
    let replica = start(&dir, "");
    let copy = &mut replica.client();
    copy.follow(primary.port());
    copy.await_link();

    assert_eq!(client.cmd(&["EVAL", SCRIPT, "0"]), Value::Integer(1));
    wait_until("the replica has caught up", || copy.repl_offset() == client.repl_offset());
    let digest = client.digest();
    assert_eq!((copy.digest(), client.stat("sync_full")), (digest.clone(), 1));
    assert_peak_below(&primary, CONTAINER);
    assert_peak_below(&replica, CONTAINER);

    primary.kill();
    let restarted = start(&dir, &aof);
    let client = &mut restarted.client();
    wait_until("it has loaded", || client.line("DBSIZE").error().is_none());
    assert_eq!(client.digest(), digest);
    assert_peak_below(&restarted, CONTAINER);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn the_deletion_of_half_of_the_slots_and_the_compaction_after_it_keep_the_limit() {
    const KEYS: usize = 160_000;
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    // The keys almost fill the share of the file that values may have.
    let dir = cold_dir();
    let server = start(&dir, "--cluster-enabled yes --maxdisk 224mb");
    let client = &mut server.client();
    client.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    wait_until("it serves", || {
        reply_text(client, &["CLUSTER", "INFO"]).contains("cluster_state:ok")
    });
    fill(client, 0..KEYS, 1000);

    let flush = |slot: usize| vec!["CLUSTER".into(), "FLUSHSLOT".into(), slot.to_string()];
    pipeline(client, 0..8192, flush, |_, reply| assert_eq!(reply.error(), None));
    let dropped = KEYS - client.integer("DBSIZE") as usize;
    assert!(dropped.abs_diff(KEYS / 2) < KEYS / 100, "{dropped}");

    // Each region is half dead, so only compaction makes room for as many new keys.
    fill(client, KEYS..KEYS + dropped, 1000);
    assert!(figure(client, "compacted_bytes") > 0);
    let is_kept = |n, reply: Value| {
        assert!(
            reply == Value::NullBulk || reply.bytes() == Some(value(n, 1000).as_bytes()),
            "key{n}"
        );
    };
    pipeline(client, 0..KEYS / 8, |n| vec!["GET".into(), format!("key{n}")], is_kept);
    assert_eq!((client.integer("DBSIZE"), figure(client, "read_errors")), (KEYS as i64, 0));
    assert_peak_below(&server, CONTAINER);
}
