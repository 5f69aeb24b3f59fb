//! MONITOR: formats each command. The lines go to the monitors when the command commits.

use std::fmt::Write;

use ochre_command::pending::Notice;
use ochre_command::spec::{Flags, Group, Special};
use ochre_pubsub::Kind;

use crate::actions::slowlog;
use crate::context::Context;
use crate::engine::Engine;
use crate::session::Session;
use crate::state::clients::FLAG_MONITOR;
use crate::state::registry::Row;

/// Whether any client is in MONITOR mode.
#[inline]
pub(crate) fn is_on(engine: &Engine) -> bool {
    engine.channels.count(Kind::Monitor) > 0
}

/// Puts a client into MONITOR mode.
pub(crate) fn start(engine: &Engine, session: &mut Session) {
    session.monitor = true;
    session.info.set_flag(FLAG_MONITOR, true);
    engine.channels.subscribe(Kind::Monitor, b"", session.recipient());
}

/// Ends a client's MONITOR mode, if it is on.
pub(crate) fn stop(engine: &Engine, session: &mut Session) {
    if std::mem::take(&mut session.monitor) {
        session.info.set_flag(FLAG_MONITOR, false);
        engine.channels.unsubscribe(Kind::Monitor, b"", session.id());
    }
}

/// Whether MONITOR shows a command after it has run: a transaction after its commands, SELECT with the new database.
pub(crate) fn is_shown_late(row: &Row) -> bool {
    matches!(row.spec.special, Special::Exec | Special::Select)
}

/// Sends a client's command to all monitors.
#[cold]
pub(crate) fn feed(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) {
    if is_hidden(row) {
        return;
    }
    let hidden = slowlog::redacted(row, args);
    let args = hidden.as_deref().unwrap_or(args);
    let info = &cx.session.info;
    let source = if info.is_unix {
        format!("unix:{}", info.laddr.trim_end_matches(":0"))
    } else {
        info.addr.clone()
    };
    send(cx, args, &source);
}

/// Sends a command called by a script to all monitors.
#[cold]
pub(crate) fn feed_script(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) {
    if !is_hidden(row) {
        send(cx, args, "lua");
    }
}

/// Whether MONITOR hides a command. Scripting commands are shown despite their flags, as in Redis
/// and Valkey.
fn is_hidden(row: &Row) -> bool {
    let flags = row.spec.flags;
    let skipped = flags.contains(Flags::SKIP_MONITOR) && row.spec.group != Group::Scripting;
    skipped || flags.contains(Flags::ADMIN)
}

fn send(cx: &mut Context<'_>, args: &[&[u8]], source: &str) {
    let us = cx.worker.now.unix_us;
    let mut line = String::new();
    // Writing to a string cannot fail.
    let _ =
        write!(line, "+{}.{:06} [{} {}]", us / 1_000_000, us % 1_000_000, cx.session.db, source);
    let mut line = line.into_bytes();
    for arg in args {
        line.push(b' ');
        quote(arg, &mut line);
    }
    line.extend_from_slice(b"\r\n");
    let pushes = cx.worker.work.pushes();
    pushes.bytes += size_of::<Notice>() + line.len();
    pushes.notices.push((u64::MAX, Notice::Monitor(line.into())));
}

/// Appends `bytes` in double quotes, escaping unprintable bytes.
pub fn quote(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for &byte in bytes {
        match byte {
            b'\\' | b'"' => out.extend_from_slice(&[b'\\', byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            0x07 => out.extend_from_slice(b"\\a"),
            0x08 => out.extend_from_slice(b"\\b"),
            0x20..=0x7E => out.push(byte),
            _ => {
                const HEX: &[u8; 16] = b"0123456789abcdef";
                let high = HEX[usize::from(byte >> 4)];
                let low = HEX[usize::from(byte & 15)];
                out.extend_from_slice(&[b'\\', b'x', high, low]);
            }
        }
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    #[test]
    fn unprintable_bytes_are_escaped() {
        let mut out = Vec::new();
        super::quote(b"a\"\\\n\x00\xffz", &mut out);
        assert_eq!(out, br#""a\"\\\n\x00\xffz""#);
    }
}
