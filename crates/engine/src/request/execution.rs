//! The life of a command, a transaction or a script, from its locks to their release.
//!
//! All three begin an [`Execution`] once they are admitted, may detach their keys when they turn out slow,
//! commit, and end. They differ only in what runs in between.

use ochre_base::token;
use ochre_command::Key;
use ochre_keyspace::admission::Obstacle;
use ochre_keyspace::detach::{Before, DetachedKeys};
use ochre_keyspace::lock::Locked;

use crate::context::Context;
use crate::engine::Engine;
use crate::request::admit::{self, Retry, Scope};
use crate::request::commit::commit;
use crate::worker::{Caller, Worker};

/// The hold of a running command, transaction or script on the data.
#[derive(Debug)]
pub(crate) struct Execution {
    /// The shards, or the private shard while the keys are detached.
    pub(crate) locked: Locked<'static>,
    detached: Option<DetachedKeys<'static>>,
    /// The offset of its reply in the client's output.
    pub(crate) reply_start: usize,
}

impl Execution {
    /// Begins to run under `locked`. With `may_restart`, a command that needs the memory may preempt it
    /// until its first effect.
    #[inline(always)]
    pub(crate) fn begin(cx: &Context<'_>, locked: Locked<'static>, may_restart: bool) -> Self {
        if may_restart {
            token::allow_restart();
        }
        Self { locked, detached: None, reply_start: cx.out.end() }
    }

    /// Begins work that has no reply, and never restarts.
    pub(crate) fn without_client(locked: Locked<'static>) -> Self {
        Self { locked, detached: None, reply_start: 0 }
    }

    /// Takes the locks out, for a handler that borrows them.
    pub(crate) fn lend_locks(&mut self, engine: &'static Engine) -> Locked<'static> {
        std::mem::replace(&mut self.locked, engine.shards.lock_none())
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.detached.is_some()
    }

    /// Announces a slow command, and detaches its keys if that is possible now. `before` is given if
    /// it has written already.
    #[cold]
    pub(crate) fn detach(
        &mut self,
        engine: &'static Engine,
        worker: &Worker,
        keys: &[Key<'_>],
        writes: bool,
        before: Option<&Before>,
    ) {
        let held = self.lend_locks(engine);
        let destinations = if writes { admit::destinations(&held, keys) } else { Vec::new() };
        match held.detach(&admit::with_names(keys, &destinations), &worker.runner, before) {
            Ok(detached) => {
                self.locked = detached.lock();
                self.detached = Some(detached);
            }
            Err(mut held) => {
                if before.is_none() && !held.is_exclusive() {
                    held.note_all_numbers();
                }
                self.locked = held;
            }
        }
    }

    /// Moves detached keys back, and notifies the watchers and waiters of changed ones.
    #[cold]
    pub(crate) fn attach(&mut self, engine: &'static Engine, worker: &mut Worker) {
        let Some(detached) = self.detached.take() else { return };
        let (attached, changes) = detached.attach(self.lend_locks(engine));
        self.locked = attached;
        for (db, name) in &changes {
            worker.with_data(engine, &mut self.locked, Caller::server(*db), |data| {
                data.notify_blocked_and_watching(Key::new(name));
            });
        }
    }

    /// Makes the effects visible. The locks stay.
    #[inline(always)]
    pub(crate) fn commit(&mut self, cx: &mut Context<'_>) {
        if self.is_detached() {
            self.attach(cx.engine, cx.worker);
        }
        commit(cx.engine, cx.worker, &mut self.locked, cx.session.db);
    }

    /// Releases the locks after the commit. If it was preempted, this discards its reply, and it runs
    /// again with `scope` when commands no longer compete for memory.
    #[inline(always)]
    pub(crate) fn end(self, cx: &mut Context<'_>, scope: Scope<'_>) -> Result<(), Retry> {
        let Self { locked, reply_start, .. } = self;
        drop(locked);
        if !token::must_restart() || cx.worker.is_abandoned {
            return Ok(());
        }
        cx.out.retract(reply_start);
        Err(Retry::new(Obstacle::Memory.into(), scope))
    }

    /// Ends a script within a transaction, which goes on with the locks.
    pub(crate) fn hand_back(mut self, cx: &mut Context<'_>) {
        self.attach(cx.engine, cx.worker);
        cx.outer_locks = Some(self.locked);
    }
}
