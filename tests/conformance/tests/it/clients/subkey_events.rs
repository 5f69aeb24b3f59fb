//! Keyspace notifications that name the fields of a hash, by the documentation of Redis.

use ochre_testkit::{Client, Server};

use crate::support::strings_of;

/// A subscriber to all subkey notifications.
struct Parts(Client);

impl Parts {
    fn of(server: &Server) -> Self {
        let mut client = server.client();
        client.line("PSUBSCRIBE __subkey*");
        Self(client)
    }

    /// The next messages, as `channel payload`.
    fn next(&mut self, count: usize) -> Vec<String> {
        let one = |_| {
            let message = strings_of(&self.0.reply());
            format!("{} {}", message[2], message[3])
        };
        (0..count).map(one).collect()
    }
}

#[test]
fn events_name_the_fields() {
    let server = Server::ochre(&["--notify-keyspace-events", "STIVh"]);
    let mut client = server.client();
    assert_eq!(
        client.shown("CONFIG GET notify-keyspace-events"),
        r#"["notify-keyspace-events", "hSTIV"]"#
    );
    let mut parts = Parts::of(&server);
    client.line("HSET h f1 v f2 w");
    assert_eq!(
        parts.next(5),
        [
            "__subkeyspace@0__:h hset|2:f1,2:f2",
            "__subkeyevent@0__:hset 1:h|2:f1,2:f2",
            "__subkeyspaceitem@0__:h\nf1 hset",
            "__subkeyspaceitem@0__:h\nf2 hset",
            "__subkeyspaceevent@0__:hset|h 2:f1,2:f2",
        ]
    );
    client.line("CONFIG SET notify-keyspace-events T");
    for (line, expected) in [
        ("HSETNX h f1 x", ""),
        ("HSETNX h f3 x", "hset 1:h|2:f3"),
        ("HDEL h f3 none f2", "hdel 1:h|2:f3,2:f2"),
        ("HINCRBY h n 5", "hincrby 1:h|1:n"),
        ("HINCRBYFLOAT h n 0.5", "hincrbyfloat 1:h|1:n"),
        ("HEXPIRE h 1000 FIELDS 2 n none", "hexpire 1:h|1:n"),
        ("HPERSIST h FIELDS 2 n f1", "hpersist 1:h|1:n"),
        ("HGETEX h EX 100 FIELDS 1 n", "hexpire 1:h|1:n"),
        ("HGETEX h PERSIST FIELDS 1 n", "hpersist 1:h|1:n"),
        ("HEXPIRE h 0 FIELDS 1 n", "hdel 1:h|1:n"),
        ("HGETDEL h FIELDS 2 f1 none", "hdel 1:h|2:f1"),
        ("HMSET h a 1", "hset 1:h|1:a"),
    ] {
        client.line(line);
        if !expected.is_empty() {
            assert_eq!(parts.next(1), [format!("__subkeyevent@0__:{expected}")], "{line}");
        }
    }
    client.line("HSETEX h PX 20 FIELDS 2 x 1 y 2");
    assert_eq!(
        parts.next(2),
        ["__subkeyevent@0__:hset 1:h|1:x,1:y", "__subkeyevent@0__:hexpire 1:h|1:x,1:y"]
    );
    // Active expiry reports the fields together.
    let expired = parts.next(1).remove(0);
    assert!(expired.starts_with("__subkeyevent@0__:hexpired 1:h|"), "{expired}");
    // Other event classes publish nothing. A key that contains a newline has no subkey channel.
    client.line("CONFIG SET notify-keyspace-events TIl");
    client.line("HSET h b 1");
    client.line("CONFIG SET notify-keyspace-events TIh");
    client.cmd(&["HSET", "two\nlines", "f", "1"]);
    assert_eq!(parts.next(1), ["__subkeyevent@0__:hset 9:two\nlines|1:f"]);
}
