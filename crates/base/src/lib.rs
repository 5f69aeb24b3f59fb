//! Low-level helpers for all other crates, without I/O or clocks.

pub mod backlen;
pub mod clock;
pub mod compat;
pub mod glob;
pub mod hand_off;
pub mod hash;
pub mod key_hasher;
pub mod lock_waits;
pub mod log_buffer;
pub mod long_double;
pub mod lzf;
pub mod memory;
pub mod module_settings;
pub mod num;
pub mod padded;
pub mod plant;
pub mod pool;
pub mod recipient;
pub mod rng;
pub mod sharded_lock;
pub mod slot;
pub mod slot_set;
pub mod tls;
pub mod token;
pub mod trace;
pub mod word_lock;
