//! The stack of one native call, and the values that borrow from it.
//!
//! ```text
//! [ arguments, and values that were read ][ values that are being built ]
//! 1                                  pinned                           top
//! ```
//!
//! **Invariants**, on which each `SAFETY` comment here relies:
//! - A [`Stack`] exists only inside a protected call, and `top` is the real top of that call's frame.
//! - A pinned slot does not change until its [`Stack::scope`] or call ends. So the collector keeps its
//!   value, and a [`Value`] may borrow a string in place: Luau never moves one.
//! - Only the values above `pinned` are consumed. They are the results of a native function.
//!
//! Since 0.740, Luau grows the stack by itself in each function that pushes. A test checks that.

use std::ffi::{CStr, CString, c_int};
use std::marker::PhantomData;
use std::ptr;
use std::rc::Rc;

use mlua_sys::{self as ffi, lua_State};

use super::{Context, Handle, Heap, Interpreter};
use crate::lua::Native;
use crate::source::Checked;

/// Runs before one of Luau's library functions: see [`Stack::adapt`].
pub(crate) type Adapter = fn(&mut Stack<'_>, Args<'_>) -> Native<Next>;

/// The step after an [`Adapter`].
pub(crate) enum Next {
    /// Run Luau's function. The adapter has pushed only by [`Stack::replace_argument`].
    Luau,
    /// Return the values that the adapter has pushed.
    Return,
}

/// One of Luau's library functions with its adapter.
#[derive(Clone, Copy)]
struct Adapted {
    adapter: Adapter,
    original: ffi::lua_CFunction,
}

/// A pinned slot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Slot<'f> {
    state: *mut lua_State,
    at: c_int,
    frame: PhantomData<&'f ()>,
}

/// A table in a pinned slot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Table<'f>(Slot<'f>);

/// A Lua value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Value<'f> {
    Nil,
    /// `cjson.null`, the only light userdata that scripts see.
    Null,
    Boolean(bool),
    Number(f64),
    String(&'f [u8]),
    Table(Table<'f>),
    /// A value of another type, with the name of that type.
    Other(&'static str, Slot<'f>),
}

impl<'f> Value<'f> {
    /// # Safety
    ///
    /// The slot exists, and does not change during `'f`.
    #[inline]
    pub(super) unsafe fn at(state: *mut lua_State, at: c_int) -> Self {
        let slot = Slot { state, at, frame: PhantomData };
        // SAFETY: the caller vouches for the slot. Each value is read as its own type.
        unsafe {
            match ffi::lua_type(state, at) {
                ffi::LUA_TNIL => Self::Nil,
                ffi::LUA_TLIGHTUSERDATA => Self::Null,
                ffi::LUA_TBOOLEAN => Self::Boolean(ffi::lua_toboolean(state, at) != 0),
                ffi::LUA_TNUMBER => Self::Number(ffi::lua_tonumber(state, at)),
                ffi::LUA_TSTRING => {
                    let mut len = 0;
                    let bytes = ffi::lua_tolstring(state, at, &raw mut len);
                    Self::String(std::slice::from_raw_parts(bytes.cast(), len))
                }
                ffi::LUA_TTABLE => Self::Table(Table(slot)),
                ffi::LUA_TFUNCTION => Self::Other("function", slot),
                ffi::LUA_TTHREAD => Self::Other("thread", slot),
                _ => Self::Other("userdata", slot),
            }
        }
    }

    pub(crate) fn as_string(self) -> Option<&'f [u8]> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    pub(crate) fn as_table(self) -> Option<Table<'f>> {
        if let Self::Table(table) = self { Some(table) } else { None }
    }
}

/// The arguments of a native function. They end with this slot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Args<'f>(Slot<'f>);

impl<'f> Args<'f> {
    pub(crate) fn len(self) -> usize {
        self.0.at as usize
    }

    pub(crate) fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The argument at an index that counts from 0.
    #[inline]
    pub(crate) fn get(self, index: usize) -> Option<Value<'f>> {
        // SAFETY: the argument exists, and is pinned.
        (index < self.len()).then(|| unsafe { Value::at(self.0.state, index as c_int + 1) })
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Value<'f>> {
        (0..self.len()).filter_map(move |index| self.get(index))
    }
}

/// A running function.
pub(crate) struct Frame {
    /// The name of the chunk.
    pub(crate) source: String,
    /// That name as error messages show it.
    pub(crate) short_source: String,
    /// The current line; -1 in a native function.
    pub(crate) line: i64,
}

impl Frame {
    pub(crate) fn is_native(&self) -> bool {
        self.line < 0
    }
}

/// The stack of a native call. Whatever pushes or stores a value may throw for lack of memory.
pub(crate) struct Stack<'f> {
    state: *mut lua_State,
    pinned: c_int,
    top: c_int,
    frame: PhantomData<&'f ()>,
}

/// Reading.
impl<'f> Stack<'f> {
    /// # Safety
    ///
    /// Luau has called the running function with `state`, and that function outlasts `'f`.
    pub(super) unsafe fn of_call(state: *mut lua_State) -> Self {
        // SAFETY: the caller vouches for the state.
        let top = unsafe { ffi::lua_gettop(state) };
        Self { state, pinned: top, top, frame: PhantomData }
    }

    fn index(&self, slot: Slot<'_>) -> c_int {
        assert!(slot.state == self.state, "the value belongs to another interpreter");
        slot.at
    }

    /// Runs `work`, and then drops all values that it has pushed or read.
    #[inline]
    pub(crate) fn scope<R>(&mut self, work: impl FnOnce(&mut Stack<'_>) -> R) -> R {
        let result = work(&mut Stack { pinned: self.top, ..*self });
        // SAFETY: no value of the inner stack can be in the result.
        unsafe { ffi::lua_settop(self.state, self.top) };
        result
    }

    /// The top value.
    pub(crate) fn peek(&self) -> Value<'_> {
        assert!(self.top > 0);
        // SAFETY: the slot cannot change while the stack is borrowed.
        unsafe { Value::at(self.state, self.top) }
    }

    /// Pins all values, and returns the top one.
    #[inline]
    pub(crate) fn pin(&mut self) -> Value<'f> {
        assert!(self.top > 0);
        self.pinned = self.top;
        // SAFETY: the slot is pinned now.
        unsafe { Value::at(self.state, self.top) }
    }

    /// `table[index]`, without metamethods.
    pub(crate) fn item(&mut self, table: Table<'_>, index: usize) -> Value<'f> {
        let Ok(index) = c_int::try_from(index) else { return Value::Nil };
        // SAFETY: the slot holds a table.
        unsafe { ffi::lua_rawgeti_(self.state, self.index(table.0), index) };
        self.top += 1;
        self.pin()
    }

    /// `table[name]`, without metamethods.
    pub(crate) fn field(&mut self, table: Table<'_>, name: &CStr) -> Value<'f> {
        // SAFETY: the slot holds a table.
        unsafe { ffi::lua_rawgetfield(self.state, self.index(table.0), name.as_ptr()) };
        self.top += 1;
        self.pin()
    }

    pub(crate) fn metatable(&mut self, table: Table<'_>) -> Option<Table<'f>> {
        // SAFETY: the slot exists. The call pushes a value unless it returns 0.
        if unsafe { ffi::lua_getmetatable(self.state, self.index(table.0)) } == 0 {
            return None;
        }
        self.top += 1;
        self.pin().as_table()
    }

    /// `#table`, without metamethods.
    pub(crate) fn len_of(&self, table: Table<'_>) -> usize {
        // SAFETY: the slot holds a table.
        unsafe { ffi::lua_objlen(self.state, self.index(table.0)) }
    }

    /// Visits each key and value of a table, each pair in a scope of its own.
    pub(crate) fn each_pair(
        &mut self,
        table: Table<'_>,
        mut visit: impl FnMut(&mut Stack<'_>, Value<'_>, Value<'_>) -> Native<()>,
    ) -> Native<()> {
        let mut cursor = 0;
        while cursor >= 0 {
            super::add_steps(1);
            self.scope(|stack| {
                // SAFETY: the slot holds a table. The call pushes two values unless it returns -1.
                cursor = unsafe { ffi::lua_rawiter(stack.state, stack.index(table.0), cursor) };
                if cursor < 0 {
                    return Ok(());
                }
                stack.top += 1;
                let key = stack.pin();
                stack.top += 1;
                let value = stack.pin();
                visit(stack, key, value)
            })?;
        }
        Ok(())
    }
}

/// Building.
impl Stack<'_> {
    #[inline]
    pub(crate) fn push(&mut self, value: Value<'_>) {
        let state = self.state;
        // SAFETY: each arm pushes one value. A string is copied, and a slot exists.
        unsafe {
            match value {
                Value::Nil => ffi::lua_pushnil(state),
                Value::Null => ffi::lua_pushlightuserdata(state, ptr::null_mut()),
                Value::Boolean(value) => ffi::lua_pushboolean(state, value.into()),
                Value::Number(number) => ffi::lua_pushnumber(state, number),
                // C may get no dangling pointer, even with the length 0.
                Value::String([]) => ffi::lua_pushlstring_(state, c"".as_ptr(), 0),
                Value::String(text) => {
                    ffi::lua_pushlstring_(state, text.as_ptr().cast(), text.len());
                }
                Value::Table(Table(slot)) | Value::Other(_, slot) => {
                    ffi::lua_pushvalue(state, self.index(slot));
                }
            }
        }
        self.top += 1;
    }

    pub(crate) fn push_string(&mut self, text: impl AsRef<[u8]>) {
        self.push(Value::String(text.as_ref()));
    }

    pub(crate) fn push_number(&mut self, number: impl Into<f64>) {
        self.push(Value::Number(number.into()));
    }

    /// Pushes an empty table with room for so many items and fields.
    pub(crate) fn push_table(&mut self, items: usize, fields: usize) {
        let room = |count| c_int::try_from(count).unwrap_or(c_int::MAX);
        // SAFETY: the sizes are not negative. Luau raises an error if they are too large.
        unsafe { ffi::lua_createtable(self.state, room(items), room(fields)) };
        self.top += 1;
    }

    /// Accounts for a call that pops `count` values.
    #[inline]
    fn consume(&mut self, count: c_int) {
        assert!(self.top - count >= self.pinned, "a pinned value stays");
        self.top -= count;
    }

    /// Like [`Stack::consume`]. Returns the index of the table below those values.
    #[inline]
    fn consume_into_table(&mut self, count: c_int) -> c_int {
        self.consume(count);
        // SAFETY: the slot exists.
        let is_table = self.top > 0 && unsafe { ffi::lua_istable(self.state, self.top) } != 0;
        assert!(is_table);
        self.top
    }

    pub(crate) fn pop(&mut self) {
        self.consume(1);
        // SAFETY: the value is not pinned.
        unsafe { ffi::lua_settop(self.state, self.top) };
    }

    /// Moves the top value before all other results.
    pub(crate) fn move_to_front(&mut self) {
        assert!(self.top > self.pinned);
        // SAFETY: only values that are not pinned move.
        unsafe { ffi::lua_insert(self.state, self.pinned + 1) };
    }

    /// Pops a value into the table below it. A table overflows long before the index does.
    pub(crate) fn set_item(&mut self, index: usize) {
        // SAFETY: `consume_into_table` checks the stack.
        unsafe { ffi::lua_rawseti_(self.state, self.consume_into_table(1), index as c_int) };
    }

    /// Pops a value into the table below it.
    pub(crate) fn set_field(&mut self, name: &CStr) {
        // SAFETY: `consume_into_table` checks the stack.
        unsafe { ffi::lua_rawsetfield(self.state, self.consume_into_table(1), name.as_ptr()) };
    }

    /// Pops a value and its key into the table below them. Raises an error for a nil or NaN key.
    pub(crate) fn set_pair(&mut self) {
        // SAFETY: `consume_into_table` checks the stack.
        unsafe { ffi::lua_rawset(self.state, self.consume_into_table(2)) };
    }

    /// `table[to] = table[from]`, without metamethods.
    pub(crate) fn copy_item(&mut self, table: Table<'_>, from: i32, to: i32) {
        // SAFETY: the slot holds a table. The second call pops what the first has pushed.
        unsafe {
            ffi::lua_rawgeti_(self.state, self.index(table.0), from);
            ffi::lua_rawseti_(self.state, self.index(table.0), to);
        }
    }

    /// Sets a field of the top table.
    pub(crate) fn add_field(&mut self, name: &CStr, value: Value<'_>) {
        self.push(value);
        self.set_field(name);
    }

    /// Pops a table, and makes it the metatable of the table below it.
    pub(crate) fn set_metatable(&mut self) {
        assert!(self.peek().as_table().is_some());
        // SAFETY: both values are tables.
        unsafe { ffi::lua_setmetatable(self.state, self.consume_into_table(1)) };
    }

    /// Freezes or thaws the top table.
    pub(crate) fn set_frozen(&mut self, is_frozen: bool) {
        // SAFETY: `consume_into_table` checks the stack.
        unsafe { ffi::lua_setreadonly(self.state, self.consume_into_table(0), is_frozen.into()) };
    }

    /// Empties the top table.
    pub(crate) fn clear_table(&mut self) {
        // SAFETY: `consume_into_table` checks the stack.
        unsafe { ffi::lua_cleartable(self.state, self.consume_into_table(0)) };
    }

    /// Pops a table, and makes it the globals of the code that is compiled from now on.
    pub(crate) fn set_globals(&mut self) {
        assert!(self.peek().as_table().is_some());
        self.consume(1);
        // SAFETY: the value is a table, and is not pinned.
        unsafe { ffi::lua_replace(self.state, ffi::LUA_GLOBALSINDEX) };
    }

    /// Keeps a value beyond this call, which must be one of [`Interpreter::protect`].
    pub(crate) fn keep(&mut self, interpreter: &Rc<Interpreter>, value: Value<'_>) -> Handle {
        assert!(interpreter.state == self.state);
        self.push(value);
        // SAFETY: the slot exists.
        let id = unsafe { ffi::lua_ref(self.state, self.top) };
        self.pop();
        Handle { interpreter: Rc::clone(interpreter), id }
    }

    pub(crate) fn push_kept(&mut self, handle: &Handle) {
        assert!(handle.interpreter.state == self.state);
        // SAFETY: the registry is a table.
        unsafe { ffi::lua_rawgeti_(self.state, ffi::LUA_REGISTRYINDEX, handle.id) };
        self.top += 1;
    }
}

/// Functions, and the interpreter as a whole.
impl Stack<'_> {
    /// Adds a native function to the top table. It pushes its results after it has read all it needs.
    pub(crate) fn add_function<F>(&mut self, name: &str, function: F)
    where
        F: Fn(&mut Stack<'_>, Args<'_>) -> Native<()> + 'static,
    {
        self.push_string(name);
        self.push_function(function);
        self.set_pair();
    }

    /// Pushes a native function.
    pub(crate) fn push_function<F>(&mut self, function: F)
    where
        F: Fn(&mut Stack<'_>, Args<'_>) -> Native<()> + 'static,
    {
        const { assert!(align_of::<F>() <= 8, "Luau aligns userdata to 8 bytes") };
        // SAFETY: the userdata owns the function. It becomes the upvalue that `call_native` expects.
        unsafe {
            ffi::lua_newuserdata_t(self.state, function);
            ffi::lua_pushcclosure(self.state, call_native::<F>, 1);
        }
        self.top += 1;
    }

    /// Puts an adapter before a function of Luau's library. That function must have no upvalues, and
    /// must not yield.
    pub(crate) fn adapt(&mut self, library: &CStr, name: &'static CStr, adapter: Adapter) {
        let state = self.state;
        // SAFETY: the lookups raise an error for a value that is no table. The userdata becomes the
        // upvalue that `call_adapted` expects. The last call restores the top.
        unsafe {
            ffi::lua_getglobal(state, library.as_ptr());
            ffi::lua_getfield(state, -1, name.as_ptr());
            assert!(ffi::lua_getupvalue(state, -1, 1).is_null());

            if let Some(original) = ffi::lua_tocfunction(state, -1) {
                ffi::lua_newuserdata_t(state, Adapted { adapter, original });
                ffi::lua_pushcclosured(state, call_adapted, name.as_ptr(), 1);
                ffi::lua_setfield(state, -3, name.as_ptr());
            }
            ffi::lua_settop(state, self.top);
        }
    }

    /// Gives Luau's function another value for the argument at a position from 1. The arguments are
    /// pinned, so the value and its position wait on the stack until the adapter has ended.
    pub(crate) fn replace_argument(&mut self, at: usize, value: Value<'_>) {
        self.push(value);
        self.push_number(at as f64);
    }

    /// Calls a table's metamethod, and pushes the result. Returns false if there is no such method.
    pub(crate) fn call_metamethod(&mut self, table: Table<'_>, name: &CStr) -> bool {
        // SAFETY: the slot exists. The call pushes a value unless it returns 0.
        let exists =
            unsafe { ffi::luaL_callmeta(self.state, self.index(table.0), name.as_ptr()) != 0 };
        self.top += c_int::from(exists);
        exists
    }

    /// Compiles source text, and pushes it as a function. On failure, returns the message.
    pub(crate) fn push_chunk(&mut self, code: &Checked, name: &[u8]) -> Result<(), Vec<u8>> {
        let name = name.split(|byte| *byte == 0).next().unwrap_or_default();
        let name = CString::new(name).unwrap_or_default();

        let mut options = ffi::lua_CompileOptions::default();
        options.optimizationLevel = code.may_optimize().into();
        // SAFETY: the options hold no pointer, and only the compiler's own bytecode is
        // loaded. That pushes one value: the function, or a message.
        let status = unsafe {
            let bytecode = ffi::luau_compile(code.text(), options);
            ffi::luau_load(self.state, name.as_ptr(), bytecode.as_ptr().cast(), bytecode.len(), 0)
        };
        self.top += 1;
        if status == ffi::LUA_OK {
            return Ok(());
        }
        let message = self.peek().as_string().unwrap_or_default().to_vec();
        self.pop();
        Err(message)
    }

    /// Pops a function and its arguments, and calls it. Pushes its first result and returns true, or
    /// pushes its error as `handler` has changed it.
    pub(crate) fn call(&mut self, arguments: u8, handler: Option<Value<'_>>) -> bool {
        let handler = if let Some(Value::Other(_, slot)) = handler { self.index(slot) } else { 0 };
        self.consume(c_int::from(arguments) + 1);
        self.top += 1;
        // SAFETY: the popped values are not pinned, and one value takes their place.
        unsafe { ffi::lua_pcall(self.state, arguments.into(), 1, handler) == ffi::LUA_OK }
    }

    /// Raises the top value as an error.
    pub(super) fn raise(self) -> ! {
        assert!(self.top > 0);
        // SAFETY: the value exists, and a protected call catches the exception.
        unsafe { ffi::lua_error(self.state) }
    }

    /// The function `level` calls above the running one.
    pub(crate) fn frame(&self, level: i32) -> Option<Frame> {
        assert!(level >= 0);
        // SAFETY: the record has only numbers and pointers. With `s`, Luau sets both names.
        unsafe {
            let mut record: ffi::lua_Debug = std::mem::zeroed();
            if ffi::lua_getinfo(self.state, level, c"sl".as_ptr(), &raw mut record) == 0 {
                return None;
            }
            Some(Frame {
                source: CStr::from_ptr(record.source).to_string_lossy().into_owned(),
                short_source: CStr::from_ptr(record.short_src).to_string_lossy().into_owned(),
                line: record.currentline.into(),
            })
        }
    }

    fn context(&self) -> &Context {
        let mut context = ptr::null_mut();
        // SAFETY: `Interpreter::new` has given the allocator a context that outlives the state.
        unsafe {
            ffi::lua_getallocf(self.state, &raw mut context);
            &*context.cast()
        }
    }

    pub(crate) fn heap(&self) -> &Heap {
        &self.context().heap
    }

    /// Asks the interpreter's watch. Returns an error message if the script must stop.
    pub(crate) fn must_stop(&self) -> Option<&'static str> {
        (self.context().watch)(self)
    }

    fn control_collector(&self, what: c_int, data: c_int) -> c_int {
        // SAFETY: all values that Rust borrows are on a stack, so they survive a collection.
        unsafe { ffi::lua_gc(self.state, what, data) }
    }

    /// Runs a full collection.
    pub(crate) fn collect(&self) {
        self.control_collector(ffi::LUA_GCCOLLECT, 0);
    }

    /// Collects as if so many kilobytes had been allocated. Returns whether a cycle has ended.
    pub(crate) fn collect_some(&self, kilobytes: i32) -> bool {
        self.control_collector(ffi::LUA_GCSTEP, kilobytes.max(0)) != 0
    }

    /// Stops automatic collection until the next full one.
    pub(crate) fn stop_collector(&self) {
        self.control_collector(ffi::LUA_GCSTOP, 0);
    }

    /// The size of all Lua values, in kilobytes.
    pub(crate) fn value_kilobytes(&self) -> f64 {
        let odd_bytes = self.control_collector(ffi::LUA_GCCOUNTB, 0);
        f64::from(self.control_collector(ffi::LUA_GCCOUNT, 0)) + f64::from(odd_bytes) / 1024.0
    }
}

/// Runs a native function, and raises its fault.
///
/// # Safety
///
/// Luau calls it as a closure whose upvalue is a userdata that holds an `F`.
unsafe extern "C-unwind" fn call_native<F>(state: *mut lua_State) -> c_int
where
    F: Fn(&mut Stack<'_>, Args<'_>) -> Native<()>,
{
    // A call from C, such as that of `table.sort`, has passed no safe point.
    // SAFETY: the state runs.
    unsafe { super::interrupt(state, -1) };
    // SAFETY: the caller vouches for the upvalue, which the running closure keeps alive.
    let function = unsafe { &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<F>() };
    // SAFETY: Luau has called this function.
    let mut stack = unsafe { Stack::of_call(state) };
    let args = Args(Slot { state, at: stack.top, frame: PhantomData });
    if let Err(fault) = function(&mut stack, args) {
        fault.push(&mut stack);
        stack.raise();
    }
    stack.top - stack.pinned
}

/// Runs an adapter, and then Luau's function in the same frame.
///
/// # Safety
///
/// Luau calls it as a closure whose upvalue is a userdata that holds an [`Adapted`].
unsafe extern "C-unwind" fn call_adapted(state: *mut lua_State) -> c_int {
    // SAFETY: the caller vouches for the upvalue.
    let adapted =
        unsafe { *ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<Adapted>() };
    // SAFETY: Luau has called this function.
    let mut stack = unsafe { Stack::of_call(state) };
    let count = stack.top;

    match (adapted.adapter)(&mut stack, Args(Slot { state, at: count, frame: PhantomData })) {
        Ok(Next::Luau) => {}
        Ok(Next::Return) => return stack.top - stack.pinned,
        Err(fault) => {
            fault.push(&mut stack);
            stack.raise();
        }
    }

    // SAFETY: the adapter has ended, so no argument is borrowed. Each pass pops two values above the
    // arguments. Luau's function uses no upvalue, and checks its arguments.
    unsafe {
        for _ in 0..(stack.top - count) / 2 {
            let at = ffi::lua_tonumber(state, -1) as c_int;
            assert!((1..=count).contains(&at));
            ffi::lua_pop(state, 1);
            ffi::lua_replace(state, at);
        }
        (adapted.original)(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stack_grows_by_itself_up_to_a_limit() {
        let lua = Interpreter::new(|_| None).unwrap();
        let result = lua.protect(|stack| (0..2_000_000).for_each(|n| stack.push_number(n)));
        assert_eq!(result, Err(b"stack overflow".to_vec()));
    }

    #[test]
    fn a_lack_of_memory_runs_destructors_and_leaves_the_interpreter_usable() {
        let lua = Interpreter::new(|_| None).unwrap();
        lua.heap().limit.set(lua.heap().used.get() + 100_000);
        let witness = Rc::new(());
        let result = lua.protect(|stack| {
            let _held = Rc::clone(&witness);
            stack.push_string(vec![0; 200_000]);
        });
        assert_eq!(result, Err(b"not enough memory".to_vec()));
        assert_eq!(Rc::strong_count(&witness), 1);
        assert_eq!(lua.protect(|stack| stack.push_string("small")), Ok(()));
    }
}
