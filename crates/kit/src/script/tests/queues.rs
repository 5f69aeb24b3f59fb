//! Queues: R8.5.

use std::cell::{Cell, RefCell};

use proptest::prelude::*;

use super::{World, config, lease_ms};
use crate::script::{Call, QUEUE_DONE, QUEUE_NEXT, QUEUE_SEND, Script};

const TRIES: u32 = 3;

#[derive(Debug, Clone)]
enum Step {
    Send,
    SendIn(u64),
    Next,
    /// Ends the oldest or newest delivery that a worker still has, or believes to have.
    Done {
        newest: bool,
    },
    Retry {
        newest: bool,
        delay: u64,
    },
    Pass(u32),
}

fn steps() -> impl Strategy<Value = Vec<(Step, bool)>> {
    let step = prop_oneof![
        3 => Just(Step::Send),
        1 => (1..4u64).prop_map(Step::SendIn),
        5 => Just(Step::Next),
        3 => any::<bool>().prop_map(|newest| Step::Done { newest }),
        2 => (any::<bool>(), 1..4u64).prop_map(|(newest, delay)| Step::Retry { newest, delay }),
        2 => (1..4u32).prop_map(Step::Pass),
    ];
    prop::collection::vec((step, any::<bool>()), 1..80)
}

/// A job that was sent: its number, tries so far, and the unit at which it is due.
#[derive(Debug, Clone)]
struct Job {
    number: u32,
    tries: u32,
    due: u64,
    delivery: Option<String>,
}

fn check(world: &mut World, name: &str, steps: Vec<(Step, bool)>) {
    let mut now = 0u64;
    let mut sent = 0u32;
    let mut dead = Vec::new();
    let mut last_token = 0u64;
    let mut fresh: Vec<u32> = Vec::new();
    let mut due: Vec<Job> = Vec::new();
    let mut deliveries: Vec<String> = Vec::new();
    let key = |part: &str| format!("{name}:{part}");
    let send = |number: u32, how: &str, delay: u64| {
        let call =
            Call::new(&QUEUE_SEND).key(name).key(key("sent")).key(key("jobs")).key(key("due"));
        let call = call.arg(format!("s{number}")).arg(number).arg(how).arg(delay);
        call.arg("channel").arg("PUBLISH").arg(format!("job {number}.")).arg(60_000).arg(60_000)
    };
    let end = |script: &'static Script, id: &str| {
        Call::new(script).key(key("jobs")).key(key("due")).key(key("dead")).arg(id)
    };
    for (step, repeated) in steps {
        match &step {
            Step::Send => {
                world.run(&send(sent, "LIST", 0), repeated);
                fresh.push(sent);
                sent += 1;
            }
            Step::SendIn(units) => {
                world.run(&send(sent, "DELAY", lease_ms(*units)), repeated);
                due.push(Job { number: sent, tries: 0, due: now + units, delivery: None });
                sent += 1;
            }
            Step::Next => {
                let id = crate::random::request_id();
                let call = Call::new(&QUEUE_NEXT)
                    .key(name)
                    .key(key("jobs"))
                    .key(key("due"))
                    .key(key("dead"));
                let call = call.key(key("token")).arg(&id).arg(lease_ms(2)).arg(TRIES).arg("");
                let (first, second) = world.run(&call, repeated);
                // Jobs without attempts left become dead letters during the fetch.
                let is_over = |job: &Job| job.due <= now && job.tries >= TRIES;
                let candidates: Vec<u32> = due
                    .iter()
                    .filter(|job| job.due <= now && job.tries < TRIES)
                    .map(|job| job.number)
                    .collect();
                if first[0] == "0" {
                    assert!(candidates.is_empty() && fresh.is_empty(), "{due:?} {fresh:?}");
                    dead.extend(due.extract_if(.., |job| is_over(job)).map(|job| job.number));
                    continue;
                }
                let number: u32 = first[3].parse().unwrap();
                let tries: u32 = first[1].parse().unwrap();
                let token: u64 = first[2].parse().unwrap();
                assert!(token > last_token);
                assert_eq!(first[4], format!("job {number}."), "the id has changed");
                last_token = second.as_ref().map_or(token, |second| second[2].parse().unwrap());
                assert!(
                    second.is_none_or(|second| (&second[1], &second[3]) == (&first[1], &first[3]))
                );
                if candidates.is_empty() {
                    assert_eq!((fresh.remove(0), tries), (number, 1), "not the oldest job");
                    dead.extend(due.extract_if(.., |job| is_over(job)).map(|job| job.number));
                } else {
                    assert!(candidates.contains(&number), "{number} is not due: {due:?}");
                    let at = due.iter().position(|job| job.number == number).unwrap();
                    assert_eq!(due.remove(at).tries + 1, tries);
                    // Their order relative to this job depends on real milliseconds.
                    let list = world.client.shown(&format!("LRANGE {} 0 -1", key("dead")));
                    let is_dead = |job: &Job| list.contains(&format!(".{}\"", job.number));
                    dead.extend(due.extract_if(.., |job| is_dead(job)).map(|job| job.number));
                }
                due.push(Job { number, tries, due: now + 2, delivery: Some(id.clone()) });
                deliveries.push(id);
            }
            Step::Done { newest } | Step::Retry { newest, .. } => {
                let Some(id) =
                    (if *newest { deliveries.pop() } else { deliveries.first().cloned() })
                else {
                    continue;
                };
                deliveries.retain(|other| *other != id);
                let (how, delay) = match &step {
                    Step::Retry { delay, .. } => ("RETRY", *delay),
                    _ => ("DONE", 1),
                };
                let call = end(&QUEUE_DONE, &id).arg(how).arg(lease_ms(delay)).arg(TRIES);
                let (first, _) = world.run(&call.arg("channel").arg("PUBLISH"), repeated);
                let at = due.iter().position(|job| job.delivery.as_ref() == Some(&id));
                assert_eq!(
                    first[0] == "1",
                    at.is_some(),
                    "a delivery that was replaced ends nothing"
                );
                if let Some(at) = at {
                    if how == "RETRY" && due[at].tries < TRIES {
                        due[at].due = now + delay;
                    } else {
                        let job = due.remove(at);
                        if how == "RETRY" {
                            dead.push(job.number);
                        }
                    }
                }
            }
            Step::Pass(units) => {
                world.pass(*units);
                now += u64::from(*units);
            }
        }
    }
    // Nothing is lost: every job is done, dead, fresh or due.
    let count = |world: &mut World, command: &str, part: &str| {
        world.client.integer(&format!("{command} {}", key(part)))
    };
    assert_eq!(world.client.integer(&format!("LLEN {name}")), fresh.len() as i64);
    assert_eq!(count(world, "HLEN", "jobs"), due.len() as i64);
    assert_eq!(count(world, "ZCARD", "due"), due.len() as i64);
    assert_eq!(count(world, "LLEN", "dead"), dead.len() as i64);
}

#[test]
fn a_queue_agrees_with_its_model() {
    let world = RefCell::new(World::new());
    let case = Cell::new(0);
    proptest!(config(20), |(steps in steps())| {
        case.set(case.get() + 1);
        check(&mut world.borrow_mut(), &format!("queue{}", case.get()), steps);
    });
}

#[test]
fn a_repeated_undo_subtracts_one_try() {
    let mut world = World::new();
    world.client.integer("RPUSH queue 7");
    let next = |id: &str| {
        let call = Call::new(&QUEUE_NEXT).key("queue").key("jobs").key("due").key("dead");
        call.key("token").arg(id).arg(lease_ms(2)).arg(TRIES).arg("")
    };
    world.run(&next("first"), false);
    let undo = Call::new(&QUEUE_DONE).key("jobs").key("due").key("dead").arg("first").arg("UNDO");
    world.run(&undo.arg(0).arg(TRIES).arg("channel").arg("PUBLISH"), true);
    assert_eq!(world.run(&next("second"), false).0[1], "1");
}

#[test]
fn a_repeated_ack_does_not_remove_a_job_fetched_in_between() {
    let mut world = World::new();
    world.client.integer("RPUSH queue same same");
    let next = Call::new(&QUEUE_NEXT).key("queue").key("jobs").key("due").key("dead").key("token");
    let next = next.arg("delivery").arg(lease_ms(2)).arg(TRIES).arg("");
    let job = world.run(&next, false).0[4].clone();
    let done =
        Call::new(&QUEUE_DONE).key("jobs").key("due").key("dead").arg("delivery").arg("DONE");
    let done = done.arg(0).arg(TRIES).arg("channel").arg("PUBLISH").arg(job);
    for call in [&done, &next, &done] {
        world.run(call, false);
    }
    assert_eq!(world.client.integer("HLEN jobs"), 1);
}
