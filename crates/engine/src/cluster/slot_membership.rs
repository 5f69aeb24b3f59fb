//! The slots of a synchronous group ([`ochre_replication::group::Slots`]).
//!
//! The membership decides which group has a slot's keys. The bus only routes clients. So a leader
//! serves a slot if both agree, and claims it on the bus again if they do not.
//!
//! A move has no time limit once its slots are leaving. Each end asks the other one's leader until it
//! has an answer that can never change. A new group in that shard cannot know it, so then an operator
//! must decide.

use std::sync::Arc;
use std::time::Duration;

use ochre_base::clock::BootTime;
use ochre_base::plant;
use ochre_base::trace::{self, Trace};
use ochre_cluster::{NodeId, Order, SlotSet, View};
use ochre_command::ReplyError;
use ochre_replication::group::{Machine, OpenMove, Party, Slots};

use super::data::foreign_slots;
use crate::actions::{group, membership};
use crate::engine::Engine;
use crate::state::group::leader_term::Outcome;
use crate::state::pause::Pause;
use crate::state::slot_migration::{Move, Side};

/// The time between two looks at whether an entry is committed, in seconds.
const POLL: Duration = Duration::from_millis(1);
/// The time between two log lines about a move that stays open.
const REMINDER_MS: i64 = 30_000;

/// This group as an end of a new move; `None` if the mode is off.
pub fn party(engine: &Engine, job: &Move) -> Result<Option<Party>, ReplyError> {
    if !engine.group.is_on() {
        return Ok(None);
    }
    let membership = group::with(engine, |it| it.membership().filter(|_| it.has_lease()).cloned());
    let membership =
        membership.ok_or(ReplyError::fixed("NOSYNCREPLICAS No majority follows this primary."))?;
    let served = membership.slots.served();
    let is_free = |slot| match job.side {
        Side::Export => served.contains(slot),
        Side::Import => !membership.slots.owned.contains(slot),
    };
    if !job.slots().all(is_free) {
        return Err(ReplyError::fixed("TRYAGAIN An earlier move of these slots is not settled"));
    }
    Ok(Some(Party { group: membership.group, term: membership.term }))
}

/// Writes that the slots of a move are leaving, or taken, and waits until that is committed. Returns
/// false if it was not written, or if its outcome is unknown. Does nothing for a move without groups.
pub fn record(engine: &Engine, job: &Move) -> bool {
    let Some(parties) = job.parties.get() else { return !engine.group.is_on() };
    let is_leaving = job.side == Side::Export;
    let Some(view) = engine.cluster.handle().map(|handle| handle.view()) else { return false };
    let Some(node) = view.node(if is_leaving { &job.target } else { &job.source }) else {
        return false;
    };

    let entry = OpenMove {
        is_leaving,
        name: job.name.to_string(),
        partner: parties.partner,
        shard: node.shard.to_string(),
        slots: job.slots().collect(),
    };

    // This runs under the machine's lock, so it comes before the look of `has_move` or after its abort.
    let open = |slots: &mut Slots| {
        if !job.is_over() {
            slots.open(entry);
        }
    };
    let Some(commit_point) = membership::change_slots(engine, parties.own, open) else {
        return false;
    };

    let step = if is_leaving { "leaving" } else { "taken" };
    engine
        .host
        .log(&format!("Slot migration {} is in the membership: the slots are {step}", job.name));
    trace::emit(|| {
        if is_leaving {
            Trace::SlotsLeaving
        } else {
            Trace::SlotsTaken { migration: job.name.to_string() }
        }
    });

    plant!(GrantEarly, return true);
    let deadline = engine.host.boot_time() + engine.settings().sync_timeout_ms;
    while commit_point.outcome() == Outcome::Waiting && engine.host.boot_time() < deadline {
        engine.host.sleep(POLL);
    }
    commit_point.outcome() == Outcome::Committed
}

/// Whether this group's committed membership has the move `name`; `None` if this node cannot tell.
/// After a `false` it never will, because that ends the import.
pub(crate) fn has_move(engine: &Engine, party: Party, name: &str) -> Option<bool> {
    for import in engine.cluster.running(Side::Import) {
        if import.name.as_str() == name {
            plant!(ForgetRefusal, continue);
            give_up_import(engine, &import, "The source has stopped waiting for this import");
        }
    }
    group::with(engine, |machine| {
        let mut membership = machine.committed_membership();
        plant!(AnswerEarly, membership = machine.membership());
        let membership =
            membership.filter(|it| it.group == party.group && it.term >= party.term)?;
        Some(membership.slots.moves.iter().any(|it| it.name == name))
    })
}

/// Ends an import in any state. Its keys are deleted, unless the membership has its slots.
pub(crate) fn give_up_import(engine: &Engine, import: &Move, why: &str) {
    import.fail(why, engine.host.now().steady_ms.second());
    engine.host.log(&format!("Slot migration {} has ended: {why}", import.name));
    engine.cluster.leaving().extend(import.slots());
}

/// Whether the group's membership forbids deleting the keys of a slot.
pub(super) fn keeps_slot(engine: &Engine, slot: u16) -> bool {
    let owns = |machine: &mut Machine| {
        machine.membership().is_some_and(|it| it.slots.owned.contains(slot))
    };
    engine.group.is_on() && group::with(engine, owns)
}

/// A leader's periodic work on its slots.
#[derive(Debug, Default)]
pub struct SlotKeeper {
    /// The membership's slots and the version of the view at the last comparison that found nothing
    /// to do.
    agreed: Option<(Slots, u64)>,
    /// The term and the slots for which the keys of other slots were last looked for.
    swept: Option<(u64, SlotSet)>,
    /// The earliest time for another claim on the bus.
    next_claim_at: BootTime,
    /// The time for the next log line about an open move, while one gets no answer.
    remind_at: Option<BootTime>,
}

impl SlotKeeper {
    /// Brings the membership and the bus into agreement. `ask` sends a question to another node, and may
    /// block. It returns the node's answer to REPLCONF MOVE.
    pub fn step(&mut self, engine: &Engine, ask: impl Fn(&NodeId, &str) -> Option<bool>) {
        let Some(view) = engine.cluster.handle().map(|handle| handle.view()) else { return };
        if view.me().is_replica {
            *engine.group.added_slots.lock() = SlotSet::default();
        }

        let membership =
            group::with(engine, |it| it.committed_membership().filter(|_| it.has_lease()).cloned());
        // A failover waits for the log to stand still.
        let may_write = engine.pause(engine.host.now().steady_ms) == Pause::Off;
        let Some(membership) = membership else { return };
        if !may_write || view.me().is_replica {
            return;
        }
        let own = Party { group: membership.group, term: membership.term };

        let added = std::mem::take(&mut *engine.group.added_slots.lock());
        if added.intersects(&membership.slots.given) {
            membership::change_slots(engine, own, |slots| {
                for slot in added.iter() {
                    slots.given.remove(slot);
                }
            });
        }

        let swept = Some((membership.term, membership.slots.owned.clone()));
        if self.swept != swept {
            self.swept = swept;
            let foreign = foreign_slots(engine);
            engine.cluster.leaving().extend(foreign);
        }

        let agreed = Some(((*membership.slots).clone(), view.version));
        if self.agreed != agreed && self.compare(engine, own, &membership.slots, &view) {
            self.agreed = agreed;
        }

        self.resolve_open_moves(engine, own, &membership.slots, &view, ask);
    }

    /// Asks the other shard for the outcome of each open move whose migration no longer runs.
    fn resolve_open_moves(
        &mut self,
        engine: &Engine,
        own: Party,
        slots: &Slots,
        view: &View,
        ask: impl Fn(&NodeId, &str) -> Option<bool>,
    ) {
        let running =
            [Side::Export, Side::Import].map(|side| engine.cluster.running(side)).concat();
        let is_over = |open: &&OpenMove| running.iter().all(|job| job.name.as_str() != open.name);
        let mut unanswered = None;
        for open in slots.moves.iter().filter(is_over) {
            let question = format!("{} {}", open.partner, open.name);
            let partners = view.nodes.iter().filter(|it| it.shard.as_str() == open.shard);
            let mut answer =
                partners.filter(|it| !it.is_replica).find_map(|it| ask(&it.id, &question));
            plant!(GiveUp, answer = answer.or(Some(false)));

            if let Some(has_it) = answer.filter(|has_it| open.is_leaving || !has_it) {
                settle(engine, own, open, has_it);
            } else if answer.is_none() {
                unanswered = Some(open);
            }
        }

        self.remind(engine, unanswered);
    }

    /// Tells the operator of a move whose other end has long given no answer.
    fn remind(&mut self, engine: &Engine, unanswered: Option<&OpenMove>) {
        let Some(OpenMove { name, partner, shard, .. }) = unanswered else {
            self.remind_at = None;
            return;
        };
        let now = engine.host.boot_time();
        if now >= *self.remind_at.get_or_insert(now + REMINDER_MS) {
            self.remind_at = None;
            engine.host.log(&format!(
                "Slot migration {name} still waits for the group {} in shard {shard}. It ends by \
                 itself when that group has a leader. If all nodes of that shard run and none has \
                 that sync_group, the group is gone. Then take a backup of this shard, and switch \
                 its min-sync-replicas off and on.",
                partner.group
            ));
            trace::emit(|| Trace::MigrationStalled { group: partner.group.to_string() });
        }
    }

    /// Adopts slots that only the bus has, and claims those that only the membership has. Returns whether
    /// there were none.
    fn compare(&mut self, engine: &Engine, own: Party, slots: &Slots, view: &Arc<View>) -> bool {
        let assigned = engine.cluster.own_slots();
        if assigned.iter().any(|slot| !slots.owned.contains(slot) && !slots.given.contains(slot)) {
            membership::change_slots(engine, own, |slots| slots.adopt(&assigned));
            return false;
        }
        let lost: SlotSet = slots.served().iter().filter(|slot| !view.is_mine(*slot)).collect();
        let now = engine.host.boot_time();
        // A running import claims its slots itself.
        if now >= self.next_claim_at
            && lost.iter().any(|slot| !engine.cluster.imports_slot(slot))
            && let Some(handle) = engine.cluster.handle()
        {
            self.next_claim_at = now + 1000;
            let count = lost.len();
            engine.host.log(&format!(
                "Claiming {count} slot(s) again, because this group has their keys."
            ));
            handle.command(vec![Order::for_ranges("TAKESLOTS", &lost.ranges())], Box::new(drop));
        }
        lost.is_empty()
    }
}

fn settle(engine: &Engine, own: Party, open: &OpenMove, partner_has_it: bool) {
    let commit_point =
        membership::change_slots(engine, own, |slots| slots.settle(&open.name, partner_has_it));
    if commit_point.is_some() && open.is_leaving {
        let outcome =
            if partner_has_it { "the target has the slots" } else { "the slots stay here" };
        engine.host.log(&format!("Slot migration {} is settled: {outcome}", open.name));
        if partner_has_it {
            trace::emit(|| Trace::SlotsGiven { migration: open.name.clone() });
        }
    }
}
