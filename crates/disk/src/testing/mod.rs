//! A disk in memory that loses power and fails. No release build uses it.
//!
//! - [`TestDisk`] runs the calls, injects faults, and records an [`Image`] after each change;
//! - [`Image`] keeps synced and unsynced state apart, and lists what a power cut may leave;
//! - [`remote`] lets a server process use the disk of the test that has started it.

mod content;
mod image;
pub mod remote;
mod test_disk;
#[cfg(test)]
mod tests;

pub use image::{Image, Outcome};
pub use test_disk::{Call, Moment, Operation, TestDisk};
