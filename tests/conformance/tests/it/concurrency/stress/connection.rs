//! A connection that returns refusals, disconnections and hangs as values, with the command that
//! met them. Commands are lines of text (see [`ochre_testkit::line::words`]).

use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Client, Value, line, push_command};
use std::fmt;
use std::io::{self, ErrorKind};
use std::time::Duration;

/// A command without a reply for this long counts as a hang.
const REPLY_MAX: Duration = Duration::from_secs(60);

/// Maximum wait for a condition that takes many commands or background work.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(180);

/// Parts of the error replies with which a correct server refuses a command under disturbances.
const REFUSALS: &[&str] = &[
    "OOM ",
    "LOADING ",
    "EXECABORT ",
    "UNBLOCKED ",
    "MASTERDOWN ",
    "in progress",
    "child process is active",
];

/// The reason why a step did not complete.
#[derive(Debug)]
pub(super) enum Failure {
    /// The server refused a command, or there was nothing to do. The step is tried again.
    NoEffect(String),
    /// The server closed the connection. The last command may have run.
    Disconnected(String),
    /// The server broke a guarantee or did not answer.
    Violation(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (Self::NoEffect(text) | Self::Disconnected(text) | Self::Violation(text)) = self;
        f.write_str(text)
    }
}

pub(super) type Outcome<T = ()> = Result<T, Failure>;

/// Returns a violation unless the condition holds.
pub(super) fn ensure(holds: bool, describe: impl FnOnce() -> String) -> Outcome {
    if holds { Ok(()) } else { Err(Failure::Violation(describe())) }
}

/// Ends a step without counting it as an operation.
pub(super) fn no_effect<T>(reason: &str) -> Outcome<T> {
    Err(Failure::NoEffect(reason.into()))
}

/// Polls a condition until it holds. A refused command counts as "not yet".
pub(super) fn wait_for(what: &str, mut holds: impl FnMut() -> Outcome<bool>) -> Outcome {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        match holds() {
            Ok(true) => return Ok(()),
            Ok(false) | Err(Failure::NoEffect(_)) => {}
            Err(failure) => return Err(failure),
        }
        ensure(Instant::now() < deadline, || format!("hang: waited {WAIT_MAX:?} for {what}"))?;
        sleep(Duration::from_millis(20));
    }
}

/// Flattens a reply to its strings and numbers. A null contributes nothing.
pub(super) fn texts(reply: &Value) -> Vec<String> {
    fn collect(reply: &Value, out: &mut Vec<String>) {
        match reply {
            Value::Array(items) | Value::Push(items) => items.iter().for_each(|v| collect(v, out)),
            Value::Integer(n) => out.push(n.to_string()),
            _ => out.extend(reply.bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned())),
        }
    }
    let mut out = Vec::new();
    collect(reply, &mut out);
    out
}

/// Returns the elements of an array reply, or none for any other reply.
pub(super) fn elements(reply: &Value) -> &[Value] {
    if let Value::Array(items) = reply { items } else { &[] }
}

pub(super) fn number(text: &str) -> Outcome<i64> {
    text.parse().map_err(|_| Failure::Violation(format!("expected a number, got {text:.80}")))
}

/// Flattens a reply that consists of numbers.
pub(super) fn numbers(reply: &Value) -> Outcome<Vec<i64>> {
    texts(reply).iter().map(|text| number(text)).collect()
}

/// Turns an error reply into a refusal or a violation.
pub(super) fn accept(command: &str, reply: Value) -> Outcome<Value> {
    let Some(error) = reply.error().map(String::from_utf8_lossy) else { return Ok(reply) };
    let text = format!("{command:.200} got {error}");
    if REFUSALS.iter().any(|refusal| error.contains(refusal)) {
        Err(Failure::NoEffect(text))
    } else {
        Err(Failure::Violation(text))
    }
}

fn io_failure(command: &str, error: &io::Error) -> Failure {
    match error.kind() {
        ErrorKind::TimedOut | ErrorKind::WouldBlock => {
            Failure::Violation(format!("hang: no reply to {command:.200}"))
        }
        ErrorKind::InvalidData => Failure::Violation(format!("{command:.200} got {error}")),
        _ => Failure::Disconnected(format!("disconnected at {command:.200}: {error}")),
    }
}

pub(super) struct Connection {
    client: Client,
    /// RESP3 pushes that arrived before the latest reply.
    pub(super) pushes: Vec<Value>,
    is_set_up: bool,
}

impl Connection {
    pub(super) fn open(port: u16) -> Outcome<Connection> {
        let mut client = Client::try_connect(port).map_err(|e| io_failure("connect", &e))?;
        client.timeout(REPLY_MAX);
        Ok(Connection { client, pushes: Vec::new(), is_set_up: false })
    }

    /// Runs the commands, unless this connection has been set up already.
    pub(super) fn set_up(&mut self, commands: &[&str]) -> Outcome {
        if !self.is_set_up {
            for command in commands {
                self.call(command).map(drop)?;
            }
            self.is_set_up = true;
        }
        Ok(())
    }

    /// Runs a command that must not get an error reply.
    pub(super) fn call(&mut self, command: &str) -> Outcome<Value> {
        accept(command, self.pipeline(&[command])?.remove(0))
    }

    /// Runs a command whose reply is one number.
    pub(super) fn integer(&mut self, command: &str) -> Outcome<i64> {
        number(&texts(&self.call(command)?).join(" "))
    }

    /// Repeats a command until the server no longer refuses it.
    pub(super) fn insist(&mut self, command: &str) -> Outcome {
        wait_for(command, || self.call(command).map(|_| true))
    }

    /// Returns a field of INFO.
    pub(super) fn info(&mut self, field: &str) -> Outcome<String> {
        let info = texts(&self.call("INFO")?).concat();
        let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        value.map(str::to_owned).ok_or_else(|| Failure::Violation(format!("INFO lacks {field}")))
    }

    /// Runs a transaction and returns the reply to EXEC. The server may refuse the transaction as a
    /// whole, but not one of its commands.
    pub(super) fn exec(&mut self, commands: &[&str]) -> Outcome<Value> {
        let all = [&["MULTI"], commands, &["EXEC"]].concat();
        let reply = accept(&all.join("; "), self.pipeline(&all)?.remove(all.len() - 1))?;
        for (command, result) in commands.iter().zip(elements(&reply)) {
            let describe = || format!("{command:.200} got {} inside EXEC", line::show(result));
            ensure(result.error().is_none(), describe)?;
        }
        if reply.is_null() { no_effect("a watched key has changed") } else { Ok(reply) }
    }

    /// Sends the commands at once and returns their replies, including errors.
    pub(super) fn pipeline(&mut self, commands: &[impl AsRef<str>]) -> Outcome<Vec<Value>> {
        self.send(commands)?;
        let mut replies = Vec::new();
        while let Some(command) = commands.get(replies.len()) {
            // The reply to MULTI may arrive only with that to EXEC, so name the next command too.
            let awaited = match (command.as_ref(), commands.get(replies.len() + 1)) {
                ("MULTI", Some(next)) => &format!("MULTI; {}", next.as_ref()),
                (command, _) => command,
            };
            match self.receive(awaited)? {
                push @ Value::Push(_) => self.pushes.push(push),
                reply => replies.push(reply),
            }
        }
        Ok(replies)
    }

    /// Sends the commands without waiting for replies.
    pub(super) fn send(&mut self, commands: &[impl AsRef<str>]) -> Outcome {
        let mut bytes = Vec::new();
        for command in commands {
            push_command(&mut bytes, &line::words(command.as_ref()));
        }
        self.client.try_send_raw(&bytes).map_err(|e| io_failure(commands[0].as_ref(), &e))
    }

    /// Reads the next reply or push. `command` is only for the description of a failure.
    pub(super) fn receive(&mut self, command: &str) -> Outcome<Value> {
        self.client.try_reply().map_err(|e| io_failure(command, &e))
    }

    /// Shuts down the write half of the socket.
    pub(super) fn finish_sending(&mut self) {
        self.client.finish_sending();
    }
}
