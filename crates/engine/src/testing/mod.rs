//! A stand-in for a server, for the simulations of client libraries: an engine, named clients and a
//! clock that the test moves.
//!
//! Everything runs on the test's thread, without sockets. After each step all messages are delivered
//! and all pending input runs. Keys expire only when a command looks them up. The server's own
//! behaviour is tested on the real event loop, in `ochre-server`.
//!
//! No cargo feature guards this module, because the server and its tests would then be two builds.

#![expect(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod host;
#[cfg(all(test, not(feature = "shuttle")))]
mod races;
#[cfg(all(test, not(feature = "shuttle")))]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ochre_base::recipient::Recipient;
use ochre_config::{Config, Environment, Settings};
use ochre_keyspace::lazyfree::LazyFree;
use ochre_resp::{Output, Parser};

use self::host::NoProcess;
use crate::actions::{acl, inbox};
use crate::commands::table;
use crate::context::Context;
use crate::engine::Engine;
use crate::host::Clock;
use crate::request::batch::process;
use crate::request::delivery::{self, Unblocked};
use crate::session::Session;
use crate::state::clients::ClientInfo;
use crate::state::config::RuntimeConfig;
use crate::state::mailbox::{Mailbox, Message};
use crate::worker::Worker;

/// Unix time at which every test starts.
const START: Duration = Duration::from_secs(1_800_000_000);

#[derive(Debug)]
struct Client {
    session: Box<Session>,
    parser: Parser,
    input: Vec<u8>,
    output: Output,
    is_closed: bool,
}

/// An engine with its event loops and clients.
#[derive(Debug)]
pub struct Bench {
    engine: &'static Engine,
    loops: BTreeMap<u16, Box<Worker>>,
    clients: BTreeMap<u64, Client>,
    ids: BTreeMap<String, u64>,
    host: &'static NoProcess,
}

impl Bench {
    /// Starts an engine with the default configuration and `loops` event loops.
    pub fn new(loops: u16) -> Self {
        let config = Config::new(&Environment { cores: loops.into(), dir: ".".into() });
        let runtime = RuntimeConfig::of(Settings::of(&config));
        let mailboxes = (0..loops).map(|_| Mailbox::new(Box::new(NoProcess::default()))).collect();
        let host: &NoProcess = Box::leak(Box::default());
        host.advance(START);
        let engine: &Engine =
            Box::leak(Box::new(Engine::new(mailboxes, runtime, config, table::standard(), host)));
        let loops =
            (0..loops).map(|n| (n, Worker::new(engine, n, LazyFree::inline(), 1))).collect();
        Self { engine, loops, clients: BTreeMap::new(), ids: BTreeMap::new(), host }
    }

    /// Sends bytes from a client, which connects when its name is first used.
    pub fn write(&mut self, client: &str, bytes: &[u8]) {
        self.client(client).input.extend_from_slice(bytes);
        self.settle();
    }

    /// Removes and returns a client's pending output.
    pub fn read(&mut self, client: &str) -> Vec<u8> {
        let bytes = self.peek(client);
        self.client(client).output.advance(bytes.len());
        bytes
    }

    fn peek(&mut self, client: &str) -> Vec<u8> {
        self.client(client).output.pending_bytes().collect()
    }

    /// Disconnects a client.
    pub fn close(&mut self, client: &str) {
        if let Some(id) = self.ids.remove(client) {
            self.disconnect(id);
        }
    }

    /// Moves the clock forward, and ends the waits and pauses that time out.
    pub fn advance(&mut self, time: Duration) {
        self.host.advance(time);
        let now_ms = self.host.now().steady_ms;
        for id in self.clients.keys().copied().collect::<Vec<_>>() {
            self.with(id, |cx| {
                let deadline = cx.session.blocked().and_then(|blocked| blocked.deadline);
                if deadline.is_some_and(|at| at <= now_ms) && cx.session.info.claim_wait() {
                    delivery::unblock(cx, Unblocked::TimedOut);
                }
            });
        }
        self.settle();
    }

    fn client(&mut self, name: &str) -> &mut Client {
        let engine = self.engine;
        let id = *self.ids.entry(name.to_owned()).or_insert_with(|| engine.clients.next_id());
        self.clients.entry(id).or_insert_with(|| {
            let event_loop = (id % self.loops.len() as u64) as u16;
            let addr = format!("127.0.0.1:{id}");
            let info = Arc::new(ClientInfo {
                id,
                recipient: Recipient::new(id, event_loop),
                addr,
                is_local: true,
                ..ClientInfo::internal()
            });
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
    fn with<R>(&mut self, id: u64, act: impl FnOnce(&mut Context<'_>) -> R) {
        let Client { session, output: out, is_closed, .. } = self.clients.get_mut(&id).unwrap();
        let worker = self.loops.get_mut(&session.info.recipient.event_loop()).unwrap();
        if !*is_closed {
            act(&mut Context { engine: self.engine, worker, session, out, outer_locks: None });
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
                let mut pushes = Vec::new();
                mailbox.take(&mut messages, &mut pushes, &[]);
                is_busy |= !messages.is_empty() || !pushes.is_empty();
                for (clients, push) in pushes {
                    for id in clients {
                        self.with(id, |cx| {
                            inbox::write(cx.engine, cx.session, &push, cx.out.buffer());
                        });
                    }
                }
                for message in messages {
                    self.deliver(message);
                }
            }
        }
    }

    /// Runs a client's pending commands. Returns whether any ran.
    fn run_input(&mut self, id: u64) -> bool {
        let engine = self.engine;
        let now = self.host.now();
        let Client { session, parser, input, output, is_closed } =
            self.clients.get_mut(&id).unwrap();
        let worker = self.loops.get_mut(&session.info.recipient.event_loop()).unwrap();
        worker.begin_iteration(engine, now);
        delivery::resume(engine, session);
        if *is_closed || session.is_waiting() {
            return false;
        }
        let done = process(engine, worker, session, parser, input, output);
        input.drain(..done.consumed);
        if done.broken || session.close_after_reply {
            self.disconnect(id);
        }
        done.consumed > 0
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Served { client, reply, time_ns, written_to } => {
                self.with(client, |cx| {
                    delivery::unblock(cx, Unblocked::Served { reply, time_ns, written_to })
                });
            }
            Message::Unblock { client, error } => {
                self.with(client, |cx| delivery::unblock(cx, Unblocked::by_command(error)));
            }
            Message::Kill { client } => self.disconnect(client),
            Message::Resume { .. } | Message::Replicated | Message::Wake => {}
            other => panic!("the test bench does not handle {other:?}"),
        }
    }

    fn disconnect(&mut self, id: u64) {
        self.with(id, |cx| {
            delivery::disconnect(cx.engine, cx.session, cx.worker.now.steady_ms.second());
        });
        self.clients.get_mut(&id).unwrap().is_closed = true;
    }
}
