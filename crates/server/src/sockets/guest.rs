//! A connection from inside the process, for the console and for recovery.
//!
//! One end of a socket pair goes to an event loop, and is an ordinary client there: ACL rules, the
//! gate, the slow log and MONITOR all apply. It has the address and the user of the person behind it,
//! so protected mode does not take it for local.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use ochre_acl::User;

/// The identity of a connection from inside the process. It speaks RESP3.
#[derive(Debug, Clone)]
pub(crate) struct Guest {
    /// The name in CLIENT LIST.
    pub(crate) name: &'static str,
    /// The remote and the local address of the external connection that this one acts for.
    pub(crate) addresses: (String, String),
    /// Protected mode would admit the external client that this connection acts for.
    pub(crate) is_local: bool,
    /// The user, who has logged in already.
    pub(crate) user: Arc<User>,
}

/// Opens client connections to the event loops from inside the process.
pub(crate) trait Entrance: Sync + std::fmt::Debug {
    /// Opens a connection. The returned end blocks.
    fn connect(&self, guest: Guest) -> io::Result<UnixStream>;
}
