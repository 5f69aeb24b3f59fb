//! Clusters of Ochre, of redis-server 7.0.15 and of both: R7.
//!
//! - [`nodes`]: how nodes are started and joined; [`router`]: a client that follows redirections;
//! - [`manager`]: `redis-cli --cluster`; [`routing`]: which node runs a command;
//! - [`own`]: what Redis and Valkey lack; [`replicas`]: failovers while slots or replicas move;
//! - [`mixed`]: both kinds in one cluster; [`load`]: slots that move and nodes that fail while clients write.

pub(crate) mod atomic;
mod bad_day;
mod clients;
mod faults;
mod import;
mod interrupted;
mod load;
mod manager;
mod mixed;
pub(crate) mod nodes;
mod observers;
mod own;
mod replicas;
mod restored;
mod router;
mod routing;
mod scan;
mod search;
mod upgrade;
