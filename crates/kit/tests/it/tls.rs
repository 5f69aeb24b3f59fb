//! `rediss://`: R8.1.

use ochre_kit::Kit;
use ochre_server::Ochre;
use ochre_testkit::{TempDir, free_port};
use redis::{Client, TlsCertificates};

#[tokio::test]
async fn a_kit_speaks_tls() {
    let dir = TempDir::new("kit-tls");
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = dir.join("server.crt");
    let key = dir.join("server.key");
    std::fs::write(&certificate, identity.cert.pem()).unwrap();
    std::fs::write(&key, identity.signing_key.serialize_pem()).unwrap();
    let port = free_port();
    let _server = Ochre::with(&[
        "--tls-port",
        &port.to_string(),
        "--tls-cert-file",
        certificate.to_str().unwrap(),
        "--tls-key-file",
        key.to_str().unwrap(),
        "--tls-auth-clients",
        "no",
    ])
    .unwrap();
    let url = format!("rediss://localhost:{port}");
    // The system does not trust the test certificate.
    assert!(Kit::connect(&url).await.is_err());
    let trusted = identity.cert.pem().into_bytes();
    let trusted = TlsCertificates { client_tls: None, root_cert: Some(trusted) };
    let kit = Kit::open(Client::build_with_tls(url, trusted).unwrap()).await.unwrap();
    let guard = kit.lock("stock").acquire().await.unwrap();
    guard.release().await.unwrap();
}
