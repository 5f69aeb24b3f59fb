//! JSON documents: the JSON.* commands.
//!
//! A document is one buffer in a packed format ([`node`]). A [`path`] selects nodes in it, and an
//! edit replaces ranges of it. There is no tree. So a document behaves like a large string: it is
//! shared in O(1), freed in one step, and copied by the first write after a snapshot's cut. A large
//! document also has a `directory`, so that a command on one of its values does not cost its size.
//!
//! Source: the documentation of the commands on redis.io; the replies of RedisJSON 2.8.3.

#![forbid(unsafe_code)]

mod commands;
mod directory;
mod document;
mod merge;
pub mod node;
mod parse;
pub mod path;
mod precision;
pub mod print;
#[cfg(test)]
mod tests;

pub use document::{Json, TYPE};
use ochre_command::module::Module;

/// The registration of the JSON module.
pub static MODULE: Module = Module {
    listed: Some(("ReJSON", 80_800)),
    types: &[&document::TYPE],
    commands: &[
        commands::array::COMMANDS,
        commands::read::COMMANDS,
        commands::scalar::COMMANDS,
        commands::set::COMMANDS,
    ],
    ..Module::EMPTY
};
