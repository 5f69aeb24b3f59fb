//! Starts Ochre with an exact command line, for tests that the defaults of `Server` would disturb.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use ochre_testkit::raw::wait_for;
use ochre_testkit::{Client, Program};

/// An Ochre started with exactly these arguments, in a directory of its own.
pub(super) struct Process {
    pub(super) child: Child,
    pub(super) dir: PathBuf,
}

impl Process {
    pub(super) fn spawn(dir: PathBuf, command: &mut Command) -> Process {
        let log = fs::File::create(dir.join("out")).unwrap();
        let errors = log.try_clone().unwrap();
        let child = command.stdout(log).stderr(errors).spawn().unwrap();
        Process { child, dir }
    }

    pub(super) fn out(&self) -> String {
        fs::read_to_string(self.dir.join("out")).unwrap_or_default()
    }

    pub(super) fn exit_code(&mut self) -> Option<i32> {
        wait_for("the process ends", || self.child.try_wait().unwrap()).code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("---- output ----\n{}", self.out());
        }
        let _ = fs::remove_dir_all(&self.dir);
    }
}

pub(super) fn dir() -> PathBuf {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let path = std::env::temp_dir().join(format!("ochre-process-{}-{count}", std::process::id()));
    fs::create_dir_all(&path).unwrap();
    path
}

pub(super) fn ochre(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(Program::Ochre.find().expect("ochre-server is built"));
    command.args(args).current_dir(dir).stdin(Stdio::null());
    command
}

pub(super) fn await_client(port: u16) -> Client {
    wait_for("the server answers", || {
        let mut client = Client::try_connect(port).ok()?;
        client.try_cmd(&["PING"]).ok().map(|_| client)
    })
}

pub(super) fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

pub(super) fn value_of(client: &mut Client, directive: &str) -> String {
    let reply = client.cmd(&["CONFIG", "GET", directive]);
    let value = reply.items().unwrap()[1].bytes().unwrap().to_vec();
    String::from_utf8(value).unwrap()
}
