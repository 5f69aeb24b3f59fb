//! Linux's asynchronous I/O, with which one thread gives the disk many reads at once.
//!
//! A direct read costs a fifth of the CPU time in such a batch. io_uring would gain little more, and Docker's
//! default profile forbids it. Sources: io_setup(2), io_submit(2), io_getevents(2).

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use nix::libc::{SYS_io_destroy, SYS_io_getevents, SYS_io_setup, SYS_io_submit, c_long, syscall};

/// The most reads that one thread has under way.
const DEPTH: usize = 64;

/// The kernel's `struct iocb`. The opcode of a read is 0.
#[derive(Default)]
#[repr(C)]
struct Request {
    data: u64,
    key_and_flags: u64,
    opcode_and_priority: u32,
    descriptor: u32,
    buffer: u64,
    bytes: u64,
    offset: u64,
    reserved: [u64; 2],
}

/// The kernel's `struct io_event`.
#[derive(Default, Clone, Copy)]
#[repr(C)]
struct Event {
    data: u64,
    request: u64,
    result: i64,
    second_result: i64,
}

/// A thread's queue in the kernel.
struct Context(usize);

thread_local! {
    static CONTEXT: Option<Context> = Context::new();
}

impl Context {
    fn new() -> Option<Self> {
        let mut id = 0_usize;
        // SAFETY: the call writes one word, at the address of `id`.
        let status = unsafe { syscall(SYS_io_setup, DEPTH as c_long, &raw mut id) };
        (status == 0).then(|| Self(id))
    }

    /// Runs up to [`DEPTH`] reads. Returns the results of the first ones, which the kernel has accepted.
    fn run(&self, file: &File, reads: &mut [(u64, &mut [u8])]) -> Vec<io::Result<()>> {
        let request = |(index, (offset, buffer)): (usize, &mut (u64, &mut [u8]))| Request {
            data: index as u64,
            descriptor: file.as_raw_fd() as u32,
            buffer: buffer.as_mut_ptr().expose_provenance() as u64,
            bytes: buffer.len() as u64,
            offset: *offset,
            ..Request::default()
        };
        let mut requests = Vec::from_iter(reads.iter_mut().enumerate().map(request));
        let pointers = Vec::from_iter(requests.iter_mut().map(std::ptr::from_mut));
        let mut events = [Event::default(); DEPTH];

        // SAFETY: each request names a buffer that is borrowed until this function returns, and it returns only
        // when the kernel has reported the end of each accepted read.
        let accepted = unsafe { syscall(SYS_io_submit, self.0, pointers.len(), pointers.as_ptr()) };
        let accepted = accepted.max(0) as usize;
        let mut ended = 0;
        while ended < accepted {
            let left = accepted - ended;
            let no_timeout = 0_usize;
            let into = events[ended..].as_mut_ptr();
            // SAFETY: the kernel writes at most `left` events, and the caller passes at most `DEPTH` reads.
            match unsafe { syscall(SYS_io_getevents, self.0, left, left, into, no_timeout) } {
                count @ 0.. => ended += count as usize,
                _ if io::Error::last_os_error().kind() == ErrorKind::Interrupted => {}
                // Only a wrong argument fails otherwise. Unwinding would free buffers that the kernel still fills.
                _ => std::process::abort(),
            }
        }

        let events = &mut events[..accepted];
        events.sort_unstable_by_key(|event| event.data);
        let result = |(event, request): (&Event, &Request)| match event.result {
            errno @ ..0 => Err(io::Error::from_raw_os_error(-errno as i32)),
            bytes if bytes as u64 == request.bytes => Ok(()),
            _ => Err(ErrorKind::UnexpectedEof.into()),
        };
        events.iter().zip(&requests).map(result).collect()
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        // SAFETY: the call takes an integer, and no read is under way.
        let status = unsafe { syscall(SYS_io_destroy, self.0) };
        debug_assert_eq!(status, 0, "the kernel knows the context");
    }
}

/// Whether [`read_many`] runs its reads at the same time, if the file bypasses the page cache.
pub fn reads_in_batches() -> bool {
    CONTEXT.with(Option::is_some)
}

/// Fills each buffer from its offset in `file`.
pub fn read_many(file: &File, reads: &mut [(u64, &mut [u8])]) -> Vec<io::Result<()>> {
    let mut results = Vec::with_capacity(reads.len());
    for batch in reads.chunks_mut(DEPTH) {
        let run = |context: &Option<Context>| context.as_ref().map(|it| it.run(file, batch));
        let accepted = CONTEXT.with(run).unwrap_or_default();
        let rest = batch[accepted.len()..].iter_mut();
        results.extend(accepted);
        results.extend(rest.map(|(offset, buffer)| file.read_exact_at(buffer, *offset)));
    }
    results
}
