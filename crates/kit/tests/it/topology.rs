//! The kit with sentinels and on a cluster.

use std::fs;
use std::io;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ochre_kit::{Kit, Quota};
use ochre_testkit::{Client, Folder, NO_PASSWORD, Server, free_port, line};
use redis::ConnectionAddr;
use redis::cluster::ClusterClientBuilder;
use redis::sentinel::{SentinelClientBuilder, SentinelServerType};
use tokio::time::sleep;

use crate::database::{self, Users};
use crate::server::program;
use crate::{PATIENCE, soon};

const MS: Duration = Duration::from_millis(1);

/// Three nodes, each with a third of the slots.
async fn cluster() -> Vec<Server> {
    let nodes: Vec<(Server, u16)> = (0..3)
        .map(|_| {
            let bus = free_port();
            let bus_port = bus.to_string();
            let options = ["--cluster-enabled", "yes", "--cluster-port", &bus_port];
            (Server::start(&program(), &[&NO_PASSWORD[..], &options].concat()), bus)
        })
        .collect();
    let (first, _) = &nodes[0];
    for (number, (node, bus)) in nodes.iter().enumerate() {
        let slots = ["0 5460", "5461 10922", "10923 16383"][number];
        node.client().line(&format!("CLUSTER ADDSLOTSRANGE {slots}"));
        first.client().line(&format!("CLUSTER MEET 127.0.0.1 {} {bus}", node.port()));
    }
    for (node, _) in &nodes {
        soon(async {
            let info = || node.client().info_of_cluster();
            while !info().contains("cluster_state:ok") || !info().contains("cluster_known_nodes:3")
            {
                sleep(10 * MS).await;
            }
        })
        .await;
    }
    nodes.into_iter().map(|(node, _)| node).collect()
}

trait ClusterInfo {
    fn info_of_cluster(&mut self) -> String;
}

impl ClusterInfo for Client {
    fn info_of_cluster(&mut self) -> String {
        let reply = self.line("CLUSTER INFO");
        String::from_utf8_lossy(reply.bytes().unwrap_or_default()).into_owned()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_works_on_a_cluster() {
    let nodes = cluster().await;
    let urls = nodes.iter().map(|node| format!("redis://127.0.0.1:{}", node.port()));
    let kit = soon(Kit::open(ClusterClientBuilder::new(urls.clone()))).await.unwrap();
    for name in 0..6 {
        for lock in [kit.lock(format!("plain:{name}")), kit.fair_lock(format!("fair:{name}"))] {
            let guard = lock.acquire().await.unwrap();
            let waiter = tokio::spawn(async move { lock.acquire().await });
            sleep(20 * MS).await;
            guard.release().await.unwrap();
            let started = tokio::time::Instant::now();
            soon(waiter).await.unwrap().unwrap().release().await.unwrap();
            assert!(started.elapsed() < Duration::from_secs(20));
        }
        assert!(kit.limiter("api", Quota::per_hour(1)).take(name).await.unwrap().allowed);
        assert!(!kit.limiter("api", Quota::per_hour(1)).take(name).await.unwrap().allowed);
        let queue = kit.queue::<u32>(format!("mail:{name}"));
        queue.send(&name).await.unwrap();
        assert_eq!(*soon(queue.inbox().take()).await.unwrap(), name);
        let topic = kit.topic::<u32>(format!("prices:{name}"));
        topic.send(&name).await.unwrap();
        assert_eq!(*soon(topic.inbox("shop").take()).await.unwrap(), name);
        kit.latch(format!("ready:{name}"), 1).count_down().await.unwrap();
        soon(kit.latch(format!("ready:{name}"), 1).wait()).await.unwrap();
    }
    let loads = Arc::new(AtomicU32::new(0));
    let counter = loads.clone();
    let load = move |id: u32| {
        counter.fetch_add(1, Ordering::SeqCst);
        async move { Ok::<_, io::Error>(Some(id)) }
    };
    let cache = kit.cache("user", load).build();
    for id in 0..30 {
        assert_eq!(soon(cache.get(&(id % 10))).await.unwrap().as_deref(), Some(&(id % 10)));
    }
    assert_eq!(loads.load(Ordering::SeqCst), 10);
    for _ in 0..3 {
        soon(cache.get(&7)).await.unwrap();
    }
    assert!(cache.stats().near_hits > 0, "no node keeps track");
    cache.update(&3, || async { Ok::<_, io::Error>(()) }).await.unwrap();
    soon(cache.get(&3)).await.unwrap();
    assert_eq!(loads.load(Ordering::SeqCst), 11);
    let other = soon(Kit::open(ClusterClientBuilder::new(urls))).await.unwrap();
    database::check(Users::new(), [kit, other]).await;
}

/// A sentinel process, ended when dropped.
struct Sentinel {
    child: Child,
    port: u16,
    _folder: Folder,
}

impl Sentinel {
    fn of(primary: &Server) -> Sentinel {
        let (folder, port) = (Folder::new("kit-sentinel"), free_port());
        let file = folder.join("sentinel.conf");
        let text = format!(
            "port {port}\nbind 127.0.0.1\ndir {}\nsentinel monitor shop 127.0.0.1 {} 1\n\
             sentinel down-after-milliseconds shop 20000\n",
            folder.path().display(),
            primary.port()
        );
        fs::write(&file, text).unwrap();
        let mut command = Command::new(program().find().unwrap());
        command.arg(&file).arg("--sentinel").stdin(Stdio::null()).stdout(Stdio::null());
        Sentinel { child: command.spawn().unwrap(), port, _folder: folder }
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[tokio::test]
async fn the_kit_follows_a_fail_over() {
    let options = [&NO_PASSWORD[..], &["--repl-diskless-sync-delay", "0"]].concat();
    let start = || Server::start(&program(), &options);
    let (primary, replica) = (start(), start());
    replica.client().line(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    primary.client().line("SET seed 1");
    until_shown(&replica, "GET seed", "\"1\"").await;
    let sentinel = Sentinel::of(&primary);
    let knows_the_replica = async {
        loop {
            if let Ok(mut client) = Client::try_connect(sentinel.port)
                && client.shown("SENTINEL REPLICAS shop").contains(&replica.port().to_string())
            {
                return;
            }
            sleep(20 * MS).await;
        }
    };
    soon(knows_the_replica).await;
    let address = ConnectionAddr::Tcp("127.0.0.1".into(), sentinel.port);
    let builder = || {
        SentinelClientBuilder::new([address.clone()], "shop", SentinelServerType::Master).unwrap()
    };
    let kit = soon(Kit::open(builder())).await.unwrap();
    let other = soon(Kit::open(builder())).await.unwrap();
    database::check(Users::new(), [kit.clone(), other]).await;
    kit.lock("before").acquire().await.unwrap().release().await.unwrap();

    soon(async {
        // The command fails until the sentinel has the replica's INFO.
        while Client::connect(sentinel.port).shown("SENTINEL FAILOVER shop") != "OK" {
            sleep(100 * MS).await;
        }
    })
    .await;
    soon(async {
        // A promotion cuts all connections, this one too.
        let role = |mut client: Client| client.try_cmd(&["ROLE"]);
        while !role(replica.client()).is_ok_and(|role| line::show(&role).contains("master")) {
            sleep(20 * MS).await;
        }
    })
    .await;
    let guard = soon(async {
        loop {
            // The old primary refuses writes as soon as it is a replica.
            match kit.lock("after").acquire().await {
                Ok(guard) if replica.client().integer("EXISTS after") == 1 => return guard,
                _ => sleep(50 * MS).await,
            }
        }
    })
    .await;
    let waiter = tokio::spawn({
        let lock = kit.lock("after");
        async move { lock.acquire().await }
    });
    // Wake-ups come from the new primary.
    let channel = "redisson_lock__channel:{after}";
    until_shown(
        &replica,
        &format!("PUBSUB NUMSUB {channel}"),
        &format!("[\"{channel}\", (int) 1]"),
    )
    .await;
    guard.release().await.unwrap();
    soon(waiter).await.unwrap().unwrap().release().await.unwrap();
    until_shown(&replica, "EXISTS after", "(int) 0").await;
}

/// Waits until the server answers a command as expected.
async fn until_shown(server: &Server, command: &str, expected: &str) {
    let mut client = server.client();
    let start = tokio::time::Instant::now();
    while client.shown(command) != expected {
        assert!(start.elapsed() < PATIENCE, "{command} is not {expected}");
        sleep(2 * MS).await;
    }
}
