//! Runs the command of the command line, or the lines of standard input, as redis-cli does.

use std::io::{self, Read};
use std::time::Duration;

use anyhow::{Context, Result};
use ochre_resp::parse::Value;
use rustix::event::{PollFd, PollFlags, poll};

use crate::options::Options;
use crate::print::Format;
use crate::session::{Observer, Session};
use crate::shell::help;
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
    /// Whether the last reply was an error.
    has_failed: bool,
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
        Batch { session, printer, has_failed: false, stops_at_error: options.fails_on_error }
    }

    /// Runs the only command of this process, and then prints its messages for ever.
    pub(crate) fn run_alone(&mut self, command: &[Word]) -> Result<()> {
        self.run(command, self.printer.options.repeat)?;
        while self.session.is_subscribed() {
            self.session.listen(FOR_EVER, &mut self.printer)?;
        }
        if self.has_failed && *FLAVOR == Flavor::Ochre { Err(Reported.into()) } else { Ok(()) }
    }

    /// Waits for a line and runs it. Returns false at the end of the input.
    fn run_next_line(&mut self, input: &mut Lines) -> Result<bool> {
        self.await_input(input)?;
        match input.next()? {
            Some(line) => self.run_line(&line),
            None => Ok(false),
        }
    }

    /// Runs one line. Returns false to end the input.
    fn run_line(&mut self, line: &[u8]) -> Result<bool> {
        let Some(words) = split(line) else {
            say!("Invalid argument(s)");
            return Ok(true);
        };

        let (count, command) = match repeats(&words) {
            Ok(repeated) => repeated,
            Err(why) => {
                say!("{why}");
                return Ok(true);
            }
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
                self.session.target =
                    self.session.target.at_address(&format!("{}:{}", text(host), text(port)))?;
                self.session.disconnect();
                self.session.connect()?;
            }
            _ if help::is_request(command) => help::print(&crate::table::OCHRE, &command[1..]),
            _ => self.run_guarded(command, count)?,
        }
        Ok(true)
    }

    /// Runs a command. Ends the input if a lost connection would change what the next lines do.
    fn run_guarded(&mut self, command: &[Word], count: i64) -> Result<()> {
        let sets_state = ["select", "auth", "hello", "reset"].iter().any(|it| begins(command, it));
        let was_lost = self.session.has_lost_transaction;
        self.run(command, count).map_err(|error| {
            let is_final = sets_state || was_lost || self.session.has_lost_transaction;
            if is_final && !error.is::<Reported>() {
                // `lines` stops at an `io::Error`, and goes on after other errors.
                return io::Error::other(format!("{error:#}; the remaining lines were not run"))
                    .into();
            }
            error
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
            self.has_failed = reply.as_ref().is_some_and(|reply| reply.error().is_some());
            match &reply {
                Some(reply) if self.has_failed && self.stops_at_error => {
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
        Ok(Some(line).filter(|line| !line.is_empty()))
    }
}
