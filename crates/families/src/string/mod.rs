//! String commands, with one file per operation.
//!
//! A string is read as [`Text`]: bytes in the key's entry, an integer, or a reference-counted large
//! string. Large strings (above `SHARED_MIN`) are not copied into a reply: the reply gets the
//! header and the line end, and `PendingEffects::blobs` records where the engine inserts the shared
//! bytes.
//!
//! Source: documentation of the string commands of Redis 8.8 and Valkey 9.1.

use std::sync::Arc;

use ochre_base::num::{I64_TEXT_MAX, format_i64};
use ochre_command::{Ctx, Reply};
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

/// A large string that is to be sent without a copy.
type Blob = Arc<Vec<u8>>;

/// Writes a string to the reply. A large string is returned instead, for the caller to pass to
/// [`share`] after the borrow ends.
#[inline]
fn write(reply: &mut Reply<'_>, text: Text<'_>) -> Option<Blob> {
    match text {
        Text::Bytes(bytes) => reply.bulk(bytes),
        Text::Int(n) => reply.bulk_i64(n),
        Text::Blob(blob) if blob.len() > SHARED_MIN => return Some(Arc::clone(blob)),
        Text::Blob(blob) => reply.bulk(&blob[..]),
    }
    None
}

/// Records a large string to be sent at the current position of the reply.
#[cold]
fn share(ctx: &mut Ctx<'_>, blob: Blob) {
    ctx.reply.bulk_header(blob.len());
    ctx.data.work.blobs.push((ctx.reply.len(), blob));
    ctx.reply.raw(b"\r\n");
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
