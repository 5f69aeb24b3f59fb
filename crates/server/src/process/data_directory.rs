//! Finds a data directory that cannot take a snapshot, before the first save fails.
//!
//! A call to a hung file system never returns. So each check runs on a thread of its own, one at a
//! time, and the caller waits only briefly for it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ochre_config::Settings;
use ochre_os::sync::{Condvar, Mutex};
use ochre_os::time::monotonic;

use crate::process::{instance, log, reason};

/// Time for which a caller waits for a new check. After that it gets the result of the last one.
const WAIT: Duration = Duration::from_millis(50);
/// Time after which a check that has not returned counts as an error.
const HUNG: Duration = Duration::from_secs(5);

/// The checks of one server's data directory.
#[derive(Debug, Default)]
pub(crate) struct Checks(Arc<(Mutex<State>, Condvar)>);

#[derive(Debug, Default)]
struct State {
    /// The start of the running check, by the monotonic clock.
    began: Option<Duration>,
    /// The result of the last check that has returned.
    error: Option<String>,
    /// The free space that the last check has found. It is measured only with `maxdisk`.
    free_bytes: Option<u64>,
}

impl Checks {
    /// The reason why no snapshot could be written, if save points ask for one.
    pub(crate) fn error(&self, settings: &Settings) -> Option<String> {
        let saves = is_needed(settings);
        let rewrites = settings.append_only && !ochre_os::simulation::is_on();
        let measures = settings.maxdisk > 0 && (saves || rewrites);
        if !measures {
            self.0.0.lock().free_bytes = None;
        }
        if !saves && !measures {
            return None;
        }

        let dir = settings.dir.clone();
        let shared = Arc::clone(&self.0);
        self.run(monotonic(), move || {
            if measures {
                let free_bytes = ochre_disk::space(&dir).ok().map(|space| space.free);
                shared.0.lock().free_bytes = free_bytes;
            }
            error_of(&dir).filter(|_| saves)
        })
    }

    /// The free space that [`Checks::error`] has last found.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.0.0.lock().free_bytes
    }

    fn run(
        &self,
        now: Duration,
        check: impl FnOnce() -> Option<String> + Send + 'static,
    ) -> Option<String> {
        let (state, ended) = &*self.0;
        let mut state = state.lock();
        if let Some(began) = state.began {
            let taken = now.saturating_sub(began);
            if taken >= HUNG {
                return Some(format!("The disk has not answered for {} seconds", taken.as_secs()));
            }
            return state.error.clone();
        }

        let shared = Arc::clone(&self.0);
        let started = instance::spawn("dir-check", move || {
            let error = check();
            let mut state = shared.0.lock();
            (state.began, state.error) = (None, error);
            shared.1.notify_all();
        });
        if let Err(error) = started {
            return Some(format!("No thread could be started: {}", reason(&error)));
        }

        state.began = Some(now);
        ended.wait_for(&mut state, WAIT);
        state.error.clone()
    }
}

fn is_needed(settings: &Settings) -> bool {
    // A simulated disk has no permissions.
    !settings.save_points.is_empty() && !ochre_os::simulation::is_on()
}

fn error_of(dir: &Path) -> Option<String> {
    let error = rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).err()?;
    Some(format!("{}: {}", dir.display(), reason(&error.into())))
}

/// Warns at the start, because the first save may be an hour away.
pub(crate) fn warn_if_unwritable(settings: &Settings) {
    if is_needed(settings)
        && let Some(error) = error_of(&settings.dir)
    {
        log::warning(&format!(
            "WARNING: Snapshots cannot be written to the data directory {error}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hung_disk_blocks_no_caller_and_becomes_an_error() {
        let checks = Checks::default();
        let (release, hang) = std::sync::mpsc::channel::<()>();
        assert_eq!(
            checks.run(Duration::ZERO, move || hang.recv().err().map(|_| "late".into())),
            None
        );
        assert_eq!(checks.run(HUNG / 2, || unreachable!("one check runs at a time")), None);
        assert!(checks.run(HUNG, || None).unwrap().contains("has not answered"));
        drop(release);
    }
}
