//! Replicated logs: one replica of a partition, or of a log of commands.
//!
//! [`Partition`] is a replica of a partition: a member of a Raft group whose log is the partition's data.
//! [`CommandLog`] replicates a state machine in the same way. The members of a group reach each other through a
//! [`PeerNetwork`]: in memory or over sockets.
//!
//! A produced record passes [`Partition::enqueue`], the proposer (`raft/proposer.rs`), which checks it, and openraft,
//! which appends it (`raft/log_store.rs`), replicates it and applies it once it is committed (`raft/state_machine.rs`).
//! Start reading there. [`Partition::compact`] later moves records to the archive, whose files the members fetch from
//! each other (`raft/archive_files.rs`). `transfer.rs` copies such files to and from object stores.
//!
//! This crate must not depend on gRPC, gossip or cluster policy.

mod archive;
mod command_log;
mod compaction;
mod erased_arc;
mod error;
mod key_search;
mod mark;
mod metrics;
mod offline;
mod partition;
mod produce;
mod raft;
#[cfg(any(test, feature = "testing"))]
mod raw_commands;
mod read;
mod remote_cache;
mod settings;
mod shared_read;
mod status;
mod transactions;
mod transfer;

pub use command_log::{CommandLog, StateMachine};
pub use compaction::Compacted;
pub use error::{ArchiveWorkError, OpenReplicaError, ProduceError, RaftGroupError, ReadError};
pub use key_search::{KeyRead, Newest, Searched};
pub use mark::{BatchId, Mark, MarkedLog};
pub use offline::{StoredOffsets, read_state};
pub use partition::{Partition, ProgressWatcher};
pub use produce::{Acks, Pending, Produce, Produced, RejectedProduce};
#[cfg(any(test, feature = "testing"))]
pub use raft::MemoryNetwork;
pub use raft::{
    LEASE_TIME, LeaseOwner, PeerError, PeerNetwork, PeerRequest, PeerResponse, Peers, WireNetwork,
};
#[cfg(any(test, feature = "testing"))]
pub use raw_commands::RawCommands;
pub use read::{Consistency, Isolation, Start};
pub use remote_cache::{CacheMiss, CachePin, FileStores, LOAD_TIMEOUT, REMOTE_CACHE_BYTES_DEFAULT};
pub use settings::{
    ARCHIVE_RATE_DEFAULT, COMMAND_BYTES_MAX, COMMAND_STATE_BYTES_MAX, CommandLogSettings,
    IN_FLIGHT_BYTES_MAX, PartitionSettings, RaftSettings, RaftTiming,
};
pub use shared_read::SharedRead;
pub use status::{ArchiveStatus, FollowerState, LaggingFollower, PartitionStatus, Progress, RaftMembers};
pub use transfer::PlacePolicy;
pub use varve_archive::{
    ArchivedLog, CompactionLimits, CompactionPolicy, FILE_BYTES_MAX, FILES_MAX, FileEntry, FileHasher,
    FileName, FileReader, FormatError, Manifest, Place, ReadAt, upload_of_key,
};
pub use varve_storage::{OpenTransaction, ProducerStatus};

/// Entry points of the fuzz targets.
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing {
    pub use crate::raft::fuzzing::{committed_entries, peer_messages};
}
