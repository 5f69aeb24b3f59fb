//! Behavior that existing tools and libraries rely on.

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, NO_PASSWORD, Server, Value};

fn ok(client: &mut Client, line: &str) {
    let shown = client.shown(line);
    assert!(!shown.starts_with("(err)"), "{line}: {shown}");
}

/// `redis-cli --functions-rdb` asks for a snapshot that has functions only.
#[test]
fn a_client_can_request_a_snapshot_of_functions_only() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    assert_eq!(client.cmd(&["FUNCTION", "LOAD", library]), Value::Bulk(b"lib".to_vec()));
    ok(&mut client, "SET secret x");
    for (filter, has_functions, has_keys) in
        [(Some("functions"), true, false), (Some(""), false, false), (None, true, true)]
    {
        let mut reader = server.client();
        ok(&mut reader, "REPLCONF rdb-only 1");
        if let Some(filter) = filter {
            let reply = reader.cmd(&["REPLCONF", "rdb-filter-only", filter]);
            assert_eq!(reply, Value::Status(b"OK".to_vec()));
        }
        reader.send(&["SYNC"]);
        let snapshot = reader.until_closed();
        let has = |part: &[u8]| snapshot.windows(part.len()).any(|window| window == part);
        assert!(has(b"REDIS0010"), "{filter:?}");
        assert_eq!(has(b"register_function"), has_functions, "{filter:?}");
        assert_eq!(has(b"secret"), has_keys, "{filter:?}");
    }
    let refused = client.cmd(&["REPLCONF", "rdb-filter-only", "keys"]);
    assert!(refused.error().is_some_and(|text| text.starts_with(b"ERR Unsupported")));
}

/// Clients look for the module before they use its commands.
#[test]
fn built_in_modules_are_named() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    assert!(client.shown("MODULE LIST").starts_with("[[\"name\", \"bf\", \"ver\", (int) "));
    let modules = client.shown("MODULE LIST");
    for name in ["bf", "ReJSON", "search", "timeseries"] {
        assert!(modules.contains(&format!(r#""{name}", "ver", (int) 80800,"#)), "{modules}");
    }
    assert!(client.shown("HELLO 2").contains("\"bf\""));
    assert!(client.shown("INFO modules").contains("module:name=bf,ver="));
    ok(&mut client, "BF.RESERVE filter 0.01 100");
    ok(&mut client, "BF.ADD filter item");
    let shown = client.shown("BF.DEBUG filter");
    assert!(shown.contains("size:1") && shown.contains("hashwidth:64 capacity:100"), "{shown}");
}

/// A consumer group read does not invalidate WATCH or client-side caches.
#[test]
fn reading_a_stream_does_not_count_as_a_change() {
    let server = Server::ochre(&["--compat", "valkey-9"]);
    let mut client = server.client();
    let mut watcher = server.client();
    for (line, changes) in [
        ("XREADGROUP GROUP g new STREAMS s >", false),
        ("XCLAIM s g other 0 1-1", false),
        ("XAUTOCLAIM s g another 0 0", false),
        ("XGROUP CREATE s g2 0", false),
        ("XGROUP SETID s g 0", false),
        ("XGROUP CREATECONSUMER s g c3", false),
        ("XGROUP DELCONSUMER s g c", false),
        ("XGROUP DESTROY s g", false),
        ("XSETID s 9-9", false),
        ("LTRIM l 0 -1", false),
        ("XGROUP CREATE none g 0 MKSTREAM", true),
        ("XADD s * f v", true),
        ("XDEL s 1-1", true),
        ("LTRIM l 0 0", true),
    ] {
        for line in [
            "FLUSHALL",
            "XADD s 1-1 f v",
            "XADD s 1-2 f v",
            "XGROUP CREATE s g 0",
            "XREADGROUP GROUP g c COUNT 1 STREAMS s >",
            "RPUSH l a b",
        ] {
            ok(&mut client, line);
        }
        ok(&mut watcher, "WATCH s l none");
        ok(&mut client, line);
        ok(&mut watcher, "MULTI");
        ok(&mut watcher, "PING");
        let is_aborted = watcher.cmd(&["EXEC"]).items().is_none();
        assert_eq!(is_aborted, changes, "{line}");
    }
}

#[test]
fn monitor_shows_the_new_database_and_not_its_own_end() {
    let server = Server::ochre(&NO_PASSWORD);
    let mut monitor = server.client();
    let mut client = server.client();
    assert_eq!(monitor.shown("MONITOR"), "OK");
    ok(&mut client, "SELECT 5");
    ok(&mut client, "MULTI");
    ok(&mut client, "SELECT 3");
    ok(&mut client, "EXEC");
    let mut line = || String::from_utf8_lossy(monitor.reply().bytes().unwrap()).into_owned();
    for (db, command) in
        [(5, "\"SELECT\" \"5\""), (5, "\"MULTI\""), (3, "\"SELECT\" \"3\""), (3, "\"EXEC\"")]
    {
        let shown = line();
        assert!(shown.contains(&format!("[{db} ")) && shown.ends_with(command), "{shown}");
    }
    monitor.send(&["QUIT"]);
    assert_eq!(monitor.until_closed(), b"+OK\r\n");
}

/// A client that follows redirections is sent to the primary, unless it has said that it reads from replicas.
#[test]
fn replicas_redirect_clients_that_ask_for_it() {
    let primary = Server::ochre(&["--compat", "valkey-9"]);
    let port = primary.port().to_string();
    let replica = Server::ochre(&["--compat", "valkey-9", "--replicaof", "127.0.0.1", &port]);
    let mut client = replica.client();
    wait_until("the link", || client.info("replication", "master_link_status") == "up");
    assert_eq!(client.cmd(&["GET", "x"]), Value::NullBulk);
    ok(&mut client, "CLIENT CAPA REDIRECT");
    let redirect = format!("REDIRECT 127.0.0.1:{port}");
    let is_redirected = |client: &mut Client, words: &[&str]| {
        client.cmd(words).error() == Some(redirect.as_bytes())
    };
    assert!(is_redirected(&mut client, &["GET", "x"]));
    ok(&mut client, "PING");
    ok(&mut client, "READONLY");
    assert_eq!(client.cmd(&["GET", "x"]), Value::NullBulk);
    assert!(is_redirected(&mut client, &["SET", "x", "1"]));
    ok(&mut client, "READWRITE");
    assert!(is_redirected(&mut client, &["GET", "x"]));
}

/// Most fields expire on event loops that have no client.
#[test]
fn info_counts_fields_that_expire() {
    let server = Server::ochre(&["--compat", "valkey-9", "--io-threads", "4"]);
    let mut client = server.client();
    for n in 0..32 {
        ok(&mut client, &format!("HSETEX h{n} PX 50 FIELDS 1 f v"));
    }
    ok(&mut client, "HSETEX stays EX 5000 FIELDS 1 f v");
    wait_until("the count", || client.info("stats", "expired_fields") == "32");
    assert!(client.info("keyspace", "db0").ends_with("keys_with_volatile_items=1"));
}

#[test]
fn valkey_logs_emptied_and_expired_keys_as_unlink() {
    let server = Server::ochre(&["--compat", "valkey-9", "--appendonly", "yes"]);
    let mut client = server.client();
    wait_until("the start", || client.shown("PING") == "PONG");
    for line in ["SADD s a", "SPOP s 2", "SET k v PX 1"] {
        ok(&mut client, line);
    }
    let file = server.dir().join("appendonlydir/appendonly.aof.1.incr.aof");
    wait_until("both deletions", || {
        std::fs::read_to_string(&file).is_ok_and(|aof| aof.matches("UNLINK").count() == 2)
    });
}

#[test]
fn debug_protocol_push_has_a_reply() {
    for (compat, push_comes_first) in [("redis-7.0", true), ("valkey-9", false)] {
        let server = Server::ochre(&["--compat", compat, "--enable-debug-command", "yes"]);
        let mut client = server.client();
        assert!(client.shown("DEBUG PROTOCOL push").contains("RESP2 is not supported"));
        client.send_raw(b"HELLO 3\r\nDEBUG PROTOCOL push\r\nQUIT\r\n");
        let output = String::from_utf8_lossy(&client.until_closed()).into_owned();
        let [push, reply] = ["server-cpu", "Some real"].map(|text| output.find(text).unwrap());
        assert_eq!(push < reply, push_comes_first, "{compat}");
    }
}

#[test]
fn wait_accepts_a_negative_number_of_replicas() {
    let server = Server::ochre(&[]);
    assert_eq!(server.client().integer("WAIT -1 1"), 0);
}

#[test]
fn the_log_of_a_replica_shows_its_role() {
    let primary = Server::ochre(&[]);
    let replica = Server::ochre(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    let prefix = format!("{}:S ", replica.pid());
    wait_until("a line of the replica", || replica.log().contains(&prefix));
}
