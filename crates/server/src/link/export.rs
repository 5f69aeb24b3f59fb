//! The source side of atomic slot migration. [`ochre_engine::cluster::moves`] describes the
//! protocol.
//!
//! Each migration has one thread, which connects to the target's client port and sends a heartbeat
//! every second. It aborts on cancellation, on any error, or when the target is silent for
//! `repl-timeout`. That thread may block on a stopped target. So a second one watches for a
//! cancellation or a failure of the target, and shuts the socket down.

use std::io;
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ochre_base::clock::MonoTime;
use ochre_cluster::View;
use ochre_command::ReplyError;
use ochre_engine::cluster::export::{Batch, Exporter};
use ochre_engine::cluster::moves::{lost_partner, push_syncslots};
use ochre_engine::cluster::slot_membership;
use ochre_engine::engine::Engine;
use ochre_engine::state::clients::{ClientInfo, FLAG_SLOT_EXPORT};
use ochre_engine::state::slot_migration::{CANCELLED, Move, Parties, State};
use ochre_os::channel::{Receiver, RecvTimeoutError, channel};
use ochre_os::thread;
use ochre_replication::group::Party;
use ochre_resp::parse::Value;

use super::node::{NodeClient, NodeError};
use super::pseudo_client::pseudo_client;
use crate::process::clock::Clock;
use crate::process::{instance, log, reason};
use crate::sockets::tls::Tls;

/// Default lag threshold, in bytes, for pausing writes before the hand-over.
const LAG: usize = 64 << 10;
/// Number of catch-up rounds that fail to shrink before the export proceeds anyway.
const STALLED_ROUNDS: usize = 3;
/// Maximum wait for a message from the target before sending more changes.
const POLL: Duration = Duration::from_millis(2);
/// Interval at which the monitoring thread checks the migration.
const MONITOR_INTERVAL: Duration = Duration::from_millis(200);
/// Polling interval while waiting for the target to claim the slots.
const CLAIM_POLL: Duration = Duration::from_micros(200);

/// The reason that a slot migration has failed at its source.
#[derive(Debug, thiserror::Error)]
enum ExportError {
    #[error("{}", reason(.0))]
    Io(#[from] io::Error),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("Connection lost to target: it has rejected the migration: {0}")]
    Rejected(ReplyError),
    #[error("Connection lost to target: closed by CLIENT KILL")]
    Killed,
    /// The cluster bus reports that the target has failed or was replaced.
    #[error("{0}")]
    TargetFailed(&'static str),
    /// The exporter can no longer follow the changes of the slots.
    #[error("{0}")]
    Source(ochre_engine::cluster::export::SourceError),
    #[error("{CANCELLED}")]
    Cancelled,
    #[error("The server is shutting down")]
    ShuttingDown,
    #[error("Slots are no longer owned by myself")]
    NotOwner,
    #[error("Unpaused before migration completed: the target did not ask for the slots")]
    NotRequested,
    #[error(
        "Unpaused before migration completed: writes may be lost if the target has claimed the \
         slots"
    )]
    NotClaimed,
    /// This node's synchronous group cannot begin the move.
    #[error("{0}")]
    Group(ReplyError),
    #[error("The two groups will settle the owner of the slots when both have a majority")]
    NotSettled,
}

impl ExportError {
    /// Whether the connection counts as lost, so that the reason is not sent to the target.
    fn is_connection_lost(&self) -> bool {
        matches!(
            self,
            Self::Node(NodeError::Closed | NodeError::Lost(_))
                | Self::Rejected(_)
                | Self::Killed
                | Self::TargetFailed(_)
        )
    }
}

/// Spawns the thread for one migration.
pub(crate) fn start(
    engine: &'static Engine,
    tls: &'static Tls,
    clock: &'static Clock,
    job: Arc<Move>,
) -> io::Result<()> {
    instance::spawn("slot-export", move || {
        while !engine.cluster.reserve(&job) {
            thread::sleep(POLL);
        }

        log::notice(&format!(
            "Slot migration {} has started: exporting to node {}",
            job.name, job.target
        ));
        let result = Export::connect(engine, tls, clock, &job).and_then(Export::run);
        engine.cluster.unreserve(&job);

        let now_s = clock.now().steady_ms.second();
        match result {
            Ok(()) => {
                job.set(State::Success, now_s);
                log::notice(&format!("Slot migration {} succeeded", job.name));
            }
            Err(why) => {
                job.fail(&why.to_string(), now_s);
                log::warning(&format!("Slot migration {} failed: {why}", job.name));
            }
        }
    })
}

/// Shuts the socket down if a migration is cancelled or its target has failed, and the export's thread
/// does not notice within [`MONITOR_INTERVAL`].
fn watch(engine: &Engine, job: &Move, cut: impl FnOnce(), has_ended: &Receiver<()>) {
    let mut is_due = false;
    while has_ended.recv_timeout(MONITOR_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        if is_due {
            return cut();
        }
        is_due = job.is_over() || lost_partner(engine, job).is_some();
    }
}

struct Export {
    engine: &'static Engine,
    clock: &'static Clock,
    job: Arc<Move>,
    exporter: Exporter,
    target: NodeClient,
    /// The connection's entry in CLIENT LIST.
    info: Arc<ClientInfo>,
    /// Time of the last keepalive message, by [`Export::now_ms`].
    last_sent_ms: MonoTime,
    /// Time of the target's last message, by [`Export::now_ms`].
    heard_ms: MonoTime,
    /// The target's last request.
    request: Vec<u8>,
    /// Version of the last view in which this node owned all of the slots.
    owned_in: u64,
}

impl Drop for Export {
    fn drop(&mut self) {
        self.engine.clients.remove(self.info.id);
    }
}

impl Export {
    /// Connects to the target.
    fn connect(
        engine: &'static Engine,
        tls: &'static Tls,
        clock: &'static Clock,
        job: &Arc<Move>,
    ) -> Result<Self, ExportError> {
        engine.cluster.announce_export(job);
        let target = NodeClient::connect(engine, tls, &job.target)?;
        let info =
            Arc::new(pseudo_client(engine, target.client.stream(), clock.now().steady_ms.second()));
        info.set_flag(FLAG_SLOT_EXPORT, true);
        engine.clients.add(Arc::clone(&info), usize::MAX);
        Ok(Self {
            engine,
            clock,
            job: Arc::clone(job),
            exporter: Exporter::new(engine, Arc::clone(job)),
            target,
            info,
            last_sent_ms: MonoTime::ZERO,
            heard_ms: MonoTime::ZERO,
            request: Vec::new(),
            owned_in: 0,
        })
    }

    /// Runs the migration. On a failure, exchanges the reason with the target if that is possible.
    fn run(mut self) -> Result<(), ExportError> {
        let engine = self.engine;
        let job = Arc::clone(&self.job);
        // The watching thread ends when this sender is dropped.
        let (_running, has_ended) = channel();
        let socket = self.target.client.stream().socket().try_clone()?;
        // The socket may be closed already.
        let cut = move || drop(socket.shutdown(Shutdown::Both));
        instance::spawn("slot-watch", move || watch(engine, &job, cut, &has_ended))?;

        let Err(error) = self.establish().and_then(|()| self.execute()) else { return Ok(()) };
        if error.is_connection_lost() {
            // The target's error may still be in the socket.
            if let Err(rejection @ ExportError::Rejected(_)) = self.read_control() {
                return Err(rejection);
            }
            return Err(lost_partner(engine, &self.job).map_or(error, ExportError::TargetFailed));
        }
        // After a grant the target may own the slots already.
        if self.job.state() != State::Granted {
            let mut out = Vec::new();
            push_syncslots(&mut out, &["CAPA", "FAILED", &error.to_string()]);
            // The end of the connection tells the target, too.
            drop(self.target.send(&out, MONITOR_INTERVAL));
        }
        Err(error)
    }

    /// Establishes the import at the target.
    fn establish(&mut self) -> Result<(), ExportError> {
        let job = Arc::clone(&self.job);
        self.set(State::Establishing);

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

        let own = slot_membership::party(self.engine, &job).map_err(ExportError::Group)?;
        let own_text = own.map(|own| own.to_string());
        words.extend(own_text.iter().flat_map(|text| ["GROUP", text]));

        let mut out = Vec::new();
        push_syncslots(&mut out, &words);
        let reply = self.target.ask(&out, self.timeout())?;
        let partner = reply.bytes().and_then(|text| Party::parse(str::from_utf8(text).ok()?));
        if let Some((own, partner)) = own.zip(partner) {
            job.parties.get_or_init(|| Parties { own, partner });
        }

        self.heard_ms = self.now_ms();
        self.send_control("ACK")
    }

    /// The monotonic clock, in milliseconds.
    fn now_ms(&self) -> MonoTime {
        self.clock.now().mono_ms()
    }

    fn set(&self, state: State) {
        self.job.set(state, self.clock.now().steady_ms.second());
    }

    fn send(&mut self, bytes: &[u8]) -> Result<(), ExportError> {
        self.job.count_sent(0, bytes.len());
        Ok(self.target.send(bytes, self.timeout())?)
    }

    /// Sends a batch, and returns its size in bytes.
    fn send_batch(&mut self, batch: &Batch) -> Result<usize, ExportError> {
        batch.commands.parts().map(|part| self.send(part).map(|()| part.len())).sum()
    }

    /// Sends the next queued keys, and returns their size in bytes; `None` if there are none.
    fn send_keys(&mut self) -> Result<Option<usize>, ExportError> {
        let batch = self.exporter.next(self.clock.now()).map_err(ExportError::Source)?;
        if batch.is_some() && self.exporter.batch_keys == 0 {
            // A large key waits for memory.
            thread::sleep(POLL);
        }
        batch.map(|batch| self.send_batch(&batch)).transpose()
    }

    fn send_control(&mut self, word: &str) -> Result<(), ExportError> {
        let mut out = Vec::new();
        push_syncslots(&mut out, &[word]);
        self.last_sent_ms = self.now_ms();
        self.send(&out)
    }

    fn timeout_ms(&self) -> i64 {
        self.engine.settings().repl_timeout_ms.max(1000)
    }

    /// Timeout for sending to the target or awaiting its reply.
    fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms().unsigned_abs())
    }

    fn view(&self) -> Result<Arc<View>, ExportError> {
        Ok(self.engine.cluster.handle().ok_or(NodeError::NoCluster)?.view())
    }

    /// Reads the target's messages until a request arrives or the target is silent for [`POLL`].
    fn read_control(&mut self) -> Result<(), ExportError> {
        while let Some(message) = self.target.receive(POLL)? {
            self.heard_ms = self.now_ms();
            self.job.hear(self.clock.now().steady_ms.second());
            if let Value::Error(text) = &message {
                return Err(ExportError::Rejected(ReplyError::new(String::from_utf8_lossy(text))));
            }
            let word = message.items().and_then(<[Value]>::last).and_then(Value::bytes);
            if let Some(word) = word.filter(|word| !word.eq_ignore_ascii_case(b"ACK")) {
                self.request = word.to_ascii_uppercase();
                break;
            }
        }
        Ok(())
    }

    /// Exchanges ACKs with the target once a second.
    fn keep_alive(&mut self) -> Result<(), ExportError> {
        if self.now_ms() - self.last_sent_ms < 1000 {
            return Ok(());
        }
        self.send_control("ACK")?;
        self.read_control()?;
        if self.now_ms() - self.heard_ms > self.timeout_ms() {
            Err(NodeError::Silent.into())
        } else {
            Ok(())
        }
    }

    /// Returns an error if the export must be aborted.
    fn check(&mut self) -> Result<(), ExportError> {
        if self.job.is_over() {
            return Err(ExportError::Cancelled);
        }
        if self.info.is_killed.load(Ordering::Relaxed) {
            return Err(ExportError::Killed);
        }
        if self.engine.is_stopping() {
            return Err(ExportError::ShuttingDown);
        }
        let view = self.view()?;
        if view.version != self.owned_in && !self.job.slots().all(|slot| view.is_mine(slot)) {
            return Err(ExportError::NotOwner);
        }
        if view.version != self.owned_in
            && let Some(why) = lost_partner(self.engine, &self.job)
        {
            return Err(ExportError::TargetFailed(why));
        }
        self.owned_in = view.version;
        self.keep_alive()
    }

    /// Sends the new commands of large keys, and returns their size in bytes.
    fn send_logged(&mut self) -> Result<usize, ExportError> {
        self.check()?;
        let commands = self.exporter.logged().map_err(ExportError::Source)?;
        self.send_batch(&commands)
    }

    /// Sends each key once, no faster than `cluster-slot-migration-rate-limit` and `rdb-key-save-delay`.
    fn send_snapshot(&mut self) -> Result<(), ExportError> {
        // Bytes that were sent and that the rate limit has not allowed for yet.
        let mut debt = 0u64;
        let mut paid_ms = self.now_ms();
        while let Some(sent) = self.send_keys()? {
            debt += sent as u64;
            let sent_ms = self.now_ms();

            loop {
                self.send_logged()?;
                let settings = &self.engine.settings();
                let now_ms = self.now_ms();
                let rate = settings.cluster.move_rate;
                let delay_us =
                    settings.key_save_delay.saturating_mul(self.exporter.batch_keys as i64);

                let earned = match rate {
                    0 => u64::MAX,
                    rate => rate.saturating_mul((now_ms - paid_ms).unsigned_abs()) / 1000,
                };
                if earned > 0 {
                    debt = debt.saturating_sub(earned);
                    paid_ms = now_ms;
                }

                // A burst of 20 ms makes up for sleeps that last too long.
                if debt <= rate / 50 && now_ms - sent_ms >= delay_us / 1000 {
                    break;
                }
                thread::sleep(POLL);
            }
        }
        Ok(())
    }

    /// Sends all changes so far, and returns their size in bytes.
    fn send_changes(&mut self) -> Result<usize, ExportError> {
        self.exporter.queue_changes().map_err(ExportError::Source)?;
        let mut bytes = self.send_logged()?;
        self.exporter.queue_stale();
        while let Some(sent) = self.send_keys()? {
            bytes += sent + self.send_logged()?;
        }
        Ok(bytes)
    }

    /// Sends rounds of changes until a round is small, or the rounds stop shrinking.
    fn catch_up(&mut self) -> Result<(), ExportError> {
        let lag = match self.engine.settings().cluster.move_lag {
            0 => LAG,
            lag => usize::try_from(lag).unwrap_or(usize::MAX),
        };
        let mut smallest = usize::MAX;
        let mut stalled = 0;
        while smallest > lag && stalled < STALLED_ROUNDS {
            let bytes = self.send_changes()?;
            // A round counts as stalled unless it is a tenth smaller than the smallest so far.
            stalled += usize::from(bytes > smallest - smallest / 10);
            smallest = smallest.min(bytes);
        }
        Ok(())
    }

    fn execute(&mut self) -> Result<(), ExportError> {
        self.set(State::Snapshotting);
        self.send_snapshot()?;

        self.set(State::Replicating);
        // Catching up first makes REQUEST-PAUSE prove that the target has little left to apply.
        self.catch_up()?;
        self.send_control("SNAPSHOT-EOF")?;
        while self.request != b"REQUEST-PAUSE" {
            self.send_changes()?;
            self.read_control()?;
        }

        self.set(State::WaitingToPause);
        while self.engine.cluster.prevents_pause.load(Ordering::Relaxed) {
            self.send_changes()?;
            self.read_control()?;
        }
        self.catch_up()?;

        let engine = self.engine;
        let job = Arc::clone(&self.job);
        let moving = loop {
            if let Some(moving) = engine.cluster.move_gate.try_move(self.clock.now().steady_ms) {
                break moving;
            }
            self.send_changes()?;
            self.read_control()?;
        };

        let began_ns = self.clock.ticks_ns();
        engine.pause_slots(job.slots());
        let result = self.hand_over();
        drop(moving);
        engine.resume_slots(job.slots());

        let held_us = (self.clock.ticks_ns() - began_ns) / 1000;
        log::notice(&format!("Slot migration {} held writes for {held_us} microseconds", job.name));
        result
    }

    /// Completes the migration while writes to the slots are paused.
    fn hand_over(&mut self) -> Result<(), ExportError> {
        let timeout_ms = 2 * self.engine.settings().cluster.manual_failover_timeout_ms;
        let until_ms = self.now_ms() + timeout_ms;

        self.send_changes()?;
        self.set(State::Paused);
        self.send_control("PAUSED")?;
        while self.request != b"REQUEST-FAILOVER" {
            self.read_control()?;
            self.check()?;
            if self.now_ms() > until_ms {
                return Err(ExportError::NotRequested);
            }
        }

        self.engine.pause_reads(self.job.slots());
        self.set(State::Granted);
        // A cancellation before this state must win.
        if self.job.is_over() {
            return Err(ExportError::Cancelled);
        }

        if !slot_membership::record(self.engine, &self.job) {
            return Err(ExportError::NotSettled);
        }
        self.send_control("FAILOVER-GRANTED")?;

        self.await_claim(timeout_ms)
    }

    /// Waits until the cluster bus shows the target as the owner of all the slots.
    fn await_claim(&mut self, timeout_ms: i64) -> Result<(), ExportError> {
        // The target accepts a grant for up to two seconds, however short the time-out is.
        // A group need not outwait it, because it can ask for the outcome.
        let is_group = self.job.parties.get().is_some();
        let until_ms = self.now_ms() + if is_group { 2000 } else { timeout_ms.max(2000) };
        while self.now_ms() <= until_ms {
            let view = self.view()?;
            let target = self.job.target;
            if self.job.slots().all(|slot| view.owner(slot).is_some_and(|node| node.id == target)) {
                return Ok(());
            }
            // The target may close the connection now. Only its claim on the bus counts.
            drop(self.keep_alive());
            thread::sleep(CLAIM_POLL);
        }

        Err(if is_group { ExportError::NotSettled } else { ExportError::NotClaimed })
    }
}

#[cfg(test)]
mod tests {
    use ochre_base::slot::slot_of;

    use crate::persist::load::tests::{run, server};

    /// A handover delays only writes to the migrating slots, and scripts, which may write anywhere.
    #[test]
    fn a_hand_over_holds_back_writes_to_its_slots() {
        let engine = server();
        let slots = [slot_of(b"moves"), slot_of(b"too")];
        engine.pause_slots(slots.into_iter());
        for line in ["SET moves 1", "MSET stays 1 too 1", "FLUSHALL", "EVAL return(1) 0"] {
            assert_eq!(run(engine, line), "", "{line}");
        }
        for line in ["SET stays 1", "GET moves", "EVAL_RO return(1) 0"] {
            assert_ne!(run(engine, line), "", "{line}");
        }
        engine.resume_slots(slots.into_iter());
        assert_eq!(run(engine, "SET moves 1"), "+OK\r\n");
    }
}
