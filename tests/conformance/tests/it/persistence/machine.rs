//! Runs the real binary on the test disk (`ochre_disk::testing`).

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::process::Command;
use std::sync::{Mutex, mpsc};

use ochre_base::rng::Rng;
use ochre_disk::testing::remote::{SOCKET_VARIABLE, Service};
use ochre_disk::testing::{Call, Image, TestDisk};
use ochre_testkit::raw::{TIMEOUT, wait_until};
use ochre_testkit::{Client, Program, Server, TempDir, free_port};

use crate::support::text_of;

/// The place and the options of a server that is started many times.
pub(super) struct Machine {
    /// The server's `dir`. It exists on the real disk too, but its files do not.
    pub(super) dir: TempDir,
    pub(super) options: String,
    pub(super) port: u16,
}

/// One life of a server. Dropping it kills the process.
pub(super) struct Life {
    pub(super) server: Server,
    pub(super) client: Client,
    _service: Service,
}

impl Machine {
    /// `options` are separated by spaces, and `{dir}` stands for the data directory.
    pub(super) fn new(options: &str) -> Self {
        Self { dir: TempDir::new("disk"), options: options.to_owned(), port: free_port() }
    }

    pub(super) fn empty_image(&self) -> Image {
        Image::new(self.dir.path())
    }

    /// Starts the server with some more options, and waits until it has loaded its data.
    pub(super) fn start(&self, disk: &TestDisk, more: &str) -> Life {
        let socket = self.dir.join("disk");
        let service = Service::start(disk.clone(), &socket).unwrap();
        let variable = format!("{SOCKET_VARIABLE}={}", socket.display());
        let options = format!(
            "{} {more} --port {} --set-proc-title no --io-threads 4",
            self.options, self.port
        );
        let options = options.replace("{dir}", self.dir.path().to_str().unwrap());
        let options = Vec::from_iter(options.split_whitespace());
        let server = self.dir.start_behind(&["env", &variable], &Program::Ochre, &options);
        let mut client = server.client();
        // On a failing disk, PING gets MISCONF even during the load.
        wait_until("it has loaded", || !client.shown("DBSIZE").contains("LOADING"));
        Life { server, client, _service: service }
    }

    /// Runs the program with an option that ends it, such as `--erase-copies`. It must succeed.
    pub(super) fn run(&self, disk: &TestDisk, option: &str) {
        let socket = self.dir.join("disk");
        let _service = Service::start(disk.clone(), &socket).unwrap();
        let mut program = Command::new(Program::Ochre.find().unwrap());
        program.env(SOCKET_VARIABLE, &socket).arg("--dir").arg(self.dir.path()).arg(option);
        let output = program.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

/// Makes the calls that `fails` selects fail with EIO.
pub(super) fn fail(disk: &TestDisk, fails: impl Fn(&Call) -> bool + Send + Sync + 'static) {
    disk.intercept(move |call| if fails(call) { Err(io::Error::other("EIO")) } else { Ok(()) });
}

/// Holds some calls to a disk until it is dropped.
pub(super) struct Stall {
    arrived: mpsc::Receiver<()>,
    _release: mpsc::Sender<()>,
}

impl Stall {
    pub(super) fn new(disk: &TestDisk, stalls: fn(&Call) -> bool) -> Self {
        let (tell, arrived) = mpsc::channel();
        let (release, released) = mpsc::channel();
        let released = Mutex::new(released);
        disk.intercept(move |call| {
            if stalls(call) && tell.send(()).is_ok() {
                released.lock().unwrap().recv().unwrap_err();
            }
            Ok(())
        });
        Self { arrived, _release: release }
    }

    /// Waits until a call is held.
    pub(super) fn await_call(&self) {
        self.arrived.recv_timeout(TIMEOUT).unwrap();
    }
}

/// A value that does not compress.
pub(super) fn noise(bytes: usize) -> String {
    let mut rng = Rng::new(bytes as u64);
    (0..bytes).map(|_| char::from(b'a' + rng.below(26) as u8)).collect()
}

pub(super) fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The keys of the selected database, each with the start of its value's digest.
pub(super) fn data(client: &mut Client) -> String {
    let keys = BTreeSet::from_iter(client.line("KEYS *").items().unwrap().iter().map(text_of));
    let describe = |key| {
        let digest =
            text_of(&client.line(&format!("DEBUG DIGEST-VALUE {key}")).items().unwrap()[0]);
        format!("{key}={} ", &digest[..6])
    };
    keys.into_iter().map(describe).collect()
}

/// Waits until a field of INFO has a value.
pub(super) fn await_info(client: &mut Client, field: &str, value: &str) {
    wait_until(&format!("{field} is {value}"), || client.info("all", field) == value);
}

/// Waits until no snapshot or rewrite is running or scheduled.
pub(super) fn await_idle(client: &mut Client) {
    for field in ["aof_rewrite_scheduled", "aof_rewrite_in_progress", "rdb_bgsave_in_progress"] {
        await_info(client, field, "0");
    }
}
