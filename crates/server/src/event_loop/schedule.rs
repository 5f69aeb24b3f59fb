//! Runs the rows of [`TASKS`] at the end of an event loop's iterations, and gives the poll its timeout.
//!
//! An active loop ticks `hz` times a second. A task becomes due at a tick, or at a time that it has asked
//! for. The schedule keeps the earliest such time, so an iteration in which no task is due costs one comparison.
//!
//! The tasks on keys share one [`Pacer`], which gives them a quarter of the loop's time in steps of
//! [`STEP`]. Sockets are polled between two steps, so a client waits for one step at most.
//!
//! **Invariants**
//! - Only a [`Run::Clients`] task runs while the thread owns the loop for certain. The others may be
//!   slow, so the loop is parked for them, and another thread may take it over ([`super::hand_off`]).
//! - Their state then stays with the slow thread. Those that become due meanwhile run after its return,
//!   so no task of a loop runs twice at a time.

use std::time::Duration;

use ochre_base::clock::{SteadyTime, Ticks};
use ochre_base::pacer::{Pace, Pacer};
use ochre_engine::engine::Engine;
use ochre_engine::worker::Worker;

use super::tasks::{TASKS, TaskState};
use super::{EventLoop, Shared, ThreadResources};

/// The duration of a step of the tasks on keys.
const STEP: Duration = Duration::from_micros(50);
/// The duration of the step after a very long iteration.
const STEP_MAX: Duration = Duration::from_millis(10);
/// The tasks on keys take one part in so many of the loop's time.
const SHARE: u32 = 4;
/// The longest burst of steps after idle time. Each level of `active-expire-effort` above 1 adds half.
const BURST: Duration = Duration::from_micros(500);

/// A row of [`TASKS`].
pub(super) struct Task {
    name: &'static str,
    run: Run,
    every: Every,
    on: On,
    /// A task that is due while this is false waits for its next period.
    may_run: fn(&Engine, &Worker) -> bool,
}

pub(super) const fn task(
    name: &'static str,
    run: Run,
    every: Every,
    on: On,
    may_run: fn(&Engine, &Worker) -> bool,
) -> Task {
    Task { name, run, every, on, may_run }
}

/// A task's function, by what it may do.
#[derive(Clone, Copy)]
pub(super) enum Run {
    /// Has the loop's connections. No thread can take over meanwhile, so it must not wait for a shard.
    Clients(fn(&mut EventLoop)),
    /// Works on the state of the server, and may take long. This is the usual choice.
    Server(fn(&mut Step<'_>)),
    /// Changes keys until [`Step::out_of_time`], and returns whether work is left. The pacer then decides
    /// when it goes on. It counts as a running command, so `may_run` stays true until it returns (G5).
    Keys(fn(&mut Step<'_>) -> bool),
}

/// The period of a task.
#[derive(Clone, Copy)]
pub(super) enum Every {
    /// `hz` times a second, which is ten times by default.
    Tick,
    /// At each tick, and after each `Message::Wake`.
    TickOrWake,
    /// Once a second. Two runs are at least 1,000 ms apart.
    Second,
}

/// The event loops that run a task.
#[derive(Clone, Copy)]
pub(super) enum On {
    /// Each loop that is not dormant.
    AllLoops,
    /// Loop 0, which is always active. So the task runs once for the server.
    FirstLoop,
}

/// A set of tasks. Bit `n` stands for `TASKS[n]`.
pub(super) type Tasks = u64;

const _: () = assert!(TASKS.len() <= Tasks::BITS as usize);

/// The set of the tasks for which a condition holds, at compile time.
macro_rules! tasks_where {
    ($task:ident => $condition:expr) => {{
        let mut tasks: Tasks = 0;
        let mut index = 0;
        while index < TASKS.len() {
            let $task = &TASKS[index];
            tasks |= ($condition as Tasks) << index;
            index += 1;
        }
        tasks
    }};
}

const EACH_SECOND: Tasks = tasks_where!(task => matches!(task.every, Every::Second));
const EACH_TICK: Tasks = tasks_where!(task => !matches!(task.every, Every::Second));
const ON_FIRST_LOOP: Tasks = tasks_where!(task => matches!(task.on, On::FirstLoop));
const ON_CLIENTS: Tasks = tasks_where!(task => matches!(task.run, Run::Clients(_)));
pub(super) const AT_WAKE: Tasks = tasks_where!(task => matches!(task.every, Every::TickOrWake));

/// The task with this name. Call it in a `const` block, so that a wrong name does not compile.
pub(super) const fn named(name: &str) -> Tasks {
    let tasks = tasks_where!(task => task.name.eq_ignore_ascii_case(name));
    assert!(tasks.count_ones() == 1, "exactly one task must have that name");
    tasks
}

/// The rows of a set of tasks with their indices, in the order of the table.
fn rows(tasks: Tasks) -> impl Iterator<Item = (usize, &'static Task)> {
    TASKS.iter().enumerate().filter(move |(index, _)| tasks >> index & 1 == 1)
}

/// What a task gets while its event loop is parked.
pub(super) struct Step<'a> {
    pub(super) engine: &'static Engine,
    pub(super) shared: &'static Shared,
    /// The thread's worker, with the current settings, role and time.
    pub(super) worker: &'a mut Worker,
    pub(super) state: &'a mut TaskState,
    ends_ns: Ticks,
    again: Again,
}

impl Step<'_> {
    /// Returns a test of whether a [`Run::Keys`] task must return now.
    pub(super) fn out_of_time(&self) -> impl Fn() -> bool + use<> {
        let Self { shared, ends_ns, .. } = *self;
        move || shared.clock.ticks_ns() >= ends_ns
    }

    /// Runs the task again at this time, even if its period has not passed by then.
    pub(super) fn again_at(&mut self, at_ns: Ticks) {
        self.again = Again { check_ns: at_ns, wake_ns: at_ns };
    }

    /// Runs the task again in the first iteration from this time on, but does not wake the loop for it.
    pub(super) fn again_if_awake(&mut self, from_ns: Ticks) {
        self.again = Again { check_ns: from_ns, ..Again::NEVER };
    }
}

/// The times of the next run of one task, or of the first of several.
#[derive(Debug, Clone, Copy, Default)]
struct Again {
    /// An iteration that ends from now on runs it.
    check_ns: Ticks,
    /// The poll returns now at the latest.
    wake_ns: Ticks,
}

impl Again {
    const NEVER: Self = Self::at(Ticks::MAX);

    const fn at(at_ns: Ticks) -> Self {
        Self { check_ns: at_ns, wake_ns: at_ns }
    }

    fn min(self, other: Self) -> Self {
        Self {
            check_ns: self.check_ns.min(other.check_ns),
            wake_ns: self.wake_ns.min(other.wake_ns),
        }
    }
}

/// The times of one event loop's tasks.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    next: Again,
    /// The time of the last tick, and the steady time of the last one that began a second.
    ticked_ns: Ticks,
    second_ms: SteadyTime,
    /// The end of that second. A tick comes then, even if its period has not passed.
    second_ends_ns: Ticks,
    /// The tasks whose period has passed, and that have not run yet.
    due: Tasks,
    /// `None` while another thread runs the parked tasks.
    pub(super) parked: Option<Box<ParkedTasks>>,
}

impl Schedule {
    /// Runs some tasks at the end of this iteration. With none, only the times are computed anew.
    pub(super) fn run_soon(&mut self, tasks: Tasks) {
        self.due |= tasks;
        self.next = Again::at(Ticks::ZERO);
    }

    /// The time at which the poll must return.
    pub(super) fn wake_ns(&self) -> Ticks {
        self.next.wake_ns
    }

    /// Whether one of these tasks on keys has had work left for longer than a tick.
    pub(super) fn is_behind(&self, tasks: Tasks) -> bool {
        self.parked.as_ref().is_some_and(|parked| parked.behind & tasks != 0)
    }

    /// Makes the periodic tasks due if a tick has come. Returns the time of the next one.
    fn tick(&mut self, hz: u32, now_ms: SteadyTime, now_ns: Ticks) -> Ticks {
        let period_ns = 1_000_000_000 / u64::from(hz.max(1));
        let next_ns = (self.ticked_ns + period_ns).min(self.second_ends_ns);
        if now_ns < next_ns {
            return next_ns;
        }

        self.ticked_ns = now_ns;
        self.due |= EACH_TICK;
        // Seconds are steady time, so that they pass when a test advances the clock.
        if now_ms >= self.second_ms + 1000 {
            self.second_ms = now_ms;
            self.due |= EACH_SECOND;
        }
        let left_ms = (self.second_ms + 1000 - now_ms).min(1000);
        self.second_ends_ns = now_ns + left_ms as u64 * 1_000_000;
        (now_ns + period_ns).min(self.second_ends_ns)
    }
}

/// The progress of the tasks that run while their loop is parked.
#[derive(Debug)]
pub(super) struct ParkedTasks {
    state: TaskState,
    /// The time that each task has asked for.
    again: [Again; TASKS.len()],
    pacer: Pacer,
    /// The tasks on keys that have work left, and those of them that were unfinished at their last tick too.
    unfinished: Tasks,
    behind: Tasks,
}

impl ParkedTasks {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self {
            state: TaskState::new(),
            again: [Again::NEVER; TASKS.len()],
            pacer: Pacer::default(),
            unfinished: 0,
            behind: 0,
        })
    }

    /// The tasks that have asked to run by `now_ns`.
    fn due(&self, now_ns: Ticks) -> Tasks {
        let paced = if now_ns >= self.pacer.resumes_ns() { self.unfinished } else { 0 };
        let timed = self.again.iter().enumerate().filter(|(_, again)| now_ns >= again.check_ns);
        timed.fold(paced, |tasks, (index, _)| tasks | 1 << index)
    }

    fn next(&self) -> Again {
        let paced =
            if self.unfinished == 0 { Again::NEVER } else { Again::at(self.pacer.resumes_ns()) };
        self.again.iter().copied().fold(paced, Again::min)
    }

    /// Runs each of the tasks once. Those on keys share one step of this `length`.
    fn run(&mut self, tasks: Tasks, length: Duration, resources: &mut ThreadResources<'_>) {
        let ThreadResources { engine, shared, ref mut worker, .. } = *resources;
        // The beginning and the end of the work on keys.
        let mut on_keys: Option<(Ticks, Ticks)> = None;

        for (index, task) in rows(tasks) {
            // The role and the settings may have changed during the task before.
            worker.enter(engine);
            let may_run = (task.may_run)(engine, worker);
            let state = &mut self.state;
            let mut step =
                Step { engine, shared, worker, state, ends_ns: Ticks::MAX, again: Again::NEVER };

            self.unfinished &= !(1 << index);
            match task.run {
                Run::Server(run) if may_run => {
                    // The task may wait for all running commands, so it must not count as one.
                    step.worker.runner.leave();
                    run(&mut step);
                }
                Run::Keys(run) if may_run => {
                    let began_ns =
                        on_keys.map_or_else(|| shared.clock.ticks_ns(), |(began_ns, _)| began_ns);
                    step.ends_ns = began_ns + length.as_nanos() as u64;
                    self.unfinished |= Tasks::from(run(&mut step)) << index;
                    on_keys = Some((began_ns, shared.clock.ticks_ns()));
                }
                Run::Server(_) | Run::Keys(_) | Run::Clients(_) => {}
            }
            self.again[index] = step.again;
        }
        worker.runner.leave();
        worker.flush_counts(engine);

        self.behind &= self.unfinished;
        if let Some((began_ns, ended_ns)) = on_keys {
            let effort = worker.runtime.settings.active_expire_effort.max(1);
            let burst = BURST + BURST / 2 * (effort - 1);
            let pace =
                Pace { percent: u64::from(100 / SHARE), burst, longest_rest: STEP * (SHARE - 1) };
            self.pacer.charge(pace, Duration::from_nanos(ended_ns - began_ns), ended_ns);
        }
    }
}

impl EventLoop {
    /// Runs the tasks that are due after an iteration, which has lasted from `began_ns` to `now_ns`.
    #[inline]
    pub(super) fn run_tasks(&mut self, began_ns: Ticks, now_ns: Ticks) {
        if now_ns >= self.io.schedule.next.check_ns && !self.io.meter.is_dormant {
            self.run_due_tasks(Duration::from_nanos(now_ns - began_ns), now_ns);
        }
    }

    fn run_due_tasks(&mut self, iteration: Duration, now_ns: Ticks) {
        let schedule = &mut self.io.schedule;
        let Worker { runtime, now, .. } = &*self.worker;
        let next_tick = Again::at(schedule.tick(runtime.settings.hz, now.steady_ms, now_ns));
        // If another thread takes over below, it finds these times.
        schedule.next = next_tick;
        if self.worker.index != 0 {
            schedule.due &= !ON_FIRST_LOOP;
        }

        let on_clients = schedule.due & ON_CLIENTS;
        schedule.due &= !ON_CLIENTS;
        for (_, task) in rows(on_clients) {
            if let Run::Clients(run) = task.run
                && (task.may_run)(self.engine, &self.worker)
            {
                run(self);
            }
        }

        let schedule = &mut self.io.schedule;
        let Some(parked) = &mut schedule.parked else { return };
        parked.behind |= parked.unfinished & schedule.due;
        let due = std::mem::take(&mut schedule.due) | parked.due(now_ns);
        if due != 0 {
            // After a long iteration the step is longer. Otherwise expiry would not get its share of the
            // time, and dead keys would fill the memory.
            let length = (iteration / SHARE).clamp(STEP, STEP_MAX);
            self.with_parked_tasks(|parked, resources| parked.run(due, length, resources));
        }

        let schedule = &mut self.io.schedule;
        if let Some(parked) = &schedule.parked {
            schedule.next = schedule.next.min(parked.next());
        }
    }
}

#[cfg(test)]
#[test]
fn seconds_are_neither_short_nor_long_at_any_hz() {
    for (hz, late_ns) in [1, 3, 10, 50, 500].into_iter().flat_map(|hz| [(hz, 0), (hz, 700_000)]) {
        let mut schedule = Schedule::default();
        let mut now_ns = Ticks::ZERO;
        let mut seconds = Vec::new();
        while seconds.len() < 20 {
            let now_ms = SteadyTime::from_millis(5000 + (now_ns.as_nanos() / 1_000_000) as i64);
            now_ns = schedule.tick(hz, now_ms, now_ns) + late_ns;
            if std::mem::take(&mut schedule.due) & EACH_SECOND != 0 {
                seconds.push(now_ms);
            }
        }
        let is_right = |pair: &[SteadyTime]| (1000..=1002).contains(&(pair[1] - pair[0]));
        assert!(seconds.windows(2).all(is_right), "hz {hz}: {seconds:?}");
    }
}
