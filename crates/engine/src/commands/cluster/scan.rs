//! CLUSTERSCAN: SCAN over all nodes of a cluster, with one cursor that tells where to continue.
//!
//! A cursor is `<node>-{tag}-<place>`. Clients send it where they would send a key with that tag,
//! so that it reaches the node of the slot. `place` holds the slot in its low 14 bits, and the next
//! hash to scan in the higher bits. Another process hashes differently: a cursor of another node,
//! or of this one before a restart, restarts its slot.
//!
//! A key that exists throughout the scan is returned once: its hash is constant, and each hash
//! belongs to one step.
//!
//! Source: behaviour of Valkey 9.1.2 and its documentation of the command.

use std::ops::Range;
use std::sync::OnceLock;

use ochre_base::glob::{Case, matches};
use ochre_base::hash::hash;
use ochre_base::slot::{SLOTS, slot_of, slot_of_pattern};
use ochre_command::args::{Cursor, int, is};
use ochre_command::outcome::SYNTAX;
use ochre_command::{ReplyError, Result};
use ochre_types::value::Type;

use super::{count_all, parse_slot, visit_slot};
use crate::cluster::DISABLED;
use crate::context::Context;
use crate::request::watch::bounded_pattern;
use crate::state::registry::Row;

const BAD_CURSOR: ReplyError = ReplyError::fixed("ERR Invalid cursor");
const SLOT_BITS: u32 = 14;

/// The parsed options of CLUSTERSCAN.
struct Query<'a> {
    pattern: Option<&'a [u8]>,
    count: usize,
    kind: Option<&'a [u8]>,
    slot: Option<u16>,
}

impl<'a> Query<'a> {
    fn parse(args: &'a [&'a [u8]]) -> Result<Self> {
        let mut query = Self { pattern: None, count: 10, kind: None, slot: None };
        let mut options = Cursor::new(args, 2);

        while let Some(word) = options.take_next() {
            let value = options.need()?;
            if is(word, "match") {
                query.pattern = Some(bounded_pattern(value)?);
            } else if is(word, "count") {
                let count = int(value)?;
                query.count = usize::try_from(count).ok().filter(|n| *n > 0).ok_or(SYNTAX)?;
            } else if is(word, "type") {
                if !is_type(value) {
                    let name = String::from_utf8_lossy(value);
                    return Err(ReplyError::new(format!("ERR unknown type name '{name}'")));
                }
                query.kind = Some(value);
            } else if is(word, "slot") && query.slot.is_some() {
                return Err(ReplyError::fixed("ERR SLOT option can only be specified once"));
            } else if is(word, "slot") {
                let slot = parse_slot(value);
                let bad = ReplyError::fixed("ERR Invalid or out of range slot");
                query.slot = Some(slot.ok_or(bad)?);
            } else {
                return Err(SYNTAX);
            }
        }
        Ok(query)
    }

    /// The slots that can hold matching keys: all, one or none.
    fn slots(&self) -> Range<u16> {
        let limits = [self.slot, self.pattern.and_then(slot_of_pattern)].into_iter().flatten();
        limits.fold(0..SLOTS as u16, |all, slot| all.start.max(slot)..all.end.min(slot + 1))
    }
}

fn is_type(name: &[u8]) -> bool {
    use Type::{Hash, List, Set, Stream, String, Zset};
    [String, List, Set, Zset, Hash, Stream].iter().any(|kind| is(name, kind.name()))
}

/// The shortest hash tag of a slot, as in Redis and Valkey. Digits sort first, then lower case,
/// then upper case.
fn tag(slot: u16) -> &'static str {
    const SIGNS: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    static TAGS: OnceLock<Vec<String>> = OnceLock::new();
    let tags = TAGS.get_or_init(|| {
        let mut tags = vec![String::new(); SLOTS];
        let mut texts = vec![String::new()];
        // Three characters are enough for every slot.
        for _ in 0..3 {
            let longer = |text: &String| {
                let text = text.clone();
                SIGNS.iter().map(move |sign| format!("{text}{}", char::from(*sign)))
            };
            texts = texts.iter().flat_map(longer).collect();
            for text in &texts {
                let tag = &mut tags[usize::from(slot_of(text.as_bytes()))];
                if tag.is_empty() {
                    tag.clone_from(text);
                }
            }
        }
        tags
    });
    &tags[usize::from(slot)]
}

/// This process's id in cursors, which identifies its hash function.
fn own_name() -> String {
    format!("{:06x}", hash(b"cursor") >> 40)
}

/// Returns the cursor for the start of `slot`, or `0` if no slot remains.
fn begin(slot: Option<u16>) -> String {
    slot.map_or_else(|| "0".to_owned(), |slot| format!("0-{{{}}}-0", tag(slot)))
}

/// Parses a cursor into its slot and the first hash to scan.
fn parse(cursor: &[u8], name: &str) -> Option<(u16, u32)> {
    let text = std::str::from_utf8(cursor).ok()?;
    let (node, rest) = text.split_once('-')?;
    let (_, place) = rest.rsplit_once('-')?;
    let place: u64 = place.parse().ok()?;
    let slot = slot_of(cursor);
    let is_ours = node == name && place & (SLOTS as u64 - 1) == u64::from(slot);
    let next = u32::try_from(place >> SLOT_BITS).ok().filter(|_| is_ours);
    Some((slot, next.unwrap_or(0)))
}

pub(super) fn clusterscan(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let Some(handle) = cx.engine.cluster.handle() else { return Err(DISABLED) };
    let own = &own_name();
    let query = Query::parse(args)?;
    let slots = query.slots();

    if args[1] == b"0" {
        answer(cx, &begin(slots.min()), &[]);
        return Ok(());
    }

    let (first, mut next) = parse(args[1], own).ok_or(BAD_CURSOR)?;
    if query.slot.is_some_and(|slot| slot != first) {
        return Err(ReplyError::fixed("ERR Cursor slot mismatch with SLOT argument"));
    }

    let view = handle.view();
    let mut names = Vec::new();
    let mut seen = 0;
    for slot in first.max(slots.start)..slots.end {
        let is_here = view.is_mine(slot) || view.is_my_primarys(slot);
        let is_enough = seen >= query.count && count_all(cx, slot) > 0;
        if slot != first && (!is_here || is_enough || first < slots.start) {
            answer(cx, &begin(Some(slot)), &names);
            return Ok(());
        }

        while seen < query.count {
            let Some(after) = step(cx, slot, next, &query, &mut seen, &mut names) else { break };
            next = after;
            if seen >= query.count {
                let place = u64::from(next) << SLOT_BITS | u64::from(slot);
                answer(cx, &format!("{own}-{{{}}}-{place}", tag(slot)), &names);
                return Ok(());
            }
        }
        next = 0;
    }

    answer(cx, "0", &names);
    Ok(())
}

/// Scans about the requested number of a slot's keys. Returns the next position, or `None` at the
/// end.
fn step(
    cx: &mut Context<'_>,
    slot: u16,
    from: u32,
    query: &Query<'_>,
    seen: &mut usize,
    names: &mut Vec<Vec<u8>>,
) -> Option<u32> {
    let now = cx.worker.now.unix_ms;
    let mut after = None;
    visit_slot(cx, slot, |db| {
        after = db.scan_slot(slot, from, query.count - *seen, |key| {
            *seen += 1;
            let is_live = key.is_live(now);
            let fits = query.pattern.is_none_or(|p| matches(p, key.name, Case::Sensitive));
            if is_live && fits && query.kind.is_none_or(|wanted| is(wanted, key.kind().name())) {
                names.push(key.name.to_vec());
            }
        });
    });
    after
}

fn answer(cx: &mut Context<'_>, cursor: &str, names: &[Vec<u8>]) {
    let mut reply = cx.reply();
    reply.array(2);
    reply.bulk(cursor);
    reply.array(names.len());
    for name in names {
        reply.bulk(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_tag() {
        for slot in 0..SLOTS as u16 {
            assert_eq!(slot_of(begin(Some(slot)).as_bytes()), slot);
        }
        assert_eq!([tag(0), tag(1), tag(100), tag(16_383)], ["06S", "Qi", "0or", "6ZJ"]);
        assert_eq!(begin(None), "0");
    }

    #[test]
    fn a_cursor_parses_to_its_slot_and_position() {
        let cursor = format!("abcdef-{{{}}}-{}", tag(866), 77 << SLOT_BITS | 866);
        assert_eq!(parse(cursor.as_bytes(), "abcdef"), Some((866, 77)));
        assert_eq!(parse(cursor.as_bytes(), "other1"), Some((866, 0)), "of another process");
        for bad in ["abc", "0-{06S}", "0-{06S}-x", "-", ""] {
            assert_eq!(parse(bad.as_bytes(), "abcdef"), None, "{bad}");
        }
    }

    #[test]
    fn a_pattern_with_a_fixed_hash_tag_has_one_slot() {
        assert_eq!(slot_of_pattern(b"{abc}*"), Some(slot_of(b"abc")));
        assert_eq!(slot_of_pattern(b"a{k}b"), Some(slot_of(b"k")));
        assert_eq!(slot_of_pattern(b"key"), Some(slot_of(b"key")));
        for several in ["k*", "{k*}x", "k[1]", "*{abc}", "{}*", "{*", "{}a}*"] {
            assert_eq!(slot_of_pattern(several.as_bytes()), None, "{several}");
        }
    }
}
