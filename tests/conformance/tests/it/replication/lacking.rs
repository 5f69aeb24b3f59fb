//! Replicas that cannot take what their primary sends: a command, or a snapshot.

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server};

const NO_DELAY: [&str; 2] = ["--repl-diskless-sync-delay", "0"];

fn pair(program: &Program) -> (Server, Server) {
    let primary = Server::ochre(&NO_DELAY);
    let replica = Server::start(program, &[]);
    replica.client().follow(primary.port());
    replica.client().await_link();
    (primary, replica)
}

/// Checks that WAIT and FAILOVER count the replica before `write`, and then not until its next snapshot.
fn is_not_counted_after(program: &Program, write: &str) {
    let (primary, replica) = pair(program);
    let mut client = primary.client();
    // Neither a name in a value nor a long value may mislead the primary.
    client.cmd(&["SET", "text", &format!("*1\r\n$6\r\nSADDEX\r\n{}", "x".repeat(600_000))]);
    client.line("HSETEX h EX 100 FIELDS 1 f v");
    assert_eq!(client.integer("WAIT 1 0"), 1);

    for line in ["MULTI", "SET order 1", write, "EXEC"] {
        assert_eq!(client.line(line).error(), None);
    }
    let is_refused = |client: &mut Client| {
        assert_eq!(client.integer("WAIT 1 200"), 0);
        let named = format!("FAILOVER TO 127.0.0.1 {}", replica.port());
        for command in ["FAILOVER", &named] {
            assert!(client.shown(command).contains("lacks a write"), "{command}");
        }
    };
    is_refused(&mut client);

    client.line("CLIENT KILL TYPE replica");
    wait_until("the replica resumes", || client.stat("sync_partial_ok") == 1);
    is_refused(&mut client);

    client.line("DEL new");
    replica.client().ok("REPLICAOF NO ONE");
    replica.client().follow(primary.port());
    client.ok("SET last 1");
    assert_eq!(client.integer("WAIT 1 0"), 1);
    assert_eq!(replica.client().shown("GET order"), "\"1\"");
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_replica_of_redis_or_valkey_that_lacks_a_command_does_not_count() {
    is_not_counted_after(&Program::Redis("redis88"), "SADDEX new EX 100 MEMBERS 1 a");
    is_not_counted_after(&Program::Valkey9, "ARSET new 0 a");
}

#[test]
fn only_a_replica_that_is_known_to_lack_a_command_is_refused() {
    let (primary, _replica) = pair(&Program::Ochre);
    let mut foreign = primary.client();
    foreign.ok("REPLCONF listening-port 1");
    foreign.send(&["PSYNC", "?", "-1"]);
    let mut client = primary.client();
    wait_until("both are online", || {
        client.shown("INFO replication").matches("online").count() == 2
    });

    client.line("ARSET array 0 a");
    assert_eq!(client.integer("WAIT 1 0"), 1);
    assert!(!primary.log().contains("lacks the command"), "{}", primary.log());
    client.line("SADDEX set EX 100 MEMBERS 1 a");
    assert_eq!(client.integer("WAIT 1 0"), 1);
    wait_until("the log names it", || primary.log().contains("127.0.0.1:1 lacks the command S"));
    assert!(client.shown("FAILOVER TO 127.0.0.1 1").contains("lacks a write"));
}

#[test]
fn a_promoted_replica_knows_which_of_its_new_replicas_lack_a_command() {
    let (primary, replica) = pair(&Program::Ochre);
    let mut client = primary.client();
    client.line("SADDEX set EX 100 MEMBERS 1 a");
    assert_eq!(client.integer("WAIT 1 0"), 1);

    let mut promoted = replica.client();
    promoted.ok("REPLICAOF NO ONE");
    let [id, offset] =
        ["master_replid2", "second_repl_offset"].map(|it| promoted.info("replication", it));
    let mut foreign = replica.client();
    foreign.ok("REPLCONF listening-port 1");
    assert_eq!(foreign.shown(&format!("PSYNC {id} {offset}")), "CONTINUE");
    assert!(promoted.shown("FAILOVER TO 127.0.0.1 1").contains("lacks a write"));
}

/// A replica with one key, and a primary whose snapshot has a database that the replica lacks.
fn with_unloadable_snapshot(diskless_load: &str) -> (Server, Server) {
    let primary = Server::ochre(&NO_DELAY);
    let mut client = primary.client();
    client.ok("SELECT 9");
    client.ok("SET far v");
    let replica = Server::ochre(&["--databases", "2", "--repl-diskless-load", diskless_load]);
    replica.client().ok("SET old v");
    replica.client().follow(primary.port());
    (primary, replica)
}

#[test]
fn a_replica_keeps_its_data_if_the_snapshot_does_not_load() {
    simulate!();
    let (_primary, replica) = with_unloadable_snapshot("disabled");
    wait_until("it fails", || replica.log().contains("snapshot cannot be loaded"));
    assert_eq!(replica.client().shown("GET old"), "\"v\"");
}

#[test]
fn a_replica_that_has_dropped_its_data_for_nothing_answers_no_read() {
    simulate!();
    let (_primary, replica) = with_unloadable_snapshot("flush-before-load");
    wait_until("it fails", || replica.log().contains("Failed trying to load"));
    let mut client = replica.client();
    wait_until("it says so", || client.shown("GET old").contains("MASTERDOWN"));
}
