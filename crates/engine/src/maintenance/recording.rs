//! Feeds the recorder and the event list, once a second.
//!
//! A sample is the difference between two readings of the counters. An event is a difference between
//! two readings of the server's state, so no other module has to report one. A state that lasts less
//! than a second may go unnoticed. Nothing here waits for a shard.

use std::sync::atomic::Ordering::Relaxed;

use ochre_base::clock::Now;
use ochre_cluster::view::Health;
use ochre_command::spec::Flags;
use ochre_observe::events::{Kind, Who};
use ochre_observe::phrase;
use ochre_observe::recorder::{Counter, LOOPS, Sample};
use ochre_observe::words::Phrase;

use crate::actions::survey;
use crate::engine::Engine;
use crate::state::diagnostics::{CLIENT_LIMITS, ObservedState, Totals};
use crate::state::primary_link::LinkState;

/// Adds a sample and the events since the last call.
pub fn record(engine: &Engine, now: Now) {
    survey::renew(engine, now);
    let (totals, slowest_ns) = totals(engine, now);
    let observed_state = observed_state(engine);
    let before = engine.diagnostics.last.lock().take();
    if let Some((totals_before, state_before)) = before {
        let slowest_us = u32::try_from(slowest_ns / 1000).unwrap_or(u32::MAX);
        let sample = Sample { slowest_us, ..sample(engine, &totals_before, &totals) };
        engine.diagnostics.recorder.lock().add(&sample);
        note_cut_offs(engine, &totals_before, &totals);
        for (kind, text) in changes(&state_before, &observed_state) {
            engine.diagnostics.events.lock().add(now.unix_ms.seconds(), kind, text, Who::default());
        }
    }
    *engine.diagnostics.last.lock() = Some((totals, observed_state));
}

/// Reads the counters, and takes the time of the slowest command in nanoseconds.
fn totals(engine: &Engine, now: Now) -> (Totals, u64) {
    let mut totals = Totals { steady_ms: now.steady_ms, ..Totals::default() };
    let mut slowest_ns = 0;
    for index in 0..engine.mailboxes.len() as u16 {
        let mut stats = engine.stats(index);
        let mut writes = 0;
        for (command, row) in stats.commands.iter().zip(engine.registry.rows()) {
            let Some(buckets) = &command.buckets else { continue };
            for (sum, count) in totals.buckets.iter_mut().zip(buckets.iter()) {
                *sum += count;
            }
            writes += if row.spec.flags.contains(Flags::WRITE) { command.calls } else { 0 };
        }

        for (counter, count) in [
            (Counter::Commands, stats.total_commands),
            (Counter::Writes, writes),
            (Counter::Hits, stats.keyspace_hits),
            (Counter::Misses, stats.keyspace_misses),
            (Counter::NetIn, stats.net_in),
            (Counter::NetOut, stats.net_out),
            (Counter::Evicted, stats.evicted_keys),
            (Counter::Errors, stats.error_replies),
        ] {
            totals.counts[counter as usize] += count;
        }

        let cut_offs = [
            stats.output_limit_disconnections,
            stats.query_limit_disconnections,
            stats.evicted_clients,
        ];
        for (sum, count) in totals.cut_offs.iter_mut().zip(cut_offs) {
            *sum += count;
        }

        totals.busy_us.push(stats.busy_us());
        slowest_ns = slowest_ns.max(std::mem::take(&mut stats.slowest_ns));
    }
    (totals, slowest_ns)
}

/// The growth of a counter between two readings. CONFIG RESETSTAT may have set it back.
fn grown(before: u64, now: u64) -> u64 {
    now.checked_sub(before).unwrap_or(now)
}

/// Records the time if a client has been disconnected at a limit.
fn note_cut_offs(engine: &Engine, before: &Totals, now: &Totals) {
    for (at, limit) in CLIENT_LIMITS.into_iter().enumerate() {
        if grown(before.cut_offs[at], now.cut_offs[at]) > 0 {
            *engine.diagnostics.last_cut_off.lock() = Some((now.steady_ms, limit));
        }
    }
}

fn sample(engine: &Engine, before: &Totals, now: &Totals) -> Sample {
    let mut busy_ms = [0; LOOPS];
    for (at, (before, now)) in before.busy_us.iter().zip(&now.busy_us).enumerate() {
        let ms = u16::try_from(grown(*before, *now) / 1000).unwrap_or(u16::MAX);
        busy_ms[at % LOOPS] = ms.max(busy_ms[at % LOOPS]);
    }
    let replicas = engine.replicas.all();
    let online = replicas.iter().filter(|replica| replica.has_loaded.load(Relaxed));
    let acknowledged = online.map(|replica| replica.acknowledged.load(Relaxed)).min();
    Sample {
        end_s: now.steady_ms.second().as_seconds(),
        length_ms: u32::try_from(now.steady_ms - before.steady_ms).unwrap_or(u32::MAX),
        counts: std::array::from_fn(|at| grown(before.counts[at], now.counts[at]) as f32),
        buckets: std::array::from_fn(|at| grown(before.buckets[at], now.buckets[at]) as f32),
        slowest_us: 0,
        memory: ochre_base::memory::used() as u64,
        clients: engine.clients.len().saturating_sub(replicas.len()) as u32,
        blocked: engine.blocked.load(Relaxed),
        lag_bytes: acknowledged.map_or(0, |offset| engine.log.end().saturating_sub(offset)),
        busy_ms,
    }
}

fn observed_state(engine: &Engine) -> ObservedState {
    let saves = engine.saves.state();
    let replicas = engine.replicas.all();
    let online = replicas.iter().filter(|replica| replica.online.load(Relaxed));

    let mut observed_state = ObservedState {
        primary: engine.primary_link.primary().map(|it| format!("{}:{}", it.host, it.port)),
        is_linked: engine.primary_link.view().state == LinkState::Connected,
        replicas: online.map(|it| format!("{}:{}", it.ip, it.port.load(Relaxed))).collect(),
        saves: saves.count,
        rewrites: saves.rewrites,
        backup_s: if saves.backup.last_bytes > 0 { saves.backup.last_s } else { 0 },
        save_failed: engine.saves.has_failed(),
        rewrite_failed: saves.failed_rewrites > 0,
        aof_failed: engine.saves.aof_error().is_some(),
        backup_failed: !saves.backup.error.is_empty(),
        ..ObservedState::default()
    };

    if let Some(view) = engine.cluster.handle().map(|handle| handle.view()) {
        let failed = view.nodes.iter().filter(|node| node.health == Health::Failed);
        observed_state.failed_nodes =
            failed.map(|it| format!("{}:{}", it.ip, it.port.max(it.tls_port))).collect();
        observed_state.slots = view.me().ranges.iter().map(|(a, b)| usize::from(b - a) + 1).sum();
        observed_state.is_cluster_down = !view.is_ok;
    }
    observed_state
}

fn changes(before: &ObservedState, now: &ObservedState) -> Vec<(Kind, Phrase)> {
    let mut events = Vec::new();
    let mut add = |kind, text| events.push((kind, text));

    match (&before.primary, &now.primary) {
        (Some(_), None) => add(Kind::Replication, phrase!("This server became a primary")),
        (old, Some(new)) if old.as_ref() != Some(new) && new.starts_with("?:") => {
            add(Kind::Replication, phrase!("This node knows no leader"));
        }
        (old, Some(new)) if old.as_ref() != Some(new) => {
            add(Kind::Replication, phrase!("This server became a replica of {0}", new));
        }
        (_, Some(primary)) if before.is_linked && !now.is_linked => {
            add(Kind::Replication, phrase!("The link to {0} went down", primary));
        }
        _ => {}
    }
    if let Some(primary) = &now.primary
        && now.is_linked
        && !before.is_linked
    {
        add(Kind::Replication, phrase!("The link to {0} came up", primary));
    }

    for replica in before.replicas.difference(&now.replicas) {
        add(Kind::Replication, phrase!("Replica {0} disconnected", replica));
    }
    for replica in now.replicas.difference(&before.replicas) {
        add(Kind::Replication, phrase!("Replica {0} came online", replica));
    }

    let saves = [
        (now.saves > before.saves, phrase!("A snapshot was saved")),
        (now.rewrites > before.rewrites, phrase!("The AOF was rewritten")),
        (now.backup_s > before.backup_s, phrase!("A backup was stored")),
        (now.save_failed && !before.save_failed, phrase!("The last snapshot failed")),
        (now.rewrite_failed && !before.rewrite_failed, phrase!("The last AOF rewrite failed")),
        (now.aof_failed && !before.aof_failed, phrase!("The AOF cannot be written")),
        (now.backup_failed && !before.backup_failed, phrase!("The last backup failed")),
    ];
    for (_, text) in saves.into_iter().filter(|(happened, _)| *happened) {
        add(Kind::Save, text);
    }

    if now.slots != before.slots {
        add(
            Kind::Cluster,
            phrase!("The slots of this node went from {0} to {1}", before.slots, now.slots),
        );
    }
    for node in now.failed_nodes.difference(&before.failed_nodes) {
        add(Kind::Cluster, phrase!("Node {0} failed", node));
    }
    match (before.is_cluster_down, now.is_cluster_down) {
        (false, true) => add(Kind::Cluster, phrase!("The cluster is down")),
        (true, false) => add(Kind::Cluster, phrase!("The cluster is up")),
        _ => {}
    }

    events
}
