//! Tests of the cache protocol: R8.4.
//!
//! A source has one row, whose version only grows. Loaders, writers, another program and puts take their steps in a
//! random order, and any command may run a second time, at once or much later. After each step the server must not have
//! a version that is older than the last write that has returned.
//!
//! Then each protection is taken out of its script in turn, and the same search has to find an older value.

use fastrand::Rng;
use ochre_testkit::Value;

use super::World;
use crate::random::request_id;
use crate::script::{CACHE_FILL, CACHE_LOAD, CACHE_MARK, CACHE_PUT, CACHE_UNMARK, Call, Script};

/// Number of steps per test case.
const STEPS: usize = 60;

/// Number of cases within which a removed protection must be detected.
const CASES: usize = 3000;

/// The scripts of the protocol. Tests replace one of them.
#[derive(Clone, Copy)]
struct Protocol {
    load: &'static Script,
    fill: &'static Script,
    mark: &'static Script,
    unmark: &'static Script,
    put: &'static Script,
}

const PROTOCOL: Protocol = Protocol {
    load: &CACHE_LOAD,
    fill: &CACHE_FILL,
    mark: &CACHE_MARK,
    unmark: &CACHE_UNMARK,
    put: &CACHE_PUT,
};

/// An actor's state. Each step of the search advances one actor.
enum Actor {
    Idle,
    /// Holds the load lease with this grant ID.
    MayLoad(String),
    /// Has read this version for a load.
    Loaded(String, u64),
    /// Has set a mark, under this id.
    Marked(String),
    /// Has written this version under a mark.
    Written(String, u64),
    /// Has written this version without a mark, as another program does.
    Changed(u64),
    /// Has read this version and will `put` it.
    Read(u64),
}

/// A cached value as `cache/entry.rs` writes it. Without `put`, caches need no versions.
fn value(version: u64, is_versioned: bool) -> Vec<u8> {
    let flags = if is_versioned { 65 } else { 1 };
    let mut bytes = [&[flags][..], &[0; 8]].concat();
    if is_versioned {
        bytes.extend(format!("{version:016x}").bytes());
    }
    bytes.extend(version.to_string().bytes());
    bytes
}

struct Case<'a> {
    world: &'a mut World,
    protocol: Protocol,
    random: Rng,
    has_puts: bool,
    /// The version in the source, and that of the last write that has returned.
    row: u64,
    floor: u64,
    /// Commands that may run once more.
    sent: Vec<Call>,
}

impl Case<'_> {
    fn run(&mut self, call: Call) -> Vec<String> {
        let (answer, _) = self.world.run(&call, self.random.u8(..) < 40);
        if self.random.u8(..) < 20 {
            self.sent.push(call);
        }
        answer
    }

    fn unmark(&mut self, id: &str, written: u64) {
        let call =
            Call::new(self.protocol.unmark).key("value").key("load").key("write").key("late");
        self.run(call.arg(id).arg(0).arg(10_000));
        self.floor = self.floor.max(written);
    }

    fn step(&mut self, actor: Actor) -> Actor {
        match actor {
            Actor::Idle => match self.random.u8(0..if self.has_puts { 5 } else { 4 }) {
                0 | 1 => {
                    let id = request_id();
                    let call = Call::new(self.protocol.load).key("load").key("write").key("value");
                    let answer = self.run(call.arg(&id).arg(60_000).arg(0));
                    match answer[0].as_str() {
                        "1" => Actor::MayLoad(format!("{id}:{}", answer[1])),
                        _ => Actor::Idle,
                    }
                }
                2 => {
                    let id = request_id();
                    let call = Call::new(self.protocol.mark).key("value").key("load").key("write");
                    self.run(call.arg(&id).arg(60_000));
                    Actor::Marked(id)
                }
                3 => {
                    self.row += 1;
                    Actor::Changed(self.row)
                }
                _ => Actor::Read(self.row),
            },
            Actor::MayLoad(id) => Actor::Loaded(id, self.row),
            Actor::Loaded(id, version) => {
                let call = Call::new(self.protocol.fill).key("value").key("load").arg(id);
                let call = call.arg(value(version, self.has_puts)).arg(600_000);
                self.run(call.arg("channel").arg("PUBLISH"));
                Actor::Idle
            }
            Actor::Marked(id) => {
                self.row += 1;
                Actor::Written(id, self.row)
            }
            Actor::Written(id, version) => {
                self.unmark(&id, version);
                Actor::Idle
            }
            Actor::Changed(version) => {
                self.unmark(&request_id(), version);
                Actor::Idle
            }
            Actor::Read(version) => {
                let call = Call::new(self.protocol.put).key("value").key("write").key("late");
                self.run(call.arg(value(version, true)).arg(600_000));
                Actor::Idle
            }
        }
    }

    /// Describes the inconsistency of the server's value, if any.
    fn fault(&mut self, actors: &[Actor]) -> Option<String> {
        let Value::Bulk(bytes) = self.world.client.cmd(&["GET", "value"]) else { return None };
        let head = if self.has_puts { 25 } else { 9 };
        let version: u64 = String::from_utf8_lossy(&bytes[head..]).parse().unwrap();
        let is_marked = |actor: &Actor| matches!(actor, Actor::Marked(_) | Actor::Written(..));
        if version < self.floor {
            Some(format!("version {version} after {} was written", self.floor))
        } else if actors.iter().any(is_marked) {
            Some(format!("version {version} was stored while a writer is at work"))
        } else {
            None
        }
    }
}

/// Runs cases until one fails, and returns a description of the failure.
fn search(protocol: Protocol, cases: usize) -> Option<String> {
    let mut world = World::new();
    for seed in 0..cases {
        world.client.line("FLUSHALL");
        let mut case = Case {
            world: &mut world,
            protocol,
            random: Rng::with_seed(seed as u64),
            has_puts: seed % 2 == 0,
            row: 1,
            floor: 0,
            sent: Vec::new(),
        };
        let mut actors = [const { Actor::Idle }; 4];
        for step in 0..STEPS {
            if !case.sent.is_empty() && case.random.u8(..) < 20 {
                let call = case.sent.swap_remove(case.random.usize(..case.sent.len()));
                case.world.run(&call, false);
            } else {
                let actor = &mut actors[case.random.usize(..4)];
                *actor = case.step(std::mem::replace(actor, Actor::Idle));
            }
            if let Some(fault) = case.fault(&actors) {
                return Some(format!("{fault}, in step {step} of case {seed}"));
            }
        }
    }
    None
}

/// The script with a protection taken out.
fn without(script: &Script, protection: &str, rest: &str) -> &'static Script {
    assert!(script.text.contains(protection), "{protection} is not there any more");
    let text = script.text.replacen(protection, rest, 1);
    Box::leak(Box::new(Script { text: text.leak(), hash: std::sync::LazyLock::new(String::new) }))
}

#[test]
fn no_interleaving_leaves_an_older_value() {
    let cases = std::env::var("PROPTEST_CASES").map_or(500, |text| text.parse().unwrap());
    assert_eq!(search(PROTOCOL, cases), None);
}

#[test]
fn each_check_in_the_cache_scripts_is_needed() {
    let lease = "redis.call('GET', KEYS[2]) == ARGV[1]";
    let mark = "if redis.call('EXISTS', KEYS[2]) == 1 then return {2, 0} end";
    let removal = "redis.call('DEL', KEYS[1], KEYS[2])";
    let late = "if redis.call('EXISTS', KEYS[1]) == 0 and redis.call('EXISTS', KEYS[3]) == 1 then return 0 end";
    let older = "if is_older(ARGV[1], KEYS[1]) then return 0 end";
    let weaker = [
        ("the lease", Protocol { fill: without(&CACHE_FILL, lease, "true"), ..PROTOCOL }),
        ("the mark", Protocol { load: without(&CACHE_LOAD, mark, ""), ..PROTOCOL }),
        ("the removal before", Protocol { mark: without(&CACHE_MARK, removal, ""), ..PROTOCOL }),
        ("the removal after", Protocol { unmark: without(&CACHE_UNMARK, removal, ""), ..PROTOCOL }),
        ("the bar to late puts", Protocol { put: without(&CACHE_PUT, late, ""), ..PROTOCOL }),
        ("versions", Protocol { put: without(&CACHE_PUT, older, ""), ..PROTOCOL }),
    ];
    for (protection, protocol) in weaker {
        assert!(search(protocol, CASES).is_some(), "nothing shows that {protection} is missing");
    }
}
