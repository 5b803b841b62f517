//! Messages between the members of a group. `wire` encodes them.

use super::types::{RaftVote, Types};
use crate::ProduceError;
use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use std::fmt::Debug;
use thiserror::Error;
use varve_archive::FileEntry;
use varve_net::PeerLane;
use varve_storage::LogId;
use varve_types::{Index, NodeId, PartitionId, Timestamp};

/// A request from one member of a group to another.
#[derive(Debug)]
pub struct PeerRequest {
    pub(crate) request: Request,
    /// The sender's wall clock.
    pub(crate) sent: Timestamp,
}

/// The answer to a [`PeerRequest`].
#[derive(Debug)]
pub struct PeerResponse {
    pub(crate) response: Response,
    /// The sender's wall clock.
    pub(crate) sent: Timestamp,
}

#[derive(Debug)]
pub(crate) enum Request {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<Types>),
    PreVote(VoteRequest<Types>),
    Snapshot(RaftVote, SnapshotOf<Types, Bytes>),
    Transfer(TransferLeaderRequest<Types>),
    ReadIndex,
    /// A command for the leader to commit.
    Propose(Bytes),
    /// Heartbeats of many groups: append requests without entries.
    Heartbeats(Vec<(PartitionId, AppendEntriesRequest<Types>)>),
    /// Asks whether the receiver has synced these archive files. It fetches one that it lacks.
    HasFiles(Vec<FileEntry>),
    /// Asks for the bytes of an archive file from this position on.
    FileChunk {
        file: FileEntry,
        position: u64,
    },
}

#[derive(Debug)]
pub(crate) enum Response {
    Append(AppendAnswer),
    Vote(VoteResponse<Types>),
    Snapshot(SnapshotResponse<Types>),
    Transfer(TransferLeaderResponse<Types>),
    /// The leader's read index, exclusive; `None` if the receiver does not lead.
    ReadIndex(Option<Index>),
    /// The id of the committed command. Errors without an own encoding arrive as `Internal`.
    Proposed(Result<LogId, ProduceError>),
    /// Answers in the order of the request; `None` for a group that did not answer.
    Heartbeats(Vec<Option<AppendAnswer>>),
    /// The number of files that the receiver has not synced.
    MissingFiles(u32),
    /// Empty if the receiver has no intact copy of the file.
    FileChunk(Bytes),
}

/// A follower's answer to an append request or a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppendAnswer {
    /// The follower has all entries of the request, durably, and the entry before them.
    Accepted,
    /// The follower lacks the entry before those of the request, or has another one there.
    Conflict,
    /// The follower has voted in a later term.
    HigherVote(RaftVote),
}

impl From<AppendResult<Types>> for AppendAnswer {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(_) => Self::Accepted,
            // Without the hint, openraft finds the last common entry in a few more steps.
            Err(AppendError::Conflict { log_id: _, hint: _ }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl PeerRequest {
    /// The connection that carries the request, so that urgent requests do not wait behind large ones.
    #[must_use]
    pub fn lane(&self) -> PeerLane {
        match self.request {
            // Also an append request that only announces a commit index: it must not overtake those with entries.
            Request::Append(_) | Request::Propose(_) => PeerLane::Data,
            Request::Snapshot(..) | Request::HasFiles(_) | Request::FileChunk { .. } => PeerLane::Snapshot,
            Request::Vote(_)
            | Request::PreVote(_)
            | Request::Transfer(_)
            | Request::ReadIndex
            | Request::Heartbeats(_) => PeerLane::Control,
        }
    }
}

/// A request was not answered.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum PeerError {
    /// The peer is unreachable. The request may have arrived.
    #[error("node {node} is unreachable: {reason}")]
    Unreachable {
        /// The peer.
        node: NodeId,
        /// The cause.
        reason: String,
    },
    /// The peer is unreachable, and the request was not sent.
    #[error("node {node} is unreachable, and the request was not sent: {reason}")]
    NotSent {
        /// The peer.
        node: NodeId,
        /// The cause.
        reason: String,
    },
    /// The peer has no replica of the group, has not opened it yet, or is still copying its log after a loss.
    #[error("the node has no complete replica of partition {partition}")]
    NoSuchGroup {
        /// The group.
        partition: PartitionId,
    },
    /// The peer's replica cannot execute the request now, or has stopped.
    #[error("the replica of partition {partition} rejected the request: {reason}")]
    Rejected {
        /// The group.
        partition: PartitionId,
        /// The cause.
        reason: String,
    },
}
