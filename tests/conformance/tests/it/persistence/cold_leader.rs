//! With `group-peers`, a leader whose file of `maxdisk` fails steps down for a healthy member: R3.8, R5.12.

use ochre_disk::testing::{Operation, TestDisk};
use ochre_testkit::raw::{wait_for, wait_until};

use super::cold_disk::BYTES;
use super::machine::{Life, Machine, fail};
use crate::keys::cold::{assert_filled, fill};
use crate::replication::group::await_whole;

fn leads(life: &Life) -> bool {
    life.server.client().info("replication", "sync_state") == "leader"
}

/// The leader first waits for `sync-timeout`, in case that the disk recovers.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_leader_whose_file_cannot_be_written_steps_down_and_no_write_is_lost() {
    let machines = [(); 3].map(|()| Machine::new("--maxmemory 1gb --maxdisk 1mb"));
    let peers = machines.each_ref().map(|it| format!("127.0.0.1:{}", it.port)).join(" ");
    let options = format!("--repl-diskless-sync-delay 0 --group-peers {peers}");
    let disks = machines.each_ref().map(|it| TestDisk::new(it.empty_image()));
    let lives = [0, 1, 2].map(|at| machines[at].start(&disks[at], &options));

    let old = wait_for("a node leads", || lives.iter().position(leads));
    let client = &mut lives[old].server.client();
    await_whole(client);

    // The AOF is only appended to, so it still works. The values exceed all write buffers.
    fail(&disks[old], |call| call.operation == Operation::WriteAt);
    client.ok("DEBUG COLD ALWAYS");
    fill(client, 0..60, BYTES);

    let new = wait_for("another node leads", || (0..3).find(|&at| at != old && leads(&lives[at])));
    wait_until("the log says why", || {
        lives[old].server.log().contains("because its file of maxdisk cannot be written")
    });
    assert!(!leads(&lives[old]));

    let client = &mut lives[new].server.client();
    fill(client, 60..70, BYTES);
    assert_filled(client, 0..70, BYTES);
}
