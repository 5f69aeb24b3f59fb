//! The state that all threads share: data, its locks and its atomics.
//!
//! No file here imports another part of this crate, and none names the engine, a session or a
//! worker. `cargo xtask tidy` checks that. Code that changes several parts belongs in `actions`.

pub mod acl;
pub mod clients;
pub mod cluster;
pub(crate) mod compressor;
pub mod config;
pub mod coordinators;
pub mod debug;
pub mod diagnostics;
pub mod failover;
pub mod group;
pub mod history;
pub mod hotkeys;
pub mod loading;
pub mod mailbox;
pub mod migrate_round;
pub mod migrations;
pub mod move_gate;
pub mod multi;
pub mod outgoing;
pub mod own_keys;
pub mod pause;
pub mod prefix_walk;
pub mod primary_link;
pub mod primary_port;
pub mod registry;
pub mod replicas;
pub mod scripts;
pub mod sentinel;
pub mod services;
pub mod shutdown;
pub mod slot_migration;
pub(crate) mod slot_stats;
pub mod snapshots;
pub(crate) mod top_keys;
pub mod tracking;
pub mod transfer;
pub mod vocabulary;
pub mod wait;
