//! A slow link: a proxy on loopback, through which a replica reaches its primary.
//!
//! All connections share one rate towards the replica, because a server may send the snapshot and the
//! stream on two of them. The other direction has no limit. If either side of a connection fails or
//! closes, so does the other.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, Builder};
use std::time::{Duration, Instant};

/// The link makes up for this much lost time, because a sleep may last longer than it should.
const CREDIT: Duration = Duration::from_millis(50);

/// A running proxy. It accepts connections until it is dropped.
pub(super) struct Link {
    port: u16,
    shared: Arc<Shared>,
}

struct Shared {
    /// Bytes a second; 0 for no limit.
    rate: AtomicU64,
    /// The time at which the link has carried all bytes so far.
    free_at: Mutex<Instant>,
    is_dropped: AtomicBool,
}

impl Link {
    /// Starts a proxy to a port, at first without a limit.
    pub(super) fn to(primary_port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let shared = Arc::new(Shared {
            rate: AtomicU64::new(0),
            free_at: Mutex::new(Instant::now()),
            is_dropped: AtomicBool::new(false),
        });
        let link = Self { port: listener.local_addr()?.port(), shared: shared.clone() };

        Builder::new().name("link".into()).spawn(move || {
            for replica in listener.incoming().flatten() {
                if shared.is_dropped.load(Relaxed) {
                    return;
                }
                // The primary may be restarting. The replica then tries again.
                let _ = join(replica, primary_port, shared.clone());
            }
        })?;
        Ok(link)
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// Sets the bytes a second, or lifts the limit.
    pub(super) fn set_rate(&self, rate: Option<u64>) {
        self.shared.rate.store(rate.unwrap_or(0), Relaxed);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.shared.is_dropped.store(true, Relaxed);
        // This only wakes the thread that accepts.
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

impl Shared {
    /// Waits until the link has carried `bytes` more.
    fn pace(&self, bytes: usize) {
        let rate = self.rate.load(Relaxed);
        if rate == 0 {
            return;
        }
        let now = Instant::now();
        let mut free_at = self.free_at.lock().unwrap_or_else(PoisonError::into_inner);
        *free_at =
            (*free_at).max(now - CREDIT) + Duration::from_secs_f64(bytes as f64 / rate as f64);

        let wait = free_at.saturating_duration_since(now);
        drop(free_at);
        thread::sleep(wait);
    }
}

/// Connects a replica to the primary, with one thread for each direction.
fn join(replica: TcpStream, primary_port: u16, shared: Arc<Shared>) -> io::Result<()> {
    let primary = TcpStream::connect(("127.0.0.1", primary_port))?;
    primary.set_nodelay(true)?;
    replica.set_nodelay(true)?;

    let from = replica.try_clone()?;
    let to = primary.try_clone()?;
    Builder::new().name("link up".into()).spawn(move || carry(from, to, |_| {}))?;
    let pace = move |bytes| shared.pace(bytes);
    Builder::new().name("link down".into()).spawn(move || carry(primary, replica, pace))?;
    Ok(())
}

fn carry(mut from: TcpStream, mut to: TcpStream, pace: impl Fn(usize)) {
    let mut buffer = vec![0; 256 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        pace(count);
        if to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    // The thread of the other direction may have closed them already.
    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
}
