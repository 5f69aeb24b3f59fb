//! The section `Cold`: the values on the disk.

use std::sync::atomic::Ordering::Relaxed;

use ochre_keyspace::cold::Refusal;
use ochre_observe::fields;
use ochre_observe::report::Report;

use super::Observed;

pub(super) fn section(server: &Observed, out: &mut Report) {
    let Some(store) = server.engine.shards.cold.store() else {
        return fields!(out, COLD_STATUS: "off");
    };
    let status = match store.check_room() {
        Ok(()) | Err(Refusal::Busy | Refusal::NoMemory) => "ok",
        Err(Refusal::Full) => "full",
        Err(Refusal::Failing) => "failing",
    };

    let figures = store.figures();
    fields!(out,
        COLD_STATUS: status,
        MAXDISK: server.runtime.settings.maxdisk,
        COLD_KEYS: figures.keys,
        COLD_LIVE_BYTES: figures.live_bytes,
        COLD_LIVE_MAX: figures.live_max,
        COLD_DEAD_BYTES: figures.dead_bytes,
        COLD_FREE_BYTES: figures.free_bytes,
        COLD_HOT_BYTES: server.engine.shards.cold.hot_bytes.load(Relaxed),
        COLD_READS: figures.reads,
        COLD_READ_USEC: figures.read_us,
        COLD_READS_IN_PLACE: figures.reads_in_place,
        COLD_LAST_IN_PLACE: server.engine.diagnostics.last_in_place.lock().as_str(),
        COLD_READ_ERRORS: figures.read_errors,
        COLD_SPILLED_BYTES: figures.spilled_bytes,
        COLD_COMPACTED_BYTES: figures.compacted_bytes,
        COLD_WRITE_WAITS: figures.write_waits,
        COLD_WRITE_ERRORS: figures.write_errors,
    );
}
