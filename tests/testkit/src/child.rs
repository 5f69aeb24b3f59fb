//! A process that a test has started: a real one, or one in the test's [simulation].

use std::fs::File;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};

use ochre_os::process::{SIGINT, SIGKILL, SIGTERM};
use ochre_os::simulation::{Exit, FIRST_PID, ProcessId, Simulation};
use rustix::process::{Pid, Signal, kill_process};

use crate::raw::wait_until;
use crate::simulation;

/// A server or a sentinel.
#[derive(Debug)]
pub enum Child {
    /// A process of the operating system.
    Real(std::process::Child),
    /// A simulated process.
    Simulated(Simulation, ProcessId),
}

impl Child {
    /// Starts a command, with all its output going to `log`.
    pub fn spawn(command: &mut Command, log: File) -> io::Result<Self> {
        if let Some(simulation) = Simulation::current() {
            return Ok(Self::Simulated(simulation, simulation::start(simulation, command, log)?));
        }
        command.stdin(Stdio::null()).stderr(log.try_clone()?).stdout(log).spawn().map(Self::Real)
    }

    /// The process ID.
    pub fn id(&self) -> u32 {
        match self {
            Self::Real(child) => child.id(),
            Self::Simulated(_, process) => FIRST_PID + *process as u32,
        }
    }

    /// The exit status, if the process has ended.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        match self {
            Self::Real(child) => child.try_wait(),
            Self::Simulated(simulation, process) => {
                Ok(simulation.exit_of(*process).map(|exit| match exit {
                    Exit::Code(code) => ExitStatus::from_raw(code << 8),
                    Exit::Signal(signal) => ExitStatus::from_raw(signal),
                }))
            }
        }
    }

    /// Ends the process by SIGKILL, unless it has ended.
    pub fn kill(&mut self) {
        match self {
            Self::Real(child) => drop(child.kill().and_then(|()| child.wait())),
            Self::Simulated(simulation, process) => simulation.signal(*process, SIGKILL),
        }
    }

    /// Sends a signal, such as `-STOP`. A `-STOP` has taken effect when this returns.
    pub fn signal(&self, name: &str) {
        let Self::Simulated(simulation, process) = *self else {
            return signal(self.id(), name);
        };
        match name {
            "-STOP" => simulation.stop_process(process),
            "-CONT" => simulation.continue_process(process),
            "-TERM" => simulation.signal(process, SIGTERM),
            "-INT" => simulation.signal(process, SIGINT),
            _ => panic!("the signal {name} is not simulated"),
        }
    }
}

/// Sends a signal, such as `-STOP`, to a real process. A `-STOP` has taken effect when this returns.
pub fn signal(pid: u32, name: &str) {
    let signal = match name {
        "-CONT" => Signal::CONT,
        "-HUP" => Signal::HUP,
        "-INT" => Signal::INT,
        "-KILL" => Signal::KILL,
        "-STOP" => Signal::STOP,
        "-TERM" => Signal::TERM,
        _ => panic!("no test knows the signal {name}"),
    };
    let process = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a process ID");
    kill_process(process, signal).unwrap_or_else(|error| panic!("kill {name} {pid}: {error}"));
    if signal != Signal::STOP || !cfg!(target_os = "linux") {
        return;
    }
    // The other threads run on until the kernel has scheduled the one that got the signal.
    wait_until("all threads have stopped", || {
        let Ok(tasks) = std::fs::read_dir(format!("/proc/{pid}/task")) else { return false };
        let mut states =
            tasks.flatten().map(|task| std::fs::read_to_string(task.path().join("stat")));
        states.all(|state| state.is_ok_and(|text| text.contains(") T ")))
    });
}
