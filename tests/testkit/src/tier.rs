//! The tier that a test runs in, and the ways in which a test may depend on it.
//!
//! `cargo test` must pass on any machine, so it uses no peer and no tool, even if one is installed.
//! The second tier sets `OCHRE_TIER=full`, and requires all of them.
//!
//! | a test that | uses |
//! |---|---|
//! | compares replies with a peer's | a [transcript](crate::transcript) |
//! | needs some other server, and gains from a foreign one | [`Program::redis7_or_ochre`] |
//! | holds for Ochre and for peers alike | [`Program::ochre_and`] |
//! | is about a peer, needs a tool, or is slow | `#[ignore = "needs a peer: cargo xtask ci peers"]`, with the step that runs it |
//! | needs something that few machines lack, such as IPv6 | [`skip`] |
//!
//! [`Program::redis7_or_ochre`]: crate::Program::redis7_or_ochre
//! [`Program::ochre_and`]: crate::Program::ochre_and

use std::fs::OpenOptions;
use std::io::Write;

use ochre_os::platform::IS_PORTABLE;

/// Whether each Ochre spills every value after every command, as the step `cold` has it.
pub(crate) fn is_cold() -> bool {
    std::env::var_os("OCHRE_COLD").is_some()
}

/// Whether this is the second tier, where tests use real peers.
pub fn is_second() -> bool {
    std::env::var_os("OCHRE_TIER").is_some_and(|tier| tier == "full")
}

/// Fails a test that uses `peer` in a plain `cargo test`. Otherwise that test would pass on its
/// author's machine, and fail on a newcomer's.
pub(crate) fn check_use_of(peer: &str) {
    assert!(!ochre_os::simulation::is_on(), "a simulated test cannot use {peer}");

    // The benchmarks use this crate too. Cargo runs only test programs from a directory `out`.
    let program = std::env::current_exe().unwrap_or_default();
    let is_test = program.parent().is_some_and(|dir| dir.ends_with("out"));
    let runs_ignored = std::env::args().any(|it| it == "--ignored" || it == "--include-ignored");
    assert!(
        !is_test || runs_ignored || is_second(),
        "this test uses {peer}: see `ochre_testkit::tier`, or run it with `cargo xtask test`"
    );
}

/// Records that the running test leaves a check out, because of the machine.
///
/// `OCHRE_SKIP_LOG` names the file that gets one line for each skip: the test, a tab, and the
/// reason. Without it, the line goes to the standard error, past the test runner's capture.
///
/// # Panics
///
/// Panics in the second tier, where every check must run.
pub fn skip(reason: &str) {
    assert!(!is_second(), "the second tier skips nothing, but {reason}");
    let thread = std::thread::current();
    let line = format!("{}\t{reason}\n", thread.name().unwrap_or("unnamed"));
    let written = match std::env::var_os("OCHRE_SKIP_LOG") {
        Some(path) => {
            let log = OpenOptions::new().create(true).append(true).open(path);
            log.and_then(|mut log| log.write_all(line.as_bytes()))
        }
        None => std::io::stderr().write_all(format!("skipped in {line}").as_bytes()),
    };
    written.expect("a skip must be recorded");
}

/// Whether the server has `feature`, which only Linux has. If not, the check is recorded as skipped.
#[must_use]
pub fn has_from_linux(feature: &str) -> bool {
    if IS_PORTABLE {
        skip(&format!("the portable build lacks {feature}"));
    }
    !IS_PORTABLE
}
