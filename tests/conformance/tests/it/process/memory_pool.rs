//! Ochre needs no larger container than Redis, and a command that does not fit loses nothing: R9.3.
//!
//! `ulimit -m` stands in for the container. Linux does not enforce it, so each test checks the peak.

use ochre_base::rng::Rng;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, TempDir, Value};

const MB: u64 = 1 << 20;
const LIMIT: u64 = 256 * MB;
const LIMITED: &[&str] = &["prlimit", "--rss=268435456"];
/// Lua code that takes 16 MB, and keeps it for a while.
const LARGE_TABLE: &str =
    "local t = {} for i = 1, 1e6 do t[i] = i end for i = 1, 2e6 do t[1] = i end";

fn container(options: &[&str]) -> Server {
    Server::start_behind(LIMITED, &Program::Ochre, &[&["--save", ""], options].concat())
}

#[track_caller]
fn assert_peak_below(server: &Server, bytes: u64) {
    let peak = server.resident().anonymous_peak();
    println!("peak resident memory: {} MB", peak / MB);
    assert!(peak < bytes);
}

/// Pushes `count` items of 10 kB to the list `q`.
fn fill_list(client: &mut Client, count: usize) {
    let script = "for i = 1, ARGV[1] do redis.call('RPUSH', KEYS[1], i .. ('x'):rep(1e4)) end";
    client.cmd(&["EVAL", script, "1", "q", &count.to_string()]);
    assert_eq!(client.integer("LLEN q"), count as i64);
}

fn queue(client: &mut Client, commands: &[&str]) {
    client.line("MULTI");
    for command in commands {
        assert_eq!(client.shown(command), "QUEUED");
    }
}

#[track_caller]
fn assert_whole_list(reply: &Value, count: usize) {
    let items = reply.items().unwrap_or_else(|| panic!("{}", ochre_testkit::line::show(reply)));
    assert_eq!(items.len(), count);

    let filler = "x".repeat(10_000);
    for (n, item) in (1..).zip(items) {
        assert!(item.bytes().unwrap() == format!("{n}{filler}").as_bytes(), "item {n}");
    }
}

fn lacks_memory(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if String::from_utf8_lossy(text).contains("not enough memory"))
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_transaction_drains_a_large_list_and_its_reply_costs_its_size_once() {
    let server = container(&[]);
    let client = &mut server.client();
    fill_list(client, 7000);
    let before = server.resident().anonymous_peak();

    queue(client, &["LRANGE q 0 -1", "DEL q"]);
    assert_whole_list(&client.line("EXEC").items().unwrap()[0], 7000);

    assert_eq!(client.integer("EXISTS q"), 0);
    assert_peak_below(&server, before + 75 * MB);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn dump_returns_a_large_list() {
    let server = container(&["--rdbcompression", "no"]);
    let client = &mut server.client();
    fill_list(client, 7000);

    assert!(client.line("DUMP q").bytes().is_some_and(|payload| payload.len() > 70_000_000));
    assert_peak_below(&server, LIMIT);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_script_returns_a_large_list() {
    let server = container(&[]);
    let client = &mut server.client();
    for script in [
        "return redis.call('LPOP', KEYS[1], 7000)",
        "local all = redis.call('LRANGE', KEYS[1], 0, -1) redis.call('DEL', KEYS[1]) return all",
    ] {
        fill_list(client, 7000);
        assert_whole_list(&client.cmd(&["EVAL", script, "1", "q"]), 7000);
    }
    assert_peak_below(&server, LIMIT);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_refusal_before_the_first_write_runs_nothing_and_one_after_it_closes_the_connection() {
    let server = container(&[]);
    let client = &mut server.client();
    fill_list(client, 13_000);

    let in_script = r#"EVAL "return redis.call('LRANGE', 'q', 0, -1)" 0"#;
    for read in ["LRANGE q 0 -1", "COPY q copy", in_script] {
        queue(client, &[read, "DEL q"]);
        let reply = client.line("EXEC");
        assert!(lacks_memory(&reply) && reply.error().unwrap().starts_with(b"EXECABORT"), "{read}");
    }
    let careless = "redis.pcall('LRANGE', 'q', 0, -1) return redis.call('DEL', 'q')";
    assert!(lacks_memory(&client.cmd(&["EVAL", careless, "0"])));
    assert_eq!(client.integer("LLEN q"), 13_000);

    queue(client, &["SET first 1", "LRANGE q 0 -1", "SETRANGE last 30000000 x"]);
    client.send_raw(b"PING\r\nEXEC\r\nDEL first\r\n");
    assert_eq!(client.until_closed(), b"+QUEUED\r\n");
    assert_eq!(server.client().integer("EXISTS first last"), 2);
    assert_peak_below(&server, LIMIT);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn no_write_follows_a_refusal_that_it_may_rely_on() {
    let server = container(&[]);
    let client = &mut server.client();
    fill_list(client, 13_000);

    for before in [
        ["DEL nothing", "LRANGE q 0 -1"],
        ["SET first 1", "COPY q copy"],
        ["DEL copy", "SORT q BY nosort STORE copy"],
        ["PING", r#"EVAL "redis.pcall('LRANGE', 'q', 0, -1) redis.call('PING')" 0"#],
        ["PING", r#"EVAL "pcall(string.rep, 'x', 2e8) redis.call('DEL', 'q')" 0"#],
    ] {
        queue(client, &[before[0], before[1], "DEL q"]);
        let reply = client.line("EXEC");
        assert!(lacks_memory(reply.items().map_or(&reply, |items| &items[2])), "{before:?}");
        assert_eq!(client.integer("LLEN q"), 13_000);
    }
    assert_peak_below(&server, LIMIT);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_preempted_function_leaves_no_trace_in_its_library() {
    let server = container(&["--io-threads", "4", "--busy-reply-threshold", "0"]);
    fill_list(&mut server.client(), 12_000);
    let library = format!(
        "#!lua name=l\nlocal running = 0 redis.register_function('f', function()
         running = running + 1 {LARGE_TABLE} running = running - 1 return running end)"
    );
    server.client().cmd(&["FUNCTION", "LOAD", &library]);

    let mut clients = Vec::from_iter((0..16).map(|_| server.client()));
    for (n, client) in clients.iter_mut().enumerate() {
        client.send(&["FCALL", "f", "1", &n.to_string()]);
    }
    for client in &mut clients {
        assert_eq!(client.reply(), Value::Integer(0));
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn the_reply_for_a_blocked_client_costs_its_size_once() {
    let server = container(&[]);
    let [client, waiter] = &mut [server.client(), server.client()];
    fill_list(client, 9000);
    let before = server.resident().anonymous_peak();

    waiter.send(&["BLMPOP", "0", "1", "ready", "LEFT", "COUNT", "9000"]);
    wait_until("the client is blocked", || client.info("clients", "blocked_clients") == "1");
    client.line("RENAME q ready");

    assert_whole_list(&waiter.reply().items().unwrap()[1], 9000);
    assert_peak_below(&server, before + 100 * MB);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_script_encodes_a_large_list() {
    let server = container(&[]);
    let client = &mut server.client();
    for encoder in ["cmsgpack.pack", "cjson.encode"] {
        fill_list(client, 4600);
        let script = format!("return {encoder}(redis.call('LPOP', KEYS[1], 4600))");
        let reply = client.cmd(&["EVAL", &script, "1", "q"]);
        assert!(reply.bytes().is_some_and(|bytes| bytes.len() > 46_000_000), "{encoder}");
    }
    assert_peak_below(&server, LIMIT);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn the_limit_of_a_command_ends_with_its_first_write() {
    let server = container(&["--command-memory-limit", "1mb"]);
    let client = &mut server.client();
    assert!(lacks_memory(&client.cmd(&["EVAL", LARGE_TABLE, "0"])));

    let script = format!("redis.call('INCR', 'n') {LARGE_TABLE} return redis.call('INCR', 'n')");
    assert_eq!(client.cmd(&["EVAL", &script, "0"]), Value::Integer(2));

    queue(client, &["INCR n", "SETRANGE large 4999999 x"]);
    assert_eq!(client.shown("EXEC"), "[(int) 3, (int) 5000000]");
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_large_script_reaches_the_aof_and_a_replica() {
    const OPTIONS: &[&str] =
        &["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0", "--save", ""];
    const SCRIPT: &str = "for i = 1, 7000 do redis.call('SET', i, ARGV[1]:rep(1e4)) end return 1";
    let dir = TempDir::new("large-script");
    let mut server = dir.run_behind(LIMITED, &Program::Ochre, OPTIONS);
    let client = &mut server.client();
    client.line("CONFIG SET repl-diskless-sync-delay 0");
    let replica = container(&["--replicaof", "127.0.0.1", &server.port().to_string()]);
    wait_until("the replica is online", || client.integer("WAIT 1 10") == 1);

    for letter in ["a", "b"] {
        assert_eq!(client.cmd(&["EVAL", SCRIPT, "0", letter]), Value::Integer(1));
        assert_eq!(client.integer("WAIT 1 0"), 1);
    }
    assert_peak_below(&server, LIMIT);
    server.kill();

    for server in [replica, dir.run_behind(LIMITED, &Program::Ochre, OPTIONS)] {
        let client = &mut server.client();
        wait_until("the data is loaded", || client.info("persistence", "loading") == "0");
        assert_eq!(client.shown("GETRANGE 7000 -1 -1"), r#""b""#);
        assert_peak_below(&server, LIMIT);
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn scripts_that_fit_one_at_a_time_all_succeed_at_once() {
    let server = container(&["--io-threads", "4", "--busy-reply-threshold", "0"]);
    fill_list(&mut server.client(), 7000);
    let writes_first = format!("local n = redis.call('INCR', KEYS[1]) {LARGE_TABLE} return n");
    let writes_last =
        format!("pcall(function() {LARGE_TABLE} end) return redis.call('INCR', KEYS[1])");

    let mut clients = Vec::from_iter((0..16).map(|_| server.client()));
    for (round, early_writers) in (1..).zip([0, 8, 16]) {
        for (n, client) in clients.iter_mut().enumerate() {
            let script = if n < early_writers { &writes_first } else { &writes_last };
            client.send(&["EVAL", script, "1", &n.to_string()]);
        }
        for client in &mut clients {
            assert_eq!(client.reply(), Value::Integer(round));
        }
    }

    assert_eq!(clients[0].info("stats", "total_error_replies"), "0");
    assert_peak_below(&server, LIMIT);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn no_command_can_exhaust_the_process() {
    let server = container(&[]);
    let client = &mut server.client();
    let text = "x".repeat(1 << 20);
    client.cmd(&["HSET", "hash", "field", &text]);
    client.cmd(&["JSON.SET", "json", "$", &format!("[\"{text}\"]")]);

    assert!(lacks_memory(&client.line("HRANDFIELD hash -2000 WITHVALUES")));
    assert!(lacks_memory(&client.cmd(&[
        "JSON.GET",
        "json",
        &format!("$[0{}]", ",0".repeat(2000))
    ])));
    for script in [
        "while true do s = s .. s end",
        "local t = {} for i = 1, 1e3 do t[i] = s end return cjson.encode(t)",
        "local t = {} for i = 1, 1e3 do t[i] = s end return t",
        "for i = 1, 1e3 do redis.call('SET', i, s) end",
    ] {
        let script = format!("redis.call('INCR', 'n') local s = ('x'):rep(1e6) {script}");
        assert!(lacks_memory(&client.cmd(&["EVAL", &script, "0"])), "{script}");
    }
    assert_peak_below(&server, LIMIT);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_buffer_that_doubles_stays_within_the_limit_beside_free_pages() {
    let server = container(&[]);
    let client = &mut server.client();
    client.cmd(&["JSON.SET", "json", "$", &format!("[\"{}\"]", "x".repeat(1 << 20))]);
    let copies = format!("$[0{}]", ",0".repeat(2000));

    // The allocator keeps the pages of the list for some seconds.
    for items in (6000..20_000).step_by(1000) {
        client.line("MEMORY PURGE");
        fill_list(client, items);
        client.line("DEL q");
        assert!(lacks_memory(&client.cmd(&["JSON.GET", "json", &copies])));
    }
    assert_peak_below(&server, LIMIT);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_move_of_a_large_element_needs_room_for_one_copy_and_is_refused_without_it() {
    const MOVES: [&str; 2] = ["LMOVE a b LEFT RIGHT", "LMOVEM b a RIGHT LEFT"];
    let server = container(&[]);
    let client = &mut server.client();
    client.cmd(&["RPUSH", "a", &"x".repeat(60 << 20)]);
    fill_list(client, 9000);

    for command in MOVES {
        assert_eq!(client.line(command).error(), None, "{command}");
    }
    assert_peak_below(&server, LIMIT);

    client.line("SETRANGE ballast 60000000 x");
    for command in ["LMOVE a b LEFT RIGHT", "LMOVEM a b LEFT RIGHT"] {
        assert!(lacks_memory(&client.line(command)), "{command}");
    }
    assert_eq!([client.integer("LLEN a"), client.integer("LLEN b")], [1, 0]);
    assert_peak_below(&server, LIMIT);
}

/// Starts a server whose vectors fit into `maxmemory`, but whose indexes will not.
fn server_with_vectors(policy: &str) -> Server {
    let server = container(&["--maxmemory", "40mb", "--maxmemory-policy", policy]);
    let client = &mut server.client();
    let mut rng = Rng::new(1);
    for key in 0..6000 {
        let vector = (1.0 + rng.below(1000) as f32).to_le_bytes().repeat(1024);
        client.cmd(&[b"HSET", key.to_string().as_bytes(), b"v", &vector]);
    }
    server
}

/// Opens a transaction that creates the vector indexes `a` to `d`.
fn queue_indexes(client: &mut Client) {
    const SCHEMA: &str = "SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 1024 DISTANCE_METRIC L2";
    let creations = ["a", "b", "c", "d"].map(|name| format!("FT.CREATE {name} {SCHEMA}"));
    queue(client, &creations.each_ref().map(String::as_str));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn building_an_index_obeys_maxmemory() {
    for policy in ["noeviction", "volatile-lru", "allkeys-lru"] {
        let server = server_with_vectors(policy);
        let client = &mut server.client();
        let before = server.resident().anonymous_peak();

        queue_indexes(client);
        client.line("EXEC");
        let found = client.shown("FT.SEARCH d * LIMIT 0 0");
        assert_peak_below(&server, before + 45 * MB);

        if policy == "allkeys-lru" {
            assert!(found.starts_with("[(int)"), "{found}");
        } else {
            assert!(found.contains("OOM"), "{policy}: {found}");
            let dropped = client.shown("FT.DROPINDEX a DD");
            assert!(dropped.contains("OOM"), "{policy}: {dropped}");

            client.line("CONFIG SET maxmemory 0");
            assert_eq!(client.shown("FT.SEARCH d * LIMIT 0 0"), "[(int) 6000]");
        }
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn building_an_index_stays_paused_while_a_slow_command_holds_all_shards() {
    let server = server_with_vectors("volatile-lru");
    let client = &mut server.client();
    queue_indexes(client);
    client.line("EXEC");
    assert!(client.shown("FT.SEARCH d * LIMIT 0 0").contains("OOM"));

    let script = "for i = 1, 100 do redis.call('KEYS', 'none*') end \
                  return redis.call('FT.SEARCH', 'd', '*', 'LIMIT', 0, 0)";
    let found = ochre_testkit::line::show(&client.cmd(&["EVAL", script, "0"]));
    assert!(found.contains("OOM the index is incomplete"), "{found}");
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn building_an_index_pauses_while_eviction_is_suspended() {
    let server = server_with_vectors("allkeys-lru");
    let client = &mut server.client();
    let before = server.resident().anonymous_peak();

    queue_indexes(client);
    client.line("CLIENT PAUSE 600000 WRITE");
    client.line("EXEC");
    let found = client.shown("FT.SEARCH d * LIMIT 0 0");
    assert!(found.contains("OOM"), "{found}");
    assert_eq!(client.integer("DBSIZE"), 6000);

    client.line("CLIENT UNPAUSE");
    wait_until("the index is built", || {
        client.shown("FT.SEARCH d * LIMIT 0 0").starts_with("[(int)")
    });
    assert_peak_below(&server, before + 45 * MB);
}
