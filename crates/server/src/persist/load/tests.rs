//! Loads RDB and AOF files with every type: intact, with bit flips and truncated. Each must load or
//! be rejected cleanly, and the checker must agree with the server. No server threads run.

use std::path::Path;

use ochre_aof::manifest::Manifest;
use ochre_base::cases;
use ochre_base::clock::{Now, SteadySecond, SteadyTime, Ticks, UnixTime};
use ochre_base::rng::Rng;
use ochre_config::{Config, Environment, Settings, Value, table};
use ochre_engine::engine::Engine;
use ochre_engine::request::batch::process;
use ochre_engine::session::Session;
use ochre_engine::state::clients::ClientInfo;
use ochre_engine::state::snapshots::Work;
use ochre_engine::worker::Worker;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_rdb::{Dialect, Item, KeyMeta, RdbReader, RdbWriter, ReadOptions, ValueRef};
use ochre_resp::{Output, Parser, push_command};

use super::{Counts, Duplicates, LoadOptions, load_from};
use crate::persist::aof::load::read_all;
use crate::persist::save;
use crate::start::running::{Parts, assemble};
use crate::testing::scratch_dir;

/// Number of mutations and truncations to try.
const CHANGES: u64 = 400;
const CUTS: u64 = 150;

/// A value of each type and form, in two databases.
const COMMANDS: &[&str] = &[
    "SET text hello",
    "SET number 12345",
    "SET expires soon PXAT 4102444800000",
    "RPUSH list a b 1 2 -7 70000",
    "SADD ints 1 2 3 100000",
    "SADD words a b c",
    "HSET hash f v g 12",
    "HPEXPIREAT hash 4102444800000 FIELDS 1 f",
    "ZADD zset 1 a 2.5 b -inf c",
    "XADD stream 1-1 f v g w",
    "XADD stream 2-1 f v",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group me COUNT 1 STREAMS stream >",
    "PFADD sketch a b c d",
    "MULTI",
    "INCR counter",
    "EXEC",
    "SELECT 5",
    "SET elsewhere x",
];

/// Creates an engine with DEBUG enabled and no running event loops.
pub(crate) fn server() -> &'static Engine {
    let mut config = Config::new(&Environment { cores: 2, dir: std::env::temp_dir() });
    config.replace(const { table::id("enable-debug-command") }, Value::Int(1));
    // Silence the log messages about each file.
    config.replace(const { table::id("logfile") }, Value::Text(b"/dev/null".to_vec()));
    let settings = Settings::of(&config);
    crate::process::log::configure(&settings);
    let Parts { engine, .. } =
        assemble(config, &settings, &crate::process::supervise::Manager::Nobody, false).unwrap();
    engine
}

pub(crate) fn now() -> Now {
    Now {
        unix_ms: UnixTime::from_millis(1_800_000_000_000),
        steady_ms: SteadyTime::from_millis(1_800_000_000_000),
        unix_us: 1_800_000_000_000_000,
        ticks: Ticks::ZERO,
    }
}

/// A client without a socket.
pub(crate) struct Client {
    engine: &'static Engine,
    worker: Box<Worker>,
    session: Box<Session>,
    parser: Parser,
}

impl Client {
    pub(crate) fn new(engine: &'static Engine) -> Self {
        let mut worker = Worker::new(engine, 0, LazyFree::inline(), 0);
        worker.now = now();
        let session = Session::new(ClientInfo::internal().into(), true);
        Self { engine, worker, session, parser: Parser::new() }
    }

    /// Runs one command, and returns the encoded reply.
    pub(crate) fn command(&mut self, args: &[&[u8]]) -> Vec<u8> {
        let mut request = Vec::new();
        push_command(&mut request, args);
        let mut out = Output::default();
        let Self { engine, worker, session, parser } = self;
        process(engine, worker, session, parser, &mut request, &mut out);
        out.plain().unwrap_or_default().to_vec()
    }
}

/// Runs a space-separated command and returns the reply.
pub(crate) fn run(engine: &'static Engine, line: &str) -> String {
    let mut client = Client::new(engine);
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    String::from_utf8_lossy(&client.command(&words)).into_owned()
}

fn fill(engine: &'static Engine) {
    let mut client = Client::new(engine);
    for line in COMMANDS {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let reply = client.command(&words);
        assert!(!reply.starts_with(b"-"), "{line}: {}", String::from_utf8_lossy(&reply));
    }
    for n in 0..300 {
        let key = format!("key:{n}");
        let element = format!("element:{n}");
        for words in [["SET", &key, &element], ["RPUSH", "biglist", &element]] {
            client.command(&words.map(str::as_bytes));
        }
        client.command(&[b"HSET", b"bighash", element.as_bytes(), b"v"]);
        client.command(&[b"ZADD", b"bigzset", n.to_string().as_bytes(), element.as_bytes()]);
    }
}

fn snapshot(engine: &'static Engine, dir: &Path) -> Vec<u8> {
    let path = dir.join("sample.rdb");
    let _claim = engine.saves.try_claim(Work::Copy, SteadySecond::ZERO).unwrap();
    let file = save::write_for_backup(engine, &path.with_extension("tmp"), now()).unwrap();
    file.commit(&path).unwrap();
    std::fs::read(path).unwrap()
}

fn load(engine: &'static Engine, bytes: &[u8]) -> Result<Counts, String> {
    let options = LoadOptions::standalone(now(), Some(bytes.len() as u64));
    load_from(engine, bytes, &options).map(|(counts, _)| counts).map_err(|error| error.to_string())
}

fn tool_says(bytes: &[u8]) -> bool {
    crate::check::is_good_snapshot(bytes)
}

#[test]
fn a_snapshot_loads_from_any_reader() {
    let engine = server();
    let dir = scratch_dir("load-whole");
    fill(engine);
    let digest = run(engine, "DEBUG DIGEST");
    assert!(digest.starts_with('+'), "{digest}");
    let mut bytes = snapshot(engine, &dir);
    run(engine, "FLUSHALL");
    bytes.extend_from_slice(b"behind");
    let options = LoadOptions::standalone(now(), None);
    let (counts, (ahead, behind)) = load_from(engine, &bytes[..], &options).unwrap();
    assert_eq!([&ahead[..], behind].concat(), b"behind");
    assert_eq!(counts.expired, 0);
    assert_eq!(run(engine, "DEBUG DIGEST"), digest);
    // The keys now exist, so loading again reports duplicates unless replacing is allowed.
    let error = load(engine, &bytes[..bytes.len() - 6]).unwrap_err();
    assert!(error.contains("RDB has duplicated key"), "{error}");
    let options = LoadOptions { duplicates: Duplicates::Replaced, ..options };
    load_from(engine, &bytes[..], &options).unwrap();
    assert_eq!(run(engine, "DEBUG DIGEST"), digest);
    drop(std::fs::remove_dir_all(dir));
}

#[test]
fn expired_keys_are_skipped_unless_they_are_asked_for() {
    let engine = server();
    let mut writer = RdbWriter::new(Vec::new(), Dialect::REDIS_7_2, true);
    let Ok(()) = writer.header(&[]);
    let past = KeyMeta { expire_at_ms: Some(5), ..KeyMeta::default() };
    let Ok(()) = writer.key(b"past", ValueRef::Text(b"v"), &past);
    let Ok(()) = writer.key(b"key", ValueRef::Text(b"v"), &KeyMeta::default());
    let Ok(bytes) = writer.finish();
    assert_eq!(load(engine, &bytes), Ok(Counts { keys: 1, expired: 1, empty: 0 }));
    run(engine, "FLUSHALL");
    let options = LoadOptions { keep_expired: true, ..LoadOptions::standalone(now(), None) };
    let counts = load_from(engine, &bytes[..], &options).unwrap().0;
    assert_eq!(counts, Counts { keys: 2, expired: 0, empty: 0 });
}

/// Loads enough keys that every worker receives batches.
#[test]
fn many_keys_are_loaded_by_many_threads() {
    let engine = server();
    let mut writer = RdbWriter::new(Vec::new(), Dialect::REDIS_7_2, true);
    let Ok(()) = writer.header(&[]);
    for db in 0..3 {
        let Ok(()) = writer.select(db, 0, 0);
        for n in 0..20_000 {
            let key = format!("key:{db}:{n}");
            let Ok(()) = writer.key(key.as_bytes(), ValueRef::Int(n), &KeyMeta::default());
        }
    }
    let middle = writer.written() as usize / 2;
    let Ok(bytes) = writer.finish();
    assert_eq!(load(engine, &bytes), Ok(Counts { keys: 60_000, expired: 0, empty: 0 }));
    for db in 0..3 {
        let mut client = Client::new(engine);
        client.command(&[b"SELECT", db.to_string().as_bytes()]);
        assert_eq!(client.command(&[b"DBSIZE"]), b":20000\r\n");
        let key = format!("key:{db}:19999");
        assert_eq!(client.command(&[b"GET", key.as_bytes()]), b"$5\r\n19999\r\n");
    }
    run(engine, "FLUSHALL");
    // The error names the offset of an undecodable value.
    let mut broken = bytes;
    let at = broken[middle..].windows(4).position(|window| window == b"key:").unwrap();
    let key = middle + at;
    broken[key - 2] = 11;
    let error = load(engine, &broken).unwrap_err();
    assert!(error.contains("at offset"), "{error}");
}

#[test]
fn corrupted_or_truncated_snapshots_are_loaded_or_refused() {
    let engine = server();
    let dir = scratch_dir("load-changed");
    fill(engine);
    let bytes = snapshot(engine, &dir);
    run(engine, "FLUSHALL");
    assert!(tool_says(&bytes));
    let mut rng = Rng::new(11);
    // Alternate between the whole file and its tail, which has values of all types.
    for round in 0..cases::count(CHANGES) {
        let mut changed = bytes.clone();
        let at = rng.below(changed.len() as u64) as usize;
        changed[at] ^= 1 << rng.below(8);
        // Without the checksum, value validation must find the corruption.
        let checked = round % 2 == 0;
        if !checked {
            let end = changed.len();
            changed[end - 8..].fill(0);
        }
        let loaded = load(engine, &changed);
        run(engine, "FLUSHALL");
        run(engine, "FUNCTION FLUSH");
        // Only the server detects duplicate keys and out-of-range databases.
        let agrees = match &loaded {
            Ok(_) => tool_says(&changed),
            Err(why) => {
                let own = why.contains("duplicated") || why.contains("uses database");
                own || !tool_says(&changed)
            }
        };
        assert!(agrees, "byte {at}: {loaded:?}");
        if checked && at >= 9 && at < bytes.len() - 8 {
            assert!(loaded.is_err(), "byte {at} is under the sum");
        }
    }
    for _ in 0..CUTS {
        let end = rng.below(bytes.len() as u64) as usize;
        assert!(load(engine, &bytes[..end]).is_err(), "cut at {end}");
        assert!(!tool_says(&bytes[..end]), "cut at {end}");
        run(engine, "FLUSHALL");
    }
    drop(std::fs::remove_dir_all(dir));
}

/// Encodes the test commands as an AOF, without running a server.
fn append_only_file() -> Vec<u8> {
    let mut bytes = Vec::new();
    for line in COMMANDS {
        push_command(&mut bytes, &line.split(' ').collect::<Vec<_>>());
    }
    bytes
}

#[test]
fn corrupted_or_truncated_aofs_are_loaded_or_refused() {
    let engine = server();
    let dir = scratch_dir("load-aof");
    let bytes = append_only_file();
    let path = dir.join("a.aof");
    let try_load = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        let manifest = Manifest::parse("file a.aof seq 1 type i").unwrap();
        let settings = &engine.settings();
        let result = read_all(engine, &dir, &manifest, settings, &now, None);
        let result = result.map(drop).map_err(|error| error.to_string());
        let left = std::fs::read(&path).unwrap();
        run(engine, "FLUSHALL");
        (result, left)
    };
    assert_eq!(try_load(&bytes).0, Ok(()));
    let mut rng = Rng::new(13);
    for _ in 0..cases::count(CHANGES) {
        let mut changed = bytes.clone();
        let at = rng.below(changed.len() as u64) as usize;
        changed[at] ^= 1 << rng.below(8);
        let (result, left) = try_load(&changed);
        match result {
            // The file was loaded completely, or truncated to its last complete record.
            Ok(()) => assert!(changed.starts_with(&left), "byte {at}"),
            Err(why) => {
                assert!(!why.is_empty());
                assert_eq!(left, changed, "byte {at}: what is refused is not touched");
            }
        }
    }
    for end in (0..bytes.len()).step_by(cases::stride()) {
        let (result, left) = try_load(&bytes[..end]);
        assert_eq!(result, Ok(()), "cut at {end}");
        // The repaired file loads without further changes.
        assert_eq!(try_load(&left), (Ok(()), left.clone()), "cut at {end}");
    }
    drop(std::fs::remove_dir_all(dir));
}

/// Each database has one section, because tools list one per section. The oldest possible version
/// keeps the file readable by old servers.
#[test]
fn a_snapshot_has_one_section_per_database_and_the_oldest_version() {
    let engine = server();
    let dir = scratch_dir("load-sections");
    for db in 0..3 {
        let mut client = Client::new(engine);
        client.command(&[b"SELECT", db.to_string().as_bytes()]);
        for n in 0..2000 {
            client.command(&[b"SET", format!("key:{n}").as_bytes(), b"v"]);
        }
        client.command(&[b"HSET", b"hash", b"f", b"v"]);
    }
    let sections = |bytes: &[u8]| {
        let mut reader = RdbReader::new(bytes, ReadOptions::default()).unwrap();
        let mut dbs = Vec::new();
        loop {
            match reader.next_item().unwrap() {
                Item::Select(db) => dbs.push(db),
                Item::End => return dbs,
                _ => {}
            }
        }
    };
    let bytes = snapshot(engine, &dir);
    assert_eq!((&bytes[..9], sections(&bytes)), (&b"REDIS0010"[..], vec![0, 1, 2]));
    // A newer RDB version is needed only while hash fields have TTLs.
    let mut client = Client::new(engine);
    client.command(&[b"HEXPIRE", b"hash", b"1000", b"FIELDS", b"1", b"f"]);
    assert_eq!(&snapshot(engine, &dir)[..9], b"REDIS0012");
    client.command(&[b"DEL", b"hash"]);
    assert_eq!(&snapshot(engine, &dir)[..9], b"REDIS0010");
    drop(std::fs::remove_dir_all(dir));
}
