//! The checks of [`super::RULES`], in the order of the table. A check runs only while its rule is
//! armed. EXEC is judged by the commands that it would run.
//!
//! Source: the error texts of Redis 7.0 and Valkey 9.1.

use ochre_base::plant;
use ochre_command::ReplyError;
use ochre_command::outcome::{unknown_subcommand, wrong_arity};
use ochre_command::spec::{Flags, Group, Special};
use ochre_config::{Compat, Settings};
use ochre_keyspace::cold::{self, Halt};
use ochre_script::wording;

use super::{Request, Stop, Verdict, migration};
use crate::actions::{acl, primary_port};
use crate::cluster::route;
use crate::context::Context;
use crate::engine::Engine;
use crate::maintenance::eviction::{Room, make_room};
use crate::request::handler;
use crate::state::acl::is_one_command;
use crate::state::clients::{FLAG_CAPA_REDIRECT, FLAG_GROUP_LINK, FLAG_READONLY};
use crate::state::pause::Pause;
use crate::state::registry::{Row, Run};
use crate::state::wait;
use crate::worker::Source;

/// Limit of the unsent output of a client that has not logged in, in bytes.
const UNAUTHENTICATED_OUTPUT: usize = 64 << 10;

const NO_AUTH: &str = "NOAUTH Authentication required.";
pub(super) const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
pub(super) const READ_ONLY: &str = "READONLY You can't write against a read only replica.";
pub(super) const MASTER_DOWN: &str =
    "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";

pub(super) fn refuse_if(applies: bool, error: &'static str) -> Verdict {
    if applies { Err(ReplyError::fixed(error).into()) } else { Ok(()) }
}

fn refuse(error: String) -> Verdict {
    Err(ReplyError::new(error).into())
}

/// Rejects a command that is not in the command table.
#[cold]
pub(crate) fn unknown(cx: &Context<'_>, args: &[&[u8]]) -> Stop {
    // A web page can make a browser send an HTTP request here. Its body must not run as commands.
    let is_http = args[0].eq_ignore_ascii_case(b"post") || args[0].eq_ignore_ascii_case(b"host:");
    if is_http && !cx.worker.is_replaying() {
        if cx.engine.clients.is_time_for_http_warning(cx.worker.now.steady_ms.second()) {
            cx.engine.host.log(&format!(
                "Possible SECURITY ATTACK detected: a client at {} sent an HTTP request. The \
                 connection was closed. Further ones are not logged for a minute.",
                cx.session.info.addr
            ));
        }
        return Stop::Close;
    }
    if has_unread_output(cx) {
        Stop::Close
    } else {
        malformed(cx, unknown_command(cx.worker.runtime.settings.compat, args))
    }
}

/// Refuses a malformed command. Valkey reveals nothing about its commands before authentication.
fn malformed(cx: &Context<'_>, error: ReplyError) -> Stop {
    let is_secret =
        !cx.session.access.authenticated && cx.worker.runtime.settings.compat == Compat::Valkey9;
    if is_secret { ReplyError::fixed(NO_AUTH).into() } else { error.into() }
}

/// The error for an unknown command, which quotes the first arguments.
fn unknown_command(compat: Compat, args: &[&[u8]]) -> ReplyError {
    let cut = |bytes: &[u8], max: usize| {
        String::from_utf8_lossy(&bytes[..bytes.len().min(max)]).into_owned()
    };
    let name = cut(args[0], 128);
    if args.len() == 1 && compat == Compat::Redis8 {
        return ReplyError::new(format!("ERR unknown command '{name}'"));
    }
    let mut rest = String::new();
    for arg in &args[1..] {
        if rest.len() >= 128 {
            break;
        }
        rest.push_str(&format!("'{}' ", cut(arg, 128 - rest.len().min(127))));
    }
    ReplyError::new(format!("ERR unknown command '{name}', with args beginning with: {rest}"))
}

pub(super) fn killed(_: &mut Context<'_>, _: &Request<'_>) -> Verdict {
    Err(Stop::Close)
}

/// Stops a client of `primary-port` while this server does not serve that port.
pub(super) fn no_primary(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let settings = &cx.runtime().settings;
    let now_ms = cx.worker.now.steady_ms;
    if primary_port::must_dismiss(cx.engine, settings, now_ms) {
        return Err(Stop::Close);
    }

    // After an aborted FAILOVER, the worker may not have seen the new role yet.
    let has_obstacle = primary_port::obstacle_to_commands(cx.engine, settings, now_ms).is_some();
    let must_wait = cx.worker.follows || (has_obstacle && !is_rescue(cx, request));
    if must_wait { Err(Stop::Wait(&wait::PRIMARY)) } else { Ok(()) }
}

pub(super) fn unread_output(cx: &mut Context<'_>, _: &Request<'_>) -> Verdict {
    if has_unread_output(cx) { Err(Stop::Close) } else { Ok(()) }
}

fn has_unread_output(cx: &Context<'_>) -> bool {
    !cx.session.access.authenticated && cx.out.pending() > UNAUTHENTICATED_OUTPUT
}

pub(super) fn arity(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let row = request.row;
    if row.spec.accepts(request.args.len()) {
        return Ok(());
    }
    let error = wrong_arity(&row.full_name);
    // A command that needs no login shows its arity error before the login too.
    if row.spec.flags.contains(Flags::NO_AUTH) {
        return Err(error.into());
    }
    Err(malformed(cx, error))
}

pub(super) fn not_replicable(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let row = request.row;
    let is_in_stream = |row: &Row| row.spec.flags.contains(Flags::IN_STREAM);
    let container = row.parent.map(|id| cx.engine.registry.row(id));
    let is_accepted =
        matches!(row.run, Run::Data) || is_in_stream(row) || container.is_some_and(is_in_stream);
    if row.subcommands.is_empty() && is_accepted {
        return Ok(());
    }
    let source = match cx.worker.source {
        Source::Primary => "from a primary",
        _ => "in an append-only file",
    };
    refuse(format!("ERR '{}' is not accepted {source}", row.full_name))
}

pub(super) fn no_auth(_: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    refuse_if(!request.row.spec.flags.contains(Flags::NO_AUTH), NO_AUTH)
}

/// Refuses an unknown subcommand. A known subcommand resolves to its own command spec.
pub(super) fn subcommand(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let Request { row, args, .. } = *request;
    if row.subcommands.is_empty() || args.len() < 2 {
        return Ok(());
    }
    // DEBUG is a single command in Redis, so its permissions are checked first.
    if is_one_command(row) && !cx.session.access.unrestricted {
        is_enabled(cx, row)?;
        acl::check(cx, row, args)?;
    }
    Err(unknown_subcommand(row.spec.name, args[1]).into())
}

pub(super) fn protected(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let row = request.row;
    if row.spec.flags.contains(Flags::PROTECTED) { is_enabled(cx, row) } else { Ok(()) }
}

/// Applies `enable-debug-command` and `enable-module-command`.
fn is_enabled(cx: &Context<'_>, row: &Row) -> Verdict {
    let settings = &cx.worker.runtime.settings;
    let (name, option, guard) = if row.spec.special == Special::Module {
        ("MODULE", "enable-module-command", settings.module_command)
    } else {
        ("DEBUG", "enable-debug-command", settings.debug_command)
    };
    if guard.allows(cx.session.info.is_local) {
        return Ok(());
    }
    refuse(format!(
        "ERR {name} command not allowed. If the {option} option is set to \"local\", you can run it \
         from a local connection, otherwise you need to set this option in the configuration file, \
         and then restart the server."
    ))
}

pub(super) fn permission(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let Request { row, args, .. } = *request;
    if cx.worker.runs_part() {
        return Ok(());
    }

    // The right to import slots includes their keys.
    if let Some(import) = &cx.session.import
        && matches!(row.run, Run::Data)
    {
        let keys = handler::keys_of(row, args);
        let is_imported = keys.iter().all(|key| import.has(ochre_base::slot::slot_of(key.name)));
        if is_imported && !keys.is_empty() && !handler::goes_beyond(row, &keys) && !import.is_over()
        {
            return Ok(());
        }
    }
    Ok(acl::check(cx, row, args)?)
}

/// Rechecks permissions at EXEC, because the ACL rules may have changed since the command was
/// queued.
pub(super) fn queued_permission(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    Ok(acl::check_again(cx, request.row, request.args)?)
}

pub(super) fn cluster(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let Request { row, args, .. } = *request;
    if let Some(stop) = route::refusal(cx, row, args) {
        return Err(stop);
    }
    // After a failover, the slot map changes a moment before the role. Writes wait for both.
    let waits = cx.worker.follows && route::awaits_role(cx) && may_write(cx, row, args);
    if waits { Err(Stop::Wait(&wait::ROLE_CHANGE)) } else { Ok(()) }
}

pub(super) fn busy_script(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    match cx.engine.scripts.busy() {
        Some(busy) if any_lacks(cx, request, Flags::ALLOW_BUSY) => {
            // SCRIPT KILL has answered, so no client may see that script any more (G5).
            let scripts = cx.engine.scripts.busy_scripts();
            if scripts.iter().all(|script| script.is_killed()) {
                return scripts.first().map_or(Ok(()), |script| Err(Stop::Behind(script.obstacle)));
            }

            // Nobody can kill a script of the AOF, so its error would mislead.
            loading(cx, request)?;
            refuse(wording::of(cx.worker.runtime.settings.compat, &busy.0).into_owned())
        }
        _ => Ok(()),
    }
}

/// Whether this command may be needed to stop a busy script. No server state refuses or delays such
/// a command, because the state may last until the script ends.
fn is_rescue(cx: &Context<'_>, request: &Request<'_>) -> bool {
    cx.engine.scripts.is_busy()
        && request.script.is_none()
        && !cx.worker.is_replaying()
        && !any_lacks(cx, request, Flags::ALLOW_BUSY)
}

/// Makes an administrative command wait for a slow script. Once the command has taken effect, it
/// could no longer fail with BUSY.
pub(super) fn behind_script(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    if !any_has(cx, request, Flags::BARRIER) || !any_lacks(cx, request, Flags::ALLOW_BUSY) {
        return Ok(());
    }
    cx.engine.scripts.first_not_busy().map_or(Ok(()), |script| Err(Stop::Behind(script)))
}

/// Evicts keys if necessary. If memory is still full, records that and refuses commands that can
/// allocate.
pub(super) fn out_of_memory(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    // No key is evicted from a data set that is still loading.
    let room = if cx.engine.loading.is_on() {
        Ok(Room::Enough)
    } else {
        make_room(cx.engine, cx.worker, request.args.iter().map(|arg| arg.len()).sum())
    };
    cx.worker.is_out_of_memory = matches!(room, Ok(Room::Full(_)));
    match room {
        Ok(Room::Enough | Room::Evicting | Room::Suspended) => Ok(()),
        Ok(Room::Full(halt)) => refuse_if(any_has(cx, request, Flags::DENYOOM), oom_text(halt)),
        // Only a command that may allocate waits for compression, for the disk, or for keys that are in use.
        _ if !any_has(cx, request, Flags::DENYOOM | Flags::RUNS_SCRIPT) => Ok(()),
        Ok(Room::Awaited(reason)) => {
            if let Some(store) = cx.engine.shards.cold.store().filter(|_| *reason == wait::SPILL) {
                store.count_wait();
            }
            Err(Stop::Wait(reason))
        }
        Err(refusal) => Err(Stop::Retry(refusal)),
    }
}

/// The error above `maxmemory`. It says why no value is spilled, and begins like that of Redis.
fn oom_text(halt: Halt) -> &'static str {
    macro_rules! oom {
        ($why:literal) => {
            concat!("OOM command not allowed when used memory > 'maxmemory'. ", $why)
        };
    }
    match halt {
        Halt::Off | Halt::Disk(cold::Refusal::Busy | cold::Refusal::NoMemory) => OOM,
        Halt::Crowded => {
            oom!("Keys and values that cannot go to the disk fill it: raise 'maxmemory'.")
        }
        Halt::Disk(cold::Refusal::Full) => {
            oom!("The file of cold values is full too: raise 'maxdisk'.")
        }
        Halt::Disk(cold::Refusal::Failing) => {
            oom!("The file of 'maxdisk' cannot be written: see the log.")
        }
    }
}

/// Restricts the commands of a RESP2 subscriber, which cannot distinguish replies from messages.
pub(super) fn subscribed(_: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let row = request.row;
    if row.spec.flags.contains(Flags::ALLOW_SUBSCRIBED) {
        return Ok(());
    }
    refuse(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
         are allowed in this context",
        row.full_name
    ))
}

pub(super) fn yielding(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    plant!(WriteWhileYielding, return Ok(()));
    // On READONLY, clients ask their sentinels for the primary again.
    refuse_if(
        starts_writing(cx, request),
        "READONLY This primary has restarted with less data than a replica, and waits for a failover.",
    )
}

pub(super) fn too_few_replicas(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    if cx.worker.follows || !starts_writing(cx, request) {
        return Ok(());
    }
    let settings = &cx.worker.runtime.settings;
    let since = cx.worker.now.steady_ms - settings.min_replicas_lag_ms;
    let good = cx.engine.replicas.all().iter().filter(|replica| replica.is_good(since)).count();
    refuse_if(
        (good as u64) < settings.min_replicas,
        "NOREPLICAS Not enough good replicas to write.",
    )
}

pub(super) fn disk_failure(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let is_probe =
        request.row.spec.special == Special::Ping && request.script.is_none() && !cx.worker.follows;
    let needs_disk = is_probe || starts_writing(cx, request);
    if needs_disk && let Some(error) = disk_error(cx.engine, &cx.runtime().settings) {
        return Err(error.into());
    }
    Ok(())
}

/// The error that refuses writes after a failed save or AOF write, if one applies.
#[cold]
pub(crate) fn disk_error(engine: &Engine, settings: &Settings) -> Option<ReplyError> {
    if !engine.saves.may_have_disk_error() {
        return None;
    }
    if let Some(why) = engine.saves.aof_error() {
        return Some(ReplyError::new(format!("MISCONF Errors writing to the AOF file: {why}")));
    }
    let stops = settings.stop_writes_on_save_error
        && !settings.save_points.is_empty()
        && engine.saves.has_failed();
    stops.then_some(ReplyError::fixed(
        "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to \
         disk. Commands that may modify the data set are disabled, because this instance is \
         configured to report errors during writes if RDB snapshotting fails \
         (stop-writes-on-bgsave-error option). Please check the Redis logs for details about the \
         RDB error.",
    ))
}

/// Refuses keyspace commands and scripts sent by a replica. Replicas are exempt from pauses, so
/// they must be unable to write.
pub(super) fn sent_by_replica(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let uses_data = Flags::WRITE | Flags::READONLY | Flags::MAY_REPLICATE;
    refuse_if(
        request.row.spec.flags.intersects(uses_data) || may_write(cx, request.row, request.args),
        "ERR Replica can't interact with the keyspace",
    )
}

/// Sends a client that has announced CLIENT CAPA REDIRECT to the primary.
pub(super) fn redirect(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let info = &cx.session.info;
    let for_primary =
        if info.has_flag(FLAG_READONLY) { Flags::WRITE } else { Flags::WRITE | Flags::READONLY };
    if info.has_flag(FLAG_CAPA_REDIRECT)
        && any_has(cx, request, for_primary)
        && let Some(primary) = cx.engine.primary_link.primary()
    {
        if primary.is_unknown() {
            return refuse("MASTERDOWN This replica knows no primary yet.".to_owned());
        }

        // The target of a FAILOVER would send the client back until it has taken over.
        let is_early = cx.engine.failover.is_in_progress();
        return if is_early {
            Err(Stop::Wait(&wait::FAILOVER))
        } else {
            refuse(primary.redirect())
        };
    }
    Ok(())
}

pub(super) fn read_only(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    if !declares_writes(cx, request.row, request.args) {
        return Ok(());
    }
    if request.script.is_some() {
        return Err(ReplyError::fixed(READ_ONLY).into());
    }

    // A sentinel pauses the writers of an old primary until it has disconnected them.
    let now_ms = cx.worker.now.steady_ms;
    if cx.engine.pause(now_ms) != Pause::Off {
        return Err(Stop::Wait(cx.engine.pauses.wait_reason(now_ms)));
    }

    // If a FAILOVER is aborted, this server takes the write after all.
    let may_lead = cx.engine.failover.is_on() || !cx.engine.primary_link.is_on();
    Err(if may_lead { Stop::Wait(&wait::ROLE_CHANGE) } else { ReplyError::fixed(READ_ONLY).into() })
}

pub(super) fn stale(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let error = match request.script {
        Some(_) => "ERR Can not execute the command on a stale replica",
        None => MASTER_DOWN,
    };
    // A new primary of the group copies data just when the old one is gone.
    let is_copy =
        cx.session.replconf_options.is_catching_up && request.row.spec.special == Special::Sync;
    refuse_if(
        is_stale(cx) && !is_copy && any_lacks(cx, request, Flags::STALE) && !is_rescue(cx, request),
        error,
    )?;

    let loading = &cx.engine.loading;
    if loading.is_incomplete() && !loading.is_on() {
        refuse_if(
            loading.is_torn() && any_has(cx, request, Flags::READONLY),
            "MASTERDOWN This replica lacked the memory or the disk for a write of its primary, and needs a snapshot.",
        )?;

        // After a failed load, each key would seem to be missing. DBSIZE may say that there are none.
        let reads_keys = |row: &Row, _: Option<&[u8]>| {
            row.spec.flags.contains(Flags::READONLY) && !row.spec.flags.contains(Flags::COUNTS_KEYS)
        };
        refuse_if(
            any_command(cx, request.row, request.args, reads_keys),
            "MASTERDOWN This replica has no data, because its primary's snapshot did not load. Its log says why.",
        )?;
    }

    // A client of `sentinel-port` may come back to a deposed primary, whose last writes were never confirmed.
    let may_be_deposed = cx.runtime().settings.sentinel_port != 0
        && !cx.engine.primary_link.is_linked()
        && !cx.engine.failover.is_on();
    refuse_if(
        may_be_deposed && any_has(cx, request, Flags::READONLY),
        "MASTERDOWN This node has sentinel-port and no link to a primary, so it serves no reads.",
    )
}

/// Whether this replica has lost its primary and `replica-serve-stale-data` is off.
pub(super) fn is_stale(cx: &Context<'_>) -> bool {
    cx.worker.follows
        && !cx.worker.runtime.settings.replica.serve_stale
        && !cx.engine.primary_link.is_linked()
}

/// Refuses commands that need the data while an RDB file or the AOF is loading.
pub(super) fn loading(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let needs_data = |row: &Row, _: Option<&[u8]>| {
        let shows_slot_map =
            row.spec.group == Group::Cluster && !row.spec.flags.intersects(Flags::BEYOND_KEYS);
        !row.spec.flags.contains(Flags::LOADING) && !shows_slot_map
    };
    if is_rescue(cx, request) {
        return Ok(());
    }
    let loading = &cx.engine.loading;
    let lacks_data = loading.is_on() && any_command(cx, request.row, request.args, needs_data);
    if lacks_data || (loading.is_async() && any_has(cx, request, Flags::NO_ASYNC_LOADING)) {
        return Err(loading_error(cx.worker.runtime.settings.compat).into());
    }
    Ok(())
}

/// The `LOADING` error.
pub(crate) fn loading_error(compat: Compat) -> ReplyError {
    ReplyError::fixed(match compat {
        Compat::Valkey9 => "LOADING Valkey is loading the dataset in memory",
        _ => "LOADING Redis is loading the dataset in memory",
    })
}

pub(super) fn in_multi(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let name = request.row.full_name.as_str();
    if request.row.spec.flags.contains(Flags::NOT_QUEUED) {
        return Ok(());
    }
    let is_refused = request.row.spec.flags.contains(Flags::NO_MULTI)
        || (request.row.spec.special == Special::ClientReply
            && cx.worker.runtime.settings.compat == Compat::Valkey9);
    if cx.worker.is_replaying() || !is_refused {
        return Err(Stop::Queue);
    }
    refuse(match cx.worker.runtime.settings.compat {
        Compat::Valkey9 => format!("ERR Command '{name}' not allowed inside a transaction"),
        _ => "ERR Command not allowed inside a transaction".to_owned(),
    })
}

/// Refuses data commands while the primary or a replayed file has selected a database that this
/// server lacks.
pub(super) fn no_database(_: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let uses_data = request.row.spec.flags.intersects(Flags::WRITE | Flags::RUNS_SCRIPT)
        || matches!(request.row.run, Run::Data);
    refuse_if(uses_data, "ERR DB index is out of range")
}

pub(super) fn migrating(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    if migration::touches(cx, request.row, request.args) {
        Err(Stop::Wait(&wait::MIGRATION))
    } else {
        Ok(())
    }
}

pub(super) fn paused(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let now_ms = cx.worker.now.steady_ms;
    let is_paused = match cx.engine.pause(now_ms) {
        Pause::Off => false,
        // Any command of the primary moves the replication offset.
        Pause::Write => cx.worker.is_replaying() || may_write(cx, request.row, request.args),
        Pause::All => true,
    };
    let is_heartbeat =
        cx.session.info.has_flag(FLAG_GROUP_LINK) && request.row.spec.special == Special::Replconf;
    // A replica's acknowledgements must arrive, or it would time out during a long pause.
    let is_exempt = cx.session.replica.is_some()
        || is_heartbeat
        || request.row.spec.flags.contains(Flags::ALLOW_PAUSED)
        || is_rescue(cx, request);
    if is_paused && !is_exempt {
        Err(Stop::Wait(cx.engine.pauses.wait_reason(now_ms)))
    } else {
        Ok(())
    }
}

/// Whether the command may add to the replication log. A script may, unless it declares `no-writes`.
pub(crate) fn may_write(cx: &Context<'_>, row: &Row, args: &[&[u8]]) -> bool {
    any_command(cx, row, args, |row, script| {
        row.spec.flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE)
            || script.is_some_and(|script| cx.engine.scripts.may_write(row, script))
    })
}

/// Whether the command declares that it writes. A script without flags does not; its calls are
/// checked instead. PUBLISH does not either, because sentinels need it while writes are refused.
pub(crate) fn declares_writes(cx: &Context<'_>, row: &Row, args: &[&[u8]]) -> bool {
    any_command(cx, row, args, |row, script| {
        row.spec.flags.contains(Flags::WRITE)
            || script.is_some_and(|script| cx.engine.scripts.declares_writes(row, script))
    })
}

/// Whether this is a write that can still be refused. A script that has written must finish.
fn starts_writing(cx: &Context<'_>, request: &Request<'_>) -> bool {
    declares_writes(cx, request.row, request.args)
        && !request.script.is_some_and(|script| script.has_written)
}

pub(crate) fn any_has(cx: &Context<'_>, request: &Request<'_>, flags: Flags) -> bool {
    any_command(cx, request.row, request.args, |row, _| row.spec.flags.intersects(flags))
}

fn any_lacks(cx: &Context<'_>, request: &Request<'_>, flags: Flags) -> bool {
    any_command(cx, request.row, request.args, |row, _| !row.spec.flags.contains(flags))
}

/// Tests the command, or for EXEC each queued command. For a scripting command, `test` also gets
/// the argument that names the script.
pub(super) fn any_command(
    cx: &Context<'_>,
    row: &Row,
    args: &[&[u8]],
    test: impl Fn(&Row, Option<&[u8]>) -> bool,
) -> bool {
    let test = |row: &Row, first: Option<&[u8]>| {
        test(row, first.filter(|_| row.spec.group == Group::Scripting))
    };
    if row.spec.special != Special::Exec {
        return test(row, args.get(1).copied());
    }
    let mut queue = cx.session.multi.iter().flat_map(|multi| &multi.queue);
    queue.any(|queued| test(cx.engine.registry.row(queued.row), queued.args().get(1).copied()))
}
