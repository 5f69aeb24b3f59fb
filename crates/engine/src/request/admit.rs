//! Admits a command that has passed the gate: it gets its locks and its time, or it waits.
//!
//! **One moment (G2).** The time is fixed once the locks are held, and stays until the commit. Most
//! commands use the thread's cached time, which is right to the millisecond. It is read again if a
//! shard has seen a later one, so the later of two commands on a key never has the earlier time.
//! Scripts and transactions always read the clock, because TIME shows its microseconds. The verdict
//! on memory is the gate's: see [`crate::worker::Worker::is_out_of_memory`].
//!
//! **Waiting (G3).** A refused command has had no effect. Its error is a [`Retry`].
//! The command stays in its client's input, and the client takes a ticket
//! ([`ochre_keyspace::admission`]). The ticket's waker sends [`Message::Resume`] to the client's event
//! loop. A thread without clients blocks instead.
//!
//! **Destinations.** A write may serve a blocked BLMOVE, which writes another key. So a writer locks
//! the destinations of its keys' waiters too, and theirs in turn. The companions of a value, such as the
//! targets of a time series' compactions, are locked in the same way.

use std::sync::Arc;
use std::task::{Wake, Waker};

use ochre_base::recipient::Recipient;
use ochre_command::{Key, ReplyError};
use ochre_keyspace::admission::queue::{Need, Wait as Request};
use ochre_keyspace::admission::{Obstacle, Refusal};
use ochre_keyspace::cold::Stub;
use ochre_keyspace::detach::KEYS_MAX;
use ochre_keyspace::lock::{Locked, ShardId};
use ochre_keyspace::shard::Shard;

use crate::context::Context;
use crate::engine::Engine;
use crate::request::detach::SLOW_NS;
use crate::session::{Session, Wait};
use crate::state::mailbox::Message;
use crate::state::wait;
use crate::worker::Worker;

/// The data that a command asks for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Scope<'a> {
    /// The command only reads these keys.
    Read(&'a [Key<'a>]),
    /// The command may write these keys.
    Write(&'a [Key<'a>]),
    /// The command visits shards one at a time. It gets no locks.
    Walk,
    /// The command reads the shards from the first ID up to the second one at once.
    Shards(ShardId, ShardId),
    /// The command may use any key. It gets no locks, but may take any.
    Exclusive,
}

impl<'a> Scope<'a> {
    /// The scope of a command that reads or writes `keys`.
    #[inline]
    pub(crate) fn of(keys: &'a [Key<'a>], writes: bool) -> Self {
        if writes { Self::Write(keys) } else { Self::Read(keys) }
    }

    fn need(self) -> Need {
        match self {
            Self::Read(keys) | Self::Write(keys) => Need::of(keys),
            Self::Walk | Self::Shards(..) | Self::Exclusive => Need::Everything,
        }
    }
}

/// The error of a command that must run again. It has had no effect, and holds no lock.
///
/// The box keeps a `Result` with this error in a register on the hot path.
#[derive(Debug)]
#[must_use]
pub(crate) struct Retry(Box<Cause>);

/// The reason for a [`Retry`].
#[derive(Debug)]
pub(crate) enum Cause {
    /// The command was not admitted to the data that it needs.
    Admission(Refusal, Need),
    /// The command needs these cold values.
    Disk(Vec<Stub>),
}

impl Retry {
    /// The retry of a command that has asked for `scope`.
    #[cold]
    #[inline(never)]
    pub(crate) fn new(refusal: Refusal, scope: Scope<'_>) -> Self {
        Self(Box::new(Cause::Admission(refusal, scope.need())))
    }

    /// The retry of a command that waits for cold values.
    pub(crate) fn for_disk(stubs: Vec<Stub>) -> Self {
        Self(Box::new(Cause::Disk(stubs)))
    }

    pub(crate) fn into_cause(self) -> Cause {
        *self.0
    }
}

/// The error of a handler that admits its command itself.
#[derive(Debug)]
pub(crate) enum HandlerError {
    /// The command has failed, and the client gets this error.
    Reply(ReplyError),
    /// The command must run again, and the client gets no reply yet.
    Retry(Retry),
}

/// The result of a handler that admits its command itself.
pub(crate) type HandlerResult = Result<(), HandlerError>;

impl From<ReplyError> for HandlerError {
    fn from(error: ReplyError) -> Self {
        Self::Reply(error)
    }
}

impl From<Retry> for HandlerError {
    fn from(retry: Retry) -> Self {
        Self::Retry(retry)
    }
}

/// Acquires the locks for a client's command.
#[inline(always)]
pub(crate) fn command(cx: &mut Context<'_>, scope: Scope<'_>) -> Result<Locked<'static>, Retry> {
    if let Scope::Exclusive = scope
        && let Err(obstacle) = exclusive_turn(cx)
    {
        return Err(Retry::new(obstacle.into(), scope));
    }
    match try_lock(cx.engine, cx.worker, scope) {
        Ok(locked) => Ok(locked),
        Err(refusal) => Err(Retry::new(refusal, scope)),
    }
}

/// Checks whether an exclusive command may run now; the error is what it must wait for. Consecutive
/// exclusive commands of a batch skip the check until together they count as slow.
fn exclusive_turn(cx: &mut Context<'_>) -> Result<(), Obstacle> {
    let worker = &mut **cx.worker;
    if worker.runner.is_exclusive() && worker.now.ticks < worker.turn_ends_ns {
        return Ok(());
    }
    worker.turn_ends_ns = worker.now.ticks + SLOW_NS;
    worker.runner.release();
    worker.runner.yield_to(cx.session.ticket.as_ref(), None, false)
}

/// Acquires the locks for a script or transaction, and reads the precise time.
pub(crate) fn sequence(cx: &mut Context<'_>, scope: Scope<'_>) -> Result<Locked<'static>, Retry> {
    if let Scope::Read(keys) | Scope::Write(keys) = scope
        && let Err(ticket) =
            cx.worker.runner.yield_to(cx.session.ticket.as_ref(), Some(keys), false)
    {
        return Err(Retry::new(ticket.into(), scope));
    }
    let mut locked = command(cx, scope)?;
    if let Scope::Read(keys) | Scope::Write(keys) = scope {
        locked = add_companions(cx, locked, keys)?;
    }
    read_clock(cx.engine, cx.worker, &locked);
    Ok(locked)
}

/// Locks a command's keys and the keys that their values refer to, such as a compaction's target.
#[cold]
pub(crate) fn with_companions(
    cx: &mut Context<'_>,
    keys: &[Key<'_>],
) -> Result<Locked<'static>, Retry> {
    let locked = command(cx, Scope::Write(keys))?;
    add_companions(cx, locked, keys)
}

/// Admits a command that needs the number of keys, and counts them. The lock set is empty.
pub(crate) fn with_key_count(cx: &mut Context<'_>) -> Result<Locked<'static>, Retry> {
    let worker = &**cx.worker;
    let admitted = worker.runner.lock_keys(&[]).and_then(|locked| {
        let hidden = worker.cluster_view.as_ref().map(|view| &view.elsewhere);
        Ok((locked, cx.engine.shards.key_count(cx.session.db, hidden, worker.now.unix_ms)?))
    });
    match admitted {
        Ok((locked, keys)) => {
            cx.worker.work.key_count = keys;
            Ok(locked)
        }
        Err(refusal) => Err(Retry::new(refusal, Scope::Walk)),
    }
}

/// Admits a command that needs a random key. Locks a few random shards if they have enough keys to
/// stand for all, and a live one among them. Otherwise locks all shards.
pub(crate) fn with_sample(cx: &mut Context<'_>) -> Result<Locked<'static>, Retry> {
    const SHARDS: ShardId = 8;
    const KEYS_MIN: usize = 16;

    // In a cluster, hash tags can fill the shards very unevenly.
    if !cx.worker.runtime.settings.cluster.enabled {
        let id = cx.engine.shards.of(cx.worker.work.rng.next_u64());
        let first = id - id % SHARDS;
        let locked = command(cx, Scope::Shards(first, first + SHARDS))?;

        let views = || locked.each().map(|shard| shard.view(cx.session.db));
        let keys: usize = locked.each().map(|shard| shard.db(cx.session.db).len()).sum();
        let now_ms = cx.worker.now.unix_ms;
        if keys >= KEYS_MIN
            && views().filter_map(|it| it.keys().next()).any(|it| it.is_live(now_ms))
        {
            return Ok(locked);
        }
    }

    command(cx, Scope::Shards(0, cx.engine.shards.ids().end))
}

fn add_companions(
    cx: &mut Context<'_>,
    locked: Locked<'static>,
    keys: &[Key<'_>],
) -> Result<Locked<'static>, Retry> {
    let has_labels = |shard: &Shard| shard.dbs().any(|(_, db)| db.has_labels());
    if locked.is_exclusive() || !locked.each().any(has_labels) {
        return Ok(locked);
    }
    match lock_destinations(cx.engine, cx.worker, locked, keys) {
        Ok(locked) => {
            if !locked.stamp(cx.worker.now.unix_ms) {
                read_clock(cx.engine, cx.worker, &locked);
            }
            Ok(locked)
        }
        Err(refusal) => Err(Retry::new(refusal, Scope::Write(keys))),
    }
}

/// Blocks a thread without an event loop until it has the locks for its work. Returns `None` if
/// `may_run` returns false or the server stops.
///
/// The caller lets its runner leave afterwards.
pub(crate) fn blocking(
    engine: &'static Engine,
    worker: &mut Worker,
    scope: Scope<'_>,
    may_run: impl Fn(&Worker) -> bool,
) -> Option<Locked<'static>> {
    let mut ticket = None;
    while !engine.is_stopping() {
        worker.enter(engine);
        worker.read_clock(engine);
        if !may_run(worker) {
            break;
        }
        match try_lock(engine, worker, scope) {
            Ok(locked) => return Some(locked),
            Err(Refusal::Outdated) => {}
            Err(Refusal::Wait(obstacle)) => {
                worker.runner.leave();
                engine.shards.block(&mut ticket, scope.need(), obstacle);
            }
        }
    }
    worker.runner.leave();
    None
}

/// Takes the locks of `scope` and fixes the time, without waiting.
#[inline(always)]
pub(crate) fn try_lock(
    engine: &'static Engine,
    worker: &mut Worker,
    scope: Scope<'_>,
) -> Result<Locked<'static>, Refusal> {
    let runner = &worker.runner;
    let mut locked = match scope {
        Scope::Read(keys) | Scope::Write(keys) => runner.lock_keys(keys)?,
        Scope::Walk => runner.lock_for_walk()?,
        Scope::Shards(start, end) => runner.lock_shards(start..end)?,
        Scope::Exclusive => {
            let locked = runner.lock_exclusive()?;
            worker.read_clock(engine);
            return Ok(locked);
        }
    };

    if let Scope::Write(keys) = scope
        && locked.each().any(|shard| shard.has_waiters())
    {
        locked = lock_destinations(engine, worker, locked, keys)?;
    }

    // An earlier command on these shards had a later time, and time must not go back (G2).
    if !locked.stamp(worker.now.unix_ms) {
        read_clock(engine, worker, &locked);
    }
    Ok(locked)
}

fn read_clock(engine: &Engine, worker: &mut Worker, locked: &Locked<'_>) {
    worker.read_clock(engine);
    locked.stamp(worker.now.unix_ms);
}

/// Relocks with more keys until the destination keys of all blocked clients are locked. With very
/// many destinations, exclusive mode is cheaper.
#[cold]
fn lock_destinations(
    engine: &Engine,
    worker: &mut Worker,
    mut locked: Locked<'static>,
    keys: &[Key<'_>],
) -> Result<Locked<'static>, Refusal> {
    // A lane serves no blocked client, and runs no command with companions.
    if worker.is_lane() {
        return Ok(locked);
    }

    let mut known = Vec::new();
    loop {
        let found = destinations(&locked, keys);
        if found.iter().all(|name| known.contains(name)) {
            return Ok(locked);
        }

        // Locks are taken in ascending order, so a larger set means starting over. New waiters may
        // arrive meanwhile, hence the loop.
        drop(locked);
        known.retain(|name| !found.contains(name));
        known.extend(found);

        if known.len() > KEYS_MAX {
            let mut locked = worker.runner.lock_exclusive()?;
            for key in keys {
                locked.widen(key.hash);
            }
            worker.read_clock(engine);
            return Ok(locked);
        }

        locked = worker.runner.lock_keys(&with_names(keys, &known))?;
    }
}

/// The further keys that a write to `keys` may change: keys that their values refer to, and
/// destinations of blocked clients. Reads only the locked shards, and stops after more than
/// [`KEYS_MAX`].
pub(crate) fn destinations(locked: &Locked<'_>, keys: &[Key<'_>]) -> Vec<Vec<u8>> {
    let add = |found: &mut Vec<Vec<u8>>, key: Key<'_>| {
        if !locked.holds(key.hash) {
            return;
        }

        let shard = locked.shard(key.hash);
        let written = shard.waiters_of(key.name).flat_map(|waiter| &waiter.command.also);
        let labelled = shard.dbs().filter(|(_, db)| db.has_labels());
        let companions =
            labelled.filter_map(|(_, db)| db.module_value(key)).flat_map(|it| it.companions());
        for name in written.map(Vec::as_slice).chain(companions) {
            if found.len() > KEYS_MAX {
                return;
            } else if !found.iter().any(|known| known == name) {
                found.push(name.to_vec());
            }
        }
    };

    let mut found = Vec::new();
    for key in keys {
        add(&mut found, *key);
    }

    // A destination may have waiters of its own, so the list grows while it is read.
    let mut next = 0;
    while let Some(name) = found.get(next).cloned() {
        add(&mut found, Key::new(&name));
        next += 1;
    }
    found
}

/// `keys`, followed by the keys with these names.
pub(crate) fn with_names<'a>(keys: &[Key<'a>], names: &'a [Vec<u8>]) -> Vec<Key<'a>> {
    keys.iter().copied().chain(names.iter().map(|name| Key::new(name))).collect()
}

/// Queues a command that could not get its locks. A client waits for [`Message::Resume`]; any other
/// thread blocks. Returns whether the command can be retried now.
#[cold]
pub(crate) fn wait(cx: &mut Context<'_>, need: Need, obstacle: Obstacle) -> bool {
    if cx.worker.is_replaying() {
        cx.worker.runner.leave();
        cx.engine.shards.block(&mut cx.session.ticket, need, obstacle);
        // Even a shutdown lets a window finish.
        return !cx.engine.is_stopping() || cx.worker.is_lane();
    }
    if cx.session.ticket.is_none() {
        cx.session.waiting_since_ns = cx.engine.host.ticks_ns();
    }
    cx.session.wait = Some(Wait::Postponed(&wait::ADMISSION));
    let waker = waker(cx.engine, cx.session);
    cx.worker.runner.wait(&mut cx.session.ticket, Request { need, obstacle, waker });
    false
}

/// Gives up the command's admission and its place in the wait queue, so that no other thread waits
/// for it. A handler calls this before it waits for another thread.
pub(crate) fn release_admission(cx: &mut Context<'_>) {
    end_wait(cx);
    cx.worker.runner.leave();
}

/// Removes a command from the admission queue, and adds its wait to the statistics.
#[cold]
pub(crate) fn end_wait(cx: &mut Context<'_>) {
    if cx.session.ticket.take().is_some() && !cx.worker.is_replaying() {
        let waited_us = (cx.engine.host.ticks_ns() - cx.session.waiting_since_ns) / 1000;
        cx.session.waited_us = waited_us;
        let mut stats = cx.engine.stats(cx.worker.index);
        stats.held_up_commands += 1;
        stats.held_up_us += waited_us;
        stats.held_up_us_max = stats.held_up_us_max.max(waited_us);
    }
}

/// Holds a client's replies back until all commands older than `version` have ended (G5).
///
/// A busy script may never end, so it is not waited for. It began in the millisecond before the
/// command: the gate keeps the command behind any older one.
pub(crate) fn await_barrier(engine: &'static Engine, session: &mut Session, version: u64) {
    let busy = || Vec::from_iter(engine.scripts.busy_scripts().iter().map(|slow| slow.obstacle));
    while let Some(obstacle) = engine.shards.behind_barrier_except(version, &busy()) {
        session.wait = Some(Wait::Barrier(version));
        let request = Request { need: Need::Nothing, obstacle, waker: waker(engine, session) };
        engine.shards.wait(&mut session.ticket, request);
        // The script may have become busy before the ticket was there to be woken.
        if !busy().contains(&obstacle) {
            return;
        }
    }
    session.wait = None;
    session.ticket = None;
}

/// A waker that resumes the client.
pub(crate) fn waker(engine: &'static Engine, session: &Session) -> Waker {
    let resume = Resume { engine, recipient: session.recipient() };
    Waker::from(Arc::new(resume))
}

/// The waker of a client that waits in the admission queue.
struct Resume {
    engine: &'static Engine,
    recipient: Recipient,
}

impl Wake for Resume {
    fn wake(self: Arc<Self>) {
        self.engine.send_to(&self.recipient, Message::Resume { client: self.recipient.id() });
    }
}
