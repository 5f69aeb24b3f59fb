//! Turns JSON text into packed bytes, without a tree in between.
//!
//! `serde_json` reads the text. RedisJSON uses it too, so the error texts and the limit on nesting
//! are the same. Text behind the value is an error. RedisJSON 2.8 ignores it in some commands and
//! propagates it, so a replay ignores it too.
//!
//! Packed bytes can be several times as many as the text has, so the parser asks for them as they grow.

use ochre_base::token::{self, Stop};
use serde_core::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::document::{BYTES_MAX, TOO_LARGE};
use crate::node::{self, Node, Number};

/// Maximum number of object members for which duplicate names are searched pairwise.
const FEW_MEMBERS: usize = 12;
/// Bytes that suffice for a number, or for the header of any other value.
const VALUE_BYTES: usize = 16;

/// The treatment of text behind the first value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trailing {
    Refuse,
    Ignore,
}

/// Packs the first value of `text`. The error is the parser's text, without an error code.
pub(crate) fn parse(text: &[u8], trailing: Trailing) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    make_room::<serde_json::Error>(&mut out, text.len() + VALUE_BYTES)
        .map_err(|it| it.to_string())?;
    let mut parser = serde_json::Deserializer::from_slice(text);
    Packer(&mut out).deserialize(&mut parser).map_err(|error| error.to_string())?;

    if trailing == Trailing::Refuse {
        parser.end().map_err(|error| error.to_string())?;
    }
    Ok(out)
}

/// Lets `out` take `bytes` more, within the command's budget.
#[inline]
fn make_room<E: Error>(out: &mut Vec<u8>, bytes: usize) -> Result<(), E> {
    if out.capacity() - out.len() < bytes {
        let more = bytes + out.len() / 2;
        token::reserve(out.len() + more).map_err(no_memory)?;
        out.reserve_exact(more);
    }
    Ok(())
}

fn no_memory<E: Error>(_: Stop) -> E {
    E::custom("not enough memory")
}

struct Packer<'a>(&'a mut Vec<u8>);

impl<'de> DeserializeSeed<'de> for Packer<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        make_room(self.0, VALUE_BYTES)?;
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Packer<'_> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.0.push(node::NULL);
        Ok(())
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.0.push(if value { node::TRUE } else { node::FALSE });
        Ok(())
    }

    fn visit_i64<E>(self, n: i64) -> Result<(), E> {
        Number::Int(n).put(self.0);
        Ok(())
    }

    fn visit_u64<E>(self, n: u64) -> Result<(), E> {
        i64::try_from(n).map_or(Number::Large(n), Number::Int).put(self.0);
        Ok(())
    }

    fn visit_f64<E>(self, x: f64) -> Result<(), E> {
        Number::Float(x).put(self.0);
        Ok(())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        make_room(self.0, text.len() + VALUE_BYTES)?;
        node::put_string(self.0, text.as_bytes());
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let at = node::open(self.0, node::ARRAY);
        let mut count = 0;
        while elements.next_element_seed(Packer(self.0))?.is_some() {
            if self.0.len() > BYTES_MAX {
                return Err(A::Error::custom(TOO_LARGE));
            }
            count += 1;
        }
        node::close(self.0, at, count);
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let at = node::open(self.0, node::OBJECT);
        let mut count = 0;
        while members.next_key_seed(Packer(self.0))?.is_some() {
            members.next_value_seed(Packer(self.0))?;
            count += 1;
        }
        node::close(self.0, at, count);
        if self.0.len() > BYTES_MAX {
            return Err(A::Error::custom(TOO_LARGE));
        }
        if let Some(distinct) =
            without_duplicates(Node::at_offset(self.0, at), count).map_err(no_memory)?
        {
            self.0.truncate(at);
            self.0.extend(distinct);
        }
        Ok(())
    }
}

/// Packs an object of `count` members anew if it repeats a name. The last value takes the first one's place.
fn without_duplicates(object: Node<'_>, count: usize) -> Result<Option<Vec<u8>>, Stop> {
    if count <= FEW_MEMBERS {
        let mut names = [&[][..]; FEW_MEMBERS];
        for (name, member) in names.iter_mut().zip(object.children()) {
            *name = member.name();
        }
        if (1..count).all(|at| !names[..at].contains(&names[at])) {
            return Ok(None);
        }
    }

    token::reserve(count * size_of::<&[u8]>())?;
    let mut names = Vec::with_capacity(count);
    names.extend(object.children().map(|member| member.name()));
    names.sort_unstable();
    if names.array_windows().all(|[a, b]| a != b) {
        return Ok(None);
    }

    // Two lists of the members and the new object may each double.
    token::reserve(3 * (2 * count * size_of::<Node<'_>>() + object.bytes().len()))?;
    let members = object.sorted_members();
    let groups = members.chunk_by(|a, b| a.name() == b.name());
    let mut kept = Vec::from_iter(groups.map(|same| (same[0].at(), same[same.len() - 1])));
    kept.sort_by_key(|(first, _)| *first);
    let mut out = Vec::new();
    node::open(&mut out, node::OBJECT);
    for (_, member) in &kept {
        node::put_string(&mut out, member.name());
        out.extend_from_slice(member.bytes());
    }
    node::close(&mut out, 0, kept.len());
    Ok(Some(out))
}
