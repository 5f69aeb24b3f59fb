//! The server-independent parts of scheduled backups.
//!
//! - [`name`]: backup names and their timestamps;
//! - [`schedule`]: due times and retry delays;
//! - [`retention`]: selection of old backups to delete;
//! - [`destination`]: a directory or a bucket: listing, sending in parts, reading back, removing;
//! - [`mod@inspect`]: snapshot validation.
//!
//! Scheduling and retention take the time as an argument; this crate reads no clock.

#![forbid(unsafe_code)]
#![cfg_attr(
    test,
    expect(clippy::disallowed_methods, reason = "tests prepare their files directly")
)]

#[cfg(feature = "object-stores")]
mod buckets;
pub mod destination;
mod directory;
pub mod inspect;
pub mod name;
pub mod retention;
pub mod schedule;

pub use destination::{Destination, Error, Found, Object, Sent};
pub use inspect::{Inspected, Tee, inspect};
pub use retention::{Keep, surplus};
pub use schedule::{Schedule, retry_after_s};
