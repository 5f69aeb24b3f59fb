//! What CONFIG SET does to the process: it opens ports, changes the directory, switches the AOF.
//!
//! A directive's row names its actions, and [`ACTIONS`] has their functions. An action makes the process
//! match the settings that it is given. If it fails, it has changed nothing. Otherwise it returns its [`Undo`].
//! So there is one rollback for all: after a failure, the earlier actions are undone in reverse order.
//!
//! Failure: a rollback can fail too, as when another program has taken the old port. That is logged, and
//! the rollback goes on with the other actions.

use std::io;
use std::sync::atomic::Ordering;

use ochre_config::get_set::SetError;
use ochre_config::snapshot::{OomMode, Supervised};
use ochre_config::{Id, Settings, table};
use ochre_engine::engine::Engine;
use ochre_engine::state::slot_migration::Side;
use ochre_engine::state::snapshots::Work;

use super::host::Process;
use crate::link::members;
use crate::persist::aof::rewrite::After;
use crate::persist::cold::ColdError;
use crate::process::{allocator, container, crash, enter_dir, instance, log, open_files, reason};
use crate::sentinel_port;
use crate::sockets::tls::Tls;
use crate::web::console::Console;
use crate::web::metrics::Metrics;
use crate::web::port::PortError;

/// The actions by name, in the order in which they run. Each runs once, however many changed directives name it.
const ACTIONS: &[(&str, Action)] = &[
    ("check-group", Fallible(check_group)),
    ("check-primary-port", Fallible(check_primary_port)),
    ("check-sentinel-port", Fallible(check_sentinel_port)),
    ("open-files", Fallible(allow_open_files)),
    // TLS comes before the ports, so that their first clients can use it.
    ("tls", Fallible(load_tls)),
    ("change-dir", Fallible(change_dir)),
    ("lock-aof", Fallible(lock_aof)),
    ("oom-score", Fallible(set_oom_score)),
    ("metrics", Fallible(|change| move_web_port(change, open_metrics))),
    ("console", Fallible(|change| move_web_port(change, open_console))),
    ("listen", Fallible(|change| listen(change, Cause::Port))),
    ("bind", Fallible(|change| listen(change, Cause::Bind))),
    ("sentinel-port", Fallible(|change| move_web_port(change, open_sentinel_port))),
    // The file cannot shrink again, so this is the last action that can fail.
    ("cold-file", Fallible(follow_maxdisk)),
    ("allocator-thread", Final(switch_allocator_thread)),
    ("check-maxmemory", Final(|change| container::check_maxmemory(change.settings))),
    ("note-writable", Final(note_writable)),
    ("configure", Always(configure)),
    ("end-aof-history", Final(|change| change.process.aof.end_history(change.settings))),
    ("switch-aof", Final(switch_aof)),
];

/// The function of an action. The fallible ones come first in [`ACTIONS`], so no other is ever rolled back.
#[derive(Clone, Copy)]
enum Action {
    /// It can refuse the change, and then has no effect.
    Fallible(FallibleFn),
    /// It cannot fail.
    Final(fn(&Change<'_>)),
    /// It cannot fail, and is so cheap that it runs after every change. No directive names it.
    Always(fn(&Change<'_>)),
}

use Action::{Always, Fallible, Final};

type FallibleFn = fn(&Change<'_>) -> Result<Undo, Cause>;

/// The way to undo an action that has succeeded.
enum Undo {
    /// Run the action again with the old settings. This is the usual choice.
    RunAgain,
    /// Call this, because the old settings are not enough: a file that they name may have changed.
    Call(Box<dyn FnOnce()>),
}

/// The input of an action.
struct Change<'a> {
    process: &'a Process,
    /// It has the old settings until all actions have run.
    engine: &'static Engine,
    /// The settings that the process is to have.
    settings: &'a Settings,
}

/// A directive whose new value the process cannot apply.
#[derive(Debug)]
pub(crate) struct NotApplied {
    pub(super) id: Id,
    pub(super) cause: Cause,
}

/// The reason that a directive cannot be applied.
#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error(transparent)]
    Cold(#[from] ColdError),
    #[error("it affects the whole process, which an embedded server does not own")]
    WholeProcess,
    #[error(
        "memory is not counted unless the program's global allocator is ochre_server::Allocator"
    )]
    MemoryNotCounted,
    #[error("the AOF would stay in the old directory. Set appendonly to no first")]
    AofIsOn,
    #[error("the files of the group would stay in the old directory. Stop the node, and move them")]
    PeersAreSet,
    #[error("slots of this node are moving. Finish or cancel that first")]
    SlotsMove,
    #[error("set it to 0 first, and wait until INFO shows no sync_state")]
    GroupIsOn,
    #[error("group-peers cannot be used by a sentinel or in a cluster. Remove it")]
    PeersInOtherMode,
    #[error(
        "group-peers needs a min-sync-replicas above 0. On running servers, ochre-cli --group create \
         sets both, and ochre-cli --group leave ends the group"
    )]
    PeersWithoutQuorum,
    #[error("with this min-sync-replicas, group-peers must list at least {0} nodes")]
    TooFewPeers(usize),
    #[error(
        "primary-port cannot be used by a sentinel or in a cluster. Remove it, and tls-primary-port"
    )]
    PrimaryPortInOtherMode,
    #[error(
        "primary-port and tls-primary-port each need a number that no other port of the node has"
    )]
    PrimaryPortTaken,
    #[error(
        "tls-primary-port needs tls-replication yes, or a replica would pass its clients on in clear text"
    )]
    PrimaryPortInClearText,
    #[error("sentinel-port cannot be used by a sentinel or in a cluster. Remove it")]
    SentinelPortInOtherMode,
    #[error("sentinel-port needs group-peers. List the nodes there, or set sentinel-port to 0")]
    SentinelPortWithoutPeers,
    #[error("sentinel-port has the same number as {0}. Change one of them")]
    SentinelPortTaken(&'static str),
    #[error("group-name cannot be empty. Set it to the name that the clients ask for")]
    NoGroupName,
    #[error("{}", reason(.0))]
    Directory(io::Error),
    #[error(
        "The operating system is not able to handle the specified number of clients, try with \
         {most}"
    )]
    OpenFiles { most: u32 },
    #[error(
        "a relayed client needs two open files, and the system allows too few. Set maxclients to \
         {most}, or raise 'ulimit -n'"
    )]
    OpenFilesForRelays { most: u32 },
    #[error("Unable to update TLS configuration. Check server logs.")]
    Tls,
    #[error("Failed to set current oom_score_adj. Check server logs.")]
    OomScore,
    #[error("Unable to listen on this port. Check server logs.")]
    Port,
    #[error("Failed to bind to specified addresses.")]
    Bind,
    #[error(transparent)]
    AofInUse(crate::persist::aof::lock::InUse),
    #[error(transparent)]
    Web(PortError),
}

impl Cause {
    fn of(self, id: Id) -> NotApplied {
        NotApplied { id, cause: self }
    }
}

/// Runs the actions of the `changed` directives. After an error, the process is as it was.
pub(super) fn apply(
    process: &Process,
    engine: &'static Engine,
    settings: &Settings,
    changed: &[Id],
) -> Result<(), SetError> {
    let mut done = Vec::new();
    let result = run_all(&Change { process, engine, settings }, changed, &mut done);
    let Err(NotApplied { id, cause }) = result else { return Ok(()) };

    log::warning(&format!(
        "Failed applying new configuration. Possibly related to new {} setting. \
         Restoring previous settings.",
        id.directive().name
    ));
    let old = Change { process, engine, settings: &engine.settings() };
    for (run, undo) in done.into_iter().rev() {
        match undo {
            Undo::RunAgain => report_rollback(run(&old).map(drop)),
            Undo::Call(restore) => restore(),
        }
    }
    Err(SetError::not_applied(id, cause.to_string()))
}

fn report_rollback(result: Result<(), Cause>) {
    if let Err(cause) = result {
        log::warning(&format!("Cannot restore the previous settings: {cause}"));
    }
}

/// Runs the actions until one fails. Lists the fallible ones that have succeeded in `done`.
fn run_all(
    change: &Change<'_>,
    changed: &[Id],
    done: &mut Vec<(FallibleFn, Undo)>,
) -> Result<(), NotApplied> {
    if !instance::owns_process()
        && let Some(refused) = refused_if_embedded(change.settings)
    {
        return Err(refused);
    }

    for (name, action) in ACTIONS {
        let named_by = changed.iter().find(|id| id.directive().actions.contains(name));
        match (*action, named_by) {
            (Fallible(run), Some(id)) => {
                done.push((run, run(change).map_err(|cause| cause.of(*id))?));
            }
            (Final(run), Some(_)) | (Always(run), _) => run(change),
            (Fallible(_) | Final(_), None) => {}
        }
    }
    Ok(())
}

/// Finds a directive that an embedded server does not support, with the reason.
pub(super) fn refused_if_embedded(settings: &Settings) -> Option<NotApplied> {
    let counts = ochre_base::memory::used() > 0;
    [
        (settings.daemonize, const { table::id("daemonize") }, Cause::WholeProcess),
        (
            settings.supervised != Supervised::No,
            const { table::id("supervised") },
            Cause::WholeProcess,
        ),
        (settings.pidfile.is_some(), const { table::id("pidfile") }, Cause::WholeProcess),
        (settings.huge_pages, const { table::id("huge-pages") }, Cause::WholeProcess),
        (
            settings.oom_score.mode != OomMode::Left,
            const { table::id("oom-score-adj") },
            Cause::WholeProcess,
        ),
        (
            settings.maxmemory > 0 && !counts,
            const { table::id("maxmemory") },
            Cause::MemoryNotCounted,
        ),
    ]
    .into_iter()
    .find_map(|(is_refused, id, why)| is_refused.then(|| why.of(id)))
}

/// Runs the actions that the start needs too, just before the event loops begin. A failure ends the start.
pub(super) fn run_at_start(
    process: &Process,
    engine: &'static Engine,
    settings: &Settings,
) -> Result<(), Cause> {
    let change = Change { process, engine, settings };
    open_metrics(&change)?;
    open_console(&change)?;
    open_sentinel_port(&change)
}

/// Refuses a `group-peers` that cannot work with the other settings.
pub(super) fn validate_peers(engine: &Engine, settings: &Settings) -> Result<(), Cause> {
    let needed = 2 * settings.sync_replicas + 1;
    match settings.group_peers.len() {
        0 => Ok(()),
        _ if settings.cluster.enabled || engine.is_sentinel() => Err(Cause::PeersInOtherMode),
        _ if settings.sync_replicas == 0 => Err(Cause::PeersWithoutQuorum),
        listed if listed < needed => Err(Cause::TooFewPeers(needed)),
        _ => Ok(()),
    }
}

/// Refuses a value of `min-sync-replicas` or `group-peers` that cannot take effect now.
fn check_group(&Change { engine, settings, .. }: &Change<'_>) -> Result<Undo, Cause> {
    validate_peers(engine, settings)?;
    if [0, engine.settings().sync_replicas].contains(&settings.sync_replicas) {
        return Ok(Undo::RunAgain);
    }
    if engine.group.is_on() {
        return Err(Cause::GroupIsOn);
    }

    let is_running = |side| !engine.cluster.running(side).is_empty();
    let moves_slots = is_running(Side::Export)
        || is_running(Side::Import)
        || !engine.cluster.open_slots().is_empty();
    if moves_slots { Err(Cause::SlotsMove) } else { Ok(Undo::RunAgain) }
}

fn follow_maxdisk(change: &Change<'_>) -> Result<Undo, Cause> {
    change.process.cold.follow(change.engine, change.settings)?;
    Ok(Undo::RunAgain)
}

fn check_primary_port(change: &Change<'_>) -> Result<Undo, Cause> {
    validate_primary_port(change.engine, change.settings).map(|()| Undo::RunAgain)
}

/// Refuses a `primary-port` or `tls-primary-port` that cannot work with the other settings.
pub(super) fn validate_primary_port(engine: &Engine, settings: &Settings) -> Result<(), Cause> {
    let ports =
        [settings.primary_port, settings.tls.primary_port, settings.port, settings.tls.port];
    let is_taken = |at: usize| ports[at] != 0 && ports[at + 1..].contains(&ports[at]);

    if settings.has_primary_port() && (settings.cluster.enabled || engine.is_sentinel()) {
        return Err(Cause::PrimaryPortInOtherMode);
    }
    if is_taken(0) || is_taken(1) {
        return Err(Cause::PrimaryPortTaken);
    }
    if settings.tls.primary_port != 0 && !settings.tls.replication {
        return Err(Cause::PrimaryPortInClearText);
    }
    Ok(())
}

fn check_sentinel_port(change: &Change<'_>) -> Result<Undo, Cause> {
    validate_sentinel_port(change.engine, change.settings).map(|()| Undo::RunAgain)
}

/// Refuses a `sentinel-port` that cannot work with the other settings.
pub(super) fn validate_sentinel_port(engine: &Engine, settings: &Settings) -> Result<(), Cause> {
    let others = [
        ("port", settings.port),
        ("tls-port", settings.tls.port),
        ("primary-port", settings.primary_port),
        ("tls-primary-port", settings.tls.primary_port),
        ("metrics-port", settings.web.metrics.port),
        ("console-port", settings.web.console.port),
    ];
    let same = others.into_iter().find(|(_, port)| *port == settings.sentinel_port);

    match same {
        _ if settings.sentinel_port == 0 => Ok(()),
        _ if settings.cluster.enabled || engine.is_sentinel() => {
            Err(Cause::SentinelPortInOtherMode)
        }
        _ if settings.group_peers.is_empty() => Err(Cause::SentinelPortWithoutPeers),
        _ if settings.group_name.is_empty() => Err(Cause::NoGroupName),
        Some((name, _)) => Err(Cause::SentinelPortTaken(name)),
        None => Ok(()),
    }
}

fn allow_open_files(&Change { process, settings, .. }: &Change<'_>) -> Result<Undo, Cause> {
    if instance::owns_process() {
        open_files::allow(settings, process.loops).map_err(|most| {
            if settings.has_primary_port() {
                Cause::OpenFilesForRelays { most }
            } else {
                Cause::OpenFiles { most }
            }
        })?;
    }
    Ok(Undo::RunAgain)
}

fn load_tls(&Change { process, settings, .. }: &Change<'_>) -> Result<Undo, Cause> {
    let prepared = Tls::prepare(settings).map_err(|_| Cause::Tls)?;
    let tls = &process.listening.tls;
    let previous = tls.put(prepared);
    Ok(Undo::Call(Box::new(move || drop(tls.put(previous)))))
}

fn change_dir(&Change { engine, settings, .. }: &Change<'_>) -> Result<Undo, Cause> {
    if settings.append_only && settings.dir != engine.settings().dir {
        return Err(Cause::AofIsOn);
    }
    if !settings.group_peers.is_empty() && settings.dir != engine.settings().dir {
        return Err(Cause::PeersAreSet);
    }
    enter_dir(&settings.dir).map_err(Cause::Directory)?;
    Ok(Undo::RunAgain)
}

fn set_oom_score(&Change { process, engine, settings }: &Change<'_>) -> Result<Undo, Cause> {
    process.oom_score.change(settings.oom_score, engine.primary_link.is_on()).map_err(|error| {
        log::warning(&format!("Unable to write oom_score_adj: {error}"));
        Cause::OomScore
    })?;
    Ok(Undo::RunAgain)
}

/// A web port that cannot be opened is closed, so this goes back to the old one.
fn move_web_port(
    change: &Change<'_>,
    open: fn(&Change<'_>) -> Result<(), Cause>,
) -> Result<Undo, Cause> {
    let old = Change { settings: &change.engine.settings(), ..*change };
    open(change).inspect_err(|_| report_rollback(open(&old)))?;
    Ok(Undo::RunAgain)
}

fn open_metrics(&Change { process, engine, settings }: &Change<'_>) -> Result<(), Cause> {
    let place = &settings.web.metrics;
    process
        .metrics
        .change(place, process.clock, &process.listening.tls, Metrics(engine))
        .map_err(Cause::Web)
}

fn open_console(&Change { process, engine, settings }: &Change<'_>) -> Result<(), Cause> {
    let place = &settings.web.console;
    let site = Console::new(engine, process.entrance);
    process.console.change(place, process.clock, &process.listening.tls, site).map_err(Cause::Web)
}

fn open_sentinel_port(&Change { process, engine, settings }: &Change<'_>) -> Result<(), Cause> {
    sentinel_port::change(&process.sentinel_port, engine, &process.listening.tls, settings)
        .map_err(Cause::Web)
}

fn listen(change: &Change<'_>, refusal: Cause) -> Result<Undo, Cause> {
    change.process.listening.change(change.settings).map_err(|_| refusal)?;
    Ok(Undo::RunAgain)
}

fn switch_allocator_thread(change: &Change<'_>) {
    if instance::owns_process() {
        allocator::run_in_background(change.settings.allocator_thread);
    }
}

/// Records that this replica's clients may have written to it.
fn note_writable(change: &Change<'_>) {
    change.engine.primary_link.was_writable.store(true, Ordering::Relaxed);
}

/// Passes the settings to the parts that keep their own copy of some.
fn configure(&Change { process, engine, settings }: &Change<'_>) {
    process.links.identity.configure(engine, settings);
    members::configure(engine, process.links, settings);
    crash::configure(settings.crash_log);
    log::configure(settings);
}

/// Refuses to switch on an AOF that another server writes.
fn lock_aof(&Change { process, engine, settings }: &Change<'_>) -> Result<Undo, Cause> {
    if settings.append_only {
        process.aof.lock(engine, settings).map_err(Cause::AofInUse)?;
    }
    Ok(Undo::RunAgain)
}

/// Starts or stops the AOF. If a snapshot is in progress, the AOF starts after it.
fn switch_aof(&Change { process, engine, settings }: &Change<'_>) {
    let aof = process.aof;
    let now_s = process.clock.now().steady_ms.second();
    if !settings.append_only {
        aof.switch_off(engine);
    } else if !aof.is_on()
        && let Some(claim) = engine.saves.try_claim(Work::Rewrite, now_s)
    {
        // A failure is in the log and in INFO, and the task `keep-aof` tries again.
        drop(process.start_rewrite(engine, claim, After::Written));
    } else if !aof.is_on() && engine.saves.running() != Some(Work::Rewrite) {
        engine.saves.change(|state| state.rewrite_scheduled = true);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_directives_name_exactly_the_actions_that_exist() {
        let named = BTreeSet::from_iter(Id::all().flat_map(|id| id.directive().actions));
        let needing_a_name = ACTIONS.iter().filter(|(_, action)| !matches!(action, Always(_)));
        assert_eq!(named, needing_a_name.map(|(name, _)| name).collect());
    }

    #[test]
    fn no_action_can_fail_after_one_that_cannot_be_undone() {
        assert!(ACTIONS.is_sorted_by_key(|(_, action)| !matches!(action, Fallible(_))));
    }
}
