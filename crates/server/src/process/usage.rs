//! The kernel's reports on the machine, and on this process's memory and CPU time.

use std::sync::atomic::{AtomicUsize, Ordering};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use ochre_base::ledger::{self, Limits};
use ochre_base::memory;
use ochre_os::platform;
use ochre_os::simulation::{self, Simulation};
use rustix::process::{Resource, getrlimit};

use super::allocator;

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
    Simulation::current().map(Simulation::memory).or_else(platform::total_memory)
}

/// The most memory that the machine can give without swapping, in bytes.
fn available_memory() -> usize {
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
    let limits = [system_memory(), container_limit(), address_space_max()];
    limits.into_iter().flatten().fold(usize::MAX, usize::min)
}

/// The limit of the process's virtual memory, in bytes, if there is one.
pub(crate) fn address_space_max() -> Option<usize> {
    [Resource::As, Resource::Data].into_iter().filter_map(resource_limit).min()
}

fn resource_limit(resource: Resource) -> Option<usize> {
    getrlimit(resource).current?.try_into().ok()
}

/// The limit of this process's container in bytes, as it is now. Linux does not enforce `ulimit -m`,
/// but the server keeps to it as to the limit of a control group.
pub(crate) fn container_limit() -> Option<usize> {
    let groups = platform::limited_groups().into_iter().map(|group| group.limit);
    groups.chain(resource_limit(Resource::Rss)).min().filter(|_| !simulation::is_on())
}

/// The kernel, as the ledger of memory sees it. Only pages that it cannot reclaim count as taken.
pub(crate) struct Kernel;

/// The bytes of this process that were swapped out when the limits were last read.
static SWAPPED: AtomicUsize = AtomicUsize::new(0);
/// The steps that always count as free under a limit of the address space. The allocator never returns address
/// space, so a full one does not show that small writes would fail. It only refuses large requests.
const ADDRESS_SPACE_STEPS: usize = 9;

impl ledger::Kernel for Kernel {
    fn limits(&self) -> Limits {
        let machine = system_memory().unwrap_or(usize::MAX);
        if simulation::is_on() {
            return Limits { size: machine, ceiling: machine };
        }

        let anonymous = resident_anonymous();
        let swapped = platform::swapped_memory();
        SWAPPED.store(swapped.unwrap_or(0), Ordering::Relaxed);
        // Without that figure, any page that is not resident may be in the swap space.
        let own = if swapped.is_some() { anonymous } else { anonymous.max(memory::used()) };

        let mut limits = Limits { size: machine, ceiling: available_memory().saturating_add(own) };
        let mut lower = |limit: usize, others: usize| {
            limits.size = limits.size.min(limit);
            limits.ceiling = limits.ceiling.min(limit.saturating_sub(others));
        };
        // Other processes of a group, and its files in memory, take their part of the limit.
        for group in platform::limited_groups() {
            lower(group.limit, group.unreclaimable.saturating_sub(anonymous));
        }
        for limit in resource_limit(Resource::Rss).into_iter().chain(address_space_max()) {
            lower(limit, 0);
        }
        limits
    }

    fn room(&self, ceiling: usize) -> usize {
        if simulation::is_on() {
            return ceiling.saturating_sub(memory::used());
        }

        // Allocated pages become resident when they are first written.
        let sizes = platform::process_memory().unwrap_or_default();
        let allocated = memory::used().saturating_sub(SWAPPED.load(Ordering::Relaxed));
        let mut room =
            ceiling.saturating_sub(sizes.anonymous.unwrap_or(sizes.resident).max(allocated));

        // The allocator maps more address space than it is asked for. `prlimit` can change these limits.
        let data = sizes.data.unwrap_or(sizes.address_space);
        for (resource, mapped) in [(Resource::As, sizes.address_space), (Resource::Data, data)] {
            if let Some(limit) = resource_limit(resource) {
                room = room.min(
                    (limit.saturating_sub(mapped) / 2).max(ADDRESS_SPACE_STEPS * ledger::step()),
                );
            }
        }
        room
    }

    fn purge(&self) {
        if !simulation::is_on() {
            allocator::purge();
        }
    }
}
