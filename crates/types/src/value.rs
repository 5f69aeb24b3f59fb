//! A value in its general form, used for values that are not inline and for edits.

use std::sync::Arc;

use ochre_base::memory::occupied;

use crate::hash::Hash;
use crate::list::List;
use crate::module::{ModuleType, ModuleValue};
use crate::packed;
use crate::set::Set;
use crate::stream::Stream;
use crate::table::{Lines, Stage};
use crate::zset::Zset;

/// A value's type, as reported by TYPE.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Type {
    /// The string type, which includes bitmaps and HyperLogLogs.
    String,
    /// The list type.
    List,
    /// The set type.
    Set,
    /// The sorted set type, which includes geospatial indexes.
    Zset,
    /// The hash type.
    Hash,
    /// The stream type.
    Stream,
    /// Any other type, such as a Bloom filter.
    Module(&'static ModuleType),
}

impl Type {
    /// The name that TYPE reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::Zset => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
            Self::Module(kind) => kind.name,
        }
    }
}

/// An owned value of any data type. A stored collection is never empty; streams and module
/// values may be.
#[derive(Debug)]
pub enum Value {
    /// A string's bytes; reference-counted, so that a reply can send them without a copy.
    Str(Arc<Vec<u8>>),
    /// A list of strings, stored in pages.
    List(List),
    /// A set of distinct strings.
    Set(Set),
    /// A set of members ordered by score.
    Zset(Zset),
    /// A map from fields to values.
    Hash(Hash),
    /// A stream with its consumer groups.
    Stream(Box<Stream>),
    /// A value of any other type, such as a Bloom filter.
    Module(Box<dyn ModuleValue>),
}

impl Default for Value {
    fn default() -> Self {
        Self::Str(Arc::default())
    }
}

impl Value {
    /// The value's type.
    #[inline]
    pub fn type_of(&self) -> Type {
        match self {
            Self::Str(_) => Type::String,
            Self::List(_) => Type::List,
            Self::Set(_) => Type::Set,
            Self::Zset(_) => Type::Zset,
            Self::Hash(_) => Type::Hash,
            Self::Stream(_) => Type::Stream,
            Self::Module(value) => Type::Module(value.module_type()),
        }
    }

    /// Whether the value is an empty collection. Always false for strings, streams and module values.
    #[inline]
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Str(_) | Self::Stream(_) | Self::Module(_) => false,
            Self::List(list) => list.is_empty(),
            Self::Set(set) => set.is_empty(),
            Self::Zset(zset) => zset.is_empty(),
            Self::Hash(hash) => hash.is_empty(),
        }
    }

    /// The number of elements of a list, set, sorted set or hash, with the expired ones.
    pub fn elements(&self) -> Option<usize> {
        match self {
            Self::Str(_) | Self::Stream(_) | Self::Module(_) => None,
            Self::List(list) => Some(list.len()),
            Self::Set(set) => Some(set.len()),
            Self::Zset(zset) => Some(zset.len()),
            Self::Hash(hash) => Some(hash.len()),
        }
    }

    /// The fields of a hash, or the members of a set in the form that has TTLs. They expire alike.
    #[inline]
    pub fn fields(&self) -> Option<&Hash> {
        match self {
            Self::Hash(hash) => Some(hash),
            Self::Set(Set::Expiring(set)) => Some(&set.members),
            _ => None,
        }
    }

    /// Like [`Value::fields`], for changes.
    #[inline]
    pub fn fields_mut(&mut self) -> Option<&mut Hash> {
        match self {
            Self::Hash(hash) => Some(hash),
            Self::Set(set) => set.ttls_mut(),
            _ => None,
        }
    }

    /// Collects the cache lines to prefetch for looking up one field or member.
    pub fn note(&self, element: &[u8], stage: Stage, lines: &mut Lines) {
        match self {
            Self::Hash(Hash::Table(table)) => table.note(element, stage, lines),
            Self::Set(Set::Table(table)) => table.note(element, stage, lines),
            Self::Zset(Zset::Tree(tree)) => tree.note(element, stage, lines),
            _ => {}
        }
    }

    /// Heap bytes held.
    pub fn heap_bytes(&self) -> usize {
        match self {
            Self::Str(blob) => occupied(size_of::<Vec<u8>>() + 16) + occupied(blob.capacity()),
            Self::List(list) => list.heap_bytes(),
            Self::Set(set) => set.heap_bytes(),
            Self::Zset(zset) => zset.heap_bytes(),
            Self::Hash(hash) => hash.heap_bytes(),
            Self::Stream(stream) => stream.heap_bytes(),
            Self::Module(value) => value.heap_bytes(),
        }
    }

    /// Like [`Value::heap_bytes`], as if nothing were compressed. A reply or a payload needs about as much.
    pub fn original_bytes(&self) -> usize {
        match self {
            Self::Hash(Hash::Table(table)) => self.heap_bytes() + table.compressed_sizes().saved(),
            _ => self.heap_bytes(),
        }
    }

    /// Whether the value holds more than `bytes`, if an element counts as 16 bytes at least. Unlike
    /// [`Value::original_bytes`], it does not walk the pages of a long collection.
    pub fn is_larger_than(&self, bytes: usize) -> bool {
        let elements = match self {
            Self::List(list) => list.len(),
            Self::Set(Set::Table(table)) => table.len(),
            Self::Set(Set::Expiring(set)) => set.members.len(),
            Self::Zset(Zset::Tree(tree)) => tree.len(),
            Self::Hash(Hash::Table(table)) => table.len(),
            Self::Stream(stream) => stream.len() as usize + stream.groups().len(),
            _ => 0,
        };
        elements > bytes / 16 || self.original_bytes() > bytes
    }

    /// Approximate number of allocations freed on drop: one per page for large forms.
    pub fn free_effort(&self) -> usize {
        match self {
            Self::Str(_) => 1,
            Self::List(list) => list.pages().len(),
            Self::Stream(stream) => stream.free_effort(),
            Self::Module(value) => value.free_effort(),
            Self::Set(Set::Table(_) | Set::Expiring(_))
            | Self::Zset(Zset::Tree(_))
            | Self::Hash(Hash::Table(_)) => self.heap_bytes() / 1024,
            Self::Set(_) | Self::Zset(_) | Self::Hash(_) => 1,
        }
    }

    /// Copies the value. Strings and module values are shared until written (copy on write). O(n).
    pub fn duplicate(&self) -> Self {
        match self {
            Self::Str(blob) => Self::Str(Arc::clone(blob)),
            Self::List(list) => Self::List(list.clone()),
            Self::Set(set) => Self::Set(set.view().duplicate()),
            Self::Zset(zset) => Self::Zset(zset.view().duplicate()),
            Self::Hash(hash) => Self::Hash(hash.view().duplicate()),
            Self::Stream(stream) => Self::Stream(stream.clone()),
            Self::Module(value) => Self::Module(value.share()),
        }
    }

    /// Frees the spare capacity of a small collection's buffer.
    pub fn shrink_to_fit(&mut self) {
        match self {
            Self::Hash(Hash::Packed(bytes, _) | Hash::PackedEx(bytes, _))
            | Self::Set(Set::Ints(bytes) | Set::Packed(bytes, _))
            | Self::Zset(Zset::Packed(bytes, _)) => packed::shrink_to_class(bytes),
            Self::List(list) => list.shrink_to_fit(),
            _ => {}
        }
    }

    /// Returns a small value's buffer for reuse as scratch space.
    pub fn into_buffer(self) -> Vec<u8> {
        match self {
            Self::Hash(Hash::Packed(bytes, _) | Hash::PackedEx(bytes, _))
            | Self::Set(Set::Ints(bytes) | Set::Packed(bytes, _))
            | Self::Zset(Zset::Packed(bytes, _)) => bytes,
            Self::List(list) => list.into_packed().unwrap_or_default(),
            Self::Str(blob) => Arc::try_unwrap(blob).unwrap_or_default(),
            Self::Hash(Hash::Table(_))
            | Self::Set(Set::Table(_) | Set::Expiring(_))
            | Self::Zset(Zset::Tree(_))
            | Self::Stream(_)
            | Self::Module(_) => Vec::new(),
        }
    }
}
