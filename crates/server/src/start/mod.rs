//! Puts a server together, starts it and stops it.
//!
//! - [`boot`]: the arguments of the program `ochre-server`;
//! - [`serve`]: that program, from its configuration to its exit;
//! - [`embedded`]: a server in another program's process;
//! - [`running`]: the sockets, data and threads of both;
//! - [`host`]: the services that the engine gets from the process;
//! - [`actions`]: what CONFIG SET does to the process.

mod actions;
pub(crate) mod boot;
pub(crate) mod embedded;
mod host;
pub(crate) mod running;
pub(crate) mod serve;
