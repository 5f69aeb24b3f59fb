//! Helpers for the native libraries: errors, `luaL_check...`-style argument checks, and number
//! formatting.

use std::borrow::Cow;

use ochre_base::token;
use ochre_resp::output::CHUNK;

use crate::luau::{Args, Stack, Value};
use crate::numbers;

/// An error of a native function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fault {
    /// An error message that is prefixed with the caller's position.
    Text(Vec<u8>),
    /// An error reply, raised as a table with an `err` field.
    Reply {
        /// Error code and text.
        text: Vec<u8>,
        /// The failure is already counted in the statistics.
        counted: bool,
    },
}

impl Fault {
    /// Pushes the string or table that Redis' C function would raise. Like `luaL_error`, adds the
    /// caller's position to a message unless the caller is also native.
    pub(crate) fn push(self, stack: &mut Stack<'_>) {
        match self {
            Self::Text(text) => {
                let caller = stack.frame(1).filter(|frame| !frame.is_native());
                let place = caller.map(|it| format!("{}:{}: ", it.short_source, it.line));
                stack.push_string([place.unwrap_or_default().as_bytes(), &text].concat());
            }
            Self::Reply { text, counted } => {
                stack.push_table(0, 4);
                stack.add_field(c"err", Value::String(&text));
                if counted {
                    stack.add_field(COUNTED, Value::Boolean(true));
                }
            }
        }
    }

    pub(crate) fn into_text(self) -> Vec<u8> {
        let (Self::Text(text) | Self::Reply { text, .. }) = self;
        text
    }
}

/// The field of an error table that says that the statistics have counted the error.
pub(crate) const COUNTED: &std::ffi::CStr = c"ignore_error_stats_update";

impl From<String> for Fault {
    fn from(text: String) -> Self {
        Self::Text(text.into_bytes())
    }
}

impl From<&str> for Fault {
    fn from(text: &str) -> Self {
        Self::Text(text.as_bytes().to_vec())
    }
}

/// The result of a native function.
pub(crate) type Native<T> = std::result::Result<T, Fault>;

/// Bytes processed by a native function that count as one execution step.
pub(crate) const STEP_BYTES: usize = 64;

/// Fails unless the script's budget has room for `bytes` more outside the interpreter.
pub(crate) fn reserve(bytes: usize) -> Native<()> {
    token::reserve(bytes).map_err(|_| NO_MEMORY.into())
}

/// The interpreter's own text for a refused allocation.
pub(crate) const NO_MEMORY: &str = "not enough memory";

/// Work accounting for native functions that traverse or build tables. A few mutually nested tables
/// can expand to exponential time and output.
#[derive(Default)]
pub(crate) struct Work {
    values: usize,
}

impl Work {
    /// Accounts for one value and checks the limits.
    pub(crate) fn step(&mut self, stack: &Stack<'_>) -> Native<()> {
        const CHECK_INTERVAL: usize = 4096;
        reserve(0)?;
        self.values += 1;
        if self.values.is_multiple_of(CHECK_INTERVAL) {
            crate::luau::add_steps(CHECK_INTERVAL);
            if let Some(text) = stack.must_stop() {
                return Err(text.into());
            }
        }
        Ok(())
    }
}

/// The work of an encoder, and the full chunks of its output. One growing buffer would need up to
/// three times its size.
#[derive(Default)]
pub(crate) struct Encoding {
    work: Work,
    chunks: Vec<Vec<u8>>,
}

impl Encoding {
    /// Like [`Work::step`]. Takes the bytes out of the encoder's buffer if they fill a chunk.
    pub(crate) fn step(&mut self, stack: &Stack<'_>, out: &mut Vec<u8>) -> Native<()> {
        if out.len() >= CHUNK {
            out.shrink_to_fit();
            self.chunks.push(std::mem::take(out));
        }
        self.work.step(stack)
    }

    /// Pushes the whole output as one Lua string. `rest` is the encoder's buffer.
    pub(crate) fn finish(mut self, stack: &mut Stack<'_>, rest: Vec<u8>) -> Native<()> {
        if self.chunks.is_empty() {
            return made(stack, &rest);
        }

        self.chunks.push(rest);
        reserve(self.chunks.iter().map(Vec::len).sum())?;
        let text = self.chunks.concat();
        drop(self.chunks);
        made(stack, &text)
    }
}

/// Converts a native function's output to a Lua string result.
pub(crate) fn made(stack: &mut Stack<'_>, text: &[u8]) -> Native<()> {
    crate::luau::add_steps(text.len() / STEP_BYTES);
    stack.push_string(text);
    Ok(())
}

/// The name of a value's type; `no value` beyond the last argument.
pub(crate) fn type_name(value: Option<Value<'_>>) -> &'static str {
    match value {
        None => "no value",
        Some(Value::Nil) => "nil",
        Some(Value::Null) => "userdata",
        Some(Value::Boolean(_)) => "boolean",
        Some(Value::Number(_)) => "number",
        Some(Value::String(_)) => "string",
        Some(Value::Table(_)) => "table",
        Some(Value::Other(name, _)) => name,
    }
}

/// Builds the error `bad argument #at to 'function' (text)`.
pub(crate) fn bad_argument(at: usize, function: &str, text: &str) -> Fault {
    format!("bad argument #{at} to '{function}' ({text})").into()
}

/// Reads a number argument like `luaL_checknumber`, accepting numeric strings.
pub(crate) fn number(args: Args<'_>, at: usize, function: &str) -> Native<f64> {
    let value = args.get(at - 1);
    value.and_then(to_number).ok_or_else(|| {
        let got = format!("number expected, got {}", type_name(value));
        bad_argument(at, function, &got)
    })
}

/// Coerces a Lua value to a number, if possible.
#[inline]
pub(crate) fn to_number(value: Value<'_>) -> Option<f64> {
    match value {
        Value::Number(n) => Some(n),
        Value::String(text) => numbers::parse(text),
        _ => None,
    }
}

/// Reads an integer argument like `luaL_checkint`, truncated to 32 bits.
pub(crate) fn int(args: Args<'_>, at: usize, function: &str) -> Native<i32> {
    Ok(numbers::to_long(number(args, at, function)?) as i32)
}

/// Reads an optional integer argument of 64 bits, like `luaL_optinteger`.
pub(crate) fn long_or(args: Args<'_>, at: usize, function: &str, default: i64) -> Native<i64> {
    match args.get(at - 1) {
        None | Some(Value::Nil) => Ok(default),
        _ => number(args, at, function).map(numbers::to_long),
    }
}

/// Reads a string argument like `luaL_checkstring`, accepting numbers.
pub(crate) fn string<'f>(args: Args<'f>, at: usize, function: &str) -> Native<Cow<'f, [u8]>> {
    let value = args.get(at - 1);
    match value {
        Some(Value::String(text)) => {
            crate::luau::add_steps(text.len() / STEP_BYTES);
            Ok(text.into())
        }
        Some(Value::Number(n)) => Ok(format_g(n, 14).into_bytes().into()),
        _ => {
            let got = format!("string expected, got {}", type_name(value));
            Err(bad_argument(at, function, &got))
        }
    }
}

/// Formats a number like C's `%.{precision}g`.
pub(crate) fn format_g(value: f64, precision: usize) -> String {
    if value.is_nan() {
        return if value.is_sign_negative() { "-nan" } else { "nan" }.to_owned();
    }
    if value.is_infinite() {
        return if value < 0.0 { "-inf" } else { "inf" }.to_owned();
    }

    // Integers of fewer digits than the precision have neither exponent nor fraction.
    if value.fract() == 0.0 && value.abs() < 10f64.powi(precision.min(15) as i32) {
        return if value == 0.0 && value.is_sign_negative() {
            "-0".to_owned()
        } else {
            (value as i64).to_string()
        };
    }

    let scientific = format!("{value:.*e}", precision - 1);
    // Rust's scientific notation always has an `e`.
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if exponent < -4 || exponent >= precision as i32 {
        let mantissa = trim_zeros(mantissa);
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{mantissa}e{sign}{:02}", exponent.abs());
    }

    let decimals = (precision as i32 - 1 - exponent).max(0) as usize;
    trim_zeros(&format!("{value:.decimals$}")).to_owned()
}

fn trim_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_as_in_c() {
        for (value, precision, text) in [
            (0.1, 17, "0.10000000000000001"),
            (0.1, 14, "0.1"),
            (1e20, 17, "1e+20"),
            (1e20, 14, "1e+20"),
            (-0.0, 14, "-0"),
            (12_345_678_901_234_567.0, 14, "1.2345678901235e+16"),
            (9_007_199_254_740_992.0, 17, "9007199254740992"),
            (1.5, 17, "1.5"),
            (1e-7, 14, "1e-07"),
            (0.0001, 14, "0.0001"),
            (123_456.0, 3, "1.23e+05"),
            (f64::INFINITY, 14, "inf"),
            (1e100, 17, "1e+100"),
        ] {
            assert_eq!(format_g(value, precision), text);
        }
    }
}
