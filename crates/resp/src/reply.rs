//! Writers of replies, in RESP2 or RESP3, into a connection's output buffer.
//!
//! ```text
//! +text CRLF   -text CRLF   :int CRLF   $len CRLF bytes CRLF   *n CRLF items        both
//! _ CRLF  ,double CRLF  #t|#f CRLF  (big CRLF  =len CRLF fmt:text CRLF              RESP3
//! %n CRLF pairs  ~n CRLF items  >n CRLF items  |n CRLF pairs                        RESP3
//! ```
//!
//! A handler names the logical type (a map, a double, a null) and the writer picks the encoding for
//! the client's protocol: in RESP2 maps and sets are flat arrays, doubles are bulks, booleans are 0
//! and 1. Output is never read back, except by the patching of a deferred length.
//!
//! Everything is amortised O(bytes written). The frequent replies are constants.
//!
//! Source: RESP3 specification; texts as sent by redis-server 7.0.15 and valkey-server 9.1 (the
//! form of doubles is that of Redis 7.2).

use std::sync::Arc;

use ochre_base::memory::occupied;
use ochre_base::num::{F64_TEXT_MAX, I64_TEXT_MAX, format_f64, format_i64, push_header};
use ochre_base::token;

use crate::output::{CHUNK, Chain, Chunk};

/// The protocol version that a client has chosen with HELLO.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    /// RESP2, the default until a client switches with HELLO.
    #[default]
    Resp2,
    /// RESP3, selected with `HELLO 3`.
    Resp3,
}

impl Protocol {
    /// The number in HELLO: 2 or 3.
    pub fn version(self) -> i64 {
        match self {
            Protocol::Resp2 => 2,
            Protocol::Resp3 => 3,
        }
    }
}

/// Writes replies of one client.
#[derive(Debug)]
pub struct Reply<'a> {
    out: &'a mut Vec<u8>,
    /// The chunks before `out`, if that is the tail of an [`Output`](crate::Output).
    chain: Option<&'a mut Chain>,
    protocol: Protocol,
    /// The position beyond which strings are omitted.
    limit: usize,
}

/// A placeholder for the header of an aggregate of unknown length. Placeholders must be finished in
/// LIFO order.
#[derive(Debug)]
#[must_use = "an unfinished mark leaves a header of zero elements"]
pub struct Deferred {
    at: usize,
}

/// The initial deferred header. One digit suffices for short aggregates; a longer count shifts the
/// following bytes once.
const DEFERRED_HEADER: &[u8; 4] = b"*0\r\n";

/// Maximum header size: type byte, 64-bit number and CRLF.
const HEADER_MAX: usize = 1 + I64_TEXT_MAX + 2;

impl<'a> Reply<'a> {
    /// A writer that appends to `out`.
    pub fn new(out: &'a mut Vec<u8>, protocol: Protocol) -> Reply<'a> {
        Reply { out, chain: None, protocol, limit: usize::MAX }
    }

    #[inline]
    pub(crate) fn chained(tail: &'a mut Vec<u8>, chain: &'a mut Chain, protocol: Protocol) -> Self {
        Reply { out: tail, chain: Some(chain), protocol, limit: usize::MAX }
    }

    /// Omits strings once the reply reaches `room` bytes, so that it cannot far exceed the client's
    /// limit. Such a reply is invalid: the caller must discard it and close the connection.
    #[must_use]
    pub fn within(mut self, room: usize) -> Self {
        self.limit = self.len().saturating_add(room);
        self
    }

    /// Whether the reply will be discarded, because it has reached its limit or the read command
    /// was stopped ([`token`]). The caller's loop should then end. Each call counts as a step of
    /// the command.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.len() >= self.limit || !token::should_continue(1)
    }

    /// The bytes that are left before the limit of [`Reply::within`].
    pub fn room(&self) -> usize {
        self.limit.saturating_sub(self.len())
    }

    /// Bytes that fit into the buffer without an allocation.
    #[inline]
    fn spare(&self) -> usize {
        self.out.capacity() - self.out.len()
    }

    /// Whether a string of `bytes` bytes may be written. Otherwise the reply will be discarded.
    #[inline]
    fn admits(&mut self, bytes: usize) -> bool {
        self.spare() >= bytes || self.may_grow(bytes)
    }

    /// Asks for the memory of a string. A refusal stops a read. A write cannot be stopped, so it is
    /// refused only to save the process, and its output then has a gap.
    #[inline(never)]
    fn may_grow(&mut self, bytes: usize) -> bool {
        let position = self.len();
        if position >= self.limit {
            return false;
        }
        if token::is_stoppable() {
            return token::reserve(bytes).is_ok();
        }

        let Some(chain) = &mut self.chain else { return true };
        let needs_chunk = self.out.len() + bytes > CHUNK;
        if chain.gap.is_none() && needs_chunk && !token::demand(bytes) {
            chain.gap = Some(position);
        }
        chain.gap.is_none()
    }

    /// Makes room for `bytes` contiguous bytes, which are at most a chunk.
    #[inline(never)]
    fn grow(&mut self, bytes: usize) {
        let Some(chain) = &mut self.chain else { return self.out.reserve(bytes) };

        let needed = self.out.len() + bytes;
        if needed <= CHUNK {
            self.out.reserve_exact(needed.next_power_of_two() - self.out.len());
        } else {
            chain.seal(self.out);
            self.out.reserve_exact(CHUNK);
        }
    }

    /// Appends bytes that exceed the spare capacity. Each chunk is filled before the next begins.
    #[inline(never)]
    fn spill(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let fits = bytes.len().min(CHUNK.saturating_sub(self.out.len())).max(1);
            if self.spare() < fits {
                self.grow(fits);
            }

            let (first, rest) = bytes.split_at(bytes.len().min(self.spare()));
            self.out.extend_from_slice(first);
            bytes = rest;
        }
    }

    /// Reborrows the writer for a callee.
    #[inline]
    pub fn lend(&mut self) -> Reply<'_> {
        Reply {
            out: self.out,
            chain: self.chain.as_deref_mut(),
            protocol: self.protocol,
            limit: self.limit,
        }
    }

    /// The client's protocol.
    #[inline]
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Switches the protocol for subsequent writes. HELLO replies in the newly chosen protocol.
    pub fn switch_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
    }

    /// Whether the client speaks RESP3.
    #[inline]
    pub fn is_resp3(&self) -> bool {
        self.protocol == Protocol::Resp3
    }

    /// The position after the last byte, earlier replies included.
    #[inline]
    pub fn len(&self) -> usize {
        self.chain_len() + self.out.len()
    }

    #[inline]
    fn chain_len(&self) -> usize {
        self.chain.as_ref().map_or(0, |chain| chain.len)
    }

    /// Whether the output is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Heap bytes of the output, without shared strings.
    pub fn allocated(&self) -> usize {
        occupied(self.out.capacity()) + self.chain.as_ref().map_or(0, |chain| chain.allocated())
    }

    /// Discards a partial reply by truncating to `len`, an earlier [`Reply::len`].
    pub fn truncate(&mut self, len: usize) {
        match &mut self.chain {
            Some(chain) => chain.truncate(self.out, len),
            None => self.out.truncate(len),
        }
    }

    /// Appends an already encoded reply.
    #[inline]
    pub fn raw(&mut self, encoded: &[u8]) {
        if self.spare() >= encoded.len() {
            self.out.extend_from_slice(encoded);
        } else {
            self.spill(encoded);
        }
    }

    /// Writes the `+OK` status reply.
    #[inline]
    pub fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    /// Writes the `+QUEUED` status reply.
    #[inline]
    pub fn queued(&mut self) {
        self.raw(b"+QUEUED\r\n");
    }

    /// Writes the `+PONG` status reply.
    #[inline]
    pub fn pong(&mut self) {
        self.raw(b"+PONG\r\n");
    }

    /// Writes a simple string, replacing CR and LF with spaces.
    pub fn status(&mut self, text: impl AsRef<[u8]>) {
        self.line(b'+', text.as_ref());
    }

    /// Writes an error. `text` is the code and message, without the `-`. CR and LF become spaces,
    /// because quoted client input could otherwise break the framing.
    pub fn error(&mut self, text: impl AsRef<[u8]>) {
        self.line(b'-', text.as_ref());
    }

    #[inline(never)]
    fn line(&mut self, kind: u8, text: &[u8]) {
        if !self.admits(text.len() + 3) {
            return;
        }

        let mut prefix = kind;
        for part in text.split(|byte| matches!(byte, b'\r' | b'\n')) {
            self.raw(&[prefix]);
            self.raw(part);
            prefix = b' ';
        }
        self.raw(b"\r\n");
    }

    /// Writes an integer reply.
    #[inline]
    pub fn integer(&mut self, n: i64) {
        match n {
            0 => self.raw(b":0\r\n"),
            1 => self.raw(b":1\r\n"),
            _ => self.header(b':', n),
        }
    }

    /// Writes a header line: type byte, number and CRLF.
    #[inline]
    fn header(&mut self, kind: u8, n: i64) {
        if self.spare() < HEADER_MAX {
            self.grow(HEADER_MAX);
        }
        push_header(self.out, kind, n);
    }

    /// Writes a binary-safe bulk string.
    // HOT PATH: one reservation, three copies.
    #[inline]
    pub fn bulk(&mut self, bytes: impl AsRef<[u8]>) {
        let bytes = bytes.as_ref();
        if !self.admits(bytes.len() + HEADER_MAX + 2) {
            return;
        }
        self.header(b'$', bytes.len() as i64);
        self.raw(bytes);
        self.raw(b"\r\n");
    }

    /// Like [`Reply::owned_bulk`], but asks for the `len` bytes of the string before it is built.
    pub fn built_bulk(&mut self, len: usize, build: impl FnOnce() -> Vec<u8>) {
        if self.admits(len + HEADER_MAX + 2) {
            self.owned_bulk(build());
        }
    }

    /// Writes a bulk string that was built for this reply. A large one is not copied.
    pub fn owned_bulk(&mut self, mut bytes: Vec<u8>) {
        if bytes.len() <= CHUNK || self.chain.is_none() {
            return self.bulk(bytes);
        }

        // The buffer is complete, so it needs no room to grow.
        bytes.shrink_to_fit();
        ochre_base::memory::set_largest_growth(0);
        if !self.may_grow(0) {
            return;
        }

        self.bulk_header(bytes.len());
        if let Some(chain) = &mut self.chain {
            chain.seal(self.out);
            chain.push(Chunk::Owned(bytes));
        }
        self.raw(b"\r\n");
    }

    /// Writes a bulk string. An [`Output`](crate::Output) keeps a reference instead of a copy.
    #[inline(never)]
    pub fn shared_bulk(&mut self, bytes: &Arc<Vec<u8>>) {
        // A transaction that reads and changes a string in turns makes a copy each time. The read asks
        // for the next one, so that the reply is given up before a write is refused.
        let is_between_writes = token::is_stoppable() && token::phase() == token::Phase::Written;
        if is_between_writes && token::reserve(bytes.len().min(token::spent())).is_err() {
            return;
        }

        self.bulk_header(bytes.len());
        match &mut self.chain {
            Some(chain) => {
                chain.seal(self.out);
                chain.push(Chunk::Shared(Arc::clone(bytes)));
            }
            None => self.out.extend_from_slice(bytes),
        }
        self.raw(b"\r\n");
    }

    /// Writes the header of a bulk string of `len` bytes. The caller supplies the body and the
    /// final CRLF.
    #[inline]
    pub fn bulk_header(&mut self, len: usize) {
        self.header(b'$', len as i64);
    }

    /// Writes an integer as a bulk string.
    #[inline]
    pub fn bulk_i64(&mut self, n: i64) {
        let mut buf = [0; I64_TEXT_MAX];
        self.bulk(format_i64(n, &mut buf));
    }

    /// Writes a double as a bulk string, in both protocols.
    pub fn bulk_f64(&mut self, value: f64) {
        let mut buf = [0; F64_TEXT_MAX];
        self.bulk(format_f64(value, &mut buf));
    }

    /// Writes a null: `$-1` in RESP2, `_` in RESP3.
    #[inline]
    pub fn null(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.raw(b"$-1\r\n"),
            Protocol::Resp3 => self.raw(b"_\r\n"),
        }
    }

    /// Writes a null array: `*-1` in RESP2, `_` in RESP3.
    #[inline]
    pub fn null_array(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.raw(b"*-1\r\n"),
            Protocol::Resp3 => self.raw(b"_\r\n"),
        }
    }

    /// Writes the header of an array of `count` items.
    #[inline]
    pub fn array(&mut self, count: usize) {
        self.header(b'*', count as i64);
    }

    /// Writes an empty array.
    #[inline]
    pub fn empty_array(&mut self) {
        self.raw(b"*0\r\n");
    }

    /// Writes the header of a map with `pairs` entries. RESP2 uses an array of twice that length.
    #[inline]
    pub fn map(&mut self, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.header(b'*', pairs as i64 * 2),
            Protocol::Resp3 => self.header(b'%', pairs as i64),
        }
    }

    /// Writes the header of a set. RESP2 uses an array.
    #[inline]
    pub fn set(&mut self, count: usize) {
        self.header(if self.is_resp3() { b'~' } else { b'*' }, count as i64);
    }

    /// Writes the header of an out-of-band push message. RESP2 uses an array.
    #[inline]
    pub fn push(&mut self, count: usize) {
        self.header(if self.is_resp3() { b'>' } else { b'*' }, count as i64);
    }

    /// Writes the header of an attribute. In RESP2, writes nothing and returns false; the caller
    /// must then omit the pairs.
    #[must_use]
    pub fn attribute(&mut self, pairs: usize) -> bool {
        if self.is_resp3() {
            self.header(b'|', pairs as i64);
        }
        self.is_resp3()
    }

    /// Writes a double. RESP2 uses a bulk string.
    pub fn double(&mut self, value: f64) {
        let mut buf = [0; F64_TEXT_MAX];
        let text = format_f64(value, &mut buf);
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                self.raw(b",");
                self.raw(text);
                self.raw(b"\r\n");
            }
        }
    }

    /// Writes a boolean. RESP2 uses the integer 1 or 0.
    pub fn boolean(&mut self, value: bool) {
        self.raw(match (self.protocol, value) {
            (Protocol::Resp2, false) => b":0\r\n",
            (Protocol::Resp2, true) => b":1\r\n",
            (Protocol::Resp3, false) => b"#f\r\n",
            (Protocol::Resp3, true) => b"#t\r\n",
        });
    }

    /// Writes a big number from its decimal digits. RESP2 uses a bulk string.
    pub fn big_number(&mut self, digits: impl AsRef<[u8]>) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(digits),
            Protocol::Resp3 => self.line(b'(', digits.as_ref()),
        }
    }

    /// Writes a verbatim string with its format (`txt`, `mkd`). RESP2 uses a bulk string without
    /// the format.
    pub fn verbatim(&mut self, format: [u8; 3], text: impl AsRef<[u8]>) {
        let text = text.as_ref();
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                if !self.admits(text.len() + HEADER_MAX + 6) {
                    return;
                }
                self.header(b'=', text.len() as i64 + 4);
                self.raw(&format);
                self.raw(b":");
                self.raw(text);
                self.raw(b"\r\n");
            }
        }
    }

    /// Starts an aggregate whose length is not known yet. Until it is finished, nothing before its
    /// placeholder may be truncated or moved.
    pub fn deferred(&mut self) -> Deferred {
        // The header must lie in one chunk.
        if self.spare() < DEFERRED_HEADER.len() {
            self.grow(DEFERRED_HEADER.len());
        }

        let at = self.len();
        self.raw(DEFERRED_HEADER);
        Deferred { at }
    }

    /// Completes a deferred aggregate as an array of `count` items. O(1) below ten items; a longer
    /// header shifts the bytes after it.
    pub fn finish_array(&mut self, mark: Deferred, count: usize) {
        self.finish(mark, b'*', count as i64);
    }

    /// Completes a deferred aggregate as a map with `pairs` entries.
    pub fn finish_map(&mut self, mark: Deferred, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.finish(mark, b'*', pairs as i64 * 2),
            Protocol::Resp3 => self.finish(mark, b'%', pairs as i64),
        }
    }

    /// Completes a deferred aggregate as a set of `count` members.
    pub fn finish_set(&mut self, mark: Deferred, count: usize) {
        let kind = if self.is_resp3() { b'~' } else { b'*' };
        self.finish(mark, kind, count as i64);
    }

    /// Completes a deferred aggregate as a null array, discarding everything written after the
    /// mark.
    #[expect(clippy::needless_pass_by_value, reason = "a mark is used up by finishing it")]
    pub fn finish_null_array(&mut self, mark: Deferred) {
        self.truncate(mark.at);
        self.null_array();
    }

    #[expect(clippy::needless_pass_by_value, reason = "a mark is used up by finishing it")]
    fn finish(&mut self, mark: Deferred, kind: u8, n: i64) {
        let mut header = [0; HEADER_MAX];
        let len = encode_header(kind, n, &mut header);
        if let Some(chain) = self.chain.as_mut().filter(|chain| mark.at < chain.len) {
            return chain.replace(mark.at, DEFERRED_HEADER.len(), &header[..len]);
        }

        let at = mark.at - self.chain_len();
        let room = at..at + DEFERRED_HEADER.len();
        assert!(room.end <= self.out.len(), "the output was truncated before a deferred header");
        if len > DEFERRED_HEADER.len() {
            let end = self.out.len();
            self.out.resize(end + len - DEFERRED_HEADER.len(), 0);
            self.out.copy_within(room.end..end, at + len);
        }
        self.out[at..at + len].copy_from_slice(&header[..len]);
    }
}

/// Encodes a header and returns its length, at least that of [`DEFERRED_HEADER`].
fn encode_header(kind: u8, n: i64, header: &mut [u8; HEADER_MAX]) -> usize {
    let mut digits = [0; I64_TEXT_MAX];
    let digits = format_i64(n, &mut digits);
    let len = digits.len() + 3;
    header[0] = kind;
    header[1..len - 2].copy_from_slice(digits);
    header[len - 2..len].copy_from_slice(b"\r\n");
    len
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(protocol: Protocol, write: impl FnOnce(&mut Reply<'_>)) -> String {
        let mut out = b"before".to_vec();
        write(&mut Reply::new(&mut out, protocol));
        String::from_utf8(out.split_off(6)).unwrap()
    }

    fn check(write: impl Fn(&mut Reply<'_>), resp2: &str, resp3: &str) {
        assert_eq!(written(Protocol::Resp2, &write), resp2);
        assert_eq!(written(Protocol::Resp3, &write), resp3);
    }

    #[test]
    fn each_reply_type_is_encoded_for_both_protocols() {
        check(|r| r.ok(), "+OK\r\n", "+OK\r\n");
        check(|r| r.status("a\r\nb"), "+a  b\r\n", "+a  b\r\n");
        check(|r| r.error("ERR no\n"), "-ERR no \r\n", "-ERR no \r\n");
        check(|r| r.null(), "$-1\r\n", "_\r\n");
        check(|r| r.null_array(), "*-1\r\n", "_\r\n");
        check(|r| r.map(7), "*14\r\n", "%7\r\n");
        check(|r| r.set(10), "*10\r\n", "~10\r\n");
        check(|r| r.push(3), "*3\r\n", ">3\r\n");
        check(|r| r.double(0.1), "$3\r\n0.1\r\n", ",0.1\r\n");
        check(|r| r.double(f64::NEG_INFINITY), "$4\r\n-inf\r\n", ",-inf\r\n");
        check(|r| r.boolean(true), ":1\r\n", "#t\r\n");
        check(|r| r.big_number("123"), "$3\r\n123\r\n", "(123\r\n");
        check(|r| r.verbatim(*b"txt", "hi"), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n");
        check(|r| r.bulk(""), "$0\r\n\r\n", "$0\r\n\r\n");
        check(|r| r.bulk_i64(-12), "$3\r\n-12\r\n", "$3\r\n-12\r\n");
        check(|r| assert_eq!(r.attribute(1), r.is_resp3()), "", "|1\r\n");
    }

    #[test]
    fn integers_of_every_length_are_encoded() {
        for n in [0, 1, 9, 10, -1, 12345, i64::MAX, i64::MIN] {
            assert_eq!(written(Protocol::Resp2, |r| r.integer(n)), format!(":{n}\r\n"));
        }
    }

    /// A deferred header grows in place, nested ones included.
    #[test]
    fn a_deferred_header_gets_its_final_length() {
        for count in [0usize, 1, 9, 10, 999, 1000] {
            let text = written(Protocol::Resp3, |r| {
                let outer = r.deferred();
                let inner = r.deferred();
                for _ in 0..count {
                    r.integer(1);
                }
                r.finish_set(inner, count);
                r.bulk("tail");
                r.finish_array(outer, count + 100);
            });
            let items = ":1\r\n".repeat(count);
            assert_eq!(text, format!("*{}\r\n~{count}\r\n{items}$4\r\ntail\r\n", count + 100));
        }
        let gone = |r: &mut Reply<'_>| {
            let mark = r.deferred();
            r.bulk("x");
            r.finish_null_array(mark);
        };
        check(gone, "*-1\r\n", "_\r\n");
        let pairs = |r: &mut Reply<'_>| {
            let mark = r.deferred();
            r.finish_map(mark, 6);
        };
        check(pairs, "*12\r\n", "%6\r\n");
    }
}
