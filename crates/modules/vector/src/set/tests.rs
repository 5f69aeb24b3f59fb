//! The vector set against a map, and its saved form against damage.

use std::collections::BTreeMap;

use ochre_base::rng::Rng;
use ochre_types::module::Corrupt;
use proptest::prelude::*;

use super::*;
use crate::graph::tests::clustered;

const FORMS: [Quantization; 3] = [Quantization::None, Quantization::Q8, Quantization::Binary];
const TEN: Similar<'_> =
    Similar { count: 10, radius: 2.0, ef: 10, effort: usize::MAX, accepts: &|_| true };

fn empty(quantization: Quantization, dim: usize, m: usize) -> VectorSet {
    VectorSet::new(Shape { dim, quantization, m, projection: None })
}

fn collect(save: impl FnOnce(&mut dyn FnMut(Part<'_>))) -> Vec<Part<'static>> {
    let mut parts = Vec::new();
    save(&mut |part| parts.push(part.into_owned()));
    parts
}

fn load(parts: &[Part<'static>]) -> Result<VectorSet, Corrupt> {
    let mut parts = parts.iter().cloned();
    VectorSet::load(&mut || parts.next().ok_or(Corrupt))
}

/// A vector from a small range, so that twins and zero vectors occur.
fn coarse(rng: &mut Rng) -> Vec<f32> {
    (0..3).map(|_| rng.below(4) as f32 - 1.0).collect()
}

/// Applies a random write to a set and to its model: names with vectors and attributes.
fn write(set: &mut VectorSet, model: &mut BTreeMap<Vec<u8>, (Vec<f32>, Vec<u8>)>, seed: u64) {
    let mut rng = Rng::new(seed);
    let name = rng.below(80).to_string().into_bytes();
    assert_eq!(set.find(&name).is_some(), model.contains_key(&name));
    match (rng.below(3), set.find(&name)) {
        (0, Some(node)) if set.len() > 1 => {
            set.remove(node);
            model.remove(&name);
        }
        (1, Some(node)) => {
            let text = vec![b'x'; rng.below(3) as usize * 20];
            set.set_attributes(node, &text);
            model.entry(name).or_default().1 = text;
        }
        _ => {
            let vector = coarse(&mut rng);
            set.put(&name, &vector, 8);
            model.entry(name).or_default().0 = vector;
        }
    }
}

fn named(set: &VectorSet, found: &[(NodeId, f32)]) -> Vec<(Vec<u8>, f32)> {
    found.iter().map(|(node, distance)| (set.name(*node).to_vec(), *distance)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_set_equals_a_map_and_its_loaded_copy(seed in 0..u64::MAX / 2, form in 0..3usize) {
        let mut set = empty(FORMS[form], 3, 4);
        let mut model = BTreeMap::new();
        for turn in 0..200 { write(&mut set, &mut model, seed + turn); }
        let shared = set.share();
        let saved = collect(|put| set.save(put));
        let mut replica = load(&saved).unwrap();
        let mut replica_model = model.clone();
        prop_assert_eq!(&collect(|put| replica.save(put)), &saved);
        let query = coarse(&mut Rng::new(seed));
        let answer = |set: &VectorSet| named(set, &set.similar(&query, TEN));
        prop_assert_eq!(answer(&replica), answer(&set));

        for turn in 200..400 {
            write(&mut set, &mut model, seed + turn);
            write(&mut replica, &mut replica_model, seed + turn);
        }
        prop_assert_eq!(collect(|put| replica.digest(put)), collect(|put| set.digest(put)));
        prop_assert_eq!(collect(|put| shared.save(put)), saved);
        set.graph.check();
        prop_assert!(set.sorted(Bound::Unbounded).map(|node| set.name(node)).eq(model.keys()));
        for (name, (vector, attributes)) in &model {
            let node = set.find(name).unwrap();
            prop_assert_eq!(set.stored(node).0, FORMS[form].encode(vector).0);
            prop_assert_eq!(set.attributes(node).unwrap_or_default(), attributes);
        }

        for _ in 0..model.len() { set.remove(0); }
        let Counts { text_bytes, attributes, voids, .. } = set.counts;
        prop_assert_eq!([text_bytes, attributes, voids, set.graph.heap_bytes()], [0; 4]);
    }
}

#[test]
fn damaged_parts_are_refused_or_give_a_usable_set() {
    for form in FORMS {
        let mut set = empty(form, 3, 4);
        let mut model = BTreeMap::new();
        set.shape.projection = Some(Projection::new(4, 3));
        for seed in 0..7 {
            write(&mut set, &mut model, seed);
        }
        set.set_attributes(0, b"{}");
        let saved = collect(|put| set.save(put));
        assert!((0..saved.len()).all(|count| load(&saved[..count]).is_err()));

        for (at, part) in saved.iter().enumerate() {
            let others = match part {
                Part::Integer(n) => {
                    Vec::from([0, 2, n ^ 1, n + 1, 1 << 31, UID_MAX, u64::MAX].map(Part::Integer))
                }
                Part::String(bytes) => [vec![], vec![0; bytes.len()], vec![0xFF; bytes.len()]]
                    .map(|bytes| Part::String(bytes.into()))
                    .into(),
                _ => unreachable!(),
            };
            for other in others {
                let mut parts = saved.clone();
                parts[at] = other;
                let Ok(mut set) = load(&parts) else { continue };
                let vector = vec![1.0; set.shape.dim];
                set.put(b"new", &vector, 8);
                while set.len() > 0 {
                    set.similar(&vector, Similar { count: 1, ef: 1, ..TEN });
                    assert!(load(&collect(|put| set.save(put))).is_ok());
                    set.remove(0);
                }
            }
        }
    }
}

#[test]
fn recall_holds_after_many_updates_and_removals() {
    let mut set = empty(Quantization::Q8, 16, 8);
    let mut rng = Rng::new(3);
    let mut vector = || Vec::from_iter(clustered(&mut rng, 1).iter().map(|x| *x as f32));
    for turn in 0..3000 {
        set.put((turn * 7 % 1000).to_string().as_bytes(), &vector(), 48);
    }
    for len in [1000, 200] {
        for _ in len..set.len() {
            set.remove(0);
        }
        set.graph.check();
        let mut hits = 0;
        for query in std::iter::repeat_with(&mut vector).take(50) {
            let exact = set.similar(&query, Similar { ef: usize::MAX, ..TEN });
            let found = set.similar(&query, Similar { ef: 40, ..TEN });
            hits += found.iter().filter(|hit| exact.contains(hit)).count();
        }
        assert!(hits > 470, "{hits} of 500 among {len}");
    }
}
