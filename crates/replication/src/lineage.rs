//! The lineage of a data set: the histories that it has gone through, and its last write.
//!
//! A replication ID names a history. A start or a promotion ends one history and begins another at
//! the same offset. So two data sets that know the same ID agree up to the lower of their two ends
//! in it. A data set has all writes of another if they agree up to the other's last write.
//!
//! ```text
//! primary   A ──────┬─ B ──┬─ C ──      has restarted twice
//! replica   A ───x─                     behind: its last write x is in the primary's part of A
//! replica   A ─────────x─               has a write that the primary lacks
//! ```
//!
//! Forgetting an ancestor is always safe. It can only turn an answer into [`Relation::Unknown`].
//!
//! The text form is `LAST_WRITE,UNLOGGED,IDLE,ID:END,ID:END...`, the newest history first.

use std::fmt;

/// The length of a replication ID.
const ID_LENGTH: usize = 40;
/// Maximum number of ancestors in a lineage. The lineage's text must fit an AOF annotation, which
/// Redis limits to 1 KB.
const ANCESTORS_MAX: usize = 12;
/// The assumed size of an unlogged change in bytes, for comparing amounts of writes.
const CHANGE_BYTES: u64 = 64;

/// Whether a text has the form of a replication ID.
pub fn is_id(text: &str) -> bool {
    text.len() == ID_LENGTH && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// A position in a history. A server without replicas or an AOF keeps no log, and has no offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Point {
    /// The number of changes so far, before the log was switched on.
    Unlogged(u64),
    /// A replication offset.
    Logged(u64),
}

impl Point {
    /// The last write of a data set that began empty, and has had none.
    pub const EMPTY: Self = Self::Unlogged(0);

    fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix('u') {
            Some(changes) => changes.parse().ok().map(Self::Unlogged),
            // PSYNC sends an offset as a signed number.
            None => text.parse().ok().filter(|it| *it < i64::MAX as u64).map(Self::Logged),
        }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unlogged(changes) => write!(f, "u{changes}"),
            Self::Logged(offset) => write!(f, "{offset}"),
        }
    }
}

/// The part of a history that a data set has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    /// The replication ID.
    pub id: String,
    /// The position up to which the data set has followed this history.
    pub end: Point,
}

/// The provable relation of one data set to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// The other data set has all writes of this one.
    Behind,
    /// This data set has all writes of the other one, and more.
    Ahead,
    /// Each data set may have writes that the other lacks.
    Unknown,
}

impl Relation {
    /// The name of the relation in the handshake and in the log.
    pub fn name(self) -> &'static str {
        match self {
            Self::Behind => "behind",
            Self::Ahead => "ahead",
            Self::Unknown => "unknown",
        }
    }

    /// The inverse of [`Relation::name`].
    pub fn named(name: &str) -> Option<Self> {
        [Self::Behind, Self::Ahead, Self::Unknown].into_iter().find(|it| it.name() == name)
    }
}

/// The replication histories that a data set has gone through, and its last write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lineage {
    /// The present history.
    pub current: Segment,
    /// The earlier histories, the newest first.
    pub ancestors: Vec<Segment>,
    /// The position after the last write. PINGs and messages move the offset, but are no writes.
    pub last_write: Point,
    /// The number of changes before the log was switched on.
    pub unlogged: u64,
    /// The bytes of PINGs and messages in the log so far.
    pub idle: u64,
}

impl Lineage {
    /// The lineage of data of which only the replication ID and position are known. Everything
    /// before `end` counts as writes.
    pub fn at(id: String, end: Point) -> Self {
        let unlogged = match end {
            Point::Unlogged(changes) => changes,
            Point::Logged(_) => 0,
        };
        Self {
            current: Segment { id, end },
            ancestors: Vec::new(),
            last_write: end,
            unlogged,
            idle: 0,
        }
    }

    fn segments(&self) -> impl Iterator<Item = &Segment> {
        std::iter::once(&self.current).chain(&self.ancestors)
    }

    /// Ends the current history, and begins the history `id` at the same position.
    pub fn fork(&mut self, id: String) {
        let next = Segment { id, end: self.current.end };
        self.ancestors.insert(0, std::mem::replace(&mut self.current, next));
        if self.ancestors.len() > ANCESTORS_MAX {
            // A server that restarts in a loop must not forget the history that has its writes.
            let is_idle = self.last_write <= self.ancestors[2].end;
            self.ancestors.remove(if is_idle { 1 } else { ANCESTORS_MAX });
        }
    }

    /// Sets the end of the current history. No other position in the lineage lies after `end`.
    pub fn end_at(&mut self, end: Point) {
        self.current.end = end;
        self.last_write = self.last_write.min(end);
        for ancestor in &mut self.ancestors {
            ancestor.end = ancestor.end.min(end);
        }
    }

    /// Whether this data set has gone through `offset` of the history `id`.
    pub fn passes(&self, id: &[u8], offset: u64) -> bool {
        self.segments().any(|it| it.id.as_bytes() == id && Point::Logged(offset) <= it.end)
    }

    /// Compares this data set with another one.
    pub fn compare(&self, other: &Self) -> Relation {
        // All data sets agree on the empty beginning.
        let mut shared = Point::EMPTY;
        for ours in self.segments() {
            for theirs in other.segments().filter(|theirs| theirs.id == ours.id) {
                shared = shared.max(ours.end.min(theirs.end));
            }
        }
        if self.last_write <= shared {
            Relation::Behind
        } else if other.last_write <= shared {
            Relation::Ahead
        } else {
            Relation::Unknown
        }
    }

    /// An estimate of all that was ever written to this data set, in bytes.
    pub fn volume(&self) -> u64 {
        let logged = match self.current.end {
            Point::Unlogged(_) => 0,
            Point::Logged(offset) => offset.saturating_sub(self.idle),
        };
        self.unlogged.saturating_mul(CHANGE_BYTES).saturating_add(logged)
    }

    /// Reads the text form. Returns `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(',');
        let last_write = Point::parse(parts.next()?)?;
        let unlogged = parts.next()?.parse().ok()?;
        let idle = parts.next()?.parse().ok()?;
        let mut segments = parts.map(|part| {
            let (id, end) = part.split_once(':').filter(|(id, _)| is_id(id))?;
            Some(Segment { id: id.to_owned(), end: Point::parse(end)? })
        });
        let current = segments.next()??;
        let ancestors = segments.take(ANCESTORS_MAX).collect::<Option<_>>()?;
        let mut lineage = Self { current, ancestors, last_write, unlogged, idle };
        lineage.end_at(lineage.current.end);
        Some(lineage)
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{},{}", self.last_write, self.unlogged, self.idle)?;
        self.segments().try_for_each(|segment| write!(f, ",{}:{}", segment.id, segment.end))
    }
}

#[cfg(test)]
mod tests {
    use ochre_base::rng::Rng;

    use super::*;

    fn id(number: u64) -> String {
        format!("{number:040x}")
    }

    /// The model of a data set is the list of its writes.
    #[test]
    fn a_comparison_agrees_with_the_lists_of_writes() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut sets = vec![(Lineage::at(id(0), Point::EMPTY), Vec::new())];
            for number in 1..80 {
                let (mut lineage, mut writes) = sets[sets.len() - 1].clone();
                match (rng.below(20), lineage.current.end) {
                    (0, _) => {
                        lineage = Lineage::at(id(number), Point::EMPTY);
                        writes.clear();
                    }
                    (1..=2, _) => {
                        (lineage, writes) = sets[rng.below(number) as usize].clone();
                        lineage.fork(id(number));
                    }
                    (3..=9, _) => lineage.fork(id(number)),
                    (10..=12, Point::Unlogged(_)) => lineage.end_at(Point::Logged(0)),
                    (10..=12, Point::Logged(end)) => lineage.end_at(Point::Logged(end + 14)),
                    (_, end) => {
                        lineage.end_at(match end {
                            Point::Unlogged(changes) => Point::Unlogged(changes + 1),
                            Point::Logged(offset) => Point::Logged(offset + 30),
                        });
                        lineage.last_write = lineage.current.end;
                        writes.push(number);
                    }
                }
                assert_eq!(Lineage::parse(&lineage.to_string()).as_ref(), Some(&lineage));
                sets.push((lineage, writes));
            }
            for (one, ours) in &sets {
                for (other, theirs) in &sets {
                    let is_whole = one.ancestors.len().max(other.ancestors.len()) < ANCESTORS_MAX;
                    let is_behind = theirs.starts_with(ours);
                    let is_ahead = ours.starts_with(theirs) && !is_behind;
                    let is_right = match one.compare(other) {
                        Relation::Behind => is_behind,
                        Relation::Ahead => is_ahead,
                        Relation::Unknown => !(is_whole && (is_behind || is_ahead)),
                    };
                    assert!(is_right, "seed {seed}: {one} and {other}");
                }
            }
        }
    }

    #[test]
    fn restarts_in_a_loop_do_not_push_out_the_history_with_the_writes() {
        let mut primary = Lineage::at(id(0), Point::Logged(1 << 62));
        for number in 1..100 {
            primary.fork(id(number));
        }
        let replica = Lineage::at(id(0), Point::Logged((1 << 62) + 1));
        assert_eq!(replica.compare(&primary), Relation::Ahead);
        assert!(primary.to_string().len() < 900);
    }
}
