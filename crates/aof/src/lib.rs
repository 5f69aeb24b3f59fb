//! The append-only file format: its manifest and records. This crate opens no files.
//!
//! - [`manifest`]: the ordered list of files;
//! - [`command`]: parses one command or annotation;
//! - [`walk`]: iterates over a file's commands and finds where to truncate a torn write;
//! - [`notes`]: timestamps, checksums and positions between commands;
//! - [`verify`]: tells a torn tail from damage, by those notes.

#![forbid(unsafe_code)]

pub mod command;
pub mod manifest;
pub mod notes;
pub mod verify;
pub mod walk;
