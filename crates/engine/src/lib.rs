//! Executes commands, without I/O. Read the modules from the bottom up:
//!
//! | layer | modules | content |
//! |---|---|---|
//! | 1 | [`state`] | data that all threads share |
//! | 2 | [`engine`], [`host`], [`worker`], [`session`], [`context`] | one server, its process, one thread, one client, one command |
//! | 3 | [`actions`] | operations on those that run no command |
//! | 4 | [`request`], [`maintenance`], [`cluster`] | the path of a command; eviction; routing and slot migration |
//! | 5 | [`report`] | the fields of INFO |
//! | 6 | [`commands`] | handlers of commands that act on the session or the server |
//!
//! Handlers of commands on keys are in `ochre-families`. `testing` stands in for a server in the kit's tests.

#![forbid(unsafe_code)]
#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start real threads"))]

pub mod actions;
pub mod cluster;
pub mod commands;
pub mod context;
pub mod docs;
pub mod engine;
pub mod host;
pub mod maintenance;
pub mod report;
pub mod request;
pub mod session;
pub mod state;
pub mod testing;
pub mod version;
pub mod worker;
