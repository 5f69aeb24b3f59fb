//! The encoding of what the nodes of a cluster tell each other about a [part](crate::parts).
//!
//! An unsigned number is LEB128. Other numbers travel as their eight bytes, little-endian. A sequence
//! has its length first. A struct is its fields in order, so a changed struct is a new protocol version.
//!
//! Decoding never panics. It limits nesting, and stops at the command's memory budget.

use std::sync::Arc;

use ochre_base::token;

use crate::outcome::{ReplyError, Result};

/// The error for bytes that are not what the receiver expects.
pub const MALFORMED: ReplyError =
    ReplyError::fixed("ERR A message between cluster nodes is malformed");
const DEPTH_MAX: usize = 256;

/// Bytes that have yet to be decoded.
#[derive(Debug)]
pub struct Input<'a> {
    rest: &'a [u8],
    depth: usize,
}

impl<'a> Input<'a> {
    /// Begins at the start of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, depth: 0 }
    }

    /// Decodes the next value; `None` if the bytes are malformed.
    pub fn take<T: Wire>(&mut self) -> Option<T> {
        T::take(self)
    }

    fn nested<T>(&mut self, take: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        self.depth += 1;
        let value = if self.depth <= DEPTH_MAX { take(self) } else { None };
        self.depth -= 1;
        value
    }
}

/// A value that can travel between nodes.
pub trait Wire: Sized {
    /// Appends the value, in one byte at least.
    fn put(&self, out: &mut Vec<u8>);

    /// Decodes a value; `None` if the bytes are malformed.
    fn take(input: &mut Input<'_>) -> Option<Self>;

    /// Appends a sequence without its length. Bytes have a quicker way.
    fn put_all(items: &[Self], out: &mut Vec<u8>) {
        items.iter().for_each(|item| item.put(out));
    }

    /// Decodes `count` values.
    fn take_all(input: &mut Input<'_>, count: usize) -> Option<Vec<Self>> {
        (0..count).map(|_| token::reserve(0).ok().and_then(|()| input.take())).collect()
    }
}

/// The bytes of a value.
pub fn encode(value: &impl Wire) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    value.put(&mut out);
    out
}

/// The value that is all of `bytes`. Fails with [`MALFORMED`].
pub fn decode<T: Wire>(bytes: &[u8]) -> Result<T> {
    let mut input = Input::new(bytes);
    input.take().filter(|_| input.rest.is_empty()).ok_or(MALFORMED)
}

/// Implements [`Wire`] for a struct. The fields behind a semicolon do not travel, and get their defaults.
#[macro_export]
macro_rules! wire_struct {
    ($name:ty { $($field:ident),+ $(; $($local:ident),+)? }) => {
        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::wire::Wire::put(&self.$field, out);)+
            }

            fn take(input: &mut $crate::wire::Input<'_>) -> Option<Self> {
                Some(Self { $($field: input.take()?,)+ $($($local: Default::default(),)+)? })
            }
        }
    };
}

/// Implements [`Wire`] for an enum. Each variant has a tag, and at most one value.
#[macro_export]
macro_rules! wire_enum {
    ($name:ty { $($tag:literal => $variant:ident $(($value:ident))?),+ }) => {
        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $(($value))? => {
                        out.push($tag);
                        $($crate::wire::Wire::put($value, out);)?
                    })+
                }
            }

            fn take(input: &mut $crate::wire::Input<'_>) -> Option<Self> {
                match input.take::<u8>()? {
                    $($tag => {
                        $(let $value = input.take()?;)?
                        Some(Self::$variant $(($value))?)
                    })+
                    _ => None,
                }
            }
        }
    };
}

impl Wire for u8 {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        input.rest.split_off_first().copied()
    }

    fn put_all(items: &[Self], out: &mut Vec<u8>) {
        out.extend_from_slice(items);
    }

    fn take_all(input: &mut Input<'_>, count: usize) -> Option<Vec<Self>> {
        Some(input.rest.split_off(..count)?.to_vec())
    }
}

impl Wire for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        Some(input.take::<u8>()? != 0)
    }
}

macro_rules! unsigned {
    ($($name:ty),+) => {$(
        impl Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                let mut rest = *self;
                while rest >= 0x80 {
                    out.push(rest as u8 | 0x80);
                    rest >>= 7;
                }
                out.push(rest as u8);
            }

            fn take(input: &mut Input<'_>) -> Option<Self> {
                let last = input.rest.iter().position(|byte| *byte < 0x80)?;
                let mut digits = input.rest.split_off(..=last)?.iter().rev();
                digits.try_fold(0, |sum: Self, byte| Some(sum.checked_mul(0x80)? | Self::from(byte & 0x7F)))
            }
        }
    )+};
}
unsigned!(u16, u64, usize);

macro_rules! eight_bytes {
    ($($name:ty),+) => {$(
        impl Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend(self.to_le_bytes());
            }

            fn take(input: &mut Input<'_>) -> Option<Self> {
                Some(Self::from_le_bytes(input.rest.split_off(..8)?.try_into().ok()?))
            }
        }
    )+};
}
eight_bytes!(i64, f64);

macro_rules! sequence {
    ($($name:ty),+) => {$(
        impl<T: Wire> Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                self.len().put(out);
                T::put_all(self, out);
            }

            fn take(input: &mut Input<'_>) -> Option<Self> {
                let count = input.take()?;
                input.nested(|input| T::take_all(input, count)).map(Self::from)
            }
        }
    )+};
}
sequence!(Vec<T>, Arc<[T]>);

macro_rules! pointer {
    ($($name:ty),+) => {$(
        impl<T: Wire> Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                T::put(self, out);
            }

            fn take(input: &mut Input<'_>) -> Option<Self> {
                input.nested(|input| T::take(input)).map(Self::new)
            }
        }
    )+};
}
pointer!(Box<T>, Arc<T>);

impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        out.extend_from_slice(self.as_bytes());
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        Self::from_utf8(input.take()?).ok()
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        T::put_all(self.as_slice(), out);
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        if input.take()? { input.take().map(Some) } else { Some(None) }
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        Some((input.take()?, input.take()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq)]
    struct Tree {
        children: Vec<Tree>,
        label: Option<(String, (u64, f64))>,
    }
    wire_struct!(Tree { children, label });

    #[test]
    fn a_value_returns_whole_or_not_at_all() {
        let leaf =
            |number| Tree { children: Vec::new(), label: Some(("é".into(), (number, 0.1))) };
        let tree = Tree { children: [0, 127, 128, u64::MAX].map(leaf).into(), label: None };
        let bytes = encode(&tree);

        assert_eq!(decode(&bytes), Ok(tree));
        assert!((0..bytes.len()).all(|end| decode::<Tree>(&bytes[..end]).is_err()));
    }

    #[test]
    fn endless_nesting_and_huge_lengths_are_refused() {
        assert!(decode::<Tree>(&vec![1; 1 << 20]).is_err());
        assert!(decode::<Tree>(&encode(&u64::MAX)).is_err());
        assert!(decode::<u16>(&encode(&65_536_u64)).is_err());
    }
}
