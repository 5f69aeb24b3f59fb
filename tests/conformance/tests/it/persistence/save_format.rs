//! `save-format`: the named server loads the complete file, or the save is refused.

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, TempDir, Value};

/// Values of every type and form that all servers know, with and without expiry, in two databases.
pub(crate) fn fill(client: &mut Client) {
    for line in [
        "SET text hello",
        "SET number 12345",
        "SET empty ''",
        "SETEX expires 10000 soon",
        "RPUSH list a b 1 2 -7 70000",
        "SADD ints 1 2 3 100000",
        "SADD words a b c 12",
        "HSET hash f v g 12",
        "ZADD zset 1 a 2.5 b -inf c",
        "XADD stream 1-1 f v g w",
        "XADD stream 2-1 f v",
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group me COUNT 1 STREAMS stream >",
        "SETBIT bits 1000 1",
        "PFADD sketch a b c d",
        "GEOADD places 13.361389 38.115556 Palermo",
        "SELECT 5",
        "SET elsewhere x",
        "SELECT 0",
    ] {
        let shown = client.shown(line);
        assert!(!shown.starts_with("(err)"), "{line}: {shown}");
    }
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    assert_eq!(client.cmd(&["FUNCTION", "LOAD", library]), Value::Bulk(b"lib".to_vec()));
    client.cmd(&["SET", "large", &"x".repeat(100_000)]);
    client.cmd(&["RPUSH", "longlist", &"y".repeat(10_000), "z"]);
    for n in 0..2000 {
        let name = format!("element:{n}");
        client.cmd(&["RPUSH", "biglist", &name]);
        client.cmd(&["SADD", "bigset", &name]);
        client.cmd(&["HSET", "bighash", &name, &name]);
        client.cmd(&["ZADD", "bigzset", &n.to_string(), &name]);
    }
}

/// Ends a server without a snapshot.
pub(crate) fn stop(mut server: Server) {
    server.client().send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(server.await_exit(), Some(0), "the server ends");
}

/// A value of `save-format`.
struct Format {
    name: &'static str,
    /// The first bytes of a file in this format.
    magic: &'static [u8],
    /// The servers that load this format.
    programs: Vec<Program>,
}

fn formats() -> [Format; 4] {
    let seven = Program::Redis7;
    let eight = Program::Redis8;
    let valkey = Program::Valkey9;
    [
        Format {
            name: "redis-7.0",
            magic: b"REDIS0010",
            programs: vec![seven, eight.clone(), valkey.clone()],
        },
        Format {
            name: "redis-7.2",
            magic: b"REDIS0011",
            programs: vec![eight.clone(), valkey.clone()],
        },
        Format { name: "redis-8", magic: b"REDIS0012", programs: vec![eight] },
        Format { name: "valkey-9", magic: b"VALKEY080", programs: vec![valkey] },
    ]
}

#[test]
fn each_format_is_loaded_by_its_server() {
    for Format { name: format, magic, programs } in formats() {
        let dir = TempDir::new(&format!("format-{format}"));
        // `save-format` overrides `compat`.
        let server = dir.server(&["--compat", "redis-8", "--save-format", format]);
        let mut client = server.client();
        fill(&mut client);
        let expected = client.digest();
        assert_eq!(client.shown("SAVE"), "OK", "{format}");
        stop(server);
        let file = dir.join("dump.rdb");
        let bytes = std::fs::read(&file).unwrap();
        assert_eq!(&bytes[..9], magic, "{format}");
        for program in &Program::ochre_and(&programs) {
            let theirs = dir.run(program, &[]);
            let mut client = theirs.client();
            assert_eq!(client.digest(), expected, "{} reads {format}", program.name());
            assert_eq!(client.integer("FCALL one 0"), 1, "{} reads {format}", program.name());
            let pending = "[(int) 1, \"1-1\", \"1-1\", [[\"me\", \"1\"]]]";
            assert_eq!(client.shown("XPENDING stream group"), pending);
            client.send(&["SHUTDOWN", "NOSAVE"]);
        }
        // Ochre loads the file too.
        std::fs::write(&file, bytes).unwrap();
        let ours = dir.server(&[]);
        assert_eq!(ours.client().digest(), expected, "we read {format}");
    }
}

/// A base of the append-only file in the format of another server, with what follows it.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn append_only_files_move_to_redis_7() {
    let dir = TempDir::new("format-aof");
    let options = ["--appendonly", "yes", "--save-format", "redis-7.0"];
    let server = dir.server(&options);
    let mut client = server.client();
    fill(&mut client);
    client.cmd(&["BGREWRITEAOF"]);
    wait_until("the end of the rewrite", || client.info("persistence", "aof_rewrites") == "1");
    client.cmd(&["SET", "late", "x"]);
    let expected = client.digest();
    stop(server);
    let theirs = dir.run(&Program::Redis7, &["--appendonly", "yes"]);
    assert_eq!(theirs.client().digest(), expected);
}

#[test]
fn a_save_fails_if_the_format_cannot_hold_the_data() {
    let dir = TempDir::new("format-refused");
    let server = dir.server(&["--save-format", "redis-7.2", "--hash-max-listpack-entries", "10"]);
    let mut client = server.client();
    client.cmd(&["SET", "plain", "x"]);
    assert_eq!(client.shown("SAVE"), "OK");
    let file = dir.join("dump.rdb");
    let large: Vec<String> = (0..5000).map(|n| format!("field:{n}")).collect();
    let mut hset = vec!["HSET", "many"];
    for field in &large {
        hset.extend([field.as_str(), "v"]);
    }
    // Cover inline hashes, large hashes and a sketch.
    let cases: [(&[&[&str]], &str); 3] = [
        (
            &[&["HSET", "few", "f", "v"], &["HEXPIRE", "few", "1000", "FIELDS", "1", "f"]],
            "'few' of type hash with fields that expire",
        ),
        (
            &[&hset, &["HEXPIRE", "many", "1000", "FIELDS", "1", "field:7"]],
            "'many' of type hash with fields that expire",
        ),
        (&[&["ARSET", "seats", "1", "x"]], "'seats' of type array"),
    ];
    for (commands, what) in cases {
        let before = std::fs::read(&file).unwrap();
        for command in commands {
            let reply = client.cmd(command);
            assert!(!matches!(reply, Value::Error(_)), "{what}: {reply:?}");
        }
        assert_eq!(client.cmd(&["SAVE"]), Value::Error(b"ERR".to_vec()), "{what}");
        let wanted = format!("save-format redis-7.2 cannot represent key {what}");
        assert!(server.log().contains(&wanted), "{wanted}");
        assert_eq!(std::fs::read(&file).unwrap(), before, "the old file stays: {what}");
        assert_eq!(client.shown("BGSAVE"), "Background saving started");
        wait_until("a failed snapshot", || {
            client.info("persistence", "rdb_last_bgsave_status") == "err"
                && client.info("persistence", "rdb_bgsave_in_progress") == "0"
        });
        // The refused save leaves the file unchanged and does not block the next save.
        client.cmd(&["DEL", "few", "many", "seats"]);
        assert_eq!(client.shown("SAVE"), "OK", "{what}");
        assert_eq!(client.info("persistence", "rdb_last_bgsave_status"), "ok");
    }
    // A format with field TTLs can save the hash, as can the default.
    client.cmd(&["HSET", "few", "f", "v"]);
    client.cmd(&["HEXPIRE", "few", "1000", "FIELDS", "1", "f"]);
    for format in ["redis-8", "valkey-9", "auto"] {
        assert_eq!(client.shown(&format!("CONFIG SET save-format {format}")), "OK");
        assert_eq!(client.shown("SAVE"), "OK", "{format}");
    }
    assert!(client.shown("CONFIG SET save-format redis-6").starts_with("(err)"));
}

/// Fields that expire, in the formats that have them.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn field_ttls_are_saved_in_the_formats_that_have_them() {
    for (format, program) in [("redis-8", Program::Redis8), ("valkey-9", Program::Valkey9)] {
        let dir = TempDir::new(&format!("format-fields-{format}"));
        let server = dir.server(&["--save-format", format]);
        let mut client = server.client();
        client.cmd(&["HSET", "h", "f", "v", "g", "w"]);
        client.cmd(&["HPEXPIREAT", "h", "4000000000123", "FIELDS", "1", "f"]);
        assert_eq!(client.shown("SAVE"), "OK");
        stop(server);
        let theirs = dir.run(&program, &[]);
        let mut client = theirs.client();
        assert_eq!(client.integer("HLEN h"), 2);
        let times = client.cmd(&["HPEXPIRETIME", "h", "FIELDS", "2", "f", "g"]);
        assert_eq!(
            times,
            Value::Array(vec![Value::Integer(4_000_000_000_123), Value::Integer(-1)])
        );
        client.send(&["SHUTDOWN", "NOSAVE"]);
    }
}

/// Replicas receive a format they can load, regardless of `save-format`.
#[test]
fn save_format_does_not_affect_replicas() {
    let dir = TempDir::new("format-replica");
    let primary = dir.server(&["--save-format", "redis-7.0"]);
    let mut client = primary.client();
    client.cmd(&["HSET", "h", "f", "v"]);
    client.cmd(&["HPEXPIREAT", "h", "4000000000123", "FIELDS", "1", "f"]);
    client.cmd(&["BF.ADD", "bloom", "x"]);
    let replica = Server::ochre(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    let mut reader = replica.client();
    wait_until("the replica's data", || {
        reader.shown("BF.EXISTS bloom x") == "(int) 1"
            && reader.cmd(&["HPEXPIRETIME", "h", "FIELDS", "1", "f"])
                == Value::Array(vec![Value::Integer(4_000_000_000_123)])
    });
}
