//! Tests of unions, intersections and differences of sorted sets.

use super::*;
use crate::testing::Bench;
use ochre_resp::Protocol;

fn bench() -> Bench {
    let mut bench = Bench::new();
    bench.run("ZADD a 1 x 2 y 3 z");
    bench.run("ZADD b 10 y 20 z 30 w");
    bench
}

#[test]
fn zunion_weights_and_aggregates_scores() {
    for entries in [128, 0] {
        let mut bench = Bench::new();
        bench.limits.zset_max_listpack_entries = entries;
        bench.run("ZADD a 1 x 2 y 3 z");
        bench.run("ZADD b 10 y 20 z 30 w");
        assert_eq!(bench.run("ZUNION 2 a b"), "*4|$1|x|$1|y|$1|z|$1|w|");
        for (options, scores) in [
            ("", ["x1", "y12", "z23", "w30"]),
            ("AGGREGATE MIN", ["x1", "y2", "z3", "w30"]),
            ("AGGREGATE max", ["x1", "y10", "z20", "w30"]),
            ("WEIGHTS 100 1", ["w30", "x100", "y210", "z320"]),
            ("AGGREGATE COUNT", ["w1", "x1", "y2", "z2"]),
            ("WEIGHTS 2 -5 AGGREGATE count", ["w-5", "y-3", "z-3", "x2"]),
        ] {
            let reply = bench.run(&format!("ZUNION 2 a b {options} WITHSCORES"));
            let parts: Vec<&str> = reply.split('|').skip(2).step_by(2).collect();
            let pairs: Vec<String> = parts.chunks(2).map(|pair| pair.concat()).collect();
            assert_eq!(pairs, scores, "{options}");
        }
        bench.protocol = Protocol::Resp3;
        assert_eq!(bench.run("ZUNION 2 a none WITHSCORES"), bench.run("ZUNION 1 a WITHSCORES"));
        assert_eq!(
            bench.run("ZUNION 1 b WEIGHTS 0.5 WITHSCORES"),
            "*3|*2|$1|y|,5|*2|$1|z|,10|*2|$1|w|,15|"
        );
        assert_eq!(bench.run("ZUNION 2 none none"), "*0|");
    }
}

#[test]
fn zinter_keeps_common_members_and_zdiff_removes_them() {
    let mut bench = bench();
    assert_eq!(bench.run("ZINTER 2 a b WITHSCORES"), "*4|$1|y|$2|12|$1|z|$2|23|");
    assert_eq!(
        bench.run("ZINTER 2 a a WITHSCORES WEIGHTS 1 -2"),
        "*6|$1|z|$2|-3|$1|y|$2|-2|$1|x|$2|-1|"
    );
    assert_eq!(bench.run("ZINTER 2 a none"), "*0|");
    assert_eq!(bench.run("ZDIFF 2 a b WITHSCORES"), "*2|$1|x|$1|1|");
    assert_eq!(bench.run("ZDIFF 2 b a"), "*1|$1|w|");
    assert_eq!(bench.run("ZDIFF 2 none a"), "*0|");
    assert_eq!(bench.run("ZDIFF 1 a"), "*3|$1|x|$1|y|$1|z|");
    assert_eq!(bench.run("ZINTERCARD 2 a b"), ":2|");
    assert_eq!(bench.run("ZINTERCARD 2 a b LIMIT 1"), ":1|");
    assert_eq!(bench.run("ZINTERCARD 2 a b LIMIT 0"), ":2|");
    assert_eq!(bench.run("ZINTERCARD 2 a none"), ":0|");
}

#[test]
fn minus_zero_keeps_its_sign_in_a_union_with_a_long_member() {
    let mut bench = Bench::new();
    let long = "L".repeat(70);
    bench.run("ZADD a 0 e");
    bench.run(&format!("ZADD b 0 e -1 {long}"));
    bench.run("ZUNIONSTORE d 2 a b WEIGHTS -1 -1");
    assert_eq!(bench.run("ZSCORE d e"), "$2|-0|");

    bench.run(&format!("ZADD a 0 z{long}"));
    bench.run("ZUNIONSTORE d 1 a WEIGHTS -0 AGGREGATE COUNT");
    assert!(bench.log_text().contains(&format!("ZADD d -0 z{long} -0 e")));
}

#[test]
fn results_are_stored_in_the_destination() {
    let mut bench = bench();
    assert_eq!(bench.run("ZUNIONSTORE d 2 a b"), ":4|");
    assert_eq!(bench.run("OBJECT ENCODING d"), "$8|listpack|");
    assert_eq!(bench.run("ZINTERSTORE a 2 a b AGGREGATE MAX"), ":2|");
    assert_eq!(bench.run("ZRANGE a 0 -1 WITHSCORES"), "*4|$1|y|$2|10|$1|z|$2|20|");
    assert_eq!(bench.run("ZDIFFSTORE d 2 a b"), ":0|");
    assert_eq!(bench.run("EXISTS d"), ":0|");
    assert_eq!(bench.run("ZDIFFSTORE d 2 a b"), ":0|");
    bench.run("SET s v");
    assert_eq!(bench.run("ZDIFFSTORE s 2 b a"), ":1|");
    assert_eq!(
        bench.log_text(),
        "SELECT 0; ZADD a 1 x 2 y 3 z; ZADD b 10 y 20 z 30 w; ZUNIONSTORE d 2 a b; \
             ZINTERSTORE a 2 a b AGGREGATE MAX; ZDIFFSTORE d 2 a b; SET s v; ZDIFFSTORE s 2 b a"
    );
}

#[test]
fn undefined_arithmetic_on_infinities_gives_zero() {
    let mut bench = Bench::new();
    bench.run("ZADD p inf x");
    bench.run("ZADD n -inf x");
    assert_eq!(bench.run("ZUNION 2 p n WITHSCORES"), "*2|$1|x|$1|0|");
    assert_eq!(bench.run("ZINTER 2 p p WEIGHTS 0 1 WITHSCORES"), "*2|$1|x|$3|inf|");
    assert_eq!(bench.run("ZUNION 2 p n WEIGHTS 1 -1 WITHSCORES"), "*2|$1|x|$3|inf|");
    let counted = "ZINTER 2 p n WEIGHTS inf -inf AGGREGATE COUNT WITHSCORES";
    assert_eq!(bench.run(counted), "*2|$1|x|$1|0|");
}

#[test]
fn errors_have_the_same_precedence_as_in_redis() {
    let mut bench = bench();
    bench.run("SET s v");
    for (line, error) in [
        ("ZUNION 0 a", "at least 1 input key is needed for 'zunion' command"),
        ("ZINTERSTORE d -1 a", "at least 1 input key is needed for 'zinterstore' command"),
        ("ZINTERCARD 0 a", "at least 1 input key is needed for 'zintercard' command"),
        ("ZUNION x a", "value is not an integer or out of range"),
        ("ZUNION 2 a", "syntax error"),
        ("ZUNION 9223372036854775807 a", "syntax error"),
        ("ZUNION 1 a WEIGHTS", "syntax error"),
        ("ZUNION 1 a WEIGHTS x", "weight value is not a float"),
        ("ZUNION 1 a WEIGHTS 1 2", "syntax error"),
        ("ZUNION 1 a AGGREGATE", "syntax error"),
        ("ZUNION 1 a AGGREGATE foo", "syntax error"),
        ("ZUNIONSTORE d 1 a WITHSCORES", "syntax error"),
        ("ZDIFF 1 a WEIGHTS 1", "syntax error"),
        ("ZINTERCARD 1 a WITHSCORES", "syntax error"),
        ("ZINTERCARD 1 a LIMIT -1", "LIMIT can't be negative"),
        ("ZINTERCARD 1 a LIMIT x", "LIMIT can't be negative"),
    ] {
        assert_eq!(bench.run(line), format!("-ERR {error}|"), "{line}");
    }
    for line in ["ZUNION 1 s foo", "ZUNIONSTORE d 2 a s", "ZINTER 2 none s", "ZDIFF 2 a s"] {
        assert!(bench.run(line).starts_with("-WRONGTYPE"), "{line}");
    }
}

/// Plain sets are valid inputs, and both difference algorithms give the same result.
#[test]
fn members_of_plain_sets_have_score_one() {
    use ochre_types::limits::Limits;
    use ochre_types::set::Set;

    let limits = Limits::default();
    let set = |members: &[&str]| {
        let mut set = Set::for_first(&limits, members[0].as_bytes(), members.len());
        for member in members {
            set.add(&limits, member.as_bytes());
        }
        set
    };
    let ints = set(&["7", "-12", "300"]);
    let words = set(&["x", "7", "w"]);
    let scored = Zset::from_unsorted(
        [("x", 2.0), ("7", 5.0), ("q", -1.0)]
            .map(|(member, score)| Entry { member: member.as_bytes(), score }),
        &limits,
    );
    let source = |members, len| Source { members, len, weight: 1.0, is_counted: false };
    let sources = [
        source(Members::Set(ints.view()), 3),
        source(Members::Set(words.view()), 3),
        source(Members::Zset(scored.view()), 3),
    ];
    let shown = |operation, sources: &[Source<'_>]| -> Vec<String> {
        let texts = int_texts(sources, operation).unwrap();
        combine(sources, &texts, operation, Aggregate::Sum)
            .unwrap()
            .iter()
            .map(|e| format!("{}={}", String::from_utf8_lossy(e.member), e.score))
            .collect()
    };
    let all = ["q=-1", "-12=1", "300=1", "w=1", "x=3", "7=7"];
    assert_eq!(shown(Operation::Union, &sources), all);
    assert_eq!(shown(Operation::Inter, &sources), ["7=7"]);
    assert_eq!(shown(Operation::Diff, &sources), ["-12=1", "300=1"]);
    // With many small inputs, the first is sorted and the others' members are removed from it.
    let mut many = vec![sources[0]];
    many.extend([source(Members::Absent, 0); 20]);
    many.push(sources[1]);
    assert_eq!(shown(Operation::Diff, &many), ["-12=1", "300=1"]);
}
