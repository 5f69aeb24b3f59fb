//! The server that a thread belongs to, and the end of a server that cannot go on.
//!
//! The program `ochre-server` owns its process: its log is the standard output, a fatal error exits, and a panic
//! aborts ([`crate::crash`]). A server that is embedded in another program ([`crate::Ochre`]) may do none of this, and
//! several of them share one process. So each thread of an embedded server carries its [`Instance`]: the log, the
//! threads that its end waits for, and its first failure.
//!
//! **Failure.** A fatal error unwinds its thread, as a panic does. That releases the thread's locks, perhaps with data
//! half changed, so [`Instance::run`] stops the server at once: it runs no further command, takes no last snapshot,
//! and closes its connections. The other servers of the process go on.

use std::any::Any;
use std::cell::RefCell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use ochre_engine::engine::Engine;
use ochre_engine::state::mailbox::Message;

use crate::log::{self, Log};

/// Time between two looks whether the threads have ended.
const STEP: Duration = Duration::from_millis(1);

/// Whether the process is that of the program `ochre-server`.
static OWNS_PROCESS: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The embedded server that this thread works for.
    static CURRENT: RefCell<Option<Arc<Instance>>> = const { RefCell::new(None) };
}

/// Declares the process to be the program's own. Called first, by the program only.
pub(crate) fn own_process() {
    OWNS_PROCESS.store(true, Ordering::Relaxed);
}

/// Whether what concerns the whole process may be changed: working folder, limits, allocator, signals.
pub(crate) fn owns_process() -> bool {
    OWNS_PROCESS.load(Ordering::Relaxed)
}

/// The embedded server that the calling thread works for; none in the program.
pub(crate) fn current() -> Option<Arc<Instance>> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// Starts a thread of the calling thread's server. The end of an embedded server waits for it.
pub(crate) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let handle = spawn_joined(name, work)?;
    if let Some(instance) = current() {
        let mut threads = instance.threads();
        threads.retain(|thread| !thread.is_finished());
        threads.push(handle);
    }
    Ok(())
}

/// Starts a thread of the calling thread's server, which the caller joins.
pub(crate) fn spawn_joined(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let builder = Builder::new().name(name.to_owned());
    match current() {
        None => builder.spawn(work),
        Some(instance) => builder.spawn(move || {
            // The instance notes a failure.
            drop(instance.run(work));
        }),
    }
}

/// Ends the program, or the embedded server of the calling thread, for this reason.
pub(crate) fn fail(why: &str) -> ! {
    log::warning(why);
    if owns_process() {
        std::process::exit(1);
    }
    if let Some(instance) = current() {
        // Before the clients' connections are closed, since that may make them ask for the reason.
        instance.fail(why);
    }
    // Without a panic's message: the panic hook is the embedding program's.
    resume_unwind(Box::new(why.to_owned()))
}

/// See the module's head.
#[derive(Debug, Default)]
pub(crate) struct Instance {
    /// Silent unless the options name a file.
    pub(crate) log: Log,
    engine: OnceLock<&'static Engine>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    failure: Mutex<Option<String>>,
}

impl Instance {
    fn threads(&self) -> MutexGuard<'_, Vec<JoinHandle<()>>> {
        self.threads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the engine, for a failure to stop.
    pub(crate) fn attach(&self, engine: &'static Engine) {
        self.engine.get_or_init(|| engine);
    }

    /// Runs something in the name of this server. Failure: the reason for which it stops.
    pub(crate) fn run<R>(self: &Arc<Self>, work: impl FnOnce() -> R) -> Result<R, String> {
        let before = CURRENT.replace(Some(Arc::clone(self)));
        let result = catch_unwind(AssertUnwindSafe(work));
        CURRENT.set(before);
        result.map_err(|payload| {
            let why = reason_of(&*payload);
            self.fail(&why);
            why
        })
    }

    fn fail(&self, why: &str) {
        let mut failure = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        failure.get_or_insert_with(|| why.to_owned());
        drop(failure);
        if let Some(engine) = self.engine.get() {
            engine.stopping.store(true, Ordering::Relaxed);
            engine.tell_all(|| Message::LookAround);
        }
    }

    /// The reason for which the server has stopped by itself.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until all threads have ended. `Engine::stopping` is set, and no loop runs any more.
    pub(crate) fn join(&self) {
        loop {
            // One that ends may have started another just before.
            let threads = std::mem::take(&mut *self.threads());
            if threads.is_empty() {
                return;
            }
            for thread in threads {
                while !thread.is_finished() {
                    thread.thread().unpark();
                    if let Some(engine) = self.engine.get() {
                        // A thread may begin a snapshot after the last look.
                        engine.saves.cancel();
                    }
                    std::thread::sleep(STEP);
                }
                // Its failure is noted.
                drop(thread.join());
            }
        }
    }
}

/// The text of a panic or of [`fail`].
fn reason_of(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
    text.unwrap_or("a thread of the server has failed").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_stays_with_its_server() {
        let (one, other) = (Arc::new(Instance::default()), Arc::new(Instance::default()));
        let result = one.run(|| spawn("fails", || fail("the disk is gone")));
        assert!(result.is_ok_and(|spawned| spawned.is_ok()));
        one.join();
        assert_eq!(one.failure().as_deref(), Some("the disk is gone"));
        assert_eq!(other.failure(), None);
        assert!(current().is_none());
        let failed: Result<(), String> = other.run(|| fail("here, too"));
        assert_eq!(failed, Err("here, too".to_owned()));
        assert!(current().is_none());
    }
}
