//! A payment that is charged once, although its request arrives three times.

use ochre_kit::{BoxError, Kit};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let kit = Kit::embedded().await?;
    let order = kit.ids("order").next().await?;
    let payments = kit.once("payment");
    for request in 1..=3 {
        let receipt = payments.run(order, || charge(order)).await??;
        println!("request {request}: {receipt}");
    }
    Ok(())
}

async fn charge(order: u64) -> std::io::Result<String> {
    println!("charging the card for order {order}");
    Ok(format!("receipt for order {order}"))
}
