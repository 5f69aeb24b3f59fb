//! Every command can be stopped, and every wait ends: R2.1, R9.3.

use std::time::Duration;

use ochre_testkit::{Client, Server, Value, line};

use crate::sentinel::watch::eventually;

const ENDLESS: &str = "redis.log(redis.LOG_WARNING, 'it has begun') while true do end";
const QUICKLY_BUSY: [&str; 2] = ["--busy-reply-threshold", "50"];

/// Sends a command, and waits until it is so slow that another thread serves its event loop.
fn begin<A: AsRef<[u8]>>(server: &Server, command: &[A]) -> Client {
    let mut observer = server.client();
    let mut handovers = || observer.info("stats", "slow_command_handovers");
    let before = handovers();
    let mut client = server.client();
    client.line("CLIENT SETNAME slow");
    client.send(command);
    eventually("the command runs", || handovers() != before);
    assert_eq!(client.reply_within(Duration::from_millis(50)).unwrap(), None, "it is not slow");
    client
}

/// Reads that would take minutes, and the data for them.
fn endless_reads(client: &mut Client) -> Vec<Vec<String>> {
    client.line("FT.CREATE i PREFIX 1 doc SCHEMA text TEXT");
    let text = "b ".repeat(20_000);
    for number in 0..200 {
        client.cmd(&["HSET", &format!("doc{number}"), "text", &text]);
    }
    client.line("FT.SEARCH i * LIMIT 0 0");
    let patterns = r#""\\w{9}","#.repeat(5000);
    client.cmd(&["JSON.SET", "json", "$", &format!("[{patterns}[\"{}\"]]", "a".repeat(9_000_000))]);
    client.cmd(&["SADD", "set", &"a".repeat(1_000_000)]);
    let lengths = ["strlen(upper(@text))"; 25].join("+");
    let applies = ["APPLY", &lengths, "AS", "n"].repeat(250);
    let phrase = format!("\"{}\"", "b ".repeat(2000));
    let filter = format!("$[?({})]", ["@ =~ @"; 8].join(" || "));
    let pattern = format!("*{}b*", "?a".repeat(100_000));
    let reads = [
        [&["FT.AGGREGATE", "i", "*", "LOAD", "1", "text"][..], &applies, &["TIMEOUT", "0"]]
            .concat(),
        vec!["FT.SEARCH", "i", &phrase, "NOCONTENT", "TIMEOUT", "0"],
        vec!["JSON.GET", "json", &filter],
        vec!["SSCAN", "set", "0", "MATCH", &pattern],
    ];
    reads.iter().map(|read| read.iter().map(|word| (*word).to_owned()).collect()).collect()
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_waiting_query_goes_on_when_a_script_becomes_slow() {
    // If SWAPDB happens to wait for a quick command first, its ticket becomes urgent. The script
    // then rightly waits for it, and so never becomes slow.
    let (_server, mut client, _others) =
        (0..10).find_map(|_| script_beside_a_waiting_query()).expect("the script never began");

    assert_eq!(line::show(&client.reply()), "[(int) 200]");
}

/// Makes a query wait for SWAPDB, which waits for an endless read, and then starts an endless script.
/// Returns the server, the query's client and the others; `None` if the script has to wait too.
fn script_beside_a_waiting_query() -> Option<(Server, Client, [Client; 3])> {
    let server = Server::ochre(&["--busy-reply-threshold", "600000"]);
    let [mut client, mut admin, mut script, mut observer] = [(); 4].map(|()| server.client());
    let reads = endless_reads(&mut client);
    let moment = Duration::from_millis(50);

    let reader = begin(&server, &reads[3]);
    admin.send(&["SWAPDB", "1", "2"]);
    eventually("a query yields to SWAPDB", || {
        client.send(&["FT.SEARCH", "i", "*", "LIMIT", "0", "0"]);
        client.reply_within(moment).unwrap().is_none()
    });

    let own_line = format!("CLIENT LIST ID {}", script.integer("CLIENT ID"));
    let has_begun = || server.log().contains("it has begun");
    script.send(&["EVAL", ENDLESS, "1", "other"]);
    eventually("the script begins or waits", || {
        has_begun() || observer.shown(&own_line).contains("wait=admission")
    });
    has_begun().then_some((server, client, [reader, admin, script]))
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_long_read_ends_with_its_client_and_with_the_server() {
    let mut server = Server::ochre(&["--io-threads", "1"]);
    let mut admin = server.client();
    let reads = endless_reads(&mut admin);
    for read in &reads {
        let _killed = begin(&server, read);
        assert_eq!(admin.integer("CLIENT KILL NAME slow"), 1, "{}", read[0]);
        // SAVE waits for all commands that run.
        assert_eq!(admin.shown("SAVE"), "OK", "{}", read[0]);
    }
    drop(begin(&server, &reads[0]));
    assert_eq!(admin.shown("SAVE"), "OK");
    let _running = begin(&server, &reads[1]);
    server.signal("-TERM");
    assert_eq!(server.await_exit(), Some(0));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_read_whose_arguments_multiply_its_work_can_be_killed() {
    let server = Server::ochre(&["--io-threads", "1", "--save", ""]);
    let mut admin = server.client();
    let fill = "for i = 1, 5e4 do redis.call('SADD', 's', 'm' .. i) \
        redis.call('GEOADD', 'z', 1, 1, i) redis.call('PFADD', 'p', i) end";
    admin.cmd(&["EVAL", fill, "0"]);
    admin.line("CMS.INITBYDIM cms 1 1000000");
    for read in [
        format!("SUNION{}", " s".repeat(100_000)),
        format!("SINTERCARD 100000{}", " s".repeat(100_000)),
        format!("ZUNION 100000{}", " z".repeat(100_000)),
        format!("ZINTERCARD 100000{}", " z".repeat(100_000)),
        format!("PFCOUNT{}", " p".repeat(500_000)),
        format!("GEOSEARCH z BYPOLYGON 120000{}", " 0 0 2 0 1 2".repeat(40_000)),
        format!("CMS.QUERY cms{}", " a".repeat(100_000)),
    ] {
        let words = Vec::from_iter(read.split(' '));
        let _killed = begin(&server, &words);
        assert_eq!(admin.integer("CLIENT KILL NAME slow"), 1, "{}", words[0]);
        assert_eq!(admin.shown("SAVE"), "OK", "{}", words[0]);
    }
}

#[test]
fn a_match_that_could_take_minutes_is_refused() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let text = "x".repeat(1_000_000);
    client.cmd(&["JSON.SET", "json", "$", &format!("[\"{text}\"]")]);
    client.cmd(&["ARSET", "array", "0", &text]);
    for read in [r#"JSON.GET json '$[?(@ =~ "PATTERN")]'"#, "ARGREP array - + RE PATTERN"] {
        assert!(client.shown(&read.replace("PATTERN", "a[ab]{2000}[cd]")).contains("too complex"));
        assert!(client.shown(&read.replace("PATTERN", "a[ab]+[cd]")).contains("[]"));
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_query_ends_at_its_timeout() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    for mut query in endless_reads(&mut client).into_iter().take(2) {
        *query.last_mut().unwrap() = "50".into();
        client.timeout(Duration::from_secs(10)).ok("CONFIG SET search-on-timeout fail");
        assert!(client.cmd(&query).error().is_some());
        client.ok("CONFIG SET search-on-timeout return");
        assert!(client.cmd(&query).items().is_some());
    }
}

#[test]
fn whatever_waits_behind_an_endless_script_gets_an_answer() {
    let server = Server::ochre(&["--busy-reply-threshold", "300", "--enable-debug-command", "yes"]);
    let commands = [
        "CONFIG SET maxmemory 0",
        "ACL SETUSER other",
        "CLIENT KILL ID 99999",
        "CLIENT PAUSE 0",
        "REPLICAOF NO ONE",
        "GET k",
        "SET k v",
        "KEYS *",
        "DBSIZE",
        "INFO",
        "FLUSHALL",
        "SWAPDB 1 2",
        "SAVE",
        "BGSAVE",
        "DEBUG DIGEST",
        "BLPOP k 0.01",
        "WAIT 0 1",
        "WATCH k",
        "UNWATCH",
        "RESET",
        "EVAL 'return 1' 1 k",
        "SCRIPT FLUSH",
        "FUNCTION FLUSH",
        "FUNCTION STATS",
        "FT.CREATE i SCHEMA t TEXT",
        "MEMORY STATS",
        "PUBLISH c m",
    ];
    // One script is confined to its key, and one could touch any.
    for script in [ENDLESS.to_owned(), format!("redis.call('GET', 'other' .. #KEYS) {ENDLESS}")] {
        let mut clients = commands.map(|_| server.client());
        for client in &mut clients {
            client.line("WATCH k");
        }
        let [mut runner, mut killer] = [(); 2].map(|()| server.client());
        let starts = || server.log().matches("it has begun").count();
        let before = starts();
        runner.send(&["EVAL", &script, "1", "k"]);
        eventually("the script has begun", || starts() > before);
        for (client, command) in clients.iter_mut().zip(commands) {
            client.send(&line::words(command));
        }
        for (client, command) in clients.iter_mut().zip(commands) {
            assert!(client.try_reply().is_ok(), "{command} hangs");
        }
        eventually("the script is killed", || killer.shown("SCRIPT KILL") == "OK");
        assert!(line::show(&runner.reply()).contains("killed"));
    }
}

#[test]
fn function_stats_names_a_function_that_was_not_yet_busy() {
    let server = Server::ochre(&["--busy-reply-threshold", "300"]);
    // In its first millisecond, a function is concurrent with FUNCTION STATS like any other command.
    let body = format!("for i = 1, 2e6 do end {ENDLESS}");
    let library = format!("#!lua name=l\nredis.register_function('f', function() {body} end)");
    let mut admin = server.client();
    let mut runner = server.client();
    admin.cmd(&["FUNCTION", "LOAD", &library]);
    runner.send(&["FCALL", "f", "0"]);
    eventually("the function has begun", || server.log().contains("it has begun"));
    let stats = admin.shown("FUNCTION STATS");
    assert!(stats.starts_with(r#"["running_script", ["name", "f","#), "{stats}");
    assert_eq!(admin.shown("FUNCTION KILL"), "OK");
}

#[test]
fn a_function_on_a_replica_can_be_killed_in_every_state() {
    let primary = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
    let other = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
    let replica = Server::ochre(&QUICKLY_BUSY);
    let library = format!(
        "#!lua name=l\nredis.register_function{{function_name = 'f', flags = {{'no-writes'}}, callback = function() {ENDLESS} end}}"
    );
    primary.client().cmd(&["FUNCTION", "LOAD", &library]);
    let [mut admin, mut runner] = [(); 2].map(|()| replica.client());
    admin.follow(primary.port());
    admin.await_link();
    admin.line("CONFIG SET replica-serve-stale-data no");
    runner.send(&["FCALL_RO", "f", "0"]);
    eventually("the function has begun", || replica.log().contains("it has begun"));
    // A new history makes the replica's next synchronization a full one.
    primary.client().follow(other.port());
    eventually("the synchronization has begun", || {
        primary.client().info("stats", "sync_full") == "2"
    });
    eventually("the function is killed", || admin.shown("FUNCTION KILL") == "OK");
    assert!(line::show(&runner.reply()).contains("killed"));
    admin.await_link();
}

#[test]
fn time_moves_again_for_a_busy_script() {
    let server = Server::ochre(&QUICKLY_BUSY);
    let script = "redis.call('SET', KEYS[1], 1) local began = redis.call('TIME')[2] \
                  while redis.call('TIME')[2] == began do end return 1";
    assert_eq!(server.client().cmd(&["EVAL", script, "1", "k"]), Value::Integer(1));
}

#[test]
fn keyless_reads_see_the_keys_held_by_a_slow_script() {
    let server = Server::ochre(&["--busy-reply-threshold", "60000"]);
    let mut client = server.client();
    client.line("SET k v");
    let _runner =
        begin(&server, &["EVAL", &format!("redis.call('DEL', KEYS[1]) {ENDLESS}"), "1", "k"]);
    assert_eq!(client.shown("KEYS *"), r#"["k"]"#);
    assert_eq!(client.shown("RANDOMKEY"), r#""k""#);
    assert_eq!(client.integer("DBSIZE"), 1);
    assert!(client.info("keyspace", "db0").starts_with("keys=1,"));
}

/// The script may still remove the TTL, so the key must not vanish meanwhile.
#[test]
fn a_key_does_not_expire_for_keyless_reads_while_a_slow_script_holds_it() {
    let server = Server::ochre(&["--busy-reply-threshold", "60000"]);
    let mut client = server.client();
    let mut runner = server.client();
    let script = format!("if redis.call('PERSIST', KEYS[1]) == 1 then {ENDLESS} end");

    // On a busy machine, the key may expire before the script begins.
    let has_begun = || server.log().contains("it has begun");
    while !has_begun() {
        runner.line("SET k v PX 100");
        runner.send(&["EVAL", &script, "1", "k"]);
        eventually("the script has begun or ended", || {
            has_begun() || runner.reply_within(Duration::from_millis(1)).unwrap().is_some()
        });
    }
    client.line("SET later v PX 100");
    eventually("the time has passed", || client.integer("EXISTS later") == 0);

    assert_eq!(client.shown("KEYS *"), r#"["k"]"#);
    assert_eq!(client.shown("SCAN 0 COUNT 1000"), r#"["0", ["k"]]"#);
    assert_eq!(client.shown("RANDOMKEY"), r#""k""#);
}

#[test]
fn info_counts_a_new_key_whose_shard_a_script_holds() {
    for first in ["", "redis.call('DEL', KEYS[1])", "redis.call('DEL', 'k' .. #KEYS)"] {
        let server = Server::ochre(&["--busy-reply-threshold", "60000"]);
        let mut runner = server.client();
        // No INFO may come between these two, because it would renew the counts.
        runner.line("TS.CREATE k1 LABELS l v");
        runner.send(&["EVAL", &format!("{first} {ENDLESS}"), "1", "k1"]);
        eventually("the script has begun", || server.log().contains("it has begun"));
        let mut client = server.client();
        eventually("INFO has the key", || client.shown("INFO keyspace").contains("db0:keys=1,"));
    }
}

#[test]
fn a_long_pattern_is_refused_where_its_match_cannot_be_stopped() {
    let server = Server::ochre(&[]);
    let pattern = format!("*{}b*", "?a".repeat(1000));
    for command in [
        "PSUBSCRIBE",
        "PUBSUB CHANNELS",
        "COMMAND LIST FILTERBY PATTERN",
        "FUNCTION LIST LIBRARYNAME",
    ] {
        let reply = server.client().shown(&format!("{command} {pattern}"));
        assert_eq!(reply, "(err) ERR pattern is too long", "{command}");
    }
}

#[test]
fn a_query_by_label_waits_for_a_script_that_has_deleted_its_key() {
    let server = Server::ochre(&["--busy-reply-threshold", "500"]);
    let mut client = server.client();
    client.line("TS.CREATE k LABELS l v");
    let _runner =
        begin(&server, &["EVAL", &format!("redis.call('DEL', KEYS[1]) {ENDLESS}"), "1", "k"]);
    let reply = client.shown("TS.QUERYINDEX l=v");
    assert!(reply.starts_with("(err) BUSY"), "{reply}");
}

#[test]
fn time_stands_still_for_a_busy_script_that_does_not_poll_it() {
    let server = Server::ochre(&["--busy-reply-threshold", "1"]);
    let script = "local began = redis.call('TIME')[2] for i = 1, 5e6 do end \
                  return redis.call('TIME')[2] - began";
    assert_eq!(server.client().cmd(&["EVAL", script, "0"]), Value::Integer(0));
}
