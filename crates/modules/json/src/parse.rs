//! Turns JSON text into packed bytes, without a tree in between.
//!
//! `serde_json` reads the text. RedisJSON uses it too, so the error texts and the limit on nesting
//! are the same. Text behind the value is an error. RedisJSON 2.8 ignores it in some commands and
//! propagates it, so a replay ignores it too.

use serde_core::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::document::{BYTES_MAX, TOO_LARGE};
use crate::node::{self, Kind, Node, Number};

/// Maximum number of object members for which duplicate names are searched pairwise.
const FEW_MEMBERS: usize = 12;

/// The treatment of text behind the first value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trailing {
    Refuse,
    Ignore,
}

/// Packs the first value of `text`. The error is the parser's text, without an error code.
pub(crate) fn parse(text: &[u8], trailing: Trailing) -> Result<Vec<u8>, String> {
    let mut out = Vec::with_capacity(text.len());
    let mut parser = serde_json::Deserializer::from_slice(text);
    Packer(&mut out).deserialize(&mut parser).map_err(|error| error.to_string())?;

    if trailing == Trailing::Refuse {
        parser.end().map_err(|error| error.to_string())?;
    }
    Ok(out)
}

struct Packer<'a>(&'a mut Vec<u8>);

impl<'de> DeserializeSeed<'de> for Packer<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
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

    fn visit_str<E>(self, text: &str) -> Result<(), E> {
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
        if let Some(distinct) = without_duplicates(Node::at_offset(self.0, at)) {
            self.0.truncate(at);
            self.0.extend(distinct);
        }
        Ok(())
    }
}

/// Packs an object anew if it repeats a name. The last value takes the first one's place.
fn without_duplicates(object: Node<'_>) -> Option<Vec<u8>> {
    if matches!(object.kind(), Kind::Object(..=FEW_MEMBERS)) {
        let mut names = [&[][..]; FEW_MEMBERS];
        let mut count = 0;
        for member in object.children() {
            names[count] = member.name();
            count += 1;
        }
        if (1..count).all(|at| !names[..at].contains(&names[at])) {
            return None;
        }
    }

    let members = object.sorted_members();
    let groups = members.chunk_by(|a, b| a.name() == b.name());
    let mut kept = Vec::from_iter(groups.map(|same| (same[0].at(), same[same.len() - 1])));
    if kept.len() == members.len() {
        return None;
    }

    kept.sort_by_key(|(first, _)| *first);
    let mut out = Vec::new();
    node::open(&mut out, node::OBJECT);
    for (_, member) in &kept {
        node::put_string(&mut out, member.name());
        out.extend_from_slice(member.bytes());
    }
    node::close(&mut out, 0, kept.len());
    Some(out)
}
