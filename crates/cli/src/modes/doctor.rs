//! `--doctor`: prints a server's findings and its latest events.

use std::time::Duration;

use anyhow::{Result, bail};
use ochre_resp::parse::Value;

use super::keyspace::primaries;
use super::sizing;
use crate::connection::{Connection, is_refusal};
use crate::options::Options;
use crate::out::sanitize_line;
use crate::target::Target;
use crate::{Reported, say};

/// Number of events to request from the server. Only some are printed, and saves are left out.
const EVENTS_ASKED: &str = "1000";
const EVENTS_SHOWN: usize = 10;
/// The silence after which the doctor gives up.
const TIMEOUT: Duration = Duration::from_secs(8);

/// A map in a reply of RECORDER or RECOVER.
#[derive(Debug, Clone)]
pub(super) struct Record(pub(super) Value);

impl Record {
    /// Runs a command that replies with a list of maps.
    pub(super) fn list(connection: &mut Connection, command: &[&str]) -> Result<Vec<Record>> {
        let reply = match connection.ask(command) {
            Err(error) if is_refusal(&error, "unknown command") => {
                bail!("This mode needs an Ochre server that is no sentinel.")
            }
            reply => reply?,
        };
        let Some(items) = reply.items() else { bail!("Error: {} gave no list", command[0]) };
        Ok(items.iter().cloned().map(Record).collect())
    }

    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        crate::connection::field(&self.0, name)
    }

    /// The field `name` as text, in English.
    pub(super) fn text(&self, name: &str) -> String {
        let value = self.get(name).map(|it| it.items().and_then(<[Value]>::first).unwrap_or(it));
        sanitize_line(value.and_then(Value::bytes).unwrap_or_default())
    }

    pub(super) fn number(&self, name: &str) -> i64 {
        self.get(name).and_then(Value::integer).unwrap_or(0)
    }

    /// A sentence suffix that names the record's client; empty if the server itself acted.
    pub(super) fn by(&self) -> String {
        match [self.text("user"), self.text("addr"), self.text("name")] {
            [_, addr, _] if addr.is_empty() => addr,
            [user, addr, name] if name.is_empty() => format!(", by {user} from {addr}"),
            [user, addr, name] => format!(", by {user} from {addr} ({name})"),
        }
    }
}

/// Returns a function that formats the time elapsed since a Unix time, by the server's clock.
pub(super) fn ago(connection: &mut Connection) -> Result<impl Fn(i64) -> String + use<>> {
    // Unlike INFO and TIME, RECORDER answers during a busy script and during a pause.
    let now_s =
        Record(connection.ask_line(&format!("RECORDER SAMPLES 60 {}", i64::MAX))?).number("now");
    Ok(move |unix_s: i64| match now_s.saturating_sub(unix_s).max(0) {
        seconds @ ..120 => format!("{seconds} s ago"),
        seconds @ ..7200 => format!("{} min ago", seconds / 60),
        seconds => format!("{} h ago", seconds / 3600),
    })
}

/// Runs `visit` on the server, or with `-c` on each primary. One that fails does not stop the others.
pub(super) fn each_server(options: &Options, visit: impl Fn(&Target) -> Result<()>) -> Result<()> {
    if !options.follows_redirects {
        return visit(&options.target);
    }
    each_of(&primaries(&options.target)?, visit)
}

fn each_of(targets: &[Target], visit: impl Fn(&Target) -> Result<()>) -> Result<()> {
    let mut result = Ok(());
    for target in targets {
        say!("== {}", target.address());
        if crate::finish(visit(target)) != std::process::ExitCode::SUCCESS {
            result = Err(Reported.into());
        }
    }
    result
}

/// Runs `--doctor`. Fails if a finding needs action.
pub(super) fn run(options: &Options) -> Result<()> {
    // A pause holds back SELECT, HELLO and CLIENT SETNAME. A stopped process still accepts connections.
    let mut target = options.target.clone();
    target.db = 0;
    target.resp3 = false;
    target.name = None;
    target.read_timeout = target.read_timeout.or(Some(TIMEOUT));
    if !options.follows_redirects {
        return examine(&target);
    }
    match primaries(&target) {
        Ok(all) => each_of(&all, examine),
        // A node that cannot list the others may still say why.
        Err(error) => {
            crate::warn!("{error}");
            examine(&target).and(Err(Reported.into()))
        }
    }
}

/// Prints the findings and the latest events of one server.
fn examine(target: &Target) -> Result<()> {
    let connection = &mut target.connect()?;
    let findings = Record::list(connection, &["RECORDER", "FINDINGS"])?;
    for finding in &findings {
        let is_urgent = finding.text("severity") == "action";
        say!(
            "{}: {}",
            if is_urgent { "NEEDS ACTION" } else { "Worth a look" },
            finding.text("title")
        );
        say!("    {}", finding.text("detail"));

        let next = format!("    Next: ochre-cli -h {} -p {}", target.host, target.port);
        let link = finding.text("link");
        match link.split_once('?').unwrap_or((&link, "")) {
            ("recovery", query) if is_urgent && query.starts_with("id=") => {
                say!("{next} --recover {}", &query[3..]);
            }
            ("latency", _) => say!("{next} --slow"),
            ("keys", _) => say!("{next} --prefixes"),
            _ => {}
        }
    }
    if findings.is_empty() {
        say!("No problems found.");
    }

    let mut events = Record::list(connection, &["RECORDER", "EVENTS", EVENTS_ASKED])?;
    events.retain(|event| event.text("kind") != "save");
    if !events.is_empty() {
        let ago = ago(connection)?;
        say!("");
        say!("Latest events:");
        for event in events.iter().take(EVENTS_SHOWN) {
            say!("{:>13}  {}{}", ago(event.number("time")), event.text("text"), event.by());
        }
    }

    let needs_action = findings.iter().any(|finding| finding.text("severity") == "action");
    if needs_action {
        return Err(Reported.into());
    }
    advise(target);
    Ok(())
}

/// Prints what compression saves or would save. That is no finding, so a server that refuses or delays
/// INFO gets no advice.
fn advise(target: &Target) {
    let mut target = target.clone();
    target.read_timeout = Some(Duration::from_millis(500));
    let Ok(info) = target.connect().and_then(|mut it| it.fields("INFO cache")) else { return };

    for line in sizing::raw_size(&info).into_iter().chain(sizing::savings(&info)) {
        say!("\nAdvice: {line}");
    }
}
