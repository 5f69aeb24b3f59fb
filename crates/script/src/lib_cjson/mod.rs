//! The `cjson` library: JSON to Lua values and back.
//!
//! A table whose keys are all positive 32-bit integers is an array (unless it is too sparse), any
//! other an object; `cjson.null` is a light userdata with a null pointer. Nesting is bounded by the settings
//! and by a hard limit of 1000, which protects the native stack.
//!
//! Cost: O(bytes). Error messages include the character position.
//!
//! Source: RFC 8259; the manual of lua-cjson 2.1; texts and edges of redis-server 7.0.15.

mod decode;

use std::cell::RefCell;
use std::rc::Rc;

use crate::lua::{Encoding, Fault, Native, bad_argument, format_g, int, string, type_name};
use crate::luau::{Args, Stack, Table, Value};

/// Hard limit on nesting depth. Each level uses a few hundred bytes of stack.
const DEPTH_MAX: i32 = 1000;

/// The field of a metatable that makes its table an array.
const ARRAY_MARK: &std::ffi::CStr = c"__is_cjson_array";

/// The handling of NaN and infinities, which JSON lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Invalid {
    Refuse,
    Accept,
    Null,
}

/// The settings of one cjson table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Settings {
    sparse_convert: bool,
    sparse_ratio: i32,
    sparse_safe: i32,
    encode_depth: i32,
    decode_depth: i32,
    precision: i32,
    encode_invalid: Invalid,
    decode_invalid: bool,
    keep_buffer: bool,
    /// Decoded arrays get a metatable, so that an empty one stays an array.
    marks_arrays: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            sparse_convert: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: DEPTH_MAX,
            decode_depth: DEPTH_MAX,
            precision: 14,
            encode_invalid: Invalid::Refuse,
            decode_invalid: true,
            keep_buffer: true,
            marks_arrays: false,
        }
    }
}

impl Settings {
    /// Takes only the settings that differ between `before` and `after`, because another script may
    /// have changed the others meanwhile.
    pub(crate) fn merge(&mut self, before: &Self, after: &Self) {
        macro_rules! merged {
            ($($field:ident)*) => {
                Self { $($field: if after.$field == before.$field { self.$field } else { after.$field }),* }
            };
        }
        *self = merged!(sparse_convert sparse_ratio sparse_safe encode_depth decode_depth precision
            encode_invalid decode_invalid keep_buffer marks_arrays);
    }
}

type Shared = Rc<RefCell<Settings>>;

/// Pushes a table of the library, which reads and changes the settings `shared`.
pub(crate) fn push_library(stack: &mut Stack<'_>, shared: &Shared) {
    stack.push_table(0, 0);
    stack.add_field(c"_NAME", Value::String(b"cjson"));
    stack.add_field(c"_VERSION", Value::String(b"2.1.0"));
    stack.add_field(c"null", Value::Null);
    stack.add_function("new", |stack, _| {
        push_library(stack, &Shared::default());
        Ok(())
    });

    let mut add = |name: &str, run: fn(&mut Stack<'_>, &Shared, Args<'_>) -> Native<()>| {
        let shared = Rc::clone(shared);
        stack.add_function(name, move |stack, args| run(stack, &shared, args));
    };
    add("encode", encode);
    add("decode", decode::decode);

    add("encode_sparse_array", |stack, shared, args| {
        let name = "encode_sparse_array";
        at_most(args, 3, name)?;
        let mut settings = shared.borrow_mut();
        settings.sparse_convert = flag(args, 1, name, settings.sparse_convert)?;
        settings.sparse_ratio = count(args, 2, name, settings.sparse_ratio, 0, i32::MAX)?;
        settings.sparse_safe = count(args, 3, name, settings.sparse_safe, 0, i32::MAX)?;
        answer(
            stack,
            &[
                Value::Boolean(settings.sparse_convert),
                integer(settings.sparse_ratio),
                integer(settings.sparse_safe),
            ],
        )
    });
    add("encode_max_depth", |stack, shared, args| {
        at_most(args, 1, "encode_max_depth")?;
        let mut settings = shared.borrow_mut();
        let now = settings.encode_depth;
        settings.encode_depth = count(args, 1, "encode_max_depth", now, 1, i32::MAX)?;
        answer(stack, &[integer(settings.encode_depth)])
    });
    add("decode_max_depth", |stack, shared, args| {
        at_most(args, 1, "decode_max_depth")?;
        let mut settings = shared.borrow_mut();
        let now = settings.decode_depth;
        settings.decode_depth = count(args, 1, "decode_max_depth", now, 1, i32::MAX)?;
        answer(stack, &[integer(settings.decode_depth)])
    });
    add("encode_number_precision", |stack, shared, args| {
        at_most(args, 1, "encode_number_precision")?;
        let mut settings = shared.borrow_mut();
        let now = settings.precision;
        settings.precision = count(args, 1, "encode_number_precision", now, 1, 14)?;
        answer(stack, &[integer(settings.precision)])
    });
    add("encode_keep_buffer", |stack, shared, args| {
        at_most(args, 1, "encode_keep_buffer")?;
        let mut settings = shared.borrow_mut();
        settings.keep_buffer = flag(args, 1, "encode_keep_buffer", settings.keep_buffer)?;
        answer(stack, &[Value::Boolean(settings.keep_buffer)])
    });
    add("encode_invalid_numbers", |stack, shared, args| {
        at_most(args, 1, "encode_invalid_numbers")?;
        let mut settings = shared.borrow_mut();
        settings.encode_invalid = invalid(args, settings.encode_invalid)?;
        answer(
            stack,
            &[match settings.encode_invalid {
                Invalid::Refuse => Value::Boolean(false),
                Invalid::Accept => Value::Boolean(true),
                Invalid::Null => Value::String(b"null"),
            }],
        )
    });
    add("decode_array_with_array_mt", |stack, shared, args| {
        let name = "decode_array_with_array_mt";
        at_most(args, 1, name)?;
        let mut settings = shared.borrow_mut();
        settings.marks_arrays = flag(args, 1, name, settings.marks_arrays)?;
        answer(stack, &[Value::Boolean(settings.marks_arrays)])
    });
    add("decode_invalid_numbers", |stack, shared, args| {
        at_most(args, 1, "decode_invalid_numbers")?;
        let mut settings = shared.borrow_mut();
        settings.decode_invalid = flag(args, 1, "decode_invalid_numbers", settings.decode_invalid)?;
        answer(stack, &[Value::Boolean(settings.decode_invalid)])
    });
}

fn answer(stack: &mut Stack<'_>, values: &[Value<'_>]) -> Native<()> {
    values.iter().for_each(|value| stack.push(*value));
    Ok(())
}

fn integer(n: i32) -> Value<'static> {
    Value::Number(f64::from(n))
}

fn at_most(args: Args<'_>, max: usize, function: &str) -> Native<()> {
    if args.len() > max {
        return Err(bad_argument(max + 1, function, "found too many arguments"));
    }
    Ok(())
}

/// Parses an optional integer argument and checks its range.
fn count(args: Args<'_>, at: usize, function: &str, now: i32, min: i32, max: i32) -> Native<i32> {
    if matches!(args.get(at - 1), None | Some(Value::Nil)) {
        return Ok(now);
    }
    let n = int(args, at, function)?;
    if !(min..=max).contains(&n) {
        let text = format!("expected integer between {min} and {max}");
        return Err(bad_argument(at, function, &text));
    }
    Ok(n)
}

/// Parses an optional boolean argument, also accepting `on` and `off`.
fn flag(args: Args<'_>, at: usize, function: &str, now: bool) -> Native<bool> {
    match args.get(at - 1) {
        None | Some(Value::Nil) => Ok(now),
        Some(Value::Boolean(value)) => Ok(value),
        _ => match string(args, at, function)?.as_ref() {
            b"on" => Ok(true),
            b"off" => Ok(false),
            other => Err(invalid_option(at, function, other)),
        },
    }
}

fn invalid(args: Args<'_>, now: Invalid) -> Native<Invalid> {
    let function = "encode_invalid_numbers";
    match args.get(0) {
        None | Some(Value::Nil) => Ok(now),
        Some(Value::Boolean(false)) => Ok(Invalid::Refuse),
        Some(Value::Boolean(true)) => Ok(Invalid::Accept),
        _ => match string(args, 1, function)?.as_ref() {
            b"off" => Ok(Invalid::Refuse),
            b"on" => Ok(Invalid::Accept),
            b"null" => Ok(Invalid::Null),
            other => Err(invalid_option(1, function, other)),
        },
    }
}

fn invalid_option(at: usize, function: &str, given: &[u8]) -> Fault {
    bad_argument(at, function, &format!("invalid option '{}'", String::from_utf8_lossy(given)))
}

// Encoding.

fn encode(stack: &mut Stack<'_>, shared: &Shared, args: Args<'_>) -> Native<()> {
    let Some(value) = args.get(0).filter(|_| args.len() == 1) else {
        return Err(bad_argument(1, "encode", "expected 1 argument"));
    };
    let settings = shared.borrow();
    let mut encoder =
        Encoder { settings: &settings, out: Vec::new(), encoding: Encoding::default() };
    encoder.value(stack, value, 0)?;
    encoder.encoding.finish(stack, encoder.out)
}

struct Encoder<'a> {
    settings: &'a Settings,
    out: Vec<u8>,
    encoding: Encoding,
}

impl Encoder<'_> {
    fn value(&mut self, stack: &mut Stack<'_>, value: Value<'_>, depth: i32) -> Native<()> {
        self.encoding.step(stack, &mut self.out)?;
        match value {
            Value::String(text) => self.string(text),
            Value::Number(n) => self.number(n)?,
            Value::Boolean(true) => self.out.extend_from_slice(b"true"),
            Value::Boolean(false) => self.out.extend_from_slice(b"false"),
            Value::Nil | Value::Null => self.out.extend_from_slice(b"null"),
            Value::Table(table) => self.table(stack, table, depth + 1)?,
            other => return Err(cannot(type_name(Some(other)), "type not supported")),
        }
        Ok(())
    }

    fn table(&mut self, stack: &mut Stack<'_>, table: Table<'_>, depth: i32) -> Native<()> {
        if depth > self.settings.encode_depth.min(DEPTH_MAX) {
            return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
        }
        match self.array_len(stack, table)? {
            Some(len) => self.array(stack, table, len, depth),
            None => self.object(stack, table, depth),
        }
    }

    /// The length of an array; `None` for an object.
    fn array_len(&self, stack: &mut Stack<'_>, table: Table<'_>) -> Native<Option<usize>> {
        if let Some(meta) = stack.metatable(table)
            && !matches!(stack.field(meta, ARRAY_MARK), Value::Nil | Value::Boolean(false))
        {
            return Ok(Some(stack.len_of(table)));
        }

        let mut max = 0f64;
        let mut items = 0f64;
        let mut has_other_keys = false;
        stack.each_pair(table, |_, key, _| {
            match key {
                Value::Number(n) if n >= 1.0 && n.floor() == n => max = max.max(n),
                _ => has_other_keys = true,
            }
            items += 1.0;
            Ok(())
        })?;
        if has_other_keys || items == 0.0 || max > f64::from(i32::MAX) {
            return Ok(None);
        }

        let settings = self.settings;
        if settings.sparse_ratio > 0
            && max > items * f64::from(settings.sparse_ratio)
            && max > f64::from(settings.sparse_safe)
        {
            if settings.sparse_convert {
                return Ok(None);
            }
            return Err(cannot("table", "excessively sparse array"));
        }
        Ok(Some(max as usize))
    }

    fn array(
        &mut self,
        stack: &mut Stack<'_>,
        table: Table<'_>,
        len: usize,
        depth: i32,
    ) -> Native<()> {
        self.out.push(b'[');
        for at in 1..=len {
            if at > 1 {
                self.out.push(b',');
            }
            stack.scope(|stack| {
                let item = stack.item(table, at);
                self.value(stack, item, depth)
            })?;
        }
        self.out.push(b']');
        Ok(())
    }

    fn object(&mut self, stack: &mut Stack<'_>, table: Table<'_>, depth: i32) -> Native<()> {
        self.out.push(b'{');
        let mut first = true;
        stack.each_pair(table, |stack, key, value| {
            if !first {
                self.out.push(b',');
            }
            first = false;

            match key {
                Value::String(text) => self.string(text),
                Value::Number(n) => {
                    self.out.push(b'"');
                    self.number(n)?;
                    self.out.push(b'"');
                }
                other => {
                    let reason = "table key must be a number or string";
                    return Err(cannot(type_name(Some(other)), reason));
                }
            }

            self.out.push(b':');
            self.value(stack, value, depth)
        })?;
        self.out.push(b'}');
        Ok(())
    }

    fn number(&mut self, n: f64) -> Native<()> {
        if !n.is_finite() {
            match self.settings.encode_invalid {
                Invalid::Refuse => return Err(cannot("number", "must not be NaN or Inf")),
                Invalid::Null => {
                    self.out.extend_from_slice(b"null");
                    return Ok(());
                }
                Invalid::Accept => {}
            }
        }
        let text = format_g(n, self.settings.precision as usize);
        self.out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn string(&mut self, text: &[u8]) {
        self.out.reserve(text.len() + 2);
        self.out.push(b'"');
        for &byte in text {
            match byte {
                b'"' | b'\\' | b'/' => self.out.extend_from_slice(&[b'\\', byte]),
                0x08 => self.out.extend_from_slice(b"\\b"),
                0x09 => self.out.extend_from_slice(b"\\t"),
                0x0A => self.out.extend_from_slice(b"\\n"),
                0x0C => self.out.extend_from_slice(b"\\f"),
                0x0D => self.out.extend_from_slice(b"\\r"),
                0..=0x1F | 0x7F => {
                    self.out.extend_from_slice(format!("\\u{byte:04x}").as_bytes());
                }
                _ => self.out.push(byte),
            }
        }
        self.out.push(b'"');
    }
}

fn cannot(what: &str, reason: &str) -> Fault {
    format!("Cannot serialise {what}: {reason}").into()
}

#[cfg(test)]
mod tests {
    use super::Settings;

    #[test]
    fn the_changes_of_two_concurrent_scripts_both_last() {
        let before = Settings::default();
        let mut settings = before;

        settings.merge(&before, &Settings { precision: 3, ..before });
        settings.merge(&before, &Settings { decode_depth: 5, ..before });
        assert_eq!(settings, Settings { precision: 3, decode_depth: 5, ..before });
    }
}
