//! Invokes the Lua scripts in `scripts/` by their SHA-1 digests.
//!
//! Each script documents its keys, arguments and reply, and why it is safe to run twice.

use std::sync::LazyLock;

use redis::{Cmd, FromRedisValue, ToRedisArgs, Value};

use crate::error::{Error, Result};

/// A script: its text, and the hash by which servers know it.
pub(crate) struct Script {
    text: &'static str,
    hash: LazyLock<String>,
}

/// Declares scripts by file name and flags, prepending `shared.lua` to each.
macro_rules! scripts {
    ($($name:ident = $file:literal $($flags:literal)?;)*) => {
        $(pub(crate) static $name: Script = {
            const TEXT: &str = concat!(
                "#!lua", $(" flags=", $flags,)? "\n",
                include_str!("../scripts/shared.lua"),
                include_str!(concat!("../scripts/", $file, ".lua")),
            );
            Script { text: TEXT, hash: LazyLock::new(|| redis::Script::new(TEXT).get_hash().to_owned()) }
        };)*
    };
}

// With declared flags, a server that is full or accepts no writes refuses a script before its first
// command. `allow-oom` marks the scripts that keep or end what was begun, or that free memory.
scripts! {
    LOCK_TAKE = "lock_take";
    LOCK_RENEW = "lock_renew" "allow-oom";
    LOCK_LEAVE = "lock_leave" "allow-oom";
    LINE_ENTER = "line_enter";
    LINE_RENEW = "line_renew" "allow-oom";
    LINE_EXIT = "line_exit" "allow-oom";
    RED_TAKE = "red_take";
    RED_RENEW = "red_take" "allow-oom";
    RED_LEAVE = "red_leave" "allow-oom";
    TOKEN_RAISE = "token_raise" "allow-oom";
    LATCH = "latch";
    LIMIT_BUCKET = "limit_bucket";
    LIMIT_FIXED = "limit_fixed";
    LIMIT_SLIDING = "limit_sliding";
    LIMIT_LOG = "limit_log";
    CACHE_LOAD = "cache_load";
    CACHE_LEASE = "cache_lease" "allow-oom";
    CACHE_FILL = "cache_fill";
    CACHE_MARK = "cache_mark" "allow-oom";
    CACHE_UNMARK = "cache_unmark" "allow-oom";
    CACHE_PUT = "cache_put";
    KNOWN_HAS = "known_has" "no-writes";
    KNOWN_ADD = "known_add" "allow-oom";
    KNOWN_SWITCH = "known_switch" "allow-oom";
    QUEUE_SEND = "queue_send";
    QUEUE_REPEAT = "queue_repeat";
    QUEUE_CANCEL = "queue_repeat" "allow-oom";
    QUEUE_NEXT = "queue_next" "allow-oom";
    QUEUE_DONE = "queue_done" "allow-oom";
    QUEUE_RENEW = "queue_renew" "allow-oom";
    QUEUE_COUNT = "queue_count" "no-writes";
    QUEUE_REVIVE = "queue_revive" "allow-oom";
    ONCE_BEGIN = "once_begin";
    ONCE_END = "once_end" "allow-oom";
    IDS_RESERVE = "ids_reserve";
}

/// A script with its keys and arguments.
pub(crate) struct Call {
    script: &'static Script,
    keys: Vec<String>,
    args: Vec<Vec<u8>>,
}

impl Call {
    pub(crate) fn new(script: &'static Script) -> Call {
        Call { script, keys: Vec::new(), args: Vec::new() }
    }

    pub(crate) fn key(mut self, key: impl Into<String>) -> Call {
        self.keys.push(key.into());
        self
    }

    pub(crate) fn arg(mut self, arg: impl ToRedisArgs) -> Call {
        arg.write_redis_args(&mut self.args);
        self
    }

    /// The key that selects the server.
    pub(crate) fn first_key(&self) -> &str {
        self.keys.first().map_or("", String::as_str)
    }

    pub(crate) fn by_hash(&self) -> Cmd {
        self.command("EVALSHA", &self.script.hash)
    }

    pub(crate) fn by_text(&self) -> Cmd {
        self.command("EVAL", self.script.text)
    }

    fn command(&self, name: &str, script: &str) -> Cmd {
        let mut command = redis::cmd(name);
        command.arg(script).arg(self.keys.len()).arg(&self.keys).arg(&self.args);
        command
    }
}

/// Converts a reply.
pub(crate) fn parse<T: FromRedisValue>(reply: Value) -> Result<T> {
    Ok(redis::from_redis_value(reply).map_err(redis::RedisError::from)?)
}

/// The error for a reply that no script of the kit gives.
pub(crate) fn unexpected() -> Error {
    let kind = redis::ErrorKind::UnexpectedReturnType;
    redis::RedisError::from((kind, "unexpected reply from a script")).into()
}

#[cfg(test)]
mod tests;
