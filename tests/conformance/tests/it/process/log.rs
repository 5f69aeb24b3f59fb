//! The log: its messages, its format and its rotation: R2.4.

use std::fs;
use std::path::Path;

use ochre_testkit::Server;
use ochre_testkit::child::signal;
use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::tier::skip;

use super::launch::{dir, ochre, text};
use crate::support::debug_server;

/// Tools that start a server search its log for the process id.
#[test]
fn the_logo_shows_the_port_and_the_pid() {
    let server = debug_server(&["--always-show-logo", "yes"]);
    let log = server.log();
    assert!(log.contains(&format!(" PID: {}", server.pid())), "{log}");
    assert!(log.contains(&format!(" Port: {}", server.port())), "{log}");
}

#[test]
fn the_log_has_the_lines_that_tools_wait_for() {
    let mut server = Server::ochre(&["--unixsocket", "s.sock", "--loglevel", "notice"]);
    for line in [
        "just started",
        "Configuration loaded",
        "Running mode=standalone, port=",
        "Server initialized",
        "Ready to accept connections tcp",
        "Ready to accept connections unix",
    ] {
        wait_until(line, || server.log().contains(line));
    }
    let log = server.log();
    let first = log.lines().next().unwrap();
    let words: Vec<&str> = first.split(' ').collect();
    assert_eq!(words[0], format!("{}:M", server.pid()));
    assert_eq!((words[1].len(), words[2].len(), words[3].len(), words[5]), (2, 3, 4, "*"));
    signal(server.pid(), "-TERM");
    assert_eq!(server.await_exit(), Some(0));
    let log = server.log();
    for line in [
        "# Received SIGTERM scheduling shutdown...",
        "* Removing the unix socket file.",
        "# Ochre is now ready to exit, bye bye...",
    ] {
        assert!(log.contains(line), "{log}");
    }
    assert!(!server.dir().join("s.sock").exists());
}

#[test]
fn the_log_file_may_be_rotated_and_its_form_changed() {
    let mut server = Server::ochre(&["--logfile", "log.txt", "--loglevel", "verbose"]);
    let path = server.dir().join("log.txt");
    let rotated = server.dir().join("log.1");
    let mut client = server.client();
    wait_for("the server is ready", || {
        fs::read_to_string(&path).unwrap().find("Ready to accept connections")
    });
    fs::rename(&path, &rotated).unwrap();
    client.line("CONFIG SET log-format json log-timestamp-format milliseconds");
    client.line("CONFIG SET locale-collate C");
    let log = fs::read_to_string(&path).unwrap();
    let line = log.lines().find(|line| line.contains("locale-collate")).unwrap();
    assert!(line.starts_with(&format!(
        "{{\"pid\":{},\"role\":\"primary\",\"timestamp\":\"1",
        server.pid()
    )));
    assert!(line.contains("\"level\":\"warning\",\"message\":\"'locale-collate' has no effect"));
    assert!(fs::read_to_string(&rotated).unwrap().contains("Ready to accept connections"));
    client.line("CONFIG SET loglevel nothing");
    client.send(&["SHUTDOWN"]);
    assert_eq!(server.await_exit(), Some(0));
    assert!(!fs::read_to_string(&path).unwrap().contains("bye bye"));
}

/// Log timestamps use the time zone in `TZ`.
#[test]
fn timestamps_are_in_local_time() {
    let dir = dir();
    let mut command = ochre(&dir, &["--port", "0", "--log-timestamp-format", "iso8601"]);
    let output = command.env("TZ", "Asia/Kolkata").output().unwrap();
    if !Path::new("/usr/share/zoneinfo/Asia/Kolkata").exists() {
        skip("this machine has no database of time zones");
        return;
    }
    let first = text(&output);
    let stamp = first.split(' ').nth(1).unwrap();
    assert!(stamp.ends_with("+05:30"), "{stamp}");
    drop(fs::remove_dir_all(dir));
}

#[test]
fn a_script_cannot_forge_a_line() {
    let server = Server::ochre(&[]);
    let script = r"redis.log(redis.LOG_WARNING, 'one\n1:M forged\r\27[2K 中文')";
    server.client().cmd(&["EVAL", script, "0"]);
    let log = server.log();
    assert!(log.contains("# one\\n1:M forged\\r\\u{1b}[2K 中文\n"), "{log}");
}
