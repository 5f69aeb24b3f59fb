//! Threads, with the interface of `std::thread`. Each one has a name.

use std::io;
use std::sync::Arc;
use std::thread::Builder;
use std::time::Duration;

use crate::simulation::{Simulation, ThreadId, uncharged};

/// The CPUs that a simulated process sees.
const SIMULATED_CPUS: usize = 2;

/// The size of each thread's stack, which is also that of a main thread on Linux and macOS.
///
/// Every limit of recursion must fit into it, also without optimization, where frames are several
/// times as large. `conformance/process/recursion` tests that. Only the pages in use are resident.
pub const STACK_BYTES: usize = 8 << 20;

pub(crate) fn builder(name: &str) -> Builder {
    Builder::new().name(name.to_owned()).stack_size(STACK_BYTES)
}

/// The number of threads that can run at a time.
pub fn cpus() -> usize {
    match Simulation::current() {
        Some(_) => SIMULATED_CPUS,
        None => std::thread::available_parallelism().map_or(1, usize::from),
    }
}

/// Blocks for at least `time`.
pub fn sleep(time: Duration) {
    match Simulation::current() {
        Some(simulation) => simulation.sleep(time),
        None => std::thread::sleep(time),
    }
}

/// Blocks until [`Thread::unpark`]. May return earlier.
pub fn park() {
    match Simulation::current() {
        Some(simulation) => simulation.park(None),
        None => std::thread::park(),
    }
}

/// Blocks until [`Thread::unpark`], or for `timeout`. May return earlier.
pub fn park_timeout(timeout: Duration) {
    match Simulation::current() {
        Some(simulation) => simulation.park(Some(timeout)),
        None => std::thread::park_timeout(timeout),
    }
}

/// Marks a place where a simulated thread may lose its CPU. A real one may lose it anywhere.
#[inline]
pub fn preemption_point() {
    if let Some(simulation) = Simulation::current() {
        simulation.preemption_point();
    }
}

/// One turn of a loop that waits for another thread without blocking.
#[inline]
pub fn spin() {
    match Simulation::current() {
        Some(simulation) => simulation.preemption_point(),
        None => std::hint::spin_loop(),
    }
}

/// A handle by which a thread is woken.
#[derive(Debug, Clone)]
pub struct Thread(Kind<std::thread::Thread>);

#[derive(Debug, Clone)]
enum Kind<S> {
    System(S),
    Simulated(Simulation, ThreadId),
}

/// The calling thread.
pub fn current() -> Thread {
    Thread(match Simulation::current() {
        Some(simulation) => Kind::Simulated(simulation, simulation.kernel().running),
        None => Kind::System(std::thread::current()),
    })
}

impl Thread {
    /// Ends the thread's present or next [`park`].
    pub fn unpark(&self) {
        match &self.0 {
            Kind::System(thread) => thread.unpark(),
            Kind::Simulated(simulation, id) => simulation.unpark(*id),
        }
    }
}

/// A handle for joining a thread. Dropping it detaches the thread.
#[derive(Debug)]
pub struct JoinHandle(Kind<std::thread::JoinHandle<()>>);

/// Starts a thread.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle> {
    let builder = || builder(name);
    let Some(simulation) = Simulation::current() else {
        return Ok(JoinHandle(Kind::System(builder().spawn(work)?)));
    };
    let process = simulation.kernel().process_id();
    let id = simulation.add_thread(process, |turn| {
        Ok(builder().spawn(move || turn.run(work))?.thread().clone())
    })?;
    Ok(JoinHandle(Kind::Simulated(simulation, id)))
}

impl JoinHandle {
    /// A handle for waking the thread.
    pub fn thread(&self) -> Thread {
        Thread(match &self.0 {
            Kind::System(handle) => Kind::System(handle.thread().clone()),
            Kind::Simulated(simulation, id) => Kind::Simulated(*simulation, *id),
        })
    }

    /// Whether the thread has ended.
    pub fn is_finished(&self) -> bool {
        match &self.0 {
            Kind::System(handle) => handle.is_finished(),
            Kind::Simulated(simulation, id) => simulation.has_ended(*id),
        }
    }

    /// Waits for the thread's end. The error is its panic.
    pub fn join(self) -> std::thread::Result<()> {
        match self.0 {
            Kind::System(handle) => handle.join(),
            Kind::Simulated(simulation, id) => {
                simulation.join(id);
                Ok(())
            }
        }
    }
}

/// Starts threads that may borrow from the caller of [`scope`].
#[derive(Debug, Clone)]
pub struct Scope<'scope, 'env> {
    scope: &'scope std::thread::Scope<'scope, 'env>,
    simulated: Arc<parking_lot::Mutex<Vec<ThreadId>>>,
}

/// Runs `work`, and then waits for all threads that it has started in the scope.
pub fn scope<'env, R>(work: impl for<'scope> FnOnce(Scope<'scope, 'env>) -> R) -> R {
    let Some(simulation) = Simulation::current() else {
        return std::thread::scope(|scope| work(Scope { scope, simulated: Arc::default() }));
    };
    // The real threads share the scope's memory, and any of them may be the one that frees it.
    uncharged(|| {
        std::thread::scope(|scope| {
            let threads = Arc::default();
            let result =
                simulation.charged(|| work(Scope { scope, simulated: Arc::clone(&threads) }));
            let next = || threads.lock().pop();
            while let Some(id) = next() {
                simulation.join(id);
            }
            result
        })
    })
}

impl<'scope> Scope<'scope, '_> {
    /// Starts a thread.
    pub fn spawn(&self, name: &str, work: impl FnOnce() + Send + 'scope) -> io::Result<()> {
        let builder = || builder(name);
        let Some(simulation) = Simulation::current() else {
            return builder().spawn_scoped(self.scope, work).map(drop);
        };
        let process = simulation.kernel().process_id();
        let id = simulation.add_thread(process, |turn| {
            Ok(builder().spawn_scoped(self.scope, move || turn.run(work))?.thread().clone())
        })?;
        uncharged(|| self.simulated.lock().push(id));
        Ok(())
    }
}
