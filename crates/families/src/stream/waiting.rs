//! Helpers for the engine to serve blocked stream readers after a key changes.
//!
//! A waiting XREAD or XREADGROUP names several keys, each with an id of its own, so it is cut down to
//! the keys that may have changed; and it takes nothing away, so a change may serve any number of waiters, or
//! none. [`is_ready`] says beforehand whether running the command would answer: with entries, or with
//! an error because the group it waits for is gone.

use ochre_command::{Data, Key};

use super::read::Request;
use super::{id, peek};

/// A waiting command cut down to those of its keys that are chosen; `None` when it names none of
/// them.
pub fn narrow<'a>(args: &[&'a [u8]], chosen: impl Fn(&[u8]) -> bool) -> Option<Vec<&'a [u8]>> {
    // Behind the names of group and consumer, which may be any words.
    let from = if args.first()?.eq_ignore_ascii_case(b"XREADGROUP") { 4 } else { 1 };
    let keys = from + args.get(from..)?.iter().position(|word| *word == b"STREAMS")? + 1;
    let count = (args.len() - keys) / 2;
    let (names, ids) = (&args[keys..keys + count], &args[keys + count..]);
    let of_chosen = |words: &[&'a [u8]]| -> Vec<&'a [u8]> {
        let words = words.iter().zip(names).filter(|(_, name)| chosen(name));
        words.map(|(word, _)| *word).collect()
    };
    let narrowed = [&args[..keys], &of_chosen(names), &of_chosen(ids)].concat();
    (narrowed.len() > keys).then_some(narrowed)
}

/// Whether a command that [`narrow`] made would answer now.
pub fn is_ready(data: &mut Data<'_>, key: Key<'_>, args: &[&[u8]]) -> bool {
    let is_group = args.first().is_some_and(|name| name.eq_ignore_ascii_case(b"XREADGROUP"));
    let Ok(request) = Request::parse(args, is_group) else { return false };
    let now_ms = data.env.now.unix_ms;
    let stream = peek(data, key);
    let Some((group, _)) = request.group else {
        let (Ok(Some(stream)), Some(Ok(after))) = (stream, request.ids.first().map(|i| id(i, 0)))
        else {
            return false;
        };
        return stream.last().is_some_and(|last| last.id > after);
    };
    // A key that is gone or of another type answers too: with the error that says so.
    let Ok(Some(stream)) = stream else { return true };
    let Some(group) = stream.group(group) else { return true };
    let due = request.claim_ms.is_some_and(|ms| group.has_due(now_ms.saturating_sub(ms)));
    due || stream.last().is_some_and(|last| last.id > group.last_id)
}

#[cfg(test)]
mod tests {
    use super::narrow;

    fn words(line: &str) -> Vec<&[u8]> {
        line.split(' ').map(str::as_bytes).collect()
    }

    #[test]
    fn cut_down_to_one_key() {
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
