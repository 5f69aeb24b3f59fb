//! Random schedules: a seed chooses the commands, the next thread, its stops, the takeovers and the
//! migrations.
//!
//! Each kind of client checks one guarantee in its replies. A failure prints its seed, and
//! `OCHRE_SEED` repeats that run exactly. `OCHRE_SIM_SEEDS` sets the number of seeds.

use std::collections::VecDeque;
use std::time::Duration;

use ochre_base::cases;
use ochre_base::rng::Rng;
use ochre_command::Key;
use ochre_resp::parse::Value;
use ochre_testkit::line::show;
use ochre_testkit::scenario::Target;

use super::bench::Bench;

const SEEDS: u64 = 150;
const STEPS: usize = 600;
/// Lua code that runs for long enough to look at the clock.
const SPIN: &str = "for i = 1, 5000 do end";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// G1: moves amounts between two accounts, or sees that their sum is zero.
    Banker,
    /// G1: renames the only key of database 1, or counts it.
    Renamer,
    /// G2: sees that time never goes back on a key.
    Timer,
    /// G6: pushes a number, and may hang up at once.
    Producer,
    /// G6: takes numbers with blocking commands.
    Consumer,
    /// G4: counts up, and publishes each count twice.
    Publisher,
    /// G4: receives all counts, in pairs and in order.
    Listener,
    /// G6: subscribes and unsubscribes, and gets messages only in between.
    Zapper,
    /// G5: pauses writes. Also switches whether all commands count as slow.
    Admin,
}

use Kind::{Admin, Banker, Consumer, Listener, Producer, Publisher, Renamer, Timer, Zapper};

const CLIENTS: [Kind; 16] = [
    Banker, Banker, Banker, Renamer, Renamer, Timer, Timer, Producer, Producer, Consumer, Consumer,
    Publisher, Publisher, Listener, Zapper, Admin,
];

/// The demand on one reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expect {
    NoError,
    Is(&'static str),
    SumOfZero,
    /// An element that has left the lists, or nothing after a timeout.
    Popped,
    Unsubscribed,
    Paused,
}

struct Run {
    rng: Rng,
    bench: Bench,
    loops: usize,
    /// Two accounts, a time, two lists, a count, and two names of one key.
    keys: [String; 8],
    expected: Vec<VecDeque<Expect>>,
    pushed: i64,
    popped: Vec<i64>,
    published: i64,
    heard: i64,
    /// The end of the log when CLIENT PAUSE replied.
    paused_at: Option<u64>,
    /// Every reply with its client, in the order of arrival.
    history: Vec<(usize, String)>,
}

/// Whether connections migrate in the run of a seed.
fn shuffles(seed: u64) -> bool {
    !seed.is_multiple_of(3)
}

fn number(value: &Value) -> i64 {
    value.bytes().map_or(0, |text| ochre_base::num::parse_i64(text).unwrap())
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let loops = 1 + rng.below(3) as usize;
        let bench = Bench::new(loops);
        bench.engine.log.turn_on();
        // The hash function differs between processes. So the seed chooses shards, and not names.
        let keys = std::array::from_fn(|at| {
            let shard = rng.below(4) as u16;
            let shards = &bench.engine.shards;
            let mut names = (0..).map(|n| format!("k{at}:{n}"));
            names.find(|name| shards.of(Key::new(name.as_bytes()).hash) == shard).unwrap()
        });
        let (pushed, popped, published, heard, paused_at, history) = Default::default();
        let expected = vec![VecDeque::new(); CLIENTS.len()];
        let mut run = Self {
            rng,
            bench,
            loops,
            keys,
            expected,
            pushed,
            popped,
            published,
            heard,
            paused_at,
            history,
        };
        for (client, kind) in CLIENTS.into_iter().enumerate() {
            run.connect(client);
            match kind {
                Renamer => run.send(client, &["SELECT 1", "SET $x 1"], Expect::NoError),
                Listener => run.send(client, &["SUBSCRIBE counts"], Expect::NoError),
                _ => {}
            }
        }
        for index in 0..loops {
            run.bench.connect(&format!("probe{index}"), index);
        }
        run.bench.settle();
        if shuffles(seed) {
            assert_eq!(
                run.bench.pipeline("probe0", &["CONFIG SET io-threads-shuffle yes"]),
                ["OK"]
            );
        }
        run
    }

    fn connect(&mut self, client: usize) {
        self.bench.connect(&client.to_string(), self.rng.below(self.loops as u64) as usize);
        self.expected[client].clear();
    }

    /// Replaces `$a` and its kin by the names of the keys.
    fn expand(&self, line: &str) -> String {
        let names = ["$a", "$b", "$t", "$l", "$m", "$c", "$x", "$y"].into_iter().zip(&self.keys);
        names.fold(line.replace("SPIN", SPIN), |line, (short, name)| line.replace(short, name))
    }

    /// Sends commands in one write. `last` is the demand on the last reply.
    fn send(&mut self, client: usize, lines: &[&str], last: Expect) {
        let expanded = Vec::from_iter(lines.iter().map(|line| self.expand(line)));
        self.bench.write_lines(&client.to_string(), &expanded);
        self.expected[client].extend(lines[1..].iter().map(|_| Expect::NoError).chain([last]));
    }

    /// Lets a client send its next commands.
    fn act(&mut self, client: usize) {
        use Expect::{Is, NoError, Paused, Popped, SumOfZero, Unsubscribed};
        let kind = CLIENTS[client];
        let waits_for = self.expected[client].len();
        if waits_for > if kind == Admin { 0 } else { 6 } {
            return;
        }
        let push = format!("RPUSH $l {}", self.pushed);
        let (lines, last): (&[&str], _) = match (kind, self.rng.below(4)) {
            (Banker, 0) => (&["MULTI", "DECRBY $a 3", "INCRBY $b 3", "EXEC"], NoError),
            (Banker, 1) => (
                &[r#"EVAL "redis.call('incr', KEYS[1]) SPIN redis.call('decr', KEYS[2])" 2 $a $b"#],
                NoError,
            ),
            (Banker, 2) => {
                (&[r#"EVAL "redis.call('incr', '$b') SPIN redis.call('decr', '$a')" 0"#], NoError)
            }
            (Banker, _) => (&["MGET $a $b"], SumOfZero),
            (Renamer, 0 | 1) => {
                (&["MULTI", "RENAME $x $y", "RENAME $y $x", "EXEC"], Is("[OK, OK]"))
            }
            (Renamer, _) => (&["DBSIZE"], Is("(int) 1")),
            (Timer, _) => (
                &[
                    r#"EVAL "local time = redis.call('time') local now = time[1] % 1e6 * 1e6 + time[2] SPIN return now >= tonumber(redis.call('getset', KEYS[1], now) or 0)" 1 $t"#,
                ],
                Is("(int) 1"),
            ),
            (Producer, _) => (&[&push], NoError),
            (Consumer, 0 | 1) => (&["BLPOP $l $m 0.01"], Popped),
            (Consumer, _) => (&["BLMOVE $l $m LEFT RIGHT 0.01"], NoError),
            (Publisher, _) => (
                &[
                    r#"EVAL "local n = redis.call('incr', KEYS[1]) redis.call('publish', 'counts', n) SPIN redis.call('publish', 'counts', n)" 1 $c"#,
                ],
                NoError,
            ),
            (Listener, _) => return,
            (Zapper, 0) => (&["ECHO plain"], Is(r#""plain""#)),
            (Zapper, _) => (&["SUBSCRIBE counts", "UNSUBSCRIBE counts"], Unsubscribed),
            (Admin, _) if self.paused_at.take().is_some() => (&["CLIENT UNPAUSE"], NoError),
            (Admin, 0) => (&["DEBUG SLOW-COMMANDS 0"], NoError),
            (Admin, 1) => (&["DEBUG SLOW-COMMANDS 1"], NoError),
            (Admin, _) => (&["CLIENT PAUSE 1000000 WRITE"], Paused),
        };
        self.send(client, lines, last);
        self.published += i64::from(kind == Publisher);
        self.pushed += i64::from(kind == Producer);
        if kind == Producer && self.rng.below(3) == 0 {
            self.connect(client);
        }
    }

    /// Checks the replies that have arrived.
    fn check(&mut self) {
        for (client, kind) in CLIENTS.into_iter().enumerate() {
            while let Ok(reply) = self.bench.receive(&client.to_string()) {
                let text =
                    self.keys.iter().fold(show(&reply), |text, key| text.replace(key, "key"));
                let items = reply.items().unwrap_or(&[]);
                let next = self.expected[client].front();
                let is_right = match next.copied() {
                    _ if text.starts_with(r#"["message""#) && kind == Listener => {
                        self.heard += 1;
                        number(&items[2]) == (self.heard + 1) / 2
                    }
                    next if text.starts_with(r#"["message""#) => next == Some(Expect::Unsubscribed),
                    _ => self.expected[client].pop_front().is_some_and(|it| self.meets(&reply, it)),
                };
                assert!(is_right, "client {client}, a {kind:?}, got {text}");
                self.history.push((client, text));
            }
        }
        let end = self.bench.engine.log.end();
        assert!(self.paused_at.is_none_or(|offset| offset == end), "a write during a pause");
    }

    fn meets(&mut self, reply: &Value, expect: Expect) -> bool {
        let items = reply.items().unwrap_or(&[]);
        match expect {
            Expect::Is(text) => return show(reply) == text,
            Expect::SumOfZero => {
                return items.len() == 2 && items.iter().map(number).sum::<i64>() == 0;
            }
            Expect::Unsubscribed => return show(reply).starts_with(r#"["unsubscribe""#),
            Expect::Popped => self.popped.extend(items.get(1).map(number)),
            Expect::Paused => self.paused_at = Some(self.bench.engine.log.end()),
            Expect::NoError => {}
        }
        reply.error().is_none()
    }

    /// G3: each event loop answers PING, wherever commands have stopped.
    fn probe(&mut self) {
        let names = Vec::from_iter((0..self.loops).map(|index| format!("probe{index}")));
        for name in &names {
            self.bench.write_lines(name, &["PING"]);
        }
        self.bench.settle_beside_stopped();
        for name in &names {
            assert_eq!(self.bench.replies(name), ["PONG"]);
        }
    }

    fn step(&mut self) {
        match self.rng.below(100) {
            0..30 => {
                let client = self.rng.below(CLIENTS.len() as u64) as usize;
                self.act(client);
            }
            30..40 => _ = self.bench.take_over(self.rng.below(self.loops as u64) as usize),
            40..50 => self.bench.pass(Duration::from_micros(self.rng.below(3000))),
            50 => self.probe(),
            _ => {
                let runnable = self.bench.runnable();
                let thread = runnable[self.rng.below(runnable.len() as u64) as usize];
                let points = [3, 12, 60][self.rng.below(3) as usize];
                self.bench.step(thread, Some(self.rng.below(points) as u32));
            }
        }
        self.check();
    }

    fn settle(&mut self) {
        self.bench.settle();
        self.check();
    }

    /// Checks that every command gets its reply, and that nothing was lost or doubled.
    fn finish(&mut self) {
        self.settle();
        if self.paused_at.is_some() {
            self.act(CLIENTS.len() - 1);
            self.settle();
        }
        // G3: no time has passed, so no timer has made up for a lost wake-up.
        for (kind, expected) in CLIENTS.iter().zip(&self.expected) {
            assert!(*kind == Consumer || expected.is_empty(), "a {kind:?} waits for {expected:?}");
        }
        for _ in 0..10 {
            self.bench.pass(Duration::from_millis(20));
            self.settle();
        }
        assert!(self.expected.iter().all(VecDeque::is_empty), "a consumer waits");
        assert_eq!(self.bench.engine.shards.tickets(), 0);
        assert_eq!(self.heard, 2 * self.published);
        for list in ["LRANGE $l 0 -1", "LRANGE $m 0 -1"] {
            self.bench.write_lines("probe0", &[self.expand(list)]);
            self.bench.settle();
            let left = self.bench.receive("probe0").unwrap();
            self.popped.extend(left.items().unwrap().iter().map(number));
        }
        self.popped.sort_unstable();
        assert_eq!(self.popped, Vec::from_iter(0..self.pushed));
    }
}

/// Runs one schedule, and returns its replies.
fn run(seed: u64) -> Vec<(usize, String)> {
    let result = std::panic::catch_unwind(|| {
        let mut run = Run::new(seed);
        for _ in 0..STEPS {
            run.step();
        }
        run.finish();

        let has_migrated = run.bench.engine.counters().migrations > 0;
        assert_eq!(has_migrated, shuffles(seed) && run.loops > 1);
        run.history
    });
    result.unwrap_or_else(|_| panic!("OCHRE_SEED={seed} repeats this failure"))
}

/// R2.4, G1 to G6.
#[test]
fn the_guarantees_hold_in_random_schedules() {
    let variable = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    match variable("OCHRE_SEED") {
        Some(seed) => drop(run(seed)),
        None => (0..variable("OCHRE_SIM_SEEDS").unwrap_or(cases::count(SEEDS)))
            .for_each(|seed| drop(run(seed))),
    }
}

#[test]
fn a_seed_repeats_its_run_exactly() {
    for seed in 0..5 {
        let history = run(seed);
        assert!(history.len() > 100, "only {} replies", history.len());
        assert_eq!(history, run(seed));
    }
}
