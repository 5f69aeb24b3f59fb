//! Primaries and replicas: synchronization, the replication stream, role changes and failing links.
//!
//! Automatic failovers are in `sentinel` and `cluster`.

mod back_pressure;
mod diskless;
pub(crate) mod false_primary;
pub(crate) mod group;
mod lacking;
mod link_cuts;
mod parallel;
mod pressure;
mod primary;
mod primary_port;
mod propagation;
pub(crate) mod relay;
pub(crate) mod replay;
pub(crate) mod replica;
mod restart;
mod roles;
pub(crate) mod sentinel_port;
mod shutdown;
mod stalls;
mod tls_links;
