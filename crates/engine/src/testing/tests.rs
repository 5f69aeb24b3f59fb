//! A race in the engine that needs no event loop.

use ochre_base::clock::SteadyTime;

use super::Bench;
use crate::actions::failover;
use crate::state::failover::FailoverRequest;
use crate::state::primary_link::Primary;

/// Loop 0 advances a failover while a client on another loop aborts it and starts the next.
#[test]
fn an_aborted_failover_leaves_a_primary_that_accepts_writes() {
    let engine = Bench::new(2).engine;
    let target = Some(Primary { host: "replica".into(), port: 6379 });
    let forced = FailoverRequest { target, force: true, deadline_ms: Some(SteadyTime::ZERO) };
    std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            for round in 0..5000 {
                assert!(failover::begin(engine, &engine.failover.change_role(), forced.clone()));
                for _ in 0..round % 1000 {
                    std::hint::spin_loop();
                }
                assert!(failover::abort(engine));
                assert!(
                    !engine.primary_link.is_on() && !engine.pauses.has_paused_writes(),
                    "{round}"
                );
            }
        });
        while !client.is_finished() {
            failover::tick(engine, SteadyTime::from_millis(1));
        }
    });
}
