//! CF commands: cuckoo filters.
//!
//! A filter is created by CF.RESERVE, or by the first addition with the defaults (1024 items,
//! buckets of 2, 20 moves, further tables of the same size). Adding an existing item inserts a
//! duplicate, except for CF.ADDNX and CF.INSERTNX.
//!
//! Source: documentation of the CF commands of Redis 8.0. In RESP3, CF.INSERT returns booleans and
//! CF.INSERTNX integers, since only the latter tells three cases apart; -1 means that the filter is
//! full.

use ochre_base::token;
use ochre_command::args::{Cursor, int_or, is};
use ochre_command::data::Class;
use ochre_command::outcome::{ReplyError, Result, wrong_arity};
use ochre_command::spec::{CommandSpec, Extent, Flags};
use ochre_command::{Ctx, Key};
use ochre_types::sketch::Cuckoo;
use ochre_types::sketch::cuckoo::{AddError, Options};

use super::{
    BAD_DATA, CHUNK_BYTES, GROWS, GROWS_FAST, ITEM_EXISTS, KEY_DELETE, KEY_INSERT, KEY_READ,
    KEY_UPDATE, NOT_FOUND, READS, READS_FAST, build, chunk_start, edit, is_there, iterator,
    next_step, put, read, reply_chunk, row,
};

const ADD_COMPLEXITY: &str =
    "O(k + i), where k is the number of sub-filters and i is maxIterations";
const INSERT_COMPLEXITY: &str = "O(n * (k + i)), where n is the number of items, k is the number \
                                 of sub-filters and i is maxIterations";
const INSERT_SYNTAX: &str = "key [CAPACITY capacity] [NOCREATE] ITEMS item [item ...]";

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    row("cf.reserve", -3, GROWS_FAST, reserve).keys(KEY_INSERT).docs(
        "1.0.0",
        "Creates an empty cuckoo filter with a given capacity.",
        "O(1)",
        "key capacity [BUCKETSIZE bucketsize] [MAXITERATIONS maxiterations] [EXPANSION expansion]",
    ),
    row("cf.add", 3, GROWS, add).keys(KEY_INSERT).extent(Extent::Arguments).docs(
        "1.0.0",
        "Adds an item to a cuckoo filter, and creates the filter if needed.",
        ADD_COMPLEXITY,
        "key item",
    ),
    row("cf.addnx", 3, GROWS, addnx).keys(KEY_INSERT).extent(Extent::Arguments).docs(
        "1.0.0",
        "Adds an item to a cuckoo filter, unless the filter may already contain it.",
        ADD_COMPLEXITY,
        "key item",
    ),
    row("cf.insert", -4, GROWS, insert).keys(KEY_INSERT).extent(Extent::Arguments).docs(
        "1.0.0",
        "Adds items to a cuckoo filter, and creates it with the given capacity if needed.",
        INSERT_COMPLEXITY,
        INSERT_SYNTAX,
    ),
    row("cf.insertnx", -4, GROWS, insertnx).keys(KEY_INSERT).extent(Extent::Arguments).docs(
        "1.0.0",
        "Adds items to a cuckoo filter, except those that it may already contain.",
        INSERT_COMPLEXITY,
        INSERT_SYNTAX,
    ),
    row("cf.exists", 3, READS, exists).keys(KEY_READ).extent(Extent::Arguments).docs(
        "1.0.0",
        "Tests whether a cuckoo filter may contain an item.",
        "O(k), where k is the number of sub-filters",
        "key item",
    ),
    row("cf.mexists", -3, READS, mexists).keys(KEY_READ).extent(Extent::Arguments).docs(
        "1.0.0",
        "Tests whether a cuckoo filter may contain each of the given items.",
        "O(k * n), where k is the number of sub-filters and n is the number of items",
        "key item [item ...]",
    ),
    row("cf.del", 3, Flags::WRITE.union(Flags::FAST), del)
        .keys(KEY_DELETE)
        .extent(Extent::Arguments)
        .docs(
            "1.0.0",
            "Removes one occurrence of an item from a cuckoo filter.",
            "O(k), where k is the number of sub-filters",
            "key item",
        ),
    row("cf.compact", 2, Flags::WRITE, compact).keys(KEY_UPDATE).extent(Extent::Whole).docs(
        "1.0.0",
        "Compacts a cuckoo filter into as few sub-filters as possible.",
        "O(k * n), where k is the number of sub-filters and n is the capacity",
        "key",
    ),
    row("cf.count", 3, READS_FAST, count).keys(KEY_READ).extent(Extent::Arguments).docs(
        "1.0.0",
        "Estimates the number of occurrences of an item in a cuckoo filter.",
        "O(k), where k is the number of sub-filters",
        "key item",
    ),
    row("cf.info", 2, READS_FAST, info).keys(KEY_READ).docs(
        "1.0.0",
        "Returns the parameters, size and item count of a cuckoo filter.",
        "O(1)",
        "key",
    ),
    row("cf.scandump", 3, READS, scandump).keys(KEY_READ).extent(Extent::Whole).docs(
        "1.0.0",
        "Serializes a cuckoo filter, one chunk per call.",
        "O(n), where n is the capacity",
        "key iterator",
    ),
    row("cf.loadchunk", 4, GROWS, loadchunk).keys(KEY_UPDATE).extent(Extent::Whole).docs(
        "1.0.0",
        "Restores one chunk of a cuckoo filter from CF.SCANDUMP.",
        "O(n), where n is the capacity",
        "key iterator data",
    ),
];

const BAD_CAPACITY: ReplyError = ReplyError::fixed("Bad capacity");
const LOW_CAPACITY: ReplyError = ReplyError::fixed("Capacity must be at least (BucketSize * 2)");
const BAD_BUCKET: ReplyError =
    ReplyError::fixed("BUCKETSIZE: value must be an integer between 1 and 255, inclusive.");
const BAD_ITERATIONS: ReplyError =
    ReplyError::fixed("MAXITERATIONS: value must be an integer between 1 and 65535, inclusive.");
const BAD_EXPANSION: ReplyError =
    ReplyError::fixed("EXPANSION: value must be an integer between 0 and 32768, inclusive.");
const UNKNOWN: ReplyError = ReplyError::fixed("ERR unknown argument received");
const NO_MEMORY: ReplyError = ReplyError::fixed("Could not create filter");
const FULL: ReplyError = ReplyError::fixed("Filter is full");
const GROWN_OUT: ReplyError = ReplyError::fixed("Maximum expansions reached");
const NOTHING_TO_DELETE: ReplyError = ReplyError::fixed("Not found");
const NOTHING_TO_COMPACT: ReplyError = ReplyError::fixed("Cuckoo filter was not found");

/// Whether an existing item is inserted again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repeat {
    Again,
    Never,
}

/// Parses an option's integer value, which must be between `min` and `max`.
fn within(arg: Option<&[u8]>, min: i64, max: u16, error: ReplyError) -> Result<u16> {
    let n = int_or(arg.unwrap_or_default(), error.clone())?;
    let fits = n >= min && n <= i64::from(max);
    fits.then_some(n as u16).ok_or(error)
}

fn capacity(arg: &[u8]) -> Result<u64> {
    let n = int_or(arg, BAD_CAPACITY)?;
    if n > 0 { Ok(n.unsigned_abs()) } else { Err(BAD_CAPACITY) }
}

fn make(options: Options) -> Result<Cuckoo> {
    if options.capacity < u64::from(options.bucket_size) * 2 {
        return Err(LOW_CAPACITY);
    }
    build(|| Cuckoo::new(options), NO_MEMORY)
}

/// The configured defaults for a new filter.
fn defaults(ctx: &Ctx<'_>) -> Options {
    let settings = &ctx.data.env.limits.modules;
    Options {
        capacity: settings.cuckoo_capacity.max(2 * u64::from(settings.cuckoo_bucket_size)),
        bucket_size: settings.cuckoo_bucket_size,
        max_iterations: settings.cuckoo_iterations,
        expansion: settings.cuckoo_expansion,
    }
}

/// Logs a new filter with all its options, because a replay may have other defaults.
fn log_reserve(ctx: &mut Ctx<'_>, key: Key<'_>, options: Options) {
    let Options { capacity, bucket_size, max_iterations, expansion } = options;
    let text = format!(
        "{capacity} BUCKETSIZE {bucket_size} MAXITERATIONS {max_iterations} EXPANSION {expansion}"
    );
    let words = [b"CF.RESERVE", key.name].into_iter().chain(text.split(' ').map(str::as_bytes));
    ctx.data.effect(Vec::from_iter(words).iter());
}

/// Logs only the items that were added. A replay has no limit on tables, so it would accept the
/// rejected items.
fn log_added(ctx: &mut Ctx<'_>, key: Key<'_>, items: &[&[u8]], added: &[Added]) {
    let mut words = vec![&b"CF.INSERT"[..], key.name, b"NOCREATE", b"ITEMS"];
    words.extend(
        items.iter().zip(added).filter(|(_, added)| **added == Ok(true)).map(|(item, _)| *item),
    );
    ctx.data.effect(words.iter());
}

fn reserve(ctx: &mut Ctx<'_>) -> Result {
    let mut options = Options { capacity: capacity(ctx.arg(2))?, ..defaults(ctx) };
    let mut cursor = Cursor::new(ctx.args, 3);
    while let Some(word) = cursor.take_next() {
        if is(word, "bucketsize") {
            options.bucket_size = within(cursor.take_next(), 1, 255, BAD_BUCKET)?;
        } else if is(word, "maxiterations") {
            options.max_iterations = within(cursor.take_next(), 1, u16::MAX, BAD_ITERATIONS)?;
        } else if is(word, "expansion") {
            options.expansion = within(cursor.take_next(), 0, 1 << 15, BAD_EXPANSION)?;
        } else {
            return Err(UNKNOWN);
        }
    }
    let key = ctx.key(1);
    if is_there::<Cuckoo>(&mut ctx.data, key)? {
        return Err(ITEM_EXISTS);
    }
    put(&mut ctx.data, key, make(options)?, "cf.reserve")?;
    log_reserve(ctx, key, options);
    ctx.reply.ok();
    Ok(())
}

/// Whether each item was added, or why not.
type Added = Result<bool>;

fn add_all(cuckoo: &mut Cuckoo, items: &[&[u8]], repeat: Repeat, tables_max: usize) -> Vec<Added> {
    let add = |item: &&[u8]| {
        if repeat == Repeat::Never && cuckoo.contains(item) {
            return Ok(false);
        }
        // Growth cannot be foreseen. An item whose new table exceeds the budget changes nothing.
        match token::stoppable(|| cuckoo.add_within(item, tables_max))? {
            Ok(()) => Ok(true),
            Err(AddError::Full) => Err(FULL),
            Err(AddError::GrownOut) => Err(GROWN_OUT),
        }
    };
    items.iter().map(add).collect()
}

/// Adds items to the filter at `key`. An absent filter is created from `options`, if given.
fn add_to(
    ctx: &mut Ctx<'_>,
    key: Key<'_>,
    options: Option<Options>,
    items: &[&[u8]],
    repeat: Repeat,
) -> Result<Vec<Added>> {
    let env = ctx.data.env;
    let tables_max =
        if env.is_replayed { usize::MAX } else { env.limits.modules.cuckoo_tables_max };

    let added = edit(&mut ctx.data, key, |cuckoo: &mut Cuckoo| {
        Ok(add_all(cuckoo, items, repeat, tables_max))
    })?;
    if let Some(added) = added {
        if added.contains(&Ok(true)) {
            ctx.data.changed(key, Class::Module, "cf.add");
            log_added(ctx, key, items, &added);
        }
        return Ok(added);
    }

    let options = options.ok_or(NOT_FOUND)?;
    let mut cuckoo = make(options)?;
    let added = add_all(&mut cuckoo, items, repeat, tables_max);
    put(&mut ctx.data, key, cuckoo, "cf.add")?;
    log_reserve(ctx, key, options);
    log_added(ctx, key, items, &added);
    Ok(added)
}

fn add_one(ctx: &mut Ctx<'_>, repeat: Repeat) -> Result {
    let key = ctx.key(1);
    let items = &ctx.args[2..];
    for added in add_to(ctx, key, Some(defaults(ctx)), items, repeat)? {
        ctx.reply.boolean(added?);
    }
    Ok(())
}

fn add(ctx: &mut Ctx<'_>) -> Result {
    add_one(ctx, Repeat::Again)
}

fn addnx(ctx: &mut Ctx<'_>) -> Result {
    add_one(ctx, Repeat::Never)
}

fn insert_with(ctx: &mut Ctx<'_>, repeat: Repeat) -> Result {
    let mut options = defaults(ctx);
    let mut creates = true;
    let mut cursor = Cursor::new(ctx.args, 2);
    loop {
        let word = cursor.take_next().ok_or_else(|| wrong_arity(ctx.name()))?;
        if is(word, "items") {
            break;
        } else if is(word, "capacity") {
            let arg = cursor.take_next().ok_or_else(|| wrong_arity(ctx.name()))?;
            options.capacity = capacity(arg)?;
        } else if is(word, "nocreate") {
            creates = false;
        } else {
            return Err(UNKNOWN);
        }
    }

    let items = cursor.rest();
    if items.is_empty() {
        return Err(wrong_arity(ctx.name()));
    }

    let key = ctx.key(1);
    let added = add_to(ctx, key, creates.then_some(options), items, repeat)?;

    ctx.reply.array(added.len());
    for added in added {
        match added {
            Ok(added) if repeat == Repeat::Again => ctx.reply.boolean(added),
            Ok(added) => ctx.reply.integer(i64::from(added)),
            Err(_) => ctx.reply.integer(-1),
        }
    }
    Ok(())
}

fn insert(ctx: &mut Ctx<'_>) -> Result {
    insert_with(ctx, Repeat::Again)
}

fn insertnx(ctx: &mut Ctx<'_>) -> Result {
    insert_with(ctx, Repeat::Never)
}

fn exists(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let item = ctx.arg(2);
    let cuckoo: Option<&Cuckoo> = read(&mut ctx.data, key)?;
    ctx.reply.boolean(cuckoo.is_some_and(|cuckoo| cuckoo.contains(item)));
    Ok(())
}

fn mexists(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let items = &ctx.args[2..];
    let cuckoo: Option<&Cuckoo> = read(&mut ctx.data, key)?;
    ctx.reply.array(items.len());
    for item in items {
        ctx.reply.boolean(cuckoo.is_some_and(|cuckoo| cuckoo.contains(item)));
        token::spend(cuckoo.map_or(1, Cuckoo::filters))?;
    }
    Ok(())
}

fn del(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let item = ctx.arg(2);
    let removed = edit(&mut ctx.data, key, |cuckoo: &mut Cuckoo| Ok(cuckoo.remove(item)))?;
    let removed = removed.ok_or(NOTHING_TO_DELETE)?;
    if removed {
        ctx.data.changed(key, Class::Module, "cf.del");
    }
    ctx.reply.boolean(removed);
    Ok(())
}

fn compact(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let compacted = edit(&mut ctx.data, key, |cuckoo: &mut Cuckoo| {
        cuckoo.compact();
        Ok(())
    })?;
    compacted.ok_or(NOTHING_TO_COMPACT)?;
    ctx.data.changed(key, Class::Module, "cf.compact");
    ctx.reply.ok();
    Ok(())
}

fn count(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let item = ctx.arg(2);
    let cuckoo: Option<&Cuckoo> = read(&mut ctx.data, key)?;
    ctx.reply.integer(cuckoo.map_or(0, |cuckoo| cuckoo.count(item) as i64));
    Ok(())
}

fn info(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let cuckoo: &Cuckoo = read(&mut ctx.data, key)?.ok_or(NOT_FOUND)?;
    let facts = [
        ("Size", cuckoo.size_bytes() as u64),
        ("Number of buckets", cuckoo.buckets()),
        ("Number of filters", cuckoo.filters() as u64),
        ("Number of items inserted", cuckoo.items()),
        ("Number of items deleted", cuckoo.removed()),
        ("Bucket size", cuckoo.bucket_size().into()),
        ("Expansion rate", cuckoo.expansion().into()),
        ("Max iterations", cuckoo.max_iterations().into()),
    ];
    ctx.reply.map(facts.len());
    for (name, fact) in facts {
        ctx.reply.status(name);
        ctx.reply.integer(i64::try_from(fact).unwrap_or(i64::MAX));
    }
    Ok(())
}

fn scandump(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let step = iterator(ctx)?;
    let cuckoo: &Cuckoo = read(&mut ctx.data, key)?.ok_or(NOT_FOUND)?;
    let (next, chunk) = match step {
        0 => (1, cuckoo.header()),
        _ => {
            let chunk = cuckoo.chunk(step - 1, CHUNK_BYTES);
            (next_step(step, &chunk), chunk)
        }
    };
    reply_chunk(ctx, next, &chunk);
    Ok(())
}

fn loadchunk(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let step = iterator(ctx)?;
    let chunk = ctx.arg(3);
    let there = is_there::<Cuckoo>(&mut ctx.data, key)?;
    match step {
        0 => return Err(BAD_DATA),
        1 => {
            let cuckoo = build(|| Cuckoo::from_header(chunk), BAD_DATA)?;
            put(&mut ctx.data, key, cuckoo, "cf.loadchunk")?;
        }
        _ if !there => return Err(NOT_FOUND),
        _ => {
            let start = chunk_start(step, chunk)?;
            edit(&mut ctx.data, key, |cuckoo: &mut Cuckoo| {
                cuckoo.load_chunk(start, chunk).map_err(|_| BAD_DATA)
            })?;
            ctx.data.changed(key, Class::Module, "cf.loadchunk");
        }
    }
    ctx.reply.ok();
    Ok(())
}
