//! Sentinel processes under test, of all kinds: each with a configuration file in a directory of
//! its own.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ochre_testkit::child::Child;
use ochre_testkit::server::peer_binary;
use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Client, Program, Value, free_port, login};

/// Timeout for a failover, allowing for a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until the condition holds.
pub(crate) fn eventually(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_so() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        sleep(Duration::from_millis(20));
    }
}

/// A sentinel implementation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Ochre,
    Redis7,
    Valkey9,
    Redis8,
}

impl Kind {
    /// The program's path, if installed.
    fn find(self) -> Option<PathBuf> {
        match self {
            Kind::Ochre => Program::Ochre.find(),
            Kind::Redis7 => peer_binary("redis-sentinel"),
            Kind::Valkey9 => peer_binary("valkey-sentinel"),
            Kind::Redis8 => peer_binary("redis88-server"),
        }
    }
}

/// A sentinel that watches the primary `m`.
pub(crate) struct Watcher {
    kind: Kind,
    child: Option<Child>,
    port: u16,
    dir: PathBuf,
    password: Option<String>,
}

/// Starts a sentinel that monitors the primary on the given port.
pub(crate) fn watch(kind: Kind, primary: u16, quorum: u32) -> Watcher {
    Watcher::new(kind, primary, quorum, &[])
}

impl Watcher {
    /// Creates a sentinel with extra configuration lines.
    pub(crate) fn new(kind: Kind, primary: u16, quorum: u32, lines: &[&str]) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let dir = std::env::temp_dir()
            .join(format!("ochre-sentinel-{}-{count}-{primary}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        let port = free_port();
        let login = match login(primary) {
            Some((user, password)) if !lines.iter().any(|line| line.contains("auth-pass")) => {
                format!("sentinel auth-user m {user}\nsentinel auth-pass m {password}\n")
            }
            _ => String::new(),
        };
        let text = format!(
            "# a comment\nport {port}\nbind 127.0.0.1\ndir {}\nsentinel monitor m 127.0.0.1 {primary} {quorum}\n\
             sentinel down-after-milliseconds m 1500\nsentinel failover-timeout m 6000\n{login}{}\n",
            dir.display(),
            lines.join("\n")
        );
        fs::write(dir.join("sentinel.conf"), text).unwrap();
        let password = lines.iter().find_map(|line| line.strip_prefix("requirepass "));
        let password = password.map(str::to_owned);
        let mut watcher = Self { kind, child: None, port, dir, password };
        watcher.start();
        watcher
    }

    /// Starts the process and waits until it answers.
    pub(crate) fn start(&mut self) {
        let log = File::options().create(true).append(true).open(self.dir.join("log")).unwrap();
        let mut command = Command::new(self.kind.find().unwrap());
        command.arg(self.dir.join("sentinel.conf")).current_dir(&self.dir);
        if matches!(self.kind, Kind::Ochre | Kind::Redis8) {
            command.arg("--sentinel");
        }
        self.child = Some(Child::spawn(&mut command, log).unwrap());
        eventually("a sentinel answers", || {
            let ended = self.child.as_mut().is_none_or(|child| child.try_wait().unwrap().is_some());
            assert!(!ended, "{:?} ended: {}", self.kind, self.log());
            let client = Client::try_connect(self.port);
            client.is_ok_and(|mut client| client.try_cmd(&["PING"]).is_ok())
        });
    }

    /// Ends the process, as a crash would.
    pub(crate) fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill();
        }
    }

    /// Sends a signal, such as `-STOP`.
    pub(crate) fn signal(&self, name: &str) {
        self.child.as_ref().expect("the sentinel runs").signal(name);
    }

    /// The sentinel's listening port.
    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// A new connection, logged in if that is needed.
    pub(crate) fn client(&self) -> Client {
        let mut client = Client::connect(self.port);
        if let Some(password) = &self.password {
            assert_eq!(client.cmd(&["AUTH", password]), Value::Status(b"OK".to_vec()));
        }
        client
    }

    /// The primary's port according to this sentinel.
    pub(crate) fn primary_port(&self) -> u16 {
        let reply = self.client().cmd(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "m"]);
        match reply.items() {
            Some([_, port]) => {
                String::from_utf8_lossy(port.bytes().unwrap_or_default()).parse().unwrap_or(0)
            }
            _ => 0,
        }
    }

    /// A field of SENTINEL MASTER.
    pub(crate) fn field(&self, name: &str) -> String {
        let reply = self.client().cmd(&["SENTINEL", "MASTER", "m"]);
        let items = reply.items().unwrap_or_default();
        let found = items.chunks(2).find(|pair| pair[0].bytes() == Some(name.as_bytes()));
        let value = found.and_then(|pair| pair.get(1)).and_then(Value::bytes);
        String::from_utf8_lossy(value.unwrap_or_default()).into_owned()
    }

    /// The sentinel's configuration file.
    pub(crate) fn file(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.join("sentinel.conf")).unwrap()).into_owned()
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.stop();
        if std::thread::panicking() {
            eprintln!("---- log of {:?} on {} ----\n{}", self.kind, self.port, self.log());
        }
        // A leftover directory is harmless.
        drop(fs::remove_dir_all(&self.dir));
    }
}
