//! Atomic slot migration: slots change their owner together with all their keys, as in Valkey 9.
//!
//! ```text
//! source                                    target
//! SYNCSLOTS ESTABLISH, ACK            ->
//! each key as it is now               ->    hidden from clients
//! SYNCSLOTS SNAPSHOT-EOF              ->
//!                                     <-    SYNCSLOTS REQUEST-PAUSE
//! keys that have changed meanwhile    ->
//! no more writes to the slots; the last changes ->
//! SYNCSLOTS PAUSED                    ->
//!                                     <-    SYNCSLOTS REQUEST-FAILOVER
//! SYNCSLOTS FAILOVER-GRANTED          ->    takes the slots, and tells all nodes
//! writes go on, elsewhere
//! ```
//!
//! [`crate::state::slot_migration`] has the state of both ends.
//! [`super::export`] produces the source's stream.
//!
//! The target deletes old keys of the slots before the stream begins. Until the import ends, the
//! imported keys do not expire and are not evicted, because later commands may change them.
//!
//! Failure: any error before the target takes the slots ends the migration, and the target deletes
//! the received keys. The target gives its reason as an error reply. The source gives its own as
//! `SYNCSLOTS CAPA FAILED reason`, which Valkey ignores.
//!
//! Source of the protocol: behaviour of valkey-server 9.1.2.

use ochre_base::clock::SteadySecond;
use ochre_cluster::view::Health;
use ochre_resp::push_command;

use crate::context::Context;
use crate::engine::Engine;
use crate::state::slot_migration::{Move, Side, State, is_end};

/// Failure message of a migration whose other end is silent for `repl-timeout`.
pub const SILENT: &str = "Timed out after too long with no interaction";
/// Failure message of a migration during which either end was flushed.
pub(crate) const FLUSHED: &str = "Data was flushed";
/// Failure message of an import whose node has become a replica.
pub(crate) const DEMOTED: &str = "A failover occurred during slot import";

/// Aborts an import whose connection has closed.
pub fn abandon(engine: &'static Engine, import: &Move, now_s: SteadySecond) {
    let is_demoted = engine.cluster.handle().is_some_and(|handle| handle.view().me().is_replica);
    abort(engine, import, if is_demoted { DEMOTED } else { "Connection lost to source" }, now_s);
}

/// Fails an import and schedules the deletion of its keys, unless its slots are being claimed.
pub fn abort(engine: &Engine, import: &Move, why: &str, now_s: SteadySecond) {
    let state = import.state();
    if !is_end(state) && state != State::Claiming {
        import.fail(why, now_s);
        engine.host.log(&format!("Slot migration {} failed: {why}", import.name));
        engine.cluster.leaving().extend(import.slots());
    }
}

/// The reason why a migration cannot continue with the node at its other end, if any.
pub fn lost_partner(engine: &Engine, job: &Move) -> Option<&'static str> {
    let view = engine.cluster.handle()?.view();
    let (id, why) = match job.side {
        Side::Export => (&job.target, "Connection lost to target: it has failed or was replaced"),
        Side::Import => (&job.source, "Connection lost to source: it has failed or was replaced"),
    };
    let is_well =
        view.node(id).is_some_and(|node| !node.is_replica && node.health != Health::Failed);
    (!is_well).then_some(why)
}

/// Aborts an import, and tells the source the reason. The caller closes the connection afterwards.
pub(crate) fn refuse(cx: &mut Context<'_>, import: &Move, why: &str) {
    abort(cx.engine, import, why, cx.worker.now.steady_ms.second());
    cx.reply().error(format!("ERR {}", why.strip_prefix("ERR ").unwrap_or(why)));
    cx.session.close_after_reply = true;
}

/// Appends a CLUSTER SYNCSLOTS message. Both source and target use this.
pub fn push_syncslots(out: &mut Vec<u8>, words: &[&str]) {
    push_command(out, &[&["CLUSTER", "SYNCSLOTS"], words].concat());
}
