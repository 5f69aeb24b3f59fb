//! Plans slot moves that balance slots, keys, bytes or CPU time across primaries.
//!
//! [`plan`] repeatedly moves a slot from the heaviest primary to the lightest, each measured against the
//! share that is due to it. It picks the largest
//! slot weighing at most half their difference, or else the next larger slot that still reduces the
//! difference. A primary without such a slot is skipped, so an oversized slot never moves. Only a
//! primary to which nothing is due gives all its slots away.
//!
//! Costs: O(moves × (primaries + log slots)). Each move reduces the sum of the squared shares, so
//! the algorithm terminates.

use std::collections::{BTreeMap, BTreeSet};

use crate::{SLOTS, SlotSet};

/// Slots that go from one primary to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    /// Index of the source primary.
    pub from: usize,
    /// Index of the target primary.
    pub to: usize,
    /// The slots to move.
    pub slots: SlotSet,
    /// Total weight of the moved slots.
    pub weight: u64,
}

/// A primary's planned share.
struct Share {
    /// The slots, by weight.
    slots: BTreeSet<(u64, u16)>,
    /// The total slot weight that the primary should have.
    due: u64,
    /// The sum of the slots' weights, minus `due`.
    excess: i128,
}

impl Share {
    /// Picks the best slot to move to a primary that is lighter by `gap`, which must not be 0.
    fn best(&self, gap: u64) -> Option<(u64, u16)> {
        debug_assert!(gap > 0);
        let half = self.slots.range(..=(gap / 2, u16::MAX)).next_back();
        let half = half.filter(|(weight, _)| *weight > 0);
        half.or_else(|| self.slots.range((gap / 2 + 1, 0)..(gap, 0)).next()).copied()
    }
}

/// Plans slot transfers that balance the primaries. `owned` lists each primary's slots with their
/// weights. `parts` gives each primary's relative share, and must not sum to 0. `tolerance` is the
/// allowed deviation in percent.
pub fn plan(owned: &[Vec<(u16, u64)>], parts: &[u32], tolerance: u64) -> Vec<Transfer> {
    let sum =
        |slots: &Vec<(u16, u64)>| slots.iter().map(|(_, weight)| u128::from(*weight)).sum::<u128>();
    let total: u128 = owned.iter().map(sum).sum();
    let all_parts: u128 = parts.iter().copied().map(u128::from).sum();

    let mut shares = Vec::from_iter(owned.iter().zip(parts).map(|(slots, part)| {
        let due = (total * u128::from(*part) / all_parts.max(1)) as u64;
        let excess = sum(slots) as i128 - i128::from(due);
        Share { slots: slots.iter().map(|(slot, weight)| (*weight, *slot)).collect(), due, excess }
    }));

    let (mut givers, drained): (Vec<usize>, Vec<usize>) =
        (0..owned.len()).partition(|index| parts[*index] > 0);
    let takers = givers.clone();
    let lightest = |shares: &[Share]| {
        takers
            .iter()
            .copied()
            .min_by_key(|index| (shares[*index].excess, shares[*index].slots.len()))
    };

    for from in drained {
        // One taker is filled before the next, so that neighbours stay together.
        let mut taker = None;
        while let Some(&(weight, slot)) = shares[from].slots.last() {
            let has_room = |to: &usize| shares[*to].excess < 0 || weight == 0;
            taker = taker.filter(has_room).or_else(|| lightest(&shares));
            let Some(to) = taker else { break };
            move_slot(&mut shares, weight, slot, from, to);
        }
    }

    let is_near = |share: &Share| {
        share.excess.unsigned_abs() <= u128::from(share.due) * u128::from(tolerance.min(100)) / 100
    };
    while let Some(&heavy) = givers.iter().max_by_key(|index| shares[**index].excess) {
        let Some(light) = lightest(&shares) else { break };
        let gap = (shares[heavy].excess - shares[light].excess) as u64;
        if gap == 0 || (is_near(&shares[heavy]) && is_near(&shares[light])) {
            break;
        }
        match shares[heavy].best(gap) {
            Some((weight, slot)) => move_slot(&mut shares, weight, slot, heavy, light),
            None => givers.retain(|index| *index != heavy),
        }
    }

    transfers(owned, &shares)
}

fn move_slot(shares: &mut [Share], weight: u64, slot: u16, from: usize, to: usize) {
    shares[from].slots.remove(&(weight, slot));
    shares[from].excess -= i128::from(weight);
    shares[to].slots.insert((weight, slot));
    shares[to].excess += i128::from(weight);
}

/// Computes the transfers that turn the current ownership into the planned shares.
fn transfers(owned: &[Vec<(u16, u64)>], shares: &[Share]) -> Vec<Transfer> {
    let mut owner = vec![0; SLOTS];
    for (index, slots) in owned.iter().enumerate() {
        for (slot, _) in slots {
            owner[usize::from(*slot)] = index;
        }
    }
    let mut moves: BTreeMap<(usize, usize), (SlotSet, u64)> = BTreeMap::new();
    for (to, share) in shares.iter().enumerate() {
        for (weight, slot) in &share.slots {
            let from = owner[usize::from(*slot)];
            if from != to {
                let (slots, sum) = moves.entry((from, to)).or_default();
                slots.insert(*slot);
                *sum += weight;
            }
        }
    }
    let transfer = |((from, to), (slots, weight))| Transfer { from, to, slots, weight };
    moves.into_iter().map(transfer).collect()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// The shares after the transfers.
    fn after(owned: &[Vec<(u16, u64)>], transfers: &[Transfer]) -> Vec<u64> {
        let mut sums: Vec<u64> =
            owned.iter().map(|slots| slots.iter().map(|(_, weight)| weight).sum()).collect();
        for transfer in transfers {
            let has = |slot| owned[transfer.from].iter().any(|(owned, _)| *owned == slot);
            assert!(transfer.slots.iter().all(has), "only an owner gives a slot away");
            sums[transfer.from] -= transfer.weight;
            sums[transfer.to] += transfer.weight;
        }
        sums
    }

    #[test]
    fn a_new_primary_gets_an_equal_share_of_the_slots() {
        let half = |first: u16| (first..first + 8192).map(|slot| (slot, 1)).collect();
        let owned = [half(0), half(8192), Vec::new()];
        let transfers = plan(&owned, &[1; 3], 0);
        assert_eq!(transfers.len(), 2, "each of the others gives once");
        let ranges: usize = transfers.iter().map(|transfer| transfer.slots.ranges().len()).sum();
        assert_eq!(ranges, 2, "neighbours move together");
        assert!(after(&owned, &transfers).iter().all(|sum| (5461..=5462).contains(sum)));
    }

    #[test]
    fn a_slot_too_large_for_a_balance_stays() {
        let owned = [vec![(0, 1000), (1, 1)], vec![(2, 10), (3, 10), (4, 10)], Vec::new()];
        let transfers = plan(&owned, &[1; 3], 2);
        assert!(transfers.iter().all(|transfer| !transfer.slots.contains(0)));
        assert_eq!(after(&owned, &transfers).iter().max(), Some(&1000));
        assert!(after(&owned, &transfers)[2] >= 10);
    }

    #[test]
    fn shares_have_the_requested_proportions_and_a_drained_primary_keeps_nothing() {
        let third =
            |first: u16| (first..first + 4000).map(|slot| (slot, u64::from(slot % 2))).collect();
        let owned = [third(0), third(4000), third(8000)];
        let transfers = plan(&owned, &[0, 3, 1], 0);
        assert_eq!(after(&owned, &transfers), [0, 4500, 1500]);
        let drained = transfers.iter().filter(|transfer| transfer.from == 0);
        assert_eq!(drained.map(|transfer| transfer.slots.len()).sum::<usize>(), 4000);
    }

    #[test]
    fn a_drained_primary_gives_whole_ranges() {
        let third = |first: u16| (first..first + 4000).map(|slot| (slot, 1)).collect();
        let transfers = plan(&[third(0), third(4000), third(8000)], &[0, 1, 1], 0);
        assert_eq!(Vec::from_iter(transfers.iter().map(|t| t.slots.ranges().len())), [1, 1]);
    }

    proptest! {
        #[test]
        fn a_plan_narrows_the_gap_between_primaries(
            weights in vec((0..5usize, 0..1000u64), 0..200),
            tolerance in 0..20u64,
        ) {
            let mut owned = vec![Vec::new(); 5];
            for (slot, (owner, weight)) in weights.iter().enumerate() {
                owned[*owner].push((slot as u16, *weight));
            }
            let transfers = plan(&owned, &[1; 5], tolerance);
            let before = after(&owned, &[]);
            let after = after(&owned, &transfers);
            let gap = |sums: &[u64]| sums.iter().max().unwrap() - sums.iter().min().unwrap();
            prop_assert!(gap(&after) <= gap(&before));
            let largest = weights.iter().map(|(_, weight)| *weight).max().unwrap_or(0);
            let slack = before.iter().sum::<u64>() / 5 * tolerance / 100;
            prop_assert!(gap(&after) <= largest.max(2 * slack), "{after:?}");
            // No slot moves twice.
            let moved: usize = transfers.iter().map(|transfer| transfer.slots.len()).sum();
            prop_assert_eq!(moved, SlotSet::union(transfers.iter().map(|t| &t.slots)).len());
        }
    }
}
