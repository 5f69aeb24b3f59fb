//! Little memory for all servers, and clients that ask for more than there is.
//!
//! The data always fits. But the queue of a transaction, the replies that a client does not read, and the log for
//! a replica that has failed can each exceed the rest. The rule `memory` fails a process that has taken more
//! than its machine has, and the rule `whole` one that has stored a part of a transaction.

use ochre_os::thread;

use crate::dice::Dice;
use crate::history::Role;
use crate::plan::{PASSWORD, Plan};
use crate::run::Run;
use crate::world::NodeId;
use crate::{journals, seconds};

const MB: usize = 1 << 20;
/// The memory of a machine that is not meant to be tight.
pub(crate) const AMPLE: usize = 1 << 31;
/// The number and the size of the values that the transactions overwrite.
const KEYS: usize = 16;
const VALUE_BYTES: usize = 60_000;
/// The most bytes that the client writes in a run, because a simulated disk keeps them all.
const WRITTEN_MAX: usize = 24 * MB;

/// The memory of each server of a plan. A small socket buffer would take minutes for these transactions.
pub(crate) fn memory_of(plan: &Plan) -> Vec<usize> {
    let dice = &mut Dice::new(!plan.system.seed);
    let is_tight =
        plan.system.socket_buffer > VALUE_BYTES && plan.servers.len() <= 4 && !dice.one_in(3);
    // With `swapdb` the data must fit twice, and with `maxdisk` it is larger and has buffers.
    let swaps = plan.directives.iter().any(|it| it == "repl-diskless-load swapdb");
    let more = if swaps && crate::cold::is_in(plan) { 4 } else { 0 };
    let least = (dice.pick(&[14, 16, 24]) + more) * MB;
    let sizes = plan.server_nodes().map(|_| least + dice.pick(&[0, 0, 4]) * MB);
    sizes.map(|bytes| if is_tight { bytes } else { AMPLE }).collect()
}

/// Sends large transactions and leaves replies unread, for the length of the plan.
pub(crate) fn press(run: &'static Run, dice: &mut Dice) {
    let end = run.world.now() + run.plan.length;
    let key = journals::key(0);
    let value = dice.text(VALUE_BYTES);
    let mut written = 0;

    while run.world.now() < end && written < WRITTEN_MAX {
        thread::sleep(dice.time(seconds(2)));
        let Some(node) = dice.any(&run.with_role(Role::Primary)) else { continue };
        let Ok(mut client) = run.connect(node, seconds(10)) else { continue };
        if client.call(&format!("AUTH {PASSWORD}\nEXISTS {key}")).is_err() {
            continue;
        }

        let count = dice.pick(&[KEYS, KEYS, 50, 200]);
        // A fault or a lack of memory may end the connection. Only the data must be right afterwards.
        let _is_checked_below = if dice.one_in(4) {
            client.send(&format!("GETRANGE {key}part0 1 -1\n").repeat(2 * count))
        } else {
            written += count * VALUE_BYTES;
            let sets = (0..count).map(|at| format!("SET {key}part{} {value}\n", at % KEYS));
            let balance = format!("HINCRBY {key}balance");
            let sets = String::from_iter(sets);
            client
                .pipeline(&format!("MULTI\n{balance} debit 1\n{sets}{balance} credit 1\nEXEC"))
                .map(drop)
        };
        check_balance(run, dice.below(run.plan.servers.len()), key);
    }
}

fn check_balance(run: &Run, node: NodeId, key: &str) {
    let Ok(counts) = run.ask(node, &format!("HMGET {key}balance debit credit")) else { return };
    if counts.split_once(' ').is_some_and(|(debit, credit)| debit != credit) {
        run.world.note_violation(
            "whole",
            format!("node {node} has the counts {counts} of debits and credits"),
        );
    }
}
