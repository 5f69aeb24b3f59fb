//! The server's side of `group-peers`: it tells the elector how the server is, and changes the role as
//! the elector asks. [`ochre_replication::group`] makes the decisions.
//!
//! A follower without a leader is a replica of [`Primary::unknown`]. So it obeys all rules of a replica,
//! and only its link has nowhere to connect to.

use std::sync::atomic::Ordering::Relaxed;

use ochre_base::clock::Millis;
use ochre_base::hash::key_of;
use ochre_config::{Config, Id};
use ochre_replication::group::{Address, Digests, NodeId, RoleChange, Vitals};

use super::survey::{Reach, survey};
use super::{failover, group, history, replication, sentinel_port};
use crate::engine::Engine;
use crate::state::failover::FailoverRequest;
use crate::state::group::KnownDigests;
use crate::state::mailbox::Message;
use crate::state::pause::Pause;
use crate::state::primary_link::Primary;
use crate::state::replicas::Replica;

/// The time for which a hand-over holds writes back while its target catches up.
const CATCH_UP_MS: Millis = 1000;

/// Words in the names of directives that describe one node, or its place in the group.
#[rustfmt::skip]
const OWN_WORDS: &[&str] = &[
    "port", "bind", "unixsocket", "unixsocketperm", "announce", "announced", "zone",
    "dir", "file", "aclfile", "logfile", "pidfile", "dbfilename", "appendfilename", "appenddirname",
    "replicaof", "peers", "priority", "masterauth", "masteruser", "requirepass", "backup", "restore",
    "threads", "cpulist", "daemonize", "supervised", "syslog", "loglevel", "title",
];

/// Runs the election timer. `stuck` describes an event loop that has stopped turning, if one has.
pub fn tick(engine: &Engine, stuck: Option<String>) {
    // The primary comes before the lineage, so a node that has just left its primary shows all its data.
    let primary = known_primary(engine);

    let applied = |replica: &Replica| {
        let offset = replica.is_following().then(|| replica.acknowledged.load(Relaxed));
        Some((replica.group_link.as_ref()?.handshake.status.id, offset))
    };
    let has_ignored_snapshot = engine.saves.state().has_ignored_snapshot;
    let loaded_bytes = engine.loading.progress().map_or(0, |progress| progress.loaded_bytes);
    let disk_error =
        engine.saves.aof_error().map(|why| format!("its AOF cannot be written: {why}"));
    let cold_error = engine.shards.cold.store().and_then(|it| it.ailment()).map(str::to_owned);

    let vitals = Vitals {
        primary,
        lineage: history::lineage(engine),
        is_empty: is_empty(engine),
        has_ignored_snapshot,
        ailment: stuck.or(disk_error).or(cold_error),
        is_paused: engine.pause(engine.host.now().steady_ms) != Pause::Off,
        is_leaving: engine.shutdown.is_on() || engine.is_stopping(),
        copied_bytes: engine.replicas.bytes_in.load(Relaxed).wrapping_add(loaded_bytes),
        replicas: engine.replicas.all().iter().filter_map(|replica| applied(replica)).collect(),
        unix_s: engine.host.now().unix_ms.seconds(),
        digests: digests(engine),
    };
    group::with(engine, |machine| machine.tick_elector(vitals));
}

/// The server that this one follows, if it knows one.
fn known_primary(engine: &Engine) -> Option<Address> {
    let primary = engine.primary_link.primary().filter(|primary| !primary.is_unknown());
    primary.map(|Primary { host, port }| Address { host, port })
}

/// Whether the server is known to have neither keys nor functions. A leader's data does not matter to the
/// elector, so its shards are left alone.
fn is_empty(engine: &Engine) -> bool {
    if group::with(engine, |machine| machine.heard_leader().is_some()) {
        return false;
    }
    let survey = survey(engine, Reach::Within(0));
    !survey.is_stale && survey.counts.keys() == 0 && engine.scripts.sources().is_empty()
}

/// The digests of the users and the directives. They are computed again after each change.
pub fn digests(engine: &Engine) -> Digests {
    let (runtime, runtime_version) = engine.versioned_runtime();
    let versions = Some((runtime_version, engine.acl.version()));
    let known = *engine.group.digests.lock();

    if known.versions == versions {
        return known.digests;
    }

    // CONFIG SET may be waiting for the disk, and the old digests will do until the next tick.
    let first = || known.versions.is_none().then(|| engine.config.lock());
    let Some(config) = engine.config.try_lock().or_else(first) else { return known.digests };
    let directives = shared_directives(&config);
    drop(config);

    let users = engine.acl.users().lines(runtime.settings.compat).join(&b'\n');
    let digests = Digests { users: key_of(&users), directives: key_of(&directives) };
    *engine.group.digests.lock() = KnownDigests { versions, digests };
    digests
}

/// The directives that should be equal on all nodes. Defaults are left out, because a newer version has more.
fn shared_directives(config: &Config) -> Vec<u8> {
    let is_own = |id: Id| {
        let name = id.directive().name;
        !name.ends_with("-password") && name.split(['-', '_']).any(|word| OWN_WORDS.contains(&word))
    };
    let shared = Id::all().filter(|id| !config.is_default(*id) && !is_own(*id));

    let lines =
        shared.flat_map(|id| config.value(id).lines(id.directive().name, id.directive().kind));
    Vec::from_iter(lines).join(&b'\n')
}

/// Changes the server's role, if the elector asks for that. Waits for the commands that run.
pub fn change_role(engine: &'static Engine) {
    let role = engine.failover.change_role();
    // The target of a FAILOVER is not followed until that has ended.
    let primary = known_primary(engine).filter(|_| !engine.failover.is_on());
    let change = group::with(engine, |machine| machine.take_role_change(primary.as_ref()));
    let Some(change) = change else { return };

    match change {
        RoleChange::Stand => {
            failover::give_up(engine, &role);
            engine.host.log("This node hears no leader, and stands for election.");
            failover::update_replicaof(engine, None);
            replication::promote(engine);
        }
        RoleChange::Follow(leader) => {
            let leader = leader.map(|Address { host, port }| Primary { host, port });
            if let Some(Primary { host, port }) = &leader {
                engine
                    .host
                    .log(&format!("{host}:{port} leads the group. Following it from now on."));
            }
            if !engine.primary_link.is_on() || engine.failover.is_on() {
                sentinel_port::dismiss_clients(engine);
            }
            failover::update_replicaof(engine, None);
            engine.primary_link.follow(leader.unwrap_or_else(Primary::unknown));
            failover::give_up(engine, &role);
        }
        RoleChange::HandOver(successor) => {
            let Some(target) = replica_with(engine, successor) else { return };
            engine.host.log(&format!("This leader hands over to {}:{}.", target.host, target.port));

            let deadline_ms = Some(engine.host.now().steady_ms + CATCH_UP_MS);
            failover::begin(
                engine,
                &role,
                FailoverRequest { target: Some(target), force: false, deadline_ms },
            );
        }
    }
    engine.send_to_all(|| Message::Wake);
}

/// The address of the connected replica with this ID.
fn replica_with(engine: &Engine, id: NodeId) -> Option<Primary> {
    let has_id =
        |it: &Replica| it.group_link.as_ref().is_some_and(|it| it.handshake.status.id == id);
    engine.replicas.all().iter().find(|replica| has_id(replica)).map(|it| failover::server_of(it))
}

/// Makes a node that has loaded the data of its group forget `replicaof`, because it asks who leads.
pub fn ignore_replicaof(engine: &Engine) {
    if has_elected_role(engine) {
        failover::update_replicaof(engine, None);
        engine.primary_link.follow(Primary::unknown());
    }
}

/// Whether only elections change this server's role.
pub(crate) fn has_elected_role(engine: &Engine) -> bool {
    group::with(engine, |machine| machine.is_self_electing() && machine.is_resident())
}
