//! Decides how far a replica may fall behind, and how much log a group keeps for its members (rule 25 of
//! `docs/internals/sync.md`).
//!
//! The limit is the hard `client-output-buffer-limit` of replicas. In a group, two parts of the log do
//! not count: the uncommitted one, which back-pressure bounds, and one write of any size.
//!
//! With `repl-backpressure-size`, writers wait long before an asynchronous replica reaches that limit.

use std::sync::atomic::Ordering::Relaxed;

use ochre_base::plant;
use ochre_config::Settings;
use ochre_config::special::CLASS_REPLICA;

use super::group;
use crate::engine::Engine;
use crate::session::ReplicaState;
use crate::state::replicas::NO_LIMIT;

/// The group's pin in the log. Clients count up from 0, and slot migrations down from the end.
const PIN: u64 = u64::MAX / 2;
/// The log that is kept for members if replicas have no limit, in bytes.
const RETAINED_MAX: u64 = 256 << 20;

/// The bytes by which a replica may lag; `None` for any number. The backlog costs nothing extra.
fn limit(settings: &Settings) -> Option<u64> {
    let bytes = settings.output_limits[CLASS_REPLICA].hard_bytes;
    (bytes > 0).then(|| bytes.max(settings.backlog_bytes))
}

/// The offset from which the lag of a group's node is measured.
fn group_end(engine: &Engine) -> u64 {
    let leader_term = engine.group.leader_term();
    let end = leader_term.map_or_else(|| engine.log.end(), |it| it.uncommitted_from());
    end.saturating_sub(engine.log.largest_record())
}

/// Whether a replica at `offset` has used up an eighth of the lag that it may have.
pub fn is_falling_behind(engine: &Engine, settings: &Settings, offset: u64) -> bool {
    limit(settings).is_some_and(|limit| engine.log.end().saturating_sub(offset) > limit / 8)
}

/// Whether a replica at `offset` is too far behind. It is then disconnected, and cannot resume there.
pub fn is_too_far_behind(
    engine: &Engine,
    settings: &Settings,
    offset: u64,
    is_in_group: bool,
) -> bool {
    let end = if is_in_group { group_end(engine) } else { engine.log.end() };
    limit(settings).is_some_and(|limit| end.saturating_sub(offset) > limit)
}

/// Moves the offset beyond which writers wait for a replica, after `sent_bytes` have left for it.
/// `stalled_ms` is the time for which it has made no progress on waiting data.
pub fn update_write_limit(
    engine: &Engine,
    settings: &Settings,
    state: &ReplicaState,
    sent_bytes: u64,
    stalled_ms: i64,
) {
    let replica = &state.replica;
    let is_stalled = stalled_ms >= settings.sync_timeout_ms;
    let slows_writers = settings.backpressure_bytes > 0
        && !is_stalled
        && replica.has_applied(0)
        && !(engine.group.is_on() && replica.group_link.is_some());

    // A replica can be far behind after a snapshot or a stall. Writers then get half of its speed.
    let old = replica.write_limit.load(Relaxed);
    let usual = state.offset.saturating_add(settings.backpressure_bytes);
    let new = match old {
        _ if !slows_writers => NO_LIMIT,
        NO_LIMIT => usual.max(engine.log.end()),
        _ => usual.max((old + sent_bytes / 2).min(engine.log.end() + settings.backpressure_bytes)),
    };

    if new == old {
        return;
    }

    replica.write_limit.store(new, Relaxed);
    engine.replicas.update_write_limit();
    group::wake_loops(engine, group::Wake::Waiting);

    if is_stalled {
        let port = replica.port.load(Relaxed);
        engine.host.log(&format!(
            "Replica {}:{port} has made no progress for sync-timeout. Writers no longer wait for it \
             (repl-backpressure-size).",
            replica.ip
        ));
    }
}

/// Keeps the log that a live member lacks, and releases the rest.
pub fn retain_for_members(engine: &Engine) {
    plant!(NoRetention, return);
    let Some(needed) = group::with(engine, |machine| machine.retain_from()) else {
        return engine.log.unpin(PIN);
    };

    let limit = limit(&engine.settings()).unwrap_or(RETAINED_MAX);
    engine.log.pin(PIN, needed.max(group_end(engine).saturating_sub(limit)));
}
