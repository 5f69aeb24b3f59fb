//! Paused and stalled replicas, silent primaries, and backlog retention: R5.

use std::net::TcpListener;

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Value};

use crate::replication::replica::{ochre, refusal, same};

fn offset(client: &mut Client, field: &str) -> i64 {
    client.info("replication", field).parse().unwrap_or(-1)
}

/// A paused replica receives and does not apply; it continues where it was.
#[test]
fn a_paused_replica_receives_writes_and_applies_them_later() {
    let primary = ochre(&[]);
    let replica = ochre(&[]);
    let mut a = primary.client();
    let mut b = replica.client();
    b.follow(primary.port());
    b.await_link();
    a.line("SET before 1");
    same(&mut a, &mut [&mut b]);
    b.line("CLIENT PAUSE 100000 WRITE");
    let applied = offset(&mut b, "slave_repl_offset");
    a.line("SET meanwhile 1");
    wait_until("it has received", || {
        let end = offset(&mut a, "master_repl_offset");
        offset(&mut b, "slave_read_repl_offset") >= end
    });
    // A PING of the primary may have come before the pause was seen; the write has not been applied.
    assert!(offset(&mut b, "slave_repl_offset") < offset(&mut a, "master_repl_offset"));
    assert!(offset(&mut b, "slave_repl_offset") >= applied);
    assert_eq!(b.line("GET meanwhile"), Value::NullBulk);
    b.line("CLIENT UNPAUSE");
    same(&mut a, &mut [&mut b]);
    assert_eq!(b.line("GET meanwhile"), Value::Bulk(b"1".to_vec()));
    assert_eq!(a.stat("sync_full"), 1);
}

/// A stalled replica reconnects only after it resumes, and must then catch up.
#[test]
fn a_stalled_replica_does_not_connect_to_its_primary() {
    simulate!();
    let primary = ochre(&["--repl-backlog-size", "16384"]);
    let replica = ochre(&[]);
    let mut a = primary.client();
    let mut b = replica.client();
    b.follow(primary.port());
    b.await_link();
    let value = "v".repeat(1000);
    b.line("MULTI");
    b.line(&format!("CLIENT KILL 127.0.0.1:{}", primary.port()));
    b.line("DEBUG SLEEP 1.5");
    b.send(&["EXEC"]);
    wait_until("it is gone", || a.info("replication", "connected_slaves") == "0");
    for n in 0..200 {
        a.cmd(&["SET", &format!("k{n}"), &value]);
    }
    assert_eq!(a.info("replication", "connected_slaves"), "0");
    b.reply();
    same(&mut a, &mut [&mut b]);
    assert_eq!((a.stat("sync_full"), a.stat("sync_partial_err")), (2, 1));
    a.line("CONFIG RESETSTAT");
    assert_eq!((a.stat("sync_full"), a.stat("sync_partial_err")), (0, 0));
}

/// Lag within the backlog size does not disconnect a replica. Data retained for a replica is freed
/// when it disconnects.
#[test]
fn the_backlog_keeps_the_bytes_that_replicas_need() {
    simulate!();
    let primary = ochre(&["--repl-backlog-size", "100mb"]);
    let replica = ochre(&[]);
    let mut a = primary.client();
    let mut b = replica.client();
    a.line("CONFIG SET client-output-buffer-limit 'replica 512k 0 0'");
    b.follow(primary.port());
    b.await_link();
    let value = "v".repeat(4 << 20);
    b.line("CLIENT PAUSE 100000 WRITE");
    for _ in 0..4 {
        a.cmd(&["SET", "k", &value]);
    }
    b.line("CLIENT UNPAUSE");
    same(&mut a, &mut [&mut b]);
    assert_eq!((a.stat("sync_full"), a.stat("sync_partial_ok")), (1, 0));
    a.line("CONFIG SET repl-backlog-size 16384");
    for _ in 0..40 {
        a.cmd(&["SET", "k", &value[..1024]]);
    }
    same(&mut a, &mut [&mut b]);
    wait_until("little is kept", || {
        let kept = a.info("memory", "mem_total_replication_buffers").parse::<i64>();
        kept.is_ok_and(|kept| kept < 128 << 10)
    });
}

/// A writable replica expires locally written keys itself, but not replicated keys.
#[test]
fn a_writable_replica_expires_its_own_keys() {
    let primary = ochre(&[]);
    let replica = ochre(&["--replica-read-only", "no"]);
    let mut a = primary.client();
    let mut b = replica.client();
    a.line("DEBUG SET-ACTIVE-EXPIRE 0");
    b.follow(primary.port());
    b.await_link();
    for n in 0..5 {
        b.line(&format!("SET own{n} 1 PX 50"));
    }
    b.line("SET kept 1 PX 50");
    b.line("PERSIST kept");
    a.line("SET primarys 1 PX 50");
    wait_until("only what is to stay is there", || b.integer("DBSIZE") == 2);
    assert_eq!(b.line("GET primarys"), Value::NullBulk);
    assert_eq!(b.line("GET kept"), Value::Bulk(b"1".to_vec()));
    // A write treats the expired key as missing.
    assert_eq!(b.integer("INCR primarys"), 1);
    assert_eq!(b.integer("TTL primarys"), -1);
}

#[test]
fn a_writable_replica_leaves_the_keys_of_a_new_primary_to_it() {
    simulate!();
    let primaries = [ochre(&[]), ochre(&[])];
    let replica = ochre(&["--replica-read-only", "no"]);
    let mut client = replica.client();
    client.follow(primaries[0].port());
    client.await_link();
    client.line("SET shared own EX 3600");

    let mut second = primaries[1].client();
    second.line("DEBUG SET-ACTIVE-EXPIRE 0");
    second.line("SET shared theirs EX 20");
    client.follow(primaries[1].port());
    wait_until("it has the key", || client.shown("GET shared").contains("theirs"));

    ochre_testkit::time::sleep(std::time::Duration::from_secs(25));
    assert_eq!(client.integer("DBSIZE"), 1);
}

/// Lets `count` keys of a writable replica expire, beside a fifth as many that stay.
fn expire_own_keys(count: usize) {
    let primary = ochre(&[]);
    let replica = ochre(&["--replica-read-only", "no", "--busy-reply-threshold", "0"]);
    let mut client = replica.client();
    client.follow(primary.port());
    client.await_link();

    let fill = "for n = 1, ARGV[2] do redis.call('SET', ARGV[1] .. n, 1, 'PX', ARGV[3]) end";
    client.line("DEBUG SET-ACTIVE-EXPIRE 0");
    client.cmd(&["EVAL", fill, "0", "lasting", &(count / 5).to_string(), "1000000"]);
    client.cmd(&["EVAL", fill, "0", "short", &count.to_string(), "1"]);
    let all = (count + count / 5).to_string();
    wait_until("all are tracked", || client.info("stats", "slave_expires_tracked_keys") == all);

    // At 32 keys for each tick, this would take minutes.
    client.line("CONFIG SET hz 1");
    client.line("DEBUG SET-ACTIVE-EXPIRE 1");
    wait_until("nearly all have expired", || (client.integer("DBSIZE") as usize) < count / 4);
}

#[test]
fn a_writable_replica_expires_many_keys_at_once() {
    expire_own_keys(10_000);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_writable_replica_expires_more_than_100_000_keys() {
    expire_own_keys(150_000);
}

/// A handshake with a silent primary is reported, and aborted after `repl-timeout`.
#[test]
fn a_handshake_without_answers_is_given_up() {
    let silent = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = silent.local_addr().unwrap().port().to_string();
    let replica = ochre(&["--repl-timeout", "2"]);
    let mut b = replica.client();
    b.cmd(&["REPLICAOF", "127.0.0.1", &port]);
    wait_until("it introduces itself", || b.shown("ROLE").contains("handshake"));
    wait_until("it gives up", || replica.log().contains("Timeout connecting to the MASTER"));
}

/// `connected_clients` excludes replicas.
#[test]
fn replicas_are_counted_separately_from_clients() {
    let primary = ochre(&[]);
    let replica = ochre(&[]);
    let mut a = primary.client();
    let mut b = replica.client();
    b.follow(primary.port());
    b.await_link();
    wait_until("one client is left", || a.info("clients", "connected_clients") == "1");
    assert_eq!(a.info("replication", "connected_slaves"), "1");
}

/// A replica whose command produces a reply is disconnected, because the reply would corrupt its
/// stream.
#[test]
fn a_replica_whose_command_has_a_reply_is_disconnected() {
    let primary = ochre(&[]);
    let mut other = primary.client();
    let reply = other.line("PSYNC x offset");
    assert!(refusal(&reply).contains("not an integer"), "{reply:?}");
    for (line, said) in [
        (
            "GET k",
            "sending an error to its replica: 'ERR Replica can't interact with the keyspace'",
        ),
        ("SLOWLOG GET", "Replica generated a reply to command 'slowlog|get', disconnecting it"),
    ] {
        let mut client = primary.client();
        client.line("PSYNC x -1");
        let words: Vec<&str> = line.split(' ').collect();
        client.send(&words);
        client.until_closed();
        assert!(primary.log().contains(said), "{line}");
        wait_until("it is forgotten", || other.info("replication", "connected_slaves") == "0");
    }
}
