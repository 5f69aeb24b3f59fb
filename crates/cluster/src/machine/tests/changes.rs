//! Tests of administrative commands and of packets from unknown senders.

use super::*;
use crate::Replicated;
use crate::setslot::{Action, SetSlot};

fn error(text: &str) -> Answer {
    Answer::Error(format!("ERR {text}"))
}

#[test]
fn refusals_have_the_texts_of_redis() {
    let mut net = Net::new(1);
    let me = net.id(0);
    let other = "f".repeat(40);
    let cases = [
        ("ADDSLOTS 16384", "Invalid or out of range slot"),
        ("ADDSLOTS 1 1", "Slot 1 specified multiple times"),
        ("DELSLOTS 2", "Slot 2 is already unassigned"),
        ("ADDSLOTSRANGE 5 4", "start slot number 5 is greater than end slot number 4"),
        ("ADDSLOTSRANGE 5 6 6 7", "Slot 6 specified multiple times"),
        ("SET-CONFIG-EPOCH -1", "Invalid config epoch specified: -1"),
        ("SET-CONFIG-EPOCH a", "value is not an integer or out of range"),
        ("FAILOVER now", "syntax error"),
        ("FAILOVER", "You should send CLUSTER FAILOVER to a replica"),
        (
            "SETSLOT 1 x y",
            "Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP",
        ),
        ("MEET 127.0.0.1 a", "Invalid TCP base port specified: a"),
        ("MEET 127.0.0.1 99999", "Invalid node address specified: 127.0.0.1:99999"),
        ("MEET x 1", "Invalid node address specified: x:1"),
        ("MEET 127.0.0.1 60000", "Invalid node address specified: 127.0.0.1:60000"),
        ("RESET x", "syntax error"),
    ];
    for (command, text) in cases {
        assert_eq!(net.run(0, command), error(text), "{command}");
    }
    assert_eq!(net.run(0, &format!("FORGET {other}")), error(&format!("Unknown node {other}")));
    assert_eq!(
        net.run(0, &format!("FORGET {me}")),
        error("I tried hard but I can't forget myself...")
    );
    assert_eq!(net.run(0, &format!("REPLICATE {me}")), error("Can't replicate myself"));
    assert_eq!(
        net.run(0, &format!("SETSLOT 3 MIGRATING {other}")),
        error("I'm not the owner of hash slot 3")
    );
    assert_eq!(net.run(0, "ADDSLOTS 1"), Answer::Ok);
    assert_eq!(net.run(0, "ADDSLOTS 1"), error("Slot 1 is already busy"));
    assert_eq!(
        net.run(0, &format!("SETSLOT 1 MIGRATING {other}")),
        error(&format!("I don't know about node {other}"))
    );
    assert_eq!(
        net.run_with(0, "RESET", 1),
        error("CLUSTER RESET can't be called with master nodes containing keys")
    );
    assert_eq!(net.run(0, "SET-CONFIG-EPOCH 5"), Answer::Ok);
    assert_eq!(net.run(0, "SET-CONFIG-EPOCH 5"), error("Node config epoch is already non-zero"));
    assert_eq!(net.run(0, "BUMPEPOCH"), Answer::Status("STILL 5".into()));
}

#[test]
fn a_slot_moves_key_by_key() {
    let mut net = Net::cluster(0);
    let source = net.id(0);
    let target = net.id(1);
    assert_eq!(net.run(1, &format!("SETSLOT 7 IMPORTING {source}")), Answer::Ok);
    assert_eq!(net.run(0, &format!("SETSLOT 7 MIGRATING {target}")), Answer::Ok);
    assert!(net.view(0).ask(7, view::Client::default()).unwrap().starts_with("ASK 7 10.0.0.2:"));
    let refusal = net.run_with(0, &format!("SETSLOT 7 NODE {target}"), 3);
    assert!(matches!(refusal, Answer::Error(text) if text.contains("still hold keys")));
    assert_eq!(net.run(1, &format!("SETSLOT 7 NODE {target}")), Answer::Ok);
    assert_eq!(net.run(0, &format!("SETSLOT 7 NODE {target}")), Answer::Ok);
    net.pass(1000);
    net.agree();
    assert_eq!(net.view(2).owner(7).unwrap().id, target);
    assert!(net.view(0).migrating.is_empty() && net.view(1).importing.is_empty());
}

#[test]
fn a_primary_that_has_claimed_its_own_slot_again_gives_it_to_its_successor() {
    let mut net = Net::cluster(1);
    assert_eq!(net.run(0, "TAKESLOTS 7 7"), Answer::Ok);
    net.pass(100);
    assert_eq!(net.run(3, "FAILOVER TAKEOVER"), Answer::Ok);
    net.pass(1000);
    assert_eq!(net.view(2).owner(7).unwrap().id, net.id(3));
    assert!(net.view(0).me().is_replica);
}

#[test]
fn a_promoted_replica_knows_the_migrating_and_importing_slots() {
    let mut net = Net::cluster(1);
    let primary = net.id(0);
    let other = net.id(1);
    for (slot, action) in [
        (7, Action::Migrating(other)),
        (8, Action::Migrating(other)),
        (8, Action::Node(other)),
        (6000, Action::Importing(other)),
        (6001, Action::Importing(other)),
        (6001, Action::Node(primary)),
    ] {
        net.handle(3, Input::Replicated(Replicated::Step(SetSlot { slot, action })));
    }
    // The primary fails to run these steps, and its heartbeats do not undo them at once.
    net.pass(800);
    assert_eq!(net.run(3, "FAILOVER TAKEOVER"), Answer::Ok);
    let view = net.view(3);
    assert_eq!((view.target(7).unwrap().id, view.owner(8).unwrap().id), (other, other));
    assert!(view.importing.contains_key(&6000) && view.is_mine(7) && view.is_mine(6001));
    assert_eq!(view.open_slots().count(), 2);
}

#[test]
fn a_lagging_replica_discards_the_setslot_commands_of_an_old_migration() {
    let mut net = Net::cluster(1);
    for action in [Action::Importing(net.id(1)), Action::Node(net.id(0))] {
        net.handle(3, Input::Replicated(Replicated::Step(SetSlot { slot: 6000, action })));
    }
    net.pass(10_000);
    assert_eq!(net.view(3).open_slots().count(), 0);
    assert_eq!(net.run(3, "FAILOVER TAKEOVER"), Answer::Ok);
    assert!(!net.view(3).is_mine(6000));
}

#[test]
fn a_replica_ignores_a_late_mark_for_a_slot_that_has_left_its_shard() {
    let mut net = Net::cluster(1);
    let mark = SetSlot { slot: 6000, action: Action::Migrating(net.id(1)) };
    net.handle(3, Input::Replicated(Replicated::Snapshot(vec![mark])));
    net.pass(10_000);
    assert_eq!(net.view(3).open_slots().count(), 0);
}

#[test]
fn a_replica_ends_an_import_whose_source_has_joined_its_shard() {
    let mut net = Net::cluster(1);
    let target = net.id(0);
    let source = net.id(1);
    for action in [Action::Importing(source), Action::Node(target)] {
        net.handle(3, Input::Replicated(Replicated::Step(SetSlot { slot: 6000, action })));
    }
    // A source that has lost its last slot follows the target. That news may outrun the target's claim.
    let replica = &mut net.hosts[3].machine;
    let key = replica.nodes.find(&source).unwrap();
    replica.nodes[key].facts.shard = replica.my().facts.shard;
    assert_eq!(net.run(0, &format!("SETSLOT 6000 IMPORTING {source}")), Answer::Ok);
    assert_eq!(net.run(0, &format!("SETSLOT 6000 NODE {target}")), Answer::Ok);
    net.pass(1000);
    assert_eq!(net.view(3).owner(6000).unwrap().id, target);
    assert_eq!(net.view(3).open_slots().count(), 0);
}

#[test]
fn a_late_update_does_not_turn_a_migrated_replica_into_a_primary() {
    let mut net = Net::cluster(1);
    let former = net.id(3);
    assert_eq!(net.run(3, "FAILOVER"), Answer::Ok);
    net.pass(5000);
    let epoch = net.hosts[3].machine.my().facts.config_epoch;
    let slots = net.hosts[3].machine.my().slots.clone();
    assert_eq!(net.run(0, "FAILOVER"), Answer::Ok);
    net.pass(5000);
    assert_eq!(net.run(3, &format!("REPLICATE {}", net.id(1))), Answer::Ok);
    net.pass(3000);

    net.hosts[2].machine.take_update(epoch, &former, &slots);
    net.pass(5000);
    net.agree();
}

#[test]
fn a_claim_that_its_owner_never_made_takes_no_slot_from_another_shard() {
    let mut net = Net::cluster(0);
    let absent = net.id(0);
    let slot = net.hosts[2].machine.my().slots.iter().next().unwrap();
    let mut outdated = net.hosts[0].machine.my().slots.clone();
    outdated.insert(slot);
    net.kill(0);

    net.hosts[1].machine.take_update(100, &absent, &outdated);
    net.pass(5000);
    assert!(net.view(2).is_mine(slot));
}

#[test]
fn all_nodes_ban_a_forgotten_node_for_a_minute() {
    let mut net = Net::cluster(1);
    let id = net.id(3);
    assert_eq!(net.run(1, &format!("FORGET {id}")), Answer::Ok);
    net.pass(4000);
    for at in 0..3 {
        assert!(net.view(at).node(&id).is_none(), "node {at} was not told");
    }
}

#[test]
fn a_reset_node_is_alone_and_can_join_again() {
    let mut net = Net::cluster(1);
    let old = net.id(3);
    assert_eq!(net.run(3, "RESET HARD"), Answer::Ok);
    assert_ne!(net.id(3), old);
    assert_eq!((net.view(3).nodes.len(), net.view(3).current_epoch), (1, 0));
    assert_eq!(net.hosts[3].follows, None);
    let saved = Saved::parse(&net.hosts[3].disk, false).unwrap();
    assert_eq!((saved.nodes.len(), saved.myself), (1, net.id(3)));
}

#[test]
fn packets_from_unknown_senders_change_nothing() {
    let mut net = Net::cluster(1);
    let unidentified = Machine::new(config(), None, 77, time(MonoTime::from_millis(0))).unwrap();
    let before = net.opinion(0);
    let victim = net.id(1);
    let mut header = unidentified.header(0);
    header.config_epoch = 99;
    header.slots = (0..16_384).collect();
    let everything = header.slots.clone();
    let bodies = [
        crate::wire::Body::Fail(victim),
        crate::wire::Body::Update { config_epoch: 100, id: victim, slots: everything },
        crate::wire::Body::AuthRequest,
        crate::wire::Body::ManualFailover,
        crate::wire::Body::Heartbeat {
            kind: crate::wire::Heartbeat::Ping,
            gossip: Vec::new(),
            extensions: crate::wire::Extensions::default(),
        },
    ];
    let ip = "10.9.9.9".parse().unwrap();
    net.handle(0, Input::Opened { link: 1000, local: ip, peer: ip });
    for body in bodies {
        let message = crate::wire::Message { header: Some(header.clone()), body };
        let bytes = message.encode();
        // Deliver the message in two parts, as a socket may.
        net.handle(0, Input::Received { link: 1000, bytes: &bytes[..100] });
        net.handle(0, Input::Received { link: 1000, bytes: &bytes[100..] });
    }
    net.handle(0, Input::Received { link: 1000, bytes: b"GET / HTTP/1.1\r\n" });
    assert!(net.opinion(0) == before);
    net.pass(1000);
    net.agree();
}
