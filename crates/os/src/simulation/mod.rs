//! A simulated operating system, in which whole servers run inside one real process.
//!
//! Simulated threads are real threads, but only one of them runs at a time. A call that would block
//! passes the turn to the thread that is due next, and the clock jumps to that moment. All delays
//! come from one seed, so a seed repeats its history.
//!
//! - `agenda`: the clock, the seed, and what is due when;
//! - `scheduler`: threads and their turns;
//! - `processes`: processes and signals; `hosts`: addresses and names;
//! - `network`, `sockets`: TCP between the hosts, and the calls on it.
//!
//! **Invariants.** Only the running thread uses the `Kernel`. No choice depends on a memory address,
//! on real time, or on the order in which real threads start.
//!
//! **Limits.** A real process has one simulation at most, and ends with it. The threads of a killed
//! process never run again, so their memory stays. A thread loses its turn only in calls of this
//! crate. A race between two atomic operations is therefore not found.

mod agenda;
mod hosts;
mod network;
mod processes;
mod scheduler;
mod sockets;

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use self::agenda::Agenda;
pub use self::hosts::Dns;
pub(crate) use self::network::Endpoint;
use self::network::Network;
use self::processes::Processes;
pub use self::processes::{Exit, FIRST_PID, PROCESSES_MAX, ProcessId};
use self::scheduler::Threads;
pub(crate) use self::scheduler::{Queue, ThreadId};

/// The seed, timing and faults of a simulation.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The seed of all delays and random bytes.
    pub seed: u64,
    /// Average number of preemption points between two preemptions of a thread.
    pub preempts_every: u64,
    /// The longest time for which a thread is preempted. Most times are far shorter.
    pub longest_stall: Duration,
    /// The longest time by which a timed `park` ends late.
    pub timer_slack: Duration,
    /// The usual time that a packet takes.
    pub latency: Duration,
    /// The bytes that a connection holds in each direction.
    pub socket_buffer: usize,
    /// Whether everything hashed into the run's fingerprint is also written to standard error.
    pub is_traced: bool,
}

/// Short delays and rare preemption.
impl Default for Settings {
    fn default() -> Self {
        Self {
            seed: 0,
            preempts_every: 1000,
            longest_stall: Duration::from_micros(200),
            timer_slack: Duration::from_millis(1),
            latency: Duration::from_micros(50),
            socket_buffer: 256 << 10,
            is_traced: false,
        }
    }
}

static KERNEL: OnceLock<Mutex<Kernel>> = OnceLock::new();

static HAS_BEGUN: AtomicBool = AtomicBool::new(false);

/// The simulation running in this real process, if any. In a debug build, this is far cheaper than
/// reading a thread-local.
#[inline(always)]
fn begun() -> Option<Simulation> {
    if IN_THIS_BUILD.is_some() && HAS_BEGUN.load(Ordering::Relaxed) { IN_THIS_BUILD } else { None }
}

thread_local! {
    static CURRENT: Cell<Option<Simulation>> = const { Cell::new(None) };
    /// See [`charged_process`].
    static CHARGED: Cell<Option<ProcessId>> = const { Cell::new(None) };
}

/// The simulation that the calling thread belongs to.
///
/// Without debug assertions this type has no value, so all code that needs one is removed.
#[derive(Debug, Clone, Copy)]
pub struct Simulation(Existence);

#[derive(Debug, Clone, Copy)]
enum Existence {
    #[cfg(debug_assertions)]
    Exists,
}

#[cfg(debug_assertions)]
const IN_THIS_BUILD: Option<Simulation> = Some(Simulation(Existence::Exists));
#[cfg(not(debug_assertions))]
const IN_THIS_BUILD: Option<Simulation> = None;

/// An object of the real kernel, or the number of one in the simulated kernel.
#[derive(Debug)]
pub(crate) enum Resource<S> {
    System(S),
    Simulated(Simulation, usize),
}

impl Simulation {
    /// Begins the simulation. The calling thread becomes its process 0, on the host 127.0.0.1.
    /// A panic in another process is written to its output, and ends it.
    ///
    /// # Panics
    /// The build has no debug assertions, or this process has begun a simulation before.
    #[cfg_attr(not(debug_assertions), expect(unused_variables, reason = "it panics at once"))]
    pub fn begin(settings: Settings) -> Self {
        let simulation = IN_THIS_BUILD.expect("a simulation needs a build with debug assertions");
        let kernel = Kernel {
            agenda: Agenda::new(&settings),
            running: 0,
            threads: Threads::of_caller(),
            processes: Processes::of_caller(),
            network: Network::default(),
            settings,
        };

        assert!(KERNEL.set(Mutex::new(kernel)).is_ok(), "a simulation has begun already");
        HAS_BEGUN.store(true, Ordering::Relaxed);
        CURRENT.set(Some(simulation));

        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            usual(info);
            if charged_process().is_some() {
                simulation.print(&format!("{info}\n"));
                crate::process::abort();
            }
        }));

        // On one CPU a turn passes several times faster. New threads inherit it.
        crate::platform::pin_to_cpu(None);
        simulation
    }

    /// The simulation of the calling thread, if it is in one.
    #[inline(always)]
    pub fn current() -> Option<Self> {
        begun()?;
        CURRENT.get()
    }

    /// The simulated time since the beginning.
    pub fn now(self) -> Duration {
        self.kernel().agenda.now
    }

    /// A hash of all thread switches, packets and output so far. Runs with the same seed have the
    /// same hash.
    pub fn fingerprint(self) -> u64 {
        self.kernel().agenda.fingerprint
    }

    /// Reads the clock and advances it slightly, so that work with a time budget comes to an end.
    pub(crate) fn read_counter(self) -> Duration {
        let mut kernel = self.kernel();
        kernel.agenda.now += Duration::from_nanos(200);
        kernel.agenda.now
    }

    pub(crate) fn kernel(self) -> KernelGuard {
        let Self(_exists) = self;
        let charged = CHARGED.take();
        KernelGuard { kernel: KERNEL.wait().lock(), charged }
    }

    /// Undoes [`uncharged`] while `work` runs.
    pub(crate) fn charged<R>(self, work: impl FnOnce() -> R) -> R {
        let process = self.kernel().process_id();
        charging((process != 0).then_some(process), work)
    }
}

/// Whether the calling thread is in a simulation.
#[inline]
pub fn is_on() -> bool {
    Simulation::current().is_some()
}

/// The simulated process whose memory the calling thread allocates. An allocator may call this.
#[inline(always)]
pub fn charged_process() -> Option<ProcessId> {
    begun()?;
    CHARGED.get()
}

/// Whether a simulation runs, and the calling thread allocates for none of its processes. That includes the start
/// and the end of a real thread, which race with the simulation.
#[inline(always)]
pub fn is_uncharged() -> bool {
    begun().is_some() && CHARGED.get().is_none()
}

/// Runs work that a real kernel would do. Its memory counts for no simulated process, and it is
/// not preempted. All of process 0 runs in this way.
pub fn uncharged<R>(work: impl FnOnce() -> R) -> R {
    charging(None, work)
}

fn charging<R>(process: Option<ProcessId>, work: impl FnOnce() -> R) -> R {
    let before = CHARGED.replace(process);
    let result = work();
    CHARGED.set(before);
    result
}

/// All state of the simulated operating system.
pub(crate) struct Kernel {
    settings: Settings,
    pub(crate) agenda: Agenda,
    /// The thread whose turn it is.
    pub(crate) running: ThreadId,
    threads: Threads,
    processes: Processes,
    pub(crate) network: Network,
}

/// Access to the kernel. Its allocations are [`uncharged`].
pub(crate) struct KernelGuard {
    kernel: MutexGuard<'static, Kernel>,
    charged: Option<ProcessId>,
}

impl Drop for KernelGuard {
    fn drop(&mut self) {
        CHARGED.set(self.charged);
    }
}

impl Deref for KernelGuard {
    type Target = Kernel;

    fn deref(&self) -> &Kernel {
        &self.kernel
    }
}

impl DerefMut for KernelGuard {
    fn deref_mut(&mut self) -> &mut Kernel {
        &mut self.kernel
    }
}
