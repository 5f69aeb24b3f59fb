//! The cluster bus thread's access to the data set.
//!
//! The bus thread must not wait for a lock that a slow command holds. So the `cluster-data` thread
//! runs the jobs that take locks, in order. Event loop 0 deletes the keys of lost slots in small
//! steps; meanwhile the gate redirects clients to the new owner.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ochre_base::clock::{Millis, Now, SteadyTime};
use ochre_base::slot::{SLOTS, stretch};
use ochre_cluster::output::PubSub;
use ochre_cluster::{Facts, Handle, Server, ShardChange, View};
use ochre_command::Key;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_keyspace::lock::Locked;
use ochre_keyspace::shard::Shard;
use ochre_os::channel::{Receiver, RecvTimeoutError, Sender, channel};
use ochre_os::thread;
use ochre_pubsub::Kind;

use crate::actions::{group, history, membership, pubsub, replication, restart};
use crate::context::Context;
use crate::engine::Engine;
use crate::request::apply;
use crate::request::commit::commit;
use crate::state::mailbox::Message;
use crate::state::pause::PauseCause;
use crate::state::primary_link::{Freshness, LinkState, Primary, Relocation};
use crate::state::slot_migration::Side;
use crate::worker::{Caller, Worker};

/// Maximum keys deleted per acquisition of a shard lock.
const STEP: usize = 64;
/// Sleep time of the thread while no pause is in progress.
const IDLE: Duration = Duration::from_secs(3600);

/// Milliseconds for which an empty primary waits for its replicas to connect.
const ALONE_MAX_MS: Millis = 4000;

/// A request to the `cluster-data` thread.
enum Job {
    Follow { primary: Primary, shard_change: ShardChange },
    Lead,
    DropAll(Now),
    Pause(Duration),
    Resume,
}

/// The bus thread's interface to the engine.
pub struct NodeData {
    engine: &'static Engine,
    jobs: Sender<Job>,
    /// Slots that this node has lost. Their deletion waits for the next view, because the old view
    /// would cancel it.
    lost: Vec<u16>,
    /// The primary that the server was last asked to replicate from.
    wanted: Option<Primary>,
    /// The steady time since which this empty primary has had live replicas that do not reach it.
    alone_since_ms: Cell<Option<SteadyTime>>,
    clock: Box<dyn Fn() -> Now + Send>,
}

impl NodeData {
    /// Starts the thread for work that takes locks. `clock` is the server's.
    pub fn start(
        engine: &'static Engine,
        handle: Arc<Handle>,
        clock: Box<dyn Fn() -> Now + Send>,
    ) -> io::Result<Self> {
        let (jobs, queue) = channel();
        thread::spawn("cluster-data", move || work(engine, &handle, &queue))?;
        Ok(Self {
            engine,
            jobs,
            lost: Vec::new(),
            wanted: None,
            alone_since_ms: Cell::new(None),
            clock,
        })
    }

    /// Whether this primary reaches no majority of its group, while its replicas could form one.
    fn should_step_down(&self, now_ms: SteadyTime) -> bool {
        let engine = self.engine;
        let has_successors = || engine.cluster.replicas_alive() > engine.settings().sync_replicas;
        if !engine.group.is_on() {
            return false;
        }

        let is_alone = history::is_empty_and_alone(engine) && has_successors();
        let since_ms = is_alone.then(|| self.alone_since_ms.get().unwrap_or(now_ms));
        self.alone_since_ms.set(since_ms);

        since_ms.is_some_and(|since_ms| now_ms - since_ms > ALONE_MAX_MS)
            || (group::with(engine, |machine| machine.is_cut_off()) && has_successors())
    }

    fn ask(&self, job: Job) {
        // The receiving thread runs until the process exits.
        drop(self.jobs.send(job));
    }
}

fn work(engine: &'static Engine, handle: &Handle, queue: &Receiver<Job>) {
    let mut timeout = IDLE;
    loop {
        let job = match queue.recv_timeout(timeout) {
            Ok(job) => job,
            // A pause ends by itself when its time limit has passed.
            Err(RecvTimeoutError::Timeout) => Job::Resume,
            Err(RecvTimeoutError::Disconnected) => return,
        };

        match job {
            Job::Follow { primary, shard_change } => {
                if shard_change == ShardChange::SamePrimary {
                    engine.primary_link.follow_moved(primary);
                } else if shard_change != ShardChange::None {
                    let is_leaving = shard_change == ShardChange::Deliberate
                        || !engine.cluster.running(Side::Export).is_empty();
                    let relocation =
                        if is_leaving { Relocation::Leaving } else { Relocation::Displaced };
                    engine.primary_link.follow_other_shard(primary, relocation);
                } else if engine.primary_link.primary().as_ref() != Some(&primary) {
                    engine.primary_link.follow(primary);
                }
                engine.send_to_all(|| Message::Wake);
            }
            Job::Lead => {
                if engine.primary_link.is_on() {
                    replication::promote(engine);
                    engine.send_to_all(|| Message::Wake);
                }
            }
            Job::DropAll(now) => {
                apply::empty(engine, &LazyFree::inline(), now, false);
                membership::leave_group(engine);
            }
            Job::Pause(limit) => {
                let until_ms = engine.host.now().steady_ms + limit.as_millis() as i64;
                engine
                    .pauses
                    .cluster_failover_ends_ms
                    .store(until_ms, std::sync::atomic::Ordering::Relaxed);
                engine.pause_writes(PauseCause::ClusterFailover, true);
                engine.shards.barrier();
                handle.writes_paused();
                timeout = limit;
            }
            Job::Resume => {
                engine.pause_writes(PauseCause::ClusterFailover, false);
                engine.send_to_all(|| Message::Wake);
                timeout = IDLE;
            }
        }
    }
}

impl Server for NodeData {
    fn facts(&self) -> Facts {
        let primary_link = &self.engine.primary_link;
        if self.wanted.is_some() && primary_link.primary() != self.wanted {
            // The link still describes the previous primary.
            return Facts::default();
        }

        if !primary_link.is_on() {
            let now_ms = (self.clock)().steady_ms;
            let yielded = restart::yielded_offset(self.engine, now_ms);
            // Voters refuse a replica that is behind this offset. In a group, any replica will do.
            let steps_down = self.should_step_down(now_ms);
            let offset =
                if steps_down { 0 } else { yielded.unwrap_or_else(|| self.engine.log.end()) };
            return Facts {
                offset,
                cleared_offset: restart::cleared_offset(self.engine),
                awaits_failover: restart::is_yielding(self.engine, now_ms) || steps_down,
                ..Facts::default()
            };
        }

        let view = primary_link.view();
        let now = (self.clock)().steady_ms;
        let link_is_up = primary_link.is_linked();
        // During a full synchronization there is no data, so clients must not be sent here.
        // A replica that lacks a write must rank last.
        let has_data = view.state != LinkState::Sync
            && view.freshness != Freshness::Unrelated
            && primary_link.divergence().is_none();

        Facts {
            offset: if has_data { self.engine.log.end() } else { 0 },
            link_is_up,
            cleared_offset: None,
            awaits_failover: view.keeps_data,
            is_in_group: self.engine.group.has_group_data(),
            is_unelectable: self.engine.is_unelectable(),
            data_age: match view.freshness {
                Freshness::At(since) => Some((now - since).max(0)),
                Freshness::Unknown | Freshness::Unrelated => None,
            },
        }
    }

    fn follow(&mut self, ip: &str, port: u16, shard_change: ShardChange) {
        let primary = Primary { host: ip.to_owned(), port };
        self.wanted = Some(primary.clone());
        self.ask(Job::Follow { primary, shard_change });
    }

    fn flush_writes(&mut self) {
        // Under the other policies, a stalled disk must not stop the heartbeats.
        let settings = &self.engine.settings();
        if settings.append_sync == ochre_config::snapshot::AppendSync::Always {
            self.engine.host.write_log(self.engine, settings);
        }
    }

    fn lead(&mut self) {
        self.wanted = None;
        self.ask(Job::Lead);
    }

    fn drop_slots(&mut self, ranges: &[(u16, u16)]) {
        let slots = ranges.iter().flat_map(|(first, last)| *first..=*last);
        self.lost.extend(slots);
    }

    fn drop_all(&mut self) {
        self.ask(Job::DropAll((self.clock)()));
    }

    fn pause_writes(&mut self, timeout: Millis) {
        self.ask(Job::Pause(Duration::from_millis(timeout.max(0).unsigned_abs())));
    }

    fn resume_writes(&mut self) {
        self.ask(Job::Resume);
    }

    fn deliver(&mut self, kind: PubSub, channel: &[u8], message: &[u8]) {
        let kind = if kind == PubSub::Shard { Kind::Shard } else { Kind::Channel };
        pubsub::relay(self.engine, kind, channel, message);
    }

    fn view_changed(&mut self, view: &Arc<View>) {
        if let [first, more @ ..] = &self.lost[..]
            && !view.me().is_replica
        {
            let more =
                if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
            let text =
                format!("Deleting keys in dirty slot {first}{more}: another node is the owner");
            self.engine.host.log(&text);
        }
        self.engine.cluster.leaving().extend(self.lost.drain(..));
        let is_gone = |slot| view.elsewhere.contains(slot) || view.owner(slot).is_none();
        self.engine.cluster.usage.forget(is_gone);
        self.engine.shards.raise_version();
        self.engine.send_to_all(|| Message::ClusterChanged);
    }
}

/// Schedules the deletion of loaded keys whose slots belong to other shards, as Valkey does. They
/// remain from an interrupted migration, and would reappear if the slot moved here key by key.
pub fn drop_foreign_keys(engine: &Engine) {
    let slots = foreign_slots(engine);
    if !slots.is_empty() {
        engine.host.log(&format!(
            "Deleting the loaded keys of {} slots that other nodes own",
            slots.len()
        ));
        engine.cluster.leaving().extend(slots);
    }
}

/// The slots of other shards in which this primary has keys, ascending.
pub fn foreign_slots(engine: &Engine) -> Vec<u16> {
    let view = engine.cluster.handle().map(|handle| handle.view());
    let Some(view) = view.filter(|view| !view.me().is_replica) else { return Vec::new() };
    view.elsewhere.iter().filter(|slot| has_keys(engine, *slot)).collect()
}

/// Marks a replica's loaded data as unrelated if all its keys belong to other shards. The replica has
/// changed shards since it wrote its files, so their offset must not win an election.
pub fn note_foreign_data(engine: &Engine) {
    let view = engine.cluster.handle().map(|handle| handle.view());
    let Some(view) = view.filter(|view| view.me().is_replica) else { return };

    let mut used = (0..SLOTS as u16).filter(|slot| has_keys(engine, *slot)).peekable();
    if used.peek().is_some() && used.all(|slot| view.elsewhere.contains(slot)) {
        engine.host.log("All loaded keys belong to other shards. They do not count in a failover.");
        engine.primary_link.forget_data();
    }
}

fn has_keys(engine: &Engine, slot: u16) -> bool {
    let is_used = |shard: &mut Shard| shard.views().any(|view| view.slot_len(slot) > 0);
    stretch(slot).is_some_and(|at| engine.shards.visit(engine.shards.of(at.hash), is_used))
}

/// Deletes some keys of slots that other nodes own now; true if more are left. Called by event loop 0.
pub fn drop_some(engine: &'static Engine, worker: &mut Worker) -> bool {
    // Most slots are empty after a promotion.
    let front = || engine.cluster.leaving().front().copied();
    for _ in 0..STEP {
        let Some(slot) = front() else { return false };
        drop_of_slot(engine, worker, slot);
        if front() == Some(slot) {
            break;
        }
    }
    front().is_some()
}

/// Deletes some keys of the first slot in the queue, and removes it from there once it is done.
fn drop_of_slot(engine: &'static Engine, worker: &mut Worker, slot: u16) {
    let Some(handle) = engine.cluster.handle() else { return };
    // An election's view is published before the promotion has ended. The slot waits for that.
    if worker.follows && !handle.view().me().is_replica {
        return;
    }

    let id = stretch(slot).map_or(0, |at| engine.shards.of(at.hash));
    let Ok(mut locked) = worker.runner.lock_shards(id..id + 1) else { return };

    // This node may own the slot again, and a replica receives deletions from its primary. An import
    // ends after its view is published, so the view is read second.
    let is_back = |view: &View| view.is_mine(slot) || view.importing.contains_key(&slot);
    let keeps_keys = worker.leaves_data_alone()
        || engine.cluster.imports_slot(slot)
        || super::slot_membership::keeps_slot(engine, slot)
        || is_back(&handle.view());

    let is_over = if keeps_keys {
        true
    } else {
        let is_empty = delete_some(engine, worker, &mut locked, slot);
        // A detached key may belong to the slot, and returns to the shard later.
        is_empty && !locked.each().any(Shard::has_detached)
    };

    commit(engine, worker, &mut locked, 0);
    drop(locked);

    let mut leaving = engine.cluster.leaving();
    if is_over && leaving.front() == Some(&slot) {
        leaving.pop_front();
    }
}

/// Deletes all keys of a slot now. The command is exclusive.
pub(crate) fn purge(cx: &mut Context<'_>, slot: u16) {
    let engine = cx.engine;
    let worker = &mut **cx.worker;
    let db = cx.session.db;
    if let Some(held) = &mut cx.outer_locks {
        while !delete_some(engine, worker, held, slot) {}
        return;
    }
    let mut locked = engine.shards.lock_all();
    if engine.group.is_on() && engine.log.follows() && !worker.is_replaying() {
        // This node has stopped leading since the gate.
        return;
    }
    while !delete_some(engine, worker, &mut locked, slot) {
        commit(engine, worker, &mut locked, db);
    }
    commit(engine, worker, &mut locked, db);
    worker.work.logged_to = engine.log.end();
}

/// Deletes up to [`STEP`] keys of a slot, in all databases; true if none is left. The slot's shard is
/// locked.
fn delete_some(
    engine: &'static Engine,
    worker: &mut Worker,
    locked: &mut Locked<'static>,
    slot: u16,
) -> bool {
    let Some(at) = stretch(slot) else { return true };
    debug_assert!(locked.holds(at.hash));
    let mut left = STEP;
    for index in locked.shard(at.hash).numbers() {
        let entries = locked.shard(at.hash).db(index).slot_entries(slot);
        let names: Vec<Vec<u8>> = entries.take(left).map(|e| e.key.to_vec()).collect();
        left -= names.len();
        worker.with_data(engine, locked, Caller::server(index), |data| {
            // The keys live on elsewhere, so no keyspace event tells of their deletion.
            for name in &names {
                data.remove_unannounced(Key::new(name));
            }
        });
    }
    left > 0
}
