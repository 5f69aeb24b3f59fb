//! TLS options, independent of the configuration syntax.
//!
//! Relative paths are resolved from the working directory. A [`Stamp`] detects file changes by size
//! and modification time.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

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

/// A file's modification time and size; `None` if its metadata is unreadable.
type FileStamp = Option<(SystemTime, u64)>;

/// Sizes and modification times of the files in [`Options`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stamp(Vec<(PathBuf, FileStamp)>);

impl Options {
    /// Reads the metadata of all configured files, including those in the CA directory.
    pub fn stamp(&self) -> Stamp {
        let files = [
            &self.cert_file,
            &self.key_file,
            &self.client_cert_file,
            &self.client_key_file,
            &self.ca_file,
        ];
        let mut paths: Vec<PathBuf> = files.into_iter().flatten().cloned().collect();
        if let Some(folder) = &self.ca_dir {
            paths.extend(files_of(folder).unwrap_or_default());
        }
        Stamp(paths.into_iter().map(|path| (path.clone(), look(&path))).collect())
    }
}

fn look(path: &Path) -> FileStamp {
    let meta = fs::metadata(path).ok()?;
    Some((meta.modified().ok()?, meta.len()))
}

/// Lists a directory's regular files, following symbolic links, sorted by name.
pub(super) fn files_of(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_file() {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_changes_with_its_files() {
        let folder = std::env::temp_dir().join(format!("ochre-stamp-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let cert = folder.join("cert");
        fs::write(&cert, b"one").unwrap();
        let options = Options {
            cert_file: Some(cert.clone()),
            key_file: Some(folder.join("missing")),
            ca_dir: Some(folder.clone()),
            ..Options::default()
        };
        let first = options.stamp();
        assert_eq!(first, options.stamp());
        fs::write(&cert, b"longer").unwrap();
        let second = options.stamp();
        assert_ne!(first, second);
        fs::write(folder.join("another"), b"").unwrap();
        assert_ne!(second, options.stamp());
        fs::remove_dir_all(folder).unwrap();
    }
}
