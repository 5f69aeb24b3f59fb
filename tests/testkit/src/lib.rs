//! Starts servers, talks to them and compares them, for tests and for `bench/`.
//!
//! * [`server`]: a server process (Ochre or a peer) on a free loopback port in a directory of its
//!   own, ready when it answers, killed by its process id when dropped;
//! * `access`: passwords, which all servers ask for and all clients know by default;
//! * [`dir`]: a directory for the files of one test, which outlives its servers;
//! * [`cgroup`]: a memory control group, in which the kernel can kill a server;
//! * [`resident`]: the peak of a server's resident memory;
//! * [`port`]: ports that no earlier server of this process has had;
//! * [`raw`]: a client that shows every byte and every type of a reply;
//! * [`line`](mod@line): words of a command line, as redis-cli reads them, and replies as short text;
//! * [`generator`]: calls of every command with every option, and a comparison of all data;
//! * [`sample`]: a key of every type, and arbitrary commands on them;
//! * [`scenario`]: scripts with expected replies, for a server or the test bench;
//! * [`oracle`]: the same script against Ochre and a real server, compared reply by reply;
//! * [`transcript`]: the recorded replies that stand in for such a server;
//! * [`linear`], [`model`]: a checker of recorded histories, and its sequential model;
//! * [`simulation`], [`child`], [`time`]: the same test on real or on simulated processes;
//! * [`tier`]: what a test may use in `cargo test`, and what only in the second tier.
//!
//! Any error fails the test: the functions panic with the request, the reply and, through
//! [`server::Server`], the process's log. Functions that return errors say so.
//!
//! This crate reads the clock and starts threads and processes; the server does not depend on it.
#![forbid(unsafe_code)]

mod access;
pub mod cgroup;
pub mod child;
pub mod dir;
pub mod generator;
pub mod line;
pub mod linear;
pub mod model;
pub mod oracle;
pub mod port;
pub mod raw;
pub mod resident;
pub mod sample;
pub mod scenario;
pub mod server;
pub mod simulation;
pub mod tier;
pub mod time;
pub mod transcript;

pub use access::{NO_PASSWORD, login, login_options, set_login};
pub use cgroup::ControlGroup;
pub use dir::TempDir;
pub use ochre_resp::parse::Value;
pub use ochre_resp::push_command;
pub use port::free_port;
pub use raw::Client;
pub use server::{Program, Server};
