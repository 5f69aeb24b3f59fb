//! The older part of the stream that comes beside a snapshot, in a file. A replica with `maxdisk` has one, because
//! the load of its snapshot outlasts any buffer in memory.
//!
//! The file is never synced. A chunk takes the place of one that has been applied, so the file grows only with the lag.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use ochre_base::hash::hash;
use ochre_disk::Scratch;
use ochre_replication::interleave::CHUNK_BYTES;

/// The file's name, without its mark.
pub(super) const NAME: &str = "temp-stream.data";

/// A queue of whole chunks.
#[derive(Debug)]
pub(crate) struct Spool {
    dir: PathBuf,
    /// Created for the first chunk.
    file: Option<Scratch>,
    /// The offset and the checksum of each chunk.
    chunks: VecDeque<(u64, u64)>,
    /// The offsets of the chunks that have left.
    free: Vec<u64>,
}

impl Spool {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir, file: None, chunks: VecDeque::new(), free: Vec::new() }
    }

    /// The bytes of its chunks.
    pub(crate) fn bytes(&self) -> u64 {
        (self.chunks.len() * CHUNK_BYTES) as u64
    }

    /// Appends a chunk. After an error the queue is as before.
    pub(crate) fn push(&mut self, chunk: &[u8]) -> io::Result<()> {
        assert_eq!(chunk.len(), CHUNK_BYTES, "only the newest chunk of a buffer has room");
        let offset = self.free.last().copied().unwrap_or(self.bytes());
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(Scratch::create(&self.dir.join(NAME))?),
        };
        file.handle().write_at(offset, chunk)?;

        self.free.pop();
        self.chunks.push_back((offset, hash(chunk)));
        Ok(())
    }

    /// Removes the oldest chunk.
    pub(crate) fn pop(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some((file, &(offset, checksum))) = self.file.as_ref().zip(self.chunks.front()) else {
            return Ok(None);
        };
        let mut chunk = vec![0; CHUNK_BYTES];
        let results = file.handle().read_many(&mut [(offset, &mut chunk)]);
        results.into_iter().collect::<io::Result<()>>()?;
        if hash(&chunk) != checksum {
            return Err(io::Error::other("it is damaged"));
        }

        self.chunks.pop_front();
        self.free.push(offset);
        Ok(Some(chunk))
    }
}
