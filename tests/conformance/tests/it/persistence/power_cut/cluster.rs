//! Power cuts on a cluster node: its slots, its votes, and both ends of both kinds of slot move.
//!
//! The moves run with `appendfsync no`. The keys were safe before, so no policy may lose them.

use ochre_disk::testing::{Operation, TestDisk};
use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Client, Server, free_port};

use super::NEVER;
use crate::persistence::machine::{Stall, await_info, data};
use crate::persistence::trial::Trial;
use crate::support::text_of;

/// The slot of the key `b`.
const SLOT: u16 = 3300;

fn node_options() -> String {
    let bus = free_port();
    format!("--cluster-enabled yes --cluster-port {bus}")
}

fn other_node() -> Server {
    let options = node_options() + " --repl-diskless-sync-delay 0";
    Server::ochre(&Vec::from_iter(options.split(' ')))
}

fn own_line(client: &mut Client) -> Vec<String> {
    let nodes = text_of(&client.line("CLUSTER NODES"));
    let line = nodes.lines().find(|line| line.contains("myself")).unwrap();
    line.split(' ').map(String::from).collect()
}

fn id(client: &mut Client) -> String {
    text_of(&client.line("CLUSTER MYID"))
}

/// The node's slots and marks, and its keys unless it has neither.
fn slots_and_keys(client: &mut Client) -> String {
    let slots = own_line(client)[8..].join(" ");
    let keys = if slots.contains(&SLOT.to_string()) { data(client) } else { String::new() };
    format!("{slots}: {keys}")
}

/// Introduces the nodes, and waits until all serve.
fn join(nodes: &mut [&mut Client]) {
    let line = own_line(nodes[0]);
    let [_, port, bus, ..] = Vec::from_iter(line[1].split([':', '@', ',']))[..] else {
        panic!("{line:?}");
    };
    for node in &mut nodes[1..] {
        node.ok(&format!("CLUSTER MEET 127.0.0.1 {port} {bus}"));
    }
    let ids = Vec::from_iter(nodes.iter_mut().map(|node| id(node)));
    for node in nodes {
        wait_until("the node serves", || {
            let known = text_of(&node.line("CLUSTER NODES"));
            let is_ok = text_of(&node.line("CLUSTER INFO")).contains("cluster_state:ok");
            is_ok && ids.iter().all(|id| known.contains(id))
        });
    }
}

/// A node on the test disk and another one. The source has [`SLOT`], with the key `b`.
fn pair(is_source: bool) -> (Trial, Server) {
    let mut trial = Trial::observing(&format!("{NEVER} {}", node_options()), slots_and_keys);
    let other = other_node();
    let mut theirs = other.client();
    trial.client().ok("CLUSTER ADDSLOTS 0");
    theirs.ok(&format!("CLUSTER ADDSLOTSRANGE 1 {} {} 16383", SLOT - 1, SLOT + 1));
    let mut nodes = [&mut theirs, trial.client()];
    nodes[0].ok("CLUSTER SET-CONFIG-EPOCH 1");
    nodes[usize::from(is_source)].ok(&format!("CLUSTER ADDSLOTS {SLOT}"));
    join(&mut nodes);
    nodes[usize::from(is_source)].ok("SET b precious");
    trial.run("SAVE").run("CLUSTER SAVECONFIG").confirmed();
    (trial, other)
}

fn migrate(port: u16) -> String {
    let (user, password) = ochre_testkit::login(port).unwrap();
    format!("MIGRATE 127.0.0.1 {port} b 0 30000 AUTH2 {user} {password}")
}

/// Moves the slot atomically, and waits until the source has deleted its key.
fn move_atomically(source: &mut Client, target: &mut Client) {
    source.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {}", id(target)));
    let count = format!("CLUSTER COUNTKEYSINSLOT {SLOT}");
    wait_until("the key has gone", || source.integer(&count) == 0);
    wait_until("the target has it", || target.shown("GET b") == "\"precious\"");
}

#[test]
fn a_node_keeps_its_slots() {
    let mut trial = Trial::observing(&node_options(), slots_and_keys);
    trial.run("CLUSTER ADDSLOTS 1 2 3").confirmed();
    trial.run("CLUSTER DELSLOTS 2").run("CLUSTER SAVECONFIG").confirmed().cut_everywhere();
}

#[test]
fn the_target_keeps_a_key_that_migrate_has_moved() {
    let (mut trial, source) = pair(false);
    let first = trial.disk.moment_count();
    let mut theirs = source.client();
    let target = id(trial.client());
    trial.run(&format!("CLUSTER SETSLOT {SLOT} IMPORTING {}", id(&mut theirs))).confirmed();
    theirs.ok(&format!("CLUSTER SETSLOT {SLOT} MIGRATING {target}"));
    theirs.ok(&migrate(trial.machine.port));
    assert!(trial.observe().confirmed().state().contains("b="));
    trial.run(&format!("CLUSTER SETSLOT {SLOT} NODE {target}")).confirmed();
    drop(source);
    trial.cut_from(first);
}

#[test]
fn the_source_revives_no_key_that_migrate_has_moved() {
    let (mut trial, target) = pair(true);
    let first = trial.disk.moment_count();
    let mut theirs = target.client();
    theirs.ok(&format!("CLUSTER SETSLOT {SLOT} IMPORTING {}", id(trial.client())));
    trial.run(&format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", id(&mut theirs))).confirmed();
    let stall = Stall::new(&trial.disk, |call| {
        call.operation == Operation::Sync && call.path.extension().unwrap() == "aof"
    });
    trial.client().send(&Vec::from_iter(migrate(target.port()).split(' ')));
    stall.await_call();
    // A writer is sent to the target only when the deletion is durable.
    let mut writer = trial.life().server.client();
    writer.send(&["SET", "b", "new"]);
    await_info(&mut trial.life().server.client(), "blocked_clients", "2");
    drop(stall);
    assert!(text_of(&writer.reply()).contains("ASK"));
    assert_eq!(text_of(&trial.client().reply()), "OK");
    trial.observe().confirmed();
    // The move is rolled back, so the owner of the slot becomes the target.
    trial.run(&format!("CLUSTER SETSLOT {SLOT} STABLE"));
    theirs.ok(&migrate(trial.machine.port));
    trial.observe().confirmed();
    drop(target);
    trial.cut_from(first);
}

#[test]
fn the_target_of_an_atomic_move_never_has_the_slot_without_its_keys() {
    let (mut trial, source) = pair(false);
    let first = trial.disk.moment_count();
    move_atomically(&mut source.client(), trial.client());
    drop(source);
    trial.observe().confirmed().cut_from(first);
}

#[test]
fn the_source_of_an_atomic_move_never_has_the_slot_without_its_keys() {
    let (mut trial, target) = pair(true);
    let first = trial.disk.moment_count();
    move_atomically(trial.client(), &mut target.client());
    drop(target);
    trial.observe().confirmed().cut_from(first);
    // The deletion was not synced, so this start repeats it. It must keep a copy first.
    let disk = TestDisk::new(trial.disk.image().after_total_loss());
    let life = trial.machine.start(&disk, "");
    assert!(life.server.log().contains("A copy is kept in dump.rdb.before-cleanup"));
    let image = disk.image().after_total_loss();
    let (_, copy) = image.files().find(|it| it.0.ends_with("dump.rdb.before-cleanup")).unwrap();
    assert!(String::from_utf8_lossy(copy).contains("precious"));
}

/// No command shows the last vote, so the test reads the file.
#[test]
fn a_node_remembers_its_vote() {
    let mut trial = Trial::observing(&node_options(), slots_and_keys);
    let others = [other_node(), other_node()];
    let [mut primary, mut replica] = others.each_ref().map(Server::client);
    trial.run("CLUSTER ADDSLOTS 0").confirmed();
    primary.ok("CLUSTER SET-CONFIG-EPOCH 1");
    primary.ok("CLUSTER ADDSLOTSRANGE 1 16383");
    join(&mut [trial.client(), &mut primary, &mut replica]);
    replica.ok(&format!("CLUSTER REPLICATE {}", id(&mut primary)));
    await_info(&mut replica, "role", "slave");
    replica.await_link();
    let replicas = format!("CLUSTER REPLICAS {}", id(&mut primary));
    for voter in [trial.client(), &mut primary] {
        wait_until("it knows the replica", || voter.shown(&replicas) != "[]");
    }
    let first = trial.disk.moment_count();
    replica.ok("CLUSTER FAILOVER");
    let line = wait_for("it has won", || Some(own_line(&mut replica)).filter(|it| it.len() > 8));
    for outcome in trial.disk.image().power_cuts() {
        let (_, text) = outcome.image.files().find(|it| it.0.ends_with("nodes.conf")).unwrap();
        assert!(String::from_utf8_lossy(text).contains(&format!("lastVoteEpoch {}", line[6])));
    }
    drop(others);
    trial.cut_from(first);
}

#[test]
fn a_reset_replica_does_not_get_its_old_keys_back() {
    let mut trial = Trial::new(&format!("{NEVER} {}", node_options()));
    let primary = other_node();
    let mut theirs = primary.client();
    theirs.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    join(&mut [&mut theirs, trial.client()]);
    theirs.ok("SET b old");
    trial.client().ok(&format!("CLUSTER REPLICATE {}", id(&mut theirs)));
    await_info(trial.client(), "aof_rewrites", "1");
    let client = trial.client();
    client.ok("CLUSTER RESET HARD");
    wait_until("it is empty", || client.integer("DBSIZE") == 0);
    trial.run("SAVE").confirmed().cut_now("after the reset");
}
