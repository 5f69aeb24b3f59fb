//! The certificate of the jobs and benchmarks that use TLS.

use anyhow::Result;
use ochre_testkit::TempDir;
use rcgen::{CertificateParams, DnType, KeyPair};
use std::fs;

/// A self-signed certificate with its key, in a temporary directory.
#[derive(Debug)]
pub struct Certificate(TempDir);

impl Certificate {
    /// Makes a new one.
    pub fn new() -> Result<Self> {
        let mut params = CertificateParams::new(["localhost".to_owned(), "127.0.0.1".to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, "localhost");
        let signing_key = KeyPair::generate()?;
        let cert = params.self_signed(&signing_key)?;

        let dir = TempDir::new("bench-tls");
        fs::write(dir.join("server.crt"), cert.pem())?;
        fs::write(dir.join("server.key"), signing_key.serialize_pem())?;
        Ok(Self(dir))
    }

    /// Options of a server that listens for TLS on a port.
    pub fn server_options(&self, port: u16) -> Vec<String> {
        let path = |file: &str| self.0.join(file).display().to_string();
        let words = [
            ("--tls-port", port.to_string()),
            ("--tls-cert-file", path("server.crt")),
            ("--tls-key-file", path("server.key")),
            ("--tls-ca-cert-file", path("server.crt")),
            ("--tls-auth-clients", "no".to_owned()),
        ];
        words.into_iter().flat_map(|(name, value)| [name.to_owned(), value]).collect()
    }

    /// The benchmark client's TLS arguments.
    pub fn client_words(&self) -> Vec<String> {
        let file = self.0.join("server.crt").display().to_string();
        vec!["--tls".to_owned(), "--cacert".to_owned(), file]
    }
}
