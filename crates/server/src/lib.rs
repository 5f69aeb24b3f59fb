//! An in-memory data store that speaks the protocols of Redis, as a library: [`Ochre`] runs it in this process. The
//! program `ochre-server` is the same server with a process of its own.

mod allocator;
mod background;
mod boot;
mod check;
mod clock;
mod cluster;
mod connection;
mod crash;
mod defrag;
mod embedded;
mod event_loop;
mod fault;
mod host;
mod huge_pages;
#[cfg(feature = "in-process")]
mod in_process;
mod instance;
mod link;
mod listening;
mod log;
mod maintenance;
mod oom_score;
mod open_files;
mod persist;
mod private_folder;
mod running;
mod sentinel;
mod serve;
mod signals;
mod supervise;
mod syslog;
#[cfg(test)]
mod testing;
mod text_file;
mod title;
mod tls;

pub use allocator::Allocator;
pub use boot::run as run_program;
pub use embedded::Ochre;

/// Tests use the same counting allocator as the binary.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;
