//! A primary that sends a snapshot without an end, or announces an absurd size: the replica keeps
//! its disk free, its own data, and its directory clean.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Server, TempDir};

/// Bytes of a snapshot that are sent before the connection stalls.
const SENT_BYTES: usize = 1 << 20;
/// The announcement of a snapshot of unknown size.
const STREAM: &str = "EOF:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
/// The start of a snapshot whose first value has 16 MB.
const LONG_STRING: &[u8] = b"REDIS0009\x00\x01k\x80\x01\x00\x00\x00";

/// Answers the handshake of each replica that connects, and then sends `announced`, the start of a
/// snapshot, and letters.
pub(crate) fn start(announced: &'static str, head: &'static [u8]) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::Builder::new()
        .name("false primary".into())
        .spawn(move || {
            // The connections stay open as long as the test runs.
            let mut open = Vec::new();
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                // A replica that aborts will reconnect.
                if converse(&mut stream, announced, head).is_ok() {
                    open.push(stream);
                }
            }
        })
        .unwrap();
    port
}

fn converse(stream: &mut TcpStream, announced: &str, head: &[u8]) -> std::io::Result<()> {
    await_psync(stream)?;
    write!(stream, "+FULLRESYNC {} 1\r\n${announced}\r\n", "a".repeat(40))?;
    stream.write_all(head)?;
    stream.write_all(&vec![b'x'; SENT_BYTES])
}

/// Answers a replica's handshake, up to its PSYNC.
pub(super) fn await_psync(stream: &mut TcpStream) -> std::io::Result<()> {
    let mut heard = Vec::new();
    let mut answered = 0;
    loop {
        let mut block = [0; 1024];
        let count = stream.read(&mut block)?;
        if count == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        heard.extend_from_slice(&block[..count]);
        let text = String::from_utf8_lossy(&heard);
        if text.contains("PSYNC") {
            return Ok(());
        }
        // Each command begins with the number of its arguments.
        let commands = text.lines().filter(|line| line.starts_with('*')).count();
        while answered < commands {
            stream.write_all(b"+OK\r\n")?;
            answered += 1;
        }
    }
}

fn received(dir: &TempDir) -> usize {
    let names = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_string_lossy().starts_with("temp-received")).count()
}

fn write_and_follow(server: &Server, port: u16) {
    let mut client = server.client();
    assert_eq!(client.shown("SET k v"), "OK");
    assert_eq!(client.shown(&format!("REPLICAOF 127.0.0.1 {port}")), "OK");
}

#[test]
fn an_absurd_size_is_refused_at_once() {
    let dir = TempDir::new("absurd");
    let server = dir.server(&[]);
    write_and_follow(&server, start("9999999999999999", LONG_STRING));
    wait_until("it is refused", || {
        let log = server.log();
        log.contains("does not fit on the disk") && log.contains("have to stay free")
    });
    wait_until("nothing is left", || received(&dir) == 0);
    assert_eq!(server.client().shown("GET k"), "\"v\"");
}

/// The process is killed while a stream arrives: the next start removes what it had received.
#[test]
fn a_partly_received_snapshot_is_removed_at_the_next_start() {
    let dir = TempDir::new("endless");
    let mut server = dir.server(&[]);
    write_and_follow(&server, start(STREAM, LONG_STRING));
    wait_until("some has arrived", || received(&dir) == 1);
    assert_eq!(server.client().shown("GET k"), "\"v\"");
    server.kill();
    assert_eq!(received(&dir), 1);
    let server = dir.server(&[]);
    assert_eq!(received(&dir), 0);
    assert!(server.log().contains("which a killed process has left"), "{}", server.log());
}

#[test]
fn bytes_that_are_no_snapshot_are_not_written() {
    for head in [&b""[..], b"REDIS0009"] {
        let server = Server::ochre(&[]);
        write_and_follow(&server, start(STREAM, head));
        wait_until("it is refused", || server.log().contains("cannot be loaded"));
        assert_eq!(server.client().shown("GET k"), "\"v\"");
    }
}
