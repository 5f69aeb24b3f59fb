//! Result storage shared by ZRANGESTORE, ZUNIONSTORE, ZINTERSTORE, ZDIFFSTORE and the area searches.

use ochre_base::memory::occupied;
use ochre_base::num::{F64_TEXT_MAX, format_f64};
use ochre_base::token;
use ochre_command::Result;
use ochre_command::data::Class;
use ochre_command::{Ctx, Key};
use ochre_keyspace::db::NewValue;
use ochre_types::value::Value;
use ochre_types::zset::Zset;

use crate::collection::WORD_BYTES;

/// The way in which a command that stores its result is replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Logged {
    /// The command as it was given.
    Command,
    /// The members of the result, because not all servers know the command or get the same result.
    Members,
}

/// Asks for the memory of so many copies of these members.
pub(crate) fn reserve<'a>(copies: usize, members: impl Iterator<Item = &'a [u8]>) -> Result {
    let bytes: usize = members.map(|member| occupied(member.len()) + WORD_BYTES).sum();
    Ok(token::reserve(copies * bytes)?)
}

/// Stores `result` at `target`, replacing any value, and replies with its size. An empty result
/// deletes the key.
pub(crate) fn store(
    ctx: &mut Ctx<'_>,
    target: Key<'_>,
    result: Zset,
    event: &'static str,
    logged: Logged,
) -> Result {
    token::check()?;
    if logged == Logged::Members && ctx.data.env.log.is_on() {
        reserve(2, result.view().iter().map(|entry| entry.member))?;
        log_result(ctx, target, &result);
    }
    let len = result.len();
    if len > 0 {
        let entry_ref = ctx.data.find(target);
        ctx.data.overwrite(target, entry_ref, NewValue::Whole(Value::Zset(result)), None);
        // As in Redis, a geo search counts its members, and other results count once.
        let changes = if event.starts_with("geo") { len } else { 1 };
        ctx.data.changed_by(changes, target, Class::Zset, event);
    } else if ctx.data.delete(target) {
        ctx.data.changed(target, Class::Generic, "del");
    }
    ctx.reply.integer(len as i64);
    Ok(())
}

/// Members in one logged ZADD.
const LOGGED_AT_ONCE: usize = 512;

/// Logs the result instead of the command.
fn log_result(ctx: &mut Ctx<'_>, target: Key<'_>, result: &Zset) {
    if ctx.data.find(target).is_some() {
        ctx.data.effect([b"DEL", target.name].iter());
    }

    // A long member ends the packed encoding. It goes first, because that encoding turns -0 into 0.
    let mut entries = Vec::from_iter(result.view().iter());
    if let Some(longest) = (0..entries.len()).rev().max_by_key(|at| entries[*at].member.len()) {
        entries[..=longest].rotate_right(1);
    }

    let mut buffer = [0; F64_TEXT_MAX];
    for some in entries.chunks(LOGGED_AT_ONCE) {
        let mut words = vec![b"ZADD".to_vec(), target.name.to_vec()];
        for entry in some {
            words.extend([format_f64(entry.score, &mut buffer).to_vec(), entry.member.to_vec()]);
        }
        ctx.data.effect(words.iter());
    }
    if !entries.is_empty() {
        crate::bless::log_again(&mut ctx.data, target);
    }
}
