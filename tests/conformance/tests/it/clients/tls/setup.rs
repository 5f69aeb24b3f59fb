//! TLS test fixtures: a CA, certificate files, servers and clients.

use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ochre_testkit::{NO_PASSWORD, Server, TempDir, free_port};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, RootCertStore, StreamOwned};

/// Maximum attempts to bind a free port.
const PORTS_MAX: usize = 20;

/// Moves a server's TLS listener to a free port, and returns the port.
pub(crate) fn move_tls_port(server: &Server) -> u16 {
    let mut client = server.client();
    for _ in 0..PORTS_MAX {
        let port = free_port();
        let answer = client.shown(&format!("CONFIG SET tls-port {port}"));
        if answer.contains("OK") {
            return port;
        }
        assert!(answer.contains("Unable to listen"), "{answer}\n{}", server.log());
    }
    panic!("no free port");
}

/// A certificate and its key.
pub(crate) struct Identity {
    pub(crate) name: String,
    certificate: CertificateDer<'static>,
    pem: String,
    key: KeyPair,
}

/// A directory with `ca.crt`, `server.crt` and `server.key`, removed on drop.
pub(crate) struct Setup {
    dir: TempDir,
    authority: CertifiedIssuer<'static, KeyPair>,
    server: Identity,
}

/// A server with a TLS port.
pub(crate) struct TlsServer {
    pub(crate) plain: Server,
    pub(crate) port: u16,
}

impl Setup {
    pub(crate) fn new(name: &str) -> Self {
        Self::for_host(name, "localhost")
    }

    /// The server's certificate names `host`, which may be an IP address.
    pub(crate) fn for_host(name: &str, host: &str) -> Self {
        let dir = TempDir::new(&format!("tls-{name}"));
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, format!("authority of {name}"));
        let key = KeyPair::generate().unwrap();
        let authority = CertifiedIssuer::self_signed(params, key).unwrap();
        fs::write(dir.join("ca.crt"), authority.pem()).unwrap();
        let server = issue(&authority, "server", host);
        let setup = Self { dir, authority, server };
        setup.restore_server();
        setup
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The lines of a configuration file that name the certificates.
    pub(crate) fn directives(&self) -> String {
        let dir = self.dir().display();
        format!(
            "tls-cert-file {dir}/server.crt\ntls-key-file {dir}/server.key\ntls-ca-cert-file {dir}/ca.crt\n"
        )
    }

    /// Issues a certificate for `name`.
    pub(crate) fn issue(&self, name: &str) -> Identity {
        issue(&self.authority, name, "localhost")
    }

    /// Issues a certificate for `name` through two intermediates, which only `ca.crt` gets.
    pub(super) fn issue_indirectly(&self, name: &str) -> Identity {
        let intermediate = |name: &str, issuer: &CertifiedIssuer<'static, KeyPair>| {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.distinguished_name.push(DnType::CommonName, name);
            CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), issuer).unwrap()
        };
        let upper = intermediate("upper", &self.authority);
        let lower = intermediate("lower", &upper);
        fs::write(self.dir.join("ca.crt"), self.authority.pem() + &upper.pem() + &lower.pem())
            .unwrap();
        issue(&lower, name, "localhost")
    }

    /// Writes a certificate and its key into the directory, under its name.
    pub(crate) fn write(&self, identity: &Identity) {
        let path = |end: &str| self.dir.join(format!("{}.{end}", identity.name));
        // The certificate last: a reload between the two finds a pair that does not match, and tries again.
        fs::write(path("key"), identity.key.serialize_pem()).unwrap();
        fs::write(path("crt"), &identity.pem).unwrap();
    }

    /// Replaces the server certificate with that of `other`.
    pub(super) fn replace_server(&self, other: &Setup) {
        self.write(&other.server);
    }

    pub(super) fn restore_server(&self) {
        self.write(&self.server);
    }

    /// The command that sets a directive to a file of the directory.
    pub(crate) fn set(&self, name: &str, file: &str) -> String {
        format!("CONFIG SET {name} {}", self.dir.join(file).display())
    }

    /// Starts a server with the files of the directory.
    pub(crate) fn server(&self, options: &[&str]) -> TlsServer {
        let path = |file: &str| self.dir.join(file).display().to_string();
        let cert = path("server.crt");
        let key = path("server.key");
        let ca = path("ca.crt");
        // These clients send only the test's bytes and do not log in.
        let mut all = NO_PASSWORD.to_vec();
        all.extend(["--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-ca-cert-file", &ca]);
        all.extend_from_slice(options);
        let plain = Server::ochre(&all);
        let port = move_tls_port(&plain);
        TlsServer { plain, port }
    }

    /// The configuration of a client that trusts this authority.
    pub(crate) fn client_config(&self, own: Option<&Identity>) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.authority.der().clone()).unwrap();
        #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds fast")]
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        Arc::new(match own {
            None => builder.with_no_client_auth(),
            Some(own) => {
                let key = PrivatePkcs8KeyDer::from(own.key.serialize_der());
                builder.with_client_auth_cert(vec![own.certificate.clone()], key.into()).unwrap()
            }
        })
    }

    /// Connects and completes the client's handshake. The server may still reject the certificate.
    pub(super) fn client_unasked(
        &self,
        server: &TlsServer,
        own: Option<&Identity>,
    ) -> io::Result<TlsClient> {
        TlsClient::connect(server.port, &self.client_config(own))
    }

    /// Connects and verifies that the server replies.
    pub(super) fn try_client(
        &self,
        server: &TlsServer,
        own: Option<&Identity>,
    ) -> io::Result<TlsClient> {
        let mut client = self.client_unasked(server, own)?;
        client.0.write_all(b"PING\r\n")?;
        let mut answer = [0; 7];
        client.0.read_exact(&mut answer)?;
        assert_eq!(&answer, b"+PONG\r\n");
        Ok(client)
    }

    pub(super) fn client(&self, server: &TlsServer, own: Option<&Identity>) -> TlsClient {
        self.try_client(server, own).unwrap()
    }

    /// The first bytes of a handshake.
    pub(super) fn client_hello(&self, own: &Identity) -> Vec<u8> {
        let mut hello = Vec::new();
        new_connection(&self.client_config(Some(own))).write_tls(&mut hello).unwrap();
        hello
    }

    /// A client that sends its handshake byte by byte.
    pub(super) fn slow_client(&self, server: &TlsServer, own: &Identity) -> TlsClient {
        let mut tls = new_connection(&self.client_config(Some(own)));
        let mut tcp = connect(server.port).unwrap();
        while tls.is_handshaking() || tls.wants_write() {
            let mut records = Vec::new();
            while tls.wants_write() {
                tls.write_tls(&mut records).unwrap();
            }
            for byte in records {
                tcp.write_all(&[byte]).unwrap();
            }
            if tls.is_handshaking() {
                tls.read_tls(&mut tcp).unwrap();
                tls.process_new_packets().unwrap();
            }
        }
        TlsClient(StreamOwned::new(tls, tcp))
    }
}

fn issue(authority: &CertifiedIssuer<'static, KeyPair>, name: &str, host: &str) -> Identity {
    let mut params = CertificateParams::new([host.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    let uri = format!("urn:ochre:user:{name}");
    params.subject_alt_names.push(SanType::URI(uri.try_into().unwrap()));
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, authority).unwrap();
    Identity {
        name: name.to_owned(),
        pem: certificate.pem(),
        certificate: certificate.der().clone(),
        key,
    }
}

fn new_connection(config: &Arc<ClientConfig>) -> ClientConnection {
    let name = ServerName::try_from("localhost").unwrap();
    ClientConnection::new(Arc::clone(config), name).unwrap()
}

fn connect(port: u16) -> io::Result<TcpStream> {
    let tcp = TcpStream::connect(("127.0.0.1", port))?;
    tcp.set_nodelay(true)?;
    tcp.set_read_timeout(Some(Duration::from_secs(60)))?;
    tcp.set_write_timeout(Some(Duration::from_secs(60)))?;
    Ok(tcp)
}

/// A blocking TLS test client.
pub(crate) struct TlsClient(StreamOwned<ClientConnection, TcpStream>);

impl TlsClient {
    /// Connects and does the handshake, as far as this side sees it.
    pub(crate) fn connect(port: u16, config: &Arc<ClientConfig>) -> io::Result<Self> {
        let mut stream = StreamOwned::new(new_connection(config), connect(port)?);
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock)?;
        }
        Ok(Self(stream))
    }

    pub(super) fn was_resumed(&self) -> bool {
        self.0.conn.handshake_kind() == Some(HandshakeKind::Resumed)
    }

    pub(super) fn tcp(&mut self) -> &mut TcpStream {
        &mut self.0.sock
    }

    /// Encrypts `bytes` into TLS records without sending them.
    pub(super) fn seal(&mut self, bytes: &[u8], records: &mut Vec<u8>) {
        self.0.conn.writer().write_all(bytes).unwrap();
        while self.0.conn.wants_write() {
            self.0.conn.write_tls(records).unwrap();
        }
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).unwrap();
        self.0.flush().unwrap();
    }

    /// Reads exactly these bytes.
    pub(super) fn expect(&mut self, expected: &[u8]) {
        let mut got = vec![0; expected.len()];
        self.0.read_exact(&mut got).unwrap();
        if got != expected {
            let at = got.iter().zip(expected).position(|(got, want)| got != want).unwrap();
            let show = |bytes: &[u8]| {
                let end = bytes.len().min(at + 60);
                String::from_utf8_lossy(&bytes[at..end]).into_owned()
            };
            panic!("at byte {at}: got {:?}, expected {:?}", show(&got), show(expected));
        }
    }

    pub(crate) fn talk(&mut self, asked: &[u8], expected: &[u8]) {
        self.send(asked);
        self.expect(expected);
    }

    /// Reads until these bytes have come.
    pub(crate) fn until(&mut self, end: &[u8]) {
        let mut got = Vec::new();
        while !got.ends_with(end) {
            let mut byte = [0];
            self.0.read_exact(&mut byte).unwrap();
            got.push(byte[0]);
        }
    }

    /// Reads one bulk string.
    pub(crate) fn bulk(&mut self) -> String {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n") {
            let mut byte = [0];
            self.0.read_exact(&mut byte).unwrap();
            head.push(byte[0]);
        }
        let head = String::from_utf8(head).unwrap();
        let digits = head.trim_end().strip_prefix('$').unwrap_or_else(|| panic!("{head}"));
        let mut text = vec![0; digits.parse::<usize>().unwrap() + 2];
        self.0.read_exact(&mut text).unwrap();
        text.truncate(text.len() - 2);
        String::from_utf8(text).unwrap()
    }

    /// Waits for the disconnect. Returns whether the server sent close_notify.
    pub(super) fn is_closed_cleanly(&mut self) -> bool {
        matches!(self.0.read(&mut [0; 16]), Ok(0))
    }

    /// Waits for a disconnect, with or without close_notify.
    pub(super) fn is_closed(&mut self) -> bool {
        !matches!(self.0.read(&mut [0; 16]), Ok(1..))
    }
}
