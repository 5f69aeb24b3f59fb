//! The command model: metadata ([`spec`]), argument parsing ([`args`]), execution context ([`ctx`],
//! [`data`]) and errors ([`outcome`]).
//!
//! Each command is described once, in a [`spec::CommandSpec`] next to its handler. Lookup, key
//! extraction, ACL, COMMAND and the docs all read that spec.

#![forbid(unsafe_code)]

mod access;
pub mod args;
pub mod cold;
pub mod copies;
pub mod ctx;
pub mod data;
mod extent;
pub mod facts;
pub mod fieldsets;
pub mod keys;
pub mod module;
pub mod outcome;
pub mod parts;
pub mod pending;
pub mod regex_limit;
pub mod server;
pub mod spec;
pub mod wire;

pub use args::Cursor;
pub use ctx::Ctx;
pub use data::Data;
pub use ochre_keyspace::db::Key;
pub use outcome::{Reply, ReplyError, Result};
