//! Commands that access fields and their TTLs together: HGETEX, HSETEX, HGETDEL.
//!
//! These commands are logged as HSET, HPEXPIREAT, HPERSIST and HDEL. Only a write that keeps a TTL
//! is logged as HSETEX with KEEPTTL.

use ochre_base::clock::UnixTime;
use ochre_base::num::{I64_TEXT_MAX, format_i64};
use ochre_base::token;
use ochre_command::args::Cursor;
use ochre_command::data::{Class, Left};
use ochre_command::outcome::{self, Result};
use ochre_command::spec::{CommandSpec, Extent, Group, KeyFlags, KeySpec};
use ochre_command::{Ctx, Key};
use ochre_types::hash::HashRef;
use smallvec::SmallVec;

use super::read::write_values;
use super::{
    GROW_FAST, INSERTS, Names, UPDATES_READS, WRITE_FAST, hash_mut, hash_view, log_values,
    new_hash, now_ms, read_hash,
};
use crate::collection::{self};
use crate::string;
use crate::subkey::expire::{NUMFIELDS, TimeForm, options_and_subkeys, subkeys_at_two};
use crate::subkey::mistakes::Form;
use crate::subkey::{Holder, as_field_time};

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("hgetex", -5, WRITE_FAST, Group::Hash, hgetex)
        .keys(&[KeySpec::one(1, UPDATES_READS)])
        .extent(Extent::Arguments)
        .docs(
            "8.0.0",
            "Returns the values of hash fields, and optionally changes their time to live.",
            "O(N) for N fields",
            "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
             PXAT unix-time-milliseconds | PERSIST] FIELDS numfields field [field ...]",
        ),
    CommandSpec::new("hsetex", -6, GROW_FAST, Group::Hash, hsetex)
        .keys(&[KeySpec::one(1, INSERTS)])
        .extent(Extent::Arguments)
        .docs(
            "8.0.0",
            "Sets hash fields, and optionally their time to live.",
            "O(N) for N fields",
            "key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
             PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value \
             [field value ...]",
        ),
    CommandSpec::new("hgetdel", -5, WRITE_FAST, Group::Hash, hgetdel)
        .keys(&[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))])
        .extent(Extent::Arguments)
        .docs(
            "8.0.0",
            "Deletes hash fields, and returns their values.",
            "O(N) for N fields",
            "key FIELDS numfields field [field ...]",
        ),
];

/// The effect on the fields' TTLs. The text of a time is parsed after the key's type is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expiry<'a> {
    /// No expiry option was given.
    Unspecified,
    /// Set a new expiry (EX, PX, EXAT or PXAT).
    At(TimeForm, &'a [u8]),
    /// Remove the TTL (PERSIST).
    Persist,
    /// Keep the existing TTL (KEEPTTL).
    Keep,
}

/// An existence condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Only {
    /// Write unconditionally.
    Always,
    /// Write only if the key or field is absent (NX, FNX).
    IfAbsent,
    /// Write only if the key or field exists (XX, FXX).
    IfPresent,
}

impl Only {
    fn choose(&mut self, choice: Self) -> Result {
        if *self != Self::Always && *self != choice {
            return Err(outcome::SYNTAX);
        }
        *self = choice;
        Ok(())
    }
}

/// The options of HGETEX and HSETEX.
#[derive(Clone, Copy, Debug)]
struct Options<'a> {
    expiry: Expiry<'a>,
    /// The condition on the key.
    key: Only,
    /// The condition on every field.
    fields: Only,
}

impl<'a> Options<'a> {
    /// Parses the options before FIELDS.
    fn parse(words: &'a [&'a [u8]], form: Form) -> Result<Self> {
        let mut options =
            Self { expiry: Expiry::Unspecified, key: Only::Always, fields: Only::Always };
        let mut rest = Cursor::new(words, 0);
        while rest.left() > 0 {
            if let Some(unit) = TimeForm::take(&mut rest) {
                let given = rest.need()?;
                match options.expiry {
                    Expiry::Unspecified => {}
                    Expiry::At(other, _) if other == unit => {}
                    _ => return Err(outcome::SYNTAX),
                }
                options.expiry = Expiry::At(unit, given);
            } else if form == Form::Get && rest.take("persist") {
                options.keep(Expiry::Persist)?;
            } else if form == Form::Set && rest.take("keepttl") {
                options.keep(Expiry::Keep)?;
            } else if form == Form::Set && rest.take("nx") {
                options.key.choose(Only::IfAbsent)?;
            } else if form == Form::Set && rest.take("xx") {
                options.key.choose(Only::IfPresent)?;
            } else if form == Form::Set && rest.take("fnx") {
                options.fields.choose(Only::IfAbsent)?;
            } else if form == Form::Set && rest.take("fxx") {
                options.fields.choose(Only::IfPresent)?;
            } else {
                return Err(outcome::SYNTAX);
            }
        }
        Ok(options)
    }

    fn keep(&mut self, expiry: Expiry<'a>) -> Result {
        if self.expiry != Expiry::Unspecified && self.expiry != expiry {
            return Err(outcome::SYNTAX);
        }
        self.expiry = expiry;
        Ok(())
    }

    /// The requested expiry in Unix milliseconds, if any.
    fn time(&self, ctx: &Ctx<'_>) -> Result<Option<UnixTime>> {
        match self.expiry {
            Expiry::At(form, given) => form.parse(given, ctx.now().unix_ms, ctx).map(Some),
            Expiry::Unspecified | Expiry::Persist | Expiry::Keep => Ok(None),
        }
    }
}

fn hgetex(ctx: &mut Ctx<'_>) -> Result {
    let (words, fields) =
        Holder::Hash.explain(ctx, Form::Get, options_and_subkeys(Holder::Hash, ctx.args, 2, 1))?;
    let options = Holder::Hash.explain(ctx, Form::Get, Options::parse(&words, Form::Get))?;
    let fields = Holder::Hash.explain(ctx, Form::Get, fields)?;
    let key = ctx.key(1);
    let now = now_ms(ctx);
    if options.expiry == Expiry::Unspecified {
        let hash = read_hash(&mut ctx.data, key)?;
        return Ok(token::stoppable(|| write_values(&mut ctx.reply, hash, fields, now))?);
    }
    if let Some(hash) = ctx.data.peek(key).map(hash_view).transpose()? {
        // A field may be named many times.
        let values = fields.iter().filter_map(|field| hash.value(field, now));
        token::reserve(values.map(|value| value.length()).sum())?;
    }
    let at = Holder::Hash.explain(ctx, Form::Get, options.time(ctx))?;
    let is_past = at.is_some_and(|at| at <= ctx.expiry_now());

    let reply = &mut ctx.reply;
    let mut touched: Names<'_> = SmallVec::new();
    let edited = ctx.data.edit(key, None, |value, _, _| {
        let hash = hash_mut(value)?;
        reply.array(fields.len());
        for &field in fields {
            match hash.view().value(field, now) {
                None => {
                    reply.null();
                    continue;
                }
                Some(value) => string::write(reply, value),
            }
            let changed = match at {
                Some(_) if is_past => hash.take(field).is_some(),
                Some(at) => hash.set_expiry(field, as_field_time(at)),
                None => hash.persist(field),
            };
            if changed {
                touched.push(field);
            }
        }
        Ok(())
    })?;
    let Some(((), left)) = edited else {
        write_values(&mut ctx.reply, None, fields, now);
        return Ok(());
    };
    if touched.is_empty() {
        return Ok(());
    }
    if is_past {
        Holder::Hash.removed_by_past_time(&mut ctx.data, key, left, &touched);
    } else {
        Holder::Hash.changed_expiry(&mut ctx.data, key, at, &touched);
    }
    Ok(())
}

fn hsetex(ctx: &mut Ctx<'_>) -> Result {
    let (words, pairs) =
        Holder::Hash.explain(ctx, Form::Set, options_and_subkeys(Holder::Hash, ctx.args, 2, 2))?;
    let options = Holder::Hash.explain(ctx, Form::Set, Options::parse(&words, Form::Set))?;
    let pairs = Holder::Hash.explain(ctx, Form::Set, pairs)?;
    let key = ctx.key(1);
    let now = now_ms(ctx);

    let is_there = ctx.data.peek(key).map(hash_view).transpose()?.is_some();
    let refused = match options.key {
        Only::Always => false,
        Only::IfAbsent => is_there,
        Only::IfPresent => !is_there,
    };
    if refused {
        ctx.reply.integer(0);
        return Ok(());
    }

    let at = Holder::Hash.explain(ctx, Form::Set, options.time(ctx))?;
    let hash = ctx.data.peek(key).map(hash_view).transpose()?;
    if !fields_allow(hash, options.fields, pairs, now) {
        ctx.reply.integer(0);
        return Ok(());
    }

    let mut expired = names(pairs);
    expired.retain(|name| {
        hash.and_then(|hash| hash.find_any(name)).is_some_and(|old| old.is_expired(now))
    });
    if !expired.is_empty() {
        Holder::Hash.note_expired(&mut ctx.data, key, Left::Changed, &expired);
    }

    match at {
        Some(at) if at <= ctx.expiry_now() => set_in_the_past(ctx, key, pairs)?,
        Some(at) => set_until(ctx, key, pairs, at)?,
        None if options.expiry == Expiry::Keep => set_keeping_expiries(ctx, key, pairs)?,
        None => set_without_expiry(ctx, key, pairs)?,
    }
    ctx.reply.integer(1);
    Ok(())
}

/// Whether FNX or FXX lets all fields be set.
fn fields_allow(hash: Option<HashRef<'_>>, only: Only, pairs: &[&[u8]], now: u64) -> bool {
    let is_there = |pair: &[&[u8]; 2]| hash.is_some_and(|hash| hash.contains(pair[0], now));
    let mut pairs = pairs.as_chunks::<2>().0.iter();
    match only {
        Only::Always => true,
        Only::IfAbsent => !pairs.any(is_there),
        Only::IfPresent => pairs.all(is_there),
    }
}

/// Extracts the field names from alternating names and values.
fn names<'a>(pairs: &[&'a [u8]]) -> Names<'a> {
    pairs.as_chunks::<2>().0.iter().map(|pair| pair[0]).collect()
}

/// Sets fields with an expiry in the past, which deletes them. Does not create the hash.
fn set_in_the_past(ctx: &mut Ctx<'_>, key: Key<'_>, pairs: &[&[u8]]) -> Result {
    let mut gone: Names<'_> = SmallVec::new();
    let edited = ctx.data.edit(key, None, |value, _, _| {
        let hash = hash_mut(value)?;
        for name in names(pairs) {
            if hash.take(name).is_some() {
                gone.push(name);
            }
        }
        Ok(())
    })?;

    let last = Holder::Hash.past_time_event(&mut ctx.data, pairs.len() / 2);
    let events = if last == "hdel" { &["hset", last][..] } else { &["hset", "hexpire", last] };
    let left = edited.map_or(Left::Nothing, |((), left)| left);
    for event in events {
        if *event == last && !gone.is_empty() {
            ctx.data.changed(key, Class::Hash, event);
        } else {
            ctx.data.notify(key, Class::Hash, event);
        }
        Holder::Hash.notify(&mut ctx.data, key, event, &names(pairs));
    }
    if left == Left::Nothing {
        ctx.data.notify(key, Class::Generic, "del");
    }

    if !gone.is_empty() {
        Holder::Hash.log_removal(&mut ctx.data, key, &gone);
    }
    Ok(())
}

/// Sets fields, and the time at which they expire.
fn set_until(ctx: &mut Ctx<'_>, key: Key<'_>, pairs: &[&[u8]], at: UnixTime) -> Result {
    let now = now_ms(ctx);
    ctx.data.edit(key, Some(new_hash), |value, limits, _| {
        let hash = hash_mut(value)?;
        for pair in pairs.as_chunks::<2>().0 {
            hash.set_keeping_expiry(limits, pair[0], pair[1], now);
            hash.set_expiry(pair[0], as_field_time(at));
        }
        Ok(())
    })?;
    ctx.data.changed_by(pairs.len() / 2, key, Class::Hash, "hset");
    Holder::Hash.notify(&mut ctx.data, key, "hset", &names(pairs));
    ctx.data.notify(key, Class::Hash, "hexpire");
    Holder::Hash.notify(&mut ctx.data, key, "hexpire", &names(pairs));
    log_values(&mut ctx.data, key, pairs);
    Holder::Hash.log_expiry(&mut ctx.data, key, at, &names(pairs));
    Ok(())
}

/// Sets fields that do not expire.
fn set_without_expiry(ctx: &mut Ctx<'_>, key: Key<'_>, pairs: &[&[u8]]) -> Result {
    let now = now_ms(ctx);
    ctx.data.edit(key, Some(new_hash), |value, limits, _| {
        let hash = hash_mut(value)?;
        for pair in pairs.as_chunks::<2>().0 {
            hash.set(limits, pair[0], pair[1], now);
        }
        Ok(())
    })?;
    ctx.data.changed_by(pairs.len() / 2, key, Class::Hash, "hset");
    Holder::Hash.notify(&mut ctx.data, key, "hset", &names(pairs));
    log_values(&mut ctx.data, key, pairs);
    Ok(())
}

/// Sets fields that keep their expiries.
fn set_keeping_expiries(ctx: &mut Ctx<'_>, key: Key<'_>, pairs: &[&[u8]]) -> Result {
    let now = now_ms(ctx);
    let mut expired: Names<'_> = SmallVec::new();
    let mut any_expires = false;
    ctx.data.edit(key, Some(new_hash), |value, limits, _| {
        let hash = hash_mut(value)?;
        for pair in pairs.as_chunks::<2>().0 {
            match hash.view().find_any(pair[0]) {
                Some(old) if old.is_expired(now) => expired.push(pair[0]),
                Some(old) => any_expires |= old.expire_at_ms.is_some(),
                None => {}
            }
            hash.set_keeping_expiry(limits, pair[0], pair[1], now);
        }
        Ok(())
    })?;

    ctx.data.changed_by(pairs.len() / 2, key, Class::Hash, "hset");
    Holder::Hash.notify(&mut ctx.data, key, "hset", &names(pairs));
    if !any_expires {
        log_values(&mut ctx.data, key, pairs);
        return Ok(());
    }

    if !expired.is_empty() {
        // Otherwise KEEPTTL would keep the past expiry of these fields at replay.
        Holder::Hash.log_expired(&mut ctx.data, key, &expired);
    }

    let mut count_buffer = [0; I64_TEXT_MAX];
    let count = format_i64((pairs.len() / 2) as i64, &mut count_buffer);
    let mut effect: Names<'_> = SmallVec::new();
    effect.extend_from_slice_copy(&[b"HSETEX", key.name, b"KEEPTTL", b"FIELDS", count]);
    effect.extend_from_slice_copy(pairs);
    ctx.data.effect(effect.iter());
    Ok(())
}

fn hgetdel(ctx: &mut Ctx<'_>) -> Result {
    let fields = Holder::Hash.explain(
        ctx,
        Form::Subkeys,
        subkeys_at_two(Holder::Hash, ctx.args, NUMFIELDS),
    )?;
    let key = ctx.key(1);
    let now = now_ms(ctx);

    let reply = &mut ctx.reply;
    let mut gone: Names<'_> = SmallVec::new();
    let mut expired: Names<'_> = SmallVec::new();
    let edited = ctx.data.edit(key, None, |value, _, _| {
        let hash = hash_mut(value)?;
        reply.array(fields.len());
        for &field in fields {
            match hash.view().find_any(field) {
                None => {
                    reply.null();
                    continue;
                }
                Some(found) if found.is_expired(now) => {
                    reply.null();
                    expired.push(field);
                }
                Some(found) => string::write(reply, found.value),
            }
            hash.take(field);
            gone.push(field);
        }
        Ok(())
    })?;

    let Some(((), left)) = edited else {
        write_values(&mut ctx.reply, None, fields, now);
        return Ok(());
    };
    if gone.is_empty() {
        return Ok(());
    }

    let mut left = left;
    if gone.len() > expired.len() {
        collection::changed(&mut ctx.data, key, left, gone.len(), Class::Hash, "hdel");
        let deleted = gone.iter().copied().filter(|field| !expired.contains(field));
        ctx.data.notify_subkeys(key, Class::Hash, "hdel", deleted);
        // A deletion of the key has been reported above; `note_expired` must not repeat it.
        left = Left::Changed;
    }
    if !expired.is_empty() {
        Holder::Hash.note_expired(&mut ctx.data, key, left, &expired);
    }

    Holder::Hash.log_removal(&mut ctx.data, key, &gone);
    Ok(())
}
