//! A server in the process of another program.
//!
//! It is the program's server ([`crate::running`]) with other defaults: one loop, a socket in a folder of its own, no
//! save points, no log. What concerns the whole process is refused by name ([`refused`]).
//!
//! **The end.** The server saves what its options ask for, as at SIGTERM, joins its threads and frees its data. Its
//! frame (tables of commands and directives, locks of empty shards) stays allocated, since all threads refer to it
//! for as long as the process lives.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

use ochre_config::get_set::SetContext;
use ochre_config::snapshot::{OomMode, Supervised};
use ochre_config::{Config, Id, Settings, Surroundings, parse, table};
use ochre_engine::commands::config;
use ochre_engine::engine::LastSave;
use ochre_engine::mailbox::Message;
use ochre_engine::shutdown::Order;

use crate::boot::{self, Disk, REPORTED_AS};
use crate::instance::Instance;
use crate::listening::Early;
use crate::private_folder::PrivateFolder;
use crate::running::{self, Running};
use crate::supervise::Manager;

/// Time between two looks whether a server that does not answer has ended.
const STEP: Duration = Duration::from_millis(10);
const MILLISECOND: Duration = Duration::from_millis(1);
/// Longest wait for the first append-only file before the end.
const FIRST_FILE: Duration = Duration::from_secs(10);

/// A server in this process. It ends when it is dropped.
///
/// Several may run side by side, each with its own data, settings and clock. An error of a server never ends the
/// process: the server closes its connections, and [`Ochre::port`] gives the reason.
///
/// ```
/// use std::time::Duration;
/// use ochre_server::Ochre;
///
/// let ochre = Ochre::start()?;
/// let mut redis = redis::Client::open(ochre.url())?.get_connection()?;
/// redis::cmd("SET").arg("session").arg("Ann").arg("EX").arg(3600).exec(&mut redis)?;
/// ochre.advance(Duration::from_secs(3600));
/// let session: Option<String> = redis::cmd("GET").arg("session").query(&mut redis)?;
/// assert_eq!(session, None);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Ochre {
    instance: Arc<Instance>,
    /// None once it has been stopped.
    running: Option<Running>,
    url: String,
    /// Held while a port is opened, so that two callers get the same one.
    port: Mutex<()>,
    /// Removed last.
    _folder: PrivateFolder,
}

impl Ochre {
    /// Starts a server with one event loop. It listens on a socket in a private folder, saves nothing and logs nothing.
    ///
    /// # Errors
    /// The system gives no thread, no memory or no socket.
    pub fn start() -> io::Result<Ochre> {
        Self::with(&[])
    }

    /// Starts a server with options, as on the command line of `ochre-server`: `&["--appendonly", "yes", "--dir", "data"]`.
    /// A first option without dashes is the path of a configuration file. When this returns, saved data is loaded.
    ///
    /// Directives that concern the whole process are refused, as is `maxmemory` unless the process uses
    /// [`Allocator`](crate::Allocator).
    ///
    /// # Errors
    /// An option is wrong, saved data cannot be loaded, or the system gives no thread, no memory or no socket.
    pub fn with(options: &[&str]) -> io::Result<Ochre> {
        let folder = PrivateFolder::new()?;
        let instance = Arc::new(Instance::default());
        let started = instance.run(|| start(folder.path(), options));
        let running = match started.and_then(|started| started) {
            Ok(running) => running,
            Err(why) => {
                instance.join();
                return Err(io::Error::other(why));
            }
        };
        let url = url(&running.engine.live().0.settings);
        Ok(Ochre { instance, running: Some(running), url, port: Mutex::new(()), _folder: folder })
    }

    /// Address for any client library: `redis+unix:///path/of/the/socket`, with the password if there is one.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Port on 127.0.0.1, for clients that know no unix sockets. The server listens there from the first call on.
    ///
    /// # Errors
    /// The system gives no port, or the server has ended: by SHUTDOWN, or by an error, which is the reason given.
    pub fn port(&self) -> io::Result<u16> {
        let Some(running) = &self.running else { return Err(ended(None)) };
        let _one = self.port.lock().unwrap_or_else(PoisonError::into_inner);
        if running.engine.stopping.load(Ordering::Relaxed) {
            return Err(ended(self.instance.failure()));
        }
        let port = running.engine.live().0.settings.port;
        if port != 0 {
            return Ok(port);
        }
        self.instance.run(|| listen(running)).map_err(io::Error::other)?
    }

    /// Moves the server's clock forward. Keys and leases that end within this time have ended when this returns, and
    /// blocked commands time out. The clocks of other servers, and of the process, stay.
    pub fn advance(&self, time: Duration) {
        let Some(running) = &self.running else { return };
        running.shared.clock.advance(time);
        // A key has expired when its last millisecond is over, which may be the present one.
        std::thread::sleep(MILLISECOND);
        let (told, all_know) = mpsc::channel();
        running.engine.tell_all(|| Message::DateChanged(told.clone()));
        drop(told);
        // A loop that has ended reads no message.
        while all_know.recv_timeout(STEP) == Err(mpsc::RecvTimeoutError::Timeout)
            && !running.engine.stopping.load(Ordering::Relaxed)
        {}
    }
}

impl Drop for Ochre {
    fn drop(&mut self) {
        let Some(running) = self.running.take() else { return };
        // A failure is noted, and there is nobody to give it to.
        drop(self.instance.run(|| stop(running, &self.instance)));
    }
}

fn ended(failure: Option<String>) -> io::Error {
    let why = failure.unwrap_or_else(|| "the server has ended".to_owned());
    io::Error::new(io::ErrorKind::NotConnected, why)
}

fn start(folder: &Path, options: &[&str]) -> Result<Running, String> {
    if options.contains(&"-") {
        return Err("'-' reads the standard input, which belongs to the program".to_owned());
    }
    let mut config = Config::new(&Surroundings { cores: 1, folder: folder.to_owned() });
    let socket = folder.join("socket");
    let defaults: [&[u8]; 8] = [
        b"--port",
        b"0",
        b"--bind",
        b"127.0.0.1",
        b"--save",
        b"",
        b"--unixsocket",
        socket.as_os_str().as_encoded_bytes(),
    ];
    parse::load(&mut config, &parse::options_text(&defaults), &Disk)
        .map_err(|error| error.report(REPORTED_AS))?;
    let options: Vec<OsString> = options.iter().map(OsString::from).collect();
    let (config, _) = boot::load(config, &options)?;
    let settings = Settings::of(&config);
    if let Some((id, why)) = refused(&settings) {
        return Err(format!("{}: {why}", id.directive().name));
    }
    running::start(config, &settings, &Manager::Nobody, None, (Early::default(), || ()))
        .map_err(|error| error.to_string())
}

/// A directive that an embedded server cannot have, with the reason.
pub(crate) fn refused(settings: &Settings) -> Option<(Id, String)> {
    const PROCESS: &str = "it concerns the whole process, which is not the server's";
    const COUNTS: &str =
        "memory is not counted unless the program's global allocator is ochre_server::Allocator";
    let counts = ochre_base::memory::used() > 0;
    [
        (settings.daemonize, const { table::id("daemonize") }, PROCESS),
        (settings.supervised != Supervised::No, const { table::id("supervised") }, PROCESS),
        (settings.pidfile.is_some(), const { table::id("pidfile") }, PROCESS),
        (settings.huge_pages, const { table::id("huge-pages") }, PROCESS),
        (settings.oom_score.mode != OomMode::Left, const { table::id("oom-score-adj") }, PROCESS),
        (settings.maxmemory > 0 && !counts, const { table::id("maxmemory") }, COUNTS),
    ]
    .into_iter()
    .find_map(|(is_refused, id, why)| is_refused.then(|| (id, why.to_owned())))
}

/// The address for clients.
fn url(settings: &Settings) -> String {
    let password = encoded(&settings.requirepass);
    match &settings.unixsocket {
        Some(path) => {
            let path = encoded(path.as_os_str().as_encoded_bytes());
            let user = if password.is_empty() { "" } else { "?pass=" };
            format!("redis+unix://{path}{user}{password}")
        }
        None => {
            let user = if password.is_empty() { String::new() } else { format!(":{password}@") };
            format!("redis://{user}127.0.0.1:{}", settings.port)
        }
    }
}

/// Percent-encodes what means something in a URL.
fn encoded(text: &[u8]) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-_.~".contains(&byte);
    let encode = |byte: &u8| match is_plain(*byte) {
        true => char::from(*byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.iter().map(encode).collect()
}

/// Opens a port that is free.
fn listen(running: &Running) -> io::Result<u16> {
    let (early, port) = Early::any_port()?;
    running.shared.listening.adopt(early);
    let port_text = port.to_string();
    let context = SetContext { local_client: true, loading: false };
    config::change(running.engine, &[b"port", port_text.as_bytes()], context)
        .map_err(|error| io::Error::other(error.to_string()))?;
    Ok(port)
}

/// Ends the server: see the module's head.
fn stop(running: Running, instance: &Instance) {
    let (engine, shared, host) = (running.engine, running.shared, running.host);
    let waited_from_ns = shared.clock.ticks_ns();
    let waited = || Duration::from_nanos(shared.clock.ticks_ns() - waited_from_ns);
    while shared.aof.writes_first(engine) && waited() < FIRST_FILE {
        std::thread::sleep(STEP);
    }
    if !engine.stopping.load(Ordering::Relaxed) {
        let order =
            Order { save: LastSave::AsConfigured, now: false, force: true, failover: false };
        engine.shutdown.begin(engine, order, shared.clock.now().unix_ms);
    }
    // Its failure has no reader: the server's files are as the failure left them.
    drop(running.wait());
    host.end();
    engine.following.interrupt();
    instance.join();
    running::free(engine, shared);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_survive_odd_names() {
        let mut settings =
            Settings::of(&Config::new(&Surroundings { cores: 1, folder: "/".into() }));
        settings.unixsocket = Some("/tmp/a b%/s".into());
        assert_eq!(url(&settings), "redis+unix:///tmp/a%20b%25/s");
        settings.requirepass = b"p&q".to_vec();
        assert_eq!(url(&settings), "redis+unix:///tmp/a%20b%25/s?pass=p%26q");
        (settings.unixsocket, settings.port) = (None, 7000);
        assert_eq!(url(&settings), "redis://:p%26q@127.0.0.1:7000");
    }
}
