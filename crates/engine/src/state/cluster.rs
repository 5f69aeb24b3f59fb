//! A cluster node's shared state: the handle of the bus thread, slot migrations and slot statistics.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ochre_base::clock::MonoTime;
use ochre_cluster::view::Health;
use ochre_cluster::{Handle, Order, SlotSet};
use ochre_command::parts::{Node, Topology};
use ochre_os::channel::channel;
use ochre_os::sync::{Mutex, MutexGuard};

use crate::state::coordinators::Coordinators;
use crate::state::move_gate::MoveGate;
use crate::state::slot_migration::Side;
use crate::state::slot_migration::{Move, Moves};
use crate::state::slot_stats::Usage;

/// Maximum time that CONFIG SET waits for the bus thread.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The shared cluster state; inactive outside cluster mode.
#[derive(Debug, Default)]
pub struct Cluster {
    pub(crate) handle: OnceLock<Arc<Handle>>,
    /// Slots whose keys are to be deleted, because other nodes own them.
    pub(crate) leaving: Mutex<VecDeque<u16>>,
    /// Running and finished atomic slot migrations.
    pub(crate) moves: Mutex<Moves>,
    /// False only if no migration runs.
    pub(crate) may_have_moves: AtomicBool,
    /// DEBUG SLOTMIGRATION PREVENT-PAUSE: exports stop before they hold writes back.
    pub prevents_pause: AtomicBool,
    /// DEBUG SLOTMIGRATION PREVENT-FAILOVER: imports stop before they claim their slots.
    pub(crate) prevents_failover: AtomicBool,
    /// Per-slot resource usage.
    pub(crate) usage: Usage,
    /// The turns of slot moves and queries.
    pub move_gate: MoveGate,
    pub(crate) coordinators: Coordinators,
}

impl Cluster {
    /// Creates the state for `loops` event loops, with cluster mode off.
    pub(crate) fn new(loops: usize) -> Self {
        Self { usage: Usage::new(loops), ..Self::default() }
    }

    /// Enables cluster mode. Called once, before the event loops start.
    pub fn join(&self, handle: Arc<Handle>) {
        // A second call changes nothing: a process has one node.
        drop(self.handle.set(handle));
    }

    /// The handle of the bus thread; `None` outside cluster mode.
    #[inline]
    pub fn handle(&self) -> Option<&Arc<Handle>> {
        self.handle.get()
    }

    /// Whether the server is a node of a cluster.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.handle.get().is_some()
    }

    /// Whether writes here are safe from a failover: false for a primary that may have been
    /// replaced. `now_ms` is monotonic.
    pub(crate) fn is_trusted(&self, now_ms: MonoTime) -> bool {
        self.handle().is_none_or(|handle| handle.has_lease(now_ms) && handle.view().is_ok)
    }

    /// Waits until the bus thread has applied the current directives, so that the next command sees
    /// their effect.
    pub(crate) fn take_settings(&self) {
        self.run_on_bus(Vec::new());
    }

    /// Tells the bus thread that another node may soon claim the slots of an export.
    pub fn announce_export(&self, job: &Move) {
        self.run_on_bus(vec![job.order("EXPORTSLOTS")]);
    }

    /// Resets the counters of CLUSTER INFO and SLOT-STATS.
    pub(crate) fn reset_stats(&self) {
        self.usage.reset();
        self.run_on_bus(vec![Order { words: vec![b"RESETSTAT".to_vec()], keys: 0 }]);
    }

    /// Whether this server is a cluster primary with slots.
    pub(crate) fn owns_slots(&self) -> bool {
        self.handle().is_some_and(|handle| !handle.view().me().ranges.is_empty())
    }

    /// The slots that the bus assigns to this node.
    pub(crate) fn own_slots(&self) -> SlotSet {
        let Some(handle) = self.handle() else { return SlotSet::default() };
        handle.view().me().ranges.iter().flat_map(|(first, last)| *first..=*last).collect()
    }

    /// The slots that this node has marked as migrating or importing.
    pub fn open_slots(&self) -> Vec<u16> {
        let Some(handle) = self.handle() else { return Vec::new() };
        handle.view().open_slots().map(|step| step.slot).collect()
    }

    /// The ID of this node's primary, if it is a replica in a cluster.
    pub fn primary_id(&self) -> Option<String> {
        Some(self.handle()?.view().me().primary?.to_string())
    }

    /// Whether this server is a cluster node with another ID than `id`.
    pub(crate) fn is_other_than(&self, id: &[u8]) -> bool {
        self.handle().is_some_and(|handle| handle.view().me().id.to_string().as_bytes() != id)
    }

    /// Whether this node has marked `slot` as migrating or importing.
    pub(crate) fn is_open(&self, slot: u16) -> bool {
        let Some(view) = self.handle().map(|handle| handle.view()) else { return false };
        view.migrating.contains_key(&slot) || view.importing.contains_key(&slot)
    }

    /// Number of this node's replicas that are not suspected of failure.
    pub(crate) fn replicas_up(&self) -> u64 {
        let Some(view) = self.handle().map(|handle| handle.view()) else { return 0 };
        view.replicas(&view.me().id).filter(|node| node.health == Health::Up).count() as u64
    }

    /// Number of this node's replicas that the cluster has not marked as failed. This node may not reach
    /// them.
    pub(crate) fn replicas_alive(&self) -> usize {
        let Some(view) = self.handle().map(|handle| handle.view()) else { return 0 };
        let me = view.me();

        // A former primary's new role is known only from its own messages.
        let others = view.nodes.iter().filter(|node| node.id != me.id);
        let replicas = others.filter(|node| node.primary == Some(me.id) || node.shard == me.shard);
        replicas.filter(|node| node.health != Health::Failed || node.is_reported_up).count()
    }

    /// The nodes, as a handler sees them.
    pub(crate) fn topology(&self) -> Topology {
        let Some(view) = self.handle().map(|handle| handle.view()) else {
            return Topology::default();
        };
        let targets = self.running(Side::Export).into_iter().map(|job| job.target);
        let partners =
            Vec::from_iter(targets.chain(self.running(Side::Import).iter().map(|job| job.source)));

        let describe = |node: &ochre_cluster::view::Node| Node {
            id: node.id.to_string(),
            is_primary: !node.is_replica,
            first_slot: node.ranges.first().map(|(first, _)| *first),
            epoch: node.config_epoch,
            is_migration_partner: partners.contains(&node.id),
        };
        let known = view.nodes.iter().filter(|node| !node.in_handshake);
        Topology { me: describe(view.me()), nodes: known.map(describe).collect() }
    }

    /// Number of bus links, and the bytes queued on them.
    pub(crate) fn links(&self) -> (usize, u64) {
        let Some(view) = self.handle().map(|handle| handle.view()) else { return (0, 0) };
        (view.links.len(), view.links.iter().map(|link| link.queued_bytes).sum())
    }

    fn run_on_bus(&self, orders: Vec<Order>) {
        let Some(handle) = self.handle() else { return };
        let (done, is_done) = channel();
        handle.command(
            orders,
            Box::new(move |_| {
                done.send(()).ok();
            }),
        );
        // A slow disk may delay the bus thread. After a timeout, the change takes effect later.
        is_done.recv_timeout(TIMEOUT).ok();
    }

    pub(crate) fn leaving(&self) -> MutexGuard<'_, VecDeque<u16>> {
        self.leaving.lock()
    }
}
