//! The crate's README is its documentation; start at [`Kit`].
//!
#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![deny(clippy::missing_errors_doc)]

mod cache;
mod clock;
#[cfg(feature = "embedded")]
mod embedded;
mod error;
mod hot;
mod ids;
mod kit;
mod latch;
mod limit;
mod link;
mod lock;
mod metrics;
mod names;
mod once;
mod queue;
mod random;
mod script;
mod shard;
#[cfg(test)]
mod simulation;
mod wake;

pub use cache::{Cache, CacheBuilder, CacheStats, Format, Key, Value, Warmed};
pub use error::{BoxError, Error, Result};
pub use hot::HotKeys;
pub use ids::Ids;
pub use kit::{Kit, KitBuilder};
pub use latch::Latch;
pub use limit::{Algorithm, Decision, Limiter, Quota};
#[cfg(feature = "tower")]
pub use limit::{Limit, LimitLayer};
pub use link::Target;
pub use lock::{Guard, Lock};
pub use once::Once;
pub use queue::{Delivery, Inbox, Job, Queue, QueueCounts, Topic};
pub use shard::{Modulo, Placement, Rendezvous, Ring, Shards, Slots, moved};
