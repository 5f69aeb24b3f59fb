//! An operator who switches `value-compression`, and replaces dictionaries, on any server at any time.
//!
//! A new dictionary also compresses the journals. So all checks see the values that snapshots, full
//! synchronizations and slot migrations have carried.

use ochre_os::thread;

use crate::dice::Dice;
use crate::millis;
use crate::run::Run;

const ORDERS: &[&str] = &[
    "CONFIG SET value-compression no",
    "CONFIG SET value-compression yes",
    "CONFIG SET value-compression yes\nDEBUG REPLACE-DICTIONARY",
    "DEBUG REPLACE-DICTIONARY",
];

/// The settings with which the servers of such a seed start.
pub(crate) const DIRECTIVES: &str = "value-compression yes\nmaxmemory-policy volatile-adaptive";

pub(crate) fn is_in(seed: u64) -> bool {
    seed % 9 == 5
}

/// Gives orders for the length of the plan.
pub(crate) fn switch(run: &'static Run, dice: &mut Dice) {
    let end = run.world.now() + run.plan.length;
    while run.world.now() < end {
        thread::sleep(dice.time(millis(500)));
        let node = dice.below(run.plan.servers.len());
        let Ok(info) = run.ask(node, &format!("{}\nINFO cache", dice.pick(ORDERS))) else {
            continue;
        };

        let count = info.split_whitespace().find_map(|it| it.strip_prefix("compressed_values:"));
        if let Some(count) = count.filter(|count| *count != "0") {
            run.world.note(format!("node {node} has {count} compressed strings"));
        }
    }
}
