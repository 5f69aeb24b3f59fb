//! Nobody gains rights through the relay of `primary-port`: R5.12, R9.3.

use ochre_testkit::time::sleep;
use ochre_testkit::{Client, NO_PASSWORD, Program, Server, free_port};

use super::{Node, await_blocked, eventually, text_of};
use crate::clients::tls::setup::{Setup, TlsClient};

const INTRODUCTION: &str = "RELAY id CLIENT 127.0.0.1:1 127.0.0.1:2";

/// A primary and its replica, each with a connection of the user `default`. The replication user may do
/// anything, and new clients must log in.
fn pair() -> [(Node, Client); 2] {
    let primary = Node::start(&NO_PASSWORD);
    let replica = primary.replica(&NO_PASSWORD);

    [primary, replica].map(|node| {
        let mut admin = node.admin();
        admin.ok("ACL SETUSER copier on >copy +@all ~*");
        admin.ok("ACL SETUSER app on >app +@all -@dangerous ~app:*");
        admin.ok("CONFIG SET masteruser copier masterauth copy requirepass secret");
        (node, admin)
    })
}

#[test]
fn a_relayed_client_starts_without_the_rights_of_the_replication_user() {
    simulate!();
    let [(_primary, mut admin), (replica, _)] = pair();

    // These bytes arrive before the replica has reached the primary.
    let mut client = replica.client();
    client.send_raw(format!("SET k v\r\nRESET\r\nSET k v\r\n{INTRODUCTION}\r\n").as_bytes());
    for expected in ["NOAUTH", "RESET", "NOAUTH", "NOAUTH"] {
        assert!(text_of(&client.reply()).starts_with(expected));
    }

    client.ok("AUTH app app");
    assert!(client.shown("SET k v").contains("NOPERM"));
    assert!(client.shown(INTRODUCTION).contains("NOPERM"));
    let own_address = format!("laddr=127.0.0.1:{}", replica.primary_port);
    assert!(admin.shown("ACL LOG").contains(&own_address));

    // Even the full right introduces a client only once.
    client.line("RESET");
    client.ok("AUTH secret");
    assert!(client.shown(INTRODUCTION).contains("not valid"));
}

#[test]
fn a_failed_introduction_passes_no_byte_on() {
    simulate!();
    let [(_primary, mut admin), (replica, _)] = pair();
    admin.ok("ACL SETUSER copier -relay");

    let mut client = replica.client();
    client.send(&["SET", "k", "v"]);
    assert!(client.until_closed().starts_with(b"-MASTERDOWN"));
    assert_eq!(admin.integer("DBSIZE"), 0);
    assert!(replica.server.log().contains("needs the right +relay"));
}

#[test]
fn an_introduction_ends_all_that_its_sender_was() {
    simulate!();
    let [(primary, mut admin), _replica] = pair();
    let relay = || {
        let mut relay = primary.admin();
        relay.ok("AUTH copier copy");
        relay
    };

    let mut forger = relay();
    assert!(forger.shown(&format!("{INTRODUCTION} TLS x")).contains("clear text"));
    assert!(forger.shown("RELAY id CLIENT \"a\\nb\" 127.0.0.1:2").contains("ip:port"));
    forger.send_raw(format!("{INTRODUCTION}\r\nSET k v\r\n").as_bytes());
    assert_eq!(forger.until_closed(), b"+OK\r\n");
    assert_eq!(admin.integer("DBSIZE"), 0);

    let mut client = relay();
    for command in ["CLIENT SETNAME sentinel-1", "SELECT 1", "CLIENT NO-EVICT on", INTRODUCTION] {
        client.ok(command);
    }
    assert!(client.shown("GET k").contains("NOAUTH"));
    client.ok("AUTH secret");
    let info = text_of(&client.line("CLIENT INFO"));
    for field in [" addr=127.0.0.1:1 ", " name= ", " flags=N ", " db=0 ", " user=default "] {
        assert!(info.contains(field), "{info}");
    }

    // The forger sends no heartbeat.
    client.send(&["BLPOP", "list", "0"]);
    assert_eq!(client.until_closed(), b"");
    await_blocked(&mut admin, 0);
}

#[test]
fn a_relayed_client_is_never_local() {
    simulate!();
    let primary = Node::start(&NO_PASSWORD);
    let replica = primary.replica(&NO_PASSWORD);
    assert!(replica.client().until_closed().starts_with(b"-MASTERDOWN"));
    assert!(replica.server.log().contains("in protected mode"));
    assert!(primary.admin().shown(INTRODUCTION).contains("in protected mode"));

    primary.admin().ok("CONFIG SET protected-mode no");
    primary.client().ok("DEBUG SLEEP 0");
    assert!(replica.client().shown("DEBUG SLEEP 0").contains("not allowed"));
}

#[test]
fn a_relayed_client_gets_no_reserved_connection() {
    simulate!();
    let nodes = super::nodes(&super::IN_GROUP);
    let mut admin = nodes[0].admin();
    admin.ok("CONFIG SET maxclients 1");

    // A refusal must not make the replica doubt its login.
    for node in [&nodes[0], &nodes[1], &nodes[1]] {
        sleep(super::MOMENT);
        assert_eq!(node.client().until_closed(), b"-ERR max number of clients reached\r\n");
    }
}

#[test]
fn a_certificate_names_the_user_of_a_relayed_client_and_not_of_its_relay() {
    let setup = Setup::new("primary-port");
    let start = || {
        let server = setup.server(&["--tls-auth-clients", "optional", "--tls-replication", "yes"]);
        let ports = [free_port(), free_port()];
        let mut admin = server.plain.client();
        admin
            .ok("CONFIG SET repl-diskless-sync-delay 0 protected-mode no tls-auth-clients-user CN");
        admin.ok("CONFIG SET maxclients 100");
        admin.ok(&format!("CONFIG SET primary-port {} tls-primary-port {}", ports[0], ports[1]));
        // The relay's own certificate names the user `server`.
        for user in ["alice", "server"] {
            admin.ok(&format!("ACL SETUSER {user} on +@all ~*"));
        }
        (server, ports)
    };
    let (primary, _) = start();
    let (replica, [plain_port, tls_port]) = start();
    replica.plain.client().follow(primary.port);
    eventually("it relays", || {
        replica.plain.client().info("replication", "primary_port_state") == "relaying"
    });
    assert!(primary.plain.client().shown("CLIENT LIST").contains("user=server"));

    let alice = setup.issue("alice");
    for (identity, user) in [(Some(&alice), "alice"), (None, "default")] {
        let mut client = TlsClient::connect(tls_port, &setup.client_config(identity)).unwrap();
        client.send(b"ACL WHOAMI\r\n");
        assert_eq!(client.bulk(), user);

        let large = "x".repeat(2 << 20);
        client.send(format!("*2\r\n$4\r\nECHO\r\n${}\r\n{large}\r\n", large.len()).as_bytes());
        assert!(client.bulk() == large);
    }
    assert_eq!(Client::connect(plain_port).shown("ACL WHOAMI"), "\"default\"");
    assert!(replica.plain.client().shown("CONFIG SET tls-replication no").contains("clear text"));
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn no_client_is_passed_on_to_redis_or_valkey() {
    for program in [Program::Redis7, Program::Valkey9] {
        let primary = Server::start(&program, &[]);
        let port = primary.port().to_string();
        let replica = Node::start(&["--replicaof", "127.0.0.1", &port, "--sync-timeout", "500"]);

        let mut client = replica.client();
        client.send(&["SET", "k", "v"]);
        assert!(client.until_closed().starts_with(b"-MASTERDOWN"));
        eventually("it says why", || replica.server.log().contains("The primary must be Ochre"));
        assert_eq!(primary.client().integer("DBSIZE"), 0);
    }
}
