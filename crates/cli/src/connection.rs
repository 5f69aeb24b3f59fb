//! Commands and replies on one connection, with errors that are ready to print.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use ochre_net::client::{Client, reason};
use ochre_resp::parse::Value;
use ochre_resp::push_command;

use crate::target::Target;
use crate::words::text;

/// The timeout of one read, on a connection without a time limit.
const STEP: Duration = Duration::from_secs(1);

/// A connection that has logged in.
pub struct Connection {
    /// The socket and its buffer, for modes that read or write bytes.
    pub client: Client,
    address: String,
    /// The longest silence while a reply is awaited; `None` for no limit.
    pub read_timeout: Option<Duration>,
}

/// The fields of INFO.
pub type Info = BTreeMap<String, String>;

/// A server's error reply to [`Connection::ask`].
#[derive(Debug)]
pub(crate) struct Refusal {
    address: String,
    command: String,
    reply: String,
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Error: {} refused {}: {}", self.address, self.command, self.reply)
    }
}

impl std::error::Error for Refusal {}

/// Whether an error is a server's reply that contains `words`.
pub(crate) fn is_refusal(error: &anyhow::Error, words: &str) -> bool {
    error.downcast_ref::<Refusal>().is_some_and(|refusal| refusal.reply.contains(words))
}

/// The error for a connection that has failed.
pub fn broken(error: io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => anyhow!("Error: Server closed the connection"),
        io::ErrorKind::InvalidData => anyhow!("Error: Protocol error, {error}"),
        _ => anyhow!("Error: {}", reason(&error)),
    }
}

impl Connection {
    pub(crate) fn new(client: Client, target: &Target) -> Connection {
        Connection { client, address: target.address(), read_timeout: target.read_timeout }
    }

    /// Sends a command without waiting.
    pub fn send<A: AsRef<[u8]>>(&mut self, command: &[A]) -> Result<()> {
        let mut request = Vec::new();
        push_command(&mut request, command);
        self.client.send(&request).map_err(broken)
    }

    /// Reads more bytes.
    pub fn receive(&mut self) -> Result<()> {
        let started = std::time::Instant::now();
        while !self.client.receive(self.read_timeout.unwrap_or(STEP)).map_err(broken)? {
            if let Some(limit) = self.read_timeout.filter(|limit| started.elapsed() >= *limit) {
                bail!("Error: {} did not answer within {limit:?}", self.address);
            }
        }
        Ok(())
    }

    /// Waits for the next reply. Pushes are dropped.
    pub fn reply(&mut self) -> Result<Value> {
        loop {
            match self.client.received_reply().map_err(broken)? {
                Some(Value::Push(_)) => {}
                Some(reply) => return Ok(reply),
                None => self.receive()?,
            }
        }
    }

    /// Returns a command's reply, which may be an error reply.
    pub fn call<A: AsRef<[u8]>>(&mut self, command: &[A]) -> Result<Value> {
        self.send(command)?;
        self.reply()
    }

    /// Like [`Connection::call`], but an error reply is an error that names server and command.
    pub fn ask<A: AsRef<[u8]>>(&mut self, command: &[A]) -> Result<Value> {
        let reply = self.call(command)?;
        match (reply.error(), command.first()) {
            (Some(error), Some(name)) => {
                let address = self.address.clone();
                Err(Refusal { address, command: text(name.as_ref()), reply: text(error) }.into())
            }
            _ => Ok(reply),
        }
    }

    /// Like [`Connection::ask`], for a command whose arguments are separated by spaces.
    pub fn ask_line(&mut self, line: &str) -> Result<Value> {
        self.ask(&Vec::from_iter(line.split(' ')))
    }

    /// Sends commands together, and returns their replies.
    pub fn pipeline<A: AsRef<[u8]>, C: AsRef<[A]>>(
        &mut self,
        commands: impl IntoIterator<Item = C>,
    ) -> Result<Vec<Value>> {
        let mut commands = commands.into_iter().peekable();
        let mut replies = Vec::new();
        while commands.peek().is_some() {
            // A request that fits the socket's buffer cannot block while the replies pile up.
            let mut request = Vec::new();
            let mut count = 0;
            while let Some(command) = commands.next_if(|_| request.len() < 64 << 10) {
                push_command(&mut request, command.as_ref());
                count += 1;
            }
            self.client.send(&request).map_err(broken)?;
            for _ in 0..count {
                replies.push(self.reply()?);
            }
        }
        Ok(replies)
    }

    /// The fields of a section of INFO, or of a command such as CLUSTER INFO.
    pub fn fields(&mut self, line: &str) -> Result<Info> {
        let reply = string(&self.ask_line(line)?);
        let fields = reply.lines().filter_map(|line| line.split_once(':'));
        Ok(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// The numbers of keys by database. Empty databases are left out.
    pub fn databases(&mut self) -> Result<BTreeMap<i64, u64>> {
        let database = |(name, value): (String, String)| {
            let keys = value.strip_prefix("keys=")?.split(',').next()?;
            Some((name.strip_prefix("db")?.parse().ok()?, keys.parse().ok()?))
        };
        Ok(self.fields("INFO keyspace")?.into_iter().filter_map(database).collect())
    }

    /// A directive's value, or `None` if the server lacks it or refuses CONFIG.
    pub fn setting(&mut self, name: &str) -> Result<Option<String>> {
        Ok(pairs(&self.call(&["CONFIG", "GET", name])?).first().map(|(_, value)| string(value)))
    }

    /// One step of SCAN. Returns the next cursor and the keys.
    pub fn scan(
        &mut self,
        cursor: u64,
        pattern: Option<&[u8]>,
        count: u32,
    ) -> Result<(u64, Vec<Vec<u8>>)> {
        let cursor = cursor.to_string();
        let count = count.to_string();
        let mut command = vec![&b"SCAN"[..], cursor.as_bytes(), b"COUNT", count.as_bytes()];
        if let Some(pattern) = pattern {
            command.extend([&b"MATCH"[..], pattern]);
        }
        let reply = self.ask(&command)?;
        let (cursor, keys) = page(&reply).context("Error: the reply to SCAN is malformed")?;
        Ok((cursor, keys.iter().filter_map(Value::bytes).map(<[u8]>::to_vec).collect()))
    }
}

/// The cursor and the elements in the reply to a command of the SCAN family.
pub(crate) fn page(reply: &Value) -> Option<(u64, &[Value])> {
    let [cursor, elements] = reply.items()? else { return None };
    Some((string(cursor).parse().ok()?, elements.items()?))
}

/// A string or integer reply as text; empty for others.
pub fn string(reply: &Value) -> String {
    reply.bytes().map(text).or_else(|| reply.integer().map(|n| n.to_string())).unwrap_or_default()
}

/// The entries of a map, in either protocol.
pub fn pairs(reply: &Value) -> Vec<(&Value, &Value)> {
    match reply {
        Value::Map(entries) => entries.iter().map(|(key, value)| (key, value)).collect(),
        other => other
            .items()
            .unwrap_or_default()
            .as_chunks::<2>()
            .0
            .iter()
            .map(|two| (&two[0], &two[1]))
            .collect(),
    }
}

/// The entry `name` of a map, in either protocol.
pub fn field<'a>(reply: &'a Value, name: &str) -> Option<&'a Value> {
    let found = pairs(reply).into_iter().find(|(key, _)| key.bytes() == Some(name.as_bytes()));
    found.map(|(_, value)| value)
}

/// A range of slots and its nodes, the primary first.
pub type Shard = (std::ops::RangeInclusive<u16>, Vec<Target>);

/// Reads CLUSTER SLOTS from `target`'s connection.
pub fn shards(connection: &mut Connection, target: &Target) -> Result<Vec<Shard>> {
    let node = |node: &Value| {
        let [host, port, ..] = node.items()? else { return None };
        let host = string(host);
        // A node may not know its own address.
        let host = if host.is_empty() || host == "?" { &target.host } else { &host };
        Some(target.at(host, string(port).parse().ok()?))
    };
    let shard = |entry: &Value| {
        let [first, last, nodes @ ..] = entry.items()? else { return None };
        let nodes: Vec<Target> = nodes.iter().map(node).collect::<Option<_>>()?;
        let slots = string(first).parse().ok()?..=string(last).parse().ok()?;
        (!nodes.is_empty()).then_some((slots, nodes))
    };
    let reply = connection.ask_line("CLUSTER SLOTS")?;
    let shards = reply.items().and_then(|entries| entries.iter().map(shard).collect());
    shards.context("Error: the reply to CLUSTER SLOTS is malformed")
}
