//! The scenario files, and cases that need exact time or pipelining.
//!
//! The conformance tests run the same files against the real binary and against redis-server.

use std::io::ErrorKind;
use std::time::Duration;

use ochre_testkit::scenario::{self, Target};

use super::bench::Bench;

fn run(script: &str) {
    for loops in [1, 3] {
        scenario::run(script, || Bench::new(loops));
    }
}

#[test]
fn the_transaction_scenarios_pass() {
    run(include_str!("../../../tests/scenarios/transactions.txt"));
}

#[test]
fn the_blocking_command_scenarios_pass() {
    run(include_str!("../../../tests/scenarios/blocking.txt"));
}

#[test]
fn the_client_tracking_scenarios_pass() {
    run(include_str!("../../../tests/scenarios/tracking.txt"));
}

#[test]
fn the_pubsub_scenarios_pass() {
    run(include_str!("../../../tests/scenarios/pubsub.txt"));
}

#[test]
fn the_acl_scenarios_pass() {
    run(include_str!("../../../tests/scenarios/acl.txt"));
}

#[test]
fn the_client_pause_scenarios_pass() {
    run(include_str!("../../../tests/scenarios/pause.txt"));
}

#[test]
fn the_script_scenarios_pass() {
    run(include_str!("../../../tests/scenarios/scripts.txt"));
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
fn pipelined_commands_get_the_same_replies_as_unpipelined_ones() {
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
        bench.settle();
        assert!(bench.replies("a").len() < 10_000, "{command}");
        assert_ne!(bench.receive("a"), Err(ErrorKind::WouldBlock), "{command}");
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
    let info = bench.pipeline("a", &["INFO errorstats"]).concat();
    assert!(info.contains("errorstat_BAD:count=1") && !info.contains("role"), "{info}");
}

#[test]
fn quoted_data_of_an_inline_command_survives_a_wait() {
    let mut bench = Bench::new(1);
    bench.write("a", b"SET victim 1\r\nBLPOP q 1\r\n\r\nSET  k \"a\\nDEL victim\\n\"\r\n");
    bench.settle();
    bench.advance(Duration::from_secs(2));
    assert_eq!(bench.pipeline("b", &["EXISTS victim", "STRLEN k"]), ["(int) 1", "(int) 13"]);
}

#[test]
fn a_step_of_the_wall_clock_moves_ttls_and_dates_but_no_timeout() {
    for step_s in [86_400, -86_400] {
        let mut bench = Bench::new(2);
        bench.pipeline("admin", &["CONFIG SET timeout 20", "SET k v EX 1000"]);
        let saved = |bench: &mut Bench| {
            bench.pipeline("admin", &["LASTSAVE"])[0][6..].parse::<i64>().unwrap()
        };
        let before = saved(&mut bench);
        bench.pipeline("idle", &["PING"]);
        bench.pipeline("blocked", &["BLPOP l 10"]);
        bench.pipeline("admin", &["CLIENT PAUSE 10000 WRITE"]);
        bench.pipeline("paused", &["SET other v"]);
        bench.step_date(step_s);
        assert_eq!(saved(&mut bench), before + step_s);
        let refusals = bench.pipeline("admin", &["AUTH nobody wrong", "ACL LOG"]);
        // The step takes 1.1 s, which spans one or two changes of the second.
        assert!([" age=1 ", " age=2 "].iter().any(|age| refusals[1].contains(age)), "{refusals:?}");
        assert_eq!(
            bench.pipeline("admin", &["EXISTS k"]),
            [format!("(int) {}", i64::from(step_s < 0))]
        );
        for name in ["idle", "blocked", "paused"] {
            assert_eq!(bench.receive(name), Err(ErrorKind::WouldBlock), "{name}");
        }
        bench.advance(Duration::from_secs(10));
        assert_eq!([bench.replies("blocked"), bench.replies("paused")], [["(nil-array)"], ["OK"]]);
        bench.advance(Duration::from_secs(12));
        assert_eq!(bench.receive("idle"), Err(ErrorKind::UnexpectedEof));
    }
}

#[test]
fn a_paused_client_shows_its_reason_and_keeps_its_place() {
    let mut bench = Bench::new(1);
    bench.pipeline("admin", &["CLIENT PAUSE 5000 WRITE"]);
    for name in ["a", "b", "c"] {
        assert_eq!(bench.pipeline(name, &[&format!("RPUSH order {name}")]), [""; 0]);
        bench.advance(Duration::from_millis(700));
    }
    let list = bench.pipeline("admin", &["CLIENT LIST"]).concat();
    assert_eq!(list.matches(" wait=client-pause").count(), 3, "{list}");

    bench.advance(Duration::from_millis(2900));
    assert_eq!(bench.pipeline("admin", &["LRANGE order 0 -1"]), [r#"["a", "b", "c"]"#]);
    assert!(!bench.pipeline("admin", &["CLIENT LIST"]).concat().contains(" wait="));
}
