//! Selects the voters of the controller's group.

use crate::limits::CONTROLLER_VOTERS_MAX;
use crate::{Liveness, Metadata, Node};
use std::collections::BTreeSet;
use varve_types::{NodeId, replicas_wanted};

/// Returns the new voters of the controller's group if they should replace `current`: 1, 3 or 5 active nodes,
/// in different racks if possible. Returns `None` if nothing should change, if no majority of the current voters is
/// alive, or if another node that could vote may return soon.
///
/// Existing voters stay if possible. Nodes that are draining, lost or removed are replaced by live ones, and
/// so are dead nodes if there are others. Voters are added in pairs, so that their number remains odd. If nothing else
/// has to change, one voter is replaced if that improves the distribution over racks.
///
/// If there is a choice, the group's `leader` remains a voter.
#[must_use]
pub fn controller_voters(
    metadata: &Metadata,
    liveness: &Liveness,
    current: &BTreeSet<NodeId>,
    leader: NodeId,
) -> Option<BTreeSet<NodeId>> {
    let selection = VoterSelection { metadata, liveness, current, leader };
    if !selection.has_quorum(current) {
        return None;
    }
    let voters = selection.select()?;
    (voters != *current && selection.has_quorum(&voters)).then_some(voters)
}

/// The number of voters that the controller's group should have at least. It counts only live nodes, while
/// [`controller_voters`] may also keep voters that are down.
#[must_use]
pub fn controller_voters_wanted(metadata: &Metadata, liveness: &Liveness) -> usize {
    let is_available = |node: &&Node| node.is_active() && liveness.is_alive(node.id);
    let nodes = metadata.nodes().filter(is_available).count();
    voter_count(nodes)
}

/// The number of voters if this many nodes can vote: 0, 1, 3 or 5.
fn voter_count(nodes: usize) -> usize {
    replicas_wanted(CONTROLLER_VOTERS_MAX, nodes)
}

/// Selects new voters.
struct VoterSelection<'a> {
    metadata: &'a Metadata,
    liveness: &'a Liveness,
    current: &'a BTreeSet<NodeId>,
    leader: NodeId,
}

impl VoterSelection<'_> {
    /// Returns the new voters; `None` if it is better to wait for another node, or there is no active voter.
    fn select(&self) -> Option<BTreeSet<NodeId>> {
        let mut voters: BTreeSet<NodeId> =
            self.current.iter().copied().filter(|id| self.is_active(*id)).collect();
        self.replace_absent(&mut voters);
        let wanted = self.voters_wanted(&voters);
        while voters.len() < wanted
            && let Some(more) = self.best_candidate(&voters)
        {
            voters.insert(more);
        }
        if voters.len().is_multiple_of(2) {
            let has_new_voter = voters.iter().any(|id| !self.current.contains(id));
            if !has_new_voter && self.may_join_soon(&voters) {
                // Another node can soon make the number odd. Until then, the current voters stay.
                return None;
            }
            let removed = self.worst_voter(&voters)?;
            voters.remove(&removed);
        }
        if voters == *self.current {
            self.balance_racks(&mut voters);
        }
        Some(voters)
    }

    /// Replaces voters that have been down for a long time, if other nodes are available.
    fn replace_absent(&self, voters: &mut BTreeSet<NodeId>) {
        for id in self.current.iter().filter(|id| self.liveness.is_absent(**id)) {
            if !voters.remove(id) {
                continue;
            }
            let other = self.best_candidate(voters);
            voters.insert(other.unwrap_or(*id));
        }
    }

    /// Returns the number of voters that the cluster should have, which is odd. It counts the nodes that are alive or
    /// may return soon.
    fn voters_wanted(&self, voters: &BTreeSet<NodeId>) -> usize {
        let is_expected = |node: &&Node| !self.liveness.is_absent(node.id) || voters.contains(&node.id);
        let nodes = self.metadata.nodes().filter(|node| node.is_active()).filter(is_expected).count();
        voter_count(nodes)
    }

    /// Replaces a voter by a node in a rack with at least two voters fewer, while all voters are alive. This strictly
    /// reduces the sum of the squared numbers per rack, so repeated selections terminate.
    fn balance_racks(&self, voters: &mut BTreeSet<NodeId>) {
        if !voters.iter().all(|id| self.liveness.is_alive(*id)) {
            return;
        }
        let (Some(from), Some(to)) = (self.worst_voter(voters), self.best_candidate(voters)) else { return };
        let is_better = self.in_rack(to, voters) + 2 <= self.in_rack(from, voters);
        if is_better && !self.liveness.full.contains(&to) {
            voters.remove(&from);
            voters.insert(to);
        }
    }

    /// Returns the best node for another voter: alive, with space on its disk and not in maintenance if possible, and
    /// in a rack with few voters.
    fn best_candidate(&self, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
        let is_available = |node: &&Node| node.is_active() && self.liveness.is_alive(node.id);
        let free = self.metadata.nodes().filter(is_available).map(|node| node.id);
        let free = free.filter(|id| !voters.contains(id));
        free.min_by_key(|id| (self.liveness.full.contains(id), self.in_rack(*id, voters), *id))
    }

    /// Returns the voter to remove: a dead or new one, or one in a rack with many voters.
    fn worst_voter(&self, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
        voters.iter().copied().max_by_key(|id| {
            let is_new = !self.current.contains(id);
            let is_down = !self.liveness.is_alive(*id);
            let in_rack = self.in_rack(*id, voters);
            (self.liveness.is_absent(*id), is_new, is_down, in_rack, *id != self.leader, *id)
        })
    }

    /// Whether another node that could vote may return soon.
    fn may_join_soon(&self, voters: &BTreeSet<NodeId>) -> bool {
        let may_return = |id: NodeId| !self.liveness.is_alive(id) && !self.liveness.is_absent(id);
        let mut free = self.metadata.nodes().filter(|node| !voters.contains(&node.id));
        free.any(|node| node.is_active() && may_return(node.id))
    }

    /// The number of voters in the rack of a node.
    fn in_rack(&self, id: NodeId, voters: &BTreeSet<NodeId>) -> usize {
        let rack = |id: NodeId| self.metadata.node(id).map(|node| &node.rack);
        voters.iter().filter(|voter| rack(**voter) == rack(id)).count()
    }

    fn is_active(&self, id: NodeId) -> bool {
        self.metadata.node(id).is_some_and(Node::is_active)
    }

    fn has_quorum(&self, voters: &BTreeSet<NodeId>) -> bool {
        let lost = |id: NodeId| self.metadata.node(id).is_none_or(Node::is_lost);
        let alive = voters.iter().filter(|id| self.liveness.is_alive(**id) && !lost(**id)).count();
        alive * 2 > voters.len()
    }
}
