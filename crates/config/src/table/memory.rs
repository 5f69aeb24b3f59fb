//! Memory directives: limit, eviction, expiry, lazy freeing.

use super::{INT_MAX, count, number};
use crate::directive::{Directive, Kind, row};

/// The words of `maxmemory-policy`, in Redis' order, with the numbers of
/// [`EvictionPolicy`](crate::snapshot::EvictionPolicy).
const POLICIES: Kind = Kind::Choice(&[
    ("volatile-lru", 0),
    ("volatile-lfu", 1),
    ("volatile-random", 2),
    ("volatile-ttl", 3),
    ("volatile-lrm", 8),
    ("allkeys-lru", 4),
    ("allkeys-lfu", 5),
    ("allkeys-random", 6),
    ("allkeys-lrm", 9),
    ("noeviction", 7),
    ("volatile-adaptive", 10),
    ("allkeys-adaptive", 11),
]);

/// The reason lazy-free directives have no effect. Small values are cheaper to free immediately.
const ALWAYS_LAZY: &str = "large values are always freed in the background";

pub(super) const ROWS: &[Directive] = &[
    row(
        "maxmemory",
        Kind::MemoryOrContainerShare,
        "0",
        "Memory limit above which keys are evicted or writes are refused, in bytes or as a \
         percentage of the container's limit; 0 for no limit.",
    )
    .actions(&["cold-file", "check-maxmemory"]),
    row(
        "maxdisk",
        Kind::Memory { min: 0, max: i64::MAX as u64 },
        "0",
        "Size of the file to which the least used values move at `maxmemory`; 0 for none. It can only \
         grow while the server runs.",
    )
    .actions(&["cold-file"]),
    row("cold-dir", Kind::Text, "", "Directory of the file of `maxdisk`; empty for `dir`.").immutable(),
    row(
        "maxmemory-policy",
        POLICIES,
        "noeviction",
        "Eviction policy at `maxmemory`. `allkeys-*` may evict any key, and `volatile-*` only \
         keys with a TTL.",
    ),
    row(
        "value-compression",
        Kind::Bool,
        "no",
        "Compress strings and hashes in memory while they are not in use, with a dictionary that the \
         server trains on its values.",
    ),
    row(
        "maxmemory-samples",
        count(1, 64, "keys"),
        "5",
        "Number of keys sampled for each eviction.",
    ),
    row(
        "maxmemory-eviction-tenacity",
        number(0, 100),
        "10",
        "Time budget of eviction before a command proceeds: 10 is normal, and 100 is unlimited.",
    ),
    row(
        "maxmemory-clients",
        Kind::MemoryOrPercent,
        "0",
        "Limit on the total memory of clients, in bytes or as a percentage of `maxmemory`. Above \
         it, the largest clients are disconnected; 0 for no limit.",
    ),
    row(
        "lfu-log-factor",
        number(0, INT_MAX),
        "10",
        "Logarithmic factor of the LFU counter. A larger value needs more accesses per increment.",
    ),
    row(
        "lfu-decay-time",
        count(0, INT_MAX, "minutes"),
        "1",
        "Idle time after which the LFU counter is decremented.",
    ),
    row(
        "active-expire-effort",
        number(1, 10),
        "1",
        "CPU effort of active expiry. A larger value removes expired keys sooner.",
    ),
    row("lazyfree-lazy-eviction", Kind::Bool, "no", "Free evicted values in the background.")
        .inert(ALWAYS_LAZY),
    row("lazyfree-lazy-expire", Kind::Bool, "no", "Free expired values in the background.")
        .inert(ALWAYS_LAZY),
    row("lazyfree-lazy-server-del", Kind::Bool, "no", "Free overwritten values in the background.")
        .inert(ALWAYS_LAZY),
    row(
        "lazyfree-lazy-user-del",
        Kind::Bool,
        "no",
        "Make DEL free values in the background, as UNLINK does.",
    )
    .inert(ALWAYS_LAZY),
    row(
        "lazyfree-lazy-user-flush",
        Kind::Bool,
        "no",
        "Make FLUSHALL and FLUSHDB asynchronous by default.",
    ),
];
