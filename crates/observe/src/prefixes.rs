//! Memory by key prefix: a tree of name parts that learns which parts are IDs.
//!
//! A name is split at `:`. One without a colon is split at other separators, and before a number that
//! follows a word. Each part begins with its separator, so a pattern is its parts in a row.
//!
//! When a node gets more than `WIDTH` children, those with a digit are merged into one child, `{id}`,
//! and later ones go there at once. If too many words remain, they are IDs as well, except the heavy
//! ones.
//!
//! Limits: `NODES_MAX` nodes and `DEPTH` levels. A key that would exceed them is counted at its
//! deepest node, under the pattern `*`. Every key is counted exactly once.

use std::collections::BTreeMap;

/// Number of children above which a node of the prefix tree merges those that look like IDs.
const WIDTH: usize = 64;
/// Maximum number of a node's children that keep their names when the rest are merged into `{id}`.
const NAMED_MAX: usize = 32;
const NODES_MAX: usize = 10_000;
const DEPTH: usize = 6;
/// Length in bytes above which a segment of a key name counts as an ID.
const PART_MAX: usize = 48;
/// The part that stands for all IDs.
const ID: &[u8] = b"{id}";
/// Each separator, followed by [`ID`].
const IDS: [&[u8]; 7] = [b":{id}", b"_{id}", b"-{id}", b".{id}", b"/{id}", b"|{id}", b"#{id}"];

/// The keys of one pattern and type.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Group {
    /// The pattern, such as `cart:{id}:items`.
    pub pattern: Vec<u8>,
    /// The type's name.
    pub kind: &'static str,
    /// Number of keys.
    pub keys: u64,
    /// Memory of the group's keys, in bytes.
    pub bytes: u64,
}

/// A key's type, and the next separator if its name continues beyond its node.
type Ending = (&'static str, Option<&'static [u8]>);

#[derive(Debug, Clone, Default)]
struct Node {
    children: BTreeMap<Box<[u8]>, Node>,
    /// Key and byte counts of the keys that end at this node.
    own: BTreeMap<Ending, (u64, u64)>,
    /// Bytes of this node and all below it.
    bytes: u64,
    /// The node's ID-like children have been merged into `{id}` at least once.
    is_wide: bool,
    /// Name segments without a digit have also been merged into `{id}`.
    has_word_ids: bool,
}

fn has_digit(part: &[u8]) -> bool {
    part.iter().any(u8::is_ascii_digit)
}

/// The ID with the same separator as `part`.
fn id_for(part: &[u8]) -> &'static [u8] {
    IDS.into_iter().find(|id| part.first() == id.first()).unwrap_or(ID)
}

/// The separator with which `part` begins. It is empty if there is none.
fn separator(part: &[u8]) -> &'static [u8] {
    let id = id_for(part);
    &id[..id.len() - ID.len()]
}

/// The length of the first word of `rest` with its separator, and that word alone.
fn first_word(rest: &[u8]) -> (usize, &[u8]) {
    let start = separator(rest).len();
    let end = (start..rest.len()).find(|at| !separator(&rest[*at..]).is_empty());
    let end = end.unwrap_or(rest.len());
    (end, &rest[start..end])
}

/// The length of the first part of `rest`, which is the end of a name without a colon.
fn plain_part_length(rest: &[u8]) -> usize {
    let is_hex = |word: &[u8]| word.iter().all(u8::is_ascii_hexdigit);
    let (mut length, word) = first_word(rest);

    // A UUID, a date or an IP address is one ID.
    if is_hex(word) && has_digit(word) {
        while let (more @ 1.., next) = first_word(&rest[length..])
            && is_hex(next)
        {
            length += more;
        }
        return length;
    }

    // `user17` is a word and an ID. Fewer letters are more often the start of a random ID.
    let digits = word.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    let letters = &word[..word.len() - digits];
    let is_numbered = letters.len() >= 3 && letters.iter().all(u8::is_ascii_alphabetic);
    if is_numbered { length - digits } else { length }
}

/// The parts of a name, each with the separator before it.
fn parts(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    let has_colon = name.contains(&b':');
    let mut rest = name;
    std::iter::from_fn(move || {
        let (_, after_first) = rest.split_first()?;
        let length = if has_colon {
            1 + after_first.iter().take_while(|byte| **byte != b':').count()
        } else {
            plain_part_length(rest)
        };
        rest.split_off(..length)
    })
}

impl Node {
    fn size(&self) -> usize {
        1 + self.children.values().map(Self::size).sum::<usize>()
    }

    /// Merges the children that look like IDs.
    fn narrow(&mut self) {
        let mut children = Vec::from_iter(std::mem::take(&mut self.children));
        children.sort_by_key(|(_, child)| std::cmp::Reverse(child.bytes));
        let is_word = |part: &[u8]| part != id_for(part) && !has_digit(part);
        self.has_word_ids |= children.iter().filter(|(part, _)| is_word(part)).count() > NAMED_MAX;
        let mut ids = BTreeMap::<Box<[u8]>, Node>::new();
        for (part, child) in children {
            // A word with many children, or with 5 % of the bytes, keeps its name.
            let stands_out = child.is_wide || child.bytes * 20 >= self.bytes;
            let is_name = is_word(&part) && (stands_out || !self.has_word_ids);
            if is_name && self.children.len() < NAMED_MAX {
                self.children.insert(part, child);
            } else {
                ids.entry(id_for(&part).into()).or_default().absorb(child);
            }
        }
        self.children.extend(ids);
        self.is_wide = true;
    }

    fn absorb(&mut self, other: Node) {
        self.bytes += other.bytes;
        self.is_wide |= other.is_wide;
        self.has_word_ids |= other.has_word_ids;
        for (kind, (keys, bytes)) in other.own {
            let own = self.own.entry(kind).or_default();
            *own = (own.0 + keys, own.1 + bytes);
        }
        for (part, child) in other.children {
            self.children.entry(part).or_default().absorb(child);
        }
        if self.children.len() > WIDTH {
            self.narrow();
        }
    }

    fn list(mut self, pattern: &[u8], groups: &mut Vec<Group>) {
        if self.is_wide {
            self.narrow();
        }
        for ((kind, next), (keys, bytes)) in self.own {
            let pattern = next.map_or(pattern.to_vec(), |next| [pattern, next, b"*"].concat());
            groups.push(Group { pattern, kind, keys, bytes });
        }
        for (part, child) in self.children {
            child.list(&[pattern, &part].concat(), groups);
        }
    }
}

/// Keys and bytes by name pattern and type.
#[derive(Debug, Clone, Default)]
pub struct Prefixes {
    root: Node,
    nodes: usize,
}

impl Prefixes {
    /// Counts one key.
    pub fn add(&mut self, name: &[u8], kind: &'static str, bytes: u64) {
        let mut node = &mut self.root;
        let mut next = None;
        for (depth, part) in parts(name).enumerate() {
            if node.children.len() >= WIDTH && !node.children.contains_key(part) {
                let before = node.size();
                node.narrow();
                self.nodes = self.nodes + node.size() - before;
            }

            let is_id = part.len() > PART_MAX || (node.is_wide && has_digit(part));
            let part = if is_id { id_for(part) } else { part };
            if !node.children.contains_key(part) {
                if depth == DEPTH || self.nodes >= NODES_MAX {
                    next = Some(separator(part));
                    break;
                }
                self.nodes += 1;
                node.children.insert(part.into(), Node::default());
            }

            node.bytes += bytes;
            node = node.children.get_mut(part).unwrap_or_else(|| unreachable!("it was just added"));
        }

        node.bytes += bytes;
        let own = node.own.entry((kind, next)).or_default();
        *own = (own.0 + 1, own.1 + bytes);
    }

    /// All groups, the largest first.
    pub fn groups(&self) -> Vec<Group> {
        let mut groups = Vec::new();
        self.root.clone().list(b"", &mut groups);
        groups.sort_by_key(|group| std::cmp::Reverse(group.bytes));
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ochre_base::rng::Rng;

    #[test]
    fn ids_in_key_names_are_merged_and_fixed_words_are_kept() {
        let mut tree = Prefixes::default();
        let mut rng = Rng::new(1);
        tree.add(b"cart:abandoned", "zset", 900_000);
        for id in 0..5000 {
            let word = String::from_iter((0..8).map(|_| char::from(b'a' + rng.below(26) as u8)));
            tree.add(format!("cart:{id}:items").as_bytes(), "hash", 100);
            tree.add(format!("user:{word}").as_bytes(), "string", 50);
            tree.add(format!("{id}f").as_bytes(), "string", 10);
        }
        let show = |it: &Group| format!("{} {} {}", it.pattern.escape_ascii(), it.kind, it.keys);
        let expected = [
            "cart:abandoned zset 1",
            "cart:{id}:items hash 5000",
            "user:{id} string 5000",
            "{id} string 5000",
        ];
        assert_eq!(Vec::from_iter(tree.groups().iter().map(show)), expected);
    }

    #[test]
    fn names_without_a_colon_are_split_at_other_separators_and_before_numbers() {
        let mut tree = Prefixes::default();
        let mut rng = Rng::new(3);
        for id in 0..5000 {
            let hex = format!("{:016x}", rng.next_u64());
            let uuid = format!("{id:08x}-{}-{}-{}", &hex[..4], &hex[4..8], &hex[8..]);
            tree.add(format!("cart_{id}_items").as_bytes(), "hash", 60);
            tree.add(format!("user{id}").as_bytes(), "hash", 50);
            tree.add(format!("session-{uuid}").as_bytes(), "hash", 40);
            tree.add(format!("page/v2/{id}.html").as_bytes(), "hash", 30);
            tree.add(format!("my_app:{id}").as_bytes(), "hash", 20);
            tree.add(uuid.as_bytes(), "hash", 10);
        }

        let groups = tree.groups();
        let patterns =
            Vec::from_iter(groups.iter().map(|it| it.pattern.escape_ascii().to_string()));
        let expected = [
            "cart_{id}_items",
            "user{id}",
            "session-{id}",
            "page/v2/{id}.html",
            "my_app:{id}",
            "{id}",
        ];
        assert_eq!(patterns, expected);
    }

    #[test]
    fn arbitrary_names_are_counted_once_and_the_tree_stays_bounded() {
        let mut tree = Prefixes::default();
        let mut rng = Rng::new(2);
        let mut total = 0;
        for _ in 0..50_000 {
            let letters = b"::abcxyz_-1\xff";
            let length = rng.below(24);
            let name = Vec::from_iter((0..length).map(|_| letters[rng.below(12) as usize]));
            total += length;
            assert_eq!(Vec::from_iter(parts(&name)).concat(), name);
            tree.add(&name, "string", length);
        }
        assert!(tree.nodes == tree.root.size() - 1 && tree.nodes <= NODES_MAX);
        let sums = tree.groups().iter().fold((0, 0), |sum, it| (sum.0 + it.keys, sum.1 + it.bytes));
        assert_eq!(sums, (50_000, total));
    }
}
