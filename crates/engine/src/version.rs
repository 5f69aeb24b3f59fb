//! Versions that the server reports.

/// The Redis version reported to clients, unless `compat` selects another.
pub const REPORTED: &str = "7.2.4";
/// The version of Ochre.
pub const OCHRE: &str = env!("CARGO_PKG_VERSION");
