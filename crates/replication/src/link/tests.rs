//! Tests of the link protocol, with the primary's input split at every offset.

use super::*;

fn id(byte: char) -> String {
    byte.to_string().repeat(40)
}

fn plain_handshake() -> ReplicaHandshake {
    ReplicaHandshake {
        port: 7000,
        version: "9.1.2",
        timeout_ms: 60_000,
        ..ReplicaHandshake::default()
    }
}

/// The outcome of a test conversation.
#[derive(Debug, Default, PartialEq, Eq)]
struct Outcome {
    events: Vec<Event>,
    payload: Vec<u8>,
    stream: Vec<u8>,
    sent: String,
}

/// Feeds `pieces` to a link in order. A complete snapshot counts as loaded at offset 100.
fn run_handshake(handshake: &ReplicaHandshake, pieces: &[&[u8]]) -> Result<Outcome, Failure> {
    let mut sent = Vec::new();
    let mut link = Link::connected(handshake.clone(), SteadyTime::ZERO, &mut sent);
    let mut held = Vec::new();
    let mut outcome = Outcome::default();
    for piece in pieces {
        held.extend_from_slice(piece);
        loop {
            let Received { consumed, event } =
                link.receive(&held, SteadyTime::from_millis(1), &mut sent)?;
            let stop = consumed == 0 && event.is_none();
            match event {
                Some(Event::Payload { bytes, is_last }) => {
                    outcome.payload.extend_from_slice(&held[..bytes]);
                    if is_last {
                        link.loaded(progress(100, None), SteadyTime::from_millis(2), &mut sent);
                    }
                }
                Some(Event::Stream) => outcome.stream.extend_from_slice(&held[..consumed]),
                Some(event) => outcome.events.push(event),
                None => {}
            }
            held.drain(..consumed);
            if stop {
                break;
            }
        }
    }
    outcome.sent = String::from_utf8_lossy(&sent).replace("\r\n", " ");
    Ok(outcome)
}

/// Checks that every split of the input gives the same outcome.
fn everywhere(handshake: &ReplicaHandshake, bytes: &[u8]) -> Outcome {
    let whole = run_handshake(handshake, &[bytes]).unwrap();
    for cut in 0..bytes.len() {
        let outcome = run_handshake(handshake, &[&bytes[..cut], &bytes[cut..]]).unwrap();
        assert_eq!(outcome, whole, "cut at {cut}");
    }
    let single: Vec<&[u8]> = bytes.chunks(1).collect();
    assert_eq!(run_handshake(handshake, &single).unwrap(), whole);
    whole
}

fn progress(applied: u64, synced: Option<u64>) -> Progress {
    Progress { applied, synced, ..Progress::default() }
}

#[test]
fn a_full_sync_delivers_a_snapshot_of_known_size() {
    let answers = format!(
        "+PONG\r\n+OK\r\n+OK\r\n+OK\r\n\n\n+FULLRESYNC {} 42\r\n\n\n$9\r\nREDIS0011*1\r\n$4\r\nPING\r\n",
        id('a')
    );
    let outcome = everywhere(&plain_handshake(), answers.as_bytes());
    let full = Event::FullSync { id: id('a'), offset: 42, relation: None };
    assert_eq!(outcome.events, [full, Event::PayloadBegins { total: Some(9) }]);
    assert_eq!(outcome.payload, b"REDIS0011");
    assert_eq!(outcome.stream, b"*1\r\n$4\r\nPING\r\n");
    assert_eq!(
        outcome.sent,
        "*1 $4 PING *3 $8 REPLCONF $14 listening-port $4 7000 *5 $8 REPLCONF $4 capa $3 eof $4 capa \
         $6 psync2 *3 $8 REPLCONF $7 version $5 9.1.2 *3 $5 PSYNC $1 ? $2 -1 *3 $8 REPLCONF $3 ACK $3 100 "
    );
}

#[test]
fn a_diskless_snapshot_ends_at_its_eof_marker() {
    let mark = "0123456789abcdef0123456789abcdef01234567";
    let answers = format!(
        "+PONG\r\n-ERR unknown\r\n+OK\r\n+OK\r\n-ERR unknown\r\n+FULLRESYNC {} 0\r\n$EOF:{mark}\r\nREDIS{}{mark}*1\r\n",
        id('b'),
        &mark[..30]
    );
    let handshake = ReplicaHandshake { ip: Some("10.0.0.1".into()), ..plain_handshake() };
    let outcome = everywhere(&handshake, answers.as_bytes());
    assert_eq!(outcome.payload, format!("REDIS{}", &mark[..30]).as_bytes());
    assert_eq!(outcome.stream, b"*1\r\n");
    assert!(outcome.sent.contains("$10 ip-address $8 10.0.0.1"));
}

#[test]
fn a_partial_resync_reports_a_changed_replication_id() {
    let handshake = ReplicaHandshake { resume: Some((id('c'), 99)), ..plain_handshake() };
    for (line, expected) in [
        ("+CONTINUE".to_owned(), None),
        (format!("+CONTINUE {}", id('c')), None),
        (format!("+CONTINUE {}", id('d')), Some(id('d'))),
    ] {
        let answers = format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n{line}\r\nrest");
        let outcome = everywhere(&handshake, answers.as_bytes());
        assert_eq!(outcome.events, [Event::Continue { id: expected }]);
        assert_eq!(outcome.stream, b"rest");
        assert!(outcome.sent.ends_with(&format!("$5 PSYNC $40 {} $3 100 ", id('c'))));
    }
}

#[test]
fn auth_is_sent_after_the_ping() {
    let handshake = ReplicaHandshake {
        user: Some(b"u".to_vec()),
        password: Some(b"p".to_vec()),
        ..plain_handshake()
    };
    let outcome =
        everywhere(&handshake, b"-NOAUTH Authentication required.\r\n+OK\r\n+OK\r\n+OK\r\n");
    assert!(outcome.sent.starts_with("*1 $4 PING *3 $4 AUTH $1 u $1 p *3 $8 REPLCONF"));
    let wrong = run_handshake(&handshake, &[b"+PONG\r\n-WRONGPASS no\r\n"]);
    assert_eq!(
        wrong,
        Err(Failure::Refused(
            "Unable to AUTH to MASTER: AUTH was answered with: WRONGPASS no".into()
        ))
    );
}

#[test]
fn a_primary_that_is_not_ready_is_asked_again_later() {
    for words in ["NOMASTERLINK Can't SYNC", "LOADING Redis is loading", "BUSY a script"] {
        let answers = format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n-{words}\r\n");
        let failure = run_handshake(&plain_handshake(), &[answers.as_bytes()]);
        assert_eq!(failure, Err(Failure::NotReady(words.into())));
    }
}

#[test]
fn a_protocol_violation_ends_the_link() {
    let after = |answer: &str| {
        let answers = format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n{answer}\r\n");
        run_handshake(&plain_handshake(), &[answers.as_bytes()]).unwrap_err()
    };
    for answer in [
        "+FULLRESYNC",
        "+FULLRESYNC short 1",
        "+CONTINUE",
        "+HELLO",
        ":1",
        &format!("+FULLRESYNC {} -1", id('a')),
        &format!("+FULLRESYNC {} 1\r\n$x", id('a')),
        &format!("+FULLRESYNC {} 1\r\n+OK", id('a')),
    ] {
        assert!(matches!(after(answer), Failure::UnexpectedReply(_)), "{answer}");
    }
    let long = vec![b'+'; LINE_MAX];
    assert!(matches!(
        run_handshake(&plain_handshake(), &[&long]),
        Err(Failure::UnexpectedReply(_))
    ));
}

#[test]
fn the_link_acknowledges_each_second_and_times_out_in_silence() {
    let mut out = Vec::new();
    let handshake = ReplicaHandshake { resume: Some((id('a'), 7)), ..plain_handshake() };
    let mut link = Link::connected(handshake, SteadyTime::ZERO, &mut out);
    let mut bytes: &[u8] = b"+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+CONTINUE\r\n";
    while !bytes.is_empty() {
        let consumed = link.receive(bytes, SteadyTime::from_millis(10), &mut out).unwrap().consumed;
        bytes = &bytes[consumed..];
    }
    out.clear();
    link.tick(progress(7, None), SteadyTime::from_millis(500), &mut out).unwrap();
    assert!(out.is_empty());
    link.tick(progress(7, Some(5)), SteadyTime::from_millis(1000), &mut out).unwrap();
    let text = String::from_utf8_lossy(&out).replace("\r\n", " ");
    assert_eq!(text, "*5 $8 REPLCONF $3 ACK $1 7 $4 FACK $1 5 ");
    assert_eq!(link.tick(progress(7, None), SteadyTime::from_millis(60_010), &mut out), Ok(()));
    assert_eq!(
        link.tick(progress(7, None), SteadyTime::from_millis(60_011), &mut out),
        Err(Failure::TimedOut(Wait::Stream))
    );
    let mut link = Link::connected(plain_handshake(), SteadyTime::ZERO, &mut out);
    assert_eq!(
        link.tick(progress(0, None), SteadyTime::from_millis(60_001), &mut out),
        Err(Failure::TimedOut(Wait::Answer))
    );
}

#[test]
fn the_link_times_out_if_the_primary_stalls_after_any_byte() {
    let greeting = format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+FULLRESYNC {} 0\r\n", id('a'));
    let whole = format!("{greeting}$EOF:{}\r\n{}", id('b'), "x".repeat(100));
    for end in 0..whole.len() {
        let mut out = Vec::new();
        let mut link = Link::connected(plain_handshake(), SteadyTime::ZERO, &mut out);
        let mut bytes = &whole.as_bytes()[..end];
        for now_ms in (0..70_000).step_by(100) {
            bytes = &bytes[link
                .receive(bytes, SteadyTime::from_millis(now_ms), &mut out)
                .unwrap()
                .consumed..];
        }
        let outcome = link.tick(progress(0, None), SteadyTime::from_millis(70_000), &mut out);
        assert!(matches!(outcome, Err(Failure::TimedOut(_))), "after {end} bytes");
    }
}
