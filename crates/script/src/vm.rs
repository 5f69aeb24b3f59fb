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
//! the runner sets them.
//!
//! Failure: a failed run returns an error message, and the interpreter remains usable.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::chunk::Compiler;
use mlua::{Either, IntoLua, Lua, LuaOptions, LuaString, StdLib, Table, Value, VmState};
use ochre_base::compat::Compat;
use ochre_resp::{Protocol, Reply};

use crate::api::{self, Constants};
use crate::convert::{self, Names};
use crate::lua::{Look, LookFn};
use crate::random::Random;
use crate::shebang::{self, Flags};
use crate::{luau, source, wording};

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
    /// The interpreter's memory limit in bytes; 0 for no limit.
    pub memory: usize,
    /// Maximum instructions per run; 0 for no limit.
    pub instructions: u64,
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
    fn call(&mut self, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>);

    /// Decides whether the script may continue. Called frequently during a run.
    fn tick(&mut self) -> Tick;

    /// Writes a line to the server's log; levels are 0 (debug) to 3 (warning).
    fn log(&mut self, level: u8, text: &str);

    /// Whether the script's user may run a command; `None` when there is no such command.
    fn allows(&mut self, args: &[&[u8]]) -> Option<bool>;

    /// Sets whether the effects of subsequent commands are logged, for `redis.set_repl`.
    fn set_logged(&mut self, logged: bool);

    /// CPU time used by the process, in seconds: `os.clock`.
    fn cpu_seconds(&self) -> f64;
}

/// State shared by the native functions and the code that runs a script.
pub(crate) struct Shared<H> {
    /// The running script's host.
    pub(crate) host: Option<H>,
    /// The current command's arguments, concatenated.
    pub(crate) args: Vec<u8>,
    /// The current command's reply.
    pub(crate) out: Vec<u8>,
    /// The RESP version of command replies, as set by `redis.setresp`.
    pub(crate) protocol: Protocol,
    /// The server whose formatting of numbers is used for command arguments.
    pub(crate) compat: Compat,
    /// The generator behind `math.random`.
    pub(crate) random: Random,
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
pub struct Function(mlua::Function);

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
    /// Luau's `xpcall`, through which all user code runs.
    xpcall: mlua::Function,
    /// The error handler that converts an uncaught error to a table.
    handler: mlua::Function,
    /// The globals of scripts.
    eval_globals: Table,
    /// The globals of libraries: `load_own` while one is loaded, `function_own` at other times.
    function_globals: Table,
    function_own: Table,
    load_own: Table,
    /// A table whose `functions` field collects the registrations of the library being loaded.
    loading: Table,
}

impl Prelude {
    fn new(lua: &Lua, natives: Table) -> mlua::Result<Self> {
        let prelude = lua.load(include_str!("prelude.lua")).set_name(api::PRELUDE);
        let given: Table = prelude.call(natives)?;
        let made = Self {
            xpcall: given.raw_get("xpcall")?,
            handler: given.raw_get("handler")?,
            eval_globals: given.raw_get("eval_globals")?,
            function_globals: given.raw_get("function_globals")?,
            function_own: given.raw_get("function_own")?,
            load_own: given.raw_get("load_own")?,
            loading: given.raw_get("loading")?,
        };
        made.eval_globals.set_readonly(true);
        // Luau may look globals up when it compiles: they do not change, except for KEYS and ARGV.
        made.eval_globals.set_safeenv(true);
        made.fill(&made.function_own, true)?;
        Ok(made)
    }

    /// Fills the libraries' globals with `contents`. With `lasting`, newly compiled code may assume
    /// that they do not change.
    fn fill(&self, contents: &Table, lasting: bool) -> mlua::Result<()> {
        let globals = &self.function_globals;
        globals.set_readonly(false);
        let filled = globals.clear().and_then(|()| {
            contents.for_each(|name: Value, value: Value| globals.raw_set(name, value))
        });
        globals.set_readonly(true);
        globals.set_safeenv(lasting);
        filled
    }
}

/// A sandboxed Luau interpreter, used by one thread.
pub struct Vm<H: Host> {
    lua: Lua,
    shared: Rc<RefCell<Shared<H>>>,
    names: Rc<Names>,
    prelude: Prelude,
    /// The active globals: those of scripts or of functions.
    globals: Cell<Option<Entry>>,
    limits: Limits,
    /// The memory limit that is in force, in bytes; 0 for none.
    ceiling: usize,
    /// Memory after the last full collection, in bytes.
    settled: Cell<usize>,
}

impl<H: Host> std::fmt::Debug for Vm<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Vm").field("limits", &self.limits).finish_non_exhaustive()
    }
}

impl<H: Host> Vm<H> {
    /// Creates an interpreter and loads its built-in libraries.
    pub fn new(constants: &Constants) -> Result<Self, String> {
        Self::make(constants).map_err(|error| error.to_string())
    }

    fn make(constants: &Constants) -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::COROUTINE;
        let lua = Lua::new_with(libraries, LuaOptions::new().catch_rust_panics(true))?;
        lua.set_compiler(compiler());
        let third: String = lua.load("return 1/3 .. ''").eval()?;
        if third != "0.33333333333333" {
            let text = format!("Luau's texts of numbers are not those of Lua 5.1: 1/3 is {third}");
            return Err(mlua::Error::runtime(text));
        }
        let shared = Rc::new(RefCell::new(Shared {
            host: None,
            args: Vec::new(),
            out: Vec::new(),
            protocol: Protocol::Resp2,
            compat: constants.compat,
            random: Random::unseeded(),
            left: None,
            used: 0,
            ended: None,
            exhausted: "",
        }));
        let names = Rc::new(Names::new(&lua, constants.compat)?);
        let natives = api::natives(&lua, &shared, &names, constants)?;
        let prelude = Prelude::new(&lua, natives)?;
        watch(&lua, &shared);
        stop_collector_in_simulation(&lua);
        Ok(Self {
            lua,
            shared,
            names,
            prelude,
            globals: Cell::new(None),
            limits: Limits::default(),
            ceiling: 0,
            settled: Cell::new(0),
        })
    }

    /// Sets the memory and instruction limits for scripts.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
        self.limit_growth(usize::MAX);
    }

    /// Lets the interpreter grow by at most `bytes` from now on, within its memory limit.
    pub fn limit_growth(&mut self, bytes: usize) {
        let limit = if self.limits.memory == 0 { usize::MAX } else { self.limits.memory };
        self.ceiling = limit.min(self.lua.used_memory().saturating_add(bytes));
        self.limit_memory(self.ceiling);
    }

    fn limit_memory(&self, bytes: usize) {
        // Setting the limit fails only for an interpreter with an external allocator.
        let _ = self.lua.set_memory_limit(bytes);
    }

    /// Bytes that the interpreter uses.
    pub fn used_memory(&self) -> usize {
        self.lua.used_memory()
    }

    /// Whether the interpreter's memory is so close to the limit that the interpreter must be
    /// replaced. First collects the garbage, if a script has left much.
    pub fn is_exhausted(&self) -> bool {
        let limit = self.limits.memory;
        let used = self.lua.used_memory();
        let settled = self.settled.get();
        let has_grown = used > 3 * settled + GARBAGE_MAX;
        let is_near_limit = limit > 0 && used >= limit / 2 && used >= settled + limit / 8;
        if !has_grown && !is_near_limit {
            return false;
        }
        // The first call may end a cycle that has marked garbage as alive.
        let collected = self.lua.gc_collect().and_then(|()| self.lua.gc_collect());
        stop_collector_in_simulation(&self.lua);
        self.settled.set(self.lua.used_memory());
        collected.is_err() || limit > 0 && self.settled.get() > limit / 4 * 3
    }

    /// Compiles a script whose shebang has been removed. On failure, returns the error reply.
    pub fn compile(&self, code: &[u8]) -> Result<Function, Vec<u8>> {
        self.chunk(code, "@user_script", Entry::Script).map(Function).map_err(|text| {
            [b"ERR Error compiling script (new function): ", text.as_slice()].concat()
        })
    }

    fn chunk(&self, code: &[u8], name: &str, entry: Entry) -> Result<mlua::Function, Vec<u8>> {
        self.use_globals(entry).map_err(|error| text_of(&error))?;
        source::compile(&self.lua, code, name)
    }

    /// Activates the globals for scripts or for libraries. Code binds to the active globals when it
    /// is compiled.
    fn use_globals(&self, entry: Entry) -> mlua::Result<()> {
        if self.globals.get() != Some(entry) {
            self.lua.set_globals(match entry {
                Entry::Script => self.prelude.eval_globals.clone(),
                Entry::Function => self.prelude.function_globals.clone(),
            })?;
            self.globals.set(Some(entry));
        }
        Ok(())
    }

    /// Runs a library's code and returns the functions it registers. On failure, returns the error
    /// reply.
    pub fn load_library(&self, code: &[u8]) -> Result<Vec<Registered>, Vec<u8>> {
        let chunk = self
            .chunk(code, "@user_function", Entry::Function)
            .map_err(|text| [b"ERR Error compiling function: ", text.as_slice()].concat())?;
        self.begin(None, Some(LOAD_INSTRUCTIONS), "ERR FUNCTION LOAD timeout");
        let result = self.register(&chunk);
        let (_, ended) = self.end();
        let failed = |text: &[u8]| Err(wording::reword_registration_error(self.names.compat, text));
        if let Some(Interruption { text, .. }) = ended {
            return failed(text.as_bytes());
        }
        match result {
            Ok(Ok(functions)) if functions.is_empty() => {
                Err(b"ERR No functions registered".to_vec())
            }
            Ok(Ok(functions)) => Ok(functions),
            Ok(Err(Value::Table(error))) => match error.raw_get(&self.names.err) {
                Ok(Value::String(text)) => failed(&text.as_bytes()),
                _ => failed(b"ERR unknown error"),
            },
            Ok(Err(Value::String(text))) => failed(&text.as_bytes()),
            Ok(Err(_)) => failed(b"ERR unknown error"),
            Err(error) => failed(&text_of(&error)),
        }
    }

    /// Runs a library's code with the load-time globals, then restores the normal globals even on
    /// failure.
    fn register(&self, chunk: &mlua::Function) -> mlua::Result<Result<Vec<Registered>, Value>> {
        let Prelude { loading, load_own, function_own, .. } = &self.prelude;
        let functions = self.lua.create_table()?;
        // The memory limit applies to the library's code, not to this setup.
        self.limit_memory(0);
        let prepared = loading
            .raw_set("functions", &functions)
            .and_then(|()| self.prelude.fill(load_own, false));
        self.limit_memory(self.ceiling);
        let result = prepared.and_then(|()| self.protect((chunk, &self.prelude.handler)));
        self.limit_memory(0);
        let restored = self.prelude.fill(function_own, true);
        let restored = restored.and_then(|()| loading.raw_set("functions", Value::Nil));
        self.limit_memory(self.ceiling);
        let (ok, value) = result?;
        restored?;
        if ok { registered(&functions).map(Ok) } else { Ok(Err(value)) }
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
        let start = reply.len();
        let result = self.enter(function, entry, keys, args);
        let result = result.and_then(|(ok, value)| {
            if ok && !matches!(value, Value::Table(_)) {
                let booleans = self.shared.borrow().protocol == Protocol::Resp3;
                convert::write(&self.lua, &self.names, &value, reply, booleans)?;
                return Ok(Done::Replied);
            }
            self.finish(ok, &value, name, reply)
        });
        let (host, ended) = self.end();
        let done = match (ended, result) {
            (Some(Interruption { text, source, line }), _) => Done::Failed {
                text: self.located(text.as_bytes(), name, &source, line),
                counted: false,
            },
            (None, Ok(done)) => done,
            (None, Err(error)) => {
                let text = [b"ERR ", text_of(&error).as_slice()].concat();
                Done::Failed { text, counted: false }
            }
        };
        if done != Done::Replied {
            reply.truncate(start);
        }
        (host, done)
    }

    /// Runs a function. Returns whether it succeeded, and its result or error.
    fn enter(
        &self,
        Function(code): &Function,
        entry: Entry,
        keys: &[&[u8]],
        args: &[&[u8]],
    ) -> mlua::Result<(bool, Value)> {
        let list =
            |items: &[&[u8]]| self.lua.create_sequence_from(items.iter().map(|item| text(item)));
        let keys = list(keys)?;
        let args = list(args)?;
        self.use_globals(entry)?;
        match entry {
            Entry::Script => {
                let globals = &self.prelude.eval_globals;
                globals.set_readonly(false);
                let set = globals.raw_set(&self.names.keys, keys);
                let set = set.and_then(|()| globals.raw_set(&self.names.argv, args));
                globals.set_readonly(true);
                set?;
                self.protect((code, &self.prelude.handler))
            }
            Entry::Function => self.protect((code, &self.prelude.handler, keys, args)),
        }
    }

    /// Calls `xpcall`. `call` holds the function, the error handler and the arguments.
    fn protect(&self, call: impl mlua::IntoLuaMulti) -> mlua::Result<(bool, Value)> {
        let result = self.prelude.xpcall.call(call);
        if !matches!(result, Ok((true, _))) {
            // The handler has lifted the limit.
            self.limit_memory(self.ceiling);
        }
        result
    }

    /// Converts a table that the script returned, or its error, to the outcome of the run.
    fn finish(
        &self,
        ok: bool,
        value: &Value,
        name: &[u8],
        reply: &mut Reply<'_>,
    ) -> mlua::Result<Done> {
        let table = match value {
            Value::Table(table) => table,
            other => {
                // Out of memory: the handler could not even allocate an error table.
                let text = match other {
                    Value::String(text) => text.as_bytes().to_vec(),
                    _ => b"unknown error".to_vec(),
                };
                let text = [b"ERR ", text.as_slice()].concat();
                return Ok(Done::Failed { text, counted: false });
            }
        };
        let err: Value = table.raw_get(&self.names.err)?;
        let counted = matches!(table.raw_get(&self.names.ignore)?, Value::Boolean(true));
        let text = match &err {
            Value::String(text) => Some(convert::trim(&text.as_bytes()).to_vec()),
            _ => None,
        };
        if ok {
            if let Some(text) = text {
                return Ok(Done::Failed { text, counted });
            }
            let booleans = self.shared.borrow().protocol == Protocol::Resp3;
            convert::write(&self.lua, &self.names, value, reply, booleans)?;
            return Ok(Done::Replied);
        }
        let text = text.unwrap_or_else(|| b"ERR unknown error".to_vec());
        let source: Option<LuaString> = table.raw_get(&self.names.source)?;
        let line: Option<i64> = table.raw_get(&self.names.line)?;
        let text = match (source, line) {
            (Some(source), Some(line)) => {
                self.located(&text, name, &source.to_string_lossy(), line)
            }
            _ => text,
        };
        Ok(Done::Failed { text, counted })
    }

    /// Appends the script name and source position to an error message. Valkey mode omits the name.
    fn located(&self, text: &[u8], name: &[u8], source: &str, line: i64) -> Vec<u8> {
        // A script that is stopped while its result is converted has no position.
        if source.is_empty() {
            return text.to_vec();
        }
        let place = format!("on {source}:{line}.");
        match self.names.compat {
            Compat::Valkey9 => [text, b" script: ", place.as_bytes()].concat(),
            _ => [text, b" script: ", name, b", ", place.as_bytes()].concat(),
        }
    }

    fn begin(&self, host: Option<H>, left: Option<u64>, exhausted: &'static str) {
        let mut shared = self.shared.borrow_mut();
        shared.host = host;
        shared.protocol = Protocol::Resp2;
        shared.left = left;
        shared.used = self.lua.used_memory();
        shared.exhausted = exhausted;
        luau::take_steps();
    }

    fn end(&self) -> (Option<H>, Option<Interruption>) {
        let mut shared = self.shared.borrow_mut();
        // A call with a bad argument has left the earlier ones here.
        shared.args.clear();
        shared.args.shrink_to(api::KEEP);
        (shared.host.take(), shared.ended.take())
    }
}

/// Stops automatic garbage collection in a simulation, which collects only between scripts. The
/// collector's steps depend on memory addresses, so they would differ between two runs of a seed.
fn stop_collector_in_simulation(lua: &Lua) {
    if ochre_os::simulation::is_on() {
        lua.gc_stop();
    }
}

/// Prepares bytes for conversion to a Lua string. Valid UTF-8 takes a faster path.
fn text(item: &[u8]) -> Either<&str, impl IntoLua + '_> {
    match std::str::from_utf8(item) {
        Ok(text) => Either::Left(text),
        Err(_) => Either::Right(LuaString::wrap(item)),
    }
}

fn compiler() -> Compiler {
    // A builtin is looked up after its arguments, which would change which undefined name an error
    // reports.
    Compiler::new().set_mutable_globals(["KEYS", "ARGV"]).set_disabled_builtins(["getmetatable"])
}

/// Extracts the message from an interpreter error.
fn text_of(error: &mlua::Error) -> Vec<u8> {
    crate::lua::translate(error).to_string().into_bytes()
}

fn registered(functions: &Table) -> mlua::Result<Vec<Registered>> {
    let mut all = Vec::new();
    for entry in functions.sequence_values::<Table>() {
        let entry = entry?;
        let mut flags = Flags::default();
        let names: Option<Table> = entry.raw_get("flags")?;
        for name in names.iter().flat_map(Table::sequence_values::<LuaString>) {
            flags.0 |= shebang::flag(&name?.as_bytes()).unwrap_or_default().0;
        }
        let description: Option<LuaString> = entry.raw_get("description")?;
        all.push(Registered {
            name: entry.raw_get::<LuaString>("name")?.to_string_lossy(),
            description: description.map(|text| text.to_string_lossy()),
            flags,
            callback: Function(entry.raw_get("callback")?),
        });
    }
    Ok(all)
}

/// Installs the interrupt function.
fn watch<H: Host>(lua: &Lua, shared: &Rc<RefCell<Shared<H>>>) {
    let state = Rc::clone(shared);
    let look: Rc<LookFn> = Rc::new(move |lua| {
        let Ok(mut shared) = state.try_borrow_mut() else { return Ok(()) };
        if shared.ended.is_none() {
            let Some(text) = shared.stop(lua.used_memory()) else { return Ok(()) };
            let (source, line) = api::interrupted(lua);
            shared.ended = Some(Interruption { text, source, line });
        }
        // Raise the error at every later safe point, so that `pcall` cannot suppress it.
        luau::add_steps(luau::WINDOW as usize);
        Err(mlua::Error::runtime(shared.ended.as_ref().map_or("", |ended| ended.text)))
    });
    lua.set_app_data(Look(Rc::clone(&look)));
    lua.set_interrupt(move |lua| look(lua).map(|()| VmState::Continue));
    luau::count_steps(lua);
}

impl<H: Host> Shared<H> {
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
