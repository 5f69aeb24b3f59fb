//! Vector sets over a socket, compared with Redis 8.8.
//!
//! The two servers build different graphs and sum floats in different orders. So links are compared
//! only for a set that one side has restored from the other, and scores within a tolerance.
//! Two servers may print a double with different 17th digits, which `~float` allows.

use std::collections::BTreeMap;

use ochre_base::rng::Rng;
use ochre_testkit::oracle::{Norm, Pair, Resp};
use ochre_testkit::{Client, Program, Value};

use crate::support::{strings_of, text_of};
use crate::{PrintSeed, both_protocols, check_pinned, redis_pair, seed};

const REFERENCE: Program = Program::Redis("redis88");
/// The options that shape a set. The vectors of the random tests have 12 numbers.
const SHAPES: [(&str, &str); 4] =
    [("", "NOQUANT"), ("", "Q8 M 4"), ("", "BIN"), ("REDUCE 7", "NOQUANT M 6")];

fn compare(script: &str) {
    let mut pair = redis_pair(&[]);
    both_protocols(&mut pair, script, "");
    pair.finish();
}

#[test]
fn basic_commands_give_the_expected_replies() {
    check_pinned(
        Resp::Two,
        r#"
        VADD v VALUES 2 3 0 east NOQUANT SETATTR '{"x":1}' ==> (int) 1
        VADD v VALUES 2 0 2 north NOQUANT ==> (int) 1
        VADD v VALUES 2 -1 0 west NOQUANT SETATTR '{"x":-1}' ==> (int) 1
        VADD v VALUES 2 -4 0 west NOQUANT ==> (int) 0
        TYPE v ==> vectorset
        VCARD v ==> (int) 3
        VDIM v ==> (int) 2
        VEMB v west ==> ["-4", "0"]
        VSIM v ELE east WITHSCORES ==> ["east", "1", "north", "0.5", "west", "0"]
        VSIM v VALUES 2 1 0 FILTER ".x < 0" ==> ["west"]
        VSIM v VALUES 2 1 0 EPSILON 0.5 TRUTH ==> ["east", "north"]
        VRANGE v (east + ==> ["north", "west"]
        VISMEMBER v north ==> (int) 1
        VSETATTR v north text ==> (int) 1
        VGETATTR v north ==> "text"
        COPY v copy ==> (int) 1
        VREM v north ==> (int) 1
        VREM v west ==> (int) 1
        VRANDMEMBER v -2 ==> ["east", "east"]
        VRANDMEMBER v -9223372036854775808 ==> (err) ERR value is out of range
        VLINKS v north ==> (nil)
        VREM v east ==> (int) 1
        EXISTS v ==> (int) 0
        VCARD copy ==> (int) 3
        VADD e VALUES 1 1 a SETATTR "" ==> (int) 1
        VGETATTR e a ==> (nil)
        VSETATTR e a '{"u":null}' ==> (int) 1
        VSIM e ELE a FILTER "(.u == null)" ==> ["a"]
        "#,
    );
}

#[test]
fn writes_and_their_errors_match_redis() {
    compare(
        r#"
        SET s x
        ~code VADD k VALUES 2
        VADD k VALUES 2 1 2
        VADD k VALUES 3 1 2
        VADD k VALUES 0 a b
        VADD k VALUES x a b
        VADD k VALUES 2 1 x a
        VADD k VALUES 2 nan 1 a
        VADD k VALUES 2 1e400 1 a
        VADD k VALUES 65537 1 2 a
        VADD k foo 2 1 2 a
        VADD k FP32 abc a
        VADD k FP32 "" a
        VADD k REDUCE 0 VALUES 2 1 2 a
        VADD k REDUCE 3 VALUES 2 1 2 a
        VADD k REDUCE 1 VALUES
        VADD k REDUCE 1 FP32
        VADD k REDUCE 1 FP32 abcd
        VADD k VALUES 2 1 2 a foo
        VADD k VALUES 2 1 2 a EF
        VADD k VALUES 2 1 2 a EF 0
        VADD k VALUES 2 1 2 a EF 1000001
        VADD k VALUES 2 1 2 a M 3
        VADD k VALUES 2 1 2 a M 4097
        VADD k VALUES 2 1 2 a SETATTR
        EXISTS k
        VADD s VALUES 2 1 2 a
        VADD s VALUES 2 1 2 a foo
        VADD big VALUES 2 1 2 a M 4096 EF 1000000 BIN NOQUANT Q8 CAS
        vadd k values 2 1 2 a m 8 setattr x setattr y
        VGETATTR k a
        VADD k VALUES 2 1 2 b
        VADD k VALUES 3 1 2 3 b NOQUANT
        VADD k VALUES 3 1 2 3 b M 8
        VADD k REDUCE 2 VALUES 3 1 2 3 b M 8
        VADD k REDUCE 1 VALUES 2 1 2 b M 8
        VADD k FP32 abcdefgh "" M 8 CAS
        VEMB k ""
        PEXPIRE k 1000000
        VADD k VALUES 2 1 4 a M 8
        PERSIST k
        VGETATTR k a
        VADD k VALUES 2 1 4 a M 8 SETATTR ""
        VGETATTR k a
        VADD r REDUCE 2 VALUES 4 1 2 3 4 a
        VADD r VALUES 4 1 2 3 4 b
        VADD r VALUES 2 1 2 b
        VADD r REDUCE 3 VALUES 4 1 2 3 4 b
        VADD r REDUCE 2 VALUES 3 1 2 3 b
        VDIM r
        VEMB r a RAW
        VSIM r VALUES 2 1 2
        VSIM r VALUES 3 1 2 3
        VSIM r VALUES 4 1 2 3 4
        VSETATTR k a "not JSON"
        VGETATTR k a
        VSETATTR k a ""
        VGETATTR k a
        VSETATTR k x y
        VSETATTR n x y
        VSETATTR s x y
        VREM n a
        VREM s a
        VREM r x
        VREM r a
        EXISTS r
        TYPE k
        OBJECT ENCODING k
        "#,
    );
}

#[test]
fn reads_and_their_errors_match_redis() {
    let mut script = String::from(
        r#"
        SET s x
        VADD k VALUES 2 1 0 a NOQUANT SETATTR '{"x":1}'
        VADD k VALUES 2 0 1 b NOQUANT
        VADD k VALUES 2 -1 0 c NOQUANT SETATTR '{"x":2}'
        ~size VINFO k
        ~kind VLINKS k a WITHSCORES
        ~kind VRANDMEMBER k
        ~unordered VRANDMEMBER k 5
        ~size VRANDMEMBER k 2
        ~size VRANDMEMBER k -7
        VINFO n
        VINFO s
        VLINKS n a
        VLINKS s a
        VRANDMEMBER n
        VRANDMEMBER n -1
        VRANDMEMBER s
        "#,
    );
    let commands = "VCARD $;VDIM $;VEMB $ a;VEMB $ x;VEMB $ a RAW RAW;VEMB $ a foo;VGETATTR $ a;\
        VGETATTR $ b;VGETATTR $ x;VISMEMBER $ a;VISMEMBER $ x;VLINKS $ x;VLINKS $ a foo;\
        VLINKS $ a WITHSCORES foo;VRANDMEMBER $ 0;VRANDMEMBER $ x;VRANDMEMBER $ 1 2";
    let ranges = "- +;- + 0;- + 2;- + -5;- + x;- + 1 2;+ -;- -;+ +;x +;+ x;[ +;- (;-a +;x x x;\
        (a [b;[a (b;[b [a;(a (a;[aa [z";
    let searches = "foo a;ELE x foo;VALUES 2;VALUES 1 1 foo;VALUES 2 1 x;FP32 abc;FP32 abcd;\
        FP32 AAAAAABB COUNT 1;VALUES 2 0 -3 WITHSCORES FILTER .x==2";
    let options = "WITHSCORES;WITHATTRIBS;WITHATTRIBS WITHSCORES;foo;COUNT;COUNT 0;COUNT x;COUNT 2;\
        COUNT 9223372036854775807;EF 0;EF 1;EF 1000000;EF 1000001;EPSILON 0;EPSILON x;EPSILON 0.49;\
        EPSILON 0.5;EPSILON inf;FILTER;FILTER 1;FILTER 0 WITHSCORES;FILTER 1 FILTER .x>1;\
        FILTER ( foo;FILTER-EF 0;FILTER-EF 1;FILTER 1 FILTER-EF 9;TRUTH COUNT 2;NOTHREAD";
    for key in ["k", "n", "s"] {
        for (start, ends) in [
            ("", commands),
            ("VRANGE $ ", ranges),
            ("VSIM $ ", searches),
            ("VSIM $ ELE a ", options),
        ] {
            script.extend(ends.split(';').map(|end| format!("{start}{end}\n").replace('$', key)));
        }
    }
    for form in ["NOQUANT", "Q8", "BIN"] {
        for numbers in ["1 -2 0.5", "0 0 0", "1e30 1 1", "1e-30 0 0", "0x10 +1 -0"] {
            script += &format!("DEL f\nVADD f VALUES 3 {numbers} a {form}\n");
            script += "VEMB f a\nVEMB f a RAW\nVSIM f VALUES 3 1 1 1\n";
        }
    }
    compare(&script);
}

#[test]
fn filter_expressions_match_redis() {
    const ATTRIBUTES: &str = r#"{"n":5,"z":0,"s":"abc","e":"","ns":"12","t":true,"f":false,"u":null,
        "l":[1,"a",2.5],"el":[],"o":{"a":"}"},"ll":[[1],2],"lo":[{"a":1},2],"a-b":3,"9":9,
        "esc":"a\nb\"c","uni":"\u0041","d":1,"d":2,"ln":[null],"E":1e+2,"bad":[1 2],"tc":[1,]}"#;
    const EXPRESSIONS: &str = r#"1;0;.n;.z;.s;.e;.t;.f;.u;.l;.el;.o;.ll;.lo;.x;!.x;1 or .x;.bad;.tc
        not .u;not .o;not .e;"0";"";[];null;true;.u == null;.z == null;.n != null;.u < 1;.t == 1
        .a-b == 3;.9 == 9;.n-1 == 4;.n -1 == 4;.n - -1 == 6;- 1 < 0;-.n < 0;+1;(1)-1 == 0;.E == 100
        1e2 == 100;1e-2 > 0;1.5.2 + 1;1. == 1;.5 < 1;-.5 < 0;0x10 == 16;1e999 > 1;2**3**2 == 512
        -2**2 == 4;2*3**2 == 18;2^3;7.5%2 == 1.5;-7%4 == -3;1/0 > 100;0/0;1%0;8/2/2 == 2;8-2-2 == 4
        not 0 == 2;not 0 + 1 == 2;not not 1;1 or 0 and 0;1 && 1;0 || 1;1 & 1;1 AND 1;1 = 1;1 <> 2
        3 > 2 > 1;0 == 1 < 0;1 <= 1;2 == 2 in [1];1 + 1 in [2];.s == 'abc';.s != "abd";.s < "abd"
        .s >= "x";.s == 0;.ns == 12;.ns == "12.0";"12a" == 12;" 12" == 12;"0x10" == 16;"inf" > 1
        "nan" == 0;.l == 0;[1] == [2];1 in .l;"1" in .l;"b" in .l;0 in .l;3 in .l;"b" in .s;"" in .s
        1 in "1";not (1 in .n);.n in [1, 5,];.n in [,5];.n in [1 5];.n in [.n];5 in [[5]]
        1 in [-] + 1
        -1 in [-1];0 in [null];null in .ln;0 in .ln;2 in .ll;2 in .lo;.n not in [1];'"' in .esc
        "\"" in .esc;"a\"" == 'a\"';.uni == "u0041";.d == 1;.o.a == 1;1 + . + 1;();(1;1) + 2;((1))
        1 1;1 +;1 1 +;1and 1;1 andnot 0;.n>4and.n<6;1!=!1;2**-1 == 0.5;"a;.n == foo bar;[1;1,2;;--1
        .n @ 1;1 + foo(1) + 1;1 and nulla + 1;1 !== 1;1 ||| 1;1 or_ 1;null -1;1 + not 0 == 2"#;
    const ODD_ATTRIBUTES: &str = r#"foo;[1];{;{"n":5;{"n":5 x;{"a":foo,"n":5}; { "n" : 5 } x
        {"a":[1,"]",{"n":1}],"n":5};{"n":05};{"n":+5};{"n":5x};{"\u006e":5};{'n':5};{"a":1 "n":5}
        {"a":,"n":5};{"a":-1e+5,"b":null,"n":"5"}"#;
    let cases = |text: &'static str| text.lines().flat_map(|line| line.trim().split(';'));

    let mut pair = redis_pair(&[]);
    pair.run(&["VADD", "k", "VALUES", "1", "1", "a", "SETATTR", ATTRIBUTES], &[]);
    for expression in cases(EXPRESSIONS) {
        pair.run(&["VSIM", "k", "ELE", "a", "FILTER", expression], &[]);
    }
    for attributes in cases(ODD_ATTRIBUTES) {
        pair.run(&["VSETATTR", "k", "a", attributes], &[]);
        pair.run(&["VSIM", "k", "ELE", "a", "FILTER", ".n == 5"], &[]);
    }
    pair.finish();
}

fn random_vector(rng: &mut Rng) -> String {
    let numbers = (0..12).map(|_| format!(" {:.4}", rng.unit_f64() * 8.0 - 4.0));
    format!("VALUES 12{}", numbers.collect::<String>())
}

/// A write to the set of one shape. Its key is the shape's index.
fn random_write(rng: &mut Rng, key: usize, names: u64) -> String {
    let (reduce, options) = SHAPES[key];
    let name = rng.below(names);
    let attributes = format!(r#"'{{"n":{}}}'"#, rng.below(10));
    let add = format!("VADD {key} {reduce} {} e{name} {options} EF 40", random_vector(rng));
    match rng.below(6) {
        0 => format!("VREM {key} e{name}"),
        1 => format!("VSETATTR {key} e{name} {attributes}"),
        2 => format!("{add} SETATTR {attributes}"),
        _ => add,
    }
}

/// The names and scores of a RESP2 reply to VSIM with WITHSCORES; none for an error.
fn scores(client: &mut Client, line: &str) -> Vec<(String, f64)> {
    let reply = client.line(line);
    let pairs = reply.items().unwrap_or_default().chunks(2);
    pairs.map(|pair| (text_of(&pair[0]), text_of(&pair[1]).parse().unwrap())).collect()
}

/// Asserts that an exact search gives equal scores at each rank, and for each name on both sides.
fn assert_same_scores(pair: &mut Pair, line: &str) {
    let line = format!("{line} TRUTH WITHSCORES");
    let (ours, theirs) = pair.client("a");
    let ours = scores(ours, &line);
    let theirs = scores(theirs, &line);
    let by_name = BTreeMap::from_iter(theirs.iter().cloned());
    let is_close = |a: f64, b: f64| (a - b).abs() < 1e-6;
    let agrees = ours.iter().zip(&theirs).all(|((name, score), (_, ranked))| {
        is_close(*score, *ranked) && by_name.get(name).is_none_or(|named| is_close(*score, *named))
    });
    assert!(agrees && ours.len() == theirs.len(), "{line}\n{ours:?}\n{theirs:?}");
}

/// The fields of VINFO without those that `ignored` names.
fn info(client: &mut Client, key: usize, ignored: &[&str]) -> Vec<Vec<Value>> {
    let reply = client.line(&format!("VINFO {key}"));
    let fields = reply.items().unwrap_or_default().chunks(2);
    fields.filter(|field| !ignored.contains(&&*text_of(&field[0]))).map(<[_]>::to_vec).collect()
}

#[test]
fn random_commands_match_redis() {
    let mut pair = redis_pair(&[]);
    let seed = PrintSeed(seed());
    let mut rng = Rng::new(seed.0);
    for _ in 0..4000 {
        let key = rng.below(4) as usize;
        let name = rng.below(60);
        let other = rng.below(60);
        match rng.below(12) {
            0 => pair.script(&format!("~float VEMB {key} e{name}\n~float VEMB {key} e{name} RAW")),
            1 => pair.script(&format!("VGETATTR {key} e{name}\nVISMEMBER {key} e{other}")),
            2 => pair.script(&format!("VRANGE {key} (e{name} [e{other} 9\nVCARD {key}")),
            3 => assert_same_scores(&mut pair, &format!("VSIM {key} ELE e{name} COUNT 99")),
            4 => {
                let query = random_vector(&mut rng);
                assert_same_scores(&mut pair, &format!("VSIM {key} {query} FILTER .n%3==1"));
            }
            5 => {
                let (ours, theirs) = pair.client("a");
                let ignored = ["vset-uid", "max-level"];
                assert_eq!(info(ours, key, &ignored), info(theirs, key, &ignored));
            }
            _ => pair.script(&random_write(&mut rng, key, 60)),
        }
    }
    pair.finish();
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn dump_and_restore_carry_the_graph_both_ways() {
    let mut pair = Pair::start(&REFERENCE, &[]);
    let seed = PrintSeed(seed());
    let mut rng = Rng::new(seed.0);
    for key in 0..SHAPES.len() {
        // Each round goes on with the graph that the other side has built.
        for is_from_ours in [true, false, true] {
            for _ in 0..400 {
                pair.script(&random_write(&mut rng, key, 300));
            }
            let (ours, theirs) = pair.client("a");
            let (from, to) = if is_from_ours { (ours, theirs) } else { (theirs, ours) };
            let payload = from.line(&format!("DUMP {key}"));
            let name = key.to_string();
            let restore = [b"RESTORE", name.as_bytes(), b"0", payload.bytes().unwrap(), b"REPLACE"];
            assert_eq!(text_of(&to.cmd(&restore)), "OK");
            // Redis forgets the id of its newest element once that is removed.
            let ignored = ["vset-uid", "hnsw-max-node-uid"];
            assert_eq!(info(from, key, &ignored), info(to, key, &ignored));

            let names = strings_of(&to.line(&format!("VRANGE {key} - +")));
            for name in &names {
                pair.script(&format!("~float VEMB {key} {name} RAW\nVGETATTR {key} {name}"));
                // Redis reorders the links of a level when it loads them.
                pair.run(&["VLINKS", &key.to_string(), name], &[Norm::Deep]);
            }
            let all = ["VSIM", &key.to_string(), "ELE", &names[0], "COUNT", "300", "NOTHREAD"];
            pair.run(&all, &[Norm::Unordered]);
            assert_same_scores(&mut pair, &format!("VSIM {key} {}", random_vector(&mut rng)));
        }
    }
    pair.finish();
}
