//! The encoding of the messages between members. `docs/peer-protocol.md` describes the bytes.
//!
//! The entries of a request come last, all headers before all bodies. So the bodies are sent and received without a
//! copy.

use super::membership;
use super::messages::{AppendAnswer, PeerError, PeerRequest, PeerResponse, Request, Response};
use super::types::{LeaderTerm, LogEntry, RaftLogId, RaftStoredMembership, RaftVote, Types, from_raft};
use super::workarounds::heartbeat_frames::HEARTBEATS_MAX;
use crate::ProduceError;
use crate::settings::COMMAND_BYTES_MAX;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::impls::leader_id_std::LeaderId;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use openraft::storage::{Snapshot, SnapshotMeta};
use varve_archive::{FILES_MAX, FileEntry};
use varve_env::telemetry::TraceContext;
use varve_storage::{Entry, EntryKind, LogId};
use varve_types::{Index, NodeId, Offset, PartitionId, Term, Timestamp};

/// Bytes of the sender's wall clock: after the group in a request, at the end of a response.
const TIME_BYTES: usize = 8;
/// Bytes of a trace and of the position of its entry.
const TRACE_BYTES: usize = 4 + TraceContext::WIRE_BYTES;
const ENTRY_HEAD_BYTES: usize = 8 + 8 + 8 + 8 + 4 + 4 + 8;
/// Bytes of one heartbeat in a frame: group, vote and two log ids.
const HEARTBEAT_BYTES_MIN: usize = 8 + 17 + 1 + 1;
const HEARTBEAT_BYTES_MAX: usize = 8 + 17 + 17 + 17;
/// The two kinds of append requests. Only the second one contains traces.
const APPEND: u8 = 1;
const APPEND_WITH_TRACES: u8 = 9;
/// The kinds of responses that are errors.
const NO_SUCH_GROUP: u8 = 0;
const REJECTED: u8 = 255;
/// Marks a group that did not answer its heartbeat.
const NO_ANSWER: u8 = 0;
/// Votes of later terms are rejected. No group gets there, and openraft panics after the last term, even after a
/// restart.
const TERM_MAX: u64 = u64::MAX / 2;
/// Maximum bytes of an error's reason.
const REASON_BYTES_MAX: usize = 512;

impl PeerRequest {
    /// Encodes the request, in pieces that are to be sent one after the other.
    #[must_use]
    pub fn encode(&self, group: PartitionId) -> Vec<Bytes> {
        let mut head = BytesMut::new();
        head.put_u64_le(group.get());
        head.put_i64_le(self.sent.get());
        let mut bodies = Vec::new();
        match &self.request {
            Request::Append(append) => {
                let traces = traces(&append.entries);
                if traces.is_empty() {
                    head.put_u8(APPEND);
                } else {
                    head.put_u8(APPEND_WITH_TRACES);
                    put_traces(&mut head, &traces);
                }
                put_vote(&mut head, &append.vote);
                put_log_id(&mut head, append.prev_log_id.as_ref());
                put_log_id(&mut head, append.leader_commit.as_ref());
                put_entries(&mut head, &mut bodies, &append.entries);
            }
            Request::Vote(vote) => put_vote_request(&mut head, 2, vote),
            Request::PreVote(vote) => put_vote_request(&mut head, 3, vote),
            Request::Snapshot(vote, snapshot) => {
                head.put_u8(4);
                put_vote(&mut head, vote);
                put_log_id(&mut head, snapshot.meta.last_log_id.as_ref());
                put_membership(&mut head, &snapshot.meta.last_membership);
                bodies.push(snapshot.snapshot.clone());
            }
            Request::Transfer(transfer) => {
                head.put_u8(5);
                put_vote(&mut head, transfer.from_leader());
                head.put_u64_le(*transfer.to_node_id());
                put_log_id(&mut head, transfer.last_log_id());
            }
            Request::ReadIndex => head.put_u8(6),
            Request::Propose(command) => {
                head.put_u8(7);
                bodies.push(command.clone());
            }
            Request::Heartbeats(heartbeats) => {
                head.put_u8(8);
                put_heartbeats(&mut head, heartbeats);
            }
            Request::HasFiles(files) => {
                head.put_u8(10);
                put_count(&mut head, files.len());
                files.iter().for_each(|file| file.encode(&mut head));
            }
            Request::FileChunk { file, position } => {
                head.put_u8(11);
                file.encode(&mut head);
                head.put_u64_le(*position);
            }
        }
        let mut pieces = vec![head.freeze()];
        pieces.append(&mut bodies);
        pieces
    }

    /// Decodes a request. Returns `None` if it is malformed or of an unknown version.
    #[must_use]
    pub fn decode(mut bytes: Bytes) -> Option<(PartitionId, Self)> {
        let bytes = &mut bytes;
        let group = PartitionId::new(get_u64(bytes)?);
        let sent = get_time(bytes)?;
        let request = match get_u8(bytes)? {
            APPEND => Request::Append(get_append(bytes)?),
            APPEND_WITH_TRACES => {
                let traces = get_traces(bytes)?;
                let mut append = get_append(bytes)?;
                attach(&mut append.entries, traces)?;
                Request::Append(append)
            }
            2 => Request::Vote(get_vote_request(bytes)?),
            3 => Request::PreVote(get_vote_request(bytes)?),
            4 => {
                let vote = get_leader_vote(bytes)?;
                let meta =
                    SnapshotMeta { last_log_id: get_log_id(bytes)?, last_membership: get_membership(bytes)? };
                let snapshot = bytes.split_to(bytes.len());
                Request::Snapshot(vote, Snapshot { meta, snapshot })
            }
            5 => {
                let from = get_vote(bytes)?;
                let to = get_u64(bytes)?;
                let last = get_log_id(bytes)?;
                Request::Transfer(TransferLeaderRequest::new(from, to, last))
            }
            6 => Request::ReadIndex,
            7 if bytes.len() <= COMMAND_BYTES_MAX => Request::Propose(bytes.split_to(bytes.len())),
            8 => Request::Heartbeats(get_heartbeats(bytes)?),
            10 => Request::HasFiles(get_files(bytes)?),
            11 => Request::FileChunk { file: FileEntry::decode(bytes)?, position: get_u64(bytes)? },
            _ => return None,
        };
        bytes.is_empty().then_some((group, Self { request, sent }))
    }
}

impl PeerResponse {
    /// Encodes a response or an error.
    #[must_use]
    pub fn encode(answer: &Result<Self, PeerError>) -> Bytes {
        let mut out = BytesMut::new();
        match answer {
            Ok(Self { response, sent }) => {
                put_response(&mut out, response);
                out.put_i64_le(sent.get());
            }
            Err(PeerError::NoSuchGroup { partition }) => {
                out.put_u8(NO_SUCH_GROUP);
                out.put_u64_le(partition.get());
            }
            Err(PeerError::Rejected { partition, reason }) => {
                out.put_u8(REJECTED);
                out.put_u64_le(partition.get());
                put_reason(&mut out, reason);
            }
            Err(error @ (PeerError::Unreachable { .. } | PeerError::NotSent { .. })) => {
                out.put_u8(REJECTED);
                out.put_u64_le(0);
                put_reason(&mut out, &error.to_string());
            }
        }
        out.freeze()
    }

    /// Decodes the response of `node`.
    ///
    /// # Errors
    /// The error that the node has sent, or that the response is malformed.
    pub fn decode(node: NodeId, mut bytes: Bytes) -> Result<Self, PeerError> {
        let malformed = || PeerError::Unreachable { node, reason: "its response is malformed".to_owned() };
        let bytes = &mut bytes;
        let kind = get_u8(bytes).ok_or_else(malformed)?;
        if kind == NO_SUCH_GROUP || kind == REJECTED {
            let partition = PartitionId::new(get_u64(bytes).ok_or_else(malformed)?);
            if kind == NO_SUCH_GROUP {
                return Err(PeerError::NoSuchGroup { partition });
            }
            let reason = String::from_utf8_lossy(bytes).into_owned();
            return Err(PeerError::Rejected { partition, reason });
        }
        let mut time = bytes.split_off(bytes.len().saturating_sub(TIME_BYTES));
        let sent = get_time(&mut time).ok_or_else(malformed)?;
        let response = get_response(kind, bytes).filter(|_| bytes.is_empty());
        response.map(|response| Self { response, sent }).ok_or_else(malformed)
    }
}

fn put_response(out: &mut BytesMut, response: &Response) {
    match response {
        Response::Append(append) => {
            out.put_u8(1);
            put_appended(out, append);
        }
        Response::Vote(vote) => {
            out.put_u8(2);
            put_vote(out, &vote.vote);
            out.put_u8(u8::from(vote.vote_granted));
            put_log_id(out, vote.last_log_id.as_ref());
        }
        Response::Snapshot(snapshot) => {
            out.put_u8(3);
            put_vote(out, &snapshot.vote);
        }
        Response::Transfer(transfer) => {
            out.put_u8(4);
            match transfer {
                Ok(()) => out.put_u8(1),
                Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                    out.put_u8(2);
                    put_vote(out, expected);
                    put_vote(out, actual);
                }
                Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                    out.put_u8(3);
                    put_log_id(out, expected.as_ref());
                    put_log_id(out, actual.as_ref());
                }
            }
        }
        Response::ReadIndex(index) => {
            out.put_u8(5);
            out.put_u8(u8::from(index.is_some()));
            out.put_u64_le(index.map_or(0, Index::get));
        }
        Response::Proposed(outcome) => {
            out.put_u8(6);
            put_proposed(out, outcome);
        }
        Response::Heartbeats(answers) => {
            out.put_u8(7);
            put_count(out, answers.len());
            for answer in answers {
                match answer {
                    None => out.put_u8(NO_ANSWER),
                    Some(answer) => put_appended(out, answer),
                }
            }
        }
        Response::MissingFiles(count) => {
            out.put_u8(8);
            out.put_u32_le(*count);
        }
        Response::FileChunk(chunk) => {
            out.reserve(1 + chunk.len() + TIME_BYTES);
            out.put_u8(9);
            out.put_slice(chunk);
        }
    }
}

fn put_appended(out: &mut BytesMut, append: &AppendAnswer) {
    match append {
        AppendAnswer::Accepted => out.put_u8(1),
        AppendAnswer::Conflict => out.put_u8(2),
        AppendAnswer::HigherVote(vote) => {
            out.put_u8(3);
            put_vote(out, vote);
        }
    }
}

fn get_appended(kind: u8, bytes: &mut Bytes) -> Option<AppendAnswer> {
    Some(match kind {
        1 => AppendAnswer::Accepted,
        2 => AppendAnswer::Conflict,
        3 => AppendAnswer::HigherVote(get_vote(bytes)?),
        _ => return None,
    })
}

fn put_heartbeats(head: &mut BytesMut, heartbeats: &[(PartitionId, AppendEntriesRequest<Types>)]) {
    head.reserve(4 + heartbeats.len() * HEARTBEAT_BYTES_MAX);
    put_count(head, heartbeats.len());
    for (group, heartbeat) in heartbeats {
        head.put_u64_le(group.get());
        put_vote(head, &heartbeat.vote);
        put_log_id(head, heartbeat.prev_log_id.as_ref());
        put_log_id(head, heartbeat.leader_commit.as_ref());
    }
}

fn get_heartbeats(bytes: &mut Bytes) -> Option<Vec<(PartitionId, AppendEntriesRequest<Types>)>> {
    let count = get_u32(bytes)? as usize;
    if count > HEARTBEATS_MAX || bytes.len() / HEARTBEAT_BYTES_MIN < count {
        return None;
    }
    let mut heartbeats = Vec::with_capacity(count);
    for _ in 0..count {
        let group = PartitionId::new(get_u64(bytes)?);
        let vote = get_leader_vote(bytes)?;
        let prev_log_id = get_log_id(bytes)?;
        let leader_commit = get_log_id(bytes)?;
        heartbeats
            .push((group, AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit }));
    }
    Some(heartbeats)
}

fn get_files(bytes: &mut Bytes) -> Option<Vec<FileEntry>> {
    let count = get_u32(bytes)? as usize;
    (count <= FILES_MAX).then(|| (0..count).map(|_| FileEntry::decode(bytes)).collect())?
}

fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u32_le(u32::try_from(count).expect("a message has far fewer than 2^32 items"));
}

fn put_proposed(out: &mut BytesMut, outcome: &Result<LogId, ProduceError>) {
    match outcome {
        Ok(log_id) => {
            out.put_u8(1);
            out.put_u64_le(log_id.term.get());
            out.put_u64_le(log_id.index.get());
        }
        Err(ProduceError::NotLeader { leader }) => {
            out.put_u8(2);
            out.put_u8(u8::from(leader.is_some()));
            out.put_u64_le(leader.map_or(0, NodeId::get));
        }
        // A stopped log may contain the entry.
        Err(ProduceError::CommitUnknown | ProduceError::Stopped(_)) => out.put_u8(3),
        Err(ProduceError::DiskFull) => out.put_u8(4),
        Err(ProduceError::Internal(reason)) => {
            out.put_u8(255);
            put_reason(out, reason);
        }
        Err(error) => {
            out.put_u8(255);
            put_reason(out, &error.to_string());
        }
    }
}

fn get_proposed(bytes: &mut Bytes) -> Option<Result<LogId, ProduceError>> {
    Some(match get_u8(bytes)? {
        1 => Ok(LogId::new(Term::new(get_u64(bytes)?), Index::new(get_u64(bytes)?))),
        2 => {
            let is_there = get_bool(bytes)?;
            let node = get_u64(bytes)?;
            Err(ProduceError::NotLeader { leader: is_there.then(|| NodeId::new(node)) })
        }
        3 => Err(ProduceError::CommitUnknown),
        4 => Err(ProduceError::DiskFull),
        255 => {
            let reason = bytes.split_to(bytes.len());
            Err(ProduceError::Internal(String::from_utf8_lossy(&reason).into_owned()))
        }
        _ => return None,
    })
}

fn get_response(kind: u8, bytes: &mut Bytes) -> Option<Response> {
    Some(match kind {
        1 => {
            let kind = get_u8(bytes)?;
            Response::Append(get_appended(kind, bytes)?)
        }
        2 => {
            let vote = get_vote(bytes)?;
            let granted = get_bool(bytes)?;
            let last = get_log_id(bytes)?;
            Response::Vote(VoteResponse { vote, vote_granted: granted, last_log_id: last })
        }
        3 => Response::Snapshot(SnapshotResponse::new(get_vote(bytes)?)),
        4 => Response::Transfer(match get_u8(bytes)? {
            1 => Ok(()),
            2 => {
                Err(TransferLeaderError::VoteChanged { expected: get_vote(bytes)?, actual: get_vote(bytes)? })
            }
            3 => Err(TransferLeaderError::LogNotFlushed {
                expected: get_log_id(bytes)?,
                actual: get_log_id(bytes)?,
            }),
            _ => return None,
        }),
        5 => {
            let is_there = get_bool(bytes)?;
            let index = get_u64(bytes)?;
            Response::ReadIndex(is_there.then(|| Index::new(index)))
        }
        6 => Response::Proposed(get_proposed(bytes)?),
        7 => {
            let count = get_u32(bytes)? as usize;
            if count > HEARTBEATS_MAX || bytes.len() < count {
                return None;
            }
            let mut answers = Vec::with_capacity(count);
            for _ in 0..count {
                answers.push(match get_u8(bytes)? {
                    NO_ANSWER => None,
                    kind => Some(get_appended(kind, bytes)?),
                });
            }
            Response::Heartbeats(answers)
        }
        8 => Response::MissingFiles(get_u32(bytes)?),
        9 => Response::FileChunk(bytes.split_to(bytes.len())),
        _ => return None,
    })
}

fn put_reason(out: &mut BytesMut, reason: &str) {
    // The cut may split a character; the receiver replaces invalid UTF-8.
    out.put_slice(&reason.as_bytes()[..reason.len().min(REASON_BYTES_MAX)]);
}

fn put_vote_request(out: &mut BytesMut, kind: u8, request: &VoteRequest<Types>) {
    out.put_u8(kind);
    put_vote(out, &request.vote);
    put_log_id(out, request.last_log_id.as_ref());
    out.put_u8(u8::from(request.leadership_transfer_from.is_some()));
    if let Some(leader) = &request.leadership_transfer_from {
        put_vote(out, leader);
    }
}

fn get_vote_request(bytes: &mut Bytes) -> Option<VoteRequest<Types>> {
    let vote = get_vote(bytes)?;
    let last_log_id = get_log_id(bytes)?;
    let leadership_transfer_from = if get_bool(bytes)? { Some(get_vote(bytes)?) } else { None };
    // A majority has granted the vote of a leader, but not yet that of a candidate.
    (!vote.committed).then_some(VoteRequest { vote, last_log_id, leadership_transfer_from })
}

fn put_vote(out: &mut BytesMut, vote: &RaftVote) {
    out.put_u64_le(vote.leader_id.term);
    out.put_u64_le(vote.leader_id.voted_for);
    out.put_u8(u8::from(vote.committed));
}

fn get_vote(bytes: &mut Bytes) -> Option<RaftVote> {
    let leader_id = LeaderId { term: get_u64(bytes)?, voted_for: get_u64(bytes)? };
    let vote = RaftVote { leader_id, committed: get_bool(bytes)? };
    (vote.leader_id.term <= TERM_MAX).then_some(vote)
}

/// Reads the vote of a leader. A majority has granted it.
fn get_leader_vote(bytes: &mut Bytes) -> Option<RaftVote> {
    get_vote(bytes).filter(|vote| vote.committed)
}

fn put_log_id(out: &mut BytesMut, log_id: Option<&RaftLogId>) {
    out.put_u8(u8::from(log_id.is_some()));
    if let Some(log_id) = log_id {
        out.put_u64_le(log_id.leader_id.term);
        out.put_u64_le(log_id.index);
    }
}

/// The outer `None` means that the bytes are malformed.
fn get_log_id(bytes: &mut Bytes) -> Option<Option<RaftLogId>> {
    if !get_bool(bytes)? {
        return Some(None);
    }
    let term = LeaderTerm::new(get_u64(bytes)?);
    let index = get_u64(bytes)?;
    // Computing the index after the last possible one would panic.
    (index < u64::MAX).then(|| Some(RaftLogId::new(term, index)))
}

fn put_membership(out: &mut BytesMut, stored: &RaftStoredMembership) {
    put_log_id(out, stored.log_id().as_ref());
    let body = membership::encode(stored.membership());
    out.put_u32_le(u32::try_from(body.len()).expect("a group has few members"));
    out.put_slice(&body);
}

fn get_membership(bytes: &mut Bytes) -> Option<RaftStoredMembership> {
    let log_id = get_log_id(bytes)?;
    let len = get_u32(bytes)? as usize;
    if bytes.len() < len {
        return None;
    }
    let body = bytes.split_to(len);
    Some(RaftStoredMembership::new(log_id, membership::decode(&body)?))
}

fn get_append(bytes: &mut Bytes) -> Option<AppendEntriesRequest<Types>> {
    let request = AppendEntriesRequest {
        vote: get_leader_vote(bytes)?,
        prev_log_id: get_log_id(bytes)?,
        leader_commit: get_log_id(bytes)?,
        entries: get_entries(bytes)?,
    };
    is_consecutive(&request).then_some(request)
}

/// Whether the entries follow each other, and none is of a later term than the leader. openraft does not check this.
fn is_consecutive(request: &AppendEntriesRequest<Types>) -> bool {
    let mut last = request.prev_log_id.as_ref().map(from_raft);
    for LogEntry { entry, .. } in &request.entries {
        let next_index = last.map_or(Index::new(0), |last| last.index.next());
        if entry.log_id.index != next_index || last.is_some_and(|last| entry.log_id.term < last.term) {
            return false;
        }
        last = Some(entry.log_id);
    }
    last.is_none_or(|last| last.term.get() <= request.vote.leader_id.term)
}

/// The traces of the entries, by position.
fn traces(entries: &[LogEntry]) -> Vec<(u32, TraceContext)> {
    let traced = |(at, entry): (u32, &LogEntry)| Some((at, entry.trace?));
    (0..).zip(entries).filter_map(traced).collect()
}

fn put_traces(head: &mut BytesMut, traces: &[(u32, TraceContext)]) {
    put_count(head, traces.len());
    for (at, trace) in traces {
        head.put_u32_le(*at);
        head.put_slice(&trace.to_wire());
    }
}

fn get_traces(bytes: &mut Bytes) -> Option<Vec<(u32, TraceContext)>> {
    let count = get_u32(bytes)? as usize;
    if bytes.len() / TRACE_BYTES < count {
        return None;
    }
    let one = |_| {
        let at = get_u32(bytes)?;
        let mut wire = [0; TraceContext::WIRE_BYTES];
        bytes.try_copy_to_slice(&mut wire).ok()?;
        Some((at, TraceContext::from_wire(wire)?))
    };
    (0..count).map(one).collect()
}

/// Attaches the received traces to their entries.
fn attach(entries: &mut [LogEntry], traces: Vec<(u32, TraceContext)>) -> Option<()> {
    for (at, trace) in traces {
        let entry = entries.get_mut(at as usize).filter(|entry| entry.trace.is_none())?;
        entry.trace = Some(trace);
    }
    Some(())
}

fn put_entries(head: &mut BytesMut, bodies: &mut Vec<Bytes>, entries: &[LogEntry]) {
    head.reserve(4 + entries.len() * ENTRY_HEAD_BYTES);
    put_count(head, entries.len());
    for LogEntry { entry, .. } in entries {
        head.put_u64_le(entry.log_id.term.get());
        head.put_u64_le(entry.log_id.index.get());
        head.put_i64_le(entry.append_time.get());
        head.put_u64_le(entry.base_offset.get());
        head.put_u32_le(entry.record_count);
        head.put_u32_le(u32::try_from(entry.body.len()).expect("a body has far less than 4 GiB"));
        head.put_u8(entry.kind as u8);
        head.put_bytes(0, 7);
        bodies.push(entry.body.clone());
    }
}

pub(super) fn get_entries(bytes: &mut Bytes) -> Option<Vec<LogEntry>> {
    let count = get_u32(bytes)? as usize;
    if bytes.len() / ENTRY_HEAD_BYTES < count {
        return None;
    }
    let mut heads = bytes.split_to(count * ENTRY_HEAD_BYTES);
    let mut entries = Vec::with_capacity(count);
    for _ in 0..count {
        let term = Term::new(get_u64(&mut heads)?);
        let index = Index::new(get_u64(&mut heads)?);
        let append_time = Timestamp::new(heads.get_i64_le());
        let base_offset = Offset::new(get_u64(&mut heads)?);
        let record_count = get_u32(&mut heads)?;
        let len = get_u32(&mut heads)? as usize;
        let kind = entry_kind(get_u8(&mut heads)?)?;
        heads.advance(7);
        // An offset above the maximum would stop the log that appends the entry.
        let is_valid =
            base_offset <= Offset::MAX && base_offset.checked_add(u64::from(record_count)).is_some();
        if !is_valid || bytes.len() < len || index.get() == u64::MAX {
            return None;
        }
        let body = bytes.split_to(len);
        if kind == EntryKind::Membership && membership::decode(&body).is_none() {
            return None;
        }
        let log_id = LogId::new(term, index);
        entries.push(LogEntry::stored(Entry { log_id, kind, append_time, base_offset, record_count, body }));
    }
    Some(entries)
}

fn entry_kind(number: u8) -> Option<EntryKind> {
    let kinds = [
        EntryKind::Blank,
        EntryKind::Batch,
        EntryKind::Membership,
        EntryKind::Command,
        EntryKind::Trim,
        EntryKind::Archive,
        EntryKind::Import,
    ];
    kinds.into_iter().find(|kind| *kind as u8 == number)
}

fn get_u8(bytes: &mut Bytes) -> Option<u8> {
    bytes.try_get_u8().ok()
}

fn get_u32(bytes: &mut Bytes) -> Option<u32> {
    bytes.try_get_u32_le().ok()
}

fn get_u64(bytes: &mut Bytes) -> Option<u64> {
    bytes.try_get_u64_le().ok()
}

fn get_time(bytes: &mut Bytes) -> Option<Timestamp> {
    bytes.try_get_i64_le().ok().map(Timestamp::new)
}

fn get_bool(bytes: &mut Bytes) -> Option<bool> {
    match get_u8(bytes)? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::fuzzing::peer_messages;
    use std::collections::{BTreeMap, BTreeSet};

    fn log_id(term: u64, index: u64) -> RaftLogId {
        RaftLogId::new(LeaderTerm::new(term), index)
    }

    fn vote(committed: bool) -> RaftVote {
        RaftVote { leader_id: LeaderId { term: 5, voted_for: 2 }, committed }
    }

    fn members() -> crate::raft::types::RaftMembership {
        let nodes: BTreeMap<u64, ()> = [(1, ()), (2, ()), (3, ())].into();
        crate::raft::types::RaftMembership::new(vec![BTreeSet::from([1, 2])], nodes).unwrap()
    }

    fn requests() -> Vec<PeerRequest> {
        let at = |index| LogId::new(Term::new(4), Index::new(index));
        let time = Timestamp::new(77);
        let entries = [
            Entry::blank(at(8), time),
            Entry::command(at(9), time, Bytes::from_static(b"command")),
            Entry::membership(at(10), time, membership::encode(&members())),
            Entry::trim(at(11), time, Offset::new(3)),
        ];
        let append = || AppendEntriesRequest {
            vote: vote(true),
            prev_log_id: Some(log_id(4, 7)),
            entries: entries.iter().cloned().map(LogEntry::stored).collect(),
            leader_commit: None,
        };
        let mut traced = append();
        let traces = [(1, TraceContext::new(7, 8).unwrap()), (3, TraceContext::new(7, 9).unwrap())];
        attach(&mut traced.entries, traces.to_vec()).unwrap();
        let request = |leadership_transfer_from| VoteRequest {
            vote: vote(false),
            last_log_id: Some(log_id(1, 2)),
            leadership_transfer_from,
        };
        let meta = SnapshotMeta {
            last_log_id: Some(log_id(4, 7)),
            last_membership: RaftStoredMembership::new(Some(log_id(1, 0)), members()),
        };
        let snapshot = Snapshot { meta, snapshot: Bytes::from_static(b"state") };
        let transfer = TransferLeaderRequest::new(vote(true), 3, None);
        let heartbeat = |prev_log_id, leader_commit| AppendEntriesRequest {
            vote: vote(true),
            prev_log_id,
            entries: Vec::new(),
            leader_commit,
        };
        let heartbeats = vec![
            (PartitionId::new(4), heartbeat(Some(log_id(4, 7)), Some(log_id(4, 6)))),
            (PartitionId::new(5), heartbeat(None, None)),
        ];
        let all = [
            Request::Append(append()),
            Request::Append(traced),
            Request::Vote(request(Some(vote(true)))),
            Request::PreVote(request(None)),
            Request::Snapshot(vote(true), snapshot),
            Request::Transfer(transfer),
            Request::ReadIndex,
            Request::Propose(Bytes::from_static(b"command")),
            Request::Heartbeats(heartbeats),
            Request::Heartbeats(Vec::new()),
        ];
        all.into_iter().map(|request| PeerRequest { request, sent: Timestamp::new(-5) }).collect()
    }

    fn responses() -> Vec<Result<PeerResponse, PeerError>> {
        let vote_response = VoteResponse { vote: vote(true), vote_granted: false, last_log_id: None };
        let not_flushed = TransferLeaderError::LogNotFlushed { expected: Some(log_id(1, 2)), actual: None };
        let changed = TransferLeaderError::VoteChanged { expected: vote(true), actual: vote(false) };
        let all = [
            Response::Append(AppendAnswer::Accepted),
            Response::Append(AppendAnswer::Conflict),
            Response::Append(AppendAnswer::HigherVote(vote(false))),
            Response::Vote(vote_response),
            Response::Snapshot(SnapshotResponse::new(vote(true))),
            Response::Transfer(Ok(())),
            Response::Transfer(Err(not_flushed)),
            Response::Transfer(Err(changed)),
            Response::ReadIndex(Some(Index::new(9))),
            Response::ReadIndex(None),
            Response::Proposed(Ok(LogId::new(Term::new(3), Index::new(9)))),
            Response::Proposed(Err(ProduceError::NotLeader { leader: Some(NodeId::new(2)) })),
            Response::Proposed(Err(ProduceError::NotLeader { leader: None })),
            Response::Proposed(Err(ProduceError::CommitUnknown)),
            Response::Proposed(Err(ProduceError::DiskFull)),
            Response::Proposed(Err(ProduceError::Internal("it is no command".to_owned()))),
            Response::Heartbeats(vec![
                Some(AppendAnswer::Accepted),
                None,
                Some(AppendAnswer::HigherVote(vote(false))),
                Some(AppendAnswer::Conflict),
            ]),
        ];
        let partition = PartitionId::new(3);
        let errors = [
            PeerError::NoSuchGroup { partition },
            PeerError::Rejected { partition, reason: "it was closed".to_owned() },
        ];
        all.into_iter()
            .map(|response| Ok(PeerResponse { response, sent: Timestamp::new(78) }))
            .chain(errors.into_iter().map(Err))
            .collect()
    }

    #[test]
    fn requests_decode_as_encoded_and_truncated_ones_are_rejected() {
        for request in requests() {
            let bytes = Bytes::from(request.encode(PartitionId::new(3)).concat());
            let (group, read) = PeerRequest::decode(bytes.clone()).unwrap();
            assert_eq!((group.get(), format!("{read:?}")), (3, format!("{request:?}")));
            assert_eq!(read.encode(group).concat(), bytes);
            // The snapshot's state and the command extend to the end, so they can have any length.
            let shortest = match &request.request {
                Request::Snapshot(..) => bytes.len() - "state".len(),
                Request::Propose(command) => bytes.len() - command.len(),
                _ => bytes.len(),
            };
            for len in 0..shortest {
                assert!(PeerRequest::decode(bytes.slice(..len)).is_none(), "{request:?} cut at {len}");
            }
        }
    }

    #[test]
    fn traces_arrive_with_their_entries() {
        let bytes = requests()[1].encode(PartitionId::new(3)).concat();
        let (_, read) = PeerRequest::decode(bytes.clone().into()).unwrap();
        let Request::Append(append) = read.request else { panic!("an append") };
        let spans: Vec<_> = append.entries.iter().map(|entry| Some(entry.trace?.span_id())).collect();
        assert_eq!(spans, [None, Some(8), None, Some(9)]);
        // The first position follows the group, the time, the kind and the count.
        let with_place = |place: u8| {
            let mut bytes = bytes.clone();
            bytes[8 + TIME_BYTES + 1 + 4] = place;
            PeerRequest::decode(bytes.into()).is_some()
        };
        assert!(with_place(0) && !with_place(3) && !with_place(4));
    }

    #[test]
    fn an_append_that_no_leader_sends_is_rejected() {
        let is_valid = |change: fn(&mut AppendEntriesRequest<Types>)| {
            let mut request = requests().remove(0);
            let Request::Append(append) = &mut request.request else { panic!("an append") };
            change(append);
            PeerRequest::decode(request.encode(PartitionId::new(3)).concat().into()).is_some()
        };
        assert!(is_valid(|_| {}));
        assert!(!is_valid(|append| append.vote.committed = false));
        assert!(!is_valid(|append| append.vote.leader_id.term = u64::MAX));
        assert!(!is_valid(|append| append.vote.leader_id.term = 3), "the entries are of a later term");
        assert!(!is_valid(|append| append.prev_log_id = Some(log_id(4, 6))), "an entry is missing");
        assert!(!is_valid(|append| append.prev_log_id = Some(log_id(5, 7))), "the term decreases");
        assert!(!is_valid(|append| append.entries.swap(1, 2)));
    }

    #[test]
    fn a_candidate_with_the_vote_of_a_leader_is_rejected() {
        let mut request = requests().remove(2);
        let Request::Vote(candidate) = &mut request.request else { panic!("a vote request") };
        candidate.vote.committed = true;
        assert!(PeerRequest::decode(request.encode(PartitionId::new(3)).concat().into()).is_none());
    }

    #[test]
    fn an_index_without_a_successor_is_rejected() {
        for (index, is_valid) in [(u64::MAX - 1, true), (u64::MAX, false)] {
            let last_log_id = Some(log_id(1, index));
            let response =
                Response::Vote(VoteResponse { vote: vote(true), vote_granted: false, last_log_id });
            let response = Ok(PeerResponse { response, sent: Timestamp::new(78) });
            let read = PeerResponse::decode(NodeId::new(2), PeerResponse::encode(&response));
            assert_eq!(read.is_ok(), is_valid, "{read:?}");
        }
    }

    #[test]
    fn responses_decode_as_encoded() {
        for response in responses() {
            let bytes = PeerResponse::encode(&response);
            let read = PeerResponse::decode(NodeId::new(2), bytes);
            assert_eq!(format!("{read:?}"), format!("{response:?}"));
        }
    }

    #[test]
    fn damaged_messages_cause_no_panic() {
        let requests = requests().into_iter().map(|request| request.encode(PartitionId::new(3)).concat());
        let responses = responses().into_iter().map(|response| PeerResponse::encode(&response).to_vec());
        for bytes in requests.chain(responses) {
            for at in 0..bytes.len() {
                for flip in [1, 0x80, 0xff] {
                    let mut damaged = bytes.clone();
                    damaged[at] ^= flip;
                    peer_messages(&damaged);
                }
            }
        }
    }
}
