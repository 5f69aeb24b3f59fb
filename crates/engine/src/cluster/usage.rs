//! CPU time and network bytes per slot, for CLUSTER SLOT-STATS.
//!
//! With `cluster-slot-stats-enabled no`, a command costs one branch. Otherwise each event loop
//! updates its own counters, under a lock that other threads take only to read or reset them.
//!
//! A command is attributed to the slot of its keys or shard channel. Commands in a transaction
//! count individually, excluding MULTI and EXEC. A script counts as one command. Replication and
//! bus traffic is not counted.
//!
//! Memory: 384 KB per event loop, allocated on first use.
//!
//! Source: documentation of CLUSTER SLOT-STATS of Valkey 8.0; numbers of valkey-server 9.1.2.

use ochre_base::slot::slot_of;
use ochre_command::keys::each_key;

use crate::actions::hotkeys::request_bytes;
use crate::context::Context;
use crate::state::registry::Row;
use crate::state::slot_stats::Use;

impl Context<'_> {
    /// Adds a call to its slot's usage, if slot statistics are enabled.
    // HOT PATH: one branch while disabled.
    #[inline]
    pub(crate) fn count_for_slot(&self, row: &Row, args: &[&[u8]], time_ns: u64, replied: usize) {
        if self.worker.runtime.settings.cluster.slot_stats {
            add_call(self, row, args, time_ns, replied);
        }
    }
}

#[cold]
fn add_call(cx: &Context<'_>, row: &Row, args: &[&[u8]], time_ns: u64, replied: usize) {
    let mut slot = None;
    each_key(&row.spec, args, |at, _| {
        slot.get_or_insert_with(|| slot_of(args[at]));
    });
    let Some(slot) = slot.filter(|_| cx.engine.cluster.is_on()) else { return };
    let used =
        Use { cpu_ns: time_ns, bytes_in: request_bytes(args) as u64, bytes_out: replied as u64 };
    cx.engine.cluster.usage.add(cx.worker.index, slot, used);
}
