//! A safe interface to Luau's C API, and the only unsafe code of this crate.
//!
//! **One protected call.** All work on Lua values happens inside [`Interpreter::protect`], on a
//! [`Stack`]. No single operation is protected. One that runs out of memory throws a C++ exception,
//! which unwinds the Rust frames up to the nearest `pcall` or to `protect`. So code that uses a stack
//! must leave its cleaning up to destructors.
//!
//! **Memory.** The interpreter allocates through Rust's allocator, and is refused beyond its limit or
//! the ledger of memory.
//!
//! **Safe points.** Luau calls an interrupt function at every loop pass, call and step of a pattern.
//! The one here counts, and asks the interpreter's watch only after [`WINDOW`] steps.
//!
//! Miri cannot run C++. `cargo xtask ci sanitizer` runs this code under the address sanitizer instead.

mod numbers;
mod stack;

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::ptr;
use std::rc::Rc;

use mlua_sys::{self as ffi, lua_State};
use ochre_base::memory;
use ochre_base::token::{self, Phase};

pub(crate) use self::stack::{Adapter, Args, Frame, Next, Stack, Table, Value};

/// Steps between checks of the clock. Few, because a single step may be a native function that
/// takes a second.
pub(crate) const WINDOW: u32 = 32;

/// The alignment that C's `malloc` gives, and that Luau expects.
const ALIGN: usize = 16;

thread_local! {
    /// Steps since the last check. A thread runs one script at a time.
    static STEPS: Cell<u32> = const { Cell::new(0) };
}

/// Charges execution steps for a native function or command. Enough steps make the next safe point
/// check the clock.
pub(crate) fn add_steps(steps: usize) {
    STEPS.set(STEPS.get().saturating_add(u32::try_from(steps).unwrap_or(u32::MAX)));
}

/// Returns the step count and resets it.
pub(crate) fn take_steps() -> u32 {
    STEPS.replace(0)
}

/// An interpreter's memory, in bytes.
#[derive(Debug)]
pub(crate) struct Heap {
    pub(crate) used: Cell<usize>,
    /// At `usize::MAX`, no allocation is refused.
    pub(crate) limit: Cell<usize>,
}

impl Heap {
    /// Whether the heap may grow to `used` bytes, by a new or moved block of `size` bytes.
    fn admits(&self, used: usize, size: usize) -> bool {
        let limit = self.limit.get();
        if used > limit && token::phase() != Phase::Written {
            token::note_denial();
            return false;
        }

        limit == usize::MAX || token::is_covered(size)
    }
}

/// Returns an error message if the running code must stop.
type Watch = dyn Fn(&Stack<'_>) -> Option<&'static str>;

/// The data that Luau's callbacks find through a pointer.
struct Context {
    heap: Heap,
    watch: Box<Watch>,
}

/// A Luau state with the libraries of Lua 5.1.
pub(crate) struct Interpreter {
    state: *mut lua_State,
    /// The context is dropped after the state is closed.
    context: Rc<Context>,
    is_entered: Cell<bool>,
}

/// The place of the function [`enter`] on the main stack, where it stays.
const ENTER_AT: c_int = 1;

impl Interpreter {
    /// Creates an interpreter without a memory limit; `None` if the system has no memory.
    pub(crate) fn new(
        watch: impl Fn(&Stack<'_>) -> Option<&'static str> + 'static,
    ) -> Option<Rc<Self>> {
        let heap = Heap { used: Cell::new(0), limit: Cell::new(usize::MAX) };
        let context = Rc::new(Context { heap, watch: Box::new(watch) });
        // SAFETY: `allocate` expects this pointer, and the context outlives the state.
        let state = unsafe { ffi::lua_newstate(allocate, Rc::as_ptr(&context).cast_mut().cast()) };
        if state.is_null() {
            return None;
        }
        let interpreter = Self { state, context, is_entered: Cell::new(false) };
        let mut entrance: c_int = 0;
        // SAFETY: the state is alive, and `open` expects this pointer. A new stack has room for the
        // one push, which so cannot throw.
        unsafe {
            if ffi::lua_cpcall(state, open, (&raw mut entrance).cast()) != ffi::LUA_OK {
                return None;
            }
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, entrance);
            (*ffi::lua_callbacks(state)).interrupt = Some(interrupt);
        }
        Some(Rc::new(interpreter))
    }

    pub(crate) fn heap(&self) -> &Heap {
        &self.context.heap
    }

    /// Runs `work` on an empty stack. Returns the message if Luau raises an error in it.
    pub(crate) fn protect<R>(&self, work: impl FnOnce(&mut Stack<'_>) -> R) -> Result<R, Vec<u8>> {
        assert!(!self.is_entered.replace(true), "the interpreter runs already");
        let mut work = Some(work);
        let mut result = None;
        let mut run = |stack: &mut Stack<'_>| result = work.take().map(|work| work(stack));
        let mut run: &mut dyn FnMut(&mut Stack<'_>) = &mut run;
        let mut message = Vec::new();
        // SAFETY: no code runs, so the main stack holds only `enter` and has room for two pushes.
        // `enter` expects this pointer. The message is copied before it leaves the stack.
        unsafe {
            ffi::lua_pushvalue(self.state, ENTER_AT);
            ffi::lua_pushlightuserdata(self.state, (&raw mut run).cast());
            if ffi::lua_pcall(self.state, 1, 0, 0) != ffi::LUA_OK {
                message.extend(Value::at(self.state, -1).as_string().unwrap_or(b"unknown error"));
                ffi::lua_settop(self.state, ENTER_AT);
            }
        }
        self.is_entered.set(false);
        result.ok_or(message)
    }
}

impl Drop for Interpreter {
    fn drop(&mut self) {
        // SAFETY: the state is alive. Each stack borrows the interpreter, and each handle owns it.
        unsafe { ffi::lua_close(self.state) }
    }
}

/// Keeps a Lua value alive between protected calls. A native function must own none, because the
/// interpreter would then own itself.
pub(crate) struct Handle {
    interpreter: Rc<Interpreter>,
    /// The value's index in the registry.
    id: c_int,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Handle").field(&self.id).finish()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        // SAFETY: this interpreter has made the ID. The call uses no stack, and cannot throw.
        unsafe { ffi::lua_unref(self.interpreter.state, self.id) };
    }
}

/// Opens the libraries, and puts [`enter`] into the registry.
///
/// # Safety
///
/// The argument points to a `c_int`, which gets the index in the registry.
unsafe extern "C-unwind" fn open(state: *mut lua_State) -> c_int {
    let libraries = [
        ffi::luaopen_base,
        ffi::luaopen_table,
        ffi::luaopen_string,
        ffi::luaopen_math,
        ffi::luaopen_coroutine,
    ];
    // SAFETY: Luau calls this with a live state, under protection. The caller vouches for the pointer.
    unsafe {
        for library in libraries {
            ffi::lua_pushcfunction(state, library);
            ffi::lua_call(state, 0, 0);
        }
        hide_metamethod(state, c"__len");
        hide_metamethod(state, c"__iter");
        // Only the prelude sees these globals, and it changes none.
        ffi::lua_setsafeenv(state, ffi::LUA_GLOBALSINDEX, 1);
        ffi::lua_pushcfunction(state, enter);
        *ffi::lua_tolightuserdata(state, 1).cast() = ffi::lua_ref(state, -1);
    }
    0
}

/// Disables a metamethod that the tables of Lua 5.1 do not have.
///
/// Luau interns the name at its start, and finds the metamethod by the address of that string. This
/// function changes the string's first byte. A script that spells the name then gets another string,
/// which is an ordinary key. The prelude checks the effect.
///
/// # Safety
///
/// `state` is in a protected call, and has not loaded any code.
unsafe fn hide_metamethod(state: *mut lua_State, name: &CStr) {
    // SAFETY: the string lies in writable memory from `allocate`, and nothing borrows it. Luau moves
    // and frees a string by its stored hash and length, which do not change.
    unsafe {
        ffi::lua_pushlstring_(state, name.as_ptr(), name.count_bytes());
        ffi::lua_tolstring(state, -1, ptr::null_mut()).cast_mut().write(0);
        ffi::lua_pop(state, 1);
    }
}

/// Runs the work of [`Interpreter::protect`].
///
/// # Safety
///
/// The argument points to a `&mut dyn FnMut(&mut Stack)`. No script can reach this function.
unsafe extern "C-unwind" fn enter(state: *mut lua_State) -> c_int {
    // SAFETY: Luau calls this with a live state, under protection. The caller vouches for the pointer.
    unsafe {
        let run: *mut &mut dyn FnMut(&mut Stack<'_>) = ffi::lua_tolightuserdata(state, 1).cast();
        (*run)(&mut Stack::of_call(state));
    }
    0
}

/// Luau's allocator, with the meaning of C's `realloc`.
///
/// # Safety
///
/// `context` points to a [`Context`]. `block` is null, or has come from here with `old_size` bytes.
unsafe extern "C" fn allocate(
    context: *mut c_void,
    block: *mut c_void,
    old_size: usize,
    size: usize,
) -> *mut c_void {
    // SAFETY: the caller vouches for the pointer.
    let heap = unsafe { &(*context.cast::<Context>()).heap };
    let old_size = if block.is_null() { 0 } else { old_size };
    let used = (heap.used.get() - old_size).saturating_add(size);
    if size > old_size && !heap.admits(used, size) {
        return ptr::null_mut();
    }
    let Ok(layout) = Layout::from_size_align(size, ALIGN) else { return ptr::null_mut() };

    // Luau asks before each growth, so the ledger need not keep room for the next one.
    let largest_growth = memory::largest_growth();
    // SAFETY: a block was allocated with the old layout. No allocation has the size 0.
    let new = unsafe {
        let old_layout = Layout::from_size_align_unchecked(old_size, ALIGN);
        match (old_size, size) {
            (0, 0) => ptr::null_mut(),
            (0, _) => alloc::alloc(layout),
            (_, 0) => {
                alloc::dealloc(block.cast(), old_layout);
                ptr::null_mut()
            }
            _ => alloc::realloc(block.cast(), old_layout, size),
        }
    };
    memory::set_largest_growth(largest_growth);

    if size == 0 || !new.is_null() {
        heap.used.set(used);
    }
    new.cast()
}

/// Counts a safe point. `collecting` is not negative when the garbage collector calls: then memory was allocated,
/// perhaps much of it by a single native function.
///
/// # Safety
///
/// `state` must be a running Lua state, which Luau guarantees.
unsafe extern "C-unwind" fn interrupt(state: *mut lua_State, collecting: c_int) {
    let steps = STEPS.get().saturating_add(if collecting < 0 { 1 } else { WINDOW / 4 });
    STEPS.set(steps);
    if steps < WINDOW || collecting >= 0 {
        return;
    }
    token::show_life();
    // SAFETY: outside the collector, an interrupt may push values and raise an error.
    let mut stack = unsafe { Stack::of_call(state) };
    if let Some(text) = stack.must_stop() {
        stack.push_string(text);
        stack.raise();
    }
}
