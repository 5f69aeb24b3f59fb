//! The web console, without I/O: its files, and the rules of its HTTP server.
//!
//! - [`http`]: requests and responses;
//! - [`guard`]: hosts, origins, sessions and failed logins;
//! - [`assets`]: the page. `assets/main.js` says how its modules fit together.
//!
//! The server crate's module `web` owns the sockets.

#![forbid(unsafe_code)]

pub mod assets;
pub mod guard;
pub mod http;
