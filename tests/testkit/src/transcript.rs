//! The recorded replies of a reference server, so that a comparison needs no such process.
//!
//! A transcript has the replies to all clients of one [`Pair`](crate::oracle::Pair), in the order in which
//! the test has read them. It has only a hash of the requests. So a test must send the same requests
//! in every run. The file is compressed RESP: the date, the hash, and then the replies.
//!
//! | situation | the reference is |
//! |---|---|
//! | `cargo test` | the transcript. It fails the test if the requests have changed. |
//! | the second tier, or `cargo xtask test` with peers | the real server. The transcript is written again if the requests have changed. |
//! | the same with `OCHRE_RECORD` | the real server. The transcript is written again. |
//! | `OCHRE_SEED` or `OCHRE_COMMANDS` is set | the real server. No transcript is touched. |

use std::cell::Cell;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use ochre_resp::parse::{ReplyLimits, ReplyParser};
use ochre_resp::{Protocol, Reply};

use crate::Value;

const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../conformance/transcripts");

const STALE: &str = "Record it again: `cargo xtask install`, then `cargo xtask test NAME`.";

/// Returns the result of `observe` on a peer, or its recording. For a comparison that no
/// [`Pair`](crate::oracle::Pair) can make, such as that of a cluster or of a program's output.
///
/// `question` is all that the observation depends on, so that a stale recording is noticed.
pub fn recorded(question: &str, observe: impl FnOnce() -> Vec<String>) -> Vec<String> {
    let mut transcript = Transcript::next();
    transcript.note_request(question.as_bytes());
    if transcript.played.is_none() {
        transcript.replies.extend(observe().into_iter().map(|text| Value::Bulk(text.into())));
    }
    transcript.finish();

    let text = |value: &Value| String::from_utf8_lossy(value.bytes().unwrap_or_default()).into();
    transcript.replies.iter().map(text).collect()
}

/// The recorded replies of one Redis or Valkey server.
#[derive(Debug)]
pub(crate) struct Transcript {
    path: PathBuf,
    /// The FNV-1a hash of the requests so far.
    hash: u64,
    replies: VecDeque<Value>,
    /// The head of the file whose replies are played; `None` while a real server answers.
    played: Option<Head>,
}

#[derive(Debug, Clone, Copy)]
struct Head {
    unix_ms: i64,
    hash: u64,
}

fn has_other_requests() -> bool {
    ["OCHRE_SEED", "OCHRE_COMMANDS"].iter().any(|name| std::env::var_os(name).is_some())
}

fn now_ms() -> i64 {
    UNIX_EPOCH.elapsed().expect("a date after 1970").as_millis() as i64
}

impl Transcript {
    /// Opens the running test's next transcript.
    pub(crate) fn next() -> Self {
        thread_local!(static COUNT: Cell<u32> = const { Cell::new(0) });
        COUNT.set(COUNT.get() + 1);
        let thread = std::thread::current();
        let test = thread.name().expect("the thread of a test").replace("::", "/");
        let path = Path::new(DIR).join(format!("{test}.{}", COUNT.get()));
        let mut transcript =
            Self { path, hash: 0xcbf2_9ce4_8422_2325, replies: VecDeque::new(), played: None };
        let is_real = crate::tier::is_second() || has_other_requests();
        if !is_real {
            let (head, replies) = read(&transcript.path)
                .unwrap_or_else(|| panic!("{} is missing. {STALE}", transcript.path.display()));
            transcript.played = Some(head);
            transcript.replies = replies;
        }
        transcript
    }

    /// The age of the replies that are played, in milliseconds; `None` while a real server answers.
    pub(crate) fn age_ms(&self) -> Option<i64> {
        self.played.map(|head| (now_ms() - head.unix_ms).abs())
    }

    pub(crate) fn note_request(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        }
    }

    pub(crate) fn note_reply(&mut self, reply: &Value) {
        self.replies.push_back(reply.clone());
    }

    pub(crate) fn play(&mut self) -> Value {
        self.replies
            .pop_front()
            .unwrap_or_else(|| panic!("{} has ended. {STALE}", self.path.display()))
    }

    /// Checks that the played replies belong to the requests, or stores those of a real server.
    pub(crate) fn finish(&self) {
        if let Some(head) = self.played {
            assert!(head.hash == self.hash, "{} has other requests. {STALE}", self.path.display());
            return;
        }
        let is_current = read(&self.path).is_some_and(|(head, _)| head.hash == self.hash);
        if has_other_requests() || is_current && std::env::var_os("OCHRE_RECORD").is_none() {
            return;
        }
        let mut bytes = Vec::new();
        let head = [now_ms(), self.hash as i64].map(Value::Integer);
        for value in head.iter().chain(&self.replies) {
            encode(value, &mut bytes);
        }
        std::fs::create_dir_all(self.path.parent().expect("a directory")).expect("a new directory");
        std::fs::write(&self.path, miniz_oxide::deflate::compress_to_vec_zlib(&bytes, 9))
            .expect("a new file");
    }
}

fn read(path: &Path) -> Option<(Head, VecDeque<Value>)> {
    let bytes = miniz_oxide::inflate::decompress_to_vec_zlib(&std::fs::read(path).ok()?).ok()?;
    let mut parser =
        ReplyParser::new(ReplyLimits { bulk_bytes: 1 << 30, elements: 1 << 30, depth: 1000 });
    let mut rest = &bytes[..];
    let mut values = VecDeque::new();
    while !rest.is_empty() {
        let (taken, value) = parser.next(rest).ok()?;
        values.push_back(value?);
        rest = &rest[taken..];
    }
    let unix_ms = values.pop_front()?.integer()?;
    let hash = values.pop_front()?.integer()? as u64;
    Some((Head { unix_ms, hash }, values))
}

/// Appends the bytes that parse to `value`.
fn encode(value: &Value, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, Protocol::Resp3);
    match value {
        Value::Status(text) => reply.status(text),
        Value::Error(text) | Value::BulkError(text) => reply.error(text),
        Value::Integer(number) => reply.integer(*number),
        Value::Bulk(bytes) => reply.bulk(bytes),
        Value::NullBulk => reply.raw(b"$-1\r\n"),
        Value::NullArray => reply.raw(b"*-1\r\n"),
        Value::Null => reply.null(),
        Value::Array(items) => reply.array(items.len()),
        Value::Set(items) => reply.set(items.len()),
        Value::Push(items) => reply.push(items.len()),
        Value::Map(pairs) => reply.map(pairs.len()),
        Value::Attributed { attribute, .. } => _ = reply.attribute(attribute.len()),
        Value::Double(number) => reply.double(*number),
        Value::Boolean(truth) => reply.boolean(*truth),
        Value::BigNumber(digits) => reply.big_number(digits),
        Value::Verbatim { format, text } => reply.verbatim(*format, text),
    }
    if let Value::Array(items) | Value::Set(items) | Value::Push(items) = value {
        for item in items {
            encode(item, out);
        }
    }
    if let Value::Map(pairs) | Value::Attributed { attribute: pairs, .. } = value {
        for item in pairs.iter().flat_map(|(key, value)| [key, value]) {
            encode(item, out);
        }
    }
    if let Value::Attributed { value, .. } = value {
        encode(value, out);
    }
}
