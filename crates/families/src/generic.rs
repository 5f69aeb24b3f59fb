//! Commands on keys of any type: DEL, UNLINK, EXISTS, TYPE, TOUCH, RENAME, RENAMENX, COPY, MOVE.
//!
//! A key's shard follows from its name alone, so that the same name in another database is under
//! the same lock: MOVE and COPY act there by switching the database for a moment.

use ochre_base::token;
use ochre_command::args::{Cursor, int_within, is};
use ochre_command::data::Class;
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::spec::{CommandSpec, Databases, Extent, Flags, Group, KeyFlags, KeySpec};
use ochre_command::{Ctx, Data, Key};
use ochre_keyspace::db::TakenValue;
use ochre_keyspace::shard::DbIndex;

const WRITE_FAST: Flags = Flags::WRITE.union(Flags::FAST);
const READ_FAST: Flags = Flags::READONLY.union(Flags::FAST);
const REMOVES: KeySpec =
    KeySpec::range(1, -1, 1, KeyFlags::RM.union(KeyFlags::DELETE).union(KeyFlags::UNREAD));
const INSPECTS: KeyFlags = KeyFlags::RO.union(KeyFlags::UNREAD);
const INSPECTS_ALL: KeySpec = KeySpec::range(1, -1, 1, INSPECTS);
const SUM_OF_SHARDS: &[&str] = &["request_policy:multi_shard", "response_policy:agg_sum"];
/// The key spec of RENAME's source.
const SOURCE: KeySpec =
    KeySpec::one(1, KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE));
const TARGET: KeySpec = KeySpec::one(2, KeyFlags::REPLACES);

const SAME_PLACE: ReplyError = ReplyError::fixed("ERR source and destination objects are the same");

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("del", -2, Flags::WRITE, Group::Generic, del)
        .keys(&[REMOVES])
        .tips(SUM_OF_SHARDS)
        .extent(Extent::Arguments)
        .docs(
            "1.0.0",
            "Deletes keys.",
            "O(N) where N is the number of keys; large values are freed in the background.",
            "key [key ...]",
        ),
    CommandSpec::new("unlink", -2, WRITE_FAST, Group::Generic, del)
        .keys(&[REMOVES])
        .tips(SUM_OF_SHARDS)
        .extent(Extent::Arguments)
        .docs(
            "4.0.0",
            "Deletes keys and frees their values in the background.",
            "O(N) where N is the number of keys.",
            "key [key ...]",
        ),
    CommandSpec::new("exists", -2, READ_FAST, Group::Generic, exists)
        .keys(&[INSPECTS_ALL])
        .tips(SUM_OF_SHARDS)
        .extent(Extent::Arguments)
        .docs(
            "1.0.0",
            "Returns how many of the given keys exist.",
            "O(N) where N is the number of keys.",
            "key [key ...]",
        ),
    CommandSpec::new("touch", -2, READ_FAST, Group::Generic, touch)
        .keys(&[INSPECTS_ALL])
        .tips(SUM_OF_SHARDS)
        .extent(Extent::Arguments)
        .docs(
            "3.2.1",
            "Updates the access time of keys, and returns how many of them exist.",
            "O(N) where N is the number of keys.",
            "key [key ...]",
        ),
    CommandSpec::new("type", 2, READ_FAST, Group::Generic, kind)
        .keys(&[KeySpec::one(1, INSPECTS)])
        .docs("1.0.0", "Returns the data type of a key's value.", "O(1)", "key"),
    CommandSpec::new("rename", 3, Flags::WRITE, Group::Generic, rename)
        .with(Flags::COMPANIONS)
        .keys(&[SOURCE, TARGET])
        .docs(
            "1.0.0",
            "Renames a key, replacing any key that has the new name.",
            "O(1)",
            "key newkey",
        ),
    CommandSpec::new("renamenx", 3, WRITE_FAST, Group::Generic, renamenx)
        .with(Flags::COMPANIONS)
        .keys(&[SOURCE, KeySpec::one(2, KeyFlags::CREATES)])
        .docs("1.0.0", "Renames a key, unless the new name exists.", "O(1)", "key newkey"),
    CommandSpec::new("copy", -3, Flags::WRITE.union(Flags::DENYOOM), Group::Generic, copy)
        .databases(Databases::AlsoOption(3))
        .keys(&[KeySpec::one(1, KeyFlags::RO.union(KeyFlags::ACCESS)), TARGET])
        .extent(Extent::Whole)
        .docs(
            "6.2.0",
            "Copies a value to another key.",
            "O(N) where N is the number of elements; O(1) for strings.",
            "source destination [DB destination-db] [REPLACE]",
        ),
    CommandSpec::new("move", -3, WRITE_FAST, Group::Generic, move_key)
        .databases(Databases::AlsoAt(2))
        .cluster_error("ERR MOVE is not allowed in cluster mode")
        .keys(&[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE))])
        .docs("1.0.0", "Moves a key to another database.", "O(1)", "key db [REPLACE]"),
];

fn del(ctx: &mut Ctx<'_>) -> Result {
    let mut deleted = 0;
    for name in &ctx.args[1..] {
        let key = ctx.data.key(name);
        if let Some(bytes) = ctx.data.delete_measured(key) {
            ctx.data.changed(key, Class::Generic, "del");
            ctx.data.work.deleted.add_key(ctx.data.db, name, bytes);
            deleted += 1;
        }
    }
    ctx.reply.integer(deleted);
    Ok(())
}

fn exists(ctx: &mut Ctx<'_>) -> Result {
    count(ctx, |data, key| data.probe(key).is_some())
}

fn touch(ctx: &mut Ctx<'_>) -> Result {
    count(ctx, |data, key| {
        let found = data.lookup_read(key);
        // TOUCH counts as an access even after CLIENT NO-TOUCH.
        if let Some(entry_ref) = found
            && data.env.no_touch
        {
            data.touch(key, entry_ref);
        }
        found.is_some()
    })
}

fn count(ctx: &mut Ctx<'_>, there: impl Fn(&mut Data<'_>, Key<'_>) -> bool) -> Result {
    let mut count = 0;
    for name in &ctx.args[1..] {
        let key = ctx.data.key(name);
        count += i64::from(there(&mut ctx.data, key));
    }
    ctx.reply.integer(count);
    Ok(())
}

fn kind(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let name = match ctx.data.probe(key) {
        None => "none",
        Some(entry_ref) => ctx.data.type_at(key, entry_ref).name(),
    };
    ctx.reply.status(name);
    Ok(())
}

fn rename(ctx: &mut Ctx<'_>) -> Result {
    if move_name(ctx, Overwrite::Yes)? {
        ctx.reply.ok();
    }
    Ok(())
}

fn renamenx(ctx: &mut Ctx<'_>) -> Result {
    let renamed = move_name(ctx, Overwrite::No)?;
    ctx.reply.integer(i64::from(renamed));
    Ok(())
}

/// Whether an existing destination key is overwritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overwrite {
    Yes,
    No,
}

/// Renames argument 1 to argument 2 and returns whether it succeeded. Renaming a key to itself
/// succeeds only if overwriting is allowed.
fn move_name(ctx: &mut Ctx<'_>, overwrite: Overwrite) -> Result<bool> {
    let source = ctx.key(1);
    let target = ctx.key(2);
    if ctx.data.find(source).is_none() {
        return Err(outcome::NO_SUCH_KEY);
    }
    if source.name == target.name {
        return Ok(overwrite == Overwrite::Yes);
    }
    if ctx.data.find(target).is_some() && overwrite == Overwrite::No {
        return Ok(false);
    }
    let taken = ctx.data.take(source).ok_or(outcome::NO_SUCH_KEY)?;
    ctx.data.changed(source, Class::Generic, "rename_from");
    arrive(&mut ctx.data, target, taken, "rename_to");
    if let Some(kind) = ctx.data.db_of(target).module_value(target).map(|it| it.module_type()) {
        let owners = ctx.data.env.server.modules().iter().filter(|it| it.types.contains(&kind));
        for renamed in owners.filter_map(|it| it.renamed) {
            renamed(&mut ctx.data, source, target);
        }
    }
    Ok(true)
}

/// Stores a value under `key`, in place of any other one, and reports that as `event`.
fn arrive(data: &mut Data<'_>, key: Key<'_>, taken: TakenValue, event: &'static str) {
    let entry_ref = data.find(key);
    let old = data.overwritten_type(key, entry_ref);
    data.attach(key, taken);
    data.changed(key, Class::Generic, event);
    data.announce_overwrite(key, old);
}

/// Parses and validates a database index.
fn database(ctx: &Ctx<'_>, arg: &[u8]) -> Result<DbIndex> {
    let index = int_within(arg, i64::from(i32::MIN), i64::from(i32::MAX))?;
    DbIndex::try_from(index)
        .ok()
        .filter(|index| *index < ctx.data.env.databases)
        .ok_or(outcome::DB_OUT_OF_RANGE)
}

/// Runs `act` in another database.
fn in_db<R>(ctx: &mut Ctx<'_>, db: DbIndex, act: impl FnOnce(&mut Data<'_>) -> R) -> R {
    let own = std::mem::replace(&mut ctx.data.db, db);
    let result = act(&mut ctx.data);
    ctx.data.db = own;
    result
}

fn copy(ctx: &mut Ctx<'_>) -> Result {
    let mut db = ctx.db();
    let mut replace = false;
    let mut cursor = Cursor::new(ctx.args, 3);
    while cursor.left() > 0 {
        if cursor.take("replace") {
            replace = true;
        } else if cursor.left() > 1 && cursor.take("db") {
            db = database(ctx, cursor.need()?)?;
        } else {
            return Err(outcome::SYNTAX);
        }
    }

    let source = ctx.key(1);
    let target = ctx.key(2);
    if db == ctx.db() && source.name == target.name {
        return Err(SAME_PLACE);
    }

    if ctx.data.lookup_read(source).is_none() {
        ctx.reply.integer(0);
        return Ok(());
    }
    let target_exists = in_db(ctx, db, |data| data.find(target).is_some());
    if target_exists && !replace {
        ctx.reply.integer(0);
        return Ok(());
    }

    let copied = copy_to(ctx, source, db, target)?;
    ctx.reply.integer(i64::from(copied));
    Ok(())
}

/// Copies a value and its expiry to `target`, replacing any existing value.
fn copy_to(ctx: &mut Ctx<'_>, source: Key<'_>, db: DbIndex, target: Key<'_>) -> Result<bool> {
    let Some(entry_ref) = ctx.data.find(source) else { return Ok(false) };
    token::reserve(ctx.data.db_of(source).key_bytes(entry_ref))?;
    let value = ctx.data.db_of(source).copy(entry_ref);
    let expiry = ctx.data.expiry_at(source, entry_ref);
    let access = ctx.data.env.clock.fresh();
    in_db(ctx, db, |data| {
        let is_blessed =
            data.find(target).is_some_and(|at| data.db_of(target).entry(at).is_blessed());
        let taken = TakenValue { value, expiry, access, is_blessed };
        arrive(data, target, taken, "copy_to");
    });
    Ok(true)
}

fn move_key(ctx: &mut Ctx<'_>) -> Result {
    let replaces = match ctx.args[3..] {
        [] => false,
        [word] if is(word, "replace") => true,
        _ => return Err(outcome::wrong_arity(ctx.name())),
    };
    let db = database(ctx, ctx.args[2])?;
    if db == ctx.db() {
        return Err(SAME_PLACE);
    }
    let key = ctx.key(1);
    let exists = ctx.data.find(key).is_some();
    let is_taken = exists && in_db(ctx, db, |data| data.find(key).is_some());
    let can_move = exists && (replaces || !is_taken);
    if replaces && can_move {
        // Only Valkey 9.2 knows the option.
        if is_taken {
            in_db(ctx, db, |data| data.effect([data.env.log.deletion(), key.name].into_iter()));
        }
        ctx.data.effect(ctx.args[..3].iter());
    }

    let taken = if can_move { ctx.data.take(key) } else { None };
    let moved = taken.is_some();
    if let Some(taken) = taken {
        ctx.data.changed(key, Class::Generic, "move_from");
        in_db(ctx, db, |data| {
            let entry_ref = data.find(key);
            let old = data.overwritten_type(key, entry_ref);
            data.attach(key, taken);
            data.notify(key, Class::Generic, "move_to");
            data.announce_overwrite(key, old);
        });
    }
    ctx.reply.integer(i64::from(moved));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn del_counts_only_existing_keys() {
        let mut bench = Bench::new();
        bench.run("MSET a 1 b 2");
        bench.run("ZADD z 1 a");
        bench.run_args(&[b"SET", b"large", &[b'x'; 3000]]);
        assert_eq!(bench.run("DEL a none a"), ":1|");
        assert_eq!(bench.run("UNLINK b z large"), ":3|");
        assert_eq!(bench.run("DEL none"), ":0|");
        assert!(bench.log_text().ends_with("; DEL a none a; UNLINK b z large"));
    }

    #[test]
    fn exists_touch_and_type_report_existing_keys() {
        let mut bench = Bench::new();
        bench.run("SET s v");
        bench.run("ZADD z 1 a");
        assert_eq!(bench.run("EXISTS s none s z"), ":3|");
        assert_eq!(bench.run("TOUCH s none s z"), ":3|");
        assert_eq!(bench.run("TYPE s"), "+string|");
        assert_eq!(bench.run("TYPE z"), "+zset|");
        assert_eq!(bench.run("TYPE none"), "+none|");
        bench.now_ms += 100_000;
        bench.run("EXISTS s");
        assert_eq!(bench.run("OBJECT IDLETIME s"), ":100|");
        bench.run("TOUCH s");
        assert_eq!(bench.run("OBJECT IDLETIME s"), ":0|");
    }

    #[test]
    fn rename_carries_value_and_expiry() {
        let mut bench = Bench::new();
        bench.run("SET a 1 PX 500");
        bench.run("ZADD b 1 x");
        bench.now_ms += 100;
        assert_eq!(bench.run("RENAME a b"), "+OK|");
        assert_eq!(bench.run("GET b"), "$1|1|");
        assert_eq!(bench.run("PTTL b"), ":400|");
        assert_eq!(bench.run("EXISTS a"), ":0|");
        assert_eq!(bench.run("RENAME a b"), "-ERR no such key|");
        assert_eq!(bench.run("RENAME a a"), "-ERR no such key|");
        assert_eq!(bench.run("RENAME b b"), "+OK|");
        assert_eq!(bench.run("RENAMENX b b"), ":0|");
        bench.run_args(&[b"SET", b"large", &[b'x'; 3000]]);
        assert_eq!(bench.run("RENAMENX large b"), ":0|");
        assert_eq!(bench.run("RENAMENX large other"), ":1|");
        assert_eq!(bench.run("STRLEN other"), ":3000|");
        assert_eq!(bench.run("TTL other"), ":-1|");
        assert!(bench.log_text().ends_with("RENAMENX large other"));
    }

    #[test]
    fn renamenx_replaces_an_expired_key() {
        let mut bench = Bench::new();
        for n in 0..20 {
            bench.run(&format!("SET target{n} v PX 5"));
            bench.run(&format!("SET source{n} {n}"));
        }
        bench.now_ms += 6;
        for n in 0..20 {
            assert_eq!(bench.run(&format!("RENAMENX source{n} target{n}")), ":1|");
            assert_eq!(
                bench.run(&format!("GET target{n}")),
                format!("${}|{n}|", n.to_string().len())
            );
        }
    }

    #[test]
    fn a_copy_is_independent_of_its_source() {
        let mut bench = Bench::new();
        bench.run("ZADD z 1 a");
        bench.run("PEXPIRE z 500");
        assert_eq!(bench.run("COPY z c"), ":1|");
        assert_eq!(bench.run("COPY z c"), ":0|");
        bench.run("ZADD c 2 b");
        assert_eq!(bench.run("ZCARD z"), ":1|");
        assert_eq!(bench.run("PTTL c"), ":500|");
        bench.run("SET s v");
        assert_eq!(bench.run("COPY s c REPLACE"), ":1|");
        assert_eq!(bench.run("GET c"), "$1|v|");
        assert_eq!(bench.run("TTL c"), ":-1|");
        assert_eq!(bench.run("COPY none c REPLACE"), ":0|");
        assert_eq!(bench.run("COPY s s DB 3"), ":1|");
        bench.db = 3;
        assert_eq!(bench.run("GET s"), "$1|v|");
        assert_eq!(bench.run("DEL s"), ":1|");
        assert!(bench.log_text().ends_with("COPY s s DB 3; SELECT 3; DEL s"));
    }

    #[test]
    fn copy_and_move_refuse_bad_arguments() {
        let mut bench = Bench::new();
        bench.run("SET s v");
        let range = "value is out of range, value must between -2147483648 and 2147483647";
        for (options, error) in [
            ("s", "source and destination objects are the same"),
            ("s DB 0", "source and destination objects are the same"),
            ("t DB x", "value is not an integer or out of range"),
            ("t DB 16", "DB index is out of range"),
            ("t DB -1", "DB index is out of range"),
            ("t DB 99999999999", range),
            ("t DB", "syntax error"),
            ("t foo", "syntax error"),
        ] {
            assert_eq!(bench.run(&format!("COPY s {options}")), format!("-ERR {error}|"));
        }
        for (db, error) in [
            ("0", "source and destination objects are the same"),
            ("x", "value is not an integer or out of range"),
            ("16", "DB index is out of range"),
            ("99999999999", range),
        ] {
            assert_eq!(bench.run(&format!("MOVE s {db}")), format!("-ERR {error}|"));
        }
    }

    #[test]
    fn move_goes_to_another_database() {
        let mut bench = Bench::new();
        bench.run("SET k v PX 500");
        assert_eq!(bench.run("MOVE k 5"), ":1|");
        assert_eq!(bench.run("MOVE k 5"), ":0|");
        bench.run("SET k w");
        assert_eq!(bench.run("MOVE k 5"), ":0|");
        assert_eq!(bench.run("GET k"), "$1|w|");
        bench.db = 5;
        assert_eq!(bench.run("PTTL k"), ":500|");
        assert_eq!(bench.run("GET k"), "$1|v|");
        assert_eq!(bench.log_text(), "SELECT 0; SET k v PXAT 1700000000500; MOVE k 5; SET k w");
    }
}
