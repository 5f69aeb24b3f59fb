//! Runs a workload on the test disk, and then cuts the power after each of its disk operations.
//!
//! The workload leaves a **history**: the states that a client has seen, and the moments at which the
//! server confirmed one as durable. For each moment, the server is started on
//!
//! - each disk that a power cut may leave;
//! - the disk as SIGKILL leaves it, with its unsynced state.
//!
//! The server must start without help, in a state of the history that is not older than the last
//! confirmed one. The power is also cut after each operation of those starts, and after one more
//! confirmed write. A plain `cargo test` tries only some of the moments, and always the last.

use std::collections::HashSet;

use ochre_base::cases;
use ochre_disk::testing::{Image, TestDisk};
use ochre_testkit::Client;

use super::machine::{Life, Machine, await_idle, data, hash_of};

/// Describes all of a server that must survive.
pub(super) type Observer = fn(&mut Client) -> String;

/// A workload and its history.
pub(super) struct Trial {
    pub(super) machine: Machine,
    pub(super) disk: TestDisk,
    life: Option<Life>,
    observer: Observer,
    states: Vec<String>,
    /// For each confirmation, the number of disk operations before it and the index of its state.
    confirmations: Vec<(usize, usize)>,
}

impl Trial {
    /// Starts a server on an empty disk, and observes its keys.
    pub(super) fn new(options: &str) -> Self {
        Self::observing(options, data)
    }

    pub(super) fn observing(options: &str, observer: Observer) -> Self {
        let machine = Machine::new(options);
        Self::on(machine.empty_image(), machine, observer)
    }

    pub(super) fn on(image: Image, machine: Machine, observer: Observer) -> Self {
        let disk = TestDisk::new(image);
        let mut trial =
            Self { machine, disk, life: None, observer, states: vec![], confirmations: vec![] };
        trial.restart("");
        trial
    }

    pub(super) fn life(&mut self) -> &mut Life {
        self.life.as_mut().unwrap()
    }

    pub(super) fn client(&mut self) -> &mut Client {
        &mut self.life().client
    }

    /// Kills the server, and starts it with some more options.
    pub(super) fn restart(&mut self, more: &str) -> &mut Self {
        self.life = None;
        self.life = Some(self.machine.start(&self.disk, more));
        self.observe()
    }

    /// Adds the present state to the history.
    pub(super) fn observe(&mut self) -> &mut Self {
        let state = (self.observer)(self.client());
        self.assume(&state)
    }

    /// Adds a state to the history that cannot be observed without changing it.
    pub(super) fn assume(&mut self, state: &str) -> &mut Self {
        self.states.push(state.to_owned());
        self
    }

    pub(super) fn state(&self) -> &str {
        self.states.last().unwrap()
    }

    /// Runs a command that must succeed.
    pub(super) fn run(&mut self, command: &str) -> &mut Self {
        let reply = self.client().shown(command);
        assert!(!reply.starts_with("(err)"), "{command:.80}: {reply}");
        self.observe()
    }

    /// Runs a command that starts a snapshot or a rewrite, and waits for its end.
    pub(super) fn finish(&mut self, command: &str) -> &mut Self {
        await_idle(self.run(command).client());
        self
    }

    /// Records that the server has promised to keep the last state.
    pub(super) fn confirmed(&mut self) -> &mut Self {
        self.confirmations.push((self.disk.moment_count(), self.states.len() - 1));
        self
    }

    pub(super) fn wait_aof(&mut self) -> &mut Self {
        assert_eq!(self.client().shown("WAITAOF 1 0 0"), "[(int) 1, (int) 0]");
        self.confirmed()
    }

    pub(super) fn shut_down(&mut self) -> &mut Self {
        self.client().send(&["SHUTDOWN"]);
        assert_eq!(self.life().server.await_exit(), Some(0));
        self.confirmed()
    }

    /// Ends the workload, and checks every moment of it.
    pub(super) fn cut_everywhere(&mut self) {
        self.cut_from(1);
    }

    /// Ends the workload, and checks the moments from the disk operation with this number on.
    pub(super) fn cut_from(&mut self, first: usize) {
        self.life = None;
        let mut cuts = Cuts::new(self);
        // Later moments demand more, so a disk that recurs need not be tried again.
        let moments = self.disk.moments();
        let latest_first = moments.iter().enumerate().skip(first - 1).rev();
        for (index, moment) in latest_first.step_by(cases::stride()) {
            cuts.allowed = self.allowed_after(index + 1);
            let when = format!("after operation {}, {:?}", index + 1, moment.call);
            for outcome in moment.image.power_cuts() {
                cuts.recover(&outcome.image, &format!("{when}: {}", outcome.description));
            }
            cuts.recover(&moment.image, &format!("{when}: SIGKILL"));
        }
        assert!(cuts.starts > 0);
        println!("{} disk operations, {} starts", self.disk.moment_count(), cuts.starts);
    }

    /// Ends the workload with one power cut, which loses all that is unsynced.
    pub(super) fn cut_now(&mut self, when: &str) {
        self.life = None;
        let mut cuts = Cuts::new(self);
        cuts.allowed = self.allowed_after(usize::MAX);
        cuts.start(&TestDisk::new(self.disk.image().after_total_loss()), when);
    }

    fn allowed_after(&self, operations: usize) -> &[String] {
        let last = self.confirmations.iter().rfind(|(before, _)| *before <= operations);
        &self.states[last.map_or(0, |(_, state)| *state)..]
    }
}

/// The restarts of one trial.
struct Cuts<'a> {
    trial: &'a Trial,
    allowed: &'a [String],
    /// The fingerprints of the disks that a first fault has left.
    first_faults: HashSet<u64>,
    second_faults: HashSet<u64>,
    starts: usize,
}

impl<'a> Cuts<'a> {
    fn new(trial: &'a Trial) -> Self {
        let none = HashSet::new;
        Self { trial, allowed: &[], first_faults: none(), second_faults: none(), starts: 0 }
    }

    /// Starts the server, and checks its state.
    fn start(&mut self, disk: &TestDisk, when: &str) -> (Life, String) {
        let _context = Context { when, image: disk.image() };
        self.starts += 1;
        let mut life = self.trial.machine.start(disk, "");
        let state = (self.trial.observer)(&mut life.client);
        assert!(self.allowed.contains(&state), "{state:?} is none of {:#?}", self.allowed);
        (life, state)
    }

    /// Checks the recovery from a first fault, and power cuts during and after it.
    fn recover(&mut self, image: &Image, when: &str) {
        if !self.first_faults.insert(fingerprint(image)) {
            return;
        }
        let disk = TestDisk::new(image.clone());
        let (mut life, state) = self.start(&disk, when);
        let recovery = disk.moments();
        let has_written = write_probe(&mut life.client);
        drop(life);
        let last = disk.image().after_total_loss();
        if has_written {
            let when = format!("{when}; then a restart, a confirmed write and a power cut");
            let (mut life, again) = self.start(&TestDisk::new(last), &when);
            assert_eq!(again, state, "{when}");
            life.client.line("SELECT 9");
            assert_eq!(life.client.integer("EXISTS probe"), 1, "{when}");
        }
        for moment in recovery {
            for outcome in moment.image.power_cuts() {
                if self.is_new(&outcome.image) {
                    let when = format!("{when}; after {:?}: {}", moment.call, outcome.description);
                    self.start(&TestDisk::new(outcome.image), &when);
                }
            }
        }
    }

    /// Whether a disk that a second fault has left is untried.
    fn is_new(&mut self, image: &Image) -> bool {
        let print = fingerprint(image);
        !self.first_faults.contains(&print) && self.second_faults.insert(print)
    }
}

/// Has a server with an AOF confirm a write that no observer sees. A cluster node cannot do that.
fn write_probe(client: &mut Client) -> bool {
    let info = client.line("INFO persistence cluster");
    let info = String::from_utf8_lossy(info.bytes().unwrap());
    if !info.contains("aof_enabled:1") || info.contains("cluster_enabled:1") {
        return false;
    }
    for command in ["CONFIG SET appendfsync always", "SELECT 9", "SET probe 1"] {
        assert_eq!(client.shown(command), "OK", "{command}");
    }
    true
}

/// Equal for disks that a server cannot tell apart, now and after a power cut.
fn fingerprint(image: &Image) -> u64 {
    hash_of([hash_of_files(image), hash_of_files(&image.after_total_loss())])
}

/// Temporary files are left out, because no start reads them.
fn hash_of_files(image: &Image) -> u64 {
    let is_temporary = |name: &str| name.contains("/temp-") || name.ends_with(".tmp");
    hash_of(Vec::from_iter(
        image.files().filter(|(path, _)| !is_temporary(&path.to_string_lossy())),
    ))
}

/// Describes the fault if the test fails.
struct Context<'a> {
    when: &'a str,
    image: Image,
}

impl Drop for Context<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- the fault: {} ----", self.when);
            for (path, bytes) in self.image.files() {
                eprintln!("{:>8} {}", bytes.len(), path.display());
            }
        }
    }
}
