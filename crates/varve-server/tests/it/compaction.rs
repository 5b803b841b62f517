//! A compacted topic on three nodes.

use std::time::Duration;
use varve_api::v1;

use crate::support::{TOPIC, consume_from, new_producer_id, text, values, within};
use crate::test_cluster::{TestCluster, unforwarded, until};

#[derive(Clone, Debug, PartialEq, Eq)]
struct Record {
    offset: u64,
    key: Option<String>,
    value: Option<String>,
}

/// The cluster, and the records that its topic has once it is compacted.
struct Scenario {
    cluster: TestCluster,
    expected: Vec<Record>,
}

impl Scenario {
    /// Appends a batch exactly once. Repeats it after any error, because a node may not know the newest settings yet.
    async fn produce(&mut self, updates: &[(Option<&str>, Option<&str>)]) {
        let to_bytes = |text: Option<&str>| text.map(|text| text.to_owned().into());
        let records = updates.iter().map(|(key, value)| v1::ProduceRecord {
            key: to_bytes(*key),
            value: to_bytes(*value),
            ..Default::default()
        });
        let producer =
            v1::ProducerState { producer_id: new_producer_id(), producer_epoch: 0, first_sequence: 0 };
        let request =
            v1::ProduceRequest { records: records.collect(), producer: Some(producer), ..values(&[]) };
        let mut log = self.cluster.any().log.clone();
        let produced = until(async || {
            let produced = log.produce(request.clone()).await;
            (produced.is_ok(), produced)
        })
        .await;
        let first_offset = produced.unwrap().into_inner().first_offset.unwrap();
        for (offset, (key, value)) in (first_offset..).zip(updates) {
            let key = key.map(str::to_owned);
            self.expected.retain(|record| key.is_none() || record.key != key);
            self.expected.push(Record { offset, key, value: value.map(str::to_owned) });
        }
    }

    /// Updates a key twice, deletes one, and adds one that is never updated.
    async fn produce_round(&mut self, round: &str) {
        self.produce(&[(Some("a"), Some("old")), (Some(round), Some("kept")), (Some("b"), Some(round))])
            .await;
        self.produce(&[(Some("b"), None), (Some("a"), Some(round))]).await;
    }

    async fn set_policy(&self, policy: v1::CleanupPolicy) {
        self.alter(v1::TopicSettings { cleanup_policy: Some(policy.into()), ..Default::default() }).await;
    }

    async fn alter(&self, settings: v1::TopicSettings) {
        let request =
            v1::AlterTopicRequest { name: TOPIC.to_owned(), settings: Some(settings), ..Default::default() };
        let mut client = self.cluster.any().cluster.clone();
        let _altered = until(async || {
            let altered = client.alter_topic(request.clone()).await;
            (altered.is_ok(), altered)
        })
        .await;
    }

    /// The log start offset and the records of a node's own replica.
    async fn read(&self, number: usize) -> Result<(u64, Vec<Record>), tonic::Status> {
        let mut log = self.cluster.member(number).log.clone();
        let mut request = v1::ConsumeRequest { from: None, ..consume_from(0) };
        let mut records = Vec::new();
        loop {
            let piece = log.consume(unforwarded(request)).await?.into_inner();
            records.extend(piece.records.iter().map(|record| Record {
                offset: record.offset,
                key: record.key.as_deref().map(text),
                value: record.value.as_deref().map(text),
            }));
            if piece.next_offset >= piece.high_watermark {
                return Ok((piece.log_start_offset, records));
            }
            request = consume_from(piece.next_offset);
        }
    }

    /// Waits until each running node has an accepted log start offset, and exactly the expected records from there.
    async fn until_replicas_match(&self, accepts_start: fn(u64) -> bool) {
        for number in self.cluster.members.keys() {
            let _read = until(async || {
                let read = self.read(*number).await;
                let matches = read.as_ref().is_ok_and(|(start, records)| {
                    let expected = self.expected.iter().filter(|record| record.offset >= *start);
                    accepts_start(*start) && expected.eq(records)
                });
                (matches, (*number, read, self.expected.clone()))
            })
            .await;
        }
    }

    async fn until_compacted(&self) {
        self.until_replicas_match(|start| start == 0).await;
    }

    /// Moves the replica of one node to a new node.
    async fn replace(&mut self, old: usize, new: usize) {
        self.cluster.join(new).await;
        let request = v1::DecommissionServerRequest { id: self.cluster.member(old).id(), cancel: false };
        let has_left = self.cluster.member(old).node.failed();
        let mut client = self.cluster.any().cluster.clone();
        let _decommissioned = until(async || {
            let decommissioned = client.decommission_server(request).await;
            let servers = self.cluster.servers().await;
            let is_gone = servers.iter().all(|server| server.id != request.id);
            (decommissioned.is_ok() || is_gone, decommissioned)
        })
        .await;
        within(has_left).await;
        self.cluster.kill(old);
        self.cluster.until_healthy().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_records_survive_a_move_a_crash_and_changes_of_the_policy() {
    let cluster =
        TestCluster::start_with(3, |settings| settings.retention_interval = Duration::from_millis(100)).await;
    let settings = v1::TopicSettings {
        segment_ms: Some(50),
        min_cleanable_dirty_ratio: Some(0.0),
        ..Default::default()
    };
    let topic = v1::CreateTopicRequest {
        name: TOPIC.to_owned(),
        partitions: 1,
        replication_factor: 3,
        settings: Some(settings),
    };
    cluster.create_topic(topic).await;
    let mut scenario = Scenario { cluster, expected: Vec::new() };

    // Compaction also covers the records from before it was switched on, and keeps those without a key.
    scenario.produce(&[(None, Some("before compaction"))]).await;
    scenario.produce_round("first").await;
    scenario.set_policy(v1::CleanupPolicy::Compact).await;
    scenario.until_compacted().await;

    scenario.replace(3, 4).await;
    scenario.until_compacted().await;

    // Two replicas continue to compact, and the third one gets their files when it returns.
    let leader = scenario.cluster.leader().await;
    scenario.cluster.kill(leader);
    scenario.produce_round("second").await;
    scenario.until_compacted().await;
    scenario.cluster.join(leader).await;
    scenario.until_compacted().await;

    // Without compaction, the archive stays readable, and records need no key.
    scenario.set_policy(v1::CleanupPolicy::Delete).await;
    scenario.produce(&[(None, Some("after compaction"))]).await;
    scenario.until_compacted().await;

    // Compaction continues when it is switched on again.
    scenario.set_policy(v1::CleanupPolicy::Compact).await;
    scenario.produce_round("third").await;
    scenario.until_compacted().await;

    // Retention by size deletes the archive once there are records after it. The lag keeps those in the tail, as soon
    // as the leader knows it.
    let settings = v1::TopicSettings {
        cleanup_policy: Some(v1::CleanupPolicy::CompactDelete.into()),
        retention_bytes: Some(1),
        min_compaction_lag_ms: Some(3_600_000),
        ..Default::default()
    };
    scenario.alter(settings).await;
    let _read = until(async || {
        let new_key = scenario.expected.len().to_string();
        scenario.produce(&[(Some(&new_key), Some("kept"))]).await;
        let read = scenario.read(leader).await;
        (read.as_ref().is_ok_and(|(start, _)| *start > 0), read)
    })
    .await;
    scenario.until_replicas_match(|start| start > 0).await;
}
