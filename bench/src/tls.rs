//! The setup of a TLS workload: a certificate, ports, and a client and a peer with TLS support.
//!
//! Peer binaries often lack TLS. Debian's redis-server or redis-benchmark then replaces them, and
//! the result row names a replaced server. Both servers use the same client and default TLS
//! settings.
//!
//! Without a TLS-capable peer and client, the workload is skipped with a message.

use crate::options::Options;
use anyhow::{Context, Result};
use ochre_testkit::server::in_path;
use ochre_testkit::{Program, TempDir, free_port};
use rcgen::{CertificateParams, DnType, KeyPair};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A directive's name, which only a server with TLS has in its binary.
const DIRECTIVE: &[u8] = b"tls-auth-clients";

/// The certificate, programs and ports of a TLS workload.
#[derive(Debug)]
pub(crate) struct Tls {
    certificate: Certificate,
    /// The peer, or Debian's redis-server if the peer lacks TLS.
    pub(crate) peer: Program,
    /// A suffix for the row's label.
    pub(crate) note: String,
    /// The benchmark client used for both servers.
    pub(crate) client: PathBuf,
    /// The servers' ports: ours and the peer's.
    pub(crate) ports: [u16; 2],
}

impl Tls {
    /// Creates a certificate and selects the programs; `None` if they lack TLS support.
    pub(crate) fn new(options: &Options) -> Result<Option<Tls>> {
        let Some((peer, note)) = peer(options)? else {
            println!("no peer with TLS: install redis-server");
            return Ok(None);
        };
        let client = [Some(options.client.clone()), in_path("redis-benchmark")];
        let Some(client) = client.into_iter().flatten().find(|client| client_knows_tls(client))
        else {
            println!("no client with TLS: install redis-tools");
            return Ok(None);
        };
        let certificate = Certificate::new()?;
        let ports = [free_port(), free_port()];
        Ok(Some(Tls { certificate, peer, note, client, ports }))
    }

    /// Options of a server that listens for TLS on a port.
    pub(crate) fn server_options(&self, port: u16) -> Vec<String> {
        self.certificate.server_options(port)
    }

    /// The benchmark client's TLS arguments.
    pub(crate) fn client_words(&self) -> Vec<String> {
        let file = self.certificate.0.join("server.crt").display().to_string();
        vec!["--tls".to_owned(), "--cacert".to_owned(), file]
    }
}

/// A self-signed certificate and its key, in a directory of their own.
#[derive(Debug)]
pub(crate) struct Certificate(TempDir);

impl Certificate {
    pub(crate) fn new() -> Result<Self> {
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
    pub(crate) fn server_options(&self, port: u16) -> Vec<String> {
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
}

/// Selects a TLS-capable peer, and returns it with its label suffix.
fn peer(options: &Options) -> Result<Option<(Program, String)>> {
    let path = options.peer.find().context("the peer is gone")?;
    if knows(&path, DIRECTIVE)? {
        return Ok(Some((options.peer.clone(), String::new())));
    }
    let Some(path) = Program::Redis7.find() else { return Ok(None) };
    if !knows(&path, DIRECTIVE)? {
        return Ok(None);
    }
    let version = Program::Redis7.version().unwrap_or_default();
    Ok(Some((Program::At(path), format!(" (B: redis-server {version})"))))
}

/// Whether the binary at `path` contains `needle`.
fn knows(path: &Path, needle: &[u8]) -> Result<bool> {
    let bytes = fs::read(path).with_context(|| format!("reading {}", path.display()))?;
    Ok(bytes.windows(needle.len()).any(|window| window == needle))
}

/// Whether a benchmark client lists `--tls` among its options.
fn client_knows_tls(client: &Path) -> bool {
    let Ok(output) = Command::new(client).arg("--help").output() else { return false };
    let text = [output.stdout, output.stderr].concat();
    String::from_utf8_lossy(&text).contains("--tls ")
}
