//! The Luau interpreter wrapper: compilation, execution and resource limits.
//!
//! Each thread has its own interpreter. Scripts call commands through a [`Host`], which the runner
//! owns during a run. Native functions are created once and find the running script in a shared
//! cell, so calls need no setup.
//!
//! **Limits.** At safe points (loop passes, calls, steps of a pattern) the interpreter calls an
//! interrupt function, which asks the host periodically whether to continue. Once the host requests
//! a stop, the function raises an error at every safe point, so that `pcall` cannot keep the script
//! alive. The work of native functions and commands counts, too. Memory is bounded by the
//! interpreter's allocator; running out is an ordinary error.
//!
//! **Globals.** The tables that scripts share are frozen. KEYS and ARGV are the only globals that change, and only
//! the runner sets them. The module `state` holds all that a script leaves for the next.
//!
//! Failure: a failed run returns an error message, and the interpreter remains usable.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use ochre_base::compat::Compat;
use ochre_base::token;
use ochre_resp::{Output, Protocol, Reply};

use crate::api::{self, Constants};
use crate::lua::{COUNTED, Fault, NO_MEMORY, Native};
use crate::luau::{self, Handle, Interpreter, Stack, Table, Value};
use crate::shebang::Flags;
use crate::state::{State, View};
use crate::{convert, source, wording};

/// Number of instructions charged per safe point.
const STEP_INSTRUCTIONS: u64 = 10;

/// Allocated bytes that count as one instruction.
const INSTRUCTION_BYTES: usize = 64;

/// Bytes of garbage that a small interpreter may keep between two scripts.
const GARBAGE_MAX: usize = 4 << 20;

/// Instructions that loading a library may take: about half a second.
const LOAD_INSTRUCTIONS: u64 = 500_000_000;

/// Resource limits of a script.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    /// Bytes by which one command may grow the interpreter; 0 for no limit.
    pub memory: usize,
    /// Maximum instructions per run; 0 for no limit.
    pub instructions: u64,
}

/// The targets of a script's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    /// Neither the AOF nor the replicas.
    None,
    /// Only the AOF.
    Aof,
    /// Only the replicas.
    Replicas,
    /// The AOF and the replicas.
    All,
}

/// Whether a script continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tick {
    /// Continue running.
    Continue,
    /// Abort with this error.
    Stop(&'static str),
}

/// A script's interface to the server. The interpreter holds it during a run.
pub trait Host: 'static {
    /// Runs a command and appends its reply, an error included, to `out`.
    fn call(&mut self, args: &[&[u8]], protocol: Protocol, out: &mut Output);

    /// Decides whether the script may continue. Called frequently during a run.
    fn tick(&mut self) -> Tick;

    /// Writes a line to the server's log; levels are 0 (debug) to 3 (warning).
    fn log(&mut self, level: u8, text: &str);

    /// Whether the script's user may run a command; `None` when there is no such command.
    fn allows(&mut self, args: &[&[u8]]) -> Option<bool>;

    /// Sets where the effects of subsequent commands go, for `redis.set_repl`. Returns false if the
    /// server cannot separate these targets.
    fn set_propagation(&mut self, targets: Propagation) -> bool;

    /// CPU time used by the process, in seconds: `os.clock`.
    fn cpu_seconds(&self) -> f64;
}

/// State shared by the native functions and the code that runs a script.
pub(crate) struct Shared<H> {
    /// The running script's host.
    pub(crate) host: Option<H>,
    /// The current command's reply.
    pub(crate) out: Output,
    /// The RESP version of command replies, as set by `redis.setresp`.
    pub(crate) protocol: Protocol,
    /// The server whose formatting of numbers is used for command arguments.
    pub(crate) compat: Compat,
    /// The random numbers, and the settings of `cjson`.
    pub(crate) state: View,
    /// The remaining instruction budget; `None` for no limit.
    left: Option<u64>,
    /// The interpreter's memory at the last check, in bytes.
    used: usize,
    /// The reason the script is being ended, with source and line.
    ended: Option<Interruption>,
    /// The error message for an exhausted instruction budget.
    exhausted: &'static str,
}

/// The reason why a script was stopped, and its position at that time.
struct Interruption {
    text: &'static str,
    source: String,
    line: i64,
}

/// The way to call a script or function.
#[derive(Debug, Clone, Copy)]
pub struct Callee<'a> {
    /// The calling convention.
    pub entry: Entry,
    /// The script's SHA1 or the function's name, for error messages.
    pub name: &'a [u8],
}

/// A compiled script, or a library's function.
#[derive(Debug, Clone)]
pub struct Function(Rc<Handle>);

/// The calling convention of a script or function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry {
    /// A script: KEYS and ARGV are globals.
    Script,
    /// A library function: keys and arguments are passed as parameters.
    Function,
}

/// A function that a library registered.
#[derive(Debug, Clone)]
pub struct Registered {
    /// The function's name.
    pub name: String,
    /// The function's description.
    pub description: Option<String>,
    /// The function's flags.
    pub flags: Flags,
    /// The Lua callback.
    pub callback: Function,
}

/// The outcome of a run.
#[derive(Debug, PartialEq, Eq)]
pub enum Done {
    /// The script succeeded and its reply has been written.
    Replied,
    /// The script ended with an error.
    Failed {
        /// Error code and text.
        text: Vec<u8>,
        /// The command that failed has been counted already.
        counted: bool,
    },
}

/// The values exported by the prelude.
#[derive(Debug)]
struct Prelude {
    /// The error handler that converts an uncaught error to a table.
    handler: Handle,
    /// The globals of scripts.
    eval_globals: Handle,
    /// The globals of libraries: `load_own` while one is loaded, `function_own` at other times.
    function_globals: Handle,
    function_own: Handle,
    load_own: Handle,
    /// A table whose `functions` field collects the registrations of the library being loaded.
    loading: Handle,
}

impl Prelude {
    /// Runs the prelude with the table of native functions.
    fn new(
        lua: &Rc<Interpreter>,
        stack: &mut Stack<'_>,
        natives: Value<'_>,
    ) -> Result<Self, Vec<u8>> {
        stack.push_chunk(&source::Checked::prelude(), api::PRELUDE.as_bytes())?;
        stack.push(natives);
        stack.call(1, None);
        let given = match stack.pin() {
            Value::Table(given) => given,
            error => return Err(error.as_string().unwrap_or_default().to_vec()),
        };

        let mut keep = |name| {
            let value = stack.field(given, name);
            stack.keep(lua, value)
        };
        let made = Self {
            handler: keep(c"handler"),
            eval_globals: keep(c"eval_globals"),
            function_globals: keep(c"function_globals"),
            function_own: keep(c"function_own"),
            load_own: keep(c"load_own"),
            loading: keep(c"loading"),
        };

        stack.push_kept(&made.eval_globals);
        stack.set_frozen(true);
        made.fill(stack, &made.function_own).map_err(Fault::into_text)?;
        Ok(made)
    }

    /// Fills the libraries' globals with `contents`.
    fn fill(&self, stack: &mut Stack<'_>, contents: &Handle) -> Native<()> {
        stack.push_kept(contents);
        let contents = stack.pin().as_table().ok_or("the prelude has made no globals")?;
        stack.push_kept(&self.function_globals);
        stack.set_frozen(false);
        stack.clear_table();
        let globals = stack.pin();
        stack.each_pair(contents, |stack, name, value| {
            stack.push(globals);
            stack.push(name);
            stack.push(value);
            stack.set_pair();
            Ok(())
        })?;
        stack.set_frozen(true);
        Ok(())
    }

    /// Activates the globals for scripts or for libraries. Code binds to the active globals when it
    /// is compiled.
    fn use_globals(&self, stack: &mut Stack<'_>, entry: Entry) {
        stack.push_kept(match entry {
            Entry::Script => &self.eval_globals,
            Entry::Function => &self.function_globals,
        });
        stack.set_globals();
    }
}

/// A sandboxed Luau interpreter, used by one thread.
pub struct Vm<H: Host> {
    lua: Rc<Interpreter>,
    shared: Rc<RefCell<Shared<H>>>,
    compat: Compat,
    prelude: Prelude,
    limits: Limits,
    /// The memory limit that is in force, in bytes.
    ceiling: usize,
    /// Memory at the start of the current command, in bytes. It does not count towards the limit.
    inherited: usize,
    /// Memory after the last full collection, in bytes.
    used_after_gc: Cell<usize>,
}

impl<H: Host> std::fmt::Debug for Vm<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Vm").field("limits", &self.limits).finish_non_exhaustive()
    }
}

impl<H: Host> Vm<H> {
    /// Creates an interpreter and loads its built-in libraries. `state` is that of the server.
    pub fn new(constants: &Constants, state: Arc<State>) -> Result<Self, String> {
        let shared = Rc::new(RefCell::new(Shared {
            host: None,
            out: Output::default(),
            protocol: Protocol::Resp2,
            compat: constants.compat,
            state: View::new(state),
            left: None,
            used: 0,
            ended: None,
            exhausted: "",
        }));

        let watched = Rc::clone(&shared);
        let lua = Interpreter::new(move |stack| watched.try_borrow_mut().ok()?.watch(stack));
        let lua = lua.ok_or(NO_MEMORY)?;

        let prelude = lua.protect(|stack| {
            stop_collector_in_simulation(stack);
            crate::adapters::install(stack);
            api::push_natives(stack, &shared, constants);
            let natives = stack.pin();
            Prelude::new(&lua, stack, natives)
        });
        let prelude = prelude.flatten().map_err(|text| lossy(&text))?;

        Ok(Self {
            lua,
            shared,
            compat: constants.compat,
            prelude,
            limits: Limits::default(),
            ceiling: usize::MAX,
            inherited: 0,
            used_after_gc: Cell::new(0),
        })
    }

    /// The server that this interpreter emulates.
    pub fn compat(&self) -> Compat {
        self.compat
    }

    /// Sets the memory and instruction limits for scripts.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
        self.ceiling = if limits.memory == 0 { usize::MAX } else { limits.memory };
        self.limit_memory(self.ceiling);
    }

    fn limit_memory(&self, bytes: usize) {
        self.lua.heap().limit.set(bytes.saturating_add(self.inherited));
    }

    /// Gives the next command its whole memory limit, whatever earlier ones have left: garbage,
    /// compiled code, or the locals of libraries. [`Vm::is_exhausted`] bounds those.
    pub fn begin_command(&mut self) {
        self.inherited = self.used_memory();
        self.limit_memory(self.ceiling);
    }

    /// Bytes that the interpreter uses.
    pub fn used_memory(&self) -> usize {
        self.lua.heap().used.get()
    }

    /// Whether the interpreter's memory is so close to the limit that the interpreter must be
    /// replaced. First collects the garbage, if a script has left much.
    pub fn is_exhausted(&self) -> bool {
        let limit = self.limits.memory;
        let used = self.used_memory();
        let used_after_gc = self.used_after_gc.get();
        let has_grown = used > 3 * used_after_gc + GARBAGE_MAX;
        let is_near_limit = limit > 0 && used >= limit / 2 && used >= used_after_gc + limit / 8;
        if !has_grown && !is_near_limit {
            return false;
        }
        !self.collect_garbage() || limit > 0 && self.used_after_gc.get() > limit / 4 * 3
    }

    /// Frees all garbage, between two scripts. Returns false if the collector itself has run out of memory.
    pub fn collect_garbage(&self) -> bool {
        let collected = self.lua.protect(|stack| {
            // Otherwise each thread would keep the arguments of its last script, however large.
            self.set_keys_and_args(stack, &[], &[]);

            // The first call may end a cycle that has marked garbage as alive.
            stack.collect();
            stack.collect();
            stop_collector_in_simulation(stack);
        });
        self.used_after_gc.set(self.used_memory());
        collected.is_ok()
    }

    /// Compiles a script whose shebang has been removed. On failure, returns the error reply.
    pub fn compile(&self, code: &[u8]) -> Result<Function, Vec<u8>> {
        match self.chunk(code, b"@user_script", Entry::Script) {
            Ok(chunk) => Ok(Function(Rc::new(chunk))),
            Err(text) => Err([b"ERR Error compiling script (new function): ", &*text].concat()),
        }
    }

    fn chunk(&self, code: &[u8], name: &[u8], entry: Entry) -> Result<Handle, Vec<u8>> {
        self.lua.protect(|stack| {
            self.prelude.use_globals(stack, entry);
            source::compile(stack, code, name)?;
            let function = stack.pin();
            Ok(stack.keep(&self.lua, function))
        })?
    }

    /// Runs `work` in one protected call. It may lift the memory limit until its end.
    fn protect<R>(&self, work: impl FnOnce(&mut Stack<'_>) -> Native<R>) -> Result<R, Vec<u8>> {
        let result = self.lua.protect(work);
        self.limit_memory(self.ceiling);
        result?.map_err(Fault::into_text)
    }

    /// Runs a library's code and returns the functions it registers. On failure, returns the error
    /// reply.
    pub fn load_library(&self, code: &[u8]) -> Result<Vec<Registered>, Vec<u8>> {
        let chunk = self
            .chunk(code, b"@user_function", Entry::Function)
            .map_err(|text| [b"ERR Error compiling function: ", text.as_slice()].concat())?;
        self.begin(None, Some(LOAD_INSTRUCTIONS), "ERR FUNCTION LOAD timeout");
        let result = self.protect(|stack| self.register(stack, &chunk));
        let (_, ended) = self.end();
        let failed = |text: &[u8]| Err(wording::reword_registration_error(self.compat, text));
        if let Some(Interruption { text, .. }) = ended {
            return failed(text.as_bytes());
        }
        match result {
            Ok(functions) if functions.is_empty() => Err(b"ERR No functions registered".to_vec()),
            Ok(functions) => Ok(functions),
            Err(text) => failed(&text),
        }
    }

    /// Runs a library's code with the load-time globals, then restores the normal globals even on
    /// failure.
    fn register(&self, stack: &mut Stack<'_>, chunk: &Handle) -> Native<Vec<Registered>> {
        let Prelude { handler, loading, load_own, function_own, .. } = &self.prelude;
        // The memory limit applies to the library's code, not to this setup.
        self.limit_memory(usize::MAX);
        stack.push_table(0, 0);
        let functions = stack.pin();
        stack.push_kept(loading);
        stack.add_field(c"functions", functions);
        self.prelude.fill(stack, load_own)?;
        stack.push_kept(handler);
        let handler = stack.pin();
        stack.push_kept(chunk);

        self.limit_memory(self.ceiling);
        let has_succeeded = stack.call(0, Some(handler));
        let result = stack.pin();
        self.limit_memory(usize::MAX);

        self.prelude.fill(stack, function_own)?;
        stack.push_kept(loading);
        stack.add_field(c"functions", Value::Nil);
        let Some(functions) = functions.as_table().filter(|_| has_succeeded) else {
            let error = result.as_table().map_or(result, |table| stack.field(table, c"err"));
            return Err(Fault::Text(error.as_string().unwrap_or(b"ERR unknown error").to_vec()));
        };
        let mut all = Vec::new();
        for index in 1..=stack.len_of(functions) {
            let function = stack.scope(|stack| self.registered(stack, functions, index));
            // The library may have changed a list of flags after its registration.
            all.push(function.ok_or("ERR unknown flag given")?);
            // Many functions may share one long description, and each gets a copy.
            crate::lua::reserve(0)?;
        }
        Ok(all)
    }

    /// Reads one entry of the prelude's list of registrations.
    fn registered(
        &self,
        stack: &mut Stack<'_>,
        list: Table<'_>,
        index: usize,
    ) -> Option<Registered> {
        let entry = stack.item(list, index).as_table()?;
        let flags = stack.field(entry, c"flags");
        let callback = stack.field(entry, c"callback");
        Some(Registered {
            name: lossy(stack.field(entry, c"name").as_string()?),
            description: stack.field(entry, c"description").as_string().map(lossy),
            flags: api::flags(stack, flags)?,
            callback: Function(Rc::new(stack.keep(&self.lua, callback))),
        })
    }

    /// Runs a script or function and writes its reply on success. Returns the host.
    pub fn run(
        &mut self,
        host: H,
        function: &Function,
        callee: Callee<'_>,
        keys: &[&[u8]],
        args: &[&[u8]],
        reply: &mut Reply<'_>,
    ) -> (Option<H>, Done) {
        let Callee { entry, name } = callee;
        let instructions = (self.limits.instructions > 0).then_some(self.limits.instructions);
        let over = "ERR Script used more than script-instruction-limit instructions";
        self.begin(Some(host), instructions, over);
        self.shared.borrow_mut().state.begin(entry);

        let start = reply.len();
        let result = self.protect(|stack| {
            let has_succeeded = self.enter(stack, function, entry, keys, args);
            // The script has had its effects. Reading its result needs a little stack.
            self.limit_memory(usize::MAX);
            let value = stack.pin();
            if has_succeeded {
                self.answer(stack, value, reply)
            } else {
                Ok(self.failure(stack, value, name))
            }
        });

        // A preempted script runs again, and must then find the same state.
        if !token::must_restart() {
            self.shared.borrow_mut().state.publish(entry);
        }

        let (host, ended) = self.end();
        let done = match (ended, result) {
            (Some(Interruption { text, source, line }), _) => Done::Failed {
                text: self.located(text.as_bytes(), name, &source, line),
                counted: false,
            },
            (None, Ok(done)) => done,
            (None, Err(error)) => {
                let text = [b"ERR ", error.as_slice()].concat();
                Done::Failed { text, counted: false }
            }
        };

        if done != Done::Replied {
            reply.truncate(start);
        }
        (host, done)
    }

    /// Runs a function, and pushes its result or error. Returns whether it succeeded.
    fn enter(
        &self,
        stack: &mut Stack<'_>,
        Function(code): &Function,
        entry: Entry,
        keys: &[&[u8]],
        args: &[&[u8]],
    ) -> bool {
        self.prelude.use_globals(stack, entry);
        stack.push_kept(&self.prelude.handler);
        let handler = Some(stack.pin());
        stack.push_kept(code);

        if entry == Entry::Function {
            push_list(stack, keys);
            push_list(stack, args);
            return stack.call(2, handler);
        }

        self.set_keys_and_args(stack, keys, args);
        stack.call(0, handler)
    }

    /// Sets the globals KEYS and ARGV.
    fn set_keys_and_args(&self, stack: &mut Stack<'_>, keys: &[&[u8]], args: &[&[u8]]) {
        // If this runs out of memory, the next script freezes the globals again.
        stack.push_kept(&self.prelude.eval_globals);
        stack.set_frozen(false);
        push_list(stack, keys);
        stack.set_field(c"KEYS");
        push_list(stack, args);
        stack.set_field(c"ARGV");
        stack.set_frozen(true);
        stack.pop();
    }

    /// Writes the value that a script has returned, unless that is an error reply.
    fn answer(
        &self,
        stack: &mut Stack<'_>,
        value: Value<'_>,
        reply: &mut Reply<'_>,
    ) -> Native<Done> {
        if let Value::Table(table) = value
            && let Value::String(text) = stack.field(table, c"err")
        {
            let text = convert::trim(text).to_vec();
            return Ok(Done::Failed { text, counted: is_counted(stack, table) });
        }
        let booleans = self.shared.borrow().protocol == Protocol::Resp3;
        convert::write(stack, value, reply, booleans)?;
        Ok(Done::Replied)
    }

    /// Describes the error that has ended a script.
    fn failure(&self, stack: &mut Stack<'_>, error: Value<'_>, name: &[u8]) -> Done {
        let Value::Table(table) = error else {
            // Out of memory: the handler could not even allocate an error table.
            let text = [b"ERR ", error.as_string().unwrap_or(b"unknown error")].concat();
            return Done::Failed { text, counted: false };
        };
        let text = stack.field(table, c"err").as_string().unwrap_or(b"ERR unknown error");
        let text = convert::trim(text);
        let text = match (stack.field(table, c"source"), stack.field(table, c"line")) {
            (Value::String(source), Value::Number(line)) => {
                self.located(text, name, &lossy(source), line as i64)
            }
            _ => text.to_vec(),
        };
        Done::Failed { text, counted: is_counted(stack, table) }
    }

    /// Appends the script name and source position to an error message. Valkey mode omits the name.
    fn located(&self, text: &[u8], name: &[u8], source: &str, line: i64) -> Vec<u8> {
        // A script that is stopped while its result is converted has no position.
        if source.is_empty() {
            return text.to_vec();
        }
        let place = format!("on {source}:{line}.");
        match self.compat {
            Compat::Valkey9 => [text, b" script: ", place.as_bytes()].concat(),
            _ => [text, b" script: ", name, b", ", place.as_bytes()].concat(),
        }
    }

    fn begin(&self, host: Option<H>, left: Option<u64>, exhausted: &'static str) {
        let mut shared = self.shared.borrow_mut();
        shared.host = host;
        shared.protocol = Protocol::Resp2;
        shared.left = left;
        shared.used = self.used_memory();
        shared.exhausted = exhausted;
        luau::take_steps();
    }

    fn end(&self) -> (Option<H>, Option<Interruption>) {
        let mut shared = self.shared.borrow_mut();
        shared.left = None;
        // A reply that did not fit into the interpreter is still here.
        shared.out.clear();
        (shared.host.take(), shared.ended.take())
    }
}

/// Stops automatic garbage collection in a simulation, which collects only between scripts. The
/// collector's steps depend on memory addresses, so they would differ between two runs of a seed.
fn stop_collector_in_simulation(stack: &Stack<'_>) {
    if ochre_os::simulation::is_on() {
        stack.stop_collector();
    }
}

fn push_list(stack: &mut Stack<'_>, items: &[&[u8]]) {
    stack.push_table(items.len(), 0);
    for (index, item) in (1..).zip(items) {
        stack.push_string(item);
        stack.set_item(index);
    }
}

fn is_counted(stack: &mut Stack<'_>, error: Table<'_>) -> bool {
    matches!(stack.field(error, COUNTED), Value::Boolean(true))
}

fn lossy(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}

impl<H: Host> Shared<H> {
    /// Answers the interpreter at a safe point, with an error message if the script must stop.
    fn watch(&mut self, stack: &Stack<'_>) -> Option<&'static str> {
        if self.ended.is_none() {
            let text = self.stop(stack.heap().used.get())?;
            let (source, line) = api::interrupted(stack);
            self.ended = Some(Interruption { text, source, line });
        }
        // Raise the error at every later safe point, so that `pcall` cannot suppress it.
        luau::add_steps(luau::WINDOW as usize);
        self.ended.as_ref().map(|ended| ended.text)
    }

    /// Returns an error message if the script must stop. `used` is the interpreter's memory in
    /// bytes.
    fn stop(&mut self, used: usize) -> Option<&'static str> {
        let steps = luau::take_steps();
        let allocated = used.saturating_sub(std::mem::replace(&mut self.used, used));
        if let Some(left) = &mut self.left {
            let instructions = u64::from(steps) * STEP_INSTRUCTIONS;
            *left = left.saturating_sub(instructions + (allocated / INSTRUCTION_BYTES) as u64);
            if *left == 0 {
                return Some(self.exhausted);
            }
        }
        match self.host.as_mut()?.tick() {
            Tick::Continue => None,
            Tick::Stop(text) => Some(text),
        }
    }
}

#[cfg(test)]
mod tests;
