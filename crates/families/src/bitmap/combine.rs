//! Combining strings bit by bit: BITOP.
//!
//! The sources are read in place; the result is a new string under the destination, which may be
//! among the sources.
//!
//! Redis 8.12 puts BITROAROP and BITCONVERT into its stream and its AOF, to make roaring bitmaps. Here a
//! bitmap is always a string, so the first is BITOP, and the second only creates a missing key.

use ochre_base::token;
use ochre_command::args::is;
use ochre_command::data::Class;
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group, KeyFlags, KeySpec};
use ochre_command::{Ctx, Data, Key};
use ochre_keyspace::db::{Text, TextBuffer};
use ochre_types::bitmap::{self, Operation};
use smallvec::SmallVec;

use super::put_raw;

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    combination("bitop").docs(
        "2.6.0",
        "Applies a bitwise operation to strings, and stores the result in a key.",
        "O(N)",
        SYNTAX,
    ),
    combination("bitroarop").docs(
        "8.12.0",
        "The form of BITOP in the stream of Redis.",
        "O(N)",
        SYNTAX,
    ),
    CommandSpec::new("bitconvert", 2, GROWS, Group::Bitmap, bitconvert)
        .keys(&[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE))])
        .docs("8.12.0", "Creates an empty bitmap, for the stream of Redis.", "O(1)", "key"),
];

const GROWS: Flags = Flags::WRITE.union(Flags::DENYOOM);
const SYNTAX: &str = "<AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE> destkey key [key ...]";

const fn combination(name: &'static str) -> CommandSpec {
    const KEYS: &[KeySpec] = &[
        KeySpec::one(2, KeyFlags::REPLACES),
        KeySpec::range(3, -1, 1, KeyFlags::RO.union(KeyFlags::ACCESS)),
    ];
    CommandSpec::new(name, -4, GROWS, Group::Bitmap, bitop).keys(KEYS).extent(Extent::Whole)
}

fn bitconvert(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    if let Some(entry_ref) = ctx.data.find(key) {
        ctx.data.text_at(key, entry_ref)?;
    } else {
        put_raw(&mut ctx.data, key, None, Vec::new(), None);
        ctx.data.changed(key, Class::String, "set");
        ctx.data.effect([b"SET", key.name, b""].iter());
    }
    ctx.reply.ok();
    Ok(())
}

/// The BITOP keywords and their operations.
const OPERATIONS: [(&str, Operation); 8] = [
    ("and", Operation::And),
    ("or", Operation::Or),
    ("xor", Operation::Xor),
    ("not", Operation::Not),
    ("diff", Operation::Diff),
    ("diff1", Operation::Diff1),
    ("andor", Operation::AndOr),
    ("one", Operation::One),
];

fn operation(word: &[u8], sources: usize) -> Result<Operation> {
    let found = OPERATIONS.iter().find(|(name, _)| is(word, name));
    let &(name, operation) = found.ok_or(outcome::SYNTAX)?;
    let needs_two = matches!(operation, Operation::Diff | Operation::Diff1 | Operation::AndOr);
    if operation == Operation::Not && sources != 1 {
        return Err(ReplyError::fixed("ERR BITOP NOT must be called with a single source key."));
    }
    if needs_two && sources < 2 {
        let name = name.to_uppercase();
        return Err(ReplyError::new(format!(
            "ERR BITOP {name} must be called with at least two source keys."
        )));
    }
    Ok(operation)
}

fn bitop(ctx: &mut Ctx<'_>) -> Result {
    let operation = operation(ctx.args[1], ctx.args.len() - 3)?;
    let target = ctx.key(2);
    let sources: SmallVec<Key<'_>, 8> = (3..ctx.args.len()).map(|at| ctx.key(at)).collect();
    for source in &sources {
        ctx.data.lookup_read(*source);
    }

    let result = combine(&ctx.data, operation, &sources)?;
    let len = result.len();

    // Only Redis 8.2 and later know the other operations, so the log gets their result.
    let is_old =
        matches!(operation, Operation::And | Operation::Or | Operation::Xor | Operation::Not);
    if !is_old || ctx.name() != "bitop" {
        if len > 0 {
            token::reserve(if ctx.data.env.log.is_on() { len } else { 0 })?;
            ctx.data.effect([b"SET", target.name, &result].iter());
        } else if ctx.data.find(target).is_some() {
            ctx.data.effect([b"DEL", target.name].iter());
        }
    }

    if len > 0 {
        let entry_ref = ctx.data.find(target);
        let old = ctx.data.overwritten_type(target, entry_ref);
        put_raw(&mut ctx.data, target, entry_ref, result, None);
        ctx.data.announce_overwrite(target, old);
        ctx.data.changed(target, Class::String, "set");
    } else if ctx.data.delete(target) {
        ctx.data.changed(target, Class::Generic, "del");
    }

    ctx.reply.integer(len as i64);
    Ok(())
}

fn combine(data: &Data<'_>, operation: Operation, sources: &[Key<'_>]) -> Result<Vec<u8>> {
    let mut texts: SmallVec<Option<Text<'_>>, 8> = SmallVec::new();
    for source in sources {
        let entry_ref = data.db_of(*source).find(*source);
        texts.push(entry_ref.map(|entry_ref| data.text_at(*source, entry_ref)).transpose()?);
    }
    let mut buffers: SmallVec<_, 8> = texts.iter().map(|_| TextBuffer::default()).collect();
    let mut slices: SmallVec<&[u8], 8> = SmallVec::new();
    for (text, room) in texts.iter().zip(&mut buffers) {
        slices.push(text.map_or(&[][..], |text| text.bytes(room)));
        token::check()?;
    }
    token::reserve(slices.iter().map(|slice| slice.len()).max().unwrap_or(0))?;
    Ok(bitmap::combine(operation, &slices))
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn bitop_stores_the_result_of_each_operation() {
        let mut bench = Bench::new();
        bench.run("MSET a abcd b ab n 12 c aXc");
        for (args, len, result) in [
            ("AND d a b", 4, "ab\0\0"),
            ("or d a b", 4, "abcd"),
            ("XOR d a c", 4, "\0:\0d"),
            ("AND d a none", 4, "\0\0\0\0"),
            ("OR d n none", 2, "12"),
            ("DIFF d a b", 4, "\0\0cd"),
            ("DIFF1 d b a", 4, "\0\0cd"),
            ("ANDOR d a b none", 4, "ab\0\0"),
            ("ONE d a b c", 4, "\0\u{18}\0d"),
            ("ONE d a", 4, "abcd"),
        ] {
            assert_eq!(bench.run(&format!("BITOP {args}")), format!(":{len}|"), "{args}");
            assert_eq!(bench.run("GET d"), format!("${len}|{result}|"), "{args}");
        }
        assert_eq!(bench.run("OBJECT ENCODING d"), "$3|raw|");
        assert_eq!(bench.run("BITOP NOT a a"), ":4|");
        assert_eq!(bench.run("BITOP NOT a a"), ":4|");
        assert_eq!(bench.run("GET a"), "$4|abcd|");
    }

    #[test]
    fn an_empty_result_deletes_the_destination() {
        let mut bench = Bench::new();
        bench.run("SET d x EX 100");
        assert_eq!(bench.run("BITOP AND d none none"), ":0|");
        assert_eq!(bench.run("EXISTS d"), ":0|");
        assert_eq!(bench.run("BITOP AND d none none"), ":0|");
        bench.run("RPUSH d x");
        bench.run("SET s a");
        assert_eq!(bench.run("BITOP OR d s"), ":1|");
        assert_eq!(bench.run("GET d"), "$1|a|");
        bench.run("EXPIRE d 100");
        bench.run("BITOP OR d s");
        assert_eq!(bench.run("TTL d"), ":-1|");
    }

    #[test]
    fn wrong_types_and_bad_arguments_are_refused() {
        let mut bench = Bench::new();
        bench.run("RPUSH l a");
        assert_eq!(bench.run("BITOP foo d a"), "-ERR syntax error|");
        assert_eq!(
            bench.run("BITOP NOT d a b"),
            "-ERR BITOP NOT must be called with a single source key.|"
        );
        assert_eq!(
            bench.run("BITOP diff1 d a"),
            "-ERR BITOP DIFF1 must be called with at least two source keys.|"
        );
        assert!(bench.run("BITOP OR d a l").starts_with("-WRONGTYPE"));
    }
}
