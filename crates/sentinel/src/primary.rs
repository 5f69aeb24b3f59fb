//! The state of a monitored primary: the server, its replicas, the other sentinels and any
//! failover.

use std::collections::BTreeMap;

use ochre_base::clock::{Millis, MonoTime};

use crate::addr::Addr;
use crate::link::LinkId;

/// The longest wait for a step of a failover in a synchronous group, in milliseconds.
const GROUP_TIMEOUT: Millis = 2000;

/// The role that a server reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The server accepts writes.
    Primary,
    /// The server replicates another.
    Replica,
}

impl Role {
    /// The role's name in the protocol.
    pub fn name(self) -> &'static str {
        match self {
            Self::Primary => "master",
            Self::Replica => "slave",
        }
    }
}

/// State common to primaries, replicas and sentinels.
#[derive(Debug, Clone)]
pub struct Node {
    /// The instance's address.
    pub addr: Addr,
    /// The run ID; empty if unknown.
    pub run_id: String,
    /// The command link.
    pub link: LinkId,
    /// The subscription link for hello messages; `None` for sentinels.
    pub subscription: Option<LinkId>,
    /// Start of the current SDOWN state.
    pub sdown_since: Option<MonoTime>,
    /// End of the most recent SDOWN.
    pub came_up_at: Option<MonoTime>,
    /// The last time at which the link was found closed, after the server had answered.
    pub closed_at: Option<MonoTime>,
    /// Time of the last hello sent to the instance.
    pub hello_sent_at: MonoTime,
    /// The last INFO reply, for INFO-CACHE.
    pub info_text: String,
    /// Time of the last INFO reply.
    pub info_at: Option<MonoTime>,
    /// Time of the last INFO request.
    pub info_sent_at: Option<MonoTime>,
    /// The reported role.
    pub role: Role,
    /// Time at which the reported role last changed.
    pub role_at: MonoTime,
    /// Time since which the server has reported a running FAILOVER command.
    pub failover_since: Option<MonoTime>,
    /// Time since which the server has reported that it has no data, no group and no replica.
    pub(crate) empty_since: Option<MonoTime>,
    /// Earliest time of the next lookup of the instance's name.
    pub(crate) next_lookup_at: MonoTime,
}

impl Node {
    pub(crate) fn new(addr: Addr, role: Role, now: MonoTime) -> Self {
        Self {
            addr,
            run_id: String::new(),
            link: 0,
            subscription: None,
            sdown_since: None,
            came_up_at: None,
            closed_at: None,
            hello_sent_at: now,
            info_text: String::new(),
            info_at: None,
            info_sent_at: None,
            role,
            role_at: now,
            failover_since: None,
            empty_since: None,
            next_lookup_at: now,
        }
    }

    /// Whether the instance is subjectively down.
    pub fn is_down(&self) -> bool {
        self.sdown_since.is_some()
    }
}

/// A replica's progress in switching to the promoted primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reconf {
    /// REPLICAOF has not been sent.
    None,
    /// REPLICAOF was sent.
    Sent,
    /// The replica follows the new primary but is not in sync yet.
    InProgress,
    /// The replica is in sync, or the sentinel stopped waiting.
    Done,
}

/// The state of a monitored replica.
#[derive(Debug, Clone)]
pub struct Replica {
    /// The common instance state.
    pub node: Node,
    /// Rank for promotion: the lowest wins, and 0 forbids it (`slave_priority`).
    pub priority: i64,
    /// The replica's replication offset (`slave_repl_offset`).
    pub offset: u64,
    /// Whether SENTINEL REPLICAS lists the replica (`replica_announced`).
    pub announced: bool,
    /// The primary that the replica reports.
    pub follows: (String, u16),
    /// Time at which `follows` last changed.
    pub follows_at: MonoTime,
    /// Whether the replica's link to its primary is up.
    pub link_up: bool,
    /// Downtime of the replication link, in milliseconds.
    pub link_down_ms: Millis,
    /// The replica is ahead of its restarted primary, and waits for a failover.
    pub(crate) keeps_data: bool,
    /// The replica belongs to a synchronous group, so its promotion can lose no write.
    pub(crate) is_in_group: bool,
    /// The replica's link is down, and has not worked since the replica has started or changed its primary.
    pub(crate) has_never_synced: bool,
    /// The replica was selected for promotion.
    pub promoted: bool,
    /// The reconfiguration progress.
    pub reconf: Reconf,
    /// Time at which REPLICAOF was sent.
    pub reconf_at: MonoTime,
}

impl Replica {
    pub(crate) fn new(addr: Addr, now: MonoTime) -> Self {
        Self {
            node: Node::new(addr, Role::Replica, now),
            priority: 100,
            offset: 0,
            announced: true,
            follows: (String::new(), 0),
            follows_at: now,
            link_up: false,
            link_down_ms: 0,
            keeps_data: false,
            is_in_group: false,
            has_never_synced: false,
            promoted: false,
            reconf: Reconf::None,
            reconf_at: now,
        }
    }
}

/// Another sentinel and its view of this primary.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The common instance state.
    pub node: Node,
    /// Time of the sentinel's last hello.
    pub hello_at: MonoTime,
    /// The sentinel reported the primary as down.
    pub reports_down: bool,
    /// Time of the last reply to the down query.
    pub answered_at: MonoTime,
    /// Time of the last down query.
    pub asked_at: Option<MonoTime>,
    /// Run ID of the candidate that the sentinel voted for.
    pub leader: String,
    /// The epoch of the vote.
    pub leader_epoch: u64,
}

/// The steps of a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// No failover is in progress.
    None,
    /// Waiting to be elected.
    WaitStart,
    /// Choosing a replica.
    SelectReplica,
    /// Sending REPLICAOF NO ONE to the selected replica.
    SendPromotion,
    /// Waiting for the selected replica to report the primary role.
    WaitPromotion,
    /// Pointing the other replicas at the new primary.
    Reconfigure,
    /// Adopting the new configuration.
    UpdateConfig,
}

impl Step {
    /// The name that SENTINEL MASTER shows.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::WaitStart => "wait_start",
            Self::SelectReplica => "select_slave",
            Self::SendPromotion => "send_slaveof_noone",
            Self::WaitPromotion => "wait_promotion",
            Self::Reconfigure => "reconf_slaves",
            Self::UpdateConfig => "update_config",
        }
    }
}

/// The trigger of a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The primary is down.
    Down,
    /// An operator forced the failover, without an election.
    Forced,
    /// An operator requested a handover from the live primary to a replica.
    Coordinated,
}

/// The failover in progress, or the last one.
#[derive(Debug, Clone)]
pub struct Failover {
    /// The current step.
    pub step: Step,
    /// Start time of the current step.
    pub step_at: MonoTime,
    /// The failover's epoch.
    pub epoch: u64,
    /// Start of the last attempt, by this sentinel or the one it voted for.
    pub started_at: Option<MonoTime>,
    /// The failover's trigger.
    pub cause: Cause,
    /// The failover began to save the data of a replica that is ahead of its restarted primary.
    pub saves_replica: bool,
    /// The key of the replica that is promoted.
    pub promoted: Option<String>,
    /// Start time of the attempt whose retry delay has already been logged.
    pub delay_logged: Option<MonoTime>,
    /// This sentinel has paused the writers of the old primary, for a coordinated failover.
    pub has_paused: bool,
    /// The operator wants this failover even if the primary cannot hand over.
    pub may_force: bool,
}

/// The configuration of one monitored primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// Number of sentinels that must agree that the primary is down.
    pub quorum: u32,
    /// Silence after which an instance counts as down (`down-after-milliseconds`).
    pub down_after: Millis,
    /// `failover-timeout`, milliseconds.
    pub failover_timeout: Millis,
    /// Number of replicas that switch to a new primary at a time (`parallel-syncs`).
    pub parallel_syncs: u32,
    /// Path of the script that runs for each warning event (`notification-script`).
    pub notification_script: Option<String>,
    /// Path of the script that runs when the primary changes (`client-reconfig-script`).
    pub reconfig_script: Option<String>,
    /// User for logging in to the primary and its replicas (`auth-user`).
    pub auth_user: Option<String>,
    /// Password for logging in to the primary and its replicas (`auth-pass`).
    pub auth_pass: Option<String>,
    /// `rename-command`: maps lowercase command names to their names on the servers.
    pub renames: BTreeMap<String, String>,
    /// `master-reboot-down-after-period`, milliseconds; 0 for off.
    pub reboot_down_after: Millis,
}

/// A monitored primary with its replicas, sentinels and failover state.
#[derive(Debug, Clone)]
pub struct Primary {
    /// The primary's configured name.
    pub name: String,
    /// The common instance state.
    pub node: Node,
    /// The primary's configuration.
    pub options: Options,
    /// The config epoch of the primary's address.
    pub config_epoch: u64,
    /// Start of the current ODOWN state.
    pub odown_since: Option<MonoTime>,
    /// Replicas, keyed by announced host and port.
    pub replicas: BTreeMap<String, Replica>,
    /// Other sentinels by run id.
    pub sentinels: BTreeMap<String, Peer>,
    /// Run ID of the candidate that this sentinel voted for.
    pub leader: String,
    /// The epoch of the vote.
    pub leader_epoch: u64,
    /// The current or most recent failover.
    pub failover: Failover,
    /// Time of a detected restart, until the server replies as healthy.
    pub rebooted_at: Option<MonoTime>,
}

impl Primary {
    /// Whether a failover is in progress.
    pub fn is_failing_over(&self) -> bool {
        self.failover.step != Step::None
    }

    /// Whether a replica that answers belongs to a synchronous group.
    pub(crate) fn is_in_group(&self) -> bool {
        self.replicas.values().any(|it| it.is_in_group && !it.node.is_down())
    }

    /// Shortens a timeout if the servers form a synchronous group. There a second failover costs no
    /// data, and waiting costs availability.
    pub(crate) fn timeout(&self, usual: Millis) -> Millis {
        let is_planned = self.is_failing_over() && self.failover.cause != Cause::Down;
        if self.is_in_group() && !is_planned { usual.min(GROUP_TIMEOUT) } else { usual }
    }

    /// The longest wait for a step of a failover, in milliseconds.
    pub(crate) fn failover_timeout(&self) -> Millis {
        self.timeout(self.options.failover_timeout)
    }

    /// The address announced to clients and sentinels: the promoted replica's, once it is a
    /// primary.
    pub fn current_addr(&self) -> &Addr {
        let promoted = || self.replicas.get(self.failover.promoted.as_ref()?);
        match self.failover.step {
            Step::Reconfigure | Step::UpdateConfig => {
                promoted().map_or(&self.node.addr, |replica| &replica.node.addr)
            }
            _ => &self.node.addr,
        }
    }
}
