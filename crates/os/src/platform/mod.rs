//! All that only Linux has, and its fallbacks for other systems.
//!
//! `linux` and `portable` have the same items. The feature `portable` selects the fallbacks on
//! Linux too, so that they can be tested there.
//!
//! A figure that the system cannot give is `None`. A setting that it lacks fails with
//! `Unsupported`. A simulation sees no figure of the real machine.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[expect(unsafe_code, reason = "makes the system calls of asynchronous I/O")]
mod aio;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod cgroup;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod portable;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use self::aio::{read_many, reads_in_batches};
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use self::linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use self::portable::*;

/// The name of the kernel's interface behind [`crate::poll`].
pub const POLL_API: &str = if cfg!(target_os = "linux") { "epoll" } else { "kqueue" };

/// The memory of a process, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct ProcessMemory {
    /// All mappings.
    pub address_space: usize,
    /// The mappings that count for `ulimit -d`.
    pub data: Option<usize>,
    /// The pages that are in RAM.
    pub resident: usize,
    /// The resident pages that no file backs. The kernel cannot drop these.
    pub anonymous: Option<usize>,
}

/// The memory of a control group that has a limit, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct GroupMemory {
    /// The usage at which the kernel kills or stalls a process of the group.
    pub limit: usize,
    /// The memory of all its processes that the kernel cannot reclaim; 0 if it is unknown.
    pub unreclaimable: usize,
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::Shutdown;
    use std::os::unix::net::UnixStream;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use super::*;
    use crate::time::monotonic;

    #[test]
    fn many_reads_each_get_their_bytes_or_their_error() {
        let file = std::fs::File::open(std::env::current_exe().unwrap()).unwrap();
        let expected = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        let offsets = (0..100).map(|n| if n == 70 { expected.len() - 1 } else { n * 7919 });
        let mut buffers = [[0; 16]; 100];
        let pairs = offsets.zip(&mut buffers).map(|(offset, it)| (offset as u64, &mut it[..]));
        let mut reads = Vec::from_iter(pairs);

        let results = read_many(&file, &mut reads);
        assert_eq!(results.len(), 100);
        for ((offset, buffer), result) in reads.iter().zip(results) {
            let read = result.ok().map(|()| &**buffer);
            assert_eq!(read, expected[*offset as usize..].get(..16));
        }
    }

    #[test]
    fn a_hang_up_shows_behind_unread_bytes() {
        let (near, mut far) = UnixStream::pair().unwrap();
        let near = socket2::Socket::from(near);
        far.write_all(b"PING\r\n").unwrap();
        assert!(!has_hung_up(&near).unwrap());

        far.shutdown(Shutdown::Write).unwrap();
        assert!(has_hung_up(&near).unwrap());
    }

    #[test]
    fn no_wake_up_is_lost() {
        const TIMEOUT: Duration = Duration::from_secs(60);
        let turn = AtomicU32::new(0);
        let start = monotonic();

        let play = |own: u32| {
            for _ in 0..200 {
                while turn.load(Ordering::Acquire) != own {
                    futex_wait(&turn, 1 - own, TIMEOUT);
                    assert!(monotonic() < start + TIMEOUT);
                }
                turn.store(1 - own, Ordering::Release);
                futex_wake(&turn);
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(|| play(0));
            play(1);
        });
    }

    #[test]
    fn written_memory_is_resident() {
        let block = std::hint::black_box(vec![1_u8; 64 << 20]);
        let memory = process_memory().unwrap();

        assert!(block.len() < memory.resident);
        assert!(memory.resident < memory.address_space);
        assert!(memory.resident < total_memory().unwrap());
        assert!(available_memory().unwrap() < total_memory().unwrap());
    }
}
