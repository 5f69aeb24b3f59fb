//! Plans for slots and replicas: pure functions of the cluster's shape. Nodes are indexes.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use ochre_base::slot::SLOTS;

/// Slots that go from one primary to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Move {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) slots: Vec<u16>,
}

/// Divides `total` in proportion to `weights`. The largest remainders get what is left over.
fn shares(total: usize, weights: &[f64]) -> Vec<usize> {
    let sum: f64 = weights.iter().sum();
    let exact = Vec::from_iter(weights.iter().map(|weight| total as f64 * (weight / sum)));
    let mut shares = Vec::from_iter(exact.iter().map(|share| *share as usize));
    let mut order = Vec::from_iter((0..weights.len()).filter(|index| weights[*index] > 0.0));
    order.sort_by(|a, b| exact[*b].fract().total_cmp(&exact[*a].fract()));
    let missing = total.saturating_sub(shares.iter().sum());
    for index in order.into_iter().take(missing) {
        shares[index] += 1;
    }
    shares
}

/// The slots of each of a new cluster's primaries.
pub(super) fn first_slots(primaries: usize) -> Vec<RangeInclusive<u16>> {
    let border = |index: usize| ((index * SLOTS) as f64 / primaries as f64).round() as u16;
    (0..primaries).map(|index| border(index)..=border(index + 1) - 1).collect()
}

/// Chooses primaries on as many hosts as possible. Returns the primaries, and pairs of a replica
/// and its primary. A pair is on different hosts where possible.
pub(super) fn roles(hosts: &[&str], primaries: usize) -> (Vec<usize>, Vec<(usize, usize)>) {
    // The first node of each host comes first, then the second of each, and so on.
    let rank = |index: usize| hosts[..index].iter().filter(|host| **host == hosts[index]).count();
    let mut chosen = Vec::from_iter(0..hosts.len());
    chosen.sort_by_key(|index| rank(*index));
    let rest = chosen.split_off(primaries);
    let mut pairs = Vec::from_iter(rest.into_iter().zip(chosen.iter().copied().cycle()));

    // Two replicas trade places while that puts fewer nodes of one shard on one host.
    let cost = |pairs: &[(usize, usize)]| -> usize {
        let shared = |&(replica, primary): &(usize, usize)| {
            let siblings = pairs
                .iter()
                .filter(|(other, of)| *of == primary && hosts[*other] == hosts[replica]);
            // Sharing the primary's host is far worse than sharing another replica's.
            siblings.count() + 1000 * usize::from(hosts[replica] == hosts[primary])
        };
        pairs.iter().map(shared).sum()
    };
    let trade = |pairs: &mut [(usize, usize)], a: usize, b: usize| {
        let primary_of_a = pairs[a].1;
        pairs[a].1 = pairs[b].1;
        pairs[b].1 = primary_of_a;
    };

    let mut best = cost(&pairs);
    let mut has_improved = true;
    // Each replica counts itself as a sibling, so no cost is below their number.
    while has_improved && best > pairs.len() {
        has_improved = false;
        for (a, b) in (0..pairs.len()).flat_map(|a| (0..a).map(move |b| (a, b))) {
            if hosts[pairs[a].0] == hosts[pairs[b].0] {
                continue;
            }

            trade(&mut pairs, a, b);
            let new_cost = cost(&pairs);
            if new_cost < best {
                best = new_cost;
                has_improved = true;
            } else {
                // A second trade undoes the first.
                trade(&mut pairs, a, b);
            }
        }
    }
    (chosen, pairs)
}

/// Takes up to `count` slots from the sources, in proportion to what they have, the lowest first.
pub(super) fn reshard(sources: &[(usize, &BTreeSet<u16>)], to: usize, count: usize) -> Vec<Move> {
    let sizes = Vec::from_iter(sources.iter().map(|(_, slots)| slots.len() as f64));
    let taken = shares(count.min(sizes.iter().sum::<f64>() as usize), &sizes);
    let moves = sources.iter().zip(taken).map(|((from, slots), count)| Move {
        from: *from,
        to,
        slots: slots.iter().copied().take(count).collect(),
    });
    moves.filter(|step| !step.slots.is_empty()).collect()
}

/// Plans moves that give each node slots in proportion to its weight. Plans nothing if every node
/// is within `threshold` percent of its share.
pub(super) fn rebalance(nodes: &[(usize, &BTreeSet<u16>, f64)], threshold: f64) -> Vec<Move> {
    // Among equal remainders, a node that has the extra slot keeps it.
    let mut nodes = nodes.to_vec();
    nodes.sort_by_key(|(_, slots, _)| std::cmp::Reverse(slots.len()));
    let total = nodes.iter().map(|(_, slots, _)| slots.len()).sum();
    let due = shares(total, &Vec::from_iter(nodes.iter().map(|(.., weight)| *weight)));

    let is_off = |((_, slots, _), due): (&(usize, &BTreeSet<u16>, f64), &usize)| {
        slots.len().abs_diff(*due) as f64 * 100.0 > threshold * slots.len() as f64
    };
    if !nodes.iter().zip(&due).any(is_off) {
        return Vec::new();
    }

    let surplus = nodes.iter().zip(&due).flat_map(|((from, slots, _), due)| {
        slots.iter().take(slots.len().saturating_sub(*due)).map(|slot| (*from, *slot))
    });
    let mut surplus = VecDeque::from_iter(surplus);

    let mut moves = Vec::<Move>::new();
    for ((to, slots, _), due) in nodes.iter().zip(due.iter()) {
        for (from, slot) in surplus.drain(..due.saturating_sub(slots.len()).min(surplus.len())) {
            match moves.last_mut() {
                Some(last) if (last.from, last.to) == (from, *to) => last.slots.push(slot),
                _ => moves.push(Move { from, to: *to, slots: vec![slot] }),
            }
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use ochre_base::rng::Rng;

    use super::*;

    #[test]
    fn a_new_cluster_has_the_slot_ranges_of_redis_cli_and_spreads_its_shards() {
        assert_eq!(first_slots(3), [0..=5460, 5461..=10922, 10923..=16383]);
        assert_eq!(first_slots(1), std::slice::from_ref(&(0..=16383)));
        let hosts = ["a", "a", "a", "b", "b", "b", "c", "c", "c"];
        let (primaries, replicas) = roles(&hosts, 3);
        for primary in primaries {
            let shard = replicas
                .iter()
                .filter(|(_, of)| *of == primary)
                .map(|(replica, _)| hosts[*replica]);
            assert_eq!(BTreeSet::from_iter(shard.chain([hosts[primary]])).len(), 3);
        }
    }

    #[test]
    fn a_rebalance_reaches_the_shares_and_a_second_moves_nothing() {
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let mut owned = vec![BTreeSet::new(); 2 + rng.below(6) as usize];
            let owners = 1 + rng.below(owned.len() as u64);
            for slot in 0..SLOTS as u16 {
                owned[rng.below(owners) as usize].insert(slot);
            }
            let weights = Vec::from_iter(
                (0..owned.len()).map(|node| (rng.below(4) + u64::from(node == 0)) as f64),
            );
            let plan = |owned: &[BTreeSet<u16>]| {
                rebalance(
                    &Vec::from_iter(
                        (0..).zip(owned).map(|(node, slots)| (node, slots, weights[node])),
                    ),
                    0.0,
                )
            };
            for Move { from, to, slots } in plan(&owned) {
                assert!(
                    slots.iter().all(|slot| owned[from].remove(slot) && owned[to].insert(*slot))
                );
            }
            for (slots, weight) in owned.iter().zip(&weights) {
                assert!(
                    (slots.len() as f64 - SLOTS as f64 * weight / weights.iter().sum::<f64>())
                        .abs()
                        < 1.0
                );
            }
            assert_eq!(plan(&owned), [], "seed {seed}");
        }
    }

    #[test]
    fn a_reshard_moves_the_requested_number_of_slots() {
        let many = BTreeSet::from_iter(0..30);
        let few = BTreeSet::from_iter(30..40);
        let counts = |count| {
            Vec::from_iter(
                reshard(&[(0, &many), (1, &few)], 2, count).iter().map(|it| it.slots.len()),
            )
        };
        assert_eq!([counts(1), counts(8), counts(99)], [vec![1], vec![6, 2], vec![30, 10]]);
    }
}
