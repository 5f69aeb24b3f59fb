//! A private copy of a peer's suite, with Ochre in the place of its programs, that runs one unit at
//! a time. Several trees can run at once, also in different processes: each has its own ports.

use std::fs::{self, File};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::outcome::Outcome;
use super::{Mode, Part};
use crate::install::{TOOLS, write_wrapper};
use crate::{cargo, succeed};

/// Time limit of a unit.
const UNIT_TIME_MAX: Duration = Duration::from_secs(2400);
/// Time limit of one test. In the slowest, Tcl parses 15 lists of 16,384 slot ranges many times.
const TEST_SECONDS_MAX: &str = "1800";
/// Ports that trees use. A cluster bus is 10,000 higher, and still below the ephemeral ports.
const PORTS: std::ops::Range<u16> = 11_000..20_800;
const PORTS_PER_TREE: u16 = 700;

/// The copy, which is removed on drop.
pub(super) struct Tree<'p> {
    part: &'p Part,
    dir: PathBuf,
    /// The first of the tree's ports.
    port: u16,
    /// Listens on `port`, which keeps other trees out of the range.
    _reservation: TcpListener,
    /// Tests that were disabled in the copy.
    pub(super) disabled: usize,
}

impl<'p> Tree<'p> {
    /// Copies the suite's `tests`, and links the programs. `server` is Ochre's binary.
    pub(super) fn new(part: &'p Part, tests: &Path, server: &Path) -> Result<Self> {
        let reserve = |port| Some((port, TcpListener::bind(("127.0.0.1", port)).ok()?));
        let free = PORTS.step_by(PORTS_PER_TREE.into()).find_map(reserve);
        let (port, _reservation) =
            free.context("too many suites are running: no ports are free")?;
        let dir = cargo::target_dir().join(format!("upstream/tree-{port}"));
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir_all(dir.join("src"))?;
        let mut tree = Self { part, dir, port, _reservation, disabled: 0 };
        succeed(Command::new("cp").arg("-r").arg(tests).arg(&tree.dir))?;
        remove_races(&tree.dir.join("tests"), part.mode)?;

        // A build may replace the binary while the suite runs.
        let ochre = tree.dir.join("ochre-server");
        fs::copy(server, &ochre).with_context(|| server.display().to_string())?;
        for tool in TOOLS {
            // Our programs select their modes by their names.
            let program = match *tool {
                "cli" if part.mode == Mode::Tools => server.with_file_name("ochre-cli"),
                "benchmark" if part.mode == Mode::Tools => tree.quiet_benchmark(server)?,
                "cli" | "benchmark" => part.suite.peers_program(tool)?,
                _ => ochre.clone(),
            };
            symlink(program, tree.program(tool))?;
        }
        let skipped = part.skipped()?;
        match part.mode {
            Mode::External(_) | Mode::Relayed | Mode::Cold | Mode::DropIn | Mode::Tools => {
                fs::write(tree.dir.join("skip.txt"), skipped.join("\n") + "\n")?;
            }
            Mode::Instances(directory) => tree.adapt_instances(directory, &ochre, &skipped)?,
        }
        Ok(tree)
    }

    /// Writes a script that runs our benchmark without its warnings of a development build, because
    /// Tcl takes any output on the standard error for a failure.
    fn quiet_benchmark(&self, server: &Path) -> Result<PathBuf> {
        let script = self.dir.join("ochre-benchmark");
        let benchmark = server.with_file_name("ochre-benchmark");
        // grep holds the standard output open, because otherwise Tcl would not wait for its last lines.
        let filter = r#"exec "$0" "$@" 2> >(grep -v "development build" 3>&1 >&2)"#;
        write_wrapper(&script, &format!("bash -c '{filter}' {benchmark:?} \"$@\""))?;
        Ok(script)
    }

    fn program(&self, tool: &str) -> PathBuf {
        self.dir.join(format!("src/{}-{tool}", self.part.suite.peer))
    }

    /// Edits the copy, because `run.tcl` has no options for ports, directives or skipped tests.
    fn adapt_instances(&mut self, directory: &str, ochre: &Path, skipped: &[String]) -> Result<()> {
        let instances = self.dir.join("tests/instances.tcl");
        let text = fs::read_to_string(&instances)?
            .replace("_base_port 20000", &format!("_base_port {}", self.port + 1))
            .replace("_base_port 30000", &format!("_base_port {}", self.port + 300))
            .replace("_port_count 1024", "_port_count 250");
        fs::write(instances, text)?;
        let dir = self.dir.join("tests").join(directory);
        fs::create_dir_all(dir.join("tmp"))?;
        if directory == "cluster" {
            let compat = self.part.suite.compat;
            let options = format!("--compat {compat} --io-threads 1 --enable-debug-command yes");
            fs::remove_file(self.program("server"))?;
            write_wrapper(&self.program("server"), &format!("{ochre:?} \"$@\" {options}"))?;
        }
        self.disabled = skipped.len();
        skipped.iter().try_for_each(|name| disable_test(&dir.join("tests"), name))
    }

    /// Runs a unit, and leaves its output in the file `log`.
    pub(super) fn run(&self, unit: &str, log: &Path) -> Result<Outcome> {
        let compat = self.part.suite.compat;
        let output = File::create(log)?;
        let mut tcl = Command::new("tclsh");
        tcl.current_dir(&self.dir).stdin(Stdio::null()).stderr(output.try_clone()?).stdout(output);
        if let Mode::Instances(directory) = self.part.mode {
            tcl.arg(format!("tests/{directory}/run.tcl")).args(["--single", &format!("*{unit}*")]);
        } else {
            tcl.args(["tests/test_helper.tcl", "--single", unit, "--durable", "--tags", "-slow"]);
            tcl.args(["--skipfile", "skip.txt", "--clients", "1", "--timeout", TEST_SECONDS_MAX]);
            // The suite itself listens on one of the 32 ports below its base port.
            tcl.args(["--baseport", &(self.port + 40).to_string(), "--portcount", "640"]);
        }
        let mut servers = Vec::new();
        let [port, replica_port, primary_port] = [1, 2, 3].map(|offset| self.port + offset);
        match self.part.mode {
            Mode::External(loops) => {
                // Each loop has its own interpreter, which no script may notice.
                let is_of_scripts =
                    loops > 1 && matches!(unit, "unit/scripting" | "unit/functions");
                let shuffle = if is_of_scripts { "yes" } else { "no" };
                let options = format!("--io-threads {loops} --io-threads-shuffle {shuffle}");
                servers.push(self.start_server(port, &options)?);
                tcl.args(["--host", "127.0.0.1", "--port", &port.to_string()]);
            }
            Mode::Cold => {
                let options = "--io-threads 1 --maxmemory 1024gb --maxdisk 256mb";
                servers.push(self.start_server(port, options)?);
                let mut cli = Command::new(self.program("cli"));
                cli.args(["-e", "-p", &port.to_string(), "DEBUG", "COLD", "ALWAYS"]);
                succeed(cli.stdout(Stdio::null()))?;
                tcl.args(["--host", "127.0.0.1", "--port", &port.to_string()]);
            }
            Mode::Relayed => {
                // A relayed client is not local, so protected mode would refuse it.
                let options = "--io-threads 1 --bind 127.0.0.1 --protected-mode no --repl-diskless-sync-delay 0";
                servers.push(self.start_server(port, options)?);
                let options = format!(
                    "--io-threads 1 --replicaof 127.0.0.1 {port} --primary-port {primary_port}"
                );
                servers.push(self.start_server(replica_port, &options)?);
                tcl.args(["--host", "127.0.0.1", "--port", &primary_port.to_string()]);
            }
            Mode::DropIn | Mode::Tools => {
                tcl.args(["--config", "compat", compat, "--config", "io-threads", "1"]);
            }
            Mode::Instances(_) => {}
        }
        let mut suite = Group::spawn(&mut tcl)?;
        // A unit that runs out of time shows as unfinished in its output.
        wait_until(|| Ok(suite.0.try_wait()?.is_some()), UNIT_TIME_MAX)?;
        drop((suite, servers));
        // Printed payloads may not be UTF-8.
        let text = String::from_utf8_lossy(&fs::read(log)?).into_owned();
        Ok(match self.part.mode {
            Mode::Instances(_) => Outcome::of_instances(&text),
            _ => Outcome::of_test_helper(&text, &self.part.suite.list("refused.txt")?),
        })
    }

    /// Starts a server for an external part. `options` are further words, separated by spaces.
    fn start_server(&self, port: u16, options: &str) -> Result<Group> {
        let data = self.dir.join(format!("data-{port}"));
        if data.exists() {
            fs::remove_dir_all(&data)?;
        }
        fs::create_dir(&data)?;

        let mut server = Command::new(self.program("server"));
        server.args(["--port", &port.to_string(), "--compat", self.part.suite.compat]);
        server.args(["--save", "", "--enable-debug-command", "yes"]);
        server.args(["--io-threads-always-active", "yes"]).args(options.split(' '));
        server.args(["--enable-protected-configs", "yes", "--dir"]).arg(&data);
        let server = Group::spawn(server.stdout(File::create(data.join("log"))?))?;
        let listens = || Ok(TcpStream::connect(("127.0.0.1", port)).is_ok());
        if !wait_until(listens, Duration::from_secs(30))? {
            bail!("the server did not come up on port {port}");
        }
        Ok(server)
    }
}

impl Drop for Tree<'_> {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            eprintln!("cannot remove {}: {error}", self.dir.display());
        }
    }
}

/// Removes races, and assumptions about directives and options, from the copied tests.
fn remove_races(tests: &Path, mode: Mode) -> Result<()> {
    // `util.tcl` defines `pause_process`, which must not call itself.
    let replace = |files: &str, pattern: &str, replacement: &str| {
        let edit = format!("s/{pattern}/{replacement}/");
        let mut find = Command::new("find");
        find.arg(tests).args(["-name", files, "!", "-name", "util.tcl"]);
        succeed(find.args(["-exec", "sed", "-E", "-i", &edit, "{}", "+"]))
    };

    // After a plain `kill`, other threads run until the main thread has taken the signal.
    replace("*.tcl", "exec kill -SIGSTOP ", "pause_process ")?;

    // The nodes 3 to 6 start as replicas, and replication is asynchronous.
    let count = r#"assert_match "([0-9]+)" \[R ([3-6]) CLUSTER COUNTKEYSINSLOT ([0-9]+)]"#;
    replace("cluster-migrateslots.tcl", count, r"wait_for_countkeysinslot \2 \3 \1")?;

    // The tests go on to read from the replica, which answers LOADING during its full sync.
    let wait = r"wait_for_sync [srv -\1 client] 1000 50; &";
    replace("replica-migration.tcl", "R ([0-9]) readonly", wait)?;

    // Two empty servers have equal offsets before the replica has loaded, and REPLICAOF follows.
    replace("wait.tcl", r"wait_for_ofs_sync \$master2 \$replica2", "wait_for_sync $replica2; &")?;

    // The LPUSH after this comment can overtake another client's EXEC, unless that has replied.
    let wait = "fileevent [$watching_client channel] readable {set ::replied 1}; vwait ::replied";
    replace("list.tcl", "# Blocked BLPOPLPUSH .*", wait)?;

    // These tests count clients or subscribers. But another loop may still have those of the test before,
    // which has closed them without waiting.
    let wait = |condition| {
        format!("& ; wait_for_condition 100 50 {{{condition}}} else {{fail left-over}}")
    };
    let no_patterns = wait("[r pubsub numpat] == 0");
    replace("pubsub.tcl", r#"test "Mix SUBSCRIBE and PSUBSCRIBE" \{"#, &no_patterns)?;
    let alone = wait("[s connected_clients] == 1");
    replace("introspection.tcl", r"test \{CLIENT KILL SKIPME YES.NO will kill all.* \{", &alone)?;

    // Redis' tests do not wait for the replies to an UNSUBSCRIBE without arguments.
    let publish = r"assert_equal 0 (\[r publish chan1(\.hi)? hello])";
    replace(
        "pubsub.tcl",
        publish,
        r"wait_for_condition 100 50 {\1 == 0} else {fail subscribed}; &",
    )?;

    // Our client's hint for ZRANGE has the option XX of Valkey 9.2. The other parts run Valkey's client.
    if mode == Mode::Tools {
        replace("test_cli_hint_suite.txt", r#"^("ZRANGE .*])"$"#, r#"\1 [XX]""#)?;
        replace("test_cli_hint_suite.txt", r#"^("ZRANGE .*) ""$"#, r#"\1 "[XX]""#)?;
    }

    // These tests measure the stream that a primary holds during a slow transfer. By default, an Ochre
    // replica would take it meanwhile.
    let start = "start_server {overrides {repl-rdb-channel no}}";
    replace("replication-buffer.tcl", r"start_server \{\}", start)?;

    // `maxdisk` needs a limit.
    if mode == Mode::Cold {
        replace("*.tcl", r"(config set|CONFIG SET) maxmemory 0\b", r"\1 maxmemory 1024gb")?;
    }

    // `CONFIG sanity` sets each directive that it does not know as immutable.
    let immutable =
        "cluster-rejoin cold-dir masterauth-file requirepass-file restore-id user-password-files";
    replace("introspection.tcl", r"set skip_configs \{", &format!("& {immutable}"))?;

    // The limit leaves no byte to spare. But the control client's query buffer grows if its command
    // arrives together with the input of another client.
    replace("client-eviction.tcl", r"\+ \[client_field control tot-mem]", "& + 1024")
}

/// Disables the named test in the copied suite.
fn disable_test(dir: &Path, name: &str) -> Result<()> {
    let head = format!("test \"{name}\" {{");
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_file() {
            let text = fs::read_to_string(&path)?;
            if text.contains(&head) {
                return Ok(fs::write(&path, text.replace(&head, "if 0 {"))?);
            }
        }
    }
    bail!("the suite has no test of the name {name:?}")
}

/// A process group of our own. Dropping it kills the process and the servers that it started.
struct Group(Child);

impl Group {
    fn spawn(command: &mut Command) -> Result<Self> {
        Ok(Self(command.process_group(0).spawn().with_context(|| format!("{command:?}"))?))
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let mut kill = Command::new("kill");
        kill.args(["-KILL", "--", &format!("-{}", self.0.id())]).stderr(Stdio::null());
        // An error means that the processes have exited already.
        drop(kill.status());
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Polls `is_done` until it holds. Returns false if it does not within `limit`.
#[expect(clippy::disallowed_methods, reason = "a time limit of a test run is wall-clock time")]
fn wait_until(mut is_done: impl FnMut() -> Result<bool>, limit: Duration) -> Result<bool> {
    let start = Instant::now();
    while !is_done()? {
        if start.elapsed() > limit {
            return Ok(false);
        }
        std::thread::sleep(Duration::from_millis(25));
    }
    Ok(true)
}
