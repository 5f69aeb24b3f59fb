//! The engine's side of sentinel mode.
//!
//! A sentinel is this server with a smaller command table and no data. Its state machine and its links
//! belong to the process, which attaches them before the first client comes.

use ochre_observe::report::Report;
use ochre_resp::Reply;

/// The sentinel that a process runs. Its methods may wait for a write of the configuration file.
pub trait Sentinel: Sync {
    /// Runs SENTINEL, PUBLISH or ROLE. The arity is right.
    fn command(&self, args: &[&[u8]], reply: &mut Reply<'_>);

    /// Adds the fields of the section `Sentinel`.
    fn describe(&self, report: &mut Report);

    /// Whether the sentinel is in TILT mode, in which it decides nothing.
    fn is_tilted(&self) -> bool;
}
