//! Plans slot moves that balance slots, keys, bytes or CPU time across primaries.
//!
//! [`plan`] repeatedly moves a slot from the heaviest primary to the lightest. It picks the largest
//! slot weighing at most half their difference, or else the next larger slot that still reduces the
//! difference. A primary without such a slot is skipped, so an oversized slot never moves.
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

/// A primary's planned share: slots by weight, and the sum of the weights.
struct Share {
    slots: BTreeSet<(u64, u16)>,
    sum: u64,
}

impl Share {
    /// Picks the best slot to move to a primary that is lighter by `gap`, which must not be 0.
    fn best(&self, gap: u64) -> Option<(u64, u16)> {
        let half = self.slots.range(..=(gap / 2, u16::MAX)).next_back();
        let half = half.filter(|(weight, _)| *weight > 0);
        half.or_else(|| self.slots.range((gap / 2 + 1, 0)..(gap, 0)).next()).copied()
    }
}

/// Plans transfers between primaries. `owned` lists each primary's slots with their weights. Shares
/// may differ from the mean by `tolerance` percent.
pub fn plan(owned: &[Vec<(u16, u64)>], tolerance: u64) -> Vec<Transfer> {
    let mut shares: Vec<Share> = owned
        .iter()
        .map(|slots| Share {
            slots: slots.iter().map(|(slot, weight)| (*weight, *slot)).collect(),
            sum: slots.iter().map(|(_, weight)| weight).sum(),
        })
        .collect();
    let mean = shares.iter().map(|share| share.sum).sum::<u64>() / owned.len().max(1) as u64;
    let slack = mean * tolerance.min(100) / 100;
    let mut givers: Vec<usize> = (0..owned.len()).collect();
    while let Some(&heavy) = givers.iter().max_by_key(|index| shares[**index].sum) {
        let Some(light) = (0..owned.len()).min_by_key(|index| shares[*index].sum) else { break };
        let (most, least) = (shares[heavy].sum, shares[light].sum);
        if most <= least || most <= mean + slack && least + slack >= mean {
            break;
        }
        let Some((weight, slot)) = shares[heavy].best(most - least) else {
            givers.retain(|index| *index != heavy);
            continue;
        };
        shares[heavy].slots.remove(&(weight, slot));
        shares[heavy].sum -= weight;
        shares[light].slots.insert((weight, slot));
        shares[light].sum += weight;
    }
    transfers(owned, &shares)
}

/// Computes the transfers that turn the current ownership into the planned shares.
fn transfers(owned: &[Vec<(u16, u64)>], shares: &[Share]) -> Vec<Transfer> {
    let mut owner = vec![0; SLOTS];
    for (index, slots) in owned.iter().enumerate() {
        slots.iter().for_each(|(slot, _)| owner[usize::from(*slot)] = index);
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
        let transfers = plan(&owned, 0);
        assert_eq!(transfers.len(), 2, "each of the others gives once");
        let ranges: usize = transfers.iter().map(|transfer| transfer.slots.ranges().len()).sum();
        assert_eq!(ranges, 2, "neighbours move together");
        assert!(after(&owned, &transfers).iter().all(|sum| (5461..=5462).contains(sum)));
    }

    #[test]
    fn a_slot_too_large_for_a_balance_stays() {
        let owned = [vec![(0, 1000), (1, 1)], vec![(2, 10), (3, 10), (4, 10)], Vec::new()];
        let transfers = plan(&owned, 2);
        assert!(transfers.iter().all(|transfer| !transfer.slots.contains(0)));
        assert_eq!(after(&owned, &transfers).iter().max(), Some(&1000));
        assert!(after(&owned, &transfers)[2] >= 10);
    }

    proptest! {
        #[test]
        fn shares_come_closer(
            weights in vec((0..5usize, 0..1000u64), 0..200),
            tolerance in 0..20u64,
        ) {
            let mut owned = vec![Vec::new(); 5];
            for (slot, (owner, weight)) in weights.iter().enumerate() {
                owned[*owner].push((slot as u16, *weight));
            }
            let transfers = plan(&owned, tolerance);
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
