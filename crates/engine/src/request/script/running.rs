//! A script in progress: its locks, its commands, its limits.
//!
//! **Locks.** A script that is proven to stay within its declared keys takes their shards' locks
//! and nothing else, so that scripts on other keys run concurrently. Any other script takes the
//! script lock first: then it may widen its set when it touches a key that it did not declare. A
//! script that has done so takes all locks from then on. Inside EXEC all locks are held already.
//!
//! After a millisecond, the script's declared keys are detached and the locks are released
//! ([`crate::request::detach`]). The keys are reattached before the script accesses another key.
//! A script that has accessed another key keeps its locks, because nothing else protects that key.
//!
//! **Commands** run as in EXEC: the row is looked up, the script's own rules are checked, the
//! handler runs under the locks that are held, its effects are collected. They use the client's
//! session and the worker; the selected database is restored afterwards. Both are moved in and out,
//! since the interpreter's functions can only reach what they own.
//!
//! **Time.** After `busy-reply-threshold`, the script is marked as busy for all event loops. The
//! interpreter's interrupt callback then checks for a kill request. By then another thread serves
//! the loop's other clients.

mod host;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ochre_base::compat::Compat;
use ochre_base::slot::slot_of;
use ochre_command::data::{Data, Env};
use ochre_command::keys::each_key;
use ochre_command::spec::{Flags, KeyFlags};
use ochre_command::{Key, ReplyError, Result};
use ochre_keyspace::detach::Detached;
use ochre_keyspace::lock::{Locked, ScriptLock};
use ochre_keyspace::log::Effects;
use ochre_keyspace::shard::DbIndex;
use ochre_resp::{Output, Protocol, Reply};
use ochre_script::vm::{Done, Entry};
use ochre_script::{Function, shebang};
use smallvec::SmallVec;

use crate::actions::{output_limit, tracking};
use crate::cluster;
use crate::commands::table;
use crate::context::{Context, env};
use crate::engine::Engine;
use crate::request::gate::{self, Gate, Request, ScriptState};
use crate::request::lockplan::Plan;
use crate::request::script::local::Local;
use crate::request::{blocking, detach, obey, run};
use crate::session::Session;
use crate::state::registry::{Row, Run};
use crate::state::scripts::{Kind, Slow};
use crate::worker::{PutBack, Worker};

/// Maximum arguments of the calling command that FUNCTION STATS shows.
const SHOWN_WORDS: usize = 32;
const SHOWN_BYTES: usize = 1024;

/// Passes a script with these flags through the gate. `row` and `args` are those of EVAL or FCALL.
pub(crate) fn admit(
    cx: &mut Context<'_>,
    row: &Row,
    args: &[&[u8]],
    flags: Option<shebang::Flags>,
) -> Result<ScriptState> {
    let by_ro_command = row.spec.name.ends_with("_ro");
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
    pub(crate) function: &'a Function,
    pub(crate) script: ScriptState,
    /// The script is proven to stay within its declared keys.
    pub(crate) confined: bool,
    /// The script has accessed an undeclared key before.
    pub(crate) widened: &'a AtomicBool,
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
    /// Output buffer for session commands.
    scratch: Output,
    locked: Option<Locked<'static>>,
    right: Option<ScriptLock<'static>>,
    kind: Kind,
    script: ScriptState,
    gate: Gate,
    logged: bool,
    /// The script has read a key for a tracking client.
    read: bool,
    widened: bool,
    name: Vec<u8>,
    command: Vec<Vec<u8>>,
    /// Time of the first command or interrupt. Setting it lazily saves a clock read.
    started_ns: Option<u64>,
    slow: Option<Arc<Slow>>,
    /// The declared keys, concatenated, and their end offsets.
    declared: (Vec<u8>, Vec<usize>),
    /// The keys may be detached once the script has run for a while.
    may_detach: bool,
    /// Set while the keys are detached; `locked` is then the private shard.
    detached: Option<Detached<'static>>,
}

impl Running {
    fn new(cx: &Context<'_>) -> Self {
        Self {
            engine: cx.engine,
            worker: Worker::new(cx.engine, cx.worker.index, cx.worker.bin.clone(), 0),
            session: Session::new(Arc::clone(&cx.session.info), true),
            scratch: Output::default(),
            locked: None,
            right: None,
            kind: Kind::Script,
            script: ScriptState::default(),
            gate: Gate::default(),
            logged: true,
            read: false,
            widened: false,
            name: Vec::new(),
            command: Vec::new(),
            started_ns: None,
            slow: None,
            declared: Default::default(),
            may_detach: false,
            detached: None,
        }
    }

    fn begin(&mut self, cx: &Context<'_>, call: &Call<'_>) {
        self.kind = call.kind;
        self.script = call.script.clone();
        self.gate = Gate::of_script(cx);
        self.logged = true;
        self.read = false;
        self.widened = false;
        self.started_ns = None;
        if cx.engine.cluster.is_on() {
            self.script.slot.set(call.keys.first().map(|key| slot_of(key)));
        }
        let (names, ends) = &mut self.declared;
        names.clear();
        ends.clear();
        for name in call.keys {
            names.extend_from_slice(name);
            ends.push(names.len());
        }
        self.name.clear();
        self.name.extend_from_slice(call.name);
        self.command.clear();
        if call.kind == Kind::Function {
            let words = call.command.iter().take(SHOWN_WORDS);
            self.command.extend(words.map(|w| w[..w.len().min(SHOWN_BYTES)].to_vec()));
        }
    }

    /// Swaps the session and worker between `cx` and the running script.
    fn swap(&mut self, cx: &mut Context<'_>) {
        std::mem::swap(&mut self.worker, cx.worker);
        std::mem::swap(&mut self.session, cx.session);
    }
}

/// Runs a script and writes its reply, or its error, which is counted here.
pub(crate) fn run(local: &mut Local, cx: &mut Context<'_>, row: &Row, call: &Call<'_>) {
    let engine = cx.engine;
    let mut state = local.spare.take().unwrap_or_else(|| Box::new(Running::new(cx)));
    state.begin(cx, call);
    let in_transaction = cx.held.is_some();
    let Some((locked, right)) = lock(cx, call) else {
        local.spare = Some(state);
        return;
    };
    if !in_transaction && gate::is_outdated(cx) {
        cx.worker.put_back = Some(PutBack::Outdated);
        local.spare = Some(state);
        return;
    }
    state.may_detach =
        !in_transaction && cx.session.tracking.is_none() && call.keys.len() <= detach::KEYS;
    (state.locked, state.right) = (Some(locked), right);
    let (db, protocol) = (cx.session.db, cx.session.protocol);
    state.swap(cx);
    // `cx` holds the spare state now, and the client's own output.
    let reply_max = run::reply_max(&state.worker, &state.session);
    let mut reply = output_limit::reply(cx.out, protocol, reply_max);
    let entry = match call.kind {
        Kind::Script => Entry::Script,
        Kind::Function => Entry::Function,
    };
    let (state, done) =
        local.vm.run(state, call.function, (entry, call.name), call.keys, call.args, &mut reply);
    // The interpreter returns the state, whatever the script did.
    let Some(mut state) = state else { return };
    state.session.protocol = protocol;
    if state.session.db != db {
        state.session.select(db);
    }
    state.swap(cx);
    if let Some(detached) = state.detached.take()
        && let Some(private) = state.locked.take()
    {
        state.locked = Some(detach::reattach(cx, detached, private));
    }
    if state.read
        && cx.runtime().settings.compat == Compat::Redis70
        && let Some(locked) = &mut state.locked
    {
        tracking::remember_keys(engine, cx.session, locked, call.keys);
    }
    if let Some(slow) = state.slow.take() {
        engine.scripts.remove_slow(&slow);
    }
    if state.widened {
        call.widened.store(true, Ordering::Relaxed);
    }
    finish(cx, &mut state, in_transaction);
    local.spare = Some(state);
    if let Done::Failed { text, counted } = done {
        cx.reply().error(&text);
        let error = ReplyError::new(String::from_utf8_lossy(&text).into_owned());
        if cx.worker.must_obey() {
            obey::note(cx, Some(row), false, &error);
        }
        if !counted {
            cx.count_error(Some(row), false, &error);
        } else {
            cx.count_failure(row);
        }
    }
}

/// Serves blocked clients, logs the effects, and releases the locks, unless EXEC will.
fn finish(cx: &mut Context<'_>, state: &mut Running, in_transaction: bool) {
    let Some(locked) = state.locked.take() else { return };
    if in_transaction {
        cx.held = Some(locked);
        return;
    }
    drop(detach::conclude(cx, locked));
    state.right = None;
}

/// The keys that a command names.
#[inline]
fn keys_of<'a>(row: &Row, args: &[&'a [u8]]) -> SmallVec<[Key<'a>; 8]> {
    let mut keys = SmallVec::new();
    each_key(&row.spec, args, |at, flags| {
        if !flags.contains(KeyFlags::NOT_KEY) {
            keys.push(Key::new(args[at]));
        }
    });
    keys
}

/// Takes a script's initial locks. `None` if the command was put back.
fn lock(
    cx: &mut Context<'_>,
    call: &Call<'_>,
) -> Option<(Locked<'static>, Option<ScriptLock<'static>>)> {
    let engine = cx.engine;
    if let Some(held) = cx.held.take() {
        return Some((held, None));
    }
    if call.widened.load(Ordering::Relaxed) {
        return Some((detach::lock(cx, &Plan::All, |_| None)?, None));
    }
    let right = match (call.confined, cx.worker.backs_off) {
        (true, _) => None,
        (false, false) => Some(engine.shards.script_lock()),
        (false, true) => match engine.shards.script_lock_soon() {
            Ok(right) => Some(right),
            Err(obstacle) => {
                cx.worker.put_back = Some(PutBack::InUse(obstacle));
                return None;
            }
        },
    };
    let keys: SmallVec<[Key<'_>; 8]> = call.keys.iter().map(|name| Key::new(name)).collect();
    let mut plan = Plan::none();
    plan.add_keys(&engine.shards, &keys);
    let locked = detach::lock(cx, &plan, |locked| locked.missing(&keys))?;
    if call.script.is_read_only() {
        return Some((locked, right));
    }
    Some((blocking::with_destinations(engine, &mut cx.worker.now, locked), right))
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
        let mut cx = Context { engine, worker, session, out, held: None };
        let request = Request { row, args, script: Some(script) };
        gate.check_nested(&mut cx, &request).map(|()| row).map_err(|error| (Some(row), error))
    }

    /// Whether an undeclared key is missing from a slot that moves key by key. Its lock is held.
    fn may_have_migrated(&self, key: Key<'_>) -> bool {
        let (Some(view), Some(locked)) = (&self.worker.cluster_view, &self.locked) else {
            return false;
        };
        view.migrating.contains_key(&slot_of(key.name))
            && locked.db(self.session.db, key).find(key).is_none()
            && self.declared_keys().all(|name| name != key.name)
    }

    fn declared_keys(&self) -> impl Iterator<Item = &[u8]> {
        let (names, ends) = &self.declared;
        let starts = std::iter::once(0).chain(ends.iter().copied());
        starts.zip(ends).map(|(from, &to)| &names[from..to])
    }

    /// Detaches the script's keys and releases their shards' locks.
    #[cold]
    fn detach(&mut self) {
        self.may_detach = false;
        self.engine.host.takes_long(self.worker.index);
        let Some(locked) = self.locked.take() else { return };
        let keys: Vec<Key<'_>> = self.declared_keys().map(Key::new).collect();
        match locked.detach(&keys, self.right.is_some()) {
            Ok(detached) => {
                self.locked = Some(detached.lock());
                self.detached = Some(detached);
            }
            Err(held) => self.locked = Some(held),
        }
    }

    /// Reattaches the keys, because the script needs others.
    #[cold]
    fn attach(&mut self) {
        let Some(detached) = self.detached.take() else { return };
        let Some(private) = self.locked.take() else { return };
        let (engine, worker) = (self.engine, &mut self.worker);
        self.locked =
            Some(detach::put_keys_back(engine, worker, self.session.db, detached, private));
    }

    /// Acquires the locks of a command's keys, or fails if the script may not take them.
    fn reach(&mut self, row: &Row, keys: &[Key<'_>]) -> Result {
        let everything = row.spec.flags.intersects(Flags::ALL_KEYS.union(Flags::WALKS_SHARDS));
        if self.may_detach || self.detached.is_some() {
            let is_declared = |key: &Key<'_>| self.declared_keys().any(|name| name == key.name);
            let stays_within = !everything && keys.iter().all(is_declared);
            self.may_detach &= stays_within;
            if self.detached.is_some() {
                if stays_within && matches!(row.run, Run::Data) {
                    return Ok(());
                }
                self.attach();
            }
        }
        let locked = self.locked.as_mut().ok_or(NO_LOCKS)?;
        if locked.holds_all() {
            return Ok(());
        }
        if everything {
            let right = self.right.as_ref().ok_or(UNDECLARED)?;
            locked.widen_all(right);
            self.widened = true;
            return Ok(());
        }
        for key in keys {
            if !locked.holds(key.hash) {
                let right = self.right.as_ref().ok_or(UNDECLARED)?;
                locked.widen(key.hash, right);
                self.widened = true;
            }
        }
        let writes = row.spec.flags.contains(Flags::WRITE);
        if writes && self.widened && !blocking::destinations_held(locked) {
            let right = self.right.as_ref().ok_or(UNDECLARED)?;
            locked.widen_all(right);
        }
        Ok(())
    }

    fn run_data(
        &mut self,
        row: &Row,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result {
        let keys = keys_of(row, args);
        self.reach(row, &keys)?;
        if keys.iter().any(|key| self.may_have_migrated(*key)) {
            return Err(cluster::route::NOT_LOCAL);
        }
        let engine = self.engine;
        let locked = self.locked.as_mut().ok_or(NO_LOCKS)?;
        let worker = &mut self.worker;
        let kept = (!self.logged).then(|| std::mem::take(&mut worker.work.effects));
        // The reply is built outside the interpreter, where its memory limit would not see it.
        let reply_max = match worker.runtime.settings.script_memory_limit {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        let error = {
            let env = Env { reply_max, ..env!(engine, worker, self.session.no_touch) };
            let mut data = Data {
                locked,
                db: self.session.db,
                env: &env,
                work: &mut worker.work,
                keys: &keys,
            };
            run::call(&mut data, Reply::new(out, protocol).within(reply_max), row, args, false).0
        };
        if let Some(kept) = kept {
            worker.work.effects = kept;
        }
        if self.session.tracking.is_some() {
            self.read |= row.spec.flags.contains(Flags::READONLY);
            tracking::remember(engine, &self.session, locked, row, args);
        }
        let shared_bytes: usize = worker.work.blobs.iter().map(|(_, blob)| blob.len()).sum();
        if out.len() + shared_bytes >= reply_max {
            worker.work.blobs.clear();
            return Err(ReplyError::fixed("ERR not enough memory for the reply of the command"));
        }
        if !worker.work.blobs.is_empty() {
            for (at, blob) in std::mem::take(&mut worker.work.blobs).into_iter().rev() {
                out.splice(at..at, blob.iter().copied());
            }
        }
        error.map_or(Ok(()), Err)
    }

    fn run_session(
        &mut self,
        row: &Row,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result {
        self.reach(row, &keys_of(row, args))?;
        self.session.protocol = protocol;
        let held = self.locked.take();
        // Time is frozen during a script, even across DEBUG SLEEP. In Redis 7.0, only TIME
        // advances.
        let now = self.worker.now;
        if row.spec.name == "time" && self.worker.runtime.settings.compat == Compat::Redis70 {
            let ticks_ns = self.engine.host.ticks_ns();
            let since_ns = self.started_ns.unwrap_or(ticks_ns);
            self.worker.now.unix_us += ticks_ns.saturating_sub(since_ns) / 1000;
        }
        let mut cx = Context {
            engine: self.engine,
            worker: &mut self.worker,
            session: &mut self.session,
            out: &mut self.scratch,
            held,
        };
        let result = table::handler(cx.engine.registry, row)(&mut cx, args, row);
        self.locked = cx.held.take();
        self.worker.now = now;
        if result.is_ok() {
            out.extend_from_slice(self.scratch.buffer());
        }
        self.scratch.retract(0);
        result
    }

    /// Records a script's command in the statistics, like a client's command.
    fn count(&mut self, row: &Row, args: &[&[u8]], since_ns: u64, replied: usize) {
        let time = self.engine.host.ticks_ns().saturating_sub(since_ns);
        self.cx().count_call(row, args, time, replied);
    }

    fn cx(&mut self) -> Context<'_> {
        Context {
            engine: self.engine,
            worker: &mut self.worker,
            session: &mut self.session,
            out: &mut self.scratch,
            held: None,
        }
    }

    /// Records that the script has written, so it can no longer be killed.
    fn note_write(&mut self) {
        if !self.script.has_written {
            self.script.has_written = true;
            if let Some(slow) = &self.slow {
                slow.wrote.store(true, Ordering::Release);
            }
        }
    }

    #[cold]
    fn become_slow(&mut self, since_ns: u64, elapsed_ns: u64) {
        let slow = Arc::new(Slow {
            kind: self.kind,
            name: self.name.clone(),
            command: self.command.clone(),
            since_ns,
            wrote: AtomicBool::new(self.script.has_written),
            killed: AtomicBool::new(false),
        });
        self.engine.scripts.add_slow(Arc::clone(&slow));
        self.slow = Some(slow);
        let name = String::from_utf8_lossy(&self.name);
        self.engine.host.log(&format!(
            "Slow script detected: still in execution after {} milliseconds. You can try killing \
             the script using the {} command. Script name is: {name}.",
            elapsed_ns / 1_000_000,
            if self.kind == Kind::Script { "SCRIPT KILL" } else { "FUNCTION KILL" },
        ));
    }
}

/// The error for an undeclared key in a confined script. It turns a bug in the analysis into an
/// error instead of a panic.
const UNDECLARED: ReplyError =
    ReplyError::fixed("ERR Script attempted to access a key that it did not declare");
const NO_LOCKS: ReplyError = ReplyError::fixed("ERR the script's locks are in use");

/// Logs a command that changes scripts or libraries: with the transaction in progress, or by
/// itself.
pub(crate) fn log_command(cx: &mut Context<'_>, args: &[&[u8]]) {
    if !cx.engine.log.is_on() {
        return;
    }
    let db: DbIndex = cx.session.db;
    if cx.held.is_some() {
        cx.worker.work.effects.push(db, args.iter());
        return;
    }
    let mut effects = Effects::default();
    effects.push(db, args.iter());
    cx.worker.work.logged_to = cx.engine.log.append(&effects);
}
