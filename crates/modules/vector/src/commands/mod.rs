//! The commands on vector sets, and the parsing that they share.
//!
//! Writes are logged as given. They are deterministic in all that DEBUG DIGEST covers; only the
//! links may differ on a replica. CAS and NOTHREAD are accepted and have no effect, because every
//! command runs in place under its key's lock.
//!
//! Source: the documentation of the commands, and the replies and error texts of Redis 8.8.

pub(crate) mod read;
pub(crate) mod similar;
pub(crate) mod write;

use std::ops::RangeInclusive;

use ochre_base::num::{parse_f64, parse_i64};
use ochre_command::spec::{Categories, CommandSpec, Flags, Group, Handler, KeyFlags, KeySpec};
use ochre_command::{Cursor, Reply, ReplyError, Result};

use crate::cell::Cell;
use crate::set::{DIM_MAX, Projection};

const KEY_READ: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RO.union(KeyFlags::ACCESS))];

/// The range of EF, as in Redis.
const EF_RANGE: RangeInclusive<usize> = 1..=1_000_000;

const BAD_VECTOR: ReplyError = ReplyError::fixed("ERR invalid vector specification");
const BAD_EF: ReplyError = ReplyError::fixed("ERR invalid EF");

/// Builds the spec of a vector set command.
const fn row(name: &'static str, arity: i32, flags: Flags, run: Handler) -> CommandSpec {
    CommandSpec::new(name, arity, flags, Group::Module, run).also(Categories::VECTORSET)
}

/// Parses an integer in a range.
fn within(arg: &[u8], range: RangeInclusive<usize>, error: ReplyError) -> Result<usize> {
    let number = parse_i64(arg).and_then(|number| usize::try_from(number).ok());
    number.filter(|number| range.contains(number)).ok_or(error)
}

/// Parses `FP32 blob` or `VALUES count number..`.
fn vector(args: &mut Cursor<'_>) -> Result<Vec<f32>> {
    if args.take("fp32") {
        let blob = args.take_next().unwrap_or_default();
        let fits = blob.len().is_multiple_of(4) && (1..=DIM_MAX).contains(&(blob.len() / 4));
        if !fits {
            return Err(BAD_VECTOR);
        }
        return Ok(blob.as_chunks::<4>().0.iter().map(|bytes| f32::read(bytes)).collect());
    }
    if !args.take("values") {
        return Err(BAD_VECTOR);
    }
    let dim = within(args.take_next().unwrap_or_default(), 1..=DIM_MAX, BAD_VECTOR)?;
    let numbers = args.take_slice(dim).map_err(|_| BAD_VECTOR)?;
    numbers.iter().map(|text| parse_f64(text).map(|x| x as f32).ok_or(BAD_VECTOR)).collect()
}

/// Projects a vector, if it has the dimension that the projection takes.
fn project(projection: &Projection, vector: &[f32]) -> Result<Vec<f32>> {
    let got = vector.len();
    let expected = projection.input_dim;
    if got == expected {
        return Ok(projection.apply(vector));
    }
    Err(ReplyError::new(format!(
        "ERR Input dimension mismatch for projection - got {got} but projection expects {expected}"
    )))
}

fn wrong_dimension(got: usize, dim: usize) -> ReplyError {
    ReplyError::new(format!("ERR Vector dimension mismatch - got {got} but set has {dim}"))
}

fn bulk_or_null(reply: &mut Reply<'_>, text: Option<&[u8]>) {
    match text {
        Some(text) => reply.bulk(text),
        None => reply.null(),
    }
}
