//! Tests of the recorder, metrics and the console. R9.2.

mod at_3am;
mod browser;
mod cold;
mod console;
mod incidents;
mod metrics;
mod outages;
mod recorder;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use ochre_testkit::{Client, free_port};

/// Opens `metrics-port` or `console-port` on a free port, and returns the port.
fn open_port(client: &mut Client, directive: &str) -> u16 {
    let port = free_port();
    assert_eq!(client.shown(&format!("CONFIG SET {directive} {port}")), "OK");
    port
}

/// The findings as text. `no-maxmemory` is left out, because the tests may run in a container.
pub(crate) fn findings(client: &mut Client) -> String {
    let reply = client.line("RECORDER FINDINGS");
    let texts = reply.items().unwrap().iter().map(ochre_testkit::line::show);
    String::from_iter(texts.filter(|text| !text.contains("no-maxmemory")))
}

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    head: String,
    body: String,
}

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream
}

/// Reads a response up to the end of the connection.
fn response(mut stream: TcpStream) -> Response {
    let mut bytes = Vec::new();
    // A server that refuses a request early resets the connection after its response.
    let ended = stream.read_to_end(&mut bytes);
    let text = String::from_utf8_lossy(&bytes);
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{ended:?} {text}"));
    Response { status: head[9..12].parse().unwrap(), head: head.into(), body: body.into() }
}

fn exchange(port: u16, request: &[u8]) -> Response {
    let mut stream = connect(port);
    stream.write_all(request).unwrap();
    response(stream)
}

pub(crate) fn get(port: u16, path: &str) -> Response {
    exchange(port, format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes())
}
