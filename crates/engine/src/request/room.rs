//! Takes the memory for a client's input, queue or command before any of it is used.
//!
//! Nothing is locked yet, so the client can wait: its [`Claim`] has keys evicted and buffers drained. It is
//! refused at once if all that could not be enough, and otherwise after [`WAIT_MAX`]. The primary's
//! stream is never refused, so a replica stops applying it until there is room.
//!
//! A small command asks only when the ledger calls for [`Response::HoldWrites`].

use std::time::Duration;

use ochre_base::ledger::holder::{self, Holder, Priority};
use ochre_base::ledger::{self, Claim, Response, Room};
use ochre_base::{plant, token};
use ochre_command::ReplyError;
use ochre_command::copies::Need;
use ochre_command::outcome::OVER_BUDGET;
use ochre_command::spec::{Flags, Special};
use ochre_keyspace::admission::Refusal;

use crate::context::Context;
use crate::engine::Engine;
use crate::maintenance::eviction::{self, make_room, make_room_between_commands};
use crate::request::gate::{self, Request, Stop};
use crate::state::multi::Multi;
use crate::state::registry::Row;
use crate::state::wait;
use crate::worker::{Source, Worker};

/// The longest wait of a client for memory.
pub const WAIT_MAX: Duration = Duration::from_secs(5);
/// The size from which the commands of a batch ask for memory, in bytes. The copies of smaller ones fit into a step.
pub(crate) const LARGE_BATCH: usize = 16 << 10;
/// The largest input buffer of an ordinary command, in bytes.
const ORDINARY_INPUT: usize = 64 << 10;
/// The commands that keep memory after their end.
const ADDS: Flags = Flags::DENYOOM.union(Flags::KEEPS_MEMORY);

/// The priority of a slot's move, which must work on a full node because it is the way to relieve one.
pub(crate) const EXPORT: Priority = Priority::High;

const AT_LIMIT: ReplyError = ReplyError::fixed(
    "OOM command not allowed when the memory of the container or the machine is full.",
);

/// A request for memory, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Want {
    /// What the client needs now.
    pub bytes: usize,
    /// What it will need later. No key is evicted for a first part if the rest could never fit.
    pub later: usize,
    /// What its own buffers hold, which cannot come back while it waits.
    pub own: usize,
}

/// The reason why a client has no room yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// The client waits for [`wait::MEMORY`], and asks again with the same claim.
    Wait,
    /// The memory cannot be had.
    Refused,
}

/// Takes the room for a connection's input. The worker is outside the gate.
#[inline]
pub fn for_input(
    engine: &'static Engine,
    worker: &mut Worker,
    claim: &mut Option<Claim>,
    want: Want,
) -> Result<Room, Shortage> {
    // An ordinary command is still read when writes are refused. Otherwise its client would lose the
    // connection instead of getting the error.
    let is_ordinary = want.own + want.bytes + want.later <= ORDINARY_INPUT;
    let priority = if is_ordinary { Priority::High } else { holder::Input::ROW.priority };
    take(priority, engine, worker, claim, want, make_room_between_commands)
}

/// Takes the room for the primary's stream; `None` if the replica must ask again.
pub(crate) fn for_stream(
    engine: &'static Engine,
    worker: &mut Worker,
    claim: &mut Option<Claim>,
    bytes: usize,
) -> Option<Room> {
    take(
        holder::Stream::ROW.priority,
        engine,
        worker,
        claim,
        Want { bytes, ..Want::default() },
        make_room,
    )
    .ok()
}

/// Takes the room for the copy of a value that moves to another node. The worker is outside the gate.
pub(crate) fn for_export(
    engine: &'static Engine,
    worker: &mut Worker,
    claim: &mut Option<Claim>,
    bytes: usize,
) -> Result<Room, Shortage> {
    let want = Want { bytes, ..Want::default() };
    take(EXPORT, engine, worker, claim, want, make_room_between_commands)
}

type Evict = fn(&'static Engine, &mut Worker, usize) -> Result<eviction::Room, Refusal>;

#[inline]
fn take(
    priority: Priority,
    engine: &'static Engine,
    worker: &mut Worker,
    claim: &mut Option<Claim>,
    want: Want,
    evict: Evict,
) -> Result<Room, Shortage> {
    let room = ledger::take_with(priority, want.bytes).or_else(|lack| {
        press(engine, worker, claim, want, lack, evict)?;
        ledger::take_with(priority, want.bytes).map_err(|_| Shortage::Wait)
    });
    if !matches!(room, Err(Shortage::Wait)) {
        *claim = None;
    }
    room
}

/// Begins or continues a claim, and evicts for it. Fails if the client must give up.
#[cold]
fn press(
    engine: &'static Engine,
    worker: &mut Worker,
    claim: &mut Option<Claim>,
    want: Want,
    lack: ledger::Lack,
    evict: Evict,
) -> Result<(), Shortage> {
    // Clients that do not read would take all that eviction frees, so beyond a share they are closed instead.
    let is_flooded = ledger::bytes::<holder::Output>() > ledger::size() / 4;
    let evictable = if is_flooded { 0 } else { eviction::freeable_bytes(engine, worker) };
    let gives_up = match claim {
        None => lack.bytes + want.later > evictable + lack.returnable.saturating_sub(want.own),
        Some(claim) => claim.age() >= WAIT_MAX,
    };
    if gives_up && !worker.is_replaying() {
        return Err(Shortage::Refused);
    }

    claim.get_or_insert_with(Claim::begin).press(lack, evictable > 0);
    if evictable > 0 {
        // If the keys are in use, the next attempt evicts them.
        let _is_retried = evict(engine, worker, usize::MAX);
    }
    Ok(())
}

/// Whether the commands of this batch may have to ask.
#[inline]
pub(crate) fn may_ask(cx: &Context<'_>) -> bool {
    plant!(NeverAsk, return false);
    let (worker, session) = (&cx.worker, &cx.session);
    let is_wanted = worker.has_large_batch
        || session.multi.is_some()
        || session.claim.is_some()
        || ledger::calls_for(Response::HoldWrites);
    // A loader checks its memory after each batch, and a window before it begins.
    is_wanted && worker.source != Source::File && !worker.is_lane()
}

/// Whether other servers apply this one's writes.
#[inline]
fn has_followers(engine: &Engine) -> bool {
    engine.log.is_on() && (engine.replicas.count() > 0 || engine.group.is_on())
}

/// The bytes of a need that this server allocates.
#[inline]
pub(crate) fn own_bytes(engine: &Engine, need: Need) -> usize {
    need.copied + if engine.log.is_on() { need.logged } else { 0 }
}

/// The bytes that a need takes. A follower has the same data and usually the same limit, and it cannot
/// evict. So there must be room for its copies too.
fn all_bytes(engine: &Engine, need: Need) -> usize {
    own_bytes(engine, need) + if has_followers(engine) { need.taken_over } else { 0 }
}

fn take_in_gate(cx: &mut Context<'_>, priority: Priority, want: Want) -> Result<Room, Shortage> {
    let priority = if cx.worker.is_replaying() { holder::Stream::ROW.priority } else { priority };
    take(priority, cx.engine, cx.worker, &mut cx.session.claim, want, make_room)
}

/// The memory that a command has taken before it starts.
pub(crate) struct Reservation {
    room: Room,
    bytes: usize,
    /// The part that is granted at once. Each command of a transaction draws its own later.
    first_bytes: usize,
}

impl Reservation {
    /// Makes the memory part of the budget that has just begun.
    #[cold]
    pub(crate) fn add_to_budget(&self) {
        token::set_aside(&self.room, self.bytes);
        token::draw(|| self.first_bytes);
    }
}

/// Takes the memory for the copies of a command's arguments, or of all that EXEC runs.
#[inline(never)]
pub(crate) fn for_command(
    cx: &mut Context<'_>,
    request: &Request<'_>,
) -> Result<Option<Reservation>, Stop> {
    let Request { row, args, .. } = *request;
    let (bytes, first_bytes, own) = match &cx.session.multi {
        Some(multi) if row.spec.special == Special::Exec && !multi.aborted => {
            (exec_bytes(cx.engine, multi), multi.working_bytes(), multi.bytes)
        }
        _ => {
            let large = cx.worker.work.large_argument.as_ref().map(|it| it.index);
            let need = Need::of(&row.spec, args, large);
            let own = args.iter().map(|arg| arg.len()).sum();
            (all_bytes(cx.engine, need), own_bytes(cx.engine, need), own)
        }
    };

    // Reads and deletions must work however full the memory is.
    let is_small = bytes <= ledger::step();
    let may_add = |cx: &Context<'_>, flags| gate::any_has(cx, request, flags);
    let may_grow = (!is_small || ledger::calls_for(Response::HoldWrites))
        && may_add(cx, ADDS | Flags::RUNS_SCRIPT);
    if is_small && !may_grow {
        cx.session.claim = None;
        return Ok(None);
    }

    let priority = if may_grow { holder::Commands::ROW.priority } else { Priority::High };
    match take_in_gate(cx, priority, Want { bytes: bytes.max(1), later: 0, own }) {
        Ok(room) => Ok(Some(Reservation { room, bytes, first_bytes })),
        Err(Shortage::Wait) => Err(Stop::Wait(&wait::MEMORY)),
        Err(Shortage::Refused) if !is_small => Err(OVER_BUDGET.into()),
        Err(Shortage::Refused) if may_add(cx, ADDS) => Err(AT_LIMIT.into()),
        Err(Shortage::Refused) => {
            // As above `maxmemory`, the script runs, and may only read and delete.
            cx.worker.is_out_of_memory = true;
            Ok(None)
        }
    }
}

fn exec_bytes(engine: &Engine, multi: &Multi) -> usize {
    all_bytes(engine, multi.net_need) + multi.working_bytes()
}

/// Takes the memory for the queue of MULTI, each time that it grows by a step.
pub(crate) fn for_queue(
    cx: &mut Context<'_>,
    row: &Row,
    args: &[&[u8]],
) -> Result<Option<Room>, Shortage> {
    plant!(NeverAsk, return Ok(None));
    let large = cx.worker.work.large_argument.as_ref().map(|it| it.index);
    let step = ledger::step();
    let asks = cx.worker.source != Source::File && !cx.worker.is_lane();
    let Some(multi) = cx.session.multi.as_ref().filter(|it| asks && !it.aborted) else {
        return Ok(None);
    };

    let (own, growth) = (multi.memory(), multi.growth(args));
    if own + growth <= multi.granted + step {
        cx.session.claim = None;
        return Ok(None);
    }

    // A large argument has its buffer already. A replica also keeps all bytes for its log.
    let new = growth.saturating_sub(large.map_or(0, |index| args[index].len())) + step + 1;
    let bytes = if cx.worker.is_replaying() { 2 * new } else { new };
    let later =
        exec_bytes(cx.engine, multi) + all_bytes(cx.engine, Need::of(&row.spec, args, large));
    let room = take_in_gate(cx, holder::Queues::ROW.priority, Want { bytes, later, own })?;
    if let Some(multi) = &mut cx.session.multi {
        multi.granted = own + growth;
    }
    Ok(Some(room))
}
