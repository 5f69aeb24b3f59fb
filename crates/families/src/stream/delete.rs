//! Removing entries, and setting a stream's counters: XDEL, XDELEX, XTRIM, XSETID.

use ochre_command::Ctx;
use ochre_command::args::{Cursor, int};
use ochre_command::data::Class;
use ochre_command::outcome::{NO_SUCH_KEY, ReplyError, Result, SYNTAX};
use ochre_command::spec::{CommandSpec, Extent, FEW, Flags, Group, Preview};
use ochre_types::stream::{Bound, Deleted, References, Released, StreamId};

use super::options::{self, Options};
use super::{Absent, DELETE, UPDATE, as_stream, counted_ids, edit, effects, id, ids, peek};

const FAST: Flags = Flags::WRITE.union(Flags::FAST);

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("xdel", -3, FAST, Group::Stream, xdel)
        .keys(&[DELETE])
        .extent(Extent::Arguments)
        .docs(
            "5.0.0",
            "Deletes stream entries by ID.",
            "O(1) for each single item to delete in the stream, regardless of the stream size.",
            "key id [id ...]",
        ),
    CommandSpec::new("xdelex", -5, FAST, Group::Stream, xdelex)
        .keys(&[DELETE])
        .extent(Extent::Arguments)
        .docs(
            "8.2.0",
            "Deletes stream entries, with a policy for their references in consumer groups.",
            "O(1) for each single item to delete in the stream, regardless of the stream size.",
            "key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
        ),
    CommandSpec::new("xtrim", -4, Flags::WRITE, Group::Stream, xtrim)
        .keys(&[DELETE])
        .tips(&["nondeterministic_output"])
        .estimate(trimmed)
        .docs(
            "5.0.0",
            "Trims a stream to a maximum length or a minimum ID.",
            "O(N), with N being the number of evicted entries. Constant times are very small \
             however, since entries are organized in macro nodes containing multiple entries that \
             can be released with a single deallocation.",
            "key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
        ),
    CommandSpec::new("xsetid", -3, FAST.union(Flags::DENYOOM), Group::Stream, xsetid)
        .keys(&[UPDATE])
        .docs(
            "5.0.0",
            "Sets the last ID and the counters of a stream. Replication uses it.",
            "O(1)",
            "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
        ),
];

fn xdel(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let args = &ctx.args[2..];
    let done = edit(&mut ctx.data, key, Absent::Leave, |stream, _, _| {
        Ok(ids(args)?.into_iter().filter(|id| stream.delete(*id)).count())
    })?;
    let count = done.map_or(0, |(count, _)| count);
    if count > 0 {
        ctx.data.changed_by(count, key, Class::Stream, "xdel");
    }
    ctx.reply.integer(count as i64);
    Ok(())
}

/// The reply code for one entry's deletion.
fn code(deleted: Deleted) -> i64 {
    match deleted {
        Deleted::Absent => -1,
        Deleted::Gone | Deleted::Acknowledged => 1,
        Deleted::Referenced => 2,
    }
}

/// Reads `[KEEPREF | DELREF | ACKED] IDS numids id [id ...]`, in any order, from argument `at` on.
pub(super) fn references_and_ids(args: &[&[u8]], at: usize) -> Result<(References, Vec<StreamId>)> {
    let mut references = None;
    let mut ids = None;
    let mut cursor = Cursor::new(args, at);
    while cursor.left() > 0 {
        if cursor.take("ids") && ids.is_none() {
            ids = Some(counted_ids(&mut cursor)?);
        } else if references.is_none() {
            references = Some(options::references(cursor.need()?).ok_or(SYNTAX)?);
        } else {
            return Err(SYNTAX);
        }
    }
    Ok((references.unwrap_or_default(), ids.ok_or(SYNTAX)?))
}

fn xdelex(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let (references, ids) = references_and_ids(ctx.args, 2)?;
    let mut released = Released::new();
    let done = edit(&mut ctx.data, key, Absent::Leave, |stream, _, _| {
        let delete = |id: &StreamId| stream.delete_with(*id, references, &mut released);
        Ok(ids.iter().map(delete).collect::<Vec<_>>())
    })?;
    let codes = done.map_or_else(|| vec![Deleted::Absent; ids.len()], |(codes, _)| codes);
    report_deletions(ctx, &ids, &codes, &released);
    Ok(())
}

/// Reports, logs and answers the outcome of XDELEX or XACKDEL. `codes` has one item for each ID.
pub(super) fn report_deletions(
    ctx: &mut Ctx<'_>,
    ids: &[StreamId],
    codes: &[Deleted],
    released: &Released,
) {
    let key = ctx.key(1);
    let gone = ids.iter().zip(codes).filter(|(_, code)| **code == Deleted::Gone);
    let gone = Vec::from_iter(gone.map(|(id, _)| *id));
    if !gone.is_empty() {
        ctx.data.changed_by(gone.len(), key, Class::Stream, "xdel");
    } else if !released.is_empty() {
        ctx.data.changed_quietly(key, 1);
    }
    effects::removed(&mut ctx.data, key, released, &gone);
    ctx.reply.array(codes.len());
    for deleted in codes {
        ctx.reply.integer(code(*deleted));
    }
}

/// The number of entries that XTRIM will visit.
fn trimmed(call: &Preview<'_>) -> Option<usize> {
    let stream = as_stream(call.value()?).ok()?;
    let trim = Options::parse(call.args, false, call.limits).ok()?.trim?;
    match trim.bound {
        // The trim may pass any number of entries that a group still needs.
        Bound::Count(kept) if trim.references == References::Respect && stream.len() > kept => None,
        Bound::Count(kept) => Some(stream.len().saturating_sub(kept) as usize),
        Bound::From(first) => {
            let older = stream.iter().take_while(|entry| entry.id < first);
            Some(older.take(FEW as usize + 1).count())
        }
    }
}

fn xtrim(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let options = Options::parse(ctx.args, false, ctx.data.env.limits)?;
    let trim = options.trim.ok_or(SYNTAX)?;
    let done = edit(&mut ctx.data, key, Absent::Leave, |stream, _, _| {
        Ok((stream.trim(&trim), stream.len()))
    })?;
    let Some(((trimmed, len), _)) = done else {
        ctx.reply.integer(0);
        return Ok(());
    };
    if trimmed.count > 0 {
        ctx.data.changed_by(trimmed.count as usize, key, Class::Stream, "xtrim");
        effects::trimmed(&mut ctx.data, key, &trimmed, len);
    }
    ctx.reply.integer(trimmed.count as i64);
    Ok(())
}

fn xsetid(ctx: &mut Ctx<'_>) -> Result {
    const NEGATIVE: ReplyError = ReplyError::fixed("ERR entries_added must be positive");
    const BELOW_GIVEN: ReplyError = ReplyError::fixed(
        "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
    );
    const BELOW_DELETED: ReplyError = ReplyError::fixed(
        "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
    );
    const BELOW_LAST: ReplyError = ReplyError::fixed(
        "ERR The ID specified in XSETID is smaller than the target stream top item",
    );
    const TOO_FEW: ReplyError = ReplyError::fixed(
        "ERR The entries_added specified in XSETID is smaller than the target stream length",
    );

    let key = ctx.key(1);
    let last_id = id(ctx.args[2], 0)?;
    let mut added = None;
    let mut deleted = StreamId::MIN;
    let mut options = Cursor::new(ctx.args, 3);
    while let Some(word) = options.take_next() {
        if options.left() == 0 {
            return Err(SYNTAX);
        } else if super::is_any(word, &["entriesadded"]) {
            added = Some(u64::try_from(int(options.need()?)?).map_err(|_| NEGATIVE)?);
        } else if super::is_any(word, &["maxdeletedid"]) {
            deleted = id(options.need()?, 0)?;
            if last_id < deleted {
                return Err(BELOW_GIVEN);
            }
        } else {
            return Err(SYNTAX);
        }
    }

    let stream = peek(&mut ctx.data, key)?.ok_or(NO_SUCH_KEY)?;
    if last_id < stream.max_deleted_id {
        return Err(BELOW_DELETED);
    }
    if stream.last().is_some_and(|last| last_id < last.id) {
        return Err(BELOW_LAST);
    }
    if stream.len() > 0 && added.is_some_and(|added| added < stream.len()) {
        return Err(TOO_FEW);
    }

    edit(&mut ctx.data, key, Absent::Leave, |stream, _, _| {
        stream.set_last_id(last_id);
        if let Some(added) = added {
            stream.set_entries_added(added);
        }
        if deleted != StreamId::MIN {
            stream.max_deleted_id = deleted;
        }
        Ok(())
    })?;

    ctx.data.changed_metadata(key, Class::Stream, "xsetid");
    super::effects::with_counters(&mut ctx.data, ctx.args, 3);
    ctx.reply.ok();
    Ok(())
}
