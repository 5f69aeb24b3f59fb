//! Ochre reports keys that it cannot load and commands that it cannot apply: R4.2, R5.3.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, NO_PASSWORD, Program, Server, TempDir};

use crate::persistence::save_format::stop;
use crate::sentinel::watch::{Kind, eventually, watch};

/// An RDB file without a checksum.
fn rdb(version: &str, records: &[u8]) -> Vec<u8> {
    [b"REDIS", version.as_bytes(), b"\xFE\0", records, b"\xFF\0\0\0\0\0\0\0\0"].concat()
}

const STRING: &[u8] = b"\0\x01k\x01v";
/// The key `doc`, as a RedisJSON with the unknown encoding 99 might save the document `1`.
const JSON: &[u8] = b"\x07\x03doc\x81\x45\xe2\x52\x38\xdf\x91\x2c\x63\x05\xc0\x01\0";
/// The key `new`, of a type that no server has yet.
const NEW_TYPE: &[u8] = b"\x63\x03new\x01a";

/// Plays a primary: accepts a replica, and gives it this snapshot.
fn serve(listener: &TcpListener, snapshot: &[u8]) -> TcpStream {
    let (mut link, _) = listener.accept().unwrap();
    let mut seen = Vec::new();
    let mut answered = 0;
    while !seen.windows(5).any(|word| word == b"PSYNC") {
        let commands = seen.iter().filter(|byte| **byte == b'*').count();
        for n in answered..commands {
            link.write_all(if n == 0 { b"+PONG\r\n" } else { b"+OK\r\n" }).unwrap();
        }
        answered = commands;
        let mut bytes = [0; 1024];
        let count = link.read(&mut bytes).unwrap();
        assert!(count > 0, "the replica has hung up");
        seen.extend_from_slice(&bytes[..count]);
    }
    write!(link, "+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), snapshot.len()).unwrap();
    link.write_all(snapshot).unwrap();
    link
}

fn primary() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    (listener, port)
}

fn command(line: &str) -> Vec<u8> {
    let mut out = Vec::new();
    ochre_testkit::push_command(&mut out, &Vec::from_iter(line.split(' ')));
    out
}

fn await_log(server: &Server, text: &str) {
    wait_until(text, || server.log().contains(text));
}

#[test]
fn a_newer_version_loads_if_its_types_are_known() {
    let dir = TempDir::new("newer");
    std::fs::write(dir.join("dump.rdb"), rdb("0018", STRING)).unwrap();
    let server = dir.server(&[]);
    assert_eq!(server.client().shown("GET k"), "\"v\"");
    assert!(server.log().contains("RDB version 18 is unknown"), "{}", server.log());
}

#[test]
fn the_log_hides_the_names_of_keys_on_request() {
    let (listener, port) = primary();
    let options = ["--hide-user-data-from-log", "yes", "--replicaof", "127.0.0.1", &port];
    let replica = Server::ochre(&[&NO_PASSWORD[..], &options].concat());
    let _link = serve(&listener, &rdb("0012", JSON));
    await_log(&replica, "'*redacted*' in DB 0");
    let _link = serve(&listener, &rdb("0012", &[STRING, STRING].concat()));
    await_log(&replica, "duplicated key '*redacted*'");
    assert!(!replica.log().contains("'doc'"), "{}", replica.log());
}

#[test]
fn keys_of_unknown_types_are_named_and_skipped_only_on_request() {
    let (listener, port) = primary();
    let options = [&NO_PASSWORD[..], &["--replicaof", "127.0.0.1", &port]].concat();
    let replica = Server::ochre(&options);
    let with_json = rdb("0012", &[JSON, STRING].concat());
    let _link = serve(&listener, &with_json);
    await_log(&replica, "1 of module type 'ReJSON-RL' ('doc' in DB 0)");
    let _link = serve(&listener, &rdb("0014", NEW_TYPE));
    await_log(&replica, "unknown type or opcode 99");

    // Each attempt costs the primary a snapshot, so the delay doubles.
    assert_eq!(replica.client().shown("CONFIG SET unknown-module-data skip"), "OK");
    let _link = serve(&listener, &with_json);
    assert!(replica.log().contains("Trying again in 2 s"), "{}", replica.log());
    replica.client().await_link();
    assert_eq!(replica.client().shown("KEYS *"), r#"["k"]"#);
    assert!(replica.log().contains("Skipped keys of unknown types"));
}

/// A replica that has loaded the key `k`, and is then sent `snapshot`.
fn resynchronize(diskless_load: &str, snapshot: &[u8], complaint: &str) -> Server {
    let (listener, port) = primary();
    let options = ["--repl-diskless-load", diskless_load, "--replicaof", "127.0.0.1", &port];
    let replica = Server::ochre(&[&NO_PASSWORD[..], &options].concat());
    let link = serve(&listener, &rdb("0012", STRING));
    replica.client().await_link();
    drop(link);

    let _link = serve(&listener, snapshot);
    await_log(&replica, complaint);
    replica
}

#[test]
fn a_replica_keeps_its_data_if_a_snapshot_has_a_newer_format() {
    let large = [&b"\0\x01l\x80\0\x40\0\0"[..], &vec![b'x'; 4 << 20]].concat();
    let library = b"\xf5\x12#!lua name=l\nnew()";
    for (diskless_load, snapshot, complaint) in [
        ("disabled", rdb("0012", library), "Error registering functions"),
        ("swapdb", rdb("0012", &[&large[..], library].concat()), "Error registering functions"),
        ("disabled", rdb("0099", &[&large, NEW_TYPE].concat()), "unknown type or opcode 99"),
        ("disabled", rdb("0017", &[&large[..], b"\x24\x01g\x05"].concat()), "type 36"),
        ("disabled", rdb("0012", b"\xfa\x10ochre-membership\x03new"), "a newer version"),
        (
            "disabled",
            rdb("0012", b"\xfa\x13ochre-module-search\x03new"),
            "definitions cannot be loaded",
        ),
    ] {
        let replica = resynchronize(diskless_load, &snapshot, complaint);
        assert_eq!(replica.client().shown("KEYS *"), r#"["k"]"#, "{complaint}");
    }
}

#[test]
fn a_replica_that_a_failed_load_has_emptied_is_not_promoted() {
    let replica = resynchronize("disabled", &rdb("0012", &STRING.repeat(2)), "duplicated key");
    assert_eq!(replica.client().info("replication", "slave_priority"), "0");
}

/// A long password fills the socket, as unread acknowledgements do after a while.
#[test]
fn a_replica_leaves_a_primary_that_does_not_read() {
    let (listener, port) = primary();
    let replica = Server::ochre(&[&NO_PASSWORD[..], &["--repl-timeout", "3600"]].concat());
    let mut client = replica.client();
    assert_eq!(client.cmd(&["CONFIG", "SET", "masterauth", &"x".repeat(16 << 20)]).error(), None);
    assert_eq!(client.cmd(&["REPLICAOF", "127.0.0.1", &port]).error(), None);

    let (mut link, _) = listener.accept().unwrap();
    link.write_all(b"+PONG\r\n").unwrap();
    link.read_exact(&mut [0; 1000]).unwrap();

    let (_next, port) = primary();
    assert_eq!(client.cmd(&["REPLICAOF", "127.0.0.1", &port]).error(), None);
    await_log(&replica, &format!("Connecting to MASTER 127.0.0.1:{port}"));
}

/// The offset of the next acknowledgement that follows a GETACK.
fn acknowledged(link: &mut TcpStream, replica: &mut Client, sent: &mut usize) -> usize {
    let request = command("REPLCONF GETACK *");
    link.write_all(&request).unwrap();
    *sent += request.len();
    wait_until("it is applied", || {
        replica.info("replication", "slave_repl_offset") == sent.to_string()
    });
    // The replica also acknowledges once a second, so the second read has only fresh ones.
    let mut bytes = [0; 4096];
    let count = [(); 2].map(|()| link.read(&mut bytes).unwrap())[1];
    let text = String::from_utf8_lossy(&bytes[..count]).into_owned();
    text.rsplit_once("\r\nACK\r\n").unwrap().1.lines().nth(1).unwrap().parse().unwrap()
}

#[test]
fn a_replica_that_lacks_a_write_says_so_and_is_not_counted() {
    let (listener, port) = primary();
    let dir = TempDir::new("diverged");
    let options = ["--appendonly", "yes", "--replicaof", "127.0.0.1", &port];
    let options = [&NO_PASSWORD[..], &options].concat();
    let replica = dir.server(&options);
    let mut client = replica.client();
    let mut link = serve(&listener, &rdb("0014", STRING));
    wait_until("the AOF is on", || {
        let is_linked = client.info("replication", "master_link_status") == "up";
        is_linked && crate::support::has_complete_aof(&mut client)
    });
    let good = command("SET a 1");
    let rest = [command("GRAPH.QUERY g x"), command("SET b 1")].concat();
    link.write_all(&[&good[..], &rest].concat()).unwrap();
    assert_eq!(acknowledged(&mut link, &mut client, &mut (good.len() + rest.len())), good.len());
    assert!(client.info("replication", "replica_diverged_reason").contains("GRAPH.QUERY"));
    assert_eq!(client.info("replication", "slave_priority"), i32::MAX.to_string());
    assert_eq!(client.info("stats", "unexpected_error_replies"), "1");
    assert_ne!(client.info("stats", "total_net_repl_input_bytes"), "0");
    stop(replica);

    // The command is in its AOF now. A full synchronization makes it sound again.
    let replica = dir.server(&options);
    let mut client = replica.client();
    assert_eq!(client.shown("GET b"), "\"1\"");
    assert_eq!(client.info("replication", "slave_priority"), i32::MAX.to_string());
    let _link = serve(&listener, &rdb("0014", STRING));
    client.await_link();
    assert_eq!(client.info("replication", "slave_priority"), "100");
}

#[test]
fn propagation_error_behavior_can_end_the_replica() {
    let (listener, port) = primary();
    let options = ["--propagation-error-behavior", "panic-on-replicas", "--replicaof", "127.0.0.1"];
    let mut replica = Server::ochre(&[&NO_PASSWORD[..], &options, &[&port]].concat());
    let mut link = serve(&listener, &rdb("0014", STRING));
    link.write_all(&command("GRAPH.QUERY g x")).unwrap();
    assert_eq!(replica.await_exit(), Some(1));
    assert!(replica.log().contains("GRAPH.QUERY"), "{}", replica.log());
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_hash_that_had_a_field_ttl_is_readable_by_redis_7_0() {
    let primary = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
    let mut client = primary.client();
    for line in ["HSET h a 1 b 2", "HEXPIRE h 100 FIELDS 1 a", "SAVE", "HSET h a 2"] {
        assert_eq!(client.line(line).error(), None);
    }
    assert!(primary.log().contains("The snapshot needs Redis 7.4 or later"), "{}", primary.log());
    let replica = Server::start(&Program::Redis7, &[]);
    replica.client().follow(primary.port());
    replica.client().await_link();
    assert_eq!(replica.client().shown("HGET h a"), "\"2\"");
}

#[test]
fn an_ochre_replica_saves_in_the_format_of_its_primary() {
    for (compat, magic) in [("redis-8", b"REDIS0012"), ("valkey-9", b"VALKEY080")] {
        let primary = Server::ochre(&["--repl-diskless-sync-delay", "0", "--compat", compat]);
        assert_eq!(primary.client().integer("HSETEX h EX 1000 FIELDS 1 f v"), 1);
        let replica = Server::ochre(&[]);
        replica.client().follow(primary.port());
        replica.client().await_link();
        wait_until("it has saved", || replica.client().shown("SAVE") == "OK");
        assert!(std::fs::read(replica.dir().join("dump.rdb")).unwrap().starts_with(magic));
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn writes_that_redis_has_appended_to_an_outdated_aof_are_kept() {
    let dir = TempDir::new("outdated");
    let options = ["--appendonly", "yes"];
    for (program, lines) in [
        (Program::Ochre, &["SET a 1", "CONFIG SET appendonly no", "SAVE"][..]),
        (Program::Redis7, &["SET b 1"]),
    ] {
        let server = dir.run(&program, &options);
        for line in lines {
            assert_eq!(server.client().shown(line), "OK");
        }
        stop(server);
    }
    assert_eq!(dir.server(&options).client().integer("EXISTS a b"), 2);
}

#[test]
fn deduplication_and_released_entries_reach_an_ochre_replica() {
    let primary = Server::ochre(&["--repl-diskless-sync-delay", "0", "--stream-idmp-maxsize", "7"]);
    let replica = Server::ochre(&[]);
    let mut source = primary.client();
    let mut target = replica.client();
    target.follow(primary.port());
    target.await_link();
    let id = source.shown("XADD x IDMP p m * f v");
    source.line("XGROUP CREATE x g 0");
    source.line("XREADGROUP GROUP g me STREAMS x >");
    assert_eq!(source.integer(&format!("XNACK x g FAIL IDS 1 {id}")), 1);
    wait_until("the replica has all", || source.integer("WAIT 1 100") == 1);
    target.line("REPLICAOF NO ONE");
    assert_eq!(target.shown("XPENDING x g - + 9"), source.shown("XPENDING x g - + 9"));
    assert_eq!(target.shown("XADD x IDMP p m * f v"), id);
    assert!(source.shown("XINFO STREAM x").contains(r#""idmp-maxsize", (int) 7"#));
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn the_configuration_of_redis_8_8_is_accepted() {
    let redis = Program::Redis("redis88");
    let theirs = Server::start(&redis, &[]);
    let ours = Server::ochre(&[]);
    let mut theirs = theirs.client();
    let mut ours = ours.client();
    for pair in theirs.line("CONFIG GET *").items().unwrap().chunks(2) {
        let name = pair[0].bytes().unwrap();
        let known = ours.cmd(&[&b"CONFIG"[..], b"GET", name]);
        assert!(!known.items().unwrap().is_empty(), "{}", name.escape_ascii());
    }
    for (list, sign) in [("COMMAND LIST", "+"), ("ACL CAT", "-@")] {
        for name in theirs.line(list).items().unwrap() {
            let rule = format!("{sign}{}", name.bytes().unwrap().escape_ascii());
            assert_eq!(ours.cmd(&["ACL", "SETUSER", "u", &rule]).error(), None, "{rule}");
        }
    }
}

#[test]
fn under_lrm_only_writes_refresh_a_key() {
    let server = Server::ochre(&["--maxmemory-policy", "allkeys-lrm"]);
    let mut client = server.client();
    client.line("SET k v");
    let payload = client.line("DUMP k").bytes().unwrap().to_vec();
    client.cmd(&[&b"RESTORE"[..], b"k", b"0", &payload, b"REPLACE", b"IDLETIME", b"1000"]);
    client.line("GET k");
    assert!(client.integer("OBJECT IDLETIME k") >= 1000);
    client.line("APPEND k v");
    assert!(client.integer("OBJECT IDLETIME k") < 1000);
}

/// The diverged replica has the better `replica-priority`, and as high an offset.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_sentinel_of_redis_promotes_the_sound_replica() {
    let mut primary = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
    let sound = Server::ochre(&[]);
    let narrow = Server::ochre(&["--databases", "1", "--replica-priority", "1"]);
    for replica in [&sound, &narrow] {
        replica.client().follow(primary.port());
        replica.client().await_link();
    }
    let mut client = primary.client();
    client.line("SELECT 5");
    client.line("SET k v");
    eventually("it has diverged", || {
        narrow.client().shown("INFO replication").contains("diverged")
    });
    let sentinel = watch(Kind::Redis7, primary.port(), 1);
    eventually("the sentinel knows both priorities", || {
        let replicas = sentinel.client().shown("SENTINEL REPLICAS m");
        replicas.contains(&i32::MAX.to_string()) && replicas.matches("\"ok\"").count() == 2
    });
    primary.kill();
    eventually("it fails over", || sentinel.primary_port() != primary.port());
    assert_eq!(sentinel.primary_port(), sound.port());
}

#[test]
fn a_missing_aof_directory_prevents_startup() {
    let dir = TempDir::new("signpost");
    std::fs::write(dir.join("appendonly.aof"), command("SET k v")).unwrap();
    stop(dir.server(&["--appendonly", "yes"]));
    std::fs::rename(dir.join("appendonlydir"), dir.join("elsewhere")).unwrap();
    let (code, log) = crate::persistence::loading::try_start(dir.path(), &["--appendonly", "yes"]);
    assert!(code == Some(1) && log.contains("has moved to"), "{code:?}: {log}");
}

#[test]
fn a_single_file_aof_loads_if_the_aof_directory_is_its_own() {
    let dir = TempDir::new("dot");
    std::fs::write(dir.join("appendonly.aof"), command("SET k v")).unwrap();
    for _ in 0..2 {
        let server = dir.server(&["--appendonly", "yes", "--appenddirname", "."]);
        assert_eq!(server.client().shown("GET k"), "\"v\"");
        stop(server);
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_new_type_under_an_old_version_reaches_an_old_replica() {
    let options = ["--repl-diskless-sync-delay", "0"];
    let primary = Server::ochre(&options);
    let replica = Server::start(&Program::Redis7, &[]);
    let mut source = primary.client();
    let mut target = replica.client();
    target.follow(primary.port());
    target.await_link();
    // The set of `a` as a listpack, which Redis 7.2 introduced, with the version 6.
    let payload = b"\x14\x0a\x0a\0\0\0\x01\0\x81a\x02\xff\x06\0\x08\xed\xaa\x28\x91\x25\xae\x6e";
    assert_eq!(source.cmd(&[&b"RESTORE"[..], b"set", b"0", payload]).error(), None);
    eventually("it arrives", || target.shown("SMEMBERS set") == r#"["a"]"#);
}

#[test]
fn the_types_and_compressed_files_of_valkey_are_named_in_the_error() {
    for (bytes, expected) in [
        (
            &b"VALKEY081\xFE\0\x17\x01k\x01a\xFF\0\0\0\0\0\0\0\0"[..],
            "type 23 of Valkey (path hash)",
        ),
        (b"VCS\x01\x09\0\x01\x04\x22\x4D\x18", "compressed file of Valkey (VCS)"),
    ] {
        for (name, is_aof) in [("dump.rdb", "no"), ("appendonly.aof", "yes")] {
            let dir = TempDir::new("valkey");
            std::fs::write(dir.join(name), bytes).unwrap();

            let (code, log) =
                crate::persistence::loading::try_start(dir.path(), &["--appendonly", is_aof]);
            assert!(code == Some(1) && log.contains(expected), "{code:?}: {log}");
        }
    }
}

#[test]
fn an_array_is_read_back_from_the_format_of_valkey() {
    let server = crate::support::debug_server(&["--compat", "valkey-9"]);
    let mut client = server.client();
    for line in ["HSETEX h EX 1000 FIELDS 1 f v", "ARSET a 0 v", "DEBUG RELOAD"] {
        assert_eq!(client.line(line).error(), None, "{line}");
    }

    assert!(std::fs::read(server.dir().join("dump.rdb")).unwrap().starts_with(b"VALKEY"));
    assert_eq!(client.shown("ARGET a 0"), r#""v""#);
}
