//! The limits and default settings of a server. Those of the broker are in `varve_broker::limits`.

use std::time::Duration;

use varve_api::limits::{CONSUME_BYTES_MAX, MESSAGE_BYTES_MAX};
use varve_broker::limits::{PRODUCE_BYTES_IN_FLIGHT_MAX, STREAM_PIECE_BYTES_SMALL};
use varve_types::BATCH_BYTES_MAX;

pub use varve_api::limits::GROUP_REQUEST_BYTES_MAX;

// A response has up to `CONSUME_BYTES_MAX` of records, and the last batch may exceed that.
const _: () = assert!(MESSAGE_BYTES_MAX >= BATCH_BYTES_MAX + CONSUME_BYTES_MAX);

/// HTTP/2 flow control window of a stream, in bytes: room for a batch of the largest size.
pub const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;

/// HTTP/2 flow control window of a connection, in bytes.
pub const CONNECTION_WINDOW_BYTES: u32 = 32 * 1024 * 1024;

/// Largest HTTP/2 frame that clients send, in bytes. Larger ones are not faster. Over a slow connection, keep-alive
/// pings wait behind a frame, and the frames of all streams take turns: the next one of a batch must arrive within
/// [`ARRIVAL_PAUSE_MAX`].
pub const FRAME_BYTES_MAX: u32 = 256 * 1024;

/// Small answers that are collected on a gRPC connection and sent together, in bytes.
pub const RESPONSE_BUFFER_BYTES: usize = 16 * 1024;

/// Memory for responses that are not sent yet, and for pages of metrics, in bytes. One client can use half of it.
/// Streams of records, and the records in answers to Kafka's `Fetch`, have memory of their own.
pub const UNREAD_RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Concurrent calls on one connection.
pub const CALLS_PER_CONNECTION_MAX: u32 = 1024;

/// Largest list of headers, in bytes.
pub const HEADERS_BYTES_MAX: u32 = 16 * 1024;

/// Largest size of requests that reserve no memory, in bytes. Produce requests always reserve it. If several requests
/// wait on the connection of a Kafka client, all but one of them reserve it too. Apart from produce requests, only
/// those about consumer groups and those of Kafka clients may be larger.
pub const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// Records and headers in one gRPC produce request that does not encode them as a batch. Decoded, each one needs about
/// 200 bytes.
pub const PRODUCE_ITEMS_MAX: usize = 250_000;

/// Largest produce request of a Kafka client, in bytes. This is the default of Kafka's `socket.request.max.bytes`: some
/// clients (franz-go, sarama) send as many batches as fit into it.
pub const KAFKA_PRODUCE_BYTES_MAX: usize = 100 * 1024 * 1024;

// One client can reserve half of the memory for produce requests, which leaves enough for any request of another one.
const _: () = assert!(KAFKA_PRODUCE_BYTES_MAX <= PRODUCE_BYTES_IN_FLIGHT_MAX / 2);

/// Largest request of a Kafka client, except for produce requests, in bytes: the leader of a consumer group sends the
/// assignment of all members.
pub const KAFKA_REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Requests on one connection of a Kafka client that have arrived and are not answered yet. Beyond that the server
/// stops reading.
pub const KAFKA_REQUESTS_WAITING_MAX: usize = 64;

/// A connection of a Kafka client is closed if the client waits for no answer and sends no request for this time, or
/// reads nothing of its answers. Kafka does the same, and clients connect again when they need to. The limit is the
/// same during a login: Java's consumer only continues it when the application asks for records. The listener bounds
/// how many connections wait.
pub const KAFKA_IDLE_MAX: Duration = Duration::from_secs(10 * 60);

/// Largest size of the records in one answer to a Kafka client, in bytes, unless the first batch alone is larger.
pub const KAFKA_FETCH_ANSWER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The same limit while [`KAFKA_FETCH_BYTES_MAX`] leaves no memory for a larger answer. Everything else in an
/// answer needs no memory up to this size either.
pub const KAFKA_FETCH_ANSWER_BYTES_SMALL: usize = STREAM_PIECE_BYTES_SMALL;

/// Memory for the records in the answers to all Kafka clients that are being prepared or sent, in bytes. One client can
/// use half of it.
pub const KAFKA_FETCH_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Default of how long a consumer group without members keeps its offsets.
pub const GROUP_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Largest request of a client that has not identified itself, in bytes: a health check, or the login of a Kafka
/// client.
pub const UNAUTHENTICATED_REQUEST_BYTES_MAX: usize = 4 * 1024;

/// Concurrent calls on an HTTP/2 connection of such a client, which may open thousands of connections. Further ones are
/// refused.
pub const UNAUTHENTICATED_CALLS_MAX: u32 = 8;

/// Largest list of headers of such a client, also after it has logged in, in bytes.
pub const UNAUTHENTICATED_HEADERS_BYTES_MAX: u32 = 4 * 1024;

/// HTTP/2 flow control windows of a client whose requests are all refused, in bytes.
pub const UNAUTHENTICATED_WINDOW_BYTES: u32 = 64 * 1024;

/// Largest HTTP/2 frame of a client without a certificate, in bytes. HTTP/2 permits no lower limit.
pub const UNAUTHENTICATED_FRAME_BYTES_MAX: u32 = 16 * 1024;

/// A request, or a batch of a stream, must arrive at a pace at which it is complete within this time.
pub const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// How far its arrival may fall behind that pace. This is also the longest pause.
pub const ARRIVAL_PAUSE_MAX: Duration = Duration::from_secs(10);

/// Longest time that a produce stream waits for memory. Meanwhile its unread data uses up the flow control window of
/// its connection, which also stops the other calls of the connection. It is less than [`ARRIVAL_PAUSE_MAX`], so that
/// their requests do not time out meanwhile.
pub const MEMORY_WAIT_MAX: Duration = Duration::from_secs(5);

/// Longest time until a client that has connected for HTTP/2 sends something.
pub const SILENCE_MAX: Duration = Duration::from_secs(5);

/// A connection that is silent for this time is pinged, and closed if there is no answer within the same time.
pub const KEEPALIVE: Duration = Duration::from_secs(20);

/// Timeout of a write to an HTTP client that receives no data. Pings do not detect such a client, because they wait
/// behind the unsent data. This is also the time after which an HTTP/2 client that has not received a response is
/// disconnected, if others need the memory.
pub const HTTP_WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Like [`KEEPALIVE`], for gRPC connections to other nodes.
pub const KEEPALIVE_BETWEEN_NODES: Duration = Duration::from_secs(2);

/// Limit of open peer connections from clients, which are not nodes. Such a client only receives the reason for its
/// refusal. Without this limit, any client with a certificate could use up the connections that are reserved for nodes.
pub(crate) const REFUSED_PEERS_MAX: usize = 16;

/// Default time until a failed node's replicas are replaced.
pub const REPLACEMENT_DELAY: Duration = Duration::from_secs(600);

/// For how long the other nodes must agree before the controller continues with one of them alone.
pub const RECOVERY_CONFIRMATION: Duration = Duration::from_secs(30);

/// Default interval between two applications of retention.
pub const RETENTION_INTERVAL: Duration = Duration::from_secs(30);

/// Default number of topics with metrics of their own.
pub const METRICS_TOPICS_MAX: usize = 100;

/// Default duration from which on a request is logged as slow.
pub const SLOW_REQUEST: Duration = Duration::from_secs(1);

/// Longest time that a stopping node spends on the transfer of leadership to other nodes.
pub const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Default time that a stopping node waits for requests in progress.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest time that a stopping node continues to read a produce stream whose client sends without a pause.
pub const DRAIN_READ_MAX: Duration = Duration::from_secs(2);

/// A pause of this length in a produce stream ends the stream on a stopping node.
pub const DRAIN_PAUSE: Duration = Duration::from_millis(200);

/// Longest time for connections to close after the last requests, and for partitions to stop.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long requests may continue on a connection that has reached its maximum age.
pub(crate) const CONNECTION_AGE_GRACE: Duration = Duration::from_secs(60);

/// How long requests may continue on a connection whose client does not receive its responses.
pub(crate) const UNREAD_GRACE: Duration = Duration::from_secs(10);

/// How long a connection beyond a limit is served. All requests are refused, with the reason. The client then connects
/// again, which succeeds once there are fewer connections.
pub(crate) const OVER_LIMIT_AGE: Duration = Duration::from_secs(1);
