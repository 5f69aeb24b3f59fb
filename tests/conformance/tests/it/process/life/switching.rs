//! The append-only file is switched off and on while the server runs, and the server starts again between.
//!
//! After a CONFIG SET without CONFIG REWRITE, the next start has `appendonly yes` again. The old
//! append-only file is older than the snapshot then. Redis and Valkey load the old file, and what
//! was written since is lost.

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, TempDir};

use super::End;

/// Each round's `appendonly` value and way of stopping the server. Without the append-only file
/// only a snapshot keeps the data.
const ROUNDS: [(&str, End); 7] = [
    ("no", End::Shutdown),
    ("yes", End::Kill),
    ("no", End::Shutdown),
    ("no", End::Shutdown),
    ("yes", End::Kill),
    ("yes", End::Shutdown),
    ("yes", End::Kill),
];

fn switch(client: &mut Client, value: &str) {
    assert_eq!(client.shown(&format!("CONFIG SET appendonly {value}")), "OK");
    wait_until("the append-only file is switched", || {
        if value == "yes" {
            return crate::support::has_complete_aof(client);
        }
        let info = |field: &str, client: &mut Client| client.info("persistence", field);
        let state = [info("aof_enabled", client), info("aof_rewrite_in_progress", client)];
        state == ["0", "0"]
    });
}

fn go_through(is_written: bool) {
    let dir = TempDir::new("switching");
    let file = dir.join("ochre.conf");
    std::fs::write(&file, "appendonly yes\nsave 3600 1000000\n").unwrap();
    let options = [file.to_str().unwrap()];
    for (round, (value, end)) in ROUNDS.iter().enumerate() {
        let mut server = dir.server(&options);
        let mut client = server.client();
        for earlier in 0..round {
            let found = client.shown(&format!("MGET before:{earlier} after:{earlier}"));
            assert_eq!(found, "[\"v\", \"v\"]", "round {earlier} in round {round}");
        }
        assert_eq!(client.integer("DBSIZE"), 2 * round as i64);
        client.line(&format!("SET before:{round} v"));
        switch(&mut client, value);
        client.line(&format!("SET after:{round} v"));
        if is_written {
            assert_eq!(client.shown("CONFIG REWRITE"), "OK");
        }
        if *end == End::Kill {
            server.kill();
        } else {
            // The connection closes without a reply.
            drop(client.try_cmd(&["SHUTDOWN"]));
            assert_eq!(server.await_exit(), Some(0));
        }
    }
}

#[test]
fn data_survives_switching_the_aof_by_config_set_alone() {
    go_through(false);
}

#[test]
fn data_survives_switching_the_aof_with_the_configuration_rewritten() {
    go_through(true);
}

#[test]
fn replayed_keys_and_consumers_are_not_idle_since_1970() {
    let dir = TempDir::new("replay-time");
    let mut server = dir.server(&["--appendonly", "yes"]);
    for line in ["XADD s 1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >"] {
        server.client().line(line);
    }
    server.kill();
    let server = dir.server(&["--appendonly", "yes"]);
    let mut client = server.client();
    assert!(client.integer("OBJECT IDLETIME s") < 600);
    assert_eq!(client.shown("XPENDING s g IDLE 600000 - + 1"), "[]");
    let consumers = client.line("XINFO CONSUMERS s g");
    let idle_ms = consumers.items().unwrap()[0].items().unwrap()[5].integer().unwrap();
    assert!(idle_ms < 600_000);
}
