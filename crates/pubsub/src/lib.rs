//! Pub/sub subscription registries.
//!
//! This crate tracks names and subscribers only. The engine encodes and delivers the messages.

#![forbid(unsafe_code)]

mod channels;
mod prefixes;

pub use channels::{Audience, Channels, Kind, Subscribers, Tables};
pub use prefixes::{Prefixes, Target};
