//! Admits queries, slows writers down, and runs the background threads of the services.
//!
//! The threads exist while a service is on. Writers do not wake them: that would cost a system call.
//! They look for work every `IDLE`, and a query does what is left itself.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use ochre_base::clock::Ticks;
use ochre_base::memory::Working;
use ochre_base::token::Budget;
use ochre_command::Key;
use ochre_command::module::Work;
use ochre_command::spec::{CommandSpec, Flags, Special};
use ochre_keyspace::lazyfree::LazyFree;

use crate::context::Context;
use crate::engine::Engine;
use crate::maintenance::eviction::{Room, make_room_between_commands};
use crate::request::admit::Scope;
use crate::request::commit::commit;
use crate::request::{admit, handler, run};
use crate::state::mailbox::Message;
use crate::state::move_gate::Moving;
use crate::state::registry::Row;
use crate::state::services::Permit;
use crate::state::wait;
use crate::worker::{Caller, Worker};

/// The sleep of a background thread that has found no work.
const IDLE: Duration = Duration::from_millis(10);
/// Wait for exclusive mode, in milliseconds, from which a slow command is assumed to have delayed
/// the clients.
const PROMPT_MS: i64 = 100;
/// The time after such a wait in which no definition expires, in milliseconds.
const EXPIRY_PAUSE_MS: i64 = 1000;
/// Maximum number of background threads. More would contend for an index's lock.
const THREADS_MAX: usize = 8;

/// Whether [`admit`] must see this command.
#[inline(always)]
pub(crate) fn needs_admission(cx: &Context<'_>, row: &Row) -> bool {
    let services = &cx.engine.services;
    if services.is_behind.load(Relaxed) {
        return true;
    }

    let flags = row.spec.flags;
    let always = Flags::QUERY | Flags::ALL_NODES;
    match row.spec.special {
        Special::None if flags.intersects(always | Flags::RUNS_SCRIPT) => {
            flags.intersects(always) || services.is_building()
        }
        Special::None => false,
        Special::Exec => services.is_building(),
        special => {
            matches!(special, Special::ClusterPart | Special::ClusterSetslot | Special::Migrate)
        }
    }
}

/// The decision of the services about a command.
pub(crate) enum Verdict {
    /// The command may run.
    Run,
    /// The query may run while it holds this permit.
    RunQuery { _permit: Permit<'static> },
    /// The command may move keys or a slot while it holds this permit.
    RunMove { _permit: Moving<'static> },
    /// The command belongs to [`crate::cluster::gather`].
    InCluster,
    /// The client waits until its waker is called.
    Wait,
}

/// Applies back-pressure: a query waits while too many are running, and a write waits while a
/// service lags. A query, or a transaction or script with one, also waits for the data that it needs.
#[cold]
pub(crate) fn admit(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) -> Verdict {
    if cx.worker.is_replaying() {
        return Verdict::Run;
    }
    if let Some(verdict) = admit_in_cluster(cx, row) {
        return verdict;
    }

    let engine = cx.engine;
    let services = &engine.services;
    let waker = || admit::waker(engine, cx.session);
    let is_unready = || any_command(cx, row, args, |row, args| !is_ready(engine, row, args));
    let adds_work = || any_command(cx, row, args, |row, args| adds_work(engine, row, args));
    start_threads(engine);
    if row.spec.flags.contains(Flags::QUERY) {
        // A part does not wait for a scan here. Its coordinator does, if the part needs the index.
        let skips_wait = cx.worker.runs_part() && services.is_building();
        if let Some(_permit) = services.permit(|| skips_wait || is_ready(engine, row, args), waker)
        {
            return Verdict::RunQuery { _permit };
        }
    } else if !services.postpone_if(|| services.is_building() && is_unready(), waker)
        && !services.postpone_if(|| services.is_behind.load(SeqCst) && adds_work(), waker)
    {
        return Verdict::Run;
    }
    // A ticket would hold others back meanwhile.
    admit::end_wait(cx);
    run::postpone(cx, &wait::INDEX);
    Verdict::Wait
}

/// The verdict on a command that concerns other nodes; `None` for any other.
fn admit_in_cluster(cx: &mut Context<'_>, row: &Row) -> Option<Verdict> {
    let cluster = &cx.engine.cluster;
    let CommandSpec { flags, special, .. } = row.spec;
    if !cluster.is_on() || cx.worker.runs_part() || cx.session.import.is_some() {
        return None;
    }
    if !matches!(special, Special::Migrate | Special::ClusterSetslot) {
        let is_shared = flags.contains(Flags::ALL_NODES) || special == Special::ClusterPart;
        return is_shared.then_some(Verdict::InCluster);
    }

    let Some(_permit) = cluster.move_gate.try_move(cx.worker.now.steady_ms) else {
        run::postpone(cx, &wait::CLUSTER_QUERY);
        return Some(Verdict::Wait);
    };
    Some(Verdict::RunMove { _permit })
}

/// Whether a command passes a test, or for EXEC one of the queued commands.
fn any_command(
    cx: &Context<'_>,
    row: &Row,
    args: &[&[u8]],
    test: impl Fn(&Row, &[&[u8]]) -> bool,
) -> bool {
    match &cx.session.multi {
        Some(multi) if row.spec.special == Special::Exec => multi
            .queue
            .iter()
            .any(|queued| test(cx.engine.registry.row(queued.row), &queued.args())),
        _ => test(row, args),
    }
}

/// Whether a command can run without a long wait for a service.
pub(crate) fn is_ready(engine: &Engine, row: &Row, args: &[&[u8]]) -> bool {
    let services = engine.services.all();
    if row.spec.flags.contains(Flags::QUERY) {
        return services.iter().all(|it| it.is_ready(&row.spec, args));
    }
    let [_, script, rest @ ..] = args else { return true };
    let are_ready = |source: &[u8]| services.iter().all(|it| it.is_ready_for_script(source, rest));
    engine.scripts.with_source(row, script, are_ready).unwrap_or(true)
}

/// Whether a command may write a key for which a service lags.
fn adds_work(engine: &Engine, row: &Row, args: &[&[u8]]) -> bool {
    let lags = |key: &Key<'_>| engine.services.all().iter().any(|it| it.is_behind_for(key.name));
    row.spec.flags.intersects(Flags::WRITE | Flags::RUNS_SCRIPT)
        && handler::keys_of(row, args).iter().any(lags)
}

/// Starts the background threads if a service needs them. Call it a few times a second.
pub fn start_threads(engine: &'static Engine) {
    let services = &engine.services;
    let count = engine.mailboxes.len().min(THREADS_MAX);
    if services.threads.load(Relaxed) != 0 || engine.loading.is_on() {
        return;
    }
    let has_work = services.has_unlogged_definitions.load(Relaxed)
        || services.all().iter().any(|service| service.is_on());
    // Several threads may get here. Only the one that sets the count starts the threads.
    if !has_work || services.threads.compare_exchange(0, count, SeqCst, SeqCst).is_err() {
        return;
    }
    for _ in 0..count {
        if engine.host.spawn_blocking("indexer", Box::new(move || work(engine))).is_err() {
            end_thread(engine);
        }
    }
}

fn work(engine: &'static Engine) {
    let services = &engine.services;
    let mut woken_ns = Ticks::ZERO;
    let mut was_busy = false;
    let mut worker = Worker::new(engine, 0, LazyFree::inline(), 0);
    while !engine.is_stopping() {
        if services.is_building() {
            evict_for_build(engine, &mut worker);
        }

        let budget = Budget::begin(engine.command_budget(&worker.runtime.settings));
        let working = Working::begin();
        let work = services.all().iter().map(|service| service.work(&engine.shards, engine)).max();
        drop(working);
        drop(budget);
        let is_behind = services.all().iter().any(|service| service.is_behind());
        let was_behind = services.is_behind.swap(is_behind, SeqCst);
        let now_ns = engine.host.ticks_ns();
        let is_due = (now_ns - woken_ns) >= IDLE.as_nanos() as u64;
        // A woken client that still must wait wakes this thread. So an idle thread keeps its interval.
        let has_caught_up = was_busy && work != Some(Work::Done) || was_behind && !is_behind;
        was_busy = work == Some(Work::Done);
        if has_caught_up || is_due {
            services.wake_clients();
            woken_ns = now_ns;
            maintain(engine, &mut worker);
        }
        match work {
            Some(Work::Done) => {}
            Some(Work::Idle) => services.sleep(IDLE),
            Some(Work::Off) | None => break,
        }
    }
    end_thread(engine);
}

/// Evicts keys for the data that a service builds, as the gate does for a client's write.
fn evict_for_build(engine: &'static Engine, worker: &mut Worker) {
    let had_failed = engine.services.has_eviction_failed.load(Relaxed);

    let has_failed = match make_room_between_commands(engine, worker, 0) {
        Ok(Room::Enough | Room::Evicting) => false,
        Ok(Room::Suspended | Room::Full(_)) => true,
        // Keys are in use or about to shrink, so it is unknown whether there will be room.
        Err(_) | Ok(Room::Awaited(_)) => had_failed,
    };
    // A thread without news must not overwrite what another has found meanwhile.
    if has_failed != had_failed {
        engine.services.has_eviction_failed.store(has_failed, Relaxed);
    }

    // The event loops write the AOF and feed the replicas.
    if std::mem::take(&mut worker.work.logged_to) > 0 {
        engine.send_to_all(|| Message::Wake);
    }
}

/// Deletes the services' expired definitions, and logs the remaining definitions if a replica needs
/// them. Writes only while expired keys may be deleted.
fn maintain(engine: &'static Engine, worker: &mut Worker) {
    let services = &engine.services;
    let is_primary = || !engine.primary_link.is_on() && !engine.loading.is_on();
    let may_run =
        |worker: &Worker| is_primary() && !worker.keeps_expired(engine) && !engine.failover.is_on();

    worker.begin_iteration(engine, engine.host.now());
    let asked_ms = worker.now.steady_ms;
    // No node of a cluster may drop a definition by itself.
    let may_expire = is_primary() && !engine.cluster.is_on();
    let expired = services.all().iter().filter(|it| it.has_expired(asked_ms, may_expire));
    if !is_primary() {
        services.has_unlogged_definitions.store(false, SeqCst);
    }

    // A waiting command may be a query, which ends the idle time.
    let is_paused = || asked_ms < services.expiry_resumes_ms.load(SeqCst);
    let is_due = expired.count() > 0 && engine.shards.tickets() == 0 && !is_paused();
    if (is_due || services.has_unlogged_definitions.load(SeqCst))
        && let Some(mut locked) = admit::blocking(engine, worker, Scope::Exclusive, may_run)
    {
        locked.widen_all();
        debug_assert!(locked.holds_all(), "`expire` and `as_commands` need all shards");
        worker.work.writes = true;
        let has_unlogged_definitions = services.has_unlogged_definitions.swap(false, SeqCst);

        // After a long wait, queries may still lie unread in their sockets.
        if worker.now.steady_ms - asked_ms >= PROMPT_MS {
            services.expiry_resumes_ms.store(worker.now.steady_ms + EXPIRY_PAUSE_MS, SeqCst);
        }

        worker.with_data(engine, &mut locked, Caller::server(0), |data| {
            for service in services.all() {
                if is_due && !is_paused() {
                    service.expire(data);
                }
                if has_unlogged_definitions {
                    service.as_commands(&mut |words| data.effect(words.iter()));
                }
            }
        });

        commit(engine, worker, &mut locked, 0);
        drop(locked);
        worker.runner.leave();

        // The event loops write the AOF and feed the replicas.
        engine.send_to_all(|| Message::Wake);
    }
}

fn end_thread(engine: &Engine) {
    engine.services.is_behind.store(false, SeqCst);
    engine.services.threads.fetch_sub(1, SeqCst);
    engine.services.wake_clients();
}
