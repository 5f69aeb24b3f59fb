//! Commands from files: the append-only file, and the libraries of functions in a snapshot. They run through the
//! same path as those of clients, and are never refused ([`crate::request::replayed`]).

use ochre_base::clock::Now;
use ochre_command::ReplyError;
use ochre_command::outcome::{DB_OUT_OF_RANGE, OVER_BUDGET};
use ochre_keyspace::lazyfree::LazyFree;
use ochre_keyspace::shard::DbIndex;
use ochre_resp::{Output, Parser, push_command};

use crate::context::Context;
use crate::engine::Engine;
use crate::request::parallel::ParallelApply;
use crate::request::replayed::allow_all;
use crate::request::script::local;
use crate::session::Session;
use crate::state::clients::ClientInfo;
use crate::worker::{Source, Worker};

/// Executes commands read from a file.
#[derive(Debug)]
pub struct Replay {
    engine: &'static Engine,
    worker: Box<Worker>,
    session: Box<Session>,
    parser: Parser,
    out: Output,
    parallel: ParallelApply,
}

/// A refused command that aborts the replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Zero-based index of the command in the replayed input.
    pub at: usize,
    /// The error text that a client would receive.
    pub reason: String,
}

impl Refusal {
    /// Whether the command names a database that this server does not have.
    pub fn lacks_database(&self) -> bool {
        self.reason == DB_OUT_OF_RANGE.0
    }

    /// Whether the command's result does not fit into memory.
    pub fn lacks_memory(&self) -> bool {
        self.reason == OVER_BUDGET.0
    }

    /// The name of the command, if this server does not know it.
    pub fn unknown_command(&self) -> Option<&str> {
        let (name, _) = self.reason.strip_prefix("ERR unknown command '")?.split_once('\'')?;
        Some(name)
    }
}

impl Replay {
    /// Creates a replay whose commands see the time `now`.
    pub fn new(engine: &'static Engine, lazy_free: LazyFree, now: Now) -> Self {
        let mut worker = Worker::new(engine, 0, lazy_free, 0);
        worker.now = now;
        worker.source = Source::File;
        let mut session = Session::new(ClientInfo::internal().into(), true);
        allow_all(&mut session);

        let parallel = ParallelApply::new(1);
        Self { engine, worker, session, parser: Parser::new(), out: Output::default(), parallel }
    }

    /// Lets the replay use up to so many threads for a large input.
    pub fn with_threads(self, threads: usize) -> Self {
        Self { parallel: ParallelApply::new(threads), ..self }
    }

    /// Runs complete commands, encoded as a client sends them, up to the first that is refused.
    pub fn run(&mut self, bytes: &mut [u8]) -> Result<(), Refusal> {
        self.worker.replay_outcome = Default::default();
        let Self { engine, worker, session, parser, out, parallel } = self;
        let cx = &mut Context { engine, worker, session, out, outer_locks: None };
        let done = parallel.process(cx, parser, bytes);

        let at = self.worker.replay_outcome.count;
        if let Some((at, reason)) = self.worker.replay_outcome.refusal.take() {
            return Err(Refusal { at, reason });
        }
        if done.broken || done.consumed != bytes.len() {
            return Err(Refusal { at, reason: "the command cannot be parsed".to_owned() });
        }
        Ok(())
    }

    /// Runs one command. On failure, returns its error reply.
    pub fn command(&mut self, args: &[&[u8]]) -> Result<(), ReplyError> {
        let mut request = Vec::new();
        push_command(&mut request, args);
        self.run(&mut request).map_err(|refusal| ReplyError::new(refusal.reason))?;
        match self.worker.replay_outcome.error.take() {
            Some(text) => Err(ReplyError::new(text)),
            None => Ok(()),
        }
    }

    /// Runs the source of a function library without storing it. Fails as FUNCTION LOAD would.
    pub fn check_library(&mut self, source: &[u8]) -> Result<(), ReplyError> {
        let Self { engine, worker, session, out, .. } = self;
        let cx = &mut Context { engine, worker, session, out, outer_locks: None };
        local::with(cx, |local, _| local.load(source).map(drop))
    }

    /// The database that is selected.
    pub fn db(&self) -> DbIndex {
        self.session.db
    }
}
