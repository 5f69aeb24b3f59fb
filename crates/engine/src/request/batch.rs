//! Turns a client's input into commands and runs them in order, up to `BATCH` at a time.
//!
//! A batch is parsed and its keys are hashed first, so that their memory can be prefetched together
//! ([`crate::request::prefetch`]). A single command is a batch of one. If a command has to wait, the rest of
//! the batch stays in the input and is parsed again later.

use std::ops::Range;

use ochre_command::Key;
use ochre_command::keys::each_key;
use ochre_command::spec::{Flags, KeyFlags};
use ochre_resp::request::{ArgRange, Args, short_command};
use ochre_resp::{Limits, Output, Parsed, Parser, ProtocolError};
use smallvec::SmallVec;

use crate::actions::output_limit;
use crate::context::Context;
use crate::engine::Engine;
use crate::request::detach::SLOW_NS;
use crate::request::prefetch::{Elements, element, fetch_elements, fetch_keys};
use crate::request::run::{Step, execute};
use crate::request::{fetch, replayed, room};
use crate::session::Session;
use crate::state::registry::{Row, Run};
use crate::state::snapshots::Work;
use crate::worker::{Source, Worker};

/// Commands per batch: enough memory accesses in flight for one core.
const BATCH: usize = 16;
/// Keys that are prefetched together. Their entries fit into the L1 cache.
const KEYS_AHEAD: usize = 64;
/// Calls that an event loop may buffer before it adds them to the shared statistics.
const CALLS_KEPT: usize = 512;
/// Capacity for argument positions that a worker keeps after a huge command.
const RANGES_KEPT: usize = 4096;

/// The result of [`process`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Processed {
    /// Bytes of input that the caller can discard.
    pub consumed: usize,
    /// Bytes that the incomplete command after `consumed` needs in total, or 0.
    pub wanted: usize,
    /// The input has a protocol error. The caller writes the output and closes the connection.
    pub broken: bool,
    /// The output has passed the session's `output_mark`, so complete commands may be left.
    pub is_interrupted: bool,
}

/// One command of a batch.
struct Command {
    /// The command's spec; `None` for an unknown command.
    row: Option<&'static Row>,
    /// Position in [`Operands::args`].
    args: Range<usize>,
    /// Position in [`Operands::keys`].
    keys: Range<usize>,
    /// Offset of the command's end in the input.
    end: usize,
}

type Commands = SmallVec<Command, BATCH>;

/// The arguments and hashed keys of all commands of a batch.
struct Operands<'a> {
    args: SmallVec<&'a [u8], { 4 * BATCH }>,
    keys: SmallVec<Key<'a>, BATCH>,
}

/// The inline commands of a batch as they arrived, with their offsets. The parser unquotes them in
/// place, so a second parse would take their data for commands.
#[derive(Default)]
struct InlineLines(Vec<(usize, Vec<u8>)>);

impl InlineLines {
    /// Keeps a copy of the command at `at`, if it is inline and complete.
    fn save(&mut self, input: &[u8], at: usize) {
        let rest = &input[at..];
        if rest.first() != Some(&b'*') && rest.contains(&b'\n') {
            let line = rest.split(|byte| *byte == b'\n').next().unwrap_or_default();
            self.0.push((at, line.to_vec()));
        }
    }

    fn restore(self, input: &mut [u8]) {
        for (at, line) in self.0 {
            input[at..at + line.len()].copy_from_slice(&line);
        }
    }
}

/// The input that follows a batch.
enum Rest {
    /// The batch is full, and more commands may follow.
    Unparsed,
    /// The next command needs this many bytes.
    Incomplete(usize),
    Broken(ProtocolError),
}

/// Runs the complete commands at the start of `input` and writes their replies to `out`. Stops
/// early if the client has to wait, will be disconnected, or has much output.
pub fn process(
    engine: &'static Engine,
    worker: &mut Box<Worker>,
    session: &mut Box<Session>,
    parser: &mut Parser,
    input: &mut [u8],
    out: &mut Output,
) -> Processed {
    worker.work.writer = session.id();
    let cx = &mut Context { engine, worker, session, out, outer_locks: None };
    let mut result = Processed::default();
    fetch::carry_in(cx);

    loop {
        let input = &mut input[result.consumed..];
        let mut commands = Commands::new();
        let mut lines = InlineLines::default();
        let (parsed, rest) = parse(cx, parser, input, &mut commands, &mut lines);

        let large = cx.worker.work.large_argument.clone().filter(|_| !commands.is_empty());
        cx.worker.has_large_batch = parsed > room::LARGE_BATCH || large.is_some();
        let mut operands = Operands { args: SmallVec::new(), keys: SmallVec::new() };
        operands.args.extend(cx.worker.arg_ranges.iter().map(|range| range.of(input)));
        cx.worker.arg_ranges.clear();
        cx.worker.arg_ranges.shrink_to(RANGES_KEPT);
        if let Some(large) = &large {
            operands.args[large.index] = &large.bytes;
        }

        look_up(cx, &mut commands, &mut operands);
        result.consumed += run_all(cx, &input[..parsed], &commands, &operands);
        drop(operands);
        lines.restore(input);

        match rest {
            // The rest of the batch is parsed again later, so the parser must forget its position.
            _ if must_stop(cx.session) => *parser = Parser::new(),
            _ if result.consumed > 0 && has_much_output(cx) => {
                *parser = Parser::new();
                result.is_interrupted = true;
            }
            Rest::Unparsed => continue,
            Rest::Incomplete(wanted) => result.wanted = wanted,
            Rest::Broken(error) => {
                let mut text = b"ERR ".to_vec();
                error.append_text(&mut text);
                cx.reply().error(&text);
                cx.count_protocol_error();
                result.broken = true;
            }
        }
        break;
    }

    fetch::carry_out(cx);
    if !(cx.worker.keeps_turn && cx.worker.runner.is_exclusive()) {
        cx.worker.runner.leave();
    }
    if cx.worker.has_event_loop && cx.worker.calls.len() < CALLS_KEPT {
        cx.count_for_client();
    } else {
        cx.flush_counts();
    }
    result
}

#[inline]
pub(super) fn must_stop(session: &Session) -> bool {
    session.is_waiting() || session.close_after_reply
}

#[inline]
fn has_much_output(cx: &Context<'_>) -> bool {
    cx.out.pending() > cx.session.output_mark
}

/// Parses one batch into `commands` and the loop's `arg_ranges`. Returns its length in bytes.
fn parse(
    cx: &mut Context<'_>,
    parser: &mut Parser,
    input: &mut [u8],
    commands: &mut Commands,
    lines: &mut InlineLines,
) -> (usize, Rest) {
    let authenticated = cx.session.authenticated;
    let limits = Limits { max_bulk_len: cx.worker.string_max() as u64, authenticated };
    // AUTH raises the limits, so commands before the login are parsed one at a time.
    let most = if authenticated { BATCH } else { 1 };

    let ranges = &mut cx.worker.arg_ranges;
    let mut args = Args::new();
    let mut end = 0;
    while commands.len() < most {
        if end == input.len() && parser.is_idle() {
            return (end, Rest::Incomplete(0));
        }

        let first = ranges.len();
        if authenticated
            && parser.is_idle()
            && let Some(next) = short_command(input, end, ranges)
        {
            end = next;
        } else {
            lines.save(input, end);
            match parser.next(&mut input[end..], &limits, &mut args) {
                Parsed::Complete { consumed } => {
                    let shift = |arg: &ArgRange| ArgRange { start: end as u32 + arg.start, ..*arg };
                    ranges.extend(args.iter().map(shift));
                    end += consumed;
                }
                Parsed::Skipped { consumed } => {
                    // Blank lines do not count towards the batch, so their copies would be unbounded.
                    lines.0.pop_if(|(at, _)| *at == end);
                    end += consumed;
                    continue;
                }
                Parsed::Incomplete { wanted } => return (end, Rest::Incomplete(wanted)),
                Parsed::Error(error) => return (end, Rest::Broken(error)),
            }
        }

        commands.push(Command { row: None, args: first..ranges.len(), keys: 0..0, end });
    }
    (end, Rest::Unparsed)
}

/// Finds each command in the command table and hashes its keys.
fn look_up(cx: &Context<'_>, commands: &mut [Command], operands: &mut Operands<'_>) {
    let registry = cx.engine.registry;
    let all_args = &mut operands.args[..];
    let keys = &mut operands.keys;

    // Pipelines often repeat one command, so the last lookup is cached.
    let mut last: Option<(&[u8], &'static Row)> = None;
    for command in commands {
        let args = &mut all_args[command.args.clone()];
        command.row = match last {
            Some((name, row)) if name == args[0] => Some(row),
            // The primary and files use the original names of renamed commands.
            _ if cx.worker.is_replaying()
                && let Some(row) = registry.resolve(args) =>
            {
                Some(row)
            }
            _ => registry.resolve_called(args),
        };

        let first_key = keys.len();
        if let Some(row) = command.row {
            if row.is_renamed {
                // The log and MONITOR get the original name.
                args[0] = registry.first_word(row).as_bytes();
            } else if row.is_plain && row.parent.is_none() {
                last = Some((args[0], row));
            }

            let uses_keys =
                matches!(row.run, Run::Data) || row.spec.flags.contains(Flags::RUNS_SCRIPT);
            if row.one_key && args.len() > 1 {
                keys.push(Key::new(args[1]));
            } else if uses_keys && row.spec.accepts(args.len()) {
                each_key(&row.spec, args, |at, flags| {
                    if !flags.contains(KeyFlags::NOT_KEY) {
                        keys.push(Key::new(args[at]));
                    }
                });
            }
        }
        command.keys = first_key..keys.len();
    }
}

/// Prefetches for the first commands, up to [`KEYS_AHEAD`] keys. Returns their number, at least 1.
fn prefetch(cx: &Context<'_>, commands: &[Command], args: &[&[u8]], keys: &[Key<'_>]) -> usize {
    let first_key = commands[0].keys.start;
    let count =
        commands.partition_point(|command| command.keys.end - first_key <= KEYS_AHEAD).max(1);
    let ahead = &keys[first_key..commands[count - 1].keys.end];

    let shards = &cx.engine.shards;
    let db = cx.session.db;
    // Prefetching a single key gains nothing, and would add contention on a hot key's lock.
    if ahead.iter().any(|key| key.hash != ahead[0].hash) {
        fetch_keys(shards, db, ahead.iter().map(|key| key.hash));
    }

    let mut elements = Elements::new();
    for command in &commands[..count] {
        if let Some(row) = command.row
            && !command.keys.is_empty()
            && let Some(element) =
                element(row, &args[command.args.clone()], keys[command.keys.start])
        {
            elements.push(element);
        }
    }
    if elements.len() > 1 {
        fetch_elements(shards, db, elements);
    }

    count
}

/// Runs the commands of a batch until the client must stop. Returns the consumed bytes of `input`.
fn run_all(
    cx: &mut Context<'_>,
    input: &[u8],
    commands: &[Command],
    operands: &Operands<'_>,
) -> usize {
    let all_args = &operands.args[..];
    let all_keys = &operands.keys[..];
    let engine = cx.engine;
    let is_replaying = cx.worker.is_replaying();
    let mut gate = None;
    let mut consumed = 0;
    let mut prefetched = 0;
    let call = |it: &Command| Some((it.row?, &all_args[it.args.clone()]));
    if is_replaying {
        fetch::for_replay(cx, commands.iter().filter_map(call));
    }
    let mut start_ns = engine.host.ticks_ns();

    for (at, command) in commands.iter().enumerate() {
        if at == prefetched && all_keys.len() > 1 {
            prefetched += prefetch(cx, &commands[at..], all_args, all_keys);
        }

        let args = &all_args[command.args.clone()];
        let keys = &all_keys[command.keys.clone()];
        let reply_start = cx.out.end();
        let pending = cx.out.pending();
        if is_replaying {
            replayed::begin(cx, command.row, &input[consumed..command.end]);
        }

        // A TTL counts from now, however long the commands before took.
        cx.worker.catch_up(engine, start_ns);
        let step = execute(cx, &mut gate, command.row, args, keys);
        if is_replaying && step == Step::Wait {
            replayed::put_back(cx, command.end - consumed);
        } else if is_replaying {
            replayed::end(cx, reply_start);
        }
        debug_assert!(cx.worker.work.ready.is_empty(), "{:?} left blocked clients", command.row);

        if cx.worker.work.logged_to > 0 {
            cx.session.written_to = std::mem::take(&mut cx.worker.work.logged_to);
            cx.worker.known_log_end = Some(cx.session.written_to);
        }
        if step == Step::Wait {
            if !cx.worker.lacked.is_empty() {
                let stubs = std::mem::take(&mut cx.worker.lacked);
                fetch::begin(cx, stubs, commands[at + 1..].iter().filter_map(call));
            }
            return consumed;
        }

        let mut length = command.end - consumed;
        if let Some(large) = cx.worker.work.large_argument.take() {
            // The header of the empty argument has one digit.
            length += large.bytes.len() + large.bytes.len().ilog10() as usize;
        }
        consumed = command.end;

        // One clock reading ends this command and starts the next.
        let end_ns = engine.host.ticks_ns();
        let replied = cx.out.pending().saturating_sub(pending);
        if step == Step::Done
            && let Some(row) = command.row
        {
            if cx.counts_slots() {
                cx.note_slots(row, args);
            }
            match cx.session.blocked() {
                Some(_) => cx.count_waiting(row, args, end_ns - start_ns),
                None => cx.count_call(row, args, end_ns - start_ns, replied),
            }
        }
        if cx.counts_slots() {
            cx.count_for_slot(end_ns - start_ns, length, replied);
        }

        cx.session.was_slow = end_ns - start_ns >= SLOW_NS;
        cx.session.waited_us = 0;
        start_ns = end_ns;

        if cx.out.pending() >= cx.worker.runtime.reply_max {
            output_limit::consider(cx);
        }
        if cx.worker.work.flushed_all {
            save_flushed(cx);
        }
        if must_stop(cx.session) || has_much_output(cx) {
            return consumed;
        }
    }

    if cx.worker.source == Source::Primary && consumed < input.len() {
        // Empty lines are not commands, but they count for the replication offset.
        replayed::begin(cx, None, &input[consumed..]);
        replayed::end(cx, usize::MAX);
    }
    input.len()
}

/// Saves the empty data set before FLUSHALL replies, if there are save points. If another save is
/// running, this one stays scheduled.
#[cold]
fn save_flushed(cx: &mut Context<'_>) {
    cx.worker.work.flushed_all = false;
    let engine = cx.engine;
    if !engine.saves.state().scheduled || engine.loading.is_on() {
        return;
    }
    cx.flush_counts();
    cx.worker.runner.release();
    if let Some(claim) = engine.saves.try_claim(Work::Save, cx.worker.now.steady_ms.second()) {
        // A failure is logged and shown in INFO; the changes remain unsaved.
        drop(engine.host.save(engine, claim));
    }
}
