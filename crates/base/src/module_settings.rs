//! The settings of search and time series. The configuration fills them in, and handlers read them.

/// The directives that begin with `search-` and `ts-`, and have an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ModuleSettings {
    /// Milliseconds in which a query must find its matches; 0 for no limit.
    pub query_timeout_ms: u64,
    /// Whether a late query fails. Otherwise it returns what it has.
    pub fails_on_timeout: bool,
    /// The dialect of queries that name none, from 1 to 4.
    pub dialect: u8,
    /// Fewest bytes of a prefix, suffix or infix in a query.
    pub prefix_min: usize,
    /// Most words that one pattern in a query stands for.
    pub expansions_max: usize,
    /// Largest offset and count in LIMIT of FT.SEARCH.
    pub results_max: usize,
    /// The retention period of a new series that names none, in milliseconds; 0 keeps all samples.
    pub retention_ms: i64,
    /// The duplicate policy of series that have none: a position in [`DUPLICATE_POLICIES`].
    pub duplicate_policy: usize,
}

/// The names of the duplicate policies of time series, each with its position.
pub const DUPLICATE_POLICIES: &[(&str, i64)] =
    &[("block", 0), ("last", 1), ("first", 2), ("min", 3), ("max", 4), ("sum", 5)];

impl Default for ModuleSettings {
    fn default() -> Self {
        Self {
            query_timeout_ms: 500,
            fails_on_timeout: false,
            dialect: 1,
            prefix_min: 2,
            expansions_max: 200,
            results_max: 1_000_000,
            retention_ms: 0,
            duplicate_policy: 0,
        }
    }
}
