//! Tests against a blocking rustls server on a separate thread.

use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use rustls::{ServerConnection, StreamOwned};

use super::*;
use crate::client::Stream;
use crate::tls::options::{Options, Verify};
use crate::tls::testing::{Authority, Dir};
use crate::tls::{Acceptor, ConfigError};

type Served = StreamOwned<ServerConnection, TcpStream>;

/// Connects to a test server that runs a closure on a separate thread.
fn with_server<T: Send>(
    acceptor: &Acceptor,
    connector: &Connector,
    serve: impl FnOnce(Served) -> T + Send,
    ask: impl FnOnce(TlsClient),
) -> T {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let tcp = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (served, _) = listener.accept().unwrap();
    for one in [&tcp, &served] {
        one.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        one.set_write_timeout(Some(Duration::from_secs(20))).unwrap();
    }
    let connection = ServerConnection::new(acceptor.0.clone()).unwrap();
    let served = StreamOwned::new(connection, served);
    thread::scope(|scope| {
        let served = scope.spawn(|| serve(served));
        ask(TlsClient::new(tcp.into(), connector).unwrap());
        served.join().unwrap()
    })
}

fn shake(client: &mut TlsClient) -> io::Result<()> {
    while !client.handshake()? {}
    Ok(())
}

/// A CA, a directory with a certificate from it, and options that name those files.
struct Files {
    authority: Authority,
    dir: Dir,
    options: Options,
}

fn files(name: &str) -> Files {
    let authority = Authority::new();
    let dir = Dir::new(name);
    let options = dir.options(&authority, "both");
    Files { authority, dir, options }
}

#[test]
fn large_and_small_messages_arrive_in_both_directions() {
    let Files { dir: _dir, mut options, .. } = files("connect");
    for protocol in ["TLSv1.2", "TLSv1.3"] {
        options.protocols = protocol.to_owned();
        let acceptor = Acceptor::new(&options).unwrap().made;
        let connector = Connector::new(&options).unwrap().made;
        let sent: Vec<u8> = (0..1_000_000).map(|at| (at % 251) as u8).collect();
        let serve = |mut served: Served| {
            let mut got = vec![0; 1_000_000];
            served.read_exact(&mut got).unwrap();
            for part in got.chunks(1000) {
                served.write_all(part).unwrap();
            }
            served.conn.send_close_notify();
            served.flush().unwrap();
            let mut ack = [0; 3];
            served.read_exact(&mut ack).unwrap();
            (got, ack)
        };
        let ask = |mut client: TlsClient| {
            shake(&mut client).unwrap();
            client.write_all(&sent).unwrap();
            let mut got = Vec::new();
            client.read_to_end(&mut got).unwrap();
            assert!(got == sent);
            assert_eq!(client.read(&mut [0; 9]).unwrap(), 0);
            client.write_all(b"ack").unwrap();
        };
        let (got, ack) = with_server(&acceptor, &connector, serve, ask);
        assert!(got == sent && &ack == b"ack");
    }
}

#[test]
fn a_send_that_times_out_neither_loses_nor_repeats_bytes() {
    let Files { dir: _dir, options, .. } = files("full");
    let acceptor = Acceptor::new(&options).unwrap().made;
    let connector = Connector::new(&options).unwrap().made;
    let (go, wait) = std::sync::mpsc::channel();
    let serve = move |mut served: Served| {
        served.conn.complete_io(&mut served.sock).unwrap();
        let mut got = vec![0; wait.recv().unwrap()];
        served.read_exact(&mut got).unwrap();
        served.write_all(b"ack").unwrap();
        got
    };

    let mut sent = Vec::new();
    let ask = |mut client: TlsClient| {
        shake(&mut client).unwrap();
        client.tcp().set_write_timeout(Some(Duration::from_millis(5))).unwrap();
        let mut stream = Stream::Tls(Box::new(client));

        let mut out = Vec::new();
        let mut timeouts = 0;
        while timeouts < 20 {
            let part = sent.len().to_le_bytes().repeat(1000);
            sent.extend_from_slice(&part);
            out.extend_from_slice(&part);
            timeouts += usize::from(!stream.send_some(&mut out).unwrap());
        }

        go.send(sent.len()).unwrap();
        while !stream.send_some(&mut out).unwrap() {}
        stream.read_exact(&mut [0; 3]).unwrap();
    };
    assert!(with_server(&acceptor, &connector, serve, ask) == sent);
}

/// A timeout loses no data, during or after the handshake.
#[test]
fn a_timeout_loses_no_bytes() {
    let Files { dir: _dir, options, .. } = files("silence");
    let acceptor = Acceptor::new(&options).unwrap().made;
    let connector = Connector::new(&options).unwrap().made;
    let (go, wait) = std::sync::mpsc::channel();
    let serve = move |mut served: Served| {
        wait.recv().unwrap();
        served.write_all(b"one").unwrap();
        wait.recv().unwrap();
        served.write_all(b"two").unwrap();
    };
    let is_silence = |error: &io::Error| {
        matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
    };
    let ask = |mut client: TlsClient| {
        client.tcp().set_read_timeout(Some(Duration::from_millis(5))).unwrap();
        assert!(is_silence(&client.handshake().unwrap_err()));
        go.send(()).unwrap();
        let mut silences = 0;
        let mut patiently = |result: io::Result<usize>| match result {
            Ok(bytes) => bytes,
            Err(error) if is_silence(&error) && silences < 4000 => {
                silences += 1;
                0
            }
            Err(error) => panic!("{error}"),
        };
        while patiently(client.handshake().map(usize::from)) == 0 {}
        let mut got = [0; 6];
        let mut filled = 0;
        while filled < 3 {
            // Read one byte at a time, so that the rest stays buffered.
            filled += patiently(client.read(&mut got[filled..filled + 1]));
        }
        assert!(is_silence(&client.read(&mut got[3..]).unwrap_err()));
        go.send(()).unwrap();
        while filled < 6 {
            filled += patiently(client.read(&mut got[filled..]));
        }
        assert_eq!(&got, b"onetwo");
    };
    with_server(&acceptor, &connector, serve, ask);
}

/// The server needs a certificate from a trusted CA, under any name. So does the client, if the
/// server asks.
#[test]
fn only_certificates_of_a_trusted_ca_are_accepted() {
    let Files { authority, dir, options } = files("believed");
    let Files { dir: _other_dir, options: strange, .. } = files("strange");
    let acceptor = Acceptor::new(&options).unwrap().made;
    let serve = |mut served: Served| served.read_exact(&mut [0; 1]).is_ok();

    // The certificate is for "localhost", but no host name is checked.
    let mut own = dir.options(&authority, "client");
    own.client_cert_file = own.cert_file.take();
    own.client_key_file = own.key_file.take();
    let connector = Connector::new(&own).unwrap().made;
    let answered = with_server(&acceptor, &connector, serve, |mut client| {
        shake(&mut client).unwrap();
        client.write_all(b"x").unwrap();
    });
    assert!(answered);

    let connector = Connector::new(&strange).unwrap().made;
    let answered = with_server(&acceptor, &connector, serve, |mut client| {
        let error = shake(&mut client).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        assert!(error.to_string().contains("invalid peer certificate"), "{error}");
    });
    assert!(!answered);

    // A server that requires a certificate rejects a client without one.
    let nobody = Options { client_cert_file: None, client_key_file: None, ..own.clone() };
    let connector = Connector::new(&nobody).unwrap().made;
    let answered = with_server(&acceptor, &connector, serve, |mut client| {
        shake(&mut client).unwrap();
        let error = client.read(&mut [0; 1]).unwrap_err();
        assert!(error.to_string().contains("CertificateRequired"), "{error}");
    });
    assert!(!answered);
    let open = Options { verify: Verify::No, ..options };
    let acceptor = Acceptor::new(&open).unwrap().made;
    let answered = with_server(&acceptor, &connector, serve, |mut client| {
        shake(&mut client).unwrap();
        client.write_all(b"x").unwrap();
    });
    assert!(answered);
}

/// As in Redis and Valkey, a client certificate without its key is ignored, and the server
/// certificate is used.
#[test]
fn a_client_certificate_without_its_key_is_ignored_with_a_notice() {
    let Files { dir: _dir, mut options, .. } = files("half");
    options.client_cert_file = options.cert_file.clone();
    let made = Connector::new(&options).unwrap();
    assert!(made.notices.iter().any(|line| line.contains("tls-client-key-file")));
    options.key_file = None;
    assert!(matches!(Connector::new(&options), Err(ConfigError::NoKey)));
    options.ca_file = None;
    assert!(matches!(Connector::new(&options), Err(ConfigError::NoAuthority)));
}

/// A server that disconnects, and one that does not speak TLS.
#[test]
fn the_handshake_fails_on_eof_or_plain_text() {
    let Files { dir: _dir, options, .. } = files("ends");
    let connector = Connector::new(&options).unwrap().made;
    for (said, kind) in [
        (&b""[..], io::ErrorKind::UnexpectedEof),
        (b"-DENIED Redis is running in protected mode\r\n", io::ErrorKind::InvalidData),
    ] {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let tcp = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut served, _) = listener.accept().unwrap();
        let mut client = TlsClient::new(tcp.into(), &connector).unwrap();
        served.write_all(said).unwrap();
        if said.is_empty() {
            served.shutdown(std::net::Shutdown::Write).unwrap();
        }
        assert_eq!(shake(&mut client).unwrap_err().kind(), kind);
    }
}
