//! Tests of the interpreter with a fake host: conversions, sandbox, libraries and limits.

mod functions;
mod libraries;

use super::*;

/// A host whose commands are `echo` (its second argument), `raw` (a reply as given) and nothing else.
#[derive(Default)]
struct Fake {
    ticks: u32,
    stop_after: Option<u32>,
    logged: Vec<String>,
}

impl Host for Fake {
    fn call(&mut self, args: &[&[u8]], protocol: Protocol, out: &mut Output) {
        match args {
            [b"raw", reply] => out.reply(protocol).raw(reply),
            [b"echo", text] => out.reply(protocol).bulk(text),
            _ => out.reply(protocol).error("ERR Unknown Redis command called from script"),
        }
    }

    fn tick(&mut self) -> Tick {
        self.ticks += 1;
        match self.stop_after {
            Some(after) if self.ticks > after => Tick::Stop("ERR stopped"),
            _ => Tick::Continue,
        }
    }

    fn log(&mut self, level: u8, text: &str) {
        self.logged.push(format!("{level} {text}"));
    }

    fn allows(&mut self, args: &[&[u8]]) -> Option<bool> {
        (args[0] == b"echo").then_some(true)
    }

    fn set_propagation(&mut self, _: Propagation) -> bool {
        true
    }

    fn cpu_seconds(&self) -> f64 {
        1.5
    }
}

const CONSTANTS: Constants = Constants {
    version: "7.2.0",
    server_name: "ochre",
    server_version: "0.0.0",
    compat: ochre_base::compat::Compat::Redis72,
};

fn vm() -> Vm<Fake> {
    Vm::new(&CONSTANTS, std::sync::Arc::default()).unwrap()
}

/// The reply of a script as text, or `!` and its error.
fn eval_in(vm: &mut Vm<Fake>, host: Fake, code: &str, keys: &[&[u8]], args: &[&[u8]]) -> String {
    let function = match vm.compile(code.as_bytes()) {
        Ok(function) => function,
        Err(text) => return format!("!{}", String::from_utf8_lossy(&text)),
    };
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Protocol::Resp2);
    let entry = Callee { entry: Entry::Script, name: &b"SHA"[..] };
    let (host, done) = vm.run(host, &function, entry, keys, args, &mut reply);
    assert!(host.is_some());
    match done {
        Done::Replied => String::from_utf8_lossy(&out).replace("\r\n", " ").trim().to_owned(),
        Done::Failed { text, .. } => {
            assert!(out.is_empty());
            format!("!{}", String::from_utf8_lossy(&text))
        }
    }
}

fn eval(code: &str) -> String {
    eval_in(&mut vm(), Fake::default(), code, &[b"k1", b"k2"], &[b"a"])
}

fn load(vm: &Vm<Fake>, code: &str) -> Result<Vec<Registered>, String> {
    let code = format!("\n{code}");
    vm.load_library(code.as_bytes()).map_err(|text| String::from_utf8_lossy(&text).into_owned())
}

fn check(cases: &[(&str, &str)]) {
    let mut vm = vm();
    for (code, expected) in cases {
        let got = eval_in(&mut vm, Fake::default(), code, &[b"k1", b"k2"], &[b"a"]);
        let got = got.replace(" script: SHA, on @user_script:1.", " @1");
        assert_eq!(got, *expected, "{code}");
    }
}

#[test]
fn a_script_leaves_no_state_for_the_next() {
    let mut vm = vm();
    let many: Vec<&[u8]> = vec![b"x"; 9];
    let counted = "return {#KEYS, #ARGV, KEYS[5] or 'none', ARGV[2] or 'none'}";
    for (keys, args) in [(9, 0), (2, 1), (0, 9), (0, 0)] {
        let has = |list: usize, at: usize| if list >= at { "$1 x" } else { "$4 none" };
        let expected = format!("*4 :{keys} :{args} {} {}", has(keys, 5), has(args, 2));
        let got = eval_in(&mut vm, Fake::default(), counted, &many[..keys], &many[..args]);
        assert_eq!(got, expected);
        let changes = "KEYS.x = 1 ARGV[3] = 2 setmetatable(KEYS, {__index = redis}) KEYS[5] = 'y'";
        assert_eq!(eval_in(&mut vm, Fake::default(), changes, &[], &[]), "$-1");
    }
}

#[test]
fn values_become_replies() {
    check(&[
        ("return 1.9", ":1"),
        ("return {1,'x',true,false,3.5}", "*5 :1 $1 x :1 $-1 :3"),
        ("return {1,nil,3}", "*1 :1"),
        ("return KEYS[2]..ARGV[1]..#KEYS", "$4 k2a2"),
        ("return {ok='fine'}", "+fine"),
        ("return {err='My error'}", "!My error"),
        ("return {{err='E a\\nb'},{ok='x'}}", "*2 -E a b +x"),
        ("return {double=3}", "$1 3"),
        ("return {map={a=1}}", "*2 $1 a :1"),
        ("return {set={a=true}}", "*1 $1 a"),
        ("return {big_number='12'}", "$2 12"),
        ("return {verbatim_string={string='abc',format='txt'}}", "$3 abc"),
        (
            "return {2^63, 0/0, -2^63}",
            "*3 :-9223372036854775808 :-9223372036854775808 :-9223372036854775808",
        ),
        ("return nil", "$-1"),
        ("return function() end", "$-1"),
        ("", "$-1"),
        ("local t={} t.x=t return t", "*0"),
        ("local a={} local b=a for i=1,300 do b[1]={} b=b[1] end return #a", ":1"),
        ("local t={} t[1]=t return 1, t", ":1"),
    ]);
    assert!(eval("local t={} t[1]=t return t").contains("reached lua stack limit"));
}

#[test]
fn replies_become_values() {
    check(&[
        ("return redis.call('raw', '+OK\\r\\n').ok", "$2 OK"),
        (
            "return redis.call('raw', '*3\\r\\n:1\\r\\n$-1\\r\\n*1\\r\\n+x\\r\\n')",
            "*3 :1 $-1 *1 +x",
        ),
        ("return type(redis.call('raw', '$-1\\r\\n'))", "$7 boolean"),
        ("return type(redis.call('raw', '_\\r\\n'))", "$3 nil"),
        ("return redis.call('raw', '%1\\r\\n+a\\r\\n:5\\r\\n').map", "*0"),
        ("return redis.call('raw', ',1.5\\r\\n').double == 1.5", ":1"),
        ("return redis.call('raw', '~1\\r\\n$1\\r\\na\\r\\n').set.a", ":1"),
        ("return redis.call('raw', '(99\\r\\n').big_number", "$2 99"),
        ("return redis.call('raw', '=7\\r\\ntxt:abc\\r\\n').verbatim_string.string", "$3 abc"),
        ("redis.setresp(3) return redis.call('raw', '#t\\r\\n')", ":1"),
        ("return redis.call('echo', 1.5)", "$3 1.5"),
        ("return redis.call('echo', 0.1)", "$3 0.1"),
        ("return redis.call('echo', 1e20)", "$5 1e+20"),
        ("return redis.call('echo', 1e17)", "$18 100000000000000000"),
        ("return redis.call('echo', 2^53)", "$16 9007199254740992"),
    ]);
    // More elements than the interpreter has slots for values that Rust holds.
    assert_eq!(
        eval("return #redis.call('raw', '*20000\\r\\n'..string.rep('$1\\r\\na\\r\\n', 20000))"),
        ":20000"
    );
}

#[test]
fn call_raises_a_commands_error_and_pcall_returns_it() {
    check(&[
        ("return redis.call('x')", "!ERR Unknown Redis command called from script @1"),
        ("return redis.pcall('x')", "!ERR Unknown Redis command called from script"),
        ("return redis.pcall('x').err", "$44 ERR Unknown Redis command called from script"),
        (
            "return redis.call()",
            "!ERR Please specify at least one argument for this redis lib call @1",
        ),
        (
            "return redis.call({})",
            "!ERR Lua redis lib command arguments must be strings or integers @1",
        ),
        (
            "local ok,e=pcall(redis.call,'x') return e",
            "$44 ERR Unknown Redis command called from script",
        ),
        ("return server.call('echo','x')", "$1 x"),
    ]);
}

#[test]
fn lua_errors_become_error_replies() {
    check(&[
        ("error('boo')", "!ERR user_script:1: boo @1"),

        ("error('x',0)", "!ERR x @1"),
        ("error()", "!ERR nil @1"),
        ("error({err='My error'})", "!My error @1"),
        ("error({})", "!ERR unknown error @1"),
        ("error(redis)", "!ERR unknown error"),
        ("local a = nil; a.b = 1", "!ERR user_script:1: attempt to index nil with 'b' @1"),
        ("syntax error", "!ERR Error compiling script (new function): user_script:1: '=' expected near 'error'"),
        ("while true do", "!ERR Error compiling script (new function): user_script:1: 'end' expected near '<eof>'"),
        ("return cjson.decode('x')", "!ERR user_script:1: Expected value but found invalid token at character 1 @1"),
        ("local ok,e=pcall(cjson.decode,'x') return e", "$58 Expected value but found invalid token at character 1"),
        ("return xpcall(error, function(e) return 1 end)", "$-1"),
        ("return string.rep()", "!ERR user_script:1: bad argument #1 to 'rep' (string expected, got no value) @1"),
    ].map(|(code, text)| (code, if text.starts_with("$58") { "$53 Expected value but found invalid token at character 1" } else { text })));
    let got = eval("local f = function()\n return redis.call('x')\nend\nreturn {f()}");
    assert!(got.ends_with("on @user_script:2."), "{got}");
}

#[test]
fn scripts_cannot_leave_the_sandbox() {
    check(&[
        ("x=1", "!ERR user_script:1: Attempt to modify a readonly table @1"),
        (
            "return x",
            "!ERR user_script:1: Script attempted to access nonexistent global variable 'x' @1",
        ),
        ("redis.x=1", "!ERR user_script:1: Attempt to modify a readonly table @1"),
        ("redis.call=1", "!ERR user_script:1: Attempt to modify a readonly table @1"),
        ("string.rep=1", "!ERR user_script:1: Attempt to modify a readonly table @1"),
        ("_G.x=1", "!ERR user_script:1: Attempt to modify a readonly table @1"),
        ("KEYS=1", "!ERR user_script:1: Attempt to modify a readonly table @1"),
        ("rawset(redis,'a',1)", "!ERR Attempt to modify a readonly table @1"),
        ("setmetatable(_G,{})", "!ERR Attempt to modify a readonly table @1"),
        ("table.insert(redis,5)", "!ERR Attempt to modify a readonly table @1"),
        ("getmetatable('').__index=1", "!ERR user_script:1: Attempt to modify a readonly table @1"),
        ("getmetatable(_G).__index=1", "!ERR user_script:1: Attempt to modify a readonly table @1"),
        ("return tostring(getmetatable(redis))", "$3 nil"),
        ("return rawget(_G,'nosuch')", "$-1"),
        ("return tostring(rawget(_G,'redis')==redis)", "$4 true"),
        ("return tostring(_G._G==_G)", "$4 true"),
        ("return tostring(getmetatable('').__index==string)", "$4 true"),
        ("return ('x'):rep(3)", "$3 xxx"),
        ("return {string.dump or 'none', loadstring('\\27Lua') or 'none'}", "*2 $4 none $4 none"),
        (
            "return loadstring('x=1')()",
            "!ERR [string \"x=1\"]:1: Attempt to modify a readonly table script: SHA, on x=1:1.",
        ),
        ("return loadstring('return #KEYS')()", ":2"),
        ("return load(function() return nil end)()", "$-1"),
        ("local n=0 for k in pairs(redis) do n=n+1 end return tostring(n>20)", "$4 true"),
        ("local n=0 for k in pairs({1,2,a=3}) do n=n+1 end return n", ":3"),
        (
            "pairs()",
            "!ERR user_script:1: bad argument #1 to 'pairs' (table expected, got no value) @1",
        ),
        (
            "return print",
            "!ERR user_script:1: Script attempted to access nonexistent global variable 'print' @1",
        ),
        (
            "return dofile",
            "!ERR user_script:1: Script attempted to access nonexistent global variable 'dofile' @1",
        ),
        (
            "return require",
            "!ERR user_script:1: Script attempted to access nonexistent global variable 'require' @1",
        ),
        (
            "return getfenv",
            "!ERR user_script:1: Script attempted to access nonexistent global variable 'getfenv' @1",
        ),
        ("return os.clock()", ":1"),
        ("return os.exit", "$-1"),
        ("return coroutine.wrap(function() return redis.call('echo', 'in') end)()", "$2 in"),
        ("coroutine.yield(1)", "!ERR attempt to yield across metamethod/C-call boundary @1"),
    ]);
    // No state leaks from one run to the next.
    let mut vm = vm();
    eval_in(&mut vm, Fake::default(), "KEYS.x = 1; ARGV[9] = 2; return 1", &[], &[]);
    let got = eval_in(&mut vm, Fake::default(), "return {KEYS.x or 0, #ARGV}", &[], &[]);
    assert_eq!(got, "*2 :0 :0");
}

/// Scripts cannot modify shared tables. Each case bypassed an earlier guard written in Lua.
#[test]
fn a_script_cannot_modify_state_shared_with_other_scripts() {
    let mut vm = vm();
    for code in [
        "local _, t = pairs(redis) t.call = function() return 'mine' end",
        "local _, t = pairs(string) t.rep = nil",
        "local _, t = pairs(_G) t.redis = nil",
        "local _, t = ipairs(math) t.floor = nil",
        "table.foreach(_G, function(_, t) if type(t) == 'table' then t.x = 1 end end)",
        "for _, t in next, _G do if type(t) == 'table' and t ~= KEYS and t ~= ARGV then t.x = 1 end end",
        "getmetatable('').__index = {}",
        "getmetatable('').__add = function() end",
        "getmetatable(_G).__index = function() end",
        "setmetatable(redis, {__index = {}})",
        "setmetatable(string, {__index = {}})",
        "rawset(cjson, 'encode', nil)",
        "rawset(_G, 'x', 1)",
        "table.sort(cjson, function() end) cjson[1] = 1",
        "table.remove(redis) table.insert(redis, 1)",
        "_G.KEYS = {}",
        "cjson.new().encode = nil redis.call = nil",
        "-- \rredis.call = nil",
    ] {
        let got = eval_in(&mut vm, Fake::default(), code, &[], &[]);
        assert!(got.contains("Attempt to modify a readonly table"), "{code}: {got}");
    }
    let code = "return {redis.call('echo', 'x'), ('a'):rep(2), cjson.encode{1}, math.floor(1.5)}";
    assert_eq!(eval_in(&mut vm, Fake::default(), code, &[], &[]), "*4 $1 x $2 aa $3 [1] :1");
}

/// Scripts that crashed the Lua 5.1 interpreter do not crash the process.
#[test]
fn no_script_ends_the_process() {
    let deep = |inner: &str| {
        format!(
            "local text = ('['):rep(900) .. (']'):rep(900) local t = cjson.decode(text)
             local packed = ('\\145'):rep(900) .. '\\1'
             local function f(n) if n == 0 then {inner} else ('a'):gsub('a', function() f(n - 1) end) end end
             for n = 100, 230, 5 do pcall(f, n) end"
        )
    };
    let decode = deep("cjson.decode(text)");
    let encode = deep("cjson.encode(t)");
    let unpack = deep("cmsgpack.unpack(packed)");
    let parentheses = format!("return {}1{}", "(".repeat(900), ")".repeat(900));
    let tables = format!("return #{}{}", "{".repeat(100_000), "}".repeat(100_000));
    let codes = [
        "return {unpack({1,2,3}, 0, 2147483647)}",
        "return {unpack({1,2,3}, -2147483648, 2147483647)}",
        "return string.find(('a'):rep(40000), ('a?'):rep(40000))",
        "return string.find(('a'):rep(40000), ('(a'):rep(40000))",
        "return string.rep('a', 2^31)",
        "local function f() return f() + 1 end return f()",
        "local function f() return coroutine.wrap(f)() end return f()",
        "local t = setmetatable({}, {}) getmetatable(t).__index = t return t.x",
        "local t = setmetatable({}, {__tostring = function(t) return tostring(t) end}) return tostring(t)",
        "error(setmetatable({}, {__tostring = function() error('x') end}))",
        "return xpcall(function() error('x') end, function() error('y') end)",
        &decode,
        &encode,
        &unpack,
        &parentheses,
        &tables,
    ];
    let thread = std::thread::Builder::new().stack_size(ochre_os::thread::STACK_BYTES);
    let codes: Vec<String> = codes.iter().map(|code| (*code).to_owned()).collect();
    let all = thread.spawn(move || {
        let mut vm = vm();
        vm.set_limits(Limits { memory: 256 << 20, instructions: 0 });
        for code in &codes {
            eval_in(&mut vm, Fake::default(), code, &[], &[]);
            assert!(!vm.is_exhausted(), "{code:.100}");
            assert_eq!(
                eval_in(&mut vm, Fake::default(), "return 1+1", &[], &[]),
                ":2",
                "{code:.100}"
            );
        }
    });
    all.unwrap().join().unwrap();
}

#[test]
fn a_script_cannot_catch_the_error_that_stops_it() {
    for code in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local f f = function() pcall(f) end while true do f() end",
        "coroutine.wrap(function() while true do end end)()",
        "return pcall(string.gsub, string.rep('a', 100), '.', function() while true do end end)",
        "xpcall(function() error('x') end, function() while true do end end)",
        "xpcall(function() error('x') end, function() xpcall(error, function() while true do end end) end)",
        "string.find(('a'):rep(50), ('a?'):rep(50) .. ('a'):rep(50))",
        "for i = 1, 1e9 do ('a'):rep(1e5) end",
        "for i = 1, 1e9 do redis.sha1hex('a') end",
        "while true do pcall(redis.call, 'nosuch') end",
        "tostring(setmetatable({}, {__tostring = function() while true do end end}))",
        "table.sort({3, 2, 1}, function() while true do end end)",
        "local t = setmetatable({}, {__index = function() while true do end end}) return t.x",
        "local t = {} for i = 1, 900 do t = {t, t} end return cjson.encode(t)",
        "local t = {} for i = 1, 200 do t[i] = t end return cmsgpack.pack(t)",
        "cjson.encode_sparse_array(false, 0) return cjson.encode({[2^30] = 1})",
    ] {
        let mut vm = vm();
        let host = Fake { stop_after: Some(3), ..Fake::default() };
        let got = eval_in(&mut vm, host, code, &[], &[]);
        assert!(got.starts_with("!ERR stopped script: SHA, on @user_script:1"), "{got}");
        assert_eq!(eval_in(&mut vm, Fake::default(), "return 1+1", &[], &[]), ":2");
    }
}

#[test]
fn a_long_sort_and_a_long_reply_can_be_stopped() {
    for code in [
        "local s, t = ('a'):rep(1e5), {} for i = 1, 1000 do t[i] = s end table.sort(t)",
        "local t = {} for i = 1, 19 do t = {t, t} end return t",
    ] {
        let host = Fake { stop_after: Some(100), ..Fake::default() };
        let got = eval_in(&mut vm(), host, code, &[], &[]);
        assert!(got.starts_with("!ERR stopped"), "{code}: {got:.80}");
    }
}

#[test]
fn a_long_class_is_not_repeated_over_a_long_text() {
    for name in ["find", "match", "gmatch", "gfind", "gsub"] {
        let call =
            |text| eval(&format!("string.{name}({text}, '[a' .. ('b'):rep(1e5) .. ']*', 1)"));
        assert!(call("('a'):rep(1e5)").contains("pattern too complex"), "{name}");
        assert_eq!(call("'a'"), "$-1", "{name}");
    }
}

#[test]
fn limits_end_a_script_and_leave_the_interpreter_usable() {
    let mut vm = vm();
    vm.set_limits(Limits { memory: 8 << 20, instructions: 2_000_000 });
    let got = eval_in(
        &mut vm,
        Fake::default(),
        "local t = {} for i=1,1e9 do t[i] = tostring(i) end",
        &[],
        &[],
    );
    assert!(got.starts_with("!ERR"), "{got}");
    let got = eval_in(&mut vm, Fake::default(), "return string.rep('a', 1e8)", &[], &[]);
    assert!(got.starts_with("!ERR not enough memory"), "{got}");
    let got = eval_in(&mut vm, Fake::default(), "while true do end", &[], &[]);
    assert!(got.contains("script-instruction-limit"), "{got}");
    assert_eq!(eval_in(&mut vm, Fake::default(), "return cjson.encode{1}", &[], &[]), "$3 [1]");
}

#[test]
fn the_work_of_native_functions_counts_toward_the_limits() {
    for code in [
        "while true do redis.call('echo', 'x') end",
        "while true do pcall(redis.call, 'x') end",
        "local s = ('a'):rep(1e5) while true do redis.sha1hex(s) end",
        "local t = {} for i = 1, 1e4 do t[i] = i end while true do cjson.encode(t) end",
        "while true do ('a'):rep(1e6) end",
        "string.find(('a'):rep(50), ('a?'):rep(50) .. ('a'):rep(50))",
        "xpcall(function() error('x') end, function() while true do end end)",
    ] {
        let mut vm = vm();
        vm.set_limits(Limits { memory: 0, instructions: 1_000_000 });
        let got = eval_in(&mut vm, Fake::default(), code, &[], &[]);
        assert!(got.contains("script-instruction-limit"), "{code}: {got}");
    }
    let mut vm = vm();
    vm.set_limits(Limits { memory: 0, instructions: 1_000_000 });
    let code = "for i = 1, 5000 do redis.call('echo', 'x') end return 'done'";
    assert_eq!(eval_in(&mut vm, Fake::default(), code, &[], &[]), "$4 done");
}

#[test]
fn searching_for_a_long_string_takes_linear_time() {
    check(&[
        ("return ('a'):rep(4e6):find(('a'):rep(2e6) .. 'b', 1, true)", "$-1"),
        ("return {('a'):rep(1e3):find(('a'):rep(300), 5)}", "*2 :5 :304"),
        ("return {('a'):rep(1e3):find(('a'):rep(300), -300, true)}", "*2 :701 :1000"),
        ("return {('a'):rep(1e3):find(('a'):rep(300), -299, true)}", "*0"),
        ("return {('a'):rep(1e3):find(('a'):rep(300) .. '+')}", "*2 :1 :1000"),
        (
            "return {('abc'):find('c'), ('a.c'):find('.', 1, true), ('abc'):find('')}",
            "*4 :3 :2 :1 :0",
        ),
        (
            "return ('a'):find()",
            "!ERR user_script:1: bad argument #2 to 'find' (string expected, got no value) @1",
        ),
        ("return ('a'):find('[')", "!ERR user_script:1: malformed pattern (missing ']') @1"),
    ]);
}

#[test]
fn scripts_follow_lua_5_1_where_luau_differs() {
    check(&[
        ("return ('a-b'):gsub('-', '%-')", "$3 a-b"),
        ("return {('a.b'):gsub('%.', '%%%.%0%x', 1)}", "*2 $6 a%..xb :1"),
        ("return {('aa'):gsub('a', 'b', 1)}", "*2 $2 ba :1"),
        ("return ('a'):gsub('%', 'b')", "!ERR user_script:1: malformed pattern (ends with '%') @1"),
        ("return '\\x41\\u\\z'", "$5 x41uz"),
        ("local n = 0 for i = '1', '3' do n = n + i end return n", ":6"),
        (
            "return 1e15 .. '|' .. 1/3 .. '|' .. 2^53",
            "$41 1e+15|0.33333333333333|9.007199254741e+15",
        ),
        (
            "return {_VERSION, math.mod(7, 4), table.getn({1, 2}), ('a'):gfind('a')()}",
            "*4 $7 Lua 5.1 :3 :2 $1 a",
        ),
        ("return load(function() return nil end) and loadstring('return 5')()", ":5"),
        ("return {loadstring('x x')}", "*0"),
    ]);
}

/// Lua 5.1 hashed only a sample of a long string's bytes, so similar values collided.
#[test]
#[expect(clippy::disallowed_methods, reason = "the time that it takes is what is tested")]
fn long_values_that_differ_little_are_told_apart_quickly() {
    let code = "local t = {} for i = 1, 50000 do
        t[i] = ('x'):rep(500) .. string.char(97 + i % 20, 97 + i / 20 % 20, 97 + i / 400 % 20, 97 + i / 8000)
            .. ('x'):rep(500) end return #t";
    let start = std::time::Instant::now();
    assert_eq!(eval(code), ":50000");
    assert!(start.elapsed().as_secs() < 5);
}

/// With Lua 5.1, Rust could hold only 8,000 references at once.
#[test]
fn many_scripts_are_kept_at_once() {
    let mut vm = vm();
    let functions: Vec<Function> =
        (0..20_000).map(|n| vm.compile(format!("return {n}").as_bytes()).unwrap()).collect();
    let code = "local t = {} for i = 1, 7999 do t[i] = 'x' end t[1] = 'echo'
                return redis.pcall(unpack(t)).err";
    let got = eval_in(&mut vm, Fake::default(), code, &[], &[]);
    assert_eq!(got, "$44 ERR Unknown Redis command called from script");
    assert_eq!(functions.len(), 20_000);
}

#[test]
fn a_refused_allocation_fails_only_one_script() {
    let mut vm = vm();
    let floor = vm.used_memory();
    let code = "local t = {} for i = 1, 1e6 do t[i] = {tostring(i), ARGV[1] .. i} end
                return redis.call('raw', '*2\\r\\n$1\\r\\na\\r\\n$1\\r\\nb\\r\\n')";
    for spare in (0..400).map(|n| n * 997) {
        vm.set_limits(Limits { memory: floor + spare, instructions: 0 });
        for code in [code, "return cjson.encode(cjson.decode('[1,{\"a\":[2]}]'))", "error('x')"] {
            eval_in(&mut vm, Fake::default(), code, &[b"k"], &[b"a"]);
        }
    }
    vm.set_limits(Limits { memory: floor + (4 << 20), instructions: 0 });
    let around = "__redis__err__handler('x') return #('x'):rep(8e6)";
    let got = eval_in(&mut vm, Fake::default(), around, &[], &[]);
    assert!(got.starts_with("!ERR not enough memory"), "{got}");
    // One script's garbage does not exhaust the next script's memory limit.
    vm.set_limits(Limits { memory: 16 << 20, instructions: 0 });
    for _ in 0..3 {
        let got = eval_in(&mut vm, Fake::default(), code, &[], &[b"a"]);
        assert!(got.starts_with("!ERR not enough memory"), "{got}");
        assert!(!vm.is_exhausted());
        let code = "local t = {} for i = 1, 5e4 do t[i] = {i} end return #t";
        assert_eq!(eval_in(&mut vm, Fake::default(), code, &[], &[]), ":50000");
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn an_aborted_library_leaves_other_libraries_unchanged() {
    let mut vm = vm();
    let code = "redis.register_function('f', function() return redis.call('echo', 'x') end)";
    let functions = load(&vm, code).unwrap();
    assert!(load(&vm, "while true do end").unwrap_err().ends_with("FUNCTION LOAD timeout"));
    assert!(load(&vm, "local t = {} while true do t[#t + 1] = {} end").is_err());
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Protocol::Resp2);
    let entry = Callee { entry: Entry::Function, name: &b"f"[..] };
    vm.run(Fake::default(), &functions[0].callback, entry, &[], &[], &mut reply);
    assert_eq!(out, b"$1\r\nx\r\n");
}

#[test]
fn scripts_can_log_and_read_the_constants() {
    let mut vm = vm();
    let function = vm.compile(b"redis.log(redis.LOG_WARNING, 'a', 1, 'b') return {redis.REDIS_VERSION_NUM, server.SERVER_NAME, redis.acl_check_cmd('echo'), redis.sha1hex('')}").unwrap();
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Protocol::Resp2);
    let (host, done) = vm.run(
        Fake::default(),
        &function,
        Callee { entry: Entry::Script, name: b"x" },
        &[],
        &[],
        &mut reply,
    );
    assert_eq!(done, Done::Replied);
    assert_eq!(host.unwrap().logged, ["3 a 1 b"]);
    assert_eq!(
        String::from_utf8_lossy(&out).replace("\r\n", " "),
        "*4 :459264 $5 ochre :1 $40 da39a3ee5e6b4b0d3255bfef95601890afd80709 "
    );
    check(&[
        ("return redis.error_reply('My')", "!ERR My"),
        ("return redis.error_reply('-My error')", "!My error"),
        ("return redis.error_reply(1)", "!ERR wrong number or type of arguments"),
        ("return redis.status_reply('a b')", "+a b"),
        ("return redis.setresp(4)", "!ERR RESP version must be 2 or 3. @1"),
        ("return redis.log()", "!ERR redis.log() requires two arguments or more. @1"),
        (
            "return redis.set_repl(9)",
            "!ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE. @1",
        ),
        (
            "return redis.acl_check_cmd('foo')",
            "!ERR Invalid command passed to redis.acl_check_cmd() @1",
        ),
        (
            "return redis.register_function('a',1)",
            "!ERR user_script:1: attempt to call a nil value @1",
        ),
        (
            "return tostring(redis.breakpoint())..tostring(redis.replicate_commands())",
            "$9 falsetrue",
        ),
        (
            "return math.random(0)",
            "!ERR user_script:1: bad argument #1 to 'random' (interval is empty) @1",
        ),
        ("math.randomseed(5) return math.random(1000000)", ":524840"),
        ("return redis.sha1hex()", "!ERR wrong number of arguments @1"),
    ]);
}

#[test]
fn a_native_function_that_another_calls_can_be_stopped() {
    let code = "table.foreachi({('x'):rep(7000):byte(1, -1)}, math.randomseed)";
    let host = Fake { stop_after: Some(100), ..Fake::default() };
    let reply = eval_in(&mut vm(), host, code, &[], &[]);
    assert!(reply.starts_with("!ERR stopped"), "{reply}");
}
