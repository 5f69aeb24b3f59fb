//! Kinds of directives with a grammar of their own: save points, output limits, event classes.
//!
//! Texts and errors are those of redis-server 7.0.15.

use ochre_base::num::{parse_f64, parse_i64, parse_memory};
use std::borrow::Cow;

/// The error message for a rejected value, worded as in Redis and Valkey.
pub type Refusal = Cow<'static, str>;

/// A condition for an automatic snapshot: at least `changes` writes and `seconds` since the last
/// save.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SavePoint {
    /// Minimum seconds since the last save, at least 1.
    pub seconds: i64,
    /// Minimum number of changes since the last save.
    pub changes: i64,
}

/// Parses save points from pairs of seconds and change counts. Empty input means no save points.
pub(crate) fn parse_save(words: &[&[u8]]) -> Result<Vec<SavePoint>, Refusal> {
    const REFUSED: Refusal = Cow::Borrowed("Invalid save parameters");
    if words.is_empty() || words == [b""] {
        return Ok(Vec::new());
    }
    if !words.len().is_multiple_of(2) {
        return Err(REFUSED);
    }
    let mut points = Vec::new();
    for pair in words.as_chunks::<2>().0 {
        let seconds = parse_i64(pair[0]).filter(|s| *s >= 1).ok_or(REFUSED)?;
        let changes = parse_i64(pair[1]).filter(|c| *c >= 0).ok_or(REFUSED)?;
        points.push(SavePoint { seconds, changes });
    }
    Ok(points)
}

/// The interval of `backup-schedule`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Schedule {
    /// Once an hour.
    Hourly,
    /// Once a day.
    Daily,
    /// Once a week.
    Weekly,
    /// An interval in seconds, 1 to [`SCHEDULE_MAX_S`].
    Seconds(i64),
}

/// Maximum backup interval in seconds: one year.
pub const SCHEDULE_MAX_S: i64 = 365 * 24 * 3600;

impl Schedule {
    /// Parses a `backup-schedule` value; `None` if it is invalid.
    pub fn parse(word: &[u8]) -> Option<Self> {
        Some(match word.to_ascii_lowercase().as_slice() {
            b"hourly" => Self::Hourly,
            b"daily" => Self::Daily,
            b"weekly" => Self::Weekly,
            number => {
                let seconds = parse_i64(number)?;
                Self::Seconds(Some(seconds).filter(|s| (1..=SCHEDULE_MAX_S).contains(s))?)
            }
        })
    }
}

/// Limits of pending replies for one class of clients; 0 switches a limit off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OutputLimit {
    /// Bytes at which a client is closed at once.
    pub hard_bytes: u64,
    /// Bytes at which a client is closed after `soft_seconds`.
    pub soft_bytes: u64,
    /// Seconds for which the soft limit may be exceeded.
    pub soft_seconds: i64,
}

/// Index of normal clients in a table of [`OutputLimit`]s.
pub const CLASS_NORMAL: usize = 0;
/// Index of replicas in a table of output limits.
pub const CLASS_REPLICA: usize = 1;
/// Index of Pub/Sub subscribers in a table of output limits.
pub const CLASS_PUBSUB: usize = 2;

/// The classes' names as CONFIG GET shows them; CONFIG REWRITE writes `replica`.
pub(crate) const CLASS_NAMES: [&str; 3] = ["normal", "slave", "pubsub"];

/// Returns the index of a client class, given its current or legacy name.
pub(crate) fn class_of(name: &[u8]) -> Option<usize> {
    let name = if name.eq_ignore_ascii_case(b"replica") { b"slave" } else { name };
    CLASS_NAMES.iter().position(|n| name.eq_ignore_ascii_case(n.as_bytes()))
}

/// Parses groups of class, hard limit, soft limit and seconds. Other classes keep their current
/// limits.
pub(crate) fn parse_output_limits(
    words: &[&[u8]],
    mut limits: [OutputLimit; 3],
) -> Result<[OutputLimit; 3], Refusal> {
    if words.is_empty() || !words.len().is_multiple_of(4) {
        return Err("Wrong number of arguments in buffer limit configuration.".into());
    }
    for group in words.as_chunks::<4>().0 {
        let class = class_of(group[0])
            .ok_or("Invalid client class specified in buffer limit configuration.")?;
        const REFUSED: &str =
            "Error in hard, soft or soft_seconds setting in buffer limit configuration.";
        limits[class] = OutputLimit {
            hard_bytes: parse_memory(group[1]).ok_or(REFUSED)?,
            soft_bytes: parse_memory(group[2]).ok_or(REFUSED)?,
            soft_seconds: parse_i64(group[3]).filter(|s| *s >= 0).ok_or(REFUSED)?,
        };
    }
    Ok(limits)
}

/// Keyspace event classes, with the same bit values as in Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EventClasses(pub u32);

impl EventClasses {
    /// `K`: publish on `__keyspace@<db>__:<key>`.
    pub const KEYSPACE: EventClasses = EventClasses(1);
    /// `E`: publish on `__keyevent@<db>__:<event>`.
    pub const KEYEVENT: EventClasses = EventClasses(1 << 1);
    /// `g`: commands of every type, such as DEL and EXPIRE.
    pub const GENERIC: EventClasses = EventClasses(1 << 2);
    /// `$`: strings.
    pub const STRING: EventClasses = EventClasses(1 << 3);
    /// `l`: lists.
    pub const LIST: EventClasses = EventClasses(1 << 4);
    /// `s`: sets.
    pub const SET: EventClasses = EventClasses(1 << 5);
    /// `h`: hashes.
    pub const HASH: EventClasses = EventClasses(1 << 6);
    /// `z`: sorted sets.
    pub const ZSET: EventClasses = EventClasses(1 << 7);
    /// `x`: keys that expired.
    pub const EXPIRED: EventClasses = EventClasses(1 << 8);
    /// `e`: keys that were evicted.
    pub const EVICTED: EventClasses = EventClasses(1 << 9);
    /// `t`: streams.
    pub const STREAM: EventClasses = EventClasses(1 << 10);
    /// `m`: lookups of missing keys; not part of `A`.
    pub const KEY_MISS: EventClasses = EventClasses(1 << 11);
    /// Array commands: `a`.
    pub const ARRAY: EventClasses = EventClasses(1 << 12);
    /// `d`: module types.
    pub const MODULE: EventClasses = EventClasses(1 << 13);
    /// `n`: keys that were created; not part of `A`.
    pub const NEW: EventClasses = EventClasses(1 << 14);
    /// `S`: publish subkey events on `__subkeyspace@<db>__:<key>`.
    pub const SUBKEYSPACE: EventClasses = EventClasses(1 << 16);
    /// `T`: publish subkey events on `__subkeyevent@<db>__:<event>`.
    pub const SUBKEYEVENT: EventClasses = EventClasses(1 << 17);
    /// `I`: publish subkey events on `__subkeyspaceitem@<db>__:<key>\n<part>`.
    pub const SUBKEYSPACEITEM: EventClasses = EventClasses(1 << 18);
    /// `V`: publish subkey events on `__subkeyspaceevent@<db>__:<event>|<key>`.
    pub const SUBKEYSPACEEVENT: EventClasses = EventClasses(1 << 19);
    /// `o`: keys that were overwritten; not part of `A`.
    pub const OVERWRITTEN: EventClasses = EventClasses(1 << 20);
    /// `c`: keys that were overwritten with another type; not part of `A`.
    pub const TYPE_CHANGED: EventClasses = EventClasses(1 << 21);
    /// `A`: shorthand for the classes `g$lshzxetd`.
    pub const ALL: EventClasses = EventClasses(0b11_0111_1111_1100);

    /// Whether all of `other`'s classes are on.
    #[inline]
    pub fn contains(self, other: EventClasses) -> bool {
        self.0 & other.0 == other.0
    }

    /// Parses the flag characters of `notify-keyspace-events`.
    pub fn parse(text: &[u8]) -> Result<EventClasses, Refusal> {
        let mut classes = 0;
        for &letter in text {
            classes |= match letter {
                b'A' => Self::ALL.0,
                // Valkey's path hashes, of which Ochre has none.
                b'p' => 0,
                _ => Self::LETTERS
                    .iter()
                    .find(|(l, _)| *l == letter)
                    .map(|(_, c)| c.0)
                    .ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")?,
            };
        }
        Ok(EventClasses(classes))
    }

    /// All flag characters except `A`, in display order. Flags from index [`Self::BESIDE_ALL`] on
    /// are not implied by `A`.
    const LETTERS: [(u8, EventClasses); 21] = [
        (b'g', Self::GENERIC),
        (b'$', Self::STRING),
        (b'l', Self::LIST),
        (b's', Self::SET),
        (b'h', Self::HASH),
        (b'z', Self::ZSET),
        (b'x', Self::EXPIRED),
        (b'e', Self::EVICTED),
        (b't', Self::STREAM),
        (b'd', Self::MODULE),
        (b'a', Self::ARRAY),
        // Redis and Valkey omit `n` when they show `A`, but a rewritten file would then lose it.
        (b'n', Self::NEW),
        (b'o', Self::OVERWRITTEN),
        (b'c', Self::TYPE_CHANGED),
        (b'K', Self::KEYSPACE),
        (b'E', Self::KEYEVENT),
        (b'S', Self::SUBKEYSPACE),
        (b'T', Self::SUBKEYEVENT),
        (b'I', Self::SUBKEYSPACEITEM),
        (b'V', Self::SUBKEYSPACEEVENT),
        (b'm', Self::KEY_MISS),
    ];
    const BESIDE_ALL: usize = 11;

    /// Formats the classes as the shortest string of flag characters.
    pub fn show(self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut letters = &Self::LETTERS[..];
        if self.contains(Self::ALL) {
            out.push(b'A');
            letters = &Self::LETTERS[Self::BESIDE_ALL..];
        }
        out.extend(letters.iter().filter(|(_, class)| self.contains(*class)).map(|(l, _)| l));
        out
    }
}

/// Reads the three scores for the kernel's out-of-memory killer.
pub(crate) fn parse_oom_scores(words: &[&[u8]]) -> Result<[i64; 3], Refusal> {
    let words: [&[u8]; 3] = words.try_into().map_err(|_| "wrong number of arguments")?;
    let mut scores = [0; 3];
    for (score, word) in scores.iter_mut().zip(words) {
        *score = parse_i64(word)
            .filter(|s| (-2000..=2000).contains(s))
            .ok_or("Invalid oom-score-adj-values, elements must be between -2000 and 2000.")?;
    }
    Ok(scores)
}

/// Parses percentiles from 0 to 100. Empty input gives an empty list.
pub(crate) fn parse_percentiles(words: &[&[u8]]) -> Result<Vec<f64>, Refusal> {
    if words == [b""] {
        return Ok(Vec::new());
    }
    let mut percentiles = Vec::new();
    for word in words {
        let value =
            parse_f64(word).ok_or("Invalid latency-tracking-info-percentiles parameters")?;
        if !(0.0..=100.0).contains(&value) {
            return Err("latency-tracking-info-percentiles parameters should sit between \
                        [0.0,100.0]"
                .into());
        }
        percentiles.push(value);
    }
    Ok(percentiles)
}

/// Shows a percentile with at most six decimals and no trailing zeros.
pub fn format_percentile(value: f64) -> String {
    let text = format!("{value:.6}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// The placeholders allowed in a process title template.
const TITLE_NAMES: [&str; 7] =
    ["title", "listen-addr", "server-mode", "port", "tls-port", "unixsocket", "config-file"];

/// Whether every brace of a process title encloses a known name.
pub(crate) fn is_title_template(text: &[u8]) -> bool {
    let mut rest = text;
    while let Some(open) = memchr::memchr(b'{', rest) {
        rest = &rest[open + 1..];
        let Some(close) = memchr::memchr(b'}', rest) else {
            return false;
        };
        if !TITLE_NAMES.iter().any(|n| n.as_bytes() == &rest[..close]) {
            return false;
        }
        rest = &rest[close + 1..];
    }
    true
}

/// Maximum number of entries in `group-peers`.
pub const PEERS_MAX: usize = 9;

/// Reads the entries of `group-peers`.
pub(crate) fn parse_peers(words: &[&[u8]]) -> Result<Vec<Vec<u8>>, Refusal> {
    let words = if words == [b""] { &[] } else { words };
    if words.len() > PEERS_MAX {
        return Err(format!("a group has at most {PEERS_MAX} nodes").into());
    }

    for (at, word) in words.iter().enumerate() {
        let text = String::from_utf8_lossy(word);
        let is_host = |host: &str| {
            let is_plain = |sign: char| sign.is_ascii_alphanumeric() || "-._:[]%".contains(sign);
            (1..=255).contains(&host.len()) && host.chars().all(is_plain)
        };
        let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);

        if !text.rsplit_once(':').is_some_and(|(host, port)| is_host(host) && is_port(port)) {
            return Err(format!("'{text}' is not HOST:PORT. Separate the nodes by spaces").into());
        }
        if words[..at].contains(word) {
            return Err(format!("'{text}' is listed twice. List each node once").into());
        }
    }
    Ok(words.iter().map(|word| word.to_vec()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_a_keyword_or_a_number_of_seconds() {
        for (word, expected) in [
            ("hourly", Some(Schedule::Hourly)),
            ("Daily", Some(Schedule::Daily)),
            ("WEEKLY", Some(Schedule::Weekly)),
            ("1", Some(Schedule::Seconds(1))),
            ("31536000", Some(Schedule::Seconds(SCHEDULE_MAX_S))),
            ("31536001", None),
            ("0", None),
            ("-5", None),
            ("", None),
            ("monthly", None),
        ] {
            assert_eq!(Schedule::parse(word.as_bytes()), expected, "{word}");
        }
    }

    #[test]
    fn event_classes_are_shown_as_in_redis() {
        for (given, shown) in [
            ("", ""),
            ("KEA", "AKE"),
            ("Kg$", "g$K"),
            ("gxE$lshzdtmn", "g$lshzxtdnEm"),
            ("KEAn", "AnKE"),
            ("g$lshzxetda", "A"),
        ] {
            let classes = EventClasses::parse(given.as_bytes()).unwrap();
            assert_eq!(classes.show(), shown.as_bytes());
            assert_eq!(EventClasses::parse(&classes.show()), Ok(classes));
        }
        assert!(EventClasses::parse(b"KEZ").is_err());
    }

    #[test]
    fn percentiles_are_shown_in_their_shortest_form() {
        for (value, text) in [
            (50.0, "50"),
            (99.99, "99.99"),
            (33.333_333_333, "33.333333"),
            (100.0, "100"),
            (0.0, "0"),
        ] {
            assert_eq!(format_percentile(value), text);
        }
    }

    #[test]
    fn title_templates_accept_only_known_placeholders() {
        assert!(is_title_template(b"{title} x {port}"));
        assert!(is_title_template(b"plain"));
        assert!(!is_title_template(b"{foo}"));
        assert!(!is_title_template(b"{title"));
    }
}
