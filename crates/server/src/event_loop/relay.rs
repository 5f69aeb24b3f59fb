//! One client's bytes on their way through a replica, to the primary and back.
//!
//! ```text
//! connect, and handshake ──> AUTH and RELAY ── both +OK ──> open ── an end is lost ──> draining
//! ```
//!
//! The relay parses nothing of the client's, and repeats nothing. So transactions, blocking commands,
//! subscriptions and RESP3 need no code here.
//!
//! **Invariants**
//! - No byte of the client is read before the primary has accepted the introduction. So a failed
//!   attempt can be repeated, and never leaves the client with the rights of the replication user.
//! - Each direction holds at most [`CHUNK`] bytes. While it holds any, its sender is not read.
//! - The end of the client's input is passed on, and the replies are delivered up to the primary's end.
//!
//! **Draining** stops the client's input instead. The primary then answers the commands that it has got,
//! and closes. If it is dead, the relay ends after [`DRAIN_MS`].

use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ochre_base::clock::{Millis, SteadyTime};
use ochre_config::Settings;
use ochre_engine::engine::Engine;
use ochre_engine::state::primary_port::Upstream;
use ochre_net::socket::Socket;
use ochre_net::tls::TlsStream;
use ochre_resp::push_command;

use crate::link::node::login_command;
use crate::sockets::tls::Tls;

/// Maximum bytes of one read.
const CHUNK: usize = 16 << 10;
/// Maximum reads in each direction and turn, so that a fast sender does not starve the others.
const READS_MAX: usize = 16;
/// The time for which a draining relay waits for the primary's next byte.
pub(super) const DRAIN_MS: Millis = 2000;
/// The least time that an introduction gets. It takes several round trips, and `sync-timeout` may be short.
const INTRODUCTION_MS: Millis = 2000;

/// The connection to the primary for one client, and the bytes in between.
#[derive(Debug)]
pub(crate) struct Relay {
    pub(super) upstream: Arc<Upstream>,
    pub(super) primary: Socket,
    stage: Stage,
    pub(super) requests: Pipe,
    pub(super) replies: Pipe,
    /// The primary has been sent the end of the client's input.
    has_passed_end: bool,
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    /// So many of the relay's own commands are unanswered. The client's wait ends at `until_ms`.
    Introducing {
        awaited: usize,
        began_ms: SteadyTime,
        until_ms: SteadyTime,
    },
    Open,
    /// The client's input is discarded. The primary was last heard at `heard_ms`.
    Draining {
        heard_ms: SteadyTime,
    },
}

/// The reason why a client could not be introduced. None of its bytes has been read.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("{}", crate::process::reason(.0))]
    Io(#[from] io::Error),
    /// The primary's error reply, with its line end.
    #[error("{}", .0.trim_ascii().escape_ascii())]
    Refused(Vec<u8>),
}

/// The result of one turn.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Turn {
    /// Bytes from the client.
    pub(super) request_bytes: usize,
    /// Bytes from the primary.
    pub(super) reply_bytes: usize,
    /// The client has got all that it will get.
    pub(super) is_over: bool,
}

impl Relay {
    /// Begins to connect to the primary for `client`, which waits until `until_ms` at most.
    pub(super) fn begin(
        engine: &Engine,
        settings: &Settings,
        tls: &Tls,
        upstream: Arc<Upstream>,
        client: &Socket,
        until_ms: SteadyTime,
    ) -> io::Result<Box<Self>> {
        if client.is_tls() && !upstream.uses_tls {
            return Err(io::Error::other("a TLS client is not passed on in clear text"));
        }

        let source = settings.bind_source.as_deref();
        let tcp = Arc::new(ochre_os::net::Socket::begin_connect(upstream.address, source)?);
        let primary = if upstream.uses_tls {
            Socket::Tls(Box::new(TlsStream::connect(tcp, &tls.connector(&upstream.host)?)?))
        } else {
            Socket::Tcp(tcp)
        };
        primary.prepare(settings.tcp_keepalive_s)?;

        let login = login_command(settings);
        let awaited = 1 + usize::from(login.is_some());
        let stage = Stage::Introducing { awaited, began_ms: engine.host.now().steady_ms, until_ms };
        let mut requests = Pipe { pending: login.unwrap_or_default(), ..Pipe::default() };
        push_introduction(&mut requests.pending, &engine.primary_port.run_id, client)?;

        let replies = Pipe::default();
        Ok(Box::new(Self { upstream, primary, stage, requests, replies, has_passed_end: false }))
    }

    /// The end of the client's wait, while the primary has not accepted it.
    pub(super) fn waits_until(&self) -> Option<SteadyTime> {
        if let Stage::Introducing { until_ms, .. } = self.stage { Some(until_ms) } else { None }
    }

    /// Whether the introduction has taken too long.
    pub(super) fn has_timed_out(&self, now_ms: SteadyTime) -> bool {
        let Stage::Introducing { began_ms, until_ms, .. } = self.stage else { return false };
        now_ms >= until_ms.max(began_ms + INTRODUCTION_MS)
    }

    /// Moves the bytes that the sockets are ready for.
    pub(super) fn turn(
        &mut self,
        client: &mut Socket,
        scratch: &mut [u8],
        now_ms: SteadyTime,
    ) -> Result<Turn, Failure> {
        let scratch = &mut scratch[..CHUNK];
        if self.waits_until().is_some() && !self.introduce(scratch)? {
            return Ok(Turn::default());
        }

        // The primary has closed, so further requests would only reset the connection.
        if self.replies.has_hung_up {
            self.drain(now_ms);
        }

        let request_bytes = self.requests.pump(client, &mut self.primary, scratch);
        if !self.has_passed_end && (self.requests.is_done() || self.requests.discards) {
            self.has_passed_end = true;
            // If that fails, the connection is broken, and the next read says so.
            drop(self.primary.raw().shutdown(Shutdown::Write));
        }

        let reply_bytes = self.replies.pump(&mut self.primary, client, scratch);
        if let (Stage::Draining { heard_ms }, 1..) = (&mut self.stage, reply_bytes) {
            *heard_ms = now_ms;
        }

        let is_over = self.replies.is_done() || self.is_abandoned(client);
        Ok(Turn { request_bytes, reply_bytes, is_over })
    }

    /// Whether the client has reset its connection, and no more of its input can be passed on now.
    fn is_abandoned(&self, client: &Socket) -> bool {
        let requests = &self.requests;
        requests.has_hung_up && !requests.can_move() && client.raw().peer_addr().is_err()
    }

    /// Advances the connect, the handshake and the introduction. Returns true once the relay is open.
    fn introduce(&mut self, scratch: &mut [u8]) -> Result<bool, Failure> {
        if !self.primary.finish_connect()? {
            return Ok(false);
        }
        self.requests.flush(&mut self.primary);

        let input = &mut self.replies.pending;
        while let Stage::Introducing { awaited: awaited @ 1.., .. } = &mut self.stage {
            if let Some(end) = input.iter().position(|byte| *byte == b'\n') {
                let line = Vec::from_iter(input.drain(..=end));
                if line != b"+OK\r\n" {
                    return Err(Failure::Refused(line));
                }
                *awaited -= 1;
                continue;
            }

            match self.primary.read(scratch)? {
                Some(bytes @ 1..) if input.len() < CHUNK => input.extend(&scratch[..bytes]),
                Some(_) => return Err(io::Error::from(ErrorKind::UnexpectedEof).into()),
                None if self.primary.may_hold_more(0, 1) => {}
                None => return Ok(false),
            }
        }

        // Further bytes are for the client, such as the refusal of protected mode.
        self.stage = Stage::Open;
        self.requests.may_read = true;
        self.replies.may_read = true;
        Ok(true)
    }

    /// Passes no further request on, but still delivers the replies. The relay must be open.
    pub(super) fn drain(&mut self, now_ms: SteadyTime) {
        if matches!(self.stage, Stage::Open) {
            // A primary that has been silent for long gets no more time.
            let heard_ms = self.upstream.heard_at.load(Relaxed).min(now_ms);
            self.stage = Stage::Draining { heard_ms };
            // A client that sends a whole pipeline before it reads would otherwise never read.
            self.requests.discards = true;
        }
    }

    pub(super) fn is_draining(&self) -> bool {
        matches!(self.stage, Stage::Draining { .. })
    }

    /// Whether a draining relay has waited for the primary in vain. A slow client gets all the time that it
    /// would get without a relay.
    pub(super) fn has_drained_in_vain(&self, now_ms: SteadyTime) -> bool {
        !self.replies.is_stuck
            && matches!(self.stage, Stage::Draining { heard_ms } if now_ms - heard_ms > DRAIN_MS)
    }

    /// Whether a socket may have more bytes that no event will announce.
    pub(super) fn needs_turn(&self) -> bool {
        self.waits_until().is_none() && (self.requests.can_move() || self.replies.can_move())
    }

    /// Heap bytes of the relay.
    pub(super) fn memory_bytes(&self) -> usize {
        let buffers = self.requests.pending.capacity() + self.replies.pending.capacity();
        size_of::<Self>() + self.primary.memory_bytes() + buffers
    }
}

impl Drop for Relay {
    /// Resets a connection that the primary has not ended. The primary reads nothing from a blocked client,
    /// so an orderly end could wait behind its pipeline, and its BLPOP would still take an item.
    fn drop(&mut self) {
        if !self.replies.has_ended {
            // If that fails, the connection is broken anyway.
            drop(self.primary.raw().reset_on_close());
        }
    }
}

/// Appends the RELAY command that describes a client.
fn push_introduction(out: &mut Vec<u8>, run_id: &str, client: &Socket) -> io::Result<()> {
    let addr = client.raw().peer_addr()?.to_string();
    let laddr = client.raw().local_addr()?.to_string();

    let mut words = Vec::from(["RELAY", run_id, "CLIENT", &addr, &laddr].map(str::as_bytes));
    if client.is_tls() {
        words.extend([b"TLS", client.certificate().unwrap_or_default()]);
    }
    push_command(out, &words);
    Ok(())
}

/// One direction of a relay, from a sender's socket to a receiver's.
#[derive(Debug, Default)]
pub(super) struct Pipe {
    /// Bytes that the receiver's socket has not taken yet.
    pending: Vec<u8>,
    /// The sender's socket may have bytes.
    may_read: bool,
    /// The sender has closed. No further event comes, so its socket is read to the end.
    has_hung_up: bool,
    /// The sender's socket has been read to the end, or has failed.
    has_ended: bool,
    /// The receiver's socket is full, so a writable event will come.
    pub(super) is_stuck: bool,
    /// The receiver gets nothing more, because its socket has failed or the relay drains.
    discards: bool,
}

impl Pipe {
    /// Records an event of the sender's socket.
    pub(super) fn note_readable(&mut self, has_hung_up: bool) {
        self.may_read = true;
        self.has_hung_up |= has_hung_up;
    }

    fn can_move(&self) -> bool {
        self.may_read && !self.has_ended && !self.is_stuck
    }

    fn is_done(&self) -> bool {
        self.has_ended && !self.is_stuck
    }

    /// Moves bytes until one socket would block. Returns the number that it has read.
    fn pump(&mut self, from: &mut Socket, to: &mut Socket, scratch: &mut [u8]) -> usize {
        self.flush(to);

        let mut total = 0;
        for _ in 0..READS_MAX {
            if !self.can_move() {
                break;
            }
            match from.read(scratch) {
                Ok(None) => self.may_read = from.may_hold_more(0, 1),
                Ok(Some(0)) | Err(_) => self.has_ended = true,
                Ok(Some(bytes)) => {
                    self.may_read = self.has_hung_up || from.may_hold_more(bytes, scratch.len());
                    self.pending = self.write(to, &scratch[..bytes]).to_vec();
                    total += bytes;
                }
            }
        }
        total
    }

    fn flush(&mut self, to: &mut Socket) {
        let pending = std::mem::take(&mut self.pending);
        let left = self.write(to, &pending).len();
        if left > 0 {
            self.pending = pending;
            self.pending.drain(..self.pending.len() - left);
        }
    }

    /// Writes until the socket is full. Returns the bytes that are left.
    fn write<'b>(&mut self, to: &mut Socket, mut bytes: &'b [u8]) -> &'b [u8] {
        let mut write_all = || {
            while !bytes.is_empty() {
                let Some(count) = to.write(bytes)? else { return Ok(false) };
                bytes = &bytes[count..];
            }
            to.finish_write()
        };

        let is_sent = if self.discards { None } else { write_all().ok() };
        self.discards = is_sent.is_none();
        self.is_stuck = is_sent == Some(false);
        if self.discards { &[] } else { bytes }
    }
}
