//! Lua scripts and functions: their commands, their environment and their limits.
//!
//! The locks that scripts hold are tested in `concurrency::script_locks`.

mod environment;
mod eval;
mod function;
mod hostile;
mod libraries;
mod limits;
mod server_api;
mod syntax;
