//! The kernel's reports on the machine, and on this process's memory and CPU time.

use std::path::Path;
use std::sync::OnceLock;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use ochre_base::memory;
use ochre_os::simulation;
use rustix::process::{Resource, getrlimit};

use super::{allocator, read_system_file};

/// Memory of a simulated machine, in bytes.
const SIMULATED_MEMORY: usize = 1 << 31;

/// The operating system's name, release and architecture.
pub(crate) fn system_name() -> String {
    if simulation::is_on() {
        return "Simulation".to_owned();
    }
    let uname = rustix::system::uname();
    [uname.sysname(), uname.release(), uname.machine()].map(|part| part.to_string_lossy()).join(" ")
}

/// The path of this program. It is empty if it is unknown.
pub(crate) fn executable() -> String {
    let path = std::env::current_exe().ok().filter(|_| !simulation::is_on());
    path.map(|path| path.display().to_string()).unwrap_or_default()
}

/// Memory of the machine, in bytes.
pub(crate) fn system_memory() -> usize {
    if simulation::is_on() {
        return SIMULATED_MEMORY;
    }
    let info = rustix::system::sysinfo();
    (info.totalram as usize).saturating_mul(info.mem_unit as usize)
}

/// Memory that the machine can give without swapping, in bytes.
pub(crate) fn available_memory() -> usize {
    let text = read_system_file("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    let kb = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<usize>().ok());
    kb.map_or_else(system_memory, |kb| kb.saturating_mul(1024))
}

/// A field of `/proc/self/statm`, in bytes; 0 if it is unknown.
fn statm(text: &str, field: usize) -> usize {
    let pages = text.split(' ').nth(field).and_then(|word| word.parse::<usize>().ok());
    pages.unwrap_or(0) * rustix::param::page_size()
}

/// Resident pages of this process, in bytes.
pub(crate) fn resident() -> usize {
    statm(&read_system_file("/proc/self/statm").unwrap_or_default(), 1)
}

/// Resident pages that no file backs, in bytes. The kernel cannot drop these.
pub(crate) fn resident_anonymous() -> usize {
    let text = read_system_file("/proc/self/statm").unwrap_or_default();
    statm(&text, 1).saturating_sub(statm(&text, 2))
}

/// CPU time in the kernel and in user mode, in seconds.
pub(crate) fn cpu_time() -> (f64, f64) {
    let usage = getrusage(UsageWho::RUSAGE_SELF).ok().filter(|_| !simulation::is_on());
    let seconds = |time: TimeVal| time.num_microseconds() as f64 / 1e6;
    usage.map_or((0.0, 0.0), |it| (seconds(it.system_time()), seconds(it.user_time())))
}

/// The most memory that this process can get, in bytes.
pub(crate) fn memory_max() -> usize {
    resident_max().min(address_space_max().unwrap_or(usize::MAX))
}

/// The limit of the process's virtual memory, in bytes, if there is one.
pub(crate) fn address_space_max() -> Option<usize> {
    [Resource::As, Resource::Data].into_iter().filter_map(resource_limit).min()
}

fn resource_limit(resource: Resource) -> Option<usize> {
    getrlimit(resource).current?.try_into().ok()
}

/// The limit of the process's resident memory, in bytes. Linux does not enforce `ulimit -m`, but the
/// server keeps to it as to the limit of a container.
fn resident_max() -> usize {
    let groups = read_system_file("/proc/self/cgroup").unwrap_or_default();
    let files = cgroup_limit_files(&groups).into_iter();
    let limits = files.filter_map(|path| read_system_file(&path).ok()?.trim().parse().ok());
    limits.chain(resource_limit(Resource::Rss)).fold(system_memory(), usize::min)
}

/// The files that may limit the memory of a process whose `/proc/self/cgroup` is `groups`: those of its
/// control group and of all ancestors. A container sees its own group as the root.
fn cgroup_limit_files(groups: &str) -> Vec<String> {
    let mut files = Vec::new();
    for (marker, root, name) in [
        ("0::", "/sys/fs/cgroup", "memory.max"),
        (":memory:", "/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
    ] {
        let group = groups.lines().find_map(|line| Some(line.split_once(marker)?.1));
        for directory in Path::new(group.unwrap_or("/")).ancestors() {
            files.push(format!("{root}{}", directory.join(name).display()));
        }
    }
    files
}

/// The bytes that this process can still allocate: see [`ochre_base::pool::Measure`].
pub(crate) fn memory_room(wanted: usize) -> usize {
    if simulation::is_on() {
        return SIMULATED_MEMORY.saturating_sub(memory::used());
    }

    let room = measure_room();
    if room >= wanted {
        return room;
    }

    allocator::purge();
    measure_room()
}

fn measure_room() -> usize {
    static RESIDENT_MAX: OnceLock<usize> = OnceLock::new();
    let sizes = read_system_file("/proc/self/statm").unwrap_or_default();

    // Allocated pages become resident when they are first written.
    let taken = statm(&sizes, 1).max(memory::used());
    let mut room = RESIDENT_MAX.get_or_init(resident_max).saturating_sub(taken);

    // The allocator maps more address space than it is asked for. `prlimit` can change these limits.
    for (resource, field) in [(Resource::As, 0), (Resource::Data, 5)] {
        if let Some(limit) = resource_limit(resource) {
            room = room.min(limit.saturating_sub(statm(&sizes, field)) / 2);
        }
    }
    room.min(available_memory())
}

#[cfg(test)]
#[test]
fn the_limits_of_all_enclosing_control_groups_are_read() {
    assert_eq!(
        cgroup_limit_files("0::/system.slice/ochre.service\n"),
        [
            "/sys/fs/cgroup/system.slice/ochre.service/memory.max",
            "/sys/fs/cgroup/system.slice/memory.max",
            "/sys/fs/cgroup/memory.max",
            "/sys/fs/cgroup/memory/memory.limit_in_bytes",
        ]
    );
}
