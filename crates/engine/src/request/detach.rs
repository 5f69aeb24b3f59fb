//! Commands on large values run on detached keys, so that only clients of those keys wait.
//!
//! The keyspace moves the keys ([`ochre_keyspace::detach`]). This module decides which commands
//! benefit, and handles notifications and logging. A wrong guess costs only time: keeping the locks
//! delays clients of the same shards, and detaching small values adds overhead.
//!
//! If a lock or key stays busy, the command is put back ([`PutBack`]) before it has any effect. Its
//! client waits, and the event loop retries once the resource is free. Threads without other
//! clients, such as the link to the primary, block instead.

use ochre_base::num::parse_i64;
use ochre_command::Key;
use ochre_command::args::is;
use ochre_command::data::Data;
use ochre_command::spec::Flags;
use ochre_keyspace::db::Stored;
use ochre_keyspace::detach::{Detached, Obstacle};
use ochre_keyspace::lock::{Locked, Shards};
use ochre_keyspace::shard::DbIndex;

use crate::actions::{output_limit, tracking};
use crate::context::{Context, env};
use crate::engine::Engine;
use crate::request::blocking::destinations_held;
use crate::request::lockplan::Plan;
use crate::request::run::{call, conclude_transaction, fail, reply_max, splice_blobs};
use crate::state::registry::{Extent, Row};
use crate::worker::{PutBack, Worker};

/// Value size in bytes from which a full traversal counts as slow.
const LARGE: usize = 512 << 10;
/// Argument count from which a command counts as slow.
const ARGS: usize = 5000;
/// Maximum keys detached for one command, script or transaction. They are searched linearly.
pub(crate) const KEYS: usize = 64;
/// Largest number of requested elements that still counts as a small read.
const FEW: i64 = 2000;

impl Extent {
    /// Whether these arguments may request many elements.
    fn may_be_much(self, args: &[&[u8]]) -> bool {
        let limits = |word: &&[u8]| is(word, "limit") || is(word, "count");
        match self {
            Self::Part => false,
            Self::Whole => true,
            Self::Bounds => !args.iter().skip(4).any(limits),
            Self::Ranks => match (parse_i64(args[2]), parse_i64(args[3])) {
                (Some(from), Some(to)) if (from < 0) == (to < 0) => to.saturating_sub(from) > FEW,
                _ => !args.iter().skip(4).any(limits),
            },
        }
    }
}

/// Whether a command is likely to take longer than a millisecond. Its locks are held.
#[inline]
pub(crate) fn is_long(
    cx: &Context<'_>,
    locked: &Locked<'static>,
    row: &Row,
    args: &[&[u8]],
    keys: &[Key<'_>],
) -> bool {
    let may_be = row.extent != Extent::Part || args.len() > ARGS || cx.worker.all_are_slow;
    may_be && (1..=KEYS).contains(&keys.len()) && has_much_to_do(cx, locked, row, args, keys)
}

fn has_much_to_do(
    cx: &Context<'_>,
    locked: &Locked<'static>,
    row: &Row,
    args: &[&[u8]],
    keys: &[Key<'_>],
) -> bool {
    let is_large = |key: &Key<'_>| {
        let db = locked.db(cx.session.db, *key);
        let Some(slot) = db.find(*key) else { return false };
        matches!(db.stored(&db.entry(slot)), Stored::Object(value) if value.heap_bytes() > LARGE)
    };
    // A blocking command needs its keys' shards to enqueue its waiter.
    let may_block = row.spec.flags.contains(Flags::BLOCKING);
    if may_block {
        return false;
    }
    args.len() > ARGS
        || cx.worker.all_are_slow
        || args.iter().any(|arg| arg.len() > LARGE)
        || (row.extent.may_be_much(args) && keys.iter().any(is_large))
}

/// Locks a plan once `is_missing` finds no detached key. `None` if the command was put back.
pub(crate) fn lock(
    cx: &mut Context<'_>,
    plan: &Plan,
    is_missing: impl Fn(&Locked<'static>) -> Option<Obstacle>,
) -> Option<Locked<'static>> {
    let shards = &cx.engine.shards;
    loop {
        let locked = match cx.worker.backs_off {
            true => plan.lock_soon(shards),
            false => Ok(plan.lock(shards)),
        };
        let obstacle = match locked {
            Ok(locked) if !shards.has_detached() => return Some(locked),
            Ok(locked) => match is_missing(&locked) {
                None => return Some(locked),
                Some(obstacle) => obstacle,
            },
            Err(obstacle) => obstacle,
        };
        if cx.worker.backs_off {
            cx.worker.put_back = Some(PutBack::InUse(obstacle));
            return None;
        }
        shards.wait_for(obstacle);
    }
}

/// Locks a plan, waiting until these keys are attached. For work that cannot be put back.
pub(crate) fn lock_patiently(
    shards: &'static Shards,
    plan: &Plan,
    keys: &[Key<'_>],
) -> Locked<'static> {
    loop {
        let locked = plan.lock(shards);
        match locked.missing(keys) {
            None => return locked,
            Some(obstacle) => {
                drop(locked);
                shards.wait_for(obstacle);
            }
        }
    }
}

/// Detaches a command's keys into a private shard. Returns the locks as the error if that is not
/// possible now.
pub(crate) fn detach_keys(
    cx: &Context<'_>,
    locked: Locked<'static>,
    keys: &[Key<'_>],
) -> Result<(Detached<'static>, Locked<'static>), Locked<'static>> {
    let detached = locked.detach(keys, false)?;
    cx.engine.host.takes_long(cx.worker.index);
    let private = detached.lock();
    Ok((detached, private))
}

/// Reattaches the keys, and notifies the watchers, tracking clients and waiters of changed ones.
pub(crate) fn put_keys_back(
    engine: &'static Engine,
    worker: &mut Worker,
    db: DbIndex,
    detached: Detached<'static>,
    private: Locked<'static>,
) -> Locked<'static> {
    let (mut locked, changes) = detached.attach(private);
    if !changes.is_empty() {
        let env = env!(engine, worker, true);
        let mut data =
            Data { locked: &mut locked, db, env: &env, work: &mut worker.work, keys: &[] };
        for (db, name) in &changes {
            data.db = *db;
            data.tell_observers(Key::new(name));
        }
    }
    locked
}

/// Reattaches the keys, sends the notifications for changed ones, and logs the effects.
pub(crate) fn reattach(
    cx: &mut Context<'_>,
    detached: Detached<'static>,
    private: Locked<'static>,
) -> Locked<'static> {
    let locked = put_keys_back(cx.engine, cx.worker, cx.session.db, detached, private);
    conclude(cx, locked)
}

/// Logs the effects and serves blocked clients, including those that came while keys were detached.
pub(crate) fn conclude(cx: &mut Context<'_>, mut locked: Locked<'static>) -> Locked<'static> {
    let has_mover = |(db, name): &(DbIndex, Vec<u8>)| {
        let mut waiters = locked.shard(Key::new(name).hash).waiters();
        waiters.any(|(at, key, waiter)| (at, key) == (*db, name) && !waiter.command.also.is_empty())
    };
    if cx.worker.work.ready.iter().any(has_mover) && !destinations_held(&locked) {
        // Some blocked clients will write other keys. The effects are logged first, since others
        // may change the keys next.
        let ready = std::mem::take(&mut cx.worker.work.ready);
        conclude_transaction(cx, &mut locked);
        drop(locked);
        locked = cx.engine.shards.lock_all();
        cx.worker.work.ready = ready;
    }
    conclude_transaction(cx, &mut locked);
    locked
}

/// Runs a data command on keys that are detached, and moves them back.
pub(crate) fn run<'a>(
    cx: &mut Context<'_>,
    row: &'static Row,
    args: &'a [&'a [u8]],
    keys: &'a [Key<'a>],
    (detached, mut private): (Detached<'static>, Locked<'static>),
) {
    let engine = cx.engine;
    let error = {
        let worker = &mut *cx.worker;
        let env = ochre_command::data::Env {
            reply_max: reply_max(worker, cx.session),
            ..env!(engine, worker, cx.session.no_touch)
        };
        let mut data = Data {
            locked: &mut private,
            db: cx.session.db,
            env: &env,
            work: &mut worker.work,
            keys,
        };
        let reply = output_limit::reply(cx.out, cx.session.protocol, env.reply_max);
        call(&mut data, reply, row, args, false).0
    };
    let mut locked = reattach(cx, detached, private);
    if cx.session.tracking.is_some() {
        tracking::remember(engine, cx.session, &mut locked, row, args);
    }
    drop(locked);
    splice_blobs(cx);
    if let Some(error) = error {
        fail(cx, row, &error);
    }
}

#[cfg(test)]
mod tests {
    use super::Extent;

    #[test]
    fn a_page_of_a_large_value_is_not_much() {
        let much = |line: &str| {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            Extent::of(&line.split(' ').next().unwrap().to_lowercase()).may_be_much(&args)
        };
        for line in [
            "LRANGE k 0 49",
            "lrange k -50 -1",
            "zrange k 1000 1010 withscores",
            "zrange k 5 +inf byscore limit 0 10",
            "xrange k - + count 10",
            "get k",
        ] {
            assert!(!much(line), "{line}");
        }
        for line in ["LRANGE k 0 -1", "zrange k 0 5000", "zrangebyscore k -inf +inf", "smembers k"]
        {
            assert!(much(line), "{line}");
        }
    }
}
