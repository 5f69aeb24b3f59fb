//! Vector sets, and the index behind the vector fields of the search crate.
//!
//! Both rest on the same parts, listed from the bottom up:
//!
//! - `pages`: copy-on-write rows; `cell`: number types and their distance kernels;
//! - `store`: the vectors of the nodes; `graph`: their HNSW links;
//! - [`index`]: a FLAT or HNSW index that links its vectors in the background;
//! - `set`, `filter`, `commands`: the type `vectorset`, the FILTER language, and the commands.

#![forbid(unsafe_code)]

mod cell;
mod commands;
mod filter;
mod graph;
pub mod index;
mod pages;
mod set;
mod store;

use ochre_command::module::Module;

/// The module registration of the vector set commands.
pub static MODULE: Module = Module {
    listed: Some(("vectorset", 1)),
    types: &[&set::TYPE],
    commands: &[commands::write::COMMANDS, commands::read::COMMANDS, commands::similar::COMMANDS],
    ..Module::EMPTY
};
