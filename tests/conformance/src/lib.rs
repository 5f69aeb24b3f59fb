//! Helpers of the black-box tests in `tests/it` that need tests of their own, or that the kit shares.
//!
//! * [`commands`]: random commands from templates, for the differential tests;
//! * [`mutate`]: corrupted byte streams, for protocol stress tests;
//! * [`libraries`]: scripts with real client libraries.
//!
//! All randomness comes from a seed that the failing test prints.
#![forbid(unsafe_code)]

pub mod commands;
pub mod libraries;
pub mod mutate;
