//! The Rust implementation of the `redis` table. The Lua prelude exposes it to scripts.

use std::cell::RefCell;
use std::rc::Rc;

use ochre_base::compat::Compat;
use ochre_base::token;
use ochre_resp::Protocol;
use smallvec::SmallVec;

use crate::convert;
use crate::lua::{
    Fault, Native, STEP_BYTES, bad_argument, format_g, int, long_or, number, reserve, string,
    to_number,
};
use crate::luau::{Args, Frame, Stack, Value};
use crate::numbers::to_long;
use crate::vm::{Host, Propagation, Shared};
use crate::{luau, shebang, source, wording};

/// The constants exposed in the `redis` table.
#[derive(Debug, Clone)]
pub struct Constants {
    /// The reported Redis version, such as `7.2.0`.
    pub version: &'static str,
    /// The reported server name.
    pub server_name: &'static str,
    /// The reported server version.
    pub server_version: &'static str,
    /// The server whose error texts are used.
    pub compat: Compat,
}

/// Encodes the version `a.b.c` as `0xaabbcc`.
fn version_number(version: &str) -> u32 {
    version
        .split('.')
        .take(3)
        .map(|part| part.parse::<u32>().unwrap_or(0) & 0xFF)
        .fold(0, |n, part| n << 8 | part)
}

fn push_constants(stack: &mut Stack<'_>, of: &Constants) {
    stack.push_table(0, 0);
    for (name, text) in [
        (c"REDIS_VERSION", of.version),
        (c"SERVER_NAME", of.server_name),
        (c"SERVER_VERSION", of.server_version),
    ] {
        stack.add_field(name, Value::String(text.as_bytes()));
    }
    for (name, number) in [
        (c"REDIS_VERSION_NUM", version_number(of.version)),
        (c"SERVER_VERSION_NUM", version_number(of.server_version)),
        (c"LOG_DEBUG", 0),
        (c"LOG_VERBOSE", 1),
        (c"LOG_NOTICE", 2),
        (c"LOG_WARNING", 3),
        (c"REPL_NONE", 0),
        (c"REPL_AOF", 1),
        (c"REPL_REPLICA", 2),
        (c"REPL_SLAVE", 2),
        (c"REPL_ALL", 3),
    ] {
        stack.add_field(name, Value::Number(number.into()));
    }
}

/// Pushes the table of native functions that is passed to the prelude.
pub(crate) fn push_natives<H: Host>(
    stack: &mut Stack<'_>,
    shared: &Rc<RefCell<Shared<H>>>,
    of: &Constants,
) {
    stack.push_table(0, 0);
    let mut add = |name: &str, run: fn(&mut Stack<'_>, &mut Shared<H>, Args<'_>) -> Native<()>| {
        let shared = Rc::clone(shared);
        stack.add_function(name, move |stack, args| {
            let shared = &mut *shared.borrow_mut();
            run(stack, shared, args).map_err(|fault| reworded(fault, shared.compat))
        });
    };

    add("call", call);
    add("pcall", pcall);
    add("log", log);
    add("sha1hex", sha1hex);
    add("setresp", setresp);
    add("set_repl", set_repl);
    add("acl_check_cmd", acl_check_cmd);
    add("random", random);
    add("randomseed", |_, shared, args| {
        shared.state.seed(int(args, 1, "randomseed")?);
        Ok(())
    });
    add("clock", |stack, shared, _| {
        stack.push_number(shared.host.as_ref().map_or(0.0, Host::cpu_seconds));
        Ok(())
    });

    stack.add_function("where", position);
    stack.add_function("lift_memory_limit", |stack, _| {
        stack.heap().limit.set(usize::MAX);
        Ok(())
    });
    stack.add_function("translate", translate);
    stack.add_function("compile", compile);
    stack.add_function("collectgarbage", collect_garbage);
    stack.add_function("check_function", check_function);

    push_constants(stack, of);
    stack.set_field(c"constants");

    crate::lib_bit::push_library(stack);
    stack.set_field(c"bit");
    let json = Rc::clone(&shared.borrow().state.json);
    crate::lib_cjson::push_library(stack, &json);
    stack.set_field(c"cjson");
    crate::lib_cmsgpack::push_library(stack);
    stack.set_field(c"cmsgpack");
    crate::lib_struct::push_library(stack);
    stack.set_field(c"struct");
}

/// An error that is raised as a table.
fn fault(text: &str) -> Fault {
    Fault::Reply { text: text.as_bytes().to_vec(), counted: false }
}

/// Gives a fault the wording of the emulated server. A command's error reply has that already.
fn reworded(fault: Fault, compat: Compat) -> Fault {
    match fault {
        Fault::Reply { text, counted: false } => {
            Fault::Reply { text: wording::reword_bytes(compat, &text), counted: false }
        }
        other => other,
    }
}

/// Formats a number that a script passes to a command.
fn number_text<'f>(stack: &mut Stack<'f>, number: f64, compat: Compat) -> &'f [u8] {
    let mut buffer = [0; ochre_base::num::F64_TEXT_MAX];
    if compat == Compat::Redis70 || number.is_nan() {
        stack.push_string(format_g(number, 17));
    } else {
        // Adding zero turns -0 into 0.
        stack.push_string(ochre_base::num::format_f64(number + 0.0, &mut buffer));
    }
    stack.pin().as_string().unwrap_or_default()
}

/// The words of a command. They stay in the interpreter's strings.
type Words<'f> = SmallVec<&'f [u8], 16>;

fn read_words<'w, 'f: 'w>(
    stack: &mut Stack<'f>,
    args: Args<'w>,
    compat: Compat,
    words: &mut Words<'w>,
) -> Native<()> {
    const BAD_TYPE: &str = "ERR Lua redis lib command arguments must be strings or integers";
    if args.is_empty() {
        return Err(fault("ERR Please specify at least one argument for this redis lib call"));
    }
    for arg in args.iter() {
        words.push(match arg {
            Value::String(text) => text,
            Value::Number(number) => number_text(stack, number, compat),
            _ => return Err(fault(BAD_TYPE)),
        });
    }
    Ok(())
}

/// Implements `redis.call`.
// HOT PATH: the arguments are read in place, and the reply goes from a reused buffer to the stack.
fn call<H: Host>(stack: &mut Stack<'_>, shared: &mut Shared<H>, args: Args<'_>) -> Native<()> {
    let Shared { host, out, protocol, compat, .. } = shared;
    let mut words = Words::new();
    read_words(stack, args, *compat, &mut words)?;
    // One string may be passed many times, and the command may copy each.
    let size: usize = words.iter().map(|word| word.len()).sum();
    if size > LARGE_COMMAND && token::reserve(size).is_err() {
        return Err(fault("ERR not enough memory for the arguments of the command"));
    }
    let Some(host) = host else {
        return Err(fault("ERR redis.call/pcall can only be called inside a script invocation"));
    };
    out.clear();
    host.call(&words, *protocol, out);
    luau::add_steps(COMMAND_STEPS + (size + out.pending()) / STEP_BYTES);
    if out.front().starts_with(b"-") {
        return Err(Fault::Reply { text: out.line_at(1), counted: true });
    }
    convert::read(stack, out)
}

/// Implements `redis.pcall`, which returns an error reply instead of raising it.
fn pcall<H: Host>(stack: &mut Stack<'_>, shared: &mut Shared<H>, args: Args<'_>) -> Native<()> {
    match call(stack, shared, args) {
        Err(fault @ Fault::Reply { .. }) => reworded(fault, shared.compat).push(stack),
        other => other?,
    }
    Ok(())
}

/// Number of execution steps charged per command call.
const COMMAND_STEPS: usize = 8;

/// Size of a command's arguments above which it asks for its memory first, in bytes.
const LARGE_COMMAND: usize = 64 * 1024;

fn log<H: Host>(_: &mut Stack<'_>, shared: &mut Shared<H>, args: Args<'_>) -> Native<()> {
    if args.len() < 2 {
        return Err(fault("ERR redis.log() requires two arguments or more."));
    }

    let Some(level) = args.get(0).and_then(to_number) else {
        return Err(fault("ERR First argument must be a number (log level)."));
    };
    let Ok(level @ 0..=3) = u8::try_from(to_long(level)) else {
        return Err(fault("ERR Invalid debug level."));
    };

    let mut line = Vec::new();
    for at in 2..=args.len() {
        let Ok(text) = string(args, at, "log") else { continue };
        reserve(text.len())?;
        if at > 2 {
            line.push(b' ');
        }
        line.extend_from_slice(&text);
    }

    if let Some(host) = &mut shared.host {
        host.log(level, &String::from_utf8_lossy(&line));
    }
    Ok(())
}

fn sha1hex<H: Host>(stack: &mut Stack<'_>, _: &mut Shared<H>, args: Args<'_>) -> Native<()> {
    if args.len() != 1 {
        return Err(fault("ERR wrong number of arguments"));
    }
    let digest = match args.get(0).unwrap_or(Value::Nil) {
        Value::String(text) => {
            luau::add_steps(text.len() / STEP_BYTES);
            crate::sha1_hex(text)
        }
        other => match to_number(other) {
            Some(n) => crate::sha1_hex(format_g(n, 14).as_bytes()),
            None => crate::sha1_hex(b""),
        },
    };
    stack.push_string(digest);
    Ok(())
}

fn setresp<H: Host>(_: &mut Stack<'_>, shared: &mut Shared<H>, args: Args<'_>) -> Native<()> {
    if args.len() != 1 {
        return Err(fault("ERR redis.setresp() requires one argument."));
    }
    shared.protocol = match args.get(0).and_then(to_number).map(to_long) {
        Some(2) => Protocol::Resp2,
        Some(3) => Protocol::Resp3,
        _ => return Err(fault("ERR RESP version must be 2 or 3.")),
    };
    Ok(())
}

fn set_repl<H: Host>(_: &mut Stack<'_>, shared: &mut Shared<H>, args: Args<'_>) -> Native<()> {
    if args.len() != 1 {
        return Err(fault("ERR redis.set_repl() requires one argument."));
    }

    let targets = match args.get(0).and_then(to_number).map_or(0, to_long) {
        0 => Propagation::None,
        1 => Propagation::Aof,
        2 => Propagation::Replicas,
        3 => Propagation::All,
        _ => {
            return Err(fault(
                "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
            ));
        }
    };

    if shared.host.as_mut().is_some_and(|host| !host.set_propagation(targets)) {
        return Err(fault(
            "ERR The AOF and the replicas cannot get different writes. Use REPL_ALL or REPL_NONE.",
        ));
    }
    Ok(())
}

fn acl_check_cmd<H: Host>(
    stack: &mut Stack<'_>,
    shared: &mut Shared<H>,
    args: Args<'_>,
) -> Native<()> {
    let mut words = Words::new();
    read_words(stack, args, shared.compat, &mut words)?;
    let size: usize = words.iter().map(|word| word.len()).sum();
    reserve(size)?;
    luau::add_steps(size / STEP_BYTES);
    let allowed = shared.host.as_mut().and_then(|host| host.allows(&words));
    let allowed =
        allowed.ok_or_else(|| fault("ERR Invalid command passed to redis.acl_check_cmd()"))?;
    stack.push(Value::Boolean(allowed));
    Ok(())
}

/// `math.random`, with Redis' generator.
fn random<H: Host>(stack: &mut Stack<'_>, shared: &mut Shared<H>, args: Args<'_>) -> Native<()> {
    let draw = shared.state.draw();
    let empty = |at| Err(bad_argument(at, "random", "interval is empty"));
    let value = match args.len() {
        0 => draw,
        1 => {
            let high = f64::from(int(args, 1, "random")?);
            if high < 1.0 {
                return empty(1);
            }
            (draw * high).floor() + 1.0
        }
        2 => {
            let low = int(args, 1, "random")?;
            let high = int(args, 2, "random")?;
            if low > high {
                return empty(2);
            }
            // The width overflows as in Redis.
            let width = high.wrapping_sub(low).wrapping_add(1);
            (draw * f64::from(width)).floor() + f64::from(low)
        }
        _ => {
            number(args, 1, "random")?;
            return Err("wrong number of arguments".into());
        }
    };

    stack.push_number(value);
    Ok(())
}

/// Implements `loadstring`. Returns a function that shares the caller's globals, or nil and the
/// error.
fn compile(stack: &mut Stack<'_>, args: Args<'_>) -> Native<()> {
    let code = string(args, 1, "loadstring")?;
    let has_name = !matches!(args.get(1), None | Some(Value::Nil));
    let name = string(args, if has_name { 2 } else { 1 }, "loadstring")?;

    if let Err(text) = source::compile(stack, &code, &name) {
        stack.push(Value::Nil);
        stack.push_string(text);
    }
    Ok(())
}

/// Implements `collectgarbage`. Stopping the collector, or tuning it, would outlive the script.
fn collect_garbage(stack: &mut Stack<'_>, args: Args<'_>) -> Native<()> {
    const NAME: &str = "collectgarbage";
    let option = match args.get(0) {
        None | Some(Value::Nil) => b"collect".into(),
        _ => string(args, 1, NAME)?,
    };
    let kilobytes = long_or(args, 2, NAME, 0)?;

    let result = match &*option {
        b"count" => Value::Number(stack.value_kilobytes()),
        b"step" => {
            luau::add_steps(luau::WINDOW as usize);
            Value::Boolean(stack.collect_some(kilobytes as i32))
        }
        b"collect" => {
            luau::add_steps(stack.heap().used.get() / STEP_BYTES);
            stack.collect();
            Value::Number(0.0)
        }
        b"stop" | b"restart" | b"setpause" | b"setstepmul" => Value::Number(0.0),
        other => {
            let text = format!("invalid option '{}'", String::from_utf8_lossy(other));
            return Err(bad_argument(1, NAME, &text));
        }
    };

    stack.push(result);
    Ok(())
}

/// The prelude's chunk name in error positions.
pub(crate) const PRELUDE: &str = "=ochre";

/// The running functions, from `level` outwards.
fn frames(stack: &Stack<'_>, level: i32) -> impl Iterator<Item = Frame> {
    (level..).map_while(|level| stack.frame(level))
}

/// Returns the source and line of the error being handled. For a native or prelude function, uses its
/// caller.
fn position(stack: &mut Stack<'_>, _: Args<'_>) -> Native<()> {
    // Level 0 is this function, 1 is the handler, and 2 is the function that raised the error.
    let raiser_is_native = stack.frame(2).is_some_and(|frame| frame.is_native());
    let level = if raiser_is_native { 3 } else { 2 };
    let found = frames(stack, level).find(|frame| frame.source != PRELUDE);
    if let Some(frame) = found {
        stack.push_string(frame.source);
        stack.push_number(frame.line as f64);
    }
    Ok(())
}

/// The position of an interrupted script: its innermost frame outside native and prelude code.
pub(crate) fn interrupted(stack: &Stack<'_>) -> (String, i64) {
    let found = frames(stack, 0).find(|frame| !frame.is_native() && frame.source != PRELUDE);
    found.map_or((String::new(), -1), |frame| (frame.source, frame.line))
}

/// Returns a caught error as Lua 5.1 would have raised it.
fn translate(stack: &mut Stack<'_>, args: Args<'_>) -> Native<()> {
    let error = args.get(0).unwrap_or(Value::Nil);
    match error.as_string().and_then(|text| worded(stack, text)) {
        Some(text) => stack.push_string(text),
        None => stack.push(error),
    }
    Ok(())
}

/// Rewords an error as Lua 5.1 would; `None` if unchanged. A position in the prelude is replaced by
/// the script's own.
fn worded(stack: &Stack<'_>, text: &[u8]) -> Option<Vec<u8>> {
    let named = text.strip_prefix(b"ochre:").and_then(|rest| {
        let digits = rest.iter().take_while(|b| b.is_ascii_digit()).count();
        rest[digits..].strip_prefix(b": ")
    });
    let Some(rest) = named else { return wording::reword_luau_error(text) };
    let (source, line) = interrupted(stack);
    let place = format!("{}:{line}: ", source.trim_start_matches(['@', '=']));
    let rest = wording::reword_luau_error(rest).unwrap_or_else(|| rest.to_vec());
    Some([place.as_bytes(), rest.as_slice()].concat())
}

/// Validates a function's name and flags. Returns a message if one is wrong.
fn check_function(stack: &mut Stack<'_>, args: Args<'_>) -> Native<()> {
    if !shebang::is_name(&string(args, 1, "register_function")?) {
        stack.push_string(shebang::BAD_NAME);
    } else if flags(stack, args.get(1).unwrap_or(Value::Nil)).is_none() {
        stack.push_string("unknown flag given");
    }
    Ok(())
}

/// The flags in a list of their names; `None` if one is unknown.
pub(crate) fn flags(stack: &mut Stack<'_>, list: Value<'_>) -> Option<shebang::Flags> {
    let mut flags = shebang::Flags::default();
    let Value::Table(list) = list else { return Some(flags) };
    for index in 1.. {
        match stack.item(list, index) {
            Value::Nil => break,
            name => flags.0 |= shebang::flag(name.as_string()?)?.0,
        }
    }
    Some(flags)
}
