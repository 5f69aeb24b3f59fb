//! The table of holders: all that can have memory.
//!
//! To add a holder, add a row. INFO, the metrics, the doctor and the console then show it.

/// The relation of a holder's bytes to `maxmemory`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Counts {
    /// `maxmemory` limits them.
    Yes,
    /// Keys are evicted to make room for them, but they cause no OOM error.
    Evicts,
    /// They count only against the limit of the process.
    No,
    /// They are not allocated yet, so they are not even part of `used_memory`.
    Later,
}

impl Counts {
    /// The name in INFO.
    pub fn name(self) -> &'static str {
        ["yes", "evicts", "no", "later"][self as usize]
    }
}

/// The claim of a holder to the last free memory. Its value is the number of steps that it leaves free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// The holder can do without the memory.
    Low = 16,
    /// A client waits for the memory, and can be refused without harm.
    Normal = 12,
    /// A refusal would leave a write half done.
    High = 6,
}

/// The way in which a holder gives its memory back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relief {
    /// The holder frees it soon in any case.
    Itself,
    /// The memory is only kept in case, and can be freed at once.
    Drop,
    /// Keys are compressed or evicted.
    Evict,
    /// Connections are not read, so their buffers drain. In the end the largest are closed.
    StopReading,
    /// A command frees it, and runs again later.
    Restart,
    /// The holder needs it for as long as its clients or its settings stay.
    Never,
}

/// A row of the table.
#[derive(Debug)]
pub struct Row {
    /// The name in INFO.
    pub name: &'static str,
    /// The relation of the bytes to `maxmemory`.
    pub counts: Counts,
    /// The claim to the last free memory.
    pub priority: Priority,
    /// The way in which the memory comes back.
    pub relief: Relief,
}

/// A row of the table as a type, so that a [`Held`](super::Held) needs no field for it.
pub trait Holder {
    /// The index in [`ROWS`].
    const INDEX: usize;
    /// The row.
    const ROW: &'static Row = &ROWS[Self::INDEX];
}

macro_rules! holders {
    ($($(#[$doc:meta])* $type:ident $name:literal $counts:ident $priority:ident $relief:ident;)+) => {
        enum Index { $($type),+ }

        /// All holders.
        pub const ROWS: &[Row] = &[$(Row {
            name: $name,
            counts: Counts::$counts,
            priority: Priority::$priority,
            relief: Relief::$relief,
        }),+];

        $(
            $(#[$doc])*
            #[derive(Debug)]
            pub enum $type {}

            impl Holder for $type {
                const INDEX: usize = Index::$type as usize;
            }
        )+
    };
}

holders! {
    //         name          counts  priority  relief
    /// Keys, indexes, the backlog, and all that no other holder declares.
    Data       "data"        Yes     Low       Evict;
    /// The memory that running commands have allocated so far.
    Commands   "commands"    No      Normal    Restart;
    /// The query buffers of connections.
    Input      "input"       No      Normal    StopReading;
    /// The query buffers that hold one large command of a client who has logged in.
    LargeInput "large_input" Evicts  Normal    StopReading;
    /// The commands between MULTI and EXEC.
    Queues     "queues"      No      Normal    StopReading;
    /// Replies and pushes that have not been sent.
    Output     "output"      No      Low       StopReading;
    /// The output that the pushes in the mailboxes will become.
    Pushes     "pushes"      Later   Low       StopReading;
    /// The old values and the buffers of a running snapshot.
    Snapshot   "snapshot"    No      Low       Itself;
    /// The log beyond `repl-backlog-size`, which a replica or a member of the group still lacks.
    Log        "log"         No      Low       Drop;
    /// The primary's stream, or a file, before its writes have been applied.
    Stream     "stream"      No      High      Itself;
    /// Cold values on their way to the disk or from it.
    Cold       "cold"        No      High      Itself;
    /// Values and parts of indexes that are about to be freed.
    Garbage    "garbage"     No      Low       Itself;
    /// Lua interpreters and cached scripts.
    Scripts    "scripts"     No      Low       Never;
    /// The names, subscriptions and blocking commands of connections.
    Sessions   "sessions"    No      Low       Never;
    /// The keys that clients track, watch or wait for.
    Tracking   "tracking"    No      Low       Drop;
    /// The server's own tables and buffers, such as the slow log, cursors, and the buffer of the AOF.
    Server     "server"      No      Low       Never;
}
