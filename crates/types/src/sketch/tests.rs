//! The saved forms of all sketches: round trips, and no panic on damaged parts.

use ochre_base::cases;

use super::codec::Put;
use super::*;
use proptest::prelude::*;

/// The parts that `save` writes.
pub(crate) fn parts(save: impl FnOnce(Put<'_>)) -> Vec<Part<'static>> {
    let mut parts = Vec::new();
    save(&mut |part| parts.push(part.into_owned()));
    parts
}

/// The value that `load` reads from these parts.
pub(crate) fn loaded<T>(
    parts: &[Part<'static>],
    load: fn(NextPart<'_>) -> Result<T, Corrupt>,
) -> Result<T, Corrupt> {
    let mut parts = parts.iter().cloned();
    load(&mut || parts.next().ok_or(Corrupt))
}

fn samples() -> Vec<Sketch> {
    let mut bloom = Bloom::new(bloom::Options { capacity: 5, ..Default::default() }).unwrap();
    let tight = bloom::Options { tightening: 0.3, ..Default::default() };
    let mut cuckoo = Cuckoo::new(cuckoo::Options { capacity: 8, ..Default::default() }).unwrap();
    let mut cms = Cms::new(7, 3).unwrap();
    let mut topk = TopK::new(3, 4, 2, 0.9).unwrap();
    let mut digest = TDigest::new(3).unwrap();
    for n in 0..40u8 {
        bloom.add(&[n]).unwrap();
        cuckoo.add(&[n]).unwrap();
        cms.add(&[n], u64::from(n)).unwrap();
        topk.add(&[n], u32::from(n));
        digest.add(f64::from(n));
    }
    vec![
        Sketch::Bloom(bloom),
        Sketch::Bloom(Bloom::new(tight).unwrap()),
        Sketch::Cuckoo(cuckoo),
        Sketch::Cms(cms),
        Sketch::TopK(topk),
        Sketch::TDigest(digest),
        Sketch::TDigest(TDigest::new(3).unwrap()),
    ]
}

#[test]
fn saved_sketches_load_unchanged() {
    for sketch in samples() {
        let saved = parts(|put| sketch.save(put));
        let load = sketch.module_type().load;
        let again = loaded(&saved, load).unwrap();
        assert_eq!(again.module_type(), sketch.module_type());
        assert_eq!(parts(|put| again.save(put)), saved);
        assert!((0..saved.len()).all(|count| loaded(&saved[..count], load).is_err()));
        assert!(sketch.heap_bytes() > 0 && sketch.free_effort() > 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases::count(1024) as u32))]

    /// Any sketch that loads is safe to use.
    #[test]
    fn a_damaged_sketch_is_refused_or_safe_to_use(
        sketch in prop::sample::select(samples()),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<usize>(), any::<u8>()), 1..4),
    ) {
        let mut saved = parts(|put| sketch.save(put));
        for (part, at, byte) in damage {
            let mask = u64::from(byte) << (at % 8 * 8);
            match part.get_mut(&mut saved) {
                Part::Integer(n) if byte < 64 => *n = u64::from(byte % 2),
                Part::Double(x) if byte < 64 => *x = f64::from(byte % 2),
                Part::Integer(n) => *n ^= mask,
                Part::Double(x) => *x = f64::from_bits(x.to_bits() ^ mask),
                Part::String(bytes) => {
                    let at = at % bytes.len();
                    bytes.to_mut()[at] = byte;
                }
                Part::Float(_) => {}
            }
        }
        let value = loaded(&saved, sketch.module_type().load);
        match value.map(|value| value.get::<Sketch>().unwrap().clone()) {
            Err(Corrupt) => {}
            Ok(Sketch::Bloom(mut bloom)) => {
                assert!((0..50u8).all(|n| bloom.add(&[n, 1]).is_err() || bloom.contains(&[n, 1])));
                bloom.capacity_max();
                bloom.items();
            }
            Ok(Sketch::Cuckoo(mut cuckoo)) => {
                assert!((0..50u8).all(|n| cuckoo.add(&[n, 1]).is_err() || cuckoo.contains(&[n, 1])));
                let removed = (0..50u8).filter(|n| cuckoo.remove(&[*n, 1])).count();
                assert!(removed <= 50);
            }
            Ok(Sketch::Cms(mut cms)) => {
                assert!(cms.add(b"x", 5).is_err() || cms.count(b"x") >= 5);
                assert!(Cms::merged(&[(&cms, 3)]).is_some());
            }
            Ok(Sketch::TopK(mut topk)) => {
                for n in 0..50u8 { topk.add(&[n, 1], 3); }
                topk.list();
            }
            Ok(Sketch::TDigest(mut digest)) => {
                for n in 0..50u8 { digest.add(f64::from(n)); }
                let sorted = digest.sorted();
                sorted.quantile(0.5);
                sorted.cdf(3.0);
                sorted.rank(7.0);
                sorted.trimmed_mean(0.1, 0.9);
            }
        }
    }
}
