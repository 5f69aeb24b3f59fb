//! The calling process: its identity, its output, its end, its signals and its variables.

use std::any::Any;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

pub use signal_hook::consts::{SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGKILL, SIGTERM};

use crate::simulation::{Exit, FIRST_PID, Queue, Simulation};

/// The process ID.
pub fn id() -> u32 {
    match Simulation::current() {
        Some(simulation) => FIRST_PID + simulation.kernel().process_id() as u32,
        None => std::process::id(),
    }
}

/// Ends the process with an exit code. Runs no destructor.
pub fn exit(code: i32) -> ! {
    match Simulation::current() {
        Some(simulation) => simulation.exit(Exit::Code(code)),
        None => std::process::exit(code),
    }
}

/// Ends the process by SIGABRT.
pub fn abort() -> ! {
    match Simulation::current() {
        Some(simulation) => simulation.exit(Exit::Signal(SIGABRT)),
        None => std::process::abort(),
    }
}

/// Writes whole lines to the standard output.
pub fn print(lines: &str) -> io::Result<()> {
    let Some(simulation) = Simulation::current() else {
        return io::stdout().lock().write_all(lines.as_bytes());
    };
    simulation.print(lines);
    Ok(())
}

/// The working directory.
pub fn directory() -> io::Result<PathBuf> {
    match Simulation::current() {
        Some(_) => Ok(SIMULATED_DIRECTORY.get().lock().clone().unwrap_or_else(|| "/".into())),
        None => std::env::current_dir(),
    }
}

/// Resolves `path` against the working directory of a simulated process, which the disk does not
/// know.
pub fn locate(path: &Path) -> PathBuf {
    SIMULATED_DIRECTORY.get().lock().as_deref().unwrap_or(Path::new("")).join(path)
}

/// Changes the working directory.
pub fn enter_directory(path: &Path) -> io::Result<()> {
    if Simulation::current().is_none() {
        return std::env::set_current_dir(path);
    }
    let path = directory()?.join(path);
    *SIMULATED_DIRECTORY.get().lock() = Some(path);
    Ok(())
}

static SIMULATED_DIRECTORY: Local<parking_lot::Mutex<Option<PathBuf>>> =
    Local::new(parking_lot::Mutex::new(None));

/// A static variable of which each simulated process has a copy, beginning as `T::default()`.
#[derive(Debug)]
pub struct Local<T>(T);

impl<T: Any + Default + Sync + Send> Local<T> {
    /// Creates the variable, with `value` for the real process.
    pub const fn new(value: T) -> Self {
        Self(value)
    }

    /// The calling process's value.
    #[inline]
    pub fn get(&'static self) -> &'static T {
        let Some(simulation) = Simulation::current() else { return &self.0 };
        let mut kernel = simulation.kernel();
        let entry = kernel.process().variables.entry(std::ptr::from_ref(self).addr());
        let value = *entry.or_insert_with(|| Box::leak(Box::new(T::default())));
        value.downcast_ref().expect("a variable keeps its type")
    }
}

/// The signals that the process handles itself.
#[derive(Debug)]
pub struct Signals(Source);

#[derive(Debug)]
enum Source {
    System(signal_hook::iterator::Signals),
    Simulated(Simulation),
}

impl Signals {
    /// Catches the given signals from now on.
    pub fn catch(numbers: &[i32]) -> io::Result<Self> {
        let Some(simulation) = Simulation::current() else {
            return Ok(Self(Source::System(signal_hook::iterator::Signals::new(numbers)?)));
        };
        simulation.kernel().process().caught.extend(numbers);
        Ok(Self(Source::Simulated(simulation)))
    }

    /// A signal that has arrived, if any.
    pub fn take(&mut self) -> Option<i32> {
        match &mut self.0 {
            Source::System(signals) => signals.pending().next(),
            Source::Simulated(simulation) => simulation.kernel().process().signals.pop_front(),
        }
    }

    /// Calls `handle` for each signal, as long as the process runs.
    pub fn for_each(mut self, mut handle: impl FnMut(i32)) {
        match self.0 {
            Source::System(mut signals) => signals.forever().for_each(handle),
            Source::Simulated(simulation) => {
                let queue = Queue::Signals(simulation.kernel().process_id());
                while let Some(signal) = simulation.wait_until(queue, None, || self.take()) {
                    handle(signal);
                }
            }
        }
    }
}
