//! Servers that are down, silent or out of step: R8.1.

use ochre_kit::{Kit, Lock};
use ochre_server::Ochre;
use ochre_testkit::child::signal;
use ochre_testkit::free_port;
use redis::ConnectionAddr;
use redis::cluster::ClusterClientBuilder;
use redis::sentinel::{SentinelClientBuilder, SentinelServerType};
use tokio::time::{Instant, sleep};

use crate::groups::{kit_of, process, url};
use crate::{MS, soon};

#[tokio::test]
async fn a_kit_is_made_while_its_server_is_down() {
    let port = free_port();
    let kit = Kit::connect(&format!("redis://:sesame@127.0.0.1:{port}")).await.unwrap();
    let error = kit.lock("job").wait(200 * MS).acquire().await.unwrap_err().to_string();
    assert!(error.contains("job") && error.contains(&port.to_string()), "{error}");
    let _server = process(&["--port", &port.to_string(), "--requirepass", "sesame"]);
    soon(kit.lock("job").acquire()).await.unwrap().release().await.unwrap();

    let nowhere = free_port();
    Kit::open(ClusterClientBuilder::new([("127.0.0.1", nowhere)])).await.unwrap();
    let sentinels = [ConnectionAddr::Tcp("127.0.0.1".into(), nowhere)];
    let sentinels = SentinelClientBuilder::new(sentinels, "shop", SentinelServerType::Master);
    Kit::open(sentinels.unwrap()).await.unwrap();
}

#[tokio::test]
async fn a_limiter_waits_once_for_a_server_that_is_down() {
    let port = free_port();
    let kit = Kit::connect(&format!("redis://:sesame@127.0.0.1:{port}")).await.unwrap();
    let limiter = kit.limiter("api", ochre_kit::Quota::per_hour(5));
    limiter.take("user").await.unwrap_err();
    let began = Instant::now();
    for _ in 0..10 {
        limiter.take("user").await.unwrap_err();
    }
    assert!(began.elapsed() < 2000 * MS, "{:?}", began.elapsed());
    let _server = process(&["--port", &port.to_string(), "--requirepass", "sesame"]);
    soon(async {
        while limiter.take("user").await.is_err() {
            sleep(10 * MS).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_wrong_password_fails_at_once() {
    let server = process(&[]);
    for url in
        [url(&server).replace("sesame", "wrong"), format!("redis://127.0.0.1:{}", server.port())]
    {
        let error = Kit::connect(&url).await.unwrap_err().to_string();
        assert!(error.contains(&server.port().to_string()) && !error.contains("wrong@"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redlock_survives_a_silent_server() {
    let servers = [(); 3].map(|()| process(&[]));
    let mut kits = Vec::new();
    for server in &servers {
        kits.push(kit_of(server).await);
    }
    let lock = Lock::redlock(&kits, "job").lease(1500 * MS);
    let guard = soon(lock.acquire()).await.unwrap();
    signal(servers[0].pid(), "-STOP");
    sleep(4000 * MS).await;
    assert!(guard.is_held());
    guard.release().await.unwrap();
    kits[0] = kit_of(&servers[0]).await;
    Lock::redlock(&kits, "job").lease(1500 * MS).acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn redlock_tokens_grow_although_one_clock_is_ahead() {
    let mut servers = Vec::from([(); 3].map(|()| Ochre::start().unwrap()));
    let mut kits = Vec::new();
    for server in &servers {
        kits.push(Kit::connect(server.url()).await.unwrap());
    }
    servers[2].advance(600_000 * MS);
    let lock = Lock::redlock(&kits, "job");
    let guard = lock.acquire().await.unwrap();
    let first = guard.token();
    guard.release().await.unwrap();
    servers.truncate(2);
    for server in &servers {
        server.advance(300_000 * MS);
    }
    assert!(lock.acquire().await.unwrap().token() > first);
}

#[tokio::test]
async fn the_waiting_time_covers_a_silent_server() {
    let server = process(&[]);
    let kit = kit_of(&server).await;
    signal(server.pid(), "-STOP");
    // With a paused clock, the times are exact on any machine.
    tokio::time::pause();
    let three = [kit.clone(), kit.clone(), kit.clone()];
    let both = Lock::all([kit.lock("a"), kit.lock("b")]);
    for lock in [kit.lock("a"), kit.fair_lock("a"), Lock::redlock(&three, "a"), both] {
        let started = Instant::now();
        assert!(lock.wait(200 * MS).acquire().await.is_err());
        assert!(started.elapsed() <= 210 * MS, "{:?}", started.elapsed());
    }
}
