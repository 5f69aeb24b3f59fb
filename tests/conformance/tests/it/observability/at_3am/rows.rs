//! The fault behind each row of the pages. Each also checks that the row's symptom shows.

use ochre_testkit::{NO_PASSWORD, Program, Server, TempDir, free_port};

use super::super::get;
use super::Row;
use crate::cluster::nodes::{Cluster, text};
use crate::replication::false_primary;
use crate::replication::relay::{HOLD, Relay};
use crate::sentinel::watch::{Kind, Watcher, eventually};
use crate::sentinel::{settled, three_with};

/// Produces a row's fault, and waits for its finding and its alert.
pub(super) type Fault = fn(&Row);

/// The rows without an alert. The server cannot tell them from ordinary use.
pub(super) const NO_FAULT_OF_THE_SERVER: [&str; 4] = [
    "No slow entry, and idle event loops",
    "`expired_keys` has jumped",
    "The keys are in another `db`",
    "None of these",
];

/// The other rows, in the order of the pages, by the start of their first cell.
pub(super) const FAULTS: &[(&str, Fault)] = &[
    ("One command with a large", slow_command),
    ("Entries with a large", waiting_command),
    ("BUSY errors", endless_script),
    ("No slow entry, and busy", overload),
    ("`used_memory` at `maxmemory`", |row| {
        refusal(row, "OOM", "CONFIG SET maxmemory 1 maxmemory-policy volatile-lru");
    }),
    ("One pattern", growing_prefix),
    ("A large `mem_not_counted_for_evict`", deaf_client),
    ("`used_memory_rss`", fragmentation),
    ("Exit code 137", killed),
    ("MISCONF", failed_snapshot),
    ("OOM", |row| refusal(row, "OOM", "CONFIG SET maxmemory 1")),
    ("READONLY", |row| refusal(row, "READONLY", "REPLICAOF 127.0.0.1 1")),
    ("NOREPLICAS", |row| refusal(row, "NOREPLICAS", "CONFIG SET min-replicas-to-write 1")),
    ("NOSYNCREPLICAS", lost_majority),
    ("LOADING", loading),
    ("CLUSTERDOWN", |row| lone_cluster_primary(row, true)),
    ("BUSY", endless_script),
    ("no reply at all", pauses),
    ("The primary closes the link", small_output_buffer),
    ("`sync_partial_err`", small_backlog),
    ("Timeouts", stalled_network),
    ("NOAUTH or WRONGPASS", wrong_password),
    ("The replica cannot load", |row| bad_snapshot(row, "1000000", "cannot be loaded")),
    ("The replica runs out of disk", |row| bad_snapshot(row, "9999999999999999", "does not fit")),
    ("`master_lost_history`", guarded_restart),
    ("NOQUORUM", no_quorum),
    ("`-failover-abort-no-good-slave`", |row| no_good_replica(row, "no-good-slave")),
    ("`+tilt`", tilt),
    ("A failed attempt", |row| no_good_replica(row, "Next failover delay")),
    ("The primary is `fail?`", half_of_the_primaries),
    ("The primary is `fail`,", passive_replica),
    ("The primary has no replica", |row| lone_cluster_primary(row, false)),
    ("A flush", flush),
    ("`evicted_keys`", evictions),
    ("A short `uptime_in_seconds`", restart),
    ("A replica is empty too", wiped_replica),
    ("A failover among", lossy_failover),
];

const LINK_DOWN: &str = "The link to the primary is down";

fn server(options: &[&str]) -> Server {
    let common = ["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];
    Server::ochre(&[&common[..], &NO_PASSWORD, options].concat())
}

fn ok(server: &Server, command: &str) {
    assert_eq!(server.client().shown(command), "OK", "{command}");
}

fn replica_of(primary: &Server) -> Server {
    let replica = server(&[]);
    replica.client().follow(primary.port());
    replica.client().await_link();
    replica
}

fn stat(server: &Server, name: &str) -> u64 {
    server.client().info("everything", name).parse().unwrap()
}

fn await_log(server: &Server, words: &str) {
    eventually(words, || server.log().contains(words));
}

fn slow_command(row: &Row) {
    let server = server(&[]);
    let mut witness = row.watch(server.client());
    ok(&server, "DEBUG SLEEP 0.3");
    witness.finds("DEBUG took");
}

fn waiting_command(row: &Row) {
    let server = server(&["--io-threads", "2", "--slowlog-log-slower-than", "0"]);
    let mut witness = row.watch(server.client());
    let mut first = server.client();
    let mut others = [server.client(), server.client()];
    let script =
        "local began = redis.call('TIME')[1] while redis.call('TIME')[1] - began < 2 do end";
    first.send(&["EVAL", script, "1", "k"]);
    eventually("a command has waited", || {
        others.iter_mut().for_each(|client| drop(client.line("GET k")));
        // The script is busy for a moment before it ends, and INFO fails then.
        let reply = server.client().line("INFO stats");
        let info = String::from_utf8_lossy(reply.bytes().unwrap_or_default());
        info.contains("held_up_commands:") && !info.contains("held_up_commands:0")
    });
    witness.finds("EVAL took");
}

fn endless_script(row: &Row) {
    let server = server(&["--busy-reply-threshold", "10"]);
    let mut witness = row.watch(server.client());
    let mut other = server.client();
    let mut client = server.client();
    client.send(&["EVAL", "redis.call('DBSIZE') while true do end", "0"]);
    witness.finds("A script does not end");
    assert!(other.shown("SET k v").contains("BUSY"));
}

fn overload(row: &Row) {
    let server = server(&["--io-threads", "1", "--slowlog-log-slower-than", "-1"]);
    let mut witness = row.watch(server.client());
    let clients = [(); 4].map(|()| server.client());
    std::thread::scope(move |scope| {
        for mut client in clients {
            scope.spawn(move || while client.try_cmd(&["DEBUG", "SLEEP", "0.005"]).is_ok() {});
        }
        // The end of the server ends the load, also after a panic.
        let _server = server;
        witness.finds("All event loops are busy");
    });
}

fn refusal(row: &Row, code: &str, cause: &str) {
    let server = server(&[]);
    let mut witness = row.watch(server.client());
    ok(&server, cause);
    assert!(server.client().shown("SET k v").contains(code));
    witness.finds(&format!("Commands were refused with {code}"));
}

fn growing_prefix(row: &Row) {
    let server = server(&[]);
    let mut witness = row.watch(server.client());
    ok(&server, "DEBUG POPULATE 20000 session 2000");
    ok(&server, &format!("CONFIG SET maxmemory {}", stat(&server, "used_memory") / 50 * 51));
    witness.finds("Memory is almost full");
}

fn deaf_client(row: &Row) {
    let server = server(&[]);
    let mut witness = row.watch(server.client());
    ok(&server, "DEBUG POPULATE 1 k 1000");
    let mut deaf = server.client();
    deaf.send(&[vec!["MGET"], vec!["k:0"; 100_000]].concat());
    witness.finds("reads too slowly");
    assert!(stat(&server, "mem_not_counted_for_evict") > 50 << 20);
}

fn fragmentation(row: &Row) {
    let server = server(&["--activedefrag", "no"]);
    let mut witness = row.watch(server.client());
    ok(&server, "DEBUG POPULATE 400000 k 1000");
    let mut client = server.client();
    for first in (0..400_000).step_by(2000) {
        let most = (first..first + 2000).filter(|at| at % 8 != 0);
        client.line(&format!("DEL{}", String::from_iter(most.map(|at| format!(" k:{at}")))));
    }
    witness.finds("far more memory");
}

fn killed(row: &Row) {
    let mut server = server(&[]);
    let witness = row.watch(server.client());
    server.kill();
    witness.alerts(None);
}

fn failed_snapshot(row: &Row) {
    let dir = TempDir::new("misconf");
    let server = dir.server(&["--save", "3600 1"]);
    let mut witness = row.watch(server.client());
    std::fs::create_dir(dir.join("dump.rdb")).unwrap();
    server.client().line("BGSAVE");
    eventually("writes are refused", || server.client().shown("SET k v").contains("MISCONF"));
    witness.finds("The last snapshot failed");
}

fn lost_majority(row: &Row) {
    let options = ["--min-sync-replicas", "1", "--appendonly", "yes"];
    let primary = server(&options);
    let port = primary.port().to_string();
    let options = [&options[..], &["--replicaof", "127.0.0.1", &port]].concat();
    let replicas = [server(&options), server(&options)];
    eventually("the group is whole", || {
        text(&primary.client().line("INFO replication")).matches("state=up").count() == 3
    });
    let mut witness = row.watch(primary.client());
    drop(replicas);
    eventually("writes are refused", || {
        let reply = primary.client().try_cmd(&["SET", "k", "v"]);
        reply.is_ok_and(|it| it.error().is_some_and(|it| it.starts_with(b"NOSYNCREPLICAS")))
    });
    witness.client = primary.client();
    witness.finds("NOSYNCREPLICAS");
}

fn loading(row: &Row) {
    let primary = server(&[]);
    ok(&primary, "DEBUG POPULATE 100000");
    let replica =
        server(&["--key-load-delay", "1000", "--loading-process-events-interval-bytes", "1024"]);
    let mut witness = row.watch(replica.client());
    replica.client().follow(primary.port());
    eventually("commands are refused", || replica.client().shown("GET k").contains("LOADING"));
    witness.finds("LOADING");
}

fn pauses(row: &Row) {
    for kind in ["WRITE", "ALL"] {
        let server = Server::ochre(&[]);
        let mut witness = row.watch(server.client());
        ok(&server, &format!("CLIENT PAUSE 600000 {kind}"));
        // A doctor who comes later must be able to log in.
        witness.client = server.client();
        witness.finds("CLIENT UNPAUSE ends it");
        ok(&server, "CLIENT UNPAUSE");
    }
}

/// Writes 20 MB while the replica is stopped, until the primary's `counter` has grown three times.
fn resync_loop(row: &Row, setting: [&str; 2], interrupt: &str, counter: &str) {
    let primary = server(&["--repl-backlog-size", "16kb"]);
    let mut witness = row.watch(primary.client());
    let replica = replica_of(&primary);
    let mut client = primary.client();
    assert_eq!(client.cmd(&["CONFIG", "SET", setting[0], setting[1]]).error(), None);
    eventually("the replica loops", || {
        replica.signal("-STOP");
        client.line(interrupt);
        for _ in 0..20 {
            client.cmd(&["SET", "k", &"v".repeat(1 << 20)]);
        }
        replica.signal("-CONT");
        eventually("the replica is back", || client.integer("WAIT 1 100") == 1);
        stat(&primary, counter) >= 3
    });
    witness.finds("full synchronizations");
}

fn small_output_buffer(row: &Row) {
    let setting = ["client-output-buffer-limit", "replica 32kb 0 0"];
    resync_loop(row, setting, "PING", "client_output_buffer_limit_disconnections");
}

fn small_backlog(row: &Row) {
    let setting = ["client-output-buffer-limit", "replica 0 0 0"];
    resync_loop(row, setting, "CLIENT KILL TYPE replica", "sync_partial_err");
}

fn stalled_network(row: &Row) {
    let primary = server(&["--repl-ping-replica-period", "1"]);
    let relay = Relay::start(primary.port());
    let replica = server(&["--repl-timeout", "2"]);
    ok(&replica, &format!("REPLICAOF 127.0.0.1 {}", relay.port));
    replica.client().await_link();
    let mut witness = row.watch(replica.client());
    relay.set(HOLD);
    witness.finds(LINK_DOWN);
    assert!(replica.log().to_lowercase().contains("time"), "{}", replica.log());
}

fn wrong_password(row: &Row) {
    let primary = server(&["--requirepass", "right"]);
    let replica = server(&["--masterauth", "wrong"]);
    let mut witness = row.watch(replica.client());
    ok(&replica, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    await_log(&replica, "WRONGPASS");
    witness.finds(LINK_DOWN);
}

fn bad_snapshot(row: &Row, size: &'static str, logged: &str) {
    let replica = server(&[]);
    let mut witness = row.watch(replica.client());
    ok(&replica, &format!("REPLICAOF 127.0.0.1 {}", false_primary::start(size, b"")));
    await_log(&replica, logged);
    witness.finds("fails to synchronize");
}

/// Gives a primary and its replica a key, and starts the primary again without it.
fn empty_restart(primary: &mut Server, replica: &Server) {
    ok(primary, "SET k v");
    eventually("the replica has the key", || replica.client().integer("DBSIZE") == 1);
    primary.kill();
    *primary = server(&["--port", &primary.port().to_string()]);
}

fn guarded_restart(row: &Row) {
    let mut primary = server(&["--port", &free_port().to_string()]);
    let replica = replica_of(&primary);
    // A replica waits for a failover only if a sentinel listens to it.
    let mut sentinel = replica.client();
    sentinel.line("SUBSCRIBE __sentinel__:hello");
    let mut witness = row.watch(replica.client());
    empty_restart(&mut primary, &replica);
    witness.finds("restarted with less data");
    assert!(text(&replica.client().line("INFO replication")).contains("master_lost_history"));
}

fn wiped_replica(row: &Row) {
    let mut primary = server(&["--port", &free_port().to_string()]);
    let replica = replica_of(&primary);
    let mut witness = row.watch(replica.client());
    empty_restart(&mut primary, &replica);
    eventually("the replica is empty", || replica.client().line("DBSIZE").integer() == Some(0));
    witness.finds("has removed most keys");
    row.watch(primary.client()).finds("restarted without writes that a replica had");
}

/// Kills the primary of a group with one sentinel, and waits for a replica's finding.
fn unattended(
    row: &Row,
    quorum: u32,
    options: &[&str],
    meanwhile: impl FnOnce(&Watcher),
) -> Watcher {
    let mut servers = three_with(&Program::Ochre, options);
    let watcher = Watcher::new(Kind::Ochre, servers[0].port(), quorum, &[]);
    settled(std::slice::from_ref(&watcher));
    let mut witness = row.watch(servers[1].client());
    meanwhile(&watcher);
    servers[0].kill();
    witness.finds(LINK_DOWN);
    watcher
}

fn no_quorum(row: &Row) {
    let watcher = unattended(row, 2, &[], |_| ());
    assert!(watcher.client().shown("SENTINEL CKQUORUM m").contains("NOQUORUM"));
}

fn no_good_replica(row: &Row, logged: &str) {
    let watcher = unattended(row, 1, &["--replica-priority", "0"], |_| ());
    eventually(logged, || watcher.log().contains(logged));
}

fn tilt(row: &Row) {
    unattended(row, 1, &[], |watcher| {
        watcher.signal("-STOP");
        ochre_testkit::time::sleep(std::time::Duration::from_secs(3));
        watcher.signal("-CONT");
        eventually("the sentinel tilts", || watcher.log().contains("+tilt"));
    });
}

fn await_flags(cluster: &Cluster, observer: usize, flags: &str) {
    eventually(flags, || text(&cluster.0[observer].client().line("CLUSTER NODES")).contains(flags));
}

fn half_of_the_primaries(row: &Row) {
    let mut cluster = Cluster::start(&[&Program::Ochre; 4], 2);
    let mut witness = row.watch(cluster.0[2].client());
    cluster.0[0].kill();
    witness.finds("The cluster is down");
    await_flags(&cluster, 2, "master,fail? ");
}

fn passive_replica(row: &Row) {
    let mut cluster = Cluster::start(&[&Program::Ochre; 6], 3);
    cluster.0[3].ok("CONFIG SET cluster-replica-no-failover yes");
    let mut witness = row.watch(cluster.0[3].client());
    cluster.0[0].kill();
    await_flags(&cluster, 3, "master,fail ");
    witness.finds("The cluster is down");
}

fn lone_cluster_primary(row: &Row, is_written: bool) {
    let mut cluster = Cluster::start(&[&Program::Ochre; 3], 3);
    let mut witness = row.watch(cluster.0[1].client());
    cluster.0[0].kill();
    await_flags(&cluster, 1, "master,fail ");
    if is_written {
        eventually("writes are refused", || {
            cluster.0[1].client().shown("SET k v").contains("CLUSTERDOWN")
        });
        witness.finds("The cluster is down");
    } else {
        witness.finds("Primaries without a working replica: 3.");
    }
}

fn flush(row: &Row) {
    let server = server(&["--appendonly", "yes"]);
    let mut witness = row.watch(server.client());
    ok(&server, "SET k v");
    ok(&server, "FLUSHALL");
    witness.finds("FLUSHALL removed");
}

fn evictions(row: &Row) {
    let server = server(&["--maxmemory-policy", "allkeys-lru"]);
    let mut witness = row.watch(server.client());
    // The recorder counts from its first sample on.
    eventually("there is a sample", || stat(&server, "uptime_in_seconds") >= 2);
    ok(&server, "DEBUG POPULATE 20000 k 1000");
    ok(&server, &format!("CONFIG SET maxmemory {}", stat(&server, "used_memory") - (10 << 20)));
    witness.finds("Evictions have begun");
}

fn restart(row: &Row) {
    let mut first = server(&[]);
    eventually("the server has run for a while", || stat(&first, "uptime_in_seconds") >= 10);
    let witness = row.watch(first.client());
    first.kill();
    let second = server(&[]);
    witness.alerts(Some(&get(row.watch(second.client()).metrics_port, "/metrics").body));
}

fn lossy_failover(row: &Row) {
    let old = server(&[]);
    let new = replica_of(&old);
    let mut witness = row.watch(old.client());
    ok(&new, "REPLICAOF NO ONE");
    ok(&new, "SET seen v");
    ok(&old, "SET unseen v");
    old.client().follow(new.port());
    witness.finds("may have dropped writes");
}
