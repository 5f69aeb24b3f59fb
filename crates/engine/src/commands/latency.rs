//! LATENCY and its subcommands.

use ochre_command::spec::{Flags, Group};
use ochre_command::{ReplyError, Result};
use ochre_config::Compat;
use ochre_observe::latency::{LatencyMonitor, graph};

use crate::commands::help;
use crate::commands::table::SessionRow;
use crate::context::{Context, SessionFn};
use crate::state::registry::Row;

const FLAGS: Flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE);

const fn sub(
    name: &'static str,
    arity: i32,
    run: SessionFn,
    since: &'static str,
    summary: &'static str,
    syntax: &'static str,
) -> SessionRow {
    SessionRow::new(name, arity, FLAGS, Group::Server, run)
        .docs(since, summary, "O(N) with N the number of samples", syntax)
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
}

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[SessionRow::container(
    "latency",
    Group::Server,
    "2.8.13",
    "Inspects latency statistics.",
    &[
        sub("doctor", 2, doctor, "2.8.13", "Returns a plain-text analysis of latency events.", "")
            .with(Flags::INSPECTS),
        sub(
            "graph",
            3,
            latency_graph,
            "2.8.13",
            "Returns an ASCII graph of an event's latency.",
            "event",
        ),
        help::row("2.8.13", Group::Server),
        sub(
            "histogram",
            -2,
            histogram,
            "7.0.0",
            "Returns a latency histogram for each command.",
            "[command [command ...]]",
        )
        .with(Flags::INSPECTS),
        sub(
            "history",
            3,
            history,
            "2.8.13",
            "Returns the recorded latency samples of an event.",
            "event",
        )
        .with(Flags::INSPECTS),
        sub(
            "latest",
            2,
            latest,
            "2.8.13",
            "Returns the latest and the highest latency of each event.",
            "",
        )
        .with(Flags::INSPECTS),
        sub(
            "reset",
            -2,
            reset,
            "2.8.13",
            "Clears the latency samples of the given events, or of all events.",
            "[event [event ...]]",
        )
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum"]),
    ],
)];

impl crate::engine::Engine {
    /// Calls `with` on the locked latency monitor.
    pub fn latency<R>(&self, with: impl FnOnce(&mut LatencyMonitor) -> R) -> R {
        with(&mut self.latency.lock())
    }
}

fn history(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let samples: Vec<(i64, u64)> = cx.engine.latency(|monitor| {
        let history = monitor.history(args[2]);
        history.into_iter().flat_map(|h| h.samples().map(|s| (s.unix_s, s.ms))).collect()
    });
    let mut reply = cx.reply();
    reply.array(samples.len());
    for (at, ms) in samples {
        reply.array(2);
        reply.integer(at);
        reply.integer(ms as i64);
    }
    Ok(())
}

fn latest(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let events: Vec<(&str, i64, [u64; 4])> = cx.engine.latency(|monitor| {
        let events = monitor.events().filter_map(|(name, history)| {
            let last = history.latest()?;
            Some((name, last.unix_s, [last.ms, history.max_ms, history.sum_ms, history.count]))
        });
        events.collect()
    });
    // Only Valkey reports the sum and the count.
    let shown = if cx.runtime().settings.compat == Compat::Valkey9 { 4 } else { 2 };
    let mut reply = cx.reply();
    reply.array(events.len());
    for (name, at, figures) in events {
        reply.array(2 + shown);
        reply.bulk(name);
        reply.integer(at);
        for figure in &figures[..shown] {
            reply.integer(*figure as i64);
        }
    }
    Ok(())
}

fn reset(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let gone = cx.engine.latency(|monitor| {
        monitor.reset(|name| args.len() == 2 || args[2..].contains(&name.as_bytes()))
    });
    cx.reply().integer(gone as i64);
    Ok(())
}

fn latency_graph(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let now = cx.worker.now.unix_ms.seconds();
    let name = String::from_utf8_lossy(args[2]).into_owned();
    let drawn = cx
        .engine
        .latency(|monitor| monitor.history(args[2]).map(|history| graph(&name, history, now)));
    let drawn = drawn
        .ok_or_else(|| ReplyError::new(format!("ERR No samples available for event '{name}'")))?;
    cx.reply().verbatim(*b"txt", drawn);
    Ok(())
}

fn doctor(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let threshold = cx.runtime().settings.latency_monitor_threshold_ms;
    let lines: Vec<String> = cx.engine.latency(|monitor| {
        monitor
            .events()
            .map(|(name, history)| {
                let average = history.sum_ms / history.count.max(1);
                format!(
                    "- {name}: {} spikes, {average} ms on average, {} ms at worst. {}",
                    history.count,
                    history.max_ms,
                    advice(name)
                )
            })
            .collect()
    });

    let text = if threshold == 0 {
        "The latency monitor is off. CONFIG SET latency-monitor-threshold <milliseconds> turns it \
         on; choose the longest time that your clients can bear.\n"
            .to_owned()
    } else if lines.is_empty() {
        format!("Nothing has taken longer than {threshold} ms since the monitor was reset.\n")
    } else {
        format!("Slower than {threshold} ms:\n\n{}\n", lines.join("\n"))
    };

    cx.reply().verbatim(*b"txt", text);
    Ok(())
}

fn advice(event: &str) -> &'static str {
    match event {
        "command" => "See SLOWLOG GET for the commands, and prefer ones that touch fewer elements.",
        "fast-command" => "Cheap commands were slow: look for other work on these CPUs.",
        "expire-cycle" => "Many keys expire at once: spread their times to live.",
        "eviction-cycle" => "Eviction had much to do: leave more room below maxmemory.",
        _ => "",
    }
}

fn histogram(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    cx.flush_counts();
    let stats = cx.engine.all_stats();
    let registry = cx.engine.registry;

    let asked = |row: &Row| {
        args.len() == 2
            || args[2..].iter().any(|name| {
                let named = registry.by_full_name(name).map(|row| row.id);
                named == Some(row.id) || named.is_some() && named == row.parent
            })
    };
    let rows = registry.rows().iter().zip(&stats.commands);
    let rows = rows.filter(|(row, stats)| stats.calls > 0 && asked(row));
    let rows = Vec::from_iter(
        rows.filter_map(|(row, stats)| Some((row, stats, cumulative(&cx.engine.histogram(row)?)))),
    );

    let mut reply = cx.reply();
    reply.map(rows.len());
    for (row, stats, buckets) in rows {
        reply.bulk(&row.full_name);
        reply.map(2);
        reply.bulk("calls");
        reply.integer(stats.calls as i64);
        reply.bulk("histogram_usec");
        reply.map(buckets.len());
        for (us, count) in buckets {
            reply.integer(us as i64);
            reply.integer(count as i64);
        }
    }
    Ok(())
}

/// Returns cumulative call counts at power-of-two latencies in microseconds, omitting empty
/// buckets.
fn cumulative(latency: &ochre_observe::stats::Histogram) -> Vec<(u64, u64)> {
    let mut buckets = Vec::new();
    let mut last = 0;
    let mut us = 1u64;
    while last < latency.len() && us <= 1 << 20 {
        let count = latency.count_between(0, us * 1024);
        if count != last {
            buckets.push((us, count));
            last = count;
        }
        us *= 2;
    }
    buckets
}
