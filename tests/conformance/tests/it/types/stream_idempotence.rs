//! A stream's idempotency state (XADD IDMP) survives RDB and AOF restarts and replication. Servers
//! without the feature can still load the files.

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, TempDir};

/// Entries of a stream that is saved part by part.
const LARGE: usize = 20_000;

/// Fills streams from two producers, and returns the server's idempotency state.
fn fill(client: &mut Client) -> Vec<String> {
    for line in [
        "XADD s 1-1 f v",
        "XCFGSET s IDMP-DURATION 86400 IDMP-MAXSIZE 50",
        "XADD s IDMP p one * f v",
        "XADD s IDMP p two * f v",
        "XADD s IDMP q one * f v",
        "XADD s IDMPAUTO q * f v g w",
        "XADD s IDMP p one * f again",
        "XADD plain 1-1 f v",
        "EXPIRE s 100000",
    ] {
        let shown = client.shown(line);
        assert!(!shown.starts_with("(err)"), "{line}: {shown}");
    }
    for n in 1..=LARGE {
        client.send(&["XADD", "large", &format!("{n}-0"), "f", "v"]);
    }
    for _ in 1..=LARGE {
        client.reply();
    }
    client.shown("XCFGSET large IDMP-DURATION 86400");
    client.shown("XADD large IDMP p one * f v");
    known(client)
}

/// The server's reply to each message, and its idempotency counters.
fn known(client: &mut Client) -> Vec<String> {
    let lines = [
        "XADD s IDMP p one * f v",
        "XADD s IDMP p two * f v",
        "XADD s IDMP q one * f v",
        "XADD s IDMPAUTO q * g w f v",
        "XADD large IDMP p one * f v",
        "XLEN s",
        "XLEN large",
    ];
    let mut known: Vec<String> = lines.iter().map(|line| client.shown(line)).collect();
    known.extend(["s", "large", "plain"].map(|key| facts(client, key)));
    known
}

/// The idempotency fields of XINFO STREAM, except the duplicate count, which probing changes.
fn facts(client: &mut Client, key: &str) -> String {
    let shown = client.shown(&format!("XINFO STREAM {key}"));
    let words: Vec<&str> = shown.split_whitespace().collect();
    let pairs = words.windows(2).filter(|pair| {
        let name = pair[0].trim_matches(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        ["idmp-duration", "idmp-maxsize", "pids-tracked", "iids-tracked", "iids-added"]
            .contains(&name)
    });
    pairs.map(|pair| pair.join(" ")).collect::<Vec<_>>().join(", ")
}

fn stop(mut server: Server) {
    server.client().send(&["SHUTDOWN", "NOSAVE"]);
    server.await_exit();
}

#[test]
fn a_snapshot_keeps_the_idempotency_state() {
    let dir = TempDir::new("idmp-rdb");
    let server = dir.server(&[]);
    let mut client = server.client();
    let before = fill(&mut client);
    assert_eq!(client.shown("SAVE"), "OK");
    stop(server);
    let server = dir.server(&[]);
    let mut client = server.client();
    assert_eq!(known(&mut client), before);
    // Save the stream incrementally while it changes.
    assert_eq!(client.shown("BGSAVE"), "Background saving started");
    client.shown("XADD large IDMP p two * f v");
    wait_until("it is saved", || client.info("persistence", "rdb_bgsave_in_progress") == "0");
    assert_eq!(client.info("persistence", "rdb_last_bgsave_status"), "ok");
    stop(server);
    let server = dir.server(&[]);
    assert_eq!(known(&mut server.client())[4], before[4]);
}

#[test]
fn the_aof_keeps_the_idempotency_state() {
    let dir = TempDir::new("idmp-aof");
    let options = ["--appendonly", "yes"];
    let server = dir.server(&options);
    let before = fill(&mut server.client());
    stop(server);
    let server = dir.server(&options);
    let mut client = server.client();
    assert_eq!(known(&mut client), before);
    client.shown("BGREWRITEAOF");
    wait_until("it is rewritten", || {
        let under_way = client.info("persistence", "aof_rewrite_in_progress");
        let waits = client.info("persistence", "aof_rewrite_scheduled");
        under_way == "0" && waits == "0"
    });
    assert_eq!(client.info("persistence", "aof_last_bgrewrite_status"), "ok");
    stop(server);
    let server = dir.server(&options);
    assert_eq!(known(&mut server.client()), before);
}

#[test]
fn a_replica_gets_the_idempotency_state() {
    let quick = ["--repl-diskless-sync-delay", "0"];
    let primary = Server::ochre(&quick);
    let replica = Server::ochre(&quick);
    let mut client = primary.client();
    let before = fill(&mut client);
    let mut behind = replica.client();
    behind.shown(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    wait_until("the link is up", || behind.info("replication", "master_link_status") == "up");
    // One message arrives by full synchronization, and one by the replication stream.
    let id = client.shown("XADD s IDMP p three * f v");
    assert_eq!(client.shown("WAIT 1 30000"), "(int) 1");
    behind.shown("REPLICAOF NO ONE");
    assert_eq!(behind.shown("XADD s IDMP p three * f v"), id);
    assert_eq!(known(&mut behind)[..5], before[..5]);
}

/// Servers without IDMP support can load the file.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn servers_without_idmp_can_load_the_file() {
    for (compat, program) in [
        ("redis-7.0", Program::Redis7),
        ("redis-8", Program::Redis8),
        ("valkey-9", Program::Valkey9),
    ] {
        let dir = TempDir::new("idmp-others");
        let server = dir.server(&["--compat", compat]);
        let mut client = server.client();
        fill(&mut client);
        let lengths = [client.shown("XLEN s"), client.shown("XLEN large")];
        assert_eq!(client.shown("SAVE"), "OK");
        stop(server);
        let theirs = dir.run(&program, &[]);
        let mut client = theirs.client();
        assert_eq!([client.shown("XLEN s"), client.shown("XLEN large")], lengths, "{compat}");
        assert_eq!(client.shown("DBSIZE"), "(int) 3");
    }
}
