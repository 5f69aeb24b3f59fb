//! OBJECT: how a value is stored and when it was used.
//!
//! The encodings are the logical ones, by the names and thresholds of Redis; `embstr` and `raw` differ
//! by length, or by the value having been changed in place.

use ochre_base::compat::Compat;
use ochre_command::Ctx;
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::spec::{CommandSpec, Flags, Group, KeyFlags, KeySpec};
use ochre_keyspace::db::{Stored, Text, TextBuffer};
use ochre_keyspace::entry::Kind;
use ochre_types::form::Named;
use ochre_types::hash::HashRef;
use ochre_types::list::ListRef;
use ochre_types::set::SetRef;
use ochre_types::table::EntryRef;
use ochre_types::value::Value;

/// Longest string that is reported as `embstr`.
const EMBSTR_MAX: usize = 44;

const KEY: KeySpec = KeySpec::one(2, KeyFlags::RO);
const CLOCK: KeySpec = KeySpec::one(2, KeyFlags::RO.union(KeyFlags::UNREAD));
const VARIES: &[&str] = &["nondeterministic_output"];

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] =
    &[CommandSpec::new("object", -2, Flags::empty(), Group::Generic, unknown)
        .docs(
            "2.2.3",
            "Inspects the internal representation of a value.",
            "Depends on subcommand.",
            "",
        )
        .subcommands(&[
            CommandSpec::new("encoding", 3, Flags::READONLY, Group::Generic, encoding)
                .keys(&[KEY])
                .tips(VARIES)
                .docs("2.2.3", "Returns the name of a value's encoding.", "O(1)", "key"),
            CommandSpec::new("freq", 3, Flags::READONLY, Group::Generic, freq)
                .keys(&[CLOCK])
                .tips(VARIES)
                .docs(
                    "4.0.0",
                    "Returns a key's LFU counter, a logarithmic measure of its access frequency.",
                    "O(1)",
                    "key",
                ),
            CommandSpec::new("idletime", 3, Flags::READONLY, Group::Generic, idletime)
                .keys(&[CLOCK])
                .tips(VARIES)
                .docs(
                    "2.2.3",
                    "Returns the number of seconds since a key was last accessed.",
                    "O(1)",
                    "key",
                ),
            CommandSpec::new("refcount", 3, Flags::READONLY, Group::Generic, refcount)
                .keys(&[KEY])
                .tips(VARIES)
                .docs("2.2.3", "Returns the reference count of a value.", "O(1)", "key"),
            CommandSpec::new("help", 2, Flags::LOADING.union(Flags::STALE), Group::Generic, help)
                .docs("6.2.0", "Lists the subcommands and their syntax.", "O(1)", ""),
        ])];

fn unknown(ctx: &mut Ctx<'_>) -> Result {
    Err(outcome::unknown_subcommand("object", ctx.args[1]))
}

/// Looks up the key at argument 2. Replies with null if it is absent.
fn find_or_reply_null(ctx: &mut Ctx<'_>) -> Option<EntryRef> {
    let key = ctx.key(2);
    let entry_ref = ctx.data.probe(key);
    if entry_ref.is_none() {
        ctx.reply.null();
    }
    entry_ref
}

fn encoding(ctx: &mut Ctx<'_>) -> Result {
    let Some(entry_ref) = find_or_reply_null(ctx) else { return Ok(()) };
    let db = ctx.data.db_of(ctx.key(2));
    let name = encoding_name(&db.hot(&db.entry(entry_ref)), ctx.data.env.compat);
    ctx.reply.bulk(name);
    Ok(())
}

/// The name that OBJECT ENCODING reports for a value. For Redis 7.0, every list is a `quicklist`.
pub fn encoding_name(stored: &Stored<'_>, compat: Compat) -> &'static str {
    let mut buffer = TextBuffer::default();
    let stored = stored.readable(&mut buffer);
    match stored {
        Stored::Inline(Kind::List, _) | Stored::Object(Value::List(_))
            if compat == Compat::Redis70 =>
        {
            "quicklist"
        }
        Stored::Inline(Kind::Int, _) => "int",
        Stored::Inline(Kind::Bytes, bytes) if bytes.len() <= EMBSTR_MAX => "embstr",
        Stored::Object(Value::Stream(_)) => "stream",
        Stored::Object(Value::Module(value)) => value.module_type().encoding,
        _ if compat == Compat::Redis8
            && matches!(
                stored.hash().or_else(|| stored.set()?.ttls()),
                Some(HashRef::PackedEx(_, Named::Small))
            ) =>
        {
            "listpackex"
        }
        _ => {
            let list = || stored.list().map(ListRef::encoding);
            let hash = || stored.hash().map(HashRef::encoding);
            let set = || stored.set().map(SetRef::encoding);
            let zset = || stored.zset().map(|zset| zset.encoding().name());
            list().or_else(hash).or_else(set).or_else(zset).unwrap_or("raw")
        }
    }
}

/// The bytes of a value in an RDB file, for DEBUG OBJECT. O(size of the value).
pub fn serialized_length(stored: &Stored<'_>, compress: bool) -> usize {
    /// A DUMP payload also has the type, a version and a checksum.
    const ENVELOPE: usize = 1 + 2 + 8;

    let dialect = ochre_rdb::Dialect::REDIS_8.compress(compress);
    ochre_rdb::dump(crate::dump::value_ref(stored, &mut TextBuffer::default()), &dialect).len()
        - ENVELOPE
}

fn freq(ctx: &mut Ctx<'_>) -> Result {
    const NOT_LFU: ReplyError = ReplyError::fixed(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note \
         that when switching between policies at runtime LRU and LFU data will take some time to \
         adjust.",
    );
    let Some(entry_ref) = find_or_reply_null(ctx) else { return Ok(()) };
    let clock = ctx.data.env.clock;
    if !clock.lfu {
        return Err(NOT_LFU);
    }
    let access = ctx.data.db_of(ctx.key(2)).entry(entry_ref).access;
    ctx.reply.integer(i64::from(clock.frequency(access)));
    Ok(())
}

fn idletime(ctx: &mut Ctx<'_>) -> Result {
    const LFU: ReplyError = ReplyError::fixed(
        "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when \
         switching between policies at runtime LRU and LFU data will take some time to adjust.",
    );
    let Some(entry_ref) = find_or_reply_null(ctx) else { return Ok(()) };
    let clock = ctx.data.env.clock;
    if clock.lfu {
        return Err(LFU);
    }
    let access = ctx.data.db_of(ctx.key(2)).entry(entry_ref).access;
    ctx.reply.integer(i64::from(clock.idle_seconds(access)));
    Ok(())
}

/// Implements OBJECT REFCOUNT. Each value belongs to one key, but small integers are reported as
/// shared, as in Redis and Valkey.
fn refcount(ctx: &mut Ctx<'_>) -> Result {
    const SHARED: std::ops::Range<i64> = 0..10_000;
    let Some(entry_ref) = find_or_reply_null(ctx) else { return Ok(()) };
    let text = ctx.data.text_at(ctx.key(2), entry_ref);
    let shared = matches!(text, Ok(Text::Int(n)) if SHARED.contains(&n));
    ctx.reply.integer(if shared { i64::from(i32::MAX) } else { 1 });
    Ok(())
}

fn help(ctx: &mut Ctx<'_>) -> Result {
    const LINES: &[&str] = &[
        "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "ENCODING <key>",
        "    Name the encoding in which the value under <key> is stored.",
        "FREQ <key>",
        "    Give the access frequency of <key>, on a logarithmic scale. It is kept",
        "    under the LFU policies only.",
        "IDLETIME <key>",
        "    Give the seconds since <key> was last accessed. They are kept under all",
        "    policies but LFU.",
        "REFCOUNT <key>",
        "    Give the number of references to the value under <key>.",
        "HELP",
        "    Print this help.",
    ];
    ctx.reply.array(LINES.len());
    for line in LINES {
        ctx.reply.status(line);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;
    use ochre_resp::Protocol;

    #[test]
    fn object_reports_the_encodings_of_strings_and_sorted_sets() {
        let mut bench = Bench::new();
        let short = "x".repeat(44);
        let long = "x".repeat(45);
        for (value, name) in [("12", "int"), (&*short, "embstr"), (&*long, "raw")] {
            bench.run(&format!("SET k {value}"));
            let reply = format!("${}|{name}|", name.len());
            assert_eq!(bench.run("OBJECT ENCODING k"), reply);
        }
        bench.run_args(&[b"SET", b"k", &[b'x'; 5000]]);
        assert_eq!(bench.run("OBJECT ENCODING k"), "$3|raw|");
        bench.run("ZADD z 1 a");
        assert_eq!(bench.run("OBJECT ENCODING z"), "$8|listpack|");
        bench.run(&format!("ZADD z 2 {}", "m".repeat(65)));
        assert_eq!(bench.run("OBJECT ENCODING z"), "$8|skiplist|");
    }

    #[test]
    fn object_subcommands_report_metadata_or_an_error() {
        let mut bench = Bench::new();
        bench.run("SET k v");
        assert_eq!(bench.run("OBJECT REFCOUNT k"), ":1|");
        assert_eq!(bench.run("OBJECT IDLETIME k"), ":0|");
        assert!(bench.run("OBJECT FREQ k").starts_with("-ERR An LFU maxmemory policy is not"));
        for word in ["ENCODING", "FREQ", "IDLETIME", "REFCOUNT"] {
            bench.protocol = Protocol::Resp2;
            assert_eq!(bench.run(&format!("OBJECT {word} none")), "$-1|");
            bench.protocol = Protocol::Resp3;
            assert_eq!(bench.run(&format!("OBJECT {word} none")), "_|");
        }
        assert!(bench.run("OBJECT HELP").starts_with("*13|+OBJECT <subcommand>"));
        bench.lfu = true;
        bench.run("SET new v");
        assert_eq!(bench.run("OBJECT FREQ new"), ":5|");
        assert!(bench.run("OBJECT IDLETIME k").starts_with("-ERR An LFU maxmemory policy is sel"));
    }
}
