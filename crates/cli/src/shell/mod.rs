//! The client on a terminal.
//!
//! The line editor (`editor`, `complete`, `history`) reads a line. The shell runs it on the session
//! and shows the reply through the `pager`, with `advice` after an error. While the editor waits, it
//! prints the messages of subscriptions above the prompt.
//!
//! A second connection does what must not disturb the user's: it completes and counts keys, finds
//! a key's type, and unblocks a command after Ctrl-C.

mod advice;
mod cancel;
mod complete;
mod editor;
pub(crate) mod help;
mod history;
mod pager;
mod peek;

use std::collections::VecDeque;
use std::io::{self, IsTerminal, Write};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nu_ansi_term::Color;
use ochre_resp::parse::Value;
use reedline::Signal;

use crate::batch::repeats;
use crate::connection::{Connection, Info, field, string};
use crate::options::Options;
use crate::print::{Format, Style};
use crate::session::{Observer, Session};
use crate::table::{OCHRE, Table};
use crate::words::{Word, begins, spans, split, text};
use crate::{interrupt, out, say, variable, warn};

/// Commands that need the user's confirmation when they affect more than [`MANY_KEYS`] keys.
const DANGEROUS: [&str; 4] = ["flushall", "flushdb", "shutdown", "keys"];
const MANY_KEYS: u64 = 10_000;

/// Number of typed keys that completion remembers.
const SEEN_MAX: usize = 1000;

/// Time limit of the shell's auxiliary connection, for connecting and for each reply.
const SIDE_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether input and output are a terminal that can move its cursor.
pub(crate) fn is_possible() -> bool {
    io::stdin().is_terminal()
        && *out::IS_TERMINAL
        && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// The state that the shell and its editor share. Only one of them runs at a time.
struct Shell {
    session: Session,
    side: Side,
    table: Table,
    style: Style,
    settings: Settings,
    /// Fields of the reply to HELLO, and the `address` that it came from.
    server: Info,
    /// Whether a new connection should try RESP3.
    prefers_resp3: bool,
    /// The keys of earlier commands, the latest first.
    seen_keys: VecDeque<Word>,
    last_time: Option<Duration>,
}

#[derive(Clone)]
struct Shared(Arc<Mutex<Shell>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Shell> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The settings of `:set`, beside those of the style.
#[derive(Default)]
struct Settings {
    hides_hints: bool,
    skips_keys: bool,
    skips_questions: bool,
    skips_pager: bool,
    shows_pushes: bool,
    label: String,
}

/// The shell's auxiliary connection, with its address and database.
#[derive(Default)]
struct Side(Option<((String, i64), Connection)>);

impl Side {
    /// Runs `work` on a connection like the session's. A failure closes the connection.
    fn with<T>(
        &mut self,
        session: &Session,
        work: impl FnOnce(&mut Connection) -> Result<T>,
    ) -> Result<T> {
        let database = (session.target.address(), session.target.db);
        let mut connection = match self.take_open(&database) {
            Some(open) => open,
            None => {
                let mut target = session.target.clone();
                target.resp3 = false;
                target.timeout = Some(SIDE_TIMEOUT);
                target.read_timeout = Some(SIDE_TIMEOUT);
                target.connect()?
            }
        };
        let result = work(&mut connection)?;
        self.0 = Some((database, connection));
        Ok(result)
    }

    /// Takes the connection, if it is to this address and database, and still open.
    fn take_open(&mut self, database: &(String, i64)) -> Option<Connection> {
        let (own, mut connection) = self.0.take()?;
        let is_usable = own == *database && connection.client.receive(Duration::ZERO).is_ok();
        is_usable.then_some(connection)
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let has_colors = out::has_colors();
    let mut shell = Shell {
        session: Session::new(options.target.clone(), options.follows_redirects),
        side: Side::default(),
        table: OCHRE.clone(),
        style: Style {
            has_colors: has_colors && options.style.format == Format::Standard,
            ..options.style.clone()
        },
        settings: Settings { shows_pushes: options.shows_pushes, ..Settings::default() },
        server: Info::new(),
        prefers_resp3: !options.keeps_resp2,
        seen_keys: VecDeque::new(),
        last_time: None,
    };

    if let Err(error) = shell.connect() {
        warn!("{error:#}");
    }
    shell.read_preferences();

    let shared = Shared(Arc::new(Mutex::new(shell)));
    let mut editor = editor::new(&shared, has_colors);
    interrupt::catch();

    loop {
        let prompt = editor::Prompt::of(&shared.lock());
        let signal = editor.read_line(&prompt).context("Error reading from the terminal")?;
        let mut shell = shared.lock();
        match signal {
            Signal::Success(input) => {
                interrupt::take();
                // An error ends a paste, because the other lines may rely on this one.
                for line in lines(&input) {
                    match shell.run_line(line) {
                        Ok(true) if interrupt::is_pending() => break,
                        Ok(true) => {}
                        Ok(false) => return Ok(()),
                        Err(error) => {
                            warn!("{error:#}");
                            break;
                        }
                    }
                }
            }
            Signal::CtrlC(_) if shell.session.is_subscribed() || shell.session.is_monitoring => {
                shell.session.disconnect();
                if let Err(error) = shell.connect() {
                    warn!("{error:#}");
                }
            }
            Signal::CtrlD => return Ok(()),
            _ => {}
        }
    }
}

/// Splits input at the line ends outside of quotes.
fn lines(input: &str) -> Vec<&str> {
    let spans = spans(input.as_bytes());
    let is_quoted = |at: &usize| {
        spans
            .get(spans.partition_point(|span| span.range.end <= *at))
            .is_some_and(|span| span.range.start < *at)
    };
    let ends = input
        .match_indices('\n')
        .map(|(at, _)| at)
        .filter(|at| !is_quoted(at))
        .chain([input.len()]);
    let mut start = 0;
    let mut lines = Vec::new();
    for end in ends {
        lines.push(&input[start..end]);
        start = end + 1;
    }
    lines
}

/// Collects the output for messages, pushes and redirections.
struct Messages<'a> {
    style: &'a Style,
    shows_pushes: bool,
    text: Vec<u8>,
}

impl Observer for Messages<'_> {
    fn message(&mut self, message: &Value) {
        self.text.extend(self.style.reply(&[], message));
    }

    fn push(&mut self, push: &Value) {
        if self.shows_pushes {
            self.text.extend(self.style.push(push));
        }
    }

    fn redirected(&mut self, slot: &str, address: &str) {
        self.text.extend(
            out::sanitize(
                format!("-> Redirected to slot [{slot}] located at {address}\n").as_bytes(),
            )
            .bytes(),
        );
    }
}

impl Shell {
    /// Converts formatted output to text that is safe for the terminal.
    fn safe(&self, output: &[u8]) -> String {
        if self.style.has_colors { text(output) } else { out::sanitize(output) }
    }

    fn note(&self, line: &str) {
        let line = out::sanitize(line.as_bytes());
        out::styled(&if self.style.has_colors {
            format!("{}\n", Color::Yellow.paint(line))
        } else {
            line + "\n"
        });
    }

    /// Connects if necessary, and identifies the server with HELLO. The connection stays usable if
    /// HELLO is refused.
    fn connect(&mut self) -> Result<()> {
        let address = self.session.target.address();
        if self.session.connection.is_some() && self.server.get("address") == Some(&address) {
            return Ok(());
        }

        let protocol = if self.prefers_resp3 || self.session.target.resp3 { "3" } else { "2" };
        let connection = self.session.connect()?;
        connection.read_timeout = Some(5 * SIDE_TIMEOUT);
        let hello = connection.call(&["HELLO", protocol]);
        // In HELLO, Ochre has the name of the peer that it stands in for.
        let is_admitted = hello.as_ref().is_ok_and(|hello| hello.error().is_none());
        let info = if is_admitted { connection.fields("INFO server").ok() } else { None };
        let hello = hello.inspect_err(|_| self.session.disconnect())?;

        self.session.target.resp3 |= matches!(hello, Value::Map(_));
        let known = ["server", "version", "id", "mode", "role"];
        self.server = known
            .iter()
            .filter_map(|name| Some(((*name).to_owned(), string(field(&hello, name)?))))
            .collect();
        self.server.insert("address".into(), address);

        if self.server.get("server").is_some_and(|server| server == "valkey") {
            self.table.fit_valkey();
        }
        if let Some(version) = info.and_then(|mut info| info.remove("ochre_version")) {
            self.server.extend([("server".into(), "Ochre".into()), ("version".into(), version)]);
        }
        Ok(())
    }

    fn read_preferences(&mut self) {
        let home = |name| Some(std::env::home_dir()?.join(name).into());
        let files = variable("RCFILE")
            .into_iter()
            .chain([".ochreclirc", ".redisclirc"].into_iter().filter_map(home));
        let file = files.into_iter().find_map(|path| std::fs::read(path).ok()).unwrap_or_default();
        let preferences = match ochre_base::typed::text(&file) {
            Ok(text) => text,
            Err(error) => return warn!("In the file of preferences: {error}"),
        };
        for line in preferences.split(|byte| *byte == b'\n') {
            if let Some(words) = split(line)
                && begins(&words, ":set")
                && let Err(error) = self.set(&words[1..])
            {
                warn!("In the file of preferences: {error:#}");
            }
        }
    }

    fn set(&mut self, words: &[Word]) -> Result<()> {
        let name = words.first().map(|name| text(name).to_lowercase()).unwrap_or_default();
        let (is_on, name) = name.strip_prefix("no").map_or((true, &*name), |name| (false, name));
        match name {
            "hints" => self.settings.hides_hints = !is_on,
            "keys" => self.settings.skips_keys = !is_on,
            "confirm" => self.settings.skips_questions = !is_on,
            "pager" => self.settings.skips_pager = !is_on,
            "ascii" => self.style.shows_text = !is_on,
            "json" => self.style.indents_json = is_on,
            "label" => self.settings.label = text(&words[1..].join(&b' ')),
            _ => bail!("Unknown setting. Type help for the list."),
        }
        Ok(())
    }

    /// Runs one typed line. Returns false to leave the shell.
    fn run_line(&mut self, line: &str) -> Result<bool> {
        let bar = spans(line.as_bytes())
            .into_iter()
            .find(|span| &line.as_bytes()[span.range.clone()] == b"|");
        let (line, pipe) = bar
            .map_or((line, None), |bar| (&line[..bar.range.start], Some(&line[bar.range.end..])));

        let words = split(line.as_bytes())
            .context("Invalid argument(s): a closing quote must end its word")?;
        let (count, command) = repeats(&words).map_err(anyhow::Error::msg)?;
        if let Some(program) = pipe {
            require_program(program)?;
        }

        match command {
            [] => {}
            _ if begins(command, "quit") || begins(command, "exit") => return Ok(false),
            [_] if begins(command, "clear") => out::styled("\x1b[H\x1b[2J"),
            [_, rest @ ..] if begins(command, ":set") => self.set(rest)?,
            [_, _] if begins(command, ":get pubsub") => {
                say!("{}", u8::from(self.session.is_subscribed()));
            }
            [_, key] if begins(command, ":peek") => {
                let output = self
                    .side
                    .with(&self.session, |connection| peek::peek(connection, key, &self.style))?;
                self.show(&output);
            }
            [name, ..] if name.starts_with(b":") => {
                bail!("Unknown command of the client. Type help for the list.")
            }
            [_, host, port] if begins(command, "connect") => {
                self.session.target =
                    self.session.target.at_address(&format!("{}:{}", text(host), text(port)))?;
                self.session.disconnect();
                self.server.clear();
                // The old server's login may be wrong here. The user can then type AUTH.
                self.connect().inspect_err(|_| {
                    self.session.target.user = None;
                    self.session.target.password = None;
                })?;
            }
            [_, topic @ ..] if help::is_request(command) => {
                self.learn_commands(topic);
                pager::show(
                    &help::text(&self.table, topic, self.style.has_colors),
                    self.settings.skips_pager,
                );
            }
            _ if !self.confirms(command)? => {}
            _ => {
                for _ in 0..count {
                    if interrupt::is_pending() {
                        break;
                    }
                    self.run_command(command, pipe)?;
                }
            }
        }
        Ok(true)
    }

    /// Asks the server about a command that the table lacks, such as a module's.
    fn learn_commands(&mut self, words: &[Word]) {
        if let Some(name) = words.first()
            && !name.starts_with(b"@")
            && self.table.find(words).is_none()
            && let Ok(docs) =
                self.side.with(&self.session, |it| it.call(&[&b"COMMAND"[..], b"DOCS", name]))
        {
            self.table.add_docs(&docs);
        }
    }

    /// Asks before a command that would remove or list many keys.
    fn confirms(&mut self, command: &[Word]) -> Result<bool> {
        if self.settings.skips_questions {
            return Ok(true);
        }
        let Some(&name) = DANGEROUS.iter().find(|name| begins(command, name)) else {
            return Ok(true);
        };

        let db = self.session.target.db;
        let is_everywhere = name == "flushall" || name == "shutdown";
        let count = self.side.with(&self.session, |connection| match connection.databases() {
            Ok(databases) => Ok(databases
                .iter()
                .filter(|it| is_everywhere || *it.0 == db)
                .map(|it| *it.1)
                .fold(0, u64::saturating_add)),
            // A restricted user may lack INFO.
            Err(_) => Ok(connection.ask_line("DBSIZE")?.integer().unwrap_or(0).unsigned_abs()),
        });

        let keys = match count {
            Ok(0..=MANY_KEYS) => return Ok(true),
            Ok(count) => indicatif::HumanCount(count).to_string(),
            Err(_) => "an unknown number of".into(),
        };

        let address = self.session.target.address();
        let answer = pager::ask_key(&format!(
            "{} concerns {keys} keys on {address}. Go on? [y/N] ",
            name.to_uppercase()
        ));
        if answer != Some(b'y') {
            self.note("Not sent. ':set noconfirm' turns this question off.");
        }
        Ok(answer == Some(b'y'))
    }

    fn run_command(&mut self, command: &[Word], pipe: Option<&str>) -> Result<()> {
        let queued = self.session.transaction.clone();
        // A connection that the server has closed while idle is replaced before the command is sent.
        out::styled(&self.idle_output());
        let is_lost = self.session.has_lost_transaction;
        self.connect()?;

        let started = Instant::now();
        let messages = Messages {
            style: &self.style,
            shows_pushes: self.settings.shows_pushes,
            text: Vec::new(),
        };
        let mut waiter =
            cancel::Waiter::new(messages, &mut self.side, command, self.server.get("id"));
        let result = self.session.run(command, &mut waiter);
        let output = waiter.finish();
        out::styled(&self.safe(&output));
        self.last_time = Some(started.elapsed());

        let discarded = if queued.is_some() && !begins(command, "exec") && !is_lost {
            "\ntransaction discarded: connection lost"
        } else {
            ""
        };
        let reply = result.map_err(|error| anyhow::anyhow!("{error:#}{discarded}"))?;

        if self.session.is_subscribed() && reply.is_none() || self.session.is_monitoring {
            self.note("Messages appear above the prompt. Ctrl-C ends this mode.");
        }
        let Some(reply) = reply else { return Ok(()) };

        if begins(command, "auth") || begins(command, "hello") {
            // Without a login, the server has refused HELLO.
            self.prefers_resp3 &= !begins(command, "hello");
            self.server.remove("address");
        }
        self.remember(command);

        match (pipe, queued, reply.items()) {
            (Some(program), ..) => {
                return feed(program, &Style::new(Format::Raw).reply(command, &reply));
            }
            (_, Some(queued), Some(replies))
                if begins(command, "exec") && self.style.format == Format::Standard =>
            {
                self.show(&self.transaction_output(&queued, replies));
            }
            _ => self.show(&self.style.reply(command, &reply)),
        }

        if let Some(error) = reply.error()
            && let Some(line) = advice::advise(self, command, &text(error))
        {
            self.note(&line);
        }
        if let Some(time) = self.last_time.filter(|time| time.as_millis() >= 500) {
            say!("({:.2}s)", time.as_secs_f64());
        }
        Ok(())
    }

    /// Each reply of EXEC below its command.
    fn transaction_output(&self, commands: &[Vec<Word>], replies: &[Value]) -> Vec<u8> {
        let mut output = Vec::new();
        let width = replies.len().to_string().len();
        let indent = " ".repeat(width + 2);
        for (number, (command, reply)) in (1..).zip(commands.iter().zip(replies)) {
            let words = command.iter().map(|word| editor::typed(word, self.style.shows_text));
            let line = String::from_iter(Vec::from_iter(words).join(" ").chars().take(100));
            output.extend(format!("{number:width$}) {line}\n{indent}").bytes());
            self.style.standard(reply, &indent, &mut output);
        }
        if replies.is_empty() { b"(empty array)\n".to_vec() } else { output }
    }

    /// Formats up to 1000 messages that arrived while no command was running.
    fn idle_output(&mut self) -> String {
        // The modes are read first, because a lost connection resets them.
        let modes = [
            (self.session.is_in_transaction(), "transaction discarded"),
            (self.session.is_subscribed(), "subscriptions ended"),
            (self.session.is_monitoring, "MONITOR ended"),
        ];

        let mut messages = Messages {
            style: &self.style,
            shows_pushes: self.settings.shows_pushes,
            text: Vec::new(),
        };
        for _ in 0..1000 {
            if self.session.connection.is_none() {
                break;
            }
            match self.session.listen(Duration::ZERO, &mut messages) {
                Ok(true) => {}
                Ok(false) => break,
                Err(_) => {
                    for (was_on, notice) in modes {
                        if was_on {
                            messages.text.extend(format!("{notice}: connection lost\n").bytes());
                        }
                    }
                }
            }
        }

        let output = messages.text;
        self.safe(&output)
    }

    fn show(&self, output: &[u8]) {
        let mut output = self.safe(output);
        if !output.is_empty() && !output.ends_with('\n') {
            output.push('\n');
        }
        pager::show(&output, self.settings.skips_pager);
    }

    /// Remembers a command's keys for completion, and learns its syntax if that is unknown.
    fn remember(&mut self, command: &[Word]) {
        self.learn_commands(command);
        for key in complete::keys_of(&self.table, command) {
            self.seen_keys.retain(|seen| seen != key);
            self.seen_keys.push_front(key.clone());
        }
        self.seen_keys.truncate(SEEN_MAX);
    }
}

/// Fails unless the text after `|` begins with an existing program. The user may have meant `|` as
/// an argument.
fn require_program(line: &str) -> Result<()> {
    let name = line.split_whitespace().next().unwrap_or_default();
    let search = Command::new("sh").args(["-c", "command -v \"$0\"", name]).output();
    if !search.context("Cannot run sh")?.status.success() {
        bail!("Not sent: there is no program '{name}'. Write \"|\" for a bar as an argument.");
    }
    Ok(())
}

/// Runs a shell command with `input` as its standard input.
fn feed(program: &str, input: &[u8]) -> Result<()> {
    let mut child = Command::new("sh")
        .args(["-c", program])
        .stdin(Stdio::piped())
        .spawn()
        .context("Cannot run sh")?;
    // A program such as `head` does not read everything.
    drop(child.stdin.take().map(|mut pipe| pipe.write_all(input)));
    child.wait()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_paste_is_split_outside_of_quotes() {
        assert_eq!(super::lines("set a \"1\n2\"\n\nget a"), ["set a \"1\n2\"", "", "get a"]);
    }
}
