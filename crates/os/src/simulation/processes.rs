//! Simulated processes, their signals and their output, and the wall clocks of their hosts.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::scheduler::suspend;
use super::{Kernel, Queue, Simulation, ThreadId};
use crate::process::SIGKILL;

/// The number of a simulated process.
pub type ProcessId = usize;

/// The process ID that process 0 sees. Linux has none so high, so a real `kill` hits no process.
pub const FIRST_PID: u32 = 5_000_000;

/// The number of processes that one simulation can start.
pub const PROCESSES_MAX: usize = 1024;

/// The date at which a simulation begins, in milliseconds since 1970: 2030-01-01.
const BEGINNING_MS: u64 = 1_893_456_000_000;

/// The exit status of a simulated process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The process has exited with this code.
    Code(i32),
    /// This signal has ended the process.
    Signal(i32),
}

/// Receives what a process writes to its standard output, on the thread that writes it.
type Reader = &'static (dyn Fn(ProcessId, &str) + Sync);

enum State {
    Running,
    /// Stopped by SIGSTOP, with the threads that have become due since.
    Stopped(Vec<ThreadId>),
    Ended(Exit),
}

pub(crate) struct Process {
    pub(super) host: IpAddr,
    state: State,
    /// The signals that the process catches. Any other one ends it.
    pub(crate) caught: Vec<i32>,
    /// Caught signals that the process has not taken yet.
    pub(crate) signals: VecDeque<i32>,
    /// The process's copies of [`crate::process::Local`], by the variable's address.
    pub(crate) variables: BTreeMap<usize, &'static (dyn Any + Send + Sync)>,
}

impl Process {
    fn new(host: IpAddr) -> Self {
        Self {
            host,
            state: State::Running,
            caught: Vec::new(),
            signals: VecDeque::new(),
            variables: BTreeMap::new(),
        }
    }
}

pub(super) struct Processes {
    all: Vec<Process>,
    /// The milliseconds by which a host's wall clock is ahead.
    clock_errors: BTreeMap<IpAddr, i64>,
    /// The bytes of memory of each host that has not the usual amount.
    memories: BTreeMap<IpAddr, usize>,
    reader: Reader,
}

impl Processes {
    pub(super) fn of_caller() -> Self {
        let all = vec![Process::new(Ipv4Addr::LOCALHOST.into())];
        Self {
            all,
            clock_errors: BTreeMap::new(),
            memories: BTreeMap::new(),
            reader: &|_, text| print!("{text}"),
        }
    }

    /// Whether a thread that is due may run. If its process is stopped, the thread is deferred.
    pub(super) fn admit(&mut self, process: ProcessId, thread: ThreadId) -> bool {
        match &mut self.all[process].state {
            State::Running => return true,
            State::Stopped(held) => held.push(thread),
            State::Ended(_) => {}
        }
        false
    }
}

impl Kernel {
    /// The process of the running thread.
    pub(crate) fn process(&mut self) -> &mut Process {
        let id = self.process_id();
        &mut self.processes.all[id]
    }

    pub(crate) fn date(&mut self) -> Duration {
        let host = self.process().host;
        let error_ms = self.processes.clock_errors.get(&host).copied().unwrap_or(0);
        Duration::from_millis(BEGINNING_MS.saturating_add_signed(error_ms)) + self.agenda.now
    }

    fn end_process(&mut self, id: ProcessId, exit: Exit) {
        let state = &mut self.processes.all[id].state;
        if !matches!(state, State::Ended(_)) {
            *state = State::Ended(exit);
            self.close_all(id);
        }
    }
}

impl Simulation {
    /// Gives a host so many bytes of memory. Nothing stops a process that takes more.
    pub fn set_memory(self, host: IpAddr, bytes: usize) {
        self.kernel().processes.memories.insert(host, bytes);
    }

    /// The memory of the calling process's host, in bytes.
    pub fn memory(self) -> usize {
        const USUAL: usize = 1 << 31;
        let mut kernel = self.kernel();
        let host = kernel.process().host;
        kernel.processes.memories.get(&host).copied().unwrap_or(USUAL)
    }

    /// Starts a process on a host, and powers the host on. `main` returns the exit code.
    pub fn start_process(
        self,
        host: IpAddr,
        main: impl FnOnce() -> i32 + Send + 'static,
    ) -> io::Result<ProcessId> {
        let mut kernel = self.kernel();
        let id = kernel.processes.all.len();
        if id == PROCESSES_MAX {
            return Err(io::Error::other("the simulation has too many processes"));
        }
        kernel.processes.all.push(Process::new(host));
        kernel.network.without_power.remove(&host);
        drop(kernel);
        self.add_thread(id, |turn| {
            let life = move || turn.run(|| self.exit(Exit::Code(main())));
            Ok(crate::thread::builder("main").spawn(life)?.thread().clone())
        })?;
        Ok(id)
    }

    /// Sends a signal to another process. A signal that it does not catch ends it.
    pub fn signal(self, id: ProcessId, signal: i32) {
        let mut kernel = self.kernel();
        let process = &mut kernel.processes.all[id];
        if process.caught.contains(&signal) {
            process.signals.push_back(signal);
            kernel.wake(Queue::Signals(id));
        } else {
            kernel.end_process(id, Exit::Signal(signal));
        }
    }

    /// Stops another process, as SIGSTOP does. Its host still accepts connections and data.
    pub fn stop_process(self, id: ProcessId) {
        let state = &mut self.kernel().processes.all[id].state;
        if matches!(state, State::Running) {
            *state = State::Stopped(Vec::new());
        }
    }

    /// Resumes a stopped process.
    pub fn continue_process(self, id: ProcessId) {
        let mut kernel = self.kernel();
        let state = &mut kernel.processes.all[id].state;
        if let State::Stopped(held) = state {
            let held = std::mem::take(held);
            *state = State::Running;
            for thread in held {
                kernel.make_ready(thread);
            }
        }
    }

    /// Simulates a power failure of another process's host. The remote ends of its connections are
    /// not notified.
    pub fn cut_power(self, id: ProcessId) {
        let mut kernel = self.kernel();
        kernel.end_process(id, Exit::Signal(SIGKILL));
        let host = kernel.processes.all[id].host;
        kernel.network.cut_power(host);
    }

    /// The exit status of a process, if it has ended.
    pub fn exit_of(self, id: ProcessId) -> Option<Exit> {
        match self.kernel().processes.all[id].state {
            State::Ended(exit) => Some(exit),
            State::Running | State::Stopped(_) => None,
        }
    }

    /// Sets a host's wall clock ahead of the true time, or behind it. Its monotonic clock stays.
    pub fn set_clock_error(self, host: IpAddr, ahead_ms: i64) {
        self.kernel().processes.clock_errors.insert(host, ahead_ms);
    }

    /// Passes the output of all processes to `reader`, which must not block.
    pub fn read_output(self, reader: impl Fn(ProcessId, &str) + Sync + 'static) {
        self.kernel().processes.reader = Box::leak(Box::new(reader));
    }

    pub(crate) fn print(self, text: &str) {
        let mut kernel = self.kernel();
        kernel.agenda.record(text.as_bytes());
        let process = kernel.process_id();
        let reader = kernel.processes.reader;
        drop(kernel);
        super::uncharged(|| reader(process, text));
    }

    /// Ends the calling process. If that is process 0, the real process exits.
    pub(crate) fn exit(self, exit: Exit) -> ! {
        let mut kernel = self.kernel();
        match (kernel.process_id(), exit) {
            (0, Exit::Code(code)) => std::process::exit(code),
            (0, Exit::Signal(_)) => std::process::abort(),
            (id, _) => kernel.end_process(id, exit),
        }
        suspend(kernel);
        unreachable!("a thread of an ended process has got a turn")
    }
}
