//! Arrays over a socket: the AR* commands, compared with Redis 8.8.

use ochre_base::rng::Rng;
use ochre_testkit::oracle::{Pair, Resp};
use ochre_testkit::{Client, Program, Server, Value};

use crate::{PrintSeed, both_protocols, check_pinned, redis_pair, seed};

const REDIS: Program = Program::Redis("redis88");

/// The highest index.
const LAST: &str = "18446744073709551614";

/// Runs `test` on Ochre and Redis 8.8 or its transcript.
fn with_redis(test: impl FnOnce(&mut Pair)) {
    let mut pair = redis_pair(&[]);
    test(&mut pair);
    pair.finish();
}

/// Compares a script in both protocols. ` ; ` separates commands, `$LAST` is the highest index and
/// `$END` the number after it.
fn compare(script: &str) {
    let script = script.replace(" ; ", "\n").replace("$LAST", LAST);
    with_redis(|pair| both_protocols(pair, &script.replace("$END", &u64::MAX.to_string()), ""));
}

#[test]
fn basic_commands_give_the_expected_replies() {
    check_pinned(
        Resp::Two,
        r#"
        ARSET a 0 x y z ==> (int) 3
        ARMSET a 2 0.1 1000000 0.2 ==> (int) 1
        TYPE a ==> array
        OBJECT ENCODING a ==> "sliced-array"
        ARGET a 1 ==> "y"
        ARMGET a 0 3 ==> ["x", (nil)]
        ARGETRANGE a 3 1 ==> [(nil), "0.1", "y"]
        ARLEN a ==> (int) 1000001
        ARCOUNT a ==> (int) 4
        ARSCAN a 2 18446744073709551614 ==> [[(int) 2, "0.1"], [(int) 1000000, "0.2"]]
        AROP a 0 1000000 SUM ==> "0.3"
        ARGREP a + - RE ^[XY]$ NOCASE ==> [(int) 1, (int) 0]
        ARGREP a - + RE (a{255}){255} ==> (err) ERR invalid regular expression: Out of memory
        ARGET a -1 ==> (err) ERR invalid array index
        ARINFO a ==> ["count", (int) 4, "len", (int) 1000001, "next-insert-index", (int) 0, "slices", (int) 1, "directory-size", (int) 1, "super-dir-entries", (int) 1, "slice-size", (int) 256]
        ARSEEK a 7 ==> (int) 1
        ARINSERT a p q ==> (int) 8
        ARNEXT a ==> (int) 9
        ARDEL a 0 5 ==> (int) 1
        ARDELRANGE a 1000000 0 ==> (int) 5
        EXISTS a ==> (int) 0
        ARRING r 3 a b c d ==> (int) 0
        ARLASTITEMS r 9 ==> ["b", "c", "d"]
        ARRING r 5 e ==> (int) 3
        ARGETRANGE r 0 3 ==> ["b", "c", "d", "e"]
        LPUSH r x ==> (err) WRONGTYPE Operation against a key holding the wrong kind of value
        "#,
    );
}

/// The order of the ACL categories differs.
#[test]
fn command_info_matches_redis() {
    compare(
        "~deep COMMAND INFO arcount ardel ardelrange arget argetrange argrep arinfo
        ~deep COMMAND INFO arinsert arlastitems arlen armget armset
        ~deep COMMAND INFO arnext arop arring arscan arseek arset
        ~unordered ACL CAT array",
    );
}

#[test]
fn access_by_index_matches_redis() {
    compare(
        r#"
        SET s x ; ARSET a 0 a b c ; ARSET a 2 c d ; ARSET a 4 "" -0 007 -5 9223372036854775808
        ARGET a -1 ; ARGET a +1 ; ARGET a 01 ; ARGET a " 1" ; ARGET a "1 " ; ARGET a ""
        ARSET b $END x ; ARSET b $LAST x y ; EXISTS b ; ARSET b $LAST x ; ARLEN b ; ARCOUNT b
        ARSCAN b 0 $LAST ; ARSCAN b 0 $END ; ARGET b $LAST ; ARGET b 18446744073709551616
        ARSET s x x ; ARSET s $LAST x y ; ARSET s 0 x ; ARGET s x ; ARGET no x ; ARGET no 1
        ARMGET no 1 x ; ARMGET s x ; ARMGET no 1 2 ; ARMGET a 1 99 1
        ARMSET a 1 a 2 ; ARMSET s x y ; ARMSET s 1 y ; ARMSET a 19 x 19 y ; ARMSET a 0 new x y
        ARGETRANGE a 0 20 ; ARGETRANGE a 20 0 ; ARGETRANGE no 0 2 ; ARGETRANGE b $LAST $LAST
        ARGETRANGE no 0 1000000 ; ARGETRANGE a $LAST 0 ; ARGETRANGE s 0 1000000 ; ARGETRANGE s x 1
        ARSCAN a 0 5 ; ARSCAN a 5 0 LIMIT 2 ; ARSCAN s 0 5 LIMIT 0 ; ARSCAN a 0 5 LIMIT -1
        ARSCAN a 0 5 LIMIT x ; ARSCAN a 0 5 LIMIT ; ARSCAN a 0 5 foo 1 ; ARSCAN a x 5 foo
        ARSCAN a 0 5 LIMIT 1 LIMIT 2 ; ARSCAN no 0 5 ; ARSCAN s 0 5 ; ARSCAN a - +
        ~size ARINFO a ; ~size ARINFO a FULL ; ARINFO a FULL FULL ; ARINFO no
        ARINFO s x ; ARINFO s ; ARGET a 1.0
        ARLEN no ; ARCOUNT no ; ARLEN s ; ARCOUNT s ; TYPE a ; OBJECT ENCODING a ; GET a
        ARDEL s x ; ARDEL s 1 ; ARDEL no 1 ; ARDEL a 19 19 ; ARDEL a 0 x ; ARLEN a
        ARDELRANGE a 1 2 3 ; ARDELRANGE s x y ; ARDELRANGE no 0 1 ; ARDELRANGE a 0 $END
        COPY a c ; ARDELRANGE a 3 1 2 4 ; ARSCAN a 0 99 ; ARSCAN c 0 99
        ~unordered SCAN 0 COUNT 1000 TYPE string ; ARDELRANGE a 0 $LAST ; EXISTS a
        ARSET l 0 a <x*100000> c ; ARSET l 1 <y*9000> ; ARGETRANGE l 0 2
        "#,
    );
}

#[test]
fn cursors_and_rings_match_redis() {
    compare(
        "
        SET s x ; ARNEXT no ; ARNEXT s ; ARSEEK no 1 ; ARSEEK s x ; ARSEEK s 1 ; ARINSERT s x
        ARSET a 0 a b c ; ARNEXT a ; ARINSERT a x ; ARSEEK a 10 ; ARINSERT a x y ; ARNEXT a
        ARSEEK a $END ; ARNEXT a ; ARINSERT a x ; ARLASTITEMS a 3 ; ARSEEK a -1
        ARSEEK a $LAST ; ARNEXT a ; ARINSERT a x y ; ARINSERT a x ; ARNEXT a ; ARLASTITEMS a 2
        ARRING a 3 q ; ARSCAN a 0 $LAST ; ARSEEK a $END ; ARRING a 7 r ; ARSCAN a 0 $LAST
        ARRING r 0 a ; ARRING r -1 a ; ARRING s x a ; ARRING s 1 a ; ARRING r 9223372036854775808 a
        ARRING r 3 a b c d ; ARNEXT r ; ARLASTITEMS r 2 ; ARLASTITEMS r 99999999999 REV
        ARLASTITEMS s 0 x ; ARLASTITEMS r -1 ; ARLASTITEMS r x ; ARLASTITEMS s 1 x ; ARLASTITEMS s 1
        ARLASTITEMS r 1 REV REV ; ARLASTITEMS no 1
        EXPIRE r 1000 ; ARRING r 9223372036854775807 e ; ARSCAN r 0 9 ; ARRING r 2 f ; ARSCAN r 0 9
        PERSIST r ; COPY r c ; ARNEXT c ; ARDEL r 0 1 ; ARNEXT r
        ARMSET h 0 a 2 b 5 c 6 d ; ARLASTITEMS h 4 ; ARSEEK h 3 ; ARLASTITEMS h 4 ; ARSEEK h 100
        ARLASTITEMS h 4 ; ARSEEK h 0 ; ARRING h 4 x ; ARSCAN h 0 9
        ",
    );
}

#[test]
fn aggregates_match_redis() {
    let mut script = String::from(
        "SET s x ; ARSET a 0 a 1 1 01 ; AROP a 0 9 MATCH 1 ; AROP a 0 9 MATCH ; AROP a 0 9 MATCH a b
        AROP a 0 9 SUM x ; AROP s 0 9 foo x ; AROP a x 9 foo ; AROP s 0 9 SUM ; AROP no 0 9 MATCH a
        AROP no 0 9 SUM ; AROP no 0 9 MIN ; AROP no 0 9 XOR ; AROP no 0 9 USED\n",
    );
    let lists = "x,1.5 -1.5 7,1e3 +1 01,' 1' '1 ' '' nan,0x10 .5 5.,inf 1,inf -Infinity,\
        1e400,1e-400,1e5000,1e4932 1e4932,-0,0 -0.0,0.1 0.2,1e20 1 -1e20,1e18 1 -1e18,\
        9223372036854775807 1,\
        9223372036854775807.5,-9223372036854775808.5,-9223372036854775809,9007199254740993.5,\
        0.6747959492461439,0.674795949246144,0.<1*300>,0.<1*6000>,2.98023223876953125e-8";
    for list in lists.split(',') {
        script += &format!("DEL n ; ARSET n 0 {list}\n");
        for operation in ["SUM", "MIN", "MAX", "AND", "OR", "XOR", "USED"] {
            script += &format!("AROP n 0 $LAST {operation} ; AROP n 9 0 {operation}\n");
        }
    }
    compare(&script);
}

#[test]
fn searches_match_redis() {
    let mut script = String::from(
        r#"
        SET s x ; ARSET t 0 abc ABC "a\nb" a.c "" 123 é É "\xff" "a\x00b" "a b" a{ a\ d a] - aa
        ARGREP t + - GLOB * WITHVALUES ; ARGREP t - - GLOB * ; ARGREP t + + GLOB *
        ARGREP t x + foo x ; ARGREP t 0 $END GLOB * ; ARGREP t - + NOCASE AND ; ARGREP t - + foo x
        ARGREP t - + EXACT a EXACT ; ARGREP t - + EXACT a LIMIT ; ARGREP t - + EXACT a LIMIT 0
        ARGREP t - + EXACT a LIMIT x ; ARGREP t - + GLOB * LIMIT 1 LIMIT 2 ; ARGREP no - + RE a
        ARGREP t - + MATCH a MATCH c ; ARGREP t - + MATCH a MATCH c OR AND ; ARGREP s - + RE a
        ARGREP s - + RE ( ; ARGREP t - + RE ( foo ; ARGREP t - + RE "" ; ARGREP t - + RE "\xff"
        ARGREP t - + RE <a*2048> ; ARGREP t - + RE <a*2049> foo
        ARGREP t - + MATCH "" ; ARGREP t - + EXACT "" ; ARGREP t 99 + GLOB *
        "#,
    );
    for count in [250, 251] {
        script += &format!("ARGREP t - +{}\n", " EXACT d".repeat(count));
    }
    let expressions = r"a.b ^b b$ ^..$ \d+ \w\s\w \bb \<b a\> \W (a)\1 (?i)abc a{ a{1 a{,2} a{2}
        a{2,1} a{x} a{255} a+? a| () [ [] []a] [^]a] [z-a] [[:upper:]] [[:foo:]] [\d] a[\] [a\]]
        [[.a.]] \ \q \x61 \xff é [é] \Qa.c\E \n \. (?:a)b (?=a) (?P<n>a) ^$ [a&&b] [[a] [a-] [--a]
        \A \z \e ^[^a] [a-c]+$";
    let others =
        ["EXACT abc", "EXACT 123", "EXACT é", "MATCH B", "MATCH 2", "GLOB [A-B]*", "GLOB 1?3"];
    let regexes = expressions.split_whitespace().map(|expression| format!("RE {expression}"));
    for predicate in regexes.chain(others.map(String::from)) {
        script += &format!("ARGREP t - + {predicate} ; ARGREP t - + {predicate} NOCASE\n");
    }
    compare(&script);
}

#[test]
fn events_match_redis() {
    let mut script = String::from("CONFIG SET notify-keyspace-events Egan ; b: PSUBSCRIBE *\n");
    for (commands, events) in [
        ("ARSET a 0 x", 2),
        ("ARMSET a 1 y 2 z", 1),
        ("ARDEL a 7 ; ARDELRANGE a 5 9 ; ARSEEK no 1 ; ARDEL a 1 2", 1),
        ("ARSEEK a 0 ; ARINSERT a q r ; ARRING a 1 z", 3),
        ("ARDEL a 0", 2),
        ("ARRING a 2 x y z ; ARDELRANGE a 9 0", 4),
        ("PUBLISH end x", 1),
    ] {
        script += &format!("{commands}\n{}", "b<\n".repeat(events));
    }
    compare(&(script + "@close b"));
}

fn random_index(rng: &mut Rng, width: u64) -> String {
    match rng.below(40) {
        0 => u64::MAX - rng.below(4),
        1 => rng.next_u64(),
        _ => rng.below(width),
    }
    .to_string()
}

fn random_value(rng: &mut Rng) -> String {
    match rng.below(12) {
        0..3 => (rng.next_u64() as i64 >> rng.below(64)).to_string(),
        3..6 => format!("{:.*}", rng.below(5) as usize, rng.unit_f64() * 200.0 - 50.0),
        6 => format!("{}e{}", rng.unit_f64(), rng.below(60) as i64 - 30),
        7 => "ab".repeat(1 << rng.below(13)),
        _ => (0..rng.below(9)).map(|_| char::from(b"abAB"[rng.below(4) as usize])).collect(),
    }
}

/// A random command. In its form, `i` is an index, `n` a count, `v` a value and `V` many values.
fn random_command(rng: &mut Rng) -> Vec<String> {
    const FORMS: &str = "ARSET i V,ARSET i v,ARMSET i v i v i v,ARINSERT V,ARRING n V,ARRING n v,\
        ARSEEK i,ARDEL i i,ARDELRANGE i i,ARGET i,ARMGET i i,ARGETRANGE n n,ARSCAN i i LIMIT n,\
        ARLASTITEMS n,ARLASTITEMS n REV,ARLEN,ARCOUNT,ARNEXT,AROP i i SUM,AROP i i MIN,\
        AROP i i MAX,AROP i i XOR,AROP i i USED,AROP i i MATCH v,ARGREP i + MATCH bA NOCASE,\
        ARGREP i i RE ^-?[0-9]+$ GLOB A*b LIMIT n WITHVALUES";
    let forms = Vec::from_iter(FORMS.split(','));
    let width = [8, 40, 900][rng.below(3) as usize];
    let mut command = Vec::new();
    for word in forms[rng.below(forms.len() as u64) as usize].split(' ') {
        match word {
            "i" => command.push(random_index(rng, width)),
            "n" => command.push(rng.below(width).to_string()),
            "v" => command.push(random_value(rng)),
            "V" => command.extend((0..=rng.below(width / 3)).map(|_| random_value(rng))),
            _ => command.push(word.to_owned()),
        }
    }
    command.insert(1, format!("k{width}"));
    command
}

#[test]
fn random_commands_match_redis() {
    let seed = PrintSeed(seed());
    let mut rng = Rng::new(seed.0);
    with_redis(|pair| {
        for resp in [Resp::Two, Resp::Three] {
            pair.restart(resp, "random");
            for _ in 0..3000 {
                let mut command = random_command(&mut rng);
                // Redis 8.8 returns no more indexes than there are elements.
                if command[0] == "ARLASTITEMS" {
                    let count = pair.client("a").0.integer(&format!("ARCOUNT {}", command[1]));
                    command[2] = count.min(command[2].parse().unwrap()).to_string();
                }
                pair.run(&command, &[]);
            }
        }
    });
}

/// Fills the key `a` with every form of value that Redis saves, and moves its cursor.
fn fill(client: &mut Client, rng: &mut Rng) {
    let mut command = Vec::from(["ARSET", "a", "5"].map(String::from));
    let special =
        "0.0 -0.0 1.0 0.6747959492461439 9223372036854776000.0 1e+21 -9223372036854775808";
    command.extend(special.split(' ').map(String::from));
    command.extend((0..1000).map(|_| random_value(rng)));
    for _ in 0..10_000 {
        // Redis saves a double only if its lowest two bits are zero.
        let x = (rng.unit_f64() - 0.5) * 10f64.powi(rng.below(10) as i32 - 3);
        let x = f64::from_bits(x.to_bits() & !3);
        command.extend([format!("{x:?}"), format!("{x:.17}")]);
    }
    client.cmd(&command);
    client.line(&format!("ARSET a {LAST} last"));
    client.line("ARSEEK a 77");
}

fn content(client: &mut Client) -> [Value; 2] {
    assert!(client.integer("ARCOUNT a") > 20_000);
    [client.line(&format!("ARSCAN a 0 {LAST}")), client.line("ARNEXT a")]
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn dumps_and_files_move_in_both_directions() {
    let seed = PrintSeed(seed());
    let mut rng = Rng::new(seed.0);
    let options = ["--enable-debug-command", "yes"];
    let ours = Server::ochre(&options);
    let theirs = Server::start(&REDIS, &options);
    for (source, target) in [(&ours, &theirs), (&theirs, &ours)] {
        let mut from = source.client();
        let mut to = target.client();
        from.line("FLUSHALL");
        fill(&mut from, &mut rng);
        let expected = content(&mut from);

        let Value::Bulk(payload) = from.line("DUMP a") else { panic!("no payload") };
        to.cmd(&[&b"RESTORE"[..], b"a", b"0", &payload, b"REPLACE"]);
        assert!(content(&mut to) == expected, "payload of {}", source.name());

        to.line("FLUSHALL");
        assert_eq!(from.shown("SAVE"), "OK");
        std::fs::copy(source.dir().join("dump.rdb"), target.dir().join("dump.rdb")).unwrap();
        assert_eq!(to.shown("DEBUG RELOAD NOSAVE"), "OK");
        assert!(content(&mut to) == expected, "file of {}", source.name());
    }
}

#[test]
fn the_last_items_include_those_before_a_gap() {
    crate::check_pinned(
        Resp::Two,
        r#"
        ARINSERT a p q r s ==> (int) 3
        ARDEL a 1 2 ==> (int) 2
        ARLASTITEMS a 3 ==> [(nil), (nil), "s"]
        ARLASTITEMS a 9 ==> ["p", (nil), (nil), "s"]
        ARSEEK a 1 ==> (int) 1
        ARLASTITEMS a 9 REV ==> ["p", "s", (nil), (nil)]
        ARSEEK a 5 ==> (int) 1
        ARLASTITEMS a 9 ==> ["p", (nil), (nil), "s", (nil)]
        ARSET a 99999999999 t ==> (int) 1
        ARLASTITEMS a 99999999999 ==> (err) ERR range exceeds maximum of 1000000 items
        "#,
    );
}
