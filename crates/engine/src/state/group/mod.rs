//! The shared state of synchronous replication: the group's state machine, and what the event loops
//! need of it without its lock. [`crate::actions::group`] is the one way to the machine.
//!
//! All of the group's state is in this directory:
//!
//! - [`Group`]: what all threads share;
//! - [`addresses`]: where the nodes of `group-peers` are;
//! - [`leader_term`]: the lease and the commit offset of one term, and the output that waits for it;
//! - `last_changes`: the offset of the last write to each shard, which is all that a read waits for;
//! - `view`: one worker's copy of what its commands need.
//!
//! Locks: the machine's comes after the shards, the AOF and the lineage, and before the log. Nothing
//! slow happens under it, so heartbeats are answered during a slow command or a slow fsync.

pub mod addresses;
pub(crate) mod last_changes;
pub mod leader_term;
pub(crate) mod view;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, SeqCst};
use std::time::Duration;

use ochre_cluster::SlotSet;
use ochre_cluster::output::PubSub;
use ochre_config::Settings;
use ochre_config::snapshot::AppendSync;
use ochre_os::sync::{Condvar, Mutex};
use ochre_replication::group::{Address, Config, Digests, Machine, Membership, PeerConfig};

use self::addresses::AddressBook;
use self::last_changes::LastChanges;
use self::leader_term::{CommitPoint, LeaderTerm};
use super::config::databases_of;

/// This server's part in synchronous replication.
#[derive(Debug)]
pub struct Group {
    pub(crate) on: AtomicBool,
    pub(crate) machine: Mutex<Machine>,
    /// Notified when the machine's version changes.
    pub(crate) changed: Condvar,
    /// The leader term that the log belongs to. It is replaced only while no command runs.
    pub(crate) leader_term: Mutex<Option<Arc<LeaderTerm>>>,
    pub(crate) last_changes: LastChanges,
    /// For each event loop, whether it wants a message when the commit offset rises.
    pub(crate) waiting_loops: Vec<AtomicBool>,
    /// Messages for the cluster bus that wait for their commit points, in order.
    pub(crate) held_messages: Mutex<VecDeque<HeldMessage>>,
    /// The slots of CLUSTER ADDSLOTS that the leader has not looked at yet.
    pub(crate) added_slots: Mutex<SlotSet>,
    /// The addresses of the nodes of `group-peers`.
    pub addresses: AddressBook,
    pub(crate) digests: Mutex<KnownDigests>,
}

/// The digests of this server's settings.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct KnownDigests {
    /// The versions of the directives and of the users that they were computed from.
    pub(crate) versions: Option<(u64, u64)>,
    pub(crate) digests: Digests,
}

/// A published message that other cluster nodes must not see yet.
#[derive(Debug)]
pub(crate) struct HeldMessage {
    pub(crate) commit_point: CommitPoint,
    pub(crate) reach: PubSub,
    pub(crate) channel: Vec<u8>,
    pub(crate) payload: Vec<u8>,
}

/// The directives that the group's state machine uses.
pub fn config_of(settings: &Settings) -> Config {
    Config {
        min_sync_replicas: settings.sync_replicas,
        timeout_ms: settings.sync_timeout_ms,
        databases: databases_of(settings),
        is_durable: settings.append_only && settings.append_sync == AppendSync::Always,
    }
}

/// The directives that the election timer uses.
pub fn peer_config_of(settings: &Settings) -> PeerConfig {
    let mut list = Vec::from_iter(settings.group_peers.iter().filter_map(|it| Address::parse(it)));
    list.sort();

    let replica = &settings.replica;
    let own_port = if settings.tls.replication { settings.tls.port } else { settings.port };
    let port = if replica.announce_port == 0 { own_port } else { replica.announce_port };
    let announced = Address { host: replica.announce_ip.clone(), port };
    PeerConfig {
        list,
        announced: Some(announced).filter(|it| !it.host.is_empty()),
        priority: replica.priority,
        restarts: settings.group_restarts,
        sentinel_port: settings.sentinel_port,
    }
}

impl Group {
    /// `run_id` is the random ID of this process.
    pub(crate) fn new(settings: &Settings, loops: usize, shards: usize, run_id: &str) -> Self {
        let seed = ochre_base::hash::key_of(run_id.as_bytes());
        let mut machine = Machine::new(config_of(settings), seed);
        machine.configure_peers(peer_config_of(settings));

        Self {
            on: (settings.sync_replicas > 0).into(),
            machine: Mutex::new(machine),
            changed: Condvar::default(),
            leader_term: Mutex::default(),
            last_changes: LastChanges::new(shards),
            waiting_loops: (0..loops).map(|_| false.into()).collect(),
            held_messages: Mutex::default(),
            added_slots: Mutex::default(),
            addresses: AddressBook::default(),
            digests: Mutex::default(),
        }
    }

    /// Whether the group's rules apply. After `min-sync-replicas 0` they do until the group is ended.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Acquire)
    }

    /// The newest membership in the data. It changes only while no command runs.
    pub fn membership(&self) -> Option<Membership> {
        self.machine.lock().membership().cloned()
    }

    /// The membership of a node that is one of its members, for the simulation's checks. It is `None` too
    /// if the machine is in use.
    pub fn peek_as_member(&self) -> Option<Membership> {
        let machine = self.machine.try_lock()?;
        let id = machine.identity()?.id;
        machine.membership().filter(|membership| membership.has(id)).cloned()
    }

    /// Whether the rules apply, and the data belongs to a group.
    pub fn has_group_data(&self) -> bool {
        self.is_on() && self.machine.lock().membership().is_some()
    }

    /// Whether this server follows a group without obeying its rules. It must not be promoted.
    pub(crate) fn is_outsider(&self) -> bool {
        !self.is_on() && self.machine.lock().membership().is_some()
    }

    /// The leader term that the log belongs to, if any. It may be over.
    pub fn leader_term(&self) -> Option<Arc<LeaderTerm>> {
        self.leader_term.lock().clone()
    }

    /// Asks for one message to an event loop when the commit offset rises.
    pub fn wake_on_commit(&self, event_loop: u16) {
        self.waiting_loops[usize::from(event_loop)].store(true, SeqCst);
    }

    /// Waits up to `timeout` for the machine's version to differ from `known`. Returns the version.
    pub fn await_change(&self, known: u64, timeout: Duration) -> u64 {
        let mut machine = self.machine.lock();
        if machine.version() == known {
            self.changed.wait_for(&mut machine, timeout);
        }
        machine.version()
    }
}
