//! Pub/sub subscription registries.
//!
//! This crate tracks names and subscribers only. The engine encodes and delivers the messages.

#![forbid(unsafe_code)]

mod channels;
mod prefixes;

pub use channels::{Channels, Kind, Publisher, Subscribers};
pub use prefixes::{Prefixes, Target};
