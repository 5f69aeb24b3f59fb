//! Versions that the server reports.

/// The Redis version reported to clients, unless `compat` selects another.
pub const REPORTED: &str = "8.8.0";
/// The version of Ochre.
pub const OCHRE: &str = env!("CARGO_PKG_VERSION");
