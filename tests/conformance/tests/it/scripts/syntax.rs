//! Scripts are Lua 5.1: the same texts are accepted as by Redis, and no text harms the compiler.

use ochre_base::rng::Rng;
use ochre_testkit::Server;
use ochre_testkit::line::show;
use ochre_testkit::oracle::Pair;

use super::libraries::{pick, read};
use super::{real_redis_pair, redis_pair};

fn programs() -> Vec<String> {
    let decode =
        |line: &str| line.replace("<LF>", "\n").replace("<CR>", "\r").replace("<NUL>", "\0");
    read("syntax/programs.txt").lines().skip(1).map(decode).collect()
}

/// The concatenation of `count` numbered parts, from 1.
fn numbered(count: usize, part: impl Fn(usize) -> String) -> String {
    (1..=count).map(part).collect()
}

#[test]
fn programs_give_the_results_and_errors_of_redis() {
    let mut pair = redis_pair(&[]);
    for program in programs() {
        pair.run(&["EVAL", &program, "0"], &[]);
    }
    pair.finish();
}

/// Luau's compiler would change each of these results.
#[test]
fn no_result_depends_on_an_assumption_of_the_optimizer() {
    let start = "local function set(a, b) for _, it in ipairs({a, b}) do rawset(it, 'n', 2) end end
        local o = setmetatable({}, {__add = set, __mul = set, __concat = set, __index = set})
        local t = {n = 1}";
    let mut pair = redis_pair(&[]);

    for code in [
        "local _ = o + t return t.n",
        "local _ = t * o return t['n']",
        "local _ = o .. t return t.n",
        "local _ = o[t] return t.n",
        "local function get() return t.n end local _ = o + (t) return get()",
        "local _ = o + t if t.n == 1 then return 'old' end return 'new'",
        "local a, b = 1 local function get() return a end a, b = 2, get() return {a, b}",
        "local a, b, c = 1 local function get() return a, 3 end a, b, c = 2, get() return {a, b, c}",
        "local a, b, c = 1 a, b, c = 2, (function(...) return a, arg.n end)(0) return {a, b, c}",
        "local a local function change() a = 1 end a = 2, change() return a",
        "local x = -math.huge return tostring(x ^ 0.5)",
        "local x = tonumber('1.3') return string.format('%.17g %.17g', x ^ 3, (x + 1) ^ 3)",
        "local function new() return function() end end return tostring(new() == new())",
    ] {
        let code = format!("{start} {code}");
        let library = format!("#!lua name=l\nredis.register_function('f', function() {code} end)");
        pair.run(&["EVAL", &code, "0"], &[]);
        pair.run(&["FUNCTION", "LOAD", "REPLACE", &library], &[]);
        pair.run(&["FCALL", "f", "0"], &[]);
    }
    pair.finish();
}

/// Compiles programs in which a random part is replaced with a part of another.
fn compare_changed_programs(mut pair: Pair, count: usize) {
    let programs = programs();
    let programs = Vec::from_iter(programs.iter().map(String::as_str));
    let mut rng = Rng::new(1);
    let mut split = || {
        let program = pick(&mut rng, &programs);
        let (before, rest) = program.split_at(rng.below(program.len() as u64) as usize);
        let (part, after) = rest.split_at(rest.len().min(rng.below(8) as usize));
        [before, part, after]
    };

    for _ in 0..count {
        let [before, _, after] = split();
        // Redis takes a zero byte after a digit or a dot for a part of that token.
        let changed = [before, split()[1], after].concat().replace('\0', "\x01");
        pair.run(&["EVAL", "return (select(2, loadstring(ARGV[1], '=s')))", "0", &changed], &[]);
    }
    pair.finish();
}

#[test]
fn changed_programs_get_the_syntax_errors_of_redis() {
    compare_changed_programs(redis_pair(&[]), 1000);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn many_changed_programs_get_the_syntax_errors_of_redis() {
    compare_changed_programs(real_redis_pair(), 30_000);
}

#[test]
fn the_limits_of_a_text_are_those_of_redis() {
    let mut pair = redis_pair(&[]);
    for n in [60, 61, 196, 197, 198, 199, 200, 201] {
        let locals = numbered(n, |at| format!("local a{at} = {{}} "));
        for program in [
            format!("return {}1{}", "(".repeat(n), ")".repeat(n)),
            format!("return #{}{}", "{".repeat(n), "}".repeat(n)),
            format!("return ''{}", " .. #KEYS".repeat(n)),
            format!("return 1{}", " + #KEYS".repeat(n)),
            format!("{}{}", "do ".repeat(n), "end ".repeat(n)),
            format!("{}{}", "local function f() ".repeat(n), "end ".repeat(n)),
            format!("local a a{} = 1", ", a".repeat(n)),
            format!("{locals} for i = 1, 2 do end"),
            format!("{locals} return function() {} end", numbered(n, |at| format!("a{at}() "))),
        ] {
            pair.run(&["EVAL", &program, "0"], &[]);
        }
    }
    pair.finish();
}

/// Sends a text to the compiler in each way. Returns the replies.
fn compile_in_each_way(server: &Server, text: &str) -> [String; 6] {
    let library = format!("#!lua name=l\n{text} redis.register_function('f', function() end)");
    let reader = "assert(load(function() return table.remove(ARGV) end))";
    let commands: [&[&str]; 6] = [
        &["EVAL", text, "0"],
        &["EVAL_RO", text, "0"],
        &["SCRIPT", "LOAD", text],
        &["FUNCTION", "LOAD", "REPLACE", &library],
        &["EVAL", "assert(loadstring(ARGV[1]))", "0", text],
        &["EVAL", reader, "0", text],
    ];

    let mut client = server.client();
    commands.map(|command| show(&client.cmd(command)))
}

#[test]
fn types_are_refused_before_they_reach_the_compiler() {
    let server = Server::ochre(&[]);
    let deep = numbered(20_000, |at| format!("type T{at}=T{}|nil ", at - 1));
    let wide = numbered(60, |at| format!("type T{at}=T{0}|T{0} ", at - 1));

    for (aliases, last) in [(deep, 20_000), (wide, 60)] {
        let text = format!("--!native\ntype T0=number {aliases} local function f(a: T{last}) end");
        for reply in compile_in_each_way(&server, &text) {
            assert!(reply.contains("'=' expected near 'T0'"), "{reply}");
        }
    }
}

/// With `--!optimize 2` the compiler inlines calls, which has no bound. An inlined call has no frame.
#[test]
fn a_comment_does_not_change_the_compilers_options() {
    let script = "--!optimize 2\nlocal function f() error('x', 2) end\nf()";
    let reply = show(&Server::ochre(&[]).client().cmd(&["EVAL", script, "0"]));
    assert!(reply.contains("user_script:3: x"), "{reply}");
}

/// Luau's optimizer would walk each path through these functions.
#[test]
fn functions_that_call_each_other_compile_in_linear_time() {
    let server = Server::ochre(&[]);
    for head in ["local function f#()", "local f# = function()"] {
        let functions = numbered(100, |at| {
            let head = head.replace('#', &(at + 1).to_string());
            format!("{head} f{at}() f{}() end ", at - 1)
        });

        for reply in compile_in_each_way(&server, &format!("local function g() {functions} end")) {
            assert!(!reply.starts_with("(err)"), "{reply}");
        }
    }
}

/// Luau's optimizer would hash the string at each use, 200 GB in all.
#[test]
fn many_uses_of_a_long_constant_compile_in_linear_time() {
    let script =
        format!("local s, x = '{}' {} return #x", "s".repeat(4_000_000), "x = s ".repeat(50_000));
    let reply = Server::ochre(&[]).client().cmd(&["EVAL", &script, "0"]);
    assert_eq!(show(&reply), "(int) 4000000");
}

#[test]
fn arg_exists_while_a_library_loads() {
    let library = "#!lua name=l\nlocal n = (function(...) return arg.n end)(1, nil)
        redis.register_function('f', function(...) return {n, #arg} end)";
    let mut pair = redis_pair(&[]);
    pair.run(&["FUNCTION", "LOAD", library], &[]);
    pair.run(&["FCALL", "f", "0"], &[]);
    pair.finish();
}
