//! TLS for replication, MIGRATE and sentinels, between Ochre and other servers: R9.3, R5, R6.
//!
//! Servers are given only each other's TLS ports, so any working link must use TLS.

use std::fs;
use std::io::{self, Read};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use ochre_base::rng::Rng;
use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Client, NO_PASSWORD, Program, Server, free_port};

use crate::clients::tls::setup::{Setup, TlsClient, TlsServer, move_tls_port};
use crate::replication::replica::{same, write};
use crate::sentinel::watch::{Kind, Watcher, eventually};
use crate::{PrintSeed, seed};

/// Server options that make replicas synchronize at once and allow comparing data.
const COMMON: [&str; 4] = ["--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes"];

/// Directives that name the files of the directory, as lines.
fn files(setup: &Setup) -> Vec<String> {
    let line = |name: &str, file: &str| format!("{name} {}", setup.dir().join(file).display());
    vec![
        line("tls-cert-file", "server.crt"),
        line("tls-key-file", "server.key"),
        line("tls-ca-cert-file", "ca.crt"),
    ]
}

/// A server of any kind with a TLS port and TLS on its links.
fn linked(setup: &Setup, program: &Program, options: &[&str]) -> TlsServer {
    let lines = files(setup);
    let mut all: Vec<String> = COMMON.iter().map(|word| (*word).to_owned()).collect();
    for line in &lines {
        let (name, value) = line.split_once(' ').unwrap();
        all.extend([format!("--{name}"), value.to_owned()]);
    }
    all.extend(["--tls-replication", "yes"].map(str::to_owned));
    all.extend(options.iter().map(|word| (*word).to_owned()));
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    let plain = Server::start(program, &all);
    let port = move_tls_port(&plain);
    TlsServer { plain, port }
}

fn ours(setup: &Setup, options: &[&str]) -> TlsServer {
    linked(setup, &Program::Ochre, options)
}

/// Tests a full synchronization under writes, then a disconnect and a partial one.
fn follows(primary: &TlsServer, replica: &TlsServer) {
    let mut a = primary.plain.client();
    let mut b = replica.plain.client();
    write(&mut a, 1, 500);
    a.cmd(&["SET", "big", &"x".repeat(3_000_000)]);
    b.follow(primary.port);
    write(&mut a, 2, 300);
    b.await_link();
    same(&mut a, &mut [&mut b]);
    // The replica announces its TLS port to the primary.
    let line = a.info("replication", "slave0");
    assert!(line.contains(&format!("port={},", replica.port)), "{line}");
    let full = a.stat("sync_full");
    let partial = a.stat("sync_partial_ok");
    a.cmd(&["CLIENT", "KILL", "TYPE", "replica"]);
    write(&mut a, 3, 300);
    wait_until("the link was made anew", || a.stat("sync_partial_ok") > partial && b.is_linked());
    same(&mut a, &mut [&mut b]);
    assert_eq!(a.stat("sync_full"), full);
}

/// Ochre replicates from Ochre with both TLS versions, using file-based and diskless transfers.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn ochre_replicates_from_ochre_over_tls() {
    let setup = Setup::new("links");
    for (protocol, at_once, load) in [
        ("TLSv1.3", "yes", "swapdb"),
        ("TLSv1.2", "no", "disabled"),
        ("TLSv1.3", "yes", "disabled"),
        ("TLSv1.2", "yes", "on-empty-db"),
    ] {
        let primary = ours(&setup, &["--repl-diskless-sync", at_once, "--tls-protocols", protocol]);
        let replica = ours(&setup, &["--repl-diskless-load", load, "--io-threads", "2"]);
        follows(&primary, &replica);
    }
}

/// With a real server at the other end, as primary and as replica.
fn both_ways(program: &Program, compat: &str) {
    let setup = Setup::new(&format!("links-{}", program.name()));
    for at_once in ["yes", "no"] {
        let options = ["--repl-diskless-sync", at_once];
        follows(&linked(&setup, program, &options), &ours(&setup, &[]));
        let primary = ours(&setup, &[&options[..], &["--compat", compat]].concat());
        follows(&primary, &linked(&setup, program, &[]));
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn tls_replication_works_with_redis7() {
    both_ways(&Program::Redis7, "redis-7.0");
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn tls_replication_works_with_valkey9() {
    both_ways(&Program::Valkey9, "valkey-9");
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn tls_replication_works_with_redis8() {
    both_ways(&Program::Redis8, "redis-8");
}

/// Starts a proxy that cuts successive connections after `limits` bytes from the server. Returns
/// its port and a count of the cuts.
fn cutting_relay(server: u16, limits: Vec<u64>) -> (u16, Arc<AtomicUsize>) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    let cuts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&cuts);
    let relay = move || {
        for limit in limits.into_iter().chain([u64::MAX]) {
            let (client, _) = listener.accept().unwrap();
            let server = TcpStream::connect(("127.0.0.1", server)).unwrap();
            let mut up = server.try_clone().unwrap();
            let mut down = client.try_clone().unwrap();
            let spawned = thread::Builder::new().spawn(move || {
                // An error only means that the connection ended.
                drop(io::copy(&mut &client, &mut up));
            });
            // Errors are expected, because the proxy cuts connections.
            drop(io::copy(&mut (&server).take(limit), &mut down));
            for end in [&server, &down] {
                // The other side may have closed it already.
                drop(end.shutdown(Shutdown::Both));
            }
            spawned.unwrap().join().unwrap();
            counted.fetch_add(1, Ordering::Relaxed);
        }
    };
    thread::Builder::new().spawn(relay).unwrap();
    (port, cuts)
}

/// The link breaks anywhere: in the handshake, in the snapshot, in the stream, in the middle of records.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_link_that_is_cut_anywhere_recovers() {
    let seed = seed();
    let _print = PrintSeed(seed);
    let mut rng = Rng::new(seed);
    let setup = Setup::new("cuts");
    let primary = ours(&setup, &["--rdbcompression", "no"]);
    let replica = ours(&setup, &[]);
    let mut a = primary.plain.client();
    let mut b = replica.plain.client();
    a.cmd(&["SET", "big", &"x".repeat(200_000)]);
    let mut limits = vec![rng.below(300), 300 + rng.below(1500), 1800 + rng.below(1500)];
    limits.extend([20_000 + rng.below(150_000), 20_000 + rng.below(150_000)]);
    // Cut once after the snapshot, then several times within the stream.
    limits.push(260_000 + rng.below(60_000));
    limits.extend((0..6).map(|_| 5_000 + rng.below(20_000)));
    let wanted = limits.len();
    let (port, cuts) = cutting_relay(primary.port, limits);
    b.follow(port);
    wait_until("the link has been cut often", || {
        write(&mut a, rng.next_u64(), 100);
        cuts.load(Ordering::Relaxed) >= wanted
    });
    b.await_link();
    assert!(a.stat("sync_partial_ok") >= 1);
    write(&mut a, rng.next_u64(), 300);
    same(&mut a, &mut [&mut b]);
}

/// After a failover, the old primary uses the new one's TLS port, and chained replicas continue.
#[test]
fn a_failover_uses_the_tls_port() {
    let setup = Setup::new("handover");
    let servers: Vec<TlsServer> = (0..3).map(|_| ours(&setup, &[])).collect();
    let mut clients: Vec<Client> = servers.iter().map(|one| one.plain.client()).collect();
    write(&mut clients[0], 1, 200);
    clients[1].follow(servers[0].port);
    clients[1].await_link();
    clients[2].follow(servers[1].port);
    clients[2].await_link();
    clients[0].ok(&format!("FAILOVER TO 127.0.0.1 {}", servers[1].port));
    wait_until("the old primary follows", || {
        let [old, new, _] = &mut clients[..] else { return false };
        let is_over = new.info("replication", "role") == "master" && old.is_linked();
        is_over && old.info("replication", "master_port") == servers[1].port.to_string()
    });
    write(&mut clients[1], 2, 200);
    let (first, rest) = clients.split_at_mut(1);
    let [new, chained] = rest else { unreachable!() };
    same(new, &mut [&mut first[0], chained]);
}

/// An untrusted peer is refused on each attempt, and the reason is logged. The replica connects by
/// itself once the files are correct.
#[test]
fn an_untrusted_peer_is_refused_and_logged() {
    let setup = Setup::new("right");
    let strange = Setup::new("wrong");
    let primary = ours(&setup, &[]);
    let replica = ours(&setup, &["--tls-auto-reload-interval", "1"]);
    let mut a = primary.plain.client();
    let mut b = replica.plain.client();
    write(&mut a, 1, 100);
    let believed = setup.dir().join("believed.crt");
    fs::copy(strange.dir().join("ca.crt"), &believed).unwrap();
    b.ok(&setup.set("tls-ca-cert-file", "believed.crt"));
    b.follow(primary.port);
    let line = "MASTER sync: Error condition on socket for SYNC: TLS: invalid peer certificate: UnknownIssuer";
    wait_until("it has tried twice", || replica.plain.log().matches(line).count() >= 2);
    assert!(!b.is_linked());
    assert_eq!(b.info("replication", "master_link_status"), "down");
    fs::write(&believed, fs::read(setup.dir().join("ca.crt")).unwrap()).unwrap();
    b.await_link();
    same(&mut a, &mut [&mut b]);
    assert!(replica.plain.log().contains("TLS files changed: configuration reloaded."));
}

#[test]
fn a_link_verifies_the_host_on_request() {
    let setup = Setup::new("host");
    let primary = ours(&setup, &[]);
    let replica = ours(&setup, &["--tls-verify-host", "yes"]);
    let mut client = replica.plain.client();
    client.follow(primary.port);
    wait_until("it refuses", || replica.plain.log().contains("not valid for name"));
    client.ok(&format!("REPLICAOF localhost {}", primary.port));
    client.await_link();
}

/// A replica presents its client certificate if configured, and otherwise its server certificate.
#[test]
fn a_replica_presents_its_client_certificate_if_it_has_one() {
    let setup = Setup::new("shown");
    let primary = ours(&setup, &["--tls-auth-clients", "yes"]);
    let ca = setup.dir().join("ca.crt").display().to_string();
    // This replica has no TLS port and no certificate.
    let options = [&COMMON[..], &["--tls-replication", "yes", "--tls-ca-cert-file", &ca]].concat();
    let replica = Server::ochre(&options);
    let mut a = primary.plain.client();
    let mut b = replica.client();
    b.follow(primary.port);
    wait_until("it has been refused", || replica.log().contains("CertificateRequired"));
    wait_until("the primary says why", || {
        primary.plain.log().contains("peer sent no certificates")
    });
    setup.write(&setup.issue("link"));
    let path = |file: &str| setup.dir().join(file).display().to_string();
    b.ok(&format!(
        "CONFIG SET tls-client-cert-file {} tls-client-key-file {}",
        path("link.crt"),
        path("link.key")
    ));
    b.await_link();
    write(&mut a, 1, 100);
    same(&mut a, &mut [&mut b]);
    // An untrusted certificate is refused, unless the server does not request one.
    let strange = Setup::new("shown-strange");
    strange.write(&strange.issue("stranger"));
    let theirs = |file: &str| strange.dir().join(file).display().to_string();
    b.ok(&format!(
        "CONFIG SET tls-client-cert-file {} tls-client-key-file {}",
        theirs("stranger.crt"),
        theirs("stranger.key")
    ));
    let refusals = || replica.log().matches("MASTER sync: received fatal alert").count();
    let before = refusals();
    a.cmd(&["CLIENT", "KILL", "TYPE", "replica"]);
    wait_until("it has been refused", || refusals() > before);
    assert!(!b.is_linked());
    a.ok("CONFIG SET tls-auth-clients no");
    b.await_link();
}

/// Tests plaintext and silent primaries, and changing `tls-replication` at run time.
#[test]
fn a_tls_link_to_a_plaintext_or_silent_primary_fails() {
    let setup = Setup::new("mute");
    let primary = ours(&setup, &[]);
    let replica = ours(&setup, &["--repl-timeout", "1"]);
    let mut b = replica.plain.client();
    b.follow(primary.plain.port());
    let said = |line: &str| wait_until(line, || replica.plain.log().contains(line));
    said("MASTER sync: Error condition on socket for SYNC: TLS: ");
    let mute = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    b.follow(mute.local_addr().unwrap().port());
    said("Error condition on socket for SYNC: TLS: handshake timed out");
    // A stalled handshake does not prevent switching to another primary.
    b.ok("CONFIG SET repl-timeout 3600");
    b.follow(primary.plain.port());
    b.follow(mute.local_addr().unwrap().port());
    b.ok("CONFIG SET tls-replication no repl-timeout 60");
    b.follow(primary.plain.port());
    b.await_link();
    // Without a CA no peer can be verified.
    let reply = b.shown("CONFIG SET tls-replication yes tls-ca-cert-file '' tls-auth-clients no");
    assert!(reply.contains("Unable to update TLS configuration. Check server logs."), "{reply}");
    assert!(replica.plain.log().contains("Either tls-ca-cert-file or tls-ca-cert-dir must be"));
}

#[test]
fn the_cluster_bus_needs_a_certificate_even_if_clients_need_none() {
    let setup = Setup::new("bus");
    let dir = ochre_testkit::TempDir::new("bus");
    let nodes = ["a", "b"].map(|name| {
        let [port, bus] = [(); 2].map(|()| free_port());
        let file = dir.join(name);
        let lines = format!(
            "{}bind 127.0.0.1\ntls-port {port}\ncluster-port {bus}\ncluster-enabled yes\ntls-cluster yes\n\
             tls-auth-clients no\n",
            setup.directives()
        );
        fs::write(&file, lines).unwrap();
        (Server::ochre(&[file.to_str().unwrap()]), port, bus)
    });
    let [(first, ..), (_, port, bus)] = &nodes;

    first.client().ok(&format!("CLUSTER MEET 127.0.0.1 {port} {bus}"));
    wait_until("the nodes know each other", || {
        nodes.iter().all(|(node, ..)| {
            let list = node.client().shown("CLUSTER NODES");
            list.matches("master").count() == 2
        })
    });

    let name = "localhost".try_into().unwrap();
    let stranger = rustls::ClientConnection::new(setup.client_config(None), name).unwrap();
    let socket = TcpStream::connect(("127.0.0.1", *bus)).unwrap();
    socket.set_read_timeout(Some(ochre_testkit::raw::TIMEOUT)).unwrap();
    let refusal = rustls::StreamOwned::new(stranger, socket).read(&mut [0]).unwrap_err();
    assert!(refusal.to_string().contains("CertificateRequired"), "{refusal}");
}

/// MIGRATE uses TLS as `tls-cluster` says, from ours to ours and to a real server, and back.
#[test]
fn migrate_uses_tls_if_tls_cluster_is_on() {
    let setup = Setup::new("moves");
    let options = [&NO_PASSWORD[..], &["--tls-cluster", "yes"]].concat();
    let source = ours(&setup, &options);
    let mut from = source.plain.client();
    let migrate = |client: &mut Client, port: u16| {
        client.shown(&format!("MIGRATE 127.0.0.1 {port} \"\" 0 5000 REPLACE KEYS k l"))
    };
    let fill = |client: &mut Client| {
        client.cmd(&["SET", "k", &"v".repeat(200_000)]);
        client.cmd(&["RPUSH", "l", "a", "b"]);
    };
    for target in [ours(&setup, &options), linked(&setup, &Program::redis7_or_ochre(), &options)] {
        let mut to = target.plain.client();
        fill(&mut from);
        assert_eq!(migrate(&mut from, target.port), "OK");
        assert_eq!((from.integer("DBSIZE"), to.integer("DBSIZE")), (0, 2));
        // Migrate over the cached connection, and then back.
        fill(&mut from);
        assert_eq!(migrate(&mut from, target.port), "OK");
        assert_eq!(to.integer("STRLEN k"), 200_000);
        assert_eq!(migrate(&mut to, source.port), "OK");
        assert_eq!((from.integer("LLEN l"), to.integer("DBSIZE")), (2, 0));
        // A failed migration to a plaintext port loses no keys.
        let reply = migrate(&mut from, target.plain.port());
        assert!(reply.contains("IOERR error or timeout connecting to the client"), "{reply}");
        assert_eq!(from.integer("DBSIZE"), 2);
    }
    let target = ours(&setup, &NO_PASSWORD);
    assert_eq!(migrate(&mut from, target.port), "OK");
    from.ok("CONFIG SET tls-cluster no");
    fill(&mut from);
    let reply = migrate(&mut from, target.port);
    assert!(reply.contains("IOERR error or timeout"), "{reply}");
    assert_eq!(migrate(&mut from, target.plain.port()), "OK");
    assert_eq!(target.plain.client().integer("DBSIZE"), 2);
}

/// A sentinel with TLS on its links, announced by its TLS port; tests talk to it by the plain one.
fn watch(setup: &Setup, kind: Kind, primary: u16) -> (Watcher, u16) {
    let port = free_port();
    let mut lines = files(setup);
    lines.extend(["tls-replication yes".to_owned(), format!("tls-port {port}")]);
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    (Watcher::new(kind, primary, 2, &lines), port)
}

fn replication(server: &TlsServer, name: &str) -> String {
    let reply = server.plain.client().cmd(&["INFO", "replication"]);
    let text = String::from_utf8_lossy(reply.bytes().unwrap_or_default()).into_owned();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_default().to_owned()
}

/// The primary dies; the sentinels find each other and a new one, all by TLS ports.
fn fail_over(kinds: [Kind; 3]) {
    let setup = Setup::new(&format!("watched-{}", free_port()));
    let options = [&NO_PASSWORD[..], &["--io-threads", "1"]].concat();
    let mut servers: Vec<TlsServer> = (0..3).map(|_| ours(&setup, &options)).collect();
    for replica in &servers[1..] {
        replica.plain.client().follow(servers[0].port);
    }
    eventually("the replicas follow", || {
        servers[1..].iter().all(|one| replication(one, "master_link_status") == "up")
    });
    let watched: Vec<(Watcher, u16)> =
        kinds.iter().map(|kind| watch(&setup, *kind, servers[0].port)).collect();
    for (at, (watcher, _)) in watched.iter().enumerate() {
        eventually("all are known", || {
            let shown = watcher.client().shown("SENTINEL REPLICAS m");
            watcher.field("num-slaves") == "2"
                && watcher.field("num-other-sentinels") == "2"
                && shown.matches("\"master-link-status\", \"ok\"").count() == 2
        });
        let shown = watcher.client().shown("SENTINEL SENTINELS m");
        for (other, (_, port)) in watched.iter().enumerate() {
            let is_named = shown.contains(&format!("\"port\", \"{port}\""));
            assert_eq!(is_named, other != at, "{port}: {shown}");
        }
    }
    let old = servers[0].port;
    servers[0].plain.kill();
    eventually("all name another primary", || {
        let named: Vec<u16> = watched.iter().map(|(one, _)| one.primary_port()).collect();
        named[0] != old && named.iter().all(|port| *port == named[0])
    });
    let new = watched[0].0.primary_port();
    let at = servers.iter().position(|server| server.port == new).unwrap();
    let other = &servers[3 - at];
    eventually("the new primary is followed", || {
        replication(&servers[at], "role") == "master"
            && replication(other, "master_port") == new.to_string()
            && replication(other, "master_link_status") == "up"
    });
}

#[test]
fn our_sentinels_work_over_tls() {
    fail_over([Kind::Ochre; 3]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn mixed_sentinels_work_over_tls() {
    fail_over([Kind::Ochre, Kind::Redis7, Kind::Ochre]);
}

/// A child process that is killed on drop.
struct Ends(Child);

impl Drop for Ends {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// A TLS-only sentinel logs an untrusted peer once, times out handshakes, and reloads changed
/// files.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_tls_sentinel_times_out_handshakes_and_reloads_certificates() {
    let setup = Setup::new("only");
    let strange = Setup::new("only-strange");
    let options = [&NO_PASSWORD[..], &["--tls-auth-clients", "no"]].concat();
    let primary = ours(&strange, &options);
    let port = free_port();
    let dir = setup.dir();
    let authorities = |setup: &Setup| fs::read_to_string(setup.dir().join("ca.crt")).unwrap();
    let own = authorities(&setup);
    let mute = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let mute_port = mute.local_addr().unwrap().port();
    let text = format!(
        "port 0\ntls-port {port}\nbind 127.0.0.1\ndir {}\ntls-replication yes\ntls-auto-reload-interval 1\nlogfile sentinel.log\n{}\n\
         sentinel monitor m 127.0.0.1 {} 1\nsentinel down-after-milliseconds m 1500\n\
         sentinel monitor mute 127.0.0.1 {mute_port} 1\n",
        dir.display(),
        files(&setup).join("\n"),
        primary.port
    );
    let path = dir.join("sentinel.conf");
    fs::write(&path, text).unwrap();
    let mut command = Command::new(Program::Ochre.find().unwrap());
    command.arg(&path).arg("--sentinel").stdin(Stdio::null()).stdout(Stdio::null());
    let child = Ends(command.stderr(Stdio::null()).spawn().unwrap());
    let config = setup.client_config(Some(&setup.issue("client")));
    let mut client = wait_for("it answers", || TlsClient::connect(port, &config).ok());
    client.talk(b"PING\r\n", b"+PONG\r\n");
    let log = || fs::read_to_string(dir.join("sentinel.log")).unwrap_or_default();
    wait_until("the primary is taken for down", || log().contains("+sdown master m"));
    let line = format!(
        "Closing link to 127.0.0.1:{}: invalid peer certificate: UnknownIssuer (TLS handshake)",
        primary.port
    );
    // The error is logged once for the command link and once for the subscription link.
    let told = log().matches(&line).count();
    assert!((1..=2).contains(&told), "{}", log());
    fs::write(dir.join("ca.crt"), own + &authorities(&strange)).unwrap();
    wait_until("it is believed", || log().contains("-sdown master m"));
    client.talk(b"PING\r\n", b"+PONG\r\n");
    let line = format!("Closing link to 127.0.0.1:{mute_port}: timed out (TLS handshake)");
    wait_until("the silent one is given up", || log().contains(&line));
    drop(child);
}
