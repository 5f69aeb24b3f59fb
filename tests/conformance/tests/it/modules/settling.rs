//! A search finds every write that was acknowledged before it, whatever else the server does.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server, TempDir};

use crate::at_once;
use crate::support::{reply_text, strings_of};

const WRITERS: usize = 8;
const KEYS_EACH: u64 = 40;
/// Rounds of disturbances, and searches of each reader in each round.
const ROUNDS: u64 = 3;
const SEARCHES: u64 = 12;

const SCHEMA: &str = "PREFIX 1 doc: SCHEMA writer TAG n NUMERIC parity TAG text TEXT \
    v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";

fn write(client: &mut Client, writer: usize, n: u64) {
    let key = format!("doc:{writer}:{}", n % KEYS_EACH);
    let vector = [writer as f32, n as f32].map(f32::to_le_bytes).concat();
    let line =
        format!("HSET {key} writer {writer} n {n} parity {} text word{n} v", n / KEYS_EACH % 2);
    let words = Vec::from_iter(line.split(' ').map(str::as_bytes).chain([&vector[..]]));
    assert_eq!(client.cmd(&words).error(), None);
}

/// Searches for write `n` or a later one. Also checks that returned documents match as they are.
fn read(client: &mut Client, index: &str, writer: usize, n: u64) {
    let query = format!("@writer:{{{writer}}} @n:[{n} +inf]");
    let count = client.cmd(&["FT.SEARCH", index, &query, "LIMIT", "0", "0", "TIMEOUT", "0"]);
    assert!(count.items().unwrap()[0].integer() > Some(0), "{index} lacks write {n} of {writer}");
    let found = client.line(&format!("FT.SEARCH {index} @parity:{{1}} RETURN 1 parity LIMIT 0 50"));
    for fields in found.items().unwrap().iter().skip(2).step_by(2) {
        assert_eq!(strings_of(fields), ["parity", "1"]);
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn eight_readers_find_what_eight_writers_have_written() {
    let dir = TempDir::new("settling");
    let options = ["--appendonly", "yes", "--repl-diskless-sync-delay", "0"];
    let mut primary = dir.server(&options);
    let replica = Server::ochre(&[]);
    assert_eq!(primary.client().shown(&format!("FT.CREATE first {SCHEMA}")), "OK");
    let written = [(); WRITERS].map(|()| AtomicU64::new(0));
    let searches = AtomicU64::new(0);
    let has_second = AtomicBool::new(false);
    let is_over = AtomicBool::new(false);
    let disturb = |client: &mut Client| {
        for round in 1..=ROUNDS {
            let mut follower = replica.client();
            follower.line("REPLICAOF NO ONE");
            follower.line(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
            follower.await_link();
            // Each of the last two builds the second index anew.
            for line in [
                "BGSAVE SCHEDULE",
                &format!("FT._CREATEIFNX second {SCHEMA}"),
                "FT.SYNUPDATE second g a b",
            ] {
                client.line(line);
            }
            has_second.store(true, SeqCst);
            for _ in 0..SEARCHES {
                let goal = searches.load(SeqCst) + WRITERS as u64;
                wait_until(&format!("the readers go on in round {round}"), || {
                    searches.load(SeqCst) >= goal || is_over.load(SeqCst)
                });
            }
        }
    };
    at_once(
        2 * WRITERS + 1,
        || primary.client(),
        |number, mut client| {
            let _ends_all = EndsAll(&is_over);
            let writer = number % WRITERS;
            let own = &written[number % WRITERS];
            while !is_over.load(SeqCst) {
                match (number / WRITERS, own.load(SeqCst)) {
                    (0, n) => {
                        write(&mut client, writer, n + 1);
                        own.store(n + 1, SeqCst);
                    }
                    (1, 0) => {}
                    (1, n) => {
                        let is_second = has_second.load(SeqCst) && n % 2 == 0;
                        read(&mut client, if is_second { "second" } else { "first" }, writer, n);
                        searches.fetch_add(1, SeqCst);
                    }
                    _ => return disturb(&mut client),
                }
            }
        },
    );

    let answers = |server: &Server| {
        let mut client = server.client();
        let sums = "FT.AGGREGATE second * GROUPBY 1 @writer REDUCE SUM 1 @n AS sum REDUCE COUNT 0";
        let near = "FT.SEARCH first \"@writer:{3}=>[KNN 3 @v $v]\" PARAMS 2 v \"\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x00\" \
            SORTBY n NOCONTENT DIALECT 2";
        [sums, near, "FT.SYNDUMP second"].map(|line| client.shown(line))
    };
    let expected = answers(&primary);
    assert!(expected.iter().all(|reply| reply.starts_with('[')), "{expected:?}");
    wait_until("the replica answers alike", || answers(&replica) == expected);
    primary.kill();
    let restarted = dir.server(&options);
    wait_until("it has loaded", || reply_text(&mut restarted.client(), &["PING"]) == "PONG");
    assert_eq!(answers(&restarted), expected);
}

/// Ends the other threads when one ends or fails.
struct EndsAll<'a>(&'a AtomicBool);

impl Drop for EndsAll<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// More queries wait for the scan than there are spare threads, and more writes than a lane holds.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn clients_that_wait_for_an_index_block_no_other_client() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let fill = "for n = 1, 20000 do redis.call('HSET', 'doc:' .. n, 'text', 'one two w' .. n) end";
    client.cmd(&["EVAL", fill, "0"]);
    assert_eq!(client.shown(&format!("FT.CREATE first {SCHEMA}")), "OK");
    let mut waiting = Vec::from_iter((0..40).map(|_| server.client()));
    for other in &mut waiting {
        other.send(&["FT.SEARCH", "first", "two", "LIMIT", "0", "0", "TIMEOUT", "0"]);
    }
    assert_eq!(client.shown("SET other 1"), "OK");
    for other in &mut waiting {
        assert_eq!(other.reply().items().unwrap()[0].integer(), Some(20_000));
    }
    for n in 0..5000 {
        client.send(&["DEL", &format!("doc:{}", n + 1)]);
    }
    for _ in 0..5000 {
        assert_eq!(client.reply().integer(), Some(1));
    }
    assert_eq!(client.shown("FT.SEARCH first two LIMIT 0 0 TIMEOUT 0"), "[(int) 15000]");
}
