//! Encoded commands for another server, in parts, so that a large payload is not copied.

use std::borrow::Cow;

use ochre_resp::push_command;

/// The bytes from which a word is sent from its own buffer.
const LARGE_WORD: usize = 64 << 10;
/// The most bytes that the protocol adds to a word.
const FRAME_MAX: usize = 16;

/// The commands that MIGRATE or a slot's move sends next.
#[derive(Debug, Default)]
pub struct Outgoing<'a> {
    /// The bytes before `last`.
    parts: Vec<Cow<'a, [u8]>>,
    last: Vec<u8>,
}

impl<'a> Outgoing<'a> {
    /// Appends a copy of a command.
    pub(crate) fn copy(&mut self, words: &[&[u8]]) {
        // A buffer that is full after a large word would double for the next bytes.
        self.last.reserve(words.iter().map(|word| word.len() + 2 * FRAME_MAX).sum());
        push_command(&mut self.last, words);
    }

    /// Appends a command, and keeps its large words as they are.
    pub(crate) fn push(&mut self, words: Vec<Cow<'a, [u8]>>) {
        self.last.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            self.last.extend(format!("${}\r\n", word.len()).bytes());
            if word.len() >= LARGE_WORD {
                self.parts.extend([std::mem::take(&mut self.last).into(), word]);
            } else {
                self.last.extend_from_slice(&word);
            }
            self.last.extend_from_slice(b"\r\n");
        }
    }

    /// The bytes to send, in order.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let parts = self.parts.iter().map(|part| &**part);
        parts.chain([&self.last[..]]).filter(|part| !part.is_empty())
    }

    /// The bytes of the buffers that this value owns.
    pub(crate) fn allocated(&self) -> usize {
        let owned =
            |part: &Cow<'_, [u8]>| if let Cow::Owned(it) = part { it.capacity() } else { 0 };
        self.parts.iter().map(owned).sum::<usize>() + self.last.capacity()
    }
}
