//! Result storage shared by ZRANGESTORE, ZUNIONSTORE, ZINTERSTORE and ZDIFFSTORE.

use ochre_command::data::Class;
use ochre_command::{Ctx, Key};
use ochre_keyspace::db::NewValue;
use ochre_types::value::Value;
use ochre_types::zset::Zset;

/// Stores `result` at `target`, replacing any value, and replies with its size. An empty result
/// deletes the key.
pub(super) fn store(ctx: &mut Ctx<'_>, target: Key<'_>, result: Zset, event: &'static str) {
    let len = result.len();
    if len > 0 {
        let entry_ref = ctx.data.find(target);
        ctx.data.put(target, entry_ref, NewValue::Whole(Value::Zset(result)), None);
        ctx.data.changed(target, Class::Zset, event);
    } else if ctx.data.delete(target) {
        ctx.data.changed(target, Class::Generic, "del");
    }
    ctx.reply.integer(len as i64);
}
