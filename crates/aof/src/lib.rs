//! The append-only file as a format: which files make it up, and what is in them. Nothing here
//! opens a file.
//!
//! - [`manifest`]: which files there are, in which order;
//! - [`command`]: parses one command or annotation;
//! - [`walk`]: the commands of a file one after the other, and where a torn one is to be cut;
//! - [`notes`]: annotations between commands.

#![forbid(unsafe_code)]

pub mod command;
pub mod manifest;
pub mod notes;
pub mod walk;
