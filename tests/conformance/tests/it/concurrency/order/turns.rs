//! A waiting command gets its turn, and its wait stops no other client: R2.4, G3.

use std::time::Duration;

use ochre_testkit::raw::wait_until;
use ochre_testkit::time::sleep;
use ochre_testkit::{Client, Server, Value};

use super::{
    MOMENT, Pause, clients, element, fill, load, pipeline, replica_of, send_lines, server,
};
use crate::support::{await_blocked, reply_text, text_of};

/// Lua code that reads the three large lists without declaring them.
const READ_LISTS: &str =
    "return redis.call('llen', 'l0') + redis.call('llen', 'l1') + redis.call('llen', 'l2')";
/// Slow reads in the pipeline of each reader.
const READS: usize = 40;
/// Maximum slow reads that may end while one command waits. A fair server needs about three.
const OVERTAKES_MAX: i64 = 60;

/// Checks that a command gets its turn while three clients read large lists without pause.
///
/// The readers count their reads in a key. The command's pipeline reads that key before and after
/// it, so a stall of the test does not change the result.
fn gets_its_turn(command: &str) {
    let server = server("1", &[]);
    let [mut client] = clients(&server);
    let mut readers: [Client; 3] = clients(&server);
    fill(&mut client, "RPUSH l0", 0..15_000, element);
    pipeline(&mut client, &["COPY l0 l1", "COPY l0 l2"]);
    let library =
        format!("#!lua name=lists\nredis.register_function('read', function() {READ_LISTS} end)");
    assert_eq!(reply_text(&mut client, &["FUNCTION", "LOAD", &library]), "lists");
    let command = command.replace("{sha}", &load(&mut client, READ_LISTS));
    // A server may lock differently once it has seen which keys a script uses.
    assert_eq!(client.line(&command).error(), None);

    for (list, reader) in readers.iter_mut().enumerate() {
        let read = format!("SORT_RO l{list} ALPHA LIMIT 0 1");
        let mark = format!("SADD readers {list}");
        send_lines(reader, &[&[mark.as_str()][..], &[&read, "INCR reads"].repeat(READS)].concat());
    }
    wait_until("all clients read", || client.integer("SCARD readers") == 3);
    for _ in 0..2 {
        let replies = pipeline(&mut client, &["INCRBY reads 0", &command, "INCRBY reads 0"]);
        assert_eq!(replies[1].error(), None);
        let overtakes = replies[2].integer().unwrap() - replies[0].integer().unwrap();
        assert!(overtakes <= OVERTAKES_MAX, "{overtakes} reads overtook {command}");
    }
}

/// R2.4, G3: slow reads do not starve a script with undeclared keys.
#[test]
fn a_script_with_undeclared_keys_gets_its_turn() {
    gets_its_turn("EVALSHA {sha} 0");
}

/// R2.4, G3: slow reads do not starve a function.
#[test]
fn a_function_gets_its_turn() {
    gets_its_turn("FCALL read 0");
}

/// R2.4, G3: slow reads do not starve a command on all shards.
#[test]
fn swapdb_gets_its_turn() {
    gets_its_turn("SWAPDB 1 2");
}

/// R2.4, G3: slow reads do not starve a command that needs all of their keys at once.
#[test]
fn a_command_on_three_busy_keys_gets_its_turn() {
    gets_its_turn("EXISTS l0 l1 l2");
}

/// Starts a script that reads `key` (a Lua expression) and never ends. It declares the key `busy`.
fn begin_endless_script(server: &Server, client: &mut Client, key: &str) {
    let pause = Pause::endless();
    client.send(&["EVAL", &pause.between(&format!("redis.call('get', {key})"), ""), "1", "busy"]);
    pause.await_start(server);
}

/// R2.4, G3: pushes to the source of a blocked BLMOVE do not stop the event loop while a script
/// runs on another key.
#[test]
fn ping_is_answered_beside_a_blocked_move_and_a_long_script() {
    let server = server("1", &[]);
    let [mut script, mut mover, mut other] = clients(&server);
    let mut pushers: [Client; 40] = clients(&server);
    send_lines(&mut mover, &["BLMOVE source destination LEFT RIGHT 0"]);
    await_blocked(&mut other, 1);
    begin_endless_script(&server, &mut script, "KEYS[1]");
    for pusher in &mut pushers {
        pusher.send(&["RPUSH", "source", "job"]);
        // The pushes are spread out, so that each one finds the source's shard free.
        sleep(Duration::from_millis(5));
        assert_eq!(other.shown("PING"), "PONG");
    }
}

/// R2.4, G3: INFO commands that wait for a script do not keep SCRIPT KILL from running.
#[test]
fn script_kill_is_answered_behind_many_infos() {
    let server = server("1", &["--busy-reply-threshold", "500"]);
    let [mut script, mut admin] = clients(&server);
    let mut askers: [Client; 20] = clients(&server);
    begin_endless_script(&server, &mut script, "'undeclared'");
    for asker in &mut askers {
        asker.send(&["INFO"]);
    }
    wait_until("the script is killed", || admin.shown("SCRIPT KILL") == "OK");
    assert!(text_of(&script.reply()).contains("killed"));
    for asker in &mut askers {
        asker.reply();
    }
}

/// R2.4, G3: a command that already waits for a script gets BUSY when the threshold passes.
#[test]
fn a_command_behind_an_endless_script_gets_busy() {
    for (in_script, key) in [("KEYS[1]", "busy"), ("'undeclared'", "undeclared")] {
        let server = server("2", &["--busy-reply-threshold", "300"]);
        let [mut script, mut reader] = clients(&server);
        begin_endless_script(&server, &mut script, in_script);
        let reply = reply_text(&mut reader, &["GET", key]);
        assert!(reply.starts_with("BUSY"), "GET {key}: {reply}");
    }
}

fn held_up_commands(client: &mut Client) -> u64 {
    client.info("stats", "held_up_commands").parse().unwrap()
}

/// R2.4, G3: a slow read of a large value does not stop a command on other keys of its shard.
///
/// Two writes to the large value follow the reply to MGET. If both have to wait, the slow read was
/// still running when MGET ended. An attempt can come too late, so the test repeats it on growing
/// values.
#[test]
fn slow_reads_do_not_stop_clients_of_other_keys() {
    /// Elements that each value gains in one step.
    const STEP: usize = 40_000;
    let server = server("1", &[]);
    let [mut slow, mut other] = clients(&server);
    let mut writers: [Client; 2] = clients(&server);
    let keys: Vec<String> = (0..1500).map(|number| format!("k{number}")).collect();
    let mget: Vec<&str> = ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    let mut unproven = vec![
        ("set", "SUNIONCARD 4 set copy set copy"),
        ("set", "SDIFFCARD 2 set copy"),
        ("places", "GEORADIUS_RO places 0 0 5000 km COUNT 1 ASC"),
        ("set", "SRANDMEMBER set -100000"),
    ];
    for attempt in 0..30 {
        if attempt % 5 == 0 {
            let numbers = attempt / 5 * STEP..(attempt / 5 + 1) * STEP;
            fill(&mut other, "SADD set", numbers.clone(), element);
            other.line("COPY set copy REPLACE");
            fill(&mut other, "GEOADD places", numbers, |number| {
                format!("0.{:03} 0.{:03} {}", number % 1000, number / 1000, element(number))
            });
        }
        unproven.retain(|(key, read)| {
            let before = held_up_commands(&mut other);
            send_lines(&mut slow, &[read]);
            // The event loop reads this PING after it has begun the slow read.
            other.line("PING");
            assert_eq!(other.cmd(&mget).error(), None);
            for writer in &mut writers {
                writer.send(&["PERSIST", key]);
            }
            for client in writers.iter_mut().chain([&mut slow]) {
                assert_eq!(client.reply().error(), None, "{read}");
            }
            held_up_commands(&mut other) - before < 2
        });
        if unproven.is_empty() {
            return;
        }
    }
    panic!("MGET never ended while one of these commands ran: {unproven:?}");
}

/// Each endless script takes a thread, and the event loop must keep one.
#[test]
fn script_kill_is_answered_beside_many_endless_scripts() {
    let server = server("1", &["--busy-reply-threshold", "500"]);
    let [mut admin, mut scripts @ ..] = clients::<25>(&server);
    for (number, client) in scripts.iter_mut().enumerate() {
        client.send(&["EVAL", "while true do end", "1", &format!("k{number}")]);
    }
    let mut unanswered = Vec::from(scripts);
    wait_until("all scripts are killed or refused", || {
        admin.line("SCRIPT KILL");
        unanswered.retain_mut(|client| client.reply_within(MOMENT).unwrap().is_none());
        unanswered.is_empty()
    });
}

/// The link's thread yields to the ticket of REPLICAOF, and REPLICAOF waits for that thread.
#[test]
fn a_promotion_that_has_waited_twice_meets_a_transaction_of_the_primary() {
    let primary = server("1", &[]);
    let replica = replica_of(&primary, &[]);
    let [mut first, mut second, mut admin] = clients(&replica);
    for (client, key, ms) in [(&mut first, "a", 200), (&mut second, "b", 900)] {
        let pause = Pause::of(ms);
        client.send(&["EVAL", &pause.code, "1", key]);
        pause.await_start(&replica);
    }
    send_lines(&mut admin, &["REPLICAOF NO ONE"]);
    first.reply();
    // This gives REPLICAOF the time to wait again.
    assert_eq!(first.shown("PING"), "PONG");
    pipeline(&mut primary.client(), &["MULTI", "INCR c", "INCR d", "EXEC"]);
    assert_eq!(admin.reply(), Value::Status(b"OK".to_vec()));
    assert_eq!(admin.shown("SET q 1"), "OK");
}

/// The barrier of a command that has to wait must not hold another client's reply back.
#[test]
fn a_waiting_promotion_stops_no_other_client() {
    let replica = server("1", &["--replicaof", "127.0.0.1", "1"]);
    let [mut slow, mut admin, mut other] = clients(&replica);
    let pause = Pause::endless();
    slow.send(&["EVAL", &pause.code, "1", "a"]);
    pause.await_start(&replica);
    send_lines(&mut admin, &["REPLICAOF NO ONE"]);
    for _ in 0..20 {
        assert_eq!(other.shown("PING"), "PONG");
    }
}

/// REPLICAOF splits a transaction. A slow script in its second half must leave no mark behind.
#[test]
fn keyspace_scans_resume_after_a_slow_script_queued_behind_a_promotion() {
    let server = server("1", &[]);
    let [mut client, mut other] = clients(&server);
    pipeline(&mut client, &["MULTI", "REPLICAOF NO ONE"]);
    client.cmd(&["EVAL", &Pause::of(100).code, "1", "a"]);
    assert_eq!(client.line("EXEC").items().map(<[Value]>::len), Some(2));
    assert!(other.line("SCAN 0").error().is_none());
}
