//! All effects of a command become visible together, or none does: R2.4, G4.

use ochre_testkit::line::show;
use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Client, Server, TempDir};

use super::{MOMENT, NEVER_BUSY, Pause, clients, replica_of, send_lines, server};
use crate::support::{await_blocked, reply_text, text_of};

/// Options of a server that syncs each write before it replies.
const DURABLE: [&str; 6] = ["--io-threads", "2", "--appendonly", "yes", "--appendfsync", "always"];

/// Stops the server during a busy script that moves an amount between two keys. Checks their sum
/// after a restart.
fn stop_during_a_transfer(stop: impl Fn(&Server, &mut Client)) {
    let dir = TempDir::new("transfer");
    let mut server = dir.server(&[&DURABLE[..], &["--busy-reply-threshold", "10"]].concat());
    let [mut script, mut admin] = clients(&server);
    admin.line("MSET a 100 b 0");
    let pause = Pause::of(1000);
    let transfer =
        pause.between("redis.call('decrby', KEYS[1], 30)", "redis.call('incrby', KEYS[2], 30)");
    script.send(&["EVAL", &transfer, "2", "a", "b"]);
    pause.await_start(&server);
    wait_until("the script is busy or has ended", || {
        let is_busy = admin.line("PING").error().is_some();
        is_busy || script.reply_within(MOMENT).unwrap().is_some()
    });
    stop(&server, &mut admin);
    server.await_exit();

    let values = reply_text(&mut dir.server(&DURABLE).client(), &["MGET", "a", "b"]);
    assert!(values == "100 0" || values == "70 30", "a and b are {values}");
}

/// R2.4, G4: a script that SIGTERM ends leaves none of its writes in the append-only file.
#[test]
fn sigterm_leaves_no_half_script_in_the_aof() {
    stop_during_a_transfer(|server, _| server.signal("-TERM"));
}

/// R2.4, G4: a script that SHUTDOWN NOSAVE ends leaves none of its writes in the append-only file.
#[test]
fn shutdown_nosave_leaves_no_half_script_in_the_aof() {
    stop_during_a_transfer(|_, admin| admin.send(&["SHUTDOWN", "NOSAVE"]));
}

/// R2.4, G4: the messages of one transaction arrive without those of another between them.
#[test]
fn the_messages_of_two_transactions_do_not_interleave() {
    let server = server("2", &[]);
    let [mut slow, mut fast, mut subscriber] = clients(&server);
    subscriber.line("SUBSCRIBE news");
    let pause = Pause::of(200);
    send_lines(&mut slow, &["MULTI", "PUBLISH news a1"]);
    slow.send(&["EVAL", &pause.between("", ""), "0"]);
    send_lines(&mut slow, &["PUBLISH news a2", "EXEC"]);
    pause.await_start(&server);
    send_lines(&mut fast, &["MULTI", "PUBLISH news b1", "PUBLISH news b2", "EXEC"]);
    let messages = [(); 4].map(|()| text_of(&subscriber.reply()).replace("message news ", ""));
    let order = messages.join(" ");
    assert!(order == "a1 a2 b1 b2" || order == "b1 b2 a1 a2", "{order}");
}

/// Kills the server as soon as a script's message arrives. Checks that the script's write survives.
fn kill_after_the_announcement(preparation: &str, rest_of_script: &str) {
    let dir = TempDir::new("announced");
    let mut server = dir.server(&[&DURABLE[..], &NEVER_BUSY].concat());
    let [mut writer, mut subscriber] = clients(&server);
    subscriber.line("SUBSCRIBE news");
    assert_eq!(writer.line(preparation).error(), None);
    let script = format!(
        "redis.call('set', KEYS[1], 'new') redis.call('publish', 'news', 'set') {rest_of_script}"
    );
    writer.send(&["EVAL", &script, "1", "key"]);
    assert_eq!(text_of(&subscriber.reply()), "message news set");
    server.kill();
    assert_eq!(dir.server(&DURABLE).client().shown("GET key"), "\"new\"");
}

/// R2.4, G4: with `appendfsync always`, a message does not leave before its slow script has ended
/// and is on disk.
#[test]
fn a_write_that_a_slow_script_announced_survives_a_kill() {
    kill_after_the_announcement("SET key old", &Pause::of(300).between("", ""));
}

/// R2.4, G4: with `appendfsync always`, a message to another event loop waits for a slow disk.
#[test]
fn an_announced_write_survives_a_kill_on_a_slow_disk() {
    kill_after_the_announcement("DEBUG AOF-FLUSH-SLEEP 300000", "");
}

/// R2.4, G4: a client that has received a script's message reads the script's writes.
#[test]
fn a_subscriber_reads_the_announced_value() {
    let server = server("2", &[]);
    let [mut writer, mut subscriber, mut reader] = clients(&server);
    reader.line("SET key old");
    subscriber.line("SUBSCRIBE news");
    let script = Pause::of(200)
        .between("redis.call('publish', 'news', 'set')", "redis.call('set', 'key', 'new')");
    writer.send(&["EVAL", &script, "0"]);
    assert_eq!(text_of(&subscriber.reply()), "message news set");
    assert_eq!(reader.shown("GET key"), "\"new\"");
}

/// R2.4, G4: WAIT covers the pop of a BLPOP that had to block.
#[test]
fn wait_covers_a_pop_that_had_to_block() {
    let primary = server("2", &[]);
    let replica = replica_of(&primary, &[]);
    let [mut worker, mut producer] = clients(&primary);
    worker.send(&["BLPOP", "jobs", "0"]);
    await_blocked(&mut producer, 1);
    replica.signal("-STOP");
    producer.line("RPUSH jobs job");
    assert_eq!(text_of(&worker.reply()), "jobs job");
    assert_eq!(worker.integer("WAIT 1 100"), 0, "a stopped replica cannot have the pop");
}

/// Checks that a key that `write` creates on a writable replica expires without being read.
fn expires_on_a_writable_replica(write: impl Fn(&mut Client)) {
    let primary = server("1", &[]);
    let replica = replica_of(&primary, &["--replica-read-only", "no"]);
    let [mut client] = clients(&replica);
    write(&mut client);
    wait_until("the key expires", || client.integer("DBSIZE") == 0);
}

/// R2.4, G4: a write in a transaction has all the effects of a plain write, including its expiry.
#[test]
fn a_key_from_a_transaction_expires_on_a_writable_replica() {
    expires_on_a_writable_replica(|client| {
        client.line("MULTI");
        client.line("SET key value PX 50");
        assert_eq!(client.shown("EXEC"), "[OK]");
    });
}

/// R2.4, G4: a write in a script has all the effects of a plain write, including its expiry.
#[test]
fn a_key_from_a_script_expires_on_a_writable_replica() {
    expires_on_a_writable_replica(|client| {
        let script = "return redis.call('set', KEYS[1], 'value', 'px', 50)";
        assert_eq!(reply_text(client, &["EVAL", script, "1", "key"]), "OK");
    });
}

/// R2.4, G4: a slow command serves a blocked BLMOVE before any other client can take the element.
#[test]
fn a_slow_command_serves_a_blocked_move_atomically() {
    let server = server("1", &[]);
    let [mut mover, mut producer, mut unrelated, mut rival] = clients(&server);
    let mut bystanders: [Client; 30] = clients(&server);
    send_lines(&mut mover, &["BLMOVE source destination LEFT RIGHT 0"]);
    await_blocked(&mut rival, 1);
    // The script's keys cover many shards. While it runs, other moves block in some of these
    // shards, with destinations in further shards.
    let pause = Pause::of(300);
    let push = pause.between("redis.call('rpush', KEYS[1], 'job')", "");
    let keys: Vec<String> = (0..30).map(|number| format!("key{number}")).collect();
    let start = ["EVAL", &push, "32", "source", "destination"];
    producer.send(&start.into_iter().chain(keys.iter().map(String::as_str)).collect::<Vec<_>>());
    pause.await_start(&server);
    for (number, bystander) in bystanders.iter_mut().enumerate() {
        send_lines(bystander, &[&format!("BLMOVE from{number} to{number} LEFT RIGHT 0")]);
    }
    // A longer script on another key would delay a second step that needs more locks.
    let longer = Pause::of(500).between("redis.call('get', KEYS[1])", "");
    unrelated.send(&["EVAL", &longer, "1", "other"]);
    assert_eq!(rival.shown("LPOP source"), "(nil)");
    assert_eq!(text_of(&mover.reply()), "job");
    assert_eq!(rival.shown("LRANGE destination 0 -1"), "[\"job\"]");
}

/// Returns the reply to a command that is sent while a script has a temporary key.
fn beside_a_temporary_key(command: &str) -> String {
    let server = server("2", &[]);
    let [mut writer, mut reader] = clients(&server);
    let pause = Pause::of(300);
    let script = pause.between("redis.call('set', KEYS[1], 1)", "redis.call('del', KEYS[1])");
    writer.send(&["EVAL", &script, "1", "temporary"]);
    pause.await_start(&server);
    // The server treats a script as slow only after some time, so the test asks until it ends.
    let first = reader.shown(command);
    wait_for("the script ends", || {
        assert_eq!(reader.shown(command), first, "{command} changed during the script");
        writer.reply_within(MOMENT).unwrap()
    });
    first
}

/// R2.4, G4: KEYS does not list a key that exists only while a script runs.
#[test]
fn keys_does_not_see_a_running_script() {
    assert_eq!(beside_a_temporary_key("KEYS *"), "[]");
}

/// R2.4, G4: DBSIZE does not count a key that exists only while a script runs.
#[test]
fn dbsize_does_not_see_a_running_script() {
    assert_eq!(beside_a_temporary_key("DBSIZE"), "(int) 0");
}

/// R2.4, G4: subscribers get neither the messages nor the keyspace events of a running script.
#[test]
fn subscribers_do_not_see_a_running_script() {
    for call in ["redis.call('set', KEYS[1], 1)", "redis.call('publish', 'news', 'early')"] {
        let server = server("2", &["--notify-keyspace-events", "KEA"]);
        let [mut writer, mut subscriber] = clients(&server);
        subscriber.line("PSUBSCRIBE *");
        let pause = Pause::endless();
        writer.send(&["EVAL", &pause.between(call, ""), "1", "key"]);
        pause.await_start(&server);
        for _ in 0..3 {
            assert_eq!(subscriber.shown("PING"), "[\"pong\", \"\"]", "after {call}");
        }
    }
}

/// R2.4, G4: MONITOR shows the commands of a script without another client's command between them.
#[test]
fn monitor_shows_the_commands_of_a_script_together() {
    let server = server("2", &[]);
    let [mut writer, mut other, mut monitor] = clients(&server);
    assert_eq!(monitor.shown("MONITOR"), "OK");
    let pause = Pause::of(200);
    let script = pause.between("redis.call('incr', KEYS[1])", "redis.call('decr', KEYS[1])");
    writer.send(&["EVAL", &script, "1", "counter"]);
    pause.await_start(&server);
    other.line("SET other 1");
    // The four lines are those of EVAL, its two commands, and SET.
    let lines = [(); 4].map(|()| monitor.reply());
    let from_script: Vec<usize> =
        (0..lines.len()).filter(|&at| text_of(&lines[at]).contains(" lua] ")).collect();
    let are_adjacent = matches!(from_script[..], [first, second] if second == first + 1);
    assert!(are_adjacent, "{:#?}", lines.each_ref().map(show));
}
