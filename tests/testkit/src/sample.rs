//! A key of every type, and arbitrary commands on them.
//!
//! The commands have the syntax of [`crate::generator`], but their values are often nonsense. A
//! string of bytes makes every choice ([`Choices`]). A fuzzer mutates it; a test makes it at random.

pub use crate::generator::table::Row;
use crate::generator::table::{self, Argument, Walker};
use crate::{Client, Value, line, push_command};

/// The keys of [`fill`], each with the group or the prefix of its commands.
pub const KEYS: [&str; 18] = [
    "string",
    "list",
    "hash",
    "set",
    "sorted-set",
    "stream",
    "geo",
    "hyperloglog",
    "bitmap",
    "array",
    "json",
    "bf",
    "cf",
    "cms",
    "topk",
    "tdigest",
    "ts",
    "vectors",
];

const CREATE: &str = r#"
    XGROUP CREATE stream g 0 MKSTREAM
    JSON.SET json $ '{"n":1,"text":"a b","o":{"t":true},"a":[]}'
    CMS.INITBYDIM cms 100 4
    TOPK.RESERVE topk 20
    TDIGEST.CREATE tdigest
    TS.CREATE ts LABELS l v
    FT.CREATE idx PREFIX 1 doc: SCHEMA text TEXT n NUMERIC SORTABLE tag TAG v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2
    FT.CREATE jdx ON JSON PREFIX 1 json SCHEMA $.text AS text TEXT $.n AS n NUMERIC
    FT.SUGADD suggestions word 1"#;

/// The commands that add element `#` to each key.
const ADD: &str = r#"
    APPEND string 'a b # '
    RPUSH list #
    HSET hash # #
    SADD set # m#
    ZADD sorted-set # m#
    XADD stream #-1 f #
    GEOADD geo 1.# 2.# m#
    PFADD hyperloglog #
    SETBIT bitmap #00 1
    ARSET array # #
    JSON.ARRAPPEND json $.a '{"n":#}'
    BF.ADD bf #
    CF.ADD cf #
    CMS.INCRBY cms # 1
    TOPK.ADD topk #
    TDIGEST.ADD tdigest #
    TS.ADD ts # #"#;
/// Like [`ADD`], for what is slow to index. It gets fewer elements.
const ADD_INDEXED: &str = "
    VADD vectors VALUES 2 # 1 m# SETATTR '{\"n\":#}'
    HSET doc:# text 'a b word#' n # tag t# v abcdefgh";
const INDEXED_MAX: usize = 500;

const NUMBERS: &str = "1 0 2 -1 1 3 10 -5 100 0.5 19.99 -0 1152921504606846976 1000000 -1000000 2147483648 9223372036854775807 \
    -9223372036854775808 18446744073709551615 1e308 inf -inf nan";
const WORDS: &str = "1 m1 2 0 - + * $ > (1 [m -inf +inf 1-1 a word1 n @n text g u8 #1 avg COUNT SUM \
    abcdefgh \"s\" [1,2] {\"k\":{}} m* 19.99 9223372036854775807 1000000";
const PATHS: &str = "$ . $.a $.a[*] $..n $.n $.text $.o $.o.t $.a[0,0] $..* $.a[?(@.n>1)] $.new";
const QUERIES: &str = "* a word* @n:[0,9] @tag:{t1} -a|b %word% \"a\" *=>[KNN";

/// Creates each of [`KEYS`] with about `size` elements, and the indexes `idx` and `jdx`.
pub fn fill(client: &mut Client, size: usize) {
    fill_with(client, size, |_| true);
}

/// Like [`fill`], with only the commands whose names are `chosen`.
pub fn fill_with(client: &mut Client, size: usize, chosen: impl Fn(&str) -> bool) {
    let is_chosen = |line: &&str| line.split_whitespace().next().is_some_and(&chosen);
    let mut lines = vec![CREATE.to_owned()];
    for number in 1..=size {
        let indexed = if number <= INDEXED_MAX { ADD_INDEXED } else { "" };
        lines.push([ADD, indexed].concat().replace('#', &number.to_string()));
    }
    lines.push("XREADGROUP GROUP g c COUNT 2 STREAMS stream >".to_owned());
    for batch in lines.chunks(100) {
        let commands = batch.iter().flat_map(|it| it.lines()).filter(is_chosen);
        let commands = Vec::from_iter(commands);
        let mut bytes = Vec::new();
        for command in &commands {
            push_command(&mut bytes, &line::words(command));
        }
        client.send_raw(&bytes);
        for command in commands {
            let reply = client.reply();
            assert!(!matches!(reply, Value::Error(_)), "{command}: {}", line::show(&reply));
        }
    }
}

/// Input bytes that drive the generator's choices. Once they are used up, the first option is
/// always chosen.
#[derive(Debug)]
pub struct Choices<'a>(pub &'a [u8]);

impl Choices<'_> {
    /// Chooses a number below `count`.
    pub fn below(&mut self, count: usize) -> usize {
        let bytes = self.take(if count > 256 { 2 } else { 1 });
        bytes.iter().fold(0, |sum, byte| sum * 256 + usize::from(*byte)) % count
    }

    fn take(&mut self, count: usize) -> &[u8] {
        self.0.split_off(..count.min(self.0.len())).unwrap_or_default()
    }

    /// Chooses one of the words, the early ones more often. Some choices are bytes of the input.
    fn word(&mut self, words: &str) -> Vec<u8> {
        let words = Vec::from_iter(words.split_whitespace());
        let count = match self.below(16) {
            0..=9 => words.len().min(4),
            10..=14 => words.len(),
            _ => {
                let length = self.below(40);
                return self.take(length).to_vec();
            }
        };
        words[self.below(count)].into()
    }
}

/// The descriptions of all data commands, by name.
pub fn rows(client: &mut Client) -> Vec<Row> {
    table::rows(client, table::is_on_data)
}

/// A call that [`Choices`] decide.
struct Arbitrary<'a, 'c> {
    row: &'a Row,
    choices: &'a mut Choices<'c>,
    words: Vec<Vec<u8>>,
}

impl Walker<'_> for Arbitrary<'_, '_> {
    fn times(&mut self, argument: &Argument) -> usize {
        if argument.is_optional && self.choices.below(3) < 2 {
            return 0;
        }
        if argument.is_multiple { self.choices.below(4).max(1) } else { 1 }
    }

    fn alternative(&mut self, choice: &Argument) -> usize {
        self.choices.below(choice.parts.len())
    }

    fn token(&mut self, argument: &Argument) {
        self.words.push(argument.token.clone().into());
    }

    fn value(&mut self, argument: &Argument) {
        self.words.push(self.row.value(&argument.kind, &argument.name, self.choices));
    }
}

impl Row {
    /// The one of [`KEYS`] that suits the command, if any.
    pub fn key(&self) -> Option<&'static str> {
        KEYS.into_iter().find(|key| *key == self.family())
    }

    /// Generates one invocation of this command.
    pub fn command(&self, choices: &mut Choices<'_>) -> Vec<Vec<u8>> {
        let words = Vec::from_iter(self.name.split('|').map(Vec::from));
        let mut call = Arbitrary { row: self, choices, words };
        self.walk(&mut call);
        call.words
    }

    fn value(&self, kind: &str, name: &str, choices: &mut Choices<'_>) -> Vec<u8> {
        if kind == "key" {
            let own = self.key().filter(|_| choices.below(8) < 7);
            return own.unwrap_or_else(|| KEYS[choices.below(KEYS.len())]).into();
        }
        choices.word(match name {
            "index" if self.name.starts_with("ft.") => "idx jdx",
            "path" => PATHS,
            "query" => QUERIES,
            "group" => "g",
            "filter" => "l=v l!=w l=(v,w)",
            "encoding" => "u8 i64 i1 u63",
            "start" | "from" | "min" => "0 - -inf 1 (1 [m -5 9223372036854775807",
            "end" | "stop" | "to" | "max" => "-1 + +inf 9999999 1 0 (m2 9223372036854775807",
            _ if kind == "string" || kind == "pattern" => WORDS,
            _ => NUMBERS,
        })
    }
}
