//! Fencing tokens: a holder paused for longer than its lease still assumes that it has the lock.
//! The data store must refuse its writes.
//!
//! No lock service can stop a process that sleeps between "I have the lock" and "write": only the
//! data store can. Each grant has a token that is higher than all before it; the data keeps the
//! token of its last write and refuses lower ones. In SQL: `UPDATE stock SET quantity = ?2, token =
//! ?1 WHERE id = ?3 AND token <= ?1`.

use std::time::Duration;

use ochre_kit::Kit;

/// A row that stores the token of its last write.
#[derive(Debug, Default)]
struct Stock {
    left: u32,
    token: u64,
}

impl Stock {
    fn write(&mut self, left: u32, token: u64) -> bool {
        let is_current = token >= self.token;
        if is_current {
            *self = Stock { left, token };
        }
        is_current
    }
}

#[tokio::main]
async fn main() -> ochre_kit::Result<()> {
    let kit = Kit::embedded().await?;
    let mut stock = Stock { left: 10, token: 0 };

    // Simulate a paused process by not renewing its lease.
    let lock = kit.lock("stock:42").lease(Duration::from_millis(200)).at_most(Duration::ZERO);
    let paused = lock.acquire().await?;
    let seen_by_paused = stock.left;
    paused.lost().await;

    let next = lock.acquire().await?;
    println!("The next holder sells one: accepted = {}", stock.write(stock.left - 1, next.token()));

    let is_accepted = stock.write(seen_by_paused - 1, paused.token());
    println!("The paused one wakes up and sells one, too: accepted = {is_accepted}");
    println!("Left: {}, with token {}", stock.left, stock.token);
    Ok(())
}
