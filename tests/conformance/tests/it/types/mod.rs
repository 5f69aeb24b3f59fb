//! Commands on values, with one module for each data type or family of commands.
//!
//! Commands that work on keys of any type are in `keys`.

pub(crate) mod bitmap;
mod geo;
mod hash;
mod hash_expire;
mod hyperloglog;
mod list;
mod set;
mod sketch;
mod stream;
mod stream_groups;
mod stream_idempotence;
mod string;
mod string_conditions;
mod throttle;
mod zset;
mod zset_range;
