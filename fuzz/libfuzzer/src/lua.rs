//! The fuzzing target for Lua that `OCHRE_FUZZ` names, without the rest of the server. So it is quick
//! to build with the address sanitizer.
#![no_main]

#[path = "../../src/host.rs"]
mod host;
#[path = "../../src/lua_libraries.rs"]
mod lua_libraries;
#[path = "../../src/lua_source.rs"]
mod lua_source;

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;

static TARGET: LazyLock<fn(&[u8])> = LazyLock::new(|| match std::env::var("OCHRE_FUZZ").as_deref() {
    Ok("lua_libraries") => lua_libraries::check,
    Ok("lua_source") => lua_source::check,
    _ => panic!("OCHRE_FUZZ must be lua_libraries or lua_source"),
});

fuzz_target!(|data: &[u8]| TARGET(data));
