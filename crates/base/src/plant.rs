//! Planted bugs, which prove that the checks of the random tests can fail.
//!
//! The code states each rule as it is meant. A [`plant!`](crate::plant!) on a line of its own breaks
//! the rule while a test has enabled that bug. A reader can skip those lines. A release build contains
//! neither their code nor their names.

use std::cell::Cell;
use std::sync::OnceLock;

static IN_PROCESS: OnceLock<&str> = OnceLock::new();

thread_local! {
    static IN_THREAD: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Runs the statement `effect` if a test has enabled the bug `name`. Does nothing in a release build.
#[macro_export]
macro_rules! plant {
    ($name:ident, $effect:expr) => {
        if cfg!(debug_assertions) && $crate::plant::is_enabled(stringify!($name)) {
            $effect;
        }
    };
}

/// Enables a bug in all threads, until the process ends. Only the first call has an effect.
pub fn enable(name: &'static str) {
    IN_PROCESS.get_or_init(|| name);
}

/// Enables a bug in the calling thread while `test` runs.
pub fn with<R>(name: &'static str, test: impl FnOnce() -> R) -> R {
    let outer = IN_THREAD.replace(Some(name));
    let result = test();
    IN_THREAD.set(outer);
    result
}

#[doc(hidden)]
pub fn is_enabled(name: &str) -> bool {
    IN_THREAD.get() == Some(name) || IN_PROCESS.get() == Some(&name)
}
