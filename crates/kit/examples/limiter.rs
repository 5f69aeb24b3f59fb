//! Limits logins to five attempts per minute across all processes (限流).
//!
//! Separate INCR and EXPIRE commands are not atomic, and a fixed window allows twice the limit
//! around its boundary. The kit uses one atomic script and the server's clock.

use std::time::Duration;

use ochre_kit::{Algorithm, Kit, Quota};

#[tokio::main]
async fn main() -> ochre_kit::Result<()> {
    let kit = Kit::embedded().await?;

    let logins = kit.limiter("login", Quota::per_minute(5));
    for attempt in 1..=6 {
        let turn = logins.take("10.0.0.7").await?;
        if turn.allowed {
            println!("Attempt {attempt}: allowed, {} left", turn.remaining);
        } else {
            println!("Attempt {attempt}: refused, again in {:.1?}", turn.retry_after);
        }
    }

    println!("A leaky bucket spaces its callers:");
    let quota = Quota::new(10, Duration::from_secs(1)).algorithm(Algorithm::LeakyBucket);
    let mails = kit.limiter("mail", quota);
    let started = tokio::time::Instant::now();
    for mail in 1..=5 {
        mails.wait("smtp").await?;
        println!("  mail {mail} leaves after {:.0?}", started.elapsed());
    }
    Ok(())
}
