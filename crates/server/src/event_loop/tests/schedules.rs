//! A thread stops at each point of one iteration in turn, and other clients go on meanwhile: R2.4.

use super::bench::{Bench, Report};

/// Calls `test` with 0, 1, 2 and so on, until it reports that no such point exists.
fn at_each_point(test: impl Fn(u32) -> Report) {
    let points = (0..).take_while(|point| test(*point) == Report::Stopped).count();
    assert!(points > 3, "the thread could stop at {points} points only");
}

/// Two event loops, with a client on each: `a` and `b`. A third client, `c`, shares the loop of `a`.
fn three_clients() -> Bench {
    let mut bench = Bench::new(2);
    for name in ["a", "b", "c"] {
        assert_eq!(bench.pipeline(name, &["PING"]), ["PONG"]);
    }
    bench
}

/// G6: a GET waits behind a script, its client sends another command, and the loop's thread loses its
/// CPU until the script has ended.
#[test]
fn a_client_whose_thread_was_stopped_gets_all_replies() {
    at_each_point(|point| {
        let mut bench = three_clients();
        bench.write_lines("b", &[r#"EVAL "return redis.call('incr', KEYS[1])" 1 k"#]);
        let script = bench.owner(1);
        while bench.locks() == 0 {
            assert_eq!(bench.step(script, Some(0)), Report::Stopped);
        }
        bench.write_lines("a", &["GET k"]);
        let report = bench.step(bench.owner(0), Some(point));
        bench.write_lines("a", &["ECHO next"]);
        bench.step(script, None);
        bench.settle_beside_stopped();
        bench.settle();
        assert_eq!(bench.replies("a"), [r#""1""#, r#""next""#], "point {point}");
        report
    });
}

/// G5: once CLIENT PAUSE has replied, a write that had passed the gate has either committed or waits.
#[test]
fn no_write_commits_after_a_pause_has_replied() {
    at_each_point(|point| {
        let mut bench = three_clients();
        bench.engine.log.turn_on();
        bench.write_lines("a", &["MULTI", "INCR k", "INCR l", "EXEC"]);
        let report = bench.step(bench.owner(0), Some(point));
        bench.write_lines("b", &["CLIENT PAUSE 1000 WRITE"]);
        bench.step(bench.owner(1), None);
        let has_replied = bench.replies("b") == ["OK"];
        let offset = bench.engine.log.end();
        bench.settle();
        if has_replied {
            assert_eq!(bench.engine.log.end(), offset, "point {point}");
        } else {
            assert_eq!(bench.replies("b"), ["OK"], "point {point}");
        }
        report
    });
}

/// G5: once REPLICAOF has replied, the log does not grow, and it holds every acknowledged write.
#[test]
fn no_write_commits_after_a_demotion_has_replied() {
    at_each_point(|point| {
        let mut bench = three_clients();
        bench.engine.log.turn_on();
        bench.write_lines("a", &[r#"EVAL "return redis.call('incr', KEYS[1])" 1 k"#]);
        let report = bench.step(bench.owner(0), Some(point));
        bench.write_lines("b", &["REPLICAOF 127.0.0.1 1"]);
        bench.step(bench.owner(1), None);
        let has_replied = bench.replies("b") == ["OK"];
        let offset = bench.engine.log.end();
        bench.settle();
        assert!(!has_replied || bench.engine.log.end() == offset, "point {point}");
        let is_acknowledged = bench.replies("a") == ["(int) 1"];
        assert_eq!(is_acknowledged, bench.engine.log.end() > 0, "point {point}");
        report
    });
}

/// G3, G6: beside a stopped exclusive script, PING is answered, and the write of a client that has
/// hung up runs later.
#[test]
fn a_stopped_script_delays_only_commands_on_data() {
    at_each_point(|point| {
        let mut bench = three_clients();
        bench.write_lines("a", &[r#"EVAL "return redis.call('rpush', 'l', 1)" 0"#]);
        let report = bench.step(bench.owner(0), Some(point));
        bench.write_lines("b", &["RPUSH l 2"]);
        bench.hang_up("b");
        bench.write_lines("c", &["PING"]);
        bench.settle_beside_stopped();
        assert_eq!(bench.replies("c"), ["PONG"], "point {point}");
        bench.settle();
        assert_eq!(bench.pipeline("c", &["LLEN l"]), ["(int) 2"], "point {point}");
        report
    });
}

/// G6: a reply that cannot be written does not end a connection before its other commands have run.
#[test]
fn all_commands_of_a_disconnected_client_still_run() {
    at_each_point(|point| {
        let mut bench = three_clients();
        bench.write_lines("a", &[r#"EVAL "return redis.call('rpush', KEYS[1], 1)" 1 l"#]);
        let report = bench.step(bench.owner(0), Some(point));
        for push in ["RPUSH l 2", "RPUSH l 3"] {
            bench.write_lines("b", &[push]);
            bench.step(bench.owner(1), None);
        }
        bench.hang_up("b");
        bench.settle();
        assert_eq!(bench.pipeline("c", &["LLEN l"]), ["(int) 3"], "point {point}");
        assert_eq!(bench.engine.clients.len(), 2);
        report
    });
}

/// A client that has sent QUIT and more, and does not read, keeps no event loop awake.
#[test]
fn input_after_quit_is_not_polled() {
    let mut bench = three_clients();
    bench.pipeline("a", &["SETRANGE large 2000000 x"]);
    bench.write_lines("b", &["GET large", "QUIT"]);
    bench.settle();
    bench.write_lines("b", &["PING"]);
    bench.settle();
}

/// G3: a pipeline of exclusive scripts, each of them short, lets another client in.
#[test]
fn an_exclusive_turn_ends_after_a_millisecond() {
    let mut bench = three_clients();
    bench.write_lines("a", &[r#"EVAL "return redis.call('incr', 'k')" 0"#; 60]);
    let scripts = bench.owner(0);
    while bench.locks() == 0 {
        bench.step(scripts, Some(0));
    }
    bench.write_lines("b", &["GET k"]);
    let mut replies = Vec::new();
    while replies.is_empty() {
        bench.pass(std::time::Duration::from_micros(50));
        bench.step(scripts, Some(0));
        bench.step(bench.owner(1), None);
        replies = bench.replies("b");
    }
    assert!(replies[0].trim_matches('"').parse::<u32>().unwrap() < 20, "{replies:?}");
}

/// SCRIPT KILL waits until a running script is busy or has ended, as it does in Redis.
#[test]
fn an_early_script_kill_ends_the_script() {
    let mut bench = three_clients();
    bench.write_lines("a", &[r#"EVAL "while true do end" 0"#]);
    let script = bench.owner(0);
    assert_eq!(bench.step(script, Some(100)), Report::Stopped);
    bench.write_lines("b", &["SCRIPT KILL"]);
    bench.settle_beside_stopped();
    assert_eq!(bench.replies("b"), [""; 0]);
    bench.pass(std::time::Duration::from_secs(6));
    bench.step(script, Some(10));
    bench.settle_beside_stopped();
    assert_eq!(bench.replies("b"), ["OK"]);
    bench.settle();
    assert!(bench.replies("a")[0].contains("Script killed"));
}
