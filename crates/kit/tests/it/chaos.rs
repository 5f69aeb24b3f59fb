//! With `min-sync-replicas`, failovers give no lock a second holder and lose no job: R5.11, R8.1.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use ochre_kit::Kit;
use ochre_testkit::child::signal;
use ochre_testkit::{Server, login};
use tokio::time::sleep;

use crate::groups::{Watched, process, says, until_said};
use crate::{MS, TIMEOUT, until};

/// What the servers have told the users.
#[derive(Default)]
struct Told {
    /// Locks that were granted. They are never released, and never expire during the test.
    locks: RefCell<BTreeSet<u32>>,
    jobs: RefCell<BTreeSet<u32>>,
    is_over: Cell<bool>,
}

/// Sends jobs, and competes for the locks with the highest numbers.
async fn work(kit: Kit, first_job: u32, told: &Told) {
    let queue = kit.queue::<u32>("mail");
    let mut guards = Vec::new();
    for round in (0..).take_while(|_| !told.is_over.get()) {
        if queue.send(&(first_job + round)).await.is_ok() {
            told.jobs.borrow_mut().insert(first_job + round);
        }
        let highest = told.locks.borrow().last().copied().unwrap_or(0);
        // A lock with an unknown outcome may stay taken, so the step varies.
        for number in [highest, highest + 1 + round % 20] {
            let lock = kit.lock(format!("lock:{number}")).lease(10 * TIMEOUT);
            if let Ok(Some(guard)) = lock.try_acquire().await {
                assert!(told.locks.borrow_mut().insert(number), "lock {number} has two holders");
                guards.push(guard);
            }
        }
        sleep(10 * MS).await;
    }
    // The other user may still be trying.
    std::mem::forget(guards);
}

async fn make_progress(told: &Told) {
    let before = told.locks.borrow().len();
    until("locks are granted", async || told.locks.borrow().len() > before + 20).await;
}

/// Makes a server unable to log in at other servers, and closes its link to its primary.
fn cut_links(server: &Server) {
    server.client().line("CONFIG SET masterauth wrong");
    server.client().line("CLIENT KILL TYPE master");
}

/// Waits until one of the servers is a primary, and returns it.
async fn promoted<'a>(servers: &[&'a Server]) -> &'a Server {
    let find = || servers.iter().find(|it| says(it.port(), "ROLE", "master"));
    until("a replica is promoted", async || find().is_some()).await;
    find().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_off_and_killed_primaries_cost_no_lock_and_no_job() {
    let group = Watched::start(1, 2000).await;
    let third = process(&["--replicaof", "127.0.0.1", &group.primary.port().to_string()]);
    let mut servers = vec![&third, &group.replica, &group.primary];
    // A replica refuses the directive while it loads its first snapshot.
    until_said(third.port(), "INFO replication", "master_link_status:up").await;
    for server in &servers {
        assert_eq!(server.client().shown("CONFIG SET min-sync-replicas 1"), "OK");
    }
    until_said(group.sentinels[0].port, "SENTINEL REPLICAS shop", &third.port().to_string()).await;
    let told = Told::default();
    let strike = async {
        make_progress(&told).await;
        // The users still reach the primary, but its stream reaches no replica.
        servers[..2].iter().for_each(|replica| cut_links(replica));
        until_said(group.sentinels[0].port, "SENTINEL FAILOVER shop", "OK").await;
        let second = promoted(&servers[..2]).await;
        for server in &servers {
            server.client().cmd(&["CONFIG", "SET", "masterauth", login(server.port()).unwrap().1]);
        }
        until_said(group.primary.port(), "INFO replication", "master_link_status:up").await;
        make_progress(&told).await;
        signal(second.pid(), "-KILL");
        servers.retain(|server| server.port() != second.port());
        promoted(&servers).await;
        make_progress(&told).await;
        told.is_over.set(true);
    };
    tokio::join!(
        work(group.kit().await, 1_000_000, &told),
        work(group.kit().await, 2_000_000, &told),
        strike
    );
    let mut client = promoted(&servers).await.client();
    let kept = client.shown("LRANGE mail 0 -1");
    assert_eq!(told.jobs.borrow().iter().find(|job| !kept.contains(&job.to_string())), None);
    for number in told.locks.borrow().iter() {
        assert_eq!(client.integer(&format!("EXISTS lock:{number}")), 1, "lock {number} is lost");
    }
}
