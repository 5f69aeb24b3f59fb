//! The retries of each client, when its connection closes after the server has run a command.
//!
//! This proves the table in docs/java.md. A proxy drops the first reply for each key that begins with
//! `cut:`, and closes that connection.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use ochre_testkit::{NO_PASSWORD, Program, Server};

use super::program::{Running, both_languages};
use crate::REDIS;
use crate::support::text_of;

const EXPECTED: [&str; 9] = [
    "go-redis: counted 2, no error",
    "go-redis-no-retries: counted 1, an error",
    "jedis: counted 1, an error",
    "lettuce: counted 2, no error",
    "lettuce-reject-commands: counted 1, an error",
    "lettuce-replay-filter: counted 2, no error",
    "redisson: counted 1, an error",
    "redisson-no-retries: counted 1, an error",
    "rueidis: counted 1, an error",
];

fn spawn(work: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().name("proxy".into()).spawn(work).unwrap();
}

/// Copies bytes while `may_pass` agrees, and then closes both connections.
fn forward(mut from: TcpStream, mut to: TcpStream, mut may_pass: impl FnMut(&[u8]) -> bool) {
    let mut buffer = [0; 16 * 1024];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if !may_pass(&buffer[..length]) || to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    // The other direction may have closed it already.
    to.shutdown(Shutdown::Both).ok();
}

/// Starts the proxy, and returns its port.
fn proxy(server_port: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let cut_keys = Arc::new(Mutex::new(BTreeSet::new()));
    spawn(move || {
        for client in listener.incoming().map(Result::unwrap) {
            let server = TcpStream::connect(("127.0.0.1", server_port)).unwrap();
            let requests = client.try_clone().unwrap();
            let replies = server.try_clone().unwrap();
            let must_cut = Arc::new(AtomicBool::new(false));
            let is_cut = Arc::clone(&must_cut);
            let cut_keys = Arc::clone(&cut_keys);
            let watch = move |bytes: &[u8]| {
                let text = String::from_utf8_lossy(bytes);
                let key = text.lines().find(|line| line.starts_with("cut:"));
                if key.is_some_and(|key| cut_keys.lock().unwrap().insert(key.to_owned())) {
                    must_cut.store(true, Ordering::SeqCst);
                }
                true
            };
            spawn(move || forward(requests, server, watch));
            spawn(move || forward(replies, client, |_| !is_cut.load(Ordering::SeqCst)));
        }
    });
    port
}

#[test]
#[ignore = "needs Java and Go: cargo xtask ci java-go"]
fn some_clients_repeat_a_command_whose_reply_was_lost() {
    for program in [Program::Ochre, REDIS] {
        let server = Server::start(&program, &NO_PASSWORD);
        let port = proxy(server.port());
        let variables = [("TOPOLOGY", "single".to_owned()), ("PORTS", port.to_string())];
        let programs = both_languages("unknown-outcomes").map(|it| Running::start(it, &variables));
        let describe = |(client, outcome)| {
            let count = text_of(&server.client().line(&format!("GET cut:{client}")));
            format!("{client}: counted {count}, {outcome}")
        };
        let seen =
            BTreeSet::from_iter(programs.into_iter().flat_map(Running::finish).map(describe));
        assert_eq!(seen, EXPECTED.map(str::to_owned).into(), "{}", program.name());
    }
}
