//! Backups into S3 buckets, and restoring from them. The S3 server is moto, which pip installs.
//!
//! These tests belong to the second tier. They need a server built with the feature
//! `object-stores`, which the step `buckets` builds.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::time::Instant;
use ochre_testkit::{Program, Server, TempDir, free_port};

use crate::persistence::backups::{await_backup, backup_field, fails_to_start};
use crate::persistence::save_format::stop;
use ochre_conformance::libraries::python_programs;

/// The server's environment variables for S3.
fn s3_environment(port: u16) -> Vec<String> {
    let mut words: Vec<String> =
        ["env", "AWS_ACCESS_KEY_ID=id", "AWS_SECRET_ACCESS_KEY=secret"].map(str::to_owned).to_vec();
    words.push("AWS_ALLOW_HTTP=true".to_owned());
    words.push(format!("AWS_ENDPOINT=http://127.0.0.1:{port}"));
    words
}

/// A destination that takes connections and never answers does not hold up shutdown.
#[test]
#[ignore = "needs the feature object-stores: cargo xtask ci buckets"]
fn a_shutdown_does_not_wait_for_the_bucket() {
    let silent = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let environment = s3_environment(silent.local_addr().unwrap().port());
    let prefix: Vec<&str> = environment.iter().map(String::as_str).collect();
    let options = ["--backup-url", "s3://bucket/x", "--backup-schedule", "1"];
    let mut server = Server::start_behind(&prefix, &Program::Ochre, &options);
    // After the accept, the server is waiting for a response.
    let (mut connection, _) = silent.accept().unwrap();
    assert!(connection.read(&mut [0; 100]).unwrap() > 0);
    let began = Instant::now();
    server.client().send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(server.await_exit(), Some(0));
    assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
}

/// A server that speaks S3.
struct Moto {
    child: Child,
    port: u16,
    log: PathBuf,
}

impl Moto {
    fn start(dir: &TempDir) -> Self {
        let program = python_programs("s3", "requirements-s3.txt").join("moto_server");
        let port = free_port();
        let log = dir.path().join("moto.log");
        let out = File::create(&log).unwrap();
        let err = File::options().append(true).open(&log);
        let child = Command::new(program)
            .args(["-H", "127.0.0.1", "-p", &port.to_string()])
            .stdout(out)
            .stderr(err.unwrap())
            .spawn()
            .unwrap();
        let moto = Self { child, port, log };
        wait_for("the S3 server", || moto.request("PUT /bucket"));
        moto
    }

    /// Sends an HTTP request. Returns the body of a successful response.
    fn request(&self, what: &str) -> Option<Vec<u8>> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).ok()?;
        let text = format!(
            "{what} HTTP/1.0\r\nHost: 127.0.0.1\r\nContent-Length: 0\r\nAuthorization: AWS4-HMAC-SHA256 \
             Credential=id/20260101/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=0\r\n\r\n"
        );
        stream.write_all(text.as_bytes()).ok()?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).ok()?;
        let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n")?;
        let status = String::from_utf8_lossy(&answer[..end]).into_owned();
        let is_good = [" 200", " 204"].iter().any(|code| status[..16].contains(code));
        is_good.then(|| answer.split_off(end + 4))
    }
}

impl Drop for Moto {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(&self.log).unwrap_or_default());
        }
    }
}

#[test]
#[ignore = "needs the feature object-stores: cargo xtask ci buckets"]
fn a_backup_in_s3_can_be_restored() {
    let work = TempDir::new("backup-s3");
    let moto = Moto::start(&work);
    let environment = s3_environment(moto.port);
    let prefix: Vec<&str> = environment.iter().map(String::as_str).collect();
    let url = "s3://bucket/deep/prefix";
    let options = ["--backup-url", url, "--backup-schedule", "1", "--rdbcompression", "no"];
    let server = Server::start_behind(&prefix, &Program::Ochre, &options);
    let mut client = server.client();
    client.cmd(&["CONFIG", "SET", "proto-max-bulk-len", "100mb"]);
    // Make the backup large enough for a multipart upload.
    client.cmd(&["SETRANGE", "large", "20000000", "end"]);
    client.cmd(&["RPUSH", "list", "a", "b", "c"]);
    let size = wait_for("a backup of all of it", || {
        let size: u64 = backup_field(&mut client, "last_size").parse().unwrap();
        (size > 20_000_000 && backup_field(&mut client, "last_status") == "ok").then_some(size)
    });
    let last = await_backup(&mut client);
    stop(server);
    let path = last.strip_prefix("s3:/").unwrap();
    assert_eq!(moto.request(&format!("GET {path}")).unwrap().len() as u64, size);
    // Older backups from the same hour were deleted.
    let listed = moto.request("GET /bucket?list-type=2&prefix=deep/").unwrap();
    let count = String::from_utf8_lossy(&listed).matches("<Key>").count();
    assert!((1..=2).contains(&count), "{count} objects");

    for from in [url, &last] {
        let options = ["--restore-url", from];
        let server = Server::start_behind(&prefix, &Program::Ochre, &options);
        let mut client = server.client();
        wait_until("the data", || client.shown("DBSIZE") == "(int) 2");
        assert_eq!(client.shown("GETRANGE large 20000000 -1"), "\"end\"");
        assert_eq!(client.shown("LRANGE list 0 -1"), "[\"a\", \"b\", \"c\"]");
        assert!(server.log().contains("Restored "));
        stop(server);
    }
    let fresh = TempDir::new("backup-s3-failure");
    let text = fails_to_start(&environment, &fresh, "s3://bucket/nothing/here");
    assert!(text.contains("there is no backup"), "{text}");
    let text = fails_to_start(&environment, &fresh, "s3://no-such-bucket/x");
    assert!(text.contains("Fatal error restoring from s3://no-such-bucket/x"), "{text}");
}
