//! TLS for clients: conversations, certificates, users, reloading, and what goes wrong: R9.3.
//!
//! Certificates are made here; the client is rustls over a blocking socket. Expected replies are bytes, so
//! that nothing between them and the wire can hide a difference.

pub(crate) mod setup;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use ochre_base::rng::Rng;
use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{NO_PASSWORD, Program, Value, free_port, push_command};

use self::setup::{Setup, TlsClient};
use crate::{PrintSeed, seed};

fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

/// Small and large requests work with both RESP and TLS versions, on one or several event loops.
#[test]
fn requests_work_with_both_tls_versions() {
    let setup = Setup::new("conversations");
    for (threads, protocol) in [("1", "TLSv1.3"), ("3", "TLSv1.2"), ("3", "")] {
        let server = setup.server(&[
            "--io-threads",
            threads,
            "--io-threads-shuffle",
            "yes",
            "--tls-protocols",
            protocol,
        ]);
        let own = setup.issue("client");
        thread::scope(|scope| {
            for index in 0..4 {
                let server = &server;
                let own = &own;
                let setup = &setup;
                scope.spawn(move || {
                    let mut client = setup.client(server, Some(own));
                    converse(&mut client, index);
                });
            }
        });
        assert_eq!(server.plain.client().integer("DBSIZE"), 8);
    }
}

fn converse(client: &mut TlsClient, index: usize) {
    client.talk(b"PING\r\n", b"+PONG\r\n");
    client.talk(b"*2\r\n$4\r\nECHO\r\n$5\r\nhello\r\n", b"$5\r\nhello\r\n");
    // Many at once: the replies fill many records.
    let key = format!("n{index}");
    let count = 20_000;
    let mut asked = Vec::new();
    let mut expected = Vec::new();
    for at in 1..=count {
        push_command(&mut asked, &["INCR", &key]);
        expected.extend_from_slice(format!(":{at}\r\n").as_bytes());
    }
    client.talk(&asked, &expected);
    client.send(b"HELLO 3\r\nPING\r\n");
    client.until(b"+PONG\r\n");
    // Ten megabytes both ways, and back several times before any of it is read.
    let value: Vec<u8> = (0..10_000_000).map(|at| (at % 251) as u8).collect();
    let name = format!("big{index}");
    let mut set = Vec::new();
    push_command(&mut set, &[b"SET".as_slice(), name.as_bytes(), &value]);
    client.talk(&set, b"+OK\r\n");
    let get = format!("GET {name}\r\n").repeat(3);
    client.send(get.as_bytes());
    client.send(b"STRLEN nothing\r\n");
    for _ in 0..3 {
        client.expect(&bulk(&value));
    }
    client.expect(b":0\r\n");
    client.talk(b"QUIT\r\n", b"+OK\r\n");
    assert!(client.is_closed_cleanly());
}

/// Pushes and replies to blocked clients work over TLS.
#[test]
fn pushes_and_blocking_commands_work_over_tls() {
    let setup = Setup::new("pushes");
    let server = setup.server(&["--io-threads", "2"]);
    let own = setup.issue("client");
    let mut waits = setup.client(&server, Some(&own));
    let mut listens = setup.client(&server, Some(&own));
    listens.talk(b"SUBSCRIBE c\r\n", b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n");
    // The next command arrives in the same TLS record as the blocking one.
    waits.send(b"BLPOP list 0\r\nPING\r\n");
    let mut plain = server.plain.client();
    wait_until("a client waits", || plain.info("clients", "blocked_clients") == "1");
    plain.line("RPUSH list v");
    waits.expect(b"*2\r\n$4\r\nlist\r\n$1\r\nv\r\n+PONG\r\n");
    plain.line("PUBLISH c m");
    listens.expect(b"*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n");
    // A killed client gets a TLS close_notify.
    plain.line("CLIENT KILL TYPE pubsub");
    assert!(listens.is_closed_cleanly());
}

/// Replies are the same wherever TLS records or plaintext are split.
#[test]
fn replies_do_not_depend_on_how_records_are_split() {
    let seed = seed();
    let _print = PrintSeed(seed);
    let mut rng = Rng::new(seed);
    let setup = Setup::new("pieces");
    let server = setup.server(&["--io-threads", "2"]);
    let own = setup.issue("client");
    for round in 0..5 {
        let mut client = setup.client(&server, Some(&own));
        let mut asked = Vec::new();
        let mut expected = Vec::new();
        for at in 0..400 {
            let bytes = vec![b'a' + (at % 26) as u8; rng.below(600) as usize];
            let key = format!("k{round}-{at}");
            push_command(&mut asked, &[b"SET".as_slice(), key.as_bytes(), &bytes]);
            push_command(&mut asked, &["GET", &key]);
            expected.extend_from_slice(b"+OK\r\n");
            expected.extend_from_slice(&bulk(&bytes));
        }
        let mut records = Vec::new();
        let mut rest = &asked[..];
        while !rest.is_empty() {
            let piece = rest.len().min(1 + rng.below(2000) as usize);
            client.seal(&rest[..piece], &mut records);
            rest = &rest[piece..];
        }
        let mut rest = &records[..];
        while !rest.is_empty() {
            let piece = rest.len().min(1 + rng.below(3000) as usize);
            client.tcp().write_all(&rest[..piece]).unwrap();
            rest = &rest[piece..];
            if rng.below(4) == 0 {
                thread::yield_now();
            }
        }
        client.expect(&expected);
    }
}

#[test]
fn client_certificates_are_checked_as_configured() {
    let setup = Setup::new("clients");
    let server = setup.server(&[]);
    let good = setup.issue("good");
    let strange = Setup::new("strange").issue("strange");
    let mut plain = server.plain.client();
    for (mode, with_good, with_none, with_strange) in
        [("yes", true, false, false), ("optional", true, true, false), ("no", true, true, true)]
    {
        assert!(plain.shown(&format!("CONFIG SET tls-auth-clients {mode}")).contains("OK"));
        for (own, expected) in
            [(Some(&good), with_good), (None, with_none), (Some(&strange), with_strange)]
        {
            let answer = setup.try_client(&server, own).is_ok();
            assert_eq!(answer, expected, "{mode} {:?}", own.map(|own| &own.name));
        }
    }
    assert!(plain.info("stats", "tls_handshake_failures").parse::<u64>().unwrap() >= 3);
    let log = server.plain.log();
    assert!(
        log.contains("Error accepting a client connection: peer sent no certificates"),
        "{log}"
    );
    assert!(log.contains("(addr=127.0.0.1:"), "{log}");
}

/// A certificate logs in the user that it names, without a password. Texts and counters are Valkey
/// 9.1's.
#[test]
fn a_certificate_names_its_user() {
    let setup = Setup::new("users");
    let server = setup.server(&["--tls-auth-clients-user", "CN"]);
    let mut plain = server.plain.client();
    for rules in [
        "alice on >secret ~* &* +@all",
        "off off nopass ~* +@all",
        "urn:ochre:user:carol on nopass ~* +@all",
    ] {
        assert!(plain.shown(&format!("ACL SETUSER {rules}")).contains("OK"));
    }
    let who = |name: &str| {
        let mut client = setup.client(&server, Some(&setup.issue(name)));
        client.send(b"ACL WHOAMI\r\n");
        client.bulk()
    };
    assert_eq!(who("alice"), "alice");
    assert_eq!((who("bob"), who("off")), ("default".to_owned(), "default".to_owned()));
    assert_eq!(plain.info("stats", "acl_access_denied_tls_cert"), "2");
    let entries = plain.shown("ACL LOG");
    assert!(entries.contains("tls-cert") && entries.contains("bob"), "{entries}");
    // Require a password for the default user.
    assert!(plain.shown("CONFIG SET requirepass other").contains("OK"));
    assert!(plain.shown("AUTH other").contains("OK"));
    let mut alice = setup.client_unasked(&server, Some(&setup.issue("alice"))).unwrap();
    alice.talk(b"PING\r\n", b"+PONG\r\n");
    let mut bob = setup.client_unasked(&server, Some(&setup.issue("bob"))).unwrap();
    bob.talk(b"PING\r\n", b"-NOAUTH Authentication required.\r\n");
    // RESET switches the connection to the default user.
    alice.talk(b"RESET\r\nPING\r\n", b"+RESET\r\n-NOAUTH Authentication required.\r\n");
    assert!(plain.shown("CONFIG SET tls-auth-clients-user URI").contains("OK"));
    let mut carol = setup.client_unasked(&server, Some(&setup.issue("carol"))).unwrap();
    carol.send(b"ACL WHOAMI\r\n");
    assert_eq!(carol.bulk(), "urn:ochre:user:carol");
    assert!(plain.shown("CONFIG SET tls-auth-clients-user off").contains("OK"));
    let mut nobody = setup.client_unasked(&server, Some(&setup.issue("carol"))).unwrap();
    nobody.talk(b"PING\r\n", b"-NOAUTH Authentication required.\r\n");
}

/// A resumed session is that of the same user; after a reload nothing is resumed.
#[test]
fn sessions_are_resumed() {
    let setup = Setup::new("resumed");
    let server = setup.server(&["--tls-auth-clients-user", "CN"]);
    let mut plain = server.plain.client();
    plain.line("ACL SETUSER alice on nopass ~* +@all");
    let alice = setup.issue("alice");
    let config = setup.client_config(Some(&alice));
    let visit = || {
        let mut client = TlsClient::connect(server.port, &config).unwrap();
        client.send(b"ACL WHOAMI\r\n");
        assert_eq!(client.bulk(), "alice");
        client.was_resumed()
    };
    assert!(!visit() && visit() && visit());
    assert!(plain.shown(&setup.set("tls-cert-file", "server.crt")).contains("OK"));
    assert!(!visit() && visit());
    assert!(plain.shown("CONFIG SET tls-session-caching no").contains("OK"));
    assert!(!visit() && !visit());
}

#[test]
fn certificates_are_reloaded() {
    let setup = Setup::new("reload");
    let server = setup.server(&[]);
    let own = setup.issue("client");
    let mut plain = server.plain.client();
    let mut old = setup.client(&server, Some(&own));
    // Replace the certificate with one from another CA. Setting the same path reloads it.
    let next = Setup::new("reload-next");
    setup.replace_server(&next);
    assert!(setup.try_client(&server, Some(&own)).is_ok(), "nobody has asked to read it");
    assert!(plain.shown(&setup.set("tls-cert-file", "server.crt")).contains("OK"));
    assert!(setup.try_client(&server, Some(&own)).is_err(), "the old authority is not believed");
    let mut new = TlsClient::connect(server.port, &next.client_config(Some(&own))).unwrap();
    new.talk(b"SET k v\r\n", b"+OK\r\n");
    old.talk(b"GET k\r\n", b"$1\r\nv\r\n");
    // An unusable setting changes nothing.
    for (name, value) in [
        ("tls-cert-file", "nosuch.crt"),
        ("tls-key-file", "client.key"),
        ("tls-ca-cert-file", ""),
        ("tls-protocols", "TLSv9"),
        ("tls-ciphers", "FOO"),
        ("tls-ciphersuites", "FOO"),
    ] {
        let before = plain.shown(&format!("CONFIG GET {name}"));
        let refusal = plain.shown(&format!("CONFIG SET {name} '{value}'"));
        let expected = format!(
            "ERR CONFIG SET failed (possibly related to argument '{name}') - Unable to update TLS \
             configuration. Check server logs."
        );
        assert!(refusal.contains(&expected), "{refusal}");
        assert_eq!(plain.shown(&format!("CONFIG GET {name}")), before);
    }
    new.talk(b"PING\r\n", b"+PONG\r\n");
    assert!(TlsClient::connect(server.port, &next.client_config(Some(&own))).is_ok());
    // Automatic reloading checks the files once a second.
    assert!(plain.shown("CONFIG SET tls-auto-reload-interval 1").contains("OK"));
    setup.restore_server();
    wait_for("the files are read again", || setup.try_client(&server, Some(&own)).ok());
    old.talk(b"GET k\r\n", b"$1\r\nv\r\n");
}

#[test]
fn a_refused_change_restores_tls_without_reading_the_old_files() {
    let setup = Setup::new("rollback");
    let server = setup.server(&[]);
    setup.write(&setup.issue("next"));
    std::fs::remove_file(setup.dir().join("server.key")).unwrap();

    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (dir, port) = (setup.dir().display(), taken.local_addr().unwrap().port());
    let refusal = server.plain.client().shown(&format!(
        "CONFIG SET tls-cert-file {dir}/next.crt tls-key-file {dir}/next.key tls-auth-clients no port {port}"
    ));
    assert!(refusal.contains("Unable to listen on this port"), "{refusal}");

    assert!(setup.try_client(&server, Some(&setup.issue("client"))).is_ok());
    assert!(setup.try_client(&server, None).is_err(), "a client still needs a certificate");
}

#[test]
fn config_set_opens_and_closes_the_tls_port() {
    let setup = Setup::new("ports");
    let mut server = setup.server(&[]);
    let own = setup.issue("client");
    let mut client = setup.client(&server, Some(&own));
    let described = server.plain.client().info("server", "listener1");
    assert_eq!(described, format!("name=tls,bind=127.0.0.1,port={}", server.port));
    let old = server.port;
    server.port = setup::move_tls_port(&server.plain);
    assert!(TcpStream::connect(("127.0.0.1", old)).is_err());
    let mut moved = setup.client(&server, Some(&own));
    // A connection outlives its port, and CONFIG SET over it may close the plain one.
    client.talk(b"CONFIG SET port 0\r\n", b"+OK\r\n");
    assert!(TcpStream::connect(("127.0.0.1", server.plain.port())).is_err());
    moved.talk(b"PING\r\n", b"+PONG\r\n");
    moved.send(b"INFO server\r\n");
    assert!(moved.bulk().contains(&format!("tcp_port:{}\r\n", server.port)));
    client.talk(b"CONFIG SET tls-port 0\r\n", b"+OK\r\n");
    assert!(TcpStream::connect(("127.0.0.1", server.port)).is_err());
    client.talk(b"PING\r\n", b"+PONG\r\n");
    let back = format!("CONFIG SET port {}\r\n", server.plain.port());
    client.talk(back.as_bytes(), b"+OK\r\n");
    server.plain.client().line("PING");
}

/// The server starts with only a TLS port, and reports missing settings with Redis' messages.
#[test]
fn startup_reports_missing_tls_settings() {
    let setup = Setup::new("start");
    let binary = Program::Ochre.find().expect("cargo build -p ochre-server first");
    let run = |options: &[(&str, &str)]| {
        let port = free_port().to_string();
        let mut command = Command::new(&binary);
        command.args(["--port", "0", "--save", "", "--tls-port", &port, "--dir"]);
        command.arg(setup.dir()).stdin(Stdio::null()).stdout(Stdio::piped());
        for (name, value) in options {
            command.arg(format!("--{name}")).arg(value);
        }
        (port.parse::<u16>().unwrap(), command.spawn().unwrap())
    };
    let files = [("tls-cert-file", "server.crt"), ("tls-key-file", "server.key")];
    let with = |more: &[(&'static str, &'static str)]| [&files[..], more].concat();
    for (options, text) in [
        (vec![], "No tls-cert-file configured!"),
        (files[..1].to_vec(), "No tls-key-file configured!"),
        (files.to_vec(), "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when"),
        (with(&[("tls-ca-cert-file", "none")]), "none: No such file or directory"),
        (
            with(&[("tls-auth-clients", "no"), ("tls-ciphers", "X")]),
            "Failed to configure ciphers: X",
        ),
    ] {
        let output = run(&options).1.wait_with_output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(1), "{printed}");
        assert!(printed.contains(text), "{printed}");
        assert!(
            printed.contains("Failed to configure TLS. Check logs for more info."),
            "{printed}"
        );
    }
    let (port, mut child) = run(&with(&[("tls-ca-cert-file", "ca.crt")]));
    let own = setup.issue("client");
    let config = setup.client_config(Some(&own));
    let mut client = wait_for("it answers", || TlsClient::connect(port, &config).ok());
    client.talk(b"PING\r\n", b"+PONG\r\n");
    client.send(b"SHUTDOWN NOSAVE\r\n");
    assert!(client.is_closed());
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

/// A client that disconnects during the handshake leaks nothing.
#[test]
fn the_server_survives_a_handshake_that_is_cut_anywhere() {
    let setup = Setup::new("cut");
    let server = setup.server(&["--io-threads", "2"]);
    let own = setup.issue("client");
    let hello = setup.client_hello(&own);
    for cut in 0..hello.len() {
        let mut stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
        stream.write_all(&hello[..cut]).unwrap();
    }
    setup.client(&server, Some(&own)).talk(b"PING\r\n", b"+PONG\r\n");
    await_failures(&server, hello.len());
}

/// Waits until `count` handshakes have failed and only the caller is connected.
fn await_failures(server: &setup::TlsServer, count: usize) {
    let mut plain = server.plain.client();
    wait_until("all handshakes have failed", || {
        plain.info("stats", "tls_handshake_failures") == count.to_string()
    });
    drop(plain);
    await_clients(server, 0);
}

/// Waits until `count` clients are connected, excluding the caller.
fn await_clients(server: &setup::TlsServer, count: usize) {
    let mut plain = server.plain.client();
    let wanted = (count + 1).to_string();
    wait_until("the others have gone", || plain.info("clients", "connected_clients") == wanted);
}

/// Non-TLS input closes only that connection.
#[test]
fn input_that_is_not_tls_closes_only_its_connection() {
    let seed = seed();
    let _print = PrintSeed(seed);
    let mut rng = Rng::new(seed);
    let setup = Setup::new("garbage");
    let server = setup.server(&[]);
    let own = setup.issue("client");
    let mut cases: Vec<Vec<u8>> =
        vec![b"PING\r\n".repeat(10), b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()];
    let hello = setup.client_hello(&own);
    for _ in 0..100 {
        // A valid record header makes the server wait for more, so the client closes the
        // connection.
        cases.push((0..50 + rng.below(500)).map(|_| rng.below(256) as u8).collect());
        let mut bent = hello.clone();
        let at = rng.below(bent.len() as u64) as usize;
        bent[at] ^= 1 << rng.below(8);
        cases.push(bent);
    }
    for (at, case) in cases.iter().enumerate() {
        let mut stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        // The server may disconnect before all bytes are sent.
        drop(stream.write_all(case));
        if at < 2 {
            let mut rest = Vec::new();
            // Closing with unread input resets the socket, so an error also means closed.
            drop(stream.read_to_end(&mut rest));
            assert!(!rest.starts_with(b"+") && !rest.starts_with(b"-"), "{rest:?}");
        }
    }
    setup.client(&server, Some(&own)).talk(b"PING\r\n", b"+PONG\r\n");
    await_failures(&server, cases.len());
}

/// A handshake may arrive byte by byte, but a stalled one times out.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_slow_handshake_succeeds_and_a_stalled_one_times_out() {
    let setup = Setup::new("slow");
    let server = setup.server(&[]);
    let own = setup.issue("client");
    let mut silent = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
    silent.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    silent.write_all(&setup.client_hello(&own)[..20]).unwrap();
    let mut slow = setup.slow_client(&server, &own);
    slow.talk(b"PING\r\n", b"+PONG\r\n");
    // Until the timeout, the connection counts as a client.
    await_clients(&server, 2);
    assert_eq!(silent.read(&mut [0; 10]).unwrap(), 0);
    assert!(
        server.plain.log().contains("Error accepting a client connection: TLS handshake timed out")
    );
    slow.talk(b"PING\r\n", b"+PONG\r\n");
    await_clients(&server, 1);
}

/// Handshakes count towards `maxclients`. An excess connection gets no error, since TLS is not
/// established yet.
#[test]
fn maxclients_bounds_handshakes() {
    let setup = Setup::new("maxclients");
    let server = setup.server(&["--maxclients", "3", "--io-threads", "1"]);
    let mut plain = server.plain.client();
    wait_until("the probe of the start is gone", || {
        plain.info("clients", "connected_clients") == "1"
    });
    let waiting: Vec<TcpStream> =
        (0..2).map(|_| TcpStream::connect(("127.0.0.1", server.port)).unwrap()).collect();
    wait_until("both are clients", || plain.info("clients", "connected_clients") == "3");
    let own = setup.issue("client");
    assert!(setup.try_client(&server, Some(&own)).is_err());
    drop(waiting);
    wait_for("there is room", || setup.try_client(&server, Some(&own)).ok());
}

/// redis-cli and redis-benchmark work over TLS.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn redis_cli_and_redis_benchmark_work_over_tls() {
    let setup = Setup::new("tools");
    let server = setup.server(&["--io-threads", "2"]);
    setup.write(&setup.issue("client"));
    let tool = |name: &str, words: &[&str]| -> String {
        let binary = ochre_testkit::server::peer_binary(name).expect("apt-get install redis-tools");
        let port = server.port.to_string();
        let output = Command::new(&binary)
            .current_dir(setup.dir())
            .args(["-p", &port, "--tls", "--cacert", "ca.crt"])
            .args(["--cert", "client.crt", "--key", "client.key"])
            .args(words)
            .output()
            .unwrap();
        assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert_eq!(tool("redis-cli", &["SET", "k", "v"]).trim(), "OK");
    let words = ["-t", "get,set", "-n", "5000", "-c", "20", "-P", "8", "-q", "-d", "3000"];
    let printed = tool("redis-benchmark", &words);
    assert!(printed.contains("SET") && printed.contains("GET"), "{printed}");
    assert!(!printed.contains("rror"), "{printed}");
    assert_eq!(server.plain.client().line("PING"), Value::Status(b"PONG".to_vec()));
}

/// A replica receives a diskless snapshot and the replication stream over TLS.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_redis_replica_replicates_over_tls() {
    let setup = Setup::new("replica");
    let options = ["--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes"];
    let primary = setup.server(&[&options[..], &["--compat", "redis-7.0"]].concat());
    let mut client = primary.plain.client();
    crate::replication::replica::write(&mut client, 1, 1000);
    client.cmd(&["SET", "big", &"x".repeat(5_000_000)]);
    let path = |file: &str| setup.dir().join(file).display().to_string();
    let cert = path("server.crt");
    let key = path("server.key");
    let ca = path("ca.crt");
    let with_tls = [
        &options[..],
        &NO_PASSWORD,
        &["--tls-replication", "yes", "--tls-cert-file", &cert],
        &["--tls-key-file", &key, "--tls-ca-cert-file", &ca],
    ];
    let replica = ochre_testkit::Server::start(&Program::Redis7, &with_tls.concat());
    let mut theirs = replica.client();
    theirs.cmd(&["REPLICAOF", "127.0.0.1", &primary.port.to_string()]);
    theirs.await_link();
    crate::replication::replica::write(&mut client, 2, 300);
    crate::replication::replica::same(&mut client, &mut [&mut theirs]);
    assert!(primary.plain.log().contains("target: replicas sockets"));
}

/// R2.4, G6: the commands of a client that has gone run, and its connection is then closed.
#[test]
fn commands_run_after_their_client_has_gone() {
    let setup = Setup::new("gone");
    let server = setup.server(&[]);
    let mut admin = server.plain.client();
    admin.line("SETRANGE large 1000000 x");
    for (round, last) in [(1, "PING\r\n"), (2, "CLIENT REPLY OFF\r\nQUIT\r\n")] {
        admin.line("CLIENT PAUSE 600000 WRITE");
        let mut client = setup.client(&server, Some(&setup.issue("client")));
        client.send(b"GET large\r\nINCR other\r\n");
        wait_until("it is paused", || admin.info("clients", "blocked_clients") == "1");
        client.send(("INCR n\r\n".repeat(1000) + last).as_bytes());
        drop(client);
        admin.line("CLIENT UNPAUSE");
        wait_until("it is closed", || admin.info("clients", "connected_clients") == "1");
        assert_eq!(admin.shown("GET n"), format!("\"{round}000\""));
    }
}

#[test]
fn a_byte_order_mark_hides_no_certificate() {
    let setup = Setup::new("marked");
    for name in ["ca.crt", "server.crt", "server.key"] {
        let path = setup.dir().join(name);
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, format!("\u{feff}{text}")).unwrap();
    }
    let server = setup.server(&[]);
    setup.client(&server, Some(&setup.issue("client"))).talk(b"PING\r\n", b"+PONG\r\n");
}

#[test]
fn the_intermediates_among_the_authorities_complete_the_chain() {
    let setup = Setup::new("chain");
    setup.write(&setup.issue_indirectly("server"));
    let own = setup.issue("client");
    for verifies in ["no", "yes"] {
        let server = setup.server(&["--tls-auth-clients", verifies]);
        setup.client(&server, Some(&own)).talk(b"PING\r\n", b"+PONG\r\n");
    }
}
