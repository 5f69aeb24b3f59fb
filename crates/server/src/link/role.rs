//! The role in which a server starts.

use ochre_config::{Value, table};
use ochre_engine::engine::Engine;
use ochre_engine::state::primary_link::Primary;

/// Sets the configured primary at startup, before data is loaded.
pub(crate) fn take_primary(engine: &'static Engine) {
    let configured = {
        let config = engine.config.lock();
        config.value(const { table::id("replicaof") }).clone()
    };
    if let Value::HostPort(Some((host, port))) = configured {
        let host = String::from_utf8_lossy(&host).into_owned();
        engine.primary_link.follow(Primary { host, port });
    } else if !engine.settings().group_peers.is_empty() {
        engine.primary_link.follow(Primary::unknown());
    }

    // A cluster replica must load its file as a replica, or it needs a full synchronization.
    let view = engine.cluster.handle().map(|handle| handle.view());
    if let Some(node) = view.as_ref().and_then(|view| view.my_primary()) {
        let port = if engine.settings().tls.replication { node.tls_port } else { node.port };
        if !node.ip.is_empty() && port != 0 {
            engine.primary_link.follow(Primary { host: node.ip.clone(), port });
        }
    }
}
