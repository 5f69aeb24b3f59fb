//! Tests of joining, failure detection and failover.

use super::*;
use crate::output::PubSub;
use crate::wire::Body;

#[test]
fn nodes_that_meet_agree_on_the_cluster_state() {
    let net = Net::cluster(3);
    net.agree();
    let view = net.view(4);
    assert_eq!((view.nodes.len(), view.size), (6, 3));
    assert_eq!(view.my_primary().unwrap().id, net.id(1));
    assert_eq!(net.hosts[4].follows.as_deref(), Some("10.0.0.2"));
    let mut epochs: Vec<u64> = view.nodes.iter().map(|node| node.config_epoch).collect();
    epochs.retain(|epoch| *epoch > 0);
    epochs.sort_unstable();
    epochs.dedup();
    assert!(epochs.len() >= 2, "primaries have epochs of their own: {epochs:?}");
}

#[test]
fn a_replica_takes_the_place_of_its_failed_primary() {
    let mut net = Net::cluster(3);
    net.kill(0);
    net.pass(2500);
    net.agree();
    assert_eq!(net.view(1).owner(7).unwrap().id, net.id(3));
    assert_eq!(net.hosts[3].follows, None);
    // The old primary comes back and follows the new one.
    net.start(0);
    net.pass(5000);
    net.agree();
    assert_eq!(net.hosts[0].follows.as_deref(), Some("10.0.0.4"));
    assert_eq!(net.view(0).my_primary().unwrap().id, net.id(3));
}

#[test]
fn the_best_replica_does_not_wait_for_the_tick_of_its_sibling() {
    let mut net = Net::cluster(2);
    assert_eq!(net.run(4, &format!("REPLICATE {}", net.id(0))), Answer::Ok);
    net.pass(2000);
    net.kill(0);
    // Only the primaries tick, so the replicas learn of the failure from a message.
    for _ in 0..40 {
        net.now += 100;
        for at in [1, 2] {
            net.handle(at, Input::Tick);
            net.deliver();
        }
    }
    let (best, other) = if net.id(3) < net.id(4) { (3, 4) } else { (4, 3) };
    assert!(net.hosts[other].log.iter().any(|line| line.contains("(rank #1,")));
    assert_eq!(net.view(1).owner(7).unwrap().id, net.id(0));
    net.handle(best, Input::Tick);
    net.deliver();
    assert_eq!(net.view(1).owner(7).unwrap().id, net.id(best));
}

#[test]
fn two_members_that_give_way_in_turn_let_the_third_take_over() {
    let mut net = Net::cluster(2);
    assert_eq!(net.run(4, &format!("REPLICATE {}", net.id(0))), Answer::Ok);
    net.hosts.iter_mut().for_each(|host| host.facts.is_in_group = true);
    net.hosts[4].facts.offset = 50;
    net.pass(5000);

    for (yielding, successor) in [(0, 3), (3, 4)] {
        let facts = net.hosts[yielding].facts;
        net.hosts[yielding].facts = Facts { awaits_failover: true, offset: 0, ..facts };
        net.pass(3000);
        net.hosts[yielding].facts = facts;
        net.pass(3000);
        assert_eq!(net.view(1).owner(7).unwrap().id, net.id(successor));
    }
}

#[test]
fn a_group_gets_no_second_primary_for_a_slot_that_the_first_has_missed() {
    let mut net = Net::cluster(2);
    assert_eq!(net.run(4, &format!("REPLICATE {}", net.id(0))), Answer::Ok);
    net.hosts.iter_mut().for_each(|host| host.machine.config.is_synchronous = true);
    net.hosts[4].facts.offset = 50;
    net.pass(5000);

    net.kill(0);
    net.hosts[3].machine.nodes.set_owner(7, None);
    net.pass(15_000);
    assert_eq!(net.hosts[4].follows.as_deref(), Some("10.0.0.4"));

    net.start(0);
    net.hosts[0].machine.config.is_synchronous = true;
    net.pass(5000);
    assert_eq!(net.hosts[0].follows.as_deref(), Some("10.0.0.4"));
}

#[test]
fn a_minority_stops_serving_and_the_rest_does_not() {
    let mut net = Net::cluster(1);
    net.kill(1);
    // Wait for the node timeout, plus half of it for a heartbeat to carry the report.
    net.pass(3300);
    assert!(!net.view(0).is_ok, "a slot is not covered");
    net.kill(2);
    net.pass(2200);
    assert!(net.hosts[0].log.iter().any(|line| line.contains("minority")));
    net.start(1);
    net.start(2);
    net.pass(8000);
    net.agree();
}

#[test]
fn a_manual_failover_swaps_roles_without_a_failure() {
    for option in ["", " FORCE", " TAKEOVER"] {
        let mut net = Net::cluster(1);
        assert_eq!(net.run(3, &format!("FAILOVER{option}")), Answer::Ok);
        net.pass(1000);
        net.agree();
        assert_eq!(net.view(2).owner(0).unwrap().id, net.id(3));
        assert_eq!(net.hosts[0].follows.as_deref(), Some("10.0.0.4"));
        let failed = |line: &String| line.contains("as failing");
        assert!(!net.hosts.iter().any(|host| host.log.iter().any(failed)));
    }
}

#[test]
fn a_manual_failover_repeats_its_request_to_a_voter_that_had_just_started() {
    let mut net = Net::cluster(1);
    net.kill(1);
    net.start(1);
    net.pass(500);
    net.kill(0);
    assert_eq!(net.run(3, "FAILOVER FORCE"), Answer::Ok);
    net.pass(2500);
    assert_eq!(net.view(2).owner(0).unwrap().id, net.id(3));
}

#[test]
fn a_voter_needs_no_link_of_its_own_to_the_candidate() {
    let mut net = Net::cluster(1);
    net.kill(0);
    assert_eq!(net.run(1, &format!("CLUSTERLINK KILL TO {}", net.id(3))), Answer::Ok);
    assert_eq!(net.run(3, "FAILOVER FORCE"), Answer::Ok);
    assert_eq!(net.view(2).owner(0).unwrap().id, net.id(3));
}

#[test]
fn a_lost_vote_is_repeated_for_the_same_candidate_only() {
    let mut net = Net::cluster(2);
    let filter = |type_code| format!("DROP-CLUSTER-PACKET-FILTER {type_code}");
    let votes = |net: &Net| net.hosts[2].machine.stats.sent[usize::from(Body::AuthAck.type_code())];
    let epoch = net.hosts[4].machine.current_epoch;
    assert_eq!(net.run(3, &filter(i32::from(Body::AuthAck.type_code()))), Answer::Ok);
    assert_eq!(net.run(3, "FAILOVER FORCE"), Answer::Ok);
    assert_eq!((votes(&net), net.view(2).owner(0).unwrap().id), (1, net.id(0)));
    // Another replica asks in the same epoch.
    net.hosts[4].machine.current_epoch = epoch;
    assert_eq!(net.run(4, "FAILOVER FORCE"), Answer::Ok);
    assert_eq!(votes(&net), 1);
    net.kill(4);
    assert_eq!(net.run(3, &filter(-1)), Answer::Ok);
    net.pass(1100);
    assert_eq!((votes(&net), net.view(2).owner(0).unwrap().id), (2, net.id(3)));
}

#[test]
fn a_link_that_is_being_replaced_is_listed_in_every_view() {
    // The replacement falls on each tick between two views in turn.
    for ticks in 0..5 {
        let mut net = Net::cluster(0);
        let config = Config { link_sendbuf_limit: 1, ..config() };
        net.handle(0, Input::Config(Box::new(config)));
        net.pass(1000 + 100 * ticks);
        let machine = &net.hosts[0].machine;
        let link = machine.nodes[machine.nodes.find(&net.id(1)).unwrap()].link.unwrap();
        net.handle(0, Input::Queued { link, bytes: 2 });
        for _ in 0..5 {
            net.pass(100);
            assert_eq!(net.view(0).links.iter().filter(|link| link.is_outbound).count(), 2);
        }
        assert_eq!(net.view(0).stats.links_over_limit, 1);
    }
}

#[test]
fn an_orphaned_primary_gets_a_replica_of_another_one() {
    let mut net = Net::cluster(3);
    let id = net.id(0);
    net.run(4, &format!("REPLICATE {id}"));
    net.pass(1000);
    // The second primary gave its replica away on purpose; the third one loses its own.
    net.kill(5);
    net.pass(12_000);
    net.agree();
    let primaries: Vec<_> = [3, 4].map(|at| net.view(at).my_primary().unwrap().id).into();
    assert!(primaries.contains(&net.id(2)) && primaries.contains(&net.id(0)), "{primaries:?}");
}

#[test]
fn no_replica_migrates_just_after_its_group_has_ended() {
    let mut net = Net::cluster(3);
    let id = net.id(0);
    net.run(4, &format!("REPLICATE {id}"));
    for is_synchronous in [true, false] {
        net.hosts.iter_mut().for_each(|host| host.machine.config.is_synchronous = is_synchronous);
        net.pass(1000);
    }

    net.kill(5);
    net.pass(12_000);
    assert_eq!([3, 4].map(|at| net.view(at).my_primary().unwrap().id), [id, id]);
}

#[test]
fn a_failure_ends_when_most_primaries_reach_the_node_again() {
    let mut net = Net::cluster(0);
    net.kill(0);
    net.pass(20_000);
    assert!(!net.hosts[1].machine.is_ok);

    net.apart = vec![0, 1];
    net.start(0);
    net.pass(8000);
    assert!(net.hosts.iter().all(|host| host.machine.is_ok));

    net.kill(0);
    net.pass(6000);
    assert!(!net.hosts[1].machine.is_ok);
}

#[test]
fn all_addresses_may_change_at_once() {
    let mut net = Net::cluster(3);
    for at in 0..6 {
        net.kill(at);
    }
    // Each node gets the address of the next one.
    let ips: Vec<String> = net.hosts.iter().map(|host| host.ip.clone()).collect();
    for at in 0..6 {
        net.hosts[at].ip.clone_from(&ips[(at + 1) % 6]);
        net.start(at);
    }
    net.pass(10_000);
    net.agree();
    for (at, host) in net.hosts.iter().enumerate() {
        assert_eq!(net.view((at + 1) % 6).node(&net.id(at)).unwrap().ip, host.ip);
        assert_eq!(net.view(at).me().ip, host.ip, "clients are told the new address");
    }
}

/// Restarts a cluster in which each node has an address that no other one knows.
fn moved_cluster(mut prepare: impl FnMut(&mut Net, usize)) -> Net {
    let mut net = Net::cluster(1);
    for at in 0..4 {
        prepare(&mut net, at);
    }
    net.pass(3000);
    for at in 0..4 {
        net.kill(at);
    }
    for at in 0..4 {
        net.hosts[at].ip = format!("10.0.1.{}", at + 1);
        net.start(at);
        prepare(&mut net, at);
    }
    net
}

#[test]
fn lost_nodes_are_found_by_their_host_names() {
    let mut net = moved_cluster(|net, at| {
        let mut config = config();
        config.announced.hostname = format!("h{at}");
        net.handle(at, Input::Config(Box::new(config)));
    });
    net.pass(10_000);
    net.agree();
}

#[test]
fn the_first_ping_after_a_restart_clears_no_host_name() {
    let announce = |net: &mut Net, name: &str| {
        let mut config = config();
        config.announced.hostname = name.into();
        net.handle(0, Input::Config(Box::new(config)));
    };
    let name = |net: &Net| net.view(1).node(&net.id(0)).unwrap().hostname.clone();
    let mut net = Net::cluster(1);
    announce(&mut net, "h0");
    net.pass(3000);

    net.kill(0);
    net.start(0);
    announce(&mut net, "h0");
    net.handle(0, Input::Tick);
    net.deliver();
    assert_eq!(name(&net), "h0");

    announce(&mut net, "");
    net.pass(3000);
    assert_eq!(name(&net), "");
}

#[test]
fn lost_nodes_are_found_at_a_seed_address() {
    for seed in ["10.0.1.3", "h2"] {
        let mut net = moved_cluster(|net, at| {
            net.hosts[at].machine.config.seeds = vec![(seed.into(), 16_379)];
        });
        net.pass(15_000);
        net.agree();
        assert_eq!(net.view(0).nodes.len(), 4);
    }
}

#[test]
fn lost_nodes_are_found_by_an_administrator() {
    let mut net = moved_cluster(|_, _| {});
    net.pass(5000);
    assert!(!net.view(0).is_ok);
    for at in 1..4 {
        assert_eq!(net.run(0, &format!("MEET 10.0.1.{} 6379", at + 1)), Answer::Ok);
    }
    net.pass(10_000);
    net.agree();
    assert_eq!(net.view(0).nodes.len(), 4);
}

#[test]
fn messages_reach_all_nodes_or_those_of_the_shard() {
    let mut net = Net::cluster(1);
    for kind in [PubSub::Everywhere, PubSub::Shard] {
        net.handle(0, Input::Publish { kind, channel: b"c", message: b"m" });
        net.deliver();
    }
    let counts: Vec<usize> = net.hosts.iter().map(|host| host.delivered.len()).collect();
    assert_eq!(counts, [0, 1, 1, 2]);
}

/// A node may connect before the receiver has heard of it. Its messages have no sender field.
#[test]
fn messages_arrive_as_soon_as_two_nodes_know_each_other() {
    // The second size exceeds the limit for unknown senders.
    for message in [vec![b'm'], vec![b'm'; 3 << 20]] {
        for delay in (0..1500).step_by(100) {
            let mut net = Net::new(4);
            for at in 1..4 {
                assert_eq!(net.run(0, &format!("MEET 10.0.0.{} 6379", at + 1)), Answer::Ok);
                net.pass(delay);
            }
            let is_linked = |host: &Host| {
                let nodes = host.machine.nodes.iter();
                nodes.filter(|(_, node)| node.link.is_some() && !node.facts.in_handshake).count()
                    == 3
            };
            while !net.hosts.iter().all(is_linked) {
                assert!(
                    net.now < MonoTime::from_millis(60_000),
                    "the nodes do not find each other"
                );
                net.pass(100);
            }
            for at in 0..4 {
                let kind = PubSub::Everywhere;
                net.handle(at, Input::Publish { kind, channel: b"c", message: &message });
                net.deliver();
            }
            let counts: Vec<usize> = net.hosts.iter().map(|host| host.delivered.len()).collect();
            assert_eq!(counts, [3; 4], "{} bytes, {delay} ms between the MEETs", message.len());
        }
    }
}

#[test]
fn a_primary_may_forget_the_replica_of_a_running_manual_failover() {
    let mut net = Net::cluster(1);
    let drop_votes = format!("DROP-CLUSTER-PACKET-FILTER {}", Body::AuthAck.type_code());
    assert_eq!(net.run(3, &drop_votes), Answer::Ok);
    assert_eq!(net.run(3, "FAILOVER"), Answer::Ok);
    net.pass(200);
    assert!(net.hosts[0].machine.manual.as_ref().is_some_and(|manual| manual.is_paused));
    assert_eq!(net.run(0, &format!("FORGET {}", net.id(3))), Answer::Ok);
    net.pass(6000);
    assert!(net.hosts[0].machine.manual.is_none());
    assert_eq!(net.view(0).owner(0).unwrap().id, net.id(0));
}

#[test]
fn a_replica_announces_at_once_that_it_has_dropped_its_data() {
    let mut net = Net::cluster(1);
    net.pass(5000);
    let offset = |net: &Net| {
        let nodes = &net.hosts[1].machine.nodes;
        nodes[nodes.find(&net.id(3)).unwrap()].facts.offset
    };
    assert!(offset(&net) > 0);

    net.hosts[3].facts.offset = 0;
    net.handle(3, Input::Facts(net.hosts[3].facts));
    net.deliver();
    assert_eq!(offset(&net), 0);
}
