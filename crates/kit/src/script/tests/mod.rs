//! Scripts against models: random calls of several clients, any of them repeated, with time passing between.
//!
//! The server's clock is moved by whole [`UNIT`]s, and every lease ends in the middle of one. So the few
//! milliseconds that a test really takes never matter, and models count time in units.

#![cfg(feature = "embedded")]

mod caches;
mod limits;
mod lines;
mod locks;
mod queues;

use std::time::Duration;

use ochre_server::Ochre;
use ochre_testkit::{Client, Value};
use proptest::test_runner::Config as ProptestConfig;

use super::Call;

/// The step of the clock in models.
const UNIT: Duration = Duration::from_secs(1000);

/// A lease that ends in the middle of the last of the given number of units.
fn lease_ms(units: u64) -> u64 {
    units * 1_000_000 - 500_000
}

/// Runs `cases` random cases, unless `PROPTEST_CASES` overrides the number.
fn config(cases: u32) -> ProptestConfig {
    let default = ProptestConfig::default();
    if std::env::var_os("PROPTEST_CASES").is_some() {
        default
    } else {
        ProptestConfig { cases, ..default }
    }
}

/// A server whose clock the test moves.
struct World {
    server: Ochre,
    client: Client,
}

impl World {
    fn new() -> World {
        let server = Ochre::start().unwrap();
        let client = Client::connect(server.port().unwrap());
        World { server, client }
    }

    fn pass(&self, units: u32) {
        self.server.advance(UNIT * units);
    }

    /// Runs a script, twice if it is `repeated`, as after a lost reply. Returns the answers.
    fn run(&mut self, call: &Call, repeated: bool) -> (Vec<String>, Option<Vec<String>>) {
        let mut once = || {
            let keys = call.keys.len().to_string();
            let mut words: Vec<&[u8]> = vec![b"EVAL", call.script.text.as_bytes(), keys.as_bytes()];
            words.extend(call.keys.iter().map(String::as_bytes));
            words.extend(call.args.iter().map(Vec::as_slice));
            texts(&self.client.cmd(&words))
        };
        let first = once();
        (first, repeated.then(once))
    }
}

/// Converts the elements of a reply to strings.
fn texts(reply: &Value) -> Vec<String> {
    match reply {
        Value::Array(items) => items.iter().flat_map(texts).collect(),
        Value::Integer(number) => vec![number.to_string()],
        Value::Bulk(text) => vec![String::from_utf8_lossy(text).into_owned()],
        other => panic!("unexpected answer {other:?}"),
    }
}
