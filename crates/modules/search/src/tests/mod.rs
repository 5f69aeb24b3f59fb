//! Random queries and aggregations against a plain scan of the documents, in process.
//!
//! Between the queries, documents are written, deleted and expire, the background work advances by
//! single steps, and FT.ALTER adds a field. At the end, the index must equal one that is built anew.

mod bench;

use std::collections::{BTreeMap, BTreeSet};

use ochre_base::cases;
use ochre_base::rng::Rng;
use ochre_resp::parse::Value;

use self::bench::{Bench, text};

/// No word is a stop word, and each is its own stem.
const WORDS: [&str; 14] = [
    "red", "reed", "rod", "bed", "bird", "blur", "green", "grew", "cat", "cart", "car", "dog",
    "zebra", "x1",
];
const SCHEMA: &str = "PREFIX 1 d: SCHEMA title TEXT NOSTEM WITHSUFFIXTRIE body TEXT NOSTEM tags TAG SORTABLE \
    kind TAG n NUMERIC INDEXMISSING flat VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2 \
    graph VECTOR HNSW 10 TYPE UINT8 DIM 2 DISTANCE_METRIC L2 M 4 EF_CONSTRUCTION 8";
const ADDED: &str = "late NUMERIC";
/// Number of distinct tags.
const TAGS: u64 = 30;

#[derive(Debug, Clone)]
struct Doc {
    title: Vec<&'static str>,
    body: Vec<&'static str>,
    tags: BTreeSet<u64>,
    kind: u64,
    n: Option<u64>,
    late: u64,
    /// Two letters.
    vector: String,
    expiry_ms: Option<i64>,
}

impl Doc {
    fn has_word(&self, test: impl Fn(&str) -> bool) -> bool {
        self.title.iter().chain(&self.body).any(|word| test(word))
    }

    fn distance(&self, other: &str) -> u64 {
        self.vector.bytes().zip(other.bytes()).map(|(a, b)| u64::from(a.abs_diff(b)).pow(2)).sum()
    }
}

/// A query's text, and the test that a document matches it.
struct Query(String, Box<dyn Fn(&Doc) -> bool>);

fn query(text: String, test: impl Fn(&Doc) -> bool + 'static) -> Query {
    Query(format!("({text})"), Box::new(test))
}

fn levenshtein(a: &[u8], b: &[u8]) -> usize {
    match (a, b) {
        ([], rest) | (rest, []) => rest.len(),
        ([x, a @ ..], [y, b @ ..]) if x == y => levenshtein(a, b),
        _ => {
            1 + levenshtein(&a[1..], &b[1..])
                .min(levenshtein(&a[1..], b))
                .min(levenshtein(a, &b[1..]))
        }
    }
}

struct World {
    bench: Bench,
    rng: Rng,
    keys: u64,
    docs: BTreeMap<String, Doc>,
    is_altered: bool,
}

impl World {
    /// A word. Later ones are rare.
    fn word(&mut self) -> &'static str {
        let limit = 1 + self.rng.below(WORDS.len() as u64);
        WORDS[self.rng.below(limit) as usize]
    }

    fn words(&mut self, most: u64) -> Vec<&'static str> {
        (0..=self.rng.below(most)).map(|_| self.word()).collect()
    }

    fn vector(&mut self) -> String {
        (0..2).map(|_| char::from(b'a' + self.rng.below(26) as u8)).collect()
    }

    fn write(&mut self, key: String) {
        let new = Doc {
            title: self.words(3),
            body: self.words(12),
            tags: (0..=self.rng.below(2)).map(|_| self.rng.below(TAGS)).collect(),
            kind: self.rng.below(4),
            n: (self.rng.below(8) != 0).then(|| self.rng.below(200)),
            late: self.rng.below(10),
            vector: self.vector(),
            expiry_ms: None,
        };
        // Most updates leave some fields as they are.
        let doc = match (self.docs.remove(&key), self.rng.below(4)) {
            (None, _) => new,
            (Some(old), 0) => Doc { n: new.n, late: new.late, ..old },
            (Some(old), 1) => Doc { body: new.body, tags: new.tags, ..old },
            (Some(old), 2) => old,
            (Some(old), _) => Doc { expiry_ms: old.expiry_ms, ..new },
        };
        let Doc { title, body, tags, kind, late, vector, .. } = &doc;
        let tags = Vec::from_iter(tags.iter().map(|tag| format!("t{tag}"))).join(",");
        let texts = format!("title '{}' body '{}'", title.join(" "), body.join(" "));
        let others = format!("tags {tags} kind k{kind} late {late} flat {vector} graph {vector}");
        self.bench.run(&format!("HSET {key} {texts} {others}"));
        self.bench.run(&doc.n.map_or(format!("HDEL {key} n"), |n| format!("HSET {key} n {n}")));
        self.docs.insert(key, doc);
    }

    fn change(&mut self, deletes_most: bool) {
        let key = format!("d:{}", self.rng.below(self.keys));
        match self.rng.below(if deletes_most { 3 } else { 12 }) {
            0 | 1 => {
                self.bench.run(&format!("DEL {key}"));
                self.docs.remove(&key);
            }
            3 => {
                let at_ms = self.bench.now_ms + 1 + self.rng.below(50) as i64;
                self.bench.run(&format!("PEXPIREAT {key} {at_ms}"));
                self.docs.entry(key).and_modify(|doc| doc.expiry_ms = Some(at_ms));
            }
            4 => {
                self.bench.now_ms += 1;
                self.docs.retain(|_, doc| doc.expiry_ms.is_none_or(|at| at >= self.bench.now_ms));
            }
            5 => self.bench.work(),
            _ => self.write(key),
        }
    }

    fn query(&mut self, depth: u32) -> Query {
        let word = self.word();
        let other = self.word();
        let number = self.rng.below(200);
        let width = [1, 10, 150][self.rng.below(3) as usize];
        match self.rng.below(if depth == 0 { 12 } else { 20 }) {
            0 | 1 => query(word.into(), move |doc| doc.has_word(|it| it == word)),
            2 => query(format!("@title:{word}"), move |doc| doc.title.contains(&word)),
            3 => query(format!("{}*", &word[..2]), move |doc| {
                doc.has_word(|it| it.starts_with(&word[..2]))
            }),
            4 => {
                let end = &word[word.len() - 2..];
                query(format!("*{end}"), move |doc| doc.has_word(|it| it.ends_with(end)))
            }
            5 => query(format!("*{}*", &word[..2]), move |doc| {
                doc.has_word(|it| it.contains(&word[..2]))
            }),
            6 => {
                let is_near = move |it: &&str| levenshtein(it.as_bytes(), word.as_bytes()) <= 1;
                let near = Vec::from_iter(WORDS.into_iter().filter(is_near));
                query(format!("%{word}%"), move |doc| doc.has_word(|it| near.contains(&it)))
            }
            7 => query(format!("\"{word} {other}\""), move |doc| {
                // The words of all fields are numbered in one sequence.
                [&doc.title[..], &doc.body].concat().windows(2).any(|pair| pair == [word, other])
            }),
            8 => {
                let tags =
                    BTreeSet::from_iter((0..width.min(20)).map(|_| self.rng.below(TAGS + 5)));
                let list = Vec::from_iter(tags.iter().map(|tag| format!("t{tag}"))).join("|");
                query(format!("@tags:{{{list}}}"), move |doc| !doc.tags.is_disjoint(&tags))
            }
            9 => query(format!("@n:[({number} {}]", number + width), move |doc| {
                doc.n.is_some_and(|n| n > number && n <= number + width)
            }),
            10 if self.is_altered && number < 20 => {
                query("@late:[2 4]".into(), |doc| (2..=4).contains(&doc.late))
            }
            10 => query("ismissing(@n)".into(), |doc| doc.n.is_none()),
            11 => query("@flat:[VECTOR_RANGE 90 $v]".into(), |doc| doc.distance("mm") <= 90),
            12 | 13 => {
                let Query(text, test) = self.query(depth - 1);
                query(format!("-{text}"), move |doc| !test(doc))
            }
            14 => {
                let Query(text, test) = self.query(depth - 1);
                query(format!("{text} ~{}", self.query(0).0), test)
            }
            choice => {
                let Query(left, is_left) = self.query(depth - 1);
                let Query(right, is_right) = self.query(depth - 1);
                if choice < 18 {
                    query(format!("{left} {right}"), move |doc| is_left(doc) && is_right(doc))
                } else {
                    query(format!("{left} | {right}"), move |doc| is_left(doc) || is_right(doc))
                }
            }
        }
    }

    /// Asks one question about the matches of a random query.
    fn check(&mut self) {
        let Query(query, test) = if self.rng.below(6) == 0 {
            Query("*".into(), Box::new(|_| true))
        } else {
            self.query(2)
        };
        let matches = Vec::from_iter(self.docs.iter().filter(|(_, doc)| test(doc)));
        let mut question = Question { bench: &mut self.bench, query, matches };
        let skipped = self.rng.below(4) as usize;
        match self.rng.below(9) {
            0 => question.count(),
            1 => question.keys(),
            2 => question.sorted(skipped, false),
            3 => question.sorted(skipped, true),
            4 => question.sorted_by_unsortable(),
            5 => question.without_count(),
            6 => question.groups(),
            7 => question.limited(),
            _ => question.nearest(),
        }
    }
}

/// A query with the documents that must match it.
struct Question<'a> {
    bench: &'a mut Bench,
    query: String,
    matches: Vec<(&'a String, &'a Doc)>,
}

impl Question<'_> {
    /// Runs a command on the query. Returns the total, and the elements after it.
    fn ask(&mut self, command: &str, options: &str) -> (usize, Vec<Value>) {
        let reply = self
            .bench
            .run(&format!("{command} i '{}' {options} PARAMS 2 v mm DIALECT 2", self.query));
        let (total, rest) = reply.items().unwrap().split_first().unwrap();
        (total.integer().unwrap() as usize, rest.to_vec())
    }

    /// The documents of some keys, which must be distinct matches.
    fn docs_of<'v>(&self, keys: impl Iterator<Item = &'v Value>) -> Vec<&Doc> {
        let mut left = BTreeMap::from_iter(self.matches.iter().copied());
        keys.map(|key| left.remove(&text(key)).expect(&self.query)).collect()
    }

    fn count(&mut self) {
        assert_eq!(self.ask("FT.SEARCH", "LIMIT 0 0").0, self.matches.len(), "{}", self.query);
    }

    fn keys(&mut self) {
        let (total, keys) = self.ask("FT.SEARCH", "NOCONTENT LIMIT 0 10000");
        assert_eq!(
            [total, self.docs_of(keys.iter()).len()],
            [self.matches.len(); 2],
            "{}",
            self.query
        );
    }

    /// The numbers of the matches in the order of SORTBY.
    fn sorted_numbers(&self, is_descending: bool) -> Vec<Option<u64>> {
        let mut all = Vec::from_iter(self.matches.iter().map(|(_, doc)| doc.n));
        all.sort_by_key(|n| n.map_or(u64::MAX, |n| if is_descending { 1000 - n } else { n }));
        all
    }

    fn sorted(&mut self, skipped: usize, is_descending: bool) {
        let order = if is_descending { "DESC" } else { "ASC" };
        let expected =
            Vec::from_iter(self.sorted_numbers(is_descending).into_iter().skip(skipped).take(7));
        let (total, keys) =
            self.ask("FT.SEARCH", &format!("NOCONTENT SORTBY n {order} LIMIT {skipped} 7"));
        assert_eq!(total, self.matches.len(), "{}", self.query);
        assert!(
            self.docs_of(keys.iter()).iter().map(|doc| doc.n).eq(expected.clone()),
            "{}",
            self.query
        );
        let steps = format!("LOAD 2 @__key @kind SORTBY 2 @n {order} LIMIT {skipped} 7");
        let (_, rows) = self.ask("FT.AGGREGATE", &steps);
        let keys = rows.iter().map(|row| &row.items().unwrap()[1]);
        assert!(self.docs_of(keys).iter().map(|doc| doc.n).eq(expected), "{}", self.query);
    }

    fn sorted_by_unsortable(&mut self) {
        let mut expected = Vec::from_iter(self.matches.iter().map(|(_, doc)| doc.kind));
        expected.sort_unstable();
        expected.truncate(30);
        let (_, keys) = self.ask("FT.SEARCH", "NOCONTENT SORTBY kind LIMIT 0 30");
        assert!(
            self.docs_of(keys.iter()).iter().map(|doc| doc.kind).eq(expected),
            "{}",
            self.query
        );
    }

    fn without_count(&mut self) {
        let (total, keys) = self.ask("FT.SEARCH", "NOCONTENT WITHOUTCOUNT LIMIT 2 5");
        let expected = self.matches.len().saturating_sub(2).min(5);
        assert_eq!([total, self.docs_of(keys.iter()).len()], [expected; 2], "{}", self.query);
    }

    /// Groups by a field that the index has, and by one that is read from the documents.
    fn groups(&mut self) {
        for field in ["tags", "kind"] {
            let mut expected = BTreeMap::<String, [u64; 2]>::new();
            for (_, doc) in self.matches.iter().filter(|(_, doc)| doc.n > Some(20)) {
                let tags = Vec::from_iter(doc.tags.iter().map(|tag| format!("t{tag}"))).join(",");
                let group = if field == "tags" { tags } else { format!("k{}", doc.kind) };
                let [count, sum] = expected.entry(group).or_default();
                *count += 1;
                *sum += 2 * doc.n.unwrap();
            }
            let steps = format!(
                "FILTER @n>20 APPLY 2*@n AS m GROUPBY 1 @{field} REDUCE COUNT 0 REDUCE SUM 1 @m"
            );
            let (total, rows) = self.ask("FT.AGGREGATE", &steps);
            let found = rows
                .iter()
                .map(|row| row.items().unwrap())
                .map(|row| (text(&row[1]), [&row[3], &row[5]].map(|it| text(it).parse().unwrap())));
            assert_eq!(
                (total, BTreeMap::from_iter(found)),
                (expected.len(), expected),
                "{}",
                self.query
            );
        }
    }

    /// Two pages without an order have no row in common.
    fn limited(&mut self) {
        let (_, first) = self.ask("FT.AGGREGATE", "LOAD 1 @__key LIMIT 0 6");
        let (total, second) = self.ask("FT.AGGREGATE", "WITHCOUNT LOAD 1 @__key LIMIT 6 6");
        let keys = first.iter().chain(&second).map(|row| &row.items().unwrap()[1]);
        assert_eq!(self.docs_of(keys).len(), self.matches.len().min(12), "{}", self.query);
        assert_eq!(total, self.matches.len(), "{}", self.query);
    }

    fn nearest(&mut self) {
        let mut expected = Vec::from_iter(self.matches.iter().map(|(_, doc)| doc.distance("mm")));
        expected.sort_unstable();
        expected.truncate(5);
        let filter = self.query.clone();
        // A walk with so long a list of candidates reaches every node.
        for field in ["flat $v", "graph $v EF_RUNTIME 600"] {
            self.query = format!("{filter}=>[KNN 5 @{field} AS d]");
            let (_, keys) = self.ask("FT.SEARCH", "NOCONTENT SORTBY d");
            let found =
                Vec::from_iter(self.docs_of(keys.iter()).iter().map(|doc| doc.distance("mm")));
            assert_eq!(found, expected, "{}", self.query);
        }
    }
}

/// The scores of a query and the counts of FT.INFO, which depend on all documents.
fn figures(bench: &mut Bench, index: &str) -> BTreeMap<String, String> {
    let found =
        bench.run(&format!("FT.SEARCH {index} 'red|cat*' WITHSCORES NOCONTENT LIMIT 0 10000"));
    let info = bench.run(&format!("FT.INFO {index}"));
    let counts =
        ["num_docs", "num_terms", "num_records", "offset_vectors_sz_mb", "key_table_size_mb"];
    let counts = info.items().unwrap().chunks(2).filter(|pair| counts.contains(&&*text(&pair[0])));
    let pairs = found.items().unwrap()[1..].chunks(2).chain(counts);
    pairs.map(|pair| (text(&pair[0]), text(&pair[1]))).collect()
}

fn run(seed: u64, keys: u64, rounds: u64) {
    let mut world = World {
        bench: Bench::new(),
        rng: Rng::new(seed),
        keys,
        docs: BTreeMap::new(),
        is_altered: false,
    };
    // The first scan finds these.
    for key in 0..keys {
        world.write(format!("d:{key}"));
    }
    world.bench.run(&format!("FT.CREATE i {SCHEMA}"));
    for round in 0..rounds {
        if round == rounds / 4 {
            world.bench.run(&format!("FT.ALTER i SCHEMA ADD {ADDED}"));
            world.is_altered = true;
        }
        let deletes_most = round > rounds * 3 / 4;
        for _ in 0..world.rng.below(keys / 40 + 4) {
            world.change(deletes_most);
        }
        world.check();
    }
    // An expired key counts for the scores until it is deleted.
    for key in 0..keys {
        world.bench.run(&format!("EXISTS d:{key}"));
    }
    world.bench.run(&format!("FT.CREATE anew {SCHEMA} {ADDED}"));
    world.bench.run("FT.SEARCH i '@late:[0 0]'");
    assert_eq!(figures(&mut world.bench, "i"), figures(&mut world.bench, "anew"), "seed {seed}");
}

#[test]
fn queries_on_few_documents_agree_with_a_scan() {
    (0..cases::count(6)).for_each(|seed| run(seed, 60, 600));
}

/// With so many, queries take their plans for large results, and go on during the scan of FT.ALTER.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn queries_on_many_documents_agree_with_a_scan() {
    run(7, 2500, 700);
}

#[test]
fn changes_that_follow_an_expire_reach_a_busy_index() {
    let mut bench = Bench::new();
    let write = |bench: &mut Bench, lines: &[&str]| {
        for line in lines {
            bench.run(line);
            bench.work();
        }
    };
    let count = |bench: &mut Bench, word: &str| {
        text(&bench.run(&format!("FT.SEARCH i {word} LIMIT 0 0")).items().unwrap()[0])
    };
    write(&mut bench, &["FT.CREATE i SCHEMA t TEXT", "HSET d t red", "EXPIRE d 100"]);

    let catalog = bench.search().catalog();
    let slow_query = catalog.find(b"i").unwrap().read();
    write(&mut bench, &["EXPIRE d 200", "HSET d t green", "EXPIRE d 1"]);
    drop(slow_query);
    assert_eq!(["red", "green"].map(|word| count(&mut bench, word)), ["0", "1"]);

    bench.now_ms += 2000;
    assert_eq!(count(&mut bench, "green"), "0");
}
