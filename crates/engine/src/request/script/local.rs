//! A thread's Lua interpreter and compiled code.
//!
//! The interpreter belongs to the thread (an interpreter cannot move between threads, a loop's
//! state can), and is made when the first script arrives. Compiled scripts are kept by their SHA1
//! and checked against the shared store by one flag; new libraries are loaded when their epoch has
//! changed. A running script takes ownership of the interpreter, which prevents reentry. A library that
//! may change its own variables is not loaded here: see [`ochre_script::resident`].
//!
//! An interpreter's memory does not count towards `maxmemory`.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ochre_base::compat::Compat;
use ochre_base::ledger::{Held, holder};
use ochre_base::token::{self, Budget, Narrowed};
use ochre_command::spec::CommandSpec;
use ochre_command::{ReplyError, Result};
use ochre_script::api::Constants;
use ochre_script::store::{EVAL_MAX, FunctionFacts, Library, Mode, Script, Sha};
use ochre_script::vm::Registered;
use ochre_script::{Function, Limits, Vm, proof, shebang};

use crate::context::Context;
use crate::engine::Engine;
use crate::request::script::running::Running;
use crate::version;

/// Source size in bytes above which adding a script first frees the compiled code of evicted
/// scripts.
const LARGE_SOURCE: usize = 16 << 10;

/// A hasher for script SHA1s, whose leading bytes are already uniformly distributed.
#[derive(Debug, Default)]
struct ShaHasher(u64);

impl Hasher for ShaHasher {
    fn write(&mut self, bytes: &[u8]) {
        for word in bytes.as_chunks::<8>().0 {
            let word = word.iter().fold(0u64, |n, &byte| n << 8 | u64::from(byte));
            self.0 = (self.0 ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29);
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// A compiled script.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) script: Arc<Script>,
    pub(crate) function: Function,
}

/// A library function that this thread can call.
#[derive(Debug)]
pub(crate) struct Callable {
    pub(crate) facts: Arc<FunctionFacts>,
    library: Arc<Library>,
    /// The function in this thread's interpreter; `None` if its library has state.
    function: Option<Function>,
}

impl Callable {
    pub(crate) fn code(&self) -> Code<'_> {
        self.function.as_ref().map_or(Code::Resident(&self.library, &self.facts), Code::Local)
    }
}

/// The code of a script or function, by the interpreter that runs it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Code<'a> {
    /// The interpreter of this thread.
    Local(&'a Function),
    /// The one interpreter of the libraries with state. The call must be exclusive.
    Resident(&'a Arc<Library>, &'a Arc<FunctionFacts>),
}

/// A thread's interpreter with its compiled scripts and functions.
#[derive(Debug)]
pub(crate) struct Local {
    engine: &'static Engine,
    epoch: u64,
    pub(crate) vm: Vm<Box<Running>>,
    /// Script execution state, reused between runs.
    pub(crate) spare: Option<Box<Running>>,
    chunks: HashMap<Sha, Rc<Chunk>, BuildHasherDefault<ShaHasher>>,
    functions: HashMap<String, Rc<Callable>>,
    /// The library epoch at which `functions` was loaded; `None` before the first load.
    library_epoch: Option<u64>,
    pub(crate) limits: Limits,
    size: Held<holder::Scripts>,
}

thread_local! {
    static LOCAL: RefCell<Option<Box<Local>>> = const { RefCell::new(None) };
}

/// Runs `with` on this thread's interpreter.
pub(crate) fn with<R, E: From<ReplyError>>(
    cx: &mut Context<'_>,
    with: impl FnOnce(&mut Local, &mut Context<'_>) -> std::result::Result<R, E>,
) -> std::result::Result<R, E> {
    let kept = LOCAL.with(|local| local.borrow_mut().take());
    let current = kept.filter(|local| {
        std::ptr::eq(local.engine, cx.engine)
            && local.epoch == cx.engine.scripts.epoch()
            && local.vm.compat() == cx.runtime().settings.compat
    });
    let mut local = match current {
        Some(local) => local,
        // Otherwise a script that deletes keys could not begin on this thread while the memory is full.
        None => token::exempt(|| Local::new(cx).map(Box::new))?,
    };

    local.vm.begin_command();
    local.set_limits(cx);
    let _budget = Narrowed::to(local.limits.memory);
    let result = with(&mut local, cx);

    if local.vm.is_exhausted() {
        cx.engine
            .host
            .log("Cached scripts are close to script-memory-limit: recreating the Lua interpreter");
        cx.engine.scripts.note_memory(cx.worker.index, 0);
        return result;
    }

    local.size.set(local.vm.used_memory());
    cx.engine.scripts.note_memory(cx.worker.index, local.size.bytes());
    LOCAL.with(|place| *place.borrow_mut() = Some(local));
    result
}

/// Frees this thread's interpreter. The next script makes a new one.
pub(crate) fn free() {
    LOCAL.set(None);
}

/// The command table, as scripts see it.
pub(crate) fn lookup(
    engine: &'static Engine,
) -> impl Fn(&[u8], Option<&[u8]>) -> Option<&'static CommandSpec> {
    |name, first| {
        let row = match first {
            Some(first) => engine.registry.resolve_called(&[name, first]),
            None => engine.registry.find_called(name),
        };
        row.filter(|row| row.subcommands.is_empty()).map(|row| &row.spec)
    }
}

/// The server's identity as scripts see it.
pub(crate) fn constants(compat: Compat) -> Constants {
    Constants {
        version: compat.redis_version(),
        server_name: "ochre",
        server_version: version::OCHRE,
        compat,
    }
}

impl Local {
    fn new(cx: &Context<'_>) -> Result<Self> {
        let vm =
            Vm::new(&constants(cx.runtime().settings.compat), Arc::clone(&cx.engine.scripts.state))
                .map_err(|text| ReplyError::new(format!("ERR no Lua interpreter: {text}")))?;
        Ok(Self {
            engine: cx.engine,
            epoch: cx.engine.scripts.epoch(),
            vm,
            spare: None,
            chunks: HashMap::default(),
            functions: HashMap::new(),
            library_epoch: None,
            limits: Limits::default(),
            size: Held::default(),
        })
    }

    fn set_limits(&mut self, cx: &Context<'_>) {
        let settings = &cx.runtime().settings;
        let memory = if cx.worker.is_replaying() { 0 } else { cx.engine.script_budget(settings) };
        let limits = Limits { memory, instructions: settings.script_instruction_limit };
        if limits != self.limits {
            self.limits = limits;
            self.vm.set_limits(limits);
        }
    }

    /// Looks up a cached script by its SHA1.
    pub(crate) fn find(&mut self, sha: &Sha) -> Result<Option<Rc<Chunk>>> {
        if let Some(chunk) = self.chunks.get(sha) {
            if !chunk.script.dropped.load(Ordering::Acquire) {
                return Ok(Some(Rc::clone(chunk)));
            }
            self.chunks.remove(sha);
        }
        let Some(script) = self.engine.scripts.scripts().find(sha) else { return Ok(None) };
        let (_, code) = shebang::script(&script.source).map_err(ReplyError::new)?;
        let function = self.compile(code)?;
        Ok(Some(self.keep(Chunk { script, function })))
    }

    fn compile(&self, code: &[u8]) -> Result<Function> {
        self.vm.compile(code).map_err(|text| ReplyError::new(String::from_utf8_lossy(&text)))
    }

    fn keep(&mut self, chunk: Chunk) -> Rc<Chunk> {
        if self.chunks.len() >= 2 * EVAL_MAX || chunk.script.source.len() > LARGE_SOURCE {
            self.chunks.retain(|_, chunk| !chunk.script.dropped.load(Ordering::Acquire));
        }
        let chunk = Rc::new(chunk);
        self.chunks.insert(chunk.script.sha, Rc::clone(&chunk));
        chunk
    }

    /// Compiles and caches a script. `loaded` means that it came from SCRIPT LOAD.
    pub(crate) fn add(&mut self, source: &[u8], loaded: bool) -> Result<Rc<Chunk>> {
        let sha = ochre_script::sha1_hex(source);
        if let Some(chunk) = self.find(&sha)? {
            if loaded {
                chunk.script.loaded.store(true, Ordering::Relaxed);
            }
            return Ok(chunk);
        }
        let (flags, code) = shebang::script(source).map_err(ReplyError::new)?;
        let function = self.compile(code)?;
        let script = Script {
            sha,
            source: source.to_vec(),
            size: Held::new(source.len()),
            flags,
            mode: Mode::new(proof::of_script(code, &lookup(self.engine)).into()),
            loaded: AtomicBool::new(loaded),
            dropped: AtomicBool::new(false),
            used: AtomicU64::new(u64::MAX),
        };
        let script = self.engine.scripts.scripts().add(script);
        Ok(self.keep(Chunk { script, function }))
    }

    /// Looks up a function by name, ignoring case.
    pub(crate) fn function(&mut self, name: &[u8]) -> Option<Rc<Callable>> {
        if self.library_epoch != Some(self.engine.scripts.library_epoch()) {
            self.load_libraries();
        }
        let name = std::str::from_utf8(name).ok()?;
        if let Some(found) = self.functions.get(name) {
            return Some(Rc::clone(found));
        }
        self.functions.get(&name.to_ascii_lowercase()).cloned()
    }

    fn load_libraries(&mut self) {
        let (epoch, all): (u64, Vec<Arc<Library>>) = {
            let libraries = self.engine.scripts.libraries();
            (libraries.epoch, libraries.iter().cloned().collect())
        };

        let old = std::mem::take(&mut self.functions);
        self.library_epoch = Some(epoch);
        let mut changed = Vec::new();
        for library in all {
            let unchanged = |facts: &Arc<FunctionFacts>| {
                let name = facts.name.to_ascii_lowercase();
                let callable = old.get(&name).filter(|it| Arc::ptr_eq(&it.facts, facts))?;
                Some((name, Rc::clone(callable)))
            };
            match library.functions.iter().map(unchanged).collect::<Option<Vec<_>>>() {
                Some(kept) => self.functions.extend(kept),
                None => changed.push(library),
            }
        }
        drop(old);

        for library in changed {
            if library.has_state {
                library.functions.iter().for_each(|facts| self.add_function(&library, facts, None));
                continue;
            }

            // The library loaded at FUNCTION LOAD, so only low memory can make this fail.
            let _unlimited = Budget::unlimited();
            let mut loaded = self.load(&library.code);
            if loaded.is_err() && self.vm.collect_garbage() {
                loaded = self.load(&library.code);
            }
            let registered = match loaded {
                Ok(registered) => registered,
                Err(error) => {
                    let name = &library.name;
                    self.engine
                        .host
                        .log(&format!("Failed to load function library {name}: {}", error.0));
                    continue;
                }
            };

            for function in registered {
                let facts = library.functions.iter().find(|facts| facts.name == function.name);
                if let Some(facts) = facts {
                    self.add_function(&library, facts, Some(function.callback));
                }
            }
        }
    }

    fn add_function(
        &mut self,
        library: &Arc<Library>,
        facts: &Arc<FunctionFacts>,
        function: Option<Function>,
    ) {
        let callable =
            Callable { facts: Arc::clone(facts), library: Arc::clone(library), function };
        self.functions.insert(facts.name.to_ascii_lowercase(), Rc::new(callable));
    }

    /// Runs a library's code and returns its functions.
    pub(crate) fn load(&self, source: &[u8]) -> Result<Vec<Registered>> {
        let (_, code) = shebang::library(source).map_err(ReplyError::new)?;
        self.vm
            .load_library(code)
            .map_err(|text| ReplyError::new(String::from_utf8_lossy(&text).into_owned()))
    }
}
