//! The event loop of the cluster bus: drives sockets and timers, and executes the state machine's
//! outputs.
//!
//! Outputs are executed in order, including writing and syncing nodes.conf. A later message
//! therefore never announces state that a crash could undo.
//!
//! Limits: [`HANDSHAKES_MAX`] accepted connections may be in their handshake;
//! `cluster-link-sendbuf-limit` bounds the send queues.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use ochre_base::clock::MonoTime;
use ochre_base::trace::{self, Trace};
use ochre_cluster::handle::{ReplyCallback, Request};
use ochre_cluster::{Handle, Input, Level, LinkId, Machine, Output, Server, View};
use ochre_config::Settings;
use ochre_net::listener::{BindAddr, Listener};
use ochre_net::socket::Socket;
use ochre_os::poll::{Events, Poll, Token, Waker};
use ochre_os::thread;

use super::file::NodesFile;
use super::link::Link;
use super::settings;
use crate::process::clock::Clock;
use crate::process::{log, reason};
use crate::sockets::names::Names;
use crate::sockets::tls::Tls;

const WAKER: Token = Token(usize::MAX);

/// First listener token. Connections use their link ID as the token.
const LISTENERS: usize = usize::MAX - 64;

/// Tick interval of the cluster state machine, in milliseconds.
const TICK: i64 = 100;

/// Maximum accepted connections that wait for their TLS handshake.
const HANDSHAKES_MAX: usize = 1000;

/// TLS handshake timeout for accepted connections, in milliseconds.
const HANDSHAKE: i64 = 10_000;

/// Maximum bytes per socket read.
const READ_SIZE: usize = 64 * 1024;

/// Polling interval while DEBUG SLEEP suspends the server.
const SUSPENDED_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Dependencies of the bus thread.
pub(crate) struct Parts {
    pub(crate) clock: &'static Clock,
    pub(crate) tls: &'static Tls,
    /// Returns the current settings and their version.
    pub(crate) settings: Box<dyn Fn() -> (u64, Settings) + Send>,
    /// Whether DEBUG SLEEP has suspended the whole server, to test a failover.
    pub(crate) is_suspended: Box<dyn Fn() -> bool + Send>,
    /// Random seed for IDs and delays.
    pub(crate) seed: u64,
}

/// Runs the cluster state machine over real sockets and files.
pub(crate) struct Driver {
    parts: Parts,
    settings: Settings,
    settings_version: u64,
    bus_port: u16,
    machine: Machine,
    handle: Arc<Handle>,
    server: Option<Box<dyn Server>>,
    file: NodesFile,
    poll: Poll,
    listeners: Vec<Listener>,
    links: BTreeMap<LinkId, Link>,
    next_inbound: LinkId,
    /// Closed connections not yet reported to the state machine.
    lost: VecDeque<LinkId>,
    names: Names,
    callbacks: BTreeMap<u64, ReplyCallback>,
    next_ticket: u64,
    block: Box<[u8]>,
}

impl Driver {
    /// Reads nodes.conf and listens. Nothing is sent before [`Driver::start`].
    pub(crate) fn new(parts: Parts) -> anyhow::Result<Self> {
        let (settings_version, settings) = (parts.settings)();
        let bus_port = settings::bus_port(&settings).context(
            "Redis port number too high for cluster mode. Cluster bus port number is calculated by adding \
             10,000 to the port number. Set port lower than 55536, or set cluster-port.",
        )?;

        let (file, text) = NodesFile::open(&settings.cluster.config_file)?;
        let config = settings::config(&settings, bus_port);
        let machine = Machine::new(config, text.as_deref(), parts.seed, parts.clock.now())
            .map_err(|error| {
                anyhow!("Unrecoverable error: corrupted cluster config file: {error}")
            })?;

        let id = machine.view().me().id;
        log::notice(&match text {
            Some(_) => format!("Node configuration loaded, I'm {id}"),
            None => format!("No cluster configuration found, I'm {id}"),
        });
        trace::emit(|| Trace::Identified { id: id.to_string() });

        let failed = |error: io::Error| anyhow!("The cluster bus cannot start: {}", reason(&error));
        let poll = Poll::new().map_err(failed)?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER).map_err(failed)?);
        let names = Names::start(Arc::clone(&waker)).map_err(failed)?;
        // A failed write means that the eventfd is full, so the thread wakes anyway.
        let wake = Box::new(move || drop(waker.wake()));
        let handle = Arc::new(Handle::new(machine.view(), wake));
        let listeners = listen(&settings, bus_port, &poll)?;

        Ok(Self {
            parts,
            settings,
            settings_version,
            bus_port,
            machine,
            handle,
            server: None,
            file,
            poll,
            listeners,
            links: BTreeMap::new(),
            next_inbound: 2,
            lost: VecDeque::new(),
            names,
            callbacks: BTreeMap::new(),
            next_ticket: 0,
            block: vec![0; READ_SIZE].into(),
        })
    }

    /// The handle through which event loops reach the bus thread.
    pub(crate) fn handle(&self) -> Arc<Handle> {
        Arc::clone(&self.handle)
    }

    /// Starts the thread, which runs as long as the process.
    pub(crate) fn start(mut self, server: Box<dyn Server>) -> io::Result<()> {
        self.server = Some(server);
        thread::spawn("cluster-bus", move || {
            let error = self.run();
            // Without the bus, other nodes would mark this one failed while it serves stale slots.
            log::warning(&format!("Fatal: the cluster bus has failed: {}", reason(&error)));
            ochre_os::process::exit(1);
        })?;
        Ok(())
    }

    fn now_ms(&self) -> MonoTime {
        self.parts.clock.now().mono_ms()
    }

    fn run(&mut self) -> io::Error {
        let mut events = Events::with_capacity(1024);
        let mut next_tick = MonoTime::ZERO;
        loop {
            let wait = (next_tick - self.now_ms()).clamp(0, TICK) as u64;
            match self.poll.poll(&mut events, Some(Duration::from_millis(wait))) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return error,
                _ => {}
            }
            while (self.parts.is_suspended)() {
                thread::sleep(SUSPENDED_POLL_INTERVAL);
            }

            self.report_facts();
            for event in events.iter() {
                match event.token.0 {
                    WAKER_NUMBER => {}
                    LISTENERS.. => self.accept(event.token.0 - LISTENERS),
                    number => self.on_link(number as LinkId),
                }
            }

            self.serve_requests();
            if self.now_ms() >= next_tick {
                next_tick = self.now_ms() + TICK;
                self.tick();
            }
        }
    }

    /// Forwards configuration changes to the state machine.
    fn take_settings(&mut self) {
        let (version, settings) = (self.parts.settings)();
        if version != self.settings_version {
            let config = settings::config(&settings, self.bus_port);
            self.settings_version = version;
            self.settings = settings;
            self.step(Input::Config(Box::new(config)));
        }
    }

    fn tick(&mut self) {
        self.take_settings();
        self.report_queues();
        self.step(Input::Tick);
        self.handle.renew_lease(self.machine.lease());
        self.close_overdue();
    }

    fn report_facts(&mut self) {
        if let Some(server) = &self.server {
            let facts = server.facts();
            self.step(Input::Facts(facts));
        }
    }

    fn report_queues(&mut self) {
        let mut changed = Vec::new();
        for (id, link) in &mut self.links {
            if link.reported_bytes != link.queued_bytes {
                link.reported_bytes = link.queued_bytes;
                changed.push(Input::Queued { link: *id, bytes: link.queued_bytes });
            }
        }
        // The state machine may close links, so it runs only after the loop over them.
        for input in changed {
            self.step(input);
        }
    }

    /// Handles event loop requests and resolved host names.
    fn serve_requests(&mut self) {
        for request in self.handle.take() {
            match request {
                Request::Command { orders, answer } => {
                    self.take_settings();
                    self.next_ticket += 1;
                    self.callbacks.insert(self.next_ticket, answer);
                    self.step(Input::Command { ticket: self.next_ticket, orders });
                }
                Request::Replicated(link_events) => self.step(Input::Replicated(link_events)),
                Request::Publish { kind, channel, message } => {
                    // The message may tell of a write, which must be in the AOF first.
                    if let Some(server) = &mut self.server {
                        server.flush_writes();
                    }
                    self.step(Input::Publish { kind, channel: &channel, message: &message });
                }
                // The state machine needs the final offset before it learns of the pause.
                Request::WritesPaused => {
                    self.report_facts();
                    self.step(Input::WritesPaused);
                }
            }
        }

        while let Some((host, addresses)) = self.names.next() {
            self.step(Input::Resolved { host, addresses });
        }
    }

    // Connections.

    fn accept(&mut self, at: usize) {
        while let Some(listener) = self.listeners.get(at) {
            let socket = match listener.accept() {
                Ok(Some(socket)) => socket,
                Ok(None) => return,
                Err(error) => {
                    log::verbose(&format!("Error accepting cluster node: {}", reason(&error)));
                    return;
                }
            };
            if self.links.values().filter(|link| !link.is_open()).count() >= HANDSHAKES_MAX {
                log::verbose(
                    "Rejecting a cluster bus connection: too many TLS handshakes are pending",
                );
                continue;
            }
            let id = self.next_inbound;
            // Inbound links have even IDs. The state machine assigns the odd ones.
            self.next_inbound += 2;
            if let Err(error) = self.add_inbound(id, socket) {
                log::verbose(&format!("Error accepting cluster node: {}", reason(&error)));
            }
        }
    }

    fn add_inbound(&mut self, id: LinkId, socket: Socket) -> io::Result<()> {
        let socket = match socket {
            Socket::Tcp(stream) if self.settings.tls.cluster => {
                self.parts.tls.accept_node(stream)?
            }
            socket => socket,
        };
        let mut link = Link::accepted(socket, self.now_ms());
        link.register(self.poll.registry(), Token(id as usize))?;
        self.links.insert(id, link);
        // Bytes may have come before the socket was registered.
        self.on_link(id);
        Ok(())
    }

    fn connect(&self, id: LinkId, ip: &str, port: u16) -> io::Result<Link> {
        let connector =
            if self.settings.tls.cluster { Some(self.parts.tls.connector(ip)?) } else { None };
        let source = self.settings.bind_source.as_deref();
        let mut link = Link::connect(ip, port, source, connector.as_ref(), self.now_ms())?;
        link.register(self.poll.registry(), Token(id as usize))?;
        Ok(link)
    }

    fn open(&mut self, id: LinkId, ip: &str, port: u16) {
        debug_assert!(!id.is_multiple_of(2), "even IDs belong to inbound links");
        match self.connect(id, ip, port) {
            Ok(link) => drop(self.links.insert(id, link)),
            Err(error) => {
                log::debug(&format!(
                    "Unable to connect to cluster node {ip}:{port}: {}",
                    reason(&error)
                ));
                self.lost.push_back(id);
            }
        }
    }

    fn on_link(&mut self, id: LinkId) {
        if let Err(error) = self.use_link(id) {
            self.drop_link(id, &error);
            self.report_lost();
        }
    }

    /// Advances the connection's handshake, sends queued messages and reads all input.
    fn use_link(&mut self, id: LinkId) -> io::Result<()> {
        let Some(link) = self.links.get_mut(&id) else { return Ok(()) };
        if let Some(ends) = link.advance()? {
            self.step(Input::Opened { link: id, local: ends.local, peer: ends.peer });
        }
        let mut block = std::mem::take(&mut self.block);
        let result = self.read_all(id, &mut block);
        self.block = block;
        result
    }

    fn read_all(&mut self, id: LinkId, block: &mut [u8]) -> io::Result<()> {
        // A message may have closed the connection.
        while let Some(link) = self.links.get_mut(&id).filter(|link| link.is_open()) {
            link.flush()?;
            match link.read(block)? {
                Some(count) => self.step(Input::Received { link: id, bytes: &block[..count] }),
                None => break,
            }
        }
        Ok(())
    }

    fn drop_link(&mut self, id: LinkId, error: &io::Error) {
        if self.links.remove(&id).is_some() {
            log::debug(&format!("I/O error on a link of the cluster bus: {}", reason(error)));
            self.lost.push_back(id);
        }
    }

    /// Closes inbound connections whose TLS handshake timed out. The state machine times out
    /// outbound ones.
    fn close_overdue(&mut self) {
        let oldest = self.now_ms() - HANDSHAKE;
        self.links.retain(|id, link| {
            let is_outbound = !id.is_multiple_of(2);
            is_outbound || link.is_open() || link.began_ms >= oldest
        });
    }

    // Outputs of the state machine.

    fn step(&mut self, input: Input<'_>) {
        let outputs = self.machine.handle(self.parts.clock.now(), input);
        for output in outputs {
            self.execute(output);
        }
        self.report_lost();
    }

    /// Reports closed connections to the state machine. Runs after all pending outputs, to keep
    /// outputs in order.
    fn report_lost(&mut self) {
        while let Some(link) = self.lost.pop_front() {
            let outputs = self.machine.handle(self.parts.clock.now(), Input::Closed { link });
            for output in outputs {
                self.execute(output);
            }
        }
    }

    fn execute(&mut self, output: Output) {
        match output {
            Output::Open { link, ip, port } => self.open(link, &ip, port),
            Output::Close { link } => drop(self.links.remove(&link)),
            Output::Send { link: id, bytes } => {
                let Some(link) = self.links.get_mut(&id) else { return };
                link.enqueue(bytes);
                if let Err(error) = link.flush() {
                    self.drop_link(id, &error);
                }
            }
            Output::Persist { text } => self.save(&text),
            Output::Publish(view) => self.publish(view),
            Output::Reply { ticket, answers } => {
                if let Some(answer) = self.callbacks.remove(&ticket) {
                    answer(answers);
                }
            }
            Output::Resolve { host } => self.names.look_up(host),
            Output::Trace(event) => trace::emit(|| event),
            Output::Log { level, text } => match level {
                Level::Debug => log::debug(&text),
                Level::Verbose => log::verbose(&text),
                Level::Notice => log::notice(&text),
                Level::Warning => log::warning(&text),
            },
            output => {
                if let Some(server) = &mut self.server {
                    forward_to_server(server.as_mut(), output);
                }
            }
        }
    }

    fn save(&mut self, text: &str) {
        let Err(error) = self.file.write(text) else { return };
        let path = self.settings.cluster.config_file.display();
        log::warning(&format!(
            "Could not write the cluster config file {path}: {}",
            reason(&error)
        ));
        if self.settings.cluster.must_save {
            log::warning("Fatal: can't update cluster config file.");
            ochre_os::process::exit(1);
        }
    }

    fn publish(&mut self, view: Arc<View>) {
        let is_new = view.version != self.handle.version();
        self.handle.publish_view(Arc::clone(&view));
        if is_new && let Some(server) = &mut self.server {
            server.view_changed(&view);
        }
    }
}

/// The numeric value of [`WAKER`], for use in patterns.
const WAKER_NUMBER: usize = WAKER.0;

/// Forwards a keyspace-related output to the server.
fn forward_to_server(server: &mut dyn Server, output: Output) {
    match output {
        Output::Follow { ip, port, shard_change } => server.follow(&ip, port, shard_change),
        Output::Lead => server.lead(),
        Output::DropSlots(ranges) => server.drop_slots(&ranges),
        Output::DropAll => server.drop_all(),
        Output::PauseWrites { timeout } => server.pause_writes(timeout),
        Output::ResumeWrites => server.resume_writes(),
        Output::Deliver { kind, channel, message } => server.deliver(kind, &channel, &message),
        // The driver has already handled all other outputs.
        _ => {}
    }
}

/// Listens on the bus port of each `bind` address.
fn listen(settings: &Settings, port: u16, poll: &Poll) -> anyhow::Result<Vec<Listener>> {
    let mut listeners = Vec::new();
    for word in &settings.bind {
        let listener = match BindAddr::resolve(word) {
            Some(addr) => Listener::tcp(addr.ip, port, settings.tcp_backlog),
            None => Err(io::ErrorKind::AddrNotAvailable.into()),
        };
        let listener = listener.and_then(|mut listener| {
            listener.register(poll.registry(), Token(LISTENERS + listeners.len()))?;
            Ok(listener)
        });
        match listener {
            Ok(listener) => listeners.push(listener),
            Err(_) if BindAddr::is_optional(word) => {}
            Err(error) => {
                let reason = reason(&error);
                bail!("Failed listening on port {port} (cluster), aborting: {word}: {reason}");
            }
        }
    }
    if listeners.is_empty() {
        bail!("Failed listening on port {port} (cluster), aborting.");
    }
    Ok(listeners)
}
