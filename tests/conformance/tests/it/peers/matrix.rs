//! Data goes from every peer to Ochre and back, by every way, and arrives whole: R4.2, R4.4, R5.3.
//!
//! The data comes from random commands, so its values have a history. A server ignores the commands
//! that it lacks. Hash fields get TTLs only beside peers that have them; `unknown` tests the others.
//! Each test prints its row of the table in `docs/compatibility.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use ochre_base::slot::slot_of;
use ochre_conformance::commands::Commands;
use ochre_testkit::line::show;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, TempDir, Value, free_port};

use crate::cluster::atomic::migrate;
use crate::cluster::nodes::{Cluster, Node};
use crate::persistence::save_format::stop;
use crate::{PrintSeed, seed};

/// Writes of all versions. The last letter of a key stands for its type, and ENTRY for an entry's ID.
const WRITES: &str = "
    SET {k}s {v} [EX {ttl}|KEEPTTL] [NX|XX|IFEQ {v}|IFNE {v}] [GET]
    GETEX {k}s [EX {ttl}|PERSIST]
    MSETEX 2 {k}s {v} {k}s {v} [EX {ttl}|KEEPTTL]
    DELEX {k}s [IFNE {v}]
    DELIFEQ {k}s {v}
    INCREX {k}s [EX {ttl}]
    INCRBYFLOAT {k}s {i}
    SETRANGE {k}s {n}00 {v}
    BITOP (AND|OR|XOR|DIFF|DIFF1|ANDOR|ONE) {k}s {k}s {k}s
    PFADD {k}p {m}+
    RPUSH {k}l {v}+
    RPUSH {k}l {m}+
    LMPOP 1 {k}l (LEFT|RIGHT)
    LMOVE {k}l {k}l (LEFT|RIGHT) (LEFT|RIGHT)
    HSET {k}h {m}{v}+
    HSETEX {k}h [FNX] FIELDS 1 {m} {v}
    HGETDEL {k}h FIELDS 1 {m}
    SADD {k}t {m}+
    SADD {k}i {i}+
    SPOP {k}t
    ZADD {k}z {i}{m}+
    ZMPOP 1 {k}z (MIN|MAX)
    (ZUNIONSTORE|ZINTERSTORE) {k}z 2 {k}z {k}z [AGGREGATE COUNT|AGGREGATE MAX]
    GEOADD {k}g {n} {n} {m}
    GEOSEARCHSTORE {k}z {k}g BYPOLYGON 3 -1 -1 20 -1 -1 20
    XADD {k}x * {m}{v}+
    XADD {k}x [IDMP p {m}|IDMPAUTO q] * {m} {v}
    XADD {k}x [DELREF|ACKED] MAXLEN {n}5 * {m} {v}
    XTRIM {k}x MAXLEN {n}5 [DELREF|ACKED]
    XCFGSET {k}x IDMP-MAXSIZE {n}5
    XGROUP CREATE {k}x {g} 0 MKSTREAM [ENTRIESREAD 0]
    XGROUP SETID {k}x {g} 0 [ENTRIESREAD 0]
    XREADGROUP GROUP {g} {c} COUNT 2 STREAMS {k}x >
    XAUTOCLAIM {k}x {g} {c} 0 0 COUNT 1
    XDELEX {k}x [DELREF|ACKED] IDS 1 ENTRY
    XACKDEL {k}x {g} [DELREF|ACKED] IDS 1 ENTRY
    XNACK {k}x {g} (SILENT|FAIL) IDS 1 ENTRY
    EXPIRE ({k}s|{k}l|{k}h|{k}x) {ttl} [NX|GT]
    COPY {k}h {k}h REPLACE
";

const FIELD_TTLS: &str = "
    HEXPIRE {k}h {ttl} [NX|GT] FIELDS 1 {m}
    HEXPIRE {k}h {ttl} FIELDS 1 {m} [NX|GT]
    HSETEX {k}h [EX {ttl}|KEEPTTL] FIELDS 1 {m} {v}
    HSETEX {k}h FIELDS 1 {m} {v} [EX {ttl}|KEEPTTL]
    HGETEX {k}h (EX {ttl}|PERSIST) FIELDS 1 {m}
    HPERSIST {k}h FIELDS 1 {m}
";

const FAST: [&str; 2] = ["--repl-diskless-sync-delay", "0"];

/// Keys with their values and TTLs, as text.
type Contents = BTreeMap<String, String>;

/// A peer, and the source of its data.
pub(crate) struct Trial {
    peer: Program,
    templates: String,
    has_field_ttls: bool,
    /// The peer is Redis 7.0 or later.
    has_counters: bool,
    /// The dates of expiry are compared. MIGRATE sends the remaining time instead.
    has_dates: bool,
    seed: u64,
}

impl Trial {
    /// A trial with the seed of this run.
    pub(crate) fn new(peer: Program) -> Self {
        let has_field_ttls = peer.version().is_some_and(|version| version.as_str() >= "8");
        let templates = format!("{WRITES}{}", if has_field_ttls { FIELD_TTLS } else { "" });
        let has_counters = peer.version().is_some_and(|version| version.as_str() >= "7");
        Self { peer, templates, has_field_ttls, has_counters, has_dates: false, seed: seed() }
    }

    /// Sends random writes, and builds values that are too large for the compact encodings.
    pub(crate) fn write(&mut self, client: &mut Client) {
        self.seed = self.seed.wrapping_add(1);
        let mut commands = Commands::new(&self.templates, self.seed);
        let is_cluster = client.info("cluster", "cluster_enabled") == "1";
        for n in 0..1200 {
            let mut args = commands.next_command();
            // Valkey 9.1 runs it on any node, whatever the slots of its keys.
            if is_cluster && args[0] == b"MSETEX" {
                continue;
            }
            if let Some(at) = args.iter().position(|arg| arg == b"ENTRY") {
                let entries = client.cmd(&[b"XRANGE", &args[1][..], b"-", b"+"]);
                let entry = entries.items().and_then(|entries| entries.get(n % 5)?.items());
                args[at] = entry.and_then(|entry| entry[0].bytes()).unwrap_or(b"1-1").to_vec();
            }
            client.cmd(&args);
        }
        let names = Vec::from_iter((0..300).map(|n| format!("{n}{}", "x".repeat(n))));
        for start in [&["RPUSH", "large-l"][..], &["SADD", "large-t"], &["HSET", "large-h"]] {
            let words = start.iter().copied().chain(names.iter().map(String::as_str));
            let reply = client.cmd(&Vec::from_iter(words));
            assert!(reply.error().is_none_or(|error| error.starts_with(b"MOVED")), "{reply:?}");
        }
    }

    /// Writes lengths, counts and integers around the powers of two at which an encoding changes.
    fn write_edges(client: &mut Client) {
        let mut send = |start: &str, words: &[String]| {
            let command = Vec::from_iter(start.split(' ').chain(words.iter().map(String::as_str)));
            let reply = client.cmd(&command);
            assert!(
                reply.error().is_none_or(|error| error.starts_with(b"MOVED")),
                "{start}: {reply:?}"
            );
        };
        let lengths =
            [6, 7, 8, 12, 13, 14].into_iter().flat_map(|power| (1 << power) - 7..=(1 << power) + 1);
        let texts = lengths.chain((1 << 21) - 7..(1 << 21) - 4).map(|length| "x".repeat(length));
        let powers = [7, 12, 15, 23, 31, 63].map(|power| 1_i128 << power);
        let integers =
            powers.iter().flat_map(|it| [it - 1, *it, -it, -it - 1]).map(|it| it.to_string());
        for (number, element) in texts.chain(integers).enumerate() {
            let key = format!("edge{number}");
            let once = [element.clone()];
            send(&format!("DEL {key}l"), &[]);
            send(&format!("DEL {key}x"), &[]);
            send(&format!("RPUSH {key}l"), &[element.clone(), "last".into()]);
            send(&format!("XADD {key}x 1-1 first 1 field"), &once);
            send(&format!("XADD {key}x 2-1 last 1"), &[]);
            if element.len() < 1 << 20 {
                send(&format!("SADD {key}t"), &once);
                send(&format!("ZADD {key}z 1"), &once);
                send(&format!("HSET {key}h field"), &once);
            }
        }
        for count in [127, 128, 129, 511, 512, 513, 1 << 16] {
            let numbers = Vec::from_iter((0..count).map(|number: u32| number.to_string()));
            send(&format!("DEL count{count}l"), &[]);
            send(&format!("RPUSH count{count}l"), &numbers);
            send(&format!("SADD count{count}i"), &numbers[..numbers.len().min(513)]);
        }
    }

    fn contents(&self, client: &mut Client) -> Contents {
        let keys = keys(client);
        let describe = |key: Vec<u8>| {
            let mut ask = |before: &str, after: &[&[u8]]| {
                let before = before.split(' ').map(str::as_bytes);
                client.cmd(&Vec::from_iter(before.chain([&key[..]]).chain(after.iter().copied())))
            };
            let mut parts = match &show(&ask("TYPE", &[]))[..] {
                // The cached cardinality of a HyperLogLog differs.
                "string" if key.ends_with(b"p") => vec![show(&ask("PFCOUNT", &[]))],
                "string" => vec![show(&ask("GET", &[]))],
                "list" => vec![show(&ask("LRANGE", &[b"0", b"-1"]))],
                "zset" => vec![show(&ask("ZRANGE", &[b"0", b"-1", b"WITHSCORES"]))],
                "set" => ask("SMEMBERS", &[]).items().unwrap().iter().map(show).collect(),
                "hash" => fields(&mut ask, self.has_field_ttls),
                "stream" => stream(&mut ask, self.has_counters),
                other => panic!("{} has the type {other}", key.escape_ascii()),
            };
            parts.push(format!("expires: {}", ask("TTL", &[]).integer() > Some(0)));
            if self.has_dates {
                parts.push(format!("at {}", show(&ask("PEXPIRETIME", &[]))));
            }
            parts.sort();
            (key.escape_ascii().to_string(), parts.join(", "))
        };
        keys.into_iter().map(describe).collect()
    }

    /// The contents of these primaries together, but for the counters of `cluster::load`.
    pub(crate) fn contents_of(&self, primaries: &[Node]) -> Contents {
        let all = primaries.iter().flat_map(|node| self.contents(&mut node.client()));
        all.filter(|(key, _)| !key.starts_with('{')).collect()
    }

    fn check(&self, way: &str, wanted: &Contents, client: &mut Client) {
        self.compare(way, wanted, &self.contents(client));
    }

    pub(crate) fn compare(&self, way: &str, wanted: &Contents, found: &Contents) {
        assert!(wanted.len() > 20, "too few keys to say anything: {:?}", wanted.keys());
        for key in wanted.keys().chain(found.keys()) {
            assert_eq!(
                found.get(key).map(|it| shortened(it)),
                wanted.get(key).map(|it| shortened(it)),
                "{way} with {}: key {key}",
                self.peer.name()
            );
        }
    }

    /// The peer, Ochre and the peer again run in one directory.
    fn through_files(&mut self, way: &str, options: &[&str]) {
        let dir = TempDir::new("matrix");
        let peer = self.peer.clone();
        let mut before = None;
        for program in [&peer, &Program::Ochre, &peer] {
            if before.is_some() && *program == Program::Redis("redis62") && way == "AOF" {
                go_back_to_single_file(program, &dir);
            }
            let server = dir.run(program, options);
            let mut client = server.client();
            before.inspect(|before| self.check(way, before, &mut client));
            self.write(&mut client);
            Self::write_edges(&mut client);
            before = Some(self.contents(&mut client));
            assert_eq!(client.shown("SAVE"), "OK");
            // Redis itself loses the pending entries of deleted messages in such a rewrite.
            if way == "AOF of commands" && *program == Program::Ochre {
                client.line("BGREWRITEAOF");
                wait_until("the rewrite ends", || {
                    client.info("persistence", "aof_rewrite_in_progress") == "0"
                });
            }
            stop(server);
        }
    }

    /// Ochre follows the peer, and then the peer follows Ochre. Both need a full synchronization.
    fn through_replication(&mut self) {
        let servers = [&self.peer, &Program::Ochre].map(|program| Server::start(program, &FAST));
        for (primary, replica) in [(&servers[0], &servers[1]), (&servers[1], &servers[0])] {
            let mut source = primary.client();
            let mut target = replica.client();
            source.line("REPLICAOF NO ONE");
            target.line("FLUSHALL");
            self.write(&mut source);
            Self::write_edges(&mut source);
            target.follow(primary.port());
            wait_until("the link is up", || target.is_linked());
            for way in ["full synchronization", "stream", "stream of RESTORE"] {
                if way == "stream" {
                    self.write(&mut source);
                }
                for key in keys(&mut source).iter().filter(|_| way == "stream of RESTORE") {
                    let payload = source.cmd(&[b"DUMP", &key[..]]).bytes().unwrap().to_vec();
                    source.cmd(&[b"RESTORE", &key[..], b"0", &payload, b"REPLACE"]);
                }
                // WAIT waits for this client's last write.
                source.line("SET way done");
                wait_until("the replica has all", || source.integer("WAIT 1 100") == 1);
                self.check(way, &self.contents(&mut source), &mut target);
            }
            assert_eq!(target.info("stats", "unexpected_error_replies"), "0", "{}", replica.log());
        }
    }

    /// The peer follows an Ochre server whose data has come from no other server.
    fn to_a_new_replica(&self) {
        let primary = Server::ochre(&FAST);
        let mut source = primary.client();
        Self::write_edges(&mut source);
        let replica = Server::start(&self.peer, &FAST);
        let mut target = replica.client();
        target.follow(primary.port());
        wait_until("the link is up", || target.is_linked());
        self.check("a new replica", &self.contents(&mut source), &mut target);
    }

    /// The peer's snapshot becomes an AOF of commands. After a restart on it, Ochre saves for the peer.
    fn through_a_restart(&mut self) {
        let dir = TempDir::new("matrix");
        let options = ["--appendonly", "yes", "--aof-use-rdb-preamble", "no"];
        let server = dir.run(&self.peer, &[]);
        let mut client = server.client();
        self.write(&mut client);
        Self::write_edges(&mut client);
        let wanted = self.contents(&mut client);
        assert_eq!(client.shown("SAVE"), "OK");
        stop(server);
        stop(dir.run(&Program::Ochre, &options));
        let server = dir.run(&Program::Ochre, &options);
        assert_eq!(server.client().shown("SAVE"), "OK");
        stop(server);
        self.check("a restart", &wanted, &mut dir.run(&self.peer, &[]).client());
    }

    /// MIGRATE takes all keys to Ochre and back. It uses DUMP and RESTORE.
    fn through_migrate(&mut self) {
        let servers = [&self.peer, &Program::Ochre].map(|program| Server::start(program, &[]));
        for (from, to) in [(&servers[0], &servers[1]), (&servers[1], &servers[0])] {
            let mut source = from.client();
            self.write(&mut source);
            // MIGRATE does not know its target, so a stream returns in the form that it came in.
            if from.name() != "ochre" {
                Self::write_edges(&mut source);
            }
            let wanted = self.contents(&mut source);
            let port = to.port().to_string();
            let (user, password) = ochre_testkit::login(to.port()).unwrap();
            for key in keys(&mut source) {
                let place = [b"MIGRATE", &b"127.0.0.1"[..], port.as_bytes(), &key, b"0", b"10000"];
                let login = [b"AUTH2", user.as_bytes(), password.as_bytes()];
                assert_eq!(show(&source.cmd(&[&place[..], &login].concat())), "OK");
            }
            self.check("MIGRATE", &wanted, &mut to.client());
        }
    }

    /// All slots with keys move to Ochre and back: key by key, and with Valkey atomically as well.
    fn through_slots(&mut self) {
        let cluster =
            Cluster::start_with(&[&self.peer, &Program::Ochre], 2, "cluster-node-timeout 60000");
        let ways = [(0, 1, false), (1, 0, false), (0, 1, true), (1, 0, true)];
        for (from, to, is_atomic) in ways {
            if is_atomic && self.peer != Program::Valkey9 {
                return;
            }
            for node in &cluster.0 {
                self.write(&mut node.client());
            }
            let wanted = self.contents_of(&cluster.0);
            let slots = BTreeSet::from_iter(
                keys(&mut cluster.0[from].client()).iter().map(|key| slot_of(key)),
            );
            if is_atomic {
                let ranges = Vec::from_iter(slots.iter().map(|slot| format!("{slot} {slot}")));
                migrate(&cluster, &ranges.join(" "), from, to);
            } else {
                for slot in &slots {
                    cluster.move_slot(*slot, from, to);
                }
            }
            cluster.settle();
            self.compare("slot migration", &wanted, &self.contents_of(&cluster.0[to..=to]));
        }
    }
}

/// Sees that Redis 6 refuses to start beside an AOF directory, and takes the documented step back.
fn go_back_to_single_file(redis_6: &Program, dir: &TempDir) {
    let mut command = Command::new(redis_6.find().unwrap());
    command.args([
        "--port",
        &free_port().to_string(),
        "--bind",
        "127.0.0.1",
        "--appendonly",
        "yes",
    ]);
    let mut server = command.current_dir(dir.path()).stdout(Stdio::piped()).spawn().unwrap();
    // A server that starts says so, and must not outlive the test.
    let mut log = BufReader::new(server.stdout.take().unwrap()).lines().map(Result::unwrap);
    let verdict = log.find(|line| line.contains("has moved") || line.contains("Ready to accept"));
    drop(server.kill());
    server.wait().unwrap();
    assert!(verdict.as_ref().is_some_and(|line| line.contains("Unknown command")), "{verdict:?}");
    let mut ochre = dir.server(&["--appendonly", "yes"]);
    ochre.client().send(&["SHUTDOWN", "SAVE"]);
    assert_eq!(ochre.await_exit(), Some(0));
    std::fs::copy(dir.join("dump.rdb"), dir.join("appendonly.aof")).unwrap();
}

/// A long text as its length and its hash, so that a failure can be read.
fn shortened(text: &str) -> String {
    let hash = || BuildHasherDefault::<DefaultHasher>::new().hash_one(text);
    if text.len() < 20_000 {
        text.to_owned()
    } else {
        format!("{} bytes, {:x}", text.len(), hash())
    }
}

fn keys(client: &mut Client) -> Vec<Vec<u8>> {
    let keys = client.line("KEYS *");
    keys.items().unwrap().iter().map(|key| key.bytes().unwrap().to_vec()).collect()
}

/// A function that sends these words, a key, and these arguments.
type Ask<'a> = dyn FnMut(&str, &[&[u8]]) -> Value + 'a;

fn fields(ask: &mut Ask<'_>, has_ttls: bool) -> Vec<String> {
    let pairs = ask("HGETALL", &[]);
    let describe = |pair: &[Value]| {
        let name = pair[0].bytes().unwrap();
        let until = has_ttls.then(|| show(&ask("HPEXPIRETIME", &[b"FIELDS", b"1", name])));
        format!("{}: {} {until:?}", show(&pair[0]), show(&pair[1]))
    };
    pairs.items().unwrap().chunks(2).map(describe).collect()
}

/// The entries, and each group's position and the owners of its pending entries that still exist.
fn stream(ask: &mut Ask<'_>, has_counters: bool) -> Vec<String> {
    let entries = ask("XRANGE", &[b"-", b"+"]);
    let exists =
        |id: &Value| entries.items().unwrap().iter().any(|it| it.items().unwrap()[0] == *id);
    let mut parts = vec![show(&entries)];
    for pair in ask("XINFO STREAM", &[]).items().unwrap().chunks(2) {
        let is_counter =
            matches!(pair[0].bytes(), Some(b"entries-added" | b"max-deleted-entry-id"));
        if pair[0].bytes() == Some(b"last-generated-id") || is_counter && has_counters {
            parts.push(format!("{}: {}", show(&pair[0]), show(&pair[1])));
        }
    }
    for group in ask("XINFO GROUPS", &[]).items().unwrap() {
        let facts = group.items().unwrap();
        let position = facts.chunks(2).find(|pair| pair[0].bytes() == Some(b"last-delivered-id"));
        parts.push(format!("{} is at {}", show(&facts[1]), show(&position.unwrap()[1])));
        let pending = ask("XPENDING", &[facts[1].bytes().unwrap(), b"-", b"+", b"10000"]);
        for entry in pending.items().unwrap().iter().map(|entry| entry.items().unwrap()) {
            let shown = [&facts[1], &entry[0], &entry[1], &entry[3]].map(show).join(" ");
            parts.extend(exists(&entry[0]).then_some(shown));
        }
    }
    parts
}

fn both_ways(peer: Program) {
    let version = peer.version().unwrap();
    let mut trial = Trial::new(peer);
    let _print = PrintSeed(trial.seed);
    trial.has_dates = trial.has_counters;
    trial.through_files("snapshot", &[]);
    trial.through_files("AOF", &["--appendonly", "yes"]);
    if trial.has_counters {
        trial.through_files(
            "AOF of commands",
            &["--appendonly", "yes", "--aof-use-rdb-preamble", "no"],
        );
    }
    trial.through_a_restart();
    trial.through_replication();
    // Redis 6 cannot read the default format, and the handshake of Redis 8.0 is that of 8.8.
    if trial.has_counters && trial.peer != Program::Redis8 {
        trial.to_a_new_replica();
    }
    trial.has_dates = false;
    trial.through_migrate();
    trial.through_slots();
    let aof = if version.starts_with('6') { "both; back in one step" } else { "both" };
    let ttls = if trial.has_field_ttls { "yes" } else { "it has none" };
    let row = format!("| {version} | both | {aof} | both | both | both | both | {ttls} |\n");
    // The test runner captures only what the print macros write.
    std::io::stderr().write_all(row.as_bytes()).unwrap();
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn every_encoding_moves_from_redis_6_2_and_back() {
    both_ways(Program::Redis("redis62"));
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn every_encoding_moves_from_redis_7_0_and_back() {
    both_ways(Program::Redis7);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn every_encoding_moves_from_redis_7_2_and_back() {
    both_ways(Program::Redis("redis72"));
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn every_encoding_moves_from_redis_8_0_and_back() {
    both_ways(Program::Redis8);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn every_encoding_moves_from_redis_8_8_and_back() {
    both_ways(Program::Redis("redis88"));
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn every_encoding_moves_from_valkey_9_1_and_back() {
    both_ways(Program::Valkey9);
}
