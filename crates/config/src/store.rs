//! The current values of all directives.
//!
//! One value for each row of the table, found by index. This store is off the hot path and is
//! protected by a lock: CONFIG GET, SET and REWRITE work on it. The running server reads
//! [`Settings`](crate::snapshot::Settings), made from it after every change.
//!
//! `maxmemory` may be a percentage of the container's limit. The store keeps the percentage, so
//! that CONFIG REWRITE writes it. Everything else reads bytes from [`Config::maxmemory`].

use crate::directive::Status;
use crate::snapshot::AppendSync;
use crate::special::Refusal;
use crate::table::{Id, id};
use crate::value::Value;
use std::path::{Path, PathBuf};

/// The environment that defaults depend on.
#[derive(Debug, Clone)]
pub struct Environment {
    /// Cores that the process may use.
    pub cores: usize,
    /// Directory in which the server was started.
    pub dir: PathBuf,
}

/// Upper bound on the default of `io-threads`. A higher one needs a measurement on such a machine.
pub const DEFAULT_THREADS_MAX: usize = 16;

const MAXMEMORY: Id = id("maxmemory");
const RDB_COMPRESSION: Id = id("rdbcompression");
const URLS: [Id; 2] = [id("backup-url"), id("restore-url")];

fn has_password(url: &Value) -> bool {
    let Value::Text(url) = url else { return false };
    let url = String::from_utf8_lossy(url);
    let user = url.split_once("://").and_then(|(_, rest)| rest.split_once('@'));
    // A secret key may have a slash, but the name before it has none.
    user.and_then(|(user, _)| user.split_once(':')).is_some_and(|(name, _)| !name.contains('/'))
}

/// The directives with a password, each with the directive that names a file in its place.
pub const PASSWORD_FILES: [(Id, Id); 2] =
    [(id("requirepass"), id("requirepass-file")), (id("masterauth"), id("masterauth-file"))];

/// The defaults that `group-peers` changes. Three nodes without files would found an empty group after a
/// power cut.
pub(crate) static DEFAULTS_WITH_PEERS: [(Id, Value); 3] = [
    (id("min-sync-replicas"), Value::Int(1)),
    (id("appendonly"), Value::Bool(true)),
    (id("appendfsync"), Value::Int(AppendSync::Always as i64)),
];

/// A log notice about a value that was accepted but has no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// The directive that the notice concerns.
    pub id: Id,
    /// The reason the value has no effect.
    pub reason: &'static str,
}

impl std::fmt::Display for Notice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "'{}' has no effect: {}", self.id.directive().name, self.reason)
    }
}

/// The current directive values, their defaults and the path of the configuration file.
#[derive(Debug, Clone)]
pub struct Config {
    /// The current value of each directive.
    values: Vec<Value>,
    /// The default value of each directive.
    defaults: Vec<Value>,
    /// The directives that the file or the command line has set.
    pub(crate) stated: Vec<Id>,
    file: Option<PathBuf>,
    users: Vec<Vec<Vec<u8>>>,
    renames: Vec<(Vec<u8>, Vec<u8>)>,
    /// The container's memory limit in bytes, if there is one now.
    container_limit: Option<u64>,
    /// The last limit that the container has had. A percentage refers to it.
    last_container_limit: u64,
    /// The first line of each of [`PASSWORD_FILES`]. Neither CONFIG GET nor CONFIG REWRITE shows it.
    file_passwords: [Vec<u8>; 2],
}

impl Config {
    /// Creates a configuration with all default values.
    pub fn new(surroundings: &Environment) -> Config {
        let mut defaults: Vec<Value> =
            Id::all().map(|id| Value::default_of(id.directive())).collect();
        let threads = surroundings.cores.clamp(1, DEFAULT_THREADS_MAX);
        defaults[id("io-threads").index()] = Value::Int(threads as i64);
        let dir = surroundings.dir.as_os_str().as_encoded_bytes().to_vec();
        defaults[id("dir").index()] = Value::Text(dir);
        let (users, renames) = Default::default();
        Config {
            values: defaults.clone(),
            defaults,
            stated: Vec::new(),
            file: None,
            users,
            renames,
            container_limit: None,
            last_container_limit: 0,
            file_passwords: Default::default(),
        }
    }

    /// The value of `requirepass` or `masterauth`, or the password that its file has in its place.
    pub(crate) fn password(&self, id: Id) -> &[u8] {
        let index = PASSWORD_FILES.iter().position(|(plain, _)| *plain == id);
        let from_file = index.map(|index| &self.file_passwords[index][..]);
        from_file.filter(|password| !password.is_empty()).unwrap_or(self.text(id))
    }

    /// Records the first line of each of [`PASSWORD_FILES`], or nothing for one that is not set.
    pub fn set_file_passwords(&mut self, passwords: [Vec<u8>; 2]) {
        self.file_passwords = passwords;
    }

    /// The container's memory limit in bytes, if there is one.
    pub fn container_limit(&self) -> Option<u64> {
        self.container_limit
    }

    /// Records the container's memory limit. If the limit has gone, `maxmemory` keeps its bytes.
    pub fn set_container_limit(&mut self, limit: Option<u64>) {
        self.container_limit = limit;
        self.last_container_limit = limit.unwrap_or(self.last_container_limit);
    }

    /// `maxmemory` in bytes; 0 for no limit.
    pub fn maxmemory(&self) -> u64 {
        let Value::ContainerShare(percent) = self.value(MAXMEMORY) else {
            return self.bytes(MAXMEMORY);
        };
        let bytes = u128::from(self.last_container_limit) * u128::from(*percent) / 100;
        // 0 would mean no limit.
        (bytes as u64).max(1)
    }

    /// Refuses a percentage of the container's limit if there is no such limit.
    pub fn check_container_share(&self, value: &Value) -> Result<(), Refusal> {
        if matches!(value, Value::ContainerShare(_)) && self.container_limit.is_none() {
            return Err(
                "a percentage needs a memory limit of the container, and this process has \
                        none. Give the size in bytes"
                    .into(),
            );
        }
        Ok(())
    }

    /// The configuration file's absolute path, if there is a file.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Records the configuration file's absolute path.
    pub fn set_file(&mut self, path: PathBuf) {
        self.file = Some(path);
    }

    /// The `user` and `role` lines of the configuration, each split into words.
    pub fn users(&self) -> &[Vec<Vec<u8>>] {
        &self.users
    }

    /// Records the `user` and `role` lines of the configuration.
    pub fn set_users(&mut self, lines: Vec<Vec<Vec<u8>>>) {
        self.users = lines;
    }

    /// The `rename-command` lines as old and new names. An empty new name disables the command.
    pub fn renames(&self) -> &[(Vec<u8>, Vec<u8>)] {
        &self.renames
    }

    /// Records the `rename-command` lines of the configuration.
    pub fn set_renames(&mut self, lines: Vec<(Vec<u8>, Vec<u8>)>) {
        self.renames = lines;
    }

    /// The value of a directive.
    #[inline]
    pub fn value(&self, id: Id) -> &Value {
        &self.values[id.index()]
    }

    /// The default of a directive on this machine, and with the present `group-peers`. A change of that
    /// list changes no other value, so CONFIG REWRITE then writes those that are no longer defaults.
    pub fn default_value(&self, id: Id) -> &Value {
        let with_peers =
            DEFAULTS_WITH_PEERS.iter().find(|(other, _)| *other == id && self.has_peers());
        with_peers.map_or(&self.defaults[id.index()], |(_, value)| value)
    }

    /// Whether `group-peers` is set.
    pub(crate) fn has_peers(&self) -> bool {
        matches!(self.value(const { id("group-peers") }), Value::List(peers) if !peers.is_empty())
    }

    /// Whether the file or the command line has set a directive, even to its default.
    pub fn is_stated(&self, id: Id) -> bool {
        self.stated.contains(&id)
    }

    /// Whether a directive has its default.
    pub fn is_default(&self, id: Id) -> bool {
        self.value(id) == self.default_value(id)
    }

    /// Replaces a directive's value and returns the previous one. The value must be of the
    /// directive's kind; no rule is checked (CONFIG SET is in [`get_set`](crate::get_set)).
    pub fn replace(&mut self, id: Id, value: Value) -> Value {
        std::mem::replace(&mut self.values[id.index()], value)
    }

    /// The text that CONFIG GET shows.
    pub fn show(&self, id: Id) -> Vec<u8> {
        if id == MAXMEMORY {
            // Tools read this value as a number.
            return self.maxmemory().to_string().into_bytes();
        }
        self.value(id).show(id.directive().kind)
    }

    /// Checks a value against the directive's implementation status. Returns a notice if it has no
    /// effect.
    pub(crate) fn admit(&self, id: Id, value: &Value) -> Result<Option<Notice>, Refusal> {
        if value == self.default_value(id) {
            return Ok(None);
        }
        match id.directive().status {
            Status::Live if id == RDB_COMPRESSION && matches!(value, Value::Int(3..)) => {
                Ok(Some(Notice { id, reason: "snapshots are compressed as with `yes`" }))
            }
            // The log and INFO show these URLs.
            Status::Live if URLS.contains(&id) && has_password(value) => {
                Err("a URL takes no password. Credentials come from the environment".into())
            }
            Status::Live => Ok(None),
            Status::Inert(reason) => Ok(Some(Notice { id, reason })),
            Status::Later(part) => Err(format!(
                "only the default is supported yet: {part} would be needed. Remove this directive"
            )
            .into()),
        }
    }

    /// The value of a yes-or-no directive.
    pub fn boolean(&self, id: Id) -> bool {
        match self.value(id) {
            Value::Bool(value) => *value,
            other => mismatch(id, other),
        }
    }

    /// Returns the value of an integer, choice or permission mask directive.
    pub fn int(&self, id: Id) -> i64 {
        match self.value(id) {
            Value::Int(value) => *value,
            other => mismatch(id, other),
        }
    }

    /// Returns the value of a memory size directive, in bytes.
    pub fn bytes(&self, id: Id) -> u64 {
        match self.value(id) {
            Value::Memory(value) => *value,
            other => mismatch(id, other),
        }
    }

    /// Returns the value of a text directive.
    pub fn text(&self, id: Id) -> &[u8] {
        match self.value(id) {
            Value::Text(value) => value,
            other => mismatch(id, other),
        }
    }
}

/// Panics because an accessor does not match the directive's kind. The test that builds the default
/// settings detects this bug.
#[cold]
pub(crate) fn mismatch(id: Id, value: &Value) -> ! {
    panic!("the value of '{}' is {value:?}", id.directive().name)
}
