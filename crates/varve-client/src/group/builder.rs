//! The options of a member of a consumer group.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use varve_types::{GROUP_SESSION_TIMEOUT_MAX, GROUP_SESSION_TIMEOUT_MIN, Offset, TopicName};

use super::{GroupConsumer, TopicPartition};
use crate::consumer::{Isolation, PREFETCH_RESPONSES, ReadFrom};
use crate::{Client, ClientError};

/// Default time without a heartbeat after which the group gives a member's partitions to others.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Default interval between automatic commits.
pub const AUTO_COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// Default time that a member may take to finish its current record before it releases a revoked partition.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// A change of the partitions that a [`GroupConsumer`] reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rebalance {
    /// The consumer reads these partitions from now on.
    Assigned(Vec<TopicPartition>),
    /// The consumer releases these partitions. If automatic commits are on, their offsets are committed after the
    /// callback, which can therefore store pending results.
    Revoked(Vec<TopicPartition>),
    /// The group has assigned these partitions to other members, because this one sent no heartbeats. Their offsets
    /// cannot be committed.
    Lost(Vec<TopicPartition>),
}

type RebalanceCallback = Arc<dyn Fn(&Rebalance) + Send + Sync>;

/// The offset of a group is outside of the log, and the [`GroupConsumer`] continues at the nearest one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OffsetReset {
    /// The partition.
    pub partition: TopicPartition,
    /// The offset after the last record that the group has processed.
    pub from: Offset,
    /// The offset where the consumer continues. If it is after `from`, the records between them were deleted before
    /// the group read them. If it is before `from`, the log ends there.
    pub to: Offset,
}

type OffsetResetCallback = Arc<dyn Fn(&OffsetReset) + Send + Sync>;

/// Options for a member of a consumer group, with their defaults in parentheses. Created by [`Client::group`].
#[derive(Clone)]
pub struct GroupBuilder {
    pub(super) client: Client,
    pub(super) group: String,
    pub(super) topics: Vec<TopicName>,
    pub(super) invalid_topic: Option<ClientError>,
    pub(super) instance_id: Option<String>,
    pub(super) assignor: String,
    pub(super) from: ReadFrom,
    pub(super) isolation: Isolation,
    pub(super) auto_commit: Option<Duration>,
    pub(super) session_timeout: Duration,
    pub(super) rebalance_timeout: Duration,
    pub(super) client_id: String,
    pub(super) prefetch_responses: usize,
    pub(super) on_rebalance: Option<RebalanceCallback>,
    pub(super) on_offset_reset: Option<OffsetResetCallback>,
}

impl fmt::Debug for GroupBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupBuilder")
            .field("group", &self.group)
            .field("topics", &self.topics)
            .field("instance_id", &self.instance_id)
            .finish_non_exhaustive()
    }
}

impl Client {
    /// Options for a member of a consumer group. The members of a group share the partitions of their topics: each
    /// partition is read by one member at a time.
    #[must_use]
    pub fn group(&self, name: &str) -> GroupBuilder {
        GroupBuilder {
            client: self.clone(),
            group: name.to_owned(),
            topics: Vec::new(),
            invalid_topic: None,
            instance_id: None,
            assignor: String::new(),
            from: ReadFrom::Start,
            isolation: Isolation::default(),
            auto_commit: Some(AUTO_COMMIT_INTERVAL),
            session_timeout: SESSION_TIMEOUT,
            rebalance_timeout: REBALANCE_TIMEOUT,
            client_id: String::new(),
            prefetch_responses: PREFETCH_RESPONSES,
            on_rebalance: None,
            on_offset_reset: None,
        }
    }
}

impl GroupBuilder {
    /// The topics to read, at least one. They need not exist yet.
    #[must_use]
    pub fn topics<T: AsRef<str>>(mut self, topics: impl IntoIterator<Item = T>) -> Self {
        for topic in topics {
            match TopicName::new(topic.as_ref()) {
                Ok(topic) => self.topics.push(topic),
                Err(error) => self.invalid_topic = Some(error.into()),
            }
        }
        self
    }

    /// Makes the member static. A process that joins under the same name, for example after a restart, replaces this
    /// one and takes over its partitions without a rebalance. Use a name that is unique in the group, such as the
    /// pod's.
    #[must_use]
    pub fn instance_id(mut self, name: &str) -> Self {
        self.instance_id = Some(name.to_owned());
        self
    }

    /// How partitions are shared: `uniform` (the default) gives all members the same number and moves few, `range`
    /// gives a member the same partition numbers of all topics. The group uses the assignor that most members request.
    #[must_use]
    pub fn assignor(mut self, name: &str) -> Self {
        self.assignor = name.to_owned();
        self
    }

    /// Where to start in partitions for which the group has no committed offset: [`ReadFrom::Start`] (the default) or
    /// another position. Partitions that are created after the consumer has joined are read from their start.
    ///
    /// The consumer commits the start offset of such a partition before it reads the first record, even without
    /// automatic commits. If it then fails, the next owner of the partition starts at the same offset, and skips no
    /// records. With [`ReadFrom::Start`] or a time in the future, the start is not committed.
    #[must_use]
    pub fn from(mut self, from: ReadFrom) -> Self {
        self.from = from;
        self
    }

    /// Which records of transactions are returned ([`Isolation::ReadCommitted`]).
    #[must_use]
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        self.isolation = isolation;
        self
    }

    /// How often offsets are committed automatically ([`AUTO_COMMIT_INTERVAL`]). A record counts as processed when the
    /// next one is requested. With `None`, only [`GroupConsumer::commit`] and transactions commit the offsets of
    /// records. Transactions require `None`.
    #[must_use]
    pub fn auto_commit(mut self, interval: Option<Duration>) -> Self {
        self.auto_commit = interval.map(|interval| interval.max(Duration::from_millis(10)));
        self
    }

    /// After this time without a heartbeat the group gives the member's partitions to others: 1 second to 30 minutes
    /// ([`SESSION_TIMEOUT`]). A task sends the heartbeats, so a record may be processed for any time, but without
    /// blocking the threads of the runtime (see [`tokio::task::spawn_blocking`]).
    #[must_use]
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.session_timeout = timeout.clamp(GROUP_SESSION_TIMEOUT_MIN, GROUP_SESSION_TIMEOUT_MAX);
        self
    }

    /// How long the consumer may process a record while another member waits for the partition (5 minutes). Then the
    /// group removes the member.
    #[must_use]
    pub fn rebalance_timeout(mut self, timeout: Duration) -> Self {
        self.rebalance_timeout = timeout;
        self
    }

    /// A name for the member in descriptions of the group.
    #[must_use]
    pub fn client_id(mut self, name: &str) -> Self {
        self.client_id = name.to_owned();
        self
    }

    /// Number of responses of all partitions (each about 1 MiB) to prefetch ([`PREFETCH_RESPONSES`]).
    #[must_use]
    pub fn prefetch_responses(mut self, responses: usize) -> Self {
        self.prefetch_responses = responses.clamp(1, 1024);
        self
    }

    /// Calls this function whenever the partitions of the consumer change. It runs within [`GroupConsumer::next`] and
    /// must not block.
    #[must_use]
    pub fn on_rebalance(mut self, callback: impl Fn(&Rebalance) + Send + Sync + 'static) -> Self {
        self.on_rebalance = Some(Arc::new(callback));
        self
    }

    /// Calls this function whenever the group's offset is outside of the log, for example because retention has deleted
    /// records before the group read them. It runs within [`GroupConsumer::next`] and must not block.
    #[must_use]
    pub fn on_offset_reset(mut self, callback: impl Fn(&OffsetReset) + Send + Sync + 'static) -> Self {
        self.on_offset_reset = Some(Arc::new(callback));
        self
    }

    /// Joins the group.
    ///
    /// # Errors
    /// `INVALID_TOPIC_NAME`, `INVALID_REQUEST`, `GROUP_NOT_EMPTY` if Kafka clients with the classic protocol use the
    /// group, `PERMISSION_DENIED`, `QUOTA`, or as for any call.
    pub async fn join(self) -> Result<GroupConsumer, ClientError> {
        if let Some(error) = self.invalid_topic {
            return Err(error);
        }
        GroupConsumer::join(self).await
    }
}
