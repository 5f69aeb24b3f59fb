//! Lua scripts and functions: the sandbox, its libraries and the script cache. The engine runs the
//! commands that scripts call.
//!
//! * [`vm`]: one interpreter: compiling, running, limits; commands go out through [`Host`];
//! * [`state`]: the random numbers and the settings of `cjson`, which all interpreters share;
//! * [`resident`]: the one interpreter of the libraries that change their own variables;
//! * [`api`]: the `redis` table; [`convert`]: replies to Lua values and back;
//! * [`lib_cjson`], [`lib_cmsgpack`], [`lib_struct`], [`lib_bit`]: the libraries, our own code;
//! * `source`: the parser of Lua 5.1, and the only way to Luau's compiler;
//! * `adapters`: Luau's library as that of Lua 5.1; `numbers`: C's conversions;
//! * `luau`: the safe interface to the interpreter;
//! * [`proof`]: finds scripts that access only their declared keys; `tokens`: the tokenizer;
//! * [`shebang`]: the first line; [`store`]: scripts and libraries by name; [`dump`]: FUNCTION DUMP;
//! * [`wording`]: Valkey's variants of error texts.
//!
//! Source: the behaviour of EVAL and FUNCTION of Redis 7.0 to 7.2, observed on redis-server 7.0.15.

// Only the `luau` module contains unsafe code.
#![deny(unsafe_code)]

mod adapters;
pub mod api;
pub mod convert;
pub mod dump;
pub mod lib_bit;
pub mod lib_cjson;
pub mod lib_cmsgpack;
pub mod lib_struct;
mod lua;
#[expect(unsafe_code, reason = "calls Luau's C API")]
mod luau;
mod numbers;
pub mod proof;
mod random;
pub mod resident;
pub mod shebang;
mod source;
pub mod state;
pub mod store;
mod tokens;
pub mod vm;
pub mod wording;

pub use vm::{Function, Host, Limits, Tick, Vm};

/// Returns the SHA1 that identifies a script, in lowercase hexadecimal.
pub fn sha1_hex(text: &[u8]) -> [u8; 40] {
    use sha1::Digest;
    const HEX: &[u8; 16] = b"0123456789abcdef";
    let mut name = [0; 40];
    for (at, byte) in sha1::Sha1::digest(text).iter().enumerate() {
        name[2 * at] = HEX[usize::from(byte >> 4)];
        name[2 * at + 1] = HEX[usize::from(byte & 15)];
    }
    name
}
