//! A closed loop on one thread: a connection sends its next pipeline when it has all replies.

use std::io::{ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use ochre_resp::parse::ReplyParser;

use super::protocol::{Outcome, Protocol};
use crate::load::polled;

const CONNECTIONS: usize = 32;

/// A silence that fails the run. A server may stall its writers for long while it compacts files.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The replies of one run.
#[derive(Default)]
pub(super) struct Tally {
    /// For each reply, the time since its pipeline was sent.
    pub(super) latencies_ms: Vec<f64>,
    pub(super) misses: u64,
    pub(super) seconds: f64,
}

/// Sends requests and awaits their replies. `push` appends a request, or returns false at the end.
pub(super) fn drive(
    port: u16,
    protocol: Protocol,
    pipeline: usize,
    mut push: impl FnMut(&mut Vec<u8>) -> bool,
) -> Result<Tally> {
    let mut poll = Poll::new()?;
    let mut events = Events::with_capacity(CONNECTIONS);
    let pool = (0..CONNECTIONS).map(|index| Connection::open(port, &poll, index));
    let mut pool = pool.collect::<Result<Vec<_>>>()?;

    let mut tally = Tally::default();
    let mut buffer = vec![0; 128 << 10];
    let mut ready = Vec::from_iter(0..CONNECTIONS);
    let began = Instant::now();
    loop {
        for index in ready.drain(..) {
            let connection = &mut pool[index];
            connection.receive(&mut buffer)?;
            connection.count_replies(protocol, &mut tally)?;
            if connection.awaited == 0 {
                connection.awaited =
                    (0..pipeline).take_while(|_| push(&mut connection.output)).count();
                connection.sent_at = Instant::now();
            }
            connection.send()?;
        }
        if pool.iter().all(|connection| connection.awaited == 0) {
            return Ok(Tally { seconds: began.elapsed().as_secs_f64(), ..tally });
        }

        poll.poll(&mut events, Some(SILENCE_MAX))?;
        ensure!(!events.is_empty(), "no reply in {SILENCE_MAX:?}");
        ready.extend(events.iter().map(|event| event.token().0));
    }
}

struct Connection {
    stream: TcpStream,
    parser: ReplyParser,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Replies that the current pipeline still lacks.
    awaited: usize,
    sent_at: Instant,
}

impl Connection {
    fn open(port: u16, poll: &Poll, index: usize) -> Result<Self> {
        let stream = std::net::TcpStream::connect(("127.0.0.1", port))?;
        Ok(Self {
            stream: polled(stream, poll, Token(index), Interest::READABLE | Interest::WRITABLE)?,
            parser: ReplyParser::default(),
            input: Vec::new(),
            output: Vec::new(),
            awaited: 0,
            sent_at: Instant::now(),
        })
    }

    /// Writes as much of the output as the socket takes.
    fn send(&mut self) -> Result<()> {
        while !self.output.is_empty() {
            match self.stream.write(&self.output) {
                Ok(count) => drop(self.output.drain(..count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Reads all bytes that have arrived.
    fn receive(&mut self, buffer: &mut [u8]) -> Result<()> {
        loop {
            match self.stream.read(buffer) {
                Ok(0) => bail!("the server has closed a connection"),
                Ok(count) => self.input.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Moves the complete replies from the input into the tally.
    fn count_replies(&mut self, protocol: Protocol, tally: &mut Tally) -> Result<()> {
        let latency_ms = 1e3 * self.sent_at.elapsed().as_secs_f64();
        let mut taken = 0;
        while self.awaited > 0 {
            let (count, outcome) = protocol.parse(&mut self.parser, &self.input[taken..])?;
            taken += count;
            let Some(outcome) = outcome else { break };
            self.awaited -= 1;
            tally.latencies_ms.push(latency_ms);
            tally.misses += u64::from(outcome == Outcome::Miss);
        }
        self.input.drain(..taken);
        Ok(())
    }
}
