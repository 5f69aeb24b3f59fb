//! The typed view of the replica settings.

use super::{View, text_of};
use crate::table::id;

/// The RDB loading mode of a replica (`repl-diskless-load`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DisklessLoad {
    /// Receive the whole RDB into a file, then load it.
    Never,
    /// Load from the socket if the keyspace is empty, and otherwise from a file.
    WhenEmpty,
    /// Load from the socket while keeping the old data, then swap.
    Swap,
    /// Drop the old data, then load from the socket.
    Always,
}

/// Settings that apply to a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaSettings {
    /// Password for authenticating with the primary (`masterauth`); empty for none.
    pub password: Vec<u8>,
    /// User for authenticating with the primary (`masteruser`); empty for none.
    pub user: Vec<u8>,
    /// Whether data is served while the link to the primary is down (`replica-serve-stale-data`).
    pub serve_stale: bool,
    /// Whether the replica refuses writes from clients (`replica-read-only`).
    pub read_only: bool,
    /// Whether the replica leaves eviction to its primary (`replica-ignore-maxmemory`).
    pub ignore_maxmemory: bool,
    /// Whether a full sync frees the old data in the background (`replica-lazy-flush`).
    pub lazy_flush: bool,
    /// Priority for promotion by Sentinel (`replica-priority`).
    pub priority: u64,
    /// Whether Sentinel reports this replica to clients (`replica-announced`).
    pub announced: bool,
    /// IP address announced to the primary (`replica-announce-ip`); empty for the address that the
    /// primary sees.
    pub announce_ip: String,
    /// Port announced to the primary (`replica-announce-port`); 0 for the port that is listened on.
    pub announce_port: u16,
    /// The way the primary's RDB is loaded (`repl-diskless-load`).
    pub diskless_load: DisklessLoad,
}

impl View<'_> {
    pub(super) fn replica(&self) -> ReplicaSettings {
        let config = self.0;
        ReplicaSettings {
            password: config.text(const { id("masterauth") }).to_vec(),
            user: config.text(const { id("masteruser") }).to_vec(),
            serve_stale: config.boolean(const { id("replica-serve-stale-data") }),
            read_only: config.boolean(const { id("replica-read-only") }),
            ignore_maxmemory: config.boolean(const { id("replica-ignore-maxmemory") }),
            lazy_flush: config.boolean(const { id("replica-lazy-flush") }),
            priority: self.number(const { id("replica-priority") }),
            announced: config.boolean(const { id("replica-announced") }),
            announce_ip: text_of(config.text(const { id("replica-announce-ip") })),
            announce_port: self.number(const { id("replica-announce-port") }) as u16,
            diskless_load: match config.int(const { id("repl-diskless-load") }) {
                1 => DisklessLoad::WhenEmpty,
                2 => DisklessLoad::Swap,
                3 => DisklessLoad::Always,
                _ => DisklessLoad::Never,
            },
        }
    }
}
