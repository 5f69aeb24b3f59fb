//! Readiness notification for service managers (`supervised`).
//!
//! - systemd names a datagram socket in `NOTIFY_SOCKET`, a path or, after `@`, an abstract name; it
//!   is sent `READY=1` and `STOPPING=1`. During loading and the final save, the server sends its
//!   status and extends the timeout ([`Busy`]). Otherwise systemd would kill a large server.
//! - Upstart sets `UPSTART_JOB` (`expect stop`) and waits until the process stops itself, then
//!   resumes it.
//!
//! A supervised process does not daemonize. Failure: send errors are logged.
//!
//! Source: sd_notify(3); behaviour of redis-server 7.0.15.

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use ochre_config::snapshot::Supervised;
use ochre_os::channel::{RecvTimeoutError, Sender, channel};
use ochre_os::{platform, thread};
use rustix::process::{Signal, getpid, kill_process};

/// Interval between timeout extensions.
const EXTEND_EVERY: Duration = Duration::from_secs(10);
/// Length of each timeout extension in microseconds. Long enough to survive several missed ones.
const EXTEND_US: u64 = 60_000_000;

/// The service manager of the process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Manager {
    /// No service manager.
    Nobody,
    /// Upstart, which is notified by a stop signal.
    Upstart,
    /// systemd, listening on this address.
    Systemd(String),
}

impl Manager {
    /// Detects the service manager for `mode`. `variable` reads an environment variable.
    pub(crate) fn find(mode: Supervised, variable: impl Fn(&str) -> Option<String>) -> Self {
        let variable = |name: &str| variable(name).filter(|text| !text.is_empty());
        let upstart = || variable("UPSTART_JOB").map(|_| Self::Upstart);
        let systemd = || variable("NOTIFY_SOCKET").map(Self::Systemd);
        let (found, missing) = match mode {
            Supervised::No => return Self::Nobody,
            Supervised::Auto => return upstart().or_else(systemd).unwrap_or(Self::Nobody),
            Supervised::Upstart => (upstart(), "upstart supervision requested, but UPSTART_JOB"),
            Supervised::Systemd => (systemd(), "systemd supervision requested, but NOTIFY_SOCKET"),
        };
        found.unwrap_or_else(|| {
            crate::process::log::warning(&format!("{missing} not found"));
            Self::Nobody
        })
    }

    /// The manager's name in INFO.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Nobody => "no",
            Self::Upstart => "upstart",
            Self::Systemd(_) => "systemd",
        }
    }

    /// Signals readiness to Upstart by stopping the process. Called before startup.
    pub(crate) fn begin(&self) {
        if *self == Self::Upstart {
            crate::process::log::notice("supervised by upstart, will stop to signal readiness");
            if let Err(error) = kill_process(getpid(), Signal::STOP) {
                crate::process::log::warning(&format!(
                    "Failed to signal readiness to upstart: {error}"
                ));
            }
        }
    }

    /// Notifies the manager that the server accepts connections.
    pub(crate) fn ready(&self) {
        self.send_state("STATUS=Ready to accept connections\nREADY=1\n");
    }

    /// Notifies the manager of the shutdown.
    pub(crate) fn stopping(&self) {
        self.send_state("STOPPING=1\n");
    }

    /// Reports a status to systemd and extends its timeout until the guard is dropped.
    pub(crate) fn busy(&self, what: &'static str) -> Option<Busy> {
        let Self::Systemd(_) = self else { return None };
        let (over, is_over) = channel();
        let manager = self.clone();
        let state = format!("STATUS={what}\nEXTEND_TIMEOUT_USEC={EXTEND_US}\n");
        // The thread may start so late that its first message would follow the caller's next one.
        self.send_state(&state);
        let spawned = thread::spawn("supervise", move || {
            while is_over.recv_timeout(EXTEND_EVERY) == Err(RecvTimeoutError::Timeout) {
                manager.send_state(&state);
            }
        });
        if let Err(error) = &spawned {
            crate::process::log::warning(&format!(
                "Cannot extend the systemd timeout: failed to start a thread: {error}"
            ));
        }
        spawned.ok().map(|_| Busy { _over: over })
    }

    fn send_state(&self, state: &str) {
        let Self::Systemd(address) = self else { return };
        if let Err(error) = notify(address, state) {
            let reason = crate::process::reason(&error);
            crate::process::log::warning(&format!(
                "systemd supervision error: {address}: {reason}"
            ));
        }
    }
}

/// Guard for a long operation: see [`Manager::busy`]. Dropping it stops its thread.
#[derive(Debug)]
pub(crate) struct Busy {
    _over: Sender<()>,
}

fn notify(address: &str, state: &str) -> io::Result<()> {
    let address = match address.strip_prefix('@') {
        Some(name) => platform::abstract_address(name)?,
        None => SocketAddr::from_pathname(address)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch_dir;

    fn find(mode: Supervised, set: &[(&str, &str)]) -> Manager {
        Manager::find(mode, |name| {
            set.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn the_service_manager_is_detected_from_the_environment() {
        let socket = ("NOTIFY_SOCKET", "/run/s");
        let job = ("UPSTART_JOB", "x");
        let systemd = Manager::Systemd("/run/s".into());
        assert_eq!(find(Supervised::No, &[socket, job]), Manager::Nobody);
        assert_eq!(find(Supervised::Auto, &[socket]), systemd);
        assert_eq!(find(Supervised::Auto, &[job, socket]), Manager::Upstart);
        assert_eq!(find(Supervised::Auto, &[]), Manager::Nobody);
        assert_eq!(find(Supervised::Systemd, &[job]), Manager::Nobody);
        assert_eq!(find(Supervised::Systemd, &[("NOTIFY_SOCKET", "")]), Manager::Nobody);
        assert_eq!(find(Supervised::Systemd, &[socket]).name(), "systemd");
        assert_eq!(find(Supervised::Upstart, &[job]).name(), "upstart");
    }

    #[test]
    fn systemd_is_notified_by_socket_path_or_abstract_name() {
        let dir = scratch_dir("notify");
        let path = dir.join("notify");
        let name = format!("ochre-unit-{}", std::process::id());
        let mut sockets = vec![(UnixDatagram::bind(&path).unwrap(), path.display().to_string())];
        if !platform::IS_PORTABLE {
            let address = platform::abstract_address(&name).unwrap();
            sockets.push((UnixDatagram::bind_addr(&address).unwrap(), format!("@{name}")));
        }

        for (socket, address) in sockets {
            let manager = Manager::Systemd(address);
            manager.ready();
            manager.stopping();
            let received = || {
                let mut buf = [0; 100];
                let bytes = socket.recv(&mut buf).unwrap();
                String::from_utf8_lossy(&buf[..bytes]).into_owned()
            };
            assert!(received().lines().any(|line| line == "READY=1"));
            assert_eq!(received(), "STOPPING=1\n");
            let busy = manager.busy("Loading");
            assert_eq!(received(), "STATUS=Loading\nEXTEND_TIMEOUT_USEC=60000000\n");
            drop(busy);
        }
        Manager::Systemd("/no/such/socket".into()).ready();
        drop(std::fs::remove_dir_all(dir));
    }
}
