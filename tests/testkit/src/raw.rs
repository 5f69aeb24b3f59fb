//! A blocking test client that preserves the exact RESP type of each reply.
//!
//! Each read has a deadline ([`Client::timeout`]); a reply that does not come in time is an error,
//! so that no test hangs. RESP3 pushes are ordinary values: the reader sees the stream as it is.
//!
//! The functions named `try_*` return errors; the others panic with the command that failed.

use crate::time::{Instant, sleep};
use crate::transcript::Transcript;
use crate::{Value, access, line};
use ochre_net::client::Stream;
use ochre_os::net::Socket;
use ochre_resp::push_command;
use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The default reply timeout. Long, because a loaded two-core machine stalls a process for seconds;
/// a passing test never waits for it.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// A blocking connection to a test server.
#[derive(Debug)]
pub struct Client {
    inner: ochre_net::client::Client,
    /// The transcript that gets the requests and the replies, or that the replies come from.
    pub(crate) transcript: Option<Arc<Mutex<Transcript>>>,
    timeout: Duration,
    /// The reply to AUTH is still unread. It is read lazily, because the server may be stalled.
    logs_in: bool,
}

impl Client {
    /// Connects to a port of 127.0.0.1, and logs in at a server that this crate has started with a password.
    pub fn try_connect(port: u16) -> io::Result<Client> {
        crate::simulation::check_thread();
        let access = access::find(port);
        let mut client = match access.socket {
            Some(path) => Client::over(Stream::Unix(UnixStream::connect(path)?.into())),
            None => {
                let stream = Socket::connect(([127, 0, 0, 1], port).into(), None, TIMEOUT)?;
                stream.set_nodelay(true)?;
                stream.set_write_timeout(Some(TIMEOUT))?;
                Client::over(Stream::Tcp(stream))
            }
        };
        if let Some((user, password)) = access.login {
            client.try_send(&["AUTH", user, password])?;
            client.logs_in = true;
        }
        Ok(client)
    }

    /// Connects to a port of 127.0.0.1.
    pub fn connect(port: u16) -> Client {
        match Client::try_connect(port) {
            Ok(client) => client,
            Err(error) => panic!("cannot connect to port {port}: {error}"),
        }
    }

    /// Connects to a unix socket.
    pub fn connect_unix(path: &Path) -> Client {
        match UnixStream::connect(path) {
            Ok(stream) => Client::over(Stream::Unix(stream.into())),
            Err(error) => panic!("cannot connect to {}: {error}", path.display()),
        }
    }

    fn over(stream: Stream) -> Client {
        let inner = ochre_net::client::Client::new(stream);
        Client { inner, transcript: None, timeout: TIMEOUT, logs_in: false }
    }

    /// A client of a reference server, or of its transcript alone if there is no `port`.
    pub(crate) fn of_reference(
        port: Option<u16>,
        transcript: Option<Arc<Mutex<Transcript>>>,
    ) -> Client {
        let unconnected =
            || Client::over(Stream::Unix(UnixStream::pair().expect("sockets").0.into()));
        Client { transcript, ..port.map_or_else(unconnected, Client::connect) }
    }

    fn transcript(&self) -> Option<MutexGuard<'_, Transcript>> {
        Some(self.transcript.as_ref()?.lock().expect("no other client has panicked"))
    }

    /// Sets the reply timeout.
    pub fn timeout(&mut self, timeout: Duration) -> &mut Client {
        self.timeout = timeout;
        self
    }

    /// Sends a command and returns its reply.
    pub fn cmd<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Value {
        match self.try_cmd(args) {
            Ok(value) => value,
            Err(error) => panic!("no reply to {}: {error}", line::quoted(args)),
        }
    }

    /// Sends a command and returns its reply.
    pub fn try_cmd<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<Value> {
        self.try_send(args)?;
        self.try_reply()
    }

    /// Sends the words of a line (see [`line::words`]) and returns the reply.
    pub fn line(&mut self, text: &str) -> Value {
        self.cmd(&line::words(text))
    }

    /// Sends the words of a line and returns the reply as text (see [`line::show`]).
    pub fn shown(&mut self, text: &str) -> String {
        line::show(&self.line(text))
    }

    /// Sends a command that must answer with an integer.
    pub fn integer(&mut self, text: &str) -> i64 {
        let value = self.line(text);
        match value.integer() {
            Some(n) => n,
            None => panic!("{text}: expected an integer, got {}", line::show(&value)),
        }
    }

    /// Runs a command line whose reply must be OK.
    #[track_caller]
    pub fn ok(&mut self, text: &str) {
        assert_eq!(self.shown(text), "OK", "{text}");
    }

    /// One field of INFO, as text; `None` if the server does not show it.
    pub fn find_info(&mut self, section: &str, field: &str) -> Option<String> {
        let value = self.cmd(&["INFO", section]);
        let text = String::from_utf8_lossy(value.bytes().unwrap_or_default()).into_owned();
        let found = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        found.map(|found| found.trim_end().to_owned())
    }

    /// One field of INFO, as text.
    pub fn info(&mut self, section: &str, field: &str) -> String {
        self.find_info(section, field)
            .unwrap_or_else(|| panic!("INFO {section} has no field {field}"))
    }

    /// A counter of INFO's section `stats`.
    pub fn stat(&mut self, field: &str) -> i64 {
        self.info("stats", field).parse().expect("a counter is a number")
    }

    /// The server's replication offset.
    pub fn repl_offset(&mut self) -> usize {
        self.info("replication", "master_repl_offset").parse().expect("an offset is a number")
    }

    /// The digest of all keys.
    pub fn digest(&mut self) -> Value {
        self.cmd(&["DEBUG", "DIGEST"])
    }

    /// Makes the server a replica of the one at this local port. The link is not up yet.
    #[track_caller]
    pub fn follow(&mut self, port: u16) {
        let reply = self.cmd(&["REPLICAOF", "127.0.0.1", &port.to_string()]);
        assert!(matches!(reply, Value::Status(_)), "{reply:?}");
    }

    /// Whether the server is a replica whose link to its primary is up.
    pub fn is_linked(&mut self) -> bool {
        self.info("replication", "master_link_status") == "up"
    }

    /// Waits until [`Client::is_linked`].
    pub fn await_link(&mut self) {
        wait_until("the link is up", || self.is_linked());
    }

    /// Sends a command without waiting.
    pub fn send<A: AsRef<[u8]>>(&mut self, args: &[A]) {
        if let Err(error) = self.try_send(args) {
            panic!("cannot send {}: {error}", line::quoted(args));
        }
    }

    /// Sends a command without waiting.
    pub fn try_send<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<()> {
        let mut out = Vec::new();
        push_command(&mut out, args);
        self.try_send_raw(&out)
    }

    /// Sends raw bytes.
    pub fn try_send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some(mut transcript) = self.transcript() {
            transcript.note_request(bytes);
            if transcript.age_ms().is_some() {
                return Ok(());
            }
        }
        self.inner.send(bytes)
    }

    /// Sends raw bytes. Panics on failure.
    pub fn send_raw(&mut self, bytes: &[u8]) {
        if let Err(error) = self.try_send_raw(bytes) {
            panic!("cannot send {} bytes: {error}", bytes.len());
        }
    }

    /// Reads the next reply. Panics on failure.
    pub fn reply(&mut self) -> Value {
        match self.try_reply() {
            Ok(value) => value,
            Err(error) => panic!("no reply: {error}"),
        }
    }

    /// Reads the next reply.
    pub fn try_reply(&mut self) -> io::Result<Value> {
        match self.reply_within(self.timeout)? {
            Some(value) => Ok(value),
            None => Err(ErrorKind::TimedOut.into()),
        }
    }

    /// Reads the next reply, or returns `None` after `wait`.
    pub fn reply_within(&mut self, wait: Duration) -> io::Result<Option<Value>> {
        if let Some(mut played) = self.transcript().filter(|it| it.age_ms().is_some()) {
            return Ok(Some(played.play()));
        }
        let deadline = Instant::now() + wait;
        match self.pass_login(deadline)? {
            Filled::Some => {}
            Filled::TimedOut => return Ok(None),
            Filled::Closed => return Err(ErrorKind::UnexpectedEof.into()),
        }
        loop {
            if let Some(value) = self.inner.received_reply()? {
                if let Some(mut transcript) = self.transcript() {
                    transcript.note_reply(&value);
                }
                return Ok(Some(value));
            }
            match self.fill(deadline)? {
                Filled::Some => {}
                Filled::TimedOut => return Ok(None),
                Filled::Closed => return Err(ErrorKind::UnexpectedEof.into()),
            }
        }
    }

    /// Reads until the server closes the connection.
    pub fn until_closed(&mut self) -> Vec<u8> {
        if let Some(mut played) = self.transcript().filter(|it| it.age_ms().is_some()) {
            return played.play().bytes().unwrap_or_default().to_vec();
        }

        let bytes = self.receive_until_closed();
        if let Some(mut transcript) = self.transcript() {
            transcript.note_reply(&Value::Bulk(bytes.clone()));
        }
        bytes
    }

    fn receive_until_closed(&mut self) -> Vec<u8> {
        let deadline = Instant::now() + self.timeout;
        loop {
            match self.more(deadline) {
                Ok(Filled::Some) => {}
                Ok(Filled::TimedOut) => panic!(
                    "the server did not close the connection; it sent {:?}",
                    self.inner.received().escape_ascii().to_string()
                ),
                Ok(Filled::Closed) | Err(_) => return self.take(self.inner.received().len()),
            }
        }
    }

    /// Reads exactly `count` raw bytes.
    pub fn raw(&mut self, count: usize) -> Vec<u8> {
        let deadline = Instant::now() + self.timeout;
        while self.logs_in || self.inner.received().len() < count {
            match self.more(deadline) {
                Ok(Filled::Some) => {}
                other => panic!(
                    "wanted {count} bytes, got {:?} and {other:?}",
                    self.inner.received().escape_ascii().to_string()
                ),
            }
        }
        self.take(count)
    }

    fn take(&mut self, count: usize) -> Vec<u8> {
        let bytes = self.inner.received()[..count].to_vec();
        self.inner.consume(count);
        bytes
    }

    /// Discards all received bytes without blocking. Returns false if the server closed the
    /// connection.
    pub fn discard_arrived(&mut self) -> bool {
        if !matches!(self.pass_login(Instant::now() + self.timeout), Ok(Filled::Some)) {
            return false;
        }
        loop {
            self.inner.consume(self.inner.received().len());
            match self.inner.receive(Duration::ZERO) {
                Ok(true) => {}
                other => return other.is_ok(),
            }
        }
    }

    /// Shuts down the write half of the socket. Replies can still be read.
    pub fn finish_sending(&mut self) {
        // Shutdown fails harmlessly if the server has already closed the socket.
        let _ = self.inner.stream().socket().shutdown(Shutdown::Write);
    }

    /// Reads more bytes, first consuming any pending AUTH reply.
    fn more(&mut self, deadline: Instant) -> io::Result<Filled> {
        if self.logs_in { self.pass_login(deadline) } else { self.fill(deadline) }
    }

    /// Discards the reply to AUTH. A `maxclients` error in its place is kept.
    fn pass_login(&mut self, deadline: Instant) -> io::Result<Filled> {
        while self.logs_in {
            let answer = self.inner.received();
            let end = answer.windows(2).position(|end| end == b"\r\n");
            let Some(end) = end else {
                match self.fill(deadline)? {
                    Filled::Some => continue,
                    other => return Ok(other),
                }
            };
            if answer.starts_with(b"+OK") || answer.starts_with(b"-WRONGPASS") {
                self.inner.consume(end + 2);
            }
            self.logs_in = false;
        }
        Ok(Filled::Some)
    }

    fn fill(&mut self, deadline: Instant) -> io::Result<Filled> {
        let left = deadline - Instant::now();
        if left.is_zero() {
            return Ok(Filled::TimedOut);
        }
        match self.inner.receive(left).map_err(|error| (error.kind(), error)) {
            // After a silence or a signal, the next call checks the deadline.
            Ok(_) => Ok(Filled::Some),
            Err((
                ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe,
                _,
            )) => Ok(Filled::Closed),
            Err((_, error)) => Err(error),
        }
    }
}

#[derive(Debug)]
enum Filled {
    Some,
    TimedOut,
    Closed,
}

impl crate::generator::Connection for Client {
    fn pipeline(&mut self, commands: &[crate::generator::Command]) -> Vec<Value> {
        let mut replies = Vec::new();
        // A server may stop reading while its replies are not read.
        for batch in commands.chunks(200) {
            let mut bytes = Vec::new();
            for command in batch {
                crate::push_command(&mut bytes, command);
            }

            self.send_raw(&bytes);
            replies.extend(batch.iter().map(|_| self.reply()));
        }
        replies
    }
}

/// Polls `done` until it returns a value. Panics after [`TIMEOUT`].
pub fn wait_for<T>(what: &str, mut done: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = done() {
            return value;
        }
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        sleep(Duration::from_millis(2));
    }
}

/// Polls until `holds` returns true. Panics like [`wait_for`].
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, || if holds() { Some(()) } else { None });
}
