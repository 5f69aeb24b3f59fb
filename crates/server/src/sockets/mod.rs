//! The sockets that the server listens on, and its TLS settings.

pub(crate) mod listening;
pub(crate) mod tls;
