//! Limits for untrusted input.

/// Maximum string length in bytes, set by the packed encodings. Redis' own bound is 512 MB unless
/// proto-max-bulk-len says otherwise.
pub const STRING_MAX: u64 = u32::MAX as u64;

/// Maximum bytes allocated ahead of the data read. Bounds the cost of a bogus length.
pub const STEP_BYTES: usize = 1 << 20;

/// Bytes read from a file at once.
pub const BUFFER_BYTES: usize = 64 << 10;
