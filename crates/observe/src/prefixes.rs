//! Memory by key prefix: a tree of name parts that learns which parts are IDs.
//!
//! Names are split at `:`. When a node gets more than `WIDTH` children, those with a digit are merged
//! into one child, `{id}`, and later ones go there at once. If too many words remain, they are IDs as
//! well, except the heavy ones.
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
const ID: &[u8] = b"{id}";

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

#[derive(Debug, Clone, Default)]
struct Node {
    children: BTreeMap<Box<[u8]>, Node>,
    /// Key and byte counts by type, and by whether the key name continues beyond this node.
    own: BTreeMap<(&'static str, bool), (u64, u64)>,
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

impl Node {
    fn size(&self) -> usize {
        1 + self.children.values().map(Self::size).sum::<usize>()
    }

    /// Merges the children that look like IDs.
    fn narrow(&mut self) {
        let mut children = Vec::from_iter(std::mem::take(&mut self.children));
        children.sort_by_key(|(_, child)| std::cmp::Reverse(child.bytes));
        let is_word = |part: &[u8]| part != ID && !has_digit(part);
        self.has_word_ids |= children.iter().filter(|(part, _)| is_word(part)).count() > NAMED_MAX;
        let mut ids = Node::default();
        let mut has_ids = false;
        for (part, child) in children {
            // A word with many children, or with 5 % of the bytes, keeps its name.
            let stands_out = child.is_wide || child.bytes * 20 >= self.bytes;
            let is_name = is_word(&part) && (stands_out || !self.has_word_ids);
            if is_name && self.children.len() < NAMED_MAX {
                self.children.insert(part, child);
            } else {
                has_ids = true;
                ids.absorb(child);
            }
        }
        self.children.extend(has_ids.then(|| (ID.into(), ids)));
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

    fn list(mut self, pattern: Option<&[u8]>, groups: &mut Vec<Group>) {
        let longer = |part: &[u8]| pattern.map_or(part.to_vec(), |it| [it, b":", part].concat());
        if self.is_wide {
            self.narrow();
        }
        for ((kind, is_truncated), (keys, bytes)) in self.own {
            let pattern =
                if is_truncated { longer(b"*") } else { pattern.unwrap_or_default().to_vec() };
            groups.push(Group { pattern, kind, keys, bytes });
        }
        for (part, child) in self.children {
            child.list(Some(&longer(&part)), groups);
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
        let mut is_truncated = false;
        for (depth, part) in name.split(|byte| *byte == b':').enumerate() {
            if node.children.len() >= WIDTH && !node.children.contains_key(part) {
                let before = node.size();
                node.narrow();
                self.nodes = self.nodes + node.size() - before;
            }

            let is_id = part.len() > PART_MAX || (node.is_wide && has_digit(part));
            let part = if is_id { ID } else { part };
            if !node.children.contains_key(part) {
                is_truncated = depth == DEPTH || self.nodes >= NODES_MAX;
                if is_truncated {
                    break;
                }
                self.nodes += 1;
                node.children.insert(part.into(), Node::default());
            }

            node.bytes += bytes;
            node = node.children.get_mut(part).unwrap_or_else(|| unreachable!("it was just added"));
        }

        node.bytes += bytes;
        let own = node.own.entry((kind, is_truncated)).or_default();
        *own = (own.0 + 1, own.1 + bytes);
    }

    /// All groups, the largest first.
    pub fn groups(&self) -> Vec<Group> {
        let mut groups = Vec::new();
        self.root.clone().list(None, &mut groups);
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
    fn arbitrary_names_are_counted_once_and_the_tree_stays_bounded() {
        let mut tree = Prefixes::default();
        let mut rng = Rng::new(2);
        let mut total = 0;
        for _ in 0..50_000 {
            let letters = b"::abcdefgh1\xff";
            let length = rng.below(24);
            let name = Vec::from_iter((0..length).map(|_| letters[rng.below(12) as usize]));
            total += length;
            tree.add(&name, "string", length);
        }
        assert!(tree.nodes == tree.root.size() - 1 && tree.nodes <= NODES_MAX);
        let sums = tree.groups().iter().fold((0, 0), |sum, it| (sum.0 + it.keys, sum.1 + it.bytes));
        assert_eq!(sums, (50_000, total));
    }
}
