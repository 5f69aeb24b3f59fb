//! Moving elements from list to list: LMOVE, RPOPLPUSH, and several at once: LMOVEM. Both lists may be
//! the same one.
//!
//! LMOVEM pops all its elements before it pushes any. At the same end of one list, it therefore
//! reverses a block (OBO) or leaves it unchanged (BULK):
//!
//! ```text
//! source  1 2 3 4          LEFT LEFT   OBO  2 1 ...     pushed one by one, the last lies outermost
//!         COUNT 2          LEFT LEFT   BULK 1 2 ...     the order they had
//! ```
//!
//! LMOVEM is logged as commands that every Redis version supports. Source: documentation of Redis
//! 7.2; of LMOVEM, Redis 8.10. Cost: O(1) for each element.

use ochre_base::token;
use ochre_command::args::{Cursor, int_or};
use ochre_command::data::Class;
use ochre_command::outcome::{self, Result};
use ochre_command::spec::{CommandSpec, Extent, Group, KeySpec};
use ochre_command::{Ctx, Key};
use ochre_types::list::{End, ListRef};
use smallvec::SmallVec;

use super::{
    GROW, INSERTS, TAKES, end, end_word, list_mut, list_view, new_list, pop_command, pop_event,
    push_event,
};
use crate::collection;

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("lmove", 5, GROW, Group::List, lmove)
        .keys(&[KeySpec::one(1, TAKES), KeySpec::one(2, INSERTS)])
        .docs(
            "6.2.0",
            "Pops an element from one list, pushes it to another, and returns it.",
            "O(1)",
            "source destination <LEFT | RIGHT> <LEFT | RIGHT>",
        ),
    CommandSpec::new("rpoplpush", 3, GROW, Group::List, rpoplpush)
        .keys(&[KeySpec::one(1, TAKES), KeySpec::one(2, INSERTS)])
        .docs(
            "1.2.0",
            "Moves the last element of one list to the head of another and returns it.",
            "O(1)",
            "source destination",
        )
        .deprecated("6.2.0", "`LMOVE` with the `RIGHT` and `LEFT` arguments"),
    CommandSpec::new("lmovem", -5, GROW, Group::List, lmovem)
        .keys(&[KeySpec::one(1, TAKES), KeySpec::one(2, INSERTS)])
        .extent(Extent::Whole)
        .docs(
            "8.10.0",
            "Pops multiple elements from one list, pushes them to another, and returns them.",
            "O(N) where N is the number of elements moved.",
            "source destination <LEFT | RIGHT> <LEFT | RIGHT> [<COUNT count | EXACTLY exactly> \
             <OBO | BULK>]",
        ),
];

fn lmove(ctx: &mut Ctx<'_>) -> Result {
    let from = end(ctx.arg(3))?;
    let to = end(ctx.arg(4))?;
    if !move_element(ctx, from, to)? {
        ctx.reply.null();
    }
    Ok(())
}

fn rpoplpush(ctx: &mut Ctx<'_>) -> Result {
    if !move_element(ctx, End::Back, End::Front)? {
        ctx.reply.null();
    }
    Ok(())
}

/// Moves an element from the list at argument 1 to the list at argument 2, and replies with it.
/// Returns false and writes nothing if the source is absent.
pub(super) fn move_element(ctx: &mut Ctx<'_>, from: End, to: End) -> Result<bool> {
    let source = ctx.key(1);
    let target = ctx.key(2);
    let copy_bytes = match ctx.data.peek(source) {
        None => return Ok(false),
        Some(stored) => bytes_at_end(list_view(stored)?, from, 1),
    };
    // A target of the wrong type must fail before the source changes, and so must a lack of memory.
    ctx.data.peek(target).map(list_view).transpose()?;
    token::reserve(copy_bytes)?;

    let same = source.name == target.name;
    let mut element: SmallVec<u8, 128> = SmallVec::new();
    let edited = ctx.data.edit(source, None, |value, limits, _| {
        let list = list_mut(value)?;
        let page = limits.list_page();
        list.pop(page, from, |entry| {
            element.extend_from_slice_copy(entry.text(&mut [0; 20]));
        });
        if same {
            // Pushing in the same edit keeps a one-element list from being deleted.
            list.push(page, to, &element);
        }
        Ok(())
    })?;
    let Some(((), left)) = edited else {
        return Ok(false);
    };
    if !same {
        ctx.data.edit(target, Some(new_list), |value, limits, _| {
            list_mut(value)?.push(limits.list_page(), to, &element);
            Ok(())
        })?;
    }
    // A move counts as one change.
    ctx.data.notify(target, Class::List, push_event(to));
    collection::changed(&mut ctx.data, source, left, 1, Class::List, pop_event(from));
    if element.spilled() {
        ctx.reply.owned_bulk(element.into_vec());
    } else {
        ctx.reply.bulk(&element);
    }
    Ok(true)
}

/// The bytes of the `count` elements at one end of a list, or somewhat more. A move needs as many
/// for its one copy of them, which becomes the reply.
fn bytes_at_end(list: ListRef<'_>, end: End, count: usize) -> usize {
    let elements = match (list, end) {
        // Such a list is small, and finding its last element would take a walk.
        (ListRef::Packed(bytes), _) => return bytes.len(),
        (_, End::Front) => list.range(0, count),
        (_, End::Back) => list.range_rev(list.len() - 1, count),
    };
    elements.map(|entry| entry.text(&mut [0; 20]).len()).sum()
}

/// The options of LMOVEM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Several {
    pub(super) from: End,
    pub(super) to: End,
    pub(super) count: usize,
    /// EXACTLY: move nothing unless `count` elements are available.
    pub(super) exactly: bool,
    /// Whether elements are pushed one by one (OBO) instead of as a block (BULK).
    one_by_one: bool,
}

impl Several {
    /// Parses the list ends at arguments 3 and 4, and the options starting at index `options`.
    pub(super) fn parse(args: &[&[u8]], options: usize) -> Result<Self> {
        let from = end(args[3])?;
        let to = end(args[4])?;
        let mut cursor = Cursor::new(args, options);
        if cursor.left() == 0 {
            return Ok(Self { from, to, count: 1, exactly: false, one_by_one: true });
        }
        let exactly = cursor.take("exactly");
        if !exactly && !cursor.take("count") {
            return Err(outcome::SYNTAX);
        }
        let count = cursor.need()?;
        let one_by_one = cursor.take("obo");
        if (!one_by_one && !cursor.take("bulk")) || cursor.left() > 0 {
            return Err(outcome::SYNTAX);
        }
        let count = usize::try_from(int_or(count, collection::COUNT)?)
            .ok()
            .filter(|count| *count > 0)
            .ok_or(collection::COUNT)?;
        Ok(Self { from, to, count, exactly, one_by_one })
    }

    /// Encodes the options as arguments, with `count`.
    pub(super) fn words(self, count: &[u8]) -> [&[u8]; 3] {
        [
            if self.exactly { b"EXACTLY" } else { b"COUNT" },
            count,
            if self.one_by_one { b"OBO" } else { b"BULK" },
        ]
    }

    /// Whether a list of `len` elements can satisfy the request.
    pub(super) fn fits(self, len: usize) -> bool {
        len > 0 && (!self.exactly || len >= self.count)
    }

    /// Reorders elements from pop order to their final order in the target.
    fn arrange(self, taken: &mut [Vec<u8>]) {
        let turned = if self.one_by_one { self.to == End::Front } else { self.from == End::Back };
        if turned {
            taken.reverse();
        }
    }

    /// The push order that produces `block` in the target.
    fn pushed(self, block: &[Vec<u8>]) -> impl Iterator<Item = &[u8]> {
        let count = block.len();
        (0..count).map(move |at| match self.to {
            End::Back => block[at].as_slice(),
            End::Front => block[count - 1 - at].as_slice(),
        })
    }
}

fn lmovem(ctx: &mut Ctx<'_>) -> Result {
    let several = Several::parse(ctx.args, 5)?;
    if !move_several(ctx, several)? {
        ctx.reply.null_array();
    }
    Ok(())
}

/// Moves elements from the list at argument 1 to the list at argument 2, and replies with them.
/// Returns false and writes nothing if there are too few.
pub(super) fn move_several(ctx: &mut Ctx<'_>, several: Several) -> Result<bool> {
    let source = ctx.key(1);
    let target = ctx.key(2);
    let list = ctx.data.peek(source).map(list_view).transpose()?;
    let Some(list) = list.filter(|list| several.fits(list.len())) else {
        return Ok(false);
    };
    let count = several.count.min(list.len());
    let copy_bytes = bytes_at_end(list, several.from, count);
    // A target of the wrong type must fail before the source changes, and so must a lack of memory.
    ctx.data.peek(target).map(list_view).transpose()?;
    let copies = if ctx.data.env.log.is_on() { 2 } else { 1 };
    token::reserve(copies * (copy_bytes + count * collection::WORD_BYTES))?;

    let block = move_block(ctx, source, target, several, count)?;
    ctx.reply.array(block.len());
    for element in block {
        ctx.reply.owned_bulk(element);
    }
    Ok(true)
}

/// Moves `count` elements, which must exist. Returns them in target order.
fn move_block(
    ctx: &mut Ctx<'_>,
    source: Key<'_>,
    target: Key<'_>,
    several: Several,
    count: usize,
) -> Result<Vec<Vec<u8>>> {
    let same = source.name == target.name;
    let mut block: Vec<Vec<u8>> = Vec::with_capacity(count);
    let edited = ctx.data.edit(source, None, |value, limits, _| {
        let list = list_mut(value)?;
        let page = limits.list_page();
        for _ in 0..count {
            list.pop(page, several.from, |entry| {
                block.push(entry.text(&mut [0; 20]).to_vec());
            });
        }

        several.arrange(&mut block);
        if same {
            for element in several.pushed(&block) {
                list.push(page, several.to, element);
            }
        }
        Ok(())
    })?;
    let Some(((), left)) = edited else {
        return Ok(block);
    };

    if same {
        ctx.data.notify(target, Class::List, push_event(several.to));
    } else {
        ctx.data.edit(target, Some(new_list), |value, limits, _| {
            let list = list_mut(value)?;
            let page = limits.list_page();
            for element in several.pushed(&block) {
                list.push(page, several.to, element);
            }
            Ok(())
        })?;
        ctx.data.changed(target, Class::List, push_event(several.to));
    }

    collection::changed(
        &mut ctx.data,
        source,
        left,
        block.len(),
        Class::List,
        pop_event(several.from),
    );

    if same {
        log_within(ctx, source, several, &block);
    } else {
        log_between(ctx, source, target, several, &block);
    }
    Ok(block)
}

/// Logs a move to another list as a pop and a push.
fn log_between(
    ctx: &mut Ctx<'_>,
    source: Key<'_>,
    target: Key<'_>,
    several: Several,
    block: &[Vec<u8>],
) {
    let count = block.len().to_string();
    ctx.data.effect([pop_command(several.from), source.name, count.as_bytes()].into_iter());
    let push: &[u8] = if several.to == End::Front { b"LPUSH" } else { b"RPUSH" };
    let mut words = vec![push, target.name];
    words.extend(several.pushed(block));
    ctx.data.effect(words.into_iter());
}

/// Logs a move within one list without popping, which could empty it and lose its TTL. A rotation
/// is logged as LMOVEs, an in-place reversal as LSETs, and a no-op not at all.
fn log_within(ctx: &mut Ctx<'_>, key: Key<'_>, several: Several, block: &[Vec<u8>]) {
    if several.from != several.to {
        let from = end_word(several.from);
        let to = end_word(several.to);
        for _ in block {
            ctx.data.effect([b"LMOVE", key.name, key.name, from, to].into_iter());
        }
        return;
    }
    if !several.one_by_one || block.len() < 2 {
        ctx.data.no_effect();
        return;
    }
    for (at, element) in block.iter().enumerate() {
        let at = match several.to {
            End::Front => at.to_string(),
            End::Back => format!("-{}", block.len() - at),
        };
        ctx.data.effect([b"LSET", key.name, at.as_bytes(), element].into_iter());
    }
}

#[cfg(test)]
mod tests {
    use ochre_resp::Protocol;

    use crate::testing::Bench;

    const WRONG: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value|";

    #[test]
    fn an_element_moves_between_lists_and_within_one() {
        for size in [-2, 1] {
            let mut bench = Bench::new();
            bench.limits.list_max_listpack_size = size;
            assert_eq!(bench.run("LMOVE a b LEFT RIGHT"), "$-1|");
            assert_eq!(bench.run("RPOPLPUSH a b"), "$-1|");
            bench.run("RPUSH a 1 2 3");
            assert_eq!(bench.run("LMOVE a b left RIGHT"), "$1|1|");
            assert_eq!(bench.run("LMOVE a b RIGHT LEFT"), "$1|3|");
            assert_eq!(bench.run("LRANGE b 0 -1"), "*2|$1|3|$1|1|");
            assert_eq!(bench.run("RPOPLPUSH a b"), "$1|2|");
            assert_eq!(bench.run("LPUSHX a x"), ":0|");
            assert_eq!(bench.run("LMOVE b b LEFT RIGHT"), "$1|2|");
            assert_eq!(bench.run("LRANGE b 0 -1"), "*3|$1|3|$1|1|$1|2|");
            assert_eq!(bench.run("LMOVE b b LEFT UP"), "-ERR syntax error|");
            bench.run("RPUSH one x");
            assert_eq!(bench.run("RPOPLPUSH one one"), "$1|x|");
            assert_eq!(
                bench.log_text(),
                "SELECT 0; RPUSH a 1 2 3; LMOVE a b left RIGHT; LMOVE a b RIGHT LEFT; \
                 RPOPLPUSH a b; LMOVE b b LEFT RIGHT; RPUSH one x; RPOPLPUSH one one"
            );
        }
    }

    #[test]
    fn types_are_checked_before_anything_moves() {
        let mut bench = Bench::new();
        bench.run("SADD s a");
        bench.run("RPUSH l a");
        assert_eq!(bench.run("LMOVE l s LEFT LEFT"), WRONG);
        assert_eq!(bench.run("RPOPLPUSH s l"), WRONG);
        assert_eq!(bench.run("LMOVE no s LEFT LEFT"), "$-1|");
        assert_eq!(bench.run("LLEN l"), ":1|");
        bench.protocol = Protocol::Resp3;
        assert_eq!(bench.run("RPOPLPUSH no s"), "_|");
    }

    /// The words of an array reply.
    fn words(reply: &str) -> String {
        reply.split('|').skip(2).step_by(2).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn several_elements_move_in_one_command() {
        for (ends, count, order, moved, source, target) in [
            ("LEFT LEFT", "COUNT 2", "OBO", "2 1", "3 4", "2 1 x y"),
            ("LEFT LEFT", "COUNT 2", "BULK", "1 2", "3 4", "1 2 x y"),
            ("LEFT RIGHT", "EXACTLY 2", "OBO", "1 2", "3 4", "x y 1 2"),
            ("LEFT RIGHT", "count 2", "bulk", "1 2", "3 4", "x y 1 2"),
            ("RIGHT LEFT", "COUNT 2", "OBO", "3 4", "1 2", "3 4 x y"),
            ("RIGHT LEFT", "COUNT 2", "BULK", "3 4", "1 2", "3 4 x y"),
            ("RIGHT RIGHT", "exactly 2", "obo", "4 3", "1 2", "x y 4 3"),
            ("RIGHT RIGHT", "COUNT 2", "BULK", "3 4", "1 2", "x y 3 4"),
            ("LEFT LEFT", "", "", "1", "2 3 4", "1 x y"),
            ("RIGHT RIGHT", "COUNT 9", "OBO", "4 3 2 1", "", "x y 4 3 2 1"),
            ("LEFT RIGHT", "EXACTLY 4", "BULK", "1 2 3 4", "", "x y 1 2 3 4"),
        ] {
            for size in [-2, 1] {
                let mut bench = Bench::new();
                bench.limits.list_max_listpack_size = size;
                bench.run("RPUSH a 1 2 3 4");
                bench.run("RPUSH b x y");
                let line = format!("LMOVEM a b {ends} {count} {order}");
                assert_eq!(words(&bench.run(&line)).trim_end(), moved, "{line}");
                assert_eq!(words(&bench.run("LRANGE a 0 -1")).trim_end(), source, "{line}");
                assert_eq!(words(&bench.run("LRANGE b 0 -1")).trim_end(), target, "{line}");
                assert_eq!(bench.run("EXISTS a"), format!(":{}|", u8::from(!source.is_empty())));
                // Replaying the log gives the same result.
                let log = bench.log_text();
                let mut replica = Bench::new();
                for command in
                    log.split("; ").filter(|c| !["MULTI", "EXEC", "SELECT 0"].contains(c))
                {
                    replica.run(command);
                }
                for name in ["a", "b"] {
                    let read = format!("LRANGE {name} 0 -1");
                    assert_eq!(replica.run(&read), bench.run(&read), "{line}: {log}");
                }
            }
        }
    }

    #[test]
    fn several_elements_move_within_one_list() {
        for (rest, moved, list, logged) in [
            ("LEFT LEFT EXACTLY 2 OBO", "b a", "b a c", "MULTI; LSET k 0 b; LSET k 1 a; EXEC"),
            ("RIGHT RIGHT COUNT 2 OBO", "c b", "a c b", "MULTI; LSET k -2 c; LSET k -1 b; EXEC"),
            ("LEFT LEFT COUNT 2 BULK", "a b", "a b c", ""),
            ("RIGHT RIGHT COUNT 9 BULK", "a b c", "a b c", ""),
            ("LEFT LEFT", "a", "a b c", ""),
            ("RIGHT LEFT COUNT 1 BULK", "c", "c a b", "LMOVE k k RIGHT LEFT"),
            (
                "LEFT RIGHT COUNT 2 OBO",
                "a b",
                "c a b",
                "MULTI; LMOVE k k LEFT RIGHT; LMOVE k k LEFT RIGHT; EXEC",
            ),
        ] {
            let mut bench = Bench::new();
            bench.run("RPUSH k a b c");
            bench.run("PEXPIREAT k 1700000009000");
            assert_eq!(
                words(&bench.run(&format!("LMOVEM k k {rest}"))).trim_end(),
                moved,
                "{rest}"
            );
            assert_eq!(words(&bench.run("LRANGE k 0 -1")).trim_end(), list, "{rest}");
            assert_eq!(bench.run("TTL k"), ":9|");
            let before = "SELECT 0; RPUSH k a b c; PEXPIREAT k 1700000009000";
            let log = bench.log_text();
            assert_eq!(
                log.strip_prefix(before).unwrap().trim_start_matches("; "),
                logged,
                "{rest}"
            );
        }
    }

    #[test]
    fn a_bulk_move_checks_its_arguments_and_the_source_length() {
        let mut bench = Bench::new();
        bench.run("RPUSH l 1 2");
        bench.run("SADD s a");
        let count = "-ERR count should be greater than 0|";
        let syntax = "-ERR syntax error|";
        for (line, reply) in [
            ("LMOVEM no l LEFT LEFT", "*-1|"),
            ("LMOVEM no l LEFT LEFT COUNT 2 OBO", "*-1|"),
            ("LMOVEM no l LEFT LEFT EXACTLY 2 OBO", "*-1|"),
            ("LMOVEM l m LEFT LEFT EXACTLY 3 BULK", "*-1|"),
            ("LMOVEM s l LEFT LEFT", WRONG),
            ("LMOVEM l s LEFT LEFT COUNT 2 OBO", WRONG),
            ("LMOVEM l m LEFT UP", syntax),
            ("LMOVEM l m LEFT LEFT COUNT 2", syntax),
            ("LMOVEM l m LEFT LEFT COUNT", syntax),
            ("LMOVEM l m LEFT LEFT OBO", syntax),
            ("LMOVEM l m LEFT LEFT COUNT 2 foo", syntax),
            ("LMOVEM l m LEFT LEFT COUNT 2 OBO BULK", syntax),
            ("LMOVEM l m LEFT LEFT COUNT 0 OBO", count),
            ("LMOVEM l m LEFT LEFT EXACTLY -1 OBO", count),
            ("LMOVEM l m LEFT LEFT COUNT x OBO", count),
        ] {
            assert_eq!(bench.run(line), reply, "{line}");
        }
        assert_eq!(bench.log_text(), "SELECT 0; RPUSH l 1 2; SADD s a");
        bench.protocol = Protocol::Resp3;
        assert_eq!(bench.run("LMOVEM l m LEFT LEFT EXACTLY 3 BULK"), "_|");
    }
}
