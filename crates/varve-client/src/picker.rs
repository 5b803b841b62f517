//! Chooses the server for a call to a partition.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The available servers of a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionServers {
    /// The leader, if it and its address are known.
    pub leader: Option<PartitionServer>,
    /// The other replicas with known addresses.
    pub followers: Vec<PartitionServer>,
}

impl PartitionServers {
    /// Keeps the servers that match.
    pub(crate) fn filtered(&self, matches: impl Fn(&&PartitionServer) -> bool) -> Self {
        Self {
            leader: self.leader.as_ref().filter(&matches).cloned(),
            followers: self.followers.iter().filter(&matches).cloned().collect(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.leader.is_none() && self.followers.is_empty()
    }
}

/// A server with a replica of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionServer {
    /// Its address as host:port.
    pub addr: Arc<str>,
    /// Its rack or zone; empty if none is configured.
    pub rack: Arc<str>,
    /// Outstanding calls from this client, including streams.
    pub outstanding: usize,
}

/// Chooses a server for each call. Since each call is a new choice, calls follow a leader change.
pub trait Picker: Send + Sync + Debug {
    /// Returns the server to call, or `None` if none is suitable.
    fn pick<'a>(&self, servers: &'a PartitionServers) -> Option<&'a PartitionServer>;
}

/// Picks the leader, so that reads return the latest records. Linearizable reads always go to the leader.
#[derive(Debug, Clone, Copy, Default)]
pub struct PickLeader;

impl Picker for PickLeader {
    fn pick<'a>(&self, servers: &'a PartitionServers) -> Option<&'a PartitionServer> {
        servers.leader.as_ref()
    }
}

/// Picks the followers in turn, and the leader if there are none. This keeps read load off the leader.
#[derive(Debug, Default)]
pub struct PickFollower {
    turn: AtomicUsize,
}

impl Picker for PickFollower {
    fn pick<'a>(&self, servers: &'a PartitionServers) -> Option<&'a PartitionServer> {
        if servers.followers.is_empty() {
            return servers.leader.as_ref();
        }
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        servers.followers.get(turn % servers.followers.len())
    }
}

/// Picks the follower with the fewest outstanding calls from this client, in turn among equals, and the
/// leader if there are no followers. Suits reads with very different costs.
#[derive(Debug, Default)]
pub struct PickFewestOutstanding {
    turn: AtomicUsize,
}

impl Picker for PickFewestOutstanding {
    fn pick<'a>(&self, servers: &'a PartitionServers) -> Option<&'a PartitionServer> {
        let fewest = servers.followers.iter().map(|server| server.outstanding).min();
        let Some(fewest) = fewest else { return servers.leader.as_ref() };
        let mut idlest = servers.followers.iter().filter(|server| server.outstanding == fewest);
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        idlest.nth(turn % idlest.clone().count())
    }
}

/// Picks a replica in the same rack if there is one, and otherwise any.
/// [`ClientBuilder::rack`](crate::ClientBuilder::rack) configures it.
#[derive(Debug)]
pub struct PickNearest {
    rack: String,
    picker: Arc<dyn Picker>,
}

impl PickNearest {
    /// `picker` chooses among the replicas of this rack, or among all if the rack has none.
    #[must_use]
    pub fn new(rack: impl Into<String>, picker: Arc<dyn Picker>) -> Self {
        Self { rack: rack.into(), picker }
    }
}

impl Picker for PickNearest {
    fn pick<'a>(&self, servers: &'a PartitionServers) -> Option<&'a PartitionServer> {
        let is_near = |server: &&PartitionServer| *server.rack == *self.rack;
        let near = servers.filtered(is_near);
        let Some(picked) = self.picker.pick(&near) else { return self.picker.pick(servers) };
        servers.leader.iter().chain(&servers.followers).find(|server| server.addr == picked.addr)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server given as `name@rack`, with a number of outstanding calls.
    fn server(text: &str, outstanding: usize) -> PartitionServer {
        let (addr, rack) = text.split_once('@').unwrap_or((text, ""));
        PartitionServer { addr: addr.into(), rack: rack.into(), outstanding }
    }

    fn servers(leader: Option<&str>, followers: &[&str]) -> PartitionServers {
        PartitionServers {
            leader: leader.map(|leader| server(leader, 0)),
            followers: followers.iter().map(|follower| server(follower, 0)).collect(),
        }
    }

    fn picked(picker: &dyn Picker, servers: &PartitionServers, times: usize) -> Vec<String> {
        let pick = |_| picker.pick(servers).map_or_else(String::new, |server| server.addr.to_string());
        (0..times).map(pick).collect()
    }

    #[test]
    fn leader_only() {
        assert_eq!(picked(&PickLeader, &servers(Some("a"), &["b"]), 2), ["a", "a"]);
        assert!(PickLeader.pick(&servers(None, &["b"])).is_none());
    }

    #[test]
    fn follower_picks_in_turn_or_the_leader() {
        let picker = PickFollower::default();
        assert_eq!(picked(&picker, &servers(Some("a"), &["b", "c"]), 4), ["b", "c", "b", "c"]);
        assert_eq!(picked(&picker, &servers(Some("a"), &[]), 1), ["a"]);
        assert!(picker.pick(&servers(None, &[])).is_none());
    }

    #[test]
    fn fewest_outstanding_picks_equals_in_turn() {
        let picker = PickFewestOutstanding::default();
        let mut three = servers(Some("a"), &["b", "c", "d"]);
        three.followers[0].outstanding = 3;
        three.followers[1].outstanding = 2;
        three.followers[2].outstanding = 2;
        assert_eq!(picked(&picker, &three, 4), ["c", "d", "c", "d"]);
        three.followers[2].outstanding = 4;
        assert_eq!(picked(&picker, &three, 2), ["c", "c"]);
        assert_eq!(picked(&picker, &servers(Some("a"), &[]), 1), ["a"]);
        assert!(picker.pick(&servers(None, &[])).is_none());
    }

    #[test]
    fn nearest_prefers_its_rack() {
        let picker = || PickNearest::new("x", Arc::new(PickFollower::default()));
        let near = |leader, followers: &[&str]| picked(&picker(), &servers(Some(leader), followers), 3);
        assert_eq!(near("a@x", &["b@x", "c@y", "d@x"]), ["b", "d", "b"]);
        assert_eq!(near("a@x", &["b@y", "c@y"]), ["a", "a", "a"]);
        assert_eq!(near("a@y", &["b@y", "c@z"]), ["b", "c", "b"]);
        assert_eq!(near("a@y", &[]), ["a", "a", "a"]);
        assert!(picker().pick(&servers(None, &[])).is_none());
    }

    #[test]
    fn nearest_uses_another_picker_within_the_rack() {
        let picker = PickNearest::new("x", Arc::new(PickFewestOutstanding::default()));
        let mut both = servers(Some("a@x"), &["b@x", "c@x", "d@y"]);
        both.followers[0].outstanding = 1;
        assert_eq!(picked(&picker, &both, 2), ["c", "c"]);
    }
}
