//! Cluster mode: the outage of a failover, the time of a slot migration, and its cost per request.
//!
//! The migration also checks the data: it fails if the client sees an error, or if a key is lost, stale or left on the source.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use ochre_base::slot::slot_of;
use ochre_testkit::{Client, NO_PASSWORD, Program, Server, Value, free_port, push_command};

use super::{Figure, eventually, medians};
use crate::machine::{cpu_ns, rss_bytes};
use crate::options::Options;
use crate::prose::Prose;

const MOVED_SLOTS: u16 = 4096;
const MOVED_KEYS: usize = 2_000_000;
const MILLION: usize = 1_000_000;
/// A set of a million members, in one of the slots that move.
const LARGE_KEY: &str = "{hello}large";
/// Longest wait for one reply, or for a migration.
const TIMEOUT: Duration = Duration::from_secs(600);

pub(super) const NOTES: &str = "\
- Failover: three primaries and a replica, `cluster-node-timeout 1000`. From SIGKILL to the first
  write that the replica accepts; median of the pairs.
- Migration: 4096 slots with 2M keys and a set of 1M members, once. One client alternates INCR and
  GET, and adds to the set every 100 requests. Ochre uses MIGRATESLOTS. Valkey uses SETSLOT and MIGRATE with
  ten keys a call, as `redis-cli --cluster` does. The slowest request includes
  those for the large set.
- Overhead: cluster mode beside a single server, 1M keys. CPU is per GET, 100 in a
  pipeline; median of the pairs.
- Search: a page of ten for a frequent word, among 50,000 real texts. CPU per query, summed over
  three shards, beside a single server; median of the pairs.
";

pub(super) fn figures(options: &Options) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    let mut add = |label, values| figures.push((label, values));
    if options.wants("cluster") {
        let programs = [&options.ochre, &options.peer];
        add(
            "pause in a cluster, ms; beside Valkey",
            medians(options, |side| outage(programs[side]))?,
        );
    }
    if options.wants("migration") {
        let mut held = String::new();
        let ours = migration(&options.ochre, |nodes| move_atomically(nodes).map(|us| held = us))?;
        let theirs = migration(&options.peer, move_key_by_key)?;
        add("Migration, ms; beside Valkey", [ours[0], theirs[0]]);
        add("Slowest request, ms; beside Valkey", [ours[1], theirs[1]]);
        println!("The hand-over has held writes for {held}");
    }
    if options.wants("overhead") {
        let mut servers = cluster(&options.ochre, 1, 1, "15000")?;
        servers.push(Server::start(&options.ochre, &NO_PASSWORD));
        let keys: Vec<String> = (0..MILLION).map(|n| format!("key:{n}")).collect();
        let memory = |server: &Server| {
            pipeline(server, keys.iter().map(|key| ["SET", key, "sixteen bytes .."]))?;
            rss_bytes(server.pid()).map(|bytes| bytes as f64 / 1024.0)
        };
        add("Resident KB; beside one server", [memory(&servers[0])?, memory(&servers[1])?]);
        let used = |side: usize| servers[side].client().info("memory", "used_memory").parse();
        add("used_memory; beside one server", [used(0)?, used(1)?]);
        let cpu = |side: usize| {
            let server = &servers[side];
            let keys = &keys[..MILLION / 10];
            let before = cpu_ns(server.pid())?;
            pipeline(server, keys.iter().map(|key| ["GET", key]))?;
            Ok((cpu_ns(server.pid())? - before) as f64 / keys.len() as f64)
        };
        add("CPU, ns; beside one server", medians(options, cpu)?);
    }
    if options.wants("search") {
        add("Search CPU, us; beside one server", search(options)?);
    }
    Ok(figures)
}

/// The CPU time of a query in microseconds, on three shards and on one server.
fn search(options: &Options) -> Result<[f64; 2]> {
    const QUERIES: usize = 2000;
    let prose = Prose::collect()?;
    let documents = Vec::from_iter((0..50_000).map(|n| (format!("d:{n}"), prose.description(n))));
    let single = Server::start(&options.ochre, &NO_PASSWORD);
    let sides = [cluster(&options.ochre, 3, 3, "15000")?, vec![single]];

    for nodes in &sides {
        ok(&mut connect(&nodes[0]), "FT.CREATE i SCHEMA text TEXT")?;
        for (at, node) in nodes.iter().enumerate() {
            let slots = share(at, nodes.len());
            let own = documents.iter().filter(|(key, _)| slots.contains(&slot_of(key.as_bytes())));
            pipeline(node, own.map(|(key, text)| ["HSET", key, "text", text]))?;
        }
    }

    let frequent = &prose.words()[..200];
    medians(options, |side| {
        let nodes = &sides[side];
        let total_ns = || nodes.iter().map(|node| cpu_ns(node.pid())).sum::<Result<u64>>();
        let mut client = connect(&nodes[0]);

        let before = total_ns()?;
        for word in frequent.iter().cycle().take(QUERIES) {
            let reply = client.cmd(&["FT.SEARCH", "i", word]);
            ensure!(reply.error().is_none(), "the query failed: {reply:?}");
        }
        Ok((total_ns()? - before) as f64 / 1000.0 / QUERIES as f64)
    })
}

/// The slots of the primary at position `at`.
fn share(at: usize, primaries: usize) -> std::ops::Range<u16> {
    let [first, end] = [at, at + 1].map(|at| (at * 16_384 / primaries) as u16);
    first..end
}

fn connect(server: &Server) -> Client {
    let mut client = server.client();
    client.timeout(TIMEOUT);
    client
}

fn text(reply: &Value) -> String {
    String::from_utf8_lossy(reply.bytes().unwrap_or_default()).into_owned()
}

fn ok(client: &mut Client, line: &str) -> Result<()> {
    let reply = client.shown(line);
    ensure!(reply == "OK", "{line}: {reply}");
    Ok(())
}

fn id(node: &Server) -> String {
    text(&node.client().line("CLUSTER MYID"))
}

/// Runs commands, 100 at a time. An error reply is an error.
fn pipeline<'a, const N: usize>(
    server: &Server,
    mut commands: impl Iterator<Item = [&'a str; N]>,
) -> Result<Vec<Value>> {
    let mut client = connect(server);
    let mut replies = Vec::new();
    loop {
        let mut bytes = Vec::new();
        let count =
            commands.by_ref().take(100).inspect(|one| push_command(&mut bytes, one)).count();
        if count == 0 {
            let error = replies.iter().find_map(Value::error).map(String::from_utf8_lossy);
            ensure!(error.is_none(), "{error:?}");
            return Ok(replies);
        }
        client.send_raw(&bytes);
        replies.extend((0..count).map(|_| client.reply()));
    }
}

/// Starts `count` nodes, of which the first `primaries` share the slots.
fn cluster(
    program: &Program,
    count: usize,
    primaries: usize,
    timeout: &str,
) -> Result<Vec<Server>> {
    let mut nodes = Vec::new();
    let mut meets = Vec::<String>::new();
    for at in 0..count {
        let bus = free_port();
        let words = format!(
            "--cluster-enabled yes --cluster-port {bus} --cluster-node-timeout {timeout} \
             --repl-diskless-sync-delay 0"
        );
        let node = Server::start(program, &words.split(' ').chain(NO_PASSWORD).collect::<Vec<_>>());
        let mut client = node.client();
        ok(&mut client, &format!("CLUSTER SET-CONFIG-EPOCH {}", at + 1))?;
        if at < primaries {
            let slots = share(at, primaries);
            ok(&mut client, &format!("CLUSTER ADDSLOTSRANGE {} {}", slots.start, slots.end - 1))?;
        }
        for meet in &meets {
            ok(&mut client, meet)?;
        }
        meets.push(format!("CLUSTER MEET 127.0.0.1 {} {bus}", node.port()));
        nodes.push(node);
    }
    await_all(&nodes, "CLUSTER INFO", "cluster_state:ok")?;
    Ok(nodes)
}

/// Waits until each node's reply to a command contains a text.
fn await_all(nodes: &[Server], line: &str, wanted: &str) -> Result<()> {
    let mut clients = nodes.iter().map(connect);
    clients
        .try_for_each(|mut client| eventually(wanted, || text(&client.line(line)).contains(wanted)))
}

/// Milliseconds from the kill of a primary to the first write on its replica.
fn outage(program: &Program) -> Result<f64> {
    let mut nodes = cluster(program, 4, 3, "1000")?;
    let mut primary = nodes[0].client();
    let mut replica = nodes[3].client();
    ok(&mut replica, &format!("CLUSTER REPLICATE {}", id(&nodes[0])))?;
    await_all(&nodes, "CLUSTER NODES", "slave")?;
    await_all(&nodes[3..], "INFO replication", "master_link_status:up")?;
    eventually("the replica has a write", || {
        primary.shown("SET hello 1") == "OK" && primary.integer("WAIT 1 2000") == 1
    })?;
    let began = Instant::now();
    nodes[0].kill();
    eventually("the replica accepts a write", || replica.shown("SET hello 2") == "OK")?;
    Ok(began.elapsed().as_secs_f64() * 1000.0)
}

/// Migrates the slots atomically. Returns the write pause reported in the source's log.
fn move_atomically(nodes: &[Server]) -> Result<String> {
    let mut source = connect(&nodes[0]);
    let last = MOVED_SLOTS - 1;
    let began = Instant::now();
    ok(&mut source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 {last} NODE {}", id(&nodes[1])))?;
    loop {
        let state = source.shown("CLUSTER GETSLOTMIGRATIONS");
        if state.contains("success") {
            let log = nodes[0].log();
            let line = log.lines().find_map(|line| line.split_once("held writes for "));
            return Ok(line.context("no hand-over in the log")?.1.to_owned());
        }
        ensure!(!state.contains("failed") && began.elapsed() < TIMEOUT, "{state}");
        thread::sleep(Duration::from_millis(10));
    }
}

fn move_key_by_key(nodes: &[Server]) -> Result<()> {
    let mut source = connect(&nodes[0]);
    let mut target = connect(&nodes[1]);
    let from = id(&nodes[0]);
    let to = id(&nodes[1]);
    let port = nodes[1].port();
    for slot in 0..MOVED_SLOTS {
        ok(&mut target, &format!("CLUSTER SETSLOT {slot} IMPORTING {from}"))?;
        ok(&mut source, &format!("CLUSTER SETSLOT {slot} MIGRATING {to}"))?;
        let list = format!("CLUSTER GETKEYSINSLOT {slot} 10");
        while let Some(keys @ [_, ..]) = source.line(&list).items() {
            let keys = keys.iter().map(text).collect::<Vec<_>>().join(" ");
            ok(&mut source, &format!("MIGRATE 127.0.0.1 {port} \"\" 0 60000 KEYS {keys}"))?;
        }
        for client in [&mut target, &mut source] {
            ok(client, &format!("CLUSTER SETSLOT {slot} NODE {to}"))?;
        }
    }
    Ok(())
}

/// The client that reads and writes during a migration.
struct Load {
    source: Client,
    target: Client,
    /// The expected value of each key.
    values: Vec<i64>,
    /// Members added to the large set.
    added: usize,
    slowest: Duration,
}

impl Load {
    /// Runs a command, following a redirection to the target.
    fn request(&mut self, command: &[&str]) -> Result<Value> {
        let began = Instant::now();
        let mut reply = self.source.cmd(command);
        if reply.error().is_some_and(|text| text.starts_with(b"MOVED") || text.starts_with(b"ASK"))
        {
            self.target.cmd(&["ASKING"]);
            reply = self.target.cmd(command);
        }
        self.slowest = self.slowest.max(began.elapsed());
        match reply.error() {
            Some(error) => bail!("{command:?}: {}", String::from_utf8_lossy(error)),
            None => Ok(reply),
        }
    }

    fn run(&mut self, keys: &[String], is_over: &AtomicBool) -> Result<()> {
        for round in (0..50 * MILLION).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let at = round * 7919 % keys.len();
            self.request(&["INCR", &keys[at]])?;
            self.values[at] += 1;
            let value = text(&self.request(&["GET", &keys[at]])?);
            ensure!(value == self.values[at].to_string(), "{} is {value}", keys[at]);
            if round % 50 == 0 {
                self.request(&["SADD", LARGE_KEY, &format!("new:{round}")])?;
                self.added += 1;
            }
        }
        Ok(())
    }
}

/// Moves the slots under load. Returns the duration and the slowest request, in milliseconds.
fn migration(program: &Program, mover: impl FnOnce(&[Server]) -> Result<()>) -> Result<[f64; 2]> {
    let nodes = cluster(program, 2, 2, "15000")?;
    let keys =
        (0..).map(|n| format!("key:{n}")).filter(|key| slot_of(key.as_bytes()) < MOVED_SLOTS);
    let keys: Vec<String> = keys.take(MOVED_KEYS).collect();
    pipeline(&nodes[0], keys.iter().map(|key| ["SET", key, "0"]))?;
    pipeline(&nodes[0], keys[..MILLION].iter().map(|member| ["SADD", LARGE_KEY, member]))?;
    let source = connect(&nodes[0]);
    let target = connect(&nodes[1]);
    let values = vec![0; MOVED_KEYS];
    let mut load = Load { source, target, values, added: 0, slowest: Duration::ZERO };
    let is_over = AtomicBool::new(false);
    let began = Instant::now();
    thread::scope(|scope| {
        let client = scope.spawn(|| load.run(&keys, &is_over));
        let moved = mover(&nodes);
        is_over.store(true, Ordering::Relaxed);
        moved.and(client.join().map_err(|_| anyhow!("the client panicked"))?)
    })?;
    let times = [began.elapsed(), load.slowest];
    let found = pipeline(&nodes[1], keys.iter().map(|key| ["GET", key]))?;
    ensure!(found.iter().map(text).eq(load.values.iter().map(i64::to_string)), "a value is wrong");
    ensure!(load.target.integer("DBSIZE") as usize == MOVED_KEYS + 1);
    ensure!(load.target.integer(&format!("SCARD {LARGE_KEY}")) as usize == MILLION + load.added);
    for slot in 0..MOVED_SLOTS {
        let count = format!("CLUSTER COUNTKEYSINSLOT {slot}");
        eventually("the source has deleted its keys", || load.source.integer(&count) == 0)?;
    }
    println!("{}: all keys verified; {times:?}", program.name());
    Ok(times.map(|time| time.as_secs_f64() * 1000.0))
}
