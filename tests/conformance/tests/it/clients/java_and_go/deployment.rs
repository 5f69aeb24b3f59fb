//! The servers that the client programs use, and the events that they must survive.

use ochre_testkit::raw::wait_for;
use ochre_testkit::{NO_PASSWORD, Program, Server, free_port};

use crate::clients::tls::setup::Setup;
use crate::cluster::nodes::{Cluster, Node};
use crate::replication::sentinel_port::Trio;
use crate::sentinel::settled;
use crate::sentinel::watch::{Kind, Watcher, eventually};

/// The password that the test kit gives to servers.
const PASSWORD: &str = "sesame";

/// The slot of the hash tag `{load}`. The last of three primaries owns it.
const LOAD_SLOT: u16 = 13699;

#[derive(Debug, Clone, Copy)]
pub(super) enum Topology {
    Single,
    Sentinel,
    Cluster,
}

enum Servers {
    Single(Server),
    /// The first server is the primary.
    Sentinel(Vec<Server>, Vec<Watcher>),
    /// Nodes with `sentinel-port`, which the programs take for sentinels.
    Trio(Box<Trio>),
    Cluster(Cluster),
}

pub(super) struct Deployment {
    topology: Topology,
    servers: Servers,
    /// The ports that clients are given.
    ports: Vec<u16>,
    /// The certificates. Servers with TLS also have a password.
    tls: Option<Setup>,
}

/// The directives for TLS, apart from the port.
fn tls_lines(setup: &Setup) -> Vec<String> {
    let mut lines = Vec::from_iter(setup.directives().lines().map(str::to_owned));
    lines.extend(["tls-auth-clients no", "tls-replication yes"].map(str::to_owned));
    lines
}

/// Starts a server. Returns it with the port for its clients.
fn start_server(program: &Program, tls: Option<&Setup>) -> (Server, u16) {
    let Some(setup) = tls else {
        let server = Server::start(program, &NO_PASSWORD);
        let port = server.port();
        return (server, port);
    };
    let port = free_port();
    let lines = tls_lines(setup).into_iter().chain([format!("tls-port {port}")]);
    let options = Vec::from_iter(lines.map(|line| format!("--{line}")));
    let words = Vec::from_iter(options.iter().flat_map(|option| option.splitn(2, ' ')));
    (Server::start(program, &words), port)
}

/// Starts a sentinel. Returns it with the port for its clients.
fn start_sentinel(program: &Program, primary: u16, tls: Option<&Setup>) -> (Watcher, u16) {
    let kind = if *program == Program::Ochre { Kind::Ochre } else { Kind::Redis8 };
    let tls_port = tls.map(|_| free_port());
    let mut lines = tls.map(tls_lines).unwrap_or_default();
    if let Some(port) = tls_port {
        lines.push(format!("tls-port {port}"));
        lines.push(format!("requirepass {PASSWORD}"));
        lines.push(format!("sentinel auth-pass m {PASSWORD}"));
    }
    let watcher = Watcher::new(kind, primary, 2, &Vec::from_iter(lines.iter().map(String::as_str)));
    let port = tls_port.unwrap_or(watcher.port());
    (watcher, port)
}

fn start_group(program: &Program, tls: Option<&Setup>) -> (Servers, Vec<u16>) {
    let (servers, ports): (Vec<_>, Vec<_>) = (0..3).map(|_| start_server(program, tls)).unzip();
    assert_eq!(servers[0].client().shown("CONFIG SET repl-diskless-sync-delay 0"), "OK");
    for replica in &servers[1..] {
        let mut client = replica.client();
        assert_eq!(client.shown(&format!("REPLICAOF 127.0.0.1 {}", ports[0])), "OK");
        eventually("it follows", || client.info("replication", "master_link_status") == "up");
    }
    let (watchers, ports): (Vec<_>, _) =
        (0..3).map(|_| start_sentinel(program, ports[0], tls)).unzip();
    settled(&watchers);
    (Servers::Sentinel(servers, watchers), ports)
}

fn start_cluster(program: &Program, tls: Option<&Setup>) -> (Servers, Vec<u16>) {
    let login = format!("\nrequirepass {PASSWORD}\nmasterauth {PASSWORD}\n");
    let extra = tls.map(|setup| tls_lines(setup).join("\n") + &login).unwrap_or_default();
    let cluster = Cluster::start_with(&[program; 6], 3, &extra);
    let ports = Vec::from_iter(cluster.0.iter().map(Node::meeting_port));
    (Servers::Cluster(cluster), ports)
}

/// Waits for a leader among these nodes of `group-peers`, and returns its index.
fn await_leader(servers: &[&Server]) -> usize {
    wait_for("a leader", || {
        servers.iter().position(|server| {
            let mut client = server.client();
            let mut field = |name| client.find_info("replication", name);
            let leader = field("group_leader").filter(|it| !it.is_empty());
            leader.is_some() && leader == field("group_self")
        })
    })
}

impl Deployment {
    /// Starts three nodes of Ochre with `sentinel-port`.
    pub(super) fn without_sentinels(is_secure: bool) -> Self {
        let tls = is_secure.then(|| Setup::for_host("clients", "127.0.0.1"));
        let trio = match &tls {
            None => Trio::start(&NO_PASSWORD),
            Some(setup) => {
                let password = format!("sentinel-port-password {PASSWORD}");
                let lines = tls_lines(setup).into_iter().chain([password]);
                let options = Vec::from_iter(lines.map(|line| format!("--{line}")));
                let words = Vec::from_iter(options.iter().flat_map(|option| option.splitn(2, ' ')));
                Trio::launch("--tls-port", &words)
            }
        };

        await_leader(&trio.servers.each_ref());
        let ports = trio.sentinel_ports.to_vec();
        Self { topology: Topology::Sentinel, servers: Servers::Trio(Box::new(trio)), ports, tls }
    }

    pub(super) fn start(program: &Program, topology: Topology, is_secure: bool) -> Self {
        let tls = is_secure.then(|| Setup::for_host("clients", "127.0.0.1"));
        let (servers, ports) = match topology {
            Topology::Single => {
                let (server, port) = start_server(program, tls.as_ref());
                (Servers::Single(server), vec![port])
            }
            Topology::Sentinel => start_group(program, tls.as_ref()),
            Topology::Cluster => start_cluster(program, tls.as_ref()),
        };
        Self { topology, servers, ports, tls }
    }

    /// The environment that describes the deployment to a program.
    pub(super) fn variables(&self) -> Vec<(&'static str, String)> {
        let ports = Vec::from_iter(self.ports.iter().map(u16::to_string)).join(",");
        let topology = format!("{:?}", self.topology).to_lowercase();
        let mut variables = vec![("TOPOLOGY", topology), ("PORTS", ports)];
        if let Some(setup) = &self.tls {
            variables.push(("PASSWORD", PASSWORD.to_owned()));
            variables.push(("CA_FILE", setup.dir().join("ca.crt").display().to_string()));
        }
        variables
    }

    /// Moves the slot under load to the second primary. Returns false if there are no slots.
    pub(super) fn move_slot(&self) -> bool {
        let Servers::Cluster(cluster) = &self.servers else { return false };
        assert_eq!(cluster.0[0].client().integer("CLUSTER KEYSLOT load"), i64::from(LOAD_SLOT));
        cluster.move_slot(LOAD_SLOT, 2, 1);
        cluster.settle();
        true
    }

    /// Kills the primary under load, and waits for its successor. A single server has none, so it
    /// only closes all connections.
    pub(super) fn crash(&mut self) {
        match &mut self.servers {
            Servers::Single(server) => {
                assert!(server.client().integer("CLIENT KILL TYPE normal") > 0);
            }
            Servers::Sentinel(servers, watchers) => {
                let old = watchers[0].primary_port();
                servers[0].kill();
                eventually("all name another primary", || {
                    watchers.iter().all(|watcher| watcher.primary_port() != old)
                });
            }
            Servers::Trio(trio) => {
                let old = await_leader(&trio.servers.each_ref());
                trio.servers[old].kill();
                await_leader(&[1, 2].map(|step| &trio.servers[(old + step) % 3]));
            }
            Servers::Cluster(cluster) => {
                let ids = cluster.ids();
                cluster.0[1].kill();
                cluster.taken_over(&ids[1], &ids[4]);
            }
        }
    }
}
