//! The topics of the cluster, with this node's replicas of their partitions.
//!
//! The metadata define the topics. The reconciler ([`crate::replicas`]) opens and closes this node's replicas to match
//! them, and publishes the topics. A change of a topic is a command for the metadata, and is complete once the
//! reconciler has published the result.

mod producer_ids;

pub use producer_ids::ProducerIds;

pub use crate::local_topics::{EffectiveSettings, Replica, Topic, TopicDefaults, TopicMap, TopicPartition};

use std::sync::Arc;

use futures::FutureExt;
use tokio::time::timeout;
use varve_authz::Action;
use varve_controller::{Command, MetadataError, Response, SettingsChange, TopicKind, TopicSettings};
use varve_replica::{ArchiveStatus, SharedRead};
use varve_types::{ApiError, NodeId, PartitionId, Reason, Timestamp, TopicId, TopicName, meta};

use crate::access::RequestContext;
use crate::cluster::{ClusterView, MetadataState};
use crate::error::{command_error, invalid, metadata_error, timed_out};
use crate::limits::{CHANGE_TIMEOUT, FIRST_LEADER_TIMEOUT, METADATA_READ_INTERVAL, METADATA_TIMEOUT};
use crate::local_topics::{LocalTopics, PublishedTopics};
use crate::metrics::Traffic;
use crate::shutdown::Shutdown;

/// The name of the topic that holds the consumer groups.
pub(crate) const GROUPS_TOPIC: &str = varve_controller::Topic::GROUPS;

/// The name of the topic that holds the transactional ids.
pub(crate) const TRANSACTIONS_TOPIC: &str = varve_controller::Topic::TRANSACTIONS;

/// The topics as this node knows them. A clone is another handle.
#[derive(Clone, Debug)]
pub struct Topics {
    view: ClusterView,
    defaults: TopicDefaults,
    pub(crate) local: LocalTopics,
    /// Shares reads of the metadata between requests for unknown topics.
    reads: Arc<SharedRead<Option<Result<(), ApiError>>>>,
}

/// A topic to create.
#[derive(Clone, Debug)]
pub struct NewTopic {
    /// Its name.
    pub name: TopicName,
    /// The number of partitions; `None` for the node's default.
    pub partitions: Option<u32>,
    /// The number of replicas of each; `None` for the node's default.
    pub replication_factor: Option<u32>,
    /// Its own settings.
    pub settings: TopicSettings,
}

impl NewTopic {
    /// A topic with the defaults.
    #[must_use]
    pub fn named(name: TopicName) -> Self {
        Self { name, partitions: None, replication_factor: None, settings: TopicSettings::default() }
    }
}

/// A change of a topic. What is absent stays the same.
#[derive(Clone, Debug, Default)]
pub struct TopicChange {
    /// The new number of partitions.
    pub partitions: Option<u32>,
    /// The new number of replicas of each.
    pub replication_factor: Option<u32>,
    /// The settings to change.
    pub settings: SettingsChange,
}

impl Topics {
    pub(crate) fn new(view: ClusterView, defaults: TopicDefaults, local: LocalTopics) -> Self {
        Self { view, defaults, local, reads: Arc::new(SharedRead::with_interval(METADATA_READ_INTERVAL)) }
    }

    /// The node's defaults.
    #[must_use]
    pub fn defaults(&self) -> &TopicDefaults {
        &self.defaults
    }

    /// The counters of records that pass through the topics here.
    #[must_use]
    pub fn traffic(&self) -> &Traffic {
        &self.local.traffic
    }

    /// All topics.
    #[must_use]
    pub fn all(&self) -> Arc<TopicMap> {
        self.local.all()
    }

    /// A topic that this node knows.
    #[must_use]
    pub fn known(&self, name: &str) -> Option<Arc<Topic>> {
        self.local.known(name)
    }

    /// The sum of a value over the archives of the partitions that this node leads.
    #[must_use]
    pub fn sum_of_led(&self, value: fn(&ArchiveStatus) -> u64) -> u64 {
        let all = self.all();
        let replicas = all.values().flat_map(|topic| topic.open_replicas());
        let led = replicas.filter(|(_, replica)| replica.progress().leader == Some(self.view.this()));
        led.map(|(_, replica)| value(&replica.status().archive)).fold(0, u64::saturating_add)
    }

    /// The partitions that this node was the last to lead, and that have no leader now. The metadata keep the last
    /// reported leader, even after it has lost its majority.
    #[must_use]
    pub fn lost_leaderships(&self) -> Vec<PartitionId> {
        let all = self.all();
        let state = self.view.state();
        let this = self.view.this();
        let was_leader = |id| state.placement(id).is_some_and(|placement| placement.leader == Some(this));
        let lost = all.values().flat_map(|topic| topic.replicas()).filter_map(|(_, id, replica)| {
            let has_leader =
                matches!(replica, Replica::Open(partition) if partition.progress().leader.is_some());
            (!has_leader && was_leader(id)).then_some(id)
        });
        lost.collect()
    }

    /// A topic that clients may use. If it is unknown here, the controller is asked whether it has just been created.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`; `NO_LEADER` if the controller has no leader, or the topic is incomplete; `INVALID_TOPIC_NAME`
    /// if it is internal.
    pub async fn get(&self, name: &str) -> Result<Arc<Topic>, ApiError> {
        let mut topic = self.get_any(name).await?;
        if topic.definition.is_incomplete {
            // Another node may just have told the caller that it is complete.
            Box::pin(self.barrier()).await?;
            topic = self.known(name).ok_or_else(|| topic.deleted_error())?;
        }
        if topic.definition.is_incomplete {
            return Err(metadata_error(MetadataError::TopicIncomplete(name.to_owned())));
        }
        if topic.definition.is_internal() {
            return Err(metadata_error(MetadataError::InternalTopic(name.to_owned())));
        }
        Ok(topic)
    }

    /// As [`Topics::get`], but also returns internal and incomplete topics.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`; `NO_LEADER` if the controller has no leader.
    pub async fn get_any(&self, name: &str) -> Result<Arc<Topic>, ApiError> {
        if let Some(topic) = self.known(name) {
            return Ok(topic);
        }
        let name = TopicName::new(name)?;
        self.barrier().await?;
        self.known(name.as_str()).ok_or_else(|| not_found(&name, self.defaults.auto_create))
    }

    /// A topic that must have this id, if `id` is not empty.
    ///
    /// # Errors
    /// As [`Topics::get`]; `TOPIC_RECREATED` if the topic was deleted and created again.
    pub async fn get_by_id(&self, name: &str, id: &str) -> Result<Arc<Topic>, ApiError> {
        let topic = self.get(name).await?;
        if id.is_empty() {
            return Ok(topic);
        }
        let id: TopicId = id.parse().map_err(|error| invalid("topic_id", error))?;
        if topic.id == id {
            return Ok(topic);
        }
        // The caller may know a newer topic than this node.
        self.barrier().await?;
        let topic = self.get(name).await?;
        if topic.id == id { Ok(topic) } else { Err(recreated(&topic)) }
    }

    /// A topic. If it does not exist, it is created if `auto_create` is set and the caller has the permission.
    ///
    /// # Errors
    /// As [`Topics::get`] and [`Topics::create`].
    pub async fn get_or_create(&self, ctx: &RequestContext, name: &str) -> Result<Arc<Topic>, ApiError> {
        match self.get(name).await {
            Err(error) if error.reason == Reason::TopicNotFound && self.defaults.auto_create => {
                ctx.authorize(Action::Create, name).await?;
                // Boxed, because few requests create a topic, and the others should not reserve memory for this.
                Box::pin(self.ensure(NewTopic::named(TopicName::new(name)?))).await
            }
            found => found,
        }
    }

    /// Creates a topic, or returns the one that exists.
    ///
    /// # Errors
    /// As [`Topics::get`] and [`Topics::create`].
    pub async fn ensure(&self, new: NewTopic) -> Result<Arc<Topic>, ApiError> {
        let name = new.name.clone();
        match self.create(new).await {
            // Another request was faster.
            Err(error) if error.reason == Reason::TopicExists => self.get(name.as_str()).await,
            // This can be repeated. A producer must not conclude that its batch may have been appended.
            Err(error) if error.may_have_happened() => Err(no_controller()),
            created => created,
        }
    }

    /// Creates a topic, and waits a few seconds until its partitions have leaders.
    ///
    /// # Errors
    /// `TOPIC_EXISTS`, or if the metadata refuse the topic.
    pub async fn create(&self, new: NewTopic) -> Result<Arc<Topic>, ApiError> {
        let command = Command::CreateTopic {
            topic: new.name.as_str().to_owned(),
            partitions: new.partitions.unwrap_or(self.defaults.partitions),
            replication_factor: new.replication_factor.unwrap_or(self.defaults.replication_factor),
            created_ms: Timestamp::default(),
            settings: new.settings,
            alive: self.preferred_nodes(),
        };
        self.change_metadata(command).await?;
        self.wait_for_new_partitions(&new.name).await;
        let topic = self.known(new.name.as_str()).ok_or_else(|| not_found(&new.name, false))?;
        tracing::info!(topic = %topic.name, partitions = topic.partition_count(), "topic created");
        Ok(topic)
    }

    /// An internal topic; `None` if the cluster has not needed it yet.
    pub(crate) async fn get_internal(&self, kind: TopicKind) -> Result<Option<Arc<Topic>>, ApiError> {
        match self.get_any(kind.internal_name()).await {
            Err(error) if error.reason == Reason::TopicNotFound => Ok(None),
            found => found.map(Some),
        }
    }

    /// An internal topic. It is created if it is missing.
    pub(crate) async fn get_or_create_internal(&self, kind: TopicKind) -> Result<Arc<Topic>, ApiError> {
        if let Some(topic) = self.known(kind.internal_name()) {
            return Ok(topic);
        }
        let alive = self.preferred_nodes();
        self.change_metadata(Command::CreateInternalTopic { kind, created_ms: Timestamp::default(), alive })
            .await?;
        self.get_any(kind.internal_name()).await
    }

    /// The nodes that new replicas should be on.
    pub(crate) fn preferred_nodes(&self) -> Vec<NodeId> {
        self.view.liveness().preferred_for_replicas()
    }

    /// Changes a topic. Does not wait until replicas are added or removed.
    ///
    /// # Errors
    /// If the metadata refuse the change.
    pub async fn alter(&self, name: TopicName, change: TopicChange) -> Result<Arc<Topic>, ApiError> {
        let TopicChange { partitions, replication_factor, settings } = change;
        let topic = name.as_str().to_owned();
        let alive = self.preferred_nodes();
        self.change_metadata(Command::AlterTopic { topic, partitions, replication_factor, settings, alive })
            .await?;
        if partitions.is_some() {
            self.wait_for_new_partitions(&name).await;
        }
        let topic = self.known(name.as_str()).ok_or_else(|| not_found(&name, false))?;
        tracing::info!(topic = %topic.name, partitions = topic.partition_count(), "topic altered");
        Ok(topic)
    }

    /// Deletes a topic with its records.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`.
    pub async fn delete(&self, name: TopicName) -> Result<(), ApiError> {
        self.change_metadata(Command::DeleteTopic { topic: name.as_str().to_owned() }).await?;
        tracing::info!(topic = %name, "topic deleted");
        Ok(())
    }

    /// Commits a command to the metadata, and waits until this node has published the topics that result.
    ///
    /// # Errors
    /// If the metadata refuse the command, or it is not committed in time.
    pub async fn change_metadata(&self, command: Command) -> Result<Response, ApiError> {
        let change = async {
            let response = self.view.metadata.propose(command).boxed().await.map_err(command_error)?;
            let response = response.map_err(metadata_error)?;
            self.wait_until_published().await?;
            Ok(response)
        };
        let in_time = timeout(CHANGE_TIMEOUT, change).await;
        in_time.unwrap_or_else(|_| Err(timed_out("the change", CHANGE_TIMEOUT)))
    }

    /// The read barrier of the metadata: waits until this node has published everything that was committed when this
    /// was called.
    ///
    /// # Errors
    /// If the controller has no leader.
    pub async fn barrier(&self) -> Result<(), ApiError> {
        let read = async {
            self.view.metadata.barrier().boxed().await.map_err(|_| no_controller())?;
            self.wait_until_published().await
        };
        self.reads.run_within(METADATA_TIMEOUT, read).await.unwrap_or_else(|| Err(no_controller()))
    }

    /// Waits until the topics of the current metadata are published.
    async fn wait_until_published(&self) -> Result<(), ApiError> {
        let revision = self.view.state().revision();
        let mut published = self.local.follow();
        let current = published.wait_for(|published| published.revision >= revision).await;
        current.map(drop).map_err(|_| Shutdown::error())
    }

    /// Waits a few seconds until the partitions of a topic are open and have leaders. If that fails, for example
    /// because servers are down, this returns no error: the partitions exist, and a client that repeated the change
    /// would only be refused.
    pub(crate) async fn wait_for_new_partitions(&self, name: &TopicName) {
        let ready = async {
            self.wait_until_opened(name).await;
            if let Some(topic) = self.known(name.as_str()).filter(|topic| !topic.has_failed_replica()) {
                self.wait_for_leaders(&topic).await;
            }
        };
        drop(timeout(FIRST_LEADER_TIMEOUT, ready).await);
    }

    /// Waits until this node has opened its partitions of a published topic, or has failed to.
    async fn wait_until_opened(&self, name: &TopicName) {
        let is_open = |published: &PublishedTopics| {
            let topic = published.topics.get(name);
            topic.is_none_or(|topic| topic.replicas().all(|(_, id, _)| !published.opening.contains(&id)))
        };
        drop(self.local.follow().wait_for(is_open).await);
    }

    /// Waits until every partition of a topic has a leader.
    async fn wait_for_leaders(&self, topic: &Topic) {
        let mut metadata = self.view.metadata.follow();
        for (_, id, _) in topic.replicas() {
            let is_led = |state: &Arc<MetadataState>| {
                state.placement(id).is_none_or(|placement| placement.leader.is_some())
            };
            drop(metadata.wait_for(is_led).await);
        }
    }
}

fn recreated(topic: &Topic) -> ApiError {
    let message = format!(
        "topic {} was deleted and created again: drop the offsets kept for the former topic, and read from the start",
        topic.name
    );
    ApiError::new(Reason::TopicRecreated, message)
        .with(meta::TOPIC, &topic.name)
        .with(meta::TOPIC_ID, topic.id)
}

fn no_controller() -> ApiError {
    let message =
        "the controller has no leader at present, so that it cannot tell whether the topic exists: try again";
    ApiError::new(Reason::NoLeader, message)
}

fn not_found(name: &TopicName, auto_create: bool) -> ApiError {
    let hint = if auto_create { "create it, or produce to it" } else { "create it first" };
    ApiError::new(Reason::TopicNotFound, format!("topic {name} does not exist: {hint}"))
        .with(meta::TOPIC, name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TestCluster, until, within};

    #[tokio::test]
    async fn producer_can_try_again_if_the_creation_of_its_topic_has_an_unknown_outcome() {
        let cluster = TestCluster::start(3).await;
        let find_leader = async || cluster.any().view.controller_leader();
        let leader = until("the controller has a leader", find_leader).await;
        let broker = cluster.brokers.values().find(|broker| broker.view.this() != leader).unwrap();
        let new = NewTopic::named(TopicName::new("events").unwrap());
        // As if it had failed after it has committed the topic.
        cluster.network.lose_answers(leader, broker.view.this());
        let error = within(broker.topics.ensure(new.clone())).await.unwrap_err();
        assert!(error.retryable(false), "{error}");
        cluster.network.heal();
        within(broker.topics.ensure(new)).await.unwrap();
    }
}
