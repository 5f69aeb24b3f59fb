//! The console in Chromium. `clients/console.mjs` has the visits.

use std::path::Path;

use ochre_conformance::libraries::{check_types, node};
use ochre_testkit::raw::wait_for;
use ochre_testkit::{Client, Program, Server, free_port, login};

use super::open_port;
use crate::cluster::nodes::Cluster;
use crate::keys::cold::{Cold, is_cold};
use crate::sentinel::watch::{Kind, Watcher};
use crate::sentinel::{settled, three};

fn visit(run: &str, mut client: Client, port: u16) {
    let console = open_port(&mut client, "console-port");
    let (user, _) = login(port).unwrap();
    node("console.mjs", &[run.into(), port.to_string(), console.to_string(), user.into()]);
}

#[test]
#[ignore = "needs Node.js: cargo xtask ci tools"]
fn the_javascript_passes_the_type_check() {
    check_types(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/console"));
}

#[test]
#[ignore = "needs Chromium: cargo xtask ci tools"]
fn an_incident_is_seen_and_undone() {
    let server = Server::ochre(&["--appendonly", "yes"]);
    visit("quick", server.client(), server.port());
}

#[test]
#[ignore = "needs Chromium: cargo xtask ci tools"]
fn cold_keys_have_a_mark_and_memory_and_disk_have_bars() {
    let Cold { server, client, .. } = &mut Cold::start("--maxmemory 1gb --maxdisk 16mb");
    let value = String::from_iter((0..200).map(|number| number.to_string()));
    client.ok("DEBUG COLD ALWAYS");
    client.ok(&format!("SET text {value}"));
    client.line(&format!("HSET hash field {value}"));
    client.ok("DEBUG COLD NORMAL");
    client.ok(&format!("MSET hot {value} tiny 1"));
    assert_eq!(["text", "hash", "hot"].map(|key| is_cold(client, key)), [true, true, false]);

    visit("cold", server.client(), server.port());
}

#[test]
#[ignore = "needs Chromium, and is slow: cargo xtask ci peers"]
fn no_click_destroys_something_by_surprise() {
    let server = Server::ochre(&["--appendonly", "yes"]);
    visit("harm", server.client(), server.port());
}

#[test]
#[ignore = "needs Chromium, and is slow: cargo xtask ci peers"]
fn every_screen_works_in_every_state() {
    let server = Server::ochre(&["--appendonly", "yes"]);
    visit("all", server.client(), server.port());
}

#[test]
#[ignore = "needs Chromium, and is slow: cargo xtask ci peers"]
fn the_key_browser_works_among_a_million_keys() {
    let server = crate::support::debug_server(&["--appendonly", "yes"]);
    assert_eq!(server.client().shown("DEBUG POPULATE 1000000 user"), "OK");
    visit("browse", server.client(), server.port());
}

#[test]
#[ignore = "needs Chromium, and is slow: cargo xtask ci peers"]
fn every_screen_works_in_a_sentinel_group() {
    let servers = three(&Program::Ochre);
    let watchers = [(); 3].map(|()| Watcher::new(Kind::Ochre, servers[0].port(), 2, &[]));
    settled(&watchers);
    visit("sentinel", servers[0].client(), servers[0].port());
}

#[test]
#[ignore = "needs Chromium, and is slow: cargo xtask ci peers"]
fn every_screen_works_in_a_cluster() {
    let lines = "requirepass sesame\nmasterauth sesame\nrepl-ping-replica-period 1";
    let cluster = Cluster::start_with(&[&Program::Ochre; 6], 3, lines);
    visit("cluster", cluster.0[0].client(), cluster.0[0].port());
}

#[test]
#[ignore = "needs Chromium, and is slow: cargo xtask ci peers"]
fn every_screen_works_in_a_group_that_elects_by_itself() {
    let ports = [(); 3].map(|()| free_port().to_string());
    let [a, b, c] = ports.each_ref().map(|port| format!("127.0.0.1:{port}"));
    let mut servers =
        ports.map(|port| Server::ochre(&["--port", &port, "--group-peers", &a, &b, &c]));

    let leads = |it: &Server| it.client().info("replication", "sync_state") == "leader";
    let leader = wait_for("a node leads", || servers.iter().position(leads));
    servers[(leader + 1) % 3].kill();
    visit("group", servers[leader].client(), servers[leader].port());
}
