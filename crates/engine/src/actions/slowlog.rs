//! Records commands in the slow log and the other command logs.

use ochre_command::spec::Flags;
use ochre_config::snapshot::CommandLog as Rule;
use ochre_observe::slowlog::{Call, CommandLog, Limits};

use crate::actions::events::who;
use crate::context::Context;
use crate::engine::LogKind;
use crate::state::registry::Row;

/// Overhead per argument in the log of large requests, in bytes.
const ARG_BYTES: usize = 8;

/// Size of a request in bytes, as counted by the large-request log.
pub(crate) fn request_bytes(args: &[&[u8]]) -> usize {
    args.iter().map(|arg| arg.len() + ARG_BYTES).sum()
}

/// Records a finished command in each log whose threshold it reaches.
#[inline]
pub(crate) fn consider(
    cx: &Context<'_>,
    row: &Row,
    args: &[&[u8]],
    time_ns: u64,
    reply_bytes: usize,
) {
    let settings = &cx.worker.runtime.settings;
    let large_request =
        settings.large_requests.threshold.is_some_and(|limit| request_bytes(args) as u64 >= limit);
    let large_reply =
        settings.large_replies.threshold.is_some_and(|limit| reply_bytes as u64 >= limit);
    let slow = cx.worker.runtime.slow_ns.is_some_and(|limit| time_ns >= limit);
    if slow || large_request || large_reply {
        note(cx, row, args, [slow, large_request, large_reply], time_ns, reply_bytes);
    }
}

#[cold]
fn note(
    cx: &Context<'_>,
    row: &Row,
    args: &[&[u8]],
    [slow, large_request, large_reply]: [bool; 3],
    time_ns: u64,
    reply_bytes: usize,
) {
    if row.spec.flags.contains(Flags::SKIP_SLOWLOG) {
        return;
    }

    let settings = &cx.worker.runtime.settings;
    let hidden = redacted(row, args);
    let shown = hidden.as_deref().unwrap_or(args);
    let call = Call {
        who: who(&cx.session.info),
        db: cx.session.db,
        waited_us: cx.session.waited_us,
        reply_bytes: reply_bytes as u64,
    };
    let limits = |rule: &Rule| Limits {
        entries: usize::try_from(rule.entries_max).unwrap_or(usize::MAX),
        args: settings.slowlog_args_max,
        arg_bytes: settings.slowlog_arg_bytes_max,
    };

    for (is_due, kind, rule, value) in [
        (slow, LogKind::Slow, &settings.slowlog, time_ns / 1000),
        (
            large_request,
            LogKind::LargeRequest,
            &settings.large_requests,
            request_bytes(args) as u64,
        ),
        (large_reply, LogKind::LargeReply, &settings.large_replies, call.reply_bytes),
    ] {
        if is_due {
            let unix_s = cx.worker.now.unix_ms.seconds();
            cx.engine.command_log(kind, |log| {
                log.push(unix_s, value, shown, call.clone(), limits(rule));
            });
        }
    }
}

/// Returns the arguments with secrets redacted, if the command can contain any.
pub(crate) fn redacted<'a>(row: &Row, args: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
    let redact = row.spec.redact?;
    let mut shown = args.to_vec();
    redact(&mut shown);
    Some(shown)
}

/// Maximum bytes of a client's or user's name in a log that outlives the client.
pub(crate) const NAME_BYTES: usize = 256;

/// Truncates a text to at most `most` bytes.
pub(crate) fn shortened(text: &str, most: usize) -> &str {
    &text[..text.floor_char_boundary(most)]
}

impl crate::engine::Engine {
    /// Calls `with` on a locked command log.
    pub fn command_log<R>(&self, kind: LogKind, with: impl FnOnce(&mut CommandLog) -> R) -> R {
        with(&mut self.logs[kind as usize].lock())
    }
}
