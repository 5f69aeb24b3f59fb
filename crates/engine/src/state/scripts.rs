//! The script cache, the function libraries, and the list of slow scripts.
//!
//! A script is *slow* after a millisecond, and *busy* after `busy-reply-threshold`.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use ochre_base::clock::Ticks;
use ochre_base::padded::CachePadded;
use ochre_command::ReplyError;
use ochre_command::spec::{Flags, ScriptArgument};
use ochre_keyspace::admission::Obstacle;
use ochre_os::sync::{Mutex, MutexGuard};
use ochre_resp::Reply;
use ochre_script::resident::{Job, Resident};
use ochre_script::shebang;
use ochre_script::state::State;
use ochre_script::store::{Libraries, Scripts};
use ochre_script::vm::{Done, Entry, Host};

use crate::state::registry::Row;

/// The `BUSY` error while a script runs too long.
const BUSY_SCRIPT: ReplyError = ReplyError::fixed(
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
);

const BUSY_FUNCTION: ReplyError = ReplyError::fixed(
    "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.",
);

/// Whether a script or a library's function runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A script run by EVAL or one of its variants.
    Script,
    /// A library function run by FCALL or FCALL_RO.
    Function,
}

/// The shared state of a script that is slow, or may become so.
#[derive(Debug)]
pub(crate) struct Slow {
    pub(crate) kind: Kind,
    /// The name of the function or script.
    pub(crate) name: Vec<u8>,
    /// The arguments of the command that started the script.
    pub(crate) command: Vec<Vec<u8>>,
    /// Start time.
    pub(crate) since_ns: Ticks,
    /// The handle on which a command waits if it must run after this script.
    pub(crate) obstacle: Obstacle,
    /// The script is in the list of slow scripts.
    pub(crate) is_listed: AtomicBool,
    pub(crate) is_busy: AtomicBool,
    /// Whether the script finishes or is killed. The first write or kill decides: a kill after a
    /// write fails, and so does a write after a kill.
    pub(crate) outcome: OnceLock<ScriptOutcome>,
}

/// The decision whether a slow script runs to its end or is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScriptOutcome {
    /// The script has written, or comes from a log. It cannot be killed.
    Finishes,
    Killed,
}

impl Slow {
    /// Sets whether the script finishes or is killed, unless that is already decided. Returns
    /// whether the decision equals `outcome`.
    pub(crate) fn decide(&self, outcome: ScriptOutcome) -> bool {
        *self.outcome.get_or_init(|| outcome) == outcome
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.outcome.get() == Some(&ScriptOutcome::Killed)
    }
}

/// The scripting state shared by all event loops. The mutexes are leaves: nothing is locked while
/// one is held.
#[derive(Debug)]
pub struct ScriptEngine {
    scripts: Mutex<Scripts>,
    libraries: Mutex<Libraries>,
    /// The random numbers and the settings of `cjson`, for all interpreters.
    pub(crate) state: Arc<State>,
    /// The interpreter of the libraries with state, from the first call on. A call takes it out.
    resident: Mutex<Option<Resident>>,
    /// Incremented by SCRIPT FLUSH, which makes each thread recreate its interpreter.
    epoch: AtomicU64,
    /// The libraries' epoch, readable without the lock.
    library_epoch: AtomicU64,
    /// Numbers of the slow scripts and of the busy ones, which the gate reads without the lock.
    slow_count: AtomicU32,
    busy: AtomicU32,
    slow: Mutex<Vec<Arc<Slow>>>,
    /// Whether a query may be waiting that a slow script would let overtake.
    has_waiting_query: AtomicBool,
    /// Memory used by each event loop's interpreter, in bytes.
    memory: Vec<CachePadded<AtomicUsize>>,
}

impl ScriptEngine {
    /// Frees all scripts and libraries after the server has stopped.
    pub(crate) fn free(&self) {
        *self.scripts.lock() = Scripts::default();
        *self.libraries.lock() = Libraries::default();
        *self.resident.lock() = None;
    }

    pub(crate) fn new(loops: usize) -> Self {
        Self {
            scripts: Mutex::default(),
            libraries: Mutex::default(),
            state: Arc::default(),
            resident: Mutex::default(),
            epoch: AtomicU64::new(0),
            library_epoch: AtomicU64::new(0),
            slow_count: AtomicU32::new(0),
            busy: AtomicU32::new(0),
            slow: Mutex::default(),
            has_waiting_query: AtomicBool::new(false),
            memory: (0..loops).map(|_| CachePadded::default()).collect(),
        }
    }

    pub(crate) fn scripts(&self) -> MutexGuard<'_, Scripts> {
        self.scripts.lock()
    }

    /// Locks the function libraries for reading.
    pub(crate) fn libraries(&self) -> MutexGuard<'_, Libraries> {
        self.libraries.lock()
    }

    /// Changes the libraries; loops will see it with their next call.
    pub(crate) fn change_libraries<R>(&self, change: impl FnOnce(&mut Libraries) -> R) -> R {
        let mut libraries = self.libraries();
        let result = change(&mut libraries);
        self.library_epoch.store(libraries.epoch, Ordering::Release);
        let needs_resident = libraries.iter().any(|library| library.has_state);
        drop(libraries);

        if !needs_resident {
            *self.resident.lock() = None;
        }
        result
    }

    /// Runs a function of a library with state. The caller is in exclusive mode, so no other does.
    pub(crate) fn run_resident(
        &self,
        host: &mut impl Host,
        job: Job,
        reply: &mut Reply<'_>,
    ) -> Done {
        let kept = self.resident.lock().take();
        match kept.map_or_else(|| Resident::start(Arc::clone(&self.state)), Ok) {
            Ok(mut resident) => {
                let done = resident.run(host, job, reply);
                *self.resident.lock() = Some(resident);
                done
            }
            Err(error) => {
                let text = format!("ERR no thread for the Lua interpreter: {error}").into_bytes();
                Done::Failed { text, counted: false }
            }
        }
    }

    /// Discards all libraries.
    pub(crate) fn clear_libraries(&self) {
        self.change_libraries(Libraries::clear);
    }

    /// Returns the source code of all libraries, for a snapshot.
    pub fn sources(&self) -> Vec<Vec<u8>> {
        self.libraries().iter().map(|library| library.code.to_vec()).collect()
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    pub(crate) fn library_epoch(&self) -> u64 {
        self.library_epoch.load(Ordering::Acquire)
    }

    /// Discards all scripts; each loop gets a new interpreter.
    pub(crate) fn flush(&self) {
        self.scripts().clear();
        self.state.reset_json(Entry::Script);
        self.epoch.fetch_add(1, Ordering::Release);
    }

    /// Returns the `BUSY` error if a script has exceeded `busy-reply-threshold`.
    #[inline]
    pub(crate) fn busy(&self) -> Option<ReplyError> {
        self.is_busy().then(|| self.busy_text())
    }

    /// Whether a script has run for longer than `busy-reply-threshold`.
    #[inline]
    pub(crate) fn is_busy(&self) -> bool {
        self.busy.load(Ordering::Relaxed) > 0
    }

    #[cold]
    pub(crate) fn busy_text(&self) -> ReplyError {
        match self.busy_scripts().first().map(|slow| slow.kind) {
            Some(Kind::Function) => BUSY_FUNCTION,
            _ => BUSY_SCRIPT,
        }
    }

    /// The scripts that have exceeded `busy-reply-threshold`.
    pub(crate) fn busy_scripts(&self) -> Vec<Arc<Slow>> {
        let all = self.slow.lock();
        all.iter().filter(|slow| slow.is_busy.load(Ordering::SeqCst)).cloned().collect()
    }

    /// Whether any script is slow.
    #[inline]
    pub(crate) fn has_slow(&self) -> bool {
        self.slow_count.load(Ordering::Relaxed) > 0
    }

    /// Whether any script is slow. If none is, the next slow script wakes the asking query.
    pub(crate) fn lets_query_overtake(&self) -> bool {
        let all = self.slow.lock();
        if all.is_empty() {
            self.has_waiting_query.store(true, Ordering::Relaxed);
        }
        !all.is_empty()
    }

    /// Lists a script as slow. Returns whether the caller must wake the waiting commands.
    pub(crate) fn add_slow(&self, script: Arc<Slow>) -> bool {
        self.change_slow(|all| all.push(script));
        self.has_waiting_query.swap(false, Ordering::Relaxed)
    }

    /// The oldest script that is slow, but not yet busy.
    pub(crate) fn first_not_busy(&self) -> Option<Obstacle> {
        let all = self.slow.lock();
        all.iter().find(|slow| !slow.is_busy.load(Ordering::SeqCst)).map(|slow| slow.obstacle)
    }

    /// Changes the list of slow scripts, or the state of one of them.
    pub(crate) fn change_slow(&self, change: impl FnOnce(&mut Vec<Arc<Slow>>)) {
        let mut all = self.slow.lock();
        change(&mut all);
        let busy = all.iter().filter(|slow| slow.is_busy.load(Ordering::SeqCst)).count();
        self.slow_count.store(all.len() as u32, Ordering::Release);
        self.busy.store(busy as u32, Ordering::Release);
    }

    /// Requests termination of busy scripts, for SCRIPT KILL and FUNCTION KILL.
    pub(crate) fn kill(&self, kind: Kind) -> Result<(), ReplyError> {
        let slow = self.busy_scripts();
        if slow.is_empty() {
            return Err(ReplyError::fixed("NOTBUSY No scripts in execution right now."));
        }
        let mut mine = slow.iter().filter(|slow| slow.kind == kind).peekable();
        if mine.peek().is_none() {
            return Err(match kind {
                Kind::Script => BUSY_FUNCTION,
                Kind::Function => BUSY_SCRIPT,
            });
        }
        let mut has_killed = false;
        for script in mine {
            has_killed |= script.decide(ScriptOutcome::Killed);
        }
        if has_killed {
            return Ok(());
        }
        Err(ReplyError::fixed(
            "UNKILLABLE Sorry the script already executed write commands against the dataset. You \
             can either wait the script termination or kill the server in a hard way using the \
             SHUTDOWN NOSAVE command.",
        ))
    }

    /// Requests termination of all busy scripts and functions that have not written.
    pub(crate) fn kill_read_only(&self) {
        for slow in self.busy_scripts() {
            slow.decide(ScriptOutcome::Killed);
        }
    }

    /// Whether a script may write, that is, does not declare `no-writes`.
    pub(crate) fn may_write(&self, row: &Row, script: &[u8]) -> bool {
        let runs = row.spec.script.is_some() && !row.spec.flags.contains(Flags::READONLY);
        runs && !self.flags(row, script).is_some_and(|flags| flags.has(shebang::Flags::NO_WRITES))
    }

    /// Whether a script declares flags without `no-writes`.
    pub(crate) fn declares_writes(&self, row: &Row, script: &[u8]) -> bool {
        self.flags(row, script).is_some_and(|flags| !flags.has(shebang::Flags::NO_WRITES))
    }

    /// The flags of the script that a command would run, if it declares any and the command may write.
    pub(crate) fn flags(&self, row: &Row, script: &[u8]) -> Option<shebang::Flags> {
        match row.spec.script.filter(|_| !row.spec.flags.contains(Flags::READONLY))? {
            ScriptArgument::Source => shebang::script(script).ok().and_then(|(flags, _)| flags),
            ScriptArgument::Sha => self.by_sha(script)?.flags,
            ScriptArgument::Function => self.libraries().function(script).map(|it| it.flags),
        }
    }

    /// Passes the source of the script or library that a command would run to `read`. Returns
    /// `None` if the command runs no known code.
    pub(crate) fn with_source<R>(
        &self,
        row: &Row,
        script: &[u8],
        read: impl FnOnce(&[u8]) -> R,
    ) -> Option<R> {
        Some(match row.spec.script? {
            ScriptArgument::Source => read(script),
            ScriptArgument::Sha => read(&self.by_sha(script)?.source),
            ScriptArgument::Function => {
                let library = self.libraries().library_of(script)?;
                read(&library.code)
            }
        })
    }

    fn by_sha(&self, sha: &[u8]) -> Option<Arc<ochre_script::store::Script>> {
        let mut sha: [u8; 40] = sha.try_into().ok()?;
        sha.make_ascii_lowercase();
        self.scripts().find(&sha)
    }

    pub(crate) fn note_memory(&self, event_loop: u16, bytes: usize) {
        if let Some(memory) = self.memory.get(usize::from(event_loop)) {
            memory.store(bytes, Ordering::Relaxed);
        }
    }

    /// Resets the count of evicted scripts.
    pub(crate) fn reset_stats(&self) {
        self.scripts().evicted = 0;
    }

    /// Scripting statistics for INFO.
    pub fn facts(&self) -> ScriptFacts {
        let (scripts, script_bytes, evicted) = {
            let scripts = self.scripts();
            (scripts.len(), scripts.bytes(), scripts.evicted)
        };
        let resident_bytes = self.resident.lock().as_ref().map_or(0, Resident::used_memory);
        let libraries = self.libraries();
        let (library_count, functions) = libraries.counts();
        ScriptFacts {
            interpreter_bytes: resident_bytes
                + self.memory.iter().map(|m| m.load(Ordering::Relaxed)).sum::<usize>(),
            scripts,
            script_bytes,
            evicted,
            libraries: library_count,
            functions,
            library_bytes: libraries.bytes(),
        }
    }
}

/// Scripting statistics for INFO.
#[derive(Debug, Clone, Copy, Default)]
pub struct ScriptFacts {
    /// Memory of all interpreters, in bytes. Scripts and functions share the interpreters.
    pub interpreter_bytes: usize,
    /// Number of cached scripts.
    pub scripts: usize,
    /// Total size of the cached scripts, in bytes.
    pub script_bytes: usize,
    /// Number of scripts evicted from the cache.
    pub evicted: u64,
    /// Number of function libraries.
    pub libraries: usize,
    /// Number of functions in all libraries.
    pub functions: usize,
    /// Total size of the libraries, in bytes.
    pub library_bytes: usize,
}
