//! Checks after the faults: the cluster must recover within a deadline, and all replicas must be identical.

use super::host::chain;
use super::journal::TopicPartition;
use super::load::{Load, check_copies, probe, probe_transaction, read_after_transactions, read_replica};
use super::plan::{self, REMOTE_STORE};
use super::security::{HEALTH_CHECKER, TOPIC_CREATOR};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use varve_client::unstable::api::v1::{
    CleanupPolicy, CreateTopicRequest, ReadConsistency, Topic, TopicSettings,
};
use varve_client::{Client, ClientError};

/// Interval of health checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which the replicas of a compacted partition are compared.
const COMPARISON_INTERVAL: Duration = Duration::from_millis(300);
/// The segments that a partition with remote storage may keep on its disk.
const LOCAL_SEGMENTS_MAX: u64 = 2;
/// Trimmed records are erased from the disks within this time, in milliseconds.
const ERASURE_MS: u64 = 2_000;
/// After this time without changes, all groups are idle: their leaders repeat the heartbeats without openraft after 10
/// election timeouts.
const IDLE_TIME: Duration = Duration::from_secs(6);

/// The step that a client is waiting for, for the error message if it never completes.
#[derive(Clone, Debug, Default)]
pub(super) struct Stage(Rc<RefCell<String>>);

impl Stage {
    pub(super) fn set(&self, stage: impl Into<String>) {
        self.0.replace(stage.into());
    }

    pub(super) fn get(&self) -> String {
        self.0.borrow().clone()
    }
}

/// The final logs, by partition: the value at each offset, or `None` in a gap.
pub(super) type Logs = Rc<RefCell<BTreeMap<TopicPartition, Vec<Option<u64>>>>>;

/// Waits until the cluster is healthy, creates the topics, and waits until all groups are idle.
pub(super) async fn form_cluster(load: Load, stage: Stage) -> turmoil::Result {
    stage.set("connect a client");
    let client = load.connect(100, TOPIC_CREATOR).await?;
    wait_until_healthy(&client, &stage, load.plan.nodes).await;
    if load.plan.has_remote_storage() {
        stage.set("set the store");
        client.admin().set_store(Some(REMOTE_STORE)).await?;
    }
    for topic in &load.plan.all_topics() {
        stage.set(format!("create topic {}", topic.name));
        let request = CreateTopicRequest {
            name: topic.name.to_owned(),
            partitions: topic.partitions,
            replication_factor: 3,
            settings: Some(settings_of(topic)),
        };
        client.unstable().create_topic(request).await?;
    }
    if load.plan.has_transactions() {
        stage.set("create the topic of the transactions");
        client.transactional_producer("first").build().await?;
    }
    wait_until_healthy(&client, &stage, load.plan.nodes).await;
    stage.set("wait until all groups are idle");
    tokio::time::sleep(IDLE_TIME).await;
    Ok(())
}

fn settings_of(topic: &plan::Topic) -> TopicSettings {
    let mut settings = TopicSettings { segment_bytes: Some(topic.segment_bytes), ..Default::default() };
    if let Some(compaction) = topic.compaction {
        settings.cleanup_policy = Some(CleanupPolicy::Compact.into());
        settings.segment_ms = Some(compaction.segment_ms);
        settings.min_cleanable_dirty_ratio = Some(compaction.dirty_ratio);
        settings.delete_retention_ms = compaction.delete_retention_ms;
    }
    if topic.is_trimmed {
        settings.max_compaction_lag_ms = Some(ERASURE_MS);
    }
    if let Some(remote) = topic.remote {
        settings.remote_storage = Some(true);
        settings.segment_ms = Some(remote.segment_ms);
        settings.local_retention_ms = remote.local_retention_ms;
        settings.local_retention_bytes = remote.local_retention_bytes;
    }
    settings
}

/// Waits until the cluster is healthy, appends some records to each partition, and reads all replicas. Then
/// checks the backups and the branch, and that the background work has come to an end.
pub(super) async fn recover(load: Load, stage: Stage, logs: Logs) -> turmoil::Result {
    stage.set("connect a client");
    let client = load.connect(101, HEALTH_CHECKER).await?;
    wait_until_healthy(&client, &stage, load.plan.final_nodes()).await;
    while load.appending() > 0 {
        stage.set(format!("finish {} producers", load.appending()));
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    for partition in load.plan.partitions() {
        stage.set(format!("append records to {partition:?}"));
        probe(&load, &client, partition).await;
        load.stop_reading(partition, load.journal.acknowledged_end(partition).get());
    }
    // The group may only skip what the final logs lack, and compaction continues to remove records.
    stage.set("finish the consumer group");
    while !load.is_group_done() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    for partition in load.plan.partitions() {
        stage.set(format!("read the replicas of {partition:?}"));
        match read_replicas(&load, &client, &stage, partition).await {
            Ok(log) => drop(logs.borrow_mut().insert(partition, log)),
            Err(error) => {
                load.journal.report_violation(format!("cannot read {partition:?}: {}", chain(&error)))
            }
        }
    }
    if load.plan.has_transactions() {
        stage.set("commit a transaction in all partitions");
        probe_transaction(&load, &client).await;
        stage.set("wait until all transactions have ended, and read their partitions");
        read_after_transactions(&load, &client).await?;
    }
    if load.plan.backs_up {
        stage.set("make a backup, restore the backups, and read them and the branch");
        let logs = logs.borrow().clone();
        check_copies(&load, &client, &logs).await;
    }
    while let Some(work) = unfinished_work(&load, &client).await? {
        stage.set(work);
        tokio::time::sleep(COMPARISON_INTERVAL).await;
    }
    stage.set("finish the consumers");
    Ok(())
}

/// Describes a partition that compaction, remote storage or the copy after a restore has not caught up with.
async fn unfinished_work(load: &Load, client: &Client) -> Result<Option<String>, ClientError> {
    for topic in load.plan.all_topics() {
        for partition in client.admin().describe_topic(topic.name).await?.partitions {
            let Some(archive) = &partition.archive else { continue };
            // A pass is due at the latest when half of the bytes are dirty. The active segment may not be cleanable yet.
            let is_dirty = archive.dirty_bytes > archive.size_bytes + topic.segment_bytes;
            // An archive file only moves when the local retention has passed all its records.
            let is_local =
                partition.size_bytes > Some(archive.size_bytes + LOCAL_SEGMENTS_MAX * topic.segment_bytes);
            if (topic.compaction.is_some() && is_dirty) || (topic.remote.is_some() && is_local) {
                return Ok(Some(format!("compact or move the records of {}: {partition:?}", topic.name)));
            }
        }
    }
    let store = client.admin().describe_store().await?;
    let is_done = store.restoring_bytes == 0 && store.problems.is_empty();
    Ok((!is_done).then(|| format!("copy the records of restored topics: {store:?}")))
}

/// Waits until the cluster is healthy and has this many nodes.
async fn wait_until_healthy(client: &Client, stage: &Stage, nodes: usize) {
    loop {
        let health = client.unstable().cluster_health().await;
        let servers = client.unstable().servers().await;
        stage.set(format!("wait for a healthy cluster: {health:?} {servers:?}"));
        if let (Ok(health), Ok(servers)) = (health, servers) {
            let alive = servers.servers.iter().filter(|server| server.alive).count();
            if health.healthy && health.moving_partitions == 0 && alive == nodes {
                return;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Reads a partition from all replicas, and checks that they are identical. Compaction may still remove records, so its
/// replicas are read until they are.
async fn read_replicas(
    load: &Load,
    client: &Client,
    stage: &Stage,
    partition: TopicPartition,
) -> Result<Vec<Option<u64>>, ClientError> {
    let tail =
        client.unstable().get_tail(partition.topic, partition.number, ReadConsistency::Linearizable).await?;
    let mut values = loop {
        let topic = client.unstable().describe_topic(partition.topic).await?;
        let mut first = None;
        let mut different = Vec::new();
        for addr in replicas(client, &topic, partition).await? {
            let content = read_replica(client, partition, addr.clone(), tail.high_watermark).await?;
            match &first {
                None => first = Some(content),
                Some(first) if *first == content => {}
                Some(_) => different.push(addr),
            }
        }
        if !different.is_empty() {
            let difference =
                format!("the replicas of {partition:?} on {different:?} differ from the first one");
            if load.plan.compaction(partition).is_some() {
                stage.set(difference);
                tokio::time::sleep(COMPARISON_INTERVAL).await;
                continue;
            }
            load.journal.report_violation(difference);
        }
        break first.unwrap_or_default().values;
    };
    if values.len() as u64 != tail.high_watermark {
        let end = values.len();
        load.journal.report_violation(format!(
            "the records of {partition:?} end at offset {end} instead of {}",
            tail.high_watermark
        ));
        return Ok(values);
    }
    load.journal.check_log_start(partition, partition.topic, tail.log_start_offset);
    load.journal.add_trimmed(partition, tail.log_start_offset, &mut values);
    Ok(values)
}

/// The addresses of a partition's replicas.
async fn replicas(
    client: &Client,
    topic: &Topic,
    partition: TopicPartition,
) -> Result<Vec<String>, ClientError> {
    let servers = client.unstable().servers().await?.servers;
    let described = topic.partitions.iter().find(|found| found.partition == partition.number);
    let ids = described.map(|described| described.replicas.clone()).unwrap_or_default();
    let at = |id: &u64| servers.iter().find(|server| server.id == *id).map(|server| server.rpc_addr.clone());
    Ok(ids.iter().filter_map(at).collect())
}
