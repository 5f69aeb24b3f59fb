//! A lock that survives the loss of a server: held by a majority of five independent ones
//! (Redlock).
//!
//! On a primary with replicas, a failover may lose the last locks, since replication is
//! asynchronous. Independent servers fail independently. The price is one message to each of them.

use ochre_kit::{BoxError, Kit, Lock};
use ochre_server::Ochre;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut servers = Vec::new();
    let mut kits = Vec::new();
    for _ in 0..5 {
        let server = Ochre::start()?;
        kits.push(Kit::connect(server.url()).await?);
        servers.push(server);
    }
    let lock = Lock::redlock(&kits, "payroll");
    let guard = lock.acquire().await?;
    println!("Held, with token {}.", guard.token());

    servers.truncate(3);
    println!("Two servers are gone. Still held: {}", guard.is_held());
    guard.release().await?;
    println!("Taken again on the other three, with token {}.", lock.acquire().await?.token());

    servers.truncate(2);
    match lock.acquire().await {
        Ok(_) => println!("Two of five grant it: this must not happen!"),
        Err(error) => println!("With three gone: {error}"),
    }
    Ok(())
}
