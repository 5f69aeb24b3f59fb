//! An operator who switches `value-compression`, and replaces dictionaries, on any server at any time.
//!
//! A new dictionary also compresses the journals. So all checks see the values that snapshots, full
//! synchronizations and slot migrations have carried.
//!
//! A client uses hashes and a long string in bursts, so that they become warm and cool again.

use ochre_os::thread;

use crate::dice::Dice;
use crate::history::Role;
use crate::run::Run;
use crate::{journals, millis, seconds};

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
            run.world.note(format!("node {node} has {count} compressed values"));
        }
    }
}

/// A value that names its field, and has the length that its number gives.
fn value(field: usize, number: usize) -> String {
    format!("{field}:{number},").repeat(number)
}

/// Writes and reads a small hash, a large hash and a long string, for the length of the plan.
///
/// # Panics
/// If a read returns a value that no write of that field has stored.
pub(crate) fn use_values(run: &'static Run, dice: &mut Dice) {
    let end = run.world.now() + run.plan.length;
    while run.world.now() < end {
        thread::sleep(dice.time(seconds(2)));
        let Some(node) = dice.any(&run.with_role(Role::Primary)) else { continue };
        let key = journals::key(dice.below(2));
        let (name, fields, longest) =
            dice.pick(&[("small", 3, 100), ("large", 12, 600), ("long", 1, 6000)]);

        for _ in 0..dice.below(12) {
            let field = dice.below(fields);
            let new = value(field, longest / 2 + dice.below(longest));
            let lines = match (name, dice.below(4)) {
                ("long", 0) => format!("SET {key}long {new}\nGET {key}long"),
                ("long", _) => format!("GET {key}long"),
                (_, 0) => {
                    format!("HGETEX {key}{name} PX 3000 FIELDS 1 0\nHGET {key}{name} {field}")
                }
                (_, 1) => format!("HGET {key}{name} {field}"),
                _ => format!("HSET {key}{name} {field} {new}\nHGET {key}{name} {field}"),
            };

            let Ok(read) = run.ask(node, &lines) else { break };
            if read.contains(',') {
                assert!(
                    read == value(field, read.matches(',').count()),
                    "{key}{name} has a wrong value"
                );
            }
        }
    }
}
