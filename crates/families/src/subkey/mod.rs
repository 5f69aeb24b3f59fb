//! TTLs of subkeys, which are the fields of a hash and the members of a set.
//!
//! An expired subkey is absent for every command, but HLEN and SCARD count it until it is removed, as in
//! Redis and Valkey. Reads never remove one. A write removes those that it touches, and
//! [`drop_expired`] removes the others. Such removals are logged as HDEL or SREM, so that no reader of
//! the log needs a clock.
//!
//! Source: for hashes, Valkey 9.1 and Redis 8.8. For sets, the documentation of Redis 8.12. Where that is
//! silent, sets do as hashes do in Redis.

use ochre_base::clock::UnixTime;
use ochre_base::compat::Compat;
use ochre_base::num::{I64_TEXT_MAX, format_i64};
use ochre_command::data::{Class, Data, Left};
use ochre_command::outcome::{Result, WRONG_TYPE};
use ochre_command::{Ctx, Key};
use ochre_keyspace::db::Stored;
use ochre_types::hash::HashRef;
use ochre_types::packed::Entry;
use ochre_types::set::SetRef;
use ochre_types::table::Sweep;
use ochre_types::value::Value;
use smallvec::SmallVec;

pub mod expire;
pub(crate) mod mistakes;

/// Names of subkeys that a command has touched.
pub(crate) type Names<'a> = SmallVec<&'a [u8], 8>;

/// A type that has subkeys, with the words of its commands and events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    Hash,
    Set,
}

/// A view of the subkeys of one value.
#[derive(Clone, Copy, Debug)]
enum Subkeys<'a> {
    Fields(HashRef<'a>),
    Members(SetRef<'a>),
}

impl Subkeys<'_> {
    /// The expiry of a subkey in Unix milliseconds: `None` if it is absent, and `Some(None)` if it has no TTL.
    fn expiry(self, name: &[u8], now: u64) -> Option<Option<u64>> {
        match self {
            Self::Fields(hash) => Some(hash.find(name, now)?.expire_at_ms),
            Self::Members(set) => {
                set.at(now).contains(name).then(|| set.expiry_of(Entry::Str(name)))
            }
        }
    }
}

impl Holder {
    fn choose<T>(self, for_hash: T, for_set: T) -> T {
        if self == Self::Hash { for_hash } else { for_set }
    }

    fn class(self) -> Class {
        self.choose(Class::Hash, Class::Set)
    }

    /// The keyword before the number of subkeys, in lower case.
    fn keyword(self) -> &'static str {
        self.choose("fields", "members")
    }

    fn view(self, stored: Stored<'_>) -> Result<Subkeys<'_>> {
        let subkeys = match self {
            Self::Hash => stored.hash().map(Subkeys::Fields),
            Self::Set => stored.set().map(Subkeys::Members),
        };
        subkeys.ok_or(WRONG_TYPE)
    }

    /// The words of the command that makes `count` subkeys expire at a Unix millisecond, up to their names.
    pub(crate) fn expiry_command(self, key: &[u8], at_ms: u64, count: usize) -> Vec<Vec<u8>> {
        let name = self.choose("HPEXPIREAT", "SPEXPIREAT");
        let keyword = self.choose("FIELDS", "MEMBERS");
        let (at, count) = (at_ms.to_string(), count.to_string());
        vec![name.into(), key.into(), at.into(), keyword.into(), count.into()]
    }

    /// Logs a command whose last arguments are the keyword, the number of subkeys and their names.
    fn log_counted(self, data: &mut Data<'_>, start: &[&[u8]], names: &[&[u8]]) {
        let mut buffer = [0; I64_TEXT_MAX];
        let mut effect = Names::from(start);
        effect.push(self.choose(b"FIELDS", &b"MEMBERS"[..]));
        effect.push(format_i64(names.len() as i64, &mut buffer));
        effect.extend_from_slice_copy(names);
        data.effect(effect.iter());
    }

    /// Logs that subkeys expire at `at`.
    pub(crate) fn log_expiry(
        self,
        data: &mut Data<'_>,
        key: Key<'_>,
        at: UnixTime,
        names: &[&[u8]],
    ) {
        let mut buffer = [0; I64_TEXT_MAX];
        let at = format_i64(at.as_millis(), &mut buffer);
        self.log_counted(data, &[self.choose(b"HPEXPIREAT", b"SPEXPIREAT"), key.name, at], names);
    }

    /// Logs that subkeys no longer expire.
    pub(crate) fn log_persist(self, data: &mut Data<'_>, key: Key<'_>, names: &[&[u8]]) {
        self.log_counted(data, &[self.choose(b"HPERSIST", b"SPERSIST"), key.name], names);
    }

    /// Logs the removal of subkeys.
    pub(crate) fn log_removal(self, data: &mut Data<'_>, key: Key<'_>, names: &[&[u8]]) {
        let mut effect = Names::from(&[self.choose(b"HDEL", b"SREM"), key.name]);
        effect.extend_from_slice_copy(names);
        data.effect(effect.iter());
    }

    /// Logs the removal of expired subkeys, before the effects of the command that has found them.
    pub(crate) fn log_expired(self, data: &mut Data<'_>, key: Key<'_>, names: &[&[u8]]) {
        data.log_expired_subkeys(self.choose(b"HDEL", b"SREM"), key, names);
    }

    /// Emits the form of an event that lists the subkeys.
    #[inline]
    pub(crate) fn notify(
        self,
        data: &mut Data<'_>,
        key: Key<'_>,
        event: &'static str,
        names: &[&[u8]],
    ) {
        data.notify_subkeys(key, self.class(), event, names.iter().copied());
    }

    /// Reports and logs that subkeys have got the expiry `at`, or have lost theirs.
    pub(crate) fn changed_expiry(
        self,
        data: &mut Data<'_>,
        key: Key<'_>,
        at: Option<UnixTime>,
        names: &[&[u8]],
    ) {
        let event = match at {
            Some(_) => self.choose("hexpire", "sexpire"),
            None => self.choose("hpersist", "spersist"),
        };
        data.changed_by(names.len(), key, self.class(), event);
        self.notify(data, key, event, names);
        match at {
            Some(at) => self.log_expiry(data, key, at, names),
            None => self.log_persist(data, key, names),
        }
    }

    /// Counts subkeys whose new expiry is in the past, and returns their event. Redis reports them as deleted.
    pub(crate) fn past_time_event(self, data: &mut Data<'_>, count: usize) -> &'static str {
        if self == Self::Set || data.env.compat == Compat::Redis8 {
            return self.choose("hdel", "srem");
        }
        data.work.counts.expired_fields += count as u64;
        "hexpired"
    }

    /// Reports and logs the removal of subkeys whose new expiry is in the past.
    pub(crate) fn removed_by_past_time(
        self,
        data: &mut Data<'_>,
        key: Key<'_>,
        left: Left,
        names: &[&[u8]],
    ) {
        let event = self.past_time_event(data, names.len());
        crate::collection::changed(data, key, left, names.len(), self.class(), event);
        self.notify(data, key, event, names);
        self.log_removal(data, key, names);
    }

    /// Counts and reports expired subkeys that were removed.
    pub(crate) fn note_expired(
        self,
        data: &mut Data<'_>,
        key: Key<'_>,
        left: Left,
        names: &[&[u8]],
    ) {
        let event = self.choose("hexpired", "sexpired");
        data.work.counts.expired_fields += names.len() as u64;
        data.notify(key, self.class(), event);
        self.notify(data, key, event, names);
        if left == Left::Nothing {
            data.notify(key, Class::Generic, "del");
        }
    }
}

/// Converts a time to the representation of the expiries of subkeys.
#[inline]
pub(crate) fn as_field_time(now: UnixTime) -> u64 {
    now.as_millis().max(0).unsigned_abs()
}

/// The command's time, in the representation of the expiries of subkeys.
#[inline]
pub(crate) fn now_ms(ctx: &Ctx<'_>) -> u64 {
    as_field_time(ctx.expiry_now())
}

/// Removes up to `most` subkeys of `key` that had expired at `cutoff`. Sends notifications and logs the
/// removal. Ignores absent keys and other types.
///
/// O(n) for a small value, and O(segments with expired subkeys) for a table.
pub fn drop_expired(data: &mut Data<'_>, key: Key<'_>, cutoff: UnixTime, most: usize) -> Sweep {
    let now = as_field_time(data.env.expiry_now.min(cutoff));
    let mut names: Vec<Vec<u8>> = Vec::new();
    let edited = data.edit(key, None, |value, _, _| {
        let holder = if matches!(value, Value::Set(_)) { Holder::Set } else { Holder::Hash };
        let fields = value.fields_mut().ok_or(WRONG_TYPE)?;
        Ok((holder, fields.take_expired(now, most, |name| names.push(name.to_vec()))))
    });
    let Ok(Some(((holder, sweep), left))) = edited else {
        return Sweep::default();
    };

    if !names.is_empty() {
        let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
        holder.log_expired(data, key, &names);
        holder.note_expired(data, key, left, &names);
    }
    sweep
}
