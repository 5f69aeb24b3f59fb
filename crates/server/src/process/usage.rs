//! The kernel's reports on the machine, and on this process's memory and CPU time.

use std::sync::OnceLock;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use ochre_base::memory;
use ochre_os::{platform, simulation};
use rustix::process::{Resource, getrlimit};

use super::allocator;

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
pub(crate) fn system_memory() -> Option<usize> {
    if simulation::is_on() { Some(SIMULATED_MEMORY) } else { platform::total_memory() }
}

/// The most memory that the machine can give without swapping, in bytes.
pub(crate) fn available_memory() -> usize {
    platform::available_memory().or_else(system_memory).unwrap_or(usize::MAX)
}

/// Resident pages of this process, in bytes; 0 if they are unknown.
pub(crate) fn resident() -> usize {
    platform::process_memory().map_or(0, |it| it.resident)
}

/// An upper bound of the resident pages that the kernel cannot drop, in bytes.
pub(crate) fn resident_anonymous() -> usize {
    platform::process_memory().map_or(0, |it| it.anonymous.unwrap_or(it.resident))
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
    let limits = [system_memory(), platform::cgroup_memory_limit(), resource_limit(Resource::Rss)];
    limits.into_iter().flatten().fold(usize::MAX, usize::min)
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
    let sizes = platform::process_memory().unwrap_or_default();

    // Allocated pages become resident when they are first written.
    let taken = sizes.resident.max(memory::used());
    let mut room = RESIDENT_MAX.get_or_init(resident_max).saturating_sub(taken);

    // The allocator maps more address space than it is asked for. `prlimit` can change these limits.
    let data = sizes.data.unwrap_or(sizes.address_space);
    for (resource, mapped) in [(Resource::As, sizes.address_space), (Resource::Data, data)] {
        if let Some(limit) = resource_limit(resource) {
            room = room.min(limit.saturating_sub(mapped) / 2);
        }
    }
    room.min(available_memory())
}
