//! The command generator: calls of every command on data, with all options, from the command table.
//!
//! The syntax comes from the server's COMMAND DOCS ([`table`]), so a new row needs no entry here.
//! `words.txt` has the values for an argument's name, and `fixtures.txt` builds a value of each type.
//!
//! A *case* is a command, one of its options, one of its keys, and a state of that key. The generator
//! runs all cases in a random order, in rounds. Each case gets a [`Scope`] of its own, so no later
//! command hides a wrong result, and a failure has a short history. A round has three steps:
//!
//! 1. [`Generator::prepare`] builds the keys. The caller then lets [`SHORT_TTL`] pass.
//! 2. [`Generator::run_cases`] runs each case: plain, in MULTI or in a script.
//! 3. [`Generator::run_random`] runs any further commands on the same keys.
//!
//! A write command or option that has not succeeded gets more cases. [`Generator::uncovered`] lists
//! those that never did. [`dataset`] reads all data of a server, to compare it with another one.
//!
//! **Invariants**
//! - The generator has no socket, clock or thread. The same seed and replies give the same commands.
//! - A TTL is at most [`SHORT_TTL`], or many hours. So no key expires during a comparison.
//! - No command blocks for more than a millisecond.

mod call;
pub mod dataset;
mod scope;
pub mod table;

use std::collections::BTreeMap;
use std::time::Duration;

use ochre_base::rng::Rng;

use self::call::{Call, Shape};
pub use self::scope::Scope;
use self::scope::{Fixture, KEYS, KeyState, Mode};
use self::table::Row;
use crate::{Value, line};

/// The time after which all short TTLs have passed.
pub const SHORT_TTL: Duration = Duration::from_millis(3);
/// Number of databases that the commands use.
const DATABASES: u64 = 2;
/// Number of times that a goal which is not reached gets more cases.
const RETRIES: usize = 20;
/// Number of cases for a goal in each retry.
const CASES_PER_RETRY: usize = 40;
/// One write command in this many gets a case with a large value. The seed selects them.
const LARGE_SHARE: u64 = 12;

/// The words of a command.
pub type Command = Vec<Vec<u8>>;

/// A RESP2 connection to a real or simulated server.
pub trait Connection {
    /// Sends commands, and returns one reply for each. An error reply may stand for a lost one.
    fn pipeline(&mut self, commands: &[Command]) -> Vec<Value>;
}

/// A way in which a write command must succeed once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Goal {
    In(Mode),
    /// The call has the argument with this ID.
    With(usize),
}

/// The goals that are not reached yet, by command, each with the reply to its last attempt.
type Goals<'a> = BTreeMap<(&'a str, Goal), (&'a Row, Value)>;

#[derive(Clone, Copy)]
struct Case<'a> {
    row: &'a Row,
    goal: Goal,
    /// The ID of the argument whose key has `state`; `None` for the first key.
    key: Option<usize>,
    state: KeyState,
}

/// Reads the rows for a [`Generator`]: all commands on data, and all other writes. Commands that need
/// a cluster or a second server are left out.
pub fn rows(connection: &mut dyn Connection) -> Vec<Row> {
    let mut rows = table::rows(connection, table::is_local);
    rows.retain(|row| row.has_flag("write") || table::is_on_data(&row.name, &row.group));
    // One takes seconds, and the other changes the configuration.
    rows.retain(|row| !matches!(row.name.as_str(), "pfselftest" | "ft.config"));
    rows
}

/// Whether a command changes the whole server, as FLUSHALL, RM and FUNCTION LOAD do.
pub fn is_global(row: &Row) -> bool {
    let names_key = row.arguments.iter().any(table::Argument::is_key);
    row.name == "rm" || !table::is_on_data(&row.name, &row.group) && !names_key
}

/// A seeded source of commands.
pub struct Generator<'a> {
    rng: Rng,
    /// The commands by the name of their fixture; under `None` those for any type.
    rows: BTreeMap<Option<&'static str>, Vec<&'a Row>>,
    cases: Vec<Case<'a>>,
    goals: Goals<'a>,
    retries: usize,
    scopes: Vec<Scope>,
    scopes_made: usize,
    /// The first call of each scope, until it has run.
    prepared: Vec<(Shape<'a>, Mode)>,
}

impl std::fmt::Debug for Generator<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Generator").field("cases", &self.cases.len()).finish_non_exhaustive()
    }
}

impl<'a> Generator<'a> {
    /// Plans the cases of these commands.
    pub fn new(rows: impl IntoIterator<Item = &'a Row>, seed: u64) -> Self {
        let mut generator = Self {
            rng: Rng::new(seed),
            rows: BTreeMap::new(),
            cases: Vec::new(),
            goals: Goals::new(),
            retries: 0,
            scopes: Vec::new(),
            scopes_made: 0,
            prepared: Vec::new(),
        };
        for row in rows {
            generator.rows.entry(Fixture::of(row).map(|it| it.name)).or_default().push(row);
            generator.plan(row);
        }
        generator
    }

    fn plan(&mut self, row: &'a Row) {
        let mode = Goal::In(*pick(&mut self.rng, Mode::of(row)));
        let options = Vec::from_iter(row.options().map(|it| Goal::With(it.id)));
        let mut keys = Vec::new();
        if row.has_flag("write") {
            let modes = Mode::of(row).iter().map(|mode| Goal::In(*mode));
            for goal in modes.chain(options.iter().copied()) {
                self.goals.insert((row.name.as_str(), goal), (row, Value::Null));
            }
            keys.extend(row.all_arguments().iter().filter(|it| it.is_key()).map(|it| Some(it.id)));
        }

        let has_subkeys =
            Fixture::of(row).is_none_or(|it| matches!(it.name, "hash" | "set" | "ft"));
        let mut states = KeyState::CHEAP.to_vec();
        states.retain(|state| has_subkeys || *state != KeyState::ExpiredFields);
        // An expired key adds an effect of its own, so that state runs twice.
        states.push(KeyState::Expired);
        for goal in options.into_iter().chain([mode]) {
            // A read, or a write without keys, gets one state for each option.
            if keys.is_empty() {
                self.cases.push(Case {
                    row,
                    goal,
                    key: None,
                    state: *pick(&mut self.rng, &states),
                });
            }
            for &key in &keys {
                self.cases.extend(states.iter().map(|&state| Case { row, goal, key, state }));
            }
        }

        if !keys.is_empty() && one_in(&mut self.rng, LARGE_SHARE) {
            let key = *pick(&mut self.rng, &keys);
            self.cases.push(Case { row, goal: mode, key, state: KeyState::Large });
        }
    }

    /// Plans more cases for the goals that are not reached.
    fn plan_retry(&mut self) {
        for (&(_, goal), &(row, _)) in &self.goals {
            for _ in 0..CASES_PER_RETRY {
                let state = *pick(&mut self.rng, &[KeyState::Present, KeyState::Absent]);
                self.cases.push(Case { row, goal, key: None, state });
            }
        }
    }

    /// Begins a round: builds the keys for up to `count` cases. Returns false if no case is left.
    pub fn prepare(&mut self, count: usize, connection: &mut dyn Connection) -> bool {
        if self.retries > 0 {
            self.cases.retain(|it| self.goals.contains_key(&(it.row.name.as_str(), it.goal)));
        }
        if self.cases.is_empty() && self.retries < RETRIES {
            self.retries += 1;
            self.plan_retry();
        }

        self.scopes.clear();
        self.prepared.clear();
        for _ in 0..count.min(self.cases.len()) {
            let at = self.rng.below(self.cases.len() as u64) as usize;
            let case = self.cases.swap_remove(at);
            self.prepare_case(case, connection);
        }
        !self.scopes.is_empty()
    }

    fn prepare_case(&mut self, case: Case<'a>, connection: &mut dyn Connection) {
        let rng = &mut self.rng;
        let (mode, option) = match case.goal {
            Goal::In(mode) => (mode, None),
            Goal::With(id) => (*pick(rng, Mode::of(case.row)), Some(id)),
        };
        let shape = Shape::new(case.row, option.into_iter().chain(case.key).collect(), 0, rng);

        let fixture = Fixture::of(case.row).unwrap_or_else(|| Fixture::any(rng));
        let mut scope = Scope::new(self.scopes_made, fixture, rng);
        self.scopes_made += 1;
        scope.enter(connection);

        // Key 1 is built even if the call does not name it, because payloads come from it.
        let last = shape.keys().map(|(_, number)| number).fold(1, usize::max);
        let named = Vec::from_iter(shape.keys().filter(|(id, _)| Some(*id) == case.key));
        let subject = if named.is_empty() { 0 } else { pick(rng, &named).1 };
        for number in 0..=last {
            let usual =
                if one_in(rng, 5) { *pick(rng, &KeyState::CHEAP) } else { KeyState::Present };
            scope.build(
                number,
                if number == subject { case.state } else { usual },
                rng,
                connection,
            );
        }

        self.scopes.push(scope);
        self.prepared.push((shape, mode));
    }

    /// Runs the prepared cases.
    pub fn run_cases(&mut self, connection: &mut dyn Connection) {
        for (scope, (shape, mode)) in self.scopes.iter_mut().zip(self.prepared.drain(..)) {
            run(scope, vec![shape], mode, &mut self.goals, connection);
        }
    }

    /// Runs one to three random commands in each scope of the round. Most are writes of its type.
    /// Some keys and fields get a short TTL first.
    pub fn run_random(&mut self, connection: &mut dyn Connection) {
        let rng = &mut self.rng;
        for scope in &mut self.scopes {
            if one_in(rng, 8) {
                scope.expire(rng, connection);
            }
        }

        for scope in &mut self.scopes {
            let mut shapes = Vec::new();
            for _ in 0..=rng.below(3) {
                let own = self.rows.get(&Some(scope.fixture.name)).filter(|_| !one_in(rng, 5));
                let Some(rows) = own.or(self.rows.get(&None)) else { continue };
                let drawn = [(); 3].map(|()| *pick(rng, rows));
                let row = drawn.into_iter().find(|row| row.has_flag("write")).unwrap_or(drawn[0]);
                let first_key = *pick(rng, &[0, 0, 0, 1, KEYS - 1]);
                shapes.push(Shape::new(row, Vec::new(), first_key, rng));
            }

            let mode = *pick(rng, &[Mode::Plain, Mode::Multi, Mode::Script]);
            run(scope, shapes, mode, &mut self.goals, connection);
        }
    }

    /// The scope of this round whose key or index is named in `text`.
    pub fn scope_of(&self, text: &str) -> Option<&Scope> {
        self.scopes.iter().find(|scope| text.contains(&scope.tag))
    }

    /// Describes each write command that has not succeeded in some mode, or with some option.
    pub fn uncovered(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for ((name, goal), (row, reply)) in &self.goals {
            let how = match *goal {
                Goal::In(mode) => format!("in mode {mode:?}"),
                Goal::With(id) => {
                    let argument = row.all_arguments()[id];
                    format!("with {} ({})", argument.token, argument.name)
                }
            };
            lines.push(format!("{name} {how}, last reply: {}", line::show(reply)));
        }
        lines
    }
}

/// Runs calls in a scope, and removes the goals that they reach.
fn run<'a>(
    scope: &mut Scope,
    shapes: Vec<Shape<'a>>,
    mode: Mode,
    goals: &mut Goals<'a>,
    connection: &mut dyn Connection,
) {
    scope.enter(connection);
    let calls = Vec::from_iter(shapes.into_iter().map(|shape| shape.fill(scope, connection)));
    let replies = scope.run(&calls, mode, connection);

    for (Call { row, used, .. }, reply) in calls.into_iter().zip(replies) {
        for goal in used.into_iter().map(Goal::With).chain([Goal::In(mode)]) {
            let key = (row.name.as_str(), goal);
            if is_success(&reply) {
                goals.remove(&key);
            } else if let Some((_, last)) = goals.get_mut(&key) {
                last.clone_from(&reply);
            }
        }
    }
}

/// Whether a reply shows that a write has done something. Errors, nulls and counts below 1 do not.
fn is_success(reply: &Value) -> bool {
    match reply {
        Value::Integer(count) => *count > 0,
        Value::Array(items) => items.iter().any(is_success),
        other => !other.is_null() && other.error().is_none(),
    }
}

fn one_in(rng: &mut Rng, count: u64) -> bool {
    rng.below(count) == 0
}

fn pick<'a, T>(rng: &mut Rng, choices: &'a [T]) -> &'a T {
    &choices[rng.below(choices.len() as u64) as usize]
}

fn command<A: AsRef<[u8]>>(words: &[A]) -> Command {
    words.iter().map(|word| word.as_ref().to_vec()).collect()
}

/// Sends one command, and returns its reply.
fn ask<A: AsRef<[u8]>>(connection: &mut dyn Connection, words: &[A]) -> Value {
    connection.pipeline(&[command(words)]).remove(0)
}

/// The value of `name` in a flat list of names and values.
fn field<'a>(pairs: &'a Value, name: &str) -> Option<&'a Value> {
    let mut pairs = pairs.items()?.as_chunks::<2>().0.iter();
    pairs.find(|pair| pair[0].bytes() == Some(name.as_bytes())).map(|pair| &pair[1])
}

fn text(value: Option<&Value>) -> &str {
    value.and_then(|it| str::from_utf8(it.bytes()?).ok()).unwrap_or_default()
}

fn items(value: Option<&Value>) -> &[Value] {
    value.and_then(Value::items).unwrap_or_default()
}
