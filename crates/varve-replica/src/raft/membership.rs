//! The members of a group: changing them, transferring leadership, and the encoding of a membership in log entries.

use super::commands::wait_durable;
use super::group::RaftGroup;
use super::messages::{PeerError, Request, Response};
use super::types::{RaftMembership, RaftVote, Types, from_raft, to_raft};
use super::workarounds::slow_votes::VOTE_TIMEOUT;
use crate::{FollowerState, RaftGroupError};
use bytes::{Buf, BufMut, Bytes};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason, ForwardToLeader, RaftError};
use openraft::impls::leader_id_std::LeaderId;
use openraft::raft::{VoteRequest, VoteResponse};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedRwLockReadGuard, oneshot};
use tokio::time::Instant;
use varve_storage::{Entry, LogId, PartitionLog, StoredMembership, Vote, VoteStore};
use varve_types::{Index, NodeId, Term};

/// How long a voter may take to get the entries that are committed, before leadership is transferred to it. A number of
/// entries would not tell how long the transfer takes: an entry can have megabytes, and a disk can be slow.
const TRANSFER_LAG_MAX: Duration = Duration::from_millis(250);
/// How long a former leader waits for the outcome of a membership change.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a new member may take to answer whether it can vote.
const CAN_VOTE_TIMEOUT: Duration = Duration::from_secs(1);

/// The objection of a member that was named as lost.
const NOT_LOST: &str = "is not lost: it answers";

/// How long a membership change is retried if the leader is not ready for it, and the pause between attempts.
const RETRY_TIME_MAX: Duration = Duration::from_secs(2);
const CHANGE_RETRY_PAUSE: Duration = Duration::from_millis(10);

impl RaftGroup {
    /// The replication state of the other members. Empty unless this replica leads.
    pub(crate) fn followers(&self) -> BTreeMap<NodeId, FollowerState> {
        let Some(term) = self.leading() else { return BTreeMap::new() };
        let last = self.log().last_log_id().map(|last| last.index);
        let metrics = self.raft_data_metrics.borrow_watched();
        let Some(replication) = &metrics.replication else { return BTreeMap::new() };
        let now = self.peers().failure_detector().now();
        let mut followers = BTreeMap::new();
        for (node, matched) in replication.iter().filter(|(node, _)| **node != self.node().get()) {
            let matched = matched.as_ref().map(|log_id| Index::new(log_id.index));
            let answered = self.member_contacts.last_answer(NodeId::new(*node), term);
            let state = FollowerState {
                matched,
                lag_entries: lag_entries(last, matched),
                silent_for: answered.map(|answered| now.saturating_sub(answered)),
            };
            followers.insert(NodeId::new(*node), state);
        }
        followers
    }

    /// Makes another voter the leader: `to`, or the reachable voter with the most entries. No entries are accepted until
    /// that voter has the whole log, so it must first show that it keeps up.
    pub(crate) async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<(), RaftGroupError> {
        let term = self.require_leadership()?;
        if to == Some(self.node()) {
            return Ok(());
        }
        let voters = self.members().voters;
        let is_eligible = |(node, state): &(NodeId, FollowerState)| {
            let answers = state.silent_for.is_some_and(|silent| silent < self.timing.quorum_loss_max());
            to.is_none_or(|to| to == *node) && voters.contains(node) && answers
        };
        let eligible = self.followers().into_iter().filter(is_eligible);
        let Some((to, _)) = eligible.min_by_key(|(_, state)| state.lag_entries) else {
            let reason = "the new leader must be a voter that responds".to_owned();
            return Err(RaftGroupError::Refused { reason });
        };
        // Not the end of the log: a majority has the committed entries, so even on slow disks one voter passes at once.
        let committed = self.state().borrow().next_index.prev();
        let Ok(matched) = tokio::time::timeout(TRANSFER_LAG_MAX, self.wait_matched(to, committed)).await
        else {
            let reason = format!("the replica on node {to} is too far behind: wait until it has caught up");
            return Err(RaftGroupError::Refused { reason });
        };
        matched?;
        if self.leading() != Some(term) {
            return Err(self.leadership_error());
        }
        self.idle_heartbeats().stop(term);
        self.raft().trigger().transfer_leader(to.get()).await.map_err(|_| RaftGroupError::Stopped)
    }

    /// Adds a learner, unless the node is a member, and waits until it has caught up: until it replicates within one
    /// election timeout all entries that were in the log when a round began (Ongaro's thesis, 4.2.1), and can vote.
    pub(crate) async fn add_learner(&self, node: NodeId) -> Result<(), RaftGroupError> {
        let term = self.require_leadership()?;
        let members = self.members();
        let is_member = members.voters.contains(&node) || members.learners.contains(&node);
        if !is_member || !members.committed {
            self.change(term, ChangeMembers::AddNodes(BTreeMap::from([(node.get(), ())]))).await?;
        }
        loop {
            let began = Instant::now();
            let end = self.log().last_log_id().map(|last| last.index);
            tokio::select! {
                biased;
                caught_up = self.wait_entries_and_files(node, end) => caught_up?,
                () = self.leadership_lost(term) => return Err(self.leadership_error()),
            }
            let is_caught_up = began.elapsed() < Duration::from_millis(self.timing.election_ms);
            if is_caught_up && self.can_vote(node, term).await {
                return Ok(());
            }
            tokio::time::sleep(CHANGE_RETRY_PAUSE).await;
        }
    }

    /// Returns once a member has acknowledged all entries up to `end`, and has all archive files.
    async fn wait_entries_and_files(&self, node: NodeId, end: Option<Index>) -> Result<(), RaftGroupError> {
        self.wait_matched(node, end).await?;
        self.wait_for_files(&BTreeSet::from([node])).await;
        Ok(())
    }

    /// Whether a member answers requests for its vote, with any result. One that rejoins the group rejects them until
    /// it has rejoined. If it became a voter before that, and this leader was lost, the other voters might never have
    /// a majority.
    async fn can_vote(&self, node: NodeId, term: Term) -> bool {
        let leader_id = LeaderId { term: term.get(), voted_for: self.node().get() };
        let vote = RaftVote { leader_id, committed: false };
        // A pre-vote changes nothing on the other node.
        let question =
            Request::PreVote(VoteRequest { vote, last_log_id: None, leadership_transfer_from: None });
        let answer = tokio::time::timeout(CAN_VOTE_TIMEOUT, self.call(node, question)).await;
        matches!(answer, Ok(Ok(Response::Vote(_))))
    }

    /// Replaces the set of voters at once. New voters must be members with entries. Removed voters leave the group. If
    /// the new set is smaller, this first waits until a majority of it has caught up. The same call completes a joint
    /// change that a former leader has left half done.
    pub(crate) async fn change_voters(&self, voters: &BTreeSet<NodeId>) -> Result<(), RaftGroupError> {
        let term = self.require_leadership()?;
        let members = self.members();
        let followers = self.followers();
        if members.voters == *voters && !members.changing && members.committed {
            return Ok(());
        }
        let is_empty = |node: &NodeId| followers.get(node).is_none_or(|state| state.matched.is_none());
        if let Some(empty) = voters.difference(&members.voters).find(|node| is_empty(node)) {
            return Err(RaftGroupError::Refused {
                reason: format!("node {empty} has no entries of the log yet: add it as a learner first"),
            });
        }
        if voters.len() < members.voters.len() && !members.changing {
            tokio::select! {
                biased;
                caught_up = self.wait_majority_caught_up(voters) => caught_up?,
                () = self.leadership_lost(term) => return Err(self.leadership_error()),
            }
        }
        let voters: BTreeSet<u64> = voters.iter().map(|node| node.get()).collect();
        self.change(term, ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Returns once a majority of `voters` has nearly all entries. Until then, the group could commit nothing without
    /// the others.
    async fn wait_majority_caught_up(&self, voters: &BTreeSet<NodeId>) -> Result<(), RaftGroupError> {
        loop {
            let began = Instant::now();
            let end = self.log().last_log_id().map(|last| last.index);
            let matched = voters.iter().copied().map(|node| self.wait_matched(node, end));
            let mut matched: FuturesUnordered<_> = matched.collect();
            for _ in 0..=voters.len() / 2 {
                matched.next().await.transpose()?;
            }
            // With a shorter limit, this would never return on a slow disk.
            if began.elapsed() < VOTE_TIMEOUT {
                return Ok(());
            }
        }
    }

    /// Removes a learner.
    pub(crate) async fn remove_learner(&self, node: NodeId) -> Result<(), RaftGroupError> {
        let term = self.require_leadership()?;
        self.change(term, ChangeMembers::RemoveNodes(BTreeSet::from([node.get()]))).await
    }

    /// Checks whether this replica may continue alone, because the members `lost` will never return, and the others
    /// cannot elect a leader. `known` are nodes that may be members without the knowledge of this one. Returns the
    /// objections, each with the node that it is about. Without any, the replica may continue.
    ///
    /// If several replicas remain, only the one with the newest log may continue. If several logs are equal, it is the
    /// last leader, which may still send heartbeats to the others, or else the one with the lowest node id. The choice
    /// does not change while there is no leader.
    pub(crate) fn check_loss<'a>(
        &'a self,
        lost: &'a BTreeSet<NodeId>,
        known: &'a BTreeSet<NodeId>,
    ) -> BoxFuture<'a, BTreeMap<NodeId, String>> {
        async move {
            let this = self.node();
            let objection = |node: NodeId, text: &str| BTreeMap::from([(node, text.to_owned())]);
            if let Some(leader) = self.leader() {
                return objection(leader, "is the leader");
            }
            if lost.contains(&this) {
                return objection(this, NOT_LOST);
            }
            let is_complete = !self.refuses_requests() && !self.rejoin.is_rejoining();
            let end = self.log().end_state();
            let membership = end.membership.and_then(|stored| decode(&stored.body));
            let (Some(last), Some(membership), true) = (end.last, membership, is_complete) else {
                return objection(this, "has no complete log");
            };
            let members = membership.nodes().map(|(node, ())| NodeId::new(*node));
            let others: BTreeSet<NodeId> =
                members.chain(known.iter().copied()).filter(|node| *node != this).collect();
            let asked = others.into_iter().map(|node| async move {
                (node, self.ask_about_loss(node, lost.contains(&node), last).await)
            });
            let mut voters = BTreeSet::from([this.get()]);
            let mut objections = BTreeMap::new();
            for (node, answer) in join_all(asked).await {
                match answer {
                    Ok(can_vote) => voters.extend(can_vote.then_some(node.get())),
                    Err(text) => objections.extend([(node, text)]),
                }
            }
            let is_majority =
                |config: &BTreeSet<u64>| config.intersection(&voters).count() * 2 > config.len();
            if objections.is_empty() && membership.get_joint_config().iter().all(is_majority) {
                return objection(this, "can elect a leader together with the others: wait for that");
            }
            objections
        }
        .boxed()
    }

    /// Asks another member whether this one, whose log ends with the entry `last`, may continue alone. Returns whether
    /// the other one can vote, or its objection.
    async fn ask_about_loss(&self, node: NodeId, is_lost: bool, last: LogId) -> Result<bool, String> {
        let voted = self.votes.get(self.id()).unwrap_or_default();
        let term = voted.term.get().saturating_add(SKIPPED_TERMS);
        let vote = RaftVote { leader_id: LeaderId { term, voted_for: self.node().get() }, committed: false };
        let last_log_id = Some(to_raft(last));
        // A pre-vote changes nothing on the other node.
        let question = Request::PreVote(VoteRequest { vote, last_log_id, leadership_transfer_from: None });
        let answer = match tokio::time::timeout(CAN_VOTE_TIMEOUT, self.call(node, question)).await {
            Err(_) | Ok(Err(PeerError::Unreachable { .. } | PeerError::NotSent { .. })) => {
                return if is_lost { Ok(false) } else { Err("does not answer".to_owned()) };
            }
            Ok(_) if is_lost => return Err(NOT_LOST.to_owned()),
            // Its log is damaged or incomplete. It will copy that of this node.
            Ok(Err(PeerError::NoSuchGroup { .. })) => return Ok(false),
            Ok(Err(error)) => return Err(format!("cannot vote: {error}")),
            Ok(Ok(Response::Vote(answer))) => answer,
            Ok(Ok(_)) => return Err("does not vote".to_owned()),
        };
        match objection_to_loss(self.node(), last, voted, node, &answer) {
            Some(objection) => Err(objection.to_owned()),
            None => Ok(true),
        }
    }

    /// Stops this replica, and makes it the only voter of its group as soon as it is opened again. `command` is then
    /// applied before all others. Returns when that is durable.
    pub(crate) fn continue_alone(&self, command: Bytes) -> BoxFuture<'_, io::Result<()>> {
        async move {
            self.stop().await;
            let log = self.log();
            let votes = &self.votes;
            append_sole_voter(log, votes, self.node(), Term::default(), Some(command)).await?;
            match log.last_log_id() {
                Some(last) => wait_durable(log, last).await,
                None => Ok(()),
            }
        }
        .boxed()
    }

    /// Whether this node votes, in the old or the new configuration. A replica that rejoins the group does not, even if
    /// one of the old memberships that it receives names it as a voter.
    pub(crate) fn is_voter(&self) -> bool {
        let metrics = self.raft_metrics.borrow_watched();
        let mut voters = metrics.membership_config.voter_ids();
        voters.any(|node| node == self.node().get()) && !self.rejoin.is_rejoining()
    }

    fn require_leadership(&self) -> Result<Term, RaftGroupError> {
        if self.has_stopped() {
            return Err(RaftGroupError::Stopped);
        }
        self.leading().ok_or_else(|| RaftGroupError::NotLeader { leader: self.leader() })
    }

    /// Makes a membership change. It continues if this future is dropped, since a half completed joint change needs a
    /// majority of both configurations. Retries while a new leader has not committed an entry of its own term yet.
    fn change(
        &self,
        term: Term,
        change: ChangeMembers<u64, ()>,
    ) -> BoxFuture<'_, Result<(), RaftGroupError>> {
        async move {
            let turn = tokio::select! {
                biased;
                turn = self.prepare_archive(&change) => Arc::new(turn),
                () = self.leadership_lost(term) => return Err(self.leadership_error()),
            };
            let since = Instant::now();
            loop {
                self.wake().await;
                // A leader that has removed itself transfers its leadership after a moment. The next leader makes
                // further changes.
                if !self.is_voter() {
                    return Err(RaftGroupError::NotLeader { leader: None });
                }
                let raft = self.raft().clone();
                let change = change.clone();
                let turn = Arc::clone(&turn);
                let mut task = tokio::spawn(async move {
                    let _turn = turn;
                    raft.change_membership(change, false).await
                });
                let outcome = tokio::select! {
                    biased;
                    outcome = &mut task => outcome,
                    () = self.leadership_lost(term) => match tokio::time::timeout(OUTCOME_TIMEOUT, task).await {
                        Ok(outcome) => outcome,
                        Err(_) => return Err(RaftGroupError::Unknown),
                    },
                };
                match outcome {
                    Ok(Ok(_)) => return Ok(()),
                    Ok(Err(error)) if is_retryable(&error) && since.elapsed() < RETRY_TIME_MAX => {
                        self.require_leadership()?;
                        tokio::time::sleep(CHANGE_RETRY_PAUSE).await;
                    }
                    Ok(Err(error)) => return Err(change_error(error)),
                    Err(_) => return Err(RaftGroupError::Unknown),
                }
            }
        }
        .boxed()
    }

    /// Before a change of the voters: waits until a majority of the new ones has all archive files. No file is added
    /// until the result is dropped.
    async fn prepare_archive(&self, change: &ChangeMembers<u64, ()>) -> Option<OwnedRwLockReadGuard<()>> {
        let ChangeMembers::ReplaceAllVoters(voters) = change else { return None };
        let turn = Arc::clone(&self.archive_work.changes).read_owned().await;
        self.wait_for_files(&voters.iter().copied().map(NodeId::new).collect()).await;
        Some(turn)
    }

    /// Returns once a member has acknowledged all entries up to `end`.
    async fn wait_matched(&self, node: NodeId, end: Option<Index>) -> Result<(), RaftGroupError> {
        let mut metrics = self.raft().data_metrics();
        loop {
            let is_matched = self.node() == node
                || metrics.borrow_and_update().replication.as_ref().is_some_and(|replication| {
                    let matched = replication.get(&node.get()).copied().flatten();
                    matched.map(|matched| Index::new(matched.index)) >= end
                });
            if is_matched {
                return Ok(());
            }
            metrics.changed().await.map_err(|_| RaftGroupError::Stopped)?;
        }
    }

    /// The error for an operation that the end of this replica's leadership has interrupted.
    fn leadership_error(&self) -> RaftGroupError {
        if self.has_stopped() {
            RaftGroupError::Stopped
        } else {
            RaftGroupError::NotLeader { leader: self.leader() }
        }
    }
}

fn lag_entries(last: Option<Index>, matched: Option<Index>) -> u64 {
    let count = |last: Option<Index>| last.map_or(0, |last| last.next().get());
    count(last).saturating_sub(count(matched))
}

/// Whether the leader is not ready for the change yet: its lease has expired, or its first entry or an earlier change is
/// not committed.
fn is_retryable(error: &RaftError<Types, ClientWriteError<Types>>) -> bool {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            forward.reason == ForwardReason::LeaseExpired
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            matches!(
                error,
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_)
            )
        }
        _ => false,
    }
}

fn change_error(error: RaftError<Types, ClientWriteError<Types>>) -> RaftGroupError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(ForwardToLeader { leader_id, .. })) => {
            RaftGroupError::NotLeader { leader: leader_id.map(NodeId::new) }
        }
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => RaftGroupError::Unknown,
        RaftError::APIError(error) => RaftGroupError::Refused { reason: error.to_string() },
        RaftError::Fatal(_) => RaftGroupError::Stopped,
    }
}

/// Why the node `this` must not continue alone, according to another one's answer to its pre-vote. The log of `this`
/// ends with the entry `last`, and `voted` is its last vote.
fn objection_to_loss(
    this: NodeId,
    last: LogId,
    voted: Vote,
    other: NodeId,
    answer: &VoteResponse<Types>,
) -> Option<&'static str> {
    // The replica with the greatest priority continues.
    let priority = |node: NodeId, last: Option<LogId>, term: u64, voted_for: Option<NodeId>| {
        let led_in = if voted_for == Some(node) { term } else { 0 };
        (last, led_in, Reverse(node))
    };
    let LeaderId { term, voted_for } = answer.vote.leader_id;
    let voted_for = NodeId::new(voted_for);
    let other_last = answer.last_log_id.as_ref().map(from_raft);
    let of_this = priority(this, Some(last), voted.term.get(), voted.voted_for);
    if priority(other, other_last, term, Some(voted_for)) > of_this {
        return Some("has a log that is as new or newer, and has to continue instead");
    }
    // A follower of `this` refuses its vote for as long as it still hears this former leader.
    (!answer.vote_granted && voted_for != this).then_some("knows a leader, or has just voted")
}

/// How many terms a forced membership skips. Earlier leaders that this node and the controller have not heard of may
/// have used them, and term and index must identify an entry.
const SKIPPED_TERMS: u64 = 1000;

/// Makes `node` the only voter of a group that has lost its majority for good, by an entry that no leader has proposed.
/// Does nothing if it already is. `leader_term` is a term in which the group had a leader. If the log is empty, it does
/// nothing either, unless `is_first_voter`: then the group starts again in a later term.
///
/// # Errors
/// If the node was no voter, or the entry cannot be written.
pub(super) async fn force_sole_voter(
    log: &PartitionLog,
    votes: &VoteStore,
    node: NodeId,
    leader_term: Term,
    is_first_voter: bool,
) -> io::Result<()> {
    let end = log.end_state();
    let is_empty = end.last.is_none();
    if is_sole_voter(end.membership.as_ref(), node) || (is_empty && !is_first_voter) {
        return Ok(());
    }
    let before = end.membership.and_then(|stored| decode(&stored.body));
    let is_voter = before.is_some_and(|before| before.voter_ids().any(|voter| voter == node.get()));
    if !is_voter && !is_empty {
        return Err(io::Error::other("this node is no voter of the group"));
    }
    append_sole_voter(log, votes, node, leader_term, None).await
}

/// Appends a membership with `node` as the only voter, after `command` if there is one. After a crash, the log may
/// contain only the command. The group then still has its former voters, and the call has to be repeated.
async fn append_sole_voter(
    log: &PartitionLog,
    votes: &VoteStore,
    node: NodeId,
    leader_term: Term,
    command: Option<Bytes>,
) -> io::Result<()> {
    let end = log.end_state();
    let voted = votes.get(log.id()).unwrap_or_default().term;
    let known = voted.max(leader_term).max(end.last.unwrap_or_default().term);
    let term = Term::new(known.get().saturating_add(SKIPPED_TERMS));
    // First the vote: a log never contains entries of a later term than its node has voted in.
    let (sender, saved) = oneshot::channel();
    let vote = Vote { term, voted_for: Some(node), committed: false };
    votes.save(log.id(), vote, Box::new(move |result| drop(sender.send(result))));
    saved.await.map_err(io::Error::other)?.map_err(io::Error::other)?;
    let mut index = end.next_index();
    let time = log.last_append_time();
    let mut entries = Vec::new();
    if let Some(command) = command {
        entries.push(Entry::command(LogId::new(term, index), time, command));
        index = index.next();
    }
    let membership =
        RaftMembership::new(vec![BTreeSet::from([node.get()])], BTreeMap::from([(node.get(), ())]));
    let body = encode(&membership.expect("the only voter is a member"));
    entries.push(Entry::membership(LogId::new(term, index), time, body));
    // This need not wait until the entries are durable: later entries are durable only after these.
    log.append(entries, Box::new(|_| {})).map_err(io::Error::other)?;
    tracing::warn!(partition = %log.id(), %term, "this replica continues as the only voter of its group: entries that it lacks are lost");
    Ok(())
}

const VERSION: u8 = 1;
/// Upper limit for decoding.
const MEMBERS_MAX: usize = 4096;

pub(crate) fn encode(membership: &RaftMembership) -> Bytes {
    let mut bytes = Vec::new();
    let configs = membership.get_joint_config();
    bytes.put_u8(VERSION);
    bytes.put_u8(u8::try_from(configs.len()).expect("a group has few unfinished changes"));
    for config in configs {
        put_members(&mut bytes, config.iter().copied());
    }
    put_members(&mut bytes, membership.non_write_voter_ids());
    bytes.into()
}

/// Decodes a membership. Returns `None` if the format is unknown.
pub(crate) fn decode(mut bytes: &[u8]) -> Option<RaftMembership> {
    if bytes.len() < 2 || bytes.get_u8() != VERSION {
        return None;
    }
    let configs_len = usize::from(bytes.get_u8());
    let mut configs = Vec::with_capacity(configs_len);
    for _ in 0..configs_len {
        configs.push(get_members(&mut bytes)?);
    }
    let learners = get_members(&mut bytes)?;
    if !bytes.is_empty() {
        return None;
    }
    let nodes: BTreeMap<u64, ()> =
        configs.iter().flatten().chain(&learners).map(|member| (*member, ())).collect();
    // Without a majority in each configuration, the group could not decide anything. openraft does not check this.
    if configs.iter().any(BTreeSet::is_empty) || (configs.is_empty() && !nodes.is_empty()) {
        return None;
    }
    RaftMembership::new(configs, nodes).ok()
}

/// Whether the node is the only voter and no change is in progress.
pub(super) fn is_sole_voter(membership: Option<&StoredMembership>, node: NodeId) -> bool {
    let Some(membership) = membership.and_then(|stored| decode(&stored.body)) else { return false };
    matches!(membership.get_joint_config().as_slice(), [only] if *only == BTreeSet::from([node.get()]))
}

fn put_members(bytes: &mut Vec<u8>, members: impl Iterator<Item = u64>) {
    let members: Vec<u64> = members.collect();
    bytes.put_u16_le(u16::try_from(members.len()).expect("a group has few members"));
    members.into_iter().for_each(|member| bytes.put_u64_le(member));
}

fn get_members(bytes: &mut &[u8]) -> Option<BTreeSet<u64>> {
    if bytes.len() < 2 {
        return None;
    }
    let len = usize::from(bytes.get_u16_le());
    if len > MEMBERS_MAX || bytes.len() < len * 8 {
        return None;
    }
    let members: BTreeSet<u64> = (0..len).map(|_| bytes.get_u64_le()).collect();
    (members.len() == len).then_some(members)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::create_log;
    use varve_env::disk::FaultyDisk;

    fn sample() -> RaftMembership {
        let configs = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5])];
        RaftMembership::new(configs, (1..=7).map(|id| (id, ())).collect::<BTreeMap<_, _>>()).unwrap()
    }

    #[test]
    fn memberships_decode_as_encoded() {
        let membership = sample();
        assert_eq!(decode(&encode(&membership)), Some(membership));
        assert_eq!(decode(&encode(&RaftMembership::default())), Some(RaftMembership::default()));
    }

    #[test]
    fn the_format_is_as_documented() {
        let membership = RaftMembership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, ()), (2, ())]));
        let bytes = [1, 1, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 2, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(encode(&membership.unwrap()).as_ref(), bytes);
    }

    #[test]
    fn only_one_of_several_replicas_with_the_same_log_continues_alone() {
        let [first, second, lost] = [1, 2, 3].map(NodeId::new);
        let last = LogId::new(Term::new(5), Index::new(9));
        // Both have the same log, and have voted for `leader`, which `other` may still hear.
        let may_continue = |this: NodeId, other: NodeId, leader: NodeId, is_granted: bool| {
            let voted = Vote { term: Term::new(5), voted_for: Some(leader), committed: true };
            let leader_id = LeaderId { term: 5, voted_for: leader.get() };
            let vote = RaftVote { leader_id, committed: true };
            let answer: VoteResponse<Types> = VoteResponse::new(vote, Some(to_raft(last)), is_granted);
            objection_to_loss(this, last, voted, other, &answer).is_none()
        };
        assert!(may_continue(first, second, lost, true) && !may_continue(second, first, lost, true));
        assert!(may_continue(second, first, second, false), "the other one still hears this leader");
        assert!(!may_continue(first, second, second, true), "the other one was the leader");
        assert!(!may_continue(first, second, lost, false), "the other one still hears the leader");
    }

    #[tokio::test]
    async fn a_group_starts_again_in_a_later_term() {
        let (_env, storage, log) = create_log(&FaultyDisk::new(1));
        let node = NodeId::new(1);
        for is_first_voter in [false, true] {
            force_sole_voter(&log, storage.votes(), node, Term::new(7), is_first_voter).await.unwrap();
            assert_eq!(is_sole_voter(log.end_state().membership.as_ref(), node), is_first_voter);
        }
        assert!(log.last_log_id().is_some_and(|last| last.term > Term::new(7)));
    }

    #[test]
    fn malformed_and_newer_memberships_are_rejected() {
        let bytes = encode(&sample());
        (0..bytes.len()).for_each(|len| assert_eq!(decode(&bytes[..len]), None, "{len}"));
        assert_eq!(decode(&[&bytes[..], &[0]].concat()), None);
        assert_eq!(decode(&[&[2], &bytes[1..]].concat()), None);
        let without_voters = [&[VERSION, 1][..], &[0; 2 + 2]].concat();
        assert_eq!(decode(&without_voters), None);
        let learners_only = [&[VERSION, 0, 1, 0][..], &[0; 8]].concat();
        assert_eq!(decode(&learners_only), None);
    }
}
