//! Property tests against simple models, and tests with damaged payloads.

use std::collections::BTreeMap;

use ochre_base::rng::Rng;
use ochre_base::token::{Budget, Stop};
use ochre_types::module::{Corrupt, ModuleValue, Part};
use proptest::prelude::*;

use crate::aggregate::{Accumulator, Aggregator};
use crate::block::{Block, Encoding};
use crate::labels::{Filter, Labels};
use crate::payload;
use crate::query::{Aggregation, Input, Order, Query};
use crate::rule::{Change, Rule};
use crate::sample::{Grid, Sample, Time};
use crate::samples::Samples;
use crate::series::{Series, Settings};

fn series(retention: Time, encoding: Encoding) -> Series {
    let settings = Settings { retention, chunk_bytes: 48, ..Settings::default() };
    Series::new(b"s", settings, encoding, Labels::new(&["a", "1", "b", "2"]).unwrap())
}

fn add_rule(series: &mut Series, aggregator: Aggregator, grid: Grid) {
    let destination = aggregator.name().as_bytes().into();
    let state = Accumulator::new(aggregator);
    series.links.edit(|_, rules| rules.push(Rule { destination, grid, open: None, state }));
}

fn query(from: Time, to: Time, order: Order, buckets: Option<(Aggregator, Grid)>) -> Query {
    let aggregation = buckets.map(|(aggregator, grid)| Aggregation {
        aggregator,
        grid,
        offset: 0,
        reports_empty: false,
    });
    Query {
        from,
        to,
        order,
        count: usize::MAX,
        times: None,
        values: None,
        aggregation,
        more: Vec::new(),
    }
}

/// Samples in a form in which NaN equals itself.
fn bits(samples: &[Sample]) -> Vec<(Time, u64)> {
    samples.iter().map(|it| (it.time, it.value.to_bits())).collect()
}

fn run(query: &Query, input: Input<'_>) -> Vec<(Time, u64)> {
    bits(&query.run(input).unwrap())
}

fn content(series: &Series) -> Vec<(Time, u64)> {
    run(&query(0, Time::MAX, Order::Forward, None), series.input(None))
}

fn parts(series: &Series) -> Vec<Part<'static>> {
    let mut parts = Vec::new();
    series.save(&mut |part| parts.push(part.into_owned()));
    parts
}

fn load(parts: &[Part<'static>]) -> Result<Series, Corrupt> {
    let mut parts = parts.iter().cloned();
    payload::load(&mut || parts.next().ok_or(Corrupt))
}

/// Mostly new samples. `Put` has a distance from the newest time, which is negative for late ones.
fn changes() -> impl Strategy<Value = Vec<Change>> {
    let value = prop_oneof![4 => (-9..9).prop_map(f64::from), 1 => -9.0..9.0];
    let put = (prop_oneof![3 => 1..5i64, 1 => -60..1i64], value);
    let change = prop_oneof![
        15 => put.prop_map(|(time, value)| Change::Put(Sample { time, value })),
        1 => (0..150i64, 0..40i64).prop_map(|(from, more)| Change::Remove(from, from + more)),
    ];
    prop::collection::vec(change, 0..150)
}

fn resolved(change: Change, series: &Series) -> Change {
    let Change::Put(sample) = change else { return change };
    let newest = series.samples().last().unwrap_or_default().time;
    Change::Put(Sample { time: series.floor().max(newest + sample.time), ..sample })
}

fn encodings() -> impl Strategy<Value = Encoding> {
    prop_oneof![Just(Encoding::Compressed), Just(Encoding::Uncompressed)]
}

fn grids() -> impl Strategy<Value = Grid> {
    (1..90i64, 0..99i64).prop_map(|(width, align)| Grid { width, align })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn a_series_acts_as_a_sorted_map(
        changes in changes(),
        retention in prop_oneof![Just(0), 1..120i64],
        encoding in encodings(),
    ) {
        let mut series = series(retention, encoding);
        let mut model = BTreeMap::new();
        for change in changes {
            let change = resolved(change, &series);
            let before = model.len();
            let count = series.apply(change);
            match change {
                Change::Put(sample) => _ = model.insert(sample.time, sample.value.to_bits()),
                Change::Remove(from, to) => {
                    model.retain(|time, _| !(from..=to).contains(time));
                    prop_assert_eq!(count, before - model.len());
                }
            }
            let newest = model.keys().next_back().copied().unwrap_or(0);
            model.retain(|time, _| retention == 0 || *time >= newest - retention);
            prop_assert_eq!(series.samples().count_from(series.floor()), model.len());
            let plain = series.samples().blocks().filter(|block| !block.is_sealed()).count();
            prop_assert!(plain <= 1 || encoding == Encoding::Uncompressed);
        }
        prop_assert_eq!(content(&series), Vec::from_iter(model.clone()));
        let samples = series.samples();
        let floor = series.floor();
        for time in floor..floor + 150 {
            let after = samples.first_from(time).map(|it| it.time);
            prop_assert_eq!(after, model.range(time..).next().map(|it| *it.0));
            let before = samples.last_within(floor, time).map(|it| it.time);
            prop_assert_eq!(before, model.range(..=time).next_back().map(|it| *it.0));
        }
        // The loaded series has other blocks.
        prop_assert_eq!(parts(&load(&parts(&series)).unwrap()), parts(&series));
    }

    /// Summaries and excerpts give what the samples give one by one.
    #[test]
    fn buckets_do_not_depend_on_blocks(
        changes in changes(),
        grid in grids(),
        (from, to) in (0..60i64, 0..300i64),
        order in prop_oneof![Just(Order::Forward), Just(Order::Reverse)],
    ) {
        let mut series = series(0, Encoding::Uncompressed);
        changes.into_iter().for_each(|change| _ = series.apply(resolved(change, &series)));
        let excerpt = series.samples().excerpt(from, to);
        for aggregator in Aggregator::ALL {
            let mut query = query(from, to, order, Some((aggregator, grid)));
            query.aggregation.as_mut().unwrap().reports_empty = true;
            let whole = run(&query, series.input(None));
            let part = Input { samples: &excerpt, ..series.input(None) };
            prop_assert_eq!(&whole, &run(&query, part));
            query.values = Some((f64::MIN, f64::MAX));
            prop_assert_eq!(&whole, &run(&query, series.input(None)));
        }
    }

    /// A destination and the open bucket equal a query on the source. That does not hold for `twa`,
    /// whose buckets also depend on their neighbors.
    #[test]
    fn compaction_rules_reflect_changes_to_their_source(changes in changes(), grid in grids(), which in 0..12usize) {
        let aggregator = Aggregator::ALL[which];
        let [mut source, mut destination] = [0, 0].map(|it| series(it, Encoding::Uncompressed));
        add_rule(&mut source, aggregator, grid);
        let buckets = query(0, Time::MAX, Order::Forward, Some((aggregator, grid)));
        for change in changes {
            let demanded = match resolved(change, &source) {
                Change::Put(sample) => source.add(sample),
                Change::Remove(from, to) => source.delete(from, to).1,
            };
            demanded.into_iter().for_each(|(_, change)| _ = destination.apply(change));
            source = load(&parts(&source)).unwrap();
            let latest = bits(source.links.rules()[0].latest().as_slice());
            let compacted = [content(&destination), latest].concat();
            prop_assert_eq!(compacted, run(&buckets, source.input(None)));
        }
    }

    /// One series gets NaN for all values below `limit`. The other one has no samples at those times.
    #[test]
    fn aggregators_act_as_if_nan_samples_were_absent(
        changes in changes(),
        limit in -6.0..9.0,
        grid in grids(),
        from in 0..60i64,
        to in 0..300i64,
    ) {
        let aggregators = Vec::from_iter(Aggregator::ALL.into_iter().filter(|it| !it.counts_nan()));
        let mut with = series(0, Encoding::Uncompressed);
        for aggregator in &aggregators { add_rule(&mut with, *aggregator, grid); }
        let mut without = with.clone();
        for change in changes {
            let (demanded, expected) = match resolved(change, &with) {
                Change::Put(Sample { time, value }) if value < limit => {
                    let old = without.samples().last_within(time, time);
                    let expected = old.map(|_| without.delete(time, time).1).unwrap_or_default();
                    (with.add(Sample { time, value: f64::NAN }), expected)
                }
                Change::Put(sample) => (with.add(sample), without.add(sample)),
                Change::Remove(from, to) => (with.delete(from, to).1, without.delete(from, to).1),
            };
            prop_assert_eq!(format!("{demanded:?}"), format!("{expected:?}"));
        }
        let loaded = load(&parts(&with)).unwrap();
        for (rule, expected) in loaded.links.rules().iter().zip(without.links.rules()) {
            prop_assert_eq!(bits(rule.latest().as_slice()), bits(expected.latest().as_slice()));
        }
        let excerpt = with.samples().excerpt(from, to);
        for aggregator in aggregators {
            for order in [Order::Forward, Order::Reverse] {
                let mut query = query(from, to, order, Some((aggregator, grid)));
                query.aggregation.as_mut().unwrap().reports_empty = true;
                let expected = run(&query, without.input(None));
                prop_assert_eq!(&run(&query, with.input(None)), &expected);
                let part = Input { samples: &excerpt, ..with.input(None) };
                prop_assert_eq!(&run(&query, part), &expected);
            }
        }
    }

    #[test]
    fn any_samples_survive_both_compressions(
        raw in prop::collection::btree_map(
            (0..=Time::MAX, 0..63).prop_map(|(time, shift)| time >> shift),
            (any::<u64>(), 0..64, 0..64).prop_map(|(bits, left, right)| bits >> left << right),
            1..600,
        ),
    ) {
        let samples = raw.iter().map(|(&time, &it)| Sample { time, value: f64::from_bits(it) });
        let samples = Vec::from_iter(samples);
        let block = Block::new(&samples, Encoding::Compressed);
        prop_assert_eq!(bits(&block.samples()), bits(&samples));
        let mut saved = Vec::new();
        let mut loaded = Vec::new();
        crate::gorilla::save(&samples, &mut |part| saved.push(part.into_owned()));
        let mut saved = saved.into_iter();
        let keep = |sample| {
            loaded.push(sample);
            Ok(())
        };
        crate::gorilla::load(&mut || saved.next().ok_or(Corrupt), keep).unwrap();
        prop_assert_eq!(bits(&loaded), bits(&samples));
    }
}

#[test]
fn damaged_payloads_are_refused_or_usable() {
    let mut rng = Rng::new(1);
    for encoding in [Encoding::Compressed, Encoding::Uncompressed] {
        let mut series = series(1000, encoding);
        for aggregator in Aggregator::ALL {
            add_rule(&mut series, aggregator, Grid { width: 10, align: 3 });
        }
        for n in 0..20 {
            series.add(Sample { time: n * n, value: rng.unit_f64() });
        }
        let saved = parts(&series);
        assert!((0..saved.len()).all(|count| load(&saved[..count]).is_err()));
        for _ in 0..1500 {
            let mut damaged = saved.clone();
            for _ in 0..2 {
                let numbers = [0, 1, 13, Time::MAX as u64, u64::MAX, rng.next_u64() >> 1];
                match &mut damaged[rng.below(saved.len() as u64) as usize] {
                    Part::Integer(n) => *n = numbers[rng.below(6) as usize],
                    Part::Double(x) => *x = [f64::NAN, f64::INFINITY, -1.0][rng.below(3) as usize],
                    Part::String(bytes) => {
                        let at = rng.below(bytes.len() as u64) as usize;
                        bytes.to_mut()[at] = rng.next_u64() as u8;
                    }
                    Part::Float(_) => unreachable!(),
                }
            }
            let Ok(mut loaded) = load(&damaged) else { continue };
            for time in [400, 50, Time::MAX] {
                loaded.add(Sample { time, value: 1.0 });
            }
            loaded.delete(100, Time::MAX);
            assert_eq!(content(&load(&parts(&loaded)).unwrap()), content(&loaded));
        }
    }
}

#[test]
fn empty_buckets_are_limited_at_extreme_timestamps() {
    let mut samples = Samples::default();
    for time in [0, Time::MAX] {
        samples.put(Sample { time, value: 1.0 });
    }
    let input = Input { samples: &samples, floor: 0, latest: None };
    let _budget = Budget::begin(10_000);
    for order in [Order::Forward, Order::Reverse] {
        for (width, expected) in [(1, Err(Stop::Budget)), (Time::MAX / 3, Ok(4))] {
            let grid = Grid { width, align: Time::MAX - 1 };
            let mut query = query(0, Time::MAX, order, Some((Aggregator::Twa, grid)));
            query.aggregation.as_mut().unwrap().reports_empty = true;
            assert_eq!(query.run(input).map(|it| it.len()), expected);
        }
    }
}

#[test]
fn filters_select_series_by_their_labels() {
    let labels = Labels::new(&["a", "1", "b", "2", "a", "3"]).unwrap();
    let accepts = |text: &str| Filter::parse(&[text.as_bytes()]).map(|it| it.accepts(&labels));
    for text in ["a=1", "a=3", "a=(9,1)", "a!=2", "c=", "b!=", "a!=()", "c!=(1)"] {
        assert_eq!(accepts(text), Some(true), "{text}");
    }
    for text in ["a=2", "A=1", "a=()", "a!=(1,2)", "a=", "c!="] {
        assert_eq!(accepts(text), Some(false), "{text}");
    }
    for text in ["", "a", "=", "a=(", "a=(1,)", "a=(1)2"] {
        assert_eq!(accepts(text), None, "{text}");
    }
}

#[test]
fn a_small_series_stays_small() {
    let mut series = series(2, Encoding::Compressed);
    (0..1000).for_each(|time| _ = series.add(Sample { time, value: 1.0 }));
    assert!(series.heap_bytes() <= 400, "{}", series.heap_bytes());
}
