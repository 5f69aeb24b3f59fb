//! The threads of `group-peers`. They exist only while the list is set.
//!
//! The thread `group-timer` runs the election timer. It waits for neither data nor disk, so a leader can give
//! up while those hang. Each probed node has a thread `group-probe`, which alone looks its name up.
//!
//! Failure: a probe that fails is tried again, at the node's other known addresses in turn. A problem that
//! keeps the node out of a working group is logged once it has lasted for a moment.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ochre_base::clock::{BootTime, Millis};
use ochre_engine::actions::{elector, group};
use ochre_engine::engine::Engine;
use ochre_engine::report::liveness;
use ochre_os::net::resolve;
use ochre_replication::group::{Address, Machine, Profile};
use ochre_resp::push_command;

use super::migrate::DialError;
use super::node::{NodeClient, NodeError};
use crate::process::{instance, log};
use crate::sockets::tls::Tls;

/// The time between two ticks of the timer, and between two probes, while the node may have to act soon.
const EAGER_PERIOD: Duration = Duration::from_millis(40);
/// The time between two ticks of the timer while the group works.
const TICK: Duration = Duration::from_millis(100);
/// The time between two probes of a node while the group works, and after a failure.
const PERIOD: Duration = Duration::from_millis(300);
/// The pause after a node has refused the login, because each attempt is in its ACL log.
const REFUSED_PERIOD: Duration = Duration::from_secs(1);
/// The age at which a probe's connection is replaced. Only a new one shows a changed password or port.
const CONNECTION_MS: Millis = 5000;
/// The wait for a connection, and for each answer.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which a problem is not worth a line in the log. An election takes less.
const QUIET_MS: Millis = 2500;
/// The time after which a node without a leader stops hurrying, because it waits for an operator.
const HURRY_MS: Millis = 10_000;

/// Runs the thread `group-timer` for as long as its `owner` exists.
pub(super) fn run_timer(engine: &'static Engine, tls: &'static Tls, owner: &Weak<()>) {
    let mut probes = BTreeMap::new();
    let mut reporter = Reporter::default();
    let mut pace = Pace::default();

    while owner.strong_count() > 0 && !engine.is_stopping() {
        let stuck = liveness(engine).err().map(|why| why.to_string());
        elector::tick(engine, stuck);
        update_probes(engine, tls, &mut probes);
        reporter.report(engine);
        pace.wait(engine, TICK);
    }
    engine.group.addresses.keep(&[]);
}

/// The thread of one probed node. It ends when this is dropped.
struct ProbeThread {
    _owner: Arc<()>,
    /// The address that the node had announced at the last tick.
    announced: Option<SocketAddr>,
}

/// Keeps one thread for each probed node. A node that has moved gets a new one, because the old one may
/// wait for seconds at the old address.
fn update_probes(
    engine: &'static Engine,
    tls: &'static Tls,
    probes: &mut BTreeMap<Address, ProbeThread>,
) {
    let names = group::with(engine, |machine| Vec::from_iter(machine.probed().cloned()));
    let book = &engine.group.addresses;
    book.keep(&names);
    probes.retain(|name, thread| {
        let before = std::mem::replace(&mut thread.announced, book.announced(name));
        let has_moved =
            thread.announced != before && thread.announced != book.proven(&name.host, name.port);
        names.contains(name) && !has_moved
    });

    for name in names {
        if probes.contains_key(&name) {
            continue;
        }
        let entry = Arc::new(());
        let owner = Arc::downgrade(&entry);
        let announced = book.announced(&name);
        let prober = Prober {
            engine,
            tls,
            name: name.clone(),
            client: None,
            connected_at: BootTime::MIN,
            source: Source::Announcement,
        };

        // After a failure the node counts as silent, and the next tick tries again.
        if instance::spawn("group-probe", move || prober.run(&owner)).is_ok() {
            probes.insert(name, ProbeThread { _owner: entry, announced });
        }
    }
}

/// The pause of a thread that hurries while the group looks for a leader.
#[derive(Default)]
struct Pace {
    version: u64,
    eager_since: Option<BootTime>,
}

impl Pace {
    /// Waits for `period`, or less if the node may have to act or the machine has changed.
    fn wait(&mut self, engine: &Engine, period: Duration) {
        let now = engine.host.boot_time();
        let is_eager = group::with(engine, |machine| machine.is_probing_eagerly());
        self.eager_since = is_eager.then(|| self.eager_since.unwrap_or(now));

        let hurries = self.eager_since.is_some_and(|since| now - since < HURRY_MS);
        let period = if hurries { EAGER_PERIOD } else { period };
        self.version = engine.group.await_change(self.version, period);
    }
}

/// Logs each problem of the node once.
#[derive(Default)]
struct Reporter {
    problem: Option<String>,
    since: BootTime,
    is_logged: bool,
}

impl Reporter {
    fn report(&mut self, engine: &Engine) {
        let now = engine.host.boot_time();
        let problem = group::with(engine, |machine| machine.problem());
        if problem != self.problem {
            *self = Self { problem, since: now, is_logged: false };
        }

        if let Some(problem) = &self.problem
            && !self.is_logged
            && now - self.since > QUIET_MS
        {
            log::warning(&format!("This node is in no working group. {problem}"));
            self.is_logged = true;
        }
    }
}

/// The state of a thread `group-probe`.
struct Prober {
    engine: &'static Engine,
    tls: &'static Tls,
    name: Address,
    client: Option<NodeClient>,
    connected_at: BootTime,
    /// The source of the address for the next connection.
    source: Source,
}

/// The places that may know a node's address. They take turns, because any of them may be wrong or silent.
#[derive(Clone, Copy)]
enum Source {
    LastAnswer,
    Announcement,
    Dns,
}

impl Prober {
    fn run(mut self, owner: &Weak<()>) {
        let mut pace = Pace::default();
        while owner.strong_count() > 0 && !self.engine.is_stopping() {
            let result = self.exchange();
            if owner.strong_count() == 0 {
                // A late failure must not hide the answer that a successor has got.
                return;
            }

            let error = match result {
                Ok(true) => {
                    pace.wait(self.engine, PERIOD);
                    continue;
                }
                Ok(false) => None,
                Err(error) => Some(error),
            };

            let is_refused = matches!(&error, Some(NodeError::Login(it)) if matches!(**it, NodeError::Refused(_)));
            if let Some(error) = error {
                let reason = explain(&error);
                group::with(self.engine, |machine| machine.note_probe_failure(&self.name, reason));
            }
            ochre_os::thread::sleep(if is_refused { REFUSED_PERIOD } else { TICK });
        }
    }

    /// Sends one probe, and gives the answer to the machine. Returns whether the right node has answered.
    fn exchange(&mut self) -> Result<bool, NodeError> {
        let engine = self.engine;
        let mut client = match self.client.take() {
            Some(client) => client,
            None => self.connect()?,
        };

        let asked_at = engine.host.boot_time();
        let digests = elector::digests(engine);
        let probe = group::with(engine, |machine: &mut Machine| machine.probe(digests));
        let mut command = Vec::new();
        push_command(&mut command, &["REPLCONF", "PEER", &probe.to_string()]);

        let reply = client.ask(&command, TIMEOUT)?;
        let profile = reply.bytes().and_then(|text| Profile::parse(str::from_utf8(text).ok()?));
        let mut profile =
            profile.ok_or_else(|| NodeError::Protocol(io::ErrorKind::InvalidData.into()))?;
        let address = client.client.stream().socket().peer_addr().map_err(NodeError::Socket)?;

        // The address comes first, because the answer may make this node connect to its sender.
        if group::with(engine, |machine| machine.objection(&self.name, &profile)).is_none() {
            engine.group.addresses.prove(&self.name, address);
        }
        let is_named = profile.name.is_some();
        let others = std::mem::take(&mut profile.addresses);
        let is_right = group::with(engine, |it| it.handle_profile(&self.name, asked_at, profile));
        if is_right {
            // Only another node's word confirms an address. This node, or one without a name, may be there
            // by stale DNS, and would go on answering.
            let is_own = group::with(engine, |machine| machine.name() == Some(&self.name));
            self.source = if is_named && !is_own { Source::LastAnswer } else { Source::Dns };
            self.client = (asked_at - self.connected_at < CONNECTION_MS).then_some(client);
        }

        // A node without a name would take that of another, if the leader's address for it led here.
        if is_right && group::with(engine, |machine| machine.name().is_some()) {
            for (name, address) in &others {
                engine.group.addresses.hear_of(name, *address);
            }
        }
        Ok(is_right)
    }

    /// Connects to the node, at the address that the next source has.
    fn connect(&mut self) -> Result<NodeClient, NodeError> {
        let Address { host, port } = &self.name;
        let book = &self.engine.group.addresses;
        self.connected_at = self.engine.host.boot_time();

        let known;
        (known, self.source) = match self.source {
            Source::LastAnswer => (book.proven(host, *port), Source::Announcement),
            Source::Announcement => (book.announced(&self.name), Source::Dns),
            Source::Dns => (None, Source::LastAnswer),
        };
        let addresses: Vec<SocketAddr> = match known {
            Some(address) => vec![address],
            None => resolve(host, *port).map_err(|it| NodeError::Dial(DialError::Resolve(it)))?,
        };

        let tls = self.engine.settings().tls.replication.then_some(self.tls);
        NodeClient::dial_at(self.engine, tls, host, &addresses, TIMEOUT)
    }
}

/// Describes a failed probe, with the likely remedy.
fn explain(error: &NodeError) -> String {
    const PASSWORD: &str =
        "Give all nodes the same requirepass. If masterauth is set, it is sent instead";
    let text = match error {
        NodeError::Dial(cause) => format!("Cannot connect: {cause}"),
        NodeError::Login(cause) if matches!(**cause, NodeError::Refused(_)) => {
            format!("It refuses this node's password. {PASSWORD}")
        }
        NodeError::Refused(reply) if reply.0.starts_with("NOAUTH") => {
            format!("It needs a password. {PASSWORD}")
        }
        NodeError::Refused(reply) if reply.0.starts_with("DENIED") => {
            "It is in protected mode. Set requirepass on all nodes".to_owned()
        }
        NodeError::Refused(reply) if reply.0.contains("Unrecognized REPLCONF") => {
            "It is not Ochre, or a version without group-peers".to_owned()
        }
        // The text is shown without its code.
        NodeError::Refused(reply) => {
            reply.0.split_once(' ').map_or(&*reply.0, |it| it.1).to_owned()
        }
        NodeError::Login(cause) => return explain(cause),
        NodeError::Silent => "No answer".to_owned(),
        NodeError::Closed | NodeError::Lost(_) => "The connection was closed".to_owned(),
        other => other.to_string(),
    };
    text.trim_end_matches('.').to_owned()
}
