//! Runs scripts and functions. Like EXEC, a script holds one lock set and logs its effects as one
//! record.
//!
//! `local` is a thread's interpreter with its compiled code. `running` is one script in progress.

pub(crate) mod local;
pub(crate) mod running;
