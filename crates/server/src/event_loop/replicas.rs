//! Sending to this event loop's replicas: first the RDB, from a file or streamed, then the
//! replication log.
//!
//! Each replica pins its position in the log; only the next chunk for its socket is copied. A
//! replica that lags beyond its `client-output-buffer-limit` is disconnected, even during the RDB
//! transfer. So is one that has stopped while memory is tight, and any that lags when memory ends. The RDB file is unlinked before it is sent, so it is never left behind.
//!
//! A diskless transfer runs at the speed of its slowest replica; one that stalls for `repl-timeout`
//! without a sign of life is disconnected. An Ochre replica gets the stream beside the snapshot
//! ([`interleave`]). For others the stream starts only after they acknowledge the load, as in Redis.
//! Otherwise their first acknowledgement would be ambiguous.
//!
//! Replicas are fed at the end of an iteration. A long one also feeds them between the clients' turns,
//! because it can write more than a socket holds.

use std::io::Read;
use std::sync::atomic::Ordering;

use ochre_base::clock::{SteadyTime, Ticks};
use ochre_base::ledger::{self, Response};
use ochre_engine::actions::{backlog, group, history, replication, restart};
use ochre_engine::engine::Engine;
use ochre_engine::session::{FeedSource, ReplicaState};
use ochre_engine::state::mailbox::{Form, Snapshot};
use ochre_engine::state::replicas::{GroupLink, Replica};
use ochre_engine::state::slot_migration::Side;
use ochre_engine::state::transfer::Taken;
use ochre_engine::worker::Worker;
use ochre_replication::interleave::{self, Frame};

use super::{EventLoop, Shared};
use crate::event_loop::connection::Connection;
use crate::process::log;

/// Target size of a replica's output buffer.
pub(super) const FILL: usize = 256 << 10;
/// The most bytes that a replica gets at a time, beyond those that the log has grown by.
const CATCH_UP: u64 = 4 << 20;
/// The bytes that are read from clients, or logged, between two feeds within an iteration.
const FEED_EVERY: u64 = 512 << 10;
/// The multiple of `repl-timeout` for which a replica that shows signs of life may stall a transfer.
/// The wait is limited, because no other snapshot can begin meanwhile.
const BUSY_TIMEOUTS: i64 = 5;
/// Maximum log bytes that a busy event loop batches before sending to replicas.
const GATHERED: u64 = 64 << 10;
/// Maximum batching delay before sending to replicas, in nanoseconds.
const GATHERED_NS: u64 = 1_000_000;
/// The time for which a silent node of a group may hold up a snapshot, in milliseconds.
const GROUP_STALL_MS: i64 = 2000;
/// The silence after which a replica counts as stopped, in milliseconds. It acknowledges once a second.
const SILENCE_MS: i64 = 1500;

impl EventLoop {
    /// Starts sending a replica its snapshot, or handles the snapshot's failure.
    pub(super) fn start_stream(&mut self, client: u64, snapshot: Option<Snapshot>) {
        let Some(index) = self.io.connections.index_of(client) else {
            // The replica disconnected before the snapshot cut, which pinned the log for it.
            self.engine.log.unpin(client);
            return;
        };
        let Some(snapshot) = snapshot else {
            log::warning(
                "SYNC failed: could not create the RDB snapshot. Disconnecting the replica.",
            );
            self.close(index);
            return;
        };

        let Some(connection) = self.io.connections.here(index) else { return };
        let Connection { session, output, .. } = connection;
        let Some(state) = &mut session.replica else { return };
        state.offset = snapshot.offset;
        self.engine.log.pin(client, snapshot.offset);

        let options = &session.replconf_options;
        let may_interleave = self.worker.runtime.settings.replica.interleaves
            && snapshot.announces
            && !options.rdb_only;
        let offer = options.stream_offer.filter(|_| may_interleave);
        let budget = offer.and_then(|offer| offer.budget(ochre_base::memory::counted() as u64));
        state.interleaves_until = budget.map(|it| snapshot.offset.saturating_add(it.0));

        let out = output.buffer();
        if snapshot.announces {
            let mut words = vec![format!("+FULLRESYNC {} {}", snapshot.history, snapshot.offset)];
            words.extend(options.relation.map(|it| it.name().to_owned()));
            words.extend(options.grant.map(|it| it.to_string()));
            words.extend(budget.map(|it| it.to_string()));
            out.extend_from_slice((words.join(" ") + "\r\n").as_bytes());
        }

        // Only Ochre's replicas send a lineage, and only they find the definitions in the snapshot.
        if options.lineage.is_none() && !options.rdb_only {
            self.engine.services.repeat_definitions();
        }

        state.took_ms = self.worker.now.steady_ms;
        let header;
        (header, state.feed_source) = match snapshot.form {
            Form::File { file, bytes } => {
                state.replica.in_bulk.store(true, Ordering::Relaxed);
                (format!("${bytes}\r\n"), FeedSource::File(file))
            }
            Form::Stream { reader, mark } => {
                (format!("$EOF:{mark}\r\n"), FeedSource::Stream(reader))
            }
        };

        let push_header = |out: &mut Vec<u8>| out.extend_from_slice(header.as_bytes());
        match budget {
            Some(_) => interleave::push(out, Frame::Snapshot, push_header),
            None => push_header(out),
        }
    }

    /// Propagates new log data to the replicas of all event loops. A busy loop batches first,
    /// because a socket write costs as much as several commands. An idle loop (`quiet`) sends
    /// immediately.
    pub(super) fn propagate(&mut self, quiet: bool, now_ns: Ticks) {
        self.io.gathering = !quiet && !self.io.feeding && self.may_gather(now_ns);
        if !self.io.gathering {
            self.io.feeding = !self.io.replicas.is_empty() && self.feed_replicas();
            self.wake_feeders(now_ns);
        }
    }

    /// Feeds the replicas if the clients' turns have brought much since the last time. `read_at_feed`
    /// is this iteration's input at that time, in bytes.
    #[inline]
    pub(super) fn feed_between_turns(&mut self, read_at_feed: &mut u64) {
        if self.engine.replicas.count() == 0 || !self.has_loop() {
            return;
        }
        let read = self.traffic.net_in.saturating_sub(*read_at_feed);
        if read.max(self.unfed_bytes()) < FEED_EVERY {
            return;
        }
        *read_at_feed = self.traffic.net_in;

        // A full socket may have room again, but its event comes only after the iteration.
        for client in self.io.replicas.clone() {
            if let Some(index) = self.io.connections.index_of(client) {
                self.flush(index);
            }
        }
        self.propagate(true, self.shared.clock.ticks_ns());
    }

    /// The bytes by which the log has grown since this loop last fed replicas.
    fn unfed_bytes(&self) -> u64 {
        self.engine.log.end().saturating_sub(self.io.fed.0)
    }

    /// Whether unsent log data is small and recent enough to keep batching.
    fn may_gather(&self, now_ns: Ticks) -> bool {
        let replicas = &self.engine.replicas;
        if replicas.count() == 0 || replicas.are_awaited() || self.engine.group.is_on() {
            return false;
        }
        (1..GATHERED).contains(&self.unfed_bytes()) && (now_ns - self.io.fed.1) < GATHERED_NS
    }

    /// Fills the output buffers of this loop's replicas. Returns true if more data can be sent
    /// immediately.
    pub(super) fn feed_replicas(&mut self) -> bool {
        let mut more = false;
        for client in self.io.replicas.clone() {
            let Some(index) = self.io.connections.index_of(client) else {
                self.io.replicas.retain(|other| *other != client);
                continue;
            };

            let before = self.sent_offset(index);
            more |= self.feed(index);
            self.update_write_limit(index, before.unwrap_or(u64::MAX));
            self.count_memory(index);
        }
        more
    }

    fn sent_offset(&mut self, index: usize) -> Option<u64> {
        Some(self.io.connections.here(index)?.session.replica.as_ref()?.offset)
    }

    /// Applies back-pressure for a replica that was at the offset `before` until just now.
    fn update_write_limit(&mut self, index: usize, before: u64) {
        let Some(connection) = self.io.connections.here(index) else { return };
        let Some(state) = &connection.session.replica else { return };

        let sent_bytes = state.offset.saturating_sub(before);
        let stalled_ms = connection.is_stuck().then(|| self.worker.now.steady_ms - state.took_ms);
        let settings = &self.worker.runtime.settings;
        backlog::update_write_limit(self.engine, settings, state, sent_bytes, stalled_ms);
    }

    /// Fills and flushes one replica's output. Returns true if more data can be sent immediately.
    fn feed(&mut self, index: usize) -> bool {
        let epoch = self.engine.history.epoch();
        let now_ms = self.worker.now.steady_ms;

        for _ in 0..(CATCH_UP + self.unfed_bytes()) / FILL as u64 {
            let Some(connection) = self.io.connections.here(index) else { return false };
            if connection.session.replica.as_ref().is_some_and(|state| state.epoch != epoch) {
                log::notice(&format!(
                    "Replication ID changed: disconnecting replica {} so that it resynchronizes",
                    connection.session.info.addr
                ));
                self.close(index);
                return false;
            }
            if self.cut_off_when_behind(index) {
                return false;
            }

            let Some(connection) = self.io.connections.here(index) else { return false };
            // A replica gets no write that has followed its CLIENT KILL.
            if connection.is_stuck() || connection.session.info.is_killed.load(Ordering::Acquire) {
                return false;
            }

            let Connection { session, output, .. } = connection;
            let Some(state) = &mut session.replica else { return false };
            let room = FILL.saturating_sub(output.pending());
            let filled = fill(self.engine, state, room, now_ms, output.buffer());
            // The log may have begun another history since the epoch was read.
            let Some(filled) = filled.ok().filter(|_| self.engine.history.epoch() == epoch) else {
                self.close(index);
                return false;
            };
            self.engine.replicas.bytes_out.fetch_add(filled as u64, Ordering::Relaxed);

            if filled == 0 && output.is_empty() {
                let is_served = state.rdb_only && matches!(state.feed_source, FeedSource::Log);
                if is_served {
                    log::notice(&format!("RDB transfer to {} is complete", name(&state.replica)));
                    self.close(index);
                }
                return false;
            }
            self.flush(index);
        }
        true
    }

    /// Disconnects a replica that lags too far while the log cannot be sent to it. Returns true if
    /// it did.
    fn cut_off_when_behind(&mut self, index: usize) -> bool {
        let Some(connection) = self.io.connections.here(index) else { return false };
        let Some(state) = &connection.session.replica else { return false };
        let waits = match state.feed_source {
            FeedSource::Nothing => false,
            FeedSource::Log => connection.is_stuck(),
            FeedSource::File(_) | FeedSource::Stream(_) | FeedSource::Acknowledgement { .. } => {
                true
            }
        };
        let settings = &self.worker.runtime.settings;
        let is_in_group = connection.session.replconf_options.grant.is_some();
        if !waits {
            return false;
        }

        let behind = self.engine.log.end().saturating_sub(state.offset);
        let seen_ms = state.took_ms.max(state.replica.acknowledged_ms.load(Ordering::Relaxed));
        let has_stopped = connection.is_stuck() && self.worker.now.steady_ms - seen_ms > SILENCE_MS;
        let reason = if backlog::is_too_far_behind(self.engine, settings, state.offset, is_in_group)
        {
            "above client-output-buffer-limit. Raise the replica limit if this recurs"
        } else if behind > ledger::step() as u64
            && ((has_stopped && ledger::calls_for(Response::Drop))
                || super::limits::must_close_replicas(self.engine, self.shared))
        {
            "and the server has no memory left for that log. It will get a snapshot"
        } else {
            return false;
        };

        log::warning(&format!(
            "Disconnecting replica {}: it is {behind} bytes behind, {reason}.",
            name(&state.replica)
        ));
        self.engine.stats(self.worker.index).output_limit_disconnections += 1;
        self.close(index);
        true
    }

    /// After an iteration in which the log grew: wakes the other loops that have replicas.
    fn wake_feeders(&mut self, now_ns: Ticks) {
        if self.engine.replicas.count() == 0 {
            return;
        }
        let end = self.engine.log.end();
        let before = std::mem::replace(&mut self.io.fed, (end, now_ns));
        if before.0 == end {
            return;
        }
        replication::wake_loops(self.engine, Some(self.worker.index));
    }

    /// Once a second: disconnects replicas silent for `repl-timeout`, and sends keepalives to those
    /// awaiting a snapshot.
    pub(super) fn check_replicas(&mut self) {
        let now_ms = self.worker.now.steady_ms;
        let timeout_ms = self.worker.runtime.settings.repl_timeout_ms;
        for client in self.io.replicas.clone() {
            let Some(index) = self.io.connections.index_of(client) else { continue };
            let Some(connection) = self.io.connections.here(index) else { continue };
            let is_stuck = connection.is_stuck();
            let output = &mut connection.output;
            let Some(state) = &connection.session.replica else { continue };

            let replica = &state.replica;
            let silent_ms = now_ms - replica.acknowledged_ms.load(Ordering::Relaxed);
            let online = replica.online.load(Ordering::Relaxed);
            let streams = matches!(state.feed_source, FeedSource::Stream(_));

            // A node of the group answers heartbeats. If it has gone, the next snapshot must not wait.
            let has_gone = |link: &GroupLink| {
                group::with(self.engine, |machine| !machine.is_live(link.handshake.status.id))
            };
            let stalled_ms = now_ms - state.took_ms;
            let is_stalled = streams
                && is_stuck
                && (stalled_ms.min(silent_ms) > timeout_ms
                    || stalled_ms > BUSY_TIMEOUTS * timeout_ms
                    || stalled_ms > GROUP_STALL_MS
                        && replica.group_link.as_ref().is_some_and(has_gone));

            if online && replica.acknowledges && silent_ms > timeout_ms {
                log::warning(&format!(
                    "Disconnecting timedout replica (streaming sync): {}",
                    name(replica)
                ));
                self.close(index);
            } else if is_stalled {
                // A stalled replica delays all others that share the snapshot.
                log::warning(&format!(
                    "Disconnecting timedout replica (full sync): {}",
                    name(replica)
                ));
                self.close(index);
            } else if matches!(state.feed_source, FeedSource::Nothing) && output.is_empty() {
                output.buffer().push(b'\n');
                self.flush(index);
            }
        }
    }

    /// Appends a periodic PING to the replication stream as a heartbeat.
    pub(super) fn ping_replicas(&mut self) {
        let now_ms = self.worker.now.steady_ms;
        let period_ms = self.worker.runtime.settings.replica_ping_ms;
        let rests = self.engine.failover.is_on() || self.engine.has_paused_writes();
        if self.engine.replicas.count() == 0 || self.worker.follows || rests {
            // A replica forwards its primary's PINGs, and the log must not grow during a failover.
            // The first PING is sent one full period after the first replica connects.
            self.io.pinged_ms = now_ms;
            return;
        }
        if now_ms - self.io.pinged_ms < period_ms {
            return;
        }
        self.io.pinged_ms = now_ms;
        self.engine.log.append_control(&[b"PING"]);
    }
}

/// Disables the replication log after `repl-backlog-ttl` without replicas, unless another reader
/// needs it. Called about once a second.
pub(super) fn keep_log(engine: &Engine, shared: &Shared, worker: &Worker) {
    let alone_ms = engine.replicas.alone_for(worker.now.steady_ms);
    let ttl_ms = worker.runtime.settings.backlog_ttl_ms;
    let is_needed = || {
        // The history ends with the log. A yielding primary still compares it with its replicas'.
        restart::is_yielding(engine, worker.now.steady_ms)
            || shared.aof.is_on()
            || engine.group.is_on()
            || !engine.cluster.running(Side::Export).is_empty()
    };
    if ttl_ms == 0 || alone_ms <= ttl_ms || worker.follows || !engine.log.is_on() || is_needed() {
        return;
    }
    worker.runner.enter();
    // If commands are in the way, the next call tries again.
    let is_alone = worker.runner.lock_exclusive().is_ok();
    if is_alone && engine.replicas.count() == 0 && !is_needed() {
        log::notice("Replication backlog freed: no replica connected within repl-backlog-ttl");
        history::stop_log(engine);
    }
    worker.runner.leave();
}

/// Appends up to `room` bytes of a replica's pending data and returns the count. Fails if the file
/// is unreadable or the log no longer holds the position.
fn fill(
    engine: &Engine,
    state: &mut ReplicaState,
    room: usize,
    now_ms: SteadyTime,
    out: &mut Vec<u8>,
) -> Result<usize, ()> {
    let before = out.len();
    match state.interleaves_until {
        Some(until) => fill_interleaved(engine, state, until, room, now_ms, out)?,
        None => fill_in_order(engine, state, room, now_ms, out)?,
    }

    let filled = out.len() - before;
    if filled > 0 {
        state.took_ms = now_ms;
    }
    Ok(filled)
}

/// Appends the snapshot, and the log after it.
fn fill_in_order(
    engine: &Engine,
    state: &mut ReplicaState,
    room: usize,
    now_ms: SteadyTime,
    out: &mut Vec<u8>,
) -> Result<(), ()> {
    if read_snapshot(state, room, out)? {
        mark_online(&state.replica, now_ms);
        if state.rdb_only || matches!(state.feed_source, FeedSource::File(_)) {
            start_log(state);
        } else {
            await_acknowledgement(state);
        }
    }
    if matches!(state.feed_source, FeedSource::Acknowledgement { came: true }) {
        start_log(state);
    }

    if matches!(state.feed_source, FeedSource::Log) && !state.rdb_only {
        read_log(engine, state, room, out)?;
    }
    Ok(())
}

/// Appends a frame of the log, up to the offset `until`, and one of the snapshot.
fn fill_interleaved(
    engine: &Engine,
    state: &mut ReplicaState,
    until: u64,
    room: usize,
    now_ms: SteadyTime,
    out: &mut Vec<u8>,
) -> Result<(), ()> {
    // The log goes first, but leaves the snapshot an eighth, so that the transfer ends under any load.
    let end = out.len() + room;
    let log_room = (until - state.offset).min((room - room / 8) as u64) as usize;
    interleave::push(out, Frame::Stream, |out| read_log(engine, state, log_room, out))?;

    let room = end.saturating_sub(out.len());
    if interleave::push(out, Frame::Snapshot, |out| read_snapshot(state, room, out))? {
        interleave::push_end(out);
        state.interleaves_until = None;
        mark_online(&state.replica, now_ms);
        start_log(state);
    }
    Ok(())
}

/// Appends up to `room` bytes of the snapshot, if one is being sent. Returns true once it is all sent.
fn read_snapshot(state: &mut ReplicaState, room: usize, out: &mut Vec<u8>) -> Result<bool, ()> {
    match &mut state.feed_source {
        FeedSource::File(file) => {
            let bytes = file.by_ref().take(room as u64).read_to_end(out).map_err(drop)?;
            Ok(bytes == 0 && room > 0)
        }
        FeedSource::Stream(reader) => match reader.take(room, out) {
            Taken::Bytes(_) => Ok(false),
            Taken::Over => Ok(true),
            Taken::Failed => {
                log::warning(&format!(
                    "Disconnecting replica {}: its RDB transfer failed",
                    name(&state.replica)
                ));
                Err(())
            }
        },
        FeedSource::Nothing | FeedSource::Acknowledgement { .. } | FeedSource::Log => Ok(false),
    }
}

/// Appends up to `room` bytes of the log.
fn read_log(
    engine: &Engine,
    state: &mut ReplicaState,
    room: usize,
    out: &mut Vec<u8>,
) -> Result<(), ()> {
    let start = out.len();
    state.offset = engine.log.read(state.offset, room, out).map_err(drop)?;
    replication::check_commands(engine, state, &out[start..]);
    engine.log.pin(state.replica.client, state.offset);
    Ok(())
}

/// Marks a replica as online, although it still has to load the RDB.
fn mark_online(replica: &Replica, now_ms: SteadyTime) {
    replica.acknowledged_ms.store(now_ms, Ordering::Relaxed);
    replica.in_bulk.store(false, Ordering::Relaxed);
    replica.online.store(true, Ordering::Relaxed);
}

/// Goes on with the log after the snapshot.
fn start_log(state: &mut ReplicaState) {
    state.feed_source = FeedSource::Log;
    log::notice(&format!("Synchronization with replica {} succeeded", name(&state.replica)));
}

/// Holds the log back after a diskless transfer, until the replica has loaded the snapshot.
fn await_acknowledgement(state: &mut ReplicaState) {
    state.feed_source = FeedSource::Acknowledgement { came: false };
    log::notice(&format!(
        "Streamed RDB transfer with replica {} succeeded (socket). Waiting for REPLCONF ACK from \
         replica to enable streaming",
        name(&state.replica)
    ));
}

/// Formats a replica for log messages.
fn name(replica: &Replica) -> String {
    format!("{}:{}", replica.ip, replica.port.load(Ordering::Relaxed))
}
