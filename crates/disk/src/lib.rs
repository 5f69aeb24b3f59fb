//! The one door to the disk. A server, a sentinel and a backup store everything through it.
//!
//! - [`device`]: the trait `Disk`, which the operating system and the test disk implement;
//! - [`File`]: an open file;
//! - [`Replacement`] and [`replace`]: the only way to replace a file;
//! - [`Scratch`]: a file for random access, which ends with its process;
//! - [`Mode`]: the permissions of a new file;
//! - [`Marked`]: the name of a temporary file;
//! - the other functions: names and directories;
//! - [`testing`]: a disk that loses power and fails.
//!
//! **Nothing durable depends on something that is not.** A function that gives a file its final
//! name returns only when that name is durable, and a replacement syncs its content first. So the
//! order of the calls is the order on the disk. Only writes and removals are left to the kernel.
//!
//! **Failure.** After an error, the change may or may not have happened. A caller must keep all
//! files that either outcome needs.

#![forbid(unsafe_code)]

pub mod device;
mod file;
mod mark;
mod mode;
mod names;
mod replacement;
mod scratch;
mod system;
pub mod testing;

pub use device::{Metadata, Space};
pub use file::{File, read, read_text};
pub use mark::Marked;
pub use mode::Mode;
pub use names::{
    create_directory, create_directory_with, link, list, may_exist, metadata, move_file, remove,
    remove_directory, space, sync_directory, unused_name,
};
pub use replacement::{Replacement, Temporary, link_or_copy, replace, replace_private};
pub use scratch::Scratch;
