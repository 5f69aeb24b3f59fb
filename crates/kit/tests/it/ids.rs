//! Unique ids: R8.7.

use crate::{connect, start};

#[tokio::test]
async fn ids_stay_unique_after_the_counter_is_lost() {
    let (server, kit) = start().await;
    let sources = [kit.ids("order"), connect(&server).await.ids("order")];
    let mut ranges = Vec::new();
    let mut client = server.client();
    for round in 0..6 {
        let ids = &sources[round % 2];
        for _ in 0..700 {
            ranges.push(ids.next().await.map(|id| id..id + 1).unwrap());
        }
        ranges.push(ids.reserve(100_000).await.unwrap());
        client.line("FLUSHALL");
    }
    ranges.sort_by_key(|range| range.start);
    assert!(ranges.windows(2).all(|pair| pair[0].end <= pair[1].start));
    assert!(sources[0].reserve(u32::MAX).await.is_err());
}
