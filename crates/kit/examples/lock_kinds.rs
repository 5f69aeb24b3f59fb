//! The other kinds of lock: re-entrant, read/write, semaphore, striped (分段锁), multi and latch.

use ochre_kit::{Kit, Lock};

#[tokio::main]
async fn main() -> ochre_kit::Result<()> {
    let kit = Kit::embedded().await?;

    let order = kit.lock("order:7").owner("request-1");
    let _outer = order.acquire().await?;
    report("The same owner again", &order).await?;

    let _reader = kit.read_lock("prices").acquire().await?;
    report("A second reader", &kit.read_lock("prices")).await?;
    report("A writer beside a reader", &kit.write_lock("prices")).await?;

    let printers = kit.semaphore("printers", 2);
    let _both = (printers.acquire().await?, printers.acquire().await?);
    report("A third user of two printers", &printers).await?;

    // Any number of users share 64 locks.
    let _ann = kit.striped_lock("user", 64, "ann").acquire().await?;
    report("The same user again", &kit.striped_lock("user", 64, "ann")).await?;
    report("Another user", &kit.striped_lock("user", 64, "bob")).await?;

    // The order of the list does not matter, so opposite transfers cannot deadlock.
    let _transfer = Lock::all([kit.lock("account:2"), kit.lock("account:1")]).acquire().await?;
    report("One account during a transfer", &kit.lock("account:1")).await?;

    let ready = kit.latch("ready", 2);
    tokio::try_join!(ready.wait(), ready.count_down(), ready.count_down())?;
    println!("The latch opened after two count-downs.");
    Ok(())
}

async fn report(who: &str, lock: &Lock) -> ochre_kit::Result<()> {
    let is_granted = lock.try_acquire().await?.is_some();
    println!("{who}: {}", if is_granted { "granted" } else { "has to wait" });
    Ok(())
}
