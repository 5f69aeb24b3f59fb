//! The settings of search and time series. The configuration fills them in, and handlers read them.

/// The directives that begin with `search-` and `ts-`, and have an effect.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ModuleSettings {
    /// Milliseconds in which a query must find its matches; 0 for no limit.
    pub query_timeout_ms: u64,
    /// Whether a query that times out fails. Otherwise it returns partial results.
    pub fails_on_timeout: bool,
    /// The dialect of queries that name none, from 1 to 4.
    pub dialect: u8,
    /// Minimum length of a prefix, suffix or infix in a query, in bytes.
    pub prefix_min: usize,
    /// Maximum number of terms that one pattern in a query expands to.
    pub expansions_max: usize,
    /// Largest offset and count in LIMIT of FT.SEARCH.
    pub results_max: usize,
    /// Maximum number of rows that FT.AGGREGATE returns.
    pub rows_max: usize,
    /// Milliseconds for which an aggregation's cursor may be idle.
    pub cursor_idle_max_ms: i64,
    /// The scorer of queries that name none: a position in [`SCORERS`].
    pub scorer: u8,
    /// The score at which BM25STD.TANH gives tanh(1), from 1 to 10,000.
    pub tanh_factor: u16,
    /// The retention period of a new series that names none, in milliseconds; 0 keeps all samples.
    pub retention_ms: i64,
    /// The duplicate policy of series that have none: a position in [`DUPLICATE_POLICIES`].
    pub duplicate_policy: usize,
    /// CHUNK_SIZE of a new time series, in bytes (`ts-chunk-size-bytes`).
    pub chunk_bytes: u64,
    /// Whether a new time series is compressed (`ts-encoding`).
    pub compresses_series: bool,
    /// The maximum time difference in a new series' IGNORE option, in milliseconds
    /// (`ts-ignore-max-time-diff`).
    pub ignored_ms: i64,
    /// The maximum value difference in a new series' IGNORE option (`ts-ignore-max-val-diff`).
    pub ignored_value: f64,
    /// The error rate of a new Bloom filter (`bf-error-rate`).
    pub bloom_error: f64,
    /// The capacity of a new Bloom filter (`bf-initial-size`).
    pub bloom_capacity: u64,
    /// The growth factor of a new Bloom filter; 0 for none (`bf-expansion-factor`).
    pub bloom_expansion: u32,
    /// The capacity of a new cuckoo filter (`cf-initial-size`).
    pub cuckoo_capacity: u64,
    /// The slots in a bucket of a new cuckoo filter (`cf-bucket-size`).
    pub cuckoo_bucket_size: u16,
    /// Maximum number of relocations per insertion into a new cuckoo filter (`cf-max-iterations`).
    pub cuckoo_iterations: u16,
    /// The growth factor of a new cuckoo filter; 0 for none (`cf-expansion-factor`).
    pub cuckoo_expansion: u16,
    /// Maximum number of tables in any cuckoo filter (`cf-max-expansions`).
    pub cuckoo_tables_max: usize,
}

/// The names of the duplicate policies of time series, each with its position.
pub const DUPLICATE_POLICIES: &[(&str, i64)] =
    &[("block", 0), ("last", 1), ("first", 2), ("min", 3), ("max", 4), ("sum", 5)];

/// The names of the scorers of a search, each with its position. The first is the default.
pub const SCORERS: &[(&str, i64)] = &[
    ("BM25STD", 0),
    ("BM25STD.NORM", 1),
    ("BM25STD.TANH", 2),
    ("BM25", 3),
    ("TFIDF", 4),
    ("TFIDF.DOCNORM", 5),
    ("DISMAX", 6),
    ("DOCSCORE", 7),
    ("HAMMING", 8),
];

impl Default for ModuleSettings {
    fn default() -> Self {
        Self {
            query_timeout_ms: 500,
            fails_on_timeout: true,
            dialect: 1,
            prefix_min: 2,
            expansions_max: 200,
            results_max: 1_000_000,
            rows_max: usize::MAX,
            cursor_idle_max_ms: 300_000,
            scorer: 0,
            tanh_factor: 4,
            retention_ms: 0,
            duplicate_policy: 0,
            chunk_bytes: 4096,
            compresses_series: true,
            ignored_ms: 0,
            ignored_value: 0.0,
            bloom_error: 0.01,
            bloom_capacity: 100,
            bloom_expansion: 2,
            cuckoo_capacity: 1024,
            cuckoo_bucket_size: 2,
            cuckoo_iterations: 20,
            cuckoo_expansion: 1,
            cuckoo_tables_max: 32,
        }
    }
}
