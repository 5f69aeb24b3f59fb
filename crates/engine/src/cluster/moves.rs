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
//! the received keys.
//!
//! Source of the protocol: behaviour of valkey-server 9.1.2.

use ochre_resp::push_command;

use crate::engine::Engine;
use crate::state::slot_migration::{Move, State, is_end};

/// Failure message of a migration whose other end is silent for `repl-timeout`.
pub const SILENT: &str = "Timed out after too long with no interaction";
/// Failure message of a migration during which either end was flushed.
pub(crate) const FLUSHED: &str = "Data was flushed";

/// Aborts an import whose connection has closed.
pub fn abandon(engine: &'static Engine, import: &Move, now_s: i64) {
    abort(engine, import, "Connection lost to source", now_s);
}

/// Fails an import and schedules the deletion of its keys, unless its slots are being claimed.
pub fn abort(engine: &Engine, import: &Move, why: &str, now_s: i64) {
    let state = import.state();
    if !is_end(state) && state != State::Claiming {
        import.fail(why, now_s);
        engine.host.log(&format!("Slot migration {} failed: {why}", import.name));
        engine.cluster.leaving().extend(import.slots());
    }
}

/// Appends a CLUSTER SYNCSLOTS message. Both source and target use this.
pub fn say(out: &mut Vec<u8>, words: &[&str]) {
    push_command(out, &[&["CLUSTER", "SYNCSLOTS"], words].concat());
}
