//! Tests of the kit through its public API, each against a server of its own.
//!
//! With `OCHRE_TIER=full`, `OCHRE_KIT_SERVER` chooses a peer: `redis7`, `valkey9` or `redis8`.
//! Otherwise Ochre runs in this process.
#![expect(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod cache;
mod chaos;
mod database;
mod edges;
mod errors;
mod failover;
mod functions;
mod groups;
mod ids;
mod latch;
mod limit;
mod lock;
mod lock_line;
mod metrics;
mod once;
mod outage;
mod queue;
mod redlock;
mod server;
mod settings;
mod shard;
mod tls;
mod topology;

use std::future::Future;
use std::time::Duration;

use ochre_kit::Kit;
use server::Server;

const MS: Duration = Duration::from_millis(1);

/// Timeout for conditions that a test waits for.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn connect(server: &Server) -> Kit {
    match Kit::connect(&server.url()).await {
        Ok(kit) => kit,
        Err(error) => panic!("cannot connect: {error}"),
    }
}

async fn start() -> (Server, Kit) {
    let server = Server::start();
    let kit = connect(&server).await;
    (server, kit)
}

/// Fails the test when the future takes too long.
async fn soon<T>(future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, future).await {
        Ok(done) => done,
        Err(_) => panic!("it takes too long"),
    }
}

/// Waits until a condition holds.
async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let start = tokio::time::Instant::now();
    while !holds().await {
        assert!(start.elapsed() < TIMEOUT, "it takes too long until {what}");
        tokio::time::sleep(20 * MS).await;
    }
}

/// Waits until the server answers a command as expected.
async fn until_shown(server: &Server, command: &str, expected: &str) {
    let mut client = server.client();
    let start = tokio::time::Instant::now();
    loop {
        let shown = client.shown(command);
        if shown == expected {
            return;
        }
        assert!(start.elapsed() < TIMEOUT, "{command}: {shown} instead of {expected}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Waits until the server answers a command with this integer.
async fn until_count(server: &Server, command: &str, expected: i64) {
    until_shown(server, command, &format!("(int) {expected}")).await;
}
