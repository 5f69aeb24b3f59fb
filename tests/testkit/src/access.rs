//! Logins: the servers under test ask for a password, and the clients of the tests know it.
//!
//! Tests use a password, as production does. This exposes internal clients that do not log in:
//! links to other servers, and the replay of files. Each server that this crate starts by name gets
//! a password, which it also uses to log in to its primary. A server whose options set up users
//! gets none ([`NO_PASSWORD`]).
//!
//! With `OCHRE_DEFAULT_USER=off` the default user is off instead, and clients log in as another one.
//!
//! [`Client::try_connect`](crate::Client::try_connect) knows the servers by their ports. A server without a TCP port
//! is reached by its unix socket.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The password of all servers.
const PASSWORD: &str = "sesame";

/// The user that tests log in as when the default user is disabled.
const USER: &str = "tester";

/// Server options that disable the password, for clients without credentials and for login tests.
pub const NO_PASSWORD: [&str; 2] = ["--requirepass", ""];

/// Options of a server with a password.
const WITH_PASSWORD: &[&str] = &["--requirepass", PASSWORD, "--masterauth", PASSWORD];

/// Options of a server whose default user is off.
#[rustfmt::skip]
const OTHER_USER: &[&str] = &[
    "--user", USER, "on", ">sesame", "~*", "&*", "+@all",
    "--user", "default", "off",
    "--masteruser", USER, "--masterauth", PASSWORD,
];

/// Options that configure authentication.
const USERS: [&str; 4] = ["--requirepass", "--user", "--aclfile", "--sentinel"];

/// The connection settings for a server.
#[derive(Debug, Clone, Default)]
pub(crate) struct Access {
    /// User and password.
    pub(crate) login: Option<(&'static str, &'static str)>,
    /// The unix socket of a server that has no TCP port for plain connections.
    pub(crate) socket: Option<PathBuf>,
    /// The directory of the server that has registered these settings, if this crate has started it.
    pub(crate) owner: Option<PathBuf>,
}

/// Connection settings of the running servers, by port.
static SERVERS: Mutex<BTreeMap<u16, Access>> = Mutex::new(BTreeMap::new());

fn servers() -> MutexGuard<'static, BTreeMap<u16, Access>> {
    SERVERS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The connection settings for the server on a port.
pub(crate) fn find(port: u16) -> Access {
    servers().get(&port).cloned().unwrap_or_default()
}

/// The user and password for the test server on `port`; `None` if its options configure users.
pub fn login(port: u16) -> Option<(&'static str, &'static str)> {
    find(port).login
}

/// Options that require the test login and use it for replication, for manually started servers.
pub fn login_options() -> &'static [&'static str] {
    of(&[]).1
}

/// Sets whether clients log in at a manually started server, which has the [`login_options`].
pub fn set_login(port: u16, is_required: bool) {
    if is_required { note(port, of(&[]).0) } else { forget(port) }
}

/// Registers the connection settings of a starting server.
pub(crate) fn note(port: u16, access: Access) {
    servers().insert(port, access);
}

/// Unregisters the server on `port`.
pub(crate) fn forget(port: u16) {
    servers().remove(&port);
}

/// Unregisters `port` only for the server in `dir`. If that server has exited earlier, another may
/// have the port by now.
pub(crate) fn forget_own(port: u16, dir: &std::path::Path) {
    servers().retain(|other, access| *other != port || access.owner.as_deref() != Some(dir));
}

/// The connection settings for a server with these options, and the extra options that it needs.
pub(crate) fn of(options: &[&str]) -> (Access, &'static [&'static str]) {
    let value = |name: &str| {
        let at = options.iter().rposition(|option| *option == name)?;
        options.get(at + 1).copied()
    };
    let socket = value("--unixsocket").filter(|_| value("--port") == Some("0"));
    let socket =
        socket.map(|socket| PathBuf::from(value("--dir").unwrap_or_default()).join(socket));
    let has_file = options.first().is_some_and(|option| !option.starts_with('-'));
    let (login, guard) = if has_file || options.iter().any(|option| USERS.contains(option)) {
        (None, &[][..])
    } else if std::env::var("OCHRE_DEFAULT_USER").as_deref() == Ok("off") {
        (Some((USER, PASSWORD)), OTHER_USER)
    } else {
        (Some(("default", PASSWORD)), WITH_PASSWORD)
    };
    (Access { login, socket, owner: None }, guard)
}
