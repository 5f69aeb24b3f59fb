//! A real memory control group, in which the kernel kills a server as it does in a container.
//!
//! A group is always a new one, and no setting of an existing group changes. With version 1 of
//! control groups, it is a child of this process's own group. Version 2 gives the memory controller
//! only to the children of a group without processes, so there the parent is the nearest group,
//! from the own one upwards, that passes the controller on. A group has no swap.
//!
//! A container also has a CPU weight, so that it gets its share of busy cores however many threads
//! its neighbours have. With version 1, that takes a second group, in the hierarchy `cpu`. With
//! version 2, a group has a weight if its parent passes that controller on.
//!
//! Making a group needs root. Dropping it kills the processes that are left in it, and removes it.
//!
//! Sources: cgroups(7), and `cgroup-v1/memory.rst` and `cgroup-v2.rst` in the kernel's guide.

use crate::raw::TIMEOUT;
use crate::server::{Program, Server};
use crate::time::{Instant, sleep};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// A memory control group, removed on drop.
///
/// ```text
/// let group = ControlGroup::new(78 << 20);
/// let server = group.ochre(&["--maxmemory", "48mb"]);
/// group.set_limit(4 << 30);
/// assert_eq!(group.oom_kills(), 0);
/// ```
#[derive(Debug)]
pub struct ControlGroup {
    files: Files,
    /// The path of `cgroup.procs`.
    members: String,
    /// The group in the hierarchy `cpu` of version 1, if there is one.
    cpu_dir: Option<PathBuf>,
    /// A shell script that joins the groups, and then execs its arguments.
    join: String,
}

impl ControlGroup {
    /// Makes an empty group with a limit. Panics on failure.
    pub fn new(limit_bytes: u64) -> Self {
        Self::try_new(limit_bytes)
            .unwrap_or_else(|error| panic!("cannot make a control group (needs root): {error}"))
    }

    /// Like `new`, but returns the error.
    pub fn try_new(limit_bytes: u64) -> io::Result<Self> {
        let mount = Path::new("/sys/fs/cgroup");
        let own_groups = fs::read_to_string("/proc/self/cgroup")?;
        let parent = Files::of_parent(mount, &own_groups)?;

        let dir = make_child(&parent.dir)?;
        let members = dir.join("cgroup.procs").display().to_string();
        let join = r#"echo $$ > "$0" && exec "$@""#.to_owned();
        let files = Files { dir, names: parent.names };
        let mut group = Self { files, members, cpu_dir: None, join };

        if let Some(parent) = own_group_in(mount, "cpu", &own_groups) {
            let dir = group.cpu_dir.insert(make_child(&parent)?);
            group.join = format!("echo $$ > '{}/cgroup.procs' && {}", dir.display(), group.join);
        }
        group.files.forbid_swap()?;
        group.files.set_limit(limit_bytes)?;
        Ok(group)
    }

    /// Starts Ochre in this group.
    pub fn ochre(&self, options: &[&str]) -> Server {
        self.start(&Program::Ochre, options)
    }

    /// Starts a server in this group.
    pub fn start(&self, program: &Program, options: &[&str]) -> Server {
        Server::start_behind(&self.prefix(), program, options)
    }

    /// A wrapper command that joins this group and then execs its arguments, as
    /// [`TempDir::run_behind`](crate::TempDir::run_behind) takes it.
    pub fn prefix(&self) -> [&str; 4] {
        ["sh", "-c", &self.join, &self.members]
    }

    /// Changes the limit. Panics on failure.
    pub fn set_limit(&self, limit_bytes: u64) {
        self.checked(self.try_set_limit(limit_bytes));
    }

    /// Like `set_limit`, but returns the error. If the processes need more than the new limit,
    /// version 1 refuses it, and version 2 kills one of them.
    pub fn try_set_limit(&self, limit_bytes: u64) -> io::Result<()> {
        self.files.set_limit(limit_bytes)
    }

    /// The highest usage so far, in bytes. It includes the page cache, so a process that writes
    /// files drives it to the limit.
    pub fn peak_bytes(&self) -> u64 {
        self.checked(self.files.peak_bytes())
    }

    /// The resident memory of all processes in the group, without files, in bytes. A page that a
    /// forked child shares with its parent counts once.
    pub fn anonymous_bytes(&self) -> u64 {
        self.checked(self.files.anonymous_bytes())
    }

    /// The number of processes in the group that the kernel has killed for lack of memory.
    pub fn oom_kills(&self) -> u64 {
        self.checked(self.files.oom_kills())
    }

    /// Kills all processes in the group, such as the child of a killed Redis, and waits until they
    /// have left it. Returns an error if they do not.
    pub fn kill_all(&self) -> io::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let members = fs::read_to_string(&self.members)?;
            if members.trim().is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }

            for process in members.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)) {
                // The process may have ended since the list was read.
                let _ = kill_process(process, Signal::KILL);
            }
            sleep(Duration::from_millis(2));
        }
    }

    fn checked<T>(&self, result: io::Result<T>) -> T {
        result.unwrap_or_else(|error| panic!("{}: {error}", self.files.dir.display()))
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        let mut dirs = std::iter::once(&self.files.dir).chain(&self.cpu_dir);
        if let Err(error) = self.kill_all().and_then(|()| dirs.try_for_each(fs::remove_dir)) {
            eprintln!("cannot remove the control group {}: {error}", self.files.dir.display());
        }
    }
}

/// Makes a new group below `parent`, and returns its directory.
fn make_child(parent: &Path) -> io::Result<PathBuf> {
    static COUNT: AtomicU32 = AtomicU32::new(0);

    // A killed run with the same process ID may have left its groups.
    loop {
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let dir = parent.join(format!("ochre-test-{}-{count}", std::process::id()));
        match fs::create_dir(&dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            made => return made.map(|()| dir),
        }
    }
}

/// The directory of this process's group for a controller of version 1. `own_groups` is the text of
/// `/proc/self/cgroup`.
///
/// A container may have its own group mounted as the root, while that text names the path on
/// the host. So a directory that does not exist stands for its parent.
fn own_group_in(mount: &Path, controller: &str, own_groups: &str) -> Option<PathBuf> {
    let own = own_groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|name| name == controller).then_some(path)
    })?;

    let ancestors = Path::new(own.trim_start_matches('/')).ancestors();
    ancestors.map(|path| mount.join(controller).join(path)).find(|dir| dir.is_dir())
}

/// The names that differ between the two versions of control groups.
#[derive(Debug, PartialEq)]
struct Names {
    limit: &'static str,
    peak: &'static str,
    /// The file in which 0 forbids swapping.
    swap: &'static str,
    /// The file with the line `oom_kill`.
    events: &'static str,
    /// The line of `memory.stat` with the anonymous memory.
    anonymous: &'static str,
}

const VERSION_1: Names = Names {
    limit: "memory.limit_in_bytes",
    peak: "memory.max_usage_in_bytes",
    swap: "memory.swappiness",
    events: "memory.oom_control",
    anonymous: "rss",
};

const VERSION_2: Names = Names {
    limit: "memory.max",
    peak: "memory.peak",
    swap: "memory.swap.max",
    events: "memory.events",
    anonymous: "anon",
};

/// The files of one group.
#[derive(Debug)]
struct Files {
    dir: PathBuf,
    names: &'static Names,
}

impl Files {
    /// Finds the parent for new groups. `own_groups` is the text of `/proc/self/cgroup`.
    fn of_parent(mount: &Path, own_groups: &str) -> io::Result<Self> {
        if let Some(dir) = own_group_in(mount, "memory", own_groups) {
            return Ok(Self { dir, names: &VERSION_1 });
        }

        let passes_memory_on = |dir: &PathBuf| {
            let controllers = fs::read_to_string(dir.join("cgroup.subtree_control"));
            controllers.is_ok_and(|text| text.split_whitespace().any(|name| name == "memory"))
        };
        let own = own_groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or("");
        let mut dirs = Path::new(own).ancestors().map(|path| mount.join(path));
        let found = dirs.find(passes_memory_on).map(|dir| Self { dir, names: &VERSION_2 });
        found.ok_or_else(|| io::Error::other("no control group offers the memory controller"))
    }

    fn forbid_swap(&self) -> io::Result<()> {
        // A kernel without swap lacks the file.
        let file = self.dir.join(self.names.swap);
        if file.exists() { fs::write(file, "0") } else { Ok(()) }
    }

    fn set_limit(&self, limit_bytes: u64) -> io::Result<()> {
        fs::write(self.dir.join(self.names.limit), limit_bytes.to_string())
    }

    fn peak_bytes(&self) -> io::Result<u64> {
        fs::read_to_string(self.dir.join(self.names.peak))?.trim().parse().map_err(io::Error::other)
    }

    fn anonymous_bytes(&self) -> io::Result<u64> {
        self.field("memory.stat", self.names.anonymous)
    }

    fn oom_kills(&self) -> io::Result<u64> {
        self.field(self.names.events, "oom_kill")
    }

    /// Reads the line `NAME NUMBER` of a file.
    fn field(&self, file: &str, name: &str) -> io::Result<u64> {
        let text = fs::read_to_string(self.dir.join(file))?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let number = value.and_then(|value| value.parse().ok());
        number.ok_or_else(|| io::Error::other(format!("{file} has no number for {name}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TempDir;

    /// Makes a directory that stands for `/sys/fs/cgroup`.
    fn mount(files: &[(&str, &str)]) -> TempDir {
        let mount = TempDir::new("cgroup");
        for (path, text) in files {
            let path = mount.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        mount
    }

    #[test]
    fn version_1_is_used_where_it_has_the_memory_controller() {
        let mount = mount(&[
            ("memory/jobs/7/memory.max_usage_in_bytes", "67108864\n"),
            ("memory/jobs/7/memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n"),
            ("memory/jobs/7/memory.stat", "cache 7966720\nrss 1699840\nrss_huge 0\nshmem 0\n"),
        ]);
        let files = Files::of_parent(mount.path(), "5:cpu:/\n4:memory:/jobs/7\n0::/\n").unwrap();

        assert_eq!(files.dir, mount.join("memory/jobs/7"));
        assert_eq!(files.peak_bytes().unwrap(), 64 << 20);
        assert_eq!(files.anonymous_bytes().unwrap(), 1_699_840);
        assert_eq!(files.oom_kills().unwrap(), 2);
    }

    #[test]
    fn a_container_has_its_own_group_as_the_root() {
        let mount = mount(&[("memory/memory.limit_in_bytes", "134217728\n")]);
        let files = Files::of_parent(mount.path(), "4:memory:/docker/0123abcd\n").unwrap();
        assert_eq!(files.dir, mount.join("memory"));
    }

    #[test]
    fn version_2_needs_a_parent_that_passes_the_controller_on() {
        let mount = mount(&[
            ("cgroup.subtree_control", "cpuset cpu io memory pids\n"),
            ("system.slice/cgroup.subtree_control", "memory pids\n"),
            ("system.slice/ci.service/cgroup.subtree_control", "\n"),
        ]);
        let files = Files::of_parent(mount.path(), "0::/system.slice/ci.service\n").unwrap();
        assert_eq!((files.dir, files.names), (mount.join("system.slice"), &VERSION_2));

        let bare = self::mount(&[("cgroup.subtree_control", "\n")]);
        assert!(Files::of_parent(bare.path(), "0::/\n").is_err());
    }

    #[test]
    fn the_files_of_version_2_are_read_and_written() {
        let mount = mount(&[
            ("memory.max", "max\n"),
            ("memory.swap.max", "max\n"),
            ("memory.peak", "81788928\n"),
            ("memory.events", "low 0\nhigh 0\nmax 412\noom 3\noom_kill 1\noom_group_kill 0\n"),
            ("memory.stat", "anon 52428800\nfile 9175040\nkernel 1048576\nanon_thp 0\n"),
        ]);
        let files = Files { dir: mount.path().to_owned(), names: &VERSION_2 };
        files.forbid_swap().unwrap();
        files.set_limit(78 << 20).unwrap();

        assert_eq!(fs::read_to_string(mount.join("memory.max")).unwrap(), "81788928");
        assert_eq!(fs::read_to_string(mount.join("memory.swap.max")).unwrap(), "0");
        assert_eq!(files.peak_bytes().unwrap(), 78 << 20);
        assert_eq!(files.anonymous_bytes().unwrap(), 50 << 20);
        assert_eq!(files.oom_kills().unwrap(), 1);
    }
}
