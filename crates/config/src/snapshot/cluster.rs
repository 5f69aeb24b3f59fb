//! The typed view of the cluster's directives.

use std::path::PathBuf;

use super::{View, text_of};
use crate::table::id;

/// The kind of node address reported to clients (`cluster-preferred-endpoint-type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndpointType {
    /// Report IP addresses.
    Ip,
    /// Report host names.
    Hostname,
    /// Report no address; clients reuse the one they connected to.
    Unknown,
}

/// The addresses and names that a node announces (`cluster-announce-*`). An empty string or 0 means
/// unset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterAnnounced {
    /// The announced IP address (`cluster-announce-ip`).
    pub ip: String,
    /// The announced TCP port (`cluster-announce-port`).
    pub port: u16,
    /// The announced TLS port (`cluster-announce-tls-port`).
    pub tls_port: u16,
    /// The announced cluster bus port (`cluster-announce-bus-port`).
    pub bus_port: u16,
    /// The announced host name (`cluster-announce-hostname`).
    pub hostname: String,
    /// The announced human-readable node name (`cluster-announce-human-nodename`).
    pub nodename: String,
    /// The IPv4 address reported to clients (`cluster-announce-client-ipv4`).
    pub client_ipv4: String,
    /// The IPv6 address reported to clients (`cluster-announce-client-ipv6`).
    pub client_ipv6: String,
    /// The TCP port reported to clients (`cluster-announce-client-port`).
    pub client_port: u16,
    /// The TLS port reported to clients (`cluster-announce-client-tls-port`).
    pub client_tls_port: u16,
}

/// The cluster settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSettings {
    /// Whether cluster mode is enabled (`cluster-enabled`).
    pub enabled: bool,
    /// Path of the node's cluster state file (`cluster-config-file`).
    pub config_file: PathBuf,
    /// Whether the server exits if nodes.conf cannot be written (`cluster-config-save-behavior`).
    pub must_save: bool,
    /// The cluster bus port (`cluster-port`); 0 for the client port plus 10000.
    pub port: u16,
    /// Number of databases in cluster mode (`cluster-databases`).
    pub databases: u32,
    /// Time after which an unreachable node is suspected (`cluster-node-timeout`), in milliseconds.
    pub node_timeout_ms: i64,
    /// Maximum data age of a failover candidate, in node timeouts
    /// (`cluster-replica-validity-factor`).
    pub validity_factor: u32,
    /// Whether this replica never starts an automatic failover (`cluster-replica-no-failover`).
    pub no_failover: bool,
    /// Replicas that a primary must retain when one migrates away (`cluster-migration-barrier`).
    pub migration_barrier: u32,
    /// Whether replicas may migrate to other primaries automatically
    /// (`cluster-allow-replica-migration`).
    pub allow_replica_migration: bool,
    /// Whether an unserved slot takes the cluster down (`cluster-require-full-coverage`).
    pub require_full_coverage: bool,
    /// Whether reads are served while the cluster is down (`cluster-allow-reads-when-down`).
    pub reads_when_down: bool,
    /// Whether sharded Pub/Sub works while the cluster is down
    /// (`cluster-allow-pubsubshard-when-down`).
    pub shard_channels_when_down: bool,
    /// Time limit of a manual failover (`cluster-manual-failover-timeout`), in milliseconds.
    pub manual_failover_timeout_ms: i64,
    /// Send queue limit of a bus link (`cluster-link-sendbuf-limit`), in bytes; 0 for none.
    pub link_sendbuf_limit: u64,
    /// Time for which a forgotten node cannot rejoin (`cluster-blacklist-ttl`), in seconds.
    pub blacklist_ttl_s: i64,
    /// Whether CPU time and traffic are counted per slot (`cluster-slot-stats-enabled`).
    pub slot_stats: bool,
    /// `cluster-allow-cross-slot`: commands may have keys of several slots if this node has them all.
    pub allow_cross_slot: bool,
    /// Number of finished slot migrations to keep listed (`cluster-slot-migration-log-max-len`).
    pub moves_remembered: usize,
    /// Maximum lag in bytes at which a slot migration pauses writes
    /// (`slot-migration-max-failover-repl-bytes`); 0 for the default, negative for no limit.
    pub move_lag: i64,
    /// Rate limit of slot migration (`cluster-slot-migration-rate-limit`), in bytes per second; 0
    /// for none.
    pub move_rate: u64,
    /// The kind of node address reported to clients (`cluster-preferred-endpoint-type`).
    pub endpoint_type: EndpointType,
    /// Interval between pings to a node (`cluster-ping-interval`), in milliseconds; 0 for half the
    /// node timeout.
    pub ping_interval_ms: i64,
    /// Percentage of nodes included in each gossip message (`cluster-message-gossip-perc`).
    pub gossip_percent: u32,
    /// Addresses of the seed nodes used to join the cluster (`cluster-seeds`), as written.
    pub seeds: Vec<String>,
    /// The addresses and names that this node announces (`cluster-announce-*`).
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
            slot_stats: config.int(const { id("cluster-slot-stats-enabled") }) != 0,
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
