//! Formats replies: for a person, raw, as CSV and as JSON.
//!
//! Source: the output of redis-cli 8.8. Recursion is safe, because the parser limits the depth.

use std::fmt::Write as _;

use nu_ansi_term::Color;
use ochre_base::num::{F64_TEXT_MAX, format_f64};
use ochre_resp::parse::Value;

use crate::out::{self, is_printable, sanitize};
use crate::words::{Word, begins, text};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Format {
    #[default]
    Standard,
    Raw,
    Csv,
    Json,
    QuotedJson,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Style {
    pub(crate) format: Format,
    /// The delimiters of the raw format.
    pub(crate) between_elements: Word,
    pub(crate) after_reply: Word,
    /// Whether UTF-8 text is shown as text, and not as escapes.
    pub(crate) shows_text: bool,
    /// Whether types have colours. The result is then harmless for a terminal.
    pub(crate) has_colors: bool,
    /// Whether strings that hold JSON are indented.
    pub(crate) indents_json: bool,
}

/// Commands whose replies are texts that are printed as they are.
const VERBATIM: [&str; 14] = [
    "info",
    "lolwut",
    "debug htstats",
    "debug htstats-key",
    "debug client-eviction",
    "memory malloc-stats",
    "memory doctor",
    "cluster nodes",
    "cluster info",
    "client list",
    "client info",
    "latency graph",
    "latency doctor",
    "proxy info",
];

impl Style {
    pub(crate) fn new(format: Format) -> Style {
        let locale =
            ["LC_ALL", "LC_CTYPE", "LANG"].iter().filter_map(|name| std::env::var(name).ok());
        let is_utf8 =
            |locale: String| locale.to_ascii_lowercase().replace('-', "").contains("utf8");
        // The first variable that is set decides, as in POSIX.
        let shows_text =
            *out::IS_TERMINAL && locale.filter(|it| !it.is_empty()).take(1).any(is_utf8);
        let between_elements = "\n".into();
        let after_reply = "\n".into();
        Style { format, between_elements, after_reply, shows_text, ..Style::default() }
    }

    /// The output for the reply to `command`, with its line end.
    pub(crate) fn reply(&self, command: &[Word], reply: &Value) -> Vec<u8> {
        let mut bytes = Vec::new();
        if VERBATIM.iter().any(|words| begins(command, words)) {
            self.raw(reply, &mut bytes);
            return if self.has_colors { sanitize(&bytes).into() } else { bytes };
        }
        match self.format {
            Format::Standard => self.standard(reply, "", &mut bytes),
            Format::Raw => {
                self.raw(reply, &mut bytes);
                bytes.extend(&self.after_reply);
            }
            Format::Csv => bytes.extend((csv(reply) + "\n").bytes()),
            Format::Json | Format::QuotedJson => {
                self.json(reply, &mut bytes);
                bytes.push(b'\n');
            }
        }
        bytes
    }

    /// The output for a push message that is no part of a subscription.
    pub(crate) fn push(&self, push: &Value) -> Vec<u8> {
        match push.items() {
            Some([kind, Value::Array(keys)])
                if self.format == Format::Standard && kind.bytes() == Some(b"invalidate") =>
            {
                let keys = keys
                    .iter()
                    .map(|key| format!("'{}'", sanitize(key.bytes().unwrap_or_default())));
                format!("-> invalidate: {}\n", Vec::from_iter(keys).join(", ")).into()
            }
            _ => self.reply(&[], push),
        }
    }

    /// Appends the bare values.
    pub(crate) fn raw(&self, reply: &Value, out: &mut Vec<u8>) {
        match reply {
            Value::Error(error) | Value::BulkError(error) => out.extend(error.iter().chain(b"\n")),
            Value::Integer(number) => out.extend(number.to_string().bytes()),
            Value::Double(number) => out.extend(double(*number).bytes()),
            Value::Boolean(value) => out.extend(format!("({value})").bytes()),
            Value::Array(items) | Value::Set(items) | Value::Push(items) => {
                separated(items, &self.between_elements, out, |item, out| self.raw(item, out));
            }
            Value::Map(entries) => {
                separated(entries, &self.between_elements, out, |(key, value), out| {
                    self.raw(key, out);
                    out.push(b' ');
                    self.raw(value, out);
                });
            }
            Value::Attributed { value, .. } => self.raw(value, out),
            other => out.extend(other.bytes().unwrap_or_default()),
        }
    }

    /// Appends lines. All but the first begin with `indent`.
    pub(crate) fn standard(&self, reply: &Value, indent: &str, out: &mut Vec<u8>) {
        let (color, head, body): (_, &str, &[u8]) = match reply {
            Value::Array(items) => return self.list(items, ')', "array", indent, out),
            Value::Push(items) => return self.list(items, ')', "push", indent, out),
            Value::Set(items) => return self.list(items, '~', "set", indent, out),
            Value::Map(entries) if !entries.is_empty() => return self.map(entries, indent, out),
            Value::Attributed { value, .. } => return self.standard(value, indent, out),
            Value::Map(_) => (Color::DarkGray, "(empty hash)", b""),
            Value::Error(error) | Value::BulkError(error) => (Color::Red, "(error) ", error),
            Value::Status(text) | Value::Verbatim { text, .. } => (Color::Default, "", text),
            Value::Bulk(bytes) => (Color::Green, &self.string(bytes, indent), b""),
            Value::Integer(number) => (Color::Cyan, &format!("(integer) {number}"), b""),
            Value::Double(number) => (Color::Cyan, &format!("(double) {}", double(*number)), b""),
            Value::BigNumber(digits) => (Color::Cyan, "(big number) ", digits),
            Value::Boolean(value) => (Color::Cyan, &format!("({value})"), b""),
            Value::Null | Value::NullBulk | Value::NullArray => (Color::DarkGray, "(nil)", b""),
        };

        if self.has_colors {
            out.extend(
                color.paint(sanitize(&[head.as_bytes(), body].concat())).to_string().bytes(),
            );
        } else {
            out.extend(head.as_bytes().iter().chain(body));
        }
        out.push(b'\n');
    }

    fn string(&self, bytes: &[u8], indent: &str) -> String {
        if self.indents_json
            && let Ok(json) = str::from_utf8(bytes)
            && let Some(pretty) = indented(json, indent)
        {
            return pretty;
        }
        quote(bytes, self.shows_text)
    }

    fn list(&self, items: &[Value], mark: char, kind: &str, indent: &str, out: &mut Vec<u8>) {
        if items.is_empty() {
            out.extend(format!("(empty {kind})\n").bytes());
        }
        numbered(items, mark, indent, out, |item, inner, out| self.standard(item, inner, out));
    }

    fn map(&self, entries: &[(Value, Value)], indent: &str, out: &mut Vec<u8>) {
        numbered(entries, '#', indent, out, |(key, value), inner, out| {
            self.standard(key, inner, out);
            // The value follows on the key's line, so the line end goes.
            out.pop();
            out.extend(b" => ");
            if has_several_lines(value) {
                out.extend(format!("\n{inner}").bytes());
            }
            self.standard(value, inner, out);
        });
    }

    fn json(&self, reply: &Value, out: &mut Vec<u8>) {
        match reply {
            Value::Error(error) | Value::BulkError(error) => {
                out.extend(b"error:");
                self.json_string(error, out);
            }
            Value::Array(items) | Value::Set(items) | Value::Push(items) => {
                out.push(b'[');
                separated(items, b",", out, |item, out| self.json(item, out));
                out.push(b']');
            }
            Value::Map(entries) => {
                out.push(b'{');
                separated(entries, b",", out, |(key, value), out| {
                    // A key must be a string.
                    let quote = if key.bytes().or(key.error()).is_some() { "" } else { "\"" };
                    out.extend(quote.bytes());
                    self.json(key, out);
                    out.extend(quote.bytes().chain(*b":"));
                    self.json(value, out);
                });
                out.push(b'}');
            }
            Value::Attributed { value, .. } => self.json(value, out),
            Value::Null | Value::NullBulk | Value::NullArray => out.extend(b"null"),
            Value::Boolean(value) => out.extend(value.to_string().bytes()),
            Value::Integer(_) | Value::Double(_) => self.raw(reply, out),
            other => self.json_string(other.bytes().unwrap_or_default(), out),
        }
    }

    fn json_string(&self, bytes: &[u8], out: &mut Vec<u8>) {
        if self.format == Format::QuotedJson {
            // As in the peers, only backslashes are escaped once more. A quote inside thus ends the string.
            return out.extend(quote(bytes, false).replace('\\', "\\\\").bytes());
        }
        out.push(b'"');
        for &byte in bytes {
            match b"\\\"\n\r\t\x0c\x08".iter().position(|special| *special == byte) {
                Some(index) => out.extend([b'\\', b"\\\"nrtfb"[index]]),
                None if byte < 0x20 => out.extend(format!("\\u{byte:04x}").bytes()),
                None => out.push(byte),
            }
        }
        out.push(b'"');
    }
}

fn separated<T>(
    items: &[T],
    separator: &[u8],
    out: &mut Vec<u8>,
    write: impl Fn(&T, &mut Vec<u8>),
) {
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.extend(separator);
        }
        write(item, out);
    }
}

/// Writes each item after its number. `write` also gets the indent of the item's further lines.
fn numbered<T>(
    items: &[T],
    mark: char,
    indent: &str,
    out: &mut Vec<u8>,
    write: impl Fn(&T, &str, &mut Vec<u8>),
) {
    let width = items.len().to_string().len();
    let inner = format!("{indent}{:width$}  ", "");
    for (index, item) in items.iter().enumerate() {
        let indent = if index == 0 { "" } else { indent };
        out.extend(format!("{indent}{:width$}{mark} ", index + 1).bytes());
        write(item, &inner, out);
    }
}

fn has_several_lines(value: &Value) -> bool {
    match (value, value.items()) {
        (Value::Map(entries), _) => {
            entries.len() > 1 || entries.iter().any(|(_, it)| has_several_lines(it))
        }
        (_, Some(items)) => items.len() > 1 || items.iter().any(has_several_lines),
        _ => false,
    }
}

/// A reply as comma-separated values.
pub(crate) fn csv(reply: &Value) -> String {
    let joined = |items: &mut dyn Iterator<Item = &Value>| Vec::from_iter(items.map(csv)).join(",");
    match reply {
        Value::Error(error) | Value::BulkError(error) => format!("ERROR,{}", quote(error, false)),
        Value::Integer(number) => number.to_string(),
        Value::Double(number) => double(*number),
        Value::Boolean(value) => value.to_string(),
        Value::Array(items) | Value::Set(items) | Value::Push(items) => joined(&mut items.iter()),
        Value::Map(entries) => joined(&mut entries.iter().flat_map(|(key, value)| [key, value])),
        Value::Attributed { value, .. } => csv(value),
        other => other.bytes().map_or("NULL".into(), |bytes| quote(bytes, false)),
    }
}

fn double(number: f64) -> String {
    text(format_f64(number, &mut [0; F64_TEXT_MAX]))
}

/// A string in double quotes, which can be typed back. `shows_text` leaves UTF-8 text unescaped.
pub(crate) fn quote(bytes: &[u8], shows_text: bool) -> String {
    let mut quoted = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match "\\\"\n\r\t\x07\x08".find(character) {
                // Writing to a string cannot fail.
                Some(index) => drop(write!(quoted, "\\{}", &"\\\"nrtab"[index..=index])),
                None if is_printable(character) && (shows_text || character.is_ascii()) => {
                    quoted.push(character);
                }
                None => out::escape(character.encode_utf8(&mut [0; 4]).as_bytes(), &mut quoted),
            }
        }
        out::escape(chunk.invalid(), &mut quoted);
    }
    quoted + "\""
}

/// Lays out a JSON object or array on several lines. Returns `None` if its brackets do not match.
fn indented(json: &str, indent: &str) -> Option<String> {
    let mut pretty = String::new();
    let mut depth = 0usize;
    let mut in_string = false;
    let mut characters = json.trim().chars().peekable();
    if !matches!(characters.peek(), Some('{' | '[')) {
        return None;
    }

    let line = |depth: usize| format!("\n{indent}{}", "  ".repeat(depth.min(40)));
    while let Some(character) = characters.next() {
        match character {
            '\\' if in_string => pretty.extend([character, characters.next()?]),
            _ if in_string || character == '"' => {
                in_string ^= character == '"';
                pretty.push(character);
            }
            '{' | '[' => match characters.next_if(|next| matches!(next, '}' | ']')) {
                Some(close) => pretty.extend([character, close]),
                None => {
                    depth += 1;
                    pretty += &format!("{character}{}", line(depth));
                }
            },
            '}' | ']' => {
                depth = depth.checked_sub(1)?;
                pretty += &format!("{}{character}", line(depth));
            }
            _ if depth == 0 => return None,
            ',' => pretty += &format!(",{}", line(depth)),
            ':' => pretty += ": ",
            _ if character.is_whitespace() => {}
            _ => pretty.push(character),
        }
    }

    (depth == 0 && !in_string).then_some(pretty)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_text_can_be_typed_back() {
        let all = Vec::from_iter((0..=255).chain("中\u{202e}".bytes()));
        for shows_text in [false, true] {
            let quoted = quote(&all, shows_text);
            assert_eq!(crate::words::unquote(quoted.as_bytes()).unwrap(), all);
            assert!(quoted.chars().all(is_printable) && quoted.contains('中') == shows_text);
        }
    }

    #[test]
    fn only_json_is_indented() {
        let expected = "{\n  \"a,\\\"\": [],\n  \"b\": [\n    1,\n    2\n  ]\n}";
        assert_eq!(indented(r#"{"a,\"":[], "b":[1,2]}"#, "").unwrap(), expected);
        for other in ["[INFO] started", "{", "7", "[\"]"] {
            assert_eq!(indented(other, ""), None, "{other}");
        }
    }
}
