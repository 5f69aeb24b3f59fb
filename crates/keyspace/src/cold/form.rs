//! The forms of a value in a record: which values have one, and how they come back.
//!
//! ```text
//! tag   bits 4..8  the index in FORMS
//!       bits 0..4  a collection: the bit length of its number of elements; a module's value: the index of its type
//! ```
//!
//! A compressed value is spilled raw, because it would otherwise keep its dictionary alive.

use std::borrow::Cow;
use std::sync::Arc;

use ochre_cold::Stub;
use ochre_types::flat::Flat;
use ochre_types::form::Named::{Large, Small};
use ochre_types::module::{ModuleType, ModuleValue, module_types};
use ochre_types::text::{Text, TextBuffer};
use ochre_types::value::{Type, Value};

use crate::db::{INLINE_MAX, INLINE_STRING_MAX, Stored};
use crate::entry::Kind;
use crate::inline::{from_inline, packed_form};

/// The most elements of a cold collection. It is encoded and decoded under its shard's lock.
const ELEMENTS_MAX: usize = (1 << 15) - 1;
/// Number of the values of half a tag.
const NIBBLE: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    /// The bytes that an entry of this kind has.
    Plain(Kind),
    Flat(Flat),
    /// The result of [`ModuleValue::flat`].
    Module,
}

/// All forms. A collection with TTLs on its elements has none, because active expiry reads it.
#[rustfmt::skip]
const FORMS: [Form; NIBBLE] = {
    use Form::Plain;
    [
        Plain(Kind::Bytes), Plain(Kind::RawBytes), Plain(Kind::Int), Plain(Kind::List), Plain(Kind::Ints),
        Plain(Kind::Hash(Small)), Plain(Kind::Hash(Large)),
        Plain(Kind::Set(Small)), Plain(Kind::Set(Large)),
        Plain(Kind::Zset(Small)), Plain(Kind::Zset(Large)),
        Form::Flat(Flat::List), Form::Flat(Flat::Set), Form::Flat(Flat::Hash), Form::Flat(Flat::Zset),
        Form::Module,
    ]
};

impl Form {
    fn of(stored: Stored<'_>) -> Option<Self> {
        let kind = match stored {
            Stored::Inline(kind, _) => kind,
            Stored::Compressed(value) => Kind::inside(value),
            Stored::Object(Value::Str(_)) => Kind::RawBytes,
            Stored::Object(Value::Module(value)) => {
                return module_index(&**value).map(|_| Self::Module);
            }
            // The size comes first, because a packed collection counts its elements by a walk.
            Stored::Object(value)
                if value.is_larger_than(2 * ELEMENTS_MAX) && value.elements()? > ELEMENTS_MAX =>
            {
                return None;
            }
            Stored::Object(value) => match Flat::of(value) {
                Some(flat) => return Some(Self::Flat(flat)),
                None => packed_form(value)?.0,
            },
        };
        may_spill(kind).then_some(Self::Plain(kind))
    }

    fn of_stub(stub: Stub) -> Self {
        FORMS[usize::from(stub.tag()) / NIBBLE]
    }

    fn tag(self, detail: usize) -> u8 {
        let index = FORMS.iter().position(|form| *form == self).expect("each form is listed");
        debug_assert!(detail < NIBBLE);
        (index * NIBBLE + detail) as u8
    }
}

fn module_index(value: &dyn ModuleValue) -> Option<usize> {
    value.module_type().from_flat?;
    module_types().take(NIBBLE).position(|it| it == value.module_type())
}

fn module_type(stub: Stub) -> &'static ModuleType {
    module_types().nth(usize::from(stub.tag()) % NIBBLE).expect("the types never change")
}

/// Whether a value that lies in its entry with this kind may be spilled.
#[inline(always)]
pub(crate) fn may_spill(kind: Kind) -> bool {
    !matches!(kind, Kind::HashEx(_) | Kind::Compressed | Kind::Cold | Kind::Object)
}

/// The bytes that a value has in memory, if it may be spilled into a record of about `len_max` bytes.
pub(crate) fn spillable_bytes(stored: Stored<'_>, len_max: usize) -> Option<usize> {
    Form::of(stored)?;
    let (len, bytes) = match stored {
        Stored::Inline(_, bytes) => (bytes.len(), bytes.len()),
        Stored::Compressed(value) => (value.length(), value.stored.len()),
        Stored::Object(Value::Str(blob)) => (blob.len(), blob.len()),
        Stored::Object(value) => (value.original_bytes(), value.heap_bytes()),
    };
    (len <= len_max).then_some(bytes)
}

/// The bytes that [`encode`] may allocate.
pub(crate) fn encoding_bytes(stored: Stored<'_>) -> usize {
    match stored {
        Stored::Compressed(value) => value.length(),
        Stored::Object(value) if Flat::of(value).is_some() => value.original_bytes(),
        Stored::Object(Value::Module(value)) => value.heap_bytes(),
        _ => 0,
    }
}

/// The tag and the bytes of the record of a value that has [`spillable_bytes`].
pub(crate) fn encode<'a>(stored: Stored<'a>, buffer: &'a mut TextBuffer) -> (u8, Cow<'a, [u8]>) {
    let form = Form::of(stored).expect("the value may be spilled");
    let bits = |elements: Option<usize>| elements.map_or(0, |it| it.bit_width() as usize);
    let (detail, bytes) = match (form, stored) {
        (Form::Plain(kind), _) => {
            let bytes = match stored {
                Stored::Compressed(value) => Text::Compressed(value).bytes(buffer),
                _ => plain(stored).expect("the value is one buffer").1,
            };
            (bits(Stored::Inline(kind, bytes).elements()), bytes.into())
        }
        (_, Stored::Object(Value::Module(value))) => {
            (module_index(&**value).expect("the type has a flat form"), value.flat())
        }
        (_, Stored::Object(value)) => {
            let mut bytes = Vec::with_capacity(encoding_bytes(stored));
            Flat::encode(value, &mut bytes);
            (bits(value.elements()), bytes.into())
        }
        _ => unreachable!("a value in its entry is plain"),
    };
    (form.tag(detail), bytes)
}

/// The kind and the bytes of a value that is one buffer.
fn plain(stored: Stored<'_>) -> Option<(Kind, &[u8])> {
    match stored {
        Stored::Inline(kind, bytes) => Some((kind, bytes)),
        Stored::Object(Value::Str(blob)) => Some((Kind::RawBytes, blob)),
        Stored::Object(value) if Flat::of(value).is_none() => packed_form(value),
        _ => None,
    }
}

/// The place of a value that comes back from the disk.
pub(crate) enum Thawed {
    /// The record's bytes go into the entry, with this kind.
    Inline(Kind),
    Object(Value),
}

/// Brings the value of a stub back from the bytes of its record.
pub(crate) fn thaw(stub: Stub, bytes: &Arc<Vec<u8>>) -> Thawed {
    // The length of a list in its entry is counted by a walk.
    let inline_max = |kind| if kind == Kind::List { INLINE_MAX } else { INLINE_STRING_MAX };
    match Form::of_stub(stub) {
        Form::Plain(kind) if bytes.len() <= inline_max(kind) => Thawed::Inline(kind),
        Form::Plain(Kind::Bytes | Kind::RawBytes) => Thawed::Object(Value::Str(Arc::clone(bytes))),
        _ => Thawed::Object(decode(stub, bytes)),
    }
}

fn decode(stub: Stub, bytes: &[u8]) -> Value {
    match Form::of_stub(stub) {
        Form::Plain(kind) => from_inline(kind, bytes.to_vec()),
        Form::Flat(flat) => flat.decode(bytes),
        Form::Module => {
            let from_flat = module_type(stub).from_flat.expect("the value was spilled");
            Value::Module(from_flat(bytes))
        }
    }
}

/// Shows `look` the value of a stub, from the bytes of its record.
pub fn with_record<R>(stub: Stub, bytes: &[u8], look: impl FnOnce(Stored<'_>) -> R) -> R {
    match Form::of_stub(stub) {
        Form::Plain(kind) => look(Stored::Inline(kind, bytes)),
        _ => look(Stored::Object(&decode(stub, bytes))),
    }
}

/// Whether a key still has the value that came from these bytes. A decoded one is too dear to compare, so it counts
/// as the same only if no key at all `has_changed`.
pub(crate) fn is_same(stored: Stored<'_>, stub: Stub, bytes: &[u8], has_changed: bool) -> bool {
    match Form::of_stub(stub) {
        // A writer copies a string that is shared, so the same allocation has the same bytes.
        Form::Plain(_) if matches!(stored, Stored::Object(Value::Str(it)) if std::ptr::eq(&it[..], bytes)) => {
            true
        }
        Form::Plain(kind) => plain(stored) == Some((kind, bytes)),
        form => !has_changed && Form::of(stored) == Some(form),
    }
}

/// The form of a cold collection that was more than one buffer.
pub fn flat_of(stub: Stub) -> Option<Flat> {
    if let Form::Flat(flat) = Form::of_stub(stub) { Some(flat) } else { None }
}

/// The type of a cold value.
pub fn type_of(stub: Stub) -> Type {
    match Form::of_stub(stub) {
        Form::Plain(kind) => kind.plain_type(),
        Form::Flat(flat) => flat.type_of(),
        Form::Module => Type::Module(module_type(stub)),
    }
}

/// The number of elements of a cold collection, rounded down to a power of two.
pub fn elements(stub: Stub) -> usize {
    (1 << (usize::from(stub.tag()) % NIBBLE)) / 2
}

/// The most memory that bringing a value back takes, beside the bytes of its record.
pub fn thawed_bytes(stub: Stub) -> usize {
    /// The most bytes of a table for one element, and for none.
    const ELEMENT: usize = 96;
    const EMPTY: usize = 4096;

    let len = stub.length();
    match Form::of_stub(stub) {
        // A long string shares the allocation of its record.
        Form::Plain(Kind::Bytes | Kind::RawBytes) => len.min(INLINE_STRING_MAX),
        Form::Plain(_) => len,
        Form::Flat(Flat::List) => len + len / 4,
        Form::Flat(_) => len + len / 4 + 2 * elements(stub) * ELEMENT + EMPTY,
        Form::Module => 2 * len,
    }
}
