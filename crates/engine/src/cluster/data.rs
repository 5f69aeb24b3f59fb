//! The cluster bus thread's access to the data set.
//!
//! The bus thread must not wait for a lock that a slow command holds. So the `cluster-data` thread
//! runs the jobs that take locks, in order. Event loop 0 deletes the keys of lost slots in small
//! steps; meanwhile the gate redirects clients to the new owner.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use ochre_base::clock::{Millis, Now};
use ochre_base::slot::stretch;
use ochre_cluster::output::PubSub;
use ochre_cluster::{Facts, Handle, Server, View};
use ochre_keyspace::db::Key;
use ochre_keyspace::expire::delete;
use ochre_keyspace::lazyfree::Bin;
use ochre_keyspace::log::Effects;
use ochre_keyspace::notify::Class;

use crate::actions::{pubsub, replication};
use crate::engine::Engine;
use crate::request::apply;
use crate::state::mailbox::Message;
use crate::state::pause::Holder;
use crate::state::primary_link::{LinkState, Primary};
use crate::worker::LoopState;

/// Keys that are deleted under one hold of a shard's lock.
const STEP: usize = 64;
/// Sleep time of the thread while no pause is in progress.
const IDLE: Duration = Duration::from_secs(3600);

/// A request to the `cluster-data` thread.
enum Job {
    Follow(Primary),
    Lead,
    DropAll(Now),
    Pause(Duration),
    Resume,
}

/// The engine for the bus thread.
pub struct NodeData {
    engine: &'static Engine,
    jobs: Sender<Job>,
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
        std::thread::Builder::new()
            .name("cluster-data".into())
            .spawn(move || work(engine, &handle, &queue))?;
        Ok(Self { engine, jobs, clock })
    }

    fn ask(&self, job: Job) {
        // The thread ends with the process only.
        drop(self.jobs.send(job));
    }
}

fn work(engine: &'static Engine, handle: &Handle, queue: &Receiver<Job>) {
    let mut patience = IDLE;
    loop {
        let job = match queue.recv_timeout(patience) {
            Ok(job) => job,
            Err(RecvTimeoutError::Timeout) => Job::Resume,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        match job {
            Job::Follow(primary) => {
                if engine.following.primary().as_ref() != Some(&primary) {
                    engine.following.follow(primary);
                    engine.tell_all(|| Message::LookAround);
                }
            }
            Job::Lead => {
                if engine.following.is_on() {
                    replication::promote(engine);
                    engine.tell_all(|| Message::LookAround);
                }
            }
            Job::DropAll(now) => apply::empty(engine, &Bin::inline(), now, false),
            Job::Pause(limit) => {
                engine.hold_writes(Holder::ClusterFailover, true);
                engine.settled_end();
                handle.writes_paused();
                patience = limit;
            }
            Job::Resume => {
                engine.hold_writes(Holder::ClusterFailover, false);
                engine.tell_all(|| Message::LookAround);
                patience = IDLE;
            }
        }
    }
}

impl Server for NodeData {
    fn facts(&self) -> Facts {
        let following = &self.engine.following;
        if !following.is_on() {
            return Facts { offset: self.engine.log.end(), ..Facts::default() };
        }
        let (view, now) = (following.view(), (self.clock)().unix_ms);
        let link_is_up = following.is_linked();
        let since = if link_is_up { view.last_io_ms } else { view.down_since_ms };
        // During a full synchronization there is no data, so clients must not be sent here.
        let has_data = view.state != LinkState::Sync;
        Facts {
            offset: if has_data { self.engine.log.end() } else { 0 },
            link_is_up,
            data_age: (since > 0).then(|| (now - since).max(0)),
        }
    }

    fn follow(&mut self, ip: &str, port: u16, _is_same_shard: bool) {
        // The replication ID decides whether a partial synchronization is possible.
        self.ask(Job::Follow(Primary { host: ip.to_owned(), port }));
    }

    fn lead(&mut self) {
        self.ask(Job::Lead);
    }

    fn drop_slots(&mut self, ranges: &[(u16, u16)]) {
        let slots = ranges.iter().flat_map(|(first, last)| *first..=*last);
        self.engine.cluster.leaving().extend(slots);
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
        match kind {
            PubSub::Everywhere => pubsub::publish(self.engine, channel, message),
            PubSub::Shard => pubsub::publish_shard(self.engine, channel, message),
        };
    }

    fn view_changed(&mut self, view: &Arc<View>) {
        self.engine.cluster.usage.forget(&view.elsewhere);
        self.engine.acl.recheck();
        self.engine.tell_all(|| Message::ClusterChanged);
    }
}

impl Engine {
    /// Number of keys in a cluster slot, in all databases.
    pub fn keys_in_slot(&self, slot: u16) -> u64 {
        let Some(stretch) = stretch(slot) else { return 0 };
        self.shards.visit(self.shards.of(stretch.hash), |shard| {
            shard.dbs().map(|(_, db)| db.slot_len(slot) as u64).sum()
        })
    }
}

/// Deletes some keys of slots that other nodes own now; true if more are left. Called by event loop 0.
pub fn drop_some(engine: &'static Engine, lp: &LoopState) -> bool {
    let Some(handle) = engine.cluster.handle() else { return false };
    let Some(slot) = engine.cluster.leaving().front().copied() else { return false };
    let Ok(_whole) = engine.shards.try_whole() else { return true };
    // The slot may have come back, and a replica gets the deletions from its primary.
    let is_over = lp.follows || handle.view().is_mine(slot) || drop_keys(engine, lp, slot);
    let mut leaving = engine.cluster.leaving();
    if is_over && leaving.front() == Some(&slot) {
        leaving.pop_front();
    }
    !leaving.is_empty()
}

/// Deletes some keys of a slot, in all databases; true if none is left.
pub(crate) fn drop_keys(engine: &'static Engine, lp: &LoopState, slot: u16) -> bool {
    let Some(stretch) = stretch(slot) else { return true };
    engine.shards.visit(engine.shards.of(stretch.hash), |shard| {
        let mut effects = Effects::default();
        let mut left = STEP;
        for index in shard.numbers() {
            let entries = shard.db(index).slot_entries(slot);
            let names: Vec<Vec<u8>> = entries.take(left).map(|e| e.key.to_vec()).collect();
            left -= names.len();
            for name in names {
                debug_assert_eq!(
                    engine.shards.of(Key::new(&name).hash),
                    engine.shards.of(stretch.hash)
                );
                let why = (Class::Generic, "del");
                delete(shard, index, &name, why, &engine.log, &mut effects, &lp.bin, engine);
            }
        }
        if !effects.is_empty() {
            engine.log.append(&effects);
        }
        left > 0
    })
}
