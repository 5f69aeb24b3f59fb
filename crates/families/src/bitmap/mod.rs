//! Bitmap commands: single bits, counts and searches ([`bits`]), combinations ([`combine`]) and integers
//! of any width ([`field`]), all on the bytes of a string.
//!
//! A write edits the string in place, as APPEND and SETRANGE do. A modified string reports the
//! `raw` encoding.
//!
//! Source: documentation of the bitmap commands of Redis 8.2; texts and order of checks as
//! redis-server 7.0.15, and as valkey-server 9.1 where that checks more before it looks at the key.

use std::sync::Arc;

use ochre_base::clock::UnixTime;
use ochre_base::num::parse_i64;
use ochre_base::token;
use ochre_command::outcome::{ReplyError, Result};
use ochre_command::{Ctx, Data, Key};
use ochre_keyspace::db::{INLINE_STRING_MAX, NewValue, TextBuffer};
use ochre_types::table::EntryRef;
use ochre_types::value::Value;
use smallvec::SmallVec;

use crate::string::change::pad;

pub mod bits;
pub mod combine;
pub mod field;

/// The error for a bit offset that is invalid or exceeds the maximum string length.
const BAD_OFFSET: ReplyError =
    ReplyError::fixed("ERR bit offset is not an integer or out of range");

/// Parses a bit offset and checks it against the maximum string length.
#[inline]
fn bit_offset(ctx: &Ctx<'_>, arg: &[u8]) -> Result<u64> {
    scaled_offset(ctx, arg, 1)
}

/// Parses a bit offset given in units of `scale` bits.
fn scaled_offset(ctx: &Ctx<'_>, arg: &[u8], scale: u64) -> Result<u64> {
    let index = parse_i64(arg).and_then(|index| u64::try_from(index).ok()).ok_or(BAD_OFFSET)?;
    let offset = index.checked_mul(scale).ok_or(BAD_OFFSET)?;
    if i64::try_from(offset).is_err() || offset / 8 >= ctx.data.env.string_max as u64 {
        return Err(BAD_OFFSET);
    }
    Ok(offset)
}

/// Edits a string's bytes, zero-padded to at least `len`. Creates the key if it is absent. The
/// caller has checked the type.
pub(crate) fn with_bytes_mut<R>(
    data: &mut Data<'_>,
    key: Key<'_>,
    entry_ref: Option<EntryRef>,
    len: usize,
    change: impl FnOnce(&mut [u8]) -> R,
) -> Result<R> {
    let old_len = match entry_ref {
        Some(entry_ref) => data.text_at(key, entry_ref)?.length(),
        None => 0,
    };
    if len > old_len {
        token::reserve(len - old_len)?;
    }

    let Some(entry_ref) = entry_ref else {
        return Ok(make(data, key, None, &[], len, change));
    };
    data.touch(key, entry_ref);

    let db = data.db_mut(key);
    if let Some(large) = db.blob_mut(entry_ref)? {
        pad(large, len)?;
        return Ok(change(large));
    }

    if let Some(small) = db.inline_text_mut(entry_ref)
        && small.len() >= len
    {
        return Ok(change(small));
    }

    let mut buffer = TextBuffer::default();
    let old = data.text_at(key, entry_ref)?.bytes(&mut buffer);
    let old: SmallVec<u8, INLINE_STRING_MAX> = SmallVec::from(old);
    Ok(make(data, key, Some(entry_ref), &old, len, change))
}

/// Builds and stores a new string from a copy of the old value.
fn make<R>(
    data: &mut Data<'_>,
    key: Key<'_>,
    entry_ref: Option<EntryRef>,
    old: &[u8],
    len: usize,
    change: impl FnOnce(&mut [u8]) -> R,
) -> R {
    let len = len.max(old.len());
    if len <= INLINE_STRING_MAX {
        let mut text: SmallVec<u8, INLINE_STRING_MAX> = SmallVec::from(old);
        text.resize(len, 0);
        let result = change(&mut text);
        let expiry = entry_ref.and_then(|entry_ref| data.expiry_at(key, entry_ref));
        data.put(key, entry_ref, NewValue::Raw(&text), expiry);
        return result;
    }
    let mut text = vec![0; len];
    text[..old.len()].copy_from_slice(old);
    let result = change(&mut text);
    let expiry = entry_ref.and_then(|entry_ref| data.expiry_at(key, entry_ref));
    put_raw(data, key, entry_ref, text, expiry);
    result
}

/// Stores a string that is reported as `raw`, without a copy if it is large.
pub(crate) fn put_raw(
    data: &mut Data<'_>,
    key: Key<'_>,
    entry_ref: Option<EntryRef>,
    text: Vec<u8>,
    expiry: Option<UnixTime>,
) {
    if text.len() <= INLINE_STRING_MAX {
        data.put(key, entry_ref, NewValue::Raw(&text), expiry);
    } else {
        data.put(key, entry_ref, NewValue::Whole(Value::Str(Arc::new(text))), expiry);
    }
}
