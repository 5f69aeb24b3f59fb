//! Memory that is not data, and that grows by many small commands, stays within the container: R9.3.
//!
//! `ulimit -m` stands in for the container, as in [`super::pressure`].

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Server, Value, tier};

use super::pressure::{CONTAINER, MB, assert_peak_below, container};
use super::roles_at_limit::store;

/// A cache of 48 MB that is full, with this policy.
fn full(policy: &str) -> Option<Server> {
    if !tier::has_from_linux("the size of anonymous memory") {
        return None;
    }
    let server = container(CONTAINER, &["--maxmemory", "48mb", "--maxmemory-policy", policy]);
    store(&mut server.client(), "key", 42);
    Some(server)
}

fn name(number: usize) -> String {
    format!("{number:0>8000}")
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn tracked_keys_are_invalidated_before_they_fill_the_container() {
    let Some(server) = full("noeviction") else { return };
    let client = &mut server.client();
    client.ok("CLIENT TRACKING ON");

    for n in 0..6000 {
        assert_eq!(client.cmd(&["EXISTS", &name(n)]), Value::Integer(0));
    }
    assert!(client.stat("tracking_total_keys") < 4000);
    assert_peak_below(&server, CONTAINER);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn scripts_and_subscriptions_are_refused_in_a_full_container() {
    for words in [&["SCRIPT", "LOAD"][..], &["SUBSCRIBE"], &["PSUBSCRIBE"]] {
        let Some(server) = full("noeviction") else { return };
        let client = &mut server.client();

        let refusal = (0..6000).find_map(|n| {
            let reply = client.cmd(&[words, &[&format!("return '{}'", name(n))]].concat());
            reply.error().map(<[u8]>::to_vec)
        });
        assert!(refusal.is_some_and(|it| it.starts_with(b"OOM ")), "{words:?}");
        assert_peak_below(&server, CONTAINER);
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn subscribers_that_do_not_read_are_closed_before_the_cache_is_empty() {
    let Some(server) = full("allkeys-lru") else { return };
    let client = &mut server.client();
    let keys = client.integer("DBSIZE");
    let mut subscribers = Vec::from_iter((0..10).map(|_| server.client()));
    subscribers.iter_mut().for_each(|it| drop(it.line("SUBSCRIBE news")));

    let message = "v".repeat(5000);
    while client.cmd(&["PUBLISH", "news", &message]) != Value::Integer(0) {}
    wait_until("all are closed", || client.info("clients", "connected_clients") == "1");
    assert!(client.integer("DBSIZE") > keys * 3 / 4);
    assert_peak_below(&server, CONTAINER);
}

#[test]
fn a_blocked_client_that_has_gone_takes_no_element_however_much_it_has_sent() {
    let server = Server::ochre(&[]);
    let client = &mut server.client();
    let mut gone = server.client();
    gone.send(&["BLPOP", "queue", "0"]);
    wait_until("it blocks", || client.info("clients", "blocked_clients") == "1");
    gone.send(&["SET", "later", &"v".repeat(2 * MB as usize)]);
    drop(gone);

    wait_until("it is freed", || client.info("clients", "blocked_clients") == "0");
    assert_eq!(client.integer("RPUSH queue element"), 1);
    assert_eq!(client.integer("LLEN queue"), 1);
}
