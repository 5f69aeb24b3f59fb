//! The checks of [`super::RULES`] that apply only to scripts and to the commands that they call.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use ochre_base::slot::slot_of;
use ochre_command::ReplyError;
use ochre_command::keys::each_key;
use ochre_command::spec::Flags;
use ochre_config::Compat;
use ochre_script::shebang::Flags as Declared;

use super::checks::{MASTER_DOWN, OOM, READ_ONLY, is_stale, refuse_if};
use super::{Request, Verdict};
use crate::actions::acl;
use crate::cluster::route;
use crate::context::Context;

/// The facts about a running script that decide which commands it may call.
#[derive(Debug, Clone, Default)]
pub(crate) struct ScriptState {
    /// Flags from the script's `#!` line or the function's registration; `None` without either.
    pub(crate) flags: Option<Declared>,
    /// EVAL_RO, EVALSHA_RO or FCALL_RO started the script.
    pub(crate) by_ro_command: bool,
    /// The script has called a write command.
    pub(crate) has_written: bool,
    /// The cluster slot of the keys that the script has declared or used.
    pub(crate) slot: Cell<Option<u16>>,
}

impl ScriptState {
    fn declares(&self, flag: Declared) -> bool {
        self.flags.is_some_and(|flags| flags.has(flag))
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.by_ro_command || self.declares(Declared::NO_WRITES)
    }

    fn ignores_maxmemory(&self) -> bool {
        self.has_written || self.declares(Declared::ALLOW_OOM) || self.declares(Declared::NO_WRITES)
    }
}

pub(super) fn malformed(_: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    refuse_if(
        !request.row.spec.accepts(request.args.len()),
        "ERR Wrong number of args calling Redis command from script",
    )
}

pub(super) fn forbidden(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
    let name = request.row.spec.name;
    let flags = request.row.spec.flags;
    // A command that is refused in transactions cannot run under locks, whatever DEBUG allows.
    let is_excused =
        cx.engine.debug.scripts_run_all.load(Ordering::Relaxed) && !flags.contains(Flags::NO_MULTI);
    refuse_if(flags.contains(Flags::NOSCRIPT) && !is_excused, NOT_ALLOWED)?;
    // Redis 7.0 refuses blocking commands. Later versions let them time out at once.
    if flags.contains(Flags::BLOCKING) && cx.worker.runtime.settings.compat == Compat::Redis70 {
        refuse_if(!name.starts_with("xread") && !name.ends_with("mpop"), NOT_ALLOWED)?;
        if request.args.iter().any(|arg| arg.eq_ignore_ascii_case(b"block")) {
            let error = format!("ERR {name} command is not allowed with BLOCK option from scripts");
            return Err(ReplyError::new(error).into());
        }
    }
    refuse_if(
        flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE)
            && request.script.is_some_and(ScriptState::is_read_only),
        "ERR Write commands are not allowed from read-only scripts.",
    )
}

pub(super) fn permission(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    Ok(acl::check_in_script(cx, request.row, request.args)?)
}

/// Checks that the keys are on this node. A script with flags must also stay within one slot.
pub(super) fn cluster(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let Request { row, args, script } = *request;
    if let Some(error) = route::refusal_in_script(cx, row, args) {
        return Err(error.into());
    }
    let mut crosses = false;
    if let Some(script) = script
        && script.flags.is_some()
        && !script.declares(Declared::ALLOW_CROSS_SLOT)
    {
        each_key(&row.spec, args, |at, _| {
            let slot = Some(slot_of(args[at]));
            script.slot.set(script.slot.get().or(slot));
            crosses |= script.slot.get() != slot;
        });
    }
    refuse_if(crosses, "ERR Script attempted to access keys that do not hash to the same slot")
}

/// Checks a script's declared flags before it starts, so that it cannot be refused halfway.
pub(super) fn declared_flags(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let Some(script) = request.script.filter(|script| script.flags.is_some()) else {
        return refuse_if(is_stale(cx), MASTER_DOWN);
    };
    let writes = !script.declares(Declared::NO_WRITES);
    refuse_if(
        cx.engine.cluster.is_on() && script.declares(Declared::NO_CLUSTER),
        "ERR Can not run script on cluster, 'no-cluster' flag is set.",
    )?;
    refuse_if(
        writes && script.by_ro_command,
        "ERR Can not execute a script with write flag using *_ro command.",
    )?;
    refuse_if(writes && cx.worker.is_read_only(), READ_ONLY)?;
    refuse_if(is_stale(cx) && !script.declares(Declared::ALLOW_STALE), MASTER_DOWN)?;
    refuse_if(
        !script.ignores_maxmemory() && cx.worker.is_out_of_memory,
        "OOM allow-oom flag is not set on the script, can not run it when used memory > \
         'maxmemory'",
    )
}

/// Refuses a script's allocating commands if memory was over the limit when the script started.
pub(super) fn out_of_memory(_: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let is_exempt = request.script.is_some_and(ScriptState::ignores_maxmemory);
    refuse_if(request.row.spec.flags.contains(Flags::DENYOOM) && !is_exempt, OOM)
}
