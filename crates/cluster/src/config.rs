//! The configuration of the cluster state machine. All settings may change at run time.

use ochre_base::clock::Millis;
use ochre_base::compat::Compat;

/// Address form reported to clients (`cluster-preferred-endpoint-type`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Endpoint {
    /// The IP address.
    #[default]
    Ip,
    /// The host name; `?` for a node without one.
    Hostname,
    /// No address: clients use the address that they connected to.
    Unknown,
}

/// Addresses and names that this node announces (`cluster-announce-*`). Empty strings and zeros
/// mean unset.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Announced {
    /// Address for the bus and, unless another is announced, for clients.
    pub ip: String,
    /// Client port without TLS.
    pub port: u16,
    /// Client port with TLS.
    pub tls_port: u16,
    /// Port of the bus.
    pub bus_port: u16,
    /// Host name for clients.
    pub hostname: String,
    /// Name for logs (`cluster-announce-human-nodename`).
    pub nodename: String,
    /// Address for clients that connect by IPv4.
    pub client_ipv4: String,
    /// Address for clients that connect by IPv6.
    pub client_ipv6: String,
    /// Plaintext port announced to clients, if it differs from the server's port.
    pub client_port: u16,
    /// TLS port announced to clients, if it differs from the server's TLS port.
    pub client_tls_port: u16,
    /// Availability zone.
    pub zone: String,
}

/// The cluster directives. Times are milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Client port without TLS; 0 if there is none.
    pub port: u16,
    /// Client port with TLS; 0 if there is none.
    pub tls_port: u16,
    /// Port on which the bus listens.
    pub bus_port: u16,
    /// Whether the bus uses TLS (`tls-cluster`).
    pub has_tls: bool,
    /// Whether replicas connect to their primary with TLS (`tls-replication`).
    pub replicates_with_tls: bool,
    /// The server whose replies are imitated where Redis and Valkey differ (`compat`).
    pub compat: Compat,
    /// The addresses and names that this node announces (`cluster-announce-*`).
    pub announced: Announced,
    /// `cluster-seeds`: hosts and bus ports that an isolated node probes to find the cluster.
    pub seeds: Vec<(String, u16)>,
    /// Silence after which a node is suspected (`cluster-node-timeout`).
    pub node_timeout: Millis,
    /// `cluster-replica-validity-factor`; 0 allows a failover however old the replica's data is.
    pub validity_factor: u32,
    /// Interval of a primary's PINGs to its replicas (`repl-ping-replica-period`).
    pub replica_ping_period: Millis,
    /// This replica never takes over automatically (`cluster-replica-no-failover`).
    pub no_failover: bool,
    /// Replicas that a primary keeps when one migrates away (`cluster-migration-barrier`).
    pub migration_barrier: u32,
    /// Whether this node may move to another shard by itself (`cluster-allow-replica-migration`).
    pub allow_replica_migration: bool,
    /// `min-sync-replicas` is above 0.
    pub is_synchronous: bool,
    /// The cluster is down while any slot is not served (`cluster-require-full-coverage`).
    pub require_full_coverage: bool,
    /// Time limit of CLUSTER FAILOVER (`cluster-manual-failover-timeout`).
    pub manual_failover_timeout: Millis,
    /// `cluster-link-sendbuf-limit`, in bytes; 0 for no limit.
    pub link_sendbuf_limit: u64,
    /// `cluster-blacklist-ttl`, here in milliseconds.
    pub blacklist_ttl: Millis,
    /// Address form reported to clients (`cluster-preferred-endpoint-type`).
    pub preferred_endpoint: Endpoint,
    /// `cluster-message-gossip-perc`: 1 to 100.
    pub gossip_percent: u32,
    /// `cluster-ping-interval`; 0: half the node timeout.
    pub ping_interval: Millis,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            port: 6379,
            tls_port: 0,
            bus_port: 16_379,
            has_tls: false,
            replicates_with_tls: false,
            compat: Compat::Redis70,
            announced: Announced::default(),
            seeds: Vec::new(),
            node_timeout: 15_000,
            validity_factor: 10,
            replica_ping_period: 10_000,
            no_failover: false,
            migration_barrier: 1,
            allow_replica_migration: true,
            is_synchronous: false,
            require_full_coverage: true,
            manual_failover_timeout: 5000,
            link_sendbuf_limit: 0,
            blacklist_ttl: 60_000,
            preferred_endpoint: Endpoint::Ip,
            gossip_percent: 10,
            ping_interval: 0,
        }
    }
}
