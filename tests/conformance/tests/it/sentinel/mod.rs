//! Ochre, Redis and Valkey sentinels monitoring each kind of server: R6.
//!
//! - here: failovers, by real sentinels, by ours and by mixed sets; what sentinels must not do;
//! - [`commands`]: replies and texts compared with redis-sentinel 7.0.15;
//! - [`failover_load`]: downtime and lost writes in failovers while clients write;
//! - [`logins`]: servers that refuse a sentinel, and replicas that cannot log in;
//! - [`rights`]: the users who may send a hello message;
//! - [`watch`]: how sentinels are started.

mod commands;
mod failover_load;
mod logins;
mod rights;
pub(crate) mod watch;

use std::fs;

use ochre_testkit::{Program, Server, Value};

use crate::support::write_script;
use watch::{Kind, Watcher, eventually, watch};

/// An INFO field of a server; empty if it is unavailable, as during a role change.
fn field(server: &Server, name: &str) -> String {
    // A sentinel that reconfigures a server disconnects its clients.
    let Ok(reply) = server.client().try_cmd(&["INFO", "replication"]) else { return String::new() };
    let text = String::from_utf8_lossy(reply.bytes().unwrap_or_default()).into_owned();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_default().to_owned()
}

/// A primary and two replicas, of one kind.
pub(crate) fn three(program: &Program) -> Vec<Server> {
    three_with(program, &[])
}

pub(crate) fn three_with(program: &Program, more: &[&str]) -> Vec<Server> {
    let options: &[&str] = match program {
        Program::Ochre => &["--io-threads", "1", "--repl-diskless-sync-delay", "0"],
        _ => &["--repl-diskless-sync-delay", "0"],
    };
    let servers: Vec<Server> =
        (0..3).map(|_| Server::start(program, &[options, more].concat())).collect();
    let port = servers[0].port().to_string();
    for replica in &servers[1..] {
        let reply = replica.client().cmd(&["REPLICAOF", "127.0.0.1", &port]);
        assert_eq!(reply, Value::Status(b"OK".to_vec()));
    }
    eventually("the replicas follow", || {
        let up = |server: &Server| field(server, "master_link_status") == "up";
        servers[1..].iter().all(up)
    });
    servers
}

/// Waits until all sentinels know two replicas and one another.
pub(crate) fn settled(watchers: &[Watcher]) {
    for watcher in watchers {
        eventually("all are known", || {
            let others = (watchers.len() - 1).to_string();
            watcher.field("num-slaves") == "2" && watcher.field("num-other-sentinels") == others
        });
        // Offsets and priorities come with the first INFO of each replica.
        eventually("replicas are known", || {
            let shown = watcher.client().shown("SENTINEL REPLICAS m");
            shown.matches("\"master-link-status\", \"ok\"").count() == 2
                || shown.matches("master-link-status").count() == 2 && !shown.contains("err")
        });
    }
}

/// Kills the primary and waits until all sentinels name the same replica, which then is a primary
/// that the other replica follows; then brings the old one back, as a replica. Returns the new
/// primary's index.
fn fail_over(servers: &mut [Server], watchers: &[Watcher]) -> usize {
    servers[0].client().cmd(&["SET", "k", "v"]);
    eventually("the write is everywhere", || {
        servers[1..].iter().all(|one| one.client().cmd(&["GET", "k"]) == Value::Bulk(b"v".to_vec()))
    });
    let old = servers[0].port();
    servers[0].kill();
    eventually("all name another primary", || {
        let named: Vec<u16> = watchers.iter().map(Watcher::primary_port).collect();
        named[0] != old && named.iter().all(|port| *port == named[0])
    });
    let port = watchers[0].primary_port();
    let at = servers.iter().position(|server| server.port() == port).unwrap();
    let other = 3 - at;
    eventually("the new primary is followed", || {
        let follows = field(&servers[other], "master_port");
        field(&servers[at], "role") == "master" && follows == port.to_string()
    });
    assert_eq!(servers[at].client().cmd(&["GET", "k"]), Value::Bulk(b"v".to_vec()));
    for watcher in watchers {
        eventually("the failover is over", || watcher.field("flags") == "master");
    }
    at
}

fn check(program: &Program, kinds: &[Kind]) {
    let mut servers = three(program);
    let watchers: Vec<Watcher> =
        kinds.iter().map(|kind| watch(*kind, servers[0].port(), 2)).collect();
    settled(&watchers);
    fail_over(&mut servers, &watchers);
}

#[test]
fn ochre_sentinels_fail_over_ochre() {
    check(&Program::Ochre, &[Kind::Ochre; 3]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn ochre_sentinels_fail_over_redis7() {
    check(&Program::Redis7, &[Kind::Ochre; 3]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn ochre_sentinels_fail_over_valkey9() {
    check(&Program::Valkey9, &[Kind::Ochre; 3]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn ochre_sentinels_fail_over_redis8() {
    check(&Program::Redis8, &[Kind::Ochre; 3]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn redis7_sentinels_fail_over_ochre() {
    check(&Program::Ochre, &[Kind::Redis7; 3]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn valkey9_sentinels_fail_over_ochre() {
    check(&Program::Ochre, &[Kind::Valkey9; 3]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn redis8_sentinels_fail_over_ochre() {
    check(&Program::Ochre, &[Kind::Redis8; 3]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn sentinels_of_different_kinds_agree() {
    check(&Program::Ochre, &[Kind::Ochre, Kind::Redis7, Kind::Valkey9]);
    check(&Program::Redis7, &[Kind::Ochre, Kind::Ochre, Kind::Redis8]);
}

/// One of two sentinels cannot fail over until the other returns. The old primary comes back as a
/// replica.
#[test]
fn a_failover_needs_a_majority() {
    simulate!();
    let mut servers = three(&Program::Ochre);
    // A single sentinel meets the quorum but is not a majority.
    let mut watchers: Vec<Watcher> =
        (0..2).map(|_| watch(Kind::Ochre, servers[0].port(), 1)).collect();
    settled(&watchers);
    let old = servers[0].port();
    let mut lost = watchers.pop().unwrap();
    lost.stop();
    eventually("the loss is seen", || {
        watchers[0].client().shown("SENTINEL CKQUORUM m").contains("NOQUORUM")
    });
    servers[0].kill();
    let mut listener = watchers[0].client();
    listener.cmd(&["SUBSCRIBE", "-failover-abort-not-elected"]);
    // The sentinel attempts a failover but is not elected.
    let message = ochre_testkit::line::show(&listener.reply());
    assert!(message.contains("-failover-abort-not-elected"), "{message}");
    assert_eq!(watchers[0].primary_port(), old);
    lost.start();
    watchers.push(lost);
    eventually("both name another primary", || {
        let named: Vec<u16> = watchers.iter().map(Watcher::primary_port).collect();
        named[0] != old && named[0] == named[1]
    });
}

/// A returning primary and a misconfigured replica are pointed at the current primary.
#[test]
fn misconfigured_servers_are_pointed_at_the_primary() {
    simulate!();
    let servers = three(&Program::Ochre);
    let watchers: Vec<Watcher> = (0..3).map(|_| watch(Kind::Ochre, servers[0].port(), 2)).collect();
    settled(&watchers);
    servers[1].client().cmd(&["REPLICAOF", "NO", "ONE"]);
    eventually("the replica is led back", || field(&servers[1], "master_link_status") == "up");
    let lost = servers[1].port().to_string();
    servers[2].client().cmd(&["REPLICAOF", "127.0.0.1", &lost]);
    eventually("the other one, too", || {
        let followed = field(&servers[2], "master_port");
        followed == servers[0].port().to_string()
    });
}

#[test]
fn an_operator_can_fail_over_a_live_primary() {
    simulate!();
    let servers = three(&Program::Ochre);
    let watchers: Vec<Watcher> = (0..3).map(|_| watch(Kind::Ochre, servers[0].port(), 2)).collect();
    settled(&watchers);
    for how in ["SENTINEL FAILOVER m", "SENTINEL FAILOVER m COORDINATED"] {
        let before = watchers[0].primary_port();
        eventually("it begins", || watchers[0].client().shown(how) == "OK");
        eventually("all name another primary", || {
            let named: Vec<u16> = watchers.iter().map(Watcher::primary_port).collect();
            named[0] != before && named.iter().all(|port| *port == named[0])
        });
        let after = watchers[0].primary_port();
        eventually("the others follow", || {
            servers.iter().filter(|server| server.port() != after).all(|server| {
                field(server, "master_port") == after.to_string()
                    && field(server, "master_link_status") == "up"
            })
        });
        eventually("the failover is over", || {
            watchers[0].field("flags") == "master" && watchers[0].field("num-slaves") == "2"
        });
    }
}

#[test]
fn a_writer_sees_no_error_in_a_coordinated_failover() {
    simulate!();
    loses_no_write("SENTINEL FAILOVER m COORDINATED");
}

#[test]
fn a_plain_failover_of_a_live_primary_loses_no_write() {
    simulate!();
    loses_no_write("SENTINEL FAILOVER m");
}

#[test]
fn a_plain_failover_is_forced_if_the_primary_cannot_hand_over() {
    simulate!();
    let servers = three_with(&Program::Ochre, &["--rename-command", "FAILOVER", ""]);
    let watchers: Vec<Watcher> = (0..3).map(|_| watch(Kind::Ochre, servers[0].port(), 2)).collect();
    settled(&watchers);
    eventually("it begins", || watchers[0].client().shown("SENTINEL FAILOVER m") == "OK");
    eventually("it has another primary", || watchers[0].primary_port() != servers[0].port());
}

#[test]
fn a_plain_failover_promotes_no_replica_that_lags_behind_a_live_primary() {
    simulate!();
    let servers = three(&Program::Ochre);
    let watchers: Vec<Watcher> = (0..3).map(|_| watch(Kind::Ochre, servers[0].port(), 2)).collect();
    settled(&watchers);
    for replica in &servers[1..] {
        replica.client().ok("CLIENT PAUSE 3000 WRITE");
    }
    servers[0].client().ok("SET k v");
    eventually("it begins", || watchers[0].client().shown("SENTINEL FAILOVER m") == "OK");
    eventually("it is over", || watchers[0].field("flags") == "master");
    assert_eq!(ochre_testkit::Client::connect(watchers[0].primary_port()).shown("GET k"), "\"v\"");
}

fn loses_no_write(failover: &str) {
    let servers = three(&Program::Ochre);
    let watchers: Vec<Watcher> = (0..3).map(|_| watch(Kind::Ochre, servers[0].port(), 2)).collect();
    settled(&watchers);
    let mut writer = servers[0].client();
    let mut count = writer.integer("INCR n");
    eventually("it begins", || watchers[0].client().shown(failover) == "OK");
    eventually("the writer is disconnected", || {
        let Ok(reply) = writer.try_cmd(&["INCR", "n"]) else { return true };
        count += 1;
        assert_eq!(reply, Value::Integer(count));
        false
    });
    for watcher in &watchers {
        assert_ne!(watcher.primary_port(), servers[0].port(), "a sentinel sends the writer back");
    }
    let mut client = ochre_testkit::Client::connect(watchers[0].primary_port());
    assert_eq!(client.integer("INCR n"), count + 1);
}

/// A restarted sentinel restores its state from the file, before it receives any message.
#[test]
fn a_restarted_sentinel_keeps_its_state() {
    simulate!();
    let mut servers = three(&Program::Ochre);
    let mut watchers: Vec<Watcher> =
        (0..3).map(|_| watch(Kind::Ochre, servers[0].port(), 2)).collect();
    settled(&watchers);
    fail_over(&mut servers, &watchers);
    let before = watchers[0].file();
    let port = watchers[0].primary_port();
    let id = watchers[0].client().shown("SENTINEL MYID");
    for line in ["sentinel myid", "sentinel config-epoch m 1", "sentinel leader-epoch m 1"] {
        assert!(before.contains(line), "{line}: {before}");
    }
    assert!(before.starts_with("# a comment"), "{before}");
    for server in &mut servers {
        server.kill();
    }
    watchers.truncate(1);
    watchers[0].stop();
    watchers[0].start();
    assert_eq!(watchers[0].primary_port(), port);
    assert_eq!(watchers[0].client().shown("SENTINEL MYID"), id);
    assert_eq!(watchers[0].field("num-slaves"), "2");
    assert_eq!(watchers[0].field("num-other-sentinels"), "2");
    assert_eq!(watchers[0].field("config-epoch"), "1");
}

/// Notification and client reconfiguration scripts are run.
#[test]
fn notification_and_reconfiguration_scripts_are_run() {
    simulate!();
    let mut servers = three(&Program::Ochre);
    let dir = servers[1].dir().to_owned();
    let script = |name: &str| {
        let path = dir.join(name);
        write_script(&path, &format!("echo \"$@\" >> {}.out", path.display()));
        path.display().to_string()
    };
    let lines = [
        format!("sentinel notification-script m {}", script("notify")),
        format!("sentinel client-reconfig-script m {}", script("reconfigure")),
    ];
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    let watcher = Watcher::new(Kind::Ochre, servers[0].port(), 1, &lines);
    settled(std::slice::from_ref(&watcher));
    let old = servers[0].port();
    fail_over(&mut servers, std::slice::from_ref(&watcher));
    let new = watcher.primary_port();
    let told = |name: &str| fs::read_to_string(dir.join(name)).unwrap_or_default();
    eventually("the scripts ran", || {
        told("reconfigure.out").contains(&format!("m leader start 127.0.0.1 {old} 127.0.0.1 {new}"))
            && told("notify.out")
                .contains(&format!("+switch-master m 127.0.0.1 {old} 127.0.0.1 {new}"))
            && told("notify.out").contains("+odown master m")
    });
}

/// Sentinels authenticate to servers and to each other.
#[test]
fn sentinels_authenticate_to_servers_and_to_each_other() {
    simulate!();
    let options = ["--requirepass", "s3cret", "--masterauth", "s3cret"];
    let servers: Vec<Server> = (0..3).map(|_| Server::ochre(&options)).collect();
    let login = |server: &Server| {
        let mut client = server.client();
        assert_eq!(client.shown("AUTH s3cret"), "OK");
        client
    };
    let port = servers[0].port().to_string();
    for replica in &servers[1..] {
        assert_eq!(login(replica).shown(&format!("REPLICAOF 127.0.0.1 {port}")), "OK");
    }
    let lines = ["sentinel auth-pass m s3cret", "requirepass other"];
    let watchers: Vec<Watcher> =
        (0..3).map(|_| Watcher::new(Kind::Ochre, servers[0].port(), 2, &lines)).collect();
    let mut outsider = ochre_testkit::Client::connect(watchers[0].port());
    assert_eq!(outsider.shown("SENTINEL MASTERS"), "(err) NOAUTH Authentication required.");
    settled(&watchers);
    eventually("a failover begins", || watchers[0].client().shown("SENTINEL FAILOVER m") == "OK");
    eventually("all name another primary", || {
        watchers.iter().all(|watcher| watcher.primary_port() != servers[0].port())
    });
}
