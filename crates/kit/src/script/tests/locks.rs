//! The plain lock: R8.1.

use std::cell::{Cell, RefCell};

use proptest::prelude::*;

use super::{World, config, lease_ms};
use crate::script::{Call, LOCK_LEAVE, LOCK_RENEW, LOCK_TAKE};

#[derive(Debug, Clone)]
enum Step {
    Take { client: usize, lease: u64 },
    Renew { client: usize, lease: u64 },
    Leave { client: usize },
    Pass(u32),
}

fn steps() -> impl Strategy<Value = Vec<(Step, bool)>> {
    let step = prop_oneof![
        4 => (0..3usize, 1..5u64).prop_map(|(client, lease)| Step::Take { client, lease }),
        2 => (0..3usize, 1..5u64).prop_map(|(client, lease)| Step::Renew { client, lease }),
        3 => (0..3usize).prop_map(|client| Step::Leave { client }),
        2 => (1..4u32).prop_map(Step::Pass),
    ];
    prop::collection::vec((step, any::<bool>()), 1..60)
}

/// The lock's holder, and the unit at which its lease ends.
type Holder = Option<(usize, u64)>;

fn check(world: &mut World, name: &str, steps: Vec<(Step, bool)>) {
    let mut now: u64 = 0;
    let mut holder: Holder = None;
    let mut last_token: u64 = 0;
    let call = |script, client: &usize| {
        let keys = ["", ":token", ":held", ":line"].map(|kind| format!("{name}{kind}"));
        keys.into_iter().fold(Call::new(script), Call::key).arg(client)
    };
    for (step, repeated) in steps {
        holder = holder.filter(|(_, until)| *until > now);
        match &step {
            Step::Take { client, lease } => {
                let call = call(&LOCK_TAKE, client).arg(lease_ms(*lease)).arg(lease_ms(1000));
                let (first, second) = world.run(&call, repeated);
                if holder.is_none_or(|(other, _)| other == *client) {
                    let token: u64 = first[1].parse().unwrap();
                    assert_eq!(first[0], "1");
                    assert!(if holder.is_none() {
                        token > last_token
                    } else {
                        token == last_token
                    });
                    assert!(
                        second.is_none_or(|second| second == first),
                        "a repeated grant differs"
                    );
                    holder = Some((*client, now + lease));
                    last_token = token;
                } else {
                    assert_eq!(first[0], "0");
                }
            }
            Step::Renew { client, lease } => {
                let call = call(&LOCK_RENEW, client).arg(lease_ms(*lease)).arg(lease_ms(1000));
                let is_holder = holder.is_some_and(|(holder, _)| holder == *client);
                let expected = vec![if is_holder { "1" } else { "0" }.to_owned()];
                let (first, second) = world.run(&call, repeated);
                assert_eq!((&first, second.as_ref().unwrap_or(&first)), (&expected, &expected));
                if is_holder {
                    holder = Some((*client, now + lease));
                }
            }
            Step::Leave { client } => {
                let call = call(&LOCK_LEAVE, client).arg("channel").arg("PUBLISH").arg("line");
                let (first, second) = world.run(&call, repeated);
                let gone = vec!["0".to_owned(), last_token.to_string()];
                if holder.is_some_and(|(holder, _)| holder == *client) {
                    assert_eq!(first, ["1"]);
                    holder = None;
                } else {
                    assert_eq!(first, gone);
                }
                // The token says that no other holder came in between.
                assert!(second.is_none_or(|second| second == gone));
            }
            Step::Pass(units) => {
                world.pass(*units);
                now += u64::from(*units);
            }
        }
        holder = holder.filter(|(_, until)| *until > now);
        let holders = world.client.shown(&format!("HKEYS {name}"));
        match holder {
            None => assert_eq!(holders, "[]", "after {step:?}"),
            Some((client, until)) => {
                assert_eq!(holders, format!("[\"{client}\"]"), "after {step:?}");
                let left = world.client.integer(&format!("PTTL {name}"));
                assert_eq!(left / 1_000_000, (until - now - 1) as i64, "{left} ms after {step:?}");
            }
        }
    }
}

#[test]
fn the_plain_lock_agrees_with_its_model() {
    let world = RefCell::new(World::new());
    let case = Cell::new(0);
    proptest!(config(20), |(steps in steps())| {
        case.set(case.get() + 1);
        check(&mut world.borrow_mut(), &format!("lock{}", case.get()), steps);
    });
}
