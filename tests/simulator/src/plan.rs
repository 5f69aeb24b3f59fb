//! The plan of a run: the topology, the settings, and the kinds of faults.
//!
//! Each seed leaves most kinds out, so that the others meet often. Source: Groce and others, "Swarm
//! Testing", 2012.

use std::ops::Range;
use std::time::Duration;

use ochre_os::simulation::Settings;

use crate::dice::Dice;
use crate::faults::Fault;
use crate::kubernetes::Kubernetes;
use crate::operator::Order;
use crate::peers::Peers;
use crate::world::{NodeId, PORT, host, name};
use crate::{millis, primary_port, seconds};

/// The password of the default user.
pub(crate) const PASSWORD: &str = "secret";
/// The name under which sentinels watch the primary.
pub(crate) const SERVICE: &str = "main";

/// The way in which the servers are put together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topology {
    /// One server.
    Single,
    /// A primary with replicas. Only the operator changes the roles.
    Replicas,
    /// A primary with replicas, monitored by sentinels.
    Sentinel,
    /// A cluster.
    Cluster,
}

impl Topology {
    /// The topology of a seed.
    pub fn of(seed: u64) -> Self {
        match seed % 10 {
            0 => Self::Single,
            1..=2 => Self::Replicas,
            3..=5 => Self::Sentinel,
            _ => Self::Cluster,
        }
    }
}

/// The surroundings in which a seed runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Setting {
    /// Addresses stay, and Sentinel, the cluster or the operator promotes.
    #[default]
    Plain,
    /// Addresses change, links are slow, limits are tight, and disks lie.
    Kubernetes,
    /// The servers have `group-peers`.
    GroupPeers,
}

impl Setting {
    /// The option of the simulator that selects this setting, with a space before it.
    pub fn option(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Kubernetes => " --kubernetes",
            Self::GroupPeers => " --group-peers",
        }
    }

    /// Whether a seed can run in this setting.
    pub fn has(self, seed: u64) -> bool {
        let topology = Topology::of(seed);
        match self {
            Self::Plain => true,
            Self::Kubernetes => topology >= Topology::Sentinel,
            // Two seeds that found a group for each one that moves over.
            Self::GroupPeers => is_synchronous(seed) && seed % 10 <= 3,
        }
    }
}

/// Whether the servers of a seed have `min-sync-replicas`.
pub fn is_synchronous(seed: u64) -> bool {
    seed / 10 % 3 == 2 && Topology::of(seed) != Topology::Single
}

/// Whether the servers of a seed have a file of cold values.
pub fn has_maxdisk(seed: u64) -> bool {
    crate::cold::is_in(&Plan::new(seed, &mut Dice::new(seed)))
}

/// Whether the servers of a seed have `primary-port`.
pub fn has_primary_port(seed: u64) -> bool {
    seed % 23 >= 16 && matches!(Topology::of(seed), Topology::Replicas | Topology::Sentinel)
}

/// The files that a server keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Persistence {
    Nothing,
    SavePoints,
    EverySecond,
    Always,
}

impl Persistence {
    pub(crate) fn has_aof(self) -> bool {
        matches!(self, Self::EverySecond | Self::Always)
    }
}

/// The settings in which servers differ.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Server {
    pub(crate) persistence: Persistence,
    /// Whether restart protection is on. Without it, a server answers its replicas as Redis and
    /// Valkey do.
    pub(crate) is_protected: bool,
    /// The server has too few databases for some writes of its primary, and so diverges.
    pub(crate) is_misconfigured: bool,
    /// The server's `replica-priority` is better than that of the others.
    pub(crate) is_preferred: bool,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) topology: Topology,
    pub(crate) system: Settings,
    /// The settings of each server. Servers have the lowest node numbers, and sentinels come after
    /// them.
    pub(crate) servers: Vec<Server>,
    /// The bytes of memory of each server.
    pub(crate) memories: Vec<usize>,
    pub(crate) sentinels: Range<NodeId>,
    /// The number of primaries at the beginning, which are the first servers.
    pub(crate) shards: usize,
    /// The `min-sync-replicas` of all servers.
    pub(crate) sync_replicas: usize,
    pub(crate) sync_timeout: Duration,
    pub(crate) kubernetes: Option<Kubernetes>,
    pub(crate) peers: Option<Peers>,
    pub(crate) has_primary_port: bool,
    /// The silence after which a node counts as failed.
    pub(crate) node_timeout: Duration,
    /// The `failover-timeout` of the sentinels.
    pub(crate) failover_timeout: Duration,
    /// The longest time that a route between two nodes adds to the latency.
    pub(crate) distance: Duration,
    /// A fault also strikes the first node that wins an election.
    pub(crate) strikes_winners: bool,
    /// SIGTERM makes a primary of a cluster hand over to a replica.
    pub(crate) hands_over: bool,
    /// The directives that all servers have.
    pub(crate) directives: Vec<String>,
    pub(crate) faults: Vec<Fault>,
    pub(crate) orders: Vec<Order>,
    /// The time for which faults strike.
    pub(crate) length: Duration,
    /// The longest time between two faults.
    pub(crate) gap: Duration,
}

/// Directives, each with the values that a seed chooses from.
const CHOICES: &[(&str, &[&str])] = &[
    ("io-threads", &["1", "2", "2", "3"]),
    ("repl-backlog-size", &["16kb", "1mb"]),
    ("repl-backlog-ttl", &["3", "3600", "3600"]),
    ("repl-diskless-sync", &["yes", "no"]),
    ("repl-diskless-sync-delay", &["0", "0", "1"]),
    ("repl-diskless-load", &["disabled", "disabled", "swapdb", "on-empty-db"]),
    ("repl-ping-replica-period", &["1", "3"]),
    ("repl-timeout", &["8", "20"]),
    ("auto-aof-rewrite-min-size", &["32kb", "64mb"]),
    ("rdb-key-save-delay", &["0", "0", "10000"]),
    ("key-load-delay", &["0", "0", "5000"]),
    ("replica-lazy-flush", &["yes", "no"]),
    ("maxmemory-policy", &["volatile-lru", "volatile-ttl", "noeviction"]),
];

impl Plan {
    pub(crate) fn new(seed: u64, dice: &mut Dice) -> Self {
        let topology = Topology::of(seed);
        let shards = if topology == Topology::Cluster { dice.pick(&[1, 2, 3, 3, 3, 3]) } else { 1 };
        let sync_replicas = match shards {
            _ if !is_synchronous(seed) => 0,
            1 => dice.pick(&[1, 1, 1, 2]),
            _ => 1,
        };
        let servers = match topology {
            Topology::Single => 1,
            _ if sync_replicas > 0 => (2 * sync_replicas + 1) * shards + dice.pick(&[0, 0, 1]),
            Topology::Sentinel if is_crowded(seed) => 5,
            Topology::Cluster if is_crowded(seed) => 14,
            _ => 2 * shards + dice.pick(&[0, 1, 1]),
        };
        let sentinels = if topology == Topology::Sentinel { 3 } else { 0 };
        let directives =
            CHOICES.iter().map(|(name, values)| format!("{name} {}", dice.pick(values)));
        let mut directives: Vec<String> = directives.collect();
        // Simulated work uses no CPU, so the balancer would leave all connections on one loop.
        let policy = if seed % 7 < 4 { "shuffle" } else { "always-active" };
        directives.push(format!("io-threads-{policy} yes"));
        if crate::compression::is_in(seed) {
            directives.push(crate::compression::DIRECTIVES.to_owned());
        }
        if seed % 11 < 3 && sync_replicas == 0 {
            directives.push("repl-backpressure-size 16kb\nsync-timeout 1000".to_owned());
        }

        let mut plan = Self {
            topology,
            sync_replicas,
            sync_timeout: Duration::ZERO,
            kubernetes: None,
            peers: None,
            has_primary_port: has_primary_port(seed),
            system: Settings {
                seed,
                preempts_every: dice.pick(&[30, 300, 300, 3000]),
                longest_stall: millis(dice.pick(&[1, 10, 60])),
                timer_slack: millis(dice.pick(&[8, 100, 100, 100])),
                latency: Duration::from_micros(dice.pick(&[100, 500, 4000])),
                socket_buffer: dice.pick(&[4 << 10, 256 << 10]),
                is_traced: false,
            },
            servers: choose_servers(servers, dice),
            memories: Vec::new(),
            sentinels: servers..servers + sentinels,
            shards,
            node_timeout: seconds(dice.pick(&[2, 2, 5])),
            hands_over: topology == Topology::Cluster && dice.one_in(2),
            directives,
            faults: some_of(Fault::ALL, dice),
            orders: some_of(&Order::all(topology), dice),
            length: seconds(dice.pick(&[5, 15, 30])),
            gap: seconds(dice.pick(&[3, 10, 30])),
            failover_timeout: seconds(dice.pick(&[2, 6])),
            distance: millis(dice.pick(&[0, 40])),
            strikes_winners: dice.one_in(2),
        };
        crate::cold::add_to(&mut plan);
        if crate::search::is_in(&plan) {
            plan.orders.extend([Order::MoveSlot, Order::MoveKeys, Order::MoveKeys]);
        }
        if sync_replicas > 0 {
            plan.form_groups(dice);
        } else if is_crowded(seed) {
            plan.form_crowd(dice);
        }
        plan
    }

    /// Adapts the plan to many replicas, some of them far away.
    fn form_crowd(&mut self, dice: &mut Dice) {
        match self.topology {
            Topology::Cluster => {
                // These settings save as many PINGs as the defaults do in a far larger cluster.
                self.node_timeout = seconds(5);
                self.directives.push("cluster-message-gossip-perc 100".to_owned());
                self.directives.push("cluster-ping-interval 4000".to_owned());
            }
            Topology::Sentinel => {
                self.distance = millis(400);
                // Only a primary that falls silent leaves its replicas far apart.
                if dice.one_in(2) {
                    self.faults = vec![Fault::Isolation];
                }
            }
            Topology::Single | Topology::Replicas => {}
        }
    }

    /// Adapts the plan to synchronous replication.
    fn form_groups(&mut self, dice: &mut Dice) {
        self.directives.push(format!("min-sync-replicas {}", self.sync_replicas));
        self.sync_timeout = millis(dice.pick(&[500, 1200, 5000]));
        self.directives.push(format!("sync-timeout {}", self.sync_timeout.as_millis()));
        // Only such servers keep their majority through any crash.
        let syncs_always = dice.one_in(2);
        for server in &mut self.servers {
            server.is_misconfigured = false;
            if syncs_always {
                server.persistence = Persistence::Always;
            }
        }
        match dice.below(6) {
            0 => self.faults = vec![Fault::Stall],
            1..=2 => self.faults.push(Fault::Stall),
            _ => {}
        }
        for order in &mut self.orders {
            if self.topology == Topology::Cluster
                && matches!(order, Order::MoveKeys | Order::Reattach)
            {
                *order = Order::MoveSlot;
            }
        }
        self.orders.push(match self.topology {
            Topology::Cluster => Order::MoveSlot,
            Topology::Sentinel => Order::Force,
            _ => Order::Promote,
        });
    }

    /// Whether the servers have little memory.
    pub(crate) fn is_tight(&self) -> bool {
        self.memories.iter().any(|bytes| *bytes < crate::pressure::AMPLE)
    }

    pub(crate) fn nodes(&self) -> Range<NodeId> {
        0..self.sentinels.end
    }

    pub(crate) fn server_nodes(&self) -> Range<NodeId> {
        0..self.servers.len()
    }

    /// The name or address by which the operator refers to a node.
    pub(crate) fn contact(&self, node: NodeId) -> String {
        if self.kubernetes.is_some() { name(node) } else { host(node).to_string() }
    }

    /// The configuration file of a server.
    pub(crate) fn server_file(&self, node: NodeId) -> String {
        let server = self.servers[node];
        let mut lines = self.directives.clone();
        let mut add = |text: &str| lines.push(text.to_owned());
        add(&format!("requirepass {PASSWORD}"));
        // These are the rights that Valkey documents for a replica.
        let for_queries = if crate::search::is_in(self) { " +cluster|part" } else { "" };
        let for_relays = if self.has_primary_port { " +relay" } else { "" };
        add(&format!("user replica on >copy +psync +replconf +ping{for_queries}{for_relays}"));
        if self.has_primary_port {
            add(&format!("primary-port {}", primary_port::PORT));
        }
        if self.has_primary_port && !self.kubernetes.is_some_and(|it| it.has_flood) {
            // With more clients, the history would depend on this machine's limit of open files.
            add("maxclients 400");
        }
        // The source of an atomic slot migration logs in as this user too, and needs more.
        if self.orders.contains(&Order::MoveSlot) {
            add(&format!("masterauth {PASSWORD}"));
        } else {
            add("masteruser replica\nmasterauth copy");
        }
        add(match server.persistence {
            Persistence::Nothing => "save \"\"",
            Persistence::SavePoints => "save 5 1",
            Persistence::EverySecond => "save 20 1\nappendonly yes",
            Persistence::Always => "save \"\"\nappendonly yes\nappendfsync always",
        });
        if self.peers.is_some() && server.persistence != Persistence::Always {
            // The list changes these defaults.
            let has_aof = if server.persistence.has_aof() { "yes" } else { "no" };
            add(&format!("appendonly {has_aof}\nappendfsync everysec"));
        }
        if !server.is_protected {
            add("restart-protection no");
        }
        if server.is_preferred {
            add("replica-priority 10");
        }
        let databases = if server.is_misconfigured { 1 } else { 4 };
        add(&format!("databases {databases}"));
        if self.topology == Topology::Cluster {
            add(&format!("cluster-enabled yes\ncluster-databases {databases}"));
            add(&format!("cluster-node-timeout {}", self.node_timeout.as_millis()));
        }
        if self.hands_over {
            add("shutdown-on-sigterm failover");
        }
        lines.join("\n")
    }

    /// The configuration file of a sentinel.
    pub(crate) fn sentinel_file(&self) -> String {
        format!(
            "requirepass {PASSWORD}\n\
             sentinel monitor {SERVICE} {} {PORT} 2\n\
             sentinel auth-pass {SERVICE} {PASSWORD}\n\
             sentinel down-after-milliseconds {SERVICE} {}\n\
             sentinel failover-timeout {SERVICE} {}",
            self.contact(0),
            self.node_timeout.as_millis(),
            self.failover_timeout.as_millis(),
        )
    }
}

/// Whether a seed has many replicas. Gossip then stands in for PINGs, and electors have a real choice.
pub(crate) fn is_crowded(seed: u64) -> bool {
    seed / 10 % 15 == 4
}

fn choose_servers(count: usize, dice: &mut Dice) -> Vec<Server> {
    use Persistence::{Always, EverySecond, Nothing, SavePoints};
    const KINDS: &[Persistence] = &[Nothing, SavePoints, EverySecond, Always];
    let usual = Server {
        persistence: dice.pick(KINDS),
        is_protected: true,
        is_misconfigured: false,
        is_preferred: false,
    };
    let mut servers = vec![usual; count];
    if dice.one_in(4) {
        for server in &mut servers {
            server.persistence = dice.pick(KINDS);
        }
    }
    servers[0].is_protected = !dice.one_in(8);
    servers[count - 1].is_misconfigured = count > 2 && dice.one_in(6);
    servers[count / 2].is_preferred = dice.one_in(3);
    servers
}

/// A few of the kinds, or sometimes most of them.
fn some_of<T: Copy>(kinds: &[T], dice: &mut Dice) -> Vec<T> {
    let count = dice.pick(&[1, 1, 2, 3, 4, kinds.len()]);
    (0..count).map(|_| dice.pick(kinds)).collect()
}
