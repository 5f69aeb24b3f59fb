//! Acknowledging and releasing entries: XACK, XACKDEL, XNACK.

use ochre_command::Ctx;
use ochre_command::args::{Cursor, int};
use ochre_command::data::Class;
use ochre_command::outcome::{ReplyError, Result, SYNTAX};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group as Family, KeySpec};
use ochre_types::stream::{Deleted, Pending, Released, StreamId};

use super::counted_ids_or;
use super::delete::{references_and_ids, report_deletions};
use super::effects::{self, Claimed};
use super::{Absent, DELETES, UPDATE, UPDATES, edit, edit_group, ids};

const FAST: Flags = Flags::WRITE.union(Flags::FAST);

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("xack", -4, FAST, Family::Stream, xack)
        .keys(&[UPDATE])
        .extent(Extent::Arguments)
        .docs(
            "5.0.0",
            "Acknowledges entries, which removes them from a consumer group's pending list.",
            "O(1) for each message ID processed.",
            "key group id [id ...]",
        ),
    CommandSpec::new("xackdel", -6, FAST, Family::Stream, xackdel)
        .keys(&[KeySpec::one(1, UPDATES.union(DELETES))])
        .extent(Extent::Arguments)
        .docs(
            "8.2.0",
            "Acknowledges entries and removes them from the stream.",
            "O(1) for each entry ID processed.",
            "key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
        ),
    CommandSpec::new("xnack", -7, FAST, Family::Stream, xnack)
        .keys(&[UPDATE])
        .extent(Extent::Arguments)
        .docs(
            "8.8.0",
            "Releases pending entries, so that any consumer of the group can claim them.",
            "O(1) for each message ID processed.",
            "key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]",
        ),
];

fn xack(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let group = ctx.arg(2);
    let args = &ctx.args[3..];
    if group == effects::EXTENSION && ctx.data.env.is_replay() {
        return super::add::run_extension(ctx);
    }
    let done = edit(&mut ctx.data, key, Absent::Leave, |stream, _, _| {
        let Some(group) = stream.group_mut(group) else { return Ok(0) };
        Ok(ids(args)?.into_iter().filter(|id| group.acknowledge(*id)).count())
    })?;
    let count = done.map_or(0, |(count, _)| count);
    // No keyspace event is sent, because the entries are unchanged.
    ctx.data.changed_quietly(key, count as u64);
    ctx.reply.integer(count as i64);
    Ok(())
}

fn xackdel(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let group = ctx.arg(2);
    let (references, ids) = references_and_ids(ctx.args, 3)?;
    let mut released = Released::new();
    let done = edit(&mut ctx.data, key, Absent::Leave, |stream, _, _| {
        let delete = |id: &StreamId| {
            if !stream.group_mut(group).is_some_and(|group| group.acknowledge(*id)) {
                return Deleted::Absent;
            }
            released.entry(group.into()).or_default().push(*id);
            match stream.delete_with(*id, references, &mut released) {
                Deleted::Absent => Deleted::Acknowledged,
                other => other,
            }
        };
        Ok(Vec::from_iter(ids.iter().map(delete)))
    })?;
    let codes = done.map_or_else(|| vec![Deleted::Absent; ids.len()], |(codes, _)| codes);
    report_deletions(ctx, &ids, &codes, &released);
    Ok(())
}

/// The effect of XNACK on the delivery count.
#[derive(Debug, Clone, Copy)]
enum Mode {
    /// The last delivery is not counted.
    Silent,
    Fail,
    /// The entry should never be delivered again.
    Fatal,
}

impl Mode {
    fn deliveries(self, before: i64) -> i64 {
        match self {
            Self::Silent => before.saturating_sub(1).max(0),
            Self::Fail => before,
            Self::Fatal => i64::MAX,
        }
    }
}

struct Nack {
    ids: Vec<StreamId>,
    retries: Option<i64>,
    force: bool,
}

impl Nack {
    fn parse(args: &[&[u8]]) -> Result<Self> {
        const NEGATIVE: ReplyError = ReplyError::fixed("ERR RETRYCOUNT must be >= 0");
        let mut ids = None;
        let mut retries = None;
        let mut force = false;
        let mut cursor = Cursor::new(args, 4);
        while cursor.left() > 0 {
            if ids.is_none() && cursor.take("ids") {
                let bad_count = ReplyError::fixed("ERR numids must be a positive integer");
                let mismatch = ReplyError::fixed("ERR number of IDs doesn't match numids");
                ids = Some(counted_ids_or(&mut cursor, bad_count, mismatch)?);
            } else if cursor.left() > 1 && cursor.take("retrycount") {
                let count = int(cursor.need()?)?;
                retries = Some(Some(count).filter(|count| *count >= 0).ok_or(NEGATIVE)?);
            } else if cursor.take("force") {
                force = true;
            } else {
                return Err(SYNTAX);
            }
        }
        Ok(Self { ids: ids.ok_or(SYNTAX)?, retries, force })
    }
}

fn xnack(ctx: &mut Ctx<'_>) -> Result {
    let word = ctx.arg(3);
    let mode = if super::is_any(word, &["silent"]) {
        Mode::Silent
    } else if super::is_any(word, &["fail"]) {
        Mode::Fail
    } else if super::is_any(word, &["fatal"]) {
        Mode::Fatal
    } else {
        return Err(ReplyError::fixed("ERR mode must be SILENT, FAIL, or FATAL"));
    };
    let request = Nack::parse(ctx.args)?;
    nack(ctx, mode, request)
}

/// Runs an XNACK that was logged as XCLAIM.
pub(super) fn replay_nack(ctx: &mut Ctx<'_>, ids: Vec<StreamId>, retries: Option<i64>) -> Result {
    nack(ctx, Mode::Fail, Nack { ids, retries, force: true })
}

fn nack(ctx: &mut Ctx<'_>, mode: Mode, Nack { ids, retries, force }: Nack) -> Result {
    let key = ctx.key(1);
    let name = ctx.arg(2);
    effects::reserve_claims(ids.len())?;
    let released = edit_group(&mut ctx.data, key, name, |stream| {
        let mut released = Vec::new();
        for id in ids {
            let is_there = force && stream.contains(id);
            let Some(group) = stream.group_mut(name) else { break };
            let before = match group.pending(id) {
                Some(pending) => mode.deliveries(pending.deliveries),
                None if is_there => mode.deliveries(0),
                None => continue,
            };
            let deliveries = retries.unwrap_or(before);
            group.set_pending(id, Pending { delivered_ms: 0, deliveries, owner: None });
            released.push(Claimed { id, delivered_ms: 0, deliveries });
        }
        Ok(released)
    })?;

    if !released.is_empty() {
        // Readers blocked with CLAIM may be waiting for the released entries.
        ctx.data.changed_quietly(key, released.len() as u64 - 1);
        ctx.data.changed_metadata(key, Class::Stream, "xnack");
        effects::claims_by(&mut ctx.data, key, name, effects::NACK_MARKER, &released);
    }
    ctx.reply.integer(released.len() as i64);
    Ok(())
}
