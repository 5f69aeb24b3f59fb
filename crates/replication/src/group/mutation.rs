//! The mistakes of the model, which tests plant to show that their checks can fail.

/// A deliberate bug. Each one breaks a rule of `docs/internals/sync.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// Compares positions by their offsets alone.
    ByOffset,
    /// Takes the leader's term at the handshake, before it has the leader's roster.
    TermOnConnect,
    /// Counts the acknowledgements of nodes that are no members.
    CountStrangers,
    /// Still acknowledges the old leader after a promise.
    AckAfterPromise,
    /// Promises one term to two nodes.
    PromiseTwice,
    /// Leads with the data that it has.
    NoCopy,
    /// Counts promises by the roster from before its copy.
    OldRoster,
    /// Loads a snapshot that is older than its data.
    OlderSnapshot,
    /// Promises in the middle of a full synchronization.
    PromiseEmpty,
    /// Keeps its ID although it has restarted with less data.
    KeepId,
    /// Forgets its promise in a restart.
    ForgetPromise,
    /// Removes one member and adds another in a single roster.
    SwapAtOnce,
    /// Writes a roster before the previous one is safe.
    ChangeEarly,
    /// Changes the members before the first roster of its term is safe.
    FirstUnsafe,
    /// Serves without a lease.
    NoLease,
    /// Promises while it is bound.
    PromiseInLease,
}

impl Mutation {
    /// All bugs.
    pub const ALL: [Self; 16] = [
        Self::ByOffset,
        Self::TermOnConnect,
        Self::CountStrangers,
        Self::AckAfterPromise,
        Self::PromiseTwice,
        Self::NoCopy,
        Self::OldRoster,
        Self::OlderSnapshot,
        Self::PromiseEmpty,
        Self::KeepId,
        Self::ForgetPromise,
        Self::SwapAtOnce,
        Self::ChangeEarly,
        Self::FirstUnsafe,
        Self::NoLease,
        Self::PromiseInLease,
    ];

    /// The bug with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|bug| format!("{bug:?}") == name)
    }
}
