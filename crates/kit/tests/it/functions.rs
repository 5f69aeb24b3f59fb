//! `ochre.lua`, and the examples that use it beside the Rust kit: R8.7.

use std::io;
use std::sync::Arc;

use ochre_conformance::libraries::{node_with, python_with};
use ochre_kit::{Algorithm, Kit, Quota};
use ochre_testkit::{Client, Value};

use crate::groups::{Cluster, kit_of, process, until_said};
use crate::server::Server;
use crate::{MS, soon, start, until};

fn load(mut client: Client) -> Client {
    let reply = client.cmd(&["FUNCTION", "LOAD", include_str!("../../ochre.lua")]);
    assert_eq!(ochre_testkit::line::show(&reply), "\"ochre_v1\"");
    client
}

/// Calls a function. `line` is its name without `ochre_v1_`, its key and its arguments.
fn call(client: &mut Client, line: &str) -> String {
    let (name, rest) = line.split_once(' ').unwrap();
    client.shown(&format!("FCALL ochre_v1_{name} 1 {rest}"))
}

/// The example gets its server's port. It sends a job while it holds a lock, and answers one.
async fn share_with(run: fn(&str, &[u16]), example: &str) {
    let server = Server::start();
    let kit = Kit::builder().prefix("shop:").connect(&server.url()).await.unwrap();
    let limiter = kit.limiter("api", Quota::per_hour(3));
    let guard = kit.lock("stock:42").acquire().await.unwrap();
    assert!(limiter.take("ann").await.unwrap().allowed);
    kit.queue("mail").send_with_id("welcome 7", &"ann@example.com".to_owned()).await.unwrap();
    let port = server.port();
    let path = format!("{}/examples/{example}", env!("CARGO_MANIFEST_DIR"));
    let running = tokio::task::spawn_blocking(move || run(&path, &[port]));

    // Installing the client libraries may take minutes.
    let orders = kit.queue::<u64>("orders");
    while !running.is_finished() && limiter.take_many("ann", 0).await.unwrap().remaining == 2 {
        tokio::time::sleep(20 * MS).await;
    }
    tokio::time::sleep(300 * MS).await;
    assert_eq!(orders.len().await.unwrap(), 0, "the example did not wait for the lock");
    let token = guard.token();
    guard.release().await.unwrap();
    soon(running).await.unwrap();

    let order = soon(orders.inbox().take()).await.unwrap();
    assert!(order.id() == "order 1" && *order > token, "{order:?}");
    assert_eq!(limiter.take("ann").await.unwrap().remaining, 0);
    assert_eq!(kit.queue::<String>("mail").len().await.unwrap(), 0);
    assert!(kit.lock("stock:42").try_acquire().await.unwrap().is_some());
}

#[tokio::test]
async fn python_shares_a_lock_a_limit_and_a_queue() {
    share_with(python_with, "shop.py").await;
}

#[tokio::test]
async fn javascript_shares_a_lock_a_limit_and_a_queue() {
    share_with(node_with, "shop.mjs").await;
}

mod java_and_go {
    use ochre_conformance::libraries::{go_with, java_with};

    use super::share_with;

    #[tokio::test]
    #[ignore = "needs Java and Go: cargo xtask ci java-go"]
    async fn java_shares_a_lock_a_limit_and_a_queue() {
        share_with(java_with, "Shop.java").await;
    }

    #[tokio::test]
    #[ignore = "needs Java and Go: cargo xtask ci java-go"]
    async fn go_shares_a_lock_a_limit_and_a_queue() {
        share_with(go_with, "shop.go").await;
    }
}

#[tokio::test]
async fn repeated_calls_count_once() {
    let (server, kit) = start().await;
    let client = &mut load(server.client());
    let mut twice = |line: &str| [call(client, line), call(client, line)];
    let [first, second] = twice("lock stock a 30000");
    assert!(first.starts_with("[(int) 1, (int) ") && first == second, "{first} {second}");
    assert!(twice("lock stock b 30000")[1].starts_with("[(int) 0, "));
    assert!(kit.fair_lock("stock").try_acquire().await.unwrap().is_none());
    assert_eq!(twice("lock_renew stock a 30000"), ["(int) 1"; 2]);
    assert_eq!(twice("unlock stock a"), ["(int) 1", "(int) 0"]);
    assert_eq!(twice("lock_renew stock a 30000"), ["(int) 0"; 2]);

    assert!(
        twice("limit ochre:rate:log:{api:ann} a 1 2 3600000")[1].starts_with("[(int) 1, (int) 1, ")
    );
    let exact = Quota::per_hour(2).algorithm(Algorithm::SlidingLog);
    assert_eq!(kit.limiter("api", exact).take("ann").await.unwrap().remaining, 0);

    assert_eq!(twice("job_send mail order7 5"), ["(int) 1", "(int) 0"]);
    assert_eq!(twice("job_send mail order8 6 3600000"), ["(int) 1", "(int) 0"]);
    assert!(
        twice("job_take mail a 30000 2")[1].starts_with("[(int) 1, \"order7\", \"5\", (int) 1, ")
    );
    assert_eq!(twice("job_renew mail a 30000"), ["(int) 1"; 2]);
    assert_eq!(twice("job_end mail a order7 0"), ["(int) 1"; 2]);
    assert!(
        twice("job_take mail b 30000 2")[1].starts_with("[(int) 1, \"order7\", \"5\", (int) 2, ")
    );
    assert_eq!(twice("job_end mail b order7"), ["(int) 1", "(int) 0"]);
    // A delayed job_take takes another job under the same id. The repeated job_end must spare it.
    twice("job_send mail order9 7");
    twice("job_take mail b 30000 2");
    assert_eq!(twice("job_end mail b order7"), ["(int) 0"; 2]);
    assert_eq!(twice("job_end mail b order9"), ["(int) 1", "(int) 0"]);
    assert!(twice("job_take mail c 30000 2")[1].starts_with("[(int) 0, "));
    assert_eq!(kit.queue::<u32>("mail").len().await.unwrap(), 1);
}

#[tokio::test]
async fn cached_values_are_shared() {
    let (server, kit) = start().await;
    let client = &mut load(server.client());
    let load = async |id: u8| Ok::<_, io::Error>((id < 9).then_some(id));
    let cache = kit.cache("user", load).version(|id| u64::from(*id)).build();
    for (id, expected) in [(1, "[\"hit\", \"1\"]"), (9, "[\"absent\"]")] {
        let get = format!("cache_get ochre:value:{{user:{id}}} a 1");
        until("it is cached", async || {
            cache.get(&id).await.is_ok() && call(client, &get) == expected
        })
        .await;
    }
    let key = "ochre:value:{user:2}";
    let grant = |client: &mut Client, id: &str| match client
        .line(&format!("FCALL ochre_v1_cache_get 1 {key} {id} 60000"))
    {
        Value::Array(reply) => String::from_utf8_lossy(reply[1].bytes().unwrap()).into_owned(),
        other => panic!("{other:?}"),
    };
    let revoked = grant(client, "a");
    assert!(call(client, &format!("cache_get {key} b 60000")).starts_with("[\"wait\", "));
    assert_eq!(call(client, &format!("cache_invalidate {key} c")), "(int) 1");
    assert_eq!(call(client, &format!("cache_fill {key} {revoked} 60000 66")), "(int) 0");
    let granted = grant(client, "b");
    assert_eq!(call(client, &format!("cache_fill {key} {granted} 60000 77")), "(int) 1");
    assert_eq!(cache.get(&2).await.unwrap(), Some(Arc::new(77)));
    let during = async || Ok::<_, io::Error>(call(client, &format!("cache_get {key} d 60000")));
    assert_eq!(cache.update(&2, during).await.unwrap(), "[\"bypass\"]");
}

#[tokio::test]
async fn bad_arguments_and_a_full_server_change_nothing() {
    let server = process(&[]);
    let client = &mut load(server.client());
    for line in [
        "lock a",
        "lock a id",
        "lock a id 0",
        "lock a id 1.5",
        "lock a id 1 2",
        "job_take a @x 1 1",
    ] {
        assert!(call(client, line).contains("usage: FCALL ochre_v1_"), "{line}");
    }
    assert_eq!(client.integer("DBSIZE"), 0);
    call(client, "lock stock a 999999999999");
    kit_of(&server).await.queue("mail").send_with_id("j", &1).await.unwrap();
    client.line("CONFIG SET maxmemory 1");
    for line in ["lock other a 1000", "job_send mail a 1", "limit a a 1 1 1", "cache_fill a a 1"] {
        assert!(call(client, line).contains("OOM"), "{line}");
    }
    for line in
        ["unlock stock a", "job_take mail a 30000 5", "job_end mail a j", "cache_invalidate a a"]
    {
        assert!(call(client, line).trim_start_matches('[').starts_with("(int) 1"), "{line}");
    }
}

#[tokio::test]
async fn functions_wake_waiters_in_a_cluster() {
    let cluster = Cluster::start(3, &[]).await;
    let client = &mut load(cluster.nodes[0].client());
    let mut listener = cluster.nodes[0].client();
    listener.line("SSUBSCRIBE redisson_lock__channel:{b}");
    assert!(call(client, "lock b id 60000").starts_with("[(int) 1, "));
    let lock = cluster.kit().await.lock("b");
    let waiter = tokio::spawn(async move { lock.acquire().await });
    until_said(cluster.nodes[0].port(), "PUBSUB SHARDNUMSUB redisson_lock__channel:{b}", "(int) 2")
        .await;
    assert_eq!(call(client, "unlock b id"), "(int) 1");
    assert!(ochre_testkit::line::show(&listener.reply()).contains("smessage"));
    soon(waiter).await.unwrap().unwrap().release().await.unwrap();
}
