//! The context of a command: the engine, the worker, the session and the output.

use ochre_command::Result;
use ochre_keyspace::lock::{Locked, ShardId};
use ochre_keyspace::shard::Shard;
use ochre_resp::{Output, Reply};

use crate::engine::Engine;
use crate::session::Session;
use crate::state::config::RuntimeConfig;
use crate::state::registry::Row;
use crate::worker::Worker;

/// The handler of a session command. It gets the arguments, name first, and the command table
/// entry.
pub type SessionFn = fn(&mut Context<'_>, &[&[u8]], &Row) -> Result;

/// The context of one command.
#[derive(Debug)]
pub struct Context<'t> {
    /// The shared engine.
    pub engine: &'static Engine,
    /// The worker's private state.
    pub worker: &'t mut Box<Worker>,
    /// The client's session.
    pub session: &'t mut Box<Session>,
    /// The client's output buffer.
    pub out: &'t mut Output,
    /// The locks of the transaction in progress, while a session command runs in it.
    pub outer_locks: Option<Locked<'static>>,
}

impl Context<'_> {
    /// Runs `visit` on every shard, one after another: under the locks of the transaction in
    /// progress when there is one, else under each shard's own.
    pub fn each_shard(&mut self, mut visit: impl FnMut(&mut Shard)) {
        match &mut self.outer_locks {
            Some(locked) if locked.holds_all() => locked.each_mut().for_each(visit),
            _ => {
                for id in 0..self.engine.shards.count() {
                    self.engine.shards.visit(id as ShardId, &mut visit);
                }
            }
        }
    }

    /// Adds a command that changes no data, such as PUBLISH, to the effects.
    pub(crate) fn log_message(&mut self, args: &[&[u8]]) {
        if self.engine.log.is_on() {
            self.worker.work.effects.push_message(self.session.db, args.iter());
        }
    }

    /// Adds a session command to the effects that are logged at the commit.
    pub(crate) fn log_command(&mut self, args: &[&[u8]]) {
        if self.engine.log.is_on() {
            self.worker.work.effects.push(self.session.db, args.iter());
        }
    }

    /// Returns the reply writer for the running command.
    #[inline]
    pub fn reply(&mut self) -> Reply<'_> {
        self.out.reply(self.session.protocol)
    }

    /// Returns the worker's copy of the runtime configuration.
    pub fn runtime(&self) -> &RuntimeConfig {
        &self.worker.runtime
    }
}
