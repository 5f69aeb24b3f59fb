//! Reads and writes of strings, in RESP and in the text protocol of memcached.
//!
//! Source: memcached's `doc/protocol.txt`.

use anyhow::{Context, Result, bail, ensure};
use ochre_resp::parse::ReplyParser;
use ochre_resp::push_command;
use ochre_testkit::line;

use super::traffic::Shape;

/// The bytes after a value in memcached's reply.
const AFTER_VALUE: &[u8] = b"\r\nEND\r\n";

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Protocol {
    Resp,
    Memcached,
}

/// The meaning of a reply.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Outcome {
    Done,
    /// A read has found no value, or memcached has had no memory for a write.
    Miss,
}

impl Protocol {
    /// Whether the protocol has values of this shape.
    pub(super) fn has(self, shape: Shape) -> bool {
        self == Self::Resp || matches!(shape, Shape::Text { .. })
    }

    pub(super) fn push_get(self, out: &mut Vec<u8>, key: &[u8]) {
        match self {
            Self::Resp => push_command(out, &[b"GET", key]),
            Self::Memcached => push_all(out, &[b"get ", key, b"\r\n"]),
        }
    }

    pub(super) fn push_set(self, out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
        match self {
            Self::Resp => push_command(out, &[b"SET", key, value]),
            Self::Memcached => {
                let length = value.len().to_string();
                push_all(
                    out,
                    &[b"set ", key, b" 0 0 ", length.as_bytes(), b"\r\n", value, b"\r\n"],
                );
            }
        }
    }

    /// Parses one reply. Returns the bytes consumed, and the outcome if the reply is complete.
    /// `parser` keeps the consumed part of an incomplete reply in RESP.
    pub(super) fn parse(
        self,
        parser: &mut ReplyParser,
        input: &[u8],
    ) -> Result<(usize, Option<Outcome>)> {
        if self == Self::Memcached {
            return parse_memcached(input);
        }
        let (taken, reply) = parser.next(input)?;
        let Some(reply) = reply else { return Ok((taken, None)) };
        ensure!(reply.error().is_none(), "the server has replied {}", line::show(&reply));
        let is_miss = reply.is_null() || reply.items().is_some_and(<[_]>::is_empty);
        Ok((taken, Some(if is_miss { Outcome::Miss } else { Outcome::Done })))
    }
}

fn push_all(out: &mut Vec<u8>, parts: &[&[u8]]) {
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

fn parse_memcached(input: &[u8]) -> Result<(usize, Option<Outcome>)> {
    let Some(end) = input.iter().position(|&byte| byte == b'\n') else { return Ok((0, None)) };
    let line_bytes = end + 1;
    match str::from_utf8(&input[..end])?.trim_end() {
        "STORED" => Ok((line_bytes, Some(Outcome::Done))),
        "END" | "SERVER_ERROR out of memory storing object" => {
            Ok((line_bytes, Some(Outcome::Miss)))
        }
        // The line is `VALUE KEY FLAGS BYTES`.
        line if line.starts_with("VALUE ") => {
            let value_bytes: usize = line.split(' ').nth(3).context("no length")?.parse()?;
            let total = line_bytes + value_bytes + AFTER_VALUE.len();
            let Some(reply) = input.get(..total) else { return Ok((0, None)) };
            ensure!(reply.ends_with(AFTER_VALUE), "no END after the value of {line}");
            Ok((total, Some(Outcome::Done)))
        }
        line => bail!("the server has replied {line}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(protocol: Protocol, input: &str) -> Result<(usize, Option<Outcome>)> {
        protocol.parse(&mut ReplyParser::default(), input.as_bytes())
    }

    #[test]
    fn a_reply_counts_only_when_it_is_complete() {
        for (protocol, reply, outcome) in [
            (Protocol::Memcached, "VALUE k 0 5\r\nEND\r\n\r\nEND\r\n", Outcome::Done),
            (Protocol::Memcached, "STORED\r\n", Outcome::Done),
            (Protocol::Memcached, "END\r\n", Outcome::Miss),
            (Protocol::Resp, "*2\r\n$1\r\nf\r\n$1\r\nv\r\n", Outcome::Done),
            (Protocol::Resp, "$-1\r\n", Outcome::Miss),
            (Protocol::Resp, "*0\r\n", Outcome::Miss),
        ] {
            assert_eq!(parse(protocol, &reply.repeat(2)).unwrap(), (reply.len(), Some(outcome)));
            for cut in 0..reply.len() {
                assert_eq!(parse(protocol, &reply[..cut]).unwrap().1, None);
            }
        }
    }

    #[test]
    fn an_error_fails_the_run() {
        assert!(parse(Protocol::Memcached, "CLIENT_ERROR bad data chunk\r\n").is_err());
        assert!(parse(Protocol::Resp, "-OOM no room\r\n").is_err());
    }
}
