//! Dense registers: six bits each, low bits first.
//!
//! ```text
//! byte      0         1         2
//! bits      11000000  22221111  33333322      registers 0, 1, 2, 3; then the same again
//! ```
//!
//! A single register is read by shifting two bytes. Bulk reads unpack 64 registers at a time: three
//! shift-and-mask steps spread each six bytes over an eight-byte word. The loops have fixed lengths
//! so that the compiler vectorizes them.

/// Largest value of a register.
const MAX: u16 = 63;
/// Registers that are unpacked at a time.
const BLOCK: usize = 64;

/// Raises register `index` to at least `value`. Returns whether it changed.
#[inline]
pub(super) fn raise(registers: &mut [u8], index: usize, value: u8) -> bool {
    let at = index * 6 / 8;
    let shift = index * 6 % 8;
    // Only the last register has no following byte, and it does not need one.
    let high = registers.get(at + 1).copied().unwrap_or(0);
    let pair = u16::from_le_bytes([registers[at], high]);
    let old = pair >> shift & MAX;
    if old >= u16::from(value) {
        return false;
    }
    let [low, high] = (pair & !(MAX << shift) | u16::from(value) << shift).to_le_bytes();
    registers[at] = low;
    if let Some(byte) = registers.get_mut(at + 1) {
        *byte = high;
    }
    true
}

/// Calls `visit` with the unpacked registers of each block.
#[inline(always)]
pub(super) fn each_block(registers: &[u8], mut visit: impl FnMut(&[u8; BLOCK])) {
    let (blocks, _) = registers.as_chunks::<{ BLOCK * 6 / 8 }>();
    for packed in blocks {
        let mut block = [0; BLOCK];
        let (words, _) = block.as_chunks_mut::<8>();
        let (sixes, _) = packed.as_chunks::<6>();
        for (word, six) in words.iter_mut().zip(sixes) {
            let [a, b, c, d, e, f] = *six;
            *word = spread(u64::from_le_bytes([a, b, c, d, e, f, 0, 0])).to_le_bytes();
        }
        visit(&block);
    }
}

/// Unpacks eight 6-bit values into one byte each.
#[inline(always)]
fn spread(packed: u64) -> u64 {
    let x = packed & 0xFF_FFFF | (packed & 0xFFFF_FF00_0000) << 8;
    let x = x & 0x0000_0FFF_0000_0FFF | (x & 0x00FF_F000_00FF_F000) << 4;
    x & 0x003F_003F_003F_003F | (x & 0x0FC0_0FC0_0FC0_0FC0) << 2
}

/// Raises each register of `target` to at least that of `source`, without unpacking them.
///
/// Three words of 16 bits hold eight registers. Six lie within one word. The other two lie within the
/// words that begin one byte later.
pub(super) fn raise_all(target: &mut [u8], source: &[u8]) {
    let low = &const { masks([0x003F, 0x00FC, 0x03F0]) };
    let high = &const { masks([0x0FC0, 0x3F00, 0xFC00]) };
    add_to_words(target, source, |at, old, new| gain(old, new, low[at]) | gain(old, new, high[at]));
    let between = &const { masks([0x03F0, 0x0FC0, 0]) };
    add_to_words(&mut target[1..], &source[1..], |at, old, new| gain(old, new, between[at]));
}

/// The amount by which the register that `mask` selects is higher in `new`.
#[inline]
fn gain(old: u16, new: u16, mask: u16) -> u16 {
    (new & mask).saturating_sub(old & mask)
}

/// Words for which the masks are written out, so that the compiler vectorizes their loop.
const WORDS: usize = 3 * 128;

const fn masks(pattern: [u16; 3]) -> [u16; WORDS] {
    let mut all = [0; WORDS];
    let mut at = 0;
    while at < WORDS {
        all[at] = pattern[at % 3];
        at += 1;
    }
    all
}

/// Adds `gain` to each word of `target`. It gets the word's index in the masks, and both words.
#[inline]
fn add_to_words(target: &mut [u8], source: &[u8], gain: impl Fn(usize, u16, u16) -> u16) {
    let (target, _) = target.as_chunks_mut::<2>();
    let (source, _) = source.as_chunks::<2>();
    for (target, source) in target.chunks_mut(WORDS).zip(source.chunks(WORDS)) {
        for (at, (target, source)) in (0..WORDS).zip(target.iter_mut().zip(source)) {
            let old = u16::from_le_bytes(*target);
            *target = old.wrapping_add(gain(at, old, u16::from_le_bytes(*source))).to_le_bytes();
        }
    }
}
