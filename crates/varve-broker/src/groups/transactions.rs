//! Offsets in transactions, as the coordinator of transactions sees them. A shard of the groups takes part in a
//! transaction like a partition: it is added before the first commit, and gets a marker at the end.

use varve_authz::{Action, Object};
use varve_controller::TopicKind;
use varve_groups::{Command, Transaction};
use varve_types::{ApiError, Marker, PartitionId, Reason, Timestamp, TransactionOutcome, meta};

use super::coordinator::group_name;
use crate::access::RequestContext;
use crate::broker::Broker;
use crate::local_topics::TopicPartition;
use crate::shards::shard_of;
use crate::transactions::{Protocol, TransactionalProducer};

impl Broker {
    /// The shard of a group, which a transaction must contain to commit offsets of the group. Checks that the caller may
    /// consume with the group.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `INVALID_REQUEST` for a bad name; `NO_LEADER`.
    pub async fn group_shard(&self, ctx: &RequestContext, group: &str) -> Result<PartitionId, ApiError> {
        ctx.authorize_object(Action::Consume, Object::Group(group)).await?;
        self.shard_id(&group_name(group)?).await
    }

    async fn shard_id(&self, group: &str) -> Result<PartitionId, ApiError> {
        Ok(shard_of(&self.topics.get_or_create_internal(TopicKind::Groups).await?, group).id())
    }

    /// The open transaction of a producer, which contains the shard of a group. The new protocol adds the shard. In the
    /// old one, the client must have done so.
    pub(super) async fn transaction_with_group(
        &self,
        ctx: &RequestContext,
        producer: &TransactionalProducer,
        protocol: Protocol,
        group: &str,
    ) -> Result<Transaction, ApiError> {
        // The client has chosen this node for the group, not for the transaction.
        let ctx = RequestContext { may_forward: true, ..ctx.clone() };
        let shards = [self.shard_id(group).await?];
        let number = match protocol {
            Protocol::New => self.add_to_transaction(&ctx, producer, &shards, protocol).await?,
            Protocol::Old => {
                let (number, missing) = self.verify_transaction(&ctx, producer, &shards).await?;
                if !missing.is_empty() {
                    let name = &producer.name;
                    let message = format!(
                        "consumer group {group:?} is not part of an open transaction of {name:?}: add it first"
                    );
                    return Err(ApiError::new(Reason::TransactionState, message).with(meta::GROUP, group));
                }
                number
            }
        };
        Ok(Transaction { producer: producer.id, epoch: producer.epoch, number })
    }

    /// Ends a transaction in a shard of the groups that this node leads. Returns once its offsets are visible or dropped,
    /// whether this call or an earlier one has ended it.
    ///
    /// # Errors
    /// If this node does not lead the shard, or the outcome is unknown. The call can be repeated.
    pub(crate) async fn write_group_marker(
        &self,
        shard: &TopicPartition,
        marker: Marker,
    ) -> Result<(), ApiError> {
        let shard = self.groups.local(shard)?;
        let term = shard.log.serving_term().await?;
        // The state refuses no marker.
        drop(shard.log.propose(term, Command::EndTransaction { marker, now: shard.now() }).await?);
        shard.transaction_ended.notify_waiters();
        Ok(())
    }

    /// The open transactions in the shards of the groups that this node leads, each with its shard and the time of its
    /// first commit.
    pub(crate) fn open_group_transactions(&self) -> Vec<(TopicPartition, Transaction, Timestamp)> {
        let mut all = Vec::new();
        for (id, shard) in self.groups.led_shards() {
            let Some(target) = self.topics.local.partition(id) else { continue };
            let open = shard.log.state().open_transactions().into_iter();
            all.extend(open.map(|(transaction, since)| (target.clone(), transaction, since)));
        }
        all
    }

    /// Aborts a transaction that no coordinator knows. Does nothing if it has ended meanwhile.
    ///
    /// # Errors
    /// As [`Broker::write_group_marker`].
    pub(crate) async fn abort_group_transaction(
        &self,
        shard: &TopicPartition,
        transaction: Transaction,
    ) -> Result<(), ApiError> {
        let Transaction { producer, epoch, number } = transaction;
        let marker = Marker { producer, epoch, number, outcome: TransactionOutcome::Abort };
        self.write_group_marker(shard, marker).await
    }
}
