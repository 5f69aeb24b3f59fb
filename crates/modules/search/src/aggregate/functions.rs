//! The functions of expressions. One whose argument has the wrong type gives null. Times are Unix
//! seconds, in UTC.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::strtime;
use jiff::tz::Offset;
use ochre_base::num::parse_f64;
use ochre_command::args::is;
use ochre_command::outcome::Result;
use ochre_types::geohash::{self, Position};

use super::expression::{Expression, truth};
use crate::text;
use crate::value::Value;
use crate::words::{error, shown};

/// Longest text that a function builds, in bytes. A chain of APPLY could double it again and again.
const RESULT_MAX: usize = 1 << 20;
/// Longest format of a time, in bytes.
const FORMAT_MAX: usize = 256;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Function {
    Number(fn(f64) -> f64),
    /// A function that extracts a component of a timestamp.
    Time(fn(DateTime) -> i64),
    Any(fn(&[Value]) -> Option<Value>),
    /// `case(condition, then, else)`, which evaluates only the chosen branch.
    Case,
}

const FUNCTIONS: &[(&str, RangeInclusive<usize>, Function)] = {
    use Function::{Any, Case, Number, Time};
    &[
        ("abs", 1..=1, Number(f64::abs)),
        ("ceil", 1..=1, Number(f64::ceil)),
        ("floor", 1..=1, Number(f64::floor)),
        ("exp", 1..=1, Number(f64::exp)),
        ("log", 1..=1, Number(f64::ln)),
        ("log2", 1..=1, Number(f64::log2)),
        ("sqrt", 1..=1, Number(f64::sqrt)),
        ("to_number", 1..=1, Number(|x| x)),
        ("minute", 1..=1, Number(|seconds| (seconds / 60.0).floor() * 60.0)),
        ("hour", 1..=1, Number(|seconds| (seconds / 3600.0).floor() * 3600.0)),
        ("day", 1..=1, Number(|seconds| (seconds / 86_400.0).floor() * 86_400.0)),
        (
            "month",
            1..=1,
            Time(|at| at.first_of_month().start_of_day().duration_since(EPOCH).as_secs()),
        ),
        ("year", 1..=1, Time(|at| at.year().into())),
        ("monthofyear", 1..=1, Time(|at| i64::from(at.month()) - 1)),
        ("dayofyear", 1..=1, Time(|at| i64::from(at.day_of_year()) - 1)),
        ("dayofmonth", 1..=1, Time(|at| at.day().into())),
        ("dayofweek", 1..=1, Time(|at| at.weekday().to_sunday_zero_offset().into())),
        ("timefmt", 1..=2, Any(format_time)),
        ("parsetime", 2..=2, Any(parse_time)),
        ("exists", 1..=1, Any(|args| Some(truth(!args[0].is_absent())))),
        ("case", 3..=3, Case),
        ("to_str", 1..=1, Any(|args| Some(Value::Text(args[0].to_text()?)))),
        ("lower", 1..=1, Any(|args| Some(Value::text(text::lower(&args[0].to_text()?))))),
        ("upper", 1..=1, Any(upper)),
        ("strlen", 1..=1, Any(|args| Some(Value::Number(args[0].to_text()?.len() as f64)))),
        (
            "startswith",
            2..=2,
            Any(|args| Some(truth(args[0].to_text()?.starts_with(&args[1].to_text()?)))),
        ),
        ("contains", 2..=2, Any(contains)),
        ("substr", 3..=3, Any(substring)),
        ("format", 1..=64, Any(format)),
        ("split", 1..=3, Any(split)),
        ("geodistance", 2..=4, Any(distance)),
    ]
};

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

impl Function {
    /// The function of this name, if it takes `count` arguments.
    pub(super) fn named(name: &[u8], count: usize) -> Result<Self> {
        match FUNCTIONS.iter().find(|(known, ..)| is(name, known)) {
            Some((_, counts, function)) if counts.contains(&count) => Ok(*function),
            Some((known, ..)) => Err(error!("Invalid arguments for function '{known}'")),
            None => Err(error!("Unknown function name '{}'", shown(name))),
        }
    }

    pub(super) fn call(self, arguments: &[Expression], row: &[Value]) -> Result<Value> {
        let first = arguments[0].evaluate(row)?;
        let result = match self {
            Self::Case => return arguments[if first.is_true() { 1 } else { 2 }].evaluate(row),
            Self::Number(function) => first.number().map(function).map(Value::Number),
            Self::Time(part) => {
                time(&first).map(|at| Value::Number(part(Offset::UTC.to_datetime(at)) as f64))
            }
            Self::Any(function) => {
                let mut values = Vec::with_capacity(arguments.len());
                values.push(first.plain().clone());
                for argument in &arguments[1..] {
                    values.push(argument.evaluate(row)?.plain().clone());
                }
                function(&values)
            }
        };
        Ok(result.unwrap_or(Value::Null))
    }
}

fn time(value: &Value) -> Option<Timestamp> {
    Timestamp::from_second(value.number().filter(|seconds| seconds.is_finite())? as i64).ok()
}

fn format_time(args: &[Value]) -> Option<Value> {
    let format = args.get(1).map_or(Some(b"%FT%TZ"[..].into()), Value::to_text)?;
    if format.len() > FORMAT_MAX {
        return None;
    }
    strtime::format(&*format, &time(&args[0])?.to_zoned_datetime(jiff::tz::TimeZone::UTC))
        .ok()
        .map(Value::text)
}

fn parse_time(args: &[Value]) -> Option<Value> {
    let parts = strtime::parse(args[1].to_text()?, args[0].to_text()?).ok()?;
    let at = parts.to_timestamp().or_else(|_| Offset::UTC.to_timestamp(parts.to_datetime()?));
    Some(Value::Number(at.ok()?.as_second() as f64))
}

fn upper(args: &[Value]) -> Option<Value> {
    let text = args[0].to_text()?;
    let upper = std::str::from_utf8(&text).map(|text| text.to_uppercase().into_bytes());
    Some(Value::text(upper.unwrap_or_else(|_| text.to_ascii_uppercase())))
}

/// Counts the occurrences of the second text in the first, including overlapping ones. Uses
/// Knuth-Morris-Pratt, because repeated searches would take quadratic time.
fn contains(args: &[Value]) -> Option<Value> {
    let text = args[0].to_text()?;
    let part = args[1].to_text()?;
    if part.is_empty() {
        return Some(Value::Number(text.len() as f64 + 1.0));
    }

    // For each prefix of `part`, the longest shorter prefix that it ends with.
    let mut borders = vec![0; 2];
    let extend = |borders: &[usize], mut matched: usize, byte: &u8| {
        while matched > 0 && part.get(matched) != Some(byte) {
            matched = borders[matched];
        }
        matched + usize::from(part[matched] == *byte)
    };
    for byte in &part[1..] {
        borders.push(extend(&borders, borders[borders.len() - 1], byte));
    }

    let mut matched = 0;
    let mut count = 0_usize;
    for byte in text.iter() {
        matched = extend(&borders, matched, byte);
        if matched == part.len() {
            count += 1;
        }
    }
    Some(Value::Number(count as f64))
}

/// Extracts a substring. A negative offset counts from the end. A negative length omits that many
/// bytes at the end.
fn substring(args: &[Value]) -> Option<Value> {
    let text = args[0].to_text()?;
    let offset = args[1].number()?.trunc();
    let len = args[2].number()?.trunc();
    let from_end =
        |x: f64, len: usize| (if x < 0.0 { len as f64 + x } else { x } as usize).min(len);
    let rest = &text[from_end(offset, text.len())..];
    Some(Value::text(&rest[..from_end(len, rest.len())]))
}

fn format(args: &[Value]) -> Option<Value> {
    let pattern = args[0].to_text()?;
    let mut arguments = args[1..].iter();
    let mut out = Vec::new();
    let mut bytes = pattern.iter();
    while let Some(byte) = bytes.next() {
        match (byte, if *byte == b'%' { bytes.next() } else { None }) {
            (b'%', Some(b's')) => {
                out.extend_from_slice(arguments.next()?.to_text().as_deref().unwrap_or(b"(null)"));
            }
            (b'%', Some(b'%')) => out.push(b'%'),
            (b'%', _) => return None,
            _ => out.push(*byte),
        }
        if out.len() > RESULT_MAX {
            return None;
        }
    }
    Some(Value::text(out))
}

/// Splits a text at any byte of the second argument. Strips the bytes of the third argument from
/// each piece.
fn split(args: &[Value]) -> Option<Value> {
    const PIECES_MAX: usize = 1024;
    let set = |at: usize, default: &[u8]| {
        let bytes = args.get(at).map_or(Some(default.into()), Value::to_text)?;
        Some(std::collections::BTreeSet::from_iter(bytes.iter().copied()))
    };
    let text = args[0].to_text()?;
    let separators = set(1, b",")?;
    let stripped = set(2, b" ")?;
    let pieces = text.split(|byte| separators.contains(byte)).filter_map(|piece| {
        let is_kept = |byte: &u8| !stripped.contains(byte);
        Some(Value::text(
            &piece[piece.iter().position(is_kept)?..=piece.iter().rposition(is_kept)?],
        ))
    });
    Some(Value::Array(pieces.take(PIECES_MAX).collect()))
}

/// The distance between two points, in meters. Each point is two numbers, a text
/// `longitude,latitude`, or a GEO field.
fn distance(args: &[Value]) -> Option<Value> {
    let point = |values: &[Value]| {
        let (longitude, latitude) = match values {
            [x, y] => (x.number()?, y.number()?),
            [Value::Number(hash)] => return Some(geohash::decode(*hash)),
            [Value::Text(text)] => {
                let (x, y) = text.split_at(text.iter().position(|byte| b", ".contains(byte))?);
                (parse_f64(x)?, parse_f64(y[1..].trim_ascii())?)
            }
            _ => return None,
        };
        Some(Position { longitude, latitude })
    };
    // Of three arguments, two are a pair. A first number above 180 is a geohash, not a
    // longitude.
    let first_is_pair =
        args.len() == 4 || (args.len() == 3 && args[0].number().is_some_and(|x| x.abs() <= 180.0));
    let (a, b) = args.split_at(1 + usize::from(first_is_pair));
    // Rounded to centimeters.
    Some(Value::Number((geohash::distance(point(a)?, point(b)?) * 100.0).round() / 100.0))
}
