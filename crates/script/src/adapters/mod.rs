//! Makes Luau's library functions behave as those of Lua 5.1.
//!
//! An adapter runs before Luau's function, in the same call frame. It changes the arguments that Luau
//! would read in another way, or it gives the result itself. It leaves arguments of a wrong type to
//! Luau, which raises the error. With ordinary arguments it allocates nothing.
//!
//! `conformance/scripts/libraries` compares all functions with Redis on generated arguments.

mod strings;

use std::ffi::CStr;

use crate::lua::{Native, Work, to_number};
use crate::luau::{Adapter, Args, Next, Stack, Table, Value};
use crate::numbers::to_long;

/// The most arguments and results that a native function of Lua 5.1 can have together.
const VALUES_MAX: i64 = 8000;

/// The library, name and adapter of each function that has one.
const ADAPTERS: &[(&CStr, &CStr, Adapter)] = &[
    (c"_G", c"error", int_at::<2>),
    (c"_G", c"select", int_at::<1>),
    (c"_G", c"tonumber", int_at::<2>),
    (c"_G", c"tostring", tostring),
    (c"_G", c"unpack", unpack),
    (c"math", c"ldexp", int_at::<2>),
    (c"math", c"log", log),
    (c"string", c"byte", strings::byte),
    (c"string", c"char", ints_from::<1>),
    (c"string", c"find", strings::find),
    (c"string", c"format", strings::format),
    (c"string", c"gmatch", strings::gmatch),
    (c"string", c"gsub", strings::gsub),
    (c"string", c"match", strings::match_once),
    (c"string", c"rep", int_at::<2>),
    (c"string", c"sub", strings::sub),
    (c"table", c"concat", ints_from::<3>),
    (c"table", c"insert", insert),
    (c"table", c"remove", int_at::<2>),
];

/// Puts the adapters into Luau's libraries. Must run once, before the prelude.
pub(crate) fn install(stack: &mut Stack<'_>) {
    for &(library, name, adapter) in ADAPTERS {
        stack.adapt(library, name, adapter);
    }
}

/// The argument at a position from 1, if it is a number or can be converted to one.
#[inline(always)]
fn number(args: Args<'_>, at: usize) -> Option<f64> {
    to_number(args.get(at - 1)?)
}

/// Adapts an argument that Lua 5.1 reduces to its low 32 bits, and returns that value.
#[inline(always)]
fn int(stack: &mut Stack<'_>, args: Args<'_>, at: usize) -> Option<i32> {
    let long = to_long(number(args, at)?);
    let int = long as i32;
    if i64::from(int) != long {
        stack.replace_argument(at, Value::Number(int.into()));
    }
    Some(int)
}

fn int_at<const AT: usize>(stack: &mut Stack<'_>, args: Args<'_>) -> Native<Next> {
    int(stack, args, AT);
    Ok(Next::Luau)
}

fn ints_from<const FIRST: usize>(stack: &mut Stack<'_>, args: Args<'_>) -> Native<Next> {
    for at in FIRST..=args.len() {
        int(stack, args, at);
    }
    Ok(Next::Luau)
}

/// Scripts put the text of `cjson.null` into key names. `__tostring` may return any value.
fn tostring(stack: &mut Stack<'_>, args: Args<'_>) -> Native<Next> {
    match args.get(0) {
        Some(Value::Null) => stack.push_string("userdata: (nil)"),
        Some(Value::Table(table)) if stack.call_metamethod(table, c"__tostring") => {}
        _ => return Ok(Next::Luau),
    }
    Ok(Next::Return)
}

/// Some clients double a list until `unpack` refuses it, to find the size of their batches.
fn unpack(stack: &mut Stack<'_>, args: Args<'_>) -> Native<Next> {
    let Some(Value::Table(list)) = args.get(0) else { return Ok(Next::Luau) };
    let first = int(stack, args, 2).map_or(1, i64::from);
    let last = int(stack, args, 3).map_or_else(|| stack.len_of(list) as i64, i64::from);

    if last - first + 1 + args.len() as i64 > VALUES_MAX {
        return Err("too many results to unpack".into());
    }
    Ok(Next::Luau)
}

/// `math.log` takes no base.
fn log(stack: &mut Stack<'_>, args: Args<'_>) -> Native<Next> {
    if args.len() > 1 {
        stack.replace_argument(2, Value::Nil);
    }
    Ok(Next::Luau)
}

/// `table.insert` moves the later elements up, even from a position below 1.
fn insert(stack: &mut Stack<'_>, args: Args<'_>) -> Native<Next> {
    if args.len() == 3
        && let Some(position @ ..=0) = int(stack, args, 2)
        && let Some(Value::Table(list)) = args.get(0)
    {
        move_up(stack, list, position)?;
    }
    Ok(Next::Luau)
}

fn move_up(stack: &mut Stack<'_>, list: Table<'_>, first: i32) -> Native<()> {
    let mut work = Work::default();
    for index in (first..=stack.len_of(list) as i32).rev() {
        work.step(stack)?;
        stack.copy_item(list, index, index + 1);
    }
    Ok(())
}
