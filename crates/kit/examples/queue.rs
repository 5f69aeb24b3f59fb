//! Jobs that survive their workers: delayed, repeated, tried again, and kept as dead letters.
//!
//! A worker that takes a job with a plain pop and dies has lost it. Here the job stays on the
//! server until it is done, and is redelivered if its worker stops responding.

use std::sync::Arc;
use std::time::Duration;

use ochre_kit::{BoxError, Kit};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

#[derive(Debug, Serialize, Deserialize)]
struct Mail {
    to: String,
}

async fn deliver(mail: Arc<Mail>) -> Result<(), BoxError> {
    if mail.to.contains('@') {
        println!("  sent to {}", mail.to);
        return Ok(());
    }
    println!("  {} is no address", mail.to);
    Err("no address".into())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let kit = Kit::embedded().await?;
    let mails = kit.queue::<Mail>("mail");
    let mail = |to: &str| Mail { to: to.to_owned() };
    mails.send(&mail("ann@example.org")).await?;
    mails.send(&mail("bob")).await?;
    mails.send_in(Duration::from_millis(500), &mail("later@example.org")).await?;
    mails.repeat("digest", Duration::from_millis(400), &mail("digest@example.org")).await?;

    let inbox = mails.inbox().tries(2);
    // Ctrl-C would end the worker the same way: unfinished jobs are redelivered.
    drop(timeout(Duration::from_millis(1500), inbox.work(4, deliver)).await);

    let letter = inbox.dead_letters().take().await?;
    println!("A dead letter: {:?}", *letter);
    letter.done().await?;
    mails.repeat("digest", Duration::ZERO, &mail("")).await?;
    sleep(Duration::from_millis(10)).await;
    Ok(())
}
