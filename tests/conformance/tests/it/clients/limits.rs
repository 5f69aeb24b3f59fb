//! Client limits on output, input, memory and time, and the cost of ten thousand idle clients:
//! R2.1, R2.3.

use std::time::Duration;

use ochre_testkit::raw::wait_until;
use ochre_testkit::tier::skip;
use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Client, Program, Server, Value, push_command};

use crate::support::{debug_server, text_of};

const MB: usize = 1 << 20;

fn used(client: &mut Client) -> usize {
    client.info("memory", "used_memory").parse().unwrap()
}

/// Whether the server has closed the connection.
fn is_closed(client: &mut Client) -> bool {
    client.timeout(Duration::from_millis(50));
    client.try_cmd(&["PING"]).is_err_and(|error| error.kind() != std::io::ErrorKind::TimedOut)
}

fn id_of(client: &mut Client) -> i64 {
    client.integer("CLIENT ID")
}

fn is_connected(admin: &mut Client, id: i64) -> bool {
    let list = admin.cmd(&["CLIENT", "LIST", "ID", &id.to_string()]);
    list.bytes().is_some_and(|text| !text.is_empty())
}

/// A field of a client's line in CLIENT LIST.
fn field(admin: &mut Client, id: i64, name: &str) -> usize {
    let list = admin.cmd(&["CLIENT", "LIST", "ID", &id.to_string()]);
    let text = String::from_utf8_lossy(list.bytes().unwrap()).into_owned();
    let found = text.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
    found.unwrap_or_else(|| panic!("{name} in {text}")).parse().unwrap()
}

// ---- output ----

#[test]
fn a_client_that_never_reads_is_closed_at_the_hard_limit() {
    simulate!();
    for loops in ["1", "2"] {
        let server = Server::ochre(&[
            "--io-threads",
            loops,
            "--client-output-buffer-limit",
            "normal 16mb 0 0",
        ]);
        let mut admin = server.client();
        admin.cmd(&["SET", "k", &"v".repeat(10_000)]);
        admin.cmd(&["SET", "large", &"v".repeat(MB)]);
        let before = used(&mut admin);
        // Test many medium replies, and a few large zero-copy replies.
        for (key, count) in [("k", 20_000), ("large", 200)] {
            let mut deaf = server.client();
            let id = id_of(&mut deaf);
            let request = format!("*2\r\n$3\r\nGET\r\n${}\r\n{key}\r\n", key.len());
            // The server may close before all is sent.
            let _ = deaf.try_send_raw(request.repeat(count).as_bytes());
            let mut peak = 0;
            wait_until("the deaf client is closed", || {
                peak = peak.max(used(&mut admin));
                !is_connected(&mut admin, id)
            });
            // A growing buffer has up to twice the room that it needs.
            assert!(peak < before + 40 * MB, "{key}: {} MB", (peak - before) / MB);
        }
        let closed = admin.info("stats", "client_output_buffer_limit_disconnections");
        assert_eq!(closed, "2");
        wait_until("its memory is back", || used(&mut admin) < before + MB);
        assert!(server.log().contains("overcoming of output buffer limits"));
    }
}

/// With no traffic, only the server's periodic check can enforce the soft limit.
#[test]
fn a_silent_client_is_closed_after_the_seconds_of_the_soft_limit() {
    simulate!();
    let server = Server::ochre(&["--client-output-buffer-limit", "normal 0 4mb 1"]);
    let mut admin = server.client();
    admin.cmd(&["SET", "large", &"v".repeat(MB)]);
    let mut deaf = server.client();
    let id = id_of(&mut deaf);
    let began = Instant::now();
    deaf.send_raw("GET large\r\n".repeat(40).as_bytes());
    wait_until("its output is seen", || field(&mut admin, id, "omem") > 4 * MB);
    wait_until("it is closed", || !is_connected(&mut admin, id));
    assert!(began.elapsed() >= Duration::from_secs(1));
    assert_eq!(admin.info("stats", "client_output_buffer_limit_disconnections"), "1");
    // A client that reads in time may receive the same amount.
    let mut reader = server.client();
    reader.send_raw("GET large\r\n".repeat(40).as_bytes());
    for _ in 0..40 {
        assert_eq!(reader.reply().bytes().map(<[u8]>::len), Some(MB));
    }
    assert_eq!(reader.shown("PING"), "PONG");
}

#[test]
fn a_monitor_that_does_not_read_is_closed() {
    simulate!();
    let server = Server::ochre(&["--client-output-buffer-limit", "normal 1mb 0 0"]);
    let mut monitor = server.client();
    let id = id_of(&mut monitor);
    assert_eq!(monitor.shown("MONITOR"), "OK");
    let mut busy = server.client();
    let mut admin = server.client();
    let long = "x".repeat(60_000);
    wait_until("the monitor is closed", || {
        busy.cmd(&["ECHO", &long]);
        !is_connected(&mut admin, id)
    });
}

#[test]
fn large_pipelines_with_large_replies_arrive_whole() {
    // Use commands near the input window's size, and much larger replies.
    let server = Server::ochre(&[]);
    let mut client = server.client();
    for size in [1usize, 100, 4000, 4096, 5000, 17_000, 70_000] {
        let value = "v".repeat(size);
        let mut stream = Vec::new();
        for index in 0..60 {
            let key = format!("k{index}");
            push_command(&mut stream, &["SET", &key, &value]);
            push_command(&mut stream, &["GET", &key]);
            push_command(&mut stream, &["MGET", &key, &key, "k0", "k1"]);
        }
        client.send_raw(&stream);
        for _ in 0..60 {
            assert_eq!(client.reply(), Value::Status(b"OK".to_vec()));
            assert_eq!(client.reply().bytes().map(<[u8]>::len), Some(size));
            assert_eq!(client.reply().items().map(<[Value]>::len), Some(4));
        }
    }
}

/// The hard limit applies to the whole reply, not just the part that the socket has not accepted.
#[test]
fn a_client_above_the_hard_limit_gets_nothing() {
    let server = debug_server(&["--client-output-buffer-limit", "normal 100000 0 0"]);
    let mut client = server.client();
    let item = "x".repeat(1000);
    for _ in 0..150 {
        client.cmd(&["RPUSH", "list", &item]);
    }
    client.cmd(&["HSET", "hash", "field", "value"]);
    client.cmd(&["DEBUG", "POPULATE", "2000", &"long".repeat(25)]);
    let sends = |lines: &[&str]| {
        let mut client = server.client();
        for line in lines {
            client.send(&line.split(' ').collect::<Vec<_>>());
        }
        client.until_closed()
    };
    for line in ["LRANGE list 0 -1", "HRANDFIELD hash -999999999", "KEYS *"] {
        assert_eq!(sends(&[line]), b"", "{line}");
    }
    // The transaction still completes. The QUEUED replies are separate from its reply.
    let seen = sends(&["MULTI", "SET a 1", "LRANGE list 0 -1", "SET b 2", "EXEC"]);
    assert!(!seen.ends_with(b"x\r\n"), "{}", seen.escape_ascii());
    assert_eq!(text_of(&client.cmd(&["MGET", "a", "b"])), "1 2");
    // Below the limit nothing is cut, and a script sees all.
    assert_eq!(text_of(&client.cmd(&["LRANGE", "list", "0", "89"])).len(), 90 * 1001 - 1);
    let script = "return {#redis.call('keys', '*'), #redis.call('hrandfield', 'hash', -90000)}";
    let counted = client.cmd(&["EVAL", script, "0"]);
    assert_eq!(counted, Value::Array(vec![Value::Integer(2004), Value::Integer(90000)]));
    assert_eq!(client.info("stats", "client_output_buffer_limit_disconnections"), "4");
}

// ---- input ----

#[test]
fn unread_bytes_are_limited() {
    let server = Server::ochre(&["--client-query-buffer-limit", "1mb"]);
    let mut admin = server.client();
    let mut large = server.client();
    let id = id_of(&mut large);
    let mut stream = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$3000000\r\n".to_vec();
    stream.resize(stream.len() + 2_900_000, b'x');
    // The server closes before all is sent.
    let _ = large.try_send_raw(&stream);
    wait_until("it is closed", || !is_connected(&mut admin, id));
    // Commands queued for EXEC count toward the query buffer limit.
    let mut queueing = server.client();
    queueing.line("MULTI");
    let value = "x".repeat(100_000);
    let closed = (0..20).any(|_| queueing.try_cmd(&["SET", "k", &value]).is_err());
    assert!(closed);
    assert_eq!(admin.info("stats", "client_query_buffer_limit_disconnections"), "2");
    assert!(server.log().contains("reached max query buffer length"));
    // A command below the limit succeeds.
    assert_eq!(admin.cmd(&["SET", "k", &"x".repeat(900_000)]), Value::Status(b"OK".to_vec()));
}

/// A partial command uses memory for the bytes received, not for its declared length.
#[test]
fn a_partial_command_takes_memory_only_for_received_bytes() {
    simulate!();
    let server = Server::ochre(&["--timeout", "1"]);
    let mut admin = server.client();
    admin.line("CONFIG SET timeout 0");
    let before = used(&mut admin);
    let mut halves: Vec<Client> = (0..20).map(|_| server.client()).collect();
    for client in &mut halves {
        client.send_raw(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$400000000\r\nabc");
    }
    let many: String = (0..500).map(|_| "$3\r\nabc\r\n").collect();
    let mut other = server.client();
    other.send_raw(format!("*1000000\r\n$3\r\nDEL\r\n{many}").as_bytes());
    wait_until("all has come", || {
        let list = admin.cmd(&["CLIENT", "LIST"]);
        let text = String::from_utf8_lossy(list.bytes().unwrap()).into_owned();
        let waiting = text.lines().filter(|line| !line.contains(" qbuf=0 ")).count();
        waiting >= 21
    });
    let grown = used(&mut admin).saturating_sub(before);
    assert!(grown < 21 * 9 * MB, "{} MB", grown / MB);
    // A client that stalls in the middle of a command counts as idle.
    admin.line("CONFIG SET timeout 1");
    for client in &mut halves {
        assert_eq!(client.until_closed(), b"");
    }
    let mut admin = server.client();
    wait_until("the memory is back", || used(&mut admin) < before + MB);
}

/// A client that sends a byte now and then is not idle, as for Redis and Valkey.
#[test]
fn a_slow_sender_is_not_idle() {
    for program in Program::ochre_and(&[Program::Redis7]) {
        let server = Server::start(&program, &["--timeout", "1"]);
        let mut slow = server.client();
        let mut silent = server.client();
        silent.cmd(&["PING"]);
        let mut closed = false;
        for byte in b"*2\r\n$4\r\nECHO\r\n$10\r\n0123456789\r\n".chunks(2) {
            slow.send_raw(byte);
            closed = closed || silent.reply_within(Duration::from_millis(200)).is_err();
        }
        assert!(closed, "{}: the silent one stayed", server.name());
        assert_eq!(slow.reply(), Value::Bulk(b"0123456789".to_vec()), "{}", server.name());
    }
}

#[test]
fn an_idle_client_gives_its_input_buffer_back() {
    let server = debug_server(&[]);
    let mut admin = server.client();
    let mut client = server.client();
    let list = format!("CLIENT LIST ID {}", client.integer("CLIENT ID"));
    client.cmd(&["SET", "key", &"x".repeat(400_000)]);
    wait_until("the buffer is gone", || text_of(&admin.line(&list)).contains(" qbuf-free=0 "));
}

// ---- memory of all clients ----

/// A client that holds about the given number of bytes in its queue for EXEC.
fn holding(server: &Server, bytes: usize) -> (Client, i64) {
    let mut client = server.client();
    let id = id_of(&mut client);
    client.line("MULTI");
    client.cmd(&["SET", "k", &"x".repeat(bytes)]);
    (client, id)
}

#[test]
fn maxmemory_clients_disconnects_the_largest_clients() {
    simulate!();
    for loops in ["1", "3"] {
        let server = Server::ochre(&["--io-threads", loops]);
        let mut admin = server.client();
        let (_small, small) = holding(&server, MB / 2);
        let (_middle, middle) = holding(&server, 3 * MB);
        let (mut large, largest) = holding(&server, 5 * MB);
        let mut spared = server.client();
        let spared_id = id_of(&mut spared);
        spared.line("CLIENT NO-EVICT ON");
        spared.line("MULTI");
        spared.cmd(&["SET", "k", &"x".repeat(7 * MB)]);
        let memory = field(&mut admin, largest, "tot-mem");
        assert!((5 * MB..6 * MB).contains(&memory), "{memory}");
        assert_eq!(admin.info("stats", "evicted_clients"), "0");
        // The clients hold 15.5 MB; evicting the largest meets the limit.
        assert_eq!(admin.shown("CONFIG SET maxmemory-clients 12mb"), "OK");
        assert_eq!(large.until_closed(), b"");
        wait_until("it is counted", || admin.info("stats", "evicted_clients") == "1");
        assert!(is_connected(&mut admin, middle) && is_connected(&mut admin, small));
        // Growth triggers eviction immediately: first of the medium client, then of the growing
        // one.
        let mut growing = server.client();
        growing.line("MULTI");
        let value = "x".repeat(400_000);
        let closed = (0..40).any(|_| growing.try_cmd(&["SET", "k", &value]).is_err());
        assert!(closed);
        wait_until("it is counted", || admin.info("stats", "evicted_clients") == "3");
        wait_until("the middle one is closed", || !is_connected(&mut admin, middle));
        assert!(is_connected(&mut admin, small));
        // Set the limit as a percentage of maxmemory. NO-EVICT clients count toward it but are
        // kept.
        admin.line("CLIENT NO-EVICT ON");
        admin.line("CONFIG SET maxmemory-clients 0 maxmemory 100mb");
        assert_eq!(admin.shown("CONFIG SET maxmemory-clients 7%"), "OK");
        wait_until("the last other is closed", || !is_connected(&mut admin, small));
        assert!(is_connected(&mut admin, spared_id));
        admin.line("CONFIG SET maxmemory-clients 0 maxmemory 0");
        assert_eq!(spared.shown("DISCARD"), "OK");
    }
}

#[test]
fn every_kind_of_client_memory_is_counted() {
    let server = Server::ochre(&["--io-threads", "2"]);
    let mut admin = server.client();
    admin.cmd(&["SET", "large", &"v".repeat(MB)]);
    let mut client = server.client();
    let id = id_of(&mut client);
    let empty = field(&mut admin, id, "tot-mem");
    assert!((500..8192).contains(&empty), "{empty}");
    let mut grows = |what: &str, by: usize| {
        wait_until(what, || {
            let memory = field(&mut admin, id, "tot-mem");
            memory >= empty + by
        });
    };
    client.send_raw(format!("*2\r\n$4\r\nECHO\r\n$1000000\r\n{}", "x".repeat(500_000)).as_bytes());
    grows("unread bytes", 500_000);
    client.send_raw(format!("{}\r\n", "x".repeat(500_000)).as_bytes());
    client.reply();
    let keys: Vec<String> = (0..200).map(|n| format!("{n}{}", "k".repeat(1000))).collect();
    let words = |name: &str| -> Vec<String> {
        std::iter::once(name.to_owned()).chain(keys.iter().cloned()).collect()
    };
    client.cmd(&words("WATCH"));
    grows("watched keys", 200_000);
    client.line("UNWATCH");
    let mut wait = words("BLPOP");
    wait.push("0".into());
    client.send(&wait);
    grows("awaited keys", 200_000);
    let name = format!("CLIENT UNBLOCK {id}");
    let mut other = server.client();
    wait_until("it is woken", || other.integer(&name) == 1);
    client.reply();
    client.send_raw("GET large\r\n".repeat(40).as_bytes());
    grows("pending output", 10 * MB);
    let _ = client.until_replies(40);
    let mut admin = server.client();
    wait_until("all is given back", || field(&mut admin, id, "tot-mem") <= empty + 64 * 1024);
}

trait UntilReplies {
    fn until_replies(&mut self, count: usize) -> usize;
}

impl UntilReplies for Client {
    /// Reads `count` replies and returns their total size in bytes.
    fn until_replies(&mut self, count: usize) -> usize {
        (0..count).map(|_| self.reply().bytes().map_or(0, <[u8]>::len)).sum()
    }
}

// ---- many ----

/// The soft limit of open files of this process, which its children have too.
fn open_files_max() -> usize {
    let text = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with("Max open files"));
    line.and_then(|line| line.split_whitespace().nth(3)?.parse().ok()).unwrap_or(1024)
}

/// A round of active expiry takes several steps, and must come to its end all the same.
#[test]
fn an_idle_server_sleeps() {
    simulate!();
    check_sleep(&["--hz", "1"]);
}

#[test]
fn an_idle_replica_sleeps_above_maxmemory() {
    simulate!();
    check_sleep(&["--hz", "1", "--maxmemory", "1", "--replicaof", "127.0.0.1", "1"]);
}

fn check_sleep(options: &[&str]) {
    let server = Server::ochre(options);
    let mut client = server.client();
    let mut count = |name| client.info("stats", name).parse::<f64>().unwrap();
    let began = Instant::now();
    let before = count("eventloop_cycles");
    sleep(Duration::from_secs(3));
    let cycles = count("eventloop_cycles") - before;
    assert!(cycles < 200.0 * began.elapsed().as_secs_f64(), "{cycles} iterations");
    assert_eq!(count("expired_time_cap_reached_count"), 0.0);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn ten_thousand_idle_connections_cost_little() {
    simulate!();
    let count = (open_files_max() - 400).min(10_000);
    if count < 10_000 {
        // The test goes on with fewer connections.
        skip("the limit of open files is too low for 10,000 connections");
    }
    let server = Server::ochre(&["--io-threads", "2", "--maxclients", "10010"]);
    let mut admin = server.client();
    let before = used(&mut admin);
    let mut clients: Vec<Client> = (0..count).map(|_| server.client()).collect();
    for client in &mut clients {
        client.send(&["SET", "k", "v"]);
    }
    for client in &mut clients {
        assert_eq!(client.reply(), Value::Status(b"OK".to_vec()));
    }
    assert_eq!(admin.info("clients", "connected_clients"), (count + 1).to_string());
    let each = (used(&mut admin) - before) / count;
    println!("{count} connections that have spoken: {each} bytes each");
    assert!(each < 3 * 1024, "{each} bytes each");
    for client in &mut clients {
        client.send(&["PING"]);
    }
    for client in &mut clients {
        assert_eq!(client.reply(), Value::Status(b"PONG".to_vec()));
    }
    drop(clients);
    wait_until("all are gone", || admin.info("clients", "connected_clients") == "1");
    let left = used(&mut admin).saturating_sub(before);
    assert!(left < 2 * MB, "{left} bytes are left");
    assert!(!is_closed(&mut admin));
}

/// A command whose last bytes exceed the limit is refused even though it is complete.
#[test]
fn a_command_as_long_as_the_limit_is_refused() {
    let server = Server::ochre(&["--client-query-buffer-limit", "1mb"]);
    let mut sender = server.client();
    let mut other = server.client();
    let value = "x".repeat(1 << 20);
    assert!(sender.try_cmd(&["SET", "k", &value]).is_err());
    assert_eq!(other.integer("EXISTS k"), 0);
    assert_eq!(other.info("stats", "client_query_buffer_limit_disconnections"), "1");
}

#[test]
fn the_idle_timeout_spares_the_clients_that_only_receive() {
    let kinds = [
        ("PING", false),
        ("MULTI", false),
        ("HELLO 3;CLIENT TRACKING on BCAST", false),
        ("SUBSCRIBE news;UNSUBSCRIBE", false),
        ("SUBSCRIBE news", true),
        ("HELLO 3;SUBSCRIBE news", true),
        ("PSUBSCRIBE n*", true),
        ("SSUBSCRIBE news", true),
        ("MONITOR", true),
        ("BLPOP queue 0", true),
        ("SYNC", true),
        ("PSYNC ? -1", true),
    ];
    for program in Program::ochre_and(&[crate::REDIS, Program::Valkey9]) {
        let server = Server::start(&program, &["--timeout", "1"]);
        let clients = kinds.map(|(lines, _)| {
            let mut client = server.client();
            let id = id_of(&mut client);
            lines.split(';').for_each(|line| client.send(&ochre_testkit::line::words(line)));
            (client, id)
        });

        let mut admin = server.client();
        let mut last = server.client();
        let last_id = id_of(&mut last);
        wait_until("the idle clients are closed", || {
            let idle = clients.iter().zip(kinds).filter(|(_, (_, stays))| !stays);
            !idle.map(|((_, id), _)| *id).chain([last_id]).any(|id| is_connected(&mut admin, id))
        });
        for ((_, id), (lines, stays)) in clients.iter().zip(kinds) {
            assert_eq!(is_connected(&mut admin, *id), stays, "{}: {lines}", server.name());
        }
    }
}
