//! INFO: prints the sections of [`crate::report`].
//!
//! INFO does not wait for a script or a slow command. The shards that such a command holds are
//! counted as they were up to a second before it began.

use ochre_command::args::is;
use ochre_command::spec::{Categories, Flags, Group};

use crate::actions::survey::{Reach, Survey, survey};
use crate::commands::keysizes::{self, KeySizes};
use crate::commands::table::SessionRow;
use crate::context::Context;
use crate::report::{self, Section, Shown};
use crate::request::admit::{self, HandlerResult, Scope};
use crate::state::registry::Row;

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[SessionRow::retryable(
    "info",
    -1,
    Flags::LOADING.union(Flags::STALE).union(Flags::WALKS_SHARDS).union(Flags::ADMITS_ITSELF),
    Group::Server,
    info,
)
.with(Flags::INSPECTS)
.also(Categories::DANGEROUS)
.docs(
    "1.0.0",
    "Returns the server's status and statistics, by section.",
    "O(1)",
    "[section [section ...]]",
)
.tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])];

/// Maximum time that INFO waits for busy shards, in milliseconds. Most scripts end much sooner.
const TIMEOUT_MS: u32 = 20;
/// Replaces [`TIMEOUT_MS`] while no command is known to be slow. The thread that holds the shard
/// lock may only be preempted.
const ADMITTED_TIMEOUT_MS: u32 = 250;

fn info(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> HandlerResult {
    let names = |name: &str| args[1..].iter().any(|word| is(word, name));
    let all = names("all") || names("everything");
    let default = args.len() == 1 || names("default");
    let is_wanted = |section: &&Section| {
        args[1..].iter().any(|word| word.eq_ignore_ascii_case(section.title.as_bytes()))
            || match section.shown {
                Shown::Default => all || default,
                Shown::All => all,
                Shown::Modules => names("everything") || names("modules"),
                Shown::Disk => (all || default) && cx.engine.shards.cold.store().is_some(),
                Shown::ByName => false,
            }
    };
    let sections = Vec::from_iter(report::sections(cx.engine).iter().filter(is_wanted));

    let engine = cx.engine;
    let names_sizes = names("keysizes") && !cx.engine.is_sentinel();
    let is_admitted = if cx.outer_locks.is_some() {
        true
    } else if names_sizes {
        // A scan of all keys is a slow command itself, and waits for its turn.
        drop(admit::command(cx, Scope::Walk)?);
        true
    } else {
        sections.iter().any(|section| section.needs_keys())
            && admit::try_lock(engine, cx.worker, Scope::Walk).is_ok()
    };
    if !is_admitted {
        cx.worker.runner.release();
    }

    cx.flush_counts();
    let reach = match &cx.outer_locks {
        Some(locked) if locked.holds_all() => Reach::Held(locked),
        _ if is_admitted => Reach::Within(ADMITTED_TIMEOUT_MS),
        _ => Reach::Within(TIMEOUT_MS),
    };

    let mut is_quick_to_scan = false;
    let mut report = report::build(engine, cx.worker.now, &sections, || {
        let Survey { counts, is_stale } = survey(engine, reach);
        is_quick_to_scan = !is_stale && counts.keys() <= keysizes::KEYS_MAX;
        counts
    });
    if names_sizes || (all && is_admitted && is_quick_to_scan) {
        KeySizes::count(cx).add_to(&mut report);
    }

    cx.reply().verbatim(*b"txt", report.info_text());
    Ok(())
}
