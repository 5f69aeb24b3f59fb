//! Counters in fields: HINCRBY and HINCRBYFLOAT. A field keeps its expiry.
//!
//! HINCRBYFLOAT computes as Redis and Valkey do on x86, in 80-bit numbers, and logs its result
//! instead of the sum.

use ochre_base::long_double::LongDouble;
use ochre_base::num::{I64_TEXT_MAX, format_i64};
use ochre_command::Ctx;
use ochre_command::args;
use ochre_command::data::{Class, Left};
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::spec::{CommandSpec, Group, KeySpec};
use ochre_keyspace::db::TextBuffer;

use super::{GROW_FAST, UPDATES_READS, hash_mut, log_values, new_hash, now_ms};
use crate::subkey::Holder;

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("hincrby", 4, GROW_FAST, Group::Hash, hincrby)
        .element(2)
        .keys(&[KeySpec::one(1, UPDATES_READS)])
        .docs(
            "2.0.0",
            "Increments a hash field by an integer. A missing field starts at 0.",
            "O(1)",
            "key field increment",
        ),
    CommandSpec::new("hincrbyfloat", 4, GROW_FAST, Group::Hash, hincrbyfloat)
        .types(&[("increment", "double")])
        .keys(&[KeySpec::one(1, UPDATES_READS)])
        .docs(
            "2.6.0",
            "Increments a hash field by a floating-point number. A missing field starts at 0.",
            "O(1)",
            "key field increment",
        ),
];

/// The state of a field before a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Before {
    /// The field is absent or has no TTL.
    Lasting,
    /// The field has a TTL, which the write preserves.
    Expiring,
    /// The field has expired but has not been removed yet.
    Expired,
}

impl Before {
    fn of(expire_at_ms: Option<u64>, now: u64) -> Self {
        match expire_at_ms {
            None => Self::Lasting,
            Some(at) if at < now => Self::Expired,
            Some(_) => Self::Expiring,
        }
    }
}

fn hincrby(ctx: &mut Ctx<'_>) -> Result {
    const NOT_INTEGER: ReplyError = ReplyError::fixed("ERR hash value is not an integer");
    let increment = args::int(ctx.arg(3))?;
    let key = ctx.key(1);
    let field = ctx.arg(2);
    let now = now_ms(ctx);

    let mut digits = [0; I64_TEXT_MAX];
    let edited = ctx.data.edit(key, Some(new_hash), |value, limits, _| {
        let hash = hash_mut(value)?;
        let mut before = Before::Lasting;
        let mut sum = increment;
        if let Some(old) = hash.view().find_any(field) {
            before = Before::of(old.expire_at_ms, now);
            if before != Before::Expired {
                let old = old.value.integer().ok_or(NOT_INTEGER)?;
                sum = old.checked_add(increment).ok_or(outcome::OVERFLOW)?;
            }
        }

        let text = format_i64(sum, &mut digits);
        hash.set_keeping_expiry(limits, field, text, now);
        Ok((sum, before))
    })?;

    if let Some(((sum, before), _)) = edited {
        if before == Before::Expired {
            Holder::Hash.note_expired(&mut ctx.data, key, Left::Changed, &[field]);
        }
        ctx.data.changed(key, Class::Hash, "hincrby");
        Holder::Hash.notify(&mut ctx.data, key, "hincrby", &[field]);
        if before == Before::Expired {
            let text = format_i64(sum, &mut digits);
            // A replica still has the expired value, so the log gets the result.
            log_values(&mut ctx.data, key, &[field, text]);
        }
        ctx.reply.integer(sum);
    }
    Ok(())
}

fn hincrbyfloat(ctx: &mut Ctx<'_>) -> Result {
    const INFINITE: ReplyError = ReplyError::fixed("ERR value is NaN or Infinity");
    const NOT_FLOAT: ReplyError = ReplyError::fixed("ERR hash value is not a float");
    const TOO_LARGE: ReplyError = ReplyError::fixed("ERR increment would produce NaN or Infinity");

    let increment = LongDouble::parse(ctx.arg(3)).ok_or(outcome::NOT_FLOAT)?;
    if increment.is_infinite() {
        return Err(INFINITE);
    }

    let key = ctx.key(1);
    let field = ctx.arg(2);
    let now = now_ms(ctx);
    let mut text = Vec::new();
    let edited = ctx.data.edit(key, Some(new_hash), |value, limits, _| {
        let hash = hash_mut(value)?;
        let mut before = Before::Lasting;
        let mut sum = increment;
        if let Some(old) = hash.view().find_any(field) {
            before = Before::of(old.expire_at_ms, now);
            if before != Before::Expired {
                let old = LongDouble::parse(old.value.bytes(&mut TextBuffer::default()))
                    .ok_or(NOT_FLOAT)?;
                sum = old.checked_add(increment).ok_or(TOO_LARGE)?;
            }
        }

        sum.append_text(&mut text);
        hash.set_keeping_expiry(limits, field, &text, now);
        Ok(before)
    })?;

    if let Some((before, _)) = edited {
        if before == Before::Expired {
            Holder::Hash.note_expired(&mut ctx.data, key, Left::Changed, &[field]);
        }
        ctx.data.changed(key, Class::Hash, "hincrbyfloat");
        Holder::Hash.notify(&mut ctx.data, key, "hincrbyfloat", &[field]);
        if before == Before::Expiring {
            // HSET would remove the field's TTL.
            let effect = [b"HSETEX", key.name, b"KEEPTTL", b"FIELDS", b"1", field, &text];
            ctx.data.effect(effect.iter());
        } else {
            log_values(&mut ctx.data, key, &[field, &text]);
        }
    }

    ctx.reply.bulk(&text);
    Ok(())
}
