//! Commands that change the metadata.

use std::collections::BTreeMap;

use crate::{
    ClusterStore, FeatureLevel, LastBackup, Node, Origin, ProducerIdentity, ProducerOwner, ScramMechanism,
    Secret, SettingsChange, TopicSettings, User,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use varve_types::{NodeId, PartitionId, ProducerId, Term, Timestamp};

/// A change of the metadata, as stored in an entry of the controller's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
pub enum Command {
    /// Creates a topic.
    CreateTopic {
        /// Its name.
        topic: String,
        /// Number of partitions, at least one.
        partitions: u32,
        /// Number of replicas of each partition, at least one.
        replication_factor: u32,
        /// When it was created. The broker replaces it by the append time of the command's entry.
        created_ms: Timestamp,
        /// Its settings.
        #[serde(default)]
        settings: TopicSettings,
        /// Nodes that are preferred for the replicas: the live ones at the time of the request, without those whose
        /// disk is full ([`Liveness::preferred_for_replicas`](crate::Liveness::preferred_for_replicas)). Empty means
        /// all.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        alive: Vec<NodeId>,
    },
    /// Creates the topic that holds the state of consumer groups or of transactions, unless it exists.
    CreateInternalTopic {
        /// One of [`TopicKind::INTERNAL`](crate::TopicKind::INTERNAL).
        kind: crate::TopicKind,
        /// As for [`Command::CreateTopic`].
        created_ms: Timestamp,
        /// As for [`Command::CreateTopic`].
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        alive: Vec<NodeId>,
    },
    /// Creates an [incomplete](crate::Topic::is_incomplete) topic, for a restore or a branch. The partitions of a
    /// branch get the replicas of those of its source, so that they can share files. The response is
    /// [`Response::Topic`].
    BeginTopic {
        /// Its name.
        topic: String,
        /// Where its first records come from.
        origin: Origin,
        /// Number of partitions, at least one.
        partitions: u32,
        /// Number of replicas of each partition, at least one.
        replication_factor: u32,
        /// As for [`Command::CreateTopic`].
        created_ms: Timestamp,
        /// Its settings.
        #[serde(default)]
        settings: TopicSettings,
        /// As for [`Command::CreateTopic`].
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        alive: Vec<NodeId>,
    },
    /// Lets clients use an incomplete topic. Has no effect if it is complete.
    CompleteTopic {
        /// One of its partitions. Its name may belong to another topic by now.
        partition: PartitionId,
    },
    /// Deletes an incomplete topic. Has no effect if it is complete, or does not exist.
    AbortTopic {
        /// One of its partitions.
        partition: PartitionId,
    },
    /// Changes a topic.
    AlterTopic {
        /// Its name.
        topic: String,
        /// The new number of partitions; absent keeps it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        partitions: Option<u32>,
        /// The new number of replicas of each partition; absent keeps it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replication_factor: Option<u32>,
        /// The settings to change.
        #[serde(default)]
        settings: SettingsChange,
        /// As for [`Command::CreateTopic`], for new partitions.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        alive: Vec<NodeId>,
    },
    /// Deletes a topic and its records.
    DeleteTopic {
        /// Its name.
        topic: String,
    },
    /// Sets or removes the cluster's store. Rejected while a topic has remote storage.
    SetStore {
        /// The new store.
        store: Option<ClusterStore>,
    },
    /// Adds a claim to [`Metadata::store_claims`](crate::Metadata::store_claims).
    ClaimStore {
        /// A random number.
        claim: u64,
    },
    /// Records a complete backup, unless one that started later is known.
    RecordBackup(LastBackup),
    /// Starts a new epoch of a named producer, which fences the previous one.
    InitProducer {
        /// Its name.
        name: String,
        /// The subject that will own the name. `None` for clients without a subject, for example without TLS: a new
        /// name then gets no owner, and an existing name keeps its owner.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        owner: Option<ProducerOwner>,
    },
    /// Allocates a block of producer ids.
    AllocateProducerIds {
        /// Number of ids.
        count: u32,
        /// The value for [`Metadata::producer_secret`](crate::Metadata::producer_secret) if there is none yet.
        secret: Secret,
    },
    /// Creates a user with a password, or gives an existing one another password.
    SetUser {
        /// Its name.
        name: String,
        /// The new user.
        user: User,
        /// Whether to replace an existing user. Otherwise the command is rejected if the user exists.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        replace: bool,
        /// The value for [`Metadata::decoy_secret`](crate::Metadata::decoy_secret) if there is none yet.
        decoy_secret: Secret,
    },
    /// Sets or removes verifiers of a user. Creates the user with its first verifier, and deletes it with its last one.
    SetVerifiers {
        /// Its name.
        name: String,
        /// The new verifiers. `None` removes one, which must exist.
        verifiers: BTreeMap<ScramMechanism, Option<Secret>>,
        /// The value for [`User::password_set_ms`].
        password_set_ms: Timestamp,
        /// As for [`Command::SetUser`].
        decoy_secret: Secret,
    },
    /// Deletes a user.
    DeleteUser {
        /// Its name.
        name: String,
    },
    /// Registers a node with an empty disk. Rejected if the cluster's feature level exceeds that of the node, or if
    /// its name [was removed](crate::Metadata::is_node_name_removed).
    RegisterNode {
        /// Its name.
        name: String,
        /// Address for clients and peers, as `host:port`.
        rpc_addr: String,
        /// Address for gossip, as `host:port`.
        gossip_addr: String,
        /// The rack, a failure domain; may be empty.
        #[serde(default)]
        rack: String,
        /// The highest feature level that it supports.
        feature_level: FeatureLevel,
        /// The node with the same name that it replaces. That node becomes lost. The command is rejected if the
        /// name now belongs to a different node, which has registered at the same time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replaces: Option<NodeId>,
    },
    /// Updates the description of a node, which it sends at each start. Rejected if the cluster's feature
    /// level exceeds that of the node.
    UpdateNode {
        /// The node.
        node: NodeId,
        /// Address for clients and peers, as `host:port`.
        rpc_addr: String,
        /// Address for gossip, as `host:port`.
        gossip_addr: String,
        /// The rack, a failure domain; may be empty.
        #[serde(default)]
        rack: String,
        /// The highest feature level that it supports.
        feature_level: FeatureLevel,
    },
    /// Raises the cluster's feature level. Rejected if a node does not support it.
    RaiseFeatureLevel {
        /// The new level.
        level: FeatureLevel,
    },
    /// Starts the maintenance of a node, or ends it. In maintenance, a node neither leads nor gets more replicas, and
    /// those that it has are not replaced while it is down.
    MaintainNode {
        /// The node.
        node: NodeId,
        /// When it starts. The broker replaces it by the append time of the command's entry.
        started_ms: Timestamp,
        /// The time after which it ends by itself, in milliseconds. 0 ends it now.
        duration_ms: u64,
    },
    /// Starts or cancels draining a node.
    DrainNode {
        /// The node.
        node: NodeId,
        /// False cancels draining: the node accepts replicas again.
        drain: bool,
    },
    /// Declares nodes lost, because the controller has lost its majority with them, and continues without them. The
    /// newest commands may be lost too, so the ids that these may have assigned are skipped.
    RecoverController {
        /// The nodes.
        lost: Vec<NodeId>,
    },
    /// Removes a node that is draining or lost and has no replicas.
    RemoveNode {
        /// The node.
        node: NodeId,
    },
    /// Lets a node register again whose name [was removed](crate::Metadata::is_node_name_removed).
    ReadmitNode {
        /// The name.
        name: String,
    },
    /// Changes the replicas of a partition.
    PlaceReplicas {
        /// The partition.
        partition: PartitionId,
        /// The replicas, the preferred leader first.
        replicas: Vec<NodeId>,
        /// The generation on which this decision is based. Rejected if it has changed.
        generation: u64,
    },
    /// Lets a partition continue with a single replica, because its group has lost its majority for good. Records
    /// that only other replicas have are lost.
    RecoverPartition {
        /// The partition.
        partition: PartitionId,
        /// The node with the replica.
        replica: NodeId,
        /// Other nodes whose replicas have reported that they do not vote.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        non_voters: Vec<NodeId>,
        /// As for [`Command::PlaceReplicas`].
        generation: u64,
    },
    /// Starts a partition again without records on one node, because none of its replicas is intact.
    RecreatePartition {
        /// The partition.
        partition: PartitionId,
        /// The node.
        replica: NodeId,
        /// Nodes whose replicas have reported that they do not vote.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        non_voters: Vec<NodeId>,
        /// As for [`Command::PlaceReplicas`].
        generation: u64,
    },
    /// Reports the state of a node's partitions. Unknown partitions are ignored, since they may have been
    /// deleted.
    Report {
        /// The node.
        node: NodeId,
        /// Partitions that it leads.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        leading: Vec<LedPartition>,
        /// Partitions whose replica on this node is damaged.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        damaged: Vec<PartitionId>,
    },
}

/// A partition led by the reporting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedPartition {
    /// The partition.
    pub partition: PartitionId,
    /// The leader's term.
    pub term: Term,
    /// The [`generation`](crate::Placement::generation) whose replicas are the members of the group. Absent while the
    /// members differ, the group has learners, or the last change of its members is not committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settled: Option<u64>,
    /// A new replica that does not catch up. The change of the members waits for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled: Option<NodeId>,
}

/// The result of a command, in addition to the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The producer's new id and epoch.
    Producer(ProducerIdentity),
    /// The first id of the block.
    ProducerIds(ProducerId),
    /// The first partition of the new topic.
    Topic(PartitionId),
    /// The updated node.
    Node(Node),
    /// The command succeeded without a result.
    Done,
}

/// Data that this version cannot decode as a command or metadata.
#[derive(Debug, Error)]
pub enum DecodeError {
    /// The data is damaged, or was written by an incompatible version.
    #[error("not readable by this version: {0}")]
    Invalid(#[from] serde_json::Error),
    /// The data was written by a cluster that requires a newer version.
    #[error(
        "the cluster has feature level {cluster}, and this version supports {supported} at most: install the version that the other nodes run"
    )]
    FeatureLevel {
        /// The cluster's level.
        cluster: FeatureLevel,
        /// [`FeatureLevel::SUPPORTED`].
        supported: FeatureLevel,
    },
}

impl DecodeError {
    /// Checks that this version supports the cluster's feature level.
    pub(crate) fn check(cluster: FeatureLevel) -> Result<(), Self> {
        let supported = FeatureLevel::SUPPORTED;
        if cluster <= supported { Ok(()) } else { Err(Self::FeatureLevel { cluster, supported }) }
    }
}

impl Command {
    /// Encodes the command as the body of an entry.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("commands only have string keys and numbers, which JSON supports")
    }

    /// Decodes the body of an entry.
    ///
    /// # Errors
    /// If the data is not a command, or one of a newer version. This includes a command that raises the
    /// feature level above that of this version, since later commands may have another meaning.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let command = serde_json::from_slice(bytes)?;
        if let Self::RaiseFeatureLevel { level } = &command {
            DecodeError::check(*level)?;
        }
        Ok(command)
    }

    /// The feature level that the cluster needs before this command is written. Nodes of older versions could
    /// not apply it.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        match self {
            Self::CreateTopic { .. }
            | Self::CreateInternalTopic { .. }
            | Self::BeginTopic { .. }
            | Self::CompleteTopic { .. }
            | Self::AbortTopic { .. }
            | Self::AlterTopic { .. }
            | Self::DeleteTopic { .. }
            | Self::SetStore { .. }
            | Self::ClaimStore { .. }
            | Self::RecordBackup(_)
            | Self::InitProducer { .. }
            | Self::AllocateProducerIds { .. }
            | Self::SetUser { .. }
            | Self::SetVerifiers { .. }
            | Self::DeleteUser { .. }
            | Self::RegisterNode { .. }
            | Self::UpdateNode { .. }
            | Self::RaiseFeatureLevel { .. }
            | Self::MaintainNode { .. }
            | Self::DrainNode { .. }
            | Self::RecoverController { .. }
            | Self::RemoveNode { .. }
            | Self::ReadmitNode { .. }
            | Self::PlaceReplicas { .. }
            | Self::RecoverPartition { .. }
            | Self::RecreatePartition { .. }
            | Self::Report { .. } => FeatureLevel::FIRST,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_of_commands_is_stable() {
        let all: &[&[u8]] = &[
            br#"{"command":"init_producer","name":"billing"}"#,
            br#"{"command":"init_producer","name":"billing","owner":{"subject":"alice","take_over":true}}"#,
            br#"{"command":"allocate_producer_ids","count":1000,"secret":"s"}"#,
            br#"{"command":"set_user","name":"alice","user":{"scram_sha_256":"a","scram_sha_512":"b","password_set_ms":5},"decoy_secret":"c"}"#,
            br#"{"command":"set_user","name":"alice","user":{"scram_sha_256":"a","scram_sha_512":"b","password_set_ms":5},"replace":true,"decoy_secret":"c"}"#,
            br#"{"command":"set_verifiers","name":"alice","verifiers":{"sha256":null,"sha512":"b"},"password_set_ms":5,"decoy_secret":"c"}"#,
            br#"{"command":"delete_user","name":"alice"}"#,
            br#"{"command":"create_topic","topic":"events","partitions":3,"replication_factor":1,"created_ms":5,"settings":{"retention_ms":60000}}"#,
            br#"{"command":"create_topic","topic":"events","partitions":3,"replication_factor":1,"created_ms":5,"settings":{},"alive":[1,2]}"#,
            br#"{"command":"begin_topic","topic":"b","origin":{"branch":{"source":"a","source_partition":1,"at":4}},"partitions":3,"replication_factor":1,"created_ms":5,"settings":{}}"#,
            br#"{"command":"begin_topic","topic":"b","origin":{"backup":{"store":"s3://b","backup":"x","topic":"a"}},"partitions":3,"replication_factor":1,"created_ms":5,"settings":{}}"#,
            br#"{"command":"complete_topic","partition":4}"#,
            br#"{"command":"abort_topic","partition":4}"#,
            br#"{"command":"create_internal_topic","kind":"groups","created_ms":5,"alive":[1]}"#,
            br#"{"command":"alter_topic","topic":"events","partitions":4,"settings":{"retention_ms":null}}"#,
            br#"{"command":"alter_topic","topic":"users","settings":{"cleanup_policy":"compact","min_compaction_lag_ms":1,"max_compaction_lag_ms":2,"min_cleanable_dirty_ratio":300000,"delete_retention_ms":3,"segment_ms":null}}"#,
            br#"{"command":"alter_topic","topic":"events","replication_factor":3,"settings":{}}"#,
            br#"{"command":"register_node","name":"n1","rpc_addr":"h:1","gossip_addr":"h:2","rack":"a","feature_level":1}"#,
            br#"{"command":"register_node","name":"n1","rpc_addr":"h:1","gossip_addr":"h:2","rack":"a","feature_level":1,"replaces":3}"#,
            br#"{"command":"alter_topic","topic":"events","settings":{"remote_storage":true,"local_retention_ms":1,"local_retention_bytes":null}}"#,
            br#"{"command":"set_store","store":{"url":"s3://bucket/prod","id":7}}"#,
            br#"{"command":"set_store","store":null}"#,
            br#"{"command":"claim_store","claim":7}"#,
            br#"{"command":"record_backup","store":"s3://backups","started_ms":5}"#,
            br#"{"command":"raise_feature_level","level":1}"#,
            br#"{"command":"update_node","node":1,"rpc_addr":"h:1","gossip_addr":"h:2","rack":"","feature_level":1}"#,
            br#"{"command":"maintain_node","node":1,"started_ms":5,"duration_ms":60000}"#,
            br#"{"command":"drain_node","node":1,"drain":true}"#,
            br#"{"command":"recover_controller","lost":[1,2]}"#,
            br#"{"command":"remove_node","node":1}"#,
            br#"{"command":"readmit_node","name":"n1"}"#,
            br#"{"command":"place_replicas","partition":4,"replicas":[3,1,2],"generation":7}"#,
            br#"{"command":"recover_partition","partition":4,"replica":3,"non_voters":[5],"generation":7}"#,
            br#"{"command":"recreate_partition","partition":4,"replica":3,"non_voters":[5],"generation":7}"#,
            br#"{"command":"report","node":1,"leading":[{"partition":4,"term":2,"settled":7},{"partition":6,"term":2,"stalled":3}],"damaged":[5]}"#,
        ];
        for &bytes in all {
            let command = Command::decode(bytes).unwrap();
            assert_eq!(String::from_utf8(command.encode()).unwrap(), String::from_utf8_lossy(bytes));
        }
    }

    #[test]
    fn an_unsupported_feature_level_is_rejected() {
        let level = FeatureLevel::new(FeatureLevel::SUPPORTED.get() + 1);
        let refused = Command::decode(&Command::RaiseFeatureLevel { level }.encode()).unwrap_err();
        assert!(refused.to_string().starts_with("the cluster has feature level "), "{refused}");
    }

    #[test]
    fn invalid_commands_are_rejected() {
        for bytes in [&b""[..], b"{}", b"[1]", br#"{"command":"fly"}"#, b"\xff"] {
            assert!(Command::decode(bytes).is_err());
        }
    }
}
