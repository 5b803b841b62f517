//! One round of planning.

use super::planned_nodes::PlannedNodes;
use crate::limits::CHANGES_IN_FLIGHT_MAX;
use crate::{Command, Liveness, Metadata, Placement};
use std::collections::BTreeSet;
use varve_types::{NodeId, PartitionId};

/// The state of one planning round: the current cluster, and the planned changes.
#[derive(Debug)]
pub(super) struct Round<'a> {
    pub(super) partitions: Vec<PartitionInfo<'a>>,
    pub(super) nodes: PlannedNodes<'a>,
    pub(super) commands: Vec<Command>,
    planned: BTreeSet<PartitionId>,
    /// The number of changes that may still be planned.
    capacity: usize,
}

/// A partition, with the data for planning.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartitionInfo<'a> {
    pub(super) id: PartitionId,
    /// Index of the topic.
    pub(super) topic: usize,
    pub(super) factor: u32,
    pub(super) placement: &'a Placement,
}

impl<'a> Round<'a> {
    pub(super) fn new(metadata: &'a Metadata, liveness: &Liveness) -> Self {
        let nodes = PlannedNodes::new(metadata, liveness);
        let mut partitions = Vec::with_capacity(metadata.partition_count());
        for (topic_index, (_, topic)) in metadata.topics().enumerate() {
            for id in &topic.partitions {
                let Some(placement) = metadata.placement(*id) else { continue };
                let factor = topic.replication_factor;
                partitions.push(PartitionInfo { id: *id, topic: topic_index, factor, placement });
            }
        }
        let commands = Vec::new();
        let planned = BTreeSet::new();
        let mut round = Self { partitions, nodes, commands, planned, capacity: CHANGES_IN_FLIGHT_MAX };
        let changing = round.partitions.iter().filter(|partition| round.is_changing(partition)).count();
        round.capacity = round.capacity.saturating_sub(changing);
        round
    }

    /// Whether the members of a partition change now. A change copies nothing while its group has no majority, or while
    /// it waits for a node that is down, or for a replica that has stalled.
    fn is_changing(&self, partition: &PartitionInfo<'_>) -> bool {
        let placement = partition.placement;
        let is_awaited = |id: &NodeId| !self.nodes.is_alive(*id) || self.has_stalled(partition, *id);
        !placement.is_settled()
            && self.has_quorum(partition, placement.members())
            && !placement.replicas.iter().any(is_awaited)
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.capacity > 0
    }

    pub(super) fn is_planned(&self, partition: &PartitionInfo<'_>) -> bool {
        self.planned.contains(&partition.id)
    }

    /// Plans new replicas for a partition.
    pub(super) fn plan_replicas(&mut self, partition: &PartitionInfo<'_>, replicas: Vec<NodeId>) {
        self.nodes.update_loads(&partition.placement.replicas, &replicas);
        self.planned.insert(partition.id);
        self.capacity = self.capacity.saturating_sub(1);
        let generation = partition.placement.generation;
        self.commands.push(Command::PlaceReplicas { partition: partition.id, replicas, generation });
    }

    /// Calls `change` for each partition without a planned change, and plans the replicas that it returns.
    pub(super) fn plan_each(&mut self, change: impl Fn(&Self, &PartitionInfo<'a>) -> Option<Vec<NodeId>>) {
        for index in 0..self.partitions.len() {
            if !self.has_capacity() {
                return;
            }
            let partition = self.partitions[index];
            if self.is_planned(&partition) {
                continue;
            }
            if let Some(replicas) = change(self, &partition) {
                self.plan_replicas(&partition, replicas);
            }
        }
    }

    /// Whether a replica is intact and its node is alive.
    pub(super) fn is_intact(&self, partition: &PartitionInfo<'_>, id: NodeId) -> bool {
        self.nodes.is_alive(id) && !partition.placement.damaged.contains(&id)
    }

    /// Whether a new replica does not catch up: the disk of its node is full, or its leader has reported that.
    pub(super) fn has_stalled(&self, partition: &PartitionInfo<'_>, id: NodeId) -> bool {
        let placement = partition.placement;
        !placement.members().contains(&id)
            && (placement.stalled == Some(id) || self.nodes.get(id).is_some_and(|planned| planned.disk_full))
    }

    /// Whether a majority of `replicas` is intact and alive.
    pub(super) fn has_quorum(&self, partition: &PartitionInfo<'_>, replicas: &[NodeId]) -> bool {
        let intact = replicas.iter().filter(|id| self.is_intact(partition, **id)).count();
        intact * 2 > replicas.len()
    }

    /// Whether a partition has no problems, so that it may be moved for balance.
    pub(super) fn may_rebalance(&self, partition: &PartitionInfo<'_>) -> bool {
        let is_healthy = |id: &NodeId| self.nodes.is_available(*id) && self.is_intact(partition, *id);
        partition.placement.is_settled()
            && !partition.placement.replicas.is_empty()
            && partition.placement.replicas.iter().all(is_healthy)
    }
}

/// Returns `replicas` with `from` replaced by `to`.
pub(super) fn replace_replica(replicas: &[NodeId], from: NodeId, to: NodeId) -> Vec<NodeId> {
    replicas.iter().map(|id| if *id == from { to } else { *id }).collect()
}
