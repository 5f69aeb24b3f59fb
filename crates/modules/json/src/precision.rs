//! The option FPHA of JSON.SET: arrays of floats get the precision of a narrower type.
//!
//! It applies to each array that holds only numbers, at least one of them a float. Source: the
//! documentation of JSON.SET for Redis 8.8.

use half::{bf16, f16};
use ochre_command::args::is;
use ochre_command::outcome::{ReplyError, Result};

use crate::node::{self, Kind, Node, Number};

/// A type of floating-point numbers.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Precision {
    Fp16,
    Bf16,
    Fp32,
    Fp64,
}

impl Precision {
    pub(crate) fn parse(word: &[u8]) -> Result<Self> {
        let all = [
            ("fp16", Self::Fp16),
            ("bf16", Self::Bf16),
            ("fp32", Self::Fp32),
            ("fp64", Self::Fp64),
        ];
        let found = all.into_iter().find(|(name, _)| is(word, name));
        Ok(found.ok_or(ReplyError::fixed("ERR invalid FPHA type"))?.1)
    }

    /// The nearest number of this type. Fails if the type has none that large.
    fn round(self, number: f64) -> Result<f64> {
        let narrow = match self {
            Self::Fp16 => f16::from_f64(number).to_f32(),
            Self::Bf16 => bf16::from_f64(number).to_f32(),
            Self::Fp32 => number as f32,
            Self::Fp64 => return Ok(number),
        };
        // The shortest text of the narrow number is what JSON.GET must show.
        let shown = narrow.to_string().parse().ok().filter(|it: &f64| it.is_finite());
        shown.ok_or(ReplyError::fixed("ERR value out of range"))
    }

    /// Appends a copy of `value` whose arrays of floats are rounded.
    pub(crate) fn copy(self, value: Node<'_>, out: &mut Vec<u8>) -> Result {
        let (tag, count) = match value.kind() {
            Kind::Array(count) => (node::ARRAY, count),
            Kind::Object(count) => (node::OBJECT, count),
            _ => {
                out.extend_from_slice(value.bytes());
                return Ok(());
            }
        };

        let is_rounded = tag == node::ARRAY
            && value.children().all(|child| matches!(child.kind(), Kind::Number(_)))
            && value.children().any(|child| matches!(child.kind(), Kind::Number(Number::Float(_))));

        let at = node::open(out, tag);
        for child in value.children() {
            if tag == node::OBJECT {
                node::put_string(out, child.name());
            }
            match child.kind() {
                Kind::Number(number) if is_rounded => {
                    Number::Float(self.round(number.to_f64())?).put(out);
                }
                _ => self.copy(child, out)?,
            }
        }
        node::close(out, at, count);
        Ok(())
    }
}
