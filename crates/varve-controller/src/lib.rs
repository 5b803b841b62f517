//! The cluster metadata as a pure state machine: nodes, topics, placement of replicas, producer ids, and users.
//!
//! [`Metadata`] is the state, and [`Command`]s change it through [`Metadata::apply`]. The state machine is
//! deterministic: the same commands in the same order give the same state on every node. Commands are entries
//! of the controller's log. They are encoded as JSON, so that logs are readable and fields can be added.
//!
//! While nodes run different versions, the cluster's [`FeatureLevel`] limits what may be written.
//!
//! Decisions are based on the state and on [`Liveness`], a hint about live nodes. [`plan`] returns commands
//! that move replicas, [`controller_voters`] the voters of the controller's group, and [`Metadata::health`]
//! the health of the cluster. They do not modify the state.
//!
//! This crate must not depend on I/O, time or the log that stores the commands. Start reading at [`Command`],
//! then [`Placement`].

mod command;
mod error;
mod feature_level;
mod health;
mod limits;
mod liveness;
mod metadata;
mod nodes;
mod placements;
mod plan;
mod producers;
mod replica_placer;
mod settings;
mod topic;
mod users;
mod voters;

pub use command::{Command, DecodeError, LedPartition, Response};
pub use error::MetadataError;
pub use feature_level::FeatureLevel;
pub use health::{Health, PartitionCount};
pub use limits::{
    ADDRESS_BYTES_MAX, BACKUP_STORES_MAX, CHANGES_IN_FLIGHT_MAX, GROUP_SHARDS, HEALTH_LISTED_MAX,
    NODE_NAME_BYTES_MAX, NODES_MAX, PARTITIONS_MAX, PRODUCER_IDS_BLOCK, RACK_BYTES_MAX, REMOVED_NAMES_MAX,
    REPLICATION_FACTOR_MAX, REPORT_ENTRIES_MAX, SECRET_BYTES_MAX, USER_NAME_BYTES_MAX, USERS_MAX,
};
pub use liveness::Liveness;
pub use metadata::{ClusterStore, LastBackup, Metadata};
pub use nodes::{Node, NodeState};
pub use placements::Placement;
pub use plan::plan;
pub use producers::{ProducerIdentity, ProducerOwner};
pub use settings::{CleanupPolicy, DirtyRatio, SettingsChange, TopicSettings};
pub use topic::{Origin, Topic, TopicKind};
pub use users::{ScramMechanism, Secret, User};
pub use voters::{controller_voters, controller_voters_wanted};
