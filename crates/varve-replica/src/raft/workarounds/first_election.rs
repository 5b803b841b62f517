//! The first election of a new group.
//!
//! If all voters of a new group started an election at the same time, they would split the votes and wait for an
//! election timeout before each further attempt. The designated first leader therefore initializes the group and
//! campaigns; the others only do so if it fails.

use crate::raft::group::{RaftGroup, running};
use crate::raft::types::Types;
use crate::settings::RaftSettings;
use openraft::errors::{InitializeError, RaftError};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use varve_types::NodeId;

/// Attempts of a new group's first leader to get elected before the election timeout takes over, and the first pause
/// between them. Each pause is 1.5 times as long as the previous one, because thousands of groups may start at the same
/// time.
const CAMPAIGNS_MAX: usize = 9;
const CAMPAIGN_PAUSE: Duration = Duration::from_millis(20);

type InitializeResult = Result<(), RaftError<Types, InitializeError<Types>>>;

impl RaftGroup {
    /// Initializes the group if it is new, and lets its designated first leader campaign.
    pub(crate) async fn start_first_election(
        self: &Arc<Self>,
        settings: &RaftSettings,
        is_new: bool,
    ) -> InitializeResult {
        let first_leader = settings.first_leader.filter(|_| is_new);
        if first_leader.is_some_and(|first| first != self.node()) {
            let initialized = initialize_after_timeout(Arc::downgrade(self), settings.voters.clone());
            drop(varve_env::spawn_task(initialized));
            return Ok(());
        }
        self.initialize(&settings.voters).await?;
        if first_leader.is_some() {
            drop(varve_env::spawn_task(campaign(Arc::downgrade(self))));
        }
        Ok(())
    }

    /// Initializes a new group, if this node is one of its voters and has an empty log.
    async fn initialize(&self, voters: &BTreeSet<NodeId>) -> InitializeResult {
        if !voters.contains(&self.node()) || self.log().last_log_id().is_some() {
            return Ok(());
        }
        let members: BTreeMap<u64, ()> = voters.iter().map(|node| (node.get(), ())).collect();
        match self.raft().initialize(members).await {
            // Another voter was faster, or this one has already voted: the group exists.
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            result => result,
        }
    }
}

/// Starts elections in a new group until it has a leader: the other voters may not have opened their replicas yet.
/// After some attempts, the election timeout takes over.
async fn campaign(group: Weak<RaftGroup>) {
    let mut pause = CAMPAIGN_PAUSE;
    for _ in 0..CAMPAIGNS_MAX {
        tokio::time::sleep(pause).await;
        pause = pause * 3 / 2;
        let Some(group) = running(&group) else { return };
        if group.leader().is_some() {
            return;
        }
        // A pre-vote: without a majority that would grant its vote, the term does not increase.
        drop(group.raft().trigger().elect(true).await);
    }
}

/// Initializes a new group if its designated first leader has not done so in time.
async fn initialize_after_timeout(group: Weak<RaftGroup>, voters: BTreeSet<NodeId>) {
    let Some((mut leadership, timeout)) =
        group.upgrade().map(|group| (group.leadership(), group.timing.election_max()))
    else {
        return;
    };
    let has_leader = leadership.wait_for(|observed| observed.leader.is_some());
    if tokio::time::timeout(timeout, has_leader).await.is_ok() {
        return;
    }
    let Some(group) = running(&group) else { return };
    if let Err(error) = group.initialize(&voters).await {
        tracing::warn!(partition = %group.id(), %error, "cannot initialize the new group");
    }
}
