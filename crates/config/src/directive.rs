//! A directive's definition: name, kind, default, flags, status and documentation.
//!
//! Each definition is one constant, built by [`row`] and its chained methods. CONFIG GET, SET and
//! REWRITE, the parser, the start-up checks and the documentation read it and nothing else.

/// The syntax of a directive's value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Kind {
    /// `yes` or `no`.
    Bool,
    /// A decimal integer.
    Int {
        /// The minimum accepted value.
        min: i64,
        /// The maximum accepted value.
        max: i64,
        /// The unit: `seconds`, `ms`, `entries`, ...; empty for a plain number.
        unit: &'static str,
    },
    /// An integer that is clamped to its range instead of rejected.
    Clamped {
        /// The lower bound to which values are clamped.
        min: i64,
        /// The upper bound to which values are clamped.
        max: i64,
        /// The value's unit; empty for a plain number.
        unit: &'static str,
    },
    /// An amount of memory in bytes: `100mb`.
    Memory {
        /// The minimum accepted size, in bytes.
        min: u64,
        /// The maximum accepted size, in bytes.
        max: u64,
    },
    /// One keyword from a list. Each keyword maps to a numeric value.
    Choice(&'static [(&'static str, i64)]),
    /// A set of keywords. The first keyword means the empty set (0); the others map to bits.
    Bits(&'static [(&'static str, i64)]),
    /// Any text.
    Text,
    /// A file name without a directory. Holds the error text for a path.
    FileName(&'static str),
    /// An announced host name: up to 255 letters, digits, hyphens and dots.
    HostName,
    /// Text that is stored unquoted in `nodes.conf`: no spaces, control characters or `,="'\`. Holds
    /// the maximum length in bytes.
    Label(usize),
    /// An IPv4 address, or the empty string.
    Ipv4,
    /// An IPv6 address, or the empty string.
    Ipv6,
    /// A permission mask, in octal, up to 0777.
    Octal,
    /// An amount of memory, or a percentage of `maxmemory`.
    MemoryOrPercent,
    /// An amount of memory, or a percentage of the container's limit.
    MemoryOrContainerShare,
    /// Addresses to listen on.
    Bind,
    /// The nodes of a group, each as `HOST:PORT`.
    Peers,
    /// Save points, as pairs of seconds and change counts.
    Save,
    /// Hard limit, soft limit and seconds for each class of clients.
    OutputLimits,
    /// Classes of keyspace events.
    Events,
    /// Three OOM score adjustments, each from -2000 to 2000.
    OomScores,
    /// Percentiles from 0 to 100.
    Percentiles,
    /// A host and a port.
    HostPort,
    /// A process title template with placeholders in braces.
    TitleTemplate,
    /// A schedule: a keyword or a number of seconds.
    Schedule,
    /// A finite number that is not negative.
    Real,
    /// A number between 0 and 1, both excluded.
    Rate,
}

impl Kind {
    /// Whether a value is written as several words.
    pub fn takes_many_words(self) -> bool {
        matches!(
            self,
            Kind::Bits(_)
                | Kind::Bind
                | Kind::Peers
                | Kind::Save
                | Kind::OutputLimits
                | Kind::OomScores
                | Kind::Percentiles
                | Kind::HostPort
        )
    }
}

/// A directive's implementation status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// Fully implemented.
    Live,
    /// Needs the named feature, which is not implemented. Non-default values are rejected, at
    /// startup and by CONFIG SET, because ignoring them would mislead.
    Later(&'static str),
    /// Any valid value is accepted and remembered, but has no effect, for the reason given; the
    /// log says so when it is set to something other than the default.
    Inert(&'static str),
}

/// The definition of one configuration directive.
#[derive(Debug, Clone, Copy)]
pub struct Directive {
    /// The name shown first and written by CONFIG REWRITE; lower case.
    pub name: &'static str,
    /// Alternative names of the directive.
    pub aliases: &'static [&'static str],
    /// The value's syntax.
    pub kind: Kind,
    /// The default value, in configuration syntax.
    pub default: &'static str,
    /// The implementation status.
    pub status: Status,
    /// Can be set only at startup.
    pub immutable: bool,
    /// The value must not appear in logs.
    pub sensitive: bool,
    /// CONFIG SET is allowed only if `enable-protected-configs` permits it.
    pub protected: bool,
    /// CONFIG GET shows the directive only by its exact name, not by a pattern.
    pub hidden: bool,
    /// CONFIG SET is refused while data is being loaded.
    pub denied_while_loading: bool,
    /// CONFIG SET applies even an unchanged value, because the file that it names may have changed.
    pub volatile: bool,
    /// The names of the actions by which the server applies a new value. Most directives are only read,
    /// and have none.
    pub actions: &'static [&'static str],
    /// Documentation in one or two sentences.
    pub doc: &'static str,
}

/// Defines an implemented directive without aliases or flags.
pub const fn row(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    doc: &'static str,
) -> Directive {
    Directive {
        name,
        aliases: &[],
        kind,
        default,
        status: Status::Live,
        immutable: false,
        sensitive: false,
        protected: false,
        hidden: false,
        denied_while_loading: false,
        volatile: false,
        actions: &[],
        doc,
    }
}

impl Directive {
    /// Sets the aliases.
    pub const fn also(mut self, aliases: &'static [&'static str]) -> Directive {
        self.aliases = aliases;
        self
    }

    /// Forbids CONFIG SET.
    pub const fn immutable(mut self) -> Directive {
        self.immutable = true;
        self
    }

    /// Keeps the value out of logs.
    pub const fn sensitive(mut self) -> Directive {
        self.sensitive = true;
        self
    }

    /// Makes CONFIG SET subject to `enable-protected-configs`.
    pub const fn protected(mut self) -> Directive {
        self.protected = true;
        self
    }

    /// Hides the directive from CONFIG GET patterns.
    pub const fn hidden(mut self) -> Directive {
        self.hidden = true;
        self
    }

    /// Forbids CONFIG SET while loading.
    pub const fn denied_while_loading(mut self) -> Directive {
        self.denied_while_loading = true;
        self
    }

    /// Applies the value on every CONFIG SET, even if unchanged.
    pub const fn volatile(mut self) -> Directive {
        self.volatile = true;
        self
    }

    /// Names what CONFIG SET has to do with a new value: rows of `ACTIONS` in the server's `start/actions.rs`.
    pub const fn actions(mut self, actions: &'static [&'static str]) -> Directive {
        self.actions = actions;
        self
    }

    /// Marks the directive as needing an unimplemented feature.
    pub const fn later(mut self, part: &'static str) -> Directive {
        self.status = Status::Later(part);
        self
    }

    /// Marks the directive as accepted but ineffective, for the given reason.
    pub const fn inert(mut self, reason: &'static str) -> Directive {
        self.status = Status::Inert(reason);
        self
    }

    /// The name and the aliases.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.name).chain(self.aliases.iter().copied())
    }
}
