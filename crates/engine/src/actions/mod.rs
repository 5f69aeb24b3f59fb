//! Operations on the shared state and on sessions that do not run a command.

pub mod acl;
pub mod backlog;
pub(crate) mod client_filter;
pub(crate) mod digest;
pub mod elector;
pub mod events;
pub mod failover;
pub mod group;
pub mod history;
pub(crate) mod hotkeys;
pub mod inbox;
pub(crate) mod leave;
pub mod membership;
pub mod monitor;
pub(crate) mod output_limit;
pub mod primary_port;
pub mod pubsub;
pub mod replication;
pub mod restart;
mod sentinel_port;
pub mod shutdown;
pub mod slowlog;
mod statistics;
pub mod survey;
pub mod tracking;
pub(crate) mod transaction;
