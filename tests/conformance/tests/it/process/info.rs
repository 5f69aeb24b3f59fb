//! INFO: sections and field names.

use std::collections::BTreeMap;

use ochre_testkit::Server;
use ochre_testkit::raw::{wait_for, wait_until};

use crate::support::{debug_server, reply_text, text_of};
use crate::{check, redis7_pair};

/// Section name (lower case) to the names of its fields.
fn sections(text: &str) -> BTreeMap<String, Vec<String>> {
    let mut sections: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut current = String::new();
    for line in text.lines() {
        if let Some(name) = line.strip_prefix("# ") {
            current = name.trim().to_lowercase();
            sections.entry(current.clone()).or_default();
        } else if let Some((name, _)) = line.split_once(':') {
            sections.entry(current.clone()).or_default().push(name.to_owned());
        }
    }
    sections
}

#[test]
fn info_has_the_sections_and_fields_of_redis_7() {
    // Fields about Redis internals (fork, allocator, event loop) that do not apply to Ochre.
    const NOT_HERE: &[&str] = &[
        "mem_cluster_links",
        "io_threaded_reads_processed",
        "io_threaded_writes_processed",
        "reply_buffer_shrinks",
        "reply_buffer_expands",
        "gcc_version",
        "atomicvar_api",
        "monotonic_clock",
        "redis_git_sha1",
        "redis_git_dirty",
        "redis_build_id",
    ];
    let mut pair = redis7_pair(&[]);
    let (ours, theirs) = pair.client("a");
    let mut both = Vec::new();
    for client in [ours, theirs] {
        client.line("SET k v EX 1000");
        client.line("GET k");
        client.line("NOSUCH");
        let reply = client.line("INFO everything");
        both.push(sections(&String::from_utf8_lossy(reply.bytes().unwrap())));
    }
    let mut missing = Vec::new();
    for (section, fields) in &both[1] {
        match both[0].get(section) {
            None => missing.push(format!("# {section}")),
            Some(known) => missing.extend(
                fields
                    .iter()
                    .filter(|f| !known.contains(f) && !NOT_HERE.contains(&f.as_str()))
                    .map(|f| format!("{section}: {f}")),
            ),
        }
    }

    if !ochre_testkit::tier::has_from_linux("the CPU time of a thread") {
        missing.retain(|field| !field.ends_with("_main_thread"));
    }
    assert!(missing.is_empty(), "INFO lacks {missing:#?}");
    pair.finish();
}

#[test]
fn info_returns_only_the_named_sections() {
    check(
        r#"
        INFO nosuch
        ~kind INFO
        ~kind INFO all
        ~kind INFO default
        ~kind INFO server clients
        INFO nosuch nosuch2
        "#,
    );
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let mut names = |line: &str| {
        let reply = client.line(line);
        let text = String::from_utf8_lossy(reply.bytes().unwrap()).into_owned();
        sections(&text).into_keys().collect::<Vec<_>>()
    };
    assert_eq!(names("INFO memory"), ["memory"]);
    assert_eq!(names("INFO MEMORY stats memory"), ["memory", "stats"]);
    let default = names("INFO");
    for section in [
        "server",
        "clients",
        "memory",
        "persistence",
        "stats",
        "replication",
        "cpu",
        "errorstats",
        "cluster",
        "keyspace",
    ] {
        assert!(default.iter().any(|s| s == section), "INFO lacks {section}: {default:?}");
    }
    assert!(!default.iter().any(|s| s == "commandstats"));
    assert!(names("INFO all").iter().any(|s| s == "commandstats"));
    assert!(names("INFO everything").iter().any(|s| s == "latencystats"));
}

#[test]
fn counters_follow_the_commands() {
    simulate!();
    let server = Server::ochre(&["--io-threads", "2"]);
    let mut client = server.client();
    let number = |client: &mut ochre_testkit::Client, section: &str, field: &str| -> u64 {
        client.info(section, field).parse().unwrap()
    };
    let used = number(&mut client, "memory", "used_memory");
    let commands = number(&mut client, "stats", "total_commands_processed");
    for i in 0..200 {
        client.cmd(&["SET", &format!("k{i}"), &"v".repeat(1000), "EX", "1000"]);
    }
    client.line("GET k1");
    client.line("GET none");
    client.line("LPUSH k1 x");
    client.line("NOSUCH");
    assert!(number(&mut client, "memory", "used_memory") >= used + 200_000);
    assert!(number(&mut client, "stats", "total_commands_processed") >= commands + 203);
    assert_eq!(number(&mut client, "stats", "keyspace_hits"), 1);
    assert_eq!(number(&mut client, "stats", "keyspace_misses"), 1);
    assert!(client.info("keyspace", "db0").starts_with("keys=200,expires=200,avg_ttl="));
    assert_eq!(client.info("errorstats", "errorstat_WRONGTYPE"), "count=1");
    assert_eq!(client.info("errorstats", "errorstat_ERR"), "count=1");
    assert!(client.info("commandstats", "cmdstat_set").starts_with("calls=200,usec="));
    assert!(client.info("commandstats", "cmdstat_lpush").contains("failed_calls=1"));
    assert!(client.info("latencystats", "latency_percentiles_usec_set").starts_with("p50="));
    assert_eq!(number(&mut client, "stats", "total_error_replies"), 2);
    client.line("CONFIG RESETSTAT");
    assert_eq!(number(&mut client, "stats", "keyspace_hits"), 0);
    assert_eq!(number(&mut client, "stats", "total_error_replies"), 0);
    assert_eq!(client.info("server", "process_id"), server.pid().to_string());
    assert_eq!(client.info("server", "tcp_port"), server.port().to_string());
}

#[test]
fn used_memory_returns_to_its_baseline() {
    simulate!();
    // I6: deleting keys releases their memory. A round may warm up buffers or start a spare thread,
    // but a leak would add to every round.
    let server = Server::ochre(&["--io-threads", "1"]);
    let mut client = server.client();
    let used = |client: &mut ochre_testkit::Client| -> i64 {
        client.info("memory", "used_memory").parse().unwrap()
    };
    let mut added = Vec::new();
    for _ in 0..10 {
        let baseline = used(&mut client);
        // Disconnecting the writer frees its buffers.
        let mut writer = server.client();
        for i in 0..20_000 {
            writer.send(&["SET", &format!("key:{i}"), &"v".repeat(i % 300)]);
        }
        for _ in 0..20_000 {
            writer.reply();
        }
        assert!(used(&mut client) > baseline + 20_000 * 150);
        for i in 0..20_000 {
            writer.send(&["DEL", &format!("key:{i}")]);
        }
        for _ in 0..20_000 {
            writer.reply();
        }
        drop(writer);
        wait_until("the writer has gone", || client.info("clients", "connected_clients") == "1");
        let left = wait_for("the keys' memory is free", || {
            Some(used(&mut client) - baseline).filter(|left| *left < 1_000_000)
        });
        if left < 10_000 {
            return;
        }
        added.push(left);
    }
    panic!("every round has added memory: {added:?}");
}

#[test]
fn a_wait_that_ends_with_an_error_is_a_failed_call() {
    let server = debug_server(&[]);
    let mut client = server.client();
    let mut waiting = server.client();
    let id = waiting.integer("CLIENT ID").to_string();
    client.cmd(&["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]);
    client.cmd(&["CONFIG", "RESETSTAT"]);
    waiting.send(&["BLPOP", "list", "0"]);
    wait_until("the wait", || {
        reply_text(&mut client, &["CLIENT", "UNBLOCK", &id, "ERROR"]) == "Integer(1)"
    });
    assert!(text_of(&waiting.reply()).starts_with("UNBLOCKED"));
    waiting.send(&["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "s", ">"]);
    wait_until("the wait", || client.info("clients", "blocked_clients") == "1");
    client.cmd(&["XGROUP", "DESTROY", "s", "g"]);
    assert!(text_of(&waiting.reply()).starts_with("NOGROUP"));
    let stats = reply_text(&mut client, &["INFO", "commandstats"]);
    for name in ["blpop", "xreadgroup"] {
        let line = stats.lines().find(|line| line.starts_with(&format!("cmdstat_{name}:")));
        let line = line.unwrap_or_else(|| panic!("{stats}"));
        assert!(line.contains("calls=1,") && line.ends_with("failed_calls=1"), "{line}");
    }
    let errors = reply_text(&mut client, &["INFO", "errorstats"]);
    assert!(errors.contains("errorstat_UNBLOCKED:count=1"), "{errors}");
    assert!(errors.contains("errorstat_NOGROUP:count=1"), "{errors}");
    assert_eq!(client.info("stats", "total_error_replies"), "2");
}

/// DEBUG counts as one command in the statistics.
#[test]
fn calls_of_debug_count_as_one_command() {
    let server = debug_server(&[]);
    let mut client = server.client();
    client.cmd(&["DEBUG", "SLEEP", "0"]);
    client.cmd(&["DEBUG", "DIGEST"]);
    let stats = reply_text(&mut client, &["INFO", "commandstats"]);
    assert!(stats.contains("cmdstat_debug:calls=2,"), "{stats}");
    assert!(!stats.contains("debug|"), "{stats}");
}

#[test]
fn a_snapshot_shows_its_progress() {
    let server = debug_server(&["--rdb-key-save-delay", "100000000"]);
    let mut client = server.client();
    client.line("DEBUG POPULATE 5000");
    client.line("BGSAVE");
    let mut count = |name: &str| client.info("persistence", name).parse::<f64>().unwrap();
    assert_eq!(count("current_save_keys_total") as u64, 5000);
    wait_until("keys are saved", || count("current_save_keys_processed") > 0.0);
    assert!(count("current_fork_perc") > 0.0);
    server.client().line("CONFIG SET rdb-key-save-delay 0");
    wait_until("it has ended", || count("current_save_keys_total") < 1.0);
}

#[test]
fn the_time_of_the_main_thread_is_that_of_one_event_loop() {
    if !ochre_testkit::tier::has_from_linux("the CPU time of a thread") {
        return;
    }

    let server = Server::ochre(&["--io-threads", "4"]);
    let mut client = server.client();
    let seconds = |suffix: &str| -> f64 {
        let field = |mode| server.client().info("cpu", &format!("used_cpu_{mode}{suffix}"));
        ["sys", "user"].map(field).iter().map(|text| text.parse::<f64>().unwrap()).sum()
    };

    wait_until("the event loops have worked", || {
        client.cmd(&["EVAL", "for i = 1, 1e5 do end", "0"]);
        seconds("_main_thread") > 0.02
    });
    assert!(seconds("_main_thread") * 4.0 <= seconds(""));
}

#[test]
fn the_replay_of_the_aof_is_neither_traffic_nor_slow() {
    let dir = ochre_testkit::TempDir::new("replayed");
    let path = dir.path().to_str().unwrap();
    let options = ["--dir", path, "--appendonly", "yes", "--slowlog-log-slower-than", "0"];
    let first = Server::ochre(&options);
    let mut client = first.client();
    for _ in 0..500 {
        client.line("INCR counter");
    }
    drop(first);

    let second = Server::ochre(&options);
    let mut client = second.client();
    ochre_testkit::raw::wait_until("it has loaded", || client.shown("GET counter") == "\"500\"");
    assert_eq!(client.find_info("commandstats", "cmdstat_incr"), None);
    assert!(client.stat("total_commands_processed") < 500);
    assert!(!client.shown("SLOWLOG GET -1").contains("INCR"));
}
