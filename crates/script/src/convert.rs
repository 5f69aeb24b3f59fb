//! Converts between RESP replies and Lua values.
//!
//! ```text
//! reply                 Lua                        Lua                     reply
//! :n                    number                     number                  :n, cut to an integer
//! $ bytes               string                     string                  $ bytes
//! + text                {ok = text}                true, false             :1, null (#t #f after setresp(3))
//! - text                {err = text}               nil                     null
//! *                     table 1..n                 {err} {ok} {double}     - + ,
//! $-1 *-1               false                      {map} {set}             % ~
//! _ # , ( = % ~         nil, boolean, {double} {big_number}                {big_number} {verbatim_string}  ( =
//!                       {verbatim_string} {map} {set}                      other table: * up to the first nil
//! ```
//!
//! Command replies come from this server and are trusted, so they are converted directly, without a
//! stateful parser.
//!
//! Source: the tables of "Lua API reference" of the Redis documentation; redis-server 7.0.15.

use std::ffi::CStr;

use ochre_base::num::{parse_f64, parse_i64};
use ochre_base::token;
use ochre_resp::{Output, Reply};

use crate::lua::{Native, Work, reserve};
use crate::luau::{Stack, Table, Value};

/// Maximum nesting depth of a reply.
const DEPTH_MAX: usize = 512;

/// Pushes the single RESP reply in `out` as a Lua value. Each chunk is freed once it has been read.
pub(crate) fn read(stack: &mut Stack<'_>, out: &mut Output) -> Native<()> {
    Reader { out, at: 0, joined: Vec::new() }.value(stack, 0)
}

/// Pushes a table with one field.
fn push_tagged(stack: &mut Stack<'_>, name: &CStr, value: Value<'_>) {
    stack.push_table(0, 1);
    stack.add_field(name, value);
}

/// A cursor over an encoded reply.
struct Reader<'a> {
    out: &'a mut Output,
    /// Number of pending bytes of `out` that have been read.
    at: usize,
    /// The last string that spanned several chunks.
    joined: Vec<u8>,
}

impl Reader<'_> {
    /// Reads `len` bytes and skips the following line terminator.
    #[inline]
    fn bulk(&mut self, len: usize) -> Native<&[u8]> {
        if self.at + len > self.out.front().len() {
            self.free_read_bytes();
            if len > self.out.front().len() {
                return self.join(len);
            }
        }

        let start = self.at;
        self.at += len + 2;
        Ok(&self.out.front()[start..start + len])
    }

    /// Like [`Reader::bulk`], for bytes that span chunks.
    #[cold]
    fn join(&mut self, len: usize) -> Native<&[u8]> {
        let len = len.min(self.out.pending());
        reserve(len)?;

        self.joined = Vec::with_capacity(len);
        while self.joined.len() < len {
            let count = self.out.front().len().min(len - self.joined.len());
            self.joined.extend_from_slice(&self.out.front()[..count]);
            self.out.advance(count);
        }

        self.at = 2;
        Ok(&self.joined)
    }

    #[inline]
    fn line(&mut self) -> Native<&[u8]> {
        let rest = self.out.front().get(self.at..).unwrap_or_default();
        if let Some(len) = rest.iter().position(|byte| *byte == b'\r') {
            return self.bulk(len);
        }

        // The line ends in a later chunk.
        self.free_read_bytes();
        self.bulk(self.out.pending_bytes().take_while(|byte| *byte != b'\r').count())
    }

    fn free_read_bytes(&mut self) {
        self.out.advance(std::mem::take(&mut self.at).min(self.out.pending()));
    }

    fn value(&mut self, stack: &mut Stack<'_>, depth: usize) -> Native<()> {
        if depth > DEPTH_MAX {
            return Err("reply nested too deep".into());
        }

        let (&kind, line) = self.line()?.split_first().unwrap_or((&b'_', &[]));
        let number = parse_i64(line).unwrap_or(0);
        let count = usize::try_from(number).unwrap_or(0);
        match kind {
            b':' => stack.push_number(number as f64),
            b'$' | b'*' if line == b"-1" => stack.push(Value::Boolean(false)),
            b'$' => stack.push_string(self.bulk(count)?),
            b'*' | b'>' => {
                stack.push_table(count, 0);
                for index in 1..=count {
                    self.value(stack, depth + 1)?;
                    stack.set_item(index);
                }
            }
            b'+' => push_tagged(stack, c"ok", Value::String(line)),
            b'-' => push_tagged(stack, c"err", Value::String(line)),
            b'#' => stack.push(Value::Boolean(line == b"t")),
            b',' => {
                let value = if line == b"nan" { f64::NAN } else { parse_f64(line).unwrap_or(0.0) };
                push_tagged(stack, c"double", Value::Number(value));
            }
            b'(' => push_tagged(stack, c"big_number", Value::String(line)),
            b'=' => {
                let text = self.bulk(count)?;
                stack.push_table(0, 1);
                stack.push_table(0, 2);
                stack.add_field(c"format", Value::String(text.get(..3).unwrap_or(text)));
                stack.add_field(c"string", Value::String(text.get(4..).unwrap_or(b"")));
                stack.set_field(c"verbatim_string");
            }
            b'%' | b'~' => {
                let is_map = kind == b'%';
                stack.push_table(0, 1);
                stack.push_table(0, 0);
                for _ in 0..count {
                    self.pair(stack, is_map, depth + 1)?;
                }
                stack.set_field(if is_map { c"map" } else { c"set" });
            }
            b'|' => {
                // Attributes are not shown to scripts: the reply follows them.
                for _ in 0..count.saturating_mul(2) {
                    self.value(stack, depth + 1)?;
                    stack.pop();
                }
                self.value(stack, depth + 1)?;
            }
            _ => stack.push(Value::Nil),
        }
        Ok(())
    }

    /// Adds an entry of a map or a member of a set to the top table, unless its key is null.
    fn pair(&mut self, stack: &mut Stack<'_>, has_value: bool, depth: usize) -> Native<()> {
        self.value(stack, depth)?;
        let is_null = matches!(stack.peek(), Value::Nil);
        if has_value {
            self.value(stack, depth)?;
        } else {
            stack.push(Value::Boolean(true));
        }
        if is_null {
            stack.pop();
            stack.pop();
        } else {
            stack.set_pair();
        }
        Ok(())
    }
}

/// Writes a script's result as a reply. `booleans` says whether the script asked for RESP3.
pub(crate) fn write(
    stack: &mut Stack<'_>,
    value: Value<'_>,
    reply: &mut Reply<'_>,
    booleans: bool,
) -> Native<()> {
    let mut writer = Writer { reply, booleans, work: Work::default() };
    token::stoppable(|| writer.value(stack, value, 0))
        .unwrap_or_else(|_| Err("not enough memory for the reply of the script".into()))
}

struct Writer<'a, 'r> {
    reply: &'a mut Reply<'r>,
    booleans: bool,
    work: Work,
}

impl Writer<'_, '_> {
    fn value(&mut self, stack: &mut Stack<'_>, value: Value<'_>, depth: usize) -> Native<()> {
        // A table that contains itself twice doubles at every level.
        if self.reply.is_full() {
            return Ok(());
        }
        self.work.step(stack)?;
        match value {
            Value::String(text) => self.reply.bulk(text),
            Value::Number(n) => self.reply.integer(crate::numbers::to_long(n)),
            Value::Boolean(value) if self.booleans => self.reply.boolean(value),
            Value::Boolean(true) => self.reply.integer(1),
            Value::Table(_) if depth > DEPTH_MAX => self.reply.error("ERR reached lua stack limit"),
            Value::Table(table) => self.table(stack, table, depth + 1)?,
            _ => self.reply.null(),
        }
        Ok(())
    }

    fn table(&mut self, stack: &mut Stack<'_>, table: Table<'_>, depth: usize) -> Native<()> {
        if let Value::String(text) = stack.field(table, c"err") {
            self.reply.error(trim(text));
        } else if let Value::String(text) = stack.field(table, c"ok") {
            self.reply.status(text);
        } else if let Value::Number(n) = stack.field(table, c"double") {
            self.reply.double(n);
        } else if let Value::Table(pairs) = stack.field(table, c"map") {
            self.reply.map(count_pairs(stack, pairs)?);
            stack.each_pair(pairs, |stack, key, value| {
                self.value(stack, key, depth)?;
                self.value(stack, value, depth)
            })?;
        } else if let Value::Table(members) = stack.field(table, c"set") {
            self.reply.set(count_pairs(stack, members)?);
            stack.each_pair(members, |stack, member, _| self.value(stack, member, depth))?;
        } else if let Value::String(digits) = stack.field(table, c"big_number") {
            let line = |b: &u8| if matches!(b, b'\r' | b'\n') { b' ' } else { *b };
            self.reply.big_number(digits.iter().map(line).collect::<Vec<u8>>());
        } else if let Value::Table(verbatim) = stack.field(table, c"verbatim_string")
            && let Value::String(text) = stack.field(verbatim, c"string")
            && let Value::String(format) = stack.field(verbatim, c"format")
        {
            let three = std::array::from_fn(|at| format.get(at).copied().unwrap_or(b' '));
            self.reply.verbatim(three, text);
        } else {
            self.array(stack, table, depth)?;
        }
        Ok(())
    }

    fn array(&mut self, stack: &mut Stack<'_>, table: Table<'_>, depth: usize) -> Native<()> {
        let mark = self.reply.deferred();
        let mut count = 0;
        loop {
            let is_written = stack.scope(|stack| match stack.item(table, count + 1) {
                Value::Nil => Ok(false),
                item => self.value(stack, item, depth).map(|()| true),
            })?;
            if !is_written {
                break;
            }
            count += 1;
        }
        self.reply.finish_array(mark, count);
        Ok(())
    }
}

fn count_pairs(stack: &mut Stack<'_>, table: Table<'_>) -> Native<usize> {
    let mut count = 0;
    stack.each_pair(table, |_, _, _| {
        count += 1;
        Ok(())
    })?;
    Ok(count)
}

/// Strips trailing line terminators from an error message.
pub(crate) fn trim(text: &[u8]) -> &[u8] {
    let end = text.iter().rposition(|b| !matches!(b, b'\r' | b'\n')).map_or(0, |at| at + 1);
    &text[..end]
}
