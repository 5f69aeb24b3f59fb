//! The simulated clock, the source of all chance, and the list of what is due when.

use std::collections::BTreeSet;
use std::time::Duration;

use super::network::EndpointId;
use super::{Settings, ThreadId};

/// An event that is scheduled for a simulated time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    /// A thread gets its turn.
    Run(ThreadId),
    /// The oldest packet that an endpoint has sent arrives.
    Deliver(EndpointId),
}

pub(crate) struct Agenda {
    pub(super) now: Duration,
    pub(super) fingerprint: u64,
    /// See [`Settings::is_traced`].
    is_traced: bool,
    tasks: BTreeSet<(Duration, Task)>,
    /// The state of SplitMix64 (Steele, Lea and Flood, 2014).
    generator: u64,
}

fn mix(mut number: u64) -> u64 {
    number = (number ^ (number >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    number = (number ^ (number >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    number ^ (number >> 31)
}

impl Agenda {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            now: Duration::ZERO,
            fingerprint: 0,
            is_traced: settings.is_traced,
            tasks: BTreeSet::new(),
            generator: mix(settings.seed),
        }
    }

    /// A random number below `limit`, or 0.
    pub(crate) fn random(&mut self, limit: u64) -> u64 {
        self.generator = self.generator.wrapping_add(0x9E37_79B9_7F4A_7C15);
        mix(self.generator) % limit.max(1)
    }

    /// A random time below `limit`.
    pub(super) fn random_time(&mut self, limit: Duration) -> Duration {
        Duration::from_nanos(self.random(limit.as_nanos() as u64))
    }

    /// Schedules a task, and returns the time at which it is due.
    pub(super) fn plan(&mut self, delay: Duration, task: Task) -> Duration {
        let time = self.now.saturating_add(delay);
        self.tasks.insert((time, task));
        time
    }

    pub(super) fn cancel(&mut self, time: Duration, task: Task) {
        self.tasks.remove(&(time, task));
    }

    /// Takes the earliest task, and moves the clock to its time.
    pub(super) fn advance(&mut self) -> Option<Task> {
        let (time, task) = self.tasks.pop_first().filter(|(time, _)| *time < Duration::MAX)?;
        self.now = self.now.max(time);
        let (Task::Run(id) | Task::Deliver(id)) = task;
        self.fingerprint = mix(self.fingerprint ^ self.now.as_nanos() as u64) ^ id as u64;
        if self.is_traced {
            eprintln!("{:?} {task:?}", self.now);
        }
        Some(task)
    }

    /// Adds bytes to the hash that identifies this simulation run.
    pub(super) fn record(&mut self, bytes: &[u8]) {
        if self.is_traced {
            for it in bytes.split(|byte| *byte == b'\n') {
                eprintln!("  {}", it.escape_ascii());
            }
        }
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.fingerprint = mix(self.fingerprint ^ u64::from_le_bytes(word));
        }
    }
}
