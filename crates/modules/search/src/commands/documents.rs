//! FT.GET, FT.MGET and FT.DEL: the commands of RediSearch 1 that clients still have.

use ochre_command::data::Class;
use ochre_command::outcome::Result;
use ochre_command::spec::{Categories, CommandSpec, Flags, Group, KeyFlags, KeySpec};
use ochre_command::{Ctx, Key};
use ochre_keyspace::cold::Reader;

use super::{SINCE, UNKNOWN, catalog_read_spec, find};
use crate::schema::Schema;
use crate::source::{Fields, Source};

const READS: KeyFlags = KeyFlags::RO.union(KeyFlags::ACCESS);

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[
    catalog_read_spec("ft.get", 3, get)
        .keys(&[KeySpec::one(2, READS)])
        .also(Categories::READ)
        .docs(SINCE, "Returns a document. Use HGETALL instead.", "O(N)", "index key"),
    catalog_read_spec("ft.mget", -3, mget)
        .keys(&[KeySpec::range(2, -1, 1, READS)])
        .also(Categories::READ)
        .docs(SINCE, "Returns documents. Use HGETALL instead.", "O(N)", "index key [key ...]"),
    CommandSpec::new("ft.del", -3, Flags::WRITE, Group::Module, del)
        .keys(&[KeySpec::one(2, KeyFlags::RM.union(KeyFlags::DELETE))])
        .also(Categories::WRITE)
        .docs(SINCE, "Deletes a document. Use DEL instead.", "O(1)", "index key [DD]"),
];

fn write(ctx: &mut Ctx<'_>, schema: &Schema, key: Key<'_>) {
    let is_there = ctx.data.lookup_read(key).is_some() && schema.covers(key.name);
    if !is_there {
        return ctx.reply.null();
    }
    let now = ctx.expiry_now();
    let reader = &mut Reader::default();
    let source = Source::copy(ctx.data.db_of(key), key, &Fields::all(schema), [now; 2], reader);
    let Some(source) = source.expect("the keys of a command are hot") else {
        return ctx.reply.null();
    };
    let fields = source.everything(schema, 1);
    ctx.reply.array(2 * fields.len());
    for (name, value) in fields {
        ctx.reply.bulk(name);
        value.write(&mut ctx.reply);
    }
}

fn get(ctx: &mut Ctx<'_>) -> Result {
    let index = find(ctx, ctx.arg(1))?.ok_or(UNKNOWN)?;
    write(ctx, &index.schema(), ctx.key(2));
    Ok(())
}

fn mget(ctx: &mut Ctx<'_>) -> Result {
    let index = find(ctx, ctx.arg(1))?.ok_or(UNKNOWN)?;
    ctx.reply.array(ctx.args.len() - 2);
    for name in &ctx.args[2..] {
        write(ctx, &index.schema(), Key::new(name));
    }
    Ok(())
}

fn del(ctx: &mut Ctx<'_>) -> Result {
    find(ctx, ctx.arg(1))?.ok_or(UNKNOWN)?;
    let key = ctx.key(2);
    let existed = ctx.data.delete(key);
    if existed {
        ctx.data.changed(key, Class::Generic, "del");
        ctx.data.effect([ctx.data.env.log.deletion(), key.name].into_iter());
    }
    ctx.reply.integer(existed.into());
    Ok(())
}
