//! The guarantees of a single thread hold with many threads: R2.4.
//!
//! | module | guarantee |
//! |---|---|
//! | [`exclusion`] | G1: commands on the same keys exclude each other |
//! | [`one_moment`] | G2: a command sees one time and one verdict on memory |
//! | [`turns`] | G3: a waiting command gets its turn, and its wait stops no other client |
//! | [`commit`] | G4: all effects of a command become visible together, or none does |
//! | [`barrier`] | G5: an administrative command has taken effect when it replies |
//! | [`connection`] | G6: the replies and pushes of a connection have one order |
//!
//! Most tests use a script as the slow command. The script logs a line when it reaches its pause,
//! and the test waits for that line. A slow machine can make a test miss a fault, but not fail.

mod barrier;
mod commit;
mod connection;
mod exclusion;
mod one_moment;
mod turns;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ochre_testkit::raw::wait_until;
use ochre_testkit::time::Instant;
use ochre_testkit::{Client, Server, Value};

/// Options that keep a script from causing BUSY errors, however slow the machine is.
const NEVER_BUSY: [&str; 2] = ["--busy-reply-threshold", "600000"];
/// Timeout for checking whether a reply has already arrived.
const MOMENT: Duration = Duration::from_millis(1);

/// Starts a server with this many event loops. It replies BUSY only if `options` set a threshold.
fn server(loops: &str, options: &[&str]) -> Server {
    let server = Server::ochre(&[&["--io-threads", loops], &NEVER_BUSY[..], options].concat());
    assert_eq!(server.client().info("stats", "active_event_loops"), loops);
    server
}

/// Opens connections that the server has accepted. Consecutive ones go to different event loops.
fn clients<const N: usize>(server: &Server) -> [Client; N] {
    [(); N].map(|()| {
        let mut client = server.client();
        assert_eq!(client.shown("PING"), "PONG");
        client
    })
}

/// Starts a replica of `primary`, and waits until it acknowledges writes.
fn replica_of(primary: &Server, options: &[&str]) -> Server {
    let [mut client] = clients(primary);
    assert_eq!(client.shown("CONFIG SET repl-diskless-sync-delay 0"), "OK");
    let replica = server("1", options);
    let mut follower = replica.client();
    assert_eq!(follower.shown(&format!("REPLICAOF 127.0.0.1 {}", primary.port())), "OK");
    wait_until("the replica is connected", || {
        follower.info("replication", "master_link_status") == "up"
    });
    client.line("SET probe 1");
    client.line("DEL probe");
    wait_until("the replica acknowledges", || client.integer("WAIT 1 100") == 1);
    replica
}

/// A piece of Lua code that logs a unique line and then computes. It uses no key.
struct Pause {
    line: String,
    code: String,
}

impl Pause {
    /// A pause that ends when the server has used `ms` milliseconds of CPU time.
    fn of(ms: u32) -> Pause {
        Pause::until(&format!("os.clock() - began >= {ms} / 1000"))
    }

    /// A pause that only SCRIPT KILL or the end of the server can end.
    fn endless() -> Pause {
        Pause::until("false")
    }

    fn until(condition: &str) -> Pause {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let line = format!("pause {} has begun", COUNT.fetch_add(1, Ordering::Relaxed));
        let code = format!(
            "local began = os.clock() redis.log(redis.LOG_WARNING, '{line}') \
             repeat for i = 1, 20000 do end until {condition}"
        );
        Pause { line, code }
    }

    /// Returns a script that runs `before`, this pause, and `after`.
    fn between(&self, before: &str, after: &str) -> String {
        format!("{before} {} {after}", self.code)
    }

    /// Waits until a script has reached this pause.
    fn await_start(&self, server: &Server) {
        wait_until("the script runs", || server.log().contains(&self.line));
    }
}

/// Sends commands in one write, without waiting. No argument may contain a space.
fn send_lines(client: &mut Client, lines: &[&str]) {
    client.send_raw((lines.join("\r\n") + "\r\n").as_bytes());
}

/// Sends commands in one write, and returns their replies. No argument may contain a space.
fn pipeline(client: &mut Client, lines: &[&str]) -> Vec<Value> {
    send_lines(client, lines);
    lines.iter().map(|_| client.reply()).collect()
}

/// Runs `test` while each of the `others` repeats a pipeline on a thread of its own.
fn beside(others: impl IntoIterator<Item = Client>, lines: &[&str], test: impl FnOnce()) {
    /// Stops the threads when the test ends, also by a panic.
    struct Stop<'a>(&'a AtomicBool);

    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(is_over);
        for mut client in others {
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let replies = pipeline(&mut client, lines);
                    assert_eq!(replies.iter().find(|reply| reply.error().is_some()), None);
                }
            });
        }
        test();
    });
}

/// The numbers of the rounds of a race: at most `max`, and fewer if they take more than a second.
fn rounds(max: usize) -> impl Iterator<Item = usize> {
    let end = Instant::now() + Duration::from_secs(1);
    (0..max).take_while(move |&round| round == 0 || Instant::now() < end)
}

/// Adds elements to a collection in batches. `words` returns the arguments for one element.
fn fill(
    client: &mut Client,
    command: &str,
    numbers: std::ops::Range<usize>,
    words: impl Fn(usize) -> String,
) {
    for batch in numbers.collect::<Vec<_>>().chunks(1000) {
        let batch: Vec<String> = batch.iter().map(|&number| words(number)).collect();
        client.integer(&format!("{command} {}", batch.join(" ")));
    }
}

/// A distinct element of 40 bytes for each number. Consecutive elements are not in sorted order.
fn element(number: usize) -> String {
    format!("e{:039}", (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Returns the SHA-1 of a script after loading it.
fn load(client: &mut Client, script: &str) -> String {
    crate::support::reply_text(client, &["SCRIPT", "LOAD", script])
}
