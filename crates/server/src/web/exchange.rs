//! One HTTP connection: one request, one response, and then the end.
//!
//! A relayed response is the server's replies, byte for byte. The next bytes are read only when the
//! last have been sent, so a slow browser holds one buffer here. The rest waits in the server's output
//! buffer, under its limits.
//!
//! Limits: [`REQUEST_MS`] to send the request, [`RESPONSE_MS`] and [`RELAY_MAX`] for the response.

use std::io;

use ochre_base::clock::SteadyTime;
use ochre_base::ledger::{Held, holder};
use ochre_console::http::{self, Parsed, Response};
use ochre_net::socket::Socket;
use ochre_os::poll::Registry;

use super::port::ANY;
use super::{Answer, Peer, Site};

const REQUEST_MS: i64 = 10_000;
const RESPONSE_MS: i64 = 60_000;
/// Maximum bytes of command replies in one HTTP response.
const RELAY_MAX: usize = 8 << 20;
const CHUNK: usize = 32 << 10;

/// The state of an exchange after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// The next step needs no event.
    More,
    /// The next step needs an event.
    Waiting,
    /// The connection can be closed.
    Done,
}

/// A socket with the bytes that are still to be written to it.
#[derive(Debug)]
struct Outbox {
    socket: Socket,
    bytes: Vec<u8>,
    sent: usize,
}

impl Outbox {
    fn new(mut socket: Socket, bytes: Vec<u8>, registry: &Registry) -> io::Result<Self> {
        socket.prepare(0)?;
        socket.register(registry, ANY)?;
        Ok(Self { socket, bytes, sent: 0 })
    }

    /// Returns true once all bytes are out.
    fn flush(&mut self) -> io::Result<bool> {
        while self.sent < self.bytes.len() {
            let Some(count) = self.socket.write(&self.bytes[self.sent..])? else {
                return Ok(false);
            };
            self.sent += count;
        }
        self.bytes = Vec::new();
        self.sent = 0;
        self.socket.finish_write()
    }
}

/// One HTTP connection.
#[derive(Debug)]
pub(super) struct Exchange {
    browser: Outbox,
    /// The request so far; `None` once it has been answered.
    request: Option<Vec<u8>>,
    /// The connection whose replies are relayed.
    server: Option<Outbox>,
    relayed: usize,
    deadline_ms: SteadyTime,
    buffers: Held<holder::Server>,
}

impl Exchange {
    pub(super) fn new(socket: Socket, registry: &Registry, now_ms: SteadyTime) -> io::Result<Self> {
        Ok(Self {
            browser: Outbox::new(socket, Vec::new(), registry)?,
            request: Some(Vec::new()),
            server: None,
            relayed: 0,
            deadline_ms: now_ms + REQUEST_MS,
            buffers: Held::default(),
        })
    }

    /// Whether the request is still incomplete.
    pub(super) fn is_reading(&self) -> bool {
        self.request.is_some()
    }

    /// Makes one step of bounded work. After an error the connection is unusable.
    pub(super) fn advance<S: Site>(
        &mut self,
        site: &mut S,
        registry: &Registry,
        now_ms: SteadyTime,
    ) -> io::Result<Progress> {
        if now_ms >= self.deadline_ms {
            return Ok(Progress::Done);
        }
        let mut chunk = [0; CHUNK];
        let progress = if self.is_reading() {
            self.read(&mut chunk, site, registry, now_ms)
        } else {
            self.write(&mut chunk)
        };
        let buffers = [
            self.request.as_ref(),
            Some(&self.browser.bytes),
            self.server.as_ref().map(|it| &it.bytes),
        ];
        self.buffers.set(buffers.into_iter().flatten().map(Vec::capacity).sum());
        progress
    }

    fn read<S: Site>(
        &mut self,
        chunk: &mut [u8],
        site: &mut S,
        registry: &Registry,
        now_ms: SteadyTime,
    ) -> io::Result<Progress> {
        let socket = &mut self.browser.socket;
        let input = self.request.get_or_insert_default();
        let received = if socket.handshake()? { socket.read(chunk)? } else { None };
        match received {
            Some(0) => return Ok(Progress::Done),
            Some(count) => input.extend_from_slice(&chunk[..count]),
            None if socket.may_hold_more(0, 1) => return Ok(Progress::More),
            None => return Ok(Progress::Waiting),
        }

        let answer = match http::parse(input, S::BODY_MAX) {
            Parsed::Incomplete => return Ok(Progress::More),
            Parsed::Invalid(response) => Answer::Whole(response),
            Parsed::Complete(request) => {
                let addresses = socket.addresses("");
                let is_local = socket.is_local();
                site.answer(&request, &Peer { addresses, is_local, has_tls: socket.is_tls() })
            }
        };

        self.browser.bytes = match answer {
            Answer::Whole(response) => response.encode(),
            Answer::Relay(stream, commands) => {
                stream.set_nonblocking(true)?;
                let socket = Socket::Unix(ochre_os::net::Socket::from(stream).into());
                self.server = Some(Outbox::new(socket, commands, registry)?);
                Response::open_ended_head()
            }
        };

        self.request = None;
        self.deadline_ms = now_ms + RESPONSE_MS;
        Ok(Progress::More)
    }

    fn write(&mut self, chunk: &mut [u8]) -> io::Result<Progress> {
        if !self.browser.flush()? {
            return Ok(Progress::Waiting);
        }
        let Some(server) = &mut self.server else {
            self.browser.socket.close_notify();
            return Ok(Progress::Done);
        };

        // A browser that has gone must not leave a blocked client or a subscriber behind.
        if self.browser.socket.hang_up_probe().has_hung_up() {
            return Ok(Progress::Done);
        }

        // A server that refuses the connection stops reading, but has written the reason.
        if server.flush().is_err() {
            server.bytes = Vec::new();
            server.sent = 0;
        }

        match server.socket.read(chunk) {
            Ok(None) => return Ok(Progress::Waiting),
            Ok(Some(count @ 1..)) if self.relayed < RELAY_MAX => {
                self.relayed += count;
                self.browser.bytes.extend_from_slice(&chunk[..count]);
            }
            _ => self.server = None,
        }
        Ok(Progress::More)
    }
}
