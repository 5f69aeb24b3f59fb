//! The fallbacks for systems other than Linux. They suit development, and some are slower.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use parking_lot::{Condvar, Mutex};
use rustix::net::{Protocol, SendFlags};
use rustix::time::ClockId;
use socket2::Socket;
use sysinfo::{MemoryRefreshKind, ProcessRefreshKind, ProcessesToUpdate, System};

use super::{GroupMemory, ProcessMemory};
use crate::simulation;

/// Whether this build has the fallbacks.
pub const IS_PORTABLE: bool = true;
/// There is no protocol for Multipath TCP.
pub const MPTCP: Option<Protocol> = None;

/// On macOS, this clock goes on while the machine sleeps.
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Monotonic;
/// A Rust program ignores SIGPIPE from its start.
pub(crate) const SEND_FLAGS: SendFlags = SendFlags::empty();

/// The queue of the threads that wait on a word. Several words share one.
fn queue_of(word: &AtomicU32) -> &'static (Mutex<()>, Condvar) {
    // The length is a prime, because the words are aligned.
    static QUEUES: [(Mutex<()>, Condvar); 61] = [const { (Mutex::new(()), Condvar::new()) }; 61];
    &QUEUES[word.as_ptr().addr() % QUEUES.len()]
}

pub(crate) fn futex_wait(word: &AtomicU32, expected: u32, timeout: Duration) {
    let (lock, woken) = queue_of(word);
    let mut guard = lock.lock();
    if word.load(Ordering::Relaxed) == expected {
        woken.wait_for(&mut guard, timeout);
    }
}

pub(crate) fn futex_wake(word: &AtomicU32) {
    let (lock, woken) = queue_of(word);
    // A waiter holds the lock from its look at the word until it sleeps.
    drop(lock.lock());
    woken.notify_all();
}

pub(crate) fn accept(listener: &Socket) -> io::Result<Socket> {
    let (socket, _) = listener.accept()?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Asks a new poller, because a peek would not see the end behind unread bytes.
pub(crate) fn has_hung_up(socket: &Socket) -> io::Result<bool> {
    let mut poll = Poll::new()?;
    poll.registry().register(&mut SourceFd(&socket.as_raw_fd()), Token(0), Interest::READABLE)?;

    let mut events = Events::with_capacity(1);
    poll.poll(&mut events, Some(Duration::ZERO))?;
    Ok(events.iter().any(|event| event.is_read_closed() || event.is_error()))
}

/// Fails: Unix sockets have no abstract namespace.
pub fn abstract_address(_name: &str) -> io::Result<SocketAddr> {
    Err(ErrorKind::Unsupported.into())
}

/// The kernel's ID of a thread is unknown.
pub fn thread_id() -> Option<i32> {
    None
}

/// The CPU time of another thread is unknown.
pub fn cpu_time_of(_thread: i32) -> Option<Duration> {
    None
}

/// A thread's separate times in the kernel and in user mode are unknown, unless it is simulated.
pub fn thread_usage() -> Option<(i64, i64)> {
    simulation::is_on().then_some((0, 0))
}

/// The idle time of the CPUs is unknown.
pub fn idle_time() -> Option<Duration> {
    None
}

/// Ignores the hint to stay on one CPU.
pub fn pin_to_cpu(_nth: Option<usize>) {}

fn system() -> Option<System> {
    if simulation::is_on() { None } else { System::new().ok() }
}

/// A figure of the machine's memory, in bytes. `sysinfo` gives 0 for an unknown one.
fn machine_memory(figure: fn(&System) -> u64) -> Option<usize> {
    let mut system = system()?;
    system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
    Some(figure(&system) as usize).filter(|bytes| *bytes > 0)
}

/// The memory of the machine, in bytes.
pub fn total_memory() -> Option<usize> {
    machine_memory(System::total_memory)
}

/// The memory that the machine can give without swapping, in bytes.
pub fn available_memory() -> Option<usize> {
    machine_memory(System::available_memory)
}

/// The swap space that the machine has left, in bytes.
pub fn free_swap() -> Option<usize> {
    machine_memory(System::free_swap)
}

/// The pages of this process that are swapped out are unknown.
pub fn swapped_memory() -> Option<usize> {
    None
}

/// The memory of this process.
pub fn process_memory() -> Option<ProcessMemory> {
    let mut system = system()?;
    let pid = sysinfo::get_current_pid().ok()?;
    let wanted = ProcessRefreshKind::nothing().without_tasks().with_memory();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, wanted);

    let process = system.process(pid)?;
    Some(ProcessMemory {
        address_space: process.virtual_memory() as usize,
        data: None,
        resident: process.memory() as usize,
        anonymous: None,
    })
}

/// There are no control groups.
pub fn limited_groups() -> Vec<GroupMemory> {
    Vec::new()
}

/// There is no quota without control groups.
pub fn cpu_quota() -> Option<u64> {
    None
}

/// Fails: there are no transparent huge pages.
pub fn allow_huge_pages(_is_allowed: bool) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// Fails: there is no OOM killer.
pub fn oom_score() -> io::Result<i64> {
    Err(ErrorKind::Unsupported.into())
}

/// Fails: there is no OOM killer.
pub fn set_oom_score(_score: i64) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// The path of the running program. After an upgrade, it leads to the new version.
pub fn own_program() -> io::Result<PathBuf> {
    std::env::current_exe()
}

/// Detaches from the terminal, and goes on in a child with the same working directory. The original
/// process exits with 0. Only the calling thread survives.
pub fn daemonize() -> io::Result<()> {
    fork::daemon(true, false).map(drop)
}

/// Only sets the file's length, so a later write may find the file system full.
pub fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    file.set_len(bytes)
}

/// Fails: all reads and writes use the page cache.
pub fn bypass_cache(_file: &File) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// No file system is known to be memory.
pub fn is_in_memory(_file: &File) -> io::Result<bool> {
    Ok(false)
}

/// [`read_many`] runs one read at a time.
pub fn reads_in_batches() -> bool {
    false
}

/// Fills each buffer from its offset in `file`.
pub fn read_many(file: &File, reads: &mut [(u64, &mut [u8])]) -> Vec<io::Result<()>> {
    reads.iter_mut().map(|(offset, buffer)| file.read_exact_at(buffer, *offset)).collect()
}
