//! JSON documents over a socket, compared with RedisJSON 2.8.

use ochre_base::rng::Rng;
use ochre_testkit::oracle::Resp;

use super::STACK;
use crate::{PrintSeed, both_protocols, check_pinned, seed};

#[test]
fn basic_commands_give_the_expected_replies() {
    check_pinned(
        Resp::Two,
        r#"
        JSON.SET d $ '{"a":[1,2.5],"b":{"a":"x"},"c":9223372036854775807}' ==> OK
        TYPE d ==> ReJSON-RL
        JSON.ARRAPPEND d $..a 3 ==> [(int) 3, (nil)]
        JSON.GET d '$.a[?(@>2)]' ==> "[2.5,3]"
        JSON.STRLEN d .b.a ==> (int) 1
        JSON.SET d $..z 1 ==> (err) Err wrong static path
        # An integer that overflows becomes a float, and a deletion keeps the order.
        JSON.NUMINCRBY d .c 1 ==> "9.223372036854776e18"
        JSON.DEL d $.a ==> (int) 1
        JSON.OBJKEYS d ==> ["b", "c"]
        JSON.MSET e $ 1 d $..z 1 ==> (err) Err wrong static path
        EXISTS e ==> (int) 0
        "#,
    );
}

#[test]
fn edits_cannot_exceed_the_limits() {
    let server = ochre_testkit::Server::ochre(&["--proto-max-bulk-len", "1mb"]);
    let mut client = server.client();
    let deep = "[".repeat(100) + &"]".repeat(100);
    client.cmd(&["JSON.SET", "d", "$", &deep]);
    let large = format!("\"{}\"", "x".repeat(100_000));
    for (command, error) in [
        (&["JSON.ARRAPPEND", "d", "$..*", &deep][..], "recursion limit"),
        (&["JSON.ARRAPPEND", "d", "$..*", &large], "maximum allowed size"),
        (&["JSON.GET", "d", "$..*..*..*..*..*..*"], "too many values"),
    ] {
        let reply = ochre_testkit::line::show(&client.cmd(command));
        assert!(
            reply.starts_with("(err)") && reply.contains(error),
            "{}: {reply:.200}",
            command[0]
        );
    }
    assert_eq!(client.line("JSON.GET d").bytes(), Some(deep.as_bytes()));
}

#[test]
fn commands_and_errors_match_redisjson() {
    let mut pair = crate::recorded_pair(&STACK, &[]);
    both_protocols(&mut pair, &include_str!("json.txt").replace(" ;; ", "\n"), "");
    pair.finish();
}

fn pick<'a>(rng: &mut Rng, choices: &'a str) -> &'a str {
    let all = Vec::from_iter(choices.split(' '));
    all[rng.next_u64() as usize % all.len()]
}

fn value(rng: &mut Rng, depth: u32) -> String {
    let count = rng.next_u64() as usize % 4;
    match rng.next_u64() % if depth == 0 { 1 } else { 4 } {
        0 => pick(rng, r#"null true 0 1 -7 2.5 "x" "é\n" 1e21"#).to_owned(),
        1 => format!("[{}]", Vec::from_iter((0..count).map(|_| value(rng, depth - 1))).join(",")),
        _ => {
            let members = ["a", "b", "c"][..count].iter();
            let members = members.map(|name| format!("\"{name}\":{}", value(rng, depth - 1)));
            format!("{{{}}}", Vec::from_iter(members).join(","))
        }
    }
}

/// Each write starts from a new document, because a deletion reorders the reference's members.
#[test]
fn random_commands_match_redisjson() {
    let mut rng = Rng::new(seed());
    let _seed = PrintSeed(seed());
    let mut pair = crate::recorded_pair(&STACK, &[]);
    for _ in 0..1500 {
        pair.run(&["JSON.SET", "d", "$", &value(&mut rng, 3)], &[]);
        let mut path = pick(&mut rng, "$ $ $.a $.b .a").to_owned();
        for _ in 0..rng.next_u64() % 3 {
            path += pick(&mut rng, ".a .b .c .* [0] [-1] [1:] [*] [?(@.a==1)] [?(@>0)]");
        }
        let read = format!("{path}{}", pick(&mut rng, "..a ..* ..[0] .a"));
        pair.run(&[pick(&mut rng, "JSON.GET JSON.TYPE JSON.ARRLEN JSON.OBJKEYS"), "d", &read], &[]);
        let new = value(&mut rng, 1);
        let write = pick(
            &mut rng,
            "SET:v ARRAPPEND:v ARRINSERT:0:v ARRINDEX:v ARRPOP ARRTRIM:1:-1 CLEAR TOGGLE NUMINCRBY:2 \
             STRAPPEND:\"y\"",
        );
        let mut words = write.split(':').map(|word| if word == "v" { &new } else { word });
        let name = format!("JSON.{}", words.next().unwrap());
        pair.run(&Vec::from_iter([&*name, "d", &path].into_iter().chain(words)), &[]);
        pair.run(&["JSON.GET", "d"], &[]);
    }
    pair.finish();
}

/// No reference here has FPHA: the replies follow the documentation of Redis 8.8.
#[test]
fn arrays_of_floats_get_the_named_precision() {
    let server = ochre_testkit::Server::ochre(&[]);
    let mut client = server.client();
    assert_eq!(
        client.shown(r#"JSON.SET d $ '{"a":[[1,4e3],[2049.0],[3]],"x":2049.0}' FPHA FP16"#),
        "OK"
    );
    assert_eq!(
        client.line("JSON.GET d").bytes().unwrap(),
        br#"{"a":[[1.0,4000.0],[2048.0],[3]],"x":2049.0}"#
    );
    assert_eq!(client.shown("JSON.SET d $.a [1e5] XX FPHA FP16"), "(err) ERR value out of range");
    assert_eq!(client.shown("JSON.SET d $.a [0.1] FPHA FP32 XX"), "OK");
    assert_eq!(client.shown("JSON.GET d .a"), r#""[0.1]""#);
}

/// A replica of Redis Stack would refuse FPHA.
#[test]
fn rounded_arrays_are_logged_without_their_precision() {
    let server = ochre_testkit::Server::ochre(&["--appendonly", "yes", "--appendfsync", "always"]);
    let mut client = server.client();
    assert_eq!(client.shown("JSON.SET d $ [2049.0] FPHA FP16"), "OK");
    client.line("JSON.SET d $ [7.5] NX FPHA FP16");
    let path = server.dir().join("appendonlydir/appendonly.aof.1.incr.aof");
    let log = std::fs::read_to_string(path).unwrap();
    assert!(log.contains("[2048.0]") && !log.contains("FPHA") && !log.contains("[7.5]"), "{log}");
}

/// RedisJSON 2.8 accepts such text in some commands, so it may be in a log.
#[test]
fn text_behind_a_value_is_refused_except_in_a_replay() {
    let server = crate::support::debug_server(&["--appendonly", "yes"]);
    let mut client = server.client();
    assert_eq!(client.shown("JSON.SET j $ ' [true, 1] '"), "OK");

    for name in ["SET", "MSET", "MERGE", "ARRAPPEND", "ARRINDEX"] {
        for text in ["trueish", "nullx", "1x", "1 2", "[1]]", "{}{}"] {
            let reply = client.shown(&format!("JSON.{name} j $ '{text}'"));
            assert!(reply.contains("trailing characters"), "{name} {text}: {reply}");
        }
    }
    for line in ["JSON.NUMINCRBY j $[1] 1x", "JSON.GET j $[?(@==trueish)]"] {
        assert!(client.line(line).error().is_some(), "{line}");
    }

    client.line("DEBUG REPLICATE JSON.SET j $ trueish");
    assert_eq!(client.shown("DEBUG LOADAOF"), "OK");
    assert_eq!(client.shown("JSON.GET j"), r#""true""#);
}

#[test]
fn the_format_of_a_read_is_no_path() {
    let mut pair = crate::recorded_pair(&STACK, &[]);
    let script = r#"
        JSON.SET k $ '{"a":1}'
        JSON.GET k FORMAT STRING $.a
        JSON.GET k format other $.a
        JSON.GET k $.a FORMAT
        ~code JSON.GET none FORMAT STRINGS
        "#;
    both_protocols(&mut pair, script, "");
    pair.script(
        "JSON.GET k FORMAT EXPAND $.a ==> (err) ERR only FORMAT STRING is supported; JSON.RESP expands a value",
    );
    pair.finish();
}
