//! The log's records, its backlog, and its writers beside each other.

use super::backlog::{CHUNK, CHUNK_MIN};
use super::*;

#[test]
fn expirations_move_before_the_effects_of_their_command_only() {
    let log = ReplicationLog::new(0);
    let build = |names: [&str; 6]| {
        let mut effects = Effects::default();
        for name in names {
            let db = name.len() as DbIndex;
            if name.starts_with('x') {
                effects.push_expired(&log, db, name.as_bytes());
            } else {
                effects.push(db, ["INCR", name].iter());
            }
        }
        effects
    };

    let mut effects = build(["a", "x", "bb", "xxx", "cccc", "xx"]);
    effects.put_expirations_first(2);
    let expected = build(["a", "x", "xxx", "xx", "bb", "cccc"]);
    assert_eq!((effects.ends, effects.bytes.last), (expected.ends, expected.bytes.last));
}

#[test]
fn a_record_in_chunks_is_logged_like_one_in_a_single_buffer() {
    let logged = |databases: DbIndex, is_chunked| {
        let log = ReplicationLog::new(usize::MAX);
        let mut effects = Effects::default();
        for n in 0..100 {
            if is_chunked {
                effects.begin_command();
            }
            let first = effects.len();
            effects.push(n % databases, ["SET", "k", &"v".repeat(usize::from(n) * 300)].iter());
            effects.push_expired(&log, n % databases, b"k");
            effects.put_expirations_first(first);
        }

        assert_eq!(effects.bytes.last_offset() > 0, is_chunked);
        log.append(&mut effects);
        read_all(&log)
    };
    assert!(logged(3, true) == logged(3, false));

    // The log takes over the chunks of a record for one database.
    let whole = logged(1, true);
    assert!(whole == logged(1, false));
    assert_eq!(whole.matches("\r\nSET\r\n").count(), 100);
}

#[test]
fn the_aof_skips_what_only_replicas_receive() {
    let log = ReplicationLog::new(0);
    log.follow();
    log.append_for_replicas(b"ignored: not from the primary", false);
    log.append_for_replicas(b"12", true);
    log.append_raw(&mut b"ab"[..].into(), 0, &Effects::default());
    log.append_for_replicas(b"34", true);
    let mut marked = Effects::default();
    marked.mark = Some(7);
    log.append_raw(&mut b"cd"[..].into(), 0, &marked);
    log.append_for_replicas(b"56", true);
    assert_eq!(read_all(&log), "12ab34cd56");
    for (offset, wanted) in [(0, "abcd"), (2, "abcd"), (4, "cd"), (8, ""), (10, "")] {
        let marks = Vec::from_iter(wanted.find("cd").map(|at| (7, at as u64..at as u64 + 2)));
        for max in 0..6 {
            let mut out = Vec::new();
            let read = log.read_for_aof(offset, max, &mut out).unwrap();
            for range in read.rest {
                log.read(range.start, range.count(), &mut out).unwrap();
            }
            assert_eq!((read.end, &read.marks, out), (10, &marks, wanted.into()));
        }
    }
    for _ in 0..3 {
        log.append_raw(&mut [0; LIMIT_MIN][..].into(), 0, &Effects::default());
    }
    assert!(log.state().backlog.replica_only.is_empty());
}

fn read_all(log: &ReplicationLog) -> String {
    let mut out = Vec::new();
    log.read(log.start(), usize::MAX, &mut out).unwrap();
    String::from_utf8(out).unwrap()
}

#[test]
fn records_select_their_database_and_wrap_transactions() {
    let log = ReplicationLog::new(1 << 20);
    log.turn_on();
    let mut effects = Effects::default();
    effects.push(0, ["DEL", "a"].iter());
    log.append(&mut effects);
    effects.clear();
    effects.push(0, ["INCR", "b"].iter());
    effects.push(3, ["INCR", "c"].iter());
    let end = log.append(&mut effects);
    let text = read_all(&log);
    assert_eq!(end, text.len() as u64);
    assert_eq!(
        text.replace("\r\n", " "),
        "*2 $6 SELECT $1 0 *2 $3 DEL $1 a *1 $5 MULTI *2 $4 INCR $1 b \
             *2 $6 SELECT $1 3 *2 $4 INCR $1 c *1 $4 EXEC "
    );
}

#[test]
fn a_replicas_log_holds_only_the_primarys_bytes() {
    let log = ReplicationLog::new(1 << 20);
    log.turn_on();
    let mut effects = Effects::default();
    effects.push(2, ["DEL", "a"].iter());
    let before = log.append(&mut effects);
    assert_eq!(log.follow(), before);
    assert!(!log.is_on() && log.is_kept());
    log.turn_on();
    assert!(!log.is_on(), "it follows");
    log.restart_at(1000, Some(3));
    assert_eq!(log.append(&mut effects), 1000);
    assert_eq!(log.append_control(&[b"PING"]), 1000);
    assert_eq!(log.begin_reader(), (1000, 3));
    log.append_raw(&mut b"*1\r\n$4\r\nPING\r\n"[..].into(), 5, &Effects::default());
    assert_eq!(log.begin_reader(), (1014, 5));
    assert_eq!(log.lead(), 1014);
    log.append_raw(&mut b"late"[..].into(), 5, &Effects::default());
    effects.clear();
    effects.push(5, ["DEL", "b"].iter());
    log.append(&mut effects);
    assert!(read_all(&log).starts_with("*1\r\n$4\r\nPING\r\n*2\r\n$6\r\nSELECT"));
}

#[test]
fn the_backlog_is_bounded_and_reports_lost_offsets() {
    let log = ReplicationLog::new(0);
    log.turn_on();
    let value = vec![b'v'; 1000];
    let mut effects = Effects::default();
    effects.push(0, [&b"SET"[..], b"k", &value].iter());
    for _ in 0..500 {
        log.append(&mut effects);
    }
    assert!(log.end() - log.start() <= 2 * CHUNK as u64);
    assert_eq!(log.read(0, 10, &mut Vec::new()), Err(ReadError::Lost));
    assert_eq!(log.read(log.end() + 1, 10, &mut Vec::new()), Err(ReadError::Future));
    let mut out = Vec::new();
    let mut at = log.start();
    let end = log.end();
    while at < end {
        at = log.read(at, 777, &mut out).unwrap();
    }
    assert_eq!(out.len() as u64, end - log.start());
}

#[test]
fn a_large_record_counts_after_a_larger_one_has_left() {
    let log = ReplicationLog::new(0);
    log.turn_on();
    log.pin(1, 0);
    for bytes in [900_000, 500_000] {
        let mut effects = Effects::default();
        effects.push(0, [&b"SET"[..], b"k", &vec![b'v'; bytes]].iter());
        log.append(&mut effects);
    }
    assert_eq!(log.largest_record() / 1000, 900);

    log.pin(1, log.end() - 1000);
    assert_eq!(log.largest_record() / 1000, 500);
}

/// Pinned bytes are freed as soon as they are read, not at the next append. A replica beyond
/// the backlog limit must get a full resync.
#[test]
fn bytes_before_a_readers_pin_are_dropped() {
    let log = ReplicationLog::new(1 << 20);
    log.turn_on();
    log.pin(1, 0);
    log.set_limit(0);
    let value = vec![b'v'; 1000];
    let mut effects = Effects::default();
    effects.push(0, [&b"SET"[..], b"k", &value].iter());
    for _ in 0..500 {
        log.append(&mut effects);
    }
    assert_eq!(log.start(), 0);
    log.pin(1, log.end());
    assert!(log.end() - log.start() <= (LIMIT_MIN + 2 * CHUNK_MIN) as u64);
}

/// Fills `effects` with a record of any kind. Most are ordinary.
fn fill_at_random(effects: &mut Effects, seed: u64) {
    let mut rng = ochre_base::rng::Rng::new(seed);
    effects.clear();
    for _ in 0..1 + rng.below(5) / 3 {
        let db = DbIndex::from(rng.below(2000) == 0);
        match rng.below(2000) {
            0 => effects.push_message(db, ["PUBLISH", "a", "b"].iter()),
            1 => effects.push(db, ["SET", "large", &"v".repeat(5000)].iter()),
            2..200 => effects.push_expiration(db, &[b"DEL", b"k"]),
            _ => effects.push(db, ["SET", &seed.to_string(), &"v".repeat(100)].iter()),
        }
    }
}

/// The model is a backlog that gets the same records one by one, in the order of their offsets.
#[test]
fn concurrent_writers_make_the_stream_of_one_writer() {
    let log = ReplicationLog::new(0);
    log.restart_at(1000, None);
    log.turn_on();
    log.pin(1, 1000);

    let write = |first: u64| {
        let mut effects = Effects::default();
        Vec::from_iter((first..first + 20_000).map(|seed| {
            fill_at_random(&mut effects, seed);
            (log.append(&mut effects), seed)
        }))
    };

    let mut stream = Vec::new();
    let mut read = || {
        let end = log.end();
        let reached = log.read(1000 + stream.len() as u64, usize::MAX, &mut stream).unwrap();
        assert!(reached >= end, "a reader gets all that was reserved");
        log.pin(1, reached);
    };

    let mut records = std::thread::scope(|scope| {
        let writers = [0, 1 << 20, 2 << 20].map(|first| scope.spawn(move || write(first)));
        while !writers.iter().all(|writer| writer.is_finished()) {
            read();
        }
        writers.map(|writer| writer.join().unwrap()).concat()
    });
    read();
    records.sort_unstable();

    let mut model = Backlog::new(usize::MAX);
    let mut effects = Effects::default();
    for (end, seed) in records {
        fill_at_random(&mut effects, seed);
        model.write_record(&mut effects);
        assert_eq!(1000 + model.end, end);
    }

    let mut expected = Vec::new();
    model.read(0, usize::MAX, &mut expected).unwrap();
    assert!(stream == expected);
    assert_eq!(log.last_write(), model.last_write.map(|offset| 1000 + offset));
}
