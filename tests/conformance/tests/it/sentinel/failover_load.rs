//! Failovers while clients write: downtime and lost writes.
//!
//! Three sentinels, a primary and two replicas. Clients ask the sentinels where to write, as the
//! libraries do, and wait for one replica after each write: such a write is *confirmed*. No
//! confirmed write may be lost when the primary dies, since the sentinels promote the replica that
//! is ahead. A primary which was cut off, with `min-replicas-to-write`, loses no more than
//! `min-replicas-max-lag` seconds of writes. A primary that hands over loses nothing.
//!
//! `OCHRE_ROUNDS` asks for more rounds.

use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Client, Program, Server, Value, login_options};

use crate::replication::replica::{ochre, same};
use crate::sentinel::settled;
use crate::sentinel::watch::{Kind, Watcher, eventually};

/// Default number of rounds.
const ROUNDS: usize = 3;
/// Number of writing clients.
const WRITERS: usize = 4;
/// `down-after-milliseconds`
const DOWN_AFTER: Duration = Duration::from_millis(1000);
/// Maximum write downtime, with a wide margin for loaded machines.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// `min-replicas-max-lag`
const LAG_MAX: Duration = Duration::from_secs(2);

fn rounds() -> usize {
    std::env::var("OCHRE_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(ROUNDS)
}

/// A primary with two replicas, and three sentinels that know them all.
fn set_up(options: &[&str]) -> (Vec<Server>, Vec<Watcher>) {
    let servers: Vec<Server> = (0..3).map(|_| ochre(options)).collect();
    for replica in &servers[1..] {
        replica.client().follow(servers[0].port());
    }
    for replica in &servers[1..] {
        replica.client().await_link();
    }
    let line = format!("sentinel down-after-milliseconds m {}", DOWN_AFTER.as_millis());
    let watchers: Vec<Watcher> =
        (0..3).map(|_| Watcher::new(Kind::Ochre, servers[0].port(), 2, &[&line])).collect();
    settled(&watchers);
    (servers, watchers)
}

/// The primary's port according to the first sentinel that answers.
fn named(sentinels: &[u16]) -> Option<u16> {
    sentinels.iter().find_map(|port| {
        let reply = Client::try_connect(*port)
            .and_then(|mut client| client.try_cmd(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "m"]));
        let reply = reply.ok()?;
        let port = reply.items()?.get(1)?.bytes()?.to_vec();
        String::from_utf8(port).ok()?.parse().ok()
    })
}

/// A server's reported role.
#[derive(Default)]
struct Standing {
    is_primary: bool,
    follows: Option<u16>,
    is_linked: bool,
}

/// The role of the server on a port. Empty if it does not answer, or disconnects during a role
/// change.
fn standing(port: u16) -> Standing {
    let reply = connect(port).and_then(|mut one| one.try_cmd(&["INFO", "replication"]).ok());
    let text = reply.and_then(|value| value.bytes().map(<[u8]>::to_vec)).unwrap_or_default();
    let text = String::from_utf8(text).unwrap();
    let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
    Standing {
        is_primary: field("role:") == Some("master"),
        follows: field("master_port:").and_then(|port| port.parse().ok()),
        is_linked: field("master_link_status:") == Some("up"),
    }
}

/// The writers' shared state.
#[derive(Default)]
struct Traffic {
    over: AtomicBool,
    /// Keys of confirmed writes.
    confirmed: Mutex<Vec<String>>,
    /// Ports that took writes, with the time of the first of each.
    taken: Mutex<Vec<(u16, Instant)>>,
}

impl Traffic {
    fn first_at(&self, is_it: impl Fn(u16) -> bool) -> Option<Instant> {
        let taken = self.taken.lock().unwrap();
        taken.iter().find(|(port, _)| is_it(*port)).map(|(_, at)| *at)
    }

    /// Writes to the primary that the sentinels report, until the test ends.
    fn write(&self, writer: usize, sentinels: &[u16]) {
        let mut count = 0;
        while !self.over.load(Ordering::Relaxed) {
            let client = named(sentinels).and_then(|port| Some((port, connect(port)?)));
            match client {
                Some((port, mut client)) => self.write_to(port, &mut client, writer, &mut count),
                None => sleep(Duration::from_millis(5)),
            }
        }
    }

    /// Writes to one server until a write fails.
    fn write_to(&self, port: u16, client: &mut Client, writer: usize, count: &mut usize) {
        while !self.over.load(Ordering::Relaxed) {
            *count += 1;
            let key = format!("w{writer}:{count}");
            match client.try_cmd(&["SET", &key, &key]) {
                Ok(Value::Status(_)) => {}
                _ => {
                    sleep(Duration::from_millis(5));
                    return;
                }
            }
            let mut taken = self.taken.lock().unwrap();
            if taken.iter().all(|(known, _)| *known != port) {
                taken.push((port, Instant::now()));
            }
            drop(taken);
            match client.try_cmd(&["WAIT", "1", "300"]) {
                Ok(Value::Integer(replicas)) if replicas > 0 => {
                    self.confirmed.lock().unwrap().push(key);
                }
                Ok(Value::Integer(_)) => {}
                _ => return,
            }
        }
    }
}

/// Connects with a short timeout, so that the writer abandons a stalled server.
fn connect(port: u16) -> Option<Client> {
    let mut client = Client::try_connect(port).ok()?;
    client.timeout(Duration::from_secs(2));
    Some(client)
}

/// The keys that a server lacks.
fn missing(client: &mut Client, keys: &[String]) -> Vec<String> {
    let mut missing = Vec::new();
    for keys in keys.chunks(1000) {
        let args: Vec<&str> =
            std::iter::once("MGET").chain(keys.iter().map(String::as_str)).collect();
        let reply = client.cmd(&args);
        let values = reply.items().unwrap_or_default();
        assert_eq!(values.len(), keys.len());
        let pairs = keys.iter().zip(values);
        let lost = pairs.filter(|(key, value)| value.bytes() != Some(key.as_bytes()));
        missing.extend(lost.map(|(key, _)| key.clone()));
    }
    missing
}

/// A replacement server on the same port, without the old data.
struct Again(Child);

impl Again {
    fn start(port: u16, dir: &std::path::Path) -> Self {
        let number = port.to_string();
        let mut command = Command::new(Program::Ochre.find().unwrap());
        command.args(["--port", &number, "--bind", "127.0.0.1", "--save", ""]);
        command.args(["--enable-debug-command", "yes"]).args(login_options());
        command.current_dir(dir);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();
        let again = Self(child);
        wait_for("it answers", || {
            Client::try_connect(port).ok()?.try_cmd(&["PING"]).ok().map(drop)
        });
        again
    }
}

impl Drop for Again {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// One failover under load; returns the write downtime.
fn killed() -> Duration {
    let (mut servers, watchers) = set_up(&[]);
    let sentinels: Vec<u16> = watchers.iter().map(Watcher::port).collect();
    let old = servers[0].port();
    let traffic = Traffic::default();
    let mut again = None;
    let outage = std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let traffic = &traffic;
            let sentinels = &sentinels;
            scope.spawn(move || traffic.write(writer, sentinels));
        }
        // Whatever happens, the writers must end, or this would wait forever.
        let body = || {
            wait_until("writes are confirmed", || traffic.confirmed.lock().unwrap().len() > 500);
            let killed_at = Instant::now();
            servers[0].kill();
            eventually("another takes writes", || traffic.first_at(|port| port != old).is_some());
            let outage = traffic.first_at(|port| port != old).unwrap() - killed_at;
            again = Some(Again::start(old, servers[0].dir()));
            eventually("the old primary follows", || standing(old).is_linked);
            outage
        };
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(body));
        traffic.over.store(true, Ordering::Relaxed);
        outcome.unwrap_or_else(|why| std::panic::resume_unwind(why))
    });
    check_end(&servers, &watchers, old, &traffic.confirmed.lock().unwrap());
    outage
}

/// Checks that the sentinels agree, no confirmed write is lost, and all servers have the same data.
fn check_end(servers: &[Server], watchers: &[Watcher], old: u16, confirmed: &[String]) {
    eventually("all sentinels name one", || {
        let named: Vec<u16> = watchers.iter().map(Watcher::primary_port).collect();
        named[0] != old && named.iter().all(|port| *port == named[0])
    });
    let new = watchers[0].primary_port();
    let mut primary = Client::connect(new);
    assert_eq!(missing(&mut primary, confirmed), Vec::<String>::new(), "confirmed and lost");
    let ports: Vec<u16> = servers.iter().map(Server::port).filter(|port| *port != new).collect();
    for port in &ports {
        eventually("all follow it", || standing(*port).follows == Some(new));
    }
    let mut replicas: Vec<Client> = ports.into_iter().map(Client::connect).collect();
    let mut replicas: Vec<&mut Client> = replicas.iter_mut().collect();
    same(&mut primary, &mut replicas);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn no_acknowledged_write_is_lost_when_the_primary_dies() {
    let mut outages: Vec<Duration> = (0..rounds()).map(|_| killed()).collect();
    outages.sort();
    println!("without writes, down-after {DOWN_AFTER:?}: {outages:?}");
    assert!(outages.iter().all(|outage| *outage < OUTAGE_MAX), "{outages:?}");
}

/// The accepted writes, with their times, and the first refusal of a client that stays on the old
/// primary.
#[derive(Default)]
struct Loyal {
    taken: Vec<(String, Instant)>,
    refusal: Option<String>,
}

/// Writes to one server until it refuses or cuts the client off.
fn write_loyally(mut client: Client, writer: usize) -> Loyal {
    let mut loyal = Loyal::default();
    for count in 0.. {
        let key = format!("l{writer}:{count}");
        match client.try_cmd(&["SET", &key, &key]) {
            Ok(Value::Status(_)) => loyal.taken.push((key, Instant::now())),
            Ok(Value::Error(text)) => {
                loyal.refusal = Some(String::from_utf8_lossy(&text).into_owned());
                break;
            }
            // A sentinel disconnected the client while demoting the server.
            _ => break,
        }
    }
    loyal
}

/// Stalls a primary during a failover, then resumes it.
fn split() {
    let lag = LAG_MAX.as_secs().to_string();
    let (servers, watchers) =
        set_up(&["--min-replicas-to-write", "1", "--min-replicas-max-lag", &lag]);
    let old = servers[0].port();
    let mut stopped_at = Instant::now();
    let mut resumed_at = Instant::now();
    let seen: Vec<Loyal> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let client = servers[0].client();
                scope.spawn(move || write_loyally(client, writer))
            })
            .collect();
        let mut reader = servers[1].client();
        wait_until("replicas get writes", || reader.integer("DBSIZE") > 500);
        stopped_at = Instant::now();
        servers[0].signal("-STOP");
        let body = || {
            eventually("another is named", || {
                watchers.iter().all(|watcher| watcher.primary_port() != old)
            });
            eventually("the replicas have left", || {
                servers[1..].iter().all(|one| {
                    let Standing { is_primary, follows, .. } = standing(one.port());
                    is_primary || follows.is_some_and(|port| port != old)
                })
            });
        };
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(body));
        resumed_at = Instant::now();
        servers[0].signal("-CONT");
        outcome.unwrap_or_else(|why| std::panic::resume_unwind(why));
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    check_end(&servers, &watchers, old, &[]);
    let mut primary = Client::connect(watchers[0].primary_port());
    let mut late = 0;
    for loyal in &seen {
        let refusal = loyal.refusal.as_deref().unwrap_or("NOREPLICAS or cut off");
        let is_known = ["NOREPLICAS", "READONLY"].iter().any(|word| refusal.starts_with(word));
        assert!(is_known, "{refusal}");
        let keys: Vec<String> = loyal.taken.iter().map(|(key, _)| key.clone()).collect();
        let lost = missing(&mut primary, &keys);
        for (key, at) in loyal.taken.iter().filter(|(key, _)| lost.contains(key)) {
            // When the primary resumed, no replica had acknowledged within the maximum lag.
            let is_within =
                *at <= stopped_at + LAG_MAX || (*at >= resumed_at && *at <= resumed_at + LAG_MAX);
            assert!(is_within, "{key} was taken {:?} after the stop", *at - stopped_at);
            late += usize::from(*at >= resumed_at);
        }
        println!("taken {}, lost {}; then: {refusal}", keys.len(), lost.len());
    }
    println!("stood still for {:?}; taken afterwards and lost: {late}", resumed_at - stopped_at);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn the_loss_in_a_split_brain_is_bounded() {
    for _ in 0..rounds() {
        split();
    }
}

/// Clients write to the first server until it refuses, while it hands over to the second one.
fn hand_over(old: &Server, new: &Server, ask: impl FnOnce(), is_over: impl Fn() -> bool) {
    let mut reader = new.client();
    let seen: Vec<Loyal> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let client = old.client();
                scope.spawn(move || write_loyally(client, writer))
            })
            .collect();
        wait_until("the replica gets writes", || reader.integer("DBSIZE") > 200);
        ask();
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    wait_until("the replica has taken over", || standing(new.port()).is_primary);
    eventually("nobody closes connections any more", is_over);
    for loyal in seen {
        // Sentinels close the connections of clients when all is done.
        let refusal = loyal.refusal.unwrap_or("READONLY".to_owned());
        assert!(refusal.starts_with("READONLY"), "{refusal}");
        let keys: Vec<String> = loyal.taken.into_iter().map(|(key, _)| key).collect();
        let lost = missing(&mut new.client(), &keys);
        assert!(lost.is_empty(), "taken by the old primary, and not on the new one: {lost:?}");
    }
    same(&mut new.client(), &mut [&mut old.client()]);
    assert_eq!(new.client().shown("FLUSHALL"), "OK");
}

/// Whether a sentinel has closed the connections of clients and of listeners, as it does after a failover.
fn has_closed_connections(server: &Server) -> bool {
    let reply = connect(server.port()).and_then(|mut one| {
        let reply = one.try_cmd(&["INFO", "commandstats"]).ok()?;
        reply.bytes().map(|text| String::from_utf8_lossy(text).into_owned())
    });
    reply.is_some_and(|text| text.contains("cmdstat_client|kill:calls=2"))
}

/// FAILOVER under load: the old primary takes no write that the new one does not have.
#[test]
fn a_hand_over_loses_no_write() {
    let servers = [ochre(&["--io-threads", "2"]), ochre(&["--io-threads", "2"])];
    servers[1].client().follow(servers[0].port());
    servers[1].client().await_link();
    let [first, second] = &servers;
    for _ in 0..rounds() {
        for (old, new) in [(first, second), (second, first)] {
            hand_over(old, new, || assert_eq!(old.client().shown("FAILOVER"), "OK"), || true);
        }
    }
    let watcher = Watcher::new(Kind::Ochre, first.port(), 1, &[]);
    eventually("the replica is known", || watcher.field("num-slaves") == "1");
    let ask = || {
        eventually("the failover begins", || {
            watcher.client().shown("SENTINEL FAILOVER m COORDINATED") == "OK"
        });
    };
    hand_over(first, second, ask, || servers.iter().all(has_closed_connections));
}
