//! Connection directives: listen addresses, client limits and threads.

use super::{INT_MAX, bytes, count, number};
use crate::directive::{Directive, Kind, row};

const NO_RDMA: &str = "RDMA";
const LATER_TUNING: &str = "this server's loops decide it themselves";

pub(super) const ROWS: &[Directive] = &[
    row("port", number(0, 65535), "6379", "TCP port for clients; 0 disables it.")
        .actions(&["listen"]),
    row(
        "primary-port",
        number(0, 65535),
        "0",
        "TCP port on which clients reach the primary, also through a replica; 0 disables it. See \
         docs/group.md.",
    )
    .actions(&["check-primary-port", "open-files", "listen"]),
    row(
        "bind",
        Kind::Bind,
        "* -::*",
        "Addresses to listen on. `*` is every IPv4 address, and `::*` every IPv6 address. The \
         prefix `-` makes an address optional.",
    )
    .actions(&["bind", "sentinel-port"]),
    row(
        "bind-source-addr",
        Kind::Text,
        "",
        "Source address of outgoing connections, for replication and MIGRATE.",
    ),
    row("unixsocket", Kind::Text, "", "Path of a Unix socket to listen on; empty for none.")
        .immutable(),
    row(
        "unixsocketperm",
        Kind::Octal,
        "0",
        "Permissions of the Unix socket, in octal; 0 keeps the default.",
    )
    .immutable(),
    row("unixsocketgroup", Kind::Text, "", "Group owner of the Unix socket.").immutable(),
    row("protected-mode", Kind::Bool, "yes", "Refuse remote clients while no password is set."),
    row(
        "tcp-backlog",
        count(0, INT_MAX, "connections"),
        "511",
        "Maximum number of connections in the accept queue.",
    )
    .immutable(),
    row(
        "tcp-keepalive",
        count(0, INT_MAX, "seconds"),
        "300",
        "Interval of TCP keepalive probes; 0 disables them.",
    ),
    row(
        "timeout",
        count(0, INT_MAX, "seconds"),
        "0",
        "Idle time after which a client is disconnected; 0 disables the timeout.",
    ),
    row(
        "maxclients",
        count(1, u32::MAX as i64, "clients"),
        "10000",
        "Maximum number of connected clients. Further connections get an error and are closed.",
    )
    .actions(&["open-files"]),
    row(
        "socket-mark-id",
        number(0, u32::MAX as i64),
        "0",
        "Firewall mark of the server's sockets; 0 for none.",
    )
    .immutable()
    .inert("sockets are not marked"),
    row("mptcp", Kind::Bool, "no", "Listen with multipath TCP.").immutable().later("multipath TCP"),
    row(
        "max-new-connections-per-cycle",
        count(1, 1000, "connections"),
        "10",
        "Maximum connections accepted per event loop iteration.",
    ),
    row(
        "max-new-tls-connections-per-cycle",
        count(1, 1000, "connections"),
        "1",
        "Maximum TLS connections accepted per event loop iteration.",
    ),
    row(
        "io-threads",
        count(1, 256, "threads"),
        "1",
        "Maximum number of event loops, each on its own thread. The load decides how many are \
         active. The default is the number of cores, at most 16.",
    )
    .immutable(),
    row(
        "io-threads-do-reads",
        Kind::Bool,
        "no",
        "Use the I/O threads for reads as well as writes.",
    )
    .immutable()
    .inert("every loop reads, executes and writes"),
    row(
        "io-threads-always-active",
        Kind::Bool,
        "no",
        "Keep all event loops active, and spread the connections evenly over them.",
    )
    .hidden(),
    row(
        "io-threads-shuffle",
        Kind::Bool,
        "no",
        "For tests: move connections between event loops at random, and apply even a few \
         replicated commands in parallel.",
    )
    .hidden(),
    row(
        "lookahead",
        count(1, INT_MAX, "commands"),
        "16",
        "Number of pipelined commands to parse in advance.",
    )
    .inert(LATER_TUNING),
    row(
        "prefetch-batch-max-size",
        count(0, 128, "keys"),
        "16",
        "Maximum number of keys in a prefetch batch.",
    )
    .inert(LATER_TUNING),
    row(
        "min-io-threads-avoid-copy-reply",
        count(0, INT_MAX, "threads"),
        "7",
        "Minimum number of I/O threads for zero-copy replies.",
    )
    .hidden()
    .inert(LATER_TUNING),
    row(
        "min-string-size-avoid-copy-reply",
        count(0, INT_MAX, "bytes"),
        "16384",
        "Minimum string size for zero-copy replies.",
    )
    .hidden()
    .inert(LATER_TUNING),
    row(
        "min-string-size-avoid-copy-reply-threaded",
        count(0, INT_MAX, "bytes"),
        "65536",
        "Minimum string size for zero-copy replies with multiple I/O threads.",
    )
    .hidden()
    .inert(LATER_TUNING),
    row(
        "proto-max-bulk-len",
        bytes(1 << 20),
        "512mb",
        "Maximum length of a command argument or a string value.",
    ),
    row(
        "client-query-buffer-limit",
        bytes(1 << 20),
        "1gb",
        "Maximum size of a client's query buffer before the client is disconnected.",
    ),
    row(
        "client-output-buffer-limit",
        Kind::OutputLimits,
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        "Output buffer limits per client class: hard limit, soft limit and seconds. A client is \
         disconnected at the hard limit, or after that many seconds above the soft limit.",
    ),
    row("client-default-resp", number(2, 3), "2", "Protocol version of a connection before HELLO.")
        .hidden()
        .later("another protocol than 2 by default"),
    row(
        "tracking-table-max-keys",
        count(0, i64::MAX, "keys"),
        "1000000",
        "Maximum number of keys tracked for client-side caching; 0 for no limit.",
    ),
    row("availability-zone", Kind::Label(255), "", "Availability zone that HELLO and INFO report."),
    row("rdma-bind", Kind::Text, "", "RDMA addresses to listen on.").immutable().later(NO_RDMA),
    row("rdma-port", number(0, 65535), "0", "RDMA port; 0 disables it.").later(NO_RDMA),
    row(
        "rdma-rx-size",
        Kind::Memory { min: 64 << 10, max: 16 << 20 },
        "1mb",
        "Size of a connection's RDMA receive buffer.",
    )
    .immutable()
    .later(NO_RDMA),
    row(
        "rdma-completion-vector",
        number(-1, 1024),
        "-1",
        "RDMA completion vector; -1 selects one automatically.",
    )
    .immutable()
    .later(NO_RDMA),
];
