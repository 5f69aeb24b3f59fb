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

use ochre_config::snapshot::{TlsClients, TlsSettings, TlsUser};
use ochre_config::{Id, Settings, table};
use ochre_net::socket::Socket;
use ochre_net::tls::config::{ConfigError, Made};
use ochre_net::tls::{
    Acceptor, Connector, Options, SessionLimits, Stamp, TlsStream, Verify, subject,
};
use ochre_os::sync::{Mutex, MutexGuard};

use crate::process::{instance, log};

/// Session cache size when no limit is configured. Its memory is bounded separately.
const SESSIONS_MAX: usize = 1 << 20;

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
    /// Time of the last file check, in Unix milliseconds.
    looked_ms: i64,
    /// A file check is in progress.
    looking: bool,
}

/// The TLS acceptor and connector.
#[derive(Debug, Default)]
struct Both {
    /// The acceptor; `None` without a TLS port.
    acceptor: Option<Acceptor>,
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

/// Whether changing this directive requires rebuilding the TLS configuration.
pub(crate) fn concerns(id: Id) -> bool {
    let apart =
        const { [table::id("tls-auth-clients-user"), table::id("tls-auto-reload-interval")] };
    let console = const { [table::id("console-tls"), table::id("console-port")] };
    (id.directive().name.starts_with("tls-") && !apart.contains(&id)) || console.contains(&id)
}

/// Converts the settings to the TLS layer's options.
fn options(settings: &TlsSettings) -> Options {
    let sessions = SessionLimits {
        entries: match settings.session_cache_entries {
            0 => SESSIONS_MAX,
            entries => entries.min(SESSIONS_MAX),
        },
        seconds: settings.session_cache_timeout_s,
    };
    Options {
        cert_file: settings.cert_file.clone(),
        key_file: settings.key_file.clone(),
        key_pass: settings.key_pass.clone(),
        client_cert_file: settings.client_cert_file.clone(),
        client_key_file: settings.client_key_file.clone(),
        client_key_pass: settings.client_key_pass.clone(),
        ca_file: settings.ca_file.clone(),
        ca_dir: settings.ca_dir.clone(),
        verify: match settings.clients {
            TlsClients::No => Verify::No,
            TlsClients::Optional => Verify::Optional,
            TlsClients::Yes => Verify::Yes,
        },
        verifies_host: settings.verifies_host,
        protocols: settings.protocols.clone(),
        ciphers: settings.ciphers.clone(),
        cipher_suites: settings.cipher_suites.clone(),
        prefer_server_ciphers: settings.prefer_server_ciphers,
        sessions: settings.session_caching.then_some(sessions),
    }
}

/// Selects whether to build the acceptor and the connector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Wanted {
    acceptor: bool,
    connector: bool,
}

fn wanted(settings: &TlsSettings) -> Wanted {
    Wanted {
        acceptor: settings.port != 0 || settings.console,
        connector: settings.replication || settings.cluster,
    }
}

/// Builds the TLS configuration from its files, logging any warnings.
fn make(options: &Options, wanted: Wanted) -> Result<Both, CannotConfigure> {
    let mut told = Vec::new();
    let mut both = || -> Result<Both, ConfigError> {
        Ok(Both {
            acceptor: match wanted.acceptor {
                true => Some(noted(Acceptor::new(options)?, &mut told)),
                false => None,
            },
            connector: match wanted.connector {
                true => Some(noted(Connector::new(options)?, &mut told)),
                false => None,
            },
        })
    };
    let made = both();
    told.iter().for_each(|line| log::notice(line));
    made.map_err(|error| {
        log::warning(&error.to_string());
        CannotConfigure
    })
}

/// Logs each warning of a build once and returns the result.
fn noted<T>(made: Made<T>, told: &mut Vec<String>) -> T {
    for line in made.notices {
        if !told.contains(&line) {
            told.push(line);
        }
    }
    made.made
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
        let options = options(&settings.tls);
        let stamp = Some(options.stamp());
        Ok(Prepared { made: make(&options, wanted)?, stamp })
    }

    /// Installs a configuration and returns the previous one, for rollback.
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
        let acceptor = acceptor.ok_or_else(|| io::Error::other("TLS is not configured"))?;
        Ok(Socket::Tls(Box::new(TlsStream::accept(stream, &acceptor)?)))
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
    pub(crate) fn reload_when_due(&'static self, settings: &TlsSettings, now_ms: i64) {
        let interval_ms = settings.reload_interval_s.saturating_mul(1000);
        let wanted = wanted(settings);
        if interval_ms == 0 || !(wanted.acceptor || wanted.connector) {
            return;
        }
        let version = {
            let mut state = self.state();
            if state.looking || now_ms.abs_diff(state.looked_ms) < interval_ms {
                return;
            }
            (state.looking, state.looked_ms) = (true, now_ms);
            state.version
        };
        let options = options(settings);
        let started = instance::spawn("tls-reload", move || {
            self.reload(&options, wanted, version);
            self.state().looking = false;
        });
        if let Err(error) = started {
            log::warning(&format!(
                "Cannot check the TLS files for changes: failed to start a thread: {error}"
            ));
            self.state().looking = false;
        }
    }

    fn reload(&self, options: &Options, wanted: Wanted, version: u64) {
        let stamp = options.stamp();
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
    use ochre_config::{Config, Surroundings};

    fn settings() -> Settings {
        let surroundings = Surroundings { cores: 1, folder: "/".into() };
        Settings::of(&Config::new(&surroundings))
    }

    #[test]
    fn settings_in_other_words() {
        let mut settings = settings();
        let made = options(&settings.tls);
        assert_eq!(made.verify, Verify::Yes);
        assert_eq!(made.sessions, Some(SessionLimits { entries: 20480, seconds: 300 }));
        settings.tls.session_cache_entries = 0;
        settings.tls.clients = TlsClients::No;
        let made = options(&settings.tls);
        assert_eq!(made.sessions.map(|limits| limits.entries), Some(SESSIONS_MAX));
        assert_eq!(made.verify, Verify::No);
        settings.tls.session_caching = false;
        assert_eq!(options(&settings.tls).sessions, None);
    }

    #[test]
    fn without_a_port_or_links_there_is_nothing_to_make() {
        let mut settings = settings();
        let nothing = Tls::prepare(&settings).unwrap();
        assert!(nothing.made.acceptor.is_none() && nothing.made.connector.is_none());
        let tls = Tls::default();
        tls.put(nothing);
        assert!(tls.connector("localhost").is_err());
        settings.tls.port = 1;
        assert_eq!(wanted(&settings.tls), Wanted { acceptor: true, connector: false });
        assert_eq!(Tls::prepare(&settings).map(drop), Err(CannotConfigure));
        (settings.tls.port, settings.tls.replication) = (0, true);
        assert_eq!(wanted(&settings.tls), Wanted { acceptor: false, connector: true });
        assert_eq!(Tls::prepare(&settings).map(drop), Err(CannotConfigure));
        (settings.tls.replication, settings.tls.cluster) = (false, true);
        assert_eq!(wanted(&settings.tls), Wanted { acceptor: false, connector: true });
        assert!(concerns(table::id("tls-replication")) && concerns(table::id("tls-cluster")));
        assert!(concerns(table::id("tls-cert-file")) && concerns(table::id("tls-port")));
        assert!(!concerns(table::id("port")) && !concerns(table::id("tls-auth-clients-user")));
    }
}
