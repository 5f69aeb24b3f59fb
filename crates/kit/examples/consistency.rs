//! Keeping cache and database consistent (双写一致性): deleting the cached value after a write is not
//! enough.
//!
//! A reader may have read the old row before the write, and store it after the delete; then all
//! readers get the old row until it expires. This example makes that happen with plain commands,
//! and shows that `update` rules it out: a load whose lease was revoked stores nothing.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ochre_kit::{BoxError, Kit};
use tokio::time::sleep;

/// A simulated row. A query reads it immediately and returns 100 ms later.
#[derive(Clone, Default)]
struct Price(Arc<AtomicU32>);

impl Price {
    async fn query(self) -> io::Result<Option<u32>> {
        let price = self.0.load(Ordering::SeqCst);
        sleep(Duration::from_millis(100)).await;
        Ok(Some(price))
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    // Manual caching: a reader queries and stores on a miss, and a writer updates and deletes.
    let row = Price::default();
    let cached = Arc::new(std::sync::Mutex::new(None));
    let reader_row = row.clone();
    let reader_cache = cached.clone();
    let reader = tokio::spawn(async move {
        let price = reader_row.query().await.ok().flatten();
        if let Ok(mut cached) = reader_cache.lock() {
            *cached = price;
        }
    });
    sleep(Duration::from_millis(50)).await;
    row.0.store(99, Ordering::SeqCst);
    if let Ok(mut cached) = cached.lock() {
        *cached = None;
    }
    reader.await?;
    println!(
        "By hand: the row says 99, the cache says {:?}, until it expires",
        cached.lock().ok().and_then(|c| *c)
    );

    // The same race with the kit.
    let row = Price::default();
    let source = row.clone();
    let prices =
        Kit::embedded().await?.cache("price", move |_: u32| source.clone().query()).build();
    let reader = tokio::spawn({
        let prices = prices.clone();
        async move { prices.get(&1).await }
    });
    sleep(Duration::from_millis(50)).await;
    let write = || async {
        row.0.store(99, Ordering::SeqCst);
        Ok::<_, io::Error>(())
    };
    prices.update(&1, write).await?;
    println!("With update: the row says 99, the cache says {:?}", prices.get(&1).await?);
    println!("The reader that came before the write got {:?}", reader.await??);
    Ok(())
}
