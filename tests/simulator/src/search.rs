//! Search in a cluster: queries on any node, and rival changes of definitions.
//!
//! The documents lie in the slots that the operator moves, and are written once, before the faults. A
//! reply must be an error, or have each document once, with the scores of the first reply.
//!
//! Without `min-sync-replicas`, a restarted primary may serve without its data. So only what has happened
//! before the first restart is judged there, and only documents that last to the end are demanded.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use ochre_os::sync::Mutex;
use ochre_os::thread;

use crate::checks::groups::end_of_promise;
use crate::dice::Dice;
use crate::history::NEVER;
use crate::journals::{self, JOURNALS};
use crate::millis;
use crate::plan::{Plan, Topology};
use crate::run::Run;

const DOCUMENTS: usize = 5 * JOURNALS;
const QUERY: &str = "FT.SEARCH docs wo* WITHSCORES NOCONTENT LIMIT 0 100";

/// Whether a seed has search. A third of these are synchronous.
pub(crate) fn is_in(plan: &Plan) -> bool {
    plan.topology == Topology::Cluster && plan.system.seed % 40 == 26
}

/// The replies that the clients have got.
#[derive(Default)]
pub(crate) struct Record {
    first_reply: String,
    /// Each other reply, with its time.
    replies: BTreeMap<String, Duration>,
    /// The acknowledged indexes, each with the name of its field.
    created: Vec<(String, String)>,
    dropped: Vec<String>,
}

/// The names of the documents in a reply.
pub(crate) fn names(reply: &str) -> impl Iterator<Item = &str> {
    reply.split(' ').filter(|word| word.starts_with("doc"))
}

fn is_judged(run: &Run) -> bool {
    run.plan.sync_replicas > 0 || run.world.history().lives.len() == run.plan.servers.len()
}

/// Writes the documents, and creates their index.
pub(crate) fn prepare(run: &Run) -> Result<Record> {
    for number in 0..DOCUMENTS {
        let text = format!("word{}{}", number % 4, ",filler".repeat(number));
        let line = format!("HSET doc{}{number} text {text}", journals::key(number % JOURNALS));
        ensure!(run.plan.server_nodes().any(|node| run.ask(node, &line).is_ok()), "{line} fails");
    }
    run.ask(0, "FT.CREATE docs PREFIX 1 doc SCHEMA text TEXT")?;

    let first_reply = run.ask(0, QUERY)?;
    ensure!(names(&first_reply).count() == DOCUMENTS, "the first query gives {first_reply}");
    Ok(Record { first_reply, ..Record::default() })
}

/// Sends queries and changes to random nodes, for the length of the plan.
pub(crate) fn work(run: &Run, record: &Mutex<Record>, client: usize, dice: &mut Dice) {
    let end = run.world.now() + run.plan.length;
    while run.world.now() < end {
        thread::sleep(dice.time(millis(200)));
        let node = dice.below(run.plan.servers.len());
        let now = run.world.now();
        let create = |name: &str| {
            run.ask(node, &format!("FT.CREATE {name} PREFIX 1 none SCHEMA field{client} TAG"))
        };

        match dice.below(20) {
            0..=2 => {
                let name = format!("rival{}", now.as_secs());
                if create(&name).is_ok() {
                    record.lock().created.push((name, format!("field{client}")));
                }
            }
            3 => {
                let name = format!("brief{client}-{}", now.as_millis());
                if create(&name)
                    .and_then(|_| run.ask(node, &format!("FT.DROPINDEX {name}")))
                    .is_ok()
                {
                    record.lock().dropped.push(name);
                }
            }
            _ => {
                if let Ok(reply) = run.ask(node, QUERY)
                    && is_judged(run)
                {
                    record.lock().replies.entry(reply).or_insert(now);
                }
            }
        }
    }
}

/// Fails until all nodes have one catalog, and then judges the record.
pub(crate) fn check(run: &Run, record: &Record) -> Result<()> {
    let lists: BTreeSet<String> =
        run.plan.server_nodes().map(|node| run.ask(node, "FT._LIST")).collect::<Result<_>>()?;
    ensure!(lists.len() == 1, "the nodes have different indexes: {lists:?}");
    let indexes = BTreeSet::from_iter(lists.iter().flat_map(|list| list.split(' ')));

    // Errors are allowed during the faults, so a cluster that never answers again must fail here.
    if indexes.contains("docs") {
        run.plan.server_nodes().try_for_each(|node| run.ask(node, QUERY).map(drop))?;
    }

    let keys: Vec<String> = run
        .with_role(crate::history::Role::Primary)
        .into_iter()
        .map(|node| run.ask(node, "KEYS doc*"))
        .collect::<Result<_>>()?;
    let survivors = BTreeSet::from_iter(keys.iter().flat_map(|list| names(list)));
    let broken = |text| run.world.note_violation("search", text);

    for (reply, time) in record.replies.iter().filter(|(reply, _)| **reply != record.first_reply) {
        let found = BTreeSet::from_iter(names(reply));
        let has_each_once = found.is_superset(&survivors) && found.len() == names(reply).count();
        if !has_each_once || (found.len() == DOCUMENTS && survivors.len() == DOCUMENTS) {
            broken(format!("the query of {time:.3?} has given {reply}"));
        }
    }

    let has_lost_majority = end_of_promise(&run.plan, &run.world.history()) < NEVER;
    if !is_judged(run) || has_lost_majority || survivors.len() < DOCUMENTS {
        return Ok(());
    }
    for (name, field) in &record.created {
        if !indexes.contains(&**name) || !run.ask(0, &format!("FT.INFO {name}"))?.contains(field) {
            broken(format!("the index {name} on {field} was acknowledged, and is gone"));
        }
    }
    for name in record.dropped.iter().filter(|name| indexes.contains(&***name)) {
        broken(format!("the dropped index {name} has returned"));
    }
    Ok(())
}
