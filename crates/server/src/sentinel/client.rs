//! A sentinel's client connection: request parsing, pending output and subscriptions.
//!
//! Limits: a client is disconnected if incomplete requests exceed `QUERY_MAX` bytes, or unsent
//! output exceeds `OUTPUT_MAX` bytes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use ochre_acl::User;
use ochre_net::socket::Socket;
use ochre_resp::{Args, Limits, Parsed, Parser, Protocol, Reply};

/// Query buffer limit. Sentinel commands are short.
const QUERY_MAX: usize = 1 << 20;
/// Output buffer limit, matching Redis' limit for subscribers.
const OUTPUT_MAX: usize = 32 << 20;
/// Maximum bytes per socket read.
const BLOCK: usize = 16 << 10;

/// A client connected to the sentinel.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) id: u64,
    pub(super) socket: Socket,
    pub(super) handshaking: bool,
    pub(super) addr: String,
    pub(super) local_addr: String,
    pub(super) user: Arc<User>,
    pub(super) authenticated: bool,
    pub(super) protocol: Protocol,
    pub(super) name: Vec<u8>,
    pub(super) lib: (Vec<u8>, Vec<u8>),
    /// Full name of the client's last command.
    pub(super) command: String,
    /// Connection time, in milliseconds since process start.
    pub(super) since_ms: i64,
    pub(super) active_ms: i64,
    pub(super) channels: BTreeSet<Vec<u8>>,
    pub(super) patterns: BTreeSet<Vec<u8>>,
    /// Close after flushing the output.
    pub(super) closing: bool,
    /// The reply mode set by CLIENT REPLY.
    pub(super) silent: Silence,
    parser: Parser,
    input: Vec<u8>,
    pub(super) output: Vec<u8>,
}

/// The CLIENT REPLY mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Silence {
    /// Send all replies.
    No,
    /// Skip the next reply.
    Next,
    /// Suppress all replies.
    Yes,
}

/// The result of parsing a client's input.
pub(super) enum Request {
    /// A complete command with its arguments.
    Command(Vec<Vec<u8>>),
    /// No complete command yet.
    Nothing,
}

impl Client {
    pub(super) fn new(id: u64, socket: Socket, user: Arc<User>, now_ms: i64) -> Self {
        let (addr, local_addr) = socket.addresses("");
        Self {
            id,
            handshaking: socket.is_tls(),
            socket,
            addr,
            local_addr,
            authenticated: user.is_open(),
            user,
            protocol: Protocol::Resp2,
            name: Vec::new(),
            lib: Default::default(),
            command: "NULL".to_owned(),
            since_ms: now_ms,
            active_ms: now_ms,
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
            closing: false,
            silent: Silence::No,
            parser: Parser::new(),
            input: Vec::new(),
            output: Vec::new(),
        }
    }

    /// Whether the client has subscriptions.
    pub(super) fn is_listening(&self) -> bool {
        !self.channels.is_empty() || !self.patterns.is_empty()
    }

    /// Reads available input. Returns false at EOF.
    pub(super) fn read(&mut self) -> io::Result<bool> {
        if self.handshaking {
            if !self.socket.handshake()? {
                return Ok(true);
            }
            self.handshaking = false;
        }
        let mut block = [0; BLOCK];
        loop {
            match self.socket.read(&mut block)? {
                None => return Ok(true),
                Some(0) => return Ok(false),
                Some(bytes) => self.input.extend_from_slice(&block[..bytes]),
            }
            if self.input.len() > QUERY_MAX {
                return Err(io::Error::other("query buffer limit exceeded"));
            }
        }
    }

    /// Parses the next command. A protocol error is reported to the client and closes it.
    pub(super) fn next_request(&mut self) -> Request {
        let limits = Limits { authenticated: self.authenticated, ..Limits::default() };
        let mut args = Args::new();
        loop {
            match self.parser.next(&mut self.input, &limits, &mut args) {
                Parsed::Complete { consumed } => {
                    let words = args.iter().map(|arg| arg.of(&self.input).to_vec()).collect();
                    self.input.drain(..consumed);
                    return Request::Command(words);
                }
                Parsed::Skipped { consumed } => drop(self.input.drain(..consumed)),
                Parsed::Incomplete { .. } => return Request::Nothing,
                Parsed::Error(error) => {
                    let mut text = b"ERR ".to_vec();
                    error.append_text(&mut text);
                    self.reply().error(text);
                    self.closing = true;
                    self.input.clear();
                    return Request::Nothing;
                }
            }
        }
    }

    /// The client's reply writer.
    pub(super) fn reply(&mut self) -> Reply<'_> {
        Reply::new(&mut self.output, self.protocol)
    }

    /// Writes pending output. Returns false if the client should be closed.
    pub(super) fn flush(&mut self) -> io::Result<bool> {
        if self.handshaking {
            return Ok(true);
        }
        if self.output.len() > OUTPUT_MAX {
            return Err(io::Error::other("output buffer limit exceeded"));
        }
        while !self.output.is_empty() {
            match self.socket.write(&self.output)? {
                Some(0) => return Err(io::ErrorKind::WriteZero.into()),
                Some(bytes) => drop(self.output.drain(..bytes)),
                None => return Ok(true),
            }
        }
        let sent = self.socket.finish_write()?;
        Ok(!(self.closing && sent))
    }

    /// The client's line in CLIENT LIST.
    pub(super) fn line(&self, now_ms: i64) -> String {
        let flags = if self.is_listening() { "P" } else { "N" };
        format!(
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={flags} db=0 sub={} psub={} ssub=0 \
             multi=-1 qbuf={} qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl={} oll=0 omem=0 \
             tot-mem={} events=r cmd={} user={} redir=-1 resp={} lib-name={} lib-ver={}\n",
            self.id,
            self.addr,
            self.local_addr,
            self.socket.fd(),
            String::from_utf8_lossy(&self.name),
            (now_ms - self.since_ms) / 1000,
            (now_ms - self.active_ms) / 1000,
            self.channels.len(),
            self.patterns.len(),
            self.input.len(),
            self.output.len(),
            self.input.capacity() + self.output.capacity(),
            self.command,
            String::from_utf8_lossy(&self.user.name),
            self.protocol.version(),
            String::from_utf8_lossy(&self.lib.0),
            String::from_utf8_lossy(&self.lib.1),
        )
    }
}
