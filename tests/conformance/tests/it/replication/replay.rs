//! Every write replays exactly: I7, I10.
//!
//! The command generator runs against a primary without active expiry, so expired keys and fields stay
//! stored until a command finds them. The primary's data must equal that of four copies:
//!
//! - a replica that has seen every command, and applies in parallel;
//! - a replica that in some rounds gets a full synchronization between two commands;
//! - a server that starts on the AOF, which is rewritten at the same points;
//! - a server that starts on a snapshot.
//!
//! The servers are real processes, so each has its own order of hash tables.

use std::fmt::Write as _;
use std::path::Path;

use ochre_testkit::generator::dataset::Dataset;
use ochre_testkit::generator::table::Row;
use ochre_testkit::generator::{self, Generator, SHORT_TTL};
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server, TempDir, Value, time};

use super::replica::ochre;
use crate::keys::cold;
use crate::{PrintSeed, seed};

/// Defaults that only the primary has. The log must not depend on them.
const OTHER_DEFAULTS: &str = "CONFIG SET stream-node-max-entries 2 stream-idmp-duration 70000 \
    stream-idmp-maxsize 3 ts-duplicate-policy last ts-chunk-size-bytes 64 bf-initial-size 5 \
    cf-initial-size 8 set-max-intset-entries 2 list-max-listpack-size 2 zset-max-listpack-entries 3";
/// XINFO and TS.INFO show these defaults for a value that has no setting of its own.
const SHOWN_DEFAULTS: &str =
    "CONFIG SET stream-idmp-duration 100 stream-idmp-maxsize 100 ts-duplicate-policy block";
/// Number of cases between two comparisons.
const CASES_PER_ROUND: usize = 600;
/// Maximum differences that a failure shows.
const SHOWN_MAX: usize = 12;

/// A primary with an AOF and two replicas.
struct Deployment {
    primary: Server,
    client: Client,
    replica: Server,
    late_replica: Server,
    _cold_dir: TempDir,
}

/// The form of the values on the primary and on its first replica.
#[derive(Clone, Copy, PartialEq)]
enum Values {
    Hot,
    /// Each command spills its keys. A handler that meets a cold value then ends the server.
    Cold,
}

impl Deployment {
    fn start(values: Values) -> Self {
        let dir = cold::cold_dir();
        let limits = if values == Values::Cold { "--maxmemory 1gb --maxdisk 64mb" } else { "" };
        let start = |options: &[&str]| {
            let server = ochre(&[options, &cold::options(&dir, limits)].concat());
            if values == Values::Cold {
                server.client().ok("DEBUG COLD ALWAYS");
            }
            server
        };
        let primary = start(&["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]);
        let client = primary.client();
        let replica = start(&super::parallel::SMALL_WINDOWS);
        let mut all = Self { primary, client, replica, late_replica: ochre(&[]), _cold_dir: dir };
        all.run("DEBUG SET-ACTIVE-EXPIRE 0");
        all.run(OTHER_DEFAULTS);

        all.synchronize(&all.replica);
        all.synchronize(&all.late_replica);
        all
    }

    fn run(&mut self, line: &str) {
        let reply = self.client.shown(line);
        assert!(!reply.starts_with("(err)"), "{line}: {reply}");
    }

    /// Gives a replica a full synchronization.
    fn synchronize(&self, replica: &Server) {
        let mut client = replica.client();
        client.line("REPLICAOF NO ONE");
        client.line("DEBUG CHANGE-REPL-ID");
        client.follow(self.primary.port());
        client.await_link();
    }

    fn await_snapshots(&mut self) {
        for field in ["rdb_bgsave_in_progress", "aof_rewrite_scheduled", "aof_rewrite_in_progress"]
        {
            wait_until(field, || self.client.info("persistence", field) == "0");
        }
    }

    /// Gives the late replica and the AOF a new snapshot to start from.
    fn renew_copies(&mut self, preamble: &str) {
        self.synchronize(&self.late_replica);

        self.run(&format!("CONFIG SET aof-use-rdb-preamble {preamble}"));
        self.run("BGREWRITEAOF");
        self.await_snapshots();
    }

    /// Connects to a replica that has applied all of the primary's stream.
    fn caught_up(&self, replica: &Server) -> Client {
        let offset = |client: &mut Client| -> u64 {
            client.info("replication", "master_repl_offset").parse().unwrap()
        };
        let end = offset(&mut self.primary.client());

        let mut client = replica.client();
        wait_until("the replica has caught up", || offset(&mut client) >= end);
        client
    }

    /// Compares the primary with its replicas, and returns its data.
    fn compare_replicas(&mut self, generator: &Generator<'_>) -> Dataset {
        time::sleep(SHORT_TTL);
        self.run(SHOWN_DEFAULTS);
        let data = Dataset::read(&mut self.client);
        let stored = Dataset::read_stored(&mut self.client);
        self.run(OTHER_DEFAULTS);

        for (name, server) in [("replica", &self.replica), ("late replica", &self.late_replica)] {
            let mut client = self.caught_up(server);
            assert_same(name, &data, &Dataset::read(&mut client), generator);
            assert_same(name, &stored, &Dataset::read_stored(&mut client), generator);
            assert_eq!(client.info("stats", "unexpected_error_replies"), "0", "{name}");
        }
        data
    }

    /// Compares the primary with all its copies.
    fn compare_all(&mut self, generator: &Generator<'_>) {
        let data = self.compare_replicas(generator);
        self.await_snapshots();
        self.run("SAVE");

        for (file, is_aof) in [("appendonlydir", "yes"), ("dump.rdb", "no")] {
            let dir = TempDir::new("replay");
            copy(&self.primary.dir().join(file), &dir.join(file));
            let server = dir.server(&["--appendonly", is_aof, "--enable-debug-command", "yes"]);
            assert_same(file, &data, &Dataset::read(&mut server.client()), generator);
        }
    }
}

pub(crate) fn copy(from: &Path, to: &Path) {
    if from.is_file() {
        std::fs::copy(from, to).unwrap();
        return;
    }

    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let name = entry.unwrap().file_name();
        copy(&from.join(&name), &to.join(&name));
    }
}

/// Fails with the differences, each with the commands that have led to it.
fn assert_same(name: &str, primary: &Dataset, copy: &Dataset, generator: &Generator<'_>) {
    let mut report = String::new();
    for difference in primary.differences(copy).iter().take(SHOWN_MAX) {
        let history = generator.scope_of(difference).map(ToString::to_string).unwrap_or_default();
        writeln!(report, "the primary and its {name} differ in {difference}\n{history}").unwrap();
    }
    assert!(report.is_empty(), "{report}");
}

fn assert_covered(generator: &Generator<'_>) {
    let uncovered = generator.uncovered().join("\n");
    assert!(uncovered.is_empty(), "these have never succeeded; see words.txt:\n{uncovered}");
}

/// Number of random steps after a case. A long run raises it with `OCHRE_COMMANDS`.
fn random_steps() -> usize {
    std::env::var("OCHRE_COMMANDS").map_or(1, |text| text.parse::<usize>().unwrap() / 3000)
}

/// The generator's rows that change the whole server, or the others.
fn rows(client: &mut Client, are_global: bool) -> Vec<Row> {
    let mut rows = generator::rows(client);
    rows.retain(|row| generator::is_global(row) == are_global);
    rows
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn every_write_on_keys_replays_exactly() {
    replay_writes_on_keys(Values::Hot, CASES_PER_ROUND, None);
}

/// R3.8.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn every_command_on_cold_keys_runs_and_replays_exactly() {
    replay_writes_on_keys(Values::Cold, CASES_PER_ROUND, None);
}

/// The cases come in random order, and four rounds take each way through a round.
#[test]
fn a_sample_of_the_writes_on_keys_replays_exactly() {
    replay_writes_on_keys(Values::Hot, CASES_PER_ROUND / 6, Some(4));
}

/// Runs the generator's cases, or only so many rounds of them.
fn replay_writes_on_keys(values: Values, cases_per_round: usize, rounds: Option<usize>) {
    let seed = PrintSeed(seed());
    let mut all = Deployment::start(values);
    let rows = rows(&mut all.client, false);
    let mut generator = Generator::new(&rows, seed.0);

    let mut round = 0;
    while generator.prepare(cases_per_round, &mut all.client) {
        time::sleep(SHORT_TTL);
        let preamble = if round % 2 == 0 { "no" } else { "yes" };
        if round % 3 == 1 {
            all.renew_copies(preamble);
        }

        // In some rounds every command takes the slow path, whatever the size of its values.
        all.run(&format!("DEBUG SLOW-COMMANDS {}", u8::from(round % 4 == 3)));
        generator.run_cases(&mut all.client);
        all.run("DEBUG SLOW-COMMANDS 0");
        all.compare_replicas(&generator);

        for _ in 0..random_steps() {
            generator.run_random(&mut all.client);
        }
        if round % 3 == 2 {
            all.renew_copies(preamble);
        }
        generator.run_random(&mut all.client);
        all.compare_all(&generator);

        all.run("FLUSHALL");
        round += 1;
        if Some(round) == rounds {
            return;
        }
    }
    assert_covered(&generator);
}

/// A flush would hide the results of other cases, so these commands run one at a time.
#[test]
fn every_write_on_the_whole_server_replays_exactly() {
    let seed = PrintSeed(seed());
    let mut all = Deployment::start(Values::Hot);
    let rows = rows(&mut all.client, true);
    let mut generator = Generator::new(&rows, seed.0);

    while generator.prepare(1, &mut all.client) {
        generator.run_random(&mut all.client);
        generator.run_cases(&mut all.client);
        all.compare_replicas(&generator);
    }

    all.compare_all(&generator);
    assert_covered(&generator);
}

#[test]
fn the_comparison_notices_what_a_digest_does_not() {
    let server = ochre(&[]);
    let mut client = server.client();
    ochre_testkit::sample::fill(&mut client, 3);

    for change in [
        "EXPIRE string 5000",
        "EXPIRE string 6000",
        "HEXPIRE hash 5000 FIELDS 1 1",
        "HEXPIRE hash 6000 FIELDS 1 1",
        "XGROUP CREATECONSUMER stream g d",
        "XCLAIM stream g c 0 1-1 TIME 5 JUSTID",
        "XCLAIM stream g c 0 1-1 TIME 5",
        "XSETID stream 9",
        "XCFGSET stream IDMP-MAXSIZE 7",
        "XADD stream IDMP p i * f v",
        "ARSEEK array 7",
        "TS.ALTER ts IGNORE 1 1",
        "VSETATTR vectors m2 {}",
        "FT.SUGADD suggestions word 2",
        "FT.ALTER idx SCHEMA ADD more TAG",
        "FT.ALIASADD one idx",
        "FT.SYNUPDATE idx group a b",
        "FT.DICTADD one word",
        r##"FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() end)""##,
    ] {
        let before = Dataset::read(&mut client);
        client.line(change);
        assert!(!Dataset::read(&mut client).differences(&before).is_empty(), "{change}");
    }
}

/// These sequences are too rare for the generator to find them with every seed.
#[test]
fn rare_sequences_replay_exactly() {
    let mut all = Deployment::start(Values::Hot);
    for sequence in [
        // The last ID falls below a deleted entry.
        "XADD a 1 f v; XADD a 5 g v; XDEL a 5; XSETID a 5 MAXDELETEDID 1; XSETID a 2; XADD a 3 f v",
        // The count of entries is at its limit.
        "XADD b 1 f v; XSETID b 1 ENTRIESADDED 9223372036854775807; XADD b 2 f v",
        // A consumer has the name under which entries without an owner are saved.
        "XADD c 1 f v; XADD c 2 f v; XGROUP CREATE c g 0; XNACK c g FAIL IDS 1 1 FORCE",
        "XCLAIM c g '' 0 2 TIME 0 FORCE",
        // A group reads beyond the count of entries.
        "XADD d 1 f v; XADD d 2 f v; XGROUP CREATE d g 1 ENTRIESREAD 2",
        "XREADGROUP GROUP g c STREAMS d >",
    ] {
        sequence.split("; ").for_each(|line| all.run(line));
    }

    all.compare_all(&Generator::new([], 0));
}

#[test]
fn a_lexicographic_range_over_different_scores_replays_exactly() {
    let mut all = Deployment::start(Values::Hot);
    // The set is a tree on the primary, and packed on its copies.
    for score in 0..100 {
        all.run(&format!("ZADD z {score} {}", score * 37 % 100));
    }

    for bound in 1..9 {
        all.run(&format!("ZRANGESTORE stored{bound} z [{bound} + BYLEX"));
        all.run(&format!("COPY z removed{bound}"));
        all.run(&format!("ZREMRANGEBYLEX removed{bound} - [{bound}"));
    }
    all.compare_all(&Generator::new([], 0));
}

/// A server that refuses everything, and remembers the requests.
#[derive(Default)]
struct Refusing(Vec<generator::Command>);

impl generator::Connection for Refusing {
    fn pipeline(&mut self, commands: &[generator::Command]) -> Vec<Value> {
        self.0.extend_from_slice(commands);
        vec![Value::Error(b"ERR".to_vec()); commands.len()]
    }
}

#[test]
fn the_generator_follows_its_seed_and_reports_what_never_succeeds() {
    let rows = generator::rows(&mut ochre(&[]).client());
    let requests = |seed| {
        let mut generator = Generator::new(rows.iter().filter(|row| row.name == "lpop"), seed);
        let mut server = Refusing::default();
        while generator.prepare(CASES_PER_ROUND, &mut server) {
            generator.run_cases(&mut server);
        }

        assert_eq!(generator.uncovered().len(), 4, "three modes and the count");
        server.0
    };

    let first = requests(1);
    assert!(first == requests(1) && first != requests(2));
}
