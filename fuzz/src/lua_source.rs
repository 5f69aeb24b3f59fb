//! Fuzzes the Lua sandbox. No script may change the state that the next script sees.

use crate::host;

/// Runs the input as Lua and checks that the sandbox is unchanged.
pub fn check(data: &[u8]) {
    let mut vm = host::vm();
    drop(host::run(&mut vm, data, &[b"1", b"two"]));
    ochre_script::proof::of_script(data, &|_, _| None);
    if vm.is_exhausted() {
        // The server would replace the interpreter in this case.
        return;
    }
    let check = b"return tostring(redis ~= nil and cjson ~= nil and loadstring ~= nil) .. \
        tostring(pcall(function() return leaked end)) .. #KEYS .. string.rep('a', 3)";
    let found = host::run(&mut vm, check, &[]);
    assert_eq!(found.as_deref(), Ok(&b"$13\r\ntruefalse0aaa\r\n"[..]));
}
