//! Atomic slot migration: slots change their owner together with all their keys, as in Valkey 9.
//!
//! ```text
//! source                                    target
//! SYNCSLOTS ESTABLISH, ACK            ->
//! each key as it is now               ->    hidden from clients
//! SYNCSLOTS SNAPSHOT-EOF              ->
//!                                     <-    SYNCSLOTS REQUEST-PAUSE
//! keys that have changed meanwhile    ->
//! no more writes to the slots; the last changes ->
//! SYNCSLOTS PAUSED                    ->
//!                                     <-    SYNCSLOTS REQUEST-FAILOVER
//! SYNCSLOTS FAILOVER-GRANTED          ->    takes the slots, and tells all nodes
//! writes go on, elsewhere
//! ```
//!
//! The source needs no snapshot and no log. While slots are sent, their shards note which of their keys change
//! ([`Shard::begin_export`](ochre_keyspace::shard::Shard::begin_export)); such a key is sent again, whole. Each key replaces what the
//! target had of it, so that a change may be sent twice. A key that is large and changes all the time makes the last pause
//! longer.
//!
//! Failure: any error before the target takes the slots ends the migration, and the target deletes
//! the received keys.
//!
//! Source of the protocol: behaviour of valkey-server 9.1.2.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ochre_base::clock::Now;
use ochre_base::slot::stretch;
use ochre_cluster::NodeId;
use ochre_command::Key;
use ochre_command::data::Data;
use ochre_families::dump::{Form, payload};
use ochre_keyspace::lazyfree::Bin;
use ochre_keyspace::shard::DbIndex;
use ochre_resp::{Reply, push_command};

use crate::cluster::Cluster;
use crate::context::env;
use crate::engine::Engine;
use crate::request::detach::lock_patiently;
use crate::request::lockplan::Plan;
use crate::request::run::conclude;
use crate::worker::LoopState;

/// Limits of one batch, in keys and bytes. They bound the lock hold time.
const BATCH_KEYS: usize = 64;
const BATCH_BYTES: usize = 1 << 20;

/// This node's role in a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// This node sends the slots.
    Export,
    /// This node receives the slots.
    Import,
}

/// One slot migration. The final states are `success`, `cancelled` and `failed`.
#[derive(Debug)]
pub struct Move {
    /// The migration's name, known to both nodes.
    pub name: NodeId,
    /// This node's role.
    pub side: Side,
    /// First and last of each range of slots.
    pub ranges: Vec<(u16, u16)>,
    /// The previous owner of the slots.
    pub source: NodeId,
    /// The new owner of the slots.
    pub target: NodeId,
    began_s: i64,
    progress: Mutex<Progress>,
    is_cancelled: AtomicBool,
}

/// The progress of a migration, for CLUSTER GETSLOTMIGRATIONS.
#[derive(Debug, Clone)]
struct Progress {
    state: &'static str,
    /// The reason for a failure.
    message: String,
    changed_s: i64,
    heard_s: i64,
}

impl Move {
    pub(crate) fn new(
        name: NodeId,
        side: Side,
        ranges: Vec<(u16, u16)>,
        (source, target): (NodeId, NodeId),
        now_s: i64,
    ) -> Self {
        let state = if side == Side::Export { "connecting" } else { "waiting-for-ack" };
        let progress = Progress { state, message: String::new(), changed_s: now_s, heard_s: now_s };
        let progress = Mutex::new(progress);
        let is_cancelled = AtomicBool::new(false);
        Self { name, side, ranges, source, target, began_s: now_s, progress, is_cancelled }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a slot is one of those that move.
    pub fn has(&self, slot: u16) -> bool {
        self.ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot))
    }

    /// The slots.
    pub fn slots(&self) -> impl Iterator<Item = u16> {
        self.ranges.iter().flat_map(|(first, last)| *first..=*last)
    }

    /// Changes the state, unless the migration has ended.
    pub fn set(&self, state: &'static str, now_s: i64) {
        let mut progress = self.progress();
        if !is_end(progress.state) {
            (progress.state, progress.changed_s) = (state, now_s);
        }
    }

    /// Marks the migration as failed, unless it has ended.
    pub fn fail(&self, why: &str, now_s: i64) {
        let state = if self.is_cancelled() { "cancelled" } else { "failed" };
        let mut progress = self.progress();
        if !is_end(progress.state) {
            (progress.state, progress.changed_s) = (state, now_s);
            why.clone_into(&mut progress.message);
        }
    }

    /// Whether the migration is in a final state.
    pub fn is_over(&self) -> bool {
        is_end(self.progress().state)
    }

    /// Records activity of the other node.
    pub fn hear(&self, now_s: i64) {
        self.progress().heard_s = now_s;
    }

    /// Time of the other node's last message, in Unix seconds.
    pub fn heard_s(&self) -> i64 {
        self.progress().heard_s
    }

    /// Asks the migration's thread to abort.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Whether cancellation was requested.
    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }

    /// Writes the migration's entry of CLUSTER GETSLOTMIGRATIONS.
    pub(crate) fn write(&self, reply: &mut Reply<'_>) {
        let progress = self.progress().clone();
        let ranges: Vec<String> =
            self.ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect();
        let side = if self.side == Side::Export { "EXPORT" } else { "IMPORT" };
        let texts = [
            ("name", self.name.as_str()),
            ("operation", side),
            ("slot_ranges", &ranges.join(" ")),
            ("target_node", self.target.as_str()),
            ("source_node", self.source.as_str()),
        ];
        let times = [
            ("create_time", self.began_s),
            ("last_update_time", progress.changed_s),
            ("last_ack_time", progress.heard_s),
        ];
        reply.map(12);
        for (name, text) in texts {
            reply.bulk(name);
            reply.bulk(text);
        }
        for (name, time) in times {
            reply.bulk(name);
            reply.integer(time);
        }
        for (name, text) in [("state", progress.state), ("message", &progress.message)] {
            reply.bulk(name);
            reply.bulk(text);
        }
        // There is no child process, and no buffer of changes: they are names in the shards.
        for name in ["cow_size", "remaining_repl_size"] {
            reply.bulk(name);
            reply.integer(0);
        }
    }
}

fn is_end(state: &str) -> bool {
    matches!(state, "success" | "cancelled" | "failed")
}

impl Cluster {
    /// All moves that are known, the oldest first.
    pub(crate) fn moves(&self) -> MutexGuard<'_, Vec<Arc<Move>>> {
        self.moves.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a migration. Keeps the last `remembered` finished ones.
    pub(crate) fn begin_move(&self, new: Move, remembered: usize) -> Arc<Move> {
        let new = Arc::new(new);
        let mut moves = self.moves();
        let over = moves.iter().filter(|old| old.is_over()).count();
        let mut excess = over.saturating_sub(remembered);
        moves.retain(|old| {
            let goes = excess > 0 && old.is_over();
            excess -= usize::from(goes);
            !goes
        });
        moves.push(Arc::clone(&new));
        new
    }
}

/// Handles the loss of an import's connection: deletes the received keys, unless this node now owns
/// the slots.
pub fn abandon(engine: &'static Engine, import: &Move, now_s: i64) {
    if !import.is_over() {
        import.fail("The connection to the source was lost", now_s);
        engine.host.log(&format!("Slot migration {} failed: the source has gone", import.name));
        engine.cluster.leaving().extend(import.slots());
    }
}

/// Appends a command of the protocol, for either end.
pub fn say(out: &mut Vec<u8>, words: &[&str]) {
    push_command(out, &[&["CLUSTER", "SYNCSLOTS"], words].concat());
}

/// The keys of the slots that leave, as commands for the target.
#[derive(Debug)]
pub struct Exporter {
    engine: &'static Engine,
    lp: Box<LoopState>,
    job: Arc<Move>,
    slots: VecDeque<u16>,
    /// Keys to be sent, with their databases.
    names: VecDeque<(DbIndex, Box<[u8]>)>,
    /// The database that the target has selected.
    selected: Option<DbIndex>,
}

impl Exporter {
    /// Creates an exporter that has sent nothing.
    pub fn new(engine: &'static Engine, job: Arc<Move>) -> Self {
        let lp = LoopState::new(engine, 0, Bin::inline(), 0);
        let slots = job.slots().collect();
        Self { engine, lp, job, slots, names: VecDeque::new(), selected: None }
    }

    /// Commands for the next keys; `None` when all have been sent.
    pub fn next(&mut self, now: Now) -> Option<Vec<u8>> {
        while self.names.is_empty() {
            let slot = self.slots.pop_front()?;
            let Some(stretch) = stretch(slot) else { continue };
            let shards = &self.engine.shards;
            // No key of the slot is detached while its names are taken.
            let _whole = shards.whole();
            self.names = shards.visit(shards.of(stretch.hash), |shard| {
                shard.begin_export(slot);
                let dbs = shard.dbs();
                let names = dbs.flat_map(|(index, db)| {
                    db.slot_entries(slot).map(move |entry| (index, Box::from(entry.key)))
                });
                names.collect()
            });
        }
        Some(self.batch(now))
    }

    /// Commands for keys that have changed since they were sent. Fails if a database was flushed or
    /// swapped.
    pub fn changes(&mut self, now: Now) -> Result<Vec<u8>, &'static str> {
        let (shards, job) = (&self.engine.shards, &self.job);
        for id in 0..shards.count() {
            let changed =
                shards.visit(id as u16, |shard| shard.take_exported(|slot| job.has(slot)));
            self.names.extend(changed.ok_or("Data was flushed")?);
        }
        let mut out = Vec::new();
        while !self.names.is_empty() {
            out.append(&mut self.batch(now));
        }
        Ok(out)
    }

    /// Commands for the next batch of `names`.
    fn batch(&mut self, now: Now) -> Vec<u8> {
        let (engine, lp) = (self.engine, &mut self.lp);
        lp.begin_turn(engine, now);
        let few = self.names.len().min(BATCH_KEYS);
        let names: Vec<(DbIndex, Box<[u8]>)> = self.names.drain(..few).collect();
        let keys: Vec<Key<'_>> = names.iter().map(|(_, name)| Key::new(name)).collect();
        let mut plan = Plan::none();
        plan.add_keys(&engine.shards, &keys);
        let mut locked = lock_patiently(&engine.shards, &plan, &keys);
        lp.work.writes = false;
        let env = env!(engine, lp, true);
        let mut data =
            Data { locked: &mut locked, db: 0, env: &env, work: &mut lp.work, keys: &[] };
        let mut out = Vec::new();
        let mut sent = 0;
        for ((db, _), key) in names.iter().zip(&keys) {
            if out.len() >= BATCH_BYTES {
                break;
            }
            sent += 1;
            data.db = *db;
            if self.selected.replace(*db) != Some(*db) {
                push_command(&mut out, &["SELECT".to_owned(), db.to_string()]);
            }
            let Some(slot) = data.find(*key) else {
                push_command(&mut out, &[b"DEL", key.name]);
                continue;
            };
            let until = data.expiry_at(*key, slot).unwrap_or(0).to_string();
            let db = data.db_of(*key);
            let payload = payload(&db.stored(&db.entry(slot)), data.env, Form::Own);
            let words: [&[u8]; 6] =
                [b"RESTORE", key.name, until.as_bytes(), &payload, b"REPLACE", b"ABSTTL"];
            push_command(&mut out, &words);
        }
        conclude(engine, &mut data);
        drop(locked);
        for name in names.into_iter().skip(sent).rev() {
            self.names.push_front(name);
        }
        out
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        let shards = &self.engine.shards;
        for id in 0..shards.count() {
            shards.visit(id as u16, |shard| shard.end_export(|slot| self.job.has(slot)));
        }
    }
}
