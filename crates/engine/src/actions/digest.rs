//! DEBUG DIGEST: a fingerprint of the data set that does not depend on the order of keys, computed
//! as Redis and Valkey compute it, so that data of different servers can be compared.
//!
//! Two operations on a 160-bit sum: *xor in* the SHA-1 of some bytes (for parts whose order is
//! irrelevant), and *mix in*, which afterwards replaces the sum by its own SHA-1 (for parts in
//! order). Source: found by comparing with redis-server 7.0.15; the conformance tests verify the
//! match.

use ochre_base::clock::UnixTime;
use ochre_base::slot::slot_of;
use ochre_base::slot_set::SlotSet;
use ochre_command::Key;
use ochre_keyspace::cold::ReadError;
use ochre_keyspace::db::{Stored, TextBuffer};
use ochre_keyspace::entry::Entry;
use ochre_keyspace::lock::Locked;
use ochre_keyspace::shard::DbIndex;
use ochre_types::list::ListRef;
use ochre_types::module::Part;
use ochre_types::stream::Stream;
use ochre_types::value::{Type, Value};
use ochre_types::zset::ZsetRef;
use sha1::{Digest as _, Sha1};

/// A 160-bit digest of the data set or of one value.
pub(crate) type Digest = [u8; 20];

/// Formats a digest as 40 hexadecimal digits.
pub(crate) fn hex(digest: &Digest) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The fingerprint of all databases. Expired keys do not count, nor those of `hidden` cluster
/// slots.
pub(crate) fn whole(
    locked: &Locked<'static>,
    hidden: Option<&SlotSet>,
    now_ms: UnixTime,
) -> Result<Digest, ReadError> {
    let is_shown = |entry: &Entry<'_>| {
        entry.is_live(now_ms) && hidden.is_none_or(|hidden| !hidden.contains(slot_of(entry.key)))
    };

    let mut sum = Sum::default();
    let databases = locked.each().map(|shard| shard.numbers().end).max();
    for index in 0..databases.unwrap_or(0) {
        if locked.each().all(|shard| shard.db(index).len_without(hidden) == 0) {
            continue;
        }

        sum.mix(&u32::from(index).to_be_bytes());
        for shard in locked.each() {
            let db = shard.db(index);
            for value in db.table().iter() {
                let entry = db.entry_of(value);
                if is_shown(&entry) {
                    let mut key = Sum::default();
                    key.mix(entry.key);
                    db.with_stored(&entry, |stored| add_value(&mut key, stored, &entry, now_ms))?;
                    sum.xor(&key.0);
                }
            }
        }
    }

    Ok(sum.0)
}

/// The fingerprint of one key's value; zeros when it is absent.
pub(crate) fn of_key(
    locked: &Locked<'static>,
    index: DbIndex,
    name: &[u8],
    now_ms: UnixTime,
) -> Result<Digest, ReadError> {
    let key = Key::new(name);
    let shard = locked.shard(key.hash);
    let db = shard.db(index);
    let mut sum = Sum::default();
    if let Some(entry) = db.find(key).map(|slot| db.entry(slot))
        && entry.is_live(now_ms)
    {
        db.with_stored(&entry, |stored| add_value(&mut sum, stored, &entry, now_ms))?;
    }
    Ok(sum.0)
}

/// An accumulator for computing a digest.
#[derive(Default)]
struct Sum(Digest);

impl Sum {
    /// Adds bytes order-independently.
    fn xor(&mut self, bytes: &[u8]) {
        let hash = Sha1::digest(bytes);
        for (a, b) in self.0.iter_mut().zip(hash) {
            *a ^= b;
        }
    }

    /// Adds bytes in order.
    fn mix(&mut self, bytes: &[u8]) {
        self.xor(bytes);
        let hash = Sha1::digest(self.0);
        self.0.copy_from_slice(&hash);
    }
}

fn add_value(sum: &mut Sum, stored: Stored<'_>, entry: &Entry<'_>, now_ms: UnixTime) {
    let mut decompressed = TextBuffer::default();
    let stored = stored.readable(&mut decompressed);
    let kind = stored.type_of();
    let number: u32 = match kind {
        Type::String => 0,
        Type::List => 1,
        Type::Set => 2,
        Type::Zset => 3,
        Type::Hash => 4,
        Type::Stream => 6,
        Type::Module(_) => 5,
    };
    sum.mix(&number.to_be_bytes());

    let mut buffer = [0; 20];
    let mut other = [0; 20];
    match kind {
        Type::String => {
            if let Some(text) = stored.text() {
                sum.mix(text.bytes(&mut TextBuffer::default()));
            }
        }
        Type::List => {
            for element in stored.list().into_iter().flat_map(ListRef::iter) {
                sum.mix(element.text(&mut buffer));
            }
        }
        Type::Set => {
            let now = now_ms.as_millis().max(0) as u64;
            for member in stored.set().into_iter().flat_map(|set| set.at(now).iter()) {
                sum.xor(member.text(&mut buffer));
            }
        }
        Type::Zset => {
            for element in stored.zset().into_iter().flat_map(ZsetRef::iter) {
                let mut part = Sum::default();
                part.mix(element.member);
                part.mix(seventeen_digits(element.score).as_bytes());
                sum.xor(&part.0);
            }
        }
        Type::Hash => {
            let now = now_ms.as_millis().max(0) as u64;
            for field in stored.hash().into_iter().flat_map(|hash| hash.iter(now)) {
                let mut part = Sum::default();
                part.mix(field.name.text(&mut buffer));
                part.mix(field.value.bytes(&mut TextBuffer::default()));
                sum.xor(&part.0);
            }
        }
        Type::Module(_) => {
            if let Stored::Object(Value::Module(value)) = stored {
                value.digest(&mut |part| match part {
                    Part::Integer(n) => sum.mix(&n.to_le_bytes()),
                    Part::Float(x) => sum.mix(&x.to_le_bytes()),
                    Part::Double(x) => sum.mix(&x.to_le_bytes()),
                    Part::String(bytes) => sum.mix(&bytes),
                });
            }
        }
        Type::Stream => {
            for entry in stream_view(stored).into_iter().flat_map(Stream::iter) {
                sum.mix(format!("{}.{}", entry.id.ms, entry.id.seq).as_bytes());
                for (field, value) in entry.pairs() {
                    sum.mix(field.text(&mut buffer));
                    sum.mix(value.text(&mut other));
                }
            }
        }
    }

    if entry.expiry.is_some() {
        sum.xor(b"!!expire!!");
    }
}

/// Formats a number like C's `%.17g`.
fn seventeen_digits(n: f64) -> String {
    if !n.is_finite() {
        return if n > 0.0 { "inf".into() } else { "-inf".into() };
    }
    let scientific = format!("{n:.16e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let trim = |text: &str| {
        if text.contains('.') {
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        } else {
            text.to_owned()
        }
    };
    if (-4..17).contains(&exponent) {
        return trim(&format!("{n:.*}", (16 - exponent) as usize));
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", trim(digits), exponent.abs())
}

fn stream_view(stored: Stored<'_>) -> Option<&Stream> {
    match stored {
        Stored::Object(Value::Stream(stream)) => Some(stream),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn scores_are_printed_as_c_prints_them() {
        let cases = [
            (0.0, "0"),
            (2.5, "2.5"),
            (0.1, "0.10000000000000001"),
            (-1e30, "-1e+30"),
            (123_456_789.0, "123456789"),
            (1e-5, "1.0000000000000001e-05"),
            (f64::INFINITY, "inf"),
        ];
        for (n, expected) in cases {
            assert_eq!(super::seventeen_digits(n), expected);
        }
    }
}
