//! Decides how far a replica may fall behind, and how much log a group keeps for its members (rule 25 of
//! `docs/internals/sync.md`).
//!
//! The limit is the hard `client-output-buffer-limit` of replicas. In a group, two parts of the log do
//! not count: the uncommitted one, which back-pressure bounds, and one write of any size.
//!
//! With `repl-backpressure-size`, writers wait long before an asynchronous replica reaches that limit.
//! Without it, a slow replica never delays them. But one event loop sends what all loops write, so the
//! primary itself can be the slow one. Writers therefore stay close to what that loop has sent.
//! While the socket is full, they stay close to its last look instead, because the socket may have room again.

use std::sync::atomic::Ordering::Relaxed;

use ochre_base::plant;
use ochre_config::Settings;
use ochre_config::special::CLASS_REPLICA;

use super::group;
use crate::engine::Engine;
use crate::session::{FeedSource, ReplicaState};
use crate::state::replicas::NO_LIMIT;

/// The log that is kept for members if replicas have no limit, in bytes.
const RETAINED_MAX: u64 = 256 << 20;
/// The least log by which writers may be ahead of the loop that sends it, in bytes.
const UNSENT_MIN: u64 = 4 << 20;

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

/// The unsent log from which writers wait for a replica, in bytes; `None` if they do not wait for it.
fn unsent_max(settings: &Settings, stalled_ms: Option<i64>) -> Option<u64> {
    match (settings.backpressure_bytes, stalled_ms) {
        (0, _) => limit(settings).map(|limit| (limit / 8).max(UNSENT_MIN)),
        (_, Some(stalled_ms)) if stalled_ms >= settings.sync_timeout_ms => None,
        (bytes, _) => Some(bytes),
    }
}

/// Moves the offset beyond which writers wait for a replica, after `sent_bytes` have left for it.
/// `stalled_ms` is the time for which it has made no progress; `None` while its socket has room.
pub fn update_write_limit(
    engine: &Engine,
    settings: &Settings,
    state: &ReplicaState,
    sent_bytes: u64,
    stalled_ms: Option<i64>,
) {
    let replica = &state.replica;
    // The loop can also fall behind during a full synchronization. Back-pressure begins only after it.
    let is_fed = state.interleaves_until.map_or_else(
        || matches!(state.feed_source, FeedSource::Log) && !state.rdb_only,
        |until| state.offset < until,
    );
    let has_begun = replica.is_following() || (is_fed && settings.backpressure_bytes == 0);
    let counts = has_begun && !(engine.group.is_on() && replica.group_link.is_some());

    let old = replica.write_limit.load(Relaxed);
    let end = engine.log.end();

    let new = match unsent_max(settings, stalled_ms).filter(|_| counts) {
        None => NO_LIMIT,
        Some(most) => {
            let is_left_behind = stalled_ms.is_some() && settings.backpressure_bytes == 0;
            let usual = if is_left_behind { end } else { state.offset }.saturating_add(most);
            if old == NO_LIMIT {
                usual.max(end)
            } else if (end.saturating_add(most / 2)..=usual).contains(&old) {
                // No writer is near the limit, and each change is a write to what all loops read.
                old
            } else {
                // A replica can be far behind after a snapshot or a stall. Writers then get half of
                // its speed.
                usual.max((old + sent_bytes / 2).min(end.saturating_add(most)))
            }
        }
    };

    if new == old {
        return;
    }

    replica.write_limit.store(new, Relaxed);
    engine.replicas.update_write_limit();
    group::wake_loops(engine, group::Wake::Waiting);

    let is_stalled = stalled_ms.is_some_and(|it| it >= settings.sync_timeout_ms);
    if is_stalled && settings.backpressure_bytes > 0 {
        let port = replica.port.load(Relaxed);
        engine.host.log(&format!(
            "Replica {}:{port} has made no progress for sync-timeout. Writers no longer wait for it \
             (repl-backpressure-size).",
            replica.ip
        ));
    }
}

/// Keeps the log that a live member lacks, and releases the rest. Without memory for it, that member gets a snapshot.
pub fn retain_for_members(engine: &Engine) {
    plant!(NoRetention, return);
    let Some(needed) = group::with(engine, |machine| machine.retain_from()) else {
        return engine.log.keep_from(None);
    };

    let limit = limit(&engine.settings()).unwrap_or(RETAINED_MAX);
    engine.log.keep_from(Some(needed.max(group_end(engine).saturating_sub(limit))));
}
