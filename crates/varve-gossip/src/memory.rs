//! In-memory membership for simulation and tests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::{Member, MemberStatus, Membership, SetTagsError, Tags};

/// Members in one process that see each other immediately, deterministically and without sockets.
///
/// Tests can make members fail, restart, and lose contact. A member does not learn about others that it
/// cannot see: their tags stay as last seen, and unknown names stay unknown.
#[derive(Clone, Debug, Default)]
pub struct MemoryNetwork {
    nodes: Arc<Mutex<BTreeMap<String, Node>>>,
}

#[derive(Debug)]
struct Node {
    /// The member as this node publishes it.
    member: Member,
    /// Whether it is running.
    up: bool,
    /// Only nodes in the same group see each other.
    group: usize,
    /// The members as it sees them.
    view: BTreeMap<String, Member>,
    version: watch::Sender<u64>,
}

impl MemoryNetwork {
    /// Creates a network without members.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a member, or restarts a stopped one, possibly at another address. All others see it immediately.
    pub fn join(&self, name: impl Into<String>, gossip_addr: SocketAddr, tags: Tags) -> MemoryMembership {
        let name = name.into();
        let status = MemberStatus::Alive;
        let status_since = Instant::now();
        let member = Member { name: name.clone(), gossip_addr, tags, status, status_since };
        let mut nodes = self.lock();
        let group = nodes.get(&name).map_or(0, |node| node.group);
        let view = BTreeMap::from([(name.clone(), member.clone())]);
        let node = Node { member, up: true, group, view, version: watch::Sender::new(0) };
        nodes.insert(name.clone(), node);
        update_views(&mut nodes);
        MemoryMembership { name, network: self.clone() }
    }

    /// Crashes a member: the others see it as failed, and it learns nothing more.
    pub fn fail(&self, name: &str) {
        self.change(name, |node| node.up = false);
    }

    /// Separates these members from all others. They still see each other. Existing partitions remain.
    pub fn partition(&self, names: &[&str]) {
        let names: BTreeSet<_> = names.iter().copied().collect();
        let mut nodes = self.lock();
        let group = nodes.values().map(|node| node.group).max().unwrap_or(0) + 1;
        let cut_off = nodes.iter_mut().filter(|(name, _)| names.contains(name.as_str()));
        cut_off.for_each(|(_, node)| node.group = group);
        update_views(&mut nodes);
    }

    /// Removes all partitions.
    pub fn heal(&self) {
        let mut nodes = self.lock();
        nodes.values_mut().for_each(|node| node.group = 0);
        update_views(&mut nodes);
    }

    fn change(&self, name: &str, change: impl FnOnce(&mut Node)) {
        let mut nodes = self.lock();
        if let Some(node) = nodes.get_mut(name) {
            change(node);
        }
        update_views(&mut nodes);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Node>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A member of a [`MemoryNetwork`]. Clones refer to the same member.
#[derive(Clone, Debug)]
pub struct MemoryMembership {
    name: String,
    network: MemoryNetwork,
}

impl MemoryMembership {
    fn with_node<T>(&self, f: impl FnOnce(&mut Node) -> T) -> T {
        let mut nodes = self.network.lock();
        f(nodes.get_mut(&self.name).expect("members are never removed from the network"))
    }
}

impl Membership for MemoryMembership {
    fn local(&self) -> Member {
        self.with_node(|node| node.member.clone())
    }

    fn members(&self) -> Vec<Member> {
        self.with_node(|node| node.view.values().cloned().collect())
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.with_node(|node| node.version.subscribe())
    }

    fn set_tags(&self, tags: Tags) -> BoxFuture<'_, Result<(), SetTagsError>> {
        async move {
            let is_running = self.with_node(|node| node.up && node.member.is_alive());
            if !is_running {
                return Err(SetTagsError::Stopped);
            }
            self.network.change(&self.name, |node| node.member.tags = tags);
            Ok(())
        }
        .boxed()
    }

    fn announce_stop(&self) -> BoxFuture<'_, ()> {
        async move {
            if self.local().is_alive() {
                self.network.change(&self.name, |node| node.member.set_status(MemberStatus::Stopped));
            }
        }
        .boxed()
    }

    fn leave(&self) -> BoxFuture<'_, ()> {
        async move { self.network.change(&self.name, |node| node.member.set_status(MemberStatus::Left)) }
            .boxed()
    }

    fn shutdown(&self) -> BoxFuture<'_, ()> {
        async move { self.network.fail(&self.name) }.boxed()
    }
}

impl Member {
    fn set_status(&mut self, status: MemberStatus) {
        (self.status, self.status_since) = (status, Instant::now());
    }
}

/// Updates the view of each running node.
fn update_views(nodes: &mut BTreeMap<String, Node>) {
    let published: Vec<_> = nodes.values().map(|node| (node.member.clone(), node.up, node.group)).collect();
    for (name, node) in nodes.iter_mut().filter(|(_, node)| node.up) {
        let mut view = node.view.clone();
        for (member, up, group) in &published {
            if member.name == *name || (*up && *group == node.group) {
                view.insert(member.name.clone(), member.clone());
            } else if let Some(last_seen) = view.get_mut(&member.name).filter(|seen| seen.is_alive()) {
                last_seen.set_status(MemberStatus::Failed);
            }
        }
        if view != node.view {
            node.view = view;
            node.version.send_modify(|version| *version += 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;

    fn three() -> (MemoryNetwork, [MemoryMembership; 3]) {
        let network = MemoryNetwork::new();
        let join = |name: &str| network.join(name, "10.0.0.1:8401".parse().unwrap(), Tags::new());
        let nodes = [join("a"), join("b"), join("c")];
        (network, nodes)
    }

    fn seen(by: &MemoryMembership) -> String {
        let members = by.members();
        members
            .iter()
            .map(|member| format!("{} {}", member.name, member.status))
            .collect::<Vec<_>>()
            .join(", ")
    }

    #[test]
    fn members_see_failures() {
        let (network, [a, b, c]) = three();
        assert_eq!(seen(&a), "a alive, b alive, c alive");
        let changes = a.changes();
        network.fail("c");
        assert_eq!(seen(&a), "a alive, b alive, c failed");
        assert!(changes.has_changed().unwrap());
        assert_eq!(seen(&c), "a alive, b alive, c alive", "a node that is down learns nothing");
        network.fail("b");
        assert_eq!(block_on(b.set_tags(Tags::new())), Err(SetTagsError::Stopped));
    }

    #[test]
    fn partitioned_members_learn_nothing() {
        let (network, [a, b, _c]) = three();
        network.partition(&["b"]);
        assert_eq!(seen(&a), "a alive, b failed, c alive");
        assert_eq!(seen(&b), "a failed, b alive, c failed");
        let tags = Tags::try_from([("rack", "r1")]).unwrap();
        block_on(b.set_tags(tags.clone())).unwrap();
        assert_eq!(a.members()[1].tags, Tags::new());
        assert_eq!(b.local().tags, tags);
        network.heal();
        assert_eq!(seen(&a), "a alive, b alive, c alive");
        assert_eq!(a.members()[1].tags, tags);
    }

    #[test]
    fn a_member_that_left_can_return_at_another_address() {
        let (network, [a, b, c]) = three();
        block_on(b.leave());
        block_on(b.shutdown());
        block_on(c.shutdown());
        assert_eq!(seen(&a), "a alive, b left, c failed");
        let again = network.join("c", "10.0.0.9:8401".parse().unwrap(), Tags::new());
        assert_eq!(seen(&a), "a alive, b left, c alive");
        assert_eq!(a.members()[2].gossip_addr, "10.0.0.9:8401".parse().unwrap());
        assert_eq!(seen(&again), "a alive, c alive", "a new member does not see those that left before");
    }

    #[test]
    fn an_announced_stop_is_no_failure() {
        let (network, [a, _b, c]) = three();
        block_on(c.announce_stop());
        assert_eq!(seen(&a), "a alive, b alive, c stopped");
        block_on(c.shutdown());
        assert_eq!(seen(&a), "a alive, b alive, c stopped");
        network.join("c", "10.0.0.1:8401".parse().unwrap(), Tags::new());
        assert_eq!(seen(&a), "a alive, b alive, c alive");
    }

    #[test]
    fn the_version_only_rises_with_changes() {
        let (network, [a, ..]) = three();
        let changes = a.changes();
        network.heal();
        assert!(!changes.has_changed().unwrap());
    }
}
