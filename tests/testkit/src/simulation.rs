//! Runs a test with its servers on simulated time, so that it neither waits nor depends on the load
//! of the machine.
//!
//! Servers, clients, signals and [`crate::time`] then use the simulated system of `ochre-os`. Files
//! are real. The test must start no other program and no thread of the standard library.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::OnceLock;

use ochre_os::simulation::{ProcessId, Settings, Simulation};
use ochre_os::sync::Mutex;

use crate::TempDir;

/// The main function of `ochre-server`. This crate does not link it.
pub type Main = fn(Vec<OsString>) -> ExitCode;

/// The environment variable that marks the process of a simulated test.
const MARK: &str = "OCHRE_SIMULATED_TEST";

static MAIN: OnceLock<Main> = OnceLock::new();
static LOGS: Mutex<BTreeMap<ProcessId, File>> = Mutex::new(BTreeMap::new());

/// Runs the calling test again in a process of its own, because a process has one simulation.
/// Returns true in that process, where the simulation has begun. Otherwise it returns false once the
/// test has passed there. A number in `OCHRE_SEED` gives another schedule.
#[must_use]
pub fn enter(main: Main) -> bool {
    if std::env::var_os(MARK).is_some() {
        MAIN.get_or_init(|| main);
        let seed = std::env::var("OCHRE_SEED").ok().and_then(|it| it.parse().ok()).unwrap_or(0);
        Simulation::begin(Settings { seed, ..Settings::default() }).read_output(|process, text| {
            let mut log = &LOGS.lock()[&process];
            log.write_all(text.as_bytes()).expect("the log can be written");
        });
        return true;
    }
    let thread = std::thread::current();
    let name = thread.name().expect("the thread of a test has its name");
    let dir = TempDir::new("simulated");
    let mut test = Command::new(std::env::current_exe().expect("the test program has a path"));
    test.args(["--exact", name, "--include-ignored", "--nocapture"])
        .env(MARK, "1")
        .current_dir(dir.path());
    let output = test.output().expect("the test program can be run");
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
    false
}

/// Ends a simulated test if the calling thread is outside its simulation. It would reach no server,
/// and its panic might go unnoticed.
pub(crate) fn check_thread() {
    if MAIN.get().is_some() && Simulation::current().is_none() {
        eprintln!("A simulated test has started a thread of the standard library.");
        std::process::exit(1);
    }
}

/// Starts the command, which must be Ochre's server, as a simulated process.
pub(crate) fn start(simulation: Simulation, command: &Command, log: File) -> io::Result<ProcessId> {
    let program = command.get_program();
    assert!(Path::new(program).ends_with("ochre-server"), "{program:?} cannot be simulated");
    let args = Vec::from_iter([program].into_iter().chain(command.get_args()).map(OsString::from));
    let main = *MAIN.wait();
    let host = Ipv4Addr::LOCALHOST.into();
    let process =
        simulation.start_process(host, move || i32::from(main(args) != ExitCode::SUCCESS))?;
    LOGS.lock().insert(process, log);
    Ok(process)
}
