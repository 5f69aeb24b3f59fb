//! An event loop measures its load, and gives connections away as the [`balancer`] and [`affinity`] say.
//!
//! A loop that is no longer active gives all connections away. It is then *dormant*: it has no timer,
//! no read buffer, no interpreter and no histograms. A message still wakes it. A connection that
//! reaches it late moves on.
//!
//! Lock: the balancer's mutex comes before the mailboxes.

use ochre_base::clock::{SteadyTime, Ticks};
use ochre_base::lock_waits;
use ochre_config::Settings;
use ochre_engine::engine::Engine;

use super::affinity::{self, Request};
use super::balancer::{self, Balancer, Sample, WINDOW_NS};
use super::schedule::named;
use super::{EventLoop, Shared};

/// The requests for which a loop keeps room. That is enough for a busy window, but not for a storm of connections.
const REQUESTS_KEPT: usize = 4096;
/// Maximum connections that an inactive loop gives away in one iteration.
const EVACUATED_MAX: usize = 256;
/// With `io-threads-shuffle`, a connection migrates after one in so many iterations with a request.
const SHUFFLE_ITERATIONS: u64 = 4;
/// With `io-threads-shuffle`, the number of active loops changes at one in so many migrations.
const SHUFFLE_MIGRATIONS: u64 = 16;

/// The rule that assigns connections to event loops.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Policy {
    /// The balancer.
    #[default]
    Load,
    /// All loops are active, and have equally many connections.
    Even,
    /// Chance, for tests.
    Random,
}

impl Policy {
    pub(super) fn of(settings: &Settings) -> Self {
        if settings.io_threads_shuffle {
            Self::Random
        } else if settings.io_threads_always_active {
            Self::Even
        } else {
            Self::Load
        }
    }
}

/// An event loop's measurements in the current window.
#[derive(Debug, Default)]
pub(super) struct Meter {
    policy: Policy,
    sample: Sample,
    began_ns: Ticks,
    /// The requests of the window.
    requests: Vec<Request>,
    /// The end of the last request, or else the start of the iteration.
    pub(super) lap_ns: Ticks,
    /// The loop's totals when the window began: commands, held-up ones, and their microseconds.
    totals: [u64; 3],
    pub(super) is_dormant: bool,
    /// The loop is inactive, and has more connections to give away at once.
    pub(super) is_evacuating: bool,
}

impl Meter {
    /// The connections that were served in this window, each with its busy time in nanoseconds.
    fn busy_connections(&mut self) -> Vec<(usize, u64)> {
        self.requests.sort_unstable_by_key(|it| it.connection);
        let by_connection = self.requests.chunk_by(|a, b| a.connection == b.connection);
        by_connection
            .map(|all| (all[0].connection, all.iter().map(|it| it.busy_ns).sum()))
            .collect()
    }
}

impl Shared {
    /// Runs `change` on the balancer, and wakes the loops that it has activated or deactivated.
    pub(super) fn with_balancer<R>(
        &self,
        engine: &Engine,
        change: impl FnOnce(&mut Balancer) -> R,
    ) -> R {
        let mut balancer = self.balancer.lock();
        let before = balancer.active();
        let result = change(&mut balancer);

        let after = balancer.active();
        if after != before {
            engine.set_active_loops(after);
            (before.min(after)..before.max(after)).for_each(|index| engine.wake(index as u16));
        }
        result
    }
}

impl EventLoop {
    /// Charges the time since the last request to a connection.
    #[inline]
    pub(super) fn count_request(&mut self, index: usize) {
        let now_ns = self.shared.clock.ticks_ns();
        let meter = &mut self.io.meter;
        let contention = lock_waits::take_contention();
        meter.requests.push(Request {
            connection: index,
            busy_ns: now_ns - meter.lap_ns,
            contention,
        });
        meter.lap_ns = now_ns;
    }

    /// Counts the time for which a slow command has occupied the loop that this thread takes over.
    pub(super) fn count_takeover(&mut self) {
        // This thread's earlier work is no load of the loop.
        self.take_thread_times();

        let began_ns = self.io.meter.lap_ns;
        let connections = &self.io.connections;
        if let Some(index) = connections.away().last().and_then(|it| connections.index_of(*it)) {
            self.count_request(index);
            self.io.meter.sample.cpu_ns += self.io.meter.lap_ns - began_ns;
        }
    }

    /// Applies a change of the directives.
    pub(super) fn follow_policy(&mut self) {
        let policy = Policy::of(&self.worker.runtime.settings);
        if policy == self.io.meter.policy || !self.may_migrate() {
            return;
        }

        self.io.meter.policy = policy;
        if policy != Policy::Load {
            let loops = self.shared.inboxes.len();
            self.shared.with_balancer(self.engine, |balancer| balancer.set_active(loops));
            for index in self.io.connections.indices() {
                // The ID decides, so that a loop which applies the change later keeps what it has got.
                let Some(connection) = self.io.connections.here(index) else { continue };
                let to = connection.session.id() as usize % loops;
                self.migrate(index, to);
            }
        }
    }

    /// Adds an iteration that has lasted from `began_ns` to `now_ns` to the statistics and to the load.
    pub(super) fn end_iteration(&mut self, began_ns: Ticks, now_ns: Ticks) {
        self.balance(began_ns, now_ns);
        self.watch_memory();
        self.count_traffic();

        let mut stats = self.engine.stats(self.worker.index);
        stats.own_keys = self.worker.own_keys.count() as u64;
        stats.cycles += 1;
        stats.turned_ms =
            if self.io.meter.is_dormant { SteadyTime::MAX } else { self.worker.now.steady_ms };
        stats.cycle_us += (now_ns - began_ns) / 1000;
    }

    pub(super) fn count_traffic(&mut self) {
        let traffic = std::mem::take(&mut self.traffic);
        let mut stats = self.engine.stats(self.worker.index);
        stats.reads += traffic.reads;
        stats.net_in += traffic.net_in;
        stats.writes += traffic.writes;
        stats.net_out += traffic.net_out;
    }

    /// Adds an iteration to the window's load, and migrates connections.
    fn balance(&mut self, began_ns: Ticks, now_ns: Ticks) {
        let Meter { sample, requests, .. } = &mut self.io.meter;
        let served = &requests[sample.requests as usize..];
        let count = served.len() as u64;
        sample.has_queue |= served.iter().any(|it| it.connection != served[0].connection);
        sample.requests += count;
        sample.wait_ns += count * (now_ns - began_ns);

        self.follow_policy();
        if now_ns >= self.io.meter.began_ns + WINDOW_NS {
            self.end_window(now_ns);
        }
        if self.io.meter.policy == Policy::Random && count > 0 {
            self.shuffle();
        }

        self.io.meter.is_dormant = false;
        self.io.meter.is_evacuating = false;
        let active = self.engine.active_loops();
        if usize::from(self.worker.index) >= active {
            self.evacuate(active);
        }
    }

    fn end_window(&mut self, now_ns: Ticks) {
        if self.io.meter.policy == Policy::Load && self.shared.inboxes.len() > 1 {
            self.report(now_ns);
        }

        let meter = &mut self.io.meter;
        meter.sample = Sample::default();
        meter.requests.clear();
        meter.requests.shrink_to(REQUESTS_KEPT);
        meter.began_ns = now_ns;
    }

    /// Reports the window to the balancer, and carries out its order.
    fn report(&mut self, now_ns: Ticks) {
        let mut sample = self.sample(now_ns);
        if sample.spin_ns > 0 {
            self.gather(now_ns);
        }

        let mut busy_ns =
            if sample.is_overloaded() { self.io.meter.busy_connections() } else { Vec::new() };
        let connections = &mut self.io.connections;
        let mut may_move =
            |index| connections.here(index).is_some_and(|it| it.stays_until_ns <= now_ns);
        let total_ns: u64 = busy_ns.iter().map(|(_, ns)| ns).sum();
        let fixed_ns = balancer::remove_fixed(&mut busy_ns, &mut may_move);
        sample.fixed_share = fixed_ns as f64 / total_ns.max(1) as f64;

        // Expiry gets only a part of a loop's time. So a backlog needs more loops, however idle they look.
        if self.io.schedule.is_behind(const { named("expire-keys") | named("expire-fields") }) {
            sample =
                Sample { cpu_ns: sample.length_ns, has_queue: true, fixed_share: 0.0, ..sample };
        }

        let index = usize::from(self.worker.index);
        let transfer = self.shared.with_balancer(self.engine, |balancer| {
            // A loop with outdated directives must not undo what another has done for the new ones.
            let is_current = self.worker.runtime_version == self.engine.runtime_version();
            if is_current { balancer.report(index, &sample, now_ns) } else { None }
        });
        let Some(transfer) = transfer else { return };

        for index in balancer::choose(busy_ns, transfer.share * total_ns as f64) {
            self.migrate(index, transfer.to);
        }
    }

    /// Moves the connections that have met at a hot key in this window to its home.
    fn gather(&mut self, now_ns: Ticks) {
        for (index, home) in affinity::homes(&self.io.meter.requests, self.engine.active_loops()) {
            if let Some(connection) = self.io.connections.here(index) {
                connection.stays_until_ns = now_ns + affinity::STAY_NS;
                self.migrate(index, home);
            }
        }
    }

    fn sample(&mut self, now_ns: Ticks) -> Sample {
        let (cpu_ns, spin_ns) = self.take_thread_times();
        let totals = {
            let stats = self.engine.stats(self.worker.index);
            [stats.total_commands, stats.held_up_commands, stats.held_up_us]
        };

        let meter = &mut self.io.meter;
        let before = std::mem::replace(&mut meter.totals, totals);
        // CONFIG RESETSTAT sets the totals back.
        let [commands, held_up, held_up_us] =
            std::array::from_fn(|at| totals[at].saturating_sub(before[at]));

        let length_ns = now_ns - meter.began_ns;
        let wait_ns = meter.sample.wait_ns + 1000 * held_up_us;
        Sample {
            length_ns,
            cpu_ns: (meter.sample.cpu_ns + cpu_ns).min(length_ns),
            spin_ns,
            commands,
            held_up,
            wait_ns,
            ..meter.sample
        }
    }

    /// This thread's CPU time and its time of spinning since the last call, in nanoseconds.
    fn take_thread_times(&mut self) -> (u64, u64) {
        let cpu_ns = ochre_os::time::thread_time().as_nanos() as u64;
        let before_ns = std::mem::replace(&mut self.cpu_ns, cpu_ns);
        (cpu_ns.saturating_sub(before_ns), lock_waits::take_spin_ns())
    }

    /// Now and then, migrates a random connection, and changes the number of active loops.
    #[cold]
    fn shuffle(&mut self) {
        let rng = &mut self.worker.work.rng;
        if rng.below(SHUFFLE_ITERATIONS) != 0 {
            return;
        }

        if rng.below(SHUFFLE_MIGRATIONS) == 0 {
            // Most of the time, several loops run.
            let loops = self.shared.inboxes.len() as u64;
            let active = (1 + rng.below(4 * loops)).min(loops) as usize;
            self.shared.with_balancer(self.engine, |balancer| balancer.set_active(active));
        }

        let indices = self.io.connections.indices();
        let to = rng.below(self.engine.active_loops() as u64) as usize;
        if let Some(index) = indices.get(rng.below(indices.len().max(1) as u64) as usize) {
            self.migrate(*index, to);
        }
    }

    /// Gives the connections of this inactive loop to the `active` ones, and then frees its resources.
    #[cold]
    fn evacuate(&mut self, active: usize) {
        let indices = self.io.connections.indices();
        self.io.meter.is_evacuating = indices.len() > EVACUATED_MAX && self.may_migrate();
        for index in indices.into_iter().take(EVACUATED_MAX) {
            self.migrate(index, (index + usize::from(self.worker.index)) % active);
        }

        // Only this loop can expire the keys that its clients have written on a replica.
        if self.io.connections.is_empty() && self.worker.own_keys.count() == 0 {
            self.io.meter = Meter {
                policy: self.io.meter.policy,
                began_ns: self.io.meter.began_ns,
                totals: self.io.meter.totals,
                is_dormant: true,
                ..Meter::default()
            };
            self.scratch.release();
            self.shared.pool.time.charge();
            ochre_engine::maintenance::dormant::release(self.engine, self.worker.index);
        }
    }
}
