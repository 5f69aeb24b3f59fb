//! Reads what keys hold, in a form that does not depend on the server's family or encodings.
//!
//! A value becomes one hash per element. Collections are read in pages, so a large key does not
//! block its server. A key that changes between two pages gives a mixture, which `compare` notices.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

use anyhow::{Result, bail};
use ochre_base::num::parse_f64;
use ochre_resp::parse::Value;

use crate::connection::{Connection, field, page, string};
use crate::words::{Word, text};

/// Elements per page.
const PAGE: usize = 1000;
/// The highest index of an array.
const ARRAY_END: u64 = u64::MAX - 1;
/// Vectors per round trip.
const VECTORS: usize = 100;
/// Two floats of JSON are equal if at most so many steps of an `f64` lie between them. Redis Stack may
/// change the last digit when it parses one.
const FLOAT_STEPS_MAX: u64 = 4;

/// The state of one key.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Contents {
    /// The reply to TYPE.
    pub(super) kind: String,
    pub(super) value: u64,
    /// The floats of a JSON document. They are not in `value`, because a hash allows no tolerance.
    pub(super) floats: Vec<f64>,
    /// The expiry in milliseconds after the start of the comparison, as an interval: the time at
    /// which the server has read its clock is known only roughly.
    pub(super) expiry: Option<(i64, i64)>,
}

impl Contents {
    /// Whether both keys hold the same value.
    pub(super) fn has_value_of(&self, other: &Self) -> bool {
        let is_near = |(a, b): (&f64, &f64)| a.to_bits().abs_diff(b.to_bits()) <= FLOAT_STEPS_MAX;
        self.value == other.value && self.floats.iter().zip(&other.floats).all(is_near)
    }

    /// Whether the value is compared by its DUMP payload, which differs between kinds of server.
    pub(super) fn is_opaque(&self) -> bool {
        let read = [
            "none",
            "string",
            "list",
            "set",
            "zset",
            "hash",
            "stream",
            "array",
            "TSDB-TYPE",
            "ReJSON-RL",
            "vectorset",
        ];
        !read.contains(&&*self.kind)
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The hash of a reply's strings and numbers, in their order.
fn deep_hash(reply: &Value) -> u64 {
    match reply.items() {
        Some(items) => hash(Vec::from_iter(items.iter().map(deep_hash))),
        None => hash((reply.bytes(), reply.integer())),
    }
}

/// The hash of a document without its floats, which go to `floats`. Redis Stack may reorder members.
fn json_hash(value: &serde_json::Value, floats: &mut Vec<f64>) -> u64 {
    use serde_json::Value::{Array, Number, Object};
    match value {
        Array(items) => hash(Vec::from_iter(items.iter().map(|it| json_hash(it, floats)))),
        Object(members) => {
            let sorted = BTreeMap::from_iter(members).into_iter();
            hash(BTreeMap::from_iter(sorted.map(|(name, it)| (name, json_hash(it, floats)))))
        }
        Number(x) if x.is_f64() => {
            floats.extend(x.as_f64());
            hash("a float")
        }
        other => hash(other.to_string()),
    }
}

/// One key while its pages are read.
struct Reading<'a> {
    key: &'a [u8],
    kind: String,
    /// The start of the next page; `None` after the last.
    next: Option<String>,
    elements: Vec<u64>,
    floats: Vec<f64>,
    /// The fields of a hash, or the members of a set, in the last page.
    fields: Vec<Word>,
    /// The key has changed its type or its node.
    has_moved: bool,
}

impl Reading<'_> {
    fn command(&self, words: &str, rest: &[Word]) -> Vec<Word> {
        let word = |word: &str| if word == "KEY" { self.key.to_vec() } else { word.into() };
        words.split(' ').map(word).chain(rest.iter().cloned()).collect()
    }

    fn page_command(&self, next: &str) -> Vec<Word> {
        let words = match &*self.kind {
            "string" => "GET KEY".into(),
            "list" => {
                format!("LRANGE KEY {} {}", self.elements.len(), self.elements.len() + PAGE - 1)
            }
            "set" => format!("SSCAN KEY {next} COUNT {PAGE}"),
            "zset" => format!("ZSCAN KEY {next} COUNT {PAGE}"),
            "hash" => format!("HSCAN KEY {next} COUNT {PAGE}"),
            "stream" => format!("XRANGE KEY {next} + COUNT {PAGE}"),
            "TSDB-TYPE" => format!("TS.RANGE KEY {next} + COUNT {PAGE}"),
            "array" => format!("ARSCAN KEY {next} {ARRAY_END} LIMIT {PAGE}"),
            "ReJSON-RL" => "JSON.GET KEY".into(),
            _ => "DUMP KEY".into(),
        };
        self.command(&words, &[])
    }

    fn add_page(&mut self, reply: &Value) {
        let is_scanned = matches!(&*self.kind, "set" | "zset" | "hash");
        let (cursor, items) = match page(reply) {
            Some(page) if is_scanned => page,
            _ => (0, reply.items().unwrap_or_default()),
        };
        self.next = (cursor != 0).then(|| cursor.to_string());

        let pairs = items
            .as_chunks::<2>()
            .0
            .iter()
            .map(|pair| (pair[0].bytes(), pair[1].bytes().unwrap_or_default()));
        match &*self.kind {
            "string" => self.elements.push(deep_hash(reply)),
            "set" => {
                self.fields = items.iter().filter_map(Value::bytes).map(<[u8]>::to_vec).collect();
                self.elements.extend(items.iter().map(deep_hash));
            }
            // Servers print the same score with different digits.
            "zset" => self.elements.extend(pairs.map(|(member, score)| {
                hash((member, parse_f64(score).map(|it| (it + 0.0).to_bits())))
            })),
            "hash" => {
                self.fields =
                    pairs.clone().map(|(name, _)| name.unwrap_or_default().to_vec()).collect();
                self.elements.extend(pairs.map(hash));
            }
            "list" | "stream" => {
                // The hashes are sorted at the end, so each includes its position.
                let start = self.elements.len();
                self.elements.extend((start..).zip(items.iter().map(deep_hash)).map(hash));
                let last_id =
                    items.last().and_then(Value::items).and_then(<[Value]>::first).map(string);
                self.next =
                    (items.len() == PAGE).then(|| format!("({}", last_id.unwrap_or_default()));
            }
            // Pairs of a time or an index, and a value. The next page repeats the last pair.
            "TSDB-TYPE" | "array" => {
                self.elements.extend(items.iter().map(deep_hash));
                let last = items.get(PAGE - 1).and_then(Value::items).and_then(<[Value]>::first);
                self.next = last.map(string);
            }
            "ReJSON-RL" => {
                let document = serde_json::from_slice(reply.bytes().unwrap_or_default());
                let parsed = document.map(|it| json_hash(&it, &mut self.floats));
                self.elements.push(parsed.unwrap_or_else(|_| deep_hash(reply)));
            }
            // The footer has the format's version and a checksum.
            _ => self
                .elements
                .push(hash(reply.bytes().map(|dump| &dump[..dump.len().saturating_sub(10)]))),
        }
    }

    /// Adds the expiry times of fields or members. A server without them lacks the command.
    fn add_field_expiries(&mut self, reply: &Value) -> Result<()> {
        if !is_unknown(reply) {
            self.has_moved |= has_moved(reply)?;
        }
        let times = self.fields.drain(..).zip(reply.items().unwrap_or_default());
        self.elements.extend(
            times.filter_map(|(name, time)| {
                Some(hash((name, time.integer().filter(|at| *at > 0)?)))
            }),
        );
        Ok(())
    }

    /// Adds the elements of a vector set, each with its vector and its attributes. The graph differs
    /// between servers.
    fn add_vectors(&mut self, connection: &mut Connection) -> Result<()> {
        let mut next = Some(b"-".to_vec());
        while let Some(start) = next {
            let range = [start, "+".into(), PAGE.to_string().into()];
            let mut reply = connection.call(&self.command("VRANGE KEY", &range))?;
            // Redis 8.0 has no pages. It replies with all elements if it is asked for more.
            let is_paged = !is_unknown(&reply);
            if !is_paged {
                let all = [i32::MAX.to_string().into()];
                reply = connection.call(&self.command("VRANDMEMBER KEY", &all))?;
            }
            self.has_moved |= has_moved(&reply)?;
            let names = reply.items().unwrap_or_default().iter().filter_map(Value::bytes);
            let names = Vec::from_iter(names.map(|name| [name.to_vec()]));

            for some in names.chunks(VECTORS) {
                let reads = some.iter().flat_map(|name| {
                    [self.command("VEMB KEY", name), self.command("VGETATTR KEY", name)]
                });
                let replies = connection.pipeline(reads)?;
                for (name, [vector, attributes]) in some.iter().zip(replies.as_chunks().0) {
                    self.has_moved |= has_moved(vector)? || has_moved(attributes)?;
                    // Servers print the same number with different digits.
                    let bits = |it: &Value| Some((parse_f64(it.bytes()?)? as f32 + 0.0).to_bits());
                    let vector =
                        Vec::from_iter(vector.items().unwrap_or_default().iter().map(bits));
                    self.elements.push(hash((name, vector, attributes.bytes())));
                }
            }
            next =
                names.get(PAGE - 1).filter(|_| is_paged).map(|[last]| [b"(", &last[..]].concat());
        }
        Ok(())
    }

    /// Adds a stream's last id, its groups, and their pending entries with their consumers.
    fn add_groups(&mut self, connection: &mut Connection) -> Result<()> {
        let replies = connection.pipeline([
            self.command("XINFO STREAM KEY", &[]),
            self.command("XINFO GROUPS KEY", &[]),
        ])?;
        self.has_moved |= has_moved(&replies[0])? || has_moved(&replies[1])?;
        self.elements.extend(field(&replies[0], "last-generated-id").map(deep_hash));
        for group in replies[1].items().unwrap_or_default() {
            let name = field(group, "name").and_then(Value::bytes).unwrap_or_default();
            self.elements.push(hash((name, field(group, "last-delivered-id").map(deep_hash))));
            let mut next = Some("-".to_owned());
            while let Some(start) = next {
                let range = [name.to_vec(), start.into(), "+".into(), PAGE.to_string().into()];
                let reply = connection.call(&self.command("XPENDING KEY", &range))?;
                self.has_moved |= has_moved(&reply)?;
                let entries = reply.items().unwrap_or_default().iter();
                let entries = Vec::from_iter(entries.filter_map(|it| it.items()?.first_chunk()));
                let hashes = entries.iter().map(|[id, owner]| (name, id.bytes(), owner.bytes()));
                self.elements.extend(hashes.map(hash));
                next = entries.get(PAGE - 1).map(|[id, _]| format!("({}", string(id)));
            }
        }
        Ok(())
    }
}

/// Whether a reply says that the server lacks the command.
fn is_unknown(reply: &Value) -> bool {
    reply.error().is_some_and(|error| error.starts_with(b"ERR unknown command"))
}

/// Whether a reply says that the key has just been changed or moved. Other errors are failures.
fn has_moved(reply: &Value) -> Result<bool> {
    let Some(error) = reply.error().map(text) else { return Ok(false) };
    match error.split(' ').next() {
        Some("WRONGTYPE" | "MOVED" | "ASK" | "TRYAGAIN" | "NOGROUP") => Ok(true),
        _ if error == "ERR no such key" => Ok(true),
        _ => bail!("Error: cannot read a key: {error}"),
    }
}

/// Reads keys in RESP2. `None` stands for a key that has moved meanwhile.
pub(super) fn read(
    connection: &mut Connection,
    keys: &[&[u8]],
    start: Instant,
) -> Result<Vec<Option<Contents>>> {
    let before = start.elapsed().as_millis() as i64;
    let heads =
        connection.pipeline(keys.iter().flat_map(|key| [[&b"TYPE"[..], key], [b"PTTL", key]]))?;
    let after = start.elapsed().as_millis() as i64;

    let mut all = Vec::new();
    for (key, head) in keys.iter().zip(heads.chunks(2)) {
        let kind = string(&head[0]);
        let has_moved = has_moved(&head[0])? || has_moved(&head[1])?;
        let has_pages = kind != "none" && kind != "vectorset" && !has_moved;
        let next = has_pages.then(|| "0".to_owned());
        let (elements, floats, fields) = Default::default();
        all.push(Reading { key, kind, next, elements, floats, fields, has_moved });
    }

    // Few keys at a time, so that large values do not pile up.
    for some in all.chunks_mut(100) {
        while some.iter().any(|reading| reading.next.is_some()) {
            let mut open = Vec::from_iter(some.iter_mut().filter(|reading| reading.next.is_some()));
            let pages =
                open.iter().map(|it| it.page_command(it.next.as_deref().unwrap_or_default()));
            for (reply, reading) in connection.pipeline(pages)?.iter().zip(&mut open) {
                reading.has_moved |= has_moved(reply)?;
                reading.add_page(reply);
            }

            open.retain(|reading| !reading.fields.is_empty());
            let times = open.iter().map(|it| {
                let is_set = it.kind == "set";
                let start =
                    if is_set { "SPEXPIRETIME KEY MEMBERS" } else { "HPEXPIRETIME KEY FIELDS" };
                it.command(&format!("{start} {}", it.fields.len()), &it.fields)
            });
            for (reply, reading) in connection.pipeline(times)?.iter().zip(open) {
                reading.add_field_expiries(reply)?;
            }
        }
    }

    let mut contents = Vec::new();
    for (mut reading, head) in all.into_iter().zip(heads.chunks(2)) {
        match &*reading.kind {
            "stream" => reading.add_groups(connection)?,
            "vectorset" => reading.add_vectors(connection)?,
            _ => {}
        }

        // A scan may return an element twice.
        reading.elements.sort_unstable();
        reading.elements.dedup();
        let ttl = head[1].integer().filter(|ttl| *ttl >= 0);
        let expiry = ttl.map(|ttl| (ttl.saturating_add(before), ttl.saturating_add(after)));
        contents.push((!reading.has_moved).then(|| Contents {
            value: hash(&reading.elements),
            floats: reading.floats,
            kind: reading.kind,
            expiry,
        }));
    }
    Ok(contents)
}
