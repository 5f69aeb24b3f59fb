//! The command logs: the latest commands that were slow, had a large request, or a large reply.

use std::collections::VecDeque;

use crate::events::Who;

/// The limits of a log.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum entries.
    pub entries: usize,
    /// Maximum arguments of an entry; at least 2.
    pub args: usize,
    /// Maximum bytes of an argument.
    pub arg_bytes: usize,
}

/// A logged command that exceeded a duration or size threshold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The entry's sequential ID within its log.
    pub id: u64,
    /// Time at which the command ran, in Unix seconds.
    pub unix_s: i64,
    /// Duration in microseconds for the slow log; size in bytes for the request and reply logs.
    pub value: u64,
    /// The command's arguments, truncated.
    pub args: Vec<Vec<u8>>,
    /// The client and the circumstances.
    pub call: Call,
}

/// The circumstances of a logged command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Call {
    /// The client that sent the command.
    pub who: Who,
    /// The selected database.
    pub db: u16,
    /// The time for which the command waited for a slow command, in microseconds.
    pub waited_us: u64,
    /// The size of the reply in bytes.
    pub reply_bytes: u64,
}

/// A bounded log of slow or large commands, newest first.
#[derive(Debug, Default)]
pub struct CommandLog {
    entries: VecDeque<Entry>,
    next_id: u64,
}

impl CommandLog {
    /// Adds a command, and drops the oldest ones beyond the limit.
    pub fn push(&mut self, unix_s: i64, value: u64, args: &[&[u8]], call: Call, limits: Limits) {
        if limits.entries == 0 {
            return self.entries.clear();
        }
        let entry = Entry { id: self.next_id, unix_s, value, args: shorten(args, limits), call };
        self.next_id += 1;
        self.entries.push_front(entry);
        self.entries.truncate(limits.entries);
    }

    /// The newest `count` entries, newest first.
    pub fn latest(&self, count: usize) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.iter().take(count)
    }

    /// Number of entries in the log.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the log has no entries.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Discards all entries without resetting the ID counter.
    pub fn reset(&mut self) {
        self.entries.clear();
    }
}

fn shorten(args: &[&[u8]], limits: Limits) -> Vec<Vec<u8>> {
    // The note about the omitted arguments takes the last place.
    let kept = if args.len() > limits.args { limits.args - 1 } else { args.len() };
    let mut out: Vec<Vec<u8>> = args[..kept]
        .iter()
        .map(|arg| {
            if arg.len() <= limits.arg_bytes {
                return arg.to_vec();
            }
            let mut short = arg[..limits.arg_bytes].to_vec();
            short.extend_from_slice(
                format!("... ({} more bytes)", arg.len() - limits.arg_bytes).as_bytes(),
            );
            short
        })
        .collect();
    if kept < args.len() {
        out.push(format!("... ({} more arguments)", args.len() - kept).into_bytes());
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_keeps_the_newest_entries_and_truncates_arguments() {
        let mut log = CommandLog::default();
        let long = vec![b'x'; 200];
        let many: Vec<&[u8]> = vec![&long; 40];
        for n in 0..5 {
            log.push(1, n, &many, Call::default(), Limits { entries: 3, args: 32, arg_bytes: 128 });
        }
        let ids: Vec<u64> = log.latest(10).map(|entry| entry.id).collect();
        assert_eq!(ids, [4, 3, 2]);
        let entry = log.latest(1).next().unwrap();
        assert_eq!(entry.args.len(), 32);
        assert!(entry.args[0].ends_with(b"... (72 more bytes)"));
        assert_eq!(entry.args[31], b"... (9 more arguments)");
        log.reset();
        assert!(log.is_empty());
    }
}
