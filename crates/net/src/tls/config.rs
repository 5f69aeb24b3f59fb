//! Builds an [`Acceptor`] and a [`Connector`] from [`Options`].
//!
//! Everything is validated here: the key matches the certificate, the CAs load, and some cipher
//! remains. Non-fatal problems are returned as notices.
//!
//! Outbound connections verify the server's certificate chain. They verify its host name only with
//! [`Options::verifies_host`]: servers reach each other by changing addresses, and Redis and Valkey
//! verify no names.
//!
//! Limits: rustls supports only X.509 version 3 certificates, and keys are RSA of 2048 bits and
//! more, ECDSA on P-256 and P-384, or Ed25519. An encrypted key is PKCS #8
//! (`BEGIN ENCRYPTED PRIVATE KEY`) with PBES2.
//!
//! Source: the TLS directives of redis.conf 7.0 and valkey.conf 9.1, with their texts in the log.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pkcs8::{EncryptedPrivateKeyInfoRef, SecretDocument};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    SignatureScheme, SupportedProtocolVersion,
};

use super::ciphers;
use super::options::{Options, Verify, files_of};
use super::sessions::Sessions;
use crate::client::reason;

/// The TLS configuration for inbound connections. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Acceptor(pub(super) Arc<ServerConfig>, Option<i64>);

/// The TLS configuration for outbound connections. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Connector {
    pub(super) config: Arc<ClientConfig>,
    /// The name that is sent to the server (SNI), and verified if `verifies_host` is set.
    pub(super) name: Option<ServerName<'static>>,
    pub(super) verifies_host: bool,
    /// The certificate that this connector presents may identify only a server.
    is_server_only: bool,
}

/// A built configuration with notices for the operator.
#[derive(Debug)]
pub struct Made<T> {
    /// The built configuration.
    pub made: T,
    /// Non-fatal problems to log.
    pub notices: Vec<String>,
}

/// The reason [`Options`] are invalid.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// `tls-cert-file` is not set.
    #[error("No tls-cert-file configured!")]
    NoCertificate,
    /// The certificate lacks the purpose `clientAuth`.
    #[error(
        "The cluster bus needs a certificate that may identify a client, and this one is limited to \
         servers. Set tls-client-cert-file and tls-client-key-file."
    )]
    ServerOnly,
    /// `tls-key-file` is not set.
    #[error("No tls-key-file configured!")]
    NoKey,
    /// Peer verification is required, but no CA is configured.
    #[error(
        "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-cluster, \
         tls-replication or tls-auth-clients are enabled!"
    )]
    NoAuthority,
    /// A certificate cannot be used.
    #[error("Failed to load certificate: {0}: {1}")]
    Certificate(PathBuf, PemError),
    /// A key cannot be used.
    #[error("Failed to load private key: {0}: {1}")]
    Key(PathBuf, PemError),
    /// The CA certificates cannot be used.
    #[error("Failed to configure CA certificate(s) file/directory: {0}: {1}")]
    Authorities(PathBuf, PemError),
    /// `tls-protocols` names an unknown TLS version.
    #[error(
        "Invalid tls-protocols specified. Use a combination of 'TLSv1', 'TLSv1.1', 'TLSv1.2' and \
         'TLSv1.3'."
    )]
    Protocols,
    /// `tls-protocols` selects no supported version.
    #[error(
        "Invalid tls-protocols specified. Only TLSv1.2 and TLSv1.3 are there, and neither is left."
    )]
    NoProtocol,
    /// `tls-ciphers` selects no supported cipher.
    #[error("Failed to configure ciphers: {0}")]
    Ciphers(String),
    /// `tls-ciphersuites` selects no supported cipher suite.
    #[error("Failed to configure ciphersuites: {0}")]
    CipherSuites(String),
    /// The TLS options are incompatible with each other.
    #[error("Failed to configure TLS: {0}")]
    Other(LibraryError),
}

/// An error of rustls, or of a parser for certificates and keys.
type LibraryError = Box<dyn std::error::Error + Send + Sync>;

/// The reason that a file with certificates or a key cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the text of each error describes it")]
pub enum PemError {
    #[error("{}", reason(.0))]
    Io(std::io::Error),
    #[error("it is no PEM file: {error}")]
    Syntax { error: LibraryError },
    #[error("it holds no certificate")]
    NoCertificate,
    #[error("no file there holds a certificate that can be used")]
    NoCertificateInDirectory,
    #[error("{0:?}")]
    InvalidCertificate(CertificateError),
    #[error("it holds no private key that can be read: {error}")]
    NoKey { error: LibraryError },
    #[error("it is not the key of the certificate {certificate}")]
    WrongKey { certificate: PathBuf },
    #[error(
        "keys encrypted in the old form are not read; 'openssl pkcs8 -topk8' turns it into one \
         that is"
    )]
    OldEncryption,
    #[error("it is encrypted, and no pass phrase is configured")]
    NoPassPhrase,
    #[error("it is cut off")]
    Truncated,
    #[error("it cannot be decrypted: {error}")]
    Decryption { error: LibraryError },
    #[error(transparent)]
    Refused(Error),
}

/// The allowed versions and ciphers, as rustls types.
struct Allowed {
    provider: Arc<CryptoProvider>,
    versions: Vec<&'static SupportedProtocolVersion>,
    notices: Vec<String>,
}

impl Acceptor {
    /// Loads and validates the certificates and key, and builds an acceptor.
    pub fn new(options: &Options) -> Result<Made<Self>, ConfigError> {
        let cert_file = options.cert_file.as_deref().ok_or(ConfigError::NoCertificate)?;
        let key_file = options.key_file.as_deref().ok_or(ConfigError::NoKey)?;
        let mut allowed = Allowed::new(options)?;
        let key =
            certified_key(cert_file, key_file, &options.key_pass, options, &allowed.provider)?;

        let builder = ServerConfig::builder_with_provider(Arc::clone(&allowed.provider))
            .with_protocol_versions(&allowed.versions)
            .map_err(other)?;
        let builder = match options.verify {
            Verify::No => builder.with_no_client_auth(),
            verify => {
                let roots = Arc::new(authorities(options, &mut allowed.notices)?);
                let provider = Arc::clone(&allowed.provider);
                let clients = WebPkiClientVerifier::builder_with_provider(roots, provider);
                let clients = match verify {
                    Verify::Optional => clients.allow_unauthenticated(),
                    _ => clients,
                };
                builder.with_client_cert_verifier(clients.build().map_err(other)?)
            }
        };

        let expiry_s = key.cert.first().and_then(|der| super::subject::expiry_s(der));
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        config.ignore_client_order = options.prefer_server_ciphers;
        match options.sessions {
            Some(limits) => config.session_storage = Arc::new(Sessions::new(limits)),
            None => {
                config.session_storage = Arc::new(NoServerSessionStorage {});
                config.send_tls13_tickets = 0;
            }
        }

        Ok(Made { made: Self(Arc::new(config), expiry_s), notices: allowed.notices })
    }

    /// The end of the certificate's validity, in Unix seconds.
    pub fn expiry_s(&self) -> Option<i64> {
        self.1
    }
}

impl Connector {
    /// Loads and validates the files, and builds a connector. The connector presents the client
    /// certificate, or else the server certificate, if any. As in Redis and Valkey, a client
    /// certificate without its key is ignored.
    pub fn new(options: &Options) -> Result<Made<Self>, ConfigError> {
        Self::build(options, true)
    }

    /// Like [`Connector::new`], but accepts any certificate: `--insecure` of the tools.
    pub fn insecure(options: &Options) -> Result<Made<Self>, ConfigError> {
        Self::build(options, false)
    }

    /// Fails if a peer that demands a certificate would refuse this connector's for its purpose.
    pub fn check_purpose(&self) -> Result<(), ConfigError> {
        if self.is_server_only { Err(ConfigError::ServerOnly) } else { Ok(()) }
    }

    /// Sends `name` to the server (SNI).
    pub fn with_name(self, name: &str) -> Result<Self, ConfigError> {
        Ok(Self { name: Some(ServerName::try_from(name.to_owned()).map_err(other)?), ..self })
    }

    /// The connector for one host, given as a name or an IP address. A name set by
    /// [`Connector::with_name`] takes precedence.
    pub fn for_host(&self, host: &str) -> Result<Self, ConfigError> {
        let is_needed = self.verifies_host && self.name.is_none();
        if is_needed { self.clone().with_name(host) } else { Ok(self.clone()) }
    }

    fn build(options: &Options, verifies: bool) -> Result<Made<Self>, ConfigError> {
        let mut allowed = Allowed::new(options)?;
        let mut verifier = Verifier {
            chains: None,
            verifies_host: options.verifies_host,
            algorithms: allowed.provider.signature_verification_algorithms,
        };
        if verifies {
            let roots = Arc::new(authorities(options, &mut allowed.notices)?);
            let chains =
                WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&allowed.provider));
            verifier.chains = Some(chains.build().map_err(other)?);
        }

        let builder = ClientConfig::builder_with_provider(Arc::clone(&allowed.provider))
            .with_protocol_versions(&allowed.versions)
            .map_err(other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));

        let own = (&options.client_cert_file, &options.client_key_file, &options.client_key_pass);
        let pair = match own {
            (Some(_), Some(_), _) => own,
            _ => (&options.cert_file, &options.key_file, &options.key_pass),
        };
        if options.client_cert_file.is_some() != options.client_key_file.is_some() {
            let line = "tls-client-cert-file and tls-client-key-file: one is left out, since the \
                        other is not set";
            allowed.notices.push(line.to_owned());
        }

        let mut is_server_only = false;
        let config = match pair {
            (Some(cert), Some(key), pass) => {
                let key = certified_key(cert, key, pass, options, &allowed.provider)?;
                is_server_only =
                    key.cert.first().is_some_and(|der| super::subject::is_server_only(der));
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
            }
            (Some(_), None, _) => return Err(ConfigError::NoKey),
            (None, _, _) => builder.with_no_client_auth(),
        };

        let made = Self {
            config: Arc::new(config),
            name: None,
            verifies_host: options.verifies_host,
            is_server_only,
        };
        Ok(Made { made, notices: allowed.notices })
    }
}

fn other(error: impl Into<LibraryError>) -> ConfigError {
    ConfigError::Other(error.into())
}

impl Allowed {
    fn new(options: &Options) -> Result<Self, ConfigError> {
        let versions = ciphers::protocols(&options.protocols).ok_or(ConfigError::Protocols)?;
        if versions.offered.is_empty() {
            return Err(ConfigError::NoProtocol);
        }

        let suites = ciphers::cipher_suites(&options.cipher_suites);
        if suites.offered.is_empty() {
            return Err(ConfigError::CipherSuites(options.cipher_suites.clone()));
        }

        let older = ciphers::ciphers(&options.ciphers);
        if older.offered.is_empty() {
            return Err(ConfigError::Ciphers(options.ciphers.clone()));
        }

        let mut notices = Vec::new();
        for (directive, words) in [
            ("tls-protocols", versions.left_out),
            ("tls-ciphers", older.left_out),
            ("tls-ciphersuites", suites.left_out),
        ] {
            if !words.is_empty() {
                let words = words.join(" ");
                notices.push(format!("{directive}: not available and left out: {words}"));
            }
        }

        let cipher_suites = [suites.offered, older.offered].concat();
        #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds fast")]
        let provider = CryptoProvider { cipher_suites, ..ring::default_provider() };
        Ok(Self { provider: Arc::new(provider), versions: versions.offered, notices })
    }
}

fn certified_key(
    cert_file: &Path,
    key_file: &Path,
    pass: &[u8],
    options: &Options,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, ConfigError> {
    let bad_certificate = |error| ConfigError::Certificate(cert_file.to_owned(), error);
    let bad_key = |error| ConfigError::Key(key_file.to_owned(), error);
    let mut chain =
        read(cert_file).and_then(|text| certificates(&text)).map_err(bad_certificate)?;
    super::chain::complete(&mut chain, &readable_authorities(options));
    let key = read(key_file).and_then(|text| private_key(&text, pass)).map_err(bad_key)?;
    CertifiedKey::from_der(chain, key, provider).map_err(|error| match error {
        Error::InconsistentKeys(_) => bad_key(PemError::WrongKey { certificate: cert_file.into() }),
        Error::InvalidCertificate(why) => bad_certificate(PemError::InvalidCertificate(why)),
        error => bad_key(PemError::Refused(error)),
    })
}

fn read(path: &Path) -> Result<Vec<u8>, PemError> {
    // A byte order mark would hide the file's first section.
    Ok(ochre_base::typed::without_mark(&fs::read(path).map_err(PemError::Io)?).to_vec())
}

/// Parses all certificates in a PEM file. Fails if there are none.
fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    let all = all.map_err(|error| PemError::Syntax { error: error.into() })?;
    if all.is_empty() { Err(PemError::NoCertificate) } else { Ok(all) }
}

const ENCRYPTED: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----";
const ENCRYPTED_END: &str = "-----END ENCRYPTED PRIVATE KEY-----";
/// The header of OpenSSL's encrypted keys before PKCS #8.
const OLD_ENCRYPTED: &str = "Proc-Type: 4,ENCRYPTED";

fn private_key(text: &[u8], pass: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    let readable = String::from_utf8_lossy(text);
    if readable.contains(OLD_ENCRYPTED) {
        return Err(PemError::OldEncryption);
    }
    let Some(begin) = readable.find(ENCRYPTED) else {
        return PrivateKeyDer::from_pem_slice(text)
            .map_err(|error| PemError::NoKey { error: error.into() });
    };
    if pass.is_empty() {
        return Err(PemError::NoPassPhrase);
    }
    let end = readable[begin..].find(ENCRYPTED_END).ok_or(PemError::Truncated)?;
    let section = &readable[begin..begin + end + ENCRYPTED_END.len()];
    let (_, sealed) = SecretDocument::from_pem(section)
        .map_err(|error| PemError::Syntax { error: error.into() })?;
    let open = EncryptedPrivateKeyInfoRef::try_from(sealed.as_bytes())
        .and_then(|info| info.decrypt(pass))
        .map_err(|error| PemError::Decryption { error: error.into() })?;
    Ok(PrivatePkcs8KeyDer::from(open.as_bytes().to_vec()).into())
}

/// The certificates of the CAs that can be read. [`authorities`] reports the others, if a peer is to be
/// verified at all.
fn readable_authorities(options: &Options) -> Vec<CertificateDer<'static>> {
    let in_dir = options.ca_dir.iter().flat_map(|dir| files_of(dir)).flatten();
    let files = options.ca_file.iter().cloned().chain(in_dir);
    files.flat_map(|path| certificates(&read(&path)?)).flatten().collect()
}

/// Loads the trusted CAs: all from the file, and the readable ones from the directory.
fn authorities(options: &Options, notices: &mut Vec<String>) -> Result<RootCertStore, ConfigError> {
    let mut roots = RootCertStore::empty();
    let mut add = |path: &Path| -> Result<(), PemError> {
        let text = read(path)?;
        for certificate in certificates(&text)? {
            roots.add(certificate).map_err(PemError::Refused)?;
        }
        Ok(())
    };
    let failed = |path: &Path, why| ConfigError::Authorities(path.to_owned(), why);

    if let Some(file) = &options.ca_file {
        add(file).map_err(|why| failed(file, why))?;
    }
    if let Some(dir) = &options.ca_dir {
        for path in files_of(dir).map_err(|error| failed(dir, PemError::Io(error)))? {
            if let Err(why) = add(&path) {
                notices.push(format!("tls-ca-cert-dir: {} is left out: {why}", path.display()));
            }
        }
    }

    match (&options.ca_file, &options.ca_dir) {
        (None, None) => Err(ConfigError::NoAuthority),
        (_, Some(dir)) if roots.is_empty() => Err(failed(dir, PemError::NoCertificateInDirectory)),
        _ => Ok(roots),
    }
}

/// Verifies a server certificate.
#[derive(Debug)]
struct Verifier {
    /// The verifier of certificate chains; `None` accepts any certificate.
    chains: Option<Arc<WebPkiServerVerifier>>,
    verifies_host: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        let Some(chains) = &self.chains else { return Ok(ServerCertVerified::assertion()) };
        let verified =
            chains.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        match verified {
            // The name is checked last, so all other checks have passed.
            Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
                if !self.verifies_host =>
            {
                Ok(ServerCertVerified::assertion())
            }
            other => other,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::testing::{Authority, Dir};

    fn error(options: &Options) -> String {
        Acceptor::new(options).map(drop).unwrap_err().to_string()
    }

    #[test]
    fn the_error_names_the_missing_or_invalid_option() {
        let authority = Authority::new();
        let dir = Dir::new("config");
        let good = dir.options(&authority, "server");
        assert!(Acceptor::new(&good).unwrap().notices.is_empty());
        let bad = |change: fn(&mut Options)| {
            let mut options = good.clone();
            change(&mut options);
            error(&options)
        };
        assert_eq!(bad(|o| o.cert_file = None), "No tls-cert-file configured!");
        assert_eq!(bad(|o| o.key_file = None), "No tls-key-file configured!");
        assert!(bad(|o| o.ca_file = None).starts_with("Either tls-ca-cert-file or"));
        assert_eq!(
            bad(|o| o.cert_file = Some("/no/such".into())),
            "Failed to load certificate: /no/such: No such file or directory"
        );
        assert_eq!(
            bad(|o| o.key_file = Some("/no/such".into())),
            "Failed to load private key: /no/such: No such file or directory"
        );
        assert!(bad(|o| o.ca_file = Some("/no/such".into())).contains("CA certificate(s)"));
        assert!(bad(|o| o.ca_dir = Some("/no/such".into())).contains("/no/such: No such file"));
        assert!(bad(|o| o.key_file = o.cert_file.clone()).contains("no private key"));
        assert!(bad(|o| o.cert_file = o.key_file.clone()).contains("it holds no certificate"));
        assert!(bad(|o| o.protocols = "TLSv1.9".into()).starts_with("Invalid tls-protocols"));
        assert!(bad(|o| o.protocols = "TLSv1".into()).contains("neither is left"));
        assert_eq!(bad(|o| o.ciphers = "FOO".into()), "Failed to configure ciphers: FOO");
        assert_eq!(bad(|o| o.cipher_suites = "X".into()), "Failed to configure ciphersuites: X");
        let mut other = dir.options(&authority, "other");
        other.cert_file = good.cert_file;
        assert!(error(&other).contains("it is not the key of the certificate"));
    }

    #[test]
    fn unusable_ca_files_and_ciphers_are_skipped_with_a_notice() {
        let authority = Authority::new();
        let dir = Dir::new("directory");
        let mut options = dir.options(&authority, "server");
        let file = options.ca_file.take().unwrap();
        options.ca_dir = Some(dir.0.join("authorities"));
        fs::create_dir_all(options.ca_dir.as_deref().unwrap()).unwrap();
        assert!(error(&options).contains("no file there holds a certificate"));
        fs::copy(file, dir.0.join("authorities/one.pem")).unwrap();
        fs::write(dir.0.join("authorities/two.pem"), b"none").unwrap();
        options.protocols = "TLSv1.1 TLSv1.3".into();
        options.ciphers = "ALL:AES128-SHA".into();
        let notices = Acceptor::new(&options).unwrap().notices;
        assert_eq!(notices.len(), 3);
        assert!(notices.iter().any(|line| line.contains("two.pem is left out")), "{notices:?}");
        options.verify = Verify::No;
        options.ca_dir = None;
        assert!(Acceptor::new(&options).is_ok());
        assert!(matches!(Connector::new(&options), Err(ConfigError::NoAuthority)));
    }

    /// An encrypted test key, generated by `openssl genpkey -algorithm EC -pkeyopt
    /// ec_paramgen_curve:P-256 -aes256 -pass pass:secret`.
    const SEALED: &str = include_str!("testdata/encrypted.key");

    #[test]
    fn an_encrypted_key_needs_pkcs8_and_its_pass_phrase() {
        let why =
            |text: &[u8], pass: &[u8]| private_key(text, pass).map(drop).unwrap_err().to_string();
        assert!(private_key(SEALED.as_bytes(), b"secret").is_ok());
        assert!(why(SEALED.as_bytes(), b"").contains("no pass phrase"));
        assert!(why(SEALED.as_bytes(), b"wrong").contains("cannot be decrypted"));
        assert!(why(&SEALED.as_bytes()[..SEALED.len() - 10], b"secret").contains("cut off"));
        let old = b"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n";
        assert!(why(old, b"secret").contains("openssl pkcs8 -topk8"));
    }
}
