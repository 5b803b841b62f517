//! The membership in a group: heartbeats, and the partitions that they assign.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::sleep;
use varve_api::time::duration_to_proto;
use varve_api::v1;
use varve_types::{ApiError, Reason, TopicId, TopicName};

use super::{GroupBuilder, TopicPartition};
use crate::ClientError;

/// The pause after a heartbeat has failed with all its retries.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Partitions, each with the id of its topic: a topic may be deleted and created again while a record is processed.
pub(super) type Partitions = Arc<BTreeMap<TopicPartition, Option<TopicId>>>;

/// Sends the result of leaving the group to the consumer.
pub(super) type LeaveResultSender = oneshot::Sender<Result<(), ClientError>>;

/// What the group has assigned to the member. The version increases with each change.
#[derive(Clone, Debug)]
pub(super) enum Assignment {
    /// The consumer reads these partitions as soon as it has applied the assignment.
    Assigned { version: u64, partitions: Partitions },
    /// The member was removed, and joins again.
    Lost { version: u64 },
    /// The member cannot join the group.
    Failed(ClientError),
}

/// The id and epoch of the member in the group.
#[derive(Clone, Debug)]
pub(super) struct MemberIdentity {
    pub(super) id: String,
    pub(super) epoch: u32,
}

/// Sends heartbeats until the consumer leaves the group or is dropped.
pub(super) struct Membership {
    pub(super) options: GroupBuilder,
    pub(super) identity: Arc<Mutex<MemberIdentity>>,
    pub(super) assignment: watch::Sender<Assignment>,
    /// The partitions that the consumer reads.
    pub(super) owned: watch::Receiver<Partitions>,
    /// Resolves when the consumer leaves the group, or with an error when it is dropped.
    pub(super) stopped: oneshot::Receiver<LeaveResultSender>,
}

impl MemberIdentity {
    /// A member that has not joined yet.
    pub(super) fn new(options: &GroupBuilder) -> Self {
        let entropy = &options.client.env().entropy;
        let id = (u128::from(entropy.next_u64()) << 64) | u128::from(entropy.next_u64());
        Self { id: format!("{id:032x}"), epoch: 0 }
    }
}

impl Membership {
    /// Joins the group, and returns the first partitions.
    pub(super) async fn join(
        options: &GroupBuilder,
        identity: &Mutex<MemberIdentity>,
    ) -> Result<Partitions, ClientError> {
        let request = heartbeat_request(options, identity, &Partitions::default());
        let response = send(options, request).await?;
        identity.lock().unwrap_or_else(PoisonError::into_inner).epoch = response.member_epoch;
        partitions(&response)
    }

    pub(super) async fn run(mut self, mut assigned: Partitions) {
        // The consumer has received version 1 already.
        let mut version = 1;
        loop {
            let owned = Arc::clone(&self.owned.borrow_and_update());
            let request = heartbeat_request(&self.options, &self.identity, &owned);
            let epoch = request.member_epoch;
            // The consumer still reads partitions that the group has taken away. Another member may wait for them, so
            // their release is reported at once.
            let has_surplus = owned.iter().any(|(partition, id)| assigned.get(partition) != Some(id));
            let response = tokio::select! {
                biased;
                result_sender = &mut self.stopped => return self.leave(result_sender.ok()).await,
                response = send(&self.options, request) => response,
                Ok(()) = self.owned.changed(), if has_surplus => continue,
            };
            let response = response.and_then(|response| Ok((response.member_epoch, partitions(&response)?)));
            match response {
                Ok((new_epoch, partitions)) => {
                    if new_epoch != epoch {
                        version += 1;
                        self.lock_identity().epoch = new_epoch;
                        assigned = Arc::clone(&partitions);
                        self.assignment.send_replace(Assignment::Assigned { version, partitions });
                    }
                }
                Err(error) => match error.reason() {
                    Some(Reason::UnknownMember | Reason::StaleMemberEpoch) => {
                        let group = &self.options.group;
                        tracing::warn!(group, %error, "the consumer has lost its partitions, joining the group again");
                        version += 1;
                        *self.lock_identity() = MemberIdentity::new(&self.options);
                        assigned = Partitions::default();
                        self.assignment.send_replace(Assignment::Lost { version });
                        // The consumer must have stopped reading before it gets partitions again.
                        tokio::select! {
                            _ = &mut self.stopped => return,
                            _ = self.owned.wait_for(|owned| owned.is_empty()) => {}
                        }
                    }
                    Some(reason) if is_permanent(reason) => {
                        self.assignment.send_replace(Assignment::Failed(error));
                        return;
                    }
                    _ => {
                        tracing::debug!(group = self.options.group, %error, "heartbeat failed");
                        sleep(RETRY_PAUSE).await;
                    }
                },
            }
        }
    }

    fn lock_identity(&self) -> std::sync::MutexGuard<'_, MemberIdentity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Leaves the group. If no server can be reached, the group removes the member after the session timeout. Without
    /// `result_sender`, the consumer was dropped.
    async fn leave(self, result_sender: Option<LeaveResultSender>) {
        let member_id = self.lock_identity().id.clone();
        let left = leave(&self.options, member_id).await;
        if let Err(error) = &left {
            tracing::debug!(group = self.options.group, %error, "the consumer could not leave its group");
        }
        if let Some(result_sender) = result_sender {
            // The consumer may have stopped waiting.
            drop(result_sender.send(left));
        }
    }
}

/// Whether all further heartbeats would fail with this reason too, so that the application has to act.
fn is_permanent(reason: Reason) -> bool {
    // These errors can pass: the client reloads its certificates, and damaged replicas are replaced. `INTERNAL` and
    // `CANCELLED` can come from a proxy, or from servers with different versions during an upgrade.
    let can_pass =
        matches!(reason, Reason::TlsFailed | Reason::DataLoss | Reason::Internal | Reason::Cancelled);
    !can_pass && !reason.retryable(true)
}

/// Removes a member from the group. A static member keeps its partitions for a session timeout.
async fn leave(options: &GroupBuilder, member_id: String) -> Result<(), ClientError> {
    let keep_assignment = options.instance_id.is_some();
    let request = v1::LeaveGroupRequest { group: options.group.clone(), member_id, keep_assignment };
    match options.client.call(request).await {
        Ok(_) => Ok(()),
        // It has left already: the answer to an earlier attempt was lost.
        Err(error) if error.reason() == Some(Reason::UnknownMember) => Ok(()),
        Err(error) => Err(error),
    }
}

fn heartbeat_request(
    options: &GroupBuilder,
    identity: &Mutex<MemberIdentity>,
    owned: &Partitions,
) -> v1::HeartbeatRequest {
    let member = identity.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let subscription = v1::GroupSubscription {
        topics: options.topics.iter().map(ToString::to_string).collect(),
        assignor: options.assignor.clone(),
        session_timeout: Some(duration_to_proto(options.session_timeout)),
        rebalance_timeout: Some(duration_to_proto(options.rebalance_timeout)),
        client_id: options.client_id.clone(),
    };
    v1::HeartbeatRequest {
        group: options.group.clone(),
        member_id: member.id,
        instance_id: options.instance_id.clone().unwrap_or_default(),
        member_epoch: member.epoch,
        subscription: (member.epoch == 0).then_some(subscription),
        owned: partitions_to_proto(owned.iter()),
        max_wait: Some(duration_to_proto(max_wait(options))),
    }
}

/// How long the answer may take: several heartbeats fit into a session timeout.
fn max_wait(options: &GroupBuilder) -> Duration {
    options.session_timeout / 3
}

async fn send(
    options: &GroupBuilder,
    request: v1::HeartbeatRequest,
) -> Result<v1::HeartbeatResponse, ClientError> {
    let client = &options.client;
    // If a server does not answer, there must be time to ask another one within the session.
    let attempts = client.attempts(client.deadline()).with_attempt_timeout(options.session_timeout / 4);
    let attempts = attempts.with_server_wait(max_wait(options));
    client.call_with(attempts, true, request).await
}

fn partitions(response: &v1::HeartbeatResponse) -> Result<Partitions, ClientError> {
    let mut partitions = BTreeMap::new();
    for v1::TopicPartitions { topic, topic_id, partitions: numbers } in &response.assigned {
        let topic = TopicName::new(topic)?;
        let id = match topic_id.as_str() {
            "" => None,
            id => Some(id.parse().map_err(|error| {
                ApiError::new(Reason::Internal, format!("the server sent a malformed topic id: {error}"))
            })?),
        };
        partitions.extend(
            numbers
                .iter()
                .map(|partition| (TopicPartition { topic: topic.clone(), partition: *partition }, id)),
        );
    }
    Ok(Arc::new(partitions))
}

pub(super) fn partitions_to_proto<'a>(
    partitions: impl IntoIterator<Item = (&'a TopicPartition, &'a Option<TopicId>)>,
) -> Vec<v1::TopicPartitions> {
    let mut topics: Vec<v1::TopicPartitions> = Vec::new();
    for (TopicPartition { topic, partition }, id) in partitions {
        let topic_id = id.map(|id| id.to_string()).unwrap_or_default();
        match topics.last_mut() {
            Some(last) if last.topic == topic.as_str() && last.topic_id == topic_id => {
                last.partitions.push(*partition);
            }
            _ => topics.push(v1::TopicPartitions {
                topic: topic.to_string(),
                partitions: vec![*partition],
                topic_id,
            }),
        }
    }
    topics
}
