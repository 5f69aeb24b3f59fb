//! Saving lists, sets, sorted sets and hashes.

use ochre_base::backlen::{Backlen, DISPUTED_FROM, has_two_forms};
use ochre_base::num::{F64_TEXT_MAX, format_f64};
use ochre_types::flat::Flat;
use ochre_types::form::Named;
use ochre_types::hash::{Field, HashRef};
use ochre_types::list::ListRef;
use ochre_types::packed::{self, Entry};
use ochre_types::set::SetRef;
use ochre_types::text::TextBuffer;
use ochre_types::zset::{Order, ZsetRef};

use super::{put_entry, put_len, put_string};
use crate::format::{Dialect, Family, container, kind};
use crate::listpack::Writer;

/// List elements above this size are saved as plain nodes, as in Redis 7.2 by default.
const PLAIN_ABOVE: usize = 8192;
/// The plain node threshold for Redis 7.0, which packs anything smaller.
const PLAIN_ABOVE_7_0: usize = (1 << 30) - 64;

/// Appends a collection from the result of [`Flat::encode`]; returns its type.
pub(super) fn flat(out: &mut Vec<u8>, flat: Flat, bytes: &[u8], dialect: &Dialect) -> u8 {
    let stride = if matches!(flat, Flat::Hash | Flat::Zset) { 2 } else { 1 };
    put_len(out, (packed::count(bytes) / stride) as u64);

    let mut entries = packed::iter(bytes);
    let mut buffer = [0; 20];
    match flat {
        Flat::List => {
            entries.for_each(|page| put_page(out, page.text(&mut buffer), dialect));
            dialect.list_kind()
        }
        Flat::Set | Flat::Hash => {
            entries.for_each(|entry| put_entry(out, entry, dialect));
            if flat == Flat::Set { kind::SET } else { kind::HASH }
        }
        Flat::Zset => {
            // The highest comes first, as for a tree.
            while let Some((member, score)) = entries.next_back().zip(entries.next_back()) {
                put_entry(out, member, dialect);
                out.extend_from_slice(score.text(&mut buffer));
            }
            kind::ZSET_2
        }
    }
}

/// Appends a list; returns its type.
pub(super) fn list(out: &mut Vec<u8>, list: ListRef<'_>, dialect: &Dialect) -> u8 {
    match list {
        ListRef::Packed(bytes) => {
            put_len(out, 1);
            put_page(out, bytes, dialect);
        }
        ListRef::Pages(list) => {
            put_len(out, list.pages().len() as u64);
            list.pages().for_each(|bytes| put_page(out, bytes, dialect));
        }
    }
    dialect.list_kind()
}

/// Appends a page of a list: a packed sequence.
pub(super) fn put_page(out: &mut Vec<u8>, bytes: &[u8], dialect: &Dialect) {
    if !dialect.has_listpacks() {
        return put_string(out, &ziplist(packed::iter(bytes)), dialect);
    }
    let older = dialect.version() <= Dialect::REDIS_7_0.version();
    let plain_above = if older { PLAIN_ABOVE_7_0 } else { PLAIN_ABOVE };
    if (bytes.len() > plain_above || !has_one_form(bytes))
        && let Some((Entry::Str(text), after)) = packed::entry_at(bytes, 0)
        && after == bytes.len()
    {
        put_len(out, container::PLAIN);
        return put_string(out, text, dialect);
    }
    put_len(out, container::PACKED);
    put_listpack(out, bytes.len(), packed::iter(bytes), dialect);
}

/// Whether all servers read the same listpack of these packed elements: see [`ochre_base::backlen`].
fn has_one_form(bytes: &[u8]) -> bool {
    let is_disputed = |entry| matches!(entry, Entry::Str(text) if has_two_forms(text.len()));
    bytes.len() < DISPUTED_FROM || !packed::iter(bytes).any(is_disputed)
}

/// Encodes a ziplist whose entries are all strings. See `load/ziplist.rs` for the layout.
fn ziplist<'a>(entries: impl Iterator<Item = Entry<'a>>) -> Vec<u8> {
    const HEADER: usize = 10;
    let mut out = vec![0; HEADER];
    let mut last = HEADER;
    let mut count = 0_u16;
    for entry in entries {
        let previous = out.len() - last;
        last = out.len();
        count = count.saturating_add(1);
        match u8::try_from(previous) {
            Ok(short @ ..254) => out.push(short),
            _ => out.extend([254].into_iter().chain((previous as u32).to_le_bytes())),
        }
        let mut buffer = [0; 20];
        let text = entry.text(&mut buffer);
        // Up to 32 bits, a ziplist encodes a string's length as an RDB file does.
        put_len(&mut out, text.len() as u64);
        out.extend_from_slice(text);
    }
    out.push(0xFF);
    let sizes = [out.len() as u32, last as u32].map(u32::to_le_bytes);
    out[..HEADER].copy_from_slice(&[sizes.as_flattened(), &count.to_le_bytes()].concat());
    out
}

/// Appends canonical entries as a listpack in a string.
fn put_listpack<'a>(
    out: &mut Vec<u8>,
    about: usize,
    entries: impl Iterator<Item = Entry<'a>>,
    dialect: &Dialect,
) {
    let mut listpack =
        Writer::with_capacity(about + about / 8, dialect.backlen.unwrap_or(Backlen::Short));
    entries.for_each(|entry| listpack.push(entry));
    put_string(out, &listpack.finish(), dialect);
}

/// Appends a set; returns its type.
pub(super) fn set(out: &mut Vec<u8>, set: SetRef<'_>, dialect: &Dialect) -> u8 {
    match set {
        SetRef::Ints(_) => {
            put_string(out, &intset(set), dialect);
            kind::SET_INTSET
        }
        SetRef::Packed(bytes, Named::Small)
            if dialect.version() > Dialect::REDIS_7_0.version() && has_one_form(bytes) =>
        {
            put_listpack(out, bytes.len(), packed::iter(bytes), dialect);
            kind::SET_LISTPACK
        }
        _ => match set.ttls() {
            Some(members) => {
                put_with_ttls(out, members, |out, member| put_entry(out, member.name, dialect));
                kind::SET_EXPIRY
            }
            None => plain_set(out, set, dialect),
        },
    }
}

/// Appends a set without the TTLs of its members; returns its type.
pub(crate) fn plain_set(out: &mut Vec<u8>, set: SetRef<'_>, dialect: &Dialect) -> u8 {
    put_len(out, set.len() as u64);
    // No member has expired at time 0, so this yields all members.
    for member in set.at(0).iter() {
        put_entry(out, member, dialect);
    }
    kind::SET
}

/// Appends the earliest expiry, and then each field or member after the distance of its expiry from that.
fn put_with_ttls(out: &mut Vec<u8>, hash: HashRef<'_>, put: impl Fn(&mut Vec<u8>, &Field<'_>)) {
    let earliest = earliest(hash);
    out.extend_from_slice(&earliest.to_le_bytes());
    put_len(out, hash.len() as u64);
    for field in hash.iter(0) {
        put_len(out, field.expire_at_ms.map_or(0, |at| at - earliest + 1));
        put(out, &field);
    }
}

/// Encodes an intset: `width:u32 count:u32`, then the integers in ascending order.
fn intset(set: SetRef<'_>) -> Vec<u8> {
    let integers = || {
        set.iter().filter_map(|entry| match entry {
            Entry::Int(n) => Some(n),
            Entry::Str(_) => None,
        })
    };
    let width = integers().map(int_width).max().unwrap_or(2);
    let mut bytes = Vec::with_capacity(8 + set.len() * width);
    bytes.extend_from_slice(&(width as u32).to_le_bytes());
    bytes.extend_from_slice(&(set.len() as u32).to_le_bytes());
    integers().for_each(|n| bytes.extend_from_slice(&n.to_le_bytes()[..width]));
    bytes
}

fn int_width(n: i64) -> usize {
    if n == i64::from(n as i16) {
        2
    } else if n == i64::from(n as i32) {
        4
    } else {
        8
    }
}

/// Appends a sorted set; returns its type.
pub(super) fn zset(out: &mut Vec<u8>, zset: ZsetRef<'_>, dialect: &Dialect) -> u8 {
    match zset {
        ZsetRef::Packed(bytes, Named::Small)
            if dialect.has_listpacks() && zset.iter().all(|it| !has_two_forms(it.member.len())) =>
        {
            let mut listpack = Writer::with_capacity(
                bytes.len() + bytes.len() / 2,
                dialect.backlen.unwrap_or(Backlen::Short),
            );
            let mut buffer = [0; F64_TEXT_MAX];
            for entry in zset.iter() {
                listpack.push(Entry::of(entry.member));
                listpack.push(Entry::of(format_f64(entry.score, &mut buffer)));
            }
            put_string(out, &listpack.finish(), dialect);
            kind::ZSET_LISTPACK
        }
        ZsetRef::Packed(..) | ZsetRef::Tree(_) => {
            put_len(out, zset.len() as u64);
            // Write the highest first, so that a skip list loader inserts each entry at the head.
            for entry in zset.iter_span(0..usize::MAX, Order::Descending) {
                put_string(out, entry.member, dialect);
                out.extend_from_slice(&entry.score.to_le_bytes());
            }
            kind::ZSET_2
        }
    }
}

/// Appends a hash; returns its type.
pub(super) fn hash(out: &mut Vec<u8>, hash: HashRef<'_>, dialect: &Dialect) -> u8 {
    match hash {
        HashRef::Packed(bytes, Named::Small) if dialect.has_listpacks() && has_one_form(bytes) => {
            put_listpack(out, bytes.len(), packed::iter(bytes), dialect);
            kind::HASH_LISTPACK
        }
        _ if hash.expiring() == 0 => plain_hash(out, hash, dialect),
        _ if dialect.family() == Family::Valkey => {
            put_len(out, hash.len() as u64);
            for field in hash.iter(0) {
                put_pair(out, &field, dialect);
                let at = field.expire_at_ms.map_or(-1, |at| at as i64);
                out.extend_from_slice(&at.to_le_bytes());
            }
            kind::VALKEY_HASH_EXPIRY
        }
        HashRef::PackedEx(bytes, Named::Small) if has_one_form(bytes) => {
            put_triples(out, hash, bytes.len(), dialect);
            kind::HASH_LISTPACK_EXPIRY
        }
        _ => {
            put_with_ttls(out, hash, |out, field| put_pair(out, field, dialect));
            kind::HASH_EXPIRY
        }
    }
}

/// Appends a hash without the TTLs of its fields; returns its type.
pub(crate) fn plain_hash(out: &mut Vec<u8>, hash: HashRef<'_>, dialect: &Dialect) -> u8 {
    put_len(out, hash.len() as u64);
    // No field has expired at time 0, so this yields all fields.
    for field in hash.iter(0) {
        put_pair(out, &field, dialect);
    }
    kind::HASH
}

fn put_pair(out: &mut Vec<u8>, field: &Field<'_>, dialect: &Dialect) {
    put_entry(out, field.name, dialect);
    put_entry(out, field.value.entry(&mut TextBuffer::default()), dialect);
}

/// The exact minimum of all field expiries.
fn earliest(hash: HashRef<'_>) -> u64 {
    hash.iter(0).filter_map(|field| field.expire_at_ms).min().unwrap_or(0)
}

/// Appends the earliest expiry and a listpack of triples sorted by expiry. Fields without a TTL
/// come last.
fn put_triples(out: &mut Vec<u8>, hash: HashRef<'_>, about: usize, dialect: &Dialect) {
    let mut fields: Vec<Field<'_>> = hash.iter(0).collect();
    fields.sort_by_key(|field| field.expire_at_ms.unwrap_or(u64::MAX));
    let mut listpack =
        Writer::with_capacity(about + about / 8, dialect.backlen.unwrap_or(Backlen::Short));
    for field in &fields {
        listpack.push(field.name);
        listpack.push(field.value.entry(&mut TextBuffer::default()));
        listpack.push(Entry::Int(field.expire_at_ms.unwrap_or(0) as i64));
    }
    out.extend_from_slice(&earliest(hash).to_le_bytes());
    put_string(out, &listpack.finish(), dialect);
}
