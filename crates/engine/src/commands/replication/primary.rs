//! The primary's commands: SYNC, PSYNC, REPLCONF, WAIT and WAITAOF.
//!
//! A replica serves its own replicas with its primary's bytes and offsets. While its link is down
//! it refuses them, because its history may be about to change.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::clock::AtomicTime;
use ochre_base::num::{parse_i64, parse_u64};
use ochre_base::trace::{self, Trace};
use ochre_command::args::is;
use ochre_command::outcome::{NOT_INTEGER, SYNTAX, TIMEOUT_NEGATIVE, TIMEOUT_RANGE};
use ochre_command::{ReplyError, Result};
use ochre_replication::group::Status;
use ochre_replication::interleave::Offer;
use ochre_replication::lineage::{Lineage, Point, Relation};

use super::votes;
use crate::actions::failover::update_replicaof;
use crate::actions::group::{record_acks, record_receipt};
use crate::actions::{backlog, history, replication, restart};
use crate::context::Context;
use crate::engine::Engine;
use crate::request::blocking;
use crate::session::{FeedSource, ReplicaState};
use crate::state::clients::FLAG_REPLICA;
use crate::state::mailbox::Message;
use crate::state::registry::Row;
use crate::state::replicas::{AckWait, NO_LIMIT, Replica, Required};
use crate::state::transfer::{ReplicaVersion, SnapshotContent, SyncRequest};
use crate::state::vocabulary::Vocabulary;

/// First version of Valkey whose replicas accept CLUSTER SETSLOT.
const SETSLOT_SINCE: u8 = 8;
const NOT_ZERO_OR_ONE: ReplyError =
    ReplyError::fixed("ERR value is out of range, value must between 0 and 1");
const NO_LINK: ReplyError =
    ReplyError::fixed("NOMASTERLINK Can't SYNC while not connected with my master");

pub(super) fn sync(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    votes::admit(cx)?;
    begin(cx, false)
}

pub(super) fn psync(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let engine = cx.engine;
    if cx.session.replconf_options.is_misdirected {
        return Err(ReplyError::fixed(
            "TRYAGAIN Another cluster node has the address of the primary",
        ));
    }
    if args.get(3).is_some_and(|word| is(word, "failover")) {
        take_over(cx, args[1])?;
    }
    // A replica asks for the byte after its offset. The outer `None` means that the argument
    // is no number, the inner one that it is no offset, such as -1.
    let from = parse_i64(args[2]).map(|asked| u64::try_from(asked.checked_sub(1)?).ok());
    // Read the epoch before the history and the term, so that a concurrent change leaves this replica
    // outdated.
    let epoch = engine.history.epoch();
    redirect(cx)?;
    votes::admit(cx)?;
    // A cluster node that is still cut off learns from this, too.
    compare(cx, args[1], from.flatten())?;
    if is_cut_off(cx) {
        return Err(NO_LINK);
    }
    if cx.session.replica.is_some() {
        return Ok(());
    }

    let lineage = history::lineage(engine);
    let Some(from) = from else {
        let who = &cx.session.info.addr;
        let line = format!("Replica {who} asks for synchronization but with a wrong offset");
        engine.host.log(&line);
        return Err(NOT_INTEGER);
    };
    // A primary replicates SETSLOT before it runs it, and may end in between. The log of the next
    // history never closes such a slot, so the replica needs the open slots of a snapshot.
    let has_stale_slot =
        cx.session.replconf_options.has_extra_open_slot && args[1] != lineage.current.id.as_bytes();
    let is_in_group = cx.session.replconf_options.grant.is_some();
    if let Some(from) = from
        && !has_stale_slot
        && lineage.passes(args[1], from)
        && !backlog::is_too_far_behind(engine, &cx.runtime().settings, from, is_in_group)
        && engine.log.pin_if_held(cx.session.id(), from)
    {
        engine.replicas.partial.fetch_add(1, Ordering::Relaxed);
        become_replica(cx, Some(from), true, epoch)?;
        let line = if cx.session.replconf_options.psync2 {
            let grant = cx.session.replconf_options.grant.map(|grant| format!(" {grant}"));
            format!("CONTINUE {}{}", lineage.current.id, grant.unwrap_or_default())
        } else {
            "CONTINUE".to_owned()
        };
        cx.reply().status(line);
        return Ok(());
    }
    if let Some(from) = from.filter(|from| lineage.passes(args[1], *from)) {
        trace::emit(|| Trace::BacklogMissed {
            host: cx.session.replconf_options.ip.clone().unwrap_or_default(),
            bytes: engine.log.end().saturating_sub(from),
        });
    }
    // The ID `?` asks for a full synchronization, so nothing was refused.
    if args[1] != b"?" {
        engine.replicas.refused.fetch_add(1, Ordering::Relaxed);
    }
    begin(cx, true)
}

/// Sends a replica on to this server's primary, if this server is not to have it. A new server is often
/// configured with the first primary, which may have become a replica since.
fn redirect(cx: &Context<'_>) -> Result {
    let (engine, settings) = (cx.engine, &cx.runtime().settings);
    let announced = &cx.session.replconf_options;

    // A follower refuses members anyway. One that has the group's data is known to the sentinels.
    let is_newcomer = announced.group_status.as_ref().is_some_and(|it| it.group.is_none());
    let is_unwanted = !settings.replica.allows_chains || (is_newcomer && engine.group.is_on());
    // Only Ochre sends a lineage. Cluster nodes and those of `group-peers` find their primary themselves.
    let can_follow = announced.lineage.is_some()
        && !announced.is_catching_up
        && !settings.cluster.enabled
        && settings.group_peers.is_empty();
    if !is_unwanted || !can_follow {
        return Ok(());
    }

    let Some(primary) = engine.primary_link.primary() else { return Ok(()) };
    // While two servers swap their roles, the one that asks is still this server's primary.
    let is_the_asker = primary.port == announced.port
        && (primary.host == peer_ip(cx) || announced.ip.as_ref() == Some(&primary.host));
    if is_the_asker || !engine.primary_link.is_linked() {
        return Ok(());
    }
    Err(ReplyError::new(format!("REDIRECT {}:{}", primary.host, primary.port)))
}

/// The IP address from which the client has connected.
fn peer_ip<'c>(cx: &'c Context<'_>) -> &'c str {
    cx.session.info.addr.rsplit_once(':').map_or("", |(ip, _)| ip)
}

/// Compares the replica's data with this server's. Refuses the synchronization if the replica has
/// more data, and this server waits for it to take over.
fn compare(cx: &mut Context<'_>, id: &[u8], offset: Option<u64>) -> Result {
    // In a group, only the group's rules judge data.
    let has_group =
        cx.session.replconf_options.group_status.as_ref().is_some_and(|it| it.group.is_some());
    let is_in_group = has_group && cx.engine.group.is_on();
    if !cx.worker.runtime.settings.restart_protection {
        return Ok(());
    }

    let engine = cx.engine;
    let now_ms = cx.worker.now.steady_ms;
    let announced = &mut cx.session.replconf_options;
    let Some(lineage) = &announced.lineage else {
        // A replica of Redis or Valkey holds an election if its restarted primary asks for one.
        if let Some(offset) = offset.filter(|offset| *offset > 0 && is_recovering(engine)) {
            let lineage = Lineage::at(String::from_utf8_lossy(id).into(), Point::Logged(offset));
            restart::compare_with_replica(engine, &lineage, true, now_ms);
        }
        return Ok(());
    };

    // No cluster elects a successor for a primary without slots.
    let keeps_data = announced.keeps_data
        && !is_in_group
        && (!engine.cluster.is_on() || engine.cluster.owns_slots());
    announced.relation = Some(restart::compare_with_replica(engine, lineage, keeps_data, now_ms));
    if keeps_data
        && announced.relation == Some(Relation::Ahead)
        && restart::is_yielding(engine, now_ms)
    {
        return Err(ReplyError::fixed(
            "NOHISTORY This server has restarted without the replica's data",
        ));
    }
    Ok(())
}

/// Whether this is a restarted cluster node that has yet to hear from its replicas.
fn is_recovering(engine: &Engine) -> bool {
    engine.cluster.handle().is_some_and(|handle| handle.view().is_recovering)
}

/// Handles PSYNC FAILOVER: the primary asks this replica to take over.
fn take_over(cx: &mut Context<'_>, id: &[u8]) -> Result {
    let engine = cx.engine;
    let _role = engine.failover.change_role();
    if !engine.primary_link.is_on() {
        return Err(ReplyError::fixed("ERR PSYNC FAILOVER can't be sent to a master."));
    }
    if engine.history.id().as_bytes() != id {
        return Err(ReplyError::fixed("ERR PSYNC FAILOVER replid must match my replid."));
    }
    update_replicaof(engine, None);
    replication::promote(engine);
    cx.worker.take_role(engine);
    engine.send_to_all(|| Message::Wake);
    engine.host.log("MASTER MODE enabled (failover request)");
    trace::emit(|| Trace::PromotedByFailover);
    Ok(())
}

/// Whether this server must not synchronize replicas, because its own data may soon be replaced.
fn is_cut_off(cx: &Context<'_>) -> bool {
    let announced = &cx.session.replconf_options;
    if announced.grant.is_some_and(|grant| announced.is_catching_up || grant.term > 0) {
        return false;
    }
    let link = &cx.engine.primary_link;
    link.is_on() && !link.is_linked()
        || is_recovering(cx.engine)
        || restart::is_yielding(cx.engine, cx.worker.now.steady_ms)
}

/// Starts a full synchronization. With `announces`, the replication ID and offset are sent first.
fn begin(cx: &mut Context<'_>, announces: bool) -> Result {
    if cx.session.replica.is_some() {
        return Ok(());
    }
    if is_cut_off(cx) {
        return Err(NO_LINK);
    }
    // The new replica would lack that write too, and would not know it.
    if cx.engine.primary_link.divergence().is_some() {
        return Err(ReplyError::fixed("NOMASTERLINK Can't SYNC while I lack a write of my master"));
    }

    cx.engine.replicas.full.fetch_add(1, Ordering::Relaxed);
    // A download of the snapshot, as by `ochre-cli --rdb`, makes no replica.
    if !cx.session.replconf_options.rdb_only {
        cx.engine.diagnostics.note_full_sync(cx.worker.now.steady_ms);
    }

    let epoch = cx.engine.history.epoch();
    become_replica(cx, None, announces, epoch)?;

    let announced = &cx.session.replconf_options;
    let mut wants = announced.wants;
    if wants.reader == ReplicaVersion::Unknown && announced.psync2 && !announced.has_rdb_channel {
        wants.reader = ReplicaVersion::OlderRedis;
    }
    let request = SyncRequest {
        recipient: cx.session.recipient(),
        client: cx.session.id(),
        announces,
        takes_stream: announced.eof,
        is_urgent: announced.grant.is_some(),
        wants,
    };

    cx.engine
        .host
        .send_snapshot(cx.engine, request)
        .map_err(|_| ReplyError::fixed("ERR Unable to perform background save"))
}

/// Turns the client into a replica that continues at offset `from`, or with `None` waits for a
/// snapshot.
fn become_replica(
    cx: &mut Context<'_>,
    from: Option<u64>,
    acknowledges: bool,
    epoch: u64,
) -> Result {
    let id = cx.session.id();
    if cx.session.subscriptions.is_some() || cx.session.monitor {
        cx.engine.log.unpin(id);
        return Err(ReplyError::fixed("ERR Can't SYNC while in another mode"));
    }

    let info = &cx.session.info;
    let announced = &cx.session.replconf_options;
    let ip = peer_ip(cx).to_owned();
    let offset = from.unwrap_or(0);
    let replica = Arc::new(Replica {
        client: id,
        recipient: cx.session.recipient(),
        ip: announced.ip.clone().unwrap_or(ip),
        port: announced.port.into(),
        online: from.is_some().into(),
        in_bulk: false.into(),
        acknowledged: offset.into(),
        synced: 0.into(),
        acknowledged_ms: AtomicTime::new(cx.worker.now.steady_ms),
        acknowledges,
        has_loaded: from.is_some().into(),
        has_aof: false.into(),
        has_diverged: false.into(),
        write_limit: NO_LIMIT.into(),
        supports_failover: announced.wants.reader.reads_valkey(),
        group_link: votes::link_of(cx),
    });

    // Only Ochre sends a lineage.
    let version = announced.wants.reader;
    let vocabulary = announced.lineage.is_none().then(|| Vocabulary::of(version));
    if vocabulary.is_some() && from.is_none() {
        cx.engine.replicas.dropped.set(replica.address(), false);
    } else if vocabulary.is_some()
        && cx.engine.replicas.dropped.includes(&replica.address(), version)
    {
        replica.has_diverged.store(true, Ordering::Relaxed);
        cx.engine.host.log(&format!(
            "Replica {}:{} lacks a command that the stream has had. Until its next full synchronization, \
             WAIT and FAILOVER do not count it.",
            replica.ip, announced.port
        ));
    }

    let rdb_only = announced.rdb_only;
    let feed_source = if from.is_some() { FeedSource::Log } else { FeedSource::Nothing };
    info.set_flag(FLAG_REPLICA, true);
    votes::close_older_links(cx.engine, &replica);
    cx.engine.replicas.add(Arc::clone(&replica));
    let took_ms = cx.worker.now.steady_ms;
    let state = ReplicaState {
        replica,
        offset,
        epoch,
        feed_source,
        interleaves_until: None,
        took_ms,
        rdb_only,
        vocabulary,
    };
    cx.session.replica = Some(Box::new(state));
    Ok(())
}

/// Maximum length of a host name, in bytes.
const HOST_MAX: usize = 255;

pub(super) fn replconf(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    if args.len().is_multiple_of(2) {
        return Err(SYNTAX);
    }

    if let [_, word, text] = args
        && let Some(result) = votes::handle_option(cx, word, text)
    {
        return result;
    }

    let mut is_silent = false;
    let mut acknowledged = None;
    let mut synced = None;
    for pair in args[1..].as_chunks::<2>().0 {
        let word = pair[0];
        let value = pair[1];
        let number = parse_i64(value).and_then(|n| u64::try_from(n).ok());
        let announced = &mut cx.session.replconf_options;

        if is(word, "listening-port") {
            let port = number.and_then(|n| u16::try_from(n).ok());
            announced.port = port.ok_or(NOT_INTEGER)?;
        } else if is(word, "ip-address") {
            // INFO shows the address in a list of `name=value` pairs, and sentinels dial it.
            let is_foreign = |byte: &u8| !byte.is_ascii_graphic() || b",=".contains(byte);
            if value.len() > HOST_MAX || value.iter().any(is_foreign) {
                return Err(ReplyError::fixed(
                    "ERR REPLCONF ip-address is no address or host name",
                ));
            }
            announced.ip = Some(String::from_utf8_lossy(value).into_owned());
        } else if is(word, "capa") {
            announced.psync2 |= is(value, "psync2");
            announced.eof |= is(value, "eof");
            announced.has_rdb_channel |= is(value, "rdb-channel-repl");
            announced.keeps_data |= is(value, "keeps-data");
            announced.is_catching_up |= is(value, "catch-up");
            if let Some(text) = value.strip_prefix(b"sync=") {
                announced.group_status =
                    str::from_utf8(text).ok().and_then(Status::parse).map(Box::new);
            }
            if let Some(offset) = value.strip_prefix(b"holds=").and_then(parse_u64)
                && let Some(state) = &cx.session.replica
                && let Some(link) = &state.replica.group_link
            {
                record_acks(cx.engine, link.term, Some((link.handshake.status.id, offset)));
            }
            if let Some(offset) = value.strip_prefix(b"received=").and_then(parse_u64)
                && let Some(state) = &cx.session.replica
                && let Some(link) = &state.replica.group_link
            {
                record_receipt(cx.engine, link, offset);
            }
            if let Some(text) = value.strip_prefix(b"lineage=") {
                announced.lineage =
                    str::from_utf8(text).ok().and_then(Lineage::parse).map(Box::new);
            }
            if let Some(offer) = str::from_utf8(value).ok().and_then(Offer::parse) {
                announced.stream_offer = Some(offer);
            }
            if let Some(id) = value.strip_prefix(b"primary=") {
                announced.is_misdirected = cx.engine.cluster.is_other_than(id);
            }
            if let Some(slot) = value.strip_prefix(b"open-slot=").and_then(parse_i64) {
                let is_open = u16::try_from(slot).is_ok_and(|it| cx.engine.cluster.is_open(it));
                announced.has_extra_open_slot |= !is_open;
            }
            if let Some(state) = cx.session.replica.as_ref().filter(|_| is(value, "diverged")) {
                state.replica.has_diverged.store(true, Ordering::Relaxed);
            }
        } else if is(word, "ack") {
            // Not a request: it gets no reply.
            is_silent = true;
            acknowledged = number;
        } else if is(word, "fack") {
            synced = number;
        } else if is(word, "getack") {
            // This arrives in the primary's stream; the link thread replies.
            is_silent = true;
            cx.session.ack_wanted = cx.worker.is_replaying();
        } else if is(word, "rdb-only") {
            announced.rdb_only = match parse_i64(value) {
                Some(number @ 0..=1) => number == 1,
                Some(_) => return Err(NOT_ZERO_OR_ONE),
                None => return Err(NOT_INTEGER),
            };
        } else if is(word, "rdb-filter-only") {
            announced.wants.content = SnapshotContent::parse(value).ok_or_else(|| {
                let value = String::from_utf8_lossy(value);
                ReplyError::new(format!("ERR Unsupported rdb-filter-only option: {value}"))
            })?;
        } else if is(word, "version") {
            let (major, minor) = version(value).ok_or_else(|| {
                let value = String::from_utf8_lossy(value);
                ReplyError::new(format!("ERR Unrecognized version format: {value}"))
            })?;
            announced.wants.reader = match (major, minor) {
                (..9, _) => ReplicaVersion::Valkey8,
                (9, 0) => ReplicaVersion::Valkey90,
                _ => ReplicaVersion::Valkey91,
            };
            cx.engine.replicas.accept_setslot.fetch_or(major >= SETSLOT_SINCE, Ordering::Relaxed);
        } else {
            let word = String::from_utf8_lossy(word);
            return Err(ReplyError::new(format!("ERR Unrecognized REPLCONF option: {word}")));
        }
    }

    if is_silent {
        acknowledge(cx, acknowledged, synced);
    } else {
        cx.reply().ok();
    }
    Ok(())
}

/// Parses the major and minor version that a replica announces. Only Valkey and Ochre replicas send one, both
/// in Valkey's numbering.
fn version(text: &[u8]) -> Option<(u8, u8)> {
    let numbers: Option<Vec<u8>> = text
        .split(|byte| *byte == b'.')
        .map(|number| parse_i64(number).and_then(|number| u8::try_from(number).ok()))
        .collect();
    numbers.filter(|numbers| numbers.len() == 3).map(|numbers| (numbers[0], numbers[1]))
}

fn acknowledge(cx: &mut Context<'_>, offset: Option<u64>, synced: Option<u64>) {
    let Some(state) = &mut cx.session.replica else { return };
    let Some(offset) = offset else { return };
    if let FeedSource::Acknowledgement { came } = &mut state.feed_source {
        *came = true;
    }
    state.replica.has_loaded.store(true, Ordering::Relaxed);
    // A slow replica can work on the kernel's buffer for long before its socket takes more.
    if state.replica.acknowledged.fetch_max(offset, Ordering::Relaxed) < offset {
        state.took_ms = cx.worker.now.steady_ms;
    }
    if let Some(synced) = synced {
        state.replica.synced.fetch_max(synced, Ordering::Relaxed);
        state.replica.has_aof.store(true, Ordering::Relaxed);
    }
    state.replica.acknowledged_ms.store(cx.worker.now.steady_ms, Ordering::Relaxed);
    replication::serve_waiting(cx.engine);
}

const ON_REPLICA: &str = "cannot be used with replica instances. Please also note that writes to \
                          replicas are just local and are not propagated.";

pub(super) fn wait(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    if cx.worker.follows {
        return Err(ReplyError::fixed(
            "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 \
             if a replica is configured to be writable (which is not the default) writes to \
             replicas are just local and are not propagated.",
        ));
    }
    // A negative replica count is always satisfied.
    let replicas = parse_i64(args[1]).ok_or(NOT_INTEGER)?;
    wait_for(cx, row, None, u64::try_from(replicas).unwrap_or(0), args[2])
}

pub(super) fn waitaof(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    let local = parse_i64(args[1])
        .filter(|n| (0..=1).contains(n))
        .ok_or(ReplyError::fixed("ERR value is out of range, must be between 0 and 1"))?;
    let replicas = number(args[2])?;
    if cx.worker.follows {
        return Err(ReplyError::new(format!("ERR WAITAOF {ON_REPLICA}")));
    }
    if local > 0 && !cx.runtime().settings.append_only {
        return Err(ReplyError::fixed(crate::actions::replication::NO_AOF));
    }
    wait_for(cx, row, Some(local.unsigned_abs()), replicas, args[3])
}

/// Parses a required number of acknowledgements.
fn number(arg: &[u8]) -> Result<u64> {
    let number = parse_i64(arg).ok_or(NOT_INTEGER)?;
    u64::try_from(number)
        .map_err(|_| ReplyError::fixed("ERR value is out of range, must be positive"))
}

fn wait_for(
    cx: &mut Context<'_>,
    row: &Row,
    local: Option<u64>,
    replicas: u64,
    timeout: &[u8],
) -> Result {
    let ms = parse_i64(timeout)
        .ok_or(ReplyError::fixed("ERR timeout is not an integer or out of range"))?;
    if ms < 0 {
        return Err(TIMEOUT_NEGATIVE);
    }

    let now_ms = cx.worker.now.steady_ms;
    let deadline = match ms {
        0 => None,
        ms => Some(now_ms.checked_add(ms).ok_or(TIMEOUT_RANGE)?),
    };

    let engine = cx.engine;
    let wait =
        AckWait { offset: cx.session.written_to, local, replicas: Required::Confirmed(replicas) };
    // A transaction or script cannot block, and gets the present counts.
    if wait.is_met(engine) || cx.outer_locks.is_some() {
        wait.write(engine, &mut cx.reply());
        return Ok(());
    }

    blocking::await_acks(cx, row, wait, deadline, None);
    Ok(())
}
