//! A blocking connection to a simulated node. No partition is ever between a client and a node.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use ochre_net::client::Stream;
use ochre_os::net::Socket;
use ochre_resp::parse::Value;
use ochre_resp::push_command;

use crate::world::{NodeId, address};

/// One connection. After an error of the socket it must be dropped.
#[derive(Debug)]
pub(crate) struct Client {
    connection: ochre_net::client::Client,
    timeout: Duration,
}

impl Client {
    /// Connects to a node. `timeout` limits the connection attempt and each later wait.
    pub(crate) fn connect(node: NodeId, timeout: Duration) -> io::Result<Self> {
        Self::connect_to(address(node), timeout)
    }

    /// Like [`Client::connect`], for any port.
    pub(crate) fn connect_to(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let socket = Socket::connect(address, None, timeout)?;
        socket.set_write_timeout(Some(timeout))?;
        Ok(Self { connection: ochre_net::client::Client::new(Stream::Tcp(socket)), timeout })
    }

    /// Sends commands, one per line, with spaces between the arguments. `""` is an empty argument,
    /// and a tab stands for a space within one.
    pub(crate) fn send(&mut self, lines: &str) -> io::Result<()> {
        let mut bytes = Vec::new();
        for line in lines.lines() {
            let words = line.split(' ').map(|word| if word == "\"\"" { "" } else { word });
            push_command(&mut bytes, &Vec::from_iter(words.map(|word| word.replace('\t', " "))));
        }
        self.connection.send(&bytes)
    }

    /// Sends commands that are split into words already, and returns their replies.
    pub(crate) fn run(&mut self, commands: &[Vec<Vec<u8>>]) -> io::Result<Vec<Value>> {
        let mut bytes = Vec::new();
        for command in commands {
            push_command(&mut bytes, command);
        }

        self.connection.send(&bytes)?;
        commands.iter().map(|_| self.reply()).collect()
    }

    /// Whether the node has closed the connection.
    pub(crate) fn is_closed(&mut self) -> bool {
        self.connection.stream().socket().has_hung_up()
    }

    /// The next reply.
    pub(crate) fn reply(&mut self) -> io::Result<Value> {
        Ok(self.connection.reply(self.timeout)?.ok_or(io::ErrorKind::TimedOut)?)
    }

    /// Sends commands, and returns their replies.
    pub(crate) fn pipeline(&mut self, lines: &str) -> io::Result<Vec<Value>> {
        self.send(lines)?;
        lines.lines().map(|_| self.reply()).collect()
    }

    /// Sends commands, and returns the last reply as [`text`]. Fails if any reply is an error.
    pub(crate) fn call(&mut self, lines: &str) -> Result<String> {
        let replies = self.pipeline(lines)?;
        if let Some(error) = replies.iter().find(|reply| reply.error().is_some()) {
            bail!("{}", text(error));
        }
        replies.last().map(text).context("no command was given")
    }
}

/// A reply as text. The items of an array are joined by blanks.
pub(crate) fn text(reply: &Value) -> String {
    if let Some(bytes) = reply.error().or(reply.bytes()) {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    if let Some(items) = reply.items() {
        return Vec::from_iter(items.iter().map(text)).join(" ");
    }
    match reply {
        Value::Integer(number) => number.to_string(),
        _ if reply.is_null() => "nil".to_owned(),
        _ => format!("{reply:?}"),
    }
}

/// The value of a field in the text of INFO.
pub(crate) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}
