//! Checks of a cluster after all planned changes have completed.

use crate::world::World;
use std::collections::{BTreeMap, BTreeSet};
use varve_controller::{NodeState, Placement};
use varve_types::{NodeId, PartitionId, replicas_wanted};

/// The permitted difference, as in the planner.
fn slack(mean: usize, min: usize) -> usize {
    (mean / 20).max(min)
}

impl World {
    /// Checks the placement of all partitions. Groups without a quorum are skipped, because they cannot change.
    pub(crate) fn check_settled(&self) {
        assert_eq!(self.plan(), [], "there are more changes");
        let mut all_have_quorum = true;
        for (id, placement) in self.metadata.placements() {
            assert!(!self.metadata.was_deleted(id));
            if self.has_quorum(id, &self.groups[&id].members) {
                self.check_partition(id, placement);
            } else {
                all_have_quorum = false;
            }
        }
        self.check_nodes(all_have_quorum);
        if all_have_quorum {
            self.check_balance();
        }
    }

    fn check_partition(&self, id: PartitionId, placement: &Placement) {
        assert!(placement.is_settled(), "{id}: {placement:?}");
        assert!(
            placement.initial.is_empty(),
            "{id}: a node with an empty disk could start as an initial voter"
        );
        let members: BTreeSet<NodeId> = placement.replicas.iter().copied().collect();
        assert_eq!(members, self.groups[&id].members, "{id}");
        assert_eq!(members.len(), placement.replicas.len(), "{id}: a node has two replicas");
        for node in &placement.replicas {
            let state = self.metadata.node(*node).unwrap().state;
            assert_eq!(state, NodeState::Active, "{id} has a replica on {node}");
        }
        let wanted = replicas_wanted(self.factor(id) as u32, self.active().len());
        assert!(placement.replicas.len() >= wanted, "{id} has too few replicas: {placement:?}");
        assert!(placement.replicas.len() <= self.factor(id), "{id} has too many replicas: {placement:?}");
        if placement.replicas.len() > 1 {
            assert!(placement.damaged.is_empty(), "{id} has a damaged replica: {placement:?}");
        }
        self.check_racks(id, placement);
    }

    /// Checks that no move of a single replica improves the distribution over racks.
    fn check_racks(&self, id: PartitionId, placement: &Placement) {
        let before = self.rack_score(&placement.replicas);
        if !placement.damaged.is_empty() {
            return;
        }
        for index in 0..placement.replicas.len() {
            for node in self.active().difference(&placement.replicas.iter().copied().collect()) {
                let mut other = placement.replicas.clone();
                other[index] = *node;
                assert!(self.rack_score(&other) >= before, "{id}: {other:?} is better than {placement:?}");
            }
        }
    }

    fn check_nodes(&self, all_have_quorum: bool) {
        for node in self.metadata.nodes().filter(|node| !node.is_active()) {
            let replicas = self.hosted_by(node.id).count();
            assert!(
                !all_have_quorum || self.voters.contains(&node.id),
                "{node:?} was not removed, and has {replicas} replicas"
            );
        }
        for (topic, described) in self.metadata.topics() {
            for (number, id) in (0..).zip(&described.partitions) {
                assert_eq!(self.metadata.partition_name(*id), Some((topic, number)));
            }
        }
    }

    /// Checks that the loads of all nodes differ by no more than the slack, unless racks prevent it.
    fn check_balance(&self) {
        if self.active().is_empty()
            || self.metadata.placements().any(|(_, placement)| !placement.damaged.is_empty())
        {
            return;
        }
        let replicas = self.replicas_per_node();
        let leaders = self.leaderships_per_node();
        let most = replicas.values().max().unwrap();
        let least = replicas.values().min().unwrap();
        let mean = replicas.values().sum::<usize>() / replicas.len();
        if self.racks().len() == 1 {
            assert!(most - least <= slack(mean, 2), "{replicas:?}");
        }
        let mean = leaders.values().sum::<usize>() / leaders.len();
        for (id, placement) in self.metadata.placements() {
            for node in &placement.replicas {
                let current = leaders[&placement.replicas[0]];
                let other = leaders[node];
                assert!(
                    current <= other + slack(mean, 1),
                    "another leader of {id} would be better: {leaders:?}"
                );
            }
        }
    }

    pub(crate) fn replicas_per_node(&self) -> BTreeMap<NodeId, usize> {
        self.count_per_node(|placement| placement.replicas.clone())
    }

    /// Counts the partitions for which each node is the preferred leader.
    pub(crate) fn leaderships_per_node(&self) -> BTreeMap<NodeId, usize> {
        self.count_per_node(|placement| placement.preferred_leader().into_iter().collect())
    }

    /// Counts how often each node occurs in the lists that `nodes_of` returns. All active nodes are included.
    fn count_per_node(&self, nodes_of: impl Fn(&Placement) -> Vec<NodeId>) -> BTreeMap<NodeId, usize> {
        let mut counts: BTreeMap<_, _> = self.active().into_iter().map(|id| (id, 0)).collect();
        for (_, placement) in self.metadata.placements() {
            for node in nodes_of(placement) {
                *counts.entry(node).or_default() += 1;
            }
        }
        counts
    }

    pub(crate) fn active(&self) -> BTreeSet<NodeId> {
        self.metadata.nodes().filter(|node| node.is_active()).map(|node| node.id).collect()
    }

    fn racks(&self) -> BTreeSet<&str> {
        self.metadata.nodes().filter(|node| node.is_active()).map(|node| node.rack.as_str()).collect()
    }

    pub(crate) fn factor(&self, id: PartitionId) -> usize {
        let (topic, _) = self.metadata.partition_name(id).unwrap();
        self.metadata.topic(topic).unwrap().replication_factor as usize
    }

    /// Returns the sum of the squared numbers of replicas per rack. Lower is better.
    pub(crate) fn rack_score(&self, replicas: &[NodeId]) -> usize {
        let mut shares: BTreeMap<&str, usize> = BTreeMap::new();
        for node in replicas {
            *shares.entry(&self.metadata.node(*node).unwrap().rack).or_default() += 1;
        }
        shares.values().map(|share| share * share).sum()
    }
}
