//! Guarantees that hold while many clients run at once: linearizability, isolation, progress
//! during slow commands, and robustness against malformed input.

mod active_loops;
mod administration;
mod linearisable;
mod order;
mod scenarios;
mod script_locks;
mod slow;
mod stopping;
mod stress;
mod torture;
mod walks;

/// Fails unless at least two event loops have read requests.
fn assert_several_loops_ran(server: &ochre_testkit::Server) {
    let counts = server.client().info("threads", "io_thread_1");
    assert!(counts.contains("reads=") && !counts.contains("reads=0,"), "loop 1 has {counts}");
}
