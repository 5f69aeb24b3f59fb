//! The founding of a group from `group-peers`, and the joining of one (rules 36 to 38).
//!
//! A founding is an election that needs the stored votes of all listed nodes. The founder's first entry
//! names a new group, and is **pending** until all of them have stored it. Only then does the group serve.
//! Otherwise a node that has missed the founding could found an empty group with nodes that were emptied since.
//!
//! A node is a **resident** of a group once it has lived in it. A membership that has only come with a
//! backup makes no resident. So a restore founds a new group, and a lost majority does not.
//!
//! Failure: a founding that is interrupted before its first entry is tried again. After that entry, the
//! members elect as usual, and the next leader completes it. If too few of them have left their old group
//! for that, it counts as a lost majority.
//!
//! `model/sync.pml` checks this with `-DFOUND`.

use ochre_base::trace::{self, Trace};

use super::candidate::Candidate;
use super::{
    Address, Founding, Machine, Member, Membership, NodeId, Profile, Role, Stance, Status,
};
use crate::lineage::Relation;

/// Maximum number of earlier groups that a membership names.
pub(super) const PREDECESSORS_MAX: usize = 8;

/// The reason for a founding. It decides which nodes may vote for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// No node has lived in a group, and one copy has all the data.
    FirstStart,
    /// The group has lost its majority, and has `group-restart automatic`.
    Restart,
    /// The operator has chosen the founder.
    Operator,
}

impl Cause {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::FirstStart => "first-start",
            Self::Restart => "restart",
            Self::Operator => "operator",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        [Self::FirstStart, Self::Restart, Self::Operator].into_iter().find(|it| it.name() == name)
    }
}

/// The reason why the listed nodes cannot found a group now, with the remedy.
type Obstacle = String;

/// The present profiles of all listed nodes, with their names.
type Census = Vec<(Address, Profile)>;

const END_COPY: &str =
    "Once the writes there have stopped and it has them all, send it REPLICAOF NO ONE.";
const LOST: &str =
    "A majority of the members have lost their data or their IDs, so writes may be lost.";
const FOUND: &str = "Run ochre-cli --group found HOST:PORT with the node that has the newest data. \
                     It shows what each node would lose, and asks before it acts.";

impl Machine {
    /// Whether this node has lived in the group of its membership.
    pub fn is_resident(&self) -> bool {
        let is_home = |it: &Membership| it.has(self.me.id) || self.elector.home == Some(it.group);
        self.membership.as_ref().is_some_and(is_home)
    }

    /// The group in which the data directory has lived, for the server to store.
    pub fn home(&self) -> Option<NodeId> {
        self.elector.home
    }

    /// Takes the [`Machine::home`] that an earlier process has stored.
    pub fn resume_home(&mut self, home: Option<NodeId>) {
        self.elector.home = home;
    }

    /// Whether an operator has made this node a replica of a server that is not in the list.
    pub(super) fn has_other_primary(&self) -> bool {
        let primary = self.elector.vitals.as_ref().and_then(|it| it.primary.as_ref());
        // The operator may have named a listed node by another address.
        let is_probed = |id| self.fresh_answers().any(|(_, it)| it.profile.status.id == id);

        // A node that has copied the group's data from an old leader should find the new one.
        let has_group_data = self.is_resident() || self.fellows().any(|it| it.is_resident);

        !has_group_data
            && self.elector.joins.is_none()
            && primary.is_some_and(|it| !self.roster.entries.contains_key(it))
            && !self.voter.supported.is_some_and(is_probed)
    }

    /// Whether this node may give up its data for that of a leader.
    pub(super) fn may_join(&self, leader: &Profile) -> bool {
        let (Some(theirs), Some(own)) = (&leader.membership, self.profile(None)) else {
            return false;
        };
        if own.status.group == Some(theirs.group) || self.elector.joins == Some(theirs.group) {
            return true;
        }

        // The old group may have served again since this node's vote (rule F4 of the model).
        let own_term = self.position().term.max(self.me.acknowledged.term);
        let succeeds = |it: &Founding| {
            let is_named = own.status.group.is_some_and(|group| it.predecessors.contains(&group));
            (is_named || self.elector.obeys == Some(theirs.group)) && own_term < it.term
        };
        let is_covered = !self.is_member() && own_term < theirs.term && covers(leader, &own);
        theirs.founding.as_ref().is_some_and(succeeds) || is_covered
    }

    /// The status for the handshake with the primary. A node that joins another group hides its old one,
    /// because a leader refuses the nodes of other groups.
    pub fn handshake_status(&self) -> Option<Status> {
        let status = self.status()?;
        let is_joining = self.elector.joins.is_some() && self.elector.joins != status.group;
        Some(if is_joining {
            Status { group: None, position: Default::default(), ..status }
        } else {
            status
        })
    }

    /// The profiles of all listed nodes, if they have all just answered and agree on the list.
    fn census(&self) -> Result<Census, Obstacle> {
        let mut census = Census::new();
        if let Some(problem) = self.naming_problem() {
            return Err(problem);
        }

        for node in self.listed_nodes() {
            let name = node.name;
            let Some(profile) = node.profile else {
                let reason = node.failure.unwrap_or_else(|| "No answer".to_owned());
                return Err(format!("A new group needs all listed nodes. {name}: {reason}."));
            };

            if profile.list != self.roster.config.list {
                let list = Vec::from_iter(profile.list.iter().map(Address::to_string)).join(" ");
                return Err(format!(
                    "{name} has group-peers \"{list}\". Give all nodes the same list."
                ));
            }
            if profile.status.min_sync_replicas != self.config.min_sync_replicas {
                return Err(format!(
                    "{name} has another min-sync-replicas. Give all nodes the same."
                ));
            }
            if profile.name.is_none() {
                return Err(format!("{name} has not found itself in the list. Its log says why."));
            }
            if profile.has_other_primary {
                return Err(format!("{name} copies another server. {END_COPY}"));
            }
            if let Some((other, _)) =
                census.iter().find(|(_, it)| it.status.id == profile.status.id)
            {
                return Err(format!(
                    "{name} has the ID of {other}. Stop it, and delete its sync.id."
                ));
            }
            census.push((name, profile));
        }
        Ok(census)
    }

    /// The reason why this node has no single entry in its list, once all entries have been probed.
    fn naming_problem(&self) -> Option<Obstacle> {
        match self.own_entries()[..] {
            [one, other, ..] => Some(format!(
                "{one} and {other} both lead to this node. List each node once in group-peers."
            )),
            _ if self.is_listed() => None,
            _ => Some(
                "No entry of group-peers leads to this node. List it with a name that bind accepts, \
                 and with its port, not its primary-port."
                    .to_owned(),
            ),
        }
    }

    /// The founding that the nodes may begin by themselves, and the ID of its founder.
    fn plain_founding(&self, census: &Census) -> Result<(Cause, NodeId), Obstacle> {
        let nodes = Vec::from_iter(census.iter().map(|(_, profile)| profile));
        let newest = nodes.iter().filter(|it| it.is_resident).max_by_key(|it| advance(it));

        // A member that the list has dropped still votes. One that still has another group's data does not,
        // as when the founder has crashed right after its first entry.
        let membership = newest.and_then(|it| it.membership.as_ref());
        let group = membership.map(|it| it.group);
        let answered = self.fresh_answers().map(|(_, it)| it.profile.status).chain(self.status());
        let voters = Vec::from_iter(answered.filter(|it| it.group.is_none() || it.group == group));
        let answers = |id| voters.iter().any(|it| it.id == id);

        if membership.is_some_and(|it| it.has_quorum(|member| answers(member.id))) {
            return Err(if nodes.iter().all(|it| it.priority == 0) {
                "No node may lead. Each has replica-priority 0, or incomplete data.".to_owned()
            } else {
                "The group elects a leader.".to_owned()
            });
        }

        // A node that has lost its data may still know that there has been a group.
        let had_group = nodes.iter().any(|it| it.is_resident || it.home.is_some());
        let may_restart = nodes.iter().all(|it| it.restarts && it.stance != Stance::Serving);
        if had_group && !may_restart {
            return Err(format!("{LOST} {FOUND}"));
        }

        let founder = match newest {
            Some(newest) => best_resident(&nodes, newest)?,
            None => best_copy(census)?,
        };
        Ok((if had_group { Cause::Restart } else { Cause::FirstStart }, founder))
    }

    /// The founding that this node should begin by itself now, if any.
    pub(super) fn own_founding(&self) -> Option<Cause> {
        let (cause, founder) = self.plain_founding(&self.census().ok()?).ok()?;
        (founder == self.me.id && !self.is_diverged && !self.is_loading).then_some(cause)
    }

    /// Makes this node stand as the founder of a new group, on the operator's word.
    ///
    /// # Errors
    /// The reason why the founding could not succeed, with the remedy.
    pub fn found(&mut self) -> Result<(), String> {
        if !self.is_self_electing() {
            return Err("This node has no group-peers.".to_owned());
        }
        if self.is_diverged || self.is_loading {
            return Err("This node's data is incomplete. Choose another node.".to_owned());
        }
        let census = self.census()?;
        if let Some((name, _)) = census.iter().find(|(_, it)| it.stance == Stance::Serving) {
            return Err(format!("{name} leads a group that has a majority, so none is founded."));
        }

        self.step_down("the operator founds a new group");
        self.elector.has_stepped_back = false;
        self.elector.founds = Some(Cause::Operator);
        self.note_election_progress();
        if self.facts.is_primary {
            self.become_candidate(0);
        }
        self.version += 1;
        Ok(())
    }

    /// Decides whether this node votes for a founder. `list` is the founder's `group-peers`.
    pub(super) fn handle_founding(
        &mut self,
        founder: NodeId,
        term: u64,
        cause: Cause,
        list: &[Address],
    ) -> bool {
        let is_allowed = match cause {
            Cause::FirstStart => !self.is_resident(),
            Cause::Restart => self.roster.config.restarts,
            Cause::Operator => true,
        };
        if !is_allowed
            || list != self.roster.config.list
            || self.is_loading
            || self.has_other_primary()
        {
            return false;
        }
        if term == self.me.current_term && self.voter.voted_for == Some(founder) {
            return true;
        }

        // The leader of a pending founding sends heartbeats, but has no lease that they could protect.
        let is_withheld = self.withholds_vote(|id| id == founder) && !self.is_pending();
        if term <= self.me.current_term || self.has_lease() || is_withheld {
            return false;
        }

        self.grant_vote(founder, term);
        self.elector.obeys = (cause == Cause::Operator).then(|| group_name(founder, term));
        true
    }

    /// The first entry of a new group, if all listed nodes have voted and the founding is still right.
    pub(super) fn founding_membership(
        &self,
        candidate: &Candidate,
        cause: Cause,
    ) -> Option<Membership> {
        let census = self.census().ok()?;

        // An answer with the term of the founding was given after the vote, so it shows the final data.
        let has_voted = |it: &Profile| {
            it.status.id == self.me.id
                || (candidate.votes.contains_key(&it.status.id)
                    && it.status.current_term == candidate.term)
        };
        let is_own_vote_free = !self.withholds_vote(|id| candidate.votes.contains_key(&id));
        if candidate.term <= self.me.current_term || !is_own_vote_free || self.is_loading {
            return None;
        }
        if !census.iter().all(|(_, it)| has_voted(it)) {
            return None;
        }
        if cause != Cause::Operator && self.own_founding() != Some(cause) {
            return None;
        }

        let member =
            |(name, it): &(Address, Profile)| Member { id: it.status.id, address: name.clone() };
        let mut members = Vec::from_iter(census.iter().map(member));
        members.sort_by_key(|member| member.id != self.me.id);
        members.truncate(self.config.members());

        let mut residents =
            Vec::from_iter(census.iter().map(|(_, it)| it).filter(|it| it.is_resident));
        residents.sort_by_key(|it| std::cmp::Reverse(advance(it)));
        let mut predecessors = Vec::new();
        let groups = residents.iter().flat_map(|it| &it.membership).flat_map(lineage_of_groups);
        for group in groups.chain(census.iter().filter_map(|(_, it)| it.home)) {
            if !predecessors.contains(&group) && predecessors.len() < PREDECESSORS_MAX {
                predecessors.push(group);
            }
        }

        let unix_s = self.elector.vitals.as_ref()?.unix_s;
        let founding = Founding { term: candidate.term, is_pending: true, unix_s, predecessors };
        Some(Membership {
            group: group_name(self.me.id, candidate.term),
            term: candidate.term,
            members,
            slots: Default::default(),
            founding: Some(founding),
        })
    }

    /// Whether the founding in this node's membership has yet to reach all listed nodes.
    pub(super) fn is_pending(&self) -> bool {
        self.membership.as_ref().is_some_and(Membership::is_pending)
    }

    /// The first listed node that has not stored the founding of this node's group, if any.
    fn missing_from_founding(&self, founding: &Founding) -> Option<Address> {
        let has_stored = |it: &Profile| {
            it.status.group == self.membership.as_ref().map(|membership| membership.group)
                && it.status.acknowledged.term >= founding.term
        };
        let mut nodes = self.listed_nodes().into_iter();
        nodes.find(|node| !node.profile.as_ref().is_some_and(has_stored)).map(|node| node.name)
    }

    /// The entry that ends a pending founding, once all listed nodes have stored it.
    pub(super) fn completed_founding(&self, membership: &Membership) -> Option<Membership> {
        let founding = membership.founding.as_ref().filter(|it| it.is_pending)?;
        let completed = Some(Founding { is_pending: false, ..founding.clone() });
        let is_complete = self.missing_from_founding(founding).is_none();
        is_complete.then(|| Membership { founding: completed, ..membership.clone() })
    }

    /// Reports the first entry of a new group.
    pub(super) fn log_founding(&mut self, membership: &Membership) {
        let Some(cause) = self.elector.founds.take() else { return };
        let group = membership.group;
        self.elector.home = Some(group);

        let loses = membership.founding.as_ref().is_some_and(|it| !it.predecessors.is_empty());
        self.log_lines.push(match cause {
            Cause::Restart => format!(
                "The group has lost its majority. By group-restart automatic, this node founds the \
                 group {group} from its data. Acknowledged writes may be lost."
            ),
            _ if loses => format!(
                "This node founds the group {group} from its data. Acknowledged writes of the old \
                 group may be lost."
            ),
            _ => format!("This node founds the group {group}."),
        });
        trace::emit(|| Trace::GroupFounded { cause: cause.name() });
    }

    /// The reason why this node of `group-peers` is in no working group, with the remedy. It is `None` if
    /// the node serves, or follows a leader that does.
    pub fn problem(&self) -> Option<String> {
        if !self.is_self_electing()
            || self.elector.vitals.is_none()
            || self.heard_leader().is_some()
        {
            return None;
        }
        if self.name().is_none() {
            return self.naming_problem();
        }
        if self.has_other_primary() {
            return Some(format!("This node copies a server outside group-peers. {END_COPY}"));
        }

        if matches!(self.role, Role::Leader(_)) {
            let founding = self.membership.as_ref().and_then(|it| it.founding.as_ref());
            let pending = founding.filter(|founding| founding.is_pending);
            return Some(match pending.and_then(|founding| self.missing_from_founding(founding)) {
                Some(name) => format!(
                    "The new group serves once {name} has joined it. Its log says why it has not."
                ),
                None => self.explain_no_leader(),
            });
        }

        let leader = self.fresh_answers().find(|(_, answer)| answer.profile.stance.leads());
        Some(match leader {
            Some((name, answer)) => self.explain_distance(name, &answer.profile),
            None => self.explain_no_leader(),
        })
    }

    /// The reason why this node does not follow a leader that answers it.
    fn explain_distance(&self, name: &Address, leader: &Profile) -> String {
        let remedy =
            "If its data may go, stop it, and empty its directory. Otherwise correct group-peers.";
        match &self.membership {
            _ if self.may_join(leader) && leader.stance == Stance::Leading => {
                format!("The leader {name} does not serve yet. Its log says why.")
            }
            _ if self.may_join(leader) => {
                format!("The leader {name} sends this node no heartbeats. Its log says why.")
            }
            Some(_) if self.is_resident() => {
                format!("This node belongs to another group than the leader {name}. {remedy}")
            }
            _ => format!("This node may have writes that the leader {name} lacks. {remedy}"),
        }
    }

    fn explain_no_leader(&self) -> String {
        let census = self.census();
        if let Err(obstacle) = &census
            && !self.is_resident()
            && self.fresh_answers().all(|(_, answer)| !answer.profile.is_resident)
        {
            return obstacle.clone();
        }

        let silent = self.listed_nodes().into_iter().filter(|node| node.profile.is_none());
        let silent = Vec::from_iter(silent.map(|node| {
            format!("{}: {}.", node.name, node.failure.as_deref().unwrap_or("No answer"))
        }));
        match census.and_then(|census| self.plain_founding(&census)) {
            Ok(_) => "A node is about to found the group. If that lasts, the other logs say why."
                .to_owned(),
            Err(_) if !silent.is_empty() => {
                format!("No leader has a majority. {}", silent.join(" "))
            }
            Err(obstacle) => obstacle,
        }
    }
}

/// The ID of the most advanced resident, if it may replace the data of all other nodes.
fn best_resident(nodes: &[&Profile], newest: &Profile) -> Result<NodeId, Obstacle> {
    // Data that is not of this group is not given up on a guess, not even by a cache.
    let groups = Vec::from_iter(newest.membership.iter().flat_map(lineage_of_groups));
    let is_known = |it: &&Profile| {
        it.status.group.is_some_and(|group| groups.contains(&group)) || covers(newest, it)
    };

    if !nodes.iter().all(is_known) || newest.status.acknowledged > newest.status.position {
        return Err(format!("{LOST} No copy is plainly the best. {FOUND}"));
    }
    Ok(newest.status.id)
}

/// The ID of a node that has all writes of the others, among nodes that are in no group.
fn best_copy(census: &Census) -> Result<NodeId, Obstacle> {
    if let Some((name, _)) = census.iter().find(|(_, it)| it.has_unloaded_data) {
        return Err(format!(
            "{name} has a snapshot that it has not loaded. Its log says how to load it. If the file may \
             go, stop the node and remove the file."
        ));
    }

    // Equal copies count as one. The list's order parts them, because all nodes agree on it.
    let nodes = || census.iter().map(|(_, profile)| profile);
    let complete = nodes().filter(|one| nodes().all(|other| covers(one, other)));
    let best = complete.min_by_key(|it| (it.is_empty, it.priority == 0));
    best.map(|it| it.status.id)
        .ok_or_else(|| format!("The nodes have different data, and no copy has all of it. {FOUND}"))
}

/// The name of a new group. One ID may found several, so the term is part of it.
fn group_name(founder: NodeId, term: u64) -> NodeId {
    NodeId(founder.0.wrapping_add(term))
}

/// A group and those that it has replaced, the newest first.
fn lineage_of_groups(membership: &Membership) -> Vec<NodeId> {
    let earlier = membership.founding.iter().flat_map(|it| &it.predecessors);
    std::iter::once(&membership.group).chain(earlier).copied().collect()
}

/// The order of the copies of a group, the most advanced last.
fn advance(node: &Profile) -> (super::Position, bool, NodeId) {
    (node.status.position, !node.is_empty, node.status.id)
}

/// Whether `one` provably has all writes of `other`.
fn covers(one: &Profile, other: &Profile) -> bool {
    match other.lineage.compare(&one.lineage) {
        _ if other.has_unloaded_data => false,
        Relation::Behind => true,
        // The other node has deleted the keys that this one still has.
        Relation::Ahead => other.is_empty && one.is_empty,
        Relation::Unknown => other.is_empty,
    }
}
