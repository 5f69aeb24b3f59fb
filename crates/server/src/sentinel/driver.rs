//! The sentinel's event loop: drives sockets and timers, and executes the state machine's outputs.
//!
//! Outputs are executed in order, and a command's reply is sent after them. State is therefore
//! persisted before it is announced.
//!
//! Limits: `maxclients` clients. Timers: the state machine says when it wants to be called next, at most 100 ms later.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ochre_acl::{Context, Users};
use ochre_base::clock::Now;
use ochre_base::glob::{Case, matches};
use ochre_config::snapshot::LogLevel;
use ochre_config::{Config, Settings};
use ochre_engine::state::registry::Registry;
use ochre_net::socket::Socket;
use ochre_os::poll::{Events, Poll, Token};
use ochre_os::process::{SIGINT, SIGTERM, Signals};
use ochre_resp::Reply;
use ochre_sentinel::config::LOG_LEVELS;
use ochre_sentinel::{Level, LinkId, Output, Sentinel};

use super::client::{Client, Request};
use super::link::{Link, News};
use super::report::Published;
use super::scripts::Scripts;
use super::{acl, file, start, table};
use crate::process::clock::Clock;
use crate::process::{log, open_files, reason};
use crate::sockets::listening::{Early, FIRST_TOKEN, Listening};
use crate::sockets::tls;
use crate::web::metrics::Metrics;
use crate::web::port::Port;

/// File descriptors reserved for outbound links.
const LINKS: u32 = 1000;

/// Runs the sentinel state machine over real sockets, files and processes.
pub(super) struct Driver {
    pub(super) clock: &'static Clock,
    pub(super) settings: Settings,
    pub(super) path: PathBuf,
    pub(super) machine: Sentinel,
    pub(super) registry: Registry,
    pub(super) users: Users,
    /// Users have changed since the file was written.
    pub(super) users_changed: bool,
    /// `loglevel` was set since the start.
    level_changed: bool,
    poll: Poll,
    listening: &'static Listening,
    pub(super) clients: BTreeMap<u64, Client>,
    next_client: u64,
    links: BTreeMap<LinkId, Link>,
    /// Links whose last handshake failure has already been logged.
    strangers: BTreeSet<LinkId>,
    scripts: Scripts,
    signals: Signals,
    is_stopping: bool,
    /// The last write of the configuration file failed.
    pub(super) unsaved: bool,
    pub(super) run_id: String,
    pub(super) connections: u64,
    pub(super) commands: u64,
    pub(super) published: Published,
    metrics: Port,
}

/// The levels in the order of [`LOG_LEVELS`].
const LEVELS: [LogLevel; 5] =
    [LogLevel::Debug, LogLevel::Verbose, LogLevel::Notice, LogLevel::Warning, LogLevel::Nothing];

fn client_token(id: u64) -> Token {
    Token((id as usize) << 1)
}

fn link_token(id: LinkId) -> Token {
    Token((id as usize) << 1 | 1)
}

impl Driver {
    /// Opens the sockets, and writes the state for the first time.
    pub(super) fn new(
        clock: Clock,
        config: Config,
        machine: Sentinel,
        early: Early,
    ) -> Result<Self, String> {
        let settings = Settings::of(&config);
        let path = config.file().map(std::path::Path::to_owned).ok_or("no configuration file")?;
        if let Err(most) = open_files::allow(settings.maxclients + LINKS, 1) {
            log::warning(&format!(
                "The open file limit allows only about {most} connections. Increase 'ulimit -n'."
            ));
        }
        let poll = Poll::new().map_err(|error| reason(&error))?;
        let registry = poll.registry().try_clone().map_err(|error| reason(&error))?;
        // Shared with the TLS reload thread for the life of the process.
        let listening: &'static Listening = Box::leak(Box::new(Listening::new(registry)));
        let accepts = tls::Tls::prepare(&settings)
            .map_err(|_| "Failed to configure TLS. Check logs for more info.".to_owned())?;
        listening.tls.put(accepts);
        listening.adopt(early);
        listening.change(&settings).map_err(|_| {
            format!("Failed listening on port {} (TCP), aborting.", machine.globals().port)
        })?;
        let registry = Registry::new(&[table::COMMANDS], &[]);
        let context = context(&registry, &settings);
        let users = acl::load(&settings, config.users(), context)?;
        let signals = Signals::catch(&[SIGINT, SIGTERM]).map_err(|error| reason(&error))?;
        let clock: &'static Clock = Box::leak(Box::new(clock));
        let mut driver = Self {
            clock,
            settings,
            path,
            machine,
            registry,
            users,
            users_changed: false,
            level_changed: false,
            poll,
            listening,
            clients: BTreeMap::new(),
            next_client: 1,
            links: BTreeMap::new(),
            strangers: BTreeSet::new(),
            scripts: Scripts::default(),
            signals,
            is_stopping: false,
            unsaved: false,
            run_id: start::random_hex(20)?,
            connections: 0,
            commands: 0,
            published: Published { clock, latest: Arc::default() },
            metrics: Port::default(),
        };
        if driver.settings.web.console.port != 0 {
            return Err(
                "A sentinel has no console. Set console-port on the servers that it watches."
                    .into(),
            );
        }
        driver.publish_report();
        let site = Metrics(driver.published.clone());
        driver.metrics.change(&driver.settings.web.metrics, (clock, &listening.tls), site)?;
        driver.save();
        if driver.unsaved {
            return Err("The configuration file cannot be written. Exiting...".to_owned());
        }
        log::notice(&format!("Sentinel ID is {}", driver.machine.globals().myid));
        driver.machine.announce_start();
        driver.perform();
        Ok(driver)
    }

    pub(super) fn now(&self) -> Now {
        self.clock.now()
    }

    pub(super) fn now_ms(&self) -> i64 {
        (self.now().mono_us / 1000) as i64
    }

    /// Runs until shutdown.
    pub(super) fn run(mut self) -> Result<(), String> {
        let mut events = Events::with_capacity(256);
        let mut next_tick = 0;
        while !self.is_stopping && self.signals.take().is_none() {
            let wait = (next_tick - self.now_ms()).clamp(0, 100) as u64;
            match self.poll.poll(&mut events, Some(Duration::from_millis(wait))) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                    return Err(format!("waiting for sockets: {error}"));
                }
                _ => {}
            }
            for event in events.iter() {
                self.on_event(event.token);
            }
            if self.now_ms() >= next_tick {
                let delay = self.machine.tick(self.now());
                self.perform();
                for (job, ending) in self.scripts.ended() {
                    self.machine.script_ended(self.now(), job, ending);
                }
                self.perform();
                next_tick = self.now_ms() + delay;
                // An edge-triggered listener may still have pending connections.
                self.accept_all();
                self.publish_report();
                self.close_idle();
                self.close_overdue();
                let steady_ms = self.now().steady_ms;
                self.listening.tls.reload_when_due(&self.settings.tls, steady_ms);
            }
            self.flush_clients();
        }
        self.save();
        Ok(())
    }

    /// Requests that the sentinel's event loop exit.
    pub(super) fn shut_down(&mut self) {
        self.is_stopping = true;
    }

    fn on_event(&mut self, token: Token) {
        match token.0 {
            FIRST_TOKEN.. => self.accept(token.0),
            number if number & 1 == 1 => self.on_link((number >> 1) as LinkId),
            number => self.on_client((number >> 1) as u64),
        }
    }

    // Clients.

    fn accept_all(&mut self) {
        for token in FIRST_TOKEN..FIRST_TOKEN + 40 {
            self.accept(token);
        }
    }

    fn accept(&mut self, token: usize) {
        loop {
            match self.listening.accept(token) {
                Ok(Some(socket)) => self.welcome(socket),
                Ok(None) => return,
                Err(error) => {
                    log::verbose(&format!("Accepting client connection: {}", reason(&error)));
                    return;
                }
            }
        }
    }

    fn welcome(&mut self, mut socket: Socket) {
        self.connections += 1;
        let context = context(&self.registry, &self.settings);
        let user = self.users.default_user(context);
        if self.clients.len() >= self.settings.maxclients as usize {
            // The client is closed even if this write fails.
            drop(socket.write(b"-ERR max number of clients reached\r\n"));
            return;
        }
        if self.settings.protected_mode && user.needs_no_password() && !socket.is_local() {
            drop(socket.write(
                b"-DENIED Ochre Sentinel is running in protected mode and no password is set for the \
                  default user: connections are only accepted from the loopback interface.\r\n",
            ));
            return;
        }
        self.next_client += 1;
        let id = self.next_client;
        let ready = socket
            .prepare(self.settings.tcp_keepalive_s)
            .and_then(|()| socket.register(self.poll.registry(), client_token(id)));
        if let Err(error) = ready {
            log::verbose(&format!("Failed to set up a client socket: {}", reason(&error)));
            return;
        }
        let now_ms = self.now_ms();
        self.clients.insert(id, Client::new(id, socket, user, now_ms));
        self.on_client(id);
    }

    fn on_client(&mut self, id: u64) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        match client.read() {
            Ok(open) => {
                self.run_requests(id);
                if !open {
                    self.clients.remove(&id);
                }
            }
            Err(error) => {
                log::verbose(&format!("Closing client connection: {}", reason(&error)));
                self.clients.remove(&id);
            }
        }
    }

    fn run_requests(&mut self, id: u64) {
        loop {
            let Some(client) = self.clients.get_mut(&id) else { return };
            if client.closing {
                return;
            }
            match client.next_request() {
                Request::Nothing => return,
                Request::Command(words) => {
                    let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
                    self.run_command(id, &args);
                }
            }
        }
    }

    fn flush_clients(&mut self) {
        self.clients.retain(|_, client| match client.flush() {
            Ok(stays) => stays,
            Err(error) => {
                log::verbose(&format!("Closing client connection: {}", reason(&error)));
                false
            }
        });
    }

    fn close_idle(&mut self) {
        let (now_ms, timeout_s) = (self.now_ms(), self.settings.timeout_s as i64);
        if timeout_s > 0 {
            self.clients.retain(|_, client| {
                client.is_listening() || now_ms - client.active_ms <= timeout_s * 1000
            });
        }
    }

    // Links.

    fn open(&mut self, id: LinkId, ip: &str, port: u16) {
        let place = (self.poll.registry(), link_token(id));
        let now_ms = self.now_ms();
        let route = (ip, port, self.settings.bind_source.as_deref());
        let opened = match self.settings.tls.replication {
            false => Link::open(route, None, place, now_ms),
            true => self
                .listening
                .tls
                .connector(ip)
                .and_then(|connector| Link::open(route, Some(&connector), place, now_ms)),
        };
        match opened {
            Ok(link) => drop(self.links.insert(id, link)),
            Err(error) => {
                log::debug(&format!("Failed to connect to {ip}:{port}: {}", reason(&error)));
                self.machine.disconnected(self.now(), id);
            }
        }
    }

    fn on_link(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let mut news = Vec::new();
        let result = link.on_event(&mut news);
        for one in news {
            match one {
                News::Opened(local) => {
                    self.strangers.remove(&id);
                    self.machine.connected(self.now(), id, &local);
                }
                News::Reply(value) => self.machine.reply(self.now(), id, &value),
            }
            self.perform();
        }
        if let Err(error) = result {
            self.lose(id, &error);
        }
    }

    fn lose(&mut self, id: LinkId, error: &io::Error) {
        if let Some(link) = self.links.remove(&id) {
            let line = format!("Closing link to {}: {}", link.addr(), reason(error));
            // Log only once: the link is retried every second.
            if link.is_handshaking() && self.strangers.insert(id) {
                log::warning(&format!("{line} (TLS handshake)"));
            } else {
                log::debug(&line);
            }
            self.machine.disconnected(self.now(), id);
        }
    }

    /// Closes links whose TLS handshake has timed out.
    fn close_overdue(&mut self) {
        let now_ms = self.now_ms();
        let overdue = |(id, link): (&LinkId, &Link)| link.is_overdue(now_ms).then_some(*id);
        let overdue: Vec<LinkId> = self.links.iter().filter_map(overdue).collect();
        for id in overdue {
            self.lose(id, &io::Error::from(io::ErrorKind::TimedOut));
        }
    }

    // State machine outputs.

    /// Executes all outputs in order. Returns false if the state could not be saved.
    pub(super) fn perform(&mut self) -> bool {
        let mut saved = true;
        loop {
            let outputs = self.machine.outputs();
            if outputs.is_empty() {
                return saved;
            }
            for output in outputs {
                match output {
                    Output::Open { link, ip, port } => self.open(link, &ip, port),
                    Output::Close { link } => {
                        self.links.remove(&link);
                        self.strangers.remove(&link);
                    }
                    Output::Send { link, request } => {
                        let sent = self.links.get_mut(&link).map(|link| link.send(&request));
                        if let Some(Err(error)) = sent {
                            self.lose(link, &error);
                        }
                    }
                    Output::Persist => {
                        self.save();
                        saved &= !self.unsaved;
                    }
                    Output::Event { level, name, text } => self.tell(level, &name, &text),
                    Output::Run { job, argv } => match self.scripts.start(job, &argv) {
                        Ok(pid) => self.machine.script_started(job, pid),
                        Err(ending) => self.machine.script_ended(self.now(), job, ending),
                    },
                    Output::Kill { job } => self.scripts.kill(job),
                    Output::Crash => {
                        log::warning("Exiting to simulate a failure (SENTINEL SIMULATE-FAILURE).");
                        ochre_os::process::exit(99);
                    }
                }
            }
        }
    }

    /// Writes the state to the file.
    pub(super) fn save(&mut self) {
        let lines = self.users_changed.then(|| acl::lines(&self.users, &self.settings));
        let level = self.machine.globals().log_level;
        if level != self.settings.log_level as usize {
            // CONFIG SET changed the level, so persist it.
            self.settings.log_level = LEVELS.get(level).copied().unwrap_or(LogLevel::Notice);
            log::set_level(self.settings.log_level);
            self.level_changed = true;
        }
        let level = self.level_changed.then(|| LOG_LEVELS.get(level).copied()).flatten();
        let result = file::save(&self.path, &self.machine, lines.as_deref(), level);
        self.machine.stored(result.is_ok());
        match result {
            Ok(()) => {
                self.unsaved = false;
                self.users_changed = false;
                log::notice("Sentinel new configuration saved on disk");
            }
            Err(error) => {
                self.unsaved = true;
                log::warning(&format!(
                    "WARNING: Sentinel was not able to save the new configuration on disk!!!: {}",
                    reason(&error)
                ));
            }
        }
    }

    /// Logs an event, and publishes it.
    fn tell(&mut self, level: Level, name: &str, text: &str) {
        let line = if name.is_empty() { text.to_owned() } else { format!("{name} {text}") };
        match level {
            Level::Debug => log::notice(&line),
            Level::Verbose => log::verbose(&line),
            Level::Notice => log::notice(&line),
            Level::Warning => log::warning(&line),
        }
        if !name.is_empty() && level > Level::Debug {
            self.publish(name.as_bytes(), text.as_bytes());
        }
    }

    fn publish(&mut self, channel: &[u8], text: &[u8]) {
        for client in self.clients.values_mut() {
            if client.channels.contains(channel) {
                let mut reply = Reply::new(&mut client.output, client.protocol);
                reply.push(3);
                for part in [b"message", channel, text] {
                    reply.bulk(part);
                }
            }
            for pattern in &client.patterns {
                if matches(pattern, channel, Case::Sensitive) {
                    let mut reply = Reply::new(&mut client.output, client.protocol);
                    reply.push(4);
                    for part in [b"pmessage", pattern.as_slice(), channel, text] {
                        reply.bulk(part);
                    }
                }
            }
        }
    }
}

/// The context for parsing ACL rules.
pub(super) fn context<'a>(registry: &'a Registry, settings: &Settings) -> Context<'a> {
    Context { commands: registry, all_channels: settings.acl_all_channels, terse: false }
}
