//! CONFIG GET, SET, REWRITE, RESETSTAT.

use ochre_command::facts::REDACTED;
use ochre_command::outcome::{SYNTAX, wrong_arity};
use ochre_command::spec::{Flags, Group};
use ochre_command::{ReplyError, Result};
use ochre_config::get_set::{SetContext, SetError};
use ochre_config::{Config, Id, Settings, Value, table};

use crate::actions::failover::store_replicaof;
use crate::actions::membership;
use crate::commands::help;
use crate::commands::table::SessionRow;
use crate::context::Context;
use crate::engine::Engine;
use crate::request::admit;
use crate::request::gate::loading_error;
use crate::state::config::RuntimeConfig;
use crate::state::mailbox::Message;
use crate::state::registry::Row;

const FLAGS: Flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE);

const DIR: Id = table::id("dir");
const REPLICAOF: Id = table::id("replicaof");

const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[SessionRow::container(
    "config",
    Group::Server,
    "2.0.0",
    "Reads and changes the server configuration.",
    &[
        SessionRow::new("get", -3, FLAGS, Group::Server, get).with(Flags::INSPECTS).docs(
            "2.0.0",
            "Returns the directives that match glob patterns, with their values.",
            "O(N) with N the number of directives",
            "parameter [parameter ...]",
        ),
        help::row("5.0.0", Group::Server),
        SessionRow::new("resetstat", 2, FLAGS.union(Flags::RECORDED), Group::Server, resetstat)
            .docs("2.0.0", "Resets the counters that INFO reports.", "O(1)", "")
            .tips(ALL_NODES),
        SessionRow::new("rewrite", 2, FLAGS.union(Flags::RECORDED), Group::Server, rewrite)
            .docs("2.8.0", "Writes the current settings to the configuration file.", "O(1)", "")
            .tips(ALL_NODES),
        SessionRow::new("set", -4, FLAGS.union(Flags::BARRIER), Group::Server, set)
            .redact(redact_values)
            .docs(
                "2.0.0",
                "Sets one or more directives atomically.",
                "O(N) with N the number of directives given",
                "parameter value [parameter value ...]",
            )
            .tips(ALL_NODES),
    ],
)];

fn get(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let mut pairs = {
        let config = cx.engine.config.lock();
        config.get(&args[2..])
    };

    // A cluster node keeps its primary in nodes.conf. CONFIG REWRITE must not find it in the store.
    if cx.runtime().settings.cluster.enabled
        && let Some(primary) = cx.engine.primary_link.primary()
    {
        for (name, value) in &mut pairs {
            if table::find(name).is_some_and(|(_, id)| id == REPLICAOF) {
                *value = format!("{} {}", primary.host, primary.port).into_bytes();
            }
        }
    }

    let mut reply = cx.reply();
    reply.map(pairs.len());
    for (name, value) in pairs {
        reply.bulk(name);
        reply.bulk(value);
    }
    Ok(())
}

fn redact_values(args: &mut [&[u8]]) {
    for pair in args[2..].as_chunks_mut::<2>().0 {
        if ochre_config::table::find(pair[0]).is_some_and(|(_, id)| id.directive().sensitive) {
            pair[1] = REDACTED;
        }
    }
}

fn set(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity(&row.full_name));
    }
    let loading = cx.engine.loading.is_on() || cx.engine.loading.is_async();
    let context = SetContext { local_client: cx.session.info.is_local, loading };
    change(cx.engine, &args[2..], context)?;
    (cx.worker.runtime, cx.worker.runtime_version) = cx.engine.versioned_runtime();
    if cx.runtime().settings.sync_replicas == 0
        && cx.engine.group.is_on()
        && cx.outer_locks.is_none()
    {
        admit::release_admission(cx);
        membership::await_switch_off(cx.engine);
    }
    cx.reply().ok();
    Ok(())
}

/// Applies name-value pairs atomically: first to the configuration, then to the process, with a
/// rollback on failure. The configuration stays locked, so event loops see changes in order.
pub fn change(engine: &'static Engine, pairs: &[&[u8]], context: SetContext) -> Result {
    let mut config = engine.config.lock();
    let dir = Settings::of(&config).dir;
    let change = config.set(pairs, context).map_err(|error| match error {
        SetError::Loading => loading_error(engine.settings().compat),
        other => text(&other),
    })?;

    if change.changed.contains(&DIR) {
        // Store an absolute path, which is valid from any working directory.
        let path = dir.join(Settings::of(&config).dir);
        config.replace(DIR, Value::Text(path.into_os_string().into_encoded_bytes()));
    }

    let settings = Settings::of(&config);
    if let Err(error) = engine.host.apply(engine, &settings, &change.changed) {
        config.roll_back(change);
        return Err(text(&error));
    }
    for notice in &change.notices {
        engine.host.log(&notice.to_string());
    }

    let old = &engine.settings();
    if old.group_peers.is_empty() != settings.group_peers.is_empty() {
        store_replicaof(engine, &mut config, engine.primary_link.primary().as_ref());
    }

    let concerns_cluster = old.cluster != settings.cluster
        || (old.port, old.tls.port) != (settings.port, settings.tls.port)
        || old.availability_zone != settings.availability_zone;
    engine.set_runtime(RuntimeConfig::of(settings));
    drop(config);

    // WAITAOF cannot wait for an AOF that is off.
    crate::actions::replication::serve_waiting(engine);
    if concerns_cluster {
        engine.cluster.take_settings();
    }
    engine.send_to_all(|| Message::Wake);
    Ok(())
}

/// Records a new memory limit of the container. A `maxmemory` in percent follows it.
pub fn set_container_limit(engine: &Engine, limit: Option<u64>) {
    update(engine, |config| config.set_container_limit(limit));
}

/// Records a fact that the settings depend on, and tells the event loops.
pub fn update(engine: &Engine, record: impl FnOnce(&mut Config)) {
    let mut config = engine.config.lock();
    record(&mut config);
    engine.set_runtime(RuntimeConfig::of(Settings::of(&config)));
    drop(config);

    engine.send_to_all(|| Message::Wake);
}

fn text(error: &SetError) -> ReplyError {
    let mut text = Vec::new();
    error.append_text(&mut text);
    ReplyError::new(String::from_utf8_lossy(&text).into_owned())
}

fn resetstat(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    cx.engine.reset_stats();
    cx.engine.cluster.reset_stats();
    ochre_base::memory::reset_peak();
    ochre_base::lock_waits::FOR_OTHERS.reset();
    ochre_base::lock_waits::FOR_WALKER.reset();
    ochre_keyspace::lazyfree::reset_freed();
    cx.reply().ok();
    Ok(())
}

/// The `user` lines for CONFIG REWRITE. Empty with an ACL file.
fn user_lines(cx: &Context<'_>, config: &Config) -> Vec<Vec<u8>> {
    let settings = &cx.runtime().settings;
    if settings.aclfile.is_some() {
        return Vec::new();
    }
    let users = cx.engine.acl.users();
    let context = crate::state::acl::context(cx.engine.registry, settings);
    // No lines are needed if `requirepass` fully describes the users, and the start has found none.
    if config.users().is_empty() && users.are_default(&settings.requirepass, context) {
        return Vec::new();
    }
    users.lines(settings.compat)
}

fn rewrite(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    if args.len() != 2 {
        return Err(SYNTAX);
    }
    rewrite_file(cx)?;
    cx.reply().ok();
    Ok(())
}

/// Writes the current settings into the configuration file.
pub(super) fn rewrite_file(cx: &Context<'_>) -> Result {
    let config = cx.engine.config.lock();
    let Some(path) = config.file() else {
        return Err(ReplyError::fixed("ERR The server is running without a config file"));
    };
    let users = user_lines(cx, &config);
    let mut saved = Config::clone(&config);
    // ACL SETUSER may have removed the password. A start refuses a file that says both.
    if cx.engine.acl.is_open() {
        let no_password = ochre_config::Value::Text(Vec::new());
        saved.replace(const { ochre_config::table::id("requirepass") }, no_password);
    }
    let written = cx.engine.host.rewrite_file(path, &|old| saved.rewritten_with(old, Some(&users)));
    written.map_err(|error| ReplyError::new(format!("ERR Rewriting config file: {error}")))
}
