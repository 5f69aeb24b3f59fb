//! Applies the primary's stream. Commands take the same path as clients', and the bytes go to the
//! replication log unchanged.
//!
//! **Log and data stay consistent.** The log of a replica holds the primary's bytes
//! ([`ochre_keyspace::log`]), so effects are not collected while it follows. The bytes of the
//! current command are kept in `PendingEffects::raw`, and `commit` appends them under the command's
//! locks. A snapshot cut holds all locks, so it sees both a command's changes and its bytes, or
//! neither. A transaction's bytes are kept from MULTI to EXEC and appended as one piece, under the
//! locks of EXEC; an offset is therefore never within one. Commands that change no data (PING,
//! SELECT, failed commands) are appended afterwards without a lock. Their order relative to a cut
//! affects only the selected database, which the log records with the bytes.
//!
//! While the replica lags, whole windows take the place of commands ([`crate::request::parallel`]).
//!
//! **Privileges.** The primary's commands are never refused ([`crate::request::replayed`]). Keys do not expire
//! for it: it deletes them itself, and until then its commands may rely on them.
//!
//! Failure: a failing command is reported and skipped, as in Redis and Valkey. Its bytes still
//! enter the replication log, because offsets must match. A failed write is a
//! [`Divergence`](crate::state::primary_link::Divergence).

use std::sync::Arc;
use std::time::Duration;

use ochre_base::clock::Now;
use ochre_base::ledger::{Claim, Room};
use ochre_keyspace::db::Db;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_keyspace::log::Effects;
use ochre_keyspace::shard::DbIndex;
use ochre_resp::{Output, Parser};

use crate::actions::history::{self, Position};
use crate::actions::tracking;
use crate::context::Context;
use crate::engine::Engine;
use crate::maintenance::{eviction, spill};
use crate::request::batch::Processed;
use crate::request::parallel::ParallelApply;
use crate::request::replayed::allow_all;
use crate::request::{delivery, room};
use crate::session::Session;
use crate::state::clients::{ClientInfo, FLAG_PRIMARY};
use crate::state::primary_link::BatchLock;
use crate::worker::{Source, Worker};

/// Runs the primary's commands and logs their raw bytes.
#[derive(Debug)]
pub struct Applier {
    engine: &'static Engine,
    worker: Box<Worker>,
    session: Box<Session>,
    parser: Parser,
    out: Output,
    parallel: ParallelApply,
}

impl Applier {
    /// Creates an applier for the pseudo-client `info`, with `db` selected.
    pub fn new(
        engine: &'static Engine,
        lazy_free: LazyFree,
        info: Arc<ClientInfo>,
        db: DbIndex,
    ) -> Self {
        let mut worker = Worker::new(engine, 0, lazy_free, info.id);
        worker.source = Source::Primary;
        worker.follows = true;
        info.set_flag(FLAG_PRIMARY, true);
        let mut session = Session::new(info, true);
        allow_all(&mut session);
        session.select(db);

        let parallel = ParallelApply::new(engine.mailboxes.len());
        Self { engine, worker, session, parser: Parser::new(), out: Output::default(), parallel }
    }

    /// Runs the complete commands at the start of `bytes`. Also returns whether a pause or a lack of
    /// memory has stopped a command, which must be passed again with the rest.
    pub fn run(&mut self, _batch: &BatchLock<'_>, bytes: &mut [u8], now: Now) -> (Processed, bool) {
        self.worker.begin_iteration(self.engine, now);
        let Self { engine, worker, session, parser, out, parallel } = self;
        let cx = &mut Context { engine, worker, session, out, outer_locks: None };
        let done = parallel.process(cx, parser, bytes);

        eviction::compress_applied(engine, worker);
        spill::after_applied(engine, worker);

        // The primary gets no replies.
        self.out.retract(0);
        let is_paused = self.session.is_waiting();
        delivery::resume(self.engine, &mut self.session);
        (done, is_paused)
    }

    /// Takes the room for `bytes` more. If there is none, the wait for memory begins or goes on.
    pub fn take_room(&mut self, bytes: usize) -> Option<Room> {
        room::for_stream(self.engine, &mut self.worker, &mut self.session.claim, bytes)
    }

    /// The time for which the next command has waited for memory.
    pub fn memory_wait(&self) -> Option<Duration> {
        self.session.claim.as_ref().map(Claim::age)
    }

    /// Whether the primary has asked for an acknowledgement since the previous call.
    pub fn was_asked(&mut self) -> bool {
        std::mem::take(&mut self.session.ack_wanted)
    }
}

/// Removes the services' definitions. A cluster node logs that, because they outlast a logged FLUSHALL.
pub(crate) fn clear_definitions(engine: &Engine) {
    for service in engine.services.all() {
        let command = service.clearing_command();
        service.clear();

        // The log comes second, so a snapshot that has the definitions is followed by this command.
        if let Some(words) = command.filter(|_| engine.cluster.is_on() && engine.log.is_on()) {
            let mut effects = Effects::default();
            effects.push(0, words.iter());
            engine.log.append(&mut effects);
        }
    }
}

/// Removes all data and functions before another server's data is loaded. This ends the replication
/// history. The old tables are freed on the calling thread, or in the background (`lazy`).
pub fn empty(engine: &'static Engine, lazy_free: &LazyFree, now: Now, lazy: bool) {
    let mut tables = Vec::new();
    {
        let mut locked = engine.shards.lock_all();
        history::forget(engine);
        if engine.log.is_on() {
            // After CLUSTER RESET the AOF goes on, and must not bring the old data back.
            let mut effects = Effects::default();
            effects.push(0, ["FLUSHALL"].iter());
            effects.push(0, ["FUNCTION", "FLUSH"].iter());
            engine.log.append(&mut effects);
        }

        engine.shards.compression.note_flush();
        engine.loading.note_replacement();
        engine.primary_link.forget_data();
        engine.primary_link.end_divergence();

        for shard in locked.each_mut() {
            for index in shard.numbers() {
                shard.mark_db_changed(index, None, now.unix_ms);
                tables.push(shard.take_db(index).0);
            }
        }

        tracking::invalidate_all(engine, &mut locked);
        engine.scripts.clear_libraries();
        clear_definitions(engine);
    }

    for table in tables {
        if lazy {
            lazy_free.free_db(table);
        }
    }
}

/// Replaces the data set by one that is at `position` of its history. `fresh` has
/// the databases of each shard. Functions are removed. The old tables are freed on the calling
/// thread, or in the background (`lazy`).
pub fn exchange(
    engine: &'static Engine,
    lazy_free: &LazyFree,
    lazy: bool,
    now: Now,
    fresh: Vec<Vec<Db>>,
    position: Position,
) {
    let mut tables = Vec::new();
    {
        let mut locked = engine.shards.lock_all();
        for (shard, fresh) in locked.each_mut().zip(fresh) {
            let count = shard.numbers().len().max(fresh.len());
            let fresh = fresh.into_iter().chain(std::iter::repeat_with(Db::default));
            for (index, new) in (0..count as DbIndex).zip(fresh) {
                shard.mark_db_changed(index, Some(&new), now.unix_ms);
                tables.push(shard.take_db(index).0);
                shard.put_db(index, new);
            }
        }

        tracking::invalidate_all(engine, &mut locked);
        engine.scripts.clear_libraries();
        engine.services.clear();
        history::adopt(engine, position);
        engine.loading.note_replacement();
        engine.primary_link.end_divergence();
    }

    for table in tables {
        if lazy {
            lazy_free.free_db(table);
        }
    }
}
