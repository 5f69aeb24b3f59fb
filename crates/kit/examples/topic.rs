//! Fan-out with a topic: every group receives each message, even if it was offline.

use std::sync::Arc;
use std::time::Duration;

use ochre_kit::{BoxError, Kit};
use tokio::task::JoinSet;
use tokio::time::timeout;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let kit = Kit::embedded().await?;
    let orders = kit.topic::<String>("orders");
    for order in ["tea", "cake"] {
        orders.send(&order.to_owned()).await?;
    }

    let mut workers = JoinSet::new();
    // Two members of the kitchen share its messages; the bookkeeping sees all of them, too.
    for (group, member) in [("kitchen", 1), ("kitchen", 2), ("bookkeeping", 1)] {
        let inbox = orders.inbox(group);
        let handle = move |order: Arc<String>| async move {
            println!("{group} {member}: {order}");
            Ok::<_, BoxError>(())
        };
        workers
            .spawn(async move { timeout(Duration::from_millis(600), inbox.work(1, handle)).await });
    }
    orders.send(&"soup".to_owned()).await?;
    while workers.join_next().await.is_some() {}
    Ok(())
}
