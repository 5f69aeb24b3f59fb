//! The source side of atomic slot migration. [`ochre_engine::cluster::moves`] describes the
//! protocol.
//!
//! Each migration has one thread, which connects to the target's client port and sends a heartbeat
//! every second. It aborts on cancellation, on any error, or when the target is silent for
//! `repl-timeout`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ochre_engine::cluster::moves::{Exporter, Move, say};
use ochre_engine::engine::Engine;
use ochre_resp::parse::Value;

use super::node::NodeClient;
use crate::clock::Clock;
use crate::tls::Tls;
use crate::{instance, log};

/// Default lag threshold, in bytes, for pausing writes before the hand-over.
const LAG: usize = 64 << 10;
/// Maximum catch-up rounds before writes are paused regardless of lag.
const ROUNDS: usize = 100;

/// Spawns the thread for one migration.
pub(crate) fn start(
    engine: &'static Engine,
    tls: &'static Tls,
    clock: &'static Clock,
    job: Arc<Move>,
) -> io::Result<()> {
    instance::spawn("slot-export", move || {
        let result = Export::begin(engine, tls, clock, &job).and_then(Export::carry_out);
        let now_s = clock.now().unix_ms / 1000;
        match result {
            Ok(()) => {
                job.set("success", now_s);
                log::notice(&format!("Slot migration {} succeeded", job.name));
            }
            Err(why) => {
                job.fail(&why, now_s);
                log::warning(&format!("Slot migration {} failed: {why}", job.name));
            }
        }
    })
}

struct Export {
    engine: &'static Engine,
    clock: &'static Clock,
    job: Arc<Move>,
    exporter: Exporter,
    target: NodeClient,
    /// Time of the last heartbeat, in Unix milliseconds.
    told_ms: i64,
}

impl Export {
    /// Connects, and makes the target ready.
    fn begin(
        engine: &'static Engine,
        tls: &'static Tls,
        clock: &'static Clock,
        job: &Arc<Move>,
    ) -> Result<Self, String> {
        let mut export = Self {
            engine,
            clock,
            job: Arc::clone(job),
            exporter: Exporter::new(engine, Arc::clone(job)),
            target: NodeClient::connect(engine, tls, &job.target)?,
            told_ms: 0,
        };
        export.set("sending-establish-command");
        let ranges: Vec<String> =
            job.ranges.iter().flat_map(|(first, last)| [first, last]).map(u16::to_string).collect();
        let mut words = vec![
            "ESTABLISH",
            "SOURCE",
            job.source.as_str(),
            "NAME",
            job.name.as_str(),
            "SLOTSRANGE",
        ];
        words.extend(ranges.iter().map(String::as_str));
        let mut out = Vec::new();
        say(&mut out, &words);
        export.target.ask(&out, export.patience())?;
        export.say("ACK")?;
        Ok(export)
    }

    fn now_ms(&self) -> i64 {
        self.clock.now().unix_ms
    }

    fn set(&self, state: &'static str) {
        self.job.set(state, self.now_ms() / 1000);
    }

    fn send(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.target.send(bytes, self.patience())
    }

    fn say(&mut self, word: &str) -> Result<(), String> {
        let mut out = Vec::new();
        say(&mut out, &[word]);
        self.told_ms = self.now_ms();
        self.send(&out)
    }

    fn timeout_ms(&self) -> i64 {
        self.engine.live().0.settings.repl_timeout_ms.max(1000)
    }

    /// Timeout for sending to the target or awaiting its reply.
    fn patience(&self) -> Duration {
        Duration::from_millis(self.timeout_ms().unsigned_abs())
    }

    /// Waits briefly for the target's next message.
    fn hear(&mut self) -> Result<Option<Value>, String> {
        let said = self.target.hear()?;
        if said.is_some() {
            self.job.hear(self.now_ms() / 1000);
        }
        Ok(said)
    }

    /// Checks for abort conditions and sends a heartbeat if one is due.
    fn look(&mut self) -> Result<(), String> {
        if self.job.is_cancelled() {
            return Err("Cancelled by an administrator".into());
        }
        if self.engine.stopping.load(std::sync::atomic::Ordering::Relaxed) {
            return Err("The server is shutting down".into());
        }
        let now_ms = self.now_ms();
        if now_ms - self.job.heard_s() * 1000 > self.timeout_ms() {
            return Err("No response from the target within repl-timeout".into());
        }
        if now_ms - self.told_ms >= 1000 {
            self.say("ACK")?;
        }
        let view = self.engine.cluster.handle().ok_or("Cluster mode is disabled")?.view();
        match self.job.slots().all(|slot| view.is_mine(slot)) {
            true => Ok(()),
            false => Err("This node no longer owns the slots".into()),
        }
    }

    /// Waits for the target to send `word`, calling `meanwhile` between polls.
    fn await_word(
        &mut self,
        word: &str,
        mut meanwhile: impl FnMut(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        loop {
            self.look()?;
            meanwhile(self)?;
            let Some(said) = self.hear()? else { continue };
            if let Value::Error(text) = &said {
                return Err(format!(
                    "The target rejected the migration: {}",
                    String::from_utf8_lossy(text)
                ));
            }
            let last = said.items().and_then(<[Value]>::last).and_then(Value::bytes);
            if last.is_some_and(|last| last.eq_ignore_ascii_case(word.as_bytes())) {
                return Ok(());
            }
        }
    }

    /// Sends pending changes and returns their size in bytes.
    fn send_changes(&mut self) -> Result<usize, String> {
        let changes = self.exporter.changes(self.clock.now())?;
        if !changes.is_empty() {
            self.send(&changes)?;
        }
        Ok(changes.len())
    }

    fn carry_out(mut self) -> Result<(), String> {
        self.set("snapshotting");
        while let Some(bytes) = self.exporter.next(self.clock.now()) {
            self.send(&bytes)?;
            self.look()?;
        }
        self.set("replicating");
        self.say("SNAPSHOT-EOF")?;
        self.await_word("REQUEST-PAUSE", |export| export.send_changes().map(drop))?;
        let lag = match self.engine.live().0.settings.cluster.move_lag {
            0 => LAG,
            lag => usize::try_from(lag).unwrap_or(usize::MAX),
        };
        for _ in 0..ROUNDS {
            self.look()?;
            if self.send_changes()? <= lag {
                break;
            }
        }
        self.set("waiting-to-pause");
        let (engine, job) = (self.engine, Arc::clone(&self.job));
        engine.hold_slots(job.slots());
        let result = self.hand_over();
        engine.release_slots(job.slots());
        result
    }

    /// Completes the migration while writes to the slots are paused.
    fn hand_over(&mut self) -> Result<(), String> {
        let patience_ms = 2 * self.engine.live().0.settings.cluster.manual_failover_timeout_ms;
        let until_ms = self.now_ms() + patience_ms;
        self.send_changes()?;
        self.set("failover-paused");
        self.say("PAUSED")?;
        self.await_word("REQUEST-FAILOVER", |export| match export.now_ms() > until_ms {
            true => Err("Timed out waiting for the target to request the slots".into()),
            false => Ok(()),
        })?;
        self.set("failover-granted");
        self.say("FAILOVER-GRANTED")?;
        let handle = self.engine.cluster.handle().ok_or("Cluster mode is disabled")?;
        let (job, target) = (Arc::clone(&self.job), self.job.target);
        while self.now_ms() <= until_ms {
            let view = handle.view();
            if job.slots().all(|slot| view.owner(slot).is_some_and(|owner| owner.id == target)) {
                return Ok(());
            }
            // Only the target's slot claim matters now, even if it closes the connection.
            drop(self.hear());
            std::thread::sleep(Duration::from_millis(1));
        }
        Err("Timed out waiting for the target to confirm that it owns the slots. Writes may be \
             lost if it has taken them"
            .into())
    }
}

#[cfg(test)]
mod tests {
    use ochre_base::slot::slot_of;

    use crate::persist::load::tests::{run, server};

    /// Only writes to the slots that change their owner wait, and scripts, which may write anywhere.
    #[test]
    fn a_hand_over_holds_back_writes_to_its_slots() {
        let engine = server();
        let slots = [slot_of(b"moves"), slot_of(b"too")];
        engine.hold_slots(slots.into_iter());
        for line in ["SET moves 1", "MSET stays 1 too 1", "FLUSHALL", "EVAL return(1) 0"] {
            assert_eq!(run(engine, line), "", "{line}");
        }
        for line in ["SET stays 1", "GET moves", "EVAL_RO return(1) 0"] {
            assert_ne!(run(engine, line), "", "{line}");
        }
        engine.release_slots(slots.into_iter());
        assert_eq!(run(engine, "SET moves 1"), "+OK\r\n");
    }
}
