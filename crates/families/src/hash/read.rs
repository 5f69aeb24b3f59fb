//! Reading fields: HGET, HMGET, HEXISTS, HSTRLEN, HLEN, HKEYS, HVALS, HGETALL, HRANDFIELD, HSCAN.

use ochre_base::rng::Rng;
use ochre_command::args;
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group, KeyFlags, KeySpec};
use ochre_command::{Ctx, Reply};
use ochre_types::hash::{Field, HashRef};
use smallvec::SmallVec;

use super::{READ_FAST, READS, now_ms, read_hash};
use crate::collection::{self, Sample, ScanOptions, write_entry};
use crate::string;

const ANY_ORDER: &[&str] = &["nondeterministic_output_order"];
const ANY_OUTPUT: &[&str] = &["nondeterministic_output"];

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("hget", 3, READ_FAST, Group::Hash, hget)
        .element(2)
        .keys(&[KeySpec::one(1, READS)])
        .docs("2.0.0", "Returns the value of a hash field.", "O(1)", "key field"),
    CommandSpec::new("hmget", -3, READ_FAST, Group::Hash, hmget)
        .element(2)
        .keys(&[KeySpec::one(1, READS)])
        .extent(Extent::Arguments)
        .docs(
            "2.0.0",
            "Returns the values of multiple hash fields.",
            "O(N) for N fields",
            "key field [field ...]",
        ),
    CommandSpec::new("hexists", 3, READ_FAST, Group::Hash, hexists)
        .element(2)
        .keys(&[KeySpec::one(1, KeyFlags::RO)])
        .docs("2.0.0", "Tests whether a hash field exists.", "O(1)", "key field"),
    CommandSpec::new("hstrlen", 3, READ_FAST, Group::Hash, hstrlen)
        .element(2)
        .keys(&[KeySpec::one(1, KeyFlags::RO)])
        .docs(
            "3.2.0",
            "Returns the length of a hash field's value, in bytes.",
            "O(1)",
            "key field",
        ),
    CommandSpec::new("hlen", 2, READ_FAST, Group::Hash, hlen)
        .keys(&[KeySpec::one(1, KeyFlags::RO)])
        .docs("2.0.0", "Counts the fields of a hash.", "O(1)", "key"),
    CommandSpec::new("hkeys", 2, Flags::READONLY, Group::Hash, hkeys)
        .keys(&[KeySpec::one(1, READS)])
        .extent(Extent::Whole)
        .docs("2.0.0", "Returns all field names of a hash.", "O(N) for N fields", "key")
        .tips(ANY_ORDER),
    CommandSpec::new("hvals", 2, Flags::READONLY, Group::Hash, hvals)
        .keys(&[KeySpec::one(1, READS)])
        .extent(Extent::Whole)
        .docs("2.0.0", "Returns all field values of a hash.", "O(N) for N fields", "key")
        .tips(ANY_ORDER),
    CommandSpec::new("hgetall", 2, Flags::READONLY, Group::Hash, hgetall)
        .keys(&[KeySpec::one(1, READS)])
        .extent(Extent::Whole)
        .docs(
            "2.0.0",
            "Returns all fields of a hash with their values.",
            "O(N) for N fields",
            "key",
        )
        .tips(ANY_ORDER),
    CommandSpec::new("hrandfield", -2, Flags::READONLY, Group::Hash, hrandfield)
        .keys(&[KeySpec::one(1, READS)])
        .extent(Extent::Count(2))
        .docs(
            "6.2.0",
            "Returns random fields of a hash.",
            "O(N) for N returned fields",
            "key [count [WITHVALUES]]",
        )
        .tips(ANY_OUTPUT),
    CommandSpec::new("hscan", -3, Flags::READONLY, Group::Hash, hscan)
        .keys(&[KeySpec::one(1, READS)])
        .extent(Extent::CountOption)
        .docs(
            "2.8.0",
            "Iterates over the fields of a hash with a cursor.",
            "O(1) for each call, O(N) for a whole walk over N fields",
            "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        )
        .tips(ANY_OUTPUT),
];

// HOT PATH: the value goes straight from storage to the reply.
fn hget(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let now = now_ms(ctx);
    let hash = read_hash(&mut ctx.data, key)?;
    match hash.and_then(|hash| hash.value(ctx.args[2], now)) {
        None => ctx.reply.null(),
        Some(value) => string::write(&mut ctx.reply, value),
    }
    Ok(())
}

fn hmget(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let now = now_ms(ctx);
    let hash = read_hash(&mut ctx.data, key)?;
    write_values(&mut ctx.reply, hash, &ctx.args[2..], now);
    Ok(())
}

/// Writes the values of `fields`, null where one is absent.
pub(super) fn write_values(
    reply: &mut Reply<'_>,
    hash: Option<HashRef<'_>>,
    fields: &[&[u8]],
    now: u64,
) {
    reply.array(fields.len());
    for field in fields {
        match hash.and_then(|hash| hash.value(field, now)) {
            None => reply.null(),
            Some(value) => string::write(reply, value),
        }
    }
}

fn hexists(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let now = now_ms(ctx);
    let hash = read_hash(&mut ctx.data, key)?;
    let there = hash.is_some_and(|hash| hash.contains(ctx.args[2], now));
    ctx.reply.integer(there.into());
    Ok(())
}

fn hstrlen(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let now = now_ms(ctx);
    let hash = read_hash(&mut ctx.data, key)?;
    let value = hash.and_then(|hash| hash.value(ctx.args[2], now));
    ctx.reply.integer(value.map_or(0, |value| value.length() as i64));
    Ok(())
}

fn hlen(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let hash = read_hash(&mut ctx.data, key)?;
    ctx.reply.integer(hash.map_or(0, |hash| hash.len() as i64));
    Ok(())
}

fn hkeys(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let now = now_ms(ctx);
    let hash = read_hash(&mut ctx.data, key)?;
    write_column(&mut ctx.reply, hash, now, |reply, field| {
        write_entry(reply, field.name);
    });
    Ok(())
}

fn hvals(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let now = now_ms(ctx);
    let hash = read_hash(&mut ctx.data, key)?;
    write_column(&mut ctx.reply, hash, now, |reply, field| {
        string::write(reply, field.value);
    });
    Ok(())
}

/// Writes an array by calling `write` for each field.
fn write_column(
    reply: &mut Reply<'_>,
    hash: Option<HashRef<'_>>,
    now: u64,
    write: impl Fn(&mut Reply<'_>, Field<'_>),
) {
    let Some(hash) = hash else {
        return reply.empty_array();
    };
    if let Some(len) = known_len(hash) {
        reply.array(len);
        return hash.iter(now).for_each(|field| write(reply, field));
    }
    let mark = reply.deferred();
    let mut count = 0;
    for field in hash.iter(now) {
        write(reply, field);
        count += 1;
    }
    reply.finish_array(mark, count);
}

/// The number of live fields; `None` if counting them would require a scan.
#[inline]
fn known_len(hash: HashRef<'_>) -> Option<usize> {
    match hash {
        HashRef::Table(table) if table.expiring() == 0 => Some(table.len()),
        _ => None,
    }
}

// HOT PATH: one walk, fields go straight from storage to the reply.
fn hgetall(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let now = now_ms(ctx);
    let Some(hash) = read_hash(&mut ctx.data, key)? else {
        ctx.reply.map(0);
        return Ok(());
    };

    let reply = &mut ctx.reply;
    let mut count = 0;
    let mut write = |reply: &mut Reply<'_>, field: Field<'_>| {
        write_entry(reply, field.name);
        string::write(reply, field.value);
        count += 1;
    };

    if let Some(len) = known_len(hash) {
        reply.map(len);
        for field in hash.iter(now) {
            write(reply, field);
        }
    } else {
        let mark = reply.deferred();
        for field in hash.iter(now) {
            write(reply, field);
        }
        reply.finish_map(mark, count);
    }
    Ok(())
}

fn hrandfield(ctx: &mut Ctx<'_>) -> Result {
    const TOO_MANY_PAIRS: ReplyError = ReplyError::fixed("ERR value is out of range");
    let sample = match ctx.args.get(2) {
        None => None,
        Some(count) => Some(Sample::parse(count)?),
    };
    let with_values = match ctx.args.len() {
        ..=3 => false,
        4 if args::is(ctx.arg(3), "withvalues") => true,
        _ => return Err(outcome::SYNTAX),
    };
    // Doubling the count must not overflow.
    if let Some(Sample::Distinct(n) | Sample::Repeating(n)) = sample
        && with_values
        && n > (i64::MAX / 2) as usize
    {
        return Err(TOO_MANY_PAIRS);
    }

    let key = ctx.key(1);
    let now = now_ms(ctx);
    // Use a separate generator, because the value borrows the struct that holds the shared one.
    let mut rng = Rng::new(ctx.data.work.rng.next_u64());
    let random = || rng.next_u64();
    let room = ctx.reply.room();
    let hash = read_hash(&mut ctx.data, key)?;
    let reply = &mut ctx.reply;

    let Some(sample) = sample else {
        let mut name = None;
        if let Some(hash) = hash {
            hash.sample(now, 1, random, |field| name = Some(field.name));
        }
        match name {
            None => reply.null(),
            Some(name) => write_entry(reply, name),
        }
        return Ok(());
    };

    let Some(hash) = hash else {
        reply.empty_array();
        return Ok(());
    };
    let sample = sample.within(room)?;

    let mark = reply.deferred();
    let mut count = 0;
    // RESP3 nests each field with its value; RESP2 has one flat array.
    let pairs_apart = with_values && reply.is_resp3();
    let mut emit = |field: Field<'_>| {
        if pairs_apart {
            reply.array(2);
        }
        write_entry(reply, field.name);
        count += 1;
        if with_values {
            string::write(reply, field.value);
            if !pairs_apart {
                count += 1;
            }
        }
    };

    match sample {
        Sample::Repeating(n) => hash.sample(now, n, random, &mut emit),
        Sample::Distinct(n) => hash.sample_distinct(now, n, random, &mut emit),
    }
    reply.finish_array(mark, count);
    Ok(())
}

fn hscan(ctx: &mut Ctx<'_>) -> Result {
    let cursor = collection::scan_cursor(ctx.arg(2))?;
    let key = ctx.key(1);
    let now = now_ms(ctx);
    let Some(hash) = read_hash(&mut ctx.data, key)? else {
        collection::empty_scan(&mut ctx.reply);
        return Ok(());
    };
    let options = ScanOptions::parse(ctx.args, true)?;

    let mut found: SmallVec<Field<'_>, 32> = SmallVec::new();
    let next = options.run(cursor, |cursor| {
        let mut visited = 0;
        let next = hash.scan(cursor, now, |field| {
            visited += 1;
            if options.admits(field.name) {
                found.push(field);
            }
        });
        (next, visited)
    });

    let reply = &mut ctx.reply;
    reply.array(2);
    reply.bulk(next.to_string());
    let each = if options.names_only { 1 } else { 2 };
    reply.array(found.len() * each);
    for field in found {
        write_entry(reply, field.name);
        if !options.names_only {
            string::write(reply, field.value);
        }
    }
    Ok(())
}
