//! A server in the process of another program.
//!
//! This is the normal server ([`crate::start::running`]) with different defaults: one event loop, a Unix
//! socket in a private directory, no save points and no log. Process-wide directives are rejected
//! ([`refused_if_embedded`]).
//!
//! **Shutdown.** The server saves as it would on SIGTERM, joins its threads and frees its data. The
//! command and directive tables and the empty shards stay allocated, because threads hold `'static`
//! references to them.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use ochre_config::get_set::SetContext;
use ochre_config::{Config, Environment, Settings, parse};
use ochre_engine::actions::shutdown;
use ochre_engine::commands::config;
use ochre_engine::state::mailbox::Message;
use ochre_engine::state::shutdown::{LastSave, Order};
use ochre_os::channel::{RecvTimeoutError, channel};
use ochre_os::sync::Mutex;
use ochre_os::thread;

use crate::process::configuration::{self, Disk, REPORTED_AS};
use crate::process::instance::Instance;
use crate::process::private_dir::PrivateDir;
use crate::process::supervise::Manager;
use crate::sockets::listening::Early;
use crate::start::actions::{NotApplied, refused_if_embedded};
use crate::start::running::{self, Running};

/// Interval for checking whether an unresponsive server has stopped.
const STEP: Duration = Duration::from_millis(10);
const MILLISECOND: Duration = Duration::from_millis(1);
/// Maximum wait for the initial AOF at shutdown.
const FIRST_FILE: Duration = Duration::from_secs(10);

/// A server in this process. Dropping it shuts it down.
///
/// Several servers may run side by side, each with its own data, settings and clock. An error of a
/// server never ends the process: the server closes its connections, and [`Ochre::port`] gives the
/// reason.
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
    /// The running server; `None` after it has been stopped.
    running: Option<Running>,
    url: String,
    /// Held while a port is opened, so that two callers get the same one.
    port: Mutex<()>,
    /// The server's private directory. Declared last so that it is removed last.
    _dir: PrivateDir,
}

impl Ochre {
    /// Starts a server with one event loop. It listens on a socket in a private directory, saves
    /// nothing and logs nothing.
    ///
    /// # Errors
    /// A thread, memory or the socket cannot be allocated.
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
    /// An option is invalid, saved data cannot be loaded, or a thread, memory or the socket cannot
    /// be allocated.
    pub fn with(options: &[&str]) -> io::Result<Ochre> {
        let dir = PrivateDir::new()?;
        let instance = Arc::new(Instance::default());
        let started = instance.run(|| start(dir.path(), options));
        let running = match started.unwrap_or_else(|stopped| Err(stopped.into())) {
            Ok(running) => running,
            Err(why) => {
                instance.join();
                return Err(io::Error::other(why.to_string()));
            }
        };
        let url = url(&running.engine.settings());
        Ok(Ochre { instance, running: Some(running), url, port: Mutex::new(()), _dir: dir })
    }

    /// Address for any client library: `redis+unix:///path/of/the/socket`, with the password if there is one.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// TCP port on 127.0.0.1, for clients without Unix socket support. The first call opens it.
    ///
    /// # Errors
    /// No port is available, or the server has stopped through SHUTDOWN or an error. The message
    /// gives the reason.
    pub fn port(&self) -> io::Result<u16> {
        let Some(running) = &self.running else { return Err(ended(None)) };
        let _one = self.port.lock();
        if running.engine.is_stopping() {
            return Err(ended(self.instance.failure()));
        }
        let port = running.engine.settings().port;
        if port != 0 {
            return Ok(port);
        }
        self.instance.run(|| listen(running)).map_err(io::Error::other)?
    }

    /// Advances the server's clock. Keys and leases due within `time` have expired on return, and
    /// blocked commands time out. Other servers and the process clock are unaffected.
    pub fn advance(&self, time: Duration) {
        let Some(running) = &self.running else { return };
        running.shared.clock.advance(time);
        // A key expires only after its last millisecond, which may be the current one.
        thread::sleep(MILLISECOND);
        let (told, all_know) = channel();
        running.engine.send_to_all(|| Message::DateChanged(told.clone()));
        drop(told);
        // A stopped event loop never answers.
        while all_know.recv_timeout(STEP) == Err(RecvTimeoutError::Timeout)
            && !running.engine.is_stopping()
        {}
    }
}

impl Drop for Ochre {
    fn drop(&mut self) {
        let Some(running) = self.running.take() else { return };
        // The instance records a failure; `drop` cannot return it.
        drop(self.instance.run(|| stop(running, &self.instance)));
    }
}

fn ended(failure: Option<String>) -> io::Error {
    let why = failure.unwrap_or_else(|| "the server has stopped".to_owned());
    io::Error::new(io::ErrorKind::NotConnected, why)
}

fn start(dir: &Path, options: &[&str]) -> anyhow::Result<Running> {
    if options.contains(&"-") {
        bail!("'-' (read the configuration from stdin) is not supported in an embedded server");
    }

    let mut config = Config::new(&Environment { cores: 1, dir: dir.to_owned() });
    let socket = dir.join("socket");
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
        .map_err(|error| anyhow!(error.report(REPORTED_AS)))?;

    let options: Vec<OsString> = options.iter().map(OsString::from).collect();
    let (config, _) = configuration::load(config, &options)?;
    let settings = Settings::of(&config);
    if let Some(NotApplied { id, cause }) = refused_if_embedded(&settings) {
        bail!("{}: {cause}", id.directive().name);
    }

    running::start(
        config,
        &settings,
        &Manager::Nobody,
        running::Purpose::Data(&Default::default()),
        Early::default(),
        || (),
    )
}

/// Builds the URL that clients connect to.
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

/// Percent-encodes characters that are special in a URL.
fn encoded(text: &[u8]) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-_.~".contains(&byte);
    let encode = |byte: &u8| {
        if is_plain(*byte) { char::from(*byte).to_string() } else { format!("%{byte:02X}") }
    };
    text.iter().map(encode).collect()
}

/// Listens on a free TCP port and returns its number.
fn listen(running: &Running) -> io::Result<u16> {
    let (early, port) = Early::any_port()?;
    running.shared.listening.adopt(early);
    let port_text = port.to_string();
    let context = SetContext { local_client: true, loading: false };
    config::change(running.engine, &[b"port", port_text.as_bytes()], context)
        .map_err(|error| io::Error::other(error.to_string()))?;
    Ok(port)
}

/// Shuts the server down: saves as configured, joins its threads and frees its data.
fn stop(running: Running, instance: &Instance) {
    let engine = running.engine;
    let shared = running.shared;
    let host = running.host;

    let waited_from_ns = shared.clock.ticks_ns();
    let waited = || Duration::from_nanos(shared.clock.ticks_ns() - waited_from_ns);
    while shared.aof.writes_first(engine) && waited() < FIRST_FILE {
        thread::sleep(STEP);
    }

    if !engine.is_stopping() {
        let order = Order {
            save: LastSave::AsConfigured,
            now: false,
            force: true,
            safe: false,
            failover: false,
        };
        shutdown::begin(engine, order, shared.clock.now().steady_ms);
    }

    // There is no caller to report a failure to. The files stay as they are.
    drop(running.wait());
    host.end();
    engine.primary_link.interrupt();
    instance.join();
    running::free(engine, shared);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_in_the_url_are_percent_encoded() {
        let mut settings = Settings::of(&Config::new(&Environment { cores: 1, dir: "/".into() }));
        settings.unixsocket = Some("/tmp/a b%/s".into());
        assert_eq!(url(&settings), "redis+unix:///tmp/a%20b%25/s");
        settings.requirepass = b"p&q".to_vec();
        assert_eq!(url(&settings), "redis+unix:///tmp/a%20b%25/s?pass=p%26q");
        settings.unixsocket = None;
        settings.port = 7000;
        assert_eq!(url(&settings), "redis://:p%26q@127.0.0.1:7000");
    }
}
