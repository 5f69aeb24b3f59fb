//! The tests: the built-in ones, or the commands of the command line.

use anyhow::{Result, ensure};
use ochre_base::rng::Rng;
use ochre_cli::words::{Word, text};
use ochre_resp::push_command;

use crate::options::Options;

pub(crate) struct Test {
    pub(crate) title: String,
    /// A command that runs once on each node before the test.
    pub(crate) setup: Option<Vec<Word>>,
    /// Requests that are sent together, in the protocol's format and with their placeholders.
    pub(crate) requests: Vec<Vec<u8>>,
}

/// The names that select a test, its title, and its command. `#` stands for the hash tag in a cluster.
const BUILT_IN: [(&str, &str, &str); 24] = [
    ("ping_inline ping", "PING_INLINE", ""),
    ("ping_mbulk ping", "PING_MBULK", "PING"),
    ("set", "SET", "SET key#:__rand_int__ __data__"),
    ("get", "GET", "GET key#:__rand_int__"),
    ("incr", "INCR", "INCR counter#:__rand_int__"),
    ("lpush", "LPUSH", "LPUSH mylist# __data__"),
    ("rpush", "RPUSH", "RPUSH mylist# __data__"),
    ("lpop", "LPOP", "LPOP mylist#"),
    ("rpop", "RPOP", "RPOP mylist#"),
    ("sadd", "SADD", "SADD myset# element:__rand_int__"),
    ("hset", "HSET", "HSET myhash# element:__rand_int__ __data__"),
    ("spop", "SPOP", "SPOP myset#"),
    ("zadd", "ZADD", "ZADD myzset# SCORE element:__rand_1st__"),
    ("zpopmin", "ZPOPMIN", "ZPOPMIN myzset#"),
    (
        "lrange lrange_100 lrange_300 lrange_500 lrange_600",
        "LPUSH (needed to benchmark LRANGE)",
        "LPUSH mylist# __data__",
    ),
    ("lrange lrange_100", "LRANGE_100 (first 100 elements)", "LRANGE mylist# 0 99"),
    ("lrange lrange_300", "LRANGE_300 (first 300 elements)", "LRANGE mylist# 0 299"),
    ("lrange lrange_500", "LRANGE_500 (first 500 elements)", "LRANGE mylist# 0 499"),
    ("lrange lrange_600", "LRANGE_600 (first 600 elements)", "LRANGE mylist# 0 599"),
    ("mset", "MSET (10 keys)", "MSET PAIRS"),
    ("mget", "MGET (10 keys)", "MGET KEYS"),
    ("xadd", "XADD", "XADD mystream# * myfield __data__"),
    ("function_load", "FUNCTION LOAD", "FUNCTION LOAD REPLACE LIBRARY"),
    ("fcall", "FCALL", "FCALL foo1 CALL_KEYS"),
];

pub(crate) fn chosen(options: &Options) -> Result<Vec<Test>> {
    let mut rng = Rng::new(1);
    let data = Word::from_iter((0..options.data_bytes).map(|_| b'0' + rng.below(75) as u8));
    if !options.command.is_empty() {
        return Ok(vec![custom(&options.command, &data)?]);
    }

    let wanted = options.tests.as_deref().map(|names| Vec::from_iter(names.split(',')));
    let selects = |names: &str, name: &str| names.split(' ').any(|known| known == name);
    for name in wanted.iter().flatten() {
        ensure!(
            BUILT_IN.iter().any(|(names, ..)| selects(names, name)),
            "Unknown test '{name}': --help lists the tests"
        );
    }

    let is_wanted = |names: &str| {
        wanted.as_ref().is_none_or(|wanted| wanted.iter().any(|name| selects(names, name)))
    };
    let test = |&(_, title, line): &(&str, &str, &str)| Test {
        title: title.into(),
        setup: (title == "FCALL").then(|| expand(options, "FUNCTION LOAD REPLACE LIBRARY")),
        requests: vec![if line.is_empty() {
            b"PING\r\n".to_vec()
        } else {
            encode(&expand(options, line), &data)
        }],
    };
    Ok(BUILT_IN.iter().filter(|(names, ..)| is_wanted(names)).map(test).collect())
}

fn expand(options: &Options, line: &str) -> Vec<Word> {
    let function = |number| {
        format!("redis.register_function('foo{number}', function(keys, args) return keys[1] end)\n")
    };
    let library = format!(
        "#!lua name=benchlib\n{}",
        String::from_iter((1..=options.functions).map(function))
    );
    let call_keys =
        String::from_iter((0..options.fcall_keys).map(|number| format!(" key#:{number}")));
    let line = line
        .replace("CALL_KEYS", &format!("{}{call_keys}", options.fcall_keys))
        .replace(" PAIRS", &" key#:__rand_int__ __data__".repeat(10))
        .replace(" KEYS", &" key#:__rand_int__".repeat(10))
        .replace("SCORE", if options.keyspace > 0 { "__rand_int__" } else { "0" })
        .replace('#', if options.is_cluster { "{tag}" } else { "" });
    line.split(' ')
        .map(|word| if word == "LIBRARY" { library.as_str() } else { word }.into())
        .collect()
}

fn encode(command: &[Word], data: &[u8]) -> Vec<u8> {
    const PLACEHOLDER: &[u8] = b"__data__";
    let with_data =
        |word: &Word| match word.windows(PLACEHOLDER.len()).position(|part| part == PLACEHOLDER) {
            Some(at) => [&word[..at], data, &word[at + PLACEHOLDER.len()..]].concat(),
            None => word.clone(),
        };
    let mut request = Vec::new();
    push_command(&mut request, &Vec::from_iter(command.iter().map(with_data)));
    request
}

fn custom(words: &[Word], data: &[u8]) -> Result<Test> {
    let mut requests = Vec::new();
    for command in words.split(|word| word == b";").filter(|command| !command.is_empty()) {
        let count = text(&command[0]).parse::<u16>().ok().filter(|_| command.len() > 1);
        let request = encode(&command[usize::from(count.is_some())..], data);
        requests.extend(std::iter::repeat_n(request, count.unwrap_or(1).into()));
    }
    ensure!(!requests.is_empty(), "There is no command to send");
    let title = String::from_iter(text(&words.join(&b' ')).chars().take(200));
    Ok(Test { title, setup: None, requests })
}
