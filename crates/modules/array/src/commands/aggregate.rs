//! AROP: one number for the elements in a range.
//!
//! Arithmetic and bitwise operations skip elements that are not numbers, and give nil if there is
//! no other. Bitwise operations drop fractions, and skip numbers outside the range of `i64`.

use std::cmp::Ordering;

use ochre_base::long_double::LongDouble;
use ochre_command::outcome::wrong_arity;
use ochre_command::spec::{CommandSpec, Extent};
use ochre_command::{Ctx, ReplyError, Result};

use super::{SINCE, Span, put_unsigned, reader};
use crate::array::Array;
use crate::double;
use crate::number_text;
use crate::page::Element;

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[reader("arop", -5, arop).extent(Extent::Whole).docs(
    SINCE,
    "Computes an aggregate over an index range of an array.",
    "O(log N + M) where M is the number of elements in the range",
    "key start end <SUM | MIN | MAX | AND | OR | XOR | MATCH value | USED>",
)];

const UNKNOWN: ReplyError = ReplyError::fixed("ERR unknown operation");
const NO_VALUE: ReplyError = ReplyError::fixed("ERR MATCH requires a value argument");

#[derive(Debug)]
enum Operation<'a> {
    Sum,
    /// MIN (`Less`) or MAX (`Greater`). The first of equal numbers wins.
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
    let operation = operation(ctx)?;

    let empty = Array::default();
    let array = ctx.data.module(ctx.key(1))?.unwrap_or(&empty);
    let elements = span.entries(array).map(|(_, element)| element);

    let reply = &mut ctx.reply;
    match operation {
        Operation::Sum => match sum(elements.filter_map(number)) {
            Some(text) => reply.bulk(text),
            None => reply.null(),
        },
        Operation::Extreme(wanted) => {
            let better = |best, next: LongDouble| {
                if next.partial_cmp(&best) == Some(wanted) { next } else { best }
            };
            match elements.filter_map(number).reduce(better) {
                Some(best) => reply.bulk(number_text::print(best)),
                None => reply.null(),
            }
        }
        Operation::Bitwise(combine) => {
            let integers = elements.filter_map(|element| number(element)?.truncate());
            match integers.reduce(combine) {
                Some(bits) => reply.integer(bits),
                None => reply.null(),
            }
        }
        Operation::Match(wanted) => {
            put_unsigned(reply, elements.filter(|&element| element == wanted).count() as u64);
        }
        Operation::Used => put_unsigned(reply, array.count_within(&span.indexes)),
    }
    Ok(())
}

fn number(element: Element<'_>) -> Option<LongDouble> {
    match element {
        Element::Integer(n) => Some(LongDouble::from_i64(n)),
        Element::Text(text) => {
            double::stored_for(text).map(LongDouble::from_f64).or_else(|| number_text::parse(text))
        }
    }
}

/// The text of the sum; `None` without numbers.
fn sum(mut numbers: impl Iterator<Item = LongDouble>) -> Option<String> {
    let first = numbers.next()?;
    let sum = numbers.try_fold(first, LongDouble::add_unless_nan);
    Some(sum.map_or_else(|| "nan".to_owned(), number_text::print))
}
