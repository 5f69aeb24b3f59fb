//! String commands, with one file per operation.
//!
//! A string is read as [`Text`]: bytes in the key's entry, an integer, or a reference-counted large
//! string. Large strings (above `SHARED_MIN`) are not copied into a reply.
//!
//! Source: documentation of the string commands of Redis 8.8 and Valkey 9.1.

use ochre_base::num::{I64_TEXT_MAX, format_i64};
use ochre_command::Reply;
use ochre_keyspace::db::Text;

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

/// Writes a string to the reply.
#[inline]
fn write(reply: &mut Reply<'_>, text: Text<'_>) {
    match text {
        Text::Bytes(bytes) => reply.bulk(bytes),
        Text::Int(n) => reply.bulk_i64(n),
        Text::Blob(blob) if blob.len() > SHARED_MIN => reply.shared_bulk(blob),
        Text::Blob(blob) => reply.bulk(&blob[..]),
    }
}

/// The bytes of a string value. An integer is formatted into `room`.
#[inline]
fn bytes<'a>(text: Text<'a>, room: &'a mut [u8; I64_TEXT_MAX]) -> &'a [u8] {
    match text {
        Text::Bytes(bytes) => bytes,
        Text::Int(n) => format_i64(n, room),
        Text::Blob(blob) => blob,
    }
}

/// The length of a string in bytes.
#[inline]
fn length(text: Text<'_>) -> usize {
    bytes(text, &mut [0; I64_TEXT_MAX]).len()
}
