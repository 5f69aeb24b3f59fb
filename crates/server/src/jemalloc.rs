//! jemalloc's startup options. They belong to the binary, because an embedding program may have its
//! own options or allocator.
//!
//! On Linux, jemalloc requests huge pages for all mappings. The `huge-pages` directive enables them
//! at run time.

// SAFETY: jemalloc expects this symbol to be a pointer to a C string, which a thin reference to
// NUL-terminated bytes is. No other symbol has this name.
#[unsafe(export_name = "_rjem_malloc_conf")]
static SETTINGS: Option<&'static std::ffi::c_char> = Some({
    const TEXT: &[u8] = if ochre_os::platform::IS_PORTABLE {
        b"cache_oblivious:false\0"
    } else {
        b"thp:always,cache_oblivious:false\0"
    };
    // SAFETY: `u8` and `c_char` have the same size and no invalid values.
    unsafe { &*TEXT.as_ptr().cast::<std::ffi::c_char>() }
});
