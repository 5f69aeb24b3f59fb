//! A cache that is warm before the first reader comes (预热), with progress.
//!
//! The keys are the most frequent ones in yesterday's log. `warm` consumes them at the source's
//! pace, so a progress bar around the iterator is accurate.

use std::io;
use std::time::Duration;

use ochre_kit::{BoxError, HotKeys, Kit};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut hot = HotKeys::new(200);
    for line in 0..100_000u32 {
        // A log in which small numbers are frequent.
        hot.record(&(line.wrapping_mul(2_654_435_761) % (1 + line % 1000)));
    }
    let keys: Vec<u32> = hot.top().into_iter().map(|(key, _)| key).collect();
    println!("The log's most frequent articles: {:?} ...", &keys[..5]);

    let load = |id: u32| async move {
        tokio::time::sleep(Duration::from_millis(50)).await;
        Ok::<_, io::Error>(Some(format!("article {id}")))
    };
    let articles = Kit::embedded().await?.cache("article", load).loads(20).build();

    let total = keys.len();
    let with_progress = keys.into_iter().enumerate().map(|(done, key)| {
        if done % 50 == 0 {
            println!("  {done} of {total}");
        }
        key
    });
    println!("{:?}", articles.warm(with_progress).await);
    Ok(())
}
