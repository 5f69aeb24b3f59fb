//! The state machine's outputs, which must be executed in order.

use crate::link::LinkId;

/// The severity of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// For debugging; not published.
    Debug,
    /// Rarely of interest.
    Verbose,
    /// Ordinary.
    Notice,
    /// Needs attention; notification scripts run.
    Warning,
}

/// One thing to be done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Connect; then say [`connected`](crate::Sentinel::connected) or
    /// [`disconnected`](crate::Sentinel::disconnected).
    Open {
        /// The link's number.
        link: LinkId,
        /// IP address.
        ip: String,
        /// TCP port.
        port: u16,
    },
    /// Close a link, and report no further events for it.
    Close {
        /// The link's ID.
        link: LinkId,
    },
    /// Send an encoded request.
    Send {
        /// On this link.
        link: LinkId,
        /// The bytes.
        request: Vec<u8>,
    },
    /// Log, and publish on the channel of the event's name unless it is of level debug.
    Event {
        /// The event's severity.
        level: Level,
        /// The event: `+sdown`.
        name: String,
        /// The event's message.
        text: String,
    },
    /// Write and fsync the configuration before executing any later output.
    Persist,
    /// Start a script, without waiting for it.
    Run {
        /// Number to report its end by.
        job: u64,
        /// Path and arguments.
        argv: Vec<String>,
    },
    /// Kill a script that runs too long.
    Kill {
        /// The script's job ID.
        job: u64,
    },
    /// End the process at once: a simulated failure (SENTINEL SIMULATE-FAILURE).
    Crash,
}
