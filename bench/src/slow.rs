//! The effect of a slow command on other clients.
//!
//! Forty clients read random small keys, one request at a time each, while one more client runs one
//! slow command on values of a million elements. The benchmark reports the 10 ms slices with any
//! reply, the number of clients served, and the longest wait.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ochre_testkit::{Client, Program, Server};

use crate::chart::{self, Bar};
use crate::load::{load, scrambled};
use crate::options::Options;
use crate::report::{self, Table};

/// Number of reading clients.
const READERS: usize = 40;
/// Number of small keys that the clients read.
const KEYS: u64 = 100_000;
/// Elements of each large value.
const ELEMENTS: u64 = 1_000_000;
/// Elements added per command during loading.
const STEP: u64 = 1000;
/// Length of a slice.
const SLICE: Duration = Duration::from_millis(10);
/// Time that the readers run before the command.
const WARM_UP: Duration = Duration::from_millis(200);

const LOOP: &str = "local n = 0 for i = 1, 20000000 do n = n + i end return n";
const LOOP_ON_KEY: &str =
    "redis.call('incr', KEYS[1]) for i = 1, 20000000 do end return redis.call('get', KEYS[1])";
const LIBRARY: &str = "#!lua name=l\nredis.register_function('f', function(keys) \
    redis.call('incr', keys[1]) for i = 1, 20000000 do end return redis.call('get', keys[1]) end)";

const UNION: &[&str] = &["ZUNIONSTORE", "zto", "2", "zset", "zset"];

/// The slow commands with their table labels. One is a transaction.
const COMMANDS: &[(&str, &[&[&str]])] = &[
    ("SMEMBERS", &[&["SMEMBERS", "set"]]),
    ("HGETALL", &[&["HGETALL", "hash"]]),
    ("LRANGE 0 -1", &[&["LRANGE", "list", "0", "-1"]]),
    ("SORT", &[&["SORT", "list", "LIMIT", "0", "10"]]),
    ("SUNIONSTORE", &[&["SUNIONSTORE", "to", "set", "set"]]),
    ("ZUNIONSTORE", &[UNION]),
    ("COPY", &[&["COPY", "zset", "copy", "REPLACE"]]),
    ("KEYS *", &[&["KEYS", "*"]]),
    ("EVAL, no key", &[&["EVAL", LOOP, "0"]]),
    ("EVAL, one key", &[&["EVAL", LOOP_ON_KEY, "1", "n"]]),
    ("FCALL, one key", &[&["FCALL", "f", "1", "n"]]),
    ("EXEC with SUNIONSTORE", &[&["MULTI"], &["SUNIONSTORE", "to", "set", "set"], &["EXEC"]]),
];

/// A heavy query on [`DOCUMENTS`] hashes. It runs last, and only on a server with search.
const QUERY: &str = "FT.AGGREGATE docs * LOAD 1 @text GROUPBY 1 @n REDUCE COUNT_DISTINCT 1 @text TIMEOUT 0 LIMIT 0 1";
const DOCUMENTS: u64 = 300_000;

const NOTES: &str = "40 clients GET random keys, one at a time each, while another client runs the command on values of a \
    million elements. Slices: those of 10 ms in which any of the 40 got a reply. Served: clients that got one while the \
    command ran. Worst: the longest wait of any of them. Both servers with two threads for clients. DEBUG SLEEP is not \
    here: it stops all servers, which is what it is for.\n";

/// The readers' measurements during one command.
pub(crate) struct Seen {
    /// The time of the slow command.
    pub(crate) took: Duration,
    slices: (usize, usize),
    served: usize,
    /// The longest wait of a reader.
    pub(crate) worst: Duration,
}

/// Runs the benchmark.
pub(crate) fn run(options: &Options) -> Result<()> {
    println!("\n## Slow commands\n");
    let ours = measure(&options.ochre)?;
    let theirs = measure(&options.peer)?;
    let mut table = Table::new(&[
        "Command",
        "A ms",
        "A slices",
        "A served",
        "A worst ms",
        "B ms",
        "B slices",
        "B served",
        "B worst ms",
    ]);
    let ms = |time: Duration| format!("{:.0}", time.as_secs_f64() * 1000.0);
    let mut bars = Vec::new();
    let names = COMMANDS.iter().map(|(name, _)| *name).chain(["FT.AGGREGATE"]);
    for (at, (name, a)) in names.zip(&ours).enumerate() {
        let mut row = vec![name.to_owned()];
        for seen in [Some(a), theirs.get(at)] {
            let Some(seen) = seen else {
                row.extend(["-"; 4].map(String::from));
                continue;
            };
            let (got, all) = seen.slices;
            row.extend([
                ms(seen.took),
                format!("{got} of {all}"),
                seen.served.to_string(),
                ms(seen.worst),
            ]);
        }
        table.row(&row);
        let Some(b) = theirs.get(at) else { continue };
        let value = a.worst.as_secs_f64() / b.worst.as_secs_f64().max(1e-6);
        bars.push(Bar { label: name.to_owned(), value, quartiles: None, tick: Some(1.0) });
    }
    let chart = chart::svg("Longest wait of another client, A/B", "lower is better", &bars);
    report::write(options, "slow", "Slow commands", &table, NOTES, &chart)
}

/// Measures ZUNIONSTORE alone.
pub(crate) fn union(program: &Program) -> Result<Seen> {
    watch(&filled(program)?, &[UNION])
}

fn filled(program: &Program) -> Result<Server> {
    let options = ["--io-threads", "2", "--save", "", "--busy-reply-threshold", "60000"];
    let server = Server::start(program, &options);
    fill(&server)?;
    Ok(server)
}

fn measure(program: &Program) -> Result<Vec<Seen>> {
    let server = filled(program)?;
    let all = COMMANDS.iter().map(|(_, commands)| watch(&server, commands));
    let mut seen = all.collect::<Result<Vec<_>>>()?;
    if server.client().shown("FT.CREATE docs PREFIX 1 doc: SCHEMA text TEXT n NUMERIC") == "OK" {
        load(&server, 0, DOCUMENTS, |i| {
            let line = format!("HSET doc:{i} text w{} n {}", scrambled(i), i % 1000);
            line.split(' ').map(String::from).collect()
        })?;
        // This query waits until the documents are indexed.
        server.client().line("FT.SEARCH docs * LIMIT 0 0");
        seen.push(watch(&server, &[&Vec::from_iter(QUERY.split(' '))])?);
    }
    Ok(seen)
}

fn fill(server: &Server) -> Result<()> {
    load(server, 0, KEYS, |i| vec!["SET".into(), format!("key:{i}"), format!("value:{i}")])?;
    let kinds = [("SADD", "set"), ("ZADD", "zset"), ("HSET", "hash"), ("RPUSH", "list")];
    for (command, key) in kinds {
        load(server, 0, ELEMENTS / STEP, |step| {
            let mut words = vec![command.to_owned(), key.to_owned()];
            for i in step * STEP..(step + 1) * STEP {
                words.extend(matches!(command, "ZADD").then(|| i.to_string()));
                words.push(i.to_string());
                words.extend(matches!(command, "HSET").then(|| i.to_string()));
            }
            words
        })?;
    }
    load(server, 0, 1, |_| vec!["FUNCTION".into(), "LOAD".into(), LIBRARY.into()])
}

/// Runs a slow command and measures the concurrent readers.
fn watch(server: &Server, commands: &[&[&str]]) -> Result<Seen> {
    let stop = AtomicBool::new(false);
    let mut slow = server.client();
    thread::scope(|scope| {
        let readers: Vec<_> = (0..READERS)
            .map(|index| {
                let client = server.client();
                let stop = &stop;
                scope.spawn(move || read(client, index as u64, stop))
            })
            .collect();
        thread::sleep(WARM_UP);
        let began = Instant::now();
        let mut result = Ok(());
        for command in commands {
            result = result.and(slow.try_cmd(command).map(drop));
        }
        let took = began.elapsed();
        thread::sleep(SLICE);
        stop.store(true, Ordering::Relaxed);
        let replies: Vec<Vec<Instant>> =
            readers.into_iter().filter_map(|reader| reader.join().ok()).collect();
        result.context("the slow command")?;
        Ok(sum_up(began, took, &replies))
    })
}

/// Reads random keys until `stop` is set. Returns the arrival time of each reply.
fn read(mut client: Client, seed: u64, stop: &AtomicBool) -> Vec<Instant> {
    let mut replies = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let key = format!("key:{}", scrambled(seed << 32 | replies.len() as u64) % KEYS);
        if client.try_cmd(&["GET", &key]).is_err() {
            break;
        }
        replies.push(Instant::now());
    }
    replies
}

fn sum_up(began: Instant, took: Duration, replies: &[Vec<Instant>]) -> Seen {
    let end = began + took;
    let count = (took.as_nanos() / SLICE.as_nanos()).max(1) as usize;
    let mut slices = vec![false; count];
    let mut served = 0;
    let mut worst = Duration::ZERO;
    for times in replies {
        let mut last = began;
        let during = times.iter().filter(|at| (began..=end).contains(*at));
        for at in during.clone() {
            let slice = (at.duration_since(began).as_nanos() / SLICE.as_nanos()) as usize;
            slices[slice.min(count - 1)] = true;
            worst = worst.max(at.duration_since(last));
            last = *at;
        }
        served += usize::from(during.count() > 0);
        worst = worst.max(end.duration_since(last));
    }
    let got = slices.iter().filter(|slice| **slice).count();
    Seen { took, slices: (got, count), served, worst }
}
