//! A process ends only for a reason, SIGTERM ends it in time, and it stays within its memory.

use ochre_base::trace::Trace;
use ochre_os::process::SIGABRT;
use ochre_os::simulation::Exit;

use super::Verdict;
use crate::history::{Cause, History, Life, Role, Trouble, before, is};
use crate::plan::{Plan, Topology};
use crate::seconds;
use crate::world::process_of;

pub(super) fn check(plan: &Plan, history: &History, verdict: &mut Verdict) {
    for (id, life) in history.lives.iter().enumerate() {
        let node = life.node;
        let peak = ochre_base::memory::peak_of(process_of(id));
        // The backtrace of a panic takes much memory, and the rule `exit` names the cause.
        let has_panicked = life.exit == Some(Exit::Signal(SIGABRT));
        if let Some(memory) = plan.memories.get(node).filter(|memory| peak > **memory)
            && !has_panicked
        {
            let text = format!("node {node} has taken {peak} bytes of its {memory}");
            verdict.broken("memory", life.span.start, text);
        }

        let has_bad_disk = history.suffers(node, &[Cause::FailingDisk], life.span.clone())
            || history.is_damaged(node, life.span.start);
        // A server that was promoted without a database refuses its AOF until that is rewritten.
        let refuses_aof = plan.servers.get(node).is_some_and(|server| server.is_misconfigured)
            && life.events(is!(Trace::AofNeedsDatabase)).next().is_some();
        // Old files may be from a time when the node was in another shard.
        let refuses_old_files = life.refuses_other_shard()
            && history.lives[..id].iter().any(|it| it.node == node && it.lost_files);
        let is_unexpected = match life.exit {
            Some(Exit::Signal(signal)) => signal == SIGABRT,
            Some(Exit::Code(code)) => {
                code != 0 && !has_bad_disk && !refuses_aof && !refuses_old_files
            }
            None => false,
        };
        if is_unexpected {
            let last = life.log.last().map_or("", |line| &line.text);
            let last = Vec::from_iter(last.lines().filter(|it| !it.is_empty()).take(3)).join(" ");
            verdict.broken("exit", life.span.end, format!("node {node} has ended: {last}"));
        }
        let is_misconfigured = plan.servers.iter().any(|server| server.is_misconfigured);
        let may_fail_to_read =
            history.suffers(node, &[Cause::FailingDisk, Cause::SlowDisk], life.span.clone());
        for event in life.events(is!(Trace::StreamError { .. })) {
            if let Trace::StreamError { error } = &event.trace
                && !is_misconfigured
                && !(may_fail_to_read && error.contains("IOERR"))
            {
                verdict.broken("stream", event.time, format!("node {node}: {error}"));
            }
        }
        check_shutdown(plan, history, life, verdict);
    }
}

/// Checks that a shutdown is quick and that a planned hand-over takes place, unless other faults
/// interfere.
fn check_shutdown(plan: &Plan, history: &History, life: &Life, verdict: &mut Verdict) {
    let Some(asked) = life.events(is!(Trace::ShutdownRequested)).next().map(|event| event.time)
    else {
        return;
    };
    let node = life.node;

    // On a slow link, the replicas may need all of `shutdown-timeout` for a burst.
    let may_lag = plan.kubernetes.is_some_and(|it| it.has_slow_links && it.has_loader);
    let limit = seconds(if may_lag { 12 } else { 6 });
    let bound = asked + limit;
    let mut troubles = history.troubles_in(before(bound, seconds(30)));
    // The restart that began this process is another fault, even if its span reaches the signal.
    let is_earlier = |it: &Trouble| it.span.start < life.span.start || it.span.end < asked;
    if troubles.any(|it| it.node != node || it.cause != Cause::Down || is_earlier(it)) {
        return;
    }
    // Like Redis, a server refuses to end before its first AOF is complete.
    if life.span.end > bound && !life.emits(is!(Trace::ShutdownAwaitsAof), asked..bound) {
        verdict.broken(
            "shutdown",
            bound,
            format!("node {node} still runs {limit:?} after SIGTERM"),
        );
    }
    let role = |life: &Life, time| life.state_at(time).map(|state| state.role);
    let replicas = plan.server_nodes().filter_map(|other| history.life_at(other, asked));
    let replicas = Vec::from_iter(replicas.filter(|other| {
        // An earlier signal may have begun the hand-over.
        let times = [asked.saturating_sub(seconds(1)), asked];
        times.iter().any(|time| role(other, *time) == Some(Role::Replica))
            && other.primary_at(asked) == Some(node)
    }));
    // The primaries of a new cluster still raise their epochs, and may pass the winner's.
    let is_new_cluster = plan.topology == Topology::Cluster && asked < seconds(4);
    let is_leader = plan.peers.is_some()
        && plan.sentinels.is_empty()
        && role(life, asked) == Some(Role::Primary)
        && life
            .emits(is!(Trace::Leading { .. }), life.span.start..asked.saturating_sub(seconds(5)));
    let can_hand_over = (plan.hands_over || is_leader)
        && !is_new_cluster
        && life.exit == Some(Exit::Code(0))
        && replicas.iter().any(|replica| !plan.servers[replica.node].is_misconfigured);
    let due = life.span.end + seconds(1);
    if can_hand_over && !replicas.iter().any(|replica| role(replica, due) == Some(Role::Primary)) {
        verdict.broken("hand-over", due, format!("node {node} has ended without a successor"));
    }
}
