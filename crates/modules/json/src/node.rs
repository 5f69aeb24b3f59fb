//! The packed format. A value is a tag and what the tag asks for. Numbers are little-endian.
//!
//! ```text
//! 00 01 02   null, false, true
//! 03         f64
//! 04         f32, for a float that it holds exactly
//! 05         u64, for an integer above i64::MAX
//! 06         string: length:u32, UTF-8
//! 07         padding between the children of a large container: see `directory`
//! 08..0F     integer of 1 to 8 bytes
//! 10         array:  bytes:u32, count:u32, values
//! 11         object: bytes:u32, count:u32, (string, value)..
//! 20..5F     float as a decimal: an integer of 1 to 4 bytes (low two bits), and a power of ten
//! 60..7F     the integers 0 to 31
//! 80..FF     string of 0 to 127 bytes
//! ```
//!
//! A decimal holds 8.95 as 895 and 2. Both 895 and 10^2 are exact, so their quotient is the float
//! that was parsed. `bytes` counts a container's content. Its header has a fixed size, so an edit
//! inside never moves it.
//!
//! Invariants: only this crate writes these bytes, so readers trust them. The names in an object are
//! distinct. At most `DEPTH_MAX` containers enclose a value.

use std::cmp::Ordering;

use crate::directory::{Directory, Table};

/// Deepest nesting of containers. It is the limit of RedisJSON's parser and ours.
pub(crate) const DEPTH_MAX: usize = 127;
/// Size of a container's header in bytes.
pub(crate) const HEADER: usize = 9;

pub(crate) const NULL: u8 = 0;
pub(crate) const FALSE: u8 = 1;
pub(crate) const TRUE: u8 = 2;
const F64: u8 = 3;
const F32: u8 = 4;
const U64: u8 = 5;
const LONG_STRING: u8 = 6;
pub(crate) const PADDING: u8 = 7;
const INTEGER: u8 = 8;
pub(crate) const ARRAY: u8 = 0x10;
pub(crate) const OBJECT: u8 = 0x11;
const DECIMAL: u8 = 0x20;
const SMALL_INTEGER: u8 = 0x60;
const SHORT_STRING: u8 = 0x80;

const POWERS: [f64; 16] =
    [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15];

/// A JSON number. An integer and a numerically equal float are different values.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Number {
    /// An integer.
    Int(i64),
    /// An integer above `i64::MAX`.
    Large(u64),
    /// A finite float.
    Float(f64),
}

impl Number {
    /// The nearest float.
    pub fn to_f64(self) -> f64 {
        match self {
            Self::Int(n) => n as f64,
            Self::Large(n) => n as f64,
            Self::Float(x) => x,
        }
    }

    /// Compares two numbers by value.
    pub(crate) fn compare(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Int(a), Self::Int(b)) => Some(a.cmp(&b)),
            _ => self.to_f64().partial_cmp(&other.to_f64()),
        }
    }

    /// Appends the number in its shortest form.
    pub(crate) fn put(self, out: &mut Vec<u8>) {
        match self {
            Self::Int(n @ 0..32) => out.push(SMALL_INTEGER + n as u8),
            Self::Int(n) => put_integer(out, INTEGER, n),
            Self::Large(n) => put(out, U64, &n.to_le_bytes()),
            Self::Float(x) => match decimal(x) {
                Some((digits, power)) => put_integer(out, DECIMAL + 4 * power, digits),
                None if f64::from(x as f32) == x => put(out, F32, &(x as f32).to_le_bytes()),
                None => put(out, F64, &x.to_le_bytes()),
            },
        }
    }
}

fn put(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    out.push(tag);
    out.extend_from_slice(bytes);
}

fn put_integer(out: &mut Vec<u8>, first_tag: u8, n: i64) {
    // The fewest bytes that hold the number with its sign bit.
    let width = (64 - (n ^ (n >> 63)).leading_zeros()) as usize / 8 + 1;
    put(out, first_tag + width as u8 - 1, &n.to_le_bytes()[..width]);
}

/// The digits and the power of ten of a float, if the digits fit 32 bits.
fn decimal(x: f64) -> Option<(i64, u8)> {
    let scaled = (0..).zip(POWERS).map(|(power, scale)| ((x * scale).round() as i64, power));
    let mut fitting = scaled.take_while(|(digits, _)| i32::try_from(*digits).is_ok());
    fitting.find(|&(digits, power)| undecimal(digits, power).to_bits() == x.to_bits())
}

fn undecimal(digits: i64, power: u8) -> f64 {
    digits as f64 / POWERS[usize::from(power)]
}

/// Appends the bytes that precede a string of this length.
pub(crate) fn put_string_header(out: &mut Vec<u8>, len: usize) {
    match len {
        0..128 => out.push(SHORT_STRING + len as u8),
        // A longer document is refused before anyone reads it.
        _ => put(out, LONG_STRING, &(len as u32).to_le_bytes()),
    }
}

/// Appends a string.
pub(crate) fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    put_string_header(out, text.len());
    out.extend_from_slice(text);
}

/// Appends the header of an empty container, and returns its offset for [`close`].
pub(crate) fn open(out: &mut Vec<u8>, tag: u8) -> usize {
    put(out, tag, &[0; HEADER - 1]);
    out.len() - HEADER
}

/// Ends the container at `at` with the end of `out`.
pub(crate) fn close(out: &mut [u8], at: usize, count: usize) {
    set_header(out, at, out.len() - at - HEADER, count);
}

/// Sets the size of the content and the number of children of the container at `at`.
pub(crate) fn set_header(out: &mut [u8], at: usize, bytes: usize, count: usize) {
    out[at + 1..at + 5].copy_from_slice(&(bytes as u32).to_le_bytes());
    out[at + 5..at + 9].copy_from_slice(&(count as u32).to_le_bytes());
}

/// Adds to the size of the content and to the number of children of the container at `at`.
pub(crate) fn change_header(out: &mut [u8], at: usize, bytes: isize, count: isize) {
    let container = Node::at_offset(out, at);
    let bytes = container.length(1).strict_add_signed(bytes);
    let count = container.len().strict_add_signed(count);
    set_header(out, at, bytes, count);
}

/// The content of a node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Kind<'a> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number.
    Number(Number),
    /// A string in UTF-8.
    String(&'a [u8]),
    /// An array with this many elements.
    Array(usize),
    /// An object with this many members.
    Object(usize),
}

impl Kind<'_> {
    /// The name that JSON.TYPE reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "boolean",
            Self::Number(Number::Float(_)) => "number",
            Self::Number(_) => "integer",
            Self::String(_) => "string",
            Self::Array(_) => "array",
            Self::Object(_) => "object",
        }
    }
}

/// A value at its place in a document.
#[derive(Debug, Clone, Copy)]
pub struct Node<'a> {
    document: &'a [u8],
    directory: Option<&'a Directory>,
    /// Offset of the member's name if the value is in an object; otherwise equal to `at`.
    start: u32,
    /// Offset of the value's type tag.
    at: u32,
    /// Offset of the enclosing container; 0 for the root.
    parent: u32,
    /// Number of containers around the value.
    depth: u8,
}

impl<'a> Node<'a> {
    /// The root of a packed document.
    pub(crate) fn root(document: &'a [u8]) -> Self {
        Self::at_offset(document, 0)
    }

    /// The value at an offset, without knowledge of its container.
    pub(crate) fn at_offset(document: &'a [u8], at: usize) -> Self {
        Self { document, directory: None, start: at as u32, at: at as u32, parent: 0, depth: 0 }
    }

    /// Attaches the directory of the value's document.
    pub(crate) fn with(self, directory: Option<&'a Directory>) -> Self {
        Self { directory, ..self }
    }

    /// Bytes of the whole document, without its padding.
    pub(crate) fn document_len(self) -> usize {
        self.document.len() - self.directory.map_or(0, Directory::padding)
    }

    /// Offset of the value.
    pub(crate) fn at(self) -> usize {
        self.at as usize
    }

    /// Offset of the value with its name, if it has one.
    pub(crate) fn start(self) -> usize {
        self.start as usize
    }

    /// Offset of the enclosing container; `None` for the root.
    pub(crate) fn parent(self) -> Option<usize> {
        (self.depth > 0).then_some(self.parent as usize)
    }

    /// Number of containers around the value.
    pub(crate) fn depth(self) -> usize {
        self.depth.into()
    }

    fn word<const N: usize>(self, offset: usize) -> [u8; N] {
        std::array::from_fn(|index| self.document[self.at() + offset + index])
    }

    fn length(self, offset: usize) -> usize {
        u32::from_le_bytes(self.word(offset)) as usize
    }

    /// Offset of the first byte after the value. O(1).
    #[inline]
    pub(crate) fn end(self) -> usize {
        let rest = match self.document[self.at()] {
            tag @ SHORT_STRING.. => usize::from(tag - SHORT_STRING),
            SMALL_INTEGER.. | NULL | FALSE | TRUE => 0,
            tag @ DECIMAL.. => usize::from(tag & 3) + 1,
            ARRAY.. => HEADER - 1 + self.length(1),
            tag @ INTEGER.. => usize::from(tag & 7) + 1,
            LONG_STRING.. => 4 + self.length(1),
            F32 => 4,
            F64 | U64 => 8,
        };
        self.at() + 1 + rest
    }

    /// The packed bytes of the value. They do not depend on its place.
    pub fn bytes(self) -> &'a [u8] {
        &self.document[self.at()..self.end()]
    }

    /// The content. O(1).
    #[inline]
    pub fn kind(self) -> Kind<'a> {
        let integer = || {
            let digits = &self.bytes()[1..];
            let unsigned = digits.iter().rev().fold(0, |n, byte| n << 8 | u64::from(*byte));
            let unused = 64 - 8 * digits.len();
            // The arithmetic shift extends the sign.
            ((unsigned << unused) as i64) >> unused
        };
        Kind::Number(match self.document[self.at()] {
            SHORT_STRING.. => return Kind::String(&self.bytes()[1..]),
            tag @ SMALL_INTEGER.. => Number::Int(i64::from(tag - SMALL_INTEGER)),
            tag @ DECIMAL.. => Number::Float(undecimal(integer(), (tag - DECIMAL) / 4)),
            OBJECT.. => return Kind::Object(self.length(5)),
            ARRAY => return Kind::Array(self.length(5)),
            INTEGER.. => Number::Int(integer()),
            LONG_STRING.. => return Kind::String(&self.bytes()[5..]),
            U64 => Number::Large(u64::from_le_bytes(self.word(1))),
            F32 => Number::Float(f32::from_le_bytes(self.word(1)).into()),
            F64 => Number::Float(f64::from_le_bytes(self.word(1))),
            tag @ (FALSE | TRUE) => return Kind::Bool(tag == TRUE),
            NULL => return Kind::Null,
        })
    }

    /// The name of a member of an object; empty for other values.
    #[inline]
    pub fn name(self) -> &'a [u8] {
        let header = if self.document[self.start()] == LONG_STRING { 5 } else { 1 };
        self.document.get(self.start() + header..self.at()).unwrap_or_default()
    }

    /// Number of children; 0 for a value that is no container.
    pub(crate) fn len(self) -> usize {
        if matches!(self.document[self.at()], ARRAY | OBJECT) { self.length(5) } else { 0 }
    }

    /// The elements of an array or the members of an object; none for other values.
    pub fn children(self) -> impl Iterator<Item = Node<'a>> + Clone {
        self.children_at(self.at() + HEADER)
    }

    /// The children from the one that begins at the offset `start`.
    #[inline]
    pub(crate) fn children_at(self, mut start: usize) -> impl Iterator<Item = Node<'a>> + Clone {
        let document = self.document;
        let tag = document[self.at()];
        let end = if matches!(tag, ARRAY | OBJECT) { self.end() } else { 0 };
        std::iter::from_fn(move || {
            while start < end && document[start] == PADDING {
                start += 1;
            }
            if start >= end {
                return None;
            }
            let at = if tag == OBJECT { Self::at_offset(document, start).end() } else { start };
            let parent = self.at;
            let depth = self.depth + 1;
            let child = Self { start: start as u32, at: at as u32, parent, depth, ..self };
            start = child.end();
            Some(child)
        })
    }

    fn table(self) -> Option<&'a Table> {
        self.directory?.table(self.at())
    }

    /// The children from the one at `index`. In a document, finding that one takes O(log n).
    pub(crate) fn children_from(self, index: usize) -> impl Iterator<Item = Node<'a>> {
        let near = self.table().map(|table| table.before_index(index));
        let (start, first) = near.unwrap_or((self.at() + HEADER, 0));
        self.children_at(start).skip(index - first).take(self.len().saturating_sub(index))
    }

    /// The member of an object with this name. O(1) in a document.
    pub(crate) fn member(self, name: &[u8]) -> Option<Node<'a>> {
        debug_assert_eq!(self.document[self.at()], OBJECT);
        match self.table() {
            Some(table) => table.member(self, name),
            None => self.children().find(|member| member.name() == name),
        }
    }

    /// Appends the value without its padding.
    pub(crate) fn copy_unpadded(self, out: &mut Vec<u8>) {
        let tag = self.document[self.at()];
        if !matches!(tag, ARRAY | OBJECT) {
            return out.extend_from_slice(self.bytes());
        }
        let at = open(out, tag);
        for child in self.children() {
            out.extend_from_slice(&self.document[child.start()..child.at()]);
            child.copy_unpadded(out);
        }
        close(out, at, self.len());
    }

    /// Number of containers on the longest way down from this value, itself included. O(size).
    pub(crate) fn height(self) -> usize {
        match self.document[self.at()] {
            ARRAY | OBJECT => 1 + self.children().map(Self::height).max().unwrap_or(0),
            _ => 0,
        }
    }

    /// The members of an object, sorted by name.
    pub(crate) fn sorted_members(self) -> Vec<Node<'a>> {
        let mut members = Vec::from_iter(self.children());
        members.sort_by_key(|member| member.name());
        members
    }

    /// Whether two values are equal. The order of an object's members does not count. O(n log n).
    pub(crate) fn equals(self, other: Node<'_>) -> bool {
        let are_equal = |(a, b): (Node<'_>, Node<'_>)| a.name() == b.name() && a.equals(b);
        match (self.kind(), other.kind()) {
            (a, b) if a != b => false,
            (Kind::Array(_), _) => self.children().zip(other.children()).all(are_equal),
            (Kind::Object(_), _) => {
                self.sorted_members().into_iter().zip(other.sorted_members()).all(are_equal)
            }
            _ => true,
        }
    }
}
