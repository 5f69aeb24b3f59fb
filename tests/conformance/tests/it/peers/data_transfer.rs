//! Migration to and from each peer with the default configuration: by replication, RDB file, DUMP
//! and RESTORE, and MIGRATE. All data types must survive, including field TTLs where both sides
//! support them.

use crate::persistence::save_format::{fill, stop};
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, TempDir, Value, login};

/// The ways to move a data set.
const WAYS: [fn(&Program, &Program, bool); 4] = [by_replica, by_file, by_dump, by_migrate];

/// The field's expiry time, in Unix milliseconds.
const FIELD_EXPIRY: i64 = 4_000_000_000_123;

fn start(program: &Program, dir: &TempDir, options: &[&str]) -> Server {
    dir.run(program, options)
}

/// A server with values of all types.
fn source(program: &Program, dir: &TempDir, fields_expire: bool) -> Server {
    let server = start(program, dir, &["--repl-diskless-sync-delay", "0"]);
    let mut client = server.client();
    fill(&mut client);
    if fields_expire {
        client.cmd(&["HSET", "soon", "f", "v", "g", "w"]);
        let expiry = FIELD_EXPIRY.to_string();
        client.cmd(&["HPEXPIREAT", "soon", &expiry, "FIELDS", "1", "f"]);
    }
    server
}

fn check_fields(client: &mut Client, fields_expire: bool, what: &str) {
    if fields_expire {
        let times = client.cmd(&["HPEXPIRETIME", "soon", "FIELDS", "2", "f", "g"]);
        let wanted = Value::Array(vec![Value::Integer(FIELD_EXPIRY), Value::Integer(-1)]);
        assert_eq!(times, wanted, "{what}");
    }
}

fn keys(client: &mut Client) -> Vec<String> {
    let keys = client.cmd(&["KEYS", "*"]);
    let name = |key: &Value| String::from_utf8_lossy(key.bytes().unwrap()).into_owned();
    let mut keys: Vec<String> = keys.items().unwrap().iter().map(name).collect();
    keys.sort();
    keys
}

/// Checks the first database, key by key.
fn compare(from: &mut Client, to: &mut Client, fields_expire: bool, what: &str) {
    let names = keys(from);
    assert_eq!(names, keys(to), "{what}");
    // Redis and Valkey compute different digests for hashes with field TTLs.
    for name in names.iter().filter(|name| *name != "soon") {
        let digest = ["DEBUG", "DIGEST-VALUE", name];
        assert_eq!(from.cmd(&digest), to.cmd(&digest), "{what}: {name}");
    }
    check_fields(to, fields_expire, what);
}

fn by_replica(from: &Program, to: &Program, fields_expire: bool) {
    let dirs = [TempDir::new("moving-from"), TempDir::new("moving-to")];
    let primary = source(from, &dirs[0], fields_expire);
    for diskless in ["yes", "no"] {
        let what = format!("a replica, {} to {}, diskless {diskless}", from.name(), to.name());
        let mut client = primary.client();
        client.cmd(&["CONFIG", "SET", "repl-diskless-sync", diskless]);
        let port = primary.port().to_string();
        let replica = start(to, &dirs[1], &["--replicaof", "127.0.0.1", &port]);
        let mut reader = replica.client();
        wait_until(&what, || reader.info("replication", "master_link_status") == "up");
        compare(&mut client, &mut reader, fields_expire, &what);
        assert_eq!(reader.shown("SELECT 5"), "OK");
        assert_eq!(reader.cmd(&["GET", "elsewhere"]), Value::Bulk(b"x".to_vec()), "{what}");
        stop(replica);
    }
}

fn by_file(from: &Program, to: &Program, fields_expire: bool) {
    let what = format!("a file, {} to {}", from.name(), to.name());
    let dir = TempDir::new("moving-file");
    let server = source(from, &dir, fields_expire);
    let mut client = server.client();
    assert_eq!(client.shown("SAVE"), "OK", "{what}");
    let expected = client.digest();
    let names = keys(&mut client);
    stop(server);
    let server = start(to, &dir, &[]);
    let mut client = server.client();
    assert_eq!(names, keys(&mut client), "{what}");
    if !fields_expire {
        assert_eq!(client.digest(), expected, "{what}");
    }
    assert_eq!(client.integer("FCALL one 0"), 1, "{what}");
    check_fields(&mut client, fields_expire, &what);
}

fn by_dump(from: &Program, to: &Program, fields_expire: bool) {
    let what = format!("DUMP, {} to {}", from.name(), to.name());
    let dirs = [TempDir::new("moving-from"), TempDir::new("moving-to")];
    let from = source(from, &dirs[0], fields_expire);
    let to = start(to, &dirs[1], &[]);
    let mut from = from.client();
    let mut to = to.client();
    for key in keys(&mut from) {
        let payload = from.cmd(&["DUMP", &key]);
        let Value::Integer(ttl) = from.cmd(&["PTTL", &key]) else { panic!("{what}: {key}") };
        let ttl = ttl.max(0).to_string();
        let restore = [&b"RESTORE"[..], key.as_bytes(), ttl.as_bytes(), payload.bytes().unwrap()];
        assert_eq!(to.cmd(&restore), Value::Status(b"OK".to_vec()), "{what}: {key}");
    }
    compare(&mut from, &mut to, fields_expire, &what);
}

fn by_migrate(from: &Program, to: &Program, fields_expire: bool) {
    let what = format!("MIGRATE, {} to {}", from.name(), to.name());
    let dirs = [TempDir::new("moving-from"), TempDir::new("moving-to")];
    let from = source(from, &dirs[0], fields_expire);
    let to = start(to, &dirs[1], &[]);
    let mut from = from.client();
    let port = to.port().to_string();
    let names = keys(&mut from);
    let mut migrate = vec!["MIGRATE", "127.0.0.1", &port, "", "0", "10000", "COPY"];
    migrate.extend(login(to.port()).iter().flat_map(|(user, word)| ["AUTH2", user, word]));
    migrate.push("KEYS");
    migrate.extend(names.iter().map(String::as_str));
    assert_eq!(from.cmd(&migrate), Value::Status(b"OK".to_vec()), "{what}");
    compare(&mut from, &mut to.client(), fields_expire, &what);
}

/// Tests every migration method in both directions.
fn both_ways(peer: &Program, options: &[bool]) {
    for &fields_expire in options {
        for way in WAYS {
            way(peer, &Program::Ochre, fields_expire);
            way(&Program::Ochre, peer, fields_expire);
        }
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn data_moves_from_redis_7_and_back() {
    both_ways(&Program::Redis7, &[false]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn data_moves_from_redis_8_and_back() {
    both_ways(&Program::Redis8, &[false, true]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn data_moves_from_valkey_9_and_back() {
    both_ways(&Program::Valkey9, &[false]);
    // Redis and Valkey encode field TTLs differently. Files and payloads default to the Redis
    // format; replication and MIGRATE adapt to the receiver.
    for way in &WAYS {
        way(&Program::Valkey9, &Program::Ochre, true);
    }
    by_replica(&Program::Ochre, &Program::Valkey9, true);
    by_migrate(&Program::Ochre, &Program::Valkey9, true);
}

/// The snapshot and the AOF of Valkey, after `HSETEX h PXAT 9000000000000000000 FIELDS 1 f v`.
#[test]
fn a_field_of_valkey_that_expires_beyond_our_range_is_kept() {
    let far = 9_000_000_000_000_000_000_i64;
    let head = b"VALKEY080\xFE\x00\x16\x01h\x01\x01f\x01v";
    let snapshot = [&head[..], &far.to_le_bytes(), b"\xFF", &[0; 8]].concat();
    let mut log = Vec::new();
    let words = ["HSETEX", "h", "PXAT", &far.to_string(), "FIELDS", "1", "f", "v"];
    ochre_testkit::push_command(&mut log, &words);

    for (name, bytes, is_log) in [("dump.rdb", snapshot, "no"), ("appendonly.aof", log, "yes")] {
        for program in Program::ochre_and(&[Program::Valkey9]) {
            let dir = TempDir::new("far-expiry");
            std::fs::write(dir.join(name), &bytes).unwrap();
            let server = start(&program, &dir, &["--appendonly", is_log]);
            let mut client = server.client();
            wait_until("it is loaded", || client.info("persistence", "loading") == "0");

            let expiry = client.line("HPEXPIRETIME h FIELDS 1 f").items().unwrap()[0].integer();
            assert!(expiry >= Some((1 << 48) - 1), "{}, {name}: {expiry:?}", server.name());
        }
    }
}
