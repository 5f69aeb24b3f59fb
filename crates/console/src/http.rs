//! The part of HTTP/1.1 that a scrape and the console need: one request for each connection.
//!
//! `httparse` reads the head. A body needs `Content-Length`. No connection is reused, so the bytes of
//! one request can never be taken for another.

use std::borrow::Cow;
use std::fmt::Write;

/// Maximum size of the request line and headers, in bytes. Browsers send the cookies of all ports
/// of a host.
const HEAD_MAX: usize = 32 << 10;
const HEADERS_MAX: usize = 64;

/// The content type of commands and replies.
pub const RESP: &str = "application/x-resp";

/// Headers of every response. The page loads only its own files, and cannot turn text into markup.
const ALWAYS: &str = "Connection: close\r\n\
    Cache-Control: no-store\r\n\
    Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; font-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'\r\n\
    Cross-Origin-Resource-Policy: same-origin\r\n\
    Referrer-Policy: same-origin\r\n\
    X-Content-Type-Options: nosniff\r\n";

/// A complete request.
#[derive(Debug)]
pub struct Request<'a> {
    /// The method, such as `GET`.
    pub method: &'a str,
    /// The path, without its query.
    pub path: &'a str,
    headers: Vec<httparse::Header<'a>>,
    /// The body.
    pub body: &'a [u8],
}

impl<'a> Request<'a> {
    /// The value of a header; `None` if it is missing, given twice, or no text.
    pub fn header(&self, name: &str) -> Option<&'a str> {
        let mut found = self.headers.iter().filter(|header| header.name.eq_ignore_ascii_case(name));
        let only = found.next()?;
        if found.next().is_some() {
            return None;
        }
        std::str::from_utf8(only.value).ok()
    }

    /// Whether a header is there, with any value and however often.
    pub fn has(&self, name: &str) -> bool {
        self.headers.iter().any(|header| header.name.eq_ignore_ascii_case(name))
    }
}

/// The state of a connection's input.
#[derive(Debug)]
pub enum Parsed<'a> {
    /// More bytes are needed.
    Incomplete,
    /// The request is malformed or too large, and gets this response.
    Invalid(Response),
    /// The request has arrived.
    Complete(Request<'a>),
}

/// Parses the request at the start of `input`.
pub fn parse(input: &[u8], body_max: usize) -> Parsed<'_> {
    let invalid = |status, why| Parsed::Invalid(Response::text(status, why));
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut headers);
    let head_bytes = match head.parse(&input[..input.len().min(HEAD_MAX)]) {
        Ok(httparse::Status::Complete(bytes)) => bytes,
        Ok(httparse::Status::Partial) if input.len() < HEAD_MAX => return Parsed::Incomplete,
        Ok(httparse::Status::Partial) => return invalid(431, "The headers are too large."),
        Err(_) => return invalid(400, "This port speaks HTTP/1.1."),
    };

    let method = head.method.unwrap_or_default();
    let target = head.path.unwrap_or_default();
    let path = target.split('?').next().unwrap_or_default();
    let request = Request { method, path, headers: head.headers.to_vec(), body: &[] };

    let length = match request.header("content-length").map(str::parse::<usize>) {
        _ if request.has("transfer-encoding") => {
            return invalid(411, "A body needs Content-Length.");
        }
        None if !request.has("content-length") => 0,
        Some(Ok(length)) if length <= body_max => length,
        Some(Ok(_)) => return invalid(413, "The body is too large."),
        _ => return invalid(400, "Content-Length is invalid."),
    };

    match input.get(head_bytes..head_bytes + length) {
        Some(body) => Parsed::Complete(Request { body, ..request }),
        None => Parsed::Incomplete,
    }
}

/// A response whose body is known.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    content_type: &'static str,
    cookie: Option<String>,
    body: Cow<'static, [u8]>,
    /// The request's method was HEAD.
    omits_body: bool,
}

impl Response {
    /// Creates a response.
    pub fn new(
        status: u16,
        content_type: &'static str,
        body: impl Into<Cow<'static, [u8]>>,
    ) -> Self {
        Self { status, content_type, cookie: None, body: body.into(), omits_body: false }
    }

    /// Creates a response of one line of text.
    pub fn text(status: u16, line: &str) -> Self {
        Self::new(status, "text/plain; charset=utf-8", format!("{line}\n").into_bytes())
    }

    /// Adds the header `Set-Cookie`.
    pub fn with_cookie(self, cookie: String) -> Self {
        Self { cookie: Some(cookie), ..self }
    }

    /// Leaves the body out if `method` is HEAD.
    pub fn for_method(self, method: &str) -> Self {
        Self { omits_body: method == "HEAD", ..self }
    }

    /// The bytes to send.
    pub fn encode(&self) -> Vec<u8> {
        let status = self.status;
        let kind = self.content_type;
        let length = self.body.len();
        let word = if status == 200 { "OK" } else { "Error" };
        let mut head = format!(
            "HTTP/1.1 {status} {word}\r\n{ALWAYS}Content-Type: {kind}\r\nContent-Length: {length}\r\n"
        );
        if let Some(cookie) = &self.cookie {
            // Writing to a string cannot fail.
            let _ = write!(head, "Set-Cookie: {cookie}\r\n");
        }
        [head.as_bytes(), b"\r\n", if self.omits_body { &[] } else { &self.body }].concat()
    }

    /// The HTTP headers for a stream of RESP replies. The body ends when the connection closes.
    pub fn open_ended_head() -> Vec<u8> {
        format!("HTTP/1.1 200 OK\r\n{ALWAYS}Content-Type: {RESP}\r\n\r\n").into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POST: &[u8] = b"POST /api/x?y HTTP/1.1\r\nHost: a\r\ncontent-LENGTH: 3\r\n\r\nabc";

    #[test]
    fn a_request_is_complete_with_its_last_byte() {
        assert!((0..POST.len()).all(|end| matches!(parse(&POST[..end], 3), Parsed::Incomplete)));
        let Parsed::Complete(request) = parse(POST, 3) else { panic!("incomplete") };
        assert_eq!(
            (request.path, request.header("host"), request.body),
            ("/api/x", Some("a"), &b"abc"[..])
        );
    }

    #[test]
    fn ambiguous_and_huge_requests_are_refused() {
        let long = format!("X: {}", "a".repeat(HEAD_MAX));
        for (header, status) in [
            ("Content-Length: 4", 413),
            ("Content-Length: 99999999999999999999999", 400),
            ("Content-Length: 1\r\nContent-Length: 2", 400),
            ("Transfer-Encoding: chunked", 411),
            ("no colon", 400),
            (&long, 431),
        ] {
            let input = format!("POST / HTTP/1.1\r\n{header}\r\n\r\n");
            assert!(
                matches!(parse(input.as_bytes(), 3), Parsed::Invalid(it) if it.status == status)
            );
        }
    }

    #[test]
    fn no_changed_byte_causes_a_panic() {
        for (at, byte) in (0..POST.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut input = POST.to_vec();
            input[at] = byte;
            drop(parse(&input, 9));
        }
    }
}
