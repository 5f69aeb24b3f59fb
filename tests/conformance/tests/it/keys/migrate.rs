//! MIGRATE between Ochre and other servers, with concurrent writers and failures.

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, Value, login};

use crate::check;
use crate::support::{debug_server, reply_text, text_of};

/// One key of every type, one of them with an expiry, one large.
const FILL: &str = r#"
    SET str value
    SET num 1234567
    SET gone soon EX 1000
    SETRANGE large 300000 x
    RPUSH list a b 3 4 five
    SADD ints 1 2 3
    SADD set a b 3
    HSET hash f v n 1
    ZADD zset 1.5 a -3 b
    XADD stream 1-1 f v
    XGROUP CREATE stream g 0
    XREADGROUP GROUP g c COUNT 1 STREAMS stream >
    PFADD hll a b c
"#;

const KEYS: &[&str] =
    &["str", "num", "gone", "large", "list", "ints", "set", "hash", "zset", "stream", "hll"];

/// Commands that read the keys back.
const SHOW: &str = r#"
    GET str
    GET num
    GET gone
    STRLEN large
    LRANGE list 0 -1
    SMEMBERS ints
    HGETALL hash
    ZRANGE zset 0 -1 WITHSCORES
    XRANGE stream - +
    XPENDING stream g
    PFCOUNT hll
    SCARD set
"#;

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty())
}

fn show(client: &mut Client) -> Vec<String> {
    lines(SHOW).map(|line| client.shown(line)).collect()
}

fn send(client: &mut Client, to: &Server, rest: &[&str]) -> String {
    let port = to.port().to_string();
    let mut words = vec!["MIGRATE", "127.0.0.1", &port];
    // Key, database and timeout come before the options.
    words.extend(&rest[..3]);
    words.extend(login(to.port()).iter().flat_map(|(user, word)| ["AUTH2", user, word]));
    words.extend(&rest[3..]);
    match client.cmd(&words) {
        Value::Status(text) | Value::Error(text) => String::from_utf8_lossy(&text).into_owned(),
        other => panic!("{other:?}"),
    }
}

/// Migrates keys to a server and back, singly and then all at once.
fn there_and_back(program: &Program) {
    let here = Server::ochre(&[]);
    let there = Server::start(program, &[]);
    let mut ours = here.client();
    let mut theirs = there.client();
    for line in lines(FILL) {
        ours.line(line);
    }
    let before = show(&mut ours);
    for key in KEYS {
        assert_eq!(send(&mut ours, &there, &[key, "3", "10000"]), "OK", "{key}");
    }
    assert_eq!(ours.integer("DBSIZE"), 0);
    assert_eq!(theirs.integer("DBSIZE"), 0, "the database is another one");
    theirs.line("SELECT 3");
    assert_eq!(show(&mut theirs), before);
    let ttl = theirs.integer("TTL gone");
    assert!((900..=1000).contains(&ttl), "{ttl}");

    let all: Vec<&str> = ["", "0", "10000", "KEYS", "none"].iter().chain(KEYS).copied().collect();
    assert_eq!(send(&mut theirs, &here, &all), "OK");
    assert_eq!(theirs.integer("DBSIZE"), 0);
    assert_eq!(show(&mut ours), before);
    let ttl = ours.integer("TTL gone");
    assert!((900..=1000).contains(&ttl), "{ttl}");

    let all: Vec<&str> = ["", "3", "10000", "COPY", "KEYS"].iter().chain(KEYS).copied().collect();
    assert_eq!(send(&mut ours, &there, &all), "OK");
    assert_eq!(show(&mut ours), before);
    assert_eq!(show(&mut theirs), before);
    assert_eq!(ours.info("stats", "migrate_cached_sockets"), "1");
}

#[test]
fn keys_move_to_another_server_and_back() {
    there_and_back(&Program::redis7_or_ochre());
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn keys_move_to_redis_8_and_back() {
    there_and_back(&Program::Redis8);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn keys_move_to_valkey_9_and_back() {
    there_and_back(&Program::Valkey9);
}

#[test]
fn keys_move_between_two_ochre_servers() {
    simulate!();
    there_and_back(&Program::Ochre);
}

/// Arguments and their order, as redis-server 7.0.15 checks them; port 1 is closed.
#[test]
fn arguments_are_checked_as_by_redis() {
    check(
        r#"
        MIGRATE 127.0.0.1 1 none 0 100
        MIGRATE 127.0.0.1 1 "" 0 100 KEYS none no
        MIGRATE 127.0.0.1 1 "" 0 100
        MIGRATE 127.0.0.1 1 "" 0 100 KEYS
        MIGRATE 127.0.0.1 1 k 0
        SET k v EX 1000
        ~code MIGRATE 127.0.0.1 1 k 0 100
        ~code MIGRATE 127.0.0.1 1 k 0 -5 COPY
        ~code MIGRATE 127.0.0.1 port k 0 100
        MIGRATE 127.0.0.1 1 k 0 100 FOO
        MIGRATE 127.0.0.1 1 k x 100
        MIGRATE 127.0.0.1 1 k 0 y
        MIGRATE 127.0.0.1 1 k 0 y FOO
        MIGRATE 127.0.0.1 1 k 0 100 KEYS k
        MIGRATE 127.0.0.1 1 k 0 100 AUTH
        MIGRATE 127.0.0.1 1 k 0 100 AUTH2 a
        GET k
        COMMAND GETKEYS MIGRATE 127.0.0.1 1 k 0 100
        COMMAND GETKEYS MIGRATE 127.0.0.1 1 "" 0 100 KEYS a b
        COMMAND GETKEYS MIGRATE 127.0.0.1 1 "" 0 100 COPY AUTH pass REPLACE KEYS a b
        # Locks are held there, and I/O under a lock is not done.
        MULTI
        MIGRATE 127.0.0.1 1 k 0 100 ==> (err) ERR Command not allowed inside a transaction
        DISCARD
        "#,
    );
}

#[test]
fn an_error_of_the_target_reaches_the_client() {
    let here = Server::ochre(&[]);
    let there = Server::start(&Program::redis7_or_ochre(), &["--requirepass", "secret"]);
    let mut ours = here.client();
    let mut theirs = there.client();
    theirs.line("AUTH secret");
    ours.line("MSET a 1 b 2 c 3");
    let prefix = "ERR Target instance replied with error: ";
    let no_login = send(&mut ours, &there, &["a", "0", "10000"]);
    assert!(no_login.starts_with(&format!("{prefix}NOAUTH")), "{no_login}");
    let wrong = send(&mut ours, &there, &["a", "0", "10000", "AUTH", "x"]);
    assert!(wrong.starts_with(&format!("{prefix}WRONGPASS")), "{wrong}");
    let db = send(&mut ours, &there, &["a", "99", "10000", "AUTH", "secret"]);
    assert_eq!(db, format!("{prefix}ERR DB index is out of range"));
    assert_eq!(theirs.integer("DBSIZE"), 0);
    assert_eq!(send(&mut ours, &there, &["a", "0", "10000", "AUTH", "secret"]), "OK");
    let user = ["", "0", "10000", "AUTH2", "default", "secret", "KEYS", "b"];
    assert_eq!(send(&mut ours, &there, &user), "OK");
    assert_eq!(theirs.shown("MGET a b"), r#"["1", "2"]"#);

    // A key that exists on the target stays on both servers; the others move.
    ours.line("MSET a new d 4");
    let all = ["", "0", "10000", "AUTH", "secret", "KEYS", "a", "c", "d"];
    let busy = send(&mut ours, &there, &all);
    assert_eq!(busy, format!("{prefix}BUSYKEY Target key name already exists."));
    assert_eq!(ours.shown("MGET a c d"), r#"["new", (nil), (nil)]"#);
    assert_eq!(theirs.shown("MGET a c d"), r#"["1", "3", "4"]"#);
    let replace = ["a", "0", "10000", "REPLACE", "AUTH", "secret"];
    assert_eq!(send(&mut ours, &there, &replace), "OK");
    assert_eq!(theirs.shown("GET a"), r#""new""#);
    assert_eq!(ours.integer("DBSIZE"), 0);
}

/// Migrates more keys than fit in one round, to a target that reads only the oldest format.
#[test]
fn many_keys_move_in_several_rounds() {
    let here = Server::ochre(&[]);
    let there = Server::start(&Program::redis7_or_ochre(), &[]);
    let mut ours = here.client();
    let mut theirs = there.client();
    let names: Vec<String> = (0..2500).map(|n| format!("key:{n}")).collect();
    for name in &names {
        ours.cmd(&["SET", name, name]);
    }
    let all: Vec<&str> =
        ["", "0", "10000", "KEYS"].into_iter().chain(names.iter().map(String::as_str)).collect();
    assert_eq!(send(&mut ours, &there, &all), "OK");
    assert_eq!(ours.integer("DBSIZE"), 0);
    assert_eq!(theirs.integer("DBSIZE"), 2500);
    assert_eq!(theirs.shown("GET key:2499"), r#""key:2499""#);
}

/// With an unresponsive target, only the key's writers block, and the key is kept. CLIENT UNBLOCK
/// does not abort MIGRATE.
#[test]
fn writers_wait_while_a_key_moves() {
    let here = Server::ochre(&[]);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = silent.local_addr().unwrap().port().to_string();
    let mut ours = here.client();
    let mut writer = here.client();
    let mut other = here.client();
    ours.line("SET k old");
    let id = ours.integer("CLIENT ID");
    ours.send(&["MIGRATE", "127.0.0.1", &port, "k", "0", "1500"]);
    wait_until("the client waits", || other.info("clients", "blocked_clients") == "1");
    writer.send(&["SET", "k", "new"]);
    wait_until("the writer waits", || other.info("clients", "blocked_clients") == "2");
    assert_eq!(other.shown("GET k"), r#""old""#);
    assert_eq!(other.shown("SET j 1"), "OK");
    assert_eq!(other.integer(&format!("CLIENT UNBLOCK {id}")), 0);
    let reply = ours.reply();
    let expected = b"IOERR error or timeout reading to target instance";
    assert_eq!(reply, Value::Error(expected.to_vec()));
    assert_eq!(writer.reply(), Value::Status(b"OK".to_vec()));
    assert_eq!(other.shown("GET k"), r#""new""#);
}

/// Migrating counters during concurrent increments loses no increment.
#[test]
fn no_write_is_lost() {
    let here = Server::ochre(&["--io-threads", "2"]);
    let there = Server::ochre(&[]);
    let stop = AtomicBool::new(false);
    // Write directly, in a transaction, and in scripts with and without declared keys.
    let ways: &[&[&[&str]]] = &[
        &[&["INCR", "k"]],
        &[&["MULTI"], &["INCR", "k"], &["EXEC"]],
        &[&["EVAL", "return redis.call('INCR', KEYS[1])", "1", "k"]],
        &[&["EVAL", "return redis.call('INCR', 'k')", "0"]],
    ];
    std::thread::scope(|scope| {
        let writers: Vec<_> = ways
            .iter()
            .map(|commands| {
                let here = &here;
                let stop = &stop;
                scope.spawn(move || {
                    let mut client = here.client();
                    let mut counted = 0i64;
                    while !stop.load(Ordering::Relaxed) {
                        for command in *commands {
                            let reply = client.cmd(command);
                            assert!(!matches!(reply, Value::Error(_)), "{reply:?}");
                        }
                        counted += 1;
                    }
                    counted
                })
            })
            .collect();
        let mut ours = here.client();
        let mut theirs = there.client();
        ours.timeout(Duration::from_secs(60));
        let mut moved = 0;
        let mut total = 0;
        for _ in 0..200 {
            let reply = send(&mut ours, &there, &["k", "0", "10000", "REPLACE"]);
            match reply.as_str() {
                "OK" => {
                    moved += 1;
                    total += theirs.integer("INCRBY k 0");
                    theirs.line("DEL k");
                }
                // A write intervened in every attempt, so the target's copy is invalid.
                _ if reply.contains("changed while it was sent") => {
                    theirs.line("DEL k");
                }
                "NOKEY" => {}
                _ => panic!("{reply}"),
            }
        }
        stop.store(true, Ordering::Relaxed);
        let counted: i64 = writers.into_iter().map(|writer| writer.join().unwrap()).sum();
        total += ours.integer("INCRBY k 0");
        assert_eq!(total, counted, "{moved} moves");
        assert!(moved > 10, "{moved}");
    });
}

/// A migrated key is logged as a deletion.
#[test]
fn a_move_is_a_deletion_in_the_log() {
    simulate!();
    let here = Server::ochre(&[]);
    let there = Server::ochre(&[]);
    let replica = Server::ochre(&["--replicaof", &format!("127.0.0.1 {}", here.port())]);
    let mut ours = here.client();
    let mut behind = replica.client();
    ours.line("MSET a 1 b 2");
    let both = r#"["1", "2"]"#;
    wait_until("the replica has both", || behind.shown("MGET a b") == both);
    assert_eq!(send(&mut ours, &there, &["", "0", "10000", "KEYS", "a", "b"]), "OK");
    assert_eq!(ours.integer("WAIT 1 10000"), 1);
    assert_eq!(behind.integer("DBSIZE"), 0);
}

/// A target that takes the connection and never answers.
#[test]
fn writers_do_not_wait_for_ever_for_a_silent_target() {
    let silent = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = silent.local_addr().unwrap().port().to_string();
    let server = Server::ochre(&["--io-threads", "2"]);
    let mut mover = server.client();
    let mut writer = server.client();
    writer.cmd(&["SET", "k", "v"]);
    mover.send(&["MIGRATE", "127.0.0.1", &port, "k", "0", "100000000"]);
    wait_until("it waits", || writer.info("clients", "blocked_clients") == "1");
    assert_eq!(writer.shown("SET k w"), "OK");
    assert_eq!(writer.shown("FLUSHALL"), "OK");
}

#[test]
fn a_group_that_is_created_during_a_slow_move_arrives() {
    simulate!();
    let source = Server::ochre(&[]);
    let target = Server::ochre(&[]);
    let mut mover = source.client();
    let mut writer = source.client();
    let mut there = target.client();
    writer.line("XADD s 1 f v");
    there.line("CLIENT PAUSE 60000 WRITE");
    let port = target.port().to_string();
    let mut command = vec!["MIGRATE", "127.0.0.1", &port, "s", "0", "60000"];
    command.extend(login(target.port()).iter().flat_map(|(user, word)| ["AUTH2", user, word]));
    mover.send(&command);
    wait_until("it waits", || there.info("clients", "blocked_clients") == "1");
    assert_eq!(writer.shown("XGROUP CREATE s late 0"), "OK");
    there.line("CLIENT UNPAUSE");
    assert_eq!(mover.reply().error(), None);
    assert!(there.shown("XINFO GROUPS s").contains("late"));
}

/// The password of a target may change while a connection to it is kept; it never appears in
/// MONITOR or the slow log.
#[test]
fn migrate_logs_in_each_time_and_shows_no_password() {
    simulate!();
    let source = debug_server(&["--slowlog-log-slower-than", "0"]);
    let target = debug_server(&["--requirepass", "first"]);
    let mut client = source.client();
    let mut monitor = source.client();
    monitor.cmd(&["MONITOR"]);
    let port = target.port().to_string();
    let migrate = |client: &mut Client, login: &[&str]| {
        client.cmd(&["SET", "k", "v"]);
        let words = ["MIGRATE", "127.0.0.1", &port, "k", "0", "5000", "REPLACE"];
        reply_text(client, &[&words, login].concat())
    };
    assert_eq!(migrate(&mut client, &["AUTH", "first"]), "OK");
    let mut admin = target.client();
    admin.cmd(&["AUTH", "first"]);
    assert_eq!(reply_text(&mut admin, &["CONFIG", "SET", "requirepass", "second"]), "OK");
    let refused = migrate(&mut client, &["AUTH", "first"]);
    assert!(refused.contains("WRONGPASS"), "{refused}");
    assert_eq!(migrate(&mut client, &["AUTH2", "default", "second"]), "OK");
    client.cmd(&["PING", "last"]);
    let mut seen = String::new();
    while !seen.contains("\"last\"") {
        seen.push_str(&text_of(&monitor.reply()));
    }
    let log = client.shown("SLOWLOG GET 100");
    for shown in [seen, log] {
        assert!(shown.contains("(redacted)"), "{shown}");
        assert!(!shown.contains("first") && !shown.contains("second"), "{shown}");
    }
}

#[test]
fn migrate_abandons_a_silent_target_when_its_client_disconnects() {
    let server = ochre_testkit::Server::ochre(&[]);
    let target = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = server.client();
    let port = target.local_addr().unwrap().port().to_string();
    client.line("SET k v");
    client.send(&["MIGRATE", "127.0.0.1", &port, "k", "0", "100000000"]);
    let (mut link, _) = target.accept().unwrap();
    drop(client);
    link.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
    std::io::Read::read_to_end(&mut link, &mut Vec::new()).expect("the server closes the link");
    assert_eq!(server.client().shown("APPEND k w"), "(int) 2");
}

#[test]
fn migrate_waits_for_its_timeout_once_on_a_cached_connection() {
    simulate!();
    let source = Server::ochre(&[]);
    let target = Server::ochre(&ochre_testkit::NO_PASSWORD);
    let mut client = source.client();
    let migrate = format!("MIGRATE 127.0.0.1 {} k 0 600 COPY REPLACE", target.port());
    client.line("SET k v");
    assert_eq!(client.shown(&migrate), "OK");

    target.client().line("CLIENT PAUSE 10000 WRITE");
    let began = ochre_testkit::time::Instant::now();
    assert!(client.shown(&migrate).starts_with("(err) IOERR"));

    let waited = began.elapsed().as_millis();
    assert!((600..800).contains(&waited), "{waited} ms");
}
