//! The memory of a running command belongs to that command, and has one limit: R9.3.

use std::process::Command;

use ochre_base::rng::Rng;
use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::sample::{self, Choices};
use ochre_testkit::{Client, Server, Value, line};

const MB: u64 = 1 << 20;

/// The bytes that count towards `maxmemory`.
fn counted(client: &mut Client) -> u64 {
    let info = crate::support::reply_text(client, &["INFO", "memory"]);
    let field = |name| -> u64 {
        info.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
    };
    field("used_memory:") - field("mem_not_counted_for_evict:")
}

/// Sets `maxmemory` so many bytes above what the data takes.
fn leave_room(client: &mut Client, bytes: u64) {
    let limit = counted(client) + bytes;
    assert_eq!(client.shown(&format!("CONFIG SET maxmemory {limit}")), "OK");
}

/// Runs `work` while another client writes. Each write must succeed.
fn beside_a_writer(server: &Server, work: impl FnOnce() + Send) {
    let mut writer = server.client();
    std::thread::scope(|scope| {
        let worker = scope.spawn(work);
        while !worker.is_finished() {
            assert_eq!(writer.shown("SET written 1"), "OK");
        }
    });
}

#[track_caller]
fn is_over_budget<A: AsRef<[u8]>>(client: &mut Client, command: &[A]) {
    let start = |text: String| String::from_iter(text.chars().take(200));
    let reply = start(line::show(&client.cmd(command)));
    assert!(reply.contains("not enough memory"), "{}: {reply}", start(line::quoted(command)));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn no_read_evicts_a_key() {
    let server = Server::ochre(&[
        "--maxmemory-policy",
        "allkeys-lru",
        "--command-memory-limit",
        "16mb",
        "--save",
        "",
    ]);
    let mut client = server.client();
    sample::fill(&mut client, 20_000);
    client.line("FT.SEARCH idx * LIMIT 0 0");
    let rows = sample::rows(&mut client);
    let reads = Vec::from_iter(
        rows.iter().filter(|row| row.flags.contains("readonly") && !row.flags.contains("blocking")),
    );
    assert!(reads.len() > 150, "{} reads", reads.len());
    beside_a_writer(&server, || {
        let mut rng = Rng::new(1);
        let mut never_valid = Vec::new();
        for row in reads {
            // The first call of a command allocates its statistics.
            leave_room(&mut client, MB / 2);
            let commands = (0..200).map(|_| {
                let bytes: [u8; 64] = std::array::from_fn(|_| rng.next_u64() as u8);
                row.command(&mut Choices(&bytes))
            });
            let valid = commands.filter(|command| !matches!(client.cmd(command), Value::Error(_)));
            if valid.take(6).count() == 0 {
                never_valid.push(&row.name);
            }
            assert_eq!(client.info("stats", "evicted_keys"), "0", "{}", row.name);
        }
        assert!(never_valid.len() < 20, "{never_valid:?}");
    });
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn no_script_evicts_a_key_or_causes_oom() {
    for policy in ["allkeys-lru", "noeviction"] {
        let server = Server::ochre(&["--maxmemory-policy", policy, "--save", ""]);
        let mut client = server.client();
        client.line(r#"EVAL "for i = 1, 1e5 do redis.call('SADD', KEYS[1], 'm' .. i) end" 1 set"#);
        leave_room(&mut client, 2 * MB);
        beside_a_writer(&server, || {
            for script in [
                "local t = {} for i = 1, 1e6 do t[i] = i end return 1",
                "return #redis.call('SMEMBERS', KEYS[1])",
                "return #redis.call('ECHO', ('x'):rep(4e6))",
                "redis.pcall('GET', ('x'):rep(4e6), {}) return 1",
                "for i = 1, 2e5 do redis.call('SCARD', KEYS[1]) end return 1",
                "return #redis.call('SORT_RO', KEYS[1], 'ALPHA', 'LIMIT', 0, 1)",
            ] {
                assert!(client.cmd(&["EVAL_RO", script, "1", "set"]).integer().is_some());
            }
        });
        assert_eq!(client.shown("SET after 1"), "OK");
        assert_eq!(client.info("stats", "evicted_keys"), "0");
    }
}

#[test]
fn the_state_of_a_client_causes_no_oom() {
    let server = Server::ochre(&["--save", ""]);
    let mut admin = server.client();
    let long = "x".repeat(4 << 20);
    leave_room(&mut admin, 2 * MB);
    beside_a_writer(&server, || {
        for command in [
            &["GET", &long][..],
            &["WATCH", &long],
            &["CLIENT", "SETNAME", &long],
            &["CLIENT", "SETINFO", "lib-name", &long],
            &["SUBSCRIBE", &long],
            &["PSUBSCRIBE", &long],
            &["EVAL_RO", "return 1", "1", &long],
        ] {
            let mut client = server.client();
            client.line("CLIENT TRACKING on");
            assert!(!matches!(client.cmd(command), Value::Error(_)), "{}", command[0]);
            assert_eq!(admin.shown("SET after 1"), "OK", "{}", command[0]);
        }
        let mut blocked = server.client();
        blocked.send(&["XREAD", "BLOCK", "0", "STREAMS", &long, "$"]);
        let mut unfinished = server.client();
        let request = format!("*900000\r\n{}", "$1\r\na\r\n".repeat(500_000));
        unfinished.send_raw(request.as_bytes());
        wait_until("both requests are read", || {
            let list = admin.line("CLIENT LIST");
            let list = String::from_utf8_lossy(list.bytes().unwrap());
            let is_read = list.contains(&format!("qbuf={} ", request.len()));
            is_read && admin.info("clients", "blocked_clients") == "1"
        });
        assert_eq!(admin.shown("SET after 1"), "OK");
    });
}

#[test]
fn the_tracking_table_is_bounded_in_bytes() {
    let server = Server::ochre(&["--tracking-table-max-keys", "100"]);
    let mut client = server.client();
    client.line("CLIENT TRACKING on");
    for letter in ["a", "b", "c", "d"] {
        client.cmd(&["GET", &letter.repeat(400_000)]);
    }
    wait_for("the table is trimmed", || {
        client.info("stats", "tracking_total_keys").parse().ok().filter(|keys: &u64| *keys <= 2)
    });
}

#[test]
fn eviction_counts_the_memory_that_an_index_will_free() {
    let server = Server::ochre(&["--maxmemory-policy", "allkeys-lru", "--save", ""]);
    let mut client = server.client();
    let empty = counted(&mut client);
    client.line("FT.CREATE i SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 512 DISTANCE_METRIC L2");
    let mut rng = Rng::new(1);
    for key in 0..4000 {
        let vector = Vec::from_iter((0..512).flat_map(|_| (rng.below(1000) as f32).to_le_bytes()));
        client.cmd(&[b"HSET", key.to_string().as_bytes(), b"v", &vector]);
    }
    client.line("FT.SEARCH i * LIMIT 0 0");
    let half = empty.midpoint(counted(&mut client));
    client.line(&format!("CONFIG SET maxmemory {half}"));
    wait_until("half of the memory is free", || {
        client.line("SET written 1");
        counted(&mut client) < half + MB
    });
    let kept = client.integer("DBSIZE");
    assert!((1400..2400).contains(&kept), "{kept} keys are left");
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_small_request_cannot_take_much_memory() {
    let server = Server::ochre(&["--command-memory-limit", "16mb", "--save", ""]);
    let client = &mut server.client();
    // On a busy machine, a query would reach its timeout before its budget.
    assert_eq!(client.shown("CONFIG SET search-timeout 600000"), "OK");
    let text = "word ".repeat(200_000);
    client.line("FT.CREATE j ON JSON SCHEMA $.n AS n NUMERIC");
    client.line("FT.CREATE h SCHEMA text TEXT");
    client.cmd(&["JSON.SET", "json", "$", &format!("[\"{text}\"]")]);
    client.cmd(&["JSON.SET", "deep", "$", &["[".repeat(100), "]".repeat(100)].concat()]);
    client.cmd(&["HSET", "hash", "text", &text]);
    client.line("TS.ADD ts 0 1");
    client.line("TS.ADD ts 9000000000000 1");
    let many = format!("$[0{}]", ",0".repeat(2000));
    let tag = "t".repeat(256);
    is_over_budget(client, &["FT.SEARCH", "j", "*", "RETURN", "1", &many, "DIALECT", "3"]);
    is_over_budget(client, &["JSON.GET", "json", &many]);
    is_over_budget(client, &["JSON.GET", "deep", "INDENT", &text, "$"]);
    is_over_budget(client, &["FT.SEARCH", "h", "word", "HIGHLIGHT", "TAGS", &tag, &tag]);
    let word = "w".repeat(1_000_000);
    for query in ["$p ", "\"$p\" "].map(|part| part.repeat(300)) {
        is_over_budget(
            client,
            &["FT.SEARCH", "h", &query, "PARAMS", "2", "p", &word, "DIALECT", "2"],
        );
    }
    let copies = String::from_iter((0..200).map(|n| format!(" APPLY upper(@text) AS t{n}")));
    let aggregate = format!("FT.AGGREGATE h * LOAD 1 text{copies}");
    is_over_budget(client, &line::words(&aggregate));
    is_over_budget(client, &[&["HMGET", "hash"][..], &["text"; 2000]].concat());
    is_over_budget(client, &[&["COMMAND", "DOCS"][..], &["cluster"; 100_000]].concat());
    for command in [
        "HRANDFIELD hash -2000 WITHVALUES",
        "TS.RANGE ts - + AGGREGATION sum 1 EMPTY",
        r#"EVAL "local s = 'x' while true do s = s .. s end" 0"#,
        r#"EVAL "return assert(loadstring(('x = 1 '):rep(1e6)))" 0"#,
        r#"EVAL "local s, t = ('x'):rep(4e6), {} for i = 1, 100 do t[i] = s end return redis.pcall('MGET', unpack(t))" 0"#,
    ] {
        is_over_budget(client, &line::words(command));
    }
    client.line("MULTI");
    for _ in 0..2000 {
        client.line("COMMAND DOCS");
    }
    assert!(client.shown("EXEC").starts_with("(err) EXECABORT"));
    assert!(server.resident().peak() < 250 * MB, "{} MB", server.resident().peak() / MB);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_write_over_its_budget_has_changed_nothing() {
    let server = crate::support::debug_server(&["--save", ""]);
    let client = &mut server.client();
    sample::fill(client, 5000);
    let long = format!("\"{}\"", "x".repeat(50_000));
    client.line("SETRANGE large 1000000 x");
    client.line("CONFIG SET command-memory-limit 100kb");
    let before = client.line("DEBUG DIGEST");
    is_over_budget(client, &["JSON.SET", "json", "$.a[*].n", &long]);
    for command in [
        "SETRANGE string 100000000 x",
        "SETBIT bitmap 800000000 1",
        "SORT set ALPHA STORE list",
        "SUNIONSTORE hash set set",
        "ZUNIONSTORE list 2 sorted-set geo",
        "COPY sorted-set string REPLACE",
        "BF.RESERVE new 0.0001 10000000",
        "BF.RESERVE new 0.01 1000000",
        "CF.RESERVE new 1000000",
        "CMS.INITBYDIM new 250000 1",
        "TOPK.RESERVE new 1 125000 1 0.9",
        "BITOP NOT new large",
        "BITOP OR string large large",
    ] {
        is_over_budget(client, &line::words(command));
    }
    assert_eq!(client.line("DEBUG DIGEST"), before);
}

#[test]
fn a_write_over_its_budget_is_not_logged() {
    let server = crate::support::debug_server(&["--appendonly", "yes"]);
    let client = &mut server.client();
    client.cmd(&["ZADD", "source", "1", &"m".repeat(1_000_000)]);
    client.line("CONFIG SET command-memory-limit 100kb");
    is_over_budget(client, &line::words("ZUNIONSTORE new 1 source AGGREGATE COUNT"));
    client.line("CONFIG SET command-memory-limit 0");
    assert_eq!(client.shown("DEBUG LOADAOF"), "OK");
    assert_eq!(client.integer("EXISTS new"), 0);
}

#[test]
fn a_sketch_costs_its_full_size() {
    let server = crate::support::debug_server(&["--save", ""]);
    let client = &mut server.client();
    let empty = counted(client);
    client.line("BF.RESERVE large 0.01 3000000");
    assert!(counted(client) > empty + 3 * MB);
    let payload = client.line("DUMP large");
    let header = client.line("BF.SCANDUMP large 0");
    let header = header.items().unwrap()[1].bytes().unwrap();
    client.line("BF.RESERVE bloom 1e-100 2 EXPANSION 32768");
    client.line("CF.RESERVE cuckoo 128 BUCKETSIZE 1 EXPANSION 32768");
    client.line("CF.INSERT cuckoo ITEMS a a");
    let before = client.line("DEBUG DIGEST");
    client.line("CONFIG SET command-memory-limit 1mb");
    for command in ["DUMP large", "BF.MADD bloom a b c", "CF.ADD cuckoo a"] {
        is_over_budget(client, &line::words(command));
    }
    is_over_budget(client, &[&b"RESTORE"[..], b"new", b"0", payload.bytes().unwrap()]);
    is_over_budget(client, &[&b"BF.LOADCHUNK"[..], b"new", b"1", header]);
    assert_eq!(client.shown("DEBUG RELOAD"), "OK");
    assert_eq!(client.line("DEBUG DIGEST"), before);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn the_memory_budget_adapts_to_a_lowered_address_space_limit() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let statm = std::fs::read_to_string(format!("/proc/{}/statm", server.pid())).unwrap();
    let pages: u64 = statm.split(' ').next().unwrap().parse().unwrap();
    let limit = format!("--as={}", pages * 4096 + 1000 * MB);
    assert!(
        Command::new("prlimit")
            .arg(format!("--pid={}", server.pid()))
            .arg(limit)
            .status()
            .unwrap()
            .success()
    );
    is_over_budget(&mut client, &["EVAL", "local s = 'x' while true do s = s .. s end", "0"]);
    assert_eq!(client.shown("PING"), "PONG");
}
