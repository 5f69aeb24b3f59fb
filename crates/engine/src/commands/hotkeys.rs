//! HOTKEYS: finds the keys with the most CPU time and network traffic.
//!
//! Between START and STOP (or the end of DURATION), each command's time and bytes are divided among
//! its keys. Each event loop adds them to its own sketches (`top_keys`), under a lock that only
//! GET, RESET and START also take. GET sums the sketches. While inactive, a command costs one load
//! and one branch.
//!
//! Commands inside a transaction or script are recorded individually; EXEC and EVAL themselves are
//! not. With SAMPLE, each command is recorded with probability 1/ratio, and the reported sums are
//! not scaled.
//!
//! Memory: at most `PLACES` names of up to 4 KB per requested key, metric and event loop. When a
//! sketch is full, a weight may be overestimated by the total weight divided by the sketch's
//! capacity.
//!
//! Source: documentation of HOTKEYS of Redis 8.6. SLOTS needs a cluster.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use ochre_base::clock::UnixTime;
use ochre_command::args::Cursor;
use ochre_command::outcome::SYNTAX;
use ochre_command::spec::{Flags, Group};
use ochre_command::{Reply, ReplyError, Result};
use ochre_resp::Protocol;

use crate::actions::hotkeys::{end, end_when_due};
use crate::commands::help;
use crate::commands::table::SessionRow;
use crate::context::{Context, SessionFn};
use crate::engine::Engine;
use crate::state::hotkeys::{Moment, Tracking, Wanted};
use crate::state::registry::Row;
use crate::state::top_keys::Top;

/// The default COUNT.
const COUNT: i64 = 10;
/// The maximum COUNT.
const COUNT_MAX: i64 = 64;
/// The maximum DURATION, in seconds.
const DURATION_MAX: i64 = 1_000_000;

const FLAGS: Flags = Flags::ADMIN.union(Flags::NOSCRIPT);
const TIPS: &[&str] =
    &["nondeterministic_output", "request_policy:special", "response_policy:special"];

const fn sub(
    name: &'static str,
    arity: i32,
    run: SessionFn,
    summary: &'static str,
    complexity: &'static str,
    syntax: &'static str,
) -> SessionRow {
    SessionRow::new(name, arity, FLAGS, Group::Server, run)
        .docs("8.6.0", summary, complexity, syntax)
}

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[SessionRow::container(
    "hotkeys",
    Group::Server,
    "8.6.0",
    "Finds the keys that use the most CPU time or network traffic.",
    &[
        sub(
            "get",
            2,
            get,
            "Returns the results of hot key tracking.",
            "O(N) with N the number of keys shown.",
            "",
        )
        .tips(TIPS),
        help::row("8.6.1", Group::Server),
        sub("reset", 2, reset, "Discards the results of hot key tracking.", "O(1)", ""),
        sub(
            "start",
            -2,
            start,
            "Starts hot key tracking.",
            "O(1)",
            "METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] \
             [SLOTS count slot [slot ...]]",
        ),
        sub("stop", 2, stop, "Stops hot key tracking, and keeps its results.", "O(1)", ""),
    ],
)];

impl Wanted {
    fn parse(args: &[&[u8]]) -> Result<Self> {
        let mut wanted =
            Self { cpu: false, net: false, count: COUNT as usize, duration_ms: None, ratio: 1 };
        let mut cursor = Cursor::new(args, 2);
        if !cursor.take("metrics") {
            return Err(ReplyError::fixed("ERR METRICS parameter is required"));
        }

        let metrics = within(&mut cursor, "METRICS count", 1, 2)?;
        let mut given = 0;
        let mut known = true;
        while known && cursor.left() > 0 {
            if cursor.take("cpu") && !wanted.cpu {
                wanted.cpu = true;
            } else if cursor.take("net") && !wanted.net {
                wanted.net = true;
            } else {
                known = false;
            }
            given += i64::from(known);
        }

        if given == 0 {
            return Err(ReplyError::fixed(
                "ERR METRICS invalid metrics: at least one of CPU and NET is needed",
            ));
        }
        if given != metrics {
            return Err(ReplyError::fixed(
                "ERR METRICS count does not match number of metric types provided",
            ));
        }

        while cursor.left() > 0 {
            if cursor.take("count") {
                wanted.count = within(&mut cursor, "COUNT", 1, COUNT_MAX)? as usize;
            } else if cursor.take("duration") {
                let seconds = within(&mut cursor, "DURATION", 0, DURATION_MAX)?;
                wanted.duration_ms = Some(seconds * 1000).filter(|ms| *ms > 0);
            } else if cursor.take("sample") {
                wanted.ratio = within(&mut cursor, "SAMPLE ratio", 1, i64::MAX)?.unsigned_abs();
            } else if cursor.take("slots") {
                return Err(ReplyError::fixed(
                    "ERR SLOTS parameter cannot be used in non-cluster mode",
                ));
            } else {
                return Err(SYNTAX);
            }
        }
        Ok(wanted)
    }
}

fn within(cursor: &mut Cursor<'_>, what: &str, min: i64, max: i64) -> Result<i64> {
    let number = cursor.need_int().ok().filter(|n| (min..=max).contains(n));
    number.ok_or_else(|| {
        ReplyError::new(if max == i64::MAX {
            format!("ERR {what} must be a positive integer")
        } else {
            format!("ERR {what} must be between {min} and {max}")
        })
    })
}

fn start(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let wanted = Wanted::parse(args)?;
    let engine = cx.engine;
    let now_ms = cx.worker.now.unix_ms;
    let hot = &engine.hotkeys;
    end_when_due(engine, now_ms);
    let mut tracking = hot.tracking();
    if tracking.as_ref().is_some_and(|tracking| tracking.ended.is_none()) {
        return Err(ReplyError::fixed("ERR hotkey tracking session already in progress"));
    }
    hot.clear(Some(wanted));
    hot.ratio.store(wanted.ratio, Ordering::Relaxed);
    let until_ms = wanted.duration_ms.map_or(UnixTime::MAX, |ms| now_ms + ms);
    hot.until_ms.store(until_ms, Ordering::Relaxed);
    *tracking = Some(Tracking { wanted, began: Moment::take(engine, now_ms), ended: None });
    hot.active.store(true, Ordering::Relaxed);
    drop(tracking);

    cx.reply().ok();
    Ok(())
}

fn stop(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let now_ms = cx.worker.now.unix_ms;
    end_when_due(cx.engine, now_ms);
    if end(cx.engine, &mut cx.engine.hotkeys.tracking(), now_ms) {
        cx.reply().ok();
    } else {
        cx.reply().null();
    }
    Ok(())
}

fn reset(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let hot = &cx.engine.hotkeys;
    end_when_due(cx.engine, cx.worker.now.unix_ms);
    let mut tracking = hot.tracking();
    if tracking.as_ref().is_some_and(|tracking| tracking.ended.is_none()) {
        return Err(ReplyError::fixed(
            "ERR hotkey tracking session is in progress: use HOTKEYS STOP first",
        ));
    }
    *tracking = None;
    hot.clear(None);
    drop(tracking);
    cx.reply().ok();
    Ok(())
}

/// A field value in the HOTKEYS GET reply.
enum Field {
    Number(i64),
    /// The slots that are tracked: all of them.
    Slots,
    Keys(Vec<(Vec<u8>, u64)>),
}

fn get(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let engine = cx.engine;
    let now_ms = cx.worker.now.unix_ms;
    end_when_due(engine, now_ms);
    let Some(tracking) = *engine.hotkeys.tracking() else {
        cx.reply().null();
        return Ok(());
    };
    let fields = report(engine, &tracking, now_ms);
    let protocol = cx.session.protocol;
    let mut reply = cx.reply();
    reply.array(1);
    match protocol {
        Protocol::Resp3 => reply.map(fields.len()),
        Protocol::Resp2 => reply.array(fields.len() * 2),
    }
    for (name, field) in fields {
        reply.bulk(name);
        field.write(&mut reply);
    }
    Ok(())
}

impl Field {
    fn write(self, reply: &mut Reply<'_>) {
        match self {
            Self::Number(n) => reply.integer(n),
            Self::Slots => {
                reply.array(1);
                reply.array(2);
                reply.integer(0);
                reply.integer(16383);
            }
            Self::Keys(keys) => {
                reply.array(keys.len() * 2);
                for (name, weight) in keys {
                    reply.bulk(name);
                    reply.integer(i64::try_from(weight).unwrap_or(i64::MAX));
                }
            }
        }
    }
}

fn report(engine: &Engine, tracking: &Tracking, now_ms: UnixTime) -> Vec<(&'static str, Field)> {
    let Tracking { wanted, began, ended } = *tracking;
    let ended = ended.unwrap_or_else(|| Moment::take(engine, now_ms));

    let mut time_ns = 0u64;
    let mut bytes = 0u64;
    let mut cpu = BTreeMap::new();
    let mut net = BTreeMap::new();
    for index in 0..engine.hotkeys.parts.len() {
        let Some(part) = engine.hotkeys.part(index) else { continue };
        time_ns += part.time_ns;
        bytes += part.bytes;
        for (top, sums) in [(&part.cpu, &mut cpu), (&part.net, &mut net)] {
            for (name, weight) in top.iter().flat_map(Top::iter) {
                *sums.entry(name.to_vec()).or_insert(0u64) += weight;
            }
        }
    }

    let number = |n: u64| Field::Number(i64::try_from(n).unwrap_or(i64::MAX));
    let ms = |from: f64, to: f64| Field::Number(((to - from) * 1000.0).max(0.0) as i64);
    let mut fields = vec![
        ("tracking-active", number(u64::from(tracking.ended.is_none()))),
        ("sample-ratio", number(wanted.ratio)),
        ("selected-slots", Field::Slots),
        ("all-commands-all-slots-us", number(time_ns / 1000)),
        ("net-bytes-all-commands-all-slots", number(bytes)),
        ("collection-start-time-unix-ms", Field::Number(began.at_ms.as_millis())),
        ("collection-duration-ms", Field::Number(ended.at_ms - began.at_ms)),
    ];

    if wanted.cpu {
        fields.push(("total-cpu-time-user-ms", ms(began.cpu.1, ended.cpu.1)));
        fields.push(("total-cpu-time-sys-ms", ms(began.cpu.0, ended.cpu.0)));
    }
    if wanted.net {
        fields.push(("total-net-bytes", number(ended.net.saturating_sub(began.net))));
    }
    if wanted.cpu {
        fields.push(("by-cpu-time-us", Field::Keys(heaviest(cpu, wanted.count, 1000))));
    }
    if wanted.net {
        fields.push(("by-net-bytes", Field::Keys(heaviest(net, wanted.count, 1))));
    }
    fields
}

/// The `count` heaviest keys in descending order, with weights divided by `unit`.
fn heaviest(sums: BTreeMap<Vec<u8>, u64>, count: usize, unit: u64) -> Vec<(Vec<u8>, u64)> {
    let mut all: Vec<(Vec<u8>, u64)> = sums.into_iter().collect();
    all.sort_by_key(|(_, weight)| std::cmp::Reverse(*weight));
    all.truncate(count);
    all.into_iter().map(|(name, weight)| (name, weight / unit)).collect()
}
