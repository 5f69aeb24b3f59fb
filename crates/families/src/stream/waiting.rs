//! Helpers for the engine to serve blocked stream readers after a key changes.
//!
//! A blocked XREAD or XREADGROUP has one ID per key, so it is narrowed to the keys that may have
//! changed. Reading removes no entries, so one change may serve any number of waiters. [`is_ready`]
//! predicts whether the command would reply, with entries or with an error for a deleted group.

use ochre_command::{Data, Key};
use ochre_types::value::Type;

use super::read::Request;
use super::{id, peek};

/// Restricts a blocked command to the keys that satisfy `chosen`; `None` if there are none.
pub fn narrow<'a>(args: &[&'a [u8]], chosen: impl Fn(&[u8]) -> bool) -> Option<Vec<&'a [u8]>> {
    // Skip the group and consumer names, which may look like keywords.
    let from = if args.first()?.eq_ignore_ascii_case(b"XREADGROUP") { 4 } else { 1 };
    let keys = from + args.get(from..)?.iter().position(|word| *word == b"STREAMS")? + 1;
    let count = (args.len() - keys) / 2;
    let names = &args[keys..keys + count];
    let ids = &args[keys + count..];
    let of_chosen = |words: &[&'a [u8]]| -> Vec<&'a [u8]> {
        let words = words.iter().zip(names).filter(|(_, name)| chosen(name));
        words.map(|(word, _)| *word).collect()
    };
    let narrowed = [&args[..keys], &of_chosen(names), &of_chosen(ids)].concat();
    (narrowed.len() > keys).then_some(narrowed)
}

/// Whether a command built by [`narrow`] would reply now instead of blocking.
pub fn is_ready(data: &mut Data<'_>, key: Key<'_>, args: &[&[u8]]) -> bool {
    let is_group = args.first().is_some_and(|name| name.eq_ignore_ascii_case(b"XREADGROUP"));
    let Ok(request) = Request::parse(args, is_group) else { return false };
    let now_ms = data.env.now.unix_ms.as_millis();
    // No door is open for this key, so a value of another type may be cold.
    if data.find(key).is_some_and(|found| data.type_at(key, found) != Type::Stream) {
        return request.group.is_some();
    }

    let stream = peek(data, key);
    let Some((group, _)) = request.group else {
        let Ok(Some(stream)) = stream else { return false };
        let Some(first_id) = request.ids.first() else { return false };
        let Ok(after) = id(first_id, 0) else { return false };
        return stream.last().is_some_and(|last| last.id > after);
    };
    // A deleted key, like a wrong type, ends the wait, with an error.
    let Ok(Some(stream)) = stream else { return true };
    let Some(group) = stream.group(group) else { return true };
    let due = request.claim_ms.is_some_and(|ms| group.has_due(now_ms - ms));
    due || stream.last().is_some_and(|last| last.id > group.last_id)
}

#[cfg(test)]
mod tests {
    use super::narrow;

    fn words(line: &str) -> Vec<&[u8]> {
        line.split(' ').map(str::as_bytes).collect()
    }

    #[test]
    fn a_blocked_read_is_narrowed_to_one_key() {
        let read = words("XREAD COUNT 2 STREAMS a b 1-1 2-2");
        assert_eq!(narrow(&read, |key| key == b"b"), Some(words("XREAD COUNT 2 STREAMS b 2-2")));
        assert_eq!(narrow(&read, |_| true), Some(read.clone()));
        assert_eq!(narrow(&read, |key| key == b"c"), None);
        let group = words("XREADGROUP GROUP STREAMS STREAMS NOACK STREAMS x y > >");
        let cut = words("XREADGROUP GROUP STREAMS STREAMS NOACK STREAMS x >");
        assert_eq!(narrow(&group, |key| key == b"x"), Some(cut));
        assert_eq!(narrow(&words("XREAD"), |_| true), None);
    }
}
