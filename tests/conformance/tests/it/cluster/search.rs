//! Search and label queries in a cluster give the replies of one server, or an error (R10.2, R10.4).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use ochre_base::slot::slot_of;
use ochre_testkit::Program::{self, Ochre};
use ochre_testkit::generator::Connection;
use ochre_testkit::line::{self, show};
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server};

use super::atomic;
use super::nodes::{Cluster, Node};
use super::router::Router;
use crate::clients::tls::setup::Setup;
use crate::modules::real_text::{CREATE, Corpus};
use crate::{PrintSeed, seed};

/// A busy test machine must not look like a slow query or a failed node.
const PATIENT: &str = "search-timeout 0\ncluster-node-timeout 20000\n";
const SCORES: &str = "FT.SEARCH i 'se*|key' WITHSCORES LIMIT 0 50";

/// `#` stands for a query, and `$v` for a vector.
const FORMS: &[&str] = &[
    "FT.SEARCH i '#' WITHSCORES LIMIT 3 9",
    "FT.SEARCH i '#' WITHSCORES EXPLAINSCORE SCORER TFIDF NOCONTENT",
    "FT.SEARCH i '#' WITHSCORES SCORER BM25STD.NORM HIGHLIGHT RETURN 1 body",
    "FT.SEARCH i '#' SORTBY length DESC WITHSORTKEYS NOCONTENT",
    "FT.SEARCH i '#' SORTBY initial RETURN 1 page LIMIT 2 5",
    "FT.SEARCH i '#' WITHOUTCOUNT NOCONTENT LIMIT 4 4",
    "FT.SEARCH i '#' LIMIT 0 0",
    "FT.SEARCH i '(#)=>[KNN 12 @v $v]' SORTBY length WITHSCORES SCORER BM25STD.NORM LIMIT 2 5",
    "FT.AGGREGATE i '(#)=>[KNN 12 @v $v]' LOAD 1 @title LIMIT 1 5",
    "FT.AGGREGATE i '#' ADDSCORES SCORER BM25STD.NORM SORTBY 2 @__score DESC",
    "FT.AGGREGATE i '#' LOAD * FILTER @length>50 LIMIT 2 7",
    "FT.AGGREGATE i '#' LOAD 1 @__key APPLY @length%4 AS x SORTBY 4 @x DESC @page ASC LIMIT 3 9",
    "FT.AGGREGATE i '#' GROUPBY 1 @page REDUCE COUNT 0 REDUCE AVG 1 @length REDUCE MIN 1 @length REDUCE MAX 1 @length \
     REDUCE QUANTILE 2 @length 0.3 REDUCE COUNT_DISTINCT 1 @initial REDUCE TOLIST 1 @initial REDUCE FIRST_VALUE 1 @title \
     REDUCE FIRST_VALUE 4 @title BY @length DESC REDUCE STDDEV 1 @length AS s APPLY floor(@s*99+0.123) AS s",
    "FT.AGGREGATE i '#' GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @__key 20 AS s GROUPBY 0 REDUCE COUNT_DISTINCT 1 @s",
    "FT.HYBRID i SEARCH '#' VSIM @v $v FILTER '@length:[0 90]' LOAD 2 @title @__score",
    "FT.SPELLCHECK i '(#) servr kez' DISTANCE 2",
];

fn write(cluster: &Cluster, lines: &[String]) {
    let mut router = Router::new(cluster.ports());
    for line in lines {
        let words = line::words(line);
        let words = Vec::from_iter(words.iter().map(|it| str::from_utf8(it).unwrap()));
        router.run(words[1], &words, &["PING"]);
    }
}

/// A cluster with the index `i` on 300 documents.
fn indexed(nodes: usize, directives: &str) -> Cluster {
    let cluster = Cluster::start_with(&vec![&Ochre; nodes], 3, directives);
    cluster.0[1].ok(CREATE);
    write(&cluster, &Corpus::new(300, 1).writes);
    cluster
}

fn ask(node: &Node, line: &str) -> String {
    node.client().shown(line)
}

fn assert_error(node: &Node, line: &str, words: &str) {
    let reply = ask(node, line);
    assert!(reply.starts_with("(err)") && reply.contains(words), "{line}: {reply}");
}

/// Leaves one key of an open slot on each end, and one on both.
fn half_move_slot(cluster: &Cluster) {
    let ids = cluster.ids();
    cluster.0[2].ok(&format!("CLUSTER SETSLOT 866 IMPORTING {}", ids[0]));
    cluster.0[0].ok(&format!("CLUSTER SETSLOT 866 MIGRATING {}", ids[2]));
    for keys in ["COPY KEYS d:{hello}1 s:{hello}1", "KEYS d:{hello}2 s:{hello}2"] {
        cluster.0[0].ok(&format!("MIGRATE 127.0.0.1 {} \"\" 0 9000 {keys}", cluster.0[2].port()));
    }
}

/// Gives a cluster and a new server the same data and the index `i`.
fn fill_beside_one_server(cluster: &Cluster, writes: &[String]) -> Server {
    write(cluster, writes);
    cluster.0[0].ok(CREATE);
    let single = Server::ochre(&["--search-timeout", "0"]);
    single.client().pipeline(&Vec::from_iter(writes.iter().map(|it| line::words(it))));
    single.client().line(CREATE);
    single
}

fn assert_equal_replies(single: &Server, node: &Node, protocol: &str, corpus: &mut Corpus) {
    let mut clients = [single.client(), node.client()];
    for client in &mut clients {
        client.line(protocol);
        client.line("CONFIG SET search-max-prefix-expansions 30 search-default-dialect 2");
    }

    let queries = FORMS.iter().cycle().take(8 * FORMS.len());
    let mut lines =
        Vec::from_iter(queries.map(|it| {
            format!("{} PARAMS 2 v {}", it.replace('#', &corpus.query(2)), corpus.vector())
        }));
    lines.extend(
        [
            "FT.TAGVALS i page",
            "FT.SEARCH i * LIMIT 0 0",
            "TS.QUERYINDEX all=yes group!=3",
            "TS.MGET WITHLABELS FILTER all=yes",
            "TS.MRANGE 9 150 AGGREGATION min,max 50 FILTER group=(1,2)",
            "TS.MREVRANGE - + AGGREGATION avg 40 FILTER all=yes GROUPBY group REDUCE sum",
        ]
        .map(String::from),
    );

    for line in lines {
        let replies = clients.each_mut().map(|it| it.shown(&line));
        let [expected, reply] =
            replies.each_ref().map(|it| it.split("execution_time").next().unwrap());
        assert!(
            reply == expected && !reply.starts_with("(err)"),
            "{line}\n{reply:.1500}\n{expected:.1500}"
        );
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn one_to_five_uneven_shards_give_the_replies_of_one_server() {
    let seed = PrintSeed(seed());
    for (shards, scattered) in [(1, 300), (2, 0), (4, 3), (5, 40)] {
        let mut corpus = Corpus::new(300, seed.0);
        for write in &mut corpus.writes[scattered..] {
            *write = write.replacen("d:", "d:{hello}", 1);
        }

        let cluster = Cluster::start_with(&vec![&Ochre; shards], shards, PATIENT);
        let single = fill_beside_one_server(&cluster, &corpus.writes);
        assert_equal_replies(&single, &cluster.0[shards - 1], "HELLO 2", &mut corpus);
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn any_node_gives_the_replies_of_one_server() {
    let seed = PrintSeed(seed());
    let mut corpus = Corpus::new(700, seed.0);
    let mut writes = corpus.writes.clone();
    writes.extend((0..3).map(|n| corpus.writes[n].replacen("d:", "d:{hello}", 1)));
    for n in 0..200 {
        let tag = if n % 20 < 3 { "{hello}" } else { "" };
        writes.push(format!(
            "TS.ADD s:{tag}{} {n} {}.5 LABELS all yes group {}",
            n % 20,
            n * n % 17,
            n % 4
        ));
    }

    let cluster = Cluster::start_with(&[&Ochre; 4], 3, PATIENT);
    let single = fill_beside_one_server(&cluster, &writes);

    let mut compare = |node: &Node, protocol: &str| {
        assert_equal_replies(&single, node, protocol, &mut corpus);
        assert!(ask(node, "FT.INFO i").contains("num_docs, (int) 703"));
    };
    compare(&cluster.0[3], "HELLO 2");

    // The target of this move has hidden copies of a quarter of the keys.
    cluster.0[0].ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    atomic::begin(&cluster, "1000 5000", 0, 1);
    wait_until("the copies", || atomic::newest(&cluster, 0).0.contains("pause"));
    compare(&cluster.0[1], "HELLO 3");
    cluster.0[0].ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    atomic::finish(&cluster, 0, 1);

    half_move_slot(&cluster);
    compare(&cluster.0[0], "HELLO 2");

    // The corpus changes with the docs, so a shard may lack any word. Each shard has some length.
    for kind in [
        "SEARCH QUERY '@length:[0 inf]'",
        "HYBRID QUERY SEARCH '@length:[0 inf]' VSIM @v $v PARAMS 2 v abcdefgh",
    ] {
        let profile = ask(&cluster.0[0], &format!("FT.PROFILE i {kind}"));
        assert_eq!(profile.matches("Type, NUMERIC,").count(), 3, "{profile}");
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_resharding_under_steady_queries_ends_and_fails_none() {
    let cluster = indexed(3, PATIENT);
    let expected = ask(&cluster.0[0], SCORES);
    let is_done = AtomicBool::new(false);

    std::thread::scope(|scope| {
        for mut client in cluster.0.iter().map(Node::client) {
            let is_done = &is_done;
            let expected = &expected;
            scope.spawn(move || {
                while !is_done.load(SeqCst) {
                    assert_eq!(client.shown(SCORES), *expected);
                }
            });
        }

        let moves = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            atomic::migrate(&cluster, "6000 9000", 1, 2);
            let slots = BTreeSet::from_iter((0..40).map(|n| slot_of(format!("d:{n}").as_bytes())));
            slots.range(..5000).for_each(|slot| cluster.move_slot(*slot, 0, 1));
        }));
        is_done.store(true, SeqCst);
        moves.unwrap();
    });
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_cursor_is_read_through_any_node_and_loses_no_row_to_a_move() {
    let cluster = indexed(3, PATIENT);
    write(&cluster, &Vec::from_iter((300..2500).map(|n| format!("HSET d:{n} title word"))));
    let mut reply =
        cluster.0[0].client().line("FT.AGGREGATE i * LOAD 2 @__key @title WITHCURSOR COUNT 400");
    atomic::migrate(&cluster, "6000 9000", 1, 2);

    let mut rows = BTreeSet::new();
    for node in cluster.0.iter().cycle() {
        let Some([page, id]) = reply.items() else { panic!("{reply:?}") };
        assert!(page.items().unwrap()[1..].iter().all(|row| rows.insert(show(row))));
        let id @ 1.. = id.integer().unwrap() else { break };
        reply = node.client().line(&format!("FT.CURSOR READ i {id}"));
    }
    assert_eq!(rows.len(), 2500);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn definitions_reach_all_nodes_and_outlive_a_flush_and_a_restart() {
    let mut cluster = indexed(4, &format!("{PATIENT}appendonly yes\n"));
    for change in
        [CREATE, "FT.ALTER i SCHEMA ADD weight TAG", "FT.ALIASADD a i", "FT.SYNUPDATE i g key kee"]
    {
        cluster.0[..3].iter().for_each(|node| node.ok(change));
    }
    assert_eq!(ask(&cluster.0[2], "FT.DICTADD words one two"), "(int) 2");
    assert_error(&cluster.0[1], "FT.ALIASADD a i", "already exists");
    assert_error(&cluster.0[1], "FT.CREATE i SCHEMA other TAG", "already exists");
    assert_error(&cluster.0[1], "FT.CREATE t TEMPORARY 9 SCHEMA t TAG", "TEMPORARY");

    cluster.0[1].ok("FLUSHALL");
    let query = "FT.SEARCH a 'kee -@weight:{x}' WITHSCORES";
    let expected = ask(&cluster.0[0], query);
    assert!(expected.contains("d:"), "{expected}");
    cluster.0[1].kill();
    assert_error(&cluster.0[2], "FT.DROPINDEX i", "CLUSTERDOWN");
    cluster.0[1].restart();
    cluster.settle();
    for node in &cluster.0 {
        assert_eq!(ask(node, query), expected);
        assert_eq!(ask(node, "FT.DICTDUMP words"), r#"["one", "two"]"#);
    }

    let stranger = Node::start(&Ochre);
    stranger.ok(&format!("CLUSTER MEET 127.0.0.1 {}", cluster.0[0].port()));
    wait_until("the new node has the index", || ask(&stranger, "FT._LIST") == "[i]");

    cluster.0[2].ok("FT.DROPINDEX a DD");
    for node in &cluster.0[..3] {
        assert_eq!(ask(node, "DBSIZE"), "(int) 0");
        assert_error(node, "FT.SEARCH i *", "no such index");
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_missing_shard_is_an_error_unless_the_index_has_one_slot() {
    let cluster = indexed(3, "cluster-require-full-coverage no\ncluster-node-timeout 6000\n");
    let node = &cluster.0[0];
    node.ok("FT.CREATE tagged PREFIX 1 {hello} SCHEMA t TEXT");
    let in_script = |index| format!("EVAL \"return redis.call('FT.SEARCH', '{index}', '*')\" 0");
    assert_eq!(ask(node, &in_script("tagged")), "[(int) 0]");
    assert_error(node, &in_script("i"), "needs all its slots");

    cluster.0[2].signal("-STOP");
    assert_error(node, SCORES, &format!("TRYAGAIN Node {}", cluster.0[2].address()));
    assert_eq!(ask(node, "FT.SEARCH tagged *"), "[(int) 0]");
    wait_until("the failure", || ask(node, "TS.QUERYINDEX a=b").contains("CLUSTERDOWN"));

    cluster.0[2].signal("-CONT");
    wait_until("the recovery", || ask(node, "FT.SEARCH i * LIMIT 0 0") == "[(int) 300]");
}

/// The simulation fails an event loop that spins while the move waits.
#[test]
fn a_move_behind_a_query_waits_without_spinning_and_says_why() {
    simulate!();
    let cluster = Cluster::start_with(&[&Ochre; 3], 3, PATIENT);
    let node = &cluster.0[0];
    let mut query = node.client();
    let freeze_moves = format!(r#"CLUSTER PART 1 {} "\x02\x00\x00\x00""#, cluster.ids()[0]);
    assert!(!query.shown(&freeze_moves).starts_with("(err)"));

    let mut mover = node.client();
    mover.send(&["CLUSTER", "SETSLOT", "866", "STABLE"]);
    wait_until("the reason", || ask(node, "CLIENT LIST").contains(" wait=cluster-query"));

    // The query never ends, so the move goes on when its two seconds have passed.
    assert_eq!(show(&mover.reply()), "OK");
    assert!(!ask(node, "CLIENT LIST").contains(" wait="));
}

#[test]
fn the_link_user_needs_one_right_and_the_client_is_checked_on_its_own_node() {
    let setup = Setup::new("cluster-search");
    let link = "user link on >pw +cluster|part\nmasteruser link\nmasterauth pw\n";
    let cluster = indexed(3, &format!("{PATIENT}{link}{}", setup.directives()));
    let node = &cluster.0[1];
    write(&cluster, &["TS.CREATE {hello} LABELS a b".to_owned()]);
    node.ok("FT.CREATE secret PREFIX 1 s SCHEMA t TEXT");
    node.ok("ACL SETUSER app on >pw %R~d:* +@all -@admin");

    let mut app = node.client();
    app.line("AUTH app pw");
    assert_eq!(app.shown("FT.SEARCH i * LIMIT 0 0"), "[(int) 300]");
    assert_eq!(app.shown("FT.ALIASADD mine i"), "OK");
    for line in [
        "FT.SEARCH secret *",
        "FT.DROPINDEX secret",
        "FT.DROPINDEX i DD",
        "FT.ALIASADD a secret",
        "TS.QUERYINDEX a=b",
        "CLUSTER PART 1 a b",
    ] {
        assert!(app.shown(line).contains("NOPERM"), "{line}");
    }

    cluster.0[2].ok("ACL SETUSER link -cluster|part");
    assert_error(node, SCORES, "masterauth");
    wait_until("the finding", || ask(node, "RECORDER FINDINGS").contains("refuses the queries"));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn two_hundred_queries_at_once_on_each_node_all_end() {
    let cluster = indexed(3, PATIENT);
    let mut clients: Vec<Client> = cluster.0.iter().cycle().take(600).map(Node::client).collect();
    for client in &mut clients {
        client.send(&["FT.SEARCH", "i", "se*"]);
    }

    let expected = cluster.0[0].client().line("FT.SEARCH i se*");
    for client in &mut clients {
        assert_eq!(client.reply(), expected);
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn the_indexes_of_redis_stack_are_united_after_the_switch() {
    let stack = Program::Redis("redis-stack");
    let cluster =
        Cluster::start_with(&[&stack, &stack, &Ochre, &Ochre], 2, "cluster-node-timeout 20000\n");
    for (at, node) in cluster.0[..2].iter().enumerate() {
        for (name, field) in [("i", "title".to_owned()), ("odd", format!("field{at}"))] {
            // Stack takes the name for a key. Only the owner of its slot refuses the import.
            let slot = slot_of(name.as_bytes());
            let mut client = node.client();
            client.line(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", cluster.0[1 - at].id()));
            client.line("ASKING");
            assert_eq!(client.shown(&format!("FT.CREATE {name} SCHEMA {field} TEXT")), "OK");
            node.ok(&format!("CLUSTER SETSLOT {slot} STABLE"));
        }
    }
    write(&cluster, &Corpus::new(300, 1).writes);
    let ids = cluster.ids();

    cluster.0[2].ok("CLUSTER FAILOVER");
    cluster.taken_over(&ids[0], &ids[2]);
    assert_error(
        &cluster.0[2],
        "FT.SEARCH i *",
        &format!("{} cannot take part", cluster.0[1].address()),
    );
    cluster.0[3].ok("CLUSTER FAILOVER");
    cluster.taken_over(&ids[1], &ids[3]);

    wait_until("search", || ask(&cluster.0[3], "FT.SEARCH i * LIMIT 0 0") == "[(int) 300]");
    assert_error(&cluster.0[3], "FT.SEARCH odd *", "different definitions");
    cluster.0[3].ok("FT.DROPINDEX odd");
    wait_until("Redis has dropped it", || ask(&cluster.0[1], "FT._LIST") == "[i]");

    cluster.0[3].ok("FLUSHALL");
    wait_until("Redis is empty", || ask(&cluster.0[1], "DBSIZE") == "(int) 0");
    wait_until("Redis has the index again", || ask(&cluster.0[1], "FT._LIST") == "[i]");
}

#[test]
fn no_shard_skips_its_scan_and_no_older_key_is_deleted() {
    let cluster = indexed(3, PATIENT);
    let node = &cluster.0[1];
    let count = |query: &str| ask(node, &format!("FT.SEARCH late {query} LIMIT 0 0"));
    node.ok("FT.CREATE late SKIPINITIALSCAN SCHEMA body TEXT NOSTEM");
    node.ok("FT.SYNUPDATE late group server skipinitialscan");

    assert_error(node, "FT.DROPINDEX late DD", "older keys");
    assert_eq!(count("*"), "[(int) 300]");
    assert_eq!(count("skipinitialscan"), count("server"));
}

#[test]
fn a_change_does_not_begin_while_a_shard_refuses_writes() {
    let cluster = indexed(3, PATIENT);
    cluster.0[2].ok("CONFIG SET min-replicas-to-write 1");

    for change in ["FT.DICTADD words one", "FT.DROPINDEX i DD"] {
        assert_error(&cluster.0[1], change, "answers: NOREPLICAS");
        assert_eq!(ask(&cluster.0[1], "FT.SEARCH i * LIMIT 0 0"), "[(int) 300]");
    }
}

#[test]
fn a_query_obeys_client_reply_and_outlasts_a_half_close() {
    let cluster = indexed(3, PATIENT);
    let mut client = cluster.0[1].client();
    let query = "FT.SEARCH i * LIMIT 0 0";

    let lines =
        ["CLIENT REPLY SKIP", query, "CLIENT REPLY OFF", query, "CLIENT REPLY ON", query, "PING"];
    for text in lines {
        client.send(&line::words(text));
    }
    client.finish_sending();
    assert_eq!(client.until_closed(), b"+OK\r\n*1\r\n:300\r\n+PONG\r\n");
}

#[test]
fn a_replaced_owner_of_slot_0_cannot_change_the_definitions() {
    let cluster = indexed(4, PATIENT);
    let successor = cluster.0[3].id();
    cluster.0[0].ok("DEBUG DROP-CLUSTER-PACKET-FILTER -2");
    cluster.0[3].ok("CLUSTER FAILOVER TAKEOVER");
    wait_until("the takeover", || !cluster.0[1].nodes()[&successor].slots.is_empty());

    assert_error(&cluster.0[0], "FT.DROPINDEX i", "do not agree on the owner of slot 0");
    assert_eq!(ask(&cluster.0[1], "FT._LIST"), "[i]");
}

#[test]
fn no_restart_brings_back_the_indexes_of_a_reset_node() {
    let mut cluster = Cluster::start_with(&[&Ochre; 2], 1, &format!("{PATIENT}appendonly yes\n"));
    cluster.0[0].ok(CREATE);
    wait_until("the replica has the index and an AOF", || {
        let rewrites = ["aof_rewrite_scheduled", "aof_rewrite_in_progress"];
        ask(&cluster.0[1], "FT._LIST") == "[i]"
            && rewrites.iter().all(|it| cluster.0[1].client().info("persistence", it) == "0")
    });

    for node in cluster.0.iter_mut().rev() {
        node.ok("CLUSTER RESET HARD");
        wait_until("the index is gone", || ask(node, "FT._LIST") == "[]");
        // The reply to a later write shows that the AOF has the reset.
        node.ok("FUNCTION FLUSH");

        for _ in 0..2 {
            node.kill();
            node.restart();
            assert_eq!(ask(node, "FT._LIST"), "[]");
        }
    }
}

#[test]
fn all_shards_use_the_scorer_of_the_asked_node() {
    let cluster = Cluster::start_with(&[&Ochre; 2], 2, PATIENT);
    let writes = (0..20).map(|n| format!("HSET d:{n} t '{}other'", "word ".repeat(n + 1)));
    write(&cluster, &Vec::from_iter(writes));
    let node = &cluster.0[0];
    node.ok("FT.CREATE scored SCHEMA t TEXT");
    node.ok("CONFIG SET search-default-scorer DISMAX");

    let query = "FT.SEARCH scored word NOCONTENT WITHSCORES LIMIT 0 20";
    assert_eq!(ask(node, query), ask(node, &format!("{query} SCORER DISMAX")));
    assert_ne!(ask(node, query), ask(&cluster.0[1], query));
}
