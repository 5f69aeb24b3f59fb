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
];

/// Looks up a category by its case-insensitive name, without `@`. Also returns the canonical name.
pub fn category(name: &[u8]) -> Option<(Categories, &'static str)> {
    CATEGORIES.iter().copied().find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes()))
}
