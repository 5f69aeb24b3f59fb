//! The modes whose output depends on time or chance.

use std::io::{BufRead, BufReader};

use ochre_testkit::{Program, Server, TempDir};

use crate::{CLI, cli, command, run};

/// Runs a mode without an end until a line has `expected`. `then` runs after each other line.
fn until_line(server: &Server, line: &str, expected: &str, mut then: impl FnMut()) {
    let mut child = command(CLI, &format!("-p {} {line}", server.port())).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().take(100);
    let is_found = lines.any(|line| {
        line.unwrap().contains(expected) || {
            then();
            false
        }
    });
    child.kill().and_then(|()| child.wait()).unwrap();
    assert!(is_found, "{line} never printed {expected}");
}

#[test]
fn watching_modes_print_what_happens() {
    let server =
        Server::ochre(&["--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1"]);
    let write = || drop(server.client().line("MSET a 1 b 2"));
    until_line(&server, "monitor", r#""MSET" "a" "1""#, write);
    until_line(&server, "--stat -i 0.01", "2          ", write);
    until_line(&server, "--replica", r#""MSET","a","1""#, write);
    until_line(&server, "subscribe news", "hello", || {
        drop(server.client().line("PUBLISH news hello"));
    });
    until_line(&server, "--latency-history -i 0.05", "seconds range", || ());
    until_line(&server, "--latency-dist -i 0.05", "Q\x1b[48;5;0m?", || ());
    until_line(&server, "--lru-test 100", "Gets/sec | Hits: ", || ());
    assert_eq!(cli(&server, "--latency -i 0.05 --csv").ends(0, &[]).output.split(',').count(), 4);
    cli(&server, "--intrinsic-latency 0.01").ends(0, &["total runs"]);
}

#[test]
fn the_advice_on_sizes_fails_no_check() {
    let server = Server::ochre(&["--enable-debug-command", "yes"]);
    let mut client = server.client();
    cli(&server, "--sizing").ends(0, &["needs a primary with maxmemory", "too few strings"]);

    client.line("CONFIG SET maxmemory 64mb maxmemory-policy allkeys-lru");
    client.line("DEBUG POPULATE 5000 cart 500");
    cli(&server, "--sizing").ends(0, &["too little traffic", "set: value-compression yes"]);
    cli(&server, "--sizing")
        .ends(0, &["a maxmemory of 64.00M would hold about 9", "set: maxdisk 12"]);

    client.line("CONFIG SET value-compression yes");
    ochre_testkit::raw::wait_until("the dictionary", || {
        client.info("cache", "compressed_values") == "5000"
    });
    let raw_size = "Values of 2.38M are compressed";
    cli(&server, "--sizing").ends(0, &[raw_size]);
    cli(&server, "--doctor").ends(0, &[raw_size]);
    let check = cli(&server, &format!("--switch-check 127.0.0.1:{}", server.port()));
    assert!(check.output.contains(raw_size));

    // These reads make the keys raw, so they come last.
    ochre_testkit::raw::wait_until("the curve", || {
        client.cmd(&["EVAL", "for n = 1, 5000 do redis.call('GET', 'cart:' .. n - 1) end", "0"]);
        client.info("cache", "curve_status") == "ok"
    });
    cli(&server, "--sizing").ends(0, &["100.0 %  maxmemory 16mb", "allkeys-adaptive"]);
}

/// The cache holds about 170 of 400 pages, and would hold all of them compressed.
#[test]
fn a_cache_of_few_large_values_learns_the_hits_that_compression_would_give() {
    const READ_THROUGH: &str = "for _ = 1, 500 do local key = math.random(400) \
        if not redis.call('GET', key) then return redis.call('SET', key, ARGV[1]) end end";

    let server = Server::ochre(&["--maxmemory-policy", "allkeys-lru"]);
    let mut client = server.client();
    let page = include_str!("modes.rs").repeat(20)[..40_000].to_owned();
    let empty: usize = client.info("memory", "used_memory").parse().unwrap();
    client.line(&format!("CONFIG SET maxmemory {}", empty + 170 * page.len()));

    ochre_testkit::raw::wait_until("the curve", || {
        for _ in 0..500 {
            client.cmd(&["EVAL", READ_THROUGH, "0", &page]);
        }
        client.shown("INFO cache").contains("curve_400")
    });
    cli(&server, "--sizing").ends(0, &["value-compression yes", "and hit at least"]);

    let output = cli(&server, "--sizing --json").ends(0, &[]).output.clone();
    let advice: serde_json::Value = serde_json::from_str(&output).unwrap();
    assert!(advice["curve"][2]["hit_ratio"].as_f64().unwrap() < 0.6, "{advice}");
    assert!(advice["compression_would_hit"].as_f64().unwrap() > 0.85, "{advice}");

    client.line(&format!("CONFIG SET maxmemory {}", empty + 30 * page.len()));
    ochre_testkit::raw::wait_until("too few keys", || {
        client.info("cache", "curve_status") == "too-few-keys"
    });
    assert!(!cli(&server, "--sizing").ends(0, &["too few keys"]).output.contains("again later"));
}

#[test]
fn prefixes_cover_each_database_and_names_without_a_colon() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    for (db, word) in [(1, "user_"), (5, "cart")] {
        client.line(&format!("SELECT {db}"));
        client.line(&format!(
            "MSET{}",
            String::from_iter((0..200).map(|id| format!(" {word}{id} v")))
        ));
    }

    let rows = ["200  string  user_{id}\n", "of db 1,", "200  string  cart{id}\n", "of db 5,"];
    cli(&server, "--prefixes").ends(0, &rows);
    assert!(!cli(&server, "--prefixes -n 0").ends(0, &["0 keys of db 0"]).output.contains("{id}"));
}

#[test]
fn prefixes_slow_commands_and_hot_keys_are_tables() {
    let server = Server::ochre(&["--enable-debug-command", "yes"]);
    let mut client = server.client();
    client.line("DEBUG POPULATE 3000 cart 100");
    client.cmd(&["SET", "\x1b[2J", "v"]);
    let prefixes = cli(&server, "--prefixes");
    prefixes.ends(0, &["keys    type  pattern", "3000  string  cart:{id}", "all 3001 keys"]);
    assert!(!prefixes.output.contains('\x1b'));
    client.line("DEBUG SLEEP 0.02");
    cli(&server, "--slow --top 1").ends(0, &["waited", " s ago ", "  DEBUG SLEEP 0.02\n"]);
    cli(&server, "--hotkeys").ends(0, &["for 5 seconds", "No key was used."]);
    client.line("HOTKEYS START METRICS 2 CPU NET");
    client.line("GET cart:7");
    cli(&server, "--hotkeys").ends(0, &["counts so far", "traffic  key", "B  \"cart:7\""]);
}

#[test]
fn the_doctor_names_a_pause_of_all_commands() {
    let server = Server::ochre(&[]);
    server.client().line("CLIENT PAUSE 600000 ALL");
    cli(&server, "-n 1 -3 --doctor").ends(1, &["All commands wait in a pause"]);
}

#[test]
fn keys_are_ranked() {
    // Without `lfu-decay-time 0`, the counter would fall by one when a new minute begins.
    let counting = ["--lfu-log-factor", "0", "--lfu-decay-time", "0"];
    let server = Server::ochre(&[&["--maxmemory-policy", "allkeys-lfu"], &counting[..]].concat());
    let fill = String::from_iter(
        (0..3000).map(|key| format!("rpush list:{} {key}\r\nget hot\r\n", key % 1499)),
    );
    run(
        &mut command(CLI, &format!("-p {} --pipe", server.port())),
        format!("set hot 1\r\n{fill}rpush list:1 x").as_bytes(),
    )
    .ends(0, &["errors: 0, replies: 6002"]);
    cli(&server, "--bigkeys").ends(
        0,
        &["Sampled 1500 keys", r#"found "list:1" has 4 items"#, "1499 lists with 3001 items"],
    );
    cli(&server, "--hotkeys --hotkeys-count 1").ends(0, &["counter: 255\tkeyname: \"hot\""]);
    cli(&server, "--keystats").ends(0, &["Keys sampled: 1500", "100.0000%"]);
    assert_eq!(cli(&server, "--scan").output.lines().count(), 1500);
}

#[test]
fn a_snapshot_is_downloaded_whole_or_not_at_all() {
    for (program, is_diskless) in [
        (Program::Ochre, "yes"),
        (Program::redis7_or_ochre(), "yes"),
        (Program::redis7_or_ochre(), "no"),
    ] {
        let server = Server::start(
            &program,
            &["--repl-diskless-sync", is_diskless, "--repl-diskless-sync-delay", "0"],
        );
        let dir = TempDir::new("cli-rdb");
        let file = dir.join("dump.rdb").display().to_string();
        server.client().line("SET a 1");
        cli(&server, &format!("--rdb {file}")).ends(0, &["Transfer finished with success"]);
        server.client().line("ACL SETUSER default -sync");
        cli(&server, &format!("--rdb {file}")).ends(1, &["NOPERM"]);
        let copy =
            Server::start(&Program::redis7_or_ochre(), &["--dir", dir.path().to_str().unwrap()]);
        ochre_testkit::raw::wait_until("the copy has loaded", || {
            copy.client().shown("GET a") == "\"1\""
        });
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn the_debugger_of_redis_can_be_used() {
    let server = Server::start(&Program::Redis7, &[]);
    let dir = TempDir::new("cli-ldb");
    std::fs::write(dir.join("a.lua"), "local x = 40 + 2\nreturn x + 1").unwrap();
    let line =
        format!("-p {} --ldb-sync-mode --eval {}", server.port(), dir.join("a.lua").display());
    run(&mut command(CLI, &line), b"step\nprint x\ncontinue\n")
        .ends(0, &["<value> 42", "43", "session ended"]);
}

#[test]
fn deleting_by_pattern_needs_a_yes() {
    let server = Server::ochre(&["--enable-debug-command", "yes"]);
    let mut client = server.client();
    client.line("DEBUG POPULATE 3000 cart");
    client.line("DEBUG POPULATE 10 user");

    cli(&server, "--delete cart:*").ends(1, &["add --yes"]);
    cli(&server, "--delete \"\" --yes").ends(1, &["needs a pattern"]);
    cli(&server, "--yes --delete cart:1 cart:2").ends(1, &["one pattern"]);
    cli(&server, "--delete cart:* --dry-run").ends(0, &["in database 0: 3,000", "  \"cart:"]);
    assert_eq!(client.integer("DBSIZE"), 3010);

    cli(&server, "--delete cart:* --yes").ends(0, &["Keys deleted: 3,000"]);
    assert_eq!(client.integer("DBSIZE"), 10);
}
