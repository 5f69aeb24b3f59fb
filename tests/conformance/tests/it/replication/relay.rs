//! A proxy between a replica and its primary.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use ochre_testkit::time::sleep;

/// The relay's modes.
pub(crate) const PASS: u8 = 0;
pub(crate) const HOLD: u8 = 1;
pub(crate) const SWALLOW: u8 = 2;
pub(crate) const SLOW: u8 = 3;
/// New connections are closed at once.
pub(crate) const CLOSED: u8 = 4;
/// At most 2 MB per second pass.
pub(crate) const CRAWL: u8 = 5;

/// Polling interval of the relay's threads.
pub(crate) const LOOK: Duration = Duration::from_millis(2);
/// Bytes that the throttled relay forwards per poll.
const SLOW_BYTES: usize = 32 << 10;

#[derive(Debug, Default)]
struct Control {
    mode: AtomicU8,
    /// Incremented at each cut, which closes all earlier connections.
    cuts: AtomicU64,
    /// Bytes from the primary that were passed on since the last cut.
    passed: AtomicU64,
    over: AtomicBool,
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) {
    thread::Builder::new().name(name.into()).spawn(run).unwrap();
}

/// A TCP proxy that cuts, delays and drops traffic.
#[derive(Debug)]
pub(crate) struct Relay {
    pub(crate) port: u16,
    control: Arc<Control>,
}

impl Relay {
    pub(crate) fn start(primary: u16) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let control = Arc::new(Control::default());
        let shared = Arc::clone(&control);
        spawn("relay", move || {
            for replica in listener.incoming() {
                if shared.over.load(Ordering::Relaxed) {
                    return;
                }
                let Ok(replica) = replica else { return };
                let Ok(primary) = TcpStream::connect(("127.0.0.1", primary)) else {
                    return;
                };
                if shared.mode.load(Ordering::Relaxed) == CLOSED {
                    continue;
                }
                let cuts = shared.cuts.load(Ordering::Relaxed);
                for is_stream in [true, false] {
                    let from = primary.try_clone().unwrap();
                    let to = replica.try_clone().unwrap();
                    let (from, to) = if is_stream { (from, to) } else { (to, from) };
                    let shared = Arc::clone(&shared);
                    spawn("pump", move || {
                        pump(&shared, cuts, is_stream, &from, &to);
                        // Close the other direction too; it may already be closed.
                        let _ = from.shutdown(Shutdown::Both);
                        let _ = to.shutdown(Shutdown::Both);
                    });
                }
            }
        });
        Relay { port, control }
    }

    pub(crate) fn set(&self, mode: u8) {
        self.control.mode.store(mode, Ordering::Relaxed);
    }

    pub(crate) fn passed(&self) -> u64 {
        self.control.passed.load(Ordering::Relaxed)
    }

    pub(crate) fn cut(&self) {
        self.control.cuts.fetch_add(1, Ordering::Relaxed);
        self.control.passed.store(0, Ordering::Relaxed);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.control.over.store(true, Ordering::Relaxed);
        self.cut();
        // Wake the accepting thread, if it is still running.
        drop(TcpStream::connect(("127.0.0.1", self.port)));
    }
}

/// Passes bytes on until the connection is cut, or one side closes it.
fn pump(control: &Control, cuts: u64, is_stream: bool, mut from: &TcpStream, mut to: &TcpStream) {
    from.set_read_timeout(Some(LOOK)).unwrap();
    to.set_write_timeout(Some(Duration::from_secs(5))).unwrap();
    let mut block = vec![0; 256 << 10];
    while control.cuts.load(Ordering::Relaxed) == cuts {
        let mode = control.mode.load(Ordering::Relaxed);
        if is_stream && mode == HOLD {
            sleep(LOOK);
            continue;
        }
        let room = match mode {
            SLOW if is_stream => SLOW_BYTES,
            CRAWL if is_stream => SLOW_BYTES / 8,
            _ => block.len(),
        };
        let bytes = match from.read(&mut block[..room]) {
            Ok(0) => return,
            Ok(bytes) => bytes,
            Err(error) if matches!(error.kind(), std::io::ErrorKind::WouldBlock) => continue,
            Err(_) => return,
        };
        if is_stream && mode == SWALLOW {
            continue;
        }
        if to.write_all(&block[..bytes]).is_err() {
            return;
        }
        if is_stream {
            control.passed.fetch_add(bytes as u64, Ordering::Relaxed);
            if mode == SLOW || mode == CRAWL {
                sleep(LOOK);
            }
        }
    }
}
