//! The test bench: real event loops on socket pairs, of which the test runs one at a time.
//!
//! Each [`EventLoop`] has a thread that waits for orders. An order is one iteration, a takeover, or
//! to go on after a stop. A thread can stop at any [`crate::testing::preemption_point`], as if it had lost its
//! CPU there. Only one thread runs at a time, so the same orders give the same result.
//!
//! A loop that would sleep in its poll makes no iteration. So a lost wake-up shows as a reply that
//! never comes. A thread that blocks fails the test.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use ochre_base::clock::Ticks;
use ochre_config::{Config, Environment, Settings, parse};
use ochre_engine::engine::Engine;
use ochre_engine::worker::Worker;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_net::socket::Socket;
use ochre_os::poll::Events;
use ochre_resp::parse::{ReplyParser, Value};
use ochre_resp::push_command;
use ochre_testkit::line::{show, words};
use ochre_testkit::scenario::Target;

use crate::event_loop::accept::{Arrival, Origin};
use crate::event_loop::{EVENTS, EventLoop, Shared};
use crate::process::configuration::Disk;
use crate::process::instance::{self, Instance};
use crate::process::supervise::Manager;
use crate::sockets::listening::Port;
use crate::start::running::{self, Parts};
use crate::testing::{STOP, Stop};

/// Real time after which a thread that has not reported counts as blocked.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Rounds after which loops that do not come to rest fail the test.
const ROUNDS_MAX: usize = 10_000;

#[derive(Debug, Clone, Copy)]
enum Order {
    /// Make an iteration or go on after a stop. Stop after passing this many points, if any.
    Run(Option<u32>),
    /// Take over the parked loop with this index.
    TakeOver(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Report {
    /// The loop would still sleep in its poll.
    Asleep,
    /// The order is done.
    Done,
    /// The thread has stopped in the middle of an iteration.
    Stopped,
}

struct Thread {
    orders: Sender<Order>,
    reports: Receiver<Report>,
    /// The event loop that the thread owns.
    event_loop: Option<usize>,
    is_stopped: bool,
    /// Number of shards that the thread keeps locked while it is stopped.
    locks: usize,
}

struct Client {
    socket: UnixStream,
    input: Vec<u8>,
}

/// A server with its threads and clients.
pub(super) struct Bench {
    pub(super) engine: &'static Engine,
    shared: &'static Shared,
    instance: Arc<Instance>,
    threads: Vec<Thread>,
    clients: BTreeMap<String, Client>,
    connected: usize,
}

/// Carries out orders until the bench is dropped.
fn obey(mut event_loop: EventLoop, orders: Receiver<Order>, reports: Sender<Report>) {
    let orders = std::rc::Rc::new(orders);
    let next = std::rc::Rc::clone(&orders);
    let stopped = reports.clone();
    STOP.set(Some(Stop {
        after: None,
        wait: Box::new(move || match stopped.send(Report::Stopped).map(|()| next.recv()) {
            Ok(Ok(Order::Run(after))) => after,
            _ => None,
        }),
    }));
    let stop_after = |after| STOP.with_borrow_mut(|stop| stop.as_mut().unwrap().after = after);
    let clock = &event_loop.shared.clock;
    let mut events = Events::with_capacity(EVENTS);
    let mut wakes_at_ns = 0;
    while let Ok(order) = orders.recv() {
        let mut report = Report::Done;
        match order {
            Order::TakeOver(index) => {
                let run = event_loop.shared.pool.parked_run(index).unwrap();
                assert!(event_loop.take_over(index, run));
            }
            Order::Run(after) => {
                event_loop.io.poll(&mut events, Duration::ZERO).unwrap();
                if events.is_empty() && clock.ticks_ns() < Ticks::from_nanos(wakes_at_ns) {
                    report = Report::Asleep;
                } else {
                    stop_after(after);
                    event_loop.iterate(&events);
                    stop_after(None);
                }
            }
        }
        if report == Report::Done && event_loop.has_loop() {
            wakes_at_ns =
                (clock.ticks_ns() + event_loop.prepare_to_sleep().as_nanos() as u64).as_nanos();
        }
        if reports.send(report).is_err() {
            return;
        }
    }
}

impl Bench {
    /// Starts a server with `loops` event loops and no save points.
    pub(super) fn new(loops: usize) -> Self {
        let mut config = Config::new(&Environment { cores: loops, dir: ".".into() });
        let options = format!(
            "io-threads {loops}\nio-threads-always-active yes\nsave \"\"\nenable-debug-command yes\n"
        );
        parse::load(&mut config, options.as_bytes(), &Disk).unwrap();
        let settings = Settings::of(&config);
        let instance = Arc::new(Instance::default());
        let parts = instance.run(|| running::assemble(config, &settings, &Manager::Nobody, false));
        let Parts { engine, shared, polls, .. } = parts.unwrap().unwrap();
        shared.clock.freeze();
        let (threads, clients) = Default::default();
        let mut bench = Self { engine, shared, instance, threads, clients, connected: 0 };
        for (index, poll) in polls.into_iter().enumerate() {
            let worker = Worker::new(engine, index as u16, LazyFree::inline(), 1);
            bench.spawn(EventLoop::new(engine, shared, poll, worker), Some(index));
        }
        bench
    }

    fn spawn(&mut self, event_loop: EventLoop, index: Option<usize>) -> usize {
        let (orders, next) = channel();
        let (report, reports) = channel();
        let work = move || obey(event_loop, next, report);
        self.instance.run(|| instance::spawn("bench", work)).unwrap().unwrap();
        self.threads.push(Thread {
            orders,
            reports,
            event_loop: index,
            is_stopped: false,
            locks: 0,
        });
        self.threads.len() - 1
    }

    fn order(&mut self, number: usize, order: Order) -> Report {
        let others = self.locks() - self.threads[number].locks;
        let thread = &mut self.threads[number];
        thread.orders.send(order).unwrap();
        let report = thread.reports.recv_timeout(TIMEOUT).unwrap_or_else(|error| {
            panic!("thread {number} has blocked or failed: {error}, {:?}", self.instance.failure())
        });
        thread.is_stopped = report == Report::Stopped;
        let shards = &self.engine.shards;
        let is_locked = |id: &_| shards.try_lock_one(*id, |_| ()).is_none();
        thread.locks =
            if thread.is_stopped { shards.ids().filter(is_locked).count() - others } else { 0 };
        report
    }

    /// Number of shards that stopped threads keep locked.
    pub(super) fn locks(&self) -> usize {
        self.threads.iter().map(|thread| thread.locks).sum()
    }

    /// The threads that can make a step. One with detached keys needs their shards to put them back,
    /// so it is left out while a stopped thread holds any.
    pub(super) fn runnable(&self) -> Vec<usize> {
        let can_run = |thread: &Thread| match (thread.is_stopped, thread.event_loop) {
            (false, event_loop) => event_loop.is_some(),
            (true, Some(index)) if self.shared.pool.parked_run(index).is_none() => true,
            (true, _) => thread.locks > 0 || self.locks() == 0,
        };
        (0..self.threads.len()).filter(|number| can_run(&self.threads[*number])).collect()
    }

    /// The thread that owns an event loop now.
    pub(super) fn owner(&self, index: usize) -> usize {
        self.threads.iter().position(|thread| thread.event_loop == Some(index)).unwrap()
    }

    /// Lets a thread make an iteration or go on. It stops after passing `stop_after` points.
    pub(super) fn step(&mut self, thread: usize, stop_after: Option<u32>) -> Report {
        self.order(thread, Order::Run(stop_after))
    }

    /// Gives an event loop to a spare thread, as the watchdog does. Returns false if it is not parked.
    pub(super) fn take_over(&mut self, index: usize) -> bool {
        if self.shared.pool.parked_run(index).is_none() {
            return false;
        }
        let is_spare = |thread: &Thread| thread.event_loop.is_none() && !thread.is_stopped;
        let spare = self.threads.iter().position(is_spare).unwrap_or_else(|| {
            let worker = Worker::new(self.engine, 0, LazyFree::inline(), 1);
            self.spawn(EventLoop::spare(self.engine, self.shared, worker), None)
        });
        let owner = self.owner(index);
        self.threads[owner].event_loop = None;
        self.threads[spare].event_loop = Some(index);
        self.order(spare, Order::TakeOver(index));
        true
    }

    /// Runs the event loops until all sleep. A thread that has stopped in a command stays there, and
    /// loses its loop.
    pub(super) fn settle_beside_stopped(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let mut is_quiet = true;
            for index in 0..self.shared.inboxes.len() {
                self.take_over(index);
                is_quiet &= self.step(self.owner(index), None) == Report::Asleep;
            }
            if is_quiet {
                return;
            }
        }
        panic!("the event loops never sleep");
    }

    /// Lets all stopped threads finish, and runs the event loops until all sleep.
    pub(super) fn settle(&mut self) {
        while let Some(thread) = self.runnable().into_iter().find(|at| self.threads[*at].is_stopped)
        {
            self.step(thread, None);
        }
        self.settle_beside_stopped();
    }

    /// Moves the clock, and runs nothing.
    pub(super) fn pass(&self, time: Duration) {
        self.shared.clock.pass(time);
    }

    /// Steps the wall clock, as an operator or NTP may.
    pub(super) fn step_date(&mut self, seconds: i64) {
        self.shared.clock.step_us.fetch_add(seconds * 1_000_000, Ordering::Relaxed);
        self.advance(Duration::from_millis(1100));
    }

    /// Connects a client to an event loop, in place of any other with this name.
    pub(super) fn connect(&mut self, name: &str, event_loop: usize) {
        let (socket, theirs) = UnixStream::pair().unwrap();
        for end in &[&socket, &theirs] {
            end.set_nonblocking(true).unwrap();
        }
        let theirs = Socket::Unix(Arc::new(theirs.into()));
        self.shared.inboxes[event_loop]
            .hand_over(Arrival { socket: theirs, origin: Origin::Listener(Port::Own) });
        self.clients.insert(name.to_owned(), Client { socket, input: Vec::new() });
        self.connected += 1;
    }

    /// Closes a client's socket, and runs nothing.
    pub(super) fn hang_up(&mut self, name: &str) {
        self.clients.remove(name);
    }

    /// Sends bytes, and runs nothing. New clients connect to the event loops in turn.
    pub(super) fn write(&mut self, name: &str, bytes: &[u8]) {
        if !self.clients.contains_key(name) {
            self.connect(name, self.connected % self.shared.inboxes.len());
        }
        match self.clients.get_mut(name).unwrap().socket.write_all(bytes) {
            // The next read shows it.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
            other => other.unwrap(),
        }
    }

    /// Sends commands in one write, and runs nothing.
    pub(super) fn write_lines(&mut self, name: &str, lines: &[impl AsRef<str>]) {
        let mut bytes = Vec::new();
        for line in lines {
            push_command(&mut bytes, &words(line.as_ref()));
        }
        self.write(name, &bytes);
    }

    /// All replies that have arrived, as text.
    pub(super) fn replies(&mut self, name: &str) -> Vec<String> {
        std::iter::from_fn(|| self.receive(name).ok()).map(|reply| show(&reply)).collect()
    }

    /// Sends commands in one write, settles, and returns the replies.
    pub(super) fn pipeline(&mut self, name: &str, lines: &[&str]) -> Vec<String> {
        self.write_lines(name, lines);
        self.settle();
        self.replies(name)
    }
}

impl Target for Bench {
    fn send(&mut self, client: &str, args: &[Vec<u8>]) {
        let mut bytes = Vec::new();
        push_command(&mut bytes, args);
        self.write(client, &bytes);
        self.settle();
    }

    fn receive(&mut self, client: &str) -> Result<Value, ErrorKind> {
        let Client { socket, input } = self.clients.get_mut(client).ok_or(ErrorKind::NotFound)?;
        let end =
            socket.read_to_end(input).map_or_else(|it| it.kind(), |_| ErrorKind::UnexpectedEof);
        let (length, reply) = ReplyParser::new(Default::default()).next(input).unwrap();
        let reply = reply.ok_or(end)?;
        input.drain(..length);
        Ok(reply)
    }

    fn close(&mut self, client: &str) {
        self.hang_up(client);
        self.settle();
    }

    fn advance(&mut self, time: Duration) {
        self.pass(time);
        self.settle();
    }

    fn await_blocked(&mut self, count: u64) {
        let blocked = self.engine.blocked_clients();
        assert_eq!(u64::from(blocked), count, "blocked clients");
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        self.threads.clear();
        // After a failure, a thread may never end.
        if !std::thread::panicking() {
            self.instance.join();
            running::free(self.engine, self.shared);
        }
    }
}
