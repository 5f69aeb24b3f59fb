//! Search on hashes and JSON documents: the FT.* commands.
//!
//! An index is derived data. A write only notes its key, under the lock that it holds anyway.
//! Background threads index the noted keys. A query first indexes what is left, so it finds every
//! write that was acknowledged before it.
//!
//! ```text
//! write   -> routes    the shard finds the indexes that cover the key
//!         -> queue     each of them lists the key; so does its `scan`
//! thread  -> index     copies the key's fields under the shard's lock      (source)
//!                      analyses them without a lock                        (analysis, text)
//!                      applies the change under the index's lock           (contents, column, dictionary)
//! query   -> service   settles the index's queue
//!         -> query     parses, matches and ranks under the index's read lock
//!         -> hits      reads the documents shard by shard, and tests changed ones again
//!         -> commands  replies, or passes the rows through `aggregate`
//! cluster -> parts     runs all that on each primary, and keeps their definitions equal
//! ```
//!
//! Lock order: shard, then an index, then its queue. A thread that holds an index never waits for a shard.
//!
//! Source: the documentation of the commands on redis.io; the replies of RediSearch 2.10.5.

#![forbid(unsafe_code)]

mod aggregate;
mod analysis;
mod catalog;
mod chinese;
mod column;
mod commands;
mod contents;
mod dictionary;
mod expiring;
mod figures;
mod fuzzy;
mod hidden;
mod highlight;
mod hits;
mod index;
mod merge;
mod parts;
mod postings;
mod query;
mod queue;
mod readiness;
mod routes;
mod scan;
mod schema;
mod service;
mod shapes;
mod source;
mod suggestions;
#[cfg(test)]
mod tests;
mod text;
mod value;
mod words;

use ochre_command::ReplyError;
use ochre_command::module::Module;

/// The module registration of the FT.* commands.
pub static MODULE: Module = Module {
    listed: Some(("search", 80_800)),
    types: &[&suggestions::TYPE],
    commands: commands::TABLES,
    service: Some(|shards| Box::new(service::Search::new(shards))),
    ..Module::EMPTY
};

pub use schema::NEXT_FIELD;

/// Checks the arguments of FT.CREATE after the index's name. The error is the reply of FT.CREATE.
pub fn check_definition(words: &[&[u8]]) -> Result<(), ReplyError> {
    schema::Schema::parse(words)?;
    Ok(())
}
