//! The commands on the TTLs of subkeys: HEXPIRE, HPEXPIRE, HEXPIREAT, HPEXPIREAT, HTTL, HPTTL,
//! HEXPIRETIME, HPEXPIRETIME and HPERSIST, and the same with an S for sets.
//!
//! Each command replies with one integer for each subkey:
//!
//! ```text
//! set       1 set   0 refused by NX, XX, GT or LT   2 deleted (time in the past)   -2 absent
//! ask       the time   -1 no expiry   -2 absent
//! persist   1 done     -1 no expiry   -2 absent
//! ```
//!
//! A time is absolute once it is parsed, and is logged that way: HPEXPIREAT for fields that will
//! expire, HDEL for those whose time had passed already, and likewise for members. Times beyond [`EXPIRE_AT_MS_MAX`] (the
//! year 10889) are refused.

use ochre_base::clock::UnixTime;
use ochre_command::Ctx;
use ochre_command::args::{self, Cursor};
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group, Handler, KeyFlags, KeySpec};
use ochre_keyspace::db::Stored;
use ochre_types::hash::EXPIRE_AT_MS_MAX;
use ochre_types::limits::Limits;
use ochre_types::value::Value;

use super::Holder::{Hash, Set};
use super::mistakes::Form;
use super::{Holder, Names, as_field_time, now_ms};
use crate::set::expire::{conversion, reserve_conversion};

const PER_FIELD: &str = "O(N) for N fields";
const PER_MEMBER: &str = "O(N) for N members";
const PER_MEMBER_OR_ALL: &str =
    "O(N) for N members. The first TTL in a set visits all its members.";
const MEMBERS: &str = "key MEMBERS nummembers member [member ...]";

const UPDATED: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::UPDATE))];
const READ: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RO.union(KeyFlags::ACCESS))];

const fn writer(name: &'static str, arity: i32, group: Group, handler: Handler) -> CommandSpec {
    CommandSpec::new(name, arity, Flags::WRITE.union(Flags::FAST), group, handler).keys(UPDATED)
}

const fn field_setter(name: &'static str, handler: Handler) -> CommandSpec {
    writer(name, -6, Group::Hash, handler).extent(Extent::Arguments)
}

const fn member_setter(name: &'static str, handler: Handler) -> CommandSpec {
    writer(name, -6, Group::Set, handler).estimate(conversion)
}

const fn getter(name: &'static str, group: Group, handler: Handler) -> CommandSpec {
    CommandSpec::new(name, -5, Flags::READONLY.union(Flags::FAST), group, handler)
        .keys(READ)
        .extent(Extent::Arguments)
}

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    field_setter("hexpire", |ctx| set_expiries(ctx, Hash, TimeForm::EX)).docs(
        "7.4.0",
        "Sets the time to live of hash fields, in seconds.",
        PER_FIELD,
        "key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
    ),
    field_setter("hpexpire", |ctx| set_expiries(ctx, Hash, TimeForm::PX)).docs(
        "7.4.0",
        "Sets the time to live of hash fields, in milliseconds.",
        PER_FIELD,
        "key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
    ),
    field_setter("hexpireat", |ctx| set_expiries(ctx, Hash, TimeForm::EXAT)).docs(
        "7.4.0",
        "Sets hash fields to expire at a Unix time in seconds.",
        PER_FIELD,
        "key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
    ),
    field_setter("hpexpireat", |ctx| set_expiries(ctx, Hash, TimeForm::PXAT)).docs(
        "7.4.0",
        "Sets hash fields to expire at a Unix time in milliseconds.",
        PER_FIELD,
        "key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
    ),
    getter("httl", Group::Hash, |ctx| reply_expiries(ctx, Hash, TimeForm::EX)).docs(
        "7.4.0",
        "Returns the remaining time to live of hash fields, in seconds.",
        PER_FIELD,
        "key FIELDS numfields field [field ...]",
    ),
    getter("hpttl", Group::Hash, |ctx| reply_expiries(ctx, Hash, TimeForm::PX)).docs(
        "7.4.0",
        "Returns the remaining time to live of hash fields, in milliseconds.",
        PER_FIELD,
        "key FIELDS numfields field [field ...]",
    ),
    getter("hexpiretime", Group::Hash, |ctx| reply_expiries(ctx, Hash, TimeForm::EXAT)).docs(
        "7.4.0",
        "Returns the Unix time in seconds at which each given hash field expires.",
        PER_FIELD,
        "key FIELDS numfields field [field ...]",
    ),
    getter("hpexpiretime", Group::Hash, |ctx| reply_expiries(ctx, Hash, TimeForm::PXAT)).docs(
        "7.4.0",
        "Returns the Unix time in milliseconds at which each given hash field expires.",
        PER_FIELD,
        "key FIELDS numfields field [field ...]",
    ),
    writer("hpersist", -5, Group::Hash, |ctx| persist(ctx, Hash)).extent(Extent::Arguments).docs(
        "7.4.0",
        "Removes the time to live of hash fields.",
        PER_FIELD,
        "key FIELDS numfields field [field ...]",
    ),
    member_setter("sexpire", |ctx| set_expiries(ctx, Set, TimeForm::EX)).docs(
        "8.12.0",
        "Sets the time to live of set members, in seconds.",
        PER_MEMBER_OR_ALL,
        "key seconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]",
    ),
    member_setter("spexpire", |ctx| set_expiries(ctx, Set, TimeForm::PX)).docs(
        "8.12.0",
        "Sets the time to live of set members, in milliseconds.",
        PER_MEMBER_OR_ALL,
        "key milliseconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]",
    ),
    member_setter("sexpireat", |ctx| set_expiries(ctx, Set, TimeForm::EXAT)).docs(
        "8.12.0",
        "Makes set members expire at a Unix time in seconds.",
        PER_MEMBER_OR_ALL,
        "key unix-time-seconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]",
    ),
    member_setter("spexpireat", |ctx| set_expiries(ctx, Set, TimeForm::PXAT)).docs(
        "8.12.0",
        "Makes set members expire at a Unix time in milliseconds.",
        PER_MEMBER_OR_ALL,
        "key unix-time-milliseconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]",
    ),
    getter("sttl", Group::Set, |ctx| reply_expiries(ctx, Set, TimeForm::EX)).docs(
        "8.12.0",
        "Returns the remaining time to live of set members, in seconds.",
        PER_MEMBER,
        MEMBERS,
    ),
    getter("spttl", Group::Set, |ctx| reply_expiries(ctx, Set, TimeForm::PX)).docs(
        "8.12.0",
        "Returns the remaining time to live of set members, in milliseconds.",
        PER_MEMBER,
        MEMBERS,
    ),
    getter("sexpiretime", Group::Set, |ctx| reply_expiries(ctx, Set, TimeForm::EXAT)).docs(
        "8.12.0",
        "Returns the Unix time in seconds at which each given set member expires.",
        PER_MEMBER,
        MEMBERS,
    ),
    getter("spexpiretime", Group::Set, |ctx| reply_expiries(ctx, Set, TimeForm::PXAT)).docs(
        "8.12.0",
        "Returns the Unix time in milliseconds at which each given set member expires.",
        PER_MEMBER,
        MEMBERS,
    ),
    writer("spersist", -5, Group::Set, |ctx| persist(ctx, Set)).extent(Extent::Arguments).docs(
        "8.12.0",
        "Removes the time to live of set members.",
        PER_MEMBER,
        MEMBERS,
    ),
];

const NUMFIELDS_TEXT: &str =
    "ERR numfields should be greater than 0 and match the provided number of fields";
/// The error for a field count that does not match the arguments.
pub(crate) const NUMFIELDS: ReplyError = ReplyError::fixed(NUMFIELDS_TEXT);

/// The index of the keyword FIELDS or MEMBERS, searching from `from`.
fn find_keyword(holder: Holder, args: &[&[u8]], from: usize) -> Result<usize> {
    let found = (from..args.len()).find(|&at| args::is(args[at], holder.keyword()));
    found.ok_or_else(|| holder.error(NUMFIELDS_TEXT))
}

/// The arguments after FIELDS and its count, in groups of `each`. Fails with `mismatch` if the
/// count is wrong.
fn fields_after<'a>(
    args: &'a [&'a [u8]],
    word_at: usize,
    each: usize,
    mismatch: ReplyError,
) -> Result<&'a [&'a [u8]]> {
    let Some((number, fields)) = args.get(word_at + 1..).and_then(<[_]>::split_first) else {
        return Err(mismatch);
    };
    let number = args::int(number)?;
    let Ok(number @ 1..) = usize::try_from(number) else { return Err(mismatch) };
    if number.checked_mul(each) != Some(fields.len()) {
        return Err(mismatch);
    }
    Ok(fields)
}

/// The index after the last field, according to the count that follows FIELDS at `word_at`.
/// Returns `None` if the count is missing or invalid.
fn declared_end(args: &[&[u8]], word_at: usize, each: usize) -> Option<usize> {
    let count = args::int(args.get(word_at + 1)?).ok()?;
    let count = usize::try_from(count).ok()?;
    count.checked_mul(each)?.checked_add(word_at + 2)
}

/// Splits the arguments from `from` on into options and subkeys. Each subkey has `each` arguments.
/// A wrong count is the inner error, because errors of the options come first.
///
/// Redis 8.4 and later accept options after the fields, and log them there.
pub(crate) fn options_and_subkeys<'a>(
    holder: Holder,
    args: &'a [&'a [u8]],
    from: usize,
    each: usize,
) -> Result<(Names<'a>, Result<&'a [&'a [u8]]>)> {
    const OPTIONS: [&str; 14] = [
        "nx", "xx", "gt", "lt", "fnx", "fxx", "mnx", "mxx", "ex", "px", "exat", "pxat", "persist",
        "keepttl",
    ];
    let word_at = find_keyword(holder, args, from)?;
    let is_option = |word: &&[u8]| OPTIONS.iter().any(|option| args::is(word, option));
    let end = match declared_end(args, word_at, each) {
        Some(end) if args.get(end).is_some_and(is_option) => end,
        // Any other surplus counts as fields, so it is reported as a wrong count.
        _ => args.len(),
    };
    let options = args[from..word_at].iter().chain(&args[end..]).copied().collect();
    Ok((options, fields_after(&args[..end], word_at, each, NUMFIELDS)))
}

/// The subkeys of a command that has FIELDS or MEMBERS at argument 2.
pub(crate) fn subkeys_at_two<'a>(
    holder: Holder,
    args: &'a [&'a [u8]],
    mismatch: ReplyError,
) -> Result<&'a [&'a [u8]]> {
    if !args::is(args[2], holder.keyword()) {
        return Err(outcome::SYNTAX);
    }
    fields_after(args, 2, 1, mismatch)
}

/// The unit and base of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeForm {
    /// Milliseconds in one unit.
    pub(crate) unit_ms: i64,
    /// The time is relative to now.
    pub(crate) relative: bool,
}

impl TimeForm {
    /// Seconds from now.
    pub(crate) const EX: Self = Self::new(1000, true);
    /// Milliseconds from now.
    pub(crate) const PX: Self = Self::new(1, true);
    /// Unix time in seconds.
    pub(crate) const EXAT: Self = Self::new(1000, false);
    /// Unix time in milliseconds.
    pub(crate) const PXAT: Self = Self::new(1, false);

    const fn new(unit_ms: i64, relative: bool) -> Self {
        Self { unit_ms, relative }
    }

    /// Takes the option EX, PX, EXAT or PXAT, if it comes next.
    pub(crate) fn take(rest: &mut Cursor<'_>) -> Option<Self> {
        let forms =
            [("ex", Self::EX), ("px", Self::PX), ("exat", Self::EXAT), ("pxat", Self::PXAT)];
        Some(forms.into_iter().find(|(word, _)| rest.take(word))?.1)
    }

    /// Parses a time argument into Unix milliseconds.
    pub(crate) fn parse(self, arg: &[u8], now_ms: UnixTime, ctx: &Ctx<'_>) -> Result<UnixTime> {
        const LATEST: UnixTime = UnixTime::from_millis(EXPIRE_AT_MS_MAX as i64);

        let bad = || outcome::bad_expiry(ctx.name());
        let time = args::int(arg)?;
        if time < 0 {
            return Err(bad());
        }
        let base = if self.relative { now_ms } else { UnixTime::ZERO };
        time.checked_mul(self.unit_ms)
            .and_then(|ms| base.checked_add(ms))
            // Valkey accepts later times, and a write in its log must not be lost.
            .map(|at| if ctx.data.env.is_replayed { at.min(LATEST) } else { at })
            .filter(|&at| at <= LATEST)
            .ok_or_else(bad)
    }
}

/// The NX, XX, GT and LT conditions on a field's current TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Condition {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl Condition {
    fn parse(words: &[&[u8]]) -> Result<Self> {
        const NX_AND_OTHERS: ReplyError = ReplyError::fixed(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        );
        const GT_AND_LT: ReplyError =
            ReplyError::fixed("ERR GT and LT options at the same time are not compatible");

        let mut parsed = Self::default();
        for word in words {
            let flag = if args::is(word, "nx") {
                &mut parsed.nx
            } else if args::is(word, "xx") {
                &mut parsed.xx
            } else if args::is(word, "gt") {
                &mut parsed.gt
            } else if args::is(word, "lt") {
                &mut parsed.lt
            } else {
                let word = String::from_utf8_lossy(word);
                return Err(ReplyError::new(format!("ERR Unsupported option {word}")));
            };
            *flag = true;
        }

        if parsed.nx && (parsed.xx || parsed.gt || parsed.lt) {
            return Err(NX_AND_OTHERS);
        }
        if parsed.gt && parsed.lt {
            return Err(GT_AND_LT);
        }
        Ok(parsed)
    }

    /// Whether the expiry `at` may replace `old`. No expiry counts as an infinite TTL.
    fn allows(self, old: Option<u64>, at: u64) -> bool {
        let Some(old) = old else { return !self.xx && !self.gt };
        let meets_gt = !self.gt || at > old;
        let meets_lt = !self.lt || at < old;
        !self.nx && meets_gt && meets_lt
    }
}

fn set_expiries(ctx: &mut Ctx<'_>, holder: Holder, form: TimeForm) -> Result {
    let split = options_and_subkeys(holder, ctx.args, 3, 1);
    let (words, names) = holder.explain(ctx, Form::Expire, split)?;
    let condition = holder.explain(ctx, Form::Expire, Condition::parse(&words))?;
    let names = holder.explain(ctx, Form::Expire, names)?;
    let moment = ctx.now().unix_ms;
    let at = holder.explain(ctx, Form::Expire, form.parse(ctx.arg(2), moment, ctx))?;
    let is_past = at <= ctx.expiry_now();
    let key = ctx.key(1);
    let now = now_ms(ctx);
    if holder == Set && !is_past {
        reserve_conversion(&mut ctx.data, key)?;
    }

    let reply = &mut ctx.reply;
    let mut touched = Names::new();
    let edited = ctx.data.edit(key, None, |value, limits, _| {
        holder.view(Stored::Object(value))?;
        reply.array(names.len());
        for &name in names {
            let Some(old) = holder.view(Stored::Object(value))?.expiry(name, now) else {
                reply.integer(-2);
                continue;
            };
            if !condition.allows(old, as_field_time(at)) {
                reply.integer(0);
                continue;
            }
            expire(value, limits, name, (!is_past).then(|| as_field_time(at)));
            reply.integer(if is_past { 2 } else { 1 });
            touched.push(name);
        }
        Ok(())
    })?;

    match edited {
        None => write_all_absent(ctx, names),
        Some(_) if touched.is_empty() => {}
        Some(((), left)) if is_past => {
            holder.removed_by_past_time(&mut ctx.data, key, left, &touched);
        }
        Some(_) => holder.changed_expiry(&mut ctx.data, key, Some(at), &touched),
    }
    Ok(())
}

/// Makes a subkey of a hash or set expire at a Unix millisecond. Without one, it is removed at once.
fn expire(value: &mut Value, limits: &Limits, name: &[u8], at_ms: Option<u64>) {
    let is_there = match (value, at_ms) {
        (Value::Hash(hash), Some(at_ms)) => hash.set_expiry(name, at_ms),
        (Value::Hash(hash), None) => hash.take(name).is_some(),
        (Value::Set(set), Some(at_ms)) => set.with_ttls(limits).set_expiry(name, at_ms),
        (Value::Set(set), None) => set.remove(name),
        _ => false,
    };
    debug_assert!(is_there, "the caller has found the subkey");
}

/// The reply for a key that does not exist.
fn write_all_absent(ctx: &mut Ctx<'_>, names: &[&[u8]]) {
    ctx.reply.array(names.len());
    for _ in names {
        ctx.reply.integer(-2);
    }
}

/// Replies with each subkey's expiry.
fn reply_expiries(ctx: &mut Ctx<'_>, holder: Holder, form: TimeForm) -> Result {
    let names = subkeys_at_two(holder, ctx.args, outcome::SYNTAX);
    let names = holder.explain(ctx, Form::Subkeys, names)?;
    let key = ctx.key(1);
    let now = now_ms(ctx);
    let base = if form.relative { ctx.now().unix_ms.as_millis() } else { 0 };
    // Valkey rounds to the nearest second, and Redis rounds up. Only Redis has such sets.
    let rounding = holder.choose(form.unit_ms / 2, form.unit_ms - 1);

    let subkeys = ctx.data.stored(key).map(|stored| holder.view(stored)).transpose()?;
    ctx.reply.array(names.len());
    for name in names {
        ctx.reply.integer(match subkeys.and_then(|subkeys| subkeys.expiry(name, now)) {
            None => -2,
            Some(None) => -1,
            Some(Some(at)) => (at as i64 - base + rounding) / form.unit_ms,
        });
    }
    Ok(())
}

fn persist(ctx: &mut Ctx<'_>, holder: Holder) -> Result {
    let names = holder.explain(ctx, Form::Subkeys, subkeys_at_two(holder, ctx.args, NUMFIELDS))?;
    let key = ctx.key(1);
    let now = now_ms(ctx);

    let reply = &mut ctx.reply;
    let mut touched = Names::new();
    let edited = ctx.data.edit(key, None, |value, _, _| {
        holder.view(Stored::Object(value))?;
        reply.array(names.len());
        for &name in names {
            if holder.view(Stored::Object(value))?.expiry(name, now).is_none() {
                reply.integer(-2);
            } else if value.fields_mut().is_some_and(|fields| fields.persist(name)) {
                reply.integer(1);
                touched.push(name);
            } else {
                reply.integer(-1);
            }
        }
        Ok(())
    })?;

    if edited.is_none() {
        write_all_absent(ctx, names);
    } else if !touched.is_empty() {
        holder.changed_expiry(&mut ctx.data, key, None, &touched);
    }
    Ok(())
}
