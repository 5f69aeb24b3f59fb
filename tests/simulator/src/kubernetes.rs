//! The world of `--kubernetes`: addresses change, links are slow, limits are tight, and disks lie.
//!
//! Sizes are scaled down. A value of 300 kB beside a buffer of 128 kB stands for 450 MB beside 256 MB.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use ochre_disk::testing::Image;

use crate::dice::Dice;
use crate::faults::Fault;
use crate::operator::Order;
use crate::plan::{Persistence, Plan, Topology};
use crate::run::Run;
use crate::world::{NodeId, host, name};

/// The bandwidth of the slowest routes, in bytes a second.
pub(crate) const BANDWIDTH_MIN: u32 = 200_000;
/// The usual size of a socket's buffer. A full one delays the other packets of a slow route by 80 ms.
const SOCKET_BUFFER: usize = 16 << 10;

/// The part of a plan that only `--kubernetes` has.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Kubernetes {
    /// A node often gets the old address of another one.
    reuses_addresses: bool,
    pub(crate) has_slow_links: bool,
    /// A client writes large values and long pipelines.
    pub(crate) has_loader: bool,
    /// A client sends the commands of the command generator.
    pub(crate) has_generator: bool,
    /// Clients fill `maxclients` of all servers.
    pub(crate) has_flood: bool,
    /// The hard output buffer limit of replicas, in bytes.
    pub(crate) replica_limit: u64,
}

/// Moves a plan to Kubernetes.
pub(crate) fn adapt(plan: &mut Plan, dice: &mut Dice) {
    crate::cold::remove_from(plan);
    let is_group = plan.sync_replicas > 0;
    // A connection needs a buffer of this size to reach the lowest bandwidth over the plan's distance.
    let in_flight = (2 * plan.distance * BANDWIDTH_MIN).as_secs() as usize;
    let mut kubernetes = Kubernetes {
        reuses_addresses: dice.one_in(2),
        has_slow_links: dice.one_in(2),
        has_loader: dice.one_in(2),
        has_generator: dice.one_in(5),
        has_flood: is_group && dice.one_in(5),
        replica_limit: dice.pick(&[128 << 10, 8 << 20]),
    };

    // On a slow route, a large buffer would delay heartbeats by seconds. With a small one, a distant
    // replica could never keep up with the loader.
    plan.system.socket_buffer =
        if kubernetes.has_slow_links { SOCKET_BUFFER } else { SOCKET_BUFFER.max(in_flight) };
    kubernetes.has_loader &= in_flight <= plan.system.socket_buffer;
    plan.kubernetes = Some(kubernetes);

    let limit = kubernetes.replica_limit;
    plan.directives.push(format!("client-output-buffer-limit replica {limit} 0 0"));
    if kubernetes.has_flood {
        plan.directives.push("maxclients 30".to_owned());
    }
    if kubernetes.has_generator {
        plan.directives.retain(|line| !line.contains("key-"));
    }

    if is_group && dice.one_in(6) {
        plan.servers[plan.shards..].iter_mut().for_each(|server| server.is_misconfigured = true);
    }

    plan.orders.retain(|order| !matches!(order, Order::MoveKeys | Order::Reattach));
    if plan.orders.is_empty() || dice.one_in(3) {
        plan.orders = vec![Order::Save];
    }

    plan.faults.push(dice.pick(&[Fault::Terminate, Fault::Kill, Fault::PowerCut]));
    match dice.below(6) {
        0 => plan.faults.push(Fault::StaleDns),
        1 => plan.faults.push(Fault::NoDns),
        2 => plan.faults.push(Fault::Damage),
        3 if is_group => {
            plan.faults = vec![Fault::Damage];
            plan.servers.iter_mut().for_each(|server| server.persistence = Persistence::Always);
        }
        _ => {}
    }
}

/// The further directives of a node, as the chart sets them. Some differ between the servers.
pub(crate) fn directives(plan: &Plan, node: NodeId, dice: &mut Dice) -> String {
    let name = name(node);
    if plan.sentinels.contains(&node) {
        return format!(
            "sentinel resolve-hostnames yes\nsentinel announce-hostnames yes\nsentinel announce-ip {name}"
        );
    }

    let announce = match plan.topology {
        Topology::Cluster => "cluster-announce-hostname",
        _ => "replica-announce-ip",
    };
    let own = dice.pick(&[
        "repl-backlog-size 16kb",
        "repl-diskless-sync-delay 5",
        "repl-timeout 60",
        "hash-max-listpack-entries 2",
    ]);
    format!("{announce} {name}\n{own}")
}

/// Gives each node its name, and each route its bandwidth.
pub(crate) fn build_network(run: &Run, kubernetes: Kubernetes, dice: &mut Dice) {
    let simulation = run.world.simulation;
    for from in run.plan.nodes() {
        simulation.publish_name(&name(from), host(from));
        for to in run.plan.nodes().filter(|_| kubernetes.has_slow_links) {
            simulation.set_bandwidth(host(from), host(to), BANDWIDTH_MIN * dice.pick(&[1, 10]));
        }
    }
}

/// Gives a node whose process has ended another address. DNS learns it at the node's next start.
pub(crate) fn move_node(run: &Run, kubernetes: Kubernetes, node: NodeId, dice: &mut Dice) {
    let simulation = run.world.simulation;
    let is_free = |address: &IpAddr| simulation.host_at(*address).is_none();
    let free = Vec::from_iter(run.plan.nodes().map(host).filter(is_free));

    let [high, low] = (run.world.life(node) as u16).to_be_bytes();
    let unused = Ipv4Addr::new(10, 1, high, low).into();
    let address = dice.any(&free).filter(|_| kubernetes.reuses_addresses).unwrap_or(unused);

    run.world.note(format!("node {node} moves to {address}"));
    simulation.move_host(host(node), address);
}

/// Flips a bit in a data file, fills its end with zeros, or cuts it. Returns a description.
pub(crate) fn damage(image: &mut Image, dice: &mut Dice) -> Option<String> {
    let is_in_log = !dice.one_in(4);
    let is_wanted = |path: &Path| match path.extension() {
        Some(extension) if is_in_log => extension == "aof",
        extension => extension.is_some_and(|it| it != "conf"),
    };
    let files = image.files().filter(|(path, bytes)| is_wanted(path) && !bytes.is_empty());
    let (path, bytes) = dice.any(&Vec::from_iter(files))?;
    let path = path.to_owned();
    let mut bytes = bytes.to_vec();

    let reach = bytes.len().min(dice.pick(&[300, 30_000, usize::MAX]));
    let at = bytes.len() - 1 - dice.below(reach);
    let kind = dice.pick(&["a flipped bit", "zeros", "a cut", "a cut"]);
    match kind {
        "a flipped bit" => bytes[at] ^= 1 << dice.below(8),
        "zeros" => bytes[at..].fill(0),
        _ => bytes.truncate(at),
    }

    image.put(&path, &bytes);
    Some(format!("{} gets {kind} at offset {at}", path.display()))
}
