//! Data goes from every peer to Ochre and back, by every way, and arrives whole: R4.2, R4.4, R5.3.
//!
//! The data comes from random commands, so its values have a history. A server ignores the commands
//! that it lacks. Hash fields get TTLs only beside peers that have them; `unknown` tests the others.
//! `cluster::atomic` moves slots. Each test prints its row of the table in `docs/compatibility.md`.

use std::collections::BTreeMap;
use std::io::Write;

use ochre_conformance::commands::Commands;
use ochre_testkit::line::show;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Folder, Program, Server, Value};

use crate::persistence::save_format::stop;
use crate::replication::replica::{follow, is_linked};
use crate::{PrintSeed, seed};

/// Writes of all versions. The last letter of a key stands for its type, and ENTRY for an entry's ID.
const WRITES: &str = "
    SET {k}s {v} [EX {ttl}|KEEPTTL] [NX|XX|IFEQ {v}|IFNE {v}]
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
    XGROUP CREATE {k}x {g} 0 MKSTREAM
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

/// A peer, and the source of its data.
struct Trial {
    peer: Program,
    templates: String,
    has_field_ttls: bool,
    seed: u64,
}

impl Trial {
    /// Sends random writes, and builds values that are too large for the compact encodings.
    fn write(&mut self, client: &mut Client) {
        self.seed = self.seed.wrapping_add(1);
        let mut commands = Commands::new(&self.templates, self.seed);
        for n in 0..1200 {
            let mut args = commands.next_command();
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
            assert_eq!(client.cmd(&Vec::from_iter(words)).error(), None);
        }
    }

    /// All keys with their values and TTLs, as text.
    fn contents(&self, client: &mut Client) -> BTreeMap<String, String> {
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
                _ => stream(&mut ask),
            };
            parts.push(format!("expires: {}", ask("TTL", &[]).integer() > Some(0)));
            parts.sort();
            (key.escape_ascii().to_string(), parts.join(", "))
        };
        keys.into_iter().map(describe).collect()
    }

    fn check(&self, way: &str, wanted: &BTreeMap<String, String>, client: &mut Client) {
        let (found, peer) = (self.contents(client), self.peer.name());
        assert!(wanted.len() > 20, "too few keys to say anything: {:?}", wanted.keys());
        for key in wanted.keys().chain(found.keys()) {
            assert_eq!(found.get(key), wanted.get(key), "{way} with {peer}: key {key}");
        }
    }

    /// The peer, Ochre and the peer again run in one directory.
    fn through_files(&mut self, way: &str, options: &[&str], goes_back: bool) {
        let (folder, peer, mut before) = (Folder::new("matrix"), self.peer.clone(), None);
        for program in [&peer, &Program::Ochre, &peer].into_iter().take(2 + usize::from(goes_back))
        {
            let server = folder.run(program, options);
            let mut client = server.client();
            before.inspect(|before| self.check(way, before, &mut client));
            self.write(&mut client);
            before = Some(self.contents(&mut client));
            assert_eq!(client.shown("SAVE"), "OK");
            stop(server);
        }
    }

    /// Ochre follows the peer, and then the peer follows Ochre. Both need a full synchronization.
    fn through_replication(&mut self) {
        let servers = [&self.peer, &Program::Ochre].map(|program| Server::start(program, &FAST));
        for (primary, replica) in [(&servers[0], &servers[1]), (&servers[1], &servers[0])] {
            let (mut source, mut target) = (primary.client(), replica.client());
            source.line("REPLICAOF NO ONE");
            target.line("FLUSHALL");
            self.write(&mut source);
            follow(&mut target, primary);
            wait_until("the link is up", || is_linked(&mut target).then_some(()));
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
                wait_until("the replica has all", || {
                    (source.integer("WAIT 1 100") == 1).then_some(())
                });
                self.check(way, &self.contents(&mut source), &mut target);
            }
            assert_eq!(target.info("stats", "unexpected_error_replies"), "0", "{}", replica.log());
        }
    }

    /// MIGRATE takes all keys to Ochre and back. It uses DUMP and RESTORE.
    fn through_migrate(&mut self) {
        let servers = [&self.peer, &Program::Ochre].map(|program| Server::start(program, &[]));
        for (from, to) in [(&servers[0], &servers[1]), (&servers[1], &servers[0])] {
            let mut source = from.client();
            self.write(&mut source);
            let (wanted, port) = (self.contents(&mut source), to.port().to_string());
            let (user, password) = ochre_testkit::login(to.port()).unwrap();
            for key in keys(&mut source) {
                let place = [b"MIGRATE", &b"127.0.0.1"[..], port.as_bytes(), &key, b"0", b"10000"];
                let login = [b"AUTH2", user.as_bytes(), password.as_bytes()];
                assert_eq!(show(&source.cmd(&[&place[..], &login].concat())), "OK");
            }
            self.check("MIGRATE", &wanted, &mut to.client());
        }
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
fn stream(ask: &mut Ask<'_>) -> Vec<String> {
    let entries = ask("XRANGE", &[b"-", b"+"]);
    let exists =
        |id: &Value| entries.items().unwrap().iter().any(|it| it.items().unwrap()[0] == *id);
    let mut parts = vec![show(&entries)];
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

fn both_ways(peer: Program, has_field_ttls: bool) {
    if !peer.is_available() {
        return;
    }
    let (seed, version) = (seed(), peer.version().unwrap());
    let _print = PrintSeed(seed);
    let templates = format!("{WRITES}{}", if has_field_ttls { FIELD_TTLS } else { "" });
    // Redis 6 does not read the directory of a multi-part AOF.
    let reads_our_aof = !version.starts_with('6');
    let mut trial = Trial { peer, templates, has_field_ttls, seed };
    trial.through_files("snapshot", &[], true);
    trial.through_files("AOF", &["--appendonly", "yes"], reads_our_aof);
    trial.through_replication();
    trial.through_migrate();
    let aof = if reads_our_aof { "both" } else { "to Ochre" };
    let ttls = if has_field_ttls { "yes" } else { "it has none" };
    let row = format!("| {version} | both | {aof} | both | both | both | {ttls} |\n");
    // The test runner captures only what the print macros write.
    std::io::stderr().write_all(row.as_bytes()).unwrap();
}

#[test]
fn redis_6_2() {
    both_ways(Program::Redis("redis62"), false);
}

#[test]
fn redis_7_0() {
    both_ways(Program::Redis7, false);
}

#[test]
fn redis_7_2() {
    both_ways(Program::Redis("redis72"), false);
}

#[test]
fn redis_8_0() {
    both_ways(Program::Redis8, true);
}

#[test]
fn redis_8_8() {
    both_ways(Program::Redis("redis88"), true);
}

#[test]
fn valkey_9_1() {
    both_ways(Program::Valkey9, true);
}
