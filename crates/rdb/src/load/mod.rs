//! Loading one value, of any type that any published version wrote.
//!
//! The local thresholds determine the value's form, regardless of its encoding in the file. For
//! example, an intset above `set-max-intset-entries` is converted. All nested encodings are fully
//! validated: sizes, counts, backward lengths, the order of integers, that no member or field is
//! duplicated, that scores are numbers and ids ascend.
//!
//! Costs: O(n) for lists and strings, O(n log n) for the others at most. Failure: see
//! [`LoadError`]; a collection without elements is [`LoadError::Empty`], which does not fail a file
//! load.

mod hash;
mod input;
mod list;
mod roaring;
mod set;
mod source;
mod stream;
pub(crate) mod template;
mod ziplist;
mod zipmap;
mod zset;

use std::io::Read;

use ochre_types::limits::Limits;
use ochre_types::packed::Entry;
use ochre_types::value::Value;

pub(crate) use self::input::{Input, Text, reserve};
pub(crate) use self::source::ENVELOPE_BYTES;
pub(crate) use self::template::Templates;
#[cfg(test)]
pub(crate) use self::ziplist::tests::build as ziplist_of;
use crate::error::{GCRA, LoadError, Result};
use crate::format::{Family, kind};
use crate::listpack;

/// A value decoded from an RDB file or DUMP payload.
#[derive(Debug)]
pub enum LoadedValue {
    /// A string value as raw bytes.
    Text(Vec<u8>),
    /// A string that was saved as an integer.
    Int(i64),
    /// A value of any non-string type.
    Whole(Value),
}

/// Loads the value of type `kind` that comes next.
pub(crate) fn value<R: Read>(
    input: &mut Input<R>,
    kind: u8,
    family: Family,
    templates: &Templates,
    limits: &Limits,
) -> Result<LoadedValue> {
    let whole = match kind {
        kind::STRING => {
            return Ok(match input.text()? {
                Text::Bytes(bytes) => LoadedValue::Text(bytes),
                Text::Int(n) => LoadedValue::Int(n),
            });
        }
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_QUICKLIST | kind::LIST_QUICKLIST_2 => {
            Value::List(list::load(input, kind, limits)?)
        }
        kind::SET | kind::SET_INTSET | kind::SET_LISTPACK => {
            Value::Set(set::load(input, kind, limits)?)
        }
        kind::SET_EXPIRY | kind::SET_LISTPACK_EXPIRY => {
            Value::Set(set::load_with_ttls(input, kind, limits)?)
        }
        kind::COMPACT_HASH_LISTPACK..=kind::COMPACT_HASH_REF => {
            Value::Hash(template::load(input, kind, templates, limits)?)
        }
        kind::ROARING_BITMAP => return roaring::load(input).map(LoadedValue::Text),
        kind::GCRA => return Err(GCRA),
        kind::ZSET | kind::ZSET_2 | kind::ZSET_ZIPLIST | kind::ZSET_LISTPACK => {
            Value::Zset(zset::load(input, kind, limits)?)
        }
        kind::HASH
        | kind::HASH_ZIPMAP
        | kind::HASH_ZIPLIST
        | kind::HASH_LISTPACK
        | kind::VALKEY_HASH_EXPIRY
        | kind::HASH_EXPIRY
        | kind::HASH_LISTPACK_EXPIRY
        | kind::HASH_LISTPACK_EXPIRY_PRE_RELEASE => {
            Value::Hash(hash::load(input, kind, family, limits)?)
        }
        kind::STREAM_1 | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
            return Ok(LoadedValue::Whole(Value::Stream(Box::new(stream::load(input, kind)?))));
        }
        kind::MODULE => Value::Module(crate::module::load(input)?),
        kind::MODULE_PRE_RELEASE => {
            return Err(LoadError::Module("of a release candidate".to_owned()));
        }
        kind::ARRAY => Value::Module(crate::array::load(input)?),
        other => return Err(LoadError::UnknownType(other)),
    };
    if whole.is_empty() { Err(LoadError::Empty) } else { Ok(LoadedValue::Whole(whole)) }
}

/// The elements of a packed encoding in `bytes`: a listpack or a ziplist.
fn elements(bytes: &[u8], is_ziplist: bool) -> Result<Elements<'_>> {
    Ok(if is_ziplist {
        Elements::Ziplist(ziplist::Walk::new(bytes)?)
    } else {
        Elements::Listpack(listpack::Walk::new(bytes)?)
    })
}

/// An iterator over either a listpack or a ziplist.
#[derive(Debug, Clone)]
enum Elements<'a> {
    Listpack(listpack::Walk<'a>),
    Ziplist(ziplist::Walk<'a>),
}

impl<'a> Iterator for Elements<'a> {
    type Item = Result<Entry<'a>>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Listpack(walk) => walk.next(),
            Self::Ziplist(walk) => walk.next(),
        }
    }
}
