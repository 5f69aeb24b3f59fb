//! Power cuts while the AOF is created, appended to, rewritten, switched and taken over.

use std::path::Path;

use ochre_disk::device::{Access, Disk};
use ochre_disk::testing::{Operation, TestDisk};
use ochre_testkit::{Program, TempDir};

use super::{ALWAYS, EVERYSEC, NEVER};
use crate::persistence::machine::{Machine, Stall, await_idle, data, noise};
use crate::persistence::trial::Trial;

/// Two effects, which the AOF has as a transaction.
const SCRIPT: &str = "EVAL \"redis.call('INCR','x') redis.call('INCR','y')\" 0";

fn set_large(key: &str) -> String {
    format!("SET {key} {}", noise(14_000))
}

/// Starts a rewrite with `command`, and runs `meanwhile` after its cut, while its base is written.
fn during_rewrite(trial: &mut Trial, command: &str, meanwhile: impl FnOnce(&mut Trial)) {
    let stall = Stall::new(&trial.disk, |call| {
        call.operation == Operation::Sync && call.path.to_string_lossy().contains("temp-rewriteaof")
    });
    trial.run(command);
    stall.await_call();
    meanwhile(trial);
    drop(stall);
    await_idle(trial.client());
}

#[test]
fn appendfsync_always_keeps_every_write_since_the_first_startup() {
    let mut trial = Trial::new(ALWAYS);
    for command in ["SET a 1", &set_large("b"), SCRIPT, "DEL a"] {
        trial.run(command).confirmed();
    }
    trial.cut_everywhere();
}

/// While one loop syncs, the others hold their replies until an fsync covers their writes too.
#[test]
fn another_loops_fsync_releases_no_later_write() {
    let machine = Machine::new(ALWAYS);
    let disk = TestDisk::new(machine.empty_image());
    let mut life = machine.start(&disk, "");
    let mut clients = [(); 8].map(|()| life.server.client());
    for client in &mut clients {
        client.line("PING");
    }

    let stall = Stall::new(&disk, |call| call.operation == Operation::Sync);
    life.client.send(&["SET", "first", "v"]);
    stall.await_call();
    for client in &mut clients {
        client.send(&["INCR", "count"]);
        let reply = client.reply_within(std::time::Duration::from_millis(20)).unwrap();
        assert!(reply.is_none(), "a reply has left before its fsync");
    }

    drop(stall);
    for client in &mut clients {
        assert!(client.reply().error().is_none());
    }

    let after_cut = TestDisk::new(disk.image().after_total_loss());
    drop(life);
    assert_eq!(machine.start(&after_cut, "").client.shown("GET count"), "\"8\"");
}

#[test]
fn everysec_keeps_what_waitaof_has_acknowledged() {
    let mut trial = Trial::new(EVERYSEC);
    let first = trial.disk.moment_count();
    trial.run("SET a 1").run(&set_large("b")).wait_aof();
    trial.run(&set_large("c")).run(SCRIPT).cut_from(first);
}

#[test]
fn without_fsyncs_a_save_and_a_shutdown_keep_everything() {
    let mut trial = Trial::new(NEVER);
    let first = trial.disk.moment_count();
    trial.run("SET a 1").run("SAVE").confirmed();
    trial.run(&set_large("b")).run(SCRIPT).shut_down().cut_from(first);
}

#[test]
fn a_rewrite_keeps_writes_acknowledged_before_and_after_it_began() {
    let mut trial = Trial::new(ALWAYS);
    let first = trial.run("INCR n").confirmed().disk.moment_count();
    during_rewrite(&mut trial, "BGREWRITEAOF", |trial| _ = trial.run("INCR n").confirmed());
    trial.run("INCR n").confirmed().cut_from(first);
}

#[test]
fn a_rewrite_as_commands_keeps_the_acknowledged_writes() {
    let mut trial = Trial::new(&format!("{ALWAYS} --aof-use-rdb-preamble no"));
    trial.run("INCR n").confirmed();
    during_rewrite(&mut trial, "BGREWRITEAOF", |trial| _ = trial.run("INCR n").confirmed());
    trial.run("INCR n").confirmed().cut_everywhere();
}

#[test]
fn a_rewrite_keeps_no_later_write_without_the_earlier_ones() {
    let mut trial = Trial::new(NEVER);
    let first = trial.run("SET a 1").disk.moment_count();
    during_rewrite(&mut trial, "BGREWRITEAOF", |trial| _ = trial.run("SET b 2"));
    trial.cut_from(first);
}

#[test]
fn switching_the_aof_on_keeps_the_snapshot_until_the_rewrite_has_ended() {
    let mut trial = Trial::new("--appendfsync always");
    trial.machine.options = ALWAYS.into();
    let first = trial.run("INCR n").run("SAVE").confirmed().disk.moment_count();
    during_rewrite(&mut trial, "CONFIG SET appendonly yes", |trial| _ = trial.run("INCR n"));
    trial.wait_aof().cut_from(first);
}

#[test]
fn after_switching_the_aof_off_the_newer_file_is_loaded() {
    let mut trial = Trial::new(NEVER);
    let first = trial.run("INCR n").disk.moment_count();
    trial.run("CONFIG SET appendonly no").confirmed();
    trial.run("INCR n").run("SAVE").confirmed();
    trial.run("INCR n").finish("BGREWRITEAOF").confirmed().cut_from(first);
}

#[test]
fn recover_until_happens_whole_or_not_at_all() {
    let mut trial = Trial::new(ALWAYS);
    let first = trial.run("SET a 1").run("DEL a").run("SET b 2").confirmed().disk.moment_count();
    trial.restart("--recover-until before:DEL").confirmed();
    assert!(trial.state().starts_with("a="));
    trial.cut_from(first);
}

#[test]
fn the_single_file_of_redis_6_is_taken_over() {
    let machine = Machine::new(ALWAYS);
    let mut image = machine.empty_image();
    image.put(&machine.dir.join("appendonly.aof"), b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n");
    let mut trial = Trial::on(image, machine, data);
    assert!(trial.state().starts_with("n="));
    trial.run("INCR n").confirmed().cut_everywhere();
}

/// The files of an AOF directory that Redis has written, by their names in `dir`.
fn files_of_redis(dir: &Path) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let theirs = TempDir::new("peer");
    let redis = theirs.run(&Program::Redis7, &["--appendonly", "yes", "--appendfsync", "always"]);
    redis.client().cmd(&[&b"SET"[..], b"zeros", &[0; 10_000]]);
    let read = |entry: std::fs::DirEntry| {
        (dir.join(entry.file_name()), std::fs::read(entry.path()).unwrap())
    };
    std::fs::read_dir(theirs.join("appendonlydir")).unwrap().map(|it| read(it.unwrap())).collect()
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn an_aof_directory_of_redis_is_continued() {
    let machine = Machine::new(ALWAYS);
    let mut image = machine.empty_image();
    for (path, bytes) in files_of_redis(&machine.dir.join("appendonlydir")) {
        image.put(&path, &bytes);
    }
    let mut trial = Trial::on(image, machine, data);
    assert!(trial.state().starts_with("zeros="));
    trial.run(&set_large("b")).confirmed().cut_everywhere();
}

/// `cp` syncs nothing.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_directory_that_was_just_copied_is_durable_before_the_first_write() {
    let machine = Machine::new(ALWAYS);
    let disk = TestDisk::new(machine.empty_image());
    let dir = machine.dir.join("appendonlydir");
    disk.create_directory(&dir, ochre_disk::Mode::UMASK).unwrap();
    for (path, bytes) in files_of_redis(&dir) {
        disk.open(&path, Access::Append(ochre_disk::Mode::UMASK)).unwrap().write(&bytes).unwrap();
    }
    Trial::on(disk.image(), machine, data).run("SET a 1").confirmed().cut_now("after a write");
}
