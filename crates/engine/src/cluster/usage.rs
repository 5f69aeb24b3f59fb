//! CPU time and network bytes per slot, for CLUSTER SLOT-STATS.
//!
//! With `cluster-slot-stats-enabled no`, a command costs one branch. Otherwise each event loop
//! updates its own counters, under a lock that other threads take only to read or reset them.
//!
//! A command counts for the slot of its keys or shard channel, once it has its reply. A transaction
//! or script counts as a whole, if all its commands are of one slot. The bytes out include the copies
//! for replicas and for the subscribers of a shard channel.
//!
//! Memory: 384 KB per event loop, allocated on first use.
//!
//! Source: documentation of CLUSTER SLOT-STATS of Valkey 8.0; numbers of valkey-server 9.1.2.

use ochre_base::slot::slot_of;
use ochre_command::keys::each_key;

use crate::context::Context;
use crate::state::registry::Row;
use crate::state::slot_stats::OpenCall;

impl Context<'_> {
    /// Whether slot statistics are enabled.
    // HOT PATH: one branch while disabled.
    #[inline]
    pub(crate) fn counts_slots(&self) -> bool {
        self.worker.runtime.settings.cluster.slot_stats
    }

    /// Notes the slots of a command, which may be part of a transaction or script.
    #[cold]
    pub(crate) fn note_slots(&mut self, row: &Row, args: &[&[u8]]) {
        let call = self.session.open_call.get_or_insert_default();
        each_key(&row.spec, args, |at, _| {
            let slot = slot_of(args[at]);
            call.is_cross_slot |= call.slot.replace(slot).is_some_and(|other| other != slot);
        });
    }

    /// Adds CPU time and traffic to the client's current call. Once the call has ended, adds the
    /// totals to its slot's statistics.
    #[cold]
    pub(crate) fn count_for_slot(&mut self, time_ns: u64, bytes_in: usize, bytes_out: usize) {
        let is_queued = self.session.multi.is_some();
        let is_blocked = self.session.blocked().is_some();
        let used = &mut self.session.open_call.get_or_insert_default().used;
        let copies =
            std::mem::take(&mut self.worker.work.logged_bytes) * self.engine.replicas.count();
        used.cpu_ns += if is_queued { 0 } else { time_ns };
        used.bytes_in += bytes_in as u64;
        used.bytes_out += (bytes_out + copies) as u64;
        if is_queued || is_blocked {
            return;
        }
        if let Some(OpenCall { slot: Some(slot), is_cross_slot: false, used }) =
            self.session.open_call.take().as_deref()
            && self.engine.cluster.is_on()
        {
            self.engine.cluster.usage.add(self.worker.index, *slot, *used);
        }
    }
}
