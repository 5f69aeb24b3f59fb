//! 10,000 readers of a value that is not cached make one query (缓存击穿).
//!
//! A naive cache sends every reader to the database on a miss. Here one task across all processes
//! loads the value, and the others wait for its result.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ochre_kit::{BoxError, Kit};
use tokio::task::JoinSet;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let queries = Arc::new(AtomicU32::new(0));
    // Two kits simulate two processes.
    let mut caches = Vec::new();
    for _ in 0..2 {
        let queries = queries.clone();
        let load = move |id: u32| {
            queries.fetch_add(1, Ordering::SeqCst);
            async move {
                tokio::time::sleep(Duration::from_millis(200)).await;
                Ok::<_, io::Error>(Some(format!("article {id}")))
            }
        };
        caches.push(Kit::embedded().await?.cache("article", load).build());
    }

    let started = tokio::time::Instant::now();
    let mut readers = JoinSet::new();
    for reader in 0..10_000 {
        let cache = caches[reader % 2].clone();
        readers.spawn(async move { cache.get(&1).await });
    }
    while let Some(read) = readers.join_next().await {
        read??;
    }
    let queries = queries.load(Ordering::SeqCst);
    println!("10,000 readers, {queries} query, {:.0?}", started.elapsed());
    Ok(())
}
