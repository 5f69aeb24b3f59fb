//! The threads of synchronous replication. They exist only while the mode is on.
//!
//! The thread `group` carries out the state machine's decisions, and may wait for a slow command or a
//! slow disk. A primary also has one thread `group-link` for each peer, which sends vote requests and
//! heartbeats to that node's client port. Those threads take no lock of the data, so only the network
//! ends a lease. In a cluster, the thread `group-slots` settles moves, and may wait for other groups.
//! The thread `group-rejoin` brings nodes back that have lost their volumes.
//!
//! Failure: a link that breaks or falls silent is opened again. An error reply is logged once.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ochre_base::clock::{BootTime, Millis};
use ochre_config::Settings;
use ochre_engine::actions::{backlog, elector, group, membership};
use ochre_engine::cluster::slot_membership::SlotKeeper;
use ochre_engine::engine::Engine;
use ochre_engine::state::group::{config_of, peer_config_of};
use ochre_engine::state::pause::Pause;
use ochre_engine::state::primary_link::Primary;
use ochre_os::sync::Mutex;
use ochre_replication::group::{Address, Machine, Response};
use ochre_resp::push_command;

use super::node::{self, NodeClient, NodeError};
use super::{Services, locate};
use crate::process::{instance, log, reason};

/// The longest time between two polls of the state machine.
const TICK: Duration = Duration::from_millis(100);
/// The time between two polls while a primary has no lease.
const SHORT_TICK: Duration = Duration::from_millis(20);
/// The time between two lookups of a name at which an unexpected node answers.
const LOOKUP_PERIOD_MS: Millis = 1000;
/// The wait for a peer. A vote may need an fsync.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the mode is configured, and whether the thread `group` runs.
#[derive(Debug, Default)]
pub(crate) struct GroupSwitch(Mutex<SwitchState>);

#[derive(Debug, Default)]
struct SwitchState {
    is_wanted: bool,
    has_thread: bool,
}

/// Applies the directives of synchronous replication, at the start and for CONFIG SET. Switching on
/// takes effect at once. Switching off needs all locks, so it is left to the thread.
pub(crate) fn configure(engine: &'static Engine, services: Services, settings: &Settings) {
    let mut switch = services.group.0.lock();
    switch.is_wanted = settings.sync_replicas > 0;
    if switch.is_wanted || engine.group.is_on() {
        group::with(engine, |machine| machine.configure_peers(peer_config_of(settings)));
    }
    if switch.is_wanted {
        membership::switch_on(engine, config_of(settings));
        if is_malformed(&settings.replica.announce_ip) {
            log::warning(
                "The group ignores replica-announce-ip, which is not one host name or address",
            );
        }
    }
    if !engine.group.is_on() || switch.has_thread {
        return;
    }
    let driver = Driver {
        engine,
        services,
        links: BTreeMap::new(),
        cluster_threads: None,
        timer_thread: None,
        has_disk_error: false,
    };
    match instance::spawn("group", move || driver.run()) {
        Ok(()) => switch.has_thread = true,
        Err(error) => log::warning(&format!(
            "Cannot start the thread for min-sync-replicas: {}. Set the directive again.",
            reason(&error)
        )),
    }
}

/// This server's address for a node that is connected to it at `local_ip`.
fn own_address(engine: &Engine, services: Services, local_ip: &str) -> Address {
    if let Some(name) = group::with(engine, |machine| machine.name().cloned()) {
        return name;
    }

    let settings = &engine.settings();
    let announced = &settings.replica.announce_ip;
    let is_announced = !announced.is_empty() && !is_malformed(announced);
    let host = if is_announced { announced } else { reachable_ip(&settings.bind, local_ip) };
    Address { host: host.to_owned(), port: services.announced_port(settings) }
}

/// `local_ip` if this server listens there, and otherwise its first `bind` address. An outgoing connection
/// may have any address of the host.
fn reachable_ip<'a>(bind: &'a [String], local_ip: &'a str) -> &'a str {
    let words = || bind.iter().map(|word| word.trim_start_matches('-'));
    let is_elsewhere = |word: &str| {
        word != local_ip && word.parse::<IpAddr>().is_ok_and(|ip| !ip.is_unspecified())
    };
    if words().all(is_elsewhere) { words().next().unwrap_or(local_ip) } else { local_ip }
}

/// No node could read a membership with a host such as "10.0.0.1 10.0.0.2".
fn is_malformed(host: &str) -> bool {
    Address::parse(&format!("{host}:0")).is_none()
}

/// The state of the thread `group`.
struct Driver {
    engine: &'static Engine,
    services: Services,
    /// For each peer, whether its link has logged an error, and the address that the probes had found at
    /// its start. A link ends when its entry is removed.
    links: BTreeMap<Address, (Arc<AtomicBool>, Option<SocketAddr>)>,
    /// Set once the threads `group-slots` and `group-rejoin` run. They end when this is dropped.
    cluster_threads: Option<Arc<()>>,
    /// Set while the thread `group-timer` runs. It ends when this is dropped.
    timer_thread: Option<Arc<()>>,
    has_disk_error: bool,
}

impl Driver {
    fn run(mut self) {
        let mut version = 0;
        while !self.engine.is_stopping() && self.apply_switch() {
            self.step();
            let is_eager = group::with(self.engine, |machine| machine.is_eager());
            version =
                self.engine.group.await_change(version, if is_eager { SHORT_TICK } else { TICK });
        }
    }

    /// Switches the mode off if the operator wants that. Returns false if the thread is to end.
    fn apply_switch(&self) -> bool {
        let is_wanted = self.services.group.0.lock().is_wanted;
        if !is_wanted {
            membership::switch_off(self.engine);
        }
        let mut switch = self.services.group.0.lock();
        switch.has_thread = self.engine.group.is_on();
        switch.has_thread
    }

    fn step(&mut self) {
        let engine = self.engine;
        if self.keep_timer() {
            elector::change_role(engine);
        }

        let replicas =
            membership::connected_replicas(engine, |ip| own_address(engine, self.services, ip));
        group::with(engine, |machine| machine.tick(&replicas));
        backlog::retain_for_members(engine);
        self.update_links();
        self.start_cluster_threads();
        membership::stop_writing(engine);
        let source = group::with(engine, |machine| machine.catch_up_source().cloned());
        engine.primary_link.copy_from(source.map(|Address { host, port }| Primary { host, port }));
        self.join_new_leader();
        let proposal = group::with(engine, |machine| machine.proposal(&replicas));
        let is_stored = self.store(proposal.as_ref().map_or(0, |membership| membership.term));
        let leadership = group::with(engine, |machine| machine.leadership());
        if let Some(leadership) = leadership {
            group::record_acks(engine, leadership.term, None);
        }
        // A failover or a shutdown waits for the log to stand still.
        let is_paused = engine.pause(engine.host.now().steady_ms) != Pause::Off;
        let must_wait = (is_paused && leadership.is_some()) || engine.shutdown.is_final();
        if let Some(membership) = proposal.filter(|_| is_stored && !must_wait) {
            membership::append(engine, membership.term, &replicas);
        }
    }

    /// Stores the node's identity, with a current term of at least `term`. Returns whether that has
    /// worked.
    fn store(&mut self, term: u64) -> bool {
        let result = self.services.identity.store(self.engine, self.services.aof, term);
        if let Err(error) = &result
            && !self.has_disk_error
        {
            let why = reason(error);
            log::warning(&format!("Cannot write sync.id: {why}. This node cannot vote."));
        }
        self.has_disk_error = result.is_err();
        result.is_ok()
    }

    /// Keeps one link to each peer. A node of `group-peers` that has moved gets a new one at once, because it
    /// would stand for election before the old link has given up.
    fn update_links(&mut self) {
        let peers = group::with(self.engine, |machine| Vec::from_iter(machine.peers().cloned()));
        let proven = |it: &Address| self.engine.group.addresses.proven(&it.host, it.port);
        self.links
            .retain(|address, (_, found)| peers.contains(address) && *found == proven(address));

        for address in peers {
            if self.links.contains_key(&address) {
                continue;
            }
            let entry = Arc::default();
            let found = proven(&address);
            let link = PeerLink {
                engine: self.engine,
                services: self.services,
                address: address.clone(),
                has_logged_error: Arc::downgrade(&entry),
                client: None,
                resolved_at: BootTime::MIN,
            };
            // After a failure the peer counts as silent, and the next step tries again.
            if instance::spawn("group-link", move || link.run()).is_ok() {
                self.links.insert(address, (entry, found));
            }
        }
    }

    /// Runs the election timer while `group-peers` is set. Returns whether it is.
    fn keep_timer(&mut self) -> bool {
        let Self { engine, services, .. } = *self;
        if !group::with(engine, |machine| machine.is_self_electing()) {
            self.timer_thread = None;
            return false;
        }

        if self.timer_thread.is_none() {
            let owner = Arc::new(());
            let weak = Arc::downgrade(&owner);
            let run = move || super::probes::run_timer(engine, &services.listening.tls, &weak);
            // After a failure, the next step tries again.
            self.timer_thread = instance::spawn("group-timer", run).ok().map(|()| owner);
        }
        true
    }

    fn start_cluster_threads(&mut self) {
        let Self { engine, services, .. } = *self;
        if self.cluster_threads.is_some() || !engine.cluster.is_on() {
            return;
        }
        let owner = Arc::new(());
        let start = |name, work: fn(&Engine, Services, &Weak<()>)| {
            let weak = Arc::downgrade(&owner);
            instance::spawn(name, move || work(engine, services, &weak))
        };

        // After a failure, the next step tries again.
        if start("group-slots", keep_slots).is_ok() && start("group-rejoin", keep_nodes).is_ok() {
            self.cluster_threads = Some(owner);
        }
    }

    /// Connects a replica to a new leader at once (rule 12).
    fn join_new_leader(&self) {
        let link = &self.engine.primary_link;
        let version = link.version();
        let Some(leader) = group::with(self.engine, Machine::take_new_leader) else { return };
        let Some(primary) = link.primary() else { return };
        link.retry_now();
        let leader = Primary { host: leader.host, port: leader.port };
        let may_turn = self.engine.group.has_group_data() && !self.engine.cluster.is_on();
        if may_turn && !is_same_server(self.engine, &primary, &leader) {
            membership::turn_to(self.engine, leader, version);
        }
    }
}

/// Runs the thread `group-slots` for as long as its `owner` exists.
fn keep_slots(engine: &Engine, services: Services, owner: &Weak<()>) {
    let mut keeper = SlotKeeper::default();
    let mut version = 0;
    while owner.strong_count() > 0 {
        keeper.step(engine, |node, question| {
            let reply =
                node::ask(engine, &services.listening.tls, node, &["REPLCONF", "MOVE", question]);
            Some(reply.ok()?.integer()? == 1)
        });
        version = engine.group.await_change(version, TICK);
    }
}

/// Runs the thread `group-rejoin` for as long as its `owner` exists.
fn keep_nodes(engine: &Engine, services: Services, owner: &Weak<()>) {
    while owner.strong_count() > 0 {
        super::rejoin::step(engine, &services.listening.tls);
        ochre_os::thread::sleep(5 * TICK);
    }
}

fn is_same_server(engine: &Engine, one: &Primary, other: &Primary) -> bool {
    let addresses = |it: &Primary| locate(engine, &it.host, it.port).unwrap_or_default();
    if one == other || one.is_unknown() {
        return one == other;
    }
    let others = addresses(other);
    addresses(one).iter().any(|address| others.contains(address))
}

/// The state of a thread `group-link`.
struct PeerLink {
    engine: &'static Engine,
    services: Services,
    address: Address,
    /// The link's entry in [`Driver::links`].
    has_logged_error: Weak<AtomicBool>,
    client: Option<NodeClient>,
    resolved_at: BootTime,
}

impl PeerLink {
    fn run(mut self) {
        let mut version = 0;
        while let Some(has_logged_error) = self.has_logged_error.upgrade()
            && !self.engine.is_stopping()
        {
            match self.exchange() {
                Ok(()) => has_logged_error.store(false, Relaxed),
                Err(error) if !has_logged_error.swap(true, Relaxed) => {
                    log::warning(&format!("No answer from group node {}: {error}", self.address));
                }
                Err(_) => {}
            }
            drop(has_logged_error);
            let is_eager = group::with(self.engine, |machine| machine.is_eager());
            version =
                self.engine.group.await_change(version, if is_eager { SHORT_TICK } else { TICK });
        }
    }

    /// Sends one request, and gives the answer to the state machine.
    fn exchange(&mut self) -> Result<(), NodeError> {
        let engine = self.engine;
        if group::with(engine, |machine| machine.delays_heartbeat(&self.address)) {
            return Ok(());
        }

        let mut client = match self.client.take() {
            Some(client) => client,
            None => {
                self.resolved_at = engine.host.boot_time();
                let uses_tls = engine.settings().tls.replication;
                let tls = uses_tls.then_some(&self.services.listening.tls);
                NodeClient::dial(engine, tls, &self.address.host, self.address.port, TIMEOUT)?
            }
        };

        let local = client.client.stream().socket().local_addr().map_err(NodeError::Socket)?;
        let address = own_address(engine, self.services, &local.ip().to_string());
        let sent_at = engine.host.boot_time();
        let Some(request) = group::with(engine, |machine| machine.request(address)) else {
            return Ok(());
        };

        let mut command = Vec::new();
        push_command(&mut command, &["REPLCONF", request.option(), &request.to_string()]);
        let reply = client.ask(&command, TIMEOUT)?;
        let response = reply.bytes().and_then(|text| Response::parse(str::from_utf8(text).ok()?));
        let response =
            response.ok_or_else(|| NodeError::Protocol(io::ErrorKind::InvalidData.into()))?;

        let is_expected = group::with(engine, |machine| {
            machine.handle_response(&self.address, &request, sent_at, response);
            machine.is_member_at(response.status.id, &self.address)
        });

        if !is_expected && sent_at - self.resolved_at > LOOKUP_PERIOD_MS {
            self.resolved_at = sent_at;
            let remote = client.client.stream().socket().peer_addr().map_err(NodeError::Socket)?;
            if locate(engine, &self.address.host, self.address.port)
                .is_ok_and(|all| !all.contains(&remote))
            {
                return Ok(());
            }
        }
        self.client = Some(client);
        Ok(())
    }
}

#[cfg(test)]
#[test]
fn a_node_announces_an_address_on_which_it_listens() {
    for (bind, announced) in
        [("* -::*", "10.0.0.1"), ("::1 10.0.0.1", "10.0.0.1"), ("10.0.0.2 -::1", "10.0.0.2")]
    {
        let bind = Vec::from_iter(bind.split(' ').map(str::to_owned));
        assert_eq!(reachable_ip(&bind, "10.0.0.1"), announced);
    }
}
