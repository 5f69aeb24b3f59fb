//! MIGRATE: moves keys to another server without losing concurrent writes.
//!
//! Redis and Valkey block the server while they talk to the target. Here no lock is held during
//! I/O, so MIGRATE works in *rounds*. A round serializes and watches keys under their locks. A host
//! thread ([`crate::host::Links::migrate`]) sends them while the client is blocked. That thread
//! then locks the keys again and deletes those that the target acknowledged.
//!
//! **No write is lost.** A key is deleted only if its watch shows no change since it was
//! serialized. Two mechanisms handle concurrent writes:
//!
//! - The keys are *paused* (`request/gate/migration`) throughout all rounds. A command that may write one waits at
//!   the gate and runs after the migration, matching the order in Redis and Valkey. Every script
//!   that may write also waits, because it need not declare its keys. Reads continue and see the
//!   key until it is deleted.
//! - A change that bypasses the gate triggers the watch: a command already past it, a served
//!   BLMOVE, or an expiration. The next round replaces or deletes the target's copy. After
//!   [`TRIES`] failed rounds the key stays here, and the reply is an error.
//!
//! After any failure, the key exists on the source, the target or both.
//!
//! With COPY, keys are neither deleted nor paused; each payload reflects the time it was serialized.
//! A round takes at most [`ROUND_BYTES`] of payloads (more only for one large value) and
//! [`ROUND_KEYS`] keys; at most `AT_ONCE` commands are in progress.
//!
//! MIGRATE is refused in a transaction or script, because I/O under locks would let the target
//! stall other clients. Redis and Valkey allow it and block all clients.
//!
//! Payloads use the format that `compat` selects. If the target rejects it, the Redis 7.0 format is
//! sent instead. Source: documentation of MIGRATE of Redis 7.2; texts as redis-server 7.0.15.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ochre_command::args::{Cursor, int};
use ochre_command::facts::{Follows, redact_options};
use ochre_command::outcome::SYNTAX;
use ochre_command::spec::{
    Begin, Categories, Find, Flags, FoundKeys, Group, KeyFlags, KeySpec, Special,
};
use ochre_command::{Key, ReplyError, Result};
use ochre_families::dump::Form;

use crate::commands::table::SessionRow;
use crate::context::Context;
use crate::request::admit::{self, HandlerResult, Scope};
use crate::request::blocking;
use crate::state::migrate_round::{Login, Migration, Pending, Round, Target};
use crate::state::registry::Row;

pub mod round;

pub use round::finish;

/// Payload size in bytes at which a round stops adding keys.
pub const ROUND_BYTES: usize = 16 << 20;
/// Maximum keys per round, which bounds the lock hold time.
pub const ROUND_KEYS: usize = 1000;
/// Maximum rounds that may fail because keys changed.
pub const TRIES: u32 = 4;
/// The default timeout.
const DEFAULT_TIMEOUT_MS: u64 = 1000;

const MOVES: KeyFlags = KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE);

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[SessionRow::retryable(
    "migrate",
    -6,
    Flags::WRITE.union(Flags::MOVABLEKEYS).union(Flags::NOSCRIPT).union(Flags::NO_MULTI),
    Group::Generic,
    migrate,
)
.special(Special::Migrate)
.find_keys(keys_to_migrate)
.redact(|args| {
    let keys = ("keys", Follows::Values(usize::MAX));
    redact_options(args, 6, &[("auth", Follows::Secrets(1)), ("auth2", Follows::Secrets(2)), keys]);
})
.keys(&[
    KeySpec::one(3, MOVES),
    KeySpec {
        begin: Begin::Keyword("KEYS", -2),
        find: Find::Range { last: -1, step: 1, limit: 0 },
        flags: MOVES.union(KeyFlags::INCOMPLETE),
    },
])
.also(Categories::DANGEROUS)
.tips(&["nondeterministic_output"])
.docs(
    "2.6.0",
    "Moves keys to another server.",
    "O(N) with N the bytes of the values, at the source and at the target.",
    "host port <key | \"\"> destination-db timeout [COPY] [REPLACE] \
     [AUTH password | AUTH2 username password] [KEYS key [key ...]]",
)];

/// Finds the keys of MIGRATE: the third argument or, if that is empty, the arguments after KEYS. A
/// password spelled "KEYS" is not the keyword.
fn keys_to_migrate(args: &[&[u8]]) -> FoundKeys {
    let mut at = 6;
    while args[3].is_empty() && at < args.len() {
        let is = |word: &[u8]| args[at].eq_ignore_ascii_case(word);
        if is(b"keys") {
            return FoundKeys::new(at + 1..args.len(), MOVES);
        }
        at += if is(b"auth2") { 3 } else { 1 + usize::from(is(b"auth")) };
    }
    FoundKeys::new(3..4, MOVES)
}

/// The parsed arguments of MIGRATE.
struct Request<'a> {
    target: Target,
    copy: bool,
    replace: bool,
    keys: &'a [&'a [u8]],
}

impl<'a> Request<'a> {
    fn parse(args: &'a [&'a [u8]]) -> Result<Self> {
        let mut copy = false;
        let mut replace = false;
        let mut login = None;
        let mut keys = &args[3..4];

        let mut cursor = Cursor::new(args, 6);
        while cursor.left() > 0 {
            if cursor.take("copy") {
                copy = true;
            } else if cursor.take("replace") {
                replace = true;
            } else if cursor.left() > 1 && cursor.take("auth") {
                login = Some(Login { user: None, password: cursor.need()?.to_vec() });
            } else if cursor.left() > 2 && cursor.take("auth2") {
                let user = Some(cursor.need()?.to_vec());
                login = Some(Login { user, password: cursor.need()?.to_vec() });
            } else if cursor.take("keys") {
                if !args[3].is_empty() {
                    return Err(ReplyError::fixed(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the \
                         empty string",
                    ));
                }
                keys = cursor.rest();
                break;
            } else {
                return Err(SYNTAX);
            }
        }

        let timeout = int(args[5])?;
        let db = int(args[4])?;
        let timeout = u64::try_from(timeout).ok().filter(|ms| *ms > 0);
        let text = |arg: &[u8]| String::from_utf8_lossy(arg).into_owned();
        let target = Target {
            host: text(args[1]),
            port: text(args[2]).parse().unwrap_or(0),
            db,
            login,
            timeout: Duration::from_millis(timeout.unwrap_or(DEFAULT_TIMEOUT_MS)),
        };
        Ok(Self { target, copy, replace, keys })
    }
}

fn migrate(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> HandlerResult {
    let request = Request::parse(args)?;
    if cx.outer_locks.is_some() {
        return Err(
            ReplyError::fixed("ERR MIGRATE is not allowed in a transaction or script").into()
        );
    }
    let engine = cx.engine;
    if engine.group.is_on() {
        return Err(ReplyError::fixed("ERR MIGRATE is not allowed with min-sync-replicas").into());
    }

    // Wait for slow commands on the keys with a ticket, not with this thread.
    let keys: Vec<Key<'_>> = request.keys.iter().map(|name| Key::new(name)).collect();
    drop(admit::command(cx, Scope::Read(&keys))?);

    let mut known = BTreeSet::new();
    let left: VecDeque<Pending> = request
        .keys
        .iter()
        .filter(|name| known.insert(**name))
        .map(|name| Pending { name: name.to_vec(), again: false })
        .collect();

    let held = if request.copy {
        Vec::new()
    } else {
        left.iter().map(|pending| pending.name.clone().into_boxed_slice()).collect()
    };
    let Some(pause) = engine.migrations.begin(held, cx.worker.now.steady_ms) else {
        return Err(ReplyError::fixed("TRYAGAIN Too many MIGRATE commands are under way").into());
    };
    // Writers that have already passed the gate must pass it again.
    engine.shards.raise_version();

    let mut migration = Migration {
        client: cx.session.id(),
        recipient: cx.session.recipient(),
        protocol: cx.session.protocol,
        db: cx.session.db,
        copy: request.copy,
        replace: request.replace,
        left,
        pause,
        tries: 0,
        form: Form::Own,
        error: None,
        written_to: 0,
    };

    let items = round::gather(engine, cx.worker, &mut migration);
    if items.is_empty() {
        let error = migration.error.take();
        migration.end(engine);
        if let Some(error) = error {
            return Err(ReplyError::new(error).into());
        }
        cx.reply().status("NOKEY");
        return Ok(());
    }

    let round = Round::new(Arc::new(request.target), items, migration);
    blocking::begin(cx, row, None);
    cx.worker.runner.leave();
    engine.host.migrate(engine, Box::new(round));
    Ok(())
}
