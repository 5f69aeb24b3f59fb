//! Search over a socket, compared with RediSearch 2.10.

use ochre_base::rng::Rng;
use ochre_testkit::line::show;
use ochre_testkit::oracle::{Norm, Resp};
use ochre_testkit::raw::wait_until;
use ochre_testkit::time::sleep;
use ochre_testkit::{Program, Server, TempDir, tier};

use super::STACK;
use super::together::synchronized;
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
fn commands_and_errors_match_redisearch() {
    let mut pair = crate::recorded_pair(&STACK, &[]);
    both_protocols(&mut pair, &[DOCUMENTS, QUERIES, ERRORS_AND_OTHERS].concat(), "");
    pair.finish();
}

#[test]
fn dialect_3_computes_with_the_first_match_of_a_path() {
    let mut pair = crate::recorded_pair(&STACK, &[]);
    pair.script(
        r#"
        FT.CREATE j ON JSON SCHEMA $.n AS n NUMERIC $.m[*] AS m NUMERIC $.t AS t TAG
        JSON.SET a $ '{"n":1,"m":[1,2],"t":"a"}'
        JSON.SET b $ '{"n":10,"m":[30,4],"t":"b"}'
        FT.AGGREGATE j * LOAD 2 @n @m GROUPBY 0 REDUCE SUM 1 @n REDUCE SUM 1 @m REDUCE MAX 1 @m DIALECT 3
        FT.AGGREGATE j * LOAD 2 @m @t APPLY @m*2 AS d APPLY upper(@t) AS u SORTBY 1 @d DIALECT 3
        FT.AGGREGATE j * LOAD 1 @m FILTER @m>2 GROUPBY 0 REDUCE COUNT 0 DIALECT 3
        FT.AGGREGATE j * LOAD 1 @n SORTBY 2 @n DESC DIALECT 3
        FT.SEARCH j * SORTBY n DESC WITHOUTCOUNT NOCONTENT LIMIT 0 1
        "#,
    );
    pair.finish();
}

#[test]
fn basic_commands_give_the_expected_replies() {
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

/// No reference has FT.HYBRID. The scores follow from the formulas of its documentation.
#[test]
fn a_hybrid_query_fuses_two_lists() {
    let setup = r#"FT.CREATE h ON JSON SCHEMA $.t AS t TEXT $.n AS n NUMERIC $.v AS v-1 VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2
        JSON.MSET a $ '{"t":"red red","n":1,"v":[3]}' b $ '{"t":"red car","n":2,"v":[1]}' c $ '{"t":"blue","n":3,"v":[0]}'"#;
    let server = Server::ochre(&[]);
    let mut client = server.client();
    for line in setup.lines() {
        assert_eq!(client.shown(line.trim()), "OK");
    }
    let mut rows = |rest: &str| {
        let reply =
            client.line(&format!(r#"FT.HYBRID h SEARCH {rest} PARAMS 2 zero "\x00\x00\x00\x00""#));
        show(reply.items().map_or(&reply, |items| &items[3])).replace('"', "")
    };
    for (rest, expected) in [
        (
            "red VSIM @v-1 $zero KNN 2 K 2 COMBINE RRF 2 CONSTANT 1",
            "[[__score, 0.666666666667, __key, b], [__score, 0.5, __key, a], [__score, 0.5, __key, c]]",
        ),
        (
            "red SCORER DOCSCORE YIELD_SCORE_AS x VSIM @v-1 $zero RANGE 2 RADIUS 1 YIELD_SCORE_AS y \
             COMBINE LINEAR 6 ALPHA 1 BETA 4 YIELD_SCORE_AS z LOAD 1 @n",
            "[[y, 1, z, 4, n, 3], [x, 1, y, 0.5, z, 3, n, 2], [x, 1, z, 1, n, 1]]",
        ),
        ("none VSIM @v-1 $zero FILTER '@n:[1 2]' LOAD 1 @__key LIMIT 0 1", "[[__key, b]]"),
        ("red VSIM @v-1 $zero COMBINE RRF 2 WINDOW 1 GROUPBY 0 REDUCE SUM 1 @n AS s", "[[s, 4]]"),
        ("red VSIM @t $zero", "(err) Expected a VECTOR field `t`"),
        ("red VSIM @v-1 $zero RANGE 0", "(err) Missing required argument RADIUS"),
    ] {
        assert_eq!(rows(rest), expected, "{rest}");
    }
}

#[test]
fn a_temporary_index_expires_on_the_primary_and_deletes_its_documents() {
    let mut pairs = vec![[Program::Ochre, Program::Ochre]];
    if tier::is_second() {
        pairs.extend([[STACK, Program::Ochre], [Program::Ochre, STACK]]);
    }
    for programs in pairs {
        let [primary, replica] =
            programs.each_ref().map(|it| Server::start(it, &["--repl-diskless-sync-delay", "0"]));
        let mut client = primary.client();
        let mut follower = synchronized(&replica, &primary);
        client.line("FT.CREATE short PREFIX 1 d: TEMPORARY 2 SCHEMA t TEXT");
        client.line("HSET d:1 t word");
        client.line("HSET other t word");
        // Queries keep it alive, and the replica does not end it by itself.
        for _ in 0..30 {
            assert_eq!(client.shown("FT.SEARCH short word LIMIT 0 0"), "[(int) 1]");
            sleep(std::time::Duration::from_millis(100));
        }
        assert_eq!(follower.shown("FT._LIST"), "[short]");
        for client in [&mut client, &mut follower] {
            wait_until("it has ended", || client.shown("FT._LIST") == "[]");
            assert_eq!(client.shown("KEYS *"), r#"["other"]"#);
        }
    }
}

#[test]
fn a_new_replica_keeps_the_documents_of_a_temporary_index_that_is_in_use() {
    for program in Program::ochre_and(&[STACK]) {
        let primary = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
        let replica = Server::start(&program, &[]);
        let mut client = primary.client();
        let lines = "FT.CREATE a TEMPORARY 3 PREFIX 1 a SCHEMA t TEXT;FT.ALIASADD other a;HSET a t x;\
            FT.CREATE b TEMPORARY 3 PREFIX 1 b SCHEMA t TEXT;FT.SYNUPDATE b g x y;HSET b t x;FT.DICTADD d w";
        for line in lines.split(';') {
            assert_eq!(client.line(line).error(), None, "{line}");
        }
        let mut follower = replica.client();
        follower.line(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
        let mut query = || {
            for line in ["FT.SEARCH a x LIMIT 0 0", "FT.SEARCH b x LIMIT 0 0"] {
                assert_eq!(client.shown(line), "[(int) 1]");
            }
        };
        wait_until("the definitions have arrived", || {
            query();
            follower.shown("FT.DICTDUMP d") == r#"["w"]"#
        });
        for _ in 0..40 {
            query();
            sleep(std::time::Duration::from_millis(100));
        }
        assert_eq!(follower.integer("DBSIZE"), 2);
        assert_eq!(follower.shown("FT.SEARCH other x LIMIT 0 0"), "[(int) 1]");
    }
}

#[test]
fn an_index_without_a_lifetime_deletes_nothing() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    client.line("HSET d t word");
    assert_eq!(client.shown("FT.CREATE none TEMPORARY 0 SCHEMA t TEXT"), "OK");
    wait_until("it has ended", || client.shown("FT._LIST") == "[]");
    assert_eq!(client.integer("DBSIZE"), 1);
}

#[test]
fn a_temporary_index_stays_temporary_in_files_and_waits_during_a_pause() {
    for program in Program::ochre_and(&[STACK]) {
        let dir = TempDir::new("temporary");
        let mut server = dir.run(&program, &[]);
        for line in ["FT.CREATE short TEMPORARY 3 SCHEMA t TEXT", "HSET d t word", "SAVE"] {
            server.client().line(line);
        }
        server.kill();
        let server = dir.server(&[]);
        let mut client = server.client();
        client.line("CLIENT PAUSE 60000 WRITE");
        wait_until("it is due", || client.integer("FT.DEBUG TTL short") == 0);
        sleep(std::time::Duration::from_millis(1200));
        assert_eq!(client.integer("DBSIZE"), 1);
        client.line("CLIENT UNPAUSE");
        wait_until("it has ended", || client.integer("DBSIZE") == 0);
    }
}

#[test]
fn a_temporary_index_outlives_the_wait_of_a_query() {
    let server = Server::ochre(&["--io-threads", "2", "--enable-debug-command", "yes"]);
    let mut client = server.client();
    let mut other = server.client();
    client.line("FT.CREATE short TEMPORARY 2 SCHEMA t TEXT");
    client.line("HSET d t word");
    for round in ["first-round", "second-round"] {
        assert_eq!(client.shown("FT.SEARCH short word LIMIT 0 0"), "[(int) 1]");
        // KEYS makes the transaction exclusive.
        for line in &["MULTI", "KEYS *", &format!("DEBUG LOG {round}"), "DEBUG SLEEP 2.5"] {
            other.line(line);
        }
        other.send(&["EXEC"]);
        wait_until("the transaction", || server.log().contains(round));
        assert_eq!(client.shown("FT.SEARCH short word LIMIT 0 0"), "[(int) 1]");
        other.reply();
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn redisearch_gets_the_index_definitions_after_a_full_synchronization() {
    let primary = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
    let mut client = primary.client();
    for line in [
        "FT.CREATE i SKIPINITIALSCAN SCHEMA t TEXT",
        "HSET d t fox",
        "FT.SYNUPDATE i animals fox wolf",
        "FT.ALIASADD a i",
        "FT.DICTADD names reynard",
    ] {
        client.line(line);
    }
    let replicas = [Program::Ochre, STACK].map(|program| Server::start(&program, &[]));
    let followers = replicas.each_ref().map(|replica| synchronized(replica, &primary));
    for mut follower in followers {
        let answers = |client: &mut ochre_testkit::Client| {
            ["FT.SEARCH a wolf", "FT.DICTDUMP names"].map(|it| client.shown(it))
        };
        wait_until("it has them", || answers(&mut follower) == answers(&mut client));
        assert_eq!(client.integer("WAIT 2 10000"), 2);
        assert_eq!(follower.info("stats", "unexpected_error_replies"), "0");
    }
}

#[test]
fn a_setting_has_a_directive_a_module_argument_and_an_option_of_ft_config() {
    let server =
        Server::ochre(&["--loadmodule", "/lib/redisearch.so", "NOGC", "DEFAULT_DIALECT", "2"]);
    let mut client = server.client();
    client.line("FT.CREATE i SCHEMA n NUMERIC");
    for (line, expected) in [
        ("FT.SEARCH i @n>1", "[(int) 0]"),
        ("FT.CONFIG GET default_dialect", r#"[[DEFAULT_DIALECT, "2"]]"#),
        ("FT.CONFIG SET MAXSEARCHRESULTS 5", "OK"),
        ("CONFIG GET search-max-search-results", r#"["search-max-search-results", "5"]"#),
        ("FT.SEARCH i * LIMIT 0 6", "(err) LIMIT exceeds maximum of 5"),
        ("CONFIG SET search-max-search-results -1", "OK"),
        ("FT.SEARCH i * LIMIT 0 2000000", "[(int) 0]"),
        ("FT.CONFIG SET NOTHING 1", "(err) Invalid option"),
    ] {
        assert_eq!(client.shown(line), expected, "{line}");
    }
}

#[test]
fn config_rewrite_keeps_a_setting_among_the_modules_arguments() {
    let dir = TempDir::new("arguments");
    let file = dir.join("ochre.conf");
    let line = "loadmodule /lib/redisearch.so DEFAULT_DIALECT 2 TIMEOUT 9\n";
    std::fs::write(&file, line).unwrap();
    let server = dir.server(&[file.to_str().unwrap()]);
    let mut client = server.client();
    for expected in [line, &line.replace('2', "1")] {
        assert_eq!(client.shown("CONFIG REWRITE"), "OK");
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.starts_with(expected) && !text.contains("search-"), "{text}");
        client.line("CONFIG SET search-default-dialect 1");
    }
}

#[test]
fn a_user_needs_all_prefixes_of_an_index() {
    let server = Server::ochre(&[]);
    let mut admin = server.client();
    let mut user = server.client();
    admin.line("FT.CREATE own PREFIX 1 app:doc: SCHEMA t TEXT");
    admin.line("FT.CREATE wide PREFIX 2 app: secret: SCHEMA t TEXT");
    admin.line(
        "ACL SETUSER reader on >pw +@all %R~app:* ~secret: -@admin +ft._list \"(~* +strlen)\"",
    );
    user.line("AUTH reader pw");
    assert_eq!(user.shown("FT.SEARCH own *"), "[(int) 0]");
    assert_eq!(user.shown("FT._LIST"), "[own]");
    for line in [
        "FT.SEARCH wide *",
        "FT.AGGREGATE wide *",
        "FT.TAGVALS wide t",
        "FT.CREATE all SCHEMA t TEXT",
        "FT.DROPINDEX own DD",
        "FT.CREATE short PREFIX 1 app: TEMPORARY 1 SCHEMA t TEXT",
        "FT.HYBRID wide SEARCH * VSIM @v $v",
        "FT.CONFIG SET TIMEOUT 1",
        "EVAL \"return redis.call('FT.SEARCH', 'wide', '*')\" 0",
    ] {
        assert!(user.shown(line).contains("NOPERM"), "{line}");
    }
}

#[test]
fn a_user_can_be_bound_to_one_index() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    client.line("FT.CREATE own SCHEMA t TEXT");
    client.line("FT.CREATE other SCHEMA t TEXT");
    let rules = "on >pw ~* +ft.search|own -cf.debug -ft.debug|gc_forceinvoke";
    assert_eq!(client.shown(&format!("ACL SETUSER reader {rules}")), "OK");
    client.line("AUTH reader pw");
    assert_eq!(client.shown("FT.SEARCH own *"), "[(int) 0]");
    assert!(client.shown("FT.SEARCH other *").contains("NOPERM"));
}

#[test]
fn an_expired_field_stops_matching_before_it_is_deleted() {
    let server = crate::support::debug_server(&[]);
    let mut client = server.client();
    let lines = "DEBUG SET-ACTIVE-EXPIRE 0;FT.CREATE i SCHEMA t TEXT u TEXT;HSET a t gone u kept;\
        HSET b t gone;HPEXPIRE a 200 FIELDS 1 t;HPEXPIRE b 200 FIELDS 1 t;FT.SEARCH i gone";
    for line in lines.split(';') {
        assert_eq!(client.line(line).error(), None, "{line}");
    }
    sleep(std::time::Duration::from_millis(210));
    for (query, count) in [("gone", 0), ("kept", 1), ("*", 1), ("-gone", 1)] {
        assert_eq!(
            client.shown(&format!("FT.SEARCH i {query} LIMIT 0 0")),
            format!("[(int) {count}]")
        );
    }
}

#[test]
fn a_large_field_cannot_be_multiplied_or_searched_in_quadratic_time() {
    let server = Server::ochre(&["--command-memory-limit", "64mb"]);
    let mut client = server.client();
    client.line("FT.CREATE i SCHEMA n NUMERIC");
    client.cmd(&["HSET", "d", "t", &"a".repeat(8 << 20), "half", &"a".repeat(4 << 20)]);
    let aliases = String::from_iter((0..1000).map(|n| format!(" t AS a{n}")));
    for command in ["FT.SEARCH i * RETURN", "FT.AGGREGATE i * LOAD"] {
        assert!(client.shown(&format!("{command} 3000{aliases}")).contains("not enough memory"));
    }
    let count = "FT.AGGREGATE i * LOAD 2 @t @half APPLY contains(@t,@half) AS c GROUPBY 1 @c";
    assert!(client.shown(count).contains("4194305"));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn hostile_queries_are_stopped_by_limits() {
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
#[ignore = "needs a peer: cargo xtask ci peers"]
fn index_definitions_load_from_a_redisearch_file() {
    let dir = TempDir::new("stack");
    let theirs = dir.run(&STACK, &[]);
    let mut client = theirs.client();
    let more = "FT.CREATE k FILTER @n>1 LANGUAGE german STOPWORDS 1 und SCHEMA t TEXT NOSTEM g TAG SEPARATOR ; \
        CASESENSITIVE n NUMERIC\nFT.SYNUPDATE k pets cat world\nFT.ALIASADD alias k\nFT.SUGADD s hello 2 PAYLOAD p\nFT.DICTADD words kraken";
    for line in [DOCUMENTS, more, "SAVE"].iter().flat_map(|lines| lines.trim().lines()) {
        assert_eq!(client.line(line).error(), None, "{line}");
    }
    let ours = TempDir::new("from-stack");
    std::fs::copy(dir.join("dump.rdb"), ours.join("dump.rdb")).unwrap();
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
        ochre_testkit::raw::wait_for(line, answer);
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
        let word = self.pick(Self::WORDS);
        let number = self.0.next_u64() % 20;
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
fn random_queries_find_the_same_documents_as_redisearch() {
    let mut random = Queries(Rng::new(seed()));
    let _seed = PrintSeed(seed());
    let mut pair = crate::recorded_pair(&STACK, &[]);
    pair.script("FT.CREATE i SCHEMA t TEXT u TEXT g TAG n NUMERIC id NUMERIC SORTABLE");
    for step in 0..1500 {
        let id = (random.0.next_u64() % 50).to_string();
        let t = random.words(3);
        let u = random.words(6) + " red";
        let n = (step % 23).to_string();
        match random.pick("x y z x,y delete") {
            "delete" => pair.run(&["DEL", &id], &[Norm::Kind]),
            tags => pair.run(&["HSET", &id, "t", &t, "u", &u, "g", tags, "n", &n, "id", &id], &[]),
        }
        let query = random.query(2);
        let dialect = random.pick("1 2 3");
        pair.run(&["FT.SEARCH", "i", &query, "NOCONTENT", "SORTBY", "id", "DIALECT", dialect], &[]);
    }
    pair.finish();
}
