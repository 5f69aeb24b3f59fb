//! Fair, read and write locks and semaphores: R8.1.
//!
//! The model's admission rule is simpler than the script's: the holders, the earlier waiters and
//! the new one must be able to hold the lock together.

use std::cell::{Cell, RefCell};

use proptest::prelude::*;

use super::{World, config, lease_ms};
use crate::script::{Call, LINE_ENTER, LINE_EXIT, LINE_RENEW, Script};

/// Time units for which a silent waiter stays queued.
const ALIVE: u64 = 2;

#[derive(Debug, Clone)]
enum Step {
    Enter { client: usize, lease: u64, waits: bool },
    Renew { client: usize, lease: u64 },
    Exit { client: usize },
    Pass(u32),
}

fn steps() -> impl Strategy<Value = Vec<(Step, bool)>> {
    let enter = (0..6usize, 1..5u64, prop::bool::weighted(0.8));
    let step = prop_oneof![
        6 => enter.prop_map(|(client, lease, waits)| Step::Enter { client, lease, waits }),
        1 => (0..6usize, 1..5u64).prop_map(|(client, lease)| Step::Renew { client, lease }),
        3 => (0..6usize).prop_map(|client| Step::Exit { client }),
        1 => (1..3u32).prop_map(Step::Pass),
    ];
    prop::collection::vec((step, any::<bool>()), 1..80)
}

#[derive(Debug, Default)]
struct Model {
    now: u64,
    /// Clients with the units at which their leases end.
    held: Vec<(usize, u64)>,
    /// Clients by arrival, with the units until which they count as alive.
    line: Vec<(usize, u64)>,
}

impl Model {
    fn clear(&mut self) {
        let now = self.now;
        self.held.retain(|(_, until)| *until > now);
        self.line.retain(|(_, until)| *until > now);
    }

    fn holds(&self, client: usize) -> bool {
        self.held.iter().any(|(holder, _)| *holder == client)
    }

    fn may_enter(&self, kinds: &[&str], client: usize) -> bool {
        let before =
            self.line.iter().map(|(waiter, _)| *waiter).take_while(|waiter| *waiter != client);
        let together: Vec<&str> = self
            .held
            .iter()
            .map(|(holder, _)| *holder)
            .chain(before)
            .chain([client])
            .map(|one| kinds[one])
            .collect();
        let all_read = together.iter().all(|kind| *kind == "r");
        all_read
            || together
                .iter()
                .all(|kind| kind.parse().is_ok_and(|permits: usize| together.len() <= permits))
    }
}

fn check(world: &mut World, name: &str, kinds: &[&str], steps: Vec<(Step, bool)>) {
    let mut model = Model::default();
    let mut last_token = 0u64;
    let mut tickets = vec![0u64; kinds.len()];
    let keys = |script: &'static Script| {
        let call = Call::new(script).key(format!("{name}:held")).key(format!("{name}:line"));
        call.key(format!("{name}:seen")).key(format!("{name}:token")).key(name)
    };
    for (step, repeated) in steps {
        model.clear();
        match &step {
            Step::Enter { client, lease, waits } => {
                let alive = if *waits { lease_ms(ALIVE) } else { 0 };
                let is_waiting = model.line.iter().any(|(waiter, _)| waiter == client);
                let ticket = if is_waiting { tickets[*client] } else { 0 };
                let call = keys(&LINE_ENTER).arg(kinds[*client]).arg(client).arg(lease_ms(*lease));
                let call =
                    call.arg(lease_ms(1000)).arg(alive).arg(ticket).arg("channel").arg("PUBLISH");
                let (first, second) = world.run(&call, repeated);
                let second = second.unwrap_or_else(|| first.clone());
                let had = model.holds(*client);
                if had || model.may_enter(kinds, *client) {
                    assert_eq!((&*first[0], &*second[0]), ("1", "1"), "{step:?} with {model:?}");
                    let [token, again] =
                        [&first, &second].map(|reply| reply[1].parse::<u64>().unwrap());
                    let is_alone = model.held.iter().all(|(holder, _)| holder == client);
                    assert!((had && is_alone) || token > last_token, "{token} after {last_token}");
                    assert!(again == token || (again > token && !is_alone));
                    last_token = last_token.max(again);
                    model.held.retain(|(holder, _)| holder != client);
                    model.line.retain(|(waiter, _)| waiter != client);
                    model.held.push((*client, model.now + lease));
                } else {
                    assert_eq!(
                        (&*first[0], &second[2]),
                        ("0", &first[2]),
                        "{step:?} with {model:?}"
                    );
                    if *waits {
                        tickets[*client] = first[2].parse().unwrap();
                        let until = model.now + ALIVE;
                        match model.line.iter_mut().find(|(waiter, _)| waiter == client) {
                            Some(waiter) => waiter.1 = until,
                            None => model.line.push((*client, until)),
                        }
                    }
                }
            }
            Step::Renew { client, lease } => {
                let member = format!("{}:{client}", kinds[*client]);
                let call =
                    Call::new(&LINE_RENEW).key(format!("{name}:held")).key(format!("{name}:token"));
                let (first, _) = world
                    .run(&call.arg(member).arg(lease_ms(*lease)).arg(lease_ms(1000)), repeated);
                assert_eq!(first[0] == "1", model.holds(*client));
                let until = model.now + lease;
                model
                    .held
                    .iter_mut()
                    .filter(|(holder, _)| holder == client)
                    .for_each(|held| held.1 = until);
            }
            Step::Exit { client } => {
                let member = format!("{}:{client}", kinds[*client]);
                let (first, _) = world.run(
                    &keys(&LINE_EXIT).arg(member).arg("channel").arg("PUBLISH").arg("plain"),
                    repeated,
                );
                assert_eq!(first[0] == "1", model.holds(*client), "{step:?} with {model:?}");
                model.held.retain(|(holder, _)| holder != client);
                model.line.retain(|(waiter, _)| waiter != client);
            }
            Step::Pass(units) => {
                world.pass(*units);
                model.now += u64::from(*units);
            }
        }
    }
    // All keys must expire.
    world.pass(10);
    let left = world.client.integer(&format!("EXISTS {name}:held {name}:line {name}:seen"));
    assert_eq!(left, 0);
}

fn check_kinds(kinds: &[&str]) {
    let world = RefCell::new(World::new());
    let case = Cell::new(0);
    proptest!(config(12), |(steps in steps())| {
        case.set(case.get() + 1);
        check(&mut world.borrow_mut(), &format!("line{}", case.get()), kinds, steps);
    });
}

#[test]
fn read_write_locks_agree_with_their_model() {
    check_kinds(&["r", "r", "r", "1", "1", "r"]);
}

#[test]
fn semaphores_agree_with_their_model() {
    check_kinds(&["3"; 6]);
}

#[test]
fn fair_locks_agree_with_their_model() {
    check_kinds(&["1"; 6]);
}

#[test]
fn a_waiter_behind_a_dead_one_does_not_spin() {
    let mut world = World::new();
    world.client.integer("ZADD line 1 1:dead");
    let call = Call::new(&LINE_ENTER).key("held").key("line").key("seen").key("token").key("lock");
    let call = call.arg(1).arg("me").arg(1000).arg(1000).arg(3000).arg(0);
    assert_eq!(world.run(&call.arg("channel").arg("PUBLISH"), false).0[1], "100");
}
