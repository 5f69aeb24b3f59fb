//! Finding a command's keys from its specifications: for locks, routing, ACL and COMMAND GETKEYS.

use crate::args::is;
use crate::spec::{Begin, CommandSpec, Find, FoundKeys, KeyFlags, KeySpec};
use ochre_base::num::parse_i64;

/// Calls `visit` with the position and the flags of each key, in order of the specifications.
/// Arguments that do not fit a specification (a count that is not a valid number, say) yield no key
/// from it; the handler will refuse them. Returns false in that case.
#[inline]
pub fn each_key(
    spec: &CommandSpec,
    args: &[&[u8]],
    mut visit: impl FnMut(usize, KeyFlags),
) -> bool {
    if let Some(find) = spec.find_keys
        && spec.accepts(args.len())
    {
        let FoundKeys { indices, flags, destination } = find(args);
        for at in indices {
            visit(at, flags);
        }
        if let Some(at) = destination {
            visit(at, KeyFlags::REPLACES);
        }
        return true;
    }
    let mut sound = true;
    for keys in spec.keys {
        sound &= each_of(keys, args, &mut visit);
    }
    sound
}

/// The patterns through which a command reads keys that it does not name, each with its option:
/// SORT's `"BY"` and `"GET"`. A BY without `*` reads nothing, and is left out.
pub fn patterns<'a>(spec: &CommandSpec, args: &[&'a [u8]]) -> Vec<(&'static str, &'a [u8])> {
    let mut found = Vec::new();
    if !spec.keys.iter().any(|keys| keys.flags.contains(KeyFlags::PATTERN)) {
        return found;
    }
    let mut rest = args.get(2..).unwrap_or_default();
    while let [word, operand, ..] = *rest {
        if is(word, "by") && operand.contains(&b'*') {
            found.push(("BY", operand));
        } else if is(word, "get") {
            found.push(("GET", operand));
        }
        let has_operand = is(word, "by") || is(word, "get") || is(word, "store");
        let words = if is(word, "limit") { 3 } else { 1 + usize::from(has_operand) };
        rest = rest.get(words..).unwrap_or_default();
    }
    found
}

#[inline]
fn each_of(keys: &KeySpec, args: &[&[u8]], visit: &mut impl FnMut(usize, KeyFlags)) -> bool {
    let count = args.len() as i64;
    let start = match keys.begin {
        Begin::Index(index) => i64::from(index),
        Begin::Keyword(word, from) => match keyword(word, from, args) {
            Some(at) => at,
            // The keyword is optional, so its absence is no error.
            None => return true,
        },
    };
    if start >= count {
        return false;
    }

    // Without a star, no pattern names a key.
    if keys.flags.contains(KeyFlags::PATTERN) && !args[2..].iter().any(|arg| arg.contains(&b'*')) {
        return true;
    }

    let (first, last, step) = match keys.find {
        Find::Range { last, step, limit } => {
            let last = i64::from(last);
            let last = if last >= 0 {
                start + last
            } else if limit <= 1 {
                count + last
            } else {
                start + (count - start) / i64::from(limit) + last
            };
            (start, last, i64::from(step))
        }
        Find::Count { count: at, first, step } => {
            let Some(number) = args.get((start + i64::from(at)) as usize) else {
                return false;
            };
            let Some(number) = parse_i64(number) else {
                return false;
            };

            let first = start + i64::from(first);
            let step = i64::from(step);
            // The count comes from the client, so the arithmetic is checked.
            let Some(last) = number.checked_sub(1).and_then(|n| n.checked_mul(step)) else {
                return false;
            };
            let Some(last) = first.checked_add(last) else {
                return false;
            };
            if number < 0 || last >= count {
                return false;
            }
            (first, last, step)
        }
    };

    if last >= count {
        return false;
    }

    let mut at = first;
    while at <= last {
        visit(at as usize, keys.flags);
        at += step;
    }
    true
}

fn keyword(word: &str, from: i32, args: &[&[u8]]) -> Option<i64> {
    let matches = |at: &usize| args[*at].eq_ignore_ascii_case(word.as_bytes());
    let found = if word == "STREAMS" {
        // A group or a consumer may have this name too.
        let is_group =
            |at: usize| args.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(b"group"));
        let options =
            std::iter::successors(Some(1), |&at| Some(at + if is_group(at) { 3 } else { 1 }));
        options.take_while(|at| *at < args.len()).find(matches)
    } else if from >= 0 {
        (from as usize..args.len()).find(matches)
    } else {
        let last = args.len().checked_sub(from.unsigned_abs() as usize)?;
        (1..=last).rev().find(matches)
    };
    found.map(|at| at as i64 + 1)
}
