//! DUMP and RESTORE: serialization of single values.
//!
//! The bytes are those of the RDB format (see `ochre_rdb`), in the oldest version that holds the
//! value, or in that of `save-format`. RESTORE validates the whole payload first. It is logged in
//! commands that every replica can read ([`rebuild`]). An already expired payload creates no key,
//! and with REPLACE deletes the existing one.

use std::collections::BTreeMap;
use std::sync::Arc;

use ochre_base::clock::UnixTime;
use ochre_base::compat::{Compat, Readers};
use ochre_base::token;
use ochre_command::Ctx;
use ochre_command::args::{Cursor, int};
use ochre_command::data::{Class, Env};
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::server::Server;
use ochre_command::spec::{Categories, CommandSpec, Extent, Flags, Group, KeyFlags, KeySpec};
use ochre_keyspace::compression;
use ochre_keyspace::db::{NewValue, Stored, Text, TextBuffer};
use ochre_keyspace::entry::Kind;
use ochre_rdb::dump::{RestoreError, dump_without_subkey_ttls};
use ochre_rdb::{Content, Dialect, Family, LoadError, LoadedValue, ValueRef};
use ochre_types::value::Value;

use crate::collection::WORD_BYTES;
use crate::subkey::Holder;

const BUSY_KEY: ReplyError = ReplyError::fixed("BUSYKEY Target key name already exists.");
const BAD_TTL: ReplyError = ReplyError::fixed("ERR Invalid TTL value, must be >= 0");
const BAD_IDLE: ReplyError = ReplyError::fixed("ERR Invalid IDLETIME value, must be >= 0");
const BAD_FREQUENCY: ReplyError =
    ReplyError::fixed("ERR Invalid FREQ value, must be >= 0 and <= 255");
/// The error for a payload that is damaged, or of a newer version.
pub const BAD_FOOTER: ReplyError =
    ReplyError::fixed("ERR DUMP payload version or checksum are wrong");
/// The error for a payload whose value cannot be read.
pub const BAD_VALUE: ReplyError = ReplyError::fixed("ERR Bad data format");

const RESTORES: Flags = Flags::WRITE.union(Flags::DENYOOM).union(Flags::LOADS_VALUE);
const TARGET: KeySpec = KeySpec::one(1, KeyFlags::REPLACES);
const RESTORE_COMPLEXITY: &str = "O(1) to create the new key and additional O(N*M) to reconstruct \
     the serialized value, where N is the number of objects composing the value and M their average \
     size; O(N*M*log(N)) for sorted sets.";
const RESTORE_SYNTAX: &str =
    "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]";

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("dump", 2, Flags::READONLY, Group::Generic, dump)
        .keys(&[KeySpec::one(1, KeyFlags::RO.union(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output"])
        .extent(Extent::Whole).docs(
            "2.6.0",
            "Serializes the value of a key, for use with RESTORE.",
            "O(1) to access the key and additional O(N*M) to serialize it, where N is the number of \
             objects composing the value and M their average size.",
            "key",
        ),
    CommandSpec::new("restore", -4, RESTORES, Group::Generic, restore)
        .keys(&[TARGET])
        .also(Categories::DANGEROUS)
        .extent(Extent::Whole).docs("2.6.0", "Creates a key from a DUMP payload.", RESTORE_COMPLEXITY, RESTORE_SYNTAX),
    CommandSpec::new(
        "restore-asking",
        -4,
        RESTORES.union(Flags::ASKING),
        Group::Server,
        restore,
    )
    .keys(&[TARGET])
    .also(Categories::KEYSPACE.union(Categories::DANGEROUS))
    .extent(Extent::Whole).docs(
        "3.0.0",
        "Restores a key into an importing hash slot. MIGRATE uses it.",
        RESTORE_COMPLEXITY,
        RESTORE_SYNTAX,
    ),
];

/// Borrows a stored value for saving.
pub fn value_ref<'a>(stored: &Stored<'a>, buffer: &'a mut TextBuffer) -> ValueRef<'a> {
    match *stored {
        Stored::Object(value) => ValueRef::from(value),
        Stored::Inline(Kind::Bytes | Kind::RawBytes, bytes) => ValueRef::Text(bytes),
        Stored::Compressed(value) if Kind::inside(value) == Kind::Bytes => {
            ValueRef::Text(Text::Compressed(value).bytes(buffer))
        }
        Stored::Compressed(_) => {
            ValueRef::Hash(stored.readable(buffer).hash().expect("it is no string"))
        }
        Stored::Inline(Kind::Int, bytes) => ValueRef::Int(integer(bytes)),
        Stored::Inline(..) => {
            if let Some(hash) = stored.hash() {
                ValueRef::Hash(hash)
            } else if let Some(list) = stored.list() {
                ValueRef::List(list)
            } else if let Some(set) = stored.set() {
                ValueRef::Set(set)
            } else {
                ValueRef::Zset(stored.zset().expect("an inline value has one of these types"))
            }
        }
    }
}

/// Decodes an entry's little-endian integer of 1 to 8 bytes.
fn integer(bytes: &[u8]) -> i64 {
    let negative = bytes.last().is_some_and(|byte| byte & 0x80 != 0);
    let mut wide = [if negative { 0xFF } else { 0 }; 8];
    let len = bytes.len().min(8);
    wide[..len].copy_from_slice(&bytes[..len]);
    i64::from_le_bytes(wide)
}

/// The target format of a DUMP payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// The format of this server's files.
    Own,
    /// The most compatible format of the other product (Redis or Valkey), for a server that
    /// rejected [`Form::Own`].
    Other,
}

/// A value's DUMP payload, compressed according to `rdbcompression`.
pub fn payload(stored: &Stored<'_>, env: &Env<'_>, form: Form) -> Vec<u8> {
    payload_with_capacity(stored, env, form, 0)
}

/// The bytes that making a payload needs. Its buffer gets them at once, because one that grows needs three
/// times as much.
pub fn payload_capacity(stored: &Stored<'_>) -> usize {
    let size = match stored {
        Stored::Object(value) => value.original_bytes(),
        // The string is decompressed first.
        Stored::Compressed(value) => 2 * value.length(),
        Stored::Inline(_, bytes) => bytes.len(),
    };
    size + size / 8
}

/// Like [`payload`], in a buffer of [`payload_capacity`].
pub fn payload_with_capacity(
    stored: &Stored<'_>,
    env: &Env<'_>,
    form: Form,
    capacity: usize,
) -> Vec<u8> {
    let mut buffer = TextBuffer::default();
    let value = value_ref(stored, &mut buffer);
    let content = value.content();
    let readers = env.readers();
    let dialect = match form {
        Form::Own => Dialect::choose(readers, content),
        Form::Other if content.has_field_expiry => {
            Dialect::with_field_expiry(Family::of(readers.server()).other())
        }
        Form::Other => Dialect::REDIS_6,
    };
    ochre_rdb::dump::dump_with_capacity(
        value,
        &dialect.read_by(readers).compress(env.compress),
        capacity,
    )
}

/// The format that every replica reads.
fn oldest(env: &Env<'_>) -> Dialect {
    Dialect::choose(Readers { named: None, ..env.readers() }, Content::default())
}

/// The commands that recreate this key on another server, whether Redis or Valkey.
///
/// No payload with field TTLs is read by both families, so HPEXPIREAT follows the RESTORE. So do
/// SPEXPIREAT and a stream's deduplication state. `capacity` is the payload's size if that is known, or else 0.
pub fn rebuild(
    name: &[u8],
    value: ValueRef<'_>,
    expiry: Option<UnixTime>,
    env: &Env<'_>,
    capacity: usize,
) -> Vec<Vec<Vec<u8>>> {
    let payload = dump_without_subkey_ttls(value, &oldest(env).compress(env.compress), capacity);
    let until = expiry.map_or(0, UnixTime::as_millis).to_string().into_bytes();
    let replace = b"REPLACE".to_vec();
    let absolute = b"ABSTTL".to_vec();
    let mut commands =
        vec![vec![b"RESTORE".into(), name.into(), until, payload, replace, absolute]];

    if let Some(subkeys) = value.expiring_subkeys() {
        let holder = if matches!(value, ValueRef::Set(_)) { Holder::Set } else { Holder::Hash };
        let mut by_time = BTreeMap::<u64, Vec<Vec<u8>>>::new();
        for subkey in subkeys.iter(0) {
            let Some(at) = subkey.expire_at_ms else { continue };
            by_time.entry(at).or_default().push(subkey.name.to_vec());
        }
        for (at, names) in by_time {
            let mut command = holder.expiry_command(name, at, names.len());
            command.extend(names);
            commands.push(command);
        }
    }
    if let ValueRef::Stream(stream) = value
        && let Some(seen) = stream.idempotence()
    {
        commands.extend(crate::stream::effects::idempotence(name, seen));
    }
    commands
}

/// Asks for the memory to log the commands of [`rebuild`], whose payload has about `capacity` bytes.
pub(crate) fn reserve_rebuild(value: ValueRef<'_>, capacity: usize) -> Result {
    let subkeys = value.expiring_subkeys().into_iter().flat_map(|subkeys| subkeys.iter(0));
    let names: usize = subkeys.map(|subkey| subkey.name.len() + WORD_BYTES).sum();
    Ok(token::reserve(2 * (capacity + names))?)
}

/// Converts a loaded value for storing. `text` backs a short string.
pub fn new_value(value: LoadedValue, text: &mut Vec<u8>) -> NewValue<'_> {
    match value {
        LoadedValue::Int(n) => NewValue::Int(n),
        LoadedValue::Text(bytes) if bytes.len() > compression::SHORT_MAX => {
            NewValue::Whole(Value::Str(Arc::new(bytes)))
        }
        LoadedValue::Text(bytes) => {
            *text = bytes;
            NewValue::Text(text)
        }
        LoadedValue::Whole(value) => NewValue::Whole(value),
    }
}

fn dump(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let env = ctx.data.env;
    match ctx.data.stored(key) {
        Some(stored) => {
            let capacity = payload_capacity(&stored);
            token::reserve(capacity)?;
            ctx.reply.owned_bulk(payload_with_capacity(&stored, env, Form::Own, capacity));
        }
        None => ctx.reply.null(),
    }
    Ok(())
}

/// RESTORE's options.
#[derive(Clone, Copy, Default)]
struct Options {
    replace: bool,
    absolute: bool,
    /// An internal option for RECOVER: refuse a key that has been written since the recovery began.
    unwritten: bool,
    idle_s: Option<u64>,
    frequency: Option<u8>,
}

impl Options {
    fn parse(args: &[&[u8]]) -> Result<Self> {
        let mut given = Self::default();
        let mut cursor = Cursor::new(args, 4);
        while cursor.left() > 0 {
            let has_value = cursor.left() > 1;
            if cursor.take("replace") {
                given.replace = true;
            } else if cursor.take("absttl") {
                given.absolute = true;
            } else if cursor.take("unwritten") {
                given.unwritten = true;
            } else if has_value && given.frequency.is_none() && cursor.take("idletime") {
                given.idle_s = Some(u64::try_from(cursor.need_int()?).map_err(|_| BAD_IDLE)?);
            } else if has_value && given.idle_s.is_none() && cursor.take("freq") {
                let frequency = u8::try_from(cursor.need_int()?).map_err(|_| BAD_FREQUENCY)?;
                given.frequency = Some(frequency);
            } else {
                return Err(outcome::SYNTAX);
            }
        }
        Ok(given)
    }

    /// The access clock for IDLETIME or FREQ, if the eviction policy uses the given option.
    fn access(self, clock: &ochre_keyspace::evict::AccessClock) -> Option<u32> {
        if clock.lfu {
            return self.frequency.map(|frequency| clock.with_frequency(frequency));
        }
        let idle_s = self.idle_s?;
        Some(clock.idle_since(u32::try_from(idle_s).unwrap_or(u32::MAX)))
    }
}

/// Refuses a payload of an unknown RDB version under `rdb-version-check strict`.
pub fn check_version(payload: &[u8], server: &dyn Server) -> Result {
    if ochre_rdb::dump::may_have_foreign_types(payload) && server.refuses_unknown_versions() {
        return Err(BAD_FOOTER);
    }
    Ok(())
}

fn restore(ctx: &mut Ctx<'_>) -> Result {
    let given = Options::parse(ctx.args)?;
    let key = ctx.key(1);
    let now_ms = ctx.now().unix_ms;
    let old = ctx.data.find(key);
    let is_there = old.is_some();
    let old_type = ctx.data.overwritten_type(key, old);
    let is_blessed = old.is_some_and(|slot| ctx.data.db_of(key).entry(slot).is_blessed());
    if (given.unwritten && is_written(ctx)?) || (is_there && !given.replace) {
        return Err(BUSY_KEY);
    }

    let ttl = int(ctx.args[2])?;
    if ttl < 0 {
        return Err(BAD_TTL);
    }

    let payload = ctx.args[3];
    let env = ctx.data.env;
    let before = token::spent();
    let value = load_payload(payload, env)?;
    token::check()?;

    // A relative TTL would restart at replay, and UNWRITTEN is valid only in a recovery.
    let is_replayable = (ttl == 0 || given.absolute) && !given.unwritten;
    let is_rebuilt = env.log.is_on() && !(is_replayable && is_portable(payload, &value, env));
    let decoded = if env.compress { 0 } else { token::spent().saturating_sub(before) };
    // The margin keeps a slightly longer payload from doubling its buffer.
    let capacity = payload.len().max(decoded) / 8 * 9;
    if is_rebuilt {
        reserve_rebuild(loaded_ref(&value), capacity)?;
    }

    let expiry = match (ttl, given.absolute) {
        (0, _) => None,
        (at, true) => Some(UnixTime::from_millis(at)),
        (ttl, false) => Some(now_ms + ttl),
    };
    ctx.data.delete(key);
    if expiry.is_some_and(|at| at <= ctx.expiry_now()) {
        if is_there {
            ctx.data.changed(key, Class::Generic, "del");
            ctx.data.effect([ctx.data.env.log.deletion(), key.name].into_iter());
        }
        ctx.reply.ok();
        return Ok(());
    }

    if is_rebuilt {
        log(ctx, rebuild(key.name, loaded_ref(&value), expiry, env, capacity), given);
    }

    let mut text = Vec::new();
    ctx.data.put(key, None, new_value(value, &mut text), expiry);
    if is_blessed {
        ctx.data.db_mut(key).bless(key);
    }
    if let Some(access) = given.access(&ctx.data.env.clock)
        && let Some(entry_ref) = ctx.data.find(key)
    {
        ctx.data.db_mut(key).set_access(entry_ref, access);
    }
    ctx.data.changed(key, Class::Generic, "restore");
    ctx.data.announce_overwrite(key, old_type);

    if given.unwritten
        && let Some(written) = &ctx.data.locked.shard(key.hash).written
    {
        written.forget(ctx.data.db, key.name);
    }

    ctx.reply.ok();
    Ok(())
}

/// Validates and decodes the payload of RESTORE. A corrupt value is reported in the server's log.
fn load_payload(payload: &[u8], env: &Env<'_>) -> Result<LoadedValue> {
    let server = env.server;
    let restore = if server.skips_checksums() {
        ochre_rdb::dump::restore_unchecked
    } else {
        ochre_rdb::restore
    };
    check_version(payload, server)?;
    // Only Redis 8 takes a payload without a checksum from a client.
    let needs_checksum =
        env.compat != Compat::Redis8 && !env.is_replayed && !server.skips_checksums();
    if needs_checksum && !ochre_rdb::dump::has_checksum(payload) {
        return Err(BAD_FOOTER);
    }

    token::stoppable(|| restore(payload, env.limits))?.map_err(|error| {
        let RestoreError::Value(why) = error else { return BAD_FOOTER };
        if matches!(why, LoadError::ValkeyType { .. } | LoadError::LeftOut(_)) {
            return ReplyError::new(format!("{BAD_VALUE}: {why}"));
        }
        let name = ochre_rdb::dump::kind_name(payload);
        server.report(&format!("{name} integrity check failed in RESTORE: {why}"));
        BAD_VALUE
    })
}

/// Whether the key of RESTORE has been written during the running recovery.
fn is_written(ctx: &Ctx<'_>) -> Result<bool> {
    let key = ctx.key(1);
    match &ctx.data.locked.shard(key.hash).written {
        None => Err(outcome::SYNTAX),
        Some(written) if written.has_flush() => {
            Err(ReplyError::fixed("ERR a database was flushed or swapped during the recovery"))
        }
        Some(written) => Ok(written.contains(ctx.data.db, key.name)),
    }
}

/// Whether every replica can read this payload, so that the command is logged as it is.
fn is_portable(payload: &[u8], value: &LoadedValue, env: &Env<'_>) -> bool {
    let needs_more = matches!(value, LoadedValue::Whole(whole)
        if matches!(whole, Value::Stream(_)) || ValueRef::from(whole).expiring_subkeys().is_some());
    ochre_rdb::dump::is_readable_in(payload, oldest(env))
        && !needs_more
        && ochre_rdb::dump::has_checksum(payload)
        && !env.server.skips_checksums()
}

fn loaded_ref(value: &LoadedValue) -> ValueRef<'_> {
    match value {
        LoadedValue::Text(text) => ValueRef::Text(text),
        LoadedValue::Int(n) => ValueRef::Int(*n),
        LoadedValue::Whole(value) => value.into(),
    }
}

/// Logs the commands that rebuild the restored value, with the command's IDLETIME or FREQ.
fn log(ctx: &mut Ctx<'_>, mut commands: Vec<Vec<Vec<u8>>>, given: Options) {
    for (word, number) in [("IDLETIME", given.idle_s), ("FREQ", given.frequency.map(u64::from))] {
        if let Some(number) = number {
            commands[0].extend([word.into(), number.to_string().into_bytes()]);
        }
    }
    for words in &commands {
        ctx.data.effect(words.iter());
    }
}

#[cfg(test)]
mod tests;
