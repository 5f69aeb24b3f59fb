//! Sharding over independent servers: R8.6.

use ochre_kit::{Rendezvous, Shards};

use crate::server::Server;
use crate::start;

#[tokio::test]
async fn a_key_stays_on_its_server() {
    let (one, first) = start().await;
    let (two, second) = start().await;
    let shards = Shards::new(vec![first, second], Rendezvous::new(2));
    let mut guards = Vec::new();
    for user in 0..20 {
        let name = format!("user:{user}");
        guards.push(shards.of(&name).lock(&name).acquire().await.unwrap());
        assert!(shards.of(&name).lock(&name).try_acquire().await.unwrap().is_none());
    }
    let locks = |server: &Server| server.client().integer("DBSIZE") / 2;
    assert_eq!(locks(&one) + locks(&two), 20);
    assert!(locks(&one) > 0 && locks(&two) > 0);
}
