//! The fuzz targets: one function for each parser of untrusted input.
//!
//! A target panics if anything is wrong. `tests/corpus.rs` runs all of them on the inputs of `corpus/`, whole and damaged;
//! `cargo xtask fuzz` has libFuzzer look for new inputs.

#![forbid(unsafe_code)]

pub mod acl_rule;
pub mod append_only;
pub mod cluster_message;
pub mod config_file;
pub mod glob;
mod host;
pub mod json;
pub mod lua_libraries;
pub mod lua_source;
pub mod nodes_conf;
pub mod rdb_file;
pub mod reply;
pub mod request;
pub mod restore;
pub mod server;
pub mod tls_handshake;

/// A fuzz target, which panics if it finds a bug.
pub type Target = fn(&[u8]);

/// The targets by name, which is also that of their directory in `corpus/`.
pub const TARGETS: &[(&str, Target)] = &[
    ("acl_rule", acl_rule::check),
    ("append_only", append_only::check),
    ("cluster_message", cluster_message::check),
    ("config_file", config_file::check),
    ("glob", glob::check),
    ("json", json::check),
    ("lua_libraries", lua_libraries::check),
    ("lua_source", lua_source::check),
    ("nodes_conf", nodes_conf::check),
    ("rdb_file", rdb_file::check),
    ("reply", reply::check),
    ("request", request::check),
    ("restore", restore::check),
    ("tls_handshake", tls_handshake::check),
];

/// Like [`TARGETS`], for those that run on a server. They take a hundred times as long.
pub const SERVER_TARGETS: &[(&str, Target)] = &[
    ("commands", server::commands),
    ("payloads", server::payloads),
    ("queries", server::queries),
    ("scripts", server::scripts),
];

/// Looks up a fuzz target by name.
pub fn target(name: &str) -> Option<Target> {
    TARGETS.iter().chain(SERVER_TARGETS).find(|(known, _)| *known == name).map(|(_, check)| *check)
}
