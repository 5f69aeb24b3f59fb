//! AROP: one number for the elements in a range.
//!
//! Arithmetic and bitwise operations skip elements that are not numbers, and give nil if there is
//! no other. Bitwise operations drop fractions, and skip numbers outside the range of `i64`.

use std::cmp::Ordering;

use ochre_command::outcome::wrong_arity;
use ochre_command::spec::{CommandSpec, Extent};
use ochre_command::{Ctx, ReplyError, Result};

use super::{SINCE, Span, put_unsigned, reader};
use crate::array::Array;
use crate::double;
use crate::extended::Extended;
use crate::page::Element;

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[reader("arop", -5, arop).extent(Extent::Whole).docs(
    SINCE,
    "Aggregates the elements in a range of an array.",
    "O(log N + M) where M is the number of elements in the range",
    "key start end <SUM | MIN | MAX | AND | OR | XOR | MATCH value | USED>",
)];

const UNKNOWN: ReplyError = ReplyError::fixed("ERR unknown operation");
const NO_VALUE: ReplyError = ReplyError::fixed("ERR MATCH requires a value argument");

#[derive(Debug)]
enum Operation<'a> {
    Sum,
    /// Finds the first number to which no other compares in this way.
    Extreme(Ordering),
    Bitwise(fn(i64, i64) -> i64),
    Match(Element<'a>),
    Used,
}

fn operation<'a>(ctx: &Ctx<'a>) -> Result<Operation<'a>> {
    let operands = &ctx.args[5..];
    let operation = match (&ctx.arg(4).to_ascii_lowercase()[..], operands) {
        (b"match", [value]) => return Ok(Operation::Match(Element::new(value))),
        (b"match", _) => return Err(NO_VALUE),
        (b"sum", _) => Operation::Sum,
        (b"min", _) => Operation::Extreme(Ordering::Less),
        (b"max", _) => Operation::Extreme(Ordering::Greater),
        (b"and", _) => Operation::Bitwise(|a, b| a & b),
        (b"or", _) => Operation::Bitwise(|a, b| a | b),
        (b"xor", _) => Operation::Bitwise(|a, b| a ^ b),
        (b"used", _) => Operation::Used,
        _ => return Err(UNKNOWN),
    };
    if operands.is_empty() { Ok(operation) } else { Err(wrong_arity(ctx.name())) }
}

fn arop(ctx: &mut Ctx<'_>) -> Result {
    let span = Span::parse(ctx.arg(2), ctx.arg(3))?;
    let (operation, empty) = (operation(ctx)?, Array::default());
    let array = ctx.data.module(ctx.key(1))?.unwrap_or(&empty);
    let elements = span.entries(array).map(|(_, element)| element);
    let reply = &mut ctx.reply;
    let written = match operation {
        Operation::Sum => sum(elements.filter_map(number)).map(|text| reply.bulk(text)),
        Operation::Extreme(wanted) => {
            let better = |best, n: Extended| if n.compare(best) == wanted { n } else { best };
            elements.filter_map(number).reduce(better).map(|best| reply.bulk(best.text()))
        }
        Operation::Bitwise(combine) => {
            let integers = elements.filter_map(|element| number(element)?.truncate());
            integers.reduce(combine).map(|bits| reply.integer(bits))
        }
        Operation::Match(wanted) => {
            put_unsigned(reply, elements.filter(|&element| element == wanted).count() as u64);
            Some(())
        }
        Operation::Used => {
            put_unsigned(reply, array.count_within(&span.indexes));
            Some(())
        }
    };
    if written.is_none() {
        reply.null();
    }
    Ok(())
}

fn number(element: Element<'_>) -> Option<Extended> {
    match element {
        Element::Integer(n) => Some(Extended::from_i64(n)),
        Element::Text(text) => {
            double::stored_for(text).map(Extended::from_f64).or_else(|| Extended::parse(text))
        }
    }
}

/// The text of the sum; `None` without numbers.
fn sum(mut numbers: impl Iterator<Item = Extended>) -> Option<String> {
    let first = numbers.next()?;
    let sum = numbers.try_fold(first, Extended::checked_add);
    Some(sum.map_or_else(|| "nan".to_owned(), Extended::text))
}
