//! The limits on regular expressions, for ARGREP and the filters of JSON paths.
//!
//! A match costs O(text * program) and cannot be interrupted. The limit on that product bounds
//! the wait for a kill or a shutdown.

use crate::outcome::{ReplyError, Result};

/// Largest compiled expression, in bytes. The longest literal that ARGREP accepts must fit.
pub const PROGRAM_MAX: usize = 256 << 10;
/// Limit on the cost of a match: the text's length times the compiled expression's size, both in
/// bytes.
const WORK_MAX: u64 = 1 << 34;
const TOO_SLOW: ReplyError =
    ReplyError::fixed("ERR the regular expression is too complex for a text of this length");

/// Fails if an expression is too large for a text of `text_len` bytes.
///
/// Only the compiler knows the size of a program. So for a long text, `fits` must compile the
/// expression again, with the given limit in bytes.
pub fn check_work(text_len: usize, fits: impl FnOnce(usize) -> bool) -> Result {
    let program_max = WORK_MAX / text_len.max(1) as u64;
    if program_max < PROGRAM_MAX as u64 && !fits(program_max as usize) {
        return Err(TOO_SLOW);
    }
    Ok(())
}
