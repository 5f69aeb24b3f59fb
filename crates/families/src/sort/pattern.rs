//! The BY and GET patterns of SORT, which locate an element's weight or value.
//!
//! ```text
//! weight_*        the string under the key that has the element in place of the star
//! object_*->name  the field of the hash under that key
//! #               the element itself
//! nosort          nothing: there is no star
//! ```
//!
//! Only the first star counts, and the first arrow after it; an arrow with nothing after it is part
//! of the key. A key that is absent or of another type gives nothing. Source: documentation of
//! SORT.

use ochre_command::Result;
use ochre_command::{Data, Key};
use ochre_keyspace::db::TextBuffer;

/// A parsed BY or GET pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pattern<'a> {
    /// The pattern `#`, which yields the element itself.
    Element,
    /// A pattern without `*`, which yields no value.
    Nothing,
    /// The value of a key or hash field.
    Key {
        before: &'a [u8],
        behind: &'a [u8],
        /// The hash field after `->`, if any.
        field: Option<&'a [u8]>,
    },
}

impl<'a> Pattern<'a> {
    pub(super) fn parse(text: &'a [u8]) -> Self {
        if text == b"#" {
            return Self::Element;
        }
        let Some(star) = text.iter().position(|byte| *byte == b'*') else {
            return Self::Nothing;
        };
        let before = &text[..star];
        let behind = &text[star + 1..];
        let arrow = behind.windows(2).position(|pair| pair == b"->");
        match arrow.filter(|at| at + 2 < behind.len()) {
            None => Self::Key { before, behind, field: None },
            Some(at) => Self::Key { before, behind: &behind[..at], field: Some(&behind[at + 2..]) },
        }
    }

    /// Appends the pattern's value for an element. Returns whether it exists.
    pub(super) fn append(
        &self,
        data: &mut Data<'_>,
        element: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<bool> {
        let (before, behind, field) = match *self {
            Self::Element => {
                out.extend_from_slice(element);
                return Ok(true);
            }
            Self::Nothing => return Ok(false),
            Self::Key { before, behind, field } => (before, behind, field),
        };
        let name = [before, element, behind].concat();
        let key = Key::new(&name);
        data.with_value(key, |data| append_value(data, key, field, out))
    }
}

/// Appends the string at `key`, or a field of the hash there. Returns whether it exists.
fn append_value(
    data: &mut Data<'_>,
    key: Key<'_>,
    field: Option<&[u8]>,
    out: &mut Vec<u8>,
) -> bool {
    let Some(field) = field else {
        let Ok(Some(text)) = data.text(key) else { return false };
        out.extend_from_slice(text.bytes(&mut TextBuffer::default()));
        return true;
    };
    let now = data.env.expiry_now.as_millis().max(0) as u64;
    let hash = data.stored(key).and_then(|stored| crate::hash::hash_view(stored).ok());
    let Some(value) = hash.and_then(|hash| hash.value(field, now)) else { return false };
    out.extend_from_slice(value.bytes(&mut TextBuffer::default()));
    true
}
