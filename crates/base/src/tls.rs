//! The options from which TLS acceptors and connectors are built.
//!
//! The crate `config` fills them and the crate `net` reads them. Neither imports the other.

use std::path::PathBuf;

/// Whether clients must present a certificate (`tls-auth-clients`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Verify {
    /// No client certificate is requested.
    No,
    /// A client certificate is optional, but must be valid if sent.
    Optional,
    /// A valid client certificate is required.
    #[default]
    Yes,
}

/// Size and lifetime of the session cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionLimits {
    /// Maximum number of cached sessions, at least 1.
    pub entries: usize,
    /// Session lifetime in seconds.
    pub seconds: u64,
}

/// The TLS options. Each field names its directive.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Options {
    /// Path of the server's certificate, followed by any intermediates (`tls-cert-file`).
    pub cert_file: Option<PathBuf>,
    /// Path of the server's private key (`tls-key-file`).
    pub key_file: Option<PathBuf>,
    /// Passphrase of the server's private key (`tls-key-file-pass`); empty for none.
    pub key_pass: Vec<u8>,
    /// Path of the certificate that replaces `cert_file` for outbound connections
    /// (`tls-client-cert-file`).
    pub client_cert_file: Option<PathBuf>,
    /// Path of the private key for outbound connections (`tls-client-key-file`).
    pub client_key_file: Option<PathBuf>,
    /// Passphrase of the private key for outbound connections (`tls-client-key-file-pass`).
    pub client_key_pass: Vec<u8>,
    /// File of trusted CA certificates (`tls-ca-cert-file`).
    pub ca_file: Option<PathBuf>,
    /// Directory of trusted CA certificates (`tls-ca-cert-dir`).
    pub ca_dir: Option<PathBuf>,
    /// Whether clients must present a certificate (`tls-auth-clients`).
    pub verify: Verify,
    /// Whether a server's certificate must name the host that was dialled (`tls-verify-host`).
    pub verifies_host: bool,
    /// Allowed TLS versions (`tls-protocols`); empty for the default.
    pub protocols: String,
    /// Allowed TLS 1.2 ciphers (`tls-ciphers`); empty for the default.
    pub ciphers: String,
    /// Allowed TLS 1.3 cipher suites (`tls-ciphersuites`); empty for the default.
    pub cipher_suites: String,
    /// Whether the server's cipher order takes precedence (`tls-prefer-server-ciphers`).
    pub prefer_server_ciphers: bool,
    /// The session cache limits; `None` if `tls-session-caching` is off.
    pub sessions: Option<SessionLimits>,
}
