//! Socket I/O. This crate knows no commands or keys.
//!
//! - [`client`]: a blocking client, for links to other servers, tools and tests;
//! - [`socket`]: a client's connection, TCP or unix;
//! - [`listener`]: the addresses that clients connect to;
//! - [`input`]: a connection's unread bytes;
//! - [`tls`]: TLS over TCP.
//!
//! The event loop itself is in `server`, and the system calls are in `os`.

#![forbid(unsafe_code)]

pub mod client;
pub mod input;
pub mod listener;
pub mod socket;
pub mod tls;
