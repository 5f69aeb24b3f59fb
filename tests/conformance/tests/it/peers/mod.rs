//! Compatibility with Redis and Valkey as a whole: random commands, the `compat` directive, and
//! transfers of a data set. A comparison of one command belongs with that command.

mod data_transfer;
mod differential;
mod grammar;
pub(crate) mod matrix;
pub(crate) mod personality;
mod unknown;
