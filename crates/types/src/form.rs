//! The form of a collection in memory, and the encoding that it reports: two separate things.
//!
//! The configured thresholds determine the *name* that OBJECT ENCODING reports, and the RDB type.
//! The size determines the *form*. For example, a five-field hash with one 200-byte value reports
//! "hashtable", as in Redis and Valkey. It stays in one buffer, because a table with its own arena
//! would be several times larger.
//!
//! A collection within the thresholds is always packed, however high they are set. Beyond them it
//! stays packed while [`stays_packed`] holds, and then turns into a table permanently.

/// The encoding that a packed collection reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Named {
    /// Has never exceeded the thresholds: "listpack".
    #[default]
    Small,
    /// Has exceeded the thresholds: "hashtable", or "skiplist" for a sorted set.
    Large,
}

/// Maximum elements of a packed collection that is beyond the thresholds. Its elements are long, so
/// a scan costs one cache miss per element.
pub const LONG_ELEMENTS_MAX: usize = 32;
/// Maximum bytes of a packed collection beyond the thresholds. Bounds what a write moves; above it,
/// a table's overhead is relatively small.
pub const LONG_BYTES_MAX: usize = 16 << 10;

/// Whether a collection that exceeds the thresholds is still small enough to stay packed.
#[inline]
pub const fn stays_packed(elements: usize, bytes: usize) -> bool {
    elements <= LONG_ELEMENTS_MAX && bytes <= LONG_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::Hash;
    use crate::limits::Limits;
    use crate::set::Set;
    use crate::zset::Zset;

    /// A few long elements take little more than their bytes, whatever encoding is reported.
    #[test]
    fn a_few_long_elements_take_little_more_than_their_bytes() {
        let limits = Limits::default();
        for (elements, len) in [(1, 3000), (5, 200), (20, 75), (32, 300)] {
            let mut hash = Hash::new();
            let mut set = Set::new();
            let mut zset = Zset::new();
            let mut content = 0;
            for n in 0..elements {
                let text = format!("{n:0len$}!");
                content += text.len();
                hash.set(&limits, format!("{n}").as_bytes(), text.as_bytes(), 0);
                set.add(&limits, text.as_bytes());
                zset.insert_or_update(n as f64, text.as_bytes(), &limits);
            }
            assert_eq!(hash.view().encoding(), "hashtable");
            assert_eq!(set.view().encoding(), "hashtable");
            assert_eq!(zset.view().encoding().name(), "skiplist");
            for held in [hash.heap_bytes(), set.heap_bytes(), zset.heap_bytes()] {
                let most = ochre_base::memory::class(content + 8 * elements);
                assert!(held <= most, "{held} for {content}");
            }
        }
    }

    #[test]
    fn a_collection_beyond_the_packed_limits_becomes_a_table() {
        let limits = Limits::default();
        let mut hash = Hash::new();
        for n in 0..=LONG_ELEMENTS_MAX {
            assert!(!matches!(hash, Hash::Table(_)));
            hash.set(&limits, n.to_string().as_bytes(), &[b'v'; 100], 0);
        }
        assert!(matches!(hash, Hash::Table(_)));
        let mut set = Set::new();
        set.add(&limits, &[b'm'; LONG_BYTES_MAX - 20]);
        assert!(!matches!(set, Set::Table(_)));
        set.add(&limits, &[b'n'; 100]);
        assert!(matches!(set, Set::Table(_)));
    }
}
