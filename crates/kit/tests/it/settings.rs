//! The settings of a kit: its key prefix and its reply timeout.

use std::io;

use ochre_kit::{Kit, Quota};
use ochre_testkit::child::signal;
use tokio::time::Instant;

use crate::groups::{process, url};
use crate::server::Server;
use crate::{MS, soon};

/// The user has no right to anything but the prefix, and data lies under the lock's name.
#[tokio::test]
async fn everything_stays_under_the_prefix() {
    let server = Server::start();
    let mut client = server.client();
    client.line("ACL SETUSER shop on >secret ~shop:* &shop:* +@all -@admin -@dangerous");
    client.line("MSET stock:42 5 shop:stock:42 5");
    let url = server.url().replace("//", "//shop:secret@");
    let kit = Kit::builder().prefix("shop:").connect(&url).await.unwrap();
    for lock in [kit.lock("stock:42"), kit.fair_lock("stock:42")] {
        lock.acquire().await.unwrap().release().await.unwrap();
    }
    let queue = kit.queue::<u32>("stock:42");
    let topic = kit.topic::<u32>("stock:42");
    queue.send(&1).await.unwrap();
    topic.send(&2).await.unwrap();
    for inbox in [queue.inbox(), topic.inbox("audit")] {
        soon(inbox.clone().tries(1).take()).await.unwrap().retry_in(MS).await.unwrap();
        soon(inbox.dead_letters().take()).await.unwrap().done().await.unwrap();
    }
    assert!(kit.limiter("api", Quota::per_hour(1)).take(1).await.unwrap().allowed);
    kit.latch("ready", 1).count_down().await.unwrap();
    kit.ids("order").next().await.unwrap();
    kit.once("pay").run(1, async || Ok::<_, io::Error>(())).await.unwrap().unwrap();
    let cache = kit.cache("user", async |id: u8| Ok::<_, io::Error>(Some(id)));
    let cache = cache.known_keys(|| futures_util::stream::iter([1])).build();
    assert!(cache.get(&1).await.unwrap().is_some() && cache.get(&2).await.unwrap().is_none());
    cache.invalidate(&1).await.unwrap();
    let denied = client.shown("ACL LOG");
    assert!(!denied.contains("\"key\"") && !denied.contains("\"channel\""), "{denied}");
    assert_eq!(client.shown("MGET stock:42 shop:stock:42"), "[\"5\", \"5\"]");
}

#[tokio::test]
async fn the_reply_timeout_limits_every_call() {
    let server = process(&[]);
    let kit = Kit::builder().reply_timeout(10_000 * MS).connect(&url(&server)).await.unwrap();
    let guard = kit.lock("held").lease(3_600_000 * MS).acquire().await.unwrap();
    kit.ping().await.unwrap();
    // Jobs have a connection of their own.
    kit.queue("mail").send(&0).await.unwrap();
    signal(server.pid(), "-STOP");
    // With a paused clock, the times are exact on any machine.
    tokio::time::pause();
    let started = Instant::now();
    let within = |seconds: u32, error: ochre_kit::Error| {
        assert!(error.is_transient() && error.is_outcome_unknown(), "{error}");
        let elapsed = started.elapsed();
        assert!(
            elapsed > (seconds - 1) * 1000 * MS && elapsed < seconds * 1001 * MS,
            "{elapsed:?}: {error}"
        );
    };
    tokio::join!(
        async { within(20, kit.limiter("api", Quota::per_hour(1)).take(1).await.unwrap_err()) },
        async { within(30, kit.lock("job").try_acquire().await.unwrap_err()) },
        async { within(30, guard.release().await.unwrap_err()) },
        async { within(50, kit.queue("mail").send(&1).await.unwrap_err()) },
    );
    let unsent = kit.queue("mail").send(&1).await.unwrap_err();
    assert!(!unsent.is_outcome_unknown(), "{unsent}");
    assert!(kit.ping().await.is_err());
}
