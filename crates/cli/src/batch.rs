//! Runs the command of the command line, or the lines of standard input, as redis-cli does.
//!
//! A line that fails does not stop the next ones, because files that fill a database rely on that. But no
//! line runs on another server, in another database, as another user, or outside the transaction that its
//! author has meant. So the input ends when a line that chooses one of those fails ([`sets_state`]), and a
//! transaction that lacks an unreadable line is discarded.

use std::io::{self, Read};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use ochre_base::typed;
use ochre_resp::parse::Value;
use rustix::event::{PollFd, PollFlags, poll};

use crate::options::Options;
use crate::print::Format;
use crate::session::{Observer, Session};
use crate::shell::help;
use crate::target::needs_no_login;
use crate::words::{Word, begins, split, text, unquote};
use crate::{FLAVOR, Flavor, Reported, out, say, warn};

const READING: &str = "Reading messages... (press Ctrl-C to quit or any key to type command)\r";
const ERASE_LINE: &str = "\x1b[K";

/// The timeout of one read in a loop that waits for messages for ever.
const FOR_EVER: Duration = Duration::from_secs(3600);

/// A session whose replies go to standard output.
pub(crate) struct Batch<'a> {
    pub(crate) session: Session,
    printer: Printer<'a>,
    /// The last reply.
    last_reply: Option<Value>,
    /// The number of an unreadable line in the open transaction.
    gap: Option<usize>,
    /// Whether an error reply ends the program.
    stops_at_error: bool,
}

struct Printer<'a> {
    options: &'a Options,
    shows_redirects: bool,
}

impl Observer for Printer<'_> {
    fn message(&mut self, message: &Value) {
        match message {
            Value::Status(line) => out::write(&[line, &b"\n"[..]].concat()),
            _ => out::write(&self.options.style.reply(&[], message)),
        }
    }

    fn push(&mut self, push: &Value) {
        if self.options.shows_pushes {
            out::write(&self.options.style.push(push));
        }
    }

    fn redirected(&mut self, slot: &str, address: &str) {
        if self.shows_redirects {
            say!("-> Redirected to slot [{slot}] located at {address}");
        }
    }
}

/// Runs the command of the command line.
pub(crate) fn one_command(options: &Options) -> Result<()> {
    let mut command = options.command.clone();
    if options.has_quoted_input {
        let Some(words) = command.iter().map(|word| unquote(word)).collect() else {
            say!("Invalid quoted string");
            return Err(Reported.into());
        };
        command = words;
    }
    insert_input(options, &mut command)?;
    if help::is_request(&command) {
        help::print(&crate::table::OCHRE, &command[1..]);
        return Ok(());
    }
    Batch::new(options, false).run_alone(&command)
}

/// Handles `-x` and `-X`.
pub(crate) fn insert_input(options: &Options, command: &mut Vec<Word>) -> Result<()> {
    let place = match &options.input_tag {
        Some(tag) => command
            .iter_mut()
            .find(|word| *word == tag)
            .context("Using -X option but stdin tag not match.")?,
        None if options.appends_input => command.push_mut(Word::new()),
        None => return Ok(()),
    };
    place.clear();
    io::stdin().read_to_end(place).context("Reading from standard input")?;
    Ok(())
}

/// Runs the lines of standard input. A lost connection fails one line, which shows in the exit
/// code.
pub(crate) fn lines(options: &Options) -> Result<()> {
    let mut batch = Batch::new(options, true);
    let mut input = Lines::default();
    let mut is_broken = false;
    // The peers ignore `-e` for the lines of a pipe.
    batch.stops_at_error &= *FLAVOR == Flavor::Ochre;
    if let Err(error) = batch.session.connect() {
        if *FLAVOR == Flavor::Ochre {
            return Err(error);
        }
        warn!("{error:#}");
    }
    loop {
        match batch.run_next_line(&mut input) {
            Ok(true) => {}
            Ok(false) if batch.session.transaction.is_some() && *FLAVOR == Flavor::Ochre => {
                return Err(anyhow!("The input ends before EXEC, so its transaction was not run"));
            }
            Ok(false) if is_broken && *FLAVOR == Flavor::Ochre => return Err(Reported.into()),
            Ok(false) => return Ok(()),
            Err(error) if batch.stops_at_error || error.is::<io::Error>() => return Err(error),
            Err(error) => {
                warn!("{error:#}");
                is_broken = true;
            }
        }
    }
}

/// Whether the next lines rely on this command for their server, user, database or transaction.
fn sets_state(command: &[Word]) -> bool {
    let names = ["connect", "auth", "select", "reset", "watch", "multi"];
    // `MULTI;` is an unknown command, but its author has meant MULTI.
    let first = command.first().and_then(|word| word.split(|it| !it.is_ascii_alphabetic()).next());
    names.iter().any(|name| first.is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes())))
        || begins(command, "hello") && command.iter().any(|it| it.eq_ignore_ascii_case(b"auth"))
}

/// An error that ends the input. [`lines`] stops at an `io::Error`, and goes on after other errors.
fn fatal(why: impl std::fmt::Display) -> anyhow::Error {
    io::Error::other(format!("{why}; the remaining lines were not run")).into()
}

/// Splits a line into its leading repeat count and its command.
pub(crate) fn repeats(words: &[Word]) -> Result<(i64, &[Word]), &'static str> {
    if words.len() > 1
        && let Ok(count) = text(&words[0]).parse::<i64>()
    {
        if count < 1 {
            return Err("Invalid redis-cli repeat command option value.");
        }
        return Ok((count, &words[1..]));
    }
    Ok((1, words))
}

impl<'a> Batch<'a> {
    pub(crate) fn new(options: &'a Options, shows_redirects: bool) -> Batch<'a> {
        let session = Session::new(options.target.clone(), options.follows_redirects);
        let printer = Printer { options, shows_redirects };
        Batch {
            session,
            printer,
            last_reply: None,
            gap: None,
            stops_at_error: options.fails_on_error,
        }
    }

    /// Runs the only command of this process, and then prints its messages for ever.
    pub(crate) fn run_alone(&mut self, command: &[Word]) -> Result<()> {
        self.run(command, self.printer.options.repeat)?;
        while self.session.is_subscribed() {
            self.session.listen(FOR_EVER, &mut self.printer)?;
        }
        let has_failed = self.last_reply.as_ref().is_some_and(|reply| reply.error().is_some());
        if has_failed && *FLAVOR == Flavor::Ochre { Err(Reported.into()) } else { Ok(()) }
    }

    /// Waits for a line and runs it. Returns false at the end of the input.
    fn run_next_line(&mut self, input: &mut Lines) -> Result<bool> {
        self.await_input(input)?;
        let Some(line) = input.next()? else { return Ok(false) };
        let line = typed::line(input.number, &line)
            .map_err(|error| fatal(format!("Cannot read the input: {error}")))?;
        self.run_line(input.number, line)
    }

    /// Handles a line that cannot be sent. `why` is redis-cli's message.
    fn skip(&mut self, number: usize, line: &[u8], why: &str) -> Result<()> {
        say!("{why}");
        // The line's command is what it would be without its quotes and its repeat count.
        let words = line.split(|byte| byte.is_ascii_whitespace() || b"'\"".contains(byte));
        let words = words.filter(|word| !word.iter().all(u8::is_ascii_digit));
        let words = Vec::from_iter(words.map(<[u8]>::to_vec));
        if self.stops_at_error || sets_state(&words) {
            return Err(fatal(format!("Line {number} cannot be read")));
        }

        if self.session.is_in_transaction() {
            self.gap.get_or_insert(number);
        } else if *FLAVOR == Flavor::Ochre {
            warn!("Line {number} cannot be read, and was skipped");
        }
        Ok(())
    }

    /// Runs one line. Returns false to end the input.
    fn run_line(&mut self, number: usize, line: &[u8]) -> Result<bool> {
        let words = split(line).ok_or("Invalid argument(s)");
        let (count, command) = match words.as_deref().map_err(|why| *why).and_then(repeats) {
            Ok(repeated) => repeated,
            Err(why) => return self.skip(number, line, why).map(|()| true),
        };

        match command {
            [] => {}
            _ if begins(command, "quit") || begins(command, "exit") => return Ok(false),
            _ if begins(command, ":get pubsub") => {
                say!("{}", u8::from(self.session.is_subscribed()));
            }
            _ if begins(command, ":set hints") || begins(command, ":set nohints") => {}
            [name, ..] if name.starts_with(b":") => {
                say!("unknown redis-cli internal command '{}'", text(name));
            }
            [_] if begins(command, "clear") => out::styled("\x1b[H\x1b[2J"),
            [_, host, port] if begins(command, "connect") => {
                let address = format!("{}:{}", text(host), text(port));
                self.session.target = self.session.target.at_address(&address).map_err(fatal)?;
                self.session.disconnect();
                self.session.connect()?;
            }
            _ if help::is_request(command) => help::print(&crate::table::OCHRE, &command[1..]),
            _ => self.run_guarded(number, command, count)?,
        }
        Ok(true)
    }

    /// Runs the command of a line. Ends the input if its failure would change what the next lines do.
    fn run_guarded(&mut self, number: usize, command: &[Word], count: i64) -> Result<()> {
        let is_exec = begins(command, "exec");
        // A queued command takes effect only with EXEC.
        let queued = self.session.transaction.iter().filter(|_| is_exec).flatten().enumerate();
        let setters = Vec::from_iter(queued.filter(|(_, it)| sets_state(it)).map(|(at, _)| at));
        let gap = self.gap.filter(|_| is_exec);
        if gap.is_some() {
            self.send(&["DISCARD".into()], 1)?;
        } else {
            self.send(command, count)?;
        }
        if !self.session.is_in_transaction() {
            self.gap = None;
        }

        let reply = self.last_reply.as_ref();
        let has_failed = |reply: &Value| reply.error().is_some_and(|it| !needs_no_login(it));
        if sets_state(command) && reply.is_some_and(has_failed) {
            // The word may go on with a password, after a blank that is none.
            let letters = command[0].iter().take_while(|it| it.is_ascii_alphabetic());
            let name = String::from_iter(letters.map(|it| char::from(it.to_ascii_uppercase())));
            return Err(fatal(format!("The {name} in line {number} has failed")));
        }

        if let Some(gap) = gap {
            let why = format!("Line {gap} cannot be read, so its transaction was discarded");
            return Err(if setters.is_empty() { anyhow!(why) } else { fatal(why) });
        }
        let results = reply.and_then(Value::items).unwrap_or_default();
        if setters.iter().any(|at| results.get(*at).is_none_or(has_failed)) {
            return Err(fatal(format!(
                "The SELECT or login before the EXEC in line {number} has failed"
            )));
        }
        Ok(())
    }

    /// Like [`Batch::run`], but ends the input if a lost connection would change what the next lines do.
    fn send(&mut self, command: &[Word], count: i64) -> Result<()> {
        let was_lost = self.session.has_lost_transaction;
        let has_queued_state = self.session.transaction.iter().flatten().any(|it| sets_state(it));
        self.run(command, count).map_err(|error| {
            let is_lost = was_lost || self.session.has_lost_transaction;
            let is_final =
                is_lost || has_queued_state || sets_state(command) || begins(command, "hello");
            if is_final && !error.is::<Reported>() { fatal(format!("{error:#}")) } else { error }
        })
    }

    fn run(&mut self, command: &[Word], count: i64) -> Result<()> {
        let options = self.printer.options;
        let mut left = count;
        while left != 0 {
            // A negative count repeats for ever.
            if left > 0 {
                left -= 1;
            }

            let reply = self.session.run(command, &mut self.printer)?;
            self.last_reply = reply;
            match &self.last_reply {
                Some(reply) if reply.error().is_some() && self.stops_at_error => {
                    out::write_error(&[reply.error().unwrap_or_default(), b"\n"].concat());
                    return Err(Reported.into());
                }
                Some(reply) => out::write(&options.style.reply(command, reply)),
                None => {}
            }

            while self.session.is_monitoring {
                self.session.listen(FOR_EVER, &mut self.printer)?;
            }
            if left != 0 {
                std::thread::sleep(options.interval);
            }
        }
        Ok(())
    }

    /// Prints the messages of subscriptions until standard input has something.
    fn await_input(&mut self, input: &Lines) -> Result<()> {
        let shows_notice =
            self.printer.options.style.format != Format::Raw && out::is_interactive();
        while self.session.is_subscribed() {
            while self.session.listen(Duration::ZERO, &mut self.printer)? {}
            if input.has_line() {
                break;
            }
            let stdin = io::stdin();
            let stream = self.session.connect()?.client.stream();
            let mut waited =
                [PollFd::new(&stdin, PollFlags::IN), PollFd::new(stream, PollFlags::IN)];
            // `poll` does not see bytes that TLS has already taken from the socket.
            if !stream.has_buffered() {
                out::styled(if shows_notice { READING } else { "" });
                rustix::io::retry_on_intr(|| poll(&mut waited, None)).map_err(io::Error::from)?;
                out::styled(if shows_notice { ERASE_LINE } else { "" });
            }
            if !waited[0].revents().is_empty() {
                break;
            }
        }
        Ok(())
    }
}

/// The lines of standard input. Unlike `Stdin`, this buffer tells whether it holds a whole line.
#[derive(Default)]
struct Lines {
    bytes: Vec<u8>,
    start: usize,
    /// The number of the last line.
    number: usize,
}

impl Lines {
    fn has_line(&self) -> bool {
        self.bytes[self.start..].contains(&b'\n')
    }

    fn next(&mut self) -> Result<Option<Vec<u8>>> {
        let mut searched = self.start;
        let end = loop {
            if let Some(index) = self.bytes[searched..].iter().position(|byte| *byte == b'\n') {
                break searched + index + 1;
            }
            self.bytes.drain(..self.start);
            self.start = 0;
            searched = self.bytes.len();
            // A read of this size bypasses the standard library's buffer.
            let mut block = [0; 64 << 10];
            match io::stdin().read(&mut block)? {
                0 => break searched,
                count => self.bytes.extend(&block[..count]),
            }
        };
        let line = self.bytes[self.start..end].to_vec();
        self.start = end;
        self.number += 1;
        Ok(Some(line).filter(|line| !line.is_empty()))
    }
}
