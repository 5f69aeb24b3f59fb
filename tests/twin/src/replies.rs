//! Counts the replies and the errors in a stream of RESP2 or RESP3, and keeps none of their data.
//!
//! The counter skips the bytes of a string, so its cost depends only on the number of elements.

use std::collections::BTreeMap;

use super::clients::NO_MEMORY;

/// The number of errors of each kind.
pub(super) type Errors = BTreeMap<String, u64>;

/// The position in one connection's replies.
#[derive(Debug, Default)]
pub(super) struct Replies {
    /// The beginning of a line whose end has not arrived.
    line: Vec<u8>,
    /// The bytes of a string, with its line end, that have not arrived.
    skip_bytes: usize,
    /// The elements that the current reply still lacks, at all depths.
    missing: u64,
    is_push: bool,
}

impl Replies {
    /// Reads further bytes. Returns the number of replies that end in them, without the pushes.
    pub(super) fn count(&mut self, bytes: &[u8], errors: &mut Errors) -> u64 {
        let mut replies = 0;
        let mut at = 0;
        while at < bytes.len() {
            if self.skip_bytes > 0 {
                let skipped = self.skip_bytes.min(bytes.len() - at);
                self.skip_bytes -= skipped;
                at += skipped;
            } else {
                let start = at;
                while at < bytes.len() && bytes[at] != b'\n' {
                    at += 1;
                }
                if at == bytes.len() {
                    self.line.extend_from_slice(&bytes[start..]);
                    break;
                }

                at += 1;
                if self.line.is_empty() {
                    self.begin_element(&bytes[start..at], errors);
                } else {
                    let line = [&std::mem::take(&mut self.line), &bytes[start..at]].concat();
                    self.begin_element(&line, errors);
                }
            }
            if self.skip_bytes == 0 && self.missing == 0 && !self.is_push {
                replies += 1;
            }
        }
        replies
    }

    fn begin_element(&mut self, line: &[u8], errors: &mut Errors) {
        if self.missing == 0 {
            self.is_push = line[0] == b'>';
        } else {
            self.missing -= 1;
        }

        match line[0] {
            b'$' | b'=' if line[1] != b'-' => self.skip_bytes = length(line) as usize + 2,
            b'*' | b'~' | b'>' => self.missing += length(line),
            b'%' => self.missing += 2 * length(line),
            b'-' => {
                if let Some(kind) = kind_of(&String::from_utf8_lossy(&line[1..])) {
                    *errors.entry(kind).or_default() += 1;
                }
            }
            _ => {}
        }
    }
}

/// The number after the type of a line; 0 for a null.
fn length(line: &[u8]) -> u64 {
    let mut number = 0;
    let mut at = 1;
    while let digit @ b'0'..=b'9' = line[at] {
        number = number * 10 + (digit - b'0') as u64;
        at += 1;
    }
    number
}

/// The kind of an error: its code, and after `ERR` also its first words.
///
/// Returns `None` for an error that only follows from another one, or from a missing key, because
/// two servers never evict the same keys.
fn kind_of(error: &str) -> Option<String> {
    let error = error.strip_prefix("EXECABORT Transaction discarded because of: ").unwrap_or(error);
    // As a reason, an error has lost its code.
    let error = if error.starts_with("not enough memory") { NO_MEMORY } else { error };
    let harmless = ["EXECABORT", "NOGROUP", "ERR no such key"];
    if harmless.iter().any(|start| error.starts_with(start)) {
        return None;
    }
    let words = if error.starts_with("ERR ") { 4 } else { 1 };
    Some(Vec::from_iter(error.split_whitespace().take(words)).join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_counted_wherever_the_reads_end() {
        let stream = b"+OK\r\n$-1\r\n*-1\r\n$4\r\n-\r\n*\r\n>2\r\n$1\r\na\r\n:1\r\n\
            *2\r\n%1\r\n+a\r\n*0\r\n-OOM no room\r\n-NOGROUP gone\r\n-ERR not enough memory for it\r\n";
        for size in 1..=stream.len() {
            let mut replies = Replies::default();
            let mut errors = Errors::new();
            let count: u64 = stream.chunks(size).map(|it| replies.count(it, &mut errors)).sum();

            assert_eq!(count, 7, "reads of {size} bytes");
            assert_eq!(Vec::from_iter(errors.keys()), ["ERR not enough memory", "OOM"]);
        }
    }
}
