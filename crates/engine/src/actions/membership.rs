//! The steps of synchronous replication that change the log: memberships, taking the lead, and switching
//! the mode on and off.
//!
//! A membership enters the log only while no command runs, on a leader and on a replica. So a
//! snapshot has exactly the membership of its offset.
//!
//! Invariant: a node with a membership logs its own writes only as the leader. A primary that does
//! not lead keeps its log as a replica does, so its position stays one of the last leader's log.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release, SeqCst};
use std::time::Duration;

use ochre_replication::group::{Address, Config, ConnectedReplica, MARK, Membership, Party, Slots};

use super::failover::update_replicaof;
use super::{backlog, group, history};
use crate::engine::Engine;
use crate::state::group::leader_term::{CommitPoint, LeaderTerm};
use crate::state::mailbox::Message;
use crate::state::primary_link::Primary;

/// Makes the group's rules apply, or changes their directives.
pub fn switch_on(engine: &Engine, config: Config) {
    debug_assert!(config.min_sync_replicas > 0);
    group::with(engine, |machine| machine.configure(config));
    engine.group.on.store(true, Release);
    engine.shards.raise_version();
}

/// Ends this node's part in its group. A primary ends the group, and serves the data that it has.
/// Does nothing during a load.
pub fn switch_off(engine: &Engine) {
    let _role = engine.failover.change_role();
    if engine.loading.is_on() {
        return;
    }

    engine.primary_link.copy_from(None);
    let _batch = engine.primary_link.applying.lock();
    let _all = engine.shards.lock_all();

    if let Some(leader_term) =
        engine.group.leader_term().filter(|leader_term| !leader_term.is_over())
    {
        // The operator has given up the guarantee, so the held output may leave.
        leader_term.commit_offset.store(u64::MAX, SeqCst);
    }

    group::with(engine, |machine| machine.configure(Config::default()));
    group::close_leader_term(engine);
    backlog::retain_for_members(engine);

    if !engine.primary_link.is_on() {
        if engine.log.follows() {
            history::lead(engine);
        }
        engine.loading.set_incomplete(false);
        end_group(engine);
        super::replication::accept_divergence(engine);
    }

    engine.group.on.store(false, Release);
    announce(engine);
}

/// Waits until the group's thread has acted on `min-sync-replicas 0`, unless a slow command delays it.
pub(crate) fn await_switch_off(engine: &Engine) {
    const TIMEOUT_MS: i64 = 2000;
    let deadline = engine.host.boot_time() + TIMEOUT_MS;
    engine.group.changed.notify_all();
    while engine.group.is_on() && engine.host.boot_time() < deadline {
        engine.host.sleep(Duration::from_millis(1));
    }
}

/// Ends the group of a primary that does not obey its rules, if its data has one. No command runs.
pub fn end_group(engine: &Engine) {
    if engine.group.membership().is_some() {
        engine.log.append_control(&[b"PING", MARK.as_bytes()]);
        group::with(engine, |machine| machine.adopt(None));
        engine.host.log(
            "This primary has min-sync-replicas 0, so it ends its group. A failover can lose \
             acknowledged writes from now on.",
        );
    }
}

/// Forgets the group of a cluster node that has been reset.
pub(crate) fn leave_group(engine: &Engine) {
    if engine.group.has_group_data() {
        let _all = engine.shards.lock_all();
        group::with(engine, |machine| machine.adopt(None));
        // The AOF still has the group's data.
        let has_aof = engine.settings().append_only;
        engine.saves.change(|state| state.rewrite_scheduled |= has_aof);
    }
}

/// Makes all commands pass the gate again, and lets the event loops send the log.
fn announce(engine: &Engine) {
    engine.shards.raise_version();
    engine.send_to_all(|| Message::Wake);
}

/// Stops the log of a former leader. Waits for the commands that still run.
pub fn stop_writing(engine: &Engine) {
    if engine.group.leader_term().is_some_and(|leader_term| leader_term.is_over()) {
        let _all = engine.shards.lock_all();
        history::follow(engine);
    }
}

/// The connected replicas that could be members. `own_address` gives this server's address for a
/// connection's local IP address.
pub fn connected_replicas(
    engine: &Engine,
    own_address: impl Fn(&str) -> Address,
) -> Vec<ConnectedReplica> {
    let mut replicas = Vec::new();
    for replica in engine.replicas.all() {
        if let Some(link) = &replica.group_link
            && replica.has_applied(0)
        {
            replicas.push(ConnectedReplica {
                status: link.handshake.status,
                address: link.handshake.address.clone(),
                primary_address: own_address(&link.local_ip),
                offset: replica.acknowledged.load(Relaxed),
            });
        }
    }
    replicas
}

/// Appends the membership that the machine proposes, if it is still for `term`. The caller has stored
/// its vote in that term. Waits for the commands that run.
pub fn append(engine: &Engine, term: u64, replicas: &[ConnectedReplica]) {
    let _batch = engine.primary_link.applying.lock();
    let _all = engine.shards.lock_all();

    let is_due = |membership: &Membership| membership.term == term;
    let leadership = group::with(engine, |machine| machine.leadership());
    if !group::with(engine, |machine| machine.proposal(replicas)).is_some_and(|it| is_due(&it)) {
        return;
    }

    // A new leader takes a new replication ID, so that PSYNC detects a log that diverges from here.
    if leadership.is_none() {
        history::follow(engine);
        history::fork(engine);
    }

    let assigned = engine.cluster.own_slots();
    group::with(engine, |machine| {
        // The machine may have seen a higher term meanwhile.
        let Some(mut membership) = machine.proposal(replicas).filter(is_due) else { return };
        if machine.membership().is_none() && engine.cluster.is_on() {
            Arc::make_mut(&mut membership.slots).adopt(&assigned);
        }

        let text = membership.to_string();
        let entry = [b"PING", text.as_bytes()];
        let offset = if leadership.is_some() {
            engine.log.append_control(&entry)
        } else {
            let leader_term = LeaderTerm::new(term, engine.log.end(), engine.cluster.is_on());
            leader_term.set_served(&membership.slots.served());
            *engine.group.leader_term.lock() = Some(Arc::new(leader_term));
            engine.log.lead_with(&entry)
        };
        engine.group.last_changes.reset(offset);
        machine.appended(membership, offset);
    });

    engine.loading.set_incomplete(false);
    announce(engine);
}

/// Appends a membership with changed slots, if this node still leads the group and term of `own`. Returns
/// the entry's commit point; `None` if nothing was written. Waits for the commands that run.
pub(crate) fn change_slots(
    engine: &Engine,
    own: Party,
    change: impl FnOnce(&mut Slots),
) -> Option<CommitPoint> {
    let _all = engine.shards.lock_all();
    let leader_term = engine.group.leader_term()?;
    group::with(engine, |machine| {
        machine.leadership().filter(|it| it.term == own.term)?;
        let mut membership = machine.membership().filter(|it| it.group == own.group)?.clone();
        change(Arc::make_mut(&mut membership.slots));
        if machine.membership() == Some(&membership) {
            return None;
        }
        leader_term.set_served(&membership.slots.served());
        let offset = engine.log.append_control(&[b"PING", membership.to_string().as_bytes()]);
        engine.group.last_changes.reset(offset);
        machine.appended(membership, offset);
        Some(())
    })?;
    announce(engine);
    Some(CommitPoint::new(leader_term, &engine.log))
}

/// Makes this replica follow the leader of its group, unless its primary has changed since `version`.
pub fn turn_to(engine: &Engine, leader: Primary, version: u64) {
    let _role = engine.failover.change_role();
    if engine.primary_link.version() != version || engine.failover.is_on() {
        return;
    }
    let Primary { host, port } = &leader;
    engine
        .host
        .log(&format!("{host}:{port} leads this replica's group. Following it from now on."));
    update_replicaof(engine, Some(&leader));
    engine.primary_link.follow(leader);
    engine.send_to_all(|| Message::Wake);
}
