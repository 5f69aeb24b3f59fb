//! At the limit of a container, a transaction or a script runs whole or not at all: R1.10, R9.3.
//!
//! `ulimit -m` stands in for the container, as in [`super::pressure`].

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server, Value, push_command, tier};

use super::pressure::{CONTAINER, MB, assert_peak_below, container};

/// A full cache of 48 MB, of values so small that an evicted one frees no page by itself.
fn full_cache(options: &[&str]) -> Option<Server> {
    if !tier::has_from_linux("the size of anonymous memory") {
        return None;
    }
    let cache = [
        "--maxmemory",
        "48mb",
        "--maxmemory-policy",
        "allkeys-lru",
        "--enable-debug-command",
        "yes",
    ];
    let server = container(CONTAINER, &[&cache, options].concat());
    let client = &mut server.client();
    for part in 0..50 {
        client.ok(&format!("DEBUG POPULATE 1000 old{part} 1000"));
    }
    assert!(client.stat("evicted_keys") > 0);
    Some(server)
}

/// Sends a transaction with `count` values of `bytes` between a debit and a credit. Returns EXEC's reply.
pub(super) fn transfer(client: &mut Client, count: usize, bytes: usize) -> Value {
    let value = "v".repeat(bytes);
    let mut request = b"MULTI\r\nSET debit 1\r\n".to_vec();
    (0..count).for_each(|n| push_command(&mut request, &["SET", &format!("new{n}"), &value]));
    request.extend_from_slice(b"SET credit 1\r\nEXEC\r\n");

    client.send_raw(&request);
    (0..count + 4).map(|_| client.reply()).last().unwrap()
}

#[track_caller]
pub(super) fn assert_whole(reply: &Value) {
    let replies = reply.items().unwrap_or_else(|| panic!("{}", ochre_testkit::line::show(reply)));
    assert_eq!(replies.iter().find_map(Value::error), None);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_full_cache_runs_a_large_transaction_of_small_commands() {
    for (appendonly, count, bytes) in
        [("no", 24_000, 1000), ("no", 4000, 10_000), ("yes", 16_000, 1000)]
    {
        let Some(server) = full_cache(&["--appendonly", appendonly]) else { return };
        let client = &mut server.client();
        assert_whole(&transfer(client, count, bytes));

        assert_eq!(client.integer("EXISTS credit"), 1);
        let used: u64 = client.info("memory", "used_memory").parse().unwrap();
        assert!(used > 28 * MB, "only {} MB are left", used / MB);
        assert_peak_below(&server, CONTAINER);
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_full_cache_runs_a_transaction_that_lets_one_string_grow() {
    for (appendonly, count) in [("no", 14), ("yes", 10)] {
        let Some(server) = full_cache(&["--appendonly", appendonly]) else { return };
        let part = "v".repeat(1 << 20);
        let mut request = b"MULTI\r\n".to_vec();
        (0..count).for_each(|_| push_command(&mut request, &["APPEND", "log", &part]));
        request.extend_from_slice(b"EXEC\r\n");

        let client = &mut server.client();
        client.send_raw(&request);
        assert_whole(&(0..count + 2).map(|_| client.reply()).last().unwrap());
        assert_peak_below(&server, CONTAINER);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_transaction_that_can_never_fit_runs_nothing_and_evicts_nothing() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let options =
        ["--maxmemory", "48mb", "--maxmemory-policy", "allkeys-lru", "--appendonly", "yes"];
    let server = container(CONTAINER, &options);
    let client = &mut server.client();
    assert_whole(&transfer(client, 500, 10_000));
    client.line("DEL debit credit");

    // The first queue fits, but not twice. The second one does not even fit once.
    for count in [4500, 9000] {
        let reply = transfer(client, count, 10_000);
        assert!(reply.error().is_some_and(|it| it.starts_with(b"EXECABORT")), "{count}");
        assert_eq!([client.integer("EXISTS debit credit"), client.integer("DBSIZE")], [0, 500]);
    }
    assert_peak_below(&server, CONTAINER);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_transaction_or_script_that_stops_halfway_says_so_in_its_reply_and_in_the_log() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let server = container(CONTAINER, &[]);
    let client = &mut server.client();
    const HALFWAY: &str =
        "more memory than the server has left beside the data. Its earlier writes stay";

    client.send_raw(
        b"MULTI\r\nSET debit 1\r\nSETRANGE large 100000000 x\r\nSET credit 1\r\nEXEC\r\n",
    );
    let reply = ochre_testkit::line::show(&[(); 5].map(|()| client.reply())[4]);
    assert!(reply.contains("for command 2") && reply.contains(HALFWAY), "{reply}");
    assert_eq!(client.shown("MGET debit credit"), r#"["1", (nil)]"#);

    let script = "redis.call('INCR', 'debit') redis.call('SETRANGE', 'large', 100000000, 'x')";
    assert!(ochre_testkit::line::show(&client.cmd(&["EVAL", script, "0"])).contains(HALFWAY));
    let log = server.log();
    assert!(log.matches(HALFWAY).count() == 2 && !log.contains("its writes have run"), "{log}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_script_that_catches_the_refusal_of_a_copy_cannot_delete_the_original() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let server = container(CONTAINER, &["--appendonly", "yes"]);
    let client = &mut server.client();
    client.ok("SET original 1");

    // The argument fits beside the script once, but not a second time for the log.
    let script = "local s = ('x'):rep(1e6) local t = {} for i = 1, 45 do t[i] = s end \
                  redis.pcall('RPUSH', 'copy', unpack(t)) return redis.call('DEL', 'original')";
    assert!(client.cmd(&["EVAL", script, "0"]).error().is_some());
    assert_eq!(client.shown("KEYS *"), r#"["original"]"#);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_script_that_has_written_waits_for_a_slow_one_that_has_only_published() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let server = container(128 * MB, &["--busy-reply-threshold", "0", "--io-threads", "2"]);
    let [slow, writer, listener] = &mut [(); 3].map(|()| server.client());
    listener.line("SUBSCRIBE news");

    // It keeps 70 MB for longer than a command waits for one that shows no sign of life.
    let hold = "local t = {} for i = 1, 70 do t[i] = ('x'):rep(1e6) .. i end";
    let spin = "local began = os.clock() while os.clock() < began + 3 do end";
    let publishes = format!(
        "{hold} redis.call('PUBLISH', 'news', 'now') {spin} t = nil collectgarbage() return 1"
    );
    slow.send(&["EVAL", &publishes, "1", "a"]);
    wait_until("it holds its memory", || {
        let bytes = writer.info("memory", "mem_holder_commands");
        bytes.split(['=', ',']).nth(1).unwrap().parse::<u64>().unwrap() > 60 * MB
    });

    let writes = format!("redis.call('INCR', KEYS[1]) {hold} return redis.call('INCR', KEYS[1])");
    assert_eq!(writer.cmd(&["EVAL", &writes, "1", "b"]), Value::Integer(2));
    assert_eq!(slow.reply(), Value::Integer(1));
    assert_peak_below(&server, 128 * MB);
}

#[test]
fn clients_that_gave_up_waiting_leave_their_places_to_new_ones() {
    let server = Server::ochre(&["--maxclients", "5"]);
    let admin = &mut server.client();
    admin.ok("CLIENT PAUSE 600000 WRITE");

    for round in 1..=20 {
        let mut client = server.client();
        assert_eq!(client.shown("PING"), "PONG", "round {round}");
        let waits = format!("id={} ", client.integer("CLIENT ID"));
        client.send(&["INCR", "n"]);
        wait_until("it waits", || {
            let list = crate::support::reply_text(admin, &["CLIENT", "LIST"]);
            list.lines().any(|line| line.starts_with(&waits) && line.contains("wait=client-pause"))
        });
        drop(client);
    }

    // The commands of those whose places were not needed still run.
    admin.ok("CLIENT UNPAUSE");
    wait_until("they have run", || admin.shown("GET n") == r#""4""#);
}
