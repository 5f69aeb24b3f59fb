//! The top-level state machine and its inputs: time, connections, replies and messages.
//!
//! After each call, the driver takes the outputs and executes them in order. Intervals use the
//! monotonic clock of [`Now`]. The wall clock only detects suspensions and clock changes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ochre_base::clock::{Millis, MonoTime, Now};
use ochre_base::rng::Rng;
use ochre_base::trace::{self, Trace};
use ochre_resp::parse::Value;

use crate::addr::{Addr, Host};
use crate::config::{Globals, Logins};
use crate::link::{Kind, Link, LinkId, Purpose, State, Target, encode};
use crate::output::{Level, Output};
use crate::primary::{Failover, Node, Options, Peer, Primary, Replica, Role, Step};
use crate::scripts::{self, Ending, Scripts};
use crate::{HELLO_CHANNEL, election, failover, health, hello, identity, info, schedule};

/// Intervals and timeouts in milliseconds, adjustable with SENTINEL DEBUG.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// Interval between INFO requests to each server.
    pub info_period: Millis,
    /// Interval between PINGs to each instance.
    pub ping_period: Millis,
    /// Interval between queries to other sentinels about a primary that is down.
    pub ask_period: Millis,
    /// Interval between hello messages.
    pub publish_period: Millis,
    /// `down-after-milliseconds` of new primaries.
    pub default_down_after: Millis,
    /// `failover-timeout` of new primaries.
    pub default_failover_timeout: Millis,
    /// Time between checks after which tilt mode begins.
    pub tilt_trigger: Millis,
    /// Duration of TILT mode.
    pub tilt_period: Millis,
    /// Timeout for a replica to follow the promoted primary.
    pub replica_reconf_timeout: Millis,
    /// Minimum interval between forced reconnects of a link.
    pub min_link_reconnect_period: Millis,
    /// Maximum wait for winning an election.
    pub election_timeout: Millis,
    /// Maximum run time of a script.
    pub script_max_runtime: Millis,
    /// Initial retry delay of a script.
    pub script_retry_delay: Millis,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            info_period: 10_000,
            ping_period: 1000,
            ask_period: 1000,
            publish_period: 2000,
            default_down_after: 30_000,
            default_failover_timeout: 180_000,
            tilt_trigger: 2000,
            tilt_period: 30_000,
            replica_reconf_timeout: 10_000,
            min_link_reconnect_period: 15_000,
            election_timeout: 10_000,
            script_max_runtime: 60_000,
            script_retry_delay: 30_000,
        }
    }
}

/// The crash points of SENTINEL SIMULATE-FAILURE.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Simulated {
    /// Crash after winning the election.
    pub after_election: bool,
    /// Crash after promoting a replica.
    pub after_promotion: bool,
}

/// Sentinel state shared by all monitored primaries.
pub(crate) struct Core {
    pub(crate) now: MonoTime,
    pub(crate) rng: Rng,
    pub(crate) host: Box<dyn Host>,
    pub(crate) globals: Globals,
    pub(crate) timing: Timing,
    pub(crate) current_epoch: u64,
    pub(crate) links: BTreeMap<LinkId, Link>,
    /// The links to other sentinels by run id.
    shared: BTreeMap<String, LinkId>,
    next_link: LinkId,
    /// The current epoch at the previous check of the invariants.
    checked_epoch: u64,
    pub(crate) scripts: Scripts,
    pub(crate) simulated: Simulated,
    pub(crate) tilt_since: Option<MonoTime>,
    last_tick: Option<Now>,
    pub(crate) out: Vec<Output>,
    /// The state must be persisted at the next tick.
    is_dirty: bool,
    /// The last attempt to store the state has failed.
    pub(crate) is_unsaved: bool,
}

impl Core {
    /// Emits an event. Warnings also run the notification script, if any.
    pub(crate) fn event(
        &mut self,
        level: Level,
        name: &str,
        text: String,
        script: Option<&String>,
    ) {
        if level >= Level::Warning
            && let Some(path) = script
        {
            self.scripts.schedule(vec![path.clone(), name.to_owned(), text.clone()]);
        }
        self.out.push(Output::Event { level, name: name.to_owned(), text });
    }

    /// Queues an event for the simulator, in order with the other outputs.
    pub(crate) fn trace(&mut self, event: impl FnOnce() -> Trace) {
        if trace::is_on() {
            self.out.push(Output::Trace(event()));
        }
    }

    pub(crate) fn persist(&mut self) {
        self.is_dirty = false;
        self.out.push(Output::Persist);
    }

    /// Persists the state at the next tick. For information that other sentinels would repeat after
    /// a crash. Writing immediately would let any publisher on a primary flood this sentinel with
    /// disk writes.
    pub(crate) fn persist_soon(&mut self) {
        self.is_dirty = true;
    }

    /// Advances the current epoch to `epoch`.
    pub(crate) fn raise_epoch(&mut self, epoch: u64) {
        self.learn_epoch(epoch);
        self.persist();
    }

    /// Adopts another sentinel's higher epoch. A vote in that epoch is persisted separately.
    pub(crate) fn learn_epoch(&mut self, epoch: u64) {
        debug_assert!(epoch >= self.current_epoch, "the epoch never goes back");
        self.current_epoch = epoch;
        self.persist_soon();
        self.event(Level::Warning, "+new-epoch", epoch.to_string(), None);
    }

    pub(crate) fn add_link(&mut self, kind: Kind, target: Target, addr: &Addr) -> LinkId {
        self.next_link += 1;
        self.links.insert(self.next_link, Link::new(kind, target, addr.clone(), self.now));
        self.next_link
    }

    /// Returns the link to another sentinel, which all primaries share.
    fn share_link(&mut self, primary: &str, run_id: &str, addr: &Addr) -> LinkId {
        if let Some(id) = self.shared.get(run_id)
            && let Some(link) = self.links.get_mut(id)
            && link.addr.is_same(addr)
        {
            link.users += 1;
            return *id;
        }
        let target = Target::Sentinel(primary.to_owned(), run_id.to_owned());
        let id = self.add_link(Kind::Command, target, addr);
        self.shared.insert(run_id.to_owned(), id);
        id
    }

    /// Releases one user's reference to a link.
    pub(crate) fn release_link(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.users = link.users.saturating_sub(1);
        if link.users > 0 {
            return;
        }
        if link.state != State::Closed {
            self.out.push(Output::Close { link: id });
        }
        self.links.remove(&id);
        self.shared.retain(|_, shared| *shared != id);
    }

    pub(crate) fn release_node(&mut self, node: &Node) {
        self.release_link(node.link);
        if let Some(id) = node.subscription {
            self.release_link(id);
        }
    }

    /// Closes a link; it will be opened again.
    pub(crate) fn close_link(&mut self, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id)
            && link.state != State::Closed
        {
            link.mark_closed();
            self.out.push(Output::Close { link: id });
        }
    }

    /// Sends a request. Returns false if the link is not open or has too many pending requests.
    pub(crate) fn send<A: AsRef<[u8]>>(
        &mut self,
        id: LinkId,
        purpose: Purpose,
        args: &[A],
    ) -> bool {
        let Some(link) = self.links.get_mut(&id) else { return false };
        if !link.is_open() || !link.has_room() {
            return false;
        }
        link.pending.push_back(purpose);
        self.out.push(Output::Send { link: id, request: encode(args) });
        true
    }

    pub(crate) fn is_open(&self, id: LinkId) -> bool {
        self.links.get(&id).is_some_and(Link::is_open)
    }

    /// A random delay, to keep sentinels from acting at the same moment.
    pub(crate) fn desync(&mut self) -> Millis {
        self.rng.below(1000) as Millis
    }

    /// Creates the state and links for a monitored primary.
    pub(crate) fn make_primary(&mut self, name: &str, addr: Addr, options: Options) -> Primary {
        let mut node = Node::new(addr, Role::Primary, self.now);
        self.give_links(&mut node, Target::Primary(name.to_owned()));
        Primary {
            name: name.to_owned(),
            node,
            options,
            config_epoch: 0,
            odown_since: None,
            replicas: BTreeMap::new(),
            sentinels: BTreeMap::new(),
            leader: String::new(),
            leader_epoch: 0,
            failover: Failover {
                step: Step::None,
                step_at: self.now,
                epoch: 0,
                started_at: None,
                cause: crate::primary::Cause::Down,
                saves_replica: false,
                promoted: None,
                delay_logged: None,
                has_paused: false,
                may_force: false,
            },
            rebooted_at: None,
        }
    }

    /// Creates the command link and the subscription link of a server.
    fn give_links(&mut self, node: &mut Node, target: Target) {
        node.link = self.add_link(Kind::Command, target.clone(), &node.addr);
        node.subscription = Some(self.add_link(Kind::Subscription, target, &node.addr));
    }

    /// Adds a replica unless it is known, is the primary itself, or there are too many; true when it is new.
    pub(crate) fn add_replica(&mut self, primary: &mut Primary, addr: &Addr) -> bool {
        let key = addr.key();
        if primary.replicas.len() >= crate::INSTANCES_MAX
            || primary.replicas.contains_key(&key)
            || primary.node.addr.is_same(addr)
        {
            return false;
        }
        let mut replica = Replica::new(addr.clone(), self.now);
        self.give_links(&mut replica.node, Target::Replica(primary.name.clone(), key.clone()));
        primary.replicas.insert(key, replica);
        true
    }

    /// Adds a sentinel; true when it is new.
    pub(crate) fn add_peer(&mut self, primary: &mut Primary, run_id: &str, addr: &Addr) -> bool {
        if primary.sentinels.len() >= crate::INSTANCES_MAX || primary.sentinels.contains_key(run_id)
        {
            return false;
        }
        let mut node = Node::new(addr.clone(), Role::Primary, self.now);
        node.run_id = run_id.to_owned();
        node.link = self.share_link(&primary.name, run_id, addr);
        let peer = Peer {
            node,
            hello_at: self.now,
            reports_down: false,
            answered_at: self.now,
            asked_at: None,
            leader: String::new(),
            leader_epoch: 0,
        };
        primary.sentinels.insert(run_id.to_owned(), peer);
        true
    }

    /// Resets a primary's replicas, failover state and links. `keep` decides whether its sentinels
    /// stay.
    fn clear_primary(&mut self, primary: &mut Primary, keep: KeepPeers) {
        for replica in std::mem::take(&mut primary.replicas).values() {
            self.release_node(&replica.node);
        }
        if keep == KeepPeers::No {
            for peer in std::mem::take(&mut primary.sentinels).values() {
                self.release_node(&peer.node);
            }
        }
        self.release_node(&primary.node);
        let fresh =
            self.make_primary(&primary.name, primary.node.addr.clone(), primary.options.clone());
        primary.node = fresh.node;
        primary.failover = Failover { epoch: primary.failover.epoch, ..fresh.failover };
        primary.odown_since = None;
        primary.rebooted_at = None;
    }

    /// Runs SENTINEL RESET for one primary.
    pub(crate) fn reset_primary(&mut self, primary: &mut Primary) {
        self.clear_primary(primary, KeepPeers::No);
        primary.leader.clear();
        let text = self.describe_primary(primary);
        let script = primary.options.notification_script.clone();
        self.event(Level::Warning, "+reset-master", text, script.as_ref());
    }

    /// Switches the primary to `addr`. The other replicas are kept, and the old primary joins them.
    pub(crate) fn move_primary(&mut self, primary: &mut Primary, addr: Addr) {
        let old = primary.node.addr.clone();
        let mut replicas: Vec<Addr> =
            primary.replicas.values().map(|replica| replica.node.addr.clone()).collect();
        if !old.is_same(&addr) {
            replicas.push(old);
        }
        primary.node.addr = addr;
        for peer in primary.sentinels.values_mut() {
            // The report was about the old address.
            peer.reports_down = false;
        }
        self.clear_primary(primary, KeepPeers::Yes);
        for replica in replicas {
            if self.add_replica(primary, &replica) {
                let text = self.describe_replica(primary, &replica.key());
                self.event(Level::Notice, "+slave", text, None);
            }
        }
        self.persist();
    }

    pub(crate) fn describe_primary(&self, primary: &Primary) -> String {
        let addr = &primary.node.addr;
        format!("master {} {} {}", primary.name, self.shown(addr), addr.port)
    }

    pub(crate) fn describe_replica(&self, primary: &Primary, key: &str) -> String {
        match primary.replicas.get(key) {
            Some(replica) => self.describe(primary, "slave", None, &replica.node.addr),
            None => format!("slave {key}"),
        }
    }

    pub(crate) fn describe_peer(&self, primary: &Primary, run_id: &str) -> String {
        match primary.sentinels.get(run_id) {
            Some(peer) => self.describe(primary, "sentinel", Some(run_id), &peer.node.addr),
            None => format!("sentinel {run_id}"),
        }
    }

    fn describe(&self, primary: &Primary, kind: &str, id: Option<&str>, addr: &Addr) -> String {
        let host = self.shown(addr);
        let id = id.map_or_else(|| format!("{host}:{}", addr.port), str::to_owned);
        let at = self.shown(&primary.node.addr);
        let to = primary.node.addr.port;
        format!("{kind} {id} {host} {} @ {} {at} {to}", addr.port, primary.name)
    }

    /// The announced form of an address.
    pub(crate) fn shown<'a>(&self, addr: &'a Addr) -> &'a str {
        addr.shown(self.globals.announce_hostnames)
    }

    /// Resolves an address supplied by another instance or an operator.
    pub(crate) fn addr(&mut self, host: &str, port: u16) -> Option<Addr> {
        if host.len() > crate::TEXT_MAX {
            return None;
        }
        if self.globals.resolve_hostnames {
            Addr::new(host, port, Some(&mut *self.host))
        } else {
            Addr::new(host, port, None)
        }
    }
}

/// Whether a reset keeps the other sentinels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeepPeers {
    Yes,
    No,
}

/// The state machine of one sentinel.
pub struct Sentinel {
    pub(crate) core: Core,
    pub(crate) primaries: BTreeMap<String, Primary>,
}

impl std::fmt::Debug for Sentinel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sentinel")
            .field("globals", &self.core.globals)
            .field("current_epoch", &self.core.current_epoch)
            .field("primaries", &self.primaries)
            .finish_non_exhaustive()
    }
}

impl Sentinel {
    /// Creates a sentinel with no monitored primaries. `globals.myid` must be set.
    pub fn new(globals: Globals, host: Box<dyn Host>, seed: u64, now: Now) -> Self {
        let core = Core {
            now: now.mono_ms(),
            rng: Rng::new(seed),
            host,
            globals,
            timing: Timing::default(),
            current_epoch: 0,
            links: BTreeMap::new(),
            shared: BTreeMap::new(),
            next_link: 0,
            checked_epoch: 0,
            scripts: Scripts::default(),
            simulated: Simulated::default(),
            tilt_since: None,
            last_tick: None,
            out: Vec::new(),
            is_dirty: false,
            is_unsaved: false,
        };
        Self { core, primaries: BTreeMap::new() }
    }

    /// Reports whether the state was persisted. This sentinel's own votes count only after a
    /// success.
    pub fn stored(&mut self, is_stored: bool) {
        self.core.is_unsaved = !is_stored;
    }

    /// Takes the pending outputs, in order.
    pub fn outputs(&mut self) -> Vec<Output> {
        self.check_invariants();
        std::mem::take(&mut self.core.out)
    }

    /// Panics if a step has broken a safety invariant. Runs before any output of that step leaves, also
    /// in a release build. No message and no file can break one: both raise the current epoch first.
    fn check_invariants(&mut self) {
        let epoch = self.core.current_epoch;
        assert!(epoch >= self.core.checked_epoch, "the current epoch never falls");
        self.core.checked_epoch = epoch;

        // Each vote and each new failover is persisted, and that visits all primaries anyway.
        if !self.core.out.contains(&Output::Persist) {
            return;
        }
        for primary in self.primaries.values() {
            assert!(primary.leader_epoch <= epoch, "no vote is in a future epoch");
            assert!(primary.failover.epoch <= epoch, "no failover is in a future epoch");
        }
    }

    /// Mutable access to the timing parameters, for use before startup.
    pub fn timing_mut(&mut self) -> &mut Timing {
        &mut self.core.timing
    }

    /// The sentinel's global settings.
    pub fn globals(&self) -> &Globals {
        &self.core.globals
    }

    /// Replaces the logins. Links that have logged in stay.
    pub fn set_logins(&mut self, logins: Logins) {
        self.core.globals.logins = logins;
    }

    /// The highest epoch seen so far.
    pub fn current_epoch(&self) -> u64 {
        self.core.current_epoch
    }

    /// The primaries by name.
    pub fn primaries(&self) -> &BTreeMap<String, Primary> {
        &self.primaries
    }

    /// The queue of pending and running scripts.
    pub fn scripts(&self) -> &Scripts {
        &self.core.scripts
    }

    /// Milliseconds spent in TILT mode; `None` outside it.
    pub fn tilt_ms(&self) -> Option<Millis> {
        self.core.tilt_since.map(|since| self.core.now - since)
    }

    /// Updates the clock before a command, without running timers.
    pub fn at(&mut self, now: Now) {
        self.core.now = now.mono_ms().max(self.core.now);
    }

    /// Emits the startup event for each monitored primary.
    pub fn announce_start(&mut self) {
        for primary in self.primaries.values() {
            let quorum = primary.options.quorum;
            let text = format!("{} quorum {quorum}", self.core.describe_primary(primary));
            let script = primary.options.notification_script.clone();
            self.core.event(Level::Warning, "+monitor", text, script.as_ref());
        }
    }

    /// Runs periodic work. Returns the delay until the next call, in milliseconds. The delay is
    /// random, to desynchronize sentinels.
    pub fn tick(&mut self, now: Now) -> Millis {
        self.at(now);
        if self.core.is_dirty {
            self.core.persist();
        }
        let last = self.core.last_tick.replace(now);
        health::check_tilt(&mut self.core, last, now);
        for primary in self.primaries.values_mut() {
            schedule::run(&mut self.core, primary);
            if self.core.tilt_since.is_some() {
                continue;
            }
            health::check(&mut self.core, primary);
            failover::run(&mut self.core, primary);
        }
        scripts::tick(&mut self.core);
        50 + self.core.rng.below(50) as Millis
    }

    /// Reports the addresses of a host name. There are none if the lookup has failed.
    pub fn resolved(&mut self, host: &str, addresses: &[IpAddr]) {
        for primary in self.primaries.values_mut() {
            let replicas = primary.replicas.values_mut().map(|replica| &mut replica.node);
            let peers = primary.sentinels.values_mut().map(|peer| &mut peer.node);
            let nodes = replicas.chain(peers).chain([&mut primary.node]);

            for node in nodes.filter(|node| node.addr.host == host) {
                identity::follow_name(&mut self.core, node, addresses);
            }
        }
    }

    /// Reports an open link. `local_ip` may be announced to other sentinels.
    pub fn connected(&mut self, now: Now, id: LinkId, local_ip: &str) {
        self.at(now);
        if let Some(link) = self.core.links.get_mut(&id) {
            local_ip.clone_into(&mut link.local_ip);
        }
        schedule::send_handshake(&mut self.core, &self.primaries, id);
    }

    /// Reports that a link was closed or could not be opened.
    pub fn disconnected(&mut self, now: Now, id: LinkId) {
        self.at(now);
        let now = self.core.now;
        if let Some(link) = self.core.links.get_mut(&id) {
            link.mark_closed();
            // Count silence from the disconnect, so that a quick restart is not a failure.
            link.unanswered_since.get_or_insert(now);
        }
    }

    /// Handles a reply on a command link, or a message on a subscription link.
    pub fn reply(&mut self, now: Now, id: LinkId, value: &Value) {
        self.at(now);
        let core = &mut self.core;
        let Some(link) = core.links.get_mut(&id) else { return };

        if link.kind == Kind::Subscription {
            link.activity_at = core.now;
            if let Some(text) = published(value) {
                hello::receive(core, &mut self.primaries, text);
            } else if value.error().is_some_and(|error| error.starts_with(b"NO")) {
                // A rejected subscription (NOAUTH, NOPERM) never receives anything. Reconnect, in
                // case the password changes.
                core.close_link(id);
            }
            return;
        }

        let Some(purpose) = link.pending.pop_front() else { return };
        match purpose {
            Purpose::Ping => schedule::handle_pong(core, &mut self.primaries, id, value),
            Purpose::Info => {
                if let Some(text) = value.bytes() {
                    let target = link.target.clone();
                    info::received(core, &mut self.primaries, &target, text);
                }
            }
            Purpose::Ask(name, run_id) => {
                if let Some(primary) = self.primaries.get_mut(&name) {
                    election::answered(core, primary, &run_id, value);
                }
            }
            Purpose::Coordinate(name) => {
                if let Some(error) = value.error()
                    && let Some(primary) = self.primaries.get_mut(&name)
                {
                    failover::refused(core, primary, &String::from_utf8_lossy(error));
                }
            }
            // Before Redis 6.2, the answer is an error.
            Purpose::Identify(run_id) => {
                if value.error().is_none() && value.bytes() != Some(run_id.as_bytes()) {
                    core.close_link(id);
                }
            }
            Purpose::Hello | Purpose::Other => {}
        }
    }

    /// Reports that a script has started as process `pid`.
    pub fn script_started(&mut self, job: u64, pid: u32) {
        self.core.scripts.started(job, pid);
    }

    /// Reports that a script has exited.
    pub fn script_ended(&mut self, now: Now, job: u64, ending: Ending) {
        self.at(now);
        scripts::ended(&mut self.core, job, ending);
    }
}

/// Extracts the hello payload from a Pub/Sub message.
fn published(value: &Value) -> Option<&str> {
    match value.items()? {
        [kind, channel, text]
            if kind.bytes() == Some(b"message")
                && channel.bytes() == Some(HELLO_CHANNEL.as_bytes()) =>
        {
            std::str::from_utf8(text.bytes()?).ok()
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
