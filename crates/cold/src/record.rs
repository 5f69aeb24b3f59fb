//! The stub in memory, and the record on the disk.
//!
//! ```text
//! stub     address (8)  length of the value (3)  tag (1)
//! record   length of tag and value (4)  hash of the key (8)  | tag (1)  value | MAC (16)  zeros to a multiple of 4
//! ```
//!
//! Tag and value are encrypted, and the head is authenticated. The nonce is the address. So a damaged, old or
//! misplaced block fails to open. A length of 0 is no record: the rest of its block is empty.

use std::io;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};

/// Bytes of a record's head.
pub(crate) const HEAD: usize = 12;

/// The place of a cold value, as its entry has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stub {
    pub(crate) address: u64,
    pub(crate) len: u32,
    pub(crate) tag: u8,
}

impl Stub {
    /// The length of the longest value, in bytes.
    pub const LEN_MAX: usize = (1 << 24) - 1;

    /// Decodes the result of [`Stub::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let &[address @ .., a, b, c, tag]: &[u8; 12] =
            bytes.try_into().expect("a stub has 12 bytes");
        Self { address: u64::from_le_bytes(address), len: u32::from_le_bytes([a, b, c, 0]), tag }
    }

    /// The value of an entry that has this stub.
    pub fn to_bytes(self) -> [u8; 12] {
        let mut bytes = [self.tag; 12];
        bytes[..8].copy_from_slice(&self.address.to_le_bytes());
        bytes[8..11].copy_from_slice(&self.len.to_le_bytes()[..3]);
        bytes
    }

    /// The address of the record.
    pub fn address(self) -> u64 {
        self.address
    }

    /// The length of the value, in bytes.
    pub fn length(self) -> usize {
        self.len as usize
    }

    /// The caller's word for the form of the value.
    pub fn tag(self) -> u8 {
        self.tag
    }

    pub(crate) fn record_bytes(self) -> usize {
        record_bytes(self.length())
    }
}

/// The size of the record of a value of `len` bytes.
pub(crate) const fn record_bytes(len: usize) -> usize {
    (HEAD + 1 + len + MAX_TAG_LEN).next_multiple_of(4)
}

/// The value's length and the key's hash of the record at the start of `bytes`; `None` for an empty rest of a block.
/// Neither is verified.
pub(crate) fn head(bytes: &[u8]) -> Option<(usize, u64)> {
    let (len, rest) = bytes.split_first_chunk()?;
    let len = u32::from_le_bytes(*len).checked_sub(1)?;
    Some((len as usize, u64::from_le_bytes(*rest.first_chunk()?)))
}

/// The cipher of one file.
#[derive(Debug)]
pub(crate) struct Seal(LessSafeKey);

impl Seal {
    pub(crate) fn new() -> io::Result<Self> {
        let mut key = [0; 32];
        ochre_os::random::fill(&mut key)?;
        let key = UnboundKey::new(&AES_256_GCM, &key).expect("the key has 256 bits");
        Ok(Self(LessSafeKey::new(key)))
    }

    /// Writes the record of `stub` at the start of `out`.
    pub(crate) fn write(&self, stub: Stub, hash: u64, value: &[u8], out: &mut [u8]) {
        let (head, rest) = out.split_at_mut(HEAD);
        let (body, rest) = rest.split_at_mut(1 + value.len());
        head[..4].copy_from_slice(&(stub.len + 1).to_le_bytes());
        head[4..].copy_from_slice(&hash.to_le_bytes());
        body[0] = stub.tag;
        body[1..].copy_from_slice(value);

        let mac = self.0.seal_in_place_separate_tag(nonce(stub), Aad::from(head), body);
        rest[..MAX_TAG_LEN].copy_from_slice(mac.expect("a value is far below 64 GB").as_ref());
    }

    /// Decrypts the record of `stub` at the start of `bytes`, and returns its value; `None` if it is damaged.
    pub(crate) fn open<'b>(&self, stub: Stub, bytes: &'b mut [u8]) -> Option<&'b [u8]> {
        let (head, rest) = bytes.split_at_mut_checked(HEAD)?;
        let sealed = rest.get_mut(..1 + stub.length() + MAX_TAG_LEN)?;
        let body = self.0.open_in_place(nonce(stub), Aad::from(head), sealed).ok()?;
        (body[0] == stub.tag).then_some(&body[1..])
    }
}

fn nonce(stub: Stub) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[..8].copy_from_slice(&stub.address.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}
