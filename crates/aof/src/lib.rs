//! The append-only file format: its manifest and records. This crate opens no files.
//!
//! - [`manifest`]: the ordered list of files;
//! - [`command`]: parses one command or annotation;
//! - [`walk`]: iterates over a file's commands and finds where to truncate a torn write;
//! - [`notes`]: annotations between commands.

#![forbid(unsafe_code)]

pub mod command;
pub mod manifest;
pub mod notes;
pub mod walk;
