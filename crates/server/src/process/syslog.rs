//! A syslog client that sends one datagram per line to /dev/log.
//!
//! ```text
//! <133>Nov 22 16:43:51 redis[4242]: text
//!  ^ facility (a multiple of 8) + severity (0 to 7)
//! ```
//!
//! The socket is unconnected, because the logger may restart at any time. Failure: a line that
//! cannot be sent is lost.
//!
//! Source: RFC 3164, section 4.1, in the form that syslog(3) writes to the local socket.

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use ochre_config::snapshot::LogLevel;

use crate::process::log::Stamp;

/// A non-blocking syslog client.
#[derive(Debug)]
pub(crate) struct Syslog {
    socket: UnixDatagram,
    path: PathBuf,
    ident: String,
    facility: i32,
}

const SOCKET: &str = if cfg!(target_os = "macos") { "/var/run/syslog" } else { "/dev/log" };

impl Syslog {
    /// Creates the sending socket, or returns `None` on failure.
    pub(crate) fn open(ident: &str, facility: i32) -> Option<Self> {
        Self::at(Path::new(SOCKET), ident, facility)
    }

    fn at(path: &Path, ident: &str, facility: i32) -> Option<Self> {
        let socket = UnixDatagram::unbound().ok()?;
        // A slow logger must not block the server.
        socket.set_nonblocking(true).ok()?;
        Some(Self { socket, path: path.to_owned(), ident: ident.to_owned(), facility })
    }

    /// Sends one log line to syslog.
    pub(crate) fn send(&self, level: LogLevel, stamp: &Stamp, text: &str) {
        let severity = match level {
            LogLevel::Debug => 7,
            LogLevel::Verbose => 6,
            LogLevel::Notice | LogLevel::Nothing => 5,
            LogLevel::Warning => 4,
        };
        let line = format!(
            "<{}>{} {}[{}]: {text}",
            self.facility + severity,
            stamp.syslog(),
            self.ident,
            ochre_os::process::id()
        );
        // A line that cannot be sent is dropped.
        drop(self.socket.send_to(line.as_bytes(), &self.path));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch_dir;

    #[test]
    fn a_line_is_sent_in_the_syslog_format() {
        let dir = scratch_dir("syslog");
        let path = dir.join("log");
        let logger = UnixDatagram::bind(&path).unwrap();
        let syslog = Syslog::at(&path, "redis", 128).unwrap();
        syslog.send(LogLevel::Notice, &Stamp::of(0, &jiff::tz::TimeZone::UTC), "ready");
        let mut buf = [0; 200];
        let bytes = logger.recv(&mut buf).unwrap();
        let expected = format!("<133>Jan  1 00:00:00 redis[{}]: ready", std::process::id());
        assert_eq!(String::from_utf8_lossy(&buf[..bytes]), expected);
        drop(logger);
        // Sending without a listener is harmless.
        syslog.send(LogLevel::Warning, &Stamp::of(0, &jiff::tz::TimeZone::UTC), "lost");
        drop(std::fs::remove_dir_all(dir));
    }
}
