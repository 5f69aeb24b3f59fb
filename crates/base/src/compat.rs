//! `compat`: the server whose version is reported, and whose behaviour is followed where they differ.
//!
//! The command set does not depend on it: newer commands are always available.

/// The server to emulate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Compat {
    /// Emulates Redis 7.0, which reports small lists as quicklist and small string sets as
    /// hashtable.
    Redis70,
    /// Emulates Redis 7.2.
    Redis72,
    /// Emulates Redis 8.
    Redis8,
    /// Emulates Valkey 9.
    Valkey9,
}

impl Compat {
    /// Converts the directive's enum index.
    pub fn of(number: i64) -> Self {
        match number {
            0 => Self::Redis70,
            2 => Self::Redis8,
            3 => Self::Valkey9,
            _ => Self::Redis72,
        }
    }

    /// The Redis version reported to clients. Valkey mode reports 7.2.4, as Valkey does.
    pub fn redis_version(self) -> &'static str {
        match self {
            Self::Redis70 => "7.0.15",
            Self::Redis72 | Self::Valkey9 => "7.2.4",
            Self::Redis8 => "8.0.6",
        }
    }

    /// The RDB aux field that holds the writer's version.
    pub fn version_fact(self) -> &'static str {
        match self {
            Self::Valkey9 => "valkey-ver",
            _ => "redis-ver",
        }
    }

    /// The server's name in HELLO.
    pub fn server_name(self) -> &'static str {
        match self {
            Self::Valkey9 => "valkey",
            _ => "redis",
        }
    }

    /// The server's own version in HELLO, LOLWUT and scripts.
    pub fn server_version(self) -> &'static str {
        match self {
            Self::Valkey9 => VALKEY,
            _ => self.redis_version(),
        }
    }
}

/// The version of Valkey that is reported.
pub const VALKEY: &str = "9.1.2";
