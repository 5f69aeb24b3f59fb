//! Lets a server process use the [`super::TestDisk`] of its test, over a Unix socket.
//!
//! The real binary thus runs on a disk that the test can fail, stall and inspect, also as a cluster
//! node or a sentinel. Only a build with debug assertions calls [`attach`].
//!
//! A message is a list of byte strings. A request begins with the name of its method, and a reply
//! with an `errno`, which is 0 on success. Each call has a connection to itself, so a stalled call
//! delays no other.

mod client;
mod message;
mod service;

pub use client::attach;
pub use service::Service;

/// The environment variable that holds the path of the socket.
pub const SOCKET_VARIABLE: &str = "OCHRE_TEST_DISK";

/// The environment variable that names one sync to leave out, as `FILE:LINE` of its call.
const SKIP_VARIABLE: &str = "OCHRE_SKIP_SYNC";
