//! The script queue, with retry backoff and a run time limit.
//!
//! A script that exits with 1 or is killed is retried, up to `TRIES_MAX` attempts in total. Exit
//! codes of 2 or more are final. At most `RUNNING_MAX` scripts run at once. Beyond `QUEUE_MAX`
//! entries, the oldest pending script is dropped.

use std::collections::VecDeque;

use ochre_base::clock::MonoTime;

use crate::addr::Addr;
use crate::machine::Core;
use crate::output::{Level, Output};
use crate::primary::Primary;

const QUEUE_MAX: usize = 256;
const RUNNING_MAX: usize = 16;
const TRIES_MAX: u32 = 10;

/// The exit status of a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The script exited with this code.
    Exit(i32),
    /// The script was killed by this signal.
    Signal(i32),
    /// The script could not be started.
    NotStarted,
}

/// One script, waiting or running.
#[derive(Debug, Clone)]
pub struct Job {
    /// The job ID.
    pub id: u64,
    /// Path and arguments.
    pub argv: Vec<String>,
    /// Number of times the script was started.
    pub tries: u32,
    /// Start time of the current run.
    pub running_since: Option<MonoTime>,
    /// The script's process ID; 0 if it is not running.
    pub pid: u32,
    /// Earliest time of the next attempt.
    pub not_before: MonoTime,
    killed: bool,
}

/// The queue of pending and running scripts.
#[derive(Debug, Default)]
pub struct Scripts {
    queue: VecDeque<Job>,
    next_id: u64,
}

impl Scripts {
    /// All scripts, oldest first.
    pub fn jobs(&self) -> impl ExactSizeIterator<Item = &Job> {
        self.queue.iter()
    }

    /// Number of running scripts.
    pub fn running(&self) -> usize {
        self.queue.iter().filter(|job| job.running_since.is_some()).count()
    }

    /// Records which process runs a script.
    pub(crate) fn started(&mut self, id: u64, pid: u32) {
        if let Some(job) = self.queue.iter_mut().find(|job| job.id == id) {
            job.pid = pid;
        }
    }

    /// Adds a script.
    pub(crate) fn schedule(&mut self, argv: Vec<String>) {
        self.next_id += 1;
        self.queue.push_back(Job {
            id: self.next_id,
            argv,
            tries: 0,
            running_since: None,
            pid: 0,
            not_before: MonoTime::ZERO,
            killed: false,
        });
        if self.queue.len() > QUEUE_MAX
            && let Some(at) = self.queue.iter().position(|job| job.running_since.is_none())
        {
            self.queue.remove(at);
        }
    }
}

/// Starts scripts that are due and kills those over the time limit.
pub(crate) fn tick(core: &mut Core) {
    let now = core.now;
    let mut free = RUNNING_MAX.saturating_sub(core.scripts.running());
    let mut late = Vec::new();

    for job in &mut core.scripts.queue {
        match job.running_since {
            Some(since) if now - since > core.timing.script_max_runtime && !job.killed => {
                job.killed = true;
                core.out.push(Output::Kill { job: job.id });
                late.push(job.argv.first().cloned().unwrap_or_default());
            }
            None if free > 0 && job.not_before <= now => {
                free -= 1;
                job.running_since = Some(now);
                job.tries += 1;
                debug_assert!(job.tries <= TRIES_MAX);
                job.killed = false;
                core.out.push(Output::Run { job: job.id, argv: job.argv.clone() });
            }
            _ => {}
        }
    }

    for path in late {
        core.event(Level::Warning, "-script-timeout", format!("{path} 0"), None);
    }
}

/// Handles a script's exit, scheduling a retry if needed.
pub(crate) fn ended(core: &mut Core, id: u64, ending: Ending) {
    let Some(at) = core.scripts.queue.iter().position(|job| job.id == id) else { return };
    let again = matches!(ending, Ending::Exit(1) | Ending::Signal(_));
    let job = &mut core.scripts.queue[at];
    if again && job.tries < TRIES_MAX {
        let delay = core.timing.script_retry_delay.saturating_mul(1 << (job.tries - 1).min(16));
        job.running_since = None;
        job.pid = 0;
        job.not_before = core.now + delay;
        return;
    }
    let path = job.argv.first().cloned().unwrap_or_default();
    core.scripts.queue.remove(at);
    if ending != Ending::Exit(0) {
        let (signal, code) = match ending {
            Ending::Exit(code) => (0, code),
            Ending::Signal(signal) => (signal, 0),
            Ending::NotStarted => (0, 2),
        };
        core.event(Level::Warning, "-script-error", format!("{path} {signal} {code}"), None);
    }
}

/// Runs the script that tells clients of a new primary.
pub(crate) fn reconfigured(core: &mut Core, primary: &Primary, role: &str, state: &str, to: &Addr) {
    let Some(path) = &primary.options.reconfig_script else { return };
    let from = &primary.node.addr;
    let argv = vec![
        path.clone(),
        primary.name.clone(),
        role.to_owned(),
        state.to_owned(),
        core.shown(from).to_owned(),
        from.port.to_string(),
        core.shown(to).to_owned(),
        to.port.to_string(),
    ];
    core.scripts.schedule(argv);
}
