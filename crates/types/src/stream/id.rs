//! Stream entry IDs: a time in milliseconds and a sequence number.
//!
//! The text form is `ms-seq`, in unsigned decimal. IDs are ordered by `ms`, then by `seq`. Source:
//! Redis 7.2, "Streams", entry IDs.

/// An entry's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Hash)]
pub struct StreamId {
    /// Unix time in milliseconds, unless the client supplied its own ID.
    pub ms: u64,
    /// Sequence number within the millisecond.
    pub seq: u64,
}

/// Buffer for the text of any ID.
pub type IdText = [u8; 41];

impl StreamId {
    /// The lowest id, which no entry has.
    pub const MIN: Self = Self { ms: 0, seq: 0 };
    /// The highest id.
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    /// The id `ms-seq`.
    pub const fn new(ms: u64, seq: u64) -> Self {
        Self { ms, seq }
    }

    /// The id that follows; `None` after the highest.
    pub const fn next(self) -> Option<Self> {
        match (self.seq.checked_add(1), self.ms.checked_add(1)) {
            (Some(seq), _) => Some(Self { ms: self.ms, seq }),
            (None, Some(ms)) => Some(Self { ms, seq: 0 }),
            (None, None) => None,
        }
    }

    /// The id before; `None` before the lowest.
    pub const fn previous(self) -> Option<Self> {
        match (self.seq.checked_sub(1), self.ms.checked_sub(1)) {
            (Some(seq), _) => Some(Self { ms: self.ms, seq }),
            (None, Some(ms)) => Some(Self { ms, seq: u64::MAX }),
            (None, None) => None,
        }
    }

    /// Parses `ms-seq` or `ms`. The sequence number defaults to `missing_seq`.
    pub fn parse(text: &[u8], missing_seq: u64) -> Option<Self> {
        match text.iter().position(|&byte| byte == b'-') {
            Some(dash) => {
                let ms = &text[..dash];
                let seq = &text[dash + 1..];
                Some(Self { ms: number(ms)?, seq: number(seq)? })
            }
            None => Some(Self { ms: number(text)?, seq: missing_seq }),
        }
    }

    /// The id as text.
    pub fn text(self, buffer: &mut IdText) -> &[u8] {
        let mut at = buffer.len();
        at = digits_before(buffer, at, self.seq);
        at -= 1;
        buffer[at] = b'-';
        at = digits_before(buffer, at, self.ms);
        &buffer[at..]
    }

    /// Formats the ID into a new vector.
    pub fn to_vec(self) -> Vec<u8> {
        self.text(&mut [0; 41]).to_vec()
    }
}

/// Parses a decimal number; a plus sign and leading zeros are allowed, as in Redis and Valkey.
fn number(text: &[u8]) -> Option<u64> {
    let text = text.strip_prefix(b"+").unwrap_or(text);
    if text.is_empty() || text.len() > 100 {
        return None;
    }
    text.iter().try_fold(0_u64, |n, byte| {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        n.checked_mul(10)?.checked_add(u64::from(digit))
    })
}

/// Writes `n` as up to 20 digits that end at offset `at`. Returns their starting offset.
fn digits_before(buffer: &mut IdText, mut at: usize, mut n: u64) -> usize {
    loop {
        at -= 1;
        buffer[at] = b'0' + (n % 10) as u8;
        n /= 10;
        if n == 0 {
            return at;
        }
    }
}

impl std::fmt::Display for StreamId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_round_trip_as_text_and_step_to_their_neighbours() {
        for id in [StreamId::MIN, StreamId::MAX, StreamId::new(5, 0), StreamId::new(0, u64::MAX)] {
            assert_eq!(id.to_vec(), id.to_string().into_bytes());
            assert_eq!(StreamId::parse(&id.to_vec(), 9), Some(id));
            assert_eq!(id.next().and_then(StreamId::previous), id.next().map(|_| id));
        }
        assert_eq!(StreamId::parse(b"7", 9), Some(StreamId::new(7, 9)));
        for bad in ["", "-", "1-", "-1", "1-2-3", "x", "1-x", "18446744073709551616", "++1-1"] {
            assert_eq!(StreamId::parse(bad.as_bytes(), 0), None, "{bad}");
        }
        assert_eq!(StreamId::parse(b"+1-1", 9), Some(StreamId::new(1, 1)));
        assert_eq!(StreamId::parse(b"007-01", 9), Some(StreamId::new(7, 1)));
        assert_eq!(StreamId::MAX.next(), None);
        assert_eq!(StreamId::MIN.previous(), None);
        assert_eq!(StreamId::new(1, u64::MAX).next(), Some(StreamId::new(2, 0)));
        assert_eq!(StreamId::new(2, 0).previous(), Some(StreamId::new(1, u64::MAX)));
    }
}
