//! A large search index under steady updates, with an FT.ALTER in the middle.
//!
//! One client replaces and deletes random documents at a fixed rate. One sends text and vector queries,
//! and one reads a key that no index covers. Each minute is a row. `--pairs` is the number of minutes.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ochre_testkit::{Client, Server, line};

use crate::chart::{self, Bar};
use crate::load::scrambled;
use crate::machine;
use crate::modules::vector_of;
use crate::options::Options;
use crate::prose::Prose;
use crate::report::{self, Table};

const DOCUMENTS: u64 = 1_000_000;
/// One in so many documents has a vector.
const VECTOR_SHARE: u64 = 5;
const DIMENSIONS: u64 = 64;
/// The writer sends so many changes at a time, and then pauses.
const BATCH: u64 = 20;
const PAUSE: Duration = Duration::from_millis(10);

const NOTES: &str = "Ochre alone, with the AOF on. A million documents of 400 bytes of real text, of which 200,000 have a \
    vector of 64 dimensions in an HNSW graph. A change replaces all fields of a document, and one in ten deletes it first. \
    FT.ALTER adds a field after half of the minutes. Waits are the longest of that minute.\n";

/// The longest wait and the number of replies of a client, since the last row.
#[derive(Default)]
struct Seen(Mutex<(Duration, u64)>);

impl Seen {
    /// Calls `request` with ascending numbers until `is_over`, with a pause after each.
    fn repeat(
        &self,
        is_over: &AtomicBool,
        mut request: impl FnMut(u64) -> Result<()>,
    ) -> Result<()> {
        for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let began = Instant::now();
            request(number)?;
            self.with(|(longest, count)| {
                *longest = began.elapsed().max(*longest);
                *count += 1;
            });
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    fn with<R>(&self, read: impl FnOnce(&mut (Duration, u64)) -> R) -> R {
        read(&mut self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
    }
}

fn vector_bytes(seed: u64) -> Vec<u8> {
    vector_of(seed, DIMENSIONS).iter().flat_map(|x| x.to_le_bytes()).collect()
}

/// Sends commands in one pipeline. None may fail.
fn send(client: &mut Client, commands: &[Vec<Vec<u8>>]) -> Result<()> {
    let mut bytes = Vec::new();
    commands.iter().for_each(|command| ochre_testkit::push_command(&mut bytes, command));
    client.try_send_raw(&bytes)?;
    for _ in commands {
        let reply = client.try_reply()?;
        ensure!(reply.error().is_none(), "{}", line::show(&reply));
    }
    Ok(())
}

/// The command that gives a document the content with this seed.
fn write(prose: &Prose, key: u64, seed: u64) -> Vec<Vec<u8>> {
    let mut command =
        line::words(&format!("HSET d:{key} n {} shelf s{} text", seed % 100_000, seed % 50));
    command.push(prose.description(seed).into());
    if key.is_multiple_of(VECTOR_SHARE) {
        command.extend([b"v".to_vec(), vector_bytes(seed)]);
    }
    command
}

fn changes(prose: &Prose, batch: u64) -> Vec<Vec<Vec<u8>>> {
    let mut commands = Vec::new();
    for seed in (0..BATCH).map(|at| DOCUMENTS + batch * BATCH + at) {
        let key = scrambled(!seed) % DOCUMENTS;
        if seed.is_multiple_of(10) {
            commands.push(line::words(&format!("DEL d:{key}")));
        }
        commands.push(write(prose, key, seed));
    }
    commands
}

fn query(words: &[&str], number: u64) -> Vec<Vec<u8>> {
    if number.is_multiple_of(2) {
        return line::words(&format!("FT.SEARCH i {}", words[(scrambled(number) % 2000) as usize]));
    }
    let mut command = line::words("FT.SEARCH i '*=>[KNN 10 @v $q]' NOCONTENT DIALECT 2 PARAMS 2 q");
    command.push(vector_bytes(!number));
    command
}

fn fill(client: &mut Client, prose: &Prose) -> Result<()> {
    let vector = format!("v VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE");
    send(
        client,
        &[line::words(&format!("FT.CREATE i PREFIX 1 d: SCHEMA text TEXT n NUMERIC {vector}"))],
    )?;
    for first in (0..DOCUMENTS).step_by(200) {
        send(client, &Vec::from_iter((first..first + 200).map(|key| write(prose, key, key))))?;
    }
    Ok(())
}

/// Runs the benchmark.
pub(crate) fn run(options: &Options) -> Result<()> {
    println!("\n## An index under steady updates\n");
    let prose = &Prose::collect()?;
    let words = &prose.words();
    let server = &Server::start(&options.ochre, &["--appendonly", "yes"]);
    let mut client = server.client();
    fill(&mut client, prose)?;

    let columns =
        "Minute,Changes/s,Queries/s,Query wait ms,Other key's wait ms,Used MB,Resident MB,Scanning";
    let mut table = Table::new(&Vec::from_iter(columns.split(',')));
    let mut bars = Vec::new();
    let is_over = &AtomicBool::new(false);
    let [writer, searcher, reader] = &[(); 3].map(|()| Seen::default());
    std::thread::scope(|scope| {
        let [mut to_write, mut to_search, mut to_read] = [(); 3].map(|()| server.client());
        let threads = [
            scope.spawn(move || {
                writer.repeat(is_over, |at| send(&mut to_write, &changes(prose, at)))
            }),
            scope.spawn(move || {
                searcher.repeat(is_over, |at| send(&mut to_search, &[query(words, at)]))
            }),
            scope.spawn(move || {
                reader.repeat(is_over, |at| {
                    send(&mut to_read, &[line::words(&format!("GET other:{at}"))])
                })
            }),
        ];
        let minutes = (1..=options.pairs).try_for_each(|minute| {
            if minute == options.pairs / 2 + 1 {
                send(&mut client, &[line::words("FT.ALTER i SCHEMA ADD shelf TAG")])?;
            }
            std::thread::sleep(Duration::from_secs(60));
            let [written, searched, read] =
                [writer, searcher, reader].map(|it| it.with(std::mem::take));
            let used: u64 = client.info("memory", "used_memory").parse()?;
            let resident = machine::rss_bytes(server.pid())?;
            let waits = [searched.0, read.0].map(|wait| wait.as_millis() as u64);
            let figures = [
                minute as u64,
                written.1 * BATCH / 60,
                searched.1 / 60,
                waits[0],
                waits[1],
                used >> 20,
                resident >> 20,
            ];
            let mut row = Vec::from(figures.map(|figure| figure.to_string()));
            row.push(client.info("search", "search_number_of_active_indexes_indexing"));
            table.row(&row);
            bars.push(Bar {
                label: format!("minute {minute}"),
                value: resident as f64 / 1e9,
                quartiles: None,
                tick: None,
            });
            anyhow::Ok(())
        });
        is_over.store(true, Ordering::Relaxed);
        threads.into_iter().try_for_each(|it| {
            it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })?;
        minutes
    })?;
    let chart = chart::svg("Resident memory, GB", "level is good", &bars);
    report::write(options, "indexing", "An index under steady updates", &table, NOTES, &chart)
}
