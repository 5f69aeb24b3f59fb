//! Command specs: the static metadata of a command.
//!
//! Specs are constants next to their handlers, built by chained methods so that each shows only
//! what differs from the default:
//!
//! ```text
//! CommandSpec::new("get", 2, Flags::READONLY.union(Flags::FAST), Group::String, get)
//!     .keys(&[KeySpec::one(1, KeyFlags::RO.union(KeyFlags::ACCESS))])
//!     .docs("1.0.0", "Returns the string stored at a key.", "O(1)", "key")
//! ```
//!
//! Source of the vocabulary: COMMAND INFO and COMMAND DOCS of Redis 7.2.

use std::ops::Range;

use bitflags::bitflags;

pub use crate::copies::Copies;
use crate::ctx::Ctx;
pub use crate::extent::{Estimate, Extent, FEW, Preview};
pub use crate::facts::{Channels, Databases, ScriptArgument};
use crate::outcome::Result;

bitflags! {
    /// A command's properties and the contexts in which it may run.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Flags: u64 {
        /// The command may modify data.
        const WRITE = 1 << 0;
        /// The command reads data without modifying it.
        const READONLY = 1 << 1;
        /// The command is rejected while memory use exceeds `maxmemory`.
        const DENYOOM = 1 << 2;
        /// The command is administrative.
        const ADMIN = 1 << 3;
        /// The command is part of publish/subscribe.
        const PUBSUB = 1 << 4;
        /// Not allowed in scripts.
        const NOSCRIPT = 1 << 5;
        /// May block the client.
        const BLOCKING = 1 << 6;
        /// Allowed while the dataset is loading.
        const LOADING = 1 << 7;
        /// Allowed on a replica with stale data.
        const STALE = 1 << 8;
        /// Not shown to MONITOR.
        const SKIP_MONITOR = 1 << 9;
        /// Not recorded in the slow log.
        const SKIP_SLOWLOG = 1 << 10;
        /// Acts as if ASKING had been sent.
        const ASKING = 1 << 11;
        /// The command runs in O(1) or O(log n) time.
        const FAST = 1 << 12;
        /// Allowed before authentication.
        const NO_AUTH = 1 << 13;
        /// The command is not flagged as a write, but may produce replicated effects.
        const MAY_REPLICATE = 1 << 14;
        /// Not allowed inside MULTI.
        const NO_MULTI = 1 << 15;
        /// Key positions depend on the arguments.
        const MOVABLEKEYS = 1 << 16;
        /// Allowed while a long-running script keeps the server busy.
        const ALLOW_BUSY = 1 << 17;
        /// Not allowed during asynchronous loading.
        const NO_ASYNC_LOADING = 1 << 18;
        /// May run without any key.
        const NO_MANDATORY_KEYS = 1 << 19;
        /// The command must be enabled by a directive such as `enable-debug-command`.
        const PROTECTED = 1 << 20;
        /// The command may use keys that it does not name, so it runs in exclusive mode.
        const ALL_KEYS = 1 << 21;
        /// Runs in the engine before any lock is taken: session and server commands.
        const SESSION = 1 << 22;
        /// The command locks shards one at a time as it visits them. In a transaction or script, it
        /// takes all locks.
        const WALKS_SHARDS = 1 << 23;
        /// The command locks all shards at once, or a random sample that has a live key. It does not
        /// wait for keys that a slow command has detached from their shard.
        const ALL_SHARDS = 1 << 24;
        /// The command runs a script, which decides about its locks.
        const RUNS_SCRIPT = 1 << 25;
        /// The command changes what other clients may do. It replies once all older commands have
        /// ended.
        const BARRIER = 1 << 26;
        /// A session command that a primary's stream or an AOF may hold. Subcommands inherit it.
        const IN_STREAM = 1 << 27;
        /// Allowed for a RESP2 client that has subscriptions.
        const ALLOW_SUBSCRIBED = 1 << 28;
        /// Allowed during CLIENT PAUSE ALL.
        const ALLOW_PAUSED = 1 << 29;
        /// The command runs at once after MULTI.
        const NOT_QUEUED = 1 << 30;
        /// Outside a transaction or script, the handler decides whether the command waits for
        /// access to the data.
        const ADMITS_ITSELF = 1 << 31;
        /// The event list records each successful call, as it does for a [`Flags::BARRIER`].
        const RECORDED = 1 << 32;
        /// The command may use other keys that its keys' values refer to, such as a compaction's
        /// target.
        const COMPANIONS = 1 << 33;
        /// The command searches the keyspace. Only a few such commands run at a time.
        const QUERY = 1 << 34;
        /// The command stores a value from a payload. The other keys that this value refers to are
        /// unknown when the locks are taken.
        const LOADS_VALUE = 1 << 35;
        /// A server or session command that changes no data and no setting of the server. The
        /// console runs it without "Allow changes".
        const INSPECTS = 1 << 36;
        /// The command needs only the number of keys of all shards. Outside a transaction or script, it
        /// gets that number instead of their locks.
        const COUNTS_KEYS = 1 << 37 | Self::ALL_SHARDS.bits();
        /// The command makes the server a replica or a primary, as REPLICAOF does.
        const CHANGES_ROLE = 1 << 38;
        /// The command subscribes or unsubscribes. Its confirmation is a push.
        const CHANGES_SUBSCRIPTIONS = 1 << 39;
        /// In a cluster, the command concerns all primaries: see [`crate::parts`].
        const ALL_NODES = 1 << 40;
        /// The command keeps memory that is not data. `maxmemory` does not refuse it, but a full container does.
        const KEEPS_MEMORY = 1 << 41;
        /// `LOADS_VALUE` and `COMPANIONS` combined. A script or transaction whose commands together
        /// have both flags needs exclusive mode.
        const UNKNOWN_COMPANIONS = Self::LOADS_VALUE.bits() | Self::COMPANIONS.bits();
        /// The command's effects are not confined to the keys that it names.
        const BEYOND_KEYS = Self::ALL_KEYS.bits()
            | Self::WALKS_SHARDS.bits()
            | Self::ALL_SHARDS.bits()
            | Self::RUNS_SCRIPT.bits();
    }
}

/// The commands that the engine must recognize outside their handlers. A property that several commands
/// can have is one of the [`Flags`] instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Special {
    /// Any other command.
    None,
    /// ASKING, which applies to the next command.
    Asking,
    /// CLIENT CACHING, which applies to the next command.
    ClientCaching,
    /// CLIENT REPLY, which also acts within EXEC. Valkey refuses it in a transaction.
    ClientReply,
    /// CLUSTER PART, which carries a part of another command.
    ClusterPart,
    /// CLUSTER SETSLOT, which takes turns with the queries of the whole cluster.
    ClusterSetslot,
    /// CLUSTER SYNCSLOTS. Its output is for the source of a slot migration, so it is not dropped.
    ClusterSyncslots,
    /// DEBUG, whose subcommands count as one command for ACL rules and statistics.
    Debug,
    /// EXEC. A check of it applies to the queued commands.
    Exec,
    /// MIGRATE, which runs on both ends of a migrating slot, whether or not its keys are there.
    Migrate,
    /// A subcommand of MODULE. If it is protected, `enable-module-command` enables it.
    Module,
    /// MULTI.
    Multi,
    /// PING. It fails while a disk error refuses writes, so that monitors notice.
    Ping,
    /// REPLCONF, which carries the heartbeats and the votes of a group.
    Replconf,
    /// SELECT.
    Select,
    /// SYNC and PSYNC. Their output is for a replica, so it is not dropped as a reply would be.
    Sync,
    /// TIME.
    Time,
}

bitflags! {
    /// A set of ACL categories.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Categories: u32 {
        /// The `@keyspace` ACL category.
        const KEYSPACE = 1 << 0;
        /// The `@read` ACL category.
        const READ = 1 << 1;
        /// The `@write` ACL category.
        const WRITE = 1 << 2;
        /// The `@set` ACL category.
        const SET = 1 << 3;
        /// The `@sortedset` ACL category.
        const SORTEDSET = 1 << 4;
        /// The `@list` ACL category.
        const LIST = 1 << 5;
        /// The `@hash` ACL category.
        const HASH = 1 << 6;
        /// The `@string` ACL category.
        const STRING = 1 << 7;
        /// The `@bitmap` ACL category.
        const BITMAP = 1 << 8;
        /// The `@hyperloglog` ACL category.
        const HYPERLOGLOG = 1 << 9;
        /// The `@geo` ACL category.
        const GEO = 1 << 10;
        /// The `@stream` ACL category.
        const STREAM = 1 << 11;
        /// The `@pubsub` ACL category.
        const PUBSUB = 1 << 12;
        /// The `@admin` ACL category.
        const ADMIN = 1 << 13;
        /// The `@fast` ACL category.
        const FAST = 1 << 14;
        /// The `@slow` ACL category.
        const SLOW = 1 << 15;
        /// The `@blocking` ACL category.
        const BLOCKING = 1 << 16;
        /// The `@dangerous` ACL category.
        const DANGEROUS = 1 << 17;
        /// The `@connection` ACL category.
        const CONNECTION = 1 << 18;
        /// The `@transaction` ACL category.
        const TRANSACTION = 1 << 19;
        /// The `@scripting` ACL category.
        const SCRIPTING = 1 << 20;
        /// The `@bloom` ACL category.
        const BLOOM = 1 << 21;
        /// The `@cuckoo` ACL category.
        const CUCKOO = 1 << 22;
        /// The `@cms` ACL category.
        const CMS = 1 << 23;
        /// The `@topk` ACL category.
        const TOPK = 1 << 24;
        /// The `@tdigest` ACL category.
        const TDIGEST = 1 << 25;
        /// The `@array` ACL category.
        const ARRAY = 1 << 26;
        /// The `@json` ACL category.
        const JSON = 1 << 27;
        /// The `@search` ACL category.
        const SEARCH = 1 << 28;
        /// The `@timeseries` ACL category.
        const TIMESERIES = 1 << 29;
        /// The `@vectorset` ACL category.
        const VECTORSET = 1 << 30;
    }
}

bitflags! {
    /// The kind of access to the keys of one key spec.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct KeyFlags: u16 {
        /// The command only reads the key.
        const RO = 1 << 0;
        /// The command reads and modifies the key's value.
        const RW = 1 << 1;
        /// The command overwrites the key's value.
        const OW = 1 << 2;
        /// The command deletes the key.
        const RM = 1 << 3;
        /// Returns data from the value to the client.
        const ACCESS = 1 << 4;
        /// Updates the value based on its current content.
        const UPDATE = 1 << 5;
        /// The command adds data to the value.
        const INSERT = 1 << 6;
        /// The command removes data from the value.
        const DELETE = 1 << 7;
        /// Not a key, but routed like one.
        const NOT_KEY = 1 << 8;
        /// The specification does not find all keys.
        const INCOMPLETE = 1 << 9;
        /// The flags depend on the arguments.
        const VARIABLE_FLAGS = 1 << 10;
        /// Not a key, but a pattern that expands to keys: see [`crate::keys::patterns`].
        const PATTERN = 1 << 11;
        /// Returns data from the value, although Redis does not list `ACCESS`. ACL checks treat
        /// this flag as `ACCESS`.
        const REVEALS = 1 << 12;
        /// The command uses only the key's presence, type, TTL or access clock, or replaces its value. So a cold
        /// value stays on the disk: see [`crate::cold`].
        const UNREAD = 1 << 13;
        /// The command replaces the value without a look at it.
        const REPLACES = Self::OW.bits() | Self::UPDATE.bits() | Self::UNREAD.bits();
        /// The command stores a value, unless the key exists.
        const CREATES = Self::OW.bits() | Self::INSERT.bits() | Self::UNREAD.bits();
    }
}

/// The group under which COMMAND DOCS lists a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// Commands for keys of any type.
    Generic,
    /// String commands.
    String,
    /// List commands.
    List,
    /// Set commands.
    Set,
    /// Sorted set commands.
    SortedSet,
    /// Hash commands.
    Hash,
    /// Publish/subscribe commands.
    Pubsub,
    /// Transaction commands.
    Transactions,
    /// Connection management commands.
    Connection,
    /// Server management commands.
    Server,
    /// Script and function commands.
    Scripting,
    /// HyperLogLog commands.
    Hyperloglog,
    /// Cluster management commands.
    Cluster,
    /// Geospatial commands.
    Geo,
    /// Stream commands.
    Stream,
    /// Bitmap commands.
    Bitmap,
    /// Array commands.
    Array,
    /// Commands for types that Redis and Valkey implement as modules.
    Module,
}

impl Group {
    /// The name in COMMAND DOCS.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Generic => "generic",
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::Hash => "hash",
            Self::Pubsub => "pubsub",
            Self::Transactions => "transactions",
            Self::Connection => "connection",
            Self::Server => "server",
            Self::Scripting => "scripting",
            Self::Hyperloglog => "hyperloglog",
            Self::Cluster => "cluster",
            Self::Geo => "geo",
            Self::Stream => "stream",
            Self::Bitmap => "bitmap",
            Self::Array => "array",
            Self::Module => "module",
        }
    }
}

/// The start of a key spec's search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    /// Start at this argument index. The command name has index 0.
    Index(i32),
    /// Start after this keyword, searched from the given index (negative: backwards from the end).
    Keyword(&'static str, i32),
}

/// The rule for finding keys from the search start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Find {
    /// Keys occur at regular intervals, from the search start to `last`.
    Range {
        /// Index of the last key, relative to the first. Negative values count from the end: -1 is
        /// the last argument.
        last: i32,
        /// Distance between consecutive keys, in arguments.
        step: i32,
        /// Restricts keys to the first `1 / limit` of the remaining arguments; 0 or 1 for no limit.
        limit: i32,
    },
    /// The key count is at `count` and the first key at `first`, both relative to the search start.
    Count {
        /// Relative index of the key count.
        count: i32,
        /// Relative index of the first key.
        first: i32,
        /// Distance between consecutive keys, in arguments.
        step: i32,
    },
}

/// Describes where a group of keys is in a command's arguments, and how they are accessed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpec {
    /// The start of the search.
    pub begin: Begin,
    /// The rule for finding keys from the start.
    pub find: Find,
    /// The kind of access to the keys.
    pub flags: KeyFlags,
}

impl KeySpec {
    /// Creates a spec for a single key at argument `index`.
    pub const fn one(index: i32, flags: KeyFlags) -> Self {
        Self::range(index, 0, 1, flags)
    }

    /// Creates a spec for keys at every `step`-th argument from `index` to `last`. `last` is
    /// relative to `index`, or to the end if negative.
    pub const fn range(index: i32, last: i32, step: i32, flags: KeyFlags) -> Self {
        Self { begin: Begin::Index(index), find: Find::Range { last, step, limit: 0 }, flags }
    }

    /// Creates a spec for a key count at argument `index`, followed by the keys.
    pub const fn counted(index: i32, flags: KeyFlags) -> Self {
        let find = Find::Count { count: 0, first: 1, step: 1 };
        Self { begin: Begin::Index(index), find, flags }
    }
}

/// A handler: reads its arguments, acts on the data, writes its reply.
pub type Handler = fn(&mut Ctx<'_>) -> Result;

/// Finds the keys of a command whose key specs are not exact. The arguments have the right arity.
pub type FindKeys = fn(&[&[u8]]) -> FoundKeys;

/// The result of a [`FindKeys`].
#[derive(Clone, Debug)]
pub struct FoundKeys {
    /// The argument indices of the keys, except the destination.
    pub indices: Range<usize>,
    /// The access flags of the keys at `indices`.
    pub flags: KeyFlags,
    /// The index of a further key that the command overwrites.
    pub destination: Option<usize>,
}

impl FoundKeys {
    /// Keys without a destination.
    pub const fn new(indices: Range<usize>, flags: KeyFlags) -> Self {
        Self { indices, flags, destination: None }
    }
}

/// Replaces the secret arguments of a command by [`crate::facts::REDACTED`].
pub type Redact = fn(&mut [&[u8]]);

/// A command's metadata and handler.
#[derive(Clone, Copy)]
pub struct CommandSpec {
    /// The lowercase name. For a subcommand, excludes the container's name.
    pub name: &'static str,
    /// Argument count including the name. A negative value is a minimum.
    pub arity: i32,
    /// The command flags.
    pub flags: Flags,
    /// Which command this is, if the engine treats it specially.
    pub special: Special,
    /// The group in COMMAND DOCS.
    pub group: Group,
    /// ACL categories besides those that follow from flags and group.
    pub extra: Categories,
    /// The positions and access modes of the command's keys.
    pub keys: &'static [KeySpec],
    /// Finds the keys in place of `keys`, which then serve only COMMAND INFO.
    pub find_keys: Option<FindKeys>,
    /// The arguments that name channels.
    pub channels: Channels,
    /// The databases that the command acts on.
    pub databases: Databases,
    /// The meaning of the first argument, if the command runs a script.
    pub script: Option<ScriptArgument>,
    /// Hides secrets from logs and MONITOR, if the command can contain any.
    pub redact: Option<Redact>,
    /// The error that refuses the command in cluster mode. A command that names a second database
    /// is refused only if the server has just one database.
    pub cluster_error: Option<&'static str>,
    /// Index of the argument that names the field or member to prefetch; 0 for none.
    pub element: u8,
    /// The number of elements that the command visits.
    pub extent: Extent,
    /// The copies that the command makes of its arguments.
    pub copies: Copies,
    /// Refines the extent for a call on a large value.
    pub estimate: Option<Estimate>,
    /// The handler. Session commands run in the engine instead.
    pub handler: Handler,
    /// The Redis or Valkey version that introduced the command.
    pub since: &'static str,
    /// A one-sentence description.
    pub summary: &'static str,
    /// Time complexity.
    pub complexity: &'static str,
    /// Arguments in the usual notation: `key [NX | XX] value [value ...]`.
    pub syntax: &'static str,
    /// Names in `syntax` with their types in COMMAND DOCS, where the name suggests another type.
    pub types: &'static [(&'static str, &'static str)],
    /// The version that deprecated the command, and its replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// Hints to proxies and clients.
    pub tips: &'static [&'static str],
    /// The subcommands of a container command; otherwise empty.
    pub subcommands: &'static [CommandSpec],
}

impl std::fmt::Debug for CommandSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("CommandSpec").field(&self.name).finish()
    }
}

impl CommandSpec {
    /// Creates a spec with the required fields.
    pub const fn new(
        name: &'static str,
        arity: i32,
        flags: Flags,
        group: Group,
        handler: Handler,
    ) -> Self {
        Self {
            name,
            arity,
            flags,
            special: Special::None,
            group,
            extra: Categories::empty(),
            keys: &[],
            find_keys: None,
            channels: Channels::None,
            databases: Databases::Selected,
            script: None,
            redact: None,
            cluster_error: None,
            element: 0,
            extent: Extent::Few,
            copies: Copies::None.or_of(flags),
            estimate: None,
            handler,
            since: "1.0.0",
            summary: "",
            complexity: "",
            syntax: "",
            types: &[],
            deprecated: None,
            tips: &[],
            subcommands: &[],
        }
    }

    /// Sets the key specs.
    pub const fn keys(mut self, keys: &'static [KeySpec]) -> Self {
        self.keys = keys;
        self
    }

    /// Adds flags.
    pub const fn with(mut self, flags: Flags) -> Self {
        self.flags = self.flags.union(flags);
        self.copies = self.copies.or_of(flags);
        self
    }

    /// States the copies of the arguments, where the flags do not: see [`Copies`].
    pub const fn copies(mut self, copies: Copies) -> Self {
        self.copies = copies;
        self
    }

    /// Marks the command as one that the engine treats specially.
    pub const fn special(mut self, special: Special) -> Self {
        self.special = special;
        self
    }

    /// Sets the function that finds the keys.
    pub const fn find_keys(mut self, find: FindKeys) -> Self {
        self.find_keys = Some(find);
        self
    }

    /// Sets the arguments that name channels.
    pub const fn channels(mut self, channels: Channels) -> Self {
        self.channels = channels;
        self
    }

    /// Sets the databases that the command acts on.
    pub const fn databases(mut self, databases: Databases) -> Self {
        self.databases = databases;
        self
    }

    /// Sets the meaning of the argument that names the script.
    pub const fn script(mut self, script: ScriptArgument) -> Self {
        self.script = Some(script);
        self
    }

    /// Sets the function that hides secret arguments.
    pub const fn redact(mut self, redact: Redact) -> Self {
        self.redact = Some(redact);
        self
    }

    /// Refuses the command in cluster mode with this error.
    pub const fn cluster_error(mut self, text: &'static str) -> Self {
        self.cluster_error = Some(text);
        self
    }

    /// Sets the argument whose element is prefetched.
    pub const fn element(mut self, at: u8) -> Self {
        self.element = at;
        self
    }

    /// Sets the number of elements that the command visits.
    pub const fn extent(mut self, extent: Extent) -> Self {
        self.extent = extent;
        self
    }

    /// Says how to count the elements of a call whose extent may be large. Unless the row has stated
    /// an extent before, that is the whole value.
    pub const fn estimate(mut self, estimate: Estimate) -> Self {
        if matches!(self.extent, Extent::Few) {
            self.extent = Extent::Whole;
        }
        self.estimate = Some(estimate);
        self
    }

    /// Sets the documentation for COMMAND DOCS.
    pub const fn docs(
        mut self,
        since: &'static str,
        summary: &'static str,
        complexity: &'static str,
        syntax: &'static str,
    ) -> Self {
        self.since = since;
        self.summary = summary;
        self.complexity = complexity;
        self.syntax = syntax;
        self
    }

    /// Sets the types of the arguments whose names suggest another one.
    #[must_use]
    pub const fn types(mut self, types: &'static [(&'static str, &'static str)]) -> Self {
        self.types = types;
        self
    }

    /// Sets the ACL categories that the flags and group do not imply.
    pub const fn also(mut self, extra: Categories) -> Self {
        self.extra = extra;
        self
    }

    /// Marks the command as deprecated and names its replacement.
    pub const fn deprecated(mut self, since: &'static str, instead: &'static str) -> Self {
        self.deprecated = Some((since, instead));
        self
    }

    /// Sets the command tips for proxies and clients.
    pub const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    /// Sets the subcommands of a container command.
    pub const fn subcommands(mut self, rows: &'static [CommandSpec]) -> Self {
        self.subcommands = rows;
        self
    }

    /// Whether `count` arguments, including the name, satisfy the arity.
    #[inline]
    pub fn accepts(&self, count: usize) -> bool {
        if self.arity >= 0 { count == self.arity as usize } else { count >= -self.arity as usize }
    }

    /// The command's ACL categories, both implied and explicit.
    pub fn categories(&self) -> Categories {
        // In Redis 8, the categories of search commands do not follow from their flags.
        if self.module_category() == Categories::SEARCH {
            return self.extra | Categories::SEARCH;
        }

        let flags = self.flags;
        let mut all = self.extra;

        if flags.contains(Flags::WRITE) {
            all |= Categories::WRITE;
        }
        if flags.contains(Flags::READONLY) && self.group != Group::Scripting {
            all |= Categories::READ;
        }
        if flags.contains(Flags::ADMIN) {
            all |= Categories::ADMIN | Categories::DANGEROUS;
        }
        if flags.contains(Flags::PUBSUB) {
            all |= Categories::PUBSUB;
        }
        if flags.contains(Flags::BLOCKING) {
            all |= Categories::BLOCKING;
        }
        all |= if flags.contains(Flags::FAST) { Categories::FAST } else { Categories::SLOW };

        all | match self.group {
            // WAIT and WAITAOF access no keys.
            Group::Generic if flags.contains(Flags::BLOCKING) => Categories::empty(),
            // SORT belongs to the types that it sorts.
            Group::Generic if self.extra.contains(Categories::LIST) => Categories::empty(),
            Group::Generic => Categories::KEYSPACE,
            Group::String => Categories::STRING,
            Group::List => Categories::LIST,
            Group::Set => Categories::SET,
            Group::SortedSet => Categories::SORTEDSET,
            Group::Hash => Categories::HASH,
            Group::Pubsub => Categories::PUBSUB,
            Group::Transactions => Categories::TRANSACTION,
            Group::Connection => Categories::CONNECTION,
            Group::Scripting => Categories::SCRIPTING,
            Group::Hyperloglog => Categories::HYPERLOGLOG,
            Group::Geo => Categories::GEO,
            Group::Stream => Categories::STREAM,
            Group::Bitmap => Categories::BITMAP,
            Group::Array => Categories::ARRAY,
            Group::Module => self.module_category(),
            Group::Server | Group::Cluster => Categories::empty(),
        }
    }

    /// The ACL category of a module-type command, from its name's prefix before the dot.
    fn module_category(&self) -> Categories {
        match self.name.split_once('.') {
            Some(("bf", _)) => Categories::BLOOM,
            Some(("cf", _)) => Categories::CUCKOO,
            Some(("cms", _)) => Categories::CMS,
            Some(("topk", _)) => Categories::TOPK,
            Some(("tdigest", _)) => Categories::TDIGEST,
            Some(("json", _)) => Categories::JSON,
            Some(("ft" | "_ft", _)) => Categories::SEARCH,
            Some(("ts" | "timeseries", _)) => Categories::TIMESERIES,
            _ => Categories::empty(),
        }
    }
}
