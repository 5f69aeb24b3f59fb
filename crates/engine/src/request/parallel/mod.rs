//! Parallel apply: runs the primary's stream, or an AOF, on several threads.
//!
//! ```text
//! input ──> window ──> lane 0, on this thread ──> join ──> log, pushes
//!                  └─> lane 1, lane 2, ...    ──┘
//! ```
//!
//! A **window** is a run of writes to named keys (`window`). Writes that share a key go to the same
//! **lane** (`lane`), in their order. All others commute, so the result is that of the stream.
//! Any other command ends the window, and runs on this thread as usual.
//!
//! **Others see only prefixes (I9, I10, I31).** A window is one exclusive command, whose lanes run on
//! its behalf. So clients, snapshot cuts, barriers, a promotion and a shutdown come before or after it.
//! The commit appends the window's bytes to the log, and then releases the lanes' pushes in the stream's order.
//!
//! **A window never waits.** If a slow command runs, memory is critical, or a client has waited twice, its commands run
//! on this thread alone, beside the clients. So they do if they write a key that a client is blocked on, or a cold one.
//!
//! **Only if it pays.** A lane gets a copy of its commands, and the window waits for the last lane. With large
//! values or without a free core, that takes longer than this thread alone would. So each window is timed.
//!
//! **Failure.** A command that fails in a lane is a divergence at the window's first offset, so
//! nothing of the window is acknowledged. The lanes still finish, so that data and log agree.
//!
//! Memory: a few times [`WINDOW_BYTES`]. Lane threads start on demand, and sleep between windows.

mod lane;
#[cfg(test)]
mod tests;
mod window;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use ochre_base::ledger::{self, Response};
use ochre_base::slot::hash_key;
use ochre_keyspace::lock::Locked;
use ochre_resp::Parser;

use self::lane::Lanes;
use self::window::{Scanner, Window};
use crate::context::Context;
use crate::engine::Engine;
use crate::request::admit::{self, Scope};
use crate::request::batch::{Processed, must_stop, process};
use crate::request::commit::commit;
use crate::request::replayed;
use crate::state::clients::ClientInfo;
use crate::state::pause::Pause;
use crate::worker::Source;

/// The size at which a window ends, in bytes: about a millisecond of small writes.
pub const WINDOW_BYTES: usize = 256 << 10;
/// The smallest window that is worth waking threads for, in bytes.
const WINDOW_BYTES_MIN: usize = 32 << 10;
/// Maximum number of lanes. With more, routing is the limit.
const LANES_MAX: usize = 16;
/// Number of large inputs that are not scanned, after one that had no work for the lanes. A scan adds
/// up to a third to the cost of the commands.
const BACKOFF_INPUTS: u32 = 8;
/// The most inputs that are not scanned. The number doubles with each window in a row that has not paid.
const BACKOFF_INPUTS_MAX: u32 = 256;

/// The lanes of one stream of commands.
#[derive(Debug)]
pub(crate) struct ParallelApply {
    lanes: Lanes,
    /// Number of large inputs to run without a scan.
    backoff: u32,
    /// The backoff after the last window; 0 if that has paid.
    penalty: u32,
}

impl ParallelApply {
    /// Prepares to apply a stream on up to `threads` threads, including the caller's.
    pub(crate) fn new(threads: usize) -> Self {
        Self { lanes: Lanes::new(threads.clamp(1, LANES_MAX)), backoff: 0, penalty: 0 }
    }

    /// Like [`process`], but uses the lanes if `input` is large enough to show a lag.
    pub(crate) fn process(
        &mut self,
        cx: &mut Context<'_>,
        parser: &mut Parser,
        input: &mut [u8],
    ) -> Processed {
        let is_forced = cx.runtime().settings.io_threads_shuffle;
        let is_lagging = input.len() >= WINDOW_BYTES / 2;
        if self.lanes.count() == 1 || !(is_lagging || is_forced) {
            return run_here(cx, parser, input, 0);
        }

        if self.backoff > 0 && !is_forced {
            self.backoff -= 1;
            return run_here(cx, parser, input, 0);
        }

        self.backoff = BACKOFF_INPUTS;
        let bytes_min = if is_forced { 1 } else { WINDOW_BYTES_MIN };
        let mut scanner =
            Scanner::new(cx.engine.registry, cx.runtime().databases, cx.session.multi.is_some());
        let mut consumed = 0;

        while let Some(window) = scanner.next_window(input, bytes_min) {
            let range = window.range();
            if consumed < range.start {
                let done = run_here(cx, parser, &mut input[..range.start], consumed);
                if done.broken || must_stop(cx.session) {
                    return done;
                }
                consumed = done.consumed;
            }

            // A window that cannot run now stays in the input, for this thread.
            if consumed == range.start && self.try_window(cx, window, input) {
                *parser = Parser::new();
                consumed = range.end;
            }
            if must_stop(cx.session) {
                return Processed { consumed, ..Processed::default() };
            }
            if self.penalty > 0 && self.backoff == self.penalty && !is_forced {
                break;
            }
        }

        run_here(cx, parser, input, consumed)
    }

    /// Applies a window. Returns false if it has done nothing.
    fn try_window(&mut self, cx: &mut Context<'_>, window: &mut Window, input: &[u8]) -> bool {
        let began_ns = cx.engine.host.ticks_ns();
        // The routing comes first, because clients may run meanwhile.
        let is_routed = cx.session.multi.is_none()
            && cx.session.claim.is_none()
            && !ledger::calls_for(Response::HoldWrites)
            && cx.session.db < cx.runtime().databases
            && !(cx.worker.source == Source::Primary && has_cold_key(cx.engine, window))
            && self.lanes.route(cx, window, input);
        if !is_routed {
            return false;
        }

        self.backoff = 0;
        let Some(mut locked) = admit_window(cx, window) else {
            cx.worker.runner.leave();
            return false;
        };

        let horizon = cx.engine.channels.newest();
        let alone_ns = self.lanes.run(cx.engine);
        let has_paid = cx.engine.host.ticks_ns() - began_ns <= alone_ns;
        self.penalty = if has_paid { 0 } else { (2 * self.penalty).clamp(1, BACKOFF_INPUTS_MAX) };
        self.backoff = self.penalty;

        cx.session.select(window.last_db().unwrap_or(cx.session.db));
        replayed::begin(cx, None, &input[window.range()]);
        self.commit(cx, &mut locked, horizon);
        drop(locked);
        cx.worker.runner.leave();

        count(cx, window.commands());
        true
    }

    /// Logs the window, and then releases its pushes. `horizon` is the newest subscription before it.
    fn commit(&mut self, cx: &mut Context<'_>, locked: &mut Locked<'static>, horizon: u64) {
        let outcome = self.lanes.take_outcome();
        let db = cx.session.db;
        cx.worker.work.writer = cx.session.id();
        commit(cx.engine, cx.worker, locked, db);

        for (_, mut pushes) in outcome.deferred {
            // A later subscriber would get the messages of some lanes, and miss those of others.
            for (own_horizon, _) in &mut pushes.notices {
                *own_horizon = horizon.min(*own_horizon);
            }
            cx.worker.work.pushes = Some(pushes);
            commit(cx.engine, cx.worker, locked, db);
        }

        cx.session.close_after_reply = outcome.refusal.is_some();
        let own = &mut cx.worker.replay_outcome;
        own.refusal = outcome.refusal.map(|(index, text)| (own.count + index, text));
    }
}

/// Runs the commands from the offset `start` on, on this thread. The result counts from offset 0.
fn run_here(
    cx: &mut Context<'_>,
    parser: &mut Parser,
    input: &mut [u8],
    start: usize,
) -> Processed {
    let done = process(cx.engine, cx.worker, cx.session, parser, &mut input[start..], cx.out);
    Processed { consumed: start + done.consumed, ..done }
}

/// Takes exclusive mode for a window, if it can run now.
fn admit_window(cx: &mut Context<'_>, window: &Window) -> Option<Locked<'static>> {
    cx.worker.enter(cx.engine);
    if cx.engine.pause(cx.worker.now.steady_ms) != Pause::Off {
        return None;
    }

    let locked = admit::command(cx, Scope::Exclusive).ok()?;
    (!writes_awaited_key(cx.engine, window)).then_some(locked)
}

/// Whether a client is blocked on one of a window's keys. It must be served by the first write, and
/// from a prefix: the next one may delete what it waits for.
fn writes_awaited_key(engine: &Engine, window: &Window) -> bool {
    if engine.blocked_clients() == 0 {
        return false;
    }

    let mut awaited = BTreeSet::new();
    for id in engine.shards.ids() {
        engine.shards.visit(id, |shard| awaited.extend(shard.awaited_names().map(hash_key)));
    }
    window.keys().any(|hash| awaited.contains(&hash))
}

/// Whether a window may have to read the disk. In exclusive mode, all clients would wait for that.
fn has_cold_key(engine: &Engine, window: &Window) -> bool {
    let shards = &engine.shards;
    let is_cold = |hash| {
        shards.read_soon(shards.of(hash), |shard| shard.dbs().any(|(_, db)| db.is_cold(hash)))
    };
    shards.cold.store().is_some() && window.keys().any(|hash| is_cold(hash) == Some(true))
}

fn count(cx: &mut Context<'_>, commands: usize) {
    cx.worker.replay_outcome.count += commands;
    ClientInfo::add(&cx.session.info.commands, commands as u64);

    let total = &cx.engine.replicas.applied_in_parallel;
    if cx.worker.source == Source::Primary && total.fetch_add(commands as u64, Relaxed) == 0 {
        cx.engine.host.log("This replica applies the stream on several threads while it lags.");
    }
}
