//! `--group` and the doctor on a group that elects by itself: R5.12.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};

use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Server, TempDir, free_port, set_login};

use crate::{CLI, Ran, address, cli, command, run};

/// A server with a configuration file and a directory that outlive its process.
pub(crate) struct Node {
    pub(crate) server: Server,
    dir: TempDir,
}

impl Node {
    /// The file has no `masterauth`, because the tool must supply it.
    pub(crate) fn new(port: u16, lines: &str) -> Self {
        let dir = TempDir::new("group");
        let common = "bind 127.0.0.1\nsave \"\"\nrepl-diskless-sync-delay 0\nio-threads 1";
        fs::write(dir.join("conf"), format!("{common}\n{lines}\n")).unwrap();
        Self { server: Self::start(&dir, port), dir }
    }

    fn start(dir: &TempDir, port: u16) -> Server {
        let file = dir.join("conf").display().to_string();
        let port = port.to_string();
        let data = dir.path().to_str().unwrap();
        let server =
            Server::ochre(&[&file, "--port", &port, "--dir", data, "--requirepass", "sesame"]);
        set_login(server.port(), true);
        server
    }

    fn restart(&mut self) {
        self.server.kill();
        self.server = Self::start(&self.dir, self.server.port());
    }

    pub(crate) fn field(&self, name: &str) -> String {
        self.server.client().find_info("replication", name).unwrap_or_default()
    }

    fn file_has(&self, start: &str) -> bool {
        fs::read_to_string(self.dir.join("conf")).unwrap().lines().any(|it| it.starts_with(start))
    }

    pub(crate) fn awaits_advice(&self, words: &str) -> String {
        wait_for(words, || {
            Some(cli(&self.server, "--doctor").output).filter(|it| it.contains(words))
        })
    }
}

fn names(nodes: &[Node]) -> String {
    Vec::from_iter(nodes.iter().map(|it| address(&it.server))).join(" ")
}

/// Three nodes that have founded a group, the leader first.
fn group() -> [Node; 3] {
    let ports = [(); 3].map(|()| free_port());
    let list = ports.map(|port| format!("127.0.0.1:{port}")).join(" ");
    let mut nodes = ports.map(|port| Node::new(port, &format!("group-peers {list}")));

    let at = await_leader(&nodes);
    nodes.swap(0, at);
    wait_until("all is well", || cli(&nodes[0].server, "--group info").code == Some(0));
    nodes
}

fn await_leader(nodes: &[Node]) -> usize {
    wait_for("a node leads", || nodes.iter().position(|it| it.field("sync_state") == "leader"))
}

/// A primary and two asynchronous replicas.
fn primary_with_replicas() -> [Node; 3] {
    let primary = Node::new(free_port(), "sync-timeout 60000");
    let lines = format!("replicaof 127.0.0.1 {}\nmasterauth sesame", primary.server.port());
    let [one, other] = [(); 2].map(|()| Node::new(free_port(), &lines));

    one.server.client().await_link();
    other.server.client().await_link();
    [primary, one, other]
}

fn tool(line: &str, input: &str) -> Ran {
    run(&mut command(CLI, line), input.as_bytes())
}

#[test]
fn info_and_the_doctor_name_differences_and_silent_nodes_and_call_reaches_each_node() {
    let [leader, follower, mut third] = group();
    let third_name = address(&third.server);
    cli(&follower.server, "--group info").ends(0, &["leader", "follower", &third_name]);

    third.server.client().ok("ACL SETUSER shop on nopass -@all");
    assert!(
        leader.awaits_advice(&format!("Other users are on {third_name}")).contains("--group call")
    );
    cli(&leader.server, "--group info").ends(1, &["Other users"]);
    cli(&follower.server, "--group call ACL SETUSER shop on nopass -@all")
        .ends(0, &[&format!("{third_name}: OK")]);
    wait_until("the nodes are equal", || cli(&leader.server, "--group info").code == Some(0));

    cli(&leader.server, "--group call CONFIG SET appendfsync everysec group-restart automatic")
        .ends(0, &[]);
    assert!(follower.awaits_advice("appendfsync is overridden").contains("a second group"));
    cli(&leader.server, "--group call NOSUCH").ends(1, &["failed on 3 of 3"]);

    third.server.kill();
    cli(&leader.server, "--group info").ends(1, &["silent"]);
    cli(&leader.server, "--group call PING").ends(1, &["PONG", "failed on 1 of 3"]);
    cli(&leader.server, "--group leave").ends(1, &["All nodes must answer"]);
    follower.awaits_advice(&format!("No answer from {third_name}"));
}

#[test]
fn a_leader_hands_over_without_a_sentinel() {
    let nodes = group();
    cli(&nodes[1].server, "--hand-over").ends(0, &["nothing to hand over"]);

    let ran = cli(&nodes[0].server, "--hand-over");
    let successor = &nodes[1 + await_leader(&nodes[1..])];
    ran.ends(0, &[&format!("The new primary is {}.", address(&successor.server))]);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn found_shows_the_loss_asks_and_starts_a_group_that_has_lost_its_majority() {
    let mut nodes = group();
    let found =
        |node: &Node, answer| tool(&format!("--group found {}", address(&node.server)), answer);
    nodes[0].server.client().ok("SET precious v");
    found(&nodes[1], "yes\n").ends(1, &["has a majority"]);

    nodes[1..].iter_mut().for_each(|node| node.server.kill());
    found(&nodes[0], "yes\n").ends(1, &["needs all listed nodes"]);
    let list = format!("group-peers {}", names(&nodes));
    for node in &mut nodes[1..] {
        *node = Node::new(node.server.port(), &list);
    }

    assert!(!nodes[0].awaits_advice("--group found").contains("--restart-group"));
    tool(&format!("--restart-group {}", names(&nodes).replace(' ', ",")), "yes\n")
        .ends(1, &["--group found"]);

    found(&nodes[0], "no\n").ends(1, &["it is the founder", "Nothing was changed"]);
    found(&nodes[0], "yes\n").ends(0, &["leads a new group"]);
    assert_eq!(nodes[0].server.client().shown("GET precious"), "\"v\"");
    nodes[1].awaits_advice("Acknowledged writes may be lost");
}

#[test]
fn found_names_the_keys_that_another_node_would_lose() {
    let mut nodes = [(); 3].map(|()| Node::new(free_port(), "appendonly yes"));
    nodes[0].server.client().ok("SET mine 1");
    nodes[1].server.client().ok("MSET yours 1 too 1");

    let list = format!("group-peers {}\n", names(&nodes));
    for node in &mut nodes {
        let file = node.dir.join("conf");
        fs::write(&file, fs::read_to_string(&file).unwrap() + &list).unwrap();
        node.restart();
    }
    nodes[0].awaits_advice("no copy has all of it");

    tool(&format!("--group found {}", address(&nodes[0].server)), "yes\n")
        .ends(0, &["ALL ITS KEYS (2)", "it has no keys", "leads a new group"]);
    assert_eq!(nodes[1].server.client().shown("KEYS *"), "[\"mine\"]");
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn create_moves_a_sentinel_installation_over_under_load_and_can_be_repeated() {
    let mut nodes = primary_with_replicas();
    let dir = TempDir::new("sentinel");
    let lines = format!(
        "bind 127.0.0.1\nsentinel monitor m 127.0.0.1 {} 1\nsentinel auth-pass m sesame\n",
        nodes[0].server.port()
    );
    fs::write(dir.join("conf"), lines).unwrap();
    let sentinel = Server::ochre(&[dir.join("conf").to_str().unwrap(), "--sentinel"]);
    wait_until("it watches", || {
        nodes[0].server.client().info("health", "sentinels_watching") == "1"
    });

    let create = format!("--group create {}", names(&nodes));
    tool(&create, "").ends(1, &["--sentinels", "Nothing was changed"]);
    let keep = format!("{create} --keep-sentinels");
    let create = format!("{create} --sentinels {}", address(&sentinel));

    // An earlier run has ended after its first command.
    nodes[1].server.client().ok("CONFIG SET min-sync-replicas 1");
    let written = AtomicI64::new(0);
    let is_over = AtomicBool::new(false);
    let mut writer = nodes[0].server.client();
    let ran = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(SeqCst) {
                written.store(writer.integer("INCR orders"), SeqCst);
            }
        });
        let ran = tool(&keep, "");
        is_over.store(true, SeqCst);
        ran
    });
    ran.ends(0, &["by themselves", "Replace the sentinels"]);
    nodes[0].awaits_advice("A sentinel still watches");

    tool(&create, "").ends(0, &["SENTINEL REMOVE m"]);
    assert_eq!(sentinel.client().shown("SENTINEL MASTERS"), "[]");

    wait_until("it has gone", || {
        nodes[0].server.client().info("health", "sentinels_watching") == "0"
    });
    assert!(!tool(&create, "").ends(0, &["by themselves"]).output.contains(": CONFIG SET"));

    // The files alone must bring the group back, with each write.
    wait_until("all are durable", || nodes[0].field("sync_volatile_members") == "0");
    nodes.iter_mut().for_each(|node| node.server.kill());
    nodes.iter_mut().for_each(Node::restart);
    let leader = &nodes[await_leader(&nodes)];
    assert_eq!(leader.server.client().integer("INCR orders"), written.into_inner() + 1);
}

#[test]
fn create_refuses_a_wrong_list_and_takes_back_a_step_that_stops_the_primary() {
    let nodes = primary_with_replicas();
    let create = |names: &str| tool(&format!("--group create {names}"), "");
    create(&names(&nodes[..2])).ends(1, &["at least 3 nodes"]);
    create(&format!("{} {}", names(&nodes[..2]), names(&nodes[..1]))).ends(1, &["named twice"]);

    let mut primary = nodes[0].server.client();
    let primary_port = free_port();
    primary.ok(&format!("CONFIG SET maxclients 100 primary-port {primary_port}"));
    create(&format!("127.0.0.1:{primary_port} {}", names(&nodes[1..])))
        .ends(1, &["is a primary-port"]);

    primary.ok("CONFIG SET masterauth wrong sync-timeout 100");
    create(&names(&nodes)).ends(1, &["masterauth", "run the same command again"]);
    wait_until("the primary serves", || primary.shown("SET k v") == "OK");

    primary.ok("CONFIG SET masterauth sesame sync-timeout 60000");
    create(&names(&nodes)).ends(0, &["by themselves"]);
    assert!(nodes.iter().all(|node| node.file_has("group-peers 127")));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn leave_writes_the_roles_and_defaults_and_finishes_an_interrupted_run() {
    let mut nodes = group();
    nodes[0].server.client().ok("SET precious v");
    nodes[1].server.client().ok("CONFIG SET masterauth sesame group-peers \"\"");

    for _ in 0..2 {
        cli(&nodes[1].server, "--group leave").ends(0, &["is the primary"]);
    }
    for (at, node) in nodes.iter_mut().enumerate() {
        let lines = ["min-sync-replicas 1", "appendonly yes", "appendfsync always", "masterauth"];
        assert!(lines.iter().all(|line| node.file_has(line)) && !node.file_has("group-peers 127"));
        assert_eq!(node.file_has("replicaof 127"), at > 0);

        wait_until("the mark is gone", || !node.dir.join("group.id").exists());
        node.restart();
    }

    assert_eq!(await_leader(&nodes), 0);
    assert_eq!(nodes[0].server.client().shown("GET precious"), "\"v\"");
}
