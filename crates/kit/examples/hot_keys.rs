//! Finding hot keys (热点数据) with the cache's own counters.

use std::io;

use ochre_kit::{BoxError, Kit};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let load = |id: u64| async move { Ok::<_, io::Error>(Some(id * 10)) };
    let prices = Kit::embedded().await?.cache("price", load).build();
    for read in 0..20_000u64 {
        // One read in two asks for article 7.
        let id = if read % 2 == 0 { 7 } else { read % 1009 };
        prices.get(&id).await?;
    }
    for (id, reads) in prices.hot_keys(3) {
        println!("article {id}: {reads} reads");
    }
    println!("{:?}", prices.stats());
    Ok(())
}
