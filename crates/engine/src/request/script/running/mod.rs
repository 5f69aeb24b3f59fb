//! A script in progress: its locks, its commands, its limits.
//!
//! **Locks.** A script that is proven to stay within its declared keys locks their shards, and runs
//! beside other commands. After a millisecond its keys are detached and the locks are released
//! ([`crate::request::detach`]). Any other script runs in exclusive mode, and locks each shard when
//! it first touches it. So does a transaction with a script.
//!
//! **Commands** run as in EXEC: the row is looked up, the script's own rules are checked, the
//! handler runs under the locks that are held, its effects are collected. They use the client's
//! session and the worker; the selected database is restored afterwards. Both are moved in and out,
//! since the interpreter's functions can only reach what they own.
//!
//! **Time.** After `busy-reply-threshold`, the script is marked as busy for all event loops. The
//! interpreter's interrupt callback then checks for a kill request. By then another thread serves
//! the loop's other clients.
//!
//! **Memory.** A script that another command preempts before its first write ends, and runs again. After a
//! command was refused for memory, a script cannot begin to write: it might delete what it has not read.
//!
//! **Shutdown.** A script that still runs when the server stops commits nothing. Its changes cannot
//! be undone, so no command or snapshot is admitted after it.

mod host;
mod watch;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use ochre_base::clock::Ticks;
use ochre_base::compat::Compat;
use ochre_base::slot::slot_of;
use ochre_base::token::{self, Phase, Stop, Watched};
use ochre_command::copies::Need;
use ochre_command::spec::{Flags, Special};
use ochre_command::{Key, ReplyError, Result};
use ochre_keyspace::detach::Before;
use ochre_keyspace::lock::ShardId;
use ochre_resp::{Output, Protocol};
use ochre_script::resident::Job;
use ochre_script::shebang;
use ochre_script::store::Mode;
use ochre_script::vm::{Callee, Done, Entry};
use smallvec::SmallVec;

use self::watch::ScriptWatch;
use crate::actions::{output_limit, tracking};
use crate::cluster;
use crate::context::Context;
use crate::engine::Engine;
use crate::request::admit::{self, Retry, Scope};
use crate::request::execution::Execution;
use crate::request::fetch::{self, Databases};
use crate::request::gate::{self, Gate, Request, ScriptState};
use crate::request::handler::{self, UNDECLARED, keys_of};
use crate::request::script::local::{Code, Local, constants, lookup};
use crate::request::sequence::{self, HALFWAY, Part};
use crate::request::{self, detach, replayed, run};
use crate::session::Session;
use crate::state::clients::ClientInfo;
use crate::state::registry::{Row, Run};
use crate::state::scripts::{Kind, ScriptOutcome, Slow};
use crate::worker::Worker;

/// Maximum arguments of the calling command that FUNCTION STATS shows.
const SHOWN_WORDS: usize = 32;
const SHOWN_BYTES: usize = 1024;
/// Maximum buffer size, in bytes, at which a script's state is still reused for the next script.
const KEPT_BYTES: usize = 16 << 10;
const KEPT_KEYS: usize = 256;

/// Passes a script with these flags through the gate. `row` and `args` are those of EVAL or FCALL.
pub(crate) fn admit(
    cx: &mut Context<'_>,
    row: &Row,
    args: &[&[u8]],
    flags: Option<shebang::Flags>,
) -> Result<ScriptState> {
    let by_ro_command = row.spec.flags.contains(Flags::READONLY);
    let script = ScriptState { flags, by_ro_command, ..ScriptState::default() };
    let request = Request { row, args, script: Some(&script) };
    Gate::arm(cx, gate::SCRIPT_START).check_nested(cx, &request)?;
    Ok(script)
}

/// A script or function to run.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    pub(crate) kind: Kind,
    /// The script's name in error texts.
    pub(crate) name: &'a [u8],
    pub(crate) code: Code<'a>,
    pub(crate) script: ScriptState,
    pub(crate) mode: &'a Mode,
    pub(crate) keys: &'a [&'a [u8]],
    pub(crate) args: &'a [&'a [u8]],
    /// All arguments of the invoking command, including its name.
    pub(crate) command: &'a [&'a [u8]],
}

/// The state of a running script.
#[derive(Debug)]
pub(crate) struct Running {
    engine: &'static Engine,
    worker: Box<Worker>,
    session: Box<Session>,
    /// The output of contexts that write no reply.
    scratch: Output,
    execution: Execution,
    kind: Kind,
    script: ScriptState,
    gate: Gate,
    logged: bool,
    /// The script has read a key for a tracking client.
    read: bool,
    name: Vec<u8>,
    command: Words,
    /// Time of the first command or interrupt. Setting it lazily saves a clock read.
    started_ns: Option<Ticks>,
    /// Monitors the script's run time. Created once the script is slow, or calls a command that may
    /// be slow.
    watch: Option<Arc<ScriptWatch>>,
    declared: Words,
    /// The script has run for long enough to count as a slow command.
    is_long: bool,
    /// The script or one of its commands was refused memory. The script may have caught the error.
    was_refused: bool,
    /// Number of times that the script has called TIME.
    time_calls: u64,
    /// The state of the declared keys before the script's first write. Only for a script that is
    /// confined to these keys.
    before: Before,
}

impl Running {
    fn new(cx: &Context<'_>) -> Self {
        Self {
            engine: cx.engine,
            worker: Worker::new(cx.engine, cx.worker.index, cx.worker.lazy_free.clone(), 0),
            session: Session::new(Arc::new(ClientInfo::internal()), true),
            scratch: Output::default(),
            execution: Execution::without_client(cx.engine.shards.lock_none()),
            kind: Kind::Script,
            script: ScriptState::default(),
            gate: Gate::default(),
            logged: true,
            read: false,
            name: Vec::new(),
            command: Words::default(),
            started_ns: None,
            watch: None,
            declared: Default::default(),
            is_long: false,
            was_refused: false,
            time_calls: 0,
            before: Before::default(),
        }
    }

    fn begin(&mut self, cx: &Context<'_>, call: &Call<'_>) {
        self.kind = call.kind;
        self.script = call.script.clone();
        self.gate = Gate::of_script(cx);
        self.logged = true;
        self.read = false;
        self.is_long = false;
        self.was_refused = false;
        self.time_calls = 0;
        self.started_ns = None;
        if cx.engine.cluster.is_on() {
            self.script.slot.set(call.keys.first().map(|key| slot_of(key)));
        }
        self.declared.replace(call.keys.iter().copied());
        self.name.clear();
        self.name.extend_from_slice(call.name);
        let shown = if call.kind == Kind::Function { SHOWN_WORDS } else { 0 };
        let words = call.command.iter().take(shown);
        self.command.replace(words.map(|word| &word[..word.len().min(SHOWN_BYTES)]));
    }

    /// Whether this state is small enough to keep for the next script. Kept buffers count towards
    /// `maxmemory`.
    fn is_small(&self) -> bool {
        let Words { names, ends } = &self.declared;
        let largest = names.len().max(self.name.len());
        largest <= KEPT_BYTES && ends.len() <= KEPT_KEYS
    }

    /// Swaps the session and worker between `cx` and the running script.
    fn swap(&mut self, cx: &mut Context<'_>) {
        std::mem::swap(&mut self.worker, cx.worker);
        std::mem::swap(&mut self.session, cx.session);
    }
}

/// Runs a script and writes its reply, or its error, which is counted here.
pub(crate) fn run(
    local: &mut Local,
    cx: &mut Context<'_>,
    row: &Row,
    call: &Call<'_>,
) -> std::result::Result<(), Retry> {
    let engine = cx.engine;
    let keys: SmallVec<Key<'_>, 8> = call.keys.iter().map(|name| Key::new(name)).collect();
    let proof_error = call.mode.proof.check(call.args, &lookup(engine)).err();
    let scope = if proof_error.is_none() {
        Scope::of(&keys, !call.script.is_read_only())
    } else {
        Scope::Exclusive
    };

    let in_transaction = cx.outer_locks.is_some();
    let locked = match cx.outer_locks.take() {
        Some(locked) => locked,
        None => {
            if fetch::may_wait(cx) {
                fetch::before_sequence(cx, &keys, Databases::Selected)?;
            }
            admit::sequence(cx, scope)?
        }
    };
    if let Some(proof_error) = proof_error {
        call.mode.note_exclusive(proof_error);
    }
    if locked.is_exclusive() {
        cx.worker.exclusive_scripts += 1;
    } else {
        cx.worker.parallel_scripts += 1;
    }

    let mut state = local.spare.take().unwrap_or_else(|| Box::new(Running::new(cx)));
    state.begin(cx, call);
    state.execution = Execution::begin(cx, locked, !in_transaction);
    let db = cx.session.db;
    let protocol = cx.session.protocol;
    cx.worker.work.has_read_in_place = false;
    state.swap(cx);

    // `cx` holds the spare state now, and the client's own output.
    let reply_max = run::reply_max(&state.worker, &state.session);
    let mut reply = output_limit::reply(cx.out, protocol, reply_max);
    let entry = match call.kind {
        Kind::Script => Entry::Script,
        Kind::Function => Entry::Function,
    };
    let (state, done) = match call.code {
        Code::Local(function) => {
            let callee = Callee { entry, name: call.name };
            local.vm.run(state, function, callee, call.keys, call.args, &mut reply)
        }
        Code::Resident(library, function) => {
            debug_assert!(
                state.execution.locked.is_exclusive(),
                "calls of one interpreter take turns"
            );
            let owned = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect();
            let job = Job {
                library: Arc::clone(library),
                function: Arc::clone(function),
                keys: owned(call.keys),
                args: owned(call.args),
                constants: constants(local.vm.compat()),
                limits: local.limits,
            };
            let done = engine.scripts.run_resident(&mut state, job, &mut reply);
            (Some(state), done)
        }
    };

    // The interpreter returns the state, whatever the script did.
    let Some(mut state) = state else { return Ok(()) };
    state.session.protocol = protocol;
    if state.session.db != db {
        state.session.select(db);
    }
    state.swap(cx);
    let mut execution = std::mem::replace(
        &mut state.execution,
        Execution::without_client(engine.shards.lock_none()),
    );

    if cx.worker.work.has_read_in_place {
        note_read_in_place(engine, call);
    }

    // In Redis 7.0, a script that has read anything has read all its declared keys.
    if state.read && cx.runtime().settings.compat == Compat::Redis70 {
        for key in &keys {
            execution.locked.widen(key.hash);
        }
        tracking::remember(cx.worker, cx.session, &mut execution.locked, &keys);
    }

    if cx.worker.is_abandoned {
        // The half-done changes cannot be undone, so no later command may see them.
        engine.shards.close();
        cx.worker.work.discard();
        cx.session.close_after_reply = true;
    }

    if let Some(watch) = state.watch.take() {
        watch.end();
        if watch.slow.is_killed() {
            // A killed script must not run again, even if it was also preempted.
            token::advance(Phase::Running);
        }
    }
    if state.was_refused {
        // An enclosing transaction must learn of a refusal that the script has caught.
        token::note_denial();
    }
    if token::was_denied() && cx.worker.is_replaying() {
        replayed::note(cx, Some(row), false, &Stop::Budget.into());
    }
    local.spare = state.is_small().then_some(state);

    if in_transaction {
        execution.hand_back(cx);
    } else {
        execution.commit(cx);
        execution.end(cx, scope)?;
    }

    if let Done::Failed { mut text, counted } = done {
        if token::was_denied() && token::phase() == Phase::Written && !in_transaction {
            sequence::log_halfway(engine, &cx.session.info, "script");
            text.extend(format!(" The script has stopped, because it {HALFWAY}.").bytes());
        }
        cx.reply().error(&text);
        let error = ReplyError::new(String::from_utf8_lossy(&text).into_owned());
        if cx.worker.is_replaying() {
            replayed::note(cx, Some(row), false, &error);
        }
        if !counted {
            cx.count_error(Some(row), false, &error);
        } else {
            cx.count_failure(row);
        }
    }
    Ok(())
}

/// Names the script for the doctor, in place of the command that it has called.
#[cold]
fn note_read_in_place(engine: &Engine, call: &Call<'_>) {
    let kind = if call.kind == Kind::Function { "function" } else { "script" };
    let name = ochre_observe::words::shown(call.name, 64);
    *engine.diagnostics.last_in_place.lock() = format!("{kind} {name}");
}

impl Running {
    /// Looks up a command of the script and passes it through the gate.
    fn admit(
        &mut self,
        args: &[&[u8]],
    ) -> std::result::Result<&'static Row, (Option<&'static Row>, ReplyError)> {
        let Self { engine, worker, session, scratch: out, script, gate, .. } = self;
        let found = engine.registry.resolve_called(args);
        let Some(row) = found.filter(|row| row.subcommands.is_empty() || args.len() < 2) else {
            return Err((None, ReplyError::fixed("ERR Unknown Redis command called from script")));
        };
        let mut cx = Context { engine, worker, session, out, outer_locks: None };
        let request = Request { row, args, script: Some(script) };
        gate.check_nested(&mut cx, &request).map(|()| row).map_err(|error| (Some(row), error))
    }

    /// Whether an undeclared key is missing from a slot that moves key by key. Its lock is held.
    fn may_be_elsewhere(&self, key: Key<'_>) -> bool {
        debug_assert!(self.execution.locked.holds(key.hash));
        self.worker.cluster_view.as_ref().is_some_and(|view| {
            let slot = slot_of(key.name);
            (view.migrating.contains_key(&slot) || view.importing.contains_key(&slot))
                && self.execution.locked.db(self.session.db, key).find(key).is_none()
                && !self.has_declared(key)
        })
    }

    fn has_declared(&self, key: Key<'_>) -> bool {
        self.declared.iter().any(|name| name == key.name)
    }

    /// Announces that the script is slow, and detaches its keys if it is confined to them.
    #[cold]
    fn become_long(&mut self) {
        self.is_long = true;
        let names: Vec<Vec<u8>> = self.declared.iter().map(<[u8]>::to_vec).collect();
        let keys = admit::with_names(&[], &names);
        let writes = !self.script.is_read_only();
        let before = self.script.has_written.then_some(&self.before);
        detach::request_hand_off(self.engine, &self.worker);
        self.execution.detach(self.engine, &self.worker, &keys, writes, before);
    }

    /// Acquires the locks of a command's keys, or fails if the script may not take them.
    fn reach(&mut self, row: &Row, keys: &[Key<'_>]) -> Result {
        // A private shard would take any key.
        if self.execution.is_detached() && !keys.iter().all(|key| self.has_declared(*key)) {
            return Err(UNDECLARED);
        }
        if self.execution.locked.is_exclusive() && !self.execution.locked.holds_all() {
            if handler::goes_beyond(row, keys) {
                for id in self.engine.shards.ids() {
                    self.take_shard(id);
                }
            }
            for key in keys {
                self.take_shard(self.engine.shards.of(key.hash));
            }
        }
        handler::reach(&mut self.execution.locked, row, keys)
    }

    /// Locks a shard for an exclusive script, which may keep it for long.
    fn take_shard(&mut self, id: ShardId) {
        if !self.execution.locked.holds(u64::from(id)) && self.execution.locked.widen(u64::from(id))
        {
            self.execution.locked.note_numbers(id);
        }
    }

    fn run_data(
        &mut self,
        row: &Row,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Output,
    ) -> Result {
        let keys = keys_of(row, args);
        self.reach(row, &keys)?;
        if keys.iter().any(|key| self.may_be_elsewhere(*key)) {
            return Err(cluster::route::NOT_LOCAL);
        }

        // A tracked read leaves the names of its keys in the tracking table.
        let is_tracked =
            self.session.tracking.is_some() && row.spec.flags.contains(Flags::READONLY);
        if is_tracked || row.spec.flags.contains(Flags::DENYOOM) {
            token::check()?;
        }

        let is_watched = request::watch::may_take_long(row) && !self.worker.is_replaying();
        let _watched = is_watched.then(|| Watched::by(self.watch().clone()));
        let Self { engine, worker, session, execution, .. } = self;

        // If the script has turned replication off, the command's own effects are dropped. The
        // replicas still need its expirations.
        let kept = (!self.logged).then(|| std::mem::take(&mut worker.work.effects));
        let call = handler::Call { row, args, keys: &keys, may_block: false, is_hot: false };
        let reply = out.reply(protocol);
        let result = handler::run_data(engine, worker, session, &mut execution.locked, call, reply);
        if let Some(kept) = kept {
            let dropped = std::mem::replace(&mut worker.work.effects, kept);
            worker.work.effects.push_expirations_of(dropped);
        }

        self.read |= is_tracked;
        // The script must not go on as if a command that the shutdown has stopped had failed by itself.
        worker.is_abandoned |= result.is_err() && engine.is_stopping();
        result.map(drop)
    }

    fn run_session(
        &mut self,
        row: &Row,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Output,
    ) -> Result {
        self.reach(row, &keys_of(row, args))?;
        if row.spec.flags.contains(Flags::PUBSUB) && !token::has_room(0) {
            return Err(ReplyError::fixed("ERR not enough memory for the messages of the script"));
        }

        self.session.protocol = protocol;
        let held = Some(self.execution.lend_locks(self.engine));
        let now = self.worker.now;
        if row.spec.special == Special::Time {
            self.time_calls += 1;
            if self.sees_time_pass() {
                self.worker.now = self.engine.host.now();
            }
        }

        let mut cx = Context {
            engine: self.engine,
            worker: &mut self.worker,
            session: &mut self.session,
            out,
            outer_locks: held,
        };
        let result = handler::run_nested(&mut cx, row, args);
        if let Some(locked) = cx.outer_locks.take() {
            self.execution.locked = locked;
        }

        self.worker.now = now;
        result
    }

    /// Records a script's command in the statistics, like a client's command.
    fn count(&mut self, row: &Row, args: &[&[u8]], since_ns: Ticks, replied: usize) {
        let time = self.engine.host.ticks_ns() - since_ns;
        let mut cx = self.cx();
        if cx.counts_slots() {
            cx.note_slots(row, args);
        }
        cx.count_call(row, args, time, replied);
    }

    /// Adds the buffered calls and errors to the statistics, so that a long script does not pile them up.
    #[cold]
    fn flush_calls(&mut self) {
        // The changes count only after the commit, and CLIENT LIST goes on showing the script.
        let counts = std::mem::take(&mut self.worker.work.counts);
        let shown = self.session.info.last_row.load(Ordering::Relaxed);
        self.cx().flush_counts();
        self.session.info.last_row.store(shown, Ordering::Relaxed);
        self.worker.work.counts = counts;
    }

    fn cx(&mut self) -> Context<'_> {
        Context {
            engine: self.engine,
            worker: &mut self.worker,
            session: &mut self.session,
            out: &mut self.scratch,
            outer_locks: None,
        }
    }

    /// Runs a command that has passed the gate, under the rules for a lack of memory.
    fn run_command(
        &mut self,
        row: &Row,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Output,
    ) -> Result {
        self.was_refused |= token::was_denied();
        let writes = row.spec.flags.contains(Flags::WRITE);
        let is_first_write = writes && token::phase() < Phase::Written;
        if token::must_restart() || is_first_write && self.was_refused {
            return Err(Stop::Budget.into());
        }

        // After the write it would be too late, and only the script's reply could be refused.
        let part = Part::begin(&mut self.worker);
        if !sequence::covers(self.engine, Need::of(&row.spec, args, None)) {
            self.was_refused = true;
            return Err(Stop::Budget.into());
        }
        if writes {
            self.note_write()?;
        }

        let result = match row.run {
            Run::Data => self.run_data(row, args, protocol, out),
            Run::Server => self.run_session(row, args, protocol, out),
        };

        self.was_refused |= part.end(&self.worker, row, || result.is_err());
        if out.has_gap() { Err(Stop::Budget.into()) } else { result }
    }

    /// Records that the script writes, so it can no longer be killed. Fails if it was killed before.
    fn note_write(&mut self) -> Result {
        if self.script.has_written {
            return Ok(());
        }
        if self.watch.as_ref().is_some_and(|watch| !watch.slow.decide(ScriptOutcome::Finishes)) {
            return Err(Stop::Abandoned.into());
        }
        self.script.has_written = true;
        if !self.is_long && !self.execution.locked.is_exclusive() {
            // If the script turns out slow, other clients see its keys as they are now.
            self.before.note(&self.execution.locked, self.declared.iter().map(Key::new));
            self.execution.locked.note_all_numbers();
        }
        Ok(())
    }

    /// Whether TIME shows the clock. It usually shows the script's start, even after DEBUG SLEEP.
    /// But a busy script that polls TIME would then never end.
    fn sees_time_pass(&self) -> bool {
        // In Redis and Valkey a script becomes busy only after many instructions. So a few calls
        // around one slow command still see the same time.
        const POLLING_CALLS: u64 = 10;
        let is_busy = self.watch.as_ref().is_some_and(|it| it.slow.is_busy.load(Ordering::Relaxed));
        let is_polling = is_busy && self.time_calls > POLLING_CALLS;
        is_polling || self.worker.runtime.settings.compat == Compat::Redis70
    }

    fn watch(&mut self) -> &Arc<ScriptWatch> {
        self.watch.get_or_insert_with(|| {
            let slow = Slow {
                kind: self.kind,
                name: self.name.clone(),
                command: self.command.iter().map(<[u8]>::to_vec).collect(),
                since_ns: self.started_ns.unwrap_or_else(|| self.engine.host.ticks_ns()),
                obstacle: self.worker.runner.obstacle(),
                is_listed: AtomicBool::new(false),
                is_busy: AtomicBool::new(false),
                outcome: OnceLock::new(),
            };
            if self.script.has_written || self.worker.is_replaying() {
                slow.decide(ScriptOutcome::Finishes);
            }
            let threshold_ms = self.worker.runtime.settings.busy_reply_threshold_ms;
            Arc::new(ScriptWatch { engine: self.engine, slow: Arc::new(slow), threshold_ms })
        })
    }
}

/// Copies of a script's keys or arguments, in buffers that the next script reuses.
#[derive(Debug, Default)]
struct Words {
    /// The names, concatenated.
    names: Vec<u8>,
    /// The end of each name in `names`.
    ends: Vec<usize>,
}

impl Words {
    fn replace<'a>(&mut self, words: impl Iterator<Item = &'a [u8]>) {
        self.names.clear();
        self.ends.clear();
        for name in words {
            self.names.extend_from_slice(name);
            self.ends.push(self.names.len());
        }
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        starts.zip(&self.ends).map(|(from, &to)| &self.names[from..to])
    }
}
