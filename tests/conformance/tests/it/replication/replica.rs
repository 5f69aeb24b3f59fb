//! Ochre as a replica: of real servers, of itself, and in chains: R5.
//!
//! Each test ends with equal fingerprints (DEBUG DIGEST) of all servers that share a history.

use ochre_conformance::commands::Commands;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, NO_PASSWORD, Program, Server, TempDir, Value};

use crate::support::debug_server;
use crate::{PrintSeed, seed};

/// Writes of all families that Redis 7.0 and all later ones know.
pub(crate) const WRITES: &str = "
    SET {k} {v} [EX {ttl}|PX {ttl}000|KEEPTTL] [NX|XX]
    SET {k} {v} PX 5
    SETEX {k} {ttl} {v}
    GETEX {k} [EX {ttl}|PERSIST]
    GETDEL {k}
    APPEND {k} {v}
    SETRANGE {k} {n} {v}
    INCR {k}
    INCRBYFLOAT {k} {f}
    MSET {k}{v}+
    RPUSH {k} {v}+
    LPUSH {k} {m}+
    LPOP {k} [{n}]
    LINSERT {k} (BEFORE|AFTER) {m} {v}
    LTRIM {k} {i} {i}
    LMOVE {k} {k} (LEFT|RIGHT) (LEFT|RIGHT)
    HSET {k} {m}{v}+
    HINCRBY {k} {m} {i}
    HDEL {k} {m}+
    SADD {k} {m}+
    SREM {k} {m}+
    SPOP {k} [{n}]
    SUNIONSTORE {k} {k}+
    ZADD {k} {i}{m}+
    ZINCRBY {k} {i} {m}
    ZPOPMIN {k} [{n}]
    ZUNIONSTORE {k} 2 {k} {k}
    SETBIT {k} {n}57 (0|1)
    BITOP (AND|OR|XOR) {k} {k}+
    PFADD {k} {m}+
    XADD {k} * {m}{v}+
    XTRIM {k} MAXLEN {n}
    XGROUP CREATE {k} {g} 0 MKSTREAM
    XREADGROUP GROUP {g} {c} COUNT 2 STREAMS {k} >
    GEOADD {k} {n} {n} {m}
    EXPIRE {k} {ttl}
    PEXPIRE {k} 3
    PERSIST {k}
    RENAME {k} {k}
    COPY {k} {k} [REPLACE]
    DEL {k}
    UNLINK {k}
    SELECT (0|1|2)
    SORT {k} STORE {k}
";

pub(crate) fn debug(program: &Program, options: &[&str]) -> Server {
    let mut all = vec!["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];
    all.extend_from_slice(options);
    Server::start(program, &all)
}

pub(crate) fn ochre(options: &[&str]) -> Server {
    debug(&Program::Ochre, options)
}

/// Random writes, some of them in transactions.
pub(crate) fn write(client: &mut Client, seed: u64, count: usize) {
    let mut commands = Commands::new(WRITES, seed);
    for n in 0..count {
        let args = commands.next_command();
        if n % 16 == 0 {
            client.cmd(&["MULTI"]);
            client.cmd(&args);
            client.cmd(&["INCR", "transactions"]);
            client.cmd(&["EXEC"]);
        } else {
            client.cmd(&args);
        }
    }
    client.cmd(&["SELECT", "0"]);
}

/// Waits until a replica reaches the primary's current offset.
pub(crate) fn catch_up(primary: &mut Client, replica: &mut Client) {
    let offset = |client: &mut Client| -> i64 {
        client.info("replication", "master_repl_offset").parse().unwrap_or(-1)
    };
    wait_until("the replica has caught up", || {
        let theirs = offset(primary);
        replica.is_linked() && offset(replica) >= theirs
    });
}

/// Waits until all replicas have caught up, and compares the data.
pub(crate) fn same(primary: &mut Client, replicas: &mut [&mut Client]) {
    for replica in replicas {
        catch_up(primary, replica);
        // The primary deletes expired keys asynchronously.
        wait_until("the data is the same", || {
            let ours = replica.cmd(&["DEBUG", "DIGEST"]);
            ours == primary.cmd(&["DEBUG", "DIGEST"])
        });
    }
}

pub(crate) fn refusal(reply: &Value) -> String {
    match reply {
        Value::Error(text) => String::from_utf8_lossy(text).into_owned(),
        other => panic!("not refused: {other:?}"),
    }
}

/// Tests a full synchronization under writes, then a disconnect and a partial one.
fn follows(program: &Program, primary_options: &[&str], replica_options: &[&str]) {
    let seed = seed();
    let _print = PrintSeed(seed);
    let primary = debug(program, primary_options);
    let mut client = primary.client();
    write(&mut client, seed, 1000);
    client.cmd(&["SET", "large", &"x".repeat(200_000)]);
    client.cmd(&["SET", "far", "v", "PX", "100000000"]);
    client.cmd(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=lib\nredis.register_function{function_name='f',callback=function() return 7 end,\
         flags={'no-writes'}}",
    ]);
    let replica = ochre(replica_options);
    let mut follower = replica.client();
    follower.cmd(&["SET", "mine", "goes"]);
    follower.follow(primary.port());
    write(&mut client, seed ^ 1, 1000);
    same(&mut client, &mut [&mut follower]);
    client.cmd(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=later\nredis.register_function('g',function() end)",
    ]);
    wait_until("a library comes with the stream", || {
        follower.shown("FUNCTION LIST").contains("later")
    });
    assert_eq!(follower.shown("GET mine"), "(nil)");
    assert_eq!(follower.shown("FCALL f 0"), "(int) 7");
    assert_eq!(client.stat("sync_full"), 1);
    // Disconnect from each side in turn.
    client.cmd(&["CLIENT", "KILL", "TYPE", "replica"]);
    write(&mut client, seed ^ 2, 200);
    same(&mut client, &mut [&mut follower]);
    follower.cmd(&["CLIENT", "KILL", "TYPE", "master"]);
    write(&mut client, seed ^ 3, 200);
    wait_until("a second partial synchronisation", || client.stat("sync_partial_ok") == 2);
    same(&mut client, &mut [&mut follower]);
    assert_eq!(client.stat("sync_full"), 1, "one full synchronisation only");
    // The primary knows the replica's offset.
    client.cmd(&["SET", "last", "1"]);
    assert_eq!(client.integer("WAIT 1 10000"), 1);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn ochre_replicates_from_redis_7_with_a_streamed_snapshot() {
    follows(&Program::Redis7, &[], &[]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn ochre_replicates_from_redis_7_with_a_snapshot_file() {
    follows(&Program::Redis7, &["--repl-diskless-sync", "no"], &["--io-threads", "1"]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn ochre_replicates_from_redis_7_with_diskless_load() {
    let file = ["--repl-diskless-sync", "no"];
    follows(&Program::Redis7, &[], &["--repl-diskless-load", "flush-before-load"]);
    follows(&Program::Redis7, &file, &["--repl-diskless-load", "flush-before-load"]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn ochre_replicates_from_valkey_9() {
    follows(&Program::Valkey9, &[], &[]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn ochre_replicates_from_redis_8() {
    follows(&Program::Redis8, &[], &[]);
}

#[test]
fn ochre_replicates_from_ochre() {
    simulate!();
    follows(&Program::Ochre, &[], &["--io-threads", "1"]);
    follows(&Program::Ochre, &["--appendonly", "yes"], &["--repl-diskless-load", "on-empty-db"]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn ochre_relays_the_stream_between_two_redis_servers() {
    let seed = seed();
    let _print = PrintSeed(seed);
    let first = debug(&Program::Redis7, &[]);
    let second = ochre(&["--compat", "redis-7.0"]);
    let third = debug(&Program::Redis7, &[]);
    let mut a = first.client();
    let mut b = second.client();
    let mut c = third.client();
    write(&mut a, seed, 500);
    b.follow(first.port());
    b.await_link();
    // Join mid-stream, with another database selected.
    a.cmd(&["SELECT", "2"]);
    a.cmd(&["INCR", "here"]);
    c.follow(second.port());
    a.cmd(&["INCR", "here"]);
    write(&mut a, seed ^ 1, 500);
    same(&mut a, &mut [&mut b, &mut c]);
    // The same offsets and the same history all along the chain.
    let ids: Vec<String> =
        [&mut a, &mut b, &mut c].map(|client| client.info("replication", "master_replid")).into();
    assert!(ids.windows(2).all(|pair| pair[0] == pair[1]), "{ids:?}");
    // The last replica resynchronizes partially, from either upstream server.
    b.cmd(&["CLIENT", "KILL", "TYPE", "replica"]);
    write(&mut a, seed ^ 2, 200);
    same(&mut a, &mut [&mut b, &mut c]);
    c.follow(first.port());
    write(&mut a, seed ^ 3, 200);
    same(&mut a, &mut [&mut b, &mut c]);
    assert_eq!(b.stat("sync_full"), 1);
    assert_eq!(b.stat("sync_partial_ok"), 1);
    assert_eq!(a.stat("sync_partial_ok"), 1);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn redis_relays_the_stream_between_two_ochre_servers() {
    let seed = seed();
    let _print = PrintSeed(seed);
    let first = ochre(&["--compat", "redis-7.0"]);
    let second = debug(&Program::Redis7, &[]);
    let third = ochre(&["--compat", "redis-7.0"]);
    let fourth = ochre(&[]);
    let mut a = first.client();
    let mut b = second.client();
    let mut c = third.client();
    let mut d = fourth.client();
    write(&mut a, seed, 500);
    b.follow(first.port());
    c.follow(second.port());
    d.follow(third.port());
    write(&mut a, seed ^ 1, 500);
    same(&mut a, &mut [&mut b, &mut c, &mut d]);
    // When the second server's replication ID changes, its replicas need no full synchronization.
    let before = c.stat("sync_full");
    b.cmd(&["REPLICAOF", "NO", "ONE"]);
    write(&mut b, seed ^ 2, 200);
    same(&mut b, &mut [&mut c, &mut d]);
    assert_eq!(b.stat("sync_full"), 1);
    assert_eq!(c.stat("sync_full"), before);
}

/// A server in a directory that outlives it.
fn in_dir(dir: &TempDir, options: &[&str]) -> Server {
    dir.server(&[&["--repl-diskless-sync-delay", "0"], options].concat())
}

fn shut_down(mut server: Server) {
    server.client().send(&["SHUTDOWN", "SAVE"]);
    server.await_exit();
}

#[test]
fn a_restart_needs_no_snapshot() {
    simulate!();
    let seed = seed();
    let _print = PrintSeed(seed);
    let mine = TempDir::new("replica-restart");
    let theirs = TempDir::new("primary-restart");
    let primary = in_dir(&theirs, &[]);
    let port = primary.port().to_string();
    let mut a = primary.client();
    write(&mut a, seed, 300);
    let replica = in_dir(&mine, &["--replicaof", "127.0.0.1", &port]);
    let mut b = replica.client();
    a.cmd(&["SELECT", "1"]);
    a.cmd(&["INCR", "n"]);
    same(&mut a, &mut [&mut b]);
    shut_down(replica);
    // A restarting replica must not expire keys itself.
    a.cmd(&["INCR", "n"]);
    let replica = in_dir(&mine, &["--replicaof", "127.0.0.1", &port]);
    let mut b = replica.client();
    write(&mut a, seed ^ 1, 100);
    same(&mut a, &mut [&mut b]);
    assert_eq!(a.stat("sync_full"), 1);
    assert_eq!(a.stat("sync_partial_ok"), 1);
    // The primary restarts.
    a.cmd(&["FLUSHALL"]);
    for n in 0..100 {
        a.cmd(&["SET", &format!("k{n}"), "v"]);
    }
    same(&mut a, &mut [&mut b]);
    shut_down(primary);
    wait_until("the link is down", || !b.is_linked());
    let primary = in_dir(&theirs, &[]);
    let mut a = primary.client();
    a.cmd(&["INCR", "n"]);
    b.follow(primary.port());
    same(&mut a, &mut [&mut b]);
    assert_eq!(a.stat("sync_full"), 0);
    assert_eq!(a.stat("sync_partial_ok"), 1);
}

#[test]
fn the_append_only_file_of_a_replica_has_its_data() {
    let seed = seed();
    let _print = PrintSeed(seed);
    let dir = TempDir::new("replica-aof");
    let primary = debug(&Program::redis7_or_ochre(), &[]);
    let mut a = primary.client();
    write(&mut a, seed, 200);
    let mut replica = in_dir(&dir, &["--appendonly", "yes", "--appendfsync", "always"]);
    let mut b = replica.client();
    b.follow(primary.port());
    b.await_link();
    a.cmd(&["SELECT", "1"]);
    a.cmd(&["INCR", "n"]);
    // The AOF restarts while the stream has another database selected.
    wait_until("the file is on again", || crate::support::has_complete_aof(&mut b));
    a.cmd(&["INCR", "n"]);
    write(&mut a, seed ^ 1, 200);
    same(&mut a, &mut [&mut b]);
    replica.kill();
    let replica = in_dir(&dir, &["--appendonly", "yes"]);
    let mut b = replica.client();
    // The primary got no writes meanwhile, but keys may still expire on both servers.
    wait_until("the data is what it was", || {
        b.cmd(&["DEBUG", "DIGEST"]) == a.cmd(&["DEBUG", "DIGEST"])
    });
    b.follow(primary.port());
    write(&mut a, seed ^ 2, 50);
    same(&mut a, &mut [&mut b]);
}

#[test]
fn a_replica_refuses_writes() {
    let primary = debug(&Program::redis7_or_ochre(), &[]);
    let replica = ochre(&[]);
    let mut a = primary.client();
    let mut b = replica.client();
    b.follow(primary.port());
    b.await_link();
    const TEXT: &str = "READONLY You can't write against a read only replica.";
    assert_eq!(refusal(&b.cmd(&["SET", "k", "v"])), TEXT);
    assert!(refusal(&b.cmd(&["EVAL", "return redis.call('set','k','v')", "0"])).starts_with(TEXT));
    b.cmd(&["MULTI"]);
    assert_eq!(refusal(&b.cmd(&["DEL", "k"])), TEXT);
    assert!(refusal(&b.cmd(&["EXEC"])).starts_with("EXECABORT"));
    assert!(refusal(&b.cmd(&["WAIT", "1", "0"])).starts_with("ERR WAIT cannot be used"));
    b.cmd(&["CONFIG", "SET", "replica-read-only", "no"]);
    assert_eq!(b.cmd(&["SET", "own", "v"]), Value::Status(b"OK".to_vec()));
    // A replica's local writes are not propagated.
    a.cmd(&["SET", "k", "v"]);
    wait_until("the key comes", || b.shown("GET k") == "\"v\"");
    assert_eq!(a.shown("GET own"), "(nil)");
    let ours = b.info("replication", "slave_repl_offset");
    wait_until("offsets agree", || a.info("replication", "master_repl_offset") >= ours);
}

#[test]
fn stale_data_is_served_only_if_configured() {
    let mut primary = debug(&Program::redis7_or_ochre(), &[]);
    let replica = ochre(&[]);
    let mut a = primary.client();
    let mut b = replica.client();
    a.cmd(&["SET", "k", "v"]);
    b.follow(primary.port());
    same(&mut a, &mut [&mut b]);
    primary.kill();
    wait_until("the link is down", || !b.is_linked());
    assert_eq!(b.shown("GET k"), "\"v\"");
    b.cmd(&["CONFIG", "SET", "replica-serve-stale-data", "no"]);
    let text = "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";
    assert_eq!(refusal(&b.cmd(&["GET", "k"])), text);
    assert_eq!(b.cmd(&["PING"]), Value::Error(text.as_bytes().to_vec()));
    assert!(matches!(b.cmd(&["INFO", "server"]), Value::Bulk(_)));
    assert_eq!(refusal(&b.cmd(&["PSYNC", "?", "-1"])).split(' ').next(), Some("MASTERDOWN"));
    b.cmd(&["CONFIG", "SET", "replica-serve-stale-data", "yes"]);
    assert_eq!(refusal(&b.cmd(&["PSYNC", "?", "-1"])).split(' ').next(), Some("NOMASTERLINK"));
    b.cmd(&["REPLICAOF", "NO", "ONE"]);
    assert_eq!(b.cmd(&["SET", "k", "w"]), Value::Status(b"OK".to_vec()));
}

/// A replica hides expired keys but keeps them until the primary deletes them.
#[test]
fn only_the_primary_deletes_expired_keys() {
    let primary = debug(&Program::redis7_or_ochre(), &[]);
    let replica = ochre(&[]);
    let mut a = primary.client();
    let mut b = replica.client();
    b.follow(primary.port());
    b.await_link();
    a.cmd(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]);
    for name in ["one", "two", "three"] {
        a.cmd(&["SET", name, "v", "PX", "50"]);
    }
    a.cmd(&["SADD", "other", "m"]);
    wait_until("they are here", || b.integer("DBSIZE") == 4);
    wait_until("they are past their time", || b.integer("EXISTS one two three") == 0);
    assert_eq!(b.shown("GET one"), "(nil)");
    assert_eq!(b.integer("TTL two"), -2);
    assert_eq!(b.shown("MGET one two"), "[(nil), (nil)]");
    // The keys remain until the primary expires them.
    assert_eq!(b.integer("DBSIZE"), 4);
    a.cmd(&["GET", "one"]);
    wait_until("one of them goes", || b.integer("DBSIZE") == 3);
    // A command from the primary sees the key even if it has expired by the replica's clock.
    a.cmd(&["SET", "two", "again"]);
    wait_until("it is back", || b.shown("GET two") == "\"again\"");
    a.cmd(&["DEBUG", "SET-ACTIVE-EXPIRE", "1"]);
    wait_until("all is gone", || b.integer("DBSIZE") == 2);
    same(&mut a, &mut [&mut b]);
    // A promoted replica expires keys itself.
    a.cmd(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]);
    a.cmd(&["SET", "late", "v", "PX", "30"]);
    wait_until("it is here", || b.integer("DBSIZE") == 3);
    b.cmd(&["REPLICAOF", "NO", "ONE"]);
    wait_until("it goes", || b.integer("DBSIZE") == 2);
}

#[test]
fn wait_counts_replicas() {
    let primary = ochre(&["--appendonly", "yes"]);
    let first = debug(&Program::redis7_or_ochre(), &["--repl-diskless-load", "disabled"]);
    let second = ochre(&[]);
    let mut a = primary.client();
    let mut b = first.client();
    let mut c = second.client();
    assert_eq!(a.integer("WAIT 0 0"), 0);
    a.cmd(&["CONFIG", "SET", "compat", "redis-7.0"]);
    b.follow(primary.port());
    c.follow(primary.port());
    a.cmd(&["SET", "k", "v"]);
    b.await_link();
    c.await_link();
    a.cmd(&["SET", "k", "w"]);
    assert_eq!(a.integer("WAIT 2 20000"), 2);
    // Waiting for more replicas than exist times out.
    a.cmd(&["INCR", "n"]);
    assert_eq!(a.integer("WAIT 3 300"), 2);
    // An unresponsive replica is not counted.
    c.cmd(&["CLIENT", "KILL", "TYPE", "master"]);
    c.cmd(&["REPLICAOF", "NO", "ONE"]);
    a.cmd(&["INCR", "n"]);
    assert_eq!(a.integer("WAIT 1 20000"), 1);
    assert_eq!(a.shown("WAITAOF 1 0 20000"), "[(int) 1, (int) 0]");
    let mut blocked = primary.client();
    blocked.cmd(&["INCR", "n"]);
    assert_eq!(blocked.integer("WAIT 1 20000"), 1);
    let id = blocked.integer("CLIENT ID");
    blocked.send(&["WAIT", "5", "0"]);
    wait_until("it waits", || a.info("clients", "blocked_clients") == "1");
    assert_eq!(a.integer(&format!("CLIENT UNBLOCK {id}")), 1);
    assert_eq!(blocked.reply(), Value::Integer(1));
    // WAITAOF needs an Ochre replica, because Redis 7.0 does not report its synced offset.
    let third = ochre(&["--appendonly", "yes", "--appendfsync", "always"]);
    let mut d = third.client();
    d.follow(primary.port());
    d.await_link();
    wait_until("its file is on", || crate::support::has_complete_aof(&mut d));
    a.cmd(&["INCR", "n"]);
    assert_eq!(a.shown("WAITAOF 1 1 20000"), "[(int) 1, (int) 1]");
    assert!(refusal(&a.cmd(&["WAITAOF", "2", "0", "0"])).starts_with("ERR value is out of range"));
    assert!(refusal(&a.cmd(&["WAIT", "1", "-1"])).contains("timeout is negative"));
}

/// The names of INFO's fields are those of the peer, as a primary and as a replica.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn info_and_role_match_redis() {
    let primary = ochre(&["--compat", "redis-7.0"]);
    let old = debug(&Program::Redis7, &[]);
    let ours = ochre(&["--compat", "redis-7.0"]);
    let theirs = debug(&Program::Redis7, &[]);
    let mut b = ours.client();
    let mut c = theirs.client();
    b.follow(old.port());
    c.follow(primary.port());
    b.await_link();
    c.await_link();
    let names = |client: &mut Client| {
        let Value::Bulk(text) = client.cmd(&["INFO", "replication"]) else { panic!("a text") };
        let text = String::from_utf8(text).unwrap();
        let names: Vec<String> =
            text.lines().map(|line| line.split(':').next().unwrap_or("").to_owned()).collect();
        names
    };
    assert_eq!(names(&mut b), names(&mut c));
    assert_eq!(names(&mut primary.client()), names(&mut old.client()));
    let Value::Array(role) = b.cmd(&["ROLE"]) else { panic!("an array") };
    let Value::Array(peer) = c.cmd(&["ROLE"]) else { panic!("an array") };
    assert_eq!(role.len(), 5);
    assert_eq!((&role[0], &role[3]), (&peer[0], &peer[3]));
    assert_eq!(role[2], Value::Integer(i64::from(old.port())));
    let Value::Bulk(list) = b.cmd(&["CLIENT", "LIST", "TYPE", "master"]) else { panic!("a text") };
    let list = String::from_utf8(list).unwrap();
    assert!(list.contains("flags=M") && list.lines().count() == 1, "{list}");
    assert_eq!(
        b.shown("CONFIG GET replicaof"),
        format!("[\"replicaof\", \"127.0.0.1 {}\"]", old.port())
    );
    let reply = b.cmd(&["REPLICAOF", "127.0.0.1", &old.port().to_string()]);
    assert_eq!(reply, Value::Status(b"OK Already connected to specified master".to_vec()));
    assert_eq!(refusal(&b.cmd(&["REPLICAOF", "host", "x"])), "ERR Invalid master port");
}

#[test]
fn a_replica_authenticates_to_its_primary() {
    for user in [None, Some("link")] {
        let primary = debug(&Program::redis7_or_ochre(), &NO_PASSWORD);
        let mut a = primary.client();
        a.cmd(&["CONFIG", "SET", "requirepass", "secret"]);
        if let Some(user) = user {
            a.cmd(&["ACL", "SETUSER", user, "on", ">secret", "+psync", "+replconf", "+ping"]);
        }
        let port = primary.port().to_string();
        let mut options = vec!["--replicaof", "127.0.0.1", &port, "--masterauth", "secret"];
        options.extend(NO_PASSWORD);
        options.extend(user.iter().flat_map(|user| ["--masteruser", user]));
        let replica = ochre(&options);
        let mut b = replica.client();
        a.cmd(&["SET", "k", "v"]);
        same(&mut a, &mut [&mut b]);
        // A replica with a wrong password keeps retrying.
        b.cmd(&["CONFIG", "SET", "masterauth", "wrong"]);
        a.cmd(&["CLIENT", "KILL", "TYPE", "replica"]);
        wait_until("the link is down", || !b.is_linked());
        b.cmd(&["CONFIG", "SET", "masterauth", "secret"]);
        b.await_link();
    }
}

#[test]
fn messages_reach_subscribers_of_replicas() {
    for program in Program::ochre_and(&[Program::Redis7]) {
        let primary = debug(&program, &[]);
        let replica = ochre(&[]);
        let mut a = primary.client();
        let mut b = replica.client();
        let mut listener = replica.client();
        b.follow(primary.port());
        b.await_link();
        listener.cmd(&["SUBSCRIBE", "news"]);
        a.cmd(&["PUBLISH", "news", "hello"]);
        let message = listener.reply();
        let Value::Array(parts) = &message else { panic!("{message:?}") };
        assert_eq!(parts[2], Value::Bulk(b"hello".to_vec()));
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_replica_connects_from_the_configured_source_address() {
    let primary = debug_server(&["--protected-mode", "no"]);
    let port = primary.port().to_string();
    let replica = debug_server(&[
        "--bind-source-addr",
        "127.0.0.2",
        "--replicaof",
        &format!("127.0.0.1 {port}"),
    ]);
    let mut follower = replica.client();
    wait_until("the link", || follower.info("replication", "master_link_status") == "up");
    let shown = primary.client().info("replication", "slave0");
    assert!(shown.contains("ip=127.0.0.2"), "{shown}");
}

#[test]
fn killing_a_users_clients_spares_the_link_to_the_primary() {
    let primary = debug_server(&["--repl-diskless-sync-delay", "0"]);
    let replica = debug_server(&[]);
    let mut client = replica.client();
    client.line(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    wait_until("the link", || client.info("replication", "master_link_status") == "up");
    assert_eq!(client.integer("CLIENT KILL USER default TYPE master"), 0);
    assert_eq!(client.integer("CLIENT KILL TYPE master"), 1);
}

#[test]
fn the_aof_shows_as_enabled_as_soon_as_a_full_synchronization_ends() {
    let primary = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
    let replica = crate::support::debug_server(&["--appendonly", "yes"]);
    let mut client = replica.client();
    wait_until("it has loaded", || crate::support::has_complete_aof(&mut client));

    // The periodic work would start the AOF again.
    assert_eq!(client.shown("DEBUG PAUSE-CRON 1"), "OK");
    client.follow(primary.port());
    client.await_link();
    assert_eq!(client.info("persistence", "aof_enabled"), "1");
    assert_eq!(client.info("persistence", "aof_rewrite_scheduled"), "1");

    client.line("DEBUG PAUSE-CRON 0");
    wait_until("the AOF is complete", || crate::support::has_complete_aof(&mut client));
}
