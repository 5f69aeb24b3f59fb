//! The test bench: an engine, several event loops, named clients and a clock that the test moves.
//!
//! Everything runs on the test's thread, without sockets. After each step the bench delivers all
//! messages and runs all pending input, so a test never sleeps and never races. Clients are
//! assigned to the loops in turn. Keys expire only when a command looks them up.
//!
//! Most tests are scripts in `tests/scenarios` ([`ochre_testkit::scenario`]). The conformance tests
//! run the same files against the real binary and against redis-server.

mod host;
mod tests;

use std::collections::BTreeMap;
use std::io::{ErrorKind, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ochre_base::clock::Now;
use ochre_config::{Config, Settings, Surroundings};
use ochre_keyspace::lazyfree::Bin;
use ochre_resp::parse::{ReplyParser, Value};
use ochre_resp::{Output, Parser, push_command};
use ochre_testkit::line::{show, words};
use ochre_testkit::scenario::Target;

use self::host::NoProcess;
use crate::actions::acl;
use crate::commands::table;
use crate::context::Turn;
use crate::engine::Engine;
use crate::request::batch::process;
use crate::request::delivery::{self, Unblocked};
use crate::session::Session;
use crate::state::clients::ClientInfo;
use crate::state::config::Live;
use crate::state::mailbox::{Mailbox, Message};
use crate::worker::LoopState;

/// Unix time at which every test starts.
const START: Duration = Duration::from_secs(1_800_000_000);

struct Client {
    session: Box<Session>,
    parser: Parser,
    input: Vec<u8>,
    output: Output,
    is_closed: bool,
}

/// An engine with its event loops and clients.
pub(crate) struct Bench {
    pub(crate) engine: &'static Engine,
    loops: BTreeMap<u16, Box<LoopState>>,
    clients: BTreeMap<u64, Client>,
    ids: BTreeMap<String, u64>,
    unix_time: Duration,
}

impl Bench {
    /// Starts an engine with the default configuration and `loops` event loops.
    pub(crate) fn new(loops: u16) -> Self {
        let config = Config::new(&Surroundings { cores: loops.into(), folder: ".".into() });
        let live = Live::of(Settings::of(&config));
        let mailboxes = (0..loops).map(|_| Mailbox::new(Box::new(NoProcess))).collect();
        let engine = Box::leak(Box::new(Engine::new(
            mailboxes,
            live,
            config,
            table::standard(),
            &NoProcess,
        )));
        let loops = (0..loops).map(|n| (n, LoopState::new(engine, n, Bin::inline(), 1))).collect();
        Self { engine, loops, clients: BTreeMap::new(), ids: BTreeMap::new(), unix_time: START }
    }

    /// Sends commands in one write. Returns all replies that are ready, as text.
    pub(crate) fn pipeline(&mut self, client: &str, commands: &[&str]) -> Vec<String> {
        for command in commands {
            push_command(&mut self.client(client).input, &words(command));
        }
        self.settle();
        std::iter::from_fn(|| self.receive(client).ok()).map(|reply| show(&reply)).collect()
    }

    pub(crate) fn now(&self) -> Now {
        let unix_us = self.unix_time.as_micros() as u64;
        Now { unix_ms: (unix_us / 1000) as i64, unix_us, mono_us: unix_us }
    }

    fn client(&mut self, name: &str) -> &mut Client {
        let engine = self.engine;
        let id = *self.ids.entry(name.to_owned()).or_insert_with(|| engine.clients.next_id());
        self.clients.entry(id).or_insert_with(|| {
            let event_loop = (id % self.loops.len() as u64) as u16;
            let addr = format!("127.0.0.1:{id}");
            let info = Arc::new(ClientInfo { id, event_loop, addr, ..ClientInfo::nobody() });
            assert!(engine.clients.add(Arc::clone(&info), usize::MAX));
            let mut session = Session::new(info, false);
            acl::admit(engine, &mut session);
            Client {
                session,
                parser: Parser::new(),
                input: Vec::new(),
                output: Output::default(),
                is_closed: false,
            }
        })
    }

    /// Calls `act` with a client's context, unless the client has disconnected.
    fn with<R>(&mut self, id: u64, act: impl FnOnce(&mut Turn<'_>) -> R) {
        let Client { session, output: out, is_closed, .. } = self.clients.get_mut(&id).unwrap();
        let lp = self.loops.get_mut(&session.info.event_loop).unwrap();
        if !*is_closed {
            act(&mut Turn { engine: self.engine, lp, session, out, held: None });
        }
    }

    /// Runs the event loops until they are idle.
    fn settle(&mut self) {
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            for id in self.clients.keys().copied().collect::<Vec<_>>() {
                is_busy |= self.run_input(id);
            }
            for mailbox in &self.engine.mailboxes {
                let mut messages = Vec::new();
                mailbox.take(&mut messages);
                is_busy |= !messages.is_empty();
                messages.into_iter().for_each(|message| self.deliver(message));
            }
        }
    }

    /// Runs a client's pending commands. Returns whether any ran.
    fn run_input(&mut self, id: u64) -> bool {
        let (engine, now) = (self.engine, self.now());
        let Client { session, parser, input, output, is_closed } =
            self.clients.get_mut(&id).unwrap();
        let lp = self.loops.get_mut(&session.info.event_loop).unwrap();
        lp.begin_turn(engine, now);
        delivery::unpause(engine, session);
        if *is_closed || session.is_waiting() {
            return false;
        }
        let done = process(engine, lp, session, parser, input, output);
        input.drain(..done.consumed);
        lp.attention.clear();
        if done.broken || session.close_after_reply {
            self.disconnect(id);
        }
        done.consumed > 0
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Served { client, reply, time_ns } => {
                self.with(client, |turn| {
                    delivery::unblock(turn, Unblocked::Served { reply: &reply, time_ns })
                });
            }
            Message::Unblock { client, error } => {
                self.with(client, |turn| delivery::unblock(turn, Unblocked::by_command(error)));
            }
            Message::Kill { client } => self.disconnect(client),
            Message::Push { clients, bytes } => {
                for id in clients {
                    self.with(id, |turn| delivery::push(turn.session, &bytes, turn.out.buffer()));
                }
            }
            Message::Invalidate { clients, names, cause } => {
                for id in clients {
                    self.with(id, |turn| {
                        delivery::invalidate(
                            turn.engine,
                            turn.session,
                            &names,
                            cause,
                            turn.out.buffer(),
                        );
                    });
                }
            }
            Message::LookAround => {}
            other => panic!("the test bench does not handle {other:?}"),
        }
    }

    fn disconnect(&mut self, id: u64) {
        self.with(id, |turn| {
            delivery::leave_shards(turn.engine, turn.session);
            delivery::disconnect(turn.engine, turn.session, turn.lp.now.unix_ms / 1000);
        });
        self.clients.get_mut(&id).unwrap().is_closed = true;
    }
}

impl Target for Bench {
    fn send(&mut self, client: &str, args: &[Vec<u8>]) {
        push_command(&mut self.client(client).input, args);
        self.settle();
    }

    fn receive(&mut self, client: &str) -> Result<Value, ErrorKind> {
        let Client { output, is_closed, .. } = self.client(client);
        let mut slices = [IoSlice::new(&[]); 64];
        let count = output.gather(&mut slices);
        let bytes: Vec<u8> = slices[..count].iter().flat_map(|slice| slice.to_vec()).collect();
        let (length, reply) = ReplyParser::new(Default::default()).next(&bytes).unwrap();
        output.advance(length);
        reply.ok_or(if *is_closed { ErrorKind::UnexpectedEof } else { ErrorKind::WouldBlock })
    }

    fn close(&mut self, client: &str) {
        let id = self.ids.remove(client).unwrap();
        self.disconnect(id);
    }

    fn advance(&mut self, time: Duration) {
        self.unix_time += time;
        let now_ms = self.now().unix_ms;
        for id in self.clients.keys().copied().collect::<Vec<_>>() {
            self.with(id, |turn| {
                let deadline = turn.session.blocked.as_ref().and_then(|blocked| blocked.deadline);
                if deadline.is_some_and(|at| at <= now_ms) && turn.session.info.claim_wait() {
                    delivery::unblock(turn, Unblocked::TimedOut);
                }
            });
        }
        self.settle();
    }

    fn await_blocked(&mut self, count: u64) {
        assert_eq!(
            u64::from(self.engine.blocked.load(Ordering::Relaxed)),
            count,
            "blocked clients"
        );
    }
}
