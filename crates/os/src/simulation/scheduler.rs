//! Simulated threads, and the passing of the turn between them.
//!
//! A thread that is not running is due at some time, or in a [`Queue`], or both, or held by a
//! stopped process. The thread that gives up its turn works through the agenda until a thread is
//! due, wakes that one, and parks.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::agenda::Task;
use super::network::{EndpointId, PollerId};
use super::{CHARGED, CURRENT, Kernel, KernelGuard, ProcessId, Simulation};

/// The longest time from a wake-up to the thread's turn.
const WAKE_UP: Duration = Duration::from_micros(40);

pub(crate) type ThreadId = usize;

/// A copy of `Kernel::running` that parked threads may read.
static TURN: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// Preemption points that the thread passes before it loses its CPU.
    static POINTS_LEFT: Cell<u64> = const { Cell::new(0) };
    /// The drop of this variable ends the thread. It is set first, and so dropped last.
    static LIFE: Cell<Option<Life>> = const { Cell::new(None) };
    /// This variable is set last, and so dropped first.
    static TEARDOWN: Cell<Option<Teardown>> = const { Cell::new(None) };
}

/// A wait queue, identified by the object that its threads wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Queue {
    /// A lock or a condition variable, by its address.
    Object(usize),
    Channel(usize),
    Unpark(ThreadId),
    End(ThreadId),
    Signals(ProcessId),
    Poller(PollerId),
    Endpoint(EndpointId),
}

impl Queue {
    #[inline]
    pub(crate) fn of<T>(object: &T) -> Self {
        Self::Object(std::ptr::from_ref(object).addr())
    }
}

struct Thread {
    process: ProcessId,
    real: std::thread::Thread,
    due: Option<Duration>,
    queue: Option<Queue>,
    is_unparked: bool,
    has_ended: bool,
}

impl Thread {
    fn new(process: ProcessId, real: std::thread::Thread) -> Self {
        Self { process, real, due: None, queue: None, is_unparked: false, has_ended: false }
    }
}

pub(super) struct Threads {
    all: Vec<Thread>,
    waiting: BTreeSet<(Queue, ThreadId)>,
    channels: usize,
}

impl Threads {
    pub(super) fn of_caller() -> Self {
        let all = vec![Thread::new(0, std::thread::current())];
        Self { all, waiting: BTreeSet::new(), channels: 0 }
    }

    fn leave_queue(&mut self, id: ThreadId) {
        if let Some(queue) = self.all[id].queue.take() {
            self.waiting.remove(&(queue, id));
        }
    }
}

impl Kernel {
    /// The process of the running thread.
    pub(crate) fn process_id(&self) -> ProcessId {
        self.threads.all[self.running].process
    }

    fn plan_turn(&mut self, id: ThreadId, delay: Duration) {
        let thread = &mut self.threads.all[id];
        if let Some(time) = thread.due {
            self.agenda.cancel(time, Task::Run(id));
        }
        thread.due = Some(self.agenda.plan(delay, Task::Run(id)));
    }

    /// Lets a thread run soon.
    pub(super) fn make_ready(&mut self, id: ThreadId) {
        self.threads.leave_queue(id);
        let delay = self.agenda.random_time(WAKE_UP);
        self.plan_turn(id, delay);
    }

    /// Lets all threads of a queue run soon, in a random order.
    pub(super) fn wake(&mut self, queue: Queue) {
        while let Some(&(found, id)) = self.threads.waiting.range((queue, 0)..).next()
            && found == queue
        {
            self.make_ready(id);
        }
    }

    /// Processes scheduled events until a thread can run. Returns `None` if none ever can.
    fn next_thread(&mut self) -> Option<ThreadId> {
        loop {
            match self.agenda.advance()? {
                Task::Deliver(endpoint) => self.deliver(endpoint),
                Task::Run(id) => {
                    self.threads.leave_queue(id);
                    self.threads.all[id].due = None;
                    if self.processes.admit(self.threads.all[id].process, id) {
                        return Some(id);
                    }
                }
            }
        }
    }
}

/// Gives the turn to the next thread, which may be the caller. Returns the caller's ID.
fn pass_turn(mut kernel: KernelGuard) -> ThreadId {
    let me = kernel.running;
    let Some(next) = kernel.next_thread() else {
        // A panic's hook would need the kernel.
        eprintln!("All threads of the simulation wait without a timeout.");
        std::process::abort();
    };
    if next != me {
        kernel.running = next;
        let real = kernel.threads.all[next].real.clone();
        drop(kernel);
        TURN.store(next, Ordering::Release);
        real.unpark();
    }
    me
}

fn await_turn(id: ThreadId) {
    while TURN.load(Ordering::Acquire) != id {
        std::thread::park();
    }
}

/// Blocks the running thread until it is due.
pub(super) fn suspend(kernel: KernelGuard) {
    await_turn(pass_turn(kernel));
}

/// A new real thread's place in the simulation.
pub(crate) struct FirstTurn {
    simulation: Simulation,
    id: ThreadId,
}

impl FirstTurn {
    /// Runs the whole life of the thread. A panic ends its process.
    pub(crate) fn run(self, work: impl FnOnce()) {
        await_turn(self.id);
        CURRENT.set(Some(self.simulation));
        let process = self.simulation.kernel().process_id();
        LIFE.set(Some(Life { simulation: self.simulation, id: self.id }));
        CHARGED.set((process != 0).then_some(process));
        if catch_unwind(AssertUnwindSafe(work)).is_err() {
            crate::process::abort();
        }
        // The standard library now removes the thread from a tree that is ordered by addresses. The
        // memory that this frees differs between two runs.
        TEARDOWN.set(Some(Teardown(CHARGED.take())));
    }
}

/// Attributes the memory freed by thread-local destructors to the thread's simulated process.
struct Teardown(Option<ProcessId>);

impl Drop for Teardown {
    fn drop(&mut self) {
        CHARGED.set(self.0);
    }
}

/// A simulated thread that has started to run.
struct Life {
    simulation: Simulation,
    id: ThreadId,
}

impl Drop for Life {
    fn drop(&mut self) {
        CURRENT.set(None);
        CHARGED.set(None);
        let mut kernel = self.simulation.kernel();
        kernel.threads.all[self.id].has_ended = true;
        kernel.wake(Queue::End(self.id));
        pass_turn(kernel);
    }
}

impl Simulation {
    /// Adds a thread to a process. `start` starts a real thread that calls [`FirstTurn::run`].
    pub(crate) fn add_thread(
        self,
        process: ProcessId,
        start: impl FnOnce(FirstTurn) -> io::Result<std::thread::Thread>,
    ) -> io::Result<ThreadId> {
        let id = self.kernel().threads.all.len();
        let real = super::uncharged(|| start(FirstTurn { simulation: self, id }))?;
        let mut kernel = self.kernel();
        kernel.threads.all.push(Thread::new(process, real));
        kernel.make_ready(id);
        Ok(id)
    }

    pub(crate) fn new_queue(self) -> Queue {
        let mut kernel = self.kernel();
        kernel.threads.channels += 1;
        Queue::Channel(kernel.threads.channels)
    }

    /// Waits until the queue is woken, or for `timeout`.
    pub(crate) fn wait(self, queue: Queue, timeout: Option<Duration>) {
        let mut kernel = self.kernel();
        let me = kernel.running;
        kernel.threads.waiting.insert((queue, me));
        kernel.threads.all[me].queue = Some(queue);
        if let Some(timeout) = timeout {
            kernel.plan_turn(me, timeout);
        }
        suspend(kernel);
    }

    /// Makes an attempt now and whenever the queue is woken, until one succeeds or `timeout` is over.
    pub(crate) fn wait_until<R>(
        self,
        queue: Queue,
        timeout: Option<Duration>,
        mut attempt: impl FnMut() -> Option<R>,
    ) -> Option<R> {
        let deadline = timeout.and_then(|timeout| self.now().checked_add(timeout));
        loop {
            if let Some(result) = attempt() {
                return Some(result);
            }
            let left = deadline.map(|deadline| deadline.saturating_sub(self.now()));
            if left == Some(Duration::ZERO) {
                return None;
            }
            self.wait(queue, left);
        }
    }

    /// Wakes a queue. The caller keeps its turn.
    pub(crate) fn wake(self, queue: Queue) {
        self.kernel().wake(queue);
    }

    pub(crate) fn sleep(self, time: Duration) {
        let mut kernel = self.kernel();
        let me = kernel.running;
        let late = kernel.agenda.random_time(WAKE_UP);
        kernel.plan_turn(me, time.saturating_add(late));
        suspend(kernel);
    }

    pub(crate) fn preemption_point(self) {
        if CHARGED.get().is_none() {
            return;
        }
        if let Some(left) = POINTS_LEFT.get().checked_sub(1) {
            return POINTS_LEFT.set(left);
        }
        let mut guard = self.kernel();
        let Kernel { agenda, settings, .. } = &mut *guard;
        POINTS_LEFT.set(agenda.random(2 * settings.preempts_every));
        // One stall in a hundred is long. The others only change the order of the threads.
        let limit = if agenda.random(100) == 0 { settings.longest_stall } else { 4 * WAKE_UP };
        let stall = agenda.random_time(limit);
        drop(guard);
        self.sleep(stall);
    }

    pub(crate) fn park(self, timeout: Option<Duration>) {
        let mut guard = self.kernel();
        let Kernel { agenda, settings, running, .. } = &mut *guard;
        let me = *running;
        let slack = agenda.random_time(settings.timer_slack);
        drop(guard);
        let timeout = timeout.map(|timeout| timeout.saturating_add(slack));
        self.wait_until(Queue::Unpark(me), timeout, || {
            let is_unparked = std::mem::take(&mut self.kernel().threads.all[me].is_unparked);
            if is_unparked { Some(()) } else { None }
        });
    }

    pub(crate) fn unpark(self, id: ThreadId) {
        let mut kernel = self.kernel();
        kernel.threads.all[id].is_unparked = true;
        kernel.wake(Queue::Unpark(id));
    }

    pub(crate) fn has_ended(self, id: ThreadId) -> bool {
        self.kernel().threads.all[id].has_ended
    }

    pub(crate) fn join(self, id: ThreadId) {
        while !self.has_ended(id) {
            self.wait(Queue::End(id), None);
        }
    }
}
