//! The state machine's outputs, which must be executed in order.

use ochre_base::trace::Trace;

use crate::link::LinkId;

/// The severity of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// For debugging; not published.
    Debug,
    /// Detail that operators rarely need.
    Verbose,
    /// A normal but significant event.
    Notice,
    /// Needs attention; notification scripts run.
    Warning,
}

/// An action for the driver to execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Connect; then call [`connected`](crate::Sentinel::connected) or
    /// [`disconnected`](crate::Sentinel::disconnected).
    Open {
        /// ID of the new link.
        link: LinkId,
        /// IP address.
        ip: String,
        /// TCP port.
        port: u16,
    },
    /// Look a host name up without blocking, and pass the answer to [`crate::Sentinel::resolved`].
    Resolve {
        /// The host name.
        host: String,
    },
    /// Close a link, and report no further events for it.
    Close {
        /// The link's ID.
        link: LinkId,
    },
    /// Send an encoded request.
    Send {
        /// ID of the link to send on.
        link: LinkId,
        /// The RESP-encoded request.
        request: Vec<u8>,
    },
    /// Log an event and, except at debug level, publish it on the channel named after it.
    Event {
        /// The event's severity.
        level: Level,
        /// The event's name, such as `+sdown`.
        name: String,
        /// The event's message.
        text: String,
    },
    /// Pass an event to the simulator. Occurs only in a simulation.
    Trace(Trace),
    /// Write and fsync the configuration before executing any later output.
    Persist,
    /// Start a script, without waiting for it.
    Run {
        /// Job ID with which the driver reports the script's exit.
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
