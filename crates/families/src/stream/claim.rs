//! Taking over pending entries of other consumers: XCLAIM, XAUTOCLAIM.
//!
//! A pending entry that was deleted from the stream is dropped when encountered, and logged as
//! XACK.

use ochre_base::token;
use ochre_command::Ctx;
use ochre_command::args::{Cursor, int, int_or, is};
use ochre_command::data::Class;
use ochre_command::outcome::{ReplyError, Result, SYNTAX};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group as Family};
use ochre_command::spec::{KeyFlags, KeySpec};
use ochre_command::{Data, Key, Reply};
use ochre_resp::Protocol;
use ochre_types::stream::{ConsumerId, Pending, Stream, StreamId};

use super::effects::{self, Claimed};
use super::{
    DELETES, UPDATES, edit_group, id, interval_start, no_group, peek, write_entry, write_id,
};

const FAST: Flags = Flags::WRITE.union(Flags::FAST);
const VARIES: &[&str] = &["nondeterministic_output"];

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("xclaim", -6, FAST, Family::Stream, xclaim)
        .types(&[("min-idle-time", "string")])
        .keys(&[KeySpec::one(1, UPDATES.union(KeyFlags::REVEALS))])
        .tips(VARIES)
        .docs(
            "5.0.0",
            "Transfers pending entries to a consumer of the same group.",
            "O(log N) with N being the number of messages in the PEL of the consumer group.",
            "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] \
             [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
        ),
    CommandSpec::new("xautoclaim", -6, FAST, Family::Stream, xautoclaim)
        .types(&[("min-idle-time", "string")])
        .keys(&[KeySpec::one(1, DELETES.union(KeyFlags::REVEALS))])
        .tips(VARIES)
        .extent(Extent::CountOption)
        .docs(
            "6.2.0",
            "Scans a consumer group for idle pending entries, and transfers them to a consumer.",
            "O(1) if COUNT is small.",
            "key group consumer min-idle-time start [COUNT count] [JUSTID]",
        ),
];

/// Pending entries that XAUTOCLAIM scans per returned entry, as in Redis.
const ATTEMPTS_PER_ENTRY: i64 = 10;

/// The result of a claim.
#[derive(Debug, Default)]
struct Claims {
    consumer_made: bool,
    claimed: Vec<Claimed>,
    dropped: Vec<StreamId>,
    position: Option<(StreamId, Option<i64>)>,
}

impl Claims {
    fn log(&self, data: &mut Data<'_>, key: Key<'_>, group: &[u8], consumer: &[u8]) {
        if self.consumer_made {
            data.changed_metadata(key, Class::Stream, "xgroup-createconsumer");
            effects::consumer_made(data, key, group, consumer);
        }
        data.changed_quietly(key, (self.claimed.len() + self.dropped.len()) as u64);
        effects::acknowledged(data, key, group, &self.dropped);
        effects::claims(data, key, group, consumer, &self.claimed);
        if let Some((last_id, entries_read)) = self.position {
            data.changed_quietly(key, 1);
            effects::position(data, key, group, last_id, entries_read);
        }
    }
}

/// The claiming consumer and its options.
struct Claimer<'a> {
    group: &'a [u8],
    owner: ConsumerId,
    now_ms: i64,
    min_idle_ms: i64,
    delivered_ms: i64,
    retries: Option<i64>,
    force: bool,
    just_id: bool,
}

/// The outcome of claiming one entry.
enum Outcome {
    Claimed,
    Dropped,
    Left,
}

impl Claimer<'_> {
    /// Creates the consumer if necessary and updates its seen time.
    fn touch_consumer(
        stream: &mut Stream,
        group: &[u8],
        consumer: &[u8],
        now_ms: i64,
    ) -> (Option<ConsumerId>, bool) {
        let Some(group) = stream.group_mut(group) else { return (None, false) };
        let (owner, made) = group.add_consumer(consumer, now_ms);
        if let Some(consumer) = group.consumer_mut(owner) {
            consumer.seen_ms = now_ms;
        }
        (Some(owner), made)
    }

    fn claim(&self, stream: &mut Stream, id: StreamId, claims: &mut Claims) -> Outcome {
        let is_there = stream.contains(id);
        let Some(group) = stream.group_mut(self.group) else { return Outcome::Left };
        let old = group.pending(id).copied();
        if !is_there {
            if !group.acknowledge(id) {
                return Outcome::Left;
            }
            claims.dropped.push(id);
            return Outcome::Dropped;
        }

        let old = match old {
            Some(old) => old,
            // Treat the entry as delivered but unowned.
            None if self.force => Pending { delivered_ms: 0, deliveries: 1, owner: None },
            None => return Outcome::Left,
        };
        let idle_ms = self.now_ms.saturating_sub(old.delivered_ms);
        if old.owner.is_some() && self.min_idle_ms > 0 && idle_ms < self.min_idle_ms {
            return Outcome::Left;
        }

        let more = i64::from(!self.just_id);
        let deliveries = self.retries.unwrap_or(old.deliveries.saturating_add(more));
        let delivered_ms = self.delivered_ms;
        group.set_pending(id, Pending { delivered_ms, deliveries, owner: Some(self.owner) });
        if let Some(consumer) = group.consumer_mut(self.owner) {
            consumer.active_ms = self.now_ms;
        }
        claims.claimed.push(Claimed { id, delivered_ms, deliveries });
        Outcome::Claimed
    }

    fn write(&self, reply: &mut Reply<'_>, stream: &Stream, id: StreamId) {
        match stream.entry(id) {
            Some(entry) if !self.just_id => write_entry(reply, &entry),
            _ => write_id(reply, id),
        }
    }
}

/// Fails if the IDs that are named more than once would make the reply exceed the command's budget.
fn reserve_for_repeats(stream: &Stream, ids: &[StreamId]) -> Result {
    let mut ids = ids.to_vec();
    ids.sort_unstable();
    let mut bytes = 0;
    for same in ids.chunk_by(|a, b| a == b).filter(|same| same.len() > 1) {
        let Some(entry) = stream.entry(same[0]) else { continue };
        let mut text = Vec::new();
        write_entry(&mut Reply::new(&mut text, Protocol::Resp2), &entry);
        bytes += text.len() * same.len();
    }
    if bytes > 0 {
        token::reserve(bytes)?;
    }
    Ok(())
}

/// The options of XCLAIM.
#[derive(Debug, Default)]
struct Options {
    delivered_ms: Option<i64>,
    retries: Option<i64>,
    force: bool,
    just_id: bool,
    last_id: StreamId,
}

impl Options {
    fn parse(args: &[&[u8]], at: usize, now_ms: i64) -> Result<Self> {
        const IDLE: ReplyError = ReplyError::fixed("ERR Invalid IDLE option argument for XCLAIM");
        const TIME: ReplyError = ReplyError::fixed("ERR Invalid TIME option argument for XCLAIM");
        const RETRY: ReplyError =
            ReplyError::fixed("ERR Invalid RETRYCOUNT option argument for XCLAIM");

        let mut options = Self::default();
        let mut cursor = Cursor::new(args, at);
        while let Some(word) = cursor.take_next() {
            let more = cursor.left() > 0;
            if is(word, "force") {
                options.force = true;
            } else if is(word, "justid") {
                options.just_id = true;
            } else if more && is(word, "idle") {
                let idle_ms = int_or(cursor.need()?, IDLE)?;
                options.delivered_ms = Some(now_ms.saturating_sub(idle_ms));
            } else if more && is(word, "time") {
                options.delivered_ms = Some(int_or(cursor.need()?, TIME)?);
            } else if more && is(word, "retrycount") {
                let count = int_or(cursor.need()?, RETRY)?;
                options.retries = Some(count).filter(|count| *count >= 0);
            } else if more && is(word, "lastid") {
                options.last_id = id(cursor.need()?, 0)?;
            } else {
                let word = super::shown(word);
                return Err(ReplyError::new(format!("ERR Unrecognized XCLAIM option '{word}'")));
            }
        }
        Ok(options)
    }
}

impl Options {
    /// The delivery time to record. A future time is clamped to now, except in the logged form, so
    /// that a replica with a slow clock matches its primary.
    fn delivery(&self, now_ms: i64) -> i64 {
        let logged = self.force && self.just_id && self.retries.is_some();
        match self.delivered_ms {
            Some(ms) if ms >= 0 && (ms <= now_ms || logged) => ms,
            _ => now_ms,
        }
    }
}

fn xclaim(ctx: &mut Ctx<'_>) -> Result {
    const BAD_IDLE: ReplyError = ReplyError::fixed("ERR Invalid min-idle-time argument for XCLAIM");

    let key = ctx.key(1);
    let name = ctx.arg(2);
    let consumer = ctx.arg(3);
    let now_ms = ctx.now().unix_ms.as_millis();
    if peek(&mut ctx.data, key)?.is_none_or(|stream| stream.group(name).is_none()) {
        return Err(no_group(key.name, name));
    }

    let min_idle_ms = int_or(ctx.arg(4), BAD_IDLE)?.max(0);
    let ids: Vec<StreamId> = ctx.args[5..].iter().map_while(|arg| id(arg, 0).ok()).collect();
    let options = Options::parse(ctx.args, 5 + ids.len(), now_ms)?;
    if ctx.args[3..5] == effects::NACK_MARKER && ctx.data.env.is_replay() {
        return super::acknowledge::replay_nack(ctx, ids, options.retries);
    }

    if !options.just_id
        && let Some(stream) = peek(&mut ctx.data, key)?
    {
        reserve_for_repeats(stream, &ids)?;
    }

    effects::reserve_claims(ids.len())?;
    let mark = ctx.reply.deferred();
    let Ctx { data, reply, .. } = ctx;
    let (claims, written) = edit_group(data, key, name, |stream| {
        let mut claims = Claims::default();
        if let Some(group) = stream.group_mut(name)
            && options.last_id > group.last_id
        {
            group.last_id = options.last_id;
            claims.position = Some((group.last_id, group.entries_read));
        }

        let (owner, made) = Claimer::touch_consumer(stream, name, consumer, now_ms);
        claims.consumer_made = made;
        let Some(owner) = owner else { return Ok((claims, 0)) };

        // In a snapshot, an empty name with the time 0 marks an entry without an owner.
        let delivered_ms = options.delivery(now_ms).max(consumer.is_empty().into());
        let Options { retries, force, just_id, .. } = options;
        let claimer = Claimer {
            group: name,
            owner,
            now_ms,
            min_idle_ms,
            delivered_ms,
            retries,
            force,
            just_id,
        };

        let mut written = 0;
        for &id in &ids {
            if let Outcome::Claimed = claimer.claim(stream, id, &mut claims) {
                claimer.write(reply, stream, id);
                written += 1;
            }
        }
        Ok((claims, written))
    })?;

    ctx.reply.finish_array(mark, written);
    claims.log(&mut ctx.data, key, name, consumer);
    Ok(())
}

fn xautoclaim(ctx: &mut Ctx<'_>) -> Result {
    const BAD_IDLE: ReplyError =
        ReplyError::fixed("ERR Invalid min-idle-time argument for XAUTOCLAIM");

    let key = ctx.key(1);
    let name = ctx.arg(2);
    let consumer = ctx.arg(3);
    let now_ms = ctx.now().unix_ms.as_millis();
    let min_idle_ms = int_or(ctx.arg(4), BAD_IDLE)?.max(0);
    let start = interval_start(ctx.arg(5))?;
    let (count, just_id) = autoclaim_options(ctx.args)?;

    let Ctx { data, reply, .. } = ctx;
    let claims = edit_group(data, key, name, |stream| {
        let mut claims = Claims::default();
        let (owner, made) = Claimer::touch_consumer(stream, name, consumer, now_ms);
        claims.consumer_made = made;
        let Some(owner) = owner else { return Err(no_group(key.name, name)) };
        let claimer = Claimer {
            group: name,
            owner,
            now_ms,
            min_idle_ms,
            delivered_ms: now_ms,
            retries: None,
            force: false,
            just_id,
        };

        let mut left = count;
        let mut attempts = count.saturating_mul(ATTEMPTS_PER_ENTRY);
        let mut at = Some(start);
        let mut next = StreamId::MIN;
        while let Some(from) = at {
            let pending =
                stream.group(name).and_then(|group| group.pending_in(from..=StreamId::MAX).next());
            let Some((id, _)) = pending else { break };
            let done = claims.claimed.len() + claims.dropped.len();
            if left == 0 || attempts == 0 || (done > 0 && effects::reserve_claims(done).is_err()) {
                next = id;
                break;
            }

            attempts -= 1;
            match claimer.claim(stream, id, &mut claims) {
                Outcome::Claimed | Outcome::Dropped => left -= 1,
                Outcome::Left => {}
            }
            at = id.next();
        }

        reply.array(3);
        write_id(reply, next);
        reply.array(claims.claimed.len());
        claims.claimed.iter().for_each(|claimed| claimer.write(reply, stream, claimed.id));
        Ok(claims)
    })?;

    reply.array(claims.dropped.len());
    for id in &claims.dropped {
        write_id(reply, *id);
    }

    claims.log(data, key, name, consumer);
    Ok(())
}

/// Parses the options of XAUTOCLAIM. Returns COUNT, and whether JUSTID is given.
fn autoclaim_options(args: &[&[u8]]) -> Result<(i64, bool)> {
    const BAD_COUNT: ReplyError = ReplyError::fixed("ERR COUNT must be > 0");

    let mut count = 100;
    let mut just_id = false;
    let mut options = Cursor::new(args, 6);
    while options.left() > 0 {
        if options.left() > 1 && options.take("count") {
            count = int(options.need()?).map_err(|_| BAD_COUNT)?;
            // Redis has the same bound.
            if !(1..=i64::MAX / 16).contains(&count) {
                return Err(BAD_COUNT);
            }
        } else if options.take("justid") {
            just_id = true;
        } else {
            return Err(SYNTAX);
        }
    }

    Ok((count, just_id))
}
