//! Identities of idempotent producers, and the subjects that may use them.
//!
//! Consumers see the producer id of each batch. A batch with the id of another producer would take one of its sequence
//! numbers, and the batch of that producer would then be acknowledged as a duplicate. So an id belongs to one subject:
//!
//! - The metadata contain the owner of a named producer.
//! - The coordinator of a transactional id checks its owner, and its producer id.
//! - All other ids need no state. The metadata allocate consecutive numbers, and an id is its number plus a secret *shift*
//!   that depends on the subject, modulo 2^52. A subject may use an id if subtracting its shift gives an allocated number.
//!
//! With a billion allocated numbers, the ids of two subjects overlap with a probability of one in two million. The secret
//! keeps a client from choosing a name for which they do.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use aws_lc_rs::digest::{Context, SHA256};
use tokio::time::timeout;
use varve_controller::{Command, MetadataError, PRODUCER_IDS_BLOCK, ProducerIdentity, Response, Secret};
use varve_env::Entropy;
use varve_types::{ApiError, PRODUCER_NAME_BYTES_MAX, ProducerEpoch, ProducerId};

use crate::access::RequestContext;
use crate::cluster::ClusterView;
use crate::error::{command_error, invalid, metadata_error, timed_out, unexpected_answer};
use crate::limits::CHANGE_TIMEOUT;

/// The number of ids for producers without a name.
const UNNAMED_IDS: i64 = ProducerId::FIRST_NAMED.get();

/// Assigns ids and epochs to producers. Those of named producers are in the metadata. The others come from a block of
/// ids that the metadata have reserved for this node; the rest of a block is lost when the node stops. A clone is
/// another handle.
#[derive(Clone, Debug)]
pub struct ProducerIds {
    view: ClusterView,
    entropy: Arc<dyn Entropy>,
    block: Arc<Mutex<Range<i64>>>,
}

impl ProducerIds {
    pub(crate) fn new(view: ClusterView, entropy: Arc<dyn Entropy>) -> Self {
        Self { view, entropy, block: Arc::new(Mutex::new(0..0)) }
    }

    /// Returns a new identity, or the next epoch of a named producer if `name` is not empty. An administrator of the
    /// cluster may give the name to the subject `owner`.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the name belongs to another subject; if the metadata cannot be changed.
    pub async fn init(
        &self,
        ctx: &RequestContext,
        name: &str,
        owner: &str,
    ) -> Result<ProducerIdentity, ApiError> {
        if name.len() > PRODUCER_NAME_BYTES_MAX {
            return Err(invalid("name", format!("it has more than {PRODUCER_NAME_BYTES_MAX} bytes")));
        }
        let identity = async {
            match (name, owner) {
                ("", "") => self.new_producer(ctx).await,
                ("", _) => Err(invalid("owner", "only a named producer has an owner")),
                _ => self.named_producer(ctx, name, owner).await,
            }
        };
        let in_time = timeout(CHANGE_TIMEOUT, identity).await;
        in_time.unwrap_or_else(|_| Err(timed_out("the metadata", CHANGE_TIMEOUT)))
    }

    /// Whether a subject may use an id outside of transactions, according to the metadata of this node.
    pub(crate) fn belongs_to(&self, id: ProducerId, subject: &str) -> bool {
        let state = self.view.state();
        if id.is_named() {
            return state.producer_owner(id) == Some(subject);
        }
        let Some(secret) = state.producer_secret() else { return false };
        let number = id.get().wrapping_sub(shift(secret, subject)).rem_euclid(UNNAMED_IDS);
        state.allocated_producer_ids().contains(&number)
    }

    /// An id for a transactional producer, which no producer has had. It belongs to no subject.
    ///
    /// # Errors
    /// If the metadata cannot be changed.
    pub(crate) async fn fresh_id(&self) -> Result<ProducerId, ApiError> {
        Ok(Box::pin(self.init(&RequestContext::INTERNAL, "", "")).await?.id)
    }

    async fn named_producer(
        &self,
        ctx: &RequestContext,
        name: &str,
        owner: &str,
    ) -> Result<ProducerIdentity, ApiError> {
        let command =
            Command::InitProducer { name: name.to_owned(), owner: ctx.producer_owner(owner).await? };
        match self.view.metadata.propose(command).await.map_err(command_error)? {
            Ok(Response::Producer(identity)) => Ok(identity),
            Ok(_) => Err(unexpected_answer()),
            Err(MetadataError::ProducerOwned { .. }) => Err(ctx.not_the_owner(name)),
            Err(error) => Err(metadata_error(error)),
        }
    }

    async fn new_producer(&self, ctx: &RequestContext) -> Result<ProducerIdentity, ApiError> {
        let mut id = match self.take_id() {
            Some(id) => id,
            None => self.take_id_of_new_block().await?,
        };
        if let Some(subject) = ctx.subject_name() {
            let state = self.view.state();
            let secret = state.producer_secret().ok_or_else(unexpected_answer)?;
            id = (id + shift(secret, &subject)) % UNNAMED_IDS;
        }
        Ok(ProducerIdentity { id: ProducerId::new(id), epoch: ProducerEpoch::new(0) })
    }

    fn take_id(&self) -> Option<i64> {
        self.block.lock().unwrap_or_else(PoisonError::into_inner).next()
    }

    async fn take_id_of_new_block(&self) -> Result<i64, ApiError> {
        let secret =
            Secret::new(&format!("{:016x}{:016x}", self.entropy.next_u64(), self.entropy.next_u64()));
        let command = Command::AllocateProducerIds { count: PRODUCER_IDS_BLOCK, secret };
        let response = self.view.metadata.propose(command).await.map_err(command_error)?;
        let Response::ProducerIds(first) = response.map_err(metadata_error)? else {
            return Err(unexpected_answer());
        };
        let first = first.get();
        let rest = first + 1..first + i64::from(PRODUCER_IDS_BLOCK);
        let mut block = self.block.lock().unwrap_or_else(PoisonError::into_inner);
        // A concurrent call may have reserved a block too. The larger rest is kept.
        if rest.end - rest.start > block.end - block.start {
            *block = rest;
        }
        Ok(first)
    }
}

/// The distance of a subject's ids from their numbers. The secret has a fixed length, and only 52 bits of the hash are used,
/// so this is as good as an HMAC, which would hash four blocks for each batch instead of one.
fn shift(secret: &Secret, subject: &str) -> i64 {
    let mut context = Context::new(&SHA256);
    context.update(secret.reveal().as_bytes());
    context.update(subject.as_bytes());
    let digest = context.finish();
    let bytes = digest.as_ref().first_chunk().expect("the hash has 32 bytes");
    i64::from_be_bytes(*bytes).rem_euclid(UNNAMED_IDS)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use varve_replica::{Acks, Produce, Produced};
    use varve_types::{BatchBuilder, Compression, Reason, Sequence, Timestamp};

    use super::*;
    use crate::broker::Broker;
    use crate::produce::ProduceSession;
    use crate::test_cluster::{TestCluster, produce, subject, until, within};

    const POLICY: &str = "p, alice, *, produce\np, bob, *, produce\np, root, *, *\n";

    fn first_batch(producer: ProducerIdentity) -> Produce {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.producer(producer.id, producer.epoch, Sequence::new(0));
        batch.push(Timestamp::new(0), None, Some(b"value"), &[]).unwrap();
        Produce { batch: batch.build().unwrap(), ..produce(b"", Acks::Quorum) }
    }

    async fn init(broker: &Broker, who: &str, name: &str, owner: &str) -> ProducerIdentity {
        let init = async || broker.producer_ids.init(&subject(who, POLICY), name, owner).await.ok();
        until("the producer has an id", init).await
    }

    async fn send(broker: &Broker, who: &str, producer: ProducerIdentity) -> Result<Produced, Reason> {
        let send = async || {
            let target = broker.topics.get("events").await.ok()?.partition(0).unwrap();
            match broker.produce(&subject(who, POLICY), &target, first_batch(producer)).await {
                Err(error) if error.retryable(true) => None,
                result => Some(result.map_err(|error| error.reason)),
            }
        };
        until("the answer is final", send).await
    }

    #[tokio::test]
    async fn only_its_subject_can_use_a_producer_id() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        for (name, offset) in [("", 0), ("billing", 1)] {
            let producer = init(broker, "alice", name, "").await;
            // The partition does not know the producer yet.
            for other in ["bob", "root"] {
                assert_eq!(send(broker, other, producer).await, Err(Reason::PermissionDenied));
            }
            let target = broker.topics.known("events").unwrap().partition(0).unwrap();
            let mut session = ProduceSession::new(Arc::clone(broker), subject("bob", POLICY));
            let refused = within(session.send(target, first_batch(producer))).await.unwrap_err();
            assert_eq!(refused.reason, Reason::PermissionDenied);
            assert_eq!(send(broker, "alice", producer).await.unwrap().first_offset, Some(offset.into()));
            // As after a restart, or on another node.
            assert!(
                ProducerIds::new(broker.view.clone(), Arc::clone(&broker.env.entropy))
                    .belongs_to(producer.id, "alice")
            );
        }
    }

    #[tokio::test]
    async fn named_producer_follows_its_owner() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let former = init(broker, "alice", "billing", "").await;
        let given = init(broker, "root", "billing", "bob").await;
        assert_eq!(send(broker, "alice", former).await, Err(Reason::Fenced));
        assert_eq!(send(broker, "alice", given).await, Err(Reason::PermissionDenied));
        send(broker, "bob", given).await.unwrap();
    }

    #[tokio::test]
    async fn id_of_a_transactional_producer_cannot_be_used_outside_of_transactions() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let alice = subject("alice", POLICY);
        let timeout = Duration::from_secs(60);
        let init = async || broker.init_transactional_producer(&alice, "payments", timeout, None).await.ok();
        let started = until("the producer has an id", init).await;
        let producer = ProducerIdentity { id: started.id, epoch: started.epoch };
        assert_eq!(send(broker, "bob", producer).await, Err(Reason::PermissionDenied));
    }

    #[tokio::test]
    async fn all_nodes_know_the_subject_of_an_id_after_further_allocations() {
        let cluster = TestCluster::start(3).await;
        let mut ids = Vec::new();
        for broker in cluster.brokers.values() {
            ids.push(init(broker, "alice", "", "").await.id);
        }
        for broker in cluster.brokers.values() {
            until("the node is current", async || broker.topics.barrier().await.ok()).await;
            for id in &ids {
                assert!(broker.producer_ids.belongs_to(*id, "alice"));
                assert!(!broker.producer_ids.belongs_to(*id, "bob"));
            }
        }
    }
}
