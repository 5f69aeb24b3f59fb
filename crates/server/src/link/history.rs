//! Restores the replication ID and offset from an RDB file, to avoid a full resync after a restart.
//!
//! The file records the replication ID, offset and selected database at its snapshot cut. A replica
//! resumes from there. A primary takes a new ID and keeps the old one as valid up to that offset,
//! so its replicas can resync partially. They first get the deletions of the keys that loading has
//! found expired. If those do not fit the backlog, they need a full resync.

use std::path::Path;

use ochre_config::{Value, table};
use ochre_disk::File;
use ochre_engine::engine::Engine;
use ochre_engine::state::primary_link::Primary;

use crate::persist::load::{Expired, Origin};
use crate::process::log;

/// Sets the configured primary at startup, before data is loaded.
pub(crate) fn take_primary(engine: &'static Engine) {
    let configured = {
        let config = engine.config.lock();
        config.value(const { table::id("replicaof") }).clone()
    };
    if let Value::HostPort(Some((host, port))) = configured {
        let host = String::from_utf8_lossy(&host).into_owned();
        engine.primary_link.follow(Primary { host, port });
    }
    // A cluster replica must load its file as a replica, or it needs a full synchronization.
    let view = engine.cluster.handle().map(|handle| handle.view());
    if let Some(node) = view.as_ref().and_then(|view| view.my_primary()) {
        let port =
            if engine.runtime().0.settings.tls.replication { node.tls_port } else { node.port };
        if !node.ip.is_empty() && port != 0 {
            engine.primary_link.follow(Primary { host: node.ip.clone(), port });
        }
    }
}

/// The replication ID and offset of a snapshot, if it exists and names them.
pub(crate) fn of_file(path: &Path) -> Option<(String, u64)> {
    let origin = Origin::read(File::open(path).ok()?);
    origin.id.zip(origin.offset)
}

/// Adopts a file's replication ID and offset at startup, after loading and before any write.
pub(crate) fn take_up(engine: &'static Engine, path: &Path, expired: Expired) {
    let Ok(file) = File::open(path) else { return };
    let Origin { id: Some(id), offset: Some(offset), db, .. } = Origin::read(file) else { return };
    let _all = engine.shards.lock_all();
    if engine.primary_link.is_on() {
        engine.log.restart_at(offset, Some(db));
        engine.replicas.join_history(id);
        // The link thread feeds the log from the primary; nothing is written before that.
        engine.log.follow();
        log::notice(&format!(
            "Loaded replication state from the RDB: a partial resync can start at offset {offset}"
        ));
    } else if let Some(deletions) = expired.deletions(&engine.log) {
        engine.log.restart_at(offset, None);
        engine.log.turn_on();
        engine.replicas.descend_from(id, offset);
        if !deletions.is_empty() {
            engine.log.append(&deletions);
        }
    }
}
