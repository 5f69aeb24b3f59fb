//! Builds the command table, and maps its rows to the handlers of this crate.

use std::sync::LazyLock;

use ochre_command::spec::{
    Categories, Channels, CommandSpec, Copies, Databases, FindKeys, Flags, Group, KeySpec, Redact,
    ScriptArgument, Special,
};

use super::TABLES;
use super::sentinel;
use crate::context::{Context, SessionFn};
use crate::request::admit::HandlerResult;
use crate::state::registry::{Registry, RenameError, Row};

/// The handler of a session command that asks for admission itself, and so may need a retry.
pub(crate) type RetryableFn = fn(&mut Context<'_>, &[&[u8]], &Row) -> HandlerResult;

/// The function that executes a session or server command.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    /// The handler succeeds or fails.
    Plain(SessionFn),
    /// The handler may also ask for a retry.
    Retryable(RetryableFn),
}

impl Handler {
    pub(crate) fn call(self, cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> HandlerResult {
        match self {
            Self::Plain(run) => Ok(run(cx, args, row)?),
            Self::Retryable(run) => run(cx, args, row),
        }
    }
}

/// The spec and handler of a session or server command. The handler runs outside the shard locks.
#[derive(Clone, Copy)]
pub struct SessionRow {
    /// The command spec; its `handler` is never called.
    pub spec: CommandSpec,
    /// The function that executes the command.
    pub(crate) run: Handler,
    /// The subcommands of a container command. `run` then handles only unknown ones.
    pub subcommands: &'static [SessionRow],
}

/// Defines methods of [`SessionRow`] that call those of its spec.
macro_rules! forward {
    ($($method:ident($($argument:ident: $type:ty),*);)*) => {$(
        #[doc = concat!("See [`CommandSpec::", stringify!($method), "`].")]
        pub const fn $method(mut self, $($argument: $type),*) -> Self {
            self.spec = self.spec.$method($($argument),*);
            self
        }
    )*};
}

impl SessionRow {
    /// Creates a command table entry from the mandatory fields.
    pub const fn new(
        name: &'static str,
        arity: i32,
        flags: Flags,
        group: Group,
        run: SessionFn,
    ) -> Self {
        let spec = CommandSpec::new(name, arity, flags, group, runs_in_engine);
        Self { spec, run: Handler::Plain(run), subcommands: &[] }
    }

    /// Like [`Self::new`], for a handler that may ask for a retry.
    pub(crate) const fn retryable(
        name: &'static str,
        arity: i32,
        flags: Flags,
        group: Group,
        run: RetryableFn,
    ) -> Self {
        let spec = CommandSpec::new(name, arity, flags, group, runs_in_engine);
        Self { spec, run: Handler::Retryable(run), subcommands: &[] }
    }

    /// Creates a container command. Its own handler runs if no subcommand is given.
    pub const fn container(
        name: &'static str,
        group: Group,
        since: &'static str,
        summary: &'static str,
        subcommands: &'static [SessionRow],
    ) -> Self {
        let spec = CommandSpec::new(name, -2, Flags::empty(), group, runs_in_engine).docs(
            since,
            summary,
            "Depends on the subcommand.",
            "",
        );
        Self { spec, run: Handler::Plain(names_no_subcommand), subcommands }
    }

    forward! {
        docs(since: &'static str, summary: &'static str, cost: &'static str, syntax: &'static str);
        keys(keys: &'static [KeySpec]);
        also(extra: Categories);
        tips(tips: &'static [&'static str]);
        deprecated(since: &'static str, instead: &'static str);
        with(flags: Flags);
        copies(copies: Copies);
        special(special: Special);
        find_keys(find: FindKeys);
        channels(channels: Channels);
        databases(databases: Databases);
        script(script: ScriptArgument);
        redact(redact: Redact);
        cluster_error(text: &'static str);
    }
}

/// The handler for a container without a known subcommand. The gate refuses such calls first.
fn names_no_subcommand(_: &mut Context<'_>, args: &[&[u8]], row: &Row) -> ochre_command::Result {
    let given = args.get(1).copied().unwrap_or_default();
    Err(ochre_command::outcome::unknown_subcommand(row.spec.name, given))
}

/// The placeholder data handler in the specs of session commands. Calling it is a bug.
pub fn runs_in_engine(_: &mut ochre_command::Ctx<'_>) -> ochre_command::Result {
    Err(ochre_command::ReplyError::fixed("ERR this command has no data handler"))
}

/// The commands that the engine itself implements, for a sentinel or for a server.
fn session_rows(of_sentinel: bool) -> Vec<&'static SessionRow> {
    let rows = TABLES.iter().copied().flatten();
    if !of_sentinel {
        return rows.collect();
    }
    let is_shared =
        |row: &&SessionRow| sentinel::SHARED.split(' ').any(|name| name == row.spec.name);
    rows.filter(is_shared).chain(sentinel::COMMANDS).collect()
}

fn build(of_sentinel: bool) -> Registry {
    let spec =
        |row: &SessionRow| CommandSpec { flags: row.spec.flags | Flags::SESSION, ..row.spec };
    let rows = session_rows(of_sentinel).into_iter();
    let specs: Vec<_> =
        rows.map(|row| (spec(row), row.subcommands.iter().map(spec).collect())).collect();
    let modules = ochre_modules::all().iter().flat_map(|module| module.commands);
    let data = ochre_families::TABLES.iter().chain(modules).copied().filter(|_| !of_sentinel);
    let mut registry = Registry::new(&Vec::from_iter(data), &specs);
    registry.is_of_sentinel = of_sentinel;
    registry
}

/// The command table without renames. All servers of a process share it.
pub fn standard() -> &'static Registry {
    static STANDARD: LazyLock<Registry> = LazyLock::new(|| build(false));
    &STANDARD
}

/// The command table of a server or of a sentinel, after these `rename-command` directives. The error has the index of the first
/// invalid directive, and the reason.
pub fn renamed(
    renames: &[(Vec<u8>, Vec<u8>)],
    of_sentinel: bool,
) -> Result<Registry, (usize, RenameError)> {
    let mut registry = build(of_sentinel);
    for (at, (old, new)) in renames.iter().enumerate() {
        registry.rename(old, new).map_err(|why| (at, why))?;
    }
    Ok(registry)
}

/// The handler of a command that runs as [`crate::state::registry::Run::Server`].
pub(crate) fn handler(registry: &Registry, row: &Row) -> Handler {
    static HANDLERS: LazyLock<[Vec<Handler>; 2]> = LazyLock::new(|| {
        [false, true].map(|of_sentinel| {
            let rows = session_rows(of_sentinel).into_iter();
            rows.flat_map(|row| std::iter::once(row).chain(row.subcommands))
                .map(|row| row.run)
                .collect()
        })
    });
    let handlers = &HANDLERS[usize::from(registry.is_of_sentinel)];
    // The server commands have the last IDs of the table, in the order of their handlers.
    handlers[usize::from(row.id) + handlers.len() - registry.rows().len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_find_a_renamed_command_by_its_new_name_only() {
        let mut table = build(false);
        let id = |table: &Registry, words: &[&[u8]]| table.resolve_called(words).map(|row| row.id);
        let get = id(&table, &[b"get"]);
        let config_get = id(&table, &[b"config", b"get"]);
        assert_eq!(table.rename(b"nosuch", b"x"), Err(RenameError::NoSuchCommand));
        assert_eq!(table.rename(b"GET", b"set"), Err(RenameError::NameInUse));
        assert_eq!(table.rename(b"FLUSHALL", b""), Ok(()));
        assert_eq!(table.rename(b"flushall", b"y"), Err(RenameError::NoSuchCommand));
        assert_eq!(table.rename(b"Get", b"FETCH"), Ok(()));
        assert_eq!(table.rename(b"config", b"guarded"), Ok(()));
        assert_eq!((id(&table, &[b"GET"]), id(&table, &[b"Fetch", b"k"])), (None, get));
        assert_eq!(id(&table, &[b"guarded", b"GET", b"x"]), config_get);
        assert_eq!(table.by_called_name(b"guarded|get").map(|row| row.id), config_get);
        // Commands from the primary and files use only the original names.
        assert_eq!(table.resolve(&[b"get"]).map(|row| row.id), get);
        assert!(table.resolve(&[b"fetch"]).is_none() && table.find(b"flushall").is_some());
        let callable =
            |name: &[u8]| table.by_full_name(name).is_some_and(|row| table.is_callable(row));
        assert!(callable(b"get") && callable(b"config|get") && callable(b"set"));
        assert!(!callable(b"flushall"));
        // A freed name can be reused.
        assert_eq!(table.rename(b"set", b"get"), Ok(()));
        assert_eq!(table.find_called(b"GET").map(|row| row.spec.name), Some("set"));
    }

    /// A command without an extent never releases its shard, however long it takes.
    #[test]
    fn every_command_that_may_be_slow_states_its_extent() {
        let is_cheap = |cost: &str| {
            let rest =
                ["O(1)", "O(log(N))", "O(log N)"].iter().find_map(|it| cost.strip_prefix(it));
            rest.is_some_and(|rest| !rest.contains("O("))
        };
        let rows = standard().rows().iter().filter(|row| !row.spec.flags.contains(Flags::SESSION));
        let lacking = rows.filter(|row| {
            row.subcommands.is_empty()
                && row.spec.extent == ochre_command::spec::Extent::Few
                && !row.spec.flags.contains(Flags::ALL_KEYS)
                && !is_cheap(row.spec.complexity)
        });
        assert_eq!(Vec::from_iter(lacking.map(|row| &row.full_name)), [""; 0]);
    }

    #[test]
    fn every_command_is_found_by_its_name_ignoring_case() {
        let table = build(false);
        for row in table.rows() {
            let upper = row.full_name.to_uppercase();
            assert_eq!(table.by_full_name(upper.as_bytes()).map(|r| r.id), Some(row.id));
        }
        assert!(table.find(b"get\0").is_none());
        assert!(table.find(b"nosuchcommand").is_none());
        assert!(table.find(b"a-name-of-more-than-sixteen-bytes").is_none());
    }
}
