//! Makes Luau format numbers as Lua 5.1 does.
//!
//! Lua 5.1 writes a number with 14 significant digits, Luau with as many as it takes. Scripts build
//! key names from numbers, so the text has to be the same. Luau calls two functions for this; the
//! ones here take their place, because the linker leaves a library's object file out when its symbols
//! are defined already. A test and the prelude check a formatted number, so that a release of Luau
//! that renames them is noticed.

use std::ffi::c_char;

use crate::lua::format_g;

/// Bytes that Luau reserves for the text of a number.
const NUMBER_TEXT_MAX: usize = 48;

/// Writes `text` to `to` and returns its end.
///
/// # Safety
///
/// `to` points to at least `NUMBER_TEXT_MAX` writable bytes.
unsafe fn put(to: *mut c_char, text: &[u8]) -> *mut c_char {
    let len = text.len().min(NUMBER_TEXT_MAX - 1);
    // SAFETY: the caller guarantees that `len` bytes fit, and `text` does not overlap them.
    unsafe {
        std::ptr::copy_nonoverlapping(text.as_ptr(), to.cast::<u8>(), len);
        to.add(len)
    }
}

/// Replaces Luau's `char* luai_num2str(char* buf, double n)` to format numbers as Lua 5.1 does.
///
/// # Safety
///
/// `to` must hold `LUAI_MAXNUM2STR` (48) bytes, which Luau guarantees.
#[unsafe(export_name = "_Z12luai_num2strPcd")]
unsafe extern "C" fn num2str(to: *mut c_char, number: f64) -> *mut c_char {
    let whole = number as i64;
    if whole as f64 == number && whole.unsigned_abs() < 100_000_000_000_000 && whole != 0 {
        let mut digits = [0; ochre_base::num::I64_TEXT_MAX];
        // SAFETY: the caller guarantees the buffer size that `put` needs.
        return unsafe { put(to, ochre_base::num::format_i64(whole, &mut digits)) };
    }
    // SAFETY: the caller guarantees the buffer size that `put` needs.
    unsafe { put(to, format_g(number, 14).as_bytes()) }
}

/// Replaces Luau's `char* luai_int2str(char* buf, int64_t n)`. Scripts cannot create Luau integers,
/// but this symbol shares an object file with `luai_num2str`.
///
/// # Safety
///
/// Luau calls it with a buffer of `LUAI_MAXINT2STR` (30) bytes; an integer takes at most 20.
#[cfg_attr(
    any(target_vendor = "apple", target_pointer_width = "32"),
    unsafe(export_name = "_Z12luai_int2strPcx")
)]
#[cfg_attr(
    not(any(target_vendor = "apple", target_pointer_width = "32")),
    unsafe(export_name = "_Z12luai_int2strPcl")
)]
unsafe extern "C" fn int2str(to: *mut c_char, number: i64) -> *mut c_char {
    let mut digits = [0; ochre_base::num::I64_TEXT_MAX];
    // SAFETY: the integer's text has at most 20 bytes, and Luau's buffer has 30.
    unsafe { put(to, ochre_base::num::format_i64(number, &mut digits)) }
}

/// Prevents the linker from discarding the replacement functions.
#[used]
static NUM2STR: unsafe extern "C" fn(*mut c_char, f64) -> *mut c_char = num2str;
#[used]
static INT2STR: unsafe extern "C" fn(*mut c_char, i64) -> *mut c_char = int2str;

#[cfg(test)]
mod tests {
    use crate::luau::{Interpreter, Value};

    #[test]
    fn numbers_are_written_as_lua_51_writes_them() {
        let lua = Interpreter::new(|_| None).unwrap();
        for (code, text) in [
            ("1/3", "0.33333333333333"),
            ("1e15", "1e+15"),
            ("1e14", "1e+14"),
            ("99999999999999", "99999999999999"),
            ("-0.0", "-0"),
            ("0", "0"),
            ("3", "3"),
            ("-17", "-17"),
            ("2^53", "9.007199254741e+15"),
            ("1e300", "1e+300"),
            ("1/0", "inf"),
            ("-1/0", "-inf"),
            ("0.1", "0.1"),
            ("123456.789", "123456.789"),
        ] {
            for text_of in ["tostring({})", "({} .. '')", "('%s'):format({})"] {
                let code = format!("return {}", text_of.replace("{}", &format!("({code})")));
                let is_equal = lua.protect(|stack| {
                    crate::source::compile(stack, code.as_bytes(), b"test").unwrap();
                    assert!(stack.call(0, None));
                    matches!(stack.pin(), Value::String(found) if found == text.as_bytes())
                });
                assert_eq!(is_equal, Ok(true), "{code}");
            }
        }
    }
}
