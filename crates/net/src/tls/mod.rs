//! TLS support: configurations built from files, and streams with a socket-like interface.
//!
//! - [`options`]: TLS options and change detection for their files;
//! - [`config`]: builds acceptors and connectors;
//! - [`stream`]: a non-blocking TLS connection;
//! - [`connect`]: a connection to another server for a thread that may block;
//! - [`subject`]: the names in a certificate, for finding a client's user;
//! - `ciphers`: cipher lists in OpenSSL syntax; `sessions`: sessions that clients may resume.
//!
//! rustls implements the protocol, using ring for cryptography. A configuration is immutable and
//! shared by the connections that started with it; a change builds a new one.

mod chain;
mod ciphers;
pub mod config;
pub mod connect;
pub mod options;
mod sessions;
pub mod stream;
pub mod subject;
#[cfg(test)]
mod testing;

pub use config::{Acceptor, ConfigError, Connector};
pub use connect::TlsClient;
pub use options::{Options, SessionLimits, Stamp, Verify};
pub use stream::TlsStream;
