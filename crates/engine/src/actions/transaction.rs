//! Ends a session's transaction and watches, and shows their state to other threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ochre_base::ledger::{Held, holder};
use ochre_command::args::is;
use ochre_command::{Data, Result};
use ochre_keyspace::db::Key;
use ochre_keyspace::db::TextBuffer;

use crate::context::Context;
use crate::engine::Engine;
use crate::session::{Session, Watch};
use crate::state::clients::FLAG_MULTI;

/// Discards all watches of a session.
pub(crate) fn drop_watches(engine: &Engine, session: &mut Session) {
    for Watch { db, name, .. } in std::mem::take(&mut session.watches) {
        let flag = Arc::clone(&session.watch_flag);
        // The name outlives the session if the shard is busy.
        let size = Held::<holder::Tracking>::new(name.len());
        let held = (name, size);
        engine.clean_up_shard(Key::new(&held.0).hash, move |shard| {
            let (name, _size) = &held;
            shard.unwatch(db, name, &flag);
        });
    }
    forget_watches(session);
}

/// Clears the session's watch state after the shards have dropped its watches.
pub(crate) fn forget_watches(session: &mut Session) {
    session.info.watching.store(0, Ordering::Relaxed);
    // Use a new flag, because another thread may be about to set the old one.
    session.watch_flag = Arc::new(AtomicBool::new(false));
}

/// Ends a transaction without running it.
pub(crate) fn end(cx: &mut Context<'_>) {
    cx.session.multi = None;
    publish_multi(cx);
    drop_watches(cx.engine, cx.session);
}

/// Publishes the session's transaction state to other threads.
pub(crate) fn publish_multi(cx: &Context<'_>) {
    let info = &cx.session.info;
    let (count, bytes) = match &cx.session.multi {
        Some(multi) => (multi.queue.len() as u32 + 1, multi.bytes as u64),
        None => (0, 0),
    };
    info.multi.store(count, Ordering::Relaxed);
    info.multi_bytes.store(bytes, Ordering::Release);
    info.set_flag(FLAG_MULTI, cx.session.multi.is_some());
}

/// A condition of Valkey's EXEC. The transaction runs only if all of them hold.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Condition<'a> {
    pub(crate) key: &'a [u8],
    /// The string to compare with (IFEQ, IFNE); `None` to ask whether the key exists (XX, NX).
    value: Option<&'a [u8]>,
    /// The answer that makes the condition hold.
    wanted: bool,
}

impl<'a> Condition<'a> {
    /// Reads the arguments of EXEC. Returns `None` if they are malformed.
    pub(crate) fn parse_all(args: &[&'a [u8]]) -> Option<Vec<Self>> {
        let mut conditions = Vec::new();
        let mut words = args[1..].iter().copied();
        while let Some(word) = words.next() {
            let key = words.next()?;
            let compares = is(word, "ifeq") || is(word, "ifne");
            if !compares && !is(word, "nx") && !is(word, "xx") {
                return None;
            }
            let value = if compares { Some(words.next()?) } else { None };
            conditions.push(Self { key, value, wanted: is(word, "ifeq") || is(word, "xx") });
        }
        Some(conditions)
    }

    /// Whether the condition reads the key's value.
    pub(crate) fn compares(&self) -> bool {
        self.value.is_some()
    }

    /// Whether the condition holds. A comparison fails with WRONGTYPE for a key that is no string.
    pub(crate) fn holds(&self, data: &mut Data<'_>) -> Result<bool> {
        let key = Key::new(self.key);
        let answer = match (data.find(key), self.value) {
            (Some(_), Some(value)) => data.with_value(key, |data| -> Result<bool> {
                // An unreadable key may have been evicted.
                let Some(slot) = data.find(key) else { return Ok(false) };
                Ok(data.text_at(key, slot)?.bytes(&mut TextBuffer::default()) == value)
            })??,
            (slot, _) => slot.is_some(),
        };
        Ok(answer == self.wanted)
    }
}
