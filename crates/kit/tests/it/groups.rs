//! Server processes with passwords: alone, with sentinels, and as a cluster.

use std::fs;
use std::process::{Child, Command, Stdio};

use ochre_kit::Kit;
use ochre_testkit::{Client, Server, TempDir, free_port, login};
use redis::ConnectionAddr;
use redis::cluster::ClusterClientBuilder;
use redis::sentinel::{SentinelClientBuilder, SentinelServerType};

use crate::server::program;
use crate::{soon, until};

pub(crate) fn process(options: &[&str]) -> Server {
    Server::start(&program(), &[&["--repl-diskless-sync-delay", "0"], options].concat())
}

pub(crate) fn url(server: &Server) -> String {
    let (user, password) = login(server.port()).unwrap();
    format!("redis://{user}:{password}@127.0.0.1:{}", server.port())
}

pub(crate) async fn kit_of(server: &Server) -> Kit {
    soon(Kit::connect(&url(server))).await.unwrap()
}

/// Whether the server's reply contains `expected`. A promotion may cut the connection.
pub(crate) fn says(port: u16, command: &str, expected: &str) -> bool {
    let words = Vec::from_iter(command.split(' '));
    let reply = Client::try_connect(port).and_then(|mut client| client.try_cmd(&words));
    reply.is_ok_and(|reply| ochre_testkit::line::show(&reply).contains(expected))
}

pub(crate) async fn until_said(port: u16, command: &str, expected: &str) {
    until(&format!("{command} has {expected}"), async || says(port, command, expected)).await;
}

/// Three primaries with a third of the slots each. Further nodes are replicas of the first.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Server>,
}

impl Cluster {
    pub(crate) async fn start(size: usize, options: &[&str]) -> Cluster {
        let mut nodes: Vec<Server> = Vec::new();
        for number in 0..size {
            let bus = free_port().to_string();
            let node =
                process(&[&["--cluster-enabled", "yes", "--cluster-port", &bus], options].concat());
            if let Some(slots) = ["0 5460", "5461 10922", "10923 16383"].get(number) {
                node.client().line(&format!("CLUSTER ADDSLOTSRANGE {slots}"));
            }
            for other in &nodes {
                other.client().line(&format!("CLUSTER MEET 127.0.0.1 {} {bus}", node.port()));
            }
            nodes.push(node);
        }
        let cluster = Cluster { nodes };
        for node in &cluster.nodes {
            until_said(node.port(), "CLUSTER INFO", "cluster_state:ok").await;
        }
        for (index, replica) in cluster.nodes.iter().enumerate().skip(3) {
            until_said(replica.port(), &format!("CLUSTER REPLICATE {}", cluster.id(0)), "OK").await;
            until_said(replica.port(), "INFO replication", "master_link_status:up").await;
            for node in &cluster.nodes {
                let replicas = format!("CLUSTER REPLICAS {}", cluster.id(0));
                until_said(node.port(), &replicas, &cluster.id(index)).await;
            }
        }
        cluster
    }

    pub(crate) fn id(&self, index: usize) -> String {
        self.nodes[index].client().shown("CLUSTER MYID").trim_matches('"').to_owned()
    }

    pub(crate) fn builder(&self) -> ClusterClientBuilder {
        ClusterClientBuilder::new(self.nodes.iter().map(url))
    }

    pub(crate) async fn kit(&self) -> Kit {
        soon(Kit::open(self.builder())).await.unwrap()
    }
}

/// A primary, its replica and their sentinels, which agree by majority.
pub(crate) struct Watched {
    pub(crate) primary: Server,
    pub(crate) replica: Server,
    pub(crate) sentinels: Vec<Sentinel>,
}

/// A sentinel process, ended when dropped.
pub(crate) struct Sentinel {
    pub(crate) child: Child,
    pub(crate) port: u16,
    _dir: TempDir,
}

impl Watched {
    pub(crate) async fn start(sentinels: usize, down_after_ms: u32) -> Watched {
        let primary = process(&[]);
        let replica = process(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
        until_said(replica.port(), "INFO replication", "master_link_status:up").await;
        // Redis holds the stream back until the replica's first acknowledgement.
        let mut client = primary.client();
        client.line("SET seed 1");
        assert_eq!(client.integer("WAIT 1 20000"), 1);
        let start = |_| Sentinel::of(&primary, sentinels / 2 + 1, down_after_ms);
        let sentinels = Vec::from_iter((0..sentinels).map(start));
        for sentinel in &sentinels {
            until_said(sentinel.port, "SENTINEL REPLICAS shop", "\"ok\"").await;
            for other in sentinels.iter().filter(|other| other.port != sentinel.port) {
                let port = format!("\"{}\"", other.port);
                until_said(sentinel.port, "SENTINEL SENTINELS shop", &port).await;
            }
        }
        Watched { primary, replica, sentinels }
    }

    pub(crate) async fn kit(&self) -> Kit {
        let address = |sentinel: &Sentinel| ConnectionAddr::Tcp("127.0.0.1".into(), sentinel.port);
        let addresses = self.sentinels.iter().map(address);
        let builder = SentinelClientBuilder::new(addresses, "shop", SentinelServerType::Master);
        let (user, password) = login(self.primary.port()).unwrap();
        let builder = builder.unwrap().set_client_to_redis_username(user);
        soon(Kit::open(builder.set_client_to_redis_password(password))).await.unwrap()
    }

    /// Orders the last sentinel to fail over, and waits for the promotion.
    pub(crate) async fn fail_over(&self) {
        until_said(self.sentinels.last().unwrap().port, "SENTINEL FAILOVER shop", "OK").await;
        until_said(self.replica.port(), "ROLE", "master").await;
    }
}

impl Sentinel {
    fn of(primary: &Server, quorum: usize, down_after_ms: u32) -> Sentinel {
        let dir = TempDir::new("kit-sentinel");
        let port = free_port();
        let file = dir.join("sentinel.conf");
        let (user, password) = login(primary.port()).unwrap();
        let text = format!(
            "port {port}\nbind 127.0.0.1\ndir {}\nsentinel monitor shop 127.0.0.1 {} {quorum}\n\
             sentinel auth-user shop {user}\nsentinel auth-pass shop {password}\n\
             sentinel down-after-milliseconds shop {down_after_ms}\nsentinel failover-timeout shop 10000\n",
            dir.path().display(),
            primary.port()
        );
        fs::write(&file, text).unwrap();
        let mut command = Command::new(program().find().unwrap());
        command.arg(&file).arg("--sentinel").stdin(Stdio::null()).stdout(Stdio::null());
        Sentinel { child: command.spawn().unwrap(), port, _dir: dir }
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
