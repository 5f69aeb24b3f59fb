//! HIMPORT: creates hashes from their values alone, with field names that the connection has sent once.
//!
//! The hashes are ordinary ones, and are logged as DEL and HSET. The names belong to the connection
//! ([`Fieldsets`]), and count towards its memory.
//!
//! Source: the documentation of Redis 8.10, and the tests of its clients.

use std::cell::RefMut;
use std::collections::BTreeSet;

use ochre_base::token;
use ochre_command::Ctx;
use ochre_command::data::Class;
use ochre_command::fieldsets::Fieldsets;
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group, KeyFlags, KeySpec};
use ochre_keyspace::db::NewValue;
use ochre_types::hash::Hash;
use ochre_types::value::Value;

use super::{hash_view, log_values};
use crate::help;
use crate::subkey::Holder;

const ON_ALL_SHARDS: &[&str] = &["request_policy:all_shards"];

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] =
    &[CommandSpec::new("himport", -2, Flags::empty(), Group::Hash, |_| Err(outcome::SYNTAX))
        .docs(
            "8.10.0",
            "Creates many hashes that have the same fields.",
            "Depends on subcommand.",
            "",
        )
        .subcommands(&[
            CommandSpec::new("prepare", -4, Flags::DENYOOM, Group::Hash, prepare)
                .extent(Extent::Arguments)
                .tips(ON_ALL_SHARDS)
                .docs(
                    "8.10.0",
                    "Gives a name to a list of fields, for this connection.",
                    "O(N) for N fields",
                    "fieldset field [field ...]",
                ),
            CommandSpec::new("set", -5, Flags::WRITE.union(Flags::DENYOOM), Group::Hash, set)
                .keys(&[KeySpec::one(2, KeyFlags::OW.union(KeyFlags::UPDATE))])
                .extent(Extent::Arguments)
                .docs(
                    "8.10.0",
                    "Replaces a hash with the fields of a prepared list and the given values.",
                    "O(N) for N fields",
                    "key fieldset value [value ...]",
                ),
            CommandSpec::new("discard", 3, Flags::empty(), Group::Hash, discard)
                .tips(ON_ALL_SHARDS)
                .docs("8.10.0", "Forgets a prepared list of fields.", "O(1)", "fieldset"),
            CommandSpec::new("discardall", 2, Flags::empty(), Group::Hash, discard_all)
                .extent(Extent::Arguments)
                .tips(ON_ALL_SHARDS)
                .docs("8.10.0", "Forgets all prepared lists of fields.", "O(N) for N lists", ""),
            help::spec("8.10.0", Group::Hash, |ctx| help::answer(ctx, &COMMANDS[0])),
        ])];

const NO_FIELDSET: ReplyError = ReplyError::fixed("ERR no such fieldset");

fn fieldsets<'a>(ctx: &Ctx<'a>) -> Result<RefMut<'a, Fieldsets>> {
    Ok(ctx.data.env.fieldsets.ok_or(NO_FIELDSET)?.borrow_mut())
}

fn prepare(ctx: &mut Ctx<'_>) -> Result {
    let fields = &ctx.args[3..];
    if BTreeSet::from_iter(fields).len() < fields.len() {
        return Err(ReplyError::fixed("ERR duplicate field name in fieldset"));
    }
    fieldsets(ctx)?.insert(ctx.arg(2), fields);
    ctx.reply.ok();
    Ok(())
}

fn set(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(2);
    let values = &ctx.args[4..];
    let exists = ctx.data.peek(key).map(hash_view).transpose()?.is_some();

    let fieldsets = fieldsets(ctx)?;
    let fields = fieldsets.get(ctx.arg(3)).ok_or(NO_FIELDSET)?;
    if fields.len() != values.len() {
        return Err(ReplyError::fixed("ERR value count does not match fieldset field count"));
    }
    // A short command can stand for long names, which go into the hash and into the log.
    token::reserve(2 * fields.iter().map(|field| field.len()).sum::<usize>())?;

    let data = &mut ctx.data;
    let pairs = fields.iter().zip(values).flat_map(|(field, value)| [&field[..], value]);
    let pairs = Vec::from_iter(pairs);
    let mut hash = Hash::new();
    hash.expect(data.env.limits, fields.len());
    for pair in pairs.as_chunks::<2>().0 {
        hash.set(data.env.limits, pair[0], pair[1], 0);
    }

    let entry_ref = data.find(key);
    data.overwrite(key, entry_ref, NewValue::Whole(Value::Hash(hash)), None);
    data.changed_by(fields.len(), key, Class::Hash, "hset");
    Holder::Hash.notify(data, key, "hset", &Vec::from_iter(pairs.iter().copied().step_by(2)));

    if exists {
        data.effect([b"DEL", key.name].iter());
    }
    log_values(data, key, &pairs);
    crate::bless::log_again(data, key);
    ctx.reply.ok();
    Ok(())
}

fn discard(ctx: &mut Ctx<'_>) -> Result {
    let was_there = fieldsets(ctx)?.remove(ctx.arg(2));
    ctx.reply.integer(was_there.into());
    Ok(())
}

fn discard_all(ctx: &mut Ctx<'_>) -> Result {
    let count = std::mem::take(&mut *fieldsets(ctx)?).count();
    ctx.reply.integer(count as i64);
    Ok(())
}
