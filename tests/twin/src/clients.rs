//! Up to thousands of clients on one thread, which send the requests of a tape.
//!
//! A good client takes the next pipeline from the tape when it has all replies to its last one. A bad
//! client sends all its requests at once. When the good clients have finished, the bad ones read
//! their replies too, because only then do their errors and closed connections show.
//!
//! A closed connection is counted, and is not opened again.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use anyhow::Result;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token};
use ochre_net::client::{Stream, is_silence};
use ochre_net::tls::Connector;
use ochre_os::net::Socket;
use ochre_testkit::raw::TIMEOUT;

use super::job::{BadClients, Habit};
use super::replies::{Errors, Replies};
use super::tape::{Batch, Tape};

/// After this time the clients take no further requests, so that a slow job ends.
const SENDING_MAX: Duration = Duration::from_secs(10);

/// After this time they no longer wait for replies that are still arriving.
const WAITING_MAX: Duration = Duration::from_secs(40);

/// The number of good clients that listen to pushes.
const LISTENERS: u64 = 2;

/// A slow reader takes this many bytes, and then pauses.
const SLOW_READ_BYTES: usize = 16 << 10;
const SLOW_READ_PAUSE: Duration = Duration::from_millis(20);

const TLS_RECORD_BYTES: usize = 16 << 10;
const BOTH: Interest = Interest::READABLE.add(Interest::WRITABLE);

/// The requests of a crowd of clients.
#[derive(Clone)]
pub(super) struct Load<'a> {
    pub(super) port: u16,
    pub(super) tls: Option<&'a Connector>,
    pub(super) tape: &'a Tape,
    /// The number of the first request on the tape.
    pub(super) first: u64,
    /// The number of requests of all good clients.
    pub(super) requests: u64,
    pub(super) clients: u64,
    pub(super) pipeline: u64,
    pub(super) bad_clients: &'a [BadClients],
    /// The time over which the good clients spread their requests.
    pub(super) spread: Duration,
}

/// The counts of a crowd of clients.
#[derive(Debug, Default, Clone)]
pub(super) struct Tally {
    pub(super) replies: u64,
    pub(super) errors: Errors,
    /// The connections that the server has closed or refused.
    pub(super) closed: u64,
    /// Whether the server has left clients waiting, without moving a byte, for [`TIMEOUT`].
    pub(super) has_stalled: bool,
}

/// The kind of Ochre's error for a command that the process has no memory left for.
pub(super) const NO_MEMORY: &str = "ERR not enough memory";

impl Tally {
    /// The commands that were refused for a lack of memory.
    pub(super) fn refused(&self) -> u64 {
        ["OOM", NO_MEMORY].into_iter().filter_map(|kind| self.errors.get(kind)).sum()
    }

    pub(super) fn add(&mut self, other: Self) {
        self.replies += other.replies;
        self.closed += other.closed;
        self.has_stalled |= other.has_stalled;
        for (kind, count) in other.errors {
            *self.errors.entry(kind).or_default() += count;
        }
    }
}

impl<'a> Load<'a> {
    /// One client that sends the first requests of a tape, half a megabyte at a time.
    pub(super) fn bulk(port: u16, tape: &'a Tape, requests: u64) -> Self {
        Self {
            port,
            tls: None,
            tape,
            first: 0,
            requests,
            clients: 1,
            pipeline: ((512 << 10) / tape.request_bytes()).max(1),
            bad_clients: &[],
            spread: Duration::ZERO,
        }
    }

    /// Runs the clients to their end. Drops `at_a_third` when a third of the requests is taken.
    pub(super) fn run(&self, mut at_a_third: Option<Sender<()>>) -> Result<Tally> {
        let mut poll = Poll::new()?;
        let mut events = Events::with_capacity(8192);
        let mut crowd = Crowd::new(self);
        let mut clients = crowd.connect(poll.registry())?;
        crowd.started = Instant::now();
        let mut last_progress = crowd.started;
        let mut is_busy = true;

        while clients.iter().flatten().any(|client| crowd.waits_for(client)) {
            poll.poll(&mut events, Some(Duration::from_millis(if is_busy { 0 } else { 2 })))?;
            for event in &events {
                if let Some(client) = &mut clients[event.token().0] {
                    client.can_read |= event.is_readable() || event.is_read_closed();
                    client.can_write |= event.is_writable() || event.is_write_closed();
                }
            }

            let now = Instant::now();
            is_busy = crowd.serve(&mut clients, poll.registry(), now);
            if is_busy {
                last_progress = now;
            }
            if crowd.taken * 3 >= self.requests {
                drop(at_a_third.take());
            }

            crowd.tally.has_stalled = now - last_progress > TIMEOUT;
            if crowd.tally.has_stalled || now - crowd.started > WAITING_MAX {
                break;
            }
        }
        Ok(crowd.tally)
    }
}

/// The state that the clients of a load share.
struct Crowd<'a> {
    load: &'a Load<'a>,
    started: Instant,
    /// The number of the next request on the tape.
    next: u64,
    /// The requests that the good clients have taken.
    taken: u64,
    /// Whether the good clients take no further requests.
    has_taken_all: bool,
    /// Whether the good clients have finished.
    is_ending: bool,
    buffer: Vec<u8>,
    tally: Tally,
}

impl<'a> Crowd<'a> {
    fn new(load: &'a Load<'a>) -> Self {
        Self {
            load,
            started: Instant::now(),
            next: load.first,
            taken: 0,
            has_taken_all: false,
            is_ending: false,
            buffer: vec![0; 1 << 20],
            tally: Tally::default(),
        }
    }

    /// Opens all connections. A client's token is its index.
    fn connect(&mut self, registry: &Registry) -> Result<Vec<Option<Client<'a>>>> {
        let good = (0..self.load.clients).map(|_| None);
        let bad =
            self.load.bad_clients.iter().flat_map(|bad| (0..bad.count).map(move |_| Some(bad)));
        let mut clients = Vec::new();

        for bad in good.chain(bad) {
            let token = Token(clients.len());
            let Ok(stream) = open(self.load) else {
                self.tally.closed += 1;
                break;
            };
            registry.register(&mut SourceFd(&stream.as_fd().as_raw_fd()), token, BOTH)?;

            let mut client = Client::new(stream, token, bad);
            if bad.is_none() && (token.0 as u64) < LISTENERS {
                client.begin(self.load.tape.listen());
            }
            clients.push(Some(client));
        }
        Ok(clients)
    }

    fn waits_for(&self, client: &Client<'_>) -> bool {
        !client.is_idle() || client.untaken > 0 || (client.habit.is_none() && !self.has_taken_all)
    }

    /// Gives each client one turn. Returns whether any byte has moved.
    fn serve(
        &mut self,
        clients: &mut [Option<Client<'a>>],
        registry: &Registry,
        now: Instant,
    ) -> bool {
        let elapsed = now - self.started;
        let due = if elapsed >= self.load.spread {
            self.load.requests
        } else {
            (elapsed.div_duration_f64(self.load.spread) * self.load.requests as f64) as u64
        };
        self.has_taken_all = self.taken >= self.load.requests || elapsed > SENDING_MAX;

        let mut has_moved = false;
        let mut is_ending = true;
        for place in clients {
            let Some(client) = place else { continue };
            match self.turn(client, registry, now, due) {
                Ok(moved) => has_moved |= moved,
                Err(_) => {
                    self.tally.closed += 1;
                    *place = None;
                    continue;
                }
            }

            is_ending &= client.habit.is_some() || !self.waits_for(client);
            let has_sent_all = client.untaken == 0 && client.has_sent_all();
            if client.habit == Some(Habit::HangsUp) && has_sent_all {
                *place = None;
            }
        }
        self.is_ending = is_ending;
        has_moved
    }

    fn turn(
        &mut self,
        client: &mut Client<'a>,
        registry: &Registry,
        now: Instant,
        due: u64,
    ) -> io::Result<bool> {
        let has_read = client.can_read && self.read(client, now)?;

        if client.habit.is_none() && client.is_idle() && !self.has_taken_all && self.taken < due {
            let batch = self.take(self.load.pipeline.min(self.load.requests - self.taken));
            self.taken += batch.requests;
            client.begin(batch);
        } else if client.untaken > 0 && client.has_sent_all() {
            let mut batch = self.take(client.untaken);
            client.untaken -= batch.requests;
            if client.habit == Some(Habit::HangsUp) && client.untaken == 0 {
                batch.bytes = &batch.bytes[..batch.bytes.len() * 7 / 8];
            }
            client.begin(batch);
        }

        let has_written = client.can_write && !client.has_sent_all() && client.write(registry)?;
        Ok(has_read || has_written)
    }

    fn take(&mut self, count: u64) -> Batch<'a> {
        let batch = self.load.tape.batch(self.next, count);
        self.next += batch.requests;
        batch
    }

    /// Reads as much as the client's habit allows. Returns whether any byte has arrived.
    fn read(&mut self, client: &mut Client<'_>, now: Instant) -> io::Result<bool> {
        let (reads, size) = match client.habit.filter(|_| !self.is_ending) {
            None => (16, self.buffer.len()),
            Some(Habit::ReadsSlowly) if now >= client.next_read => {
                client.next_read = now + SLOW_READ_PAUSE;
                (1, SLOW_READ_BYTES)
            }
            Some(_) => return Ok(false),
        };

        for read in 0..reads {
            let bytes = match client.stream.read(&mut self.buffer[..size]) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => &self.buffer[..count],
                Err(error) if is_silence(&error) => {
                    // TLS also refuses to read while it has unsent records.
                    client.can_read = !client.is_flushed;
                    return Ok(read > 0);
                }
                Err(error) => return Err(error),
            };
            let replies = client.replies.count(bytes, &mut self.tally.errors);
            client.awaited = client.awaited.saturating_sub(replies);
            self.tally.replies += replies;
        }
        Ok(true)
    }
}

/// Opens a connection that does not block.
fn open(load: &Load<'_>) -> io::Result<Stream> {
    let socket = Socket::connect(([127, 0, 0, 1], load.port).into(), None, TIMEOUT)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;

    let mut stream = Stream::new(socket, load.tls)?;
    let started = Instant::now();
    stream.drive_handshake(|| -> io::Result<()> {
        if started.elapsed() < TIMEOUT { Ok(()) } else { Err(ErrorKind::TimedOut.into()) }
    })?;
    stream.socket().set_nonblocking(true)?;
    Ok(stream)
}

/// One connection.
struct Client<'a> {
    stream: Stream,
    token: Token,
    habit: Option<Habit>,
    /// The requests that a bad client has yet to take from the tape.
    untaken: u64,
    unsent: &'a [u8],
    /// The bytes that have left `unsent`, and that TLS has yet to encrypt.
    record: Vec<u8>,
    /// Whether TLS has sent all that it was given.
    is_flushed: bool,
    /// The number of replies that have not arrived.
    awaited: u64,
    replies: Replies,
    can_read: bool,
    can_write: bool,
    next_read: Instant,
}

impl<'a> Client<'a> {
    fn new(stream: Stream, token: Token, bad: Option<&BadClients>) -> Self {
        Self {
            stream,
            token,
            habit: bad.map(|bad| bad.habit),
            untaken: bad.map_or(0, |bad| bad.requests),
            unsent: &[],
            record: Vec::new(),
            is_flushed: true,
            awaited: 0,
            replies: Replies::default(),
            can_read: false,
            can_write: false,
            next_read: Instant::now(),
        }
    }

    fn begin(&mut self, batch: Batch<'a>) {
        self.unsent = batch.bytes;
        self.awaited += batch.replies;
    }

    fn has_sent_all(&self) -> bool {
        self.unsent.is_empty() && self.is_flushed
    }

    fn is_idle(&self) -> bool {
        self.awaited == 0 && self.has_sent_all()
    }

    /// Writes once. Returns whether the socket has taken any byte.
    fn write(&mut self, registry: &Registry) -> io::Result<bool> {
        if self.stream.is_tls() {
            return self.write_record(registry);
        }
        match self.stream.write(self.unsent) {
            Ok(count) => self.unsent = &self.unsent[count..],
            Err(error) if is_silence(&error) => self.can_write = false,
            Err(error) => return Err(error),
        }
        Ok(self.can_write)
    }

    /// Writes one record, and asks the kernel anew whether the socket has room. A full socket would
    /// leave a part of a record unsent, and the client could not read until the server does.
    fn write_record(&mut self, registry: &Registry) -> io::Result<bool> {
        if self.is_flushed {
            let (record, rest) = self.unsent.split_at(self.unsent.len().min(TLS_RECORD_BYTES));
            self.record.extend_from_slice(record);
            self.unsent = rest;
        }
        self.is_flushed = self.stream.send_some(&mut self.record)?;

        self.can_write = false;
        registry.reregister(&mut SourceFd(&self.stream.as_fd().as_raw_fd()), self.token, BOTH)?;
        Ok(self.is_flushed)
    }
}
