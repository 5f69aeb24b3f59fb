//! Leader election among processes, with a successor when the leader dies.
//!
//! The leader is the process that has a lock. `run` stops its work as soon as the lock is lost, so
//! that two leaders never overlap beyond the next await point.

use std::time::Duration;

use ochre_kit::Kit;
use tokio::time::{sleep, timeout};

#[tokio::main]
async fn main() -> ochre_kit::Result<()> {
    // Each task simulates a process.
    let mut nodes = Vec::new();
    for node in 1..=3 {
        let kit = Kit::embedded().await?;
        nodes.push(tokio::spawn(async move { stand_for_election(&kit, node).await }));
    }
    for node in nodes {
        if let Ok(ended) = node.await {
            ended?;
        }
    }
    Ok(())
}

async fn stand_for_election(kit: &Kit, node: u32) -> ochre_kit::Result<()> {
    let seat =
        kit.fair_lock("leader").lease(Duration::from_secs(2)).wait(Duration::from_secs(3600));
    let guard = seat.acquire().await?;
    println!("Node {node} leads, in term {}.", guard.token());
    // The leader resigns after a while, so that the example ends.
    let term = timeout(Duration::from_millis(700), guard.run(lead(node))).await;
    println!(
        "Node {node} resigns{}.",
        if let Ok(Err(_)) = term { ": its lock was lost" } else { "" }
    );
    guard.release().await
}

async fn lead(node: u32) {
    loop {
        println!("  node {node} does what only one may do");
        sleep(Duration::from_millis(300)).await;
    }
}
