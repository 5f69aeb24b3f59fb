//! Associates threads with their server instance, and handles fatal errors.
//!
//! The program `ochre-server` owns its process: its log is the standard output, a fatal error
//! exits, and a panic aborts ([`crate::process::crash`]). A server that is embedded in another program
//! ([`crate::Ochre`]) may do none of this, and several of them share one process. So each thread of
//! an embedded server carries its [`Instance`]: the log, the threads to join at shutdown, and its
//! first failure.
//!
//! **Failure.** A fatal error unwinds its thread, as a panic does. That releases the thread's locks, perhaps with data
//! half changed, so [`Instance::run`] stops the server at once: it runs no further command, takes no last snapshot,
//! and closes its connections. The other servers of the process go on.

use std::any::Any;
use std::cell::RefCell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ochre_engine::engine::Engine;
use ochre_engine::state::mailbox::Message;
use ochre_os::channel::{SendError, channel};
use ochre_os::process::Local;
use ochre_os::sync::{Mutex, MutexGuard};
use ochre_os::thread::{self, JoinHandle};

use crate::process::log::{self, Log};

/// Polling interval while waiting for threads to exit.
const STEP: Duration = Duration::from_millis(1);

/// Whether the process is that of the program `ochre-server`.
static OWNS_PROCESS: AtomicBool = AtomicBool::new(false);

static ENGINE: Local<OnceLock<&'static Engine>> = Local::new(OnceLock::new());

/// The engine of the calling process's program, once it exists. The simulator watches its data.
pub fn program_engine() -> &'static OnceLock<&'static Engine> {
    ENGINE.get()
}

thread_local! {
    /// The embedded server that this thread works for.
    static CURRENT: RefCell<Option<Arc<Instance>>> = const { RefCell::new(None) };
}

/// Marks the process as a standalone server. Only `ochre-server` calls this, first thing.
pub(crate) fn own_process() {
    OWNS_PROCESS.store(true, Ordering::Relaxed);
}

/// Whether process-wide state may be changed: working directory, limits, allocator, signals.
pub(crate) fn owns_process() -> bool {
    OWNS_PROCESS.load(Ordering::Relaxed)
}

/// The embedded server of the calling thread; `None` in a standalone server.
pub(crate) fn current() -> Option<Arc<Instance>> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// Spawns a thread for the current server. An embedded server joins it at shutdown.
pub(crate) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let handle = spawn_joined(name, work)?;
    if let Some(instance) = current() {
        let mut threads = instance.threads();
        threads.retain(|thread| !thread.is_finished());
        threads.push(handle);
    }
    Ok(())
}

/// Spawns a thread that works on `input`. If there can be no thread, `give_up` gets the input.
pub(crate) fn spawn_with<T: Send + 'static>(
    name: &str,
    input: T,
    work: impl FnOnce(T) + Send + 'static,
    give_up: impl FnOnce(T),
) -> io::Result<()> {
    // A failed spawn drops its closure. The input travels through a channel, so that it comes
    // back in that case.
    let (sender, receiver) = channel();
    let spawned = spawn(name, move || {
        if let Ok(input) = receiver.recv() {
            work(input);
        }
    });
    if let Err(SendError(input)) = sender.send(input) {
        give_up(input);
    }
    spawned
}

/// Spawns a thread for the current server. The caller joins it.
pub(crate) fn spawn_joined(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle> {
    match current() {
        None => thread::spawn(name, work),
        Some(instance) => thread::spawn(name, move || {
            // The instance records any failure.
            drop(instance.run(work));
        }),
    }
}

/// Reports a fatal error: exits the process, or stops the current embedded server.
pub(crate) fn fail(why: &str) -> ! {
    log::warning(why);
    if owns_process() {
        ochre_os::process::exit(1);
    }
    if let Some(instance) = current() {
        // Record the reason first, because clients may ask for it once their connections close.
        instance.fail(why);
    }
    // Bypass the panic hook, which belongs to the embedding program.
    resume_unwind(Box::new(why.to_owned()))
}

/// A panic or a fatal error has stopped an embedded server.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Stopped {
    /// The message of the panic, or the line that [`fail`] has logged.
    message: String,
}

/// An embedded server's log, threads and first failure.
#[derive(Debug, Default)]
pub(crate) struct Instance {
    /// The server log; disabled unless the options name a file.
    pub(crate) log: Log,
    engine: OnceLock<&'static Engine>,
    threads: Mutex<Vec<JoinHandle>>,
    failure: Mutex<Option<String>>,
}

impl Instance {
    fn threads(&self) -> MutexGuard<'_, Vec<JoinHandle>> {
        self.threads.lock()
    }

    /// Registers the engine, so that a failure can stop it.
    pub(crate) fn attach(&self, engine: &'static Engine) {
        self.engine.get_or_init(|| engine);
    }

    /// Runs `work` with this instance as the current one. A panic or fatal error stops the server
    /// and returns the reason.
    pub(crate) fn run<R>(self: &Arc<Self>, work: impl FnOnce() -> R) -> Result<R, Stopped> {
        let before = CURRENT.replace(Some(Arc::clone(self)));
        let result = catch_unwind(AssertUnwindSafe(work));
        CURRENT.set(before);
        result.map_err(|payload| {
            let why = reason_of(&*payload);
            self.fail(&why);
            Stopped { message: why }
        })
    }

    fn fail(&self, why: &str) {
        let mut failure = self.failure.lock();
        failure.get_or_insert_with(|| why.to_owned());
        drop(failure);
        if let Some(engine) = self.engine.get() {
            engine.stop();
            engine.send_to_all(|| Message::Wake);
        }
    }

    /// The error that stopped the server, if any.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// Waits until all threads have ended. `Engine::stopping` is set, and no loop runs any more.
    pub(crate) fn join(&self) {
        loop {
            // An exiting thread may have just spawned another.
            let threads = std::mem::take(&mut *self.threads());
            if threads.is_empty() {
                return;
            }
            for thread in threads {
                while !thread.is_finished() {
                    thread.thread().unpark();
                    if let Some(engine) = self.engine.get() {
                        // A thread may begin a snapshot after the last check.
                        engine.saves.cancel();
                    }
                    thread::sleep(STEP);
                }
                // The instance has already recorded any failure.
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
    fn a_fatal_error_is_recorded_only_by_its_own_instance() {
        let one = Arc::new(Instance::default());
        let other = Arc::new(Instance::default());
        let result = one.run(|| spawn("fails", || fail("the disk is gone")));
        assert!(result.is_ok_and(|spawned| spawned.is_ok()));
        one.join();
        assert_eq!(one.failure().as_deref(), Some("the disk is gone"));
        assert_eq!(other.failure(), None);
        assert!(current().is_none());
        let failed: Result<(), Stopped> = other.run(|| fail("here, too"));
        assert_eq!(failed.unwrap_err().message, "here, too");
        assert!(current().is_none());
    }
}
