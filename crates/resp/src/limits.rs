//! Limits of the wire protocol, each with the origin of its number.

/// Longest inline request, and longest line that holds a count or a length, in bytes. Redis and
/// Valkey: 64 KB (`PROTO_INLINE_MAX_SIZE`). A longer line ends the connection.
pub const LINE_BYTES_MAX: usize = 64 * 1024;

/// Maximum arguments per command: the largest C `int`, as in Redis since 7.0.
pub const ARGS_MAX: i64 = i32::MAX as i64;

/// Maximum arguments before authentication, as in Redis since 6.2.6 (CVE-2021-32675). Enough for
/// HELLO with AUTH and SETNAME.
pub const ARGS_MAX_UNAUTHENTICATED: i64 = 10;

/// Maximum argument size before authentication, in bytes, as in Redis since 6.2.6.
pub const BULK_BYTES_MAX_UNAUTHENTICATED: u64 = 16 * 1024;

/// Default of `proto-max-bulk-len`, in bytes. Redis and Valkey: 512 MB.
pub const BULK_BYTES_MAX_DEFAULT: u64 = 512 * 1024 * 1024;

/// Maximum argument ranges preallocated from a header's count, so that a huge count costs little
/// memory. Redis and Valkey also use 1024.
pub const ARGS_RESERVE_MAX: usize = 1024;

/// Maximum request size in bytes, because argument ranges use 32 bits. Redis has no such limit, but
/// `client-query-buffer-limit` (1 GB) applies much earlier.
pub const REQUEST_BYTES_MAX: u64 = u32::MAX as u64;

/// Deepest nesting of aggregates that the client-side parser follows. The deepest known reply,
/// COMMAND DOCS, nests about ten levels; scripts may nest more.
pub const REPLY_DEPTH_MAX: usize = 128;

/// Maximum elements in one aggregate of a reply that the client-side parser accepts.
pub const REPLY_ELEMENTS_MAX: u64 = u32::MAX as u64;
