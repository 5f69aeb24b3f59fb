//! Process directives: directory, daemon, shutdown, housekeeping, scripts, development.

use super::{INT_MAX, bytes, count, number};
use crate::directive::{Directive, Kind, row};

const SHUTDOWN: Kind = Kind::Bits(&[
    ("default", 0),
    ("save", 1),
    ("nosave", 2),
    ("now", 4),
    ("force", 8),
    ("safe", 16),
    ("failover", 32),
]);
const GUARD: Kind = Kind::Choice(&[("no", 0), ("yes", 1), ("local", 2)]);
const NO_PINNING: &str = "threads are not pinned to cores";
const DEVELOPMENT: &str = "it serves the peers' own tests only";

pub(super) const ROWS: &[Directive] = &[
    row("daemonize", Kind::Bool, "no", "Run as a background daemon.").immutable(),
    row("pidfile", Kind::Text, "", "File that holds the process ID while the server runs.")
        .immutable(),
    row(
        "supervised",
        Kind::Choice(&[("upstart", 1), ("systemd", 2), ("auto", 3), ("no", 0)]),
        "no",
        "Service manager to notify when the server is ready.",
    )
    .immutable(),
    row("dir", Kind::Text, "./", "Working directory, which holds the data files.")
        .actions(&["change-dir"])
        .protected()
        .denied_while_loading(),
    row("databases", count(1, INT_MAX, "databases"), "16", "Number of databases.").immutable(),
    row(
        "compat",
        Kind::Choice(&[("redis-7.0", 0), ("redis-7.2", 1), ("redis-8", 2), ("valkey-9", 3)]),
        "redis-8",
        "Server to emulate: its version is reported, and its behaviour applies where servers \
         differ. Newer commands remain available.",
    ),
    row(
        "hz",
        Kind::Clamped { min: 1, max: 500, unit: "times a second" },
        "10",
        "Frequency of periodic background tasks.",
    ),
    row("dynamic-hz", Kind::Bool, "yes", "Raise `hz` with the number of clients.")
        .inert("each loop adapts its own background work"),
    row("activerehashing", Kind::Bool, "yes", "Use idle time to rehash tables.")
        .inert("tables grow and shrink segment by segment"),
    row(
        "shutdown-timeout",
        count(0, INT_MAX, "seconds"),
        "10",
        "Maximum time that a shutdown waits for lagging replicas.",
    ),
    row(
        "shutdown-quorum-timeout",
        count(0, INT_MAX, "seconds"),
        "0",
        "Maximum time for which a node of `group-peers` goes on working after SIGTERM, until the group \
         has a quorum without it.",
    ),
    row("shutdown-on-sigint", SHUTDOWN, "default", "SHUTDOWN options that apply on SIGINT."),
    row("shutdown-on-sigterm", SHUTDOWN, "default", "SHUTDOWN options that apply on SIGTERM."),
    row(
        "busy-reply-threshold",
        count(0, i64::MAX, "ms"),
        "5000",
        "Run time of a script after which other clients get BUSY errors; 0 disables them.",
    )
    .also(&["lua-time-limit"]),
    row(
        "command-memory-limit",
        bytes(0),
        "0",
        "Maximum memory of one command, script or transaction before its first write; 0 for all \
         free memory.",
    ),
    row(
        "script-memory-limit",
        bytes(0),
        "0",
        "Maximum memory of one script before its first write, and of an idle interpreter; 0 for \
         `command-memory-limit`.",
    ),
    row(
        "script-instruction-limit",
        count(0, i64::MAX, "instructions"),
        "0",
        "Maximum number of interpreter instructions per script; 0 for no limit.",
    ),
    row(
        "enable-protected-configs",
        GUARD,
        "no",
        "Whether CONFIG SET may change protected directives; `local` for local clients only.",
    )
    .immutable(),
    row(
        "enable-debug-command",
        GUARD,
        "no",
        "Whether DEBUG may be called; `local` for local clients only.",
    )
    .immutable(),
    row("enable-module-command", GUARD, "no", "Whether MODULE may be called.")
        .immutable()
        .inert("there are no loadable modules"),
    row("crash-log-enabled", Kind::Bool, "yes", "Log a report when the server crashes."),
    row("crash-memcheck-enabled", Kind::Bool, "yes", "Test the memory after a crash.")
        .inert("memory is not tested"),
    row("use-exit-on-panic", Kind::Bool, "no", "Exit instead of aborting on a failed assertion.")
        .hidden()
        .inert(DEVELOPMENT),
    row("set-proc-title", Kind::Bool, "yes", "Show the server's address in its process title.")
        .immutable(),
    row(
        "proc-title-template",
        Kind::TitleTemplate,
        "{title} {listen-addr} {server-mode}",
        "Template of the process title, with variables in braces. A change applies at the next \
         start.",
    ),
    row(
        "always-show-logo",
        Kind::Bool,
        "no",
        "Log the startup banner: version, mode, port and process ID.",
    )
    .immutable(),
    row("ignore-warnings", Kind::Text, "", "Names of the startup warnings to suppress.")
        .inert("the named warnings are never raised"),
    row(
        "locale-collate",
        Kind::Choice(&[("", 0), ("C", 1), ("POSIX", 2), ("C.UTF-8", 3), ("C.utf8", 4)]),
        "",
        "Locale for string comparison in SORT and Lua. Only those with the order of bytes are accepted.",
    )
        .inert("texts are compared byte by byte"),
    row("disable-thp", Kind::Bool, "yes", "Disable transparent huge pages for the process.")
        .immutable()
        .inert("nothing forks, so huge pages do no harm"),
    row(
        "oom-score-adj",
        Kind::Choice(&[("no", 0), ("yes", 1), ("relative", 1), ("absolute", 2)]),
        "no",
        "Whether to adjust the process's score for the kernel's OOM killer.",
    )
    .actions(&["oom-score"]),
    row(
        "oom-score-adj-values",
        Kind::OomScores,
        "0 200 800",
        "OOM scores of a primary, a replica and a child process. The third is unused, because the \
         server does not fork.",
    )
    .actions(&["oom-score"]),
    row("server-cpulist", Kind::Text, "", "CPU affinity of the event loop threads.")
        .also(&["server_cpulist"])
        .inert(NO_PINNING),
    row("bio-cpulist", Kind::Text, "", "CPU affinity of the background threads.")
        .also(&["bio_cpulist"])
        .inert(NO_PINNING),
    row("aof-rewrite-cpulist", Kind::Text, "", "CPU affinity of AOF rewrites.")
        .also(&["aof_rewrite_cpulist"])
        .inert(NO_PINNING),
    row("bgsave-cpulist", Kind::Text, "", "CPU affinity of background snapshots.")
        .also(&["bgsave_cpulist"])
        .inert(NO_PINNING),
    row(
        "import-mode",
        Kind::Bool,
        "no",
        "Suspend expiry and eviction while importing data from another server.",
    ),
    row(
        "extended-redis-compatibility",
        Kind::Bool,
        "no",
        "Report the name and version of Redis, for clients that require them.",
    )
    .inert("the texts are those of Redis anyway"),
    row(
        "hash-seed",
        Kind::Text,
        "",
        "Seed of the hash function; random if empty. SCAN cursors are portable between servers \
         with the same seed, `io-threads` and initial `maxmemory`.",
    )
    .immutable(),
    row(
        "lua-enable-insecure-api",
        Kind::Bool,
        "no",
        "Expose the Lua functions that can escape the sandbox.",
    )
    .also(&["lua-enable-deprecated-api"])
    .hidden()
    .inert("scripts never get `getfenv`, `setfenv` or `newproxy`"),
    row("debug-context", Kind::Text, "", "Text to include in crash reports.")
        .hidden()
        .inert(DEVELOPMENT),
    row("enable-debug-assert", Kind::Bool, "no", "Enable additional assertions.")
        .immutable()
        .hidden()
        .inert(DEVELOPMENT),
    row(
        "watchdog-period",
        count(0, INT_MAX, "ms"),
        "0",
        "Duration of an event loop iteration above which a stack trace is logged.",
    )
    .hidden()
    .inert(DEVELOPMENT),
    row("req-res-logfile", Kind::Text, "", "File that logs every request and reply.")
        .immutable()
        .hidden()
        .inert(DEVELOPMENT),
    row(
        "key-load-delay",
        count(-INT_MAX - 1, INT_MAX, "us"),
        "0",
        "Delay after loading each key, for tests. A value of -N delays every Nth key by one \
         microsecond.",
    )
    .hidden(),
    row(
        "rdb-key-save-delay",
        count(-INT_MAX - 1, INT_MAX, "us"),
        "0",
        "Delay after saving each key, for tests. A value of -N delays every Nth key by one \
         microsecond.",
    )
    .hidden(),
    row(
        "loading-process-events-interval-bytes",
        count(1024, INT_MAX, "bytes"),
        "2097152",
        "Number of bytes to load between two polls of the clients.",
    )
    .hidden()
    .inert("loading never stops the loops"),
    row(
        "propagation-error-behavior",
        Kind::Choice(&[("ignore", 0), ("panic", 1), ("panic-on-replicas", 2)]),
        "ignore",
        "Action to take when a replicated command fails.",
    ),
    row(
        "sanitize-dump-payload",
        Kind::Choice(&[("no", 0), ("yes", 1), ("clients", 2)]),
        "no",
        "Validate the internal structure of RESTORE payloads.",
    )
    .denied_while_loading()
    .inert("payloads are always checked"),
    row(
        "jemalloc-bg-thread",
        Kind::Bool,
        "yes",
        "Let jemalloc release unused memory in a background thread.",
    )
    .actions(&["allocator-thread"]),
    row(
        "huge-pages",
        Kind::Bool,
        "no",
        "Use transparent huge pages while they waste no memory. This saves CPU time, but zeroing \
         a new page pauses a thread for 0.2 ms or more.",
    ),
    row("activedefrag", Kind::Bool, "yes", "Defragment memory while the server runs."),
    row(
        "active-defrag-cycle-min",
        count(1, 99, "percent"),
        "1",
        "Minimum percentage of CPU time for defragmentation.",
    ),
    row(
        "active-defrag-cycle-max",
        count(1, 99, "percent"),
        "25",
        "Maximum percentage of CPU time for defragmentation.",
    ),
    row(
        "active-defrag-cycle-us",
        count(0, 100_000, "us"),
        "500",
        "Maximum duration of a defragmentation cycle. Clients are served between its steps.",
    ),
    row(
        "active-defrag-threshold-lower",
        count(0, 1000, "percent"),
        "10",
        "Fragmentation percentage at which defragmentation starts.",
    ),
    row(
        "active-defrag-threshold-upper",
        count(0, 1000, "percent"),
        "100",
        "Fragmentation percentage at which defragmentation uses the most CPU time.",
    ),
    row(
        "active-defrag-ignore-bytes",
        bytes(1),
        "2mb",
        "Minimum amount of fragmented memory before defragmentation starts.",
    ),
    row(
        "active-defrag-max-scan-fields",
        number(1, i64::MAX),
        "1000",
        "Number of elements above which a value is defragmented incrementally.",
    )
    .inert("every value is defragmented in steps"),
];
