//! The record of a run: each process with its log and its data, each fault, and each client's call.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ochre_base::trace::Trace;
use ochre_os::simulation::Exit;
use ochre_replication::group::Slots;

use crate::journals::{EntryId, JOURNALS, Journals};
use crate::world::{NodeId, node_at};

/// The index of a process in [`History::lives`].
pub(crate) type LifeId = usize;

/// The end of a span that has not ended.
pub(crate) const NEVER: Duration = Duration::from_secs(1 << 32);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Primary,
    Replica,
    /// A replica between its old and its new data.
    Loading,
}

/// The role and the data of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct State {
    /// The time at which this state was first seen.
    pub(crate) time: Duration,
    pub(crate) role: Role,
    /// The last entry of each journal.
    pub(crate) last: [EntryId; JOURNALS],
    /// For each journal, whether the server claims or imports the journal's slot.
    pub(crate) claims: [bool; JOURNALS],
}

/// A line of a log, without its prefix.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) time: Duration,
    pub(crate) text: String,
}

/// A typed event of a process.
#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) time: Duration,
    pub(crate) trace: Trace,
}

/// Selects events.
pub(crate) type Filter = fn(&Trace) -> bool;

/// The [`Filter`] for the events that match a pattern.
macro_rules! is {
    ($pattern:pat) => {
        |trace| matches!(trace, $pattern)
    };
}
pub(crate) use is;

/// One process of a node.
#[derive(Debug)]
pub(crate) struct Life {
    pub(crate) node: NodeId,
    pub(crate) span: Range<Duration>,
    pub(crate) exit: Option<Exit>,
    /// The machine has lost power before the next process began.
    pub(crate) lost_power: bool,
    /// The data files were removed or replaced before the next process began.
    pub(crate) lost_files: bool,
    /// The log, for the report. The checks read `events`.
    pub(crate) log: Vec<Line>,
    pub(crate) events: Vec<Event>,
    /// The server's observed states since the end of its startup.
    pub(crate) states: Vec<State>,
}

impl Life {
    /// Whether the process has refused the data of another shard. An operator learns that from the end of the log.
    pub(crate) fn refuses_other_shard(&self) -> bool {
        self.log.last().is_some_and(|line| line.text.contains("or come from another shard"))
    }

    pub(crate) fn state_at(&self, time: Duration) -> Option<&State> {
        self.states[..self.states.partition_point(|state| state.time <= time)].last()
    }

    pub(crate) fn events(&self, filter: Filter) -> impl DoubleEndedIterator<Item = &Event> {
        self.events.iter().filter(move |event| filter(&event.trace))
    }

    /// Whether such an event lies within `span`, including its end.
    pub(crate) fn emits(&self, filter: Filter, span: Range<Duration>) -> bool {
        self.events(filter).any(|event| span.start <= event.time && event.time <= span.end)
    }

    /// The ID of a sentinel or a cluster node.
    pub(crate) fn id(&self) -> Option<&str> {
        self.events.iter().find_map(|event| match &event.trace {
            Trace::Identified { id } => Some(id.as_str()),
            _ => None,
        })
    }

    /// The node that this replica has last tried to replicate, as of `time`.
    pub(crate) fn primary_at(&self, time: Duration) -> Option<NodeId> {
        self.events.iter().rev().find_map(|event| match &event.trace {
            Trace::ConnectingToPrimary { host } if event.time <= time => node_at(host),
            _ => None,
        })
    }
}

/// A reason for which a node may fail to do its work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The process ends, is gone, or starts.
    Down,
    Stopped,
    /// The node misses the packets of some nodes, or they miss its packets.
    CutOff,
    SlowDisk,
    FailingDisk,
    WrongClock,
    /// Clients have taken all of the node's connections.
    Flooded,
    /// An operator replaces a primary without its help.
    Forced,
    /// An operator changes roles, slots or links in an orderly way.
    Operator,
}

#[derive(Debug)]
pub(crate) struct Trouble {
    pub(crate) node: NodeId,
    pub(crate) cause: Cause,
    pub(crate) span: Range<Duration>,
}

/// Packets of one node have not reached another.
#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) span: Range<Duration>,
}

/// A read of a journal's last entry.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) journal: usize,
    pub(crate) life: LifeId,
    pub(crate) span: Range<Duration>,
    pub(crate) last: EntryId,
}

/// A broken rule.
#[derive(Debug, Clone)]
pub(crate) struct Violation {
    /// The rule's name in `docs/internals/simulation.md`.
    pub(crate) rule: &'static str,
    pub(crate) time: Duration,
    pub(crate) text: String,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) lives: Vec<Life>,
    pub(crate) troubles: Vec<Trouble>,
    /// Descriptions of the faults and of the operator's commands.
    pub(crate) actions: Vec<Line>,
    pub(crate) blocks: Vec<Block>,
    /// The file with the votes of each node, at the time of each decision.
    pub(crate) configurations: BTreeMap<Duration, Vec<String>>,
    /// The slots in each node's membership, if it is a member, at each step of a move between groups.
    pub(crate) slots: BTreeMap<Duration, Vec<Option<Arc<Slots>>>>,
    pub(crate) journals: Journals,
    pub(crate) reads: Vec<Read>,
    /// Each time that a node has closed the connection of a client.
    pub(crate) disconnections: Vec<(NodeId, Duration)>,
    /// Each time that a file of a node was damaged.
    pub(crate) damages: Vec<(NodeId, Duration)>,
    /// The time at which the operator has first given up a synchronous group.
    pub(crate) group_reset: Option<Duration>,
    /// The rules that were seen to break during the run. The checks find the others afterwards.
    pub(crate) violations: Vec<Violation>,
}

impl History {
    /// The newest process of a node by `time`, which may have ended.
    pub(crate) fn life_at(&self, node: NodeId, time: Duration) -> Option<&Life> {
        self.lives.iter().rfind(|life| life.node == node && life.span.start <= time)
    }

    /// The process of the same node before this one.
    pub(crate) fn life_before(&self, life: &Life) -> Option<&Life> {
        self.lives.iter().rfind(|it| it.node == life.node && it.span.start < life.span.start)
    }

    /// The disruptions of nodes that overlap `span`.
    pub(crate) fn troubles_in(&self, span: Range<Duration>) -> impl Iterator<Item = &Trouble> {
        self.troubles
            .iter()
            .filter(move |it| it.span.start <= span.end && span.start <= it.span.end)
    }

    pub(crate) fn suffers(&self, node: NodeId, causes: &[Cause], span: Range<Duration>) -> bool {
        self.troubles_in(span).any(|it| it.node == node && causes.contains(&it.cause))
    }

    /// Whether a file of a node was damaged by `time`.
    pub(crate) fn is_damaged(&self, node: NodeId, time: Duration) -> bool {
        self.damages.iter().any(|(damaged, since)| *damaged == node && *since <= time)
    }

    /// Whether one block has held the packets from one node to another during all of `span`.
    pub(crate) fn is_blocked(&self, from: NodeId, to: NodeId, span: Range<Duration>) -> bool {
        let mut blocks = self.blocks.iter().filter(|it| it.from == from && it.to == to);
        blocks.any(|it| it.span.start < span.start && span.end < it.span.end)
    }

    /// An upper bound on the time within `span` in which two nodes did not answer each other.
    pub(crate) fn silence(&self, pair: [NodeId; 2], span: Range<Duration>) -> Duration {
        const CAUSES: [Cause; 3] = [Cause::Down, Cause::Stopped, Cause::SlowDisk];
        let troubles =
            self.troubles.iter().filter(|it| pair.contains(&it.node) && CAUSES.contains(&it.cause));
        let blocks =
            self.blocks.iter().filter(|it| pair.contains(&it.from) && pair.contains(&it.to));
        // Held packets arrive only with the next retransmission.
        let blocks = blocks.map(|it| it.span.start..it.span.end + crate::seconds(1));
        let spans = troubles.map(|it| it.span.clone()).chain(blocks);
        spans.map(|it| it.end.min(span.end).saturating_sub(it.start.max(span.start))).sum()
    }

    /// Whether the operator has moved the slot of a journal by `time`, or tried to.
    pub(crate) fn has_moved(&self, journal: usize, time: Duration) -> bool {
        let slot = format!(" {} ", crate::journals::slot(journal));
        self.actions.iter().any(|action| action.time <= time && action.text.contains(&slot))
    }

    /// An entry of `part` that `whole` lacks, if there is one. Journals that have moved do not count.
    pub(crate) fn missing(&self, whole: &State, part: &State) -> Option<EntryId> {
        let time = whole.time.max(part.time);
        let is_missing = |journal: &usize| {
            !self.journals.holds(whole.last[*journal], part.last[*journal])
                && !self.has_moved(*journal, time)
        };
        (0..JOURNALS).find(is_missing).map(|journal| part.last[journal])
    }
}

/// The span of the given length that ends at `time`.
pub(crate) fn before(time: Duration, length: Duration) -> Range<Duration> {
    time.saturating_sub(length)..time
}
