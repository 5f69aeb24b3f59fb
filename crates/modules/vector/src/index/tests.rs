//! The index against exact distances, under any order of additions, removals, plans and links.

use std::collections::BTreeMap;

use ochre_base::rng::Rng;
use proptest::prelude::*;

use super::*;
use crate::graph::tests::clustered;

const METRICS: [Metric; 3] = [Metric::L2, Metric::Ip, Metric::Cosine];
const ELEMENTS: [Element; 6] =
    [Element::F32, Element::F64, Element::F16, Element::Bf16, Element::I8, Element::U8];

fn hnsw(metric: Metric, m: usize) -> VectorIndex {
    let space = Space { element: Element::F32, metric, dim: 16 };
    VectorIndex::new(space, Some(GraphOptions { m, ef_construction: 48 }))
}

fn blob(index: &VectorIndex, numbers: &[f64]) -> Vec<u8> {
    index.space.blob(numbers.iter().copied())
}

fn add_linked(index: &mut VectorIndex, numbers: &[f64]) -> NodeId {
    let node = index.add(&blob(index, numbers));
    while let Some(plan) = index.plan_link() {
        index.link(plan);
    }
    node
}

/// The share of the ten nearest nodes that the graph finds, without help from a scan.
fn recall(index: &VectorIndex, mut queries: impl FnMut() -> Vec<f64>) -> f64 {
    let mut hits = 0;
    for _ in 0..50 {
        let query = index.query(&blob(index, &queries()));
        let distance = |node| index.distance(&query, node);
        let search = Search { distance: &distance, accepts: &|_| true, ef: 40, effort: 400 };
        let found = index.walk(search, Best::new(10, f64::INFINITY)).unwrap().into_sorted();
        let tenth = index.nearest(&query, 10, usize::MAX, &|_| true)[9].1;
        hits += found.iter().filter(|(_, distance)| *distance <= tenth).count();
    }
    hits as f64 / 500.0
}

#[test]
fn distances_equal_those_of_redis_stack() {
    for (element, metric, expected) in [
        (Element::F32, Metric::L2, 13.389_999_389_6),
        (Element::F32, Metric::Ip, 0.400_000_035_763),
        (Element::F32, Metric::Cosine, 0.791_233_301_163),
        (Element::F64, Metric::Cosine, 0.791_233_299_808),
        (Element::F16, Metric::Ip, 0.399_780_273_438),
        (Element::F16, Metric::Cosine, 0.791_245_758_533),
    ] {
        let mut index = VectorIndex::new(Space { element, metric, dim: 3 }, None);
        let node = index.add(&blob(&index, &[0.1, 0.7, -0.3]));
        let distance = index.distance(&index.query(&blob(&index, &[1.0, 2.0, 3.0])), node);
        assert!((distance / expected - 1.0).abs() < 2e-7, "{element:?} {metric:?} {distance}");
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn recall_holds_after_many_updates_and_removals() {
    for (metric, clusters) in [(Metric::L2, 20), (Metric::Ip, 1), (Metric::Cosine, 1)] {
        let mut index = hnsw(metric, 8);
        let mut rng = Rng::new(1);
        let mut vector = || clustered(&mut rng, clusters);
        let mut nodes = Vec::from_iter((0..1200).map(|_| add_linked(&mut index, &vector())));
        let fresh = recall(&index, &mut vector);
        for turn in 0..2400 {
            index.remove(nodes[turn * 7 % 1200]);
            nodes[turn * 7 % 1200] = add_linked(&mut index, &vector());
        }
        let updated = recall(&index, &mut vector);
        assert!(index.graph.degree_max() <= 20, "{metric:?} {}", index.graph.degree_max());
        for node in nodes.drain(..900) {
            index.remove(node);
        }
        let thinned = recall(&index, &mut vector);
        index.graph.check();
        assert!(fresh.min(updated).min(thinned) > 0.93, "{metric:?} {fresh} {updated} {thinned}");
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn thousands_of_duplicate_and_degenerate_vectors_hide_no_node() {
    for metric in METRICS {
        let mut index = hnsw(metric, 8);
        let mut rng = Rng::new(2);
        let duplicate = clustered(&mut rng, 1);
        let mut duplicates = Vec::new();
        for turn in 0..2000 {
            duplicates.push(add_linked(&mut index, &duplicate));
            add_linked(&mut index, &[[f64::NAN, f64::INFINITY, 0.0][turn % 3]; 16]);
            if turn % 5 == 0 {
                add_linked(&mut index, &clustered(&mut rng, 1));
            }
        }
        for node in duplicates.drain(..500) {
            index.remove(node);
        }
        index.graph.check();
        assert!(index.graph.degree_max() <= 20, "{metric:?} {}", index.graph.degree_max());
        let query = index.query(&blob(&index, &duplicate));
        for k in [1500, 3000, index.len()] {
            assert_eq!(index.nearest(&query, k, 10, &|_| true).len(), k);
        }
        assert_eq!(
            index.nearest(&query, 5, 10, &|node| node == duplicates[700])[0].0,
            duplicates[700]
        );
        let found = index.within(&query, index.distance(&query, duplicates[0]), 0.01);
        assert!(found.len() >= duplicates.len(), "{metric:?} {}", found.len());
        let recall = recall(&index, || clustered(&mut rng, 1));
        assert!(recall > 0.95, "{metric:?} {recall}");
    }
}

#[test]
fn a_link_plan_reserves_its_node_until_it_is_dropped() {
    let mut index = hnsw(Metric::L2, 4);
    for number in [1.0, 2.0] {
        index.add(&blob(&index, &[number; 16]));
    }
    let first = index.plan_link().unwrap();
    let second = index.plan_link().unwrap();
    assert!(first.plan.node() != second.plan.node() && index.plan_link().is_none());
    drop(first);
    assert_eq!(index.plan_link().map(|plan| plan.plan.node()), Some(0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_interleaving_keeps_every_node(seed: u64, kind in 0..18usize, is_flat in 0..8) {
        let space = Space { element: ELEMENTS[kind % 6], metric: METRICS[kind / 6], dim: 3 };
        let options = (is_flat > 0).then_some(GraphOptions { m: 2, ef_construction: 4 });
        let mut index = VectorIndex::new(space, options);
        let mut rng = Rng::new(seed);
        let mut model = BTreeMap::new();
        let mut plans = Vec::new();
        let numbers = [0.0, 0.0, 1.0, 1.0, 2.0, -3.0, 7.0, 50.0, 1e30, f64::NAN];
        for _ in 0..400 {
            let blob = space.blob((0..3).map(|_| numbers[rng.below(10) as usize]));
            match rng.below(12) {
                11 => index.compact(|old, new| {
                    let blob = model.remove(&old).expect("only live nodes move");
                    assert!(model.insert(new, blob).is_none());
                }),
                0..3 => prop_assert!(model.insert(index.add(&blob), blob).is_none()),
                3..5 => {
                    let node = rng.below(index.slots.len() as u64 + 1) as NodeId;
                    index.remove(node);
                    model.remove(&node);
                }
                5..8 => plans.extend(index.plan_link()),
                _ if plans.is_empty() => {}
                _ => index.link(plans.swap_remove(rng.below(plans.len() as u64) as usize)),
            }
            prop_assert_eq!(index.len(), model.len());
        }
        index.graph.check();
        let query = index.query(&space.blob([1.0, 2.0, 3.0].into_iter()));
        for (node, blob) in &model {
            prop_assert_eq!(index.store.blob(*node), index.store.prepare(blob));
            let found = index.nearest(&query, 2, 2, &|other| other == *node);
            prop_assert_eq!(Vec::from_iter(found.iter().map(|hit| hit.0)), [*node]);
        }
        let all = index.nearest(&query, usize::MAX, 1, &|_| true);
        prop_assert!(all.iter().map(|hit| crate::store::ordered(hit.1)).is_sorted());
        prop_assert_eq!(all.len(), model.len());
    }
}
