//! A change of definitions in a cluster.
//!
//! ```text
//! any node        checks the user's rights, and forwards the command to the catalog owner
//! catalog owner   one change at a time: gives all primaries the newest catalog      a failure changes nothing
//!                 for DD, lets all parts delete their documents
//!                 runs the ordinary handler on itself, with a new revision
//!                 sends the catalog to all, and replies when all have it            after a failure it may still spread
//! ```

use ochre_base::clock::{Millis, SteadyTime};
use ochre_base::token;
use ochre_command::parts::{Call, Role};
use ochre_command::spec::Handler;
use ochre_command::wire::{self, MALFORMED};
use ochre_command::{Ctx, ReplyError, Result, wire_enum};

use super::catalog::{self, Primaries, owner_of};
use super::{ATTEMPTS, OUTDATED, PAUSE, adopt, run_nested, scope_of};
use crate::catalog::Revision;
use crate::commands::definitions::deletes_documents;
use crate::commands::{check_rights, peek, service};
use crate::schema::Schema;

/// The time in which the same change through another node counts as a repeat.
const REPEAT_MS: Millis = 5000;

const HAS_OLDER_KEYS: ReplyError = ReplyError::fixed(
    "ERR A cluster ignores SKIPINITIALSCAN, so this would delete older keys too. Use FT.DROPINDEX without DD.",
);

/// The kind of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The command creates the index in argument 1.
    Create,
    /// The command changes the index in argument 1.
    Alter,
    /// The command drops the index in argument 1. This word as argument 2 deletes the documents.
    Drop(&'static str),
    /// The command changes the alias in argument 1. Argument 2 may name an index.
    Alias,
    Dictionary,
    /// The command only makes the catalogs equal.
    None,
}

/// The catalog owner's request for a part.
#[derive(Debug)]
enum Step {
    /// Deletes the documents of the index that was created in this revision.
    Delete(Revision),
    /// Runs the command, if the catalog has this revision.
    Apply(Revision),
}
wire_enum!(Step { 0 => Delete(created), 1 => Apply(base) });

/// The catalog owner's last change. Jedis sends each change to all primaries.
#[derive(Debug, Default)]
pub(crate) struct LastChange {
    args: Vec<Vec<u8>>,
    reply: Vec<u8>,
    revision: Revision,
    /// The steady time of the change, and the IDs of the nodes that have forwarded it.
    at_ms: SteadyTime,
    senders: Vec<String>,
}

/// Asks for the memory of a definition with these words.
pub(crate) fn reserve_words(words: &[&[u8]]) -> Result {
    /// The bytes that a word takes beside its own, in lists and in a table.
    const WORD_BYTES: usize = 320;

    Ok(token::reserve(words.iter().map(|word| 3 * word.len() + WORD_BYTES).sum())?)
}

/// Runs the handler of a command that changes definitions.
pub(crate) fn run(ctx: &mut Ctx<'_>, kind: Kind, handler: Handler) -> Result {
    reserve_words(ctx.args)?;
    let env = ctx.data.env;
    let reply = match &ctx.data.work.role {
        Role::Alone if env.is_replayed || !env.server.is_in_cluster() => return handler(ctx),
        Role::Alone => {
            return Err(ReplyError::fixed(
                "ERR In a cluster, a transaction or script cannot change search definitions",
            ));
        }
        Role::Part(part) => {
            return match wire::decode(&part.request)? {
                Step::Delete(created) => delete_documents(ctx, created),
                Step::Apply(base) => apply(ctx, base, handler),
            };
        }
        Role::Coordinator(cluster) => match cluster.forwarded().map(wire::decode).transpose()? {
            Some((sender, checked_in)) => make(ctx, kind, sender, checked_in)?,
            None => check_and_forward(ctx, kind)?,
        },
    };
    ctx.reply.raw(&reply);
    Ok(())
}

fn check_and_forward(ctx: &mut Ctx<'_>, kind: Kind) -> Result<Vec<u8>> {
    for _ in 0..ATTEMPTS {
        // The rights depend on the definitions, so the owner must have the same.
        let revision = service(ctx)?.catalog().revision;
        check(ctx, kind)?;

        let checked_in = ctx.data.env.user.map(|_| revision);
        match forward(ctx, ctx.args, checked_in) {
            Err(error) if error == OUTDATED => catalog::reconcile(ctx)?,
            result => return result,
        };
        ochre_os::thread::sleep(PAUSE);
    }
    Err(OUTDATED)
}

/// Checks the user's rights, and refuses what a cluster cannot do.
fn check(ctx: &Ctx<'_>, kind: Kind) -> Result {
    match kind {
        Kind::Create => {
            let schema = Schema::parse(&ctx.args[2..])?;
            if schema.idle_max_ms.is_some() {
                return Err(ReplyError::fixed(
                    "ERR TEMPORARY indexes are not supported in a cluster",
                ));
            }
            check_rights(ctx, &schema)
        }
        Kind::Alter => peek(ctx, ctx.arg(1)).map(drop),
        Kind::Drop(word) => {
            let Some(index) = peek(ctx, ctx.arg(1))? else { return Ok(()) };
            deletes_documents(ctx, &index, word).map(drop)
        }
        Kind::Alias => ctx.args[1..].iter().try_for_each(|name| peek(ctx, name).map(drop)),
        Kind::Dictionary | Kind::None => Ok(()),
    }
}

/// Passes a command to the catalog owner, and returns its encoded reply.
pub(super) fn forward(
    ctx: &mut Ctx<'_>,
    args: &[&[u8]],
    checked_in: Option<Revision>,
) -> Result<Vec<u8>> {
    let topology = ctx.data.env.server.topology();
    let request = &wire::encode(&(topology.me.id.clone(), checked_in));

    // If the owner is down already, this error says that nothing has changed.
    let owner = owner_of(&topology)?;
    catalog::probe(ctx, owner)?;

    let cluster = ctx.data.cluster().ok_or(MALFORMED)?;
    let reply =
        cluster.forward(owner, Call { args, request, ..Call::default() }).map_err(uncertain)?;
    match reply.strip_prefix(b"-") {
        Some(text) => Err(ReplyError::new(String::from_utf8_lossy(text.trim_ascii_end()))),
        None => Ok(reply),
    }
}

fn uncertain(error: ReplyError) -> ReplyError {
    ReplyError::new(format!("{}. The change may still take effect.", error.0.trim_end_matches('.')))
}

/// Makes a change as the catalog owner, and returns the encoded reply.
fn make(
    ctx: &mut Ctx<'_>,
    kind: Kind,
    sender: String,
    checked_in: Option<Revision>,
) -> Result<Vec<u8>> {
    let mut last = service(ctx)?.last_change.lock();
    let topology = ctx.data.env.server.topology();
    let primaries = Primaries::all(&topology, true)?;
    let base = primaries.reconcile(ctx)?;
    if checked_in.is_some_and(|it| it != base) {
        return Err(OUTDATED);
    }

    let is_recent = last.revision == base && ctx.now().steady_ms - last.at_ms < REPEAT_MS;
    if is_recent && last.args == ctx.args && !last.senders.contains(&sender) {
        last.senders.push(sender);
        return Ok(last.reply.clone());
    }

    primaries.check_writable(ctx)?;

    let index = ctx.args.get(1).map(|name| peek(ctx, name)).transpose()?.flatten();
    let mut args = ctx.args.to_vec();
    match (kind, index) {
        (Kind::None, _) => return Ok(b"+OK\r\n".to_vec()),
        (Kind::Create, Some(index))
            if index.name == args[1] && index.schema().is_like(&Schema::parse(&args[2..])?) =>
        {
            return Ok(b"+OK\r\n".to_vec());
        }
        (Kind::Drop(word), Some(index)) if deletes_documents(ctx, &index, word)? => {
            if index.definition().created == Revision::CONFLICT {
                return Err(super::CONFLICT);
            }
            if index.schema().skips_scan {
                return Err(HAS_OLDER_KEYS);
            }

            let request = &wire::encode(&Step::Delete(index.definition().created));
            let call = Call { args: &args, request, ..Call::default() };
            ctx.data
                .cluster()
                .ok_or(MALFORMED)?
                .gather(scope_of(&index.schema()), call)
                .map_err(uncertain)?;
            args = vec![args[0], args[1], b"_FORCEKEEPDOCS"];
        }
        _ => {}
    }

    let call = Call { args: &args, request: &wire::encode(&Step::Apply(base)), ..Call::default() };
    let applied = ctx.data.cluster().ok_or(MALFORMED)?.ask(&[&topology.me.id], call);
    let applied = applied
        .map_err(|it| if it.is_redirection() && it != OUTDATED { uncertain(it) } else { it })?;
    let (reply, (revision, saved)): (Vec<u8>, _) = wire::decode(&applied[0])?;

    primaries.publish(ctx, revision, saved).map_err(uncertain)?;

    let args = ctx.args.iter().map(|arg| arg.to_vec()).collect();
    *last = LastChange {
        args,
        reply: reply.clone(),
        revision,
        at_ms: ctx.now().steady_ms,
        senders: vec![sender],
    };
    Ok(reply)
}

/// The revision that this node gives to a change of `base`.
pub(super) fn next_revision(ctx: &Ctx<'_>, base: Revision) -> Revision {
    let epoch = base.epoch.max(ctx.data.env.server.topology().me.epoch);
    Revision {
        epoch,
        changes: base.changes.saturating_add(1),
        unix_ms: ctx.now().unix_ms.as_millis(),
    }
}

/// Runs the ordinary handler on the catalog owner. The answer has the reply and the new catalog.
fn apply(ctx: &mut Ctx<'_>, base: Revision, handler: Handler) -> Result {
    let search = service(ctx)?;
    let old = search.catalog();
    if old.revision != base {
        return Err(OUTDATED);
    }
    let reply = run_nested(ctx, ctx.args, ctx.data.env, handler)?;

    let revision = next_revision(ctx, base);
    let mut revisions = search.catalog().revisions();
    revisions.catalog = revision;
    for (_, created) in
        revisions.indexes.iter_mut().filter(|(name, _)| !old.indexes.contains_key(name))
    {
        *created = revision;
    }

    adopt::set_revisions(ctx, &revisions)?;
    catalog::answer(ctx, &(reply, (revision, search.catalog().save())))
}

fn delete_documents(ctx: &mut Ctx<'_>, created: Revision) -> Result {
    let index =
        peek(ctx, ctx.arg(1))?.filter(|it| it.definition().created == created).ok_or(OUTDATED)?;
    let search = service(ctx)?;
    let mut names = search.all_documents(&mut ctx.data, &index)?;

    // Both copies of a half-moved key go. The hidden keys of an import follow their source.
    let part = ctx.data.part().ok_or(MALFORMED)?;
    names.retain(|name| part.has_slot(ochre_base::slot::slot_of(name)));
    crate::service::delete_keys(&mut ctx.data, &names);
    Ok(())
}
