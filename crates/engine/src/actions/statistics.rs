//! Counts a client's calls and errors, and passes them to the command logs and monitors.

use std::sync::atomic::Ordering;

use ochre_base::ledger::Held;
use ochre_base::memory::occupied;
use ochre_command::ReplyError;
use ochre_command::spec::Flags;

use crate::actions::{hotkeys, slowlog};
use crate::context::Context;
use crate::session::WaitingCall;
use crate::state::clients::ClientInfo;
use crate::state::registry::Row;
use crate::worker::{FailedCall, Source};

impl Context<'_> {
    /// Records a call that ran, with its time and the bytes of its reply.
    // HOT PATH: a call below all log thresholds costs three comparisons.
    #[inline]
    pub(crate) fn count_call(&mut self, row: &Row, args: &[&[u8]], time_ns: u64, replied: usize) {
        self.worker.calls.push((row.counts_as, time_ns));
        let runtime = &self.worker.runtime;
        let request = slowlog::request_bytes(args);
        if time_ns >= runtime.notable_ns || request.max(replied) as u64 >= runtime.notable_bytes {
            self.consider_call(row, args, time_ns, replied);
        }
        if self.engine.hotkeys.is_active() && self.worker.source != Source::File {
            hotkeys::note(self, row, args, time_ns, replied);
        }
    }

    /// Passes a call to the latency monitor and the command logs, unless it comes from a file.
    #[cold]
    fn consider_call(&self, row: &Row, args: &[&[u8]], time_ns: u64, replied: usize) {
        if self.worker.source == Source::File {
            return;
        }
        let threshold_ms = self.worker.runtime.settings.latency_monitor_threshold_ms;
        if threshold_ms > 0 && time_ns >= threshold_ms.saturating_mul(1_000_000) {
            self.note_latency(row, time_ns);
        }
        slowlog::consider(self, row, args, time_ns, replied);
    }

    /// Records a call that blocked. The command logs get it when it unblocks.
    pub(crate) fn count_waiting(&mut self, row: &Row, args: &[&[u8]], time_ns: u64) {
        self.worker.calls.push((row.counts_as, time_ns));
        if self.engine.hotkeys.is_active() {
            hotkeys::note(self, row, args, time_ns, 0);
        }
        if self.worker.runtime.notable_bytes < u64::MAX || self.worker.runtime.slow_ns.is_some() {
            let sizes = args.iter().map(|arg| occupied(arg.len()) + size_of::<Vec<u8>>());
            let size = Held::new(sizes.sum());
            let args = args.iter().map(|arg| arg.to_vec()).collect();
            self.session.waiting_call = Some(WaitingCall { args, time_ns, size });
        }
    }

    /// Records a call for the latency monitor.
    #[cold]
    fn note_latency(&self, row: &Row, time_ns: u64) {
        let fast = row.spec.flags.contains(Flags::FAST);
        let event = if fast { "fast-command" } else { "command" };
        let now = self.worker.now.unix_ms.seconds();
        self.engine.latency(|monitor| monitor.add(event, now, time_ns / 1_000_000));
    }

    /// Records an error reply.
    #[cold]
    pub(crate) fn count_error(&mut self, row: Option<&Row>, rejected: bool, error: &ReplyError) {
        // A preempted command runs again, so its client sees no error.
        if ochre_base::token::must_restart() {
            return;
        }

        self.worker.errors.push(FailedCall {
            row: row.map(|row| row.counts_as),
            rejected,
            code: error.code().to_owned(),
        });
    }

    /// Counts a failed call whose error was already counted for a command inside the script.
    #[cold]
    pub(crate) fn count_failure(&mut self, row: &Row) {
        self.worker.errors.push(FailedCall {
            row: Some(row.counts_as),
            rejected: false,
            code: String::new(),
        });
    }

    /// Records a protocol error.
    #[cold]
    pub(crate) fn count_protocol_error(&mut self) {
        self.worker.errors.push(FailedCall { row: None, rejected: true, code: "ERR".to_owned() });
    }

    /// Flushes buffered counts to the client's and the event loop's statistics.
    pub(crate) fn flush_counts(&mut self) {
        self.count_for_client();
        self.worker.flush_counts(self.engine);
    }

    /// Flushes buffered counts to the client's statistics.
    pub(crate) fn count_for_client(&mut self) {
        let worker = &mut *self.worker;
        let info = &self.session.info;
        let calls = &worker.calls[worker.calls_attributed..];
        if let Some((row, _)) = calls.last() {
            info.last_row.store(row + 1, Ordering::Relaxed);
            info.last_seen.store(worker.now.steady_ms.second(), Ordering::Relaxed);
            ClientInfo::add(&info.commands, calls.len() as u64);
        }
        worker.calls_attributed = worker.calls.len();
    }
}
