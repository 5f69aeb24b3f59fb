//! Panic handling: logs a crash report with a backtrace, then aborts.
//!
//! A panic is a bug. No thread continues after one, because data under its locks may be
//! inconsistent; the service manager restarts the process. Like a failed Redis assertion, it raises
//! SIGABRT, so that the OS can dump core.

use std::backtrace::Backtrace;
use std::sync::atomic::{AtomicBool, Ordering};

/// The value of `crash-log-enabled`.
static REPORTS: AtomicBool = AtomicBool::new(true);

/// Enables or disables full crash reports.
pub(crate) fn configure(reports: bool) {
    REPORTS.store(reports, Ordering::Relaxed);
}

/// Installs a panic hook that aborts the process.
pub(crate) fn install() {
    if ochre_os::simulation::is_on() {
        // All simulated processes share the hook of the simulation.
        return;
    }
    std::panic::set_hook(Box::new(|info| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("?");
        let what = info.to_string();
        if REPORTS.load(Ordering::Relaxed) {
            let trace = Backtrace::force_capture().to_string();
            crate::process::log::last_words(&report(name, &what, &trace));
        } else {
            crate::process::log::last_words(&format!("Thread '{name}' {what}"));
        }
        ochre_os::process::abort();
    }));
}

fn report(thread: &str, what: &str, trace: &str) -> String {
    format!(
        "\n\n=== OCHRE BUG REPORT START: Cut & paste starting from here ===\n\
         Ochre {} crashed: thread '{thread}' {what}\n\
         ------ STACK TRACE ------\n{trace}\n\
         === OCHRE BUG REPORT END. Make sure to include from START to END. ===\n",
        ochre_engine::version::OCHRE,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    const CHILD: &str = "OCHRE_TEST_CRASH";

    /// A helper that the next test runs in a child process.
    #[test]
    fn crashes_when_asked_to() {
        if let Ok(how) = std::env::var(CHILD) {
            crate::process::instance::own_process();
            configure(how == "full");
            install();
            panic!("as the test wants it");
        }
    }

    #[test]
    fn a_panic_is_reported_and_ends_the_process() {
        // An emulated program needs the emulator for its child too.
        let emulator = std::env::var("OCHRE_TEST_EMULATOR").unwrap_or_default();

        for (how, reported) in [("full", true), ("short", false)] {
            let child = Command::new("env")
                .args(emulator.split_whitespace())
                .arg(std::env::current_exe().unwrap())
                .args(["--exact", "process::crash::tests::crashes_when_asked_to", "--nocapture"])
                .env(CHILD, how)
                .output()
                .unwrap();
            let text = String::from_utf8_lossy(&child.stdout).into_owned();
            const SIGABRT: i32 = 6;
            assert_eq!(child.status.signal(), Some(SIGABRT), "{text}");
            assert!(text.contains("as the test wants it"), "{text}");
            assert_eq!(text.contains("BUG REPORT START"), reported, "{text}");
            assert!(text.contains("crashes_when_asked_to"), "{text}");
        }
    }
}
