//! The Rust implementation of the `redis` table. The Lua prelude exposes it to scripts.

use std::cell::RefCell;
use std::rc::Rc;

use mlua::{Function, Lua, LuaString, MultiValue, Result, Table, Value};
use ochre_base::compat::Compat;
use ochre_base::token;
use ochre_resp::Protocol;
use smallvec::SmallVec;

use crate::convert::{self, Names};
use crate::lua::{
    Fault, Native, STEP_BYTES, bad_argument, broken, format_g, int, lower, number, reserve,
    results, to_number, translate,
};
use crate::random::Random;
use crate::vm::{Host, Shared};
use crate::{luau, source, wording};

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

fn constants(lua: &Lua, of: &Constants) -> Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("REDIS_VERSION", of.version)?;
    table.raw_set("REDIS_VERSION_NUM", version_number(of.version))?;
    table.raw_set("SERVER_NAME", of.server_name)?;
    table.raw_set("SERVER_VERSION", of.server_version)?;
    table.raw_set("SERVER_VERSION_NUM", version_number(of.server_version))?;
    for (level, name) in
        ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"].iter().enumerate()
    {
        table.raw_set(*name, level)?;
    }
    for (name, bits) in
        [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_REPLICA", 2), ("REPL_SLAVE", 2), ("REPL_ALL", 3)]
    {
        table.raw_set(name, bits)?;
    }
    Ok(table)
}

/// Builds the native functions that are passed to the prelude.
pub(crate) fn natives<H: Host>(
    lua: &Lua,
    shared: &Rc<RefCell<Shared<H>>>,
    names: &Rc<Names>,
    of: &Constants,
) -> Result<Table> {
    let table = lua.create_table()?;
    for (name, raises) in [("call", true), ("pcall", false)] {
        let state = Rc::clone(shared);
        let fields = Rc::clone(names);
        let f = lua.create_function(move |lua, args: MultiValue| {
            call(lua, &state, &fields, &args, raises)
        })?;
        table.raw_set(name, f)?;
    }
    let add = |name: &str, run: fn(&Lua, &mut Shared<H>, &MultiValue) -> Checked| {
        let state = Rc::clone(shared);
        let f = lua.create_function(move |lua, args: MultiValue| {
            let done = run(lua, &mut state.borrow_mut(), &args);
            lower(lua, done.map(results))
        })?;
        table.raw_set(name, f)
    };
    add("log", log)?;
    add("sha1hex", sha1hex)?;
    add("setresp", setresp)?;
    add("set_repl", set_repl)?;
    add("acl_check_cmd", acl_check_cmd)?;
    add("random", random)?;
    add("randomseed", |_, shared, args| {
        let seed = int(args, 1, "randomseed")?;
        shared.random = Random::new(seed);
        Ok(None)
    })?;
    add("clock", |_, shared, _| {
        let seconds = shared.host.as_ref().map_or(0.0, Host::cpu_seconds);
        Ok(Some(Value::Number(seconds)))
    })?;
    table.raw_set("where", lua.create_function(|lua, ()| Ok(position(lua)))?)?;
    let lift = lua.create_function(|lua, ()| lua.set_memory_limit(0).map(|_| ()))?;
    table.raw_set("lift_memory_limit", lift)?;
    table.raw_set("translate", {
        let fields = Rc::clone(names);
        lua.create_function(move |lua, error: Value| match &error {
            Value::Error(error) => raised(lua, &fields, translate(error)),
            Value::String(text) => match worded(lua, &text.as_bytes()) {
                Some(text) => lua.create_string(text).map(Value::String),
                None => Ok(error),
            },
            _ => Ok(error),
        })?
    })?;
    table.raw_set("compile", lua.create_function(compile)?)?;
    table.raw_set("find", lua.create_function(find)?)?;
    table.raw_set("check_function", lua.create_function(check_function)?)?;
    table.raw_set("constants", constants(lua, of)?)?;
    table.raw_set("bit", crate::lib_bit::table(lua)?)?;
    table.raw_set("cjson", crate::lib_cjson::table(lua)?)?;
    table.raw_set("cjson_new", lua.create_function(|lua, ()| crate::lib_cjson::table(lua))?)?;
    table.raw_set("cmsgpack", crate::lib_cmsgpack::table(lua)?)?;
    table.raw_set("struct", crate::lib_struct::table(lua)?)?;
    Ok(table)
}

/// The result of a `redis.*` function.
type Checked = Native<Option<Value>>;

/// An error that is raised as a table.
fn fault(text: &str) -> Fault {
    Fault::Reply { text: text.as_bytes().to_vec(), counted: false }
}

/// Converts a fault to the string or table that Redis' C function would raise.
fn raised(lua: &Lua, names: &Names, fault: Fault) -> Result<Value> {
    match fault {
        Fault::Text(text) => lua.create_string(text).map(Value::String),
        Fault::Reply { mut text, counted } => {
            // A command's error reply is already worded correctly.
            if !counted {
                text = wording::reword_bytes(names.compat, &text);
            }
            let table = lua.create_table_with_capacity(0, 4)?;
            table.raw_set(&names.err, lua.create_string(text)?)?;
            if counted {
                table.raw_set(&names.ignore, true)?;
            }
            Ok(Value::Table(table))
        }
    }
}

/// Appends a number that a script passes to a command.
fn push_number(number: f64, compat: Compat, out: &mut Vec<u8>) {
    let mut room = [0; ochre_base::num::F64_TEXT_MAX];
    if compat == Compat::Redis70 || number.is_nan() {
        out.extend_from_slice(format_g(number, 17).as_bytes());
    } else {
        // Adding zero turns -0 into 0.
        out.extend_from_slice(ochre_base::num::format_f64(number + 0.0, &mut room));
    }
}

/// Implements `redis.call` and `redis.pcall`. The latter returns errors instead of raising them.
// HOT PATH: arguments are copied into a reused buffer, and the reply is parsed in place.
fn call<H: Host>(
    lua: &Lua,
    shared: &RefCell<Shared<H>>,
    names: &Names,
    args: &MultiValue,
    raises: bool,
) -> Result<Value> {
    let error = |text: &[u8], counted: bool| {
        let fault = Fault::Reply { text: text.to_vec(), counted };
        if raises { Err(mlua::Error::external(fault)) } else { raised(lua, names, fault) }
    };
    if args.is_empty() {
        return error(b"ERR Please specify at least one argument for this redis lib call", false);
    }
    let mut shared = shared.borrow_mut();
    let Shared { host, args: bytes, out, protocol, compat, .. } = &mut *shared;
    bytes.clear();
    // One string may be passed many times.
    let size: usize = args.iter().filter_map(Value::as_string).map(|it| it.as_bytes().len()).sum();
    if size > KEEP && token::reserve(size).is_err() {
        return error(b"ERR not enough memory for the arguments of the command", false);
    }
    bytes.reserve(size);
    let mut ends: SmallVec<[usize; 16]> = SmallVec::new();
    for arg in args {
        match arg {
            Value::String(text) => bytes.extend_from_slice(&text.as_bytes()),
            Value::Number(n) => push_number(*n, *compat, bytes),
            Value::Integer(n) => push_number(*n as f64, *compat, bytes),
            _ => {
                let text = b"ERR Lua redis lib command arguments must be strings or integers";
                return error(text, false);
            }
        }
        ends.push(bytes.len());
    }
    let Some(host) = host else {
        return error(b"ERR redis.call/pcall can only be called inside a script invocation", false);
    };
    let mut start = 0;
    let words: SmallVec<[&[u8]; 16]> = ends
        .iter()
        .map(|&end| {
            let word = &bytes[start..end];
            start = end;
            word
        })
        .collect();
    out.clear();
    host.call(&words, *protocol, out);
    drop(words);
    luau::add_steps(COMMAND_STEPS + (bytes.len() + out.len()) / STEP_BYTES);
    let answer = match out.strip_prefix(b"-") {
        Some(line) => error(line.strip_suffix(b"\r\n").unwrap_or(line), true),
        None => convert::read(lua, names, out),
    };
    if out.capacity() > KEEP {
        *out = Vec::new();
    }
    if bytes.capacity() > KEEP {
        *bytes = Vec::new();
    }
    answer
}

/// Number of execution steps charged per command call.
const COMMAND_STEPS: usize = 8;

/// Capacity that the buffers of arguments and replies keep between calls, in bytes.
pub(crate) const KEEP: usize = 64 * 1024;

fn log<H: Host>(_: &Lua, shared: &mut Shared<H>, args: &MultiValue) -> Checked {
    if args.len() < 2 {
        return Err(fault("ERR redis.log() requires two arguments or more."));
    }
    let level = match &args[0] {
        Value::Number(n) => *n as i64,
        Value::Integer(n) => *n,
        _ => return Err(fault("ERR First argument must be a number (log level).")),
    };
    let level = u8::try_from(level).ok().filter(|level| *level <= 3);
    let level = level.ok_or_else(|| fault("ERR Invalid debug level."))?;
    let mut line = Vec::new();
    for arg in args.iter().skip(1) {
        if !line.is_empty() {
            line.push(b' ');
        }
        match arg {
            Value::String(text) => {
                reserve(text.as_bytes().len())?;
                line.extend_from_slice(&text.as_bytes());
            }
            other => {
                if let Some(n) = to_number(other) {
                    line.extend_from_slice(format_g(n, 14).as_bytes());
                }
            }
        }
    }
    if let Some(host) = &mut shared.host {
        host.log(level, &String::from_utf8_lossy(&line));
    }
    Ok(None)
}

fn sha1hex<H: Host>(lua: &Lua, _: &mut Shared<H>, args: &MultiValue) -> Checked {
    if args.len() != 1 {
        return Err(fault("ERR wrong number of arguments"));
    }
    let digest = match &args[0] {
        Value::String(text) => {
            let text = text.as_bytes();
            luau::add_steps(text.len() / STEP_BYTES);
            crate::sha1_hex(&text)
        }
        other => match to_number(other) {
            Some(n) => crate::sha1_hex(format_g(n, 14).as_bytes()),
            None => crate::sha1_hex(b""),
        },
    };
    Ok(Some(Value::String(lua.create_string(digest).map_err(broken)?)))
}

fn setresp<H: Host>(_: &Lua, shared: &mut Shared<H>, args: &MultiValue) -> Checked {
    if args.len() != 1 {
        return Err(fault("ERR redis.setresp() requires one argument."));
    }
    shared.protocol = match to_number(&args[0]) {
        Some(2.0) => Protocol::Resp2,
        Some(3.0) => Protocol::Resp3,
        _ => return Err(fault("ERR RESP version must be 2 or 3.")),
    };
    Ok(None)
}

fn set_repl<H: Host>(_: &Lua, shared: &mut Shared<H>, args: &MultiValue) -> Checked {
    if args.len() != 1 {
        return Err(fault("ERR redis.set_repl() requires one argument."));
    }
    let bits = to_number(&args[0]).map_or(0, |n| n as i64);
    if !(0..=3).contains(&bits) {
        return Err(fault(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ));
    }
    if let Some(host) = &mut shared.host {
        host.set_logged(bits != 0);
    }
    Ok(None)
}

fn acl_check_cmd<H: Host>(_: &Lua, shared: &mut Shared<H>, args: &MultiValue) -> Checked {
    if args.is_empty() {
        return Err(fault("ERR Please specify at least one argument for this redis lib call"));
    }
    let mut words: Vec<Vec<u8>> = Vec::with_capacity(args.len());
    for arg in args {
        reserve(0)?;
        words.push(match arg {
            Value::String(text) => text.as_bytes().to_vec(),
            Value::Number(n) => format_g(*n, 17).into_bytes(),
            Value::Integer(n) => n.to_string().into_bytes(),
            _ => {
                return Err(fault(
                    "ERR Lua redis lib command arguments must be strings or integers",
                ));
            }
        });
    }
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let allowed = shared.host.as_mut().and_then(|host| host.allows(&words));
    let allowed =
        allowed.ok_or_else(|| fault("ERR Invalid command passed to redis.acl_check_cmd()"))?;
    Ok(Some(Value::Boolean(allowed)))
}

/// `math.random`, with Redis' generator.
fn random<H: Host>(_: &Lua, shared: &mut Shared<H>, args: &MultiValue) -> Checked {
    let draw = shared.random.next();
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
            let low = f64::from(int(args, 1, "random")?);
            let high = f64::from(int(args, 2, "random")?);
            if low > high {
                return empty(2);
            }
            (draw * (high - low + 1.0)).floor() + low
        }
        _ => {
            number(args, 1, "random")?;
            return Err("wrong number of arguments".into());
        }
    };
    Ok(Some(Value::Number(value)))
}

/// Implements `loadstring`. Returns a function that shares the caller's globals, or nil and the
/// error.
fn compile(lua: &Lua, args: (LuaString, LuaString)) -> Result<(Option<Function>, Value)> {
    let (code, name) = args;
    match source::compile(lua, &code.as_bytes(), &name.to_string_lossy()) {
        Ok(function) => Ok((Some(function), Value::Nil)),
        Err(text) => Ok((None, Value::String(lua.create_string(text)?))),
    }
}

/// Implements plain `string.find` for long strings. Returns the zero-based offset of the first
/// match.
fn find(_: &Lua, args: (LuaString, LuaString, usize)) -> Result<Option<usize>> {
    let (text, what, from) = args;
    let text = text.as_bytes();
    let what = what.as_bytes();
    luau::add_steps(text.len() / STEP_BYTES);
    let rest = text.get(from..).unwrap_or_default();
    Ok(memchr::memmem::find(rest, &what).map(|at| from + at))
}

/// The prelude's chunk name in error positions.
pub(crate) const PRELUDE: &str = "=ochre";

/// A frame of the Lua stack.
struct Frame {
    is_native: bool,
    /// The name of the chunk.
    source: String,
    /// The current line; -1 if it is unknown.
    line: i64,
}

fn frame(lua: &Lua, level: usize) -> Option<Frame> {
    lua.inspect_stack(level, |debug| {
        let source = debug.source();
        let name = source.source.map(|text| text.into_owned()).unwrap_or_default();
        let line = debug.current_line().map_or(-1, |line| line as i64);
        Frame { is_native: source.what == "C", source: name, line }
    })
}

/// The source and line of the error being handled. For a native or prelude function, uses its
/// caller.
fn position(lua: &Lua) -> (Option<String>, Option<i64>) {
    // Level 0 is this function, 1 is the handler, and 2 is the function that raised the error.
    let mut level = 2;
    let mut has_skipped = false;
    loop {
        let Some(Frame { is_native, source, line }) = frame(lua, level) else {
            return (None, None);
        };
        if source == PRELUDE || (is_native && !has_skipped) {
            has_skipped = true;
            level += 1;
            continue;
        }
        return (Some(source), Some(line));
    }
}

/// The position of an interrupted script: its innermost frame outside native and prelude code.
pub(crate) fn interrupted(lua: &Lua) -> (String, i64) {
    let mut level = 0;
    while let Some(Frame { is_native, source, line }) = frame(lua, level) {
        if !is_native && source != PRELUDE {
            return (source, line);
        }
        level += 1;
    }
    (String::new(), -1)
}

/// Rewords an error as Lua 5.1 would; `None` if unchanged. A position in the prelude is replaced by
/// the script's own.
fn worded(lua: &Lua, text: &[u8]) -> Option<Vec<u8>> {
    let named = text.strip_prefix(b"ochre:").and_then(|rest| {
        let digits = rest.iter().take_while(|b| b.is_ascii_digit()).count();
        rest[digits..].strip_prefix(b": ")
    });
    let Some(rest) = named else { return wording::reword_luau_error(text) };
    let (source, line) = interrupted(lua);
    let place = format!("{}:{line}: ", source.trim_start_matches(['@', '=']));
    let rest = wording::reword_luau_error(rest).unwrap_or_else(|| rest.to_vec());
    Some([place.as_bytes(), rest.as_slice()].concat())
}

/// Validates a function's name and flags.
fn check_function(_: &Lua, args: (LuaString, Option<Table>)) -> Result<Option<&'static str>> {
    let (name, flags) = args;
    if !crate::shebang::is_name(&name.as_bytes()) {
        return Ok(Some(crate::shebang::BAD_NAME));
    }
    for flag in flags.iter().flat_map(Table::sequence_values::<Value>) {
        let known = match flag? {
            Value::String(text) => crate::shebang::flag(&text.as_bytes()).is_some(),
            _ => false,
        };
        if !known {
            return Ok(Some("unknown flag given"));
        }
    }
    Ok(None)
}
