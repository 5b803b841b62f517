//! Answers the requests of the other members of a group.

use super::commands::CommandSnapshot;
use super::group::RaftGroup;
use super::messages::{AppendAnswer, PeerError, Request, Response};
use super::state_machine::record_archive;
use super::types::{RaftVote, Types, from_raft, to_raft};
use super::workarounds::heartbeat_cache::{CacheLookup, NewHeartbeat};
use super::workarounds::heartbeat_frames::Heartbeat;
use crate::ProduceError;
use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use openraft::type_config::alias::SnapshotOf;
use std::cmp;
use std::fmt;
use varve_storage::{EndState, LogId};
use varve_types::{NodeId, Term};

impl RaftGroup {
    /// Handles a request from another member.
    pub(crate) async fn handle_request(&self, request: Request) -> Result<Response, PeerError> {
        let rejected = |error: &dyn fmt::Display| PeerError::Rejected {
            partition: self.id(),
            reason: error.to_string(),
        };
        // Forwarded commands and read index requests get the regular answer of a replica that does not lead.
        if self.refuses_requests() && !matches!(request, Request::Propose(_) | Request::ReadIndex) {
            return Err(rejected(&"the replica has stopped"));
        }
        if let Request::Append(AppendEntriesRequest { vote, .. }) | Request::Snapshot(vote, _) = &request {
            if self.is_own(vote) {
                return Err(rejected(&"the request names its receiver as the leader"));
            }
            self.record_leader_contact(vote);
        }
        if !self.rejoin.accepts_request(&request) {
            return Err(PeerError::NoSuchGroup { partition: self.id() });
        }
        // A replica whose disk is full still sends its files.
        if self.is_blocked_by_disk() && !matches!(request, Request::HasFiles(_) | Request::FileChunk { .. }) {
            if let Request::Snapshot(vote, snapshot) = &request {
                self.delete_trimmed_records(vote, snapshot).await;
            }
            // Requests would accumulate in openraft's queue meanwhile.
            return match request {
                Request::Propose(_) => Ok(Response::Proposed(Err(ProduceError::NotLeader { leader: None }))),
                _ => Err(rejected(&"the disk is full or does not respond")),
            };
        }
        if self.contradicts_leader(&request) {
            self.stop_as_damaged();
            return Err(rejected(&"the leader lacks entries that were applied on this node"));
        }
        if let Request::Vote(vote) | Request::PreVote(vote) = &request
            && self.has_other_leader(vote)
        {
            let vote = self.raft_metrics.borrow_watched().vote;
            let last = self.log().last_log_id();
            return Ok(Response::Vote(VoteResponse::new(vote, last.map(to_raft), false)));
        }
        let response = match request {
            Request::Append(append) => {
                let result = self.raft().append_entries(append).await.map_err(|error| rejected(&error))?;
                Response::Append(result.into())
            }
            Request::Vote(vote) => {
                Response::Vote(self.raft().vote(vote).await.map_err(|error| rejected(&error))?)
            }
            Request::PreVote(vote) => {
                let mut response = self.raft().pre_vote(vote).await.map_err(|error| rejected(&error))?;
                response.vote_granted &= !self.election_pause.is_active();
                Response::Vote(response)
            }
            Request::Snapshot(vote, snapshot) => {
                self.heartbeat_invalidator.invalidate();
                if !self.is_consistent_snapshot(&vote, &snapshot) {
                    return Err(rejected(&"the snapshot is malformed or of another version"));
                }
                let installed = self.raft().install_full_snapshot(vote, snapshot).await;
                Response::Snapshot(installed.map_err(|error| rejected(&error))?)
            }
            Request::Transfer(transfer) => Response::Transfer(
                self.raft().handle_transfer_leader(transfer).await.map_err(|error| rejected(&error))?,
            ),
            Request::ReadIndex => Response::ReadIndex(self.own_read_index().await),
            Request::Propose(command) => Response::Proposed(self.commit_forwarded_command(command).await),
            Request::HasFiles(files) => Response::MissingFiles(self.count_missing(&files)),
            Request::FileChunk { file, position } => {
                Response::FileChunk(self.file_chunk(file, position).await)
            }
            Request::Heartbeats(_) => {
                return Err(rejected(&"a heartbeat frame is not addressed to one group"));
            }
        };
        Ok(response)
    }

    /// Looks up whether a heartbeat can be answered without openraft.
    pub(super) fn look_up_heartbeat(&self, heartbeat: &Heartbeat) -> CacheLookup {
        self.record_leader_contact(&heartbeat.vote);
        let accepts_leader = self.rejoin.accepts_leader(Term::new(heartbeat.vote.leader_id.term));
        if !accepts_leader
            || self.is_own(&heartbeat.vote)
            || self.refuses_requests()
            || self.is_blocked_by_disk()
        {
            return CacheLookup::NoAnswer;
        }
        self.heartbeat_cache.look_up(heartbeat)
    }

    /// Whether the vote of a leader names this node. With such a request, openraft would lead without an election.
    fn is_own(&self, vote: &RaftVote) -> bool {
        vote.leader_id.voted_for == self.node().get()
    }

    /// Passes a heartbeat to openraft. If it is accepted, the next ones with the same content are answered without
    /// openraft.
    pub(super) async fn handle_heartbeat(
        &self,
        heartbeat: Heartbeat,
        new: NewHeartbeat,
    ) -> Option<AppendAnswer> {
        let answer = self.raft().append_entries(heartbeat).await.ok()?.into();
        if answer == AppendAnswer::Accepted {
            new.store_accepted();
        }
        Some(answer)
    }

    /// Whether this replica rejects a candidate because the group already has a leader, which can be this replica.
    /// openraft has the same rule, but does not see most heartbeats.
    fn has_other_leader(&self, request: &VoteRequest<Types>) -> bool {
        let Some(leader) = self.leader() else { return false };
        let candidate = NodeId::new(request.vote.leader_id.voted_for);
        let is_other = match leader == self.node() {
            // Otherwise, openraft sends this leader's heartbeats, sees the answers, and applies the rule itself.
            true => self.idle_heartbeats().openraft_sleeps(),
            false => leader != candidate,
        };
        let transferred_from =
            request.leadership_transfer_from.map(|vote| NodeId::new(vote.leader_id.voted_for));
        is_other && transferred_from != Some(leader)
    }

    /// Whether a leader's log has other entries than those that were applied here. This only happens after the group has
    /// lost committed entries, because another replica continued alone, or because disks lost synced writes. openraft
    /// assumes that applied entries match, and would leave them in the log.
    fn contradicts_leader(&self, request: &Request) -> bool {
        let Some(applied) = self.applied.borrow().last else { return false };
        let (vote, lacks_applied) = match request {
            Request::Append(append) => {
                let previous = append.prev_log_id.as_ref().map(from_raft);
                let entries = append.entries.iter().map(|entry| entry.entry.log_id);
                let mut sent = previous.into_iter().chain(entries);
                (&append.vote, sent.any(|sent| lacks(applied, sent)))
            }
            Request::Snapshot(vote, snapshot) => {
                let last = snapshot.meta.last_log_id.as_ref().map(from_raft);
                (vote, last.is_some_and(|last| lacks(applied, last)))
            }
            _ => return false,
        };
        // openraft rejects a former leader, which can have other entries at any time.
        lacks_applied && !self.is_former(vote)
    }

    /// Whether this node has voted in a later term than that of a leader. The vote is durable before any entry of its
    /// term is applied. openraft's metrics show it later, and term 0 just after a start.
    fn is_former(&self, leader: &RaftVote) -> bool {
        self.votes.get(self.id()).is_some_and(|voted| leader.leader_id.term < voted.term.get())
    }

    /// Deletes the records of a data partition that the leader has trimmed or archived, according to its snapshot. On a
    /// full disk, openraft waits for space for a batch, and receives neither the trims after it nor the snapshot.
    async fn delete_trimmed_records(&self, vote: &RaftVote, snapshot: &SnapshotOf<Types, Bytes>) {
        // If this replica leads now, other members may still need entries that a former leader has deleted.
        let is_former = self.is_former(vote);
        if self.command_check.is_some() || is_former || !self.is_consistent_snapshot(vote, snapshot) {
            return;
        }
        let Some(checkpoint) = EndState::decode(snapshot.snapshot.clone()) else { return };
        let Some(applied) = self.applied.borrow().last else { return };
        if record_archive(self.log(), self.blocking, &checkpoint).await.is_err() {
            return;
        }
        let tail_start = checkpoint.next_offset.min(self.state().borrow().progress.high_watermark);
        let log_start = checkpoint.log_start_offset.min(tail_start);
        self.log().set_tail_start(tail_start);
        self.state().send_modify(|state| {
            state.progress.log_start_offset = state.progress.log_start_offset.max(log_start);
        });
        let first_before = self.log().first_index();
        self.log().purge(applied.index);
        if self.log().first_index() > first_before {
            tracing::info!(
                partition = %self.id(),
                %log_start,
                "deleting the records that the leader has deleted, before its snapshot is installed"
            );
            // openraft learns from a new snapshot which entries no longer exist.
            self.maintenance.snapshot.notify_one();
        }
    }

    /// Whether a snapshot ends at the entry that its metadata names, and this entry is not of a later term than the
    /// leader. openraft does not check this.
    fn is_consistent_snapshot(&self, vote: &RaftVote, snapshot: &SnapshotOf<Types, Bytes>) -> bool {
        let bytes = snapshot.snapshot.clone();
        let checkpoint = if self.command_check.is_some() {
            CommandSnapshot::decode(bytes).map(|snapshot| snapshot.checkpoint)
        } else {
            EndState::decode(bytes)
        };
        let Some(last) = checkpoint.and_then(|checkpoint| checkpoint.last) else { return false };
        snapshot.meta.last_log_id == Some(to_raft(last)) && last.term.get() <= vote.leader_id.term
    }
}

/// Whether a log that contains the entry `sent` lacks the entry `applied`.
fn lacks(applied: LogId, sent: LogId) -> bool {
    match sent.index.cmp(&applied.index) {
        // Terms never decrease within a log.
        cmp::Ordering::Less => sent.term > applied.term,
        cmp::Ordering::Equal => sent.term != applied.term,
        cmp::Ordering::Greater => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::commands::reset_log;
    use crate::raft::tests::{create_log, start_replica, start_replica_on};
    use openraft::impls::leader_id_std::LeaderId;
    use tokio::sync::oneshot;
    use varve_env::disk::FaultyDisk;
    use varve_storage::Vote;
    use varve_types::Index;

    fn entry(term: u64, index: u64) -> LogId {
        LogId::new(Term::new(term), Index::new(index))
    }

    #[test]
    fn a_log_with_another_entry_lacks_the_applied_one() {
        let applied = entry(4, 10);
        assert!(lacks(applied, entry(3, 10)));
        assert!(lacks(applied, entry(5, 9)), "a log with this entry cannot have an older one after it");
        assert!(!lacks(applied, entry(4, 10)));
        assert!(!lacks(applied, entry(5, 11)));
    }

    /// Also just after a start, when openraft's metrics do not show the vote yet.
    #[tokio::test]
    async fn a_former_leader_may_lack_an_applied_entry() {
        let (env, storage, log) = create_log(&FaultyDisk::new(1));
        reset_log(&log, EndState { last: Some(entry(4, 10)), ..EndState::default() }).await.unwrap();
        let (sender, saved) = oneshot::channel();
        let vote = Vote { term: Term::new(6), voted_for: Some(NodeId::new(2)), committed: true };
        storage.votes().save(log.id(), vote, Box::new(move |result| drop(sender.send(result))));
        saved.await.unwrap().unwrap();
        let group = start_replica_on(&env, &storage, log, None).await;
        for (term, is_contradiction) in [(3, false), (5, false), (6, true)] {
            let vote = RaftVote { leader_id: LeaderId { term, voted_for: 3 }, committed: true };
            let prev_log_id = Some(to_raft(entry(3, 10)));
            let append = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
            let found = group.contradicts_leader(&Request::Append(append));
            assert_eq!(found, is_contradiction, "a leader in term {term}");
        }
    }

    #[tokio::test]
    async fn another_node_cannot_make_this_one_the_leader() {
        let (_storage, group) = start_replica(None).await;
        let vote =
            RaftVote { leader_id: LeaderId { term: 9, voted_for: group.node().get() }, committed: true };
        let request =
            AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        assert!(matches!(group.look_up_heartbeat(&request), CacheLookup::NoAnswer));
        assert!(group.handle_request(Request::Append(request)).await.is_err());
    }
}
