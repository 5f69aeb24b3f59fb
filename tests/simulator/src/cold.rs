//! Servers with a `maxdisk` of 1 MB, whose regions have 16 KB, and an operator who makes them spill every value.
//!
//! The journals then go cold too. So all checks see the values that the door, compaction, snapshots and slot
//! migrations have carried. A client overwrites enough other values to keep compaction busy.

use ochre_os::thread;

use crate::client::field;
use crate::dice::Dice;
use crate::faults::Fault;
use crate::history::Role;
use crate::plan::{PASSWORD, Plan};
use crate::run::Run;
use crate::world::NodeId;
use crate::{journals, millis, seconds};

/// The settings with which the servers of such a seed start.
const DIRECTIVES: &str = "maxmemory 1gb\nmaxdisk 1mb";
/// Number of the keys that the client overwrites. They fill about half of the file.
const KEYS: usize = 300;
/// The most bytes that a client writes in a run, because a simulated disk keeps them all.
const WRITTEN_MAX: usize = 2 << 20;

/// Gives some plans a file. A small socket buffer would take too long for the client's writes.
pub(crate) fn add_to(plan: &mut Plan) {
    if plan.system.seed % 9 == 7 && plan.system.socket_buffer > 64 << 10 {
        plan.directives.push(DIRECTIVES.to_owned());
    }
}

/// Takes the file out of a plan whose links are too slow for those writes.
pub(crate) fn remove_from(plan: &mut Plan) {
    plan.directives.retain(|it| it != DIRECTIVES);
}

pub(crate) fn is_in(plan: &Plan) -> bool {
    plan.directives.iter().any(|it| it == DIRECTIVES)
}

/// The `maxmemory` that sets no limit.
pub(crate) fn ample_maxmemory(plan: &Plan) -> &'static str {
    if is_in(plan) { "1gb" } else { "0" }
}

/// Switches the spilling of all values and checks the counts, for the length of the plan.
pub(crate) fn switch(run: &'static Run, dice: &mut Dice) {
    let end = run.world.now() + run.plan.length;
    while run.world.now() < end {
        let node = dice.below(run.plan.servers.len());
        let mode = if dice.one_in(6) { "NORMAL" } else { "ALWAYS" };
        match run.ask(node, &format!("DEBUG COLD {mode}\nDEBUG COLD CHECK\nINFO cold")) {
            Ok(info) => judge(run, node, &info),
            Err(error) if format!("{error:#}").contains("counts of cold values") => {
                run.world.note_violation("cold", format!("{error:#}"));
            }
            // A fault may end the connection.
            Err(_) => {}
        }
        thread::sleep(dice.time(millis(300)));
    }
}

/// A read may fail only on a disk that has failed or hung.
fn judge(run: &Run, node: NodeId, info: &str) {
    let is_zero = |name| field(info, name).is_none_or(|count| count == "0");
    if !is_zero("cold_compacted_bytes") {
        run.world.note(format!("node {node} has compacted its cold values"));
    }
    let may_fail = [Fault::FailingDisk, Fault::HangingDisk, Fault::SlowDisk];
    let is_excused = run.plan.faults.iter().any(|it| may_fail.contains(it));
    if !is_zero("cold_read_errors") && !is_excused {
        run.world
            .note_violation("cold", format!("node {node} has failed to read from a sound disk"));
    }
}

/// A value that names its key, and has the length that its number gives.
fn value(key: usize, number: usize) -> String {
    format!("{key:03}:{number},").repeat(number)
}

/// Overwrites and reads values in pipelines, for the length of the plan. A few keys get half of the commands.
pub(crate) fn use_values(run: &'static Run, dice: &mut Dice) {
    let end = run.world.now() + run.plan.length;
    let tag = journals::key(0);
    let mut written = 0;
    while run.world.now() < end {
        thread::sleep(dice.time(millis(100)));
        let Some(node) = dice.any(&run.with_role(Role::Primary)) else { continue };
        let Ok(mut client) = run.connect(node, seconds(10)) else { continue };

        let mut keys = Vec::new();
        let mut lines = format!("AUTH {PASSWORD}");
        let was_early = written < WRITTEN_MAX / 2;
        for _ in 0..dice.pick(&[1, 16]) {
            let count = dice.pick(&[4, KEYS]);
            let key = dice.below(count);
            keys.push(key);
            if written < WRITTEN_MAX && !dice.one_in(3) {
                let new = value(key, 100 + dice.below(150));
                written += new.len();
                lines += &format!("\nSET {tag}cold{key} {new}");
            } else {
                lines += &format!("\nGET {tag}cold{key}");
            }
        }

        // Once, whole regions lose their stubs while a snapshot still needs them.
        if was_early && written >= WRITTEN_MAX / 2 {
            lines += "\nBGSAVE\nDEL";
            lines.extend((0..KEYS).map(|key| format!(" {tag}cold{key}")));
        }

        let Ok(replies) = client.pipeline(&lines) else { continue };
        for (key, reply) in keys.into_iter().zip(&replies[1..]) {
            let read = crate::client::text(reply);
            let is_value = reply.error().is_none() && read.contains(',');
            if is_value && read != value(key, read.matches(',').count()) {
                let text = format!("node {node} returns {read:.20} for {tag}cold{key}");
                run.world.note_violation("cold", text);
            }
        }
    }
}
