//! Asks for parts until they cover each key once.
//!
//! The first attempt freezes nothing, and succeeds unless a slot moves. Later ones put a freeze on all nodes,
//! in the order of their IDs, because plain retries would starve during a resharding. The freeze lasts until
//! the command ends.
//!
//! Both ends of an open slot answer for their keys. The target skips the names that the source has listed,
//! because a failed MIGRATE leaves two copies. A part under a freeze answers only if its node has begun no
//! move since that list, so a lapsed freeze cannot give a wrong result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ochre_base::clock::Ticks;
use ochre_base::plant;
use ochre_cluster::NodeId;
use ochre_command::parts::{Call, Cluster, Scope};
use ochre_command::wire::{self, MALFORMED};
use ochre_command::{ReplyError, Result};
use ochre_keyspace::shard::DbIndex;
use ochre_resp::Protocol;

use super::links::Links;
use super::message::{Forward, Freeze, Frozen, Layout, Outcome, Request, Run};
use crate::engine::Engine;
use crate::state::coordinators::Job;

const BUILDING: ReplyError = ReplyError::fixed("TRYAGAIN The index is being built");
const MOVING: ReplyError =
    ReplyError::fixed("TRYAGAIN The nodes do not agree on the owner of each slot yet");

/// The time that a node gets beyond the command's limit, and the time for all attempts.
const GRACE_NS: u64 = 2_000_000_000;
/// The pause after a failed attempt, in which a change can spread on the bus.
const PAUSE: Duration = Duration::from_millis(3);
/// After so many attempts the freeze ends for a moment. Only the next SETSLOT may close a gap.
const ATTEMPTS_PER_FREEZE: usize = 8;

/// The coordinator of one command.
#[derive(Debug)]
pub(super) struct Coordinator {
    engine: &'static Engine,
    links: Links,
    db: DbIndex,
    protocol: Protocol,
    forwarded: Option<Vec<u8>>,
    /// The nodes with a freeze.
    frozen: BTreeSet<NodeId>,
    /// The targets of open slots, which may own none, and the slots that any node imports.
    targets: BTreeSet<NodeId>,
    imported: BTreeSet<u16>,
    awaits_index: bool,
}

impl Drop for Coordinator {
    fn drop(&mut self) {
        self.release();
    }
}

impl Cluster for Coordinator {
    fn gather(&mut self, scope: Scope, call: Call<'_>) -> Result<Vec<Vec<u8>>> {
        if self.frozen.is_empty() {
            let requests = self
                .nodes_for(scope)?
                .into_iter()
                .map(|it| (it, self.run(call, Some(scope), None)));
            if let Some(answers) = self.attempt(&Vec::from_iter(requests), scope, call)? {
                return Ok(answers);
            }
        }

        let host = &self.engine.host;
        let deadline_ns = host.ticks_ns() + GRACE_NS;
        for attempt in (1..).take_while(|_| host.ticks_ns() < deadline_ns) {
            if let Some(requests) = self.freeze(scope, call)?
                && let Some(answers) = self.attempt(&requests, scope, call)?
            {
                return Ok(answers);
            }

            if attempt % ATTEMPTS_PER_FREEZE == 0 {
                self.release();
            }
            host.sleep(PAUSE);
        }
        Err(MOVING)
    }

    fn ask(&mut self, nodes: &[&str], call: Call<'_>) -> Result<Vec<Vec<u8>>> {
        let requests = nodes.iter().map(|node| Ok((parse_id(node)?, self.run(call, None, None))));
        let requests: Vec<_> = requests.collect::<Result<_>>()?;

        let outcomes = self.links.exchange(&requests, call.args, self.deadline_ns(call))?;
        let answer = |bytes: Vec<u8>| match wire::decode(&bytes)? {
            Outcome::Answered((_, answer)) => Ok(answer),
            _ => Err(MALFORMED),
        };
        outcomes.into_iter().map(answer).collect()
    }

    fn awaits_index(&self) -> bool {
        self.awaits_index
    }

    fn forward(&mut self, node: &str, call: Call<'_>) -> Result<Vec<u8>> {
        if self.forwarded.is_some() {
            return Err(MOVING);
        }

        let is_resp3 = self.protocol == Protocol::Resp3;
        let request =
            Request::Forward(Forward { db: self.db, request: call.request.to_vec(), is_resp3 });
        // The other coordinator's error for a silent node must arrive first.
        let deadline_ns = self.deadline_ns(call) + 2 * GRACE_NS;
        Ok(self.links.exchange(&[(parse_id(node)?, request)], call.args, deadline_ns)?.remove(0))
    }

    fn forwarded(&self) -> Option<&[u8]> {
        self.forwarded.as_deref()
    }
}

impl Coordinator {
    pub(super) fn new(engine: &'static Engine, job: &Job) -> Self {
        Self {
            engine,
            links: Links::new(engine, job.queued_at_ns),
            db: job.db,
            protocol: job.protocol,
            forwarded: job.forwarded.clone(),
            frozen: BTreeSet::new(),
            targets: BTreeSet::new(),
            imported: BTreeSet::new(),
            awaits_index: false,
        }
    }

    /// The monotonic time by which a node must have answered a call that is sent now.
    fn deadline_ns(&self, call: Call<'_>) -> Ticks {
        let limit_ms = match call.timeout_ms {
            0 => self.engine.settings().cluster.node_timeout_ms.unsigned_abs(),
            limit_ms => limit_ms,
        };
        self.engine.host.ticks_ns() + GRACE_NS + limit_ms.saturating_mul(1_000_000)
    }

    fn run(
        &self,
        call: Call<'_>,
        scope: Option<Scope>,
        frozen: Option<(Layout, Vec<Vec<u8>>)>,
    ) -> Request {
        Request::Run(Run {
            db: self.db,
            request: call.request.to_vec(),
            needs_index: call.needs_index,
            scope,
            frozen,
        })
    }

    /// The nodes that may have keys of a scope.
    fn nodes_for(&self, scope: Scope) -> Result<BTreeSet<NodeId>> {
        let view = self.links.view()?;
        let owners = match scope {
            Scope::Slot(slot) => view.owner(slot).map(|owner| vec![owner]),
            Scope::All => {
                let owners =
                    Vec::from_iter(view.nodes.iter().filter(|node| !node.ranges.is_empty()));
                covers_once(scope, owners.iter().map(|node| &node.ranges[..])).then_some(owners)
            }
        };

        let owners = owners.ok_or(ReplyError::fixed("CLUSTERDOWN Hash slot not served"))?;
        Ok(owners.iter().map(|node| node.id).chain(self.targets.iter().copied()).collect())
    }

    fn note_open_slots(&mut self, layout: &Layout) -> Result {
        self.imported.extend(&layout.importing);
        for (_, target) in &layout.migrating {
            self.targets.insert(parse_id(target)?);
        }
        Ok(())
    }

    /// Asks for the parts once. Returns `None` unless they cover the scope.
    fn attempt(
        &mut self,
        requests: &[(NodeId, Request)],
        scope: Scope,
        call: Call<'_>,
    ) -> Result<Option<Vec<Vec<u8>>>> {
        let mut owned = Vec::new();
        let mut answers = Vec::new();
        for bytes in self.links.exchange(requests, call.args, self.deadline_ns(call))? {
            match wire::decode(&bytes)? {
                Outcome::Answered((layout, answer)) => {
                    owned.push(layout.owned);
                    answers.push(answer);
                }
                Outcome::Moving(layout) => self.note_open_slots(&layout)?,
                Outcome::Building => {
                    self.awaits_index = true;
                    return Err(BUILDING);
                }
            }
        }

        let have_all_answered = answers.len() == requests.len();
        plant!(NoSlotCheck, return Ok(have_all_answered.then_some(answers)));
        Ok((have_all_answered && covers_once(scope, owned.iter().map(Vec::as_slice)))
            .then_some(answers))
    }

    /// Puts a freeze on all nodes, and returns their requests. `None` if the nodes contradict each other.
    fn freeze(&mut self, scope: Scope, call: Call<'_>) -> Result<Option<Vec<(NodeId, Request)>>> {
        let nodes = self.nodes_for(scope)?;
        if nodes != self.frozen {
            self.release();
        }

        let mut layouts = BTreeMap::new();
        let mut names = BTreeMap::new();
        for node in nodes {
            let request =
                Freeze { db: self.db, scope, imported: self.imported.iter().copied().collect() };
            let answers = self.links.exchange(
                &[(node, Request::Freeze(request))],
                &[],
                self.deadline_ns(call),
            )?;
            self.frozen.insert(node);

            let frozen: Frozen = wire::decode(&answers[0])?;
            self.note_open_slots(&frozen.layout)?;
            layouts.insert(node, frozen.layout);
            names.extend(frozen.names);
        }

        let is_imported = |(slot, target): &(u16, String)| {
            layouts.iter().any(|(id, it)| id.as_str() == target && it.importing.contains(slot))
        };
        if !layouts.values().flat_map(|it| &it.migrating).all(is_imported) {
            return Ok(None);
        }

        // A slot's list is taken once, so two importers of one slot fail here.
        let request = |(node, layout): (NodeId, Layout)| {
            let lists: Option<Vec<_>> =
                layout.importing.iter().map(|slot| names.remove(slot)).collect();
            let mut skipped = Vec::from_iter(lists?.into_iter().flatten());
            skipped.sort_unstable();
            Some((node, self.run(call, Some(scope), Some((layout, skipped)))))
        };
        Ok(layouts.into_iter().map(request).collect())
    }

    fn release(&mut self) {
        let frozen =
            std::mem::take(&mut self.frozen).into_iter().filter(|node| self.links.is_open(node));
        let requests = Vec::from_iter(frozen.map(|node| (node, Request::Release)));
        if !requests.is_empty() {
            // After a failure, the freezes end with their connections or lapse.
            drop(self.links.exchange(&requests, &[], self.engine.host.ticks_ns() + GRACE_NS));
        }
    }
}

fn parse_id(text: &str) -> Result<NodeId> {
    NodeId::parse(text.as_bytes()).ok_or(MALFORMED)
}

/// Whether the nodes' ranges have each slot of a scope once, and no other.
fn covers_once<'a>(scope: Scope, nodes: impl Iterator<Item = &'a [(u16, u16)]>) -> bool {
    let mut ranges = Vec::from_iter(nodes.flatten());
    ranges.sort_unstable();

    let (low, high) = scope.slots().into_inner();
    let end = ranges
        .iter()
        .try_fold(low, |next, (first, last)| last.checked_add(1).filter(|_| *first == next));
    end == Some(high + 1)
}
