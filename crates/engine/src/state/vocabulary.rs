//! Finds the commands in the stream that a replica of Redis or Valkey is known to lack.
//!
//! Such a replica drops the command with its whole transaction, and still acknowledges it. So the primary
//! reads the names in the bytes that it sends. That costs nothing without such a replica, and it sees the
//! commands as they were logged. A replica of Redis states no version, so it lacks only what no release has.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

use ochre_command::spec::{CommandSpec, Group};
use ochre_os::sync::Mutex;

use super::registry::Registry;
use super::transfer::ReplicaVersion;

/// The newest released version of Redis.
const REDIS_RELEASED: (u32, u32) = (8, 10);
/// The last version of Redis that Valkey shares.
const FORK: (u32, u32) = (7, 2);
/// More bytes than the name of a command has.
const NAME_MAX: usize = 64;

/// A set of [`ReplicaVersion`]s, with one bit for each.
#[derive(Debug, Clone, Copy, Default)]
pub struct Versions(u8);

impl Versions {
    /// The versions that are known to lack a command.
    pub(crate) fn lacking(spec: &CommandSpec) -> Self {
        use ReplicaVersion::{OlderRedis, Unknown, Valkey8, Valkey90, Valkey91};
        let all = [Unknown, OlderRedis, Valkey8, Valkey90, Valkey91].into_iter();
        Self(all.filter(|it| lacks(*it, spec)).fold(0, |bits, it| bits | 1 << it as u8))
    }

    fn has(self, version: ReplicaVersion) -> bool {
        self.0 & 1 << version as u8 != 0
    }
}

/// The knowledge of which replicas of Redis or Valkey have dropped a write. It outlasts their connections.
#[derive(Debug, Default)]
pub(crate) struct Dropped {
    /// By a replica's address: whether it has dropped a write since its last snapshot from this server.
    by_address: Mutex<BTreeMap<(String, u16), bool>>,
    /// The [`Versions`] that lack a command which this server has had from its primary or its AOF.
    replayed: AtomicU8,
}

impl Dropped {
    /// Notes a command that replicas have had from an earlier primary, or from an earlier process.
    #[inline]
    pub(crate) fn note_replayed(&self, lacking: Versions) {
        if lacking.0 != 0 && lacking.0 & !self.replayed.load(Relaxed) != 0 {
            self.replayed.fetch_or(lacking.0, Relaxed);
        }
    }

    /// Notes that a replica has dropped a write, or that it gets a snapshot.
    pub(crate) fn set(&self, address: (String, u16), has_dropped: bool) {
        self.by_address.lock().insert(address, has_dropped);
    }

    /// Whether a replica that resumes the stream has dropped a write. One that is new to this server has
    /// followed the same history, so it has met the same commands.
    pub(crate) fn includes(&self, address: &(String, u16), version: ReplicaVersion) -> bool {
        let known = self.by_address.lock().get(address).copied();
        known.unwrap_or_else(|| Versions(self.replayed.load(Relaxed)).has(version))
    }
}

/// Reads one replica's stream, which may arrive in any pieces.
#[derive(Debug, Default)]
pub struct Vocabulary {
    version: ReplicaVersion,
    /// The length of an argument, while its digits are read.
    length: Option<usize>,
    /// The bytes up to the end of the current argument's line.
    left: usize,
    /// The current or next argument is the name of a command.
    is_name: bool,
    name: Vec<u8>,
}

impl Vocabulary {
    /// Begins at the start of a command.
    pub(crate) fn of(version: ReplicaVersion) -> Self {
        Self { version, ..Self::default() }
    }

    /// Reads the next bytes of the stream. Returns the first command in them that the replica lacks.
    pub(crate) fn first_lacking(
        &mut self,
        registry: &Registry,
        mut bytes: &[u8],
    ) -> Option<&'static str> {
        while let [first, rest @ ..] = bytes {
            if self.left == 0 {
                self.read_header(*first);
                bytes = rest;
                continue;
            }

            let part;
            (part, bytes) = bytes.split_at(self.left.min(bytes.len()));
            self.left -= part.len();
            if self.is_name {
                self.name.extend(part.iter().take(NAME_MAX - self.name.len()));
            }
            if self.left == 0
                && std::mem::take(&mut self.is_name)
                && let Some(row) = registry.find(self.name.trim_ascii_end())
                && row.lacked_by.has(self.version)
            {
                return Some(row.spec.name);
            }
        }
        None
    }

    fn read_header(&mut self, byte: u8) {
        match byte {
            b'*' => {
                self.is_name = true;
                self.name.clear();
            }
            b'$' => self.length = Some(0),
            b'0'..=b'9' => {
                let digit = usize::from(byte - b'0');
                self.length = self.length.map(|it| it.saturating_mul(10).saturating_add(digit));
            }
            b'\n' => self.left = self.length.take().map_or(0, |it| it.saturating_add(2)),
            _ => {}
        }
    }
}

fn lacks(version: ReplicaVersion, spec: &CommandSpec) -> bool {
    let mut numbers = spec.since.split('.').map(|number| number.parse().unwrap_or(0));
    let since: (u32, u32) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));

    // The versions from 9 on are Valkey's.
    match (version, since) {
        (ReplicaVersion::Unknown | ReplicaVersion::OlderRedis, _) => {
            since > REDIS_RELEASED && since.0 < 9
        }
        // A module may bring the commands that have a prefix.
        _ if since <= FORK || spec.name.contains('.') => false,
        (ReplicaVersion::Valkey8, _) => true,
        (ReplicaVersion::Valkey90, (9, minor)) => minor > 0,
        (_, (9, _)) => false,
        // Valkey 9 has the TTLs of hash fields.
        _ => spec.group != Group::Hash || since > (8, 0),
    }
}
