//! The directives of the modules that Redis 8 bundles: search, time series and sketches.
//!
//! Before Redis 8 they were arguments of `loadmodule` and options of FT.CONFIG. Such a name is the
//! directive's without its prefix, in upper case, and with or without `_` for each `-`.
//!
//! Source: the configuration pages of these modules on redis.io.

use ochre_base::module_settings::{DUPLICATE_POLICIES, ModuleSettings, SCORERS};

use super::{INT_MAX, Id, NAMES, count, id, number};
use crate::directive::{Directive, Kind, row};
use crate::store::Config;

const ANY: Kind = number(0, i64::MAX);

/// A directive that tunes a part of RediSearch which Ochre does not have.
const fn tuning(name: &'static str, kind: Kind, default: &'static str) -> Directive {
    row(name, kind, default, "Tunes the indexes of RediSearch.")
        .inert("indexes are built differently")
}

/// A directive that would change which documents a query finds.
const fn analysis(name: &'static str, kind: Kind, default: &'static str) -> Directive {
    row(name, kind, default, "Changes how text is indexed or scored.")
        .later("another analysis of text")
}

pub(super) const ROWS: &[Directive] = &[
    row(
        "search-timeout",
        count(0, i64::MAX, "ms"),
        "500",
        "Time limit for finding the matches of a query; 0 for no limit.",
    ),
    row(
        "search-on-timeout",
        Kind::Choice(&[("return", 0), ("fail", 1), ("return-strict", 2), ("return_strict", 3)]),
        "fail",
        "Whether a query that times out returns partial results or an error.",
    ),
    row("search-default-dialect", number(1, 4), "1", "Default query dialect."),
    row(
        "search-min-prefix",
        count(1, INT_MAX, "bytes"),
        "2",
        "Minimum length of a prefix, suffix or infix in a query.",
    ),
    row(
        "search-max-prefix-expansions",
        Kind::Clamped { min: 1, max: 100_000, unit: "words" },
        "200",
        "Maximum number of terms that a prefix or fuzzy term expands to.",
    )
    .also(&["search-max-expansions"]),
    row(
        "search-max-search-results",
        number(-1, i64::MAX),
        "1000000",
        "Maximum offset and count in LIMIT of FT.SEARCH; -1 for no limit.",
    ),
    row(
        "search-max-aggregate-results",
        number(-1, i64::MAX),
        "-1",
        "Maximum number of rows that FT.AGGREGATE returns, and count in its LIMIT; -1 for no limit.",
    ),
    row(
        "search-cursor-max-idle",
        count(1, i64::MAX, "ms"),
        "300000",
        "Maximum idle time of an aggregation cursor.",
    ),
    tuning("search-bg-index-sleep-duration-us", ANY, "1"),
    tuning("search-bg-index-sleep-gap", ANY, "100"),
    tuning("search-conn-per-shard", ANY, "0"),
    tuning("search-connect-timeout", ANY, "10000"),
    tuning("search-cursor-reply-threshold", ANY, "1"),
    tuning("search-enable-unstable-features", Kind::Bool, "no"),
    tuning("search-fork-gc-clean-numeric-empty-nodes", Kind::Bool, "yes"),
    tuning("search-fork-gc-clean-threshold", ANY, "100"),
    tuning("search-fork-gc-retry-interval", ANY, "5"),
    tuning("search-fork-gc-run-interval", ANY, "30"),
    tuning("search-fork-gc-sleep-before-exit", ANY, "0"),
    tuning("search-gc-scan-size", ANY, "100"),
    tuning("search-index-cursor-limit", ANY, "128"),
    tuning("search-indexer-yield-every-ops", ANY, "1000"),
    tuning("search-io-threads", ANY, "1"),
    tuning("search-max-doctablesize", ANY, "1000000"),
    tuning("search-min-operation-workers", ANY, "4"),
    tuning("search-no-gc", Kind::Bool, "no"),
    tuning("search-no-mem-pools", Kind::Bool, "no"),
    tuning("search-on-oom", Kind::Text, "return"),
    tuning("search-partial-indexed-docs", Kind::Bool, "no"),
    tuning("search-raw-docid-encoding", Kind::Bool, "no"),
    tuning("search-threads", ANY, "20"),
    tuning("search-tiered-hnsw-buffer-limit", ANY, "1024"),
    tuning("search-topology-validation-timeout", ANY, "30000"),
    tuning("search-union-iterator-heap", ANY, "20"),
    tuning("search-vss-max-resize", ANY, "0"),
    tuning("search-workers", ANY, "0"),
    tuning("search-workers-priority-bias-threshold", ANY, "1"),
    row(
        "search-bm25std-tanh-factor",
        number(1, 10_000),
        "4",
        "The number by which the scorer BM25STD.TANH divides a score before it applies tanh.",
    ),
    row(
        "search-default-scorer",
        Kind::Choice(SCORERS),
        "BM25STD",
        "The scorer of queries that name none. Unless `compat` is Redis 8, TFIDF replaces the default.",
    ),
    analysis("search-ext-load", Kind::Text, ""),
    analysis("search-friso-ini", Kind::Text, ""),
    analysis("search-min-phonetic-term-len", ANY, "3"),
    analysis("search-min-stem-len", ANY, "4"),
    analysis("search-multi-text-slop", ANY, "100"),
    row(
        "ts-retention-policy",
        count(0, i64::MAX, "ms"),
        "0",
        "Default RETENTION of a new time series; 0 keeps all samples.",
    ),
    row(
        "ts-duplicate-policy",
        Kind::Choice(DUPLICATE_POLICIES),
        "block",
        "Default DUPLICATE_POLICY of a time series.",
    ),
    row(
        "ts-chunk-size-bytes",
        count(48, 1 << 20, "bytes"),
        "4096",
        "Default CHUNK_SIZE of a new time series.",
    ),
    row(
        "ts-encoding",
        Kind::Choice(&[("compressed", 0), ("uncompressed", 1)]),
        "compressed",
        "Default ENCODING of a new time series.",
    ),
    row("ts-num-threads", number(1, 16), "3", "Number of threads for label queries in a cluster.")
        .inert("such queries run on one server only"),
    row("ts-compaction-policy", Kind::Text, "", "Default compaction rules of a new time series.")
        .later("automatic compaction rules"),
    row(
        "ts-ignore-max-time-diff",
        count(0, i64::MAX, "ms"),
        "0",
        "Default time difference of IGNORE for a new time series.",
    ),
    row(
        "ts-ignore-max-val-diff",
        Kind::Real,
        "0",
        "Default value difference of IGNORE for a new time series.",
    ),
    row(
        "bf-error-rate",
        Kind::Rate,
        "0.01",
        "Default false-positive rate of a Bloom filter, capped at 0.25.",
    ),
    row(
        "bf-expansion-factor",
        number(0, 1 << 15),
        "2",
        "Default expansion factor of a Bloom filter; 0 disables scaling.",
    ),
    row(
        "bf-initial-size",
        count(1, 1 << 20, "items"),
        "100",
        "Default capacity of a Bloom filter.",
    ),
    row("cf-bucket-size", count(1, 255, "items"), "2", "Default bucket size of a cuckoo filter."),
    row(
        "cf-expansion-factor",
        number(0, 1 << 15),
        "1",
        "Default expansion factor of a cuckoo filter; 0 disables scaling.",
    ),
    row(
        "cf-initial-size",
        count(2, 1 << 20, "items"),
        "1024",
        "Default capacity of a cuckoo filter.",
    ),
    row(
        "cf-max-expansions",
        number(1, 65_535),
        "32",
        "Maximum number of sub-filters in a cuckoo filter.",
    ),
    row(
        "cf-max-iterations",
        number(1, 65_535),
        "20",
        "Default limit on relocations per insertion into a cuckoo filter.",
    ),
];

/// One argument of a `loadmodule` line.
#[derive(Debug)]
pub(crate) struct Argument<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) id: Id,
    /// The value, as the directive takes it.
    pub(crate) value: &'a [u8],
}

/// Parses the arguments of `loadmodule`. Fails for a module that is not built in.
pub(crate) fn arguments<'a>(
    path: &[u8],
    words: &'a [Vec<u8>],
) -> Result<Vec<Argument<'a>>, String> {
    let prefix = match path.rsplit(|byte| *byte == b'/').next().unwrap_or_default() {
        b"redisearch.so" => "search-",
        b"redistimeseries.so" => "ts-",
        b"redisbloom.so" => "bf-",
        b"rejson.so" | b"rediscompat.so" => "json-",
        _ => return Err("modules cannot be loaded".into()),
    };

    let mut words = words.iter().peekable();
    let mut all = Vec::new();
    while let Some(name) = words.next() {
        let wrong = |why| format!("the module's argument '{}' {why}", name.escape_ascii());
        let id = find_argument(prefix, name).ok_or_else(|| wrong("is unknown"))?;
        let value = match words.next_if(|next| find_argument(prefix, next).is_none()) {
            Some(value) => argument_value(id, value),
            // A switch may stand without a value.
            None if id.directive().kind == Kind::Bool => b"yes",
            None => return Err(wrong("needs a value")),
        };
        all.push(Argument { name, id, value });
    }

    Ok(all)
}

/// The directive with this prefix that an older name such as `MINPREFIX` or `ON_TIMEOUT` stands for.
pub fn find_argument(prefix: &str, argument: &[u8]) -> Option<Id> {
    let letters = |name: &[u8]| {
        Vec::from_iter(name.iter().filter(|it| !b"-_".contains(it)).map(u8::to_ascii_lowercase))
    };
    let wanted = letters(argument);
    let is_it =
        |name: &[u8]| name.strip_prefix(prefix.as_bytes()).is_some_and(|it| letters(it) == wanted);
    NAMES.iter().find(|(name, _)| is_it(name)).map(|(_, id)| *id)
}

/// Converts the value of a legacy module argument to the directive's syntax.
pub fn argument_value(id: Id, value: &[u8]) -> &[u8] {
    match (id.directive().kind, &value.to_ascii_lowercase()[..]) {
        (Kind::Bool, b"true" | b"1") => b"yes",
        (Kind::Bool, b"false" | b"0") => b"no",
        _ => value,
    }
}

pub(crate) fn settings(config: &Config) -> ModuleSettings {
    let size = |id| usize::try_from(config.int(id)).unwrap_or(usize::MAX);
    let real = |id| ochre_base::num::parse_f64(config.text(id)).expect("a checked number");

    ModuleSettings {
        query_timeout_ms: config.int(const { id("search-timeout") }) as u64,
        fails_on_timeout: config.int(const { id("search-on-timeout") }) == 1,
        dialect: config.int(const { id("search-default-dialect") }) as u8,
        prefix_min: size(const { id("search-min-prefix") }),
        expansions_max: size(const { id("search-max-prefix-expansions") }),
        results_max: size(const { id("search-max-search-results") }),
        rows_max: size(const { id("search-max-aggregate-results") }),
        cursor_idle_max_ms: config.int(const { id("search-cursor-max-idle") }),
        scorer: config.int(const { id("search-default-scorer") }) as u8,
        tanh_factor: config.int(const { id("search-bm25std-tanh-factor") }) as u16,
        retention_ms: config.int(const { id("ts-retention-policy") }),
        duplicate_policy: size(const { id("ts-duplicate-policy") }),
        chunk_bytes: size(const { id("ts-chunk-size-bytes") }) as u64 / 8 * 8,
        compresses_series: size(const { id("ts-encoding") }) == 0,
        ignored_ms: config.int(const { id("ts-ignore-max-time-diff") }),
        ignored_value: real(const { id("ts-ignore-max-val-diff") }),
        bloom_error: real(const { id("bf-error-rate") }).min(0.25),
        bloom_capacity: size(const { id("bf-initial-size") }) as u64,
        bloom_expansion: size(const { id("bf-expansion-factor") }) as u32,
        cuckoo_capacity: size(const { id("cf-initial-size") }) as u64,
        cuckoo_bucket_size: size(const { id("cf-bucket-size") }) as u16,
        cuckoo_iterations: size(const { id("cf-max-iterations") }) as u16,
        cuckoo_expansion: size(const { id("cf-expansion-factor") }) as u16,
        cuckoo_tables_max: size(const { id("cf-max-expansions") }),
    }
}
