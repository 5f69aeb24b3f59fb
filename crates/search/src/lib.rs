//! Search on hashes and JSON documents: the FT.* commands.
//!
//! An index is derived data. A write only notes its key, under the lock that it holds anyway.
//! Background threads index the noted keys. A query first indexes what is left, so it finds every
//! write that was acknowledged before it.
//!
//! ```text
//! write   -> lane      the shard lists the key
//! thread  -> service   copies the key's fields under the shard's lock      (source)
//!                      analyses them without a lock                        (analysis, text)
//!                      adds them to the index under the index's lock       (contents, postings)
//! query   -> query     parses, settles the lanes, matches and ranks under the index's read lock
//!         -> hits      reads the documents shard by shard, and tests changed ones again
//!         -> commands  replies, or passes the rows through `aggregate`
//! ```
//!
//! Lock order: shard, then a lane's turn, then an index. A thread that holds a turn or an index
//! never waits for a shard.
//!
//! Source: the documentation of the commands on redis.io; the replies of RediSearch 2.10.5.

#![forbid(unsafe_code)]

mod aggregate;
mod analysis;
mod catalog;
mod commands;
mod contents;
mod expiring;
mod highlight;
mod hits;
mod lane;
mod postings;
mod query;
mod schema;
mod service;
mod shapes;
mod source;
mod suggestions;
mod text;
mod value;
mod words;

use ochre_command::module::Module;

/// The module registration of the FT.* commands.
pub static MODULE: Module = Module {
    listed: Some(("search", 80_800)),
    types: &[&suggestions::TYPE],
    commands: commands::TABLES,
    service: Some(|shards| Box::new(service::Search::new(shards))),
    ..Module::EMPTY
};
