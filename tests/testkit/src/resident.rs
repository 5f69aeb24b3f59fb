//! The peak of a process' resident memory, as Linux reports it.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// A watch on the resident memory of one process.
///
/// The kernel keeps only one peak, which includes the pages of the program's files. It may drop those at any
/// time, so their number at the end says nothing of the peak. A thread therefore samples them.
#[derive(Debug)]
pub struct Resident {
    pid: u32,
    file_peak: Arc<AtomicU64>,
    /// The thread ends when this is dropped.
    _watching: Sender<()>,
}

impl Resident {
    pub(crate) fn watch(pid: u32) -> Self {
        let (watching, ended) = channel();
        let file_peak = Arc::new(AtomicU64::new(0));
        let sampled = Arc::clone(&file_peak);
        let sample = move || {
            while ended.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout)
                && let Some(bytes) = status_bytes(pid, "RssFile:")
            {
                sampled.fetch_max(bytes, Relaxed);
            }
        };
        let thread = std::thread::Builder::new().name("resident".into());
        thread.spawn(sample).expect("a test can start a thread");
        Self { pid, file_peak, _watching: watching }
    }

    /// The highest resident memory so far, in bytes.
    pub fn peak(&self) -> u64 {
        status_bytes(self.pid, "VmHWM:").expect("the process runs on Linux")
    }

    /// Like [`Resident::peak`], without the pages of the program's files. A container can drop those, and a
    /// development build has more.
    pub fn anonymous_peak(&self) -> u64 {
        let peak = self.peak();
        let files = status_bytes(self.pid, "RssFile:").expect("the process runs on Linux");
        peak.saturating_sub(files.max(self.file_peak.load(Relaxed)))
    }
}

/// A size in `/proc/PID/status`; `None` if the process has ended, or the system is not Linux.
fn status_bytes(pid: u32, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    Some(line.trim_end_matches("kB").trim().parse::<u64>().ok()? << 10)
}
