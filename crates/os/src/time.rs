//! Clocks.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

use crate::platform::BOOT_CLOCK;
use crate::simulation::Simulation;

/// The wall clock, as the time since 1970. It may step in either direction.
#[expect(clippy::disallowed_methods, reason = "the one look at the date")]
pub fn date() -> Duration {
    match Simulation::current() {
        Some(simulation) => simulation.kernel().date(),
        None => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
    }
}

/// The monotonic clock. Only differences mean something.
pub fn monotonic() -> Duration {
    Simulation::current().map_or_else(|| read(ClockId::Monotonic), Simulation::now)
}

/// A monotonic clock that goes on while the machine is suspended, for leases.
pub fn since_boot() -> Duration {
    Simulation::current().map_or_else(|| read(BOOT_CLOCK), Simulation::now)
}

/// CPU time of the calling thread. A simulated thread uses none.
pub fn thread_time() -> Duration {
    Simulation::current().map_or_else(|| read(ClockId::ThreadCPUTime), |_| Duration::ZERO)
}

/// CPU time of all threads of the process.
pub fn process_time() -> Duration {
    Simulation::current().map_or_else(|| read(ClockId::ProcessCPUTime), |_| Duration::ZERO)
}

fn read(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

/// A monotonic clock that reads the CPU's counter, and is cheap enough for every command.
#[derive(Debug)]
pub struct Stopwatch(Counter);

#[derive(Debug)]
enum Counter {
    System { clock: quanta::Clock, start: u64 },
    Simulated { simulation: Simulation, start: Duration },
}

impl Stopwatch {
    /// Starts at zero. The first call in a process calibrates the counter, for some milliseconds.
    pub fn start() -> Self {
        if let Some(simulation) = Simulation::current() {
            return Self(Counter::Simulated { simulation, start: simulation.now() });
        }
        let clock = quanta::Clock::new();
        let start = clock.raw();
        Self(Counter::System { clock, start })
    }

    /// Nanoseconds since the start.
    #[inline]
    pub fn elapsed_ns(&self) -> u64 {
        match &self.0 {
            Counter::System { clock, start } => clock.delta_as_nanos(*start, clock.raw()),
            Counter::Simulated { simulation, start } => {
                let elapsed = simulation.read_counter() - *start;
                // A reading may be old by the time it is used.
                simulation.preemption_point();
                elapsed.as_nanos() as u64
            }
        }
    }
}
