//! Rate limiters: R8.2.

use std::cell::{Cell, RefCell};

use proptest::prelude::*;

use super::{UNIT, World, config};
use crate::script::{Call, LIMIT_BUCKET, LIMIT_FIXED, LIMIT_LOG, LIMIT_SLIDING, Script};

/// Generates steps, each with a request count and the time units that pass afterwards.
fn steps() -> impl Strategy<Value = Vec<(u64, u32)>> {
    prop::collection::vec((1..5u64, prop_oneof![3 => Just(0u32), 1 => 1..9u32]), 1..50)
}

const LIMIT: u64 = 6;

/// Checks each answer of a limiter against `allows`, which receives the times of the requests
/// accepted so far.
fn check(script: &'static Script, us: u64, allows: impl Fn(&[u64], u64, u64) -> bool) {
    let world = RefCell::new(World::new());
    let case = Cell::new(0);
    proptest!(config(12), |(steps in steps())| {
        case.set(case.get() + 1);
        let (mut now, mut accepted) = (0, Vec::new());
        for (count, pause) in steps {
            let call = Call::new(script).key(format!("limit{}", case.get())).arg(count).arg(us).arg(LIMIT);
            let (answer, _) = world.borrow_mut().run(&call.arg(crate::random::request_id()), false);
            let expected = allows(&accepted, now, count);
            prop_assert_eq!(answer[0] == "1", expected, "{} at {} after {:?}", count, now, accepted);
            if expected {
                accepted.extend((0..count).map(|_| now));
            } else {
                // The retry time is accurate to one unit; real elapsed time may round it up.
                let retry_us: u64 = answer[2].parse().unwrap();
                let units = retry_us.div_ceil(UNIT.as_micros() as u64);
                prop_assert!(allows(&accepted, now + units, count), "{} units are too few", units);
                prop_assert!(units == 0 || !allows(&accepted, now + units - 1, count) || retry_us % 1_000_000_000 < 10_000_000);
            }
            world.borrow().pass(pause);
            now += u64::from(pause);
        }
    });
}

#[test]
fn a_bucket_agrees_with_its_model() {
    let unit_us = UNIT.as_micros() as u64;
    // One token is refilled per unit, up to the bucket's capacity.
    check(&LIMIT_BUCKET, unit_us, |accepted, now, count| {
        let mut missing = 0u64;
        let mut last = 0;
        for at in accepted {
            missing = missing.saturating_sub(at - last) + 1;
            last = *at;
        }
        missing.saturating_sub(now - last) + count <= LIMIT
    });
}

#[test]
fn a_sliding_log_agrees_with_its_model() {
    // The window ends mid-unit, so that no request expires exactly as another arrives.
    let window_us = UNIT.as_micros() as u64 * 9 / 2;
    check(&LIMIT_LOG, window_us, |accepted, now, count| {
        accepted.iter().filter(|at| now - **at < 5).count() as u64 + count <= LIMIT
    });
}

#[test]
fn a_window_agrees_with_its_model() {
    let window_us = UNIT.as_micros() as u64 * 9 / 2;
    check(&LIMIT_FIXED, window_us, |accepted, now, count| {
        // The window begins with the first request after the last one has ended.
        let mut start = None;
        let mut used = 0;
        for at in accepted {
            if start.is_none_or(|start| at - start >= 5) {
                start = Some(*at);
                used = 0;
            }
            used += 1;
        }
        let is_over = start.is_none_or(|start| now - start >= 5);
        if is_over { count <= LIMIT } else { used + count <= LIMIT }
    });
}

/// The estimate from two counters stays near the exact count: it never lets more than the limit through in
/// one of its own windows.
#[test]
fn a_sliding_counter_keeps_the_limit_in_its_windows() {
    let mut world = World::new();
    let window_us = UNIT.as_micros() as u64;
    let mut allowed = Vec::new();
    for _ in 0..200 {
        let call = Call::new(&LIMIT_SLIDING).key("sliding").arg(1).arg(window_us).arg(LIMIT);
        let (answer, _) = world.run(&call, false);
        let now_us: u64 =
            world.client.shown("TIME").chars().filter(char::is_ascii_digit).collect::<String>()
                [..10]
                .parse::<u64>()
                .unwrap()
                * 1_000_000;
        if answer[0] == "1" {
            allowed.push(now_us / window_us);
        }
        world.server.advance(UNIT / 20);
    }
    let most = allowed.chunk_by(|a, b| a == b).map(<[u64]>::len).max();
    assert!(most <= Some(LIMIT as usize), "{most:?} in one window");
    // Over ten windows nearly the whole quota is used.
    assert!(allowed.len() as u64 >= 7 * LIMIT, "{} allowed", allowed.len());
}
