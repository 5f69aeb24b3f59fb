//! JSON, search, vectors and time series beside Redis Stack 7.4, and vector sets beside Redis 8.8.
//!
//! Both servers get the same pipelined commands. A time is the process's CPU time for one command,
//! with the work of its background threads. A size is the growth of `used_memory` for one document.

use anyhow::{Result, ensure};
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, Value, line};

use crate::chart::{self, Bar};
use crate::load::scrambled;
use crate::options::Options;
use crate::prose::Prose;
use crate::report::{self, Table};

const DOCUMENTS: u64 = 50_000;
const VECTORS: u64 = 20_000;
const DIMENSIONS: u64 = 256;
/// Queries for the nearest ten vectors.
const QUERIES: u64 = 200;

const NOTES: &str = "B is Redis Stack 7.4, and Redis 8.8 for vector sets. One run of each, with one client and pipelines of \
    100 commands. Times are CPU time, with background threads. There are 50,000 documents of 400 bytes of real text, and 20,000 vectors of \
    256 dimensions. The vectors are synthetic: random points of 16 dimensions, projected.\n";

type Command = Vec<Vec<u8>>;
type Suite = fn(&mut Run) -> Result<()>;

/// One server's figures, in the order of their measurement.
struct Run {
    client: Client,
    figures: Vec<(String, f64)>,
}

/// Runs the benchmark.
pub(crate) fn run(options: &Options) -> Result<()> {
    println!("\n## Bundled data types\n");
    let suites: [(&str, Suite, &str); 5] = [
        ("json", json, "redis-stack"),
        ("search", search, "redis-stack"),
        ("vectors", vector_fields, "redis-stack"),
        ("vector-sets", vector_sets, "redis88"),
        ("series", series, "redis-stack"),
    ];
    let mut table = Table::new(&["Measure", "A", "B", "A/B"]);
    let mut bars = Vec::new();
    for (_, suite, peer) in suites.into_iter().filter(|(name, ..)| options.wants(name)) {
        let measure = |program: &Program| {
            let server = Server::start(program, &["--save", ""]);
            let mut run = Run { client: server.client(), figures: Vec::new() };
            suite(&mut run).map(|()| run.figures)
        };
        for ((label, a), (_, b)) in
            measure(&options.ochre)?.into_iter().zip(measure(&Program::Redis(peer))?)
        {
            let shown =
                |x: f64| format!("{x:.*}", if x < 1.5 { 3 } else { usize::from(x < 100.0) });
            table.row(&[label.clone(), shown(a), shown(b), format!("{:.2}", a / b)]);
            if !label.ends_with("recall") {
                bars.push(Bar { label, value: a / b, quartiles: None, tick: Some(1.0) });
            }
        }
    }
    let chart = chart::svg("Time and memory, A/B", "lower is better", &bars);
    report::write(options, "modules", "Bundled data types", &table, NOTES, &chart)
}

impl Run {
    fn number(&mut self, section: &str, name: &str) -> Result<f64> {
        Ok(self.client.info(section, name).parse()?)
    }

    fn cpu_s(&mut self) -> Result<f64> {
        Ok(self.number("cpu", "used_cpu_user")? + self.number("cpu", "used_cpu_sys")?)
    }

    /// Sends commands, and returns the replies to the first [`QUERIES`].
    fn send(&mut self, count: u64, command: impl Fn(u64) -> Command) -> Result<Vec<Value>> {
        let mut replies = Vec::new();
        for first in (0..count).step_by(100) {
            let batch = first..count.min(first + 100);
            let mut bytes = Vec::new();
            batch.clone().for_each(|i| ochre_testkit::push_command(&mut bytes, &command(i)));
            self.client.try_send_raw(&bytes)?;
            for i in batch {
                let reply = self.client.try_reply()?;
                ensure!(reply.error().is_none(), "{}", line::show(&reply));
                replies.extend((i < QUERIES).then_some(reply));
            }
        }
        Ok(replies)
    }

    /// Waits until the index `i`, if there is one, has all documents and all links of its graph.
    fn await_index(&mut self) {
        wait_until("the index is complete", || {
            let info = self.client.shown("FT.INFO i");
            let is_zero = |name| {
                !info.contains(&format!(" {name}, (int)"))
                    || info.contains(&format!(" {name}, (int) 0"))
            };

            // Ochre's total includes deleted documents until their postings are gone.
            let totals = self.client.shown("INFO search");
            let has_tombstones = info.contains(" num_docs, (int) 0")
                && totals
                    .split_once("total_num_docs_in_indexes:")
                    .is_some_and(|(_, it)| !it.starts_with('0'));
            is_zero("indexing") && is_zero("unlinked_vectors") && !has_tombstones
        });
    }

    /// Like [`Run::send`], and notes the time for each command.
    fn time(
        &mut self,
        label: &str,
        count: u64,
        command: impl Fn(u64) -> Command,
    ) -> Result<Vec<Value>> {
        let before = self.cpu_s()?;
        let replies = self.send(count, command)?;
        self.await_index();
        let time_us = (self.cpu_s()? - before) * 1e6 / count as f64;
        self.figures.push((format!("{label}, us"), time_us));
        Ok(replies)
    }

    /// Like [`Run::time`], and notes the memory for each command too.
    fn fill(&mut self, label: &str, count: u64, command: impl Fn(u64) -> Command) -> Result<()> {
        let before = self.number("memory", "used_memory")?;
        self.time(label, count, command)?;
        let bytes = (self.number("memory", "used_memory")? - before) / count as f64;
        self.figures.push((format!("{label}, bytes"), bytes));
        Ok(())
    }

    fn once(&mut self, text: &str) -> Result<()> {
        self.send(1, |_| line::words(text)).map(drop)
    }
}

fn words(text: String) -> Command {
    line::words(&text)
}

/// A number from 0 to 1.
fn unit(seed: u64) -> f64 {
    (scrambled(seed) >> 11) as f64 / (1u64 << 53) as f64
}

fn json(run: &mut Run) -> Result<()> {
    let members = |i: u64, count: u64| {
        let member = |at| match (scrambled(i * 64 + at), at % 3) {
            (n, 0) => format!(r#""count_{at}":{}"#, n % 100_000),
            (n, 1) => format!(r#""name_{at}":"{n:x}""#),
            (n, _) => format!(r#""price_{at}":{}.{}5"#, n % 1000, n % 7),
        };
        Vec::from_iter((0..count).map(member)).join(",")
    };
    let set = |key: String, text: String| {
        vec![b"JSON.SET".to_vec(), key.into(), b"$".to_vec(), text.into()]
    };
    run.fill("JSON.SET of 11 fields", DOCUMENTS, |i| {
        set(format!("u{i}"), format!("{{{}}}", members(i, 11)))
    })?;
    run.fill("JSON.SET of 128 floats", 20_000, |i| {
        let floats = Vec::from_iter((0..128).map(|at| format!("{:.6}", unit(i * 128 + at))));
        set(format!("p{i}"), format!(r#"{{"v":[{}]}}"#, floats.join(",")))
    })?;
    run.fill("JSON.SET of 60 nested fields", 20_000, |i| {
        let parts = Vec::from_iter(
            (0..5).map(|at| format!(r#""part{at}":{{{}}}"#, members(i * 5 + at, 12))),
        );
        set(format!("e{i}"), format!("{{{}}}", parts.join(",")))
    })?;
    for (name, rest) in
        [("SET", "name_4 '\"changed\"'"), ("GET", "name_7"), ("NUMINCRBY", "count_9 1")]
    {
        let command = |i| words(format!("JSON.{name} e{} $.part3.{rest}", i % 20_000));
        run.time(&format!("JSON.{name} at a path"), 200_000, command)?;
    }
    let users = Vec::from_iter((0..20_000).map(|i| format!(r#""u{i}":{{{}}}"#, members(i, 3))));
    run.send(1, |_| {
        set("large".into(), format!(r#"{{"log":[],"users":{{{}}}}}"#, users.join(",")))
    })?;
    let user = |i| format!("large $.users.u{}", scrambled(i) % 20_000);
    run.time("JSON.GET of a member of 1.4 MB", 20_000, |i| words(format!("JSON.GET {}", user(i))))?;
    run.time("JSON.SET in a member of 1.4 MB", 20_000, |i| {
        words(format!("JSON.SET {}.name_1 '\"{}\"'", user(i), "x".repeat(i as usize % 40)))
    })?;
    run.time("JSON.ARRAPPEND in 1.4 MB", 20_000, |i| {
        words(format!("JSON.ARRAPPEND large $.log {i}"))
    })?;
    Ok(())
}

fn search(run: &mut Run) -> Result<()> {
    let prose = &Prose::collect()?;
    let document = |prefix: &'static str, version: u64| {
        move |i: u64| {
            let n = scrambled(i + version) % 100_000;
            let mut command =
                words(format!("HSET {prefix}{i} n {n} kind k{} id i{i} text", i % 50));
            command.push(prose.description(i + version * DOCUMENTS).into());
            command
        }
    };
    run.fill("HSET without an index", DOCUMENTS, document("a:", 0))?;
    run.once(
        "FT.CREATE i PREFIX 1 d: SCHEMA text TEXT n NUMERIC SORTABLE kind TAG SORTABLE id TAG",
    )?;
    run.await_index();
    run.time("HSET with another prefix", DOCUMENTS, document("b:", 0))?;
    run.fill("HSET with indexing", DOCUMENTS, document("d:", 0))?;

    // `#` and `&` stand for two of the 200 most frequent words.
    let frequent = &prose.words()[..200];
    let tags = Vec::from_iter((0..10_000).map(|i| format!("i{}", 5 * i))).join("|");
    for (label, count, query) in [
        ("one word", 2000, "FT.SEARCH i #"),
        ("two words", 2000, "FT.SEARCH i '# &'"),
        ("either word", 2000, "FT.SEARCH i '#|&'"),
        ("a phrase", 2000, "FT.SEARCH i '\"# &\"'"),
        ("a prefix", 1000, "FT.SEARCH i #*"),
        ("a fuzzy word", 1000, "FT.SEARCH i %#%"),
        ("FT.SPELLCHECK", 1000, "FT.SPELLCHECK i #q"),
        ("a word and a range", 1000, "FT.SEARCH i '# @n:[0 50000]'"),
        ("HIGHLIGHT", 2000, "FT.SEARCH i '# &' HIGHLIGHT"),
        ("SORTBY of an unsortable field", 400, "FT.SEARCH i # SORTBY id"),
        ("a list of 10,000 tags", 20, &format!("FT.SEARCH i '@id:{{{tags}}}' TIMEOUT 0")),
        ("a range with half of the documents", 200, "FT.SEARCH i '@n:[0 50000]'"),
        ("the same, sorted", 200, "FT.SEARCH i '@n:[0 50000]' SORTBY n"),
        ("FT.AGGREGATE * LIMIT 0 10", 2000, "FT.AGGREGATE i * LIMIT 0 10"),
        (
            "GROUPBY with COUNT and AVG",
            100,
            "FT.AGGREGATE i * GROUPBY 1 @kind REDUCE COUNT 0 REDUCE AVG 1 @n",
        ),
        ("FT.INFO", 2000, "FT.INFO i"),
    ] {
        let word = |seed: u64| frequent[scrambled(seed) as usize % frequent.len()];
        run.time(label, count, |i| words(query.replace('#', word(i)).replace('&', word(!i))))?;
    }
    run.time("EXPIRE of an indexed hash", 4 * DOCUMENTS, |i| {
        words(format!("EXPIRE d:{} 3600", i % DOCUMENTS))
    })?;
    run.time("HSET that replaces an indexed text", DOCUMENTS, document("d:", 1))?;
    run.time("DEL of an indexed hash", DOCUMENTS, |i| words(format!("DEL d:{i}"))).map(drop)
}

/// A vector of length 1.
pub(crate) fn vector_of(seed: u64, dimensions: u64) -> Vec<f32> {
    let coordinate = |at: u64| {
        let factor =
            |k: u64| (unit(seed.wrapping_mul(16) + k) - 0.5) * (unit(!(at * 16 + k)) - 0.5);
        (0..16).map(factor).sum::<f64>()
    };
    let all = Vec::from_iter((0..dimensions).map(coordinate));
    let length = all.iter().map(|x| x * x).sum::<f64>().sqrt();
    all.iter().map(|x| (x / length) as f32).collect()
}

/// A command in which `%` stands for a vector, and `#` for a number.
fn with_vector(text: &str, number: u64, vector: &[f32]) -> Command {
    let bytes = Vec::from_iter(vector.iter().flat_map(|x| x.to_le_bytes()));
    let words = words(text.replace('#', &number.to_string())).into_iter();
    words.map(|word| if word == b"%" { bytes.clone() } else { word }).collect()
}

/// Fills a graph and queries it. The commands are those of [`with_vector`].
fn nearest(run: &mut Run, name: &str, add: &str, query: &str) -> Result<()> {
    // The last `QUERIES` vectors are not stored.
    let all = Vec::from_iter((0..VECTORS + QUERIES).map(|i| vector_of(i, DIMENSIONS)));
    let command =
        |text: &str, number: u64, vector: u64| with_vector(text, number, &all[vector as usize]);
    run.fill(&format!("{name}: an insertion"), VECTORS, |i| command(add, i, i))?;
    let (stored, queries) = all.split_at(VECTORS as usize);
    let truth = Vec::from_iter(queries.iter().map(|query| {
        let dot = |vector: &Vec<f32>| vector.iter().zip(query).map(|(x, y)| x * y).sum::<f32>();
        let mut order = Vec::from_iter(stored.iter().map(dot).zip(0..));
        order.sort_by(|a: &(f32, u64), b| b.0.total_cmp(&a.0));
        Vec::from_iter(order[..10].iter().map(|(_, i)| format!("v{i}").into_bytes()))
    }));
    for ef in [10, 100] {
        let label = format!("{name}: a query with EF {ef}");
        let replies =
            run.time(&label, 10 * QUERIES, |i| command(query, ef, VECTORS + i % QUERIES))?;
        let found = replies.iter().zip(&truth).map(|(reply, truth)| {
            let names = reply.items().unwrap_or_default().iter().filter_map(Value::bytes);
            names.filter(|name| truth.iter().any(|known| known == name)).count()
        });
        run.figures.push((
            format!("{label}, recall"),
            found.sum::<usize>() as f64 / (10 * QUERIES) as f64,
        ));
    }
    Ok(())
}

fn vector_fields(run: &mut Run) -> Result<()> {
    run.once(&format!(
        "FT.CREATE i SCHEMA n NUMERIC v VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE"
    ))?;
    let query = "FT.SEARCH i '*=>[KNN 10 @v $q EF_RUNTIME #]' NOCONTENT PARAMS 2 q % DIALECT 2";
    nearest(run, "HNSW field", "HSET v# n # v %", query)?;
    for (label, query) in [
        ("KNN behind a filter that passes 11 %", "@n:[0 2200]=>[KNN 10 @v $q]"),
        ("VECTOR_RANGE", "@v:[VECTOR_RANGE 0.3 $q]"),
    ] {
        let query = format!("FT.SEARCH i '{query}' NOCONTENT PARAMS 2 q % DIALECT 2");
        run.time(label, 5 * QUERIES, |i| {
            with_vector(&query, 0, &vector_of(VECTORS + i, DIMENSIONS))
        })?;
    }
    Ok(())
}

fn vector_sets(run: &mut Run) -> Result<()> {
    nearest(run, "vector set", "VADD s FP32 % v#", "VSIM s FP32 % COUNT 10 EF #")
}

fn series(run: &mut Run) -> Result<()> {
    run.fill("TS.ADD of a gauge with one decimal", 500_000, |i| {
        words(format!("TS.ADD s{} {} {:.1}", i % 10, i / 10 * 1000, 20.0 + 5.0 * unit(i)))
    })?;
    let query = "TS.RANGE s0 - + AGGREGATION avg 60000";
    run.time("average by minute of 50,000 samples", 200, |_| line::words(query)).map(drop)
}
