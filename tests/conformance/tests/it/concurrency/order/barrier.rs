//! An administrative command has taken effect when it replies: R2.4, G5.

use std::time::Duration;

use ochre_testkit::raw::wait_until;
use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Client, Server, TempDir};

use super::{MOMENT, NEVER_BUSY, Pause, clients, element, fill, pipeline, replica_of, server};
use crate::support::text_of;

fn offset(client: &mut Client, field: &str) -> u64 {
    client.info("replication", field).parse().unwrap()
}

/// Fails over by hand while `writer` creates the key `result`: pauses writes, waits for the
/// replica's offset, and promotes the replica. Checks that an acknowledged write is on the replica.
fn fail_over(admin: &mut Client, writer: &mut Client, replica: &Server) {
    let mut promoted = replica.client();
    assert_eq!(admin.shown("CLIENT PAUSE 600000 WRITE"), "OK");
    let paused_at = offset(admin, "master_repl_offset");
    wait_until("the replica has caught up", || {
        offset(&mut promoted, "slave_repl_offset") >= paused_at
    });
    assert_eq!(promoted.shown("REPLICAOF NO ONE"), "OK");
    if promoted.integer("EXISTS result") == 1 {
        return;
    }
    // The write may be missing only if the pause came first and still holds it back.
    wait_until("the write is paused", || {
        let reply = writer.reply_within(MOMENT).unwrap();
        assert_eq!(reply, None, "the promoted replica lacks an acknowledged write");
        admin.info("clients", "blocked_clients") == "1"
    });
}

/// R2.4, G5: after CLIENT PAUSE WRITE, the replication offset includes a SUNIONSTORE that was
/// running.
#[test]
fn a_failover_keeps_a_slow_write_that_began_before_the_pause() {
    let primary = server("2", &[]);
    let [mut admin, mut writer] = clients(&primary);
    fill(&mut writer, "SADD a", 0..30_000, element);
    writer.line("COPY a b");
    // More operands make the command slow enough on a fast machine.
    let mut union = vec!["SUNIONSTORE", "result", "a", "b"];
    while union.len() < 60 {
        let began = Instant::now();
        writer.cmd(&union);
        if began.elapsed() > Duration::from_millis(150) {
            break;
        }
        union.extend(["a", "b"].repeat(7));
    }
    writer.line("DEL result");
    let replica = replica_of(&primary, &[]);
    writer.send(&union);
    sleep(Duration::from_millis(10));
    fail_over(&mut admin, &mut writer, &replica);
}

/// R2.4, G5: after CLIENT PAUSE WRITE, the replication offset includes a script that was running.
#[test]
fn a_failover_keeps_a_slow_script_that_began_before_the_pause() {
    let primary = server("2", &[]);
    let replica = replica_of(&primary, &[]);
    let [mut admin, mut writer] = clients(&primary);
    let pause = Pause::of(300);
    writer.send(&[
        "EVAL",
        &pause.between("redis.call('set', KEYS[1], 1)", "return 1"),
        "1",
        "result",
    ]);
    pause.await_start(&primary);
    fail_over(&mut admin, &mut writer, &replica);
}

/// R2.4, G5: the snapshot of a shutdown has the write of a running script, if the script is
/// acknowledged.
#[test]
fn the_last_snapshot_has_every_acknowledged_script() {
    let dir = TempDir::new("last-snapshot");
    let options = [&["--io-threads", "2", "--save", "3600 1"], &NEVER_BUSY[..]].concat();
    let mut server = dir.server(&options);
    let [mut writer] = clients(&server);
    // The snapshot takes a second, so that the script can end meanwhile.
    for number in 0..20 {
        writer.line(&format!("SET other{number} 1"));
    }
    assert_eq!(writer.shown("CONFIG SET rdb-key-save-delay 50000"), "OK");
    let pause = Pause::of(100);
    writer.send(&["EVAL", &pause.between("", "return redis.call('set', 'key', 'new')"), "0"]);
    pause.await_start(&server);
    server.signal("-TERM");
    let is_acknowledged = writer.try_reply().is_ok_and(|reply| text_of(&reply) == "OK");
    assert_eq!(server.await_exit(), Some(0));
    if is_acknowledged {
        assert_eq!(dir.server(&[]).client().shown("GET key"), "\"new\"");
    }
}

/// R2.4, G5: a command that is sent after the reply to CONFIG SET runs under the new setting.
#[test]
fn a_setting_applies_to_every_command_after_its_reply() {
    let server = server("2", &[]);
    let [mut admin, mut writer] = clients(&server);
    for _ in 0..3 {
        assert_eq!(admin.shown("CONFIG SET min-replicas-to-write 0"), "OK");
        // The long argument fills the server's read buffer. The thread that runs the script then
        // reads again at once, and finds the SET.
        let pause = Pause::of(100);
        let script = pause.between("", "");
        let padding = "x".repeat(70_000);
        let requests = format!(
            "*3\r\n$4\r\nEVAL\r\n${}\r\n{script}\r\n$1\r\n0\r\n\
             *2\r\n$6\r\nEXISTS\r\n${}\r\n{padding}\r\n",
            script.len(),
            padding.len()
        );
        writer.send_raw(requests.as_bytes());
        pause.await_start(&server);
        assert_eq!(admin.shown("CONFIG SET min-replicas-to-write 1"), "OK");
        writer.send(&["SET", "key", "value"]);
        let [_, _, reply] = [(); 3].map(|()| text_of(&writer.reply()));
        assert!(reply.starts_with("NOREPLICAS"), "SET replied {reply}");
    }
}

/// R2.4, G5: CLIENT PAUSE on a replica stops the primary's stream between two commands of a batch.
#[test]
fn a_pause_stops_a_batch_of_the_primary() {
    const WRITES: usize = 400;
    let primary = server("1", &[]);
    let [mut writer] = clients(&primary);
    fill(&mut writer, "SADD large", 0..2000, element);
    let replica = replica_of(&primary, &[]);
    let [mut admin] = clients(&replica);
    // The commands wait in the socket, so the replica reads them at once.
    replica.signal("-STOP");
    let commands = ["MULTI", "SUNIONSTORE copy large", "INCR count", "EXEC", "INCR count"];
    pipeline(&mut writer, &commands.repeat(WRITES / 2));
    replica.signal("-CONT");
    while admin.integer("EXISTS count") == 0 {}
    assert_eq!(admin.shown("CLIENT PAUSE 600000 WRITE"), "OK");
    let state = |admin: &mut Client| (admin.shown("GET count"), offset(admin, "slave_repl_offset"));
    let paused = state(&mut admin);
    sleep(Duration::from_millis(100));
    assert_eq!(state(&mut admin), paused);

    assert_eq!(admin.shown("CLIENT UNPAUSE"), "OK");
    assert_eq!(writer.integer("WAIT 1 0"), 1);
    assert_eq!(admin.shown("GET count"), format!("\"{WRITES}\""));
    wait_until("the offsets are equal", || {
        let offsets = [&mut admin, &mut writer].map(|client| offset(client, "master_repl_offset"));
        offsets[0] == offsets[1]
    });
}
