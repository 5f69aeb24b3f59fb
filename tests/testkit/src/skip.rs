//! The one way for a test to leave a check out.
//!
//! A test that lacks a peer or a tool calls [`skip`], usually through [`Program::is_available`].
//! `cargo xtask ci` counts the skips by their reasons. Two variables say what a skip does:
//!
//! | `OCHRE_TIER` | newer peers and other tools of the second tier | a skip |
//! |---|---|---|
//! | `first` | are not used, so that every machine runs the same checks | is recorded |
//! | `full` | are required | fails the test |
//! | unset | are used if they are installed | is recorded |
//!
//! `OCHRE_SKIP_LOG` names the file that gets one line per skip: the test, a tab, and the reason.
//! Without it, the line goes to the standard error, past the test runner's capture.
//!
//! [`Program::is_available`]: crate::Program::is_available

use std::fs::OpenOptions;
use std::io::Write;

use ochre_os::platform::IS_PORTABLE;

/// Records that the running test leaves a check out. Tests that lack the same thing give the same
/// `reason`, such as "valkey-server is not installed".
///
/// # Panics
///
/// Panics in the second tier, where every check must run.
pub fn skip(reason: &str) {
    assert!(!is_tier("full"), "the second tier skips nothing, but {reason}");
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

/// Whether a check may use `tool`, which only the second tier installs. If it may not, the check is
/// recorded as skipped.
///
/// # Panics
///
/// Panics in the second tier if the tool is not installed.
#[must_use]
pub fn may_use(tool: &str, is_installed: bool) -> bool {
    assert!(!ochre_os::simulation::is_on(), "a simulated test cannot use a peer or a tool");
    if is_tier("first") {
        skip(&format!("{tool} belongs to the second tier"));
        return false;
    }
    if !is_installed {
        skip(&format!("{tool} is not installed"));
    }
    is_installed
}

/// Whether the server has `feature`, which only Linux has. If not, the check is recorded as skipped.
#[must_use]
pub fn has_from_linux(feature: &str) -> bool {
    if IS_PORTABLE {
        skip(&format!("the portable build lacks {feature}"));
    }
    !IS_PORTABLE
}

pub(crate) fn is_tier(name: &str) -> bool {
    std::env::var_os("OCHRE_TIER").is_some_and(|tier| tier == name)
}
