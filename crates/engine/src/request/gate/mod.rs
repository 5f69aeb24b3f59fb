//! The gate decides whether a command may run. [`RULES`] lists every reason why it may not, in the
//! order of Redis, for clients, transactions, scripts, the primary's stream and the AOF.
//!
//! Most rules cannot fire for most clients. [`Gate::arm`] therefore tests the condition of each
//! rule once per batch and keeps a bit mask. A command is checked only against the armed rules.
//!
//! The mask is computed again after a command that can change the session, and when the gate's
//! version has changed ([`ochre_keyspace::admission`]). Other changes apply from the next batch.
//!
//! To add a reason, add a row to [`RULES`] and its check to [`checks`] or [`script`].

mod checks;
mod migration;
mod script;
mod sync;

use std::sync::atomic::Ordering;

use ochre_base::plant;
use ochre_command::ReplyError;
use ochre_keyspace::admission::{Obstacle, Refusal};

use crate::actions::acl;
use crate::actions::restart::is_yielding;
use crate::context::Context;
use crate::engine::Engine;
use crate::request::room;
use crate::state::clients::FLAG_UNPROVEN;
use crate::state::pause::Pause;
use crate::state::registry::Row;
use crate::state::wait::Reason;
use crate::worker::Source;

pub(crate) use self::checks::{any_has, declares_writes, disk_error, loading_error, unknown};
pub(crate) use self::migration::before_ask;
pub(crate) use self::script::ScriptState;

/// A set of the origins of a command, one bit each.
pub(crate) type Origins = u8;
/// A client sent the command.
const CLIENT: Origins = 1;
/// The command comes from the primary or from a file ([`crate::request::replayed`]).
const STREAM: Origins = 1 << 1;
/// EXEC runs the command, which passed the gate when it was queued.
pub(crate) const EXEC: Origins = 1 << 2;
/// EVAL or FCALL has found its script and is about to start it.
pub(crate) const SCRIPT_START: Origins = 1 << 3;
/// A client's script calls the command.
const SCRIPT: Origins = 1 << 4;
/// A script from the primary or from a file calls the command.
const STREAM_SCRIPT: Origins = 1 << 5;

/// The reasons to stop a command. The first rule that fires decides.
#[rustfmt::skip]
const RULES: &[Rule] = &[
    //   check                      applies to              armed while
    rule(checks::killed,            CLIENT,                 is_killed),
    rule(checks::killed,            CLIENT,                 |cx| cx.session.is_dismissed()),
    rule(sync::unproven,            CLIENT,                 |cx| cx.session.info.has_flag(FLAG_UNPROVEN)),
    rule(checks::no_primary,        CLIENT,                 |cx| cx.session.uses_primary_port() && may_lack_primary(cx)),
    rule(checks::unread_output,     CLIENT,                 |cx| !cx.session.access.authenticated),
    form(checks::arity,             CLIENT | STREAM),
    form(checks::not_replicable,    STREAM),
    form(script::malformed,         SCRIPT | STREAM_SCRIPT),
    rule(script::forbidden,         SCRIPT | STREAM_SCRIPT, |_| true),
    rule(checks::no_auth,           CLIENT,                 |cx| !cx.session.access.authenticated),
    form(checks::subcommand,        CLIENT),
    form(checks::protected,         CLIENT),
    rule(checks::permission,        CLIENT,                 |cx| !cx.session.access.unrestricted),
    rule(checks::queued_permission, EXEC,                   |cx| !cx.session.access.unrestricted),
    rule(script::permission,        SCRIPT,                 |cx| !cx.session.access.unrestricted),
    rule(checks::cluster,           CLIENT,                 |cx| cx.engine.cluster.is_on()),
    rule(script::cluster,           SCRIPT,                 |cx| cx.engine.cluster.is_on()),
    rule(checks::busy_script,       CLIENT,                 |cx| cx.engine.scripts.is_busy()),
    rule(checks::out_of_memory,     CLIENT,                 |cx| cx.worker.runtime.maxmemory > 0),
    rule(checks::subscribed,        CLIENT,                 |cx| cx.session.only_listens()),
    rule(checks::yielding,          CLIENT | SCRIPT,        |cx| is_yielding(cx.engine, cx.worker.now.steady_ms)),
    rule(checks::too_few_replicas,  CLIENT | SCRIPT,        |cx| cx.runtime().settings.min_replicas > 0),
    rule(checks::disk_failure,      CLIENT | SCRIPT,        |cx| cx.engine.saves.may_have_disk_error()),
    rule(checks::sent_by_replica,   CLIENT,                 |cx| cx.session.replica.is_some()),
    rule(checks::redirect,          CLIENT,                 |cx| cx.worker.follows),
    rule(checks::read_only,         CLIENT | SCRIPT,        |cx| cx.worker.is_read_only()),
    rule(checks::stale,             CLIENT | SCRIPT,        |cx| cx.worker.follows),
    rule(script::declared_flags,    SCRIPT_START,           |cx| !cx.worker.is_replaying()),
    rule(script::out_of_memory,     SCRIPT,                 |cx| cx.worker.is_out_of_memory),
    rule(checks::loading,           CLIENT,                 may_load),
    rule(sync::missing_database,    CLIENT | EXEC | SCRIPT, |cx| cx.worker.is_in_group()),
    rule(sync::elected_role,        CLIENT | EXEC,          |cx| cx.worker.is_in_group()),
    rule(checks::in_multi,          CLIENT | STREAM,        |cx| cx.session.multi.is_some()),
    rule(checks::no_database,       STREAM | EXEC,          |cx| cx.session.db >= cx.runtime().databases),
    rule(checks::migrating,         CLIENT,                 |cx| cx.engine.migrations.pauses_any()),
    rule(checks::paused,            CLIENT | STREAM,        is_paused),
    rule(checks::behind_script,     CLIENT,                 |cx| cx.engine.scripts.has_slow()),
    rule(sync::back_pressure,       CLIENT,                 may_wait_for_replicas),
    rule(sync::majority,            CLIENT,                 |cx| cx.worker.is_in_group()),
];

fn is_killed(cx: &Context<'_>) -> bool {
    // `acl::refresh` sets the first flag if the user was deleted.
    cx.session.close_after_reply || cx.session.info.is_killed.load(Ordering::Acquire)
}

/// Whether this server may have stopped serving `primary-port`. The rule `majority` covers a lost lease.
#[inline(never)]
fn may_lack_primary(cx: &Context<'_>) -> bool {
    plant!(RunOnReplica, return false);
    let engine = cx.engine;
    let is_followed =
        engine.replicas.count() > 0 && engine.primary_port.is_followed.load(Ordering::Relaxed);

    cx.worker.follows
        || is_yielding(engine, cx.worker.now.steady_ms)
        || !(cx.worker.is_in_group() || is_followed)
}

/// Whether the rule `back_pressure` applies. Without a setting, a batch that has begun within the
/// limit may pass it, so that its commands need not look at the log.
fn may_wait_for_replicas(cx: &Context<'_>) -> bool {
    let Engine { replicas, log, .. } = cx.engine;
    cx.worker.is_in_group()
        || cx.runtime().settings.backpressure_bytes > 0
        || (replicas.count() > 0 && log.end() > replicas.write_limit.load(Ordering::Relaxed))
}

fn is_paused(cx: &Context<'_>) -> bool {
    cx.engine.pause(cx.worker.now.steady_ms) != Pause::Off
        && cx.worker.source != Source::File
        && !cx.worker.is_lane()
}

/// Whether loading may be in progress during this batch. A replica can start to load at any time.
fn may_load(cx: &Context<'_>) -> bool {
    cx.worker.follows || cx.engine.loading.is_on() || cx.engine.loading.is_async()
}

/// A command to be checked by the gate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) row: &'a Row,
    /// The arguments, starting with the command's name.
    pub(crate) args: &'a [&'a [u8]],
    /// The script that calls the command, or that is about to start.
    pub(crate) script: Option<&'a ScriptState>,
}

/// The action for a command that the gate stops. Scripts and EXEC only get `Refuse`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The caller gets this error.
    Refuse(ReplyError),
    /// The command is queued for EXEC.
    Queue,
    /// The command is postponed, and tried again when the reason may have ended.
    Wait(&'static Reason),
    /// The gate cannot decide without data that is in use.
    Retry(Refusal),
    /// The command waits until this script has ended or is busy.
    Behind(Obstacle),
    /// The connection is closed without a reply.
    Close,
}

impl From<ReplyError> for Stop {
    fn from(error: ReplyError) -> Self {
        Self::Refuse(error)
    }
}

type Verdict = Result<(), Stop>;
type Check = fn(&mut Context<'_>, &Request<'_>) -> Verdict;

struct Rule {
    check: Check,
    origins: Origins,
    /// Tests whether the rule can fire; `None` for a rule on the command's syntax.
    is_armed: Option<fn(&Context<'_>) -> bool>,
}

/// Creates a rule that depends on server or session state.
const fn rule(check: Check, origins: Origins, is_armed: fn(&Context<'_>) -> bool) -> Rule {
    Rule { check, origins, is_armed: Some(is_armed) }
}

/// Creates a rule that checks the command's syntax. A plain data command with the right arity skips
/// it.
const fn form(check: Check, origins: Origins) -> Rule {
    Rule { check, origins, is_armed: None }
}

const _: () = assert!(RULES.len() <= u64::BITS as usize);

/// The rules that can fire for one caller. Bit `n` stands for `RULES[n]`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Gate {
    state_rules: u64,
    form_rules: u64,
    /// The session may have pushes waiting, which precede its next reply.
    pub(crate) gets_pushes: bool,
    /// A command may have to take its memory before it starts.
    pub(crate) asks_for_room: bool,
}

impl Gate {
    /// Selects the rules for a session's commands. Records the gate's version before it reads any
    /// condition, so that admission detects every later change.
    pub(crate) fn of_session(cx: &mut Context<'_>) -> Self {
        cx.worker.enter(cx.engine);
        cx.worker.is_out_of_memory = false;
        cx.worker.known_log_end = None;
        let asks_for_room = room::may_ask(cx);
        if cx.worker.is_replaying() {
            return Self { asks_for_room, ..Self::arm(cx, STREAM) };
        }
        if let Some(group) = &mut cx.worker.group {
            group.test_lease(cx.engine.host.boot_time());
        }
        let session = &cx.session;
        let gets_pushes =
            session.tracking.is_some() || session.subscriptions.is_some() || session.monitor;
        if session.access.version != cx.engine.acl.version() {
            acl::refresh(cx);
        }
        Self { gets_pushes, asks_for_room, ..Self::arm(cx, CLIENT) }
    }

    /// The gate for the commands that a script calls. It is valid until the script ends.
    pub(crate) fn of_script(cx: &Context<'_>) -> Self {
        if cx.worker.is_replaying() { Self::arm(cx, STREAM_SCRIPT) } else { Self::arm(cx, SCRIPT) }
    }

    /// Finds the rules that can fire now for commands of this origin.
    // With a constant origin, this compiles to a few loads.
    #[inline(always)]
    pub(crate) fn arm(cx: &Context<'_>, origin: Origins) -> Self {
        let mut gate = Self::default();
        // The compiler would not unroll a loop of this length, and would call each condition by pointer.
        macro_rules! arm_rules {
            ($($bit:literal)*) => {
                $(match const { if $bit < RULES.len() { Some(&RULES[$bit]) } else { None } } {
                    Some(rule) if rule.origins & origin != 0 => match rule.is_armed {
                        Some(is_armed) => gate.state_rules |= u64::from(is_armed(cx)) << $bit,
                        None => gate.form_rules |= 1 << $bit,
                    },
                    _ => {}
                })*
            };
        }
        arm_rules!(
            0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31
            32 33 34 35 36 37 38 39 40 41 42 43 44 45 46 47 48 49 50 51 52 53 54 55 56 57 58 59 60 61 62 63
        );
        gate
    }

    /// Checks a command against the rules that can fire, in order.
    #[inline]
    pub(crate) fn check(self, cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
        let is_plain = request.row.is_plain && request.row.spec.accepts(request.args.len());
        let mut rules = self.state_rules | if is_plain { 0 } else { self.form_rules };
        // Each round runs the rule of the lowest bit and clears it, which is the order of `RULES`.
        while rules != 0 {
            (RULES[rules.trailing_zeros() as usize].check)(cx, request)?;
            rules &= rules - 1;
        }
        Ok(())
    }

    /// [`Gate::check`] for a command inside a script or EXEC, which cannot wait or be queued.
    #[inline]
    pub(crate) fn check_nested(
        self,
        cx: &mut Context<'_>,
        request: &Request<'_>,
    ) -> Result<(), ReplyError> {
        self.check(cx, request).map_err(|stop| match stop {
            Stop::Refuse(error) => error,
            _ => ReplyError::fixed("ERR the command cannot run inside a script or transaction now"),
        })
    }
}
