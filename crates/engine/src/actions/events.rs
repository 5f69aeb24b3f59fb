//! Records who deleted many keys, and who ran an administrative command.

use std::sync::atomic::Ordering::Relaxed;

use ochre_command::facts::REDACTED;
use ochre_command::pending::{Deleted, Flush, Walk};
use ochre_config::snapshot::LogLevel;
use ochre_observe::deletions::{Deletion, MANY_BYTES, MANY_KEYS, PAUSE_MAX_S, Verb};
use ochre_observe::events::{Kind, Who};
use ochre_observe::phrase;
use ochre_observe::words::{Phrase, shown};

use crate::actions::slowlog::{NAME_BYTES, redacted, shortened};
use crate::context::Context;
use crate::engine::Engine;
use crate::state::clients::ClientInfo;
use crate::state::registry::Row;
use crate::worker::{Source, Worker};

/// Maximum number of arguments of a recorded command.
const ARGS_MAX: usize = 12;
const ARG_BYTES_MAX: usize = 64;

/// Describes a client for a record that outlives it.
pub fn who(info: &ClientInfo) -> Who {
    let name = shortened(&info.names.lock().name, NAME_BYTES).to_owned();
    Who { user: shown(&info.user(), NAME_BYTES), addr: info.addr.clone(), name }
}

/// Adds what a client has done to the event list, and returns the event's ID. It also goes to the log, because a
/// restart empties the list.
pub fn record(engine: &Engine, unix_s: i64, kind: Kind, text: Phrase, who: Who) -> u64 {
    // The client comes first, so that no argument can pose as another one.
    let Who { user, addr, name } = &who;
    engine
        .host
        .log_at(LogLevel::Notice, &format!("By user={user} addr={addr} name={name}: {text}"));
    engine.diagnostics.events.lock().add(unix_s, kind, text, who)
}

/// Adds an administrative command to the event list, without its secrets.
#[cold]
pub(crate) fn note_command(cx: &Context<'_>, row: &Row, args: &[&[u8]]) {
    if cx.worker.source == Source::File {
        return;
    }
    let hidden = redacted(row, args);
    let first = 1 + usize::from(row.parent.is_some());
    let mut rest = hidden.as_deref().unwrap_or(args)[first..].to_vec();
    // The first argument says what was changed: a user, a directive or a node. It is never a secret.
    if let Some(subject) = rest.first_mut() {
        *subject = args[first];
    }
    rest.dedup_by(|next, last| [*next, *last] == [REDACTED; 2]);
    let mut words = vec![row.full_name.replace('|', " ").to_uppercase()];
    words.extend(rest.iter().take(ARGS_MAX).map(|arg| shown(arg, ARG_BYTES_MAX)));
    if rest.len() > ARGS_MAX {
        words.push("...".to_owned());
    }
    let unix_s = cx.worker.now.unix_ms.seconds();
    let text = phrase!("{0}", words.join(" "));
    record(cx.engine, unix_s, Kind::Command, text, who(&cx.session.info));
}

/// Checks the deletions of a command that is about to commit, and records a mass deletion.
///
/// A primary also sends DEL for keys that have expired or moved. So only its flushes count.
#[inline]
pub(crate) fn note_deletion(engine: &Engine, worker: &mut Worker) {
    let deleted = &worker.work.deleted;
    let may_be_mass = match worker.source {
        Source::File => false,
        _ if deleted.flush.is_some() => true,
        Source::Primary => false,
        Source::Clients => {
            let may_be_rest =
                worker.now.unix_ms.seconds() <= engine.diagnostics.rest_until_s.load(Relaxed);
            may_be_rest || is_large(deleted)
        }
    };
    if may_be_mass {
        let is_logged = !worker.work.effects.is_empty() || !worker.work.raw.is_empty();
        worker.work.effects.mark = list(engine, worker).filter(|_| is_logged);
    }
    worker.work.deleted.keys = 0;
}

fn is_large(deleted: &Deleted) -> bool {
    deleted.flush.is_some()
        || deleted.walk.is_some()
        || deleted.keys >= MANY_KEYS
        || deleted.bytes >= MANY_BYTES
}

/// Records a new mass deletion, or extends an earlier one. Returns its ID if its position in the
/// AOF must be recorded.
#[cold]
fn list(engine: &Engine, worker: &Worker) -> Option<u64> {
    let deleted = &worker.work.deleted;
    let now = worker.now;
    let client = engine.clients.by_id(worker.work.writer);

    let mut new = Deletion {
        id: now.unix_ms.as_millis().unsigned_abs(),
        last_s: now.unix_ms.seconds(),
        verb: match deleted.flush {
            None => Verb::Del,
            Some(Flush::Db) => Verb::FlushDb,
            Some(Flush::All) => Verb::FlushAll,
        },
        db: deleted.db,
        keys: deleted.keys,
        example: shown(&deleted.example, Deleted::EXAMPLE_MAX),
        who: client.as_deref().map(who).unwrap_or_default(),
        client: worker.work.writer,
        continues_walk: deleted.walk == Some(Walk::GoesOn),
        begins_walk: deleted.walk == Some(Walk::Begins),
        ..Deletion::default()
    };
    if worker.source == Source::Primary {
        new.who.user = "(replicated)".to_owned();
    }

    if !is_large(deleted) {
        // A small DEL counts only as the last command of a listed deletion.
        let commands = client?.commands.load(Relaxed);
        if !engine.diagnostics.deletions.lock().takes_rest(&new, commands) {
            return None;
        }
    } else if new.verb == Verb::Del {
        engine.diagnostics.rest_until_s.store(new.last_s + PAUSE_MAX_S, Relaxed);
    }

    // A flush has freed its memory already.
    let recorder = engine.diagnostics.recorder.lock();
    let before = recorder
        .samples(1, now.steady_ms.second().as_seconds() - 3)
        .map(|sample| sample.memory)
        .max();
    drop(recorder);
    new.memory = before.unwrap_or(0).max(ochre_base::memory::used() as u64);

    let event = |deletion: &Deletion| {
        record(engine, deletion.last_s, Kind::Deletion, deletion.summary(), deletion.who.clone())
    };
    let mut deletions = engine.diagnostics.deletions.lock();
    if !deletions.has_room_for(new.keys) {
        event(&new);
        return None;
    }

    let deletion = deletions.add(new);
    if deletion.event == 0 {
        deletion.event = event(deletion);
        deletion.files = engine.host.keep_recovery_files(&worker.runtime.settings, deletion);
    } else {
        engine.diagnostics.events.lock().reword(Kind::Deletion, deletion.event, deletion.summary());
    }

    let holds_aof = deletion.files.as_ref().is_some_and(|files| files.snapshot_s.is_none());
    holds_aof.then_some(deletion.id)
}
