//! Removes surplus replicas, after the replication factor of a topic was reduced.

use super::round::{PartitionInfo, Round};
use crate::NodeState;
use std::cmp::Reverse;
use varve_types::NodeId;

impl Round<'_> {
    pub(super) fn remove_surplus_replicas(&mut self) {
        self.plan_each(Self::shrink_partition);
    }

    /// Returns the replicas without surplus ones. These are removed in one change, so that no partition has an even
    /// number of replicas in between.
    fn shrink_partition(&self, partition: &PartitionInfo<'_>) -> Option<Vec<NodeId>> {
        let placement = partition.placement;
        let wanted = partition.factor as usize;
        if placement.replicas.len() <= wanted
            || !placement.is_settled()
            || !self.has_quorum(partition, &placement.replicas)
        {
            return None;
        }
        let mut replicas = placement.replicas.clone();
        while replicas.len() > wanted {
            // The replica with the lowest value is removed.
            let value = |id: &NodeId| {
                (
                    self.is_intact(partition, *id),
                    self.nodes.state(*id) == NodeState::Active,
                    // A leader on a full disk accepts no records.
                    self.nodes.can_take_replica(*id),
                    placement.leader == Some(*id),
                    Reverse(self.nodes.in_rack_of(*id, &replicas)),
                    Reverse(self.nodes.get(*id).map_or(0, |planned| planned.load.replicas)),
                )
            };
            // From the end, so that the preferred leader is kept if the values are equal.
            let surplus = replicas.iter().copied().rev().min_by_key(value)?;
            replicas.retain(|id| *id != surplus);
        }
        Some(replicas)
    }
}
