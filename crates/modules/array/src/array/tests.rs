//! Tests of the array, its directory and its pages against a `BTreeMap`.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

type Model = BTreeMap<u64, Vec<u8>>;

#[derive(Debug, Clone)]
enum Step {
    /// Stores a text at `count` indexes that are `stride` apart.
    Fill {
        from: u64,
        stride: i64,
        count: i64,
        text: Vec<u8>,
    },
    Remove(Range<u64>),
    Share,
}

fn index() -> impl Strategy<Value = u64> {
    prop_oneof![6 => 0..1500u64, 1 => ALL, 1 => u64::MAX - 300..u64::MAX]
}

fn text() -> impl Strategy<Value = Vec<u8>> {
    let integer =
        (any::<i64>(), 0..64u32).prop_map(|(n, shift)| (n >> shift).to_string().into_bytes());
    let len = prop_oneof![8 => 0..9usize, 4 => 120..135usize, 1 => 2000..9000usize];
    prop_oneof![integer, (any::<u8>(), len).prop_map(|(byte, len)| vec![byte; len])]
}

fn indexes() -> impl Strategy<Value = Range<u64>> {
    let width = prop_oneof![4 => 0..3u64, 4 => 0..400u64, 1 => any::<u64>()];
    (index(), width).prop_map(|(start, width)| start..start.saturating_add(width))
}

fn step() -> impl Strategy<Value = Step> {
    let stride = prop_oneof![Just(1), -3..4i64, Just(70_000)];
    let fill = (index(), stride, prop_oneof![Just(1), 1..300i64], text());
    prop_oneof![
        5 => fill.prop_map(|(from, stride, count, text)| Step::Fill { from, stride, count, text }),
        4 => indexes().prop_map(Step::Remove),
        1 => Just(Step::Share),
    ]
}

fn assert_equal(array: &Array, model: &Model, indexes: &Range<u64>) {
    array.pages.check();
    assert_eq!(array.count(), model.len() as u64);
    assert_eq!(array.len(), model.last_key_value().map_or(0, |(index, _)| index + 1));
    let expected = model.range(indexes.clone()).map(|(&index, text)| (index, Element::new(text)));
    assert!(array.range(indexes.clone()).eq(expected.clone()));
    assert!(array.range(indexes.clone()).rev().eq(expected.clone().rev()));
    assert_eq!(array.count_within(indexes), expected.count() as u64);
    assert_eq!(array.get(indexes.start), model.get(&indexes.start).map(|text| Element::new(text)));
}

fn parts(value: &dyn ModuleValue) -> Vec<Part<'static>> {
    let mut parts = Vec::new();
    value.save(&mut |part| parts.push(part.into_owned()));
    parts
}

fn from_parts(parts: &[Part<'static>]) -> Result<Box<dyn ModuleValue>, Corrupt> {
    let mut parts = parts.iter().cloned();
    load(&mut || parts.next().ok_or(Corrupt))
}

fn filled(indexes: impl Iterator<Item = u64>, text: &[u8]) -> Array {
    let mut array = Array::default();
    for index in indexes {
        array.set(index, Element::new(text));
    }
    array
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn an_array_equals_its_model(steps in prop::collection::vec((step(), indexes()), 1..50)) {
        let mut array = Array::default();
        let mut model = Model::new();
        let mut shared = (array.clone(), model.clone());
        for (step, probe) in steps {
            match step {
                Step::Fill { from, stride, count, text } => {
                    let indexes = (0..count).filter_map(|n| from.checked_add_signed(n * stride));
                    for index in indexes.filter(|index| ALL.contains(index)) {
                        let is_new = array.set(index, Element::new(&text));
                        assert_eq!(is_new, model.insert(index, text.clone()).is_none());
                    }
                }
                Step::Remove(indexes) => {
                    let before = model.len();
                    model.retain(|index, _| !indexes.contains(index));
                    assert_eq!(array.remove(&indexes), (before - model.len()) as u64);
                }
                Step::Share => shared = (array.clone(), model.clone()),
            }
            assert_equal(&array, &model, &probe);
        }
        // Every step of the defragmentation pauses.
        let mut cursor = Cursor::default();
        while array.defrag(&mut cursor, &mut Defrag::new(None, &|| true)).is_err() {}
        assert_equal(&array, &model, &ALL);
        assert_equal(&shared.0, &shared.1, &ALL);
        if !model.is_empty() {
            assert_equal(from_parts(&parts(&array)).unwrap().get().unwrap(), &model, &ALL);
        }
    }

    #[test]
    fn a_resized_ring_keeps_its_newest_elements(
        sizes in prop::collection::vec((1..400u64, 1..500), 1..6),
    ) {
        let mut array = Array::default();
        let mut model = Vec::new();
        let mut serial = 0;
        for (size, pushes) in sizes {
            array.fit_ring(size).unwrap();
            for _ in 0..pushes {
                serial += 1;
                array.cursor %= size;
                array.push(Element::Integer(serial));
                model.push(Element::Integer(serial));
            }
            model.drain(..model.len().saturating_sub(size as usize));
            let ranges = array.ending_at(array.newest(), array.count());
            let elements = ranges.into_iter().flat_map(|indexes| array.range(indexes));
            assert_eq!(Vec::from_iter(elements.map(|(_, element)| element)), model);
        }
    }
}

#[test]
fn damaged_parts_fail_or_give_a_valid_array() {
    let mut array = filled([0, 1, 7, u64::MAX - 1].into_iter(), b"text");
    array.cursor = 2;
    let saved = parts(&array);
    assert_eq!(parts(&*from_parts(&saved).unwrap()), saved);
    let integers = [0, 1, 2, 7, u64::MAX - 1, u64::MAX].map(Part::Integer);
    let others = [Part::Float(1.0), Part::Double(f64::NAN), Part::String(Vec::new().into())];
    for at in 0..saved.len() {
        assert!(from_parts(&saved[..at]).is_err());
        for part in integers.iter().chain(&others) {
            let mut damaged = saved.clone();
            damaged[at] = part.clone();
            let Ok(mut loaded) = from_parts(&damaged) else { continue };
            let loaded: &mut Array = loaded.get_mut().unwrap();
            assert!(loaded.count() > 0 && loaded.range(ALL).count() as u64 == loaded.count());
            loaded.fit_ring(3).unwrap();
            loaded.pages.check();
        }
    }
}

#[test]
fn pages_fill_in_either_direction() {
    for array in [filled(0..2560, b"abc"), filled((0..2560).rev(), b"abc")] {
        assert_eq!(array.pages.page_count(), 10);
        assert!(array.pages.range(&ALL).all(Page::is_dense));
    }
}

#[test]
fn small_pages_join() {
    let mut array = filled(0..2560, b"abc");
    for hundred in 0..26 {
        array.remove(&(hundred * 100 + 1..hundred * 100 + 100));
    }
    assert_eq!((array.count(), array.pages.page_count()), (26, 1));
    let mut array = filled(0..50, &[0; 9000]);
    for index in 0..50 {
        assert!(!array.set(index, Element::Integer(1)));
    }
    assert_eq!(array.pages.page_count(), 1);
}

#[test]
fn a_large_value_stays_in_place_while_its_neighbours_change() {
    let mut array = filled(0..100, b"abc");
    array.set(50, Element::Text(&vec![0; 1 << 20]));
    let address = |array: &Array| array.get(50).unwrap().with_text(<[u8]>::as_ptr);
    let shared = array.clone();
    array.set(49, Element::Text(b"longer"));
    array.remove(&(51..100));
    array.set(51, Element::Text(b"again"));
    assert_eq!(address(&array), address(&shared));
}
