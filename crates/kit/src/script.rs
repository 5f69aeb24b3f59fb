//! Invokes the Lua scripts in `scripts/` by their SHA-1 digests.
//!
//! Each script documents its keys, arguments and reply, and why it is safe to run twice.

use std::sync::LazyLock;

use redis::{Cmd, ToRedisArgs};

/// A script: its text, and the hash by which servers know it.
pub(crate) struct Script {
    text: &'static str,
    hash: LazyLock<String>,
}

/// Declares scripts by file name, prepending `shared.lua` to each.
macro_rules! scripts {
    ($($name:ident = $file:literal;)*) => {
        $(pub(crate) static $name: Script = {
            const TEXT: &str = concat!(
                include_str!("scripts/shared.lua"),
                include_str!(concat!("scripts/", $file, ".lua")),
            );
            Script { text: TEXT, hash: LazyLock::new(|| redis::Script::new(TEXT).get_hash().to_owned()) }
        };)*
    };
}

scripts! {
    LOCK_TAKE = "lock_take";
    LOCK_RENEW = "lock_renew";
    LOCK_LEAVE = "lock_leave";
    LINE_ENTER = "line_enter";
    LINE_RENEW = "line_renew";
    LINE_EXIT = "line_exit";
    RED_TAKE = "red_take";
    RED_LEAVE = "red_leave";
    TOKEN_RAISE = "token_raise";
    LATCH = "latch";
    LIMIT_BUCKET = "limit_bucket";
    LIMIT_FIXED = "limit_fixed";
    LIMIT_SLIDING = "limit_sliding";
    LIMIT_LOG = "limit_log";
    CACHE_LOAD = "cache_load";
    CACHE_FILL = "cache_fill";
    CACHE_MARK = "cache_mark";
    CACHE_UNMARK = "cache_unmark";
    CACHE_PUT = "cache_put";
    KNOWN_HAS = "known_has";
    KNOWN_ADD = "known_add";
    KNOWN_SWITCH = "known_switch";
    QUEUE_SEND = "queue_send";
    QUEUE_REPEAT = "queue_repeat";
    QUEUE_NEXT = "queue_next";
    QUEUE_DONE = "queue_done";
    QUEUE_RENEW = "queue_renew";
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

/// Builds a key for the object called `name`. All keys of one object share a cluster slot.
pub(crate) fn key(prefix: &str, name: &str) -> String {
    if has_tag(name) { format!("{prefix}:{name}") } else { format!("{prefix}:{{{name}}}") }
}

/// Whether `name` contains a cluster hash tag.
fn has_tag(name: &str) -> bool {
    name.split_once('{').is_some_and(|(_, rest)| rest.find('}').is_some_and(|end| end > 0))
}

/// Generates a request ID: 64 random bits as 16 characters.
pub(crate) fn request_id() -> String {
    format!("{:016x}", fastrand::u64(..))
}

#[cfg(test)]
mod tests;
