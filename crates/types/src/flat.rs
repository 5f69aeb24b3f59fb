//! A collection of many allocations as one buffer, and back. A cold value is stored that way.
//!
//! The buffer is a [`packed`] sequence, and private to the process. Unlike the RDB format, it brings a collection
//! back in the same form, whatever its size and the thresholds are by then.
//!
//! ```text
//! list   page page ...     set   member member ...     hash   name value ...     zset   score (8) member ...
//! ```

use crate::hash::{Hash, HashTable};
use crate::list::List;
use crate::packed::{self, Encoded, Entry};
use crate::set::{Set, SetTable};
use crate::text::TextBuffer;
use crate::value::{Type, Value};
use crate::zset::{Zset, ZsetTree};

/// The large form that a buffer stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flat {
    /// A list that reports the encoding `quicklist`.
    List,
    /// A set's table.
    Set,
    /// A hash's table.
    Hash,
    /// A sorted set's tree.
    Zset,
}

impl Flat {
    /// The form of a large collection; `None` for any other value, and for one whose elements have TTLs.
    pub fn of(value: &Value) -> Option<Self> {
        match value {
            Value::List(list) if list.is_quicklist() => Some(Self::List),
            Value::Set(Set::Table(_)) => Some(Self::Set),
            Value::Hash(Hash::Table(table)) if table.expiring() == 0 => Some(Self::Hash),
            Value::Zset(Zset::Tree(_)) => Some(Self::Zset),
            _ => None,
        }
    }

    /// The type of the collection.
    pub fn type_of(self) -> Type {
        match self {
            Self::List => Type::List,
            Self::Set => Type::Set,
            Self::Hash => Type::Hash,
            Self::Zset => Type::Zset,
        }
    }

    /// Appends a collection that has such a form to `out`. O(n).
    pub fn encode(value: &Value, out: &mut Vec<u8>) {
        let mut put = |entry: Entry<'_>| Encoded::of_entry(entry).append_to(out);
        match value {
            Value::List(list) => list.pages().for_each(|page| put(Entry::Str(page))),
            Value::Set(set) => set.view().iter().for_each(put),
            Value::Hash(hash) => {
                let mut buffer = TextBuffer::default();
                for field in hash.view().iter(0) {
                    put(field.name);
                    put(Entry::Str(field.value.bytes(&mut buffer)));
                }
            }
            Value::Zset(zset) => {
                for entry in zset.view().iter() {
                    put(Entry::Str(&entry.score.to_le_bytes()));
                    put(Entry::Str(entry.member));
                }
            }
            Value::Str(_) | Value::Stream(_) | Value::Module(_) => {
                unreachable!("the value has no flat form")
            }
        }
    }

    /// Builds the collection from the result of [`Flat::encode`]. O(n).
    pub fn decode(self, bytes: &[u8]) -> Value {
        let mut entries = packed::iter(bytes);
        match self {
            Self::List => Value::List(List::from_pages(entries.map(Entry::to_vec))),
            Self::Set => {
                let mut table = Box::<SetTable>::default();
                entries.for_each(|member| _ = table.insert(member.canonical()));
                Value::Set(Set::Table(table))
            }
            Self::Hash => {
                let mut table = Box::<HashTable>::default();
                while let Some((name, value)) = entries.next().zip(entries.next()) {
                    table.put(name.text(&mut [0; 20]), value.text(&mut [0; 20]), |_| 0);
                }
                Value::Hash(Hash::Table(table))
            }
            Self::Zset => {
                let mut tree = Box::<ZsetTree>::default();
                while let Some((score, member)) = entries.next().zip(entries.next()) {
                    let score = score.text(&mut [0; 20]).try_into().expect("a score has 8 bytes");
                    tree.push(f64::from_le_bytes(score), member.text(&mut [0; 20]));
                }
                Value::Zset(Zset::Tree(tree))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::Limits;

    fn encoded(value: &Value) -> Vec<u8> {
        let mut bytes = Vec::new();
        Flat::encode(value, &mut bytes);
        bytes
    }

    /// The elements in an order that does not depend on the table.
    fn content(value: &Value) -> Vec<Vec<Vec<u8>>> {
        let elements = Vec::from_iter(packed::iter(&encoded(value)).map(Entry::to_vec));
        let stride = if matches!(value, Value::Hash(_) | Value::Zset(_)) { 2 } else { 1 };
        let mut content = Vec::from_iter(elements.chunks(stride).map(<[_]>::to_vec));
        if matches!(value, Value::Hash(_) | Value::Set(_)) {
            content.sort();
        }
        content
    }

    #[test]
    fn a_collection_comes_back_with_its_content_and_form_although_it_has_shrunk() {
        let limits = Limits::default();
        let text = |n: usize| match n % 4 {
            0 => n.to_string(),
            1 => format!("0{n}"),
            2 => format!("{}", n << 40),
            _ => format!("{n:0300}"),
        };
        for kept in [2, 1000] {
            let mut list = List::new();
            let mut set = Set::new();
            let mut hash = Hash::new();
            let mut zset = Zset::new();
            for n in 0..1000 {
                list.push_back(limits.list_page(), text(n).as_bytes());
                set.add(&limits, text(n).as_bytes());
                hash.set(&limits, text(n).as_bytes(), text(n + 1).as_bytes(), 0);
                let score = [-0.0, f64::INFINITY, 0.1 * n as f64][n % 3];
                zset.insert_or_update(score, text(n).as_bytes(), &limits);
            }
            for n in kept..1000 {
                set.remove(text(n).as_bytes());
                hash.remove(text(n).as_bytes(), 0);
                zset.remove(text(n).as_bytes());
            }

            let values = [Value::List(list), Value::Set(set), Value::Hash(hash), Value::Zset(zset)];
            for value in values {
                let form = Flat::of(&value).unwrap();
                let copy = form.decode(&encoded(&value));
                assert_eq!((Flat::of(&copy), copy.elements()), (Some(form), value.elements()));
                assert_eq!((form.type_of(), content(&copy)), (value.type_of(), content(&value)));
            }
        }
    }

    #[test]
    fn a_table_has_no_flat_form_while_a_field_has_a_ttl() {
        let mut hash = Hash::new();
        hash.set(&Limits::default(), b"name", b"value", 0);
        hash.convert_to_table();
        hash.set_expiry(b"name", 1 << 40);
        let mut value = Value::Hash(hash);
        assert_eq!(Flat::of(&value), None);

        value.fields_mut().unwrap().persist(b"name");
        assert_eq!(Flat::of(&value), Some(Flat::Hash));
    }
}
