//! The context of a command: the engine, the worker, the session and the output.

use std::sync::atomic::Ordering;

use ochre_command::spec::Flags;
use ochre_command::{ReplyError, Result};
use ochre_keyspace::lock::{Locked, ShardId};
use ochre_keyspace::shard::Shard;
use ochre_resp::{Output, Reply};

use crate::engine::Engine;
use crate::session::{Session, WaitingCall};
use crate::state::clients::ClientInfo;
use crate::state::config::RuntimeConfig;
use crate::state::registry::Row;
use crate::worker::Worker;

/// The handler of a session command. It gets the arguments, name first, and the resolved row.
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
    pub held: Option<Locked<'static>>,
}

impl Context<'_> {
    /// Runs `visit` on every shard, one after another: under the locks of the transaction in
    /// progress when there is one, else under each shard's own.
    pub fn each_shard(&mut self, mut visit: impl FnMut(&mut Shard)) {
        match &mut self.held {
            Some(locked) if locked.holds_all() => locked.each_mut().for_each(visit),
            _ => {
                for id in 0..self.engine.shards.count() {
                    self.engine.shards.visit(id as ShardId, &mut visit);
                }
            }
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
        Reply::new(self.out.buffer(), self.session.protocol)
    }

    /// Returns the worker's copy of the runtime configuration.
    pub fn runtime(&self) -> &RuntimeConfig {
        &self.worker.runtime
    }

    /// Records a call that ran, with its time and the bytes of its reply.
    // HOT PATH: a call below all log thresholds costs three comparisons.
    #[inline]
    pub(crate) fn count_call(&mut self, row: &Row, args: &[&[u8]], time_ns: u64, replied: usize) {
        self.worker.calls.push((row.counts_as, time_ns));
        let (runtime, request) =
            (&self.worker.runtime, crate::actions::slowlog::request_bytes(args));
        if time_ns >= runtime.notable_ns || request.max(replied) as u64 >= runtime.notable_bytes {
            self.consider_call(row, args, time_ns, replied);
        }
        if self.engine.hotkeys.is_active() {
            crate::commands::hotkeys::note(self, row, args, time_ns, replied);
        }
    }

    /// Passes a call to the latency monitor and the command logs.
    #[cold]
    fn consider_call(&self, row: &Row, args: &[&[u8]], time_ns: u64, replied: usize) {
        let threshold_ms = self.worker.runtime.settings.latency_monitor_threshold_ms;
        if threshold_ms > 0 && time_ns >= threshold_ms.saturating_mul(1_000_000) {
            self.note_latency(row, time_ns);
        }
        crate::actions::slowlog::consider(self, row, args, time_ns, replied);
    }

    /// Records a call that blocked. The command logs get it when it unblocks.
    pub(crate) fn count_waiting(&mut self, row: &Row, args: &[&[u8]], time_ns: u64) {
        self.worker.calls.push((row.counts_as, time_ns));
        if self.engine.hotkeys.is_active() {
            crate::commands::hotkeys::note(self, row, args, time_ns, 0);
        }
        if self.worker.runtime.notable_bytes < u64::MAX || self.worker.runtime.slow_ns.is_some() {
            let args = args.iter().map(|arg| arg.to_vec()).collect();
            self.session.waiting_call = Some(WaitingCall { args, time_ns });
        }
    }

    /// Records a call for the latency monitor.
    #[cold]
    fn note_latency(&self, row: &Row, time_ns: u64) {
        let fast = row.spec.flags.contains(Flags::FAST);
        let event = if fast { "fast-command" } else { "command" };
        let now = self.worker.now.unix_ms / 1000;
        self.engine.latency(|monitor| monitor.add(event, now, time_ns / 1_000_000));
    }

    /// Records an error reply.
    #[cold]
    pub(crate) fn count_error(&mut self, row: Option<&Row>, rejected: bool, error: &ReplyError) {
        self.worker.errors.push((row.map(|row| row.counts_as), rejected, error.code().to_owned()));
    }

    /// Counts a failed call whose error was already counted for a command inside the script.
    #[cold]
    pub(crate) fn count_failure(&mut self, row: &Row) {
        self.worker.errors.push((Some(row.counts_as), false, String::new()));
    }

    /// Records a protocol error.
    #[cold]
    pub(crate) fn count_protocol_error(&mut self) {
        self.worker.errors.push((None, true, "ERR".to_owned()));
    }

    /// Flushes buffered counts to the client's and the event loop's statistics.
    pub(crate) fn flush_counts(&mut self) {
        self.count_for_client();
        self.worker.flush_counts(self.engine);
    }

    /// Flushes buffered counts to the client's statistics.
    pub(crate) fn count_for_client(&mut self) {
        let worker = &mut *self.worker;
        let (info, calls) = (&self.session.info, &worker.calls[worker.calls_attributed..]);
        if let Some((row, _)) = calls.last() {
            info.last_row.store(row + 1, Ordering::Relaxed);
            info.last_seen.store(worker.now.unix_ms / 1000, Ordering::Relaxed);
            ClientInfo::add(&info.commands, calls.len() as u64);
        }
        worker.calls_attributed = worker.calls.len();
    }
}
