//! Lets a client wait for the cold values of its command, without a lock, a ticket or a thread.
//!
//! The command is postponed, and passes the gate again when its values have arrived. The client carries them to
//! the door ([`ochre_command::cold`]), where they are right if their stubs still have the same addresses. Whatever
//! is missing then is read in place. So nothing here is needed for a right result.
//!
//! The primary's stream and files have no event loop to free. Their thread waits for the values of a whole batch.

use ochre_base::ledger;
use ochre_base::ledger::holder::{self, Holder};
use ochre_command::cold::read_keys;
use ochre_command::spec::Flags;
use ochre_command::{Key, Result};
use ochre_keyspace::cold::{Fetch, Stub};
use ochre_keyspace::lock::Locked;
use ochre_keyspace::shard::{DbIndex, Shard};

use crate::context::Context;
use crate::request::admit::{self, Retry};
use crate::request::run::postpone;
use crate::state::registry::{Row, Run};
use crate::state::wait;
use crate::worker::Caller;

/// Number of waits for one command. If its keys have gone cold or moved again after that, it reads in place.
const WAITS_MAX: u8 = 2;
/// The size up to which a fetch takes the values of the later commands of a pipeline, in bytes.
const AHEAD_BYTES: usize = 1 << 20;

/// The databases in which a command may use its keys.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Databases {
    /// The client's.
    Selected,
    /// Any, as in a transaction with SELECT.
    All,
}

/// Whether the client's commands may have to wait for the disk.
#[inline]
pub(crate) fn may_wait(cx: &Context<'_>) -> bool {
    cx.engine.shards.cold.store().is_some() && !cx.worker.is_replaying()
}

/// Whether the keys of a command go through the door.
pub(crate) fn uses_values(row: &Row) -> bool {
    matches!(row.run, Run::Data) || row.spec.flags.contains(Flags::RUNS_SCRIPT)
}

/// Fails if a command, whose keys are locked, must first wait for their values. Returns whether all are hot.
#[inline(never)]
pub(crate) fn before_command(
    cx: &mut Context<'_>,
    locked: &Locked<'_>,
    row: &Row,
    args: &[&[u8]],
    keys: &[Key<'_>],
) -> std::result::Result<bool, Retry> {
    let db = cx.session.db;
    let stub_of = |key: &Key<'_>| locked.db(db, *key).stub_of(*key);
    if keys.iter().all(|key| stub_of(key).is_none()) {
        cx.session.disk_waits = 0;
        return Ok(true);
    }
    wait_for(cx, read_keys(&row.spec, args).iter().filter_map(stub_of).collect()).map(|()| false)
}

/// Like [`before_command`], for a script or a transaction that has not asked for its locks yet.
#[inline(never)]
pub(crate) fn before_sequence(
    cx: &mut Context<'_>,
    keys: &[Key<'_>],
    databases: Databases,
) -> std::result::Result<(), Retry> {
    let mut stubs = Vec::new();
    keys.iter().for_each(|key| peek(cx, *key, databases, &mut stubs));
    wait_for(cx, stubs)
}

/// Reads in place what a transaction still lacks, before its first effect. The values stay with the worker until
/// [`end_transaction`].
#[cold]
pub(crate) fn for_transaction(
    cx: &mut Context<'_>,
    locked: &mut Locked<'static>,
    keys: &[Key<'_>],
    databases: Databases,
) -> Result {
    keys.iter().for_each(|key| _ = locked.widen(key.hash));
    let numbers = match databases {
        Databases::Selected => cx.session.db..cx.session.db + 1,
        Databases::All => 0..locked.each().map(|shard| shard.numbers().end).max().unwrap_or(0),
    };
    let fetch =
        |db| cx.worker.with_data(cx.engine, locked, Caller::server(db), |it| it.fetch(keys));
    numbers.into_iter().try_for_each(fetch)
}

/// Drops the values of [`for_transaction`]. `carried` is the number of the worker's fetches before it.
pub(crate) fn end_transaction(cx: &mut Context<'_>, carried: usize) {
    cx.worker.work.fetches.truncate(carried);
}

/// Adds the stubs of a key whose shard is not locked. A shard that stays busy is left out.
fn peek(cx: &Context<'_>, key: Key<'_>, databases: Databases, stubs: &mut Vec<Stub>) {
    let is_used = |index: DbIndex| matches!(databases, Databases::All) || index == cx.session.db;
    let look = |shard: &Shard| {
        let used = shard.dbs().filter(|(index, _)| is_used(*index));
        stubs.extend(used.filter_map(|(_, db)| db.stub_of(key)));
    };
    let shards = &cx.engine.shards;
    shards.read_soon(shards.of(key.hash), look);
}

fn wait_for(cx: &mut Context<'_>, stubs: Vec<Stub>) -> std::result::Result<(), Retry> {
    let work = &cx.worker.work;
    if cx.session.disk_waits >= WAITS_MAX || stubs.iter().all(|it| work.fetched(*it).is_some()) {
        cx.session.disk_waits = 0;
        return Ok(());
    }
    Err(Retry::for_disk(stubs))
}

/// Postpones a command that lacks the values of `stubs`. Those of the `later` commands of its batch are read too.
#[cold]
pub(crate) fn begin<'a>(
    cx: &mut Context<'_>,
    mut stubs: Vec<Stub>,
    later: impl Iterator<Item = (&'a Row, &'a [&'a [u8]])>,
) {
    admit::end_wait(cx);
    // An earlier ticket may have woken the client, whose values are still on their way.
    if cx.worker.work.fetches.iter().any(|fetch| !fetch.has_ended()) {
        postpone(cx, &wait::DISK);
        return;
    }
    cx.worker.work.fetches.clear();

    look_ahead(cx, &mut stubs, later);
    cx.session.disk_waits += 1;
    let Ok(_room) = ledger::take_with(holder::Commands::ROW.priority, Fetch::bytes_for(&stubs))
    else {
        // In the end the command reads in place, where it competes for memory as others do.
        postpone(cx, &wait::MEMORY);
        return;
    };
    let store = cx.engine.shards.cold.store().expect("a keyspace with stubs has a store");
    let fetch = store.fetch(stubs, admit::waker(cx.engine, cx.session));
    cx.worker.work.fetches.push(fetch);
    postpone(cx, &wait::DISK);
}

/// Waits for the values of a batch of the primary's stream or of a file, without a lock.
#[inline(never)]
pub(crate) fn for_replay<'a>(
    cx: &mut Context<'_>,
    commands: impl Iterator<Item = (&'a Row, &'a [&'a [u8]])>,
) {
    let Some(store) = cx.engine.shards.cold.store() else { return };
    cx.worker.work.fetches.clear();
    let mut stubs = Vec::new();
    // The values for a long transaction would be dropped before its EXEC. Its commands read them in place.
    if cx.session.multi.is_none() {
        look_ahead(cx, &mut stubs, commands);
    }
    // So does each command if there is no memory for all values.
    cx.worker.work.fetches.extend((!stubs.is_empty()).then(|| store.read(stubs).ok()).flatten());
}

/// Adds the stubs of the keys that some commands read, for as long as their values are few.
fn look_ahead<'a>(
    cx: &Context<'_>,
    stubs: &mut Vec<Stub>,
    commands: impl Iterator<Item = (&'a Row, &'a [&'a [u8]])>,
) {
    let mut bytes = Fetch::bytes_for(stubs);
    let commands = commands.filter(|(row, args)| uses_values(row) && row.spec.accepts(args.len()));
    for key in commands.flat_map(|(row, args)| read_keys(&row.spec, args)) {
        let known = stubs.len();
        peek(cx, key, Databases::Selected, stubs);
        bytes += Fetch::bytes_for(&stubs[known..]);
        if bytes > AHEAD_BYTES.min(ledger::step()) {
            return stubs.truncate(known);
        }
    }
}

/// Takes the client's fetch to the worker, at the start of its turn.
#[inline]
pub(crate) fn carry_in(cx: &mut Context<'_>) {
    if let Some(fetch) = cx.session.fetch.take() {
        cx.worker.work.fetches.push(fetch);
    }
}

/// Ends the client's turn. It keeps its fetch only if its next command is postponed.
#[inline]
pub(crate) fn carry_out(cx: &mut Context<'_>) {
    if let Some(fetch) = cx.worker.work.fetches.pop() {
        debug_assert!(cx.worker.work.fetches.is_empty(), "a client carries one fetch");
        cx.session.fetch = cx.session.postponed().map(|_| fetch);
    }
}
