//! FT.SUGADD, FT.SUGGET, FT.SUGDEL and FT.SUGLEN: suggestions for what a user has begun to type.

use ochre_base::num::parse_f64;
use ochre_command::data::Class;
use ochre_command::outcome::Result;
use ochre_command::spec::{Categories, CommandSpec, Extent, Flags, Group, KeyFlags, KeySpec};
use ochre_command::{Ctx, Cursor};

use super::{SINCE, catalog_read_spec};
use crate::suggestions::Suggestions;
use crate::words::{Words, error, keyword, shown};

const READS: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RO.union(KeyFlags::ACCESS))];
const WRITES: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::UPDATE))];

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("ft.sugadd", -4, Flags::WRITE.union(Flags::DENYOOM), Group::Module, add)
        .keys(WRITES)
        .also(Categories::WRITE)
        .docs(
            SINCE,
            "Adds a string to an autocomplete dictionary.",
            "O(log(N))",
            "key string score [INCR] [PAYLOAD payload]",
        ),
    CommandSpec::new("ft.sugdel", 3, Flags::WRITE, Group::Module, del)
        .keys(WRITES)
        .also(Categories::WRITE)
        .docs(
            SINCE,
            "Deletes a string from an autocomplete dictionary.",
            "O(log(N))",
            "key string",
        ),
    catalog_read_spec("ft.sugget", -3, get).keys(READS).extent(Extent::Whole).docs(
        SINCE,
        "Returns the best autocomplete suggestions for a prefix.",
        "O(N) in the number of suggestions that fit",
        "key prefix [FUZZY] [WITHSCORES] [WITHPAYLOADS] [MAX max]",
    ),
    catalog_read_spec("ft.suglen", 2, len).keys(READS).docs(
        SINCE,
        "Counts the strings in an autocomplete dictionary.",
        "O(1)",
        "key",
    ),
];

fn add(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let text = ctx.arg(2);
    let mut args = Cursor::new(ctx.args, 4);
    let mut adds = false;
    let mut payload = &[][..];
    while let Some(word) = args.take_next() {
        match &*keyword(word) {
            "INCR" => adds = true,
            "PAYLOAD" => payload = args.word("PAYLOAD")?,
            _ => return Err(error!("Unknown argument `{}`", shown(word))),
        }
    }
    let score = parse_f64(ctx.arg(3)).ok_or_else(|| error!("ERR invalid score"))? as f32;
    if ctx.data.peek_module::<Suggestions>(key)?.is_none() {
        ctx.data.put_module(key, Suggestions::default());
    }
    let len = ctx.data.edit_module(key, |all: &mut Suggestions| {
        all.add(text, |old| if adds { old + score } else { score }, payload);
        Ok(all.len())
    })?;
    ctx.data.changed(key, Class::Module, "ft.sugadd");
    ctx.reply.integer(len.unwrap_or(0) as i64);
    Ok(())
}

fn del(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let text = ctx.arg(2);
    let outcome =
        ctx.data.edit_module(key, |all: &mut Suggestions| Ok((all.remove(text), all.len())))?;
    if let Some((true, left)) = outcome {
        if left == 0 {
            ctx.data.delete(key);
        }
        ctx.data.changed(key, Class::Module, "ft.sugdel");
    }
    ctx.reply.integer(outcome.is_some_and(|(was_there, _)| was_there).into());
    Ok(())
}

fn get(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let prefix = ctx.arg(2);

    let mut args = Cursor::new(ctx.args, 3);
    let mut is_fuzzy = false;
    let mut with_scores = false;
    let mut with_payloads = false;
    let mut count = 5;
    while let Some(word) = args.take_next() {
        match &*keyword(word) {
            "FUZZY" => is_fuzzy = true,
            "WITHSCORES" => with_scores = true,
            "WITHPAYLOADS" => with_payloads = true,
            "MAX" => count = args.count("MAX")?,
            _ => return Err(error!("Unrecognized argument: {}", shown(word))),
        }
    }

    let Some(all) = ctx.data.module::<Suggestions>(key)? else {
        ctx.reply.null();
        return Ok(());
    };

    let best = all.best(prefix, is_fuzzy, count);
    ctx.reply.array(best.len() * (1 + usize::from(with_scores) + usize::from(with_payloads)));
    for (text, score, payload) in best {
        ctx.reply.bulk(text);
        if with_scores {
            ctx.reply.double(score.into());
        }
        match payload {
            _ if !with_payloads => {}
            [] => ctx.reply.null(),
            _ => ctx.reply.bulk(payload),
        }
    }
    Ok(())
}

fn len(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let len = ctx.data.module(key)?.map_or(0, Suggestions::len);
    ctx.reply.integer(len as i64);
    Ok(())
}
