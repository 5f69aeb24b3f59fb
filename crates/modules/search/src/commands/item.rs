//! Nested replies that are built before they are written, for FT.INFO and FT.PROFILE.

use ochre_command::Reply;

use self::Item::{Bulk, Count, List, Map, Real};

/// A part of a reply.
pub(super) enum Item {
    Word(Vec<u8>),
    Bulk(Vec<u8>),
    Count(usize),
    Real(f64),
    List(Vec<Item>),
    Map(Pairs),
    /// A field's pairs and flags. RESP2 appends the flags, and RESP3 has them under `flags`.
    Field(Pairs, Vec<Item>),
}

pub(super) type Pairs = Vec<(&'static str, Item)>;

pub(super) fn word(text: impl AsRef<[u8]>) -> Item {
    Item::Word(text.as_ref().to_vec())
}

impl Item {
    pub(super) fn write(self, reply: &mut Reply<'_>) {
        match self {
            Self::Word(text) => reply.status(text),
            Bulk(text) => reply.bulk(text),
            Count(count) => reply.integer(count as i64),
            Real(x) => reply.double(x),
            List(items) => {
                reply.array(items.len());
                for item in items {
                    item.write(reply);
                }
            }
            Map(pairs) => {
                reply.map(pairs.len());
                flat(pairs).for_each(|item| item.write(reply));
            }
            Self::Field(mut pairs, flags) if reply.is_resp3() => {
                pairs.push(("flags", List(flags)));
                Map(pairs).write(reply);
            }
            Self::Field(pairs, flags) => List(flat(pairs).chain(flags).collect()).write(reply),
        }
    }
}

pub(super) fn flat(pairs: Pairs) -> impl Iterator<Item = Item> {
    pairs.into_iter().flat_map(|(name, value)| [word(name), value])
}
