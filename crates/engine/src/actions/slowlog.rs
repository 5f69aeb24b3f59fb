//! Records commands in the slow log and the other command logs.

use std::sync::PoisonError;

use ochre_command::args::is;
use ochre_command::spec::Flags;
use ochre_config::snapshot::CommandLog as Rule;
use ochre_observe::slowlog::CommandLog;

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
    if slow {
        push(cx, LogKind::Slow, &settings.slowlog, shown, time_ns / 1000);
    }
    if large_request {
        push(
            cx,
            LogKind::LargeRequest,
            &settings.large_requests,
            shown,
            request_bytes(args) as u64,
        );
    }
    if large_reply {
        push(cx, LogKind::LargeReply, &settings.large_replies, shown, reply_bytes as u64);
    }
}

/// The placeholder for a secret.
const REDACTED: &[u8] = b"(redacted)";

/// Returns the arguments with secrets redacted, if the command can contain any.
pub(crate) fn redacted<'a>(row: &Row, args: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
    let mut shown = args.to_vec();
    match row.full_name.as_str() {
        "acl|setuser" | "acl|deluser" | "acl|getuser" => shown[2..].fill(REDACTED),
        "config|set" => {
            for pair in shown[2..].chunks_exact_mut(2) {
                let directive = ochre_config::table::find(pair[0]);
                if directive.is_some_and(|(_, id)| id.directive().sensitive) {
                    pair[1] = REDACTED;
                }
            }
        }
        "auth" => shown[1..].fill(REDACTED),
        "hello" => hide_behind(&mut shown, 2, &[("auth", 2)]),
        "migrate" => hide_behind(&mut shown, 6, &[("auth", 1), ("auth2", 2)]),
        _ => return None,
    }
    Some(shown)
}

/// Redacts the given number of arguments after each keyword, starting at argument `from`.
fn hide_behind(args: &mut [&[u8]], from: usize, words: &[(&str, usize)]) {
    let mut at = from;
    while let Some(arg) = args.get(at) {
        let count = words.iter().find(|(word, _)| is(arg, word)).map_or(0, |(_, count)| *count);
        at += 1;
        let end = args.len().min(at + count);
        if at < end {
            args[at..end].fill(REDACTED);
            at = end;
        }
        if args.get(at).is_some_and(|arg| is(arg, "keys")) {
            return;
        }
    }
}

/// Maximum bytes of a client's or user's name in a log that outlives the client.
pub(crate) const NAME_BYTES: usize = 256;

/// Truncates a text to at most `most` bytes.
pub(crate) fn shortened(text: &str, most: usize) -> &str {
    &text[..text.floor_char_boundary(most)]
}

fn push(cx: &Context<'_>, kind: LogKind, rule: &Rule, args: &[&[u8]], value: u64) {
    let names = cx.session.info.names();
    let at = cx.worker.now.unix_ms / 1000;
    let source = (cx.session.info.addr.as_str(), shortened(&names.name, NAME_BYTES));
    let max = usize::try_from(rule.entries_max).unwrap_or(usize::MAX);
    cx.engine.command_log(kind, |log: &mut CommandLog| {
        log.push((at, value), args, source, max);
    });
}

impl crate::engine::Engine {
    /// Calls `with` on a locked command log.
    pub fn command_log<R>(&self, kind: LogKind, with: impl FnOnce(&mut CommandLog) -> R) -> R {
        with(&mut self.logs[kind as usize].lock().unwrap_or_else(PoisonError::into_inner))
    }
}
