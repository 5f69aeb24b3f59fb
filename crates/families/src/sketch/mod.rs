//! Commands on sketches (see [`ochre_types::sketch`]), one file for each kind: BF, CF, CMS, TOPK, TDIGEST.
//!
//! Sketch commands are deterministic, so they are logged verbatim. No-ops are not logged. A sketch
//! is fully built before it is stored, so an error leaves no partial value.
//!
//! Source: the documentation of the commands on redis.io (Redis 8.0) and valkey.io (valkey-bloom
//! 1.0), down to the texts that clients' tests rely on. Several of these errors carry no error code
//! in those servers, and Ochre matches that.

use ochre_base::token;
use ochre_command::data::Class;
use ochre_command::module::value_as;
use ochre_command::outcome::{ReplyError, Result, WRONG_TYPE};
use ochre_command::spec::{CommandSpec, Flags, Group, Handler, KeyFlags, KeySpec};
use ochre_command::{Ctx, Data, Key};
use ochre_keyspace::db::Stored;
use ochre_types::sketch::{Bloom, Cms, Cuckoo, Sketch, TDigest, TopK};

pub mod bloom;
pub mod cms;
pub mod cuckoo;
pub mod tdigest;
#[cfg(test)]
mod tests;
pub mod topk;

/// Flags of a command that reads a sketch.
const READS: Flags = Flags::READONLY;
const READS_FAST: Flags = Flags::READONLY.union(Flags::FAST);
/// Flags of a command that may grow a sketch.
const GROWS: Flags = Flags::WRITE.union(Flags::DENYOOM);
const GROWS_FAST: Flags = GROWS.union(Flags::FAST);

const KEY_READ: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RO.union(KeyFlags::ACCESS))];
const KEY_INSERT: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::INSERT))];
const KEY_EXCHANGE: &[KeySpec] =
    &[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::UPDATE).union(KeyFlags::REVEALS))];
const KEY_UPDATE: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::UPDATE))];
const KEY_DELETE: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::DELETE))];
/// Key specs of the merge commands: a destination and a counted list of sources.
const KEYS_MERGE: &[KeySpec] = &[
    KeySpec::one(1, KeyFlags::RW.union(KeyFlags::INSERT)),
    KeySpec::counted(2, KeyFlags::RO.union(KeyFlags::ACCESS)),
];

/// Maximum size of a SCANDUMP chunk in bytes, which bounds the copy made under a lock.
const CHUNK_BYTES: usize = 1 << 20;

/// The error for a filter that does not exist.
const NOT_FOUND: ReplyError = ReplyError::fixed("ERR not found");
/// The error for creating a filter that already exists.
const ITEM_EXISTS: ReplyError = ReplyError::fixed("ERR item exists");
/// The error for a LOADCHUNK chunk that is invalid at its position.
const BAD_DATA: ReplyError = ReplyError::fixed("ERR received bad data");
/// The error for a non-numeric iterator argument.
const BAD_ITERATOR: ReplyError = ReplyError::fixed("ERR Second argument must be numeric");

/// Builds the spec of a sketch command.
const fn row(name: &'static str, arity: i32, flags: Flags, run: Handler) -> CommandSpec {
    CommandSpec::new(name, arity, flags, Group::Module, run)
}

/// Conversions between a concrete sketch type and the `Sketch` enum.
trait Kind: Sized {
    /// The sketch, if it is of this kind.
    fn of(sketch: &Sketch) -> Option<&Self>;
    /// The mutable sketch, if it is of this kind.
    fn of_mut(sketch: &mut Sketch) -> Option<&mut Self>;
    /// Wraps this sketch in the `Sketch` enum.
    fn whole(self) -> Sketch;
}

macro_rules! kinds {
    ($($kind:ident),*) => {$(
        impl Kind for $kind {
            fn of(sketch: &Sketch) -> Option<&Self> {
                match sketch {
                    Sketch::$kind(one) => Some(one),
                    _ => None,
                }
            }

            fn of_mut(sketch: &mut Sketch) -> Option<&mut Self> {
                match sketch {
                    Sketch::$kind(one) => Some(one),
                    _ => None,
                }
            }

            fn whole(self) -> Sketch {
                Sketch::$kind(self)
            }
        }
    )*};
}
kinds!(Bloom, Cms, Cuckoo, TDigest, TopK);

/// Views a stored value as this kind of sketch, or fails with WRONGTYPE.
fn as_kind<K: Kind>(stored: Stored<'_>) -> Result<&K> {
    K::of(value_as(stored)?).ok_or(WRONG_TYPE)
}

/// Looks up the sketch at `key` for reading; `None` if the key is absent.
fn read<'d, K: Kind>(data: &'d mut Data<'_>, key: Key<'_>) -> Result<Option<&'d K>> {
    data.stored(key).map(as_kind).transpose()
}

/// Borrows the sketch at `key`, so that several can be read at once; see [`Data::view`].
fn view<'d, K: Kind>(data: &'d Data<'_>, key: Key<'_>) -> Result<Option<&'d K>> {
    data.view(key).map(as_kind).transpose()
}

/// Edits the sketch under a key; `None` when the key is absent.
fn edit<K: Kind, R>(
    data: &mut Data<'_>,
    key: Key<'_>,
    change: impl FnOnce(&mut K) -> Result<R>,
) -> Result<Option<R>> {
    data.edit_module(key, |sketch| change(K::of_mut(sketch).ok_or(WRONG_TYPE)?))
}

/// Builds a sketch within the command's budget. Any other failure gives `error`.
fn build<K, E>(make: impl FnOnce() -> std::result::Result<K, E>, error: ReplyError) -> Result<K> {
    token::stoppable(make)?.map_err(|_| error)
}

/// Stores a sketch under a key, keeping its TTL, and reports the change.
fn put<K: Kind>(data: &mut Data<'_>, key: Key<'_>, sketch: K, event: &'static str) -> Result {
    token::check()?;
    data.put_module(key, sketch.whole());
    data.changed(key, Class::Module, event);
    Ok(())
}

/// Whether `key` holds this kind of sketch. Fails with WRONGTYPE for another type.
fn is_there<K: Kind>(data: &mut Data<'_>, key: Key<'_>) -> Result<bool> {
    match data.peek(key) {
        Some(stored) => as_kind::<K>(stored).map(|_| true),
        None => Ok(false),
    }
}

/// Writes a SCANDUMP reply: the next iterator (0 at the end) and the chunk.
fn reply_chunk(ctx: &mut Ctx<'_>, next: u64, chunk: &[u8]) {
    ctx.reply.array(2);
    // At most 1 + BYTES_MAX.
    ctx.reply.integer(next as i64);
    ctx.reply.bulk(chunk);
}

/// Parses the iterator argument of SCANDUMP or LOADCHUNK.
fn iterator(ctx: &Ctx<'_>) -> Result<u64> {
    let n = ochre_command::args::int_or(ctx.arg(2), BAD_ITERATOR)?;
    u64::try_from(n).map_err(|_| BAD_DATA)
}

/// Returns the SCANDUMP iterator that follows `chunk`. Iterator 0 is the header; iterator `n + 1`
/// is the data at byte offset `n`.
fn next_step(step: u64, chunk: &[u8]) -> u64 {
    if chunk.is_empty() { 0 } else { step + chunk.len() as u64 }
}

/// Computes a chunk's starting byte offset from the iterator returned with it.
fn chunk_start(step: u64, chunk: &[u8]) -> Result<u64> {
    (step - 1).checked_sub(chunk.len() as u64).ok_or(BAD_DATA)
}
