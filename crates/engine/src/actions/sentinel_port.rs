//! The effect of `sentinel-port` on the clients of the data. `server/sentinel_port` has the port itself.
//!
//! Many clients of Sentinel ask for the primary only when they connect. A sentinel therefore closes the
//! clients of a server that it demotes, and with that port the node does so itself.

use crate::engine::Engine;
use crate::state::clients::{
    FLAG_DISMISSED, FLAG_GROUP_LINK, FLAG_PRIMARY, FLAG_PRIMARY_PORT, FLAG_REPLICA,
};

/// The links between nodes, and the clients of `primary-port`, which has rules of its own.
const SPARED: [u32; 4] = [FLAG_GROUP_LINK, FLAG_PRIMARY, FLAG_REPLICA, FLAG_PRIMARY_PORT];

/// Marks the ordinary clients of a primary that is demoted for good. They run no further command, and their
/// event loops close them after their replies. The caller wakes the loops.
pub(super) fn dismiss_clients(engine: &Engine) {
    if engine.settings().sentinel_port == 0 {
        return;
    }

    for info in engine.clients.all() {
        if !SPARED.iter().any(|flag| info.has_flag(*flag)) {
            info.set_flag(FLAG_DISMISSED, true);
        }
    }
}
