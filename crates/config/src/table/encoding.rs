//! Encoding directives: the size limits of compact encodings.

use super::{INT_MAX, bytes, count, number};
use crate::directive::{Directive, Kind, row};

const OTHER_LAYOUT: &str = "arrays have another layout";

const fn size() -> Kind {
    bytes(0)
}

const fn entries() -> Kind {
    count(0, i64::MAX, "entries")
}

pub(super) const ROWS: &[Directive] = &[
    row(
        "hash-max-listpack-entries",
        entries(),
        "512",
        "Maximum number of fields for a hash's listpack encoding.",
    )
    .also(&["hash-max-ziplist-entries"]),
    row(
        "hash-max-listpack-value",
        size(),
        "64",
        "Maximum field or value length for a hash's listpack encoding.",
    )
    .also(&["hash-max-ziplist-value"]),
    row(
        "list-max-listpack-size",
        number(-INT_MAX - 1, INT_MAX),
        "-2",
        "Maximum size of a list node: a number of entries, or -1 to -5 for 4 to 64 KB.",
    )
    .also(&["list-max-ziplist-size"]),
    row(
        "list-compress-depth",
        count(0, INT_MAX, "nodes"),
        "0",
        "Number of uncompressed nodes at each end of a list; 0 disables compression.",
    ),
    row(
        "set-max-intset-entries",
        entries(),
        "512",
        "Maximum number of members for a set's intset encoding.",
    ),
    row(
        "set-max-listpack-entries",
        entries(),
        "128",
        "Maximum number of members for a set's listpack encoding.",
    ),
    row(
        "set-max-listpack-value",
        count(0, i64::MAX, "bytes"),
        "64",
        "Maximum member length for a set's listpack encoding.",
    ),
    row(
        "zset-max-listpack-entries",
        entries(),
        "128",
        "Maximum number of members for a sorted set's listpack encoding.",
    )
    .also(&["zset-max-ziplist-entries"]),
    row(
        "zset-max-listpack-value",
        size(),
        "64",
        "Maximum member length for a sorted set's listpack encoding.",
    )
    .also(&["zset-max-ziplist-value"]),
    row(
        "hll-sparse-max-bytes",
        size(),
        "3000",
        "Maximum size of a HyperLogLog in the sparse encoding.",
    ),
    row("stream-node-max-bytes", size(), "4096", "Maximum size of a stream node; 0 for no limit."),
    row(
        "stream-node-max-entries",
        entries(),
        "100",
        "Maximum number of entries in a stream node; 0 for no limit.",
    ),
    row(
        "stream-idmp-duration",
        count(1, 86_400, "seconds"),
        "100",
        "Time for which a stream retains an idempotency ID.",
    ),
    row(
        "stream-idmp-maxsize",
        count(1, 10_000, "messages"),
        "100",
        "Maximum number of idempotency IDs that a stream retains per producer.",
    ),
    row("array-slice-size", count(256, 65_536, "elements"), "4096", "Size of an array's slices.")
        .inert(OTHER_LAYOUT),
    row(
        "array-sparse-kmin",
        count(0, 256, "elements"),
        "5",
        "Size at which a slice becomes sparse.",
    )
    .inert(OTHER_LAYOUT),
    row(
        "array-sparse-kmax",
        count(0, 256, "elements"),
        "10",
        "Size at which a slice becomes dense.",
    )
    .inert(OTHER_LAYOUT),
    row(
        "vset-force-single-threaded-execution",
        Kind::Bool,
        "no",
        "Search vector sets in one thread.",
    )
    .inert("a search always runs in one thread"),
];
