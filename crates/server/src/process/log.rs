//! The server log: Redis' format, logfmt or JSON, written to stdout, a file or syslog.
//!
//! Logging is rare (never per command), so a mutex and one write per line suffice. The file is
//! reopened for each line, so log rotation may move or remove it at any time.
//!
//! A message is one line. It may quote a script, a client or another server, so its control characters
//! are escaped. Only the report of a crash has several lines.
//!
//! An embedded server has a log of its own ([`crate::process::instance`]), which is silent unless `logfile` or syslog is set.
//!
//! Timestamps are in local time (`TZ`, else /etc/localtime, read once at the start). Failure: a
//! line that cannot be written is lost, since a full disk must not stop the server.
//!
//! Source: formats of redis-server 7.2 and valkey-server 9.1 (`log-format`, `log-timestamp-format`).

#![expect(
    clippy::disallowed_types,
    reason = "the log is no data, and must work when the disk fails"
)]

use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use ochre_config::Settings;
use ochre_config::snapshot::{LogFormat, LogLevel, TimestampFormat};
use ochre_engine::engine::Engine;
use ochre_os::process::Local;
use ochre_os::sync::{Mutex, MutexGuard};

use crate::process::instance::{self, owns_process};
use crate::process::syslog::Syslog;

#[derive(Debug)]
struct Rules {
    level: LogLevel,
    format: LogFormat,
    stamps: TimestampFormat,
    file: Option<PathBuf>,
    zone: TimeZone,
    syslog: Option<Syslog>,
    hides_keys: bool,
}

/// The log of one server.
#[derive(Debug)]
pub(crate) struct Log {
    rules: Mutex<Rules>,
    /// The source of the role marker. Until it is set, lines are marked as a primary's, as in
    /// Redis.
    writer: OnceLock<Writer>,
}

impl Log {
    const fn new() -> Self {
        let rules = Rules {
            level: LogLevel::Notice,
            format: LogFormat::Legacy,
            stamps: TimestampFormat::Legacy,
            file: None,
            zone: TimeZone::UTC,
            syslog: None,
            hides_keys: false,
        };
        Self { rules: Mutex::new(rules), writer: OnceLock::new() }
    }

    fn rules(&self) -> MutexGuard<'_, Rules> {
        self.rules.lock()
    }
}

impl Default for Log {
    fn default() -> Self {
        Self::new()
    }
}

/// The log of the standalone server.
static PROGRAM: Local<Log> = Local::new(Log::new());

/// Calls `run` with the log of the calling thread's server.
fn with<R>(run: impl FnOnce(&Log) -> R) -> R {
    match instance::current() {
        Some(instance) => run(&instance.log),
        None => run(PROGRAM.get()),
    }
}

/// The kind of server that writes the log.
#[derive(Debug)]
pub(crate) enum Writer {
    /// A primary or a replica.
    Server(&'static Engine),
    /// A sentinel.
    Sentinel,
}

/// Sets the source of the role marker. Called once at startup.
pub(crate) fn written_by(writer: Writer) {
    with(|log| {
        log.writer.get_or_init(|| writer);
    });
}

/// The server's role as a log line shows it.
#[derive(Clone, Copy)]
struct Role {
    /// The character after the PID in the legacy format.
    letter: char,
    /// The value of `role` in logfmt and JSON.
    name: &'static str,
}

fn role(writer: Option<&Writer>) -> Role {
    match writer {
        Some(Writer::Sentinel) => Role { letter: 'X', name: "sentinel" },
        Some(Writer::Server(engine)) if engine.primary_link.is_on() => {
            Role { letter: 'S', name: "replica" }
        }
        _ => Role { letter: 'M', name: "primary" },
    }
}

/// Determines the local time zone and connects to syslog. Called once at startup.
pub(crate) fn open(settings: &Settings) {
    with(|log| {
        let mut rules = log.rules();
        if !ochre_os::simulation::is_on() {
            rules.zone = TimeZone::system();
        }
        if settings.syslog_enabled {
            rules.syslog = Syslog::open(&settings.syslog_ident, settings.syslog_facility);
        }
    });
}

/// Applies the log settings that can change at run time.
pub(crate) fn configure(settings: &Settings) {
    with(|log| {
        let mut rules = log.rules();
        rules.level = settings.log_level;
        rules.format = settings.log_format;
        rules.stamps = settings.log_timestamp_format;
        rules.hides_keys = settings.log_hides_keys;
        rules.file.clone_from(&settings.logfile);
    });
}

/// Sets the minimum log level.
pub(crate) fn set_level(level: LogLevel) {
    with(|log| log.rules().level = level);
}

/// The name of a key as the log may show it: escaped and shortened, or hidden.
pub(crate) fn key(name: &[u8]) -> String {
    const SHOWN_BYTES: usize = 128;
    if with(|log| log.rules().hides_keys) {
        return "*redacted*".to_owned();
    }
    String::from_utf8_lossy(&name[..name.len().min(SHOWN_BYTES)]).escape_debug().to_string()
}

/// Whether a log file can be written to.
pub(crate) fn try_file(path: &Path) -> io::Result<()> {
    OpenOptions::new().create(true).append(true).open(path).map(drop)
}

/// Logs at debug level, for debugging the server.
pub(crate) fn debug(text: &str) {
    line(LogLevel::Debug, text);
}

/// Logs at verbose level, for details that rarely matter.
pub(crate) fn verbose(text: &str) {
    line(LogLevel::Verbose, text);
}

/// Logs at notice level, for events that matter in production.
pub(crate) fn notice(text: &str) {
    line(LogLevel::Notice, text);
}

/// Logs at warning level, for events that need attention.
pub(crate) fn warning(text: &str) {
    line(LogLevel::Warning, text);
}

/// Logs from a panicking thread. Never blocks on the log's lock, which the thread may hold.
pub(crate) fn last_words(text: &str) {
    let writer = PROGRAM.get().writer.get();
    match PROGRAM.get().rules.try_lock() {
        Some(rules) => emit(&rules, writer, LogLevel::Warning, text),
        None => eprintln!("{text}"),
    }
}

/// Logs at the given level.
pub(crate) fn line(level: LogLevel, text: &str) {
    with(|log| {
        let rules = log.rules();
        let is_heard = rules.file.is_some() || rules.syslog.is_some() || owns_process();
        let is_wanted = level as i64 >= rules.level as i64 && rules.level != LogLevel::Nothing;
        if is_heard && is_wanted {
            // JSON has escapes of its own.
            let is_json = rules.format == LogFormat::Json;
            let text = if is_json { text } else { &one_line(text) };
            emit(&rules, log.writer.get(), level, text);
        }
    });
}

/// Escapes the characters that would end a line, or act on a terminal.
fn one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() && character != '\t' || "\u{2028}\u{2029}".contains(character) {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}

fn emit(rules: &Rules, writer: Option<&Writer>, level: LogLevel, text: &str) {
    let unix_ms = ochre_os::time::date().as_millis() as i64;
    let mut out = format(rules, role(writer), level, unix_ms, text);
    out.push('\n');
    let written = match &rules.file {
        None if owns_process() => ochre_os::process::print(&out),
        None => Ok(()),
        Some(path) => OpenOptions::new()
            .create(true)
            .append(true)
            .open(path)
            .and_then(|mut file| file.write_all(out.as_bytes())),
    };
    // A failure to write the log cannot be reported anywhere.
    drop(written);
    if let Some(syslog) = &rules.syslog {
        syslog.send(level, &Stamp::of(unix_ms, &rules.zone), &one_line(text));
    }
}

fn format(rules: &Rules, role: Role, level: LogLevel, unix_ms: i64, text: &str) -> String {
    let Role { letter, name: role } = role;
    let pid = ochre_os::process::id();
    let stamp = stamp(rules, unix_ms);
    let mut out = String::new();
    let (mark, name) = match level {
        LogLevel::Debug => ('.', "debug"),
        LogLevel::Verbose => ('-', "info"),
        LogLevel::Notice | LogLevel::Nothing => ('*', "notice"),
        LogLevel::Warning => ('#', "warning"),
    };

    // Writing to a string cannot fail.
    let _ = match rules.format {
        LogFormat::Legacy => write!(out, "{pid}:{letter} {stamp} {mark} {text}"),
        LogFormat::Logfmt => {
            let text = text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            write!(
                out,
                "pid={pid} role={role} timestamp=\"{stamp}\" level={name} message=\"{text}\""
            )
        }
        LogFormat::Json => {
            write!(
                out,
                "{{\"pid\":{pid},\"role\":\"{role}\",\"timestamp\":\"{stamp}\",\
                 \"level\":\"{name}\",\"message\":\"{}\"}}",
                json(text)
            )
        }
    };
    out
}

fn json(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '"' => escaped.push_str("\\\""),
            '\\' => escaped.push_str("\\\\"),
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            '\x08' => escaped.push_str("\\b"),
            '\x0C' => escaped.push_str("\\f"),
            c if c < ' ' => {
                // Writing to a string cannot fail.
                let _ = write!(escaped, "\\u{:04x}", c as u32);
            }
            c => escaped.push(c),
        }
    }
    escaped
}

/// A timestamp in local time.
pub(crate) struct Stamp {
    year: i16,
    month: i8,
    day: i8,
    time: (i8, i8, i8),
    ms: i64,
    offset_s: i32,
}

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

impl Stamp {
    /// Converts Unix milliseconds to local time in `zone`.
    pub(crate) fn of(unix_ms: i64, zone: &TimeZone) -> Self {
        // A clock beyond the year 9999 shows 1970.
        let at = Timestamp::from_millisecond(unix_ms).unwrap_or(Timestamp::UNIX_EPOCH);
        let offset = zone.to_offset(at);
        let local = offset.to_datetime(at);
        Self {
            year: local.year(),
            month: local.month(),
            day: local.day(),
            time: (local.hour(), local.minute(), local.second()),
            ms: unix_ms.rem_euclid(1000),
            offset_s: offset.seconds(),
        }
    }

    fn month(&self) -> &'static str {
        MONTHS.get(self.month as usize - 1).copied().unwrap_or_default()
    }

    fn legacy(&self) -> String {
        let (h, m, s) = self.time;
        let month = self.month();
        format!("{:02} {month} {} {h:02}:{m:02}:{s:02}.{:03}", self.day, self.year, self.ms)
    }

    fn iso8601(&self) -> String {
        let (h, m, s) = self.time;
        let sign = if self.offset_s < 0 { '-' } else { '+' };
        let minutes = self.offset_s.abs() / 60;
        format!(
            "{:04}-{:02}-{:02}T{h:02}:{m:02}:{s:02}.{:03}{sign}{:02}:{:02}",
            self.year,
            self.month,
            self.day,
            self.ms,
            minutes / 60,
            minutes % 60
        )
    }

    /// Formats the timestamp per RFC 3164, section 4.1.2, with a space-padded day.
    pub(crate) fn syslog(&self) -> String {
        let (h, m, s) = self.time;
        format!("{} {:2} {h:02}:{m:02}:{s:02}", self.month(), self.day)
    }
}

fn stamp(rules: &Rules, unix_ms: i64) -> String {
    match rules.stamps {
        TimestampFormat::Milliseconds => unix_ms.to_string(),
        TimestampFormat::Iso8601 => Stamp::of(unix_ms, &rules.zone).iso8601(),
        TimestampFormat::Legacy => Stamp::of(unix_ms, &rules.zone).legacy(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::tz::Offset;

    fn rules(format: LogFormat, stamps: TimestampFormat, zone: TimeZone) -> Rules {
        Rules {
            level: LogLevel::Debug,
            format,
            stamps,
            file: None,
            zone,
            syslog: None,
            hides_keys: false,
        }
    }

    #[test]
    fn timestamps_are_in_local_time() {
        let india = || TimeZone::fixed(Offset::from_seconds(19_800).unwrap());
        let at = 1_795_346_031_098;
        for (stamps, zone, expected) in [
            (TimestampFormat::Legacy, TimeZone::UTC, "22 Nov 2026 11:13:51.098"),
            (TimestampFormat::Legacy, india(), "22 Nov 2026 16:43:51.098"),
            (TimestampFormat::Iso8601, india(), "2026-11-22T16:43:51.098+05:30"),
            (TimestampFormat::Iso8601, TimeZone::UTC, "2026-11-22T11:13:51.098+00:00"),
            (TimestampFormat::Milliseconds, india(), "1795346031098"),
        ] {
            assert_eq!(stamp(&rules(LogFormat::Legacy, stamps, zone), at), expected);
        }
        assert_eq!(Stamp::of(at, &india()).syslog(), "Nov 22 16:43:51");
        assert_eq!(Stamp::of(0, &TimeZone::UTC).syslog(), "Jan  1 00:00:00");
    }

    #[test]
    fn each_log_format_escapes_its_special_characters() {
        let rules = |format| rules(format, TimestampFormat::Iso8601, TimeZone::UTC);
        let text = "say \"hi\"\n";
        let role = role(None);
        let json = super::format(&rules(LogFormat::Json), role, LogLevel::Notice, 0, text);
        assert!(json.contains(r#""message":"say \"hi\"\n""#), "{json}");
        let logfmt = super::format(&rules(LogFormat::Logfmt), role, LogLevel::Warning, 0, text);
        assert!(logfmt.contains(r#"level=warning message="say \"hi\"\n""#), "{logfmt}");
        let legacy = super::format(&rules(LogFormat::Legacy), role, LogLevel::Warning, 0, "x");
        assert!(legacy.ends_with("1970-01-01T00:00:00.000+00:00 # x"), "{legacy}");
    }
}
