//! One connection of `sentinel-port`: its bytes in both directions.
//!
//! A client's next commands run only when its earlier replies have left, so a slow reader holds few bytes.
//!
//! Limits: [`REQUEST_MAX`] for a command, and [`OUTPUT_MAX`] for unread messages. Beyond either, the
//! connection is closed.

use std::io;

use ochre_base::ledger::{Held, holder};
use ochre_net::socket::Socket;
use ochre_resp::{Args, Limits, Parsed, Parser, ProtocolError, Reply};

use super::commands::{self, Session};
use super::report::View;

/// Maximum size of a command, in bytes.
const REQUEST_MAX: usize = 16 << 10;
/// The size of one read, and the size of the replies after which a step ends, in bytes.
const CHUNK: usize = 4 << 10;
/// Maximum size of the output that a client has not read, in bytes.
const OUTPUT_MAX: usize = 128 << 10;
const LIMITS: Limits = Limits { max_bulk_len: REQUEST_MAX as u64, authenticated: true };

/// The state of a connection after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// The next step needs no event.
    More,
    /// The next step needs an event.
    Waiting,
    /// The connection can be closed.
    Done,
}

/// One connection.
#[derive(Debug)]
pub(super) struct Client {
    socket: Socket,
    pub(super) session: Session,
    parser: Parser,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Eviction cannot free this memory, so it must evict no key.
    memory: Held<holder::Output>,
}

impl Client {
    pub(super) fn new(socket: Socket, session: Session) -> Self {
        Self {
            socket,
            session,
            parser: Parser::new(),
            input: Vec::new(),
            output: Vec::new(),
            memory: Held::default(),
        }
    }

    /// Queues `+switch-master`, if the client has subscribed to it.
    pub(super) fn announce_switch(&mut self, message: &str) {
        let mut reply = Reply::new(&mut self.output, self.session.protocol);
        self.session.announce_switch(message, &mut reply);
    }

    /// Makes one step of bounded work. After an error the connection is unusable.
    pub(super) fn advance(&mut self, view: &View<'_>) -> io::Result<Progress> {
        let progress = self.step(view);

        let buffers = self.input.capacity() + self.output.capacity() + self.parser.memory_bytes();
        self.memory.set(buffers + self.socket.memory_bytes() + self.session.memory_bytes());
        progress
    }

    pub(super) fn close(mut self) {
        self.socket.close_notify();
    }

    fn step(&mut self, view: &View<'_>) -> io::Result<Progress> {
        if !self.socket.finish_handshake()? {
            return Ok(Progress::Waiting);
        }
        if !self.flush()? {
            let is_hopeless = self.output.len() > OUTPUT_MAX;
            return Ok(if is_hopeless { Progress::Done } else { Progress::Waiting });
        }
        if self.session.is_closing {
            return Ok(Progress::Done);
        }

        self.run_commands(view);
        if !self.output.is_empty() || self.session.is_closing {
            return Ok(Progress::More);
        }

        // These bytes run in the next turn, so the view that answers them is younger than they are.
        self.read()
    }

    /// Returns true once all output has left.
    fn flush(&mut self) -> io::Result<bool> {
        while !self.output.is_empty() {
            let Some(count) = self.socket.write(&self.output)? else { return Ok(false) };
            self.output.drain(..count);
        }
        self.output = Vec::new();
        self.socket.finish_write()
    }

    fn read(&mut self) -> io::Result<Progress> {
        let mut chunk = [0; CHUNK];
        Ok(match self.socket.read(&mut chunk)? {
            Some(0) => Progress::Done,
            Some(count) => {
                self.input.extend_from_slice(&chunk[..count]);
                Progress::More
            }
            None if self.socket.may_hold_more(0, 1) => Progress::More,
            None => Progress::Waiting,
        })
    }

    /// Runs the complete commands of the input, until their replies fill a chunk.
    fn run_commands(&mut self, view: &View<'_>) {
        let mut ranges = Args::new();
        let mut start = 0;

        while self.output.len() < CHUNK && !self.session.is_closing {
            let rest = &mut self.input[start..];
            let mut reply = Reply::new(&mut self.output, self.session.protocol);

            let error = match self.parser.next(rest, &LIMITS, &mut ranges) {
                Parsed::Complete { consumed } => {
                    let args = Vec::from_iter(ranges.iter().map(|range| range.of(rest)));
                    commands::run(&mut self.session, view, &args, &mut reply);
                    start += consumed;
                    continue;
                }
                Parsed::Skipped { consumed } => {
                    start += consumed;
                    continue;
                }
                Parsed::Incomplete { wanted } if wanted <= REQUEST_MAX => break,
                Parsed::Incomplete { .. } => ProtocolError::TooBigRequest,
                Parsed::Error(error) => error,
            };
            reply.error(format!("ERR {error}"));
            self.session.is_closing = true;
        }

        self.input.drain(..start);
        if self.input.is_empty() {
            self.input = Vec::new();
        }
    }
}
