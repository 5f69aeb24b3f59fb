//! The rules for one command within a transaction or a script, when memory is short.

use ochre_base::token::{self, Phase};
use ochre_command::copies::Need;
use ochre_command::spec::Flags;

use crate::engine::Engine;
use crate::request::room;
use crate::state::clients::ClientInfo;
use crate::state::registry::{Row, Run};
use crate::worker::Worker;

/// The reason why a transaction or script has stopped after a write, for its reply and for the log.
pub(crate) const HALFWAY: &str =
    "needs more memory than the server has left beside the data. Its earlier writes stay";

/// One command of a transaction or script, while it runs.
pub(crate) struct Part {
    /// The number of changes before it.
    dirty: u64,
}

impl Part {
    #[inline]
    pub(crate) fn begin(worker: &mut Worker) -> Self {
        token::forget_denial();
        worker.work.effects.begin_command();
        Self { dirty: worker.work.counts.dirty }
    }

    /// Returns whether the command was refused memory. Otherwise records its effect.
    #[inline]
    pub(crate) fn end(self, worker: &Worker, row: &Row, has_failed: impl FnOnce() -> bool) -> bool {
        if token::was_denied() && has_failed() {
            return true;
        }

        // Only data commands count all of their changes.
        let has_changed = worker.work.counts.dirty != self.dirty || matches!(row.run, Run::Server);
        if row.spec.flags.contains(Flags::WRITE) && has_changed {
            token::advance(Phase::Written);
        } else if row.spec.flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE) {
            token::advance(Phase::Running);
        }
        false
    }
}

/// Whether there is room for the copies that a command makes of its arguments.
#[inline]
pub(crate) fn covers(engine: &Engine, need: Need) -> bool {
    let bytes = room::own_bytes(engine, need);
    bytes == 0 || token::is_covered(bytes)
}

/// Logs that a client's transaction or script, named by `what`, has stopped halfway.
#[cold]
pub(crate) fn log_halfway(engine: &Engine, client: &ClientInfo, what: &str) {
    engine.host.log(&format!(
        "Client id={} addr={}: its {what} has stopped halfway, because it {HALFWAY}.",
        client.id, client.addr
    ));
}
