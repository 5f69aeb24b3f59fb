//! The kernel's reports on the machine, and on this process's memory and processor time.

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

/// Resident pages of this process, in bytes.
pub(crate) fn resident() -> usize {
    let text = read_system_file("/proc/self/statm").unwrap_or_default();
    let pages = text.split(' ').nth(1).and_then(|word| word.parse::<usize>().ok()).unwrap_or(0);
    pages * rustix::param::page_size()
}

/// CPU time in the kernel and in user mode, in seconds: fields 15 and 14 of /proc/self/stat.
pub(crate) fn processor_time() -> (f64, f64) {
    let text = read_system_file("/proc/self/stat").unwrap_or_default();
    // The name in parentheses may contain spaces; later fields do not.
    let rest = text.rsplit_once(')').map_or("", |(_, rest)| rest);
    let field = |at: usize| {
        rest.split(' ').nth(at).and_then(|word| word.parse::<f64>().ok()).unwrap_or(0.0)
    };
    let ticks = rustix::param::clock_ticks_per_second() as f64;
    (field(13) / ticks, field(12) / ticks)
}

/// The most memory that this process can get, in bytes.
pub(crate) fn memory_max() -> usize {
    let limits = [Resource::As, Resource::Data].map(|resource| getrlimit(resource).current);
    let of_group = ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"]
        .map(|path| read_system_file(path).ok()?.trim().parse().ok());
    limits.into_iter().chain(of_group).flatten().fold(system_memory() as u64, u64::min) as usize
}
