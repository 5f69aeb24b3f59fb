//! The current TLS acceptor and connector, and their reloading.
//!
//! Both are built at startup, when CONFIG SET changes a TLS directive, and when the files change
//! (`tls-auto-reload-interval`). Existing connections keep their configuration. If a rebuild fails,
//! the old configuration stays and the error is logged.
//!
//! Lock: one mutex, a leaf; held to copy or replace a pointer, once for each connection that is
//! accepted or opened. Files are read before it is taken. Thread: `tls-reload`, while checking the
//! files.

use std::io;
use std::sync::Arc;

use ochre_base::clock::SteadyTime;
use ochre_config::Settings;
use ochre_config::snapshot::{TlsSettings, TlsUser};
use ochre_net::socket::Socket;
use ochre_net::tls::config::{ConfigError, Made};
use ochre_net::tls::{Acceptor, Connector, Options, Stamp, TlsStream, Verify, subject};
use ochre_os::sync::{Mutex, MutexGuard};

use crate::process::{instance, log};

/// The server's reloadable TLS configuration.
#[derive(Debug, Default)]
pub(crate) struct Tls {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    made: Both,
    /// Incremented by CONFIG SET, so that a reload based on older settings is discarded.
    version: u64,
    /// Metadata of the files at the last read attempt.
    stamp: Option<Stamp>,
    /// Time of the last file check.
    checked_ms: SteadyTime,
    /// A file check is in progress.
    is_checking: bool,
}

/// The TLS acceptor and connector.
#[derive(Debug, Default)]
struct Both {
    /// The acceptor; `None` without a TLS port.
    acceptor: Option<Acceptor>,
    /// The acceptor of the cluster bus; `None` without `tls-cluster`.
    bus: Option<Acceptor>,
    /// The connector; `None` if no link uses TLS.
    connector: Option<Connector>,
}

/// A TLS configuration that is built but not installed. May be empty.
#[derive(Debug)]
pub(crate) struct Prepared {
    made: Both,
    stamp: Option<Stamp>,
}

/// TLS configuration failed; the cause has been logged.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CannotConfigure;

/// Selects whether to build the acceptor and the connector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Wanted {
    acceptor: bool,
    bus: bool,
    connector: bool,
}

fn wanted(settings: &TlsSettings) -> Wanted {
    Wanted {
        acceptor: settings.port != 0 || settings.primary_port != 0 || settings.console,
        bus: settings.cluster && settings.port != 0,
        connector: settings.replication || settings.cluster,
    }
}

/// Builds the TLS configuration from its files, logging any warnings.
fn make(options: &Options, wanted: Wanted) -> Result<Both, CannotConfigure> {
    let mut notices = Vec::new();
    let built = build(options, wanted, &mut notices);
    for line in &notices {
        log::notice(line);
    }
    built.map_err(|error| {
        log::warning(&error.to_string());
        CannotConfigure
    })
}

fn build(
    options: &Options,
    wanted: Wanted,
    notices: &mut Vec<String>,
) -> Result<Both, ConfigError> {
    let mut both = Both::default();
    if wanted.acceptor {
        both.acceptor = Some(noted(Acceptor::new(options)?, notices));
    }
    if wanted.bus {
        // The bus has no password, so only the certificate keeps strangers out, whatever `tls-auth-clients` says.
        let options = Options { verify: Verify::Yes, ..options.clone() };
        both.bus = Some(noted(Acceptor::new(&options)?, notices));
    }
    if wanted.connector {
        let connector = noted(Connector::new(options)?, notices);
        if wanted.bus {
            connector.check_purpose()?;
        }
        both.connector = Some(connector);
    }
    Ok(both)
}

/// Adds the new notices of a build to `notices`, and returns the built value.
fn noted<T>(made: Made<T>, notices: &mut Vec<String>) -> T {
    for line in made.notices {
        if !notices.contains(&line) {
            notices.push(line);
        }
    }
    made.made
}

fn accept_with(
    acceptor: Option<Acceptor>,
    stream: Arc<ochre_os::net::Socket>,
) -> io::Result<Socket> {
    let acceptor = acceptor.ok_or_else(|| io::Error::other("TLS is not configured"))?;
    Ok(Socket::Tls(Box::new(TlsStream::accept(stream, &acceptor)?)))
}

/// Candidate user names from the configured field of a client certificate.
pub(crate) fn user_names(user: TlsUser, certificate: &[u8]) -> Vec<Vec<u8>> {
    match user {
        TlsUser::Off => Vec::new(),
        TlsUser::CommonName => subject::common_name(certificate).into_iter().collect(),
        TlsUser::Uri => subject::uris(certificate),
    }
}

impl Tls {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Builds a TLS configuration without installing it.
    pub(crate) fn prepare(settings: &Settings) -> Result<Prepared, CannotConfigure> {
        let wanted = wanted(&settings.tls);
        if !wanted.acceptor && !wanted.connector {
            return Ok(Prepared { made: Both::default(), stamp: None });
        }
        let options = &settings.tls.options;
        let stamp = Some(Stamp::of(options));
        Ok(Prepared { made: make(options, wanted)?, stamp })
    }

    /// Installs a configuration, and returns the previous one for a rollback.
    pub(crate) fn put(&self, prepared: Prepared) -> Prepared {
        let mut state = self.state();
        state.version += 1;
        Prepared {
            made: std::mem::replace(&mut state.made, prepared.made),
            stamp: std::mem::replace(&mut state.stamp, prepared.stamp),
        }
    }

    /// Wraps an accepted connection in TLS. Its event loop performs the handshake.
    pub(crate) fn accept(&self, stream: Arc<ochre_os::net::Socket>) -> io::Result<Socket> {
        let acceptor = self.state().made.acceptor.clone();
        accept_with(acceptor, stream)
    }

    /// Like [`Tls::accept`], for a connection of the cluster bus, which must present a certificate.
    pub(crate) fn accept_node(&self, stream: Arc<ochre_os::net::Socket>) -> io::Result<Socket> {
        let acceptor = self.state().made.bus.clone();
        accept_with(acceptor, stream)
    }

    /// The end of the server certificate's validity, in Unix seconds; `None` without a TLS port.
    pub(crate) fn expiry_s(&self) -> Option<i64> {
        self.state().made.acceptor.as_ref()?.expiry_s()
    }

    /// The connector for a link to `host`. Available if any directive enables TLS for links.
    pub(crate) fn connector(&self, host: &str) -> io::Result<Connector> {
        let connector = self.state().made.connector.clone();
        let connector = connector.ok_or_else(|| io::Error::other("TLS is not configured"))?;
        connector.for_host(host).map_err(io::Error::other)
    }

    /// Checks the files for changes when due, on a separate thread.
    pub(crate) fn reload_when_due(&'static self, settings: &TlsSettings, now_ms: SteadyTime) {
        let interval_ms = settings.reload_interval_s.saturating_mul(1000);
        let wanted = wanted(settings);
        if interval_ms == 0 || !(wanted.acceptor || wanted.connector) {
            return;
        }

        let version = {
            let mut state = self.state();
            if state.is_checking || (now_ms - state.checked_ms).unsigned_abs() < interval_ms {
                return;
            }
            state.is_checking = true;
            state.checked_ms = now_ms;
            state.version
        };

        let options = settings.options.clone();
        let started = instance::spawn("tls-reload", move || {
            self.reload(&options, wanted, version);
            self.state().is_checking = false;
        });
        if let Err(error) = started {
            log::warning(&format!(
                "Cannot check the TLS files for changes: failed to start a thread: {error}"
            ));
            self.state().is_checking = false;
        }
    }

    fn reload(&self, options: &Options, wanted: Wanted, version: u64) {
        let stamp = Stamp::of(options);
        if self.state().stamp.as_ref() == Some(&stamp) {
            return;
        }
        let made = make(options, wanted);
        let mut state = self.state();
        if state.version != version {
            return;
        }
        // Report a failure once per file state: a file being replaced may be incomplete.
        state.stamp = Some(stamp);
        if let Ok(made) = made {
            state.made = made;
            drop(state);
            log::notice("TLS files changed: configuration reloaded.");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::configuration::Disk;
    use ochre_config::{Config, Environment};
    use ochre_net::tls::{SessionLimits, Verify};

    fn settings() -> Settings {
        let surroundings = Environment { cores: 1, dir: "/".into() };
        Settings::of(&Config::new(&surroundings))
    }

    #[test]
    fn tls_directives_are_translated_to_options() {
        let mut config = Config::new(&Environment { cores: 1, dir: "/".into() });
        let mut options_after = |lines: &str| {
            ochre_config::parse::load(&mut config, lines.as_bytes(), &Disk).unwrap();
            Settings::of(&config).tls.options
        };
        let options = options_after("");
        assert_eq!(options.verify, Verify::Yes);
        assert_eq!(options.sessions, Some(SessionLimits { entries: 20480, seconds: 300 }));
        let options = options_after("tls-session-cache-size 0\ntls-auth-clients no\n");
        assert_eq!(options.sessions.map(|limits| limits.entries), Some(1 << 20));
        assert_eq!(options.verify, Verify::No);
        assert_eq!(options_after("tls-session-caching no\n").sessions, None);
    }

    #[test]
    fn tls_is_configured_only_if_a_port_or_a_link_uses_it() {
        let mut settings = settings();
        let nothing = Tls::prepare(&settings).unwrap();
        assert!(nothing.made.acceptor.is_none() && nothing.made.connector.is_none());
        let tls = Tls::default();
        tls.put(nothing);
        assert!(tls.connector("localhost").is_err());
        settings.tls.port = 1;
        assert_eq!(wanted(&settings.tls), Wanted { acceptor: true, bus: false, connector: false });
        assert_eq!(Tls::prepare(&settings).map(drop), Err(CannotConfigure));
        settings.tls.port = 0;
        settings.tls.replication = true;
        assert_eq!(wanted(&settings.tls), Wanted { acceptor: false, bus: false, connector: true });
        assert_eq!(Tls::prepare(&settings).map(drop), Err(CannotConfigure));
        settings.tls.replication = false;
        settings.tls.cluster = true;
        assert_eq!(wanted(&settings.tls), Wanted { acceptor: false, bus: false, connector: true });
    }
}
