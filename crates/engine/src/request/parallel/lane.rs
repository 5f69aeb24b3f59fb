//! Lanes, which run the parts of a window, and their threads.
//!
//! A lane is a worker with a session of its own, so its commands take the usual path. Its runner is
//! a delegate, and its commits defer their pushes.
//!
//! A lane travels to its thread and back through channels. A lane without a thread runs on the caller's.

use ochre_command::pending::Pushes;
use ochre_keyspace::shard::DbIndex;
use ochre_os::channel::{Receiver, SendError, Sender, channel};
use ochre_resp::{Output, Parser};

use super::window::{Record, Window};
use crate::context::Context;
use crate::engine::Engine;
use crate::request::batch::process;
use crate::request::replayed::allow_all;
use crate::session::Session;
use crate::state::clients::ClientInfo;
use crate::worker::Worker;

#[derive(Debug)]
struct Lane {
    worker: Box<Worker>,
    session: Box<Session>,
    /// The commands to run.
    bytes: Vec<u8>,
    /// Each run of commands in one database: that database, and the run's end in `bytes`.
    runs: Vec<(DbIndex, usize)>,
    /// For each command, the offset of its record in the input.
    offsets: Vec<usize>,
    /// The time of the last run, in nanoseconds.
    busy_ns: u64,
}

impl Lane {
    /// Creates the lane with this index for the stream that `cx` applies.
    fn new(cx: &Context<'_>, index: usize) -> Self {
        // Each lane adds to the statistics of another event loop, so that they share no lock.
        let event_loop = (index % cx.engine.mailboxes.len()) as u16;
        let mut worker =
            Worker::new(cx.engine, event_loop, cx.worker.lazy_free.clone(), index as u64);
        worker.runner = cx.engine.shards.delegate();
        worker.source = cx.worker.source;
        worker.follows = cx.worker.follows;

        let ClientInfo { id, addr, .. } = &*cx.session.info;
        let info = ClientInfo { id: *id, addr: addr.clone(), ..ClientInfo::internal() };
        let mut session = Session::new(info.into(), true);
        allow_all(&mut session);

        Self {
            worker,
            session,
            bytes: Vec::new(),
            runs: Vec::new(),
            offsets: Vec::new(),
            busy_ns: 0,
        }
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.runs.clear();
        self.offsets.clear();
    }

    #[inline]
    fn add(&mut self, record: &Record, db: DbIndex, input: &[u8]) {
        self.bytes.extend_from_slice(&input[record.range.clone()]);
        self.offsets.extend(std::iter::repeat_n(record.range.start, record.commands));

        self.runs.pop_if(|(last_db, _)| *last_db == db);
        self.runs.push((db, self.bytes.len()));
    }

    fn run(&mut self, engine: &'static Engine) {
        let Self { worker, session, bytes, runs, .. } = self;
        let began_ns = engine.host.ticks_ns();
        let mut out = Output::default();
        let mut start = 0;
        worker.begin_iteration(engine, engine.host.now());

        for &(db, end) in &*runs {
            session.select(db);
            let input = &mut bytes[start..end];
            start += process(engine, worker, session, &mut Parser::new(), input, &mut out).consumed;
            assert_eq!(start, end, "nothing stops a lane");
        }
        self.busy_ns = engine.host.ticks_ns() - began_ns;
    }
}

#[derive(Debug)]
struct LaneThread {
    to: Sender<Lane>,
    back: Receiver<Lane>,
}

impl LaneThread {
    /// Starts a thread, which ends when this value is dropped. If that fails, `to` takes no lane.
    fn start(engine: &'static Engine) -> Self {
        let (to, lanes) = channel::<Lane>();
        let (done, back) = channel();
        let work = move || {
            while let Ok(mut lane) = lanes.recv() {
                lane.run(engine);
                if done.send(lane).is_err() {
                    return;
                }
            }
        };

        if let Err(error) = engine.host.spawn_blocking("apply", Box::new(work)) {
            engine.host.log(&format!("A thread for parallel apply could not start: {error}"));
        }
        Self { to, back }
    }
}

/// The results of the lanes, for the commit of their window.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The deferred pushes in the stream's order, each with the offset of its record.
    pub(super) deferred: Vec<(usize, Box<Pushes>)>,
    /// The first error after which nothing more may be applied, with its command's index in the window.
    pub(super) refusal: Option<(usize, String)>,
}

/// The lanes of one stream. They are created for the first window.
#[derive(Debug)]
pub(super) struct Lanes {
    count: usize,
    lanes: Vec<Lane>,
    /// The threads of all lanes but the first.
    threads: Vec<LaneThread>,
}

impl Lanes {
    pub(super) fn new(count: usize) -> Self {
        Self { count, lanes: Vec::new(), threads: Vec::new() }
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Gives each record of a window to a lane. Returns false if one lane has nearly all of them.
    pub(super) fn route(&mut self, cx: &Context<'_>, window: &mut Window, input: &[u8]) -> bool {
        self.lanes.extend((self.lanes.len()..self.count).map(|index| Lane::new(cx, index)));
        self.lanes.iter_mut().for_each(Lane::clear);

        // A shard stays with one lane, and so in one CPU's cache, unless a record spans shards.
        for (record, key) in window.records() {
            let lane = cx.engine.shards.of(key) % self.count as u16;
            self.lanes[usize::from(lane)].add(record, record.db.unwrap_or(cx.session.db), input);
        }

        let loads = || self.lanes.iter().map(|lane| lane.offsets.len());
        8 * loads().max().unwrap_or(0) <= 7 * loads().sum::<usize>()
    }

    /// Runs all lanes, and waits for their end. The caller is in exclusive mode, and holds no shard.
    /// Returns the time that one thread would have needed, in nanoseconds.
    pub(super) fn run(&mut self, engine: &'static Engine) -> u64 {
        debug_assert!(engine.shards.has_exclusive_runner());
        self.threads.resize_with(self.count - 1, || LaneThread::start(engine));

        let others = self.lanes.drain(1..).zip(&self.threads);
        let sent = Vec::from_iter(others.map(|(lane, thread)| thread.to.send(lane)));
        self.lanes[0].run(engine);

        for (sent, thread) in sent.into_iter().zip(&self.threads) {
            self.lanes.push(match sent {
                Ok(()) => thread.back.recv().expect("only a panic ends a lane's thread"),
                Err(SendError(mut lane)) => {
                    lane.run(engine);
                    lane
                }
            });
        }
        self.lanes.iter().map(|lane| lane.busy_ns).sum()
    }

    fn first_refusal(&self) -> Option<(usize, String)> {
        let refusals = self.lanes.iter().filter_map(|lane| {
            let (index, text) = lane.worker.replay_outcome.refusal.as_ref()?;
            let offset = lane.offsets[*index];
            let before = |lane: &Lane| lane.offsets.partition_point(|other| *other < offset);
            let in_record = index - before(lane);
            Some((self.lanes.iter().map(before).sum::<usize>() + in_record, text.clone()))
        });
        refusals.min()
    }

    pub(super) fn take_outcome(&mut self) -> Outcome {
        let mut outcome = Outcome { refusal: self.first_refusal(), ..Outcome::default() };
        for lane in &mut self.lanes {
            let own = std::mem::take(&mut lane.worker.replay_outcome);
            let place = |(index, pushes): (usize, _)| (lane.offsets[index], pushes);
            outcome.deferred.extend(own.deferred.into_iter().map(place));
        }

        outcome.deferred.sort_by_key(|(offset, _)| *offset);
        outcome
    }
}
