//! import-mode and CLIENT IMPORT-SOURCE: nothing expires or is evicted while another server's data
//! comes in, and the importing client sees expired keys. The same script on Valkey 9.1, in the
//! second tier.

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server};

/// Runs each command and checks its expected reply.
fn run(client: &mut Client, lines: &[(&str, &str)]) {
    for (line, expected) in lines {
        assert_eq!(client.shown(line), *expected, "{line}");
    }
}

/// Starts each server that supports import mode, with the same eviction policy.
fn servers() -> Vec<Server> {
    let start = |program| Server::start(&program, &["--maxmemory-policy", "allkeys-lru"]);
    Program::ochre_and(&[Program::Valkey9]).into_iter().map(start).collect()
}

#[test]
fn an_import_source_sees_expired_keys() {
    for server in servers() {
        let mut other = server.client();
        let mut source = server.client();
        const NOT: &str = "(err) ERR Server is not in import mode";
        run(
            &mut source,
            &[
                ("CLIENT IMPORT-SOURCE ON", NOT),
                ("CLIENT IMPORT-SOURCE maybe", NOT),
                (
                    "CLIENT IMPORT-SOURCE",
                    "(err) ERR wrong number of arguments for 'client|import-source' command",
                ),
                ("CONFIG SET import-mode yes", "OK"),
                ("CLIENT IMPORT-SOURCE maybe", "(err) ERR syntax error"),
                ("CLIENT IMPORT-SOURCE ON", "OK"),
                ("SET k v PX 1", "OK"),
            ],
        );
        wait_until("it is past its time", || other.shown("GET k") == "(nil)");
        run(&mut other, &[("EXISTS k", "(int) 0"), ("TTL k", "(int) -2"), ("DBSIZE", "(int) 1")]);
        run(
            &mut source,
            &[
                ("GET k", "\"v\""),
                ("EXISTS k", "(int) 1"),
                ("TTL k", "(int) 0"),
                ("PTTL k", "(int) 0"),
                ("KEYS *", "[\"k\"]"),
                ("RANDOMKEY", "\"k\""),
                ("APPEND k w", "(int) 2"),
                ("SET n v EXAT 100", "OK"),
                ("GET n", "\"v\""),
                ("EXPIREAT n 50", "(int) 1"),
                ("EXPIRE n -1", "(int) 1"),
                ("EVAL \"return redis.call('get', KEYS[1])\" 1 n", "\"v\""),
                ("MULTI", "OK"),
                ("GET n", "QUEUED"),
                ("EXEC", "[\"v\"]"),
                ("RENAME k k2", "OK"),
                ("GETEX n PERSIST", "\"v\""),
            ],
        );
        run(&mut other, &[("GET n", "\"v\""), ("GET k2", "(nil)"), ("DBSIZE", "(int) 2")]);
        let list = source.shown("CLIENT INFO");
        assert!(list.contains("flags=I"), "{list}");
        run(&mut source, &[("CLIENT IMPORT-SOURCE OFF", "OK"), ("GET k2", "(nil)")]);
        run(&mut source, &[("CLIENT IMPORT-SOURCE ON", "OK"), ("GET k2", "\"vw\"")]);
        run(&mut source, &[("CONFIG SET import-mode no", "OK"), ("GET k2", "(nil)")]);
        wait_until("it is removed", || other.shown("DBSIZE") == "(int) 1");
    }
}

#[test]
fn import_mode_evicts_no_key() {
    for server in servers() {
        let mut client = server.client();
        let fill = |client: &mut Client| {
            let value = "x".repeat(50_000);
            let answer = |n: usize| client.cmd(&["SET", &format!("key:{n}"), &value]);
            (0..100).map(answer).filter(|reply| reply.error().is_some()).count()
        };
        client.shown("CONFIG SET import-mode yes");
        let used: usize = client.info("memory", "used_memory").parse().unwrap();
        client.shown(&format!("CONFIG SET maxmemory {}", used + 2_500_000));
        assert!(fill(&mut client) > 20, "{}", server.name());
        assert_eq!(client.info("stats", "evicted_keys"), "0");
        client.shown("CONFIG SET import-mode no");
        assert_eq!(fill(&mut client), 0);
        assert_ne!(client.info("stats", "evicted_keys"), "0");
    }
}
