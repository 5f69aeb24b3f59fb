//! A store in memory, with its threads, for the tests of this crate and of those above it.

use std::io;
use std::sync::Arc;

use ochre_os::sync::Mutex;
use ochre_os::thread;

use crate::record::Stub;
use crate::store::{ColdStore, Device};

/// A file in memory.
#[derive(Debug, Default)]
pub struct MemoryDevice {
    /// The content.
    pub bytes: Mutex<Vec<u8>>,
    /// If set, each write stores half of its bytes, and fails with this error.
    pub write_error: Mutex<Option<io::ErrorKind>>,
    /// Number of the buffers that it has filled.
    pub reads: Mutex<usize>,
}

impl Device for MemoryDevice {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let error = *self.write_error.lock();
        let bytes = if error.is_some() { &bytes[..bytes.len() / 2] } else { bytes };
        self.bytes.lock()[offset as usize..][..bytes.len()].copy_from_slice(bytes);
        error.map_or(Ok(()), |kind| Err(kind.into()))
    }

    fn read_many(&self, reads: &mut [(u64, &mut [u8])]) -> Vec<io::Result<()>> {
        *self.reads.lock() += reads.len();
        let bytes = self.bytes.lock();
        let read = |(offset, buffer): &mut (u64, &mut [u8])| {
            buffer.copy_from_slice(&bytes[*offset as usize..][..buffer.len()]);
            Ok(())
        };
        reads.iter_mut().map(read).collect()
    }
}

/// The value of a stub, without a thread or a wait, for an observer. `file` gives the content of the file. Returns
/// `None` if the store is locked, or the record is not there.
pub fn peek<'f>(
    store: &ColdStore,
    stub: Stub,
    file: impl FnOnce() -> Option<&'f [u8]>,
) -> Option<Vec<u8>> {
    let state = store.state.try_lock()?;
    let on_disk = || {
        file()?.get(state.regions.offset_of(stub.address)? as usize..)?.get(..stub.record_bytes())
    };
    let mut record = state.buffers.record(stub).or_else(on_disk)?.to_vec();
    store.seal.open(stub, &mut record).map(<[u8]>::to_vec)
}

/// A store whose writer and reader run until it is dropped.
#[derive(Debug)]
pub struct TestStore {
    /// The store.
    pub store: Arc<ColdStore>,
    /// Its file.
    pub device: Arc<MemoryDevice>,
}

impl TestStore {
    /// Starts a store in a file of `bytes`.
    pub fn start(bytes: usize) -> io::Result<Self> {
        let device = Arc::new(MemoryDevice { bytes: vec![0; bytes].into(), ..Default::default() });
        let store = ColdStore::new(Arc::clone(&device) as _, bytes as u64)?;
        let writer = Arc::clone(&store);
        let reader = Arc::clone(&store);
        thread::spawn("cold-write", move || writer.write())?;
        thread::spawn("cold-read", move || reader.serve_reads(usize::MAX))?;
        Ok(Self { store, device })
    }
}

impl Drop for TestStore {
    fn drop(&mut self) {
        self.store.close();
    }
}
