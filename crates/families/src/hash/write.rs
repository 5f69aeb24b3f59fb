//! Writing fields: HSET, HMSET, HSETNX, HDEL.

use ochre_command::Ctx;
use ochre_command::data::{Class, Left};
use ochre_command::outcome::{self, Result};
use ochre_command::spec::{CommandSpec, Extent, Group, KeyFlags, KeySpec};

use super::{
    GROW_FAST, INSERTS, Names, UPDATES, WRITE_FAST, hash_mut, log_values, new_hash, now_ms,
};
use crate::collection;
use crate::subkey::Holder;

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("hset", -4, GROW_FAST, Group::Hash, hset)
        .element(2)
        .keys(&[KeySpec::one(1, UPDATES)])
        .extent(Extent::Arguments)
        .docs(
            "2.0.0",
            "Sets hash fields, and creates the hash if needed.",
            "O(N) for N fields",
            "key field value [field value ...]",
        ),
    CommandSpec::new("hmset", -4, GROW_FAST, Group::Hash, hmset)
        .keys(&[KeySpec::one(1, UPDATES)])
        .extent(Extent::Arguments)
        .docs(
            "2.0.0",
            "Sets multiple hash fields.",
            "O(N) for N fields",
            "key field value [field value ...]",
        )
        .deprecated("4.0.0", "`HSET` with multiple field-value pairs"),
    CommandSpec::new("hsetnx", 4, GROW_FAST, Group::Hash, hsetnx)
        .element(2)
        .keys(&[KeySpec::one(1, INSERTS)])
        .docs("2.0.0", "Sets a hash field, unless it exists.", "O(1)", "key field value"),
    CommandSpec::new("hdel", -3, WRITE_FAST, Group::Hash, hdel)
        .element(2)
        .keys(&[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::DELETE))])
        .extent(Extent::Arguments)
        .docs(
            "2.0.0",
            "Deletes hash fields, and the key if no field remains.",
            "O(N) for N fields",
            "key field [field ...]",
        ),
];

fn hset(ctx: &mut Ctx<'_>) -> Result {
    let added = set_fields(ctx)?;
    ctx.reply.integer(added as i64);
    Ok(())
}

fn hmset(ctx: &mut Ctx<'_>) -> Result {
    set_fields(ctx)?;
    ctx.reply.ok();
    Ok(())
}

/// Sets the fields from argument 2 on and returns the number of new ones.
// HOT PATH: one edit.
#[inline]
fn set_fields(ctx: &mut Ctx<'_>) -> Result<usize> {
    let pairs = &ctx.args[2..];
    if !pairs.len().is_multiple_of(2) {
        return Err(outcome::wrong_arity(ctx.name()));
    }

    let key = ctx.key(1);
    let now = now_ms(ctx);
    let mut expired = Names::new();
    let edited = ctx.data.edit(key, Some(new_hash), |value, limits, _| {
        let hash = hash_mut(value)?;
        hash.expect(limits, pairs.len() / 2);
        let mut added = 0;
        let has_ttls = hash.view().expiring() > 0;
        for pair in pairs.as_chunks::<2>().0 {
            if has_ttls && hash.view().find_any(pair[0]).is_some_and(|old| old.is_expired(now)) {
                expired.push(pair[0]);
            }
            added += usize::from(hash.set(limits, pair[0], pair[1], now));
        }
        Ok(added)
    })?;

    if !expired.is_empty() {
        Holder::Hash.note_expired(&mut ctx.data, key, Left::Changed, &expired);
    }
    ctx.data.changed_by(pairs.len() / 2, key, Class::Hash, "hset");
    ctx.data.notify_subkeys(key, Class::Hash, "hset", pairs.iter().copied().step_by(2));
    Ok(edited.map_or(0, |(added, _)| added))
}

fn hsetnx(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let now = now_ms(ctx);
    let field = ctx.arg(2);
    let text = ctx.arg(3);

    let mut had_expired = false;
    let edited = ctx.data.edit(key, Some(new_hash), |value, limits, _| {
        let hash = hash_mut(value)?;
        if let Some(old) = hash.view().find_any(field) {
            had_expired = old.is_expired(now);
            if !had_expired {
                return Ok(false);
            }
        }
        hash.set(limits, field, text, now);
        Ok(true)
    })?;

    let set = matches!(edited, Some((true, _)));
    if set {
        if had_expired {
            Holder::Hash.note_expired(&mut ctx.data, key, Left::Changed, &[field]);
        }
        ctx.data.changed(key, Class::Hash, "hset");
        Holder::Hash.notify(&mut ctx.data, key, "hset", &[field]);
        if had_expired {
            // A replica still has the expired field, so the log gets an unconditional HSET.
            log_values(&mut ctx.data, key, &[field, text]);
        }
    }

    ctx.reply.integer(set.into());
    Ok(())
}

fn hdel(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let now = now_ms(ctx);
    let fields = &ctx.args[2..];

    let mut deleted = Names::new();
    let mut expired = Names::new();
    let edited = ctx.data.edit(key, None, |value, _, _| {
        let hash = hash_mut(value)?;
        for field in fields {
            match hash.take(field) {
                None => {}
                Some(at) if at != 0 && at < now => expired.push(*field),
                Some(_) => deleted.push(*field),
            }
        }
        Ok(())
    })?;

    if let Some(((), left)) = edited {
        if !deleted.is_empty() {
            ctx.data.work.counts.expired_fields += expired.len() as u64;
            collection::changed(&mut ctx.data, key, left, deleted.len(), Class::Hash, "hdel");
            Holder::Hash.notify(&mut ctx.data, key, "hdel", &deleted);
        } else if !expired.is_empty() {
            Holder::Hash.log_expired(&mut ctx.data, key, &expired);
            Holder::Hash.note_expired(&mut ctx.data, key, left, &expired);
        }
    }

    ctx.reply.integer(deleted.len() as i64);
    Ok(())
}
