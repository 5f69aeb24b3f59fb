//! A server process under test: Ochre or a peer.
//!
//! The server gets a free loopback port, a directory of its own (removed at the end), `--save ''`,
//! a password (see `access`), and a log file. It counts as started when it answers a PING on a new
//! connection. Dropping it kills the process by its id and waits for it; when the drop happens
//! during a panic, the end of its log is printed first.
//!
//! Options are those of the command line. If the first has no dashes, it names a configuration
//! file; only its directory, port and log are overridden. `{port}` stands for the free port:
//! `--port 0 --tls-port {port} --unixsocket ..` makes a server without a plain TCP port.
//!
//! Ochre's binary comes from `OCHRE_SERVER`, else `ochre-server` in the cargo profile directory
//! that the running test is in (a test below `target/debug/build` looks in `target/debug`). A binary
//! older than its sources is refused. Redis and Valkey come from `PEERS_DIR`, else
//! `$HOME/.cache/peers/bin`, else `PATH`.
//!
//! Failure: a free port may be taken by another process before the server binds it; the start is
//! then repeated on another one, at most `ATTEMPTS_MAX` times.

use crate::access::{self, Access};
use crate::child::Child;
use crate::port::free_port;
use crate::raw::{Client, TIMEOUT};
use crate::resident::Resident;
use crate::tier;
use crate::time::{Instant, sleep};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

/// Maximum attempts to start a server.
const ATTEMPTS_MAX: usize = 5;

/// Bytes of a log that a failed test prints.
const LOG_TAIL_BYTES: usize = 6000;

/// A server program that tests can start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Program {
    /// The server of this repository.
    Ochre,
    /// `redis-server`, which is 7.0.15 in Debian 12.
    Redis7,
    /// `valkey-server`, 9.1, from the directory of peer binaries or PATH.
    Valkey9,
    /// `redis8-server`, from the directory of peer binaries.
    Redis8,
    /// Another version of Redis, from the directory of peer binaries: `redis62`, `redis72`, `redis88`
    /// or `redis-stack`.
    Redis(&'static str),
    /// Any other server binary, by path.
    At(PathBuf),
}

impl Program {
    /// The path of the binary, if it exists.
    pub fn find(&self) -> Option<PathBuf> {
        // A relative path would break, because the server runs in its own directory.
        let path = match self {
            Program::Ochre => ochre_binary(),
            Program::Redis7 => peer_binary("redis-server"),
            Program::Valkey9 => peer_binary("valkey-server"),
            Program::Redis8 => peer_binary("redis8-server"),
            Program::Redis(name) => peer_binary(&format!("{name}-server")),
            Program::At(path) => path.is_file().then(|| path.clone()),
        };
        std::path::absolute(path?).ok()
    }

    /// Ochre, and in the second tier also `peers`. For a test that holds for all of them.
    pub fn ochre_and(peers: &[Program]) -> Vec<Program> {
        let peers = if tier::is_second() { peers } else { &[] };
        [&[Program::Ochre], peers].concat()
    }

    /// Redis 7.0 in the second tier, and Ochre otherwise. For the other server of a test, such as
    /// the primary of a replica under test, or the reader of a file.
    pub fn redis7_or_ochre() -> Program {
        if tier::is_second() { Program::Redis7 } else { Program::Ochre }
    }

    /// A short name for messages.
    pub fn name(&self) -> String {
        match self {
            Program::Ochre => "ochre".into(),
            Program::Redis7 => "redis7".into(),
            Program::Valkey9 => "valkey9".into(),
            Program::Redis8 => "redis8".into(),
            Program::Redis(name) => (*name).into(),
            Program::At(path) => {
                path.file_name().unwrap_or_default().to_string_lossy().into_owned()
            }
        }
    }

    /// The version that the binary reports, as `7.0.15`.
    pub fn version(&self) -> Option<String> {
        let output = Command::new(self.find()?).arg("--version").output().ok()?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        text.split_whitespace().find_map(|word| word.strip_prefix("v=").map(str::to_owned))
    }

    fn how_to_get(&self) -> &'static str {
        match self {
            Program::Ochre => "build it first: cargo build (or set OCHRE_SERVER)",
            _ => "`cargo xtask install` installs it (or set PEERS_DIR)",
        }
    }
}

fn ochre_binary() -> Option<PathBuf> {
    if let Some(path) = std::env::var_os("OCHRE_SERVER") {
        let path = PathBuf::from(path);
        return path.is_file().then_some(path);
    }
    static FOUND: OnceLock<Option<PathBuf>> = OnceLock::new();
    let found = FOUND.get_or_init(|| {
        let exe = std::env::current_exe().ok()?;
        // The deepest programs are tests, in `PROFILE/build/PACKAGE/HASH/out`.
        let dirs = exe.ancestors().skip(1).take(5);
        let binary = dirs.map(|dir| dir.join("ochre-server")).find(|path| path.is_file())?;
        let newer = newer_source(&binary);
        assert!(
            newer.is_none(),
            "{newer:?} is newer than {binary:?}: `cargo xtask test` builds it"
        );
        Some(binary)
    });
    found.clone()
}

/// Finds a source file that is newer than the binary, using Cargo's dependency file.
fn newer_source(binary: &Path) -> Option<String> {
    let built = binary.metadata().ok()?.modified().ok()?;
    let sources = std::fs::read_to_string(binary.with_extension("d")).ok()?;
    let is_newer = |path: &&str| {
        let changed = Path::new(path).metadata().and_then(|meta| meta.modified());
        changed.is_ok_and(|changed| changed > built)
    };
    sources.split_whitespace().skip(1).find(is_newer).map(str::to_owned)
}

/// Finds a program in the directory of Redis and Valkey binaries or in PATH.
pub fn peer_binary(name: &str) -> Option<PathBuf> {
    tier::check_use_of(name);
    let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache/peers/bin"));
    let dir = std::env::var_os("PEERS_DIR").map(PathBuf::from).or_else(home);
    let in_dir = |dir: PathBuf| {
        let candidates = [dir.join(name), dir.join("bin").join(name)];
        candidates.into_iter().find(|path| path.is_file())
    };
    dir.and_then(in_dir).or_else(|| in_path(name))
}

/// Finds a program in PATH.
pub fn in_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(name)).find(|path| path.is_file())
}

/// A running server.
#[derive(Debug)]
pub struct Server {
    name: String,
    child: Child,
    resident: Resident,
    port: u16,
    dir: PathBuf,
}

impl Server {
    /// Starts Ochre with options as on its command line (`--io-threads 2`).
    pub fn ochre(options: &[&str]) -> Server {
        Server::start(&Program::Ochre, options)
    }

    /// Starts a program; panics when it is absent or does not come up.
    pub fn start(program: &Program, options: &[&str]) -> Server {
        Server::start_behind(&[], program, options)
    }

    /// Starts a program through a wrapper that execs it, such as `taskset -c 0`.
    pub fn start_behind(prefix: &[&str], program: &Program, options: &[&str]) -> Server {
        let name = program.name();
        let Some(binary) = program.find() else {
            panic!("{name} is not there; {}", program.how_to_get());
        };
        let mut failure = String::new();
        for _ in 0..ATTEMPTS_MAX {
            match Server::attempt(program, prefix, &binary, options) {
                Ok(server) => return server,
                Err(why) if why.contains("in use") => failure = why,
                Err(why) => panic!("{name} did not start: {why}"),
            }
        }
        panic!("{name} did not start: {failure}");
    }

    fn attempt(
        program: &Program,
        prefix: &[&str],
        binary: &Path,
        options: &[&str],
    ) -> Result<Server, String> {
        let text = |what: &str, error: io::Error| format!("{what}: {error}");
        let dir = crate::dir::create("test").map_err(|e| text("cannot make a directory", e))?;
        let log = File::create(dir.join("log")).map_err(|e| text("cannot make the log", e))?;
        let given = options.windows(2).rfind(|pair| pair[0] == "--port");
        let port = match given.and_then(|pair| pair[1].parse().ok()) {
            None | Some(0) => free_port(),
            Some(port) => port,
        };
        let mut words = prefix.iter().map(Path::new).chain([binary]);
        let mut command = Command::new(words.next().unwrap_or(binary));
        command.args(words);
        let number = port.to_string();
        let file = options.first().filter(|option| !option.starts_with('-'));
        match file {
            None => command.args(["--bind", "127.0.0.1", "--save", ""]),
            Some(file) => {
                command.args([file, "--daemonize", "no", "--logfile", "", "--pidfile", "pid"])
            }
        };
        command.args(["--port", &number, "--dir"]).arg(&dir);
        if file.is_none() && !matches!(program, Program::At(_)) {
            // Setting the process title doubles Ochre's startup time.
            command.args(["--set-proc-title", "no"]);
        }
        if matches!(program, Program::Ochre) && options.contains(&"--io-threads") {
            // A test that asks for several event loops must get them at its light load.
            command.args(["--io-threads-always-active", "yes"]);
        }
        let others = &options[usize::from(file.is_some())..];
        command.args(others.iter().map(|word| word.replace("{port}", &number)));
        let (access, guard) = match program {
            // Servers given by path, as in benchmarks, get no password.
            Program::At(_) => (Access::default(), &[][..]),
            _ => access::of(options),
        };
        command.args(guard);
        let is_cold = matches!(program, Program::Ochre) && file.is_none() && crate::tier::is_cold();
        if is_cold {
            command.args([
                "--maxmemory",
                "1024gb",
                "--maxdisk",
                "64mb",
                "--enable-debug-command",
                "yes",
            ]);
        }
        access::note(port, Access { owner: Some(dir.clone()), ..access });
        let child =
            Child::spawn(command.current_dir(&dir), log).map_err(|e| text("cannot run it", e))?;
        let resident = Resident::watch(child.id());
        let mut server = Server { name: program.name(), child, resident, port, dir };
        server.await_answer()?;
        if is_cold {
            server.client().ok("DEBUG COLD ALWAYS");
        }
        Ok(server)
    }

    /// Waits for any reply to PING, including an authentication error.
    fn await_answer(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Ok(Some(status)) = self.child.try_wait() {
                return Err(format!("it ended with {status}\n{}", self.log_tail()));
            }
            if let Ok(mut client) = Client::try_connect(self.port) {
                client.timeout(Duration::from_secs(5));
                if client.try_cmd(&["PING"]).is_ok() {
                    return self.check_identity(&mut client);
                }
            }
            if Instant::now() > deadline {
                return Err(format!("it did not answer in time\n{}", self.log_tail()));
            }
            sleep(Duration::from_millis(5));
        }
    }

    /// Checks that the responding server is this child, not another process that bound the port
    /// first. A server that refuses INFO (a password, the bare loop) passes.
    fn check_identity(&self, client: &mut Client) -> Result<(), String> {
        let reply = client.try_cmd(&["INFO", "server"]).map_err(|e| format!("INFO: {e}"))?;
        let text = String::from_utf8_lossy(reply.bytes().unwrap_or_default()).into_owned();
        let theirs = text.lines().find_map(|line| line.strip_prefix("process_id:"));
        match theirs {
            Some(pid) if pid.trim() != self.child.id().to_string() => {
                Err(format!("port {} is in use by process {pid}", self.port))
            }
            _ => Ok(()),
        }
    }

    /// Opens a new connection to the server.
    pub fn client(&self) -> Client {
        Client::connect(self.port)
    }

    /// Kills the process. Unlike after a power loss, unsynced writes survive in the kernel.
    pub fn kill(&mut self) {
        self.child.kill();
    }

    /// Sends a signal, such as `-TERM`.
    pub fn signal(&self, name: &str) {
        self.child.signal(name);
    }

    /// The TCP port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The process' resident memory.
    pub fn resident(&self) -> &Resident {
        &self.resident
    }

    /// The server's working directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The server's name in failure messages.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the process still runs.
    pub fn is_alive(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for the process to exit. Returns its exit code, or `None` if a signal killed it.
    pub fn await_exit(&mut self) -> Option<i32> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.child.try_wait() {
                Ok(Some(status)) => return status.code(),
                Ok(None) if Instant::now() < deadline => sleep(Duration::from_millis(5)),
                other => panic!("{} did not end: {other:?}", self.name),
            }
        }
    }

    /// The process's output.
    pub fn log(&self) -> String {
        let bytes = fs::read(self.dir.join("log")).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn log_tail(&self) -> String {
        let log = self.log();
        let mut from = log.len().saturating_sub(LOG_TAIL_BYTES);
        while !log.is_char_boundary(from) {
            from += 1;
        }
        log[from..].to_owned()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let ended = self.child.try_wait().ok().flatten();
        // An instrumented server writes its counts only when it exits by itself.
        if ended.is_none() && std::env::var_os("LLVM_PROFILE_FILE").is_some() {
            drop(
                Client::try_connect(self.port)
                    .map(|mut it| it.try_cmd(&["SHUTDOWN", "NOSAVE", "NOW", "FORCE"])),
            );
            self.await_exit();
        }
        self.kill();
        if thread::panicking() {
            let name = &self.name;
            let port = self.port;
            let state = ended.map_or("running".into(), |status| status.to_string());
            eprintln!("---- log of {name} (port {port}, {state}) ----\n{}", self.log_tail());
        }
        let _ = fs::remove_dir_all(&self.dir);
        access::forget_own(self.port, &self.dir);
    }
}
