//! Shards keys across independent servers, and shows how many move when a server is added.

use ochre_kit::{Kit, Modulo, Placement, Rendezvous, Ring, Shards, Slots, moved};

#[tokio::main]
async fn main() -> ochre_kit::Result<()> {
    println!("Keys that move when 4 servers become 5:");
    let show = |name, share: f64| println!("  {name:<11} {:>3.0} %", share * 100.0);
    show("modulo", moved(&Modulo::new(4), &Modulo::new(5)));
    show("ring", moved(&Ring::new(4), &Ring::new(5)));
    show("rendezvous", moved(&Rendezvous::new(4), &Rendezvous::new(5)));
    show("slots", moved(&Slots::new(4), &Slots::new(5)));

    // Here all shards are one server; in production each kit connects to another one.
    let kits = vec![Kit::embedded().await?, Kit::embedded().await?, Kit::embedded().await?];
    let by = Rendezvous::new(kits.len());
    for user in ["ann", "bob", "eve", "mia", "tom"] {
        println!("{user} is on server {}", by.place(user.as_bytes()));
    }
    let shards = Shards::new(kits, by);
    let guard = shards.of("ann").lock("ann").acquire().await?;
    guard.release().await
}
