//! Search on real text: generated queries beside Redis Stack, and the faults that small examples hide (R10.2).

use ochre_base::rng::Rng;
use ochre_testkit::generator::Connection;
use ochre_testkit::line::{self, show};
use ochre_testkit::{Client, Server, Value};

use super::STACK;
use crate::{PrintSeed, seed};

pub(crate) const CREATE: &str = "FT.CREATE i PREFIX 1 d: SCHEMA title TEXT WEIGHT 2 body TEXT page TAG SORTABLE \
    initial TAG length NUMERIC SORTABLE v VECTOR FLAT 6 TYPE UINT8 DIM 8 DISTANCE_METRIC L2";

/// The lines of this project's manual as documents, and random queries with their words.
pub(crate) struct Corpus {
    /// One HSET for each document.
    pub(crate) writes: Vec<String>,
    words: Vec<String>,
    rng: Rng,
}

impl Corpus {
    pub(crate) fn new(count: usize, seed: u64) -> Self {
        let dir = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs")).unwrap();
        let mut paths = Vec::from_iter(dir.map(|it| it.unwrap().path()).filter(|it| it.is_file()));
        paths.sort();

        let mut corpus = Self { writes: Vec::new(), words: Vec::new(), rng: Rng::new(seed) };
        for (page, path) in paths.iter().enumerate() {
            for line in String::from_utf8_lossy(&std::fs::read(path).unwrap()).lines() {
                let words = Vec::from_iter(
                    line.split(|it: char| !it.is_ascii_alphabetic()).filter(|it| it.len() > 1),
                );
                if words.len() > 6 && corpus.writes.len() < count {
                    corpus.add(page, &words);
                }
            }
        }

        // Redis Stack finds the phrase "a a" in a text with one "a".
        corpus.words.dedup();
        corpus
    }

    fn add(&mut self, page: usize, words: &[&str]) {
        let [title, body] = [&words[..3], &words[3..]].map(|it| it.join(" "));
        let others = format!(
            "page p{page} initial {} length {} v {}",
            &title[..1],
            body.len(),
            self.vector()
        );
        self.writes
            .push(format!("HSET d:{} title '{title}' body '{body}' {others}", self.writes.len()));

        let is_useful = |word: &String| word.len() > 4 && !word.starts_with("the");
        self.words.extend(words.iter().map(|it| it.to_lowercase()).filter(is_useful));
    }

    pub(crate) fn vector(&mut self) -> String {
        (0..8).map(|_| char::from(b'a' + self.rng.below(26) as u8)).collect()
    }

    /// A query in dialect 2.
    pub(crate) fn query(&mut self, depth: u32) -> String {
        let at = self.rng.below(self.words.len() as u64 - 1) as usize;
        let [word, next] = [at, at + 1].map(|at| self.words[at].clone());
        let field = ["", "", "@title:", "@body:"][self.rng.below(4) as usize];

        match self.rng.below(if depth == 0 { 10 } else { 18 }) {
            0 => format!("{field}{word}"),
            1 => format!("{field}({word} {next})"),
            2 => format!("{field}{}*", &word[..2]),
            3 => format!("{field}*{}", &word[word.len() - 4..]),
            4 => format!("{field}*{}*", &word[1..4]),
            5 => format!("{field}%{word}%"),
            6 => format!("\"{word} {next}\""),
            7 => format!("@page:{{p{} | p1*}}", at % 9),
            8 => format!("@length:[{} {}]", at % 90, at % 90 + at % 70),
            9 => format!("{field}({word}|{next})"),
            choice => {
                let operator = [" ", " | ", " -", " ~"][choice as usize % 4];
                format!("({}){operator}({})", self.query(depth - 1), self.query(depth - 1))
            }
        }
    }
}

fn sorted_items(reply: &Value) -> Vec<String> {
    let mut items = Vec::from_iter(
        reply.items().unwrap_or_else(|| panic!("{}", show(reply)))[1..].iter().map(show),
    );
    items.sort();
    items
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn generated_queries_on_real_text_agree_with_redis_stack() {
    const EXPRESSIONS: [&str; 6] = [
        "floor(@length/7)^2%5",
        "upper(substr(@title,1,2))",
        "strlen(@title)>15&&@length<60",
        "ceil(log2(@length))-sqrt(4)",
        "contains(@title,\"e\")",
        "format(\"%s-%s\",@page,startswith(@title,\"The\"))",
    ];

    let seed = PrintSeed(seed());
    let mut corpus = Corpus::new(4000, seed.0);
    let servers = [Server::ochre(&[]), Server::start(&STACK, &[])];
    let mut clients = servers.each_ref().map(Server::client);
    for client in &mut clients {
        client.line(CREATE.split(" v VECTOR").next().unwrap());
        client.pipeline(&Vec::from_iter(corpus.writes.iter().map(|it| line::words(it))));
    }

    let mut differences = Vec::new();
    for expression in EXPRESSIONS.iter().cycle().take(600) {
        let query = corpus.query(2);
        let steps = format!(
            "LOAD 1 @title APPLY '{expression}' AS x GROUPBY 1 @x REDUCE COUNT 0 REDUCE SUM 1 @length"
        );
        for line in [
            format!("FT.SEARCH i '{query}' NOCONTENT LIMIT 0 9999"),
            format!("FT.AGGREGATE i '{query}' {steps}"),
        ] {
            let [ours, theirs] = clients
                .each_mut()
                .map(|it| sorted_items(&it.line(&format!("{line} TIMEOUT 0 DIALECT 2"))));
            if ours != theirs {
                differences.push(format!("{line}: {} results, not {}", ours.len(), theirs.len()));
                break;
            }
        }
    }

    // About one query in 3,000 differs: see the differences in docs/types/search.md.
    assert!(differences.len() <= 3, "{differences:#?}");
}

fn count(client: &mut Client, query: &str) -> String {
    show(&client.cmd(&["FT.SEARCH", "i", query, "LIMIT", "0", "0", "DIALECT", "2"]))
}

#[test]
fn patterns_and_long_unions_find_their_words() {
    let server = Server::ochre(&[]);
    let client = &mut server.client();
    let words =
        |count, separator| Vec::from_iter((0..count).map(|n| format!("co{n}ee"))).join(separator);
    client.line("FT.CREATE i INDEXALL ENABLE SCHEMA title TEXT body TEXT");
    client.cmd(&["HSET", "many", "body", &words(300, " ")]);
    client.line("HSET one title 'coffee caféine'");

    for query in [
        "@title:co*",
        "@title:*ee",
        "@title:*co*",
        "@title:%%%cofee%%%",
        "w'caf?ine'",
        "w'*?i?e'",
        &words(10_000, "|"),
    ] {
        assert_eq!(count(client, query), "[(int) 1]", "{query:.20}");
    }

    client.line("FT.DICTADD towns Lisbon");
    assert!(client.shown("FT.SPELLCHECK i lisbom TERMS INCLUDE towns").contains("Lisbon"));
    assert!(client.shown("FT.EXPLAIN i ~running").contains("+run"));
    assert!(client.shown("FT.SEARCH i coffee WITHSCORES EXPLAINSCORE").contains("b 0.75"));
    assert!(!client.shown("FT.AGGREGATE i * WITHCURSOR COUNT 2").ends_with("(int) 0]"));
}

#[test]
fn the_nearest_vector_comes_first_and_a_zero_vector_last() {
    const KNN: &str =
        r#"'@t:{a}=>[KNN 2 @v $v]' PARAMS 2 v "\x00\x00\x80\x3f\x00\x00\x00\x00" DIALECT 2"#;
    let server = Server::ochre(&[]);
    let client = &mut server.client();
    client.line("FT.CREATE i ON JSON SCHEMA $.t AS t TAG $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE");
    for (key, vector) in [("zero", "0,0"), ("far", "0,1"), ("near", "1,0")] {
        client.line(&format!(r#"JSON.SET {key} $ '{{"t":"a","v":[{vector}]}}'"#));
    }

    assert_eq!(
        client.shown(&format!("FT.SEARCH i {KNN} NOCONTENT SORTBY __v_score")),
        r#"[(int) 2, "near", "far"]"#
    );
    for steps in ["LIMIT 0 1", "GROUPBY 0 REDUCE FIRST_VALUE 1 @__key"] {
        assert!(
            client.shown(&format!("FT.AGGREGATE i {KNN} LOAD 1 @__key {steps}")).contains("near")
        );
    }
}

#[test]
fn a_query_does_not_wait_for_the_removals_of_a_mass_deletion() {
    let server = Server::ochre(&[]);
    let client = &mut server.client();
    client.line(CREATE);
    client.pipeline(&Vec::from_iter(Corpus::new(1500, 1).writes.iter().map(|it| line::words(it))));
    count(client, "*");

    let query = "FT.SEARCH i 'se*|key' WITHSCORES NOCONTENT";
    let deletion = format!("DEL {}", String::from_iter((100..1500).map(|n| format!("d:{n} "))));
    let replies =
        client.pipeline(&["MULTI", &deletion, query, "INFO search", "EXEC"].map(line::words));
    let [_, at_once, info] = replies[4].items().unwrap() else { panic!("{replies:?}") };
    assert!(!show(info).contains("total_num_docs_in_indexes:100\\r"), "{}", show(info));

    ochre_testkit::raw::wait_until("the removals", || {
        client.info("search", "search_total_num_docs_in_indexes") == "100"
    });
    assert_eq!(*at_once, client.line(query));
}

#[test]
fn queries_pass_a_command_that_waits_for_a_slow_script() {
    let server = Server::ochre(&["--busy-reply-threshold", "600000", "--save", ""]);
    let [client, script, admin] = &mut [(); 3].map(|()| server.client());
    client.line("FT.CREATE i PREFIX 1 d SCHEMA t TEXT");
    script.send(&[
        "EVAL",
        "redis.log(redis.LOG_WARNING, 'spinning') while true do end",
        "1",
        "other",
    ]);
    ochre_testkit::raw::wait_until("the script", || server.log().contains("spinning"));

    admin.send(&["BGSAVE"]);
    for _ in 0..2000 {
        assert_eq!(count(client, "*"), "[(int) 0]");
    }
}
