//! Converts small values between their inline bytes and the general form used for edits.

use std::sync::Arc;

use ochre_base::num::format_i64;
use ochre_types::form::Named;
use ochre_types::hash::{Hash, HashRef};
use ochre_types::list::{List, ListRef};
use ochre_types::set::{Set, SetRef};
use ochre_types::value::Value;
use ochre_types::zset::{Zset, ZsetRef};

use crate::db::Stored;
use crate::entry::{Kind, int_value};

/// The entry kind and bytes of a single-buffer collection; `None` for other values.
pub fn packed_form(value: &Value) -> Option<(Kind, &[u8])> {
    Some(match value {
        Value::List(list) => (Kind::List, list.as_packed()?),
        Value::Hash(Hash::Packed(bytes, Named::Small)) => (Kind::Hash, bytes),
        Value::Hash(Hash::Packed(bytes, Named::Large)) => (Kind::HashNamedLarge, bytes),
        Value::Hash(Hash::PackedEx(bytes, Named::Small)) => (Kind::HashEx, bytes),
        Value::Hash(Hash::PackedEx(bytes, Named::Large)) => (Kind::HashExNamedLarge, bytes),
        Value::Set(Set::Ints(bytes)) => (Kind::Ints, bytes),
        Value::Set(Set::Packed(bytes, Named::Small)) => (Kind::Set, bytes),
        Value::Set(Set::Packed(bytes, Named::Large)) => (Kind::SetNamedLarge, bytes),
        Value::Zset(Zset::Packed(bytes, Named::Small)) => (Kind::Zset, bytes),
        Value::Zset(Zset::Packed(bytes, Named::Large)) => (Kind::ZsetNamedLarge, bytes),
        Value::Hash(Hash::Table(_)) | Value::Set(Set::Table(_)) | Value::Zset(Zset::Tree(_)) => {
            return None;
        }
        Value::Str(_) | Value::Stream(_) | Value::Module(_) => return None,
    })
}

/// The general form of an inline value.
pub fn from_inline(kind: Kind, bytes: Vec<u8>) -> Value {
    match kind {
        Kind::Bytes | Kind::RawBytes | Kind::Object => Value::Str(Arc::new(bytes)),
        Kind::Compressed => unreachable!("a compressed string needs its dictionary"),
        Kind::Int => {
            let mut text = [0; 20];
            Value::Str(Arc::new(format_i64(int_value(&bytes), &mut text).to_vec()))
        }
        Kind::List => Value::List(List::from_packed(bytes)),
        Kind::Hash => Value::Hash(Hash::Packed(bytes, Named::Small)),
        Kind::HashNamedLarge => Value::Hash(Hash::Packed(bytes, Named::Large)),
        Kind::HashEx => Value::Hash(Hash::PackedEx(bytes, Named::Small)),
        Kind::HashExNamedLarge => Value::Hash(Hash::PackedEx(bytes, Named::Large)),
        Kind::Ints => Value::Set(Set::Ints(bytes)),
        Kind::Set => Value::Set(Set::Packed(bytes, Named::Small)),
        Kind::SetNamedLarge => Value::Set(Set::Packed(bytes, Named::Large)),
        Kind::Zset => Value::Zset(Zset::Packed(bytes, Named::Small)),
        Kind::ZsetNamedLarge => Value::Zset(Zset::Packed(bytes, Named::Large)),
    }
}

/// Views of a collection, inline or large; `None` when the value is of another type.
impl<'a> Stored<'a> {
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
    #[inline]
    pub fn hash(self) -> Option<HashRef<'a>> {
        Some(match self {
            Self::Inline(Kind::Hash, bytes) => HashRef::Packed(bytes, Named::Small),
            Self::Inline(Kind::HashNamedLarge, bytes) => HashRef::Packed(bytes, Named::Large),
            Self::Inline(Kind::HashEx, bytes) => HashRef::PackedEx(bytes, Named::Small),
            Self::Inline(Kind::HashExNamedLarge, bytes) => HashRef::PackedEx(bytes, Named::Large),
            Self::Object(Value::Hash(hash)) => hash.view(),
            _ => return None,
        })
    }

    /// The value as a set.
    #[inline]
    pub fn set(self) -> Option<SetRef<'a>> {
        Some(match self {
            Self::Inline(Kind::Ints, bytes) => SetRef::Ints(bytes),
            Self::Inline(Kind::Set, bytes) => SetRef::Packed(bytes, Named::Small),
            Self::Inline(Kind::SetNamedLarge, bytes) => SetRef::Packed(bytes, Named::Large),
            Self::Object(Value::Set(set)) => set.view(),
            _ => return None,
        })
    }

    /// The value as a sorted set.
    #[inline]
    pub fn zset(self) -> Option<ZsetRef<'a>> {
        Some(match self {
            Self::Inline(Kind::Zset, bytes) => ZsetRef::Packed(bytes, Named::Small),
            Self::Inline(Kind::ZsetNamedLarge, bytes) => ZsetRef::Packed(bytes, Named::Large),
            Self::Object(Value::Zset(zset)) => zset.view(),
            _ => return None,
        })
    }
}
