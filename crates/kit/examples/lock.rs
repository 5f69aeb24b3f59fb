//! One job at a time across all processes: a lock that is renewed while the work continues (看门狗).
//!
//! A lock with a fixed time to live is too short on the day the work is slow, and too long when its holder
//! dies. This one has a short lease that is renewed as long as the guard lives.

use std::time::Duration;

use ochre_kit::{Error, Kit};
use tokio::time::sleep;

#[tokio::main]
async fn main() -> ochre_kit::Result<()> {
    let kit = Kit::embedded().await?;
    let lock = kit.lock("report:monthly").lease(Duration::from_millis(900));

    let guard = lock.acquire().await?;
    println!("This process has the lock.");
    match lock.try_acquire().await? {
        Some(_) => println!("A second holder: this must not happen!"),
        None => println!("A second caller finds it taken."),
    }

    // The work outlasts the lease. If the lock were lost, the work would be stopped.
    let pages = guard.run(write_report()).await?;
    println!("The report has {pages} pages.");

    match guard.release().await {
        Ok(()) => println!("The lock was held all the time."),
        Err(Error::Lost) => println!("Somebody else may have worked at the same time: roll back."),
        Err(error) => return Err(error),
    }
    Ok(())
}

async fn write_report() -> u32 {
    sleep(Duration::from_secs(2)).await;
    12
}
