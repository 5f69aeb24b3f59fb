//! Lua scripts and functions: their commands, their environment and their limits.
//!
//! The locks that scripts hold are tested in `concurrency::script_locks`.
//!
//! All comparisons with Redis run on several event loops, between which the connections move at
//! random. So a result that depends on the thread shows as a difference.

mod environment;
mod eval;
mod function;
mod hostile;
mod libraries;
mod limits;
mod server_api;
mod syntax;
mod threads;

use ochre_testkit::oracle::Pair;

use crate::REDIS;

const SHUFFLED: [&str; 4] = ["--io-threads", "4", "--io-threads-shuffle", "yes"];

/// Pairs Ochre with Redis 8.8 or its transcript.
fn redis_pair(options: &[&str]) -> Pair {
    Pair::recorded(&REDIS, options, &SHUFFLED)
}

/// Pairs Ochre with a real Redis 8.8.
fn real_redis_pair() -> Pair {
    Pair::start_as(&REDIS, &[], &SHUFFLED)
}
