//! SADDEX, and what the other commands on sets need for members with TTLs. SEXPIRE and its relatives are
//! in [`crate::subkey::expire`].
//!
//! SADDEX is logged as SADD, SPEXPIREAT, SPERSIST and SREM.

use ochre_base::clock::UnixTime;
use ochre_base::token;
use ochre_command::args::Cursor;
use ochre_command::data::{Class, Data, Left};
use ochre_command::outcome::{self, Result};
use ochre_command::spec::{CommandSpec, Flags, Group, KeyFlags, KeySpec, Preview};
use ochre_command::{Ctx, Key};
use ochre_keyspace::db::Stored;
use ochre_types::set::{Set, SetRef};

use super::{WRITE_FAST, new_set, set_mut, set_view};
use crate::subkey::expire::{TimeForm, options_and_subkeys};
use crate::subkey::mistakes::Form;
use crate::subkey::{Holder, Names, as_field_time, now_ms};

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] =
    &[CommandSpec::new("saddex", -5, WRITE_FAST.union(Flags::DENYOOM), Group::Set, saddex)
        .keys(&[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::UPDATE))])
        .estimate(conversion)
        .docs(
            "8.12.0",
            "Adds members to a set, and optionally sets their time to live.",
            "O(N) for N members. The first TTL in a set visits all its members.",
            "key [MNX | MXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
             PXAT unix-time-milliseconds | KEEPTTL] MEMBERS nummembers member [member ...]",
        )];

/// The members that a first TTL must convert: all of a large set without TTLs.
fn members_to_convert(value: Option<Stored<'_>>) -> usize {
    match value.and_then(Stored::set) {
        Some(SetRef::Table(table)) => table.len(),
        _ => 0,
    }
}

/// The work of a command that may give a TTL to a member of its first key.
pub(crate) fn conversion(call: &Preview<'_>) -> Option<usize> {
    Some(members_to_convert(call.value()))
}

/// The work of SMOVE, whose member takes its TTL along.
pub(super) fn conversion_of_target(call: &Preview<'_>) -> Option<usize> {
    let has_ttls = call.value().and_then(Stored::set).and_then(SetRef::ttls).is_some();
    Some(if has_ttls { members_to_convert(*call.values.last()?) } else { 0 })
}

/// Asks for the memory that the first TTL in the set at `key` takes.
pub(crate) fn reserve_conversion(data: &mut Data<'_>, key: Key<'_>) -> Result {
    /// The further bytes that a member takes as the field of a hash.
    const FIELD_BYTES: usize = 24;

    if let Some(SetRef::Table(table)) = data.peek(key).and_then(Stored::set) {
        token::reserve(table.heap_bytes() + table.len() * FIELD_BYTES)?;
    }
    Ok(())
}

/// Removes those of `members` that have expired, and returns them for [`note_expired`].
///
/// A write must do so before it uses a member, because a replica does not know the time.
#[inline]
pub(super) fn take_expired<'a>(set: &mut Set, members: &[&'a [u8]], now: u64) -> Vec<&'a [u8]> {
    let Some(hash) = set.ttls_mut() else { return Vec::new() };
    let take = |member: &&[u8]| {
        let is_expired = hash.view().find_any(member).is_some_and(|it| it.is_expired(now));
        is_expired && hash.take(member).is_some()
    };
    members.iter().copied().filter(take).collect()
}

/// Logs and reports the result of [`take_expired`]. `left` is the state of the key after that removal.
#[inline]
pub(super) fn note_expired(data: &mut Data<'_>, key: Key<'_>, left: Left, members: &[&[u8]]) {
    if !members.is_empty() {
        Holder::Set.log_expired(data, key, members);
        Holder::Set.note_expired(data, key, left, members);
    }
}

/// Logs a key's TTL and blessing again, after the effects of a write that has found all members expired
/// and added others. The logged removal of those members deletes the key, and with it both.
pub(super) fn log_key_again(data: &mut Data<'_>, key: Key<'_>) {
    if let Some(at) = data.find(key).and_then(|entry_ref| data.expiry_at(key, entry_ref)) {
        let at = at.as_millis().to_string();
        data.effect([b"PEXPIREAT", key.name, at.as_bytes()].iter());
    }
    crate::bless::log_again(data, key);
}

/// The options of SADDEX.
#[derive(Default)]
struct Options {
    /// Whether all members must be there (MXX), or none (MNX).
    must_exist: Option<bool>,
    at: Option<UnixTime>,
    keeps_ttls: bool,
}

impl Options {
    /// Reads options that [`Holder::explain`] has accepted.
    fn parse(ctx: &Ctx<'_>, words: &[&[u8]]) -> Result<Self> {
        let mut options = Self::default();
        let mut rest = Cursor::new(words, 0);
        while rest.left() > 0 {
            if let Some(form) = TimeForm::take(&mut rest) {
                options.at = Some(form.parse(rest.need()?, ctx.now().unix_ms, ctx)?);
            } else if rest.take("keepttl") {
                options.keeps_ttls = true;
            } else if rest.take("mnx") {
                options.must_exist = Some(false);
            } else if rest.take("mxx") {
                options.must_exist = Some(true);
            } else {
                return Err(outcome::SYNTAX);
            }
        }
        Ok(options)
    }
}

fn saddex(ctx: &mut Ctx<'_>) -> Result {
    let split = options_and_subkeys(Holder::Set, ctx.args, 2, 1);
    let (words, members) = Holder::Set.explain(ctx, Form::Add, split)?;
    let members = members?;
    let options = Options::parse(ctx, &words)?;
    let key = ctx.key(1);
    let now = now_ms(ctx);

    let set = ctx.data.peek(key).map(|stored| set_view(stored, now)).transpose()?;
    let exists = |member: &&[u8]| set.is_some_and(|set| set.contains(member));
    let is_allowed =
        options.must_exist.is_none_or(|wanted| members.iter().all(|it| exists(it) == wanted));

    let has_changed = match options.at {
        _ if !is_allowed => false,
        Some(at) if at <= ctx.expiry_now() => remove(ctx, key, members)?,
        _ => add(ctx, key, members, &options)?,
    };
    ctx.reply.integer(has_changed.into());
    Ok(())
}

/// Adds members with an expiry in the past, which removes them. Returns whether one was there.
fn remove(ctx: &mut Ctx<'_>, key: Key<'_>, members: &[&[u8]]) -> Result<bool> {
    let now = now_ms(ctx);
    let edited = ctx.data.edit(key, None, |value, _, _| {
        let set = set_mut(value)?;
        let take = |member: &&[u8]| set.view().at(now).contains(member) && set.remove(member);
        Ok(members.iter().copied().filter(take).collect::<Names<'_>>())
    })?;

    let Some((removed, left)) = edited.filter(|(removed, _)| !removed.is_empty()) else {
        return Ok(false);
    };
    Holder::Set.removed_by_past_time(&mut ctx.data, key, left, &removed);
    Ok(true)
}

/// Adds members, and sets or clears their TTLs. Returns whether that has changed anything.
fn add(ctx: &mut Ctx<'_>, key: Key<'_>, members: &[&[u8]], options: &Options) -> Result<bool> {
    let now = now_ms(ctx);
    if options.at.is_some() {
        reserve_conversion(&mut ctx.data, key)?;
    }

    let mut expired = Vec::new();
    let mut added = Names::new();
    let mut persisted = Names::new();
    let mut was_emptied = false;
    ctx.data.edit(key, Some(new_set), |value, limits, _| {
        let set = set_mut(value)?;
        expired = take_expired(set, members, now);
        was_emptied = !expired.is_empty() && set.is_empty();
        for &member in members {
            if set.add(limits, member) {
                added.push(member);
            }
            if let Some(at) = options.at {
                set.with_ttls(limits).set_expiry(member, as_field_time(at));
            } else if !options.keeps_ttls && set.ttls_mut().is_some_and(|it| it.persist(member)) {
                persisted.push(member);
            }
        }
        Ok(())
    })?;

    let data = &mut ctx.data;
    note_expired(data, key, Left::Changed, &expired);
    if added.is_empty() && persisted.is_empty() && options.at.is_none() {
        return Ok(false);
    }

    data.changed_by(added.len(), key, Class::Set, "sadd");
    Holder::Set.notify(data, key, "sadd", members);
    if !added.is_empty() {
        data.effect([&[b"SADD", key.name], &added[..]].concat().iter());
    }
    if options.at.is_some() {
        Holder::Set.changed_expiry(data, key, options.at, members);
    } else if !persisted.is_empty() {
        Holder::Set.log_persist(data, key, &persisted);
    }
    if was_emptied {
        log_key_again(data, key);
    }
    Ok(true)
}
