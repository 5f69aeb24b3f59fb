//! The sentinel's state machine on real sockets, files and processes.
//!
//! Its own thread drives it for the links and the timers, and an event loop for a client's command. One
//! lock serves both. Whoever holds it executes all outputs in order, and a command's reply is sent
//! after them. State is therefore persisted before it is announced.
//!
//! Lock: taken before the engine's locks for users and channels, and with no other lock held.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ochre_base::clock::{MonoTime, Now};
use ochre_base::trace::{self, Trace};
use ochre_command::args::is;
use ochre_config::Settings;
use ochre_config::snapshot::LogLevel;
use ochre_engine::actions::pubsub;
use ochre_engine::engine::Engine;
use ochre_engine::state::sentinel;
use ochre_observe::report::{Report, Table};
use ochre_observe::{fields, parts};
use ochre_os::poll::{Events, Poll, Registry, Token, Waker};
use ochre_os::sync::Mutex;
use ochre_resp::Reply;
use ochre_sentinel::config::{LOG_LEVELS, Logins};
use ochre_sentinel::{Level, LinkId, Output, Sentinel};

use super::file;
use super::link::{Link, LinkEvent};
use super::scripts::Scripts;
use crate::process::{instance, log, reason};
use crate::sockets::names::Names;
use crate::sockets::tls::Tls;

/// The levels in the order of [`LOG_LEVELS`].
const LEVELS: [LogLevel; 5] =
    [LogLevel::Debug, LogLevel::Verbose, LogLevel::Notice, LogLevel::Warning, LogLevel::Nothing];
/// The subcommands of an operator that change the configuration file.
const PERSISTED_COMMANDS: [&str; 5] = ["set", "monitor", "remove", "reset", "flushconfig"];
/// The subcommands that may cast a vote.
const VOTE_COMMANDS: [&str; 2] = ["is-master-down-by-addr", "is-primary-down-by-addr"];

/// A running sentinel.
pub(crate) struct Watcher(Mutex<Driver>);

struct Driver {
    engine: &'static Engine,
    tls: &'static Tls,
    path: PathBuf,
    machine: Sentinel,
    registry: Registry,
    links: BTreeMap<LinkId, Link>,
    /// Links whose last handshake failure has already been logged.
    strangers: BTreeSet<LinkId>,
    scripts: Scripts,
    names: Names,
    /// The version of the users that the file has.
    saved_users: u64,
    /// The level that SENTINEL CONFIG SET has chosen, as an index of [`LEVELS`].
    level: Option<usize>,
    /// The last write of the configuration file failed.
    unsaved: bool,
}

impl std::fmt::Debug for Watcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watcher").finish_non_exhaustive()
    }
}

impl Watcher {
    /// Writes the state for the first time, attaches the sentinel to the engine, and starts its thread.
    pub(crate) fn start(
        engine: &'static Engine,
        tls: &'static Tls,
        machine: Sentinel,
    ) -> anyhow::Result<&'static Self> {
        let poll = Poll::new()?;
        let path = engine.config.lock().file().map(std::path::Path::to_owned);
        let mut driver = Driver {
            engine,
            tls,
            path: path.expect("a sentinel starts only with a file"),
            machine,
            registry: poll.registry().try_clone()?,
            links: BTreeMap::new(),
            strangers: BTreeSet::new(),
            scripts: Scripts::default(),
            names: Names::start(Arc::new(Waker::new(poll.registry(), Token(usize::MAX))?))?,
            saved_users: engine.acl.version(),
            level: None,
            unsaved: false,
        };

        driver.save();
        anyhow::ensure!(!driver.unsaved, "The configuration file cannot be written. Exiting...");

        log::notice(&format!("Sentinel ID is {}", driver.machine.globals().myid));
        trace::emit(|| Trace::Identified { id: driver.machine.globals().myid.clone() });
        driver.machine.announce_start();
        driver.perform();

        let watcher: &'static Self = Box::leak(Box::new(Self(Mutex::new(driver))));
        engine.set_sentinel(watcher);
        instance::spawn("sentinel", move || watcher.run(engine, poll))?;
        Ok(watcher)
    }

    /// Writes the state for the last time. The engine has stopped.
    pub(crate) fn finish(&self) {
        self.0.lock().save();
    }

    fn run(&self, engine: &Engine, mut poll: Poll) {
        let mut events = Events::with_capacity(256);
        let mut next_tick = MonoTime::ZERO;
        let mut wait_ms = 0;
        loop {
            if let Err(error) = poll.poll(&mut events, Some(Duration::from_millis(wait_ms)))
                && error.kind() != io::ErrorKind::Interrupted
            {
                return engine
                    .host
                    .fail(&format!("The sentinel cannot wait for its links: {error}"));
            }
            let mut driver = self.0.lock();
            if engine.is_stopping() {
                return;
            }
            for event in events.iter() {
                driver.on_link(event.token.0 as LinkId);
            }
            while let Some((host, addresses)) = driver.names.next() {
                driver.machine.resolved(&host, &addresses);
                driver.perform();
            }
            if driver.now_ms() >= next_tick {
                next_tick = driver.tick();
            }
            wait_ms = (next_tick - driver.now_ms()).clamp(0, 100) as u64;
        }
    }
}

impl sentinel::Sentinel for Watcher {
    fn command(&self, args: &[&[u8]], reply: &mut Reply<'_>) {
        let driver = &mut *self.0.lock();
        driver.machine.at(driver.now());
        let start = reply.len();
        match args {
            // ROLE is the only command without arguments that comes here.
            [_] => driver.machine.role(reply),
            [name, channel, text] if is(name, "publish") => {
                driver.machine.publish(channel, text, reply);
            }
            _ => driver.machine.command(args, reply),
        }

        let is_one_of = |names: &[&str]| {
            args.get(1).is_some_and(|word| names.iter().any(|name| is(word, name)))
        };
        let mut is_saved = driver.perform();
        // A repeated request changes nothing, but its reply tells of the vote that was not saved.
        let names_candidate =
            is_one_of(&VOTE_COMMANDS) && args.last().is_some_and(|candidate| *candidate != b"*");
        if is_saved && names_candidate && driver.unsaved {
            driver.save();
            is_saved = !driver.unsaved;
        }

        // An unsaved vote could be cast twice, and an operator's changes must survive a restart.
        if !is_saved && (is_one_of(&VOTE_COMMANDS) || is_one_of(&PERSISTED_COMMANDS)) {
            reply.truncate(start);
            reply.error("ERR Failed to save config file. Check server logs.");
        }
    }

    fn describe(&self, out: &mut Report) {
        let status = self.0.lock().machine.status();
        fields!(out,
            SENTINEL_MASTERS: status.primaries.len(),
            SENTINEL_TILT: status.tilt_ms.is_some(),
            SENTINEL_TILT_SINCE_SECONDS: status.tilt_ms.map_or(-1, |ms| ms / 1000),
            SENTINEL_RUNNING_SCRIPTS: status.running_scripts,
            SENTINEL_SCRIPTS_QUEUE_LENGTH: status.queued_scripts,
            SENTINEL_SIMULATE_FAILURE_FLAGS: status.simulated_failures,
        );
        if let Some(address) = status.refused_by {
            fields!(out, SENTINEL_REFUSED_BY: address);
        }
        for (at, it) in status.primaries.iter().enumerate() {
            let line = parts!(
                NAME: it.name, STATUS: it.state, ADDRESS: it.address,
                SLAVES: it.replicas, SENTINELS: it.sentinels,
            );
            out.add_row(Table::MASTER, at, line);
        }
    }

    fn is_tilted(&self) -> bool {
        self.0.lock().machine.tilt_ms().is_some()
    }
}

/// A sentinel ignores a plain `masterauth`, as that of Redis does, because its file may come from a server.
fn logins(settings: &Settings) -> Logins {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let replica = &settings.replica;
    let user = Some(text(&replica.user)).filter(|user| !user.is_empty());

    Logins {
        own_password: text(&settings.requirepass),
        from_file: replica.has_password_file.then(|| (user, text(&replica.password))),
    }
}

impl Driver {
    fn now(&self) -> Now {
        self.engine.host.now()
    }

    fn now_ms(&self) -> MonoTime {
        self.now().mono_ms()
    }

    /// Does the periodic work. Returns the time of the next call.
    fn tick(&mut self) -> MonoTime {
        self.machine.set_logins(logins(&self.engine.settings()));
        let delay = self.machine.tick(self.now());
        self.perform();
        for (job, ending) in self.scripts.ended() {
            self.machine.script_ended(self.now(), job, ending);
        }
        self.perform();
        self.close_overdue();
        self.now_ms() + delay
    }

    // Links.

    fn connect(&self, id: LinkId, ip: &str, port: u16) -> io::Result<Link> {
        let now_ms = self.now_ms();
        let settings = &self.engine.settings();
        let source = settings.bind_source.as_deref();
        let connector = if settings.tls.replication { Some(self.tls.connector(ip)?) } else { None };
        Link::open(ip, port, source, connector.as_ref(), &self.registry, Token(id as usize), now_ms)
    }

    fn open(&mut self, id: LinkId, ip: &str, port: u16) {
        match self.connect(id, ip, port) {
            Ok(link) => drop(self.links.insert(id, link)),
            Err(error) => {
                log::debug(&format!("Failed to connect to {ip}:{port}: {}", reason(&error)));
                self.machine.disconnected(self.now(), id);
            }
        }
    }

    fn on_link(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let mut link_events = Vec::new();
        let result = link.on_event(&mut link_events);
        for one in link_events {
            match one {
                LinkEvent::Opened(local) => {
                    self.strangers.remove(&id);
                    self.machine.connected(self.now(), id, &local);
                }
                LinkEvent::Reply(value) => self.machine.reply(self.now(), id, &value),
            }
            self.perform();
        }
        if let Err(error) = result {
            self.drop_link(id, &error);
        }
    }

    fn drop_link(&mut self, id: LinkId, error: &io::Error) {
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
            self.drop_link(id, &io::Error::from(io::ErrorKind::TimedOut));
        }
    }

    // State machine outputs.

    /// Executes all outputs in order. Returns false if the state could not be saved.
    fn perform(&mut self) -> bool {
        let mut saved = true;
        loop {
            let outputs = self.machine.outputs();
            if outputs.is_empty() {
                return saved;
            }

            for output in outputs {
                match output {
                    Output::Open { link, ip, port } => self.open(link, &ip, port),
                    Output::Resolve { host } => self.names.look_up(host),
                    Output::Close { link } => {
                        self.links.remove(&link);
                        self.strangers.remove(&link);
                    }
                    Output::Send { link, request } => {
                        let sent = self.links.get_mut(&link).map(|link| link.send(&request));
                        if let Some(Err(error)) = sent {
                            self.drop_link(link, &error);
                        }
                    }
                    Output::Persist => {
                        self.save();
                        saved &= !self.unsaved;
                    }
                    Output::Event { level, name, text } => self.report(level, &name, &text),
                    Output::Trace(event) => trace::emit(|| event),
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
    fn save(&mut self) {
        let settings = &self.engine.settings();
        let version = self.engine.acl.version();
        let has_new_users = version != self.saved_users && settings.aclfile.is_none();
        let users = has_new_users.then(|| {
            let users = self.engine.acl.users();
            file::UserLines { lines: users.lines(settings.compat), is_open: users.is_open() }
        });
        let level = self.machine.globals().log_level;
        if level != self.level.unwrap_or(settings.log_level as usize) {
            log::set_level(LEVELS.get(level).copied().unwrap_or(LogLevel::Notice));
            self.level = Some(level);
        }
        let level = self.level.and_then(|level| LOG_LEVELS.get(level).copied());
        let result = file::save(&self.path, &self.machine, users.as_ref(), level);
        self.machine.stored(result.is_ok());
        self.unsaved = result.is_err();
        match result {
            Ok(()) => {
                self.saved_users = version;
                log::notice("Sentinel new configuration saved on disk");
            }
            Err(error) => log::warning(&format!(
                "WARNING: Sentinel was not able to save the new configuration on disk!!!: {}",
                reason(&error)
            )),
        }
    }

    /// Logs an event, and publishes it.
    fn report(&self, level: Level, name: &str, text: &str) {
        let line = if name.is_empty() { text.to_owned() } else { format!("{name} {text}") };
        match level {
            Level::Debug => log::notice(&line),
            Level::Verbose => log::verbose(&line),
            Level::Notice => log::notice(&line),
            Level::Warning => log::warning(&line),
        }
        if !name.is_empty() && level > Level::Debug {
            pubsub::announce(self.engine, name.as_bytes(), text.as_bytes());
        }
    }
}
