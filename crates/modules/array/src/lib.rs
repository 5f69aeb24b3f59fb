//! Arrays: the AR* commands of Redis 8.8.
//!
//! An array maps indexes below 2^64 - 1 to strings, and has a cursor for insertions.
//!
//! | module | subject |
//! |---|---|
//! | `array` | the value type |
//! | `directory`, `page`, `buffer` | its storage |
//! | `commands` | rows and handlers |
//! | `pattern` | the regular expressions of ARGREP |
//! | `number_text`, `magnitude` | parsing and printing AROP's numbers |
//! | `double` | the texts that Redis stores as doubles |
//!
//! Source: documentation and behaviour of Redis 8.8.0.

#![forbid(unsafe_code)]

mod array;
mod buffer;
mod commands;
mod directory;
mod double;
mod magnitude;
mod number_text;
mod page;
mod pattern;

use ochre_command::module::Module;

/// The module that registers the array type and its commands.
pub static MODULE: Module =
    Module { types: &[&array::TYPE], commands: commands::TABLES, ..Module::EMPTY };
