//! A handler's result: a reply written to its context, or an error with Redis' text.
//!
//! All error texts that more than one command uses are defined here, so that a client that matches
//! on them finds one spelling. Source: the texts of Redis 7.2.

use std::borrow::Cow;

use ochre_base::token::Stop;
pub use ochre_resp::Reply;

/// A handler's result. `Ok` means that the reply is written; the caller writes an error.
pub type Result<T = ()> = std::result::Result<T, ReplyError>;

/// An error reply: the error code and the text, without the leading `-`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplyError(pub Cow<'static, str>);

impl ReplyError {
    /// An error with a text made at run time.
    pub fn new(text: impl Into<String>) -> Self {
        Self(Cow::Owned(text.into()))
    }

    /// An error with a fixed text.
    pub const fn fixed(text: &'static str) -> Self {
        Self(Cow::Borrowed(text))
    }

    /// Whether the error is a cluster redirect or a request to retry.
    pub fn is_redirection(&self) -> bool {
        matches!(
            self.code(),
            "MOVED" | "REDIRECT" | "ASK" | "TRYAGAIN" | "CROSSSLOT" | "CLUSTERDOWN"
        )
    }

    /// The error code (first word), as counted by INFO errorstats.
    pub fn code(&self) -> &str {
        // Scripts choose their error texts. A line end or colon would forge a field of INFO.
        const CODE_MAX: usize = 32;
        let start = &self.0[..self.0.floor_char_boundary(CODE_MAX)];
        start.split(|c: char| !c.is_ascii_graphic() || c == ':').next().unwrap_or_default()
    }
}

impl From<Stop> for ReplyError {
    fn from(reason: Stop) -> Self {
        match reason {
            Stop::Budget => OVER_BUDGET,
            Stop::MaxMemory => {
                Self::fixed("OOM the index is incomplete, and cannot grow beyond 'maxmemory'")
            }
            Stop::Disk => ochre_keyspace::cold::ReadError::TimedOut.into(),
            Stop::Deadline => Self::fixed("Timeout limit was reached"),
            Stop::Abandoned => {
                Self::fixed("ERR the command was stopped because its caller has gone")
            }
            Stop::Shutdown => {
                Self::fixed("ERR the command was stopped because the server shuts down")
            }
        }
    }
}

impl std::fmt::Display for ReplyError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ReplyError {}

/// Error for an operation on a key of the wrong type.
pub const WRONG_TYPE: ReplyError =
    ReplyError::fixed("WRONGTYPE Operation against a key holding the wrong kind of value");
/// Error for a command that needs more memory than its budget has.
pub const OVER_BUDGET: ReplyError =
    ReplyError::fixed("ERR not enough memory for the command (command-memory-limit)");
/// Error for unknown, missing or conflicting options.
pub const SYNTAX: ReplyError = ReplyError::fixed("ERR syntax error");
/// Error for a value that is not an integer or is out of range.
pub const NOT_INTEGER: ReplyError =
    ReplyError::fixed("ERR value is not an integer or out of range");
/// Error for a value that is not a valid floating-point number.
pub const NOT_FLOAT: ReplyError = ReplyError::fixed("ERR value is not a valid float");
/// A positive number was expected.
pub const NOT_POSITIVE: ReplyError =
    ReplyError::fixed("ERR value is out of range, must be positive");
/// Error for a required key that does not exist.
pub const NO_SUCH_KEY: ReplyError = ReplyError::fixed("ERR no such key");
/// Error for an element index that is out of range.
pub const INDEX_OUT_OF_RANGE: ReplyError = ReplyError::fixed("ERR index out of range");
/// Error for a database index that is out of range.
pub const DB_OUT_OF_RANGE: ReplyError = ReplyError::fixed("ERR DB index is out of range");
/// Error for an increment or decrement that overflows 64 bits.
pub const OVERFLOW: ReplyError = ReplyError::fixed("ERR increment or decrement would overflow");
/// Error for an operation whose resulting score is NaN.
pub const NAN_SCORE: ReplyError = ReplyError::fixed("ERR resulting score is not a number (NaN)");
/// The string would grow beyond proto-max-bulk-len.
pub const STRING_TOO_LONG: ReplyError =
    ReplyError::fixed("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
/// A blocking command's timeout is not a valid number.
pub const TIMEOUT_NOT_FLOAT: ReplyError =
    ReplyError::fixed("ERR timeout is not a float or out of range");
/// A blocking command's timeout is negative.
pub const TIMEOUT_NEGATIVE: ReplyError = ReplyError::fixed("ERR timeout is negative");
/// A blocking command's timeout is too large.
pub const TIMEOUT_RANGE: ReplyError = ReplyError::fixed("ERR timeout is out of range");
/// Error for a scan cursor that is not a valid number.
pub const BAD_CURSOR: ReplyError = ReplyError::fixed("ERR invalid cursor");

/// Builds the error for a wrong number of arguments. `name` is the command's full name, as in
/// `config|get`.
pub fn wrong_arity(name: &str) -> ReplyError {
    ReplyError::new(format!("ERR wrong number of arguments for '{name}' command"))
}

/// Builds the error for an expiry that is zero, negative or too large. `name` is as in
/// [`wrong_arity`].
pub fn bad_expiry(name: &str) -> ReplyError {
    ReplyError::new(format!("ERR invalid expire time in '{name}' command"))
}

/// Builds the error for an unknown subcommand of `container`.
pub fn unknown_subcommand(container: &str, given: &[u8]) -> ReplyError {
    let given = String::from_utf8_lossy(&given[..given.len().min(128)]);
    ReplyError::new(format!(
        "ERR unknown subcommand '{given}'. Try {} HELP.",
        container.to_uppercase()
    ))
}
