//! Servers that cannot be reached, refuse the client, or are hostile.

use std::io::{Read, Write};
use std::net::TcpListener;

use ochre_base::rng::Rng;
use ochre_testkit::{Server, TempDir, free_port};

use crate::{CLI, Ran, cli, command, run};

#[track_caller]
fn fails_in_one_line(ran: &Ran, text: &str) {
    assert!(ran.ends(1, &[text]).output.is_empty() && ran.errors.lines().count() == 1, "{ran:?}");
}

#[test]
fn each_failure_is_one_line_and_an_exit_code() {
    let server = Server::ochre(&[]);
    for mode in ["ping", "", "--scan", "--stat", "--pipe", "--latency", "--bigkeys"] {
        fails_in_one_line(
            &cli(&server, &format!("-p 1 {mode}")),
            "127.0.0.1:1: Connection refused",
        );
        fails_in_one_line(&cli(&server, &format!("--no-auth-warning -a x {mode}")), "WRONGPASS");
    }
    fails_in_one_line(&cli(&server, "-n 99 set a 1"), "SELECT 99 failed");
    assert_eq!(server.client().integer("DBSIZE"), 0);
    cli(&server, "nonsense").ends(1, &["unknown command"]);
}

#[test]
fn a_needless_password_gives_only_a_warning() {
    let server = Server::ochre(&ochre_testkit::NO_PASSWORD);
    cli(&server, "--no-auth-warning -a x ping").ends(0, &["AUTH failed", "PONG"]);
}

#[test]
fn no_further_line_runs_after_a_transaction_or_selected_database_is_lost() {
    let server = Server::ochre(&[]);
    for (before, after) in [
        ("multi\n", "set a 1\nset b 1\nexec\n"),
        ("multi\n", "unwatch\nset a 1\nexec\n"),
        ("watch a\n", "get a\nmulti\nset a 1\nexec\n"),
        ("select 0\n", "multi\nset a 1\ndiscard\n"),
        ("select 0\n", "select 5\nset a 1\n"),
    ] {
        let mut child = command(CLI, &format!("-p {}", server.port())).spawn().unwrap();
        child.stdin.as_mut().unwrap().write_all(before.as_bytes()).unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0; 3]).unwrap();
        server.client().line("CLIENT KILL TYPE normal");
        child.stdin.take().unwrap().write_all(after.as_bytes()).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(1));
        assert_eq!(server.client().integer("DBSIZE"), 0, "{before}{after}");
    }
}

#[test]
fn certificates_are_checked() {
    let dir = TempDir::new("cli-tls");
    let port = free_port().to_string();
    let files = ["good", "other"].map(|name| {
        let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let [certificate, key] =
            ["crt", "key"].map(|kind| dir.join(format!("{name}.{kind}")).display().to_string());
        std::fs::write(&certificate, identity.cert.pem()).unwrap();
        std::fs::write(&key, identity.signing_key.serialize_pem()).unwrap();
        (certificate, key)
    });
    let [(good, key), (other, _)] = &files;
    let server = Server::ochre(&[
        "--tls-port",
        &port,
        "--tls-cert-file",
        good,
        "--tls-key-file",
        key,
        "--tls-auth-clients",
        "no",
    ]);
    let tls = |line: &str| cli(&server, &format!("-p {port} --tls {line}"));
    tls(&format!("--cacert {good} --sni localhost ping")).ends(0, &["PONG"]);
    tls(&format!("--cacert {good} ping")).ends(0, &["PONG"]);
    // The system's authorities sign certificates for anybody's own name.
    let public = |line: &str| {
        run(command(CLI, &format!("-p {port} --tls {line}")).env("SSL_CERT_FILE", good), b"")
    };
    fails_in_one_line(&public("-h 127.0.0.1 ping"), "not valid for name");
    public("-h localhost ping").ends(0, &["PONG"]);
    public("-h 127.0.0.1 --sni localhost ping").ends(0, &["PONG"]);
    tls("--insecure ping").ends(0, &["PONG"]);
    fails_in_one_line(&tls(&format!("--cacert {other} ping")), "certificate");
    fails_in_one_line(&tls("--cacert missing.crt ping"), "missing.crt");
    let piped = run(
        &mut command(CLI, &format!("-p {port} --tls --insecure --pipe")),
        &b"incr a\r\n".repeat(50_000),
    );
    piped.ends(0, &["errors: 0, replies: 50000"]);
}

/// Runs the client against a server that sends `replies` on each connection, and then ends it.
fn against(replies: &[u8], line: &str) -> Ran {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let is_over = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for mut socket in listener
                .incoming()
                .flatten()
                .take_while(|_| !is_over.load(std::sync::atomic::Ordering::SeqCst))
            {
                // The client may leave at any point.
                drop(
                    socket
                        .write_all(replies)
                        .and_then(|()| socket.shutdown(std::net::Shutdown::Write)),
                );
                scope.spawn(move || socket.read_to_end(&mut Vec::new()));
            }
        });
        let line = format!("-p {port} {}", line.replace("NODE", &format!("127.0.0.1:{port}")));
        let ran = run(command(CLI, &line).env_remove("REDISCLI_AUTH"), b"");
        is_over.store(true, std::sync::atomic::Ordering::SeqCst);
        std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        ran
    })
}

#[test]
fn broken_replies_are_errors() {
    let deep = "*1\r\n".repeat(100_000);
    for reply in
        ["HTTP/1.1 400", "$5\r\nab", "*99999999999\r\n", ":x\r\n", "$9999999999999\r\n", &deep]
    {
        fails_in_one_line(&against(reply.as_bytes(), "ping"), "Error: ");
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn every_mode_survives_any_reply() {
    let parts = [
        ":-9223372036854775808",
        ":9223372036854775807",
        ":0",
        "+OK",
        "+string",
        "-MOVED 1 :",
        "-ERR",
        "_",
        "$-1",
        "*0",
        "*1",
        "*2",
        "*2\r\n+0",
        "*3",
        "%1",
        ">3\r\n+subscribe",
        "+cluster_enabled:1",
        "+db0:keys=18446744073709551615",
        "+ab :1 myself - 0 0 0 up 5-1",
        ",nan",
    ];
    let modes = [
        "--no-raw get a",
        "--json -2 get a",
        "-c get a",
        "subscribe a",
        "--scan -c",
        "--bigkeys",
        "--keystats",
        "--hotkeys",
        "--slow",
        "--prefixes",
        "--rdb -",
        "--replica",
        "--compare NODE",
        "--switch-check NODE",
        "--cluster check NODE",
    ];
    for seed in 0..260 {
        let mut rng = Rng::new(seed);
        let mode = modes[seed as usize % modes.len()];
        let replies = String::from_iter(
            (0..40).map(|_| format!("{}\r\n", parts[rng.below(parts.len() as u64) as usize])),
        );
        let ran = against(replies.as_bytes(), mode);
        assert!(matches!(ran.code, Some(0..=2)), "{mode} after {replies:?}: {ran:?}");
    }
}
