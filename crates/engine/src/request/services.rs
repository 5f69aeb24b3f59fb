//! Admits queries, slows writers down, and runs the background threads of the services.
//!
//! The threads exist while a service is on. Writers do not wake them: that would cost a system call.
//! They look for work every `IDLE`, and a query does what is left itself.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use ochre_base::memory::Working;
use ochre_base::token::Budget;
use ochre_command::Key;
use ochre_command::module::Work;
use ochre_command::spec::Flags;
use ochre_keyspace::lazyfree::LazyFree;

use crate::context::Context;
use crate::engine::Engine;
use crate::request::admit::Scope;
use crate::request::commit::commit;
use crate::request::{admit, handler};
use crate::session::Wait;
use crate::state::mailbox::Message;
use crate::state::registry::Row;
use crate::state::services::Permit;
use crate::worker::{Caller, Worker};

/// The sleep of a background thread that has found no work.
const IDLE: Duration = Duration::from_millis(10);
/// Wait for exclusive mode, in milliseconds, from which a slow command is assumed to have delayed
/// the clients.
const PROMPT_MS: i64 = 100;
/// Maximum number of background threads. More would contend for an index's lock.
const THREADS_MAX: usize = 8;

/// Whether [`admit`] must see this command.
#[inline(always)]
pub(crate) fn has_say(cx: &Context<'_>, row: &Row) -> bool {
    row.spec.flags.contains(Flags::QUERY) || cx.engine.services.is_behind.load(Relaxed)
}

/// The decision of the services about a command.
pub(crate) enum Verdict {
    /// The command may run.
    Run,
    /// The query may run while it holds this permit.
    RunQuery(Permit<'static>),
    /// The client waits until its waker is called.
    Wait,
}

/// Applies back-pressure: a query waits while too many are running, and a write waits while a
/// service lags.
#[cold]
pub(crate) fn admit(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) -> Verdict {
    let services = &cx.engine.services;
    let flags = row.spec.flags;
    let waker = || admit::waker(cx.engine, cx.session);
    let has_followed = |row: &Row, args: &[&[u8]]| {
        let is_followed = |key: &Key<'_>| services.all().iter().any(|it| it.follows(key.name));
        row.spec.flags.intersects(Flags::WRITE | Flags::RUNS_SCRIPT)
            && handler::keys_of(row, args).iter().any(is_followed)
    };
    let adds_work = || match &cx.session.multi {
        Some(multi) if flags.contains(Flags::RUNS_QUEUE) => multi.queue.iter().any(|queued| {
            let args = Vec::from_iter(queued.args.iter().map(Vec::as_slice));
            has_followed(cx.engine.registry.row(queued.row), &args)
        }),
        _ => has_followed(row, args),
    };
    if cx.worker.must_obey() {
        return Verdict::Run;
    } else if flags.contains(Flags::QUERY) {
        start_threads(cx.engine);
        if let Some(permit) = services.permit(|it| it.is_ready(&row.spec, args), waker) {
            return Verdict::RunQuery(permit);
        }
    } else if !adds_work() || !services.hold_writer(waker) {
        return Verdict::Run;
    }
    // A ticket would hold others back meanwhile.
    admit::end_wait(cx);
    cx.session.wait = Some(Wait::Turn);
    Verdict::Wait
}

/// Starts the background threads if a service needs them. Call it a few times a second.
pub fn start_threads(engine: &'static Engine) {
    let services = &engine.services;
    let count = engine.mailboxes.len().min(THREADS_MAX);
    if services.threads.load(Relaxed) != 0 || engine.loading.is_on() {
        return;
    }
    let has_work = services.owes_definitions.load(Relaxed)
        || services.all().iter().any(|service| service.is_on());
    // Several threads may get here. Only the one that sets the count starts the threads.
    if !has_work || services.threads.compare_exchange(0, count, SeqCst, SeqCst).is_err() {
        return;
    }
    for _ in 0..count {
        if engine.host.run_aside("indexer", Box::new(move || work(engine))).is_err() {
            end_thread(engine);
        }
    }
}

fn work(engine: &'static Engine) {
    let services = &engine.services;
    let mut woken_ns = 0;
    let mut worker = Worker::new(engine, 0, LazyFree::inline(), 0);
    while !engine.is_stopping() {
        let budget = Budget::begin(engine.command_budget(&worker.runtime.settings));
        let working = Working::begin();
        let work = services.all().iter().map(|service| service.work(&engine.shards)).max();
        drop(working);
        drop(budget);
        let is_behind = services.all().iter().any(|service| service.is_behind());
        let was_behind = services.is_behind.swap(is_behind, SeqCst);
        let now_ns = engine.host.ticks_ns();
        let is_due = now_ns.saturating_sub(woken_ns) > IDLE.as_nanos() as u64;
        if work != Some(Work::Done) || is_due || (was_behind && !is_behind) {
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

/// Deletes the services' expired definitions, and logs the remaining definitions if a replica needs
/// them. Writes only while expired keys may be deleted.
fn maintain(engine: &'static Engine, worker: &mut Worker) {
    let services = &engine.services;
    let is_primary = || !engine.primary_link.is_on() && !engine.loading.is_on();
    let may_run =
        |worker: &Worker| is_primary() && !worker.keeps_expired(engine) && !engine.failover.is_on();
    worker.begin_iteration(engine, engine.host.now());
    let asked_ms = worker.now.steady_ms;
    let expired = services.all().iter().filter(|it| it.has_expired(asked_ms, is_primary()));
    if !is_primary() {
        services.owes_definitions.store(false, SeqCst);
    }
    if (expired.count() > 0 || services.owes_definitions.load(SeqCst))
        && let Some(mut locked) = admit::blocking(engine, worker, Scope::Exclusive, may_run)
    {
        locked.widen_all();
        debug_assert!(locked.holds_all(), "`expire` and `as_commands` need all shards");
        worker.work.writes = true;
        let owes_definitions = services.owes_definitions.swap(false, SeqCst);
        // After a long wait, the queries that have waited too go first. They may end the idle time.
        let is_prompt = worker.now.steady_ms - asked_ms < PROMPT_MS;
        worker.with_data(engine, &mut locked, Caller::server(0), |data| {
            for service in services.all() {
                if is_prompt {
                    service.expire(data);
                }
                if owes_definitions {
                    service.as_commands(&mut |words| data.effect(words.iter()));
                }
            }
        });
        commit(engine, worker, &mut locked, 0);
        drop(locked);
        worker.runner.leave();
        // The event loops write the AOF and feed the replicas.
        engine.send_to_all(|| Message::Wake);
        if !is_prompt {
            engine.host.sleep(PROMPT_MS as f64 / 1000.0);
        }
    }
}

fn end_thread(engine: &Engine) {
    engine.services.is_behind.store(false, SeqCst);
    engine.services.threads.fetch_sub(1, SeqCst);
    engine.services.wake_clients();
}
