//! Arbitrary, arbitrarily split bytes sent to a TLS port before authentication.

use std::io::Write;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::OnceLock;

use ochre_net::tls::{Acceptor, Options, TlsStream, Verify};

/// A certificate and key used only for fuzzing.
const CERTIFICATE: &str = include_str!("../tls/certificate.pem");
const KEY: &str = include_str!("../tls/key.pem");

struct Fixture {
    acceptor: Acceptor,
    listener: TcpListener,
}

fn fixture() -> &'static Fixture {
    static FIXTURE: OnceLock<Fixture> = OnceLock::new();
    FIXTURE.get_or_init(|| {
        let dir = std::env::temp_dir().join(format!("ochre-fuzz-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory");
        let cert = dir.join("certificate.pem");
        let key = dir.join("key.pem");
        std::fs::write(&cert, CERTIFICATE).expect("a file");
        std::fs::write(&key, KEY).expect("a file");
        let options = Options {
            cert_file: Some(cert.clone()),
            key_file: Some(key),
            ca_file: Some(cert),
            verify: Verify::Optional,
            ..Options::default()
        };
        let acceptor = Acceptor::new(&options).expect("an acceptor").made;
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a socket");
        Fixture { acceptor, listener }
    })
}

/// Feeds the input to a TLS handshake.
pub fn check(data: &[u8]) {
    let Fixture { acceptor, listener } = fixture();
    let Some((&piece, bytes)) = data.split_first() else { return };
    let address = listener.local_addr().expect("an address");
    let mut client = TcpStream::connect(address).expect("a connection");
    let (server, _) = listener.accept().expect("a connection");
    server.set_nonblocking(true).expect("a socket that does not block");
    let mut stream =
        TlsStream::accept(ochre_os::net::Socket::from(server).into(), acceptor).expect("a stream");
    let mut room = [0; 4096];
    for part in bytes.chunks(usize::from(piece).max(1) * 16) {
        if client.write_all(part).is_err() {
            return;
        }
        match stream.handshake() {
            Ok(true) => drop(stream.read(&mut room)),
            Ok(false) => {}
            Err(_) => return,
        }
    }
    drop(client.shutdown(Shutdown::Write));
    for _ in 0..3 {
        if stream.handshake().is_err() {
            break;
        }
    }
    stream.close();
}
