//! Background work on an event loop's share of the shards: incremental active expiry and
//! compaction.
//!
//! Maintenance ticks `hz` times a second. While keys are due, expiry runs in steps of [`STEP_NS`]
//! with a poll between steps, within a bounded share of the loop's time. A client waits for at most
//! one step. Compaction checks enough shards per tick to cover all of them in about [`ROUND_LOOKS`]
//! ticks, and moves the entries of a sparse shard in the same steps. A shard whose compaction freed
//! little is skipped for a while, or until it loses more keys.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use ochre_engine::engine::Engine;
use ochre_engine::request::blocking;
use ochre_engine::state::pause::Pause;
use ochre_engine::worker::LoopState;
use ochre_keyspace::lock::ShardId;

use crate::clock::Clock;
use crate::host::resident;
use crate::huge_pages::HugePages;

/// Maximum burst of work after idle time, in nanoseconds. Each `active-expire-effort` level above 1
/// adds half.
const SLICE_NS: u64 = 500_000;
/// Duration of one maintenance step, in nanoseconds.
const STEP_NS: u64 = 50_000;
/// Maintenance uses at most 1/`SHARE` of the event loop's time.
const SHARE: u64 = 4;
/// Segments compacted per lock acquisition.
const COMPACT_SEGMENTS: usize = 1;
/// Ticks needed to check all of a loop's shards: one second at `hz 10`.
const ROUND_LOOKS: usize = 10;
/// A compaction must free 1/`GAIN` of the arena, or the shard backs off.
const GAIN: usize = 16;
/// Length of a shard's back-off, in rounds.
const REST_ROUNDS: u32 = 60;

/// An event loop's active expiry and compaction state.
#[derive(Debug)]
pub(crate) struct Maintenance {
    owner: usize,
    loops: usize,
    /// Start of the last step, in nanoseconds.
    last_ns: u64,
    /// Time of the last RSS query, in nanoseconds.
    asked_ns: u64,
    /// Remaining time budget, in nanoseconds.
    credit_ns: u64,
    /// The last step of expiry stopped for lack of time.
    more: bool,
    files_at_ms: i64,
    compaction: Option<Compaction>,
    next_shard: usize,
    resting: HashMap<ShardId, Rest>,
    huge_pages: HugePages,
}

/// Back-off state of a shard whose compaction freed little.
#[derive(Debug)]
struct Rest {
    /// Rounds that are left.
    rounds: u32,
    /// The database's key count when the back-off began.
    keys: usize,
    db: u16,
}

/// Whether eviction work remains that commands did not finish.
fn over_maxmemory(lp: &LoopState) -> bool {
    lp.live.maxmemory > 0 && ochre_base::memory::used() > lp.live.maxmemory
}

/// Progress of a running compaction.
#[derive(Debug)]
struct Compaction {
    shard: ShardId,
    db: u16,
    segment: usize,
    /// Bytes that the arena held before.
    held: usize,
}

impl Maintenance {
    pub(crate) fn new(owner: usize, loops: usize) -> Self {
        Self {
            owner,
            loops,
            last_ns: 0,
            asked_ns: 0,
            credit_ns: 0,
            more: false,
            files_at_ms: 0,
            compaction: None,
            next_shard: owner,
            resting: HashMap::new(),
            huge_pages: HugePages::begin(),
        }
    }

    /// Tick interval when no work is due, in milliseconds.
    fn look_ms(lp: &LoopState) -> u64 {
        1000 / u64::from(lp.live.settings.hz.max(1))
    }

    /// Longest time to wait for events, in milliseconds.
    pub(crate) fn wait_ms(&self, lp: &LoopState) -> u64 {
        let has_work = self.more || self.compaction.is_some();
        match has_work {
            true if self.credit_ns >= STEP_NS => 0,
            true => 1,
            false => Self::look_ms(lp),
        }
    }

    /// Whether the once-a-second persistence tasks are due.
    pub(crate) fn files_are_due(&mut self, now_ms: i64) -> bool {
        let due = now_ms - self.files_at_ms >= 1000;
        if due {
            self.files_at_ms = now_ms;
        }
        due
    }

    /// Whether there is a step to do.
    pub(crate) fn is_due(&self, lp: &LoopState, clock: &Clock) -> bool {
        let now_ns = clock.ticks_ns();
        match self.more || self.compaction.is_some() {
            true => self.earned_ns(lp, now_ns) >= STEP_NS,
            false => now_ns - self.last_ns >= Self::look_ms(lp) * 1_000_000,
        }
    }

    /// The current time budget, in nanoseconds.
    fn earned_ns(&self, lp: &LoopState, now_ns: u64) -> u64 {
        let effort = u64::from(lp.live.settings.active_expire_effort.max(1));
        let slice = SLICE_NS + SLICE_NS / 2 * (effort - 1);
        self.credit_ns.saturating_add((now_ns - self.last_ns) / SHARE).min(slice)
    }

    /// Runs one step at the end of an iteration, if due.
    pub(crate) fn turn(&mut self, engine: &'static Engine, lp: &mut LoopState, clock: &Clock) {
        if !self.is_due(lp, clock) {
            return;
        }
        let now_ns = clock.ticks_ns();
        let earned = self.earned_ns(lp, now_ns);
        self.last_ns = now_ns;
        self.look(engine, lp, clock, now_ns);
        self.credit_ns = earned.saturating_sub(clock.ticks_ns() - now_ns);
    }

    /// One step of each kind of work.
    fn look(&mut self, engine: &'static Engine, lp: &mut LoopState, clock: &Clock, now_ns: u64) {
        ochre_base::memory::note_peak();
        // Steps run back to back; query the kernel only once per tick.
        let is_time = now_ns - self.asked_ns >= Self::look_ms(lp) * 1_000_000;
        if self.owner == 0 && is_time {
            self.asked_ns = now_ns;
            let (used, resident) = (ochre_base::memory::used() as u64, resident() as u64);
            self.huge_pages.look(lp.live.settings.huge_pages, used, resident);
        }
        // A replica leaves expiry to its primary, and the log must not grow during a failover.
        let paused = engine.pause(lp.now.unix_ms) != Pause::Off;
        let rests = lp.follows || engine.failover.is_on() || paused || lp.live.settings.import_mode;
        if engine.active_expire.load(Ordering::Relaxed) && !rests {
            self.expire(engine, lp, clock, now_ns, STEP_NS);
        }
        if self.owner == 0 && !paused && engine.cluster.is_on() {
            self.more |= ochre_engine::cluster::data::drop_some(engine, lp);
        }
        if lp.follows && engine.active_expire.load(Ordering::Relaxed) && !paused {
            let keys = ochre_engine::maintenance::own_keys::expire(engine, lp);
            engine.stats(lp.index).expired_keys += keys;
        }
        self.more |= !paused
            && over_maxmemory(lp)
            && ochre_engine::maintenance::eviction::make_room(engine, lp)
            && over_maxmemory(lp);
        if !self.more {
            self.compact(engine, clock, now_ns + STEP_NS);
        }
    }

    fn expire(
        &mut self,
        engine: &'static Engine,
        lp: &mut LoopState,
        clock: &Clock,
        began_ns: u64,
        step_ns: u64,
    ) {
        let done = lp.expire.run(
            &engine.shards,
            (self.owner, self.loops),
            &engine.log,
            &lp.bin,
            lp.now.unix_ms,
            || clock.ticks_ns() - began_ns >= step_ns,
            engine,
        );
        let mut gone = std::mem::take(&mut lp.expire.gone);
        blocking::tell_of_gone(engine, lp, &mut gone);
        lp.expire.gone = gone;
        let fields_left = ochre_engine::maintenance::field_expiry::run(
            engine,
            lp,
            (self.owner, self.loops),
            || clock.ticks_ns() - began_ns >= step_ns,
        );
        let elapsed_ms = (clock.ticks_ns() - began_ns) / 1_000_000;
        let threshold_ms = lp.live.settings.latency_monitor_threshold_ms;
        if threshold_ms > 0 && elapsed_ms >= threshold_ms {
            let now_s = lp.now.unix_ms / 1000;
            engine.latency(|monitor| monitor.add("expire-cycle", now_s, elapsed_ms));
        }
        self.more = done.out_of_time || fields_left;
        let mut stats = engine.stats(lp.index);
        stats.expired_keys += done.keys;
        stats.expire_cycle_us += (clock.ticks_ns() - began_ns) / 1000;
        if done.out_of_time {
            stats.expire_time_cap_reached += 1;
        }
    }

    /// Moves entries out of sparse chunks, a few segments at a time, to free memory.
    fn compact(&mut self, engine: &'static Engine, clock: &Clock, until_ns: u64) {
        let shards = engine.shards.count() / self.loops;
        let mut looks = (shards / ROUND_LOOKS).max(1);
        while clock.ticks_ns() < until_ns {
            let Some(compaction) = &mut self.compaction else {
                if looks == 0 {
                    return;
                }
                looks -= 1;
                self.begin(engine);
                continue;
            };
            let Compaction { shard, db, segment, held } = compaction;
            let left = engine.shards.try_lock_one(*shard, |shard| {
                let data = shard.db_mut(*db);
                for _ in 0..COMPACT_SEGMENTS {
                    if *segment >= data.table().segments() {
                        data.end_compaction();
                        return Some((data.heap_bytes().1, data.len()));
                    }
                    data.compact_segment(*segment);
                    *segment += 1;
                }
                None
            });
            // Do not wait for a busy lock: a slow script may hold it.
            let Some(left) = left else { return };
            if let Some((left, keys)) = left {
                if held.saturating_sub(left) < *held / GAIN {
                    let rest = Rest { rounds: REST_ROUNDS, keys, db: *db };
                    self.resting.insert(*shard, rest);
                }
                self.compaction = None;
            }
        }
    }

    /// Looks at the next shard of this loop for a database worth compacting.
    fn begin(&mut self, engine: &'static Engine) {
        let id = self.next_shard as ShardId;
        self.next_shard += self.loops;
        if self.next_shard >= engine.shards.count() {
            self.next_shard = self.owner;
        }
        if let Some(rest) = self.resting.get_mut(&id) {
            rest.rounds -= 1;
            let keys = engine.shards.try_lock_one(id, |shard| shard.db(rest.db).len());
            if rest.rounds > 0 && keys.is_none_or(|keys| keys + keys / GAIN >= rest.keys) {
                return;
            }
            self.resting.remove(&id);
        }
        let compaction = engine.shards.try_lock_one(id, |shard| {
            let (db, data) = shard
                .dbs_mut()
                .find_map(|(db, data)| data.begin_compaction().then_some((db, data)))?;
            let held = data.heap_bytes().1;
            Some(Compaction { shard: id, db, segment: 0, held })
        });
        self.compaction = compaction.flatten();
    }
}
