//! Derives the cluster state machine's configuration from the server settings.

use ochre_cluster::config::{Announced, Config, Endpoint};
use ochre_config::Settings;
use ochre_config::snapshot::EndpointType;

use crate::process::log;

/// Distance of the bus port from the client port, unless `cluster-port` is set.
const BUS_OFFSET: u16 = 10_000;

/// The cluster bus port; `None` if adding the offset to the client port overflows.
pub(super) fn bus_port(settings: &Settings) -> Option<u16> {
    let has_tls = settings.tls.cluster;
    let port = if has_tls { settings.tls.port } else { settings.port };
    match settings.cluster.port {
        0 => port.checked_add(BUS_OFFSET),
        port => Some(port),
    }
}

/// Parses one `cluster-seeds` item into host and bus port. A malformed item is logged and skipped.
fn seed(word: &String) -> Option<(String, u16)> {
    let parts = word.rsplit_once(':').and_then(|(host, port)| {
        let host = host.trim_matches(['[', ']']);
        Some((host.to_owned(), port.parse().ok()?))
    });
    if parts.is_none() {
        log::warning(&format!("Ignoring '{word}' in cluster-seeds: expected host:port"));
    }
    parts
}

/// Converts the settings to the state machine's configuration.
pub(super) fn config(settings: &Settings, bus_port: u16) -> Config {
    let cluster = &settings.cluster;
    let announced = &settings.cluster.announced;
    Config {
        port: settings.port,
        tls_port: settings.tls.port,
        bus_port,
        has_tls: settings.tls.cluster,
        replicates_with_tls: settings.tls.replication,
        compat: settings.compat,
        announced: Announced {
            ip: announced.ip.clone(),
            port: announced.port,
            tls_port: announced.tls_port,
            bus_port: announced.bus_port,
            hostname: announced.hostname.clone(),
            nodename: announced.nodename.clone(),
            client_ipv4: announced.client_ipv4.clone(),
            client_ipv6: announced.client_ipv6.clone(),
            client_port: announced.client_port,
            client_tls_port: announced.client_tls_port,
            zone: settings.availability_zone.clone(),
        },
        seeds: cluster.seeds.iter().filter_map(seed).collect(),
        node_timeout: cluster.node_timeout_ms,
        // In a synchronous group, a new primary copies the data that it lacks.
        validity_factor: if settings.sync_replicas > 0 { 0 } else { cluster.validity_factor },
        replica_ping_period: settings.replica_ping_ms,
        no_failover: cluster.no_failover,
        migration_barrier: cluster.migration_barrier,
        allow_replica_migration: cluster.allow_replica_migration && settings.sync_replicas == 0,
        is_synchronous: settings.sync_replicas > 0,
        require_full_coverage: cluster.require_full_coverage,
        manual_failover_timeout: cluster.manual_failover_timeout_ms,
        link_sendbuf_limit: cluster.link_sendbuf_limit,
        blacklist_ttl: cluster.blacklist_ttl_s * 1000,
        preferred_endpoint: match cluster.endpoint_type {
            EndpointType::Ip => Endpoint::Ip,
            EndpointType::Hostname => Endpoint::Hostname,
            EndpointType::Unknown => Endpoint::Unknown,
        },
        gossip_percent: cluster.gossip_percent,
        ping_interval: cluster.ping_interval_ms,
    }
}
