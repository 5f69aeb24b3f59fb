//! The parts of the data that can grow, and the commands on each.
//!
//! A template has commands that end at `;`, words that end at a blank, and these fields:
//!
//! | field | stands for |
//! |---|---|
//! | `{i}` | the number of an element: each in turn while the shape is built, and later a random one |
//! | `{n}` | the number of the request |
//! | `{v}` | a value, another one in each request |
//! | `{c}` | a value that is always the same, so that `{i}{c}` names a member |
//! | `{e}` | the number of elements |
//! | `{x}` | an expiry, if the policy evicts only keys that have one |
//!
//! The words in `[...]` are repeated, each time for another element and number.
//!
//! Writes keep the size of a shape. Only `cache` adds keys, which the policy may evict.

use Extent::{Nothing, One, Whole};

/// A part of the data that can grow.
#[derive(Debug, PartialEq)]
pub(super) struct Shape {
    pub(super) name: &'static str,
    /// The relative frequency among the seeds.
    pub(super) weight: u64,
    /// The commands that run once, before the first element is added.
    pub(super) create: &'static str,
    /// The commands that add one element; empty if the shape has none.
    pub(super) add: &'static str,
    /// Roughly the bytes that Redis needs for an element, without its value.
    pub(super) element_bytes: u64,
    /// The command after which a client gets pushes; empty for none.
    pub(super) listen: &'static str,
    pub(super) operations: &'static [Operation],
}

/// The template of a request, and the data that it returns or copies.
#[derive(Debug, PartialEq)]
pub(super) struct Operation(pub(super) Extent, pub(super) &'static str);

/// An amount of a shape's data.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Extent {
    Nothing,
    One,
    Whole,
}

const PLAIN: Shape = Shape {
    name: "",
    weight: 1,
    create: "",
    add: "",
    element_bytes: 80,
    listen: "",
    operations: &[],
};

pub(super) const SHAPES: &[Shape] = &[
    Shape {
        name: "cache",
        weight: 8,
        operations: &[
            Operation(Nothing, "SET c:{n} {v}{x}"),
            Operation(Nothing, "SET c:{n} {v} EX 3600"),
            Operation(Nothing, "SET c:{n} {v} PX 100"),
            Operation(Nothing, "SET c:{n} {v}{x};APPEND c:{n} {v}"),
            Operation(One, "SET c:{n} {v}{x};GET c:{n}"),
            Operation(Nothing, "MSET [c:{n} {v}]"),
        ],
        ..PLAIN
    },
    Shape {
        name: "strings",
        weight: 3,
        add: "SET s:{i} {v}",
        operations: &[
            Operation(Nothing, "SET s:{i} {v}"),
            Operation(One, "GET s:{i}"),
            Operation(One, "MGET s:{i} absent"),
            Operation(One, "GETRANGE s:{i} 1 -1"),
            Operation(One, "SET s:{i} {v} GET"),
            Operation(One, "MGET [s:{i}]"),
            Operation(Nothing, "DEL [absent:{n}]"),
        ],
        ..PLAIN
    },
    Shape {
        name: "tracked keys",
        add: "SET t:{i} {v}",
        listen: "CLIENT TRACKING on",
        operations: &[Operation(One, "SET t:{i} {v};GET t:{i}"), Operation(Nothing, "GET t:0{n}")],
        ..PLAIN
    },
    Shape {
        name: "channel",
        listen: "SUBSCRIBE channel",
        operations: &[Operation(One, "PUBLISH channel {v}")],
        ..PLAIN
    },
    Shape {
        name: "list",
        weight: 3,
        add: "RPUSH list {v}",
        element_bytes: 30,
        operations: &[
            Operation(One, "RPUSH list {v};LPOP list"),
            Operation(One, "LMOVE list list LEFT RIGHT"),
            Operation(Whole, "LRANGE list 0 -1"),
            Operation(Whole, "RPUSH list {v};LRANGE list 0 -1;LTRIM list 1 -1"),
            Operation(Whole, "DUMP list"),
            Operation(Nothing, "RPUSH list [{v}];LTRIM list -{e} -1"),
        ],
        ..PLAIN
    },
    Shape {
        name: "hash",
        weight: 2,
        add: "HSET hash {i} {v}",
        operations: &[
            Operation(Nothing, "HSET hash {i} {v}"),
            Operation(Nothing, "HSET hash [{i} {v}]"),
            Operation(One, "HGET hash {i};MEMORY USAGE hash"),
            Operation(Whole, "HGETALL hash"),
            Operation(Whole, "COPY hash hash:copy REPLACE"),
        ],
        ..PLAIN
    },
    Shape {
        name: "expiring fields",
        add: "HSETEX fields EX 3600 FIELDS 1 {i} {v}",
        element_bytes: 120,
        operations: &[
            Operation(Nothing, "HSETEX fields PX 100 FIELDS 1 {i} {v}"),
            Operation(One, "HGETEX fields EX 7200 FIELDS 1 {i};MEMORY USAGE fields"),
            Operation(Whole, "HVALS fields"),
        ],
        ..PLAIN
    },
    Shape {
        name: "set",
        add: "SADD set {i}{c}",
        operations: &[
            Operation(Nothing, "SREM set {i}{c};SADD set {i}{c}"),
            Operation(One, "SRANDMEMBER set;MEMORY USAGE set"),
            Operation(Whole, "SMEMBERS set"),
            Operation(Whole, "SUNIONSTORE set:copy set absent"),
        ],
        ..PLAIN
    },
    Shape {
        name: "sorted set",
        weight: 2,
        add: "ZADD zset {i} {i}{c}",
        element_bytes: 120,
        operations: &[
            Operation(Nothing, "ZADD zset {n} {i}{c}"),
            Operation(Nothing, "ZADD zset [{n} {i}{c}]"),
            Operation(One, "ZRANGE zset {i} +inf BYSCORE LIMIT 0 1;MEMORY USAGE zset"),
            Operation(Whole, "ZRANGE zset 0 -1 WITHSCORES"),
            Operation(Whole, "ZUNIONSTORE zset:copy 2 zset absent"),
        ],
        ..PLAIN
    },
    Shape {
        name: "array",
        add: "ARSET array {i} {v}",
        element_bytes: 40,
        operations: &[
            Operation(Nothing, "ARSET array {i} {v}"),
            Operation(One, "ARGET array {i}"),
            Operation(Whole, "DUMP array"),
        ],
        ..PLAIN
    },
    Shape {
        name: "stream",
        add: "XADD stream * f {v}",
        operations: &[
            Operation(Nothing, "XADD stream MAXLEN {e} * f {v}"),
            Operation(One, "XREVRANGE stream + - COUNT 1;MEMORY USAGE stream"),
            Operation(Whole, "XRANGE stream - +"),
        ],
        ..PLAIN
    },
    Shape {
        name: "pending entries",
        create: "XGROUP CREATE pending g 0 MKSTREAM",
        add: "XADD pending {i}-1 f {v};XREADGROUP GROUP g c COUNT 1 STREAMS pending >",
        element_bytes: 300,
        operations: &[
            Operation(One, "XCLAIM pending g d 0 {i}-1"),
            Operation(Nothing, "XINFO GROUPS pending;XPENDING pending g;MEMORY USAGE pending"),
            Operation(Whole, "XPENDING pending g - + {e}"),
        ],
        ..PLAIN
    },
    Shape {
        name: "consumers",
        create: "XGROUP CREATE consumers g 0 MKSTREAM",
        add: "XGROUP CREATECONSUMER consumers g {i}",
        element_bytes: 250,
        operations: &[
            Operation(
                One,
                "XADD consumers * f {v};XREADGROUP GROUP g {i} COUNT 1 NOACK STREAMS consumers >;\
                 XTRIM consumers MAXLEN 0 ACKED",
            ),
            Operation(Nothing, "XINFO GROUPS consumers;MEMORY USAGE consumers"),
            Operation(Whole, "XINFO CONSUMERS consumers g"),
        ],
        ..PLAIN
    },
    Shape {
        name: "groups",
        add: "XGROUP CREATE groups {i} 0 MKSTREAM",
        element_bytes: 450,
        operations: &[
            Operation(
                One,
                "XADD groups MAXLEN 1 * f {v};XREADGROUP GROUP {i} c COUNT 1 NOACK STREAMS groups >",
            ),
            Operation(Whole, "XINFO GROUPS groups"),
        ],
        ..PLAIN
    },
];

/// The number of values in a template.
pub(super) fn value_count(template: &str) -> u64 {
    (template.matches("{v}").count() + template.matches("{c}").count()) as u64
}

/// The number of commands in a template.
pub(super) fn command_count(template: &str) -> u64 {
    template.split_terminator(';').count() as u64
}
