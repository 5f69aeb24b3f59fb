//! No input overflows a thread's stack, also in a build without optimization.
//!
//! Each test searches for the deepest input of some kinds that the server accepts, so it need not
//! know the limits. The input runs at the bottom of a script's deepest recursion, where the least
//! stack is left.

use ochre_testkit::line::{show, words};
use ochre_testkit::{Client, Server, Value};

/// A depth that every limit refuses. An input without a limit must be served at this depth.
const DEPTH_MAX: usize = 20_000;

/// Recurses through native code until Lua refuses, and then calls the function `work`.
const DIVE: &str = "
    local is_done, result
    local function dive()
        if not pcall(string.gsub, 'x', 'x', dive) and not is_done then
            is_done, result = true, {err = 'work has failed'}
            result = work()
        end
    end
    dive()
    return result";

/// Repeats the parts of `pattern` that stand between `<` and `>`.
fn nested(pattern: &str, depth: usize) -> String {
    let parts = pattern.split(['<', '>']).enumerate();
    parts.map(|(at, part)| part.repeat(if at % 2 == 1 { depth } else { 1 })).collect()
}

/// Finds the deepest form of `pattern` that `run` answers without an error.
fn search(pattern: &str, mut run: impl FnMut(&str) -> Value) {
    let shallow = run(&nested(pattern, 2));
    assert!(shallow.error().is_none(), "{pattern}: {}", show(&shallow));

    let mut accepted = 2;
    let mut refused = DEPTH_MAX + 1;
    let mut depth = DEPTH_MAX;
    while depth > accepted {
        if run(&nested(pattern, depth)).error().is_none() {
            accepted = depth;
        } else {
            refused = depth;
        }
        depth = (2 * accepted).min(accepted.midpoint(refused));
    }
}

fn at_the_bottom(client: &mut Client, work: &str, arguments: Vec<Vec<u8>>) -> Value {
    let script = format!("local function work() {work} end {DIVE}");
    client.cmd(&[vec![b"EVAL".to_vec(), script.into_bytes(), b"0".to_vec()], arguments].concat())
}

#[test]
fn the_deepest_scripts_fit_the_stack() {
    let server = Server::ochre(&[]);
    let mut client = server.client();

    for pattern in [
        "return <(>1<)>",
        "return #<{><}>",
        "return <- >1",
        "return 1< + ARGV[1]>",
        "return 1< .. ARGV[1]>",
        "local t = {} t.t = t return #t<.t>",
        "local function f() return f end return type(f<()>)",
        "<do ><end >",
        "if #ARGV == 9 then <elseif #ARGV == 9 then >end",
        "return type(<function() return ><end >)",
        "return #cjson.encode(cjson.decode('<[><]>'))",
        "return #cjson.encode(cjson.decode('<{\"a\":>1<}>'))",
        "return #cmsgpack.pack((cmsgpack.unpack('<\\145>\\1')))",
        "return #cmsgpack.pack((cmsgpack.unpack('<\\129\\1>\\1')))",
        "return string.find('<a>', '<a?>')",
    ] {
        search(pattern, |work| at_the_bottom(&mut client, work, words("1")));
    }

    // An endless reply is cut off at a depth that the test's client cannot parse.
    client.send(&["CLIENT", "REPLY", "SKIP"]);
    client.send(&["EVAL", "local t = {} t[1] = t return t", "0"]);
    assert_eq!(client.shown("PING"), "PONG");
}

#[test]
fn the_deepest_arguments_fit_the_stack() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    for line in [
        "FT.CREATE index SCHEMA text TEXT number NUMERIC",
        "HSET hash text word number 1",
        r#"JSON.SET json $ '[{"a":1}]'"#,
        r#"VADD vectors VALUES 1 1 element SETATTR '{"a":1}'"#,
        "ARSET array 0 a",
    ] {
        assert_eq!(client.line(line).error(), None, "{line}");
    }

    for pattern in [
        "KEYS '<*>x'",
        "JSON.SET deep $ '<[><]>'",
        "JSON.GET json '$[?<(>@.a<)>]'",
        "JSON.GET json '$[?(@.a< && @.a>)]'",
        "JSON.GET json '$[?(@.a =~ \"<(>a<)>\")]'",
        "FT.SEARCH index '<(>word<)>'",
        "FT.SEARCH index '<-(word >word<)>'",
        "FT.EXPLAIN index '<(word|>word<)>'",
        "FT.AGGREGATE index * APPLY '<abs(>1<)>' AS value",
        "FT.AGGREGATE index * LOAD 1 @number APPLY '1< + @number>' AS value",
        "VSIM vectors ELE element FILTER '<(>.a<)>'",
        "VSIM vectors ELE element FILTER '<!(>.a<)>'",
        "VSIM vectors ELE element FILTER '.a< + .a>'",
        "ARGREP array - + RE '<(>a<)>'",
    ] {
        search(pattern, |line| {
            at_the_bottom(&mut client, "return redis.pcall(unpack(ARGV))", words(line))
        });
    }

    for line in ["JSON.GET deep $..*", "JSON.RESP deep", "COPY deep copy", "DUMP deep", "DEL deep"]
    {
        let reply = at_the_bottom(&mut client, "redis.call(unpack(ARGV)) return 1", words(line));
        assert_eq!(reply, Value::Integer(1), "{line}");
    }
}
