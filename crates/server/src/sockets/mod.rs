//! The sockets that the server listens on, its TLS settings, and connections from inside the process.

pub(crate) mod guest;
pub(crate) mod lingering;
pub(crate) mod listening;
pub(crate) mod names;
pub(crate) mod tls;
pub(crate) mod unix_file;
