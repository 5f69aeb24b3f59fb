//! Converts small values between their inline bytes and the general form used for edits.

use std::sync::Arc;

use ochre_base::num::format_i64;
use ochre_types::hash::{Hash, HashRef};
use ochre_types::list::{List, ListRef};
use ochre_types::set::{Set, SetRef};
use ochre_types::value::{Type, Value};
use ochre_types::zset::{Zset, ZsetRef};

use crate::db::{Stored, Text};
use crate::entry::{Kind, int_value};

/// The entry kind and bytes of a single-buffer collection; `None` for other values.
pub fn packed_form(value: &Value) -> Option<(Kind, &[u8])> {
    Some(match value {
        Value::List(list) => (Kind::List, list.as_packed()?),
        Value::Hash(Hash::Packed(bytes, named)) => (Kind::Hash(*named), bytes),
        Value::Hash(Hash::PackedEx(bytes, named)) => (Kind::HashEx(*named), bytes),
        Value::Set(Set::Ints(bytes)) => (Kind::Ints, bytes),
        Value::Set(Set::Packed(bytes, named)) => (Kind::Set(*named), bytes),
        Value::Zset(Zset::Packed(bytes, named)) => (Kind::Zset(*named), bytes),
        Value::Hash(Hash::Table(_))
        | Value::Set(Set::Table(_) | Set::Expiring(_))
        | Value::Zset(Zset::Tree(_)) => {
            return None;
        }
        Value::Str(_) | Value::Stream(_) | Value::Module(_) => return None,
    })
}

/// The general form of an inline value.
pub fn from_inline(kind: Kind, bytes: Vec<u8>) -> Value {
    match kind {
        Kind::Bytes | Kind::RawBytes => Value::Str(Arc::new(bytes)),
        Kind::Compressed | Kind::Cold | Kind::Object => unreachable!("{kind:?} is no plain value"),
        Kind::Int => {
            let mut text = [0; 20];
            Value::Str(Arc::new(format_i64(int_value(&bytes), &mut text).to_vec()))
        }
        Kind::List => Value::List(List::from_packed(bytes)),
        Kind::Hash(named) => Value::Hash(Hash::Packed(bytes, named)),
        Kind::HashEx(named) => Value::Hash(Hash::PackedEx(bytes, named)),
        Kind::Ints => Value::Set(Set::Ints(bytes)),
        Kind::Set(named) => Value::Set(Set::Packed(bytes, named)),
        Kind::Zset(named) => Value::Zset(Zset::Packed(bytes, named)),
    }
}

/// Views of a value, inline or large; `None` when the value is of another type.
impl<'a> Stored<'a> {
    /// The value as a string.
    #[inline]
    pub fn text(self) -> Option<Text<'a>> {
        match self {
            Self::Inline(Kind::Bytes | Kind::RawBytes, bytes) => Some(Text::Bytes(bytes)),
            Self::Inline(Kind::Int, bytes) => Some(Text::Int(int_value(bytes))),
            Self::Compressed(value) => {
                (Kind::inside(value) == Kind::Bytes).then_some(Text::Compressed(value))
            }
            Self::Object(Value::Str(blob)) => Some(Text::Blob(blob)),
            _ => None,
        }
    }

    /// The value's type.
    pub fn type_of(self) -> Type {
        match self {
            Self::Inline(kind, _) => kind.plain_type(),
            Self::Compressed(value) => Kind::inside(value).plain_type(),
            Self::Object(value) => value.type_of(),
        }
    }

    /// The number of elements of a list, set, sorted set or hash that is [`Stored::readable`].
    pub fn elements(self) -> Option<usize> {
        let set = || self.set().map(SetRef::len);
        let zset = || self.zset().map(ZsetRef::len);
        let hash = || self.hash().map(HashRef::len);
        self.list().map(|list| list.len()).or_else(set).or_else(zset).or_else(hash)
    }

    /// The value as a list.
    #[inline]
    pub fn list(self) -> Option<ListRef<'a>> {
        match self {
            Self::Inline(Kind::List, bytes) => Some(ListRef::Packed(bytes)),
            Self::Object(Value::List(list)) => Some(list.view()),
            _ => None,
        }
    }

    /// The value as a hash.
    ///
    /// # Panics
    /// If it is a compressed hash, which must first be made [`Stored::readable`].
    #[inline]
    pub fn hash(self) -> Option<HashRef<'a>> {
        Some(match self {
            Self::Inline(Kind::Hash(named), bytes) => HashRef::Packed(bytes, named),
            Self::Inline(Kind::HashEx(named), bytes) => HashRef::PackedEx(bytes, named),
            Self::Object(Value::Hash(hash)) => hash.view(),
            Self::Compressed(value) => {
                assert_eq!(Kind::inside(value), Kind::Bytes, "a hash is read in its original form");
                return None;
            }
            _ => return None,
        })
    }

    /// The value as a set. It includes expired members, until [`SetRef::at`] gives it a time.
    #[inline]
    pub fn set(self) -> Option<SetRef<'a>> {
        Some(match self {
            Self::Inline(Kind::Ints, bytes) => SetRef::Ints(bytes),
            Self::Inline(Kind::Set(named), bytes) => SetRef::Packed(bytes, named),
            Self::Object(Value::Set(set)) => set.view(),
            _ => return None,
        })
    }

    /// The value as a sorted set.
    #[inline]
    pub fn zset(self) -> Option<ZsetRef<'a>> {
        Some(match self {
            Self::Inline(Kind::Zset(named), bytes) => ZsetRef::Packed(bytes, named),
            Self::Object(Value::Zset(zset)) => zset.view(),
            _ => return None,
        })
    }
}
