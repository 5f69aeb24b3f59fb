//! The typed view of the cluster's directives.

use std::path::PathBuf;

use super::{View, text_of};
use crate::table::id;

/// `cluster-preferred-endpoint-type`: form of the addresses that clients are told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndpointType {
    /// IP address.
    Ip,
    /// Host name.
    Hostname,
    /// None: clients use the address that they connected to.
    Unknown,
}

/// `cluster-announce-*`. Empty and 0: not announced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterAnnounced {
    /// `cluster-announce-ip`
    pub ip: String,
    /// `cluster-announce-port`
    pub port: u16,
    /// `cluster-announce-tls-port`
    pub tls_port: u16,
    /// `cluster-announce-bus-port`
    pub bus_port: u16,
    /// `cluster-announce-hostname`
    pub hostname: String,
    /// `cluster-announce-human-nodename`
    pub nodename: String,
    /// `cluster-announce-client-ipv4`
    pub client_ipv4: String,
    /// `cluster-announce-client-ipv6`
    pub client_ipv6: String,
    /// `cluster-announce-client-port`
    pub client_port: u16,
    /// `cluster-announce-client-tls-port`
    pub client_tls_port: u16,
}

/// The directives of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSettings {
    /// `cluster-enabled`
    pub enabled: bool,
    /// `cluster-config-file`
    pub config_file: PathBuf,
    /// `cluster-config-save-behavior`: the server ends if the file cannot be written.
    pub must_save: bool,
    /// `cluster-port`; 0 for the client port plus 10000.
    pub port: u16,
    /// `cluster-databases`
    pub databases: u32,
    /// `cluster-node-timeout`, milliseconds.
    pub node_timeout_ms: i64,
    /// `cluster-replica-validity-factor`
    pub validity_factor: u32,
    /// `cluster-replica-no-failover`
    pub no_failover: bool,
    /// `cluster-migration-barrier`
    pub migration_barrier: u32,
    /// `cluster-allow-replica-migration`
    pub allow_replica_migration: bool,
    /// `cluster-require-full-coverage`
    pub require_full_coverage: bool,
    /// `cluster-allow-reads-when-down`
    pub reads_when_down: bool,
    /// `cluster-allow-pubsubshard-when-down`
    pub shard_channels_when_down: bool,
    /// `cluster-manual-failover-timeout`, milliseconds.
    pub manual_failover_timeout_ms: i64,
    /// `cluster-link-sendbuf-limit`, bytes; 0 for none.
    pub link_sendbuf_limit: u64,
    /// `cluster-blacklist-ttl`, seconds.
    pub blacklist_ttl_s: i64,
    /// `cluster-slot-stats-enabled`
    pub slot_stats: bool,
    /// `cluster-allow-cross-slot`: commands may have keys of several slots if this node has them all.
    pub allow_cross_slot: bool,
    /// `cluster-slot-migration-log-max-len`
    pub moves_remembered: usize,
    /// `slot-migration-max-failover-repl-bytes`; below 0: any lag.
    pub move_lag: i64,
    /// `cluster-slot-migration-rate-limit`, bytes per second; 0 for none.
    pub move_rate: u64,
    /// `cluster-preferred-endpoint-type`
    pub endpoint_type: EndpointType,
    /// `cluster-ping-interval`, milliseconds; 0 for half the node timeout.
    pub ping_interval_ms: i64,
    /// `cluster-message-gossip-perc`
    pub gossip_percent: u32,
    /// `cluster-seeds`, as written.
    pub seeds: Vec<String>,
    /// `cluster-announce-*`
    pub announced: ClusterAnnounced,
}

impl View<'_> {
    pub(super) fn cluster(&self) -> ClusterSettings {
        let config = self.0;
        let text = |id| text_of(config.text(id));
        let port = |id| self.number(id) as u16;
        ClusterSettings {
            enabled: config.boolean(const { id("cluster-enabled") }),
            config_file: text(const { id("cluster-config-file") }).into(),
            must_save: config.int(const { id("cluster-config-save-behavior") }) == 0,
            port: port(const { id("cluster-port") }),
            databases: self.number(const { id("cluster-databases") }) as u32,
            node_timeout_ms: config.int(const { id("cluster-node-timeout") }),
            validity_factor: self.number(const { id("cluster-replica-validity-factor") }) as u32,
            no_failover: config.boolean(const { id("cluster-replica-no-failover") }),
            migration_barrier: self.number(const { id("cluster-migration-barrier") }) as u32,
            allow_replica_migration: config
                .boolean(const { id("cluster-allow-replica-migration") }),
            require_full_coverage: config.boolean(const { id("cluster-require-full-coverage") }),
            reads_when_down: config.boolean(const { id("cluster-allow-reads-when-down") }),
            shard_channels_when_down: config
                .boolean(const { id("cluster-allow-pubsubshard-when-down") }),
            manual_failover_timeout_ms: config.int(const { id("cluster-manual-failover-timeout") }),
            link_sendbuf_limit: self.0.bytes(const { id("cluster-link-sendbuf-limit") }),
            blacklist_ttl_s: config.int(const { id("cluster-blacklist-ttl") }),
            slot_stats: config.boolean(const { id("cluster-slot-stats-enabled") }),
            allow_cross_slot: config.boolean(const { id("cluster-allow-cross-slot") }),
            moves_remembered: self.number(const { id("cluster-slot-migration-log-max-len") })
                as usize,
            move_rate: config.bytes(const { id("cluster-slot-migration-rate-limit") }),
            move_lag: config.int(const { id("slot-migration-max-failover-repl-bytes") }),
            endpoint_type: match config.int(const { id("cluster-preferred-endpoint-type") }) {
                1 => EndpointType::Hostname,
                2 => EndpointType::Unknown,
                _ => EndpointType::Ip,
            },
            ping_interval_ms: config.int(const { id("cluster-ping-interval") }),
            gossip_percent: self.number(const { id("cluster-message-gossip-perc") }) as u32,
            seeds: text(const { id("cluster-seeds") })
                .split_ascii_whitespace()
                .map(str::to_owned)
                .collect(),
            announced: ClusterAnnounced {
                ip: text(const { id("cluster-announce-ip") }),
                port: port(const { id("cluster-announce-port") }),
                tls_port: port(const { id("cluster-announce-tls-port") }),
                bus_port: port(const { id("cluster-announce-bus-port") }),
                hostname: text(const { id("cluster-announce-hostname") }),
                nodename: text(const { id("cluster-announce-human-nodename") }),
                client_ipv4: text(const { id("cluster-announce-client-ipv4") }),
                client_ipv6: text(const { id("cluster-announce-client-ipv6") }),
                client_port: port(const { id("cluster-announce-client-port") }),
                client_tls_port: port(const { id("cluster-announce-client-tls-port") }),
            },
        }
    }
}
