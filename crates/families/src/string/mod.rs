//! String commands, with one file per operation.
//!
//! A string is read as [`Text`]: bytes in the key's entry, an integer, or a reference-counted large
//! string. Large strings (above `SHARED_MIN`) are not copied into a reply.
//!
//! Source: documentation of the string commands of Redis 8.8 and Valkey 9.1.

use ochre_command::Reply;
use ochre_keyspace::db::{Text, TextBuffer};

pub mod change;
pub mod digest;
pub mod increx;
pub mod lcs;
pub mod many;
pub mod number;
mod options;
pub mod read;
pub mod set;

/// Minimum size in bytes of a value that is sent without copying.
const SHARED_MIN: usize = 16 * 1024;

/// Writes a string, or the value of a field, to the reply.
#[inline]
pub(crate) fn write(reply: &mut Reply<'_>, text: Text<'_>) {
    match text {
        Text::Bytes(bytes) => reply.bulk(bytes),
        Text::Int(n) => reply.bulk_i64(n),
        Text::Blob(blob) if blob.len() > SHARED_MIN => reply.shared_bulk(blob),
        _ => write_copy(reply, text),
    }
}

#[inline(never)]
fn write_copy(reply: &mut Reply<'_>, text: Text<'_>) {
    match text {
        Text::Compressed(value) => reply.built_bulk(value.length(), || value.to_vec()),
        _ => reply.bulk(text.bytes(&mut TextBuffer::default())),
    }
}
