//! Watches the time of a script: makes it slow and then busy, and tells when it was killed.
//!
//! The interpreter's interrupt asks the watch between commands. A long read asks it through its token.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::clock::Ticks;
use ochre_base::token::{Stop, Watch};

use crate::engine::Engine;
use crate::request::detach::SLOW_NS;
use crate::state::mailbox::Message;
use crate::state::scripts::{Kind, Slow};

#[derive(Debug)]
pub(super) struct ScriptWatch {
    pub(super) engine: &'static Engine,
    pub(super) slow: Arc<Slow>,
    /// `busy-reply-threshold`; 0 for never.
    pub(super) threshold_ms: u64,
}

impl ScriptWatch {
    /// Updates the script's state for this time. Returns the reason to stop it, if there is one.
    pub(super) fn poll_at(&self, now_ns: Ticks) -> Option<Stop> {
        let Self { engine, slow, threshold_ms } = self;
        let elapsed_ns = now_ns - slow.since_ns;
        if elapsed_ns >= SLOW_NS && !slow.is_listed.swap(true, Ordering::Relaxed) {
            self.become_slow();
        }
        let elapsed_ms = elapsed_ns / 1_000_000;
        let is_overdue = *threshold_ms > 0 && elapsed_ms >= *threshold_ms;
        if is_overdue && !slow.is_busy.load(Ordering::Relaxed) {
            self.become_busy(elapsed_ms);
        }
        if engine.is_stopping() {
            return Some(Stop::Shutdown);
        }
        slow.is_killed().then_some(Stop::Abandoned)
    }

    #[cold]
    fn become_slow(&self) {
        let Self { engine, slow, .. } = self;
        if engine.scripts.add_slow(Arc::clone(slow)) {
            engine.shards.raise_version();
            engine.shards.wake_all();
        }
    }

    #[cold]
    fn become_busy(&self, elapsed_ms: u64) {
        let Self { engine, slow, .. } = self;
        engine.scripts.change_slow(|_| slow.is_busy.store(true, Ordering::SeqCst));
        // Commands with a ticket and paused ones get BUSY, as in Redis.
        engine.shards.raise_version();
        engine.shards.wake_all();
        engine.send_to_all(|| Message::Wake);
        let name = String::from_utf8_lossy(&slow.name);
        engine.host.log(&format!(
            "Slow script detected: still in execution after {elapsed_ms} milliseconds. You can try \
             killing the script using the {} command. Script name is: {name}.",
            if slow.kind == Kind::Script { "SCRIPT KILL" } else { "FUNCTION KILL" },
        ));
    }

    /// Removes the script from the list of slow scripts.
    pub(super) fn end(&self) {
        if self.slow.is_listed.load(Ordering::Relaxed) {
            self.engine.scripts.change_slow(|all| all.retain(|it| !Arc::ptr_eq(it, &self.slow)));
        }
    }
}

impl Watch for ScriptWatch {
    fn now_ns(&self) -> Ticks {
        self.engine.host.ticks_ns()
    }

    fn poll(&self, _: u64) -> Option<Stop> {
        self.poll_at(self.now_ns())
    }
}
