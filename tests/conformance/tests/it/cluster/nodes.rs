//! Nodes of a cluster under test, of all kinds, and the clusters that they form.
//!
//! A [`Node`] has a configuration file and a directory of its own, so that it can be stopped and
//! come back with the same address.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::Command;

use ochre_testkit::child::Child;
use ochre_testkit::{Client, Program, TempDir, Value, free_port, login, set_login};

use crate::sentinel::watch::eventually;

/// The node timeout in milliseconds.
const NODE_TIMEOUT: u32 = 1500;

/// A node; its process may be stopped.
pub(crate) struct Node {
    program: Program,
    child: Option<Child>,
    port: u16,
    /// Port for clients with TLS. The bus uses TLS, too, if there is one.
    tls_port: Option<u16>,
    /// More lines for the configuration file.
    extra: String,
    dir: TempDir,
}

impl Node {
    /// Starts a node that has not joined a cluster.
    pub(crate) fn start(program: &Program) -> Node {
        Self::start_with(program, "")
    }

    /// Like `start`, with more lines in its configuration file. With certificates among them the
    /// cluster uses TLS.
    pub(super) fn start_with(program: &Program, extra: &str) -> Node {
        assert!(program.find().is_some(), "{} is not there", program.name());
        let dir = TempDir::new("cluster");
        let program = program.clone();
        let extra = extra.to_owned();
        let mut node = Node { program, child: None, port: 0, tls_port: None, extra, dir };
        node.configure();
        while !node.resume() {
            node.configure();
        }
        node
    }

    /// Writes the configuration file, with ports that are free.
    fn configure(&mut self) {
        self.port = free_port();
        set_login(self.port, self.extra.contains("requirepass"));
        self.tls_port = self.extra.contains("tls-cert-file").then(free_port);
        let tls = self.tls_port.map_or_else(String::new, |port| {
            format!("tls-port {port}\ntls-cluster yes\ntls-replication yes\n")
        });
        // Redis 6 always has DEBUG, and refuses the directive.
        let debug =
            if self.program == Program::Redis("redis62") { "" } else { "enable-debug-command yes" };
        let text = format!(
            "port {}\nbind 127.0.0.1\ndir {}\nsave \"\"\n{debug}\ncluster-enabled yes\n\
             cluster-node-timeout {NODE_TIMEOUT}\nrepl-diskless-sync-delay 0\nrepl-timeout 10\n{tls}{}",
            self.port,
            self.dir.path().display(),
            self.extra,
        );
        fs::write(self.dir.join("node.conf"), text).unwrap();
    }

    /// Starts the process and waits until it answers; false if a port is taken.
    fn resume(&mut self) -> bool {
        let log = File::options().create(true).append(true).open(self.dir.join("log")).unwrap();
        let mut command = Command::new(self.program.find().unwrap());
        command.arg(self.dir.join("node.conf")).current_dir(self.dir.path());
        let mut child = Child::spawn(&mut command, log).unwrap();
        let mut has_ended = false;
        eventually("a node answers", || {
            has_ended = child.try_wait().unwrap().is_some();
            let client = Client::try_connect(self.port);
            has_ended || client.is_ok_and(|mut client| client.shown("PING") == "PONG")
        });
        assert!(!has_ended || self.log().contains("in use"), "a node ended: {}", self.log());
        self.child = (!has_ended).then_some(child);
        !has_ended
    }

    /// Ends the process, as a crash would.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill();
        }
    }

    /// Starts the process again, on the same ports and with what its directory holds.
    pub(crate) fn restart(&mut self) {
        self.kill();
        eventually("the ports are free again", || self.resume());
    }

    /// Sends a signal to the process, such as `-STOP`.
    pub(crate) fn signal(&self, signal: &str) {
        self.child.as_ref().unwrap().signal(signal);
    }

    /// Runs a command that must reply OK.
    pub(crate) fn ok(&self, command: &str) {
        assert_eq!(self.client().shown(command), "OK", "{command}");
    }

    /// The process's ID, while it runs.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.child.is_some()
    }

    /// Opens a new connection to the node.
    pub(crate) fn client(&self) -> Client {
        Client::connect(self.port)
    }

    /// The port for clients.
    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// The port that other nodes use in CLUSTER MEET and MIGRATE.
    pub(crate) fn meeting_port(&self) -> u16 {
        self.tls_port.unwrap_or(self.port)
    }

    /// The address as `redis-cli --cluster` takes it.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns a command's text reply, waiting while the node is loading.
    fn ask(&self, command: &str) -> String {
        let mut client = self.client();
        let mut reply = client.line(command);
        eventually("the data is loaded", || {
            let is_loading = reply.error().is_some_and(|error| error.starts_with(b"LOADING"));
            if is_loading {
                reply = client.line(command);
            }
            !is_loading
        });
        text(&reply)
    }

    /// The node's id.
    pub(crate) fn id(&self) -> String {
        self.ask("CLUSTER MYID")
    }

    /// A field of CLUSTER INFO.
    pub(crate) fn info(&self, name: &str) -> String {
        let info = self.ask("CLUSTER INFO");
        let found = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        found.unwrap_or_else(|| panic!("no {name} in {info}")).to_owned()
    }

    /// All nodes by their ids, as this one knows them.
    pub(crate) fn nodes(&self) -> BTreeMap<String, Known> {
        let nodes = self.ask("CLUSTER NODES");
        let parse = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            let flags = words[2].replace("myself,", "");
            let known = Known {
                is_replica: flags.starts_with("slave"),
                is_well: flags == "master" || flags == "slave",
                primary: words[3].to_owned(),
                slots: words[8..].join(" "),
            };
            (words[0].to_owned(), known)
        };
        nodes.lines().map(parse).collect()
    }

    /// The contents of all append-only files.
    pub(crate) fn aof(&self) -> String {
        let files = fs::read_dir(self.dir.join("appendonlydir")).unwrap();
        let bytes: Vec<u8> =
            files.flat_map(|file| fs::read(file.unwrap().path()).unwrap()).collect();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        set_login(self.port, false);
        if std::thread::panicking() {
            eprintln!("---- log of {} on {} ----\n{}", self.program.name(), self.port, self.log());
        }
    }
}

/// A line of CLUSTER NODES.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) is_replica: bool,
    /// The node is neither failing nor in handshake.
    pub(crate) is_well: bool,
    pub(crate) primary: String,
    pub(crate) slots: String,
}

/// The text of a bulk, verbatim or status reply.
pub(crate) fn text(value: &Value) -> String {
    let bytes = value.bytes().unwrap_or_else(|| panic!("no text: {value:?}"));
    String::from_utf8_lossy(bytes).into_owned()
}

/// A cluster of test nodes.
pub(crate) struct Cluster(pub(crate) Vec<Node>);

impl Cluster {
    /// A cluster of nodes, of which the first `primaries` share the slots evenly; the others replicate them in order.
    pub(crate) fn start(programs: &[&Program], primaries: usize) -> Cluster {
        Self::start_with(programs, primaries, "")
    }

    /// Like `start`, with more lines in the nodes' configuration files.
    pub(crate) fn start_with(programs: &[&Program], primaries: usize, extra: &str) -> Cluster {
        let nodes: Vec<Node> =
            programs.iter().map(|program| Node::start_with(program, extra)).collect();
        for (index, node) in nodes.iter().enumerate() {
            let mut client = node.client();
            assert_eq!(client.shown(&format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1)), "OK");
            if index < primaries {
                let bound = |index| index * 16384 / primaries;
                let slots =
                    Vec::from_iter((bound(index)..bound(index + 1)).map(|slot| slot.to_string()));
                assert_eq!(client.shown(&format!("CLUSTER ADDSLOTS {}", slots.join(" "))), "OK");
            }
            let meet = format!("CLUSTER MEET 127.0.0.1 {}", nodes[0].meeting_port());
            assert_eq!(client.shown(&meet), "OK");
        }
        let cluster = Cluster(nodes);
        let count = programs.len();
        eventually("all nodes know one another", || {
            let knows_all = |node: &Node| {
                let nodes = node.nodes();
                nodes.len() == count && nodes.values().all(|known| known.is_well)
            };
            cluster.0.iter().all(knows_all)
        });
        for (index, node) in cluster.0.iter().enumerate().skip(primaries) {
            let primary = cluster.0[(index - primaries) % primaries].id();
            assert_eq!(node.client().shown(&format!("CLUSTER REPLICATE {primary}")), "OK");
        }
        cluster.settle();
        cluster
    }

    /// Iterates over the running nodes.
    pub(crate) fn up(&self) -> impl Iterator<Item = &Node> {
        self.0.iter().filter(|node| node.is_up())
    }

    /// Waits until the nodes that run agree, serve all slots, and replicas have their primaries' data.
    pub(crate) fn settle(&self) {
        let ids: Vec<String> = self.up().map(Node::id).collect();
        eventually("the nodes agree", || {
            let layouts: Vec<BTreeMap<String, Known>> = self.up().map(Node::nodes).collect();
            let is_known =
                |id| layouts.iter().all(|nodes| nodes.get(id).is_some_and(|n| n.is_well));
            let is_same = |id| layouts.iter().all(|nodes| nodes[id] == layouts[0][id]);
            let is_linked = |node: &Node| {
                let info = node.ask("INFO replication");
                info.contains("role:master") || info.contains("master_link_status:up")
            };
            ids.iter().all(is_known)
                && ids.iter().all(is_same)
                && self.up().all(|node| node.info("cluster_state") == "ok" && is_linked(node))
        });
    }

    /// The IDs of all nodes, which must all be running.
    pub(crate) fn ids(&self) -> Vec<String> {
        self.0.iter().map(Node::id).collect()
    }

    /// The client ports of the running nodes.
    pub(crate) fn ports(&self) -> Vec<u16> {
        self.up().map(Node::port).collect()
    }

    /// Waits until all running nodes see `to` as the owner of `from`'s slots.
    pub(crate) fn taken_over(&self, from: &str, to: &str) {
        eventually("a replica has taken over", || {
            self.up().all(|node| {
                let nodes = node.nodes();
                nodes[from].slots.is_empty() && !nodes[to].slots.is_empty()
            })
        });
    }

    /// Moves a slot with its keys from one node to another, as managers do.
    pub(crate) fn move_slot(&self, slot: u16, from: usize, to: usize) {
        let mut source = self.0[from].client();
        let mut target = self.0[to].client();
        let port = self.0[to].meeting_port().to_string();
        let auth = login(self.0[to].port).map(|(user, password)| ["AUTH2", user, password]);
        let from = self.0[from].id();
        let to = self.0[to].id();
        let ok = |client: &mut Client, command: &str| {
            assert_eq!(client.shown(command), "OK", "{command}");
        };
        ok(&mut target, &format!("CLUSTER SETSLOT {slot} IMPORTING {from}"));
        ok(&mut source, &format!("CLUSTER SETSLOT {slot} MIGRATING {to}"));
        loop {
            let keys = source.line(&format!("CLUSTER GETKEYSINSLOT {slot} 10"));
            let keys = keys.items().unwrap();
            if keys.is_empty() {
                break;
            }
            let words = ["MIGRATE", "127.0.0.1", &port, "", "0", "30000"].into_iter();
            let words = words.chain(auth.into_iter().flatten()).chain(["KEYS"]);
            let mut migrate = Vec::from_iter(words.map(str::as_bytes));
            migrate.extend(keys.iter().filter_map(Value::bytes));
            assert_eq!(source.cmd(&migrate), Value::Status(b"OK".to_vec()), "{keys:?}");
        }
        ok(&mut target, &format!("CLUSTER SETSLOT {slot} NODE {to}"));
        ok(&mut source, &format!("CLUSTER SETSLOT {slot} NODE {to}"));
    }
}
