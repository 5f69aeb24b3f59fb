//! A large cluster on a perfect network: bus traffic at rest, and the duration of a failover.
//!
//! Half of the nodes are primaries, each with one replica. The machines exchange real bytes.
//! A message arrives at once, so that the first million PINGs are never in
//! memory together. The times therefore leave out the network's latency.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr};

use ochre_base::clock::{Millis, Now, SteadyTime, Ticks, UnixTime};
use ochre_base::rng::Rng;
use ochre_cluster::file::{Entry, Saved};
use ochre_cluster::view::Node;
use ochre_cluster::{Config, Facts, Input, LinkId, Machine, NodeId, Output};

/// The address of node 0, as a number.
const FIRST_IP: u32 = Ipv4Addr::new(10, 0, 0, 1).to_bits();

/// Time between two ticks of a node, in milliseconds.
const TICK: Millis = 100;
/// Time for the nodes to connect and warm up, in milliseconds.
const START: Millis = 3000;

/// The measurements of one run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Figures {
    /// Messages that a node sends per second at rest, on average.
    messages_per_s: u64,
    /// Average bytes that an idle node sends per second.
    bytes_per_s: u64,
    /// Milliseconds from the crash of a primary until all nodes serve with its successor.
    agreement_ms: Millis,
}

#[derive(Default)]
struct Cluster {
    now: Millis,
    /// Each node's machine; `None` for a crashed node.
    machines: Vec<Option<Machine>>,
    /// For each node, the other end of each link.
    links: Vec<BTreeMap<LinkId, (usize, LinkId)>>,
    last_inbound: LinkId,
    outputs: VecDeque<(usize, Output)>,
    messages: u64,
    bytes: u64,
}

impl Cluster {
    fn input(&mut self, node: usize, input: Input<'_>) {
        let Some(machine) = &mut self.machines[node] else { return };
        let outputs = machine.handle(now_of(self.now), input);
        self.outputs.extend(outputs.into_iter().map(|output| (node, output)));
    }

    fn open(&mut self, node: usize, link: LinkId, ip: &str) {
        let Some(to) = node_at(ip).filter(|to| self.machines[*to].is_some()) else {
            return self.input(node, Input::Closed { link });
        };
        self.last_inbound += 2;
        let near = (node, link);
        let far = (to, self.last_inbound);
        for ((node, link), other) in [(far, near), (near, far)] {
            self.links[node].insert(link, other);
            let local = address_of(node);
            let peer = address_of(other.0);
            self.input(node, Input::Opened { link, local, peer });
        }
    }

    fn close(&mut self, node: usize, link: LinkId) {
        if let Some((other, link)) = self.links[node].remove(&link) {
            self.links[other].remove(&link);
            self.input(other, Input::Closed { link });
        }
    }

    fn execute(&mut self, node: usize, output: Output) {
        match output {
            Output::Open { link, ip, .. } => self.open(node, link, &ip),
            Output::Close { link } => self.close(node, link),
            Output::Send { link, bytes } => {
                self.messages += 1;
                self.bytes += bytes.len() as u64;
                if let Some((to, link)) = self.links[node].get(&link).copied() {
                    self.input(to, Input::Received { link, bytes: &bytes });
                }
            }
            _ => {}
        }
    }

    fn tick(&mut self) {
        self.now += TICK;
        for node in 0..self.machines.len() {
            self.input(node, Input::Tick);
            while let Some((node, output)) = self.outputs.pop_front() {
                self.execute(node, output);
            }
        }
    }

    /// Whether all running nodes serve, with `owner` as the owner of slot 0.
    fn agrees_on(&self, owner: usize) -> bool {
        self.machines.iter().flatten().map(Machine::view).all(|view| {
            view.is_ok && view.owner(0).and_then(|node| node_at(&node.ip)) == Some(owner)
        })
    }
}

/// Runs a cluster at rest for a node time-out, then crashes a primary. The error names a violation.
fn run(nodes: usize, config: &Config) -> Result<Figures, String> {
    let primaries = nodes / 2;
    let timeout = config.node_timeout;
    let mut cluster = Cluster { links: vec![BTreeMap::new(); nodes], ..Cluster::default() };
    for (node, file) in first_files(primaries, nodes).into_iter().enumerate() {
        let machine = Machine::new(config.clone(), Some(&file), node as u64, now_of(0));
        let machine = machine.map_err(|error| error.to_string())?;
        cluster.machines.push(Some(machine));
        cluster.input(
            node,
            Input::Facts(Facts {
                offset: 1,
                link_is_up: true,
                data_age: Some(0),
                ..Facts::default()
            }),
        );
    }
    for _ in 0..START / TICK {
        cluster.tick();
    }
    cluster.messages = 0;
    cluster.bytes = 0;
    while cluster.now < START + timeout {
        cluster.tick();
        if !cluster.agrees_on(0) {
            return Err(format!("a healthy cluster is down at {} ms", cluster.now));
        }
    }
    let rate = |total: u64| total * 1000 / (nodes as u64 * timeout.unsigned_abs());
    let messages_per_s = rate(cluster.messages);
    let bytes_per_s = rate(cluster.bytes);
    let crashed_at = cluster.now;
    cluster.machines[0] = None;
    cluster.links[0].clone().into_keys().for_each(|link| cluster.close(0, link));
    while !cluster.agrees_on(primaries) {
        if cluster.now > crashed_at + 4 * timeout {
            return Err("the nodes do not agree on a successor".into());
        }
        cluster.tick();
    }
    Ok(Figures { messages_per_s, bytes_per_s, agreement_ms: cluster.now - crashed_at })
}

fn now_of(time: Millis) -> Now {
    let ms = 1_000_000 + time;
    Now {
        unix_ms: UnixTime::from_millis(ms),
        steady_ms: SteadyTime::from_millis(ms),
        unix_us: ms as u64 * 1000,
        ticks: Ticks::from_nanos(ms as u64 * 1_000_000),
    }
}

fn address_of(node: usize) -> IpAddr {
    Ipv4Addr::from_bits(FIRST_IP + node as u32).into()
}

fn node_at(ip: &str) -> Option<usize> {
    Some(ip.parse::<Ipv4Addr>().ok()?.to_bits().checked_sub(FIRST_IP)? as usize)
}

/// The nodes.conf of each node, in a cluster whose slots are shared evenly.
fn first_files(primaries: usize, count: usize) -> Vec<String> {
    let mut rng = Rng::new(1);
    let ids = Vec::from_iter((0..count).map(|_| NodeId::random(&mut rng)));

    let node = |at: usize| {
        let mut node = Node::new(ids[at]);
        node.ip = address_of(at).to_string();
        node.port = 6379;
        node.bus_port = 16_379;
        let primary = at % primaries;
        node.shard = ids[primary];
        if at >= primaries {
            node.is_replica = true;
            node.primary = Some(ids[primary]);
        } else {
            let first = |at: usize| (at * 16_384 / primaries) as u16;
            node.ranges = [(first(at), first(at + 1) - 1)].into();
            node.config_epoch = at as u64 + 1;
        }
        Entry { node, unknown: String::new() }
    };

    let file = |myself: &NodeId| Saved {
        myself: *myself,
        nodes: (0..count).map(node).collect(),
        migrating: BTreeMap::new(),
        importing: BTreeMap::new(),
        current_epoch: primaries as u64,
        last_vote_epoch: 0,
        unknown_vars: String::new(),
    };
    ids.iter().map(|id| file(id).text(false)).collect()
}

/// `OCHRE_SIM_NODES` is the number of nodes.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_large_cluster_stays_up_and_fails_over() {
    let nodes = std::env::var("OCHRE_SIM_NODES").map_or(100, |text| text.parse().unwrap());
    let figures = run(nodes, &Config::default()).unwrap();
    println!("{nodes} nodes: {figures:?}");
    assert!(figures.agreement_ms <= 16_000);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
#[cfg(debug_assertions)]
fn gossip_alone_does_not_renew_a_lease() {
    // This much gossip saves as large a share of the PINGs as the default does in a larger cluster.
    let config = Config { gossip_percent: 100, ..Config::default() };
    run(80, &config).unwrap();

    let violation = ochre_base::plant::with("SkipLeasePings", || run(80, &config)).unwrap_err();
    assert!(violation.contains("a healthy cluster is down"), "{violation}");
}
