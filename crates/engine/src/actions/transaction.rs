//! Ends a session's transaction and watches, and shows their state to other threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ochre_base::memory::Uncounted;
use ochre_keyspace::db::Key;

use crate::context::Context;
use crate::engine::Engine;
use crate::session::{Session, Watch};
use crate::state::clients::FLAG_MULTI;

/// Discards all watches of a session.
pub(crate) fn drop_watches(engine: &Engine, session: &mut Session) {
    for Watch { db, name, .. } in std::mem::take(&mut session.watches) {
        let flag = Arc::clone(&session.watch_flag);
        // The name outlives the session if the shard is busy.
        let size = Uncounted::new(name.len());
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
