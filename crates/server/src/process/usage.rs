//! The kernel's reports on the machine, and on this process's memory and processor time.

use std::sync::OnceLock;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use ochre_os::simulation;
use rustix::process::{Resource, getrlimit};

use super::read_system_file;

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
pub(crate) fn processor_time() -> (f64, f64) {
    let usage = getrusage(UsageWho::RUSAGE_SELF).ok().filter(|_| !simulation::is_on());
    let seconds = |time: TimeVal| time.num_microseconds() as f64 / 1e6;
    usage.map_or((0.0, 0.0), |it| (seconds(it.system_time()), seconds(it.user_time())))
}

/// The most memory that this process can get, in bytes.
pub(crate) fn memory_max() -> usize {
    let limits = [Resource::As, Resource::Data].map(|resource| getrlimit(resource).current);
    let of_group = ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"]
        .map(|path| read_system_file(path).ok()?.trim().parse().ok());
    limits.into_iter().chain(of_group).flatten().fold(system_memory() as u64, u64::min) as usize
}

/// The bytes that this process can still allocate. Reflects limits that `prlimit` has changed.
pub(crate) fn memory_room() -> usize {
    static AT_START: OnceLock<usize> = OnceLock::new();
    if simulation::is_on() {
        return SIMULATED_MEMORY;
    }
    let mut room = AT_START.get_or_init(memory_max).saturating_sub(ochre_base::memory::used());
    for (resource, field) in [(Resource::As, 0), (Resource::Data, 5)] {
        if let Some(limit) = getrlimit(resource).current {
            let taken = statm(&read_system_file("/proc/self/statm").unwrap_or_default(), field);
            room = room.min((limit as usize).saturating_sub(taken));
        }
    }
    room
}
