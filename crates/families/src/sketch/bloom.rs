//! BF commands: Bloom filters.
//!
//! A filter is created by BF.RESERVE, or by the first addition with the defaults (rate 0.01, 100
//! items, expansion 2). Expansion 0 is another way to say NONSCALING. When several items are added
//! and the filter fills up, the reply ends with the error of the first item that did not fit, as in
//! Redis and Valkey.
//!
//! Source: documentation of the BF commands of Redis 8.0 and valkey-bloom 1.0, which agree except
//! for BF.INFO: under `compat valkey` it also reports the error rate, tightening ratio and maximum
//! capacity. BF.INSERT takes Valkey's TIGHTENING and VALIDATESCALETO everywhere; its SEED, which
//! only a filter with another hash could use, is not supported.

use ochre_base::compat::Compat;
use ochre_base::num::{F64_TEXT_MAX, format_f64, parse_f64};
use ochre_base::token;
use ochre_command::args::{Cursor, int_or, is};
use ochre_command::outcome::{ReplyError, Result, SYNTAX, wrong_arity};
use ochre_command::spec::CommandSpec;
use ochre_command::spec::Extent;
use ochre_command::{Ctx, Key, Reply};
use ochre_types::sketch::Bloom;
use ochre_types::sketch::bloom::{AddError, Options};

use super::{
    BAD_DATA, CHUNK_BYTES, GROWS, GROWS_FAST, ITEM_EXISTS, KEY_INSERT, KEY_READ, KEY_UPDATE,
    NOT_FOUND, READS, READS_FAST, build, chunk_start, edit, is_there, iterator, next_step, put,
    read, reply_chunk, row,
};
use ochre_command::data::Class;

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    row("bf.reserve", -4, GROWS_FAST, reserve).keys(KEY_INSERT).docs(
        "1.0.0",
        "Creates an empty Bloom filter with a false-positive rate and a capacity.",
        "O(1)",
        "key error_rate capacity [EXPANSION expansion] [NONSCALING]",
    ),
    row("bf.add", 3, GROWS, add).keys(KEY_INSERT).extent(Extent::Arguments).docs(
        "1.0.0",
        "Adds an item to a Bloom filter, and creates the filter if needed.",
        "O(k), where k is the number of hash functions used by the last sub-filter",
        "key item",
    ),
    row("bf.madd", -3, GROWS, madd).keys(KEY_INSERT).extent(Extent::Arguments).docs(
        "1.0.0",
        "Adds multiple items to a Bloom filter, and creates the filter if needed.",
        "O(k * n), where k is the number of hash functions and n is the number of items",
        "key item [item ...]",
    ),
    row("bf.insert", -4, GROWS, insert).keys(KEY_INSERT).extent(Extent::Arguments).docs(
        "1.0.0",
        "Adds items to a Bloom filter, and creates it with the given options if needed.",
        "O(k * n), where k is the number of hash functions and n is the number of items",
        "key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [TIGHTENING tightening] \
         [VALIDATESCALETO items] [NOCREATE] [NONSCALING] ITEMS item [item ...]",
    ),
    row("bf.exists", 3, READS, exists).keys(KEY_READ).extent(Extent::Arguments).docs(
        "1.0.0",
        "Tests whether a Bloom filter may contain an item.",
        "O(k), where k is the number of hash functions used by the last sub-filter",
        "key item",
    ),
    row("bf.mexists", -3, READS, mexists).keys(KEY_READ).extent(Extent::Arguments).docs(
        "1.0.0",
        "Tests whether a Bloom filter may contain each of the given items.",
        "O(k * n), where k is the number of hash functions and n is the number of items",
        "key item [item ...]",
    ),
    row("bf.card", 2, READS_FAST, card).keys(KEY_READ).docs(
        "2.4.4",
        "Estimates the number of distinct items in a Bloom filter.",
        "O(1)",
        "key",
    ),
    row("bf.info", -2, READS_FAST, info).keys(KEY_READ).docs(
        "1.0.0",
        "Returns the capacity, size and item count of a Bloom filter.",
        "O(1)",
        "key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]",
    ),
    row("bf.debug", 2, READS, debug).keys(KEY_READ).extent(Extent::Arguments).docs(
        "1.0.0",
        "Returns the parameters of each layer of a Bloom filter.",
        "O(n), where n is the number of layers",
        "key",
    ),
    row("bf.scandump", 3, READS, scandump).keys(KEY_READ).extent(Extent::Whole).docs(
        "1.0.0",
        "Serializes a Bloom filter, one chunk per call.",
        "O(n), where n is the capacity",
        "key iterator",
    ),
    row("bf.loadchunk", 4, GROWS, loadchunk).keys(KEY_UPDATE).extent(Extent::Whole).docs(
        "1.0.0",
        "Restores one chunk of a Bloom filter from BF.SCANDUMP.",
        "O(n), where n is the capacity",
        "key iterator data",
    ),
];

const BAD_ERROR: ReplyError = ReplyError::fixed("ERR bad error rate");
const ERROR_RANGE: ReplyError = ReplyError::fixed("ERR (0 < error rate range < 1)");
const BAD_CAPACITY: ReplyError = ReplyError::fixed("ERR bad capacity");
const CAPACITY_RANGE: ReplyError = ReplyError::fixed("ERR (capacity should be larger than 0)");
const BAD_EXPANSION: ReplyError = ReplyError::fixed("ERR bad expansion");
const BAD_TIGHTENING: ReplyError = ReplyError::fixed("ERR bad tightening ratio");
const NO_EXPANSION: ReplyError = ReplyError::fixed("ERR Nonscaling filters cannot expand");
const UNKNOWN: ReplyError = ReplyError::fixed("ERR unknown argument received");
const BAD_INFO: ReplyError = ReplyError::fixed("ERR Invalid information value");
const FULL: ReplyError = ReplyError::fixed("ERR non scaling filter is full");
const NO_MEMORY: ReplyError = ReplyError::fixed("ERR Insufficient memory to create filter");
const GROWN_OUT: ReplyError = ReplyError::fixed("ERR operation exceeds bloom object memory limit");
const SCALE_TO: ReplyError =
    ReplyError::fixed("ERR provided VALIDATESCALETO causes bloom object to exceed memory limit");
const SCALE_TO_FIXED: ReplyError =
    ReplyError::fixed("ERR cannot use NONSCALING and VALIDATESCALETO options together");
/// Maximum expansion factor, matching Redis' `bf-expansion-factor`.
const EXPANSION_MAX: i64 = 32_768;

fn rate(arg: &[u8]) -> Result<f64> {
    let rate = parse_f64(arg).ok_or(BAD_ERROR)?;
    if rate > 0.0 && rate < 1.0 { Ok(rate) } else { Err(ERROR_RANGE) }
}

fn capacity(arg: &[u8]) -> Result<u64> {
    match int_or(arg, BAD_CAPACITY)? {
        n @ 1.. => Ok(n.unsigned_abs()),
        _ => Err(CAPACITY_RANGE),
    }
}

fn expansion(arg: &[u8]) -> Result<u32> {
    let n = int_or(arg, BAD_EXPANSION)?;
    if n > EXPANSION_MAX { Err(BAD_EXPANSION) } else { u32::try_from(n).map_err(|_| BAD_EXPANSION) }
}

/// Validates and returns the expansion factor of a NONSCALING filter.
fn fixed(given: Option<u32>) -> Result<u32> {
    if given.unwrap_or(0) > 0 { Err(NO_EXPANSION) } else { Ok(0) }
}

fn make(options: Options) -> Result<Bloom> {
    build(|| Bloom::new(options), NO_MEMORY)
}

/// The configured defaults for a new filter. They are logged explicitly, because a replay may use
/// another configuration.
fn defaults(ctx: &Ctx<'_>) -> Options {
    let settings = &ctx.data.env.limits.modules;
    Options {
        error: settings.bloom_error,
        capacity: settings.bloom_capacity,
        expansion: settings.bloom_expansion,
        ..Options::default()
    }
}

/// The command arguments that state how a filter grows.
fn growth(options: Options) -> String {
    match options.expansion {
        0 => "NONSCALING".to_owned(),
        factor => format!("EXPANSION {factor}"),
    }
}

fn reserve(ctx: &mut Ctx<'_>) -> Result {
    let error = rate(ctx.arg(2))?;
    let capacity = capacity(ctx.arg(3))?;

    let mut given = None;
    let mut scales = true;
    let mut cursor = Cursor::new(ctx.args, 4);
    while let Some(word) = cursor.take_next() {
        if is(word, "nonscaling") {
            scales = false;
        } else if is(word, "expansion") {
            let arg = cursor.take_next().ok_or(ReplyError::fixed("ERR no expansion"))?;
            given = Some(expansion(arg)?);
        } else {
            return Err(UNKNOWN);
        }
    }
    let expansion = if scales { given.unwrap_or(defaults(ctx).expansion) } else { fixed(given)? };

    let key = ctx.key(1);
    if is_there::<Bloom>(&mut ctx.data, key)? {
        return Err(ITEM_EXISTS);
    }
    let options = Options { error, capacity, expansion, ..defaults(ctx) };
    put(&mut ctx.data, key, make(options)?, "bf.reserve")?;

    let growth = growth(options);
    // The log states the expansion, because a replay may have another default.
    let mut words = ctx.args[..4].to_vec();
    words.extend(growth.split(' ').map(str::as_bytes));
    ctx.data.effect(words.iter());

    ctx.reply.ok();
    Ok(())
}

type Added = std::result::Result<bool, AddError>;

/// Adds items in order, stopping at the first that does not fit.
fn add_all(bloom: &mut Bloom, items: &[&[u8]]) -> Result<Vec<Added>> {
    token::reserve(bloom.growth_bytes(items))?;
    let mut results = Vec::with_capacity(items.len());
    for item in items {
        let added = bloom.add(item);
        results.push(added);
        if added.is_err() {
            break;
        }
    }
    Ok(results)
}

/// Adds items to the filter at `key`. An absent filter is created from `options`, if given.
fn add_to(
    ctx: &mut Ctx<'_>,
    key: Key<'_>,
    options: Option<Options>,
    items: &[&[u8]],
) -> Result<Vec<Added>> {
    let added = edit(&mut ctx.data, key, |bloom: &mut Bloom| add_all(bloom, items))?;
    if let Some(added) = added {
        if added.contains(&Ok(true)) {
            ctx.data.changed(key, Class::Module, "bf.add");
        }
        return Ok(added);
    }

    let options = options.ok_or(NOT_FOUND)?;
    let mut bloom = make(options)?;
    let added = add_all(&mut bloom, items)?;
    put(&mut ctx.data, key, bloom, "bf.add")?;

    let Options { capacity, error, tightening, .. } = options;
    let mut text = format!("CAPACITY {capacity} ERROR {error:e} {}", growth(options));
    if tightening != Options::default().tightening {
        text = format!("{text} TIGHTENING {tightening:e}");
    }
    let words = Vec::from_iter(text.split(' ').map(str::as_bytes));
    ctx.data.effect([&[b"BF.INSERT", key.name], &words[..], &[b"ITEMS"], items].concat().iter());
    Ok(added)
}

fn no_room(error: AddError) -> ReplyError {
    match error {
        AddError::Full => FULL,
        AddError::TooLarge => GROWN_OUT,
    }
}

fn reply_added(reply: &mut Reply<'_>, results: Vec<Added>) {
    reply.array(results.len());
    for added in results {
        match added {
            Ok(added) => reply.boolean(added),
            Err(error) => reply.error(no_room(error).0.as_bytes()),
        }
    }
}

fn add(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let items = &ctx.args[2..];
    for added in add_to(ctx, key, Some(defaults(ctx)), items)? {
        ctx.reply.boolean(added.map_err(no_room)?);
    }
    Ok(())
}

fn madd(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let items = &ctx.args[2..];
    let added = add_to(ctx, key, Some(defaults(ctx)), items)?;
    reply_added(&mut ctx.reply, added);
    Ok(())
}

fn insert(ctx: &mut Ctx<'_>) -> Result {
    let mut options = defaults(ctx);
    let mut given = None;
    let mut scale_to = None;
    let mut scales = true;
    let mut creates = true;
    let mut sized = false;

    let mut cursor = Cursor::new(ctx.args, 2);
    loop {
        let word = cursor.take_next().ok_or_else(|| wrong_arity(ctx.name()))?;
        let mut value = || cursor.take_next().ok_or_else(|| wrong_arity(ctx.name()));
        if is(word, "items") {
            break;
        } else if is(word, "capacity") {
            options.capacity = capacity(value()?)?;
            sized = true;
        } else if is(word, "error") {
            options.error = rate(value()?)?;
            sized = true;
        } else if is(word, "expansion") {
            given = Some(expansion(value()?)?);
        } else if is(word, "tightening") {
            let tightening = parse_f64(value()?).filter(|r| *r > 0.0 && *r < 1.0);
            options.tightening = tightening.ok_or(BAD_TIGHTENING)?;
        } else if is(word, "validatescaleto") {
            scale_to = Some(capacity(value()?)?);
        } else if is(word, "nocreate") {
            creates = false;
        } else if is(word, "nonscaling") {
            scales = false;
        } else {
            return Err(UNKNOWN);
        }
    }

    let items = cursor.rest();
    if items.is_empty() {
        return Err(wrong_arity(ctx.name()));
    }
    if !creates && sized && ctx.data.env.compat == Compat::Valkey9 {
        return Err(SYNTAX);
    }

    options.expansion = if scales { given.unwrap_or(options.expansion) } else { 0 };
    if let Some(scale_to) = scale_to {
        check_scale(options, scale_to)?;
    }

    let key = ctx.key(1);
    let added = add_to(ctx, key, creates.then_some(options), items)?;
    reply_added(&mut ctx.reply, added);
    Ok(())
}

/// Whether a filter with these options could hold the given number of items.
fn check_scale(options: Options, items: u64) -> Result {
    if options.expansion == 0 {
        return Err(SCALE_TO_FIXED);
    }
    if make(options)?.capacity_max() < items { Err(SCALE_TO) } else { Ok(()) }
}

fn exists(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let item = ctx.arg(2);
    let bloom: Option<&Bloom> = read(&mut ctx.data, key)?;
    ctx.reply.boolean(bloom.is_some_and(|bloom| bloom.contains(item)));
    Ok(())
}

fn mexists(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let items = &ctx.args[2..];
    let bloom: Option<&Bloom> = read(&mut ctx.data, key)?;
    ctx.reply.array(items.len());
    for item in items {
        ctx.reply.boolean(bloom.is_some_and(|bloom| bloom.contains(item)));
        token::spend(bloom.map_or(1, Bloom::filters))?;
    }
    Ok(())
}

fn card(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let bloom: Option<&Bloom> = read(&mut ctx.data, key)?;
    ctx.reply.integer(bloom.map_or(0, |bloom| i64::try_from(bloom.items()).unwrap_or(i64::MAX)));
    Ok(())
}

/// One value in BF.INFO.
enum InfoValue {
    Count(u64),
    Share(f64),
    Nothing,
}

/// One field of BF.INFO.
struct InfoField {
    /// The argument that requests only this field.
    selector: &'static str,
    /// The field's name in the reply.
    title: &'static str,
    value: InfoValue,
}

/// The fields of BF.INFO. Redis has only the first five.
fn info_fields(bloom: &Bloom) -> Vec<InfoField> {
    let scales = bloom.expansion() > 0;
    let expansion =
        if scales { InfoValue::Count(bloom.expansion().into()) } else { InfoValue::Nothing };
    let mut info_fields = vec![
        InfoField {
            selector: "capacity",
            title: "Capacity",
            value: InfoValue::Count(bloom.capacity()),
        },
        InfoField {
            selector: "size",
            title: "Size",
            value: InfoValue::Count(bloom.size_bytes() as u64),
        },
        InfoField {
            selector: "filters",
            title: "Number of filters",
            value: InfoValue::Count(bloom.filters() as u64),
        },
        InfoField {
            selector: "items",
            title: "Number of items inserted",
            value: InfoValue::Count(bloom.items()),
        },
        InfoField { selector: "expansion", title: "Expansion rate", value: expansion },
        InfoField {
            selector: "error",
            title: "Error rate",
            value: InfoValue::Share(bloom.error()),
        },
    ];

    if scales {
        info_fields.push(InfoField {
            selector: "tightening",
            title: "Tightening ratio",
            value: InfoValue::Share(bloom.tightening()),
        });
        let most = InfoValue::Count(bloom.capacity_max());
        info_fields.push(InfoField {
            selector: "maxscaledcapacity",
            title: "Max scaled capacity",
            value: most,
        });
    }
    info_fields
}

fn reply_info_value(reply: &mut Reply<'_>, fact: &InfoValue) {
    match fact {
        InfoValue::Count(n) => reply.integer(i64::try_from(*n).unwrap_or(i64::MAX)),
        InfoValue::Share(x) => reply.double(*x),
        InfoValue::Nothing => reply.null(),
    }
}

fn info(ctx: &mut Ctx<'_>) -> Result {
    if ctx.args.len() > 3 {
        return Err(wrong_arity(ctx.name()));
    }

    let key = ctx.key(1);
    let is_valkey = ctx.data.env.compat == Compat::Valkey9;
    let bloom: &Bloom = read(&mut ctx.data, key)?.ok_or(NOT_FOUND)?;

    let mut info_fields = info_fields(bloom);
    if is_valkey {
        // Valkey lists the error rate before the expansion.
        info_fields.swap(4, 5);
    } else {
        info_fields.truncate(5);
    }

    if let Some(word) = ctx.args.get(2) {
        let field = info_fields.iter().find(|field| is(word, field.selector)).ok_or(BAD_INFO)?;
        if !is_valkey && ctx.reply.is_resp3() {
            ctx.reply.map(1);
            ctx.reply.status(field.title);
        } else if !is_valkey {
            ctx.reply.array(1);
        }
        reply_info_value(&mut ctx.reply, &field.value);
        return Ok(());
    }

    ctx.reply.map(info_fields.len());
    for field in &info_fields {
        ctx.reply.status(field.title);
        reply_info_value(&mut ctx.reply, &field.value);
    }
    Ok(())
}

fn debug(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let bloom: &Bloom = read(&mut ctx.data, key)?.ok_or(NOT_FOUND)?;
    let mut lines = vec![format!("size:{}", bloom.items())];
    lines.extend(bloom.layers().map(|layer| {
        let mut buffer = [0; F64_TEXT_MAX];
        let error = String::from_utf8_lossy(format_f64(layer.error, &mut buffer)).into_owned();
        format!(
            "bytes:{} bits:{} hashes:{} hashwidth:64 capacity:{} size:{} ratio:{error}",
            layer.bits / 8,
            layer.bits,
            layer.hashes,
            layer.capacity,
            layer.items
        )
    }));
    ctx.reply.array(lines.len());
    for line in &lines {
        ctx.reply.bulk(line);
    }
    Ok(())
}

fn scandump(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let step = iterator(ctx)?;
    let bloom: &Bloom = read(&mut ctx.data, key)?.ok_or(NOT_FOUND)?;
    // Iterator 0 requests the header. Any other is a byte offset plus one.
    let (next, chunk) = match step {
        0 => (1, bloom.header()),
        _ => {
            let chunk = bloom.chunk(step - 1, CHUNK_BYTES);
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
    let there = is_there::<Bloom>(&mut ctx.data, key)?;
    match step {
        0 => return Err(BAD_DATA),
        1 => {
            let bloom = build(|| Bloom::from_header(chunk), BAD_DATA)?;
            put(&mut ctx.data, key, bloom, "bf.loadchunk")?;
        }
        _ if !there => return Err(NOT_FOUND),
        _ => {
            let start = chunk_start(step, chunk)?;
            edit(&mut ctx.data, key, |bloom: &mut Bloom| {
                bloom.load_chunk(start, chunk).map_err(|_| BAD_DATA)
            })?;
            ctx.data.changed(key, Class::Module, "bf.loadchunk");
        }
    }
    ctx.reply.ok();
    Ok(())
}
