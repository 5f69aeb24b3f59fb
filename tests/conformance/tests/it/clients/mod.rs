//! Connections and their state: the protocol, authentication, TLS, limits, blocking,
//! subscriptions and transactions. Tests with real client libraries also belong here.

mod acl;
mod applications;
mod blocking;
mod budget;
mod client;
mod command;
mod connection;
mod group;
mod java_and_go;
mod large_arguments;
mod libraries;
mod limits;
mod protocol;
mod pubsub;
mod subkey_events;
pub(crate) mod tls;
mod tracking;
mod transactions;
