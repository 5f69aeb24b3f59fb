//! The threads that coordinate commands.
//!
//! The client is blocked, and gets its reply through its mailbox. A thread holds no lock, ticket or query
//! permit, or two coordinators could block each other's parts. Threads start on demand, and end when idle.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use ochre_acl::{Grant, Request};
use ochre_base::clock::Ticks;
use ochre_base::memory::Working;
use ochre_base::token::{Stop, Watch, Watched};
use ochre_command::parts::Role;
use ochre_command::{ReplyError, Result};
use ochre_keyspace::lazyfree::LazyFree;
use ochre_resp::{Output, Protocol};

use super::rounds::Coordinator;
use crate::context::Context;
use crate::engine::Engine;
use crate::request::blocking;
use crate::request::handler::{Call, call_handler};
use crate::session::ReplyMode;
use crate::state::clients::{ClientInfo, FLAG_CLOSING};
use crate::state::coordinators::{Job, Pool};
use crate::state::mailbox::Message;
use crate::state::registry::Row;
use crate::worker::{Caller, Worker};

/// Maximum number of threads in a pool.
const THREADS_MAX: usize = 16;
/// An idle thread ends after this time.
const IDLE: Duration = Duration::from_secs(2);
/// An idle connection is closed after this time.
const LINK_IDLE_NS: u64 = 60_000_000_000;
const PERIOD_NS: u64 = 1_000_000_000;

/// Blocks a client until a thread has coordinated its command.
pub(crate) fn coordinate(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) {
    park(cx, row, job_of(cx, row, args));
}

pub(super) fn job_of(cx: &Context<'_>, row: &Row, args: &[&[u8]]) -> Job {
    let session = &cx.session;
    Job {
        row: row.id,
        args: args.iter().map(|arg| arg.to_vec()).collect(),
        db: session.db,
        protocol: session.protocol,
        user: if session.access.unrestricted { None } else { session.access.user.clone() },
        client: Some(Arc::clone(&session.info)),
        forwarded: None,
        queued_at_ns: cx.engine.host.ticks_ns(),
    }
}

pub(super) fn park(cx: &mut Context<'_>, row: &Row, job: Job) {
    let is_muted = matches!(cx.session.reply_mode, ReplyMode::Off | ReplyMode::Skip);
    blocking::begin(cx, row, None);
    if let Some(blocked) = cx.session.blocked_mut() {
        blocked.is_running = true;
        blocked.is_muted = is_muted;
    }

    cx.worker.runner.leave();
    submit(cx.engine, job);
}

/// Repeats postponed commands, starts periodic ones, and closes idle connections. Call it a few times a
/// second.
pub fn tick(engine: &'static Engine) {
    let Some(handle) = engine.cluster.handle() else { return };
    let state = &engine.cluster.coordinators;
    let now_ns = engine.host.ticks_ns();

    let postponed = std::mem::take(&mut *state.postponed.lock());
    postponed.into_iter().for_each(|job| submit(engine, job));

    if now_ns < state.periodic_due_ns.load(SeqCst) || engine.loading.is_on() {
        return;
    }
    state.periodic_due_ns.store(now_ns + PERIOD_NS, SeqCst);

    let view = handle.view();
    state.contacts.lock().retain(|node, contact| {
        contact.idle.retain(|(_, used_ns)| now_ns < *used_ns + LINK_IDLE_NS);
        // A replica is never asked again, so its refusal would stay.
        contact.refusing.take_if(|_| view.node(node).is_some_and(|it| it.is_replica));
        view.node(node).is_some()
    });

    for name in engine.services.all().iter().filter_map(|service| service.periodic_command()) {
        let Some(row) = engine.registry.resolve(&[name.as_bytes()]) else { continue };
        state.periodic_due_ns.store(Ticks::MAX, SeqCst);
        submit(
            engine,
            Job {
                row: row.id,
                args: vec![name.into()],
                db: 0,
                protocol: Protocol::Resp2,
                user: None,
                client: None,
                forwarded: None,
                queued_at_ns: now_ns,
            },
        );
    }
}

fn submit(engine: &'static Engine, job: Job) {
    let state = &engine.cluster.coordinators;
    let pool = if job.forwarded.is_some() { &state.forwarded } else { &state.direct };

    let mut queue = pool.queue.lock();
    queue.jobs.push_back(job);
    if queue.jobs.len() <= queue.idle_threads || queue.threads == THREADS_MAX {
        drop(queue);
        return pool.added.notify_one();
    }
    queue.threads += 1;
    drop(queue);

    if let Err(why) =
        engine.host.spawn_blocking("coordinator", Box::new(move || work(engine, pool)))
    {
        let mut queue = pool.queue.lock();
        queue.threads -= 1;
        let orphans = if queue.threads == 0 { std::mem::take(&mut queue.jobs) } else { [].into() };
        drop(queue);

        for job in orphans {
            finish(engine, job, Err(ReplyError::new(format!("ERR Cannot start a thread: {why}"))));
        }
    }
}

fn work(engine: &'static Engine, pool: &Pool) {
    let mut worker = Worker::new(engine, 0, LazyFree::inline(), engine.host.ticks_ns().as_nanos());
    while let Some(job) = next_job(engine, pool) {
        let _working = Working::begin();
        worker.begin_iteration(engine, engine.host.now());
        worker.work.role = Role::Coordinator(Box::new(Coordinator::new(engine, &job)));
        let result = run(engine, &mut worker, &job);
        let awaits_index = matches!(&worker.work.role, Role::Coordinator(it) if it.awaits_index());

        // This ends the freezes, and frees the connections for the client's next command.
        worker.work.role = Role::Alone;
        if awaits_index && result.is_err() && job.client.is_some() {
            engine.cluster.coordinators.postponed.lock().push(job);
        } else {
            finish(engine, job, result);
        }
    }
}

/// The next job; `None` if the thread is to end.
fn next_job(engine: &Engine, pool: &Pool) -> Option<Job> {
    let deadline_ns = engine.host.ticks_ns() + IDLE.as_nanos() as u64;
    let mut queue = pool.queue.lock();
    while queue.jobs.is_empty() && engine.host.ticks_ns() < deadline_ns {
        queue.idle_threads += 1;
        pool.added.wait_for(&mut queue, IDLE);
        queue.idle_threads -= 1;
    }

    if queue.jobs.is_empty() {
        queue.threads -= 1;
    }
    queue.jobs.pop_front()
}

fn run(engine: &'static Engine, worker: &mut Worker, job: &Job) -> Result<Output> {
    let row = engine.registry.row(job.row);
    let args = &Vec::from_iter(job.args.iter().map(Vec::as_slice));
    let databases = worker.runtime.databases.into();
    let request = Request { row: row.id, spec: &row.spec, args, db: job.db.into(), databases };
    let user = job.user.as_deref().map(|user| Grant { user, request });

    let _budget = worker.budget(engine);
    let _watched = Watched::by(Arc::new(JobWatch { engine, client: job.client.clone() }));
    let mut out = Output::default();
    worker.with_data(
        engine,
        &mut engine.shards.lock_none(),
        Caller { user, ..Caller::server(job.db) },
        |data| {
            call_handler(
                data,
                Call { row, args, keys: &[], may_block: false, is_hot: false },
                out.reply(job.protocol),
            )
        },
    )?;
    Ok(out)
}

fn finish(engine: &Engine, job: Job, result: Result<Output>) {
    let state = &engine.cluster.coordinators;
    let now_ns = engine.host.ticks_ns();
    let Some(client) = &job.client else {
        // The next period tries again after an error.
        return state.periodic_due_ns.store(now_ns + PERIOD_NS, SeqCst);
    };

    let mut reply = Output::default();
    match result {
        Err(error) => reply.reply(job.protocol).error(error.0.as_bytes()),
        Ok(out) => reply = out,
    }
    if job.forwarded.is_some() {
        let bytes = std::mem::take(&mut reply).pending_bytes().collect();
        reply.reply(Protocol::Resp2).owned_bulk(bytes);
    }

    let time_ns = now_ns - job.queued_at_ns;
    engine.send_to(
        &client.recipient,
        Message::Served { client: client.id, reply, time_ns, written_to: 0 },
    );
}

/// Stops a command at a shutdown, or when the server closes its client.
#[derive(Debug)]
struct JobWatch {
    engine: &'static Engine,
    client: Option<Arc<ClientInfo>>,
}

impl Watch for JobWatch {
    fn now_ns(&self) -> Ticks {
        self.engine.host.ticks_ns()
    }

    fn poll(&self, _: u64) -> Option<Stop> {
        if self.engine.is_stopping() {
            return Some(Stop::Shutdown);
        }
        self.client.as_ref()?.has_flag(FLAG_CLOSING).then_some(Stop::Abandoned)
    }
}
