//! The newest record of a key.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use varve_api::time::ms_from_timestamp;
use varve_api::v1;
use varve_types::{Header, Offset, Timestamp, TopicName};

use crate::{Client, ClientError, ConsumedRecord, ReadConsistency};

/// A search for the newest record of a key, with the defaults of its options in parentheses. Created by
/// [`Client::get`]. Await it to get the record.
#[derive(Debug, Clone)]
#[must_use = "the search only runs when it is awaited"]
pub struct Get {
    client: Client,
    request: v1::GetRequest,
}

impl Client {
    /// Finds the newest record with a key. Awaiting the result returns `None` if the topic has no such record, and a
    /// record without a value if the key was deleted and compaction has not removed the tombstone yet. Records of open and
    /// aborted transactions do not count, but an open transaction hides no others.
    ///
    /// The servers use the index of a compacted topic, and scan the records that have none. In a large topic without
    /// compaction this can take long: the time limit of a call applies to each part of the search.
    ///
    /// ```no_run
    /// # async fn example(client: varve_client::Client) -> Result<(), varve_client::ClientError> {
    /// match client.get("users", "customer-42").await?.and_then(|record| record.value) {
    ///     Some(value) => println!("{value:?}"),
    ///     None => println!("there is no such customer"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// When it is awaited: `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or as for any call. The search fails if any of its
    /// partitions cannot be read, since that one may have the newest record.
    pub fn get(&self, topic: &str, key: impl AsRef<[u8]>) -> Get {
        let key = Bytes::copy_from_slice(key.as_ref());
        let request = v1::GetRequest { topic: topic.to_owned(), key, ..v1::GetRequest::default() };
        Get { client: self.clone(), request }
    }
}

impl Get {
    /// The partition to search (all, and the record with the latest append time is returned).
    pub fn partition(mut self, partition: u32) -> Self {
        self.request.partition = Some(partition);
        self
    }

    /// How current the record is ([`ReadConsistency::Linearizable`]).
    pub fn consistency(mut self, consistency: ReadConsistency) -> Self {
        self.request.consistency = consistency.to_proto() as i32;
        self
    }

    async fn run(self) -> Result<Option<ConsumedRecord>, ClientError> {
        let Self { client, mut request } = self;
        let topic = TopicName::new(&request.topic)?;
        loop {
            let attempts = client.attempts(client.deadline()).read_only();
            let response = client.call_with(attempts, true, request.clone()).await?;
            if response.continuation.is_empty() {
                return Ok(response.record.map(|record| consumed(topic, response.partition, record)));
            }
            request.continuation = response.continuation;
        }
    }
}

impl IntoFuture for Get {
    type Output = Result<Option<ConsumedRecord>, ClientError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.run().boxed()
    }
}

fn consumed(topic: TopicName, partition: u32, record: v1::Record) -> ConsumedRecord {
    let time = |time: Option<_>| Timestamp::new(time.as_ref().and_then(ms_from_timestamp).unwrap_or(0));
    let header = |v1::Header { name, value }| Header { name, value };
    ConsumedRecord {
        topic,
        partition,
        offset: Offset::new(record.offset),
        append_time: time(record.append_time),
        create_time: time(record.create_time),
        key: record.key,
        value: record.value,
        headers: record.headers.into_iter().map(header).collect(),
    }
}
