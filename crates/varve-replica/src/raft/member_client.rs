//! openraft's network client: sends the requests of one group to another member.

use super::messages::{AppendAnswer, PeerError, Request, Response};
use super::peers::Peers;
use super::types::{RaftLogId, RaftVote, Types};
use super::unanswered::UnansweredBytes;
use super::workarounds::commit_updates::delay_commit_updates;
use super::workarounds::leadership::MemberContacts;
use super::workarounds::slow_votes::VOTE_TIMEOUT;
use crate::RaftTiming;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesOrdered};
use futures::{FutureExt, Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;
use varve_types::{NodeId, PartitionId, Term};

/// Append requests in flight to one member. Each contains the entries of one read.
const APPENDS_IN_FLIGHT_MAX: usize = 8;
/// Bytes of entries that all groups together may have on their way to one member. Beyond that, a group sends more only
/// once it has few unanswered bytes itself. After a member was down, all groups send it entries at the same time. With
/// hundreds of groups, these would need gigabytes of memory here.
const UNANSWERED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// A group with fewer unanswered bytes may always send more.
const UNANSWERED_BYTES_OF_GROUP_MIN: usize = 64 * 1024;
/// Timeout of an append request, including the follower's sync, in addition to the time for the transfer of all entries
/// that the follower has not answered yet.
const APPEND_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a snapshot, in addition to the time for its transfer.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
/// The slowest link over which a follower can be brought up to date: 0.5 Mbit/s. Dead links are detected earlier, by
/// [`varve_net::PeerClient`].
const SLOWEST_LINK_BYTES_PER_MS: usize = 64;

/// Creates the clients of one group.
#[derive(Clone, Debug)]
pub(crate) struct MemberClientFactory {
    pub(crate) peers: Peers,
    pub(crate) group: PartitionId,
    pub(crate) timing: RaftTiming,
    pub(crate) contacts: Arc<MemberContacts>,
    /// See [`MemberClient::trimmed_before`].
    pub(crate) trimmed_before: Arc<AtomicU64>,
}

/// The client for one member of one group.
#[derive(Clone, Debug)]
pub(crate) struct MemberClient {
    peers: Peers,
    group: PartitionId,
    to: NodeId,
    timing: RaftTiming,
    contacts: Arc<MemberContacts>,
    /// Entries before this index are not sent any more. openraft sends a snapshot instead.
    trimmed_before: Arc<AtomicU64>,
    /// The entries that this client has sent.
    unanswered_of_group: UnansweredBytes,
    /// Those that all groups have sent to the member.
    unanswered: UnansweredBytes,
    /// Whether this client only sends heartbeats, which do not wait behind entries.
    sends_heartbeats: bool,
}

impl MemberClientFactory {
    fn client(&self, to: NodeId) -> MemberClient {
        MemberClient {
            peers: self.peers.clone(),
            group: self.group,
            to,
            timing: self.timing,
            contacts: Arc::clone(&self.contacts),
            trimmed_before: Arc::clone(&self.trimmed_before),
            unanswered_of_group: UnansweredBytes::default(),
            unanswered: self.peers.unanswered(to),
            sends_heartbeats: false,
        }
    }
}

impl RaftNetworkFactory<Types> for MemberClientFactory {
    type Network = MemberClient;

    async fn new_client(&mut self, target: u64, _node: &()) -> MemberClient {
        self.client(NodeId::new(target))
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &()) -> MemberClient {
        MemberClient { sends_heartbeats: true, ..self.client(NodeId::new(target)) }
    }
}

impl MemberClient {
    /// Like [`MemberClient::call`], for the entries and snapshots of the leader with this vote. They are not sent while
    /// [`MemberContacts`] pauses them, and it records how they are answered.
    fn call_as_leader(
        &self,
        vote: RaftVote,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Response, PeerError>> {
        if let Some(error) = self.backoff_error() {
            return futures::future::ready(Err(error)).boxed();
        }
        let peers = self.peers.clone();
        let contacts = Arc::clone(&self.contacts);
        let member = self.to;
        let record = move |answer: &Result<Response, PeerError>| {
            let is_lost = matches!(answer, Err(PeerError::Unreachable { .. } | PeerError::NotSent { .. }));
            contacts.record_delivery(member, !is_lost);
            if let Ok(Response::Append(AppendAnswer::Accepted | AppendAnswer::Conflict)) = answer {
                contacts.record_answer(
                    member,
                    Term::new(vote.leader_id.term),
                    peers.failure_detector().now(),
                );
            }
        };
        self.call(request, timeout).inspect(record).boxed()
    }

    /// The error for a request that is not sent because the leader has lost its quorum.
    fn backoff_error(&self) -> Option<PeerError> {
        self.contacts.is_paused().then(|| {
            let reason = "this leader has lost its quorum and pauses its requests".to_owned();
            PeerError::NotSent { node: self.to, reason }
        })
    }

    /// The error for a request that is not sent because it contains trimmed entries.
    fn trimmed_error(&self, request: &AppendEntriesRequest<Types>) -> Option<PeerError> {
        let first = request.entries.first()?.entry.log_id.index;
        (first.get() < self.trimmed_before.load(Ordering::Relaxed)).then(|| {
            let reason = "it lacks trimmed entries, and gets a snapshot instead".to_owned();
            PeerError::NotSent { node: self.to, reason }
        })
    }

    /// Sends a request and waits for the answer up to `timeout`.
    fn call(&self, request: Request, timeout: Duration) -> BoxFuture<'static, Result<Response, PeerError>> {
        let node = self.to;
        let answer = self.peers.call(node, self.group, request);
        async move {
            tokio::time::timeout(timeout, answer).await.unwrap_or_else(|_| {
                let reason = format!("no answer within {} ms", timeout.as_millis());
                Err(PeerError::Unreachable { node, reason })
            })
        }
        .boxed()
    }

    /// Sends a request for a vote or a pre-vote.
    async fn request_vote(&self, request: Request) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let is_running = self.peers.failure_detector().is_heard(self.to, self.timing.election_max());
        let _awaited = is_running.then(|| self.contacts.await_vote());
        match self.call(request, VOTE_TIMEOUT).await {
            Ok(Response::Vote(response)) => Ok(response),
            other => Err(unexpected(other).into()),
        }
    }

    /// Sends a heartbeat, in a frame with those of other groups.
    async fn heartbeat(self, request: AppendEntriesRequest<Types>) -> Result<AppendAnswer, RPCError<Types>> {
        let answer = match self.backoff_error() {
            Some(error) => Err(error),
            None => self.peers.heartbeat(self.to, self.group, request).await,
        };
        let answer = match answer {
            // openraft would count the member towards the quorum.
            Ok(AppendAnswer::Accepted | AppendAnswer::Conflict) if self.contacts.is_unreached(self.to) => {
                let reason = "it answers heartbeats, but receives no entries".to_owned();
                Err(PeerError::Unreachable { node: self.to, reason })
            }
            answer => answer,
        };
        answer.map_err(|error| Unreachable::new(&error).into())
    }

    fn append(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> impl Future<Output = Result<AppendAnswer, RPCError<Types>>> + Send + use<> {
        let bytes: usize = request.entries.iter().map(|entry| entry.entry.body.len()).sum();
        let unanswered = [self.unanswered_of_group.add(bytes), self.unanswered.add(bytes)];
        // The entries of other groups arrive first. A request that times out would have to wait behind them again.
        let time_max = APPEND_TIMEOUT + transfer_time(self.unanswered.get());
        let answer = match self.trimmed_error(&request) {
            Some(error) => futures::future::ready(Err(error)).boxed(),
            None => self.call_as_leader(request.vote, Request::Append(request), time_max),
        };
        async move {
            let answer = answer.await;
            drop(unanswered);
            match answer {
                Ok(Response::Append(response)) => Ok(response),
                other => Err(unexpected(other).into()),
            }
        }
    }

    /// Sends the requests, several at the same time. Returns the answers in the order of the requests.
    ///
    /// openraft prepares a request when `input` is polled, and may read the log for it. Until that read has ended, it
    /// does not purge the log. So once the preparation of a request has begun, `input` is polled until the request is
    /// ready, even if the limits are reached meanwhile.
    fn append_all<S>(
        self,
        mut input: S,
    ) -> impl Stream<Item = Result<AppendResult<Types>, RPCError<Types>>> + Send
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let is_preparing = Arc::new(AtomicBool::new(false));
        let polled = Arc::clone(&is_preparing);
        let input = stream::poll_fn(move |cx| {
            let request = input.poll_next_unpin(cx);
            polled.store(request.is_pending(), Ordering::Relaxed);
            request
        });
        let mut requests = delay_commit_updates(input).boxed().fuse();
        let mut in_flight = FuturesOrdered::new();
        stream::poll_fn(move |cx| {
            while is_preparing.load(Ordering::Relaxed)
                || (in_flight.len() < APPENDS_IN_FLIGHT_MAX && self.may_send_more())
            {
                let Poll::Ready(Some(request)) = requests.poll_next_unpin(cx) else { break };
                let previous = request.prev_log_id;
                let last = request.last_log_id();
                let answer = self.append(request);
                in_flight.push_back(async move { to_append_result(answer.await?, previous, last) });
            }
            match in_flight.poll_next_unpin(cx) {
                Poll::Ready(None) if !requests.is_done() => Poll::Pending,
                answer => answer,
            }
        })
    }

    /// Whether this group may send more entries before the earlier ones are answered.
    fn may_send_more(&self) -> bool {
        self.unanswered_of_group.get() < UNANSWERED_BYTES_OF_GROUP_MIN
            || self.unanswered.get() < UNANSWERED_BYTES_MAX
    }
}

impl RaftNetworkV2<Types> for MemberClient {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let previous = request.prev_log_id;
        let last = request.last_log_id();
        to_append_result(self.append(request).await?, previous, last)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let client = self.clone();
        let answers = if self.sends_heartbeats {
            let answers = input.then(move |request| {
                let previous = request.prev_log_id;
                let answer = client.clone().heartbeat(request);
                async move { to_append_result(answer.await?, previous, previous) }
            });
            answers.boxed()
        } else {
            client.append_all(input).boxed()
        };
        futures::future::ready(Ok(answers)).boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(Request::Vote(request)).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(Request::PreVote(request)).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<Types, Bytes>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let time_max = SNAPSHOT_TIMEOUT + transfer_time(snapshot.snapshot.len());
        let answer = self.call_as_leader(vote, Request::Snapshot(vote, snapshot), time_max);
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            answer = answer => match answer {
                Ok(Response::Snapshot(response)) => Ok(response),
                other => Err(unexpected(other).into()),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        match self.call(Request::Transfer(request), option.soft_ttl()).await {
            Ok(Response::Transfer(response)) => Ok(response),
            other => Err(unexpected(other).into()),
        }
    }
}

/// The longest time that this many bytes may take to arrive.
fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis((bytes / SLOWEST_LINK_BYTES_PER_MS) as u64)
}

/// Converts the answer to a request with the entries from `previous` (exclusive) to `last`. An answer that contradicts
/// the request is an error: every log begins in the same way.
fn to_append_result(
    answer: AppendAnswer,
    previous: Option<RaftLogId>,
    last: Option<RaftLogId>,
) -> Result<AppendResult<Types>, RPCError<Types>> {
    match answer {
        AppendAnswer::Accepted => Ok(Ok(last)),
        AppendAnswer::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote))),
        AppendAnswer::Conflict => match previous {
            Some(log_id) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            None => Err(Unreachable::from_string("the answer contradicts the request").into()),
        },
    }
}

/// The error for a request that has failed, or got the response to another type of request.
fn unexpected(answer: Result<Response, PeerError>) -> Unreachable<Types> {
    match answer {
        Err(error) => Unreachable::new(&error),
        Ok(_) => Unreachable::from_string("the response has another type than the request"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::messages::{PeerRequest, PeerResponse};
    use crate::raft::network::PeerNetwork;
    use crate::raft::types::{LogEntry, to_raft};
    use futures::channel::mpsc::unbounded;
    use openraft::impls::leader_id_std::LeaderId;
    use std::sync::atomic::AtomicUsize;
    use tokio::sync::watch;
    use varve_env::ManualClock;
    use varve_storage::{Entry, LogId};
    use varve_types::{Index, Timestamp};

    const MIB: usize = 1024 * 1024;

    fn peers(network: impl PeerNetwork) -> Peers {
        Peers::new(NodeId::new(1), Arc::new(network), Arc::new(ManualClock::new(0)))
    }

    fn client(peers: &Peers, group: u64) -> MemberClient {
        let factory = MemberClientFactory {
            peers: peers.clone(),
            group: PartitionId::new(group),
            timing: RaftTiming::default(),
            contacts: Arc::new(MemberContacts::new(Duration::from_secs(1))),
            trimmed_before: Arc::default(),
        };
        factory.client(NodeId::new(2))
    }

    /// A request with one entry.
    fn request(body: &Bytes) -> AppendEntriesRequest<Types> {
        let vote = RaftVote { leader_id: LeaderId { term: 1, voted_for: 1 }, committed: true };
        let log_id = LogId::new(Term::new(1), Index::new(0));
        let entry = Entry::command(log_id, Timestamp::default(), body.clone());
        let entries = vec![LogEntry::stored(entry)];
        AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None }
    }

    /// A link over which 8 MiB take half a minute.
    #[derive(Debug)]
    struct SlowLink;

    impl PeerNetwork for SlowLink {
        fn call(
            &self,
            _to: NodeId,
            _group: PartitionId,
            _request: PeerRequest,
        ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
            async {
                tokio::time::sleep(Duration::from_secs(34)).await;
                let response = Response::Append(AppendAnswer::Accepted);
                Ok(PeerResponse { response, sent: Timestamp::default() })
            }
            .boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_entry_reaches_a_follower_over_a_slow_link() {
        let client = client(&peers(SlowLink), 1);
        assert!(client.append(request(&Bytes::from(vec![0_u8; 8 * MIB]))).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_entry_waits_for_large_ones_of_other_groups() {
        let peers = peers(SlowLink);
        let large = client(&peers, 1).append(request(&Bytes::from(vec![0_u8; 8 * MIB])));
        let small = client(&peers, 2).append(request(&Bytes::from_static(b"x")));
        let (large, small) = tokio::join!(large, small);
        assert!(large.is_ok() && small.is_ok(), "{large:?}, {small:?}");
    }

    /// A member that does not answer before the first value is true. The second one counts its requests.
    #[derive(Clone, Debug)]
    struct SilentMember(watch::Receiver<bool>, Arc<AtomicUsize>);

    impl PeerNetwork for SilentMember {
        fn call(
            &self,
            _to: NodeId,
            _group: PartitionId,
            _request: PeerRequest,
        ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
            self.1.fetch_add(1, Ordering::Relaxed);
            let mut answers = self.0.clone();
            async move {
                answers.wait_for(|answers| *answers).await.unwrap();
                let response = Response::Append(AppendAnswer::Accepted);
                Ok(PeerResponse { response, sent: Timestamp::default() })
            }
            .boxed()
        }
    }

    #[tokio::test]
    async fn groups_share_the_memory_for_entries_that_a_member_lacks() {
        const REQUESTS: usize = 20;
        let answers = watch::Sender::new(false);
        let member = SilentMember(answers.subscribe(), Arc::default());
        let peers = peers(member.clone());
        let body = Bytes::from(vec![0_u8; MIB]);
        let mut clients: Vec<_> = (1..=100).map(|group| client(&peers, group)).collect();
        let most = clients.len() + UNANSWERED_BYTES_MAX / MIB;
        let mut streams = Vec::new();
        for client in &mut clients {
            let requests: Vec<_> = (0..REQUESTS).map(|_| request(&body)).collect();
            let option = RPCOption::new(Duration::from_secs(1));
            let mut answered = client.stream_append(stream::iter(requests), option).await.unwrap();
            assert!(answered.next().now_or_never().is_none());
            streams.push(answered);
        }
        let sent = member.1.load(Ordering::Relaxed);
        assert!(
            (streams.len()..=most).contains(&sent),
            "{sent} requests were sent, at most {most} should be"
        );
        answers.send_replace(true);
        for answered in streams {
            let answered = tokio::time::timeout(Duration::from_secs(30), answered.count());
            assert_eq!(answered.await.unwrap(), REQUESTS);
        }
        assert_eq!(peers.unanswered(NodeId::new(2)).get(), 0);
    }

    /// Otherwise, openraft could not purge the log after it has removed the member.
    #[tokio::test]
    async fn a_request_that_is_being_prepared_is_completed_beyond_the_limits() {
        let answers = watch::Sender::new(false);
        let member = SilentMember(answers.subscribe(), Arc::default());
        let peers = peers(member.clone());
        let body = Bytes::from(vec![0_u8; MIB]);
        let mut client = client(&peers, 1);
        let (sender, requests) = unbounded();
        sender.unbounded_send(request(&body)).unwrap();
        let option = RPCOption::new(Duration::from_secs(1));
        let mut answered = client.stream_append(requests, option).await.unwrap();
        let mut sent_after_poll = || {
            assert!(answered.next().now_or_never().is_none());
            member.1.load(Ordering::Relaxed)
        };
        assert_eq!(sent_after_poll(), 1);
        // The second request is being prepared when other groups reach the limit.
        let _others = peers.unanswered(NodeId::new(2)).add(UNANSWERED_BYTES_MAX);
        for _ in 0..2 {
            sender.unbounded_send(request(&body)).unwrap();
        }
        assert_eq!(sent_after_poll(), 2);
        assert_eq!(sent_after_poll(), 2, "the third request exceeds the limit");
    }

    #[test]
    fn a_response_that_contradicts_the_request_is_an_error() {
        let result = |previous| to_append_result(AppendAnswer::Conflict, previous, previous);
        let previous = to_raft(LogId::new(Term::new(1), Index::new(2)));
        assert!(
            matches!(result(Some(previous)), Ok(Err(AppendError::Conflict { log_id, .. })) if log_id == previous)
        );
        assert!(result(None).is_err(), "every log begins in the same way");
    }
}
