//! Restart tests: common configurations combined with each way of stopping a server. Everything
//! that was acknowledged, and the whole data set, must be there afterwards (R2.3, R4.4, R4.5).
//!
//! These tests catch internal commands (from files, functions or the primary) being subjected to
//! client restrictions: passwords, ACLs, limits and missing replicas.
//!
//! Each combination runs with one persistence mode, or with all if `OCHRE_ROUNDS` is set.
//!
//! - [`moving_in`]: data directories of Redis and Valkey, taken over and given back;
//! - [`return_of_the_primary`]: promotion, and the old primary as a replica, with passwords;
//! - [`switching`]: the append-only file switched off and on.

mod interruptions;
mod moving_in;
mod return_of_the_primary;
mod switching;

use std::sync::atomic::{AtomicU64, Ordering};

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, TempDir, Value};

use crate::clients::tls;

/// Number of clients that write until the server exits.
const WRITERS: usize = 2;

/// A server configuration under test.
struct Setup<'a> {
    name: &'a str,
    /// Options for every start. If the first has no dashes, it names a configuration file.
    options: &'a [&'a str],
    /// Additional options for restarts with existing data.
    later: &'a [&'a str],
    /// User and password of the tests' clients, unless they are the testkit's.
    login: Option<(&'a str, &'a str)>,
}

/// The setup without a plaintext port. Clients use the Unix socket, and one uses TLS.
const TLS_ONLY: &str = "TLS only";

const ADMIN: Option<(&str, &str)> = Some(("admin", "secret"));

const SETUPS: &[Setup<'_>] = &[
    Setup { name: "a password", options: &[], later: &[], login: None },
    Setup { name: "no password", options: &["--requirepass", ""], later: &[], login: None },
    Setup {
        name: TLS_ONLY,
        options: &[
            "--port",
            "0",
            "--tls-port",
            "{port}",
            "--unixsocket",
            "socket",
            "--tls-cert-file",
            "server.crt",
            "--tls-key-file",
            "server.key",
            "--tls-ca-cert-file",
            "ca.crt",
            "--tls-replication",
            "yes",
        ],
        later: &[],
        login: None,
    },
    Setup {
        name: "the default user is off",
        options: &[
            "--user", "admin", "on", ">secret", "~*", "&*", "+@all", "--user", "default", "off",
        ],
        later: &[],
        login: ADMIN,
    },
    Setup {
        name: "the default user may only read the cache",
        options: &[
            "--user",
            "admin",
            "on",
            ">secret",
            "~*",
            "&*",
            "+@all",
            "--user",
            "default",
            "on",
            "nopass",
            "resetkeys",
            "~cache:*",
            "-@all",
            "+get",
        ],
        later: &[],
        login: ADMIN,
    },
    Setup {
        name: "a file of users",
        options: &["--aclfile", "users.acl"],
        later: &[],
        login: ADMIN,
    },
    Setup {
        name: "renamed commands",
        options: &[
            "--rename-command",
            "CONFIG",
            "",
            "--rename-command",
            "FLUSHALL",
            "",
            "--rename-command",
            "HSET",
            "secret-hset",
            "--rename-command",
            "FUNCTION",
            "secret-function",
        ],
        later: &[],
        login: None,
    },
    Setup {
        name: "replicas that are not there yet",
        options: &[],
        later: &["--min-replicas-to-write", "1"],
        login: None,
    },
    Setup {
        name: "limits that were lowered",
        options: &[],
        later: &[
            "--proto-max-bulk-len",
            "1mb",
            "--client-output-buffer-limit",
            "normal 1mb 0 0",
            "--maxmemory",
            "1mb",
        ],
        login: None,
    },
];

/// The persistence modes, with their options.
const FILES: &[(&str, &[&str])] = &[
    ("a snapshot", &["--save", "3600 1000000"]),
    ("AOF, always", &["--appendonly", "yes", "--appendfsync", "always"]),
    ("AOF, everysec", &["--appendonly", "yes"]),
    ("both, fsync no", &["--save", "3600 1000000", "--appendonly", "yes", "--appendfsync", "no"]),
];

/// A way to stop a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Shutdown,
    Terminate,
    Kill,
    KillDuringRewrite,
}

fn connect(server: &Server, setup: &Setup<'_>) -> Client {
    let mut client = server.client();
    if let Some((user, password)) = setup.login {
        assert_eq!(client.shown(&format!("AUTH {user} {password}")), "OK", "{}", setup.name);
    }
    wait_until("the data is loaded", || client.shown("PING") == "PONG");
    client
}

fn start(dir: &TempDir, setup: &Setup<'_>, files: &[&str], later: bool) -> Server {
    let later = if later { setup.later } else { &[] };
    dir.start(&[setup.options, files, later, &["--io-threads", "2"]].concat())
}

/// Fills in values of all types, by commands that limits of clients would refuse.
fn fill(client: &mut Client, setup: &Setup<'_>) {
    let renamed = setup.name == "renamed commands";
    let (hset, function) =
        if renamed { ("secret-hset", "secret-function") } else { ("HSET", "FUNCTION") };
    let long = "v".repeat(700_000);
    let list: Vec<String> = (0..40).map(|n| format!("{n}{}", "x".repeat(50_000))).collect();
    let lines = [
        "SET string v".to_owned(),
        "SET counter 17 PXAT 4102444800000".to_owned(),
        "MSET a 1 b 2 c 3 d 4 e 5 f 6 g 7".to_owned(),
        format!("{hset} hash f1 v1 f2 v2 f3 {}", "w".repeat(300)),
        "HPEXPIREAT hash 4102444800000 FIELDS 1 f1".to_owned(),
        "SADD set 1 2 3 four".to_owned(),
        "ZADD zset 1 a 2.5 b -inf c".to_owned(),
        "XADD stream 1-1 f v".to_owned(),
        "XGROUP CREATE stream g 0".to_owned(),
        "XREADGROUP GROUP g c COUNT 1 STREAMS stream >".to_owned(),
        "PFADD sketch a b c".to_owned(),
        "SETBIT bits 12345 1".to_owned(),
        "MULTI".to_owned(),
        "INCR counter".to_owned(),
        "RPOPLPUSH list other".to_owned(),
        "EXEC".to_owned(),
        "EVAL \"redis.call('SET', KEYS[1], ARGV[1])\" 1 scripted x".to_owned(),
        "SELECT 3".to_owned(),
        "SET elsewhere v".to_owned(),
        "SELECT 0".to_owned(),
    ];
    client.cmd(&["SET", "long", &long]);
    client.cmd(&["APPEND", "long", &long]);
    let elements: Vec<&str> = list.iter().map(String::as_str).collect();
    client.cmd(&[&["RPUSH", "list"][..], &elements].concat());
    for _ in 0..30 {
        client.cmd(&["LPOP", "list"]);
    }
    let library = "#!lua name=lib\nredis.register_function{function_name='f', flags={'no-writes'}, \
                   callback=function() return 1 end}";
    assert_eq!(client.cmd(&[function, "LOAD", library]), Value::Bulk(b"lib".to_vec()));
    for line in lines {
        let reply = client.line(&line);
        assert!(!matches!(reply, Value::Error(_)), "{}: {line}: {reply:?}", setup.name);
    }
}

/// A digest of the data written by [`fill`].
fn digest(client: &mut Client) -> String {
    let keys = "string counter a g hash set zset stream sketch bits list other scripted long";
    let mut all = client.shown(&format!("DEBUG DIGEST-VALUE {keys}"));
    for line in [
        "FCALL f 0",
        "PEXPIRETIME counter",
        "XPENDING stream g",
        "SELECT 3",
        "GET elsewhere",
        "SELECT 0",
    ] {
        all.push_str(&client.shown(line));
    }
    all
}

/// A client's counter: its last acknowledged value and last requested value.
#[derive(Default)]
struct Count {
    acknowledged: AtomicU64,
    asked: AtomicU64,
}

fn write(mut client: Client, key: &str, count: &Count) {
    loop {
        count.asked.fetch_add(1, Ordering::SeqCst);
        match client.try_cmd(&["INCR", key]) {
            Ok(Value::Integer(value)) => count.acknowledged.store(value as u64, Ordering::SeqCst),
            _ => return,
        }
    }
}

/// Ends a server while clients write.
fn end(server: &mut Server, setup: &Setup<'_>, how: End, counts: &[Count]) {
    std::thread::scope(|scope| {
        for (number, count) in counts.iter().enumerate() {
            let client = connect(server, setup);
            scope.spawn(move || write(client, &format!("count:{number}"), count));
        }
        wait_until("all have written", || {
            let has_written = |count: &Count| count.acknowledged.load(Ordering::SeqCst) > 9;
            counts.iter().all(has_written)
        });
        match how {
            End::Shutdown => {
                // The connection closes without a reply.
                drop(connect(server, setup).try_cmd(&["SHUTDOWN"]));
                assert_eq!(server.await_exit(), Some(0));
            }
            End::Terminate => {
                server.signal("-TERM");
                assert_eq!(server.await_exit(), Some(0));
            }
            End::Kill => server.kill(),
            End::KillDuringRewrite => {
                connect(server, setup).cmd(&["BGREWRITEAOF"]);
                server.kill();
            }
        }
    });
}

fn live(setup: &Setup<'_>, files: &str, options: &[&str], how: End) {
    let what = format!("{}, {files}, {how:?}", setup.name);
    let dir = TempDir::new("life");
    let users = "user default off\nuser admin on >secret ~* &* +@all\n";
    std::fs::write(dir.join("users.acl"), users).unwrap();
    let authority = (setup.name == TLS_ONLY).then(|| tls::setup::Setup::new("life"));
    for file in ["server.crt", "server.key", "ca.crt"] {
        if let Some(authority) = &authority {
            std::fs::copy(authority.dir().join(file), dir.join(file)).unwrap();
        }
    }
    let mut server = start(&dir, setup, options, false);
    let mut client = connect(&server, setup);
    fill(&mut client, setup);
    let before = digest(&mut client);
    assert!(!before.contains("ERR"), "{what}: {before}");
    let counts: Vec<Count> = (0..WRITERS).map(|_| Count::default()).collect();
    end(&mut server, setup, how, &counts);
    // Restart twice, so that the second start loads files written by the first.
    for start_number in 1..=2 {
        server = start(&dir, setup, options, true);
        let mut client = connect(&server, setup);
        assert_eq!(digest(&mut client), before, "{what}, start {start_number}");
        if let Some(authority) = &authority {
            let config = authority.client_config(Some(&authority.issue("client")));
            let mut client = tls::setup::TlsClient::connect(server.port(), &config).unwrap();
            client.talk(b"PING\r\n", b"-NOAUTH Authentication required.\r\n");
        }
        for (number, count) in counts.iter().enumerate() {
            let reply = client.shown(&format!("GET count:{number}"));
            let found: u64 = reply.trim_matches('"').parse().unwrap_or(0);
            let acknowledged = count.acknowledged.load(Ordering::SeqCst);
            let asked = count.asked.load(Ordering::SeqCst);
            let fits = (acknowledged..=asked).contains(&found);
            assert!(fits, "{what}: {acknowledged} acknowledged, {asked} asked, {found} found");
        }
        drop(client.try_cmd(&["SHUTDOWN"]));
        assert_eq!(server.await_exit(), Some(0), "{what}");
    }
}

fn all(how: End) {
    let is_whole = std::env::var_os("OCHRE_ROUNDS").is_some();
    // A snapshot holds what was there when it was taken.
    let keeps_all = matches!(how, End::Shutdown | End::Terminate);
    let files = if keeps_all { FILES } else { &FILES[1..] };
    for (number, setup) in SETUPS.iter().enumerate() {
        let turn = (number + how as usize) % files.len();
        for (at, (name, options)) in files.iter().enumerate() {
            if is_whole || at == turn {
                live(setup, name, options, how);
            }
        }
    }
}

/// The configuration file of Debian's redis-server package. The test changes only the port,
/// directory, log and pid file.
#[test]
#[ignore = "needs Debian's Redis and root: cargo xtask ci peers"]
fn data_survives_restarts_with_unchanged_configuration_files() {
    const PATH: &str = "/etc/redis/redis.conf";
    let setup = Setup { name: PATH, options: &[PATH], later: &[], login: None };
    live(&setup, "its own files", &[], End::Terminate);
}

/// Settings in the style of container images, Helm charts and files from Redis 6.2.
#[test]
fn data_survives_restarts_with_configurations_of_images_and_charts() {
    const IMAGE: &str = "protected-mode no\nsave 60 1\nloglevel warning\n";
    const CHART: &str = "appendonly yes\nsave \"\"\nrename-command FLUSHDB \"\"\n\
        rename-command FLUSHALL \"\"\nmasterauth secret\nreplica-announce-ip node-0.headless\n\
        replica-announce-port 6379\nmaxmemory-policy volatile-lru\nmin-replicas-max-lag 5\n";
    const OLD_NAMES: &str = "save 900 1\nsave 300 10\nslave-read-only yes\nlua-time-limit 5000\n\
        hash-max-ziplist-entries 512\nlist-max-ziplist-size -2\nzset-max-ziplist-value 64\n\
        always-show-logo no\noom-score-adj no\ndisable-thp yes\njemalloc-bg-thread yes\n";
    let dir = TempDir::new("charts");
    for (name, text, how) in [
        ("image", IMAGE, End::Terminate),
        ("chart", CHART, End::Kill),
        ("old-names", OLD_NAMES, End::Shutdown),
    ] {
        let path = dir.join(name);
        std::fs::write(&path, format!("bind 127.0.0.1\nrequirepass secret\n{text}")).unwrap();
        let options = [path.to_str().unwrap()];
        let setup =
            Setup { name, options: &options, later: &[], login: Some(("default", "secret")) };
        live(&setup, "its own files", &[], how);
    }
}

#[test]
fn a_pause_does_not_stop_the_replay() {
    let dir = TempDir::new("pause");
    let mut server = dir.server(&["--appendonly", "yes"]);
    let mut client = server.client();
    for count in 1..=100 {
        assert_eq!(client.integer("INCR n"), count);
    }
    server.kill();
    let server = dir.start(&["--appendonly", "yes", "--key-load-delay", "10000"]);
    let mut client = server.client();
    assert_eq!(client.shown("CLIENT PAUSE 100000 WRITE"), "OK");
    wait_until("the data is loaded", || client.shown("GET n") == "\"100\"");
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn data_survives_shutdown_under_load() {
    all(End::Shutdown);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn data_survives_sigterm_under_load() {
    all(End::Terminate);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn data_survives_sigkill_under_load() {
    all(End::Kill);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn data_survives_sigkill_during_a_rewrite() {
    all(End::KillDuringRewrite);
}

/// `appendonly yes` written into the configuration of a server that had only a snapshot: Redis and
/// Valkey start empty.
#[test]
fn the_append_only_file_begins_with_the_snapshot() {
    let dir = TempDir::new("aof-from-rdb");
    let mut server = dir.server(&["--save", "3600 1"]);
    server.client().cmd(&["SET", "k", "v"]);
    drop(server.client().try_cmd(&["SHUTDOWN"]));
    server.await_exit();
    let mut server = dir.server(&["--appendonly", "yes"]);
    assert_eq!(server.client().shown("GET k"), "\"v\"");
    assert!(server.log().contains("There is no append-only file yet"), "{}", server.log());
    server.client().cmd(&["SET", "l", "w"]);
    server.kill();
    std::fs::remove_file(dir.join("dump.rdb")).unwrap();
    let server = dir.server(&["--appendonly", "yes"]);
    assert_eq!(server.client().shown("MGET k l"), "[\"v\", \"w\"]");
}

/// The keys of database 15 must not land in database 0.
#[test]
fn startup_fails_with_fewer_databases_than_the_file_needs() {
    let dir = TempDir::new("databases");
    let options = ["--appendonly", "yes"];
    let mut server = dir.server(&options);
    let mut client = server.client();
    for line in ["SET k zero", "SELECT 15", "SET k fifteen"] {
        client.line(line);
    }
    server.kill();
    let binary = Program::Ochre.find().unwrap();
    let output = std::process::Command::new(binary)
        .args([
            "--appendonly",
            "yes",
            "--databases",
            "4",
            "--port",
            "0",
            "--unixsocket",
            "socket",
            "--dir",
        ])
        .arg(dir.path())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8_lossy(&output.stdout);
    let place = "appendonly.aof.1.incr.aof cannot be loaded: the command at offset ";
    assert!(text.contains(place) && text.contains("Set 'databases' to at least"), "{text}");
    let server = dir.server(&options);
    assert_eq!(server.client().shown("GET k"), "\"zero\"");
}
