//! Replaces replicas on failed nodes.

use super::planned_nodes::PlannedNode;
use super::round::{PartitionInfo, Round, replace_replica};
use crate::{Command, NodeState};
use varve_types::{NodeId, replicas_wanted};

/// Why a replica must be removed, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// Its node is lost, or has been down for a long time and is draining: its return is not awaited.
    Lost,
    /// It is damaged.
    Damaged,
    /// Its node has been down for a long time but may return, so it is only removed if another node replaces
    /// it.
    Absent,
    /// It is new, and does not catch up, for example because the disk of its node is full.
    Stalled,
    /// Its node is draining.
    Draining,
}

impl Round<'_> {
    pub(super) fn repair(&mut self) {
        let recoveries = self.partitions.iter().filter_map(|partition| {
            let replica = self.survivor(partition)?;
            let generation = partition.placement.generation;
            let partition = partition.id;
            Some(Command::RecoverPartition { partition, replica, non_voters: Vec::new(), generation })
        });
        let recoveries: Vec<Command> = recoveries.collect();
        self.commands.extend(recoveries);
        self.plan_each(Self::repair_partition);
    }

    /// The replica with which a group of two continues after the other one is damaged, or its return is not awaited. It
    /// has all committed entries, because both had to acknowledge them. In larger groups, other replicas can be the only
    /// ones that have an entry, so an operator has to decide. The same holds if the change in progress removes the
    /// intact replica: it may have left the group already, and lack later entries.
    fn survivor(&self, partition: &PartitionInfo<'_>) -> Option<NodeId> {
        let placement = partition.placement;
        let &[first, second] = placement.members() else { return None };
        let is_gone = |id| matches!(self.fault(partition, id), Some(Fault::Lost | Fault::Damaged));
        let survivor = match (is_gone(first), is_gone(second)) {
            (true, false) => second,
            (false, true) => first,
            _ => return None,
        };
        (placement.requires(survivor) && self.is_intact(partition, survivor)).then_some(survivor)
    }

    /// Returns the replicas without faulty ones; `None` if nothing can be improved.
    fn repair_partition(&self, partition: &PartitionInfo<'_>) -> Option<Vec<NodeId>> {
        let placement = partition.placement;
        let before = &placement.replicas;
        let mut faults: Vec<(Fault, NodeId)> =
            before.iter().filter_map(|id| Some((self.fault(partition, *id)?, *id))).collect();
        if faults.is_empty() || !self.may_change(partition, &faults) {
            return None;
        }
        // The most urgent ones first.
        faults.sort_unstable();
        let removals_max = if placement.is_settled() {
            // Fewer than half of the replicas, but at least one.
            ((before.len() - 1) / 2).max(1)
        } else {
            // The change in progress waits for all of its new members. Those that will never join are replaced at once.
            faults.len()
        };
        let mut replicas = before.clone();
        let mut removals = 0;
        for (fault, id) in faults {
            if removals == removals_max {
                break;
            }
            let kept: Vec<NodeId> = replicas.iter().copied().filter(|other| *other != id).collect();
            if kept.len() >= partition.factor as usize {
                // A surplus replica needs no replacement.
                replicas = kept;
                removals += 1;
                continue;
            }
            // With a former member, the partition lacks no replica: the change can be reverted.
            let former_member = self.former_member(partition, &kept);
            let can_take = if fault == Fault::Draining || former_member.is_some() {
                PlannedNode::can_take_intact_replica
            } else {
                PlannedNode::can_take_replica
            };
            let new_node = self.nodes.pick(partition.id, placement, &kept, can_take);
            match new_node.or(former_member) {
                Some(other) => replicas = replace_replica(&replicas, id, other),
                None if self.may_drop(partition, fault, &kept) => replicas = kept,
                None => continue,
            }
            removals += 1;
        }
        let is_better = replicas != *before && self.has_quorum(partition, &replicas);
        is_better.then_some(replicas)
    }

    fn fault(&self, partition: &PartitionInfo<'_>, id: NodeId) -> Option<Fault> {
        let is_damaged = partition.placement.damaged.contains(&id);
        let is_absent = self.nodes.get(id).is_some_and(|planned| planned.absent);
        match self.nodes.state(id) {
            NodeState::Lost => Some(Fault::Lost),
            NodeState::Draining | NodeState::Active if is_damaged => Some(Fault::Damaged),
            // Its replicas have to be moved in any case, so do not wait for its return.
            NodeState::Draining if is_absent => Some(Fault::Lost),
            NodeState::Active if is_absent => Some(Fault::Absent),
            NodeState::Draining | NodeState::Active if self.has_stalled(partition, id) => {
                Some(Fault::Stalled)
            }
            NodeState::Draining => Some(Fault::Draining),
            NodeState::Active => None,
        }
    }

    /// Whether a new change may be planned. The group needs a quorum, and a change in progress must be waiting for a
    /// replica that will not come.
    fn may_change(&self, partition: &PartitionInfo<'_>, faults: &[(Fault, NodeId)]) -> bool {
        let placement = partition.placement;
        let is_stuck = || faults.iter().any(|(fault, _)| *fault != Fault::Draining);
        self.has_quorum(partition, placement.members()) && (placement.is_settled() || is_stuck())
    }

    /// Returns a member with an intact replica that the change in progress removes. Selecting it again reverts the
    /// change, which is possible even if the node is draining or its disk is full.
    fn former_member(&self, partition: &PartitionInfo<'_>, kept: &[NodeId]) -> Option<NodeId> {
        let placement = partition.placement;
        let mut members = placement.members().iter().copied();
        members
            .find(|id| placement.leaving.contains(id) && !kept.contains(id) && self.is_intact(partition, *id))
    }

    /// Whether a replica may be removed without a replacement. This holds for a damaged one: its node gets a
    /// new replica after the old one has left the group. It also holds on a draining or lost node if the
    /// cluster has no other node for it. An intact one on a draining node stays if the group needs it for its quorum.
    fn may_drop(&self, partition: &PartitionInfo<'_>, fault: Fault, kept: &[NodeId]) -> bool {
        if kept.is_empty() {
            return false;
        }
        let enough = kept.len()
            >= replicas_wanted(partition.factor, self.nodes.expected_nodes(&partition.placement.damaged));
        match fault {
            Fault::Damaged => true,
            Fault::Absent | Fault::Stalled => false,
            Fault::Lost => enough,
            Fault::Draining => enough && self.has_quorum(partition, kept),
        }
    }
}
