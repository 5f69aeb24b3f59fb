//! Tests on the bench: the scenario files, and cases that need exact time or pipelining.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ochre_resp::parse::{ReplyParser, Value};
use ochre_resp::push_command;
use ochre_testkit::line::{show, words};
use ochre_testkit::scenario::{self, Target};

use super::Bench;
use crate::actions::failover;
use crate::state::failover::FailoverRequest;
use crate::state::primary_link::Primary;

impl Bench {
    /// Sends commands in one write. Returns all replies that are ready, as text.
    fn pipeline(&mut self, client: &str, commands: &[&str]) -> Vec<String> {
        for command in commands {
            push_command(&mut self.client(client).input, &words(command));
        }
        self.settle();
        std::iter::from_fn(|| self.receive(client).ok()).map(|reply| show(&reply)).collect()
    }
}

impl Target for Bench {
    fn send(&mut self, client: &str, args: &[Vec<u8>]) {
        push_command(&mut self.client(client).input, args);
        self.settle();
    }

    fn receive(&mut self, client: &str) -> Result<Value, ErrorKind> {
        let (length, reply) =
            ReplyParser::new(Default::default()).next(&self.peek(client)).unwrap();
        let client = self.client(client);
        client.output.advance(length);
        reply.ok_or(if client.is_closed { ErrorKind::UnexpectedEof } else { ErrorKind::WouldBlock })
    }

    fn close(&mut self, client: &str) {
        Bench::close(self, client);
    }

    fn advance(&mut self, time: Duration) {
        Bench::advance(self, time);
    }

    fn await_blocked(&mut self, count: u64) {
        assert_eq!(
            u64::from(self.engine.blocked.load(Ordering::Relaxed)),
            count,
            "blocked clients"
        );
    }
}

fn run(script: &str) {
    for loops in [1, 3] {
        scenario::run(script, || Bench::new(loops));
    }
}

#[test]
fn transactions() {
    run(include_str!("../../tests/scenarios/transactions.txt"));
}

#[test]
fn blocking() {
    run(include_str!("../../tests/scenarios/blocking.txt"));
}

#[test]
fn tracking() {
    run(include_str!("../../tests/scenarios/tracking.txt"));
}

#[test]
fn pubsub() {
    run(include_str!("../../tests/scenarios/pubsub.txt"));
}

#[test]
fn acl() {
    run(include_str!("../../tests/scenarios/acl.txt"));
}

#[test]
fn pause() {
    run(include_str!("../../tests/scenarios/pause.txt"));
}

#[test]
fn scripts() {
    run(include_str!("../../tests/scenarios/scripts.txt"));
}

#[test]
fn a_wrong_expectation_fails_its_scenario() {
    for line in ["PING ==> OK", "NOSUCH", "a< ==> (closed)", "@blocked 1"] {
        assert!(
            std::panic::catch_unwind(|| run(&format!("\n== wrong\n{line}"))).is_err(),
            "{line}"
        );
    }
}

#[test]
fn a_key_is_live_in_the_millisecond_of_its_expiry() {
    let mut bench = Bench::new(1);
    bench.pipeline("a", &["SET k v EX 3600"]);
    bench.advance(Duration::from_secs(3600));
    assert_eq!(bench.pipeline("a", &["KEYS *", "GET k"]), [r#"["k"]"#, r#""v""#]);
    bench.advance(Duration::from_millis(1));
    assert_eq!(bench.pipeline("a", &["KEYS *", "GET k"]), ["[]", "(nil)"]);
}

#[test]
fn a_killed_client_takes_nothing_from_the_same_pipeline() {
    let mut bench = Bench::new(2);
    bench.pipeline("b", &["BLPOP l 0"]);
    assert_eq!(bench.pipeline("a", &["CLIENT KILL ID 1", "RPUSH l x", "LLEN l"]), ["(int) 1"; 3]);
}

#[test]
fn pipelined_commands_get_the_replies_of_single_ones() {
    for change in [
        "MULTI",
        "SUBSCRIBE c",
        "CLIENT PAUSE 1000 WRITE",
        "CLIENT REPLY SKIP",
        "ACL SETUSER default -incr",
        "CONFIG SET min-replicas-to-write 1",
        "REPLICAOF 127.0.0.1 1",
    ] {
        let commands = ["INCR n", "GET", change, "INCR n", "GET n"];
        let mut bench = Bench::new(1);
        let single = commands.map(|command| bench.pipeline("a", &[command])).concat();
        assert!(!single.contains(&"(int) 2".to_owned()), "{change}: {single:?}");
        assert_eq!(Bench::new(1).pipeline("a", &commands), single, "{change}");
    }
}

#[test]
fn output_before_login_is_limited_for_any_command() {
    for command in ["PING", "GET", "NOSUCH"] {
        let mut bench = Bench::new(1);
        bench.pipeline("admin", &["CONFIG SET requirepass pw"]);
        bench.write("a", format!("{command}\r\n").repeat(10_000).as_bytes());
        assert!(bench.read("a").len() < 70_000 && bench.client("a").is_closed, "{command}");
    }
}

#[test]
fn a_selector_that_could_not_be_loaded_again_is_refused() {
    let replies = Bench::new(1).pipeline("a", &[r#"ACL SETUSER u "(~a) +get)""#]);
    assert!(replies[0].ends_with("Syntax error"), "{replies:?}");
}

#[test]
fn a_script_cannot_forge_a_line_of_info() {
    let mut bench = Bench::new(1);
    bench.pipeline("a", &[r#"EVAL "error({err = 'BAD\\r\\nrole:slave'})" 0"#]);
    bench.write("a", b"INFO errorstats\r\n");
    let info = String::from_utf8(bench.read("a")).unwrap();
    assert!(info.contains("errorstat_BAD:count=1") && !info.contains("role"), "{info}");
}

/// Loop 0 advances a failover while a client on another loop aborts it and starts the next.
#[test]
fn an_aborted_failover_leaves_a_primary_that_accepts_writes() {
    let engine = Bench::new(2).engine;
    let target = Some(Primary { host: "replica".into(), port: 6379 });
    let forced = FailoverRequest { target, force: true, deadline_ms: Some(0) };
    std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            for round in 0..5000 {
                assert!(failover::begin(engine, &engine.failover.change_role(), forced.clone()));
                (0..round % 1000).for_each(|_| std::hint::spin_loop());
                assert!(failover::abort(engine));
                assert!(!engine.primary_link.is_on() && !engine.pauses.holds_writes(), "{round}");
            }
        });
        while !client.is_finished() {
            failover::tick(engine, 1);
        }
    });
}

#[test]
fn quoted_data_of_an_inline_command_survives_a_wait() {
    let mut bench = Bench::new(1);
    bench.write("a", b"SET victim 1\r\nBLPOP q 1\r\n\r\nSET  k \"a\\nDEL victim\\n\"\r\n");
    bench.advance(Duration::from_secs(2));
    assert_eq!(bench.pipeline("b", &["EXISTS victim", "STRLEN k"]), ["(int) 1", "(int) 13"]);
}
