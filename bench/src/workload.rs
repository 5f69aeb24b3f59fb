//! The workloads: what is loaded before, and what the benchmark client sends.
//!
//! Names of keys and elements are those of the benchmark clients (`key:` or `element:` and twelve
//! digits), so that random reads hit what was loaded.

use crate::load::load;
use anyhow::Result;
use ochre_testkit::Server;

/// Keys and elements of the random workloads.
const RANGE: u64 = 1_000_000;

/// Elements of the list that LRANGE reads.
const LIST: u64 = 1000;

/// The data that a workload needs preloaded.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Data {
    Nothing,
    Keys,
    Counters,
    /// Keys with large values, in database 1.
    BigKeys,
    Hash,
    Set,
    SortedSet,
    List,
}

/// One workload.
#[derive(Debug)]
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    pub(crate) data: Data,
    /// Arguments of the benchmark client after host, count and pipeline.
    pub(crate) args: &'static [&'static str],
    /// Commands that reset the state before each run.
    pub(crate) first: &'static [&'static [&'static str]],
    /// Whether the workload runs without pipelining.
    pub(crate) at_p1: bool,
}

const R: [&str; 2] = ["-r", "1000000"];
pub(crate) const KEY: &str = "key:__rand_int__";
pub(crate) const COUNTER: &str = "counter:__rand_int__";

/// The workloads of the basic data types.
pub(crate) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "GET",
        data: Data::Keys,
        args: &[R[0], R[1], "-t", "get"],
        first: &[],
        at_p1: true,
    },
    Workload {
        name: "SET",
        data: Data::Keys,
        args: &[R[0], R[1], "-t", "set"],
        first: &[],
        at_p1: true,
    },
    Workload {
        name: "INCR",
        data: Data::Counters,
        args: &[R[0], R[1], "-t", "incr"],
        first: &[],
        at_p1: true,
    },
    Workload {
        name: "GET-1KB",
        data: Data::BigKeys,
        args: &[R[0], R[1], "-d", "1024", "--dbnum", "1", "-t", "get"],
        first: &[],
        at_p1: false,
    },
    Workload {
        name: "SET-1KB",
        data: Data::BigKeys,
        args: &[R[0], R[1], "-d", "1024", "--dbnum", "1", "-t", "set"],
        first: &[],
        at_p1: false,
    },
    Workload {
        name: "HSET",
        data: Data::Hash,
        args: &[R[0], R[1], "-t", "hset"],
        first: &[],
        at_p1: false,
    },
    Workload {
        name: "SADD",
        data: Data::Set,
        args: &[R[0], R[1], "-t", "sadd"],
        first: &[],
        at_p1: false,
    },
    Workload {
        name: "ZADD",
        data: Data::SortedSet,
        args: &[R[0], R[1], "ZADD", "myzset", "__rand_int__", "element:__rand_int__"],
        first: &[],
        at_p1: false,
    },
    Workload {
        name: "LPUSH",
        data: Data::Nothing,
        args: &["-t", "lpush"],
        first: &[&["DEL", "mylist"]],
        at_p1: false,
    },
    Workload {
        name: "MSET-10",
        data: Data::Keys,
        args: &[R[0], R[1], "-t", "mset"],
        first: &[],
        at_p1: false,
    },
    Workload {
        name: "MGET-10",
        data: Data::Keys,
        args: &[R[0], R[1], "MGET", KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY],
        first: &[],
        at_p1: false,
    },
    Workload {
        name: "LRANGE-100",
        data: Data::List,
        args: &["LRANGE", "biglist", "0", "99"],
        first: &[],
        at_p1: false,
    },
    Workload {
        name: "LRANGE-600",
        data: Data::List,
        args: &["LRANGE", "biglist", "0", "599"],
        first: &[],
        at_p1: false,
    },
];

/// A script that runs three commands.
const SCRIPT: &str = "redis.call('set', KEYS[1], ARGV[1]) redis.call('incr', KEYS[2]) return redis.call('get', KEYS[1])";
pub(crate) const SCRIPT_SHA: &str = "6f40bf73662bb4c9c5b29ef027fd14d5e6f353e8";

/// A workload that needs nothing but its data and the arguments of the client.
pub(crate) const fn family(
    name: &'static str,
    data: Data,
    args: &'static [&'static str],
) -> Workload {
    Workload { name, data, args, first: &[], at_p1: false }
}

/// A script of three commands on keys that it does not declare, as job queues write them.
const ANY_KEY: &str = "redis.call('set', ARGV[1], ARGV[3]) redis.call('incr', ARGV[2]) return redis.call('get', ARGV[1])";
pub(crate) const ANY_KEY_SHA: &str = "57780fbfaa966be2f082f4a7e0944365e49851f0";
/// A library whose function `three` runs three commands.
const LIBRARY: &str = "#!lua name=bench\nredis.register_function('three', function(keys, args) \
    redis.call('set', keys[1], args[1]) redis.call('incr', keys[2]) return redis.call('get', keys[1]) end)";

/// Loads the scripts and the library that the workloads call.
pub(crate) fn load_scripts(server: &Server) -> Result<()> {
    for (command, code) in [("SCRIPT", SCRIPT), ("SCRIPT", ANY_KEY), ("FUNCTION", LIBRARY)] {
        load(server, 0, 1, |_| [command, "LOAD", code].map(str::to_owned).to_vec())?;
    }
    Ok(())
}

/// Loads what a workload needs.
pub(crate) fn prepare(server: &Server, data: Data) -> Result<()> {
    let word = |text: &str| text.to_owned();
    let element = |i: u64| format!("element:{i:012}");
    match data {
        Data::Nothing => Ok(()),
        Data::Keys => {
            load(server, 0, RANGE, |i| vec![word("SET"), format!("key:{i:012}"), word("xxx")])
        }
        Data::Counters => {
            load(server, 0, RANGE, |i| vec![word("SET"), format!("counter:{i:012}"), i.to_string()])
        }
        Data::BigKeys => {
            let value = "x".repeat(1024);
            load(server, 1, RANGE, |i| vec![word("SET"), format!("key:{i:012}"), value.clone()])
        }
        Data::Hash => {
            load(server, 0, RANGE, |i| vec![word("HSET"), word("myhash"), element(i), word("xxx")])
        }
        Data::Set => load(server, 0, RANGE, |i| vec![word("SADD"), word("myset"), element(i)]),
        Data::SortedSet => load(server, 0, RANGE, |i| {
            vec![word("ZADD"), word("myzset"), i.to_string(), element(i)]
        }),
        Data::List => load(server, 0, LIST, |_| vec![word("RPUSH"), word("biglist"), word("xxx")]),
    }
}
