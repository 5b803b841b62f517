//! A copy of the list of members, which can be read without waiting.

use std::sync::{PoisonError, RwLock};

use tokio::sync::watch;

use crate::Member;

/// The last known members and their version, for callers that do not wait for serf's locks.
#[derive(Debug)]
pub(crate) struct MemberTable {
    members: RwLock<Vec<Member>>,
    version: watch::Sender<u64>,
    /// Serializes updates, so that an older state never replaces a newer one.
    updating: tokio::sync::Mutex<()>,
}

impl MemberTable {
    pub(crate) fn new() -> Self {
        Self {
            members: RwLock::new(Vec::new()),
            version: watch::Sender::new(0),
            updating: tokio::sync::Mutex::new(()),
        }
    }

    /// All members, sorted by name.
    pub(crate) fn members(&self) -> Vec<Member> {
        self.members.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// One member.
    pub(crate) fn member(&self, name: &str) -> Option<Member> {
        let members = self.members.read().unwrap_or_else(PoisonError::into_inner);
        members.binary_search_by(|member| member.name.as_str().cmp(name)).ok().map(|at| members[at].clone())
    }

    /// Watches the version.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    /// Updates the table to the result of `members`. The version rises only if something changed.
    pub(crate) async fn refresh_from(&self, members: impl Future<Output = Vec<Member>>) {
        let _one_at_a_time = self.updating.lock().await;
        let mut seen = members.await;
        seen.sort_by(|a, b| a.name.cmp(&b.name));
        self.update(seen);
    }

    fn update(&self, mut seen: Vec<Member>) {
        let mut members = self.members.write().unwrap_or_else(PoisonError::into_inner);
        for member in &mut seen {
            if let Ok(at) = members.binary_search_by(|old| old.name.cmp(&member.name))
                && members[at].status == member.status
            {
                member.status_since = members[at].status_since;
            }
        }
        if *members == seen {
            return;
        }
        log_differences(&members, &seen);
        *members = seen;
        drop(members);
        self.version.send_modify(|version| *version += 1);
    }
}

fn log_differences(before: &[Member], now: &[Member]) {
    for member in now {
        let old = before.iter().find(|old| old.name == member.name);
        if old.is_none_or(|old| old.status != member.status || old.gossip_addr != member.gossip_addr) {
            let Member { name, gossip_addr, status, .. } = member;
            tracing::info!(%name, %gossip_addr, %status, "gossip: member changed");
        }
    }
    for member in before.iter().filter(|old| now.iter().all(|member| member.name != old.name)) {
        tracing::info!(name = %member.name, "gossip: removed an old member");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::*;
    use crate::{MemberStatus, Tags};

    #[test]
    fn the_time_of_a_status_is_when_it_was_first_seen() {
        let table = MemberTable::new();
        let started = Instant::now();
        let update = |seconds, status| {
            let name = "a".to_owned();
            let gossip_addr = "10.0.0.1:8401".parse().unwrap();
            let status_since = started + Duration::from_secs(seconds);
            table.update(vec![Member { name, gossip_addr, tags: Tags::new(), status, status_since }]);
            table.members()[0].status_since.duration_since(started).as_secs()
        };
        assert_eq!([1, 2].map(|seconds| update(seconds, MemberStatus::Alive)), [1, 1]);
        assert_eq!([3, 4].map(|seconds| update(seconds, MemberStatus::Failed)), [3, 3]);
        assert_eq!(*table.changes().borrow(), 2, "the time alone is no change");
    }
}
