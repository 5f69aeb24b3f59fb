//! The number of elements that a command visits, as its row states it.
//!
//! A command that visits many elements of a large value releases its shard while it works, so that
//! only clients of its keys wait. A test demands an extent of every command whose documented
//! complexity is not O(1) or O(log N).

use ochre_base::num::parse_i64;
use ochre_keyspace::db::Stored;
use ochre_types::limits::Limits;

use crate::args::is;

/// Largest number of elements that still counts as few.
pub const FEW: u64 = 2000;

/// A call that is about to run, with the values of its keys.
#[derive(Clone, Copy)]
pub struct Preview<'a> {
    /// The words of the call.
    pub args: &'a [&'a [u8]],
    /// The value of each key, in the order of the row's key specs. It may have expired.
    pub values: &'a [Option<Stored<'a>>],
    /// The limits of the encodings.
    pub limits: &'a Limits,
}

impl<'a> Preview<'a> {
    /// The value of the first key.
    pub fn value(&self) -> Option<Stored<'a>> {
        *self.values.first()?
    }
}

/// Counts the elements that a call will visit, where its words alone do not tell. It may stop beyond
/// [`FEW`], and returns `None` if it does not know. A wrong count costs only time.
pub type Estimate = fn(&Preview<'_>) -> Option<usize>;

/// The elements that a command visits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// The command visits a constant or logarithmic number of elements. This is the default.
    Few,
    /// The command visits a few elements per argument, or is so cheap that the value's size does
    /// not matter.
    Arguments,
    /// Possibly the whole value.
    Whole,
    /// The range of ranks from argument 2 to argument 3.
    Ranks,
    /// The elements between two bounds, unless there is a LIMIT or a COUNT.
    Bounds,
    /// The argument at this index, if present, gives the number of elements. A negative number
    /// allows repeats, so the value's size does not limit it.
    Count(u8),
    /// The COUNT option gives the number of elements. Without it, the command visits a few.
    CountOption,
    /// The command visits the whole value if this option is given. Otherwise like
    /// [`Extent::CountOption`].
    WholeWith(&'static str),
}

impl Extent {
    /// Whether a call may visit many elements. `is_large` tells whether one of its values is large.
    pub fn may_be_many(self, args: &[&[u8]], is_large: impl FnOnce() -> bool) -> bool {
        let number = |at: usize| args.get(at).and_then(|arg| parse_i64(arg));
        // Options begin after the name and the key. The last one of a name counts.
        let option = |name| Some(2 + args.iter().skip(2).rposition(|word| is(word, name))?);
        let count = || number(option("count")? + 1);
        let is_limited = || {
            let limit = option("limit").and_then(|at| number(at + 2)).or_else(count);
            limit.is_some_and(|limit| (0..=FEW as i64).contains(&limit))
        };

        let asks_for_many = match self {
            Self::Few | Self::Arguments => false,
            Self::Whole => true,
            Self::Bounds => !is_limited(),
            Self::Ranks => match (number(2), number(3)) {
                // Only ranks that count from the same end tell the length of the range.
                (Some(from), Some(to)) if (from < 0) == (to < 0) => {
                    to.saturating_sub(from) > FEW as i64 && !is_limited()
                }
                _ => !is_limited(),
            },
            Self::Count(at) => match number(at.into()) {
                Some(count) if count < -(FEW as i64) => return true,
                count => count.is_some_and(|count| count > FEW as i64),
            },
            Self::WholeWith(name) if option(name).is_some() => true,
            Self::CountOption | Self::WholeWith(_) => {
                count().is_some_and(|count| count.unsigned_abs() > FEW)
            }
        };

        asks_for_many && is_large()
    }
}

#[cfg(test)]
mod tests {
    use super::Extent::{self, Bounds, Count, CountOption, Ranks};

    fn is_many(extent: Extent, line: &str) -> bool {
        extent.may_be_many(&Vec::from_iter(line.split(' ').map(str::as_bytes)), || true)
    }

    #[test]
    fn a_short_range_of_a_large_value_counts_as_few_elements() {
        for (extent, line) in [
            (Ranks, "LRANGE k 0 49"),
            (Ranks, "lrange k -50 -1"),
            (Ranks, "zrange k 1000 1010 withscores"),
            (Ranks, "zrange k 5 +inf byscore limit 0 10"),
            (Bounds, "xrange k - + count 10"),
            (Count(2), "spop k"),
            (Count(2), "srandmember k -10"),
            (CountOption, "hscan k 0"),
        ] {
            assert!(!is_many(extent, line), "{line}");
        }
        for (extent, line) in [
            (Ranks, "LRANGE k 0 -1"),
            (Ranks, "zrange k 0 5000"),
            (Bounds, "zrangebyscore k -inf +inf"),
            (Bounds, "zrangebyscore k -inf +inf limit 0 -1"),
            (Bounds, "xrange k - + count 1000000"),
            (Count(2), "srandmember k -100000"),
            (CountOption, "hscan k 0 count 100000"),
        ] {
            assert!(is_many(extent, line), "{line}");
        }
    }
}
