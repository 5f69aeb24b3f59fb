//! Drivers that form a cluster over real sockets.

use std::io::{Read, Write};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use ochre_cluster::output::PubSub;
use ochre_cluster::{Answer, Facts, Handle, Order};
use ochre_config::{Config, Environment};

use super::driver::{Driver, Parts};
use crate::process::clock::Clock;
use crate::sockets::tls::Tls;
use crate::testing::scratch_dir;

/// A server without data that reports its instructions.
struct Empty(Sender<String>);

impl Empty {
    fn report(&self, text: String) {
        // The test may have ended.
        drop(self.0.send(text));
    }
}

impl ochre_cluster::Server for Empty {
    fn facts(&self) -> Facts {
        Facts { offset: 1, link_is_up: true, data_age: Some(0), ..Facts::default() }
    }

    fn follow(&mut self, ip: &str, port: u16, _: ochre_cluster::ShardChange) {
        self.report(format!("follow {ip}:{port}"));
    }

    fn lead(&mut self) {
        self.report("lead".into());
    }

    fn drop_slots(&mut self, ranges: &[(u16, u16)]) {
        self.report(format!("drop {ranges:?}"));
    }

    fn drop_all(&mut self) {
        self.report("drop all".into());
    }

    fn pause_writes(&mut self, timeout: i64) {
        self.report(format!("pause {timeout}"));
    }

    fn resume_writes(&mut self) {
        self.report("resume".into());
    }

    fn deliver(&mut self, _: PubSub, channel: &[u8], message: &[u8]) {
        let text = [channel, b" ", message].concat();
        self.report(String::from_utf8_lossy(&text).into_owned());
    }

    fn view_changed(&mut self, _: &std::sync::Arc<ochre_cluster::View>) {}
}

struct Node {
    handle: std::sync::Arc<Handle>,
    received: Receiver<String>,
    bus_port: u16,
}

fn free_port() -> u16 {
    std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

fn driver(dir: &std::path::Path, bus_port: u16) -> anyhow::Result<Driver> {
    let surroundings = Environment { cores: 1, dir: dir.to_owned() };
    let mut settings = ochre_config::Settings::of(&Config::new(&surroundings));
    settings.bind = vec!["127.0.0.1".into()];
    settings.cluster.port = bus_port;
    settings.cluster.node_timeout_ms = 5000;
    settings.cluster.config_file = dir.join("nodes.conf");
    Driver::new(Parts {
        is_suspended: Box::new(|| false),
        clock: Box::leak(Box::new(Clock::new())),
        tls: Box::leak(Box::new(Tls::default())),
        settings: Box::new(move || (1, settings.clone())),
        seed: u64::from(bus_port),
    })
}

impl Node {
    fn start() -> Self {
        let dir = scratch_dir("cluster");
        let bus_port = free_port();
        let driver = driver(&dir, bus_port).unwrap();
        assert!(super::file::NodesFile::open(&dir.join("nodes.conf")).is_err(), "it is locked");
        let (sender, received) = channel();
        let handle = driver.handle();
        driver.start(Box::new(Empty(sender))).unwrap();
        Self { handle, received, bus_port }
    }

    fn run(&self, text: &str) -> Answer {
        let words = text.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        let (sender, received) = channel();
        let answer = Box::new(move |mut answers: Vec<Answer>| drop(sender.send(answers.remove(0))));
        self.handle.command(vec![Order { words, keys: 0 }], answer);
        received.recv_timeout(Duration::from_secs(30)).unwrap()
    }
}

fn wait_until(what: &str, done: impl Fn() -> bool) {
    for _ in 0..3000 {
        if done() {
            return;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    panic!("not within a minute: {what}");
}

#[test]
fn three_nodes_join_and_pass_messages_on() {
    let nodes = [Node::start(), Node::start(), Node::start()];
    assert_eq!(nodes[0].run("ADDSLOTSRANGE 0 16383"), Answer::Ok);
    for node in &nodes[1..] {
        assert_eq!(nodes[0].run(&format!("MEET 127.0.0.1 6379 {}", node.bus_port)), Answer::Ok);
    }
    let serves = |node: &Node| {
        let view = node.handle.view();
        let is_linked = view.nodes.iter().all(|node| node.is_connected && !node.in_handshake);
        view.is_ok && view.nodes.len() == 3 && is_linked && view.owner(0).is_some()
    };
    wait_until("all nodes know one another", || nodes.iter().all(serves));
    let primary = nodes[0].handle.view().me().id;
    assert_eq!(nodes[2].run(&format!("REPLICATE {primary}")), Answer::Ok);
    assert_eq!(
        nodes[2].received.recv_timeout(Duration::from_secs(30)).unwrap(),
        "follow 127.0.0.1:6379"
    );
    assert!(nodes[1].handle.publish(PubSub::Everywhere, b"channel", b"message"));
    for node in [&nodes[0], &nodes[2]] {
        assert_eq!(node.received.recv_timeout(Duration::from_secs(30)).unwrap(), "channel message");
    }
}

/// A real redis-server, which ends with the test.
struct Redis {
    process: std::process::Child,
    port: u16,
}

impl Redis {
    /// Starts redis-server. Panics if it is not installed.
    fn start() -> Self {
        let port = free_port();
        let bus_port = free_port();
        let options = [("port", port), ("cluster-port", bus_port), ("cluster-node-timeout", 5000)];
        let mut command = std::process::Command::new("redis-server");
        for (name, value) in options {
            command.arg(format!("--{name}")).arg(value.to_string());
        }
        command.args(["--cluster-enabled", "yes", "--save", "", "--bind", "127.0.0.1"]);
        command.current_dir(scratch_dir("redis")).stdout(std::process::Stdio::null());
        let process = command.spawn().expect("apt-get install redis-server");
        let redis = Self { process, port };
        wait_until("redis-server answers", || redis.ask("PING").contains("PONG"));
        redis
    }

    /// The raw reply to an inline command; empty if there is none.
    fn ask(&self, line: &str) -> String {
        let mut reply = Vec::new();
        let ask = |reply: &mut Vec<u8>| {
            let mut stream = std::net::TcpStream::connect(("127.0.0.1", self.port))?;
            write!(stream, "{line}\r\nQUIT\r\n")?;
            stream.read_to_end(reply)
        };
        // The caller retries if the server is not ready yet.
        drop(ask(&mut reply));
        String::from_utf8_lossy(&reply).into_owned()
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_node_joins_a_cluster_of_redis() {
    let redis = Redis::start();
    let node = Node::start();
    assert_eq!(node.run("ADDSLOTSRANGE 0 99"), Answer::Ok);
    assert!(redis.ask("CLUSTER ADDSLOTSRANGE 100 16383").starts_with("+OK"));
    assert!(
        redis.ask(&format!("CLUSTER MEET 127.0.0.1 6379 {}", node.bus_port)).starts_with("+OK")
    );
    let id = node.handle.view().me().id;
    let line =
        |nodes: &str| nodes.lines().find(|line| line.contains(id.as_str())).map(str::to_owned);
    wait_until("redis-server knows the node and its slots", || {
        line(&redis.ask("CLUSTER NODES")).is_some_and(|line| line.ends_with("connected 0-99"))
    });
    wait_until("both serve", || {
        let view = node.handle.view();
        let owner = view.owner(100).map(|owner| owner.port);
        view.is_ok
            && owner == Some(redis.port)
            && redis.ask("CLUSTER INFO").contains("cluster_state:ok")
    });
    assert!(redis.ask("PUBLISH channel message").starts_with(":0"));
    assert_eq!(node.received.recv_timeout(Duration::from_secs(30)).unwrap(), "channel message");
}

#[test]
fn a_corrupt_nodes_conf_fails_startup() {
    let dir = scratch_dir("cluster");
    std::fs::write(dir.join("nodes.conf"), "x\n").unwrap();
    let error = driver(&dir, free_port()).err().unwrap().to_string();
    assert!(error.ends_with("line 1 of the cluster config file: fewer than 8 fields"), "{error}");
}
