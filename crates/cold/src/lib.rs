//! The file that holds cold values. This crate knows addresses and bytes, but no keys and no commands.
//!
//! ```text
//! append ──> write buffers ──> cold-write ──> the file ──> cold-read ──> Fetch
//!    ^             └──────── until they are written ───────────^
//!    └──────────────────── cold-compact <─────────┘
//! ```
//!
//! - A **record** is a sealed value at an **address**. It never changes, and no address is used twice. So bytes
//!   that were read for an address are right for as long as a [`Stub`] has that address.
//! - The file is cut into **regions**. Each counts the bytes that stubs and [`Hold`]s refer to, and **only that
//!   count frees it** (I42). Compaction merely moves the records whose stubs it finds.
//! - The file is scratch: it is never synced, and the key of its seal ends with the process.
//!
//! Lock: the store's mutex is taken under a shard's. Only the ledger's is taken under it.

#![forbid(unsafe_code)]

mod blocks;
mod clock;
mod compact;
mod fetch;
mod read;
mod record;
mod regions;
mod scan;
mod store;
pub mod testing;
#[cfg(test)]
mod tests;
mod write;

pub use compact::Index;
pub use fetch::{Fetch, ReadError};
pub use record::Stub;
pub use scan::{Record, Scan};
pub use store::{ColdStore, Device, Figures, Hold, PATIENCE};
pub use write::Refusal;
