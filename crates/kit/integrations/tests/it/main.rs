//! Tests of the kit with SQLite, PostgreSQL and axum, each against an embedded server of its own.
//!
//! Run them with `cargo test -p ochre-kit-integrations --features databases`. PostgreSQL must be installed.
#![cfg(feature = "databases")]
#![expect(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod database;
#[path = "../../examples/logical_replication/follow.rs"]
mod follow;
mod layer;

use std::time::Duration;

use ochre_kit::Kit;
use ochre_server::Ochre;

/// Timeout for conditions that a test waits for.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn connect(server: &Ochre) -> Kit {
    Kit::connect(&format!("redis://127.0.0.1:{}", server.port().unwrap())).await.unwrap()
}

async fn start() -> (Ochre, Kit) {
    let server = Ochre::start().unwrap();
    let kit = connect(&server).await;
    (server, kit)
}

/// Fails the test when the future takes too long.
async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("it takes too long")
}
