//! Search over a socket, compared with RediSearch 2.10.

use ochre_base::rng::Rng;
use ochre_testkit::oracle::{Norm, Pair, Resp};
use ochre_testkit::{Folder, Server};

use super::STACK;
use crate::{PrintSeed, both_protocols, check_pinned, seed};

const DOCUMENTS: &str = r#"
    FT.CREATE i PREFIX 1 d: SCORE_FIELD sc PAYLOAD_FIELD pl SCHEMA t TEXT WEIGHT 2 SORTABLE b AS body TEXT PHONETIC dm:en g TAG SORTABLE n NUMERIC SORTABLE m NUMERIC INDEXMISSING l GEO
    HSET d:1 t "Hello running World" b "the quick brown fox runs" g "A b, c" n 1.5 m 3 l 1,1 pl pay
    HSET d:2 t "hello there" b "quick quick dogs" g c n 20 sc 0.5
    HSET d:3 b "lonely fox" x y
    HSET d:4 n abc
    FT.CREATE j ON JSON PREFIX 1 j: SCHEMA $.t AS t TEXT $.g AS g TAG $.n[*] AS n NUMERIC $.v AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2
    JSON.SET j:1 $ '{"t":["red car","blue"],"g":["x,y","Z"],"n":[1,2.5],"v":[1,2]}'
    JSON.SET j:2 $ '{"t":"red","g":true,"n":[7],"v":[0,0.5]}'
"#;

/// Queries whose replies equal the reference's.
const QUERIES: &str = r#"
    FT.SEARCH i hello WITHSCORES WITHPAYLOADS WITHSORTKEYS
    FT.SEARCH i "run quick" WITHSCORES EXPLAINSCORE NOCONTENT
    FT.SEARCH i hel* WITHSCORES NOCONTENT SCORER TFIDF.DOCNORM
    FT.SEARCH i "hello @g:{c} @n:[0 100] -dogs" WITHSCORES NOCONTENT
    FT.SEARCH i "hello fox" WITHSCORES NOCONTENT SCORER DISMAX
    FT.SEARCH i * SORTBY t WITHSORTKEYS RETURN 5 t n AS k none
    FT.SEARCH i * SORTBY body DESC RETURN 1 b WITHSORTKEYS LIMIT 1 1
    FT.SEARCH i "@body:kwik | @l:[1 1.001 1 km]" NOCONTENT DIALECT 2 SORTBY n
    FT.SEARCH i "ismissing(@m) @n>=20" NOCONTENT DIALECT 2
    FT.SEARCH i '"brown fox" %wurld%' NOCONTENT
    FT.SEARCH i fox HIGHLIGHT SUMMARIZE LEN 2 RETURN 2 t body
    FT.SEARCH i * FILTER n (1.5 +inf NOCONTENT
    FT.SEARCH j "@g:{x\\,y} @n:[2 3]" RETURN 3 t n v
    FT.SEARCH j "@g:{true}" DIALECT 3
    FT.SEARCH j '"car blue"'
    FT.SEARCH j "@n:[0 9]=>[KNN 1 @v $b AS d]" PARAMS 2 b "\x00\x00\x00\x00\x00\x00\x00\x00" DIALECT 2 RETURN 1 d
    FT.SEARCH j "@v:[VECTOR_RANGE 9 $b]=>{$yield_distance_as:d}" PARAMS 2 b "\x00\x00\x00\x00\x00\x00\x00\x00" DIALECT 2 SORTBY d RETURN 1 d
    FT.AGGREGATE i hello LOAD 2 @__key @n APPLY "@n*2/3" AS q APPLY "upper(@t)" AS u SORTBY 2 @q DESC
    FT.AGGREGATE i hello APPLY "split(@g)" AS s GROUPBY 1 @s REDUCE COUNT 0 REDUCE AVG 1 @n AS a REDUCE STDDEV 1 @n AS d SORTBY 1 @s
    FT.SPELLCHECK i "helo fox zzz"
    FT.TAGVALS i g
    FT.EXPLAIN i '@t:(running|"big dog") -xx* ~%foo% @n:[(1 inf]' DIALECT 2
"#;

const ERRORS_AND_OTHERS: &str = r#"
    FT.SEARCH none *
    FT.INFO none
    FT.DROPINDEX none
    FT.SEARCH i * SORTBY none
    FT.SEARCH i * none
    FT.SEARCH i * DIALECT 5
    FT.SEARCH i * LIMIT 0 1000001
    FT.SEARCH i "@l:[1 1 1 x]"
    FT.SEARCH i "ismissing(@n)" DIALECT 2
    FT.SEARCH j "*=>[KNN 2 @v $b]" PARAMS 2 b abc DIALECT 2
    FT.SEARCH j "*=>[KNN 2 @v $z]" PARAMS 2 b abc DIALECT 2
    FT.AGGREGATE i * GROUPBY 1 g
    FT.AGGREGATE i * APPLY @none AS q
    FT.CURSOR READ i 5
    FT.CREATE i SCHEMA t TEXT
    FT.CREATE k SCHEMA t TEXT t TAG
    FT.CREATE k SCHEMA v VECTOR FLAT 2 TYPE FLOAT32
    FT.ALIASADD a i
    FT.ALIASADD a j
    FT.SEARCH a fox NOCONTENT
    FT.ALIASDEL a
    FT.SUGADD s Hello 2 PAYLOAD p
    FT.SUGADD s help 1
    FT.SUGGET s hel WITHSCORES WITHPAYLOADS
    FT.SUGGET s hal FUZZY WITHSCORES
    FT.SUGDEL s help
    FT.DROPINDEX j DD
    DBSIZE
"#;

#[test]
fn commands_and_errors_are_those_of_the_reference() {
    if STACK.is_available() {
        let mut pair = Pair::start(&STACK, &[]);
        both_protocols(&mut pair, &[DOCUMENTS, QUERIES, ERRORS_AND_OTHERS].concat(), "");
        pair.finish();
    }
}

#[test]
fn pinned_replies() {
    let documents = DOCUMENTS.lines().filter(|line| !line.trim().is_empty());
    let script = String::from_iter(documents.map(|line| format!("~any {}\n", line.trim())))
        + r#"
        FT.SEARCH i "run @n:[1 2]" RETURN 1 n ==> [(int) 1, "d:1", ["n", "1.5"]]
        FT.AGGREGATE i hello GROUPBY 0 REDUCE SUM 1 @n AS s ==> [(int) 1, ["s", "21.5"]]
        FT.ALTER i SCHEMA ADD x TAG ==> OK
        FT.SEARCH i @x:{y} NOCONTENT ==> [(int) 1, "d:3"]
        FT.SYNUPDATE i animals fox wolf ==> OK
        FT.SEARCH i wolf LIMIT 0 0 ==> [(int) 2]
        # Each way in which a key comes or goes reaches the index.
        RENAME d:3 other ==> OK
        COPY d:1 d:5 ==> (int) 1
        SET d:1 text ==> OK
        PEXPIREAT d:2 1 ==> (int) 1
        FT.SEARCH i * NOCONTENT ==> [(int) 1, "d:5"]
        SWAPDB 0 1 ==> OK
        FT.SEARCH i * NOCONTENT ==> [(int) 0]
        SWAPDB 0 1 ==> OK
        EVAL "redis.call('HSET', 'd:6', 'n', 6) return redis.call('FT.SEARCH', 'i', '@n:[6 6]', 'NOCONTENT')" 0 ==> [(int) 1, "d:6"]
        FT.SEARCH i * NOCONTENT SORTBY n ==> [(int) 2, "d:5", "d:6"]
        FLUSHDB ==> OK
        FT._LIST ==> []
        "#;
    check_pinned(Resp::Two, &script);
}

#[test]
fn a_user_needs_all_prefixes_of_an_index() {
    let server = Server::ochre(&[]);
    let (mut admin, mut user) = (server.client(), server.client());
    admin.line("FT.CREATE own PREFIX 1 app:doc: SCHEMA t TEXT");
    admin.line("FT.CREATE wide PREFIX 2 app: secret: SCHEMA t TEXT");
    admin.line("ACL SETUSER reader on >pw +@all %R~app:* ~secret: -@admin \"(~* +strlen)\"");
    user.line("AUTH reader pw");
    assert_eq!(user.shown("FT.SEARCH own *"), "[(int) 0]");
    assert_eq!(user.shown("FT._LIST"), "[own]");
    for line in [
        "FT.SEARCH wide *",
        "FT.AGGREGATE wide *",
        "FT.TAGVALS wide t",
        "FT.CREATE all SCHEMA t TEXT",
        "FT.DROPINDEX own DD",
        "FT.CONFIG SET TIMEOUT 1",
        "EVAL \"return redis.call('FT.SEARCH', 'wide', '*')\" 0",
    ] {
        assert!(user.shown(line).contains("NOPERM"), "{line}");
    }
}

#[test]
fn an_expired_field_stops_matching_before_it_is_deleted() {
    let server = crate::support::debug_server(&[]);
    let mut client = server.client();
    let lines = "DEBUG SET-ACTIVE-EXPIRE 0;FT.CREATE i SCHEMA t TEXT u TEXT;HSET a t gone u kept;\
        HSET b t gone;HPEXPIRE a 200 FIELDS 1 t;HPEXPIRE b 200 FIELDS 1 t;FT.SEARCH i gone";
    lines.split(';').for_each(|line| assert_eq!(client.line(line).error(), None, "{line}"));
    std::thread::sleep(std::time::Duration::from_millis(210));
    for (query, count) in [("gone", 0), ("kept", 1), ("*", 1), ("-gone", 1)] {
        assert_eq!(
            client.shown(&format!("FT.SEARCH i {query} LIMIT 0 0")),
            format!("[(int) {count}]")
        );
    }
}

#[test]
fn a_large_field_cannot_be_multiplied_or_searched_in_quadratic_time() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    client.line("FT.CREATE i SCHEMA n NUMERIC");
    client.cmd(&["HSET", "d", "t", &"a".repeat(8 << 20), "half", &"a".repeat(4 << 20)]);
    let aliases = String::from_iter((0..1000).map(|n| format!(" t AS a{n}")));
    for command in ["FT.SEARCH i * RETURN", "FT.AGGREGATE i * LOAD"] {
        assert!(client.shown(&format!("{command} 3000{aliases}")).contains("512 MB"));
    }
    let count = "FT.AGGREGATE i * LOAD 2 @t @half APPLY contains(@t,@half) AS c GROUPBY 1 @c";
    assert!(client.shown(count).contains("4194305"));
}

#[test]
fn hostile_queries_meet_limits() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    client.line("FT.CREATE i SCHEMA t TEXT");
    client.line("HSET d t word");
    for query in
        ["(".repeat(100_000), "-".repeat(100_000), "x ".repeat(100_000), "@t:".repeat(9000)]
    {
        for dialect in ["1", "2"] {
            assert!(client.cmd(&["FT.SEARCH", "i", &query, "DIALECT", dialect]).error().is_some());
        }
    }
    let doubling = " APPLY format('%s%s',@t,@t) AS t".repeat(60).replace('\'', "\\\"");
    let doubling = doubling.replace("format", "\"format").replace("@t) ", "@t)\" ");
    assert!(client.shown(&format!("FT.AGGREGATE i * LOAD 1 @t{doubling}")).len() < 2 << 20);
    // Random pieces of the grammars. Any reply will do.
    let mut rng = Rng::new(seed());
    let pieces = Vec::from_iter(
        r#"( ) @t : { } [ ] | - ~ * % " ' \ $p => 1 .5 e w KNN é = ! , ; word"#.split(' '),
    );
    for _ in 0..3000 {
        let count = rng.next_u64() % 9;
        let text =
            String::from_iter((0..count).map(|_| pieces[rng.next_u64() as usize % pieces.len()]));
        let dialect = (1 + rng.next_u64() % 2).to_string();
        client.cmd(&[
            "FT.SEARCH",
            "i",
            &text,
            "HIGHLIGHT",
            "PARAMS",
            "2",
            "p",
            "1",
            "DIALECT",
            &dialect,
        ]);
        client.cmd(&["FT.AGGREGATE", "i", "*", "APPLY", &text, "AS", "x"]);
    }
    assert_eq!(client.shown("FT.SEARCH i word NOCONTENT"), r#"[(int) 1, "d"]"#);
}

#[test]
fn the_definitions_in_a_file_of_the_reference_load() {
    if !STACK.is_available() {
        return;
    }
    let folder = Folder::new("stack");
    let theirs = folder.run(&STACK, &[]);
    let mut client = theirs.client();
    let more = "FT.CREATE k FILTER @n>1 LANGUAGE german STOPWORDS 1 und SCHEMA t TEXT NOSTEM g TAG SEPARATOR ; \
        CASESENSITIVE n NUMERIC\nFT.SYNUPDATE k pets cat world\nFT.ALIASADD alias k\nFT.SUGADD s hello 2 PAYLOAD p\nFT.DICTADD words kraken";
    for line in [DOCUMENTS, more, "SAVE"].iter().flat_map(|lines| lines.trim().lines()) {
        assert_eq!(client.line(line).error(), None, "{line}");
    }
    let ours = Folder::new("from-stack");
    std::fs::copy(folder.join("dump.rdb"), ours.join("dump.rdb")).unwrap();
    let server = ours.server(&[]);
    for line in [
        "FT.SEARCH alias cat NOCONTENT",
        "FT.SEARCH alias there NOCONTENT",
        "FT.SEARCH i \"@body:kwik @g:{c}\" SORTBY n RETURN 1 t",
        "FT.SEARCH j \"*=>[KNN 1 @v $b]\" PARAMS 2 b abcdabcd DIALECT 2 LIMIT 0 0",
        "FT.SUGGET s he WITHPAYLOADS",
        "FT.DICTDUMP words",
    ] {
        let answer =
            || Some(server.client().shown(line)).filter(|reply| *reply == client.shown(line));
        ochre_testkit::raw::wait_until(line, answer);
    }
}

struct Queries(Rng);

impl Queries {
    const WORDS: &str = "run running runs walk walked cat cats dog apple apply fast blue";

    fn pick(&mut self, choices: &'static str) -> &'static str {
        let all = Vec::from_iter(choices.split(' '));
        all[self.0.next_u64() as usize % all.len()]
    }

    fn words(&mut self, most: u64) -> String {
        Vec::from_iter((0..=self.0.next_u64() % most).map(|_| self.pick(Self::WORDS))).join(" ")
    }

    /// Each part has parentheses, because the reference's operators bind by the kind of their operands.
    fn query(&mut self, depth: u32) -> String {
        let (word, number) = (self.pick(Self::WORDS), self.0.next_u64() % 20);
        let text = match self.0.next_u64() % if depth == 0 { 8 } else { 14 } {
            0 | 1 => word.to_owned(),
            2 => format!("{}*", &word[..3]),
            3 => format!("%{word}%"),
            4 => format!("\"{word} red\""),
            5 => format!("@{}:{word}", self.pick("t u")),
            6 => format!("@g:{{{}|{}}}", self.pick("x y z"), self.pick("x y none")),
            7 => format!("@n:[({number} {}]", number + 6),
            8 => format!("-(@g:{{{}}})", self.pick("x y z")),
            9..12 => format!("{} {}", self.query(depth - 1), self.query(depth - 1)),
            _ => format!("{} | {}", self.query(depth - 1), self.query(depth - 1)),
        };
        format!("({text})")
    }
}

/// Documents are updated and deleted between the queries, so the index is compacted several times.
#[test]
fn random_queries_find_the_documents_of_the_reference() {
    if !STACK.is_available() {
        return;
    }
    let (mut random, _seed, mut pair) =
        (Queries(Rng::new(seed())), PrintSeed(seed()), Pair::start(&STACK, &[]));
    pair.script("FT.CREATE i SCHEMA t TEXT u TEXT g TAG n NUMERIC id NUMERIC SORTABLE");
    for step in 0..1500 {
        let id = (random.0.next_u64() % 50).to_string();
        let (t, u, n) = (random.words(3), random.words(6) + " red", (step % 23).to_string());
        match random.pick("x y z x,y delete") {
            "delete" => pair.run(&["DEL", &id], &[Norm::Kind]),
            tags => pair.run(&["HSET", &id, "t", &t, "u", &u, "g", tags, "n", &n, "id", &id], &[]),
        }
        let (query, dialect) = (random.query(2), random.pick("1 2 3"));
        pair.run(&["FT.SEARCH", "i", &query, "NOCONTENT", "SORTBY", "id", "DIALECT", dialect], &[]);
    }
    pair.finish();
}
