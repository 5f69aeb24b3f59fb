//! Files from real servers, and invalid files.

use super::*;

const REDIS_7_0: &str = "\
78fa5d0412d8d52c0374d989ad7794e58015eaf1 127.0.0.1:22003@32003 master - 0 1797794009725 2 connected
b47f88489104007273c4910a9e778ebd1b3d9ba6 127.0.0.1:22001@32001,host-1.example myself,master - 0 1797794010000 1 connected 0-5 7-16383 [7->-78fa5d0412d8d52c0374d989ad7794e58015eaf1]
b48564d7fe3a9d85fbade03cdeb077a8ce71ada4 127.0.0.1:22002@32002 slave,fail? b47f88489104007273c4910a9e778ebd1b3d9ba6 0 1797794011934 1 connected
vars currentEpoch 2 lastVoteEpoch 1


";

const VALKEY_9_1: &str = "\
98525ae0e0f1f8c1a4b34bd71c2bf7d0acb9d6ba 10.0.0.7:7091@17091,node-1.example,availability-zone=az-1,tls-port=0,nodename=nn1,shard-id=5066b47f88489104007273c4910a9e778ebd1b3d master - 0 1797754271552 2 connected 1-13000
a3f50c4112d8d52c0374d989ad7794e58015eaf1 127.0.0.1:7192@17092,,tls-port=0,shard-id=4f75b47f88489104007273c4910a9e778ebd1b3d myself,master - 0 0 3 connected 0 13001-16383 [77-<-98525ae0e0f1f8c1a4b34bd71c2bf7d0acb9d6ba]
vars currentEpoch 3 lastVoteEpoch 0
";

#[test]
fn a_file_of_redis_is_read() {
    let saved = Saved::parse(REDIS_7_0, false).unwrap();
    assert_eq!(saved.myself.as_str(), "b47f88489104007273c4910a9e778ebd1b3d9ba6");
    assert_eq!((saved.current_epoch, saved.last_vote_epoch), (2, 1));
    let node = |at: usize| &saved.nodes[at].node;
    assert_eq!((node(0).port, node(0).bus_port, node(0).config_epoch), (22_003, 32_003, 2));
    assert_eq!(
        (node(1).hostname.as_str(), &node(1).ranges[..]),
        ("host-1.example", &[(0, 5), (7, 16_383)][..])
    );
    assert_eq!(
        (node(2).is_replica, node(2).health, node(2).primary),
        (true, Health::Suspected, Some(node(1).id))
    );
    assert_eq!((node(2).config_epoch, saved.migrating[&7]), (0, node(0).id));
    // The state survives a round trip through the longer format.
    assert_eq!(Saved::parse(&saved.text(false), false), Ok(saved));
}

#[test]
fn a_file_of_valkey_is_read_and_written_alike() {
    let saved = Saved::parse(VALKEY_9_1, false).unwrap();
    let first = &saved.nodes[0].node;
    assert_eq!((first.zone.as_str(), first.nodename.as_str()), ("az-1", "nn1"));
    assert_eq!(saved.text(false), VALKEY_9_1);
}

#[test]
fn with_tls_the_plaintext_port_is_a_named_field() {
    let text = VALKEY_9_1.replace("tls-port=0", "tcp-port=6379");
    let saved = Saved::parse(&text, true).unwrap();
    let first = &saved.nodes[0].node;
    assert_eq!((first.port, first.tls_port), (6379, 7091));
    assert_eq!(saved.text(true), text);
}

#[test]
fn unknown_fields_are_written_back() {
    let text = VALKEY_9_1
        .replace(
            ",tls-port=0,shard-id=4f75b47f88489104007273c4910a9e778ebd1b3d",
            ",tls-port=0,shard-id=4f75b47f88489104007273c4910a9e778ebd1b3d,moon=full",
        )
        .replace("lastVoteEpoch 0", "lastVoteEpoch 0 tide high");
    assert_eq!(Saved::parse(&text, false).unwrap().text(false), text);
}

#[test]
fn a_file_that_is_wrong_is_refused_with_its_line() {
    let cases = [
        ("vars currentEpoch 2", "vars currentEpoch", 4, "is not a number"),
        ("slave,fail?", "slave,odd", 3, "unknown flag 'odd'"),
        ("myself,master", "master", 6, "no node is 'myself'"),
        (
            "b48564d7fe3a9d85fbade03cdeb077a8ce71ada4",
            "78fa5d0412d8d52c0374d989ad7794e58015eaf1",
            3,
            "is there twice",
        ),
        ("7-16383", "7-16384", 2, "slot 16384 is out of range"),
        ("7-16383", "7-6", 2, "malformed range '7-6'"),
        ("22001@32001", "x@32001", 2, "'x' is not a port"),
        ("[7->-78fa", "[7->-88fa", 6, "unknown node 88fa"),
        (" connected\nvars", " connected 5-\nvars", 3, "'' is not a number"),
    ];
    for (old, new, line, reason) in cases {
        let error = Saved::parse(&REDIS_7_0.replacen(old, new, 1), false).unwrap_err();
        assert!(error.line == line && error.reason.to_string().contains(reason), "{new}: {error}");
    }
}
