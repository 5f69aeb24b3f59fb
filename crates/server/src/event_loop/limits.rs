//! Client limits: output buffer, memory and idle timeout.
//!
//! Memory: each connection's bytes are counted whenever it was read or written, and each loop keeps
//! the sum of its own. About every 100 ms, and as soon as its own sum has grown, a loop adds up the sums
//! of all. That also happens between two turns, so one iteration cannot exceed a limit by much.
//!
//! The largest clients are closed, across all loops, while they hold more than `maxmemory-clients`, or while the
//! ledger calls for [`Response::Close`]. [`super::connection`] has the milder responses.
//!
//! Clients with NO-EVICT are never closed.
//!
//! Output (`client-output-buffer-limit`): checked after a partial write, and once a second for
//! clients that neither read nor send.
//!
//! Source: behaviour of redis-server 7.0.15 and its documentation of these directives.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::clock::{SteadySecond, SteadyTime};
use ochre_base::ledger::{self, Response};
use ochre_config::special::{CLASS_NORMAL, CLASS_PUBSUB, CLASS_REPLICA, OutputLimit};
use ochre_engine::cluster::moves;
use ochre_engine::engine::Engine;
use ochre_engine::state::clients::{
    ClientInfo, FLAG_NO_EVICT, FLAG_PUBSUB, FLAG_REPLICA, FLAG_SLOT_IMPORT, FLAG_UNPROVEN,
};
use ochre_engine::state::mailbox::Message;
use ochre_engine::state::replicas::Replica;

use super::connection::{Phase, SHORT_READ};
use super::{EventLoop, Shared, shown};
use crate::process::log;

/// Growth of an event loop's client memory, in bytes, that triggers a check of `maxmemory-clients`.
const GROWTH: i64 = 64 << 10;
/// The bytes of output from which a client's memory is checked right after its turn.
const LARGE_OUTPUT: usize = 16 << 10;
/// The least memory of a client that is closed to save the process, in bytes. An idle one has less.
const WORTH_CLOSING: u64 = 32 << 10;
/// Interval between regular client memory checks, in milliseconds.
const POLL_INTERVAL_MS: i64 = 100;
/// Idle seconds before a client's spare buffers are freed. Redis and Valkey use 2 to 5 seconds.
const IDLE_S: i64 = 5;
/// Seconds in which a connection beyond `maxclients` must prove to be a member's or a sentinel's.
const PROOF_S: i64 = 1;

/// An event loop's total client memory, and the time of its last limit check.
#[derive(Debug, Default)]
pub(super) struct MemoryWatch {
    sum: i64,
    /// The total at the last check, or its minimum since.
    checked_total: i64,
    checked_ms: SteadyTime,
}

impl MemoryWatch {
    /// Subtracts a closed connection's bytes.
    pub(super) fn forget(&mut self, bytes: usize) {
        self.sum -= bytes as i64;
    }
}

/// A client's total memory, as in CLIENT LIST. The load order ensures that a command moving from
/// the query buffer to the MULTI queue is never counted twice.
pub(super) fn memory_of(info: &ClientInfo) -> u64 {
    let queued = info.multi_bytes.load(Ordering::Acquire);
    queued + info.memory.load(Ordering::Acquire)
}

/// Whether pending output violates the limit. `since` is when the soft limit was first exceeded;
/// times are in seconds.
fn is_over(
    limit: &OutputLimit,
    pending: u64,
    since: &mut Option<SteadySecond>,
    now: SteadySecond,
) -> bool {
    let reaches = |bytes: u64| bytes > 0 && pending >= bytes;
    let soft = if reaches(limit.soft_bytes) {
        now - *since.get_or_insert(now) > limit.soft_seconds
    } else {
        *since = None;
        false
    };
    soft || reaches(limit.hard_bytes)
}

/// Whether the connection is from another server. It is no client, so `maxmemory-clients` ignores it.
fn is_link(info: &ClientInfo) -> bool {
    info.has_flag(FLAG_REPLICA) || info.has_flag(FLAG_SLOT_IMPORT)
}

impl Shared {
    /// The memory of all clients, as their loops have last published it.
    fn memory_of_clients(&self) -> i64 {
        self.client_memory.iter().map(|sum| sum.load(Ordering::Relaxed)).sum()
    }
}

/// Whether memory ends, and a replica lags by more than the clients hold. Other readers pin the log too, but
/// closing a replica would not free their part.
pub(super) fn must_close_replicas(engine: &Engine, shared: &Shared) -> bool {
    let lag = |replica: &Arc<Replica>| {
        Some(engine.clients.by_id(replica.client)?.output_bytes.load(Ordering::Relaxed))
    };
    ledger::calls_for(Response::Close)
        && engine
            .replicas
            .all()
            .iter()
            .filter_map(lag)
            .any(|lag| lag as i64 > shared.memory_of_clients())
}

impl EventLoop {
    /// Whether a client must be closed for exceeding its output buffer limit. Logs the reason.
    pub(super) fn is_over_output_limit(&mut self, index: usize) -> bool {
        let Some(connection) = self.io.connections.here(index) else { return false };
        let listens = connection.session.info.has_flag(FLAG_PUBSUB);
        let class = if connection.session.replica.is_some() {
            CLASS_REPLICA
        } else if listens {
            CLASS_PUBSUB
        } else {
            CLASS_NORMAL
        };
        let mut limit = self.worker.runtime.settings.output_limits[class];
        if class == CLASS_REPLICA && limit.hard_bytes > 0 {
            // The next chunk of the log must fit. `feed` applies the limit to the replica's lag.
            limit.hard_bytes = limit.hard_bytes.max(4 * super::replicas::FILL as u64);
        }

        let pending = connection.output.pending() as u64;
        let unsent = connection.unsent_bytes(self.engine);
        connection.session.info.output_bytes.store(unsent, Ordering::Relaxed);
        let now = self.worker.now.steady_ms.second();
        let over = is_over(&limit, pending, &mut connection.over_soft_since, now);
        if over {
            self.engine.stats(self.worker.index).output_limit_disconnections += 1;
            log::warning(&format!(
                "Client {} closed for overcoming of output buffer limits.",
                shown(&connection.session.info)
            ));
        }
        over
    }

    /// Brings the count of a connection's memory up to date.
    pub(super) fn count_memory(&mut self, index: usize) {
        let Some(connection) = self.io.connections.here(index) else { return };
        let bytes = connection.memory();
        let counted = if is_link(&connection.session.info) { 0 } else { bytes };
        self.io.memory.sum += counted as i64 - connection.counted as i64;
        connection.counted = counted;
        let info = &connection.session.info;
        // Queued commands are reported separately and added by `memory_of`.
        let queued = info.multi_bytes.load(Ordering::Relaxed);
        info.memory.store((bytes as u64).saturating_sub(queued), Ordering::Release);
        info.output_bytes.store(connection.unsent_bytes(self.engine), Ordering::Relaxed);
    }

    /// Checks the memory of all clients after a turn or a push that has left much in the buffers.
    #[inline]
    pub(super) fn bound_buffers(&mut self, index: usize) {
        let Some(connection) = self.io.connections.here(index) else { return };
        let is_short = ledger::calls_for(Response::Drop);
        if is_short {
            // An empty buffer is small, but those of a thousand connections can fill the container.
            connection.release_buffers();
        }

        let is_large =
            connection.input_bytes() > SHORT_READ || connection.output.pending() > LARGE_OUTPUT;
        if !is_large && !ledger::calls_for(Response::Close) {
            return;
        }

        // A client must not be closed for replies that its socket would take.
        let is_tight = self.worker.runtime.client_memory_max.is_some() || is_short;
        if is_tight && !connection.is_stuck() {
            self.flush(index);
        } else {
            self.count_memory(index);
        }
        self.watch_memory();
    }

    /// Publishes this loop's client memory, and checks that of all loops when due.
    pub(super) fn watch_memory(&mut self) {
        let sum = self.io.memory.sum;
        self.shared.client_memory[usize::from(self.worker.index)].store(sum, Ordering::Relaxed);

        let limit = self.worker.runtime.client_memory_max;
        let must_close = ledger::calls_for(Response::Close);
        let step = if limit.is_some() || must_close { GROWTH } else { ledger::step() as i64 };
        let now = self.worker.now.steady_ms;
        let watch = &mut self.io.memory;
        watch.checked_total = watch.checked_total.min(sum);
        if sum - watch.checked_total <= step && now - watch.checked_ms < POLL_INTERVAL_MS {
            return;
        }
        watch.checked_total = sum;
        watch.checked_ms = now;

        let mut all = self.shared.memory_of_clients();
        if let Some(limit) = limit.filter(|limit| all > *limit) {
            for client in self.evict_clients(all, limit, 0) {
                log::verbose(&format!("Evicting client: {client}"));
            }
            all -= sum - self.io.memory.sum;
        }

        // Clients with NO-EVICT may still be above that limit. Below a step, clients are not the cause.
        if must_close
            && all > ledger::step() as i64
            && !must_close_replicas(self.engine, self.shared)
            && let deficit @ 1.. = ledger::deficit()
        {
            for client in self.evict_clients(all, all - deficit as i64, WORTH_CLOSING) {
                log::warning(&format!("Closing client {client}: the server has no memory left."));
            }
        }
    }

    /// Disconnects the largest clients that have at least `least_bytes`, until the rest fit in `limit`.
    /// `published` is the total of all event loops. Returns the clients' descriptions for the log.
    #[cold]
    fn evict_clients(&mut self, published: i64, limit: i64, least_bytes: u64) -> Vec<String> {
        // Recompute the total: other loops may have closed clients since publishing, and clients
        // that are already closing do not count.
        let mut clients: Vec<(u64, Arc<ClientInfo>)> = self
            .engine
            .clients
            .all()
            .into_iter()
            .filter(|info| !info.is_killed.load(Ordering::Relaxed) && !is_link(info))
            .map(|info| (memory_of(&info), info))
            .collect();

        let listed: i64 = clients.iter().map(|(bytes, _)| *bytes as i64).sum();
        // Eviction is irreversible, so use the smaller total and ignore a transient peak.
        let mut excess = listed.min(published) - limit;

        clients.retain(|(bytes, info)| *bytes >= least_bytes && !info.has_flag(FLAG_NO_EVICT));
        clients.sort_by_key(|(bytes, info)| (Reverse(*bytes), info.id));

        let mut evicted = Vec::new();
        for (bytes, info) in clients {
            if excess <= 0 {
                break;
            }
            excess -= bytes as i64;
            // Another event loop may have chosen the same client.
            if info.is_killed.swap(true, Ordering::Relaxed) {
                continue;
            }

            evicted.push(shown(&info));
            self.engine.stats(self.worker.index).evicted_clients += 1;
            if let Some(index) = self.io.connections.index_of(info.id) {
                self.close(index);
            } else {
                self.engine.send_to(&info.recipient, Message::Kill { client: info.id });
            }
        }
        evicted
    }

    /// Once a second: closes clients that have been idle for too long or do not read, frees the
    /// spare buffers of idle ones, and brings sizes up to date for CLIENT LIST.
    pub(super) fn inspect_clients(&mut self) {
        let now = self.worker.now.steady_ms.second();
        let timeout = self.worker.runtime.settings.timeout_s as i64;
        for index in self.io.connections.indices() {
            let Some(connection) = self.io.connections.here(index) else { continue };
            if let Some(import) = &connection.session.import
                && !import.is_over()
            {
                // Both the source and this node abort the migration without heartbeats.
                let seen = connection.session.info.last_seen.load(Ordering::Relaxed);
                let is_silent = now - seen > self.worker.runtime.settings.repl_timeout_ms / 1000;
                let lost = moves::lost_partner(self.engine, import);
                if let Some(why) = lost.or(is_silent.then_some(moves::SILENT)) {
                    moves::abort(self.engine, import, why, now);
                    self.close(index);
                    continue;
                }
                moves::push_syncslots(connection.output.buffer(), &["ACK"]);
                self.note_output(index);
            }

            let Some(connection) = self.io.connections.here(index) else { continue };
            let session = &connection.session;
            if session.info.has_flag(FLAG_UNPROVEN) && now - session.info.created > PROOF_S {
                connection.output.buffer().extend_from_slice(super::accept::TOO_MANY);
                self.flush(index);
                self.close(index);
                continue;
            }

            let idle = now - session.info.last_seen.load(Ordering::Relaxed);
            // Only the primary knows whether a relayed client is idle or blocked.
            let is_passing = matches!(connection.phase, Phase::Waiting { .. } | Phase::Relayed(_));
            // These only receive. A link has `repl-timeout`, and is silent during a synchronization.
            let listens =
                session.monitor || session.info.has_flag(FLAG_PUBSUB) || is_link(&session.info);
            let waits = session.is_waiting() || listens || is_passing;
            if timeout > 0 && idle > timeout && !waits {
                log::verbose("Closing idle client");
                self.close(index);
                continue;
            }

            if idle >= IDLE_S {
                connection.release_buffers();
            }
            if connection.is_stuck() && self.is_over_output_limit(index) {
                self.close(index);
                continue;
            }
            self.count_memory(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hard_limit_acts_at_once() {
        let limit = OutputLimit { hard_bytes: 100, soft_bytes: 0, soft_seconds: 0 };
        let mut since = None;
        assert!(!is_over(&limit, 99, &mut since, SteadySecond::ZERO));
        assert!(is_over(&limit, 100, &mut since, SteadySecond::ZERO));
        let none = OutputLimit::default();
        assert!(!is_over(&none, u64::MAX, &mut since, SteadySecond::ZERO) && since.is_none());
    }

    #[test]
    fn the_soft_limit_acts_only_when_exceeded_for_its_whole_period() {
        let limit = OutputLimit { hard_bytes: 1000, soft_bytes: 100, soft_seconds: 3 };
        let mut since = None;
        assert!(!is_over(&limit, 200, &mut since, SteadySecond::from_seconds(10)));
        assert!(!is_over(&limit, 200, &mut since, SteadySecond::from_seconds(13)));
        assert!(!is_over(&limit, 50, &mut since, SteadySecond::from_seconds(14)), "a break");
        assert!(!is_over(&limit, 200, &mut since, SteadySecond::from_seconds(15)));
        assert!(!is_over(&limit, 200, &mut since, SteadySecond::from_seconds(18)));
        assert!(is_over(&limit, 200, &mut since, SteadySecond::from_seconds(19)));
        assert!(is_over(&limit, 1000, &mut None, SteadySecond::ZERO));
    }
}
