//! From bytes to commands, a batch at a time: parse as many complete commands as there are, look up their
//! rows, hash their first keys and fetch what they will touch, then run them in order.

use std::sync::atomic::Ordering;

use ochre_command::Key;
use ochre_command::keys::each_key;
use ochre_command::spec::{Group, KeyFlags};
use ochre_keyspace::shard::DbIndex;
use ochre_resp::request::{ArgRange, Args, short_command};
use ochre_resp::{Limits, Output, Parsed, Parser, ProtocolError};
use smallvec::SmallVec;

use crate::ahead::{Elements, element, fetch_elements, fetch_keys};
use crate::detach::PutBack;
use crate::engine::Engine;
use crate::execute::{Step, execute, hold_up, run_data};
use crate::obey::Source;
use crate::registry::{Row, Run};
use crate::session::Session;
use crate::turn::{LoopState, Turn};
use crate::{cut_off, gate, obey};

/// Commands parsed ahead: enough memory accesses in flight for one core.
const BATCH: usize = 16;

/// Keys that are fetched together, of as many commands as have them: what they touch fits into the first cache.
const KEYS_AHEAD: usize = 64;
/// Calls that a loop may note before they go into the shared statistics.
const CALLS_KEPT: usize = 512;

/// What one call consumed, and why it stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Processed {
    /// Bytes that are dealt with.
    pub consumed: usize,
    /// Bytes that the command under way needs, from the first that is not consumed; 0 when it stopped
    /// for another reason.
    pub wanted: usize,
    /// The stream is broken: write the output, then close.
    pub broken: bool,
}

#[derive(Debug, Clone, Copy)]
struct Command {
    /// Its arguments are `flat[from..to]`.
    from: usize,
    to: usize,
    /// Bytes of the batch up to its end.
    end: usize,
    row: Option<&'static Row>,
    /// Hash of its key, when it has one by its row.
    hash: u64,
    /// Its keys are `keys[keys_from..keys_to]` otherwise.
    keys_from: usize,
    keys_to: usize,
}

/// Room for a batch, which a loop keeps from one to the next.
#[derive(Debug, Default)]
pub(crate) struct Room {
    commands: Vec<Command>,
    /// Where the commands' arguments lie, one command's after another's.
    ranges: Vec<ArgRange>,
    /// Room for the arguments themselves; empty between batches.
    words: Vec<&'static [u8]>,
}

/// The same room for words of another batch.
fn reuse<'b>(mut words: Vec<&[u8]>) -> Vec<&'b [u8]> {
    words.clear();
    // Collecting what is as large in place keeps the allocation.
    words.into_iter().map(|_| &[][..]).collect()
}

/// Runs the complete commands at the start of `bytes`, until there is none, the session has to wait, or
/// it is to be closed.
pub fn process(
    engine: &'static Engine,
    lp: &mut Box<LoopState>,
    session: &mut Box<Session>,
    parser: &mut Parser,
    bytes: &mut [u8],
    out: &mut Output,
) -> Processed {
    let mut done = 0;
    lp.work.writer = session.id();
    loop {
        let batch = run_batch(engine, lp, session, parser, &mut bytes[done..], out);
        done += batch.consumed;
        let more = batch.full && !session.is_waiting() && !session.close_after_reply;
        if !more {
            let mut turn = Turn { engine, lp, session, out, held: None };
            if turn.lp.defers_counts && turn.lp.calls.len() < CALLS_KEPT {
                turn.count_for_client();
            } else {
                turn.flush_counts();
            }
            return Processed { consumed: done, wanted: batch.wanted, broken: batch.broken };
        }
    }
}

/// After FLUSHALL, when snapshots are configured: what the file would bring back is of no use any more, so it is
/// written before the reply goes out. While another snapshot is on its way it is written with the next look.
#[cold]
fn save_flushed(turn: &mut Turn<'_>) {
    turn.lp.work.flushed_all = false;
    let engine = turn.engine;
    if !engine.saves.state().scheduled || engine.loading.is_on() {
        return;
    }
    turn.flush_counts();
    if engine.saves.begin(turn.lp.now.unix_ms / 1000) {
        engine.saves.change(|state| state.scheduled = false);
        // A failure is in the log and in INFO; the changes count as not saved.
        drop(engine.host.save(engine));
    }
}

struct Batch {
    consumed: usize,
    wanted: usize,
    broken: bool,
    /// There may be more complete commands behind.
    full: bool,
    /// It ended before what was parsed did: that is to be parsed again.
    stopped: bool,
}

fn run_batch(
    engine: &'static Engine,
    lp: &mut Box<LoopState>,
    session: &mut Box<Session>,
    parser: &mut Parser,
    bytes: &mut [u8],
    out: &mut Output,
) -> Batch {
    let mut room = std::mem::take(&mut lp.room);
    let found = parse(lp, session, parser, bytes, &mut room);
    let mut words = Words { flat: reuse(std::mem::take(&mut room.words)), keys: SmallVec::new() };
    look_up(engine, lp, bytes, &mut room, &mut words);
    let mut turn = Turn { engine, lp, session, out, held: None };
    let batch = run_found(&mut turn, bytes, &found, &room.commands, &words);
    room.words = reuse(words.flat);
    if batch.stopped {
        *parser = Parser::new();
    }
    room.commands.clear();
    room.ranges.clear();
    lp.room = room;
    batch
}

/// Where parsing stopped.
struct Found {
    consumed: usize,
    wanted: usize,
    full: bool,
    error: Option<ProtocolError>,
}

/// Finds the complete commands at the start of `bytes`, as many as a batch holds.
fn parse(
    lp: &LoopState,
    session: &Session,
    parser: &mut Parser,
    bytes: &mut [u8],
    room: &mut Room,
) -> Found {
    let limits =
        Limits { max_bulk_len: lp.string_max() as u64, authenticated: session.authenticated };
    // Limits change with AUTH, so an unauthenticated client's commands are parsed one at a time.
    let most = if session.authenticated { BATCH } else { 1 };
    let Room { commands, ranges, .. } = room;
    let mut args = Args::new();
    let mut found = Found { consumed: 0, wanted: 0, full: false, error: None };
    loop {
        if commands.len() == most {
            found.full = true;
            return found;
        }
        let at = found.consumed;
        let from = ranges.len();
        let short = match session.authenticated && parser.is_idle() {
            true => short_command(bytes, at, ranges),
            false => None,
        };

        found.consumed = match short {
            Some(end) => end,
            None => match parser.next(&mut bytes[at..], &limits, &mut args) {
                Parsed::Complete { consumed } => {
                    let place = |arg: &ArgRange| ArgRange { start: at as u32 + arg.start, ..*arg };
                    ranges.extend(args.iter().map(place));
                    at + consumed
                }
                Parsed::Skipped { consumed } => {
                    found.consumed += consumed;
                    continue;
                }
                Parsed::Incomplete { wanted } => {
                    found.wanted = wanted;
                    return found;
                }
                Parsed::Error(error) => {
                    found.error = Some(error);
                    return found;
                }
            },
        };
        let (to, end) = (ranges.len(), found.consumed);

        let nothing = Command { hash: 0, row: None, keys_from: 0, keys_to: 0, from, to, end };
        commands.push(nothing);
    }
}

/// The commands' arguments, and those keys that [`Command::hash`] does not stand for.
struct Words<'a> {
    flat: Vec<&'a [u8]>,
    keys: SmallVec<[Key<'a>; 4]>,
}

/// Looks up each command's row, and hashes its keys.
fn look_up<'a>(
    engine: &'static Engine,
    lp: &LoopState,
    bytes: &'a [u8],
    room: &mut Room,
    words: &mut Words<'a>,
) {
    let Room { commands, ranges, .. } = room;
    let Words { flat, keys } = words;
    flat.extend(ranges.iter().map(|range| range.of(bytes)));
    // The last name that was looked up, and its row: commands come in runs.
    let mut last: Option<(&[u8], &'static Row)> = None;
    for command in &mut *commands {
        let name = flat[command.from];
        let row = match last {
            Some((known, row)) if known == name => row,
            _ => {
                let args = &flat[command.from..command.to];
                let Some(row) = resolve(engine, lp, args) else { continue };
                if row.is_renamed {
                    flat[command.from] = engine.registry.first_word(row).as_bytes();
                } else if row.is_plain && row.parent.is_none() {
                    // A subcommand's row is not found by the first word alone.
                    last = Some((name, row));
                }
                row
            }
        };
        command.row = Some(row);
        let args = &flat[command.from..command.to];
        if row.one_key {
            let Some(name) = args.get(1) else { continue };
            command.hash = Key::new(name).hash;
        } else if has_keys(row) && row.spec.accepts(args.len()) {
            command.keys_from = keys.len();
            each_key(&row.spec, args, |at, flags| {
                if !flags.contains(KeyFlags::NOT_KEY) {
                    keys.push(Key::new(args[at]));
                }
            });
            command.keys_to = keys.len();
        }
    }
}

/// Fetches what the next commands will touch, as many as have [`KEYS_AHEAD`] keys; how many these are, one at least.
#[inline]
fn fetch_ahead(engine: &Engine, db: DbIndex, commands: &[Command], words: &Words<'_>) -> usize {
    match commands {
        // One key alone is as soon looked up as fetched.
        [one] if one.keys_to - one.keys_from < 2 => 1,
        _ => fetch_several(engine, db, commands, words),
    }
}

fn fetch_several(engine: &Engine, db: DbIndex, commands: &[Command], words: &Words<'_>) -> usize {
    let mut hashes: SmallVec<[u64; KEYS_AHEAD]> = SmallVec::new();
    let mut elements = Elements::new();
    let mut count = 0;
    for command in commands {
        let keys = &words.keys[command.keys_from..command.keys_to];
        if count > 0 && hashes.len() + keys.len() > KEYS_AHEAD {
            break;
        }
        count += 1;
        let Some(row) = command.row else { continue };
        let args = &words.flat[command.from..command.to];
        hashes.extend(keys.iter().map(|key| key.hash));
        let first = match (row.one_key, args) {
            (true, [_, name, ..]) => {
                // One key again and again, as a counter has it, is what clients compete for: its lock is left to them.
                if hashes.last() != Some(&command.hash) {
                    hashes.push(command.hash);
                }
                Some(Key { name, hash: command.hash })
            }
            _ => keys.first().copied(),
        };
        elements.extend(first.and_then(|key| element(row, args, key)));
    }
    if hashes.len() > 1 {
        fetch_keys(&engine.shards, db, hashes.iter().copied());
    }
    if elements.len() > 1 {
        fetch_elements(&engine.shards, db, elements);
    }
    count
}

/// Runs the commands that were found, in order, until one has to wait or the client is to be closed.
fn run_found(
    turn: &mut Turn<'_>,
    bytes: &[u8],
    found: &Found,
    commands: &[Command],
    words: &Words<'_>,
) -> Batch {
    let (engine, Words { flat, keys }) = (turn.engine, words);
    let mut clock = engine.host.ticks_ns();
    let mut consumed = 0;
    let mut is_open = commands.len() > 1 && gate::is_open(turn);
    let mut fetched = 0;
    for (at, command) in commands.iter().enumerate() {
        if at == fetched {
            fetched += fetch_ahead(engine, turn.session.db, &commands[at..], words);
        }
        let args = &flat[command.from..command.to];
        let before = turn.out.pending();
        let one;
        let keys = match (command.row, args) {
            (Some(row), [_, name, ..]) if row.one_key => {
                one = [Key { name, hash: command.hash }];
                &one[..]
            }
            _ => &keys[command.keys_from..command.keys_to],
        };
        let step = match command.row {
            Some(row) if is_open && gate::lets_in(row, args) => {
                debug_assert!(gate::agrees(turn, row, args), "{row:?}: the gate would refuse it");

                run_data(turn, row, args, keys);
                match turn.lp.put_back.take() {
                    None => Step::Done,
                    Some(PutBack::InUse(obstacle)) => hold_up(turn, obstacle),
                    Some(PutBack::Overtaken) => {
                        let step = execute(turn, args, Some(row), keys);
                        is_open = gate::is_open(turn);
                        step
                    }
                }
            }
            None if is_http(args[0]) && !turn.lp.must_obey() => {
                turn.session.close_after_reply = true;
                if turn.engine.clients.is_time_for_http_warning(turn.lp.now.unix_ms / 1000) {
                    turn.engine.host.log(&format!(
                        "Possible SECURITY ATTACK detected: a client at {} sent an HTTP request. The \
                         connection was closed. Further ones are not logged for a minute.",
                        turn.session.info.addr
                    ));
                }
                break;
            }
            row => {
                let start = turn.out.buffer().len();
                if turn.lp.must_obey() {
                    obey::begin(turn, &bytes[consumed..command.end]);
                }
                let step = execute(turn, args, row, keys);
                if turn.lp.must_obey() {
                    obey::end(turn, start);
                }
                is_open = gate::is_open(turn);
                step
            }
        };
        debug_assert!(turn.lp.work.ready.is_empty(), "{:?} leaves waiting clients", command.row);
        if turn.lp.work.logged_to > 0 {
            turn.session.written_to = std::mem::take(&mut turn.lp.work.logged_to);
        }
        if step == Step::Wait {
            if turn.session.held_up.is_none() {
                turn.session.paused = true;
                engine.blocked.fetch_add(1, Ordering::Relaxed);
            }
            let id = turn.session.id();
            turn.lp.attention.push(id);
            break;
        }
        consumed = command.end;
        let now = engine.host.ticks_ns();
        if let Some(row) = command.row.filter(|_| step == Step::Done) {
            let replied = turn.out.pending().saturating_sub(before);
            turn.count_for_slot(row, args, now - clock, replied);
            if turn.session.blocked.is_some() {
                turn.count_waiting(row, args, now - clock);
            } else {
                turn.count_call(row, args, now - clock, replied);
            }
        }
        clock = now;
        if turn.out.pending() >= turn.lp.live.reply_max {
            cut_off::consider(turn);
        }
        if turn.lp.work.flushed_all {
            save_flushed(turn);
        }
        if turn.session.is_waiting() || turn.session.close_after_reply {
            break;
        }
    }
    let last_end = commands.last().map_or(0, |command| command.end);
    if turn.lp.source == Source::Primary && consumed < found.consumed && last_end == consumed {
        // Empty lines: nothing to run, but bytes of the stream.
        obey::begin(turn, &bytes[consumed..found.consumed]);
        obey::end(turn, usize::MAX);
    }
    if consumed != last_end || turn.session.is_waiting() || turn.session.close_after_reply {
        return Batch { consumed, wanted: 0, broken: false, full: false, stopped: true };
    }
    if let Some(error) = found.error {
        let mut text = b"ERR ".to_vec();
        error.append_text(&mut text);
        turn.reply().error(&text);
        turn.count_protocol_error();
        return Batch {
            consumed: found.consumed,
            wanted: 0,
            broken: true,
            full: false,
            stopped: false,
        };
    }
    let Found { consumed, wanted, full, .. } = *found;
    Batch { consumed, wanted, broken: false, full, stopped: false }
}

/// Whether a command's keys are worth finding before it runs.
#[inline]
fn has_keys(row: &Row) -> bool {
    match row.run {
        Run::Data => true,
        Run::Session(_) => row.spec.group == Group::Scripting && !row.spec.keys.is_empty(),
    }
}

/// Whether a command's name is what an HTTP request would send first: a browser made to talk to us. The
/// connection is closed before more of its lines are taken for commands.
fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}

/// The row of a command as its client may call it.
fn resolve(engine: &'static Engine, lp: &LoopState, args: &[&[u8]]) -> Option<&'static Row> {
    // Renamed commands keep their names for a primary and for the server itself.
    let by_own_name = lp.must_obey();
    let own = if by_own_name { engine.registry.resolve(args) } else { None };
    own.or_else(|| engine.registry.resolve_called(args))
}
