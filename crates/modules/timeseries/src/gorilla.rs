//! Compressed chunks as RedisTimeSeries saves them: a variant of the Gorilla encoding.
//!
//! ```text
//! chunk   bytes  samples  bits  first value  first time  last time  last step  last value
//!         leading zeros  trailing zeros  data:string        (values as the bits of a double)
//! data    a time and a value for each sample after the first; the lowest bit of a byte comes first
//! time    the change of the step between times, in two's complement:
//!         0 | 10 + 5 bits | 110 + 8 | 1110 + 11 | 11110 + 15 | 111110 + 32 | 111111 + 64
//! value   the XOR with the last value:
//!         0 if none | 10 + the bits in the last window | 11 + leading:5 + length-1:6 + bits
//! ```
//!
//! Failure: data that ends early, or a window beyond 64 bits, is corrupt.
//!
//! Source: Pelkonen et al., "Gorilla" (VLDB 2015), and payloads of RedisTimeSeries 1.12.2.

use ochre_types::module::{Corrupt, NextPart, Part};

use crate::sample::{Sample, Time};

/// The bit width of a timestamp's delta of deltas, indexed by the number of one bits before it.
const WIDTHS: [u32; 7] = [0, 5, 8, 11, 15, 32, 64];

/// The previous sample and window, against which the next sample is encoded.
struct State {
    time: Time,
    step: Time,
    value: u64,
    /// The zeros on both sides of the last window. Their sum is at most 64.
    leading: u32,
    trailing: u32,
}

impl State {
    fn new(time: Time, value: u64) -> Self {
        Self { time, step: 0, value, leading: 32, trailing: 32 }
    }

    fn window(&self) -> u32 {
        64 - self.leading - self.trailing
    }
}

/// Passes the parts of a chunk to `put`.
pub(crate) fn save(samples: &[Sample], put: &mut dyn FnMut(Part<'_>)) {
    let first = samples.first().copied().unwrap_or_default();
    let mut state = State::new(first.time, first.value.to_bits());
    let mut bits = Writer::default();
    for sample in samples.iter().skip(1) {
        write_time(&mut bits, &mut state, sample.time);
        write_value(&mut bits, &mut state, sample.value.to_bits());
    }

    // RedisTimeSeries appends to a loaded chunk, and its own have at least 48 bytes.
    bits.words.resize(6.max(bits.words.len() + 1), 0);
    let data: Vec<u8> = bits.words.iter().flat_map(|word| word.to_le_bytes()).collect();

    let header = [
        data.len() as u64,
        samples.len() as u64,
        bits.count,
        first.value.to_bits(),
        first.time as u64,
        state.time as u64,
        state.step as u64,
        state.value,
        state.leading.into(),
        state.trailing.into(),
    ];
    for number in header {
        put(Part::Integer(number));
    }
    put(Part::String(data.into()));
}

fn write_time(bits: &mut Writer, state: &mut State, time: Time) {
    let step = time - state.time;
    let change = step - state.step;
    state.time = time;
    state.step = step;
    let fits = |width: &u32| sign_extended(change as u64, *width) == change;
    let ones = WIDTHS.iter().position(fits).unwrap_or(6) as u32;
    // A zero ends the ones, unless there are six.
    bits.put((1 << ones) - 1, 6.min(ones + 1));
    bits.put(change as u64, WIDTHS[ones as usize]);
}

fn write_value(bits: &mut Writer, state: &mut State, value: u64) {
    let difference = value ^ state.value;
    state.value = value;
    bits.put((difference != 0).into(), 1);
    if difference == 0 {
        return;
    }
    // The count of leading zeros has five bits.
    let leading = 31.min(difference.leading_zeros());
    let trailing = difference.trailing_zeros();
    let fits = leading >= state.leading && trailing >= state.trailing;
    // A new window costs 11 bits.
    let keeps_window = fits && state.window() <= 64 - leading - trailing + 11;
    bits.put((!keeps_window).into(), 1);
    if !keeps_window {
        state.leading = leading;
        state.trailing = trailing;
        bits.put(leading.into(), 5);
        bits.put((state.window() - 1).into(), 6);
    }
    bits.put(difference >> state.trailing, state.window());
}

/// Reads a chunk and passes its samples to `visit`, which must check their times.
pub(crate) fn load(
    next: NextPart<'_>,
    mut visit: impl FnMut(Sample) -> Result<(), Corrupt>,
) -> Result<(), Corrupt> {
    let mut header = [0; 10];
    for number in &mut header {
        *number = next()?.integer()?;
    }
    let [_, count, _, value, time, ..] = header;
    let data = next()?.string()?;
    let mut bits = Reader { data: &data, at: 0 };
    let mut state = State::new(time as Time, value);
    for index in 0..count {
        if index > 0 {
            read_time(&mut bits, &mut state)?;
            read_value(&mut bits, &mut state)?;
        }
        visit(Sample { time: state.time, value: f64::from_bits(state.value) })?;
    }
    Ok(())
}

fn read_time(bits: &mut Reader<'_>, state: &mut State) -> Result<(), Corrupt> {
    let mut ones = 0;
    while ones < 6 && bits.take(1)? == 1 {
        ones += 1;
    }
    state.step = state.step.wrapping_add(sign_extended(bits.take(WIDTHS[ones])?, WIDTHS[ones]));
    state.time = state.time.wrapping_add(state.step);
    Ok(())
}

fn read_value(bits: &mut Reader<'_>, state: &mut State) -> Result<(), Corrupt> {
    if bits.take(1)? == 0 {
        return Ok(());
    }
    if bits.take(1)? == 1 {
        state.leading = bits.take(5)? as u32;
        let window = bits.take(6)? as u32 + 1;
        state.trailing = (64 - state.leading).checked_sub(window).ok_or(Corrupt)?;
    }
    state.value ^= bits.take(state.window())? << state.trailing;
    Ok(())
}

fn lowest(bits: u64, width: u32) -> u64 {
    bits & u64::MAX.unbounded_shr(64 - width)
}

fn sign_extended(bits: u64, width: u32) -> i64 {
    (bits as i64).unbounded_shl(64 - width).unbounded_shr(64 - width)
}

#[derive(Default)]
struct Writer {
    words: Vec<u64>,
    /// The number of bits written.
    count: u64,
}

impl Writer {
    /// Appends the lowest `width` bits, at most 64.
    fn put(&mut self, bits: u64, width: u32) {
        let bits = lowest(bits, width);
        let used = (self.count % 64) as u32;
        if used > 0
            && let Some(word) = self.words.last_mut()
        {
            *word |= bits << used;
        }
        self.count += u64::from(width);
        if self.count > 64 * self.words.len() as u64 {
            self.words.push(bits >> ((64 - used) % 64));
        }
    }
}

struct Reader<'a> {
    data: &'a [u8],
    /// The number of bits read.
    at: usize,
}

impl Reader<'_> {
    /// Takes `width` bits, at most 64.
    fn take(&mut self, width: u32) -> Result<u64, Corrupt> {
        let end = self.at + width as usize;
        let bytes = self.data.get(self.at / 8..end.div_ceil(8)).ok_or(Corrupt)?;
        let bits = bytes.iter().rfold(0, |bits, byte| bits << 8 | u128::from(*byte));
        let skipped = self.at % 8;
        self.at = end;
        Ok(lowest((bits >> skipped) as u64, width))
    }
}
