//! A mass deletion that survives a power cut can be undone.

use ochre_testkit::Client;

use super::{ALWAYS, NEVER};
use crate::persistence::trial::Trial;
use crate::persistence::undo::{await_job, first, job, keys};

/// The number of keys, and the number that an undo would bring back.
fn keys_and_undo(client: &mut Client) -> String {
    let count = client.integer("DBSIZE");
    if client.shown("RECOVER LIST") == "[]" {
        return format!("{count} keys");
    }
    let id = first(client, "id").integer().unwrap();
    let reply = client.shown(&format!("RECOVER PREVIEW {id}"));
    if reply.starts_with("(err)") {
        return format!("{count} keys");
    }
    let ([restored, ..], error) = await_job(client);
    format!("{count} keys, {restored} to undo {error}")
}

#[test]
fn a_flush_that_survives_a_power_cut_can_be_undone() {
    let mut trial = Trial::observing(NEVER, keys_and_undo);
    let start = trial.run("MSET a 1 b 2").disk.moment_count();
    trial.run("FLUSHALL").finish("BGREWRITEAOF").confirmed();
    assert_eq!(trial.state(), "0 keys, 2 to undo ");
    let id = first(trial.client(), "id").integer().unwrap();
    trial.run(&format!("RECOVER FORGET {id}")).confirmed().cut_from(start);
}

#[test]
fn each_record_of_a_deletion_can_be_undone() {
    let mut trial = Trial::observing(ALWAYS, keys_and_undo);
    trial.run(&format!("MSET{}", keys(0..2000, " v")));
    // A job would close the deletion, so the first DEL is not observed.
    trial.client().line(&format!("DEL{}", keys(0..1000, "")));
    let start = trial.assume("1000 keys, 1000 to undo ").confirmed().disk.moment_count();
    trial.run(&format!("DEL{}", keys(1000..2000, ""))).confirmed();
    assert_eq!(trial.state(), "0 keys, 2000 to undo ");
    trial.cut_from(start);
}

#[test]
fn the_snapshot_is_preserved_before_a_flush_replaces_it() {
    let mut trial = Trial::observing("--save 3600 1", |client| match client.integer("DBSIZE") {
        0 => keys_and_undo(client),
        count => format!("{count} keys"),
    });
    trial.run("MSET a 1 b 2").run("SAVE").confirmed().run("FLUSHALL").confirmed();
    assert_eq!(trial.state(), "0 keys, 2 to undo ");
    trial.cut_everywhere();
}

#[test]
fn an_undo_is_kept_or_can_be_repeated() {
    let mut trial = Trial::observing(NEVER, keys_and_undo);
    let start = trial.run("SET a 1").run("FLUSHALL").run("SAVE").confirmed().disk.moment_count();
    assert_eq!(job(trial.client(), "START"), ([1, 0, 0], String::new()));
    // The observer's own job would sync the AOF.
    trial.assume("1 keys, 0 to undo ").confirmed().cut_from(start);
}
