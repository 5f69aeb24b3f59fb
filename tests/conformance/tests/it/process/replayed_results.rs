//! A result that fits its primary, but not the replica or the start that replays it: R9.3.

use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Client, Server, TempDir, Value, tier};

use super::pressure::{MB, set_limit};
use super::roles_at_limit::{
    assert_goes_on, assert_needs, await_copy, await_stop, group, has_swap, small_replica,
};
use crate::support::has_complete_aof;

const TRANSACTION: &str = "MULTI; SET debit 1; ZUNIONSTORE result 1 set; SET credit 1; EXEC";

/// Writes whose result is far larger than they are. `set` has 30 MB.
const LARGE_RESULTS: [&str; 5] = [
    "SUNIONSTORE result set",
    "COPY set result",
    "SETRANGE result 70000000 x",
    "BF.RESERVE result 0.001 40000000",
    TRANSACTION,
];

fn store_set(client: &mut Client) {
    let padding = "m".repeat(10_000);
    for n in 0..3000 {
        assert_eq!(client.integer(&format!("SADD set {n}{padding}")), 1);
    }
}

fn run_all(client: &mut Client, lines: &str) {
    lines.split("; ").for_each(|line| assert_eq!(client.line(line).error(), None, "{line}"));
}

fn can_refuse_results() -> bool {
    tier::has_from_linux("the size of anonymous memory") && !has_swap()
}

fn is_refusal(reply: &Value) -> bool {
    reply.error().is_some_and(|text| text.starts_with(b"MASTERDOWN This replica lacked the memory"))
}

/// Reads both ends of [`TRANSACTION`] while it is applied, until the replica refuses that.
fn read_until_refused(replica: &Server) {
    let reader = &mut replica.client();
    wait_until("reads are refused", || {
        reader.send_raw(&b"EXISTS debit credit\r\n".repeat(1000));
        let replies = Vec::from_iter((0..1000).map(|_| reader.reply()));
        assert!(!replies.contains(&Value::Integer(1)), "half of a transaction");
        replies.iter().any(is_refusal)
    });
}

/// A primary, and its replica that has stopped within [`TRANSACTION`].
fn torn_replica(options: &[&str]) -> [Server; 2] {
    let pair = small_replica(options);
    // A server refuses to exit while it writes its first AOF.
    if options.windows(2).any(|it| it == ["--appendonly", "yes"]) {
        wait_until("the AOF is on", || has_complete_aof(&mut pair[1].client()));
    }
    let writer = &mut pair[0].client();
    store_set(writer);
    wait_until("the set has arrived", || writer.integer("WAIT 1 100") == 1);

    std::thread::scope(|scope| {
        scope.spawn(|| read_until_refused(&pair[1]));
        run_all(writer, TRANSACTION);
    });
    pair
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_result_that_does_not_fit_stops_a_replica_until_it_has_more_memory() {
    if !can_refuse_results() {
        return;
    }
    std::thread::scope(|scope| {
        for lines in LARGE_RESULTS {
            scope.spawn(move || {
                let pair = small_replica(&[]);
                let writer = &mut pair[0].client();
                store_set(writer);
                run_all(writer, lines);
                writer.ok("SET later 1");

                await_stop(&pair[1]);
                let reader = &mut pair[1].client();
                assert!(is_refusal(&reader.line("EXISTS set")), "{lines}");
                assert_eq!(writer.integer("WAIT 1 1"), 0, "{lines}");
                assert_goes_on(&pair);
                assert_eq!(reader.integer("EXISTS result later"), 2, "{lines}");
                assert_eq!(reader.info("replication", "slave_priority"), "100");
            });
        }
    });
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn only_an_operator_makes_half_of_a_transaction_visible() {
    if !can_refuse_results() {
        return;
    }
    let [mut primary, replica] = torn_replica(&[]);
    primary.kill();

    let client = &mut replica.client();
    for line in ["DBSIZE", "SCAN 0", "DUMP debit", "MGET debit credit"] {
        assert!(is_refusal(&client.line(line)), "{line}");
    }
    assert!(client.line(r#"EVAL "return redis.call('GET', 'debit')" 0"#).error().is_some());
    assert_eq!(client.info("replication", "slave_priority"), "0");

    client.ok("REPLICAOF NO ONE");
    assert_eq!(client.integer("SCARD set"), 3000);
    assert!(replica.log().contains("This new primary lacks writes of its old one"));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn no_file_has_half_of_a_transaction() {
    if !can_refuse_results() {
        return;
    }
    for (appendonly, expected) in [("no", 0), ("yes", 2)] {
        let dir = TempDir::new("torn");
        let files = ["--appendonly", appendonly, "--save", "3600 1"];
        let path = ["--dir", dir.path().to_str().unwrap()];
        let no_rewrite = ["--auto-aof-rewrite-percentage", "0"];
        let [_primary, mut replica] = torn_replica(&[&files[..], &path, &no_rewrite].concat());

        for line in ["SAVE", "BGSAVE", "BGREWRITEAOF"] {
            assert!(replica.client().shown(line).contains("data is incomplete"), "{line}");
        }
        replica.signal("-TERM");
        assert_eq!(replica.await_exit(), Some(0));
        assert_eq!(dir.server(&files).client().integer("EXISTS debit credit"), expected);
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn torn_data_gets_its_safety_copy_before_an_empty_primary_replaces_it() {
    if !can_refuse_results() {
        return;
    }
    let [mut primary, replica] = torn_replica(&[]);
    primary.kill();
    let port = primary.port().to_string();
    let _empty = Server::ochre(&["--port", &port, "--repl-diskless-sync-delay", "0"]);

    wait_until("the data is replaced", || replica.client().line("DBSIZE") == Value::Integer(0));
    let dir = TempDir::new("torn-copy");
    std::fs::copy(replica.dir().join("dump.rdb.before-resync"), dir.join("dump.rdb")).unwrap();
    assert_eq!(dir.server(&[]).client().integer("SCARD set"), 3000);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_member_shows_no_half_of_a_transaction_and_returns_with_more_memory() {
    if has_swap() {
        return;
    }
    let Some(nodes) = group(&["--maxmemory", "0"]) else { return };
    nodes[..2].iter().for_each(|node| set_limit(node.pid(), 4096 * MB));
    set_limit(nodes[2].pid(), 64 * MB);
    let writer = &mut nodes[0].client();
    store_set(writer);
    run_all(writer, TRANSACTION);

    // The member asks for a snapshot at once, so it has several ways to refuse.
    let reader = &mut nodes[2].client();
    let mut read = || {
        let reply = reader.line("EXISTS debit credit");
        assert_ne!(reply, Value::Integer(1));
        reply
    };
    wait_for("the member stops", || read().error().map(drop));
    set_limit(nodes[2].pid(), 4096 * MB);
    wait_until("the member is whole", || read() == Value::Integer(2));
    await_copy(&nodes[0], &nodes[2]);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn an_aof_whose_result_does_not_fit_names_a_larger_size() {
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }
    for lines in LARGE_RESULTS {
        let dir = TempDir::new("large-result");
        let options = ["--appendonly", "yes", "--appendfsync", "always"];
        let mut first =
            dir.server(&[&options[..], &["--auto-aof-rewrite-percentage", "0"]].concat());
        store_set(&mut first.client());
        run_all(&mut first.client(), lines);
        first.kill();

        assert_needs(&dir, 64 * MB, &options, 72..200);
    }
}
