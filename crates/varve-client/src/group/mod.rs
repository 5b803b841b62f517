//! Consumer groups: consumers that share the partitions of topics.
//!
//! [`GroupConsumer`] reads the partitions of its member. `membership` sends heartbeats in a separate task, so that
//! processing a record can take any time. `offsets` tracks the processed and committed offsets.

mod builder;
mod consumer;
mod membership;
mod offsets;

pub use builder::{AUTO_COMMIT_INTERVAL, GroupBuilder, OffsetReset, Rebalance, SESSION_TIMEOUT};
pub use consumer::GroupConsumer;
pub(crate) use offsets::{TransactionOffsets, offsets_per_request, refused_offset_error};

use std::fmt;

use varve_types::TopicName;

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    /// The topic.
    pub topic: TopicName,
    /// The partition.
    pub partition: u32,
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.partition)
    }
}
