//! The Rust client of Varve.
//!
//! The client finds the servers of a cluster, sends produce requests to the leader of each partition and
//! reads to its followers, batches and pipelines records, and retries the errors that `docs/errors.md` marks
//! as retryable. It must not depend on a server crate. It depends on the API (`varve-api`), and on
//! `varve-env` for the clock, randomness and connections.
//!
//! - **Resolver**: the address of any member is enough. The client discovers the other members, watches for
//!   changes, and keeps one channel to each. Consumers have connections of their own. A host name may resolve to
//!   several addresses.
//! - **Picker** ([`Picker`]): chooses a server for each call. Produce requests go to the partition's leader.
//!   Reads go to the followers in turn ([`PickFollower`]), to replicas in the same rack
//!   ([`ClientBuilder::rack`]), or to the server with the fewest outstanding calls
//!   ([`PickFewestOutstanding`]). Calls follow a leader change.
//! - **Producers** are idempotent: a retried batch is appended once and in order, even after a leader change.
//!   **Consumers** continue at the next offset on another server if theirs fails, drains, lags or has damaged
//!   data.
//! - **Transactions** ([`Client::transactional_producer`]) commit records in several partitions, and the offsets of a
//!   consumer group, together or not at all.
//!
//! Where to start: [`Client::connect`], then [`Client::producer`], [`Client::consumer`], [`Client::group`],
//! [`Client::get`] and [`Client::admin`]. The module [`unstable`] is for Varve's own programs, and can change in any
//! release.
//!
//! ```no_run
//! # async fn quickstart() -> Result<(), varve_client::ClientError> {
//! use varve_client::{Client, ProducerRecord};
//!
//! let client = Client::connect("varve://127.0.0.1:8400").await?;
//! let producer = client.producer("greetings").build().await?;
//! for value in ["one", "two", "three"] {
//!     let delivered = producer.send_and_wait(ProducerRecord::new(value)).await?;
//!     println!("{value} is at {:?}", delivered.offset);
//! }
//! let mut consumer = client.consumer("greetings").until_end().build().await?;
//! while let Some(record) = consumer.next().await? {
//!     println!("{}: {:?}", record.offset, record.value);
//! }
//! # Ok(())
//! # }
//! ```

pub mod admin;
pub mod unstable;

mod address;
mod call_channel;
mod channel;
mod client;
mod consumer;
mod error;
mod get;
mod group;
mod members;
mod metadata;
mod options;
mod partitioner;
mod password;
mod picker;
mod producer;
mod read_ahead;
mod requests;
mod resolver;
mod retry;
mod tls_detection;
mod transaction;

pub use address::{AddressError, ClusterAddress, DEFAULT_PORT};
pub use client::Client;
pub use consumer::{
    ConsumedBatch, ConsumedRecord, Consumer, ConsumerBuilder, HEARTBEAT_INTERVAL, Isolation,
    PREFETCH_RESPONSES, ReadConsistency, ReadFrom,
};
pub use error::{ClientError, TlsProblem};
pub use get::Get;
pub use group::{
    AUTO_COMMIT_INTERVAL, GroupBuilder, GroupConsumer, OffsetReset, Rebalance, SESSION_TIMEOUT,
    TopicPartition,
};
pub use options::{ATTEMPT_TIMEOUT, CALL_TIMEOUT, CONNECT_TIMEOUT, ClientBuilder};
pub use picker::{
    PartitionServer, PartitionServers, PickFewestOutstanding, PickFollower, PickLeader, PickNearest, Picker,
};
pub use producer::{
    ACK_TIMEOUT, Acks, DELIVERY_TIMEOUT, Delivered, Delivery, PRODUCER_BATCH_BYTES, PRODUCER_IN_FLIGHT_BYTES,
    Producer, ProducerBuilder, ProducerRecord,
};
pub use read_ahead::READ_AHEAD_BYTES_MAX;
pub use resolver::{Lookup, SystemLookup};
pub use transaction::{
    TRANSACTION_ATTEMPTS_MAX, TRANSACTION_TIMEOUT, Transaction, TransactionError, TransactionalProducer,
    TransactionalProducerBuilder,
};
pub use varve_tls::{ClientTls, ClientTlsSettings, TlsError, TlsFiles, rustls};
pub use varve_types as types;
pub use varve_types::partition_of_key;
