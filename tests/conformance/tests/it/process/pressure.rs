//! Clients at the limit of a container: large values, replies that are not read, a limit that
//! changes. R9.3.
//!
//! `ulimit -m` stands in for the container, because it needs no root. Linux does not enforce it, so each
//! test checks the peak. `tests/twin` does the same in real control groups.

use std::process::Command;

use ochre_base::rng::Rng;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, Value, tier};

pub(super) const MB: u64 = 1 << 20;
/// The container that the documentation gives for a `maxmemory` of 48 MB.
pub(super) const CONTAINER: u64 = 78 * MB;

pub(super) fn container(bytes: u64, options: &[&str]) -> Server {
    // The hard limit stays open, so that a test can raise the other one.
    let limit = format!("--rss={bytes}:unlimited");
    Server::start_behind(
        &["prlimit", &limit],
        &Program::Ochre,
        &[&["--save", ""], options].concat(),
    )
}

/// Resizes the container of a process.
pub(super) fn set_limit(pid: u32, bytes: u64) {
    let options = [format!("--pid={pid}"), format!("--rss={bytes}:")];
    assert!(Command::new("prlimit").args(options).status().unwrap().success());
}

/// A full cache of 48 MB in its container. It never evicts the list `q`, which has 1 MB.
/// A new thread or connection may cost it a few of its keys, which have 100 kB each.
///
/// Returns `None` in the portable build, which counts the program's own pages as taken.
fn full_cache() -> Option<(Server, Client)> {
    full_cache_with(&[])
}

fn full_cache_with(options: &[&str]) -> Option<(Server, Client)> {
    if !tier::has_from_linux("the size of anonymous memory") {
        return None;
    }

    let cache = ["--maxmemory", "48mb", "--maxmemory-policy", "volatile-lru"];
    let server = container(CONTAINER, &[&cache, options].concat());
    let mut client = server.client();
    fill_list(&mut client);

    let value = "v".repeat(100_000);
    for n in 0..600 {
        assert!(client.cmd(&["SET", &format!("k{n}"), &value, "EX", "9999"]).error().is_none());
    }
    assert!(client.stat("evicted_keys") > 0);
    Some((server, client))
}

/// Stores the list `q`, with 100 items of 10 kB.
fn fill_list(client: &mut Client) {
    let item = "x".repeat(10_000);
    let command = [&["RPUSH", "q"][..], &[item.as_str(); 100]].concat();
    assert_eq!(client.cmd(&command), Value::Integer(100));
}

/// A SET of `bytes` bytes, as it is sent.
fn encoded_set(key: &str, bytes: u64) -> Vec<u8> {
    let header = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${bytes}\r\n", key.len());
    [header, "v".repeat(bytes as usize), "\r\n".into()].concat().into_bytes()
}

#[track_caller]
pub(super) fn assert_peak_below(server: &Server, bytes: u64) {
    let peak = server.resident().anonymous_peak();
    assert!(peak < bytes, "a peak of {} MB", peak / MB);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_full_cache_has_room_for_a_transaction_and_a_script() {
    let Some((server, mut client)) = full_cache() else { return };

    client.send_raw(b"MULTI\r\nINCR n\r\nLRANGE q 0 99\r\nLTRIM q 100 -1\r\nEXEC\r\n");
    let replies = [(); 5].map(|()| client.reply());
    assert_eq!(replies[4].items().unwrap()[1].items().unwrap().len(), 100);

    assert_eq!(client.integer("EVAL \"return 1\" 0"), 1);
    assert_peak_below(&server, CONTAINER);
}

/// The value is in the input, the interpreter, the key and the log.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_script_stores_a_large_value_for_the_log_or_is_refused_before_it_writes() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let server = container(CONTAINER, &["--appendonly", "yes"]);
    let client = &mut server.client();
    let value = "v".repeat(6 << 20);

    let script = "return redis.call('SET', KEYS[1], ARGV[1], 'EX', 9999)";
    let is_stored =
        |n: &i64| client.cmd(&["EVAL", script, "1", &n.to_string(), &value]).error().is_none();
    let stored = (0..13).take_while(is_stored).count();

    assert_eq!(client.integer("DBSIZE"), stored as i64);
    assert!(stored >= 4, "only {stored} values");
    assert_peak_below(&server, CONTAINER);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_snapshot_writes_a_large_string_that_it_has_no_room_to_copy() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let server = container(CONTAINER, &[]);
    let client = &mut server.client();

    // LZF finds no repetition that is this far away.
    let mut rng = Rng::new(1);
    let value = Vec::from_iter((0..1 << 14).map(|_| rng.next_u64() as u8)).repeat(40 << 6);
    assert_eq!(client.cmd(&[&b"SET"[..], b"k", &value, b"EX", b"9999"]).error(), None);
    client.ok("SAVE");
    assert_peak_below(&server, CONTAINER);

    let copy = Server::ochre(&["--dir", server.dir().to_str().unwrap()]);
    let client = &mut copy.client();
    wait_until("it has loaded", || client.info("persistence", "loading") == "0");
    assert!(client.line("GET k").bytes() == Some(&value[..]) && client.integer("TTL k") > 9000);
}

/// Stores 24 MB that LZF cannot compress, in `count` commands, and returns the anonymous peak so far.
fn store_noise(server: &Server, count: usize, words: impl Fn(&str) -> Vec<&str>) -> u64 {
    let mut rng = Rng::new(1);
    let client = &mut server.client();
    for n in 0..count {
        let value = Vec::from_iter((0..(24 << 20) / count).map(|_| rng.next_u64() as u8));
        let name = n.to_string();
        let mut command = Vec::from_iter(words(&name).into_iter().map(str::as_bytes));
        command.push(&value);
        assert_eq!(client.cmd(&command).error(), None);
    }
    server.resident().anonymous_peak()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_snapshot_copies_the_large_elements_of_a_collection_one_at_a_time() {
    let commands: [fn(&str) -> Vec<&str>; 4] = [
        |name| vec!["HSET", "k", name],
        |_| vec!["SADD", "k"],
        |name| vec!["ZADD", "k", name],
        |_| vec!["RPUSH", "k"],
    ];
    for words in commands {
        let server = Server::ochre(&[]);
        let before = store_noise(&server, 8, words);
        server.client().ok("SAVE");
        assert_peak_below(&server, before + 20 * MB);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_snapshot_writes_a_large_array_piece_by_piece() {
    let server = Server::ochre(&[]);
    let before = store_noise(&server, 4096, |index| vec!["ARSET", "k", index]);
    let client = &mut server.client();
    client.ok("SAVE");
    assert_peak_below(&server, before + 10 * MB);

    let copy = Server::ochre(&["--dir", server.dir().to_str().unwrap()]);
    let other = &mut copy.client();
    wait_until("it has loaded", || other.info("persistence", "loading") == "0");
    assert!(other.line("DUMP k") == client.line("DUMP k"));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn dump_takes_no_more_memory_than_it_has_reserved() {
    let server = Server::ochre(&[]);
    let before = store_noise(&server, 4096, |name| vec!["HSET", "k", name]);
    assert!(server.client().line("DUMP k").bytes().unwrap().len() > 24 << 20);
    assert_peak_below(&server, before + 32 * MB);
}

/// R2.1. The key keeps the buffer into which the value was read.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_transaction_does_not_copy_a_large_string() {
    let server = Server::ochre(&[]);
    let client = &mut server.client();
    let before = server.resident().anonymous_peak();

    client.send_raw(
        &[b"MULTI\r\n", &encoded_set("k", 30 * MB)[..], b"STRLEN k\r\nEXEC\r\n"].concat(),
    );
    let replies = [(); 4].map(|()| client.reply());
    assert_eq!(replies[3].items().unwrap()[1], Value::Integer(30 << 20));
    assert_peak_below(&server, before + 45 * MB);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_raised_limit_counts_at_once() {
    let server = container(64 * MB, &[]);
    let client = &mut server.client();
    assert!(client.line("SETRANGE large 80000000 x").error().is_some());

    set_limit(server.pid(), 4096 * MB);
    assert_eq!(client.integer("SETRANGE large 80000000 x"), 80_000_001);
}

/// The account measures resident pages, so it would grant the room of an untouched buffer again.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn the_buffer_of_an_announced_value_is_resident_at_once() {
    let server = Server::ochre(&[]);
    let before = server.resident().anonymous_peak();

    let mut senders = [(); 8].map(|()| server.client());
    for sender in &mut senders {
        sender.send_raw(&encoded_set("k", 5 * MB)[..100]);
    }
    wait_until("the buffers are resident", || {
        server.resident().anonymous_peak() > before + 30 * MB
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn one_pipeline_cannot_pass_maxmemory_clients() {
    let server = Server::ochre(&["--maxmemory-clients", "20mb"]);
    let client = &mut server.client();
    fill_list(client);
    let before = server.resident().anonymous_peak();

    let mut greedy = server.client();
    greedy.send_raw("LRANGE q 0 -1\r\n".repeat(400).as_bytes());
    wait_until("it is evicted", || client.stat("evicted_clients") == 1);
    assert_peak_below(&server, before + 34 * MB);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn late_readers_of_a_full_cache_get_all_replies_and_evict_nothing() {
    let Some((server, mut client)) = full_cache() else { return };
    let keys = client.integer("DBSIZE");

    let mut readers = [(); 4].map(|()| server.client());
    for reader in &mut readers {
        reader.send_raw("LRANGE q 0 -1\r\nINCR n\r\n".repeat(30).as_bytes());
    }
    wait_until("the pipelines have begun", || client.integer("INCRBY n 0") >= 8);
    assert_eq!(client.line("LRANGE q 0 -1").items().unwrap().len(), 100);

    for reader in &mut readers {
        for _ in 0..30 {
            assert_eq!(reader.reply().items().map(<[Value]>::len), Some(100));
            assert!(matches!(reader.reply(), Value::Integer(_)));
        }
    }
    assert_eq!(client.integer("INCRBY n 0"), 120);
    assert!(client.integer("DBSIZE") >= keys - 10);
    assert_peak_below(&server, CONTAINER);
}

/// Only one such reply fits beside the cache. The stopped server meets all requests in one iteration.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_large_reply_waits_for_those_that_are_being_sent() {
    let Some((server, mut client)) = full_cache_with(&["--io-threads", "1"]) else { return };
    (0..11).for_each(|_| drop(client.cmd(&["RPUSH", "q", &"x".repeat(1_000_000)])));

    let read = "LRANGE q 0 -1\r\n";
    let after_a_write = "MULTI\r\nINCR n\r\nLRANGE q 0 -1\r\nEXEC\r\n";
    for (request, replies) in [(read, 1), (after_a_write, 4)] {
        let mut readers = [(); 8].map(|()| server.client());
        server.signal("-STOP");
        readers.iter_mut().for_each(|reader| reader.send_raw(request.as_bytes()));

        std::thread::scope(|scope| {
            for reader in &mut readers {
                scope.spawn(move || {
                    let last = (0..replies).map(|_| reader.reply()).last().unwrap();
                    assert_eq!(last.error(), None);
                });
            }
            // The readers come first, because the server waits only a second for a reply that nobody reads.
            server.signal("-CONT");
        });
    }
    assert_peak_below(&server, CONTAINER);
}

/// Such a client would hang if the server stopped reading while it waits for the client to read.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_held_back_pipeline_is_still_read_and_runs_after_its_client_has_gone() {
    let Some((server, mut client)) = full_cache() else { return };

    let mut writer = server.client();
    writer.send_raw("LRANGE q 0 -1\r\n".repeat(60).as_bytes());
    writer.send_raw(format!("EXISTS {}\r\n", "k".repeat(1000)).repeat(2000).as_bytes());
    writer.send_raw(b"SET last 1\r\n");
    wait_until("all is read", || {
        let list = crate::support::reply_text(&mut client, &["CLIENT", "LIST"]);
        let sizes = list.split(' ').filter_map(|word| word.strip_prefix("qbuf=")?.parse().ok());
        sizes.max() > Some(2000 * 1009_u64)
    });
    assert_eq!(client.integer("EXISTS last"), 0);

    writer.finish_sending();
    wait_until("the rest has run", || client.integer("EXISTS last") == 1);
    assert_peak_below(&server, CONTAINER);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn values_on_their_way_in_evict_keys() {
    let server = Server::ochre(&["--maxmemory", "96mb", "--maxmemory-policy", "allkeys-lru"]);
    let command = encoded_set("key", 7 * MB);
    let client = &mut server.client();
    for n in 0..14 {
        client.send_raw(&encoded_set(&n.to_string(), 7 * MB));
        client.reply();
    }

    // Each value waits for its last byte until all have arrived.
    let (most, last) = command.split_at(command.len() - 1);
    let mut writers = [(); 8].map(|()| server.client());
    for writer in &mut writers {
        writer.send_raw(most);
        assert_eq!(client.shown("PING"), "PONG");
    }
    for writer in &mut writers {
        writer.send_raw(last);
        assert!(writer.reply().error().is_none());
    }
    assert_peak_below(&server, 96 * MB * 6 / 5 + 10 * MB);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_value_waits_for_eviction_and_one_that_can_never_fit_evicts_little() {
    let Some((server, mut client)) = full_cache() else { return };
    client.send_raw(&encoded_set("large", 30 * MB));
    assert!(client.reply().error().is_none());
    assert_eq!(client.integer("DEL large"), 1);
    let keys = client.integer("DBSIZE");

    // The server may close the connection before all is sent.
    let mut writer = server.client();
    drop(writer.try_send_raw(&encoded_set("huge", 100 * MB)));
    wait_until("it is closed", || client.info("clients", "connected_clients") == "1");
    assert!(server.log().contains("which the server does not have left"));
    assert!(client.integer("DBSIZE") > 0, "none is left of {keys} keys");
    assert_peak_below(&server, CONTAINER);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn subscribers_that_do_not_read_are_closed_before_the_kernel_would_kill() {
    // The subscribers are on both loops, so the publisher may be ahead of one of them.
    let Some((server, mut client)) = full_cache_with(&["--io-threads", "2"]) else { return };
    let mut subscribers = [(); 10].map(|()| server.client());
    for subscriber in &mut subscribers {
        subscriber.line("SUBSCRIBE news");
    }

    // Each one stays below its own limit of 32 MB.
    let message = "m".repeat(50_000);
    for _ in 0..400 {
        assert!(client.cmd(&["PUBLISH", "news", &message]).error().is_none());
    }
    wait_until("some are evicted", || client.stat("evicted_clients") > 0);
    assert_peak_below(&server, CONTAINER + 2 * MB);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn one_message_to_many_subscribers_cannot_pass_maxmemory_clients() {
    let server = Server::ochre(&["--maxmemory-clients", "20mb"]);
    let client = &mut server.client();
    let mut subscribers = [(); 30].map(|()| server.client());
    for subscriber in &mut subscribers {
        subscriber.line("SUBSCRIBE news");
    }
    let before = server.resident().anonymous_peak();

    client.cmd(&["PUBLISH", "news", &"m".repeat(8 << 20)]);
    wait_until("some are evicted", || client.stat("evicted_clients") > 20);
    assert_peak_below(&server, before + 100 * MB);
}

/// The stopped server meets all of them in one iteration.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn many_small_buffers_draw_on_the_pool_together() {
    let Some((server, mut client)) = full_cache() else { return };
    let command = encoded_set("key", 300_000);
    let mut writers = [(); 140].map(|()| server.client());

    server.signal("-STOP");
    for writer in &mut writers {
        writer.send_raw(&command[..70_000]);
    }
    server.signal("-CONT");

    assert_eq!(client.shown("PING"), "PONG");
    for writer in &mut writers {
        writer.send_raw(&command[70_000..]);
    }
    assert!(writers.iter_mut().all(|writer| writer.reply().error().is_none()));
    assert_peak_below(&server, CONTAINER);
}

/// The argument fits into the container once, but not twice.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_command_is_refused_if_the_copies_of_its_argument_do_not_fit() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    let large = "v".repeat(40 << 20);
    let without_log = "SADD k @,HSET k f @,RPUSH k @,ZADD k 1 @,XADD k * f @,SET @ v,APPEND text @,\
        MSET k v @ v,SETRANGE k 0 @,BLPOP @ 1,WATCH @,SUBSCRIBE @,CLIENT SETNAME @";

    for (appendonly, lines) in [("no", without_log), ("yes", "SET k @")] {
        let server = container(CONTAINER, &["--appendonly", appendonly]);
        let client = &mut server.client();
        client.ok("SET text v");

        for line in lines.split(',') {
            let words = line.split(' ').map(|word| if word == "@" { &large } else { word });
            let reply = client.cmd(&Vec::from_iter(words));
            assert!(
                reply.error().is_some_and(|it| it.starts_with(b"ERR not enough memory")),
                "{line}"
            );
        }
        assert_eq!(client.integer("DBSIZE"), 1);
        assert_peak_below(&server, CONTAINER);
    }
}

/// Each write copies the string, because the reply before it shares that.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_transaction_that_reads_and_changes_a_large_string_loses_its_reply_but_no_write() {
    let Some((server, mut client)) = full_cache() else { return };
    client.send_raw(&encoded_set("text", 2 * MB));
    client.reply();

    let mut writer = server.client();
    let turns = "GET text\r\nAPPEND text x\r\n".repeat(100);
    writer.send_raw(format!("MULTI\r\n{turns}EXEC\r\n").as_bytes());
    wait_until("it has run", || client.integer("STRLEN text") > 2 * MB as i64);

    assert_eq!(client.integer("STRLEN text"), 2 * MB as i64 + 100);
    assert_peak_below(&server, CONTAINER);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_full_cache_evicts_for_the_queue_of_a_transaction() {
    let Some((server, mut client)) = full_cache() else { return };

    client.ok("MULTI");
    for n in 0..36 {
        client.send_raw(&encoded_set(&n.to_string(), MB));
        assert_eq!(client.reply().error(), None, "after {n} values");
    }

    let replies = client.line("EXEC");
    assert!(replies.items().unwrap().iter().all(|it| it.error().is_none()));
    assert_peak_below(&server, CONTAINER);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn arguments_that_outlast_their_commands_stay_within_the_container() {
    for (name, rest) in [("BLPOP", "$1\r\n0\r\n"), ("WATCH", ""), ("SUBSCRIBE", "")] {
        let Some((server, mut client)) = full_cache_with(&["--io-threads", "1"]) else { return };
        let header =
            format!("*{}\r\n${}\r\n{name}\r\n$700000\r\n", 2 + rest.len().min(1), name.len());
        let mut others = Vec::from_iter((0..70).map(|_| server.client()));
        for (n, other) in others.iter_mut().enumerate() {
            other.send_raw(format!("{header}{n:03}").as_bytes());
        }
        wait_until("they have their buffers", || client.integer("DBSIZE") < 350);

        let key = "k".repeat(700_000 - 3);
        std::thread::scope(|scope| {
            for other in &mut others {
                // The server may close this client first.
                scope.spawn(|| other.try_send_raw(format!("{key}\r\n{rest}").as_bytes()));
            }
        });
        wait_until("all have run", || !client.shown("CLIENT LIST").contains("cmd=NULL"));
        assert_peak_below(&server, CONTAINER);
    }
}

/// Each value is too small to count as large, but together they exceed the room above `maxmemory`.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn medium_values_of_many_clients_evict_keys_while_memory_is_short() {
    let Some((server, mut client)) = full_cache() else { return };
    let evicted = client.stat("evicted_keys");
    let command = encoded_set("key", 32_000);
    let mut writers = Vec::from_iter((0..900).map(|_| server.client()));

    for writer in &mut writers {
        writer.send_raw(&command[..31_000]);
    }
    wait_until("the values have made room", || client.stat("evicted_keys") > evicted + 50);
    for writer in &mut writers {
        writer.send_raw(&command[31_000..]);
    }

    assert!(writers.iter_mut().all(|writer| writer.reply().error().is_none()));
    assert_peak_below(&server, CONTAINER);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_long_backlog_of_reads_evicts_nothing_and_can_block() {
    let Some((server, mut client)) = full_cache() else { return };
    let keys = client.integer("DBSIZE");

    let mut reader = server.client();
    reader.send_raw("LRANGE q 0 -1\r\n".repeat(60).as_bytes());
    reader.send_raw(b"BLPOP absent 0.3\r\n");
    reader.send_raw(format!("EXISTS {}\r\n", "k".repeat(1000)).repeat(2000).as_bytes());

    assert!((0..60).all(|_| reader.reply().items().is_some()));
    assert_eq!(reader.reply(), Value::NullArray);
    assert!((0..2000).all(|_| reader.reply() == Value::Integer(0)));
    assert!(client.integer("DBSIZE") >= keys - 10);
}

#[test]
fn large_values_do_not_outrun_the_eviction_of_small_ones() {
    let policy = ["--maxmemory-policy", "allkeys-random", "--maxmemory-eviction-tenacity", "0"];
    let server = Server::ochre(&[&policy[..], &["--enable-debug-command", "yes"]].concat());
    let client = &mut server.client();
    client.line("DEBUG POPULATE 20000 key 1000");
    let used = |client: &mut Client| client.info("memory", "used_memory").parse::<u64>().unwrap();
    let limit = used(client);
    client.line(&format!("CONFIG SET maxmemory {limit}"));

    for n in 0..10 {
        client.send_raw(&encoded_set(&n.to_string(), MB));
        client.reply();
        assert!(used(client) < limit + 3 * MB, "after {n} values");
    }
}

#[test]
fn memory_doctor_does_not_take_a_queue_for_data() {
    let server = Server::ochre(&["--maxmemory", "10mb"]);
    let is_near_limit = || server.client().shown("MEMORY DOCTOR").contains("tenth of maxmemory");
    let client = &mut server.client();
    client.ok("MULTI");
    let value = "v".repeat(10_000);
    (0..1200).for_each(|n| assert_eq!(client.shown(&format!("SET {n} {value}")), "QUEUED"));
    assert!(!is_near_limit());

    assert_eq!(client.line("EXEC").error(), None);
    assert!(is_near_limit());
}
