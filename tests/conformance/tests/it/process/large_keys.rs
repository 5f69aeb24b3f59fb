//! A key that takes much of a container is loaded, saved and moved within it: R9.3.
//!
//! `ulimit -m` stands in for the container, as in [`super::pressure`].

use ochre_base::rng::Rng;
use ochre_base::slot::slot_of;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, NO_PASSWORD, Program, Server, TempDir, Value, tier};

use super::pressure::{CONTAINER, MB, assert_peak_below, container, set_limit};
use super::roles_at_limit::{assert_needs, store};
use crate::cluster::atomic;
use crate::cluster::nodes::Cluster;

fn await_keys(server: &Server) {
    wait_until("the load has ended", || server.client().line("DBSIZE").error().is_none());
}

/// The commands that add an element to the key `large`, with `#` for its number and `$` for its bytes.
const LARGE_KEYS: [&str; 6] = [
    "RPUSH large $",
    "HSET large # $",
    "SADD large #$",
    "ZADD large # #$",
    "XADD large * field $",
    "APPEND large $",
];

/// Makes the key `large`, of 44 MB that do not compress.
fn store_large_key(client: &mut Client, command: &str) {
    let mut rng = Rng::new(1);
    let value = String::from_iter((0..20_000).map(|_| char::from(b'0' + rng.below(64) as u8)));
    for n in 0..2300 {
        let words =
            command.split(' ').map(|it| it.replace('#', &n.to_string()).replace('$', &value));
        let words = Vec::from_iter(words);
        assert_eq!(client.cmd(&Vec::from_iter(words.iter().map(String::as_str))).error(), None);
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_key_that_fills_the_container_loads_in_it_and_names_its_size_in_a_smaller_one() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    for command in LARGE_KEYS {
        let dir = TempDir::new("large-key");
        let mut first = dir.server(&[]);
        store_large_key(&mut first.client(), command);
        let digest = first.client().line("DEBUG DIGEST");
        first.client().ok("SAVE");
        first.kill();

        assert_needs(&dir, 40 * MB, &[], 64..140);
        let second = container(
            CONTAINER,
            &["--enable-debug-command", "yes", "--dir", dir.path().to_str().unwrap()],
        );
        await_keys(&second);
        assert_peak_below(&second, CONTAINER);
        assert_eq!(second.client().line("DEBUG DIGEST"), digest, "{command}");
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_full_replica_takes_a_key_that_fits_only_without_its_old_data() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let primary = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
    store_large_key(&mut primary.client(), LARGE_KEYS[0]);
    let replica = container(CONTAINER, &[]);
    let client = &mut replica.client();
    store(client, "old", 44);

    client.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    client.await_link();
    assert_eq!(client.integer("LLEN large"), 2300);
    assert_peak_below(&replica, CONTAINER);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_full_cache_loads_the_large_values_of_its_own_aof() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let dir = TempDir::new("large-aof");
    let line = "--maxmemory 48mb --maxmemory-policy allkeys-lru --appendonly yes --appendfsync always \
                --auto-aof-rewrite-percentage 0 --dir";
    let options = Vec::from_iter(line.split(' ').chain(dir.path().to_str()));
    let mut first = container(CONTAINER, &options);
    let client = &mut first.client();
    store(client, "old", 55);
    // The base fills the container, and only the deletions after it make room for the next value.
    assert_eq!(client.line("BGREWRITEAOF").error(), None);
    wait_until("the rewrite has ended", || {
        client.info("persistence", "aof_rewrites") == "1"
            && client.info("persistence", "aof_rewrite_in_progress") == "0"
    });
    for name in ["one", "two"] {
        assert_eq!(client.cmd(&["SET", name, &"v".repeat(22 << 20)]).error(), None);
    }
    let keys = client.integer("DBSIZE");
    first.kill();

    let second = container(CONTAINER, &options);
    await_keys(&second);
    assert_eq!(second.client().integer("DBSIZE"), keys);
    assert_peak_below(&second, CONTAINER);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_large_write_that_is_in_the_aof_leaves_its_room_to_the_next() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let server =
        container(CONTAINER, &["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]);
    let client = &mut server.client();
    for name in ["one", "two"] {
        assert_eq!(client.cmd(&["SET", name, &"v".repeat(19 << 20)]).error(), None, "{name}");
    }
    assert_peak_below(&server, CONTAINER);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn migrate_copies_a_value_once_and_keeps_one_that_it_cannot_copy() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let target = Server::ochre(&NO_PASSWORD);
    let source = container(CONTAINER, &[]);
    let client = &mut source.client();
    store_large_key(client, LARGE_KEYS[0]);
    let migrate = format!("MIGRATE 127.0.0.1 {} large 0 20000", target.port());

    assert!(client.shown(&migrate).contains("not enough memory to send a key"));
    client.ok("LTRIM large 0 1399");
    // MIGRATE does not wait for memory, and the kernel may charge freed pages for a moment.
    wait_until("the smaller key moves", || client.shown(&migrate) == "OK");
    assert_eq!(target.client().integer("LLEN large"), 1400);
    assert_peak_below(&source, CONTAINER);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_slot_with_a_large_key_leaves_a_full_cache_without_emptying_it() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let cache = "maxmemory 48mb\nmaxmemory-policy volatile-lru";
    let cluster = Cluster::start_with(&[&Program::Ochre; 2], 2, cache);
    let source = usize::from(slot_of(b"large") >= 8192);
    set_limit(cluster.0[source].pid().unwrap(), CONTAINER);
    let client = &mut cluster.0[source].client();
    store_large_key(client, LARGE_KEYS[0]);
    let slots = format!("{0} {0}", slot_of(b"large"));

    atomic::begin(&cluster, &slots, source, 1 - source);
    wait_until("the refusal", || atomic::newest(&cluster, source).1.contains("not enough memory"));
    wait_until("the target knows", || atomic::newest(&cluster, 1 - source).0 == "failed");

    client.ok("LTRIM large 0 1199");
    let value = "v".repeat(100_000);
    let names = (0..).map(|n| format!("key{n}"));
    let is_here = |name: &String| usize::from(slot_of(name.as_bytes()) >= 8192) == source;
    for name in names.filter(is_here).take(300) {
        assert_eq!(client.cmd(&["SET", &name, &value, "EX", "9999"]).error(), None);
    }
    let keys = client.integer("DBSIZE");

    atomic::migrate(&cluster, &slots, source, 1 - source);
    assert_eq!(cluster.0[1 - source].client().integer("LLEN large"), 1200);
    assert!(client.integer("DBSIZE") > keys / 2);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_json_document_is_saved_without_room_for_its_text() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let dir = TempDir::new("large-json");
    let mut server = container(CONTAINER, &["--dir", dir.path().to_str().unwrap()]);
    let client = &mut server.client();
    client.ok("JSON.SET document $ []");
    let element = format!("\"{}\"", "v".repeat(10_000));
    for n in 1..=1500 {
        let length = client.cmd(&["JSON.ARRAPPEND", "document", ".", &element]);
        assert_eq!(length, Value::Integer(n));
    }
    store(client, "key", 40);

    client.ok("SAVE");
    assert_peak_below(&server, CONTAINER);
    server.kill();
    assert_eq!(dir.server(&[]).client().integer("JSON.ARRLEN document"), 1500);
}
