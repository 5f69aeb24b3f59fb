//! Diskless transfer of one snapshot to several replicas.
//!
//! One thread produces the snapshot and pushes it in chunks. The replicas' event loops write the
//! chunks, so only the owner touches a socket and its TLS state. A chunk is kept until the slowest
//! replica has read it. At one megabyte the producer blocks, holding only this leaf lock.
//!
//! ```text
//! chunks   [5][6][7][8]        `first` is 5
//! readers      ^     ^         the chunk that each of them takes next, and how much of it is taken
//! ```
//!
//! A dropped reader no longer blocks the producer. Without readers, pushing fails and the snapshot
//! is aborted. If the snapshot fails, its readers are disconnected, because a replica cannot resume
//! a partial transfer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ochre_base::ledger::{Held, holder};
use ochre_base::recipient::Recipient;
use ochre_os::sync::{Condvar, Mutex, MutexGuard};

/// A snapshot file that the host has opened for one replica.
pub trait SnapshotFile: std::io::Read + std::fmt::Debug + Send {}

impl<F: std::io::Read + std::fmt::Debug + Send> SnapshotFile for F {}

/// Maximum bytes queued for the slowest reader.
const QUEUE_BYTES: usize = 1 << 20;
/// Interval at which a blocked producer checks for cancellation.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A replica's request for a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncRequest {
    /// The client's address within the server.
    pub recipient: Recipient,
    /// The replica's client id.
    pub client: u64,
    /// Send the replication ID and offset first.
    pub announces: bool,
    /// The replica accepts a snapshot of unknown size.
    pub takes_stream: bool,
    /// A group's writes may wait for this replica, so `repl-diskless-sync-delay` does not apply.
    pub is_urgent: bool,
    /// The requested snapshot's format and content.
    pub wants: SnapshotKind,
}

/// Format and content of a replica's snapshot. Replicas that request the same kind share a
/// snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SnapshotKind {
    /// The parts of the data set to include.
    pub content: SnapshotContent,
    /// The server that reads the snapshot.
    pub reader: ReplicaVersion,
}

/// The version of a replica, as far as its handshake shows it. Ochre announces Valkey 9.1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum ReplicaVersion {
    /// A tool, or a Redis that announces `rdb-channel-repl`, as all from 8.0 on do by default.
    #[default]
    Unknown,
    /// A replica that announces neither `rdb-channel-repl` nor a version.
    OlderRedis,
    /// Valkey before 9.0.
    Valkey8,
    /// Valkey 9.0.
    Valkey90,
    /// Valkey 9.1 or later.
    Valkey91,
}

impl ReplicaVersion {
    /// Whether the replica reads Valkey 9's format. Other replicas receive the Redis format.
    pub fn reads_valkey(self) -> bool {
        self >= Self::Valkey90
    }
}

/// The parts of the data set in a snapshot, as selected by `REPLCONF rdb-filter-only`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SnapshotContent {
    /// Keys and functions.
    #[default]
    All,
    /// Functions only.
    Functions,
    /// Neither keys nor functions.
    Nothing,
}

impl SnapshotContent {
    /// Parses a space-separated list of requested parts.
    pub fn parse(parts: &[u8]) -> Option<Self> {
        let mut words = parts.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        words.try_fold(Self::Nothing, |_, word| {
            word.eq_ignore_ascii_case(b"functions").then_some(Self::Functions)
        })
    }
}

#[derive(Debug, Default)]
struct State {
    chunks: VecDeque<Arc<[u8]>>,
    /// Sequence number of the oldest queued chunk.
    first: u64,
    /// Total size of the queued chunks.
    size: Held<holder::Snapshot>,
    /// The next chunk of each reader, by client id.
    readers: BTreeMap<u64, u64>,
    /// Set at the end: true if the snapshot is complete.
    ended: Option<bool>,
}

impl State {
    /// Drops the chunks that all readers have read. Returns true if there were any.
    fn trim(&mut self) -> bool {
        let needed = self.readers.values().min().copied().unwrap_or(u64::MAX);
        let before = self.first;
        while self.first < needed
            && let Some(chunk) = self.chunks.pop_front()
        {
            self.size.sub(chunk.len());
            self.first += 1;
        }
        self.first != before
    }
}

/// A bounded queue of snapshot chunks with one producer and several readers.
#[derive(Debug, Default)]
pub struct SnapshotStream {
    state: Mutex<State>,
    /// Signalled when a reader advances or is dropped.
    taken: Condvar,
}

/// The snapshot was cancelled or has no readers left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unwanted;

impl SnapshotStream {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Adds a reader, before the first chunk.
    pub fn reader(self: &Arc<Self>, client: u64) -> StreamReader {
        self.lock().readers.insert(client, 0);
        StreamReader { stream: Arc::clone(self), client, at: 0, chunk: None, used: 0 }
    }

    /// Appends a chunk. Blocks while the queue is full and `is_wanted` is true.
    pub fn push(&self, chunk: &[u8], is_wanted: &dyn Fn() -> bool) -> Result<(), Unwanted> {
        let chunk: Arc<[u8]> = chunk.into();
        let mut state = self.lock();
        loop {
            if state.readers.is_empty() || !is_wanted() {
                return Err(Unwanted);
            }
            // An empty queue takes a chunk of any size, or a large one would wait forever.
            if state.chunks.is_empty() || state.size.bytes() + chunk.len() <= QUEUE_BYTES {
                state.size.add(chunk.len());
                state.chunks.push_back(chunk);
                return Ok(());
            }
            self.taken.wait_for(&mut state, POLL_INTERVAL);
        }
    }

    /// Ends the stream. `whole` says that the snapshot is complete.
    pub fn end(&self, whole: bool) {
        self.lock().ended = Some(whole);
    }

    /// Whether the slowest reader has left half of what the queue can hold.
    pub fn is_half_full(&self) -> bool {
        self.lock().size.bytes() >= QUEUE_BYTES / 2
    }

    /// Number of readers.
    pub fn readers(&self) -> usize {
        self.lock().readers.len()
    }
}

/// The result of a read from the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Taken {
    /// The number of bytes read; 0 if none are available yet.
    Bytes(usize),
    /// The end of the stream.
    Over,
    /// The snapshot has failed.
    Failed,
}

/// One replica's end of a stream.
#[derive(Debug)]
pub struct StreamReader {
    stream: Arc<SnapshotStream>,
    client: u64,
    /// Sequence number of the next chunk to fetch.
    at: u64,
    /// The current chunk, of which `used` bytes have been read.
    chunk: Option<Arc<[u8]>>,
    used: usize,
}

impl StreamReader {
    /// Reads up to `room` bytes of the snapshot and appends them to `out`.
    pub fn take(&mut self, room: usize, out: &mut Vec<u8>) -> Taken {
        let before = out.len();
        loop {
            if let Some(chunk) = &self.chunk {
                let rest = &chunk[self.used..];
                let part = &rest[..rest.len().min(room - (out.len() - before))];
                out.extend_from_slice(part);
                self.used += part.len();
                if self.used < chunk.len() {
                    return Taken::Bytes(out.len() - before);
                }
                self.chunk = None;
            }
            match self.next_chunk() {
                Ok(Some(chunk)) => {
                    self.chunk = Some(chunk);
                    self.used = 0;
                }
                Ok(None) => return Taken::Bytes(out.len() - before),
                // The bytes come first. The next call reports the end.
                Err(_) if out.len() > before => return Taken::Bytes(out.len() - before),
                Err(end) => return end,
            }
        }
    }

    /// The next chunk, if available. At the end of the stream, the error says whether the snapshot
    /// is complete.
    fn next_chunk(&mut self) -> Result<Option<Arc<[u8]>>, Taken> {
        let mut state = self.stream.lock();
        if state.ended == Some(false) {
            return Err(Taken::Failed);
        }
        let chunk = usize::try_from(self.at - state.first).ok().and_then(|at| state.chunks.get(at));
        let Some(chunk) = chunk.cloned() else {
            return if state.ended.is_some() { Err(Taken::Over) } else { Ok(None) };
        };
        self.at += 1;
        state.readers.insert(self.client, self.at);
        if state.trim() {
            self.stream.taken.notify_all();
        }
        Ok(Some(chunk))
    }
}

impl Drop for StreamReader {
    fn drop(&mut self) {
        let mut state = self.stream.lock();
        state.readers.remove(&self.client);
        state.trim();
        self.stream.taken.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reader_gets_every_byte_once() {
        let stream = Arc::new(SnapshotStream::default());
        let mut readers: Vec<StreamReader> = (1..4).map(|n| stream.reader(n)).collect();
        let all: Vec<u8> = (0..200_000u32).flat_map(u32::to_le_bytes).collect();
        let mut got = vec![Vec::new(); readers.len()];
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for chunk in all.chunks(7001) {
                    stream.push(chunk, &|| true).unwrap();
                }
                stream.end(true);
            });
            let mut over = 0;
            while over < readers.len() {
                over = 0;
                for (n, reader) in readers.iter_mut().enumerate() {
                    if reader.take(n * 5000 + 999, &mut got[n]) == Taken::Over {
                        over += 1;
                    }
                }
            }
        });
        assert!(got.iter().all(|bytes| *bytes == all));
        assert_eq!(stream.lock().size.bytes(), 0);
    }

    #[test]
    fn the_slowest_reader_blocks_the_producer_until_it_is_dropped() {
        let stream = Arc::new(SnapshotStream::default());
        let mut quick = stream.reader(1);
        let slow = stream.reader(2);
        let chunk = vec![7; QUEUE_BYTES / 2];
        assert_eq!(stream.push(&chunk, &|| true), Ok(()));
        assert_eq!(stream.push(&chunk, &|| true), Ok(()));
        let mut out = Vec::new();
        assert_eq!(quick.take(usize::MAX, &mut out), Taken::Bytes(QUEUE_BYTES));
        let looks = std::cell::Cell::new(0);
        let wanted = || {
            looks.set(looks.get() + 1);
            looks.get() < 3
        };
        assert_eq!(stream.push(&chunk, &wanted), Err(Unwanted), "there is no room");
        drop(slow);
        assert_eq!(stream.push(&chunk, &|| true), Ok(()));
        drop(quick);
        assert_eq!(stream.push(&chunk, &|| true), Err(Unwanted), "nobody is left");
    }

    #[test]
    fn readers_learn_of_a_failed_snapshot_at_once() {
        let stream = Arc::new(SnapshotStream::default());
        let mut reader = stream.reader(1);
        assert_eq!(reader.take(10, &mut Vec::new()), Taken::Bytes(0));
        stream.push(b"abc", &|| true).unwrap();
        stream.end(false);
        assert_eq!(reader.take(10, &mut Vec::new()), Taken::Failed);
        drop(reader);
        assert_eq!(stream.readers(), 0);
    }
}
