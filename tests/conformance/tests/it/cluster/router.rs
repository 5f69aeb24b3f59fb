//! A cluster client that follows redirections and retries after node failures.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::time::Duration;

use ochre_base::slot::slot_of;
use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Client, Value};

/// Total timeout of one command, including failovers.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout of one reply. A stopped node never answers.
const REPLY: Duration = Duration::from_secs(10);

/// A cluster client that follows redirections and retries after failures.
pub(crate) struct Router {
    ports: Vec<u16>,
    owners: HashMap<u16, u16>,
    clients: HashMap<u16, Client>,
    /// Attempts that failed other than by a redirection. The last one of them may have been carried out.
    pub(crate) failures: usize,
    /// Attempts that a node refused with OOM or MISCONF.
    pub(crate) refusals: usize,
    /// Description of the last failure.
    pub(crate) failure: String,
}

impl Router {
    /// A client that knows these nodes.
    pub(crate) fn new(ports: Vec<u16>) -> Self {
        let owners = HashMap::new();
        let clients = HashMap::new();
        Self { ports, owners, clients, failures: 0, refusals: 0, failure: String::new() }
    }

    /// Sends a command that changes or reads `key`, and then, on the same connection, `after`;
    /// returns both replies.
    pub(crate) fn run(&mut self, key: &str, command: &[&str], after: &[&str]) -> (Value, Value) {
        let deadline = Instant::now() + TIMEOUT;
        let slot = slot_of(key.as_bytes());
        let mut port = self.owners.get(&slot).copied().unwrap_or(self.ports[0]);
        let mut is_asking = false;
        loop {
            assert!(Instant::now() < deadline, "no node runs {command:?}: {}", self.failure);
            let reply = self.attempt(port, is_asking, command, after);
            let error = match &reply {
                Ok((value, _)) => value.error().map(|e| String::from_utf8_lossy(e).into_owned()),
                Err(error) => Some(format!("{error} from {port}")),
            };
            let Some(error) = error else { return reply.unwrap() };
            let words: Vec<&str> = error.split(' ').collect();
            let target = words.last().and_then(|word| word.rsplit(':').next()?.parse().ok());
            match (words[0], target) {
                ("MOVED", Some(target)) => {
                    self.owners.insert(slot, target);
                    port = target;
                    is_asking = false;
                }
                ("ASK", Some(target)) => {
                    port = target;
                    is_asking = true;
                }
                _ => {
                    self.failures += 1;
                    self.refusals += usize::from(matches!(words[0], "OOM" | "MISCONF"));
                    self.failure = error;
                    self.clients.remove(&port);
                    // Another node knows whether the slot has a new owner.
                    let next = self.ports.iter().position(|known| *known == port).unwrap_or(0) + 1;
                    port = self.ports[next % self.ports.len()];
                    is_asking = false;
                    sleep(Duration::from_millis(10));
                }
            }
        }
    }

    fn attempt(
        &mut self,
        port: u16,
        is_asking: bool,
        command: &[&str],
        after: &[&str],
    ) -> io::Result<(Value, Value)> {
        let client = match self.clients.entry(port) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Client::try_connect(port)?),
        };
        client.timeout(REPLY);
        if is_asking {
            client.try_cmd(&["ASKING"])?;
        }
        let reply = client.try_cmd(command)?;
        let is_over = after.is_empty() || reply.error().is_some();
        let then = if is_over { Value::NullBulk } else { client.try_cmd(after)? };
        Ok((reply, then))
    }
}
