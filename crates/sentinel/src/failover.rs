//! The steps of a failover.
//!
//! ```text
//! wait to be elected -> choose a replica -> promote it -> wait until it is one -> lead the others to it -> take over
//!        |                    |                  |               |
//!        +--------------------+------------------+---------------+--> given up; another attempt after twice the time-out
//! ```
//!
//! Once the promoted replica reports the primary role, the failover can no longer fail. Its epoch
//! becomes the config epoch, which hello messages announce. A sentinel that sees a higher epoch
//! adopts that configuration, even during its own failover.

use ochre_base::clock::{Millis, MonoTime};
use ochre_base::plant;
use ochre_base::trace::Trace;

use crate::addr::Addr;
use crate::election::{self, Urgency};
use crate::hello::announce_switch;
use crate::identity::{self, is_identified};
use crate::link::{LinkId, Purpose};
use crate::machine::Core;
use crate::output::{Level, Output};
use crate::primary::{Cause, Options, Primary, Reconf, Replica, Role, Step};
use crate::schedule::{self, server_command};
use crate::scripts;

/// Starts a failover if needed, and advances a failover in progress.
pub(crate) fn run(core: &mut Core, primary: &mut Primary) {
    if may_start(core, primary) {
        start(core, primary, Cause::Down);
        ask_replicas(core, primary);
        election::ask(core, primary, Urgency::Now);
    }

    loop {
        let before = primary.failover.step;
        match before {
            Step::None | Step::UpdateConfig => {}
            Step::WaitStart => wait_start(core, primary),
            Step::SelectReplica => select(core, primary),
            Step::SendPromotion => send_promotion(core, primary),
            Step::WaitPromotion => wait_promotion(core, primary),
            Step::Reconfigure => reconfigure(core, primary),
        }
        // Run the next step immediately, because writes are unavailable meanwhile.
        if primary.failover.step == before {
            break;
        }
    }

    if primary.failover.step == Step::UpdateConfig {
        update_config(core, primary);
    }
    election::ask(core, primary, Urgency::Periodic);
}

fn may_start(core: &mut Core, primary: &mut Primary) -> bool {
    let Some(down_since) = primary.odown_since else { return false };
    let reaches_replica = primary.replicas.values().any(|replica| is_healthy(core, replica));
    let delay = if reaches_replica { 0 } else { DELAY_WITHOUT_REPLICA };
    let first = down_since + delay + rank(core, primary) * DELAY_PER_RANK;
    if primary.is_failing_over() || core.now < first {
        return false;
    }

    let Some(started) = primary.failover.started_at else { return true };
    let next = (started + delay) + primary.failover_timeout().saturating_mul(2);
    if core.now >= next {
        return true;
    }
    if primary.failover.delay_logged != Some(started) {
        primary.failover.delay_logged = Some(started);
        let text = format!(
            "Next failover delay: I will not start a failover of {} for {} ms",
            primary.name,
            next - core.now
        );
        core.event(Level::Debug, "", text, None);
    }
    false
}

/// Delay per rank before a sentinel starts a failover: enough for its predecessor to request votes.
const DELAY_PER_RANK: Millis = 120;
/// Further delay of a sentinel that reaches no replica. Its election would be in vain, and would
/// delay the others. This is longer than the random part of their delays.
const DELAY_WITHOUT_REPLICA: Millis = 2000;

/// This sentinel's rank by run ID among the responsive ones. Staggering by rank avoids a split
/// vote, which would delay the retry by twice `failover-timeout`. The first starts immediately, and
/// the others wait only for its vote request.
fn rank(core: &Core, primary: &Primary) -> Millis {
    let before = |run_id: &str| run_id < core.globals.myid.as_str();
    let peers = primary.sentinels.iter();
    peers.filter(|(run_id, peer)| before(run_id) && !peer.node.is_down()).count() as Millis
}

/// Whether the primary is there to be asked for a handover.
pub(crate) fn answers(core: &Core, primary: &Primary) -> bool {
    let link = core.links.get(&primary.node.link).filter(|link| link.is_open());
    let is_prompt = link.is_some_and(|link| {
        link.unanswered_since.is_none_or(|since| core.now - since <= core.timing.ping_period)
    });
    is_prompt && !primary.node.is_down() && primary.node.role == Role::Primary
}

/// Begins a failover in a new epoch.
pub(crate) fn start(core: &mut Core, primary: &mut Primary, cause: Cause) {
    let epoch = (core.current_epoch + 1).min(crate::EPOCH_MAX);
    core.raise_epoch(epoch);
    primary.failover.epoch = epoch;
    primary.failover.cause = cause;
    primary.failover.may_force = false;
    primary.failover.saves_replica =
        cause == Cause::Down && primary.replicas.values().any(|replica| replica.keeps_data);
    primary.failover.promoted = None;
    primary.failover.started_at = Some(core.now + core.desync());
    warn(core, primary, "+try-failover");
    // Nothing happens in TILT mode. An announcement would stop clients' writes for all that time.
    if cause == Cause::Down || core.tilt_since.is_some() {
        enter_step(core, primary, Step::WaitStart);
    } else {
        announce(core, primary);
    }
}

/// Announces the failover as its leader, and goes on to select a replica.
fn announce(core: &mut Core, primary: &mut Primary) {
    if core.simulated.after_election {
        core.out.push(Output::Crash);
    }
    warn(core, primary, "+failover-state-select-slave");
    enter_step(core, primary, Step::SelectReplica);
}

fn enter_step(core: &Core, primary: &mut Primary, step: Step) {
    primary.failover.step = step;
    primary.failover.step_at = core.now;
}

fn warn(core: &mut Core, primary: &Primary, name: &str) {
    let text = core.describe_primary(primary);
    core.event(Level::Warning, name, text, primary.options.notification_script.as_ref());
}

fn warn_of_replica(core: &mut Core, primary: &Primary, name: &str, key: &str) {
    let text = core.describe_replica(primary, key);
    core.event(Level::Warning, name, text, primary.options.notification_script.as_ref());
}

fn notice_of_replica(core: &mut Core, primary: &Primary, name: &str, key: &str) {
    let text = core.describe_replica(primary, key);
    core.event(Level::Notice, name, text, None);
}

/// Aborts the failover.
fn abort(core: &mut Core, primary: &mut Primary, name: &str) {
    warn(core, primary, name);
    give_up(core, primary);
}

/// Resets the failover state to idle.
pub(crate) fn give_up(core: &mut Core, primary: &mut Primary) {
    end_pause(core, primary);
    if let Some(key) = primary.failover.promoted.take()
        && let Some(replica) = primary.replicas.get_mut(&key)
    {
        replica.promoted = false;
    }
    enter_step(core, primary, Step::None);
}

fn wait_start(core: &mut Core, primary: &mut Primary) {
    if primary.failover.cause != Cause::Down {
        return announce(core, primary);
    }
    let leader = election::leader(core, primary, primary.failover.epoch);
    let mut is_mine = leader.as_deref() == Some(core.globals.myid.as_str());
    plant!(SkipElection, is_mine = true);
    if !is_mine {
        let timeout = core.timing.election_timeout.min(primary.failover_timeout());
        let started = primary.failover.started_at.unwrap_or(core.now);
        if core.now - started > timeout {
            abort(core, primary, "-failover-abort-not-elected");
        }
        return;
    }
    warn(core, primary, "+elected-leader");
    core.trace(|| Trace::SentinelElected { epoch: primary.failover.epoch });
    announce(core, primary);
}

/// Delay between the announcement of a forced failover and the promotion. The old primary still
/// accepts writes, and loses them. Clients that listen to the events need this time to stop writing.
const PROMOTION_DELAY: Millis = 200;

fn select(core: &mut Core, primary: &mut Primary) {
    let failover = &primary.failover;
    let is_too_early =
        failover.cause == Cause::Forced && core.now - failover.step_at < PROMOTION_DELAY;
    if is_too_early || awaits_offsets(core, primary) {
        return;
    }
    let Some(key) = best_replica(core, primary) else {
        abort(core, primary, "-failover-abort-no-good-slave");
        return;
    };
    warn_of_replica(core, primary, "+selected-slave", &key);
    if let Some(replica) = primary.replicas.get_mut(&key) {
        replica.promoted = true;
        core.trace(|| Trace::ReplicaSelected { host: replica.node.addr.ip.clone() });
    }
    primary.failover.promoted = Some(key.clone());
    notice_of_replica(core, primary, "+failover-state-send-slaveof-noone", &key);
    enter_step(core, primary, Step::SendPromotion);
}

/// Refreshes all replicas' offsets. Those from before the primary failed may be seconds old and
/// rank the replicas wrongly.
fn ask_replicas(core: &mut Core, primary: &mut Primary) {
    plant!(StaleOffsets, return);
    let command = server_command(&primary.options, "info");
    for replica in primary.replicas.values_mut() {
        if core.send(replica.node.link, Purpose::Info, &[&*command]) {
            replica.node.info_sent_at = Some(core.now);
        }
    }
}

/// Whether a responsive replica has yet to report its offset since the primary failed. Waits at
/// most one ping period.
fn awaits_offsets(core: &Core, primary: &Primary) -> bool {
    plant!(StaleOffsets, return false);
    let Some(since) = primary.node.sdown_since else { return false };
    primary.failover.cause == Cause::Down
        && core.now - primary.failover.step_at < core.timing.ping_period
        && primary.replicas.values().any(|replica| {
            let is_old = replica.node.info_at.is_none_or(|at| at < since);
            is_healthy(core, replica) && (is_old || !is_identified(core, &replica.node))
        })
}

/// Selects the replica to promote among healthy replicas with fresh data. Prefers the lowest
/// priority number, then the highest offset, then the smallest run ID.
///
/// A replica that already reports the primary role and has the most data comes first: another
/// leader promoted it but failed to announce that. Promoting a second one would lose its writes.
pub(crate) fn best_replica(core: &Core, primary: &Primary) -> Option<String> {
    // A primary that gives way still has its data. Its successor must have more.
    let is_gone = crate::health::is_gone(core, primary);
    let holders = primary
        .replicas
        .values()
        .filter(|one| one.keeps_data && (!is_gone || is_healthy(core, one)));
    let least = holders.map(|one| one.offset).max();
    if least.is_none() && !is_gone && primary.is_failing_over() && primary.failover.saves_replica {
        // The replica that was ahead has lost that data since.
        return None;
    }

    let has_enough = |one: &&Replica| {
        let Some(least) = least else { return true };
        if !is_identified(core, &one.node) {
            return false;
        }
        let is_primary = one.node.role == Role::Primary;
        one.keeps_data || one.offset > least || (is_primary && one.offset == least)
    };

    // While the primary answers, a server that has never copied it would only replace good data. One that
    // has lost its files may even return as a primary.
    let has_answering_primary = !is_gone && primary.node.role == Role::Primary;
    let has_copy = |one: &&Replica| {
        let may_be_promoted = one.node.role == Role::Replica || primary.node.is_down();
        let has_synced = is_identified(core, &one.node) && may_be_promoted && !one.has_never_synced;
        !has_answering_primary || has_synced || one.keeps_data || one.is_in_group
    };
    let all = || {
        let candidates = primary.replicas.values().filter(|one| is_candidate(core, primary, one));
        candidates.filter(has_enough).filter(has_copy)
    };

    let most = all().map(|replica| replica.offset).max().unwrap_or(0);
    let is_promoted = |replica: &Replica| {
        plant!(IgnorePromoted, return false);
        // After a handover, writes go on. A later INFO of another replica then has a higher offset.
        let is_successor = !is_gone && crate::info::is_linked_to(&primary.node, &replica.node.addr);
        let has_most = is_successor || replica.offset >= most;
        replica.node.role == Role::Primary && has_most && primary.node.is_down()
    };
    let order = |replica: &&Replica| {
        let run_id = &replica.node.run_id;
        let offset = std::cmp::Reverse(replica.offset);
        let rank = (replica.priority, offset, run_id.is_empty(), run_id.to_ascii_lowercase());
        // The primary may answer under the stale name of a replica.
        let is_old_primary = !run_id.is_empty() && *run_id == primary.node.run_id;
        (is_old_primary, !is_promoted(replica), rank)
    };

    let mut best = all().min_by_key(order);
    plant!(WrongReplica, best = all().max_by_key(order));
    best.map(|best| best.node.addr.key())
}

/// Whether a replica is in good health.
fn is_healthy(core: &Core, replica: &Replica) -> bool {
    let node = &replica.node;
    let avail = core.links.get(&node.link).map_or(MonoTime::ZERO, |link| link.avail_at);
    !node.is_down()
        && core.is_open(node.link)
        && core.now - avail <= core.timing.ping_period * 5
        && replica.priority != 0
}

/// Whether a replica is in good health, with fresh data, and may be promoted.
fn is_candidate(core: &Core, primary: &Primary, replica: &Replica) -> bool {
    let timing = &core.timing;
    // A primary that has become a replica is found down only much later.
    let demoted_at = (primary.node.role == Role::Replica).then_some(primary.node.role_at);
    let failed_at = primary.node.sdown_since.into_iter().chain(demoted_at).min();
    let down_ms = failed_at.map_or(0, |since| core.now - since);
    let link_down_max = primary.options.down_after.saturating_mul(10).saturating_add(down_ms);
    let info_max =
        if primary.node.is_down() { timing.ping_period * 5 } else { timing.info_period * 3 };
    is_healthy(core, replica)
        && replica.node.info_at.is_some_and(|at| core.now - at <= info_max)
        && (replica.is_in_group || replica.link_down_ms <= link_down_max)
}

/// Sends REPLICAOF with an address or NO ONE. Also disconnects the server's clients, so that they
/// rediscover the primary.
fn replicaof(core: &mut Core, options: &Options, link: LinkId, to: Option<&Addr>) -> bool {
    if !core.is_open(link) {
        return false;
    }
    let command = |name: &str| server_command(options, name);
    let (host, port) = match to {
        Some(addr) => (core.shown(addr).to_owned(), addr.port.to_string()),
        None => ("NO".to_owned(), "ONE".to_owned()),
    };
    let requests = [
        vec![command("multi")],
        vec![command("slaveof"), host, port],
        vec![command("config"), "REWRITE".into()],
        vec![command("client"), "KILL".into(), "TYPE".into(), "normal".into()],
        vec![command("client"), "KILL".into(), "TYPE".into(), "pubsub".into()],
        vec![command("exec")],
    ];
    requests.iter().all(|request| core.send(link, Purpose::Other, request))
}

/// Sends REPLICAOF to one of a primary's replicas.
pub(crate) fn send_replicaof(
    core: &mut Core,
    primary: &Primary,
    key: &str,
    to: Option<&Addr>,
) -> bool {
    let Some(node) = primary.replicas.get(key).map(|replica| &replica.node) else { return false };
    if !identity::may_reconfigure(core, primary, node, to) {
        return false;
    }

    if node.failover_since.is_some() {
        // A server refuses REPLICAOF during a FAILOVER.
        core.send(
            node.link,
            Purpose::Other,
            &[&*server_command(&primary.options, "failover"), "ABORT"],
        );
    }
    replicaof(core, &primary.options, node.link, to)
}

fn send_promotion(core: &mut Core, primary: &mut Primary) {
    let Some(key) = primary.failover.promoted.clone() else {
        give_up(core, primary);
        return;
    };
    let sent = match primary.failover.cause {
        Cause::Coordinated => coordinate(core, primary, &key),
        Cause::Down | Cause::Forced => send_replicaof(core, primary, &key, None),
    };
    if sent {
        notice_of_replica(core, primary, "+failover-state-wait-promotion", &key);
        core.trace(|| Trace::PromotionSent);
        primary.failover.has_paused = primary.failover.cause == Cause::Coordinated;
        enter_step(core, primary, Step::WaitPromotion);
    } else if core.now - primary.failover.step_at > primary.failover_timeout() {
        abort(core, primary, "-failover-abort-slave-timeout");
    }
}

/// Maximum time from the end of a coordinated handover until the old primary's clients are
/// disconnected.
const DISCONNECTION_MS: Millis = 5000;

/// The longest wait for other sentinels to confirm the new primary, before the writers are disconnected.
const CONFIRMATION_MS: Millis = 500;

fn end_pause(core: &mut Core, primary: &mut Primary) {
    if std::mem::take(&mut primary.failover.has_paused) {
        let client = server_command(&primary.options, "client");
        core.send(primary.node.link, Purpose::Other, &[&*client, "UNPAUSE"]);
    }
}

/// Makes a server store the role that FAILOVER has given it, and disconnect its clients.
fn persist_role(core: &mut Core, options: &Options, link: LinkId) {
    core.send(link, Purpose::Other, &[&*server_command(options, "config"), "REWRITE"]);
    let client = server_command(options, "client");
    for kind in ["normal", "pubsub"] {
        core.send(link, Purpose::Other, &[&*client, "KILL", "TYPE", kind]);
    }
}

/// Disconnects the paused writers of the old primary, once no sentinel would send them back to it.
fn release_writers(core: &mut Core, primary: &mut Primary) {
    let promoted_at = primary.failover.step_at;
    let all_know = primary.sentinels.values().all(|peer| {
        let link = core.links.get(&peer.node.link);
        let is_unanswered = link.is_some_and(|link| link.pending.contains(&Purpose::Hello));
        let has_confirmed = peer.node.hello_sent_at >= promoted_at && !is_unanswered;
        has_confirmed || peer.node.is_down()
    });
    let timeout = (primary.options.down_after / 8).min(CONFIRMATION_MS);
    if all_know || core.now - promoted_at > timeout {
        persist_role(core, &primary.options, primary.node.link);
        end_pause(core, primary);
    }
}

/// The time that a replica has to catch up in a handover.
fn handover_timeout(primary: &Primary) -> Millis {
    // The pause holds the hello messages of all sentinels, and their PINGs behind those. It must end
    // before they find the primary down, and replace it without its help.
    primary.failover_timeout().min(primary.options.down_after / 2).max(1)
}

/// Gives a handover up, and promotes its target without the primary. The target stays the same, so that
/// a handover which ends after all leaves no second primary.
fn force(core: &mut Core, primary: &mut Primary) {
    let text =
        format!("The primary of '{}' has not handed over, so the failover is forced", primary.name);
    core.event(Level::Debug, "", text, None);
    end_pause(core, primary);
    primary.failover.cause = Cause::Forced;
    enter_step(core, primary, Step::SendPromotion);
}

/// Asks the live primary to hand over to a replica. The primary pauses writes, and lets the replica
/// take over once it has caught up.
fn coordinate(core: &mut Core, primary: &Primary, key: &str) -> bool {
    let Some(replica) = primary.replicas.get(key) else { return false };
    let addr = &replica.node.addr;
    let timeout = handover_timeout(primary);
    // FAILOVER releases the writers as soon as it has ended. They would get READONLY before they are disconnected.
    let pause = (timeout + (primary.options.down_after / 4).min(DISCONNECTION_MS)).to_string();
    let client = server_command(&primary.options, "client");
    core.send(primary.node.link, Purpose::Other, &[&*client, "PAUSE", &pause, "WRITE"]);
    let args = [
        server_command(&primary.options, "failover"),
        "TO".to_owned(),
        // The primary knows the replica by the address in its INFO reply.
        addr.host.clone(),
        addr.port.to_string(),
        "TIMEOUT".to_owned(),
        timeout.to_string(),
    ];
    core.send(primary.node.link, Purpose::Coordinate(primary.name.clone()), &args)
}

/// Handles the primary's rejection of FAILOVER.
pub(crate) fn refused(core: &mut Core, primary: &mut Primary, why: &str) {
    if primary.failover.cause != Cause::Coordinated || primary.failover.step != Step::WaitPromotion
    {
        return;
    }
    core.event(Level::Debug, "", format!("FAILOVER was refused: {why}"), None);
    // A replica that lacks a write would lose more than those of the last moment.
    if primary.failover.may_force && !why.starts_with("DIVERGED") {
        return force(core, primary);
    }
    abort(core, primary, "-failover-abort-slave-timeout");
}

/// Polling interval for the promoted replica's role. Short, because clients are waiting.
const PROMOTED_PERIOD: Millis = 100;

/// The shortest wait for a handover that cannot be aborted. Without it, writes stop until the
/// sentinels find the old primary down for its role.
const HANDSHAKE_MS: Millis = 10_000;

/// Whether FAILOVER ABORT could cross the handshake with a live target. That leaves two primaries,
/// which loses writes outside a group.
fn is_abort_unsafe(primary: &Primary) -> bool {
    let promoted = primary.failover.promoted.as_ref().and_then(|key| primary.replicas.get(key));
    primary.failover.cause == Cause::Coordinated
        && promoted.is_some_and(|replica| !replica.node.is_down() && !replica.is_in_group)
}

fn promotion_timeout(primary: &Primary) -> Millis {
    let may_succeed = is_abort_unsafe(primary) && !primary.node.is_down();
    primary.failover_timeout().max(if may_succeed { HANDSHAKE_MS } else { 0 })
}

fn wait_promotion(core: &mut Core, primary: &mut Primary) {
    let command = server_command(&primary.options, "info");
    let promoted = primary.failover.promoted.as_ref().and_then(|key| primary.replicas.get_mut(key));
    if let Some(node) = promoted.map(|replica| &mut replica.node)
        && node.info_sent_at.is_none_or(|at| core.now - at >= PROMOTED_PERIOD)
        && core.send(node.link, Purpose::Info, &[&*command])
    {
        node.info_sent_at = Some(core.now);
    }
    let waited = core.now - primary.failover.step_at;
    // A primary that has taken the order and lives gives it up by itself, and keeps its writes.
    let link = core.links.get(&primary.node.link);
    let is_unanswered =
        link.is_some_and(|link| link.pending.contains(&Purpose::Coordinate(primary.name.clone())));
    // In a group, a forced failover loses nothing, and may be the only way past a primary without links.
    let target = primary.failover.promoted.as_ref().and_then(|key| primary.replicas.get(key));
    let is_in_group = target.is_some_and(|replica| replica.is_in_group);
    let is_late = waited > handover_timeout(primary);
    let must_force = primary.node.is_down() || (is_late && (is_unanswered || is_in_group));
    if primary.failover.cause == Cause::Coordinated && primary.failover.may_force && must_force {
        return force(core, primary);
    }
    if waited <= promotion_timeout(primary) {
        return;
    }

    // Without ABORT, FAILOVER ends by its own timeout, or leaves a replica that an ordinary failover replaces.
    if primary.failover.cause == Cause::Coordinated && !is_abort_unsafe(primary) {
        let command = server_command(&primary.options, "failover");
        core.send(primary.node.link, Purpose::Other, &[&*command, "ABORT"]);
    }
    abort(core, primary, "-failover-abort-slave-timeout");
}

/// Handles the promoted replica's confirmation that it is now a primary.
pub(crate) fn promoted(core: &mut Core, primary: &mut Primary, key: &str) {
    primary.config_epoch = primary.failover.epoch;
    if primary.failover.cause == Cause::Coordinated
        && let Some(replica) = primary.replicas.get(key)
    {
        persist_role(core, &primary.options, replica.node.link);
    }
    enter_step(core, primary, Step::Reconfigure);
    core.persist();
    warn_of_replica(core, primary, "+promoted-slave", key);
    if core.simulated.after_promotion {
        core.out.push(Output::Crash);
    }
    warn(core, primary, "+failover-state-reconf-slaves");
    let to = primary.current_addr().clone();
    scripts::reconfigured(core, primary, "leader", "start", &to);
    schedule_hello(core, primary);
    if primary.failover.has_paused {
        // Writers wait for these messages, so they do not wait for the next tick.
        schedule::run(core, primary);
    }
}

/// Schedules hello messages to all instances for the next tick.
fn schedule_hello(core: &Core, primary: &mut Primary) {
    let at = core.now - core.timing.publish_period - 1;
    let nodes = std::iter::once(&mut primary.node)
        .chain(primary.replicas.values_mut().map(|replica| &mut replica.node))
        .chain(primary.sentinels.values_mut().map(|peer| &mut peer.node));
    for node in nodes {
        node.hello_sent_at = at;
    }
}

/// Makes the other replicas follow the promoted replica, `parallel-syncs` at a time.
fn reconfigure(core: &mut Core, primary: &mut Primary) {
    let to = primary.current_addr().clone();
    let under_way = |replica: &Replica| matches!(replica.reconf, Reconf::Sent | Reconf::InProgress);
    let mut busy = primary.replicas.values().filter(|replica| under_way(replica)).count();
    let others: Vec<String> = primary
        .replicas
        .iter()
        .filter(|(_, replica)| !replica.promoted)
        .map(|(key, _)| key.clone())
        .collect();

    for key in &others {
        let Some(replica) = primary.replicas.get(key) else { continue };
        match replica.reconf {
            Reconf::Sent if core.now - replica.reconf_at > core.timing.replica_reconf_timeout => {
                // A replica that did not switch is corrected later.
                if let Some(replica) = primary.replicas.get_mut(key) {
                    replica.reconf = Reconf::Done;
                }
                notice_of_replica(core, primary, "-slave-reconf-sent-timeout", key);
            }
            Reconf::None
                if busy < primary.options.parallel_syncs as usize
                    && !replica.node.is_down()
                    && send_replicaof(core, primary, key, Some(&to)) =>
            {
                busy += 1;
                mark_sent(core, primary, key);
                notice_of_replica(core, primary, "+slave-reconf-sent", key);
            }
            _ => {}
        }
    }

    if primary.failover.has_paused {
        release_writers(core, primary);
    }
    if !primary.failover.has_paused {
        detect_end(core, primary, &others, &to);
    }
}

fn mark_sent(core: &Core, primary: &mut Primary, key: &str) {
    if let Some(replica) = primary.replicas.get_mut(key) {
        replica.reconf = Reconf::Sent;
        replica.reconf_at = core.now;
    }
}

fn detect_end(core: &mut Core, primary: &mut Primary, others: &[String], to: &Addr) {
    let waits = |key: &String| {
        let replica = &primary.replicas.get(key);
        replica.is_some_and(|one| one.reconf != Reconf::Done && !one.node.is_down())
    };
    let done = !others.iter().any(waits);
    let late = core.now - primary.failover.step_at > primary.failover_timeout();
    if !done && !late {
        return;
    }

    if !done {
        warn(core, primary, "+failover-end-for-timeout");
        for key in others {
            let is_open = primary.replicas.get(key).is_some_and(|replica| {
                !matches!(replica.reconf, Reconf::Done | Reconf::Sent)
                    && core.is_open(replica.node.link)
            });
            if is_open && send_replicaof(core, primary, key, Some(to)) {
                mark_sent(core, primary, key);
                notice_of_replica(core, primary, "+slave-reconf-sent-be", key);
            }
        }
    }

    warn(core, primary, "+failover-end");
    enter_step(core, primary, Step::UpdateConfig);
}

/// Completes the failover by recording the promoted replica as the primary.
fn update_config(core: &mut Core, primary: &mut Primary) {
    let to = primary.current_addr().clone();
    announce_switch(core, primary, &to);
    core.move_primary(primary, to);
}
