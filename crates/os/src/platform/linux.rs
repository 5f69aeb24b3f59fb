//! The system calls and files of Linux.
//!
//! Sources: futex(2), proc(5), unix(7).

use std::fs::File;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FallocateFlags, OFlags};
use rustix::net::{Protocol, SendFlags, SocketFlags};
use rustix::thread::{CpuSet, futex};
use rustix::time::ClockId;
use socket2::Socket;

use super::{GroupMemory, ProcessMemory, cgroup};
use crate::simulation;

/// Whether this build has the fallbacks instead.
pub const IS_PORTABLE: bool = false;
/// The protocol of a socket for Multipath TCP.
pub const MPTCP: Option<Protocol> = Some(rustix::net::ipproto::MPTCP);

/// A monotonic clock that goes on while the machine is suspended.
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Boottime;
pub(crate) const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;

const OOM_SCORE_FILE: &str = "/proc/self/oom_score_adj";
/// A tick of `/proc/stat`, in milliseconds. USER_HZ is 100.
const TICK_MS: u64 = 10;

/// Reads a file of the kernel. A simulated system has none.
fn read(path: &str) -> io::Result<String> {
    if simulation::is_on() {
        return Err(io::ErrorKind::NotFound.into());
    }
    std::fs::read_to_string(path)
}

pub(crate) fn futex_wait(word: &AtomicU32, expected: u32, timeout: Duration) {
    let timeout = Timespec::try_from(timeout).ok();
    // The caller looks at the word again after any outcome.
    let _ = futex::wait(word, futex::Flags::PRIVATE, expected, timeout.as_ref());
}

pub(crate) fn futex_wake(word: &AtomicU32) {
    // If the call fails, the sleeper's timeout covers it.
    let _ = futex::wake(word, futex::Flags::PRIVATE, 1);
}

pub(crate) fn accept(listener: &Socket) -> io::Result<Socket> {
    Ok(rustix::net::accept_with(listener, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC)?.into())
}

pub(crate) fn has_hung_up(socket: &Socket) -> io::Result<bool> {
    let mut watched = [PollFd::new(socket, PollFlags::RDHUP)];
    Ok(poll(&mut watched, Some(&Timespec::default()))? > 0)
}

/// The address of a Unix socket in the abstract namespace, which systemd may use.
pub fn abstract_address(name: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// The kernel's ID of the calling thread.
pub fn thread_id() -> Option<i32> {
    Some(rustix::thread::gettid().as_raw_nonzero().get())
}

/// The CPU time of the thread that has this [`thread_id`].
pub fn cpu_time_of(thread: i32) -> Option<Duration> {
    let text = read(&format!("/proc/self/task/{thread}/schedstat")).ok()?;
    text.split(' ').next()?.parse().ok().map(Duration::from_nanos)
}

/// The calling thread's CPU time in the kernel and in user mode, in microseconds. A simulated
/// thread uses none.
pub fn thread_usage() -> Option<(i64, i64)> {
    if simulation::is_on() {
        return Some((0, 0));
    }

    let usage = getrusage(UsageWho::RUSAGE_THREAD).ok()?;
    Some((usage.system_time().num_microseconds(), usage.user_time().num_microseconds()))
}

/// The sum of the idle times of all CPUs, since the boot.
pub fn idle_time() -> Option<Duration> {
    // The file begins with: cpu user nice system idle
    let ticks: u64 = read("/proc/stat").ok()?.split_whitespace().nth(4)?.parse().ok()?;
    Some(Duration::from_millis(ticks * TICK_MS))
}

/// Keeps the calling thread and its later children on one CPU: on the `nth` that it may use, or
/// else on the present one. It is only a hint.
pub fn pin_to_cpu(nth: Option<usize>) {
    let allowed = rustix::thread::sched_getaffinity(None).unwrap_or_default();
    let mut allowed = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu));
    let cpu = nth.and_then(|nth| allowed.nth(nth)).unwrap_or_else(rustix::thread::sched_getcpu);

    let mut set = CpuSet::new();
    set.set(cpu);
    let _is_only_slower = rustix::thread::sched_setaffinity(None, &set);
}

/// The memory of the machine, in bytes.
pub fn total_memory() -> Option<usize> {
    let info = (!simulation::is_on()).then(rustix::system::sysinfo)?;
    Some((info.totalram as usize).saturating_mul(info.mem_unit as usize))
}

/// The memory that the machine can give without swapping, in bytes.
pub fn available_memory() -> Option<usize> {
    kilobyte_field("/proc/meminfo", "MemAvailable:")
}

/// The swap space that the machine has left, in bytes.
pub fn free_swap() -> Option<usize> {
    kilobyte_field("/proc/meminfo", "SwapFree:")
}

/// The pages of this process that are swapped out, in bytes.
pub fn swapped_memory() -> Option<usize> {
    kilobyte_field("/proc/self/status", "VmSwap:")
}

/// The bytes in a line such as `MemAvailable:  512 kB`.
fn kilobyte_field(path: &str, name: &str) -> Option<usize> {
    let text = read(path).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kb: usize = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kb.saturating_mul(1024))
}

/// The memory of this process.
pub fn process_memory() -> Option<ProcessMemory> {
    let text = read("/proc/self/statm").ok()?;
    let field = |index| {
        let pages: usize = text.split(' ').nth(index)?.parse().ok()?;
        Some(pages * rustix::param::page_size())
    };

    let resident = field(1)?;
    let anonymous = field(2).map(|shared| resident.saturating_sub(shared));
    Some(ProcessMemory { address_space: field(0)?, data: field(5), resident, anonymous })
}

/// The control groups around this process that limit its memory.
pub fn limited_groups() -> Vec<GroupMemory> {
    cgroup::limited_groups(|path| read(path).ok())
}

/// The CPU quota of this process's control groups, in percent of one CPU.
pub fn cpu_quota() -> Option<u64> {
    cgroup::cpu_quota(|path| read(path).ok())
}

/// Allows or forbids transparent huge pages for this process.
pub fn allow_huge_pages(is_allowed: bool) -> io::Result<()> {
    Ok(rustix::thread::disable_transparent_huge_pages(!is_allowed)?)
}

/// This process's score for the OOM killer, from -1000 to 1000.
pub fn oom_score() -> io::Result<i64> {
    read(OOM_SCORE_FILE)?.trim().parse().map_err(io::Error::other)
}

/// Sets [`oom_score`]. A score below the initial one needs a privilege.
pub fn set_oom_score(score: i64) -> io::Result<()> {
    std::fs::write(OOM_SCORE_FILE, score.to_string())
}

/// A path that starts the running program again, even if an upgrade has replaced its file.
pub fn own_program() -> io::Result<PathBuf> {
    Ok("/proc/self/exe".into())
}

/// Detaches from the terminal, and goes on in a child with the same working directory. The original
/// process exits with 0. Only the calling thread survives.
pub fn daemonize() -> io::Result<()> {
    Ok(nix::unistd::daemon(true, false)?)
}

/// Gives a file its blocks up to `bytes`, so that no later write finds the file system full.
pub fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Err(rustix::io::Errno::OPNOTSUPP) => file.set_len(bytes),
        result => Ok(result?),
    }
}

/// Makes the reads and writes of a file bypass the page cache. They must then be aligned to 4 KB.
pub fn bypass_cache(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fcntl_setfl(file, rustix::fs::fcntl_getfl(file)? | OFlags::DIRECT)?)
}

/// Whether a file's content is itself in memory: on tmpfs or ramfs.
pub fn is_in_memory(file: &File) -> io::Result<bool> {
    const MAGICS: [u32; 2] = [0x0102_1994, 0x8584_58f6];
    Ok(MAGICS.contains(&(rustix::fs::fstatfs(file)?.f_type as u32)))
}
