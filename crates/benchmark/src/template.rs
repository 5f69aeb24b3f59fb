//! The bytes that a client sends at a time, with the offsets of their numbers and hash tags.
//!
//! Every placeholder is replaced by text of its own length, so a request is encoded only once.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use ochre_base::rng::Rng;
use ochre_base::slot::{SLOTS, slot_of};

use crate::options::Options;

/// The placeholders for random numbers. `__rand_int__` gets a new number at each occurrence; the
/// others get one number per command.
const NUMBERS: [&[u8; 12]; 10] = [
    b"__rand_int__",
    b"__rand_1st__",
    b"__rand_2nd__",
    b"__rand_3rd__",
    b"__rand_4th__",
    b"__rand_5th__",
    b"__rand_6th__",
    b"__rand_7th__",
    b"__rand_8th__",
    b"__rand_9th__",
];

/// For each slot, three letters or digits that hash to it.
static TAGS: LazyLock<Vec<[u8; 3]>> = LazyLock::new(|| {
    let letters = || (b'0'..=b'9').chain(b'a'..=b'z').chain(b'A'..=b'Z');
    let mut tags = vec![[0; 3]; SLOTS];
    for tag in
        letters().flat_map(|a| letters().flat_map(move |b| letters().map(move |c| [a, b, c])))
    {
        tags[usize::from(slot_of(&tag))] = tag;
    }
    tags
});

/// The next value of each placeholder with `--sequential`, shared by all clients.
pub(crate) type Counters = [AtomicU64; NUMBERS.len()];

#[derive(Clone)]
pub(crate) struct Template {
    bytes: Vec<u8>,
    /// Each number's placeholder, and the offsets that get the same value.
    numbers: Vec<(usize, Vec<usize>)>,
    tags: Vec<usize>,
}

fn find<'a>(bytes: &'a [u8], part: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
    bytes
        .windows(part.len())
        .enumerate()
        .filter(move |(_, window)| *window == part)
        .map(|(at, _)| at)
}

impl Template {
    /// One sequence of requests.
    pub(crate) fn new(options: &Options, requests: &[Vec<u8>]) -> Template {
        let mut template = Template { bytes: Vec::new(), numbers: Vec::new(), tags: Vec::new() };
        for request in requests {
            let start = template.bytes.len();
            // Without -r, the placeholders are sent as they are.
            let placeholders = if options.keyspace > 0 { &NUMBERS[..] } else { &[] };
            for (index, name) in placeholders.iter().enumerate() {
                let offsets = Vec::from_iter(find(request, *name).map(|at| start + at));
                let groups = offsets.chunks(if index == 0 { 1 } else { usize::MAX });
                template.numbers.extend(groups.map(|offsets| (index, offsets.to_vec())));
            }
            template.tags.extend(find(request, b"{tag}").map(|at| start + at + 1));
            template.bytes.extend(request);
        }
        template
    }

    /// Appends the sequence with new numbers, and with a tag of one of `slots` if there are any.
    pub(crate) fn append(
        &self,
        options: &Options,
        counters: &Counters,
        slots: &[u16],
        rng: &mut Rng,
        out: &mut Vec<u8>,
    ) {
        let start = out.len();
        out.extend_from_slice(&self.bytes);
        let bytes = &mut out[start..];

        for (index, offsets) in &self.numbers {
            let mut number = if options.is_sequential {
                counters[*index].fetch_add(1, Ordering::Relaxed) % options.keyspace
            } else {
                rng.below(options.keyspace)
            };

            let mut digits = [b'0'; 12];
            for digit in digits.iter_mut().rev() {
                *digit = b'0' + (number % 10) as u8;
                number /= 10;
            }
            for at in offsets {
                bytes[*at..*at + 12].copy_from_slice(&digits);
            }
        }

        if !slots.is_empty() {
            // Without -r, each node has one key, as a single server has.
            let slot = slots
                [if options.keyspace > 0 { rng.below(slots.len() as u64) as usize } else { 0 }];
            for at in &self.tags {
                bytes[*at..*at + 3].copy_from_slice(&TAGS[usize::from(slot) % SLOTS]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_tag() {
        assert!(
            TAGS.iter()
                .enumerate()
                .all(|(slot, tag)| usize::from(slot_of(tag)) == slot && tag[0] != 0)
        );
    }
}
