//! Replication under heavy writes: a replica keeps up, and a full synchronization ends. R5.

use std::time::Duration;

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server, time};

use crate::replication::replica::{ochre, same};
use crate::support::reply_text;

const MB: u64 = 1 << 20;

/// A primary whose snapshot takes ten seconds.
fn slow_primary(options: &[&str]) -> (Server, Client) {
    let usual = ["--rdb-key-save-delay", "100000", "--repl-backlog-size", "16384"];
    let server = ochre(&[&usual, options].concat());
    let mut client = server.client();
    client.line("DEBUG POPULATE 100");
    (server, client)
}

/// Makes `replica` follow, and returns once its snapshot has begun.
fn begin_sync(replica: &mut Client, primary: &Server) {
    replica.follow(primary.port());
    wait_until("it transfers", || replica.info("replication", "master_sync_in_progress") == "1");
}

/// Writes 4 MB within a second. Each write counts, so a lost or repeated one changes the data.
fn write_steadily(client: &mut Client) {
    let value = "v".repeat(40_000);
    for _ in 0..100 {
        client.cmd(&["SET", "large", &value]);
        client.line("INCR count");
        time::sleep(Duration::from_millis(10));
    }
}

/// The bytes that the replica's log names for its buffer.
fn buffered(replica: &Server) -> u64 {
    let log = replica.log();
    let rest = log.split_once("sync: Applying ").expect("the replica has buffered").1;
    rest.split(' ').next().unwrap().parse().unwrap()
}

fn omem_of_replica(primary: &mut Client) -> u64 {
    let list = reply_text(primary, &["CLIENT", "LIST", "TYPE", "replica"]);
    list.split(' ').find_map(|word| word.strip_prefix("omem=")?.parse().ok()).unwrap()
}

const SMALL_LIMIT: [&str; 2] = ["--client-output-buffer-limit", "replica 1mb 0 0"];

#[test]
fn the_replica_holds_the_writes_of_a_transfer_that_exceed_its_output_limit() {
    simulate!();
    for load in ["disabled", "on-empty-db", "swapdb"] {
        let (primary, mut ours) = slow_primary(&SMALL_LIMIT);
        let replica = ochre(&["--repl-diskless-load", load]);
        let mut theirs = replica.client();
        begin_sync(&mut theirs, &primary);
        write_steadily(&mut ours);
        assert!(!theirs.is_linked());

        theirs.await_link();
        same(&mut ours, &mut [&mut theirs]);
        assert_eq!(ours.stat("sync_full"), 1, "{load}");
        assert!(buffered(&replica) > 3 * MB);
    }
}

#[test]
fn the_replica_reads_the_stream_while_it_loads_a_file() {
    simulate!();
    let primary = ochre(&[&SMALL_LIMIT[..], &["--repl-diskless-sync", "no"]].concat());
    let replica = ochre(&["--key-load-delay", "50000"]);
    let mut ours = primary.client();
    let mut theirs = replica.client();
    ours.line("DEBUG POPULATE 200");
    theirs.follow(primary.port());
    wait_until("it loads", || theirs.info("persistence", "loading") == "1");
    write_steadily(&mut ours);

    // The primary no longer has these writes, so only the buffer can save a second transfer.
    assert_eq!(ours.integer("CLIENT KILL TYPE replica"), 1);
    wait_until("it has resumed", || ours.stat("sync_partial_ok") == 1);
    theirs.await_link();
    same(&mut ours, &mut [&mut theirs]);
    assert_eq!(ours.stat("sync_full"), 1);
    assert!(buffered(&replica) > 3 * MB);
}

#[test]
fn the_primary_holds_what_exceeds_the_replicas_buffer_and_shows_it() {
    simulate!();
    for (option, value, held_mb) in
        [("--replica-full-sync-buffer-limit", "1mb", 2), ("--repl-rdb-channel", "no", 3)]
    {
        let (primary, mut ours) = slow_primary(&[]);
        let replica = ochre(&[option, value]);
        let mut theirs = replica.client();
        begin_sync(&mut theirs, &primary);
        write_steadily(&mut ours);
        assert_eq!(omem_of_replica(&mut ours) / MB, held_mb, "{option}");

        theirs.await_link();
        same(&mut ours, &mut [&mut theirs]);
        assert_eq!(ours.stat("sync_full"), 1);
        assert_eq!(omem_of_replica(&mut ours), 0);
    }
}

#[test]
fn a_replica_that_is_too_busy_to_read_shows_that_it_lives() {
    simulate!();
    for load in ["disabled", "on-empty-db"] {
        let timeout = ["--repl-timeout", "3", "--repl-ping-replica-period", "1"];
        let primary = ochre(&[&timeout[..], &["--rdbcompression", "no"]].concat());
        let busy = ["--key-load-delay", "8000000", "--repl-diskless-load", load];
        let replica = ochre(&[&timeout[..], &busy].concat());
        let mut ours = primary.client();
        let mut theirs = replica.client();
        ours.line("DEBUG POPULATE 80 key 100000");

        theirs.follow(primary.port());
        wait_until("it loads", || theirs.info("persistence", "loading") == "1");
        time::sleep(Duration::from_secs(7));
        theirs.line("CONFIG SET key-load-delay 0");

        theirs.await_link();
        same(&mut ours, &mut [&mut theirs]);
        assert!(!primary.log().contains("timedout"), "{load}");
        assert_eq!(ours.stat("sync_full") + ours.stat("sync_partial_ok"), 1);
    }
}

/// Otherwise no other snapshot could begin.
#[test]
fn a_replica_that_lives_but_never_reads_again_is_dropped() {
    simulate!();
    let timeout = ["--repl-timeout", "2", "--repl-ping-replica-period", "1"];
    let primary = ochre(&[&timeout[..], &["--rdbcompression", "no"]].concat());
    let replica = ochre(&["--key-load-delay", "60000000", "--repl-diskless-load", "on-empty-db"]);
    let mut ours = primary.client();
    ours.line("DEBUG POPULATE 200 key 100000");

    begin_sync(&mut replica.client(), &primary);
    wait_until("it is dropped", || primary.log().contains("timedout replica (full sync)"));
}

#[test]
fn the_buffered_stream_outlasts_a_pause_with_a_broken_link() {
    simulate!();
    let primary = ochre(&[&SMALL_LIMIT[..], &["--repl-diskless-sync", "no"]].concat());
    let replica = ochre(&["--key-load-delay", "50000"]);
    let mut ours = primary.client();
    let mut theirs = replica.client();
    ours.line("DEBUG POPULATE 200");
    theirs.follow(primary.port());
    wait_until("it loads", || theirs.info("persistence", "loading") == "1");
    write_steadily(&mut ours);

    assert_eq!(theirs.shown("CLIENT PAUSE 15000 WRITE"), "OK");
    assert_eq!(ours.integer("CLIENT KILL TYPE replica"), 1);
    wait_until("it has resumed", || ours.stat("sync_partial_ok") == 1);
    same(&mut ours, &mut [&mut theirs]);
    assert_eq!(ours.stat("sync_full"), 1);
}

/// One iteration of the primary writes more than a socket holds.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_replica_that_reads_keeps_up_with_400_pipelines() {
    let primary = ochre(&["--io-threads", "1", "--client-output-buffer-limit", "replica 96mb 0 0"]);
    let mut link = primary.client();
    link.send(&["SYNC"]);
    let mut client = primary.client();
    wait_until("it is online", || client.info("replication", "slave0").contains("online"));

    let set = |n| format!("*3\r\n$3\r\nSET\r\n$2\r\n{n:02}\r\n$500\r\n{}\r\n", "v".repeat(500));
    let pipeline = String::from_iter((0..50).map(set)).into_bytes();
    let mut writers = Vec::from_iter((0..400).map(|_| primary.client()));

    std::thread::scope(|scope| {
        // The reader ends when its connection is closed.
        scope.spawn(|| while link.discard_arrived() {});
        for _ in 0..36 {
            writers.iter_mut().for_each(|writer| writer.send_raw(&pipeline));
        }
        writers.iter_mut().for_each(|writer| drop(writer.raw(36 * 50 * b"+OK\r\n".len())));
        assert_eq!(client.integer("CLIENT KILL TYPE replica"), 1, "{}", primary.log());
    });
}

/// The scripts of other loops log faster than the replica's loop can send.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn writers_wait_for_the_loop_that_feeds_a_replica_but_not_for_a_full_socket() {
    const SCRIPT: &str =
        "local v = ('v'):rep(1e5) for i = 1, 5 do redis.call('SET', KEYS[1], v) end";
    let loops = ["--io-threads", "4", "--io-threads-always-active", "yes"];
    let primary =
        ochre(&[&loops[..], &["--client-output-buffer-limit", "replica 32mb 0 0"]].concat());
    let mut client = primary.client();
    let mut writers = Vec::from_iter((0..64).map(|_| primary.client()));
    let mut write = || {
        for (key, writer) in writers.iter_mut().enumerate() {
            writer.send(&["EVAL", SCRIPT, "1", &key.to_string()]);
        }
        writers.iter_mut().for_each(|writer| assert_eq!(writer.reply().error(), None));
    };

    let replica = ochre(&[]);
    replica.client().follow(primary.port());
    wait_until("a writer has waited", || {
        // The replica may be too slow for some bursts, and then needs a new snapshot.
        client.line("SET mark 1");
        wait_until("the replica has caught up", || client.integer("WAIT 1 100") == 1);
        write();
        client.stat("backpressure_waits") > 0
    });

    wait_until("the replica has caught up", || client.integer("WAIT 1 100") == 1);
    replica.signal("-STOP");
    let cut_before = client.stat("client_output_buffer_limit_disconnections");
    wait_until("the writers have outrun the stopped replica", || {
        write();
        client.stat("client_output_buffer_limit_disconnections") > cut_before
    });
    replica.signal("-CONT");
}

/// Each union takes the replica much longer than it takes to read the value behind it.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_replica_that_lags_takes_the_stream_off_its_primary() {
    let primary = ochre(&["--repl-backlog-size", "16384"]);
    let replica = ochre(&[]);
    let mut ours = primary.client();
    let mut theirs = replica.client();
    let fill = "for i = 1, 30000 do redis.call('SADD', KEYS[1], 'm' .. i) end";
    assert_eq!(ours.cmd(&["EVAL", fill, "1", "set"]).error(), None);
    theirs.follow(primary.port());
    theirs.await_link();
    assert_eq!(ours.integer("WAIT 1 0"), 1);

    replica.signal("-STOP");
    let value = "v".repeat(200_000);
    for _ in 0..300 {
        ours.line("SUNIONSTORE copy set");
        ours.cmd(&["SET", "large", &value]);
        ours.line("INCR count");
    }
    replica.signal("-CONT");

    wait_until("the replica holds much of the stream", || {
        theirs.info("memory", "mem_not_counted_for_evict").parse::<u64>().unwrap() > 20 * MB
    });
    same(&mut ours, &mut [&mut theirs]);
    assert_eq!(ours.stat("sync_full"), 1);
}
