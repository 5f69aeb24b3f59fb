//! Reads the arguments of FT.* commands, with the error texts of RediSearch.

use std::borrow::Cow;

use ochre_base::num::{parse_f64, parse_u64};
use ochre_command::Cursor;
use ochre_command::outcome::{ReplyError, Result};

/// Builds an error. RediSearch's errors have no code.
macro_rules! error {
    ($($text:tt)*) => { ochre_command::outcome::ReplyError::new(format!($($text)*)) };
}
pub(crate) use error;

/// The start of a client's bytes, for an error text.
pub(crate) fn shown(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&bytes[..bytes.len().min(200)])
}

/// An argument in upper case, to compare it with keywords.
pub(crate) fn keyword(word: &[u8]) -> String {
    shown(word).to_ascii_uppercase()
}

/// A field's name without the `@` that may precede it.
pub(crate) fn bare(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

fn bad(option: &str, why: &str) -> ReplyError {
    error!("Bad arguments for {option}: {why}")
}

const NONE_LEFT: &str = "Expected an argument, but none provided";
const NO_NUMBER: &str = "Could not convert argument to expected type";

/// Reads the values of an option. The option's name is used in error texts.
pub(crate) trait Words<'a> {
    fn word(&mut self, option: &str) -> Result<&'a [u8]>;

    fn count(&mut self, option: &str) -> Result<usize> {
        let count = parse_u64(self.word(option)?).filter(|count| *count <= i64::MAX as u64);
        count.map(|count| count as usize).ok_or_else(|| bad(option, NO_NUMBER))
    }

    fn number(&mut self, option: &str) -> Result<f64> {
        parse_f64(self.word(option)?).ok_or_else(|| bad(option, NO_NUMBER))
    }

    /// Takes a count, and then that many arguments.
    fn list(&mut self, option: &str) -> Result<&'a [&'a [u8]]>;
}

impl<'a> Words<'a> for Cursor<'a> {
    fn word(&mut self, option: &str) -> Result<&'a [u8]> {
        self.take_next().ok_or_else(|| bad(option, NONE_LEFT))
    }

    fn list(&mut self, option: &str) -> Result<&'a [&'a [u8]]> {
        let count = self.count(option)?;
        self.take_slice(count).map_err(|_| bad(option, NONE_LEFT))
    }
}
