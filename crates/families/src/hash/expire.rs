//! Expiries of fields: HEXPIRE, HPEXPIRE, HEXPIREAT, HPEXPIREAT, HTTL, HPTTL, HEXPIRETIME,
//! HPEXPIRETIME, HPERSIST.
//!
//! Each command replies with one integer per field:
//!
//! ```text
//! set       1 set   0 refused by NX, XX, GT or LT   2 deleted (time in the past)   -2 absent
//! ask       the time   -1 no expiry   -2 absent
//! persist   1 done     -1 no expiry   -2 absent
//! ```
//!
//! A time is absolute once it is parsed, and is logged that way: HPEXPIREAT for fields that will
//! expire, HDEL for those whose time had passed already. Times beyond [`EXPIRE_AT_MS_MAX`] (the
//! year 10889) are refused.

use ochre_base::clock::UnixTime;
use ochre_base::num::{I64_TEXT_MAX, format_i64};
use ochre_command::args;
use ochre_command::data::{Class, Data};
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::spec::{CommandSpec, Extent, Group, Handler, KeySpec};
use ochre_command::{Ctx, Key};
use ochre_types::hash::{EXPIRE_AT_MS_MAX, Field};
use smallvec::SmallVec;

use super::mistakes::{Form, with_compat_error};
use super::{
    Names, READ_FAST, READS, UPDATES, WRITE_FAST, as_field_time, hash_mut, notify_fields, now_ms,
    read_hash, removed_by_past_time,
};

const PER_FIELD: &str = "O(N) for N fields";

const UPDATED: &[KeySpec] = &[KeySpec::one(1, UPDATES)];
const READ: &[KeySpec] = &[KeySpec::one(1, READS)];

const fn setter(name: &'static str, handler: Handler) -> CommandSpec {
    CommandSpec::new(name, -6, WRITE_FAST, Group::Hash, handler)
        .keys(UPDATED)
        .extent(Extent::Arguments)
}

const fn getter(name: &'static str, handler: Handler) -> CommandSpec {
    CommandSpec::new(name, -5, READ_FAST, Group::Hash, handler).keys(READ).extent(Extent::Arguments)
}

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    setter("hexpire", hexpire).docs(
        "7.4.0",
        "Sets the time to live of hash fields, in seconds.",
        PER_FIELD,
        "key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
    ),
    setter("hpexpire", hpexpire).docs(
        "7.4.0",
        "Sets the time to live of hash fields, in milliseconds.",
        PER_FIELD,
        "key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
    ),
    setter("hexpireat", hexpireat).docs(
        "7.4.0",
        "Sets hash fields to expire at a Unix time in seconds.",
        PER_FIELD,
        "key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
    ),
    setter("hpexpireat", hpexpireat).docs(
        "7.4.0",
        "Sets hash fields to expire at a Unix time in milliseconds.",
        PER_FIELD,
        "key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
    ),
    getter("httl", httl).docs(
        "7.4.0",
        "Returns the remaining time to live of hash fields, in seconds.",
        PER_FIELD,
        "key FIELDS numfields field [field ...]",
    ),
    getter("hpttl", hpttl).docs(
        "7.4.0",
        "Returns the remaining time to live of hash fields, in milliseconds.",
        PER_FIELD,
        "key FIELDS numfields field [field ...]",
    ),
    getter("hexpiretime", hexpiretime).docs(
        "7.4.0",
        "Returns the Unix time in seconds at which each given hash field expires.",
        PER_FIELD,
        "key FIELDS numfields field [field ...]",
    ),
    getter("hpexpiretime", hpexpiretime).docs(
        "7.4.0",
        "Returns the Unix time in milliseconds at which each given hash field expires.",
        PER_FIELD,
        "key FIELDS numfields field [field ...]",
    ),
    CommandSpec::new("hpersist", -5, WRITE_FAST, Group::Hash, hpersist)
        .keys(UPDATED)
        .extent(Extent::Arguments)
        .docs(
            "7.4.0",
            "Removes the time to live of hash fields.",
            PER_FIELD,
            "key FIELDS numfields field [field ...]",
        ),
];

/// The error for a field count that does not match the arguments.
pub(super) const NUMFIELDS: ReplyError = ReplyError::fixed(
    "ERR numfields should be greater than 0 and match the provided number of fields",
);

/// The index of the FIELDS keyword, searching from `from`.
fn fields_word(args: &[&[u8]], from: usize) -> Result<usize> {
    (from..args.len()).find(|&at| args::is(args[at], "fields")).ok_or(NUMFIELDS)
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

/// Splits the arguments from `from` on into options and fields. Each field has `each` arguments.
/// A wrong count is the inner error, because errors of the options come first.
///
/// Redis 8.4 and later accept options after the fields, and log them there.
pub(super) fn options_and_fields<'a>(
    args: &'a [&'a [u8]],
    from: usize,
    each: usize,
) -> Result<(Names<'a>, Result<&'a [&'a [u8]]>)> {
    const OPTIONS: [&str; 12] =
        ["nx", "xx", "gt", "lt", "fnx", "fxx", "ex", "px", "exat", "pxat", "persist", "keepttl"];
    let word_at = fields_word(args, from)?;
    let is_option = |word: &&[u8]| OPTIONS.iter().any(|option| args::is(word, option));
    let end = match declared_end(args, word_at, each) {
        Some(end) if args.get(end).is_some_and(is_option) => end,
        // Any other surplus counts as fields, so it is reported as a wrong count.
        _ => args.len(),
    };
    let options = args[from..word_at].iter().chain(&args[end..]).copied().collect();
    Ok((options, fields_after(&args[..end], word_at, each, NUMFIELDS)))
}

/// The fields of a command that has FIELDS at argument 2.
pub(super) fn fields_at_two<'a>(
    args: &'a [&'a [u8]],
    mismatch: ReplyError,
) -> Result<&'a [&'a [u8]]> {
    if !args::is(args[2], "fields") {
        return Err(outcome::SYNTAX);
    }
    fields_after(args, 2, 1, mismatch)
}

/// The unit and base of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TimeForm {
    /// Milliseconds in one unit.
    pub(super) unit_ms: i64,
    /// The time is relative to now.
    pub(super) relative: bool,
}

impl TimeForm {
    /// Seconds from now.
    pub(super) const EX: Self = Self::new(1000, true);
    /// Milliseconds from now.
    pub(super) const PX: Self = Self::new(1, true);
    /// Unix time in seconds.
    pub(super) const EXAT: Self = Self::new(1000, false);
    /// Unix time in milliseconds.
    pub(super) const PXAT: Self = Self::new(1, false);

    const fn new(unit_ms: i64, relative: bool) -> Self {
        Self { unit_ms, relative }
    }

    /// Parses a time argument into Unix milliseconds. `name` is the command name for error
    /// messages.
    pub(super) fn parse(self, arg: &[u8], now_ms: UnixTime, name: &str) -> Result<UnixTime> {
        let bad = || outcome::bad_expiry(name);
        let time = args::int(arg)?;
        if time < 0 {
            return Err(bad());
        }
        let base = if self.relative { now_ms } else { UnixTime::ZERO };
        time.checked_mul(self.unit_ms)
            .and_then(|ms| base.checked_add(ms))
            .filter(|&at| at.as_millis() <= EXPIRE_AT_MS_MAX as i64)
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

fn hexpire(ctx: &mut Ctx<'_>) -> Result {
    set_expiries(ctx, TimeForm::EX)
}

fn hpexpire(ctx: &mut Ctx<'_>) -> Result {
    set_expiries(ctx, TimeForm::PX)
}

fn hexpireat(ctx: &mut Ctx<'_>) -> Result {
    set_expiries(ctx, TimeForm::EXAT)
}

fn hpexpireat(ctx: &mut Ctx<'_>) -> Result {
    set_expiries(ctx, TimeForm::PXAT)
}

fn set_expiries(ctx: &mut Ctx<'_>, form: TimeForm) -> Result {
    let (words, fields) = with_compat_error(ctx, Form::Expire, options_and_fields(ctx.args, 3, 1))?;
    let condition = with_compat_error(ctx, Form::Expire, Condition::parse(&words))?;
    let fields = with_compat_error(ctx, Form::Expire, fields)?;
    let moment = ctx.now().unix_ms;
    let at = with_compat_error(ctx, Form::Expire, form.parse(ctx.arg(2), moment, ctx.name()))?;
    let is_past = at <= ctx.expiry_now();
    let key = ctx.key(1);
    let now = now_ms(ctx);

    let reply = &mut ctx.reply;
    let mut touched: Names<'_> = SmallVec::new();
    let edited = ctx.data.edit(key, None, |value, _, _| {
        let hash = hash_mut(value)?;
        reply.array(fields.len());
        for &field in fields {
            let Some(old) = hash.view().find(field, now) else {
                reply.integer(-2);
                continue;
            };
            if !condition.allows(old.expire_at_ms, as_field_time(at)) {
                reply.integer(0);
                continue;
            }
            if is_past {
                hash.take(field);
            } else {
                hash.set_expiry(field, as_field_time(at));
            }
            reply.integer(if is_past { 2 } else { 1 });
            touched.push(field);
        }
        Ok(())
    })?;
    let Some(((), left)) = edited else {
        write_all(ctx, fields.len(), -2);
        return Ok(());
    };
    if touched.is_empty() {
        return Ok(());
    }
    if is_past {
        removed_by_past_time(&mut ctx.data, key, left, &touched);
    } else {
        ctx.data.changed_by(touched.len(), key, Class::Hash, "hexpire");
        notify_fields(&mut ctx.data, key, "hexpire", &touched);
        log_expiry(&mut ctx.data, key, at, &touched);
    }
    Ok(())
}

/// Replies with `number` once per field.
fn write_all(ctx: &mut Ctx<'_>, fields: usize, number: i64) {
    ctx.reply.array(fields);
    for _ in 0..fields {
        ctx.reply.integer(number);
    }
}

/// Logs an HPEXPIREAT for `fields`.
pub(super) fn log_expiry(data: &mut Data<'_>, key: Key<'_>, at: UnixTime, fields: &[&[u8]]) {
    let mut at_buffer = [0; I64_TEXT_MAX];
    let mut count_buffer = [0; I64_TEXT_MAX];
    let at = format_i64(at.as_millis(), &mut at_buffer);
    let count = format_i64(fields.len() as i64, &mut count_buffer);
    let mut effect: Names<'_> = SmallVec::new();
    effect.extend_from_slice(&[b"HPEXPIREAT", key.name, at, b"FIELDS", count]);
    effect.extend_from_slice(fields);
    data.effect(effect.iter());
}

/// Logs that fields no longer expire.
pub(super) fn log_persist(data: &mut Data<'_>, key: Key<'_>, fields: &[&[u8]]) {
    let mut count_buffer = [0; I64_TEXT_MAX];
    let count = format_i64(fields.len() as i64, &mut count_buffer);
    let mut effect: Names<'_> = SmallVec::new();
    effect.extend_from_slice(&[b"HPERSIST", key.name, b"FIELDS", count]);
    effect.extend_from_slice(fields);
    data.effect(effect.iter());
}

fn httl(ctx: &mut Ctx<'_>) -> Result {
    let now = ctx.now().unix_ms;
    // Round to the nearest second.
    reply_expiries(ctx, |at| (at - now + 500) / 1000)
}

fn hpttl(ctx: &mut Ctx<'_>) -> Result {
    let now = ctx.now().unix_ms;
    reply_expiries(ctx, |at| at - now)
}

fn hexpiretime(ctx: &mut Ctx<'_>) -> Result {
    reply_expiries(ctx, |at| (at + 500).seconds())
}

fn hpexpiretime(ctx: &mut Ctx<'_>) -> Result {
    reply_expiries(ctx, UnixTime::as_millis)
}

/// Replies with each field's expiry, converted by `convert`.
fn reply_expiries(ctx: &mut Ctx<'_>, convert: impl Fn(UnixTime) -> i64) -> Result {
    let fields = with_compat_error(ctx, Form::Fields, fields_at_two(ctx.args, outcome::SYNTAX))?;
    let key = ctx.key(1);
    let now = now_ms(ctx);
    let hash = read_hash(&mut ctx.data, key)?;
    ctx.reply.array(fields.len());
    for field in fields {
        let found = hash.and_then(|hash| hash.find(field, now));
        ctx.reply.integer(match found {
            None => -2,
            Some(Field { expire_at_ms: None, .. }) => -1,
            Some(Field { expire_at_ms: Some(at), .. }) => convert(UnixTime::from_millis(at as i64)),
        });
    }
    Ok(())
}

fn hpersist(ctx: &mut Ctx<'_>) -> Result {
    let fields = with_compat_error(ctx, Form::Fields, fields_at_two(ctx.args, NUMFIELDS))?;
    let key = ctx.key(1);
    let now = now_ms(ctx);

    let reply = &mut ctx.reply;
    let mut touched: Names<'_> = SmallVec::new();
    let edited = ctx.data.edit(key, None, |value, _, _| {
        let hash = hash_mut(value)?;
        reply.array(fields.len());
        for &field in fields {
            if !hash.view().contains(field, now) {
                reply.integer(-2);
            } else if hash.persist(field) {
                reply.integer(1);
                touched.push(field);
            } else {
                reply.integer(-1);
            }
        }
        Ok(())
    })?;

    if edited.is_none() {
        write_all(ctx, fields.len(), -2);
    } else if !touched.is_empty() {
        ctx.data.changed_by(touched.len(), key, Class::Hash, "hpersist");
        notify_fields(&mut ctx.data, key, "hpersist", &touched);
        log_persist(&mut ctx.data, key, &touched);
    }
    Ok(())
}
