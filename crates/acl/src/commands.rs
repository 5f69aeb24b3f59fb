//! The ACL's view of the command table.

use ochre_command::spec::Categories;

/// Index of a command in the command table.
pub type RowId = u16;

/// The command table. Names are in lower case; a subcommand's full name is `config|get`.
pub trait Commands {
    /// Number of commands, including subcommands.
    fn count(&self) -> usize;

    /// Finds a command by its case-insensitive full name.
    fn by_name(&self, name: &[u8]) -> Option<RowId>;

    /// A command's full name.
    fn full_name(&self, row: RowId) -> &str;

    /// A command's categories.
    fn categories(&self, row: RowId) -> Categories;

    /// A container's subcommands.
    fn subcommands(&self, row: RowId) -> &[RowId];
}

/// Categories by their names, in the order of ACL CAT.
pub const CATEGORIES: &[(Categories, &str)] = &[
    (Categories::KEYSPACE, "keyspace"),
    (Categories::READ, "read"),
    (Categories::WRITE, "write"),
    (Categories::SET, "set"),
    (Categories::SORTEDSET, "sortedset"),
    (Categories::LIST, "list"),
    (Categories::HASH, "hash"),
    (Categories::STRING, "string"),
    (Categories::ARRAY, "array"),
    (Categories::BITMAP, "bitmap"),
    (Categories::HYPERLOGLOG, "hyperloglog"),
    (Categories::GEO, "geo"),
    (Categories::STREAM, "stream"),
    (Categories::PUBSUB, "pubsub"),
    (Categories::ADMIN, "admin"),
    (Categories::FAST, "fast"),
    (Categories::SLOW, "slow"),
    (Categories::BLOCKING, "blocking"),
    (Categories::DANGEROUS, "dangerous"),
    (Categories::CONNECTION, "connection"),
    (Categories::TRANSACTION, "transaction"),
    (Categories::SCRIPTING, "scripting"),
    (Categories::BLOOM, "bloom"),
    (Categories::CUCKOO, "cuckoo"),
    (Categories::CMS, "cms"),
    (Categories::TOPK, "topk"),
    (Categories::TDIGEST, "tdigest"),
    (Categories::JSON, "json"),
    (Categories::SEARCH, "search"),
    (Categories::TIMESERIES, "timeseries"),
    (Categories::VECTORSET, "vectorset"),
];

/// Commands and categories of Redis and Valkey that this server lacks, or can be built without.
const ABSENT_COMMANDS: &str = "@pathhash phdel phget phgetall phmget phmset phpathcount phpathdel \
    phpathexists phpathscan phprefixes phscan phset backup gcra arcount ardel ardelrange arget argetrange argrep arinfo arinsert \
    arlastitems arlen armget armset arnext arop arring arscan arseek arset cf.debug cluster|migration \
    stralgo trimslots vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem \
    vsetattr vsim";
/// Prefixes of the commands of modules that Redis 8 bundles.
const ABSENT_PREFIXES: [&str; 6] = ["json.", "ft.", "_ft.", "search.", "ts.", "timeseries."];

/// Whether this lowercase name is a command or `@category` of Redis or Valkey that this server
/// lacks. A rule for it is kept without effect, so that their ACL users can be loaded.
pub fn is_absent(name: &[u8], commands: &dyn Commands) -> bool {
    let command = name.split(|byte| *byte == b'|').next().unwrap_or(name);
    let is_listed = |name: &[u8]| ABSENT_COMMANDS.split(' ').any(|it| it.as_bytes() == name);
    // The rule is written into files as it is.
    let is_word = name.iter().all(u8::is_ascii_graphic);
    let has_prefix =
        is_word && ABSENT_PREFIXES.iter().any(|prefix| name.starts_with(prefix.as_bytes()));
    // This server's FT.DEBUG takes only TTL.
    let is_debugging =
        has_prefix && command == b"ft.debug" && name != command && name != b"ft.debug|ttl";
    let lacks = |name: &[u8]| commands.by_name(name).is_none();
    let is_of_absent_command = (has_prefix || is_word && is_listed(command)) && lacks(command);
    is_debugging || (is_listed(name) && lacks(name)) || is_of_absent_command
}

/// Looks up a category by its case-insensitive name, without `@`. Also returns the canonical name.
pub fn category(name: &[u8]) -> Option<(Categories, &'static str)> {
    CATEGORIES.iter().copied().find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes()))
}
