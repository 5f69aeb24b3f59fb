//! Parsing of samples and of the options of a series.
//!
//! RedisTimeSeries looks for each keyword anywhere among the arguments, even among the labels. The
//! first occurrence counts, and unknown words are ignored. Ochre does the same, because commands are
//! logged as given and a replica of either kind must read them alike.

use ochre_base::num::{parse_f64, parse_i64};
use ochre_command::args::is;
use ochre_command::outcome::wrong_arity;
use ochre_command::{Ctx, ReplyError, Result};

use crate::block::Encoding;
use crate::labels::Labels;
use crate::sample::{Sample, Time};
use crate::series::{CHUNK_BYTES, Ignore, Policy, Series, Settings};

pub(super) const BAD_TIME: ReplyError = ReplyError::fixed("ERR TSDB: invalid timestamp");
const NEGATIVE_TIME: ReplyError =
    ReplyError::fixed("ERR TSDB: invalid timestamp, must be a nonnegative integer");
const BAD_CHUNK_SIZE: ReplyError = ReplyError::fixed(
    "ERR TSDB: CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]",
);

/// An error with the prefix that most TS.* errors have.
pub(super) fn error(text: &str) -> ReplyError {
    ReplyError::new(format!("ERR TSDB: {text}"))
}

pub(super) fn unparsable(what: &str) -> ReplyError {
    error(&format!("Couldn't parse {what}"))
}

/// The arguments of a command that follow the positional ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct Options<'a> {
    pub(super) words: &'a [&'a [u8]],
    command: &'static str,
}

impl<'a> Options<'a> {
    /// Other options of the same command.
    pub(super) fn with_words<'b>(self, words: &'b [&'b [u8]]) -> Options<'b> {
        Options { words, command: self.command }
    }

    pub(super) fn new(ctx: &Ctx<'a>, first: usize) -> Self {
        Self { words: &ctx.args[first..], command: ctx.name() }
    }

    pub(super) fn position(self, keyword: &str) -> Option<usize> {
        self.words.iter().position(|word| is(word, keyword))
    }

    pub(super) fn has(self, keyword: &str) -> bool {
        self.position(keyword).is_some()
    }

    /// All arguments after the keyword, if it is present.
    pub(super) fn after(self, keyword: &str) -> Option<&'a [&'a [u8]]> {
        Some(&self.words[self.position(keyword)? + 1..])
    }

    /// The argument after the keyword, if the keyword is present. A missing argument is an arity
    /// error.
    pub(super) fn word(self, keyword: &str) -> Result<Option<&'a [u8]>> {
        let first = |rest: &[&'a [u8]]| rest.first().copied().ok_or_else(|| self.wrong_arity());
        self.after(keyword).map(first).transpose()
    }

    pub(super) fn wrong_arity(self) -> ReplyError {
        wrong_arity(self.command)
    }

    fn integer(self, keyword: &str) -> Result<Option<i64>> {
        let first = |rest: &[&[u8]]| parse_i64(rest.first()?);
        self.after(keyword).map(|rest| first(rest).ok_or_else(|| unparsable(keyword))).transpose()
    }

    pub(super) fn policy(self, keyword: &str) -> Result<Option<Policy>> {
        let Some(rest) = self.after(keyword) else { return Ok(None) };
        let word = rest.first().ok_or_else(|| unparsable("DUPLICATE_POLICY"))?;
        Policy::parse(word).map(Some).ok_or_else(|| error("Unknown DUPLICATE_POLICY"))
    }
}

/// The options of a series that a command has given.
#[derive(Debug)]
pub(super) struct Given {
    pub(super) labels: Option<Labels>,
    retention: Option<Time>,
    chunk_bytes: Option<u64>,
    encoding: Encoding,
    policy: Option<Policy>,
    ignore: Option<Ignore>,
}

impl Given {
    pub(super) fn parse(options: Options<'_>) -> Result<Self> {
        Ok(Self {
            labels: options.after("LABELS").map(labels).transpose()?,
            retention: match options.integer("RETENTION")? {
                Some(..0) => return Err(ReplyError::fixed("TSDB: Couldn't parse RETENTION")),
                retention => retention,
            },
            chunk_bytes: options.integer("CHUNK_SIZE")?.map(chunk_bytes).transpose()?,
            encoding: encoding(options)?,
            policy: options.policy("DUPLICATE_POLICY")?,
            ignore: options.after("IGNORE").map(ignore).transpose()?,
        })
    }

    /// The given settings, and those of `old` for the rest.
    pub(super) fn over(&self, old: Settings) -> Settings {
        Settings {
            retention: self.retention.unwrap_or(old.retention),
            chunk_bytes: self.chunk_bytes.unwrap_or(old.chunk_bytes),
            policy: self.policy.or(old.policy),
            ignore: self.ignore.unwrap_or(old.ignore),
        }
    }

    /// Creates a series with these options.
    pub(super) fn into_series(self, name: &[u8]) -> Series {
        let settings = self.over(Settings::default());
        Series::new(name, settings, self.encoding, self.labels.unwrap_or_default())
    }
}

fn labels(words: &[&[u8]]) -> Result<Labels> {
    let is_valid = |[name, value]: &[&[u8]; 2]| {
        !name.is_empty() && !value.is_empty() && !value.iter().any(|byte| b"(),".contains(byte))
    };
    let labels = Labels::new(words).filter(|_| words.as_chunks().0.iter().all(is_valid));
    labels.ok_or_else(|| unparsable("LABELS"))
}

fn chunk_bytes(size: i64) -> Result<u64> {
    let is_valid = |size: &u64| CHUNK_BYTES.contains(size) && size.is_multiple_of(8);
    u64::try_from(size).ok().filter(is_valid).ok_or(BAD_CHUNK_SIZE)
}

fn encoding(options: Options<'_>) -> Result<Encoding> {
    match options.word("ENCODING")? {
        Some(word) if is(word, "compressed") => Ok(Encoding::Compressed),
        Some(word) if is(word, "uncompressed") => Ok(Encoding::Uncompressed),
        Some(_) => Err(error("unknown ENCODING parameter")),
        None if options.has("UNCOMPRESSED") => Ok(Encoding::Uncompressed),
        None => Ok(Encoding::Compressed),
    }
}

fn ignore(words: &[&[u8]]) -> Result<Ignore> {
    let limits =
        words.first_chunk().and_then(|[time, value]| parse_i64(time).zip(parse_f64(value)));
    match limits.ok_or_else(|| unparsable("IGNORE"))? {
        (time @ 0.., value @ 0.0..) => Ok(Ignore { time, value }),
        _ => Err(error("IGNORE arguments cannot be negative")),
    }
}

/// Parses a timestamp that is not negative.
pub(super) fn time(word: &[u8]) -> Option<Time> {
    parse_i64(word).filter(|time| *time >= 0)
}

/// Parses the arguments of TS.ADD. The timestamp `*` stands for `now`.
pub(super) fn sample(time: &[u8], value: &[u8], now: Time) -> Result<Sample> {
    let value = self::value(value).ok_or_else(|| error("invalid value"))?;
    let time = if time == b"*" { now } else { parse_i64(time).ok_or(BAD_TIME)? };
    if time < 0 { Err(NEGATIVE_TIME) } else { Ok(Sample { time, value }) }
}

/// Parses NaN, or a finite number in the syntax of JSON. RedisTimeSeries ignores whatever follows it.
fn value(text: &[u8]) -> Option<f64> {
    if ["nan", "-nan", "+nan"].iter().any(|name| is(text, name)) {
        return Some(f64::NAN);
    }
    let skip =
        |at: usize, any: &[u8]| at + usize::from(text.get(at).is_some_and(|it| any.contains(it)));
    let digits = |at: usize| {
        let count = text[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        (count > 0).then_some(at + count)
    };
    let start = skip(0, b"-");
    let mut end = digits(start)?;
    // JSON allows no leading zero.
    if text[start] == b'0' && end > start + 1 {
        return None;
    }
    if skip(end, b".") > end {
        end = digits(end + 1)?;
    }
    if skip(end, b"eE") > end {
        end = digits(skip(end + 1, b"+-"))?;
    }
    str::from_utf8(&text[..end]).ok()?.parse().ok().filter(|value: &f64| value.is_finite())
}
