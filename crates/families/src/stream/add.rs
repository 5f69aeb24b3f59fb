//! XADD, and the commands for idempotent producers: XCFGSET, XIDMPRECORD.
//!
//! An entry is logged with its assigned ID, and a trim as the length that it has left. A duplicate
//! is not logged. See the module `effects` for the rest.

use std::cell::LazyCell;

use ochre_command::Ctx;
use ochre_command::args::{Cursor, int_or, is};
use ochre_command::data::Class;
use ochre_command::outcome::{NO_SUCH_KEY, ReplyError, Result, SYNTAX, wrong_arity};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group};
use ochre_types::limits::Limits;
use ochre_types::stream::{Idempotence, Stream, StreamId, Trimmed};
use xxhash_rust::xxh3::Xxh3Default;

use super::options::{NewId, Options};
use super::{Absent, UPDATE, edit, effects, id, write_id};

const ADDS: Flags = Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST);

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("xadd", -5, ADDS, Group::Stream, xadd)
        .keys(&[UPDATE])
        .tips(&["nondeterministic_output"])
        .extent(Extent::Arguments)
        .docs(
            "5.0.0",
            "Appends an entry to a stream, and creates the stream if needed.",
            "O(1) when adding a new entry, O(N) when trimming where N being the number of entries \
             evicted.",
            "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] \
             [IDMPAUTO producer-id | IDMP producer-id idempotent-id] \
             [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value \
             [field value ...]",
        ),
    CommandSpec::new("xcfgset", -2, Flags::WRITE.union(Flags::FAST), Group::Stream, xcfgset)
        .keys(&[UPDATE])
        .docs(
            "8.6.0",
            "Sets the duration and size of a stream's deduplication history.",
            "O(1)",
            "key [IDMP-DURATION idmp-duration] [IDMP-MAXSIZE idmp-maxsize]",
        ),
    CommandSpec::new("xidmprecord", 5, ADDS, Group::Stream, xidmprecord).keys(&[UPDATE]).docs(
        "8.8.0",
        "Records the producer and idempotency ID of an entry. For internal use.",
        "O(1)",
        "key pid iid stream-id",
    ),
];

/// The outcome of XADD.
enum Added {
    /// A new entry was added.
    New(StreamId, Option<Trimmed>),
    /// The producer's message was a duplicate.
    Known(StreamId),
}

fn xadd(ctx: &mut Ctx<'_>) -> Result {
    const GIVEN_ID: ReplyError = ReplyError::fixed(
        "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
    );

    let options = Options::parse(ctx.args, true, ctx.data.env.limits)?;
    let (new_id, at) = options.new_id.ok_or_else(|| wrong_arity("xadd"))?;
    let pairs = &ctx.args[at..];
    if pairs.len() < 2 || !pairs.len().is_multiple_of(2) {
        return Err(wrong_arity("xadd"));
    }
    if new_id == NewId::Given(StreamId::MIN) {
        return Err(ReplyError::fixed("ERR The ID specified in XADD must be greater than 0-0"));
    }

    let key = ctx.key(1);
    let now_ms = ctx.now().unix_ms.as_millis();
    match (options.message, new_id) {
        (None, _) => {}
        // Redis logs a duplicate as it was given, and a new message with its ID.
        (Some(_), NewId::Auto) if ctx.data.env.is_replayed => {
            ctx.reply.null();
            return Ok(());
        }
        (Some(_), NewId::Auto) => {}
        (Some(_), _) if ctx.data.env.is_replayed => {}
        (Some(_), _) => return Err(GIVEN_ID),
    }

    let absent = if options.create { Absent::Create } else { Absent::Leave };
    // The hash reads the whole entry, so only IDMPAUTO pays for it.
    let automatic = LazyCell::new(|| message_id(pairs));
    let message = options.message.map(|m| (m.producer, m.id.unwrap_or_else(|| &*automatic)));
    let mut recorded = Vec::new();
    let done = edit(&mut ctx.data, key, absent, |stream, limits, _| {
        if let Some((producer, message)) = message
            && new_id == NewId::Auto
            && let Some(id) = known(stream, producer, message, now_ms)
        {
            return Ok((Added::Known(id), stream.len()));
        }

        let id = add(stream, new_id, pairs, limits, now_ms)?;
        if let Some((producer, message)) = message {
            recorded = remember(stream, limits, key.name, [producer, message], id, now_ms);
        }
        let trimmed = options.trim.map(|trim| stream.trim(&trim));
        Ok((Added::New(id, trimmed), stream.len()))
    })?;

    let Some(((added, len), _)) = done else {
        ctx.reply.null();
        return Ok(());
    };
    let (id, trimmed) = match added {
        Added::Known(id) => {
            write_id(&mut ctx.reply, id);
            // The duplicate counter is not replicated.
            ctx.data.no_effect();
            return Ok(());
        }
        Added::New(id, trimmed) => (id, trimmed),
    };

    write_id(&mut ctx.reply, id);
    ctx.data.changed(key, Class::Stream, "xadd");
    if trimmed.as_ref().is_some_and(|trimmed| trimmed.count > 0) {
        ctx.data.notify(key, Class::Stream, "xtrim");
    }

    if ctx.data.env.log.is_on() {
        log(ctx, id, at, trimmed.map(|trimmed| (trimmed, len)));
        for effect in recorded {
            ctx.data.effect(effect.iter());
        }
    }
    Ok(())
}

/// The stream's deduplication state. It gets the configured limits at its first use.
fn seen<'s>(stream: &'s mut Stream, limits: &Limits) -> &'s mut Idempotence {
    if stream.idempotence().is_none() {
        let duration_s = limits.stream_idmp_duration_s;
        let count = limits.stream_idmp_max_count;
        stream.idempotence_mut().configure(Some(duration_s), Some(count));
    }
    stream.idempotence_mut()
}

/// Records a producer's message, and returns the effects to log. The first message also logs the
/// limits, because a replay may have other defaults.
fn remember(
    stream: &mut Stream,
    limits: &Limits,
    key: &[u8],
    [producer, message]: [&[u8]; 2],
    id: StreamId,
    now_ms: i64,
) -> Vec<Vec<Vec<u8>>> {
    let is_first = stream.idempotence().is_none();
    let seen = seen(stream, limits);
    seen.record(producer, message, id, now_ms);

    let limits = is_first.then(|| effects::limits(key, seen));
    limits.into_iter().chain([effects::message(key, producer, message, id)]).collect()
}

/// Derives the message ID of IDMPAUTO from the field-value pairs, in any order. It equals that of Redis,
/// so that a message which is known only from a snapshot of Redis is not added twice.
pub(super) fn message_id(pairs: &[&[u8]]) -> [u8; 16] {
    let (mut sum_low, mut sum_high, mut xor) = (0_u64, 0_u64, 0_u128);
    for [field, value] in pairs.as_chunks::<2>().0 {
        let mut hasher = Xxh3Default::new();
        hasher.update(field);
        // The length keeps "ab","c" apart from "a","bc".
        hasher.update(&(field.len() as u64).to_le_bytes());
        hasher.update(value);

        let hash = hasher.digest128();
        sum_low = sum_low.wrapping_add(hash as u64);
        sum_high = sum_high.wrapping_add((hash >> 64) as u64);
        xor ^= hash;
    }
    let low = sum_low ^ ((xor >> 64) as u64).rotate_left(1);
    let high = sum_high ^ (xor as u64).rotate_left(1);
    (u128::from(high) << 64 | u128::from(low)).to_le_bytes()
}

/// Returns the entry ID of a message that the producer has already added, and counts the duplicate.
fn known(stream: &mut Stream, producer: &[u8], message: &[u8], now_ms: i64) -> Option<StreamId> {
    let id = stream.idempotence()?.find(producer, message, now_ms)?;
    stream.idempotence_mut().duplicates += 1;
    Some(id)
}

fn add(
    stream: &mut Stream,
    new_id: NewId,
    pairs: &[&[u8]],
    limits: &Limits,
    now_ms: i64,
) -> Result<StreamId> {
    const EXHAUSTED: ReplyError = ReplyError::fixed(
        "ERR The stream has exhausted the last possible ID, unable to add more items",
    );
    const NOT_HIGHER: ReplyError = ReplyError::fixed(
        "ERR The ID specified in XADD is equal or smaller than the target stream top item",
    );
    const TOO_LARGE: ReplyError = ReplyError::fixed("ERR Elements are too large to be stored");

    if stream.last_id == StreamId::MAX {
        return Err(EXHAUSTED);
    }
    let bytes: usize = pairs.iter().map(|text| text.len()).sum();
    if bytes > ochre_types::stream::BlockLimit::BYTES_MAX {
        return Err(TOO_LARGE);
    }

    let last = stream.last_id;
    let id = match new_id {
        NewId::Auto => stream.next_id(now_ms.max(0) as u64).ok_or(EXHAUSTED)?,
        NewId::Within(ms) if ms == last.ms => {
            StreamId::new(ms, last.seq.checked_add(1).ok_or(NOT_HIGHER)?)
        }
        NewId::Within(ms) => StreamId::new(ms, 0),
        NewId::Given(id) => id,
    };

    if stream.append(id, pairs, limits.stream_block()) { Ok(id) } else { Err(NOT_HIGHER) }
}

/// Logs an XADD whose fields begin at argument `at`. A trim is logged with the stream's resulting
/// length.
fn log(ctx: &mut Ctx<'_>, id: StreamId, at: usize, trim: Option<(Trimmed, u64)>) {
    let key = ctx.key(1);
    let id = id.to_vec();
    let is_simple =
        |(trimmed, _): &&(Trimmed, u64)| trimmed.deleted.is_empty() && trimmed.released.is_empty();
    let len = trim.as_ref().filter(is_simple).map(|(_, len)| len.to_string());
    let mut words: Vec<&[u8]> = vec![b"XADD", key.name];
    words.extend(len.iter().flat_map(|len| [b"MAXLEN", &b"="[..], len.as_bytes()]));
    words.push(&id);
    words.extend_from_slice(&ctx.args[at..]);
    ctx.data.effect(words.iter());
    if let Some((trimmed, left)) = trim
        && len.is_none()
    {
        effects::trimmed(&mut ctx.data, key, &trimmed, left);
    }
}

/// Runs an XCFGSET or XIDMPRECORD that was logged in the form of an XACK.
pub(super) fn run_extension(ctx: &mut Ctx<'_>) -> Result {
    match ctx.args[3..] {
        [name, ..] if is(name, "xcfgset") => configure(ctx, 4),
        [name, _, _, _] if is(name, "xidmprecord") => record(ctx, 4),
        _ => Err(SYNTAX),
    }
}

fn xcfgset(ctx: &mut Ctx<'_>) -> Result {
    configure(ctx, 2)
}

/// XCFGSET with its options from argument `at` on.
fn configure(ctx: &mut Ctx<'_>, at: usize) -> Result {
    const BAD_DURATION: ReplyError =
        ReplyError::fixed("ERR IDMP-DURATION must be between 1 and 86400 seconds");
    const BAD_MAXSIZE: ReplyError =
        ReplyError::fixed("ERR IDMP-MAXSIZE must be between 1 and 10000 entries");
    let within = |arg: &[u8], max: i64, error: ReplyError| match int_or(arg, error.clone())? {
        n if (1..=max).contains(&n) => Ok(n as u32),
        _ => Err(error),
    };

    let mut duration = None;
    let mut count = None;
    let mut options = Cursor::new(ctx.args, at);
    while options.left() > 0 {
        if options.take("idmp-duration") {
            duration = Some(within(options.need()?, 86_400, BAD_DURATION)?);
        } else if options.take("idmp-maxsize") {
            count = Some(within(options.need()?, 10_000, BAD_MAXSIZE)?);
        } else {
            return Err(SYNTAX);
        }
    }
    if duration.is_none() && count.is_none() {
        return Err(ReplyError::fixed("ERR At least one parameter must be specified"));
    }

    let key = ctx.key(1);
    let (effect, _) = edit(&mut ctx.data, key, Absent::Leave, |stream, limits, _| {
        let seen = seen(stream, limits);
        seen.configure(duration, count);
        Ok(effects::limits(key.name, seen))
    })?
    .ok_or(NO_SUCH_KEY)?;

    ctx.data.effect(effect.iter());
    ctx.data.changed_metadata(key, Class::Stream, "xcfgset");
    ctx.reply.ok();
    Ok(())
}

fn xidmprecord(ctx: &mut Ctx<'_>) -> Result {
    record(ctx, 2)
}

/// XIDMPRECORD with its producer at argument `at`.
fn record(ctx: &mut Ctx<'_>, at: usize) -> Result {
    const EMPTY: ReplyError = ReplyError::fixed("ERR pid and iid must be non-empty");
    const NO_ENTRY: ReplyError = ReplyError::fixed("ERR No such message in stream");
    const OTHER: ReplyError =
        ReplyError::fixed("ERR The pid/iid pair already maps to a different stream ID");

    let key = ctx.key(1);
    let producer = ctx.arg(at);
    let message = ctx.arg(at + 1);
    let entry = id(ctx.arg(at + 2), 0)?;
    if producer.is_empty() || message.is_empty() {
        return Err(EMPTY);
    }

    let now_ms = ctx.now().unix_ms.as_millis();
    let is_replay = ctx.data.env.is_replay();
    let done = edit(&mut ctx.data, key, Absent::Leave, |stream, limits, _| {
        // A logged message may be one whose entry is trimmed, or one that has expired at its source.
        if !is_replay && !stream.contains(entry) {
            return Err(NO_ENTRY);
        }
        match stream.idempotence().and_then(|seen| seen.find(producer, message, now_ms)) {
            Some(other) if other == entry => Ok(Vec::new()),
            Some(_) if !is_replay => Err(OTHER),
            _ => Ok(remember(stream, limits, key.name, [producer, message], entry, now_ms)),
        }
    })?;

    let (recorded, _) = done.ok_or(NO_SUCH_KEY)?;
    if !recorded.is_empty() {
        ctx.data.changed_metadata(key, Class::Stream, "xidmprecord");
    }
    for effect in recorded {
        ctx.data.effect(effect.iter());
    }
    ctx.reply.ok();
    Ok(())
}
