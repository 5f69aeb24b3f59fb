//! The reasons for which a client's long read is stopped: see [`ochre_base::token`].
//!
//! CLIENT KILL stops it at once. A hang-up and a shutdown stop it after [`GRACE_NS`]. A client that has
//! closed only its sending side looks as if it had gone, and it should get the reply to an ordinary read.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::clock::Ticks;
use ochre_base::token::{Stop, Watch, Watched};
use ochre_command::spec::Extent;
use ochre_command::{ReplyError, Result};
use ochre_keyspace::shard::Peer;

use crate::context::Context;
use crate::engine::Engine;
use crate::state::clients::ClientInfo;
use crate::state::registry::Row;

const GRACE_NS: u64 = 1_000_000_000;

/// Maximum length of a glob pattern whose matching cannot be interrupted, in bytes from its first
/// wildcard.
const PATTERN_BYTES_MAX: usize = 512;

/// Limits the length of a glob pattern whose matching cannot be interrupted, as in a commit. A
/// match can cost the pattern's length times the text's.
pub(crate) fn bounded_pattern(pattern: &[u8]) -> Result<&[u8]> {
    let start = &pattern[..pattern.len().saturating_sub(PATTERN_BYTES_MAX)];
    if start.iter().any(|byte| b"*?[".contains(byte)) {
        return Err(ReplyError::fixed("ERR pattern is too long"));
    }
    Ok(pattern)
}

/// Whether a command must be interruptible. Other commands do little work per request byte.
#[inline]
pub(crate) fn may_take_long(row: &Row) -> bool {
    row.spec.extent != Extent::Few
}

/// Makes the client's next command interruptible. Commands from the primary or a file are never
/// interrupted.
pub(crate) fn for_client(cx: &mut Context<'_>) -> Option<Watched> {
    if cx.worker.is_replaying() {
        return None;
    }
    let engine = cx.engine;
    let session = &mut **cx.session;
    let watch = session.watch.get_or_insert_with(|| {
        Arc::new(ClientWatch {
            engine,
            info: Arc::clone(&session.info),
            peer: session.peer.clone(),
        })
    });
    Some(Watched::by(Arc::clone(watch)))
}

#[derive(Debug)]
struct ClientWatch {
    engine: &'static Engine,
    info: Arc<ClientInfo>,
    peer: Option<Arc<dyn Peer>>,
}

impl Watch for ClientWatch {
    fn now_ns(&self) -> Ticks {
        self.engine.host.ticks_ns()
    }

    fn poll(&self, elapsed_ns: u64) -> Option<Stop> {
        if self.info.is_killed.load(Ordering::Acquire) {
            return Some(Stop::Abandoned);
        }
        if elapsed_ns < GRACE_NS {
            return None;
        }
        if self.engine.is_stopping() || self.engine.shutdown.has_begun() {
            return Some(Stop::Shutdown);
        }
        self.peer.as_ref()?.has_hung_up().then_some(Stop::Abandoned)
    }
}
