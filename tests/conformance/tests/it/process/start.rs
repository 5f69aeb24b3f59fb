//! Startup: arguments, configuration errors, daemonizing, supervision and the process title: R2.2,
//! R2.4.

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use ochre_testkit::child::signal;
use ochre_testkit::raw::{TIMEOUT, wait_until};
use ochre_testkit::transcript::recorded;
use ochre_testkit::{Client, Program, Server, free_port};

use super::launch::{Process, await_client, dir, ochre, text, value_of};

#[test]
fn file_standard_input_and_options_override_one_another() {
    let dir = dir();
    let port = free_port();
    fs::write(dir.join("a.conf"), "timeout 1\nmaxmemory 1mb\nhz 20\nbind 127.0.0.1\n").unwrap();
    let mut command = ochre(&dir, &["a.conf", "--hz", "30", "-", "--port", &port.to_string()]);
    command.stdin(Stdio::piped());
    let mut process = Process::spawn(dir, &mut command);
    let mut stdin = process.child.stdin.take().unwrap();
    stdin.write_all(b"maxmemory 2mb\nhz 25\n").unwrap();
    drop(stdin);
    let mut client = await_client(port);
    for (name, value) in [("timeout", "1"), ("maxmemory", "2097152"), ("hz", "30")] {
        assert_eq!(value_of(&mut client, name), value);
    }
    let file = client.info("server", "config_file");
    assert_eq!(Path::new(&file), fs::canonicalize(&process.dir).unwrap().join("a.conf"));
    // The rewritten file includes settings that came from other sources.
    client.line("CONFIG SET timeout 3");
    assert_eq!(client.shown("CONFIG REWRITE"), "OK");
    let written = fs::read_to_string(process.dir.join("a.conf")).unwrap();
    let start = "timeout 3\nmaxmemory 2mb\nhz 30\nbind 127.0.0.1\n";
    assert!(written.starts_with(start), "{written}");
    assert!(written.contains(&format!("\nport {port}\n")), "{written}");
}

/// Configuration errors match Redis line by line, apart from the server's name.
#[test]
fn configuration_errors_match_redis() {
    let dir = dir();
    for args in [
        &["--maxmemory", "lots"][..],
        &["--timeout", "-1"],
        &["--port", "1", "2"],
        &["--appendfsync", "sometimes"],
        &["--logfile", "/no/such/directory/log"],
    ] {
        let ours = text(&ochre(&dir, args).output().unwrap());
        // Redis starts with a line number in a synthesized file; the rest must match.
        let rest = |all: &str| -> Vec<String> {
            let lines = all.lines().skip_while(|line| !line.contains("FATAL CONFIG FILE ERROR"));
            let lines = lines.skip(1).filter(|line| !line.starts_with("Reading the configuration"));
            lines.map(str::to_owned).collect()
        };
        assert!(ours.contains("\n*** FATAL CONFIG FILE ERROR (Ochre "), "{args:?}: {ours}");
        let theirs = recorded(&args.join(" "), || {
            let mut redis =
                Command::new(Program::Redis7.find().expect("redis-server is installed"));
            rest(&text(&redis.args(args).current_dir(&dir).output().unwrap()))
        });
        assert_eq!(rest(&ours), theirs, "{args:?}");
        assert_eq!(ochre(&dir, args).status().unwrap().code(), Some(1));
    }
    drop(fs::remove_dir_all(dir));
}

#[test]
fn a_failed_start_gives_its_reason_and_exit_code_1() {
    let dir = dir();
    let taken = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    for (args, expected) in [
        (&["--port", "0"][..], "Configured to not listen anywhere, exiting."),
        (&["--port", &port, "--bind", "127.0.0.1"], "bind: Address already in use"),
        (&["--port", &port, "--bind", "127.0.0.1"], "(TCP), aborting."),
        (&["--port", &port, "--bind", "-127.0.0.1"], "(TCP), aborting."),
        (
            &["--port", "0", "--unixsocket", "/no/such/s"],
            "Failed opening Unix socket: bind: No such",
        ),
        (&["--sentinel"], "Sentinel needs config file on disk"),
        (&["none.conf"], "can't open config file"),
        (&["--tls-port", "1"], "TLS"),
    ] {
        let output = ochre(&dir, args).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{args:?}");
        assert!(text(&output).contains(expected), "{args:?}: {}", text(&output));
    }
    for (args, expected) in
        [(["--version"], "Ochre server v=8.8.0 "), (["--help"], "ochre-server: ")]
    {
        let output = ochre(&dir, &args).output().unwrap();
        assert_eq!(output.status.code(), Some(0));
        assert!(String::from_utf8_lossy(&output.stdout).starts_with(expected));
    }
    drop(fs::remove_dir_all(dir));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_daemon_writes_its_pid_file() {
    let dir = dir();
    let port = free_port();
    let args = [
        "--port",
        &port.to_string(),
        "--bind",
        "127.0.0.1",
        "--daemonize",
        "yes",
        "--pidfile",
        "run.pid",
        "--logfile",
        "log",
        "--io-threads",
        "2",
        "--dir",
        ".",
    ];
    // The parent ends at once, with the child's streams closed.
    let output = ochre(&dir, &args).output().unwrap();
    assert_eq!((output.status.code(), text(&output).as_str()), (Some(0), ""));
    // The port is open by then.
    let mut client = Client::connect(port);
    // The child writes the pid file before it answers.
    let process_id = client.info("server", "process_id");
    // A second start by mistake fails, and leaves the first one's file alone.
    let port = port.to_string();
    let again = ["--port", &port, "--bind", "127.0.0.1", "--pidfile", "run.pid"];
    assert_eq!(ochre(&dir, &again).output().unwrap().status.code(), Some(1));
    let pid = fs::read_to_string(dir.join("run.pid")).unwrap();
    assert_eq!(pid.trim(), process_id);
    let status = fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap();
    let fields: Vec<&str> = status.rsplit(')').next().unwrap().split_whitespace().collect();
    // A session of its own (field 6) without a terminal (field 7).
    assert_ne!(fields[3], std::process::id().to_string());
    assert_eq!(fields[4], "0");
    client.send(&["SHUTDOWN"]);
    assert_eq!(client.until_closed(), b"");
    wait_until("the pid file is gone", || !dir.join("run.pid").exists());
    wait_until("the log ends", || {
        let log = fs::read_to_string(dir.join("log")).unwrap();
        log.contains("Removing the pid file.") && log.contains("ready to exit, bye bye...")
    });
    drop(fs::remove_dir_all(dir));
}

#[test]
fn a_pid_file_is_written_in_the_foreground_too() {
    let server = Server::ochre(&["--pidfile", "my.pid"]);
    let path = server.dir().join("my.pid");
    assert_eq!(fs::read_to_string(&path).unwrap(), format!("{}\n", server.pid()));
    let mut client = server.client();
    // The path was made absolute, so it survives the change of working directory.
    client.send(&["SHUTDOWN"]);
    wait_until("the pid file is gone", || !path.exists());
}

#[test]
fn systemd_is_notified_of_start_and_stop() {
    let dir = dir();
    let socket = UnixDatagram::bind(dir.join("notify")).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let port = free_port();
    let args = ["--port", &port.to_string(), "--supervised", "auto", "--daemonize", "yes"];
    let mut command = ochre(&dir, &args);
    command.env("NOTIFY_SOCKET", dir.join("notify"));
    let mut process = Process::spawn(dir, &mut command);
    let received = || {
        let mut buf = [0; 200];
        let bytes = socket.recv(&mut buf).unwrap();
        String::from_utf8_lossy(&buf[..bytes]).into_owned()
    };
    assert!(received().contains("READY=1\n"));
    // The server stays in the foreground and now accepts connections.
    let mut client = Client::connect(port);
    assert_eq!(client.info("server", "process_supervised"), "systemd");
    assert_eq!(client.info("server", "process_id"), process.child.id().to_string());
    signal(process.child.id(), "-TERM");
    // The last snapshot may take long.
    assert!(received().contains("EXTEND_TIMEOUT_USEC="));
    assert_eq!(received(), "STOPPING=1\n");
    assert_eq!(process.exit_code(), Some(0));
}

/// `ps` shows the address in place of the arguments, as in Redis 7.0.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn the_process_title_shows_the_address() {
    for program in Program::ochre_and(&[Program::Redis7]) {
        let server = Server::start(&program, &["--set-proc-title", "yes"]);
        let shown = fs::read_to_string(format!("/proc/{}/cmdline", server.pid())).unwrap();
        let path = program.find().unwrap();
        let expected = format!("{} 127.0.0.1:{}", path.display(), server.port());
        assert_eq!(shown.trim_end_matches('\0'), expected);
        // The other arguments are in force.
        assert_eq!(server.client().shown("CONFIG GET bind"), "[\"bind\", \"127.0.0.1\"]");
    }
}

#[test]
fn the_version_has_the_form_of_the_name_that_the_server_runs_under() {
    for (name, start) in [
        ("/usr/bin/redis-server", "Redis server v=8.8.0"),
        ("redis-sentinel", "Redis server v=8.8.0"),
        ("redis-check-aof", "Redis server v=8.8.0"),
        ("valkey-server", "Valkey server v=9.1.2"),
    ] {
        let mut command = Command::new(Program::Ochre.find().unwrap());
        let output = command.arg0(name).arg("--version").output().unwrap();

        let expected = format!("{start} sha=00000000:0 malloc=jemalloc bits=64 build=0");
        assert_eq!(text(&output).trim_end(), expected);
    }
}

#[test]
fn clients_connect_with_a_keepalive_beyond_the_limit_of_the_kernel() {
    let server = Server::ochre(&["--tcp-keepalive", "86400"]);
    assert_eq!(server.client().shown("PING"), "PONG");
}
