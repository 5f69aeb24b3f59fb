//! Background work beside a full cache costs no keys and refuses no writes: R3.3, R4.1.

use ochre_base::rng::Rng;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server};

use crate::replication::replica::ochre;

const VALUE_BYTES: usize = 3000;

/// A cache of 30 MB that has evicted for a while. Each snapshot stands still until [`let_go`].
struct Cache {
    server: Server,
    client: Client,
    rng: Rng,
    written: usize,
    /// The command that writes one key, with `{}` for the value.
    write: &'static [&'static str],
}

impl Cache {
    fn new(policy: &str, write: &'static [&'static str]) -> Self {
        let server = Server::ochre(&[
            "--maxmemory",
            "30mb",
            "--maxmemory-policy",
            policy,
            "--save",
            "3600 1",
            "--repl-diskless-sync-delay",
            "0",
            "--repl-backlog-size",
            "64kb",
            "--appendonly",
            "yes",
            "--auto-aof-rewrite-percentage",
            "0",
        ]);
        let client = server.client();
        Self { server, client, rng: Rng::new(1), written: 0, write }
    }

    fn full(write: &'static [&'static str]) -> Self {
        let mut cache = Self::new("allkeys-lru", write);
        while cache.number("stats", "evicted_keys") < 500 {
            cache.add(500);
        }
        cache
    }

    fn number(&mut self, section: &str, field: &str) -> usize {
        self.client.info(section, field).parse().unwrap()
    }

    /// Writes these keys with values that do not compress. No write may fail.
    fn write(&mut self, keys: std::ops::Range<usize>) {
        for batch in Vec::from_iter(keys).chunks(20) {
            for key in batch {
                let mut command = vec![self.write[0].into(), format!("key:{key}").into_bytes()];
                command.extend(self.write[1..].iter().map(|word| match *word {
                    "{}" => Vec::from_iter(
                        (0..VALUE_BYTES / 8).flat_map(|_| self.rng.next_u64().to_le_bytes()),
                    ),
                    word => word.into(),
                }));
                self.client.send(&command);
            }
            for _ in batch {
                assert_eq!(self.client.reply().error(), None);
            }
        }
    }

    fn add(&mut self, count: usize) {
        self.written += count;
        self.write(self.written - count..self.written);
    }

    /// Starts a snapshot that stands still after its first key.
    fn start_slow(&mut self, command: &str) {
        assert_eq!(self.client.shown("CONFIG SET rdb-key-save-delay 200000"), "OK");
        assert_eq!(self.client.line(command).error(), None);
    }

    /// Connects a replica that never reads.
    fn stalled_replica(&mut self) -> Client {
        let mut link = self.server.client();
        link.cmd(&["REPLCONF", "capa", "eof", "capa", "psync2"]);
        link.send(&["PSYNC", "?", "-1"]);
        wait_until("the snapshot runs", || {
            self.number("persistence", "rdb_bgsave_in_progress") == 1
        });
        link
    }

    /// Lets the snapshot finish, and checks that it has succeeded.
    fn let_go(&mut self) {
        assert_eq!(self.client.shown("CONFIG SET rdb-key-save-delay 0"), "OK");
        for field in ["rdb_bgsave_in_progress", "aof_rewrite_in_progress"] {
            wait_until("the snapshot has ended", || self.number("persistence", field) == 0);
        }
        for field in ["rdb_last_bgsave_status", "aof_last_bgrewrite_status"] {
            assert_eq!(self.client.info("persistence", field), "ok");
        }
        wait_until("its memory is free", || {
            self.number("memory", "mem_not_counted_for_evict") < 1 << 20
        });
    }

    /// Replaces all keys twice, and checks that the cache holds as many as before.
    fn keeps_its_size(&mut self) {
        let before = self.client.integer("DBSIZE");
        for _ in 0..4 {
            self.add(before as usize / 2);
            let now = self.client.integer("DBSIZE");
            assert!((now - before).abs() < before / 25, "{before} keys have become {now}");
        }
        let fields = ["rdb_bgsave_in_progress", "aof_rewrite_in_progress"];
        assert!(fields.iter().any(|field| self.number("persistence", field) == 1));
    }
}

const STRING: &[&str] = &["SET", "{}"];
const EXPIRE: &[&str] = &["PEXPIRE", "1"];
const UNLINK: &[&str] = &["UNLINK"];

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_slow_save_or_rewrite_causes_no_eviction() {
    for command in ["BGSAVE", "BGREWRITEAOF"] {
        let mut cache = Cache::full(STRING);
        cache.start_slow(command);
        cache.keeps_its_size();
        cache.let_go();
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_replica_that_does_not_read_causes_no_eviction() {
    let hash = &["HSET", "a", "{}", "b", "{}", "c", "{}", "d", "{}", "e", "{}", "f", "{}"];
    let list = &["RPUSH", "{}", "{}", "{}", "{}", "{}", "{}"];
    for write in [STRING, hash, list] {
        let mut cache = Cache::full(write);
        let _replica = cache.stalled_replica();
        cache.keeps_its_size();
        assert!(cache.number("memory", "mem_not_counted_for_evict") > 10 << 20);
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_flushed_database_that_a_snapshot_needs_causes_no_eviction() {
    let mut cache = Cache::full(STRING);
    let before = cache.client.integer("DBSIZE");
    cache.start_slow("BGSAVE");
    assert_eq!(cache.client.shown("FLUSHDB ASYNC"), "OK");
    cache.add(before as usize);
    // The fixed parts of the flushed database, about 1 MB in all shards, still count.
    assert!(cache.client.integer("DBSIZE") > before * 14 / 15);
    cache.let_go();
}

/// The snapshot keeps more than 64 MB, and the old values are more than `maxmemory` has room for.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn overwrites_and_a_slow_save_both_succeed() {
    let mut cache = Cache::new("noeviction", STRING);
    assert_eq!(cache.client.shown("CONFIG SET maxmemory 100mb"), "OK");
    cache.add(27_000);
    cache.start_slow("BGSAVE");
    cache.write(0..27_000);
    cache.let_go();
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn clients_that_do_not_read_cause_no_eviction() {
    let mut cache = Cache::full(STRING);
    let mut subscribers = [(); 20].map(|()| cache.server.client());
    for subscriber in &mut subscribers {
        subscriber.line("SUBSCRIBE news");
    }
    let before = cache.client.integer("DBSIZE");
    let message = "x".repeat(1000);
    while cache.number("memory", "used_memory") < 60 << 20 {
        for _ in 0..100 {
            cache.client.cmd(&["PUBLISH", "news", &message]);
        }
        assert!(cache.client.integer("DBSIZE") > before * 9 / 10);
    }
}

/// The snapshot needs every key that goes away, and new keys take their place.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn mass_expiry_and_deletion_during_a_snapshot_cause_no_eviction() {
    for task in ["BGSAVE", "BGREWRITEAOF", "PSYNC"] {
        for removal in [EXPIRE, UNLINK] {
            let mut cache = Cache::full(STRING);
            let before = cache.client.integer("DBSIZE");
            let replica = (task == "PSYNC").then(|| cache.stalled_replica());
            if replica.is_none() {
                cache.start_slow(task);
            }
            cache.write = removal;
            cache.write(0..cache.written);
            wait_until("all keys are gone", || cache.client.integer("DBSIZE") == 0);
            cache.write = STRING;
            cache.add(before as usize);
            let now = cache.client.integer("DBSIZE");
            assert!(now > before * 24 / 25, "{task}, {removal:?}: {before} keys, then {now}");
            drop(replica);
            cache.let_go();
        }
    }
}

/// A snapshot copies a whole element, and then encodes it. Both are larger than the free memory here.
#[test]
fn the_snapshot_of_a_large_element_refuses_no_write() {
    let mut rng = Rng::new(1);
    let element = Vec::from_iter((0..1 << 20).flat_map(|_| rng.next_u64().to_le_bytes()));

    for words in ["SADD large", "HSET large field", "ZADD large 1", "RPUSH large"] {
        let server = Server::ochre(&[]);
        let client = &mut server.client();
        let mut command = Vec::from_iter(words.split(' ').map(str::as_bytes));
        command.push(&element);
        assert_eq!(client.cmd(&command).error(), None);

        let [used, uncounted] = ["used_memory", "mem_not_counted_for_evict"]
            .map(|name| client.info("memory", name).parse::<usize>().unwrap());
        client.ok(&format!("CONFIG SET maxmemory {}", used - uncounted + element.len() / 2));

        assert_eq!(client.line("BGSAVE").error(), None);
        while client.info("persistence", "rdb_bgsave_in_progress") == "1" {
            assert_eq!(client.shown("SET small 1"), "OK", "{words}");
        }
    }
}

#[test]
fn a_cancelled_save_or_rewrite_has_not_failed() {
    for (task, end) in [("BGSAVE", "BGSAVE CANCEL"), ("BGREWRITEAOF", "CONFIG SET appendonly no")] {
        let mut cache = Cache::new("noeviction", STRING);
        cache.add(1000);
        cache.start_slow(task);
        assert_eq!(cache.client.line(end).error(), None);
        cache.let_go();
        let log = cache.server.log();
        assert!(log.contains("was cancelled") && !log.contains("error"), "{log}");
    }
}

/// A replica's backlog holds the whole record for a while, but that memory does not count.
#[test]
fn no_copy_of_a_large_write_counts_against_maxmemory() {
    let servers =
        [(); 2].map(|()| ochre(&["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]));
    let mut clients = servers.each_ref().map(Server::client);
    clients[1].follow(servers[0].port());
    clients[1].await_link();
    let script = "for _ = 1, 5000 do redis.call('SET', 'key', ('x'):rep(10000)) end return 1";
    assert_eq!(clients[0].integer(&format!("EVAL \"{script}\" 0")), 1);
    assert!(clients[0].line("WAITAOF 1 1 0").error().is_none());
    for (client, role) in clients.iter_mut().zip(["primary", "replica"]) {
        wait_until(&format!("the {role} has freed the 50 MB of commands"), || {
            let [used, uncounted] = ["used_memory", "mem_not_counted_for_evict"]
                .map(|name| client.info("memory", name).parse::<u64>().unwrap());
            used < uncounted + (30 << 20)
        });
    }
}
