//! CPU time for a call, the worst first: the basic types, and the workloads in which Ochre is most likely to be slower than a peer.
//!
//! Ochre, Redis 8.8 and Valkey run with their defaults, and take turns. They share two CPUs
//! with the client. Ochre is compared with the peer that needs less CPU time.

use anyhow::Result;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Program, Server, free_port};
use ochre_twin::Certificate;

use crate::chart::{self, Bar};
use crate::driver::{self, Regime, Target};
use crate::libraries::Library;
use crate::load::load;
use crate::machine;
use crate::options::Options;
use crate::report::{self, Table};
use crate::stats::{self, Ratio, median};
use crate::workload::{self, ANY_KEY_SHA, COUNTER, Data, KEY, SCRIPT_SHA, WORKLOADS};

const NOTES: &str = "us: median CPU microseconds for a call, all threads of the server. A/B: median of the \
    pairwise ratios to the cheaper peer, with its quartiles. P=16: 50 clients with pipelines of 16. P=1: 50 clients \
    without. There are 100,000 keys, and each large value has 200,000 elements. A call of BullMQ is a job, and a call \
    of Redisson's lock includes the unlock. A basic workload has a million keys or elements.\n";

/// Elements of each large value.
const ELEMENTS: u64 = 200_000;
/// Calls of a library in one run, for each second of `--seconds`.
const LIBRARY_CALLS: f64 = 4000.0;

/// Adds a thousand elements to each large value, and sets a thousand keys. Its argument is the number
/// of elements so far.
const FILL: &str = "for n = ARGV[1] + 1, ARGV[1] + 1000 do
    local name = 'element:' .. n
    redis.call('SET', string.format('key:%012d', n % 100000), name, 'EX', 100000 + n)
    redis.call('RPUSH', 'list', name)
    redis.call('SADD', 'set', name)
    redis.call('ZADD', 'zset', n, name)
    redis.call('HSETEX', 'hash', 'EX', 90000, 'FIELDS', 1, name, n)
    redis.call('XADD', 'stream', n, 'field', name)
    redis.call('GEOADD', 'geo', n * 0.618034 % 1 * 10, n * 0.414214 % 1 * 10, name)
    redis.call('PFADD', 'hll' .. n % 2, name)
end
redis.call('SADD', 'tiny', 'element:1', 'element:2', 'other')
redis.call('ZADD', 'ztiny', 1, 'element:1', 2, 'other')";
const STRUCT: &str =
    "for n = 1, 10 do struct.unpack('dLc0', struct.pack('dLc0', n, 5, 'value')) end";
const LIBRARY: &str = "#!lua name=other\nredis.register_function('one', function() return 1 end)";

/// The settings and data of the three servers.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Setup {
    Empty,
    /// The servers have the keys, the large values and the scripts.
    Filled,
    Tls,
    Replica,
    Always,
}

/// The source of a workload's calls.
#[derive(Debug, Clone, Copy)]
enum Load {
    /// The benchmark client, with the depth of its pipelines and its arguments.
    Client(u32, &'static [&'static str]),
    /// A library, with the name of the workload in its program.
    Library(Library, &'static str),
}

const fn piped(args: &'static [&'static str]) -> Load {
    Load::Client(16, args)
}

const fn single(args: &'static [&'static str]) -> Load {
    Load::Client(1, args)
}

/// The client puts a value of `-d` bytes in the place of this word.
const DATA: &str = "__data__";
const DECLARED: &[&str] = &["EVALSHA", SCRIPT_SHA, "2", KEY, COUNTER, "xxx"];
const UNDECLARED: &[&str] = &["EVALSHA", ANY_KEY_SHA, "0", KEY, COUNTER, "xxx"];

/// The workloads of the filled servers. A read of large strings follows the write that stores them.
#[rustfmt::skip]
const ON_DATA: &[(&str, Load)] = &[
    ("INFO", piped(&["INFO"])),
    ("INFO-memory", piped(&["INFO", "memory"])),
    ("INFO-keyspace", piped(&["INFO", "keyspace"])),
    ("DBSIZE", piped(&["DBSIZE"])),
    ("GET", piped(&["-t", "get"])),
    ("SET", piped(&["-t", "set"])),
    ("MULTI-hot-key", piped(&["--", "MULTI", ";", "SET", KEY, "v", ";", "INCR", "n", ";", "EXEC"])),
    ("HRANDFIELD-TTL", piped(&["HRANDFIELD", "hash", "10"])),
    ("SORT-nosort", piped(&["SORT", "list", "BY", "nosort", "LIMIT", "0", "10"])),
    ("XTRIM", piped(&["XTRIM", "stream", "MAXLEN", "900000"])),
    ("LTRIM", piped(&["LTRIM", "list", "0", "-1"])),
    ("ZREMRANGEBYSCORE", piped(&["ZREMRANGEBYSCORE", "zset", "-inf", "0"])),
    ("ZRANGEBYSCORE", piped(&["ZRANGEBYSCORE", "zset", "5000", "5005"])),
    ("XRANGE", piped(&["XRANGE", "stream", "5000", "5005"])),
    ("XINFO-STREAM", piped(&["XINFO", "STREAM", "stream"])),
    ("MEMORY-USAGE", piped(&["MEMORY", "USAGE", "stream"])),
    ("SINTER", piped(&["SINTER", "set", "tiny"])),
    ("SDIFF", piped(&["SDIFF", "tiny", "set"])),
    ("ZINTER", piped(&["ZINTER", "2", "zset", "ztiny"])),
    ("ZDIFF", piped(&["ZDIFF", "2", "ztiny", "zset"])),
    ("LINDEX", piped(&["LINDEX", "list", "100000"])),
    ("GEOSEARCH", piped(&["GEOSEARCH", "geo", "FROMLONLAT", "5", "5", "BYRADIUS", "3", "km"])),
    ("PFMERGE", piped(&["PFMERGE", "hll", "hll0", "hll1"])),
    ("DUMP", single(&["-c", "2", "DUMP", "list"])),
    ("EVALSHA", piped(DECLARED)),
    ("EVALSHA", single(DECLARED)),
    ("EVALSHA-undeclared", piped(UNDECLARED)),
    ("EVALSHA-undeclared", single(UNDECLARED)),
    ("FCALL", piped(&["FCALL", "three", "2", KEY, COUNTER, "xxx"])),
    ("EVAL-struct", piped(&["EVAL", STRUCT, "0"])),
    ("FUNCTION-LOAD", single(&["-c", "1", "FUNCTION", "LOAD", "REPLACE", LIBRARY])),
    ("BullMQ", Load::Library(Library::BullMq, "jobs")),
    ("Redisson-lock", Load::Library(Library::Redisson, "lock")),
    ("Redisson-limiter", Load::Library(Library::Redisson, "limiter")),
    ("Redisson-map-cache", Load::Library(Library::Redisson, "map-cache")),
    ("SET-1KB", piped(&["-d", "1024", "-t", "set"])),
    ("SET-10KB", piped(&["-r", "10000", "-d", "10240", "-t", "set"])),
    ("GET-10KB", piped(&["-r", "10000", "-t", "get"])),
    ("SET-1MB", single(&["-c", "4", "-r", "20", "-d", "1048576", "-t", "set"])),
    ("GET-1MB", single(&["-c", "4", "-r", "20", "-t", "get"])),
    ("MULTI-1MB", single(&["-c", "64", "-r", "20", "-d", "1048576", "--", "MULTI", ";", "SET", KEY, DATA, ";", "EXEC"])),
    ("XADD-67KB", single(&["-c", "8", "-d", "67000", "XADD", "events", "MAXLEN", "100", "*", "field", DATA])),
];

#[rustfmt::skip]
const WITH_REPLICA: &[(&str, Load)] = &[
    ("SET-replica", ONE_CLIENT),
    ("SET-77KB-replica", single(&["-c", "8", "-r", "200", "-d", "77000", "-t", "set"])),
    ("HSET-94KB-replica", single(&["-c", "400", "-r", "200", "-d", "94000", "HSET", "fields", KEY, DATA])),
    ("LPUSH-RPOP-3.6MB-replica", single(&["-c", "1", "-d", "3600000", "--", "LPUSH", "queue", DATA, ";", "RPOP", "queue"])),
    ("HSET-HGETALL-3MB-replica", single(&["-c", "8", "-r", "2", "-d", "3000000", "--", "HSET", "pair", KEY, DATA, ";", "HGETALL", "pair"])),
];

const ONE_CLIENT: Load = single(&["-c", "1", "-t", "set"]);

const SETUPS: [(Setup, &[(&str, Load)]); 4] = [
    (Setup::Filled, ON_DATA),
    (Setup::Tls, &[("GET-TLS", single(&["-t", "get"]))]),
    (Setup::Replica, WITH_REPLICA),
    (Setup::Always, &[("SET-always", ONE_CLIENT)]),
];

/// One of the three servers.
struct Contestant {
    server: Server,
    /// The port that the client talks to.
    port: u16,
    _replica: Option<Server>,
}

/// One row of the table.
struct Row {
    label: String,
    /// Median times of Ochre, Redis and Valkey, in microseconds.
    times_us: [f64; 3],
    ratio: Ratio,
}

/// Runs the benchmark.
pub(crate) fn run(options: &Options) -> Result<()> {
    let programs = options.contestants()?;
    let tls = Certificate::new()?;
    let start = |setup| {
        programs.iter().map(|it| Contestant::start(it, setup, &tls)).collect::<Result<Vec<_>>>()
    };

    let mut rows = Vec::new();
    for workload in WORKLOADS.iter().filter(|it| options.wants(it.name)) {
        let all = start(Setup::Empty)?;
        all.iter().try_for_each(|it| workload::prepare(&it.server, workload.data))?;
        for pipeline in [1, 16].into_iter().filter(|depth| *depth > 1 || workload.at_p1) {
            let label = format!("basic {} P={pipeline}", workload.name);
            rows.push(by_client(options, &all, &[], workload, pipeline, label)?);
        }
    }
    for (setup, workloads) in SETUPS {
        let wanted = Vec::from_iter(workloads.iter().filter(|(name, _)| options.wants(name)));
        if wanted.is_empty() {
            continue;
        }
        let all = start(setup)?;
        let words = client_words(setup, &tls);
        for (name, load) in wanted {
            rows.push(measure(options, &all, &words, name, *load)?);
        }
    }
    write(options, rows)
}

/// Runs the workloads of the benchmark client on Ochre alone.
pub(crate) fn train(options: &Options) -> Result<()> {
    let tls = Certificate::new()?;
    for (setup, workloads) in SETUPS {
        let Contestant { server, port, _replica } =
            &Contestant::start(&options.ochre, setup, &tls)?;
        let words = &client_words(setup, &tls);
        let target = Target { client: &options.client, server, port: *port, words };

        for &(name, load) in workloads {
            // The libraries need Java and Node.js.
            let Load::Client(pipeline, args) = load else { continue };
            let workload = workload::family(name, Data::Nothing, args);
            crate::train::drive(options, &target, &workload, &regime(name, pipeline))?;
        }
    }
    Ok(())
}

fn client_words(setup: Setup, tls: &Certificate) -> Vec<String> {
    let mut words = vec!["-r".to_owned(), "100000".to_owned()];
    if setup == Setup::Tls {
        words.extend(tls.client_words());
    }
    words
}

fn regime(name: &'static str, pipeline: u32) -> Regime {
    Regime { name, pipeline, client_cpus: "0,1" }
}

impl Contestant {
    fn start(program: &Program, setup: Setup, tls: &Certificate) -> Result<Self> {
        let tls_port = free_port();
        let words = match setup {
            Setup::Empty | Setup::Filled | Setup::Replica => Vec::new(),
            Setup::Tls => tls.server_options(tls_port),
            Setup::Always => {
                ["--appendonly", "yes", "--appendfsync", "always"].map(String::from).to_vec()
            }
        };
        let words = Vec::from_iter(words.iter().map(String::as_str));
        let server = Server::start_behind(&["taskset", "-c", "0,1"], program, &words);
        let port = if setup == Setup::Tls { tls_port } else { server.port() };
        let replica = (setup == Setup::Replica).then(|| start_replica(program, port));
        if setup == Setup::Filled {
            workload::load_scripts(&server)?;
            let fill = |i: u64| ["EVAL", FILL, "0", &(i * 1000).to_string()].map(String::from);
            load(&server, 0, ELEMENTS / 1000, |i| fill(i).to_vec())?;
        }
        Ok(Self { server, port, _replica: replica })
    }
}

fn start_replica(program: &Program, primary: u16) -> Server {
    let replica = Server::start(program, &["--replicaof", "127.0.0.1", &primary.to_string()]);
    wait_until("the replica has all data", || {
        replica.client().info("replication", "master_link_status") == "up"
    });
    replica
}

/// Measures one workload on all three servers. `words` are further arguments of the client.
fn measure(
    options: &Options,
    all: &[Contestant],
    words: &[String],
    name: &'static str,
    load: Load,
) -> Result<Row> {
    match load {
        Load::Client(pipeline, args) => {
            let workload = workload::family(name, Data::Nothing, args);
            by_client(options, all, words, &workload, pipeline, format!("{name} P={pipeline}"))
        }
        Load::Library(library, workload) => {
            let mut process = library.start()?;
            let calls = (LIBRARY_CALLS * options.seconds) as u64;
            let mut time_us = |at: usize| {
                let server = &all[at].server;
                let before_ns = machine::cpu_ns(server.pid())?;
                process.run(server.port(), workload, calls)?;
                Ok((machine::cpu_ns(server.pid())? - before_ns) as f64 / 1000.0 / calls as f64)
            };
            // The first run connects, loads the scripts, and warms the library up.
            for at in 0..all.len() {
                time_us(at)?;
            }
            take_turns(options, name.to_owned(), time_us)
        }
    }
}

fn by_client(
    options: &Options,
    all: &[Contestant],
    words: &[String],
    workload: &workload::Workload,
    pipeline: u32,
    label: String,
) -> Result<Row> {
    let regime = regime(workload.name, pipeline);
    let target = |at: usize| {
        let Contestant { server, port, .. } = &all[at];
        Target { client: &options.client, server, port: *port, words }
    };
    let mut requests = Vec::new();
    for at in 0..all.len() {
        requests.push(driver::requests_for_at(&target(at), workload, &regime, options.seconds)?);
    }
    take_turns(options, label, |at| {
        Ok(driver::run_at(&target(at), workload, &regime, requests[at])?.cpu_us)
    })
}

/// Lets the servers take turns. `time_us` runs the workload on the server with this index.
fn take_turns(
    options: &Options,
    label: String,
    time_us: impl FnMut(usize) -> Result<f64>,
) -> Result<Row> {
    let series = stats::take_turns(options.pairs, 3, time_us)?;
    let times_us: [f64; 3] = std::array::from_fn(|at| median(&series[at]));
    eprintln!("{label}: {times_us:.2?} us");
    let better = if times_us[1] < times_us[2] { &series[1] } else { &series[2] };
    let pairs = Vec::from_iter(series[0].iter().copied().zip(better.iter().copied()));
    Ok(Row { label, times_us, ratio: Ratio::of(&pairs) })
}

fn write(options: &Options, mut rows: Vec<Row>) -> Result<()> {
    rows.sort_by(|a, b| b.ratio.median.total_cmp(&a.ratio.median));
    let mut table = Table::new(&["Workload", "Ochre us", "Redis 8.8 us", "Valkey us", "CPU A/B"]);
    let mut bars = Vec::new();
    for Row { label, times_us, ratio } in rows {
        let [ours, redis, valkey] = times_us.map(|us| format!("{us:.2}"));
        table.row(&[label.clone(), ours, redis, valkey, ratio.text()]);
        bars.push(Bar { label, value: ratio.median, quartiles: Some(ratio.quartiles), tick: None });
    }
    let chart = chart::svg("CPU time a call, by the cheaper peer's", "lower is better", &bars);
    report::write(options, "calls", "CPU time for a call", &table, NOTES, &chart)
}
