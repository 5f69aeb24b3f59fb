//! Records commands for HOTKEYS, and ends the recording.

use std::sync::atomic::Ordering;

use ochre_base::clock::UnixTime;
use ochre_command::keys::each_key;
use ochre_command::spec::{Group, KeyFlags, Special};
use smallvec::SmallVec;

use crate::context::Context;
use crate::engine::Engine;
use crate::state::hotkeys::{Moment, Tracking};
use crate::state::registry::Row;

impl Moment {
    pub(crate) fn take(engine: &Engine, at_ms: UnixTime) -> Self {
        let stats = engine.counters();
        Self { at_ms, cpu: engine.host.facts().cpu, net: stats.net_in + stats.net_out }
    }
}

/// Records a finished command.
#[cold]
pub(crate) fn note(cx: &mut Context<'_>, row: &Row, args: &[&[u8]], time_ns: u64, replied: usize) {
    if row.spec.special == Special::Exec || row.spec.group == Group::Scripting {
        return;
    }

    let hot = &cx.engine.hotkeys;
    if cx.worker.now.unix_ms >= hot.until_ms.load(Ordering::Relaxed) {
        end_when_due(cx.engine, cx.worker.now.unix_ms);
        return;
    }

    let bytes = (request_bytes(args) + replied) as u64;
    let ratio = hot.ratio.load(Ordering::Relaxed);
    let taken = ratio <= 1 || cx.worker.work.rng.below(ratio) == 0;
    let mut keys: SmallVec<&[u8], 4> = SmallVec::new();
    if taken {
        each_key(&row.spec, args, |at, flags| {
            if !flags.contains(KeyFlags::NOT_KEY) {
                keys.push(args[at]);
            }
        });
    }

    let Some(mut part) = hot.part(usize::from(cx.worker.index)) else { return };
    part.time_ns += time_ns;
    part.bytes += bytes;

    let count = keys.len().max(1) as u64;
    for key in keys {
        if let Some(cpu) = &mut part.cpu {
            cpu.add(key, time_ns / count);
        }
        if let Some(net) = &mut part.net {
            net.add(key, bytes / count);
        }
    }
}

/// Bytes of a request on the wire.
pub(crate) fn request_bytes(args: &[&[u8]]) -> usize {
    let digits = |n: usize| n.checked_ilog10().unwrap_or(0) as usize + 1;
    let head = |n: usize| 1 + digits(n) + 2;
    head(args.len()) + args.iter().map(|arg| head(arg.len()) + arg.len() + 2).sum::<usize>()
}

/// Stops tracking once DURATION has passed.
pub(crate) fn end_when_due(engine: &Engine, now_ms: UnixTime) {
    if !engine.hotkeys.is_active() {
        return;
    }

    // Without the lock, the deadline could be that of an earlier run.
    let mut tracking = engine.hotkeys.tracking();
    let until_ms = engine.hotkeys.until_ms.load(Ordering::Relaxed);
    if now_ms >= until_ms {
        end(engine, &mut tracking, until_ms);
    }
}

/// Stops tracking. Returns false if it was not active.
pub(crate) fn end(engine: &Engine, tracking: &mut Option<Tracking>, at_ms: UnixTime) -> bool {
    let Some(tracking) = tracking.as_mut().filter(|tracking| tracking.ended.is_none()) else {
        return false;
    };
    engine.hotkeys.active.store(false, Ordering::Relaxed);
    tracking.ended = Some(Moment::take(engine, at_ms));
    true
}
