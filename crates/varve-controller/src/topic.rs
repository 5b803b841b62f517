//! Topics.

use crate::TopicSettings;
use serde::{Deserialize, Serialize};
use varve_types::{PartitionId, Timestamp};

/// The content of the partitions of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicKind {
    /// Records of clients.
    #[default]
    Records,
    /// The state of consumer groups. Each partition is a shard.
    Groups,
    /// The state of transactional ids. Each partition is a shard.
    Transactions,
}

impl TopicKind {
    /// The kinds of the topics that belong to the cluster itself.
    pub const INTERNAL: [Self; 2] = [Self::Groups, Self::Transactions];

    /// The name of the only topic of an internal kind. Empty for [`TopicKind::Records`].
    #[must_use]
    pub const fn internal_name(self) -> &'static str {
        match self {
            Self::Records => "",
            Self::Groups => Topic::GROUPS,
            Self::Transactions => Topic::TRANSACTIONS,
        }
    }

    fn is_records(&self) -> bool {
        *self == Self::Records
    }
}

/// Where the first records of a topic have come from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// Another topic of this cluster, whose files it shares.
    Branch {
        /// The name of the source, which may have been deleted since.
        source: String,
        /// The first partition of the source. It distinguishes the source from a later topic with the same name.
        source_partition: PartitionId,
        /// The append time after which the records of the source were left out.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        at: Option<Timestamp>,
        /// The [`Topic::backup_store`] of the source.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        backup_store: Option<String>,
    },
    /// A backup.
    Backup {
        /// The address of the backup's store.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        store: String,
        /// The id of the backup.
        backup: String,
        /// The name of the topic in the backup.
        topic: String,
        /// The append time after which the records of the backup were left out.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        at: Option<Timestamp>,
    },
}

/// A topic with its partitions and settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// The content of its partitions.
    #[serde(default, skip_serializing_if = "TopicKind::is_records")]
    pub kind: TopicKind,
    /// The ids of its partitions, in order of their numbers within the topic.
    pub partitions: Vec<PartitionId>,
    /// The intended number of replicas of each partition. There are fewer while the cluster has too few
    /// nodes.
    pub replication_factor: u32,
    /// When it was created.
    pub created_ms: Timestamp,
    /// Its settings.
    #[serde(default)]
    pub settings: TopicSettings,
    /// Where its first records have come from; `None` if it was created empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// Whether its partitions still wait for the records of its origin. It reserves its name and has replicas, and can
    /// be listed and deleted. Clients can neither read nor change it, and no maintenance touches its records.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_incomplete: bool,
}

impl Topic {
    /// The name of the topic that holds the state of consumer groups.
    pub const GROUPS: &str = "__groups";

    /// The name of the topic that holds the state of transactional ids.
    pub const TRANSACTIONS: &str = "__transactions";

    /// Whether the topic belongs to the cluster itself: clients can neither read nor change it.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.kind != TopicKind::Records
    }

    /// Whether clients can read and write the topic: it is neither internal nor incomplete.
    #[must_use]
    pub fn serves_clients(&self) -> bool {
        !self.is_internal() && !self.is_incomplete
    }

    /// The address of the backup store that has the files which the topic has not copied yet.
    #[must_use]
    pub fn backup_store(&self) -> Option<&str> {
        match self.origin.as_ref()? {
            Origin::Branch { backup_store, .. } => backup_store.as_deref(),
            Origin::Backup { store, .. } => Some(store),
        }
    }

    /// A copy with another [`Topic::backup_store`].
    pub(crate) fn with_backup_store(&self, url: Option<&str>) -> Self {
        let mut topic = self.clone();
        match &mut topic.origin {
            Some(Origin::Branch { backup_store, .. }) => *backup_store = url.map(str::to_owned),
            Some(Origin::Backup { store, .. }) => *store = url.unwrap_or_default().to_owned(),
            None => {}
        }
        topic
    }

    /// Whether it is a branch of this topic.
    #[must_use]
    pub fn is_branch_of(&self, source: &Self) -> bool {
        matches!(&self.origin, Some(Origin::Branch { source_partition, .. })
            if source.partitions.first() == Some(source_partition))
    }
}
