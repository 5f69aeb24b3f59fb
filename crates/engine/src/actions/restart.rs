//! Restart protection: a primary that has started with less data than a replica gives way to it.
//!
//! A replica presents its lineage with PSYNC. It is **ahead** if it has all that the primary has
//! loaded, and more. The primary may have taken writes since, which a failover would lose. So then
//! the start must be recent, and those writes fewer than the ones that the failover saves.
//!
//! If a replica is ahead and could be elected, the primary **yields**: it refuses writes and replicas
//! until it is made a replica, at most for [`YIELD_MS`]. It does that once in its life.

use std::sync::atomic::Ordering;

use ochre_base::clock::SteadyTime;
use ochre_base::plant;
use ochre_base::trace::{self, Trace};
use ochre_keyspace::log::Effects;
use ochre_observe::events::{Kind, Who};
use ochre_observe::phrase;
use ochre_replication::lineage::{Lineage, Point, Relation};

use super::history;
use crate::actions::survey::{Reach, survey};
use crate::engine::Engine;
use crate::state::history::{Descent, SafetyCopyFile, Start};

/// The longest wait for a failover, in milliseconds.
pub const YIELD_MS: i64 = 30_000;
/// Time after startup in which a failover may discard the primary's new writes, in milliseconds.
const RECENT_MS: i64 = 60_000;

/// Records the data that this process has loaded. No client has written yet.
pub fn note_start(engine: &Engine) {
    if engine.primary_link.is_on() || engine.group.has_group_data() {
        return;
    }
    let at_ms = engine.host.now().steady_ms;
    let mut descent = history::descent(engine);
    let loaded = descent.lineage.clone();
    let offset = engine.log.end();
    descent.start = Some(Start {
        loaded,
        offset,
        at_ms,
        cleared_offset: offset,
        yielded_volume: None,
        found_lacking_ms: None,
    });
}

/// Records deletions of expired data that are about to be logged. A successor makes the same
/// deletions, so they are no reason against a failover.
pub fn note_expiry(engine: &Engine, deletions: &Effects) {
    engine.history.expiry_bytes.fetch_add(deletions.bytes() as u64, Ordering::Relaxed);
}

/// Compares a replica's data with this primary's. If the replica is ahead, the primary may refuse
/// writes and wait for a failover. `keeps_data` means that the replica would wait for that failover.
pub(crate) fn compare_with_replica(
    engine: &Engine,
    replica: &Lineage,
    keeps_data: bool,
    now_ms: SteadyTime,
) -> Relation {
    let mut descent = history::descent(engine);
    let Descent { lineage, start, .. } = &mut *descent;
    let relation = replica.compare(lineage);
    let Some(start) = start else { return relation };

    let until_ms = &engine.history.yields_until_ms;
    let expiry_bytes = engine.history.expiry_bytes.load(Ordering::Relaxed);
    let own_volume = lineage.volume().saturating_sub(expiry_bytes);
    let is_worth_it = match start.yielded_volume {
        // Reads still delete expired keys during the wait. That must not change the verdict.
        Some(volume) if now_ms < until_ms.load(Ordering::Acquire) => replica.volume() > volume,
        _ => now_ms - start.at_ms < RECENT_MS && replica.volume() > own_volume,
    };

    let was_ahead = replica.compare(&start.loaded) == Relation::Ahead;
    let mut is_ahead = match relation {
        Relation::Behind => false,
        Relation::Ahead => true,
        Relation::Unknown => is_worth_it && was_ahead,
    };
    let is_outweighed = was_ahead && !is_ahead && relation == Relation::Unknown;

    // A replica that has followed this process, or that comes long after the start, has writes of its own.
    let mut ids = replica.ancestors.iter().chain([&replica.current]);
    let has_followed = ids.any(|it| it.id == lineage.current.id);
    let is_recent = now_ms - start.at_ms < RECENT_MS;
    let is_lacking = !has_followed && (is_ahead || (is_outweighed && is_recent));
    if is_lacking {
        start.found_lacking_ms = Some(now_ms);
    }

    plant!(AlwaysAhead, is_ahead = true);
    if is_ahead && keeps_data && until_ms.load(Ordering::Acquire) == SteadyTime::ZERO {
        until_ms.store(now_ms + YIELD_MS, Ordering::Release);
        start.yielded_volume = Some(own_volume);
        drop(descent);
        // Batches that are running read the gate again.
        engine.shards.raise_version();
        engine.host.log(&format!(
            "This primary has restarted without writes that a replica has. It refuses writes until a \
             replica takes over, at most for {} seconds. 'CONFIG SET restart-protection no' ends that.",
            YIELD_MS / 1000
        ));
        trace::emit(|| Trace::PrimaryYields);
    } else if let Point::Logged(offset) = replica.current.end {
        start.cleared_offset = start.cleared_offset.max(offset);
        drop(descent);
        if is_lacking && !keeps_data {
            engine.host.log(
                "A replica has writes that this primary has restarted without. It drops them when it \
                 synchronizes, and keeps a copy if it is Ochre.",
            );
        } else if is_outweighed && keeps_data {
            engine.host.log(
                "A replica has writes that this primary has restarted without. No failover follows, \
                 because it would lose the writes since the start, and those weigh more.",
            );
            trace::emit(|| Trace::PrimaryStays);
        }
    }

    if is_ahead { Relation::Ahead } else { relation }
}

/// Whether this primary waits for a replica to take over.
#[inline]
pub fn is_yielding(engine: &Engine, now_ms: SteadyTime) -> bool {
    now_ms < engine.history.yields_until_ms.load(Ordering::Acquire)
        && engine.settings().restart_protection
}

/// The offset that a successor must have reached; `None` unless this primary yields.
///
/// It is the offset at the start. The log has grown since, if only by expired keys, but under a
/// replication ID that no replica which is ahead knows.
pub(crate) fn yielded_offset(engine: &Engine, now_ms: SteadyTime) -> Option<u64> {
    let offset = engine.history.descent.lock().start.as_ref()?.offset;
    is_yielding(engine, now_ms).then_some(offset)
}

/// The steady millisecond at which a replica last had writes that this primary has restarted without.
pub(crate) fn found_lacking_ms(engine: &Engine) -> Option<SteadyTime> {
    engine.history.descent.lock().start.as_ref()?.found_lacking_ms
}

/// The offset up to which a replica does not count as ahead of this restarted primary; `None` if no
/// replica can be ahead.
pub(crate) fn cleared_offset(engine: &Engine) -> Option<u64> {
    let offset = engine.history.descent.lock().start.as_ref()?.cleared_offset;
    engine.settings().restart_protection.then_some(offset)
}

/// Reports the file that keeps the data from before a full synchronization: in the event list, in
/// INFO and to the doctor. `unix_s` is the time of the copy.
pub fn note_copy(engine: &Engine, file: String, unix_s: i64) {
    let text = phrase!("The data before a full synchronization is kept in {0}", file);
    engine.diagnostics.events.lock().add(unix_s, Kind::Replication, text, Who::default());
    let keys = survey(engine, Reach::Within(0)).counts.keys();
    *engine.history.set_aside.lock() = Some(SafetyCopyFile { file, keys, unix_s });
}
