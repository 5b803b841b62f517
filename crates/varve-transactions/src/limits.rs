//! The limits of transactions.

use std::time::Duration;

use varve_types::ProducerEpoch;

/// Longest transactional id, in bytes. Kafka Streams and Kafka Connect append a UUID or the name of a connector to the
/// name of a group.
pub const NAME_BYTES_MAX: usize = 512;

/// Longest timeout of a transaction. Flink asks for this by default, which is more than Kafka allows by default.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);

/// A transactional id is forgotten after this time without a transaction. As in Kafka.
pub const IDLE_TIME_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Partitions in one transaction, including the shards of consumer groups.
pub const PARTITIONS_MAX: usize = 10_000;

/// Size of a shard's state, in bytes of its snapshot. A full shard forgets the ids that have been idle longest.
pub const SHARD_BYTES_MAX: usize = 12 * 1024 * 1024;

/// The part of [`SHARD_BYTES_MAX`] that the ids of one subject may take. Beyond it, the subject loses its own idle ids,
/// so that it can neither fill the shard nor displace all ids of others.
pub const SUBJECT_SHARE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Ids that one command forgets because of their age. It bounds the time to apply the command.
pub(crate) const EXPIRED_AT_ONCE_MAX: usize = 1_000;

/// The last epoch that a producer gets. The one after it is needed to fence this one.
pub(crate) const EPOCH_MAX: ProducerEpoch = ProducerEpoch::new(i16::MAX - 1);
