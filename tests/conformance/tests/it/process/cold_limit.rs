//! Ten times `maxmemory` stays within the container in every role: R3.8.
//!
//! `ulimit -m` stands in for the container, as in [`super::pressure`].

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Server, TempDir, Value, tier};

use super::pressure::{MB, assert_peak_below, container};
use crate::keys::cold::{assert_filled, cold_dir, figure, fill, options};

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
