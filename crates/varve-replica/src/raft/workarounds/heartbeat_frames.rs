//! Sends the heartbeats of many groups in common frames.
//!
//! The heartbeat timer lets many groups send at the same time. Their heartbeats to one node are collected until no task
//! adds another one, or longer while the maximum number of frames is in flight. An idle network therefore adds no
//! delay, and a busy one gets few frames. For a slow node, only the newest heartbeat of each group is kept.

use super::heartbeat_cache::CacheLookup;
use crate::raft::messages::{AppendAnswer, PeerError, Request, Response};
use crate::raft::peers::Peers;
use crate::raft::types::Types;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::raft::AppendEntriesRequest;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use varve_types::{NodeId, PartitionId, Term};

/// Maximum number of heartbeats in one frame.
pub(crate) const HEARTBEATS_MAX: usize = 1024;
/// Maximum number of heartbeat frames in flight to one node. More than one, so that a slow answer does not delay the
/// next frame.
const FRAMES_IN_FLIGHT_MAX: usize = 4;
/// How often the sender yields to other tasks while it collects heartbeats.
const YIELDS_MAX: usize = 16;
/// How long the groups may take to answer the heartbeats of one frame. Slower groups are left out of the response.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(50);
/// How long a slower group may continue. Its answer is then cached for its next heartbeat.
const BACKGROUND_TIME_MAX: Duration = Duration::from_secs(6);
/// How long a node may take to answer a frame. A late answer still shows that the node follows its leaders, and a slow
/// node gets no further frames while [`FRAMES_IN_FLIGHT_MAX`] are unanswered.
const FRAME_TIMEOUT: Duration = Duration::from_secs(10);

/// A heartbeat: an append request without entries.
pub(crate) type Heartbeat = AppendEntriesRequest<Types>;
type HeartbeatResult = Result<AppendAnswer, PeerError>;

/// The group of a request that contains the heartbeats of many groups. The receiver ignores it.
const NO_GROUP: PartitionId = PartitionId::new(0);

/// The heartbeats that wait to be sent, by node.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatSender(Mutex<BTreeMap<NodeId, SendQueue>>);

/// The heartbeats that wait to be sent to one node.
#[derive(Debug, Default)]
struct SendQueue {
    /// The newest heartbeat of each group that was not sent yet.
    waiting: BTreeMap<PartitionId, QueuedHeartbeat>,
    /// The group with which the next frame begins, if not all waiting heartbeats fit into it.
    next: PartitionId,
    /// Whether a task collects the next frame.
    is_collecting: bool,
    frames_in_flight: usize,
}

#[derive(Debug)]
struct QueuedHeartbeat {
    heartbeat: Heartbeat,
    /// `None` for the heartbeat of an idle group, which openraft has not sent.
    answer: Option<oneshot::Sender<HeartbeatResult>>,
}

impl SendQueue {
    /// Begins the next frame, if heartbeats wait for one, no other task collects it, and it can be sent. If this
    /// returns `true`, the caller must collect and send it.
    fn begin_frame(&mut self) -> bool {
        let begins =
            !self.waiting.is_empty() && !self.is_collecting && self.frames_in_flight < FRAMES_IN_FLIGHT_MAX;
        if begins {
            self.is_collecting = true;
        }
        begins
    }

    /// Ends the collection. Returns the heartbeats to send. The groups take turns, so that a slow node hears all of them.
    fn take_frame(&mut self) -> Vec<(PartitionId, QueuedHeartbeat)> {
        self.is_collecting = false;
        self.frames_in_flight += 1;
        let from_next = self.waiting.split_off(&self.next);
        let mut in_turn = from_next.into_iter().chain(std::mem::take(&mut self.waiting));
        let taken = in_turn.by_ref().take(HEARTBEATS_MAX).collect();
        let left: Vec<_> = in_turn.collect();
        self.next = left.first().map_or(self.next, |(group, _)| *group);
        self.waiting = left.into_iter().collect();
        taken
    }
}

impl HeartbeatSender {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, SendQueue>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Peers {
    /// Sends a heartbeat of openraft to another node, in a frame with those of other groups.
    pub(crate) async fn heartbeat(
        &self,
        to: NodeId,
        group: PartitionId,
        heartbeat: Heartbeat,
    ) -> HeartbeatResult {
        let (answer, answered) = oneshot::channel();
        self.enqueue_heartbeat(to, group, QueuedHeartbeat { heartbeat, answer: Some(answer) });
        let replaced =
            |_| Err(PeerError::NotSent { node: to, reason: "a newer heartbeat was sent".to_owned() });
        answered.await.unwrap_or_else(replaced)
    }

    /// Like [`Peers::heartbeat`], for an idle group.
    pub(super) fn send_idle_heartbeat(&self, to: NodeId, group: PartitionId, heartbeat: Heartbeat) {
        self.enqueue_heartbeat(to, group, QueuedHeartbeat { heartbeat, answer: None });
    }

    fn enqueue_heartbeat(&self, to: NodeId, group: PartitionId, new: QueuedHeartbeat) {
        let mut queues = self.heartbeats().lock();
        let queue = queues.entry(to).or_default();
        // A write or a linearizable read may wait for the heartbeat of openraft.
        if new.answer.is_none() && queue.waiting.get(&group).is_some_and(|old| old.answer.is_some()) {
            return;
        }
        drop(queue.waiting.insert(group, new));
        if queue.begin_frame() {
            drop(varve_env::spawn_task(send_frames(self.clone(), to)));
        }
    }

    /// Answers the heartbeats of one frame, in order. `None` for a group that does not exist here or does not answer in
    /// time.
    pub(crate) async fn answer_heartbeats(
        &self,
        heartbeats: Vec<(PartitionId, Heartbeat)>,
    ) -> Vec<Option<AppendAnswer>> {
        let mut answers = vec![None; heartbeats.len()];
        let mut awaited = FuturesUnordered::new();
        for (at, (group, heartbeat)) in heartbeats.into_iter().enumerate() {
            let Some(group) = self.group(group) else { continue };
            match group.look_up_heartbeat(&heartbeat) {
                CacheLookup::Accepted => answers[at] = Some(AppendAnswer::Accepted),
                CacheLookup::New(new) => {
                    awaited.push(async move { (at, group.handle_heartbeat(heartbeat, new).await) });
                }
                CacheLookup::NoAnswer => {}
            }
        }
        let answering = async {
            while let Some((at, answer)) = awaited.next().await {
                answers[at] = answer;
            }
        };
        drop(tokio::time::timeout(ANSWER_TIME_MAX, answering).await);
        if !awaited.is_empty() {
            // Slower groups continue in the background; the cache then answers their next heartbeat.
            let rest = awaited.for_each(|_| std::future::ready(()));
            drop(tokio::spawn(tokio::time::timeout(BACKGROUND_TIME_MAX, rest)));
        }
        answers
    }
}

/// Yields to other tasks for as long as they add heartbeats.
async fn collect(peers: &Peers, to: NodeId) {
    let mut before = 0;
    for _ in 0..YIELDS_MAX {
        tokio::task::yield_now().await;
        let waiting = peers.heartbeats().lock().get(&to).map_or(0, |queue| queue.waiting.len());
        if waiting == before {
            return;
        }
        before = waiting;
    }
}

/// Collects and sends a frame that was begun, and further ones while heartbeats wait.
async fn send_frames(peers: Peers, to: NodeId) {
    loop {
        collect(&peers, to).await;
        let taken = peers.heartbeats().lock().entry(to).or_default().take_frame();
        send_frame(&peers, to, taken).await;
        let mut queues = peers.heartbeats().lock();
        let queue = queues.entry(to).or_default();
        queue.frames_in_flight -= 1;
        if !queue.begin_frame() {
            return;
        }
    }
}

/// Sends one frame and distributes its answers.
async fn send_frame(peers: &Peers, to: NodeId, taken: Vec<(PartitionId, QueuedHeartbeat)>) {
    let mut heartbeats = Vec::with_capacity(taken.len());
    let mut senders = Vec::with_capacity(taken.len());
    for (group, QueuedHeartbeat { heartbeat, answer }) in taken {
        senders.push((group, Term::new(heartbeat.vote.leader_id.term), answer));
        heartbeats.push((group, heartbeat));
    }
    let detector = peers.failure_detector();
    let sent = detector.now();
    let answers = match exchange(peers, to, heartbeats).await {
        Ok(answers) => answers,
        Err(error) => {
            for waiting in senders.into_iter().filter_map(|(_, _, waiting)| waiting) {
                drop(waiting.send(Err(error.clone())));
            }
            return;
        }
    };
    let now = detector.now();
    let mut timing = None;
    for ((partition, term, waiting), answer) in senders.into_iter().zip(answers) {
        let Some(group) = peers.group(partition) else { continue };
        timing = Some(group.timing);
        if let Some(AppendAnswer::Accepted | AppendAnswer::Conflict) = answer {
            group.member_contacts.record_answer(to, term, now);
        }
        if let Some(waiting) = waiting {
            let none = || PeerError::Rejected { partition, reason: "it does not respond".to_owned() };
            drop(waiting.send(answer.ok_or_else(none)));
        } else if let Some(AppendAnswer::Conflict | AppendAnswer::HigherVote(_)) = answer {
            // openraft has to get this answer itself.
            group.trigger_heartbeat();
        }
    }
    if timing.is_some_and(|timing| detector.has_expired(to, sent, timing.election_max())) {
        detector.record_late_message(to);
    }
}

/// Sends one frame. Returns one answer for each heartbeat, in order.
async fn exchange(
    peers: &Peers,
    to: NodeId,
    heartbeats: Vec<(PartitionId, Heartbeat)>,
) -> Result<Vec<Option<AppendAnswer>>, PeerError> {
    let count = heartbeats.len();
    let called = peers.call(to, NO_GROUP, Request::Heartbeats(heartbeats));
    let unreachable = |reason: String| PeerError::Unreachable { node: to, reason };
    match tokio::time::timeout(FRAME_TIMEOUT, called).await {
        Ok(Ok(Response::Heartbeats(answers))) if answers.len() == count => Ok(answers),
        Ok(Ok(_)) => Err(unreachable("the response has another type than the request".to_owned())),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(unreachable(format!("no answer within {} ms", FRAME_TIMEOUT.as_millis()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::RaftVote;
    use openraft::impls::leader_id_std::LeaderId;
    use std::collections::BTreeSet;

    #[test]
    fn all_groups_are_sent_although_each_has_a_new_heartbeat_for_every_frame() {
        let vote = RaftVote { leader_id: LeaderId { term: 1, voted_for: 1 }, committed: true };
        let groups = 3 * HEARTBEATS_MAX;
        let mut queue = SendQueue::default();
        let mut sent = BTreeSet::new();
        for _ in 0..3 {
            for group in 0..groups {
                let heartbeat =
                    Heartbeat { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
                queue
                    .waiting
                    .insert(PartitionId::new(group as u64), QueuedHeartbeat { heartbeat, answer: None });
            }
            sent.extend(queue.take_frame().into_iter().map(|(group, _)| group));
        }
        assert_eq!(sent.len(), groups);
    }
}
