//! The placement of each partition's replicas.

use crate::limits::SKIPPED_TERMS;
use crate::{LedPartition, Topic};
use serde::{Deserialize, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use varve_types::{NodeId, PartitionId, Term};

/// The current and intended replicas of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The voters with which nodes start the partition's group. Cleared once a leader has reported that the group has
    /// its intended members. After that, nodes with an empty disk only join the group: if they could start it again,
    /// they could elect a leader with an empty log.
    pub initial: Vec<NodeId>,
    /// The intended replicas, with the preferred leader first.
    pub replicas: Vec<NodeId>,
    /// Nodes with a former replica that may still be a member of the group. Empty if the partition is settled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<NodeId>,
    /// The replicas before the change in progress: the members of the group until it has changed. Empty if the
    /// partition is settled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub previous: Vec<NodeId>,
    /// Counts the changes of `replicas`.
    pub generation: u64,
    /// The last generation whose replicas were reported as the members of the group.
    pub settled: u64,
    /// The last reported leader: a hint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<NodeId>,
    /// The term of the last reported leader.
    pub term: Term,
    /// Nodes whose replica has stopped because it is damaged, and has to be replaced.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub damaged: BTreeSet<NodeId>,
    /// A new replica that does not catch up, as the leader has reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled: Option<NodeId>,
    /// Whether the only intended replica has to become the only voter without the votes of the others: see
    /// [`Command::RecoverPartition`](crate::Command::RecoverPartition).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recovering: bool,
    /// Set while a partition starts again without records: replicas whose last entry is of an earlier term belong to
    /// the former group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_term: Option<Term>,
}

impl Placement {
    /// The placement of a new group.
    pub(crate) fn new(replicas: Vec<NodeId>) -> Self {
        Self { initial: replicas.clone(), replicas, ..Self::default() }
    }

    /// Whether a node keeps the files of the partition: it has a replica, or a former one that may still be a
    /// member.
    #[must_use]
    pub fn hosts(&self, node: NodeId) -> bool {
        self.replicas.contains(&node) || self.leaving.contains(&node)
    }

    /// All nodes that keep the files of the partition.
    pub fn hosting(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().chain(&self.leaving).copied()
    }

    /// Whether the intended replicas are known to be the members of the group.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.settled == self.generation
    }

    /// The members of the group, as far as the metadata know. New replicas become members in the last step of a change.
    pub(crate) fn members(&self) -> &[NodeId] {
        if self.is_settled() { &self.replicas } else { &self.previous }
    }

    /// Whether the group can neither elect a leader nor commit an entry without this replica, which therefore has all
    /// committed entries. This is certain if the group has at most two members, before and after a change in progress.
    pub(crate) fn requires(&self, node: NodeId) -> bool {
        let is_required = |members: &[NodeId]| members.len() <= 2 && members.contains(&node);
        self.has_known_members() && is_required(self.members()) && is_required(&self.replicas)
    }

    /// Whether the replicas on these nodes have all committed entries, and can continue without the others.
    #[must_use]
    pub fn can_continue_with(&self, nodes: &[NodeId]) -> bool {
        let members = self.members();
        members.iter().filter(|member| nodes.contains(member)).count() * 2 > members.len()
            || nodes.iter().any(|node| self.requires(*node))
    }

    /// Whether these nodes may be able to elect a leader without the others.
    pub(crate) fn may_elect(&self, nodes: &[NodeId]) -> bool {
        let is_majority = |members: &[NodeId]| {
            members.iter().filter(|member| nodes.contains(member)).count() * 2 > members.len()
        };
        if self.has_known_members() {
            is_majority(self.members()) || is_majority(&self.replicas)
        } else {
            !nodes.is_empty()
        }
    }

    /// Whether the group certainly has the members from before or after the change in progress. If another change has
    /// replaced the first one, or one replica continues alone, it can have others.
    fn has_known_members(&self) -> bool {
        self.generation <= self.settled + 1 && !self.recovering
    }

    /// The preferred leader.
    #[must_use]
    pub fn preferred_leader(&self) -> Option<NodeId> {
        self.replicas.first().copied()
    }

    /// Whether the report names a new leader. A report of the current term does so only if the leader is unknown:
    /// [`Placement::settle`] clears a leader that has no replica.
    pub(crate) fn is_leader_changed_by(&self, leading: &LedPartition) -> bool {
        leading.term > self.term || leading.term == self.term && self.leader.is_none()
    }

    /// Whether the report confirms for the first time that the members are the intended replicas. Reports
    /// from an older term are ignored, since they may be outdated.
    pub(crate) fn is_settled_by(&self, leading: &LedPartition) -> bool {
        let awaited = !self.is_settled() || !self.initial.is_empty();
        awaited && leading.term >= self.term && leading.settled == Some(self.generation)
    }

    /// The stalled replica after a report. Only a new one can stall, and reports from an older term have no effect.
    pub(crate) fn stalled_after(&self, leading: &LedPartition) -> Option<NodeId> {
        if leading.term < self.term {
            return self.stalled;
        }
        let is_new = |node: &NodeId| self.replicas.contains(node) && !self.members().contains(node);
        leading.stalled.filter(is_new)
    }

    /// Changes the intended replicas.
    pub(crate) fn replace(&mut self, replicas: &[NodeId]) {
        if self.is_settled() {
            self.previous.clone_from(&self.replicas);
        }
        let before = std::mem::replace(&mut self.replicas, replicas.to_vec());
        self.leaving.retain(|node| !replicas.contains(node));
        self.leaving.extend(before.into_iter().filter(|node| !replicas.contains(node)));
        self.generation += 1;
        self.stalled = None;
        self.recovering = false;
        self.first_term = None;
    }

    /// Makes one replica the only intended one, although the group cannot change its members.
    pub(crate) fn recover(&mut self, replica: NodeId) {
        self.replace(&[replica]);
        // The others no longer count as members.
        self.previous = vec![replica];
        self.initial.retain(|node| *node == replica);
        self.recovering = true;
    }

    /// Lets the partition start again without records on one node. The terms continue, because clients and servers
    /// ignore leaders of earlier ones.
    pub(crate) fn recreate(&mut self, replica: NodeId) {
        self.recover(replica);
        self.initial = vec![replica];
        self.damaged.remove(&replica);
        self.leader = None;
        self.term = Term::new(self.term.get().saturating_add(SKIPPED_TERMS));
        self.first_term = Some(self.term);
    }

    /// Records that the members are the intended replicas.
    pub(crate) fn settle(&mut self) {
        self.settled = self.generation;
        self.stalled = None;
        self.recovering = false;
        self.first_term = None;
        self.initial.clear();
        self.leaving.clear();
        self.previous.clear();
        self.damaged.retain(|node| self.replicas.contains(node));
        self.leader = self.leader.filter(|leader| self.replicas.contains(leader));
    }
}

/// The placements by partition, with counts per node. Clones share the data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Placements {
    by_id: Arc<BTreeMap<PartitionId, Entry>>,
    loads: Arc<BTreeMap<NodeId, Load>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    topic: Arc<str>,
    number: u32,
    placement: Arc<Placement>,
}

/// The replicas of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    /// Number of intended replicas.
    pub(crate) replicas: usize,
    /// Number of partitions for which it is the preferred leader.
    pub(crate) preferred: usize,
    /// Number of former replicas that may still be members.
    pub(crate) leaving: usize,
}

impl Load {
    /// Number of partitions whose files the node keeps.
    pub(crate) fn hosted(&self) -> usize {
        self.replicas + self.leaving
    }
}

impl Placements {
    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn get(&self, id: PartitionId) -> Option<&Placement> {
        self.by_id.get(&id).map(|entry| entry.placement.as_ref())
    }

    /// The topic of a partition, and the number of the partition within it.
    pub(crate) fn name(&self, id: PartitionId) -> Option<(&str, u32)> {
        self.by_id.get(&id).map(|entry| (entry.topic.as_ref(), entry.number))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (PartitionId, &Placement)> {
        self.by_id.iter().map(|(id, entry)| (*id, entry.placement.as_ref()))
    }

    pub(crate) fn load(&self, node: NodeId) -> Load {
        self.loads.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn insert(&mut self, id: PartitionId, topic: Arc<str>, number: u32, placement: Placement) {
        let entry = Entry { topic, number, placement: Arc::new(placement) };
        self.count(&entry.placement, 1);
        if let Some(before) = Arc::make_mut(&mut self.by_id).insert(id, entry) {
            self.count(&before.placement, -1);
        }
    }

    pub(crate) fn remove(&mut self, id: PartitionId) {
        if let Some(before) = Arc::make_mut(&mut self.by_id).remove(&id) {
            self.count(&before.placement, -1);
        }
    }

    /// Changes a placement. Call it only if something changes, since it copies shared data.
    pub(crate) fn update(&mut self, id: PartitionId, change: impl FnOnce(&mut Placement)) {
        let Some(entry) = Arc::make_mut(&mut self.by_id).get_mut(&id) else { return };
        let before = Arc::clone(&entry.placement);
        change(Arc::make_mut(&mut entry.placement));
        let after = Arc::clone(&entry.placement);
        if (&before.replicas, &before.leaving) != (&after.replicas, &after.leaving) {
            self.count(&before, -1);
            self.count(&after, 1);
        }
    }

    /// Applies the report of a leader, unless it has no replica. Returns whether anything changed.
    pub(crate) fn report_leading(&mut self, node: NodeId, report: &LedPartition) -> bool {
        let has_news = self.get(report.partition).is_some_and(|placement| {
            placement.hosts(node)
                && (placement.is_leader_changed_by(report)
                    || placement.is_settled_by(report)
                    || placement.stalled_after(report) != placement.stalled)
        });
        if has_news {
            self.update(report.partition, |placement| {
                placement.stalled = placement.stalled_after(report);
                if placement.is_leader_changed_by(report) {
                    placement.leader = Some(node);
                    placement.term = report.term;
                }
                if placement.is_settled_by(report) {
                    placement.settle();
                }
            });
        }
        has_news
    }

    /// Records a damaged replica. Returns whether anything changed. While a partition starts again without records, its
    /// former replicas are still reported, because the nodes have not closed them yet.
    pub(crate) fn report_damaged(&mut self, node: NodeId, id: PartitionId) -> bool {
        let is_new = self.get(id).is_some_and(|placement| {
            placement.first_term.is_none() && placement.hosts(node) && !placement.damaged.contains(&node)
        });
        if is_new {
            self.update(id, |placement| {
                placement.damaged.insert(node);
            });
        }
        is_new
    }

    /// Adds the replicas of a placement to the loads (`by` 1), or removes them (`by` -1).
    fn count(&mut self, placement: &Placement, by: isize) {
        let loads = Arc::make_mut(&mut self.loads);
        for (index, node) in placement.replicas.iter().enumerate() {
            let load = loads.entry(*node).or_default();
            load.replicas = load.replicas.saturating_add_signed(by);
            if index == 0 {
                load.preferred = load.preferred.saturating_add_signed(by);
            }
        }
        for node in &placement.leaving {
            let load = loads.entry(*node).or_default();
            load.leaving = load.leaving.saturating_add_signed(by);
        }
        // Zero counts are removed, so that equal states compare as equal.
        for node in placement.hosting() {
            if loads.get(&node) == Some(&Load::default()) {
                loads.remove(&node);
            }
        }
    }
}

/// The stored form of the placements, without the names and counts that can be derived.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct StoredPlacements(BTreeMap<PartitionId, Placement>);

impl StoredPlacements {
    /// Creates the table for the partitions of `topics`. A partition without a stored placement gets an empty
    /// one, and placements of unknown partitions are dropped.
    pub(crate) fn into_placements(mut self, topics: &BTreeMap<Arc<str>, Arc<Topic>>) -> Placements {
        let mut placements = Placements::default();
        for (name, topic) in topics {
            for (number, id) in (0..).zip(&topic.partitions) {
                let placement = self.0.remove(id).unwrap_or_default();
                placements.insert(*id, Arc::clone(name), number, placement);
            }
        }
        placements
    }
}

impl Serialize for Placements {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}
