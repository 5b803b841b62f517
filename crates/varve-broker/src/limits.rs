//! The broker's limits and timeouts.

use std::time::Duration;

/// Longest time that a request which changes something may take before it is answered with `DEADLINE`.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Longest time that a read waits for the leader, or for a minimum offset, before it is answered with `DEADLINE`.
pub(crate) const FRESHNESS_TIMEOUT: Duration = Duration::from_secs(30);

/// Longest time that a request waits until its partition has a leader.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Bytes of the batches of one produce stream whose answers the client has not read. Beyond that the server stops
/// reading the stream.
pub const STREAM_BYTES_IN_FLIGHT_MAX: usize = 32 * 1024 * 1024;

/// Minimum size that a batch counts against [`STREAM_BYTES_IN_FLIGHT_MAX`], so that at most about 1,024 answers are
/// unread.
pub const STREAM_BATCH_BYTES_MIN: usize = STREAM_BYTES_IN_FLIGHT_MAX / 1024;

/// Default limit for the bytes of all produce requests of a node that are arriving or not yet answered. Beyond it
/// produce streams wait, and single produce requests are answered with `OVERLOADED`.
pub const PRODUCE_BYTES_IN_FLIGHT_MAX: usize = 256 * 1024 * 1024;

/// Batches of more bytes are checked, searched or decompressed in the [`CpuPool`](crate::CpuPool) instead of the
/// threads that serve requests.
pub(crate) const INLINE_BYTES_MAX: usize = 64 * 1024;

/// As [`INLINE_BYTES_MAX`], for compressed batches, which may be a thousand times as large when decompressed.
pub(crate) const INLINE_COMPRESSED_BYTES_MAX: usize = 4 * 1024;

/// Tasks of the [`CpuPool`](crate::CpuPool) that run at the same time. Each may decompress a batch to 64 MiB.
pub(crate) const CPU_POOL_TASKS_MAX: usize = 8;

/// Tasks of one authenticated client that run at the same time.
pub(crate) const CLIENT_CPU_TASKS_MAX: usize = CPU_POOL_TASKS_MAX / 2;

/// Bytes in one piece of a streamed read, unless its first batch alone is larger. Each piece costs a message and a
/// system call, so that large pieces are fast.
pub(crate) const STREAM_PIECE_BYTES_MAX: usize = 1024 * 1024;

/// Bytes in one piece while much of the memory for pieces is in use. A piece of this size reserves none.
pub const STREAM_PIECE_BYTES_SMALL: usize = 64 * 1024;

/// Longest time that a single read waits for the memory of a large batch, before it is answered with `OVERLOADED`.
pub(crate) const READ_MEMORY_TIMEOUT: Duration = Duration::from_secs(5);

/// Decompressed records of a batch that a reader keeps in memory, in bytes. A slow client can keep them there for long,
/// so that a larger batch is decompressed again for each part.
pub(crate) const UNPACKED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Longest password of a user, in bytes.
pub(crate) const PASSWORD_BYTES_MAX: usize = 256;

/// Passwords that are hashed at the same time. Each takes a processor for some milliseconds.
pub(crate) const PASSWORD_HASHES_AT_ONCE: usize = 2;

/// Longest message of a client that logs in, in bytes.
pub(crate) const LOGIN_MESSAGE_BYTES_MAX: usize = 1024;

/// Pieces of a streamed read that wait until the connection takes them.
pub(crate) const STREAM_PIECES_AHEAD_MAX: usize = 1;

/// Memory for the records in responses to gRPC clients, in bytes. One client can use half of it.
pub(crate) const CONSUME_BUDGET_BYTES: usize = 256 * 1024 * 1024;

/// Bytes of large pieces that a node has read for other nodes, and that these have not received yet. One node can use
/// half of it.
pub(crate) const PEER_FETCH_BUDGET_BYTES: usize = 64 * 1024 * 1024;

/// Bytes that are counted for each record, and for each of its headers, in addition to their content, so that an answer
/// cannot have too many tiny ones.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 64;

/// Longest wait for new records within one request to another node. The caller sends the request again.
pub(crate) const PEER_POLL_MAX: Duration = Duration::from_secs(5);

/// Longest time that the answer to a group member's heartbeat waits for a change of its partitions.
pub(crate) const GROUP_POLL_MAX: Duration = Duration::from_secs(30);

/// Shortest time that a member has to give up partitions.
pub(crate) const GROUP_REBALANCE_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Longest time that another node may take for its part of a report about the whole cluster.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Nodes that are asked at the same time for their part of a report.
pub(crate) const REPORTS_AT_ONCE: usize = 16;

/// Timeout for getting the latest metadata from the controller, when a request names a topic that this node does not
/// know. The wait for such reads of earlier requests has the same timeout.
pub(crate) const METADATA_TIMEOUT: Duration = Duration::from_secs(5);

/// Shortest time between two reads of the controller's metadata for such requests. Requests that arrive in between
/// share the next one.
pub(crate) const METADATA_READ_INTERVAL: Duration = Duration::from_millis(10);

/// Longest time that the creation of a topic waits for the first leaders of its partitions. The topic exists without
/// them too.
pub(crate) const FIRST_LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The first pause before a partition that could not be opened is tried again. It doubles each time.
pub(crate) const REOPEN_PAUSE_MIN: Duration = Duration::from_secs(1);

/// The longest pause before a partition that could not be opened is tried again.
pub(crate) const REOPEN_PAUSE_MAX: Duration = Duration::from_secs(15);

/// Partitions that are opened at the same time.
pub(crate) const OPENING_MAX: usize = 8;

/// Partitions that are being opened or queued for it. The queue must not run empty while the reconciler looks for more:
/// each time, it examines all partitions.
pub(crate) const OPENING_QUEUE_MAX: usize = 64;

/// How often the state of the disk and the controller is checked.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a stopping node tries to transfer one leadership to one node before it tries the next.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1500);

/// How long retention waits for the trim of one partition before it continues with the next. The trim still takes
/// effect later.
pub(crate) const RETENTION_TRIM_TIMEOUT: Duration = Duration::from_secs(2);

/// How often storage runs its periodic work.
pub(crate) const STORAGE_TICK_INTERVAL: Duration = Duration::from_millis(250);

/// The retry delay that `OVERLOADED` errors recommend.
pub(crate) const OVERLOADED_RETRY: Duration = Duration::from_millis(100);

/// The retry delay that `DISK_FULL` errors recommend.
pub(crate) const DISK_FULL_RETRY: Duration = Duration::from_secs(1);
