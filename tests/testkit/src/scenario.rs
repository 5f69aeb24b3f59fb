//! Scripts that state their expected replies, in the language of [`crate::oracle`].
//!
//! One script runs on the test bench, on Ochre's binary and on redis-server. The run on
//! redis-server proves that the expectations are right.
//!
//! ```text
//! == name                       starts a scenario, on a new server
//! SET k v                       the reply must not be an error
//! b: GET k ==> "v"              client b must get this reply (see line::show)
//! LPOP k ==> (err) WRONGTYPE... the reply must start with this text
//! b> BLPOP l 0                  sends without waiting for the reply
//! b< ==> ["l", "x"]             reads the next reply; (closed) stands for a disconnect
//! @blocked 1                    waits until one client is blocked or paused
//! @advance 100                  lets 100 milliseconds pass
//! @close b                      disconnects client b
//! ```

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

use crate::line::{show, words};
use crate::oracle::{ClientStep, client_prefix};
use crate::raw::wait_until;
use crate::time::sleep;
use crate::{Client, Server, Value};

/// A server that runs scenarios. A client connects when its name is first used.
pub trait Target {
    /// Sends a command.
    fn send(&mut self, client: &str, args: &[Vec<u8>]);
    /// Reads the next reply. `UnexpectedEof` means that the server closed the connection.
    fn receive(&mut self, client: &str) -> Result<Value, ErrorKind>;
    /// Disconnects a client.
    fn close(&mut self, client: &str);
    /// Advances the clock, or sleeps, by `time`.
    fn advance(&mut self, time: Duration);
    /// Waits until `count` clients are blocked or paused. Panics if that does not happen.
    fn await_blocked(&mut self, count: u64);
}

/// Runs each scenario of `script` on a new target. Panics with the first wrong reply of each.
pub fn run<T: Target>(script: &str, start: impl Fn() -> T) {
    let scenarios: Vec<&str> = script.split("\n== ").skip(1).collect();
    assert!(!scenarios.is_empty(), "the script has no scenario");
    let mut failures = Vec::new();
    for scenario in scenarios {
        let mut lines = scenario.lines().map(str::trim);
        let name = lines.next().unwrap_or_default();
        let mut target = start();
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if let Err(reply) = step(&mut target, line) {
                failures.push(format!("{name}:\n    {line}\n    got: {reply}"));
                break;
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Runs one line. The error is the unexpected reply.
fn step(target: &mut impl Target, line: &str) -> Result<(), String> {
    if let Some((directive, operand)) = line.strip_prefix('@').and_then(|rest| rest.split_once(' '))
    {
        match (directive, operand.parse()) {
            ("close", _) => target.close(operand),
            ("advance", Ok(ms)) => target.advance(Duration::from_millis(ms)),
            ("blocked", Ok(count)) => target.await_blocked(count),
            _ => panic!("unknown directive: {line}"),
        }
        return Ok(());
    }
    let (line, expected) = line.split_once(" ==> ").map_or((line, None), |(a, b)| (a, Some(b)));
    let ClientStep { client, mark, command } = client_prefix(line);
    if mark != '<' {
        target.send(client, &words(command));
    }
    if mark == '>' {
        return Ok(());
    }
    let reply = match target.receive(client) {
        Ok(value) if expected.is_none() && value.error().is_none() => return Ok(()),
        Ok(value) => show(&value),
        Err(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => "(closed)".to_owned(),
        Err(error) => format!("no reply ({error})"),
    };
    let matches = |expected: &str| match expected.strip_suffix("...") {
        Some(start) => reply.starts_with(start),
        None => reply == expected,
    };
    if expected.is_some_and(matches) { Ok(()) } else { Err(reply) }
}

/// A server process as a [`Target`].
#[derive(Debug)]
pub struct Process {
    server: Server,
    clients: BTreeMap<String, Client>,
}

impl Process {
    /// Wraps a running server.
    pub fn new(server: Server) -> Self {
        Self { server, clients: BTreeMap::new() }
    }

    fn client(&mut self, name: &str) -> &mut Client {
        self.clients.entry(name.to_owned()).or_insert_with(|| self.server.client())
    }
}

impl Target for Process {
    fn send(&mut self, client: &str, args: &[Vec<u8>]) {
        self.client(client).send(args);
    }

    fn receive(&mut self, client: &str) -> Result<Value, ErrorKind> {
        self.client(client).try_reply().map_err(|error| error.kind())
    }

    fn close(&mut self, client: &str) {
        self.clients.remove(client);
    }

    fn advance(&mut self, time: Duration) {
        sleep(time);
    }

    fn await_blocked(&mut self, count: u64) {
        let control = self.client("control");
        wait_until(&format!("{count} clients are blocked"), || {
            control.info("clients", "blocked_clients") == count.to_string()
        });
    }
}
