//! The limit of open files: `maxclients` above it, and running out of descriptors.

use ochre_testkit::raw::wait_until;
use ochre_testkit::transcript::recorded;
use ochre_testkit::{Client, Program, Server, Value};

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn more_clients_than_open_files_are_refused() {
    let limit = ["prlimit", "--nofile=1024:1024"];
    let options = ["--maxclients", "5000"];
    let ours = Server::start_behind(&limit, &Program::Ochre, &options);
    let lines = [
        "CONFIG GET maxclients",
        "CONFIG SET maxclients 2000",
        "CONFIG SET timeout 3 maxclients 2000",
        "CONFIG GET timeout",
        "CONFIG GET maxclients",
        "CONFIG SET maxclients 100",
        "CONFIG GET maxclients",
    ];
    let replies = |server: &Server| Vec::from(lines.map(|line| server.client().shown(line)));
    let theirs = || replies(&Server::start_behind(&limit, &Program::Redis7, &options));
    assert_eq!(replies(&ours), recorded(&lines.join("\n"), theirs));
    assert!(ours.log().contains("maxclients has been reduced to 992"));
    // The soft limit is raised if the hard limit allows it.
    let server = Server::start_behind(
        &["prlimit", "--nofile=256:4096"],
        &Program::Ochre,
        &["--maxclients", "100"],
    );
    assert_eq!(server.client().shown("CONFIG SET maxclients 3000"), "OK");
    let clients: Vec<Client> = (0..400).map(|_| server.client()).collect();
    let mut admin = server.client();
    wait_until("all are taken", || admin.info("clients", "connected_clients") == "401");
    drop(clients);
}

/// Without free file descriptors, connections wait and are accepted later.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn running_out_of_files_is_survived() {
    let server = Server::start_behind(
        &["prlimit", "--nofile=64:64"],
        &Program::Ochre,
        &["--maxclients", "32"],
    );
    // Open more connections than the file limit allows.
    let mut first = server.client();
    first.cmd(&["PING"]);
    let mut clients: Vec<Client> = (0..80).map(|_| server.client()).collect();
    let refused = b"-ERR max number of clients reached\r\n";
    assert_eq!(clients[70].until_closed(), refused);
    clients.clear();
    wait_until("new clients are served", || {
        let reply = server.client().try_cmd(&["PING"]);
        reply.is_ok_and(|reply| reply == Value::Status(b"PONG".to_vec()))
    });
    assert_eq!(first.shown("PING"), "PONG");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn memory_that_cannot_be_measured_is_left_out() {
    let server = Server::ochre(&["--save", ""]);
    let mut client = server.client();
    let mut has_figures = || {
        [("INFO memory", "used_memory_rss"), ("MEMORY STATS", "rss-overhead")]
            .map(|(line, figure)| client.shown(line).contains(figure))
    };
    assert_eq!(has_figures(), [true; 2]);

    // The measurement opens a file.
    let mut limit = std::process::Command::new("prlimit");
    limit.args(["--nofile=3:3", "--pid", &server.pid().to_string()]);
    assert!(limit.status().unwrap().success());
    wait_until("the cached figures have expired", || has_figures() == [false; 2]);
}
